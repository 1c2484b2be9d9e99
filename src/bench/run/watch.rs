//! [`Watch`]: starts faults and takes measurements as the phases of a load begin.

use super::faults::{LeaderDelay, RunningDelay};
use crate::attack::Attack;
use crate::generator::{KilledAt, Observer, Phase};
use crate::machine;
use crate::nodes::Watcher;
use crate::plan::Plan;
use crate::report::CpuPerOperation;
use quorate_runtime::http::client::Access;
use quorate_runtime::io::{clock, process};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, SystemTime};

/// The CPU time and memory used during the measured time.
pub(super) struct Usage {
    /// The CPU time of all nodes, or `None` if their processes are unknown.
    pub nodes: Option<Duration>,
    /// The CPU time of the load generator's process.
    load: Duration,
    /// The mean and the largest resident memory of a node, in bytes.
    pub memory: Option<(u64, u64)>,
    pub started: SystemTime,
}

impl Usage {
    pub fn per_operation(&self, operations: u64) -> CpuPerOperation {
        let share = |time: Duration| time.as_secs_f64() * 1e6 / operations.max(1) as f64;
        CpuPerOperation { nodes: self.nodes.map(share), load: share(self.load) }
    }
}

/// Kills the leader when its time has come.
pub(super) struct Killer {
    /// How long after the start of the measured time to kill. `None` if no kill is wanted, or it is already
    /// scheduled.
    pub armed: Option<Duration>,
    /// The leader's process id.
    pub leader: Option<u32>,
    pub killed_at: KilledAt,
}

impl Killer {
    /// Kills from a separate thread, so that the load does not wait.
    fn arm(&mut self) {
        let (Some(after), Some(leader)) = (self.armed.take(), self.leader) else { return };
        let killed_at: Arc<AtomicU64> = self.killed_at.clone();
        std::thread::spawn(move || {
            std::thread::sleep(after);
            // Store the time before the signal. The node does nothing after the signal, but a reply may
            // arrive between the two steps.
            killed_at.store(clock::monotonic().0, Ordering::Relaxed);
            process::kill(leader);
        });
    }
}

/// An observer that samples CPU times and memory when the phase changes, and forwards every call.
pub(super) struct Watch<'a> {
    processes: Vec<u32>,
    /// Each process's CPU time when measuring began. A process that is killed keeps its last value.
    cpu_at_start: Vec<Option<Duration>>,
    cpu_at_end: Vec<Option<Duration>>,
    /// The CPU time of the load generator's process when measuring began and ended.
    load: (Duration, Duration),
    /// The mean and the largest resident memory of a node when measuring ended, in bytes.
    pub memory: Option<(u64, u64)>,
    pub started: SystemTime,
    pub killer: Option<Killer>,
    pub attack: Option<Attack>,
    pub delay: Option<LeaderDelay>,
    pub running_delay: Option<RunningDelay>,
    /// The admin endpoints, the plan and the access with which `nodes` is started.
    watched: (Vec<String>, &'a Plan, &'a Access),
    pub nodes: Option<Watcher>,
    next: &'a mut dyn Observer,
}

impl<'a> Watch<'a> {
    pub fn new(
        processes: &[u32],
        watched: (Vec<String>, &'a Plan, &'a Access),
        next: &'a mut dyn Observer,
    ) -> Watch<'a> {
        Watch {
            processes: processes.to_vec(),
            cpu_at_start: Vec::new(),
            cpu_at_end: Vec::new(),
            load: (Duration::ZERO, Duration::ZERO),
            memory: None,
            started: SystemTime::now(),
            killer: None,
            attack: None,
            delay: None,
            running_delay: None,
            watched,
            nodes: None,
            next,
        }
    }

    pub fn usage(&self) -> Usage {
        let spent = |(cpu_at_start, cpu_at_end): (&Option<Duration>, &Option<Duration>)| match (
            cpu_at_start,
            cpu_at_end,
        ) {
            (Some(cpu_at_start), Some(cpu_at_end)) => cpu_at_end.saturating_sub(*cpu_at_start),
            _ => Duration::ZERO,
        };
        let nodes = self.cpu_at_start.iter().zip(&self.cpu_at_end).map(spent).sum();
        Usage {
            nodes: (!self.processes.is_empty()).then_some(nodes),
            load: self.load.1.saturating_sub(self.load.0),
            memory: self.memory,
            started: self.started,
        }
    }
}

impl Observer for Watch<'_> {
    fn phase(&mut self, phase: Phase) {
        let times = |processes: &[u32]| processes.iter().map(|id| process::cpu_time(*id)).collect();
        let own = process::cpu_time(std::process::id()).unwrap_or_default();
        match phase {
            Phase::Measure => {
                (self.cpu_at_start, self.load.0) = (times(&self.processes), own);
                self.started = SystemTime::now();
                if let Some(killer) = &mut self.killer {
                    killer.arm();
                }
                if let Some(attack) = self.attack.take() {
                    attack.play();
                }
                self.running_delay = self.delay.take().map(LeaderDelay::start);
            }
            Phase::Drain => {
                self.running_delay.iter_mut().for_each(RunningDelay::stop);
                (self.cpu_at_end, self.load.1) = (times(&self.processes), own);
                let memory: Vec<u64> =
                    self.processes.iter().filter_map(|id| machine::resident_bytes(*id)).collect();
                let mean = memory.iter().sum::<u64>().checked_div(memory.len() as u64);
                self.memory = mean.zip(memory.iter().max().copied());
            }
            Phase::WarmUp => {
                self.nodes = Some(Watcher::start(&self.watched.0, self.watched.1, self.watched.2))
            }
            Phase::Done => {}
        }
        self.next.phase(phase);
    }

    fn progress(&mut self, thousandths: u64, per_second: u64) {
        self.next.progress(thousandths, per_second);
    }

    fn preloading(&mut self, done: u64, total: u64) {
        self.next.preloading(done, total);
    }

    fn is_interrupted(&self) -> bool {
        self.next.is_interrupted()
    }
}

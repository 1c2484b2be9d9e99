//! Applies scheduled faults to the local cluster, on a thread beside the load.

use super::error::LoadError;
use super::generator::{Observer, Phase};
use super::local::Cluster;
use super::schedule::{Action, Fault, Injected, Victim};
use crate::node_info;
use quorate_core::base::Instant;
use quorate_runtime::io::{clock, process};
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel};
use std::time::Duration;

/// A fault whose victim is not available, as during an election, is tried again after this time.
const RETRY_AFTER: Duration = Duration::from_millis(20);

/// Runs `load` and applies the faults during its measured time. Also returns when and where each fault was
/// applied, or `None` if it never was. Afterwards only the killed nodes are still faulty.
pub(super) fn during<T>(
    cluster: Option<&mut Cluster>,
    faults: &[Fault],
    observer: &mut dyn Observer,
    load: impl FnOnce(&mut dyn Observer) -> T,
) -> (T, Result<Vec<Option<Injected>>, LoadError>) {
    let Some(cluster) = cluster.filter(|_| !faults.is_empty()) else {
        return (load(observer), Ok(Vec::new()));
    };
    let (sender, receiver) = channel();
    let (active, injected) = (vec![None; cluster.processes().len()], vec![None; faults.len()]);
    let injector = Injector { cluster, faults, active, injected };
    std::thread::scope(|scope| {
        let thread = scope.spawn(move || injector.run(&receiver));
        let result = load(&mut Trigger { sender: Some(sender), next: observer });
        (result, thread.join().expect("the injector does not panic"))
    })
}

/// Wraps the load's observer. It tells the injector when the measured time starts, and closes the channel
/// when that time ends.
struct Trigger<'a> {
    sender: Option<Sender<Instant>>,
    next: &'a mut dyn Observer,
}

struct Injector<'a> {
    cluster: &'a mut Cluster,
    faults: &'a [Fault],
    /// The fault of each node. A node has one at a time.
    active: Vec<Option<Action>>,
    /// When and where each of `faults` was applied, or `None` if it has not begun.
    injected: Vec<Option<Injected>>,
}

impl Injector<'_> {
    fn run(mut self, measuring: &Receiver<Instant>) -> Result<Vec<Option<Injected>>, LoadError> {
        let played = measuring.recv().map_or(Ok(()), |start| self.play(start, measuring));
        for node in 0..self.active.len() {
            if self.active[node] != Some(Action::Kill) {
                self.end(node)?;
                // A restart that failed must not pass for a recovery.
                self.cluster.await_restart(node)?;
            }
        }
        played.map(|()| self.injected)
    }

    /// Begins and ends each fault at its time after `start`. Returns when `measuring` closes, which is the
    /// end of the measured time.
    fn play(&mut self, start: Instant, measuring: &Receiver<Instant>) -> Result<(), LoadError> {
        let elapsed = || clock::monotonic().since(start);
        // When each fault begins or, once it has begun, ends.
        let mut due: Vec<Option<Duration>> = self.faults.iter().map(|fault| Some(fault.at)).collect();
        loop {
            let next = due.iter().enumerate().filter_map(|(index, at)| Some(((*at)?, index))).min();
            let Some((at, index)) = next else { break };
            if measuring.recv_timeout(at.saturating_sub(elapsed())) != Err(RecvTimeoutError::Timeout) {
                return Ok(());
            }
            let fault = self.faults[index];
            due[index] = if let Some(injected) = self.injected[index] {
                self.injected[index] = Some(Injected { end: Some(elapsed()), ..injected });
                self.end(injected.node)?;
                None
            } else if let Some(node) = self.choose(fault.victim) {
                let start = elapsed();
                self.injected[index] = Some(Injected { node, start, end: None });
                self.begin(node, fault.action)?;
                fault.length.map(|length| start + length)
            } else {
                Some(elapsed() + RETRY_AFTER)
            };
        }
        // Faults without a length last until the channel closes.
        let _ = measuring.recv();
        Ok(())
    }

    /// The victim's index, if it exists and has no fault now.
    fn choose(&self, victim: Victim) -> Option<usize> {
        let is_healthy = |node: &usize| self.active[*node].is_none();
        let leader = || {
            // A paused node does not answer, and one cut off by a network split may still believe that it
            // leads.
            let is_reachable = |node: &usize| matches!(self.active[*node], None | Some(Action::SlowDisk(_)));
            let nodes: Vec<usize> = (0..self.active.len()).filter(is_reachable).collect();
            let all = self.cluster.endpoints();
            let endpoints: Vec<String> = nodes.iter().map(|node| all[*node].clone()).collect();
            node_info::leader(&endpoints, None, self.cluster.access()).ok().map(|place| nodes[place])
        };
        match victim {
            Victim::Node(node) => Some(node).filter(is_healthy),
            Victim::Leader => leader().filter(is_healthy),
            Victim::Follower => {
                let leader = leader();
                (0..self.active.len()).rev().filter(is_healthy).find(|node| Some(*node) != leader)
            }
        }
    }

    fn begin(&mut self, node: usize, action: Action) -> Result<(), LoadError> {
        self.active[node] = Some(action);
        let id = self.cluster.processes()[node];
        match action {
            Action::Kill => _ = process::kill(id),
            Action::Pause => _ = process::pause(id),
            Action::Split => self.cut_off(node, true)?,
            Action::SlowDisk(delay) => self.cluster.set_flush_delay(node, Some(delay))?,
        }
        Ok(())
    }

    fn end(&mut self, node: usize) -> Result<(), LoadError> {
        match self.active[node].take() {
            Some(Action::Kill) => self.cluster.restart(node)?,
            Some(Action::Pause) => _ = process::resume(self.cluster.processes()[node]),
            Some(Action::Split) => self.cut_off(node, false)?,
            Some(Action::SlowDisk(_)) => self.cluster.set_flush_delay(node, None)?,
            None => {}
        }
        Ok(())
    }

    /// With `stall`, blocks all links of a node. Otherwise restores them, except those to another node that
    /// is still cut off.
    fn cut_off(&self, node: usize, stall: bool) -> Result<(), LoadError> {
        let changes = |peer: &usize| *peer != node && self.active[*peer] != Some(Action::Split);
        (0..self.active.len())
            .filter(changes)
            .try_for_each(|peer| self.cluster.stall_links(node, peer, stall))
    }
}

impl Observer for Trigger<'_> {
    fn phase(&mut self, phase: Phase) {
        match (phase, &self.sender) {
            // The injector hangs up only after an error, which its thread returns.
            (Phase::Measure, Some(sender)) => _ = sender.send(clock::monotonic()),
            (Phase::Drain, _) => self.sender = None,
            _ => {}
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

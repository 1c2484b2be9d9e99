//! [`Process`]: the simulator's backend of `sync::env`, which gives async tasks their time, entropy, files and connections. It runs a node's admin thread or an operator's command. To *enter* a process is to make it the current thread's environment.

use super::disk::{Disk, Files, Mounted};
use super::node::Seeded;
use quorate_core::base::{Instant, Prng, Stamp};
use quorate_replica::sizes::Sizes;
use quorate_replica::sync::bell::{Give, once};
use quorate_replica::sync::env::{self, Executor, Receiver, Simulation};
use quorate_runtime::io::Entropy;
use std::cell::{Cell, RefCell};
use std::io;
use std::pin::Pin;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::task::Wake;
use std::time::Duration;

/// The most rounds over the ready tasks, after which the rest of the simulation gets a turn.
const ROUNDS_MAX: usize = 256;
/// One in this many file operations takes time, which is about one per snapshot. If all did, they would use
/// up a run's events.
const SLOW_ONE_IN: u64 = 8;

/// Tasks with their clocks, entropy and open files. Dropping it kills the process: the tasks end without any
/// further effect.
pub(super) struct Process {
    executor: Rc<Executor>,
    host: Rc<Host>,
    woken: Arc<Woken>,
    /// No task runs before this time.
    resumes_at: Cell<Instant>,
    pub files: Files,
}

/// An attempt to reach an admin endpoint. Dropping it leaves the client to its timeout.
pub(super) struct Dial {
    pub address: String,
    pub request: Vec<u8>,
    pub connected: Give<io::Result<Receiver<Vec<u8>>>>,
}

struct Host {
    /// Stands for the local time 0. Only differences from it are ever seen.
    zero: std::time::Instant,
    /// The monotonic and the wall clock.
    clocks: Cell<(Instant, Stamp)>,
    entropy: RefCell<Seeded>,
    file_delay: Cell<Duration>,
    sizes: Cell<Sizes>,
    dials: RefCell<Vec<Dial>>,
}

#[derive(Default)]
struct Woken(AtomicBool);

impl Wake for Woken {
    fn wake(self: Arc<Self>) {
        self.0.store(true, Relaxed);
    }
}

impl Process {
    /// Makes slow file operations take at most this long on average.
    pub fn limit_file_delay(&self, limit: Duration) {
        self.host.file_delay.set(self.host.file_delay.get().min(limit));
    }

    /// A slow file operation takes `file_delay` on average. `short_reads` is the chance of a short read, per
    /// 1,000.
    pub fn new(seed: u64, file_delay: Duration, short_reads: u64) -> Process {
        let (mut prng, woken) = (Prng::from_seed(seed), Arc::<Woken>::default());
        let files = Files::new(prng.next_u64(), short_reads);
        let host = Host {
            zero: env::now(),
            clocks: Cell::new((Instant::ZERO, Stamp(0))),
            entropy: RefCell::new(Seeded(prng)),
            file_delay: Cell::new(file_delay),
            sizes: Cell::new(Sizes::NODE),
            dials: RefCell::default(),
        };
        let executor = Rc::new(Executor::new(woken.clone().into()));
        Process { executor, host: Rc::new(host), woken, resumes_at: Cell::new(Instant::ZERO), files }
    }

    pub fn with_sizes(self, sizes: Sizes) -> Process {
        self.host.sizes.set(sizes);
        self
    }

    /// Makes this the thread's environment until the result is dropped.
    pub fn enter<'a>(&self, now: Instant, wall: Stamp, disk: &'a mut Disk) -> (env::Entered, Mounted<'a>) {
        self.host.clocks.set((now, wall));
        (env::enter(self.executor.clone(), Some(self.host.clone())), self.files.mount(disk))
    }

    pub fn spawn(&self, task: impl Future<Output = ()> + 'static) {
        self.executor.spawn(Box::pin(task));
    }

    /// Runs the tasks of the entered process until all wait, and calls `observe` after each round. Returns the number of rounds.
    pub fn run(&self, mut observe: impl FnMut()) -> usize {
        let mut rounds = 0;
        while rounds < ROUNDS_MAX && self.deadline().is_some_and(|due| due <= self.host.clocks.get().0) {
            self.woken.0.store(false, Relaxed);
            if self.executor.turn() {
                rounds += 1;
                observe();
            }
        }
        rounds
    }

    /// Runs no task until the clock has advanced.
    pub fn pause(&self) {
        self.resumes_at.set(Instant(self.host.clocks.get().0.0 + 1));
    }

    pub fn is_woken(&self) -> bool {
        self.woken.0.load(Relaxed)
    }

    /// When the process needs to run next, on its own clock.
    pub fn deadline(&self) -> Option<Instant> {
        let due = match self.is_woken() {
            true => self.host.clocks.get().0,
            false => Instant((self.executor.deadline()? - self.host.zero).as_nanos().try_into().ok()?),
        };
        Some(due.max(self.resumes_at.get()))
    }

    pub fn take_dials(&self) -> Vec<Dial> {
        self.host.dials.take()
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        // Destructors see an empty disk, so they can neither clean up nor reach the real file system.
        let ((now, wall), mut disk) = (self.host.clocks.get(), Disk::default());
        let _entered = self.enter(now, wall, &mut disk);
        self.executor.clear();
    }
}

impl Simulation for Host {
    fn now(&self) -> std::time::Instant {
        self.zero + Duration::from_nanos(self.clocks.get().0.0)
    }
    fn unix_time(&self) -> Duration {
        Duration::from_millis(self.clocks.get().1.0)
    }
    fn sizes(&self) -> Sizes {
        self.sizes.get()
    }
    fn random_bytes(&self) -> [u8; 32] {
        let mut bytes = [0; 32];
        self.entropy.borrow_mut().fill(&mut bytes);
        bytes
    }
    fn work_time(&self) -> Duration {
        let prng = &mut self.entropy.borrow_mut().0;
        let percent = if prng.chance(1, SLOW_ONE_IN) { prng.below(200) } else { 0 };
        self.file_delay.get() * percent as u32 / 100
    }
    fn connect(
        &self,
        address: &str,
        request: Vec<u8>,
    ) -> Pin<Box<dyn Future<Output = io::Result<Receiver<Vec<u8>>>>>> {
        let (connected, outcome) = once();
        self.dials.borrow_mut().push(Dial { address: address.into(), request, connected });
        Box::pin(async {
            match outcome.await {
                Some(outcome) => outcome,
                None => std::future::pending().await,
            }
        })
    }
}

//! A single-threaded executor without I/O. [`block_on`] drives it in real time, and the simulator in simulated time.

use futures_lite::future::BoxedLocal;
use quorate_core::base::SortedMap;
use quorate_core::base::lock;
use std::cell::{Cell, RefCell};
use std::pin::{Pin, pin};
use std::rc::Rc;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, Wake, Waker};
use std::thread::{self, Thread};
use std::time::Instant;

type Tasks = SortedMap<u64, (BoxedLocal<()>, Arc<TaskWaker>)>;
type Timers = RefCell<SortedMap<(Instant, u64), Waker>>;

/// Runs tasks in the order in which they were woken.
pub struct Executor {
    tasks: RefCell<Tasks>,
    timers: Rc<Timers>,
    queue: Arc<RunQueue>,
    last_id: Cell<u64>,
}

struct RunQueue {
    /// The ready tasks, each at most once.
    ids: Mutex<Vec<u64>>,
    driver: Waker,
}

struct TaskWaker {
    id: u64,
    is_queued: AtomicBool,
    queue: Arc<RunQueue>,
}

impl Wake for TaskWaker {
    fn wake(self: Arc<Self>) {
        if !self.is_queued.swap(true, SeqCst) {
            lock(&self.queue.ids).push(self.id);
            self.queue.driver.wake_by_ref();
        }
    }
}

impl Executor {
    /// `driver` is woken whenever a task becomes ready.
    pub fn new(driver: Waker) -> Executor {
        let queue = Arc::new(RunQueue { ids: Mutex::default(), driver });
        Executor { tasks: RefCell::default(), timers: Rc::default(), queue, last_id: Cell::new(0) }
    }

    fn next_id(&self) -> u64 {
        self.last_id.replace(self.last_id.get() + 1)
    }

    /// Adds a task.
    pub fn spawn(&self, task: BoxedLocal<()>) {
        let (id, queue) = (self.next_id(), self.queue.clone());
        let waker = Arc::new(TaskWaker { id, is_queued: AtomicBool::new(false), queue });
        self.tasks.borrow_mut().insert(id, (task, waker.clone()));
        waker.wake();
    }

    pub(super) fn timer(&self, until: Instant) -> Timer {
        Timer { timers: self.timers.clone(), key: (until, self.next_id()), is_set: false }
    }

    /// When the first timer expires.
    pub fn deadline(&self) -> Option<Instant> {
        self.timers.borrow().first_key_value().map(|((until, _), _)| *until)
    }

    /// Fires the expired timers and polls each ready task once. Returns whether there was any. The executor must be entered.
    pub fn turn(&self) -> bool {
        let now = super::now();
        while let Some((_, waker)) = self.timers.borrow_mut().pop_first_if(|(at, _), _| *at <= now) {
            waker.wake();
        }
        let ready = std::mem::take(&mut *lock(&self.queue.ids));
        for id in &ready {
            let Some((mut task, waker)) = self.tasks.borrow_mut().remove(id) else { continue };
            waker.is_queued.store(false, SeqCst);
            if task.as_mut().poll(&mut Context::from_waker(&waker.clone().into())).is_pending() {
                self.tasks.borrow_mut().insert(*id, (task, waker));
            }
        }
        !ready.is_empty()
    }

    /// Drops all tasks, including those that their destructors start.
    pub fn clear(&self) {
        while !self.tasks.take().is_empty() {}
    }
}

/// Yields at least once, so that a loop of zero waits cannot starve other tasks.
pub(super) struct Timer {
    timers: Rc<Timers>,
    key: (Instant, u64),
    is_set: bool,
}

impl Future for Timer {
    type Output = ();
    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        if self.is_set && !self.timers.borrow().contains_key(&self.key) {
            return Poll::Ready(());
        }
        self.is_set = true;
        self.timers.borrow_mut().insert(self.key, context.waker().clone());
        Poll::Pending
    }
}

impl Drop for Timer {
    fn drop(&mut self) {
        self.timers.borrow_mut().remove(&self.key);
    }
}

/// The flag is needed because blocking code in a task may consume the thread's unpark token.
struct Unpark(Thread, AtomicBool);

impl Wake for Unpark {
    fn wake(self: Arc<Self>) {
        self.1.store(true, SeqCst);
        self.0.unpark();
    }
}

/// Runs `main` on this thread. The tasks that it starts end with it.
pub fn block_on<T>(main: impl Future<Output = T>) -> T {
    assert!(super::simulation().is_none(), "simulated code must not block");
    let unpark = Arc::new(Unpark(thread::current(), AtomicBool::new(false)));
    let waker = Waker::from(unpark.clone());
    let executor = Rc::new(Executor::new(waker.clone()));
    let _entered = super::enter(executor.clone(), None);
    let mut main = pin!(main);
    loop {
        if let Poll::Ready(value) = main.as_mut().poll(&mut Context::from_waker(&waker)) {
            executor.clear();
            return value;
        }
        executor.turn();
        if !unpark.1.swap(false, SeqCst) {
            match executor.deadline() {
                Some(until) => thread::park_timeout(until.saturating_duration_since(Instant::now())),
                None => thread::park(),
            }
        }
    }
}

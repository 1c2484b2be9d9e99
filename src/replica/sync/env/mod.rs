//! The environment of control code: time, tasks, entropy, admin requests and files.
//!
//! Each thread has one backend. It is glommio unless the thread is in [`block_on`] or in a [`Simulation`]. Code that reaches the
//! outside only through this module runs unchanged in a node, in a command and in the simulator.

mod channel;
mod client;
mod executor;
pub(crate) mod file;
pub mod tasks;
#[cfg(test)]
mod tests;

pub use channel::{Receiver, Sender, channel};
pub use client::within;
pub use client::{Body, Client};
pub use executor::{Executor, block_on};
pub use quorate_runtime::fs;

use super::bell::{Give, Take, once};
use crate::sizes::Sizes;
use futures_lite::future::{self, BoxedLocal};
use std::any::Any;
use std::cell::RefCell;
use std::io;
use std::pin::{Pin, pin};
use std::rc::Rc;
use std::task::{Context, Poll};
use std::time::{Duration, Instant, UNIX_EPOCH};

/// What the simulator supplies for one process. It supplies files through [`fs::mount`].
pub trait Simulation {
    /// The monotonic clock.
    fn now(&self) -> Instant;
    /// The wall clock.
    fn unix_time(&self) -> Duration;
    /// The sizes of the simulated nodes.
    fn sizes(&self) -> Sizes;
    /// Seeded entropy.
    fn random_bytes(&self) -> [u8; 32];
    /// How long the next file operation or other blocking work takes.
    fn work_time(&self) -> Duration;
    /// Connects to an admin endpoint and sends `request`. The bytes of the response follow on the channel.
    fn connect(&self, address: &str, request: Vec<u8>) -> BoxedLocal<io::Result<Receiver<Vec<u8>>>>;
}

struct Backend {
    executor: Rc<Executor>,
    simulation: Option<Rc<dyn Simulation>>,
}

thread_local! {
    /// `None` stands for glommio.
    static BACKEND: RefCell<Option<Backend>> = const { RefCell::new(None) };
}

/// Restores the previous backend when dropped.
#[must_use]
pub struct Entered(Option<Backend>);

impl Drop for Entered {
    fn drop(&mut self) {
        drop(BACKEND.replace(self.0.take()));
    }
}

/// Makes `executor` this thread's backend. Without a simulation, clocks and sockets are real.
pub fn enter(executor: Rc<Executor>, simulation: Option<Rc<dyn Simulation>>) -> Entered {
    Entered(BACKEND.replace(Some(Backend { executor, simulation })))
}

fn executor() -> Option<Rc<Executor>> {
    BACKEND.with_borrow(|backend| Some(backend.as_ref()?.executor.clone()))
}

fn simulation() -> Option<Rc<dyn Simulation>> {
    BACKEND.with_borrow(|backend| backend.as_ref()?.simulation.clone())
}

/// The monotonic clock.
pub fn now() -> Instant {
    simulation().map_or_else(Instant::now, |simulation| simulation.now())
}

/// The time since `earlier`. `Instant::elapsed` would read the real clock in a simulation.
pub fn since(earlier: Instant) -> Duration {
    now().saturating_duration_since(earlier)
}

/// The wall clock.
pub fn unix_time() -> Duration {
    simulation().map_or_else(|| UNIX_EPOCH.elapsed().unwrap_or_default(), |simulation| simulation.unix_time())
}

/// The capacities and size limits with which the cluster's nodes run. They determine the checkpoint schedule,
/// which a signed request must name.
pub fn sizes() -> Sizes {
    simulation().map_or(Sizes::NODE, |simulation| simulation.sizes())
}

/// 256 bits for a key, a token or a nonce.
pub fn random_bytes() -> [u8; 32] {
    simulation()
        .map_or_else(quorate_runtime::io::entropy::random_bytes, |simulation| simulation.random_bytes())
}

/// The resident memory of this process, or 0 in a simulation.
pub fn resident_bytes() -> u64 {
    simulation().map_or_else(quorate_runtime::io::process::resident_bytes, |_| 0)
}

/// Waits for `duration`, or for ever if the clock cannot count that far.
pub async fn sleep(duration: Duration) {
    let Some(until) = now().checked_add(duration) else { return future::pending().await };
    match executor().map(|executor| executor.timer(until)) {
        Some(timer) => timer.await,
        None => glommio::timer::sleep(duration).await,
    }
}

/// Waits inside blocking work. Simulated work has no duration, so there it returns at once.
pub(crate) fn sleep_blocking(duration: Duration) {
    if !is_simulated() {
        std::thread::sleep(duration);
    }
}

/// Calls `look` until its result `is_final` or `within` has passed, and returns the last result. It calls
/// `look` at least once, and sleeps for `pause` between two calls.
pub async fn poll<T>(
    within: Duration,
    pause: Duration,
    mut look: impl AsyncFnMut() -> T,
    is_final: impl Fn(&T) -> bool,
) -> T {
    let began = now();
    loop {
        let result = look().await;
        if is_final(&result) || within <= since(began) {
            return result;
        }
        sleep(pause).await;
    }
}

/// Like [`poll`], for a plain condition. Returns whether it came to hold in time.
pub async fn wait_until(within: Duration, pause: Duration, holds: impl AsyncFnMut() -> bool) -> bool {
    poll(within, pause, holds, |has_held| *has_held).await
}

/// Returns `None`, and drops `work`, if it takes longer than `wait`.
pub async fn timeout<T>(wait: Duration, work: impl Future<Output = T>) -> Option<T> {
    let (mut work, mut timer) = (pin!(work), pin!(sleep(wait)));
    future::poll_fn(|context| match work.as_mut().poll(context) {
        Poll::Ready(value) => Poll::Ready(Some(value)),
        Poll::Pending => timer.as_mut().poll(context).map(|()| None),
    })
    .await
}

/// Lets other tasks and I/O run.
pub async fn yield_now() {
    match executor().is_some() {
        true => future::yield_now().await,
        false => glommio::executor().yield_task_queue_now().await,
    }
}

/// Yields if this task may have used up its time slice.
pub(crate) async fn yield_if_needed() {
    match executor().is_some() {
        true => future::yield_now().await,
        false => glommio::yield_if_needed().await,
    }
}

/// Starts a task that nobody waits for. It may begin to run before this call returns.
pub fn detach(task: impl Future<Output = ()> + 'static) {
    // Boxed, here and below, so that the executors are compiled once and not for each caller.
    let task: BoxedLocal<()> = Box::pin(task);
    match executor() {
        Some(executor) => executor.spawn(task),
        None => tasks::detach(task),
    }
}

/// A running task. Dropping it cancels the task.
#[must_use]
pub struct Task<T> {
    result: Take<T>,
    _cancel: Give<()>,
}

/// Starts a task. It may begin to run before this call returns.
pub fn spawn<T: 'static>(task: impl Future<Output = T> + 'static) -> Task<T> {
    let ((give, result), (_cancel, cancelled), task) = (once(), once(), Box::pin(task));
    detach(future::or(async { _ = cancelled.await }, async { give.give(task.await) }));
    Task { result, _cancel }
}

impl<T> Task<T> {
    /// Whether the task has ended.
    pub fn is_finished(&self) -> bool {
        self.result.is_closed()
    }
}

impl<T> Future for Task<T> {
    type Output = T;
    /// Never ready if the task's executor has dropped it.
    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<T> {
        std::task::ready!(Pin::new(&mut self.result).poll(context)).map_or(Poll::Pending, Poll::Ready)
    }
}

/// Runs the futures concurrently, and returns their results in order.
pub async fn join_all<F: Future>(futures: impl IntoIterator<Item = F>) -> Vec<F::Output> {
    let mut running: Vec<_> = futures.into_iter().map(Box::pin).enumerate().collect();
    let mut results: Vec<_> = running.iter().map(|_| None).collect();
    future::poll_fn(|context| {
        running.retain_mut(|(index, future)| {
            future.as_mut().poll(context).map(|result| results[*index] = Some(result)).is_pending()
        });
        if running.is_empty() { Poll::Ready(()) } else { Poll::Pending }
    })
    .await;
    results.into_iter().flatten().collect()
}

/// Runs blocking work without holding up other tasks.
pub async fn unblock<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> T {
    let result = unblock_boxed(Box::new(|| Box::new(work()))).await;
    *result.downcast().expect("it is what the work has returned")
}

/// Like `unblock`, but on a new thread, for long work that would hold up other blocking calls.
pub async fn unblock_apart<T: Send + 'static>(
    work: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> io::Result<T> {
    if is_simulated() { simulate_work(work).await } else { on_thread(work).await? }
}

/// Starts a task that may [`block`], on a thread of its own.
pub fn detach_apart<F: Future<Output = ()> + 'static>(
    name: &str,
    task: impl FnOnce() -> F + Send + 'static,
) -> io::Result<()> {
    if is_simulated() {
        detach(task());
        return Ok(());
    }
    std::thread::Builder::new().name(name.into()).spawn(move || block_on(task())).map(drop)
}

/// Does blocking work in a task of [`detach_apart`]. In a simulation it takes `simulated_time`, and has its effect halfway.
pub async fn block<T>(simulated_time: Duration, work: impl FnOnce() -> T) -> T {
    if is_simulated() { simulate_work_for(simulated_time, work).await } else { work() }
}

pub(crate) fn is_simulated() -> bool {
    simulation().is_some()
}

async fn unblock_boxed(work: Box<dyn FnOnce() -> Box<dyn Any + Send> + Send>) -> Box<dyn Any + Send> {
    if simulation().is_some() {
        simulate_work(work).await
    } else if executor().is_some() {
        on_thread(work).await.expect("the work gets a thread, and does not panic")
    } else {
        glommio::executor().spawn_blocking(work).await
    }
}

async fn simulate_work<T>(work: impl FnOnce() -> T) -> T {
    simulate_work_for(simulation().map_or(Duration::ZERO, |simulation| simulation.work_time()), work).await
}

/// Simulates blocking work. Other tasks run, and the process may crash, both before the effect and before the
/// caller learns of it.
async fn simulate_work_for<T>(time: Duration, work: impl FnOnce() -> T) -> T {
    let half = time / 2;
    sleep(half).await;
    let result = work();
    sleep(half).await;
    result
}

pub async fn on_thread<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> io::Result<T> {
    let (give, take) = once();
    std::thread::Builder::new().spawn(move || give.give(work()))?;
    take.await.ok_or_else(|| io::Error::other("a worker thread panicked"))
}

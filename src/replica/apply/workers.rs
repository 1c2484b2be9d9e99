//! The threads that build, save and load search indexes. They have a low priority, avoid the pinned cores, and start when first needed.

use crossbeam::channel::{Receiver, Sender, bounded, unbounded};
use quorate_runtime::io::affinity;
use std::sync::LazyLock;

type Task = Box<dyn FnOnce() + Send>;

/// The task queue and the number of threads. A group has one job at a time, which bounds the queue.
static POOL: LazyLock<(Sender<Task>, usize)> = LazyLock::new(|| {
    let (sender, tasks) = unbounded::<Task>();
    let cores = affinity::spare_cores();
    let start = |_: &usize| {
        let (tasks, cores) = (tasks.clone(), cores.clone());
        let work = move || {
            affinity::run_in_background(&cores);
            tasks.into_iter().for_each(|task| task());
        };
        std::thread::Builder::new().name("index".into()).spawn(work).is_ok()
    };
    (sender, (0..cores.len().clamp(1, THREADS_MAX)).filter(start).count())
});

const THREADS_MAX: usize = 16;

pub(super) fn count() -> usize {
    if crate::sync::env::is_simulated() { 0 } else { POOL.1 }
}

/// Runs `work` on the pool, or inline if there are no threads.
pub(super) fn run<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> Receiver<T> {
    let (give, take) = bounded(1);
    let task: Task = Box::new(move || _ = give.send(work()));
    if count() == 0 {
        task()
    } else {
        POOL.0.send(task).unwrap_or_else(|refused| refused.0())
    }
    take
}

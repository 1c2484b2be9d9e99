//! [`Tasks`]: a protocol core's expensive computations, which its host (the code that drives it) may run on another thread.
//!
//! A core queues [`Work`] instead of computing, and takes the results in `settle`. Unless the host has called
//! [`Tasks::offload`], the work runs at that moment, so the core stays deterministic.

use std::any::Any;
use std::collections::VecDeque;

/// A pure computation that owns its inputs and keeps its result.
pub trait Work: Any + Send {
    /// Computes the result. It is called once.
    fn run(&mut self);
}

/// Work on its way to another thread, or back.
pub struct Task(Box<dyn Work>);

impl Task {
    /// Computes the result.
    pub fn run(&mut self) {
        self.0.run();
    }
}

/// A core's queue of work. Results come in the order in which the work was queued. The core limits how much it queues.
#[derive(Default)]
pub struct Tasks {
    /// Whether the host runs the work. Otherwise `pop_done` runs it.
    is_offloaded: bool,
    waiting: VecDeque<Task>,
    /// The number of tasks that the host has taken and not returned.
    running: usize,
    done: VecDeque<Task>,
}

impl Tasks {
    /// Queues work.
    pub fn push(&mut self, work: impl Work) {
        self.waiting.push_back(Task(Box::new(work)));
    }
    /// The oldest completed work. Panics unless a `W` was queued.
    pub fn pop_done<W: Work>(&mut self) -> Option<W> {
        if !self.is_offloaded {
            let mut task = self.take()?;
            task.run();
            self.complete(task);
        }
        let work: Box<dyn Any> = self.done.pop_front()?.0;
        Some(*work.downcast().expect("a core queues one type of work"))
    }
    /// Whether the core has taken the result of all work.
    pub(crate) fn is_empty(&self) -> bool {
        self.waiting.is_empty() && self.running == 0 && self.done.is_empty()
    }

    /// From now on the host runs the work: it calls `take` after `settle`, and `settle` again after `complete`.
    pub fn offload(&mut self) {
        self.is_offloaded = true;
    }
    /// The oldest work that has not begun.
    pub fn take(&mut self) -> Option<Task> {
        let task = self.waiting.pop_front()?;
        self.running += 1;
        Some(task)
    }
    /// Gives the oldest task that was taken back to the queue, after it has run.
    pub fn complete(&mut self, task: Task) {
        self.running -= 1;
        self.done.push_back(task);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(PartialEq, Debug)]
    struct Square(u64);

    impl Work for Square {
        fn run(&mut self) {
            self.0 *= self.0;
        }
    }

    #[test]
    fn work_runs_in_place_until_the_host_takes_it_over() {
        let mut tasks = Tasks::default();
        tasks.push(Square(2));
        assert_eq!((tasks.pop_done(), tasks.is_empty()), (Some(Square(4)), true));
        tasks.offload();
        tasks.push(Square(3));
        assert_eq!(tasks.pop_done::<Square>(), None);
        let mut task = tasks.take().expect("it waits");
        assert!(!tasks.is_empty());
        task.run();
        tasks.complete(task);
        assert_eq!((tasks.pop_done(), tasks.is_empty()), (Some(Square(9)), true));
    }
}

//! [`Offload`]: carries the cores' expensive computations to the authentication thread, and their results back.

use quorate_consensus::task::{Task, Tasks};
use quorate_core::base::GroupId;
use quorate_core::base::ring::{Consumer, Producer};
use std::collections::VecDeque;

/// A shard's ends of the two rings. The other thread returns tasks in the order in which it gets them.
pub struct Offload {
    tasks: Producer<Task>,
    results: Consumer<Task>,
    /// Tasks that do not fit into the ring yet. Each core limits how many it queues.
    waiting: VecDeque<Task>,
    /// The group of each task that has not returned, oldest first; `None` once its replica is gone.
    owners: VecDeque<Option<GroupId>>,
}

impl Offload {
    pub fn new(tasks: Producer<Task>, results: Consumer<Task>) -> Offload {
        Offload { tasks, results, waiting: VecDeque::new(), owners: VecDeque::new() }
    }

    /// Takes everything that a group's core has queued.
    pub(super) fn submit(&mut self, group: GroupId, tasks: &mut Tasks) {
        while let Some(task) = tasks.take() {
            self.waiting.push_back(task);
            self.owners.push_back(Some(group));
        }
        self.flush();
    }

    /// The next completed task of a replica that still exists.
    pub(super) fn next_result(&mut self) -> Option<(GroupId, Task)> {
        loop {
            let task = self.results.pop()?;
            self.flush();
            if let Some(group) = self.owners.pop_front().expect("each task has an owner") {
                return Some((group, task));
            }
        }
    }

    /// Discards the results for a replica that was dropped. A later replica of the same group must not get them.
    pub(super) fn forget(&mut self, group: GroupId) {
        self.owners.iter_mut().filter(|owner| **owner == Some(group)).for_each(|owner| *owner = None);
    }

    fn flush(&mut self) {
        while let Some(task) = self.waiting.pop_front() {
            if let Err(task) = self.tasks.push(task) {
                return self.waiting.push_front(task);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_consensus::task::Work;
    use quorate_core::base::ring::ring;

    struct Double(u32);

    impl Work for Double {
        fn run(&mut self) {
            self.0 *= 2;
        }
    }

    #[test]
    fn results_return_through_a_small_ring_except_to_a_dropped_replica() {
        let (mut there, mut back) = (ring(2), ring(2));
        let mut offload = Offload::new(there.0, back.1);
        let mut cores = [Tasks::default(), Tasks::default()];
        for (group, tasks) in (0..).map(GroupId).zip(&mut cores) {
            tasks.offload();
            (1..=5).for_each(|number| tasks.push(Double(number)));
            offload.submit(group, tasks);
        }
        offload.forget(GroupId(0));
        while let Some(mut task) = there.1.pop() {
            task.run();
            assert!(back.0.push(task).is_ok());
            if let Some((group, task)) = offload.next_result() {
                cores[group.0 as usize].complete(task);
            }
        }
        let results =
            |tasks: &mut Tasks| Vec::from_iter(std::iter::from_fn(|| Some(tasks.pop_done::<Double>()?.0)));
        assert_eq!(cores.each_mut().map(results), [vec![], vec![2, 4, 6, 8, 10]]);
    }
}

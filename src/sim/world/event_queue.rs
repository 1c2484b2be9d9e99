//! The simulator's event queue. Events with the same time are returned in the order in which they were
//! scheduled.

use quorate_core::base::Instant;
use std::cmp::Reverse;
use std::collections::BinaryHeap;

/// Events ordered by time. The heap holds only indexes, because events are large and a heap moves its
/// elements.
pub struct EventQueue<T> {
    /// The time, the serial number and the index in `plans` of each event.
    heap: BinaryHeap<Reverse<(Instant, u64, u32)>>,
    plans: Vec<Option<T>>,
    /// The unused indexes of `plans`.
    free: Vec<u32>,
    serial: u64,
}

impl<T> EventQueue<T> {
    pub fn new() -> EventQueue<T> {
        EventQueue { heap: BinaryHeap::new(), plans: Vec::new(), free: Vec::new(), serial: 0 }
    }

    /// Schedules `what` for the instant `at`.
    pub fn plan(&mut self, at: Instant, what: T) {
        let place = self.free.pop().unwrap_or_else(|| {
            self.plans.push(None);
            u32::try_from(self.plans.len() - 1).expect("fewer than 2^32 plans")
        });
        self.plans[place as usize] = Some(what);
        self.serial += 1;
        self.heap.push(Reverse((at, self.serial, place)));
    }

    /// Removes the earliest event and returns it with its time.
    pub fn next(&mut self) -> Option<(Instant, T)> {
        let Reverse((at, _, place)) = self.heap.pop()?;
        self.free.push(place);
        let what = self.plans[place as usize].take().expect("each place is taken once");
        Some((at, what))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn events_are_ordered_by_time_then_by_insertion() {
        let mut event_queue = EventQueue::new();
        for (at, name) in [(5, 'c'), (1, 'a'), (5, 'd'), (2, 'b')] {
            event_queue.plan(Instant(at), name);
        }
        let mut names = Vec::new();
        while let Some((_, name)) = event_queue.next() {
            names.push(name);
            if name == 'a' {
                event_queue.plan(Instant(5), 'e');
            }
        }
        assert_eq!(names, ['a', 'b', 'c', 'd', 'e']);
    }
}

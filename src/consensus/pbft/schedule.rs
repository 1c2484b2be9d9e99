//! Decides which batch the PBFT primary orders next: round-robin over the origins, which are the members and
//! clients that submit batches.
//!
//! One origin may submit more than all others together, in an endless stream of tiny, validly signed batches.
//! Each costs every replica a signature check. In order of arrival, thousands of them would precede anybody
//! else's next batch, and the primary would be replaced for being slow. So the waiting origins get one slot
//! each in rotation. While some origin has more batches than a correct one would (`requests`), no origin gets
//! another slot before its last one is executed. So few slots are then in flight that a light user hardly
//! waits.

use super::rounds::Rounds;
use quorate_core::base::{Instant, NodeId, Slot, SortedMap};
use quorate_core::wire::Batch;
use std::collections::VecDeque;
use std::ops::Bound;

/// The origin of the empty values that fill the slots up to the end of an epoch.
pub(super) const NOBODY: NodeId = NodeId(0);

/// One origin's waiting batches, in order of arrival.
#[derive(Clone, Debug, Default)]
struct OriginQueue {
    batches: VecDeque<Batch>,
    /// The last slot that this origin got.
    newest: Slot,
}

/// The batches that wait for a slot.
#[derive(Clone, Debug, Default)]
pub(super) struct Schedule {
    lines: SortedMap<NodeId, OriginQueue>,
    /// The node that was served last.
    last: NodeId,
    /// The number of waiting batches, and the total size of their bodies.
    len: usize,
    bytes: usize,
    /// Holds small batches back until the next large one.
    pub rounds: Rounds,
}

impl Schedule {
    /// Drops all waiting batches when the primary changes. Their origins resend them.
    pub fn leave_view(&mut self) {
        *self = Schedule::default();
    }
    pub fn last(&self) -> NodeId {
        self.last
    }
    pub fn len(&self) -> usize {
        self.len
    }
    /// The number of waiting empty values.
    pub fn empty_values(&self) -> u64 {
        self.lines.get(&NOBODY).map_or(0, |line| line.batches.len() as u64)
    }
    /// The total size of the waiting bodies.
    pub fn bytes(&self) -> usize {
        self.bytes
    }
    /// Iterates over the waiting batches.
    pub fn iter(&self) -> impl Iterator<Item = &Batch> {
        self.lines.values().flat_map(|line| &line.batches)
    }
    /// Frees unused capacity.
    pub fn shrink(&mut self) {
        self.lines.values_mut().for_each(|line| line.batches.shrink_to_fit());
    }
    /// Appends a batch to its origin's queue.
    pub fn push(&mut self, batch: Batch) {
        self.len += 1;
        self.bytes += batch.body.len();
        self.lines.entry(batch.origin.node).or_default().batches.push_back(batch);
    }
    /// Whether no round starts now, because no batch is waiting or all can wait for a later round (`rounds`).
    pub fn is_held(&mut self, now: Instant) -> bool {
        self.rounds.hold(now, self.lines.values().flat_map(|line| &line.batches)) || self.len == 0
    }

    /// Picks the batch for `slot`, from the next origin in the rotation whose last slot is at most
    /// `newest_max`. With `None`, only empty values qualify. An origin is skipped unless its first batch `is_ready`.
    pub fn next(
        &mut self,
        slot: Slot,
        newest_max: Option<Slot>,
        is_ready: impl Fn(&Batch) -> bool,
    ) -> Option<Batch> {
        if self.len == 0 {
            return None;
        }
        let is_next = |(node, line): &(&NodeId, &OriginQueue)| {
            line.batches.front().is_some_and(&is_ready)
                && (**node == NOBODY || Some(line.newest) <= newest_max)
        };
        let after = self.lines.range((Bound::Excluded(self.last), Bound::Unbounded));
        let node = *after.chain(self.lines.range(..=self.last)).find(is_next)?.0;
        let line = self.lines.get_mut(&node).expect("it was found");
        let batch = line.batches.pop_front().expect("somebody waits there");
        line.newest = slot;
        (self.last, self.len, self.bytes) = (node, self.len - 1, self.bytes - batch.body.len());
        Some(batch)
    }
    /// Panics when an invariant does not hold.
    pub fn check(&self) {
        assert_eq!((self.len, self.bytes), (self.iter().count(), self.iter().map(|b| b.body.len()).sum()));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_core::base::{Body, Origin};

    const GREEDY: u8 = 7;

    /// Adds `count` waiting batches of `node`.
    fn push(schedule: &mut Schedule, node: u8, count: u64) {
        for sequence in 1..=count {
            let origin = Origin { node: NodeId(node), lane: 0, boot: 1 };
            let body = Body::new(vec![node].into());
            schedule.push(Batch { origin, sequence, body, ..Batch::default() });
        }
        schedule.check();
    }
    /// Returns the origins that get the slots after `assigned`, if each origin's last slot must be at most
    /// `newest_max`.
    fn order(schedule: &mut Schedule, newest_max: u64, mut assigned: u64) -> Vec<u8> {
        let next = || {
            assigned += 1;
            schedule.next(Slot(assigned), Some(Slot(newest_max)), |_| true).map(|batch| batch.origin.node.0)
        };
        let order = std::iter::from_fn(next).collect();
        schedule.check();
        order
    }

    #[test]
    fn the_origin_with_the_most_batches_waits_longest() {
        let mut schedule = Schedule::default();
        [(GREEDY, 5), (2, 1), (9, 2)].into_iter().for_each(|(node, count)| push(&mut schedule, node, count));
        assert_eq!(order(&mut schedule, u64::MAX, 0), [2, 7, 9, 7, 9, 7, 7, 7]);
    }

    #[test]
    fn origins_can_be_limited_to_one_slot_at_a_time() {
        let mut schedule = Schedule::default();
        push(&mut schedule, GREEDY, 3);
        assert_eq!(order(&mut schedule, 0, 0), [7]);
        push(&mut schedule, 9, 2);
        assert_eq!(order(&mut schedule, 0, 1), [9], "who has none gets one at once");
        assert_eq!(order(&mut schedule, 1, 2), [7], "the other's is not executed");
        assert!(order(&mut schedule, 1, 3).is_empty());
        assert_eq!(order(&mut schedule, 3, 3), [9, 7]);
    }

    #[test]
    fn only_empty_values_get_slots_while_the_log_is_full() {
        let mut schedule = Schedule::default();
        push(&mut schedule, GREEDY, 1);
        schedule.push(Batch::default());
        let mut next = |slot| schedule.next(Slot(slot), None, |_| true);
        assert_eq!((next(1), next(2)), (Some(Batch::default()), None));
    }
}

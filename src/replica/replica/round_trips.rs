//! Measures the round-trip time of appends to each follower from outside the core: from the proposal of a
//! slot until the follower is known to hold it durably.

use super::timings;
use hdrhistogram::Histogram;
use quorate_core::base::{Instant, NodeId, Slot};
use std::collections::VecDeque;

/// The most proposals that are remembered. A follower that is further behind is timed again once it has
/// caught up.
const SENT_MAX: usize = 4096;

/// The round trips of one leader.
pub(super) struct Trips {
    /// When each slot's append was sent. Invariant: slots are increasing.
    sent: VecDeque<(Slot, Instant)>,
    /// Each follower's match index at the last observation.
    matched: Vec<(NodeId, Slot)>,
    pub nanos: Histogram<u64>,
}

impl Trips {
    pub fn new() -> Trips {
        Trips { sent: VecDeque::new(), matched: Vec::new(), nanos: timings::unallocated() }
    }
    /// Records that the append of `slot` was sent.
    pub fn record_sent(&mut self, slot: Slot, now: Instant) {
        assert!(self.sent.back().is_none_or(|(last, _)| *last < slot), "slots rise");
        if self.sent.len() == SENT_MAX {
            self.sent.pop_front();
        }
        self.sent.push_back((slot, now));
    }
    /// Whether no acknowledgement is outstanding.
    pub fn is_empty(&self) -> bool {
        self.sent.is_empty()
    }
    /// Called when leadership ends.
    pub fn clear(&mut self) {
        self.sent.clear();
        self.matched.clear();
    }
    /// Takes the followers' match indexes. Each follower that has advanced yields one sample, for the newest
    /// slot that it has reached.
    pub fn observe(&mut self, now: Instant, followers: impl Iterator<Item = (NodeId, Slot)>) {
        let mut all = None::<Slot>;
        for (id, slot) in followers {
            all = Some(all.map_or(slot, |least| least.min(slot)));
            let before = match self.matched.iter_mut().find(|(known, _)| *known == id) {
                Some((_, matched)) => std::mem::replace(matched, slot),
                None => {
                    self.matched.push((id, slot));
                    Slot::ZERO
                }
            };
            if slot <= before {
                continue;
            }
            let arrived = self.sent.partition_point(|(sent, _)| *sent <= slot);
            if let Some((sent, at)) = arrived.checked_sub(1).map(|newest| self.sent[newest])
                && before < sent
            {
                timings::record(&mut self.nanos, now.since(at));
            }
        }
        while self.sent.front().is_some_and(|(slot, _)| all.is_none_or(|least| *slot <= least)) {
            self.sent.pop_front();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_followers_acknowledgement_is_one_trip_of_its_newest_slot() {
        let mut trips = Trips::new();
        let standing = |a, b| [(NodeId(2), Slot(a)), (NodeId(3), Slot(b))].into_iter();
        (1..=3).for_each(|slot| trips.record_sent(Slot(slot), Instant(slot * 1_000_000)));
        trips.observe(Instant(5_000_000), standing(2, 0));
        assert_eq!((trips.nanos.len(), trips.nanos.max() / 100_000), (1, 30), "of slot 2, not of slot 1");
        trips.observe(Instant(6_000_000), standing(2, 0));
        assert_eq!(trips.nanos.len(), 1, "nothing new was acknowledged");
        trips.observe(Instant(9_000_000), standing(3, 3));
        assert_eq!((trips.nanos.len(), trips.is_empty()), (3, true));
    }

    #[test]
    fn a_follower_that_never_answers_costs_a_bounded_memory() {
        let mut trips = Trips::new();
        for slot in 1..=3 * SENT_MAX as u64 {
            trips.record_sent(Slot(slot), Instant(slot));
            trips.observe(Instant(slot), [(NodeId(2), Slot(slot)), (NodeId(3), Slot::ZERO)].into_iter());
        }
        assert_eq!((trips.sent.len(), trips.nanos.len()), (SENT_MAX, 3 * SENT_MAX as u64));
    }
}

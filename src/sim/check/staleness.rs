//! Bounded staleness: a read with the bound b sees everything that any client had seen more than b before the
//! read began. The times are the simulator's true time, not those of any node's clock.

use crate::violation::hold;
use quorate_core::base::{Instant, Slot};
use std::time::Duration;

const PROPERTY: &str = "bounded-staleness";

/// When each slot was first shown to a client.
#[derive(Default)]
pub(crate) struct Staleness {
    /// Invariant: instants do not fall, and slots rise.
    shown: Vec<(Instant, Slot)>,
}

impl Staleness {
    /// Records that a client gets an answer from the state at `slot`.
    pub fn show(&mut self, now: Instant, slot: Slot) {
        if self.shown.last().is_none_or(|(_, last)| *last < slot) {
            self.shown.push((now, slot));
        }
    }
    /// The slot that a read that begins now must see.
    pub fn invoked(&self, now: Instant, bound: Duration) -> Slot {
        let old = self.shown.partition_point(|(at, _)| bound < now.since(*at));
        old.checked_sub(1).map_or(Slot::ZERO, |index| self.shown[index].1)
    }
    /// Checks the answer to a bounded read of the state at `slot`.
    pub fn read(&self, invoked: Slot, slot: Slot) {
        hold!(
            PROPERTY,
            invoked <= slot,
            "a read of slot {slot} misses slot {invoked}, which is older than its bound"
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::violation::violates;

    #[test]
    fn a_read_may_miss_only_what_is_younger_than_its_bound() {
        let mut check = Staleness::default();
        [(10, 3), (15, 2), (20, 5)].into_iter().for_each(|(at, slot)| check.show(Instant(at), Slot(slot)));
        let invoked = |bound| check.invoked(Instant(30), Duration::from_nanos(bound));
        assert_eq!([20, 19, 10, 9].map(invoked), [0, 3, 3, 5].map(Slot));
        check.read(Slot(3), Slot(3));
        violates("bounded-staleness", || check.read(Slot(3), Slot(2)));
    }
}

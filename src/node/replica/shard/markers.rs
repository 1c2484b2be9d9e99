//! Sends the markers of a compaction, and those that advance the log's time for a read.

use super::Shard;
use crate::replica::group::Seat;
use crate::replica::route::Dispatch;
use quorate_core::base::{GroupId, Instant, Slot};
use quorate_core::protocol::Lead;
use quorate_core::wire::compaction::Marker;

impl<E: Lead> Seat<E> {
    /// Like votes, they go as retries. They are dropped if there is no node to send them to.
    #[cold]
    pub(super) fn take_markers(&mut self, dispatches: &mut Vec<Dispatch>) {
        let Some(((first, numbers), to)) = self.markers.take().zip(self.proposer()) else { return };
        let markers = [first].into_iter().chain(std::iter::repeat(Marker::Padding)).zip(numbers);
        let batches = markers.map(|(marker, number)| marker.batch(self.route.origin(), number));
        dispatches.extend(batches.map(|batch| Dispatch { to, attempt: 2, batch }));
    }
}

impl<E: Lead> Shard<E> {
    /// Every later marker has at least this sequence number, and every earlier one a lower.
    pub(in crate::replica) fn next_marker(&self) -> u64 {
        Marker::Purge.batch(self.origin(), self.markers + 1).sequence
    }

    /// Sends a marker whose number is at least `requested`, by which the store knows that it was stamped after that instant.
    pub(in crate::replica) fn advance_log_time(&mut self, now: Instant, group: GroupId, requested: Instant) {
        self.markers = self.markers.max(requested.0);
        let Some(replica) = self.replicas.get_mut(&group) else { return };
        let (first, count) = match replica.markers.take() {
            Some((first, numbers)) => (first, numbers.end - numbers.start),
            None => (Marker::Padding, 1),
        };
        self.send_markers(now, group, (first, count), None);
    }

    /// Sends `first`, and padding up to `count` markers. The log is to lose its entries up to `floor`.
    pub(in crate::replica) fn send_markers(
        &mut self,
        now: Instant,
        group: GroupId,
        (first, count): (Marker, u64),
        floor: Option<Slot>,
    ) {
        let Some(replica) = self.replicas.get_mut(&group) else { return };
        floor.into_iter().for_each(|floor| replica.engine.trim_log(floor));
        replica.markers = Some((first, self.markers + 1..self.markers + 1 + count));
        self.markers += count;
        self.wake(now, group);
    }
}

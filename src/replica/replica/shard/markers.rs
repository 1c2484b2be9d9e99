//! Sends *markers*: log entries without client commands, which drive a compaction or a snapshot, or advance
//! log time for a read. A marker's kind is `Purge` (erase remains of deleted data), `Snapshot`, or `Padding`,
//! which only takes up a slot. Markers are numbered, and sent in *windows* of a few at a time.

use super::Shard;
use crate::replica::group::GroupReplica;
use crate::replica::route::Dispatch;
use quorate_consensus::ProtocolExt;
use quorate_core::base::{GroupId, Instant, Slot};
use quorate_core::wire::Entry;
use quorate_core::wire::compaction::Marker;
use std::ops::Range;

/// The most markers of a group in flight. They share their node's queue at the leader with the clients'
/// batches, and a PBFT primary serves every node slowly while one has more than 64 batches outstanding.
const WINDOW: u64 = 12;

/// The kind of the remaining markers of a request that begins with `first`.
fn follower_of(first: Marker) -> Marker {
    if first == Marker::Purge { first } else { Marker::Padding }
}

/// A replica's markers, which are sent one window after another.
#[derive(Default)]
pub(in crate::replica) struct Markers {
    /// The kind of the first unsent marker, and the numbers of all unsent markers.
    unsent: Option<(Marker, Range<u64>)>,
    /// Whether the first marker has just been requested. It then does not wait for the window, and also
    /// replaces markers that were lost.
    is_new: bool,
    /// The number of the last marker of the window in flight.
    awaited: Option<u64>,
}

impl Markers {
    fn request(&mut self, first: Marker, numbers: Range<u64>) {
        (self.unsent, self.is_new) = (Some((first, numbers)), true);
    }

    /// Whether any marker may be sent now.
    #[inline]
    pub fn is_due(&self) -> bool {
        self.unsent.is_some() && (self.is_new || self.awaited.is_none())
    }

    /// Processes a committed entry of this node.
    #[inline]
    pub fn decided(&mut self, entry: &Entry) {
        self.awaited.take_if(|last| {
            Marker::of(entry.origin, entry.sequence).is_some() && *last <= Marker::number(entry.sequence)
        });
    }

    /// Takes the markers that are due.
    fn take(&mut self) -> Option<(Marker, Range<u64>)> {
        let (first, Range { start, end }) = self.unsent.take()?;
        let rest = end.min(start + if self.awaited.is_none() { WINDOW } else { 1 });
        self.awaited.get_or_insert(rest - 1);
        (self.unsent, self.is_new) = ((rest < end).then_some((follower_of(first), rest..end)), false);
        Some((first, start..rest))
    }
}

impl<E: ProtocolExt> GroupReplica<E> {
    /// Dispatches the markers that are due. Like votes, they are marked as retries, so that a PBFT group
    /// sends them to all replicas. They are dropped if there is no node to send them to.
    #[cold]
    pub(super) fn take_markers(&mut self, dispatches: &mut Vec<Dispatch>) {
        let Some(((first, numbers), to)) = self.markers.take().zip(self.proposer()) else {
            self.markers = Markers::default();
            return;
        };
        let markers = [first].into_iter().chain(std::iter::repeat(follower_of(first))).zip(numbers);
        let batches = markers.map(|(marker, number)| marker.batch(self.route.origin(), number));
        dispatches.extend(batches.map(|batch| Dispatch { to, attempt: 2, batch }));
    }
}

impl<E: ProtocolExt> Shard<E> {
    /// The sequence number that separates past from future markers: every later marker has at least this
    /// number, and every earlier one a lower number.
    pub(in crate::replica) fn next_marker(&self) -> u64 {
        Marker::Purge.batch(self.origin(), self.markers + 1).sequence
    }

    /// Sends a marker whose number is at least `requested`, which shows the store that the marker was
    /// timestamped after that instant.
    pub(in crate::replica) fn advance_log_time(&mut self, now: Instant, group: GroupId, requested: Instant) {
        self.markers = self.markers.max(requested.0);
        let Some(replica) = self.replicas.get_mut(&group) else { return };
        let (first, count) = match replica.markers.unsent.take() {
            Some((first, numbers)) => (first, numbers.end - numbers.start),
            None => (Marker::Padding, 1),
        };
        self.send_markers(now, group, (first, count), None);
    }

    /// Sends `count` markers, beginning with one of kind `first`. Asks the log to drop its entries up to
    /// `trim_to`.
    pub(in crate::replica) fn send_markers(
        &mut self,
        now: Instant,
        group: GroupId,
        (first, count): (Marker, u64),
        trim_to: Option<Slot>,
    ) {
        let Some(replica) = self.replicas.get_mut(&group) else { return };
        trim_to.into_iter().for_each(|trim_to| replica.engine.trim_log(trim_to));
        replica.markers.request(first, self.markers + 1..self.markers + 1 + count);
        self.markers += count;
        self.wake(now, group);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_core::base::{NodeId, Origin};

    fn decide(markers: &mut Markers, number: u64) {
        let batch = Marker::Padding.batch(Origin { node: NodeId(1), lane: 0, boot: 1 }, number);
        markers.decided(&Entry { origin: batch.origin, sequence: batch.sequence, ..Entry::default() });
    }

    #[test]
    fn padding_waits_for_the_window_before_it_and_survives_a_loss() {
        let mut markers = Markers::default();
        markers.request(Marker::Snapshot, 1..129);
        assert_eq!(markers.take(), Some((Marker::Snapshot, 1..1 + WINDOW)));
        decide(&mut markers, WINDOW - 1);
        assert!(!markers.is_due());
        decide(&mut markers, WINDOW);
        assert!(markers.is_due());
        assert_eq!(markers.take(), Some((Marker::Padding, 1 + WINDOW..1 + 2 * WINDOW)));

        // That window is lost.
        markers.request(Marker::Snapshot, 200..203);
        assert_eq!((markers.take(), markers.is_due()), (Some((Marker::Snapshot, 200..201)), false));
        decide(&mut markers, 200);
        assert_eq!((markers.take(), markers.is_due()), (Some((Marker::Padding, 201..203)), false));
    }
}

//! The entries with which a member makes its group forget deleted data or advance its time, from feature level 5 on.

use super::{Batch, Entry};
use crate::base::{Body, Origin};

/// Their lane.
pub(crate) const LANE: u8 = 248;

/// What such an entry does. It is the remainder of its sequence number, because PBFT may execute an entry without having its body in memory.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Marker {
    /// Removes the kept replies, and a part of what deletions have left in the state.
    Purge,
    /// A snapshot is due. Where the protocol schedules them, it is taken at the next checkpoint.
    Snapshot,
    /// Fills a slot on the way to that checkpoint, or carries a new timestamp for a read.
    Padding,
}

impl Marker {
    const ALL: [Marker; 3] = [Marker::Purge, Marker::Snapshot, Marker::Padding];

    /// The marker with this origin and sequence number, if it is one.
    #[inline]
    pub fn of(origin: Origin, sequence: u64) -> Option<Marker> {
        (origin.lane == LANE && !crate::limits::is_client(origin.node))
            .then(|| Marker::ALL[(sequence % 3) as usize])
    }

    /// The `number` of the marker with this sequence number.
    pub fn number(sequence: u64) -> u64 {
        sequence / 3
    }

    /// It as an unsigned batch of the node `from`. `number` must rise.
    pub fn batch(self, from: Origin, number: u64) -> Batch {
        let (origin, sequence) = (Origin { lane: LANE, ..from }, 3 * number + self as u64);
        Batch { origin, sequence, min_pending: sequence, body: Body::EMPTY, ..Batch::default() }
    }
}

/// Whether the entry makes a snapshot due.
#[inline]
pub fn wants_snapshot(entry: &Entry) -> bool {
    Marker::of(entry.origin, entry.sequence) == Some(Marker::Snapshot)
}

//! Marker entries: entries without commands, with which a member makes its group purge deleted data, take a
//! snapshot or advance the log's time. They exist from feature level 5 on.

use super::{Batch, Entry};
use crate::base::{Body, Origin};

/// The value of `Origin::lane` that identifies a marker entry.
pub(crate) const LANE: u8 = 248;

/// The action of a marker entry. It is encoded as the sequence number modulo 3 and not in the body, because
/// PBFT may execute an entry without having its body in memory.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Marker {
    /// Removes the cached replies, and a part of the data that deletions have left in the state.
    Purge,
    /// A snapshot is due. In a protocol that takes snapshots only at checkpoints, it is taken at the next
    /// one.
    Snapshot,
    /// Has no effect of its own. It fills a slot so that the log reaches the checkpoint of a due snapshot, or
    /// carries a new timestamp for a read.
    Padding,
}

impl Marker {
    const ALL: [Marker; 3] = [Marker::Purge, Marker::Snapshot, Marker::Padding];

    /// Returns the marker that an entry with this origin and sequence number stands for, if any.
    #[inline]
    pub fn of(origin: Origin, sequence: u64) -> Option<Marker> {
        (origin.lane == LANE && !crate::limits::is_client(origin.node))
            .then(|| Marker::ALL[(sequence % 3) as usize])
    }

    /// Recovers the `number` that was passed to `batch` from a marker's sequence number.
    pub fn number(sequence: u64) -> u64 {
        sequence / 3
    }

    /// Encodes the marker as an unsigned batch of the node `from`. `number` must increase from one marker to
    /// the next.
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

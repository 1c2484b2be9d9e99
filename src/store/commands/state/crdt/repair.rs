//! The progress of a repair, which finds and merges the writes that no update has delivered.
//! `types::crdt::repair` runs it.

use quorate_core::wire::crdt::{Dot, RequestId, VersionVector};

pub(crate) enum Job {
    Answer(Box<Answer>),
    Merge(Merge),
}

/// The state of an answer to a `ChangeRequest` while its changes are being read.
pub(crate) struct Answer {
    pub id: RequestId,
    /// Whether this is the first answer of the repair. The peer then discards any answers that it has staged.
    pub is_first: bool,
    /// Whether the request asks, from their start, for the leaves that have changed since the repair's
    /// previous round. Only such an answer can end the repair, and only if it holds all of those changes.
    pub may_be_last: bool,
    /// The writes that the peer already has.
    pub known: VersionVector,
    pub bytes_max: usize,
    /// The number of answers that may follow this one. No entry runs between them, so all show the same
    /// state.
    pub further: u64,
    /// The remaining leaves of the Merkle tree, in reverse order.
    pub leaves: Vec<u16>,
    /// The index of the next item in the tree of all items, or `None` at the start of a leaf.
    pub rank: Option<usize>,
    /// The last version that this answer or the previous one holds.
    pub cursor: Cursor,
    pub changes: Vec<u8>,
}

/// A position among all versions.
#[derive(Default)]
pub(crate) struct Cursor {
    pub order: u64,
    pub name: Vec<u8>,
    pub dot: Dot,
}

/// The state of the job that merges the staged answers.
#[derive(Default)]
pub(crate) struct Merge {
    /// The source's vector in the current answer, its changes, and how many bytes of them are merged.
    pub vector: VersionVector,
    pub changes: Vec<u8>,
    pub done: usize,
    /// Set if the source is a removed replica. It collects the versions that need a corrective write (see
    /// `late`).
    pub conflicts: Option<Vec<Conflict>>,
}

/// A late version that needs a corrective write.
pub(crate) struct Conflict {
    pub name: Vec<u8>,
    pub dot: Dot,
    /// Whether the version is a count whose beginning was reset by a tombstone that has been collected.
    pub has_lost_reset: bool,
}

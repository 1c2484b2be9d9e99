//! Why a core cannot start from what was stored.

use quorate_core::base::{Slot, View};

/// What was stored cannot be what this replica wrote.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum RecoveryError {
    /// Entries are missing between the newest snapshot and the log.
    #[error(
        "the log continues at slot {found}, but slot {expected} is missing: entries after the newest snapshot are lost; \
         restore the missing snapshot or log files, or replace this node"
    )]
    Entries {
        /// The slot that should have come.
        expected: Slot,
        /// The slot that came.
        found: Slot,
    },
    /// The log holds records of another protocol.
    #[error(
        "the log was written with another protocol, and a cluster cannot change its protocol; set group.protocol back, or create a new cluster"
    )]
    OtherProtocol,
    /// The log says that a snapshot is durable which is not there.
    #[error(
        "the log was compacted up to slot {compacted}, but that snapshot is missing (the newest is at {snapshot}); \
         restore it, or replace this node"
    )]
    Snapshot {
        /// The log's compaction index.
        compacted: Slot,
        /// The newest snapshot's slot.
        snapshot: Slot,
    },
    /// The notes of a view hold what was never written.
    #[error("the record of view {view} cannot be decoded: it was written by a different or faulty version")]
    View {
        /// The view whose record cannot be decoded.
        view: View,
    },
}

//! [`RecoveryError`]: why a protocol core cannot start from its stored log and snapshot.

use quorate_core::base::{Slot, View};

/// The stored data is incomplete, or cannot have been written by this replica.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum RecoveryError {
    /// Entries are missing between the newest snapshot and the log.
    #[error(
        "the log continues at slot {found}, but slot {expected} is missing: entries after the newest snapshot are lost; \
         restore the missing snapshot or log files, or replace this node"
    )]
    Entries {
        /// The slot that should come next.
        expected: Slot,
        /// The slot that the log has instead.
        found: Slot,
    },
    /// The log holds records of another protocol.
    #[error(
        "the log was written with another protocol, and a cluster cannot change its protocol; set group.protocol back, or create a new cluster"
    )]
    OtherProtocol,
    /// The log refers to a durable snapshot that is missing.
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
    /// The record of a PBFT view cannot be decoded.
    #[error("the record of view {view} cannot be decoded: it was written by a different or faulty version")]
    View {
        /// The view whose record cannot be decoded.
        view: View,
    },
}

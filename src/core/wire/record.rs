//! The records that a protocol core asks to persist. `log` sees only a group, a kind, a slot and bytes.

use super::{Entry, honeybadger, paxos, pbft};
use crate::base::{Body, GroupId, NodeId, Slot, Stamp, Term};

/// What a core wants stored, in the one stream of its shard.
#[derive(Clone, Debug, PartialEq)]
pub enum Record {
    /// The term and whom this replica voted for in it (Raft thesis 3.3, "persistent state").
    Vote {
        /// The group that this belongs to.
        group: GroupId,
        /// The current term. It never decreases.
        term: Term,
        /// At most one a term.
        vote: Option<NodeId>,
    },
    /// Cuts every entry of the group at `entry.slot` and above, then appends.
    Entry {
        /// The group that this belongs to.
        group: GroupId,
        /// The entry to append.
        entry: Entry,
    },
    /// A durable snapshot holds everything up to `slot`: older records may go. With `reset`, everything above goes too (a leader's
    /// snapshot replaced a log that did not agree with it).
    Compaction {
        /// The group that this belongs to.
        group: GroupId,
        /// The snapshot's last slot.
        slot: Slot,
        /// The term of the entry at `slot`.
        term: Term,
        /// The timestamp of the entry at `slot`.
        stamp: Stamp,
        /// Whether entries above `slot` are void.
        reset: bool,
    },
    /// The floor of a witness, which has no snapshot. Needs feature level 3.
    Marker {
        /// The group that this belongs to.
        group: GroupId,
        /// The last slot that the witness need not hold.
        slot: Slot,
        /// The term of the entry at `slot`.
        term: Term,
        /// At most the timestamp of that entry.
        stamp: Stamp,
        /// Whether entries above `slot` are void.
        reset: bool,
        /// The committed membership, as [`Members`](super::members::Members) encodes it. Never empty.
        members: Body,
    },
    /// What a PBFT replica must not forget.
    Pbft {
        /// The group that this belongs to.
        group: GroupId,
        /// The PBFT state to persist.
        note: pbft::Note,
    },
    /// What a Paxos or Multi-Paxos replica must not forget.
    Paxos {
        /// The group that this belongs to.
        group: GroupId,
        /// The state to persist.
        note: paxos::Note,
    },
    /// What a HoneyBadgerBFT replica must not forget.
    HoneyBadger {
        /// The group that this belongs to.
        group: GroupId,
        /// The state to persist.
        note: honeybadger::Note,
    },
    /// The newest catalog that the shard follows. It precedes every record of the groups that it adds.
    Catalog {
        /// The encoded catalog.
        body: Body,
    },
    /// The group is gone for good, with all its records.
    Drop {
        /// The group that was dropped.
        group: GroupId,
    },
}

/// The id under which a shard logs the catalog. No group has it.
pub const CATALOG_RECORDS: GroupId = GroupId(0);

//! The records that a protocol core asks to persist. `log` sees only a group, a kind, a slot and bytes.

use super::{Entry, honeybadger, paxos, pbft};
use crate::base::{Body, GroupId, NodeId, Slot, Stamp, Term};

/// A record that a protocol core writes to its shard's log, which all groups of the shard share.
#[derive(Clone, Debug, PartialEq)]
pub enum Record {
    /// The term and whom this replica voted for in it (Raft thesis 3.3, "persistent state").
    Vote {
        group: GroupId,
        /// The current term. It never decreases.
        term: Term,
        /// The candidate voted for. A replica casts at most one vote per term.
        vote: Option<NodeId>,
    },
    /// Truncates the group's log from `entry.slot` on, and then appends the entry.
    Entry { group: GroupId, entry: Entry },
    /// A durable snapshot holds everything up to `slot`, so older records may be deleted. With `reset`, all
    /// later entries are discarded too, because a leader's snapshot has replaced a log that conflicted with
    /// it.
    Compaction {
        group: GroupId,
        /// The snapshot's last slot.
        slot: Slot,
        /// The term of the entry at `slot`.
        term: Term,
        /// The timestamp of the entry at `slot`.
        stamp: Stamp,
        /// Whether the entries above `slot` are discarded.
        reset: bool,
    },
    /// The compaction point of a witness, which has no snapshot. Needs feature level 3.
    Marker {
        group: GroupId,
        /// The last slot that the witness need not hold.
        slot: Slot,
        /// The term of the entry at `slot`.
        term: Term,
        /// At most the timestamp of that entry.
        stamp: Stamp,
        /// Whether the entries above `slot` are discarded.
        reset: bool,
        /// The committed membership, as [`Members`](super::members::Members) encodes it. Never empty.
        members: Body,
    },
    /// Persistent state of a PBFT replica.
    Pbft { group: GroupId, note: pbft::Note },
    /// Persistent state of a Paxos or Multi-Paxos replica.
    Paxos { group: GroupId, note: paxos::Note },
    /// Persistent state of a HoneyBadgerBFT replica.
    HoneyBadger { group: GroupId, note: honeybadger::Note },
    /// The newest catalog that the shard follows. It precedes every record of the groups that it adds.
    Catalog {
        /// The encoded catalog.
        body: Body,
    },
    /// Deletes the group permanently, with all its records.
    Drop {
        /// The group that was dropped.
        group: GroupId,
    },
}

/// The id under which a shard logs the catalog. No group has it.
pub const CATALOG_RECORDS: GroupId = GroupId(0);

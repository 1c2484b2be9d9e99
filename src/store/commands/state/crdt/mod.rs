//! What an eventually consistent replica keeps beside its records. `types::crdt` has the algorithms, and
//! defines the terms.

pub(crate) mod merkle;
pub(crate) mod repair;

use crate::table::collection::pages;
use merkle::MerkleTree;
use quorate_core::base::{NodeId, Stamp};
use quorate_core::wire::crdt::control::StoreReport;
use quorate_core::wire::crdt::{Dot, Packets, Report, VersionVector};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// The metrics of one replica. The counters begin at the node's start.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Statistics {
    /// The updates of other replicas that were merged without a repair.
    pub updates: u64,
    /// The repairs that this replica has completed.
    pub repairs: u64,
    /// The bytes of repair requests and answers that this replica has received.
    pub repair_bytes: u64,
    /// The tombstones that await collection.
    pub tombstones: u64,
}

/// The CRDT state that a store keeps beside its records if its group is eventually consistent.
pub(crate) struct Replica {
    pub me: NodeId,
    /// The hybrid logical clock: milliseconds, followed by a 16-bit counter. No version has a later time.
    pub clock: u64,
    /// The clock as it is stored in the hidden record. A replay from a snapshot must give each write the time
    /// that it had before.
    pub stored_clock: u64,
    pub vector: VersionVector,
    pub tree: MerkleTree,
    /// Invariant: holds the dot and the item's name of every tombstone that `Item::tombstones` returns.
    pub(crate) tombstones: BTreeMap<Dot, Box<[u8]>>,
    /// Invariant: for each hash of a key, the number of its fields and members that are not deleted, if there are any.
    pub elements: BTreeMap<u64, usize>,
    /// Invariant: the number of deadline items, tombstones included. If there are none, a write need not look
    /// up its key's deadline.
    pub deadline_items: usize,
    /// Hints from `prefetch`: a leaf for each range of the keys' hashes, and the id of their collection.
    pub leaves: (Vec<pages::Hint>, u64),
    /// The memory that `prefetch` has yet to load into the CPU cache. Each look-up of an item loads the next
    /// part.
    pub upcoming: crate::table::prefetch::Upcoming,
    pub hidden: HiddenKeys,
    /// During a merge: the names of the items to restore, each with the dot of its tombstone.
    pub wrongly_expired: Vec<(Vec<u8>, Dot)>,
    /// Whether this replica may write, if it has joined later than the others. The protocol core sets it with
    /// `Control::Admit`.
    pub is_admitted: Option<bool>,
    /// Whether this replica has lost an earlier state, and has not been admitted since.
    pub(crate) is_rebuilding: bool,
    /// This replica's writes that are not yet sent: the vector before them, and their encoded changes.
    pub unsent: Option<(VersionVector, Vec<u8>)>,
    /// The part of a repair that is running, if any.
    pub job: Option<repair::Job>,
    /// The last report that was sent to the protocol core. `boot` and `is_collecting` go into the next one.
    pub reported: Report,
    /// The last `Control::Report` that was sent to the protocol core.
    pub reported_control: Option<StoreReport>,
    /// The node's incarnation.
    pub boot: u64,
    /// Whether the last collection of tombstones stopped at its limit, and has more to do.
    pub is_collecting: bool,
    /// The writes that were stable at the last complete tombstone collection since the node's start.
    pub collected: VersionVector,
    /// The queue of packets for the protocol core. If it is `None`, packets are dropped.
    pub(crate) packets: Option<Packets>,
    pub(crate) statistics: Statistics,
}

/// A deadline, and the id (dot) of the write that has set it.
pub(crate) type Deadline = (Stamp, Dot);

/// The keys that have a deadline and no record. This index is derived from the records. Such a key has
/// expired, or concurrent deletions have left only its deadline.
#[derive(Default)]
pub(crate) struct HiddenKeys {
    pub by_key: BTreeMap<Arc<[u8]>, Deadline>,
    pub by_deadline: BTreeSet<(Deadline, Arc<[u8]>)>,
}

//! Paxos (Lamport, "Paxos Made Simple", 2001), as two protocol cores. Section numbers in this module refer to
//! that paper.
//!
//! [`Paxos`] has no leader: any replica runs both phases for each slot. In [`MultiPaxos`], a leader runs
//! phase 1 once for all slots. A *slot* is one instance of Paxos, and an index in the log. Both are built
//! from the same parts:
//!
//! - `Proposer`, [`Acceptor`], [`Learner`]: the three roles.
//! - [`Replica`]: an acceptor and a learner with their log records and messages.
//! - `catch_up`: a learner that is behind fetches chosen values or a snapshot.
//! - `members`: who votes in which slot, and how that changes.
//! - `reads`: rounds of linearizable reads.
//! - `recover`: a start from the log.
//!
//! # What waits for durability
//!
//! `Promise` and `Accepted` are sent only after the records that they report are durable, even when a replica
//! sends them to itself. `Prepare` and `Accept` are sent at once. A proposer begins phase 2 only when its own
//! promise is durable, so it never uses a ballot twice.

mod acceptor;
mod catch_up;
mod leaderless;
mod learner;
mod members;
mod multi;
mod proposer;
mod reads;
mod recover;
mod registered;
mod replica;

#[cfg(test)]
mod tests;

pub use acceptor::Acceptor;
pub use leaderless::Paxos;
pub use learner::Learner;
pub use multi::MultiPaxos;
pub(crate) use proposer::Proposer;
pub use recover::{Replay, Setup};
pub use replica::Replica;

use quorate_core::base::{Slot, Stamp};
use quorate_core::wire::paxos::Ballot;
use quorate_core::wire::{Batch, Entry, EntryKind};
use std::hash::{Hash, Hasher};

/// The value that `ballot` proposes for a batch. The default batch gives a no-op.
fn entry_of(batch: Batch, stamp: Stamp, slot: Slot, ballot: Ballot, memory_mib_max: u32) -> Entry {
    let kind = if batch == Batch::default() { EntryKind::Empty } else { EntryKind::Batch };
    let Batch { origin, sequence, min_pending, body, .. } = batch;
    Entry { term: ballot.term(), slot, stamp, kind, origin, sequence, min_pending, memory_mib_max, body }
}

/// Hashes the fields that identify a value, for the model checker.
fn hash_entry(entry: &Entry, to: &mut impl Hasher) {
    (entry.slot, entry.term, entry.origin, entry.sequence, entry.min_pending, entry.body.digest()).hash(to);
}

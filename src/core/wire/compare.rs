//! The values by which a node's snapshot manager compares replicas, repairs a state and gets snapshots on request.
//!
//! They travel in `hop::Keep::Report` and `hop::Load::Command`. No protocol core sees them, so they wake no idle group.

use crate::base::{Body, Digest, NodeId, NodeSet, Slot, Stamp};
use std::time::Duration;

/// The first byte of a message that delivers stored values which a peer has requested. Its receiver may be
/// too far behind to know that the sender is a member.
pub const VALUES_RESPONSE: u8 = 6;

/// The members of a group that hold its state, which excludes witnesses.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct StateHolders {
    /// The members whose digests count in a comparison.
    pub voters: NodeSet,
    /// The members whose digests are only checked. They got their state from a voter, so counting them would
    /// count that voter's faults twice.
    pub learners: NodeSet,
    /// The number of Byzantine members tolerated.
    pub faulty: u8,
}

/// A fingerprint of the entries that a replica has applied after the slot `after`.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct LogFingerprint {
    /// The last slot that the fingerprint does not cover. Fingerprints that begin at different slots cannot
    /// be compared.
    pub after: Slot,
    /// The sum of the entries' hashes.
    pub sum: u64,
}

/// A report from the store or the replica to the snapshot manager. `holders` is `None` while a group has its
/// initial members.
#[derive(Clone, PartialEq, Debug)]
pub enum Report {
    /// The store has computed a digest.
    Digest {
        /// The last slot applied to that state.
        slot: Slot,
        /// The state's digest.
        digest: Digest,
        /// The entries that led to that state.
        log: LogFingerprint,
        /// The members at that slot.
        holders: Option<StateHolders>,
        /// True if the other replicas compute a digest at this slot too, so that it is compared at once.
        /// False if it was computed because the group is idle.
        is_due: bool,
    },
    /// The answer to [`Command::Position`].
    Position {
        /// The id that the command carried.
        ticket: u64,
        /// The last applied slot.
        slot: Slot,
    },
    /// The answer to [`Command::Repair`]: the store has chosen the rendezvous, which is the slot at which the
    /// replicas compare their states (see [`Command`]).
    Armed {
        /// The log time of the rendezvous.
        at: Stamp,
        /// The current members.
        holders: Option<StateHolders>,
    },
    /// The store has reached the rendezvous of [`Command::Repair`] at this slot.
    Paused(Slot),
    /// The protocol has found that a quorum has another state at this slot.
    Diverged(Slot),
    /// The replica's commit index has fallen.
    CommitFell {
        /// The previous commit index.
        from: Slot,
        /// The new commit index.
        to: Slot,
    },
    /// A message from the snapshot manager of another node.
    Received {
        /// The sender.
        from: NodeId,
        /// The encoded message.
        body: Body,
    },
}

/// A command from the snapshot manager to the store.
///
/// A *rendezvous* is a slot that all replicas find without a log entry: the first slot whose log time reaches
/// a given time, or else the last slot before the group becomes idle.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Command {
    /// Report the applied slot, with this id in the answer.
    Position(u64),
    /// Write a snapshot that the protocol does not learn of (`hop::Keep::Export`).
    Export,
    /// Choose a rendezvous this far ahead. There, compute a digest, export a snapshot and stop applying entries.
    Repair(Duration),
    /// Abandon the rendezvous of `Repair`, and apply entries again.
    Resume,
    /// Compute a digest at the rendezvous of another replica's repair.
    Assist {
        /// The replica that is being repaired.
        peer: NodeId,
        /// The log time of the rendezvous.
        at: Stamp,
        /// Also export a snapshot there.
        is_source: bool,
    },
}

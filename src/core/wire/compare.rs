//! The values by which a node's snapshot manager compares replicas, repairs a state and gets snapshots on request.
//!
//! They travel in `hop::Keep::Report` and `hop::Load::Command`. No protocol core sees them, so they wake no idle group.

use crate::base::{Body, Digest, NodeId, NodeSet, Slot, Stamp};
use std::time::Duration;

/// The first byte of a message with requested values. Its receiver may be too far behind to know that the sender is a member.
pub const VALUES_RESPONSE: u8 = 6;

/// The members of a group that have a state machine.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct StateHolders {
    /// Those whose digests count.
    pub voters: NodeSet,
    /// Those that are only checked. They got their state from a voter, so they would count its faults twice.
    pub learners: NodeSet,
    /// The number of Byzantine members tolerated.
    pub faulty: u8,
}

/// A fingerprint of the entries that a replica has applied after the slot `after`.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct LogFingerprint {
    /// The last slot that it does not cover. Fingerprints that begin at different slots cannot be compared.
    pub after: Slot,
    /// The sum of the entries' hashes.
    pub sum: u64,
}

/// store, replica -> snapshot manager. `holders` is `None` while a group has its first members.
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
        /// The other replicas compute theirs at this slot too, and it is compared at once. Otherwise the group is idle.
        is_due: bool,
    },
    /// The answer to [`Command::Position`].
    Position {
        /// The ticket of the command.
        ticket: u64,
        /// The last applied slot.
        slot: Slot,
    },
    /// The answer to [`Command::Repair`].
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
        /// The index before.
        from: Slot,
        /// The index now.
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

/// snapshot manager -> store.
///
/// A *rendezvous* is a slot that all replicas find without a log entry: the first whose log time reaches a given one, or else the last
/// before the group becomes idle.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Command {
    /// Report the applied slot under this ticket.
    Position(u64),
    /// Write a snapshot that the protocol does not learn of (`hop::Keep::Export`).
    Export,
    /// Choose a rendezvous this far ahead. There, compute a digest, export a snapshot and stop applying entries.
    Repair(Duration),
    /// Give up that rendezvous, and apply entries again.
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

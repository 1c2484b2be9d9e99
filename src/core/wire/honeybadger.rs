//! The messages and log records of HoneyBadgerBFT.
//!
//! An *epoch* here is one run of the protocol, which decides one set of proposals. The high bits of its
//! number are the *membership epoch*, the number of the membership that runs it. The whole number is the term
//! of its entries. A *shard* here is one erasure-coded fragment of a proposal.

use super::{Batch, Entry, EntryKind};
use crate::base::{Body, NodeSet, Slot};
use crate::crypto::sign::OPERATOR;

/// The low bits of an epoch's number count the epochs of one membership.
const MEMBERSHIP_SHIFT: u32 = 40;

/// A message between the replicas of a group.
#[derive(Clone, Debug, PartialEq)]
pub enum Message {
    /// A step of a broadcast, an agreement or a decryption.
    Step {
        /// The epoch that it belongs to.
        epoch: u64,
        /// An encoded `quorate_consensus::honeybadger::Message`.
        payload: Body,
    },
    /// The sender's progress.
    Status {
        /// The sender has durably logged the results of all epochs below this one.
        next: u64,
        /// The highest epoch that the sender knows to have begun.
        begun: u64,
        /// Whether the receiver should answer with its own status.
        wants_reply: bool,
    },
    /// Asks for the receiver's steps in an epoch again.
    Resend {
        epoch: u64,
        /// The proposers whose shards the sender no longer needs.
        delivered: NodeSet,
    },
    /// A signed batch that the sender could not get decided. The receiver proposes it too.
    Request { batch: Batch },
    /// Asks in which epochs the receiver has voted, to find a read index.
    ReadQuery {
        /// The sender's incarnation.
        boot: u64,
        /// The id of the reads.
        id: u64,
    },
    /// The answer to `ReadQuery`.
    ReadReply {
        /// As in the query.
        boot: u64,
        /// As in the query.
        id: u64,
        /// The highest epoch that the sender has voted in or finished.
        voted: u64,
    },
    /// A lagging replica asks for decided entries.
    Fetch {
        /// The first slot that it lacks.
        from: Slot,
        /// Whether it wants `Entries` instead of `Digests`.
        wants_bodies: bool,
    },
    /// Part of an answer to `Fetch`.
    Entries {
        /// Consecutive decided entries.
        entries: Vec<Entry>,
        /// Whether the answer ends here.
        is_last: bool,
    },
    /// Part of an answer to `Fetch`.
    Digests {
        /// The slot of the first digest.
        from: Slot,
        /// The digests of consecutive decided entries, 32 bytes each.
        digests: Body,
    },
    /// A message about checkpoints, state transfer or a change of members.
    Checkpointing { body: Body },
}

/// A log record of the protocol state that a replica must not forget. A record with a `place` is removed when
/// compaction reaches that slot.
#[derive(Clone, Debug, PartialEq)]
pub enum Note {
    /// The replica's own proposal, before encryption.
    Proposed {
        /// The slot under which the record is stored.
        place: Slot,
        epoch: u64,
        /// The encoded proposal.
        proposal: Body,
    },
    /// A step that the replica has sent, and must not contradict after a restart.
    Sent {
        /// The slot under which the record is stored.
        place: Slot,
        epoch: u64,
        /// As in [`Message::Step`].
        payload: Body,
    },
    /// The replica takes no more part in the epochs below this one, and their records may be gone.
    Retired {
        /// The slot under which the record is stored.
        place: Slot,
        /// The first epoch that is not retired.
        epoch: u64,
    },
    /// A decided entry.
    Decided { entry: Entry },
    /// A record about checkpoints or a change of members.
    Checkpointing {
        /// The slot under which the record is stored.
        slot: Slot,
        body: Body,
    },
}

/// The first epoch that a membership runs.
pub fn first_epoch(membership_epoch: u64) -> u64 {
    (membership_epoch << MEMBERSHIP_SHIFT) + 1
}

/// The epoch number of the membership that runs an epoch.
pub fn membership_epoch(epoch: u64) -> u64 {
    epoch >> MEMBERSHIP_SHIFT
}

/// Whether an entry is the last of its epoch, which is a reconfiguration request or else an empty entry.
pub fn ends_epoch(entry: &Entry) -> bool {
    entry.kind == EntryKind::Empty || entry.origin.node == OPERATOR
}

impl Message {
    /// Whether the message carries commands or shards.
    pub(super) fn is_bulk(&self) -> bool {
        /// Every vote and every threshold share fits this size.
        const SMALL_BYTES_MAX: usize = 256;
        match self {
            Message::Step { payload, .. } => SMALL_BYTES_MAX < payload.len(),
            Message::Request { .. }
            | Message::Entries { .. }
            | Message::Digests { .. }
            | Message::Checkpointing { .. } => true,
            Message::Status { .. }
            | Message::Resend { .. }
            | Message::ReadQuery { .. }
            | Message::ReadReply { .. }
            | Message::Fetch { .. } => false,
        }
    }
    /// Returns whether the receiver may have to write a lot to its log to process this message.
    pub(super) fn needs_log_space(&self) -> bool {
        matches!(self, Message::Step { .. } | Message::Entries { .. }) && self.is_bulk()
    }
}

impl Note {
    /// Returns the slot under which the record is stored in the log.
    pub(crate) fn place(&self) -> Slot {
        match self {
            Note::Proposed { place, .. } | Note::Sent { place, .. } | Note::Retired { place, .. } => *place,
            Note::Decided { entry } => entry.slot,
            Note::Checkpointing { slot, .. } => *slot,
        }
    }
}

impl From<Message> for super::Message {
    fn from(message: Message) -> super::Message {
        super::Message::HoneyBadger(message)
    }
}

//! The messages and log records of both Paxos protocols. They need feature level 3.

use super::Entry;
use super::members::MemberId;
use crate::base::{Body, NodeId, Slot, Stamp, Term};

/// A proposal number: a round in the upper half and the proposer's member id in the lower, so no two proposers share one.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default, Hash)]
pub struct Ballot(pub u64);

impl Ballot {
    /// Below every ballot that a proposer uses.
    pub const ZERO: Ballot = Ballot(0);
    /// Above every ballot. It marks a value that a replica has learned from a peer, which no proposal may replace.
    pub const CHOSEN: Ballot = Ballot(u64::MAX);

    /// The ballot of `proposer` in `round`.
    pub fn new(round: u32, proposer: MemberId) -> Ballot {
        Ballot(u64::from(round) << 32 | u64::from(proposer.get()))
    }
    /// The round, from 1.
    pub fn round(self) -> u32 {
        (self.0 >> 32) as u32
    }
    /// The position of its proposer.
    pub fn proposer(self) -> Option<NodeId> {
        MemberId::new(self.0 as u32).map(MemberId::position)
    }
    /// The short form that entries carry and operators see: 64 times the round, plus the proposer's position.
    pub fn term(self) -> Term {
        Term(u64::from(self.round()) * 64 + u64::from(self.proposer().unwrap_or_default().0))
    }
}

/// A message of a Paxos group. Every message also reports its sender's progress.
#[derive(Clone, Debug, PartialEq)]
pub struct Message {
    /// The ballot that the message is about. In `Reject` and the pre-vote messages, the sender's promise.
    pub ballot: Ballot,
    /// The sender knows the chosen value of every slot up to here.
    pub commit: Slot,
    /// The sender's commit index after a crash would be at least this.
    pub recorded: Slot,
    /// The generation of the sender's member id, which counts the earlier members with the same position.
    pub generation: u32,
    /// What the sender requests or answers.
    pub kind: Kind,
}

/// The kinds of messages.
#[derive(Clone, Debug, PartialEq)]
pub enum Kind {
    /// Phase 1a for one slot.
    Prepare { slot: Slot },
    /// Phase 1a for all slots.
    PrepareFrom {
        /// The first slot whose accepted value the proposer asks for.
        slot: Slot,
        /// The last leader has asked the proposer to take over, so acceptors that still hear that leader promise too.
        is_handed_over: bool,
    },
    /// Phase 1b.
    Promise {
        /// Echo of the request's slot.
        slot: Slot,
        /// The ballot in which all of `entries` were accepted.
        accepted: Ballot,
        /// Accepted values above the sender's commit index, by rising slot.
        entries: Vec<Entry>,
        /// The sender has accepted more. The proposer asks again, from the slot after the last entry.
        has_more: bool,
    },
    /// Phase 2a.
    Accept {
        /// The proposed values, in consecutive slots.
        entries: Vec<Entry>,
    },
    /// Phase 2b for a range of slots.
    Accepted {
        /// The first slot.
        first: Slot,
        /// The last slot.
        last: Slot,
    },
    /// The sender has promised a higher ballot than the request's.
    Reject {
        /// The slot of the promise; zero if it covers all slots.
        slot: Slot,
    },
    /// A majority has accepted the proposal of this ballot.
    Chosen {
        /// The proposal's slot.
        slot: Slot,
    },
    /// The leader's proposals up to its commit index are chosen. Its `Accept`, `Heartbeat`, `HandOver` and `ReadReply` say the same.
    Commit,
    /// Follows the leader's `Accept`s to find out whether one was lost.
    Probe {
        /// Identifies the probe.
        id: u64,
    },
    /// Follows the answers to all `Accept`s that arrived before the probe.
    ProbeReply {
        /// Echo of `Probe::id`.
        id: u64,
    },
    /// The leader is alive.
    Heartbeat {
        /// The newest round of leadership confirmation for reads. The reply echoes it.
        round: u64,
        /// The leader is idle, so a follower that has its whole log may stop its timer.
        is_idle: bool,
        /// An operator chose this leader, so it ignores `Claim`.
        is_pinned: bool,
    },
    /// The follower has promised no higher ballot.
    HeartbeatReply {
        /// Echo of `Heartbeat::round`.
        round: u64,
        /// The follower has stopped its timer.
        is_quiescent: bool,
    },
    /// Asks whether the sender may run phase 1. It changes no promise.
    PreVote,
    /// The answer to `PreVote`.
    PreVoteReply {
        /// The sender has no objection.
        is_granted: bool,
        /// The sender follows the proposer of `ballot`, or is that proposer.
        has_leader: bool,
    },
    /// The leader asks the receiver to run phase 1 at once.
    HandOver {
        /// An operator asked for it.
        is_pinned: bool,
    },
    /// The member that is preferred as leader, to spread the load, asks the current leader for a `HandOver`.
    Claim,
    /// A follower has restarted its timer and needs heartbeats.
    Wake,
    /// Carries only the fields of every message.
    Status {
        /// The sender wants the receiver's status.
        wants_reply: bool,
    },
    /// Asks the leader for a read index or, without a leader, an acceptor for its highest accepted slot.
    Read {
        /// The sender's round of reads.
        round: u64,
    },
    /// The answer to `Read`.
    ReadReply {
        /// Echo of `Read::round`.
        round: u64,
        /// The read index or, from an acceptor without a leader, its highest accepted slot.
        slot: Slot,
    },
    /// Asks for a window of chosen values, or of a snapshot if they have left the log.
    Fetch {
        /// Identifies the request; never zero.
        id: u64,
        /// The first slot that the sender lacks; zero while it installs a snapshot and wants nothing yet.
        from: Slot,
        /// The slot of the snapshot that the sender is receiving, or zero.
        snapshot: Slot,
        /// How many bytes of that snapshot it has.
        offset: u64,
    },
    /// Chosen values.
    Decided {
        /// The request's id if this is the last message of the requested window, and zero otherwise.
        ends: u64,
        /// The values, in consecutive slots.
        entries: Vec<Entry>,
    },
    /// A chunk of a snapshot.
    Chunk {
        /// The request's id if this is the last message of the requested window, and zero otherwise.
        ends: u64,
        /// The snapshot's last slot.
        slot: Slot,
        /// The term of the entry at `slot`.
        term: Term,
        /// The timestamp of the entry at `slot`.
        stamp: Stamp,
        /// Where the chunk begins, in bytes.
        offset: u64,
        /// The snapshot's size, in bytes.
        total: u64,
        /// The chunk's bytes.
        body: Body,
    },
}

impl Kind {
    pub fn entries(&self) -> &[Entry] {
        match self {
            Kind::Promise { entries, .. } | Kind::Accept { entries } | Kind::Decided { entries, .. } => {
                entries
            }
            _ => &[],
        }
    }
    /// Returns whether a replica with a full disk drops this message. That includes `Probe`, because
    /// answering it would only make the leader resend the dropped values.
    pub(super) fn needs_log_space(&self) -> bool {
        matches!(self, Kind::Prepare { .. } | Kind::Accept { .. } | Kind::Decided { .. } | Kind::Probe { .. })
    }
    /// Returns whether the message carries values or a chunk of a snapshot.
    pub(super) fn is_bulk(&self) -> bool {
        matches!(self, Kind::Chunk { .. }) || !self.entries().is_empty()
    }
    /// Returns whether the message refers to the `Accept`s before it, and so must not overtake them.
    pub(super) fn follows_accepts(&self) -> bool {
        matches!(self, Kind::Chosen { .. } | Kind::Commit | Kind::Probe { .. } | Kind::HandOver { .. })
    }
}

/// The records that a Paxos replica writes to its log, besides compaction points.
#[derive(Clone, Debug, PartialEq)]
pub enum Note {
    /// A promise for all slots. Only the newest counts.
    Promised {
        /// The promised ballot.
        ballot: Ballot,
    },
    /// A promise for one slot.
    PromisedSlot {
        slot: Slot,
        /// The promised ballot.
        ballot: Ballot,
    },
    /// An accepted value. It replaces the slot's earlier value and no other.
    Accepted {
        /// The ballot of the proposal, or [`Ballot::CHOSEN`].
        ballot: Ballot,
        /// The commit index before this record, as in `Chosen`.
        commit: Slot,
        entry: Entry,
    },
    /// The newest value of every slot up to `commit` is the chosen one.
    Chosen {
        /// The commit index.
        commit: Slot,
    },
}

impl Note {
    /// Returns the slot under which the log keeps the record until compaction passes it. It is zero for a
    /// promise that covers all slots.
    pub fn place(&self) -> Slot {
        match self {
            Note::Promised { .. } => Slot::ZERO,
            Note::PromisedSlot { slot, .. } | Note::Chosen { commit: slot } => *slot,
            Note::Accepted { entry, .. } => entry.slot,
        }
    }
}

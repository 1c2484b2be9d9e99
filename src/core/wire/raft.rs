//! The messages that Raft replicas exchange (thesis 3.3 to 3.5, 5, 6.4, 9.6).

use super::Entry;
use crate::base::{Body, Instant, NodeId, Slot, Stamp, Term};

/// A message of a Raft group.
#[derive(Clone, Debug, PartialEq)]
pub enum Message {
    /// RequestVote (3.4), or its trial run that changes no state (9.6, pre-vote).
    Vote {
        /// The candidate's term; in a pre-vote the term that it would enter.
        term: Term,
        /// The slot of the candidate's last entry.
        last_slot: Slot,
        /// The term of the candidate's last entry.
        last_term: Term,
        /// Whether this is a pre-vote.
        pre: bool,
        /// The old leader asked for this election (3.10): granted without regard to the leader lease.
        transfer: bool,
    },
    /// The reply to `Vote`.
    VoteReply {
        /// The voter's term; in a granted pre-vote the term that was asked about.
        term: Term,
        /// Whether it voted for the candidate.
        granted: bool,
        /// Whether this answers a pre-vote.
        pre: bool,
    },
    /// AppendEntries (3.5). Without entries the question whether the logs agree at `prev_slot`.
    Append {
        /// The leader's term.
        term: Term,
        /// The place before the first entry.
        prev_slot: Slot,
        /// The term of the entry at `prev_slot`.
        prev_term: Term,
        /// The leader's commit index.
        commit: Slot,
        /// Consecutive, from `prev_slot + 1`.
        entries: Vec<Entry>,
        /// The newest round of leadership confirmation (6.4); echoed in the reply.
        round: u64,
    },
    /// The reply to `Append`.
    AppendReply {
        /// The follower's term.
        term: Term,
        /// Whether `prev` matched.
        outcome: AppendOutcome,
        /// Echo of `Append::round`.
        round: u64,
    },
    /// The leader lives (3.4). It says nothing of where the follower's log should stand, so it may overtake any amount of data.
    Heartbeat {
        /// The leader's term.
        term: Term,
        /// The leader's commit index, as far as the follower is known to agree.
        commit: Slot,
        /// The newest round of leadership confirmation (6.4); echoed in the reply.
        round: u64,
    },
    /// The answer. It acknowledges no entry.
    HeartbeatReply {
        /// The follower's term.
        term: Term,
        /// Echo of `Heartbeat::round`.
        round: u64,
        /// The follower does not know that its log agrees up to what the heartbeat calls committed: it has started anew.
        lags: bool,
    },
    /// A piece of a snapshot (5.1), for a follower whose next entry has left the leader's log.
    Chunk {
        /// The leader's term.
        term: Term,
        /// The snapshot's last slot.
        slot: Slot,
        /// The term of the entry at `slot`.
        slot_term: Term,
        /// The timestamp of the entry at `slot`.
        stamp: Stamp,
        /// Where the piece begins, in bytes.
        offset: u64,
        /// The snapshot's whole size in bytes.
        total: u64,
        /// The chunk's bytes.
        body: Body,
    },
    /// How far the pieces have come; the leader goes on from there (resumable).
    ChunkReply {
        /// The follower's term.
        term: Term,
        /// The last slot of the snapshot.
        slot: Slot,
        /// The next byte wanted; `total` when installed.
        next: u64,
        /// The snapshot has become the follower's durable state.
        installed: bool,
    },
    /// Asks the leader for a read index (6.4).
    ReadIndex {
        /// The sender's term.
        term: Term,
        /// The sender's number for it; rises.
        id: u64,
    },
    /// The read index: everything acknowledged before the question was asked lies at or below `slot`.
    ReadIndexReply {
        /// The leader's term.
        term: Term,
        /// The `id` of the `ReadIndex` that this answers.
        id: u64,
        /// `None`: this node does not lead; ask again elsewhere.
        slot: Option<Slot>,
    },
    /// Start an election at once (3.10): the leader hands over.
    TimeoutNow {
        /// The leader's term.
        term: Term,
    },
    /// A snapshot without content, for a witness: a quorum of the voters with data holds the committed log up to `slot`. It is answered
    /// like an append. Needs feature level 3.
    Marker {
        /// The leader's term.
        term: Term,
        /// The last slot that the witness need not hold.
        slot: Slot,
        /// The term of the entry at `slot`.
        slot_term: Term,
        /// At most the timestamp of that entry.
        stamp: Stamp,
        /// The committed membership, as [`Members`](super::members::Members) encodes it.
        members: Body,
    },
    /// Quiescence, leader placement and leases. Needs feature level 3.
    Signal {
        /// The sender's term.
        term: Term,
        /// What the sender announces or requests.
        signal: Signal,
    },
}

/// The messages of quiescence, leader placement, membership and leases. Losing one never affects safety.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Signal {
    /// A heartbeat that also tells a follower to stop its election timer.
    Quiesce {
        /// The leader's commit index, which is also the end of its log and of the follower's.
        commit: Slot,
        /// An operator chose this leader, so it ignores `Claim`.
        pinned: bool,
    },
    /// The follower has stopped its election timer.
    Quiesced {
        /// Echo of `Quiesce::commit`.
        commit: Slot,
    },
    /// The follower has restarted its election timer and needs heartbeats.
    Wake,
    /// Accompanies a refused vote: the sender follows a live leader, and will campaign if it loses that leader.
    LeaderAlive {
        /// The sender's leader.
        leader: NodeId,
    },
    /// The preferred leader has caught up and asks for a leadership transfer.
    Claim,
    /// `TimeoutNow` on an operator's request. The new leader is pinned for its term.
    Appoint,
    /// The leader asks for a `Promise`.
    Lease {
        /// The leader's monotonic clock. Only the leader interprets it.
        asked: Instant,
    },
    /// The follower will neither vote nor campaign for some time, except in a leadership transfer.
    Promise {
        /// Echo of `Lease::asked`.
        asked: Instant,
        /// For how long, by the follower's clock.
        millis: u32,
    },
    /// A `ReadIndex` that the leader may answer under its lease.
    LeaseIndex {
        /// See `ReadIndex::id`.
        id: u64,
    },
    /// The leader lists the receiver with this generation. A replica with a generation ignores all else until it has a term.
    Welcome {
        /// The generation of the receiver's member id.
        generation: u32,
    },
    /// A witness's report on the entries that it holds.
    Holdings {
        /// They have reached its limit.
        full: bool,
    },
}

/// What a follower says to an append.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum AppendOutcome {
    /// The log agrees with the leader's up to `slot`, durably.
    Matched {
        /// The last slot that is known to agree.
        slot: Slot,
    },
    /// The log does not agree at `prev_slot`: the leader goes on looking at or below `slot`, whose term here is `term`
    /// (back over a term at a time, 3.5).
    Conflict {
        /// The place that was refused, so that a late reply can be told. Zero reports lost entries (`raft::loss`).
        prev_slot: Slot,
        /// The highest slot at which the logs may still match.
        slot: Slot,
        /// The term of the follower's entry at `slot`.
        term: Term,
    },
    /// The leader is of an older term.
    Stale,
}

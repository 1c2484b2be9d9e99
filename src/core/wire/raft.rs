//! The messages that Raft replicas exchange. Section numbers refer to Ongaro's Raft thesis (3.3 to 3.5, 5,
//! 6.4, 9.6). A *slot* is a log index.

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
        /// Whether the old leader asked for this election (3.10). The vote is then granted without regard to
        /// the leader's lease.
        transfer: bool,
    },
    /// The reply to `Vote`.
    VoteReply {
        /// The voter's term; in a granted pre-vote the term that was asked about.
        term: Term,
        /// Whether the voter grants its vote.
        granted: bool,
        /// Whether this answers a pre-vote.
        pre: bool,
    },
    /// AppendEntries (3.5). Without entries, it only asks whether the logs match at `prev_slot`.
    Append {
        /// The leader's term.
        term: Term,
        /// The slot before the first entry.
        prev_slot: Slot,
        /// The term of the entry at `prev_slot`.
        prev_term: Term,
        /// The leader's commit index.
        commit: Slot,
        /// Consecutive entries, starting at `prev_slot + 1`.
        entries: Vec<Entry>,
        /// The newest round of leadership confirmation (6.4); echoed in the reply.
        round: u64,
    },
    /// The reply to `Append`.
    AppendReply {
        /// The follower's term.
        term: Term,
        /// Whether the logs matched at `prev_slot`.
        outcome: AppendOutcome,
        /// Echo of `Append::round`.
        round: u64,
    },
    /// Shows that the leader is alive (3.4). It has no consistency check, so it may overtake any amount of
    /// data.
    Heartbeat {
        /// The leader's term.
        term: Term,
        /// The leader's commit index, capped at the last slot at which the follower is known to match.
        commit: Slot,
        /// The newest round of leadership confirmation (6.4); echoed in the reply.
        round: u64,
    },
    /// The reply to `Heartbeat`. It acknowledges no entry.
    HeartbeatReply {
        /// The follower's term.
        term: Term,
        /// Echo of `Heartbeat::round`.
        round: u64,
        /// Whether the follower cannot confirm that its log matches up to the heartbeat's commit index,
        /// because it has restarted.
        lags: bool,
    },
    /// A chunk of a snapshot (5.1), for a follower whose next entry has been compacted out of the leader's
    /// log.
    Chunk {
        /// The leader's term.
        term: Term,
        /// The snapshot's last slot.
        slot: Slot,
        /// The term of the entry at `slot`.
        slot_term: Term,
        /// The timestamp of the entry at `slot`.
        stamp: Stamp,
        /// The chunk's offset, in bytes.
        offset: u64,
        /// The snapshot's whole size in bytes.
        total: u64,
        /// The chunk's bytes.
        body: Body,
    },
    /// Reports how much of the snapshot has arrived. The leader resumes the transfer from there.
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
        /// Identifies the request. It increases with each request of the sender.
        id: u64,
    },
    /// The read index: every write that was acknowledged before the request was sent lies at or below `slot`.
    ReadIndexReply {
        /// The leader's term.
        term: Term,
        /// The `id` of the `ReadIndex` that this answers.
        id: u64,
        /// The read index, or `None` if the sender is not the leader and the request must go to another node.
        slot: Option<Slot>,
    },
    /// Tells the receiver to start an election at once, to transfer leadership (3.10).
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
    /// A message about quiescence (an idle group stops its timers), leader placement, membership or leases.
    /// Needs feature level 3.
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
    /// The member that is preferred as leader, to spread the load, has caught up and asks for a leadership
    /// transfer.
    Claim,
    /// `TimeoutNow` on an operator's request. The new leader is *pinned*: it ignores `Claim` for the rest of
    /// its term.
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
        /// Identifies the request, like `ReadIndex::id`.
        id: u64,
    },
    /// Tells a new member that the leader lists it with this generation, which counts the earlier holders of
    /// its position. A replica whose generation is above 0 ignores all other messages until it has a term,
    /// because they may be meant for an earlier holder.
    Welcome {
        /// The generation of the receiver's member id.
        generation: u32,
    },
    /// A witness's report on the entries that it holds.
    Holdings {
        /// Whether the entries have reached the witness's limit.
        full: bool,
    },
}

/// A follower's answer to an append.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum AppendOutcome {
    /// The follower's durable log matches the leader's up to `slot`.
    Matched {
        /// The last slot that is known to agree.
        slot: Slot,
    },
    /// The logs do not match at `prev_slot`. The leader continues its search at or below `slot`, and skips a
    /// whole term at a time (3.5).
    Conflict {
        /// The `prev_slot` of the rejected append, so that the leader can recognise a late reply. Zero
        /// reports lost entries (`raft::loss`).
        prev_slot: Slot,
        /// The highest slot at which the logs may still match.
        slot: Slot,
        /// The term of the follower's entry at `slot`.
        term: Term,
    },
    /// The append is from a leader of an older term.
    Stale,
}

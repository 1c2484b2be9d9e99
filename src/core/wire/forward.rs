//! Messages that forward commands from the node that a client is connected to, to the node that can order
//! them. They are the same for every consensus protocol.
//!
//! A batch's *origin* is its submitter. Messages identify it by `boot`, its incarnation (one run of its
//! process), and by `lane`, its front end or request stream.

use super::Batch;
use crate::base::{Body, Digest, NodeId, Stamp};

/// The `lane` value of replies to [`Message::StaleRead`]. No shard has this number.
pub const STALE_READ_LANE: u8 = u8::MAX;

/// A message between two nodes that does not belong to a consensus protocol.
#[derive(Clone, Debug, PartialEq)]
pub enum Message {
    /// Commands of the sender's clients, for the leader to append.
    Batch {
        /// The forwarded batch.
        batch: Batch,
        /// Counts how often this batch has been forwarded, so that a late refusal is not taken for that of a newer attempt.
        attempt: u32,
    },
    /// The forwarded batch was certainly not appended by this node.
    Refused {
        /// The origin's incarnation, so that an answer to an earlier incarnation is dropped.
        boot: u64,
        /// The origin's front end or request stream.
        lane: u8,
        /// The batch's sequence number.
        sequence: u64,
        /// The `attempt` of the refused message.
        attempt: u32,
        /// The reason for the refusal.
        why: Refusal,
    },
    /// Read-only commands of a native client. The receiver answers them from its current state, without
    /// ordering them in the log.
    Read {
        /// The client's incarnation.
        boot: u64,
        /// The request stream that the reply will name.
        lane: u8,
        /// The sequence number that the reply will name.
        id: u64,
        /// The commands, in `resp::batch` form.
        body: Body,
    },
    /// Bounded or local reads of a node that is not a member, from feature level 3 on. The reply names [`STALE_READ_LANE`].
    StaleRead {
        /// The sender's incarnation.
        boot: u64,
        /// The sequence number that the reply will name.
        id: u64,
        /// The receiver must have applied the sender's batch with this sequence number.
        after: u64,
        /// The staleness bound; 0 for local reads.
        bound_ms: u32,
        /// The commands, in `resp::batch` form.
        body: Body,
    },
    /// The replies of the sender's store to a batch that the receiver submitted.
    Replied(Reply),
    /// Sent between members once a second, from feature level 2 on (`replica::monitor`).
    Report {
        /// The sender's wall clock.
        clock: Stamp,
        /// The number of the sender's last durable write to its log.
        position: u64,
    },
    /// The sender's catalog if it is signed, when it changes and when a link comes up. Catalogs exist from feature level 3 on.
    Catalog {
        /// The encoded catalog.
        body: Body,
    },
    /// A message between snapshot managers, which compare and repair replicas from feature level 3 on.
    Compare {
        /// The encoded message.
        body: Body,
    },
    /// The newest committed members of group 1 that the sender knows, when they change and when a link comes up. Sent only where
    /// members change by joint consensus, so from feature level 3 on.
    Members {
        /// An encoded `current_membership::Notice`.
        body: Body,
    },
    /// A probe, or a message between the admin threads of two nodes. Sent from feature level 3 on.
    Admin {
        /// A topic and its payload.
        body: Body,
    },
}

/// One replica's replies to a batch. In a Byzantine-tolerant group every member sends one, and the requester
/// accepts a result on which `f + 1` members agree.
#[derive(Clone, Debug, PartialEq)]
pub struct Reply {
    /// The origin's incarnation.
    pub boot: u64,
    /// The origin's front end or request stream.
    pub lane: u8,
    /// The batch's sequence number.
    pub sequence: u64,
    /// The leader as the sender sees it, or zero if it knows none. It is a hint for where to send the next
    /// request.
    pub leader: NodeId,
    /// The epoch of the sender's store when it replied. Replies from two epochs are not counted together,
    /// because quorums of different epochs need not intersect.
    pub epoch: u64,
    /// The digest (`Digest::of`) of the concatenated replies to the batch.
    pub digest: Digest,
    /// The replies themselves, if the sender is the replica that sends them in full. Invariant: it is empty,
    /// or its digest is `digest`.
    pub body: Body,
}

/// Why a leader did not append a batch that was forwarded to it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[repr(u8)]
pub enum Refusal {
    /// The receiver is not the leader.
    NotLeader = 1,
    /// The receiver is handing over its leadership.
    Draining = 2,
    /// The receiver has more batches in flight than its limits allow.
    Overloaded = 3,
    /// The store's memory limit would be exceeded.
    OutOfMemory = 4,
    /// The disk of the receiver's log is full.
    DiskFull = 5,
    /// The batch is unsigned but needs a signature, because the group's clients must sign, or because this
    /// client's MACs have stalled the group before.
    Unsigned = 6,
}

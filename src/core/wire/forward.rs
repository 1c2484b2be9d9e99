//! Messages that forward commands from the node that a client is connected to, to the node that can order
//! them. They are the same for every consensus protocol.

use super::Batch;
use crate::base::{Body, Digest, NodeId, Stamp};

/// The lane of replies to [`Message::StaleRead`]. No shard has this number.
pub const STALE_READ_LANE: u8 = u8::MAX;

/// A message between the routes of two nodes.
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
        /// The origin's boot, so that an answer to an earlier life is dropped.
        boot: u64,
        /// The origin's lane.
        lane: u8,
        /// The batch's sequence.
        sequence: u64,
        /// The `attempt` of the refused message.
        attempt: u32,
        /// The reason for the refusal.
        why: Refusal,
    },
    /// Commands that only read, of a native client: answered from what the receiver's store holds, at no place of the log.
    Read {
        /// The client's incarnation.
        boot: u64,
        /// The lane that its reply will name.
        lane: u8,
        /// The sequence that its reply will name.
        id: u64,
        /// The commands, in `resp::batch` form.
        body: Body,
    },
    /// Bounded or local reads of a node that is not a member, from feature level 3 on. The reply names [`STALE_READ_LANE`].
    StaleRead {
        /// The sender's incarnation.
        boot: u64,
        /// The sequence that its reply will name.
        id: u64,
        /// The receiver must have applied the sender's batch with this sequence.
        after: u64,
        /// The staleness bound; 0 for local reads.
        bound_ms: u32,
        /// The commands, in `resp::batch` form.
        body: Body,
    },
    /// What the sender's store replied to a batch whose origin is the receiver.
    Replied(Reply),
    /// Sent between members once a second, from feature level 2 on (`replica::monitor`).
    Report {
        /// The sender's wall clock.
        clock: Stamp,
        /// The sender's log is durable up to this batch.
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

/// What one replica says that the replies to a batch are. A group whose members are not trusted says it from each of them, and whoever
/// asked believes what `f + 1` say.
#[derive(Clone, Debug, PartialEq)]
pub struct Reply {
    /// The origin's boot.
    pub boot: u64,
    /// The origin's lane.
    pub lane: u8,
    /// The batch's sequence.
    pub sequence: u64,
    /// Who leads, as the sender sees it; none is known at zero. A hint: whom to ask next.
    pub leader: NodeId,
    /// In which epoch the sender's store was when it said so. Words of two epochs are not counted together: a quorum of one need not meet
    /// a quorum of the other.
    pub epoch: u64,
    /// Of all replies to the batch, one after another (`Digest::of`).
    pub digest: Digest,
    /// The replies themselves, where the sender is the one to say them. Invariant: empty, or its digest is `digest`.
    pub body: Body,
}

/// Why a leader did not append a batch that was forwarded to it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[repr(u8)]
pub enum Refusal {
    /// The receiver is not the leader.
    NotLeader = 1,
    /// It is handing leadership over.
    Draining = 2,
    /// More is in flight than its limits allow.
    Overloaded = 3,
    /// The store's memory bound would be passed.
    OutOfMemory = 4,
    /// Its log's disk is full.
    DiskFull = 5,
    /// It is not signed, and must be: the group's clients sign, or this one's tags have held the group up.
    Unsigned = 6,
}

//! The interface between a consensus core and its driver, which is a production shard, a test, a benchmark or
//! the simulator.
//!
//! A *core* is one replica's state machine for one protocol, and implements [`Protocol`]. It takes [`Input`]s
//! and fills an [`Outbox`], as etcd's Raft takes `Step` and returns `Ready`. It never blocks, reads a clock,
//! draws entropy, or touches a file or a socket. It returns no errors: an invalid message from a peer is
//! reported as a [`Fault`], and a broken invariant panics.
//!
//! Each log record that a core writes gets a *ticket*, which is an increasing sequence number. A *slot* is a
//! log index, and a *turn* is one pass of the driver's event loop. A batch's *origin* is the front end or
//! client that submitted it. A *certified* state is one whose digest a quorum has signed; it is transferred
//! in numbered *ranges*.
//!
//! # The driver's duties
//! 1. In each turn, call [`Protocol::step`] any number of times, then call [`Protocol::settle`] once, and
//!    then read [`Protocol::deadline`].
//! 2. Drain each queue of the [`Outbox`] completely and in order. Only tickets order the items of different
//!    queues.
//! 3. Write the records in the order of their queue. Report progress with [`Input::Durable`], whose ticket is
//!    cumulative and increases.
//! 4. Hold each message back until the ticket that it names is durable. After that it may be lost, duplicated
//!    or reordered.
//! 5. At startup, replay the stored records (see the core's `recover`) before the first `step`.

pub mod attacks;
pub mod bft;
mod capabilities;
mod configuration;
pub(crate) mod engine;
pub mod eventual;
mod ext;
pub mod hierarchical;
pub mod honeybadger;
mod leadership;
mod leases;
pub mod merging;
pub mod offline;
pub mod outbox;
pub mod paxos;
pub mod pbft;
pub mod raft;
pub(crate) mod reconfig_error;
pub(crate) mod recovery_error;
mod registered;
pub mod registry;
pub mod rpc;
pub mod task;

#[cfg(test)]
mod idle_tests;

pub use capabilities::{
    Capabilities, Communication, FaultModel, ReadOrdering, Reconfiguration, StateTransfer, Submission,
};
pub use engine::Engine;
pub use ext::ProtocolExt;
pub use leases::{LeaseCounts, ReadClock};
pub use outbox::{
    Commit, DigestAt, DiskRead, Fault, FaultKind, Fetch, Install, Outbox, ReadAt, Refusal, RefusalKind,
    Refused, Send, Target,
};
pub use reconfig_error::ReconfigError;
pub use recovery_error::RecoveryError;
pub use registered::Startup;
pub use registry::ProtocolKind;

use quorate_core::base::{Body, Digest, Instant, JobId, NodeId, NodeSet, Slot, Stamp, Term, Ticket};
use quorate_core::wire::hop::SnapshotMeta;
use quorate_core::wire::{Batch, Entry};

/// An event that the driver passes to a core.
#[derive(Clone, Debug)]
pub enum Input<M> {
    /// A message from a peer. It is authenticated, well formed and within the size limits, but the core must still validate its content.
    Receive {
        /// The peer whose key authenticated the frame.
        from: NodeId,
        /// The message received.
        message: M,
    },
    /// Proposes a batch from this node's clients, or one that another node has forwarded. The core refuses it (`Outbox::refuse`) unless it
    /// is the leader or its protocol uses [`Submission::Local`].
    Propose {
        /// The commands and their origin.
        batch: Batch,
        /// This node's wall clock. The entry's timestamp is the later of this and the previous entry's timestamp.
        clock: Stamp,
    },
    /// A client's batch has been sent to the leader, which must order it soon. An operator's reconfiguration
    /// request also arrives this way, and is ignored unless [`ProtocolExt::validate_reconfig`] accepts it.
    Request {
        /// The node that reports the batch. For the batches of this node's clients, that is this node.
        from: NodeId,
        /// The commands and their origin.
        batch: Batch,
    },
    /// This node's wall clock, for a core that validates other replicas' timestamps or appends to a log of its own.
    Clock {
        /// The current wall-clock time.
        clock: Stamp,
    },
    /// The state digest that the core requested in `Outbox::digests`.
    Digested {
        /// The last slot applied to the digested state.
        slot: Slot,
        /// The digest of the whole state.
        digest: Digest,
    },
    /// Requests a read index. The core answers in `Outbox::reads` once it knows which slot the reads must see, or refuses them.
    Read {
        /// Identifies the reads of one turn. It increases by one with each request.
        id: u64,
    },
    /// Every record up to and including `ticket` is on stable storage.
    Durable {
        /// The highest ticket up to which all records are durable. It never decreases.
        ticket: Ticket,
    },
    /// The store has applied everything up to and including `slot`.
    Applied {
        /// The last applied slot. It never decreases.
        slot: Slot,
    },
    /// The old entries or the snapshot chunk that the core requested in `Outbox::ships`.
    Fetched {
        /// The id of the request that this answers.
        job: JobId,
        /// The result of the read.
        found: Fetched,
    },
    /// A local snapshot at `slot` is on stable storage, so the log may be compacted up to and including that slot.
    Snapshotted {
        /// The last slot that the snapshot holds.
        slot: Slot,
        /// The snapshot's size in bytes, which is needed to send it to a follower.
        bytes: u64,
    },
    /// A snapshot that arrived in chunks (`Outbox::installs`) is on stable storage and has replaced the store's state.
    Installed {
        /// The last slot that the snapshot holds.
        slot: Slot,
        /// The term of the entry at `slot`.
        term: Term,
        /// The timestamp of the entry at `slot`.
        stamp: Stamp,
        /// The snapshot's size, in bytes.
        bytes: u64,
        /// The snapshot's membership and client sessions.
        meta: SnapshotMeta,
    },
    /// Chunks of a snapshot (`Outbox::installs`) were lost before they reached the disk. The transfer must resume at `next`.
    Rewound {
        /// The last slot that the snapshot holds.
        slot: Slot,
        /// The byte offset below which all chunks are staged.
        next: u64,
    },
    /// The transfer of a certified state (`Outbox::installs`) needs these ranges next.
    Wanted {
        /// The state's slot.
        slot: Slot,
        /// The ranges wanted, encoded as in `Fetch::Ranges`.
        ranges: Body,
    },
    /// The data received for a certified state does not match its certified digest.
    Poisoned {
        /// The state's slot.
        slot: Slot,
    },
    /// The connection to this peer was reestablished, so earlier messages may be lost. The core resends those that still matter.
    Lost {
        /// The peer that has reconnected.
        peer: NodeId,
    },
    /// The set of connected peers has changed. The driver promises to detect a silent peer, so a core that has received this input may
    /// quiesce: it stops its timers and messages while it has nothing to do.
    Links {
        /// The connected nodes, which may include nodes outside the group.
        linked: NodeSet,
    },
    /// A request waits for the leader. A quiescent core restarts its timers, so that it notices if the leader is gone.
    Wake,
    /// The node is shutting down gracefully, so a leader transfers its leadership.
    Drain,
    /// An operator requests a leadership transfer. The core abandons the transfer if it does not complete soon.
    Transfer {
        /// The new leader, or `None` for the most up-to-date replica.
        to: Option<NodeId>,
    },
    /// The deadline that this core asked for has passed.
    Timeout,
}

/// How long after its last request a group keeps its timers running before it quiesces. A group with steady
/// traffic then never pays for waking.
const QUIESCE_AFTER: std::time::Duration = std::time::Duration::from_secs(1);

/// The result of an asynchronous disk read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Fetched {
    /// At least one entry, consecutive from the requested slot.
    Entries(Vec<Entry>),
    /// A chunk of the snapshot at `slot`.
    Chunk {
        /// The last slot that the snapshot holds.
        slot: Slot,
        /// The term of the entry at `slot`.
        term: Term,
        /// The timestamp of the entry at `slot`.
        stamp: Stamp,
        /// The chunk's offset, in bytes.
        offset: u64,
        /// The snapshot's whole size in bytes.
        total: u64,
        /// The chunk's bytes.
        body: Body,
    },
    /// The data has been compacted since the request, so the core must decide again what to send.
    Gone,
}

/// The interface of every consensus core. A node that hosts several protocols wraps their cores in the enum [`Engine`]. Tests, benchmarks
/// and the simulator may add other implementations.
pub trait Protocol {
    /// The messages that the protocol's replicas exchange.
    type Message;
    /// Processes one input. The driver may call it many times in a turn.
    fn step(&mut self, now: Instant, input: Input<Self::Message>, out: &mut Outbox);
    /// Ends the turn. The output that has accumulated for each peer is sent as one message.
    fn settle(&mut self, now: Instant, out: &mut Outbox);
    /// When the core next needs [`Input::Timeout`]. The driver reads it once per turn, after `settle`.
    fn deadline(&self) -> Option<Instant>;
    /// Panics if an invariant does not hold. The simulator calls it after every step, and production after a sample of them.
    fn check(&self);
}

/// How much free space a replica's log has.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub enum LogSpace {
    /// There is no space for entries that carry commands.
    None,
    /// Some space is left, but a batch that was larger has been refused.
    Little,
    /// There is space for any batch.
    #[default]
    Enough,
}

/// Why a replica last lost its leader or started an election.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum Cause {
    /// The replica has just started.
    #[default]
    Start,
    /// The leader was silent for an election timeout.
    Silence,
    /// The replica was the leader, and stepped down because no majority responded (etcd's `CheckQuorum`).
    Doubt,
    /// Another replica has begun a later term.
    LaterTerm,
    /// Leadership is being transferred.
    HandedOver,
    /// The primary is being replaced.
    ViewChange,
}

impl Cause {
    /// All causes, indexed by their discriminant (`as u64`).
    pub const ALL: [Cause; 6] =
        [Cause::Start, Cause::Silence, Cause::Doubt, Cause::LaterTerm, Cause::HandedOver, Cause::ViewChange];

    /// Returns the cause as a phrase for operators.
    pub fn describe(self) -> &'static str {
        match self {
            Cause::Start => "the node has just started",
            Cause::Silence => "no message from a leader within the election timeout",
            Cause::Doubt => "this leader lost contact with a majority and stepped down",
            Cause::LaterTerm => "another node started a later term",
            Cause::HandedOver => "leadership is being transferred",
            Cause::ViewChange => "the primary is being replaced",
        }
    }
}

/// A replica's status in its group.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct ConsensusStatus {
    /// The leader, if this replica knows one.
    pub leader: Option<NodeId>,
    /// The term, view or ballot.
    pub term: u64,
    /// The newest committed slot.
    pub commit: Slot,
    /// The last slot of this replica's log.
    pub last: Slot,
    /// How many slots this replica has committed on PBFT's fast path, which needs the votes of all replicas.
    /// It counts from the replica's start.
    pub fast: u64,
    /// How many elections this replica has been a candidate in since it started.
    pub elections: u64,
    /// The cause of the last election, or of the last loss of a leader.
    pub cause: Cause,
}

/// A follower's replication progress, as its leader sees it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ReplicationStatus {
    /// The follower's id.
    pub id: NodeId,
    /// The last slot up to which the follower's durable log matches the leader's (Raft's `matchIndex`).
    pub matched: Slot,
    /// When the follower last replied.
    pub heard: Instant,
    /// One word that says how the leader currently replicates to this follower.
    pub mode: &'static str,
}

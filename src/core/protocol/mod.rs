//! The contract between a consensus core and whatever drives it: production shards, tests, benches and the simulator.
//!
//! A core never waits, never reads a clock, never draws entropy, never touches a file or a socket, and never fails: a bad message
//! from a peer is a [`Fault`], a broken invariant of our own panics.
//!
//! # The driver's duties
//! 1. Call [`Protocol::step`] any number of times in a burst, then [`Protocol::settle`] once, then read [`Protocol::deadline`].
//! 2. Drain the lanes of the [`Outbox`] whole and in order. Between lanes the only order is the one that tickets state.
//! 3. Write records in the order of the lane; say [`Input::Durable`] with a rising, cumulative ticket.
//! 4. Hold a send back until the ticket it names is durable. Sends may be lost, repeated and reordered after that.
//! 5. At start, replay what was stored (see the core's `recover`) before the first `step`.

pub mod amendment;
pub mod attacks;
pub mod bft;
mod capabilities;
mod configuration;
pub mod engine;
pub mod eventual;
pub mod hierarchical;
pub mod honeybadger;
mod lead;
mod leadership;
mod leases;
pub mod merging;
pub mod offline;
pub mod outbox;
pub mod paxos;
pub mod pbft;
pub mod raft;
pub mod recovery_error;
mod registered;
pub mod registry;
pub mod rpc;
pub mod task;

#[cfg(test)]
mod idle_tests;

pub use amendment::Unfit;
pub use capabilities::{
    Capabilities, Communication, FaultModel, ReadOrdering, Reconfiguration, StateTransfer, Submission,
};
pub use engine::Engine;
pub use lead::Lead;
pub use leases::{LeaseCounts, ReadClock};
pub use outbox::{
    Commit, DigestAt, Fault, FaultKind, Fetch, Install, Outbox, ReadAt, Refusal, RefusalKind, Refused, Send,
    Ship, Target,
};
pub use recovery_error::Hole;
pub use registered::Startup;
pub use registry::ProtocolKind;

use crate::base::{Body, Digest, Instant, JobId, NodeId, NodeSet, Slot, Stamp, Term, Ticket};
use crate::wire::hop::StateHead;
use crate::wire::{Batch, Entry};

/// What the outside tells a core.
#[derive(Clone, Debug)]
pub enum Input<M> {
    /// A message from a peer: authentic, well formed, within limits; not yet believed.
    Receive {
        /// The peer whose key opened the frame.
        from: NodeId,
        /// The message received.
        message: M,
    },
    /// Commands, of this node's clients or forwarded by another's. Refused (`Outbox::refuse`) unless this core leads or its
    /// submission is [`Submission::Local`].
    Propose {
        /// The commands and whose they are.
        batch: Batch,
        /// This node's wall clock; the entry's stamp is the larger of it and the previous entry's stamp.
        clock: Stamp,
    },
    /// A batch of this node's clients is on its way to whoever leads, who must have it ordered soon. An operator's reconfiguration
    /// request also arrives this way, and is ignored unless [`Lead::judge`] accepts it.
    Heard {
        /// Who tells: this node itself for those of its own clients.
        from: NodeId,
        /// The commands, and whose they are.
        batch: Batch,
    },
    /// This node's wall clock, for a core that judges the stamps of others or keeps a log of its own.
    Clock {
        /// The current wall-clock time.
        clock: Stamp,
    },
    /// The store's digest that the core asked for in `Outbox::digests`.
    Digested {
        /// The last slot applied to the digested state.
        slot: Slot,
        /// The digest of the whole state.
        digest: Digest,
    },
    /// Answer these reads once it is known up to which slot they must see (`Outbox::reads`), or refuse them.
    Read {
        /// Names the reads of a burst; rises by one.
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
    /// Old entries or a piece of a snapshot that the core asked for in `Outbox::ships`.
    Fetched {
        /// The id of the request that this answers.
        job: JobId,
        /// The result of the read.
        found: Fetched,
    },
    /// A snapshot of the own store at `slot` is on stable storage: what lies at and below may leave the log.
    Snapshotted {
        /// The last slot that the snapshot holds.
        slot: Slot,
        /// Its size, for whom it will be shipped to.
        bytes: u64,
    },
    /// A snapshot that came in pieces (`Outbox::installs`) has become the store's state and is on stable storage.
    Installed {
        /// The last slot that it holds.
        slot: Slot,
        /// The term of the entry at `slot`.
        term: Term,
        /// The timestamp of the entry at `slot`.
        stamp: Stamp,
        /// The snapshot's size, in bytes.
        bytes: u64,
        /// What a core must know of it.
        head: StateHead,
    },
    /// Pieces of a snapshot (`Outbox::installs`) were lost on their way to the disk: they are wanted again from `next` on.
    Rewound {
        /// The last slot that the snapshot holds.
        slot: Slot,
        /// Everything below is staged, in bytes.
        next: u64,
    },
    /// These ranges of the certified state that comes in (`Outbox::installs`) are wanted next.
    Wanted {
        /// The state's slot.
        slot: Slot,
        /// The ranges wanted, encoded as in `Fetch::Ranges`.
        ranges: Body,
    },
    /// What came of a certified state is not what was certified.
    Poisoned {
        /// The state's slot.
        slot: Slot,
    },
    /// The link to this peer came up anew: what was sent before may be lost. Re-send what still matters.
    Lost {
        /// The peer at the other end of the link.
        peer: NodeId,
    },
    /// The peers to which this node has a live link, whenever they change. The host promises that it notices a silent peer, so a core
    /// that has received this input may quiesce: stop its timers and messages while it has nothing to do.
    Links {
        /// The connected nodes, which may include nodes outside the group.
        linked: NodeSet,
    },
    /// A request waits for the leader. A quiescent core restarts its timers, so that it notices if the leader is gone.
    Wake,
    /// Orderly shutdown: hand leadership over.
    Drain,
    /// An operator wishes that another replica leads. It is given up when it does not come true soon.
    Transfer {
        /// Which; `None` for whoever is furthest.
        to: Option<NodeId>,
    },
    /// The deadline that this core asked for has passed.
    Timeout,
}

/// How long after its last request a group stays awake. A group with steady traffic then never pays for waking.
const QUIESCE_AFTER: std::time::Duration = std::time::Duration::from_secs(1);

/// What an errand brought back.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Fetched {
    /// Consecutive entries from the slot asked for, at least one.
    Entries(Vec<Entry>),
    /// A piece of the snapshot at `slot`.
    Piece {
        /// The snapshot's last slot, its term and stamp.
        slot: Slot,
        /// The term of the entry at `slot`.
        term: Term,
        /// The timestamp of the entry at `slot`.
        stamp: Stamp,
        /// Where the piece begins, in bytes.
        offset: u64,
        /// The snapshot's whole size in bytes.
        total: u64,
        /// The chunk's bytes.
        body: Body,
    },
    /// It is no longer there (compacted meanwhile): decide anew.
    Gone,
}

/// The rules that every core obeys. Closed by an enum of engines where a node hosts several, open to tests, benches and the simulator.
pub trait Protocol {
    /// What its replicas tell each other.
    type Message;
    /// Takes one fact. Called many times in a burst.
    fn step(&mut self, now: Instant, input: Input<Self::Message>, out: &mut Outbox);
    /// Ends the burst: what was gathered goes out as one message a peer.
    fn settle(&mut self, now: Instant, out: &mut Outbox);
    /// When to be told `Timeout`. Read once a burst, after `settle`.
    fn deadline(&self) -> Option<Instant>;
    /// Panics when an invariant does not hold. Every step in the simulator, sampled in production.
    fn check(&self);
}

/// What a replica's log has room for.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub enum Room {
    /// Nothing that carries commands.
    None,
    /// Little: a batch was refused that is larger than what is left.
    Little,
    /// There is space for any batch.
    #[default]
    Enough,
}

/// Why a replica last ceased to know who leads, or stood for election.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum Cause {
    /// It has just started.
    #[default]
    Start,
    /// The leader was silent for an election time-out.
    Silence,
    /// It led, and heard no majority.
    Doubt,
    /// Another replica has begun a later term.
    LaterTerm,
    /// Leadership is handed over in order.
    HandedOver,
    /// The primary is being replaced.
    ViewChange,
}

impl Cause {
    /// All of them, each at the place of its number (`as u64`).
    pub const ALL: [Cause; 6] =
        [Cause::Start, Cause::Silence, Cause::Doubt, Cause::LaterTerm, Cause::HandedOver, Cause::ViewChange];

    /// Returns the cause as a phrase for operators.
    pub fn words(self) -> &'static str {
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

/// Where a replica stands in its group.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Standing {
    /// Who leads, as far as is known.
    pub leader: Option<NodeId>,
    /// The term, view or ballot.
    pub term: u64,
    /// The newest committed slot.
    pub commit: Slot,
    /// The newest slot of the own log.
    pub last: Slot,
    /// Slots that this replica has decided since its start because all had accepted them: PBFT's fast path.
    pub fast: u64,
    /// Elections that this replica has stood in since its start.
    pub elections: u64,
    /// What moved the last of them, or the loss of the last leader.
    pub cause: Cause,
}

/// A replica as its leader sees it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct FollowerStanding {
    /// The follower's id.
    pub id: NodeId,
    /// Its log agrees, durably, up to here.
    pub matched: Slot,
    /// When the follower last replied.
    pub heard: Instant,
    /// How it is being served, in a word.
    pub mode: &'static str,
}

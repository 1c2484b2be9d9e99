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
pub mod bft;
mod capabilities;
mod configuration;
pub mod engine;
pub mod eventual;
pub mod hierarchical;
pub mod hole;
pub mod honeybadger;
mod leadership;
mod leases;
pub mod offline;
pub mod outbox;
pub mod paxos;
pub mod pbft;
pub mod raft;
mod registered;
pub mod registry;
pub mod task;

#[cfg(test)]
mod idle_tests;

pub use amendment::Unfit;
pub use capabilities::{
    Capabilities, Communication, FaultModel, ReadOrdering, Reconfiguration, StateTransfer, Submission,
};
pub use engine::Engine;
pub use hole::Hole;
pub use leases::{LeaseCounts, ReadClock};
pub use outbox::{
    Commit, DigestAt, Fault, FaultKind, Fetch, Install, Outbox, ReadAt, Refusal, RefusalKind, Refused, Send,
    Ship, Target,
};
pub use registered::Startup;
pub use registry::ProtocolKind;

use crate::base::{Body, Digest, Instant, JobId, NodeId, NodeSet, Slot, Stamp, Term, Ticket};
use crate::crypto::{Check, SigningKey};
use crate::wire::hop::StateHead;
use crate::wire::members::Membership;
use crate::wire::{Batch, Entry};
use bft::{EpochCertificate, Vote};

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
    /// This node's wall clock, for a core that judges the stamps of others.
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

/// What a node asks a core, beyond [`Protocol`]. A core implements it for its own message type `M`, and [`Engine`] for all messages.
pub trait Lead<M = crate::wire::Message>: Protocol<Message = M> {
    /// What the protocol declares about itself. A registered protocol declares it in its entry and leaves this method alone.
    fn capabilities(&self) -> Capabilities {
        if self.is_watched() { ProtocolKind::Pbft } else { ProtocolKind::Raft }.capabilities()
    }
    /// Who leads, as far as is known; this replica only while it may append.
    fn leader(&self) -> Option<NodeId>;
    /// Whether this replica leads.
    fn is_leader(&self) -> bool;
    /// Who is in the group, where that is the core's to say.
    fn members(&self) -> Option<NodeSet> {
        None
    }
    /// The epoch that this replica is in, and the last slot of it once an amendment says so.
    fn epoch(&self) -> (u64, Option<Slot>) {
        (0, None)
    }
    /// Who is in the group in that epoch, and the state above which it began; `None` for the members with which this replica was set up.
    fn membership(&self) -> Option<(&Membership, Vote)> {
        None
    }
    /// Who will be in the group in the next epoch, once an amendment says so.
    fn coming(&self) -> Option<&Membership> {
        None
    }
    /// How the epochs began of which this replica can show it; rising.
    fn charters(&self) -> Vec<EpochCertificate> {
        Vec::new()
    }
    /// Why an operator's batch cannot be ordered, if it cannot.
    fn judge(&self, _amendment: &Batch) -> Result<(), Unfit> {
        Err(Unfit::Fixed)
    }
    /// Whether this replica is a witness: it emits no commits and refuses reads, so its node cannot serve the group's clients.
    fn is_witness(&self) -> bool {
        false
    }
    /// Holds another key, to sign with from the epoch on whose members list it.
    fn hold(&mut self, _key: SigningKey) {}
    /// How a core written for release 0.1.0 asks for the capabilities of PBFT instead of those of Raft. Nodes use [`Lead::capabilities`].
    fn is_watched(&self) -> bool {
        false
    }
    /// Whether the origin of a committed entry has said since that it waits for no reply to it any more.
    fn is_answered(&self, _entry: &Entry) -> bool {
        false
    }
    /// What was found to hold of the signatures in the message that comes next.
    fn checked(&mut self, _checks: Vec<Check>) {}
    /// The queue of the core's expensive computations, if it has any.
    fn tasks(&mut self) -> Option<&mut task::Tasks> {
        None
    }
    /// Signs a batch of this node's clients, where replicas ask for that.
    fn vouch(&self, _batch: &mut Batch) {}
    /// Writes the records of decisions that the core has put off. With `StateTransfer::Certified`, a restart then commits all that
    /// is committed now, without any peer.
    fn log_decisions(&mut self, _out: &mut Outbox) {}
    /// The newest entry's slot.
    fn last(&self) -> Slot;
    /// The newest decided slot.
    fn commit(&self) -> Slot;
    /// What operators see of it.
    fn standing(&self) -> Standing;
    /// At the leader, how far the others are.
    fn followers(&self) -> Vec<FollowerStanding>;
    /// Replicas that are convicted by proof: who, and of what.
    fn convicted(&self) -> Vec<(NodeId, &'static str)> {
        self.evidence().into_iter().map(|(node, kind, _)| (node, kind)).collect()
    }
    /// The proofs that this replica holds: the faulty replica, the kind of proof, and its bytes.
    fn evidence(&self) -> Vec<(NodeId, &'static str, Body)> {
        Vec::new()
    }
    /// Takes back a proof that was stored before a restart. The core verifies it again.
    fn restore_evidence(&mut self, _proof: &Body) {}
    /// The only replica that can take over from this one, if the protocol prescribes it.
    fn heir(&self) -> Option<NodeId> {
        None
    }
    /// Whether this replica leads and is handing that over as `Input::Transfer` wished.
    fn is_transferring(&self) -> bool;
    /// What the own log has room for, said as often as the host likes: whoever leads without room lets another lead, if one can.
    fn set_room(&mut self, _room: Room) {}
    /// Whether this replica should lead. While it should not, it hands leadership over if another can take it, and campaigns late.
    fn set_eligible(&mut self, _is_eligible: bool) {}
    /// Replaces the minimum election timeout, or the view-change timeout, from the next start of its timer on. It must be above twice the
    /// heartbeat interval. Safety never depends on it.
    fn set_timeout(&mut self, _timeout: std::time::Duration) {}
    /// The other replicas whose views have ended against their will since the last call.
    fn take_failed_primaries(&mut self) -> NodeSet {
        NodeSet::default()
    }
    /// Whether the core has stopped its timers because it has nothing to do (see [`Input::Links`]).
    fn is_quiescent(&self) -> bool {
        false
    }
    /// Whether a peer has shown that this replica's log lacked entries that it had acknowledged.
    fn has_lost_entries(&self) -> bool {
        false
    }
    /// Lets the core make the promises on which a leader's lease rests. Call it before the first step, after every start. Returns whether
    /// the protocol has leases.
    fn allow_leases(&mut self, _now: Instant) -> bool {
        false
    }
    /// Like [`Input::Read`], but the read index may rest on a lease. Needs feature level 3.
    fn read_leased(&mut self, now: Instant, id: u64, out: &mut Outbox) {
        self.step(now, Input::Read { id }, out);
    }
    /// Whether to call `serve_leased` before `settle`.
    fn needs_read_clock(&self) -> bool {
        false
    }
    /// Makes the promise that the leader has asked for. If `may_lease`, also answers the reads that the own lease covers, and renews it.
    fn serve_leased(&mut self, _: ReadClock, _may_lease: bool, _: &mut LeaseCounts, _: &mut Outbox) {}
    /// Whether leadership, if it was held, has been handed over after `Input::Drain`.
    fn is_drained(&self) -> bool;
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

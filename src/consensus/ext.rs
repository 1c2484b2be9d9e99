//! What a node asks a core, as one small trait per capability. A protocol implements the traits that it has and lists them in the
//! [registry](super::registry). Hosts use [`ProtocolExt`], the sum of all of them, which is derived here for each core and for [`Engine`].
//! All dispatch is static.
//!
//! | declaration | in the capability's trait | in `ProtocolExt`, for a core without the capability |
//! |---|---|---|
//! | `fn f() -> T;` | required | required |
//! | `fn f() -> T = x;` | required | `x` |
//! | `fn f() -> T { x };` | defaults to `x` | `x` |

use super::bft::{EpochCertificate, Vote};
use super::engine::dispatch;
use super::merging::{Hosts, Obstacle, Replication, Service, TimeBounds};
use super::registered::Registered;
use super::registry::with_protocols;
use super::{
    Capabilities, ConsensusStatus, Engine, Input, LeaseCounts, LogSpace, Outbox, Protocol, ReadClock,
    ReconfigError, ReplicationStatus, task,
};
use quorate_core::base::{Body, Instant, NodeId, NodeSet, Slot};
use quorate_core::crypto::{Check, SigningKey};
use quorate_core::wire::members::Membership;
use quorate_core::wire::{Batch, Entry, Message};
use std::time::Duration;

/// Declares a trait's method, with or without a default.
macro_rules! method {
    ([$($signature:tt)+]) => { $($signature)+; };
    ([$($signature:tt)+] $default:block) => { $($signature)+ $default };
}

/// Implements a method of `ProtocolExt` by calling the core inside an engine, or a capability's trait.
macro_rules! forward {
    ($to:ident $name:ident(&self $(, $arg:ident: $type:ty)*) $($result:ty)?) => {
        #[inline]
        fn $name(&self $(, $arg: $type)*) $(-> $result)? { forward!(@$to $name(self.as_ref $(, $arg)*)) }
    };
    ($to:ident $name:ident(&mut self $(, $arg:ident: $type:ty)*) $($result:ty)?) => {
        #[inline]
        fn $name(&mut self $(, $arg: $type)*) $(-> $result)? { forward!(@$to $name(self.as_mut $(, $arg)*)) }
    };
    (@Engine $name:ident($this:ident.$unbox:ident $(, $arg:ident)*)) => {
        dispatch!($this, core => ProtocolExt::$name(core.$unbox() $(, $arg)*))
    };
    (@$to:ident $name:ident($this:ident.$unbox:ident $(, $arg:ident)*)) => { $to::$name($this $(, $arg)*) };
}

/// Declares the traits, `ProtocolExt`, and the macro `forward_to`, which implements one trait's share of `ProtocolExt`.
macro_rules! capabilities {
    ($($(#[$about:meta])* trait $capability:ident {
        $($(#[$doc:meta])* fn $name:ident $args:tt $(-> $result:ty)? $($default:block)? $(= $absent:expr)?;)+
    })+) => {
        $($(#[$about])* pub(super) trait $capability {
            $(method!([$(#[$doc])* fn $name $args $(-> $result)?] $($default)?);)+
        })+

        /// What a node asks a core, beyond [`Protocol`]. A core has it for its own message type `M`, and [`Engine`] for all messages.
        /// Only a test's stand-in for a core implements it directly.
        pub trait ProtocolExt<M = Message>: Protocol<Message = M> {
            /// What the protocol declares about itself.
            fn capabilities(&self) -> Capabilities;
            /// Replicas that are convicted by proof: who, and of what.
            fn proven_faulty(&self) -> Vec<(NodeId, &'static str)> {
                self.evidence().into_iter().map(|(node, kind, _)| (node, kind)).collect()
            }
            $($(method!([$(#[$doc])* fn $name $args $(-> $result)?] $($default)? $({ $absent })?);)+)+
        }

        impl ProtocolExt for Engine {
            forward!(Engine capabilities(&self) Capabilities);
            $($(forward!(Engine $name $args $($result)?);)+)+
        }

        macro_rules! forward_to {
            $(($capability) => { $(forward!($capability $name $args $($result)?);)+ };)+
        }
    };
}

capabilities! {
    /// How far a replica is. Every protocol has this.
    trait Status {
        /// The newest entry's slot.
        fn last(&self) -> Slot;
        /// The newest decided slot.
        fn commit(&self) -> Slot;
        /// What operators see of it.
        fn standing(&self) -> ConsensusStatus;
        /// Whether the core has stopped its timers because it has nothing to do (see [`Input::Links`]).
        fn is_quiescent(&self) -> bool = false;
        /// At the leader, how far the others are.
        fn followers(&self) -> Vec<ReplicationStatus> { Vec::new() };
        /// Whether a peer has shown that this replica's log lacked entries that it had acknowledged.
        fn has_lost_entries(&self) -> bool { false };
    }

    /// What the node adjusts or waits for while the core runs.
    trait Control {
        /// What the own log has room for, said as often as the host likes: whoever leads without room lets another lead, if one can.
        fn set_log_space(&mut self, _log_space: LogSpace) = ();
        /// Replaces the minimum election timeout, or the view-change timeout, from the next start of its timer on. It must be above twice the
        /// heartbeat interval. Safety never depends on it.
        fn set_timeout(&mut self, _timeout: Duration) {};
        /// This replica's thread was busy, and its peers may be busy with the same entry. Their silence is no fault before `until`.
        fn excuse_silence(&mut self, _until: Instant) {};
        /// Makes a leader send its commit index to all followers in the next `settle`.
        fn announce_commit(&mut self) {};
        /// Whether this replica should lead. While it should not, it hands leadership over if another can take it, and campaigns late.
        fn set_eligible(&mut self, _is_eligible: bool) {};
        /// From the next snapshot on, the log keeps no entries up to this position for followers that might fall behind.
        fn trim_log(&mut self, _through: Slot) {};
        /// Writes the records of decisions that the core has put off. With `StateTransfer::Certified`, a restart then commits all that
        /// is committed now, without any peer.
        fn log_decisions(&mut self, _out: &mut Outbox) {};
        /// Whether this replica leads and is handing that over as `Input::Transfer` wished.
        fn is_transferring(&self) -> bool { false };
        /// Whether leadership, if it was held, has been handed over after `Input::Drain`.
        fn is_drained(&self) -> bool { true };
    }

    /// One replica orders the group's writes.
    trait Leadership {
        /// Who leads, as far as is known; this replica only while it may append.
        fn leader(&self) -> Option<NodeId> = None;
        /// Whether this replica leads.
        fn is_leader(&self) -> bool = false;
        /// The only replica that can take over from this one, if the protocol prescribes it.
        fn heir(&self) -> Option<NodeId> { None };
        /// The other replicas whose views have ended against their will since the last call.
        fn take_failed_primaries(&mut self) -> NodeSet { NodeSet::default() };
    }

    /// Members can join and leave.
    trait Reconfigurable {
        /// Who is in the group, where that is the core's to say.
        fn members(&self) -> Option<NodeSet> = None;
        /// The epoch that this replica is in, and the last slot of it once an amendment says so.
        fn epoch(&self) -> (u64, Option<Slot>) = (0, None);
        /// Who is in the group in that epoch, and the state above which it began; `None` for the members with which this replica was set up.
        fn membership(&self) -> Option<(&Membership, Vote)> = None;
        /// Who will be in the group in the next epoch, once an amendment says so.
        fn coming(&self) -> Option<&Membership> = None;
        /// Why an operator's batch cannot be ordered, if it cannot.
        fn validate_reconfig(&self, _request: &Batch) -> Result<(), ReconfigError> = Err(ReconfigError::Fixed);
        /// Whether this replica is a witness: it emits no commits and refuses reads, so its node cannot serve the group's clients.
        fn is_witness(&self) -> bool { false };
        /// How the epochs began of which this replica can show it; rising.
        fn epoch_certificates(&self) -> Vec<EpochCertificate> { Vec::new() };
        /// Holds another key, to sign with from the epoch on whose members list it.
        fn hold(&mut self, _key: SigningKey) {};
    }

    /// Replicas merge their writes, and follow the hosts that the catalog names.
    trait Merging {
        /// Call it before the first step, and after logging each catalog.
        fn set_hosts(&mut self, _hosts: Hosts) = ();
        /// Call it before each `Input::Clock`; with `None` while too few clocks are known.
        fn set_time_bounds(&mut self, _bounds: Option<TimeBounds>) = ();
        /// The replica has lost its state, and its snapshot is an empty one. Call it before the first step.
        fn begin_rebuild(&mut self) = ();
        /// The replica is no host any more. It closes, and offers its writes to these nodes.
        fn hand_over(&mut self, _recipients: NodeSet) = ();
        /// The next packet of a handover for a node without a link.
        fn take_relayed(&mut self, _to: NodeId) -> Option<quorate_core::wire::crdt::Packet> = None;
        /// Who answers the node's clients.
        fn service(&self) -> Service = Service::Local;
        /// What this replica waits for before the move in progress may end.
        fn move_obstacle(&self) -> Option<Obstacle> = None;
        /// How far its writes have spread.
        fn replication(&self) -> Replication = Replication::default();
    }

    /// Batches carry their origin's signature.
    trait Signing {
        /// Signs a batch of this node's clients, where replicas ask for that.
        fn sign_batch(&self, _batch: &mut Batch) = ();
        /// What was found to hold of the signatures in the message that comes next.
        fn checked(&mut self, _checks: Vec<Check>) = ();
        /// Whether the origin of a committed entry has said since that it waits for no reply to it any more.
        fn is_answered(&self, _entry: &Entry) -> bool { false };
    }

    /// The core keeps proofs against faulty replicas.
    trait Evidence {
        /// The proofs that this replica holds: the faulty replica, the kind of proof, and its bytes.
        fn evidence(&self) -> Vec<(NodeId, &'static str, Body)> = Vec::new();
        /// Takes back a proof that was stored before a restart. The core verifies it again.
        fn restore_evidence(&mut self, _proof: &Body) = ();
    }

    /// The leader can answer reads without a round trip.
    trait Leases {
        /// Lets the core make the promises on which a leader's lease rests. Call it before the first step, after every start. Returns whether
        /// the protocol has leases.
        fn allow_leases(&mut self, _now: Instant) -> bool = false;
        /// Like [`Input::Read`], but the read index may rest on a lease. Needs feature level 3.
        fn read_leased(&mut self, now: Instant, id: u64, out: &mut Outbox) = self.step(now, Input::Read { id }, out);
        /// Whether to call `serve_leased` before `settle`.
        fn needs_read_clock(&self) -> bool = false;
        /// Makes the promise that the leader has asked for. If `may_lease`, also answers the reads that the own lease covers, and renews it.
        fn serve_leased(&mut self, _clock: ReadClock, _may_lease: bool, _counts: &mut LeaseCounts, _out: &mut Outbox) = ();
    }

    /// The core has computations that another thread can run.
    trait Offloading {
        /// The queue of the core's expensive computations, if it has any.
        fn tasks(&mut self) -> Option<&mut task::Tasks> = None;
    }
}

/// Implements `ProtocolExt` for each core from the traits that the registry lists for it.
macro_rules! derive_lead {
    ($($(#[$doc:meta])* $name:ident($core:ty): [$($capability:ident),+],)+) => {
        $(impl ProtocolExt<<$core as Protocol>::Message> for $core {
            #[inline]
            fn capabilities(&self) -> Capabilities {
                Self::CAPABILITIES
            }
            $(forward_to!($capability);)+
        })+
    };
}
with_protocols!(derive_lead);

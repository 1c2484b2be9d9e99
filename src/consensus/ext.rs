//! The queries and commands that a node has for a protocol core, as one small trait per capability.
//!
//! A protocol implements the traits that it supports and lists them in the [registry](super::registry). The
//! *host*, which is the code that drives a core, uses [`ProtocolExt`]. That trait combines all the others,
//! and is derived here for each core and for [`Engine`]. All dispatch is static.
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
            /// Returns the replicas that are proved faulty, each with the kind of proof.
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
    /// A replica's progress. Every protocol implements this.
    trait Status {
        /// The newest entry's slot.
        fn last(&self) -> Slot;
        /// The newest decided slot.
        fn commit(&self) -> Slot;
        /// Returns the replica's status, as operators see it.
        fn standing(&self) -> ConsensusStatus;
        /// Whether the core has stopped its timers because it has nothing to do (see [`Input::Links`]).
        fn is_quiescent(&self) -> bool = false;
        /// Returns the followers' progress, if this replica is the leader.
        fn followers(&self) -> Vec<ReplicationStatus> { Vec::new() };
        /// Whether a peer has shown that this replica's log lacked entries that it had acknowledged.
        fn has_lost_entries(&self) -> bool { false };
    }

    /// Settings that the node adjusts, and conditions that it waits for, while the core runs.
    trait Control {
        /// Reports the free space of this replica's log. The host may call it at any time. A leader without
        /// space hands leadership to another replica, if one can take it.
        fn set_log_space(&mut self, _log_space: LogSpace) = ();
        /// Replaces the minimum election timeout, or the view-change timeout, from the next start of its timer on. It must be above twice the
        /// heartbeat interval. Safety never depends on it.
        fn set_timeout(&mut self, _timeout: Duration) {};
        /// Reports that this replica's thread was busy, and that its peers may be busy with the same entry.
        /// Their silence does not count as a failure before `until`.
        fn excuse_silence(&mut self, _until: Instant) {};
        /// Makes a leader send its commit index to all followers in the next `settle`.
        fn announce_commit(&mut self) {};
        /// Whether this replica should lead. While it should not, it hands leadership over if another can take it, and campaigns late.
        fn set_eligible(&mut self, _is_eligible: bool) {};
        /// From the next snapshot on, the log no longer retains entries up to this slot for followers that
        /// might fall behind.
        fn trim_log(&mut self, _through: Slot) {};
        /// Writes the records of decisions that the core has put off. With `StateTransfer::Certified`, a restart then commits all that
        /// is committed now, without any peer.
        fn log_decisions(&mut self, _out: &mut Outbox) {};
        /// Whether this replica is the leader and is transferring leadership because of `Input::Transfer`.
        fn is_transferring(&self) -> bool { false };
        /// Whether leadership, if it was held, has been handed over after `Input::Drain`.
        fn is_drained(&self) -> bool { true };
    }

    /// One replica orders the group's writes.
    trait Leadership {
        /// Returns the leader, if one is known. It is this replica only while this replica may append.
        fn leader(&self) -> Option<NodeId> = None;
        /// Whether this replica leads.
        fn is_leader(&self) -> bool = false;
        /// The only replica that can take over from this one, if the protocol prescribes it.
        fn heir(&self) -> Option<NodeId> { None };
        /// Returns the other replicas that were replaced as primary by a forced view change since the last
        /// call.
        fn take_failed_primaries(&mut self) -> NodeSet { NodeSet::default() };
    }

    /// Members can join and leave.
    trait Reconfigurable {
        /// Returns the group's members, if the core manages the membership.
        fn members(&self) -> Option<NodeSet> = None;
        /// Returns this replica's epoch (the number of its membership) and, if a reconfiguration is pending,
        /// the epoch's last slot.
        fn epoch(&self) -> (u64, Option<Slot>) = (0, None);
        /// Returns the current membership, with the slot and state digest after which it began. `None` for
        /// the members with which this replica was set up.
        fn membership(&self) -> Option<(&Membership, Vote)> = None;
        /// Returns the membership of the next epoch, if a reconfiguration is pending.
        fn coming(&self) -> Option<&Membership> = None;
        /// Checks whether an operator's reconfiguration request can be ordered, and returns the reason if
        /// not.
        fn validate_reconfig(&self, _request: &Batch) -> Result<(), ReconfigError> = Err(ReconfigError::Fixed);
        /// Whether this replica is a witness: it emits no commits and refuses reads, so its node cannot serve the group's clients.
        fn is_witness(&self) -> bool { false };
        /// Returns the epoch certificates that this replica holds, in ascending order.
        fn epoch_certificates(&self) -> Vec<EpochCertificate> { Vec::new() };
        /// Adds a spare signing key. The core signs with it from the first epoch whose membership lists it.
        fn hold(&mut self, _key: SigningKey) {};
    }

    /// Eventually consistent replicas, which merge their writes. The catalog decides which nodes hold a
    /// replica.
    trait Merging {
        /// Sets the group's replicas. Call it before the first step, and after logging each catalog.
        fn set_hosts(&mut self, _hosts: Hosts) = ();
        /// Sets the bounds on the true time. Call it before each `Input::Clock`, with `None` while too few
        /// clocks are known.
        fn set_time_bounds(&mut self, _bounds: Option<TimeBounds>) = ();
        /// Reports that the replica has lost its state and starts from an empty snapshot. Call it before the
        /// first step.
        fn begin_rebuild(&mut self) = ();
        /// Reports that the replica has been removed. It stops accepting writes, and offers those that it has
        /// to these nodes.
        fn hand_over(&mut self, _recipients: NodeSet) = ();
        /// Returns the next packet of a removed replica's handover for a node to which it has no peer
        /// connection. The host relays it.
        fn take_relayed(&mut self, _to: NodeId) -> Option<quorate_core::wire::crdt::Packet> = None;
        /// Returns whether this replica or another member answers the node's clients.
        fn service(&self) -> Service = Service::Local;
        /// Returns what this replica waits for before the current *move*, which is a change of the group's
        /// replicas, may end.
        fn move_obstacle(&self) -> Option<Obstacle> = None;
        /// Returns how far this replica's writes have spread.
        fn replication(&self) -> Replication = Replication::default();
    }

    /// Batches carry the signature of their origin, which is the node or client that submitted them.
    trait Signing {
        /// Signs a batch of this node's clients, if the replicas require that.
        fn sign_batch(&self, _batch: &mut Batch) = ();
        /// Sends the body of a batch that is about to go to the leader to the other replicas too, if that saves the
        /// leader from sending it. Needs feature level 6.
        fn share_body(&mut self, _now: Instant, _batch: &Batch, _out: &mut Outbox) {};
        /// Passes the signatures of the next message that have already been verified.
        fn checked(&mut self, _checks: Vec<Check>) = ();
        /// Whether the origin of a committed entry has reported that it no longer waits for the entry's
        /// replies.
        fn is_answered(&self, _entry: &Entry) -> bool { false };
    }

    /// The core keeps proofs against faulty replicas.
    trait Evidence {
        /// The proofs that this replica holds: the faulty replica, the kind of proof, and its bytes.
        fn evidence(&self) -> Vec<(NodeId, &'static str, Body)> = Vec::new();
        /// Restores a proof that was stored before a restart. The core verifies it again.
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
        /// Makes the promise that the leader has asked for. If `may_lease` is set, it also answers the reads
        /// that this replica's lease covers, and renews the lease.
        fn serve_leased(&mut self, _clock: ReadClock, _may_lease: bool, _counts: &mut LeaseCounts, _out: &mut Outbox) = ();
    }

    /// The core has computations that another thread can run.
    trait Offloading {
        /// The queue of the core's expensive computations, if it has any.
        fn tasks(&mut self) -> Option<&mut task::Tasks> = None;
    }
}

/// Implements `ProtocolExt` for each core from the traits that the registry lists for it.
macro_rules! derive_protocol_ext {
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
with_protocols!(derive_protocol_ext);

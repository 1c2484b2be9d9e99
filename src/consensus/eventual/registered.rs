//! Registers the eventually consistent protocol, and implements the capability traits through which a node
//! uses it.

// Trait methods here call inherent methods of the same name. This lint catches one that would call itself.
#![deny(unconditional_recursion)]

use super::Eventual;
use super::collection::Collection;
use super::delivery::Delivery;
use super::log::{Log, Replay};
use super::peers::Peers;
use crate::merging::{Hosts, Obstacle, Replication, Service, TimeBounds};
use crate::registered::{Registered, Startup};
use crate::registry::Settings;
use crate::{
    Capabilities, Communication, ConsensusStatus, FaultModel, LogSpace, ReadOrdering, Reconfiguration,
    RecoveryError, StateTransfer, Submission, ext,
};
use quorate_core::base::{NodeId, NodeSet, Slot};
use quorate_core::wire::crdt::{Dot, Packet};
use quorate_core::wire::{Entry, Message, Record};

impl Registered for Eventual {
    const NAME: &'static str = "eventual";
    const TITLE: &'static str = "eventual consistency";
    const CAPABILITIES: Capabilities = Capabilities {
        fault_model: FaultModel::Crash,
        submission: Submission::Local,
        reads: ReadOrdering::Local,
        state_transfer: StateTransfer::Merged,
        // No log orders a change of members. The replicas follow the catalog instead.
        reconfiguration: Reconfiguration::Fixed,
        communication: Communication::Star,
        native_clients: false,
        dealt_keys: false,
    };
    type Replay = Replay;

    fn own_message(message: Message) -> Option<Packet> {
        if let Message::Eventual(packet) = message { Some(packet) } else { None }
    }
    fn begin_replay(_: &Settings) -> Replay {
        Replay::default()
    }
    fn replay(replay: &mut Replay, record: Record) -> Result<(), RecoveryError> {
        replay.record(record)
    }
    fn restore(replay: Replay, settings: &Settings, startup: Startup) -> Result<Eventual, RecoveryError> {
        let Startup { me, boot, generation, members, snapshot, seed, .. } = startup;
        let (hosts, mut peers) = (Hosts::initial(members), Peers::default());
        peers.follow(me, &hosts);
        Ok(Eventual {
            me,
            boot,
            generation,
            hosts,
            transition: Default::default(),
            departure: None,
            relayed: Default::default(),
            log: Log::recover(&replay, snapshot, me, settings.memory_mib_max)?,
            has_started: false,
            is_rebuilding: false,
            store: None,
            report: None,
            delivery: Delivery::default(),
            peers,
            repair: None,
            // An answer is as large as four snapshot chunks, because a repair usually has only one answer in
            // flight, whereas a snapshot transfer has several chunks.
            answer_bytes_max: 4 * settings.snapshot_chunk_bytes,
            request: seed(),
            collection: Collection::default(),
            time_bounds: None,
            has_space: true,
            tick: None,
        })
    }
    fn logged_entry(record: &Record) -> Option<&Entry> {
        if let Record::Entry { entry, .. } = record { Some(entry) } else { None }
    }
}

impl ext::Status for Eventual {
    fn last(&self) -> Slot {
        self.log.last()
    }
    fn commit(&self) -> Slot {
        self.log.commit()
    }
    fn standing(&self) -> ConsensusStatus {
        ConsensusStatus { commit: self.log.commit(), last: self.log.last(), ..ConsensusStatus::default() }
    }
    fn is_quiescent(&self) -> bool {
        self.store.is_some() && self.tick.is_none() && self.log.is_applied(self.log.last())
    }
}

impl ext::Control for Eventual {
    fn set_log_space(&mut self, log_space: LogSpace) {
        self.set_log_space(log_space);
    }
}

impl ext::Merging for Eventual {
    fn set_hosts(&mut self, hosts: Hosts) {
        self.follow_hosts(hosts);
    }
    fn set_time_bounds(&mut self, bounds: Option<TimeBounds>) {
        self.time_bounds = bounds;
    }
    fn begin_rebuild(&mut self) {
        self.is_rebuilding = true;
    }
    fn hand_over(&mut self, recipients: NodeSet) {
        self.depart(recipients);
    }
    fn take_relayed(&mut self, to: NodeId) -> Option<Packet> {
        self.next_relayed(to)
    }
    fn service(&self) -> Service {
        self.current_service()
    }
    fn move_obstacle(&self) -> Option<Obstacle> {
        self.obstacle()
    }
    fn replication(&self) -> Replication {
        let (last, service) = (self.log.last(), self.current_service());
        let Some(store) = &self.store else { return Replication { last, service, ..Replication::default() } };
        let shared = |dot: Dot| self.peers.iter().map(|peer| peer.vector.get(dot.node)).max().unwrap_or(0);
        let ahead = self.peers.iter().filter(|peer| !self.delivery.vector().covers(&peer.vector));
        Replication {
            last,
            applied: self.log.last_applied(),
            written: store.vector.get(self.me),
            copied: self.peers.iter().map(|peer| peer.vector.get(self.me)).collect(),
            unshared: store.vector.iter().map(|dot| dot.counter.saturating_sub(shared(dot))).sum(),
            missing_from: ahead.map(|peer| peer.id).collect(),
            service,
            has_handed_over: self.has_handed_over(),
        }
    }
}

//! [`Eventual`]: the protocol core of an eventually consistent group, whose replicas accept writes without a quorum. `docs/internals/protocols.md#the-eventual-class` has the design.
//!
//! Each replica has a log of its own (`log`), which holds its clients' batches and the packets that its store
//! must merge or answer. An entry is committed as soon as it is durable. The store sends packets back, which
//! the driver delivers as messages from this replica itself. A *host* is a node that holds a replica of the
//! group.
//!
//! - `delivery`: the updates of peers enter the log in causal order.
//! - `peers`: replicas exchange version vectors, which show who lags and which writes are stable.
//! - `repair`: a replica that lags fetches the difference from a peer.
//! - `collection`: tombstones and expired keys are deleted once no host needs them.
//! - `members`: replicas join and leave.
//! - `former`: a replica that was removed while it was away hands over its writes.
//! - `rebuild`: a replica that has lost its state starts again from an empty one.

mod collection;
mod delivery;
mod former;
mod log;
mod members;
mod peers;
mod rebuild;
mod registered;
mod repair;

use super::merging::{Hosts, TimeBounds};
use super::{FaultKind, Input, LogSpace, Outbox, Protocol, RefusalKind, Refused, Target};
use collection::Collection;
use delivery::Delivery;
use former::{Departure, Relayed};
use log::Log;
use members::Transition;
use peers::{Awaited, Peers};
use quorate_core::base::{Instant, NodeId};
use quorate_core::wire::crdt::control::{Control, Stage, Status, StoreReport};
use quorate_core::wire::crdt::former::Former;
use quorate_core::wire::crdt::reset::Reset;
use quorate_core::wire::crdt::{Message, Packet, Report};
use repair::Repair;
use std::time::Duration;

/// The period of all background work. The timer runs only while there is some.
const TICK: Duration = Duration::from_millis(100);

/// One replica of an eventual group.
pub struct Eventual {
    me: NodeId,
    /// This node's incarnation, which identifies the current run of its process.
    boot: u64,
    /// The number of earlier holders of this replica's position. It is 0 for an initial member.
    generation: u32,
    hosts: Hosts,
    /// This replica's progress in joining or leaving.
    transition: Transition,
    /// Set once this replica has been removed from the group, and hands over its writes.
    departure: Option<Departure>,
    /// The handover packets for nodes to which there is no peer connection.
    relayed: Relayed,
    log: Log,
    /// Bounds on the true time, from the clocks of a majority of the nodes.
    time_bounds: Option<TimeBounds>,
    has_started: bool,
    /// Whether the replica has lost its state, and may not write yet.
    is_rebuilding: bool,
    /// The store's last report; `None` until it has applied the log of earlier incarnations.
    store: Option<Report>,
    /// The additional part of the store's last report. `None` below feature level 4.
    report: Option<StoreReport>,
    delivery: Delivery,
    peers: Peers,
    repair: Option<Box<Repair>>,
    /// The most bytes of changes that a repair asks for in one answer.
    answer_bytes_max: usize,
    /// The number of the last request of a repair.
    request: u64,
    collection: Collection,
    /// Whether the disk has space for more log entries.
    has_space: bool,
    /// When the background work runs next. `None` while there is none.
    tick: Option<Instant>,
}

impl Protocol for Eventual {
    type Message = Packet;

    fn step(&mut self, now: Instant, input: Input<Packet>, out: &mut Outbox) {
        self.start(out);
        match input {
            Input::Propose { batch, .. } if self.log.is_full() => {
                out.refuse(Refused::Batch(batch), RefusalKind::Overloaded);
            }
            // A replica that accepts no writes still accepts empty batches, which carry votes (such as for a
            // feature level) and timestamps.
            Input::Propose { batch, .. } if !batch.body.is_empty() && !self.accepts_batches() => {
                out.refuse(Refused::Batch(batch), RefusalKind::Draining);
            }
            Input::Clock { clock } if self.has_space => self.log.set_clock(clock, self.time_bounds, out),
            Input::Propose { batch, clock } => self.log.append_batch(batch, clock, out),
            Input::Read { id } => out.read_at(id, self.log.read_index()),
            Input::Receive { from, message } if from == self.me => self.receive_from_store(message, out),
            Input::Receive { from, message } => self.receive(now, from, &message, out),
            Input::Durable { ticket } => self.log.durable(ticket),
            Input::Applied { slot } => self.log.applied(slot),
            Input::Fetched { job, found } => self.log.fetched(job, found, out),
            Input::Snapshotted { slot, .. } => self.log.compact(slot, out),
            Input::Links { linked } => self.peers.set_links(linked),
            Input::Lost { peer } => self.peers.lost(peer),
            Input::Timeout if self.tick.is_some_and(|tick| tick <= now) => {
                self.tick = None;
                self.on_tick(now, out);
            }
            _ => {}
        }
    }

    fn settle(&mut self, now: Instant, out: &mut Outbox) {
        self.start(out);
        self.advance_transition(out);
        self.advance_departure();
        if let Some(store) = &self.store {
            while self.has_space
                && self.has_state()
                && !self.log.is_congested()
                && let Some(update) = self.delivery.next()
            {
                self.log.append_packet(update, out);
            }
            self.peers.confirm(&store.vector);
            if store.is_collecting {
                self.collect(out);
            }
            if self.is_reclaiming() {
                self.reclaim(out);
            }
            self.continue_repair(now, out);
        }
        self.log.settle(out);
        if self.tick.is_none() && self.has_background_work() {
            self.tick = Some(now.after(TICK));
        }
    }

    fn deadline(&self) -> Option<Instant> {
        self.tick
    }

    fn check(&self) {
        self.log.check();
        self.delivery.check();
        assert!(self.store.as_ref().is_none_or(|store| self.delivery.vector().covers(&store.vector)));
    }
}

impl Eventual {
    fn start(&mut self, out: &mut Outbox) {
        if !std::mem::replace(&mut self.has_started, true) {
            self.log.start(out);
        }
        self.enter_epoch(out);
    }

    /// Logs a `Start` packet, which makes the store discard an unfinished repair and report its state.
    fn reset_store(&mut self, out: &mut Outbox) {
        self.log.append_packet(Message::Start { me: self.me, boot: self.boot }.packet(), out);
    }

    /// Handles a packet from this replica's store: records its reports, and sends its updates and repair
    /// answers to peers.
    fn receive_from_store(&mut self, packet: Packet, out: &mut Outbox) {
        if let Some(Control::Report(report)) = Control::decode(packet.0.bytes()) {
            self.is_rebuilding &= report.is_admitted != Some(true);
            self.report = Some(report);
            return;
        }
        let to = match Message::decode(packet.0.bytes()) {
            Some(Message::Report(report)) if report.boot == self.boot => {
                self.delivery.include(&report.vector);
                self.store = Some(report);
                return;
            }
            // The store is replaying the log, so an earlier incarnation has already sent these packets.
            _ if self.store.is_none() => return,
            Some(Message::Differences { id, nodes, are_leaves }) => {
                return self.receive_differences(id, nodes, are_leaves);
            }
            Some(Message::Update(_)) => return out.send(Target::Others, packet),
            Some(Message::Hashes { id, .. }) => id.node,
            Some(Message::Changes(changes)) => changes.id.node,
            _ => return,
        };
        match self.departure {
            Some(_) => self.send_or_relay(to, packet, out),
            None => out.send(Target::One(to), packet),
        }
    }

    fn receive(&mut self, now: Instant, from: NodeId, packet: &Packet, out: &mut Outbox) {
        if self.departure.is_some() {
            return self.receive_as_former(from, packet, out);
        }
        match Former::decode(packet.0.bytes()) {
            Some(Former::Offer(generation, vector)) => {
                return self.receive_offer(now, (from, generation), vector, out);
            }
            // This answers an offer by an earlier incarnation or replica.
            Some(Former::Taken(_)) => return,
            None => {}
        }
        if let Some(reset) = Reset::decode(packet.0.bytes()) {
            return self.receive_reset(from, reset, out);
        }
        if let Some(Control::Status(status)) = Control::decode(packet.0.bytes()) {
            return self.peers.receive_status(from, status, self.log.timestamp());
        }
        match Message::decode(packet.0.bytes()) {
            Some(Message::Status { vector, acknowledged, wants_reply }) => {
                let initial =
                    Status { stage: Stage::Ready, acknowledged_stage: Stage::Ready, ..Status::default() };
                self.peers.receive_status(
                    from,
                    Status { vector, acknowledged, wants_reply, ..initial },
                    self.log.timestamp(),
                );
            }
            Some(answer @ (Message::Hashes { .. } | Message::Changes(_)))
                if self.is_taking_over_from(from) =>
            {
                self.receive_answer(now, from, answer, packet, out);
            }
            // An unrecognised sender is not faulty: one of the two nodes lacks the newest catalog.
            Some(_) if !self.peers.is_recognized(from) => {}
            Some(Message::Update(update)) if update.last.node == from => {
                self.delivery.hold(update, packet.clone());
            }
            Some(Message::HashRequest(id, _)) if id.node == from => self.serve(packet, out),
            Some(Message::ChangeRequest(request)) if request.id.node == from => self.serve(packet, out),
            Some(answer @ (Message::Hashes { .. } | Message::Changes(_))) => {
                self.receive_answer(now, from, answer, packet, out);
            }
            _ => out.fault(from, FaultKind::Malformed),
        }
    }

    /// Passes a peer's request to the store. If the request is dropped, the peer repeats it.
    fn serve(&mut self, request: &Packet, out: &mut Outbox) {
        if self.store.is_some() && !self.log.is_full() {
            self.log.append_packet(request.clone(), out);
        }
    }

    /// Runs the background work: sends statuses, begins or retries a repair, and deletes tombstones and
    /// expired keys. A removed replica only repeats its offer, and a rebuilding one first waits until its
    /// peers have forgotten its lost state.
    fn on_tick(&mut self, now: Instant, out: &mut Outbox) {
        self.log.retry_fetch();
        if self.departure.is_some() {
            return self.send_offers(out);
        }
        self.request_resets(out);
        let stage = self.stage();
        let Some(store) = self.store.as_ref().filter(|_| stage != Stage::Unknown) else { return };
        let (epoch, generation, time) = (self.hosts.epoch, self.generation.into(), self.log.applied_until());
        let own =
            Status { epoch, generation, stage, vector: store.vector.clone(), time, ..Status::default() };
        if self.is_remembered() {
            return;
        }
        self.peers.send_statuses(now, &own, self.awaited(store), self.report.is_some() || 0 < epoch, out);
        if !self.has_state() && self.report.is_none() {
            return;
        }
        let source = self.peers.source(now, self.delivery.vector(), self.has_state());
        match source.filter(|_| self.repair.is_none() && self.has_space && !self.log.is_congested()) {
            Some(source) => self.begin_repair(source, None),
            None => self.retry_repair(now, out),
        }
        self.collect(out);
        self.reclaim(out);
    }

    /// Returns what each peer has yet to confirm before this replica can stop sending statuses.
    fn awaited(&self, store: &Report) -> Awaited {
        Awaited { total: store.vector.total(), stage: self.stage(), deadline: self.awaited_deadline() }
    }

    fn has_background_work(&self) -> bool {
        let Some(store) = &self.store else { return self.log.is_replaying() };
        if self.departure.is_some() {
            return !self.has_handed_over();
        }
        if self.is_remembered() {
            return self.awaits_resets();
        }
        self.repair.is_some()
            || self.peers.have_work(self.awaited(store), self.delivery.vector())
            || self.collectable().is_some()
            || self.awaited_deadline().is_some()
    }

    fn set_log_space(&mut self, log_space: LogSpace) {
        self.has_space = log_space != LogSpace::None;
    }
}

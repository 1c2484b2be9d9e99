//! Intercepts the messages between replicas before they are framed, and can deliver them without the
//! simulated connections. Such a message is *carried*. Unlike the bytes of a stream, carried messages can be
//! lost, repeated, reordered, delayed and forged one by one.

use super::event::Event;
use super::inspect::index;
use super::world::{MS, World};
use crate::render::brief;
use quorate_catalog::switch::untagged;
use quorate_core::base::{GroupId, Instant, SortedMap, SortedSet, lock};
use quorate_core::limits::is_client;
use quorate_core::wire::crdt::Packet;
use quorate_core::wire::hop::{Keep, Opened, Outgoing, SnapshotId};
use quorate_core::wire::{Message, forward};
use quorate_replica::replica::agent::Tap;
use quorate_replica::replica::{Effects, ReplicaAgent};
use std::collections::VecDeque;
use std::sync::{Arc, Mutex};

/// The cores' invariants are checked after one in this many turns, because that takes time in proportion to
/// their logs.
const CHECK_EVERY: u64 = 16;

/// Which messages bypass the connections.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Carried {
    None,
    /// The messages of the protocol cores, between nodes that have a connection.
    OfCores,
    /// Also forwarded requests, and also without a connection.
    All,
}

impl Carried {
    /// Whether this message bypasses the connections.
    fn takes(self, Outgoing { to, message, .. }: &Outgoing) -> bool {
        let is_forwarded = matches!(message, Message::Forward(_));
        !is_client(*to) && (self == Carried::All || self == Carried::OfCores && !is_forwarded)
    }
}

/// The output of a node's replicas in one turn.
#[derive(Default)]
pub(super) struct Output {
    pub sent: Vec<Outgoing>,
    /// The packets that the stores of eventually consistent groups have passed to their cores.
    pub packets: Vec<(GroupId, Packet)>,
    /// The snapshots of which a Byzantine-tolerant state transfer has received a part.
    pub transfers: Vec<SnapshotId>,
    /// The group of each read of old entries from the log.
    pub log_reads: Vec<GroupId>,
}

/// The state that the hooks (taps) on a node's replicas share with the simulation.
#[derive(Default)]
pub(super) struct Port {
    output: Output,
    /// The messages to deliver, by shard.
    inboxes: SortedMap<usize, VecDeque<Opened>>,
    /// If set, no entry reaches the node's stores until it restarts.
    pub stalls_stores: bool,
}

struct ShardTap {
    port: Arc<Mutex<Port>>,
    shard: usize,
    carried: Carried,
}

impl Tap for ShardTap {
    fn observe(&mut self, effects: &mut Effects) {
        let mut port = lock(&self.port);
        let transfer = |keep: &Keep| if let Keep::Range { id, .. } = keep { Some(*id) } else { None };
        port.output.transfers.extend(effects.keeps.iter().filter_map(transfer));
        port.output.log_reads.extend(effects.fetches.iter().map(|fetch| fetch.group));
        if port.stalls_stores {
            effects.decided.clear();
        }
    }
    fn observe_packet(&mut self, group: GroupId, packet: &Packet) {
        lock(&self.port).output.packets.push((group, packet.clone()));
    }
    fn divert(&mut self, outgoing: &mut Vec<Outgoing>) {
        let sent = &mut lock(&self.port).output.sent;
        sent.extend(outgoing.extract_if(.., |one| self.carried.takes(one)));
        sent.extend(outgoing.iter().filter(|one| !is_client(one.to)).cloned());
    }
    fn next_message(&mut self, _: Instant) -> Option<Opened> {
        lock(&self.port).inboxes.get_mut(&self.shard)?.pop_front()
    }
}

#[derive(Default)]
pub(super) struct Messages {
    pub ports: SortedMap<usize, Arc<Mutex<Port>>>,
    /// The links with a delay of their own, in milliseconds. With `None`, a link drops every message, and
    /// neither end notices.
    pub delays: SortedMap<(usize, usize), Option<u64>>,
    /// Messages that match this predicate are held in the network.
    pub holds: Option<fn(&Message) -> bool>,
    /// The number of messages that the cores of each group have sent.
    pub sent: SortedMap<GroupId, u64>,
    /// By time of arrival and receiver, each with its sender.
    in_flight: SortedMap<(u64, usize), Vec<(usize, Opened)>>,
    /// The links whose sender has yet to learn of a loss.
    lossy: SortedSet<(usize, usize)>,
}

impl World {
    /// Attaches the taps to a node that has just started.
    pub(super) fn attach_taps(&mut self, node: usize) {
        let Some(carried) = self.swarm.carried else { return };
        let port = Arc::<Mutex<Port>>::default();
        for (shard, replica) in self.agents::<ReplicaAgent>(node).enumerate() {
            replica.set_tap(Box::new(ShardTap { port: port.clone(), shard, carried }));
        }
        self.messages.ports.insert(node, port);
    }

    /// After a turn of `node`: checks what its replicas have done, and sends their messages.
    pub(super) fn take_output(&mut self, node: usize) {
        let Some(carried) = self.swarm.carried else { return };
        let output = std::mem::take(&mut lock(&self.messages.ports[&node]).output);
        if !self.is_byzantine(node) && self.prng.chance(1, CHECK_EVERY) {
            self.agents::<ReplicaAgent>(node).for_each(|replica| replica.shard_mut().check());
        }
        self.take_replies(node);
        self.check_region(node, &output);
        self.check_merges(node, &output.packets);
        for outgoing in output.sent.into_iter().filter(|one| carried.takes(one)) {
            *self.messages.sent.entry(outgoing.group).or_default() +=
                u64::from(Carried::OfCores.takes(&outgoing));
            if let Some(outgoing) = self.attack(node, outgoing) {
                self.transmit(node, index(outgoing.to), outgoing, 0);
            }
        }
    }

    /// Sends a message after `hold` nanoseconds.
    pub(super) fn transmit(&mut self, from: usize, to: usize, mut outgoing: Outgoing, hold: u64) {
        // A report tells the peer the sender's log position, to detect a rollback. On a real link, the
        // handshake first establishes which incarnation the position belongs to. So omit the position if the
        // receiver does not know this incarnation yet.
        if let Message::Forward(forward::Message::Report { position, .. }) = &mut outgoing.message
            && self.nodes[from]
                .instance
                .as_ref()
                .is_none_or(|instance| self.nodes[to].seen(self.nodes[from].id()).0 < instance.incarnation)
        {
            *position = 0;
        }
        let delay = match self.messages.delays.get(&(from, to)) {
            Some(None) => return,
            Some(Some(millis)) => millis * MS,
            None => self.swarm.distance(self.nodes[from].index, self.nodes[to].index),
        };
        let opened = Opened::assumed(self.nodes[from].id(), outgoing.group, outgoing.message);
        let mut at = self.now + hold + delay;
        if self.prng.chance(self.swarm.unreliable_per_mille, 1000) {
            match self.prng.below(3) {
                0 => return self.lose_message(from, to),
                // A link never repeats a frame, and forwarding relies on that.
                1 if !matches!(opened.message, Message::Forward(_)) => {
                    self.post(at, from, to, opened.clone())
                }
                _ => (),
            }
            at += self.prng.below(500) * MS;
        }
        self.post(at, from, to, opened);
    }

    fn post(&mut self, at: u64, from: usize, to: usize, opened: Opened) {
        let together = self.messages.in_flight.entry((at, to)).or_default();
        together.push((from, opened));
        if together.len() == 1 {
            self.plan(at, Event::Deliver { node: to });
        }
    }

    fn can_carry(&self, from: usize, to: usize) -> bool {
        let Some(instance) = &self.nodes[to].instance else { return false };
        let is_connected =
            || instance.peers[0].get(&self.nodes[from].id()).is_some_and(|it| it.level.get() != 0);
        self.network.is_up(from, to) && (self.swarm.carried == Some(Carried::All) || is_connected())
    }

    pub(super) fn deliver_messages(&mut self, to: usize) {
        let mut has_arrived = false;
        for (from, opened) in self.messages.in_flight.remove(&(self.now, to)).unwrap_or_default() {
            if self.messages.holds.is_some_and(|holds| holds(&opened.message)) {
                self.post(self.now + MS, from, to, opened);
            } else if !self.can_carry(from, to) {
                self.lose_message(from, to);
            } else if self.messages.delays.get(&(from, to)) != Some(&None) {
                let group = untagged(opened.group);
                if self.trace.is_some() {
                    self.say_of(to, format_args!("< {} group {group}: {}", from + 1, brief(&opened.message)));
                }
                lock(&self.messages.ports[&to])
                    .inboxes
                    .entry(self.shard_of(group))
                    .or_default()
                    .push_back(opened);
                has_arrived = true;
            }
        }
        if has_arrived {
            self.turn(to);
        }
    }

    pub(super) fn lose_message(&mut self, from: usize, to: usize) {
        if self.messages.lossy.insert((from, to)) {
            self.plan(self.now + MS, Event::Lost { from, to });
        }
    }

    /// Notifies the sender of a loss once the link works again. After a restart, the new connection does that
    /// instead.
    pub(super) fn report_loss(&mut self, from: usize, to: usize) {
        if let (Some(instance), Some(_)) = (&self.nodes[from].instance, &self.nodes[to].instance) {
            if !self.can_carry(from, to) {
                return self.plan(self.now + 200 * MS, Event::Lost { from, to });
            }
            instance
                .peers
                .iter()
                .filter_map(|peers| peers.get(&self.nodes[to].id()))
                .for_each(|peer| _ = peer.lost.add(1));
            self.nudge(from);
        }
        self.messages.lossy.remove(&(from, to));
    }
}

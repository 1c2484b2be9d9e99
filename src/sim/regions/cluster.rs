//! [`Cluster`]: the nodes, the queue of events, and what a node's burst asks of its disk, its store and the network.

use super::attacks::Byzantine;
use super::consistency::Consistency;
use super::node::{GLOBAL, Node, READ, REGIONAL, WRITE};
use super::{Outcome, Scenario};
use crate::check::linearizability::Linearizability;
use crate::host::disk::Snapshot;
use crate::host::ranges::Brought;
use crate::host::{Common, Effect, members};
use crate::machine::Machine;
use crate::options::ProtocolName;
use crate::violation::{self, hold};
use bytes::Bytes;
use quorate_core::base::{
    Body, GROUP_ONE, GroupId, Instant, JobId, NodeId, NodeSet, Prng, Slot, Stamp, Ticket,
};
use quorate_core::protocol::bft::Attack;
use quorate_core::protocol::{Fetched, Lead, pbft, raft};
use quorate_core::wire::grouped::drain_selected;
use quorate_core::wire::hop::{
    Answer, Decided, Demand, Digested, Keep, LogFetch, Opened, Outgoing, SnapshotId,
};
use quorate_core::wire::members::Membership;
use quorate_core::wire::{self, Message, Record};
use quorate_node::replica::{Effects, group};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

const SAFETY: &str = "state-machine-safety";
const ACCUSATION: &str = "no-correct-node-is-accused";
const ISOLATION: &str = "group-isolation";

pub(super) const SNAPSHOT_EVERY: u64 = 64;
/// Clients send a request this often, in milliseconds.
const LOAD_EVERY: u64 = 20;
/// The cores' own invariants are checked after every so many events, because that takes time in proportion to their logs.
const CHECK_EVERY: u64 = 16;

/// What a seed chooses before a run.
pub(super) struct Shape {
    pub regions: usize,
    pub region_size: usize,
    pub global: Common,
    pub regional: Common,
    /// The nodes are told of their links, so groups may quiesce.
    pub has_links: bool,
    /// The attack of region 0; `Some(None)` if it is twinned instead.
    pub byzantine: Option<Option<Attack>>,
    /// The epoch of the global group.
    pub epoch: u64,
    /// How long a store may take to write a snapshot, in microseconds.
    snapshot_micros_max: u64,
}

impl Shape {
    pub fn draw(prng: &mut Prng, scenario: Scenario) -> Shape {
        let is_mixed = scenario == Scenario::Mixed;
        let is_outage = matches!(scenario, Scenario::RegionDown | Scenario::RegionCutOff);
        let mut pick = |choices: &[usize]| choices[prng.below(choices.len() as u64) as usize];
        let (regions, region_size) =
            if is_mixed { (pick(&[4, 4, 4, 5]), pick(&[3, 3, 3, 1])) } else { (4, 3) };
        let raft = raft::Options {
            cache_entries_max: pick(&[2, 4096]),
            unapplied_entries_max: pick(&[64, 4096]),
            catch_up_entries_max: 16,
            trailing_entries: pick(&[1, 7, 30]) as u64,
            ..raft::Options::default()
        };
        let pbft = pbft::Options {
            window: SNAPSHOT_EVERY / 2,
            checkpoint_every: 8,
            snapshot_every: SNAPSHOT_EVERY,
            // A large cache lets a region catch up without a state transfer.
            cache_entries_max: pick(if is_outage { &[8, 8] } else { &[8, 1024] }),
            piece_bytes_max: 256,
            fast_path: pick(&[0, 1, 1]) == 1,
            ..pbft::Options::default()
        };
        let (route, reads) = group::waits(Duration::from_secs(10), Duration::from_secs(10));
        let (nodes, guards) = (regions * region_size, group::Guards::default());
        let global = Common { nodes, protocol: ProtocolName::Pbft, raft, pbft, route, reads, guards };
        let byzantine = match scenario {
            Scenario::RegionTwinned => Some(None),
            Scenario::RegionAttacks(attack) => Some(Some(attack)),
            Scenario::Mixed => {
                [None, Some(None), Some(Some(Attack::ALL[pick(&[1, 2, 3, 7, 8, 9, 10, 11, 12, 15])]))]
                    [pick(&[0, 1, 2])]
            }
            _ => None,
        };
        Shape {
            regions,
            region_size,
            regional: Common { protocol: ProtocolName::Raft, ..global.clone() },
            global,
            has_links: pick(&[0, 1]) == 1 || scenario == Scenario::RepresentativeCutOff,
            byzantine,
            epoch: (scenario == Scenario::NewEra).into(),
            snapshot_micros_max: pick(&[20_000, 1_000_000]) as u64,
        }
    }
    pub fn membership(&self) -> Membership {
        Membership { epoch: self.epoch, ..self.global.genesis(members(self.nodes())) }
    }
    pub fn nodes(&self) -> usize {
        self.regions * self.region_size
    }
    /// Consecutive nodes are in different regions. So the overlay's members have the ids from 1 on, as the attacks assume.
    pub fn region_of(&self, node: NodeId) -> usize {
        (usize::from(node.0) - 1) % self.regions
    }
    pub fn members(&self, region: usize) -> NodeSet {
        (0..self.region_size).map(|rank| NodeId((1 + region + rank * self.regions) as u8)).collect()
    }
    pub fn is_correct(&self, region: usize) -> bool {
        region != 0 || self.byzantine.is_none()
    }
    /// The one-way delay between two regions, or within one, in microseconds.
    pub fn delay(&self, from: usize, to: usize) -> u64 {
        if from == to { 100 } else { 30_000 + 10_000 * (from + to) as u64 }
    }
}

pub(super) enum Event {
    Deliver { from: usize, group: GroupId, message: Message },
    Lost(NodeId),
    Written(Ticket),
    Fetched { group: GroupId, job: JobId, found: Fetched },
    Apply,
    Snapshotted(Snapshot),
    Installed(Snapshot),
    Wanted(SnapshotId, Body),
    Poisoned(SnapshotId),
    Wake,
}

pub(super) struct Cluster {
    pub shape: Shape,
    pub prng: Prng,
    pub now: Instant,
    /// By id, followed by the twins.
    pub nodes: Vec<Node>,
    /// By time and number: the node, its life, and the event.
    events: BTreeMap<(Instant, u64), (usize, u64, Event)>,
    planned: u64,
    /// The pairs of nodes, the lower first, whose link is down.
    pub cuts: BTreeSet<(usize, usize)>,
    /// The share of messages that are lost, late or repeated, in thousandths.
    pub unreliable: u64,
    pub byzantine: Byzantine,
    pub has_load: bool,
    turn: usize,
    consistency: Consistency,
    /// By group: real time, and the hash of the state at each slot.
    groups: BTreeMap<GroupId, (Linearizability, BTreeMap<Slot, u64>)>,
    /// The times that writes took, by class.
    latencies: [Vec<Duration>; 2],
    reached: Outcome,
}

impl Cluster {
    pub fn new(shape: Shape, mut prng: Prng) -> Cluster {
        let twins = shape.members(0).iter().filter(|_| shape.byzantine == Some(None)).map(|id| (id, true));
        let ids = (1..=shape.nodes() as u8).map(|id| (NodeId(id), false)).chain(twins);
        let mut cluster = Cluster {
            nodes: ids.map(|(id, is_twin)| Node::new(id, is_twin, &shape)).collect(),
            byzantine: Byzantine::new(&shape, Prng::from_seed(prng.next_u64())),
            consistency: Consistency::new(shape.global.pbft.window),
            shape,
            prng,
            now: Instant::ZERO,
            events: BTreeMap::new(),
            planned: 0,
            cuts: BTreeSet::new(),
            unreliable: 0,
            has_load: true,
            turn: 0,
            groups: BTreeMap::new(),
            latencies: Default::default(),
            reached: Outcome::default(),
        };
        cluster.heal();
        cluster
    }

    pub fn correct(&self) -> impl Iterator<Item = &Node> {
        self.nodes.iter().filter(|node| self.shape.is_correct(node.region))
    }
    pub fn answered_in(&self, region: usize, class: usize) -> u64 {
        let nodes = self.nodes.iter().filter(|node| node.region == region);
        nodes.flat_map(|node| &node.clients[class]).map(|client| client.answered).sum()
    }
    pub fn forget_latencies(&mut self) {
        self.latencies = Default::default();
    }
    pub fn outcome(mut self) -> Outcome {
        self.latencies[GLOBAL].sort_unstable();
        let standing = self.nodes[1].core().standing();
        Outcome {
            global_write: self.latencies[GLOBAL][self.latencies[GLOBAL].len() / 2],
            regional_write_max: self.latencies[REGIONAL].iter().copied().max().unwrap_or_default(),
            wan_delay_max: Duration::from_micros(
                self.shape.delay(self.shape.regions - 2, self.shape.regions - 1),
            ),
            slots: standing.commit.0,
            view: standing.term,
            ..self.reached
        }
    }

    /// Lets this many milliseconds pass.
    pub fn run(&mut self, millis: u64) {
        for _ in 0..millis.div_ceil(LOAD_EVERY) {
            let until = self.now.after(Duration::from_millis(LOAD_EVERY));
            while self.events.first_key_value().is_some_and(|((at, _), _)| *at <= until) {
                self.step();
            }
            self.now = until;
            if self.has_load {
                self.send_load();
            }
        }
    }

    /// Lets the next event happen, if there is one.
    pub fn step(&mut self) {
        let Some(((at, number), (node, life, event))) = self.events.pop_first() else { return };
        self.now = at;
        violation::at(number);
        if life == self.nodes[node].life && at < self.nodes[node].paused_until {
            self.plan_at(self.nodes[node].paused_until, node, event);
        } else if life == self.nodes[node].life {
            self.happen(node, event);
            self.settle(node);
        }
    }

    pub fn plan(&mut self, micros: u64, node: usize, event: Event) {
        self.plan_at(self.now.after(Duration::from_micros(micros)), node, event);
    }
    fn plan_at(&mut self, at: Instant, node: usize, event: Event) {
        self.planned += 1;
        self.events.insert((at, self.planned), (node, self.nodes[node].life, event));
    }
    fn stamp(&self) -> Stamp {
        Stamp(1000 + self.now.millis())
    }

    /// A request of each class. The nodes take turns, and write and read in alternate rounds.
    fn send_load(&mut self) {
        self.turn += 1;
        for class in [GLOBAL, REGIONAL] {
            let index = (self.turn + class) % self.nodes.len();
            let kind = (self.turn / self.nodes.len() + index) % 2;
            let node = &mut self.nodes[index];
            let (group, client) = (node.replicas[class].group, &mut node.clients[class][kind]);
            let is_running = node.replicas[class].is_up && node.paused_until <= self.now;
            if !is_running || !node.shard.has_room(group) || 4 <= client.open.len() {
                continue;
            }
            client.last_id += 1;
            client.open.insert(client.last_id, (self.now, self.groups.entry(group).or_default().0.invoked()));
            let body =
                Body::new([&[self.prng.below(16) as u8][..], &self.planned.to_le_bytes()].concat().into());
            let demand = match kind {
                WRITE => Demand::Write { sequence: client.last_id, body, growth: 0, left: self.now },
                _ => Demand::Read { id: client.last_id, body: Bytes::new() },
            };
            node.shard.demand(self.now, group, demand);
            self.settle(index);
        }
    }

    fn happen(&mut self, index: usize, event: Event) {
        let (now, stamp) = (self.now, self.stamp());
        if let Event::Deliver { from, group, message } = event {
            let opened = Opened::assumed(self.nodes[from].id, group, message);
            if !self.is_cut(from, index) {
                self.nodes[index].shard.receive(now, stamp, opened);
            }
            return;
        }
        let node = &mut self.nodes[index];
        match event {
            Event::Lost(peer) => node.shard.lost(now, peer),
            Event::Written(ticket) => {
                node.replicas.iter_mut().for_each(|replica| replica.disk.finish_through(ticket));
                node.shard.durable(now, ticket);
            }
            Event::Fetched { group, job, found } => node.shard.fetched(now, group, job, found),
            Event::Apply => {
                node.is_applying = false;
                [GLOBAL, REGIONAL].into_iter().for_each(|class| self.apply(index, class));
            }
            Event::Snapshotted(snapshot) => {
                node.shard.snapshotted(now, snapshot.id, snapshot.bytes.len() as u64);
                node.replicas[GLOBAL].disk.keep_snapshot(snapshot);
            }
            Event::Installed(snapshot) => self.install(index, &snapshot),
            Event::Wanted(id, ranges) => node.shard.wanted(now, id, ranges),
            Event::Poisoned(id) => node.shard.poisoned(now, id),
            Event::Wake => node.wake_at = node.wake_at.filter(|at| now < *at),
            Event::Deliver { .. } => unreachable!("it was handled above"),
        }
    }

    fn install(&mut self, index: usize, snapshot: &Snapshot) {
        let node = &mut self.nodes[index];
        if self.shape.is_correct(node.region) {
            self.reached.representative_transfers += u64::from(node.represents);
            self.reached.follower_transfers += u64::from(!node.represents);
        }
        let replica = &mut node.replicas[GLOBAL];
        replica.install(snapshot);
        let settled = replica.machine.last_of(replica.origin());
        node.clients[GLOBAL][WRITE].open.retain(|sequence, _| settled < *sequence);
        node.shard.applied(self.now, GROUP_ONE, replica.machine.applied, 0, None);
        let head = Machine::load(&snapshot.bytes).head();
        node.shard.installed(self.now, snapshot.id, snapshot.bytes.len() as u64, head, settled);
        self.check_state(index, GLOBAL);
        self.plan(0, index, Event::Apply);
    }

    fn apply(&mut self, index: usize, class: usize) {
        let (group, before) =
            (self.nodes[index].replicas[class].group, self.nodes[index].replicas[class].machine.applied);
        // One more step answers the reads that a state transfer has served.
        for _ in 0..=self.nodes[index].replicas[class].decided.len() {
            for effect in self.nodes[index].replicas[class].apply(1) {
                match effect {
                    Effect::Applied(_) => self.check_state(index, class),
                    Effect::Written { sequence, .. } => self.answer(index, (class, WRITE), sequence),
                    Effect::Read { id } => self.answer(index, (class, READ), id),
                    Effect::Digested { slot, digest, keep } => {
                        self.nodes[index].shard.digested(self.now, Digested { group, slot, digest });
                        let micros = self.prng.below(self.shape.snapshot_micros_max);
                        keep.into_iter()
                            .for_each(|snapshot| self.plan(micros, index, Event::Snapshotted(snapshot)));
                    }
                }
            }
        }
        let applied = self.nodes[index].replicas[class].machine.applied;
        if before < applied {
            self.nodes[index].shard.applied(self.now, group, applied, 0, None);
        }
    }

    fn check_state(&mut self, index: usize, class: usize) {
        let node = &self.nodes[index];
        if self.shape.is_correct(node.region) {
            let Machine { applied, chain, .. } = node.replicas[class].machine;
            let states = &mut self.groups.entry(node.replicas[class].group).or_default().1;
            let is_equal = *states.entry(applied).or_insert(chain) == chain;
            hold!(SAFETY, is_equal, "node {} has another state at slot {applied}", node.id);
        }
    }

    /// A client gets its reply from the present state, unless it has given up.
    fn answer(&mut self, index: usize, (class, kind): (usize, usize), id: u64) {
        let node = &mut self.nodes[index];
        let (replica, client) = (&node.replicas[class], &mut node.clients[class][kind]);
        let Some((began, invoked)) = client.open.remove(&id).filter(|_| self.shape.is_correct(node.region))
        else {
            return;
        };
        (client.answered, client.served_from) = (client.answered + 1, client.served_from.max(began));
        let linearizability = &mut self.groups.entry(replica.group).or_default().0;
        if kind == WRITE {
            linearizability.wrote(invoked, replica.machine.applied);
            self.latencies[class].push(self.now.since(began));
        } else {
            linearizability.read(invoked, replica.machine.applied);
        }
    }

    /// Ends a node's burst.
    pub fn settle(&mut self, index: usize) {
        let (stamp, mut effects) = (self.stamp(), Effects::default());
        self.nodes[index].shard.settle(self.now, stamp, &mut effects);
        if self.shape.is_correct(self.nodes[index].region) {
            self.check(index, &effects);
        }
        for Outgoing { to, group, message } in effects.outgoing.drain(..) {
            self.send(index, to, group, message);
        }
        self.write(index, std::mem::take(&mut effects.records));
        self.carry_out(index, effects);
        let node = &mut self.nodes[index];
        let due = node.shard.deadline().map(|at| at.max(self.now.after(Duration::from_micros(10))));
        if let Some(at) = due.filter(|at| node.wake_at.is_none_or(|planned| *at < planned)) {
            node.wake_at = Some(at);
            self.plan_at(at, index, Event::Wake);
        }
    }

    fn check(&mut self, index: usize, effects: &Effects) {
        let node = &self.nodes[index];
        if self.planned.is_multiple_of(CHECK_EVERY) {
            node.shard.check();
        }
        for fault in &effects.faults {
            let is_faulty = !self.shape.is_correct(self.shape.region_of(NodeId(fault.peer.0.max(1))));
            hold!(ACCUSATION, is_faulty, "node {} reports {fault:?}", node.id);
        }
        for Outgoing { to, message, .. } in &effects.outgoing {
            let is_local = self.shape.region_of(*to) == node.region;
            match message {
                Message::Pbft(message) if !is_local => self.consistency.sent(node.region, message),
                Message::Raft(wire::raft::Message::Piece { .. }) => self.reached.regional_snapshots += 1,
                _ => (),
            }
            let is_overlays = matches!(message, Message::Pbft(_));
            hold!(ISOLATION, is_local || is_overlays, "node {} sends {message:?} to node {to}", node.id);
        }
        self.reached.log_reads +=
            effects.fetches.iter().filter(|fetch| fetch.group == GROUP_ONE).count() as u64;
        let (core, represents) = (node.core(), node.core().overlay().is_some());
        if let Some(overlay) = core.overlay().filter(|_| !node.represents) {
            self.reached.takeovers += 1;
            let is_behind = overlay.executed() < core.commit().max(overlay.low_watermark());
            self.reached.takeovers_from_behind += u64::from(is_behind);
        }
        self.nodes[index].represents = represents;
    }

    /// Both groups share one log, whose writes finish in order.
    fn write(&mut self, index: usize, records: Vec<(Ticket, Record)>) {
        let Some(&(last, _)) = records.last() else { return };
        let is_global = |(_, record): &(Ticket, Record)| matches!(record, Record::Vote { group, .. } | Record::Entry { group, .. } | Record::Floor { group, .. } if *group == GROUP_ONE);
        let (global, regional) = records.into_iter().partition(is_global);
        let node = &mut self.nodes[index];
        node.replicas[GLOBAL].disk.write(global);
        node.replicas[REGIONAL].disk.write(regional);
        let micros =
            if self.prng.chance(self.unreliable, 1000) { 40_000 } else { 200 + self.prng.below(400) };
        node.written_at = node.written_at.max(self.now.after(Duration::from_micros(micros)));
        self.plan_at(self.nodes[index].written_at, index, Event::Written(last));
    }

    fn carry_out(&mut self, index: usize, mut effects: Effects) {
        let class_of = |group: GroupId| if group == GROUP_ONE { GLOBAL } else { REGIONAL };
        let node = &mut self.nodes[index];
        for (group, answer) in drain_selected(&mut effects.answers) {
            match answer {
                Answer::WriteFailed { sequence, .. } => {
                    node.clients[class_of(group)][WRITE].open.remove(&sequence)
                }
                Answer::ReadFailed { id, .. } => node.clients[class_of(group)][READ].open.remove(&id),
                _ => None,
            };
        }
        let must_apply = !effects.decided.is_empty() && !std::mem::replace(&mut node.is_applying, true);
        for decided in effects.decided {
            if let Decided::Commit { group, .. }
            | Decided::Digest { group, .. }
            | Decided::Read { group, .. } = decided
            {
                node.replicas[class_of(group)].decided.push_back(decided);
            }
        }
        if must_apply {
            let micros = if self.prng.chance(self.unreliable, 1000) { 300_000 } else { 50 };
            self.plan(micros, index, Event::Apply);
        }
        for LogFetch { job, group, from, count, bytes } in effects.fetches {
            let found = self.nodes[index].replicas[class_of(group)].disk.entries(from, count, bytes);
            self.plan(300, index, Event::Fetched { group, job, found });
        }
        effects.keeps.into_iter().for_each(|keep| self.keep(index, keep));
    }

    /// Only the global group has snapshots here.
    fn keep(&mut self, index: usize, keep: Keep) {
        let replica = &mut self.nodes[index].replicas[GLOBAL];
        let event = match keep {
            Keep::Range { id, offset, total, body, certified } => {
                match replica.gather(id, (offset, total, body.bytes()), &certified) {
                    Brought::Nothing => return,
                    Brought::Wanted(ranges) => Event::Wanted(id, ranges),
                    Brought::Poisoned => Event::Poisoned(id),
                    Brought::Whole(snapshot) => Event::Installed(snapshot),
                }
            }
            Keep::FetchRange { job, group, slot, ranges, offset, bytes } => Event::Fetched {
                group,
                job,
                found: replica.disk.range_piece(slot, ranges.bytes(), offset, bytes),
            },
            other => unreachable!("a hierarchical group does not ask for {other:?}"),
        };
        self.plan(1000, index, event);
    }
}

//! Level 1 of the simulator: many nodes with real shards and protocol cores, and modelled disks and stores,
//! under random faults. `World::run` executes one run: it injects faults, heals the cluster, and then
//! requires progress and equal states.
//!
//! - This file: the events that reach a node.
//! - `node`, `wal`, `group`: the state of nodes, of their shards' logs, and of groups. One group on one shard
//!   is the special case.
//! - `turn`: the effects of a shard's output.
//! - `catalog`, `links`: the catalog and the link states, which only a run with several groups has.
//! - `members`: the operator, who changes the members and keys of a Byzantine-tolerant group.
//! - `joint`: the same for a Raft or Paxos group.
//! - `faults`: fault injection.
//! - `byzantine`: the behaviour of Byzantine nodes.
//! - `big_mac`: the behaviour of a Byzantine client.
//! - `clients`: the requests sent to the nodes.
//! - `healing`, `quiescence`: what must hold once the faults stop.

mod big_mac;
pub mod byzantine;
mod catalog;
mod clients;
mod clock;
mod event_queue;
mod faults;
mod group;
mod healing;
mod joint;
mod links;
mod members;
mod node;
mod quiescence;
mod read_modes;
mod trace;
mod turn;
mod wal;

use super::adversary::{Adversary, LeaderDelayer};
use super::asynchronous::{self, Asynchronous, Strategy};
use super::check::Checks;
use super::coverage::{Coverage, Reached};
use super::machine::Machine;
use super::network::Network;
use super::options::{Fault, Options};
use super::swarm::Swarm;
use super::{host, violation};
use crate::byzantine::Attack;
use crate::host::disk::Snapshot;
use catalog::Layout;
use clock::Clock;
use event_queue::EventQueue;
use group::{FIRST, Group, ReplicaIndex};
use node::Node;
use quorate_consensus::{Fetched, ProtocolExt};
use quorate_core::base::{Body, GROUP_ONE, Instant, JobId, NodeId, NodeSet, Prng, Ticket};
use quorate_core::wire::hop::{Opened, SnapshotId};
use quorate_replica::replica::Effects;
use std::ops::Range;
use std::time::Duration;
use trace::Trace;

/// With several groups, an event happens at least this often.
const TICK_US_MAX: u64 = 50_000;

#[allow(
    clippy::large_enum_variant,
    reason = "most events are deliveries, which would each need an allocation"
)]
/// An input of a node. `Apply` lets a store apply decided entries, `Fetched` completes a read from disk,
/// `Lost` reports that messages to a peer may be lost, and `Wake` is a shard's timer.
enum Event {
    Deliver {
        from: usize,
        opened: Opened,
    },
    /// A write has finished.
    Written {
        ticket: Ticket,
    },
    Apply,
    Fetched {
        job: JobId,
        found: Fetched,
    },
    /// A snapshot of the node's own store becomes durable.
    Snapshotted {
        snapshot: Snapshot,
    },
    /// A leader's snapshot becomes durable.
    Installed {
        snapshot: Snapshot,
    },
    /// A transferred state does not match its certified digest.
    Poisoned {
        id: SnapshotId,
    },
    /// The transfer of a certified state needs these ranges next.
    Wanted {
        id: SnapshotId,
        ranges: Body,
    },
    Lost {
        peer: NodeId,
    },
    /// The shard checks whether its link to a peer works.
    Link {
        peer: NodeId,
    },
    /// The shard learns a version of the catalog.
    Learn {
        catalog: u64,
    },
    /// Time passes although all groups are idle.
    Tick,
    /// The adversary must release a held message.
    Release,
    Wake,
    /// The replica's turn ends.
    Turn,
    /// A pause is over.
    Resume,
    Restart,
    Crash,
    /// The network splits or heals, and will do so `left` more times.
    Flap {
        left: u64,
    },
}

/// An event scheduled at a node. Except for restarts and messages, it applies only to the given incarnation.
struct Planned {
    node: usize,
    shard: usize,
    /// The group, if the event is for one replica.
    group: Option<usize>,
    incarnation: u64,
    event: Event,
}

/// The result of a run.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Outcome {
    /// Hash of everything that happened, in order.
    pub transcript: u64,
    /// The number of events.
    pub events: u64,
    /// The simulated duration.
    pub simulated: Duration,
    /// Slots committed.
    pub committed: u64,
    /// Writes acknowledged to clients.
    pub acknowledged: u64,
    /// The nodes that have acknowledged a client's write in their current incarnation.
    pub served: NodeSet,
    /// Reads answered.
    pub reads: u64,
    /// The Byzantine nodes that a correct node has accused.
    pub accused: NodeSet,
    /// The Byzantine nodes against which a correct node has proof.
    pub proven_faulty: NodeSet,
    /// The highest term or view that a correct node has reached.
    pub term: u64,
    /// The total number of node starts.
    pub starts: u64,
    /// The situations that the run reached.
    pub coverage: Coverage,
}

/// The result of a run against an adversary. Healing requires progress and splits the network once more, so
/// the effect of an attack is recorded before healing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AttackOutcome {
    /// The outcome at the moment when healing began.
    pub besieged: Outcome,
    /// The outcome at the end of the run.
    pub healed: Outcome,
}

/// One random stream per purpose, so that removing a fault leaves the run unchanged for as long as possible.
struct Dice {
    /// For faults.
    harm: Prng,
    network: Prng,
    clients: Prng,
    /// For the durations of writes and other work.
    times: Prng,
    /// For the seeds of protocol cores.
    seeds: Prng,
}

/// A simulated cluster of shards, with its network, adversary and event queue.
pub struct World {
    now: Instant,
    dice: Dice,
    swarm: Swarm,
    /// `None` in a run with one group.
    layout: Option<Layout>,
    nodes: Vec<Node>,
    /// By id, from 1.
    groups: Vec<Group>,
    /// By shard. Each shard has its own links, and a network split cuts all shards alike.
    networks: Vec<Network>,
    event_queue: EventQueue<Planned>,
    /// A reused buffer for the output of a turn.
    effects: Effects,
    events: u64,
    /// A hash of everything that has happened.
    transcript: u64,
    accused: NodeSet,
    /// The time of the last planned `Event::Release`.
    release_at: Instant,
    operator: members::Operator,
    /// The number of batches that the Byzantine client has created.
    big_macs: u64,
    /// `None` if all reads are linearizable.
    read_modes: Option<read_modes::ReadModes>,
    trace: Option<Trace>,
}

impl World {
    /// Runs `options.events` events under the faults drawn from `seed`, then heals the cluster. Panics if a
    /// property is violated.
    pub(crate) fn run(seed: u64, options: &Options) -> Outcome {
        World::new(seed, options).play(options).healed
    }

    /// Like `run`, but passes a trace line for each input and effect to `line`.
    pub(crate) fn run_traced(seed: u64, options: &Options, line: impl FnMut(&str) + 'static) -> Outcome {
        let mut world = World::new(seed, options);
        world.trace = Some(Trace::new(line));
        world.play(options).healed
    }

    /// Like `run`, but `adversary` decides what happens to messages.
    pub fn run_against(seed: u64, options: &Options, adversary: Box<dyn Adversary>) -> AttackOutcome {
        let mut world = World::new(seed, options);
        world.install_adversary(adversary);
        world.play(options)
    }

    /// Like `run`, but exactly the nodes in `corrupted` are Byzantine.
    pub fn run_among(seed: u64, options: &Options, corrupted: NodeSet, attacks: &[Attack]) -> AttackOutcome {
        let honest = Options { faults: options.faults.without(Fault::Byzantine), ..*options };
        let mut world = World::new(seed, &honest);
        let attackers =
            crate::byzantine::among(Prng::from_seed(seed ^ 7), &world.swarm.common, corrupted, attacks);
        world.install_adversary(Box::new(attackers));
        world.play(options)
    }

    /// A run of HoneyBadger in which these nodes play these attacks, and the scheduler delays messages by up to `delay_max`.
    pub(crate) fn run_scheduled(
        seed: u64,
        options: &Options,
        (corrupted, attacks): (NodeSet, &[Attack]),
        (strategy, delay_max): (Strategy, Duration),
    ) -> AttackOutcome {
        let mut world = World::new(seed, options);
        let adversary = Asynchronous::new(seed, &world.swarm.common, corrupted, attacks);
        world.install_adversary(Box::new(adversary.scheduling(strategy, delay_max)));
        world.play(options)
    }

    fn play(mut self, options: &Options) -> AttackOutcome {
        (0..self.nodes.len()).for_each(|node| self.settle_node(node));
        while self.events < options.events {
            self.tick();
            self.harm();
            self.maybe_change_groups();
            self.maybe_send_request();
        }
        let besieged = self.outcome();
        self.heal();
        AttackOutcome { besieged, healed: self.outcome() }
    }

    /// Creates the cluster for a seed, before its first event.
    fn new(seed: u64, options: &Options) -> World {
        let mut prng = Prng::from_seed(seed);
        let swarm = Swarm::draw(&mut prng, options);
        let stream = |number| Prng::from_seed(seed.rotate_left(17) ^ number);
        let dice = Dice {
            harm: stream(1),
            network: stream(2),
            clients: stream(3),
            times: stream(4),
            seeds: stream(5),
        };
        let layout = options.groups.then(|| Layout::draw(stream(8), options));
        let (count, shards) = (swarm.common.nodes, layout.as_ref().map_or(1, |layout| layout.shards));
        let count = count + if swarm.changes_members { joint::SPARES } else { 0 };
        let mut nodes = Vec::new();
        for index in 0..count {
            let rate = 1000 - swarm.drift_per_mille + prng.below(2 * swarm.drift_per_mille + 1);
            let clock = Clock { rate, offset: prng.below(1 << 40), wall_ms: prng.below(10_000) };
            nodes.push(Node::new(index, clock, shards, &swarm.common));
        }
        let first =
            Group::new(GROUP_ONE, 0, host::members(count), swarm.common.clone(), swarm.snapshot_every);
        let network = Network::new(count + if swarm.reconfigures { members::NEWCOMERS_MAX } else { 0 });
        let leader_delayer = LeaderDelayer::new(stream(6), count);
        let leader_delayer: Option<Box<dyn Adversary>> =
            if swarm.hunt { Some(Box::new(leader_delayer)) } else { None };
        let attackers = crate::byzantine::draw(stream(7), &swarm.common, options);
        let mut world = World {
            now: Instant::ZERO,
            dice,
            swarm,
            layout,
            nodes,
            groups: vec![first],
            networks: vec![network; shards],
            event_queue: EventQueue::new(),
            effects: Effects::default(),
            events: 0,
            transcript: seed,
            accused: NodeSet::default(),
            release_at: Instant::ZERO,
            operator: members::Operator::default(),
            big_macs: 0,
            read_modes: None,
            trace: None,
        };
        if world.swarm.changes_members {
            world.prepare_spares();
        }
        world.draw_groups();
        (0..count).for_each(|node| world.boot(node, prng.next_u64()));
        let asynchronous = asynchronous::draw(stream(7), &world.swarm.common, options);
        if let Some(adversary) =
            attackers.map(|attackers| Box::new(attackers) as _).or(asynchronous).or(leader_delayer)
        {
            world.install_adversary(adversary);
        }
        if options.groups {
            world.plan(Instant::ZERO, 0, Event::Tick);
        }
        world
    }

    fn outcome(&self) -> Outcome {
        let sum = |count: fn(&Checks) -> u64| self.groups.iter().map(|group| count(&group.checks)).sum();
        let mut coverage = Coverage::default();
        self.groups.iter().for_each(|group| coverage.add(&group.checks.coverage));
        let terms = self.correct().filter_map(|place| Some(self.engine(place)?.standing().term));
        Outcome {
            transcript: self.transcript,
            events: self.events,
            simulated: self.now.since(Instant::ZERO),
            committed: sum(|checks| checks.state_machine_safety.reference().applied.0),
            acknowledged: sum(|checks| checks.exactly_once.acknowledged),
            served: self.served().collect(),
            reads: sum(|checks| checks.linearizability.reads),
            accused: self.accused,
            proven_faulty: self.groups[FIRST].checks.proven_faulty(),
            term: terms.max().unwrap_or(0),
            starts: self.nodes.iter().map(|node| node.incarnation).sum(),
            coverage,
        }
    }

    /// Plans an event for a whole node.
    fn plan(&mut self, at: Instant, node: usize, event: Event) {
        self.plan_on(at, node, 0, event);
    }
    /// Plans an event for one shard.
    fn plan_on(&mut self, at: Instant, node: usize, shard: usize, event: Event) {
        self.event_queue
            .plan(at, Planned { node, shard, group: None, incarnation: self.nodes[node].incarnation, event });
    }
    /// Plans an event for one replica.
    fn plan_at(&mut self, at: Instant, ReplicaIndex { group, node, shard, .. }: ReplicaIndex, event: Event) {
        self.event_queue.plan(
            at,
            Planned { node, shard, group: Some(group), incarnation: self.nodes[node].incarnation, event },
        );
    }
    /// Draws a time up to `max` microseconds from now.
    fn after_us(&mut self, max: u64) -> Instant {
        self.now.after(Duration::from_micros(1 + self.dice.times.below(max)))
    }
    /// The node's monotonic clock.
    fn local(&self, node: usize) -> Instant {
        self.nodes[node].clock.local(self.now)
    }
    fn shards(&self) -> Range<usize> {
        0..self.networks.len()
    }
    fn saw(&mut self, what: Reached) {
        self.groups[FIRST].checks.coverage.saw(what);
    }

    /// Processes the next event.
    fn tick(&mut self) {
        let Some((at, planned)) = self.event_queue.next() else {
            // An idle HoneyBadger group has no timer.
            (self.now, self.events) = (self.after_us(TICK_US_MAX), self.events + 1);
            return violation::at(self.events);
        };
        self.now = self.now.max(at);
        self.events += 1;
        violation::at(self.events);
        self.take(planned);
        self.start_new_members();
    }

    /// Handles an event, or queues it if the node is paused or the shard's store is full.
    fn take(&mut self, planned: Planned) {
        let Planned { node, shard, group, ref event, .. } = planned;
        let is_outside = matches!(
            event,
            Event::Restart | Event::Crash | Event::Resume | Event::Flap { .. } | Event::Tick | Event::Release
        );
        // Do not queue a snapshot's completion if the store waits for it, because only that event lets the
        // store free space.
        let is_awaited = matches!(event, Event::Snapshotted { .. })
            && group
                .and_then(|group| self.place(group, node))
                .is_some_and(|place| self.waits_for_snapshot(place));
        let needs_space = !(is_outside || is_awaited || matches!(event, Event::Apply | Event::Turn));
        let is_held = self.nodes[node].is_paused && !is_outside;
        if is_held {
            self.nodes[node].shards[shard].inbox.push_back(planned);
        } else if needs_space && self.is_full(node, shard) {
            self.saw(Reached::Stalled);
            self.nodes[node].shards[shard].inbox.push_back(planned);
        } else {
            self.dispatch(planned);
        }
    }

    /// Whether a shard's queue of decided entries is full. Its groups share that queue.
    fn is_full(&self, node: usize, shard: usize) -> bool {
        let places = (0..self.groups.len()).filter_map(|group| self.place_on(group, node, shard));
        self.swarm.decided_max <= places.map(|place| self.replica(place).decided.len()).sum()
    }

    /// Retries the queued events in order, because the shard may have space again.
    fn retry_inbox(&mut self, node: usize, shard: usize) {
        for planned in std::mem::take(&mut self.nodes[node].shards[shard].inbox) {
            self.take(planned);
        }
    }

    fn dispatch(&mut self, Planned { node, shard, group, incarnation, event }: Planned) {
        if let Event::Deliver { from, .. } = event {
            self.networks[shard].arrive(from, node);
        }
        let host = &self.nodes[node];
        let applies = match event {
            Event::Restart => !host.is_up && !host.stays_down && host.down_until <= self.now,
            Event::Deliver { .. } => host.is_up,
            Event::Flap { .. } | Event::Tick | Event::Release => true,
            _ => host.is_up && host.incarnation == incarnation,
        };
        if !applies {
            return;
        }
        if let Some(trace) = self.tracing(node, shard, group) {
            trace.happens(&event);
        }
        match (event, group.and_then(|group| self.place(group, node))) {
            (Event::Restart, _) => self.restart(node),
            (Event::Crash, _) => self.crash(node),
            (Event::Resume, _) => self.resume(node),
            (Event::Flap { left }, _) => self.flap(left),
            (Event::Release, _) => self.release(),
            (Event::Turn, _) => self.settle(node, shard),
            (Event::Tick, _) => {
                let at = self.after_us(TICK_US_MAX);
                self.plan(at, node, Event::Tick);
            }
            (Event::Apply, Some(place)) => {
                self.apply(place);
                self.touch(node, shard);
                self.retry_inbox(node, shard);
            }
            (event, Some(place)) => self.handle_replica_event(place, event),
            (event, None) => self.handle_shard_event(node, shard, event),
        }
    }

    /// Handles an event that concerns a whole shard.
    fn handle_shard_event(&mut self, node: usize, shard: usize, event: Event) {
        let now = self.local(node);
        let hosted = &mut self.nodes[node].shards[shard];
        match event {
            Event::Written { ticket } => {
                let Some(watermark) = hosted.wal.finish(ticket) else { return };
                hosted.shard.durable(now, watermark);
                for group in 0..self.groups.len() {
                    if let Some(place) = self.place_on(group, node, shard) {
                        self.replica_mut(place).disk.finish_through(watermark);
                    }
                }
            }
            Event::Lost { peer } => {
                hosted.lost.remove(peer);
                hosted.shard.lost(now, peer);
            }
            Event::Link { peer } => self.check_link(node, shard, peer),
            Event::Learn { catalog } if catalog <= hosted.catalog => return,
            Event::Learn { catalog } => {
                let seed = self.dice.seeds.next_u64();
                self.follow(node, shard, catalog, seed);
            }
            Event::Wake => hosted.wake_at = None,
            _ => unreachable!("no fact for a shard"),
        }
        self.touch(node, shard);
    }

    /// Handles an event that concerns one group of a shard.
    fn handle_replica_event(&mut self, place: ReplicaIndex, event: Event) {
        let (now, timestamp) = (self.local(place.node), self.nodes[place.node].clock.timestamp(self.now));
        let shard = &mut self.nodes[place.node].shards[place.shard].shard;
        let group = &mut self.groups[place.group];
        match event {
            Event::Deliver { opened, .. } => shard.receive(now, timestamp, opened),
            Event::Fetched { job, found } => {
                if matches!(found, Fetched::Entries(_)) {
                    group.checks.coverage.saw(Reached::Fetched);
                }
                shard.fetched(now, group.id, job, found);
            }
            Event::Snapshotted { snapshot } => {
                let (id, bytes) = (snapshot.id, snapshot.bytes.len() as u64);
                group.replicas[place.at].disk.keep_snapshot(snapshot);
                group.stores[place.at].is_snapshotting = false;
                shard.snapshotted(now, id, bytes);
            }
            Event::Installed { snapshot } => self.installed(place, &snapshot),
            Event::Poisoned { id } => shard.poisoned(now, id),
            Event::Wanted { id, ranges } => shard.wanted(now, id, ranges),
            _ => unreachable!("no fact for a replica"),
        }
        self.touch(place.node, place.shard);
    }

    fn installed(&mut self, place: ReplicaIndex, snapshot: &Snapshot) {
        let now = self.local(place.node);
        let replica = self.replica_mut(place);
        replica.install(snapshot);
        let last = replica.machine.last_of(replica.origin());
        let meta = Machine::load(&snapshot.bytes).snapshot_meta();
        self.shard_mut(place).installed(now, snapshot.id, snapshot.bytes.len() as u64, meta, last);
        // These writes took effect through the snapshot, so they get no replies.
        self.store_mut(place).front_end.superseded(last);
        if !self.is_corrupted(place) {
            let Group { checks, replicas, .. } = &mut self.groups[place.group];
            checks.applied(&replicas[place.at], replicas[place.at].machine.applied);
        }
        self.saw(Reached::Installed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::adversary::{MessageFate, Outbound};
    use crate::options::Faults;
    use quorate_core::wire::Message;

    #[test]
    fn a_run_is_a_function_of_its_seed() {
        let options = Options::of(3000);
        let (first, again, other) =
            (World::run(7, &options), World::run(7, &options), World::run(8, &options));
        assert_eq!(first, again);
        assert_ne!(first.transcript, other.transcript);
        assert!(0 < first.committed);
        let traced = World::run_traced(7, &options, |_| ());
        assert_eq!(traced, first, "tracing does not change the run");
    }

    #[test]
    fn a_run_with_several_groups_is_a_function_of_its_seed() {
        let options = Options { groups: true, ..Options::of(2000) };
        let first = World::run(7, &options);
        assert_eq!(World::run_traced(7, &options, |_| ()), first);
        assert_ne!(first.transcript, World::run(7, &Options::of(2000)).transcript);
    }

    #[test]
    fn without_faults_each_node_starts_once() {
        let options = Options { faults: Faults::NONE, nodes: Some(3), ..Options::of(3000) };
        let outcome = World::run(1, &options);
        assert_eq!(outcome.starts, 3);
        assert!(0 < outcome.acknowledged + outcome.reads, "{outcome:?}");
    }

    /// Drops all messages from one node.
    struct Mute(NodeId);
    impl Adversary for Mute {
        fn corrupted(&self) -> NodeSet {
            [self.0].into_iter().collect()
        }
        fn instead(&mut self, _: Instant, _: Outbound, _: &mut Vec<Outbound>) {}
        fn fate(&mut self, _: Instant, from: NodeId, _: NodeId, _: &Message) -> MessageFate {
            assert_ne!(from, self.0, "the network hook never sees a corrupted node's messages");
            MessageFate::Pass
        }
    }

    #[test]
    fn an_adversary_controls_the_messages_of_corrupted_nodes() {
        let options = Options { faults: Faults::NONE, nodes: Some(3), ..Options::of(3000) };
        let mut world = World::new(1, &options);
        world.install_adversary(Box::new(Mute(NodeId(1))));
        (0..3).for_each(|node| world.settle_node(node));
        while world.events < 3000 {
            world.tick();
            world.maybe_send_request();
        }
        let stores = &world.groups[FIRST].stores;
        assert!(!stores[0].leads, "nobody hears it");
        assert!(stores[1..].iter().any(|store| store.leads));
    }
}

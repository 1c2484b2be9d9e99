//! The harness for the tests of eventually consistent groups. It connects stores through their protocol
//! cores, with a simulated network and clock. The simulator covers whole nodes.

use crate::commands::state::crdt::Statistics;
mod expiry;
mod members;
mod merging;

use crate::{HashKey, Keyspace, Options, Replies, Store};
use quorate_consensus::bft::Quorum;
use quorate_consensus::merging::{Hosts, Service, TimeBounds};
use quorate_consensus::registry::{Recovery, Settings};
use quorate_consensus::{Engine, Input, Outbox, Protocol, ProtocolExt, ProtocolKind, Startup, Target, pbft};
use quorate_core::base::{Body, GroupId, Instant, NodeId, NodeSet, Origin, Stamp, level};
use quorate_core::crypto::{Keyring, SigningKey};
use quorate_core::machine::Applier;
use quorate_core::wire::crdt::Packets;
use quorate_core::wire::hop::SnapshotId;
use quorate_core::wire::{Batch, Message};
use quorate_resp::{Op, batch};
use std::borrow::Borrow;
use std::collections::BTreeMap;
use std::time::Duration;

const GROUP: GroupId = GroupId(2);
const STEP_MS: u64 = 20;
/// The wall clock at the start.
const START_MS: u64 = 1_000_000;

struct Node {
    core: Engine,
    out: Outbox,
    store: Store,
    /// The packets that the store has produced for its core.
    packets: Packets,
    /// The membership as this node knows it.
    hosts: Hosts,
    origin: Origin,
    sequence: u64,
    replies: Replies,
    /// How far this node's wall clock is ahead of the true time.
    skew_ms: i64,
}

struct Group {
    nodes: BTreeMap<u8, Node>,
    /// The newest membership. A node learns it only through `tell`.
    hosts: Hosts,
    /// The side of a network split that each node is on, by node id. Only nodes on the same side have a link.
    sides: [u8; 8],
    /// The messages in flight, each after its sender and receiver.
    mail: Vec<(u8, u8, Message)>,
    now: Instant,
    level: u64,
    bucket_bits: u32,
}

fn set(nodes: &[u8]) -> NodeSet {
    nodes.iter().copied().map(NodeId).collect()
}

/// Encodes commands that are separated by `; `.
fn encode(commands: &str) -> Vec<u8> {
    let mut body = Vec::new();
    for mut argv in commands.split("; ").map(|command| command.split(' ')) {
        let name = argv.next().unwrap();
        let op = Op::ALL.iter().find(|op| op.name() == name).unwrap();
        batch::write(&mut body, *op, 0, argv.map(str::as_bytes));
    }
    body
}

/// The lines of RESP replies without the lengths, separated by spaces. Null is `nil`.
fn render(replies: &Replies) -> String {
    let text = String::from_utf8_lossy(&replies.bytes);
    let lines = text.split_terminator("\r\n").map(|line| if line == "$-1" { "nil" } else { line });
    let lines = lines.filter(|line| !line.starts_with(['$', '*']));
    lines.map(|line| line.trim_start_matches([':', '+'])).collect::<Vec<_>>().join(" ")
}

fn settings() -> Settings {
    Settings {
        quorum: Quorum::most(1),
        is_durable: true,
        memory_mib_max: 0,
        clock_skew_max: Duration::ZERO,
        snapshot_chunk_bytes: 128 << 10,
        verify: false,
        fast_reads: false,
        client_macs: false,
        regions: Vec::new(),
        paxos_alpha: None,
        leader_offset: None,
        raft: Default::default(),
        pbft: pbft::Settings {
            sign_pre_prepares: false,
            collect_from: 0,
            fast_path: false,
            request_timeout: Duration::ZERO,
            new_view_bytes_max: 0,
            post_quantum: false,
            sizes: None,
        },
    }
}

impl Node {
    fn step(&mut self, now: Instant, input: Input<Message>) {
        self.core.step(now, input, &mut self.out);
    }
    fn clock(&self, now: Instant) -> Stamp {
        Stamp((START_MS + now.millis()).saturating_add_signed(self.skew_ms))
    }
    fn propose(&mut self, now: Instant, batch: Batch) {
        self.step(now, Input::Propose { batch, clock: self.clock(now) });
    }

    /// Makes the log durable and applies it.
    fn apply(&mut self, now: Instant) {
        self.core.settle(now, &mut self.out);
        self.step(now, Input::Durable { ticket: self.out.last_ticket() });
        self.core.settle(now, &mut self.out);
        for commit in self.out.commits.drain(..) {
            self.store.apply(&commit.entry, Some(&mut self.replies));
        }
        for packet in self.packets.take() {
            self.step(now, Input::Receive { from: self.origin.node, message: packet.into() });
        }
        self.step(now, Input::Applied { slot: self.store.applied() });
        self.core.settle(now, &mut self.out);
        self.core.check();
        assert_eq!(self.out.faults, []);
    }
}

impl Group {
    fn new(size: u8) -> Group {
        Group::with(size, level::NEWEST, 4)
    }
    fn with(size: u8, level: u64, bucket_bits: u32) -> Group {
        let (hosts, now) = (Hosts::initial((1..=size).map(NodeId).collect()), Instant::ZERO);
        let mut group =
            Group { nodes: BTreeMap::new(), hosts, sides: [0; 8], mail: Vec::new(), now, level, bucket_bits };
        (1..=size).for_each(|id| group.start(id));
        group.run(500);
        group
    }

    fn node(&mut self, id: u8) -> &mut Node {
        self.nodes.get_mut(&id).unwrap()
    }
    fn ids(&self) -> Vec<u8> {
        self.nodes.keys().copied().collect()
    }
    fn statistics(&self, id: u8) -> Statistics {
        let applier: &Applier<Keyspace> = self.nodes[&id].store.borrow();
        applier.machine().merge_statistics().unwrap()
    }

    /// Starts an empty replica, or restarts a running one from a snapshot.
    fn start(&mut self, id: u8) {
        let (me, packets, mut snapshot) = (NodeId(id), Packets::default(), SnapshotId::default());
        let options = Options { group: GROUP, key: HashKey([7; 16]), bucket_bits: self.bucket_bits };
        let mut store = Store::new(options).starting_at(self.level, set(&[id])).merging(packets.clone());
        let (mut hosts, mut boot, mut skew_ms) = (self.hosts.clone(), 1, 0);
        if let Some(mut old) = self.nodes.remove(&id) {
            (hosts, boot, skew_ms) = (old.hosts, old.origin.boot + 1, old.skew_ms);
            snapshot = old.store.begin_snapshot();
            while !old.store.snapshot_step(usize::MAX) {}
            let mut loading = store.loading(snapshot);
            std::iter::from_fn(|| old.store.snapshot_chunk()).for_each(|chunk| loading.feed(&chunk).unwrap());
            store.replace(loading).unwrap();
        }
        let startup = Startup {
            cluster: Default::default(),
            group: GROUP,
            me,
            generation: hosts.replicas.iter().find(|(position, _)| *position == me).unwrap().1,
            members: hosts.current,
            boot,
            now: self.now,
            snapshot,
            snapshot_members: Default::default(),
            snapshot_sessions: Vec::new(),
            certificates: Vec::new(),
            keys: Keyring::new(SigningKey::from_entropy([1; 32]), []),
            seed: &mut || self.now.0,
        };
        let mut core = Recovery::new(ProtocolKind::Eventual, settings()).finish(startup).unwrap();
        core.set_hosts(hosts.clone());
        let (origin, (out, replies)) = (Origin { node: me, lane: 0, boot }, Default::default());
        self.nodes
            .insert(id, Node { core, out, store, packets, hosts, origin, sequence: 0, replies, skew_ms });
    }

    /// Lets `millis` pass, with one turn of each node for every `STEP_MS`.
    fn run(&mut self, millis: u64) {
        for _ in 0..millis.div_ceil(STEP_MS) {
            self.now = self.now.after(Duration::from_millis(STEP_MS));
            self.ids().into_iter().for_each(|id| self.turn(id));
        }
    }

    /// Gives a node its clock, links and messages, applies its log, and sends its messages.
    fn turn(&mut self, id: u8) {
        let side = |id: u8| self.sides[usize::from(id)];
        let linked: NodeSet = self
            .ids()
            .into_iter()
            .filter(|peer| *peer != id && side(*peer) == side(id))
            .map(NodeId)
            .collect();
        let (now, node) = (self.now, self.nodes.get_mut(&id).unwrap());
        // Only a node with a correct clock gets time bounds. A real node keeps a wrong clock only while it
        // hears from too few others to get any.
        let right = TimeBounds { earliest: node.clock(now), latest: node.clock(now) };
        node.core.set_time_bounds((node.skew_ms == 0).then_some(right));
        node.step(now, Input::Clock { clock: node.clock(now) });
        node.step(now, Input::Links { linked });
        for (from, _, message) in self.mail.extract_if(.., |(_, to, _)| *to == id) {
            node.step(now, Input::Receive { from: NodeId(from), message });
        }
        node.step(now, Input::Timeout);
        if node.store.next_deadline().is_some_and(|due| due <= node.clock(now)) {
            node.propose(now, Batch::default());
        }
        node.apply(now);
        for send in node.out.sends.drain(..) {
            let to = if let Target::One(to) = send.to { set(&[to.0]) } else { node.hosts.positions() };
            self.mail.extend(to.and(linked).iter().map(|to| (id, to.0, send.message.clone())));
        }
    }

    /// Whether the node runs and accepts client commands.
    fn serves(&self, id: u8) -> bool {
        self.nodes.get(&id).is_some_and(|node| node.core.service() == Service::Local)
    }

    /// Runs a batch at a node, and returns its replies.
    fn call(&mut self, id: u8, commands: &str) -> String {
        self.call_encoded(id, encode(commands))
    }

    fn call_encoded(&mut self, id: u8, batch: Vec<u8>) -> String {
        let (now, node) = (self.now, self.node(id));
        (node.sequence, node.replies) = (node.sequence + 1, Replies::default());
        let (origin, sequence, body) = (node.origin, node.sequence, Body::new(batch.into()));
        node.propose(now, Batch { origin, sequence, min_pending: sequence, body, ..Batch::default() });
        self.run(2 * STEP_MS);
        render(&self.node(id).replies)
    }

    fn read(&mut self, id: u8, commands: &str) -> String {
        let mut replies = Replies::default();
        self.node(id).store.read(&encode(commands), &mut replies);
        render(&replies)
    }

    /// Reads at every node, asserts that the replies are equal, and returns them.
    fn agreed(&mut self, commands: &str) -> String {
        let replies: Vec<String> = self.ids().into_iter().map(|id| self.read(id, commands)).collect();
        assert!(replies.iter().all(|reply| *reply == replies[0]), "{commands}: {replies:?}");
        replies[0].clone()
    }

    fn isolate_all(&mut self) {
        self.sides = std::array::from_fn(|id| id as u8);
    }

    /// Links all nodes, and runs until they are quiescent.
    fn converge(&mut self) {
        self.sides.fill(0);
        let is_quiescent = |_| {
            self.run(100);
            self.mail.iter().all(|(_, to, _)| !self.nodes.contains_key(to))
                && self.nodes.values().all(|node| node.core.is_quiescent())
        };
        assert!((0..300).any(is_quiescent), "the group stays busy");
    }

    /// Converges, and asserts that no node stores more than its version vector.
    fn assert_empty(&mut self) {
        self.converge();
        for (id, Node { store, .. }) in &self.nodes {
            store.check();
            assert!(store.is_empty() && store.memory() <= 256, "node {id} keeps {} bytes", store.memory());
        }
    }
}

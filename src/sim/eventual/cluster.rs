//! [`Cluster`]: the real shards, cores and stores of one eventual group, with a simulated network and simulated disks.

use super::history::History;
use crate::host::disk::{Disk, Snapshot};
use crate::host::{Common, members};
use crate::options::ProtocolName;
use quorate_core::base::{Body, GroupId, Instant, NodeId, NodeSet, Origin, Prng, Stamp};
use quorate_core::crypto::{ClusterId, Keyring, SigningKey};
use quorate_core::machine::Applier;
use quorate_core::protocol::registry::{Recovery, Settings};
use quorate_core::protocol::{Engine, ProtocolKind, Startup};
use quorate_core::wire::crdt::Packets;
use quorate_core::wire::hop::{Decided, Demand, LogFetch, Opened, Outgoing};
use quorate_core::wire::{Entry, Message};
use quorate_node::replica::{Effects, Shard, shard};
use quorate_resp::{Op, batch};
use quorate_store::commands::types::crdt::Statistics;
use quorate_store::{Admission, HashKey, Keyspace, Options, Replies, Store};
use std::borrow::Borrow;
use std::collections::VecDeque;
use std::time::Duration;

const GROUP: GroupId = GroupId(2);
/// The time between two turns of a node, in milliseconds.
const STEP_MS: u64 = 5;
/// The wall clock at the start, which leaves room for a slow one.
const EPOCH_MS: u64 = 1_000_000;

/// The faults that apply to every message and node. Chances are in percent.
#[derive(Clone, Copy, Default)]
pub(super) struct Faults {
    pub loss: u64,
    pub duplication: u64,
    pub delay_ms_max: u64,
    /// The chance that a disk, or a store, does nothing in a turn.
    pub stall: u64,
}

/// What a node loses in a crash.
struct Process {
    shard: Shard<Engine>,
    store: Store,
    packets: Packets,
    entries: VecDeque<Entry>,
    origin: Origin,
    sequence: u64,
}

#[derive(Default)]
pub(super) struct Node {
    process: Option<Process>,
    disk: Disk,
    boot: u64,
    /// How far its wall clock is ahead, in milliseconds.
    pub skew_ms: i64,
    pub is_paused: bool,
    /// The replies to its last batch.
    #[cfg(test)]
    pub replies: Option<String>,
}

pub(super) struct Cluster {
    pub prng: Prng,
    pub faults: Faults,
    pub nodes: Vec<Node>,
    /// For each node, those that get nothing of what it sends.
    pub cut: Vec<NodeSet>,
    pub history: History,
    now: Instant,
    settings: Settings,
    options: Options,
    /// When each message arrives, its sender and its receiver.
    mail: Vec<(Instant, usize, usize, Message)>,
}

pub(super) fn id(node: usize) -> NodeId {
    NodeId(node as u8 + 1)
}

/// Encodes commands whose words are separated by spaces.
pub(super) fn encode(commands: &[&str]) -> Vec<u8> {
    let mut body = Vec::new();
    for command in commands {
        let mut words = command.split(' ');
        let name = words.next().unwrap_or_default();
        let op = Op::ALL.iter().find(|op| op.name() == name).unwrap_or_else(|| panic!("no command {name}"));
        batch::write(&mut body, *op, 0, words.map(str::as_bytes));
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

pub(super) fn read(store: &mut Store, command: &str) -> String {
    let mut replies = Replies::default();
    store.read(&encode(&[command]), &mut replies);
    render(&replies)
}

impl Cluster {
    /// `chunk_bytes` bounds the answers of a repair.
    pub fn new(size: usize, seed: u64, bucket_bits: u32, chunk_bytes: usize) -> Cluster {
        let common = Common::new(size, ProtocolName::Raft);
        let mut cluster = Cluster {
            prng: Prng::from_seed(seed),
            faults: Faults::default(),
            nodes: (0..size).map(|_| Node::default()).collect(),
            cut: vec![NodeSet::default(); size],
            history: History::new(size),
            now: Instant::ZERO,
            settings: Settings {
                snapshot_chunk_bytes: chunk_bytes,
                memory_mib_max: 0,
                ..common.settings(None)
            },
            options: Options { group: GROUP, key: HashKey([7; 16]), bucket_bits },
            mail: Vec::new(),
        };
        (0..size).for_each(|node| cluster.start(node));
        cluster
    }

    pub fn is_up(&self, node: usize) -> bool {
        self.nodes[node].process.is_some()
    }
    pub fn store(&mut self, node: usize) -> &mut Store {
        &mut self.nodes[node].process.as_mut().expect("the node is up").store
    }
    pub fn statistics(&mut self, node: usize) -> Statistics {
        let applier: &Applier<Keyspace> = (*self.store(node)).borrow();
        applier.machine().merge_statistics().expect("the group is eventual")
    }
    /// Whether nothing will happen until a client writes or a key expires.
    pub fn is_quiescent(&self) -> bool {
        let mut processes = self.nodes.iter().flat_map(|node| &node.process);
        self.mail.is_empty() && processes.all(|process| process.shard.awake().len() == 0)
    }

    /// Starts a node from what its disk holds.
    pub fn start(&mut self, index: usize) {
        let (members, me, seed) = (members(self.nodes.len()), id(index), self.prng.next_u64());
        let (node, packets) = (&mut self.nodes[index], Packets::default());
        node.boot += 1;
        let mut store = Store::new(self.options).merging(packets.clone());
        if let Some(Snapshot { id, bytes }) = node.disk.snapshot() {
            let mut loading = store.loading(*id);
            loading.feed(bytes).and_then(|()| store.replace(loading)).expect("the snapshot is intact");
        }
        let mut recovery = Recovery::new(ProtocolKind::Eventual, self.settings.clone());
        let startup = Startup {
            cluster: ClusterId::default(),
            group: GROUP,
            me,
            generation: 0,
            members,
            boot: node.boot,
            now: self.now,
            snapshot: node.disk.snapshot().map(|snapshot| snapshot.id).unwrap_or_default(),
            snapshot_members: Default::default(),
            snapshot_sessions: Vec::new(),
            certificates: Vec::new(),
            keys: Keyring::new(SigningKey::from_entropy([1; 32]), []),
            seed: &mut || seed,
        };
        let replayed = node.disk.records().into_iter().try_for_each(|record| recovery.record(record));
        let engine =
            replayed.and_then(|()| recovery.finish(startup)).expect("the disk loses nothing durable");
        let (route, reads, guards) = Default::default();
        let mut shard =
            Shard::new(shard::Options { me, members, lane: 0, boot: node.boot, route, reads, guards });
        shard.add(GROUP, engine);
        let (origin, entries) = (Origin { node: me, lane: 0, boot: node.boot }, VecDeque::new());
        node.process = Some(Process { shard, store, packets, entries, origin, sequence: 0 });
        self.settle(index);
    }

    /// The node loses power. A prefix of its unfinished writes survives.
    pub fn crash(&mut self, node: usize) {
        let node = &mut self.nodes[node];
        node.process = None;
        node.disk.crash(self.prng.below(node.disk.unfinished() as u64 + 1) as usize);
    }

    /// Takes a snapshot, which is durable at once, and compacts the log.
    pub fn snapshot(&mut self, index: usize) {
        let Node { process: Some(process), disk, .. } = &mut self.nodes[index] else { return };
        let (id, mut bytes) = (process.store.begin_snapshot(), Vec::new());
        while !process.store.snapshot_step(usize::MAX) {}
        std::iter::from_fn(|| process.store.snapshot_chunk()).for_each(|chunk| bytes.extend(chunk));
        process.store.end_snapshot();
        process.shard.snapshotted(self.now, id, bytes.len() as u64);
        disk.compact();
        if 0 < id.slot.0 {
            disk.keep_snapshot(Snapshot { id, bytes: bytes.into() });
        }
    }

    pub fn set_disk_full(&mut self, node: usize, is_full: bool) {
        if let Some(process) = &mut self.nodes[node].process {
            process.shard.room(if is_full { 0 } else { u64::MAX });
        }
    }

    /// Tells each node which links work in both directions.
    pub fn report_links(&mut self) {
        for node in 0..self.nodes.len() {
            let is_cut = |from: usize, to| self.cut[from].contains(id(to));
            let works = |peer: &usize| self.is_up(*peer) && !is_cut(node, *peer) && !is_cut(*peer, node);
            let linked = (0..self.nodes.len()).filter(works).map(id).collect();
            if let Some(process) = &mut self.nodes[node].process {
                process.shard.links(self.now, linked);
            }
        }
    }

    /// Submits a batch of a client, and returns its origin and sequence number.
    pub fn submit(&mut self, node: usize, body: Vec<u8>) -> Option<(Origin, u64)> {
        let process = self.nodes[node].process.as_mut().filter(|process| process.shard.has_room(GROUP))?;
        process.sequence += 1;
        let (sequence, body) = (process.sequence, Body::new(body.into()));
        process.shard.demand(self.now, GROUP, Demand::Write { sequence, body, growth: 0, left: self.now });
        Some((process.origin, sequence))
    }

    /// Lets this many milliseconds pass.
    pub fn run(&mut self, millis: u64) {
        for _ in 0..millis.div_ceil(STEP_MS) {
            self.now = self.now.after(Duration::from_millis(STEP_MS));
            for node in 0..self.nodes.len() {
                if !self.nodes[node].is_paused {
                    self.turn(node);
                }
            }
        }
    }

    fn clock(&self, node: usize) -> Stamp {
        Stamp((EPOCH_MS + self.now.millis()).saturating_add_signed(self.nodes[node].skew_ms))
    }

    fn turn(&mut self, index: usize) {
        let (now, clock) = (self.now, self.clock(index));
        let arrived: Vec<_> = self.mail.extract_if(.., |(at, _, to, _)| *to == index && *at <= now).collect();
        let Node { process: Some(process), disk, .. } = &mut self.nodes[index] else { return };
        for (_, from, _, message) in arrived {
            process.shard.receive(now, clock, Opened::assumed(id(from), GROUP, message));
        }
        if !self.prng.chance(self.faults.stall, 100)
            && let Some(ticket) = disk.finish_all()
        {
            process.shard.durable(now, ticket);
        }
        self.settle(index);
        if self.apply(index) {
            self.settle(index);
        }
    }

    fn settle(&mut self, index: usize) {
        let (now, clock, mut effects) = (self.now, self.clock(index), Effects::default());
        let Node { process: Some(process), disk, .. } = &mut self.nodes[index] else { return };
        process.shard.settle(now, clock, &mut effects);
        if !process.shard.settled().is_empty() {
            process.shard.check();
        }
        assert_eq!(effects.faults, []);
        disk.write(effects.records);
        for LogFetch { job, from, count, bytes, .. } in effects.fetches {
            process.shard.fetched(now, GROUP, job, disk.entries(from, count, bytes));
        }
        for decided in effects.decided {
            if let Decided::Commit { entry, .. } = decided {
                process.entries.push_back(entry);
            }
        }
        for Outgoing { to, message, .. } in effects.outgoing {
            let is_lost = self.cut[index].contains(to) || self.prng.chance(self.faults.loss, 100);
            let copies =
                if is_lost { 0 } else { 1 + usize::from(self.prng.chance(self.faults.duplication, 100)) };
            for message in std::iter::repeat_n(message, copies) {
                let delay = Duration::from_millis(self.prng.below(self.faults.delay_ms_max + 1));
                self.mail.push((now.after(delay), index, usize::from(to.0) - 1, message));
            }
        }
    }

    /// Applies committed entries, as the store agent does. Returns whether there were any.
    fn apply(&mut self, index: usize) -> bool {
        let node = &mut self.nodes[index];
        let Some(Process { shard, store, packets, entries, origin, .. }) = &mut node.process else {
            return false;
        };
        let before = store.applied();
        while !entries.is_empty()
            && !self.prng.chance(self.faults.stall, 100)
            && let Some(entry) = entries.pop_front()
        {
            let mut replies = (entry.origin == *origin).then(Replies::default);
            self.history.before_entry(&entry, store);
            let is_applied = store.apply(&entry, replies.as_mut()) == Admission::Applied;
            self.history.after_entry(index, &entry, is_applied, store);
            #[cfg(test)]
            if let Some(replies) = replies {
                node.replies = Some(render(&replies));
            }
        }
        if before == store.applied() {
            return false;
        }
        for packet in packets.take() {
            self.history.packet(&packet);
            shard.receive(self.now, Stamp::ZERO, Opened::assumed(id(index), GROUP, packet.into()));
        }
        shard.applied(self.now, GROUP, store.applied(), store.memory(), store.next_deadline());
        true
    }
}

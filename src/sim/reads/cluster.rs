//! [`Cluster`]: real shards with drifting clocks, and clients that read in every mode on every node while a scenario injects faults.

use crate::check::Checks;
use crate::check::staleness::Staleness;
use crate::host::{Common, Effect, Host};
use crate::options::ProtocolName;
use bytes::Bytes;
use quorate_core::base::{Body, GROUP_ONE, Instant, NodeId, ReadMode, Slot, Stamp};
use quorate_core::protocol::{Lead, raft};
use quorate_core::wire::Message;
use quorate_core::wire::hop::{Answer, Demand, Failure, LogFetch, Opened, Outgoing};
use quorate_node::replica::Effects;
use std::collections::BTreeMap;
use std::time::Duration;

/// The drift bound that the nodes are configured with. It is large, so that drift matters within one election timeout.
const DRIFT_PERCENT: u8 = 40;
/// The slowest clock that keeps that bound, in percent of the world's rate.
pub(super) const SLOWEST: u64 = 100 - DRIFT_PERCENT as u64;
/// Clients send a round of requests this often, in milliseconds.
const LOAD_EVERY: u64 = 4;

/// One node's clock, state and clients.
#[derive(Default)]
pub(super) struct Node {
    clock: Instant,
    /// Its clock's rate in percent of the world's.
    pub rate: u64,
    pub is_paused: bool,
    sequence: u64,
    read: u64,
    /// The mode of each open read, and the slot that it must see.
    open: BTreeMap<u64, (ReadMode, Slot)>,
    /// Reads that were answered, by `ReadMode::index`.
    pub served: [u64; ReadMode::NAMES.len()],
    /// Reads that were answered in the burst in which they arrived.
    pub at_once: [u64; ReadMode::NAMES.len()],
    pub refused_stale: u64,
}

pub(super) struct Cluster {
    now: Instant,
    common: Common,
    hosts: Vec<Host>,
    pub nodes: Vec<Node>,
    /// The delay from each node to each other in milliseconds; `None` loses everything.
    pub delays: Vec<Vec<Option<u64>>>,
    /// Messages of this kind stay in the network.
    pub holds: fn(&Message) -> bool,
    /// When each message arrives, its sender and its receiver.
    mail: Vec<(Instant, usize, usize, Message)>,
    /// What the clients of each node send.
    pub modes: Vec<ReadMode>,
    pub writes: bool,
    pub sent: u64,
    checks: Checks,
    staleness: Staleness,
}

impl Cluster {
    pub fn new(size: usize, seed: u64) -> Cluster {
        Cluster::running(ProtocolName::Raft, size, seed)
    }
    pub fn running(protocol: ProtocolName, size: usize, seed: u64) -> Cluster {
        // A narrow range lets the next leader appear as early as the promises allow.
        let raft = raft::Options { election_max: Duration::from_millis(180), ..raft::Options::default() };
        let common = Common { raft, ..Common::new(size, protocol) };
        let host = |node| Host::new(node, &common, Instant::ZERO, seed * 64 + node as u64);
        let mut cluster = Cluster {
            now: Instant::ZERO,
            hosts: (0..size).map(host).collect(),
            nodes: (0..size).map(|_| Node { rate: 100, ..Node::default() }).collect(),
            delays: vec![vec![Some(1); size]; size],
            holds: |_| false,
            mail: Vec::new(),
            modes: Vec::new(),
            writes: false,
            sent: 0,
            checks: Checks::of(&common),
            staleness: Staleness::default(),
            common,
        };
        for node in 0..size {
            cluster.hosts[node].shard.allow_leases(Instant::ZERO, DRIFT_PERCENT);
            cluster.settle(node);
        }
        cluster
    }

    /// Runs until some node leads, and returns it.
    pub fn elect(&mut self) -> usize {
        for _ in 0..1000 {
            self.run(10);
            if let Some(leader) = self.leaders().next() {
                return leader;
            }
        }
        panic!("no leader was elected")
    }
    /// The nodes that believe that they lead.
    pub fn leaders(&self) -> impl Iterator<Item = usize> {
        (0..self.hosts.len()).filter(|node| self.hosts[*node].engine().is_leader())
    }
    /// The term of a node, or the short form of its ballot.
    #[cfg(test)]
    pub fn term(&self, node: usize) -> u64 {
        self.hosts[node].engine().standing().term
    }
    /// Loses everything between two nodes, also what is under way.
    pub fn cut(&mut self, a: usize, b: usize) {
        (self.delays[a][b], self.delays[b][a]) = (None, None);
    }
    pub fn isolate(&mut self, node: usize) {
        (0..self.nodes.len()).for_each(|other| self.cut(node, other));
    }
    #[cfg(test)]
    pub fn heal(&mut self) {
        self.delays.iter_mut().for_each(|row| row.fill(Some(1)));
        self.nodes.iter_mut().for_each(|node| node.is_paused = false);
    }
    /// Tells every node that its links are up, which lets the group quiesce.
    #[cfg(test)]
    pub fn allow_quiescence(&mut self) {
        for node in 0..self.nodes.len() {
            self.hosts[node].shard.links(self.nodes[node].clock, crate::host::members(self.common.nodes));
            self.settle(node);
        }
    }
    /// Crashes a node and starts it again at once.
    pub fn restart(&mut self, node: usize) {
        let (host, state) = (&mut self.hosts[node], &mut self.nodes[node]);
        host.crash(0);
        host.start(&self.common, state.clock, self.now.0 + node as u64);
        host.shard.allow_leases(state.clock, DRIFT_PERCENT);
        (state.sequence, state.read, state.is_paused) = (0, 0, false);
        state.open.clear();
        self.settle(node);
    }
    /// Changes a node's election timeout, as adaptation does.
    pub fn set_timeout(&mut self, node: usize, millis: u64) {
        self.hosts[node].shard.set_timeout(GROUP_ONE, Duration::from_millis(millis));
    }
    pub fn transfer(&mut self, from: usize, to: usize) {
        self.hosts[from].shard.transfer(self.nodes[from].clock, GROUP_ONE, Some(NodeId(to as u8 + 1)));
        self.settle(from);
    }

    /// Lets this many milliseconds of the world pass.
    pub fn run(&mut self, millis: u64) {
        for _ in 0..millis {
            self.now = self.now.after(Duration::from_millis(1));
            self.nodes.iter_mut().for_each(|node| node.clock.0 += node.rate * 10_000);
            for node in 0..self.nodes.len() {
                if !self.nodes[node].is_paused {
                    self.turn(node);
                }
            }
        }
    }

    /// Clients come first, as they may when a paused process resumes.
    fn turn(&mut self, node: usize) {
        let now = self.nodes[node].clock;
        if self.now.millis().is_multiple_of(LOAD_EVERY) {
            (0..self.modes.len()).for_each(|index| self.read(node, self.modes[index]));
            self.write(node);
        }
        let mut is_touched = self.hosts[node].shard.deadline().is_some_and(|at| at <= now);
        if let Some(ticket) = self.hosts[node].disk.finish_all() {
            self.hosts[node].shard.durable(now, ticket);
            is_touched = true;
        }
        let (world, holds) = (self.now, self.holds);
        let arrived =
            self.mail.extract_if(.., |(at, _, to, message)| *to == node && *at <= world && !holds(message));
        for (_, from, _, message) in arrived.filter(|(_, from, ..)| self.delays[*from][node].is_some()) {
            let opened = Opened::assumed(NodeId(from as u8 + 1), GROUP_ONE, message);
            self.hosts[node].shard.receive(now, Stamp(world.millis()), opened);
            is_touched = true;
        }
        if is_touched {
            self.settle(node);
        }
    }

    pub fn read(&mut self, node: usize, mode: ReadMode) {
        let (host, state) = (&mut self.hosts[node], &mut self.nodes[node]);
        if !mode.allows_stale() && !host.shard.has_room(GROUP_ONE) {
            return;
        }
        let invoked = match mode {
            ReadMode::Linearizable | ReadMode::Lease => self.checks.linearizability.invoked(),
            ReadMode::Bounded(bound) | ReadMode::Degrade(bound) => self.staleness.invoked(self.now, bound),
            ReadMode::Local => Slot::ZERO,
        };
        state.read += 1;
        state.open.insert(state.read, (mode, invoked));
        host.shard.demand(state.clock, GROUP_ONE, Demand::read(state.read, Bytes::new(), mode));
        let served = state.served[mode.index()];
        self.settle(node);
        self.nodes[node].at_once[mode.index()] += u64::from(served < self.nodes[node].served[mode.index()]);
    }

    fn write(&mut self, node: usize) {
        let (host, state) = (&mut self.hosts[node], &mut self.nodes[node]);
        if !self.writes || !host.engine().is_leader() || !host.shard.has_room(GROUP_ONE) {
            return;
        }
        state.sequence += 1;
        let body = Body::new(self.now.0.to_le_bytes().to_vec().into());
        self.checks.validity.asked(host.origin(), body.digest());
        let demand = Demand::Write { sequence: state.sequence, body, growth: 0, left: state.clock };
        host.shard.demand(state.clock, GROUP_ONE, demand);
        self.settle(node);
    }

    /// Ends a burst. Applying and fetching take no time.
    fn settle(&mut self, node: usize) {
        let (now, mut effects) = (self.nodes[node].clock, Effects::default());
        self.hosts[node].shard.settle(now, Stamp(self.now.millis()), &mut effects);
        self.checks.burst(&self.hosts, node, &effects);
        for Outgoing { to, message, .. } in effects.outgoing {
            let to = usize::from(to.0) - 1;
            self.sent += 1;
            if let Some(delay) = self.delays[node][to] {
                self.mail.push((self.now.after(Duration::from_millis(delay)), node, to, message));
            }
        }
        for answer in effects.answers {
            if let Answer::ReadFailed { id, why } = answer {
                self.nodes[node].open.remove(&id).expect("a read is answered once");
                self.nodes[node].refused_stale += u64::from(why == Failure::Stale);
            }
        }
        let host = &mut self.hosts[node];
        let (before, has_fetched) = (host.machine.applied, !effects.fetches.is_empty());
        host.disk.write(effects.records);
        for LogFetch { job, from, count, bytes, .. } in effects.fetches {
            let found = host.disk.entries(from, count, bytes);
            host.shard.fetched(now, GROUP_ONE, job, found);
        }
        let count = effects.decided.len();
        host.decided.extend(effects.decided);
        let (effects, applied) = (host.apply(count), host.machine.applied);
        effects.iter().for_each(|effect| self.answer(node, effect, applied));
        if before < applied || has_fetched {
            self.hosts[node].shard.applied(now, GROUP_ONE, applied, 0, None);
            self.settle(node);
        }
    }

    fn answer(&mut self, node: usize, effect: &Effect, applied: Slot) {
        let linearizability = &mut self.checks.linearizability;
        match *effect {
            Effect::Written { slot, .. } => {
                linearizability.wrote(Slot::ZERO, slot);
                self.staleness.show(self.now, slot);
            }
            Effect::Read { id } => {
                let (mode, invoked) = self.nodes[node].open.remove(&id).expect("a read is answered once");
                if mode.allows_stale() {
                    self.staleness.read(invoked, applied);
                }
                linearizability.read(invoked, applied);
                self.staleness.show(self.now, applied);
                self.nodes[node].served[mode.index()] += 1;
            }
            Effect::Applied(_) | Effect::Digested { .. } => (),
        }
    }
}

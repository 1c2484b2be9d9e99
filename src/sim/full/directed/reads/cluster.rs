//! [`Cluster`]: a world whose clients read group 1 in the chosen modes on every node, and write at its leaders.

use crate::full::World;
use crate::full::counters::Answers;
use crate::full::world::MS;
use crate::options::ProtocolName;
use quorate_catalog::Definition;
use quorate_consensus::ProtocolExt;
use quorate_core::base::{GROUP_ONE, ReadMode};
use std::time::Duration;

/// The drift bound that the nodes are configured with. It is large, so that drift matters within one election timeout.
const DRIFT_PERCENT: u8 = 40;
/// The slowest clock rate within that bound, in percent of simulated time.
pub(super) const SLOWEST: u64 = 100 - DRIFT_PERCENT as u64;
/// Clients send a round of requests this often, in milliseconds.
const LOAD_EVERY: u64 = 10;

pub(super) struct Cluster {
    pub world: World,
    /// In each round, every node gets one read in each of these modes.
    pub modes: Vec<ReadMode>,
    /// Whether every node that believes it leads gets a write in each round.
    pub writes: bool,
}

impl Cluster {
    pub fn new(protocol: ProtocolName, size: usize, seed: u64, may_quiesce: bool) -> Cluster {
        // A group stops its timers when idle (quiesces) only if the node has several groups.
        let other = may_quiesce.then(|| Definition::new("idle", protocol.kind(), "idle:"));
        let mut swarm = crate::full::directed::swarm(size, other.into_iter().collect());
        (swarm.protocol, swarm.delay_us, swarm.raft.snapshot_threshold) = (protocol, 2000, 10_000);
        swarm.configure = |config| {
            // A narrow range lets the next leader appear as early as the lease promises allow.
            config.raft.election_max = Duration::from_millis(180);
            config.group.clock_drift_percent = DRIFT_PERCENT;
        };
        let mut world = World::new(seed, swarm);
        // Leases begin once the nodes have compared their clocks.
        world.run_for(1100);
        Cluster { world, modes: Vec::new(), writes: false }
    }

    /// Runs for `millis` milliseconds.
    pub fn run(&mut self, millis: u64) {
        for _ in 0..millis {
            self.world.run_for(1);
            if (self.world.now / MS).is_multiple_of(LOAD_EVERY) {
                for node in 0..self.world.nodes.len() {
                    (0..self.modes.len()).for_each(|index| self.read(node, self.modes[index]));
                }
                let writers = if self.writes { self.leaders() } else { Vec::new() };
                writers.into_iter().for_each(|node| self.world.count(node, GROUP_ONE, None));
            }
        }
    }
    pub fn read(&mut self, node: usize, mode: ReadMode) {
        self.world.count(node, GROUP_ONE, Some(mode));
    }
    pub fn answers(&self, node: usize) -> Answers {
        self.world.counters.answers(node, GROUP_ONE)
    }

    /// Runs until some node leads, and returns it.
    pub fn elect(&mut self) -> usize {
        let leader = (0..1000).find_map(|_| {
            self.run(10);
            self.leaders().pop()
        });
        leader.expect("a leader is elected")
    }
    /// The nodes that believe that they lead.
    pub fn leaders(&mut self) -> Vec<usize> {
        (0..self.world.nodes.len())
            .filter(|node| self.world.core(*node, GROUP_ONE).is_some_and(ProtocolExt::is_leader))
            .collect()
    }

    /// Sets a link's delay in milliseconds. `None` drops all messages, including those in flight.
    pub fn delay(&mut self, from: usize, to: usize, millis: Option<u64>) {
        self.world.messages.delays.insert((from, to), millis);
    }
    pub fn cut(&mut self, a: usize, b: usize) {
        self.world.messages.delays.extend([((a, b), None), ((b, a), None)]);
    }
    pub fn isolate(&mut self, node: usize) {
        (0..self.world.nodes.len()).for_each(|other| self.cut(node, other));
    }
    pub fn restart(&mut self, node: usize) {
        self.world.crash(node, false);
        self.world.start(node);
    }
    /// Sets the rate of a node's monotonic clock, in percent of simulated time.
    pub fn set_rate(&mut self, index: usize, percent: u64) {
        let (node, now) = (&mut self.world.nodes[index], self.world.now);
        (node.offset, node.rate) = (node.local(now).0.saturating_sub(now / 100 * percent), 10 * percent);
        self.world.nudge(index);
    }
    /// Changes a node's election timeout, as adaptation does.
    pub fn set_timeout(&mut self, node: usize, millis: u64) {
        let shard = self.world.shard(node, GROUP_ONE).expect("the node runs");
        shard.set_timeout(GROUP_ONE, Duration::from_millis(millis));
    }
}

//! The capacity planner: a discrete-event simulation that runs the real shards and protocol cores on modelled
//! CPU cores, disks and links.
//!
//! A *role* is a stage of a node's pipeline, such as `rx`, `log` or `store`. A *pipeline* of a client is a
//! series of commands that it sends together. In a *closed loop* clients send as soon as they have replies,
//! and in an *open loop* at a fixed rate.
//!
//! - `costs` holds the cost of each kind of work on one kind of host. `fit` derives the costs from
//!   benchmarks.
//! - `load` is the load generator. `node` is one shard of a node, which counts its work. `partition` is one
//!   of its replicas.
//! - `roles` assigns that work to roles and threads.
//! - `model` is the event loop, which turns that work into time.

mod costs;
pub mod fit;
mod load;
mod model;
mod node;
mod partition;
mod roles;
#[cfg(test)]
mod tests;

pub use costs::{Calibration, Work};
pub use roles::RoleFactors;

use crate::options::ProtocolName;
use quorate_core::crypto::threshold;
use quorate_core::limits::CORES_MAX;
use serde::Serialize;
use std::time::Duration;

/// The bytes that a command adds to a batch besides its value, with a key as `bench` makes it.
const COMMAND_BYTES: f64 = 24.0;

/// A cluster and its load.
#[derive(Clone, Debug)]
pub struct Setup {
    /// The protocol of its groups.
    pub protocol: ProtocolName,
    pub nodes: usize,
    /// The members of each partition; `None` for all nodes.
    pub replicas: Option<usize>,
    /// Whether clients connect to all members of a partition, and not only to its leader.
    pub is_spread: bool,
    /// The bytes per second that each node can send; `None` for 10 Gbit/s, or no limit on a shared host.
    pub bandwidth: Option<u64>,
    /// The regions over which the members are spread evenly. The clients are in the first.
    pub regions: usize,
    /// The shards of each node. Each runs one group, with an equal share of the keys.
    pub shards: usize,
    /// The cores of each node's own host, which its shards divide among their threads. With `None`, each shard has one thread, and all
    /// nodes and the load generator share the calibrated host, as in `bench`.
    pub cores: Option<usize>,
    /// The links between regions; with one region, between all nodes.
    pub wan: Option<Link>,
    /// Whether a write waits for the disks.
    pub is_durable: bool,
    /// Replaces the calibrated median time of a sync.
    pub disk_latency: Option<Duration>,
    /// Commands per second; `None` for a closed loop.
    pub rate: Option<u64>,
    /// The client connections.
    pub connections: usize,
    /// The commands in flight on each.
    pub in_flight: usize,
    /// The size of a value.
    pub value_bytes: usize,
    /// The share of reads, from 0 to 1.
    pub reads: f64,
    /// The store's work for a read and for a write, as a multiple of that for a `GET` or `SET`.
    pub executions: [f64; 2],
    /// The number of stored keys.
    pub keys: u64,
}

/// One direction of a network link.
#[derive(Clone, Copy, Debug, Default)]
pub struct Link {
    /// The mean one-way delay.
    pub latency: Duration,
    /// The largest deviation of a delay from the mean.
    pub jitter: Duration,
    /// Bytes per second; `None` for no limit.
    pub bandwidth: Option<u64>,
}

/// What a [`Setup`] is expected to achieve.
#[derive(Clone, Debug)]
pub struct Prediction {
    /// Commands that succeed per second.
    pub per_second: f64,
    /// The 50th, 90th, 99th and 99.9th percentile of the latency, and its maximum, in microseconds.
    pub latency_us: [f64; 5],
    /// The bytes per second that the busiest node sends to its peers.
    pub peer_bytes_per_s: f64,
    /// The bytes per second that the busiest node logs.
    pub log_bytes_per_s: f64,
    /// The memory of each node.
    pub memory_bytes: u64,
    /// The CPU time of all nodes per command.
    pub cpu_us_per_op: f64,
    /// The CPU time of the busiest node per command of the whole load.
    pub busiest_cpu_us_per_op: f64,
    /// How busy each kind of resource is.
    pub utilization: Utilization,
    /// What limits the throughput: `cpu`, `thread`, `disk`, `network`, `generator`, `latency`, or `none` if the offered rate is met.
    pub bottleneck: &'static str,
    /// How far the highest term or view has risen under the load.
    pub leader_changes: u64,
    /// The threads of the node that has the busiest thread.
    pub threads: Vec<ThreadLoad>,
    /// The CPU time of each role on the busiest node. Only the ratios are meaningful.
    role_us: [f64; roles::ROLES],
    /// The work of all nodes per command.
    work: Work,
    /// The pipelines that clients send per command.
    pipelines: f64,
}

/// The predicted load of one thread.
#[derive(Clone, Debug, Serialize)]
pub struct ThreadLoad {
    /// Its number in the node.
    pub thread: usize,
    /// Its shard.
    pub shard: usize,
    /// The names of its roles, separated by spaces.
    pub roles: String,
    /// Its CPU time per command of the whole load.
    pub cpu_us_per_op: f64,
    /// The share of the time for which it is busy.
    pub utilization: f64,
}

/// The share of the time for which the busiest resource of each kind is in use.
#[derive(Clone, Copy, Debug, Default, Serialize)]
pub struct Utilization {
    /// All cores of a host.
    pub cpu: f64,
    /// One thread of a node.
    pub thread: f64,
    /// A disk's bandwidth.
    pub disk: f64,
    /// A link's or a network card's bandwidth.
    pub network: f64,
    /// The load generator's thread.
    pub generator: f64,
}

impl Setup {
    /// What `bench` does by default, with this protocol and size.
    pub fn new(protocol: ProtocolName, nodes: usize) -> Setup {
        Setup {
            protocol,
            nodes,
            replicas: None,
            is_spread: false,
            bandwidth: None,
            regions: 1,
            shards: 1,
            cores: None,
            wan: None,
            is_durable: true,
            disk_latency: None,
            rate: None,
            connections: 64,
            in_flight: 16,
            value_bytes: 256,
            reads: 0.0,
            executions: [1.0; 2],
            keys: 100_000,
        }
    }

    /// Whether the planner can run a protocol.
    pub fn supports(protocol: ProtocolName) -> bool {
        use ProtocolName::{Honeybadger, MultiPaxos, Paxos, Pbft, Raft};
        [Raft, Pbft, Paxos, MultiPaxos, Honeybadger].contains(&protocol)
    }

    /// Simulates steady load. Equal arguments give equal results.
    pub fn predict(&self, calibration: &Calibration) -> Prediction {
        self.predict_partitioned(self.shards, calibration)
    }

    /// Like `predict`, with `partitions` groups, which are spread over the shards. Each connection uses one
    /// of them.
    pub(crate) fn predict_partitioned(&self, partitions: usize, calibration: &Calibration) -> Prediction {
        self.predict_with_roles(partitions, calibration, &RoleFactors::built_in())
    }

    /// Like `predict_partitioned`, with calibrated factors for the roles.
    pub fn predict_with_roles(
        &self,
        partitions: usize,
        calibration: &Calibration,
        roles: &RoleFactors,
    ) -> Prediction {
        match self.replicas.filter(|replicas| *replicas < self.nodes) {
            Some(replicas) => self.predict_sets(replicas, partitions, calibration, roles),
            None => {
                threshold::with_stand_in(|| model::Model::new(self, partitions, calibration, roles).run())
            }
        }
    }

    /// Simulates `replicas` of the nodes with their share of the partitions and of the load. The other nodes
    /// do the same work beside them.
    fn predict_sets(
        &self,
        replicas: usize,
        partitions: usize,
        calibration: &Calibration,
        roles: &RoleFactors,
    ) -> Prediction {
        let sets = self.nodes as f64 / replicas as f64;
        let share = |whole: u64| ((whole as f64 / sets).round() as u64).max(1);
        let set = Setup {
            nodes: replicas,
            rate: self.rate.map(share),
            connections: share(self.connections as u64) as usize,
            keys: share(self.keys),
            ..self.clone()
        };
        // On a shared host, a set gets its share of the cores and of the disk.
        let crowding = if self.cores.is_none() { sets } else { 1.0 };
        let host = Calibration {
            slowdown: calibration.slowdown * crowding,
            disk_bytes_per_s: calibration.disk_bytes_per_s / crowding,
            ..calibration.clone()
        };
        let mut whole = set.predict_with_roles(share(partitions as u64) as usize, &host, roles);
        let offered = self.rate.filter(|_| whole.bottleneck == "none");
        whole.per_second = offered.map_or(whole.per_second * sets, |rate| rate as f64);
        whole.busiest_cpu_us_per_op /= sets;
        whole.threads.iter_mut().for_each(|thread| thread.cpu_us_per_op /= sets * crowding);
        whole
    }

    /// The value of `placement.cores`.
    pub fn threads_per_shard(&self) -> usize {
        self.cores.map_or(1, |cores| (cores / self.shards).clamp(1, CORES_MAX))
    }

    /// The index of the replica that leads the `place`-th partition of a shard.
    fn leader_of(&self, place: usize) -> usize {
        place * self.shards % (self.nodes / self.regions)
    }

    /// The shard that a connection talks to, as an index among the shards of all nodes: that of its
    /// partition's leader or, in a leaderless protocol or with `is_spread`, of each node of the first region in turn.
    fn entry(&self, connection: usize, partitions: usize) -> usize {
        let partition = connection % partitions;
        let index = match self.is_spread || self.protocol.capabilities().is_leaderless() {
            true => connection / partitions % (self.nodes / self.regions),
            false => self.leader_of(partition / self.shards),
        };
        partition % self.shards * self.nodes + index
    }

    /// The most commands in flight, over all connections.
    fn window(&self) -> u64 {
        (self.connections * self.in_flight) as u64
    }
    /// The share of the pipelines that hold no write. In an open loop, a pipeline has the commands that fall
    /// due in one tick.
    fn read_only_share(&self) -> f64 {
        let due = self.rate.map_or(f64::INFINITY, |rate| rate as f64 * load::TICK.as_secs_f64());
        self.reads.powf(due.min(self.in_flight as f64).max(1.0))
    }
    /// The share of writes among the commands of the pipelines that are not read-only.
    fn write_share(&self) -> f64 {
        let others = 1.0 - self.read_only_share();
        if 0.0 < others { (1.0 - self.reads) / others } else { 1.0 }
    }
    /// How many times larger the erasure code makes a batch: `n / (n - 2f)`.
    fn expansion(&self) -> f64 {
        self.nodes as f64 / (self.nodes - 2 * ((self.nodes - 1) / 3)) as f64
    }
    /// The mean size of a command in a write batch. Reads travel there too when they share a pipeline with a write.
    fn command_bytes(&self) -> f64 {
        COMMAND_BYTES + self.write_share() * self.value_bytes as f64
    }
    /// The longest one-way delay of a WAN link.
    fn farthest(&self) -> Duration {
        self.wan.map_or(Duration::ZERO, |link| link.latency + link.jitter)
    }
}

impl Prediction {
    /// The thread that bounds the throughput when cores are added.
    pub fn busiest_thread(&self) -> Option<&ThreadLoad> {
        self.threads.iter().max_by(|a, b| a.cpu_us_per_op.total_cmp(&b.cpu_us_per_op))
    }
}

impl Utilization {
    /// The share from which a resource limits the throughput. A closed loop moves in large batches, so it leaves gaps even then.
    const SATURATED: f64 = 0.7;

    /// The name of the busiest resource, if it is saturated.
    fn saturated(&self) -> Option<&'static str> {
        let Utilization { cpu, thread, disk, network, generator } = *self;
        let all = [
            ("thread", thread),
            ("cpu", cpu),
            ("disk", disk),
            ("network", network),
            ("generator", generator),
        ];
        let (name, share) = all.into_iter().max_by(|a, b| a.1.total_cmp(&b.1))?;
        (Utilization::SATURATED <= share).then_some(name)
    }
}

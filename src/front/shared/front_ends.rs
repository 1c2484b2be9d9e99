//! [`FrontEnds`]: the counters and other state that the front ends of a node share.

use super::census::Census;
use super::discovery::Discovery;
use super::latencies::Latencies;
use super::network_split::SplitState;
use super::outages::Outages;
use super::statistics::Statistics;
use super::transactions::Transactions;
use crate::{Hub, Users};
use quorate_catalog::shards::ShardMap;
use quorate_consensus::merging::Replication;
use quorate_core::base::{GroupId, Latest, NodeId, SharedCounter, SortedMap, lock};
use quorate_core::limits::NODES_MAX;
use quorate_learn::detect::Activity;
use std::sync::{Arc, Mutex, Weak};

/// The node-wide state of all front ends. All clones are the same state.
#[derive(Clone, Debug)]
pub struct FrontEnds {
    /// Connections that are accepted and not yet closed.
    open: SharedCounter,
    /// The last client id, which is also the number of connections that were ever served.
    last_id: SharedCounter,
    /// The number of connections that were refused.
    refused: SharedCounter,
    /// How many shards have answered and closed all their connections after the node began to drain.
    drained: SharedCounter,
    /// 1 once the client port is closed. `removed` is 1 once the node knows that it was removed from the
    /// cluster.
    closed: SharedCounter,
    removed: SharedCounter,
    /// The groups that this node cannot follow.
    outages: Latest<Outages>,
    /// 1 while healing has stopped the reads of clients. `rate_limited` is 1 while it limits their rate.
    reads_stopped: SharedCounter,
    rate_limited: SharedCounter,
    /// By shard, so that no two threads write the same counter for each command.
    traffic: Arc<[Traffic]>,
    /// What clients and gradient workers have done, for fault detection.
    pub activity: Activity,
    hub: Hub,
    shard_map: ShardMap,
    users: Users,
    latencies: Arc<Latencies>,
    statistics: Arc<Statistics>,
    /// The secret by which the node's web console identifies its connections ([`FrontEnds::console_secret`]).
    console_secret: Arc<std::sync::OnceLock<String>>,
    /// The connections of all shards, for `CLIENT LIST`.
    census: Arc<Census>,
    pub(crate) cursors: Arc<Mutex<super::cursors::Cursors>>,
    split_state: Arc<SplitState>,
    discovery: Arc<Discovery>,
    /// The cluster port that each peer has announced, by its position; 0 for none.
    cluster_ports: Arc<[SharedCounter]>,
    transactions: Arc<Transactions>,
    /// What the replicas of eventual groups publish.
    replications: Arc<Mutex<SortedMap<GroupId, Weak<Mutex<Replication>>>>>,
}

/// The counters of one front end.
#[derive(Debug, Default)]
struct Traffic {
    /// Each unauthenticated connection of this front end holds a clone, so the reference count is their
    /// number.
    unauthenticated: Arc<()>,
    /// How many of those connections other front ends have asked it to close.
    displacements: SharedCounter,
    commands: SharedCounter,
    bytes_in: SharedCounter,
    /// Identifies the resize for which the front end has paused and has no commands in flight, by its first
    /// new group; 0 for none.
    paused: SharedCounter,
}

impl FrontEnds {
    /// The state of a node with `shards` shards, one front end for each, and no connections.
    pub fn new(shards: u8) -> FrontEnds {
        FrontEnds::of(shards, ShardMap::new(shards, shards))
    }

    /// The state of a node with `count` front ends and no connections.
    pub fn of(count: u8, shard_map: ShardMap) -> FrontEnds {
        let (hub, latencies) = (Hub::new(count), Arc::<Latencies>::default());
        FrontEnds {
            open: SharedCounter::default(),
            last_id: SharedCounter::default(),
            refused: SharedCounter::default(),
            drained: SharedCounter::default(),
            closed: SharedCounter::default(),
            removed: SharedCounter::default(),
            outages: Latest::new(Outages::default()),
            reads_stopped: SharedCounter::default(),
            rate_limited: SharedCounter::default(),
            traffic: (0..count).map(|_| Traffic::default()).collect(),
            activity: Activity::default(),
            users: Users::configuring(hub.clone(), latencies.clone()),
            hub,
            shard_map,
            latencies,
            statistics: Arc::default(),
            console_secret: Arc::default(),
            cursors: Arc::default(),
            census: Arc::new(Census::new(count)),
            split_state: Arc::default(),
            discovery: Arc::default(),
            cluster_ports: (0..=NODES_MAX).map(|_| SharedCounter::default()).collect(),
            transactions: Arc::default(),
            replications: Arc::default(),
        }
    }

    /// Records the cluster port that a peer has announced; 0 for none.
    pub fn set_cluster_port(&self, node: NodeId, port: u16) {
        self.cluster_ports.get(usize::from(node.0)).into_iter().for_each(|it| it.set(port.into()));
    }
    pub(crate) fn cluster_port(&self, node: NodeId) -> Option<u16> {
        Some(self.cluster_ports.get(usize::from(node.0))?.get() as u16).filter(|port| *port != 0)
    }

    /// The shard of each group.
    pub fn shard_map(&self) -> &ShardMap {
        &self.shard_map
    }

    /// The node's transactions across partitions.
    pub fn transactions(&self) -> &Arc<Transactions> {
        &self.transactions
    }

    /// Registers a new replica of an eventually consistent group. The replica publishes in the result how far
    /// its writes have spread, until it drops it.
    pub fn add_replication(&self, group: GroupId) -> Arc<Mutex<Replication>> {
        let (shared, mut all) = (Arc::default(), lock(&self.replications));
        if all.len().is_power_of_two() {
            all.retain(|_, other| 0 < other.strong_count());
        }
        all.insert(group, Arc::downgrade(&shared));
        shared
    }
    /// `None` unless the group is eventual and has a replica on this node.
    pub fn replication(&self, group: GroupId) -> Option<Replication> {
        let shared = lock(&self.replications).get(&group)?.upgrade()?;
        Some(lock(&shared).clone())
    }

    /// Sets whether the front ends refuse the reads of clients, and whether they pause between batches.
    pub fn restrict(&self, stops_reads: bool, limits_rate: bool) {
        self.reads_stopped.set(stops_reads.into());
        self.rate_limited.set(limits_rate.into());
    }
    /// Whether the front ends refuse the reads of clients.
    pub fn are_reads_stopped(&self) -> bool {
        self.reads_stopped.get() != 0
    }
    pub(crate) fn is_rate_limited(&self) -> bool {
        self.rate_limited.get() != 0
    }

    /// Whether the client port is closed. It stays so until the node restarts.
    pub fn is_closed(&self) -> bool {
        self.closed.get() != 0
    }
    pub(crate) fn set_closed(&self) {
        self.closed.set(1);
    }
    /// Whether the node was removed from the cluster.
    #[inline]
    pub fn is_removed(&self) -> bool {
        self.removed.get() != 0
    }
    /// From now on the front ends refuse all commands on data, because no other node would learn of a write.
    pub fn set_removed(&self) {
        self.removed.set(1);
        self.wake();
    }
    pub(crate) fn outages(&self) -> &Latest<Outages> {
        &self.outages
    }

    /// Which groups this node is cut off from, and access to its queue of writes.
    pub fn split_state(&self) -> &SplitState {
        &self.split_state
    }
    pub(crate) fn discovery(&self) -> &Discovery {
        &self.discovery
    }
    /// Only the first call has an effect.
    pub fn set_storage(&self, storage: Arc<dyn super::storage::StorageSource>) {
        self.statistics.storage.get_or_init(|| storage);
    }
    pub(crate) fn has_cold_values(&self) -> bool {
        self.statistics.storage.get().is_some_and(|storage| storage.has_cold_values())
    }
    /// The outcomes of the commands of this node's clients, by group.
    pub fn outcomes(&self) -> SortedMap<GroupId, super::outcomes::Totals> {
        self.statistics.outcomes.totals()
    }
    /// With `HELLO 2 CONSOLE secret`, a connection shows that it is this node's console. It must still log in and keep to the user's rules,
    /// but it uses no quota, and its commands do not count as a client's. Only the first call uses `generate`.
    pub fn console_secret(&self, generate: impl FnOnce() -> String) -> &str {
        self.console_secret.get_or_init(generate)
    }
    /// Compares digests, so that the time taken tells nothing about the secret.
    pub(crate) fn is_console_secret(&self, given: &[u8]) -> bool {
        use quorate_resp::acl::hash_password;
        self.console_secret
            .get()
            .is_some_and(|secret| hash_password(secret.as_bytes()) == hash_password(given))
    }
    pub(crate) fn statistics(&self) -> &Arc<Statistics> {
        &self.statistics
    }
    /// Makes every shard apply the new password and those limits that can change while connections are open.
    pub fn reload(&self, mut options: crate::options::Options) {
        options.divide(self.count());
        self.discovery().set_aliases(options.sentinel_names.clone());
        self.census
            .shards
            .iter()
            .for_each(|shard| quorate_core::base::lock(shard).options = Some(options.clone()));
        self.census.requested.add(1);
        self.wake();
    }

    pub(crate) fn census(&self) -> &Census {
        &self.census
    }
    /// Registers a new replica. It reports its statistics for `INFO` to the result, until it drops it.
    pub fn observer(&self, group: GroupId) -> Arc<dyn quorate_resp::statistics::Observer> {
        self.statistics.observer(group)
    }
    pub(crate) fn latencies(&self) -> &Latencies {
        &self.latencies
    }
    /// The hub that carries the stores' events to the front ends.
    #[inline]
    pub fn hub(&self) -> &Hub {
        &self.hub
    }

    /// The users, as far as this node knows them.
    #[inline]
    pub fn users(&self) -> &Users {
        &self.users
    }

    /// The number of front ends.
    pub(crate) fn count(&self) -> usize {
        self.traffic.len()
    }

    /// Counts a new connection as open, unless the node has `connections_max` already.
    pub(crate) fn admit(&self, connections_max: usize) -> bool {
        let is_admitted = self.open.add(1) < connections_max as u64;
        if !is_admitted {
            self.release();
            self.refused.add(1);
        }
        is_admitted
    }
    /// A connection of this front end counts as unauthenticated while the result lives.
    pub(crate) fn count_unauthenticated(&self, front_end: u8) -> Arc<()> {
        self.traffic[usize::from(front_end)].unauthenticated.clone()
    }
    /// Asks another front end to close a connection that has not authenticated. Returns false if none has one.
    pub(crate) fn ask_to_displace(&self, asking: u8) -> bool {
        let left = |it: &Traffic| {
            (Arc::strong_count(&it.unauthenticated) as u64 - 1).saturating_sub(it.displacements.get())
        };
        let others =
            self.traffic.iter().zip(0..).filter(|(it, front_end)| *front_end != asking && 0 < left(it));
        let Some((other, front_end)) = others.max_by_key(|(it, _)| left(it)) else { return false };
        other.displacements.add(1);
        self.hub.ring(front_end);
        true
    }
    /// The requests of `ask_to_displace` that a front end has yet to carry out.
    #[inline]
    pub(crate) fn displacements(&self, front_end: u8) -> &SharedCounter {
        &self.traffic[usize::from(front_end)].displacements
    }
    /// Counts an admitted connection as closed.
    pub(crate) fn release(&self) {
        self.open.add(1u64.wrapping_neg());
    }
    pub(crate) fn next_id(&self) -> u64 {
        self.last_id.add(1) + 1
    }
    /// Each shard calls this once, when it has closed all its connections during a shutdown. Returns whether
    /// it was the last.
    pub(crate) fn finish_drain(&self) -> bool {
        self.drained.add(1) + 1 == self.count() as u64
    }
    pub(crate) fn publish(&self, shard: u8, commands: u64, bytes_in: u64) {
        let traffic = &self.traffic[usize::from(shard)];
        traffic.commands.set(commands);
        traffic.bytes_in.set(bytes_in);
    }

    pub(crate) fn set_paused(&self, shard: u8, first_new: u32) {
        self.traffic[usize::from(shard)].paused.set(first_new.into());
    }
    /// Whether all front ends have paused for a resize, and have no command in flight for its class.
    /// `first_new` is the first group that the resize creates.
    pub fn has_paused(&self, first_new: u32) -> bool {
        self.traffic.iter().all(|shard| shard.paused.get() == u64::from(first_new))
    }
    /// Wakes every front end.
    pub fn wake(&self) {
        (0..self.count()).for_each(|shard| self.hub.ring(shard as u8));
    }

    pub(crate) fn open(&self) -> u64 {
        self.open.get()
    }
    pub(crate) fn served(&self) -> u64 {
        self.last_id.get()
    }
    pub(crate) fn refused(&self) -> u64 {
        self.refused.get()
    }
    /// The commands and the bytes that the shards other than `shard` have received.
    pub(crate) fn traffic_beside(&self, shard: u8) -> (u64, u64) {
        let others = self.traffic.iter().enumerate().filter(|(other, _)| *other != usize::from(shard));
        others.fold((0, 0), |sum, (_, of)| (sum.0 + of.commands.get(), sum.1 + of.bytes_in.get()))
    }
}

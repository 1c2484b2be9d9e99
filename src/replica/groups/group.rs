//! [`Group`]: one group on one node, with the settings derived from its class and the counters that its agents publish.
//!
//! An *era* is the period in which a group runs one protocol. A protocol switch stops the old era's log at
//! its *stop slot* and begins a new era.

use super::Handover;
use super::status::{ReplicaStatus, StoreStatus};
use super::triggers::Triggers;
use crate::identity::members;
use crate::sizes::Sizes;
use quorate_catalog::regions::Regions;
use quorate_catalog::{Class, Configuration, Placement};
use quorate_consensus::bft::{CertificateChain, CheckpointSchedule, Quorum};
use quorate_consensus::offline::era_position;
use quorate_consensus::registry::Settings;
use quorate_consensus::{Communication, StateTransfer};
use quorate_core::base::{Arrange, GROUP_ONE, GroupId, NodeId, NodeSet, SharedCounter, Slot, Term, Tuning};
use quorate_core::crypto::ClusterId;
use quorate_core::limits::is_client;
use quorate_core::machine::era;
use quorate_core::machine::quota::{Eviction, Quota};
use quorate_core::wire::members::{MemberId, ReconfigRequest};
use quorate_front::shared::network_split::Availability;
use quorate_front::shared::routes::{GroupView, PoolView};
use quorate_front::{Extent, Verification};
use quorate_runtime::config::Resolved;
use quorate_store as store;
use quorate_store::{HashKey, Store};
use std::sync::Arc;
use std::time::Duration;

/// The first node spreads the snapshot of a large state over this time, and the last over almost twice as much.
const SAVED_WITHIN: Duration = Duration::from_secs(8);
/// A class's snapshot thresholds are divided among its partitions, but each gets at least this.
const SNAPSHOT_ENTRIES_MIN: u64 = 1000;
const SNAPSHOT_BYTES_MIN: u64 = 1 << 20;
const TRAILING_ENTRIES_MIN: u64 = 250;
/// A partition has at least 2^this buckets.
const BUCKET_BITS_MIN: u32 = 4;

/// One group on this node. The directory replaces the value when its class or the class's placement changes.
#[derive(Clone)]
pub struct Group {
    pub id: GroupId,
    pub class: Arc<Class>,
    /// Where the class has its replicas. Does not apply to group 1.
    pub placement: Arc<Placement>,
    /// The shard that hosts its replica, or that forwards its batches if this node is not a member.
    pub shard: u8,
    /// Whether this node has a replica. During a move that can be one that is not a member yet, or not any more.
    pub is_member: bool,
    /// The member id of this node's replica, unless this is group 1.
    pub replica: Option<MemberId>,
    pub(crate) forwarded: Forwarded,
    /// Set if adaptation is on. The same instance is kept as long as the group exists.
    pub tuning: Option<Arc<Tuning>>,
    /// The counters that the replica publishes.
    pub status: ReplicaStatus,
    /// The counters that the state machine publishes.
    pub store: StoreStatus,
    pub(crate) snapshot: NewestSnapshot,
    /// During a switch, the same group with the previous protocol. The local replica runs that protocol until
    /// the log reaches its stop slot.
    pub previous: Option<Arc<Group>>,
    /// The local replica's progress through a protocol switch.
    pub handover: Handover,
    /// The whole class. If its partitions are spread over several sets of members, `class` covers only those
    /// with the same members as this group.
    pub whole: Arc<Class>,
    /// Its members by region, if its protocol needs that.
    pub(super) regions: Vec<NodeSet>,
    /// Its memory quota in the catalog, if the quota has been changed since the class was created.
    pub quota: Option<Quota>,
    /// The quota that it shares with the other partitions of its class on this node; 0 if it has no quota, or
    /// is the only partition.
    pub pool_bytes: u64,
    /// The version of the quota that its state has, plus one; 0 while it has none.
    pub(crate) applied_quota: SharedCounter,
    pub usage: super::storage::Usage,
    /// Whether it was created in a zero-trust cluster. Its store then accepts no writes until its log
    /// contains a catalog.
    pub(super) starts_closed: bool,
    config: Arc<Resolved>,
    sizes: Sizes,
}

/// What a node learns about a group by forwarding batches to it. The same counters are kept as long as the
/// group exists.
#[derive(Clone, Default)]
pub(crate) struct Forwarded {
    pub leader: SharedCounter,
    /// The sizes of the longest replies so far.
    pub extent: Extent,
    /// 1 once the group's shard runs.
    pub is_ready: SharedCounter,
}

/// What the snapshot manager publishes of a replica's newest durable snapshot.
#[derive(Clone, Default)]
pub(crate) struct NewestSnapshot {
    pub slot: SharedCounter,
    pub bytes: SharedCounter,
}

impl Group {
    /// `replica` is the id of this node's replica. The counters of `previous` are reused where they still
    /// apply.
    pub(super) fn new(
        (id, shard): (GroupId, u8),
        (class, whole, placement): (Arc<Class>, Arc<Class>, Arc<Placement>),
        replica: Option<MemberId>,
        previous: Option<&Group>,
        (config, sizes): (Arc<Resolved>, Sizes),
    ) -> Group {
        let is_member = id == GROUP_ONE || replica.is_some();
        let forwarded = previous.map(|group| group.forwarded.clone()).unwrap_or_default();
        let new_tuning = || Arc::new(Tuning { routes_reads: config.adapt.reads, ..Tuning::default() });
        let tuning = previous.map_or_else(|| config.adapt.is_on().then(new_tuning), |it| it.tuning.clone());
        let kept = previous.filter(|group| group.replica == replica);
        let status = match kept {
            Some(group) => group.status.clone(),
            None if id == GROUP_ONE => {
                ReplicaStatus::of(members::possible_peers(&config).filter(|peer| !is_client(*peer)))
            }
            None if is_member => ReplicaStatus::default(),
            None => ReplicaStatus { leader: forwarded.leader.clone(), ..ReplicaStatus::default() },
        };
        status.replicas.set(placement.current.members.len() as u64);
        status.leaderless.set(class.protocol.capabilities().is_leaderless().into());
        let store = kept.map(|group| group.store.clone()).unwrap_or_default();
        let handover = kept.map(|group| group.handover.clone()).unwrap_or_default();
        let mut group = Group {
            id,
            class,
            whole,
            placement,
            shard,
            is_member,
            replica,
            forwarded,
            tuning,
            status,
            store,
            snapshot: kept.map(|group| group.snapshot.clone()).unwrap_or_default(),
            previous: None,
            handover,
            regions: Vec::new(),
            starts_closed: false,
            quota: None,
            pool_bytes: 0,
            applied_quota: kept.map(|group| group.applied_quota.clone()).unwrap_or_default(),
            usage: kept.map(|group| group.usage.clone()).unwrap_or_default(),
            config,
            sizes,
        };
        if kept.is_none() {
            group.store.level.set(if id == GROUP_ONE { 0 } else { group.class.level });
            group.store.due.set(u64::MAX);
            if is_member {
                group.store.bounds = group.store_options().bounds();
            }
        }
        group
    }

    /// Adds the group of the previous era, if the class is switching. A replica that joins with the new era has none.
    pub(super) fn with_previous(self, regions: &Regions) -> Group {
        let is_joining =
            self.is_member && !self.class.switch_deciders().members.contains(self.config.node.id);
        let earlier =
            |class: Arc<Class>| Arc::new(Group { regions: layout(&class, regions), class, ..self.clone() });
        let previous = self.class.era.previous.clone().filter(|_| !is_joining).map(earlier);
        Group { previous, ..self }
    }
    /// Whether this node's replica helps to stop the previous era, but is not a member of the new one.
    pub(crate) fn leaves_with_era(&self) -> bool {
        self.is_member && self.class.is_switching() && !self.class.members.contains(self.config.node.id)
    }
    /// The members to which batches are sent. During a switch those are the new era's.
    fn addressed(&self) -> &Configuration {
        if self.class.is_switching() { self.placement.goal() } else { &self.placement.current }
    }
    /// The group in the oldest era that a replica may still run.
    pub fn earliest(&self) -> &Group {
        self.previous.as_deref().unwrap_or(self)
    }
    /// The group with the settings for a state or a core in the era `number`.
    pub fn in_era(&self, number: u32) -> &Group {
        if number < self.class.era.number { self.earliest() } else { self }
    }
    /// The slot and term at which the group's era begins, if the previous era's log stopped at `stop_slot`.
    pub(crate) fn era_start(&self, stop_slot: Slot) -> (Slot, Term) {
        let (alignment, term) =
            era_position(self.class.protocol, &self.protocol_settings(), self.class.era.epoch);
        (era::base_after(stop_slot, alignment), term)
    }

    /// Whether this node's replica has the group's data and was a member when the last move ended.
    pub fn is_settled_member(&self) -> bool {
        let current = &self.placement.current;
        self.replica.is_some_and(|id| current.members.without(current.witnesses).contains(id.position()))
    }

    /// How many earlier nodes have had this node's position in the group.
    pub(crate) fn generation(&self) -> u32 {
        self.replica.unwrap_or(self.config.member_id()).generation()
    }
    /// The cluster's id.
    pub(crate) fn cluster(&self) -> ClusterId {
        self.config.cluster.id
    }
    /// The request that gives the group these members.
    pub fn reconfig(&self, target: &Configuration) -> ReconfigRequest {
        reconfig(&self.config, &self.sizes, &self.class, target)
    }

    /// A certificate chain that begins with the members that the catalog names.
    pub(crate) fn certificate_chain(&self) -> CertificateChain {
        CertificateChain::new(self.id, self.addressed().membership(&self.class))
    }

    /// Its equal share of its class's quota in bytes; 0 for none.
    pub fn memory_max(&self) -> u64 {
        self.quota.map_or_else(|| self.initial_memory_max(), |quota| quota.bytes)
    }
    /// The size above which its leader refuses batches; 0 for none, as in a class that evicts keys.
    pub fn admitted_memory_max(&self) -> u64 {
        if self.evicts() { 0 } else { self.memory_max().max(self.pool_bytes) }
    }
    pub fn eviction(&self) -> Eviction {
        self.quota.map(|quota| quota.eviction).unwrap_or_default()
    }
    /// Whether its class has an eviction policy.
    pub fn evicts(&self) -> bool {
        self.eviction() != Eviction::Never
    }
    /// The bytes that this node's replica takes from the class's quota.
    pub fn pool_size(&self) -> u64 {
        self.store.memory.get() + self.usage.reserved_bytes.get()
    }
    fn initial_memory_max(&self) -> u64 {
        self.whole.share_of(self.class.memory_max.unwrap_or(self.config.store.maxmemory))
    }
    /// Whether this node's replica enforces the catalog's quota, or a later one.
    pub fn has_applied_quota(&self) -> bool {
        self.quota.is_none_or(|quota| quota.version < self.applied_quota.get())
    }
    /// Its `times.write_wait` and `times.answer_within`.
    pub fn waits(&self) -> (Duration, Duration) {
        self.config.times.waits(self.class.protocol.capabilities())
    }
    /// Whether replies wait for confirmation by other replicas.
    pub(crate) fn verifies(&self) -> bool {
        self.config.group.verify && self.class.protocol.capabilities().is_byzantine()
    }
    /// Whether the previous snapshot is kept too. The newest may not be certified yet, and then no peer would accept it.
    pub fn keeps_previous_snapshot(&self) -> bool {
        let is_certified =
            |group: &Group| group.class.protocol.capabilities().state_transfer == StateTransfer::Certified;
        is_certified(self) || is_certified(self.earliest())
    }

    /// The settings of its store. The partitions of a class share the buckets of one store.
    pub fn store_options(&self) -> store::Options {
        let whole = store_options(&self.config, &self.sizes);
        let share = whole.bucket_bits.saturating_sub(self.whole.partitions.ilog2());
        store::Options {
            group: self.id,
            bucket_bits: share.max(BUCKET_BITS_MIN.min(whole.bucket_bits)),
            ..whole
        }
    }
    /// Its state before the first entry.
    pub fn empty_store(&self) -> Store {
        // The log of an eventual replica holds only its own vote for a feature level.
        let voters = match self.class.protocol.capabilities().is_eventual() {
            true => [self.config.node.id].into_iter().collect(),
            false => self.class.members,
        };
        let store = Store::new(self.store_options()).starting_at(self.class.level, voters);
        let Class { first_group, partitions, .. } = *self.whole;
        let store = store.of_class(
            &self.config.catalog(),
            &Class { first_group, partitions, ..Class::clone(&self.class) },
        );
        if self.starts_closed && !self.class.protocol.capabilities().is_eventual() {
            store.closed()
        } else {
            store
        }
    }

    /// The settings of its protocol.
    pub fn protocol_settings(&self) -> Settings {
        let mut whole = self.sizes.protocol_settings(&self.config);
        whole.raft.trailing_entries = self.share(whole.raft.trailing_entries, TRAILING_ENTRIES_MIN);
        let is_first = self.id == GROUP_ONE;
        let quorum = Quorum::new(self.class.members.len(), self.class.faulty.into());
        let settings = Settings {
            quorum: quorum.expect("a class is validated"),
            memory_mib_max: u32::try_from(self.initial_memory_max().div_ceil(1 << 20))
                .expect("a quota is validated"),
            verify: self.verifies(),
            // Only group 1's clients use fast reads and MACs. Those of the other groups sign all requests,
            // and send reads through the log.
            fast_reads: whole.fast_reads && is_first,
            client_macs: whole.client_macs && is_first,
            leader_offset: self.leader_offset(),
            regions: self.regions.clone(),
            ..whole
        };
        settings.of_class(self.class.protocol, self.class.level)
    }

    /// Which member should lead, counted from the lowest id. Consecutive groups prefer consecutive members.
    /// `None` if the default class has a single partition, which elects whichever member asks first.
    fn leader_offset(&self) -> Option<usize> {
        let is_alone = self.id == GROUP_ONE && self.class.partitions == 1;
        let (turn, locality) = ((self.id.0 - GROUP_ONE.0) as usize, &self.class.locality);
        let with_data = self.class.members.without(locality.witnesses);
        let pinned = locality.leader_region.as_deref().and_then(|region| {
            let there = with_data.and(self.config.cluster.regions.nodes(region));
            let chosen = there.iter().nth(turn.checked_rem(there.len())?)?;
            with_data.iter().position(|member| member == chosen)
        });
        pinned.or((!is_alone).then(|| turn % with_data.len()))
    }
    /// The member that leads when all members are up.
    pub(crate) fn preferred_leader(&self) -> Option<NodeId> {
        let members = self.addressed().voters().without(self.addressed().witnesses);
        members.iter().nth(self.leader_offset()?.checked_rem(members.len())?)
    }

    /// When this node takes snapshots: as often as the other members, but offset by its position among them,
    /// so that they do not coincide.
    pub(crate) fn triggers(&self) -> Triggers {
        let (members, raft) = (self.placement.positions(), &self.config.raft);
        let position = members.iter().filter(|member| *member < self.config.node.id).count();
        let ahead = (position * 1000 / members.len().max(position + 1)) as u64;
        let within = SAVED_WITHIN + SAVED_WITHIN * ahead as u32 / 1000;
        if let Some(schedule) = self.class.protocol.checkpoints(&self.protocol_settings()) {
            // The core requests snapshots at the same slots on all replicas, so they cannot be staggered.
            // Each replica spreads its work over a longer time instead.
            let (beside, every) = (schedule.bytes_during_snapshot_max, schedule.snapshot_every);
            return Triggers {
                entries: u64::MAX,
                bytes: u64::MAX,
                ahead: 0,
                beside,
                every,
                within: 2 * within,
            };
        }
        let entries = self.share(raft.snapshot_threshold, SNAPSHOT_ENTRIES_MIN);
        let bytes = self.share(raft.snapshot_threshold_bytes, SNAPSHOT_BYTES_MIN);
        Triggers { entries, bytes, ahead, beside: u64::MAX, every: entries, within }
    }

    /// This partition's share of a limit on its class's log.
    fn share(&self, whole: u64, min: u64) -> u64 {
        (whole / u64::from(self.whole.partitions)).max(min.min(whole))
    }

    fn availability(&self) -> Availability {
        let (members, capabilities) = (&self.placement.current, self.class.protocol.capabilities());
        Availability {
            voters: members.voters(),
            quorum: smallest_quorum(&self.regions)
                .unwrap_or(capabilities.quorum(members.voters().len(), members.faulty)),
            is_eventual: capabilities.is_eventual(),
            drift_percent: self.config.group.clock_drift_percent,
            confirmed: self.status.confirmed.clone(),
            degraded: self.status.degraded.clone(),
        }
    }

    /// The front ends' view of the group.
    pub fn view(&self) -> GroupView {
        let (Group { status, store, config, .. }, capabilities) = (self, self.class.protocol.capabilities());
        let verification = || Verification {
            me: config.node.id,
            first: self.class.membership().voter_set(),
            fast_reads: self.protocol_settings().fast_reads,
            within: self.waits().1,
        };
        let view = GroupView {
            is_member: true,
            // Without a leader, every node is a master to its Redis clients.
            leader: match capabilities.is_leaderless() {
                true => SharedCounter::new(config.node.id.0.into()),
                false => status.leader.clone(),
            },
            replicas: match capabilities.communication {
                Communication::Star | Communication::ByRegion => SharedCounter::default(),
                Communication::AllToAll => status.replicas.clone(),
            },
            extent: Extent {
                longest_key: store.longest_key.clone(),
                longest_string: store.longest_string.clone(),
                largest_record: store.largest_record.clone(),
                bounds: store.bounds.clone(),
                memory: store.memory.clone(),
            },
            memory_max: self.memory_max(),
            pool: PoolView {
                bytes: self.pool_bytes,
                reserved: self.usage.reserved_bytes.clone(),
                limit: self.usage.pool_limit.clone(),
            },
            level: store.level.clone(),
            keys: store.keys.clone(),
            expiring: store.expiring.clone(),
            loaded: status.loaded.clone(),
            repairing: status.repairing.clone(),
            availability: self.availability(),
            tuning: self.tuning.clone(),
            // Set even on a node without a replica, because a move can hand a batch to a new local replica
            // before the front end learns of it.
            verification: self.verifies().then(verification),
        };
        if self.id == GROUP_ONE || self.is_settled_member() { view } else { self.without_replica(view) }
    }

    /// Adapts `view` for a node that forwards batches to the members.
    pub fn without_replica(&self, view: GroupView) -> GroupView {
        let Forwarded { extent, is_ready: loaded, .. } = self.forwarded.clone();
        GroupView {
            is_member: false,
            // Another replica answers, so the staleness of a joining local replica is irrelevant.
            availability: Availability { confirmed: SharedCounter::default(), ..self.availability() },
            extent,
            keys: SharedCounter::default(),
            expiring: SharedCounter::default(),
            loaded,
            ..view
        }
    }

    /// Whether the local replica has replayed its log, and has a feature level at which it takes requests.
    pub fn is_serving(&self) -> bool {
        self.status.loaded.get() != 0 && quorate_core::base::level::is_served(self.store.level.get())
    }
}

/// The members of a class by region, if its protocol needs that.
pub(super) fn layout(class: &Class, regions: &Regions) -> Vec<NodeSet> {
    if class.protocol.capabilities().needs_regions() { regions.split(class.members) } else { Vec::new() }
}

/// The fewest nodes that make a quorum of a hierarchical group: a majority in each of a quorum of these
/// regions.
fn smallest_quorum(regions: &[NodeSet]) -> Option<usize> {
    let needed = Quorum::new(regions.len(), regions.len().checked_sub(1)? / 3)?.strong();
    let mut majorities: Vec<usize> = regions.iter().map(|nodes| nodes.len() / 2 + 1).collect();
    majorities.arrange();
    Some(majorities[..needed].iter().sum())
}

/// The request that the operator signs to give the groups of `class` these members.
pub fn reconfig(config: &Resolved, sizes: &Sizes, class: &Class, target: &Configuration) -> ReconfigRequest {
    let quorum = Quorum::new(class.members.len(), class.faulty.into()).expect("a class is validated");
    let settings = Settings { quorum, ..sizes.protocol_settings(config) };
    let schedule = class.protocol.checkpoints(&settings.of_class(class.protocol, class.level));
    let CheckpointSchedule { window, checkpoint_every, .. } = schedule.unwrap_or_default();
    ReconfigRequest {
        cluster: config.cluster.id,
        window,
        checkpoint_every,
        membership: target.membership(class),
    }
}

/// The store options that are the same throughout the cluster.
pub fn store_options(config: &Resolved, sizes: &Sizes) -> store::Options {
    store::Options {
        group: GROUP_ONE,
        key: HashKey::derive(&config.cluster.id.0),
        bucket_bits: sizes.bucket_bits,
    }
}

//! [`Group`]: one group on one node, with the settings that follow from its class and the numbers that its agents publish.

use crate::apply::{StoreStatus, Triggers};
use crate::boot::store_options;
use crate::members;
use crate::replica::agent::Told;
use crate::sizes::Sizes;
use quorate_core::base::{GROUP_ONE, GroupId, NodeId, Number};
use quorate_core::catalog::{Class, shard_of};
use quorate_core::limits::is_client;
use quorate_core::protocol::bft::Quorum;
use quorate_core::protocol::registry::Settings;
use quorate_core::protocol::{Communication, StateTransfer};
use quorate_runtime::config::Resolved;
use quorate_store::front::routes::GroupView;
use quorate_store::front::{Extent, Verification};
use quorate_store::{self as store, Store};
use std::sync::Arc;
use std::time::Duration;

/// The first node spreads the snapshot of a large state over this time, and the last over almost twice as much.
const SAVED_WITHIN: Duration = Duration::from_secs(8);
/// A partition's share of the snapshot thresholds is at least this.
const SNAPSHOT_ENTRIES_MIN: u64 = 1000;
const SNAPSHOT_BYTES_MIN: u64 = 1 << 20;
/// A partition has at least 2^this buckets.
const BUCKET_BITS_MIN: u32 = 4;

/// One group on this node. The value stays the same for the life of the group.
pub struct Group {
    /// The group's id.
    pub id: GroupId,
    /// The class that it belongs to.
    pub class: Arc<Class>,
    /// The shard that hosts its replica, or that forwards its batches if this node is not a member.
    pub shard: u8,
    /// Whether this node has a replica.
    pub is_member: bool,
    /// The numbers that the replica publishes.
    pub told: Told,
    /// The numbers that the state machine publishes.
    pub store: StoreStatus,
    config: Arc<Resolved>,
    sizes: Sizes,
}

impl Group {
    pub(super) fn new(id: GroupId, class: Arc<Class>, config: Arc<Resolved>, sizes: Sizes) -> Group {
        let me = config.node.id;
        // Only group 1 changes its members, and every node is one of them.
        let is_member = id == GROUP_ONE || class.members.contains(me);
        let told = match id {
            GROUP_ONE => Told::of(members::possible_peers(&config).filter(|peer| !is_client(*peer))),
            _ => Told::default(),
        };
        told.replicas.set(class.members.len() as u64);
        told.leaderless.set(class.protocol.capabilities().is_leaderless().into());
        let shard = shard_of(id, config.cluster.shards);
        let mut group =
            Group { id, class, shard, is_member, told, store: StoreStatus::default(), config, sizes };
        group.store.level.set(if id == GROUP_ONE { 0 } else { group.class.level });
        group.store.due.set(u64::MAX);
        if is_member {
            group.store.bounds = group.store_options().bounds();
        }
        group
    }

    /// The number of its partition within its class.
    pub fn partition(&self) -> u32 {
        self.id.0 - self.class.first_group.0
    }
    /// Its memory quota in bytes; 0 for none.
    pub fn memory_max(&self) -> u64 {
        self.class.group_memory_max(self.config.store.maxmemory)
    }
    /// Whether replies wait for confirmation by other replicas.
    pub fn verifies(&self) -> bool {
        self.config.group.verify && self.class.protocol.capabilities().is_byzantine()
    }
    /// Whether the previous snapshot is kept too. The newest may not be certified yet, and then no peer would accept it.
    pub fn keeps_previous_snapshot(&self) -> bool {
        self.class.protocol.capabilities().state_transfer == StateTransfer::Certified
    }

    /// The settings of its store. The partitions of a class share the buckets of one store.
    pub fn store_options(&self) -> store::Options {
        let whole = store_options(&self.config, &self.sizes);
        let share = whole.bucket_bits.saturating_sub(self.class.partitions.ilog2());
        store::Options {
            group: self.id,
            bucket_bits: share.max(BUCKET_BITS_MIN.min(whole.bucket_bits)),
            ..whole
        }
    }
    /// Its state before the first entry.
    pub fn empty_store(&self) -> Store {
        let store = Store::new(self.store_options()).starting_at(self.class.level, self.class.members);
        store.of_class(&self.config.catalog(), &self.class)
    }

    /// The settings of its protocol.
    pub fn protocol_settings(&self) -> Settings {
        let whole = self.sizes.protocol_settings(&self.config);
        let is_first = self.id == GROUP_ONE;
        let quorum = Quorum::new(self.class.members.len(), self.class.faulty.into());
        Settings {
            quorum: quorum.expect("a class is validated"),
            memory_mib_max: u32::try_from(self.memory_max().div_ceil(1 << 20)).expect("a quota is validated"),
            verify: self.verifies(),
            // Native clients talk to group 1 only.
            fast_reads: whole.fast_reads && is_first,
            client_macs: whole.client_macs && is_first,
            leader_offset: self.leader_offset(),
            ..whole
        }
    }

    /// Which member should lead, counted from the lowest id. Consecutive groups prefer consecutive members. `None` for an only partition
    /// of the default class, which elects whichever member is first to ask.
    fn leader_offset(&self) -> Option<usize> {
        let is_alone = self.id == GROUP_ONE && self.class.partitions == 1;
        (!is_alone).then(|| (self.id.0 - GROUP_ONE.0) as usize % self.class.members.len())
    }
    /// The member that leads when all members are up.
    pub fn preferred_leader(&self) -> Option<NodeId> {
        self.class.members.iter().nth(self.leader_offset()?)
    }

    /// When this node takes snapshots: as often as the other members, but earlier by its position among them, so that they take turns.
    pub fn triggers(&self) -> Triggers {
        let (members, raft) = (self.class.members, &self.config.raft);
        let position = members.iter().filter(|member| *member < self.config.node.id).count();
        let ahead = (position * 1000 / members.len()) as u64;
        let within = SAVED_WITHIN + SAVED_WITHIN * ahead as u32 / 1000;
        if let Some(schedule) = self.class.protocol.checkpoints(&self.protocol_settings()) {
            // The core requests snapshots at the same slots on all replicas, so each replica writes more slowly.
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
        let share = |whole: u64, min: u64| (whole / u64::from(self.class.partitions)).max(min.min(whole));
        let entries = share(raft.snapshot_threshold, SNAPSHOT_ENTRIES_MIN);
        let bytes = share(raft.snapshot_threshold_bytes, SNAPSHOT_BYTES_MIN);
        Triggers { entries, bytes, ahead, beside: u64::MAX, every: entries, within }
    }

    /// What the front ends see of it.
    pub(crate) fn view(&self) -> GroupView {
        let (Group { told, store, config, .. }, capabilities) = (self, self.class.protocol.capabilities());
        let verification = || Verification {
            me: config.node.id,
            first: self.class.membership().voices(),
            fast_reads: self.protocol_settings().fast_reads,
            within: config.times.answer_within,
        };
        GroupView {
            is_member: self.is_member,
            // Without a leader, every node is a master to its Redis clients.
            leader: match capabilities.is_leaderless() {
                true => Number::new(config.node.id.0.into()),
                false => told.leader.clone(),
            },
            replicas: match capabilities.communication {
                Communication::Star => Number::default(),
                Communication::AllToAll => told.replicas.clone(),
            },
            extent: Extent {
                longest_key: store.longest_key.clone(),
                longest_string: store.longest_string.clone(),
                largest_record: store.largest_record.clone(),
                bounds: store.bounds.clone(),
                memory: store.memory.clone(),
            },
            memory_max: self.memory_max(),
            level: store.level.clone(),
            keys: store.keys.clone(),
            expiring: store.expiring.clone(),
            loaded: told.loaded.clone(),
            // A node that is not a member compares the members' replies anyway.
            verification: (self.is_member && self.verifies()).then(verification),
        }
    }
}

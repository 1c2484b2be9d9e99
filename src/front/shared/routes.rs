//! [`Routes`]: what the front end knows about the groups of its node. The node publishes a new value for each version of the catalog.

use super::network_split::Availability;
use crate::{Extent, FrontEnds, Verification};
use quorate_catalog::Router;
use quorate_core::base::{GroupId, SharedCounter, Tuning, level};
use std::collections::BTreeMap;
use std::sync::Arc;

/// The catalog's routing table, and the shared counters of each active group.
#[derive(Clone, Debug)]
pub struct Routes {
    /// Finds the group of a key.
    pub router: Router,
    /// The number of shards on each node.
    pub shards: u8,
    /// What the front ends of those shards share. It is the same in every version.
    pub front_ends: FrontEnds,
    /// Every active group of the catalog, whether this node is a member or not.
    pub groups: BTreeMap<GroupId, Arc<GroupView>>,
}

/// One group, as the front ends of a node see it. It is replaced when the group's placement changes.
#[derive(Clone, Debug, Default)]
pub struct GroupView {
    /// Whether this node has a replica. Otherwise it forwards batches to the members, and `extent` is an estimate from past replies.
    pub is_member: bool,
    /// The leader, as far as this node knows; 0 for none.
    pub leader: SharedCounter,
    /// How many replicas exchange messages with each other for each batch; 0 if only a leader sends to the
    /// others.
    pub replicas: SharedCounter,
    /// The size of the group's data.
    pub extent: Extent,
    /// The group's equal share of its class's quota in bytes; 0 for none.
    pub memory_max: u64,
    pub pool: PoolView,
    /// The feature level in force.
    pub level: SharedCounter,
    /// The number of keys in the local replica.
    pub keys: SharedCounter,
    /// How many of them expire.
    pub expiring: SharedCounter,
    /// 0 while the local replica is replaying its log.
    pub loaded: SharedCounter,
    /// 1 while the local replica is being repaired, and serves no reads.
    pub repairing: SharedCounter,
    /// The facts that decide how the group is served during a network split.
    pub availability: Availability,
    /// The batching settings that adaptation chooses, and the counts that it needs. Set only if adaptation is
    /// on.
    pub tuning: Option<Arc<Tuning>>,
    /// Set if replies wait for confirmation by other replicas. Reads then go through the log.
    pub verification: Option<Verification>,
}

/// A partition's part in the quota of its class (`machine::pool`).
#[derive(Clone, Debug, Default)]
pub struct PoolView {
    /// The quota that the partitions on one node share; 0 for none, and if the class has only one.
    pub bytes: u64,
    /// The bytes that the partition's models have reserved, and do not use yet.
    pub reserved: SharedCounter,
    /// The limit that its members have voted for; 0 for none.
    pub limit: SharedCounter,
}

impl GroupView {
    /// Whether the local replica is below [`level::MINIMUM`]. Without one, the members refuse the group's batches themselves.
    #[inline]
    pub fn is_below_level(&self) -> bool {
        self.is_member && !level::is_served(self.level.get())
    }

    /// Whether the group's commands get `-LOADING`.
    #[inline]
    pub fn is_loading(&self) -> bool {
        self.loaded.get() == 0 || self.is_below_level()
    }
}

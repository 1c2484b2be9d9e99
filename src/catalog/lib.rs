//! The [`Catalog`]: which consensus groups a cluster has, and which group owns each key.
//!
//! A [`Class`] is the set of keys with one prefix, replicated by one protocol. Its hash slots are divided
//! into *partitions*, each replicated by one group, and these groups have consecutive ids. *Group 1* also
//! holds the cluster's metadata. An *era* is the period in which a class runs one protocol, between two
//! switches.
//!
//! A class whose partitions are on different nodes is stored as several [`Class`] values, one for each
//! *replica set*: consecutive partitions that have the same members. A *move* changes the members of a class,
//! and a *placement* records them. A node's *position* is its id within groups, from 1 to 63, which a later
//! node may reuse.
//!
//! The catalog is one versioned document that is replaced whole. Version 0 follows from the configuration,
//! and group 1 orders the later versions.

pub mod change;
pub mod clients;
mod codec;
pub mod database;
mod dealings;
pub mod handovers;
pub mod initial;
pub mod moves;
pub mod named_nodes;
pub mod operation;
pub mod organisations;
mod placement;
pub mod policy;
pub mod quotas;
pub mod regions;
pub mod resize;
pub mod restore;
pub mod rotations;
mod router;
pub mod sections;
pub mod sets;
pub mod shards;
mod slot;
pub mod switch;
pub mod tolerance;

pub use placement::{Configuration, Host, Placement};
pub use router::Router;
pub use slot::{SLOTS, key_slot};

use quorate_consensus::ProtocolKind;
use quorate_core::base::{GROUP_ONE, GroupId, NodeId, NodeSet, level};
use quorate_core::crypto::threshold::Dealing;
use quorate_core::crypto::{ClusterId, HybridSignature, VerifyingKey};
use quorate_core::limits::NODES_MAX;
use quorate_core::wire::members::{MemberId, Membership};
use regions::{Locality, Regions};
use sections::Sections;
use std::collections::BTreeMap;
use std::ops::{Range, RangeInclusive};
use std::sync::Arc;
use switch::Era;

/// The name of the class that owns all keys without a matching prefix.
pub const DEFAULT_CLASS: &str = "default";
/// The maximum size of an encoded catalog. It travels as one argument, one message and one log record.
pub const CATALOG_BYTES_MAX: usize = 256 << 10;
/// The maximum number of groups that exist at one time.
pub const GROUPS_MAX: u32 = 65_536;
/// The maximum length of a class's name, and of its prefix, in bytes.
pub(crate) const NAME_BYTES_MAX: usize = 255;

/// An operator's definition of a class, from the configuration or at run time.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Definition {
    /// The name of the class.
    pub name: String,
    /// The protocol of its groups.
    pub protocol: ProtocolKind,
    /// The prefix of its keys.
    pub prefix: String,
    /// The members of its groups; `None` for all nodes.
    pub nodes: Option<NodeSet>,
    /// The number of groups.
    pub partitions: u32,
    /// The memory quota of the whole class in bytes, 0 for no limit; `None` for `store.maxmemory`.
    pub memory_max: Option<u64>,
    /// Its regions. [`Definition::placed`] derives `nodes` from them.
    pub locality: Locality,
}

/// The lifecycle state of a class. Only an active class has groups on the nodes and receives commands.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ClassState {
    /// The groups that have owned the prefix so far are being fenced (made to refuse its keys) and checked
    /// for existing keys.
    Creating,
    /// It serves its keys.
    Active,
    /// Its groups are gone, and the fences are being lifted.
    Dropping,
}

/// The keys with one prefix, and the groups that replicate them. Only `state` changes, except by a switch of its protocol.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Class {
    /// The class's name. Only the replica sets of one class, and its groups before and after a resize, share
    /// a name.
    pub name: String,
    /// The protocol of its groups.
    pub protocol: ProtocolKind,
    /// The prefix of its keys. It is unique in the same way as the name, and empty only for the default
    /// class.
    pub prefix: String,
    /// The group of partition 0. The others follow it.
    pub first_group: GroupId,
    /// The number of groups, from 1 to [`SLOTS`].
    pub partitions: u32,
    /// The initial members of its groups. [`Catalog::placement`] has the current ones.
    pub members: NodeSet,
    /// How many members may be Byzantine; 0 under a crash-tolerant protocol.
    pub faulty: u8,
    /// Its initial quota; see [`Definition::memory_max`]. [`Catalog::memory_max`] has the current one.
    pub memory_max: Option<u64>,
    /// The feature level at which its groups start.
    pub level: u64,
    /// The initial signing keys of all nodes, members or not, in ascending order of id. Empty under a
    /// crash-tolerant protocol. In a post-quantum cluster their fingerprints follow
    /// ([`quorate_core::crypto::hybrid::identity_slot`]).
    pub keys: Vec<(NodeId, VerifyingKey)>,
    /// The operator's key when the class was created.
    pub operator: Option<VerifyingKey>,
    /// The threshold keys of the initial members, if the protocol needs them.
    pub dealing: Option<Dealing>,
    /// Whether it serves keys.
    pub state: ClassState,
    /// The regions of its data, its witness and its leaders.
    pub locality: Locality,
    /// Its current era. The fields that describe its initial members refer to the start of this era.
    pub era: Era,
}

/// All classes of a cluster.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Catalog {
    /// The cluster that it is valid for.
    pub cluster: ClusterId,
    /// Increases by one with each change.
    pub version: u64,
    /// The id of the next new group. Ids are never reused.
    pub next_group: GroupId,
    /// In ascending order of `first_group`. The first is the default class, and it begins with group 1.
    pub classes: Vec<Class>,
    /// The placements that do not follow from their class alone, by the class's first group.
    pub placements: BTreeMap<GroupId, Arc<Placement>>,
    /// For each node position, the last node there that has begun to leave the cluster. In ascending order of
    /// position.
    pub departed: Vec<MemberId>,
    /// The last version that added a node to the cluster, removed one or changed its key.
    pub nodes_changed: u64,
    /// The region of each node.
    pub regions: Regions,
    /// The optional parts, which may be filled only from feature level 4 on.
    pub sections: Sections,
    /// The operator's signature over [`Catalog::digest`].
    pub signature: Option<HybridSignature>,
}

impl ClassState {
    /// The name in JSON and in tables.
    pub fn name(self) -> &'static str {
        match self {
            ClassState::Creating => "creating",
            ClassState::Active => "active",
            ClassState::Dropping => "dropping",
        }
    }
}

impl Definition {
    /// Defines a class with one group on all nodes, without a quota of its own.
    pub fn new(name: impl Into<String>, protocol: ProtocolKind, prefix: impl Into<String>) -> Definition {
        let (name, prefix, locality) = (name.into(), prefix.into(), Locality::default());
        Definition { name, protocol, prefix, nodes: None, partitions: 1, memory_max: None, locality }
    }
}

impl Class {
    /// The default class of a new cluster. A Byzantine-tolerant one also needs `faulty`, `keys` and `operator`.
    pub fn new_default(protocol: ProtocolKind, partitions: u32, members: NodeSet, level: u64) -> Class {
        Class {
            name: DEFAULT_CLASS.into(),
            protocol,
            prefix: String::new(),
            first_group: GROUP_ONE,
            partitions,
            members,
            faulty: 0,
            memory_max: None,
            level,
            keys: Vec::new(),
            operator: None,
            dealing: None,
            era: Era::default(),
            state: ClassState::Active,
            locality: Locality::default(),
        }
    }
    /// The ids of its groups.
    pub fn ids(&self) -> Range<u32> {
        self.first_group.0..self.first_group.0 + self.partitions
    }
    /// Its groups, in the order of their partitions.
    pub fn groups(&self) -> impl Iterator<Item = GroupId> + use<> {
        self.ids().map(GroupId)
    }
    /// The group that owns a hash slot.
    #[inline]
    pub fn group_of_slot(&self, slot: u16) -> GroupId {
        GroupId(self.first_group.0 + u32::from(slot) * self.partitions / u32::from(SLOTS))
    }
    /// The hash slots that one of its groups owns.
    pub fn slots(&self, group: GroupId) -> RangeInclusive<u16> {
        let start = |partition: u32| (partition * u32::from(SLOTS)).div_ceil(self.partitions);
        let partition = group.0 - self.first_group.0;
        start(partition) as u16..=(start(partition + 1) - 1) as u16
    }
    /// The initial quota of each of its groups in bytes, or 0 for no limit. `default` is the node's `store.maxmemory`.
    pub fn group_memory_max(&self, default: u64) -> u64 {
        self.share_of(self.memory_max.unwrap_or(default))
    }
    /// The part of a quota that each of its groups gets.
    pub fn share_of(&self, quota: u64) -> u64 {
        match (quota, u64::from(self.partitions)) {
            (whole @ 0, _) | (whole, 1) => whole,
            (whole, partitions) => (whole / partitions).max(1 << 20),
        }
    }
    /// The initial membership of its groups, other than group 1.
    pub fn membership(&self) -> Membership {
        Configuration::initial(self).membership(self)
    }
}

impl Catalog {
    /// Builds version 0 from the default class and the classes that the configuration lists. They take the
    /// feature level, keys and operator of `default`.
    pub fn genesis(cluster: ClusterId, default: Class, definitions: &[Definition]) -> Catalog {
        let next_group = GroupId(GROUP_ONE.0 + default.partitions);
        let mut catalog = Catalog::new(cluster, 0, next_group, Vec::new());
        catalog.classes.push(Class { keys: keys_for(default.protocol, &default.keys), ..default.clone() });
        for definition in definitions {
            catalog.push(definition, &default, ClassState::Active);
        }
        catalog
    }

    /// An unsigned catalog without moves or regions.
    fn new(cluster: ClusterId, version: u64, next_group: GroupId, classes: Vec<Class>) -> Catalog {
        Catalog {
            cluster,
            version,
            next_group,
            classes,
            placements: BTreeMap::new(),
            departed: Vec::new(),
            nodes_changed: 0,
            regions: Regions::default(),
            sections: Sections::default(),
            signature: None,
        }
    }

    /// Appends a class, without checking the definition. `cluster` is a template that supplies all nodes,
    /// their keys, the operator and the feature level.
    fn push(&mut self, definition: &Definition, cluster: &Class, state: ClassState) {
        let Definition { name, protocol, prefix, nodes, partitions, memory_max, locality } =
            definition.clone();
        let members = nodes.unwrap_or(cluster.members);
        let tolerated = if protocol.capabilities().is_byzantine() { (members.len() - 1) / 3 } else { 0 };
        self.classes.push(Class {
            name,
            protocol,
            prefix,
            first_group: self.next_group,
            partitions,
            members,
            faulty: tolerated as u8,
            memory_max,
            level: cluster.level,
            keys: keys_for(protocol, &cluster.keys),
            operator: cluster.operator,
            dealing: None,
            state,
            locality,
            era: Era::default(),
        });
        self.next_group.0 += partitions;
    }

    /// The class of group 1. It has the keys without a matching prefix, unless other groups have taken them
    /// over ([`Catalog::is_owner`]).
    pub fn default_class(&self) -> &Class {
        &self.classes[0]
    }
    /// The class with this name, or its first replica set, in any state.
    pub fn named(&self, name: &str) -> Option<&Class> {
        self.classes.iter().find(|class| class.name == name && self.is_owner(class))
    }
    /// The classes that serve keys.
    pub fn active(&self) -> impl Iterator<Item = &Class> {
        self.classes.iter().filter(|class| class.state == ClassState::Active)
    }
    /// The active class that a group belongs to.
    pub fn class_of(&self, group: GroupId) -> Option<&Class> {
        let after = self.classes.partition_point(|class| class.first_group <= group);
        let class = &self.classes[after.checked_sub(1)?];
        (class.state == ClassState::Active && class.ids().contains(&group.0)).then_some(class)
    }
    /// Whether a group is gone for good: its id was allocated, and its class is neither active nor being
    /// created.
    pub fn has_dropped(&self, group: GroupId) -> bool {
        let holds = |class: &Class| class.state != ClassState::Dropping && class.ids().contains(&group.0);
        (GROUP_ONE..self.next_group).contains(&group) && !self.classes.iter().any(holds)
    }
    /// Whether a Byzantine-tolerant class serves keys.
    pub fn has_byzantine_group(&self) -> bool {
        self.active().any(|class| class.protocol.capabilities().is_byzantine())
    }
    /// The number of groups that serve keys.
    pub fn group_count(&self) -> u32 {
        self.active().map(|class| class.partitions).sum()
    }

    /// The feature level from which every node understands this version.
    pub fn level_needed(&self) -> u64 {
        let moves_by_era = self.moving().any(|(class, _)| class.is_switching());
        let has_client =
            |class| self.placement(class).goal().keys.iter().any(|(id, _)| clients::is_native(*id));
        if !self.sections.handovers.is_empty()
            || self.sections.named_nodes.is_some()
            || self.sections.governance != Default::default()
            || self.restore().is_some()
            || self
                .sections
                .backup
                .as_ref()
                .is_some_and(|plan| sections::backup_bytes_max(level::V5) < plan.len())
        {
            level::V6
        } else if self.sections.backup.is_some() {
            level::V5
        } else if moves_by_era
            || self.classes.iter().any(has_client)
            || self.owners().count() < self.classes.len()
            || self.sections != Default::default()
        {
            level::V4
        } else {
            level::V3
        }
    }

    /// Whether this catalog can be a later version of `earlier`: it keeps or drops each class or switches its
    /// protocol, and reuses no group id.
    pub fn continues(&self, earlier: &Catalog) -> bool {
        let is_kept = |class: &Class| {
            let is_same = |old: &Class| {
                *old == Class { state: old.state, ..class.clone() } || class.has_switched_from(old)
            };
            let same = earlier
                .classes
                .iter()
                .find(|old| old.first_group == class.first_group)
                .filter(|old| is_same(old));
            same.is_some_and(|old| old.state as u8 <= class.state as u8)
        };
        // The default class is compared only by its protocol and partitions. Each node derives it from its
        // own configuration, which may lack signing keys that were added to the other nodes' configurations.
        let (first, first_before) = (self.default_class(), earlier.default_class());
        // A class that is being created has no groups, and its version may have lost the compare-and-set. So
        // its ids may be allocated again.
        let is_tentative =
            |last: &&Class| last.state == ClassState::Creating && last.ids().end == earlier.next_group.0;
        let unused =
            earlier.classes.last().filter(is_tentative).map_or(earlier.next_group, |last| last.first_group);
        unused <= self.next_group
            && self.sections.rotations.complete.starts_with(&earlier.sections.rotations.complete)
            && self
                .sections
                .shards
                .strip_prefix(&earlier.sections.shards[..])
                .is_some_and(|new| new.iter().all(|(first, _)| unused <= *first))
            && earlier
                .policy()
                .is_none_or(|old| self.policy().is_some_and(|new| new.first_group == old.first_group))
            && first.protocol == first_before.protocol
            && (!self.is_owner(first) || earlier.is_owner(first_before))
            && (first.partitions == first_before.partitions || first.partitions == 1 && !self.is_owner(first))
            && self.classes[1..].iter().all(|class| unused <= class.first_group || is_kept(class))
    }

    /// Whether the change from this version to `next` needs the operator's signature. Once a cluster has a Byzantine-tolerant class, every
    /// change does, so that no node can take keys from that class or fork the catalog.
    pub fn needs_signature(&self, next: &Catalog) -> bool {
        let is_byzantine = |class: &Class| class.protocol.capabilities().is_byzantine();
        self.signature.is_some()
            || next.policy().is_some()
            || self.classes.iter().chain(&next.classes).any(is_byzantine)
    }
}

fn keys_for(protocol: ProtocolKind, keys: &[(NodeId, VerifyingKey)]) -> Vec<(NodeId, VerifyingKey)> {
    if protocol.capabilities().is_byzantine() { keys.to_vec() } else { Vec::new() }
}

/// The shard that hosts a group, on every node of a cluster with `shards` shards.
#[inline]
pub fn shard_of(group: GroupId, shards: u8) -> u8 {
    (group.0.wrapping_sub(GROUP_ONE.0) % u32::from(shards)) as u8
}

/// The node that has the client id `client` in a group other than group 1. It is the inverse of
/// `client_position`.
pub(crate) fn node_at(client: NodeId) -> NodeId {
    NodeId(client.0 - NODES_MAX as u8)
}

//! Replica sets: the parts of a class whose partitions lie on different nodes.
//!
//! Each entry of [`Catalog::classes`] has one placement, so such a class is a run of entries with the same
//! name, and each entry is a *replica set*. Members change per entry. Keys, quotas and transactions belong to
//! the [whole](Catalog::whole) class.

use super::regions::Regions;
use super::{Catalog, Class, ClassState, Definition, Placement};
use quorate_core::base::{GROUP_ONE, GroupId, NodeId, NodeSet};
use quorate_core::wire::members::MemberId;
use std::sync::Arc;

/// The maximum number of partitions of a class that is spread over replica sets. It is also the limit for
/// transactions and indexes.
pub(crate) const SETS_MAX: u32 = 256;

/// Merges the replica sets of one class into one value with all partitions.
fn join(sets: &[Class]) -> Class {
    Class { partitions: sets.iter().map(|set| set.partitions).sum(), ..sets[0].clone() }
}

impl Catalog {
    /// Whether two adjacent entries are replica sets of the same class. The old and the new groups of a
    /// resize are not.
    fn are_siblings(&self, one: &Class, next: &Class) -> bool {
        one.name == next.name
            && one.first_group != GROUP_ONE
            && self.resize().is_none_or(|resize| resize.to.start != next.first_group.0)
    }

    /// The replica sets of each class.
    pub(super) fn runs(&self) -> impl Iterator<Item = &[Class]> {
        self.classes.chunk_by(|one, next| self.are_siblings(one, next))
    }

    /// All replica sets of the class that `set` belongs to.
    pub fn sets_of<'a>(&'a self, set: &'a Class) -> &'a [Class] {
        let Ok(at) = self.classes.binary_search_by_key(&set.first_group, |other| other.first_group) else {
            return std::slice::from_ref(set);
        };
        let is_joined = |pair: &&[Class]| self.are_siblings(&pair[0], &pair[1]);
        let before = self.classes[..=at].windows(2).rev().take_while(is_joined).count();
        &self.classes[at - before..=at + self.classes[at..].windows(2).take_while(is_joined).count()]
    }

    /// Whether the class of this replica set has more than one replica set.
    pub fn is_spread(&self, set: &Class) -> bool {
        1 < self.sets_of(set).len()
    }

    /// The class of this replica set with all its partitions. The members are those of its first set.
    pub fn whole(&self, set: &Class) -> Class {
        join(self.sets_of(set))
    }

    /// Each whole class that owns its prefix, in any state.
    pub fn owners(&self) -> impl Iterator<Item = Class> {
        self.runs().filter(|sets| self.is_owner(&sets[0])).map(join)
    }

    /// The active replica set with this [`Catalog::title`], or the first one of the class with this name.
    pub fn active_named(&self, title: &str) -> Option<&Class> {
        let (name, partition) = title.split_once('/').unwrap_or((title, "0"));
        let first = self.named(name).filter(|first| first.state == ClassState::Active)?;
        let group = self.whole(first).groups().nth(partition.parse().ok()?)?;
        self.class_of(group).filter(|set| name == title || self.is_spread(set))
    }

    /// A name that no other replica set has, such as `orders`, `orders/4` for the set that begins with
    /// partition 4, or `orders (new)` during a resize.
    pub fn title(&self, set: &Class) -> String {
        let role = match self.resize() {
            _ if self.is_owner(set) => "",
            _ if set.first_group == GROUP_ONE => " (metadata)",
            Some(resize) if resize.to.contains(&set.first_group.0) => " (new)",
            _ => " (old)",
        };
        match self.sets_of(set) {
            [first, _, ..] => format!("{}/{}{role}", set.name, set.first_group.0 - first.first_group.0),
            _ => format!("{}{role}", set.name),
        }
    }

    /// Whether every new node of the cluster joins this replica set, which is so for the default class unless
    /// it is spread.
    pub(crate) fn is_on_every_node(&self, set: &Class) -> bool {
        set.prefix.is_empty() && !self.is_spread(set)
    }

    /// Places the last class, which is new. With `replicas`, each partition becomes a replica set with that
    /// many of the class's members. `ids` has the nodes' full ids.
    pub(super) fn place_last(&mut self, replicas: Option<u8>, ids: &[MemberId]) {
        let start = self.classes.len() - 1;
        if let Some(replicas) = replicas {
            let class = self.classes.remove(start);
            let faulty = if class.protocol.capabilities().is_byzantine() { (replicas - 1) / 3 } else { 0 };
            let set = |(first_group, members): (GroupId, NodeSet)| Class {
                first_group,
                partitions: 1,
                members,
                faulty,
                ..class.clone()
            };
            self.classes.extend(class.groups().zip(spread(class.members, &self.regions, replicas)).map(set));
        }
        for set in &self.classes[start..] {
            let placement = Placement::initial(set, ids);
            if placement != Placement::initial(set, &[]) {
                self.placements.insert(set.first_group, Arc::new(placement));
            }
        }
    }
}

/// Whether these entries with the same name form a valid class.
pub(super) fn fit_together(sets: &[Class]) -> bool {
    let fits = |one: &Class, next: &Class| {
        (one.ids().end, &one.prefix, one.protocol, one.state)
            == (next.first_group.0, &next.prefix, next.protocol, next.state)
    };
    sets.len() == 1 || sets.is_sorted_by(fits) && join(sets).partitions <= SETS_MAX
}

/// Yields the members of each partition in turn. They are in as many regions as possible, and then on the
/// nodes with the fewest partitions so far.
pub fn spread(nodes: NodeSet, regions: &Regions, replicas: u8) -> impl Iterator<Item = NodeSet> {
    let mut loads = [0_u32; 256];
    std::iter::repeat_with(move || {
        let mut members = NodeSet::default();
        for _ in 0..replicas {
            let neighbours =
                |node: NodeId| members.iter().filter(|other| regions.of(*other) == regions.of(node)).count();
            let best = nodes
                .without(members)
                .iter()
                .min_by_key(|node| (neighbours(*node), loads[usize::from(node.0)]));
            members.extend(best);
        }
        members.iter().for_each(|node| loads[usize::from(node.0)] += 1);
        members
    })
}

/// Checks that each partition of a class can have `replicas` of these nodes.
pub fn check_replicas(class: &Definition, nodes: NodeSet, replicas: u8) -> Result<(), String> {
    let (capabilities, protocol, count) = (class.protocol.capabilities(), class.protocol.name(), nodes.len());
    let least = if capabilities.is_byzantine() { super::change::BYZANTINE_MEMBERS_MIN } else { 1 };
    Err(if capabilities.is_eventual() || capabilities.needs_regions() {
        format!(
            "every member of a class with the protocol {protocol} holds all its partitions; leave out --replicas"
        )
    } else if class.locality.witness_region.is_some() || class.locality.leader_region.is_some() {
        "a class with a witness region or a leader region has the same members in all partitions; leave out --replicas".into()
    } else if usize::from(replicas) < least {
        format!("{replicas} replicas are too few for {protocol}; give at least {least}")
    } else if count < usize::from(replicas) {
        format!(
            "{replicas} replicas need as many voters with data, but the class can use {count}; add nodes, or give fewer"
        )
    } else if !(2..=SETS_MAX).contains(&class.partitions) {
        format!(
            "replicas are spread by partition, and {} is out of range; give --partitions 2 to {SETS_MAX}",
            class.partitions
        )
    } else {
        return Ok(());
    })
}

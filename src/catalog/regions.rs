//! Placement by region. [`Regions`] says where the nodes are, and [`Locality`] where a class may keep its
//! data and its leaders.

use super::change::list;
use super::{Catalog, Definition};
use bytes::BufMut;
use quorate_consensus::Capabilities;
use quorate_core::base::{Arrange, NodeId, NodeSet, SortedMap, SortedSet};
use quorate_core::wire::members::{MemberId, MemberRole, array, text};
use std::collections::BTreeSet;

/// The maximum length of a region's name.
pub(crate) const REGION_BYTES_MAX: usize = 32;

/// The region of each node, by its position (its number from 1 to 63). Empty in a cluster without regions.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Regions(SortedMap<NodeId, String>);

/// The regions of a class. The default allows everything.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Locality {
    /// The regions that may hold its data; empty for any.
    pub regions: BTreeSet<String>,
    /// The region of its witness.
    pub witness_region: Option<String>,
    /// The region that leads its groups while a member there is up.
    pub leader_region: Option<String>,
    /// The initial witness, which [`Definition::placed`] chooses.
    pub witnesses: NodeSet,
}

/// Why a class cannot have its regions.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum RegionError {
    #[error(
        "the region name {0:?} is invalid; use 1 to {REGION_BYTES_MAX} lowercase letters, digits and '-', and begin with a letter"
    )]
    Name(String),
    #[error("the cluster has no regions; create it with `quorate init --regions`")]
    NoRegions,
    #[error("no voter is in the region {region:?}; choose from {known}")]
    Unknown { region: String, known: String },
    #[error("node {node} is outside the class's regions; choose from the nodes {}", list(*.allowed))]
    Outside { node: NodeId, allowed: NodeSet },
    #[error("a {0} class has no witnesses; leave out the witness region, or choose a protocol that has them")]
    NoWitnesses(&'static str),
    #[error(
        "the witness region {0:?} must hold none of the class's data; name the other regions that hold it"
    )]
    WitnessWithData(String),
    #[error("a witness needs at least 2 members with data beside it, but the class has {0}; name more nodes")]
    TooFewWithData(usize),
    #[error("the leaders of a {0} class cannot be pinned; leave out the leader region")]
    NoPinning(&'static str),
    #[error("no member with data is in the leader region {0:?}; choose one of the class's regions")]
    NoLeader(String),
    #[error(
        "a {protocol} class needs members in at least 4 regions, but has them in {count}; add regions, or choose pbft"
    )]
    TooFewRegions { protocol: &'static str, count: usize },
    #[error(
        "{faulty} faulty region(s) could hold {held} of the class's {members} members, but must hold less than a third; \
         spread the members more evenly"
    )]
    Uneven { faulty: usize, held: usize, members: usize },
    #[error("node {0} has no region yet; repeat `ctl members add` for it while it runs")]
    NoRegion(NodeId),
}

/// Parses a region's name, ignoring case. The result is also valid within a class's name and a key prefix.
pub fn region_name(typed: &str) -> Result<String, RegionError> {
    let name = typed.trim().to_ascii_lowercase();
    let is_valid = name.starts_with(|first: char| first.is_ascii_alphabetic())
        && name.len() <= REGION_BYTES_MAX
        && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-');
    if is_valid { Ok(name) } else { Err(RegionError::Name(typed.into())) }
}

/// Whether a protocol has a leader that can hand over to a chosen member.
pub fn can_pin_leaders(capabilities: Capabilities) -> bool {
    !capabilities.is_byzantine() && !capabilities.is_leaderless()
}

impl Regions {
    /// Whether no node has a region.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
    /// The region of a node.
    pub fn of(&self, node: NodeId) -> Option<&str> {
        self.0.get(&node).map(String::as_str)
    }
    /// The nodes of a region.
    pub fn nodes(&self, region: &str) -> NodeSet {
        self.iter().filter(|(_, name)| *name == region).map(|(node, _)| node).collect()
    }
    /// All regions, sorted.
    pub fn names(&self) -> Vec<&str> {
        self.iter().map(|(_, name)| name).collect::<SortedSet<_>>().into_iter().collect()
    }
    /// `members` by region, in the order of [`Regions::names`]. Regions without a member are left out.
    pub fn split(&self, members: NodeSet) -> Vec<NodeSet> {
        let sets = self.names().into_iter().map(|name| self.nodes(name).and(members));
        sets.filter(|set| !set.is_empty()).collect()
    }
    /// Each node with its region, in ascending order of position.
    pub fn iter(&self) -> impl Iterator<Item = (NodeId, &str)> {
        self.0.iter().map(|(node, name)| (*node, name.as_str()))
    }
    /// Sets or removes the region of a node. `region` has passed [`region_name`].
    pub fn set(&mut self, node: NodeId, region: Option<String>) {
        match region {
            Some(region) => self.0.insert(node, region),
            None => self.0.remove(&node),
        };
    }

    /// Appends its bytes: count u8 · (node u8 · text)...
    pub fn put(&self, out: &mut Vec<u8>) {
        out.put_u8(self.0.len() as u8);
        for (node, name) in self.iter() {
            out.put_u8(node.0);
            put_name(out, Some(name));
        }
    }

    fn take(bytes: &mut &[u8]) -> Option<Regions> {
        let [count] = array(bytes)?;
        let entry = |bytes: &mut &[u8]| {
            let node = MemberId::at(NodeId(array::<1>(bytes)?[0]), 0)?.position();
            Some((node, take_name(bytes)??))
        };
        (0..count).map(|_| entry(bytes)).collect::<Option<_>>().map(Regions)
    }

    /// Checks the members of a class that tolerates Byzantine regions. Without regions, each node counts as one.
    pub(super) fn check_spread(&self, protocol: &'static str, members: NodeSet) -> Result<(), RegionError> {
        if self.is_empty() {
            return Ok(());
        }
        if let Some(node) = members.iter().find(|node| self.of(*node).is_none()) {
            return Err(RegionError::NoRegion(node));
        }
        let count = self.split(members).len();
        let faulty = count.saturating_sub(1) / 3;
        // Outside the consensus core, replies and digests are trusted when more than a third of the members
        // agree.
        let (held, members) = (self.exposed(members), members.len());
        if faulty == 0 {
            Err(RegionError::TooFewRegions { protocol, count })
        } else if members <= 3 * held {
            Err(RegionError::Uneven { faulty, held, members })
        } else {
            Ok(())
        }
    }

    /// The largest number of members that the tolerated number of faulty regions can hold. At least one
    /// faulty region is assumed.
    pub(super) fn exposed(&self, members: NodeSet) -> usize {
        let mut sizes: Vec<usize> = self.split(members).into_iter().map(NodeSet::len).collect();
        sizes.arrange();
        sizes.iter().rev().take((sizes.len().saturating_sub(1) / 3).max(1)).sum()
    }

    /// Describes a node's region for an error message.
    pub(super) fn describe(&self, node: NodeId) -> String {
        self.of(node).map_or("no known region".into(), |region| format!("the region {region}"))
    }

    /// The nodes among `nodes` that are in `region`. Fails if there are none.
    fn among(&self, region: &str, nodes: NodeSet) -> Result<NodeSet, RegionError> {
        match self.nodes(region).and(nodes) {
            _ if self.is_empty() => Err(RegionError::NoRegions),
            found if found.is_empty() => {
                Err(RegionError::Unknown { region: region.into(), known: self.names().join(", ") })
            }
            found => Ok(found),
        }
    }
}

impl Locality {
    /// Confines a class to one region.
    pub fn within(region: &str) -> Locality {
        Locality { regions: [region.to_owned()].into(), ..Locality::default() }
    }
    /// Whether it restricts anything.
    pub fn is_set(&self) -> bool {
        *self != Locality::default()
    }
    /// The regions in which a member with this role may be; empty for any.
    pub(crate) fn allowed(&self, role: MemberRole) -> Vec<&str> {
        match &self.witness_region {
            Some(region) if role == MemberRole::Witness => vec![region],
            // A witness holds no data.
            None if role == MemberRole::Witness => Vec::new(),
            _ => self.regions.iter().map(String::as_str).collect(),
        }
    }

    /// Appends its bytes: count u8 · text... · text (witness) · text (leader) · witnesses u64. An empty text is no region.
    pub fn put(&self, out: &mut Vec<u8>) {
        out.put_u8(self.regions.len() as u8);
        self.regions.iter().for_each(|name| put_name(out, Some(name)));
        put_name(out, self.witness_region.as_deref());
        put_name(out, self.leader_region.as_deref());
        out.put_u64_le(self.witnesses.0);
    }

    pub(super) fn take(bytes: &mut &[u8]) -> Option<Locality> {
        let [count] = array(bytes)?;
        Some(Locality {
            regions: (0..count).map(|_| take_name(bytes)?).collect::<Option<_>>()?,
            witness_region: take_name(bytes)?,
            leader_region: take_name(bytes)?,
            witnesses: NodeSet(u64::from_le_bytes(array(bytes)?)),
        })
    }
}

impl Definition {
    /// Chooses the members that its locality asks for from `voters`, or checks those that it names. A second call changes nothing.
    pub fn placed(self, regions: &Regions, voters: NodeSet) -> Result<Definition, RegionError> {
        let placed = self.with_members(regions, voters)?;
        if placed.protocol.capabilities().needs_regions() {
            regions.check_spread(placed.protocol.name(), placed.nodes.unwrap_or(voters))?;
        }
        Ok(placed)
    }

    /// Sets `nodes` and the witness from the locality, and checks them against its regions.
    fn with_members(mut self, regions: &Regions, voters: NodeSet) -> Result<Definition, RegionError> {
        if !self.locality.is_set() {
            return Ok(self);
        }
        let (locality, capabilities) = (&mut self.locality, self.protocol.capabilities());
        let mut allowed = if locality.regions.is_empty() { voters } else { NodeSet::default() };
        for region in &locality.regions {
            allowed = allowed.or(regions.among(region, voters)?);
        }
        if let Some(region) = &locality.witness_region {
            let there = regions.among(region, voters)?;
            if !capabilities.has_witnesses() {
                return Err(RegionError::NoWitnesses(self.protocol.name()));
            } else if !there.and(allowed).is_empty() {
                return Err(RegionError::WitnessWithData(region.clone()));
            }
            let named = self.nodes.unwrap_or_default().and(there);
            locality.witnesses = named.iter().chain(there.iter()).take(1).collect();
        }
        let with_data = self.nodes.map_or(allowed, |nodes| nodes.without(locality.witnesses));
        if let Some(node) = with_data.without(allowed).iter().next() {
            return Err(RegionError::Outside { node, allowed });
        }
        if !locality.witnesses.is_empty() && with_data.len() < 2 {
            return Err(RegionError::TooFewWithData(with_data.len()));
        }
        if let Some(region) = &locality.leader_region {
            if !can_pin_leaders(capabilities) {
                return Err(RegionError::NoPinning(self.protocol.name()));
            } else if regions.among(region, voters)?.and(with_data).is_empty() {
                return Err(RegionError::NoLeader(region.clone()));
            }
        }
        self.nodes = Some(with_data.or(locality.witnesses));
        Ok(self)
    }
}

impl Catalog {
    pub(super) fn has_regions(&self) -> bool {
        !self.regions.is_empty() || self.classes.iter().any(|class| class.locality.is_set())
    }

    pub(super) fn put_regions(&self, out: &mut Vec<u8>) {
        self.regions.put(out);
        self.classes.iter().for_each(|class| class.locality.put(out));
    }

    pub(super) fn take_regions(&mut self, bytes: &mut &[u8]) -> Option<()> {
        self.regions = Regions::take(bytes)?;
        for class in &mut self.classes {
            class.locality = Locality::take(bytes)?;
            let witnesses = class.locality.witnesses;
            let may_have_one = class.members.and(witnesses).len() == 1 && 2 < class.members.len();
            (witnesses.is_empty() || (witnesses.len() == 1 && may_have_one)).then_some(())?;
        }
        Some(())
    }
}

fn put_name(out: &mut Vec<u8>, name: Option<&str>) {
    let name = name.unwrap_or_default();
    out.put_u8(name.len() as u8);
    out.put_slice(name.as_bytes());
}

/// `None` if the bytes are malformed, and `Some(None)` for no region.
fn take_name(bytes: &mut &[u8]) -> Option<Option<String>> {
    match text(bytes)? {
        name if name.is_empty() => Some(None),
        name => region_name(&name).ok().map(Some),
    }
}

#[cfg(test)]
mod tests;

//! Confines a class (a key prefix with its own groups) to the nodes that the operator has named for it.
//! Automatic healing, rebalancing, resizing and the removal of a node keep its data on those nodes.
//!
//! The class moves to another node only if a command names that node for the class, or as the successor of a
//! member. A `set` here is one replica set of a class: a run of its partitions that have the same members.
//!
//! ```text
//! named nodes   count u16 · (length u8 · the class's name · positions u64)...
//! ```

use super::moves::MoveError;
use super::regions::Regions;
use super::{Catalog, Class, Definition};
use quorate_core::base::{NodeId, NodeSet, level};
use quorate_core::wire::members::{MemberId, MemberRole, array, text};
use std::collections::BTreeMap;

/// The named nodes, by class name. A class may also use its current members, so only the other nodes need to
/// be listed.
pub type NamedNodes = BTreeMap<String, NodeSet>;

impl Catalog {
    /// The only nodes that may hold the data of this replica set's class. `None` if the operator has not named any.
    pub fn named_nodes(&self, set: &Class) -> Option<NodeSet> {
        let listed = self.listed_nodes(&set.name).or_else(|| self.was_named(set).then(NodeSet::default))?;
        let placements = self.sets_of(set).iter().map(|set| self.placement(set));
        Some(placements.fold(listed, |all, it| all.or(it.goal().members).without(it.goal().witnesses)))
    }

    /// The named nodes that the catalog records for a class, without its current members.
    pub(super) fn listed_nodes(&self, class: &str) -> Option<NodeSet> {
        self.sections.named_nodes.as_ref()?.get(class).copied()
    }

    /// Whether the class predates the recording of named nodes, so that it may have some without a record.
    pub fn may_have_named_nodes(&self, set: &Class) -> bool {
        set.level < level::V6 && !set.prefix.is_empty() && !self.is_spread(set)
    }

    /// Infers whether such an old class had named nodes. It began on all voters unless its nodes were named
    /// or followed from its regions.
    fn was_named(&self, set: &Class) -> bool {
        let has_left = |node: NodeId| self.departed.iter().any(|id| id.position() == node);
        self.may_have_named_nodes(set)
            && set.locality.regions.is_empty()
            && !self.default_class().members.without(set.members).iter().all(has_left)
    }

    /// Whether healing must not give `spare` the replica that `lost` has of this set. A witness holds no data.
    pub fn withholds(&self, set: &Class, lost: MemberId, spare: MemberId) -> bool {
        let placement = self.placement(set);
        let role = placement.host(lost).and_then(|_| placement.goal().role_of(lost.position()));
        role.is_some_and(|role| role != MemberRole::Witness)
            && self.named_nodes(set).is_some_and(|nodes| !nodes.contains(spare.position()))
    }

    /// Fails if a class can neither use `spare` nor go on without `lost`.
    pub fn check_healing(&self, lost: MemberId, spare: MemberId) -> Result<(), MoveError> {
        for set in self.active().filter(|set| self.withholds(set, lost, spare)) {
            let mut rest = self.placement(set).goal().clone();
            rest.remove(lost.position());
            rest.check(set).map_err(|_| MoveError::NotNamed { class: set.name.clone(), lost, spare })?;
        }
        Ok(())
    }

    pub(super) fn name_nodes(&mut self, class: &str, nodes: NodeSet) {
        self.sections.named_nodes.get_or_insert_default().insert(class.into(), nodes);
    }

    /// Removes a node from the list of one class, or of all classes.
    pub(super) fn unname_node(&mut self, class: Option<&str>, node: NodeId) {
        let all = self.sections.named_nodes.iter_mut().flatten();
        all.filter(|(name, _)| class.is_none_or(|it| it == *name)).for_each(|(_, nodes)| nodes.remove(node));
    }

    pub(super) fn forget_named_nodes(&mut self, class: &str) {
        let section = &mut self.sections.named_nodes;
        section.take_if(|all| all.remove(class).is_some() && all.is_empty());
    }
}

/// The named nodes that the class definitions in a configuration file imply, or `None` if there are none.
/// `all` has the nodes on which classes can be placed.
///
/// A class has named nodes if the file has only one definition for it, whose nodes are not just those that
/// its regions would select.
pub fn implied_by(classes: &[Definition], regions: &Regions, all: NodeSet) -> Option<NamedNodes> {
    let named = |class: &Definition| {
        let nodes = class.nodes?;
        let has_one_table = classes.iter().filter(|it| it.name == class.name).count() == 1;
        let unnamed = Definition { nodes: None, ..class.clone() }.placed(regions, all);
        let is_derived = unnamed.is_ok_and(|it| it.nodes == Some(nodes));
        (has_one_table && !is_derived && !class.prefix.is_empty()).then(|| (class.name.clone(), nodes))
    };
    let found = NamedNodes::from_iter(classes.iter().filter_map(named));
    (!found.is_empty()).then_some(found)
}

pub(super) fn put(all: &NamedNodes, out: &mut Vec<u8>) {
    out.extend((all.len() as u16).to_le_bytes());
    for (class, nodes) in all {
        out.push(class.len() as u8);
        out.extend(class.bytes().chain(nodes.0.to_le_bytes()));
    }
}

pub(super) fn take(bytes: &mut &[u8]) -> Option<NamedNodes> {
    let one = |bytes: &mut &[u8]| Some((text(bytes)?, NodeSet(u64::from_le_bytes(array(bytes)?))));
    (0..u16::from_le_bytes(array(bytes)?)).map(|_| one(bytes)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::change::{Change, Cluster, Finding, Request};
    use crate::sections::Sections;
    use quorate_consensus::ProtocolKind;
    use quorate_core::base::hex::from_hex;

    const ALL: NodeSet = NodeSet(0b1110);

    fn on(name: &str, nodes: Option<NodeSet>) -> Definition {
        Definition { nodes, ..Definition::new(name, ProtocolKind::Raft, name) }
    }

    fn genesis(level: u64, classes: &[Definition]) -> Catalog {
        Catalog::genesis(Default::default(), Class::new_default(ProtocolKind::Raft, 1, ALL, level), classes)
    }

    fn after(mut catalog: Catalog, request: Request) -> Catalog {
        let cluster = Cluster { level: level::V6, ..Cluster::of(catalog.default_class()) };
        let named = request.named_nodes();
        let mut change = Change::new(request, cluster).unwrap().with_named_nodes(named);
        while change.prepare(&catalog).unwrap().is_some() {
            let next = change.next_version(&catalog, Finding::Clear).unwrap();
            assert!(next.continues(&catalog));
            catalog = Catalog::decode(&next.encode()).unwrap();
        }
        catalog
    }

    fn named(catalog: &Catalog, class: &str) -> Option<NodeSet> {
        catalog.named_nodes(catalog.named(class).unwrap())
    }

    #[test]
    fn a_class_keeps_its_named_nodes_until_it_is_dropped() {
        let created = after(genesis(level::V6, &[]), Request::Create(on("a", Some(ALL))));
        assert_eq!((named(&created, "a"), created.level_needed()), (Some(ALL), level::V6));
        let dropped = after(created, Request::Drop("a".into()));
        assert_eq!(named(&after(dropped, Request::Create(on("a", None))), "a"), None);
    }

    #[test]
    fn an_old_class_has_named_nodes_if_it_left_one_out_or_its_creation_is_repeated() {
        let old = genesis(level::V5, &[on("few", Some(NodeSet(0b110))), on("all", Some(ALL))]);
        assert_eq!([named(&old, "few"), named(&old, "all")], [Some(NodeSet(0b110)), None]);
        let repeated = after(old, Request::Create(on("all", Some(ALL))));
        assert_eq!((repeated.version, named(&repeated, "all")), (1, Some(ALL)));
    }

    #[test]
    fn a_configuration_names_the_nodes_that_follow_neither_from_regions_nor_from_replicas() {
        let mut regions = Regions::default();
        ALL.iter().for_each(|node| regions.set(node, Some("eu".into())));
        let within = |name, nodes| Definition {
            locality: crate::regions::Locality::within("eu"),
            ..on(name, Some(nodes))
        };
        let sets = [NodeSet(0b110), NodeSet(0b1100)].map(|nodes| on("spread", Some(nodes)));
        let others = [on("all", Some(ALL)), on("any", None), within("eu", ALL), within("few", NodeSet(0b10))];
        let found = implied_by(&[&sets[..], &others].concat(), &regions, ALL).unwrap();
        assert_eq!(Vec::from_iter(found.keys()), ["all", "few"]);
    }

    /// The bytes are in stored catalogs. Never change them.
    #[test]
    fn the_format_is_stable() {
        let (bytes, mut encoded) = (from_hex("09010001610e0000000000000000").unwrap(), Vec::new());
        let sections = Sections::take(&mut &bytes[..]).unwrap();
        assert_eq!(sections.named_nodes, Some([("a".to_string(), ALL)].into()));
        sections.put(&mut encoded);
        assert_eq!(encoded, bytes);
    }
}

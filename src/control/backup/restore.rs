//! Turns the groups of an old cluster into those of a new one. A group's *seed* is the snapshot and the log
//! records with which its members start. Nothing here does I/O; `control::offline::new_cluster` writes the
//! result.

use super::file::Reader;
use super::{ClassShape, Locations, Manifest, Progress, failure};
use crate::failure::{Failure, Kind};
use bytes::Bytes;
use quorate_catalog::regions::Locality;
use quorate_catalog::{Definition, Router};
use quorate_consensus::offline::{seed_position, seed_records};
use quorate_core::base::{GroupId, NodeId, NodeSet, SortedMap, level};
use quorate_core::limits::NODES_MAX;
use quorate_core::wire::Record;
use quorate_core::wire::hop::SnapshotId;
use quorate_replica::groups::{Directory, Groups};
use quorate_replica::identity::members;
use quorate_replica::sizes::Sizes;
use quorate_runtime::config::Resolved;
use quorate_store::Store;
use quorate_store::snapshot::import::{Import, Imported};
use quorate_store::values::Values;
use std::io::Read;
use std::sync::Arc;

/// The smallest group that tolerates a Byzantine member.
pub const BYZANTINE_NODES_MIN: usize = 4;

/// Creates the initial state of each group of a new cluster.
#[derive(Clone)]
pub struct Seeder {
    groups: Arc<Groups>,
    router: Arc<Router>,
    /// Where a group's long values go if they do not fit into memory.
    pub(crate) values: Option<Arc<ValuesOf>>,
    /// If set, only the groups of this node are restored.
    only: Option<NodeId>,
}

type ValuesOf = dyn Fn() -> Arc<Values> + Send + Sync + std::panic::RefUnwindSafe;

/// What the members of a group need, apart from the bytes of its snapshot.
pub struct Seed {
    /// The snapshot.
    pub id: SnapshotId,
    /// The nodes that get the snapshot.
    pub members: NodeSet,
    /// The shard whose log gets `records`.
    pub shard: u8,
    /// The group's first log records.
    pub records: Vec<Record>,
}

impl Seeder {
    /// `config` is that of any node of the new cluster.
    pub fn new(config: &Resolved, sizes: &Sizes) -> Seeder {
        let groups = Directory::new(config, sizes, &members::first(config)).latest();
        Seeder { router: Arc::new(Router::new(groups.catalog.clone())), groups, values: None, only: None }
    }

    /// Makes `restore` skip the groups of which this node is not a member.
    #[must_use]
    pub fn only_for(self, node: NodeId) -> Seeder {
        Seeder { only: Some(node), ..self }
    }

    /// Whether `restore` needs this group of the old cluster.
    pub fn wants(&self, manifest: &Manifest, old: GroupId) -> bool {
        let has_member = |node| {
            let mut pairs = manifest.groups().zip(self.groups.all.values());
            pairs.any(|((id, _), new)| id == old && new.class.members.contains(node))
        };
        self.only.is_none_or(has_member)
    }

    /// The ids of the new groups, in ascending order.
    pub fn groups(&self) -> impl Iterator<Item = GroupId> {
        self.groups.all.keys().copied()
    }

    /// The new id of each group of the old cluster.
    pub fn new_ids(&self, manifest: &Manifest) -> SortedMap<GroupId, GroupId> {
        manifest.groups().map(|(old, _)| old).zip(self.groups()).collect()
    }

    /// Begins to read an old snapshot as the state of `group`.
    pub fn import(&self, group: GroupId) -> Import<'_> {
        let group = &self.groups.all[&group];
        let import = Import::new(group.store_options(), &self.router);
        let may_be_cold =
            level::is_served(group.class.level) && !group.class.protocol.capabilities().is_eventual();
        match self.values.as_ref().filter(|_| may_be_cold) {
            Some(values_of) => import.with_values(values_of()),
            None => import,
        }
    }

    /// Reads a backup to its end, and passes the state of each group to `install` with the group's new id.
    pub fn restore<E: From<Failure>>(
        &self,
        reader: &mut Reader<impl Read>,
        progress: &mut dyn Progress,
        mut install: impl FnMut(GroupId, Imported) -> Result<(), E>,
    ) -> Result<(), E> {
        let ids = self.new_ids(&reader.header.manifest);
        progress.begin(ids.len());
        while let Some(old) = reader.next_group()? {
            if !self.wants(&reader.header.manifest, old) {
                reader.read_group(|_| Ok::<(), String>(()))?;
                continue;
            }
            let mut import = self.import(ids[&old]);
            reader.read_group(|bytes| {
                progress.add_bytes(bytes.len());
                import.feed(bytes)
            })?;
            install(ids[&old], import.finish().map_err(|why| reader.invalid_group(old, why))?)?;
            progress.step();
        }
        Ok(())
    }

    /// The seed of `group`, and its snapshot in chunks.
    pub fn seed<'a>(
        &self,
        group: GroupId,
        state: &'a mut Imported,
    ) -> (Seed, impl Iterator<Item = Bytes> + use<'a>) {
        let group = &self.groups.all[&group];
        let (slot, term) = seed_position(group.class.protocol, &group.protocol_settings());
        let digest = state.digest();
        let (id, chunks) = state.snapshot(slot, term);
        let records = seed_records(group.class.protocol, id, digest);
        (Seed { id, members: group.class.members, shard: group.shard, records }, chunks)
    }

    /// The store with which a member of `group` starts.
    pub fn load(&self, group: GroupId, state: &mut Imported) -> Store {
        let ((seed, mut chunks), mut store) =
            (self.seed(group, state), self.groups.all[&group].empty_store());
        let mut loading = store.loading(seed.id);
        let fed = chunks.try_for_each(|chunk| loading.feed(&chunk));
        fed.and_then(|()| store.replace(loading)).expect("an import writes valid snapshots");
        store
    }
}

/// The classes other than the default class, for a new cluster of `nodes` nodes without regions.
pub fn definitions(manifest: &Manifest, nodes: usize) -> Result<Vec<Definition>, Failure> {
    let define = |set| {
        let mut defined = definition(set, manifest.nodes(), nodes)?;
        if 1 < manifest.sets_of(set).len() {
            defined.nodes.get_or_insert((1..=set.members.len().min(nodes) as u8).map(NodeId).collect());
        }
        Ok(defined)
    };
    manifest.classes[1..].iter().map(define).collect()
}

/// Gives `classes` the regions that they had, and returns the region of each of the `nodes` new nodes.
pub fn keep_regions(
    manifest: &Manifest,
    locations: &Locations,
    nodes: usize,
    classes: &mut [Definition],
) -> Result<Vec<String>, Failure> {
    let regions: Option<Vec<String>> =
        manifest.nodes().iter().map(|node| locations.region_at(*node)).collect();
    let unknown =
        "the regions of the old nodes are not recorded; leave out --keep-regions, or pass --without-regions";
    let regions = regions.ok_or_else(|| failure(Kind::Usage, unknown))?;
    if regions.len() != nodes {
        let message = format!(
            "to keep its regions, the new cluster needs the old number of nodes, {}, but it has {nodes}; change --nodes or --hosts, \
             or pass --without-regions to let all data go to any node",
            regions.len()
        );
        return Err(failure(Kind::Usage, message));
    }
    for class in classes {
        class.locality = locations.locality_of(&class.name);
        // A witness may have been in any region, but it would now hold data.
        let Locality { regions: allowed, witness_region, .. } = &class.locality;
        let is_allowed = |node: &NodeId| {
            let region = &regions[usize::from(node.0) - 1];
            allowed.is_empty() || allowed.contains(region) || witness_region.as_ref() == Some(region)
        };
        class.nodes = class.nodes.map(|nodes| nodes.iter().filter(is_allowed).collect());
    }
    Ok(regions)
}

/// The definition of a class in a cluster of `nodes` nodes. It keeps its number of members. Each member also
/// keeps its *rank*, its index in the list of nodes, if the new cluster has enough nodes for that.
fn definition(class: &ClassShape, old_nodes: &[u8], nodes: usize) -> Result<Definition, Failure> {
    if class.is_byzantine() && nodes < BYZANTINE_NODES_MIN {
        let (name, protocol, plural) = (&class.name, &class.protocol, if nodes == 1 { "" } else { "s" });
        let message = format!(
            "the {protocol} class {name} cannot run on {nodes} node{plural}; pass --nodes {BYZANTINE_NODES_MIN} or more"
        );
        return Err(failure(Kind::Usage, message));
    }
    let nodes = nodes.clamp(1, NODES_MAX);
    let mut ranks: Vec<usize> =
        (0..old_nodes.len()).filter(|rank| class.members.contains(&old_nodes[*rank])).collect();
    let is_everywhere = ranks.len() == old_nodes.len();
    if ranks.len() < class.members.len() || ranks.iter().any(|rank| nodes <= *rank) {
        let first = ranks.first().copied().unwrap_or(0);
        ranks = (first..first + class.members.len().min(nodes)).map(|rank| rank % nodes).collect();
    }
    let members: NodeSet = ranks.iter().map(|rank| NodeId(*rank as u8 + 1)).collect();
    Ok(Definition {
        name: class.name.clone(),
        protocol: class.kind().expect("the manifest is checked"),
        prefix: class.prefix.clone(),
        nodes: (!is_everywhere && members.len() < nodes).then_some(members),
        partitions: class.partitions,
        memory_max: class.maxmemory,
        locality: Default::default(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_class_keeps_its_size_and_its_ranks_as_far_as_the_new_cluster_allows() {
        let members = |old: &[u8], nodes| {
            let (name, protocol, prefix) =
                ("c".into(), quorate_consensus::ProtocolKind::DEFAULT.name().into(), "c".into());
            let members = old.to_vec();
            let class = ClassShape {
                name,
                protocol,
                prefix,
                first_group: 2,
                partitions: 1,
                members,
                faulty: 0,
                maxmemory: None,
            };
            let found = definition(&class, &[2, 4, 5, 7, 9], nodes).unwrap().nodes;
            found.map(|nodes| nodes.iter().map(|node| node.0).collect::<Vec<_>>())
        };
        assert_eq!(members(&[2, 4, 5, 7, 9], 7), None);
        assert_eq!(members(&[4, 7, 9], 5), Some(vec![2, 4, 5]));
        assert_eq!(members(&[5, 7, 9], 4), Some(vec![1, 3, 4]));
        assert_eq!(members(&[5, 7, 9], 1), None);
    }
}

//! Checks the properties of a whole-node run with several groups. *Healing* is the run's last phase, in which
//! the faults have ended. A class's *parent* is the class that owns its prefix before it is created.
//!
//! - All nodes hold the same catalog at each version, and creating a class hides no acknowledged key.
//! - After healing, every group with a quorum accepts writes at every node, even while another group has no
//!   quorum.
//! - At rest, each log is within its bound, and no snapshot of a dropped group is left.

use super::inspect::id;
use super::node::Instance;
use super::world::World;
use crate::coverage::Reached;
use crate::violation::{fail, hold};
use hdrhistogram::Histogram;
use quorate_catalog::{Catalog, Class, ClassState, Configuration, Router};
use quorate_core::base::{GROUP_ONE, GroupId, NodeSet, SortedMap, SortedSet};
use quorate_runtime::log;
use quorate_runtime::meter::Report;
use std::sync::Arc;

const CATALOG_AGREEMENT: &str = "one catalog per version";
const NO_HIDDEN_KEY: &str = "a creation hides no key";
const INDEPENDENCE: &str = "progress beside a stalled group";
const BOUNDED_LOG: &str = "bounded log";
const BOUNDED_SNAPSHOTS: &str = "bounded snapshot files";

/// The checker's state for the groups of a run.
pub(super) struct GroupRun {
    /// The voters of group 1, if they have changed.
    first: Option<Configuration>,
    /// The newest catalog that any node has accepted.
    pub catalog: Arc<Catalog>,
    /// The catalog with which the cluster began.
    pub genesis: Arc<Catalog>,
    router: Router,
    versions: SortedMap<u64, Arc<Catalog>>,
    /// The catalog of each node at its last check.
    followed: SortedMap<usize, Arc<Catalog>>,
    /// The prefixes that operators have asked for, and those that they have begun to drop. None is used twice.
    pub new_prefixes: Vec<String>,
    pub dropped_prefixes: Vec<String>,
    /// For each new prefix whose class has never been active, a key that was acknowledged under it, and so
    /// belongs to the parent. Clients never delete such keys.
    keys_of_parents: SortedMap<String, String>,
    /// The prefixes of all classes that have been active.
    ever_active: SortedSet<String>,
    stage: Stage,
    /// The nodes at which a group has acknowledged a write in this stage.
    served: SortedSet<(usize, GroupId)>,
    /// The groups that have yet to acknowledge a write at the node that `World::wanted` names.
    owing: Vec<GroupId>,
    /// The number of keys that `probe_keys` has generated.
    probes: u64,
}

/// A bound that a node's disk exceeds, with a description.
#[derive(PartialEq, Eq, Debug)]
pub(super) enum Excess {
    Log(String),
    Snapshots(String),
}

/// The steps of healing that precede the audit, the final read of every key.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Stage {
    /// Operators complete their requests.
    Changes,
    /// Each group takes a write at each node.
    Writes,
    /// Each group takes a write at each other node while this node is cut off, which leaves some group
    /// without a quorum.
    Isolated(usize),
    Done,
}

impl GroupRun {
    pub fn new(catalog: Catalog) -> GroupRun {
        let catalog = Arc::new(catalog);
        GroupRun {
            first: None,
            genesis: catalog.clone(),
            router: Router::new(catalog.clone()),
            catalog,
            versions: SortedMap::new(),
            followed: SortedMap::new(),
            new_prefixes: Vec::new(),
            dropped_prefixes: Vec::new(),
            keys_of_parents: SortedMap::new(),
            ever_active: SortedSet::new(),
            stage: Stage::Changes,
            served: SortedSet::new(),
            owing: Vec::new(),
            probes: 0,
        }
    }

    /// Checks the `catalog` that a node follows. `is_lenient` suspends the checks, after a disk has ignored a
    /// sync.
    pub fn follows(&mut self, node: usize, catalog: &Arc<Catalog>, is_lenient: bool) {
        if self.followed.insert(node, catalog.clone()).is_some_and(|last| Arc::ptr_eq(&last, catalog)) {
            return;
        }
        let known = self.versions.entry(catalog.version).or_insert_with(|| catalog.clone());
        hold!(
            CATALOG_AGREEMENT,
            known == catalog || is_lenient,
            "node {} has {catalog:?}, another has {known:?}",
            node + 1
        );
        if catalog.version <= self.catalog.version {
            return;
        }
        (self.catalog, self.router) = (catalog.clone(), Router::new(catalog.clone()));
        for class in catalog.active() {
            let hidden = self.keys_of_parents.get(&class.prefix);
            hold!(
                NO_HIDDEN_KEY,
                hidden.is_none() || is_lenient,
                "{} is active, but its parent has {hidden:?}",
                class.name
            );
            self.ever_active.insert(class.prefix.clone());
        }
    }

    /// Records that `node` has acknowledged a write to `key`.
    pub fn acknowledged(&mut self, node: usize, key: String) {
        self.served.insert((node, self.router.group_of(key.as_bytes())));
        let is_parents = |prefix: &&String| {
            key.starts_with(*prefix)
                && !self.ever_active.contains(*prefix)
                && !self.dropped_prefixes.contains(prefix)
        };
        if let Some(prefix) = self.new_prefixes.iter().find(is_parents) {
            self.keys_of_parents.insert(prefix.clone(), key);
        }
    }

    /// Returns a fresh key for each group in `owing`. If a dropped class's prefix now belongs to the group,
    /// the key has that prefix, to check that writes to it are accepted again.
    pub fn probe_keys(&mut self) -> Vec<String> {
        let mut keys = Vec::new();
        for group in &self.owing {
            let Some(class) = self.router.class_with(*group) else { continue };
            let is_freed = |prefix: &&String| self.router.class_of(prefix.as_bytes()) == class;
            let prefix = self.dropped_prefixes.iter().rfind(is_freed).unwrap_or(&class.prefix);
            let mut candidates = std::iter::repeat_with(|| {
                self.probes += 1;
                format!("{prefix}p{}", self.probes)
            });
            keys.extend(candidates.find(|key| self.router.group_of(key.as_bytes()) == *group));
        }
        keys
    }

    pub fn have_quorums(&self, nodes: &[usize]) -> bool {
        self.catalog.active().all(|class| self.has_quorum(class, nodes))
    }

    /// Finds the first of `nodes` at which some groups with a quorum among `nodes` have yet to acknowledge a
    /// write.
    fn find_owing(&mut self, nodes: &[usize]) -> Option<usize> {
        let owed = |node: usize| {
            let serving = self.catalog.active().filter(|it| {
                self.catalog.is_owner(it) && self.has_quorum(it, nodes) && self.has_region(it, node, nodes)
            });
            Vec::from_iter(
                serving.flat_map(Class::groups).filter(|group| !self.served.contains(&(node, *group))),
            )
        };
        let (node, owing) =
            nodes.iter().map(|node| (*node, owed(*node))).find(|(_, owing)| !owing.is_empty())?;
        self.owing = owing;
        Some(node)
    }

    /// Whether `node` cannot follow `group`, because its region has no majority among `nodes`.
    pub fn is_cut_off(&self, node: usize, group: GroupId, nodes: &[usize]) -> bool {
        self.catalog
            .active()
            .any(|class| class.groups().any(|it| it == group) && !self.has_region(class, node, nodes))
    }

    /// A member of a hierarchical class serves it only while its own region has a majority.
    fn has_region(&self, class: &Class, node: usize, nodes: &[usize]) -> bool {
        let up: NodeSet = nodes.iter().copied().map(id).collect();
        let is_down =
            |region: &NodeSet| region.contains(id(node)) && 2 * region.and(up).len() <= region.len();
        !class.protocol.capabilities().needs_regions()
            || !self.catalog.regions.split(class.members).iter().any(is_down)
    }

    fn enter(&mut self, stage: Stage) {
        (self.stage, self.served, self.owing) = (stage, SortedSet::new(), Vec::new());
    }

    fn has_quorum(&self, class: &Class, nodes: &[usize]) -> bool {
        let (up, placement): (NodeSet, _) =
            (nodes.iter().copied().map(id).collect(), self.catalog.placement(class));
        let first = self.first.as_ref().filter(|_| class.first_group == GROUP_ONE);
        let placed = (first.is_none() || 1 < class.partitions).then_some(&placement.current);
        first.into_iter().chain(placed).all(|members| match members.voters().without(up).len() {
            down if class.is_switching() => class.switch_quorum() + down <= class.members.len(),
            _ => self.catalog.may_fail(class, members, up).is_some(),
        })
    }
}

fn without(nodes: &[usize], node: usize) -> Vec<usize> {
    nodes.iter().copied().filter(|other| *other != node).collect()
}

impl World {
    /// Advances the healing of the groups, and returns whether it is complete. Meanwhile `wanted` names the
    /// node at which writes are still needed.
    pub(super) fn heal_groups(&mut self, live: &[usize]) -> bool {
        let (is_operating, now) = (self.is_operating(), self.members.newest());
        let Some(groups) = &mut self.groups else { return true };
        let first =
            || Configuration { members: now.voters(), faulty: now.faulty, ..Configuration::default() };
        groups.first = (0 < now.epoch).then(first);
        let is_changing =
            is_operating || groups.catalog.classes.iter().any(|class| class.state != ClassState::Active);
        // Wait for a change of classes only if it can complete. While a group lacks its quorum it cannot, and
        // writes to its prefix stay refused.
        let can_complete = self.swarm.has_operations() || groups.have_quorums(live);
        if is_changing && can_complete && !matches!(groups.stage, Stage::Isolated(_)) {
            groups.enter(Stage::Changes);
            self.wanted = None;
            return false;
        } else if is_changing {
            groups.dropped_prefixes.clear();
        }
        self.wanted = match groups.stage {
            Stage::Changes | Stage::Done => None,
            Stage::Writes => groups.find_owing(live),
            Stage::Isolated(node) => groups.find_owing(&without(live, node)),
        };
        match groups.stage {
            _ if self.wanted.is_some() => {}
            Stage::Changes => groups.enter(Stage::Writes),
            Stage::Writes => {
                let stalls_some = |node: &usize| {
                    let (rest, active) = (without(live, *node), || groups.catalog.active());
                    !groups.have_quorums(&rest) && active().any(|class| groups.has_quorum(class, &rest))
                };
                let isolated = live.iter().copied().find(stalls_some);
                // With many groups this stage is expensive, so a run with operations enters it only one time
                // in eight.
                let isolated = isolated.filter(|_| !self.swarm.has_operations() || self.prng.chance(1, 8));
                groups.enter(isolated.map_or(Stage::Done, Stage::Isolated));
                isolated.into_iter().for_each(|node| self.network.split(1 << node));
            }
            Stage::Isolated(_) => {
                groups.enter(Stage::Done);
                self.network.heal();
                self.coverage.saw(Reached::BesideStalled);
            }
            Stage::Done => return true,
        }
        false
    }

    /// Returns the first bound that the disks of these nodes exceed, with the node's index.
    pub(super) fn excess_on_disk(&self, live: &[usize]) -> Option<(usize, Excess)> {
        self.groups.as_ref()?;
        live.iter().find_map(|index| {
            let node = &self.nodes[*index];
            let instance = node.instance.as_ref()?;
            let files = super::snapshots::snapshots_on(
                &node.data_disk,
                &quorate_replica::snapshot_files::load::snapshots(&super::node::data()),
            );
            let excess = excess_snapshot(files.into_iter(), &instance.directory.latest().catalog)
                .or_else(|| excess_log(instance))?;
            Some((*index, excess))
        })
    }

    /// Called when healing has taken too long. Fails if a violated property of groups explains that, and
    /// otherwise describes what the groups wait for.
    pub(super) fn explain_groups(&self, excess: Option<(usize, Excess)>, nodes: &str) -> Option<String> {
        let groups = self.groups.as_ref()?;
        match excess {
            Some((node, Excess::Log(what))) => {
                fail(BOUNDED_LOG, format_args!("node {}: {what}\n{nodes}", node + 1))
            }
            Some((node, Excess::Snapshots(what))) => {
                fail(BOUNDED_SNAPSHOTS, format_args!("node {}: {what}\n{nodes}", node + 1))
            }
            None => {}
        }
        let owing = format!(
            "groups {:?} take no write at node {}",
            groups.owing,
            self.wanted.map_or(0, |node| node + 1)
        );
        match groups.stage {
            Stage::Changes => Some(format!("the catalog stays at {:?}", groups.catalog)),
            Stage::Writes => Some(owing),
            Stage::Isolated(node) => {
                fail(INDEPENDENCE, format_args!("{owing} while node {} is cut off\n{nodes}", node + 1))
            }
            Stage::Done => None,
        }
    }
}

/// Checks the numbers of snapshot files. A group has its newest snapshot, and perhaps a damaged one that
/// recovery has skipped.
fn excess_snapshot(mut files: impl Iterator<Item = (GroupId, usize)>, catalog: &Catalog) -> Option<Excess> {
    let (group, count) = files.find(|(group, count)| catalog.has_dropped(*group) || 2 < *count)?;
    Some(Excess::Snapshots(format!("group {group} has {count} files")))
}

fn excess_log(instance: &Instance) -> Option<Excess> {
    let (config, groups) = (instance.directory.config(), instance.directory.latest());
    // Skip a shard with one group, whose log is bounded by that group's snapshots.
    (0..config.cluster.shards).filter(|shard| groups.hosted(*shard).nth(1).is_some()).find_map(|shard| {
        let mut sizes = LogSizes::default();
        instance.report_shard(shard, &mut sizes);
        sizes.excess(config.log.segment_bytes as u32)
    })
}

#[derive(Default)]
struct LogSizes {
    /// The bytes of the records that the log must keep.
    live: Option<u64>,
    /// The bytes of log files that it occupies for them.
    needed: Option<u64>,
}

impl LogSizes {
    fn excess(&self, segment_bytes: u32) -> Option<Excess> {
        let (live, needed) = self.live.zip(self.needed).expect("the log reports its sizes");
        let max = log::bytes_max(live, segment_bytes);
        (max < needed).then(|| {
            Excess::Log(format!("a log needs {needed} bytes for {live} live ones; the bound is {max}"))
        })
    }
}

impl Report for LogSizes {
    fn counter(&mut self, _: &'static str, _: &'static str, _: &[(&'static str, &str)], _: u64) {}
    fn gauge(&mut self, name: &'static str, _: &'static str, _: &[(&'static str, &str)], value: f64) {
        match name {
            "quorate_log_live_bytes" => self.live = Some(value as u64),
            "quorate_log_needed_bytes" => self.needed = Some(value as u64),
            _ => {}
        }
    }
    fn latency(&mut self, _: &'static str, _: &'static str, _: &[(&'static str, &str)], _: &Histogram<u64>) {}
}

#[cfg(test)]
pub(super) mod tests {
    use super::super::{GroupMix, Swarm};
    use super::*;
    use crate::violation::violates;
    use quorate_catalog::Definition;
    use quorate_consensus::ProtocolKind;
    use quorate_core::base::NodeId;

    /// No faults, two shards, a class on nodes 1 and 2, and an idle class.
    pub fn calm(nodes: usize) -> Swarm {
        let class = |name: &str, nodes| Definition {
            name: name.into(),
            protocol: ProtocolKind::Raft,
            prefix: format!("{name}:"),
            nodes,
            partitions: 2,
            memory_max: None,
            locality: Default::default(),
        };
        let classes = vec![class("a", Some([NodeId(1), NodeId(2)].into_iter().collect())), class("z", None)];
        let mut swarm = Swarm::calm(nodes);
        swarm.groups = Some(GroupMix {
            shards: 2,
            partitions: 1,
            classes,
            pbft: None,
            protocol: crate::ProtocolName::Raft,
            operators: 1,
            pause_us: 100_000,
            relaxed: false,
            switches: false,
        });
        swarm
    }

    fn run() -> GroupRun {
        World::new(1, calm(3)).groups.expect("it has groups")
    }

    /// The next version, with the last class under another prefix.
    fn with_prefix(run: &GroupRun, prefix: &str) -> Arc<Catalog> {
        let mut catalog = Catalog { version: 1, ..Catalog::clone(&run.catalog) };
        catalog.classes[2].prefix = prefix.into();
        Arc::new(catalog)
    }

    #[test]
    fn a_calm_cluster_creates_and_drops_groups_and_serves_beside_a_stalled_one() {
        let outcome = World::run_swarm(1, calm(3), 20_000);
        for reached in [Reached::GroupCreated, Reached::GroupDropped, Reached::BesideStalled] {
            assert_ne!(outcome.coverage.count(reached), 0, "{}", reached.name());
        }
        assert_eq!((outcome.failures, outcome.waiting, outcome.starts), (0, 0, 3));
        assert_eq!(outcome, World::run_swarm(1, calm(3), 20_000), "a run is a function of its seed");
    }

    #[test]
    fn full_tier_clients_that_relax_the_order_violate_it() {
        let mut swarm = calm(3);
        (swarm.clients, swarm.think_us, swarm.write_us) = (10, 1_000, 5_000);
        swarm.groups.as_mut().expect("it has groups").relaxed = true;
        violates("order within a connection", || {
            (1..=10).for_each(|seed| _ = World::run_swarm(seed, swarm.clone(), 30_000))
        });
    }

    #[test]
    fn two_catalogs_of_one_version_are_a_violation() {
        let mut run = run();
        let (one, other) = (with_prefix(&run, "x:"), with_prefix(&run, "y:"));
        run.follows(0, &one, false);
        run.follows(1, &one, false);
        violates("one catalog per version", || run.follows(2, &other, false));
    }

    #[test]
    fn a_class_that_becomes_active_over_an_acknowledged_key_is_a_violation() {
        let mut run = run();
        run.new_prefixes.push("n0:".into());
        run.acknowledged(0, "n0:c1".into());
        let next = with_prefix(&run, "n0:");
        violates("a creation hides no key", || run.follows(0, &next, false));
    }

    #[test]
    fn groups_that_wait_for_a_stalled_one_are_a_violation() {
        let mut world = World::new(1, calm(3));
        world.groups.as_mut().expect("it has groups").enter(Stage::Isolated(0));
        violates("progress beside a stalled group", || _ = world.explain_groups(None, ""));
    }

    #[test]
    fn a_pinned_log_and_the_snapshot_of_a_dropped_group_are_violations() {
        let world = World::new(1, calm(3));
        let log = |needed| LogSizes { live: Some(1000), needed: Some(needed) }.excess(4096);
        assert_eq!(log(4 * 4096), None);
        violates("bounded log", || _ = world.explain_groups(Some(0).zip(log(100 * 4096)), ""));
        let mut catalog = Catalog::clone(&run().catalog);
        catalog.classes.pop();
        let files = |group| excess_snapshot([(GroupId(group), 1)].into_iter(), &catalog);
        assert_eq!(files(3), None);
        violates("bounded snapshot files", || _ = world.explain_groups(Some(0).zip(files(4)), ""));
    }
}

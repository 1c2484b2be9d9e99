//! [`Manifest`]: the nodes, shards and classes of a cluster. It is stored in backups as JSON, so fields may be added but never change.
//!
//! A *replica set* (`set`) is a run of a class's partitions that have the same members. Most classes have
//! one. A class that is spread over the nodes has several, which share its name.

use super::deployment::Deployment;
use quorate_catalog::initial::InitialPolicies;
use quorate_catalog::policy::{Policy, Writers};
use quorate_catalog::regions::{Locality, region_name};
use quorate_catalog::{Catalog, Class, GROUPS_MAX};
use quorate_consensus::{Capabilities, ProtocolKind};
use quorate_core::base::{Digest, GROUP_ONE, GroupId, NodeId, SortedMap};
use quorate_core::limits::NODES_MAX;
use quorate_core::machine::quota::{Eviction, Quota};
use quorate_core::wire::members::Membership;
use quorate_runtime::config::Resolved;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

/// What a new cluster needs to be laid out like an old one.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Manifest {
    /// The cluster's id.
    pub cluster: String,
    /// The number of shards of each node.
    pub shards: u8,
    /// The number of native clients.
    pub clients: usize,
    /// The replica sets of the active classes, in ascending order of `first_group`. The first has group 1,
    /// whose members are the nodes of the cluster.
    pub classes: Vec<ClassShape>,
}

/// One replica set of a class. The fields are those of [`Class`].
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ClassShape {
    pub name: String,
    pub protocol: String,
    pub prefix: String,
    pub first_group: u32,
    pub partitions: u32,
    pub members: Vec<u8>,
    pub faulty: u8,
    pub maxmemory: Option<u64>,
}

/// The ids, regions and policies that belong to a [`Manifest`]. Older nodes and backups have none.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Locations {
    /// The position, the id and the region of each node.
    nodes: Vec<(u8, u32, Option<String>)>,
    /// The classes that are restricted to regions, by name.
    classes: SortedMap<String, ClassRegions>,
    /// The eviction policies and zero trust, in words.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub policies: Vec<String>,
    /// The setting `store.maxmemory`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    maxmemory: Option<u64>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    trust: Option<Trust>,
    /// The classes whose nodes the operator named explicitly. Backups of 0.3.0 lack this.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    named: Option<BTreeSet<String>>,
    #[serde(default, skip_serializing_if = "is_unknown")]
    pub(crate) deployment: Deployment,
}

/// The parts of the zero-trust [`Policy`] that carry over to a new cluster.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
struct Trust {
    /// The number of the healing mode, or `None` for the configured one.
    healing: Option<u8>,
    /// The digests of the previous and of the newest table of users.
    users: [[u8; 32]; 2],
    /// The access rules of each native client, by its index in the list of clients, because a new cluster
    /// numbers clients without gaps.
    rules: Vec<(u8, Vec<u8>)>,
}

fn is_unknown(deployment: &Deployment) -> bool {
    *deployment == Deployment::default()
}

const ZERO_TRUST: &str = "zero trust";

fn describe_eviction(eviction: Eviction, class: &str) -> String {
    format!("the eviction policy {} for the class {class:?}", eviction.name())
}

#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
struct ClassRegions {
    regions: BTreeSet<String>,
    witness_region: Option<String>,
    leader_region: Option<String>,
}

impl Locations {
    /// `explicit` has the settings that were set explicitly, or none if the node is not running.
    pub fn of(
        config: &Resolved,
        explicit: &[(String, String)],
        catalog: &Catalog,
        membership: &Membership,
    ) -> Locations {
        let nodes = membership.nodes().iter();
        let nodes =
            nodes.map(|at| (at.0, membership.id_at(at).get(), catalog.regions.of(at).map(String::from)));
        let classes = catalog.active().filter(|class| class.locality.is_set()).map(|class| {
            let Locality { regions, witness_region, leader_region, .. } = class.locality.clone();
            (class.name.clone(), ClassRegions { regions, witness_region, leader_region })
        });
        let caches = catalog.active().filter(|class| catalog.eviction(class) != Default::default());
        let mut policies =
            Vec::from_iter(caches.map(|class| describe_eviction(catalog.eviction(class), &class.name)));
        policies.dedup();
        policies.extend(catalog.policy().map(|_| ZERO_TRUST.into()));
        let trust = catalog.policy().map(|policy| {
            let clients = (0..).zip(&membership.clients);
            let rules =
                clients.filter_map(|(rank, it)| Some((rank, policy.writers.rules.get(&it.id)?.clone())));
            Trust { healing: policy.healing, users: policy.users.map(|it| it.0), rules: rules.collect() }
        });
        let (maxmemory, deployment) =
            (Some(config.store.maxmemory), Deployment::of(config, explicit, membership));
        let named = catalog.active().filter(|set| catalog.named_nodes(set).is_some());
        Locations {
            named: Some(named.map(|set| set.name.clone()).collect()),
            nodes: nodes.collect(),
            classes: classes.collect(),
            policies,
            maxmemory,
            trust,
            deployment,
        }
    }
    /// The addresses and settings of the nodes.
    pub fn deployment(&self) -> &Deployment {
        &self.deployment
    }
    /// The old `store.maxmemory`. Backups of 0.2.0 lack it.
    pub fn maxmemory(&self) -> Option<u64> {
        self.maxmemory
    }
    /// Whether the old cluster had zero trust.
    pub fn has_zero_trust(&self) -> bool {
        self.policies.iter().any(|policy| policy == ZERO_TRUST)
    }
    /// Whether the signed users and the rules of zero trust are recorded. Backups of 0.2.0 lack them.
    pub fn has_trust_rules(&self) -> bool {
        self.trust.is_some()
    }
    /// The value of `cluster.policies` for the new cluster. `maxmemory` is the quota of a class that has none of its own.
    pub fn new_policies(&self, manifest: &Manifest, maxmemory: u64) -> Option<Vec<u8>> {
        let mut policies = InitialPolicies::default();
        let mut first_group = GROUP_ONE;
        for set in &manifest.classes {
            let mut all = Eviction::ALL.into_iter().map(|(eviction, _)| eviction);
            let eviction = all.find(|it| self.policies.contains(&describe_eviction(*it, &set.name)));
            if let Some(eviction) = eviction.filter(|_| manifest.sets_of(set)[0] == *set) {
                let bytes = set.maxmemory.unwrap_or(maxmemory);
                policies.quotas.insert(first_group, Quota { version: 0, bytes, eviction });
            }
            first_group.0 += set.partitions;
        }
        policies.zero_trust = self.trust.as_ref().map(|Trust { healing, users, rules }| {
            let id = |rank: u8| NodeId((NODES_MAX as u8 + 1).saturating_add(rank));
            let rules = rules.iter().map(|(rank, rules)| (id(*rank), rules.clone())).collect();
            let (writers, users) = (Writers { rules, ..Writers::default() }, users.map(Digest));
            Policy { healing: *healing, users, writers, ..Policy::new(GROUP_ONE, Default::default()) }
        });
        // A restore writes `nodes` for other classes too, so the configuration must say which classes had
        // explicitly named nodes. The list also exempts the prefixes from the checks for a new class.
        let named = manifest.classes.iter().filter(|set| self.has_named_nodes(manifest, set));
        let has_prefixes = manifest.classes.iter().any(|set| !set.prefix.is_empty());
        policies.named_nodes =
            has_prefixes.then(|| named.map(|set| (set.name.clone(), Default::default())).collect());
        policies.encode()
    }
    /// Whether a class had explicitly named nodes. If the backup does not say, this is assumed for a class
    /// that leaves out a node, unless its regions or replica sets explain that.
    fn has_named_nodes(&self, manifest: &Manifest, set: &ClassShape) -> bool {
        match &self.named {
            Some(named) => named.contains(&set.name),
            None => {
                !set.prefix.is_empty()
                    && set.members.len() < manifest.nodes().len()
                    && manifest.sets_of(set).len() == 1
                    && !self.classes.contains_key(&set.name)
            }
        }
    }
    /// Whether any node has a region.
    pub fn has_regions(&self) -> bool {
        self.nodes.iter().any(|(.., region)| region.is_some())
    }
    /// Whether any class is restricted to regions.
    pub fn confines_data(&self) -> bool {
        self.classes.values().any(|class| !class.regions.is_empty())
    }
    /// The id of the node at a position.
    pub fn id_at(&self, position: u8) -> u32 {
        self.nodes.iter().find(|(at, ..)| *at == position).map_or(position.into(), |(_, id, _)| *id)
    }
    pub(crate) fn region_at(&self, position: u8) -> Option<String> {
        let (.., region) = self.nodes.iter().find(|(at, ..)| *at == position)?;
        region_name(region.as_ref()?).ok()
    }
    pub(crate) fn locality_of(&self, class: &str) -> Locality {
        let found = self.classes.get(class).cloned().unwrap_or_default();
        let valid = |name: String| region_name(&name).ok();
        Locality {
            regions: found.regions.into_iter().filter_map(valid).collect(),
            witness_region: found.witness_region.and_then(valid),
            leader_region: found.leader_region.and_then(valid),
            ..Locality::default()
        }
    }
}

impl Manifest {
    /// The manifest of the cluster with this catalog, in which group 1 has this membership.
    pub fn of(config: &Resolved, catalog: &Catalog, membership: &Membership) -> Manifest {
        let shape = |class: &Class| {
            let is_default = class.first_group == GROUP_ONE;
            let placement = catalog.placement(class);
            let current = &placement.current;
            let members = match () {
                _ if is_default => membership.nodes(),
                // During a move, both a joining and a leaving replica may hold writes that no other has.
                _ if class.protocol.capabilities().is_eventual() => placement.positions(),
                _ => current.members,
            };
            let faulty = if is_default { membership.faulty } else { current.faulty };
            ClassShape {
                name: class.name.clone(),
                protocol: class.protocol.name().into(),
                prefix: class.prefix.clone(),
                first_group: class.first_group.0,
                partitions: if catalog.is_owner(class) { class.partitions } else { 1 },
                members: members.iter().map(|node| node.0).collect(),
                faulty: if class.protocol.capabilities().is_byzantine() { faulty } else { 0 },
                maxmemory: catalog.memory_max(class),
            }
        };
        Manifest {
            cluster: config.cluster.id.to_string(),
            shards: config.cluster.shards,
            clients: membership.clients.len(),
            classes: catalog
                .active()
                .filter(|set| set.first_group == GROUP_ONE || catalog.is_owner(set))
                .map(shape)
                .collect(),
        }
    }

    /// Checks what the other methods rely on. Call it on a manifest from a file or from a node.
    pub fn check(&self) -> Result<(), String> {
        if self.classes.first().is_none_or(|class| class.first_group != GROUP_ONE.0) {
            return Err("it has no default class".into());
        }
        let (mut next, mut count) = (0, 0);
        for class in &self.classes {
            if class.kind().is_none() {
                return Err(format!("this release does not know the protocol {:?}", class.protocol));
            }
            let end = u64::from(class.first_group) + u64::from(class.partitions);
            count += u64::from(class.partitions);
            let has_groups = 0 < class.partitions && count <= GROUPS_MAX.into() && end <= u32::MAX.into();
            if u64::from(class.first_group) < next || !has_groups || class.members.is_empty() {
                return Err(format!("the class {:?} has invalid groups or no members", class.name));
            }
            next = end;
        }
        Ok(())
    }

    /// All replica sets of the class that `set` belongs to.
    pub(crate) fn sets_of<'a>(&'a self, set: &'a ClassShape) -> &'a [ClassShape] {
        let mut classes = self.classes[1..].chunk_by(|one, next| one.name == next.name);
        classes
            .find(|sets| set.first_group != GROUP_ONE.0 && sets[0].name == set.name)
            .unwrap_or(std::slice::from_ref(set))
    }
    /// The partitions of all replica sets of a class.
    pub(crate) fn partitions_of(&self, set: &ClassShape) -> u32 {
        self.sets_of(set).iter().map(|set| set.partitions).sum()
    }
    /// The nodes of the cluster, in ascending order of position.
    pub fn nodes(&self) -> &[u8] {
        &self.classes[0].members
    }
    /// All groups in ascending order of id, each with its class.
    pub fn groups(&self) -> impl Iterator<Item = (GroupId, &ClassShape)> {
        self.classes.iter().flat_map(|class| class.groups().map(move |group| (group, class)))
    }
    /// Whether any class tolerates Byzantine nodes.
    pub fn is_byzantine(&self) -> bool {
        self.classes.iter().any(ClassShape::is_byzantine)
    }
}

impl ClassShape {
    /// Its protocol, if this release knows it.
    pub fn kind(&self) -> Option<ProtocolKind> {
        ProtocolKind::named(&self.protocol)
    }
    /// Whether its protocol tolerates Byzantine members.
    pub fn is_byzantine(&self) -> bool {
        self.kind().is_some_and(|kind| kind.capabilities().is_byzantine())
    }
    /// What its protocol can do. Panics unless the manifest has passed [`Manifest::check`].
    pub(crate) fn capabilities(&self) -> Capabilities {
        self.kind().expect("the manifest is checked").capabilities()
    }
    /// Its groups, in the order of their partitions.
    pub fn groups(&self) -> impl Iterator<Item = GroupId> + use<> {
        (self.first_group..self.first_group + self.partitions).map(GroupId)
    }
    /// The name of one of the class's groups in messages.
    pub fn title(&self, group: GroupId) -> String {
        match self.partitions {
            1 => self.name.clone(),
            _ => format!("{}/{}", self.name, group.0 - self.first_group),
        }
    }
}

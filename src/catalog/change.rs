//! Creates and drops classes (key prefixes with their own groups): `check` validates a definition, and
//! [`Change`] decides each next version of the catalog.
//!
//! The *parent* class owns the prefix's keys while the class does not exist. A *fence* makes the parent's
//! groups refuse those keys. A *handover* records that a prefix's keys have passed to other groups, and its
//! *horizon* is the newest client timestamp that the former groups may have seen (see `handovers`). A
//! *replica set*, or *set*, is a run of a class's partitions that have the same members.
//!
//! Nothing here does I/O. A driver repeats four steps until [`Change::prepare`] returns `None`:
//!
//! 1. Give the newest committed catalog to [`Change::prepare`].
//! 2. Do what the [`Preparation`] says in every group of the parent class.
//! 3. Give the horizon that the groups report to [`Change::note_horizon`], and the [`Finding`] to
//!    [`Change::next_version`].
//! 4. Compare-and-set that version in group 1. Whether it wins or loses, group 1 then holds a newer catalog.
//!
//! Each version follows from the catalog that was prepared, and commits only directly after it. So a class
//! becomes active only if its prefix has been fenced without interruption since the scan, whatever other
//! changes run at the same time.
//!
//! Before the first Byzantine-tolerant class becomes `Active`, every node must have the signed `Creating`
//! version in its log. From then on no correct node accepts an unsigned version, so a faulty leader of group
//! 1 cannot give a lagging node a forged one.
//!
//! A group that is created at run time starts without fences, because its replicas may create it from
//! different versions. That is safe because every front end that knows the group also knows the classes whose
//! prefixes extend the group's.

use super::handovers::Handover;
use super::resize::Phase;
use super::sets::{SETS_MAX, check_replicas};
use super::tolerance::Tolerance;
use super::{
    CATALOG_BYTES_MAX, Catalog, Class, ClassState, Configuration, DEFAULT_CLASS, Definition, GROUPS_MAX,
    NAME_BYTES_MAX, SLOTS,
};
use quorate_core::base::{Arrange, GroupId, NodeId, NodeSet, Stamp, level};
use quorate_core::crypto::VerifyingKey;
use quorate_core::wire::members::{Member, MemberId, Membership};
use std::fmt::Write;

/// The smallest group that tolerates one Byzantine member.
pub const BYZANTINE_MEMBERS_MIN: usize = 4;
/// The largest memory quota. Consensus cores count a quota in MiB, in 32 bits.
const MEMORY_BYTES_MAX: u64 = (u32::MAX as u64) << 20;
/// The limit on the versions that one change proposes. It needs at most five, and the rest allows for losing
/// the compare-and-set to other changes.
const VERSIONS_MAX: u32 = 32;
/// An error shows at most this many bytes of a key.
pub const EXAMPLE_BYTES_MAX: usize = 128;

/// The properties that a new class inherits from its cluster.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Cluster {
    /// All nodes.
    pub nodes: NodeSet,
    /// The known signing keys, in ascending order of id.
    pub keys: Vec<(NodeId, VerifyingKey)>,
    /// The operator's key.
    pub operator: Option<VerifyingKey>,
    /// The feature level in force.
    pub level: u64,
    /// The quota of a Byzantine-tolerant class that names none. Its replicas must agree on one, so this is needed where the nodes'
    /// `store.maxmemory` may differ.
    pub memory_max: Option<u64>,
}

/// The members of group 1, as they were when the catalog had a certain version.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Nodes {
    /// That version. It must have been read before the members.
    pub version: u64,
    /// The ids of all nodes.
    pub ids: Vec<MemberId>,
    /// The voters with data, which are the members of a class that names none.
    pub voters: NodeSet,
}

/// Why a class is not created or dropped.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum ChangeError {
    #[error(
        "the class name {0:?} is invalid; use 1 to {NAME_BYTES_MAX} ASCII letters, digits, '-', '_' and '.', and begin with a letter"
    )]
    Name(String),
    #[error(
        "a class named {0:?} already exists with other settings; choose another name, or drop that class first"
    )]
    NameTaken(String),
    #[error(
        "the default class owns all keys without a matching prefix, and cannot be created or dropped; name another class"
    )]
    DefaultClass,
    #[error("the prefix has {0} bytes; give one of 1 to {NAME_BYTES_MAX} bytes")]
    PrefixLength(usize),
    #[error(
        "the prefix {0:?} is not a pattern, so it would match only keys with a `*` there; leave out the `*`"
    )]
    PrefixStar(String),
    #[error(
        "the prefix {prefix:?} belongs to the class {owner:?}; choose another prefix, or drop that class first"
    )]
    PrefixTaken { prefix: String, owner: String },
    #[error("{0} partitions are out of range; give 1 to {SLOTS}, the number of hash slots")]
    Partitions(u32),
    #[error(
        "the cluster would have {0} groups, above the limit of {GROUPS_MAX}; use fewer partitions, or drop a class"
    )]
    TooManyGroups(u64),
    #[error("only {0} group ids are left, and ids are never reused; use fewer partitions")]
    IdsExhausted(u32),
    #[error(
        "the catalog would have {0} bytes, above the limit of {CATALOG_BYTES_MAX}; drop a class, or use partitions instead of many prefixes"
    )]
    TooLarge(usize),
    #[error("the list of nodes is empty; name at least one, or omit the list to use all nodes")]
    NoNodes,
    #[error("node {node} is not in the cluster; choose from the nodes {}", list(*.nodes))]
    UnknownNode { node: NodeId, nodes: NodeSet },
    #[error(
        "a memory quota of {0} bytes is above the limit of {MEMORY_BYTES_MAX}; give a smaller one, or 0 for no limit"
    )]
    Memory(u64),
    #[error(
        "a {protocol} class needs at least {BYZANTINE_MEMBERS_MIN} members to tolerate a Byzantine one, but would have {count}; \
         use more nodes, or a crash-tolerant protocol"
    )]
    TooFewMembers { protocol: &'static str, count: usize },
    #[error(
        "a {protocol} class needs the signing key of every node, but that of node {node} is unknown; set its `signing_key` in \
         `[[cluster.members]]`, or create the class with `quorate ctl groups create` while all nodes are up"
    )]
    NoSigningKey { protocol: &'static str, node: NodeId },
    #[error("the nodes {0} and {1} have the same signing key; give each node a key of its own")]
    SharedSigningKey(NodeId, NodeId),
    #[error(
        "a {0} class needs an operator key, but the cluster has none; make one with `quorate keygen operator.key`, set \
         `cluster.operator` on every node, and restart them one at a time"
    )]
    NoOperator(&'static str),
    #[error(
        "keys with the prefix {prefix:?} exist, for example {}; delete them first, or choose another prefix",
        super::database::describe(.example)
    )]
    KeysExist { prefix: String, example: Vec<u8> },
    #[error("there is no class named {0:?}; `quorate ctl groups list` shows the names")]
    NoSuchClass(String),
    #[error(
        "the class {name:?}, whose prefix overlaps, is in the state `{state}`; wait for that change, repeat it, or run \
         `quorate ctl groups drop --name {name}`"
    )]
    Overlaps { name: String, state: &'static str },
    #[error(
        "another command dropped the class {0:?} while it was being created; repeat the command to create it"
    )]
    DroppedMeanwhile(String),
    #[error(
        "the change did not finish within {VERSIONS_MAX} versions of the catalog because of other changes; repeat the command"
    )]
    Contended,
    #[error(
        "node {0} is leaving the cluster; wait for `quorate ctl members remove` or `replace`, or repeat it, and then create the class"
    )]
    Leaving(MemberId),
    #[error("the nodes of the cluster have changed since this command began; repeat it")]
    NodesChanged,
    #[error(
        "the class {name:?} has a quorum among the unreachable nodes {}, which may go on acknowledging writes that are then lost; \
         reconnect or start them, or stop them for good and pass --accept-data-loss",
        list(*.nodes)
    )]
    MayServe { name: String, nodes: NodeSet },
    #[error(transparent)]
    Region(#[from] super::regions::RegionError),
}

/// An operator's request to create or drop a class at run time.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Request {
    /// Create a class. It succeeds without a change if an equal one is active.
    Create(Definition),
    /// Drop the class with this name, in any state, with all its keys.
    Drop(String),
}

/// What must be done in each group of [`Catalog::parent`] of the prefix before the next version is published.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Preparation {
    /// The prefix of the class that changes.
    pub prefix: String,
    /// Whether the group must first adopt the catalog's fences.
    pub fence: bool,
    /// Whether it must then be searched for a key with the prefix.
    pub scan: bool,
}

/// The result of a [`Preparation`].
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Finding {
    /// Every group did what was asked, and has no such key.
    Clear,
    /// The first [`EXAMPLE_BYTES_MAX`] bytes of a key with the prefix.
    Key(Vec<u8>),
    /// A group holds other fences with the same or a later version, although the catalog is still the newest. They come from a version
    /// that was signed but never committed. A higher version replaces them.
    OtherFences,
}

/// A request in progress.
#[derive(Clone, Debug)]
pub struct Change {
    request: Request,
    cluster: Cluster,
    /// The cluster's nodes when the change began (`among`).
    nodes: Option<Nodes>,
    /// The first group of the class that this change works on. It distinguishes that class from a later one
    /// with the same name.
    class: Option<GroupId>,
    /// The existing key that has caused the creation to be undone.
    example: Option<Vec<u8>>,
    /// How many versions this change has proposed.
    versions: u32,
    /// How many of the new class's nodes hold each partition. `None` for all of them.
    replicas: Option<u8>,
    /// The nodes to which the operator has confined the class.
    named_nodes: Option<NodeSet>,
    /// The newest horizon that the groups have reported for the next version.
    horizon: Stamp,
    /// Whether the class may be dropped although its unreachable members could go on serving.
    accepts_loss: bool,
}

impl Cluster {
    /// The cluster that a default class describes. That is right for version 0.
    pub fn of(default: &Class) -> Cluster {
        let (nodes, keys) = (default.members, default.keys.clone());
        Cluster { nodes, keys, operator: default.operator, level: default.level, memory_max: None }
    }
}

impl Catalog {
    /// The active class that owns the keys with `prefix` if no class has exactly that prefix.
    pub fn parent(&self, prefix: &str) -> &Class {
        let is_above =
            |class: &&Class| class.prefix.len() < prefix.len() && prefix.starts_with(&class.prefix);
        self.active()
            .filter(is_above)
            .filter(|class| self.is_owner(class))
            .max_by_key(|class| class.prefix.len())
            .unwrap_or(self.default_class())
    }

    /// The prefixes that the groups of `class` refuse, sorted. None begins with another.
    pub fn fences(&self, class: &Class) -> Vec<&str> {
        if self.is_frozen(class) {
            return vec![""];
        }
        let is_below = |other: &&Class| {
            let is_longer = class.prefix.len() < other.prefix.len();
            is_longer && other.prefix.starts_with(&class.prefix) && other.state != ClassState::Dropping
        };
        let mut prefixes: Vec<&str> = self.classes.iter().filter(is_below).map(|c| &c.prefix[..]).collect();
        prefixes.arrange();
        prefixes.dedup_by(|later, earlier| later.starts_with(*earlier));
        prefixes
    }

    /// The warning for a new class that survives fewer failures than the cluster, whose voters include its witness.
    pub fn redundancy_warning(&self, class: &Class, voters: NodeSet) -> Option<String> {
        let nodes =
            Membership { members: voters.iter().map(Member::bare).collect(), ..Membership::default() };
        let mut all = self.tolerances(&nodes, voters.or(self.placement(class).positions())).into_iter();
        let Tolerance { class: name, voters: count, may_fail, suggested, .. } =
            all.find(|it| it.class == class.name && it.is_reduced())?;
        let role = if class.protocol.capabilities().has_witnesses() {
            "voter or a witness"
        } else {
            "voter with data"
        };
        Some(format!(
            "the class {name:?} survives the failure of {} of its {count} voters, but the cluster's size allows {suggested}; \
             give it another {role} with `quorate ctl members add --group {name}`",
            may_fail.unwrap_or_default()
        ))
    }

    /// The next version, unsigned and without a change.
    pub(super) fn successor(&self) -> Catalog {
        Catalog { version: self.version.saturating_add(1), signature: None, ..self.clone() }
    }

    /// The next version, in which a class has another state, or is removed if `state` is `None`.
    fn with_state(&self, class: &Class, state: Option<ClassState>) -> Catalog {
        let (mut next, ids) = (self.successor(), self.whole(class).ids());
        next.classes.retain_mut(|other| {
            let state = if ids.contains(&other.first_group.0) { state } else { Some(other.state) };
            state.map(|state| other.state = state).is_some()
        });
        if state == Some(ClassState::Dropping) {
            next.placements.retain(|first, _| !ids.contains(&first.0));
            next.sections.resize.take_if(|resize| resize.from == ids);
            next.sections.quotas.remove(&class.first_group);
            next.forget_named_nodes(&class.name);
        }
        next
    }

    /// The next version, with a new class. The definition has passed [`check_settings`].
    fn with_class(&self, definition: &Definition, cluster: &Cluster, state: ClassState) -> Catalog {
        let Cluster { nodes, keys, operator, level, memory_max } = cluster.clone();
        let template = Class { members: nodes, keys, operator, level, ..self.default_class().clone() };
        let mut next = self.successor();
        let inherited = memory_max.filter(|_| definition.protocol.capabilities().is_byzantine());
        let definition = Definition { memory_max: definition.memory_max.or(inherited), ..definition.clone() };
        next.push(&definition, &template, state);
        next
    }
}

/// Checks that `definition` can be added to `catalog`. The feature level is not checked.
pub fn check(catalog: &Catalog, definition: &Definition, cluster: &Cluster) -> Result<(), ChangeError> {
    check_settings(definition, cluster)?;
    let Definition { name, prefix, partitions, .. } = definition;
    if catalog.named(name).is_some() {
        return Err(ChangeError::NameTaken(name.clone()));
    }
    if let Some(owner) = catalog.classes.iter().find(|class| class.prefix == *prefix) {
        let (name, state) = (owner.name.clone(), owner.state.name());
        return Err(match owner.state {
            ClassState::Active => ChangeError::PrefixTaken { prefix: prefix.clone(), owner: name },
            _ => ChangeError::Overlaps { name, state },
        });
    }
    let groups =
        catalog.classes.iter().map(|class| class.partitions).chain([*partitions]).map(u64::from).sum();
    if u64::from(GROUPS_MAX) < groups {
        return Err(ChangeError::TooManyGroups(groups));
    }
    let ids_left = super::switch::GROUP_IDS_END.saturating_sub(catalog.next_group.0);
    if ids_left < *partitions {
        return Err(ChangeError::IdsExhausted(ids_left));
    }
    let bytes = catalog.with_class(definition, cluster, ClassState::Active).signed_len();
    if CATALOG_BYTES_MAX < bytes { Err(ChangeError::TooLarge(bytes)) } else { Ok(()) }
}

/// Checks the definitions of version 0, given the same arguments as [`Catalog::genesis`]. An error comes with the definition's index.
pub fn check_genesis(default: &Class, definitions: &[Definition]) -> Result<(), (usize, ChangeError)> {
    let cluster = Cluster::of(default);
    let mut catalog = Catalog::genesis(quorate_core::crypto::ClusterId([0; 16]), default.clone(), &[]);
    for (index, definition) in definitions.iter().enumerate() {
        let shape = |it: &Definition| it.nodes.map(|_| Definition { nodes: None, ..it.clone() });
        let is_next_set = definition.nodes.is_some()
            && definitions[..index].last().and_then(shape) == shape(definition)
            && catalog.classes.last().is_some_and(|last| {
                catalog.whole(last).partitions.saturating_add(definition.partitions) <= SETS_MAX
            });
        // A definition of the default class moves its keys to other groups, and leaves only the metadata in
        // group 1.
        let is_default = (&*definition.name, &*definition.prefix, definition.protocol)
            == (DEFAULT_CLASS, "", default.protocol)
            && default.partitions == 1
            && catalog.is_owner(default);
        let mut checked = definition.clone();
        if (is_next_set || is_default) && level::V4 <= default.level {
            (checked.name, checked.prefix) = ("z".repeat(NAME_BYTES_MAX), "\0".repeat(NAME_BYTES_MAX));
        }
        check(&catalog, &checked, &cluster).map_err(|error| (index, error))?;
        catalog.push(definition, default, ClassState::Active);
    }
    Ok(())
}

/// Checks the name of a new class. It has no colon, so that it fits `NAME:PROTOCOL:PREFIX`, and it cannot be taken for a group id.
pub fn check_name(name: &str) -> Result<(), ChangeError> {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte);
    let begins_well = name.starts_with(|first: char| first.is_ascii_alphabetic());
    if !begins_well || NAME_BYTES_MAX < name.len() || !name.bytes().all(is_allowed) {
        return Err(ChangeError::Name(name.into()));
    }
    if name == DEFAULT_CLASS { Err(ChangeError::DefaultClass) } else { Ok(()) }
}

/// Refuses a prefix that ends in `*`, like a pattern. `check` allows one, because an existing class may have
/// it.
pub fn check_prefix(prefix: &str) -> Result<(), ChangeError> {
    if prefix.trim_end().ends_with('*') { Err(ChangeError::PrefixStar(prefix.into())) } else { Ok(()) }
}

/// The checks that do not depend on other classes.
fn check_settings(definition: &Definition, cluster: &Cluster) -> Result<(), ChangeError> {
    let Definition { name, protocol, prefix, nodes, partitions, memory_max, .. } = definition;
    check_name(name)?;
    if !(1..=NAME_BYTES_MAX).contains(&prefix.len()) {
        return Err(ChangeError::PrefixLength(prefix.len()));
    }
    if !(1..=u32::from(SLOTS)).contains(partitions) {
        return Err(ChangeError::Partitions(*partitions));
    }
    if let Some(bytes) = memory_max.filter(|bytes| MEMORY_BYTES_MAX < *bytes) {
        return Err(ChangeError::Memory(bytes));
    }
    let members = nodes.unwrap_or(cluster.nodes);
    if members.is_empty() {
        return Err(ChangeError::NoNodes);
    }
    if let Some(node) = members.iter().find(|node| !cluster.nodes.contains(*node)) {
        return Err(ChangeError::UnknownNode { node, nodes: cluster.nodes });
    }
    if protocol.capabilities().is_byzantine() {
        check_keys(protocol.name(), members, cluster)
    } else {
        Ok(())
    }
}

/// Checks that a Byzantine-tolerant class would have enough members, an operator key, and a distinct signing
/// key for every node.
pub(super) fn check_keys(
    protocol: &'static str,
    members: NodeSet,
    cluster: &Cluster,
) -> Result<(), ChangeError> {
    if members.len() < BYZANTINE_MEMBERS_MIN {
        return Err(ChangeError::TooFewMembers { protocol, count: members.len() });
    }
    if cluster.operator.is_none() {
        return Err(ChangeError::NoOperator(protocol));
    }
    // Nodes that are not members sign their requests to the group.
    if let Some(node) = cluster.nodes.iter().find(|node| cluster.keys.iter().all(|(id, _)| id != node)) {
        return Err(ChangeError::NoSigningKey { protocol, node });
    }
    for (index, (node, key)) in cluster.keys.iter().enumerate() {
        if let Some((first, _)) = cluster.keys[..index].iter().find(|(_, other)| other == key) {
            return Err(ChangeError::SharedSigningKey(*first, *node));
        }
    }
    Ok(())
}

impl Request {
    /// The nodes that the operator has named for a new class. Call it before [`Request::placed`], which chooses the others.
    pub fn named_nodes(&self) -> Option<NodeSet> {
        if let Request::Create(definition) = self { definition.nodes } else { None }
    }

    /// Returns the request with the members of a new class chosen by its regions.
    pub fn placed(self, catalog: &Catalog, nodes: &Nodes) -> Result<Request, ChangeError> {
        Ok(match self {
            Request::Create(definition) => {
                Request::Create(definition.placed(&catalog.regions, nodes.voters)?)
            }
            other => other,
        })
    }

    /// Gives a new class with default members the cluster's witness too, if its protocol can have one. Call it after [`Request::placed`].
    pub fn with_witness(mut self, catalog: &Catalog, nodes: &Nodes, witnesses: NodeSet) -> Request {
        if let Request::Create(definition) = &mut self
            && definition.nodes.is_none()
            && definition.protocol.capabilities().has_witnesses()
            && (witnesses.len(), witnesses.and(nodes.voters).len()) == (1, 0)
            && 2 <= nodes.voters.len()
            // A repeated command must still match a class that was created without the witness.
            && catalog.named(&definition.name).is_none_or(|class| class.state == ClassState::Dropping || class.locality.witnesses == witnesses)
        {
            (definition.nodes, definition.locality.witnesses) = (Some(nodes.voters.or(witnesses)), witnesses);
        }
        self
    }

    /// The name of the class.
    pub fn name(&self) -> &str {
        match self {
            Request::Create(definition) => &definition.name,
            Request::Drop(name) => name,
        }
    }
}

impl Change {
    /// Begins a change. The keys of `cluster` matter only for a new Byzantine-tolerant class.
    pub fn new(request: Request, cluster: Cluster) -> Result<Change, ChangeError> {
        match &request {
            Request::Create(definition) => {
                check_prefix(&definition.prefix)?;
                check_settings(definition, &cluster)?;
            }
            Request::Drop(name) if name == DEFAULT_CLASS => return Err(ChangeError::DefaultClass),
            Request::Drop(_) => {}
        }
        let (nodes, class, example, versions, replicas, named_nodes, horizon) = Default::default();
        Ok(Change {
            request,
            cluster,
            nodes,
            class,
            example,
            versions,
            replicas,
            named_nodes,
            horizon,
            accepts_loss: false,
        })
    }

    /// Creates the class on these nodes, and only if no node has joined or begun to leave since they were read.
    pub fn among(mut self, nodes: Nodes) -> Result<Change, ChangeError> {
        if let Request::Create(definition) = &mut self.request {
            definition.nodes.get_or_insert(nodes.voters);
            check_settings(definition, &self.cluster)?;
        }
        Ok(Change { nodes: Some(nodes), ..self })
    }

    /// Gives each partition of a new class this many of its nodes. Call it after [`Change::among`].
    pub fn with_replicas(self, replicas: Option<u8>) -> Result<Change, String> {
        if let (Request::Create(definition), Some(replicas)) = (&self.request, replicas) {
            check_replicas(definition, definition.nodes.unwrap_or(self.cluster.nodes), replicas)?;
        }
        Ok(Change { replicas, ..self })
    }

    /// Confines the class to `nodes`, the result of [`Request::named_nodes`], even if the class exists
    /// already. Below feature level 6 that is not recorded.
    pub fn with_named_nodes(self, nodes: Option<NodeSet>) -> Change {
        Change { named_nodes: nodes.filter(|_| level::V6 <= self.cluster.level), ..self }
    }

    /// Allows dropping a class whose unreachable members may go on serving.
    pub fn accepting_loss(self, accepts_loss: bool) -> Change {
        Change { accepts_loss, ..self }
    }

    /// Whether the driver must find out which nodes are reachable and call [`Change::check_reached`].
    pub fn needs_members(&self) -> bool {
        matches!(self.request, Request::Drop(_)) && !self.accepts_loss
    }

    /// Refuses a drop if a group has a quorum outside the `reached` nodes. Only the reached nodes will learn
    /// of the drop, so that quorum could go on serving. `before` is the catalog with which the change began.
    pub fn check_reached(&self, before: &Catalog, reached: NodeSet) -> Result<(), ChangeError> {
        let name = self.request.name();
        let unreached_quorum = |set: &Class| {
            let placement = before.placement(set);
            let nodes = placement.positions().without(reached);
            let serves = |members: &&Configuration| before.may_fail(set, members, nodes).is_some();
            [&placement.current, placement.goal()].iter().any(serves).then_some(nodes)
        };
        let mut sets =
            before.classes.iter().filter(|set| set.name == name && set.state != ClassState::Creating);
        match sets.find_map(unreached_quorum).filter(|_| self.needs_members()) {
            Some(nodes) => Err(ChangeError::MayServe { name: name.into(), nodes }),
            None => Ok(()),
        }
    }

    pub fn request(&self) -> &Request {
        &self.request
    }
    /// Whether this change has proposed a version. If not, a finished change found nothing to do.
    pub fn has_proposed(&self) -> bool {
        0 < self.versions
    }

    /// Whether this change records a [`Handover`], for which the groups must be asked even if a preparation
    /// has nothing else to do.
    pub fn needs_horizon(&self) -> bool {
        level::V6 <= self.cluster.level
    }
    /// Records a lower bound for the horizon of the class's [`Handover`].
    pub fn note_horizon(&mut self, horizon: Stamp) {
        self.horizon = self.horizon.max(horizon);
    }

    /// Returns what must be done before the version after `current` is published, or `None` when the change
    /// is complete.
    pub fn prepare(&mut self, current: &Catalog) -> Result<Option<Preparation>, ChangeError> {
        let class = self.class_in(current);
        let preparation = match &self.request {
            Request::Create(definition) => self.prepare_creation(current, definition, class)?,
            Request::Drop(name) => match class {
                None if self.class.is_none() => return Err(ChangeError::NoSuchClass(name.clone())),
                None => None,
                Some(class) => Some((&class.prefix, class.state == ClassState::Dropping, false)),
            },
        };
        let Some((prefix, fence, scan)) = preparation else { return Ok(None) };
        // The class of a cancelled resize may be dropped. If it has lost a group, it cannot finish the
        // cancellation, and dropping it is the only way out.
        if current.resizing() != class || current.resize().is_some_and(|it| it.phase != Phase::Cancelled) {
            current.check_beside_resize(prefix)?;
        }
        let preparation = Preparation { prefix: prefix.clone(), fence, scan };
        if VERSIONS_MAX <= self.versions {
            return Err(ChangeError::Contended);
        }
        // A creation first removes an earlier class of the same name that is being dropped. That class must
        // not be recorded as the one being created.
        let is_drop = matches!(self.request, Request::Drop(_));
        if let Some(class) = class.filter(|class| is_drop || class.state != ClassState::Dropping) {
            self.class = Some(class.first_group);
        }
        Ok(Some(preparation))
    }

    /// Returns the prefix, whether to fence and whether to scan, or `None` when the creation is complete.
    /// `class` is the class of that name in `current`.
    fn prepare_creation<'a>(
        &self,
        current: &Catalog,
        definition: &'a Definition,
        class: Option<&'a Class>,
    ) -> Result<Option<(&'a String, bool, bool)>, ChangeError> {
        let Definition { name, prefix, .. } = definition;
        let Some(class) = class else {
            return match (&self.example, self.class) {
                (Some(key), _) => {
                    Err(ChangeError::KeysExist { prefix: prefix.clone(), example: key.clone() })
                }
                (None, Some(_)) => Err(ChangeError::DroppedMeanwhile(name.clone())),
                (None, None) => self.check_new(current, definition).map(|()| Some((prefix, false, true))),
            };
        };
        match class.state {
            ClassState::Dropping => Ok(Some((&class.prefix, true, false))),
            _ if !self.defines(definition, &current.whole(class), current) => {
                Err(ChangeError::NameTaken(name.clone()))
            }
            ClassState::Creating => Ok(Some((prefix, true, true))),
            ClassState::Active if self.named_nodes.is_some() && current.listed_nodes(name).is_none() => {
                Ok(Some((prefix, false, false)))
            }
            ClassState::Active => Ok(None),
        }
    }

    /// Checks that the class can be added now: the nodes have not changed, no member is leaving, and no
    /// overlapping class is being created or dropped.
    fn check_new(&self, current: &Catalog, definition: &Definition) -> Result<(), ChangeError> {
        check(current, definition, &self.cluster)?;
        if let Some(Nodes { version, ids, .. }) = &self.nodes {
            let is_member =
                |id: &MemberId| definition.nodes.is_none_or(|nodes| nodes.contains(id.position()));
            if *version < current.nodes_changed {
                return Err(ChangeError::NodesChanged);
            }
            // A recorded removal was planned without this class, and might be unable to leave it.
            let operations = &current.sections.operations;
            let leaves =
                |id| current.has_departed(id) || operations.iter().any(|it| it.change.leaver() == Some(id));
            if let Some(id) = ids.iter().copied().find(|id| is_member(id) && leaves(*id)) {
                return Err(ChangeError::Leaving(id));
            }
        }
        // A new group starts without fences. That is safe only if every front end that knows it also routes
        // by the classes whose prefixes extend its own.
        let prefix = &definition.prefix;
        let overlaps = |class: &&Class| class.prefix.starts_with(prefix) || prefix.starts_with(&class.prefix);
        match current.classes.iter().filter(overlaps).find(|class| class.state != ClassState::Active) {
            Some(class) => Err(ChangeError::Overlaps { name: class.name.clone(), state: class.state.name() }),
            None => Ok(()),
        }
    }

    /// The version after `current`, unsigned. [`Change::prepare`] has returned a preparation for `current`, and `finding` is its result.
    pub fn next_version(&mut self, current: &Catalog, finding: Finding) -> Result<Catalog, ChangeError> {
        self.versions += 1;
        let example = match finding {
            Finding::Clear => None,
            Finding::Key(key) => Some(key),
            Finding::OtherFences => return Ok(current.successor()),
        };
        let Some(class) = self.class_in(current) else {
            let Request::Create(definition) = &self.request else { panic!("a prepared drop has a class") };
            return match example {
                Some(example) => Err(ChangeError::KeysExist { prefix: definition.prefix.clone(), example }),
                None => self.with_listed_nodes(self.with_new_class(current, definition)),
            };
        };
        let state = match (class.state, &self.request) {
            (ClassState::Dropping, _) => None,
            (ClassState::Active, Request::Create(_)) => return self.with_listed_nodes(current.successor()),
            (ClassState::Creating, Request::Create(_)) => {
                self.example = example;
                Some(if self.example.is_none() { ClassState::Active } else { ClassState::Dropping })
            }
            _ => Some(ClassState::Dropping),
        };
        let (mut next, horizon) = (current.with_state(class, state), std::mem::take(&mut self.horizon));
        let hands_over = match class.state {
            ClassState::Creating => state == Some(ClassState::Active) && horizon != Stamp::ZERO,
            ClassState::Active => self.needs_horizon() && !class.protocol.capabilities().is_eventual(),
            ClassState::Dropping => current.has_open_handover(&class.prefix),
        };
        if hands_over {
            next.hand_over(&class.prefix, Handover { horizon, is_open: class.state == ClassState::Active });
        }
        Ok(next)
    }

    fn with_new_class(&self, current: &Catalog, definition: &Definition) -> Catalog {
        let mut next = current.with_class(definition, &self.cluster, ClassState::Creating);
        next.place_last(self.replicas, self.nodes.as_ref().map_or(&[], |nodes| &nodes.ids));
        next
    }

    /// Records the named nodes in `next`, and checks that the catalog is not too large.
    fn with_listed_nodes(&self, mut next: Catalog) -> Result<Catalog, ChangeError> {
        self.named_nodes.into_iter().for_each(|nodes| next.name_nodes(self.request.name(), nodes));
        let bytes = next.signed_len();
        if CATALOG_BYTES_MAX < bytes { Err(ChangeError::TooLarge(bytes)) } else { Ok(next) }
    }

    fn class_in<'a>(&self, catalog: &'a Catalog) -> Option<&'a Class> {
        catalog.named(self.request.name()).filter(|class| self.class.is_none_or(|id| id == class.first_group))
    }

    /// Whether the existing `class` has the settings of `definition`, so that a repeated creation refers to
    /// it.
    fn defines(&self, definition: &Definition, class: &Class, catalog: &Catalog) -> bool {
        let Definition { name: _, protocol, prefix, nodes, partitions, memory_max, locality } = definition;
        let inherits = self.cluster.memory_max.is_some() && protocol.capabilities().is_byzantine();
        (protocol, prefix, partitions) == (&class.protocol, &class.prefix, &class.partitions)
            && *locality == class.locality
            && self.replicas == catalog.size_of(class).replicas
            && (self.replicas.is_some()
                || nodes.unwrap_or(self.cluster.nodes) == catalog.placement(class).goal().members)
            && (*memory_max == class.memory_max || memory_max.is_none() && inherits)
    }
}

/// Formats the node ids, separated by commas.
pub(super) fn list(nodes: NodeSet) -> String {
    let mut text = String::new();
    for node in nodes.iter() {
        _ = write!(text, "{}{node}", if text.is_empty() { "" } else { "," });
    }
    text
}

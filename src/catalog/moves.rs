//! Moves classes between nodes: a [`Move`] decides the versions of the catalog. Nothing here does I/O.
//!
//! A class's *hosts* are the nodes that hold its replicas, and its *target* is the membership that it is
//! moving to. Groups name a node by its *position* (1 to 63), which later nodes reuse. A *wide id* adds a
//! *generation*, which tells the holders of a position apart. An *era* is a period between two restarts of a
//! class's groups with a new protocol, new keys or new members.
//!
//! 1. [`Move::begin`] gives each affected class a target, and makes the new members hosts.
//! 2. The driver changes the members of every group of those classes to the target.
//! 3. [`Catalog::end_moves`] makes the targets current. The nodes that have left then delete their replicas.
//!
//! Each step follows from the committed catalog and the groups' members, so a repeated command continues an
//! interrupted one.
//!
//! The risks and their defences:
//!
//! - An empty replica could vote in place of an earlier one at its position. So hosts are named by wide id.
//!   Within the class, a joiner's generation is the catalog version that added it, and it votes only in
//!   configurations that list that generation.
//! - A replica that has missed a node's addition could report its removal as complete. So a membership
//!   reaches a target only if it records every removal. A group that never had the node first admits it as a
//!   learner.
//! - The operator could sign two memberships for one epoch. So all groups of a PBFT class share one epoch,
//!   and a target must be reached before the next is published. Rounds name the catalog by digest. A node
//!   that knows a signed move rejects an older catalog from group 1.
//! - Old signed batches could be replayed when a node returns. So a PBFT class forgets a position's sessions
//!   only in an epoch that has no key for it. Such an epoch lies between any two nodes at one position.
//! - Members keep only 64 epoch certificates. So joiners and non-members start from the membership in the
//!   signed catalog.
//! - A class could be created on a node that is leaving. Both changes are compare-and-sets of the catalog. It
//!   records the departed nodes and the version of the last change of nodes, and a creation checks both. A
//!   move is refused while a class is `Creating`.
//! - A node could leave a class and return before its threads have noticed. So its directory of groups shows
//!   the group without a replica until the drop is durable, and for one more second.

mod eras;

use super::change::list;
use super::placement::{Configuration, Host, Placement};
use super::{CATALOG_BYTES_MAX, Catalog, Class, ClassState};
use quorate_consensus::Reconfiguration;
use quorate_core::base::{Arrange, GROUP_ONE, GroupId, NodeId, NodeSet};
use quorate_core::crypto::hybrid::slot_owner;
use quorate_core::crypto::sign::OPERATOR;
use quorate_core::crypto::{PublicKey, VerifyingKey};
use quorate_core::wire::members::{MemberId, MemberRole};
use std::ops::Range;
use std::sync::Arc;

/// An operator's request to change the members or keys of one class or of the cluster.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Move {
    /// The class to change. `None` if the nodes leave and join the whole cluster.
    pub class: Option<String>,
    /// The node that leaves.
    pub from: Option<MemberId>,
    /// The node that joins or gets another role. If it replaces a node, it takes that node's role instead.
    pub to: Option<(MemberId, MemberRole)>,
    /// The region of `to`, if it joins the cluster and has reported one.
    pub region: Option<String>,
    /// Whether `to` must be a member of the class already, as for a promotion.
    pub must_be_member: bool,
    /// The signing key of a node, a native client or the [`OPERATOR`], which every affected Byzantine-tolerant class is to have.
    pub key: Option<(NodeId, VerifyingKey)>,
    /// That node's key for peer connections. The classes of a post-quantum cluster list it too.
    pub link_key: Option<PublicKey>,
    /// Whether this move only removes any other key at `key`'s position from the classes, without adding
    /// `key`. It clears the position for a new node ([`Move::preceding`]).
    pub vacates: bool,
    /// The number of Byzantine members that the named class, or else the default class, is to tolerate.
    pub faulty: Option<u8>,
    /// The nodes of the cluster. A class that changes forgets the keys of all others.
    pub nodes: NodeSet,
}

/// Why a move does not begin.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum MoveError {
    #[error("there is no active class named {0:?}; `quorate ctl groups list` shows the names")]
    NoSuchClass(String),
    #[error("the default class has all nodes of the cluster as members; omit --group to change them")]
    DefaultClass,
    #[error(
        "the class {0:?} is being created; wait for that command, repeat it, or run `quorate ctl groups drop --name {0}`"
    )]
    Creating(String),
    #[error(
        "the class {class:?} is switching to {protocol}; complete that with `quorate ctl groups set-protocol --name {class} --to {protocol}`"
    )]
    Switching { class: String, protocol: &'static str },
    #[error("the members of the {protocol} class {class:?} cannot change; drop the class first")]
    Fixed { class: String, protocol: &'static str },
    #[error("node {node} is not a member of the class {class:?}, whose members are {}; name one of them", list(*.members))]
    NotMember { class: String, node: MemberId, members: NodeSet },
    #[error(
        "node {node} is a {role} of the class {class:?}; remove it from the class before it gets another role"
    )]
    OtherRole { class: String, node: MemberId, role: &'static str },
    #[error("node {0} is leaving the cluster, so it cannot join a class; choose another node")]
    Departed(MemberId),
    #[error(
        "node {node} is still leaving the class {class:?}; repeat the command that removes it, and then this one"
    )]
    StillHost { class: String, node: MemberId },
    #[error("the {protocol} class {class:?} has no {role}{}; add the node as a voter", if role.ends_with('s') { "es" } else { "s" })]
    Role { class: String, protocol: &'static str, role: &'static str },
    #[error(
        "the class {0:?} would have no voter with data; replace the node, add another with `quorate ctl members add --group {0}`, \
         or drop the class"
    )]
    NoVoter(String),
    #[error(
        "the class {class:?} would have {data} voters with data and {witnesses} without, but it can have only one witness, and only \
         beside at least 2 voters with data; add such a voter or remove the witness first"
    )]
    Witnesses { class: String, data: usize, witnesses: usize },
    #[error(
        "the class {class:?} would have {count} members, but needs {} to tolerate f = {faulty} Byzantine ones; replace the node, or first \
         add another with `quorate ctl members add --group {class}`",
        3 * usize::from(*.faulty) + 1
    )]
    TooFewMembers { class: String, count: usize, faulty: u8 },
    #[error(
        "the class {class:?} needs a signing key of node {node} that no other node has; create the node with `quorate init --join`"
    )]
    Key { class: String, node: NodeId },
    #[error("the catalog would have {0} bytes, above the limit of {CATALOG_BYTES_MAX}; drop a class first")]
    TooLarge(usize),
    #[error(
        "version {0} of the catalog is too high to give a new member an id; restore the data into a new cluster"
    )]
    Exhausted(u64),
    #[error(
        "node {node} is in {found}, but the class {class:?} can have this member only in {allowed}; use a running node from there"
    )]
    Region { class: String, node: MemberId, found: String, allowed: String },
    #[error(
        "the class {class:?} cannot do without node {lost}, and the spare {spare} is not among the nodes that were named for it"
    )]
    NotNamed { class: String, lost: MemberId, spare: MemberId },
}

impl Class {
    /// The groups that its placement applies to: all but group 1.
    pub fn placed_ids(&self) -> Range<u32> {
        self.first_group.0.max(GROUP_ONE.0 + 1)..self.ids().end
    }
    /// Whether a change of its members takes one epoch and needs the operator's signature.
    pub fn is_changed_by_signature(&self) -> bool {
        self.protocol.capabilities().reconfiguration == Reconfiguration::OperatorSigned
    }
}

impl Catalog {
    /// The classes with a move in progress.
    pub fn moving(&self) -> impl Iterator<Item = (&Class, &Placement)> {
        self.active().filter_map(|class| {
            let placement = self.placements.get(&class.first_group)?;
            placement.target.is_some().then_some((class, &**placement))
        })
    }

    /// Whether a class whose changes the operator signs is moving, or the operator has signed a switch or a resize that has not ended.
    pub fn has_signed_move(&self) -> bool {
        self.moving().any(|(class, _)| class.is_changed_by_signature())
            || (self.signature.is_some()
                && (self.active().any(Class::is_switching) || self.resize().is_some()))
    }

    /// Whether the removal of this node from the cluster has begun or ended.
    pub fn has_departed(&self, node: MemberId) -> bool {
        self.departed.iter().any(|last| last.position() == node.position() && node <= *last)
    }

    /// The next version, unsigned, in which the moves of the classes in `reached` have ended. `reached` has each class's first group and
    /// the target that all its groups have reached. A class that has got another target since is left as it is.
    pub fn end_moves(&self, reached: &[(GroupId, Configuration)]) -> Catalog {
        let (mut next, mut left) = (self.successor(), Vec::new());
        for (class, target) in reached {
            let Some(placement) = next.placements.get_mut(class) else { continue };
            if placement.target.as_ref() == Some(target) {
                let placement = Arc::make_mut(placement);
                left.extend(
                    placement.hosts.extract_if(.., |host| !target.members.contains(host.node.position())),
                );
                (placement.current, placement.target) = (target.clone(), None);
                next.classes
                    .iter_mut()
                    .filter(|it| it.first_group == *class)
                    .for_each(|it| it.era.previous = None);
            }
        }
        for position in
            left.iter().filter(|host| self.has_departed(host.node)).map(|host| host.node.position())
        {
            if self.relies_on_region(position) && !next.relies_on_region(position) {
                next.regions.set(position, None);
            }
        }
        next
    }
}

impl Move {
    /// Returns the move that must end before this one, if a class still has the key of an earlier node at the
    /// new node's position. That move removes the key, because a group forgets a position's sessions (its
    /// records of executed batches) only in an epoch without a key for it. Otherwise a Byzantine node could
    /// leave a session that blocks its successor's batches.
    pub fn preceding(&self, catalog: &Catalog) -> Option<Move> {
        let ((node, _), (position, key)) = self.to.zip(self.key)?;
        let has_other_key = |class: &Class| {
            let placement = catalog.placement(class);
            placement.current.key_of(position).is_some_and(|listed| listed != key)
                && placement.host(node).is_none()
        };
        let is_needed = 0 < node.generation() && self.classes(catalog).ok()?.into_iter().any(has_other_key);
        is_needed.then(|| Move {
            class: self.class.clone(),
            vacates: true,
            key: self.key,
            nodes: self.nodes,
            ..Move::default()
        })
    }

    /// Whether a moving class must reach its target for this move to be complete.
    pub fn concerns(&self, class: &Class, placement: &Placement) -> bool {
        if let Some(name) = &self.class {
            return name.split('/').next() == Some(&class.name);
        }
        let mut nodes = self.from.into_iter().chain(self.to.map(|(node, _)| node));
        let lacks_key = |(node, key)| !class.keys.is_empty() && placement.current.key_of(node) != Some(key);
        nodes.any(|node| placement.host(node).is_some()) || self.key.is_some_and(lacks_key)
    }

    /// The classes whose earlier move must end before this one begins. The operator must never sign two memberships for one epoch.
    pub fn waits_for(&self, catalog: &Catalog) -> Result<Vec<GroupId>, MoveError> {
        let next = self.begin(catalog)?;
        let is_changed = |(class, placement): &(&Class, &Placement)| {
            class.protocol.capabilities().is_byzantine() && next.placement(class).target != placement.target
        };
        Ok(catalog.moving().filter(is_changed).map(|(class, _)| class.first_group).collect())
    }

    /// The next version, unsigned, with the targets of this move. Complete it with [`Catalog::deal`], and publish it only if
    /// [`Move::waits_for`] returns no class.
    pub fn begin(&self, catalog: &Catalog) -> Result<Catalog, MoveError> {
        let mut next = catalog.successor();
        if let Some((node, _)) = self.to.filter(|(node, _)| catalog.has_departed(*node)) {
            return Err(MoveError::Departed(node));
        }
        if self.class.is_none() {
            next.nodes_changed = next.version;
            if let Some(node) = self.from.filter(|node| !catalog.has_departed(*node)) {
                next.departed.retain(|last| last.position() != node.position());
                next.departed.push(node);
                next.unname_node(None, node.position());
                next.departed.arrange_by_key(|last| last.position());
                if !catalog.relies_on_region(node.position()) {
                    next.regions.set(node.position(), None);
                }
            }
            if let Some(((node, _), region)) = self.to.zip(self.region.clone())
                && !catalog.relies_on_region(node.position())
            {
                next.regions.set(node.position(), Some(region));
            }
        }
        for class in self.classes(catalog)? {
            let before = catalog.placement(class);
            let after = self.place(class, &before, &next)?;
            check_regions(&next, class, &before, &after)?;
            if after != *before {
                // The node stays among the named nodes of a class that is spread over different nodes,
                // because it may get another of its partitions.
                if let Some(node) = self.from.filter(|_| !catalog.is_spread(class)) {
                    next.unname_node(Some(&class.name), node.position());
                }
                if class.protocol.capabilities().changes_keys_by_era() {
                    eras::check_spread(&next.regions, class, &before, &after)?;
                    // If an earlier move is still running, no era begins. The target then differs from the
                    // era's members, which makes this version invalid, so no node accepts it.
                    if before.target.is_none() {
                        next.replace_class(class.moved(&after));
                    }
                }
                next.placements.insert(class.first_group, Arc::new(after));
            }
        }
        let bytes = next.signed_len();
        if CATALOG_BYTES_MAX < bytes { Err(MoveError::TooLarge(bytes)) } else { Ok(next) }
    }

    /// Changes a key in the protocols that can do so only by restarting their groups. Returns the next
    /// version, unsigned, in which one more such class begins an era with the key of this move.
    /// [`Catalog::end_switch`] completes that restart.
    ///
    /// Returns `None` once all such classes have the key. It also returns `None` for a change of members,
    /// whose era [`Move::begin`] begins.
    pub fn begin_era(&self, catalog: &Catalog) -> Result<Option<Catalog>, MoveError> {
        if self.from.is_some() || self.to.is_some() {
            return Ok(None);
        }
        for class in self.classes(catalog)? {
            let before = catalog.placement(class);
            let mut goal = before.current.clone();
            self.set_keys(&mut goal);
            if !class.protocol.capabilities().changes_keys_by_era() || goal == before.current {
                continue;
            }
            if class.is_switching() {
                return Err(MoveError::Switching {
                    class: class.name.clone(),
                    protocol: class.protocol.name(),
                });
            }
            goal.check_keys(class)?;
            let rekeyed = Class { era: class.next_era(&goal), keys: goal.keys, ..class.clone() };
            let mut next = catalog.with_switched(rekeyed, &before);
            next.nodes_changed = next.version;
            let bytes = next.signed_len();
            return if CATALOG_BYTES_MAX < bytes { Err(MoveError::TooLarge(bytes)) } else { Ok(Some(next)) };
        }
        Ok(None)
    }

    /// Applies this move's key change to a class's target members.
    fn set_keys(&self, goal: &mut Configuration) {
        match self.key {
            Some((node, key)) if self.vacates => {
                goal.keys.retain(|listed| listed.0 != node || listed.1 == key)
            }
            Some((node, key)) => {
                let identity = self.link_key.and_then(|link_key| link_key.identity_entry(node));
                [(node, key)].into_iter().chain(identity).for_each(|(id, key)| goal.set_key(id, key));
            }
            None => (),
        }
    }

    /// The classes that this move may affect: the named one, or all active ones.
    fn classes<'a>(&self, catalog: &'a Catalog) -> Result<Vec<&'a Class>, MoveError> {
        let Some(name) = &self.class else {
            // A class that is being created chose its members from the nodes before this move.
            if let Some(class) = catalog.classes.iter().find(|class| class.state == ClassState::Creating) {
                return Err(MoveError::Creating(class.name.clone()));
            }
            return Ok(catalog.active().filter(|class| !class.placed_ids().is_empty()).collect());
        };
        match catalog.active_named(name) {
            None => Err(MoveError::NoSuchClass(name.clone())),
            Some(class) if catalog.is_on_every_node(class) => Err(MoveError::DefaultClass),
            Some(class) => Ok(vec![class]),
        }
    }

    /// Whether this is an automatic replacement of a failed node by a spare that the class must not use. The
    /// class then only loses the member.
    fn is_withheld(&self, class: &Class, catalog: &Catalog) -> bool {
        let Some((lost, (spare, _))) = self.from.zip(self.to).filter(|_| self.class.is_none()) else {
            return false;
        };
        let mut by_healing = catalog.sections.operations.iter().filter(|it| it.by_healing);
        by_healing.any(|it| (it.change.leaver(), it.change.recipient()) == (Some(lost), Some(spare)))
            && catalog.withholds(class, lost, spare)
    }

    /// The placement of one class after this move has begun in `next`. Removes the leaving node from the
    /// target, adds or promotes the joining one, sets the keys and the number of tolerated faults, and checks
    /// the result.
    fn place(&self, class: &Class, before: &Placement, next: &Catalog) -> Result<Placement, MoveError> {
        let (mut hosts, mut goal) = (before.hosts.clone(), before.goal().clone());
        let role_of = |node: MemberId| before.host(node).and_then(|_| before.goal().role_of(node.position()));
        let is_chosen = self.class.is_some() || next.is_on_every_node(class);
        let replaced = self.from.and_then(|node| Some((node.position(), role_of(node)?)));
        if let Some((position, _)) = replaced {
            goal.remove(position);
        }
        let joins = match (self.to, replaced) {
            _ if self.is_withheld(class, next) => None,
            (Some((node, _)), Some((_, role))) if role_of(node) != Some(MemberRole::Voter) => {
                Some((node, role))
            }
            (Some(joins), None) if is_chosen && self.from.is_none() => Some(joins),
            _ => None,
        };
        let not_member =
            |node| MoveError::NotMember { class: class.name.clone(), node, members: before.goal().members };
        if let Some((node, role)) = joins {
            match role_of(node) {
                None if self.must_be_member => return Err(not_member(node)),
                None => hosts.push(goal.add(class, before, (node, role), next.version)?),
                Some(MemberRole::Learner) if role == MemberRole::Voter => {
                    goal.learners.remove(node.position())
                }
                Some(held) if held == role => (),
                Some(held) => {
                    return Err(MoveError::OtherRole { class: class.name.clone(), node, role: held.name() });
                }
            }
        }
        // The leaving node must be a member, unless this command is a repeat that finds the node already
        // removed and its successor added.
        if let Some(node) = self.from.filter(|_| self.class.is_some() && replaced.is_none())
            && !(goal.retired.contains(node.position())
                && self.to.is_none_or(|(to, _)| role_of(to).is_some()))
        {
            return Err(not_member(node));
        }
        if class.protocol.capabilities().is_byzantine() {
            goal.faulty = match class.protocol.capabilities().needs_regions() {
                true => (goal.members.len().saturating_sub(1) / 3).max(1) as u8,
                false => self.faulty.filter(|_| is_chosen).unwrap_or(goal.faulty),
            };
            self.set_keys(&mut goal);
        }
        if goal == *before.goal() {
            return Ok(before.clone());
        }
        goal.keys.retain(|(node, _)| {
            *node == OPERATOR
                || super::clients::is_native(*node)
                || self.nodes.or(goal.members).contains(slot_owner(*node))
        });
        goal.epoch = before.current.epoch + 1;
        goal.dealing = None;
        if class.is_switching() && before.target.is_none() {
            return Err(MoveError::Switching { class: class.name.clone(), protocol: class.protocol.name() });
        }
        goal.check(class)?;
        hosts.arrange_by_key(|host| host.node.position());
        Ok(Placement { hosts, current: before.current.clone(), target: Some(goal) })
    }
}

/// Refuses a new host outside the regions of its class.
fn check_regions(
    next: &Catalog,
    class: &Class,
    before: &Placement,
    after: &Placement,
) -> Result<(), MoveError> {
    for Host { node, .. } in after.hosts.iter().filter(|host| before.host(host.node).is_none()) {
        let role = after.goal().role_of(node.position()).unwrap_or(MemberRole::Voter);
        let (allowed, region) = (class.locality.allowed(role), next.regions.of(node.position()));
        if !allowed.is_empty() && !region.is_some_and(|region| allowed.contains(&region)) {
            let found = next.regions.describe(node.position());
            let (class, allowed) = (class.name.clone(), allowed.join(" or "));
            return Err(MoveError::Region { class, node: *node, found, allowed });
        }
    }
    Ok(())
}

impl Configuration {
    pub(super) fn remove(&mut self, position: NodeId) {
        for set in [&mut self.members, &mut self.learners, &mut self.witnesses] {
            set.remove(position);
        }
        self.retired.insert(position);
    }

    /// Adds a member whose generation is the catalog's `version`, and returns it as a host.
    fn add(
        &mut self,
        class: &Class,
        placement: &Placement,
        (node, role): (MemberId, MemberRole),
        version: u64,
    ) -> Result<Host, MoveError> {
        let (position, name) = (node.position(), || class.name.clone());
        // A new generation would make that node delete replicas that some groups may still rely on.
        if let Some(host) = placement.hosts.iter().find(|host| host.node.position() == position) {
            return Err(MoveError::StillHost { class: name(), node: host.node });
        }
        let capabilities = class.protocol.capabilities();
        if (role == MemberRole::Learner && !capabilities.has_learners())
            || (role == MemberRole::Witness && !capabilities.has_witnesses())
        {
            return Err(MoveError::Role {
                class: name(),
                protocol: class.protocol.name(),
                role: role.name(),
            });
        }
        let member = u32::try_from(version).ok().and_then(|generation| MemberId::at(position, generation));
        let member = member.ok_or(MoveError::Exhausted(version))?;
        self.members.insert(position);
        self.retired.remove(position);
        self.learners.extend((role == MemberRole::Learner).then_some(position));
        self.witnesses.extend((role == MemberRole::Witness).then_some(position));
        self.wide_ids.retain(|id| id.position() != position);
        self.wide_ids.push(member);
        self.wide_ids.arrange_by_key(|id| id.position());
        Ok(Host { node, member })
    }

    fn set_key(&mut self, node: NodeId, key: VerifyingKey) {
        self.keys.retain(|(other, _)| *other != node);
        self.keys.push((node, key));
        self.keys.arrange_by_key(|(node, _)| *node);
    }

    /// Refuses a target that no group of the class could reach.
    pub fn check(&self, class: &Class) -> Result<(), MoveError> {
        let (name, capabilities) = (class.name.clone(), class.protocol.capabilities());
        let (data, witnesses) = (self.voters().without(self.witnesses).len(), self.witnesses.len());
        if !(capabilities.is_reconfigurable()
            || capabilities.changes_keys_by_era()
            || capabilities.is_eventual())
        {
            Err(MoveError::Fixed { class: name, protocol: class.protocol.name() })
        } else if data == 0 {
            Err(MoveError::NoVoter(name))
        } else if 1 < witnesses || (witnesses == 1 && data < 2) {
            Err(MoveError::Witnesses { class: name, data, witnesses })
        } else if self.members.len() <= 3 * usize::from(self.faulty) {
            Err(MoveError::TooFewMembers { class: name, count: self.members.len(), faulty: self.faulty })
        } else if capabilities.is_byzantine() {
            self.check_keys(class)
        } else {
            Ok(())
        }
    }

    /// Refuses a node without a valid key of its own.
    fn check_keys(&self, class: &Class) -> Result<(), MoveError> {
        let has_own_key = |node: &NodeId| {
            let is_unique = |key| self.keys.iter().filter(|(_, other)| *other == key).count() == 1;
            self.key_of(*node).is_some_and(|key| key.is_valid() && is_unique(key))
                && self.has_identity(class, *node)
        };
        let signers: NodeSet = self.members.iter().chain(self.node_keys().map(|(node, _)| node)).collect();
        let lacking = signers.iter().find(|node| !has_own_key(node));
        lacking.map_or(Ok(()), |node| Err(MoveError::Key { class: class.name.clone(), node }))
    }
}

#[cfg(test)]
mod tests;

//! Decides the next stage of a [`Move`], which changes the nodes that host the classes (key prefixes with
//! their own consensus groups).
//!
//! Each stage follows from the committed catalog alone. The planner simulates the stages, and the executor
//! carries them out. A class's target is the set of members that it is moving to. An era is the span of a
//! group's log that runs under one protocol.

use super::{ClassChange, Failure, Kind};
use quorate_catalog::moves::{Move, MoveError};
use quorate_catalog::operation::NodeChange;
use quorate_catalog::{Catalog, Class, Placement};
use quorate_core::base::GroupId;
use quorate_core::crypto::VerifyingKey;
use quorate_core::wire::members::{MemberId, MemberRole, Membership};
use quorate_replica::identity::members::plan;

/// The next stage of a move. A class is identified by its first group.
pub enum Stage {
    /// Add threshold keys to this catalog version, and publish it.
    Begin(Box<Catalog>),
    /// Bring these classes to their targets, and publish [`end_moves`].
    Reach(Vec<GroupId>),
    /// Wait until this class runs its new era, and end the switch.
    EndSwitch(Box<Class>),
}

/// The part of a change that concerns the groups other than group 1.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Moves {
    /// The move to make. With `None`, only the moves and switches that have begun are finished.
    pub(super) request: Option<Move>,
    /// The operation in the catalog to which these moves belong.
    pub(super) operation: Option<NodeChange>,
    /// The catalog's `nodes_changed` must rise above this version even if no class moves. That makes a
    /// concurrent creation of a class on the old nodes fail.
    pub(super) fence: Option<u64>,
}

impl Moves {
    /// Returns the next stage, or `None` once nothing is left to do.
    pub(super) fn next(&self, catalog: &Catalog) -> Result<Option<Stage>, Failure> {
        let Some(request) = &self.request else {
            let moving = reach(catalog.moving().map(|(class, _)| class.first_group).collect());
            return Ok(moving.or_else(|| catalog.active().find(|class| class.is_switching()).map(end_switch)));
        };
        let operations = &catalog.sections.operations;
        let index = |change: &NodeChange| {
            operations.iter().position(|it| it.change == *change).ok_or_else(|| withdrawn(change))
        };
        let index = self.operation.as_ref().map(index).transpose()?;
        let must_publish = index.is_some_and(|at| !operations[at].is_final)
            || self.fence.is_some_and(|version| catalog.nodes_changed <= version);
        let mut stage = match next(request, catalog, must_publish) {
            Err(MoveError::Switching { class, .. }) => catalog
                .active()
                .find(|it| it.name == class && it.is_switching())
                .map(|class| match catalog.placement(class).target {
                    Some(_) => Stage::Reach(vec![class.first_group]),
                    None => end_switch(class),
                }),
            other => other?,
        };
        // Mark the operation as final in the same version that begins the move, so that a cancellation either
        // comes first or is refused.
        if let (Some(Stage::Begin(next)), Some(at)) = (&mut stage, index) {
            next.sections.operations[at].is_final = true;
        }
        Ok(stage)
    }
}

/// The next stage of `request`. Any move that must precede it, any new era for changed keys and any earlier
/// move that it waits for come first. With `must_publish`, a catalog version is published even if no class
/// changes.
fn next(request: &Move, catalog: &Catalog, must_publish: bool) -> Result<Option<Stage>, MoveError> {
    if let Some(preceding) = request.preceding(catalog)
        && let Some(stage) = next(&preceding, catalog, false)?
    {
        return Ok(Some(stage));
    }
    if request.from.is_none() && request.to.is_none() && !request.vacates {
        let is_rekeying = |class: &&Class| {
            class.protocol.capabilities().changes_keys_by_era()
                && class.is_switching()
                && catalog.placement(class).target.is_none()
        };
        if let Some(class) = catalog.active().find(is_rekeying) {
            return Ok(Some(end_switch(class)));
        } else if let Some(next) = request.begin_era(catalog)? {
            return Ok(Some(Stage::Begin(Box::new(next))));
        }
    }
    if let Some(earlier) = reach(request.waits_for(catalog)?) {
        return Ok(Some(earlier));
    }
    let next = request.begin(catalog)?;
    let unchanged = Catalog {
        version: next.version,
        nodes_changed: next.nodes_changed,
        signature: None,
        ..catalog.clone()
    };
    if must_publish || next != unchanged {
        return Ok(Some(Stage::Begin(Box::new(next))));
    }
    // A node that leaves the cluster may have been joining it, or rotating its keys.
    let leaver = request.from.filter(|_| request.class.is_none()).map(MemberId::position);
    let gets_its_key =
        |it: &Placement| leaver.is_some_and(|node| it.current.key_of(node) != it.goal().key_of(node));
    let concerned = catalog
        .moving()
        .filter(|(class, placement)| request.concerns(class, placement) || gets_its_key(placement));
    Ok(reach(concerned.map(|(class, _)| class.first_group).collect()))
}

fn reach(classes: Vec<GroupId>) -> Option<Stage> {
    (!classes.is_empty()).then_some(Stage::Reach(classes))
}

fn end_switch(class: &Class) -> Stage {
    Stage::EndSwitch(Box::new(class.clone()))
}

/// The next version, unsigned, in which these classes have reached their targets.
pub(super) fn end_moves(catalog: &Catalog, classes: &[GroupId]) -> Catalog {
    let moved = catalog.moving().filter(|(class, _)| classes.contains(&class.first_group));
    let targets: Vec<_> = moved.map(|(class, placed)| (class.first_group, placed.goal().clone())).collect();
    catalog.end_moves(&targets)
}

pub(super) fn withdrawn(change: &NodeChange) -> Failure {
    let message = format!("another command has cancelled or altered {change}; see `quorate ctl status`");
    Failure::new(Kind::ServerError, message)
}

/// The move that takes `from` out of every class, and puts `to` in its place. Without `from`, `to` joins the default class in its role
/// in group 1.
pub(super) fn between(nodes: &Membership, from: Option<MemberId>, to: Option<MemberId>) -> Move {
    let joiner = nodes.members.iter().find(|member| to.is_some_and(|id| id.position() == member.id));
    // In a crash-tolerant cluster, the membership need not list a node's signing key. The node's classes list
    // it instead.
    let key = joiner.map(|member| (member.id, member.signing_key));
    Move {
        from,
        to: to.map(|id| (id, nodes.role_of(id.position()).unwrap_or(MemberRole::Voter))),
        key: key.filter(|(_, key)| *key != VerifyingKey::default()),
        link_key: joiner.map(|member| member.key),
        nodes: nodes.nodes(),
        ..Move::default()
    }
}

/// The move of one class.
pub fn within(nodes: &Membership, name: &str, change: ClassChange<MemberId>) -> Result<Move, Failure> {
    let (from, to) = match change {
        ClassChange::Add(node, role) => (None, Some((node, role))),
        ClassChange::Promote(node) => (None, Some((node, MemberRole::Voter))),
        ClassChange::Remove(node) => (Some(node), None),
        ClassChange::Replace(from, to) if from == to => {
            return Err(Failure::usage(format!("node {to} cannot replace itself; name another node")));
        }
        ClassChange::Replace(from, to) => (Some(from), Some((to, MemberRole::Voter))),
    };
    let joiner = to.map(|(node, _)| node);
    for id in from.into_iter().chain(joiner) {
        plan::position_of(id, nodes).map_err(Failure::usage)?;
    }
    let must_be_member = matches!(change, ClassChange::Promote(_));
    Ok(Move { class: Some(name.into()), to, must_be_member, ..between(nodes, from, joiner) })
}

impl From<MoveError> for Failure {
    fn from(error: MoveError) -> Failure {
        let is_state =
            matches!(error, MoveError::Creating(_) | MoveError::StillHost { .. } | MoveError::TooLarge(_));
        Failure::new(if is_state { Kind::ServerError } else { Kind::Usage }, error.to_string())
    }
}

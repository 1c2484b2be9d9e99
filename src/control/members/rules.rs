//! The safety rules for moving a class (a key prefix with its own consensus groups) to other nodes: which
//! nodes must be up for each stage, and when a group counts as moved. Nothing here does I/O.
//!
//! A position is the small number that identifies a member inside the protocols; a new node may reuse that of
//! a removed node. An era is the span of a group's log that runs under one protocol.

use super::stages::Stage;
use super::{Failure, Kind};
use quorate_catalog::{Catalog, Class, Configuration, Placement};
use quorate_core::base::NodeSet;
use quorate_core::wire::members::{MemberId, Membership};

/// The classes to which `next` gives other members, keys or a new era.
pub(super) fn changed<'a>(before: &'a Catalog, next: &'a Catalog) -> impl Iterator<Item = &'a Class> {
    next.active().filter(|class| {
        before.class_of(class.first_group).is_some_and(|old| before.placement(old) != next.placement(class))
    })
}

/// Refuses an id that reuses the position of a removed replica of an eventual class, if an unused position is
/// available. The removed node's writes carry its position, so it could no longer hand them over if it
/// returned.
pub(crate) fn check_position(id: MemberId, nodes: &Membership, catalog: &Catalog) -> Result<(), String> {
    let (position, is_used) = (id.position(), |id: MemberId| nodes.retired.contains(id.position()));
    let had_replica = |class: &&Class| {
        class.protocol.capabilities().is_eventual()
            && catalog.placement(class).goal().retired.contains(position)
    };
    match (catalog.active().find(had_replica), nodes.next_id()) {
        (Some(class), Some(free)) if nodes.is_free(id) && is_used(id) && !is_used(free) => Err(format!(
            "node {id} would take the position of the removed node {}, which could then not hand over its writes to the class {:?} if it \
             returns; run `quorate init --join` with --id {free}",
            nodes.id_at(position),
            class.name
        )),
        _ => Ok(()),
    }
}

/// Refuses a stage of a move if some class could not complete it with the nodes in `up`.
pub fn check(catalog: &Catalog, stage: &Stage, up: NodeSet) -> Result<(), Failure> {
    match stage {
        Stage::EndSwitch(class) => check_switch(class, up),
        Stage::Reach(classes) => {
            let mut moving = catalog.moving().filter(|(class, _)| classes.contains(&class.first_group));
            moving.try_for_each(|(class, _)| check_target(catalog, class, up))
        }
        Stage::Begin(next) => changed(catalog, next).try_for_each(|class| {
            if next.placement(class).target.is_none() {
                check_switch(class, up)?;
            }
            if let Some(why) = next.era_shortage(class, up) {
                return Err(Failure::new(Kind::Unhealthy, why));
            }
            let old = catalog.class_of(class.first_group).unwrap_or(class);
            let before = catalog.placement(old);
            // Skip this check for an interrupted move, because some of its groups may no longer have the
            // members in `current`.
            if before.target.is_none() {
                check_quorum(catalog, old, &before.current, up)?;
            }
            check_target(next, class, up)
        }),
    }
}

/// Refuses to move a class whose acknowledged writes may all be on nodes that are down.
pub(super) fn check_quorum(
    catalog: &Catalog,
    class: &Class,
    members: &Configuration,
    up: NodeSet,
) -> Result<(), Failure> {
    let Some(why) = shortage(catalog, class, members, up) else { return Ok(()) };
    let message = format!(
        "the class {:?} has no quorum: {why}; start its members, or save its keys with `quorate export --survivor` and drop it",
        class.name
    );
    Err(Failure::new(Kind::Unhealthy, message))
}

fn check_target(catalog: &Catalog, class: &Class, up: NodeSet) -> Result<(), Failure> {
    let placement = catalog.placement(class);
    // An eventual class has no quorum whose reports prove that the new members have its data, so the current
    // members must be available.
    if class.protocol.capabilities().is_eventual() {
        check_quorum(catalog, class, &placement.current, up)?;
    }
    let Some(why) = shortage(catalog, class, placement.goal(), up) else { return Ok(()) };
    let message = format!(
        "the class {:?} would lose its quorum: {why}; start or replace the other members first",
        class.name
    );
    Err(Failure::new(Kind::Unhealthy, message))
}

/// Refuses a switch unless a quorum of the new era is up. Otherwise the old era's log would stop, and the
/// class would take no writes until that quorum returned.
pub(super) fn check_switch(class: &Class, up: NodeSet) -> Result<(), Failure> {
    let (needed, count) = (class.switch_quorum(), class.members.and(up).len());
    if needed <= count {
        return Ok(());
    }
    let message = format!(
        "the switch needs {needed} of the {} members of {:?}, but {count} answer; start or replace the others, or add them to --endpoints",
        class.members.len(),
        class.name
    );
    Err(Failure::new(Kind::Unhealthy, message))
}

/// Returns a description of the shortage if too few of the voters are up for a quorum.
fn shortage(catalog: &Catalog, class: &Class, members: &Configuration, up: NodeSet) -> Option<String> {
    let (voters, reachable) = (members.voters().len(), members.voters().and(up).len());
    let needed = match members.quorum(class) {
        _ if class.protocol.capabilities().needs_regions() => "too few regions have a majority".into(),
        1 => "1 is needed".into(),
        count => format!("{count} are needed"),
    };
    let has_quorum = catalog.may_fail(class, members, up).is_some();
    (!has_quorum).then(|| format!("{reachable} of {voters} voters are reachable, and {needed}"))
}

/// Returns the hosts whose report a group still waits for, given that those in `done` have reported. The set
/// is empty once the group has moved. `up` holds the nodes that the plan assumes to be running.
pub fn missing(class: &Class, placement: &Placement, done: NodeSet, up: NodeSet) -> NodeSet {
    let (target, capabilities) = (placement.goal(), class.protocol.capabilities());
    let (is_decided, awaited) = if capabilities.is_eventual() {
        // Every host may have writes of its own, including the host that leaves.
        (!target.members.and(done).is_empty(), placement.positions())
    } else if capabilities.is_byzantine() {
        // A quorum includes f + 1 correct replicas with the state, so the nodes that leave may delete theirs.
        (
            target.quorum(class) <= target.members.and(done).len(),
            target.members.without(placement.current.members),
        )
    } else {
        (!placement.positions().and(done).is_empty(), NodeSet::default())
    };
    if is_decided { awaited.and(up) } else { target.members }.without(done)
}

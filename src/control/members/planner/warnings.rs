//! Finds the writes that a membership change would lose, and the classes that it leaves less fault-tolerant
//! than the cluster's size allows.

use super::Observed;
use crate::members::{Failure, Kind, rules};
use quorate_catalog::{Catalog, Class};
use quorate_core::base::{NodeSet, level};
use quorate_core::wire::members::{MemberId, Membership};
use quorate_replica::identity::members::plan::is_member;

/// Refuses to remove a node that is known to hold the only copy of acknowledged writes, unless `is_accepted`.
/// Returns warnings about known and possible losses. With `only`, the node leaves just that class.
pub(super) fn losses(
    observed: &Observed,
    id: MemberId,
    only: Option<&str>,
    is_accepted: bool,
) -> Result<Vec<String>, Failure> {
    let (node, catalog) = (id.position(), &observed.catalog);
    let has_left = !is_member(id, &observed.membership);
    if has_left && catalog.classes[1..].iter().all(|class| catalog.placement(class).host(id).is_none()) {
        return Ok(Vec::new());
    }
    let (answers, mut known, mut unknown) = (observed.answering.contains(node), Vec::new(), Vec::new());
    match observed.queued.get(&node) {
        _ if only.is_some() || observed.membership.witnesses.contains(node) => (),
        Some(count @ 1..) => known.push(format!("holds {count} queued writes that have not run")),
        _ if !answers => unknown.push("queued writes".to_string()),
        _ => (),
    }
    let cannot_hand_over = |class: &&Class| {
        class.protocol.capabilities().is_eventual()
            && only.is_none_or(|name| name == class.name)
            && catalog.placement(class).host(id).is_some()
            && !observed.up().contains(node)
    };
    for Class { name, .. } in catalog.active().filter(cannot_hand_over) {
        if answers {
            known
                .push(format!("is cut off, and takes writes of the class {name:?} that it cannot hand over"));
        } else if observed.sole_holders.get(name).is_some_and(|nodes| nodes.contains(node)) {
            known.push(format!("has writes of the class {name:?} that no running member has received"));
        } else {
            unknown.push(format!("unreplicated writes of the class {name:?}"));
        }
    }
    // A node that has left group 1 cannot return, so there is nothing left to protect.
    if !known.is_empty() && !is_accepted && !has_left {
        let message = format!(
            "node {id} {}; reconnect it to the others first, or pass --accept-data-loss to risk them",
            known.join(", and ")
        );
        return Err(Failure::new(Kind::Unhealthy, message));
    }
    let fate = match observed.level < level::V6 && catalog.active().any(|class| cannot_hand_over(&class)) {
        true => "eventual writes are lost below feature level 6, and it hands over queued ones if it returns",
        false => "it hands them over if it returns",
    };
    let unknown = (!unknown.is_empty()).then(|| {
        format!(
            "node {id} does not answer, so it is unknown whether it holds {}; {fate}",
            unknown.join(" or ")
        )
    });
    Ok(known.iter().map(|what| format!("node {id} {what}; {fate}")).chain(unknown).collect())
}

/// Refuses to evict a node from group 1, which closes its peer connections, if an interrupted move may still
/// need the node. Each group of that move may have either the old or the new members.
pub(super) fn check_eviction(catalog: &Catalog, id: MemberId, up: NodeSet) -> Result<(), Failure> {
    for (class, placement) in catalog.moving().filter(|(_, placement)| placement.host(id).is_some()) {
        for members in
            [&placement.current, placement.goal()].into_iter().filter(|it| it.members.contains(id.position()))
        {
            rules::check_quorum(catalog, class, members, up).map_err(|Failure { kind, message }| {
                Failure::new(kind, message + "; some of its groups may have other members, and --accept-data-loss takes that risk")
            })?;
        }
    }
    Ok(())
}

/// Returns a warning for each class that afterwards tolerates fewer failures than the cluster's size allows,
/// unless the change alters neither number.
pub(super) fn redundancy(observed: &Observed, catalog: &Catalog, nodes: &Membership) -> Vec<String> {
    let before = observed.catalog.tolerances(&observed.membership, observed.membership.nodes());
    let has_grown = observed.membership.voters().len() < nodes.voters().len();
    let mut warnings = Vec::new();
    for (class, new) in catalog.active().zip(catalog.tolerances(nodes, nodes.nodes())) {
        let old = before.iter().find(|old| old.class == new.class).unwrap_or(&new);
        if !new.is_reduced() || (!has_grown && (old.may_fail, old.suggested) == (new.may_fail, new.suggested))
        {
            continue;
        }
        let (name, members) = (&class.name, catalog.placement(class).goal().members);
        let mut outside: Vec<_> = nodes.voters().without(members).iter().collect();
        let regions = &class.locality.regions;
        outside.retain(|node| {
            regions.is_empty() || catalog.regions.of(*node).is_some_and(|it| regions.contains(it))
        });
        let cure = match outside.last().filter(|_| !class.prefix.is_empty()) {
            Some(node) if !nodes.witnesses.contains(*node) => {
                format!("run `quorate ctl members add --group {name} --id {}`", nodes.id_at(*node))
            }
            Some(node) if class.protocol.capabilities().has_witnesses() => {
                format!(
                    "run `quorate ctl members add --group {name} --id {} --role witness`",
                    nodes.id_at(*node)
                )
            }
            _ => "give it another voter with data".into(),
        };
        warnings.push(format!(
            "the class {name:?} survives the failure of {} of its {} voters, but the cluster's size allows {}; {cure}",
            new.may_fail.unwrap_or_default(),
            new.voters,
            new.suggested
        ));
    }
    warnings
}

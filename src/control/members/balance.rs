//! Plans the moves that spread replicas and leaders evenly over the nodes. Every move keeps a group's number
//! of replicas.
//!
//! A class is a key prefix with its own consensus groups. A spread class divides its groups among several
//! replica sets, so that no node hosts all of them.

use quorate_catalog::{Catalog, Class};
use quorate_consensus::ProtocolKind;
use quorate_core::base::{Arrange, NodeId, NodeSet};
use quorate_core::wire::members::Membership;
use quorate_replica::sync::env::{self, Client};
use serde::Deserialize;

/// Returns the number of groups that each node hosts, indexed by the node's position.
fn loads<'a>(catalog: &Catalog, sets: impl Iterator<Item = &'a Class>) -> [u32; 256] {
    let mut loads = [0; 256];
    sets.for_each(|set| {
        catalog
            .placement(set)
            .goal()
            .members
            .iter()
            .for_each(|node| loads[usize::from(node.0)] += set.partitions)
    });
    loads
}

/// Returns moves as (title of the replica set, from, to). They give replicas of spread classes to the nodes
/// in `onto`, and replicas of whole classes to `newcomers`.
pub(crate) fn plan_replicas(
    catalog: &Catalog,
    onto: NodeSet,
    newcomers: NodeSet,
) -> Vec<(String, NodeId, NodeId)> {
    // A class stays if the operator has named its nodes or regions. So does an eventual class, because a node
    // that gave it up could no longer serve it during a network split.
    let is_movable = |class: &&Class| {
        !catalog.is_spread(class)
            && !class.prefix.is_empty()
            && !class.locality.is_set()
            && catalog.named_nodes(class).is_none()
            && !catalog.may_have_named_nodes(class)
            && !class.protocol.capabilities().is_eventual()
    };
    let mut moves = even_out(catalog, catalog.active().filter(is_movable).collect(), newcomers);
    // Classes differ in size, so each is balanced separately.
    for class in catalog
        .active()
        .filter(|set| matches!(catalog.sets_of(set), [first, _, ..] if first.first_group == set.first_group))
    {
        let onto = catalog.named_nodes(class).map_or(onto, |named| named.and(onto));
        moves.extend(even_out(catalog, catalog.sets_of(class).iter().collect(), onto));
    }
    moves
}

/// Moves replicas from the most loaded voters to the nodes in `onto`, as long as that reduces the difference
/// in load. No replica leaves its region.
fn even_out(catalog: &Catalog, mut sets: Vec<&Class>, onto: NodeSet) -> Vec<(String, NodeId, NodeId)> {
    let (mut loads, mut moves) = (loads(catalog, sets.iter().copied()), Vec::new());
    sets.arrange_by_key(|set| std::cmp::Reverse(set.partitions));
    let mut all = Vec::from_iter(sets.into_iter().map(|set| (set, catalog.placement(set).goal().clone())));
    // Each move lowers the sum of the squared loads, so the loop ends.
    let mut has_moved = true;
    while std::mem::take(&mut has_moved) {
        for (set, now) in &mut all {
            let gap = |(from, to): &(NodeId, NodeId)| {
                loads[usize::from(from.0)].saturating_sub(loads[usize::from(to.0)])
            };
            let pairs = now
                .voters()
                .without(now.witnesses)
                .iter()
                .flat_map(|from| onto.without(now.members).iter().map(move |to| (from, to)));
            let best = pairs
                .filter(|(from, to)| catalog.regions.of(*from) == catalog.regions.of(*to))
                .max_by_key(gap);
            if let Some((from, to)) = best.filter(|pair| set.partitions < gap(pair)) {
                loads[usize::from(from.0)] -= set.partitions;
                loads[usize::from(to.0)] += set.partitions;
                now.members.remove(from);
                now.members.insert(to);
                moves.push((catalog.title(set), from, to));
                has_moved = true;
            }
        }
    }
    moves
}

/// Chooses the candidate that replaces `old` in a replica set. It prefers the region of `old`, and then the
/// node with the fewest replicas of the class.
pub(super) fn choose_replacement(
    catalog: &Catalog,
    set: &Class,
    old: NodeId,
    candidates: NodeSet,
) -> Option<NodeId> {
    let loads = loads(catalog, catalog.sets_of(set).iter());
    let rank =
        |node: &NodeId| (catalog.regions.of(*node) != catalog.regions.of(old), loads[usize::from(node.0)]);
    candidates.without(catalog.placement(set).positions()).iter().min_by_key(rank)
}

pub(super) fn describe(catalog: &Catalog, nodes: &Membership) -> String {
    let loads = loads(catalog, catalog.active().filter(|set| catalog.is_spread(set)));
    if loads == [0; 256] {
        return "no class has a number of replicas, so only leaders can move; see `quorate ctl groups resize --replicas`".into();
    }
    let each = nodes
        .nodes()
        .iter()
        .map(|node| format!("{} on node {}", loads[usize::from(node.0)], nodes.id_at(node)));
    format!("replicas: {}", Vec::from_iter(each).join(", "))
}

/// Spreads the leaders evenly over the `eligible` nodes. Returns a summary for the operator.
pub(crate) async fn spread_leaders(
    nodes: &Membership,
    eligible: NodeSet,
    client: &dyn Fn(&str) -> Client,
) -> String {
    let groups =
        env::join_all(nodes.members.iter().map(|member| led_by(client(&member.admin), member.id, eligible)))
            .await
            .concat();
    let (planned, mut transferred) = (plan_leaders(&groups), 0);
    for (group, from, to) in &planned {
        let leader =
            nodes.members.iter().find(|member| member.id == *from).expect("a member has reported it");
        transferred += usize::from(
            client(&leader.admin).post(&format!("/leader/transfer?to={to}&group={group}")).await.is_ok(),
        );
    }
    format!("moved {transferred} of {} planned leaders", planned.len())
}

/// Returns the groups that `leader` leads and whose leadership can be transferred, each with the members that
/// may take it.
async fn led_by(client: Client, leader: NodeId, nodes: NodeSet) -> Vec<(u32, NodeId, NodeSet)> {
    #[derive(Deserialize)]
    struct List {
        groups: Vec<Row>,
    }
    #[derive(Deserialize)]
    struct Row {
        id: u32,
        protocol: String,
        leader: Option<u8>,
        members: Vec<u8>,
        learners: Vec<u8>,
        witnesses: Vec<u8>,
        leader_region: Option<String>,
    }
    let reply = client.get("/groups").await.ok();
    let rows = reply
        .and_then(|reply| serde_json::from_str::<List>(&reply.body).ok())
        .map_or(Vec::new(), |list| list.groups);
    let is_movable = |row: &Row| {
        row.leader == Some(leader.0)
            && row.leader_region.is_none()
            && ProtocolKind::named(&row.protocol)
                .map(ProtocolKind::capabilities)
                .is_some_and(|it| !it.is_byzantine() && !it.is_leaderless())
    };
    let candidates = |row: Row| {
        let may_lead = |node: &NodeId| {
            row.members.contains(&node.0)
                && !row.learners.contains(&node.0)
                && !row.witnesses.contains(&node.0)
        };
        (row.id, leader, nodes.iter().filter(may_lead).collect())
    };
    rows.into_iter().filter(is_movable).map(candidates).collect()
}

/// `groups` has each group's id, its leader, and the nodes that may lead it. Returns (group, from, to).
fn plan_leaders(groups: &[(u32, NodeId, NodeSet)]) -> Vec<(u32, NodeId, NodeId)> {
    let mut leaders: Vec<NodeId> = groups.iter().map(|(_, leader, _)| *leader).collect();
    let mut load = [0u64; 256];
    leaders.iter().for_each(|leader| load[usize::from(leader.0)] += 1);
    // Each move lowers the sum of the squared loads, so the loop ends.
    let mut has_moved = true;
    while std::mem::take(&mut has_moved) {
        for (leader, (.., candidates)) in leaders.iter_mut().zip(groups) {
            let of = |node: &NodeId| load[usize::from(node.0)];
            if let Some(to) = candidates.iter().min_by_key(of).filter(|to| of(to) + 1 < of(leader)) {
                load[usize::from(leader.0)] -= 1;
                load[usize::from(to.0)] += 1;
                (*leader, has_moved) = (to, true);
            }
        }
    }
    let moves = groups.iter().zip(leaders).map(|((id, from, _), to)| (*id, *from, to));
    moves.filter(|(_, from, to)| from != to).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_catalog::Definition;

    fn set(nodes: &[u8]) -> NodeSet {
        nodes.iter().copied().map(NodeId).collect()
    }

    fn catalog(names: &[&str], partitions: u32) -> Catalog {
        let class =
            |name: &&str| Definition { partitions, ..Definition::new(*name, ProtocolKind::DEFAULT, *name) };
        let default =
            Class::new_default(ProtocolKind::DEFAULT, 1, set(&[1, 2, 3]), quorate_core::base::level::NEWEST);
        Catalog::genesis(Default::default(), default, &Vec::from_iter(names.iter().map(class)))
    }

    #[test]
    fn a_fourth_node_gets_a_quarter_of_the_replicas() {
        let moves = plan_replicas(&catalog(&["a", "b", "c", "d"], 2), set(&[4]), set(&[4]));
        assert_eq!((moves.len(), moves.iter().map(|(_, from, _)| *from).collect()), (3, set(&[1, 2, 3])));
        assert_eq!(plan_replicas(&catalog(&["a"], 2), set(&[4]), set(&[4])), []);
    }

    #[test]
    fn twice_the_nodes_take_half_of_a_spread_class_within_their_regions() {
        let mut catalog = catalog(&["a"; 12], 1);
        (1..=6).for_each(|node| catalog.regions.set(NodeId(node), Some(format!("r{}", node % 3))));
        let moves = plan_replicas(&catalog, set(&[1, 2, 3, 4, 5, 6]), set(&[]));
        assert!(moves.len() == 18 && moves.iter().all(|(_, from, to)| from.0 + 3 == to.0), "{moves:?}");
    }

    #[test]
    fn replicas_stay_on_named_nodes_and_in_classes_that_are_too_old_to_tell() {
        let mut named = catalog(&[&["spread"; 12][..], &["a", "b"]].concat(), 1);
        let nodes = [("spread", set(&[4])), ("a", set(&[])), ("b", set(&[]))];
        named.sections.named_nodes = Some(nodes.map(|(class, nodes)| (class.into(), nodes)).into());
        let moves = plan_replicas(&named, set(&[4, 5]), set(&[4, 5]));
        let is_allowed = |(title, _, to): &(String, NodeId, NodeId)| title.starts_with("spread") && to.0 == 4;
        assert!(moves.len() == 9 && moves.iter().all(is_allowed), "{moves:?}");
        let mut old = catalog(&["a", "b"], 1);
        old.classes.iter_mut().for_each(|class| class.level = 5);
        assert_eq!(plan_replicas(&old, set(&[4]), set(&[4])), []);
    }

    #[test]
    fn leaders_move_only_to_candidates_and_only_while_that_evens_them_out() {
        let mut groups: Vec<_> =
            (0..12).map(|id| (id, NodeId(1 + id as u8 % 3), set(&[1, 2, 3, 4]))).collect();
        let moves = plan_leaders(&groups);
        assert!(moves.len() == 3 && moves.iter().all(|(.., to)| *to == NodeId(4)), "{moves:?}");
        groups.iter_mut().for_each(|(.., candidates)| candidates.remove(NodeId(4)));
        assert_eq!(plan_leaders(&groups), []);
    }
}

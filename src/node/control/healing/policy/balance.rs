//! Plans the moves that spread replicas and leaders evenly. Every move keeps a group's number of replicas.

use quorate_core::base::{Arrange, NodeId, NodeSet};
use std::collections::BTreeMap;

/// A class that may move.
#[derive(Clone, Debug)]
pub(crate) struct Class {
    pub name: String,
    pub partitions: u64,
    pub members: NodeSet,
    /// The members that vote and hold data.
    pub voters: NodeSet,
}

/// Hands classes from the most loaded voters to the nodes in `onto`, as long as that narrows the gap. Returns (class, from, to).
pub(crate) fn plan_classes(mut classes: Vec<Class>, onto: NodeSet) -> Vec<(String, NodeId, NodeId)> {
    let mut load: BTreeMap<NodeId, u64> = onto.iter().map(|node| (node, 0)).collect();
    for class in &classes {
        class.members.iter().for_each(|node| *load.entry(node).or_default() += class.partitions);
    }
    classes.arrange_by_key(|class| std::cmp::Reverse(class.partitions));
    let mut moves = Vec::new();
    for Class { name, partitions, members, voters } in classes {
        let from = voters.without(onto).iter().max_by_key(|node| load[node]);
        let to = onto.without(members).iter().min_by_key(|node| load[node]);
        if let Some((from, to)) = from.zip(to).filter(|(from, to)| load[to] + partitions < load[from]) {
            load.entry(from).and_modify(|load| *load -= partitions);
            load.entry(to).and_modify(|load| *load += partitions);
            moves.push((name, from, to));
        }
    }
    moves
}

/// `groups` has each group's id, its leader, and the nodes that may lead it. Returns (group, from, to).
pub(crate) fn plan_leaders(groups: &[(u32, NodeId, NodeSet)]) -> Vec<(u32, NodeId, NodeId)> {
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

    fn set(nodes: &[u8]) -> NodeSet {
        nodes.iter().copied().map(NodeId).collect()
    }

    #[test]
    fn a_fourth_node_gets_a_quarter_of_the_replicas() {
        let (members, voters) = (set(&[1, 2, 3]), set(&[1, 2, 3]));
        let classes = |count| {
            (0..count).map(|n| Class { name: format!("c{n}"), partitions: 2, members, voters }).collect()
        };
        let moves = plan_classes(classes(4), set(&[4]));
        assert_eq!((moves.len(), moves.iter().map(|(_, from, _)| *from).collect()), (3, members));
        assert_eq!(plan_classes(classes(1), set(&[4])), []);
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

//! [`Connectivity`]: the sides of a network split, derived from what each member observes. Members are identified by their ids.

use quorate_core::base::{Arrange, SortedMap};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

/// What one running member observes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Observation {
    /// The observer.
    pub node: u32,
    /// The members with which it has a working connection.
    pub linked: BTreeSet<u32>,
    /// The other members whose datagrams reach it.
    pub hears: BTreeSet<u32>,
}

/// Running members that reach each other, directly or through others.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Side {
    pub nodes: BTreeSet<u32>,
    /// Whether one of them has links to a quorum of group 1.
    pub has_quorum: bool,
}

/// Two running members without a connection.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct CutLink {
    /// The member whose packets are lost.
    pub from: u32,
    /// The member that does not get them.
    pub to: u32,
    /// Whether packets arrive in the other direction.
    pub is_one_way: bool,
}

/// Which members reach each other, as one node knows it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Connectivity {
    /// The node whose view this is.
    pub node: u32,
    /// All members.
    pub members: BTreeSet<u32>,
    /// The voters of group 1.
    pub voters: BTreeSet<u32>,
    /// How many of them make a quorum.
    pub quorum: usize,
    /// The input from which the other fields are derived. While all members are connected, only the node's
    /// own observation is listed.
    pub observations: Vec<Observation>,
    /// The outside monitors that have reported recently.
    pub monitors: Vec<String>,
    /// The sides, largest first. There is only one unless the network is split.
    pub sides: Vec<Side>,
    /// The missing links within a side, and all that are known to be cut in one direction only.
    pub cut_links: Vec<CutLink>,
    /// The members that no known observer reaches. They are down, or on a side from which no report arrives.
    pub unreachable: BTreeSet<u32>,
    /// Whether the node's own side has a quorum of group 1.
    pub has_quorum: bool,
    /// The writes in the node's queue.
    pub queued_writes: u64,
}

impl Connectivity {
    /// Derives the sides and the other fields from `observations`. If a member has two observations, the
    /// first counts.
    #[must_use]
    pub fn analysed(mut self) -> Connectivity {
        let mut rows: SortedMap<u32, Observation> = SortedMap::new();
        for row in self.observations.drain(..).filter(|row| self.members.contains(&row.node)) {
            rows.entry(row.node).or_insert(row);
        }
        let named = rows.values().flat_map(|row| row.linked.iter().chain(&row.hears).chain([&row.node]));
        let running = &named.copied().collect::<BTreeSet<u32>>() & &self.members;
        let lists = |a: u32, b: u32| rows.get(&a).map(|row| row.linked.contains(&b));
        let is_linked = |a: u32, b: u32| match (lists(a, b), lists(b, a)) {
            (None, None) => None,
            (one, other) => Some(one.unwrap_or(true) && other.unwrap_or(true)),
        };
        let neighbours =
            |a: u32| running.iter().copied().filter(move |b| a == *b || is_linked(a, *b) == Some(true));
        let (mut left, mut sides) = (running.clone(), Vec::new());
        while let Some(first) = left.pop_first() {
            let (mut nodes, mut open) = (BTreeSet::from([first]), vec![first]);
            while let Some(node) = open.pop() {
                open.extend(neighbours(node).filter(|next| left.remove(next) && nodes.insert(*next)));
            }
            let votes = |node: &u32| neighbours(*node).filter(|other| self.voters.contains(other)).count();
            sides.push(Side { has_quorum: nodes.iter().any(|node| self.quorum <= votes(node)), nodes });
        }
        sides.arrange_by_key(|side| std::cmp::Reverse(side.nodes.len()));
        let hears = |a: u32, b: u32| rows.get(&a).map(|row| row.hears.contains(&b));
        let cut = |(a, b): (u32, u32)| match (hears(a, b), hears(b, a)) {
            _ if is_linked(a, b) != Some(false) => None,
            (Some(true), Some(false)) => Some(CutLink { from: a, to: b, is_one_way: true }),
            (Some(false), Some(true)) => Some(CutLink { from: b, to: a, is_one_way: true }),
            _ => {
                let is_within = sides.iter().any(|side| side.nodes.contains(&a) && side.nodes.contains(&b));
                is_within.then_some(CutLink { from: a, to: b, is_one_way: false })
            }
        };
        let pairs = running.iter().flat_map(|b| running.range(..*b).map(move |a| (*a, *b)));
        self.cut_links = pairs.filter_map(cut).collect();
        self.has_quorum = sides.iter().any(|side| side.has_quorum && side.nodes.contains(&self.node));
        (self.unreachable, self.sides) = (&self.members - &running, sides);
        let is_whole = self.is_whole();
        self.observations = rows.into_values().filter(|row| !is_whole || row.node == self.node).collect();
        self
    }

    /// Combines the views of several nodes, as an observer outside the cluster would. A node's own
    /// observation takes precedence.
    pub fn merged<'a>(views: impl Iterator<Item = &'a Connectivity> + Clone) -> Option<Connectivity> {
        let first = views.clone().max_by_key(|view| view.has_quorum)?;
        let own = views.clone().filter_map(Connectivity::own);
        let observations = own.chain(views.clone().flat_map(|view| &view.observations)).cloned().collect();
        let queued_writes = views.fold(0, |sum: u64, view| sum.saturating_add(view.queued_writes));
        Some(Connectivity { observations, queued_writes, ..first.clone() }.analysed())
    }

    /// What the node itself observes.
    pub fn own(&self) -> Option<&Observation> {
        self.observations.iter().find(|row| row.node == self.node)
    }
    /// The members on the node's own side.
    pub fn own_side(&self) -> BTreeSet<u32> {
        self.sides
            .iter()
            .find(|side| side.nodes.contains(&self.node))
            .map(|side| side.nodes.clone())
            .unwrap_or_default()
    }
    /// Whether every member is linked with every other.
    pub fn is_whole(&self) -> bool {
        self.sides.len() == 1 && self.cut_links.is_empty() && self.unreachable.is_empty()
    }

    /// Returns a message if the node is cut off from a quorum.
    pub fn cut_off(&self) -> Option<String> {
        let (side, voters, quorum) = (self.own_side(), self.voters.len(), self.quorum);
        let reached = side.intersection(&self.voters).count();
        (!self.has_quorum).then(|| {
            format!("this node is cut off from a quorum: its side has {reached} of {voters} voters, and {quorum} must be linked")
        })
    }

    /// The sides, the cut links and the unreachable members, in a line each. Empty while the cluster is whole.
    pub fn lines(&self) -> Vec<String> {
        let list = |nodes: &BTreeSet<u32>| {
            let ids: Vec<String> = nodes.iter().map(u32::to_string).collect();
            format!("node{} {}", if ids.len() == 1 { "" } else { "s" }, ids.join(", "))
        };
        let sides = self.sides.iter().zip(1..).filter(|_| !self.is_whole()).map(|(side, number)| {
            format!(
                "side {number}: {} ({})",
                list(&side.nodes),
                if side.has_quorum { "quorum" } else { "no quorum" }
            )
        });
        let links = self.cut_links.iter().map(|CutLink { from, to, is_one_way }| match is_one_way {
            true => format!("one-way cut: packets from node {from} do not reach node {to}"),
            false => format!("cut link: nodes {from} and {to} are running, but not connected"),
        });
        let unreachable =
            (!self.unreachable.is_empty()).then(|| format!("nobody reaches {}", list(&self.unreachable)));
        sides.chain(links).chain(unreachable).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The view of node 1 of five. Each row is an observer, the members connected to it, and those from which
    /// it only receives datagrams.
    fn seen(rows: &[(u32, &[u32], &[u32])]) -> Connectivity {
        let set = |nodes: &[u32]| nodes.iter().copied().collect();
        let observations = rows.iter().map(|(node, linked, hears)| Observation {
            node: *node,
            linked: set(linked),
            hears: set(hears),
        });
        let (members, observations): (BTreeSet<u32>, _) = ((1..=5).collect(), observations.collect());
        Connectivity {
            node: 1,
            voters: members.clone(),
            members,
            quorum: 3,
            observations,
            ..Default::default()
        }
        .analysed()
    }

    #[test]
    fn a_cut_link_is_distinguished_from_an_unreachable_member() {
        assert!(seen(&[(1, &[2, 3, 4, 5], &[])]).lines().is_empty());
        let view = seen(&[(1, &[3, 4], &[]), (3, &[1, 2, 4], &[]), (9, &[5], &[])]);
        let cut = "cut link: nodes 1 and 2 are running, but not connected";
        assert_eq!(view.lines(), ["side 1: nodes 1, 2, 3, 4 (quorum)", cut, "nobody reaches node 5"]);
        assert_eq!(view.cut_off(), None);
        let view = seen(&[(1, &[3, 4, 5], &[2]), (2, &[3, 4, 5], &[])]);
        assert_eq!(view.cut_links, [CutLink { from: 1, to: 2, is_one_way: true }]);
    }

    #[test]
    fn a_link_needs_both_ends_and_a_quorum_needs_one_member_linked_with_it() {
        let view = seen(&[(1, &[2], &[]), (2, &[3, 4, 5], &[])]);
        assert_eq!(view.lines(), ["side 1: nodes 2, 3, 4, 5 (quorum)", "side 2: node 1 (no quorum)"]);
        assert!(view.cut_off().unwrap().contains("1 of 5 voters, and 3"));
        assert!(seen(&[(1, &[2], &[]), (2, &[1, 3], &[])]).has_quorum);
    }

    #[test]
    fn the_views_of_both_sides_merge_into_a_network_split() {
        let minority = seen(&[(1, &[2], &[]), (2, &[1], &[])]);
        assert_eq!(minority.lines(), ["side 1: nodes 1, 2 (no quorum)", "nobody reaches nodes 3, 4, 5"]);
        let majority = Connectivity { node: 3, ..seen(&[(3, &[4, 5], &[])]) }.analysed();
        let merged = Connectivity::merged([&minority, &majority].into_iter()).unwrap();
        assert_eq!(merged.lines(), ["side 1: nodes 3, 4, 5 (quorum)", "side 2: nodes 1, 2 (no quorum)"]);
    }
}

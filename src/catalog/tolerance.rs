//! [`Tolerance`]: how many more nodes may fail before a class stops taking writes, whichever nodes those are.

use super::{Catalog, Class, Configuration};
use quorate_consensus::ProtocolKind;
use quorate_consensus::bft::Quorum;
use quorate_core::base::{Arrange, GROUP_ONE, NodeSet};
use quorate_core::wire::members::Membership;

/// The redundancy of one class.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Tolerance {
    pub class: String,
    pub protocol: ProtocolKind,
    /// The number of its voters, including a witness.
    pub voters: usize,
    /// How many of them are up.
    pub reachable: usize,
    /// How many more may fail. `None` without a quorum.
    pub may_fail: Option<usize>,
    /// How many failures its protocol could tolerate if the class ran on all voters of the cluster, or of the
    /// regions that it is confined to.
    pub suggested: usize,
}

impl Tolerance {
    /// Whether the class tolerates less than the cluster's size suggests.
    pub fn is_reduced(&self) -> bool {
        self.may_fail < Some(self.suggested)
    }
}

impl Catalog {
    /// The tolerance of each active class while the nodes in `up` run. `nodes` are the members of group 1. If
    /// a class's groups differ, as during a move, the weakest counts.
    pub fn tolerances(&self, nodes: &Membership, up: NodeSet) -> Vec<Tolerance> {
        let first =
            Configuration { members: nodes.voters(), faulty: nodes.faulty, ..Configuration::default() };
        let of = |class: &Class| {
            let placement = self.placement(class);
            let placed = [&placement.current, placement.goal()].into_iter();
            let placed = placed.filter(|_| !class.placed_ids().is_empty());
            let all = (class.first_group == GROUP_ONE).then_some(&first).into_iter().chain(placed);
            let weakest = all.min_by_key(|one| self.may_fail(class, one, up)).expect("a class has a group");
            Tolerance {
                class: self.title(class),
                protocol: class.protocol,
                voters: weakest.voters().len(),
                reachable: weakest.voters().and(up).len(),
                may_fail: self.may_fail(class, weakest, up),
                suggested: self.suggested(class, weakest, nodes.voters()),
            }
        };
        self.active().map(of).collect()
    }

    /// How many of the nodes in `up` may fail while a group of `class` with these members keeps its quorum. `None` if it has none.
    pub fn may_fail(&self, class: &Class, members: &Configuration, up: NodeSet) -> Option<usize> {
        let voters = members.voters();
        if !class.protocol.capabilities().needs_regions() || self.regions.is_empty() {
            return voters.and(up).len().checked_sub(members.quorum(class));
        }
        // A region takes part while a majority of its members is up. Assume the worst case, in which the
        // regions that need the fewest failures to lose that majority fail first.
        let regions = self.regions.split(voters);
        let to_stop = |region: &NodeSet| region.and(up).len().saturating_sub(region.len() / 2);
        let mut costs: Vec<usize> = regions.iter().map(to_stop).collect();
        costs.arrange();
        let needed = Quorum::new(regions.len(), regions.len().saturating_sub(1) / 3)?.strong();
        costs.iter().take(regions.len() - needed + 1).sum::<usize>().checked_sub(1)
    }

    fn suggested(&self, class: &Class, members: &Configuration, voters: NodeSet) -> usize {
        let (capabilities, regions) = (class.protocol.capabilities(), &class.locality.regions);
        if capabilities.needs_regions() || self.is_spread(class) {
            return self.may_fail(class, members, members.members).unwrap_or_default();
        }
        let allowed =
            regions.iter().fold(members.witnesses, |all, region| all.or(self.regions.nodes(region)));
        let count = if regions.is_empty() { voters } else { voters.and(allowed) }.len();
        count.saturating_sub(1) / if capabilities.is_byzantine() { 3 } else { 2 }
    }
}

impl Configuration {
    /// The number of voters that a write needs, unless the class's quorums consist of regions.
    pub fn quorum(&self, class: &Class) -> usize {
        class.protocol.capabilities().quorum(self.voters().len(), self.faulty)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Definition;
    use quorate_core::base::NodeId;
    use quorate_core::wire::members::Member;

    #[test]
    fn each_kind_of_class_counts_failures_by_its_own_quorum() {
        let members = (1..=12).map(|id| Member::bare(NodeId(id))).collect();
        let nodes = Membership { members, ..Membership::default() };
        let class = |name| Definition::new(name, ProtocolKind::named(name).unwrap(), name);
        let few = Definition { nodes: Some(NodeSet(0b1110)), ..class("paxos") };
        let classes = [few, class("pbft"), class("hierarchical"), class("eventual"), class("honeybadger")];
        let default = Class::new_default(ProtocolKind::Raft, 1, nodes.nodes(), 4);
        let mut catalog = Catalog::genesis(Default::default(), default, &classes);
        (1..=12).for_each(|id| catalog.regions.set(NodeId(id), Some(format!("r{}", (id - 1) / 3))));
        let without = |down: &[u8]| {
            catalog.tolerances(&nodes, nodes.nodes().iter().filter(|node| !down.contains(&node.0)).collect())
        };
        let may_fail = |down| without(down).iter().map(|one| one.may_fail).collect::<Vec<_>>();
        assert_eq!(may_fail(&[]), [5, 1, 4, 3, 11, 3].map(Some));
        assert_eq!(may_fail(&[1, 4, 7, 10]), [Some(1), Some(0), Some(0), Some(1), Some(7), None]);
        assert_eq!(may_fail(&[1, 2, 4, 5]), [Some(1), None, Some(0), None, Some(7), None]);
        let reduced: Vec<_> = without(&[]).into_iter().filter(Tolerance::is_reduced).collect();
        assert_eq!((reduced.len(), &*reduced[0].class, reduced[0].suggested), (1, "paxos", 5));
    }
}

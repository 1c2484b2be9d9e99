//! Tracks and checks the membership of a simulated cluster as nodes join and leave. The nodes after the
//! initial ones are down until an operator needs them. *Healing* is the cluster's automatic replacement of a
//! failed member by a spare.

use super::event::Event;
use super::inspect::{id, index};
use super::node::{Common, Down};
use super::world::World;
use crate::coverage::Reached;
use crate::violation::hold;
use quorate_catalog::Catalog;
use quorate_consensus::bft::{EpochCertificate, Vote};
use quorate_core::base::{NodeId, NodeSet, Prng, SortedMap};
use quorate_core::wire::members::{MemberId, Membership};
use quorate_replica::identity::members::{self, plan};
use std::sync::Arc;

/// All nodes follow the same members in one epoch.
const ONE_MEMBERSHIP: &str = "one membership per epoch";
/// A witness has no state.
const WITNESS_IS_EMPTY: &str = "witnesses apply nothing";
/// Why a node that has not joined is down.
pub(super) const UNUSED: &str = "it has not joined";

/// The parameters of the membership changes that a seed selects.
#[derive(Clone, Copy, Debug)]
pub struct MemberMix {
    /// The initial members. The other nodes are spares.
    pub initial: usize,
    /// The operator pauses up to this long between two changes.
    pub pause_us: u64,
}

impl MemberMix {
    /// The mix for a cluster of `initial` nodes, and its number of spares.
    pub(super) fn draw(prng: &mut Prng, initial: usize) -> (MemberMix, usize) {
        let pause_us = [10_000, 100_000, 1_000_000][prng.below(3) as usize];
        (MemberMix { initial, pause_us }, 1 + prng.below(4) as usize)
    }
}

/// The checkers' view of the membership.
pub(super) struct Members {
    /// Every membership that a node has followed. The last is the newest committed one.
    epochs: SortedMap<u64, Membership>,
    /// The newest catalog that any node has accepted.
    pub catalog: Arc<Catalog>,
    /// The nodes that are witnesses, or are to become ones.
    witnesses: NodeSet,
    /// The nodes after the initial ones that the cluster may know of.
    pub used: NodeSet,
    /// The nodes that were registered as spares for healing.
    pub spares: NodeSet,
    /// The nodes that are down for good, by the operator's choice.
    pub destroyed: NodeSet,
    /// The nodes that healing has begun to replace.
    pub evicted: NodeSet,
    /// The nodes that cannot pass on the writes that only they hold (eventually consistent or queued ones),
    /// because they stay down or have lost files.
    pub stranded: NodeSet,
}

pub(super) fn member_id(node: NodeId) -> MemberId {
    MemberId::at(node, 0).expect("it is a position")
}

impl Members {
    pub fn new(common: &Common) -> Members {
        let (epochs, catalog) = ([(0, common.genesis())].into(), common.config.catalog().into());
        let [witnesses, used, spares, destroyed, evicted, stranded] = Default::default();
        Members { epochs, catalog, witnesses, used, spares, destroyed, evicted, stranded }
    }
    pub fn newest(&self) -> &Membership {
        self.epochs.values().next_back().expect("epoch 0 is there")
    }
    /// Whether a node is a member with data.
    pub fn serves(&self, node: NodeId) -> bool {
        self.newest().nodes().without(self.witnesses).without(self.newest().witnesses).contains(node)
    }
    pub fn has_spare(&self) -> bool {
        self.spares.iter().any(|node| self.newest().is_free(member_id(node)))
    }
    pub fn needs_healing(&self) -> bool {
        self.has_spare() && !self.destroyed.and(self.newest().nodes()).is_empty()
    }

    /// Checks the membership that `node` follows against the others of its epoch. Returns whether the epoch
    /// is new.
    fn follow(&mut self, node: usize, membership: &Membership, is_lenient: bool) -> bool {
        let is_new = self.newest().epoch < membership.epoch;
        let known = self.epochs.entry(membership.epoch).or_insert_with(|| membership.clone());
        hold!(
            ONE_MEMBERSHIP,
            known == membership || is_lenient,
            "node {} follows {membership:?}, others {known:?}",
            node + 1
        );
        is_new
    }
}

impl World {
    /// Checks the membership and the catalog of `node` after its turn.
    pub(super) fn follow_members(&mut self, node: usize) {
        let Some(instance) = self.nodes[node].instance.as_ref().filter(|_| self.swarm.members.is_some())
        else {
            return;
        };
        let (members, catalog) = (&mut self.members, &instance.directory.latest().catalog);
        if members.follow(node, &instance.directory.membership().latest().membership, self.checks.lenient) {
            self.coverage.saw(Reached::Reconfigured);
        }
        if members.catalog.version < catalog.version {
            let by_healing = catalog.sections.operations.iter().filter(|operation| operation.by_healing);
            members.evicted.extend(by_healing.filter_map(|it| Some(it.change.leaver()?.position())));
            members.catalog = catalog.clone();
        }
        let (applied, me) = (instance.store.applied.get(), id(node));
        hold!(
            WITNESS_IS_EMPTY,
            !members.witnesses.contains(me) || applied == 0,
            "node {me} has applied slot {applied}"
        );
    }

    /// Whether a node neither runs nor will start by itself.
    pub(super) fn is_out(&self, node: NodeId) -> bool {
        matches!(self.nodes[index(node)].down, Some(Down::Refused(_)))
    }
    fn is_unused(&self, node: NodeId) -> bool {
        matches!(&self.nodes[index(node)].down, Some(Down::Refused(why)) if why == UNUSED)
    }
    /// The members that have lost their data.
    pub(super) fn lost(&self) -> NodeSet {
        let is_lost = |node: &NodeId| {
            self.is_out(*node) && !self.is_unused(*node) || self.outside[index(*node)].is_rolled_back
        };
        self.members.newest().nodes().iter().filter(is_lost).collect()
    }

    /// Whether group 1 must make progress although members may have lost their data. After such a loss, that
    /// needs a majority of the voters and two more conditions: no witness, which cannot replace entries that
    /// only the lost node had, and no running change, which may have counted on that node.
    pub(super) fn has_quorum_of_members(&self) -> bool {
        let (now, lost) = (self.members.newest(), self.lost().without(self.members.destroyed));
        lost.is_empty()
            || 2 * now.voters().and(lost).len() < now.voters().len()
                && now.witnesses.is_empty()
                && !self.is_operating()
    }

    /// Whether every class can survive the loss of `node`. A class with a witness is assumed not to.
    pub(super) fn can_lose(&self, node: NodeId) -> bool {
        let (now, catalog) = (self.members.newest(), self.catalog());
        let rest = now.nodes().iter().filter(|other| *other != node).collect();
        self.lost().is_empty()
            && !self.has_damaged_all
            && self.byzantine.is_empty()
            && self.operators.len() == 1
            && catalog.unfinished().is_empty()
            && now.witnesses.is_empty()
            && catalog.active().all(|class| catalog.placement(class).current.witnesses.is_empty())
            && catalog.tolerances(now, rest).iter().all(|class| class.may_fail.is_some())
    }
    pub(super) fn destroy(&mut self, node: NodeId) {
        self.members.destroyed.insert(node);
        self.members.stranded.insert(node);
        self.take_out(node, "it is destroyed");
    }
    /// Stops each Byzantine node that ignores a change of members while it hosts a class that tolerates only
    /// crashes. As that class's leader it would keep a new member out, and such a class gives no guarantee
    /// against a Byzantine node.
    pub(super) fn stop_outdated_attackers(&mut self) {
        let (catalog, epoch) = (self.catalog(), self.members.newest().epoch);
        for node in self.byzantine.and(self.members.newest().nodes()).iter() {
            let instance = self.nodes[index(node)].instance.as_ref();
            let is_outdated =
                instance.is_some_and(|it| it.directory.membership().latest().membership.epoch < epoch);
            let mut hosted = catalog.active().filter(|class| class.members.contains(node));
            if is_outdated && hosted.any(|class| !class.protocol.capabilities().is_byzantine()) {
                self.destroy(node);
            }
        }
    }
    /// Crashes a node, and keeps it down.
    fn take_out(&mut self, node: NodeId, why: &str) {
        self.say_of(index(node), format_args!("stays down: {why}"));
        self.crash(index(node), false);
        self.nodes[index(node)].down = Some(Down::Refused(why.into()));
    }

    /// `quorate init --join`. A node starts before it is added, unless group 1 is Byzantine-tolerant.
    pub(super) fn prepare_joiner(&mut self, node: NodeId, is_witness: bool) {
        if !self.members.used.contains(node) {
            self.take_out(node, UNUSED);
            self.members.witnesses = self.members.witnesses.iter().filter(|other| *other != node).collect();
            self.members.witnesses.extend(is_witness.then_some(node));
        }
        if members::has_learners(&self.common.config) {
            let (certificate, catalog) =
                (EpochCertificate::unsigned(Vote::default(), self.members.newest().clone()), self.catalog());
            // Epoch 0 needs no certificate, because the configuration has its members.
            let certificates = Vec::from_iter((0 < certificate.membership.epoch).then_some(certificate));
            self.start_joiner(node, &certificates, Some(&*catalog).filter(|it| it.signature.is_some()));
        }
    }
    pub(super) fn start_joiner(
        &mut self,
        node: NodeId,
        certificates: &[EpochCertificate],
        catalog: Option<&Catalog>,
    ) {
        if self.is_unused(node) {
            let (node, path) = (index(node), &self.common.config.node.charter_file);
            self.nodes[node]
                .with_files(|| members::write_with(certificates, catalog, path))
                .expect("no write fails");
            self.nodes[node].down = Some(Down::Crashed);
            self.plan_within(100_000, Event::Start { node });
        }
    }

    /// Does the tasks that docs/operating/members.md leaves to the operator. It stops the nodes that were
    /// refused, or were removed and have handed over their writes. It gives the file `members` to a node that
    /// knows no current member.
    pub(super) fn tend_nodes(&mut self) {
        let (now, is_idle) = (self.members.newest().clone(), !self.is_operating());
        for node in (0..self.nodes.len()).map(id) {
            let Some(instance) = &self.nodes[index(node)].instance else { continue };
            let current = instance.directory.membership().latest();
            let knows_member =
                now.nodes().without(self.lost()).iter().any(|it| it != node && current.is_linked(it));
            let has_left = plan::has_left(member_id(node), &now);
            let can_ask =
                current.membership.nodes().and(now.nodes()).without(self.lost()).iter().any(|it| it != node);
            if has_left && can_ask && self.is_handing_over(index(node)) {
                continue;
            } else if is_idle && has_left {
                self.members.stranded.extend((!can_ask).then_some(node));
                self.take_out(node, "it was removed");
            } else if is_idle && !now.nodes().or(self.members.used).contains(node) {
                self.take_out(node, UNUSED);
            } else if self.is_healing && current.membership.epoch < now.epoch && !knows_member {
                self.members.stranded.extend(has_left.then_some(node));
                self.crash(index(node), false);
                self.nodes[index(node)].store_members(&now);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::Swarm;
    use super::*;
    use crate::options::{Options, SimLevel};
    use crate::violation::{catch, violates};

    #[test]
    fn a_calm_cluster_changes_its_members_and_fails_no_node() {
        let members = Some(MemberMix { initial: 3, pause_us: 10_000 });
        let mut swarm = Swarm::calm(7);
        (swarm.members, swarm.think_us) = (members, 200_000);
        let outcome = World::run_swarm(1, swarm, 15_000);
        assert!(2 <= outcome.coverage.count(Reached::Joined), "{outcome:?}");
        assert_eq!((outcome.failures, outcome.refusals, outcome.waiting), (0, 0, 0));
    }

    /// `QUORATE_FULL_SEED` and `QUORATE_FULL_SEEDS` choose another sample.
    #[test]
    fn members_change_under_random_faults() {
        let setting =
            |name, default| std::env::var(name).map_or(default, |text| text.parse().expect("a number"));
        let options = Options { level: SimLevel::Two, members: true, ..Options::of(0) };
        let (mut joined, mut found) = (0, Vec::new());
        for seed in (setting("QUORATE_FULL_SEED", 1)..).take(setting("QUORATE_FULL_SEEDS", 4) as usize) {
            match catch(|| World::run_swarm(seed, Swarm::of(seed, &options), 10_000)) {
                Ok(outcome) => joined += outcome.coverage.count(Reached::Joined),
                Err(violation) => found.push(format!("seed {seed}: {violation}")),
            }
        }
        assert!(found.is_empty(), "{}", found.join("\n"));
        assert_ne!(joined, 0, "no node joined");
    }

    #[test]
    fn a_witness_with_state_is_a_violation() {
        let members = Some(MemberMix { initial: 3, pause_us: 1 << 40 });
        let mut world = World::new(1, Swarm { members, ..Swarm::calm(3) });
        world.members.witnesses = NodeSet(0b10);
        violates("witnesses apply nothing", || world.run_for(5000));
    }

    #[test]
    fn two_memberships_in_one_epoch_are_a_violation() {
        let mut run = World::new(1, Swarm::calm(1)).members;
        let other = Membership { retired: NodeSet(2), ..Membership::default() };
        violates("one membership per epoch", || _ = run.follow(0, &other, false));
    }
}

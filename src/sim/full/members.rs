//! An operator adds, promotes, removes and replaces the nodes of a Raft or Paxos cluster with the production steps (`members::plan`), while all
//! other faults go on. Nodes after the initial ones are spares, which start when the operator needs them.

use super::node::Down;
use super::world::{Event, World};
use crate::coverage::Reached;
use crate::violation::{fail, hold};
use quorate_core::base::{NodeId, NodeSet, Prng};
use quorate_core::wire::members::{MemberId, MemberRole, Membership};
use quorate_node::identity::members::plan::{self, Goal, Observed, Rejected, Step};
use quorate_node::replica::agent::Question;
use std::collections::BTreeMap;
use std::sync::mpsc::{Receiver, Sender, channel};

/// All nodes follow the same members in one epoch.
const ONE_MEMBERSHIP: &str = "one membership per epoch";
/// A witness has no state.
const WITNESS_IS_EMPTY: &str = "witnesses apply nothing";
/// A valid goal is reached, or the leader refuses a step of it.
const GOALS_ARE_REACHED: &str = "changes of members complete";
/// The operator asks again within this time.
const RETRY_US: u64 = 40_000;

/// What a seed draws of the changes of members.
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

enum Reply {
    Observed(usize, Box<Observed>),
    Judged(Result<(), Rejected>),
}

/// The operator, and what the checkers know of the members.
pub(super) struct MemberRun {
    /// Every membership that a node has followed. The last is the newest committed one.
    epochs: BTreeMap<u64, Membership>,
    /// The memberships that were submitted for later epochs, and may still commit.
    submitted: Vec<Membership>,
    /// The index of the next spare.
    spare: usize,
    /// The nodes that are witnesses, or are to become ones.
    witnesses: NodeSet,
    goal: Option<Goal>,
    /// The epoch from which the goal was chosen.
    chosen_in: u64,
    replies: (Sender<Reply>, Receiver<Reply>),
}

impl MemberRun {
    pub fn new(genesis: Membership) -> MemberRun {
        let (spare, epochs) = (genesis.members.len(), [(0, genesis)].into());
        MemberRun {
            epochs,
            submitted: Vec::new(),
            spare,
            witnesses: NodeSet::default(),
            goal: None,
            chosen_in: 0,
            replies: channel(),
        }
    }
    fn newest(&self) -> &Membership {
        self.epochs.values().next_back().expect("epoch 0 is there")
    }
    /// Whether a node is a member with data.
    pub fn serves(&self, node: NodeId) -> bool {
        self.newest().nodes().contains(node) && !self.witnesses.contains(node)
    }
    /// The change that is not complete yet.
    pub fn goal(&self) -> Option<&Goal> {
        self.goal.as_ref()
    }
    /// Whether the nodes that are not `lost` must make progress. A witness cannot replace entries that only a lost node has.
    pub fn has_quorum(&self, lost: NodeSet) -> bool {
        let is_majority = |voters: NodeSet| voters.is_empty() || 2 * voters.and(lost).len() < voters.len();
        let can_go_on = |one: &Membership| {
            is_majority(one.voters())
                && is_majority(one.outgoing)
                && (one.witnesses.is_empty() || one.nodes().and(lost).is_empty())
        };
        self.submitted.iter().chain([self.newest()]).all(can_go_on)
    }

    fn follow(&mut self, node: usize, membership: &Membership, is_lenient: bool) -> bool {
        let (epoch, is_new) = (membership.epoch, self.newest().epoch < membership.epoch);
        let known = self.epochs.entry(epoch).or_insert_with(|| membership.clone());
        hold!(
            ONE_MEMBERSHIP,
            known == membership || is_lenient,
            "node {} follows {membership:?}, others {known:?}",
            node + 1
        );
        self.submitted.retain(|later| epoch < later.epoch);
        is_new
    }
}

fn id(node: NodeId) -> MemberId {
    MemberId::at(node, 0).expect("it is a position")
}

impl World {
    /// After a turn of `node`.
    pub(super) fn follow_members(&mut self, node: usize) {
        let Some((run, life)) = self.members.as_mut().zip(self.nodes[node].life.as_ref()) else {
            return;
        };
        let (roll, me) = (life.directory.roster().latest(), self.nodes[node].id());
        if run.follow(node, &roll.membership, self.checks.lenient) {
            self.coverage.saw(Reached::Amended);
        }
        let applied = life.store.applied.get();
        hold!(
            WITNESS_IS_EMPTY,
            !run.witnesses.contains(me) || applied == 0,
            "node {me} has applied slot {applied}"
        );
    }

    /// The nodes that have lost their data.
    pub(super) fn lost(&self) -> NodeSet {
        self.nodes
            .iter()
            .filter(|node| matches!(node.down, Some(Down::Refused(_))))
            .map(|node| node.id())
            .collect()
    }

    /// The operator's pause has ended.
    pub(super) fn change_members(&mut self) {
        let mut pause_us = RETRY_US;
        if self.members.as_ref().is_some_and(|run| run.goal.is_none()) && !self.is_healing {
            self.choose_goal();
        }
        if self.is_healing {
            self.rescue_stranded();
        }
        let run = self.members.as_mut().expect("only such a run has this operator");
        match run.replies.1.try_iter().last() {
            Some(Reply::Observed(node, observed)) => self.take_step(node, &observed),
            Some(Reply::Judged(Err(Rejected { why, is_transient: false }))) => {
                run.goal = None;
                self.say_of_network(format_args!("the operator is refused: {why}"));
            }
            // A newcomer that has lost its data never catches up.
            _ if run.goal.is_some() && self.newcomer_is_lost() => self.end_goal(),
            _ => self.observe_leader(),
        }
        if self.members.as_ref().is_some_and(|run| run.goal.is_none()) {
            pause_us = self.swarm.members.map_or(0, |mix| mix.pause_us).max(RETRY_US);
        }
        self.plan_within(pause_us, Event::Members);
    }

    fn end_goal(&mut self) {
        self.members.iter_mut().for_each(|run| run.goal = None);
    }
    fn newcomer_is_lost(&self) -> bool {
        match self.members.as_ref().and_then(MemberRun::goal) {
            Some(Goal::Add { id, .. } | Goal::Promote(id) | Goal::Replace { id, .. }) => {
                self.lost().contains(id.position())
            }
            _ => false,
        }
    }

    fn choose_goal(&mut self) {
        let (lost, run) = (self.lost(), self.members.as_mut().expect("it has an operator"));
        let now = run.newest().clone();
        run.chosen_in = now.epoch;
        let mut any = |nodes: NodeSet| nodes.iter().nth(self.prng.below(nodes.len().max(1) as u64) as usize);
        let old = any(now.nodes().and(lost)).or_else(|| any(now.nodes())).expect("there are members");
        let (learner, spare) = (any(now.learners), Some(run.spare).filter(|spare| *spare < self.nodes.len()));
        let new = spare.map(|spare| self.common.member(spare)).map(|member| (id(member.id), member));
        let can_have_witness = self.swarm.protocol.capabilities().has_witnesses()
            && run.witnesses.and(now.nodes()).is_empty()
            && 2 <= now.voters().len();
        let goal = match (self.prng.below(8), new, learner) {
            _ if now.is_joint() => return,
            (0..=2, Some((new, member)), _) => {
                run.witnesses.extend(now.witnesses.contains(old).then_some(member.id));
                Goal::Replace { old: id(old), id: new, member }
            }
            (3..=4, Some((id, member)), _) if can_have_witness => {
                run.witnesses.insert(member.id);
                Goal::Add { id, member, role: MemberRole::Witness }
            }
            (3..=4, Some((id, member)), _) => Goal::Add { id, member, role: MemberRole::Voter },
            (5, Some((id, member)), _) => Goal::Add { id, member, role: MemberRole::Learner },
            (_, _, Some(learner)) => Goal::Promote(id(learner)),
            (7, _, _) if 2 < now.nodes().len() || spare.is_some() => Goal::Remove(id(old)),
            _ => return,
        };
        if let Some(node) = spare.filter(|_| matches!(goal, Goal::Add { .. } | Goal::Replace { .. })) {
            run.spare += 1;
            self.nodes[node].down = Some(Down::Crashed);
            self.nodes[node].store_members(&now);
            self.plan_within(300_000, Event::Start { node });
        }
        self.say_of_network(format_args!("the operator wants {goal:?}"));
        self.members.iter_mut().for_each(|run| run.goal = Some(goal.clone()));
    }

    /// Asks the leader for the members, or any voter if the protocol has no leader.
    fn observe_leader(&mut self) {
        let is_leaderless = self.swarm.protocol.capabilities().is_leaderless();
        let leads = |node: &usize| {
            let me = self.nodes[*node].id();
            self.nodes[*node].life.as_ref().is_some_and(|life| match is_leaderless {
                true => life.directory.roster().latest().membership.voters().contains(me),
                false => life.told.leader.get() == u64::from(me.0),
            })
        };
        let leaders: Vec<usize> = (0..self.nodes.len()).filter(leads).collect();
        let Some(run) = self.members.as_ref().filter(|run| run.goal.is_some() && !leaders.is_empty()) else {
            return;
        };
        let (node, replies) =
            (leaders[self.prng.below(leaders.len() as u64) as usize], run.replies.0.clone());
        self.ask_replica(
            node,
            Question::Members(Box::new(move |seen| {
                drop(replies.send(Reply::Observed(node, Box::new(seen))))
            })),
        );
    }

    fn take_step(&mut self, node: usize, observed: &Observed) {
        let run = self.members.as_mut().expect("it has an operator");
        let is_current = run.newest().epoch <= observed.membership.epoch && !observed.is_changing;
        let Some(goal) = run.goal.as_ref().filter(|_| is_current) else { return };
        match plan::next_step(goal, &observed.membership) {
            Ok(Step::Wait) => (),
            Ok(Step::Done) => {
                self.coverage.saw_times(Reached::Joined, (!matches!(goal, Goal::Remove(_))).into());
                run.goal = None;
            }
            Ok(Step::Submit(_, next)) => {
                run.submitted.extend((!run.submitted.contains(&next)).then(|| (*next).clone()));
                let (batch, replies) = (plan::request(self.common.cluster(), *next), run.replies.0.clone());
                let answer = Box::new(move |result| drop(replies.send(Reply::Judged(result))));
                self.ask_replica(node, Question::Reconfigure { batch, is_dry_run: false, answer });
            }
            // A step of an abandoned goal has committed meanwhile.
            Err(_) if self.checks.lenient || run.chosen_in < observed.membership.epoch => run.goal = None,
            Err(why) => fail(GOALS_ARE_REACHED, format_args!("{goal:?}: {why}")),
        }
    }

    fn ask_replica(&mut self, node: usize, question: Question) {
        if let Some(life) = &self.nodes[node].life {
            life.probe.question(0, question);
            self.plan_within(100, Event::GoOn { node, life: self.nodes[node].lives });
        }
    }

    /// A member that knows none of the other members gets the file `members` of one of them, as docs/MEMBERS.md describes.
    fn rescue_stranded(&mut self) {
        let now = self.members.as_ref().expect("it has an operator").newest().clone();
        let running = now.nodes().without(self.lost());
        for me in running.iter() {
            let node = usize::from(me.0) - 1;
            let Some(roll) = self.nodes[node].life.as_ref().map(|life| life.directory.roster().latest())
            else {
                continue;
            };
            let knows_member = running.iter().any(|other| other != me && roll.is_linked(other));
            if roll.membership.epoch < now.epoch && !knows_member {
                self.crash(node, false);
                self.nodes[node].store_members(&now);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::Swarm;
    use super::*;
    use crate::options::{Level, Options};
    use crate::violation::{catch, violates};

    #[test]
    fn a_calm_cluster_changes_its_members_and_fails_no_node() {
        let members = Some(MemberMix { initial: 3, pause_us: 10_000 });
        let mut swarm = Swarm::calm(7);
        swarm.members = members;
        let outcome = World::run_swarm(1, swarm, 15_000);
        assert!(2 <= outcome.coverage.count(Reached::Joined), "{outcome:?}");
        assert_eq!((outcome.failures, outcome.refusals, outcome.waiting), (0, 0, 0));
    }

    /// `QUORATE_FULL_SEED` and `QUORATE_FULL_SEEDS` choose another sample.
    #[test]
    fn members_change_under_random_faults() {
        let setting =
            |name, default| std::env::var(name).map_or(default, |text| text.parse().expect("a number"));
        let options = Options { level: Level::Two, members: true, ..Options::of(0) };
        let (mut joined, mut found) = (0, Vec::new());
        for seed in (setting("QUORATE_FULL_SEED", 1)..).take(setting("QUORATE_FULL_SEEDS", 12) as usize) {
            match catch(|| World::run_swarm(seed, Swarm::of(seed, &options), 10_000)) {
                Ok(outcome) => joined += outcome.coverage.count(Reached::Joined),
                Err(violation) => found.push(format!("seed {seed}: {violation}")),
            }
        }
        assert!(found.is_empty(), "{}", found.join("\n"));
        assert_ne!(joined, 0, "no node joined");
    }

    fn calm_with(change: impl FnOnce(&mut MemberRun)) -> World {
        let mut swarm = Swarm::calm(4);
        swarm.members = Some(MemberMix { initial: 3, pause_us: u64::MAX >> 20 });
        let mut world = World::new(1, swarm);
        change(world.members.as_mut().expect("it changes members"));
        world
    }

    #[test]
    fn a_witness_with_state_and_an_invalid_goal_are_violations() {
        let mut world = calm_with(|run| run.witnesses = NodeSet(0b10));
        violates("witnesses apply nothing", || (0..20_000).for_each(|_| world.tick()));
        let mut world = calm_with(|run| run.goal = Some(Goal::Promote(id(NodeId(9)))));
        violates("changes of members complete", || (0..20_000).for_each(|_| world.tick()));
    }

    #[test]
    fn two_memberships_in_one_epoch_are_a_violation() {
        let mut run = MemberRun::new(Membership::default());
        let other = Membership { retired: NodeSet(2), ..Membership::default() };
        violates("one membership per epoch", || _ = run.follow(0, &other, false));
    }
}

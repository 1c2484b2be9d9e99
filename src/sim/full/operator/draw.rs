//! Chooses an operator's next command. Many requests are invalid, and the control plane must refuse them.

use super::Command;
use crate::full::inspect::{id, index};
use crate::full::members::member_id;
use crate::full::world::World;
use quorate_catalog::operation::NodeChange;
use quorate_catalog::switch::SWITCHABLE;
use quorate_catalog::{Class, ClassState, DEFAULT_CLASS, change};
use quorate_consensus::ProtocolKind;
use quorate_control::members::{ClassChange, Joiner, Request};
use quorate_core::base::{NodeId, NodeSet};
use quorate_core::wire::members::MemberRole;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(in crate::full) enum Operation {
    /// Adds a node, or promotes a learner.
    Add,
    Remove,
    Replace,
    /// Changes the members of one class.
    Move,
    Switch,
    Rotate,
    Quota,
    Resize,
    Rebalance,
    /// Drains a node, and restarts it.
    Drain,
    /// Loses a node permanently, and replaces it manually or with a spare.
    Lose,
    Backup,
    /// Creates a class, or drops the last one that it has created.
    Groups,
}

impl World {
    fn any_of<T>(&mut self, all: impl IntoIterator<Item = T>) -> Option<T> {
        let mut all = Vec::from_iter(all);
        (!all.is_empty()).then(|| all.swap_remove(self.prng.below(all.len() as u64) as usize))
    }

    /// The command that is required next, and must succeed once the faults end: finishing an interrupted
    /// operation, or replacing a lost node.
    pub(super) fn duty(&mut self, operator: usize) -> Option<Command> {
        let catalog = self.catalog();
        if self.operators[operator].operations == [Operation::Groups] {
            // Drop an unfinished class that no operator works on. A catalog whose publication timed out may
            // commit after its operator has given up.
            let is_owned = |name| {
                let mut commands = self.operators.iter().flat_map(|other| &other.command);
                commands.any(|command| matches!(command, Command::Groups(request) if request.name() == name))
            };
            let orphan =
                catalog.classes.iter().find(|it| it.state != ClassState::Active && !is_owned(&*it.name))?;
            return Some(Command::Groups(change::Request::Drop(orphan.name.clone())));
        }
        let newest = catalog.sections.operations.first().filter(|operation| !operation.is_undo);
        Some(Command::Submit(match newest.map(|operation| operation.change.clone()) {
            // Repeat the original request rather than resuming it, because only that yields the epoch
            // certificates with which the new node starts.
            Some(NodeChange::Add(new, role)) if self.is_out(new.member.id) => Request::Add(new, role),
            Some(NodeChange::Replace(old, new)) if self.is_out(new.member.id) => Request::Replace(old, new),
            _ if !catalog.unfinished().is_empty() => Request::Resume,
            _ => {
                let old = self.members.destroyed.and(self.members.newest().nodes()).iter().next()?;
                Request::Replace(member_id(old), self.joiner(Some(old))?)
            }
        }))
    }

    pub(super) fn draw_command(&mut self, operator: usize) -> Option<Command> {
        if let Some(command) = self.operators[operator]
            .operations
            .contains(&Operation::Quota)
            .then(|| self.begin_eviction())
            .flatten()
        {
            return Some(command);
        }
        let now = self.members.newest().clone();
        let node =
            self.any_of(now.nodes().and(self.lost()).iter()).or_else(|| self.any_of(now.nodes().iter()))?;
        let request = match self.any_of(self.operators[operator].operations)? {
            Operation::Add => match self.any_of(now.learners.iter()) {
                Some(learner) => Request::Promote(member_id(learner)),
                None => Request::Add(self.joiner(None)?, self.any_role()),
            },
            Operation::Remove => Request::Remove(member_id(node)),
            Operation::Replace => {
                // A node that is down is evicted before its groups move. Together with a Byzantine node, that
                // can exceed the faults that the groups tolerate.
                let node = self.byzantine.and(now.nodes()).iter().next().unwrap_or(node);
                Request::Replace(member_id(node), self.joiner(Some(node))?)
            }
            Operation::Move => self.draw_move(now.nodes())?,
            Operation::Switch => {
                let may_be_byzantine = self.common.pbft.is_some();
                let all = if self.swarm.has_operations() { &ProtocolKind::ALL[..] } else { &SWITCHABLE };
                let targets =
                    all.iter().copied().filter(|it| may_be_byzantine || !it.capabilities().is_byzantine());
                Request::Switch(self.any_class()?.name, self.any_of(targets)?)
            }
            Operation::Quota => Request::Quota(self.any_class()?.name, self.prng.below(4) << 24, None),
            Operation::Resize => Request::Resize {
                name: if self.prng.chance(1, 3) { DEFAULT_CLASS.into() } else { self.any_class()?.name },
                partitions: Some(1 + self.prng.below(3) as u32),
                replicas: self.any_of([None, None, Some(0), Some(3), Some(3), Some(4)])?,
                trusted: Vec::new(),
            },
            Operation::Rebalance => Request::Rebalance,
            Operation::Rotate => Request::RotateKeys(member_id(node)),
            Operation::Drain => Request::Drain { node: Some(member_id(node)), undo: false },
            Operation::Lose => {
                let spare = self.joiner(Some(node)).filter(|_| self.can_lose(node))?;
                // The spare of a Byzantine-tolerant cluster waits in a process that is not simulated.
                if self.swarm.pbft.is_none() && now.witnesses.is_empty() && self.prng.chance(2, 3) {
                    return Some(Command::AddSpare(spare));
                }
                self.destroy(node);
                return None;
            }
            Operation::Backup => return Some(Command::Backup { allows_missing: self.prng.chance(1, 2) }),
            Operation::Groups => return self.drop_own_class(operator).or_else(|| self.draw_class(operator)),
        };
        Some(if self.prng.chance(1, 10) { Command::DryRun(request) } else { Command::Submit(request) })
    }

    fn any_role(&mut self) -> MemberRole {
        [MemberRole::Voter, MemberRole::Voter, MemberRole::Learner, MemberRole::Witness]
            [self.prng.below(4) as usize]
    }

    /// A random class of the configuration other than the default one. If its partitions have different sets
    /// of members, one of those sets.
    fn any_class(&mut self) -> Option<Class> {
        let (catalog, genesis) = (self.catalog(), self.groups.as_ref()?.genesis.clone());
        match catalog.sets_of(catalog.named(&self.any_of(&genesis.classes[1..])?.name)?) {
            [only] => Some(only.clone()),
            sets => self.any_of(sets).cloned(),
        }
    }

    fn draw_move(&mut self, nodes: NodeSet) -> Option<Request> {
        let class = self.any_class()?;
        let now = self.catalog().placement(&class).current.clone();
        let [old, new, learner] = [now.members, nodes.without(now.members), now.learners]
            .map(|set| self.any_of(set.iter()).map(member_id));
        let change = match (self.prng.below(3), new, learner) {
            (0, Some(new), _) => ClassChange::Add(new, self.any_role()),
            (1, Some(new), _) => ClassChange::Replace(old?, new),
            (_, _, Some(learner)) => ClassChange::Promote(learner),
            _ => ClassChange::Remove(old?),
        };
        Some(Request::Class(self.catalog().title(&class), change))
    }

    /// A node that has never been used, in the region of `beside`.
    pub(in crate::full) fn joiner(&self, beside: Option<NodeId>) -> Option<Joiner> {
        let is_near = |node| {
            beside.is_none_or(|old| self.swarm.region_name(index(old)) == self.swarm.region_name(node))
        };
        let node = (self.swarm.initial()..self.nodes.len())
            .find(|node| !self.members.used.contains(id(*node)) && is_near(*node))?;
        Some(Joiner {
            id: member_id(id(node)),
            member: self.common.member(node),
            region: self.swarm.region_name(node),
        })
    }

    pub(super) fn drop_own_class(&mut self, operator: usize) -> Option<Command> {
        let class = self.operators[operator].class.take()?;
        self.account.retire(&class.prefix, self.now);
        self.groups.as_mut()?.dropped_prefixes.push(class.prefix);
        Some(Command::Groups(change::Request::Drop(class.name)))
    }

    fn draw_class(&mut self, operator: usize) -> Option<Command> {
        let parent = self.any_of(self.swarm.groups.as_ref()?.busy_prefixes())?;
        let (groups, now) = (self.groups.as_mut()?, self.members.newest());
        let prefix = format!("{parent}n{}:", groups.new_prefixes.len());
        let voters =
            Vec::from_iter(now.voters().without(now.witnesses).without(self.members.destroyed).iter());
        let mut class = self.swarm.groups.as_ref()?.draw_class(&mut self.prng, voters.len(), &prefix);
        class.nodes = class.nodes.map(|ranks| ranks.iter().map(|rank| voters[index(rank)]).collect());
        groups.new_prefixes.push(prefix);
        self.operators[operator].class = Some(class.clone());
        self.operators[operator].use_at =
            Some(self.after_us(40 * self.swarm.delay_us.max(self.swarm.write_us)));
        Some(Command::Groups(change::Request::Create(class)))
    }
}

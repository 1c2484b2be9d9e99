//! Simulated operators, which send one command after another to the production control plane. Meanwhile all
//! faults continue, and the operators' own processes are killed too. They repeat, resume or cancel
//! interrupted commands.

mod backup;
mod commands;
mod draw;
mod force;
#[cfg(test)]
mod tests;

pub(super) use backup::Backup;
pub(super) use draw::Operation;

use super::event::Event;
use super::inspect::index;
use super::swarm::Swarm;
use super::world::World;
use crate::coverage::Reached;
use crate::violation::hold;
use backup::Acknowledged;
pub(super) use commands::Command;
use commands::{Done, Terminal};
use quorate_catalog::{Catalog, Definition, change};
use quorate_control::members::nodes::admins;
use quorate_control::members::{ClassChange, Kind, Request, Stopped};
use quorate_core::base::{NodeId, SortedSet};
use quorate_core::wire::members::{MemberId, MemberRole, Membership};
use std::rc::Rc;
use std::sync::Arc;

/// After a refusal or a dry run, the members and the catalog are as before.
const REFUSAL: &str = "a refusal changes nothing";
/// Once the faults end, every operation that has begun finishes. A command that reports success has had its
/// effect.
const FINISHES: &str = "operations finish";
/// A valid class is refused only because a group is unavailable, because of other changes, or because its prefix has keys.
const CHANGES_COMPLETE: &str = "changes of the catalog complete";

/// The start of the error message for a prefix that already has keys.
const KEYS_EXIST: &str = "keys with the prefix";
/// An operator polls its command within this time, and repeats a failed one within ten times this time.
const POLL_US: u64 = 40_000;

#[derive(Default)]
pub(super) struct Operator {
    pub operations: &'static [Operation],
    /// The command that it repeats until it succeeds or is refused.
    pub command: Option<Command>,
    attempt: Option<Attempt>,
    /// Why the last attempt has failed.
    pub failure: String,
    /// Whether a step of an interrupted command may yet take effect.
    has_stray_steps: bool,
    /// The class that it has requested, until it drops the class.
    class: Option<Definition>,
    /// When clients begin to use that class's prefix.
    use_at: Option<u64>,
    /// The names of the commands that have succeeded.
    completed: SortedSet<&'static str>,
}

/// One process that runs a command.
struct Attempt {
    /// The operator's command, or one that resumes or cancels it.
    command: Command,
    process: u64,
    /// The flags and results that the process shares with the simulator.
    terminal: Rc<Terminal>,
    /// When the process is killed.
    dies_at: Option<u64>,
    /// The membership and the catalog at the start.
    before: (Membership, Arc<Catalog>),
    /// Nothing else can change the membership or the catalog during this attempt.
    is_alone: bool,
    /// The writes acknowledged before the start, which a backup must contain.
    acknowledged: Acknowledged,
}

impl Operator {
    /// The operators that create and drop classes come first.
    pub fn all(swarm: &Swarm) -> Vec<Operator> {
        use Operation::*;
        let (count, switches) = swarm.groups.as_ref().map_or((0, false), |mix| (mix.operators, mix.switches));
        let main: Option<&[Operation]> = match (swarm.members.is_some(), switches) {
            (true, true) => Some(&[
                Add, Remove, Replace, Move, Move, Switch, Rotate, Quota, Resize, Resize, Rebalance, Drain,
                Lose, Backup, Backup,
            ]),
            (true, false) => Some(&[Add, Add, Replace, Replace, Remove]),
            (false, _) => switches.then_some(&[Switch]),
        };
        let all = std::iter::repeat_n(&[Groups][..], count).chain(main);
        all.map(|operations| Operator { operations, ..Operator::default() }).collect()
    }
}

/// The node that a command takes out of a class or of the cluster.
fn leaver(command: &Command) -> Option<NodeId> {
    let Command::Submit(request) = command else { return None };
    match request {
        Request::Remove(old)
        | Request::Replace(old, _)
        | Request::Class(_, ClassChange::Remove(old) | ClassChange::Replace(old, _)) => Some(old.position()),
        _ => None,
    }
}

impl World {
    /// Whether any operation has begun and not ended.
    pub(super) fn is_operating(&self) -> bool {
        let has_work =
            |operator: &Operator| operator.command.is_some() || !self.catalog().unfinished().is_empty();
        let mut dead = self.members.destroyed.and(self.members.newest().nodes()).iter();
        self.operators.iter().any(has_work) || dead.any(|node| self.joiner(Some(node)).is_some())
    }

    /// Makes the first operator repeat a command until it succeeds. `meanwhile` runs every 100 ms.
    pub(super) fn carry_out(&mut self, command: Command, mut meanwhile: impl FnMut(&mut World)) {
        self.operators[0].completed.clear();
        let has_succeeded = (0..600).any(|_| {
            self.operators[0].command.get_or_insert_with(|| command.clone());
            meanwhile(self);
            self.run_for(100);
            self.operators[0].completed.contains(command.name())
        });
        hold!(FINISHES, has_succeeded, "{command:?}: {}", self.operators[0].failure);
    }

    /// Checks that no operation is unfinished. Called when healing has taken too long.
    pub(super) fn check_finished(&self) {
        let last = Vec::from_iter(
            self.operators.iter().map(|it| (it.command.as_ref().map(Command::name), &it.failure)),
        );
        hold!(
            FINISHES,
            !self.is_operating(),
            "{:?} after {last:?}\n{}",
            self.catalog().unfinished(),
            self.standing()
        );
    }

    /// Runs an operator's next step after its pause.
    pub(super) fn operate(&mut self, index: usize) {
        let (operator, now) = (&mut self.operators[index], self.now);
        if let Some((_, class)) = operator.use_at.take_if(|at| *at <= now).zip(operator.class.as_ref()) {
            self.account.use_prefix(index, &class.prefix);
        }
        match operator.attempt.take() {
            Some(attempt) => self.watch(index, attempt),
            None => self.begin_attempt(index),
        }
        let pause_us = match &self.operators[index] {
            Operator { attempt: Some(_), .. } => POLL_US,
            Operator { command: None, .. } if !self.is_healing => self.swarm.pause_us().max(POLL_US),
            _ => 10 * POLL_US,
        };
        self.plan_within(pause_us, Event::Operator { index });
    }

    /// Starts a process for the operator's next command: a repeated one, a required one (`duty`), or a random
    /// one. Instead of repeating a command, it may resume or cancel the unfinished change.
    fn begin_attempt(&mut self, index: usize) {
        self.tend_nodes();
        let (before, pending) =
            ((self.members.newest().clone(), self.catalog()), self.operators[index].command.take());
        let (is_repeated, is_unfinished) = (pending.is_some(), !before.1.unfinished().is_empty());
        let command = pending.or_else(|| self.duty(index));
        self.operators[index].command =
            command.or_else(|| if self.is_healing { None } else { self.draw_command(index) });
        let Some(mut command) = self.operators[index].command.clone() else { return };
        if let Some(new) = command.joiner().filter(|_| !is_repeated) {
            let is_witness = matches!(command, Command::Submit(Request::Add(_, MemberRole::Witness)))
                || leaver(&command).is_some_and(|old| before.0.witnesses.contains(old));
            self.prepare_joiner(new.member.id, is_witness);
        }
        if is_repeated && is_unfinished && matches!(command, Command::Submit(_)) && self.prng.chance(1, 2) {
            command = Command::Submit(if self.prng.chance(1, 2) { Request::Resume } else { Request::Cancel });
        }
        self.say_of_network(format_args!("operator {index} runs {command:?}"));
        let accepts_loss = match &command {
            // The members that never return may be a quorum of the class.
            Command::Groups(_) => !self.lost().is_empty() || !self.byzantine.is_empty(),
            _ => leaver(&command).is_some_and(|old| self.members.destroyed.contains(old)),
        };
        let (terminal, config) = (
            Rc::new(Terminal {
                accepts_loss,
                has_token_key: before.1.policy().is_some(),
                ..Terminal::default()
            }),
            self.common.config.clone(),
        );
        let (own, shared, addresses) = (command.clone(), terminal.clone(), Vec::from_iter(admins(&before.0)));
        let process = self.spawn_process(async move {
            shared.result.set(Some(own.run(&config, &addresses, &shared).await));
        });
        let lifetime_us = 20_000 << self.prng.below(8);
        let dies_at = (0 < self.swarm.crash && self.prng.chance(1, 3)).then(|| self.after_us(lifetime_us));
        let is_settled = !is_unfinished && before.0.staged.is_empty() && !before.0.is_joint();
        let is_alone = is_settled
            && self.operators.len() == 1
            && !self.operators[index].has_stray_steps
            && !self.members.has_spare();
        let acknowledged = self.acknowledged();
        self.operators[index].attempt =
            Some(Attempt { command, process, terminal, dies_at, before, is_alone, acknowledged });
    }

    /// Polls a running attempt: starts the node that it has admitted, handles its result, or kills it when
    /// that is due.
    fn watch(&mut self, index: usize, attempt: Attempt) {
        if let Some(((certificates, catalog), new)) =
            attempt.terminal.charter.take().zip(attempt.command.joiner())
        {
            self.start_joiner(new.member.id, &certificates, catalog.as_ref());
        }
        if !self.is_running(attempt.process) {
            let result = attempt.terminal.result.take().expect("a process leaves its result");
            self.say_of_network(format_args!("operator {index} gets {:?}", result.as_ref().map(drop)));
            self.operators[index].command = match result {
                Ok(done) => self.succeeded(index, attempt, done),
                Err(stopped) => self.failed(index, &attempt, stopped),
            };
        } else if attempt.dies_at.is_some_and(|at| at <= self.now) && !self.is_healing {
            self.say_of_network(format_args!("operator {index} is killed"));
            self.kill_process(attempt.process);
            self.interrupted(index, &attempt);
        } else {
            self.operators[index].attempt = Some(attempt);
        }
    }

    fn interrupted(&mut self, index: usize, attempt: &Attempt) {
        self.operators[index].has_stray_steps |= matches!(attempt.command, Command::Submit(_));
        self.members.used.extend(attempt.command.joiner().map(|new| new.member.id));
        // Any warnings of the interrupted command are unknown.
        self.eventual.abandoned.extend(leaver(&attempt.command));
    }

    fn check_unchanged(&self, Attempt { command, before, is_alone, .. }: &Attempt, why: &str) {
        let now = (self.members.newest().clone(), self.catalog());
        let [old, new] = [before, &now].map(|(members, catalog)| (members.epoch, catalog.version));
        let is_excused = !is_alone || self.checks.lenient;
        hold!(
            REFUSAL,
            *before == now || is_excused,
            "{} ({why}) leads from epoch and version {old:?} to {new:?}",
            command.name()
        );
    }

    /// Checks a failed attempt. Returns the operator's next command, which is the same one if it is to be
    /// repeated.
    fn failed(
        &mut self,
        index: usize,
        attempt: &Attempt,
        Stopped { failure, has_begun }: Stopped,
    ) -> Option<Command> {
        let command = self.operators[index].command.take()?;
        let is_invalid = matches!(failure.kind, Kind::Usage | Kind::CheckFailed);
        self.operators[index].failure.clone_from(&failure.message);
        if let Command::Groups(request) = &command {
            let is_excused = self.checks.lenient || self.swarm.members.is_some();
            hold!(CHANGES_COMPLETE, !is_invalid || is_excused, "{request:?}: {failure}");
            if failure.message.contains(KEYS_EXIST) {
                self.operators[index].class = None;
                return None;
            }
            // While healing, keep trying unless a node is lost, because the first Byzantine-tolerant class
            // cannot be created without every node.
            let may_give_up = !self.is_healing || !self.lost().is_empty();
            let gives_up = is_invalid || may_give_up && self.prng.chance(1, 4);
            return gives_up.then(|| self.drop_own_class(index)).flatten().or(Some(command));
        }
        // Undo a drain that cannot finish. A primary hands over only to the next one, and a Byzantine one
        // need not take over.
        if let Command::Submit(Request::Drain { node, undo: false }) = command
            && !self.byzantine.is_empty()
            && failure.message.contains("still leads")
        {
            return Some(Command::Submit(Request::Drain { node, undo: true }));
        }
        if has_begun {
            self.interrupted(index, attempt);
            return (!is_invalid).then_some(command);
        }
        self.coverage.saw(Reached::ChangeRefused);
        self.check_unchanged(attempt, &failure.message);
        // An operation that began before this refusal is picked up later by `duty`.
        let must_succeed = matches!(command, Command::Backup { .. }) && self.is_healing;
        must_succeed.then_some(command)
    }

    /// Checks that a successful attempt has had its effect. Returns the command that must follow it, if any.
    fn succeeded(&mut self, operator: usize, attempt: Attempt, done: Done) -> Option<Command> {
        let command = attempt.command.clone();
        self.members.used.extend(command.joiner().map(|new| new.member.id));
        self.operators[operator].has_stray_steps &= attempt.before.1.version == self.catalog().version;
        let mut next = None;
        match &command {
            &Command::Submit(Request::Drain { node: Some(node), undo: false }) => {
                self.drain(index(node.position()));
                next = Some(Command::Submit(Request::Drain { node: Some(node), undo: true }));
            }
            Command::Submit(request) => {
                self.coverage.saw_times(Reached::Joined, command.joiner().is_some().into());
                let is_done =
                    self.has_effect(request, &attempt.before.0) || !attempt.is_alone || self.checks.lenient;
                hold!(FINISHES, is_done, "{request:?} succeeds without its effect: {:?}", self.catalog());
            }
            Command::DryRun(_) | Command::Backup { .. } => self.check_unchanged(&attempt, "it succeeds"),
            Command::Groups(change::Request::Create(_)) => self.coverage.saw(Reached::GroupCreated),
            Command::Groups(_) => self.coverage.saw(Reached::GroupDropped),
            Command::AddSpare(new) => {
                self.members.spares.insert(new.member.id);
                let is_near = |node: &NodeId| self.swarm.region_name(index(*node)) == new.region;
                let victim =
                    self.members.newest().voters().iter().filter(is_near).find(|node| self.can_lose(*node));
                victim.into_iter().for_each(|node| self.destroy(node));
                next = self.members.needs_healing().then_some(Command::AwaitHealing);
            }
            // Stop waiting: automatic healing leaves a known data loss to the operator.
            Command::AwaitHealing if self.eventual.is_only_at(self.lost()) => return None,
            // Healing also stops, with an alert, if an unresponsive host may have accepted writes, or if the node had queued writes when it
            // last answered. Nobody can tell whether it has handed all of them over since, so that is right even if it has.
            Command::AwaitHealing
                if matches!(done, Done::Warned)
                    && self
                        .lost()
                        .iter()
                        .map(index)
                        .any(|node| self.outside[node].was_silent || self.queued.were_made_at(node)) =>
            {
                return None;
            }
            Command::AwaitHealing
                if self.members.needs_healing() || !self.catalog().unfinished().is_empty() =>
            {
                return Some(command);
            }
            Command::AwaitHealing => (),
        }
        match done {
            Done::Plain => (),
            Done::Warned => self.eventual.abandoned.extend(leaver(&command)),
            Done::Backup(taken, file) => self.check_backup(&taken, file, attempt.acknowledged),
        }
        self.operators[operator].completed.insert(command.name());
        next
    }

    fn has_effect(&self, request: &Request, before: &Membership) -> bool {
        let (now, catalog) = (self.members.newest(), self.catalog());
        let hosts = |class, node| catalog.placement(class).host(node).is_some();
        let has_left = |old: MemberId| {
            !now.nodes().contains(old.position()) && !catalog.active().skip(1).any(|class| hosts(class, old))
        };
        let is_in = |name, node| catalog.active_named(name).is_some_and(|class| hosts(class, node));
        catalog.unfinished().is_empty()
            && match request {
                Request::Add(new, _) => now.nodes().contains(new.member.id),
                Request::Promote(id) => now.voters().contains(id.position()),
                Request::Remove(old) => has_left(*old),
                Request::Replace(old, new) => has_left(*old) && now.nodes().contains(new.member.id),
                Request::Class(name, ClassChange::Add(new, _)) => is_in(name, *new),
                Request::Class(name, ClassChange::Remove(old)) => !is_in(name, *old),
                Request::Class(name, ClassChange::Replace(old, new)) => {
                    !is_in(name, *old) && is_in(name, *new)
                }
                Request::RotateKeys(_) => now.members != before.members,
                Request::Switch(name, to) => catalog.named(name).is_some_and(|class| class.protocol == *to),
                Request::Resize { name, partitions, .. } => {
                    catalog.named(name).map(|class| catalog.size_of(class).partitions) == *partitions
                }
                _ => true,
            }
    }
}

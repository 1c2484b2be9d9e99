//! The safety verifier: compares this node's replicas with their peers in the background. A replica that
//! differs from a quorum is *fenced* (it serves no reads) and repaired.
//!
//! The store reports digests (`apply::compare`), and the replica agent relays messages. No protocol core
//! takes part. A *copy* is a replica that has installed a peer's snapshot which no comparison has confirmed
//! yet, so it shares any error of that peer.
//!
//! - `rounds` exchanges digests and reaches a verdict. This file acts on it: it stops reads, alerts, and
//!   starts the repair.
//! - `checks` compares the leaders and logs that travel with the digests.
//! - `fence` keeps a fence across restarts.
//! - `repair` fetches the differing ranges (buckets of the state), and serves them to others.
//! - `message` has the encoding.

mod checks;
mod fence;
mod message;
mod repair;
mod rounds;
#[cfg(test)]
mod tests;

use super::Core;
use crate::events::Event;
use crate::groups::Group;
use crate::snapshot_files::fences::Mark;
use crate::status::audit::Kind;
use crate::sync::env;
pub(super) use checks::Check;
use checks::{Checks, Violation, listed};
use message::{History, Message};
use quorate_core::base::{Body, GroupId, NodeId, NodeSet, Slot, SortedMap, SortedSet};
use quorate_core::limits::NODES_MAX;
use quorate_core::wire::compare::{Report, StateHolders};
use quorate_core::wire::hop::Kept;
use repair::Repairs;
use rounds::{Effect, Participants, Rounds, Turn, Verdict};
use std::cell::RefCell;
use std::rc::Rc;
use std::time::{Duration, Instant};

/// The comparisons of a shard's groups.
#[derive(Default)]
pub(super) struct Comparisons {
    groups: RefCell<SortedMap<GroupId, Rounds>>,
    checks: RefCell<SortedMap<GroupId, Checks>>,
    /// Invariant: the deadline of each of `groups` that has one.
    timers: RefCell<SortedSet<(Instant, GroupId)>>,
    repairs: Repairs,
    /// The groups whose state on disk may be wrong.
    suspects: RefCell<SortedMap<GroupId, fence::Suspect>>,
}

impl Core {
    /// Takes a report of the store or of the replica agent.
    pub(super) async fn report(self: &Rc<Self>, id: GroupId, report: Report) {
        if let Report::Position { ticket, slot } = report {
            return self.positioned(id, ticket, slot).await;
        }
        if let Report::Received { from, body } = &report
            && self.take_pull_message(id, *from, body.bytes())
        {
            return;
        }
        let takes_part =
            |group: &Group| group.is_member && !self.is_suspended(id) && group.shard == self.shard;
        let Some(group) = self.group(id).filter(|group| takes_part(group) && !self.interval().is_zero())
        else {
            return;
        };
        match report {
            Report::Digest { slot, digest, log, holders, is_due } => {
                let participants = self.participants(&group, holders);
                let history = History { log, leaders: group.status.leaders.get() };
                self.run_checks(id, |checks| checks.own(participants, slot, history)).await;
                let is_copy = self.is_copy(id, slot);
                let own = |rounds: &mut Rounds, turn: &mut Turn| {
                    rounds.set_copy(participants.me, slot, is_copy);
                    rounds.own(turn, slot, digest, participants, is_due);
                };
                self.step(id, own).await;
            }
            Report::Diverged(slot) => self.step(id, |rounds, turn| rounds.diverged(turn, slot)).await,
            Report::CommitFell { from, to } => {
                self.run_checks(id, |checks| checks.commit_fell(from, to)).await
            }
            Report::Armed { at, holders } => self.armed(id, at, self.participants(&group, holders)),
            Report::Paused(slot) => self.paused(id, slot),
            Report::Received { from, body } => self.received(id, from, &body).await,
            Report::Position { .. } => {}
        }
    }

    async fn received(self: &Rc<Self>, group: GroupId, from: NodeId, body: &Body) {
        match Message::decode(body.bytes().clone()) {
            Some(Message::Digest { slot, digest, wants_reply, is_copy, history }) => {
                if let Some(history) = history {
                    self.run_checks(group, |checks| checks.claim(from, slot, history)).await;
                }
                let is_copy = is_copy && self.tracks_copies(group) && usize::from(from.0) <= NODES_MAX;
                let claim = |rounds: &mut Rounds, turn: &mut Turn| {
                    rounds.set_copy(from, slot, is_copy);
                    rounds.claim(turn, from, slot, digest, wants_reply);
                };
                self.step(group, claim).await;
            }
            Some(Message::Assist { at, is_source }) => self.assist(group, from, at, is_source).await,
            Some(Message::Fetch { request, slot, offset, ranges }) => {
                self.serve(group, from, request, slot, offset, ranges)
            }
            Some(Message::Chunk { request, total, bytes }) => {
                self.chunk_received(group, from, request, total, bytes)
            }
            None => {}
        }
    }

    /// Announces the digests that are due, and repeats those that lack a verdict.
    pub(super) async fn tend_comparisons(self: &Rc<Self>) {
        let now = env::now();
        let due = || self.comparisons.timers.borrow().first().copied().filter(|(at, _)| *at <= now);
        while let Some((_, group)) = due() {
            self.step(group, Rounds::tick).await;
        }
        self.tend_fences().await;
    }

    /// Whether the group can have copies. A Byzantine-tolerant group cannot, because it installs only
    /// snapshots that a quorum has certified.
    fn tracks_copies(&self, group: GroupId) -> bool {
        self.group(group).is_some_and(|group| !group.class.protocol.capabilities().is_byzantine())
    }

    /// Records that a peer's unverified snapshot of `slot` is about to replace the state.
    pub(super) async fn record_copy(&self, group: GroupId, slot: Slot) -> std::io::Result<()> {
        if self.position().is_some() {
            let directory = self.options.directory.clone();
            self.note_copy(group, slot);
            env::unblock(move || Mark::Copy.write(&directory, group, slot)).await?;
        }
        Ok(())
    }

    /// Reloads the copies that were unconfirmed when the node stopped.
    pub(super) fn resume_copies(&self) {
        for (group, slot) in Mark::Copy.survey(&self.options.directory).unwrap_or_default() {
            if self.directory.as_ref().is_some_and(|directory| directory.shard_of(group) == self.shard) {
                self.note_copy(group, slot);
            }
        }
    }

    fn note_copy(&self, group: GroupId, slot: Slot) {
        if let Some(me) = self.position() {
            let mut groups = self.comparisons.groups.borrow_mut();
            let rounds = groups.entry(group).or_default();
            rounds.set_copy(me, slot, true);
            rounds.copied = rounds.copied.max(slot);
        }
    }

    fn is_copy(&self, group: GroupId, slot: Slot) -> bool {
        let copies = self.comparisons.groups.borrow().get(&group).map(|rounds| rounds.copies_at(slot));
        copies.zip(self.position()).is_some_and(|(copies, me)| copies.contains(me))
            && self.tracks_copies(group)
    }

    fn position(&self) -> Option<NodeId> {
        self.directory.as_ref().map(|directory| directory.config().node.id)
    }

    fn is_diverged(&self, group: GroupId) -> bool {
        self.verdict(group) == Verdict::Diverged
    }

    fn verdict(&self, group: GroupId) -> Verdict {
        self.comparisons.groups.borrow().get(&group).map(Rounds::verdict).unwrap_or_default()
    }

    /// The failed check, if any, for which the group's replica is fenced.
    fn fence(&self, group: GroupId) -> Option<Check> {
        self.comparisons.checks.borrow().get(&group)?.fence()
    }

    /// Forgets a group that was dropped or has left this node.
    pub(super) fn forget_comparisons(&self, group: GroupId) {
        let has_checks = self.comparisons.checks.borrow_mut().remove(&group).is_some();
        let rounds = self.comparisons.groups.borrow_mut().remove(&group);
        let Some(rounds) = rounds.or_else(|| has_checks.then(Rounds::default)) else { return };
        rounds
            .deadline()
            .into_iter()
            .for_each(|at| _ = self.comparisons.timers.borrow_mut().remove(&(at, group)));
        self.comparisons.repairs.forget(group);
        self.publish_verdict(group);
    }

    fn interval(&self) -> Duration {
        self.directory.as_ref().map_or(Duration::ZERO, |directory| directory.config().store.compare_interval)
    }

    /// Who takes part in a comparison. `holders` are the members that have a state according to the store,
    /// and default to the class's members.
    fn participants(&self, group: &Group, holders: Option<StateHolders>) -> Participants {
        let first = StateHolders {
            voters: group.class.members,
            learners: NodeSet::default(),
            faulty: group.class.faulty,
        };
        let StateHolders { voters, learners, faulty } = holders.unwrap_or(first);
        let is_byzantine = group.class.protocol.capabilities().is_byzantine();
        let quorum = if is_byzantine { usize::from(faulty) + 1 } else { voters.len() / 2 + 1 };
        let me = self.position().expect("a manager with groups has a directory");
        Participants { me, all: NodeSet(voters.0 | learners.0), voters, quorum }
    }

    async fn send(&self, group: GroupId, to: NodeSet, message: &Message) {
        self.tell(Kept::Send { group, to, body: Body::new(message.encode()) }).await;
    }

    /// Gives the group's checks an input, and acts on what they find.
    async fn run_checks(&self, group: GroupId, input: impl FnOnce(&mut Checks) -> Vec<Violation>) {
        let before = self.fence(group);
        let violations = input(self.comparisons.checks.borrow_mut().entry(group).or_default());
        for violation in violations {
            self.violated(group, violation);
        }
        let fence = self.fence(group);
        if fence != before {
            self.publish_verdict(group);
            let (kind, name, text) = match fence {
                Some(check) => {
                    (Kind::Action, "fence", format!("group {group} has failed the check {}", check.name()))
                }
                None => (Kind::Outcome, "unfence", format!("group {group} serves reads again")),
            };
            self.status.audit.record(kind, name, self.own_id(), text);
            self.emit(group, fence.map_or(Event::Unfenced, |check| Event::Fenced { check: check.name() }));
        }
        // Repeated with every input, because a fenced replica can still win an election.
        if fence.is_some() {
            self.tell(Kept::StepDown(group)).await;
        }
    }

    fn own_id(&self) -> Option<u32> {
        self.directory.as_ref().map(|directory| directory.config().member_id().get())
    }

    fn violated(&self, group: GroupId, (check, what): Violation) {
        let mut count = 0;
        self.counts.of(group, |tally| {
            tally.violations[check as usize] += 1;
            count = tally.violations[check as usize];
        });
        // A Byzantine member can fail a check in every round, which must not flood the webhook and the audit trail.
        if count.is_power_of_two() {
            let text = format!("check {} in group {group}: {what}", check.name());
            self.status.audit.alert("consistency_violation", self.own_id(), text);
        }
        self.emit(group, Event::ConsistencyViolation { check: check.name(), what });
    }

    /// Gives the group's `Rounds` an input, updates its timer, and carries out the resulting effects.
    async fn step(self: &Rc<Self>, group: GroupId, input: impl FnOnce(&mut Rounds, &mut Turn)) {
        let mut turn = Turn { now: env::now(), interval: self.interval(), effects: Vec::new() };
        {
            let (mut groups, mut timers) =
                (self.comparisons.groups.borrow_mut(), self.comparisons.timers.borrow_mut());
            let rounds = groups.entry(group).or_default();
            rounds.deadline().into_iter().for_each(|at| _ = timers.remove(&(at, group)));
            let is_copy = |rounds: &Rounds| {
                self.position().is_some_and(|me| rounds.copies_at(Slot(u64::MAX)).contains(me))
            };
            let was_copy = is_copy(rounds);
            input(rounds, &mut turn);
            if was_copy && !is_copy(rounds) {
                self.remove_mark(Mark::Copy, group);
            }
            timers.extend(rounds.deadline().map(|at| (at, group)));
        }
        // Messages go last. Sending can wait, and another task could publish a newer verdict meanwhile.
        let (mut messages, mut agreed) = (Vec::new(), None);
        for effect in turn.effects {
            match effect {
                Effect::Send(to, message) => messages.push((to, message)),
                Effect::Compared(slot) => {
                    self.counts.of(group, |tally| {
                        (tally.comparisons, tally.compared_slot) =
                            (tally.comparisons + 1, tally.compared_slot.max(slot.0));
                    });
                    agreed = (self.verdict(group) == Verdict::Sound).then_some(slot);
                }
                Effect::Changed { slot, from, to } => self.verdict_changed(group, slot, from, to),
                Effect::PeersDiffer(slot, peers) => {
                    let what =
                        format!("the state of node {} differs from a quorum's at slot {slot}", listed(peers));
                    self.violated(group, (Check::State, what));
                }
            }
        }
        if let Some(slot) = agreed {
            let lift = |checks: &mut Checks| {
                checks.state_agreed(slot);
                Vec::new()
            };
            self.run_checks(group, lift).await;
        }
        for (to, mut message) in messages {
            if let Message::Digest { slot, history, is_copy, .. } = &mut message {
                *is_copy = self.is_copy(group, *slot);
                *history =
                    self.comparisons.checks.borrow().get(&group).and_then(|checks| checks.history(*slot));
            }
            self.send(group, to, &message).await;
        }
    }

    fn verdict_changed(self: &Rc<Self>, group: GroupId, slot: Slot, from: Verdict, to: Verdict) {
        self.publish_verdict(group);
        if from == Verdict::Sound {
            self.violated(
                group,
                (Check::State, format!("the state of this node differs from others' at slot {slot}")),
            );
        }
        let event = match to {
            Verdict::Sound => Event::StateAgreed { slot: slot.0 },
            Verdict::Disputed => Event::StateDisputed { slot: slot.0 },
            Verdict::Diverged => Event::StateDiverged { slot: slot.0 },
        };
        self.emit(group, event);
        if from == Verdict::Diverged {
            self.counts.of(group, |tally| tally.repairs += 1);
        }
        if to == Verdict::Diverged {
            self.start_repair(group);
        }
    }

    fn publish_verdict(&self, id: GroupId) {
        self.record_fence(id);
        let (verdict, is_fenced) = (self.verdict(id), self.fence(id).is_some());
        let (is_diverged, is_disputed) = (verdict == Verdict::Diverged, verdict == Verdict::Disputed);
        let refuses_reads = u64::from(is_diverged || is_fenced);
        self.group(id).into_iter().for_each(|group| group.status.repairing.set(refuses_reads));
        self.counts.of(id, |tally| {
            (tally.diverged, tally.disputed, tally.fenced) =
                (is_diverged.into(), is_disputed.into(), refuses_reads);
        });
        self.status.update(|facts| {
            for (groups, is_listed) in [
                (&mut facts.diverged_groups, is_diverged),
                (&mut facts.disputed_groups, is_disputed),
                (&mut facts.fenced_groups, is_fenced),
            ] {
                if is_listed {
                    groups.insert(id.0)
                } else {
                    groups.remove(&id.0)
                };
            }
        });
    }
}

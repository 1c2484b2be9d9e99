//! The state machine that decides how healing responds to faulty nodes. [`step`] takes the shared [`State`]
//! and a [`View`], changes the state, and returns the events to record. The driver commits the state and the
//! events together, and only then carries out the action in the state.
//!
//! A finding is an observed fault of a node. A suspect is a node whose finding rests only on measurements. A
//! restriction is a reversible step in force on a suspect. A spare is a node that waits to replace a member.
//!
//! | from | when | to |
//! |---|---|---|
//! | monitor | a node has a finding | diagnose |
//! | diagnose | the node is a suspect, and a reversible step applies | isolate; recover for a repair |
//! | diagnose | a quorum confirms that the node is dead or Byzantine, and a spare is ready | recover |
//! | diagnose | the node is unreachable and was drained | monitor |
//! | diagnose | no step is left, safe or permitted | escalate |
//! | isolate, recover | the step is taken | confirm |
//! | confirm | the step has helped | monitor |
//! | isolate, recover, confirm | the step has failed | diagnose; escalate after a replacement |
//! | escalate | a step has become possible | as from diagnose |
//! | any | the finding is gone, and the restrictions are lifted | monitor |
//!
//! A step has helped if the harm to clients ends within 5 s, or 5 minutes for a repair. A `stop_reads` or
//! `rate_limit` that has not helped is undone. A quorum of voters stays unrestricted, and one of them must be
//! healthy and not drained. If that no longer holds, all restrictions are lifted.

use super::state::{Fault, Incident, Phase, Running, State};
use super::view::{Finding, Node, View};
use quorate_core::base::{Arrange, SortedSet};
use quorate_replica::status::healing::{Action, Step};
use quorate_runtime::config::{Healing, HealingMode};
use quorate_store::commands::system::audit::{Event, Kind};
use std::collections::BTreeSet;
use std::time::Duration;

/// How long a node may take to apply a restriction, and a step to show its effect.
const CONFIRM_WITHIN: Duration = Duration::from_secs(5);
/// How long a repair may take to show its effect, and a new member to answer.
const RECOVER_WITHIN: Duration = Duration::from_secs(300);
/// A contained fault that lasts this long is escalated to the operator.
const CONTAINED_MAX: Duration = Duration::from_secs(600);
/// A failed change of members is tried again after this time.
const RETRY_AFTER: Duration = Duration::from_secs(60);

/// Advances the machine. It starts at most one action. In order, it checks the running action, records the
/// nodes' reports, opens and closes incidents, lifts unsafe restrictions, decides on each incident, resumes a
/// failed change, does maintenance, and raises warnings.
pub(crate) fn step(state: &mut State, view: &View, policy: &Healing) -> Vec<Event> {
    let mut machine = Machine { state, view, policy, events: Vec::new() };
    machine.advance();
    machine.remember();
    machine.monitor();
    machine.protect();
    machine.diagnose();
    machine.resume();
    machine.maintain();
    machine.warn();
    machine.events
}

struct Machine<'a> {
    state: &'a mut State,
    view: &'a View,
    policy: &'a Healing,
    events: Vec<Event>,
}

enum Decision {
    Wait,
    Contained,
    Act(Action),
    Escalate(String),
}

impl Machine<'_> {
    fn record(&mut self, kind: Kind, name: &str, node: Option<u32>, text: &str) {
        self.events.push(Event::new(self.view.now_ms, kind, name, node, text));
    }

    /// Whether `time` has passed since `since_ms`. The difference is absolute, because an earlier
    /// controller's clock may have been ahead, and this controller must not wait until its own clock has
    /// caught up.
    fn has_passed(&self, since_ms: u64, time: Duration) -> bool {
        time.as_millis() <= self.view.now_ms.abs_diff(since_ms).into()
    }

    fn set_phase(&mut self, node: Option<u32>, phase: Phase) {
        if let Some(incident) = node.and_then(|node| self.state.incidents.get_mut(&node)) {
            incident.phase = phase;
        }
    }

    fn enter(&mut self, action: Action, phase: Phase) {
        self.set_phase(action.node(), phase);
        self.state.running = Some(Running { action, phase, since_ms: self.view.now_ms });
    }

    /// Checks the progress of the running action, and moves it to its next phase or ends it.
    fn advance(&mut self) {
        let Some(Running { action, phase, since_ms }) = self.state.running.clone() else { return };
        let view = self.view;
        match (&action, phase, &view.job) {
            (Action::Restrict { node, step, is_scored }, ..) => {
                self.advance_restriction(&action, (*node, *step, *is_scored), phase, since_ms);
            }
            (Action::Replace { node, spare }, Phase::Confirm, _) => {
                if !view.nodes.contains_key(node) && view.nodes.get(spare).is_some_and(Node::is_healthy) {
                    self.state.incidents.remove(node);
                    self.finish(&action, &format!("node {spare} has replaced node {node}"));
                } else if self.has_passed(since_ms, RECOVER_WITHIN) {
                    self.fail(&action, &format!("node {spare} is not a healthy member"));
                }
            }
            (_, _, None) => {}
            (Action::Replace { .. }, _, Some(Ok(_))) => self.enter(action, Phase::Confirm),
            (_, _, Some(Ok(outcome))) => self.finish(&action, outcome),
            (_, _, Some(Err(why))) => self.fail(&action, why),
        }
    }

    /// Checks the progress of a restriction of node `id`. Once its outcome is known, this trains the bandit
    /// and ends the action.
    fn advance_restriction(
        &mut self,
        action: &Action,
        (id, step, is_scored): (u32, Step, bool),
        phase: Phase,
        since_ms: u64,
    ) {
        let view = self.view;
        let is_suspect = |node: &&Node| node.finding.as_ref().is_some_and(|it| it.fault == Fault::Suspected);
        let node = view.nodes.get(&id);
        let is_confirming = phase == Phase::Confirm;
        let within = if is_confirming && step == Step::Repair { RECOVER_WITHIN } else { CONFIRM_WITHIN };
        let (has_helped, text) = match node.filter(is_suspect) {
            None if node.is_some_and(|node| node.finding.is_none()) => {
                (true, format!("node {id} has recovered"))
            }
            None => (false, format!("node {id} is no longer merely a suspect")),
            Some(node) if !is_confirming && node.restrictions.contains(&step) => {
                return self.enter(action.clone(), Phase::Confirm);
            }
            Some(node) if is_confirming && node.is_up && (!is_scored || !view.is_harmful(node)) => {
                (true, format!("the fault of node {id} is contained"))
            }
            Some(_) if !self.has_passed(since_ms, within) => return,
            Some(_) if is_confirming => (false, format!("the fault of node {id} still affects clients")),
            Some(_) => (false, format!("node {id} did not apply the restriction")),
        };
        if let Some(incident) = self.state.incidents.get_mut(&id) {
            if is_scored && is_confirming {
                self.state.bandit.learn(&incident.cause, step, has_helped);
            }
            // `MoveLeadership` costs clients nothing, so it stays in force even if it has not helped.
            if !has_helped && matches!(step, Step::StopReads | Step::RateLimit) {
                incident.restrictions.remove(&step);
            }
            incident.phase = if has_helped { Phase::Monitor } else { Phase::Diagnose };
        }
        self.finish(action, &text);
    }

    fn finish(&mut self, action: &Action, text: &str) {
        (self.state.running, self.state.ended_ms) = (None, self.view.now_ms);
        self.record(Kind::Outcome, action.name(), action.node(), text);
    }

    fn fail(&mut self, action: &Action, why: &str) {
        let text = format!("could not {}: {why}", action.describe());
        self.finish(action, &text);
        self.record(Kind::Alert, "escalation", action.node(), &text);
        self.state.interrupted = Some(action.clone());
        match *action {
            Action::Replace { node, spare } => {
                if let Some(incident) = self.state.incidents.get_mut(&node) {
                    (incident.phase, incident.failed) = (Phase::Escalate, Some((spare, self.view.now_ms)));
                    incident.text = text;
                }
            }
            // The operator has been alerted, and another attempt with this spare would fail in the same way.
            Action::AddReadReplica { spare } | Action::Grow { spare } => {
                self.state.spares.retain(|other| other.id != spare)
            }
            Action::Restrict { .. } | Action::Rebalance { .. } => {}
        }
    }

    fn is_busy_with(&self, id: u32) -> bool {
        self.state.running.as_ref().is_some_and(|running| running.action.node() == Some(id))
    }

    /// Records what each node last reported about itself (drained, queuing writes, holding the only copy of a
    /// write). These facts later decide whether the node may be replaced.
    fn remember(&mut self) {
        let State { drained, queuing, sole_holders, .. } = &mut *self.state;
        let nodes = &self.view.nodes;
        let update = |set: &mut BTreeSet<u32>, applies: &dyn Fn(&Node, bool) -> bool| {
            *set = nodes
                .iter()
                .filter(|(id, node)| applies(node, set.contains(id)))
                .map(|(id, _)| *id)
                .collect();
        };
        update(drained, &|node, before| if node.is_up { node.is_drained } else { before });
        update(queuing, &|node, before| if node.is_up { node.is_queue_requested } else { before });
        update(sole_holders, &|node, before| {
            let is_cut_off =
                node.finding.as_ref().is_some_and(|it| it.fault == Fault::Unreachable && it.is_confirmed);
            // A node that answers reports its queued writes, so only a silent node needs this guess.
            let may_have_queued = node.is_host_silent && !queuing.is_empty();
            let holds = 0 < node.queued_writes
                || (is_cut_off && may_have_queued)
                || (is_cut_off && (node.is_up || node.is_host_silent) && node.takes_writes_alone);
            holds || (before && (!node.is_up || is_cut_off))
        });
    }

    /// Continues a change that has failed halfway, even if its incident is over, because the unfinished
    /// change blocks other changes.
    fn resume(&mut self) {
        // The delay also skips a failure from this same step, which the view does not reflect yet.
        if self.state.running.is_some() || !self.has_passed(self.state.ended_ms, RETRY_AFTER) {
            return;
        }
        match self.state.interrupted.clone() {
            Some(_) if !self.view.is_unfinished => self.state.interrupted = None,
            Some(action) if self.view.mode == HealingMode::Act => self.begin(action),
            _ => {}
        }
    }

    /// Raises an alert when a warning begins or changes, and records its end.
    fn warn(&mut self) {
        let view = self.view;
        let present = || view.warnings.iter().filter(|_| view.mode != HealingMode::Off);
        for old in std::mem::take(&mut self.state.warnings) {
            if present().any(|(warning, _)| warning.spare == old.spare) {
                self.state.warnings.push(old);
                continue;
            }
            let text = match old.spare {
                _ if view.mode == HealingMode::Off => "healing is off".into(),
                Some(id) if self.state.spares.iter().any(|it| it.id == id) => {
                    format!("the spare {id} is usable")
                }
                Some(id) => format!("node {id} is no longer a spare"),
                None => "every class tolerates as many failures as the cluster's size suggests".into(),
            };
            self.record(Kind::Outcome, old.name(), old.spare, &text);
        }
        for (warning, has_lasted) in present() {
            if *has_lasted && !self.state.warnings.contains(warning) {
                self.state.warnings.retain(|old| old.spare != warning.spare);
                self.state.warnings.push(warning.clone());
                self.record(Kind::Alert, warning.name(), warning.spare, &warning.text);
            }
        }
    }

    /// Opens and closes incidents.
    fn monitor(&mut self) {
        let view = self.view;
        let ids: BTreeSet<u32> = view.nodes.keys().chain(self.state.incidents.keys()).copied().collect();
        for id in ids {
            let finding = view.nodes.get(&id).and_then(|node| node.finding.as_ref());
            match finding.filter(|_| view.mode != HealingMode::Off) {
                _ if self.is_busy_with(id) => {}
                Some(finding) => self.open(id, finding),
                None => self.close(id),
            }
        }
    }

    fn open(&mut self, id: u32, finding: &Finding) {
        let Finding { fault, cause, text, .. } = finding.clone();
        if let Some(incident) = self.state.incidents.get_mut(&id).filter(|incident| incident.fault == fault) {
            incident.clear_ms = None;
            return;
        }
        self.record(Kind::Anomaly, &cause, Some(id), &text);
        let (restrictions, tried) = Default::default();
        let (phase, since_ms) = (Phase::Diagnose, self.view.now_ms);
        let incident = Incident {
            fault,
            cause,
            phase,
            since_ms,
            text,
            restrictions,
            tried,
            clear_ms: None,
            failed: None,
        };
        self.state.incidents.insert(id, incident);
    }

    fn close(&mut self, id: u32) {
        let Some(incident) = self.state.incidents.get_mut(&id) else { return };
        let clear_ms = *incident.clear_ms.get_or_insert(self.view.now_ms);
        let (cause, is_restricted) = (incident.cause.clone(), !incident.restrictions.is_empty());
        let text = match () {
            _ if !self.view.nodes.contains_key(&id) => format!("node {id} has left the cluster"),
            _ if self.view.mode == HealingMode::Off => "healing is off".to_string(),
            _ if !is_restricted => format!("node {id} has recovered"),
            // A restriction can hide the symptom, and lifting it at once would make leadership flap.
            _ if !self.has_passed(clear_ms, self.policy.cooldown) => return,
            _ => format!("node {id} has recovered, and its restrictions are lifted"),
        };
        self.state.incidents.remove(&id);
        self.record(Kind::Outcome, &cause, Some(id), &text);
    }

    /// Lifts all restrictions when they are no longer safe or permitted.
    fn protect(&mut self) {
        let isolated: BTreeSet<u32> = self.state.isolated().collect();
        let why = match self.view.mode {
            _ if isolated.is_empty() => return,
            HealingMode::Act if self.view.may_isolate(&isolated) => return,
            HealingMode::Act => "too few healthy voters remain",
            _ => "the mode has changed",
        };
        if let Some(Running { action: action @ Action::Restrict { .. }, .. }) = self.state.running.clone() {
            self.finish(&action, &format!("abandoned, because {why}"));
        }
        for id in isolated {
            let incident = self.state.incidents.get_mut(&id).expect("it is isolated");
            (incident.restrictions, incident.tried, incident.phase) =
                (SortedSet::new(), SortedSet::new(), Phase::Diagnose);
            self.record(
                Kind::Outcome,
                "lifted",
                Some(id),
                &format!("the restrictions of node {id} are lifted, because {why}"),
            );
        }
    }

    /// Decides on each incident that has no running action: start one, wait, or alert the operator.
    fn diagnose(&mut self) {
        let view = self.view;
        let mut found: Vec<(u32, &Node, &Finding)> =
            view.nodes.iter().filter_map(|(id, node)| Some((*id, node, node.finding.as_ref()?))).collect();
        // Handle confirmed faults first, because they reduce redundancy.
        found.arrange_by_key(|(.., finding)| !finding.is_confirmed);
        for (id, node, finding) in found {
            let Some(incident) = self.state.incidents.get(&id).filter(|_| !self.is_busy_with(id)) else {
                continue;
            };
            let is_escalated = incident.phase == Phase::Escalate;
            let decision = match finding.fault {
                Fault::Suspected => self.decide_suspect(id, node, incident),
                Fault::Unreachable | Fault::Convicted => self.decide_lost(id, node, finding, incident),
            };
            let why = match decision {
                Decision::Act(action) if view.mode == HealingMode::Act => {
                    self.begin(action);
                    continue;
                }
                Decision::Wait => continue,
                Decision::Contained if is_escalated => continue,
                Decision::Contained => {
                    self.set_phase(Some(id), Phase::Monitor);
                    continue;
                }
                Decision::Act(action) => advice(&action),
                Decision::Escalate(why) => why,
            };
            let text = format!("node {id} needs attention ({}): {why}", finding.cause);
            // If the operator has already been alerted, a new reason only updates the incident.
            if !is_escalated {
                self.record(Kind::Alert, "escalation", Some(id), &text);
            }
            self.state.incidents.entry(id).and_modify(|it| (it.phase, it.text) = (Phase::Escalate, text));
        }
    }

    /// Chooses the next restriction for a suspect. The bandit chooses if clients may be suffering. Otherwise
    /// leadership is moved away as a precaution.
    fn decide_suspect(&self, id: u32, node: &Node, incident: &Incident) -> Decision {
        let is_untried = |step: &Step| self.view.applies(*step, node) && !incident.tried.contains(step);
        let steps: Vec<Step> = Step::ALL.into_iter().filter(is_untried).collect();
        let is_harmful = self.view.is_harmful(node);
        let chosen = match is_harmful {
            true => self.state.bandit.choose(&incident.cause, &steps),
            false => steps.into_iter().find(|step| *step == Step::MoveLeadership),
        };
        match chosen {
            Some(step) if self.view.may_isolate(&self.state.isolated().chain([id]).collect()) => {
                Decision::Act(Action::Restrict { node: id, step, is_scored: is_harmful })
            }
            Some(_) => Decision::Escalate("too few healthy voters would remain if it were isolated".into()),
            None if is_harmful => {
                Decision::Escalate("no reversible step has helped; repair or replace it".into())
            }
            None if self.has_passed(incident.since_ms, CONTAINED_MAX) => {
                Decision::Escalate("the fault is contained but persists; repair or replace the node".into())
            }
            None => Decision::Contained,
        }
    }

    /// Decides whether to replace a node that is unreachable or proven Byzantine.
    fn decide_lost(&self, id: u32, node: &Node, finding: &Finding, incident: &Incident) -> Decision {
        let is_away = finding.fault == Fault::Unreachable;
        let is_drained = is_away && self.state.drained.contains(&id);
        let why = match (&node.replacement, incident.failed) {
            _ if is_drained && !self.has_passed(incident.since_ms, CONTAINED_MAX) => {
                return Decision::Contained;
            }
            _ if is_drained => {
                "it was drained, so it is not replaced; start it, or end its maintenance with `quorate ctl drain --undo`"
            }
            (_, Some((_, failed_ms))) if !self.has_passed(failed_ms, RETRY_AFTER) => return Decision::Wait,
            _ if !finding.is_confirmed => {
                if !self.has_passed(incident.since_ms, 2 * self.policy.replace_after + CONFIRM_WITHIN) {
                    return Decision::Wait;
                }
                "no quorum confirms the fault, so it is not replaced; check its links and the nodes' admin endpoints"
            }
            // A learner is not replaced, unless an earlier attempt has failed. An interrupted replacement
            // leaves the old node as a learner.
            (_, None) if !node.is_voter => {
                "it is a learner; start it, or remove it with `quorate ctl members remove`"
            }
            _ if !self.view.has_quorum_without(id) => "too few other voters answer to replace it; start them",
            (Some(Ok(_)), _) if is_away && self.state.sole_holders.contains(&id) => {
                "it may hold the only copy of queued or eventual writes, so it is not replaced; bring it back, or give them up with \
                 `quorate ctl members replace --accept-data-loss`"
            }
            // A running node could acknowledge a queued or eventual write at any moment of the replacement.
            (Some(Ok(_)), _) if is_away && node.is_running => {
                "it is still running, so it is not replaced; restore its peer links, or stop it"
            }
            (Some(Ok(spare)), _) => return Decision::Act(Action::Replace { node: id, spare: *spare }),
            (Some(Err(why)), _) => why.as_str(),
            (None, _) => return Decision::Wait,
        };
        Decision::Escalate(why.into())
    }

    fn may_begin(&self) -> bool {
        self.state.running.is_none() && self.has_passed(self.state.ended_ms, self.policy.cooldown)
    }

    /// Starts `action`, unless another action is running or the cool-down after one has not ended.
    fn begin(&mut self, action: Action) {
        if !self.may_begin() {
            return;
        }
        let mut phase = Phase::Recover;
        if let Action::Restrict { node, step, .. } = action {
            let incident = self.state.incidents.get_mut(&node).expect("a restriction answers an incident");
            incident.restrictions.insert(step);
            incident.tried.insert(step);
            phase = if step == Step::Repair { Phase::Recover } else { Phase::Isolate };
        }
        self.record(Kind::Action, action.name(), action.node(), &action.describe());
        self.enter(action, phase);
    }

    /// Does the work that needs a healthy cluster: forgets used spares, adds a read replica or a voter, and
    /// rebalances.
    fn maintain(&mut self) {
        let view = self.view;
        let is_healthy = self.state.incidents.is_empty() && view.nodes.values().all(Node::is_healthy);
        if !is_healthy || self.state.running.is_some() || view.is_unfinished {
            return;
        }
        let is_used = |id: &u32| {
            view.retired_spares.contains(id) || view.nodes.get(id).is_some_and(|node| node.is_voter)
        };
        self.state.spares.retain(|spare| !is_used(&spare.id));
        if view.mode == HealingMode::Off || !self.may_begin() {
            return;
        }
        let action = match view.read_replica {
            Some(spare) => {
                self.record(
                    Kind::Anomaly,
                    "read-overload",
                    None,
                    "the reads per node exceed healing.read_rate_max",
                );
                Action::AddReadReplica { spare }
            }
            None if view.newcomers.is_empty() => {
                let Some(spare) = view.growth else { return };
                self.record(
                    Kind::Anomaly,
                    "memory-short",
                    None,
                    "a node holds more data than `quorate ctl healing grow` allows",
                );
                // Start the cool-down, because the advice would otherwise be repeated in every round.
                if view.mode != HealingMode::Act {
                    self.state.ended_ms = view.now_ms;
                }
                Action::Grow { spare }
            }
            None => {
                self.state.balanced =
                    view.nodes.iter().filter(|(_, node)| node.is_voter).map(|(id, _)| *id).collect();
                if !view.has_several_groups {
                    return;
                }
                Action::Rebalance { onto: view.newcomers.clone() }
            }
        };
        match view.mode {
            HealingMode::Act => self.begin(action),
            _ => self.record(Kind::Alert, "escalation", action.node(), &advice(&action)),
        }
    }
}

fn advice(action: &Action) -> String {
    format!("the advice is to {}; do that, or run `quorate ctl healing mode act`", action.describe())
}

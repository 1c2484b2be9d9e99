//! The healing task. On every node it watches the links and ends expired restrictions. On the controller it
//! also steps the state machine, whose state is the *register* in group 1. Each step follows a *round*, in
//! which the controller asks all members for their observations. A *job* is a long action that changes
//! members or groups.
//!
//! The controller is the voter with data at the lowest position that is not *troubled*: unreachable,
//! suspected or proven faulty. Nodes can briefly disagree about that. This is safe, because each change of
//! the state is a compare-and-set in group 1, and nothing is done before its change has committed.

use super::policy::machine;
use super::policy::state::{Phase, Running, State};
use super::survey::{self, Survey};
use super::{Host, jobs, redundancy};
use quorate_core::base::{NodeId, NodeSet, ReadMode, SortedMap};
use quorate_core::limits::is_client;
use quorate_core::wire::members::{MemberId, Membership};
use quorate_learn::detect::{Cause, Report};
use quorate_replica::status::audit::{Kind, now_ms};
use quorate_replica::status::healing::Action;
use quorate_replica::sync::env::{self, Task};
use quorate_runtime::config::HealingMode;
use quorate_store::commands::system::audit::{EVENTS_MAX, Event, Register, Request};
use std::time::{Duration, Instant};

const TICK: Duration = Duration::from_millis(250);
/// The pause between two rounds while a decision is near. `CALM_PAUSE` applies while the controller only
/// monitors.
const BUSY_PAUSE: Duration = Duration::from_millis(400);
const CALM_PAUSE: Duration = Duration::from_secs(2);
/// How often a calm controller reads a register that may have changed, in case it has missed a notification.
const REREAD_AFTER: Duration = Duration::from_secs(60);
/// A suspected link, worker or client is recorded again only after it has been unsuspected for this long.
const NOTE_AGAIN_AFTER: Duration = Duration::from_secs(60);

type Outcome = Result<String, String>;

struct Controller {
    host: Host,
    /// The register's version, as last read. `state` is its value.
    version: u64,
    state: State,
    /// When the register was read, and group 1's applied slot at that time. `None` once the value may be
    /// stale.
    read: Option<(Instant, u64)>,
    /// A change whose outcome is unknown. It is repeated before anything else.
    uncommitted: Option<(State, Vec<Event>)>,
    survey: Survey,
    /// When the last round ended, and the troubled nodes at that time. `None` if the next round is due.
    round: Option<(Instant, NodeSet)>,
    job: Option<(Running, Task<Outcome>)>,
    finished: Option<(Running, Outcome)>,
    was_diverged: bool,
    /// Since when this node has had no quorum, and whether it has raised the alert.
    no_quorum: Option<(Instant, bool)>,
    /// The anomalies that were recorded in the audit trail, each with when it was last seen.
    notes: SortedMap<String, Instant>,
    /// The catalog's version, the epoch and the healthy nodes for which the tolerances were computed.
    counted: Option<(u64, u64, NodeSet)>,
}

pub(super) async fn run(host: Host) {
    let mut controller = Controller {
        host,
        version: 0,
        state: State::default(),
        read: None,
        uncommitted: None,
        survey: Survey::default(),
        round: None,
        job: None,
        finished: None,
        was_diverged: false,
        no_quorum: None,
        notes: SortedMap::new(),
        counted: None,
    };
    loop {
        env::sleep(TICK).await;
        controller.tick().await;
    }
}

/// Whether a quorum of members accuses `node`. Scores that were posted to the admin endpoint do not count,
/// because a Byzantine member has the admin token and could vote twice.
fn is_accused_by_members(report: &Report, node: NodeId) -> bool {
    report.suspects.iter().any(|it| it.node == node.0 && report.quorum <= it.observers.len())
}

impl Controller {
    async fn tick(&mut self) {
        let (current, report) =
            (self.host.directory().membership().latest(), self.host.directory().detection().report());
        let (now, me) = (&current.membership, self.host.config().node.id);
        let (down, troubled) = self.look(now, &report);
        self.count_tolerances(now, &report);
        // A spare that waits is not a member.
        if !now.nodes().contains(me) || self.host.trail().check().is_err() {
            return;
        }
        self.notify(now).await;
        let has_quorum = survey::quorum(self.host.config(), now) <= now.voters().without(down).len();
        let first = now.voters().without(now.witnesses).without(troubled).iter().next();
        let controller = first.filter(|_| has_quorum).map(|node| now.id_at(node).get());
        self.host.status.healing.lock().controller = controller;
        if std::mem::take(&mut self.host.status.healing.lock().has_news) {
            (self.read, self.round) = (None, None);
        }
        self.watch_quorum(has_quorum, first == Some(me)).await;
        self.note(&report, now, first == Some(me)).await;
        self.note_refusals(now);
        if has_quorum && first == Some(me) {
            return self.control(now, troubled).await;
        }
        let mut local = self.host.status.healing.lock();
        (local.escalated, local.unusable_spares) = (0, 0);
        // The next controller continues the job.
        self.job = None;
        (self.read, self.round, self.uncommitted, self.survey) = (None, None, None, Survey::default());
    }

    /// Updates this node's own observations. Returns the nodes that it does not reach, and all that it
    /// considers faulty.
    fn look(&mut self, now: &Membership, report: &Report) -> (NodeSet, NodeSet) {
        let Host { status, probe, access, .. } = &self.host;
        let (facts, me) = (status.facts(), self.host.config().node.id);
        let cause =
            |node: NodeId| report.suspects.iter().find(|it| it.node == node.0).map(|it| it.suspicion.cause);
        let proven = redundancy::proven_faulty(status, &access.directory);
        let is_accused = |node: &NodeId| cause(*node).is_some() || proven.contains(*node);
        let (down, is_diverged): (NodeSet, _) =
            (redundancy::down(status, report, now), !facts.diverged_groups.is_empty());
        status.healing.end_expired_lease(&**probe, &access.directory);
        let mut local = status.healing.lock();
        local.look(env::now(), down.iter().map(|node| (node, now.id_at(node).get())));
        if is_diverged || is_accused_by_members(report, me) {
            local.suspected = Some(env::now());
        }
        // Only this node knows that it has diverged.
        local.must_notify |= !std::mem::replace(&mut self.was_diverged, is_diverged) && is_diverged;
        (down, down.or(now.nodes().iter().filter(is_accused).collect()))
    }

    fn count_tolerances(&mut self, now: &Membership, report: &Report) {
        let (status, catalog) = (&self.host.status, &self.host.directory().latest().catalog);
        let sound = redundancy::sound(status, self.host.directory(), report, now);
        let input = (catalog.version, now.epoch, sound);
        if now.nodes().contains(self.host.config().node.id) && self.counted.replace(input) != Some(input) {
            status.healing.lock().tolerances = catalog.tolerances(now, sound);
        }
    }

    /// Tells all members that there is news, because any of them may be the controller.
    async fn notify(&self, now: &Membership) {
        let is_due = std::mem::take(&mut self.host.status.healing.lock().must_notify);
        if is_due {
            self.host
                .post_all(
                    now.members.iter().map(|member| (member, Vec::new())),
                    "/healing/refresh",
                    CALM_PAUSE,
                )
                .await;
        }
    }

    /// Reads the register from this node's replica, unless the cached value is still fresh. A stale value
    /// costs only a failed compare-and-set.
    async fn read_register(&mut self, age_max: Duration) -> Option<()> {
        let applied = self.host.directory().latest().first().store.applied.get();
        if self.read.is_none_or(|(at, then)| age_max <= env::since(at) && then != applied) {
            let payload = self.host.trail().call(Request::Get, ReadMode::Local).await.ok()?;
            self.adopt(&Register::decode(&payload));
            self.read = Some((env::now(), applied));
        }
        Some(())
    }

    fn adopt(&mut self, register: &Register) {
        if self.version <= register.version {
            let cluster = self.host.config().cluster.id.to_string();
            (self.version, self.state) = (register.version, State::decode(&register.value, &cluster));
        }
    }

    async fn is_off(&mut self) -> bool {
        // Without a readable register, the last known mode applies.
        let _ = self.read_register(Duration::ZERO).await;
        self.state.mode_in(self.host.directory()) == HealingMode::Off
    }

    /// Raises an alert when group 1 has had no quorum for `healing.replace_after`. `is_first` says that this
    /// node would be the controller. Without a quorum nothing can be committed or healed, so this alert
    /// bypasses the state machine.
    async fn watch_quorum(&mut self, has_quorum: bool, is_first: bool) {
        let (since, has_alerted) = self.no_quorum.unwrap_or((env::now(), false));
        let is_due = !has_quorum
            && is_first
            && !has_alerted
            && self.host.config().healing.replace_after <= env::since(since);
        self.no_quorum = (!has_quorum).then_some((since, has_alerted || is_due));
        if is_due && !self.is_off().await {
            let text =
                "group 1 has no quorum, so the cluster cannot heal itself; start the nodes that are down";
            self.host.status.audit.alert("no_quorum", None, text);
        }
    }

    /// Records the anomalies of links, workers and clients. The explanations for workers and clients hold
    /// user data, and are left out.
    async fn note(&mut self, report: &Report, now: &Membership, is_controller: bool) {
        let me = self.host.config().member_id();
        let links = report
            .links
            .iter()
            .filter(|link| is_controller && link.nodes.iter().all(|end| now.nodes().contains(NodeId(*end))));
        let links = links.map(|link| {
            let [a, b] = link.nodes.map(|end| now.id_at(NodeId(end)));
            (link.suspicion.cause, format!("the link between nodes {a} and {b} is suspect"))
        });
        let workers = report
            .workers
            .iter()
            .map(|it| (it.suspicion.cause, format!("node {me} suspects worker {} of a model", it.worker)));
        let clients =
            report.clients.iter().map(|it| (it.suspicion.cause, format!("node {me} suspects a client")));
        let found: Vec<(Cause, String)> = links.chain(workers).chain(clients).collect();
        self.notes.retain(|_, seen| env::since(*seen) < NOTE_AGAIN_AFTER);
        for (cause, text) in found {
            if self.notes.insert(text.clone(), env::now()).is_none() && !self.is_off().await {
                self.host.status.audit.record(
                    Kind::Anomaly,
                    cause.name(),
                    None,
                    text + "; see `quorate ctl suspects`",
                );
            }
        }
    }

    /// Records the senders whose writes zero trust has refused. Old refusals are ignored, because they come
    /// from entries that the node replays.
    fn note_refusals(&mut self, now: &Membership) {
        let refusals = self.host.directory().routes().latest().front_ends.users().take_refusals();
        for (sender, _) in
            refusals.iter().filter(|(_, at)| now_ms().abs_diff(**at) < NOTE_AGAIN_AFTER.as_millis() as u64)
        {
            let node = (!is_client(*sender)).then(|| now.id_at(*sender).get());
            let text = match node {
                Some(id) => {
                    format!("node {id} has submitted a write that no native client or operator has signed")
                }
                None => format!("native client {sender} has submitted a write that it may not make"),
            };
            if !self.notes.contains_key(&text) {
                self.notes.insert(text.clone(), env::now());
                self.host.status.audit.record(Kind::Anomaly, "refused_write", node, text);
            }
        }
    }

    /// One tick of the controller: repeats an unconfirmed change, or else tends the job and, if a round is
    /// due, asks the members, steps the state machine and commits the result.
    async fn control(&mut self, now: &Membership, troubled: NodeSet) {
        if let Some((next, events)) = self.uncommitted.take() {
            return self.commit(next, events).await;
        }
        let is_calm = troubled.is_empty() && self.state.incidents.is_empty() && self.state.running.is_none();
        if self.read_register(if is_calm { REREAD_AFTER } else { CALM_PAUSE }).await.is_none() {
            return;
        }
        self.tend_job().await;
        if !self.is_round_due(now, troubled) {
            return;
        }
        let (host, me) = (&self.host, self.host.config().node.id);
        self.survey.ask(host, &self.state, now).await;
        self.round = Some((env::now(), troubled));
        // If only the link to a lower node is broken, both consider themselves the controller. The higher one
        // yields.
        let (report, proven) = (
            host.directory().detection().report(),
            redundancy::proven_faulty(&host.status, host.directory()),
        );
        let is_accused =
            |node: u8| report.suspects.iter().any(|it| it.node == node) || proven.contains(NodeId(node));
        if self.survey.observations.range(..me).any(|(node, it)| it.is_controller && !is_accused(node.0)) {
            return;
        }
        let mut view = self.survey.view(host, &self.state, now);
        view.job = self
            .finished
            .clone()
            .filter(|(running, _)| self.state.running.as_ref() == Some(running))
            .map(|(_, it)| it);
        let mut next = self.state.clone();
        let events = machine::step(&mut next, &view, &host.config().healing);
        if events.iter().any(|event| event.name == "read-overload") {
            self.survey.forget_overload();
        }
        if next != self.state || !events.is_empty() {
            self.commit(next, events).await;
        }
        let mut local = self.host.status.healing.lock();
        local.unusable_spares = self.state.warnings.iter().filter(|it| it.spare.is_some()).count();
        local.escalated = self.state.incidents.values().filter(|it| it.phase == Phase::Escalate).count();
    }

    /// Whether to ask the members now: after news, or periodically while an incident is open or something
    /// needs watching.
    fn is_round_due(&mut self, now: &Membership, troubled: NodeSet) -> bool {
        let Controller { host, state, survey, .. } = self;
        let has_newcomers = !survey.newcomers(host, state, now).is_empty();
        let is_on = state.mode_in(host.directory()) != HealingMode::Off;
        let is_open =
            state.running.is_some() || !state.incidents.is_empty() || (!is_on && !state.warnings.is_empty());
        let reduced = redundancy::warning(&host.status.healing.lock().tolerances);
        let is_watching = !troubled.is_empty()
            || has_newcomers
            || !state.spares.is_empty()
            || !state.drained.is_empty()
            || state.interrupted.is_some()
            || !state.warnings.iter().eq(&reduced);
        let is_busy =
            state.running.is_some() || state.incidents.values().any(|it| it.phase == Phase::Diagnose);
        match self.round {
            _ if !is_on && !is_open => false,
            None => true,
            Some((at, before)) => {
                let pause = if is_busy { BUSY_PAUSE } else { CALM_PAUSE };
                (is_open || is_watching) && (before != troubled || pause <= env::since(at))
            }
        }
    }

    /// Commits a change with its events, and announces the events if the compare-and-set succeeds.
    async fn commit(&mut self, next: State, events: Vec<Event>) {
        let (value, (atomic, rest)) = (next.encode(), events.split_at(events.len().min(EVENTS_MAX)));
        let swap = Request::Swap { version: self.version, value: &value, events: atomic };
        let Ok(payload) = self.host.trail().call(swap, ReadMode::Linearizable).await else {
            self.uncommitted = Some((next, events));
            return;
        };
        let (register, audit) = (Register::decode(&payload), &self.host.status.audit);
        if register.value == value {
            events.iter().for_each(|event| audit.announce(event));
            rest.iter()
                .for_each(|event| audit.record(event.kind, &event.name, event.node, event.text.clone()));
            if let Some(running) =
                next.running.filter(|_| events.iter().any(|event| event.kind == Kind::Action))
            {
                *self.host.status.healing.lock().actions.entry(running.action.name()).or_default() += 1;
            }
        }
        self.adopt(&register);
        self.round = None;
    }

    /// Collects the result of the job that has ended, and starts the one that the state calls for.
    async fn tend_job(&mut self) {
        self.job.take_if(|(running, _)| self.state.running.as_ref() != Some(running));
        if let Some((running, task)) = self.job.take_if(|(_, task)| task.is_finished()) {
            self.finished = Some((running, task.await));
            self.round = None;
        }
        let is_due = |running: &Running| {
            let is_job =
                running.phase == Phase::Recover && !matches!(running.action, Action::Restrict { .. });
            is_job && self.job.is_none() && self.finished.as_ref().is_none_or(|(done, _)| done != running)
        };
        let Some(running) = self.state.running.clone().filter(is_due) else { return };
        let drained =
            self.state.drained.iter().filter_map(|id| Some(MemberId::new(*id)?.position())).collect();
        let (host, action, spares) = (self.host.clone(), running.action.clone(), self.state.spares.clone());
        self.job =
            Some((running, env::spawn(async move { jobs::run(&host, &action, &spares, drained).await })));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_learn::detect::{Opinion, Row, Suspect, Suspicion};

    /// Node 4 is a suspect for `cause`. Of the nodes 1 to 3, the `observers` accuse it.
    fn report(cause: Cause, observers: &[u8]) -> Report {
        let row = |observer: u8| {
            let (score, cause) =
                if observers.contains(&observer) { (1.0, cause) } else { (0.0, Cause::SlowResponse) };
            let opinion =
                Opinion { node: 4, score, cause, is_forecast: false, value: 0.0, usual: 0.0, rtt_ms: None };
            Row { observer: Some(observer), opinions: vec![opinion] }
        };
        let suspicion = Suspicion { score: 1.0, cause, since: 0, explanation: String::new() };
        let suspects = vec![Suspect { node: 4, observers: observers.to_vec(), suspicion }];
        Report { quorum: 2, suspects, matrix: (1..=3).map(row).collect(), ..Report::default() }
    }

    #[test]
    fn a_node_that_still_gets_answers_has_not_lost_the_peer() {
        let report = report(Cause::Unreachable, &[1, 2]);
        assert_eq!([1, 3].map(|me| redundancy::has_lost(&report, NodeId(me), NodeId(4))), [true, false]);
    }

    #[test]
    fn f_members_and_a_posted_score_are_no_reason_for_a_restriction() {
        assert!(!is_accused_by_members(&report(Cause::SlowDisk, &[1]), NodeId(4)));
        assert!(is_accused_by_members(&report(Cause::SlowDisk, &[1, 2]), NodeId(4)));
    }
}

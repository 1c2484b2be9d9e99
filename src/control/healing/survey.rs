//! [`Survey`] asks the members for their observations, and builds from them the [`View`] that is the input of
//! the healing state machine. It runs on the controller, the node that currently drives healing.

use super::policy::Spare;
use super::policy::state::{Fault, State, Warning};
use super::policy::view::{Finding, Node, View};
use super::readiness::{self, Answers, Readiness};
use super::{Host, redundancy};
use crate::members::balance::plan_replicas;
use futures_lite::future::zip;
use quorate_catalog::Catalog;
use quorate_core::base::{NodeId, NodeSet, SortedMap};
use quorate_core::wire::members::{Member, MemberId, Membership};
use quorate_learn::detect::{Cause, Report};
use quorate_replica::identity::members::{genesis, has_learners, plan};
use quorate_replica::status::audit::now_ms;
use quorate_replica::status::healing::{Action, Instruction, Observation};
use quorate_replica::sync::env;
use quorate_runtime::config::Resolved;
use quorate_runtime::http::client::ClientError;
use std::collections::BTreeSet;
use std::io::ErrorKind;
use std::time::{Duration, Instant};

const ANSWER_WITHIN: Duration = Duration::from_millis(1500);
/// An unreachable node that has not answered is not asked again for this long, because each attempt may cost a timeout.
const SKIPPED_FOR: Duration = Duration::from_secs(5);
/// A shorter outage is not an incident.
const OUTAGE_MIN: Duration = Duration::from_secs(2);
/// A warning must last this long, or for `healing.replace_after` if that is shorter, so that a restart raises no alert.
const WARN_AFTER: Duration = Duration::from_secs(10);
/// Replaces `WARN_AFTER` for a warning about a spare during a change of the cluster, because the operator's
/// command renews the spare's approvals only when the change ends.
const WARN_DURING_CHANGE_AFTER: Duration = Duration::from_secs(300);

/// What the controller remembers between two rounds.
#[derive(Default)]
pub(super) struct Survey {
    /// The answers of the last round.
    pub observations: SortedMap<NodeId, Observation>,
    /// The nodes that have not answered, and when they were last asked.
    silent: SortedMap<NodeId, Instant>,
    /// The nodes whose host gave no answer at all to the last connection attempt, not even a refusal. Such a
    /// node may be running behind a network split.
    silent_hosts: NodeSet,

    spares: Answers,
    /// When each current warning began.
    warnings: SortedMap<Warning, Instant>,
    /// The consecutive rounds in which the controller's own read was slow.
    slow_rounds: u32,
    /// The last sum of the nodes' read counters, and when it was taken.
    reads: Option<(u64, Instant)>,
    /// Since when the rate of reads has been above `healing.read_rate_max`.
    overloaded: Option<Instant>,
    /// The epoch and the catalog's version, and since when they have been unchanged.
    shape: Option<((u64, u64), Instant)>,
}

/// The number of voters that form a quorum of group 1.
pub(super) fn quorum(config: &Resolved, now: &Membership) -> usize {
    config.group.protocol.capabilities().quorum(now.voters().len(), now.faulty)
}

/// The spares that could join without replacing a node.
fn free_spares<'s>(host: &Host, state: &'s State, now: &Membership) -> Vec<&'s Spare> {
    let may_join = has_learners(host.config()) && !host.directory().needs_signed_nodes();
    state
        .spares
        .iter()
        .filter(|spare| may_join && MemberId::new(spare.id).is_some_and(|id| now.is_free(id)))
        .collect()
}

impl Survey {
    /// Runs one round of requests for observations. The requests also renew or lift each member's
    /// restrictions.
    pub async fn ask(&mut self, host: &Host, state: &State, now: &Membership) {
        let (me, down) = (host.config().node.id, host.status.healing.lock().down());
        let (report, wants_reads) = (
            host.directory().detection().report(),
            0 < host.config().healing.read_rate_max && !free_spares(host, state, now).is_empty(),
        );
        let accused = report.suspects.iter().filter(|suspect| suspect.suspicion.cause != Cause::Unreachable);
        let open = state.incidents.iter().filter(|(_, incident)| incident.fault == Fault::Suspected);
        let probed: NodeSet = accused
            .map(|it| NodeId(it.node))
            .chain(open.filter_map(|(id, _)| Some(MemberId::new(*id)?.position())))
            .collect();
        self.silent.retain(|node, at| down.contains(*node) && env::since(*at) < SKIPPED_FOR);
        let asked = now.members.iter().filter(|member| !self.silent.contains_key(&member.id));
        let instruct = |member| {
            let Member { id: node, .. }: &Member = member;
            let incident = state.incidents.get(&now.id_at(*node).get());
            let restrictions = incident.map(|incident| incident.restrictions.clone()).unwrap_or_default();
            let wants_probe = probed.contains(*node) || (*node == me && !probed.is_empty());
            (
                member,
                serde_json::to_vec(&Instruction { restrictions, wants_probe, wants_reads })
                    .expect("plain data"),
            )
        };
        let replies = host.post_all(asked.map(instruct), "/healing/observe", ANSWER_WITHIN);
        let (replies, spares) = zip(replies, readiness::ask_all(host, &state.spares)).await;
        self.spares = spares;
        self.observations.clear();
        for (node, reply) in replies {
            self.note_host(node, reply.as_ref().err());
            let observation =
                reply.ok().and_then(|reply| serde_json::from_str::<Observation>(&reply.body).ok());
            match observation.filter(|observation| observation.id == now.id_at(node).get()) {
                Some(observation) => _ = self.observations.insert(node, observation),
                None => _ = self.silent.insert(node, env::now()),
            }
        }
        let is_slow = self.observations.get(&me).is_some_and(|own| own.is_slow);
        self.slow_rounds = if is_slow { self.slow_rounds.saturating_add(1) } else { 0 };
        self.note_reads(host.config(), now);
    }

    /// Records whether the node's host is silent. Only the last attempt counts: a node whose host once
    /// refused a connection may since have started behind a network split.
    fn note_host(&mut self, node: NodeId, error: Option<&ClientError>) {
        match error {
            None => self.silent_hosts.remove(node),
            Some(ClientError::Connect { error, .. }) => match error.kind() {
                ErrorKind::ConnectionRefused | ErrorKind::ConnectionReset => self.silent_hosts.remove(node),
                _ => _ = self.silent_hosts.insert(node),
            },
            Some(_) => {}
        }
    }

    fn note_reads(&mut self, config: &Resolved, now: &Membership) {
        let serving = now.nodes().without(now.witnesses);
        let sum: Option<u64> = serving
            .iter()
            .try_fold(0u64, |sum, node| Some(sum.saturating_add(self.observations.get(&node)?.reads?)));
        // Nodes publish their counters once a second, so a shorter interval could see no change.
        if sum.is_some() && self.reads.is_some_and(|(_, at)| env::since(at) < Duration::from_millis(1500)) {
            return;
        }
        let before = std::mem::replace(&mut self.reads, sum.map(|sum| (sum, env::now())));
        let rate = sum
            .zip(before)
            .map(|(sum, (before, at))| sum.saturating_sub(before) as f64 / env::since(at).as_secs_f64());
        let is_overloaded =
            rate.is_some_and(|rate| config.healing.read_rate_max as f64 * (serving.len() as f64) < rate);
        self.overloaded = is_overloaded.then(|| self.overloaded.unwrap_or_else(env::now));
    }

    /// The voters with data that have joined since the last rebalancing. Empty until the epoch and the
    /// catalog have been unchanged for `healing.rebalance_after`. Call this regularly, so that changes of the
    /// two are noticed.
    pub fn newcomers(&mut self, host: &Host, state: &State, now: &Membership) -> BTreeSet<u32> {
        let (shape, after) =
            ((now.epoch, host.directory().latest().catalog.version), host.config().healing.rebalance_after);
        let (_, since) = *self
            .shape
            .insert(self.shape.filter(|(known, _)| *known == shape).unwrap_or((shape, env::now())));
        if now.epoch == 0 || after.is_zero() || env::since(since) < after {
            return BTreeSet::new();
        }
        let initial = genesis(host.config());
        let is_new = |id: &MemberId| match state.balanced.is_empty() {
            true => !plan::is_member(*id, &initial),
            false => !state.balanced.contains(&id.get()),
        };
        now.voters()
            .without(now.witnesses)
            .iter()
            .map(|node| now.id_at(node))
            .filter(is_new)
            .map(MemberId::get)
            .collect()
    }

    pub fn view(&mut self, host: &Host, state: &State, now: &Membership) -> View {
        let (config, groups, report) =
            (host.config(), host.directory().latest(), host.directory().detection().report());
        let (readiness, running) = (
            Readiness { host, now, answers: &self.spares, observations: &self.observations },
            running_members(host),
        );
        let node = |position: NodeId| {
            let (observation, id) = (self.observations.get(&position), now.id_at(position).get());
            let own = observation.cloned().unwrap_or_default();
            let finding = self.finding(host, now, &report, position);
            let is_lost =
                finding.as_ref().is_some_and(|finding| finding.is_confirmed) && state.running.is_none();
            let node = Node {
                is_voter: now.voters().contains(position),
                has_data: !now.witnesses.contains(position),
                is_up: observation.is_some(),
                is_host_silent: self.silent_hosts.contains(position),
                finding,
                replacement: is_lost.then(|| readiness.replacement(state, position)),
                is_running: observation.map_or(running.contains(&id), |own| !own.is_broken),
                queued_writes: own.queued_writes,
                is_queue_requested: own.is_queue_requested,
                takes_writes_alone: takes_writes_alone(host, position),
                is_drained: own.is_drained,
                is_diverged: own.is_diverged,
                leads: own.leads || groups.first().status.leader.get() == u64::from(position.0),
                has_clients: 0 < own.connections,
                are_reads_slow: own.is_slow,
                restrictions: own.restrictions,
            };
            (id, node)
        };
        let nodes = now.nodes().iter().map(node).collect();
        let is_overloaded =
            self.overloaded.is_some_and(|since| config.healing.overload_after <= env::since(since));
        let ready = free_spares(host, state, now)
            .into_iter()
            .find(|spare| is_overloaded && self.spares.contains_key(&spare.id));
        let has_left = |id: &u32| MemberId::new(*id).is_none_or(|id| plan::has_left(id, now));
        View {
            now_ms: now_ms(),
            mode: state.mode_in(host.directory()),
            nodes,
            quorum: quorum(config, now),
            has_leaders: groups.catalog.active().any(|class| !class.protocol.capabilities().is_leaderless()),
            is_service_slow: 1 < self.slow_rounds,
            read_replica: ready.map(|spare| spare.id),
            growth: self.growth(host, state, now),
            newcomers: self.newcomers(host, state, now),
            has_several_groups: 1 < groups.all.len(),
            retired_spares: state.spares.iter().map(|spare| spare.id).filter(has_left).collect(),
            warnings: self.warnings(host, state, now),
            is_unfinished: state.interrupted.as_ref().is_some_and(|action| is_unfinished(host, action)),
            job: None,
        }
    }

    /// A spare to add as a voter, because rebalancing onto it would relieve a node that has more data than
    /// `grow_above`. Returns `None` during a change of the cluster, when nodes hold some data twice.
    fn growth(&self, host: &Host, state: &State, now: &Membership) -> Option<u32> {
        let (limit, catalog) = (state.grow_above?, &host.directory().latest().catalog);
        let is_short = |node: NodeId| self.observations.get(&node).is_some_and(|it| limit < it.memory);
        if !now.nodes().iter().any(is_short) || !catalog.unfinished().is_empty() {
            return None;
        }
        let helps = |spare: &&Spare| {
            let (Some(id), Some(answer)) = (MemberId::new(spare.id), self.spares.get(&spare.id)) else {
                return false;
            };
            let mut grown = Catalog::clone(catalog);
            grown.regions.set(id.position(), answer.region.clone().filter(|_| !catalog.regions.is_empty()));
            let onto = now.voters().without(now.witnesses).iter().chain([id.position()]).collect();
            let moves = plan_replicas(&grown, onto, NodeSet::default());
            moves.iter().any(|(_, from, _)| is_short(*from))
                && moves.iter().any(|(.., to)| *to == id.position())
        };
        free_spares(host, state, now).into_iter().find(helps).map(|spare| spare.id)
    }

    /// The current warnings about unusable spares and reduced fault tolerance, each with whether it has
    /// lasted long enough to be raised.
    fn warnings(&mut self, host: &Host, state: &State, now: &Membership) -> Vec<(Warning, bool)> {
        let readiness = Readiness { host, now, answers: &self.spares, observations: &self.observations };
        let unusable =
            |spare: &Spare| Some(Warning { spare: Some(spare.id), text: readiness.problem(spare)? });
        let reduced = redundancy::warning(&host.status.healing.lock().tolerances);
        let dated = |warning: Warning| {
            let since = self.warnings.get(&warning).copied().unwrap_or_else(env::now);
            (warning, since)
        };
        self.warnings = state.spares.iter().filter_map(unusable).chain(reduced).map(dated).collect();
        let after = WARN_AFTER.min(host.config().healing.replace_after);
        let is_changing = !host.directory().latest().catalog.unfinished().is_empty()
            || self.shape.is_some_and(|(_, since)| env::since(since) < after);
        let delay = |warning: &Warning| {
            if is_changing && warning.spare.is_some() { WARN_DURING_CHANGE_AFTER } else { after }
        };
        self.warnings.iter().map(|(it, since)| (it.clone(), delay(it) <= env::since(*since))).collect()
    }

    /// Resets the overload timer after healing has responded. The overload must last for the full time again
    /// to cause another response.
    pub fn forget_overload(&mut self) {
        self.overloaded = None;
    }

    /// What is wrong with `node`, if anything. In order of precedence: it is proven Byzantine, unreachable,
    /// diverged, or otherwise suspected.
    fn finding(&self, host: &Host, now: &Membership, report: &Report, node: NodeId) -> Option<Finding> {
        let (config, id) = (host.config(), now.id_at(node));
        let (quorum, after) = (quorum(config, now), config.healing.replace_after);
        let voters = || {
            self.observations.iter().filter(|(other, _)| **other != node && now.voters().contains(**other))
        };
        let count = |is_sure: &dyn Fn(&Observation) -> bool| voters().filter(|(_, it)| is_sure(it)).count();
        let lost_for = |time: Duration| {
            count(&|it| it.down_ms.get(&node.0).is_some_and(|ms| time.as_millis() <= (*ms).into()))
        };
        let found = |fault, is_confirmed, cause: &str, text| {
            Some(Finding { fault, is_confirmed, cause: cause.into(), text })
        };
        // A voter's claim to hold proof is not proof, so an incident opens only if the controller holds the
        // proof itself.
        let has_proof = |it: &Observation| it.convicted.contains(&node.0);
        if self.observations.get(&config.node.id).is_some_and(has_proof) {
            let text = format!("there is proof that node {id} is Byzantine; `quorate ctl evidence` shows it");
            return found(Fault::Convicted, quorum <= count(&has_proof), "byzantine", text);
        }
        // A single voter that still reaches the node prevents its replacement. If voters may be Byzantine, a
        // quorum decides instead.
        let needed = if config.group.protocol.capabilities().is_byzantine() {
            quorum
        } else {
            quorum.max(voters().count())
        };
        let suspicion =
            report.suspects.iter().find(|suspect| suspect.node == node.0).map(|suspect| &suspect.suspicion);
        if needed <= lost_for(OUTAGE_MIN.min(after))
            || suspicion.is_some_and(|it| it.cause == Cause::Unreachable)
        {
            return found(
                Fault::Unreachable,
                needed <= lost_for(after),
                "unreachable",
                format!("no node reaches node {id}"),
            );
        }
        if self.observations.get(&node).is_some_and(|own| own.is_diverged) {
            return found(
                Fault::Suspected,
                false,
                "diverged",
                format!("the state of node {id} differs from a quorum's"),
            );
        }
        suspicion.and_then(|it| found(Fault::Suspected, false, it.cause.name(), it.explanation.clone()))
    }
}

/// The members that are known to run, by their datagrams or by the reports of peers and outside monitors.
fn running_members(host: &Host) -> BTreeSet<u32> {
    let view = host.status.facts().partition.unwrap_or_default();
    // A Byzantine member could keep a dead node in the cluster by a false report.
    match host.directory().latest().catalog.has_byzantine_group() {
        true => view.own().map(|own| own.hears.clone()).unwrap_or_default(),
        false => &view.members - &view.unreachable,
    }
}

/// Whether the node is a member of an eventually consistent class, and so accepts writes without a quorum.
fn takes_writes_alone(host: &Host, node: NodeId) -> bool {
    let catalog = &host.directory().latest().catalog;
    let mut eventual = catalog.active().filter(|class| class.protocol.capabilities().is_eventual());
    eventual.any(|class| catalog.placement(class).positions().contains(node))
}

/// Whether the catalog shows that this action has begun but not finished.
pub(super) fn is_unfinished(host: &Host, action: &Action) -> bool {
    let catalog = &host.directory().latest().catalog;
    let operations = &catalog.sections.operations;
    let is_recorded = |old: Option<u32>, spare: u32| {
        let mut changes = operations
            .iter()
            .filter(|it| it.by_healing)
            .map(|it| (it.change.leaver(), it.change.recipient()));
        changes.any(|nodes| nodes == (old.and_then(MemberId::new), MemberId::new(spare)))
    };
    match action {
        Action::Replace { node, spare } => is_recorded(Some(*node), *spare),
        Action::AddReadReplica { spare } => is_recorded(None, *spare),
        Action::Grow { spare } => {
            is_recorded(None, *spare) || is_unfinished(host, &Action::Rebalance { onto: [*spare].into() })
        }
        Action::Rebalance { onto } => {
            let mut hosts = catalog.moving().flat_map(|(_, placement)| &placement.hosts);
            operations.is_empty() && hosts.any(|it| onto.contains(&it.node.get()))
        }
        Action::Restrict { .. } => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_host_can_go_silent_after_it_has_refused_a_connection() {
        let mut survey = Survey::default();
        for kind in [ErrorKind::ConnectionRefused, ErrorKind::TimedOut, ErrorKind::ConnectionRefused] {
            let error = ClientError::Connect { address: String::new(), error: kind.into() };
            survey.note_host(NodeId(3), Some(&error));
            assert_eq!(survey.silent_hosts.contains(NodeId(3)), kind == ErrorKind::TimedOut);
        }
    }
}

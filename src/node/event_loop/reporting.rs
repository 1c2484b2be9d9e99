//! Reports the state of a data-plane thread (a *core*) to operators: metrics once a second, log events when
//! something changes, and a heartbeat in every turn.

use super::clock_warning::ClockWarning;
use super::shard_reporting::{CatalogReporter, LinksReporter, LogReporter, disk_error};
use quorate_consensus::Cause;
use quorate_core::base::ring::Consumer;
use quorate_core::base::{EpochTerm, NodeId, SharedCounter};
use quorate_core::limits::NODES_MAX;
use quorate_core::wire::current_membership::SharedMembership;
use quorate_core::wire::hop::{LinkEvent, PeerCounters};
use quorate_core::wire::members::Membership;
use quorate_replica::agent::NodeAgent;
use quorate_replica::events::{Event, EventSink};
use quorate_replica::groups::status::{ReplicaStatus, StoreStatus};
use quorate_replica::status::groups::{fill_replica, fill_role};
use quorate_replica::status::threads::ThreadTime;
use quorate_replica::status::{Facts, PeerFacts, Status};
use quorate_runtime::io::{Driver, process};
use quorate_runtime::log::LogStatus;
use quorate_runtime::meter::turn::Turns;
use quorate_runtime::meter::{Figures, Metered, MetricsBoard, Report};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// An agent's turn that takes longer is logged as a stall, because it kept every other agent of its thread
/// waiting.
const STALL: Duration = Duration::from_millis(50);

/// The sources of status that one thread observes. A thread without any reports only its metrics.
#[derive(Default)]
pub(crate) struct Reporters {
    /// Events about peer links that went up or down, on the thread that runs `rx`.
    pub links: Option<Consumer<LinkEvent>>,
    /// The bit mask of peers without a link, which that thread publishes for clients
    /// (`front::Facts::unlinked`).
    pub unlinked: SharedCounter,
    /// Reports the state of group 1's replica, on the replica's thread.
    pub replica: Option<ReplicaReporter>,
    /// Reports membership changes.
    pub members: Option<MembersReporter>,
    /// Reports catalog changes, on the thread of shard 0's replica.
    pub catalog: Option<CatalogReporter>,
    /// Handles the events of `links` on the shards after the first.
    pub shard_links: Option<LinksReporter>,
    /// Reports the log of a shard after the first, on the thread of its replica.
    pub shard_log: Option<LogReporter>,
}

/// Logs each change of the membership.
pub(crate) struct MembersReporter {
    membership: SharedMembership,
    /// The number of membership changes seen so far.
    seen: u64,
    epoch: u64,
}

/// Publishes the status of group 1's replica, and logs its changes.
pub struct ReplicaReporter {
    /// This node's id.
    pub me: NodeId,
    pub status: ReplicaStatus,
    /// The last slot that the store has applied.
    pub applied: SharedCounter,
    /// The store's logical bytes.
    pub memory: SharedCounter,
    /// The number of open client connections.
    pub connections: SharedCounter,
    /// The set of peers without a link, as a bit mask; passed on to `Reporters::unlinked`.
    pub unlinked: SharedCounter,
    pub membership: SharedMembership,
    /// The number of membership changes that were reported so far.
    pub membership_seen: u64,
    pub log: LogStatus,
    /// The leader that was last reported.
    pub leader: u64,
    /// The term that was last reported.
    pub term: u64,
    /// The election count that was last reported.
    pub elections: u64,
    /// 1 if the store could not load a received snapshot.
    pub damaged: SharedCounter,
    /// Whether `damaged` was set at the last check.
    pub is_damaged: bool,
    /// Whether the log's disk was full at the last check.
    pub is_full: bool,
    /// The current feature level, and the level that was last logged.
    level: (SharedCounter, u64),
    pub(crate) peers: BTreeMap<NodeId, PeerCounters>,
    clock: ClockWarning,
}

/// Publishes one core's metrics, events and heartbeats.
pub struct Watch {
    core: usize,
    shard: u8,
    /// The names of its agents. Empty in the simulator, whose nodes have no threads of their own.
    roles: String,
    status: Arc<Status>,
    board: Arc<MetricsBoard>,
    events: EventSink,
    figures: Figures,
    turns: Turns,
    reporters: Reporters,
}

impl Watch {
    /// Creates the reporter of the thread with the index `core`. `labels` are added to every metric.
    pub(crate) fn new(
        core: usize,
        status: Arc<Status>,
        board: Arc<MetricsBoard>,
        events: EventSink,
        agents: &[&'static str],
        labels: &[(&'static str, &str)],
        reporters: Reporters,
    ) -> Watch {
        let (figures, turns) = (Figures::new(labels), Turns::new(agents));
        // `publish` swaps the metrics with the board's copy, so both copies need the labels.
        board.publish(core, &mut figures.clone());
        let shard = labels.iter().find(|(name, _)| *name == "shard").and_then(|(_, it)| it.parse().ok());
        let (shard, roles) = (shard.unwrap_or(0), agents.join(" "));
        Watch { core, shard, roles, status, board, events, figures, turns, reporters }
    }

    /// Records the duration of an agent's turn.
    pub(crate) fn turn(&mut self, index: usize, took: Duration) {
        self.turns.note(index, took);
    }

    /// Logs an agent's warning.
    pub(crate) fn warn(&self, what: String) {
        self.events.emit(Event::Warning { what });
    }

    /// Records a heartbeat, which shows that the event loop runs.
    pub(crate) fn beat(&self) {
        self.status.beat(self.core);
    }

    /// Reports any changes of links, catalog, members and leader. Call it after a turn that did work.
    pub(crate) fn look(&mut self) {
        if let Some(links) = &mut self.reporters.links {
            while let Some(event) = links.pop() {
                if let Some(reporter) = &mut self.reporters.shard_links {
                    reporter.publish(&self.status, &self.events, event);
                } else {
                    publish_link(&self.reporters.unlinked, &event);
                    report_link(&self.status, &self.events, event);
                }
            }
        }
        if let Some(catalog) = &mut self.reporters.catalog {
            catalog.look(&self.events);
        }
        if let Some(members) = &mut self.reporters.members {
            members.look(&self.events);
        }
        if let Some(reporter) = &mut self.reporters.replica
            && reporter.look(&self.events)
        {
            // Publish a new leader at once, not only with the next periodic report.
            self.status.update(|facts| reporter.fill(facts));
        }
    }

    /// Publishes the metrics and the status. Call it once a second.
    pub(crate) fn report(&mut self, agents: &[Box<dyn NodeAgent>], driver: &dyn Driver) {
        self.figures.clear();
        driver.report(&self.core.to_string(), &mut self.figures);
        agents.iter().for_each(|agent| agent.report(&mut self.figures));
        self.turns.report(&mut self.figures);
        if !self.roles.is_empty() {
            self.report_cpu_time();
        }
        if self.core == 0 {
            let (help, uptime) =
                ("How long the node had run when its metrics were refreshed.", self.status.uptime());
            self.figures.gauge("quorate_uptime_seconds", help, &[], uptime.as_secs_f64());
        }
        self.board.publish(self.core, &mut self.figures);
        if let Some((agent, took)) = self.turns.stall(STALL) {
            self.events.emit(Event::Stall { agent: agent.into(), took });
        }
        self.turns.begin_window();
        if let Some(log) = &mut self.reporters.shard_log {
            log.report(&self.status, &self.events);
        }
        if let Some(reporter) = &mut self.reporters.replica {
            reporter.look(&self.events);
            let clock_warning = reporter.clock.look(&reporter.status, &self.events);
            self.status.update(|facts| {
                reporter.fill(facts);
                facts.clock_warning = clock_warning;
            });
        }
    }

    fn report_cpu_time(&mut self) {
        let cpu_seconds = process::thread_cpu_time().as_secs_f64();
        self.figures.gauge(
            "quorate_thread_cpu_seconds",
            "CPU time that a data-plane thread has used. It only rises.",
            &[("thread", &self.core.to_string()), ("roles", &self.roles)],
            cpu_seconds,
        );
        self.status.threads.publish(ThreadTime {
            thread: self.core as u32,
            shard: self.shard,
            roles: self.roles.clone(),
            cpu_seconds,
            uptime: self.status.uptime().as_secs_f64(),
        });
    }
}

impl MembersReporter {
    /// The membership at startup is not logged.
    pub fn new(membership: SharedMembership) -> MembersReporter {
        let epoch = membership.latest().membership.epoch;
        MembersReporter { membership, seen: 0, epoch }
    }
    fn look(&mut self, events: &EventSink) {
        let Some(current) = self.membership.news(&mut self.seen) else { return };
        let Membership { epoch, faulty, members, .. } = &current.membership;
        if *epoch != self.epoch {
            let ids: Vec<String> = members.iter().map(|member| member.id.to_string()).collect();
            let (epoch, faulty) = (*epoch, *faulty);
            events.emit(Event::MembersChanged { epoch, nodes: ids.join(","), faulty });
            self.epoch = epoch;
        }
    }
}

impl ReplicaReporter {
    pub(crate) fn new(
        me: NodeId,
        (status, store): (&ReplicaStatus, &StoreStatus),
        facts: &quorate_front::Facts,
        membership: SharedMembership,
        log: LogStatus,
    ) -> ReplicaReporter {
        ReplicaReporter {
            me,
            status: status.clone(),
            applied: store.applied.clone(),
            memory: store.memory.clone(),
            connections: facts.connections.clone(),
            unlinked: facts.unlinked.clone(),
            membership,
            membership_seen: 0,
            log,
            leader: 0,
            term: 0,
            elections: 0,
            damaged: store.damaged.clone(),
            is_damaged: false,
            is_full: false,
            level: (store.level.clone(), 0),
            peers: BTreeMap::new(),
            clock: ClockWarning::default(),
        }
    }

    /// Logs what has changed. Returns true if the leader, the term or the election count has changed.
    fn look(&mut self, events: &EventSink) -> bool {
        self.look_at_state(events);
        let (leader, term) = (self.status.leader.get(), self.status.term.get());
        let (elections, epoch_term) = (self.status.elections.get(), EpochTerm::of(term));
        if (leader, term, elections) == (self.leader, self.term, self.elections) {
            return false;
        }
        let cause = Cause::ALL[self.status.cause.get() as usize];
        if leader == 0 && self.leader != 0 {
            let in_order = cause == Cause::HandedOver;
            events.emit(Event::LeaderLost { epoch_term, cause: cause.describe().into(), in_order });
        }
        if self.elections < elections {
            events.emit(Event::ElectionStarted { epoch_term, cause: cause.describe().into() });
        }
        if leader != 0 && (leader, term) != (self.leader, self.term) {
            events.emit(Event::LeaderElected { leader: leader as u8, epoch_term });
        }
        (self.leader, self.term, self.elections) = (leader, term, elections);
        true
    }

    /// Logs when the log's disk becomes full or has space again, when the feature level rises, and when a
    /// received snapshot cannot be loaded.
    fn look_at_state(&mut self, events: &EventSink) {
        let full = disk_error(&self.log);
        if full.is_some() != self.is_full {
            self.is_full = full.is_some();
            events
                .emit(full.map_or(Event::DiskRoom, |why| Event::DiskError { operation: "log".into(), why }));
        }
        let level = self.level.0.get();
        let before = std::mem::replace(&mut self.level.1, level);
        if before != 0 && before < level {
            events.emit(Event::FeatureLevel { level });
        }
        let damaged = self.damaged.get();
        if self.is_damaged != (damaged != 0) {
            self.is_damaged = damaged != 0;
            if self.is_damaged {
                let why = "a received snapshot could not be loaded; the store keeps its state until another snapshot arrives";
                events.emit(Event::SnapshotFailed { slot: self.applied.get(), why: why.into() });
            }
        }
    }

    /// Updates the list of peers after a membership change, and keeps the known state of each link.
    fn fill_peers(&mut self, facts: &mut Facts) {
        let Some(current) = self.membership.news(&mut self.membership_seen) else { return };
        let known = std::mem::take(&mut facts.peers);
        let others = current.membership.members.iter().filter(|member| member.id != self.me);
        facts.peers = others
            .map(|member| {
                let old = known.iter().find(|peer| peer.node == member.id.0).cloned().unwrap_or_default();
                PeerFacts { node: member.id.0, address: member.peer.clone(), ..old }
            })
            .collect();
    }

    fn fill(&mut self, facts: &mut Facts) {
        self.fill_peers(facts);
        facts.feature_level = self.level.0.get();
        for peer in &mut facts.peers {
            let supported = self.peers.get(&NodeId(peer.node)).map(|counters| counters.level.get());
            peer.feature_level_supported = supported.filter(|level| *level != 0);
        }
        fill_replica(facts, &self.status);
        fill_role(facts, &self.membership.latest().membership);
        facts.applied = self.applied.get();
        facts.memory.store_bytes = self.memory.get();
        facts.memory.resident_bytes = quorate_replica::sync::env::resident_bytes();
        facts.connections = self.connections.get();
        facts.log.segments = self.log.segments.get();
        facts.log.bytes = self.log.bytes.get();
        facts.log.first = self.log.first.get();
        facts.disk_error = disk_error(&self.log);
    }
}

fn publish_link(unlinked: &SharedCounter, event: &LinkEvent) {
    // Native clients have ids above 63, and no bit.
    let bit = |peer: &NodeId| 1u64.checked_shl(peer.0.into()).unwrap_or(0);
    match event {
        LinkEvent::Up { peer, .. } => unlinked.set(unlinked.get() & !bit(peer)),
        LinkEvent::Down { peer, .. } => unlinked.set(unlinked.get() | bit(peer)),
        LinkEvent::Refused { .. } => {}
    }
}

fn report_link(status: &Status, events: &EventSink, event: LinkEvent) {
    let set = |peer: NodeId, up: bool, why: Option<String>| {
        status.update(|facts| {
            // A new member's link can come up before the status lists that member, and a removed member's
            // link can go down afterwards. Native clients are not listed.
            let is_known = facts.peers.iter().any(|p| p.node == peer.0);
            let is_new = up && !is_known && usize::from(peer.0) <= NODES_MAX;
            facts.peers.extend(is_new.then(|| PeerFacts { node: peer.0, ..PeerFacts::default() }));
            facts.peers.iter_mut().filter(|p| p.node == peer.0).for_each(|p: &mut PeerFacts| {
                (p.up, p.why) = (up, why.clone());
            });
        });
    };
    match event {
        LinkEvent::Up { peer, address } => {
            set(peer, true, None);
            events.emit(Event::PeerUp { peer: peer.0, address });
        }
        LinkEvent::Down { peer, why } => {
            set(peer, false, Some(why.clone()));
            events.emit(Event::PeerDown { peer: peer.0, why: why.into() });
        }
        LinkEvent::Refused { who, why } => events.emit(Event::Refused { who, why: why.into() }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_core::wire::current_membership::CurrentMembership;
    use quorate_replica::events::Severity;
    use quorate_replica::replica::group::LOG_SPACE_MIN;

    fn reporter() -> ReplicaReporter {
        let membership =
            SharedMembership::new(CurrentMembership::new(Membership::default(), Default::default(), 1, 1));
        let (status, store, facts, log) = Default::default();
        let reporter = ReplicaReporter::new(NodeId(1), (&status, &store), &facts, membership, log);
        reporter.log.space.set(u64::MAX);
        reporter
    }

    /// Returns the events that are logged after the replica's leader, term, election count and cause are set
    /// to `now`.
    fn emitted(reporter: &mut ReplicaReporter, now: (u64, u64, u64, Cause)) -> Vec<(&'static str, Severity)> {
        let (sink, events) = EventSink::new();
        reporter.status.leader.set(now.0);
        reporter.status.term.set(now.1);
        reporter.status.elections.set(now.2);
        reporter.status.cause.set(now.3 as u64);
        reporter.look(&sink);
        assert!(!reporter.look(&sink), "once");
        events.try_iter().map(|timed| (timed.event.kind(), timed.event.severity())).collect()
    }

    #[test]
    fn a_lost_leader_is_a_warning_unless_it_handed_over_and_only_a_candidate_logs_an_election() {
        let mut reporter = reporter();
        let (start, silence, orderly) = (Cause::Start, Cause::Silence, Cause::HandedOver);
        assert_eq!(emitted(&mut reporter, (2, 1, 0, start)), [("leader_elected", Severity::Info)]);
        assert_eq!(emitted(&mut reporter, (0, 1, 0, silence)), [("leader_lost", Severity::Warn)]);
        assert_eq!(emitted(&mut reporter, (0, 2, 0, Cause::LaterTerm)), [], "it votes");
        assert_eq!(emitted(&mut reporter, (0, 3, 1, silence)), [("election_started", Severity::Info)]);
        assert_eq!(emitted(&mut reporter, (1, 3, 1, silence)), [("leader_elected", Severity::Info)]);
        assert_eq!(emitted(&mut reporter, (0, 4, 1, orderly)), [("leader_lost", Severity::Info)]);
        let both = [("election_started", Severity::Info), ("leader_elected", Severity::Info)];
        assert_eq!(emitted(&mut reporter, (1, 5, 2, silence)), both);
    }

    #[test]
    fn membership_changes_are_logged_and_terms_are_shown_with_their_epoch() {
        let ((sink, events), mut reporter) = (EventSink::new(), reporter());
        let mut members = MembersReporter::new(reporter.membership.clone());
        members.look(&sink);
        assert!(events.try_iter().next().is_none(), "who is in the group at the start is known");
        let mut current = (*reporter.membership.latest()).clone();
        (current.membership.epoch, current.membership.faulty) = (2, 1);
        reporter.membership.put(current);
        members.look(&sink);
        members.look(&sink);
        let emitted: Vec<Event> = events.try_iter().map(|timed| timed.event).collect();
        assert_eq!(emitted, [Event::MembersChanged { epoch: 2, nodes: String::new(), faulty: 1 }]);
        let view = quorate_core::base::View::first_of(2).next();
        reporter.status.term.set(view.0);
        let mut facts = Facts::default();
        reporter.fill(&mut facts);
        assert_eq!(
            (facts.epoch, facts.term, facts.epoch_term().to_string()),
            (2, 1, "term 1 of epoch 2".into())
        );
    }

    #[test]
    fn a_member_whose_link_ends_after_it_has_left_is_shown_no_more() {
        let ((sink, _events), status) = (EventSink::new(), Status::new(1, STALL, Facts::default()));
        let shown = || status.facts().peers.iter().map(|peer| (peer.node, peer.up)).collect::<Vec<_>>();
        let (peer, text) = (NodeId(3), String::new);
        report_link(&status, &sink, LinkEvent::Up { peer, address: text() });
        assert_eq!(shown(), [(3, true)], "its link may come before it is known as a member");
        report_link(&status, &sink, LinkEvent::Down { peer, why: text() });
        assert_eq!(shown(), [(3, false)]);
        status.update(|facts| facts.peers.clear());
        report_link(&status, &sink, LinkEvent::Down { peer, why: text() });
        assert_eq!(shown(), []);
    }

    #[test]
    fn every_cause_is_listed_at_its_index() {
        assert!(Cause::ALL.iter().enumerate().all(|(number, cause)| *cause as usize == number));
    }

    #[test]
    fn a_full_disk_its_recovery_and_a_damaged_snapshot_are_logged_once_each() {
        let ((sink, events), mut reporter) = (EventSink::new(), reporter());
        let mut look = |space, damaged| {
            reporter.log.space.set(space);
            reporter.damaged.set(damaged);
            for _ in 0..2 {
                reporter.look(&sink);
            }
            events.try_iter().map(|timed| timed.event.kind()).collect::<Vec<_>>()
        };
        assert_eq!(look(LOG_SPACE_MIN, 0), Vec::<&str>::new());
        assert_eq!(look(LOG_SPACE_MIN - 1, 0), ["disk_error"]);
        assert_eq!(look(u64::MAX, 1), ["disk_room", "snapshot_failed"]);
        assert_eq!(look(u64::MAX, 0), Vec::<&str>::new());
    }
}

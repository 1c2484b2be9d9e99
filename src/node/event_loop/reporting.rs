//! What a core tells operators: figures once a second, events when something has changed, heartbeats every turn.

use super::clock_warning::ClockWarning;
use super::shard_reporting::{CatalogSight, LinksSight, LogSight, disk_error};
use crate::agent::NodeAgent;
use crate::events::{Event, EventSink};
use crate::groups::status::{StoreStatus, Told};
use crate::status::groups::{fill_replica, fill_role};
use crate::status::threads::ThreadTime;
use crate::status::{Facts, PeerFacts, Status};
use quorate_core::base::ring::Consumer;
use quorate_core::base::{NodeId, Number, Reign};
use quorate_core::limits::NODES_MAX;
use quorate_core::protocol::Cause;
use quorate_core::wire::hop::{LinkEvent, PeerNumbers};
use quorate_core::wire::members::Membership;
use quorate_core::wire::roster::Roster;
use quorate_runtime::io::{Driver, process};
use quorate_runtime::log::Told as LogTold;
use quorate_runtime::meter::turn::Turns;
use quorate_runtime::meter::{Board, Figures, Metered, Report};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// A turn of an agent that is longer is told as an event: it kept every other agent of its core waiting.
const STALL: Duration = Duration::from_millis(50);

/// The changes that one core sees first; cores without them watch their figures only.
#[derive(Default)]
pub(crate) struct Sights {
    /// Links that came and went (the core of `net`).
    pub links: Option<Consumer<LinkEvent>>,
    /// Where that core publishes them for clients (`front::Facts::unlinked`).
    pub unlinked: Number,
    /// Who leads (the core of the replica).
    pub replica: Option<ReplicaSight>,
    /// Who is in the group (the core of whoever says so).
    pub members: Option<MembersSight>,
    /// The catalog of groups (the core of shard 0's replica).
    pub catalog: Option<CatalogSight>,
    /// Takes `links` on the shards after the first.
    pub shard_links: Option<LinksSight>,
    /// The log of a shard after the first (the core of its replica).
    pub shard_log: Option<LogSight>,
}

/// Who is in the group, as it is told when that changes.
pub(crate) struct MembersSight {
    roster: Roster,
    seen: u64,
    epoch: u64,
}

/// What the replica's core shows.
pub struct ReplicaSight {
    /// This node's id.
    pub me: NodeId,
    /// The replica's numbers.
    pub told: Told,
    /// The store's newest slot.
    pub applied: Number,
    /// The store's logical bytes.
    pub memory: Number,
    /// The number of open client connections.
    pub connections: Number,
    /// The set of peers without a link, as a bit mask; passed on to `Sights::unlinked`.
    pub unlinked: Number,
    /// Who is in the group.
    pub roster: Roster,
    /// As last told: how many changes of it.
    pub rolls: u64,
    /// What the log says of itself.
    pub log: LogTold,
    /// The leader that was last reported.
    pub leader: u64,
    /// The term that was last reported.
    pub term: u64,
    /// The election count that was last reported.
    pub elections: u64,
    /// 1 when a state that came in could not become the store's.
    pub damaged: Number,
    /// Whether `damaged` was set at the last check.
    pub is_damaged: bool,
    /// As last told: the disk of the log.
    pub is_full: bool,
    /// The feature level in force, and as it was last logged.
    level: (Number, u64),
    /// What is known of each peer.
    pub(crate) peers: BTreeMap<NodeId, PeerNumbers>,
    clock: ClockWarning,
}

/// Publishes one core's metrics, events and heartbeats.
pub struct Watch {
    core: usize,
    shard: u8,
    /// The names of its agents. Empty in the simulator, whose nodes have no threads of their own.
    roles: String,
    status: Arc<Status>,
    board: Arc<Board>,
    events: EventSink,
    figures: Figures,
    turns: Turns,
    sights: Sights,
}

impl Watch {
    /// For the core of that number; `labels` are on every figure.
    pub(crate) fn new(
        core: usize,
        status: Arc<Status>,
        board: Arc<Board>,
        events: EventSink,
        agents: &[&'static str],
        labels: &[(&'static str, &str)],
        sights: Sights,
    ) -> Watch {
        let (figures, turns) = (Figures::new(labels), Turns::new(agents));
        // The board gives back what lay there, so both copies need the labels.
        board.publish(core, &mut figures.clone());
        let shard = labels.iter().find(|(name, _)| *name == "shard").and_then(|(_, it)| it.parse().ok());
        let (shard, roles) = (shard.unwrap_or(0), agents.join(" "));
        Watch { core, shard, roles, status, board, events, figures, turns, sights }
    }

    /// An agent has taken a turn.
    pub(crate) fn turn(&mut self, index: usize, took: Duration) {
        self.turns.note(index, took);
    }

    /// Logs an agent's warning.
    pub(crate) fn warn(&self, what: String) {
        self.events.emit(Event::Warning { what });
    }

    /// The event loop turns.
    pub(crate) fn beat(&self) {
        self.status.beat(self.core);
    }

    /// Something was done: perhaps there is something to tell.
    pub(crate) fn look(&mut self) {
        if let Some(links) = &mut self.sights.links {
            while let Some(event) = links.pop() {
                if let Some(sight) = &mut self.sights.shard_links {
                    sight.publish(&self.status, &self.events, event);
                } else {
                    publish_link(&self.sights.unlinked, &event);
                    tell_link(&self.status, &self.events, event);
                }
            }
        }
        if let Some(catalog) = &mut self.sights.catalog {
            catalog.look(&self.events);
        }
        if let Some(members) = &mut self.sights.members {
            members.look(&self.events);
        }
        if let Some(sight) = &mut self.sights.replica
            && sight.look(&self.events)
        {
            // Who asks who leads is not told who led a second ago.
            self.status.update(|facts| sight.fill(facts));
        }
    }

    /// Once a second.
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
        if let Some(log) = &mut self.sights.shard_log {
            log.report(&self.status, &self.events);
        }
        if let Some(sight) = &mut self.sights.replica {
            sight.look(&self.events);
            let clock_warning = sight.clock.look(&sight.told, &self.events);
            self.status.update(|facts| {
                sight.fill(facts);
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

impl MembersSight {
    /// Who is in it now need not be told.
    pub fn new(roster: Roster) -> MembersSight {
        let epoch = roster.latest().membership.epoch;
        MembersSight { roster, seen: 0, epoch }
    }
    fn look(&mut self, events: &EventSink) {
        let Some(roll) = self.roster.news(&mut self.seen) else { return };
        let Membership { epoch, faulty, members, .. } = &roll.membership;
        if *epoch != self.epoch {
            let ids: Vec<String> = members.iter().map(|member| member.id.to_string()).collect();
            let (epoch, faulty) = (*epoch, *faulty);
            events.emit(Event::MembersChanged { epoch, nodes: ids.join(","), faulty });
            self.epoch = epoch;
        }
    }
}

impl ReplicaSight {
    /// Nothing has been told yet.
    pub(crate) fn new(
        me: NodeId,
        (told, store): (&Told, &StoreStatus),
        front: &quorate_front::Facts,
        roster: Roster,
        log: LogTold,
    ) -> ReplicaSight {
        ReplicaSight {
            me,
            told: told.clone(),
            applied: store.applied.clone(),
            memory: store.memory.clone(),
            connections: front.connections.clone(),
            unlinked: front.unlinked.clone(),
            roster,
            rolls: 0,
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

    /// Tells what has changed. True if it is who leads.
    fn look(&mut self, events: &EventSink) -> bool {
        self.look_at_state(events);
        let (leader, term) = (self.told.leader.get(), self.told.term.get());
        let (elections, reign) = (self.told.elections.get(), Reign::of(term));
        if (leader, term, elections) == (self.leader, self.term, self.elections) {
            return false;
        }
        let cause = Cause::ALL[self.told.cause.get() as usize];
        if leader == 0 && self.leader != 0 {
            let in_order = cause == Cause::HandedOver;
            events.emit(Event::LeaderLost { reign, cause: cause.words().into(), in_order });
        }
        if self.elections < elections {
            events.emit(Event::ElectionStarted { reign, cause: cause.words().into() });
        }
        if leader != 0 && (leader, term) != (self.leader, self.term) {
            events.emit(Event::LeaderElected { leader: leader as u8, reign });
        }
        (self.leader, self.term, self.elections) = (leader, term, elections);
        true
    }

    /// Tells when the log's disk is full, or no longer, and when a state came in that cannot be.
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

    /// The other members, each as its link stands.
    fn fill_peers(&mut self, facts: &mut Facts) {
        let Some(roll) = self.roster.news(&mut self.rolls) else { return };
        let known = std::mem::take(&mut facts.peers);
        let others = roll.membership.members.iter().filter(|member| member.id != self.me);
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
            let supported = self.peers.get(&NodeId(peer.node)).map(|numbers| numbers.level.get());
            peer.feature_level_supported = supported.filter(|level| *level != 0);
        }
        fill_replica(facts, &self.told);
        fill_role(facts, &self.roster.latest().membership);
        facts.applied = self.applied.get();
        facts.memory.store_bytes = self.memory.get();
        facts.memory.resident_bytes = crate::sync::env::resident_bytes();
        facts.connections = self.connections.get();
        facts.log.segments = self.log.segments.get();
        facts.log.bytes = self.log.bytes.get();
        facts.log.first = self.log.first.get();
        facts.disk_error = disk_error(&self.log);
    }
}

fn publish_link(unlinked: &Number, event: &LinkEvent) {
    // Native clients have ids above 63, and no bit.
    let bit = |peer: &NodeId| 1u64.checked_shl(peer.0.into()).unwrap_or(0);
    match event {
        LinkEvent::Up { peer, .. } => unlinked.set(unlinked.get() & !bit(peer)),
        LinkEvent::Down { peer, .. } => unlinked.set(unlinked.get() | bit(peer)),
        LinkEvent::Refused { .. } => {}
    }
}

fn tell_link(status: &Status, events: &EventSink, event: LinkEvent) {
    let set = |peer: NodeId, up: bool, why: Option<String>| {
        status.update(|facts| {
            // Links learn of a new member before this does, and end when one has left; of clients nothing is shown.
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
    use crate::events::Level;
    use crate::replica::group::ROOM_MIN;
    use quorate_core::wire::roster::Roll;

    fn sight() -> ReplicaSight {
        let roster = Roster::new(Roll::new(Membership::default(), Default::default(), 1, 1));
        let (told, store, front, log) = Default::default();
        let sight = ReplicaSight::new(NodeId(1), (&told, &store), &front, roster, log);
        sight.log.room.set(u64::MAX);
        sight
    }

    /// What is told once these are the replica's leader, term, elections and cause.
    fn told(sight: &mut ReplicaSight, now: (u64, u64, u64, Cause)) -> Vec<(&'static str, Level)> {
        let (sink, events) = EventSink::new();
        sight.told.leader.set(now.0);
        sight.told.term.set(now.1);
        sight.told.elections.set(now.2);
        sight.told.cause.set(now.3 as u64);
        sight.look(&sink);
        assert!(!sight.look(&sink), "once");
        events.try_iter().map(|stamped| (stamped.event.kind(), stamped.event.level())).collect()
    }

    #[test]
    fn a_lost_leader_is_a_warning_unless_it_handed_over_and_only_who_stands_tells_of_an_election() {
        let mut sight = sight();
        let (start, silence, orderly) = (Cause::Start, Cause::Silence, Cause::HandedOver);
        assert_eq!(told(&mut sight, (2, 1, 0, start)), [("leader_elected", Level::Info)]);
        assert_eq!(told(&mut sight, (0, 1, 0, silence)), [("leader_lost", Level::Warn)]);
        assert_eq!(told(&mut sight, (0, 2, 0, Cause::LaterTerm)), [], "it votes");
        assert_eq!(told(&mut sight, (0, 3, 1, silence)), [("election_started", Level::Info)]);
        assert_eq!(told(&mut sight, (1, 3, 1, silence)), [("leader_elected", Level::Info)]);
        assert_eq!(told(&mut sight, (0, 4, 1, orderly)), [("leader_lost", Level::Info)]);
        let both = [("election_started", Level::Info), ("leader_elected", Level::Info)];
        assert_eq!(told(&mut sight, (1, 5, 2, silence)), both);
    }

    #[test]
    fn members_are_told_when_they_change_and_terms_by_their_epoch() {
        let ((sink, events), mut sight) = (EventSink::new(), sight());
        let mut members = MembersSight::new(sight.roster.clone());
        members.look(&sink);
        assert!(events.try_iter().next().is_none(), "who is in the group at the start is known");
        let mut roll = (*sight.roster.latest()).clone();
        (roll.membership.epoch, roll.membership.faulty) = (2, 1);
        sight.roster.put(roll);
        members.look(&sink);
        members.look(&sink);
        let told: Vec<Event> = events.try_iter().map(|stamped| stamped.event).collect();
        assert_eq!(told, [Event::MembersChanged { epoch: 2, nodes: String::new(), faulty: 1 }]);
        let view = quorate_core::base::View::first_of(2).next();
        sight.told.term.set(view.0);
        let mut facts = Facts::default();
        sight.fill(&mut facts);
        assert_eq!((facts.epoch, facts.term, facts.reign().to_string()), (2, 1, "term 1 of epoch 2".into()));
    }

    #[test]
    fn a_member_whose_link_ends_after_it_has_left_is_shown_no_more() {
        let ((sink, _events), status) = (EventSink::new(), Status::new(1, STALL, Facts::default()));
        let shown = || status.facts().peers.iter().map(|peer| (peer.node, peer.up)).collect::<Vec<_>>();
        let (peer, text) = (NodeId(3), String::new);
        tell_link(&status, &sink, LinkEvent::Up { peer, address: text() });
        assert_eq!(shown(), [(3, true)], "its link may come before it is known as a member");
        tell_link(&status, &sink, LinkEvent::Down { peer, why: text() });
        assert_eq!(shown(), [(3, false)]);
        status.update(|facts| facts.peers.clear());
        tell_link(&status, &sink, LinkEvent::Down { peer, why: text() });
        assert_eq!(shown(), []);
    }

    #[test]
    fn every_cause_stands_at_its_number() {
        assert!(Cause::ALL.iter().enumerate().all(|(number, cause)| *cause as usize == number));
    }

    #[test]
    fn a_full_disk_and_its_end_and_a_damaged_state_are_told_once_each() {
        let ((sink, events), mut sight) = (EventSink::new(), sight());
        let mut look = |room, damaged| {
            sight.log.room.set(room);
            sight.damaged.set(damaged);
            for _ in 0..2 {
                sight.look(&sink);
            }
            events.try_iter().map(|stamped| stamped.event.kind()).collect::<Vec<_>>()
        };
        assert_eq!(look(ROOM_MIN, 0), Vec::<&str>::new());
        assert_eq!(look(ROOM_MIN - 1, 0), ["disk_error"]);
        assert_eq!(look(u64::MAX, 1), ["disk_room", "snapshot_failed"]);
        assert_eq!(look(u64::MAX, 0), Vec::<&str>::new());
    }
}

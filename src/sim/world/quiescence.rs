//! The end of a run with several groups, on a healed network.
//!
//! 1. Every request to a dropped group ends, and every WAL is within its bound.
//! 2. Without requests, all groups become silent under their preferred leaders.
//! 3. The leader of one idle group dies and stays down, sometimes with a majority. Each group that still has a quorum must serve again.
//! 4. Those nodes return. All groups converge and become silent again.

use super::group::FIRST;
use super::node::{id_of, index_of};
use super::{Event, World};
use crate::check::{bounded_wal, idle, leader_spread};
use crate::coverage::Reached;
use quorate_consensus::{Engine, ProtocolExt};
use std::time::Duration;

/// A group is silent when no replica has a timer and it has sent nothing for this long, which outlasts every message in flight.
const SILENT_AFTER: Duration = Duration::from_secs(1);
/// A fault that was injected before healing has ended after this time.
const FAULTS_END: Duration = Duration::from_secs(5);

impl World {
    /// Runs until every shard has logged the newest catalog.
    pub(super) fn until_catalog_is_durable(&mut self) {
        let Some(newest) = self.layout.as_ref().map(|layout| layout.catalog) else { return };
        self.until(FIRST, u64::MAX, "nodes do not log the catalog", |world| {
            world
                .nodes
                .iter()
                .all(|node| node.is_up && node.shards.iter().all(|hosted| hosted.wal.catalog == newest))
        });
    }

    /// Runs the steps above.
    pub(super) fn rest(&mut self) {
        if self.swarm.changes_members {
            self.wipe_removed();
        }
        self.pass(FAULTS_END);
        for group in 0..self.groups.len() {
            match self.groups[group].dropped {
                Some(_) => self.ask_dropped(group),
                None => self.until_wal_is_bounded(group),
            }
        }
        self.until_silent();
        self.stall();
        self.until_silent();
    }

    fn pass(&mut self, time: Duration) {
        let end = self.now.after(time);
        while self.now < end {
            self.tick();
        }
    }

    /// Each of these members of a group gets a write and a read.
    fn ask(&mut self, group: usize, part: u64) {
        for place in self.places(group, part) {
            self.send_request(place, false);
            self.send_request(place, true);
        }
    }

    /// Sends requests to a dropped group, waits until they end, and checks that no log keeps its records.
    fn ask_dropped(&mut self, group: usize) {
        self.ask(group, u64::MAX);
        self.until_quiet(group, u64::MAX);
        for place in self.places(group, u64::MAX) {
            let (id, wal) = (self.groups[group].id, &self.nodes[place.node].shards[place.shard].wal);
            bounded_wal::dropped(id_of(place.node), id, wal.live.contains(&id));
        }
    }

    /// Writes to a group until each correct replica's log is within its bound. Recent writes are excused,
    /// because a replica may still keep them for a peer.
    fn until_wal_is_bounded(&mut self, group: usize) {
        let correct = self.with_data(group, self.correct_members(group));
        let slots_max = bounded_wal::slots_max(&self.groups[group].common, self.groups[group].snapshot_every);
        // PBFT keeps the log of 16 snapshots for a lagging peer, and a Byzantine peer may lag forever.
        let held = if self.groups[group].corrupted.is_empty() { 0 } else { 16 };
        let slots_max = slots_max + held * self.groups[group].common.pbft.snapshot_every as usize;
        for place in self.places(group, correct) {
            let (mut writes, mut recent) = (0, Vec::new());
            while !bounded_wal::is_within(self.replica(place), slots_max + recent.len(), writes) {
                recent.push(self.now);
                self.until_writes(place, correct);
                self.until(group, correct, "a snapshot does not end", |world| {
                    !world.store(place).is_snapshotting && world.replica(place).disk.unfinished() == 0
                });
                let held_for = bounded_wal::held_for(&self.groups[group].common);
                writes += recent.extract_if(.., |at| held_for <= self.now.since(*at)).count();
            }
        }
    }

    fn is_silent(&self, group: usize) -> bool {
        SILENT_AFTER <= self.now.since(self.groups[group].sent_at)
            && self.places(group, u64::MAX).all(|place| self.engine(place).is_some_and(idle::is_asleep))
    }

    /// Runs until all groups are silent, except one that is attacked.
    fn until_silent(&mut self) {
        let (mut groups, begun) = (self.live_groups(), self.now);
        if groups.len() == 1 {
            // A node that starts with one group keeps its heartbeats.
            return;
        }
        // A group can fall silent before a restarted member has its links, and wakes when they come up.
        self.until(FIRST, u64::MAX, "links do not come up", |world| world.are_links_current());
        self.pass(SILENT_AFTER);
        let is_attacked = !self.groups[FIRST].corrupted.is_empty();
        groups.retain(|group| *group != FIRST || !is_attacked);
        while let Some(&group) = groups.iter().find(|group| !self.is_silent(**group)) {
            let describe = || self.describe(group).map(|line| format!("\n  {line}")).collect();
            idle::still_awake(self.groups[group].id, self.now.since(begun), describe);
            self.tick();
        }
        for (node, host) in self.nodes.iter().enumerate() {
            for hosted in host.shards.iter().skip(is_attacked.into()).filter(|hosted| !hosted.is_turning) {
                idle::shard(id_of(node), hosted.shard.awake().len(), hosted.shard.deadline());
            }
        }
        groups.into_iter().for_each(|group| self.check_leader(group));
    }

    fn check_leader(&self, index: usize) {
        let group = &self.groups[index];
        let now = self.is_joint_group(index).then(|| self.configuration());
        let candidates = now.map_or(group.members, |now| now.voters().without(now.witnesses));
        for place in self.places(index, self.members(index)) {
            let engine = self.engine(place).expect("every member hosts the group");
            let offset = self.replica(place).leader_offset;
            // PBFT starts with the preferred primary, and moves on by one member with each view. A replica may wait alone for a view.
            let views = match engine {
                Engine::Pbft(core) if core.is_active() => core.view().number(),
                Engine::Pbft(_) => continue,
                _ if offset.is_none() || engine.capabilities().is_leaderless() => continue,
                _ => 0,
            };
            let offset = offset.unwrap_or(0) + views as usize;
            leader_spread::check(id_of(place.node), group.id, engine.leader(), candidates, offset);
        }
    }

    /// The nodes to take down, as bits: one group's leader, and every other time enough members that the group has no quorum.
    fn draw_victims(&mut self) -> (usize, u64) {
        let groups = self.live_groups();
        let group = groups[self.dice.harm.below(groups.len() as u64) as usize];
        let leader = self.places(group, u64::MAX).find_map(|place| self.engine(place)?.leader());
        let mut down = leader.map_or(0, |leader| 1 << index_of(leader));
        if self.dice.harm.chance(1, 2) {
            let spare = self.groups[group].members.len() - self.quorum(group);
            down = self.places(group, !down).take(spare).fold(down, |down, place| down | 1 << place.node);
        }
        (group, down)
    }

    /// Runs steps 3 and 4.
    fn stall(&mut self) {
        let (victim, down) = self.draw_victims();
        let idle = self.is_silent(victim).then_some(victim);
        let nodes: Vec<usize> = (0..self.nodes.len()).filter(|node| down >> node & 1 == 1).collect();
        for &node in &nodes {
            self.nodes[node].stays_down = true;
            self.crash(node);
        }
        // Requests come before or after the links go down.
        let wait = self.dice.harm.below(2) * self.dice.harm.below(3_000);
        self.pass(Duration::from_millis(wait));
        let parts: Vec<_> = self
            .live_groups()
            .into_iter()
            .map(|group| (group, self.correct_members(group) & !down))
            .collect();
        let (serving, stalled): (Vec<_>, Vec<_>) =
            parts.into_iter().partition(|&(group, part)| self.has_quorum(group, part));
        for &(group, part) in &serving {
            stalled.iter().for_each(|&(group, part)| self.ask(group, part));
            if self.dice.harm.chance(1, 2) {
                self.until_reads(group, part);
            }
            self.heal_part(group, part);
            let coverage = &mut self.groups[group].checks.coverage;
            coverage.saw_times(Reached::BesideStalled, (!stalled.is_empty()).into());
            coverage.saw_times(Reached::IdleFailover, (Some(group) == idle).into());
        }
        stalled.into_iter().for_each(|(group, part)| self.until_quiet(group, part));
        for node in nodes {
            self.nodes[node].stays_down = false;
            self.plan(self.now, node, Event::Restart);
        }
        for group in self.live_groups() {
            self.until_equal(group, self.correct_members(group));
        }
        self.until_catalog_is_durable();
    }

    /// Runs until a read at one of these members is answered.
    fn until_reads(&mut self, group: usize, part: u64) {
        let part = self.with_data(group, part);
        let chosen = self.dice.harm.below(part.count_ones().into()) as usize;
        let place = self.places(group, part).nth(chosen).expect("they are members");
        let before = self.store(place).front_end.answered;
        self.until(group, part, "a node's reads are not answered", |world| {
            let front_end = &world.store(place).front_end;
            let is_answered = before < front_end.answered;
            if !is_answered && front_end.reads.is_empty() {
                world.send_request(place, true);
            }
            is_answered
        });
    }
}

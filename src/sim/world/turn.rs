//! Ends a shard's turn: sorts its effects by group, checks them and carries them out. In one *turn*, a shard
//! takes its pending inputs, and `settle` then produces their effects. A `Keep` is a request to the snapshot
//! manager.

use super::catalog::version_of;
use super::group::{FIRST, Group, ReplicaIndex};
use super::node::{id_of, index_of};
use super::wal::Logged;
use super::{Event, World};
use crate::check::{bounded_queues, dropped, isolation};
use crate::coverage::Reached;
use crate::host::CLIENT;
use crate::host::ranges::ChunkResult;
use crate::machine::mix;
use crate::swarm::Swarm;
use quorate_consensus::ProtocolExt;
use quorate_core::base::{GroupId, Instant, NodeId};
use quorate_core::wire::grouped::drain_selected;
use quorate_core::wire::hop::{Decided, Keep, LogFetch, Opened, Outgoing};
use quorate_core::wire::{Message, Record};
use quorate_replica::replica::Effects;
use std::time::Duration;

impl World {
    /// Ends the turn now or soon, after the shard has received an input. Inputs that arrive meanwhile join
    /// the same turn.
    pub(super) fn touch(&mut self, node: usize, shard: usize) {
        if self.swarm.turn_us_max == 0 {
            self.settle(node, shard);
        } else if !std::mem::replace(&mut self.nodes[node].shards[shard].is_turning, true) {
            let at = self.after_us(self.swarm.turn_us_max);
            self.plan_on(at, node, shard, Event::Turn);
        }
    }

    /// Ends a shard's turn: runs its checkers, then carries out its effects.
    pub(super) fn settle(&mut self, node: usize, shard: usize) {
        let (now, timestamp) = (self.local(node), self.nodes[node].clock.timestamp(self.now));
        let mut effects = std::mem::take(&mut self.effects);
        let hosted = &mut self.nodes[node].shards[shard];
        hosted.is_turning = false;
        hosted.shard.settle(now, timestamp, &mut effects);
        let last = effects.records.last().map(|(ticket, _)| *ticket);
        let logged = self.sort_records(node, shard, &mut effects);
        self.sort(node, shard, &mut effects);
        self.effects = effects;
        self.check_gate(node, shard);
        for group in 0..self.groups.len() {
            if let Some(place) = self.place_on(group, node, shard) {
                self.check(place, logged.contains(&Logged::Drop(self.groups[group].id)));
                self.send(place);
            }
        }
        if let Some(ticket) = last {
            self.nodes[node].shards[shard].wal.write(ticket, logged);
            let at = self.after_us(self.swarm.write_us_max);
            self.plan_on(at, node, shard, Event::Written { ticket });
        }
        for group in 0..self.groups.len() {
            if let Some(place) = self.place_on(group, node, shard) {
                self.execute_effects(place);
            }
        }
        self.plan_wake(node, shard);
    }

    /// Returns the group with this id, after checking that the shard which produced output for it hosts it.
    fn owner(&mut self, node: usize, shard: usize, id: GroupId) -> &mut Group {
        let index = (id.0 as usize).wrapping_sub(1);
        let is_hosted = index < self.groups.len() && self.place_on(index, node, shard).is_some();
        isolation::hosted(id_of(node), id, is_hosted);
        &mut self.groups[index]
    }

    /// Hands each record to its group. Returns what each record means for the shard's log, in order.
    fn sort_records(&mut self, node: usize, shard: usize, effects: &mut Effects) -> Vec<Logged> {
        let sort = |(ticket, record)| {
            let id = match &record {
                Record::Catalog { body } => return Logged::Catalog(version_of(body)),
                Record::Drop { group } => {
                    self.nodes[node].shards[shard].dropped.insert(*group);
                    return Logged::Drop(*group);
                }
                Record::Vote { group, .. }
                | Record::Entry { group, .. }
                | Record::Compaction { group, .. }
                | Record::Marker { group, .. }
                | Record::Pbft { group, .. }
                | Record::Paxos { group, .. }
                | Record::HoneyBadger { group, .. } => *group,
            };
            dropped::record(id_of(node), id, self.nodes[node].shards[shard].dropped.contains(&id));
            let group = self.owner(node, shard, id);
            isolation::record(id_of(node), &record, group.common.protocol);
            group.effects.records.push((ticket, record));
            Logged::Of(id)
        };
        effects.records.drain(..).map(sort).collect()
    }

    /// Hands the other effects to their groups.
    fn sort(&mut self, node: usize, shard: usize, effects: &mut Effects) {
        // Skip the check of receivers if members change, because a new member is addressed before its node
        // exists.
        let reconfigures = self.reconfigures();
        for sent in effects.outgoing.drain(..) {
            let group = self.owner(node, shard, sent.group);
            if !reconfigures {
                isolation::message(id_of(node), &sent, group.common.protocol, group.members);
            }
            group.effects.outgoing.push(sent);
        }
        for decided in effects.decided.drain(..) {
            let (Decided::Commit { group, .. }
            | Decided::Ask { group, .. }
            | Decided::Again { group, .. }
            | Decided::Digest { group, .. }
            | Decided::Read { group, .. }) = decided;
            self.owner(node, shard, group).effects.decided.push(decided);
        }
        for (selected, keep) in drain_selected(&mut effects.keeps) {
            let group = match &keep {
                Keep::PeerChunk { id, .. } | Keep::Range { id, .. } => id.group,
                Keep::Fetch { group, .. } | Keep::FetchRange { group, .. } => *group,
                _ => selected,
            };
            self.owner(node, shard, group).effects.keeps.push(keep);
        }
        for (group, answer) in drain_selected(&mut effects.answers) {
            self.owner(node, shard, group).effects.answers.push(answer);
        }
        for fetch in effects.fetches.drain(..) {
            self.owner(node, shard, fetch.group).effects.fetches.push(fetch);
        }
        for fault in effects.faults.drain(..) {
            self.owner(node, shard, fault.group).effects.faults.push(fault);
        }
    }

    /// Checks the number of messages that wait until their log records are durable.
    fn check_gate(&self, node: usize, shard: usize) {
        if !self.groups[FIRST].corrupted.contains(id_of(node)) {
            let groups = self.groups.iter().filter(|group| group.shard == shard);
            let windows = groups.map(|group| group.common.nodes * group.common.window()).sum();
            bounded_queues::check_gate(id_of(node), self.nodes[node].shards[shard].shard.held(), windows);
        }
    }

    /// Runs a group's checkers, and adds its turn to the transcript.
    fn check(&mut self, place: ReplicaIndex, is_turn_of_drop: bool) {
        let (group, node) = (&mut self.groups[place.group], id_of(place.node));
        let shard = &self.nodes[place.node].shards[place.shard].shard;
        let (id, effects) = (&group.id, &group.effects);
        let Some(replica) = shard.replica(*id) else {
            return dropped::check_turn(node, *id, effects, is_turn_of_drop);
        };
        let (standing, leads) = (replica.engine.standing(), replica.engine.is_leader());
        let standing = [standing.term, standing.commit.0, standing.last.0];
        let sizes =
            [effects.outgoing.len(), effects.records.len(), effects.decided.len(), effects.answers.len()];
        let store = &mut group.stores[place.at];
        let is_settled = shard.settled().contains(id);
        if !is_settled {
            isolation::unsettled(node, *id, (store.standing, store.leads) == (standing, leads));
        }
        if !group.corrupted.contains(node) && (is_settled || place.group == FIRST || sizes != [0; 4]) {
            group.checks.check_group_turn(&group.replicas, place.at, replica, effects);
        }
        let what = [self.now.0, place.node as u64].into_iter().chain(standing).chain([u64::from(leads)]);
        self.transcript = what.chain(sizes.map(|size| size as u64)).fold(self.transcript, mix);
        store.standing = standing;
        if leads != std::mem::replace(&mut store.leads, leads) {
            self.saw(if leads { Reached::Elected } else { Reached::Deposed });
        }
    }

    fn send(&mut self, place: ReplicaIndex) {
        let mut effects = std::mem::take(&mut self.groups[place.group].effects);
        if let Some(trace) = self.tracing_at(place) {
            trace.wants(&effects);
        }
        for Outgoing { to, message, .. } in effects.outgoing.drain(..).filter(|sent| sent.to != CLIENT) {
            self.groups[place.group].sent_at = self.now;
            self.send_via_adversary(place, to, message);
        }
        self.groups[place.group].effects = effects;
    }

    /// Passes a group's effects to its disk, its store and its clients.
    fn execute_effects(&mut self, place: ReplicaIndex) {
        let mut effects = std::mem::take(&mut self.groups[place.group].effects);
        let replica = self.replica_mut(place);
        replica.disk.write(std::mem::take(&mut effects.records));
        replica.decided.extend(effects.decided.drain(..));
        let is_due = !replica.decided.is_empty();
        if is_due && !self.store(place).is_applying && !self.waits_for_snapshot(place) {
            self.store_mut(place).is_applying = true;
            let at = self.after_us(self.swarm.apply_us_max);
            self.plan_at(at, place, Event::Apply);
        }
        effects.fetches.drain(..).for_each(|fetch| self.fetch(place, fetch));
        effects.keeps.drain(..).for_each(|keep| self.keep(place, keep));
        effects.answers.drain(..).for_each(|answer| self.answer(place, &answer));
        let is_correct = !self.is_corrupted(place);
        for fault in effects.faults.drain(..).filter(|_| is_correct) {
            self.accuse(place, &fault);
        }
        self.groups[place.group].effects = effects;
    }

    fn plan_wake(&mut self, node: usize, shard: usize) {
        let clock = self.nodes[node].clock;
        let hosted = &mut self.nodes[node].shards[shard];
        let Some(due) = hosted.shard.deadline() else { return };
        let soonest = Instant(self.now.0 + 1000);
        let at = Instant(clock.world(due).0 + 1000).max(soonest);
        if hosted.wake_at.is_none_or(|planned| at < planned) {
            hosted.wake_at = Some(at);
            self.plan_on(at, node, shard, Event::Wake);
        }
    }

    /// Hands a message to the network, which may drop, repeat or delay it.
    pub(super) fn transmit(
        &mut self,
        place: ReplicaIndex,
        to: NodeId,
        message: Message,
        hold: Option<Duration>,
    ) {
        let ReplicaIndex { group, node, shard, .. } = place;
        let (from, to_id, to) = (id_of(node), to, index_of(to));
        assert_ne!(node, to);
        let Swarm { drop_per_mille, repeat_per_mille, late_per_mille, delay_us_max, keeps_order, .. } =
            self.swarm;
        let dice = &mut self.dice.network;
        let (is_lost, is_repeated) = (dice.chance(drop_per_mille, 1000), dice.chance(repeat_per_mille, 1000));
        let is_late = dice.chance(late_per_mille, 1000);
        let Some(receiver) = self.place(group, to).filter(|_| self.networks[shard].is_up(node, to)) else {
            return;
        };
        if is_lost {
            return self.drop_message(place, to_id);
        }
        if self.swarm.queue_max <= self.networks[shard].holds(node, to) {
            self.saw(Reached::Overflow);
            return self.lose(node, shard, to_id);
        }
        // Do not duplicate forwarded requests. A core must tolerate duplicates, but the router may rely on a
        // real link, which rejects a repeated frame. It assumes that a batch was not appended if the only
        // frame that carried it was refused.
        let is_repeated = is_repeated && !matches!(message, Message::Forward(_));
        let opened = Opened::assumed(from, self.groups[group].id, message);
        let again = is_repeated.then(|| opened.clone());
        let delay = if is_late { 2_000_000 } else { delay_us_max };
        for opened in again.into_iter().chain([opened]) {
            let micros = 1 + self.dice.network.below(delay);
            let at = self.now.after(hold.unwrap_or_default() + Duration::from_micros(micros));
            let at = self.networks[shard].send(node, to, at, keeps_order);
            self.plan_at(at, receiver, Event::Deliver { from: node, opened });
        }
    }

    /// Handles a message that a link has lost. Only a run with several groups reports the loss to the sender,
    /// because a lone group never stops its timers, and must recover by those alone.
    pub(super) fn drop_message(&mut self, place: ReplicaIndex, to: NodeId) {
        if self.layout.is_some() {
            self.lose(place.node, place.shard, to);
        }
    }

    /// Schedules a notification that messages to `peer` may be lost. At most one is pending per peer.
    pub(super) fn lose(&mut self, node: usize, shard: usize, peer: NodeId) {
        if self.nodes[node].is_up && self.nodes[node].shards[shard].lost.insert(peer) {
            let at = self.after_us(self.swarm.delay_us_max);
            self.plan_on(at, node, shard, Event::Lost { peer });
        }
    }

    fn fetch(&mut self, place: ReplicaIndex, fetch: LogFetch) {
        let LogFetch { job, from, count, bytes, .. } = fetch;
        let found = self.replica_mut(place).disk.entries(from, count, bytes);
        let at = self.after_us(self.swarm.write_us_max);
        self.plan_at(at, place, Event::Fetched { job, found });
    }

    /// Carries out a request to the snapshot manager.
    fn keep(&mut self, place: ReplicaIndex, keep: Keep) {
        let at = self.after_us(self.swarm.write_us_max);
        match keep {
            Keep::PeerChunk { id, offset, total, body } => {
                let Some(snapshot) = self.replica_mut(place).stage(id, offset, total, body.bytes()) else {
                    return;
                };
                self.plan_at(at, place, Event::Installed { snapshot });
            }
            Keep::Range { id, offset, total, body, certified } => {
                let event =
                    match self.replica_mut(place).gather(id, (offset, total, body.bytes()), &certified) {
                        ChunkResult::Nothing => return,
                        ChunkResult::Wanted(ranges) => Event::Wanted { id, ranges },
                        ChunkResult::Poisoned => Event::Poisoned { id },
                        ChunkResult::Whole(snapshot) => Event::Installed { snapshot },
                    };
                self.plan_at(at, place, event);
            }
            Keep::FetchRange { job, slot, ranges, offset, bytes, .. } => {
                let found = self.replica_mut(place).disk.range_chunk(slot, ranges.bytes(), offset, bytes);
                self.plan_at(at, place, Event::Fetched { job, found });
            }
            Keep::Fetch { job, slot, offset, bytes, .. } => {
                let found = self.replica_mut(place).disk.chunk(slot, offset, bytes);
                self.plan_at(at, place, Event::Fetched { job, found });
            }
            Keep::Proof { proof, .. } => self.replica_mut(place).disk.proofs.push(proof),
            Keep::Group(_)
            | Keep::Drop(_)
            | Keep::Begin(_)
            | Keep::Export(_)
            | Keep::Report(_)
            | Keep::Chunk(_)
            | Keep::End => {
                unreachable!("a shard says no such thing")
            }
        }
    }
}

//! The replica agent's part in switching a group to the protocol that the catalog gives it. An *era* is the
//! period in which a group runs one protocol.
//!
//! 1. The members vote for the next era in the group's log. The vote that completes a majority stops the log
//!    at its *stop slot* (`machine::era`).
//! 2. Each replica makes sure that it would reach the stopped state again after a restart, and reports that.
//! 3. The members agree that a quorum has done so. For that they exchange their *stages*: open, stopped,
//!    ready and entered (`replica::switch`). A replica may then *leave* the old era.
//! 4. A replica with the stopped state saves it as the first snapshot of the new era, at that era's *base*
//!    slot, and starts the new core from it. Any other replica starts the new core without a state, and gets
//!    one by that protocol's state transfer.
//!
//! If the new era has different members, the old ones take steps 1 to 3. A member that is not in the new era
//! runs the old core until the switch has ended, and one that joins begins at step 4.
//!
//! Messages and log records carry their era in the group id, so no core sees those of another era. A *ticket*
//! is the sequence number of a log write.
//!
//! Each risk is followed by its defence:
//!
//! - A batch is lost or applied twice. Sessions are part of the state. An entry after the stop slot does not
//!   advance its session, and its sender submits it again to the new core.
//! - A message or log record of one protocol reaches the other. Both carry the era in the top 8 bits of the
//!   group id. Early messages of the next era wait in a bounded buffer.
//! - A signature of an earlier era is replayed. Each era begins a new epoch.
//! - Empty replicas form a quorum of the new protocol. No replica enters the era before a quorum has stopped
//!   durably. The others, together with f faulty ones, are not a quorum.
//! - A read misses a write of the new era. No replica leaves before a quorum has stopped, and a replica
//!   serves no lease reads once it has seen a vote.
//! - A node crashes at any step. At startup, the era of its snapshot and the era tags in its log decide which
//!   core it runs (`src/replica/replica/shard/eras.rs`). The members repeat their stages.

use super::ReplicaAgent;
use crate::groups::{Group, Groups, Start};
use crate::replica::shard::Shard;
use crate::replica::switch::{Agreement, Stage};
use quorate_catalog::switch::{ready_marker, tagged, untagged};
use quorate_consensus::ProtocolExt;
use quorate_consensus::offline::empty_log;
use quorate_core::base::{
    Digest, GROUP_ONE, GroupId, Instant, NodeId, NodeSet, Slot, SortedMap, SortedSet, Stamp, Ticket,
};
use quorate_core::limits::is_client;
use quorate_core::wire::hop::{Decided, Digested, Opened, Outgoing};
use quorate_core::wire::members::client_position;
use quorate_core::wire::{Message, Record, codec, forward};
use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

/// The most switches that a shard initiates at one time. Writes pause only in those groups, and their
/// snapshots share the disk. More switches than snapshot permits (`apply::permits`) would only wait with
/// their logs stopped.
const ACTIVE_MAX: usize = 4;
/// How often a replica repeats its stage, its vote, and its request for a snapshot.
const REPORT_EVERY: Duration = Duration::from_millis(100);
const VOTE_EVERY: Duration = Duration::from_millis(500);
const SNAPSHOT_EVERY: Duration = Duration::from_secs(5);
/// How long a replica that may leave the old era still tries to reach the stop slot, so that it need not
/// start without a state.
const STOP_WAIT: Duration = Duration::from_millis(100);
/// The most messages of upcoming eras that a shard buffers. `EARLY_BYTES_MAX` limits their bytes.
const EARLY_MAX: usize = 1024;
const EARLY_BYTES_MAX: usize = 16 << 20;

/// The switches of a shard.
#[derive(Default)]
pub(super) struct Switches {
    /// Whether any group has switched or is about to.
    has_eras: bool,
    /// Whether the directory has changed since the last turn.
    has_news: bool,
    active: SortedMap<GroupId, Switch>,
    /// The switches that wait until fewer than `ACTIVE_MAX` are active.
    queued: SortedSet<GroupId>,
    /// Messages for the next era of their groups, oldest first, each with its size.
    early: VecDeque<(Opened, usize)>,
    early_bytes: usize,
}

/// One replica's switch to the next era.
struct Switch {
    /// The group in the next era.
    next: Arc<Group>,
    agreement: Agreement,
    /// The stage last reported to the members, and when to report again.
    reported: (Option<Stage>, Instant),
    /// The number of votes sent so far, and when the next is due.
    votes: (u32, Instant),
    /// When the store is next asked for the snapshot that the replica waits for.
    snapshot_at: Instant,
    /// The ticket at which the log durably reaches the stop slot.
    decisions: Option<Ticket>,
    /// The ticket at which the log durably records that the replica is ready.
    ready: Option<Ticket>,
    /// When the replica took its first step.
    begun: Option<Instant>,
    /// Since when the replica may leave the old era.
    free_since: Option<Instant>,
    /// When the next wait ends, either the agreement's grace period or `STOP_WAIT`.
    expiry: Option<Instant>,
    /// The slot at which the era begins, once the store was asked to move there. `digest` is the digest of
    /// that state.
    base: Option<Slot>,
    digest: Option<Digest>,
}

impl Switches {
    /// Called when the directory has changed.
    pub fn follow(&mut self, groups: &Groups) {
        self.has_eras |= groups.catalog.classes.iter().any(|class| 0 < class.era.number);
        self.has_news = self.has_eras;
    }
    /// Queues the switch of a new replica that has started in an era that its group is leaving.
    pub fn queue(&mut self, id: GroupId) {
        self.queued.insert(id);
    }
    pub fn deadline(&self) -> Option<Instant> {
        let news = self.has_news.then_some(Instant::ZERO);
        let expiries = self.active.values().filter_map(|switch| switch.expiry);
        self.active.values().map(|switch| switch.reported.1).chain(expiries).chain(news).min()
    }

    /// Begins the queued switch of a group, if it has one.
    fn activate<E: ProtocolExt>(&mut self, id: GroupId, groups: &Groups, shard: &Shard<E>) {
        if self.queued.remove(&id)
            && let Some(next) = next_era(id, groups, shard)
        {
            self.active.insert(id, Switch::new(next.clone(), shard.origin().node));
        }
    }

    /// Buffers a message of the next era, and drops the oldest ones beyond the limits.
    fn hold(&mut self, opened: Opened) {
        let mut bytes = codec::headers_bound(&opened.message);
        codec::for_each_body(&opened.message, |body| bytes += body.len());
        self.early_bytes += bytes;
        self.early.push_back((opened, bytes));
        while EARLY_MAX < self.early.len() || EARLY_BYTES_MAX < self.early_bytes {
            self.early_bytes -= self.early.pop_front().map_or(0, |(_, bytes)| bytes);
        }
    }
    /// Takes the buffered messages with this group id and era tag.
    fn release(&mut self, tagged: GroupId) -> Vec<Opened> {
        let (released, kept) = self.early.drain(..).partition(|(opened, _)| opened.group == tagged);
        self.early = kept;
        self.early_bytes = self.early.iter().map(|(_, bytes)| bytes).sum();
        released.into_iter().map(|(opened, _)| opened).collect()
    }
}

impl Switch {
    fn new(next: Arc<Group>, me: NodeId) -> Switch {
        let class = next.class.switch_deciders();
        let mut agreement = Agreement::new(me, class.members, class.switch_quorum(), class.switch_faulty());
        if class.counts_regions() {
            // A distant region learns of the stop slot late. If it is left behind, its clients lose the
            // replies to their last writes.
            agreement.extend_grace(next.waits().1 / 4);
        }
        let was_ready = next.handover.ready_for() == next.class.era.number;
        if was_ready {
            agreement.report(me, Stage::Ready);
        }
        Switch {
            ready: was_ready.then_some(Ticket::ZERO),
            begun: None,
            agreement,
            next,
            reported: (None, Instant::ZERO),
            votes: (0, Instant::ZERO),
            snapshot_at: Instant::ZERO,
            decisions: None,
            free_since: None,
            expiry: None,
            base: None,
            digest: None,
        }
    }
    fn era(&self) -> u32 {
        self.next.class.era.number
    }
    /// Whether the catalog has ended the switch, which proves that a quorum has entered the era.
    fn has_ended(&self) -> bool {
        !self.next.class.is_switching()
    }
    /// A replica logs that it is ready by creating an empty log under a special group id (`ready_marker`).
    /// This returns the record that drops that log, if it exists.
    fn unmark(&self) -> Option<Record> {
        self.ready.map(|_| Record::Drop { group: ready_marker(self.next.id, self.era()) })
    }
    /// The stop slot that the store has reached, if the next era follows it.
    fn stop_slot(&self) -> Option<Slot> {
        let state = self.next.handover.state();
        state.stop_slot.filter(|_| state.number + 1 == self.era())
    }
    fn request_snapshot(&mut self, now: Instant, slot: Slot, decided: &mut Vec<Decided>) -> bool {
        let is_due = self.snapshot_at <= now;
        if is_due {
            self.snapshot_at = now.after(SNAPSHOT_EVERY);
            decided.push(Decided::Digest { group: self.next.id, slot, keep: true });
        }
        is_due
    }
}

/// The group in the era that its replica is to enter next. One that has missed whole switches goes to the last that has ended.
fn next_era<'a, E: ProtocolExt>(id: GroupId, groups: &'a Groups, shard: &Shard<E>) -> Option<&'a Arc<Group>> {
    let (group, era) = (groups.all.get(&id)?, shard.replica(id)?.era.number);
    group.previous.iter().chain([group]).find(|group| era < group.class.era.number)
}

/// Whether a message is valid in one era only. Replies and comparisons concern the state, which outlives its
/// era.
pub fn has_era(message: &Message) -> bool {
    match message {
        Message::Forward(message) => {
            matches!(message, forward::Message::Batch { .. } | forward::Message::Refused { .. })
        }
        _ => true,
    }
}

fn report(group: GroupId, era: u32, stage: Stage, to: NodeSet) -> impl Iterator<Item = Outgoing> {
    let message = Message::from(forward::Message::Admin { body: stage.encode(era) });
    to.iter().map(move |to| Outgoing { to, group, message: message.clone() })
}

impl ReplicaAgent {
    /// The era in which this node talks to a group, as a replica or as a client.
    #[inline]
    fn era_of(&self, id: GroupId) -> u32 {
        if !self.switches.has_eras {
            return 0;
        }
        match (self.shard.replica(id), self.hosting.groups.all.get(&id)) {
            (Some(replica), _) => replica.era.number,
            (None, Some(group)) if group.is_member => group.earliest().class.era.number,
            (None, group) => group.map_or(0, |group| group.class.era.number),
        }
    }

    /// Tags the messages of a turn with the eras of their groups.
    #[inline]
    pub(super) fn tag_outgoing(&mut self) {
        if self.switches.has_eras {
            let mut outgoing = std::mem::take(&mut self.effects.outgoing);
            for sent in outgoing.iter_mut().filter(|sent| has_era(&sent.message)) {
                let era = self.era_of_leaving_client(sent).unwrap_or_else(|| self.era_of(sent.group));
                sent.group = tagged(sent.group, era);
            }
            self.effects.outgoing = outgoing;
        }
    }

    /// The era for a batch that this node sends as a client, if it is not a member of the next era. Such a
    /// node is a client of the next era, while its replica stays in the previous one.
    fn era_of_leaving_client(&self, sent: &Outgoing) -> Option<u32> {
        let Message::Forward(forward::Message::Batch { batch, .. }) = &sent.message else { return None };
        if batch.origin.node != client_position(self.shard.origin().node) {
            return None;
        }
        let group = self.hosting.groups.all.get(&sent.group)?;
        group.leaves_with_era().then_some(group.class.era.number)
    }

    /// Takes a message about a group other than group 1. Returns it without its era tag if it is for the
    /// current era.
    pub(super) fn sort_by_era(&mut self, now: Instant, mut opened: Opened) -> Option<Opened> {
        let id = untagged(opened.group);
        if let Message::Forward(forward::Message::Admin { body }) = &opened.message {
            let (era, stage) = Stage::decode(body.bytes()).filter(|_| !is_client(opened.from))?;
            self.receive_stage(now, id, opened.from, (era, stage));
            return None;
        }
        if !has_era(&opened.message) {
            return Some(opened);
        }
        let era = self.era_of(id);
        if opened.group == tagged(id, era) {
            opened.group = id;
            return Some(opened);
        }
        if opened.group == tagged(id, era + 1) && id != GROUP_ONE && !is_client(opened.from) {
            self.switches.hold(opened);
        }
        None
    }

    fn receive_stage(&mut self, now: Instant, id: GroupId, from: NodeId, (era, stage): (u32, Stage)) {
        let hosting = &self.hosting;
        let Some(replica) = self.shard.replica(id) else { return };
        let own = replica.era.number;
        if own < era {
            self.switches.activate(id, &hosting.groups, &self.shard);
            if let Some(switch) = self.switches.active.get_mut(&id).filter(|switch| switch.era() == era) {
                switch.agreement.report(from, stage);
            }
        } else if stage < Stage::Entered {
            self.effects.outgoing.extend(report(id, era, Stage::Entered, [from].into_iter().collect()));
        } else if own == era {
            self.shard.note_entered(now, id, from);
        }
    }

    /// Takes a digest from the store, which may be that of the start of an era.
    pub(super) fn take_digest(&mut self, now: Instant, digested: Digested) {
        match self.switches.active.get_mut(&digested.group) {
            Some(switch) if switch.base == Some(digested.slot) => switch.digest = Some(digested.digest),
            _ => self.shard.digested(now, digested),
        }
    }

    /// Advances each switch as far as possible. Must be called first in a turn, when no output of a core is
    /// waiting.
    #[inline]
    pub(super) fn advance_switches(&mut self, now: Instant, wall: Stamp) -> usize {
        let Switches { has_news, active, queued, .. } = &self.switches;
        if *has_news || !active.is_empty() || !queued.is_empty() { self.advance_active(now, wall) } else { 0 }
    }

    fn advance_active(&mut self, now: Instant, wall: Stamp) -> usize {
        let hosting = &self.hosting;
        let (groups, switches, shard) = (&hosting.groups, &mut self.switches, &mut self.shard);
        if std::mem::take(&mut switches.has_news) {
            shard.forget_dropped_eras();
            switches.active.retain(|id, switch| {
                let next = next_era(*id, groups, shard).filter(|next| next.class.era.number == switch.era());
                shard.log(switch.unmark().filter(|_| next.is_none()));
                next.map(|next| switch.next = next.clone()).is_some()
            });
            let is_queued =
                |id: &GroupId| !switches.active.contains_key(id) && next_era(*id, groups, shard).is_some();
            switches.queued = shard.replicas().map(|(id, _)| id).filter(is_queued).collect();
        }
        while switches.active.len() < ACTIVE_MAX
            && let Some(id) = switches.queued.first().copied()
        {
            switches.activate(id, groups, shard);
        }
        let mut count = 0;
        for id in self.switches.active.keys().copied().collect::<Vec<_>>() {
            let mut switch = self.switches.active.remove(&id).expect("it was just listed");
            // Never advance a switch and enter the new era in the same turn, because the old core's output
            // must be sent with the old era tag.
            match self.start_of_era(now, &switch) {
                Some(start) => {
                    self.enter_era(now, wall, &switch, start);
                    count += 1;
                }
                None => {
                    count += usize::from(self.advance_switch(now, &mut switch));
                    self.switches.active.insert(id, switch);
                }
            }
        }
        count
    }

    /// Takes the due steps of one switch: votes, makes the stop durable, reports the stage, and asks the
    /// store for the new era's first snapshot once the replica may leave. Returns whether it has done
    /// anything.
    fn advance_switch(&mut self, now: Instant, switch: &mut Switch) -> bool {
        let (id, me, stop_slot) = (switch.next.id, self.shard.origin().node, switch.stop_slot());
        let is_draining = stop_slot.is_none() && self.is_leaver_draining(now, switch);
        if is_draining && switch.next.leaves_with_era() {
            switch.reported.1 = now.after(REPORT_EVERY);
            return false;
        }
        let mut has_acted = match (switch.base, stop_slot) {
            (Some(base), _) => switch.request_snapshot(now, base, &mut self.effects.decided),
            (None, _) if switch.has_ended() => false,
            (None, Some(stop_slot)) => self.persist_stop(now, switch, stop_slot),
            (None, None) if switch.votes.1 <= now && !is_draining => {
                switch.votes = (switch.votes.0 + 1, now.after(VOTE_EVERY));
                self.shard.vote_for_era(now, id, switch.votes.0);
                true
            }
            (None, None) => false,
        };
        let (marker, was_marked) = (ready_marker(id, switch.era()), switch.ready.is_some());
        let stage = switch.agreement.advance(now, self.linked, || {
            let ticket = *switch.ready.get_or_insert_with(|| self.shard.log([empty_log(marker)]));
            self.shard.is_durable(ticket)
        });
        has_acted |= was_marked != switch.ready.is_some();
        if switch.reported.0 != Some(stage) || switch.reported.1 <= now {
            switch.reported = (Some(stage), now.after(REPORT_EVERY));
            let others = switch
                .next
                .class
                .switch_deciders()
                .members
                .and(self.linked)
                .without([me].into_iter().collect());
            self.effects.outgoing.extend(report(id, switch.era(), stage, others));
            has_acted = true;
        }
        // Do not leave before the catalog is durable, because a restart must find the era of each snapshot
        // and record in it.
        let is_logged = self.hosting.is_catalog_durable();
        if is_logged && !switch.next.leaves_with_era() && (switch.has_ended() || switch.agreement.may_leave())
        {
            switch.free_since.get_or_insert(now);
            if let Some(stop_slot) = stop_slot.filter(|_| switch.base.is_none()) {
                let base = switch.next.era_start(stop_slot).0;
                (switch.base, switch.snapshot_at) = (Some(base), Instant::ZERO);
                self.shard.end_era_before(id, base);
                has_acted |= switch.request_snapshot(now, base, &mut self.effects.decided);
            }
        }
        // A wait that has ended must not wake the thread again.
        let stop_wait = switch.free_since.map(|since| since.after(STOP_WAIT));
        switch.expiry =
            switch.agreement.grace_end().into_iter().chain(stop_wait).filter(|at| now < *at).min();
        has_acted
    }

    /// Whether stopping the log must still wait for a leaving member. No new core would take over that
    /// member's outstanding batches, so it reports its first stage only when it has none.
    fn is_leaver_draining(&self, now: Instant, switch: &mut Switch) -> bool {
        let (next, begun) = (&switch.next, *switch.begun.get_or_insert(now));
        let leaving = next.class.switch_deciders().members.without(next.class.members);
        now.since(begun) < next.waits().1 / 4
            && match next.leaves_with_era() {
                true => self.shard.replica(next.id).is_some_and(|replica| replica.waiting() != (0, 0)),
                false => !leaving.and(self.linked).without(switch.agreement.at(Stage::Open)).is_empty(),
            }
    }

    /// Makes sure that the replica would reach the stop slot again without its peers. Returns whether it has
    /// done anything.
    fn persist_stop(&mut self, now: Instant, switch: &mut Switch, stop_slot: Slot) -> bool {
        let (id, me) = (switch.next.id, self.shard.origin().node);
        let is_kept = match switch.decisions {
            _ if stop_slot <= switch.next.handover.saved() => true,
            Some(ticket) => self.shard.is_durable(ticket),
            None if self.shard.replica(id).is_some_and(|replica| replica.capabilities.logs_decisions()) => {
                switch.decisions = Some(self.shard.log_decisions(id));
                return true;
            }
            // After a restart this core would need a quorum to learn what is committed.
            None => return switch.request_snapshot(now, stop_slot, &mut self.effects.decided),
        };
        if is_kept {
            switch.agreement.report(me, Stage::Stopped);
        }
        false
    }

    /// `Some` once the new core can start. The inner value is the snapshot at the base of its era with its
    /// digest, or `None` to start without a state.
    fn start_of_era(&self, now: Instant, switch: &Switch) -> Option<Option<(Start, Digest)>> {
        let (next, free_since) = (&switch.next, switch.free_since?);
        if let Some(base) = switch.base {
            let digest = switch.digest.filter(|_| base <= next.handover.saved())?;
            return Some(Some((next.handover.take_start(base)?, digest)));
        }
        // Before a restart this replica may have reported that it had stopped, so it first applies everything
        // that its log shows as committed.
        let replica = self.shard.replica(next.id)?;
        let decided = if replica.capabilities.is_asynchronous() {
            replica.engine.last()
        } else {
            replica.engine.commit()
        };
        let has_replayed = switch.has_ended() || decided.0 <= next.store.applied.get();
        (has_replayed && switch.stop_slot().is_none() && STOP_WAIT <= now.since(free_since)).then_some(None)
    }

    fn enter_era(&mut self, now: Instant, wall: Stamp, switch: &Switch, start: Option<(Start, Digest)>) {
        let hosting = &self.hosting;
        let (next, id, era) = (&switch.next, switch.next.id, switch.era());
        let (engine, records) = hosting.replicas.start_era(next, now, start);
        self.shard.follow_store(id, next.handover.state(), next.store.settled.get());
        self.shard.replace_core(id, (engine, records), (next.class.members, next.admitted_memory_max()));
        self.shard.log(switch.unmark());
        self.shard.set_era(id, era, next.handover.state());
        next.handover.set_core_era(era);
        if let Some(progress) = self.progress.get_mut(&id) {
            progress.restart();
            self.applying.insert(id);
        }
        if next_era(id, &hosting.groups, &self.shard).is_some() {
            self.switches.queued.insert(id);
        }
        self.shard.wake(now, id);
        let others =
            next.class.members.and(self.linked).without([self.shard.origin().node].into_iter().collect());
        self.effects.outgoing.extend(report(id, era, Stage::Entered, others));
        switch.agreement.at(Stage::Entered).iter().for_each(|peer| self.shard.note_entered(now, id, peer));
        for opened in self.switches.release(tagged(id, era)) {
            self.receive(now, wall, opened);
        }
    }
}

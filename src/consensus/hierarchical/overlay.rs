//! [`Representative`]: runs the *overlay* core, which is the region's replica of the PBFT group among the regions. It runs on the region's Raft leader, and uses the regional log as its disk.
//!
//! A *ticket* is the sequence number of one of the overlay's records, which is durable once the region has
//! committed it. A *value* is the entry that PBFT proposes for a slot.
//!
//! A deposed leader may not know that it was deposed. It can commit nothing more, so all that it still sends
//! rests on records that its successor has. To the other regions these are late messages from before a
//! restart.
//!
//! Every node replays the committed records as they arrive, in the form that PBFT's recovery uses. A new
//! leader waits until its whole log is committed, and then recovers the overlay core from a copy of that
//! replay and from its own snapshot. The new leader may lack a state that its predecessor had fetched. It
//! then keeps the low watermark and all votes above it, and fetches the state as any lagging replica does
//! (`pbft::recover::takeover`).
//!
//! A message for a region goes to the node that last sent a message for that region. A status goes to all
//! nodes of the region, so new representatives find each other. A leader that is not connected to a quorum of
//! regions hands over to a node that is.
//!
//! In the overlay, a region has the id of its lowest node, and a signature by any of its nodes counts for
//! that id (`Keyring::with_delegates`). One Byzantine node makes its region faulty anyway, so a shared key
//! would add nothing. A node drops Raft messages from other regions.

use super::entries::Item;
use super::journal::Journal;
use super::{Hierarchical, Job};
use crate::pbft::{self, Pbft, ViewTimeout};
use crate::{Commit, DiskRead, Fault, FaultKind, Fetch, Fetched, Input, Outbox, Protocol, Send, Target};
use quorate_core::base::canary::{self, Canary};
use quorate_core::base::{
    Instant, JobId, NodeId, NodeSet, Slot, SortedMap, SortedSet, Stamp, Term, Ticket, View,
};
use quorate_core::wire::pbft::{Message, Note};
use quorate_core::wire::{self, Batch, Entry, Record};
use std::collections::VecDeque;

/// The messages that may wait for a regional commit. Further ones are dropped, and the overlay repeats what still matters.
const HELD_MAX: usize = 4096;

/// The overlay's request for values from its log.
#[derive(Clone, Copy)]
pub(super) struct ValueRead {
    job: JobId,
    from: Slot,
    count: usize,
    bytes: usize,
}

/// What the representative remembers of the batches of one request stream.
#[derive(Default)]
struct Submitted {
    /// The incarnation and the sequence number of the newest batch.
    newest: (u64, u64),
    /// The earliest time at which a batch of this stream may be sent to all regions.
    broadcast_at: Instant,
}

/// The overlay's view-change timeout, which every node derives from the regional log. Overload causes
/// elections too, so a timeout that was reset for each new representative would never grow long enough.
pub(super) struct Backoff {
    timeout: ViewTimeout,
    /// The newest view, and whether it has begun.
    view: (View, bool),
    delivered: Slot,
    /// The end of the regional log at startup. The durations of the views up to there are unknown.
    replayed: Slot,
}

impl Backoff {
    pub fn new(now: Instant, options: &pbft::Options, replayed: Slot) -> Backoff {
        let timeout = ViewTimeout::new(now, options.request_timeout, options.request_timeout_max);
        Backoff { timeout, view: (View::ZERO, true), delivered: Slot::ZERO, replayed }
    }

    /// Updates the timeout from the views in the journal and the store's progress. A new view number counts
    /// as a failed view, and an executed slot as a success.
    pub fn follow(&mut self, now: Instant, journal: &Journal, delivered: Slot) {
        let has_executed = std::mem::replace(&mut self.delivered, delivered) < delivered;
        let (before, view) = (self.view, self.view.max(journal.view()));
        self.view = view;
        match before {
            (_, true) if has_executed => self.timeout.succeed(now),
            (_, true) => self.timeout.rest(now),
            _ => (),
        }
        if before < view && self.replayed < journal.view_position() {
            if before.0.number() < view.0.number() {
                self.timeout.fail(now);
            }
            if view.1 {
                self.timeout.begin(now);
            }
        }
    }
}

pub(super) struct Representative {
    pub core: Pbft,
    /// The regional term in which this node leads.
    pub term: Term,
    /// The overlay core's own outbox. Its tickets number the overlay's records.
    out: Outbox,
    /// Regional entries that Raft has not accepted yet, and those that it has not committed. An overlay
    /// ticket becomes durable when its entry is committed. The overlay's window bounds both queues.
    unproposed: VecDeque<(Batch, Option<Ticket>)>,
    uncommitted: VecDeque<(Slot, Ticket)>,
    durable: Ticket,
    /// Messages that wait until their ticket is durable. Invariant: the tickets never decrease.
    held: VecDeque<(Ticket, Send)>,
    /// The newest record of a view, committed or not.
    view: Option<Note>,
    /// Inputs that wait for the core's next `settle`: digests and the results of reads.
    answers: Vec<Input<Message>>,
    /// The checkpoints whose digest the core waits for.
    wanted_digests: SortedSet<Slot>,
    /// For each region, the node that last sent a message for it.
    pub peers: Vec<Option<NodeId>>,
    /// By submitting node and request stream.
    submitted: SortedMap<(NodeId, u8), Submitted>,
}

impl Representative {
    pub fn deadline(&self) -> Option<Instant> {
        if self.answers.is_empty() { self.core.deadline() } else { Some(Instant::ZERO) }
    }
    pub fn is_quiescent(&self) -> bool {
        self.core.is_quiescent()
            && self.unproposed.is_empty()
            && self.held.is_empty()
            && self.answers.is_empty()
    }
    pub fn check(&self) {
        self.core.check();
        assert!(self.held.len() <= HELD_MAX && self.held.iter().is_sorted_by_key(|(ticket, _)| *ticket));
        assert!(self.durable <= self.out.last_ticket());
    }
    fn step(&mut self, now: Instant, input: Input<Message>) {
        self.core.step(now, input, &mut self.out);
    }
    /// Queues an item for the regional log. Raft notifies the node `waiting` at once when the item is
    /// committed.
    fn append(&mut self, item: Item, waiting: NodeId) {
        self.unproposed.extend(item.encode(waiting).map(|batch| (batch, None)));
    }

    /// Queues the core's records for the regional log.
    fn append_records(&mut self) {
        for record in std::mem::take(&mut self.out.records) {
            match &record {
                Record::Pbft { note: note @ Note::View { .. }, .. } => self.view = Some(note.clone()),
                // The record of a long-lived view would prevent compaction of the regional log after it, so
                // it is written again.
                &Record::Compaction { group, .. } => {
                    if let Some(note) = self.view.clone() {
                        self.append(Item::of_record(Record::Pbft { group, note }), NodeId::default());
                    }
                }
                _ => (),
            }
            self.append(Item::of_record(record), NodeId::default());
        }
        if let Some((_, ticket)) = self.unproposed.back_mut() {
            *ticket = Some(self.out.last_ticket());
        }
    }

    /// Tells the core which records the region has committed, given that its log is committed up to `position`.
    fn note_committed(&mut self, now: Instant, position: Slot) {
        let count = self.uncommitted.iter().take_while(|(slot, _)| *slot <= position).count();
        if let Some((_, ticket)) = self.uncommitted.drain(..count).next_back() {
            self.durable = ticket;
        }
        if 0 < count {
            self.step(now, Input::Durable { ticket: self.durable });
        }
    }
}

impl Hierarchical {
    /// Recovers the overlay on a leader whose whole log is committed, as after a restart.
    pub(super) fn take_over(&mut self, now: Instant, out: &mut Outbox) {
        let term = self.raft.term();
        let is_ready = self.raft.leader() == Some(self.me)
            && (self.journal.position == self.raft.last() || canary::on(Canary::RegionSpeaksBeforeReplay));
        if self.representative.is_some() || !is_ready || self.failed_term == Some(term) {
            return;
        }
        if self.must_record_base() {
            return self.record_base(now, out);
        }
        let (replay, committed) =
            (self.journal.replay.clone(), self.journal.last_consecutive(self.delivery.delivered));
        let Ok(mut core) = Pbft::take_over(
            self.overlay_setup(),
            now,
            self.snapshot,
            replay,
            committed,
            self.backoff.timeout.clone(),
        ) else {
            // Only a Byzantine predecessor writes such a log, and the region is faulty then.
            self.failed_term = Some(term);
            return out.fault(self.me, FaultKind::Malformed);
        };
        self.requests
            .sessions()
            .for_each(|(origin, last)| core.recall_settled_at(origin, last, self.delivery.delivered));
        self.proofs.iter().for_each(|known| core.recall(&known.proof));
        core.set_log_space(self.log_space);
        let mut own = Outbox::default();
        own.enter(self.group);
        self.representative = Some(Box::new(Representative {
            core,
            term,
            out: own,
            unproposed: VecDeque::new(),
            uncommitted: VecDeque::new(),
            durable: Ticket::ZERO,
            held: VecDeque::new(),
            view: self.journal.view_note(),
            answers: Vec::new(),
            wanted_digests: SortedSet::new(),
            peers: vec![None; self.layout.regions.len()],
            submitted: SortedMap::new(),
        }));
        self.step_overlay(now, Input::Clock { clock: self.clock });
        self.step_overlay(now, Input::Applied { slot: self.delivery.applied });
        if let Some(linked) = self.linked {
            self.step_overlay(now, Input::Links { linked: self.layout.members_among(linked) });
        }
        // This makes the core send a status, which also tells the other regions who represents this one.
        for region in self.layout.others() {
            self.step_overlay(now, Input::Lost { peer: self.layout.member(region) });
        }
        self.requests.must_resend = true;
    }

    fn overlay_setup(&self) -> pbft::Setup {
        pbft::Setup {
            cluster: self.cluster,
            group: self.group,
            me: self.layout.member(self.layout.own),
            members: self.layout.members_among(NodeSet(u64::MAX)),
            start_epoch: pbft::StartEpoch { epoch: self.era.epoch, ..Default::default() },
            state: Default::default(),
            boot: self.boot,
            options: self.options.overlay.clone(),
            keys: self.keys.clone(),
        }
    }

    /// Drops the overlay core with all that the region has not committed, as a crash would.
    pub(super) fn step_down(&mut self) {
        self.representative = None;
        self.jobs.retain(|_, job| !matches!(job, Job::Values(_)));
    }

    pub(super) fn step_overlay(&mut self, now: Instant, input: Input<Message>) {
        if let Some(representative) = &mut self.representative {
            representative.step(now, input);
        }
    }

    /// Handles a message from a node of another region. Any node of a region may send on its behalf.
    pub(super) fn receive_overlay(
        &mut self,
        now: Instant,
        (from, region): (NodeId, usize),
        message: Message,
        out: &mut Outbox,
    ) {
        if !self.may_receive(&message) {
            return;
        }
        let member = self.layout.member(region);
        match &mut self.representative {
            Some(representative) => {
                let previous = representative.peers[region].replace(from);
                representative.step(now, Input::Receive { from: member, message });
                if previous.is_some_and(|previous| previous != from) {
                    representative.step(now, Input::Lost { peer: member });
                }
            }
            // Wake a region that has no leader, because it would otherwise put off its election while it is
            // idle.
            None if self.raft.leader().is_none() => self.step_region(now, Input::Wake, out),
            None => (),
        }
    }

    /// Submits a batch from this region to the overlay. Like a PBFT client, it sends the batch to the primary
    /// first, and to all members on a retry.
    pub(super) fn submit(&mut self, now: Instant, batch: Batch) {
        if self.lacks_state() {
            return;
        }
        let Some(representative) = &mut self.representative else { return };
        let (me, primary) = (self.layout.member(self.layout.own), representative.core.leader());
        let submitted = representative.submitted.entry((batch.origin.node, batch.origin.lane)).or_default();
        let number = (batch.origin.boot, batch.sequence);
        // One batch is enough to start the other regions' view-change timers.
        let is_broadcast = (number <= submitted.newest || primary.is_none()) && submitted.broadcast_at <= now;
        submitted.newest = submitted.newest.max(number);
        if is_broadcast {
            submitted.broadcast_at = now.after(self.options.retry_after / 2);
        }
        representative.step(now, Input::Request { from: me, batch: batch.clone() });
        let to = if is_broadcast { Some(Target::Others) } else { primary.map(Target::One) };
        if let Some(to) = to.filter(|_| primary != Some(me)) {
            representative.out.send(to, Message::Request { batch });
        }
    }

    /// Runs the overlay core's `settle`, and passes its output to the regional log and the node. Returns
    /// whether the regional log has grown.
    pub(super) fn settle_overlay(&mut self, now: Instant, out: &mut Outbox) -> bool {
        let Some(mut representative) = self.representative.take() else { return false };
        let it = &mut *representative;
        it.note_committed(now, self.journal.position);
        self.answer_digests(it);
        std::mem::take(&mut it.answers).into_iter().for_each(|input| it.step(now, input));
        it.core.settle(now, &mut it.out);
        it.append_records();
        self.append_commits(it);
        self.answer_digests(it);
        self.pass_on(it, out);
        self.release(it, out);
        let has_grown = self.propose_entries(now, it, out);
        self.representative = Some(representative);
        has_grown
    }

    /// Queues the core's commits for the regional log. Every node, this one too, delivers them from there.
    fn append_commits(&self, it: &mut Representative) {
        for Commit { entry, .. } in std::mem::take(&mut it.out.commits) {
            let snapshot = it.out.digests.iter().any(|digest| digest.slot == entry.slot && digest.keep);
            let origins = [Some(entry.origin.node), self.journal.origin_at(entry.slot)];
            let waiting = origins.into_iter().flatten().find(|node| self.layout.local().contains(*node));
            it.append(Item::of_commit(self.group, entry, snapshot), waiting.unwrap_or_default());
        }
        it.wanted_digests.extend(it.out.digests.drain(..).map(|digest| digest.slot));
    }

    /// Answers the overlay's digest requests. Every node computes the digest of every checkpoint, so the
    /// result may exist before it is requested.
    fn answer_digests(&self, it: &mut Representative) {
        it.wanted_digests.retain(|&slot| {
            let known = self.delivery.digest(slot);
            it.answers.extend(known.map(|digest| Input::Digested { slot, digest }));
            known.is_none()
        });
    }

    /// Passes the overlay core's remaining output to the node's outbox.
    fn pass_on(&mut self, it: &mut Representative, out: &mut Outbox) {
        for DiskRead { job, fetch, .. } in std::mem::take(&mut it.out.ships) {
            let Fetch::Entries { from, count, bytes } = fetch else {
                unreachable!("the overlay gets no requests for snapshots")
            };
            let read = ValueRead { job, from, count, bytes };
            let first = self.journal.value(from).and_then(|value| value.body_at);
            match first.filter(|position| self.raft.log().get(*position).is_none()) {
                Some(position) => self.fetch_bodies(position, Job::Values(read), out),
                None => it.answers.push(self.values(read, &[])),
            }
        }
        for Fault { peer, kind, .. } in it.out.faults.drain(..) {
            let node = match self.layout.region_of(peer) {
                Some(region) if region == self.layout.own => Some(self.me),
                region => region.and_then(|region| it.peers[region]),
            };
            out.fault(node.unwrap_or(peer), kind);
        }
        out.installs.append(&mut it.out.installs);
        it.out
            .fault_proofs
            .drain(..)
            .filter_map(|found| self.keep_proof(found))
            .for_each(|new| out.report_proof(new));
        it.out.refuse.clear();
        it.out.reads.clear();
    }

    pub(super) fn answer_read(&mut self, read: ValueRead, found: Fetched) {
        let fetched = if let Fetched::Entries(entries) = found { entries } else { Vec::new() };
        let answer = self.values(read, &fetched);
        self.representative.as_mut().expect("its jobs end with it").answers.push(answer);
    }

    /// The consecutive values whose bodies are in memory or in `fetched`.
    fn values(&self, read: ValueRead, fetched: &[Entry]) -> Input<Message> {
        let slots = (read.from.0..).map(Slot).take(read.count);
        let (mut entries, mut bytes) = (Vec::new(), 0);
        for entry in slots.map_while(|slot| self.with_body(self.journal.value(slot)?, fetched)) {
            bytes += entry.body.len();
            if read.bytes < bytes && !entries.is_empty() {
                break;
            }
            entries.push(entry);
        }
        let found = if entries.is_empty() { Fetched::Gone } else { Fetched::Entries(entries) };
        Input::Fetched { job: read.job, found }
    }

    /// Sends the messages whose records the region has committed. Every message is held until the region has
    /// committed all records before it, whether or not the core has asked for that.
    fn release(&self, it: &mut Representative, out: &mut Outbox) {
        let ticket =
            if canary::on(Canary::RegionSendsBeforeCommit) { Ticket::ZERO } else { it.out.last_ticket() };
        it.held.extend(it.out.sends.drain(..).map(|send| (ticket, send)));
        let count = it.held.iter().take_while(|(ticket, _)| *ticket <= it.durable).count();
        for (_, Send { to, message, .. }) in it.held.drain(..count) {
            // A status goes to every node, so that two new representatives always find each other.
            let is_status = matches!(message, wire::Message::Pbft(Message::Status(_) | Message::Idle { .. }));
            let is_addressed =
                |region: &usize| to == Target::Others || to == Target::One(self.layout.member(*region));
            for region in self.layout.others().filter(is_addressed) {
                match it.peers[region].filter(|_| !is_status) {
                    Some(node) => out.send(Target::One(node), message.clone()),
                    None => self.layout.regions[region]
                        .iter()
                        .for_each(|node| out.send(Target::One(node), message.clone())),
                }
            }
        }
        it.held.truncate(HELD_MAX);
    }

    /// Appends the queued entries to the regional log until Raft refuses, as it does while it hands
    /// leadership over. Returns whether the log has grown.
    fn propose_entries(&mut self, now: Instant, it: &mut Representative, out: &mut Outbox) -> bool {
        let before = self.raft.last();
        while let Some((batch, ticket)) = it.unproposed.pop_front() {
            let last = self.raft.last();
            self.step_region(now, Input::Propose { batch: batch.clone(), clock: Stamp::ZERO }, out);
            if self.raft.last() == last {
                it.unproposed.push_front((batch, ticket));
                break;
            }
            it.uncommitted.extend(ticket.map(|ticket| (last.next(), ticket)));
        }
        before < self.raft.last()
    }
}

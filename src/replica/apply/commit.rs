//! Applies committed entries, answers reads, and routes the replies.

use super::Observable;
use super::expiry::Read;
use super::hosted::Hosted;
use super::replies::GroupReplies;
use super::shared::Shared;
use bytes::Bytes;
use quorate_core::base::{Instant, Origin, Stamp, level, place};
use quorate_core::limits::is_client;
use quorate_core::machine::{Admission, Applier, Replies};
use quorate_core::wire::compaction::Marker;
use quorate_core::wire::forward::STALE_READ_LANE;
use quorate_core::wire::hop::{Answer, Decided, Failure};
use quorate_core::wire::members::VoterSet;
use quorate_core::wire::{Entry, EntryKind};
use quorate_resp::Op;
use quorate_resp::batch::{FLAG_OVERTAKES, Frames};
use quorate_resp::command::Group;
use quorate_resp::coordination;
use quorate_store::BatchKind;
use std::borrow::BorrowMut;

/// The most memory that is reserved for replies in advance.
const REPLIES_HINT_MAX: usize = 256 << 10;

/// The most reads that one read passes. The front ends keep fewer connections apart.
const OVERTAKEN_MAX: usize = 256;

/// The fields of a [`Decided::Commit`].
pub(super) struct Committed {
    pub entry: Entry,
    pub at: Instant,
    pub is_answered: bool,
}

fn has_search(batch: &[u8]) -> bool {
    Frames::new(batch).filter_map(|frame| frame.command()).any(|command| command.op.group() == Group::Search)
}

/// The reply sender, updated to the applier's epoch.
fn sender<'a, M: Observable>(
    sender: &'a mut Option<GroupReplies>,
    applier: &Applier<M>,
) -> Option<&'a mut GroupReplies> {
    let sender = sender.as_mut()?;
    sender.follow(applier.sessions().members());
    Some(sender)
}

impl<M: Observable, S: BorrowMut<Applier<M>>> Hosted<M, S> {
    /// Processes input from the replica while there is space for answers. Returns the number of items.
    pub(super) fn take_decided(
        &mut self,
        shared: &mut Shared,
        quantum: usize,
        clock: &dyn Fn() -> Instant,
    ) -> usize {
        let before = shared.spent.decided;
        while shared.spent.decided - before < quantum
            && shared.may_apply()
            && shared.may_answer(self.id)
            && self.working.is_none()
            && !self.snapshots.blocks_entries()
            && !self.comparing.blocks_entries()
            // Beyond its own level this build would diverge, so the node stops (`failure`).
            && self.applier().level() <= level::NEWEST
        {
            if let Some((slot, with_snapshot)) = self.digests.requested {
                if !self.begin_requested_digest(shared, slot, with_snapshot) {
                    break;
                }
                shared.spent.decided += 1;
                continue;
            }
            if let Some(held) = self.held.take() {
                if self.applier().applied().next() < held.entry.slot || !self.prefetch_entry(shared, &held) {
                    self.held = Some(held);
                    break;
                }
                shared.spent.decided += 1;
                shared.tracking(self.id, held.entry.slot, |shared| self.apply_held(shared, held, clock));
                if self.held.is_some() {
                    shared.spent.decided -= usize::from(self.searching.wait.is_some());
                    break;
                }
                continue;
            }
            match self.next_decided(shared) {
                Some(Decided::Commit { mut entry, at, is_answered, .. }) => {
                    shared.review(self.id, &mut entry);
                    self.held = Some(Committed { entry, at, is_answered });
                }
                Some(Decided::Again { .. }) if self.is_fenced() => shared.spent.decided += 1,
                Some(ask @ Decided::Ask { .. }) => {
                    let Some(ask) = self.prefetch_fast_read(shared, ask) else { break };
                    shared.spent.decided += 1;
                    if !self.take_fast_read(shared, ask) {
                        break;
                    }
                }
                Some(Decided::Again { origin, sequence, .. }) => {
                    shared.spent.decided += 1;
                    let applier: &Applier<M> = self.state.borrow();
                    if let Some(sender) = sender(&mut self.replies, applier) {
                        sender.again(origin, sequence, applier.sessions().reply(origin, sequence));
                    }
                }
                Some(Decided::Digest { slot, keep, .. }) => self.digests.requested = Some((slot, keep)),
                Some(Decided::Read { id, slot, allows_stale, body, .. }) => {
                    shared.spent.decided += 1;
                    self.take_read(shared, Read::new(shared, slot, id, body, allows_stale));
                }
                None => break,
            }
        }
        shared.spent.decided - before
    }

    #[inline]
    fn take_read(&mut self, shared: &mut Shared, mut read: Read) {
        if read.slot <= self.applier().applied()
            && self.waiting.is_empty()
            && self.is_log_time_recent(&mut read)
            && self.prefetch_read(shared, read.id, &read.body)
            && self.prepare_read(shared, read.id, &read.body)
        {
            self.read(shared, read.id, &read.body);
        } else {
            self.waiting.push_back(read);
        }
    }

    /// Applies the entry, or keeps holding it while its searches are not ready.
    #[inline]
    fn apply_held(&mut self, shared: &mut Shared, held: Committed, clock: &dyn Fn() -> Instant) {
        if !self.prepare_entry(shared, &held) {
            self.held = Some(held);
            return;
        }
        shared.spent.body_bytes += held.entry.body.len();
        let before = self.applier().timestamp();
        self.held = self.commit(shared, held, clock);
        if self.held.is_some() {
            return;
        }
        self.end_entry_prefetch();
        if self.applier().machine().has_work() {
            self.working = Some(before);
        } else {
            self.end_entry(shared, before);
        }
    }

    /// The applied entry and its work are complete. `before` is the log time before it.
    #[inline]
    pub(super) fn end_entry(&mut self, shared: &mut Shared, before: Stamp) {
        self.forward_events(shared);
        if self.comparing.next <= self.applier().timestamp() {
            self.log_time_passed(shared, before);
        }
    }

    /// Applies an entry, unless a restored snapshot already covers it. Returns one that must wait for a damaged value.
    fn commit(
        &mut self,
        shared: &mut Shared,
        committed: Committed,
        clock: &dyn Fn() -> Instant,
    ) -> Option<Committed> {
        let Committed { entry, at, is_answered } = &committed;
        let applier: &mut Applier<M> = self.state.borrow_mut();
        place::enter_slot(applier.group(), entry.slot);
        if entry.slot <= applier.applied() {
            return None;
        }
        let is_own = entry.origin == shared.own;
        // Both are read before applying, because the last entry of an epoch still belongs to that epoch.
        let voters = applier.sessions().members().now().map(|(_, members)| members.voter_set());
        let sender = sender(&mut self.replies, applier);
        // A member's low watermark rises with its own log while it still waits for the others' digests. So only a client's counts.
        let is_answered = *is_answered && is_client(entry.origin.node);
        let is_remote = !is_own && !is_answered && sender.is_some_and(|s| s.is_owed(entry.origin.node));
        let mut replies = (is_own || is_remote).then(|| {
            let (bytes, commands) = self.replies_hint;
            Replies { bytes: Vec::with_capacity(bytes), ends: Vec::with_capacity(commands), spent: 0 }
        });
        let Some(admission) = self.attempt_entry(entry, replies.as_mut()) else { return Some(committed) };
        let applier: &Applier<M> = self.state.borrow();
        shared.offer_catalog(self.id, applier.machine());
        let made = clock();
        shared.latency.saturating_record(made.since(*at).as_nanos() as u64);
        self.snapshots
            .count_entry(entry.body.len(), entry.body.bytes().first() == Some(&coordination::OPCODE));
        self.counts.count_entry(admission);
        self.comparing.count_entry(entry);
        if let Some(budget) = &shared.backup_budget {
            self.record_for_backup(entry, budget);
        }
        self.capture_at_marker(entry.body.bytes(), true);
        if let Some(marker) =
            Marker::of(entry.origin, entry.sequence).filter(|_| admission == Admission::Applied)
        {
            self.note_marker(shared, marker, (entry.origin, entry.sequence));
        }
        shared.totals.entries += 1;
        if is_own && admission == Admission::Stale {
            let own =
                self.applier().sessions().lanes().filter(|(origin, _)| origin.node == entry.origin.node);
            shared.superseded_by = own.map(|(origin, _)| origin.boot).chain(shared.superseded_by).max();
        }
        if let Some(replies) = replies
            && admission == Admission::Applied
            && entry.kind == EntryKind::Batch
        {
            self.send_replies(shared, entry, replies, (made, voters));
        }
        None
    }

    #[inline]
    fn send_replies(
        &mut self,
        shared: &mut Shared,
        entry: &Entry,
        replies: Replies,
        (made, voices): (Instant, Option<VoterSet>),
    ) {
        let (Replies { bytes, ends, spent }, is_own) = (replies, entry.origin == shared.own);
        shared.spent.reply_bytes += spent;
        self.replies_hint = (bytes.len().min(REPLIES_HINT_MAX), ends.len());
        let (sequence, replies) = (entry.sequence, Bytes::from(bytes));
        if self.is_fenced() {
            if is_own {
                shared.answer(self.id, Answer::WriteFailed { sequence, why: Failure::Indeterminate });
            }
        } else if is_own {
            // A front end that sees a reply must already know which blocked clients the entry has woken.
            self.forward_events(shared);
            let voices = self.sole_voter().or(voices);
            shared.answer(self.id, Answer::Write { sequence, replies, ends, made, voices });
        } else if let Some(sender) = &mut self.replies {
            if let Some(tally) = &mut shared.native_tally
                && sender.counts(entry.origin, sequence)
            {
                tally.count(self.id, entry.body.bytes(), &replies, &ends);
            }
            sender.replied(entry.origin, sequence, entry.body.bytes(), replies);
        }
    }

    /// `None` if the batch has met a damaged value, or the state is known to be wrong.
    fn query(&mut self, shared: &mut Shared, batch: &[u8]) -> Option<Replies> {
        let mut replies = Replies::default();
        let has_run = self.attempt_read(batch, &mut replies);
        self.counts.reads += 1;
        shared.totals.reads += 1;
        shared.spent.reply_bytes += replies.spent;
        (has_run && !self.is_fenced()).then_some(replies)
    }

    fn read(&mut self, shared: &mut Shared, id: u64, batch: &[u8]) {
        if self.prefetches.has_failed(id) {
            return shared.answer(self.id, Answer::ReadFailed { id, why: Failure::Repairing });
        }
        let replies = self.query(shared, batch);
        self.prefetches.end_read(id);
        let Some(Replies { bytes, ends, .. }) = replies else {
            return shared.answer(self.id, Answer::ReadFailed { id, why: Failure::Repairing });
        };
        self.capture_at_marker(batch, false);
        shared.answer(self.id, Answer::Read { id, replies: bytes.into(), ends });
    }

    /// Returns false if the read has to wait for its searches.
    fn take_fast_read(&mut self, shared: &mut Shared, ask: Decided) -> bool {
        let Decided::Ask { origin, id, body, .. } = &ask else { return true };
        let is_ready = self.prepare(shared, body, BatchKind::Entry { has_replies: true });
        if is_ready {
            self.read_unordered(shared, *origin, *id, body);
            self.prefetches.end_fast_read();
        } else {
            self.searching.fast_read = Some(ask);
        }
        is_ready
    }

    /// Answers a native client's fast read from the current state, which holds only committed entries.
    fn read_unordered(&mut self, shared: &mut Shared, origin: Origin, id: u64, batch: &[u8]) {
        let sender = sender::<M>(&mut self.replies, self.state.borrow());
        if !sender.is_some_and(|sender| sender.may_ask(origin.node, shared.now)) {
            return;
        }
        if origin.lane != STALE_READ_LANE
            && self.keyspace().is_some_and(|keyspace| keyspace.meets_deadline(batch, shared.clock))
        {
            return self.replies.iter_mut().for_each(|sender| sender.abstain(origin, id));
        }
        if let Some(replies) = self.query(shared, batch)
            && let Some(sender) = &mut self.replies
        {
            if let Some(tally) = &mut shared.native_tally
                && sender.counts(origin, id)
            {
                tally.count(self.id, batch, &replies.bytes, &replies.ends);
            }
            sender.answered(origin, id, replies);
        }
    }

    /// Answers the waiting reads whose slot is applied.
    pub(super) fn answer_waiting(&mut self, shared: &mut Shared) -> usize {
        let (mut count, applied) = (0, self.applier().applied());
        while !self.waiting.is_empty() && self.working.is_none() && shared.may_answer(self.id) {
            let Some(mut read) = self.waiting.pop_front_if(|read| read.slot <= applied) else { break };
            if !self.is_log_time_recent(&mut read) {
                if self.await_marker(shared, &read) {
                    self.waiting.push_front(read);
                    count += self.overtake_cold_reads(shared);
                    break;
                }
                self.prefetches.end_read(read.id);
                shared.answer(self.id, Answer::ReadFailed { id: read.id, why: Failure::NoLeader });
                count += 1;
                continue;
            }
            if !self.prefetch_read(shared, read.id, &read.body) {
                self.waiting.push_front(read);
                self.prefetch_waiting(shared);
                count += self.overtake_cold_reads(shared);
                break;
            }
            count += 1;
            let before = shared.spent.reply_bytes;
            if !self.prepare_read(shared, read.id, &read.body) {
                self.waiting.push_front(read);
                let waiting = self.waiting.len();
                // A step of a search takes the whole budget of a turn.
                let step = std::mem::replace(&mut shared.spent.reply_bytes, before) - before;
                self.overtake_searches(shared);
                shared.spent.reply_bytes += step;
                count -= usize::from(self.searching.wait.is_some() && self.waiting.len() == waiting);
                break;
            }
            self.read(shared, read.id, &read.body);
        }
        count
    }

    /// The id and commands of the waiting read at this position, unless it needs a newer log time.
    fn recent_read(&mut self, at: usize) -> Option<(u64, Bytes)> {
        let mut read = self.waiting[at].clone();
        self.is_log_time_recent(&mut read).then(|| {
            self.waiting[at] = read.clone();
            (read.id, read.body)
        })
    }

    /// Answers the reads of other connections whose values are in memory. Returns their number.
    fn overtake_cold_reads(&mut self, shared: &mut Shared) -> usize {
        let (mut at, before) = (1, self.waiting.len());
        while at <= OVERTAKEN_MAX
            && shared.may_answer(self.id)
            && let Some(Read { slot, id, body, .. }) = self.waiting.get(at).cloned()
        {
            let may_overtake = || {
                Frames::new(&body)
                    .all(|frame| frame.flags & FLAG_OVERTAKES != 0 || frame.opcode == Op::Scope as u8)
            };
            if slot <= self.applier().applied()
                && !self.prefetches.is_waiting(id)
                && may_overtake()
                && !has_search(&body)
                && self.recent_read(at).is_some()
                && self.prefetch_read(shared, id, &body)
            {
                self.waiting.remove(at);
                self.read(shared, id, &body);
            } else {
                at += 1;
            }
        }
        before - self.waiting.len()
    }

    /// Answers the reads that wait only for searches, and gives one of the next searches a step. No front end
    /// puts a read into a later batch than an unanswered search of its connection.
    fn overtake_searches(&mut self, shared: &mut Shared) {
        let (mut at, mut searches) = (1, [0; BatchKind::READS_MAX - 1]);
        let mut count = 0;
        while shared.may_answer(self.id)
            && let Some(Read { body, .. }) =
                self.waiting.get(at).filter(|read| read.slot <= self.applier().applied())
        {
            if has_search(body) {
                if let Some(search) = searches.get_mut(count) {
                    (*search, count) = (at, count + 1);
                }
                at += 1;
            } else {
                let Some((id, body)) = self.recent_read(at) else { break };
                if !self.prefetch_read(shared, id, &body) {
                    break;
                }
                self.waiting.remove(at);
                self.read(shared, id, &body);
            }
        }
        if 0 < count && shared.may_answer(self.id) {
            self.searching.turn = (self.searching.turn + 1) % count;
            let at = searches[self.searching.turn];
            if let Some((id, body)) = self.recent_read(at)
                && self.prepare_read(shared, id, &body)
            {
                self.waiting.remove(at);
                self.read(shared, id, &body);
            }
        }
    }
}

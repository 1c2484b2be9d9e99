//! Applies committed entries, answers reads, and routes the replies.
//!
//! An entry is *held* until it can be applied. A batch's *origin* is the front end or native client that
//! submitted it. A *fast read* is a native client's read that each replica answers without ordering it. A
//! replica is *fenced* while its state is known to be wrong, and then sends no replies. A *marker* is a batch
//! without effect on the data, for which some task waits.

use super::HostedMachine;
use super::expiry::Read;
use super::hosted::Hosted;
use super::shared::Shared;
use crate::groups::answers;
use bytes::Bytes;
use quorate_core::base::{Instant, Origin, Stamp, level, place};
use quorate_core::machine::{Admission, Replies};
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

/// The most memory that is reserved for replies in advance.
const REPLIES_HINT_MAX: usize = 256 << 10;

/// The most reads that one read may overtake. The front ends track fewer connections than this.
const OVERTAKEN_MAX: usize = 256;

/// The fields of a [`Decided::Commit`].
pub(super) struct Committed {
    pub entry: Entry,
    /// When the replica learned that the entry is committed.
    pub at: Instant,
    /// Whether the entry's origin has reported that it no longer waits for the replies.
    pub is_answered: bool,
}

fn has_search(batch: &[u8]) -> bool {
    Frames::new(batch).filter_map(|frame| frame.command()).any(|command| command.op.group() == Group::Search)
}

impl<M: HostedMachine> Hosted<M> {
    /// Processes at most `quantum` inputs from the replica, while there is space for answers. Returns their number.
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
            && self.accepts_input()
        {
            let may_continue = if let Some((slot, with_snapshot)) = self.digests.requested {
                let has_begun = self.begin_requested_digest(shared, slot, with_snapshot);
                shared.spent.decided += usize::from(has_begun);
                has_begun
            } else if let Some(held) = self.held.take() {
                self.take_entry(shared, held, clock)
            } else {
                self.take_next(shared)
            };
            if !may_continue {
                break;
            }
        }
        shared.spent.decided - before
    }

    #[inline]
    fn accepts_input(&self) -> bool {
        self.working.is_none()
            && !self.snapshots.blocks_entries()
            && !self.comparing.blocks_entries()
            // This build would diverge above its newest feature level, so the node stops instead (see
            // `failure`).
            && self.applier().level() <= level::NEWEST
    }

    /// Applies the entry. Returns false if it has to wait, and is held again.
    #[inline]
    fn take_entry(&mut self, shared: &mut Shared, held: Committed, clock: &dyn Fn() -> Instant) -> bool {
        let follows_gap = self.applier().applied().next() < held.entry.slot;
        if follows_gap || !self.prefetch_entry(shared, &held) {
            self.held = Some(held);
            return false;
        }
        shared.tracking(self.id, held.entry.slot, |shared| self.apply_held(shared, held, clock));
        let is_applied = self.held.is_none();
        // A step of a search counts as work, but waiting for the disk or for an index does not.
        let has_worked = is_applied || self.searching.wait.is_none();
        shared.spent.decided += usize::from(has_worked);
        is_applied
    }

    /// Takes the group's next input. Returns false if there is none, or if it has to wait.
    #[inline]
    fn take_next(&mut self, shared: &mut Shared) -> bool {
        let Some(next) = self.next_decided(shared) else { return false };
        match next {
            Decided::Commit { mut entry, at, is_answered, .. } => {
                shared.review(self.id, &mut entry);
                self.held = Some(Committed { entry, at, is_answered });
            }
            Decided::Read { id, slot, allows_stale, body, .. } => {
                shared.spent.decided += 1;
                self.take_read(shared, Read::new(shared, slot, id, body, allows_stale));
            }
            Decided::Ask { .. } => {
                let Some(ask) = self.prefetch_fast_read(shared, next) else { return false };
                shared.spent.decided += 1;
                return self.take_fast_read(shared, ask);
            }
            Decided::Again { origin, sequence, .. } => {
                shared.spent.decided += 1;
                self.resend_reply(origin, sequence);
            }
            Decided::Digest { slot, keep, .. } => self.digests.requested = Some((slot, keep)),
        }
        true
    }

    /// Answers a native client's retry of an applied batch.
    fn resend_reply(&mut self, origin: Origin, sequence: u64) {
        if !self.is_fenced() {
            self.follow_members();
            self.replies.again(origin, sequence, self.store.applier().sessions().reply(origin, sequence));
        }
    }

    /// Makes the next replies carry the epoch of the applied state.
    #[inline]
    fn follow_members(&mut self) {
        self.replies.follow(self.store.applier().sessions().members());
    }

    #[inline]
    fn take_read(&mut self, shared: &mut Shared, mut read: Read) {
        let is_next = read.slot <= self.applier().applied() && self.waiting.is_empty();
        if is_next
            && self.is_log_time_recent(&mut read)
            && self.prefetch_read(shared, read.id, &read.body)
            && self.prepare_read(shared, read.id, &read.body)
        {
            self.read(shared, &read);
        } else {
            self.waiting.push_back(read);
        }
    }

    /// Applies the entry, or keeps holding it while its searches are not ready.
    #[inline]
    fn apply_held(&mut self, shared: &mut Shared, held: Committed, clock: &dyn Fn() -> Instant) {
        if !(self.exporting.is_empty() || self.step_at_marker(shared, &held.entry))
            || !self.prepare_entry(shared, &held)
        {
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

    /// Called when an entry and its deferred work are complete. `before` is the log time before the entry.
    #[inline]
    pub(super) fn end_entry(&mut self, shared: &mut Shared, before: Stamp) {
        self.forward_events(shared);
        if self.comparing.next <= self.applier().timestamp() {
            self.log_time_passed(shared, before);
        }
    }

    /// Applies an entry, unless a restored snapshot already covers it. Returns the entry if it must wait for
    /// a damaged value to be repaired.
    fn commit(
        &mut self,
        shared: &mut Shared,
        committed: Committed,
        clock: &dyn Fn() -> Instant,
    ) -> Option<Committed> {
        let Committed { entry, at, is_answered } = &committed;
        place::enter_slot(self.id, entry.slot);
        if entry.slot <= self.applier().applied() {
            return None;
        }
        // Both precede applying, because the last entry of an epoch still belongs to that epoch.
        let voters = self.applier().sessions().members().now().map(|(_, members)| members.voter_set());
        self.follow_members();

        let is_own = entry.origin == shared.own;
        let is_owed = is_own || self.owes_replies(entry.origin, *is_answered);
        let is_question = entry.body.bytes().ends_with(answers::SUFFIX);
        let mut replies = (is_owed || is_question).then(|| self.empty_replies());
        let Some(admission) = self.attempt_entry(entry, replies.as_mut()) else { return Some(committed) };
        shared.offer_catalog(self.id, self.keyspace());
        let made = clock();
        shared.timings.applied(made.since(*at).as_nanos() as u64, is_own.then_some(entry.body.bytes()));
        self.note_entry(shared, entry, admission);

        let has_run_commands = admission == Admission::Applied && entry.kind == EntryKind::Batch;
        if has_run_commands && let Some(replies) = replies {
            shared.spent.reply_bytes += replies.spent;
            self.replies_hint = (replies.bytes.len().min(REPLIES_HINT_MAX), replies.ends.len());
            if is_question {
                self.note_question(entry, &replies, is_own);
            }
            if is_own {
                self.answer_own(shared, entry.sequence, replies, made, voters);
            } else if is_owed {
                self.answer_remote(shared, entry, replies);
            }
        }
        None
    }

    /// Buffers of the size that the previous replies needed.
    #[inline]
    fn empty_replies(&self) -> Replies {
        let (bytes, commands) = self.replies_hint;
        Replies { bytes: Vec::with_capacity(bytes), ends: Vec::with_capacity(commands), spent: 0 }
    }

    /// Passes an applied entry to the counters and the backup, and handles it if it is a marker.
    #[inline]
    fn note_entry(&mut self, shared: &mut Shared, entry: &Entry, admission: Admission) {
        let is_coordination = entry.body.bytes().first() == Some(&coordination::OPCODE);
        self.snapshots.count_entry(entry.body.len(), is_coordination);
        self.counts.count_entry(admission);
        self.comparing.count_entry(entry);
        shared.totals.entries += 1;
        if let Some(budget) = &shared.backup_budget {
            self.record_for_backup(entry, budget);
        }
        self.capture_at_marker(entry.body.bytes(), Some(entry.origin.node));
        if entry.body.bytes().first() == Some(&quorate_store::routing::IMPORT) {
            self.note_import();
        }
        if admission == Admission::Applied
            && let Some(marker) = Marker::of(entry.origin, entry.sequence)
        {
            self.note_marker(shared, marker, (entry.origin, entry.sequence));
        }
        if admission == Admission::Stale && entry.origin == shared.own {
            self.note_later_incarnation(shared);
        }
    }

    /// One of this node's batches was rejected as stale, so the log holds batches of a later incarnation of
    /// the node. Records the newest, which makes the node stop.
    #[cold]
    fn note_later_incarnation(&self, shared: &mut Shared) {
        let origins = self.applier().sessions().lanes().map(|(origin, _)| origin);
        let newest = origins.filter(|origin| origin.node == shared.own.node).map(|origin| origin.boot).max();
        shared.superseded_by = shared.superseded_by.max(newest);
    }

    /// Passes the replies to one of this node's batches to its front end.
    #[inline]
    fn answer_own(
        &mut self,
        shared: &mut Shared,
        sequence: u64,
        Replies { bytes, ends, .. }: Replies,
        made: Instant,
        voters: Option<VoterSet>,
    ) {
        if self.is_fenced() {
            return shared.answer(self.id, Answer::WriteFailed { sequence, why: Failure::Indeterminate });
        }
        // A front end that sees a reply must already know which blocked clients the entry has woken.
        self.forward_events(shared);
        let voices = self.sole_voter().or(voters);
        shared.answer(self.id, Answer::Write { sequence, replies: bytes.into(), ends, made, voices });
    }

    /// Queues the replies to a batch of another node or of a native client.
    fn answer_remote(&mut self, shared: &mut Shared, entry: &Entry, replies: Replies) {
        if self.is_fenced() {
            return;
        }
        let batch = entry.body.bytes();
        if self.replies.counts(entry.origin, entry.sequence) {
            shared.native_tally.count(self.id, batch, &replies.bytes, &replies.ends);
        }
        self.replies.replied(entry.origin, entry.sequence, batch, replies.bytes.into());
    }

    /// Runs a read batch. Returns `None` if it hit a damaged value or the replica is fenced.
    fn query(&mut self, shared: &mut Shared, batch: &[u8]) -> Option<Replies> {
        let mut replies = Replies::default();
        let has_run = self.attempt_read(batch, &mut replies);
        self.counts.reads += 1;
        shared.totals.reads += 1;
        shared.spent.reply_bytes += replies.spent;
        (has_run && !self.is_fenced()).then_some(replies)
    }

    fn read(&mut self, shared: &mut Shared, read: &Read) {
        let (id, batch) = (read.id, &read.body[..]);
        shared.timings.answered(batch, read.arrived);
        if self.prefetches.has_failed(id) {
            return shared.answer(self.id, Answer::ReadFailed { id, why: Failure::Repairing });
        }
        let replies = self.query(shared, batch);
        self.prefetches.end_read(id);
        let Some(Replies { bytes, ends, .. }) = replies else {
            return shared.answer(self.id, Answer::ReadFailed { id, why: Failure::Repairing });
        };
        self.capture_at_marker(batch, None);
        shared.answer(self.id, Answer::Read { id, replies: bytes.into(), ends });
    }

    fn read_waiting(&mut self, shared: &mut Shared, at: usize) {
        if let Some(read) = self.waiting.remove(at) {
            self.read(shared, &read);
        }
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
        self.follow_members();
        if !self.replies.may_ask(origin.node, shared.now) {
            return;
        }
        let allows_stale = origin.lane == STALE_READ_LANE;
        if !allows_stale && self.applier().machine().meets_deadline(batch, shared.clock) {
            return self.replies.abstain(origin, id);
        }
        let Some(replies) = self.query(shared, batch) else { return };
        if self.replies.counts(origin, id) {
            shared.native_tally.count(self.id, batch, &replies.bytes, &replies.ends);
        }
        self.replies.answered(origin, id, replies);
    }

    /// Answers the waiting reads whose slot is applied. Returns how much work that was.
    pub(super) fn answer_waiting(&mut self, shared: &mut Shared) -> usize {
        let applied = self.applier().applied();
        let mut count = 0;
        while !self.waiting.is_empty() && self.working.is_none() && shared.may_answer(self.id) {
            let Some(mut read) = self.waiting.pop_front_if(|read| read.slot <= applied) else { break };
            if !self.is_log_time_recent(&mut read) {
                if self.await_marker(shared, &read) {
                    self.waiting.push_front(read);
                    return count + self.overtake_cold_reads(shared);
                }
                self.prefetches.end_read(read.id);
                shared.answer(self.id, Answer::ReadFailed { id: read.id, why: Failure::NoLeader });
                count += 1;
                continue;
            }
            if !self.prefetch_read(shared, read.id, &read.body) {
                self.waiting.push_front(read);
                self.prefetch_waiting(shared);
                return count + self.overtake_cold_reads(shared);
            }
            let spent_before = shared.spent.reply_bytes;
            if !self.prepare_read(shared, read.id, &read.body) {
                self.waiting.push_front(read);
                return count + self.answer_behind_search(shared, spent_before);
            }
            self.read(shared, &read);
            count += 1;
        }
        count
    }

    /// Serves the reads behind a search that has just had a step. Returns 0 if the search waits and no read was answered, and else 1.
    fn answer_behind_search(&mut self, shared: &mut Shared, spent_before: usize) -> usize {
        let waiting_before = self.waiting.len();
        // The step takes the whole budget of a turn, so it is charged after the others have run.
        let step_bytes = shared.spent.reply_bytes - spent_before;
        shared.spent.reply_bytes = spent_before;
        self.overtake_searches(shared);
        shared.spent.reply_bytes += step_bytes;
        let has_answered = self.waiting.len() != waiting_before;
        usize::from(has_answered || self.searching.wait.is_none())
    }

    /// The id and commands of the waiting read at this position, unless it needs a newer log time.
    fn recent_read(&mut self, at: usize) -> Option<(u64, Bytes)> {
        let mut read = self.waiting[at].clone();
        self.is_log_time_recent(&mut read).then(|| {
            self.waiting[at] = read.clone();
            (read.id, read.body)
        })
    }

    /// While the first read waits, answers the reads of other connections whose values are in memory. Returns
    /// how many.
    fn overtake_cold_reads(&mut self, shared: &mut Shared) -> usize {
        let before = self.waiting.len();
        let mut at = 1;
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
                self.read_waiting(shared, at);
            } else {
                at += 1;
            }
        }
        before - self.waiting.len()
    }

    /// Answers the reads that wait only for searches, and gives one of the next searches a step. No front end
    /// puts a read into a later batch than an unanswered search of its connection.
    fn overtake_searches(&mut self, shared: &mut Shared) {
        let mut searches = [0; BatchKind::READS_MAX - 1];
        let mut count = 0;
        let mut at = 1;
        while shared.may_answer(self.id)
            && let Some(Read { body, .. }) =
                self.waiting.get(at).filter(|read| read.slot <= self.applier().applied())
        {
            if has_search(body) {
                if let Some(search) = searches.get_mut(count) {
                    *search = at;
                    count += 1;
                }
                at += 1;
            } else {
                let Some((id, body)) = self.recent_read(at) else { break };
                if !self.prefetch_read(shared, id, &body) {
                    break;
                }
                self.read_waiting(shared, at);
            }
        }
        if 0 < count && shared.may_answer(self.id) {
            self.searching.turn = (self.searching.turn + 1) % count;
            let at = searches[self.searching.turn];
            if let Some((id, body)) = self.recent_read(at)
                && self.prepare_read(shared, id, &body)
            {
                self.read_waiting(shared, at);
            }
        }
    }
}

//! Applies committed entries, answers reads, and routes the replies.

use super::{ApplyAgent, Observable, ReplySender};
use quorate_core::base::{Instant, Origin, level, place};
use quorate_core::limits::is_client;
use quorate_core::machine::{Admission, Applier, Replies};
use quorate_core::wire::hop::{Answer, Decided};
use quorate_core::wire::{Entry, EntryKind};
use std::borrow::BorrowMut;

/// The most entries and reads per turn.
const DECIDED_PER_TURN: usize = 64;
/// A turn ends after this many bytes of entry bodies.
const BODY_BYTES_PER_TURN: usize = 256 << 10;
/// A turn ends after this many bytes of replies, because producing them delays every other agent on the thread.
const REPLY_BYTES_PER_TURN: usize = 2 << 20;
/// The most memory that is reserved for replies in advance.
const REPLIES_HINT_MAX: usize = 256 << 10;

/// The fields of a [`Decided::Commit`].
pub(super) struct Committed {
    entry: Entry,
    at: Instant,
    is_answered: bool,
}

/// The reply sender, updated to the applier's epoch.
fn sender<'a, M: Observable>(
    sender: &'a mut Option<ReplySender>,
    applier: &Applier<M>,
) -> Option<&'a mut ReplySender> {
    let sender = sender.as_mut()?;
    sender.heed(applier.sessions().members());
    Some(sender)
}

impl<M: Observable, S: BorrowMut<Applier<M>>> ApplyAgent<M, S> {
    /// Processes input from the replica while there is space for answers. Returns the number of items and the bytes of their bodies.
    pub(super) fn take_decided(&mut self, clock: &dyn Fn() -> Instant) -> (usize, usize) {
        let (mut count, mut bytes) = (0, 0);
        while count < DECIDED_PER_TURN
            && bytes < BODY_BYTES_PER_TURN
            && self.may_answer()
            && !self.snapshots.blocks_entries()
            // Beyond its own level this build would diverge, so the node stops (`failure`).
            && self.applier().level() <= level::NEWEST
        {
            if let Some((slot, with_snapshot)) = self.digests.requested {
                if !self.begin_requested_digest(slot, with_snapshot) {
                    break;
                }
                count += 1;
                continue;
            }
            if let Some(held) = self.held.take() {
                if self.applier().applied().next() < held.entry.slot {
                    self.held = Some(held);
                    break;
                }
                bytes += held.entry.body.len();
                self.commit(held, clock);
                count += 1;
                continue;
            }
            match self.ports.decided.pop() {
                Some(Decided::Commit { entry, at, is_answered, .. }) => {
                    self.held = Some(Committed { entry, at, is_answered });
                }
                Some(Decided::Ask { origin, id, body, .. }) => {
                    count += 1;
                    self.read_unordered(origin, id, &body);
                }
                Some(Decided::Again { origin, sequence, .. }) => {
                    count += 1;
                    let applier: &Applier<M> = self.state.borrow();
                    if let Some(sender) = sender(&mut self.ports.vouching, applier) {
                        sender.again(origin, sequence, applier.sessions().reply(origin, sequence));
                    }
                }
                Some(Decided::Digest { slot, keep, .. }) => self.digests.requested = Some((slot, keep)),
                Some(Decided::Read { id, slot, body, .. }) => {
                    count += 1;
                    if slot <= self.applier().applied() && self.waiting.is_empty() {
                        self.read(id, &body);
                    } else {
                        self.waiting.push_back((slot, id, body));
                    }
                }
                None => break,
            }
        }
        (count, bytes)
    }

    /// Applies an entry, unless a restored snapshot already covers it.
    fn commit(&mut self, Committed { entry, at, is_answered }: Committed, clock: &dyn Fn() -> Instant) {
        let applier: &mut Applier<M> = self.state.borrow_mut();
        place::enter_slot(applier.group(), entry.slot);
        if entry.slot <= applier.applied() {
            return;
        }
        let is_own = entry.origin == self.own;
        // Both are read before applying, because the last entry of an epoch still belongs to that epoch.
        let voices = applier.sessions().members().now().map(|(_, members)| members.voices());
        let sender = sender(&mut self.ports.vouching, applier);
        // A member's low watermark rises with its own log while it still waits for the others' digests. So only a client's counts.
        let is_answered = is_answered && is_client(entry.origin.node);
        let is_remote = !is_own && !is_answered && sender.is_some_and(|s| s.is_owed(entry.origin.node));
        let mut replies = (is_own || is_remote).then(|| {
            let (bytes, commands) = self.replies_hint;
            Replies { bytes: Vec::with_capacity(bytes), ends: Vec::with_capacity(commands), spent: 0 }
        });
        let admission = applier.apply(&entry, replies.as_mut());
        let made = clock();
        self.latency.saturating_record(made.since(at).as_nanos() as u64);
        self.snapshots.count_entry(entry.body.len());
        self.counts.count_entry(admission);
        self.is_superseded |= is_own && admission == Admission::Stale;
        let has_replies = admission == Admission::Applied && entry.kind == EntryKind::Batch;
        let Some(Replies { bytes, ends, spent }) = replies.filter(|_| has_replies) else { return };
        self.reply_bytes += spent;
        self.replies_hint = (bytes.len().min(REPLIES_HINT_MAX), ends.len());
        let (sequence, replies) = (entry.sequence, bytes.into());
        if is_own {
            self.answer(Answer::Write { sequence, replies, ends, made, voices });
        } else if let Some(sender) = &mut self.ports.vouching {
            sender.replied(entry.origin, sequence, replies);
        }
    }

    fn query(&mut self, batch: &[u8]) -> Replies {
        let mut replies = Replies::default();
        self.applier_mut().query(batch, &mut replies);
        self.counts.reads += 1;
        self.reply_bytes += replies.spent;
        replies
    }

    fn read(&mut self, id: u64, batch: &[u8]) {
        let Replies { bytes, ends, .. } = self.query(batch);
        self.answer(Answer::Read { id, replies: bytes.into(), ends });
    }

    /// Answers a native client's fast read from the current state, which holds only committed entries.
    fn read_unordered(&mut self, origin: Origin, id: u64, batch: &[u8]) {
        let sender = sender::<M>(&mut self.ports.vouching, self.state.borrow());
        if !sender.is_some_and(|sender| sender.may_ask(origin.node, self.now)) {
            return;
        }
        let replies = self.query(batch);
        if let Some(sender) = &mut self.ports.vouching {
            sender.answered(origin, id, replies);
        }
    }

    /// Answers the waiting reads whose slot is applied.
    pub(super) fn answer_waiting(&mut self) -> usize {
        let (mut count, applied) = (0, self.applier().applied());
        while self.may_answer() {
            let is_ready = self.waiting.front().is_some_and(|(slot, ..)| *slot <= applied);
            let Some((_, id, body)) = is_ready.then(|| self.waiting.pop_front()).flatten() else { break };
            self.read(id, &body);
            count += 1;
        }
        count
    }

    /// Whether the turn's budget and the ring allow another answer.
    fn may_answer(&mut self) -> bool {
        self.reply_bytes < REPLY_BYTES_PER_TURN && 0 < self.ports.answers.room()
    }
}

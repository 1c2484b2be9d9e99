//! Lets a Paxos learner that is behind fetch chosen values from a peer that has them, or a snapshot if that
//! peer has compacted them.
//!
//! Every message carries its sender's commit index, so a replica notices that it is behind. It asks one peer,
//! the *source*, for one window at a time, and for the next when the previous one is on its disk. The source
//! keeps no timer; the learner repeats a request that times out.
//!
//! The source keeps the log above a snapshot that it is sending, until the log has grown by that snapshot's
//! size or by 16 MiB, whichever is more.

use super::replica::{Peer, Replica};
use crate::raft::Mark;
use crate::{FaultKind, Fetch, Fetched, LogSpace, Outbox};
use quorate_core::base::{Body, Instant, JobId, NodeId, NodeSet, Slot, Stamp};
use quorate_core::limits::CHUNK_WINDOW_BYTES_FIRST;
use quorate_core::wire::Entry;
use quorate_core::wire::members::Members;
use quorate_core::wire::paxos::{Ballot, Kind};
use std::hash::{Hash, Hasher};

/// After this many timeouts without progress, a learner prefers another peer.
const TIMEOUTS_MAX: u32 = 2;
/// Like `TIMEOUTS_MAX`, during a snapshot transfer. It is higher because another peer would have to start the
/// transfer again.
const SNAPSHOT_TIMEOUTS_MAX: u32 = 8;

/// The learner's side.
#[derive(Clone, Debug, Default)]
pub(super) struct CatchUp {
    /// The peer that is asked, from the first request until the learner has caught up with it.
    source: Option<NodeId>,
    /// The id of the newest request.
    id: u64,
    /// When to send or repeat a request. It is set while a peer is known to be ahead.
    due: Option<Instant>,
    /// The commit index when the wait for a first request began.
    stuck_at: Slot,
    /// The number of timeouts since the source last brought progress.
    timeouts: u32,
    /// The peers that did not answer.
    failed: NodeSet,
    /// The snapshot that is being received from the source.
    staging: Option<Staging>,
}

#[derive(Clone, Copy, Debug)]
struct Staging {
    /// The snapshot's last slot, with its term and timestamp.
    mark: Mark,
    total: u64,
    /// The node has received all bytes below this offset.
    next: u64,
}

/// The source's state for one peer that is fetching from it.
#[derive(Clone, Debug)]
pub(super) struct Serving {
    /// The id of the peer's newest request.
    id: u64,
    /// What to send next; `None` when the window has ended.
    cursor: Option<Cursor>,
    /// The disk read under way, and the cursor that it was for.
    job: Option<(JobId, Cursor)>,
    /// The size of a window of snapshot chunks. It doubles while each window takes less than an election
    /// timeout, and halves otherwise.
    chunk_window: usize,
    /// The messages and bytes that are left in the window.
    messages: usize,
    bytes: usize,
    /// `(slot, limit)`: the peer needs the log above `slot`. The log keeps it until `Learner::grown`, the
    /// bytes chosen so far, exceeds `limit`.
    needs: Option<(Slot, u64)>,
    /// When the peer last sent a request.
    asked: Instant,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Cursor {
    Entries(Slot),
    /// A snapshot's slot, or `None` for the newest snapshot, and an offset in it.
    Snapshot(Option<Slot>, u64),
}

impl CatchUp {
    pub fn deadline(&self) -> Option<Instant> {
        self.due
    }
    pub fn is_installing(&self) -> bool {
        self.staging.is_some()
    }
    /// Resumes the transfer at offset `next`, because the node has lost the chunks from there on.
    pub fn rewind(&mut self, slot: Slot, next: u64) {
        if let Some(staging) = self.staging.as_mut().filter(|staging| staging.mark.slot == slot) {
            staging.next = staging.next.min(next);
        }
    }
    pub fn hash_state(&self, to: &mut impl Hasher) {
        (self.source, self.due.is_some(), self.staging.map(|it| (it.mark.slot, it.next))).hash(to);
    }
}

impl Serving {
    /// Whether the peer, which has this commit index, is still fetching a snapshot.
    pub fn is_snapshot(&self, peer_commit: Slot) -> bool {
        self.needs.is_some_and(|(slot, _)| peer_commit < slot)
    }
}

/// The learner's side.
impl Replica {
    fn is_ahead(&self, id: NodeId) -> bool {
        self.is_linked(id) && self.peer(id).is_some_and(|peer| Some(self.commit()) < peer.commit)
    }
    fn ahead(&self) -> impl Iterator<Item = &Peer> {
        self.peers.iter().filter(|peer| Some(self.commit()) < peer.commit && self.is_linked(peer.id))
    }
    /// Whether a peer that answers has a higher commit index.
    pub(super) fn can_catch_up(&self) -> bool {
        self.ahead().any(|peer| !self.catch_up.failed.contains(peer.id))
    }
    /// Requests missing values, from `settle`. Unless `has_gap`, it first waits a heartbeat interval, because
    /// the missing messages are usually in flight.
    pub(super) fn request_missing(&mut self, has_gap: bool, out: &mut Outbox) {
        let (now, commit) = (self.now, self.commit());
        self.catch_up.staging.take_if(|staging| staging.mark.slot <= commit);
        let is_staging = self.catch_up.staging.is_some();
        if self.catch_up.source.is_some_and(|source| !is_staging && !self.is_ahead(source)) {
            (self.catch_up.source, self.catch_up.due) = (None, None);
        }
        if self.catch_up.source.is_none() && self.ahead().next().is_none() {
            self.catch_up.due = None;
            return;
        }
        let state = &mut self.catch_up;
        if state.source.is_none() && (state.due.is_none() || state.stuck_at < commit) {
            (state.due, state.stuck_at) = (Some(now.after(self.options.heartbeat)), commit);
        }
        if state.due.is_some_and(|due| due <= now) || (has_gap && state.source.is_none()) {
            self.choose_source();
            self.request_window(out);
        }
    }
    pub(super) fn stop_catching_up(&mut self) {
        self.catch_up = CatchUp { id: self.catch_up.id, ..CatchUp::default() };
    }
    /// Counts a timeout of the source, and keeps the source unless it has failed too often. Otherwise picks
    /// the peer that is furthest ahead, preferring those that have not failed.
    fn choose_source(&mut self) {
        let state = &mut self.catch_up;
        if let Some(source) = state.source {
            state.timeouts += u32::from(state.staging.is_none_or(|staging| staging.next < staging.total));
            if state.timeouts < if state.staging.is_some() { SNAPSHOT_TIMEOUTS_MAX } else { TIMEOUTS_MAX } {
                return;
            }
            if !state.failed.insert(source) {
                state.failed = NodeSet::from_iter([source]);
            }
            self.peer_mut(source).into_iter().for_each(|peer| peer.commit = None);
        }
        let best = self.ahead().max_by_key(|peer| (!self.catch_up.failed.contains(peer.id), peer.commit));
        (self.catch_up.source, self.catch_up.timeouts) = (best.map(|peer| peer.id), 0);
        (self.catch_up.staging, self.catch_up.due) = (None, None);
    }
    fn request_window(&mut self, out: &mut Outbox) {
        let Some(source) = self.catch_up.source else { return };
        self.catch_up.id += 1;
        self.catch_up.due = Some(self.now.after(self.options.election_max));
        let (snapshot, offset) = self.catch_up.staging.map_or((Slot::ZERO, 0), |it| (it.mark.slot, it.next));
        // While the node installs a complete snapshot, the request only makes the source keep the log above
        // it.
        let is_whole = self.catch_up.staging.is_some_and(|staging| staging.next == staging.total);
        if self.log_space != LogSpace::None {
            let from = if is_whole { Slot::ZERO } else { self.commit().next() };
            let kind = Kind::Fetch { id: self.catch_up.id, from, snapshot, offset };
            self.reply(source, Ballot::ZERO, kind, out);
        }
    }
    /// Records that a part of a window has arrived, and requests the next window after its last part. `ends`
    /// is the request's id in that last part, and zero in the others.
    fn note_part(&mut self, from: NodeId, ends: u64, is_progress: bool, out: &mut Outbox) {
        if self.catch_up.source != Some(from) {
            return;
        }
        if is_progress {
            (self.catch_up.timeouts, self.catch_up.failed) = (0, NodeSet::default());
            self.catch_up.due = Some(self.now.after(self.options.election_max));
        }
        if ends == self.catch_up.id && self.is_ahead(from) {
            self.request_window(out);
        }
    }

    /// Handles the messages of this file and `Status`, and ignores all others.
    pub(super) fn receive_shared(&mut self, from: NodeId, kind: Kind, out: &mut Outbox) {
        match kind {
            Kind::Status { wants_reply: true } => self.send_status(from, false, out),
            Kind::Fetch { from: Slot::ZERO, .. } => {
                let now = self.now;
                self.serving(from).into_iter().for_each(|serving| serving.asked = now);
            }
            Kind::Fetch { id, from: slot, snapshot, offset } => {
                let cursor = match snapshot {
                    Slot::ZERO => Cursor::Entries(slot),
                    snapshot => Cursor::Snapshot(Some(snapshot), offset),
                };
                self.on_fetch(from, id, cursor, out);
            }
            Kind::Decided { ends, entries } => {
                let before = self.commit();
                entries.into_iter().for_each(|entry| self.learn(entry, out));
                self.note_part(from, ends, before < self.commit(), out);
            }
            Kind::Chunk { ends, slot, term, stamp, offset, total, body } => {
                let staging = Staging { mark: Mark { slot, term, stamp }, total, next: offset };
                if total < offset + body.len() as u64 || body.is_empty() {
                    out.fault(from, FaultKind::BadPiece { offset, expected: total });
                } else if self.catch_up.source == Some(from) && self.commit() < slot {
                    let is_progress = self.stage(staging, body, out);
                    self.note_part(from, ends, is_progress, out);
                }
            }
            _ => (),
        }
    }
    /// Commits a chosen value from a peer. It is written to the log unless the acceptor already holds that
    /// value.
    fn learn(&mut self, entry: Entry, out: &mut Outbox) {
        if entry.slot == self.commit().next() {
            if self.acceptor.accepted(entry.slot).is_none_or(|(_, own)| *own != entry) {
                self.accept(Ballot::CHOSEN, entry, out);
            }
            self.commit_next(out);
        }
    }
    /// Passes a chunk to the node for installation if it is the next one, and returns whether it was.
    fn stage(&mut self, chunk: Staging, body: Body, out: &mut Outbox) -> bool {
        let Staging { mark, total, next: offset } = chunk;
        let staging = &mut self.catch_up.staging;
        if offset == 0 && staging.is_none_or(|staging| (staging.mark, staging.total) != (mark, total)) {
            *staging = Some(chunk);
        }
        let fits = |it: &&mut Staging| (it.mark, it.total, it.next) == (mark, total, offset);
        let Some(staging) = staging.as_mut().filter(fits) else { return false };
        staging.next += body.len() as u64;
        out.install(mark.slot, mark.term, mark.stamp, offset, total, body);
        true
    }
    /// Continues from a peer's snapshot, which is durable and has become the store's state. Values above it
    /// stay, because they may be chosen.
    pub(super) fn installed(&mut self, slot: Slot, stamp: Stamp, members: &Body, out: &mut Outbox) {
        self.stop_catching_up();
        if self.commit() < slot {
            self.acceptor.forget_through(slot);
            self.learner.skip_through(slot);
            let epoch = self.roles.current().epoch;
            Members::decode(members.bytes()).into_iter().for_each(|state| self.roles.install(state));
            // A later epoch supersedes the pending change of members. In the same epoch the change stays,
            // because the proposer still has its request in the queue.
            if epoch < self.roles.current().epoch {
                self.change = None;
            }
            self.log_compaction(out);
        }
        if self.learner.delivered() < slot {
            self.learner.restart_at(slot, stamp);
        }
        self.learner.note_applied(slot);
        self.recorded = self.recorded.max(slot);
    }
}

/// The source's side.
impl Replica {
    /// Begins to send a peer one window of values or snapshot chunks from `cursor` on.
    fn on_fetch(&mut self, from: NodeId, id: u64, cursor: Cursor, out: &mut Outbox) {
        if matches!(cursor, Cursor::Entries(slot) if self.commit() < slot) {
            return self.send_status(from, false, out);
        }
        let (now, timeout) = (self.now, self.options.election_min);
        let earlier = self.serving(from).filter(|_| matches!(cursor, Cursor::Snapshot(..)));
        let fitted = earlier.map_or(0, |it| {
            if now.since(it.asked) < timeout { it.chunk_window * 2 } else { it.chunk_window / 2 }
        });
        let chunk_window =
            fitted.max(CHUNK_WINDOW_BYTES_FIRST as usize).min(self.options.chunk_window_bytes_max as usize);
        let bytes = match cursor {
            Cursor::Entries(_) => self.options.window_bytes_max / 2,
            Cursor::Snapshot(..) => chunk_window,
        };
        let (messages, asked) = (self.options.window_appends_max, self.now);
        let Some(peer) = self.peer_mut(from) else { return };
        let (job, mut needs) = peer.serving.as_ref().map_or((None, None), |old| (old.job, old.needs));
        if let (Cursor::Entries(slot), Some((above, _))) = (cursor, &mut needs) {
            *above = slot.prev();
        }
        peer.serving = Some(Box::new(Serving {
            id,
            cursor: Some(cursor),
            job,
            chunk_window,
            messages,
            bytes,
            needs,
            asked,
        }));
        self.serve(from, out);
    }
    fn serving(&mut self, id: NodeId) -> Option<&mut Serving> {
        self.peer_mut(id)?.serving.as_deref_mut()
    }
    /// Sends from memory until the window ends or a read from disk is needed.
    fn serve(&mut self, to: NodeId, out: &mut Outbox) {
        while let Some(cursor) = self.serving(to).filter(|it| it.job.is_none()).and_then(|it| it.cursor) {
            let (base, chunk_bytes) = (self.learner.base(), self.options.chunk_bytes_max);
            let fetch = match cursor {
                Cursor::Entries(from) if base < from => {
                    let entries = self.page((from.0..).map_while(|slot| self.learner.get(Slot(slot))));
                    self.send_decided(to, entries, out);
                    continue;
                }
                Cursor::Entries(from) if self.learner.compacted() < from => {
                    let count = self.options.max_log_entries_per_append.min((base.0 - from.0) as usize + 1);
                    Fetch::Entries { from, count, bytes: self.options.append_bytes_max }
                }
                Cursor::Entries(_) => Fetch::Chunk { slot: None, offset: 0, bytes: chunk_bytes },
                Cursor::Snapshot(slot, offset) => Fetch::Chunk { slot, offset, bytes: chunk_bytes },
            };
            self.next_job.0 += 1;
            let job = self.next_job;
            self.serving(to).into_iter().for_each(|serving| serving.job = Some((job, cursor)));
            out.ship(job, fetch);
        }
    }
    /// Counts a message against the window, and moves the cursor to `next`. Returns the message's `ends`
    /// field: the request's id if the window ends with it, and otherwise zero.
    fn advance(&mut self, to: NodeId, bytes: usize, next: Option<Cursor>) -> u64 {
        let Some(serving) = self.serving(to) else { return 0 };
        (serving.messages, serving.bytes) = (serving.messages - 1, serving.bytes.saturating_sub(bytes));
        serving.cursor = next.filter(|_| 0 < serving.messages && 0 < serving.bytes);
        if serving.cursor.is_none() { serving.id } else { 0 }
    }
    fn send_decided(&mut self, to: NodeId, entries: Vec<Entry>, out: &mut Outbox) {
        let last = entries.last().map(|entry| entry.slot).filter(|last| *last < self.commit());
        let bytes = entries.iter().map(|entry| entry.body.len()).sum();
        let ends = self.advance(to, bytes, last.map(|last| Cursor::Entries(last.next())));
        self.send(to, Ballot::ZERO, Kind::Decided { ends, entries }, out);
    }
    /// Handles the result of a disk read.
    pub(super) fn fetched(&mut self, job: JobId, found: Fetched, out: &mut Outbox) {
        if self.learner.ends_job(job) {
            if let Fetched::Entries(entries) = found {
                self.learner.deliver_fetched(entries, out);
            }
            return;
        }
        let owns_job = |serving: &Serving| serving.job.is_some_and(|(own, _)| own == job);
        let owner = self.peers.iter().find(|peer| peer.serving.as_deref().is_some_and(owns_job));
        let Some(to) = owner.map(|peer| peer.id) else { return };
        let (grown, cache_bytes) = (self.learner.grown(), self.options.cache_bytes_max as u64);

        let Some(serving) = self.serving(to) else { return };
        let cursor = serving.job.take().map(|(_, cursor)| cursor);
        match found {
            _ if cursor != serving.cursor => (),
            Fetched::Entries(entries) => self.send_decided(to, entries, out),
            Fetched::Chunk { slot, term, stamp, offset, total, body } => {
                if offset == 0 {
                    serving.needs = Some((slot, grown + total.max(cache_bytes)));
                    serving.bytes = serving.bytes.min(serving.chunk_window);
                }
                let end = offset + body.len() as u64;
                let ends =
                    self.advance(to, body.len(), (end < total).then_some(Cursor::Snapshot(Some(slot), end)));
                self.send(
                    to,
                    Ballot::ZERO,
                    Kind::Chunk { ends, slot, term, stamp, offset, total, body },
                    out,
                );
            }
            Fetched::Gone => {
                let newest = Some(Cursor::Snapshot(None, 0));
                serving.cursor = newest.filter(|_| cursor != newest);
            }
        }
        self.serve(to, out);
    }

    /// Compacts the log after a local snapshot at `slot` has become durable. It keeps the newest entries
    /// below the snapshot, and those that a peer needs after a snapshot transfer. Under steady writes, that
    /// peer would otherwise need one snapshot after another.
    pub(super) fn compact(&mut self, slot: Slot, out: &mut Outbox) {
        if self.learner.delivered() < slot {
            return;
        }
        self.learner.note_applied(slot);
        let (now, grown, timeout) = (self.now, self.learner.grown(), self.options.election_max * 4);
        let usual = Slot(slot.0.saturating_sub(self.options.trailing_entries));
        let mut up_to = usual.max(self.trimmed.min(Slot(slot.0.saturating_sub(1))));
        for serving in self.peers.iter_mut().filter_map(|peer| peer.serving.as_mut()) {
            serving.needs.take_if(|(_, limit)| *limit < grown || timeout < now.since(serving.asked));
            up_to = serving.needs.map_or(up_to, |(above, _)| up_to.min(above));
        }
        self.record_commit(out);
        if self.learner.compacted() < up_to {
            self.learner.advance_compaction(up_to);
            self.log_compaction(out);
        }
    }
}

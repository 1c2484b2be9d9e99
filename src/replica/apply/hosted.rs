//! [`Hosted`]: the state of one group in the agent. It has no rings or histograms, because a shard may have thousands of idle groups.

use super::commit::Committed;
use super::compare::Comparing;
use super::digest::Digests;
use super::expiry::{Markers, Read};
use super::idle::Idle;
use super::intake::Backlog;
use super::replies::GroupReplies;
use super::schedule::Place;
use super::shared::Shared;
use super::snapshot::Snapshots;
use super::status::Counts;
use super::{Observable, Progress};
use crate::groups::storage::Usage;
use crate::groups::triggers::Triggers;
use quorate_core::base::{GroupId, Instant, SharedCounter, Slot, Stamp};
use quorate_core::machine::{Applier, Restoring};
use quorate_runtime::io::agent::FULL_PAUSE;
use std::borrow::BorrowMut;
use std::collections::VecDeque;

/// Objects freed per turn, in addition to as many as the turn's commands can have created. Without that addition, a client that creates
/// and deletes in a loop would outrun the freeing.
pub(super) const RECLAIMED_PER_TURN: usize = 1024;
/// Creating an object, such as a record or a field, takes at least this many bytes of commands.
const OBJECT_BYTES_MIN: usize = 3;

pub(super) struct Hosted<M: Observable, S> {
    pub id: GroupId,
    pub state: S,
    pub status: M::Status,
    pub progress: Progress,
    /// Not 0 while the state is known to be wrong. Entries are still applied, but no reply or event leaves.
    pub fence: SharedCounter,
    /// See `Group::applied_quota`.
    pub applied_quota: SharedCounter,
    pub usage: Usage,
    pub is_eventual: bool,
    /// With the number of their compaction.
    pub remains: Option<Box<(u64, quorate_store::CompactionBlockers)>>,
    pub place: Place,
    pub backlog: Backlog,
    /// A committed entry that does not follow the last applied one. A restored snapshot will fill the gap.
    pub held: Option<Committed>,
    /// Set while the machine does the work that its last entry has left: the log time before that entry.
    pub working: Option<Stamp>,
    /// Reads that wait for their slot or the log's time, and all behind them. They are answered in order, so that a read never sees an older
    /// state than an earlier read of its connection. Only searches and reads of cold values can be overtaken.
    pub waiting: VecDeque<Read>,
    pub markers: Markers,
    pub snapshots: Snapshots,
    pub restoring: Option<Box<Restoring<M>>>,
    pub exporting: Vec<crate::groups::captures::Waiting>,
    pub digests: Digests,
    pub comparing: Comparing,
    pub replies: Option<GroupReplies>,
    pub eras: Option<Box<super::era::Eras>>,
    pub idle: Idle,
    pub searching: super::search::Searching,
    pub indexing: Option<Box<super::indexes::Indexing>>,
    pub prefetches: super::prefetch::Prefetches,
    /// While an entry waits: the applied slot, and since when it has not changed.
    pub stalled: Option<(Slot, Instant)>,
    /// The ring to the snapshot manager or to other nodes was full in the group's last turn.
    pub is_blocked: bool,
    /// The group was dropped, and its machine has been told to free its state.
    pub is_disposed: bool,
    pub last_change: Instant,
    /// Like `last_change`, but reads do not count.
    pub last_entry: Instant,
    /// The bytes and commands of the previous replies, to size the next buffers.
    pub replies_hint: (usize, usize),
    pub counts: Counts,
}

impl<M: Observable, S: BorrowMut<Applier<M>>> Hosted<M, S> {
    pub fn new(mut state: S, status: M::Status, triggers: Triggers, replies: Option<GroupReplies>) -> Self {
        let applier: &mut Applier<M> = state.borrow_mut();
        applier.machine_mut().attach(&status);
        Hosted {
            id: applier.group(),
            digests: Digests::after(applier.applied()),
            state,
            progress: M::progress(&status),
            status,
            fence: SharedCounter::default(),
            applied_quota: SharedCounter::default(),
            usage: Usage::default(),
            is_eventual: false,
            remains: None,
            place: Place::default(),
            backlog: Backlog::default(),
            held: None,
            working: None,
            waiting: VecDeque::new(),
            markers: Markers::default(),
            snapshots: Snapshots::new(triggers),
            restoring: None,
            exporting: Vec::new(),
            replies,
            eras: None,
            idle: Idle::default(),
            searching: Default::default(),
            indexing: None,
            prefetches: Default::default(),
            stalled: None,
            is_blocked: false,
            is_disposed: false,
            last_change: Instant::ZERO,
            last_entry: Instant::ZERO,
            comparing: Comparing::default(),
            replies_hint: (0, 0),
            counts: Counts::default(),
        }
    }

    /// Processes at most `quantum` entries and reads, and does one step of each background job. Returns how much work that was.
    pub fn turn(&mut self, shared: &mut Shared, quantum: usize, clock: &dyn Fn() -> Instant) -> usize {
        self.is_blocked = false;
        let bytes_before = shared.spent.body_bytes;
        let applied = self.take_decided(shared, quantum, clock);
        if 0 < applied {
            self.note_change(shared);
        }
        self.review_stall(shared);
        let mut done = applied + self.answer_waiting(shared);
        if let (Some(replies), Some(outgoing)) = (&mut self.replies, &mut shared.outgoing) {
            let (sent, is_complete) = replies.send(outgoing);
            done += sent;
            self.is_blocked |= !is_complete;
        }
        if self.working.is_some() {
            return done + self.step_work(shared);
        }
        self.rehash_if_due(shared);
        let mut background =
            self.step_rendezvous(shared) + self.step_snapshot(shared) + self.step_digest(shared);
        background += self.step_capture(shared);
        let created = (shared.spent.body_bytes - bytes_before) / OBJECT_BYTES_MIN;
        let reclaimed = self.applier_mut().machine_mut().reclaim(RECLAIMED_PER_TURN + created);
        background += reclaimed + self.retire_values(reclaimed == 0);
        shared.spent.background_steps += usize::from(0 < background);
        done += background;
        let done = if done == 0 { self.step_idle(shared) } else { done };
        done + self.step_indexes(shared, 0 < done) + self.tend_indexes(shared)
    }

    pub fn note_change(&mut self, shared: &mut Shared) {
        self.last_change = shared.now;
        if self.progress.applied.get() != self.applier().applied().0 {
            self.last_entry = shared.now;
        }
        self.idle.is_tidy = false;
        self.publish(shared);
    }

    /// When the group needs a turn even if no input arrives.
    pub fn deadline(&self, shared: &Shared) -> Option<Instant> {
        let retry = self.is_blocked.then(|| shared.now.after(FULL_PAUSE));
        let paced = self.digests.deadline(shared.now).into_iter().chain(self.snapshots.deadline(shared.now));
        let paced = paced.chain(self.indexing.as_ref().and_then(|indexing| indexing.deadline()));
        let paced = paced.chain(self.waiting.front().and_then(|_| self.markers.deadline(shared.now)));
        let paced = paced.chain(self.stall_deadline(shared));
        paced.chain(retry).chain(self.rendezvous_deadline()).chain(self.idle_deadline(shared)).min()
    }

    #[inline]
    pub fn is_fenced(&self) -> bool {
        self.fence.get() != 0
    }
    #[inline]
    pub fn keyspace(&mut self) -> Option<&mut quorate_store::Keyspace> {
        self.applier_mut().machine_mut().keyspace()
    }
    pub fn applier(&self) -> &Applier<M> {
        self.state.borrow()
    }
    pub fn applier_mut(&mut self) -> &mut Applier<M> {
        self.state.borrow_mut()
    }
}

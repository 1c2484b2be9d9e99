//! [`Hosted`]: the state of one group in the apply agent. It has no rings or histograms, because a shard may have thousands of idle groups. A *turn* is one visit of the agent to the group.

use super::HostedMachine;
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
use crate::groups::Group;
use crate::groups::status::StoreStatus;
use crate::groups::storage::Usage;
use quorate_core::base::{GroupId, Instant, SharedCounter, Slot, Stamp};
use quorate_core::machine::{Applier, Restoring};
use quorate_runtime::io::agent::FULL_PAUSE;
use quorate_store::{Keyspace, Store};
use std::collections::VecDeque;
use std::time::Duration;

/// Objects freed per turn, in addition to as many as the turn's commands can have created. Without that addition, a client that creates
/// and deletes in a loop would outrun the freeing.
pub(super) const RECLAIMED_PER_TURN: usize = 1024;
/// Creating an object, such as a record or a field, takes at least this many bytes of commands.
const OBJECT_BYTES_MIN: usize = 3;
/// While a group has clients, a step of a snapshot or backup is followed by a pause this many times as long.
const PAUSE_PER_STEP: u32 = 3;
/// A group has clients for this long after an entry.
const CLIENTS_GONE_AFTER: Duration = Duration::from_millis(10);

pub(super) struct Hosted<M: HostedMachine> {
    pub id: GroupId,
    pub store: Store<M>,
    pub status: StoreStatus,
    /// Nonzero while the state is known to be wrong. Entries are still applied, but no reply or event is
    /// sent.
    pub fence: SharedCounter,
    /// One more than the version of the memory quota in the applied state; 0 while it has none.
    pub applied_quota: SharedCounter,
    /// The group's memory and disk usage, and its progress in a compaction, as published to the node.
    pub usage: Usage,
    pub is_eventual: bool,
    /// What still blocks a compaction, with that compaction's number.
    pub remains: Option<Box<(u64, quorate_store::CompactionBlockers)>>,
    /// The group's entry in the agent's schedule.
    pub place: Place,
    /// The inputs from the replica that the group has yet to process.
    pub backlog: Backlog,
    /// The next committed entry, while it cannot be applied: it waits for values from disk, for a search, or
    /// for a snapshot to fill a gap before it.
    pub held: Option<Committed>,
    /// Set while the machine runs work deferred by its last entry. Holds the log time before that entry.
    pub working: Option<Stamp>,
    /// Reads that wait for their slot or for log time, and all reads behind them. They are answered in order,
    /// so a read never sees an older state than an earlier read on its connection. Only searches and reads of
    /// cold values can be overtaken.
    pub waiting: VecDeque<Read>,
    /// The entries that reads have requested to advance log time (`expiry`).
    pub markers: Markers,
    pub snapshots: Snapshots,
    pub restoring: Option<Box<Restoring<M>>>,
    /// The captures of the state that are in progress for a backup or a resize.
    pub exporting: Vec<crate::groups::captures::Waiting>,
    /// The held entry waits for a step of a copy, which has made progress in this turn.
    pub is_stepping: bool,
    pub digests: Digests,
    pub comparing: Comparing,
    pub replies: GroupReplies,
    /// The state of protocol switches. `None` for group 1.
    pub eras: Option<Box<super::era::Eras>>,
    pub idle: Idle,
    pub searching: super::search::Searching,
    pub indexing: Option<Box<super::indexes::Indexing>>,
    pub prefetches: super::prefetch::Prefetches,
    /// While an entry is waiting: the applied slot and when it last changed.
    pub stalled: Option<(Slot, Instant)>,
    /// The ring to the snapshot manager or to other nodes was full in the group's last turn.
    pub is_blocked: bool,
    /// Whether the group was dropped and its machine has started freeing its state.
    pub is_disposed: bool,
    /// When the group last processed an entry or a read, or its state changed otherwise.
    pub last_change: Instant,
    /// Like `last_change`, but reads do not count.
    pub last_entry: Instant,
    /// The bytes and commands of the previous replies, to size the next buffers.
    pub replies_hint: (usize, usize),
    pub counts: Counts,
}

impl<M: HostedMachine> Hosted<M> {
    /// `group` must be the group's definition for the protocol that the store's state is in.
    pub fn new(store: Store<M>, group: &Group, replies: GroupReplies) -> Self {
        Hosted {
            id: group.id,
            digests: Digests::after(store.applier().applied()),
            store,
            status: group.store.clone(),
            fence: group.status.repairing.clone(),
            applied_quota: group.applied_quota.clone(),
            usage: group.usage.clone(),
            is_eventual: group.class.protocol.capabilities().is_eventual(),
            remains: None,
            place: Place::default(),
            backlog: Backlog::default(),
            held: None,
            working: None,
            waiting: VecDeque::new(),
            markers: Markers::default(),
            snapshots: Snapshots::new(group.triggers()),
            restoring: None,
            exporting: Vec::new(),
            is_stepping: false,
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
        let (sent, has_sent_all) = self.replies.send(&mut shared.ports.outgoing);
        done += sent;
        self.is_blocked |= !has_sent_all;
        if self.working.is_some() {
            return done + self.step_work(shared);
        }
        let applied_bytes = shared.spent.body_bytes - bytes_before;
        let has_clients = 0 < done || shared.now < self.last_entry.after(CLIENTS_GONE_AFTER);
        let is_saving = !self.snapshots.is_idle() || !self.exporting.is_empty();
        let began = (has_clients && is_saving).then(clock);
        let steps = self.step_background(shared, applied_bytes);
        if let Some(began) = began.filter(|_| 0 < steps) {
            let ended = clock();
            shared.background_at = ended.after((PAUSE_PER_STEP * ended.since(began)).min(CLIENTS_GONE_AFTER));
        }
        done += steps;
        if done == 0 {
            done = self.step_idle(shared);
        }
        done + self.step_indexes(shared, 0 < done) + self.poll_index_jobs(shared)
    }

    /// Does one step each of comparing, saving, hashing, exporting and freeing the state.
    #[inline]
    fn step_background(&mut self, shared: &mut Shared, applied_bytes: usize) -> usize {
        self.rehash_if_due(shared);
        let mut done = self.step_rendezvous(shared) + self.step_snapshot(shared) + self.step_digest(shared);
        done += self.step_capture(shared);
        let created = applied_bytes / OBJECT_BYTES_MIN;
        let reclaimed = self.applier_mut().machine_mut().reclaim(RECLAIMED_PER_TURN + created);
        done += reclaimed + self.retire_values(reclaimed == 0);
        shared.spent.background_steps += usize::from(0 < done);
        done
    }

    pub fn note_change(&mut self, shared: &mut Shared) {
        self.last_change = shared.now;
        if self.status.applied.get() != self.applier().applied().0 {
            self.last_entry = shared.now;
        }
        self.idle.is_tidy = false;
        self.publish(shared);
    }

    /// When the group needs a turn even if no input arrives.
    pub fn deadline(&self, shared: &Shared) -> Option<Instant> {
        let retry = self.is_blocked.then(|| shared.now.after(FULL_PAUSE));
        let marker = if self.waiting.is_empty() { None } else { self.markers.deadline(shared.now) };
        let deadlines = [
            retry,
            marker,
            self.digests.deadline(shared.now),
            self.snapshots.deadline(shared.now),
            self.indexing.as_ref().and_then(|indexing| indexing.deadline()),
            self.stall_deadline(shared),
            self.rendezvous_deadline(),
            self.idle_deadline(shared),
        ];
        deadlines.into_iter().flatten().min()
    }

    #[inline]
    pub fn is_fenced(&self) -> bool {
        self.fence.get() != 0
    }
    /// Whether each replica has a log of its own, as in an eventual group. Its digests are then not compared.
    #[inline]
    pub fn has_own_log(&self) -> bool {
        self.keyspace().merge_statistics().is_some()
    }
    #[inline]
    pub fn keyspace(&self) -> &Keyspace {
        self.store.keyspace()
    }
    #[inline]
    pub fn keyspace_mut(&mut self) -> &mut Keyspace {
        self.store.keyspace_mut()
    }
    pub fn applier(&self) -> &Applier<M> {
        self.store.applier()
    }
    pub fn applier_mut(&mut self) -> &mut Applier<M> {
        self.store.applier_mut()
    }
}

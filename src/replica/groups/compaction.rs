//! The shared state of a node's compaction, which erases deleted and overwritten data from all its files.
//!
//! Each shard's replica agent advances it at a fixed interval, its *period*. It submits *markers* to the
//! groups' logs, which are entries that only ask the store for a step (`wire::compaction`):
//!
//! 1. A group gets *purge* markers, each of which erases some remains of earlier deletions, until its store
//!    finds none. That store has then also caught up.
//! 2. The group takes snapshots until the oldest retained one is newer than the purge, and the log's
//!    compaction point has passed the entries of that time.
//! 3. The log erases its files. The snapshot manager collects every segment with garbage, and removes the
//!    files that no replica needs.
//!
//! Meanwhile the queue of deferred writes rewrites its file. Any file that may still hold deleted data is
//! reported as [`Kept`].

use crate::sync::bell::Bell;
use crate::sync::env::{Receiver, Sender, channel};
use quorate_core::base::{GroupId, SharedCounter, lock};
use quorate_runtime::log::Erasure;
use std::fmt::Display;
use std::path::PathBuf;
use std::sync::{Arc, Mutex};

/// A compaction is abandoned after this many periods in which nobody has asked for its progress.
const PERIODS_MAX: u64 = 60;
/// The most files that a node reports as kept.
const KEPT_MAX: usize = 100;

/// One replica's progress. A step is done if its counter equals the compaction's number.
#[derive(Clone, Debug, Default)]
pub struct Steps {
    /// The sequence number of the first marker of the compaction in progress.
    pub first_marker: SharedCounter,
    /// The store has applied one of the compaction's markers, or the replica is a witness.
    pub begun: SharedCounter,
    /// 1 if the store had collections large enough to be split into pages when the compaction began.
    pub has_pages: SharedCounter,
    /// Asks for the group's values to be verified before the purge. A damaged page would block a purge and
    /// every later entry, so this is done if the group has no other replica to repair it from.
    pub wants_check: SharedCounter,
    /// The values have been verified.
    pub checked: SharedCounter,
    /// One of them is damaged, so the purge is skipped.
    pub damaged: SharedCounter,
    /// The number of purges that are worth sending at once.
    pub purges_wanted: SharedCounter,
    /// What the store waited for after the last purge.
    pub awaited: Arc<Mutex<Option<&'static str>>>,
    /// Step 1 is done.
    pub purged: SharedCounter,
    /// The first slot whose snapshots contain no deleted data.
    pub clean_from: SharedCounter,
    /// Step 2 is done.
    pub saved: SharedCounter,
    /// 1 while the store writes a snapshot.
    pub is_saving: SharedCounter,
}

/// One shard's progress. As in [`Steps`], a step is done if its counter equals the compaction's number.
#[derive(Default)]
pub struct Shard {
    pub log: Arc<Erasure>,
    /// Wakes the snapshot manager.
    pub bell: Bell,
    /// The number of dropped groups that the store has yet to free.
    pub dropped: SharedCounter,
    /// All groups of the shard have taken their snapshots.
    pub saved: SharedCounter,
    /// The segments with garbage have been collected.
    pub collected: SharedCounter,
    pub done: SharedCounter,
    /// The groups that the shard was waiting for in the last period.
    pub waiting: Mutex<Vec<GroupId>>,
    /// Why the snapshot manager's last attempt failed.
    pub failure: Mutex<Option<String>>,
}

/// The compaction state of the thread that stores queued writes.
#[derive(Default)]
pub struct QueuedWrites {
    /// `None` in an embedded node, which has no such thread.
    requests: Mutex<Option<Sender<()>>>,
    /// The sequence numbers of the next write and of the oldest write without a result.
    pub next: SharedCounter,
    pub oldest: SharedCounter,
    /// The number of the last compaction for which the file was rewritten.
    pub erased: SharedCounter,
}

impl QueuedWrites {
    /// Yields a value after each `Compaction::begin`.
    pub fn subscribe(&self) -> Receiver<()> {
        let (sender, receiver) = channel(1);
        *lock(&self.requests) = Some(sender);
        receiver
    }
}

/// A file or directory that may still hold deleted data.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Kept {
    pub path: PathBuf,
    /// The cause, and how to fix it.
    pub why: String,
}

impl Kept {
    pub fn after_error(path: PathBuf, error: impl Display) -> Kept {
        Kept { path, why: format!("it cannot be erased: {error}; check the disk and the permissions") }
    }
}

pub struct Compaction {
    number: SharedCounter,
    periods_left: SharedCounter,
    is_partial: SharedCounter,
    pub shards: Vec<Shard>,
    pub queue: QueuedWrites,
    kept: Mutex<Vec<Kept>>,
}

impl Compaction {
    pub fn new(shards: u8) -> Compaction {
        let (number, periods_left, is_partial, queue, kept) = Default::default();
        let shards = (0..shards).map(|_| Shard::default()).collect();
        Compaction { number, periods_left, is_partial, shards, queue, kept }
    }

    /// Begins a compaction, replacing any in progress. `is_partial` means that some member is down.
    pub fn begin(&self, is_partial: bool) {
        let mut kept = lock(&self.kept);
        kept.clear();
        self.is_partial.set(is_partial.into());
        self.number.set(self.number.get() + 1);
        self.renew();
        lock(&self.queue.requests).iter().for_each(|requests| _ = requests.try_send(()));
    }
    /// Keeps the compaction running for another `PERIODS_MAX` periods.
    pub fn renew(&self) {
        self.periods_left.set(if self.number.get() == 0 || self.is_done() { 0 } else { PERIODS_MAX });
    }
    pub fn count_period(&self) {
        self.periods_left.set(self.periods_left.get().saturating_sub(1));
    }

    /// The number of the newest compaction since the start; 0 for none.
    pub fn number(&self) -> u64 {
        self.number.get()
    }
    /// The number of the compaction that the shard is working on, if any.
    pub fn running(&self, shard: u8) -> Option<u64> {
        let is_running = 0 < self.periods_left.get() && self.shard(shard).done.get() < self.number();
        is_running.then(|| self.number())
    }
    pub fn is_partial(&self) -> bool {
        self.is_partial.get() != 0
    }
    /// Whether the compaction has ended. It has succeeded only if `kept` is empty.
    pub fn is_done(&self) -> bool {
        self.shards.iter().all(|shard| shard.done.get() == self.number())
            && (self.queue.erased.get() == self.number() || lock(&self.queue.requests).is_none())
    }
    pub fn shard(&self, shard: u8) -> &Shard {
        &self.shards[usize::from(shard)]
    }
    pub fn waiting(&self) -> Vec<GroupId> {
        self.shards.iter().flat_map(|shard| lock(&shard.waiting).clone()).collect()
    }

    /// Records files that may still hold deleted data. Must be called before the step that found them is
    /// marked as done.
    pub fn keep(&self, number: u64, files: impl IntoIterator<Item = Kept>) {
        let mut kept = lock(&self.kept);
        for file in files {
            if number == self.number() && kept.len() < KEPT_MAX && !kept.contains(&file) {
                kept.push(file);
            }
        }
    }
    pub fn kept(&self) -> Vec<Kept> {
        lock(&self.kept).clone()
    }
}

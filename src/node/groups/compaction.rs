//! The shared state of a node's compaction, which erases deleted and overwritten data from all its files.
//!
//! Each shard's replica agent drives it once a period, with markers in the groups' logs (`wire::compaction`):
//!
//! 1. A group is purged until its store finds nothing left of what was deleted before. That store has then caught up too.
//! 2. It takes snapshots until the oldest that is kept is newer than that, and the log's floor has passed the entries of that time.
//! 3. The snapshot manager collects every segment with garbage, and the log erases its files.

use crate::sync::bell::Bell;
use quorate_core::base::{GroupId, Number, lock};
use quorate_runtime::log::Erasure;
use std::sync::{Arc, Mutex};

/// A compaction is abandoned after so many periods in which nobody has asked for its progress.
const PERIODS_MAX: u64 = 60;

/// How far one replica has come. A step is done if its number is that of the compaction.
#[derive(Clone, Debug, Default)]
pub(crate) struct Steps {
    /// The sequence number of the first marker of the compaction in progress.
    pub first_marker: Number,
    pub purged: Number,
    /// The slot from which snapshots hold nothing old.
    pub clean_from: Number,
    pub saved: Number,
    /// 1 while the store writes a snapshot.
    pub is_saving: Number,
}

#[derive(Default)]
pub(crate) struct Shard {
    pub log: Arc<Erasure>,
    /// Wakes the snapshot manager.
    pub bell: Bell,
    /// The number of dropped groups that the store has yet to free.
    pub dropped: Number,
    pub collected: Number,
    pub done: Number,
    /// The groups that it waits for, as of the last period.
    pub waiting: Mutex<Vec<GroupId>>,
}

pub(crate) struct Compaction {
    number: Number,
    periods_left: Number,
    is_partial: Number,
    pub shards: Vec<Shard>,
}

impl Compaction {
    pub fn new(shards: u8) -> Compaction {
        let (number, periods_left, is_partial) = Default::default();
        Compaction {
            number,
            periods_left,
            is_partial,
            shards: (0..shards).map(|_| Shard::default()).collect(),
        }
    }

    /// Replaces the compaction in progress. With `is_partial`, some member is down.
    pub fn begin(&self, is_partial: bool) {
        self.is_partial.set(is_partial.into());
        self.number.set(self.number.get() + 1);
        self.renew();
    }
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
    /// That number, while the shard works on it.
    pub fn running(&self, shard: u8) -> Option<u64> {
        let is_running = 0 < self.periods_left.get() && self.shard(shard).done.get() < self.number();
        is_running.then(|| self.number())
    }
    pub fn is_partial(&self) -> bool {
        self.is_partial.get() != 0
    }
    pub fn is_done(&self) -> bool {
        self.shards.iter().all(|shard| shard.done.get() == self.number())
    }
    pub fn shard(&self, shard: u8) -> &Shard {
        &self.shards[usize::from(shard)]
    }
    pub fn waiting(&self) -> Vec<GroupId> {
        self.shards.iter().flat_map(|shard| lock(&shard.waiting).clone()).collect()
    }
}

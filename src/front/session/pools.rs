//! [`ClassPool`]: a front end's account of a quota that the partitions of a class share.
//!
//! The partitions' own limits follow the class's size only with each vote (`machine::pool`). In between, the
//! front end refuses a write that would overfill the class, and delays one that a low limit would refuse.

use crate::shared::routes::GroupView;
use quorate_core::base::{GroupId, Instant};
use quorate_core::machine::pool::Pool;
use quorate_core::machine::quota::Eviction;
use std::sync::Arc;
use std::time::Duration;

/// While every partition has this much room, the account is updated only once per `FRESH_FOR`.
const AMPLE_BYTES: u64 = 256 << 20;
const FRESH_FOR: Duration = Duration::from_millis(5);
/// How long writes wait for a limit to rise. It stays low if another node of the partition is fuller.
const WAIT_MAX: Duration = Duration::from_secs(2);
/// The growth that is assumed for scripts, and for the writes of other front ends.
const UNSEEN_BYTES: u64 = 1 << 20;

pub(super) struct ClassPool {
    pub first_group: GroupId,
    /// The class's partitions on this node.
    partitions: Vec<Arc<GroupView>>,
    eviction: Eviction,
    bytes: u64,
    /// The free bytes of the class on this node.
    pub free: u64,
    /// The least room among the partitions whose limits are about to rise.
    low_room: u64,
    low_since: Option<Instant>,
    updated: Option<Instant>,
}

impl ClassPool {
    pub fn new(first_group: GroupId, partitions: Vec<Arc<GroupView>>, eviction: Eviction) -> ClassPool {
        let bytes = partitions.first().map_or(0, |view| view.pool.bytes);
        let (low_room, low_since, updated) = (u64::MAX, None, None);
        ClassPool { first_group, partitions, eviction, bytes, free: bytes, low_room, low_since, updated }
    }

    /// Reads the partitions' published sizes and limits, in the turn that began at `now`.
    pub fn update(&mut self, now: Instant) {
        let is_ample = AMPLE_BYTES < self.free.min(self.low_room);
        if self.updated.is_some_and(|at| is_ample && now.since(at) < FRESH_FOR) {
            return;
        }
        let size = |view: &Arc<GroupView>| view.extent.memory.get() + view.pool.reserved.get();
        let used: u64 = self.partitions.iter().map(size).sum();
        (self.free, self.low_room, self.updated) = (self.bytes.saturating_sub(used), u64::MAX, Some(now));
        // The limits of a full cache change all the time.
        if (if self.eviction == Eviction::Never { 0 } else { self.bytes / 16 }) < self.free {
            let pool = Pool::refusing(self.bytes, used, self.partitions.len() as u64);
            let limits = self.partitions.iter().map(|view| (view.pool.limit.get(), size(view)));
            let low = limits.filter(|(limit, size)| *limit != 0 && pool.is_too_low(*limit, *size));
            self.low_room = low.map(|(limit, size)| limit.saturating_sub(size)).min().unwrap_or(u64::MAX);
        }
        self.low_since = (self.low_room != u64::MAX).then(|| self.low_since.unwrap_or(now));
        if self.low_since.is_some_and(|since| WAIT_MAX <= now.since(since)) {
            self.low_room = u64::MAX;
        }
    }

    /// Whether writes that add `growth` bytes should wait for a limit to rise.
    #[inline]
    pub fn must_wait(&self, growth: u64) -> bool {
        self.low_room < growth.saturating_add(UNSEEN_BYTES)
    }
}

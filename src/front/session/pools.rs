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
/// After a wait in vain, the next one begins at least this long after it.
const WAIT_PERIOD: Duration = Duration::from_secs(10);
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
    /// When writes began to wait, and `low_room` at that time.
    wait: Option<(Instant, u64)>,
    updated: Option<Instant>,
}

impl ClassPool {
    pub fn new(first_group: GroupId, partitions: Vec<Arc<GroupView>>, eviction: Eviction) -> ClassPool {
        let bytes = partitions.first().map_or(0, |view| view.pool.bytes);
        let (low_room, wait, updated) = (u64::MAX, None, None);
        ClassPool { first_group, partitions, eviction, bytes, free: bytes, low_room, wait, updated }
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
        self.wait.take_if(|(since, room)| *room < self.low_room || WAIT_PERIOD <= now.since(*since));
        if self.wait.is_some_and(|(since, _)| WAIT_MAX <= now.since(since)) {
            self.low_room = u64::MAX;
        }
    }

    pub fn begin_wait(&mut self, now: Instant) {
        self.wait.get_or_insert((now, self.low_room));
    }

    /// Whether writes that add `growth` bytes should wait for a limit to rise.
    #[inline]
    pub fn must_wait(&self, growth: u64) -> bool {
        self.low_room < growth.saturating_add(UNSEEN_BYTES)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::shared::routes::PoolView;

    #[test]
    fn writes_wait_for_a_low_limit_from_their_first_try_and_not_for_ever() {
        let view = || {
            Arc::new(GroupView {
                pool: PoolView { bytes: 8 << 20, ..PoolView::default() },
                ..GroupView::default()
            })
        };
        let (full, other) = (view(), view());
        let mut pool = ClassPool::new(GroupId(1), vec![full.clone(), other.clone()], Eviction::Never);
        let mut waits_at = |second| {
            let now = Instant::ZERO.after(Duration::from_secs(second));
            pool.update(now);
            pool.must_wait(100) && {
                pool.begin_wait(now);
                true
            }
        };
        full.extent.memory.set(8 << 20);
        other.pool.limit.set(1);
        assert!(!waits_at(0), "the class is full");
        full.extent.memory.set(0);
        assert_eq!([5, 6, 7, 14, 15].map(&mut waits_at), [true, true, false, false, true]);
        other.pool.limit.set(8 << 20);
        assert!(!waits_at(16));
    }
}

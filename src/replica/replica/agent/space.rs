//! A shard's part in keeping a reserve of disk space (`groups::disk`). A disk is *short* while less than the
//! reserve is free. The shard frees log space by snapshots, which it requests with *markers*, entries without
//! commands.

use super::ReplicaAgent;
use super::compaction::{GROUP_MARKERS_MAX, MARKERS_MAX, toward_snapshot};
use crate::groups::Group;
use quorate_core::base::{Instant, Slot, Stamp};

/// On a short disk, a group takes a snapshot after this many entries without commands, because ordered reads
/// take space in the log too.
const ENTRIES_MAX: u64 = 128;

/// Whether a snapshot would free log entries of a group that has no new commands. That includes the entries
/// that a crash-tolerant protocol keeps for lagging members, unless they have been trimmed already.
fn holds_log(group: &Group) -> bool {
    let applied = group.store.applied.get();
    let may_trail = 0 < applied && !group.class.protocol.capabilities().is_byzantine();
    group.snapshot.slot.get() + ENTRIES_MAX <= applied || may_trail && group.usage.is_trimmed.get() == 0
}

impl ReplicaAgent {
    /// Propagates changes of disk space immediately, because one period of writes could use up a reserve.
    /// Returns 1 if there was a change.
    #[inline]
    pub(super) fn poll_disks(&mut self, now: Instant, wall: Stamp) -> usize {
        let (log_space, news) = (self.observed.log_space.get(), self.disk_news.0.get());
        if (self.log_space_seen, self.disk_news.1) == (log_space, news) {
            return 0;
        }
        let before = std::mem::replace(&mut self.log_space_seen, log_space);
        if before != log_space {
            self.shard.set_log_space(log_space);
        }
        if before == u64::MAX && log_space != u64::MAX {
            self.review_memory(now, self.shard.majority_time.unwrap_or(wall));
        }
        if std::mem::replace(&mut self.disk_news.1, news) != news {
            self.update_short_members();
        }
        1
    }

    fn update_short_members(&mut self) {
        let hosting = &self.hosting;
        let (groups, storage) = (&hosting.groups, hosting.directory.storage());
        self.disk_news.0 = storage.disk.news.clone();
        for group in groups.hosted(hosting.shard) {
            // Count this node directly. Its own report may not be applied yet, because it is behind entries
            // for which the disk has no space.
            let own = storage.disk.is_short().then_some(hosting.directory.config().node.id);
            let short = group.usage.short_members().or(own.into_iter().collect());
            self.shard.set_short_members(group.id, short, self.linked);
            if let Some(replica) = self.shard.replica(group.id) {
                group.usage.is_quorum_short.set(replica.is_quorum_short().into());
            }
        }
    }

    /// Tells the leaders which members' disks are short, and requests the snapshots that this node's disk or
    /// a peer's repair needs.
    pub(super) fn review_disk(&mut self, now: Instant) {
        self.update_short_members();
        let hosting = &mut self.hosting;
        let (groups, storage) = (&hosting.groups, hosting.directory.storage());
        let (is_short, can_store) = (storage.disk.is_short(), storage.disk.wants_snapshot());
        let mut budget = MARKERS_MAX;
        let turn = hosting.last_marked;
        let [later, earlier] = [true, false]
            .map(|is_later| groups.hosted(hosting.shard).filter(move |it| (turn < it.id) == is_later));
        for group in later.chain(earlier) {
            let usage = &group.usage;
            let (applied, is_saving) = (group.store.applied.get(), usage.compaction.is_saving.get() != 0);
            if !is_short {
                usage.is_trimmed.set(0);
            }
            let is_due = if 0 < usage.logged_bytes.get() { can_store } else { is_short && holds_log(group) };
            if is_due && !is_saving && usage.wanted_snapshot.get() == 0 {
                usage.wanted_snapshot.set(1);
            }
            let wanted = usage.wanted_snapshot.get();
            if 0 < budget && 0 < wanted && !is_saving && group.is_serving() {
                let (marker, count) = toward_snapshot(group);
                let count = count.max(wanted.saturating_sub(applied).min(GROUP_MARKERS_MAX));
                self.shard.send_markers(
                    now,
                    group.id,
                    (marker, count),
                    is_short.then_some(Slot(applied + 1)),
                );
                usage.is_trimmed.set(is_short.into());
                (hosting.last_marked, budget) = (group.id, budget.saturating_sub(count));
            }
        }
    }
}

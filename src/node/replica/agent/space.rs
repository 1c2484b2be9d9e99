//! A shard's part in keeping the disk's reserve (`groups::disk`).

use super::ReplicaAgent;
use super::compaction::{GROUP_MARKERS_MAX, MARKERS_MAX, toward_snapshot};
use quorate_core::base::{Instant, level};
use quorate_core::protocol::Lead;

impl<E: Lead + Send> ReplicaAgent<E> {
    /// Tells the leaders which members' disks are short, and asks for the checkpoints that this node's disk or a peer's repair needs.
    pub(super) fn review_disk(&mut self, now: Instant) {
        let Some(hosting) = &mut self.hosting else { return };
        let (groups, storage) = (&hosting.groups, hosting.directory.storage());
        for group in groups.hosted(hosting.shard) {
            // Below that level the members do not tell each other.
            let is_untold = group.store.level.get() < level::CAPACITY && storage.disk.is_short();
            let own = is_untold.then_some(hosting.directory.config().node.id);
            self.shard.set_short_members(group.id, group.usage.short_members().or(own.into_iter().collect()));
        }
        let is_needed = storage.disk.wants_checkpoint();
        let mut budget = MARKERS_MAX;
        let turn = hosting.last_marked;
        let [later, earlier] = [true, false]
            .map(|is_later| groups.hosted(hosting.shard).filter(move |it| (turn < it.id) == is_later));
        for group in later.chain(earlier) {
            let usage = &group.usage;
            let (applied, is_saving) = (group.store.applied.get(), usage.compaction.is_saving.get() != 0);
            if is_needed && 0 < usage.logged_bytes.get() && !is_saving && usage.wanted_checkpoint.get() == 0 {
                usage.wanted_checkpoint.set(1);
            }
            let wanted = usage.wanted_checkpoint.get();
            if 0 < budget
                && 0 < wanted
                && !is_saving
                && level::CAPACITY <= group.store.level.get()
                && group.told.loaded.get() != 0
            {
                let (marker, count) = toward_snapshot(group);
                let count = count.max(wanted.saturating_sub(applied).min(GROUP_MARKERS_MAX));
                self.shard.send_markers(now, group.id, (marker, count), None);
                (hosting.last_marked, budget) = (group.id, budget.saturating_sub(count));
            }
        }
    }
}

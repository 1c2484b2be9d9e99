//! The store's part in a compaction, which erases deleted data from a node's files (`groups::compaction`).
//!
//! The compaction drives each group by *markers*, which are batches without effect on the data that the node
//! submits through the log. At a purge marker the store checks whether its state still has *remains* of
//! deleted data. Once it has none, the group is *purged*, and snapshots from the next slot on are clean.

use super::HostedMachine;
use super::hosted::Hosted;
use super::shared::Shared;
use crate::groups::compaction::Kept;
use quorate_core::base::{GroupId, Instant, Origin, level, lock};
use quorate_core::wire::compaction::Marker;
use std::path::Path;

/// While remains are left, each purge marker asks for this many more in the next period. So a long purge
/// speeds up, and a short one wastes few markers.
const PURGES_GROWTH: u64 = 4;

/// The report for a group whose feature level is too low to erase all deleted data.
fn below_level(data: &Path, group: GroupId) -> Kept {
    let why = format!(
        "the group is below feature level {}, so parts of deleted data stay in its state; finish the upgrade",
        level::V6
    );
    Kept { path: data.join(format!("snapshots/snapshot-{group}-*")), why }
}

impl<M: HostedMachine> Hosted<M> {
    /// Handles an applied marker, and records the group's progress in the running compaction. Only this
    /// node's markers count for that, because other nodes' markers do not prove that it has caught up.
    #[cold]
    pub(super) fn note_marker(&mut self, shared: &Shared, marker: Marker, (origin, sequence): (Origin, u64)) {
        if marker == Marker::Snapshot
            && (1..=self.applier().applied().0).contains(&self.usage.wanted_snapshot.get())
        {
            self.snapshots.request();
        }
        let is_own = (origin.node, origin.boot) == (shared.own.node, shared.own.boot);
        if is_own {
            self.markers.applied = Instant(Marker::number(sequence));
        }
        let directory = &shared.directory;
        let (compaction, steps) = (directory.compaction(), self.usage.compaction.clone());
        let Some(number) = compaction.running(shared.shard) else { return };
        if !is_own || sequence < steps.first_marker.get() {
            return;
        }
        steps.has_pages.set(self.keyspace().has_large_collections().into());
        steps.begun.set(number);
        if steps.damaged.get() == number && steps.purged.get() != number {
            self.retire_values(false);
            steps.clean_from.set(self.applier().applied().next().0);
            steps.purged.set(number);
        }
        if marker == Marker::Snapshot {
            self.snapshots.request();
        }
        if marker != Marker::Purge || steps.purged.get() == number {
            return;
        }
        self.retire_values(false);
        let has_indexes = !self.erase_indexes(number);
        let mut awaited = has_indexes.then_some("to remove its saved indexes");
        if let Some((files, why)) = shared.index_files.as_ref().zip(self.index_failure()) {
            compaction.keep(number, [Kept::after_error(files.directory().into(), why)]);
            awaited = None;
        }
        let keyspace = self.store.keyspace_mut();
        self.remains.take_if(|remains| remains.0 != number);
        let (_, remains) = &mut **self
            .remains
            .get_or_insert_with(|| Box::new((number, keyspace.remains(!compaction.is_partial()))));
        awaited = keyspace.finish_purge(remains).err().or(awaited);
        let more = steps.purges_wanted.get() + PURGES_GROWTH;
        steps.purges_wanted.set(if keyspace.needs_purges(remains) { more } else { 0 });
        if awaited.is_none() && keyspace.has_unerasable_remains() {
            compaction.keep(number, [below_level(&directory.config().node.dir, self.id)]);
        }
        *lock(&steps.awaited) = awaited;
        if awaited.is_some() {
            return;
        }
        steps.clean_from.set(self.applier().applied().next().0);
        steps.purged.set(number);
    }
}

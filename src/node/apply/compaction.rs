//! The store's part in a compaction (`groups::compaction`).

use super::Observable;
use super::hosted::Hosted;
use super::shared::Shared;
use quorate_core::base::{Instant, Origin};
use quorate_core::machine::Applier;
use quorate_core::wire::compaction::Marker;
use std::borrow::BorrowMut;

impl<M: Observable, S: BorrowMut<Applier<M>>> Hosted<M, S> {
    /// A marker has been applied. Only this node's own count, because the others do not show that it has caught up.
    #[cold]
    pub(super) fn note_marker(&mut self, shared: &Shared, marker: Marker, (origin, sequence): (Origin, u64)) {
        if marker == Marker::Snapshot
            && (1..=self.applier().applied().0).contains(&self.usage.wanted_checkpoint.get())
        {
            self.snapshots.request();
        }
        let is_own = (origin.node, origin.boot) == (shared.own.node, shared.own.boot);
        if is_own {
            self.markers.applied = Instant(Marker::number(sequence));
        }
        let Some((directory, shard)) = &shared.directory else { return };
        let (compaction, steps) = (directory.compaction(), self.usage.compaction.clone());
        let Some(number) =
            compaction.running(*shard).filter(|_| is_own && steps.first_marker.get() <= sequence)
        else {
            return;
        };
        if marker == Marker::Snapshot {
            self.snapshots.request();
        }
        if marker != Marker::Purge || steps.purged.get() == number {
            return;
        }
        self.retire_values(false);
        if !self.erase_indexes(number) {
            return;
        }
        if let Some(keyspace) = self.state.borrow_mut().machine_mut().keyspace() {
            self.remains.take_if(|remains| remains.0 != number);
            let (_, remains) = &**self
                .remains
                .get_or_insert_with(|| Box::new((number, keyspace.remains(!compaction.is_partial()))));
            if !keyspace.finish_purge(remains) {
                return;
            }
        }
        steps.clean_from.set(self.applier().applied().next().0);
        steps.purged.set(number);
    }
}

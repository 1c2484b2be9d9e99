//! The snapshot manager's part in a compaction (`groups::compaction`).

use super::Core;
use crate::groups::Group;
use crate::snapshot_files::{left_path, spare_path};
use crate::sync::env;
use quorate_core::base::{Slot, lock};
use std::io;
use std::rc::Rc;

impl Core {
    /// The number of the compaction in progress.
    pub(super) fn compaction(&self) -> Option<u64> {
        self.directory.as_ref()?.compaction().running(self.shard)
    }

    pub(super) fn tend_compactions(self: &Rc<Self>) {
        let (core, Some(directory)) = (self.clone(), self.directory.clone()) else { return };
        env::detach(async move {
            let shared = directory.compaction().shard(core.shard);
            loop {
                shared.bell.rung().await;
                let Some(number) = core.compaction().filter(|number| shared.collected.get() < *number) else {
                    continue;
                };
                let outcome = async {
                    core.close_idle();
                    let groups = directory.latest();
                    for group in groups.hosted(core.shard) {
                        core.review_snapshots(group, number).await?;
                    }
                    if lock(&shared.waiting).is_empty() && shared.dropped.get() == 0 {
                        core.collect_all().await?;
                        shared.collected.set(number);
                    }
                    Ok(())
                };
                if let Err(error) = outcome.await {
                    core.pause_after("compacting", &error).await;
                }
            }
        });
    }

    /// Notes when the group has only snapshots that are newer than its purge.
    async fn review_snapshots(&self, group: &Group, number: u64) -> io::Result<()> {
        let steps = &group.usage.compaction;
        if steps.purged.get() != number || steps.saved.get() == number {
            return Ok(());
        }
        let (_turn, from) = (self.publishing.acquire_permit(1).await?, Slot(steps.clean_from.get()));
        // A store with stubs decides itself that its next checkpoint is full.
        if let Some(newest) = self.newest(group.id).filter(|it| it.parts.iter().any(|part| part.slot < from))
        {
            newest.baseline.borrow_mut().take_if(|baseline| !baseline.is_checkpoint());
        }
        let oldest =
            self.shelves.borrow().get(&group.id).map(|shelf| shelf.oldest_file()).unwrap_or_default();
        if oldest < from || self.export_slot(group.id).is_some_and(|export| export < from) {
            return Ok(());
        }
        let directory = self.options.directory.clone();
        for path in [spare_path(&directory, group.id), left_path(&directory, group.id)] {
            let failure = env::file::remove(path).await.err();
            failure.filter(|error| error.kind() != io::ErrorKind::NotFound).map_or(Ok(()), Err)?;
        }
        env::file::sync_directory(&directory).await?;
        steps.saved.set(number);
        Ok(())
    }
}

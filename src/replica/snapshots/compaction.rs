//! The snapshot manager's part in a compaction, which erases deleted data from the node's files
//! (`groups::compaction`).
//!
//! A group is *purged* once its state has no remains of deleted data, and *saved* once all its snapshots are
//! newer than that. When all groups are saved, the manager collects the segments of long values, and removes
//! the older files.

use super::Core;
use super::values::{COLLECTED_BYTES, Segments};
use crate::groups::compaction::Kept;
use crate::groups::{Directory, Group, inventory};
use crate::index_files::IndexFiles;
use crate::sync::env::{self, fs};
use crate::{snapshot_files, value_files};
use quorate_core::base::{GroupId, Slot, lock};
use std::io;
use std::path::PathBuf;
use std::rc::Rc;

/// Removes files of one directory. Returns those that could not be removed.
fn remove_all(paths: Vec<PathBuf>) -> Vec<Kept> {
    let remove = |path: PathBuf| {
        let removed = fs::remove(&path).and_then(|()| fs::sync_directory(fs::parent(&path)));
        removed.err().filter(|it| it.kind() != io::ErrorKind::NotFound).map(|it| Kept::after_error(path, it))
    };
    paths.into_iter().filter_map(remove).collect()
}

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
                let outcome = core.continue_compaction(&directory, number).await;
                *lock(&shared.failure) = outcome.as_ref().err().map(io::Error::to_string);
                if let Err(error) = outcome {
                    core.pause_after("compacting", &error).await;
                }
            }
        });
    }

    /// Takes the steps of compaction `number` that are possible now. It is called again until `collected` is
    /// set.
    async fn continue_compaction(&self, directory: &Directory, number: u64) -> io::Result<()> {
        let (compaction, groups) = (directory.compaction(), directory.latest());
        let shared = compaction.shard(self.shard);
        self.close_idle();
        self.check_values(directory, number).await?;
        for group in groups.hosted(self.shard) {
            self.review_snapshots(group, number).await?;
        }
        if shared.saved.get() != number || shared.dropped.get() != 0 {
            return Ok(());
        }
        let failures = self.collect_all().await?;
        if failures.is_empty() && self.has_values_of(|group| groups.has_left(group)).await? {
            return Ok(());
        }
        compaction.keep(number, failures.into_iter().map(|(path, error)| Kept::after_error(path, error)));
        compaction.keep(number, self.remove_old_snapshots(directory, number).await?);
        let (own, shard) = (directory.clone(), self.shard);
        let sweep = move || {
            let (config, groups) = (own.config(), own.latest());
            let indexes = IndexFiles::of(&config.node.dir, shard);
            let mut kept = remove_all(indexes.of_groups(|group| groups.has_left(group))?);
            kept.extend(if shard == 0 { inventory::foreign_files(config) } else { Vec::new() });
            io::Result::Ok(kept)
        };
        compaction.keep(number, env::unblock_apart(sweep).await?);
        shared.collected.set(number);
        Ok(())
    }

    /// Verifies the shard's values if a replica has asked for that.
    async fn check_values(&self, directory: &Directory, number: u64) -> io::Result<()> {
        let groups = directory.latest();
        let asking = Vec::from_iter(groups.hosted(self.shard).filter(|group| {
            let steps = &group.usage.compaction;
            steps.wants_check.get() == number && steps.checked.get().max(steps.damaged.get()) != number
        }));
        let mut damaged = Vec::new();
        if let Some(Segments { files, .. }) = self.segments.as_ref().filter(|_| !asking.is_empty()) {
            for segment in files.values.written_segments() {
                let files = files.clone();
                let verify = move || {
                    let rows = files.listed_rows(segment);
                    let runs = rows
                        .chunk_by(|(a, _), (b, _)| a.offset / COLLECTED_BYTES == b.offset / COLLECTED_BYTES);
                    runs.for_each(|rows| _ = files.scrub(rows));
                    io::Result::Ok(())
                };
                env::unblock_apart(verify).await?;
            }
            damaged = files.values.damaged();
        }
        for group in asking {
            let steps = &group.usage.compaction;
            if damaged.iter().any(|row| row.group == group.id) {
                let why = format!(
                    "group {} has a damaged value and no other replica; delete the keys that cannot be read, or restore a backup",
                    group.id
                );
                let path = value_files::directory(&directory.config().node.dir, self.shard);
                directory.compaction().keep(number, [Kept { path, why }]);
                steps.damaged.set(number);
            } else {
                steps.checked.set(number);
            }
        }
        Ok(())
    }

    /// Whether the segments still hold values of these groups. The store and this manager release a dropped
    /// group's values independently.
    async fn has_values_of(&self, is_wanted: impl Fn(GroupId) -> bool) -> io::Result<bool> {
        let Some(files) = self.segments.as_ref().map(|segments| segments.files.clone()) else {
            return Ok(false);
        };
        let stored =
            env::unblock_apart(move || files.bytes_by_group(&files.values.written_segments())).await?;
        Ok(stored.keys().any(|group| is_wanted(*group)))
    }

    /// Marks the group as saved once all its snapshots are newer than its purge.
    async fn review_snapshots(&self, group: &Group, number: u64) -> io::Result<()> {
        let steps = &group.usage.compaction;
        if steps.purged.get() != number || steps.saved.get() == number {
            return Ok(());
        }
        let (_turn, from) = (self.publishing.acquire_permit(1).await?, Slot(steps.clean_from.get()));
        let oldest =
            self.snapshot_sets.borrow().get(&group.id).map(|set| set.oldest_file()).unwrap_or_default();
        if from <= oldest && self.export_slot(group.id).is_none_or(|export| from <= export) {
            steps.saved.set(number);
        }
        Ok(())
    }

    /// Removes the shard's files that a newer snapshot has superseded, or whose group has left. Earlier
    /// removals may have failed.
    async fn remove_old_snapshots(&self, directory: &Directory, number: u64) -> io::Result<Vec<Kept>> {
        let (_turn, place) = (self.publishing.acquire_permit(1).await?, self.options.directory.clone());
        let (paths, groups) = (env::unblock(move || fs::list(&place)).await?, directory.latest());
        let (mut needless, mut kept) = (Vec::new(), Vec::new());
        for path in paths {
            let owner =
                snapshot_files::owner_of(&path).filter(|(id, _)| directory.shard_of(*id) == self.shard);
            let Some((id, slot)) = owner else { continue };
            let steps = groups.all.get(&id).map(|group| &group.usage.compaction);
            match steps.filter(|steps| steps.saved.get() == number && self.newest(id).is_some()) {
                _ if groups.has_left(id) => needless.push(path),
                Some(steps) if slot < Some(Slot(steps.clean_from.get())) => needless.push(path),
                Some(_) => {}
                None => {
                    let why = format!(
                        "this node has no newer snapshot of group {id}; delete it if no class needs it"
                    );
                    kept.push(Kept { path, why });
                }
            }
        }
        kept.extend(env::unblock(move || remove_all(needless)).await);
        Ok(kept)
    }
}

//! Scrubs (reads and verifies) all files of a shard in the background, every `store.scrub_interval`. A
//! *delta* is a snapshot file that has only the changes since an earlier one, and a *chain* is a delta with
//! the files that it depends on. A chain is also verified after each new delta, because writing a delta does
//! not read those files.
//!
//! The scrubber does not lock the files, so they can be retired and reused meanwhile. An error counts only
//! for a file that is still needed.

use super::Core;
use super::install::CHUNK_BYTES;
use super::rate_limit::Pace;
use super::source::{Volume, read_exactly};
use super::values::COLLECTED_BYTES;
use crate::groups::Group;
use crate::index_files::IndexFiles;
use crate::snapshot_files::format::{self, Block, Part};
use crate::sync::env;
use crate::sync::env::file::{File, Open};
use quorate_core::base::GroupId;
use quorate_core::wire::hop::{Load, SnapshotId};
use quorate_runtime::fs;
use quorate_runtime::io::page_cache;
use quorate_runtime::log::{self, Health};
use quorate_store::SavedIndex;
use quorate_store::values::Values;
use std::collections::VecDeque;
use std::io;
use std::path::PathBuf;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

/// The rate of one shard. It is low because the log shares the disk.
const BYTES_PER_SECOND: u64 = 8 << 20;
const WATCH_PAUSE: Duration = Duration::from_millis(500);
/// How long a shard whose log is damaged waits for snapshots of its groups before the log stops.
const SAVE_WITHIN: Duration = Duration::from_secs(10);

/// The group that is being verified, followed by those that wait, each at most once.
pub(super) type Queue = VecDeque<GroupId>;

impl Core {
    fn scrub_pace(&self) -> Pace {
        Pace::new(
            BYTES_PER_SECOND,
            self.directory.as_ref().map_or_default(|it| it.storage().disk.sync_delay.clone()),
        )
    }

    /// Starts the periodic scrub of the log, the snapshots, the long values and the saved search indexes.
    pub(super) fn tend_scrubs(self: &Rc<Self>) {
        let (core, Some(directory)) = (self.clone(), self.directory.clone()) else { return };
        let interval = directory.config().store.scrub_interval;
        if interval.is_zero() {
            return;
        }
        env::detach(self.clone().watch_log(directory.storage().damage.log(self.shard)));
        env::detach(async move {
            let (damage, pace) = (&directory.storage().damage, core.scrub_pace());
            loop {
                env::sleep(interval).await;
                damage.log(core.shard).scrubs_asked.add(1);
                core.wake_data_plane();
                let groups = Vec::from_iter(core.snapshot_sets.borrow().keys().copied());
                for group in groups {
                    let volumes = core.snapshot_sets.borrow().get(&group).map(|set| set.durable());
                    for volume in volumes.unwrap_or_default() {
                        damage.scrubbed_bytes.add(volume.disk_bytes());
                        core.scrub_snapshot(volume, &pace).await;
                    }
                }
                for segment in core.values().map(Values::written_segments).unwrap_or_default() {
                    damage.scrubbed_bytes.add(core.scrub_values(segment, &pace).await);
                    // The error is ignored, because the task that writes values reports a failed write.
                    let _ = core.scrub_rows(segment).await;
                }
                let files = IndexFiles::of(&directory.config().node.dir, core.shard);
                for (group, path) in env::unblock(move || files.all()).await {
                    damage.scrubbed_bytes.add(core.scrub_index(group, path, &pace).await);
                }
            }
        });
    }

    /// Waits for the log's scrub to find damage. The log then stops, and the next start repairs it. The
    /// states in memory are intact, so they are saved first. That needs no peer, and keeps the writes that a
    /// replica of an eventually consistent group has not passed on.
    async fn watch_log(self: Rc<Self>, log: Arc<Health>) {
        let directory = self.directory.as_ref().expect("it scrubs");
        let files = log::directory(&directory.config().node.dir, self.shard.into());
        // The next start may not need the damaged part, so this file makes it report the finding anyway.
        let mark = directory.config().node.dir.join(format!("damaged-log-{}", self.shard));
        if env::file::remove(mark.clone()).await.is_ok() {
            self.report_damage("verifying the log", format!("the log in {} was damaged", files.display()));
        }
        env::wait_until(Duration::MAX, WATCH_PAUSE, async || log.is_damaged.get() != 0).await;
        let _ = env::unblock(move || fs::File::open_or_create(&mark, 0o644).map(drop)).await;
        let groups = directory.latest();
        let is_saved_here = |it: &&Arc<Group>| self.schedules_snapshots(it.id) && !self.is_suspended(it.id);
        let due = groups.hosted(self.shard).filter(is_saved_here).map(|it| (it.id, it.store.applied.get()));
        let (mut due, began) = (Vec::from_iter(due), env::now());
        let is_open =
            |(id, applied): &(GroupId, u64)| self.newest_slot(*id).0 < *applied && !self.is_dropped(*id);
        due.retain(is_open);
        for (group, _) in &due {
            self.hand_over(*group, Load::Wanted).await;
        }
        let within = SAVE_WITHIN.saturating_sub(env::since(began));
        env::wait_until(within, WATCH_PAUSE / 10, async || !due.iter().any(is_open)).await;
        log.may_stop.set(1);
        self.wake_data_plane();
    }

    /// Verifies a saved index, and returns the number of bytes read. The index in memory is intact, so a
    /// damaged file is written again.
    async fn scrub_index(&self, group: GroupId, path: PathBuf, pace: &Pace) -> u64 {
        let own = path.clone();
        // The index may have been dropped.
        let Ok(file) = env::unblock(move || fs::File::open(&own)).await else { return 0 };
        let (mut state, mut total) = ((file, [0; 16]), 0);
        loop {
            let (mut file, mut checksum) = state;
            let verify = move || {
                let verified = SavedIndex::verify_frame(&mut file, &mut checksum);
                file.descriptor().into_iter().for_each(page_cache::release);
                Ok(((file, checksum), verified?))
            };
            match env::unblock_apart(verify).await {
                Ok((_, 0)) => return total,
                Ok((next, bytes)) => {
                    (state, total) = (next, total + bytes as u64);
                    pace.spend(bytes).await;
                }
                Err(error) => {
                    let what = format!("the saved index {} is damaged: {error}", path.display());
                    self.report_damage("verifying an index", what);
                    self.group(group).inspect(|group| group.usage.has_damaged_index.set(1));
                    // This also wakes an idle group.
                    self.hand_over(group, Load::Wanted).await;
                    return total;
                }
            }
        }
    }

    /// Verifies the files of a snapshot. The state in memory is intact, so a damaged snapshot is replaced by
    /// a new one.
    async fn scrub_snapshot(&self, volume: Rc<Volume>, pace: &Pace) {
        let (id, parts) = (volume.id, volume.parts.clone());
        // Drop the reference, because the file of a snapshot that is in use cannot be reused for a new one.
        drop(volume);
        for part in &parts {
            let Err(error) = self.scrub(id, part, pace).await else { continue };
            let Some(id) = self.snapshot_with(id.group, part) else { return };
            self.report_damage(
                "verifying a snapshot",
                format!("the snapshot {} is damaged: {error}", part.path.display()),
            );
            if self.lose(id, &error) {
                self.hand_over(id.group, Load::Wanted).await;
            }
            return;
        }
    }

    /// Verifies a segment of values, and returns the number of bytes read. `Values` arranges the repair of
    /// damaged ones.
    async fn scrub_values(&self, segment: u32, pace: &Pace) -> u64 {
        let Some(files) = self.segments.as_ref().map(|segments| segments.files.clone()) else { return 0 };
        let (own, mut total) = (files.clone(), 0);
        let rows = env::unblock_apart(move || Ok(own.listed_rows(segment))).await.unwrap_or_default();
        for rows in
            rows.chunk_by(|(one, _), (next, _)| one.offset / COLLECTED_BYTES == next.offset / COLLECTED_BYTES)
        {
            let (own, rows) = (files.clone(), rows.to_vec());
            let bytes = env::unblock_apart(move || Ok(own.scrub(&rows))).await.unwrap_or_default();
            pace.spend(bytes).await;
            total += bytes as u64;
        }
        total
    }

    /// Queues the group's newest chain for verification.
    pub(super) fn scrub_later(self: &Rc<Self>, group: GroupId) {
        let mut queue = self.scrubs.borrow_mut();
        if queue.iter().skip(1).all(|waiting| *waiting != group) {
            queue.push_back(group);
        }
        let is_first = queue.len() == 1;
        drop(queue);
        if is_first {
            env::detach(self.clone().scrub_queued());
        }
    }

    async fn scrub_queued(self: Rc<Self>) {
        let (pace, next) = (self.scrub_pace(), || self.scrubs.borrow().front().copied());
        while let Some(group) = next() {
            // A received snapshot may have replaced the chain.
            if let Some(newest) = self.newest(group).filter(|newest| 1 < newest.parts.len()) {
                self.scrub_snapshot(newest, &pace).await;
            }
            self.scrubs.borrow_mut().pop_front();
        }
    }

    /// The group's newest snapshot that needs `part`.
    fn snapshot_with(&self, group: GroupId, part: &Part) -> Option<SnapshotId> {
        let volumes = self.snapshot_sets.borrow().get(&group)?.durable();
        volumes.iter().find(|volume| volume.parts.contains(part)).map(|volume| volume.id)
    }

    /// Verifies a plain file, such as a received snapshot, which has no checksummed blocks.
    async fn scrub_plain(&self, id: SnapshotId, part: &Part, pace: &Pace) -> io::Result<()> {
        let (file, mut check) = (File::open(&part.path, Open::Read).await?, self.verify.begin(id));
        let mut outcome = Ok(());
        for at in (0..part.bytes).step_by(CHUNK_BYTES) {
            pace.spend(CHUNK_BYTES).await;
            let bytes = read_exactly(&file, at, CHUNK_BYTES.min((part.bytes - at) as usize)).await;
            outcome = bytes.and_then(|bytes| check.update(&bytes).map_err(io::Error::other));
            if outcome.is_err() {
                break;
            }
        }
        file.release_pages().await;
        let _ = file.close().await;
        outcome.and_then(|()| check.finish().map_err(io::Error::other))
    }

    /// Verifies one file of a snapshot. A compressed (*packed*) file has a checksum for each block.
    async fn scrub(&self, id: SnapshotId, part: &Part, pace: &Pace) -> io::Result<()> {
        let (group, path) = (id.group, part.path.clone());
        if !env::unblock(move || format::is_packed(&path)).await? {
            return self.scrub_plain(id, part, pace).await;
        }
        let path = part.path.clone();
        let blocks = env::unblock(move || Block::list(&path)).await?;
        let (file, mut outcome) = (File::open(&part.path, Open::Read).await?, Ok(()));
        for block in blocks {
            pace.spend(block.length as usize).await;
            let stored = read_exactly(&file, block.at, block.length as usize).await;
            outcome = stored.and_then(|stored| block.verify(&stored));
            if outcome.is_err() || self.snapshot_with(group, part).is_none() {
                break;
            }
        }
        // The next pass must read the disk, not the page cache.
        file.release_pages().await;
        let _ = file.close().await;
        outcome
    }
}

//! Writes a shard's long values to their *segments* (append-only files), and collects the segments that are
//! mostly garbage.
//!
//! To *collect* a segment is to move its live values to another one and delete it. To *punch* it is to free
//! the space of dead values in place, by punching holes in the file. Each segment has an index file with one
//! *row* per value.

use super::Core;
use super::install::CHUNK_BYTES;
use super::rate_limit::Pace;
use super::source::Volume;
use crate::groups::Directory;
use crate::groups::stall::Stall;
use crate::sync::bell::Bell;
use crate::sync::env;
use crate::value_files::ValueFiles;
use glommio::sync::Semaphore;
use quorate_core::base::{GROUP_ONE, GroupId};
use quorate_runtime::io::driver::Doorbell;
use quorate_store::snapshot::inspect::Inspection;
use quorate_store::snapshot::merge::uses_stubs;
use quorate_store::values::{Location, Row, Values};
use std::io;
use std::path::PathBuf;
use std::rc::Rc;
use std::time::Duration;

/// The pause after a disk error.
const RETRY_PAUSE: Duration = Duration::from_secs(1);
const REPAIR_PAUSE_MAX: Duration = Duration::from_secs(8);
/// The most references that are released per acquisition of the index lock.
const RELEASED_AT_ONCE: usize = 512;
/// The bytes of a segment that are collected at a time.
pub(super) const COLLECTED_BYTES: u32 = 4 << 20;
/// On a nearly full disk, a segment is collected in this many steps, each of which frees its space before the
/// next.
const SHORT_STEPS: u32 = 32;

pub(super) struct Segments {
    pub files: ValueFiles,
    writing: Semaphore,
    collecting: Semaphore,
    write_pace: Pace,
    collect_pace: Pace,
}

impl Segments {
    pub fn new(files: ValueFiles, directory: &Directory) -> Segments {
        let [write_pace, collect_pace] =
            [(); 2].map(|()| Pace::new(0, directory.storage().disk.sync_delay.clone()));
        Segments {
            files,
            writing: Semaphore::new(1),
            collecting: Semaphore::new(1),
            write_pace,
            collect_pace,
        }
    }
}

impl Core {
    pub(super) fn values(&self) -> Option<&Values> {
        self.segments.as_ref().map(|segments| &*segments.files.values)
    }

    /// Starts the tasks. Must be called after the snapshots that the node has started from are in their
    /// snapshot sets.
    pub(super) fn tend_values(self: &Rc<Self>) {
        let Some(values) = self.values() else { return };
        let bells = [(); 3].map(|()| Bell::new());
        let [to_write, to_collect, to_repair] = bells.clone();
        values.set_writer(Box::new(move || bells.iter().for_each(Doorbell::ring)));
        let core = self.clone();
        env::detach(async move {
            loop {
                match core.write_values(false).await {
                    Ok(()) => to_write.rung().await,
                    Err(error) => core.pause_after("writing values", &error).await,
                }
            }
        });
        env::detach(self.clone().repair_values(to_repair));
        let core = self.clone();
        env::detach(async move {
            loop {
                match core.collect_garbage().await {
                    Ok(()) => to_collect.rung().await,
                    Err(error) => core.pause_after("collecting a segment of values", &error).await,
                }
            }
        });
    }

    /// Replaces values that reads have found damaged with copies from peers. Retries those that no peer
    /// sends.
    async fn repair_values(self: Rc<Self>, bell: Bell) {
        let (Some(values), mut pause) = (self.values(), RETRY_PAUSE) else { return };
        loop {
            values.take_damage_report().into_iter().for_each(|why| self.report_damage("reading values", why));
            let damaged = values.damaged();
            if damaged.is_empty() {
                pause = RETRY_PAUSE;
                bell.rung().await;
                continue;
            }
            for rows in damaged.chunk_by(|one, next| one.group == next.group) {
                let wanted = Vec::from_iter(rows.iter().map(|row| (row.digest, row.len)));
                let (group, pulled) = (rows[0].group, self.pull_damaged(rows[0].group, &wanted).await);
                self.count_repairs(pulled.fetched);
                // An entry waits here for the damaged value. The peers have already applied that entry and
                // may never have stored the version of the value that it needs, so waiting for them would not
                // help.
                let stall = self.group(group).and_then(|group| group.usage.stall.get());
                if pulled.has_denials && pulled.fetched == 0 && stall == Some(Stall::DamagedValue) {
                    values.fail(&format!("group {group} waits for a damaged value that no peer has"));
                }
            }
            if let Err(error) = self.write_values(true).await {
                self.pause_after("writing values", &error).await;
            }
            self.wake_data_plane();
            if damaged.iter().all(|row| values.is_damaged(row)) {
                env::sleep(pause).await;
                pause = (2 * pause).min(REPAIR_PAUSE_MAX);
            }
        }
    }

    /// Whether a replica is suspended (waits for repair) because of a damaged snapshot. That snapshot's
    /// values have no references and look like garbage, although its repair needs them.
    fn has_suspended(&self) -> bool {
        self.directory.as_ref().is_some_and(|it| {
            let suspended = it.storage().damage.suspended();
            suspended.iter().any(|(id, lack)| it.shard_of(*id) == self.shard && !lack.unusable.is_empty())
        })
    }

    pub(super) async fn pause_after(&self, operation: &'static str, error: &io::Error) {
        self.disk_error(GROUP_ONE, operation, error);
        env::sleep(RETRY_PAUSE).await;
    }

    /// Makes the full batches of values durable. With `all`, does so for every value stored so far.
    pub(super) async fn write_values(&self, all: bool) -> io::Result<()> {
        let Some(Segments { files, writing, write_pace, .. }) = &self.segments else { return Ok(()) };
        let Some(last) = files.values.unwritten(all).last().map(|it| (it.segment, it.offset)) else {
            return Ok(());
        };
        let _turn = writing.acquire_permit(1).await?;
        while files.values.durable_end(last.0) <= last.1 {
            let is_yielding = !files.values.is_writing_urgent() && write_pace.spend(0).await;
            let values = files.values.clone();
            env::unblock_apart(move || values.write_oldest(if is_yielding { 1 } else { usize::MAX })).await?;
            self.wake_data_plane();
        }
        Ok(())
    }

    /// Pauses the collection if it has delayed the log, unless the space is needed.
    async fn pace_collection(&self) {
        if let Some(Segments { files, collect_pace, .. }) = &self.segments
            && !files.values.is_collection_urgent()
        {
            collect_pace.spend(0).await;
        }
    }

    async fn collect_garbage(&self) -> io::Result<()> {
        let Some(values) = self.values().filter(|_| !self.has_suspended()) else { return Ok(()) };
        loop {
            while values.release(RELEASED_AT_ONCE) {
                env::yield_if_needed().await;
            }
            if values.is_disk_short() {
                self.punch_all().await?;
            }
            let Some(segment) = values.next_to_collect() else { return Ok(()) };
            self.collect(segment).await?;
            self.pace_collection().await;
        }
    }

    /// Punches holes where dead values are, which frees space without writing anything.
    async fn punch_all(&self) -> io::Result<()> {
        let Some(Segments { files, collecting, .. }) = &self.segments else { return Ok(()) };
        for segment in files.values.segments_to_punch() {
            let (_turn, own) = (collecting.acquire_permit(1).await?, files.clone());
            env::unblock_apart(move || own.punch(segment)).await?;
        }
        Ok(())
    }

    /// Removes all unneeded values from disk, except in the segments that it returns. An error is worth
    /// retrying.
    pub(super) async fn collect_all(&self) -> io::Result<Vec<(PathBuf, io::Error)>> {
        let Some(Segments { files, .. }) = &self.segments else { return Ok(Vec::new()) };
        let (values, mut failures) = (&files.values, Vec::new());
        if self.has_suspended() {
            return Err(io::Error::other("a replica waits for its repair"));
        }
        while values.release(RELEASED_AT_ONCE) {
            env::yield_if_needed().await;
        }
        let segments = values.segments_with_garbage();
        self.write_values(true).await?;
        for segment in segments {
            match self.collect(segment).await {
                Err(error)
                    if matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded) =>
                {
                    let path = files.path(segment);
                    return Err(io::Error::new(
                        error.kind(),
                        format!("cannot rewrite {}: {error}", path.display()),
                    ));
                }
                outcome => failures.extend(outcome.err().map(|error| (files.path(segment), error))),
            }
        }
        Ok(failures)
    }

    /// Moves the live values of a complete segment, and deletes it.
    async fn collect(&self, segment: u32) -> io::Result<()> {
        let Some(Segments { files, collecting, .. }) = &self.segments else { return Ok(()) };
        let _turn = collecting.acquire_permit(1).await?;
        let outcome =
            if files.values.has_segment(segment) { self.vacate(files, segment).await } else { Ok(true) };
        match outcome {
            Ok(false) => files.values.lost(segment),
            _ => files.values.collected(segment, outcome.is_ok()),
        }
        outcome.map(drop)
    }

    /// Moves a segment's live values, and returns whether it was deleted. If not, all values that it still
    /// holds are lost and wait for a repair.
    async fn vacate(&self, files: &ValueFiles, segment: u32) -> io::Result<bool> {
        let own = files.clone();
        let rows = env::unblock_apart(move || own.rows(segment)).await?;
        let mut rest = &rows[..];
        while let Some((first, _)) = rest.first() {
            let is_short = files.values.is_disk_short();
            let step = if is_short { rows.len() as u32 / SHORT_STEPS + 1 } else { u32::MAX };
            let is_near = |(at, _): &&(Location, Row)| at.offset - first.offset < COLLECTED_BYTES;
            let now;
            (now, rest) = rest.split_at(rest.iter().take(step as usize).take_while(is_near).count());
            if files.values.has_live_values(segment) {
                self.write_values(is_short).await?;
                self.pace_collection().await;
            }
            let (own, now) = (files.clone(), now.to_vec());
            env::unblock_apart(move || own.relocate(&now)).await?;
            if is_short && files.values.has_unwritten_moves(segment) {
                self.write_values(true).await?;
                let own = files.clone();
                env::unblock_apart(move || own.punch(segment)).await?;
            }
        }
        if !files.values.is_vacated(segment) {
            let own = files.clone();
            env::unblock_apart(move || own.give_up_missing(segment)).await?;
            self.repair_index(files, segment).await?;
        }
        // A repair may move a value at any time, so this is decided before the moves are written.
        let is_vacated = files.values.is_vacated(segment);
        if files.values.has_unwritten_moves(segment) {
            self.write_values(true).await?;
        }
        let own = files.clone();
        let remove = move || if is_vacated { own.delete(segment) } else { own.erase_remains(segment) };
        env::unblock_apart(remove).await.map(|()| is_vacated)
    }

    /// Verifies a segment's index, because a restart would not find a value whose index row is damaged.
    pub(super) async fn scrub_rows(&self, segment: u32) -> io::Result<()> {
        let Some(Segments { files, collecting, .. }) = &self.segments else { return Ok(()) };
        // A suspended replica has not claimed its values, so they look dead.
        if self.has_suspended() {
            return Ok(());
        }
        let _turn = collecting.acquire_permit(1).await?;
        self.repair_index(files, segment).await
    }

    /// Moves the values that a segment's index file has lost but the index in memory still has.
    async fn repair_index(&self, files: &ValueFiles, segment: u32) -> io::Result<()> {
        let (own, mut moved) = (files.clone(), 0);
        let unlisted = env::unblock_apart(move || Ok(own.unlisted(segment))).await?;
        let all = self.directory.as_ref().map(|directory| directory.latest());
        let groups = Vec::from_iter(all.iter().flat_map(|all| all.hosted(self.shard)).map(|group| group.id));
        let mut rest = &unlisted[..];
        while !rest.is_empty() {
            let ends = rest.iter().scan(0, |bytes, at| Some(std::mem::replace(bytes, *bytes + at.len)));
            let now;
            (now, rest) = rest.split_at(ends.take_while(|before| *before < COLLECTED_BYTES).count());
            let (own, now, groups) = (files.clone(), now.to_vec(), groups.clone());
            moved += env::unblock_apart(move || own.relist(&now, &groups)).await?;
            self.write_values(true).await?;
        }
        if 0 < moved {
            let what = format!("the index of {} is damaged", files.path(segment).display());
            self.report_damage("verifying values", what);
            self.count_repairs(moved);
        }
        if moved < unlisted.len() {
            for snapshot in groups.iter().filter_map(|group| self.newest(*group)) {
                // The scrubber reports a damaged snapshot.
                let _ = note_lost(&files.values, &snapshot, &unlisted).await;
            }
        }
        Ok(())
    }

    /// Frees the values that were needed only by snapshots that are now gone.
    pub(super) fn note_retention(&self, group: GroupId) {
        let oldest = self.snapshot_sets.borrow().get(&group).and_then(|set| set.oldest_slot());
        if let Some((values, oldest)) = self.values().zip(oldest) {
            values.set_oldest(group, self.export_slot(group).map_or(oldest, |export| export.min(oldest)));
        }
    }

    pub(super) fn drop_values(&self, group: GroupId) {
        self.note_base(group);
        self.values().into_iter().for_each(|values| values.set_oldest(group, Values::DROPPED));
    }
}

/// Schedules the repair of values that were lost together with their index rows. Peers find a value by its
/// digest, which now exists only in a snapshot.
async fn note_lost(values: &Values, snapshot: &Volume, lost: &[Location]) -> io::Result<()> {
    let (mut inspection, total) = (Inspection::of_any(), snapshot.len().await?);
    // The first call turns on the collection of values.
    inspection.take_values();
    for offset in (0..total).step_by(CHUNK_BYTES) {
        let chunk = snapshot.read_chunk(offset, CHUNK_BYTES.min((total - offset) as usize)).await?;
        if offset == 0 && !uses_stubs(&chunk) {
            break;
        }
        inspection.feed(&chunk).map_err(|damage| io::Error::other(damage.to_string()))?;
        for (digest, _) in inspection.take_values() {
            values.note_if_lost(snapshot.id.group, &digest, lost);
        }
        env::yield_if_needed().await;
    }
    Ok(())
}

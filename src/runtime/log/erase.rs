//! Erases from the log's files every entry that they hold when the erasure begins.
//!
//! The erasure waits until each group has compacted its current entries. It then removes every segment from
//! the log, by starting new segments and copying the records that are still needed to the archive, and fills
//! (*wipes*) the old files with zeros. The archive alternates between two files, and compacting it moves it
//! to the other. So the erasure finally wipes the archive's unused file, compacts the archive, and wipes the
//! file that it has left. The *mirror*, which is a second copy of the log's headers and short bodies, is
//! emptied for each wiped file.

use super::Fatal;
use super::archive::{FILES, side};
use super::compact::{FULL_PAUSE, lacking};
use super::writer::{ERASE, Free, Log};
use crate::io::driver::ALIGN;
use crate::io::{Driver, Op, Outcome};
use quorate_core::base::{GroupId, Instant, SharedCounter, Slot, SortedMap, SortedSet, lock};
use std::io;
use std::path::PathBuf;
use std::sync::Mutex;
use std::time::Duration;

const WIPE_BYTES: u64 = 256 << 10;
/// How often the groups' compaction points are checked. There may be thousands of groups.
const CHECK_EVERY: Duration = Duration::from_millis(50);

/// Lets another thread request an erasure of the log and follow its progress.
#[derive(Default)]
pub struct Erasure {
    /// The number of the newest requested erasure. `done` is that of the newest completed one.
    asked: SharedCounter,
    done: SharedCounter,
    /// The groups that have yet to compact, each with the slot that it must reach.
    awaited: Mutex<SortedMap<GroupId, Slot>>,
    /// The mirror files that the erasure could not empty.
    failures: Mutex<Vec<(PathBuf, io::Error)>>,
}

impl Erasure {
    /// Requests the erasure `number`, unless it has been requested already. Numbers must increase.
    pub fn begin(&self, number: u64) {
        self.asked.set(number.max(self.asked.get()));
    }
    /// Takes the files that the last erasure could not empty, with their errors.
    pub fn take_failures(&self) -> Vec<(PathBuf, io::Error)> {
        std::mem::take(&mut lock(&self.failures))
    }
    /// Whether the erasure `number` is complete.
    pub fn is_done(&self, number: u64) -> bool {
        number <= self.done.get()
    }
    /// The slot up to which `group` must still compact, if the erasure is waiting for it.
    pub fn awaited(&self, group: GroupId) -> Option<Slot> {
        lock(&self.awaited).get(&group).copied()
    }
}

/// The stages of an erasure, in order.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Stage {
    Compactions,
    Segments,
    /// Zeroes the file to which the archive will move.
    NextArchive,
    /// Waits until a compaction has moved the archive out of this epoch.
    Compaction(u32),
    OldArchive,
    Done,
}

/// A file that is being zeroed.
struct Wipe {
    file: u16,
    offset: u64,
    end: u64,
    in_flight: bool,
    not_before: Instant,
}

pub(super) struct Erasing {
    number: u64,
    stage: Stage,
    /// The groups that have yet to compact, each with the slot that it must reach.
    targets: SortedMap<GroupId, Slot>,
    check_at: Instant,
    /// The files of segments that may hold old entries.
    dirty: SortedSet<u16>,
    failures: Vec<(PathBuf, io::Error)>,
    wipe: Option<Wipe>,
}

impl Log {
    /// Whether this file must not be used again before it is zeroed.
    pub(super) fn is_dirty(&self, file: u16) -> bool {
        self.erasing.as_ref().is_some_and(|erasing| erasing.dirty.contains(&file))
    }
    /// Whether the next batch must start a new segment, because the active one or a spare still has to be
    /// wiped.
    #[inline]
    pub(super) fn must_change_segment(&self) -> bool {
        // Free files are zeroed first, so that the next spare can be one of them.
        self.erasing.as_ref().is_some_and(|erasing| erasing.wipe.is_none())
            && self.has_next()
            && self.pending_preamble.is_empty()
            && self.active().opened_by != 0
            && self.spares.iter().chain([self.active()]).any(|segment| self.is_dirty(segment.file))
    }
    /// Returns whether the erasure needs the archive to be compacted now, and whether it needs the archive to
    /// be left alone because one of its files is being zeroed.
    pub(super) fn erasure_needs(&self) -> (bool, bool) {
        let Some(Erasing { stage, wipe, .. }) = self.erasing.as_deref() else { return (false, false) };
        let is_wiped = wipe.as_ref().is_some_and(|wipe| FILES.contains(&wipe.file));
        (*stage == Stage::Compaction(self.archive.committed.epoch), is_wiped)
    }
    /// When `erase` next has work to do.
    pub(super) fn erase_at(&self) -> Option<Instant> {
        let wipe = self.erasing.as_ref()?.wipe.as_ref().filter(|wipe| !wipe.in_flight)?;
        // A write that lands after the mirror was emptied would bring entries back.
        self.mirror.as_ref().is_none_or(|mirror| !mirror.is_writing(wipe.file)).then_some(wipe.not_before)
    }

    /// Does the next step of the erasure that `shared` asks for, if any. Returns whether it did.
    #[inline]
    pub(crate) fn erase(&mut self, shared: &Erasure, driver: &mut dyn Driver) -> bool {
        shared.done.get() < shared.asked.get() && self.failed.is_none() && self.step_erasure(shared, driver)
    }

    #[cold]
    fn step_erasure(&mut self, shared: &Erasure, driver: &mut dyn Driver) -> bool {
        let is_outdated = |erasing: &Erasing| erasing.number < shared.asked.get() && erasing.wipe.is_none();
        if self.erasing.as_deref().is_none_or(is_outdated) {
            let (number, check_at) = (shared.asked.get(), driver.now());
            let targets = self.index.groups().map(|(id, group)| (id, group.newest())).collect();
            let (stage, dirty, failures, wipe) = (Stage::Compactions, SortedSet::new(), Vec::new(), None);
            self.erasing =
                Some(Box::new(Erasing { number, stage, targets, check_at, dirty, failures, wipe }));
        }
        if self.erasing_mut().wipe.is_some() {
            return self.write_zeros(driver);
        }
        let stage = self.erasing_mut().stage;
        let next = match stage {
            Stage::Compactions if driver.now() < self.erasing_mut().check_at => Ok(stage),
            Stage::Compactions => Ok(self.await_compactions(shared, driver.now())),
            Stage::Segments => self.erase_segments(driver),
            Stage::NextArchive | Stage::OldArchive => self.wipe_archive(stage, driver),
            Stage::Compaction(epoch) if self.archive.committed.epoch == epoch => {
                self.retire();
                Ok(stage)
            }
            Stage::Compaction(_) => Ok(Stage::OldArchive),
            Stage::Done => {
                let Erasing { number, failures, .. } = *self.erasing.take().expect("it has a stage");
                *lock(&shared.failures) = failures;
                shared.done.set(number);
                return true;
            }
        };
        match next {
            Ok(next) => self.erasing_mut().stage = next,
            Err((file, error)) => self.fail(Fatal::Open { file: self.path(file), error }),
        }
        self.erasing_mut().stage != stage
    }

    fn erasing_mut(&mut self) -> &mut Erasing {
        self.erasing.as_mut().expect("an erasure is in progress")
    }

    fn await_compactions(&mut self, shared: &Erasure, now: Instant) -> Stage {
        let (erasing, mut awaited) = (self.erasing.as_mut().expect("it has begun"), lock(&shared.awaited));
        let is_behind = |id: &GroupId, slot: &Slot| {
            self.index.group(*id).is_some_and(|group| group.compacted_durably < group.newest().min(*slot))
        };
        erasing.targets.retain(|id, slot| is_behind(id, slot));
        awaited.clone_from(&erasing.targets);
        erasing.check_at = now.after(CHECK_EVERY);
        if !erasing.targets.is_empty() {
            return Stage::Compactions;
        }
        erasing.dirty = (1..=self.file_count).collect();
        Stage::Segments
    }

    /// Does the next step of clearing the segments: wipes a free file, moves on to a new segment, or retires
    /// the oldest. Returns the next stage.
    fn erase_segments(&mut self, driver: &mut dyn Driver) -> Result<Stage, (u16, io::Error)> {
        if let Some(at) = self.free.iter().position(|free| self.is_dirty(free.file)) {
            let file = self.free.remove(at).file;
            self.begin_wipe(file, driver)?;
        } else if self.erasing_mut().dirty.is_empty() {
            return Ok(Stage::NextArchive);
        } else if self.must_change_segment() {
            self.request_marker(driver.now());
        } else {
            self.retire();
        }
        Ok(Stage::Segments)
    }

    /// Starts wiping the archive's unused file, once the archive is not being written. Returns the next
    /// stage.
    fn wipe_archive(&mut self, stage: Stage, driver: &mut dyn Driver) -> Result<Stage, (u16, io::Error)> {
        let epoch = self.archive.committed.epoch;
        if self.is_rewriting() || self.archive.epoch_stated != epoch {
            return Ok(stage);
        }
        let file = FILES[side(epoch + 1)];
        match self.open_archive(driver, epoch + 1, false) {
            Ok(()) => self.begin_wipe(file, driver)?,
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) if lacking(&error).is_some() => return Ok(stage),
            Err(error) => return Err((file, error)),
        }
        Ok(if stage == Stage::NextArchive && epoch != 0 { Stage::Compaction(epoch) } else { Stage::Done })
    }

    pub(super) fn handle(&self, file: u16) -> crate::io::FileId {
        match FILES.iter().position(|archive| *archive == file) {
            Some(side) => self.archive.files[side].expect("it was opened"),
            None => self.file(file),
        }
    }

    fn begin_wipe(&mut self, file: u16, driver: &mut dyn Driver) -> Result<(), (u16, io::Error)> {
        let end = driver.file_len(self.handle(file)).map_err(|error| (file, error))?;
        self.mirror.iter_mut().for_each(|mirror| mirror.forget(file));
        let end = end.next_multiple_of(ALIGN as u64).max(ALIGN as u64);
        self.erasing_mut().wipe =
            Some(Wipe { file, offset: 0, end, in_flight: false, not_before: driver.now() });
        Ok(())
    }

    fn write_zeros(&mut self, driver: &mut dyn Driver) -> bool {
        if self.erase_at().is_none_or(|at| driver.now() < at) {
            return false;
        }
        if let Some(Wipe { file, offset: 0, .. }) = self.erasing_mut().wipe {
            // The mirror holds the bodies of short entries.
            let emptied = self.empty_mirror(file);
            self.erasing_mut().failures.extend(emptied.err());
        }
        let wipe = self.erasing_mut().wipe.as_mut().expect("it is due");
        wipe.in_flight = true;
        let (file, offset, len) = (wipe.file, wipe.offset, WIPE_BYTES.min(wipe.end - wipe.offset) as usize);
        let mut buffer = driver.buffer(len);
        buffer.space()[..len].fill(0);
        buffer.len = len;
        driver
            .submit(Op::Write { file: self.handle(file), offset, buffer, durable: true }, self.token(ERASE));
        true
    }

    /// Handles the completion of a write of zeros.
    pub(super) fn wiped(&mut self, outcome: Outcome, driver: &mut dyn Driver) {
        let wipe = self.erasing_mut().wipe.as_mut().expect("a write belongs to a wipe");
        wipe.in_flight = false;
        let (file, offset, end) = (wipe.file, wipe.offset, wipe.end);
        match outcome {
            Outcome::Written(buffer) => {
                wipe.offset += buffer.len as u64;
                driver.release(buffer);
            }
            Outcome::Failed { error, buffer } if lacking(&error).is_some() => {
                wipe.not_before = driver.now().after(FULL_PAUSE);
                buffer.into_iter().for_each(|buffer| driver.release(buffer));
            }
            Outcome::Failed { error, .. } => {
                return self.fail(Fatal::Write { file: self.path(file), offset, error });
            }
            _ => unreachable!("a write completes as written or failed"),
        }
        let erasing = self.erasing_mut();
        if erasing.wipe.take_if(|wipe| end <= wipe.offset).is_some() && erasing.dirty.remove(&file) {
            self.free.push(Free { file, filled: end == u64::from(self.options.segment_bytes) });
        }
    }
}

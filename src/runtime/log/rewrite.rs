//! Rewriting: copies the live (still needed) records of the oldest segment to a separate file, the *archive*,
//! so that an idle or stalled group does not pin the log. The same [`Job`] compacts the archive, by copying
//! it to its other file.
//!
//! A job has one operation in flight and handles one read's worth of records at a time. Appends never wait
//! for it. It selects records by the index, which includes records that are not durable yet. Its result is
//! therefore committed only when everything that was appended before it finished is durable.
//!
//! A `Drop`, a `Reset` or an entry that replaces others may void archived records. Such a *tombstone* is
//! therefore copied to the archive even when it is dead itself. Otherwise recovery would bring those records
//! back.
//!
//! When the archive is longer than twice its live bytes plus a quarter of a segment, its live records are
//! copied to the other archive file, under the archive's next *epoch* number. Segments are not rewritten
//! meanwhile.

use super::archive::{self, FILES, Tail, side};
use super::compact::{FULL_PAUSE, lacking};
use super::index::Location;
use super::record::{self, BATCH_HEADER, Checksum, Flaw, Found, Records};
use super::segment::FIRST_BATCH;
use super::writer::{Log, REWRITE};
use super::{Fatal, index};
use crate::io::driver::{ALIGN, OpenOptions};
use crate::io::{Driver, FileId, Op, Outcome};
use bytes::Bytes;
use quorate_core::base::{GROUP_ONE, Instant};
use quorate_core::wire::hop::{RecordKind, Stored};
use std::io;

/// The segments that a log may hold beyond twice its live bytes, the one being written included.
const SLACK_SEGMENTS: u64 = 4;
/// The bounds of one read, and of the records gathered for one write. At the lower bound, padding is still at
/// most a quarter of a compacted archive, so compaction does not trigger itself.
const STEP_BYTES_MIN: u64 = 16 << 10;
const STEP_BYTES_MAX: u64 = 256 << 10;
/// Reads are this many times as long while the log is at least this many segments over its budget.
const CATCH_UP: u64 = 4;

/// The most bytes that a log of several groups needs, in segments and archive, once rewriting has caught up.
/// `live_bytes` is `Log::live_bytes`.
pub fn bytes_max(live_bytes: u64, segment_bytes: u32) -> u64 {
    segments_budget(live_bytes, segment_bytes) + archive_budget(0, segment_bytes)
}
/// The size of the segments above which rewriting starts. Over half of their bytes are dead by then, so
/// rewriting at most doubles the bytes written.
fn segments_budget(live_bytes: u64, segment_bytes: u32) -> u64 {
    2 * live_bytes + SLACK_SEGMENTS * u64::from(segment_bytes)
}
/// The length of the archive above which it is compacted.
fn archive_budget(live_bytes: u64, segment_bytes: u32) -> u64 {
    2 * live_bytes + u64::from(segment_bytes / 4).max(2 * STEP_BYTES_MIN)
}

/// The archive of a running log.
#[derive(Default)]
pub(super) struct Archive {
    /// The end of the archive that the log's new batch headers record.
    pub committed: Tail,
    /// The epoch that the newest durable batch records. The file of the other epoch may be overwritten.
    pub epoch_stated: u32,
    /// The two files, once opened, indexed by `archive::side`.
    pub files: [Option<FileId>; 2],
    job: Option<Job>,
}

/// What a job copies.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Input {
    Segment { sequence: u32, file: u16 },
    Archive { epoch: u32 },
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Stage {
    /// Creates the file of a new epoch and syncs its directory.
    Create,
    /// Writes that file's header.
    Header,
    Copy,
    /// Waits until the batch of the log with this number is durable.
    Commit(u64),
}

struct Job {
    input: Input,
    stage: Stage,
    /// The offset of the next batch of the input, and the input's end.
    offset: u64,
    end: u64,
    /// The checksum of the previous batch of the input.
    chain: Option<Checksum>,
    /// The size of the next read. It grows when a batch is longer.
    read_bytes: u64,
    /// The epoch that the job writes.
    epoch: u32,
    /// The end of the job's output so far. Until a new epoch has its header, this is the committed end.
    written: Tail,
    /// The end after the write in flight.
    writing: Option<Tail>,
    /// The records for the next write, with their locations in the input.
    output: Vec<(Location, Stored)>,
    output_bytes: usize,
    in_flight: bool,
    not_before: Instant,
}

impl Input {
    fn file(self) -> u16 {
        match self {
            Input::Segment { file, .. } => file,
            Input::Archive { epoch } => FILES[side(epoch)],
        }
    }
    fn location(self, offset: u64) -> Location {
        match self {
            Input::Segment { sequence, .. } => Location { segment: sequence, position: offset as u32 },
            Input::Archive { epoch } => Location::in_archive(epoch, offset),
        }
    }
}

impl Archive {
    /// The file number, open file and written length of the epoch that holds `at`.
    pub(super) fn holding(&self, at: Location) -> (u16, FileId, u64) {
        let written = self.job.as_ref().map(|job| job.written).filter(|tail| at.is_in_epoch(tail.epoch));
        let tail = written.unwrap_or(self.committed);
        (FILES[side(tail.epoch)], self.file(tail.epoch), tail.bytes)
    }
    fn file(&self, epoch: u32) -> FileId {
        self.files[side(epoch)].expect("an epoch in use is open")
    }
    /// Whether a job reads the oldest segment.
    pub(super) fn is_reading_segment(&self) -> bool {
        self.job.as_ref().is_some_and(|job| matches!(job.input, Input::Segment { .. }))
    }
    /// Commits the job if it is done and the log is durable up to its end. Returns whether it did.
    pub(super) fn commit(&mut self, durable_through: u64) -> bool {
        let is_done = |job: &mut Job| matches!(job.stage, Stage::Commit(batch) if batch <= durable_through);
        self.job.take_if(is_done).map(|job| self.committed = job.written).is_some()
    }
}

impl Log {
    /// The bytes of the records that are still needed, in segments and archive.
    pub(crate) fn live_bytes(&self) -> u64 {
        let usage = self.index.usage();
        usage.in_segments + usage.in_archive
    }
    /// The length of the archive; 0 if the log has none.
    pub(crate) fn archive_bytes(&self) -> u64 {
        self.archive.committed.bytes
    }
    /// Whether a segment is being rewritten or the archive compacted.
    pub(crate) fn is_rewriting(&self) -> bool {
        self.archive.job.is_some()
    }

    /// Starts a job if the archive or the segments exceed their budget, or an erasure needs one.
    /// `oldest_is_pinned` means that the oldest segment still has live records.
    pub(super) fn plan_rewrite(&mut self, oldest_is_pinned: bool) {
        let (must_compact, is_wiped) = self.erasure_needs();
        // Do not start while a live record's body is damaged. It cannot be copied, and will be restored at
        // its current location.
        self.missing.retain(|_, header| self.index.is_live(header));
        if self.is_rewriting() || is_wiped || !self.missing.is_empty() {
            return;
        }
        let (tail, segment_bytes) = (self.archive.committed, self.options.segment_bytes);
        if must_compact || archive_budget(self.index.usage().in_archive, segment_bytes) < tail.bytes {
            if self.archive.epoch_stated == tail.epoch {
                self.start_job(Input::Archive { epoch: tail.epoch }, tail.bytes, tail.epoch + 1);
            }
            return;
        }
        let oldest = &self.segments[0];
        // A group that has the log to itself delays nobody, and its next snapshot frees the segment.
        let is_alone = !oldest.highest.is_empty() && self.index.has_one_group_since(oldest.sequence);
        let is_due = || self.is_dirty(oldest.file) || !is_alone && 0 < self.excess();
        if oldest_is_pinned && oldest.sequence < self.durable_end.segment && is_due() {
            let input = Input::Segment { sequence: oldest.sequence, file: oldest.file };
            self.start_job(input, oldest.end.into(), tail.epoch.max(1));
        }
    }
    /// By how many bytes the segments exceed their budget.
    fn excess(&self) -> u64 {
        let (live, segment) = (self.index.usage().in_segments, u64::from(self.options.segment_bytes));
        // When disk space is low, the log cannot grow by `SLACK_SEGMENTS`, so a few live bytes are
        // rewritten early. Many are not rewritten at all, because the copy would take the space that
        // snapshots need.
        let budget = match self.space_max.get() {
            u64::MAX => segments_budget(live, self.options.segment_bytes),
            _ if live <= segment / 4 => 2 * segment,
            _ => u64::MAX,
        };
        (self.needed_bytes() - self.archive_bytes()).saturating_sub(budget)
    }
    fn step_bytes(&self) -> u64 {
        let bytes = u64::from(self.options.segment_bytes / 4).clamp(STEP_BYTES_MIN, STEP_BYTES_MAX);
        bytes.next_multiple_of(ALIGN as u64)
    }
    fn start_job(&mut self, input: Input, end: u64, epoch: u32) {
        let written = self.archive.committed;
        let is_behind = CATCH_UP * u64::from(self.options.segment_bytes) <= self.excess();
        self.archive.job = Some(Job {
            input,
            stage: if epoch == written.epoch { Stage::Copy } else { Stage::Create },
            offset: FIRST_BATCH.into(),
            end,
            chain: None,
            read_bytes: self.step_bytes() * if is_behind { CATCH_UP } else { 1 },
            epoch,
            written,
            writing: None,
            output: Vec::new(),
            output_bytes: 0,
            in_flight: false,
            not_before: Instant::ZERO,
        });
    }

    /// When `rewrite` next has work to do.
    pub(super) fn rewrite_at(&self) -> Option<Instant> {
        let job = self.archive.job.as_ref()?;
        (!job.in_flight && !matches!(job.stage, Stage::Commit(_))).then_some(job.not_before)
    }
    /// Does the job's next step if it is due. Returns whether it did.
    pub(super) fn rewrite(&mut self, driver: &mut dyn Driver) -> bool {
        if self.failed.is_some() || self.rewrite_at().is_none_or(|at| driver.now() < at) {
            return false;
        }
        // A segment can die during the job. On a full disk that is the only way to reclaim it.
        let is_needless = self.archive.is_reading_segment() && self.oldest_is_dead();
        let mut job = self.archive.job.take().expect("a step is due");
        let is_read = job.offset == job.end;
        let op = match job.stage {
            _ if is_needless => None,
            Stage::Create => match self.open_archive(driver, job.epoch, true) {
                Ok(()) => Some(Op::SyncDirectory { path: self.options.directory.clone() }),
                Err(error) => {
                    self.step_failed(&mut job, error, driver.now());
                    self.archive.job = Some(job);
                    return true;
                }
            },
            Stage::Header => Some(self.write_op(&mut job, driver)),
            _ if is_read && job.output.is_empty() => None,
            _ if is_read || self.step_bytes() <= job.output_bytes as u64 => {
                Some(self.write_op(&mut job, driver))
            }
            _ => Some(self.read_op(&job, driver)),
        };
        job.in_flight = op.is_some();
        if op.is_none() {
            job.stage = Stage::Commit(self.number);
        }
        self.archive.job = Some(job);
        match op {
            Some(op) => driver.submit(op, self.token(REWRITE)),
            None => self.retire(),
        }
        true
    }
    /// Opens the file of an epoch unless it is open.
    pub(super) fn open_archive(
        &mut self,
        driver: &mut dyn Driver,
        epoch: u32,
        create: bool,
    ) -> io::Result<()> {
        if self.archive.files[side(epoch)].is_none() {
            let options = OpenOptions { create, write: true, direct: true };
            self.archive.files[side(epoch)] = Some(driver.open(&self.path(FILES[side(epoch)]), options)?);
        }
        Ok(())
    }
    fn read_op(&self, job: &Job, driver: &mut dyn Driver) -> Op {
        let file = match job.input {
            Input::Segment { file, .. } => self.file(file),
            Input::Archive { epoch } => self.archive.file(epoch),
        };
        let len = job.read_bytes.min(job.end - job.offset) as usize;
        Op::Read { file, offset: job.offset, len, buffer: driver.buffer(len) }
    }
    fn write_op(&self, job: &mut Job, driver: &mut dyn Driver) -> Op {
        let len = (BATCH_HEADER + job.output_bytes).next_multiple_of(ALIGN);
        let mut buffer = driver.buffer(len);
        buffer.len = len;
        let out = &mut buffer.space()[..len];
        let tail = if job.stage == Stage::Header {
            Tail::begin(&self.options, job.epoch, out)
        } else {
            let records = job.output.iter().map(|(_, stored)| stored);
            job.written.append(&self.keys, self.options.generation, records, out)
        };
        job.writing = Some(tail);
        Op::Write {
            file: self.archive.file(job.epoch),
            offset: tail.bytes - len as u64,
            buffer,
            durable: true,
        }
    }

    /// Handles the completion of the job's operation.
    pub(super) fn rewritten(&mut self, outcome: Outcome, driver: &mut dyn Driver) {
        let mut job = self.archive.job.take().expect("an operation belongs to a job");
        job.in_flight = false;
        match outcome {
            Outcome::Synced => job.stage = Stage::Header,
            Outcome::Read(buffer) => {
                if let Err((offset, flaw)) = self.gather(&mut job, buffer.bytes()) {
                    self.fail(Fatal::Damaged { file: self.path(job.input.file()), offset, flaw });
                }
                driver.release(buffer);
            }
            Outcome::Written(buffer) => {
                self.figures.archived_bytes += buffer.len as u64;
                if job.stage == Stage::Copy
                    && let Some(mirror) = &mut self.mirror
                {
                    let is_first = job.written.bytes == u64::from(FIRST_BATCH);
                    mirror.add(driver.now(), FILES[side(job.epoch)], is_first, 0, buffer.bytes());
                }
                driver.release(buffer);
                self.relocate(&mut job);
            }
            Outcome::Failed { error, buffer } => {
                buffer.into_iter().for_each(|buffer| driver.release(buffer));
                self.step_failed(&mut job, error, driver.now());
            }
            _ => unreachable!("a job has only file operations"),
        }
        self.archive.job = Some(job);
    }
    /// Lack of space postpones the step, which then writes all its bytes again. Any other error stops the node.
    fn step_failed(&mut self, job: &mut Job, error: io::Error, now: Instant) {
        let (writing, file) = (job.writing.take(), self.path(FILES[side(job.epoch)]));
        if lacking(&error).is_some() {
            job.not_before = now.after(FULL_PAUSE);
            return;
        }
        self.fail(match (job.stage, writing) {
            (Stage::Create, _) => Fatal::Open { file, error },
            (Stage::Header, _) => Fatal::Write { file, offset: 0, error },
            (_, Some(_)) => Fatal::Write { file, offset: job.written.bytes, error },
            (_, None) => Fatal::Read { file: self.path(job.input.file()), offset: job.offset, error },
        });
    }
    /// Points the index at the records that have been written.
    fn relocate(&mut self, job: &mut Job) {
        let mut to = job.written.location();
        to.position += BATCH_HEADER as u32;
        for (from, stored) in job.output.drain(..) {
            self.index.relocate(&stored, from, to);
            to.position += record::record_bytes(&stored) as u32;
        }
        job.written = job.writing.take().expect("a write was in flight");
        (job.stage, job.output_bytes) = (Stage::Copy, 0);
    }

    /// Collects the records to keep from the complete batches in `bytes`. An error has the offset of the
    /// damage.
    fn gather(&mut self, job: &mut Job, mut bytes: &[u8]) -> Result<(), (u64, Flaw)> {
        if (bytes.len() as u64) < job.read_bytes.min(job.end - job.offset) {
            return Err((job.offset + bytes.len() as u64, Flaw::Length));
        }
        let keys = self.keys.clone();
        while !bytes.is_empty() {
            let (offset, at) = (job.offset, job.input.location(job.offset));
            let (header, checksum) = archive::durable_header(&keys, bytes, (at, job.end - offset), job.chain)
                .map_err(|flaw| (offset, flaw))?;
            let Some((batch, rest)) = bytes.split_at_checked(header.length as usize) else {
                job.read_bytes = job.read_bytes.max(header.length.into());
                break;
            };
            let mut records = Records::of(&keys, header, batch);
            while let Some(found) = records.read() {
                let found = found.map_err(|flaw| (offset + records.at() as u64, flaw))?;
                if let Some(stored) = self.keep(&found).map_err(|flaw| (offset + found.at as u64, flaw))? {
                    self.index.note_archived(stored.group);
                    job.output_bytes += record::record_bytes(&stored);
                    job.output.push((found.header.location(), stored));
                }
            }
            (job.offset, job.chain, bytes) = (offset + u64::from(header.length), Some(checksum), rest);
        }
        Ok(())
    }
    /// The form in which the record goes into the archive, or `None` if it is not needed there.
    fn keep(&self, Found { header, body, .. }: &Found<'_>) -> Result<Option<Stored>, Flaw> {
        let is_in_preamble = header.group == GROUP_ONE && index::is_state(header.kind);
        let is_live = !is_in_preamble && self.index.is_live(header);
        if !is_live && !self.index.is_tombstone(header.location()) {
            return Ok(None);
        }
        if !is_live && header.kind == RecordKind::Entry {
            // A dead entry only has to truncate older entries in the archive. It is never replayed, so it
            // needs no body.
            return Ok(Some(header.with_any_body(Bytes::new())));
        }
        header.with_body(Bytes::copy_from_slice(body)).map(Some)
    }
}

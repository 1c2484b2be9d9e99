//! Recycles the log's segments (files of fixed size) that are no longer needed and prepares new ones in
//! advance, in small steps while the log runs. A prepared segment is a *spare*.
//!
//! Overwriting blocks is the fastest write to sync, because no file system metadata changes. A new segment is
//! therefore filled with zeros, which doubles the bytes written. That does not pay when the disk is the
//! bottleneck, so space is allocated first, and a segment that is needed before it is fully zeroed is used as
//! it is.

use super::Fatal;
use super::segment::{self, FIRST_BATCH, Segment, SegmentHeader};
use super::writer::{Free, Log, PREPARE};
use crate::io::driver::{ALIGN, Buffer};
use crate::io::{Driver, Op, Outcome};
use quorate_core::base::Instant;
use std::io;
use std::time::Duration;

/// Zeros are written in chunks of this size, one at a time, because a synced log write may have to wait for
/// one.
const WRITE_BYTES: u32 = 64 << 10;
/// The pause between chunks of zeros while the log is idle.
const PACE: Duration = Duration::from_millis(1);
/// The next segment is filled with zeros this many times as fast as the active one fills with records.
/// Filling it all at once would delay log writes. The limit does not apply while the log is idle.
const LEAD: u64 = 2;
/// The disk counts as busy when recent writes take longer than `BUSY_FACTOR` times the fastest write plus
/// `BUSY_BEYOND`.
const BUSY_FACTOR: u64 = 4;
const BUSY_BEYOND: Duration = Duration::from_micros(500);
/// A disk whose writes take at least this long needs overlapping writes to hide its latency.
const SLOW_FROM: Duration = Duration::from_millis(4);
/// Pause after the disk was found full.
pub(super) const FULL_PAUSE: Duration = Duration::from_secs(1);

const ENOSPC: i32 = 28;
const ENFILE: i32 = 23;
const EMFILE: i32 = 24;
const EDQUOT: i32 = 122;

/// A segment that is being prepared.
pub(super) struct Preparing {
    file: u16,
    sequence: u32,
    /// Whether its directory entry is durable.
    named: bool,
    /// Whether all its space has been allocated.
    allocated: bool,
    /// Whether its header is written. It then counts as a spare, and is used when needed even if it is not
    /// fully zeroed.
    ready: bool,
    /// The offset up to which it is zeroed.
    pub(super) filled: u32,
    in_flight: Option<Step>,
    /// While the log is idle or the disk is full, the next step waits until then.
    not_before: Instant,
}

/// A step in preparing a segment. `Name` syncs the directory.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Step {
    Name,
    Allocate,
    Zeros,
    Header,
}

/// Returns the errno if `error` means that disk space or file descriptors (of the process or the system) have
/// run out. Such a shortage may end by itself, and until then the log continues in its existing segments.
pub(super) fn lacking(error: &io::Error) -> Option<i32> {
    error.raw_os_error().filter(|number| [ENOSPC, EDQUOT, EMFILE, ENFILE].contains(number))
}

impl Log {
    /// Does the next step of the background work that is due: preparing, retiring and rewriting segments. Returns whether it did any.
    pub fn prepare(&mut self, driver: &mut dyn Driver) -> bool {
        let retires = self.retiring.is_unfinished && self.failed.is_none();
        if retires {
            self.retire();
        }
        if self.space_max.get() != u64::MAX && self.shrink_at <= driver.now() {
            self.shrink(driver);
        }
        retires | self.prepare_segment(driver) | self.rewrite(driver)
    }
    /// Gives the space of the free files and their mirrors back to a short disk, which would otherwise stay
    /// short for as long as the log was once large. One filled file is kept for the entries that delete data,
    /// because another program may take what is given back. A failure only leaves the space in use.
    #[cold]
    fn shrink(&mut self, driver: &mut dyn Driver) {
        self.shrink_at = driver.now().after(FULL_PAUSE);
        self.free.iter().for_each(|free| _ = self.empty_mirror(free.file));
        if self.may_grow.get() != 0 {
            return;
        }
        // The last file is the next to be reused.
        self.free.sort_by_key(|free| free.filled);
        let kept = usize::from(self.free.last().is_some_and(|free| free.filled));
        for at in 0..self.free.len() - kept {
            let file = self.file(self.free[at].file);
            if driver.file_len(file).is_ok_and(|bytes| 0 < bytes) {
                self.free[at].filled = false;
                let _ = driver.truncate(file);
            }
        }
    }
    /// When `prepare` next has work to do.
    pub fn prepare_at(&self) -> Option<Instant> {
        let retire_at = self.retiring.is_unfinished.then_some(Instant::ZERO);
        [retire_at, self.prepare_segment_at(), self.rewrite_at(), self.erase_at()].into_iter().flatten().min()
    }

    /// Does the next step of preparing a segment, if one is needed and the step is due. Returns whether it
    /// did.
    ///
    /// While disk space is short (`space_max`), only one file may take new space, which `from_reserve` names,
    /// unless `may_grow` allows more.
    pub(super) fn prepare_segment(&mut self, driver: &mut dyn Driver) -> bool {
        if self.failed.is_some() {
            return false;
        }
        if self.preparing.is_none() {
            if self.options.spares <= self.spares.len() || driver.now() < self.create_at {
                return false;
            }
            self.begin_preparing(driver);
        }
        self.prefer_filled_file();
        let (waits, step) = (self.disk_full || self.is_quiet(), self.next_step());
        let Some((step, preparing)) = step.zip(self.preparing.as_mut()) else { return false };
        if waits && driver.now() < preparing.not_before {
            return false;
        }
        let takes_space =
            step != Step::Name && !preparing.allocated && preparing.filled < self.options.segment_bytes;
        let is_short = self.space_max.get() != u64::MAX;
        self.from_reserve = self.from_reserve.or(takes_space.then_some(preparing.file)).filter(|_| is_short);
        if self.may_grow.get() != 0 && takes_space {
            self.from_reserve = is_short.then_some(preparing.file);
        }
        if takes_space && self.from_reserve.is_some_and(|file| file != preparing.file) {
            (self.disk_full, self.lacking, preparing.not_before) =
                (true, ENOSPC, driver.now().after(FULL_PAUSE));
            return false;
        }
        preparing.in_flight = Some(step);
        let (number, filled, sequence) = (preparing.file, preparing.filled, preparing.sequence);
        let (file, bytes) = (self.file(number), self.options.segment_bytes);
        let op = match step {
            Step::Name => Op::SyncDirectory { path: self.options.directory.clone() },
            Step::Allocate => Op::Allocate { file, bytes: bytes.into() },
            Step::Header => {
                let buffer = self.header(driver, number, sequence);
                Op::Write { file, offset: 0, buffer, durable: true }
            }
            Step::Zeros => {
                let buffer = self.zeros(driver, filled);
                // Only the last chunk is synced, which makes the file's size and extents durable. With direct
                // I/O the zeros need no more than that, because any other bytes that remain there fail
                // verification.
                let durable = bytes as usize <= filled as usize + buffer.len || self.is_buffered();
                Op::Write { file, offset: filled.into(), buffer, durable }
            }
        };
        driver.submit(op, self.token(PREPARE));
        true
    }
    /// On a full disk, switches from preparing a new file to reusing one that has become free.
    fn prefer_filled_file(&mut self) {
        let is_stuck = |it: &Preparing| self.disk_full && it.named && !it.ready && it.in_flight.is_none();
        let is_usable = |free: &Free| free.filled && !self.is_dirty(free.file);
        if self.preparing.as_ref().is_some_and(|it| is_stuck(it) && it.filled < self.options.segment_bytes)
            && let Some(at) = self.free.iter().position(is_usable)
            && let Some(preparing) = &mut self.preparing
        {
            let file = std::mem::replace(&mut preparing.file, self.free.remove(at).file);
            preparing.filled = self.options.segment_bytes;
            self.free.insert(0, Free { file, filled: false });
        }
    }
    /// The next step in preparing the segment, if one is due.
    fn next_step(&self) -> Option<Step> {
        let preparing = self.preparing.as_ref().filter(|preparing| preparing.in_flight.is_none())?;
        let is_full = self.options.segment_bytes <= preparing.filled;
        // The first segment is fully zeroed before use. The node is not serving yet, so nobody waits for it.
        let is_usable = is_full || (preparing.allocated && self.active().sequence != 0);
        match preparing {
            Preparing { named: false, .. } => Some(Step::Name),
            Preparing { allocated: false, .. } if !is_full && !self.cannot_allocate => Some(Step::Allocate),
            Preparing { ready: false, .. } if is_usable => Some(Step::Header),
            _ => (!self.is_ahead(preparing)).then_some(Step::Zeros),
        }
    }
    /// Whether zeroing should pause, because it is far enough ahead of the active segment or because the disk
    /// is busy. Zeroing resumes at the latest when the log goes idle, which is noticed when it writes its
    /// durability marker.
    fn is_ahead(&self, preparing: &Preparing) -> bool {
        let (bytes, space) = (u64::from(self.options.segment_bytes), self.active().space() as u64);
        let is_far = LEAD * bytes.saturating_sub(space) < u64::from(preparing.filled);
        !self.is_quiet() && !self.disk_full && (is_far || (preparing.ready && self.is_busy()))
    }
    /// Whether writes are long and mostly wait for a fast disk's bandwidth: they take several times as long
    /// as the fastest write, but less than `SLOW_FROM`.
    pub(super) fn is_saturated(&self) -> bool {
        let fastest = Duration::from_nanos(BUSY_FACTOR * self.figures.sync.min());
        (WRITE_BYTES as usize) < self.mean_write_bytes && (fastest..SLOW_FROM).contains(&self.recent_latency)
    }
    /// Whether the disk is too busy for zeroing to pay. Zeros save each write one block of metadata, which
    /// hardly matters to a long write.
    fn is_busy(&self) -> bool {
        let fastest = Duration::from_nanos(BUSY_FACTOR * self.figures.sync.min());
        fastest + BUSY_BEYOND < self.recent_latency || (WRITE_BYTES as usize) < self.mean_write_bytes
    }
    /// Whether the log can switch to the next segment. It must be ready and have no write of zeros in flight,
    /// which could overwrite records.
    pub(super) fn has_next(&self) -> bool {
        let filling = self.preparing.as_ref().filter(|preparing| preparing.in_flight.is_some());
        self.spares
            .front()
            .is_some_and(|next| filling.is_none_or(|filling| filling.sequence != next.sequence))
    }
    /// Whether a step of preparing a segment is in flight.
    pub(super) fn is_preparing(&self) -> bool {
        self.preparing.as_ref().is_some_and(|preparing| preparing.in_flight.is_some())
    }
    /// Stops zeroing the segment `sequence`, which is now in use.
    pub(super) fn stop_zeroing(&mut self, sequence: u32) {
        self.preparing.take_if(|preparing| preparing.sequence == sequence);
    }
    /// When `prepare_segment` next has work to do.
    pub(super) fn prepare_segment_at(&self) -> Option<Instant> {
        match &self.preparing {
            Some(preparing) => self.next_step().map(|_| preparing.not_before),
            None => (self.spares.len() < self.options.spares).then_some(self.create_at),
        }
    }

    /// Starts preparing a segment, in a free file or a new one.
    fn begin_preparing(&mut self, driver: &mut dyn Driver) {
        let newest = self.spares.back().unwrap_or(self.active()).sequence;
        let recycled =
            self.free.iter().rposition(|free| !self.is_dirty(free.file)).map(|at| self.free.remove(at));
        let named = recycled.is_some();
        let free = match recycled {
            Some(free) => {
                self.figures.recycled += 1;
                free
            }
            None => {
                let file = self.file_count + 1;
                if let Err(error) = self.create(driver, file) {
                    if let Some(lacking) = lacking(&error) {
                        (self.disk_full, self.lacking) = (true, lacking);
                        self.create_at = driver.now().after(FULL_PAUSE);
                        return;
                    }
                    let file = self.path(file);
                    return self.fail(Fatal::Open { file, error });
                }
                self.figures.created += 1;
                Free { file, filled: false }
            }
        };
        let filled = if free.filled { self.options.segment_bytes } else { 0 };
        let (file, sequence, not_before) = (free.file, newest + 1, driver.now());
        let (allocated, ready, in_flight) = (false, false, None);
        self.preparing =
            Some(Preparing { file, sequence, named, allocated, ready, filled, in_flight, not_before });
    }
    fn create(&mut self, driver: &mut dyn Driver, file: u16) -> io::Result<()> {
        let path = self.path(file);
        self.add_file(driver, &path, true)?;
        self.file_count = file;
        Ok(())
    }
    /// Returns a buffer with the next chunk of zeros.
    fn zeros(&self, driver: &mut dyn Driver, filled: u32) -> Buffer {
        let len = (WRITE_BYTES.min(self.options.segment_bytes - filled) as usize).next_multiple_of(ALIGN);
        let mut buffer = driver.buffer(len);
        buffer.space()[..len].fill(0);
        buffer.len = len;
        buffer
    }
    /// Returns a buffer with the segment header, which marks the segment as usable.
    fn header(&mut self, driver: &mut dyn Driver, file: u16, sequence: u32) -> Buffer {
        let bytes = self.options.segment_bytes;
        let header = SegmentHeader {
            identity: self.options.identity,
            shard: self.options.shard,
            file,
            sequence,
            bytes,
            generation: self.options.generation,
        };
        let mut buffer = driver.buffer(ALIGN);
        header.write(buffer.space());
        buffer.len = FIRST_BATCH as usize;
        buffer
    }
    /// Handles the completion or failure of a preparation step.
    pub(super) fn prepared(&mut self, outcome: Outcome, driver: &mut dyn Driver) {
        let bytes = self.options.segment_bytes;
        let preparing = self.preparing.as_mut().expect("a step is part of a preparation");
        let step = preparing.in_flight.take().expect("it was begun");
        match outcome {
            Outcome::Written(buffer) => {
                preparing.not_before = driver.now().after(PACE);
                if step == Step::Zeros {
                    preparing.filled += buffer.len as u32;
                } else {
                    preparing.ready = true;
                    self.spares.push_back(Segment::empty(preparing.sequence, preparing.file, bytes));
                }
                driver.release(buffer);
                // A disk that has space for one chunk may not have it for a whole segment.
                self.disk_full &= !preparing.ready;
                if preparing.ready && bytes <= preparing.filled {
                    self.preparing = None;
                }
            }
            Outcome::Synced if step == Step::Allocate => {
                preparing.allocated = true;
                // The header's block needs no zeros, and gets none once it is written.
                preparing.filled = preparing.filled.max(FIRST_BATCH);
            }
            Outcome::Synced => {
                preparing.named = true;
                self.named_count = self.file_count;
            }
            Outcome::Failed { error, buffer } if lacking(&error).is_some() => {
                buffer.into_iter().for_each(|buffer| driver.release(buffer));
                (self.disk_full, self.lacking) = (true, lacking(&error).unwrap_or_default());
                preparing.not_before = driver.now().after(FULL_PAUSE);
            }
            Outcome::Failed { .. } if step == Step::Allocate => self.cannot_allocate = true,
            Outcome::Failed { error, .. } => {
                let (file, offset) = (preparing.file, u64::from(preparing.filled));
                let file = segment::path(&self.options.directory, file);
                self.fail(Fatal::Write { file, offset, error });
            }
            _ => unreachable!("a step completes as written, synced or failed"),
        }
    }
}

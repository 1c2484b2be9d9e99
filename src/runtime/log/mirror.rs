//! The *mirror*: a second copy of the log without the long bodies, which peers can supply. After damage to
//! the log, it tells which records the damaged range held.
//!
//! ```text
//! file    chunk...
//! chunk   batch... | zeros up to a multiple of 4096 bytes
//! batch   header | (record header | metadata | body, unless it is left out)...
//! ```
//!
//! Each file of the log has a mirror file in another directory. A batch is copied once it is durable, and
//! keeps its checksums, so a stale or torn copy is recognised. Nothing waits for the copy and it is not
//! synced. Instead, recovery completes the mirror at every start.
//!
//! The first batch after an empty one is copied without delay. So a mirror that ends with an empty batch
//! shows that the log ended there too.

use super::index::Location;
use super::record::{BATCH_HEADER, BatchHeader, Keys, RECORD_HEADER, RecordHeader, u32_at};
use super::segment;
use super::writer::{Log, MIRROR};
use crate::fs;
use crate::io::driver::{ALIGN, OpenOptions};
use crate::io::{Buffer, Driver, FileId, Op, Outcome};
use quorate_core::base::{Instant, SortedMap};
use quorate_core::wire::hop::RecordKind;
use std::collections::VecDeque;
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::time::Duration;

/// A chunk is written after this time, or at this size.
const DELAY: Duration = Duration::from_millis(100);
const CHUNK_BYTES: usize = 256 << 10;
/// The maximum number of queued chunks. Beyond it, the oldest is dropped.
const CHUNKS_MAX: usize = 64;
/// The longest entry body that the mirror keeps. Such bodies cost little more than their headers. They
/// include memberships, and the votes that a region logs in the hierarchical protocol.
pub const MIRRORED_BODY_BYTES_MAX: usize = 512;

/// Whether a peer may have the body of such a record.
pub(super) fn is_replicated(kind: u8) -> bool {
    [RecordKind::Entry as u8, RecordKind::Value as u8].contains(&kind)
}

/// Whether the mirror omits a body of this kind and length.
pub(super) fn is_left_out(kind: u8, len: usize) -> bool {
    MIRRORED_BODY_BYTES_MAX < len && is_replicated(kind)
}

/// The directory of the mirror, for the log in the directory `log`.
pub(super) fn directory(log: &Path) -> PathBuf {
    let name = log.file_name().unwrap_or_default().to_string_lossy();
    log.with_file_name(name.replacen("wal", "headers", 1))
}

pub(super) fn path(log: &Path, file: u16) -> PathBuf {
    segment::path(&directory(log), file).with_extension("headers")
}

/// Appends the copy of a valid batch, without its long bodies. The offsets are those of the format in
/// `record`.
fn copy(batch: &[u8], out: &mut Vec<u8>) {
    let (mut at, used) = (BATCH_HEADER, u32_at(batch, 104) as usize);
    out.extend_from_slice(&batch[..at]);
    while at < used {
        let (header, body) = (RECORD_HEADER + usize::from(batch[at + 105]), u32_at(batch, at + 92) as usize);
        out.extend_from_slice(
            &batch[at..at + header + if is_left_out(batch[at + 104], body) { 0 } else { body }],
        );
        at += header + body;
    }
}

/// A batch that was read from the mirror, and is valid.
pub(super) struct Mirrored<'a> {
    pub header: BatchHeader,
    pub header_bytes: &'a [u8],
    /// Each record's bytes, with their offset in the batch.
    pub records: Vec<(usize, &'a [u8])>,
}

impl<'a> Mirrored<'a> {
    pub fn location(&self) -> Location {
        Location { segment: self.header.segment, position: self.header.position }
    }

    fn take(keys: &Keys, rest: &mut &'a [u8]) -> Option<Mirrored<'a>> {
        let (header, _) = BatchHeader::read(keys, rest).ok()?;
        let (header_bytes, mut records) = (rest.split_off(..BATCH_HEADER)?, Vec::new());
        let (mut at, mut chain) = (BATCH_HEADER, header.previous);
        for _ in 0..header.records {
            let record = RecordHeader::read(keys, rest).ok().filter(|record| record.previous == chain)?;
            let has_body = !is_left_out(record.kind as u8, record.body as usize);
            let bytes = rest.split_off(..if has_body { record.bytes() } else { record.body_at() })?;
            let is_intact = !has_body || record.fits(&bytes[record.body_at()..]);
            (is_intact || is_replicated(record.kind as u8)).then_some(())?;
            records.push((at, if is_intact { bytes } else { &bytes[..record.body_at()] }));
            (at, chain) = (at + record.bytes(), record.checksum);
        }
        (chain == header.last).then_some(Mirrored { header, header_bytes, records })
    }
}

/// The valid batches in a file of the mirror, in the order in which they were written.
pub(super) fn batches<'a>(keys: &'a Keys, file: &'a [u8]) -> impl Iterator<Item = Mirrored<'a>> {
    let mut at = 0;
    std::iter::from_fn(move || {
        loop {
            let mut rest = file.get(at..)?;
            let batch = Mirrored::take(keys, &mut rest);
            at = if batch.is_some() { file.len() - rest.len() } else { (at + 1).next_multiple_of(ALIGN) };
            if batch.is_some() {
                return batch;
            }
        }
    })
}

/// The copy of the batches that recovery has read from one file.
#[derive(Default)]
struct FileCopy {
    file: u16,
    bytes: Vec<u8>,
    /// The number of batches.
    count: usize,
    /// The location of the last batch.
    last: Location,
    /// Whether it includes a batch that a power failure could still remove from the log.
    may_be_volatile: bool,
}

/// Completes the mirror while recovery reads the log.
#[derive(Default)]
pub(super) struct Refill {
    /// The copies that are not written yet. The last is of the file that recovery is reading.
    copies: Vec<FileCopy>,
    /// Where the next chunk of each file goes.
    ends: SortedMap<u16, u64>,
}

impl Refill {
    /// Starts the copy of another file, and writes the previous copy if all its batches are known to be
    /// durable.
    pub fn begin(&mut self, keys: &Keys, log: &Path, file: u16) {
        if let Some(copy) = self.copies.pop_if(|copy| !copy.may_be_volatile) {
            self.write(keys, log, &copy);
        }
        self.copies.push(FileCopy { file, ..FileCopy::default() });
    }
    pub fn add_batch(&mut self, header: &BatchHeader, bytes: &[u8], durable_through: u64) {
        let own = self.copies.last_mut().expect("a file has begun");
        copy(bytes, &mut own.bytes);
        own.count += 1;
        own.last = Location { segment: header.segment, position: header.position };
        own.may_be_volatile = !own.last.is_archived() && durable_through < header.number;
    }
    /// Writes the remaining copies. Call it once everything that recovery has read is durable.
    pub fn end(&mut self, keys: &Keys, log: &Path) {
        std::mem::take(&mut self.copies).iter().for_each(|copy| self.write(keys, log, copy));
    }
    /// Rewrites a mirror file unless it is already complete. A failure is ignored: the log then still lacks
    /// this second copy.
    fn write(&mut self, keys: &Keys, log: &Path, FileCopy { file, bytes, count, last, .. }: &FileCopy) {
        if bytes.is_empty() {
            return;
        }
        let path = path(log, *file);
        let old = fs::read(&path).unwrap_or_default();
        let is_own = |at: &Location| {
            at.segment == last.segment || at.epoch().is_some_and(|it| Some(it) == last.epoch())
        };
        let own = batches(keys, &old).map(|batch| batch.location()).filter(is_own);
        let found = own.fold((0, None), |(count, _), at| (count + 1, Some(at)));
        // Keep a mirror that has more batches than the segment. The segment's end may be destroyed, which
        // shows only when the next segment is read.
        let has_more = !last.is_archived() && Some(*last) < found.1;
        let is_complete = has_more || found == (*count, Some(*last));
        let write = || {
            fs::create_directory(&directory(log))?;
            let mut file = fs::File::open_or_create(&path, 0o666)?;
            file.write_all(bytes).and_then(|()| file.set_len(bytes.len() as u64))?;
            file.sync_all()
        };
        let len = if !is_complete && write().is_ok() { bytes.len() } else { old.len() };
        self.ends.insert(*file, len.next_multiple_of(ALIGN) as u64);
    }
}

/// Copied batches of one file that wait to be written together.
struct Chunk {
    file: u16,
    /// Whether the chunk is written at the start of the file.
    is_first: bool,
    /// The number of the log batch that must be durable before the chunk is written.
    through: u64,
    due: Instant,
    bytes: Vec<u8>,
}

/// The mirror of a running log.
#[derive(Default)]
pub(super) struct Mirror {
    chunks: VecDeque<Chunk>,
    /// Where the next chunk of each file goes.
    ends: SortedMap<u16, u64>,
    open: Option<(u16, FileId)>,
    in_flight: bool,
    /// Whether the newest batch of the segments has records, and so is no durability marker (an empty batch
    /// that ends a run of writes).
    is_busy: bool,
}

impl Mirror {
    pub fn after(refill: Refill) -> Mirror {
        Mirror { ends: refill.ends, ..Mirror::default() }
    }

    /// Queues the copy of a batch of `file`. It is written once the log's batch `through` is durable.
    /// `is_first` means that the batch is the first of its file.
    pub fn add(&mut self, now: Instant, file: u16, is_first: bool, through: u64, batch: &[u8]) {
        let is_open = |chunk: &Chunk| chunk.file == file && !is_first && now < chunk.due;
        if !self.chunks.back().is_some_and(is_open) {
            if self.chunks.len() == CHUNKS_MAX {
                self.chunks.pop_front();
            }
            self.chunks.push_back(Chunk {
                file,
                is_first,
                through,
                due: now.after(DELAY),
                bytes: Vec::new(),
            });
        }
        let chunk = self.chunks.back_mut().expect("one is open");
        copy(batch, &mut chunk.bytes);
        chunk.through = through;
        let has_records = BATCH_HEADER < u32_at(batch, 104) as usize;
        let ends_pause = through != 0 && !std::mem::replace(&mut self.is_busy, has_records) && has_records;
        if CHUNK_BYTES <= chunk.bytes.len() {
            chunk.due = now;
        }
        if ends_pause {
            self.make_all_due(now);
        }
    }

    fn make_all_due(&mut self, now: Instant) {
        self.chunks.iter_mut().for_each(|chunk| chunk.due = chunk.due.min(now));
    }

    pub fn is_writing(&self, file: u16) -> bool {
        self.in_flight && self.open.is_some_and(|(open, _)| open == file)
    }

    pub fn forget(&mut self, file: u16) {
        self.chunks.retain(|chunk| chunk.file != file);
    }

    fn close(&mut self, driver: &mut dyn Driver) {
        self.open.take().into_iter().for_each(|(_, file)| driver.close_file(file));
    }
}

impl Log {
    /// When `write_mirror` next has work to do.
    #[inline]
    pub(super) fn mirror_at(&self) -> Option<Instant> {
        let mirror = self.mirror.as_ref().filter(|mirror| !mirror.in_flight)?;
        mirror.chunks.front().filter(|chunk| chunk.through <= self.durable_through).map(|chunk| chunk.due)
    }

    /// Writes the next chunk if it is due, and returns whether it was. A chunk that cannot be written is
    /// dropped.
    #[inline]
    pub(super) fn write_mirror(&mut self, driver: &mut dyn Driver) -> bool {
        let is_due = self.mirror_at().is_some_and(|at| at <= driver.now());
        if is_due {
            self.write_chunk(driver);
        }
        is_due
    }

    #[cold]
    fn write_chunk(&mut self, driver: &mut dyn Driver) -> Option<()> {
        let (token, mirror) = (self.token(MIRROR), self.mirror.as_mut()?);
        let Chunk { file, is_first, bytes, .. } = mirror.chunks.pop_front()?;
        if mirror.open.is_none_or(|(open, _)| open != file) {
            mirror.close(driver);
            let options = OpenOptions { create: true, write: true, direct: true };
            mirror.open = Some((file, driver.open(&path(&self.options.directory, file), options).ok()?));
        }
        let (end, len) = (mirror.ends.entry(file).or_default(), bytes.len().next_multiple_of(ALIGN));
        let (offset, mut buffer) = (if is_first { 0 } else { *end }, Buffer::unregistered(len));
        buffer.space()[..bytes.len()].copy_from_slice(&bytes);
        (*end, buffer.len, mirror.in_flight) = (offset + len as u64, len, true);
        driver.submit(Op::Write { file: mirror.open?.1, offset, buffer, durable: false }, token);
        Some(())
    }

    /// Does a step of closing the log: ends it with a durability marker (an empty batch) and flushes the
    /// mirror. Returns whether it wrote the marker.
    #[cold]
    pub(super) fn close(&mut self, driver: &mut dyn Driver) -> bool {
        let wrote_marker = self.write_marker(driver);
        self.mirror.iter_mut().for_each(|mirror| mirror.make_all_due(driver.now()));
        if self.mirror.as_ref().is_none_or(|it| self.is_quiet() && it.chunks.is_empty() && !it.in_flight) {
            self.health.is_closed.set(1);
        }
        wrote_marker
    }

    /// Empties the mirror of a file that has left the log.
    pub(super) fn empty_mirror(&self, file: u16) -> Result<(), (PathBuf, io::Error)> {
        let path = path(&self.options.directory, file);
        if !fs::exists(&path) {
            return Ok(());
        }
        fs::File::open_or_create(&path, 0o666).and_then(|copy| copy.set_len(0)).map_err(|error| (path, error))
    }

    /// Handles the completion of a chunk's write. A failure is ignored.
    pub(super) fn mirrored(&mut self, _: Outcome) {
        self.mirror.iter_mut().for_each(|mirror| mirror.in_flight = false);
    }
}

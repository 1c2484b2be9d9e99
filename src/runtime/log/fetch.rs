//! Reads old entries and values from disk while the log is being written, for replicas that have fallen
//! behind what the protocol core keeps in memory. An *entry* is a record of a protocol that fills its slots
//! in order, and a *value* is one of a protocol that does not. A record's `place` is its slot.
//!
//! One disk read answers one request, with as many consecutive entries as it covers. Values are stored
//! roughly, but not strictly, in slot order; an answer ends where the next value lies before the previous
//! one. An entry is returned only if its header and body verify and the index still points to it, because it
//! may have been truncated, or its segment reused, during the read.

use super::Fatal;
use super::index::{Extent, Location};
use super::record::{self, Flaw, RecordHeader};
use super::segment;
use super::writer::{FETCH, Log};
use crate::io::driver::ALIGN;
use crate::io::{Completion, Driver, Op, Outcome};
use bytes::Bytes;
use quorate_catalog::GROUPS_MAX;
use quorate_core::base::{GroupId, Slot, SortedSet};
use quorate_core::wire::hop::{LogFetch, LogFetched, META_MAX, RecordKind, Stored};
use std::collections::VecDeque;

/// The maximum number of fetches in progress, including answers that have not been taken yet.
pub const FETCHES_MAX: usize = 8;
/// The maximum number of concurrent disk reads.
const READS_MAX: usize = 4;
/// The maximum number of bytes that one fetch reads, unless its first entry is larger.
const READ_MAX: usize = 2 << 20;
/// To size a read exactly, at most this many entries are looked up in the index. Beyond that, the fetch's
/// byte limit is used.
const COUNTED_MAX: usize = 256;
/// A read also stops at a gap of this many bytes of other groups' records, which would cost more than another
/// read.
const GAP_BYTES: u64 = 64 << 10;

/// A log's fetches: waiting, running and answered.
#[derive(Default)]
pub(super) struct Fetches {
    waiting: VecDeque<LogFetch>,
    running: Vec<Running>,
    answers: VecDeque<LogFetched>,
    /// The id of the last disk read.
    counter: u64,
    /// The recently dropped groups, if the log is not durable. Fetches would otherwise wait for their entries
    /// forever.
    dropped: SortedSet<GroupId>,
}

struct Running {
    id: u64,
    fetch: LogFetch,
    segment: u32,
    file: u16,
    /// Where the read begins.
    offset: u64,
    /// For the archive, its length when the read began. Records can move beyond that offset during the read.
    archive_bytes: u64,
}

enum Step {
    /// The first wanted entry is not available in the log, so the answer is empty.
    Gone,
    /// The first wanted entry is not on disk yet.
    Wait,
    /// Read this many bytes, starting at the first entry's location.
    Read(Location, usize),
}

impl Log {
    /// Whether the log can accept another fetch.
    pub(crate) fn can_fetch(&self) -> bool {
        let f = &self.fetches;
        f.waiting.len() + f.running.len() + f.answers.len() < FETCHES_MAX
    }
    /// Queues a fetch. Requires `can_fetch`.
    pub(crate) fn fetch(&mut self, fetch: LogFetch) {
        assert!(self.can_fetch());
        self.figures.fetches += 1;
        self.fetches.waiting.push_back(fetch);
    }
    /// Takes the next answer.
    pub(crate) fn take_fetched(&mut self) -> Option<LogFetched> {
        self.fetches.answers.pop_front()
    }
    /// Puts back an answer that could not be delivered.
    pub(crate) fn return_fetched(&mut self, fetched: LogFetched) {
        self.fetches.answers.push_front(fetched);
    }

    /// Starts or answers as many waiting fetches as possible. Returns how many.
    pub(crate) fn run_fetches(&mut self, driver: &mut dyn Driver) -> usize {
        let mut moved = 0;
        for _ in 0..self.fetches.waiting.len() {
            if READS_MAX <= self.fetches.running.len() || self.failed.is_some() {
                break;
            }
            let fetch = self.fetches.waiting.pop_front().expect("counted");
            match self.plan(&fetch) {
                Step::Wait => {
                    self.fetches.waiting.push_back(fetch);
                    continue;
                }
                Step::Gone => self.answer(&fetch, Vec::new()),
                Step::Read(first, bytes) => self.read(driver, fetch, first, bytes),
            }
            moved += 1;
        }
        moved
    }
    /// Records that `group` will get no more entries, so that fetches do not wait for them.
    pub(super) fn stop_fetching(&mut self, group: GroupId) {
        if !self.options.durable {
            let dropped = &mut self.fetches.dropped;
            if dropped.len() == GROUPS_MAX as usize {
                dropped.pop_first();
            }
            dropped.insert(group);
        }
    }
    fn is_on_disk(&self, at: Location) -> bool {
        at.is_archived() || at < self.durable_end
    }
    /// Plans one disk read, which covers durable entries of a single segment within the fetch's limits.
    fn plan(&self, fetch: &LogFetch) -> Step {
        let group = self.index.group(fetch.group);
        let entry = |place| group.and_then(|group| group.entry(place));
        let Some(first) = entry(fetch.from) else {
            // The replica does not wait for a log that is not durable, so the requested entry may not have
            // reached the log yet.
            let newest = group.map_or(Slot::ZERO, |group| group.newest());
            let is_dropped = self.fetches.dropped.contains(&fetch.group);
            let is_to_come = !self.options.durable && newest < fetch.from && !is_dropped;
            return if is_to_come { Step::Wait } else { Step::Gone };
        };
        if self.missing.contains_key(&first) {
            return Step::Gone;
        }
        if !self.is_on_disk(first) {
            return Step::Wait;
        }
        let largest = record::batch_bytes(self.options.body_max);
        let bytes = fetch.bytes.clamp(largest, READ_MAX.max(largest));
        let extents = group.into_iter().flat_map(|group| group.entries_from(fetch.from));
        // The index has no lengths for values. The wanted values end where the value after the last of
        // them begins.
        let span = span(extents, fetch).or_else(|| {
            let behind = entry(Slot(fetch.from.0.saturating_add(fetch.count.max(1) as u64)))?;
            (behind.segment == first.segment && first < behind).then(|| behind.offset() - first.offset())
        });
        Step::Read(first, span.map_or(bytes, |span| bytes.min(span as usize)))
    }
    fn read(&mut self, driver: &mut dyn Driver, fetch: LogFetch, first: Location, bytes: usize) {
        let (file, open, size) = if first.is_archived() {
            self.archive.holding(first)
        } else {
            let file = self.file_of(first.segment).expect("a live entry is in a retained segment");
            (file, self.file(file), self.segment_bytes(first.segment).into())
        };
        let offset = first.offset() / ALIGN as u64 * ALIGN as u64;
        let end = (first.offset() + bytes as u64).next_multiple_of(ALIGN as u64).min(size);
        let len = (end - offset) as usize;
        self.fetches.counter += 1;
        let id = self.fetches.counter;
        let buffer = driver.buffer(len);
        driver.submit(Op::Read { file: open, offset, len, buffer }, self.token(FETCH | id));
        let segment = first.segment;
        self.fetches.running.push(Running { id, fetch, segment, file, offset, archive_bytes: size });
    }
    fn answer(&mut self, fetch: &LogFetch, records: Vec<Stored>) {
        let LogFetch { job, group, .. } = *fetch;
        self.figures.fetched_bytes += records.iter().map(|r| r.body.len() as u64).sum::<u64>();
        self.fetches.answers.push_back(LogFetched { job, group, records });
    }

    /// Handles a completed read.
    pub(super) fn fetched(&mut self, completion: Completion, driver: &mut dyn Driver) {
        let id = completion.token.value & !FETCH;
        let index = self.fetches.running.iter().position(|r| r.id == id).expect("a read that was submitted");
        let running = self.fetches.running.swap_remove(index);
        let file = segment::path(&self.options.directory, running.file);
        match completion.outcome {
            Outcome::Read(buffer) => {
                match self.collect(&running, buffer.bytes()) {
                    // The entry was truncated or moved during the read. Plan again, which may find that it is
                    // gone.
                    Ok(records) if records.is_empty() => self.fetches.waiting.push_back(running.fetch),
                    Ok(records) => self.answer(&running.fetch, records),
                    Err((offset, flaw)) => self.fail(Fatal::Damaged { file, offset, flaw }),
                }
                driver.release(buffer);
            }
            Outcome::Failed { error, .. } => self.fail(Fatal::Read { file, offset: running.offset, error }),
            _ => unreachable!("a read completes as read or failed"),
        }
    }
    /// Verifies and returns the wanted entries that lie completely within `bytes`.
    fn collect(&self, running: &Running, bytes: &[u8]) -> Result<Vec<Stored>, (u64, Flaw)> {
        let LogFetch { group: id, from, count, bytes: most, .. } = running.fetch;
        let mut records = Vec::new();
        let Some(group) = self.index.group(id) else { return Ok(records) };
        let mut total = 0;
        while records.len() < count.max(1) {
            let place = Slot(from.0 + records.len() as u64);
            let location = match group.entry(place) {
                Some(l) if self.missing.contains_key(&l) => break,
                Some(l) if l.is_archived() && running.archive_bytes <= l.offset() => break,
                Some(l) if l.segment == running.segment && self.is_on_disk(l) => l,
                _ => break,
            };
            let Some(at) = location.offset().checked_sub(running.offset) else { break };
            let flawed = |flaw| (location.offset(), flaw);
            let rest = bytes.get(at as usize..).unwrap_or(&[]);
            let header = match RecordHeader::read(&self.keys, rest) {
                Ok(header) => header,
                // An entry after the first may be cut off by the end of the read.
                Err(_) if !records.is_empty() => break,
                Err(flaw) => return Err(flawed(flaw)),
            };
            let is_kind = matches!(header.kind, RecordKind::Entry | RecordKind::Value);
            if header.location() != location || header.group != id || header.place != place || !is_kind {
                return Err(flawed(Flaw::Misplaced));
            }
            total += header.body as usize;
            let Some(body) =
                rest.get(header.body_at()..header.bytes()).filter(|_| records.is_empty() || total <= most)
            else {
                break;
            };
            records.push(header.with_body(Bytes::copy_from_slice(body)).map_err(flawed)?);
        }
        Ok(records)
    }
}

/// The number of bytes from the first wanted entry to the end of the last one that is worth reading with it.
/// `None` if that takes more than `COUNTED_MAX` entries.
fn span(mut extents: impl Iterator<Item = Extent>, fetch: &LogFetch) -> Option<u64> {
    let body = |extent: Extent| (extent.bytes as usize).saturating_sub(record::RECORD_HEADER + META_MAX);
    let first = extents.next()?;
    let (mut bodies, mut end) = (body(first), first.at.offset() + u64::from(first.bytes));
    for (counted, next) in extents.take(fetch.count.saturating_sub(1)).enumerate() {
        bodies += body(next);
        let is_near =
            next.at.segment == first.at.segment && (end..end + GAP_BYTES).contains(&next.at.offset());
        if fetch.bytes < bodies || !is_near {
            break;
        }
        if counted == COUNTED_MAX {
            return None;
        }
        end = next.at.offset() + u64::from(next.bytes);
    }
    Some(end - first.at.offset())
}

//! The log writer. It groups records into batches, submits each batch as a durable write, and turns
//! out-of-order completions into one increasing durable *ticket*: the sequence number up to which all records
//! are durable.
//!
//! The log is a series of files, the *segments*, each of which begins with a *preamble* of the groups' newest
//! votes and compaction records. A *token* identifies an I/O operation at its completion. A record's `place`
//! is its slot.
//!
//! The records of one turn of the thread's loop become one batch and one write. Records that arrive while
//! `window` batches are in flight wait in the ring and share the next batch, so a slower disk gets larger
//! batches. On a saturated disk they wait even if only one write is in flight (`holds_back`).
//!
//! Writes of up to 8 KiB use registered buffers. Longer writes use huge pages (`io::uring::pool`), which the
//! device handles as one contiguous range. They are not registered, because all of them would count as locked
//! memory.
//!
//! With `log.durability = "none"`, a record counts as durable once it is handed to the log. The log then
//! writes every 10 ms, because a write per turn would take much of a lone request's CPU time.

use super::compact::{FULL_PAUSE, lacking};
use super::index::{Index, Location};
use super::record::{self, At, BATCH_HEADER, BatchHeader, Checksum, Keys};
use super::segment::{self, Segment};
use super::{Fatal, Options};
use crate::io::driver::{ALIGN, OpenOptions};
use crate::io::{Buffer, Completion, Driver, FileId, Op, Outcome, Token};
use hdrhistogram::Histogram;
use quorate_core::base::canary::{self, Canary};
use quorate_core::base::{GroupId, Instant, SharedCounter, Slot, SortedMap, Ticket, lock};
use quorate_core::wire::hop::{RecordKind, Stored};
use std::collections::VecDeque;
use std::path::PathBuf;
use std::time::Duration;

/// The token flag for a step of preparing a segment. The token of a batch has no flag, only the batch's
/// number.
pub(super) const PREPARE: u64 = 1 << 62;
/// The token flag for a step of rewriting.
pub(super) const REWRITE: u64 = 1 << 61;
/// The token flag for a write of zeros that erases a file.
pub(super) const ERASE: u64 = 1 << 60;
/// The token flag for a write to the mirror.
pub(super) const MIRROR: u64 = 1 << 59;
/// The token flag for a read by the scrubber.
pub(super) const SCRUB: u64 = 1 << 58;
/// The token flag for a fetch. The lower bits hold the fetch's number.
pub(super) const FETCH: u64 = 1 << 63;
/// Waiting records of at least this total size are not held back, because one write at a time would limit the
/// bandwidth.
const HELD_BYTES_MAX: usize = 512 << 10;

/// A shard's recovered, writable log. [`Log::recover`] creates it, and it has no open file until
/// [`Log::start`].
pub struct Log {
    pub(super) options: Options,
    /// Set to 1 to sync all writes, whatever the options say.
    must_sync: SharedCounter,
    pub(super) keys: Keys,
    pub(super) index: Index,
    /// The segments that are still needed, oldest first. The last is being written.
    pub(super) segments: VecDeque<Segment>,
    /// The prepared segments, in the order in which they will be used.
    pub(super) spares: VecDeque<Segment>,
    /// The segments that are no longer needed, until a durable batch records that.
    pub(super) retired: VecDeque<Segment>,
    /// Files that can be reused.
    pub(super) free: Vec<Free>,
    pub(super) preparing: Option<super::compact::Preparing>,
    pub(super) retiring: super::retire::Retiring,
    /// The archive, which holds the records that were still needed when their segment was released.
    pub(super) archive: super::rewrite::Archive,
    pub(super) erasing: Option<Box<super::erase::Erasing>>,
    /// The second copy of the log's headers and short bodies, if the log keeps one.
    pub(super) mirror: Option<Box<super::mirror::Mirror>>,
    /// The records whose bodies recovery has found damaged, by their locations.
    pub(super) missing: SortedMap<Location, record::RecordHeader>,
    pub(super) scrub: super::scrub::Scrub,
    pub(super) health: std::sync::Arc<super::Health>,
    /// Whether the file system has refused to allocate space in advance.
    pub(super) cannot_allocate: bool,
    /// A moving average of the duration of batch writes.
    pub(super) recent_latency: Duration,
    /// A much slower one, against which `sync_delay` is measured.
    usual_latency: Duration,
    pub(super) sync_delay: super::SyncDelay,
    /// A moving average of the size of batch writes.
    pub(super) mean_write_bytes: usize,
    /// Whether preparing a segment has failed for lack of disk space or file descriptors, and has not
    /// succeeded since.
    pub(super) disk_full: bool,
    /// The errno of the last shortage of disk space or file descriptors.
    pub(super) lacking: i32,
    /// Unless it is `u64::MAX`, the log reports no more free space than this, and fills only one more file.
    pub(super) space_max: SharedCounter,
    /// While this is 1, the log may fill further files although `space_max` is set.
    pub(super) may_grow: SharedCounter,
    /// The one further file that the log may fill while `space_max` is set.
    pub(super) from_reserve: Option<u16>,
    /// The earliest time at which to try again to create a file.
    pub(super) create_at: Instant,
    /// The earliest time at which to empty the free files again.
    pub(super) shrink_at: Instant,
    /// The open files, indexed by file number minus one. Empty until `start`.
    files: Vec<FileId>,
    /// The number of segment files. They are numbered from 1.
    pub(super) file_count: u16,
    /// How many of the files have a durable directory entry. Batch headers record this count.
    pub(super) named_count: u16,
    /// Whether the file system has refused direct I/O.
    buffered: bool,
    /// The `Token::agent` of this log's operations.
    slot: u8,
    /// What was wrong with the torn tail that recovery truncated, if there was one.
    pub(super) torn: Option<String>,

    /// The number of the newest submitted batch.
    pub(super) number: u64,
    /// The checksum of that batch's header.
    pub(super) chain: Checksum,
    /// All batches up to this one are durable.
    pub(super) durable_through: u64,
    /// The location before which everything is durable.
    pub(super) durable_end: Location,
    /// The highest `oldest` that a durable batch header records.
    pub(super) oldest_stated: u32,
    /// The batch writes in flight, oldest first.
    pub(super) flights: VecDeque<PendingWrite>,
    /// The compaction records that are not durable yet, as (batch, group, slot).
    pub(super) pending_compactions: VecDeque<(u64, GroupId, Slot)>,
    /// The unwritten part of the current segment's preamble, which repeats the newest votes and compaction
    /// records.
    pub(super) pending_preamble: VecDeque<Stored>,
    /// A record that was taken from the source but is not in a batch yet.
    held: Option<Stored>,
    /// The ticket of the newest record that is in a batch.
    last_ticket: Ticket,
    durable_ticket: Ticket,
    /// Whether no durability marker is needed. A marker is an empty batch that records that the earlier
    /// batches are durable.
    pub(super) is_marked: bool,
    /// When to write a durability marker, unless another batch is written first.
    marker_at: Option<Instant>,
    /// When records were first seen waiting.
    waiting_since: Option<Instant>,
    pub(super) fetches: super::fetch::Fetches,
    pub(super) failed: Option<Fatal>,
    pub(super) figures: Figures,
}

/// A file that can be reused.
#[derive(Clone, Copy, Debug)]
pub struct Free {
    /// The file's number, from 1.
    pub file: u16,
    /// Whether it has been filled with zeros to its full size at some time.
    pub filled: bool,
}

/// A submitted batch, with the facts that take effect once it is durable.
pub(super) struct PendingWrite {
    number: u64,
    done: bool,
    last_ticket: Ticket,
    /// The oldest needed segment, as the batch's header records it.
    oldest: u32,
    /// The archive's epoch, as the batch's header records it.
    archive_epoch: u32,
    /// The location just after the batch.
    end: Location,
    submitted: Instant,
    /// Whether the write has failed for lack of space and has not succeeded since.
    is_blocked: bool,
    /// After such a failure, the batch's bytes and the time at which to write them again.
    retry: Option<(Buffer, Instant)>,
}

/// The log's counters for metrics.
pub(super) struct Figures {
    pub batches: u64,
    pub records: u64,
    pub bytes: u64,
    pub markers: u64,
    pub stalls: u64,
    pub recycled: u64,
    pub created: u64,
    pub fetches: u64,
    pub fetched_bytes: u64,
    pub rewritten: u64,
    pub archived_bytes: u64,
    pub compactions: u64,
    /// The time from when records were first seen waiting until their submission.
    pub append: Histogram<u64>,
    /// The time from submission until the batch is on stable storage.
    pub sync: Histogram<u64>,
}

impl Figures {
    pub(super) fn new() -> Figures {
        let histogram = || Histogram::new_with_bounds(1, 60_000_000_000, 2).expect("constant bounds");
        Figures {
            batches: 0,
            records: 0,
            bytes: 0,
            markers: 0,
            stalls: 0,
            recycled: 0,
            created: 0,
            fetches: 0,
            fetched_bytes: 0,
            rewritten: 0,
            archived_bytes: 0,
            compactions: 0,
            append: histogram(),
            sync: histogram(),
        }
    }
}

/// A batch that is being assembled in its buffer.
struct Building {
    buffer: Buffer,
    /// The maximum size of this batch: that of a usual batch or of one long record, limited by the segment's
    /// free space.
    limit: usize,
    used: usize,
    records: u32,
    first_ticket: Ticket,
    /// The checksum of the last record so far.
    last: Checksum,
}

impl Log {
    /// Creates a log from its index and segments. Recovery fills in the remaining state.
    pub(super) fn assemble(options: Options, keys: Keys, index: Index, segments: VecDeque<Segment>) -> Log {
        Log {
            options,
            must_sync: SharedCounter::default(),
            keys,
            index,
            segments,
            spares: VecDeque::new(),
            retired: VecDeque::new(),
            free: Vec::new(),
            preparing: None,
            retiring: super::retire::Retiring::default(),
            archive: super::rewrite::Archive::default(),
            erasing: None,
            mirror: None,
            missing: SortedMap::new(),
            scrub: Default::default(),
            health: Default::default(),
            create_at: Instant::ZERO,
            shrink_at: Instant::ZERO,
            space_max: SharedCounter::new(u64::MAX),
            may_grow: SharedCounter::default(),
            from_reserve: None,
            lacking: 0,
            cannot_allocate: false,
            disk_full: false,
            recent_latency: Duration::ZERO,
            usual_latency: Duration::ZERO,
            sync_delay: Default::default(),
            mean_write_bytes: 0,
            files: Vec::new(),
            file_count: 0,
            named_count: 0,
            buffered: false,
            slot: 0,
            torn: None,
            number: 0,
            chain: [0; 16],
            durable_through: 0,
            durable_end: Location::default(),
            oldest_stated: 0,
            flights: VecDeque::new(),
            pending_compactions: VecDeque::new(),
            pending_preamble: VecDeque::new(),
            held: None,
            last_ticket: Ticket::ZERO,
            durable_ticket: Ticket::ZERO,
            is_marked: true,
            marker_at: None,
            waiting_since: None,
            fetches: super::fetch::Fetches::default(),
            failed: None,
            figures: Figures::new(),
        }
    }

    /// Opens the files with the driver that will write them. `slot` is the `Token::agent` of this log's operations.
    pub fn start(&mut self, slot: u8, driver: &mut dyn Driver) -> std::io::Result<()> {
        self.slot = slot;
        self.files.clear();
        for file in 1..=self.file_count {
            let path = segment::path(&self.options.directory, file);
            self.add_file(driver, &path, false)?;
        }
        self.archive.files = [None; 2];
        match self.archive.committed.epoch {
            0 => Ok(()),
            epoch => self.open_archive(driver, epoch, false),
        }
    }
    /// Closes the files. No write may be in flight.
    pub(super) fn stop(&mut self, driver: &mut dyn Driver) {
        assert!(self.flights.is_empty());
        let archive = std::mem::take(&mut self.archive.files).into_iter().flatten();
        self.files.drain(..).chain(archive).for_each(|f| driver.close_file(f));
    }
    pub(super) fn add_file(
        &mut self,
        driver: &mut dyn Driver,
        path: &std::path::Path,
        create: bool,
    ) -> std::io::Result<FileId> {
        let file = driver.open(path, OpenOptions { create, write: true, direct: true })?;
        self.buffered |= !driver.is_direct(file);
        self.files.push(file);
        Ok(file)
    }

    /// Every record up to this ticket is written, and on stable storage if the log is durable.
    pub fn durable(&self) -> Ticket {
        self.durable_ticket
    }
    /// Whether writes are synced to stable storage.
    pub fn is_durable(&self) -> bool {
        self.options.durable || self.must_sync.get() != 0
    }
    /// Returns a shared flag. Setting it to 1 makes all later writes durable, whatever the options say.
    pub fn must_sync(&self) -> SharedCounter {
        self.must_sync.clone()
    }
    /// The index of the log's shard on its node.
    pub fn shard(&self) -> u16 {
        self.options.shard
    }
    /// Returns the index of the log's contents.
    pub fn index(&self) -> &Index {
        &self.index
    }
    /// The fatal error, if there has been one. The node must then exit.
    pub fn failed(&self) -> Option<&Fatal> {
        self.failed.as_ref()
    }
    /// Whether the file system has refused direct I/O. The log is then just as durable, but uses more CPU and
    /// memory.
    pub fn is_buffered(&self) -> bool {
        self.buffered
    }
    /// The free bytes in the active and spare segments. It approaches zero only when no segment can be
    /// created (disk full).
    pub(crate) fn space(&self) -> u64 {
        let spares = self.spares.iter().map(|s| s.space() as u64).sum::<u64>();
        spares + self.active().space() as u64
    }
    /// The free space to publish. It is 0 while a write waits for space, and at most `space` while the disk
    /// is full. While segments can be created, only `space_max` limits it.
    pub(crate) fn known_space(&self) -> u64 {
        if self.is_blocked() {
            0
        } else if self.disk_full {
            self.space().min(self.space_max.get())
        } else {
            self.space_max.get()
        }
    }
    /// Whether creating a segment or writing a batch has failed for lack of space. The log retries every
    /// second.
    pub(crate) fn is_disk_full(&self) -> bool {
        self.disk_full || self.is_blocked()
    }
    fn is_blocked(&self) -> bool {
        self.flights.iter().any(|flight| flight.is_blocked)
    }
    /// Whether no write is in flight and nothing remains to be written.
    pub(crate) fn is_quiet(&self) -> bool {
        self.flights.is_empty() && self.is_marked && self.held.is_none() && self.pending_preamble.is_empty()
    }
    pub(super) fn active(&self) -> &Segment {
        self.segments.back().expect("a log has a segment")
    }
    pub(super) fn token(&self, value: u64) -> Token {
        Token { agent: self.slot, value }
    }
    pub(super) fn file(&self, file: u16) -> FileId {
        self.files[file as usize - 1]
    }
    pub(super) fn path(&self, file: u16) -> PathBuf {
        segment::path(&self.options.directory, file)
    }

    /// Takes records from `source` while the window and the prepared segments have space, and submits them.
    /// Returns how many it took.
    pub fn append(&mut self, driver: &mut dyn Driver, source: &mut impl FnMut() -> Option<Stored>) -> usize {
        self.append_with_hint(driver, source, 0)
    }
    /// Whether waiting records of this total size should wait for the write in flight. On a saturated disk a
    /// second write would delay the first, and the two would complete together, which leaves first the cores
    /// idle and then the disk.
    pub(super) fn holds_back(&mut self, now: Instant, bytes: usize) -> bool {
        let is_writing =
            !self.flights.is_empty() && self.held.is_none() && self.is_durable() && !self.is_disk_full();
        let holds = is_writing && bytes < HELD_BYTES_MAX && self.is_saturated();
        if holds {
            self.waiting_since.get_or_insert(now);
        }
        holds
    }
    /// Like `append`. If the caller knows that the source has this many `bytes`, several long records share one write and one sync.
    pub(super) fn append_with_hint(
        &mut self,
        driver: &mut dyn Driver,
        source: &mut dyn FnMut() -> Option<Stored>,
        bytes: usize,
    ) -> usize {
        let bytes = if bytes == 0 { 0 } else { bytes + self.held.as_ref().map_or(0, record::record_bytes) };
        let mut taken = 0;
        while self.failed.is_none() {
            if self.held.is_none() {
                self.held = source();
                taken += usize::from(self.held.is_some());
            }
            if self.held.is_none() && self.pending_preamble.is_empty() {
                self.waiting_since = None;
                break;
            }
            self.waiting_since.get_or_insert(driver.now());
            if self.flights.len() == self.options.window {
                break;
            }
            let need = self.pending_preamble.front().or(self.held.as_ref()).map_or(0, record::record_bytes);
            let Some(building) = self.begin(driver, need, bytes) else { break };
            taken += self.fill_and_submit(driver, building, source);
        }
        taken
    }
    /// Writes a durability marker (an empty batch) if the log has not yet recorded that its newest batch is
    /// durable, or which segment is the oldest. Returns whether it did.
    pub(crate) fn write_marker(&mut self, driver: &mut dyn Driver) -> bool {
        if self.failed.is_some() || self.is_marked || !self.flights.is_empty() {
            return false;
        }
        let Some(building) = self.begin(driver, 0, 0) else { return false };
        self.fill_and_submit(driver, building, &mut || None);
        self.figures.markers += 1;
        true
    }
    /// Requests a batch now, even if there are no records to write.
    pub(super) fn request_marker(&mut self, now: Instant) {
        self.is_marked = false;
        self.marker_at = Some(now);
    }
    /// When `write_marker` is due. `None` while it could do nothing, because the agent would otherwise spin.
    pub(crate) fn marker_at(&self) -> Option<Instant> {
        let has_space = ALIGN <= self.active().space() || self.has_next();
        if self.is_marked || !self.flights.is_empty() || !has_space { None } else { self.marker_at }
    }

    /// Starts a batch whose first record takes `need` bytes, in the next segment if it does not fit into this
    /// one. `size_hint` is the size of all waiting records, or 0. Returns `None` if the next segment is not
    /// ready.
    fn begin(&mut self, driver: &mut dyn Driver, need: usize, size_hint: usize) -> Option<Building> {
        assert!(
            need <= record::batch_bytes(self.options.body_max),
            "a record is larger than `body_max` allows"
        );
        let first = (BATCH_HEADER + need).next_multiple_of(ALIGN);
        if self.active().space() < first || self.must_change_segment() {
            if !self.has_next() {
                self.figures.stalls += 1;
                return None;
            }
            self.change_segment();
            // The new segment's preamble comes before the record.
            return self.begin(
                driver,
                self.pending_preamble.front().map_or(need, record::record_bytes),
                size_hint,
            );
        }
        let size_hint = (BATCH_HEADER + size_hint)
            .next_multiple_of(ALIGN)
            .min(record::batch_bytes(self.options.body_max));
        let expected = first.max(size_hint).min(self.active().space());
        let limit = expected.max(self.options.batch_bytes).min(self.active().space());
        let buffer = driver.buffer(expected);
        let last = self.chain;
        Some(Building { buffer, limit, used: BATCH_HEADER, records: 0, first_ticket: Ticket::ZERO, last })
    }
    fn change_segment(&mut self) {
        let next = self.spares.pop_front().expect("a spare");
        assert!(next.sequence == self.active().sequence + 1);
        self.stop_zeroing(next.sequence);
        self.segments.push_back(next);
        // The new preamble replaces any unwritten part of the previous one.
        self.pending_preamble = self.preamble();
    }

    /// Adds the pending preamble and then records from `source` while they fit, and submits the batch.
    /// Returns how many records it took.
    fn fill_and_submit(
        &mut self,
        driver: &mut dyn Driver,
        mut building: Building,
        source: &mut dyn FnMut() -> Option<Stored>,
    ) -> usize {
        while let Some(stored) = self.pending_preamble.pop_front_if(|s| building.fits(s)) {
            self.encode(driver, &mut building, stored);
        }
        let mut taken = 0;
        while self.pending_preamble.is_empty() {
            if self.held.is_none() {
                self.held = source();
                taken += usize::from(self.held.is_some());
            }
            if let Some(stored) = &self.held {
                let most = self.active().space().min(record::batch_bytes(self.options.body_max));
                building.grow_for(stored, most);
            }
            match self.held.take() {
                Some(stored) if building.fits(&stored) => {
                    assert!(self.last_ticket < stored.ticket, "tickets rise");
                    self.last_ticket = stored.ticket;
                    self.encode(driver, &mut building, stored);
                }
                other => {
                    self.held = other;
                    break;
                }
            }
        }
        self.submit(driver, building);
        taken
    }
    fn encode(&mut self, driver: &mut dyn Driver, building: &mut Building, stored: Stored) {
        let segment = self.segments.back_mut().expect("a log has a segment");
        let position = segment.end + building.used as u32;
        let at = At { segment: segment.sequence, position, batch: self.number + 1 };
        let bytes = record::record_bytes(&stored);
        let last = building.last;
        let out = building.space_for(bytes, driver);
        building.last = record::write_record(&self.keys, &stored, at, last, out);
        building.used += bytes;
        building.records += 1;
        if building.first_ticket == Ticket::ZERO {
            building.first_ticket = stored.ticket;
        }
        let Stored { group, kind, place, .. } = stored;
        match kind {
            RecordKind::Entry | RecordKind::Note | RecordKind::Value => segment.holds(group, place),
            RecordKind::Floor | RecordKind::Reset => {
                self.pending_compactions.push_back((self.number + 1, group, place))
            }
            RecordKind::Drop => self.stop_fetching(group),
            RecordKind::Vote | RecordKind::View => {}
        }
        let location = Location { segment: at.segment, position };
        let taken = self.index.insert(&stored, location);
        assert!(taken.is_ok(), "group {group}: {kind:?} at {place} leaves a hole");
    }

    fn submit(&mut self, driver: &mut dyn Driver, mut building: Building) {
        let now = driver.now();
        let length = building.used.next_multiple_of(ALIGN);
        building.buffer.len = length;
        building.buffer.space()[building.used..length].fill(0);
        let oldest = self.segments[0].sequence;
        let segment = self.segments.back_mut().expect("a segment");
        self.number += 1;
        let header = BatchHeader {
            previous: self.chain,
            last: building.last,
            number: self.number,
            durable_through: self.durable_through,
            generation: self.options.generation,
            first_ticket: building.first_ticket.0,
            oldest,
            segment: segment.sequence,
            position: segment.end,
            length: length as u32,
            used: building.used as u32,
            records: building.records,
            files: self.named_count,
        };
        self.chain = header.write_with(&self.keys, self.archive.committed.mark(), building.buffer.space());
        let file = segment.file;
        let offset = u64::from(segment.end);
        if let Some(mirror) = &mut self.mirror {
            let is_first = segment.end == segment::FIRST_BATCH;
            mirror.add(now, file, is_first, self.number, building.buffer.bytes());
        }
        segment.end += length as u32;
        if segment.opened_by == 0 && self.pending_preamble.is_empty() {
            segment.opened_by = self.number;
        }
        self.flights.push_back(PendingWrite {
            number: self.number,
            done: false,
            last_ticket: self.last_ticket,
            oldest,
            archive_epoch: self.archive.committed.epoch,
            end: Location { segment: segment.sequence, position: segment.end },
            submitted: now,
            is_blocked: false,
            retry: None,
        });
        self.is_marked = building.records == 0;
        self.figures.batches += 1;
        self.figures.records += u64::from(building.records);
        self.figures.bytes += length as u64;
        let waited = now.since(self.waiting_since.take().unwrap_or(now));
        self.figures.append.saturating_record(waited.as_nanos() as u64);
        self.write(driver, self.number, file, offset, building.buffer);
    }
    fn write(&self, driver: &mut dyn Driver, number: u64, file: u16, offset: u64, buffer: Buffer) {
        let durable = self.is_durable() && !canary::on(Canary::SyncSkipped);
        driver.submit(Op::Write { file: self.file(file), offset, buffer, durable }, self.token(number));
    }

    /// Writes the batches again that found no space and have waited long enough. Returns how many.
    ///
    /// A copy-on-write file system (ZFS, or btrfs after a snapshot) needs new space even to overwrite a preallocated segment. Repeating only
    /// a sync would be unsafe, because the kernel may have dropped the pages; this writes the whole batch again from our own buffer.
    pub(super) fn retry(&mut self, driver: &mut dyn Driver) -> usize {
        let now = driver.now();
        let mut count = 0;
        for index in 0..self.flights.len() {
            let flight = &mut self.flights[index];
            let Some((buffer, _)) = flight.retry.take_if(|(_, at)| *at <= now) else { continue };
            flight.submitted = now;
            let PendingWrite { number, end, .. } = *flight;
            let file = self.file_of(end.segment).expect("a segment in flight is needed");
            let offset = u64::from(end.position) - buffer.len as u64;
            self.write(driver, number, file, offset, buffer);
            count += 1;
        }
        count
    }
    /// When `retry` is due.
    pub(super) fn retry_at(&self) -> Option<Instant> {
        self.flights.iter().filter_map(|flight| Some(flight.retry.as_ref()?.1)).min()
    }

    /// Handles the completion of one of the log's operations.
    pub fn complete(&mut self, completion: Completion, driver: &mut dyn Driver) {
        if completion.token.value & FETCH != 0 {
            return self.fetched(completion, driver);
        }
        if completion.token.value & PREPARE != 0 {
            return self.prepared(completion.outcome, driver);
        }
        if completion.token.value & REWRITE != 0 {
            return self.rewritten(completion.outcome, driver);
        }
        if completion.token.value & ERASE != 0 {
            return self.wiped(completion.outcome, driver);
        }
        match completion.token.value {
            MIRROR => return self.mirrored(completion.outcome),
            SCRUB => return self.scrubbed(completion.outcome, driver),
            _ => {}
        }
        let index = (completion.token.value - self.flights[0].number) as usize;
        let flight = &mut self.flights[index];
        match completion.outcome {
            Outcome::Written(buffer) => {
                flight.done = true;
                flight.is_blocked = false;
                let took = driver.now().since(flight.submitted);
                self.figures.sync.saturating_record(took.as_nanos() as u64);
                self.recent_latency = (7 * self.recent_latency + took) / 8;
                self.sync_delay.note(took, &mut self.usual_latency);
                self.mean_write_bytes = (7 * self.mean_write_bytes + buffer.len) / 8;
                driver.release(buffer);
                self.advance(driver.now());
            }
            Outcome::Failed { .. } if canary::on(Canary::WriteErrorIgnored) => {
                flight.done = true;
                self.advance(driver.now());
            }
            Outcome::Failed { error, buffer: Some(buffer) } if lacking(&error).is_some() => {
                flight.is_blocked = true;
                flight.retry = Some((buffer, driver.now().after(FULL_PAUSE)));
                self.lacking = lacking(&error).unwrap_or_default();
            }
            Outcome::Failed { error, .. } => {
                let Location { segment, position } = flight.end;
                let file = self.path(self.file_of(segment).expect("a segment in flight is needed"));
                self.fail(Fatal::Write { file, offset: u64::from(position), error });
            }
            _ => unreachable!("a write completes as written or failed"),
        }
    }
    /// The number of the file that holds this segment, if it is still needed.
    pub(super) fn file_of(&self, sequence: u32) -> Option<u16> {
        let index = sequence.checked_sub(self.segments[0].sequence)?;
        self.segments.get(index as usize).map(|s| s.file)
    }
    pub(super) fn segment_bytes(&self, sequence: u32) -> u32 {
        self.segments[(sequence - self.segments[0].sequence) as usize].bytes
    }
    /// How many segments are needed.
    pub(crate) fn segment_count(&self) -> usize {
        self.segments.len()
    }
    /// Bytes of the segments that are needed, and of the archive.
    pub(crate) fn needed_bytes(&self) -> u64 {
        self.segments.iter().map(|segment| u64::from(segment.bytes)).sum::<u64>() + self.archive_bytes()
    }
    /// The live records whose bodies [`Log::recover_damaged`] has found damaged.
    pub fn missing_bodies(&self) -> Vec<super::MissingBody> {
        let file = |at: Location| {
            if at.is_archived() {
                self.archive.committed.mark().file()
            } else {
                self.file_of(at.segment).expect("a live record is in a retained segment")
            }
        };
        let live = self.missing.iter().filter(|(_, header)| self.index.is_live(header));
        live.map(|(at, header)| super::MissingBody::of(header, self.path(file(*at)))).collect()
    }
    /// What was wrong with the torn tail that recovery truncated, if there was one.
    pub fn torn(&self) -> Option<&str> {
        self.torn.as_deref()
    }
    /// The oldest slot of `group` that the log holds, or 0 if there is none.
    pub(crate) fn first(&self, group: GroupId) -> Slot {
        let held = self.index.group(group).map(|group| group.places()).filter(|places| !places.is_empty());
        held.map_or(Slot::ZERO, |places| Slot(places.start))
    }
    pub(super) fn fail(&mut self, fatal: Fatal) {
        let damage = match &fatal {
            Fatal::Damaged { file, offset, flaw } => Some((file, offset, flaw.to_string())),
            Fatal::Read { file, offset, error } => Some((file, offset, error.to_string())),
            _ => None,
        };
        if self.failed.is_none()
            && let Some((file, offset, why)) = damage
        {
            *lock(&self.health.damage) =
                Some(format!("{} is damaged at offset {offset}: {why}", file.display()));
        }
        self.failed.get_or_insert(fatal);
    }
    /// Advances the durable position over all batches that have completed without a gap.
    fn advance(&mut self, now: Instant) {
        if self.failed.is_some() {
            return;
        }
        while let Some(flight) = self.flights.pop_front_if(|f| f.done) {
            self.durable_through = flight.number;
            self.durable_ticket = flight.last_ticket;
            self.durable_end = flight.end;
            self.oldest_stated = flight.oldest;
            self.archive.epoch_stated = flight.archive_epoch;
        }
        let through = self.durable_through;
        while let Some((_, group, place)) =
            self.pending_compactions.pop_front_if(|(batch, ..)| *batch <= through)
        {
            self.index.mark_compacted(group, place);
        }
        self.retire();
        if self.flights.is_empty() {
            self.marker_at = Some(now.after(self.options.marker_delay));
        }
    }
}

impl Building {
    /// Raises the limit, up to `most` bytes, so that a record too long for a usual batch can join up to one
    /// block of short records before it. A separate write for them would cost as much as a long one.
    fn grow_for(&mut self, stored: &Stored, most: usize) {
        let limit = (self.used + record::record_bytes(stored)).next_multiple_of(ALIGN);
        if self.used <= ALIGN && self.limit < limit && limit <= most {
            self.limit = limit;
        }
    }
    /// Returns the space for the next record. A batch starts in a buffer sized for its first record, and
    /// moves to a larger one when it outgrows that, because short and long writes are fastest from different
    /// buffer pools.
    fn space_for(&mut self, bytes: usize, driver: &mut dyn Driver) -> &mut [u8] {
        if self.buffer.capacity() < self.used + bytes {
            let mut buffer = driver.buffer(self.limit);
            buffer.space()[..self.used].copy_from_slice(&self.buffer.space()[..self.used]);
            driver.release(std::mem::replace(&mut self.buffer, buffer));
        }
        &mut self.buffer.space()[self.used..self.used + bytes]
    }
    fn fits(&self, stored: &Stored) -> bool {
        self.used + record::record_bytes(stored) <= self.limit
    }
}

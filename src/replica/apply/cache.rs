//! The I/O of a shard's cache of long values. It reads *cold* values, which are on disk only, through the
//! driver, and evicts from the shard's groups round-robin.

use super::shared::Shared;
use super::{ApplyAgent, HostedMachine};
use crate::groups::storage::Storage;
use crate::value_files::ValueFiles;
use hdrhistogram::Histogram;
use quorate_core::base::{GroupId, Instant, SortedMap, SortedSet};
use quorate_core::wire::hop::Load;
use quorate_front::StorageSource;
use quorate_runtime::io::Driver;
use quorate_runtime::io::driver::{ALIGN, Buffer, Completion, FileId, Op, OpenOptions, Outcome, Token};
use quorate_runtime::meter::{Report, Stage, latencies};
use quorate_store::values::{Read, Values};
use std::io;
use std::time::Duration;

/// The maximum number of disk reads in flight.
const READS_MAX: usize = 64;
/// Buffers of this size are reused.
const BUFFER_BYTES: usize = 16 << 10;
const FILES_MAX: usize = 128;
/// How often unused files are closed, so that the space of deleted segments is released.
const CLOSE_EVERY: Duration = Duration::from_secs(2);
/// Eviction budget per turn, in addition to twice the bytes of the turn's entries.
const EVICTED_BYTES_PER_TURN: usize = 128 << 10;
const GROUPS_PER_TURN: usize = 64;

struct OpenFile {
    id: FileId,
    /// The reads in flight.
    reads: u32,
    /// Whether it was read since unused files were last closed.
    was_used: bool,
}

pub(super) struct Cache {
    files: ValueFiles,
    /// The agent's index on its thread.
    pub slot: u8,
    /// The open files, by segment.
    open: SortedMap<u32, OpenFile>,
    close_at: Option<Instant>,
    /// Reads in flight, by token value.
    running: SortedMap<u64, (Read, Instant)>,
    latency: Histogram<u64>,
    /// The number of reads started so far, which is also the token of the last.
    started: u64,
    buffers: Vec<Buffer>,
    /// The groups that wait for reads.
    waiting: SortedSet<GroupId>,
    /// Whether there may be read requests that have not been started.
    has_requests: bool,
    /// The group that evicts next.
    hand: GroupId,
}

impl Cache {
    pub fn new(files: ValueFiles) -> Cache {
        let (open, running, buffers, waiting, hand) = Default::default();
        let (slot, started, has_requests) = (0, 0, false);
        Cache {
            files,
            slot,
            open,
            close_at: None,
            running,
            latency: latencies(),
            started,
            buffers,
            waiting,
            has_requests,
            hand,
        }
    }

    #[inline]
    pub fn values(&self) -> &Values {
        &self.files.values
    }

    pub fn deadline(&self) -> Option<Instant> {
        self.close_at
    }

    /// Starts pending reads. Returns how many failed to start; their groups need another turn.
    #[inline]
    pub fn start_reads(&mut self, driver: &mut dyn Driver) -> usize {
        if self.close_at.is_some_and(|at| at <= driver.now()) {
            self.close_files(driver, |file| !std::mem::take(&mut file.was_used));
        }
        let mut failed = 0;
        while self.has_requests && self.running.len() < READS_MAX {
            match self.values().next_read().map(|read| (read, self.start(read, driver))) {
                Some((_, Ok(()))) => {}
                Some((read, Err(error))) => {
                    self.values().finish_read(read, Err(error.to_string()));
                    failed += 1;
                }
                None => self.has_requests = false,
            }
        }
        failed
    }

    fn close_files(&mut self, driver: &mut dyn Driver, is_unused: impl Fn(&mut OpenFile) -> bool) {
        self.open.retain(|_, file| {
            let closes = is_unused(file) && file.reads == 0;
            closes.then(|| driver.close_file(file.id)).is_none()
        });
        self.close_at = (!self.open.is_empty()).then(|| driver.now().after(CLOSE_EVERY));
    }

    fn start(&mut self, read: Read, driver: &mut dyn Driver) -> io::Result<()> {
        let segment = read.at.segment;
        if !self.open.contains_key(&segment) {
            if FILES_MAX <= self.open.len() {
                self.close_files(driver, |_| true);
            }
            let id = driver
                .open(&self.files.path(segment), OpenOptions { direct: true, ..OpenOptions::default() })?;
            self.open.insert(segment, OpenFile { id, reads: 0, was_used: false });
            self.close_at.get_or_insert(driver.now().after(CLOSE_EVERY));
        }
        let file = self.open.get_mut(&segment).expect("it is open");
        (file.reads, file.was_used) = (file.reads + 1, true);
        let skip = read.at.offset as usize % ALIGN;
        let (offset, len) =
            (u64::from(read.at.offset) - skip as u64, (skip + read.at.len as usize).next_multiple_of(ALIGN));
        let spare = if len <= BUFFER_BYTES { self.buffers.pop() } else { None };
        let buffer = spare.unwrap_or_else(|| Buffer::unregistered(len.max(BUFFER_BYTES)));
        self.started += 1;
        self.running.insert(self.started, (read, driver.now()));
        driver.submit(
            Op::Read { file: file.id, offset, len, buffer },
            Token { agent: self.slot, value: self.started },
        );
        Ok(())
    }

    /// Returns the groups to wake.
    pub fn complete(&mut self, completion: Completion, now: Instant) -> SortedSet<GroupId> {
        let (read, began) =
            self.running.remove(&completion.token.value).expect("the agent starts only reads");
        self.latency.saturating_record(now.since(began).as_nanos() as u64);
        self.open.get_mut(&read.at.segment).expect("a file stays open while it is read").reads -= 1;
        let (buffer, error) = match completion.outcome {
            Outcome::Read(buffer) => (Some(buffer), "the file is too short".to_owned()),
            Outcome::Failed { error, buffer } => (
                buffer.map(|mut buffer| {
                    buffer.len = 0;
                    buffer
                }),
                error.to_string(),
            ),
            _ => unreachable!("the agent starts only reads"),
        };
        let skip = read.at.offset as usize % ALIGN;
        let value = buffer.as_ref().and_then(|buffer| buffer.bytes().get(skip..skip + read.at.len as usize));
        self.values().finish_read(read, value.ok_or(error));
        self.buffers.extend(buffer.filter(|buffer| buffer.capacity() == BUFFER_BYTES));
        self.has_requests = true;
        std::mem::take(&mut self.waiting)
    }

    pub fn report(&self, labels: &[(&'static str, &str)], to: &mut dyn Report) {
        let (values, space) = (self.values(), self.values().space());
        for (name, help, value) in [
            ("quorate_cache_bytes", "Logical bytes of the long values in memory.", values.cached_bytes()),
            ("quorate_cache_limit_bytes", "The most that the shard may cache now.", values.cache_bytes.get()),
            ("quorate_values_disk_bytes", "Bytes in the segments of long values.", space.bytes),
            (
                "quorate_values_live_bytes",
                "Bytes in those segments that keys or checkpoints need.",
                space.live_bytes,
            ),
        ] {
            to.gauge(name, help, labels, value as f64);
        }
        if !self.latency.is_empty() {
            Stage::ColdRead.report(labels[0], &self.latency, to);
        }
        let counters = &values.counters;
        for (name, help, counter) in [
            (
                "quorate_cache_hits_total",
                "Long values found in memory, in groups that have cold ones.",
                &counters.hits,
            ),
            ("quorate_cache_evictions_total", "Values that have left the cache.", &counters.evictions),
            (
                "quorate_cold_reads_total",
                "Values read from disk while the store went on.",
                &counters.cold_reads,
            ),
            (
                "quorate_blocking_reads_total",
                "Values that the store had to wait for.",
                &counters.blocking_reads,
            ),
            ("quorate_values_read_bytes_total", "Bytes of values read from disk.", &counters.read_bytes),
            (
                "quorate_values_failed_reads_total",
                "Values that were corrupt or unreadable.",
                &counters.failed_reads,
            ),
            ("quorate_values_written_bytes_total", "Bytes written to segments.", &counters.written_bytes),
            (
                "quorate_values_moved_bytes_total",
                "Bytes that garbage collection has moved.",
                &counters.moved_bytes,
            ),
        ] {
            to.counter(name, help, labels, counter.get());
        }
    }
}

pub(super) fn report_memory(storage: &Storage, to: &mut dyn Report) {
    let figures = storage.figures();
    let help = "Estimated memory of the data that cannot be moved to disk.";
    to.gauge("quorate_ram_resident_bytes", help, &[], figures.resident_bytes as f64);
    to.gauge("quorate_ram_limit_bytes", "The setting store.ram_bytes.", &[], figures.ram_limit_bytes as f64);
}

impl Shared {
    /// Whether values are being evicted to disk anyway, which makes a snapshot cheap.
    #[inline]
    pub fn is_evicting(&self) -> bool {
        self.cache.as_ref().is_some_and(|cache| cache.values().is_evicting())
    }

    /// Schedules the group's requested reads, and wakes the group when one completes.
    pub fn await_reads(&mut self, group: GroupId) {
        if let Some(cache) = &mut self.cache {
            cache.waiting.insert(group);
            cache.has_requests = true;
        }
    }

    /// Whether a snapshot chunk must wait because its values would fill memory faster than they can be
    /// written to disk.
    pub fn waits_for_disk(&mut self, load: &Load) -> bool {
        let waits = matches!(load, Load::Chunk(_))
            && self.cache.as_ref().is_some_and(|it| it.values().is_disk_behind());
        self.is_blocked |= waits;
        waits
    }
}

impl<M: HostedMachine> ApplyAgent<M> {
    /// Does one turn's eviction. Returns 1 if it made progress.
    #[inline]
    pub(super) fn evict(&mut self) -> usize {
        let Some(cache) = self.shared.cache.as_mut().filter(|cache| cache.values().is_cache_full()) else {
            return 0;
        };
        let (whole, before) =
            (EVICTED_BYTES_PER_TURN + 2 * self.shared.spent.body_bytes, cache.values().cached_bytes());
        let mut budget = whole;
        for _ in 0..GROUPS_PER_TURN.min(self.groups.len() + 1) {
            let Some((id, group)) = self.groups.range_mut(cache.hand..).next() else {
                cache.hand = GroupId(0);
                continue;
            };
            let is_round_over;
            (budget, is_round_over) = group.keyspace_mut().evict(budget);
            group.publish_usage(self.shared.own.node);
            cache.hand = GroupId(id.0 + u32::from(is_round_over));
            if !is_round_over {
                break;
            }
        }
        let values = cache.values();
        let has_worked = values.cached_bytes() < before || (budget < whole && !values.is_disk_behind());
        self.shared.is_blocked |= !has_worked;
        usize::from(has_worked)
    }
}

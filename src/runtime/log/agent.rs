//! The log agent: the pipeline stage that writes a shard's log. It receives records and read requests over
//! rings, and returns the read results and the durable ticket. A *ticket* is a record's sequence number. A
//! *turn* is one pass of the thread's loop.

use super::flush_delay::FlushDelay;
use super::{Erasure, Log};
use crate::io::driver::Doorbell;
use crate::io::{Agent, Completion, Driver};
use crate::meter::stages::Stage;
use crate::meter::{Metered, Report};
use quorate_core::base::ring::{Consumer, Producer};
use quorate_core::base::{GROUP_ONE, GroupId, Instant, SharedCounter};
use quorate_core::wire::hop::{LogFetch, LogFetched, Stored};
use quorate_core::wire::record::CATALOG_RECORDS;
use std::sync::Arc;
use std::time::Duration;

/// How long a log that is not durable collects records before it writes them together.
const LINGER: Duration = Duration::from_millis(10);

/// The rings and shared counters that connect the log to its shard.
pub struct Rings {
    /// The records to store, in ticket order.
    pub records: Consumer<Stored>,
    /// Requests to read old entries.
    pub fetches: Consumer<LogFetch>,
    /// The results of `fetches`.
    pub fetched: Producer<LogFetched>,
    /// The ticket up to which all records are written, and on stable storage if the log is durable.
    pub durable: SharedCounter,
    /// The status that the log publishes.
    pub status: LogStatus,
    /// Rung when `fetched`, `durable` or the free space has changed, if the shard runs on another core.
    pub doorbell: Option<Arc<dyn Doorbell>>,
}

/// The log's published status: its use of disk space and its position.
#[derive(Clone, Debug, Default)]
pub struct LogStatus {
    /// While the disk is full, the bytes of batches that still fit into prepared segments. Otherwise
    /// `u64::MAX`. The node refuses new writes once this falls below the bytes that may still be in flight.
    /// Nothing is then left half written, and the node resumes when there is space again.
    pub space: SharedCounter,
    /// The number of segments still needed.
    pub segments: SharedCounter,
    /// The total size of those segments and of the archive, in bytes.
    pub bytes: SharedCounter,
    /// The oldest slot of group 1 that the log holds, or 0 if there is none.
    pub first: SharedCounter,
    /// The number of the newest durable batch. It keeps increasing across restarts.
    pub position: SharedCounter,
}

/// The agent that writes a shard's log.
pub struct LogAgent {
    log: Log,
    rings: Rings,
    /// When to write the records that a log without durability is collecting (see `LINGER`).
    write_at: Option<Instant>,
    /// Whether the last write left records in the ring.
    is_behind: bool,
    /// Returns the highest group id that has its own series in the metrics.
    last_with_metrics: Box<dyn Fn() -> GroupId + Send + Sync>,
    flush_delay: FlushDelay,
    erasure: Arc<Erasure>,
}

impl LogAgent {
    /// Creates the agent for a recovered log.
    pub fn new(log: Log, rings: Rings) -> LogAgent {
        rings.durable.set(0);
        rings.status.space.set(log.known_space());
        rings.status.position.set(log.durable_through);
        LogAgent {
            log,
            rings,
            write_at: None,
            is_behind: false,
            last_with_metrics: Box::new(|| GROUP_ONE),
            flush_delay: FlushDelay::default(),
            erasure: Arc::default(),
        }
    }
    /// Erases the log whenever `erasure` asks for it. The agent notices that in its next turn.
    pub fn with_erasure(self, erasure: Arc<Erasure>) -> LogAgent {
        LogAgent { erasure, ..self }
    }
    /// Scrubs the log when `health` asks for it, and reports damage there.
    pub fn with_health(mut self, health: Arc<super::Health>) -> LogAgent {
        self.log.health = health;
        self
    }
    /// Limits the log's disk use. `bytes` is `u64::MAX` while the disk has enough space. While it is lower,
    /// the log creates only one more file, and reports at most `bytes` of free space. It creates further
    /// files only while `may_grow` is 1.
    pub fn with_space_max(mut self, bytes: SharedCounter, may_grow: SharedCounter) -> LogAgent {
        self.log.space_max = bytes;
        self.log.may_grow = may_grow;
        self
    }
    /// Reports late syncs, so that background work can give way.
    pub fn with_sync_delay(mut self, delay: super::SyncDelay) -> LogAgent {
        self.log.sync_delay = delay;
        self
    }
    /// Makes every durable write take `nanos` longer. The value may change while the agent runs.
    pub fn with_flush_delay(mut self, nanos: SharedCounter) -> LogAgent {
        if self.log.is_durable() {
            self.flush_delay.nanos = nanos;
        }
        self
    }
    /// Reports series for the groups up to the id that `last` returns at each scrape. By default only group 1 has series.
    pub fn with_group_metrics_up_to(
        mut self,
        last: impl Fn() -> GroupId + Send + Sync + 'static,
    ) -> LogAgent {
        self.last_with_metrics = Box::new(last);
        self
    }
    /// Returns the log that this agent writes.
    #[cfg(test)]
    pub(crate) fn log(&self) -> &Log {
        &self.log
    }
    /// Whether to postpone the write so that more records can join it. Nobody waits for a log that is not
    /// durable, and a write costs about as much as executing the commands in it.
    fn lingers(&mut self, now: Instant) -> bool {
        let waiting = self.rings.records.len();
        // While the disk is full, every record must count against the free space as soon as it arrives.
        if self.log.is_durable() || self.log.is_disk_full() || self.is_behind || waiting == 0 {
            return false;
        }
        let at = *self.write_at.get_or_insert(now.after(LINGER));
        now < at && waiting < self.rings.records.capacity() / 2
    }
    /// Submits the waiting records, unless they should wait for the write in flight. Returns how many it took.
    #[inline]
    fn append_waiting(&mut self, driver: &mut dyn Driver) -> usize {
        let records = &mut self.rings.records;
        let bytes = records.waiting().take(LOOKAHEAD_RECORDS_MAX).map(super::record::record_bytes).sum();
        let is_whole = (1..=LOOKAHEAD_RECORDS_MAX).contains(&records.len());
        let is_held_back = is_whole && self.log.holds_back(driver.now(), bytes);
        let taken =
            if is_held_back { 0 } else { self.log.append_with_hint(driver, &mut || records.pop(), bytes) };
        self.write_at = None;
        self.is_behind = !records.is_empty();
        taken
    }
    fn fetch(&mut self, driver: &mut dyn Driver) -> usize {
        while self.log.can_fetch()
            && let Some(fetch) = self.rings.fetches.pop()
        {
            self.log.fetch(fetch);
        }
        self.log.run_fetches(driver)
    }
    fn pass_on(&mut self, completion: Completion, driver: &mut dyn Driver) {
        self.log.complete(completion, driver);
        self.rings.status.position.set(self.log.durable_through);
    }
    /// Publishes read results, the durable ticket and the free space. Returns the number of changes.
    fn publish(&mut self) -> usize {
        let mut changes = 0;
        while let Some(fetched) = self.log.take_fetched() {
            if let Err(fetched) = self.rings.fetched.push(fetched) {
                self.log.return_fetched(fetched);
                break;
            }
            changes += 1;
        }
        let LogStatus { space, .. } = &self.rings.status;
        for (counter, value) in [(&self.rings.durable, self.log.durable().0), (space, self.log.known_space())]
        {
            if counter.get() != value {
                counter.set(value);
                changes += 1;
            }
        }
        if 0 < changes
            && let Some(doorbell) = &self.rings.doorbell
        {
            doorbell.ring();
        }
        changes
    }
    /// Publishes the values that are only used for status reports.
    fn publish_status(&self) {
        let LogStatus { segments, bytes, first, .. } = &self.rings.status;
        segments.set(self.log.segment_count() as u64);
        bytes.set(self.log.needed_bytes());
        first.set(self.log.first(GROUP_ONE).0);
    }
    fn report_rewriting(&self, labels: &[(&'static str, &str)], to: &mut dyn Report) {
        let log = &self.log;
        let f = &log.figures;
        let counters = [
            ("quorate_log_rewritten_segments_total", "Segments retired by rewriting.", f.rewritten),
            ("quorate_log_archive_written_bytes_total", "Bytes written to the archive.", f.archived_bytes),
            ("quorate_log_archive_compactions_total", "Compactions of the archive.", f.compactions),
        ];
        counters.into_iter().for_each(|(name, help, value)| to.counter(name, help, labels, value));
        let gauges = [
            ("quorate_log_live_bytes", "Bytes of the records that are still needed.", log.live_bytes()),
            ("quorate_log_needed_bytes", "Bytes of the segments in use and the archive.", log.needed_bytes()),
            ("quorate_log_archive_bytes", "Length of the archive.", log.archive_bytes()),
            (
                "quorate_log_rewriting",
                "1 while records are copied to the archive, or wait for the disk space for that.",
                log.is_rewriting().into(),
            ),
        ];
        gauges.into_iter().for_each(|(name, help, value)| to.gauge(name, help, labels, value as f64));
    }
}

/// How many waiting records are looked at to size a batch.
const LOOKAHEAD_RECORDS_MAX: usize = 16;

impl Agent for LogAgent {
    fn name(&self) -> &'static str {
        "log"
    }
    fn start(&mut self, slot: u8, driver: &mut dyn Driver) -> std::io::Result<()> {
        self.log.start(slot, driver)
    }
    fn complete(&mut self, completion: Completion, driver: &mut dyn Driver) {
        if let Some(completion) = self.flush_delay.hold(completion, driver.now()) {
            self.pass_on(completion, driver);
            // Publish now: the replica runs before the log in each turn, and would otherwise see the change a
            // turn later.
            if 0 < self.publish() {
                self.publish_status();
            }
        }
    }
    fn work(&mut self, driver: &mut dyn Driver) -> usize {
        if self.log.failed().is_some() {
            return 0;
        }
        let mut done = self.log.retry(driver);
        while let Some(completion) = self.flush_delay.release(driver.now()) {
            self.pass_on(completion, driver);
            done += 1;
        }
        if self.log.health.is_closing.get() != 0 {
            done += usize::from(self.log.close(driver));
        } else if !self.lingers(driver.now()) {
            done += self.append_waiting(driver);
        }
        done += self.fetch(driver);
        done += usize::from(self.log.erase(&self.erasure, driver));
        if self.log.marker_at().is_some_and(|at| at <= driver.now()) {
            done += usize::from(self.log.write_marker(driver));
        }
        done += usize::from(self.log.prepare(driver));
        done += usize::from(self.log.write_mirror(driver));
        done += usize::from(self.log.scrub(driver));
        done += self.publish();
        if 0 < done {
            self.publish_status();
        }
        done
    }
    fn deadline(&self) -> Option<Instant> {
        if self.log.failed().is_some() {
            return None;
        }
        [
            self.log.marker_at(),
            self.log.prepare_at(),
            self.log.retry_at(),
            self.log.mirror_at(),
            self.log.scrub_at(),
            self.write_at,
            self.flush_delay.deadline(),
        ]
        .into_iter()
        .flatten()
        .min()
    }
    fn failure(&self) -> Option<String> {
        self.log.failed().map(|fatal| fatal.to_string())
    }
}

impl Metered for LogAgent {
    /// The shard's groups share the log, so most series are per shard. The per-group series show how much of
    /// each group the log retains.
    fn report(&self, to: &mut dyn Report) {
        let shard = self.log.shard().to_string();
        let labels: &[(&str, &str)] = &[("shard", &shard)];
        let f = &self.log.figures;
        let counters: [(&'static str, &'static str, u64); 9] = [
            ("quorate_log_batches_total", "Batches written to the log.", f.batches),
            ("quorate_log_records_total", "Records written to the log.", f.records),
            ("quorate_log_bytes_total", "Bytes written to the log.", f.bytes),
            ("quorate_log_seals_total", "Empty batches written to mark earlier ones as durable.", f.markers),
            ("quorate_log_stalls_total", "Times that a write had to wait for the next segment.", f.stalls),
            ("quorate_log_segments_recycled_total", "Segment files reused.", f.recycled),
            ("quorate_log_segments_created_total", "Segment files created.", f.created),
            ("quorate_log_fetches_total", "Requests to read old entries from disk.", f.fetches),
            ("quorate_log_fetched_bytes_total", "Bytes of old entries read from disk.", f.fetched_bytes),
        ];
        counters.into_iter().for_each(|(name, help, value)| to.counter(name, help, labels, value));
        let flag = |is: bool| f64::from(u8::from(is));
        let gauges = [
            ("quorate_log_room_bytes", "Free bytes in preallocated segments.", self.log.space() as f64),
            ("quorate_log_segments", "Segments in use.", self.log.segment_count() as f64),
            (
                "quorate_log_disk_full",
                "1 while the disk is down to its reserve, or the log cannot write for lack of space.",
                flag(self.log.is_disk_full() || self.log.space_max.get() != u64::MAX),
            ),
            (
                "quorate_log_buffered",
                "1 when the file system refuses direct I/O.",
                flag(self.log.is_buffered()),
            ),
        ];
        gauges.into_iter().for_each(|(name, help, value)| to.gauge(name, help, labels, value));
        let help = "Time added to every durable write by log.flush_delay.";
        to.gauge("quorate_log_flush_delay_seconds", help, labels, self.flush_delay.get().as_secs_f64());
        self.report_rewriting(labels, to);
        let last = (self.last_with_metrics)();
        let groups = self.log.index().groups().skip_while(|(group, _)| *group == CATALOG_RECORDS);
        for (group, held) in groups.take_while(|(group, _)| *group <= last) {
            let group = group.to_string();
            let labels: &[(&str, &str)] = &[("group", &group), ("shard", &shard)];
            let entries = held.places().end - held.places().start;
            to.gauge("quorate_log_entries", "Entries of the group in the log.", labels, entries as f64);
            let help = "Index up to which the group's log is compacted.";
            to.gauge("quorate_log_floor_slot", help, labels, held.compacted_slot().0 as f64);
        }
        Stage::Append.report(("shard", &shard), &f.append, to);
        Stage::Sync.report(("shard", &shard), &f.sync, to);
    }
}

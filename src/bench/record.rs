//! Records the latencies of a load as HDR histograms, in total and for each one-second *interval*, and a
//! timeline with one point for each *tick* of 100 ms.
//!
//! It can also record *pauses*: periods in which no command succeeded.

use crate::outcomes::Outcomes;
use crate::workload::mix::Kind;
use hdrhistogram::Histogram;
use hdrhistogram::serialization::V2DeflateSerializer;
use hdrhistogram::serialization::interval_log::{IntervalLogWriterBuilder, Tag};
use std::io::{self, Write};
use std::ops::Range;
use std::time::{Duration, SystemTime};

/// The highest latency that a histogram can hold, in nanoseconds. A stall can last as long as the longest
/// run, which is a day.
const NANOS_MAX: u64 = 100_000_000_000_000;
/// The resolution of the timeline.
pub const TICK: Duration = Duration::from_millis(100);
/// The number of ticks in one interval of the histogram log.
pub(super) const TICKS_AN_INTERVAL: usize = 10;
/// A shorter time without a successful command is not kept as a pause, so there are at most 100 a second.
const PAUSE_MIN: Duration = Duration::from_millis(10);
/// The number of lines in the percentile table for each halving of the remaining tail.
const TICKS_PER_HALF: u32 = 5;

/// A point of the timeline.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(crate) struct Tick {
    /// Since the start of the measured time.
    pub at: Duration,
    /// Commands that were answered without an error.
    pub ok: u64,
    /// Commands that got an error or no reply.
    pub bad: u64,
    /// The median latency of the commands answered in this tick, in nanoseconds. Zero if there were none.
    pub p50: u64,
    /// The 99th percentile of those latencies, in nanoseconds.
    pub p99: u64,
    /// The highest of those latencies, in nanoseconds.
    pub max: u64,
}

/// The measurements of one kind of operation.
#[derive(Default)]
pub(super) struct Operation {
    /// `None` until the first latency, because a histogram is large.
    pub nanos: Option<Histogram<u64>>,
    pub outcomes: Outcomes,
}

/// Records latencies, in total and along a timeline.
pub struct Recorder {
    /// The latencies of the current tick.
    tick: Histogram<u64>,
    /// The latencies of the completed ticks of the current interval.
    interval: Histogram<u64>,
    total: Histogram<u64>,
    ticks: Vec<Tick>,
    /// Histograms of whole intervals, in the log's form.
    intervals: Vec<(Duration, Histogram<u64>)>,
    /// The commands that succeeded in the current tick.
    ok: u64,
    /// The commands that failed in the current tick.
    bad: u64,
    /// Each kind of operation with its name, by `Kind`.
    kinds: Vec<(String, Operation)>,
    /// Measurements other than the latencies.
    pub(super) details: crate::nodes::Details,
    /// When a command last succeeded; `None` unless pauses are recorded.
    last_success: Option<Duration>,
    pauses: Vec<Range<Duration>>,
}

pub(super) fn histogram() -> Histogram<u64> {
    Histogram::new_with_bounds(1, NANOS_MAX, 3).expect("the bounds are constants that it accepts")
}

impl Default for Recorder {
    fn default() -> Recorder {
        Recorder {
            tick: histogram(),
            interval: histogram(),
            total: histogram(),
            ticks: Vec::new(),
            intervals: Vec::new(),
            ok: 0,
            bad: 0,
            kinds: Kind::NAMES.map(|name| (name.into(), Operation::default())).into(),
            details: Default::default(),
            last_success: None,
            pauses: Vec::new(),
        }
    }
}

impl Recorder {
    /// Records `count` commands that took `nanos` each.
    pub(crate) fn latency(&mut self, nanos: u64, count: u64) {
        self.tick.saturating_record_n(nanos.max(1), count);
    }

    /// Like `latency`, for operations of a known kind.
    pub(super) fn latency_of(&mut self, kind: Kind, nanos: u64, count: u64) {
        self.latency(nanos, count);
        let latencies = self.kinds[kind.index()].1.nanos.get_or_insert_with(histogram);
        latencies.saturating_record_n(nanos.max(1), count);
    }

    /// Counts how some operations of one kind have ended.
    pub(super) fn count(&mut self, kind: Kind, outcomes: Outcomes) {
        self.kinds[kind.index()].1.outcomes += outcomes;
    }

    /// Each kind of operation that has occurred.
    pub(super) fn operations(&self) -> impl Iterator<Item = &(String, Operation)> {
        self.kinds.iter().filter(|(_, it)| it.nanos.is_some() || it.outcomes != Outcomes::default())
    }

    /// The latencies of each kind that has occurred.
    pub(super) fn kinds(&self) -> impl Iterator<Item = (&str, &Histogram<u64>)> {
        self.kinds.iter().filter_map(|(name, it)| Some((name.as_str(), it.nanos.as_ref()?)))
    }

    /// Replaces the built-in kinds of operation with these names.
    pub(super) fn name_kinds(&mut self, names: impl Iterator<Item = String>) {
        self.kinds = names.map(|name| (name, Operation::default())).collect();
    }

    /// Enables the recording of pauses.
    pub(super) fn record_pauses(&mut self) {
        self.last_success = Some(Duration::ZERO);
    }

    /// Ends the current pause at `at`, because a command succeeded or the measured time ended. A pause is
    /// kept if it lasted at least `PAUSE_MIN`.
    pub(super) fn end_pause(&mut self, at: Duration) {
        let Some(last) = &mut self.last_success else { return };
        let since = std::mem::replace(last, at);
        self.pauses.extend((since + PAUSE_MIN <= at).then_some(since..at));
    }

    /// The parts of the measured time in which no command succeeded.
    pub(super) fn pauses(&self) -> &[Range<Duration>] {
        &self.pauses
    }

    /// A finished recorder with this timeline and these histograms, one for each second. They must fit [`histogram`].
    pub(super) fn assemble(
        ticks: Vec<Tick>,
        intervals: &[Histogram<u64>],
        kinds: Vec<(String, Operation)>,
    ) -> Recorder {
        let mut recorder = Recorder { ticks, kinds, ..Recorder::default() };
        for interval in intervals {
            recorder.interval.add(interval).expect("the caller has checked the bounds");
            recorder.end_interval();
        }
        recorder
    }

    /// Counts answers, for the timeline.
    pub(crate) fn answered(&mut self, ok: u64, bad: u64) {
        self.ok += ok;
        self.bad += bad;
    }

    /// Ends a point of the timeline.
    pub(crate) fn end_tick(&mut self) {
        let at = TICK * self.ticks.len() as u32;
        let quantile = |q| if self.tick.is_empty() { 0 } else { self.tick.value_at_quantile(q) };
        let (p50, p99, max) = (quantile(0.5), quantile(0.99), self.tick.max());
        self.ticks.push(Tick { at, ok: self.ok, bad: self.bad, p50, p99, max });
        (self.ok, self.bad) = (0, 0);
        self.interval.add(&self.tick).expect("equal bounds");
        self.tick.reset();
        if self.ticks.len().is_multiple_of(TICKS_AN_INTERVAL) {
            self.end_interval();
        }
    }

    /// Ends the measurement, with whatever came after the last whole tick.
    pub(crate) fn finish(&mut self) {
        self.interval.add(&self.tick).expect("equal bounds");
        self.tick.reset();
        if !self.interval.is_empty() {
            self.end_interval();
        }
    }

    fn end_interval(&mut self) {
        self.total.add(&self.interval).expect("equal bounds");
        let start = self
            .intervals
            .last()
            .map_or(Duration::ZERO, |(start, _)| *start + TICK * TICKS_AN_INTERVAL as u32);
        // Copy it into a right-sized histogram, because most intervals need only a fraction of the full
        // range.
        let mut kept = Histogram::<u64>::new(3).expect("three digits are accepted");
        kept.add(&self.interval).expect("it resizes itself");
        self.intervals.push((start, kept));
        self.interval.reset();
    }

    /// Returns the histogram of all recorded latencies.
    pub(crate) fn total(&self) -> &Histogram<u64> {
        &self.total
    }

    /// The latencies of at most `count` consecutive parts of the run, each of whole seconds.
    pub(super) fn parts(&self, count: usize) -> impl Iterator<Item = Histogram<u64>> {
        // Late replies may have added an interval after the measured time.
        let seconds = (self.ticks.len() / TICKS_AN_INTERVAL).max(1);
        let count = count.min(seconds);
        let mut parts = vec![histogram(); count];
        for (second, (_, nanos)) in self.intervals.iter().enumerate() {
            parts[second.min(seconds - 1) * count / seconds].add(nanos).expect("equal bounds");
        }
        parts.into_iter().filter(|nanos| !nanos.is_empty())
    }

    /// Returns the timeline, oldest point first.
    pub(crate) fn ticks(&self) -> &[Tick] {
        &self.ticks
    }

    /// Writes the interval log that HdrHistogram tools read (V2, compressed; values in nanoseconds, the maximum column in milliseconds).
    pub(crate) fn write_hlog(&self, start: SystemTime, to: &mut impl Write) -> io::Result<()> {
        let length = TICK * TICKS_AN_INTERVAL as u32;
        write_log(start, self.intervals.iter().map(|(at, nanos)| (*at, length, None, nanos)), to)
    }

    /// Writes a log of the same format with one histogram for each kind of operation, which is its tag.
    pub(super) fn write_kinds_hlog(&self, start: SystemTime, to: &mut impl Write) -> io::Result<()> {
        let length = TICK * self.ticks.len() as u32;
        let lines = self.kinds().map(|(kind, nanos)| (Duration::ZERO, length, Tag::new(kind), nanos));
        write_log(start, lines, to)
    }

    /// Writes the percentile table that HdrHistogram's plotter reads, in milliseconds.
    pub(crate) fn write_hgrm(&self, to: &mut impl Write) -> io::Result<()> {
        let millis = |nanos: f64| nanos / 1e6;
        writeln!(
            to,
            "{:>12} {:>14} {:>10} {:>14}\n",
            "Value", "Percentile", "TotalCount", "1/(1-Percentile)"
        )?;
        let mut count = 0;
        for step in self.total.iter_quantiles(TICKS_PER_HALF) {
            count += step.count_since_last_iteration();
            let (value, quantile) = (millis(step.value_iterated_to() as f64), step.quantile_iterated_to());
            if quantile < 1.0 {
                let rest = 1.0 / (1.0 - quantile);
                writeln!(to, "{value:>12.5} {quantile:>14.12} {count:>10} {rest:>14.2}")?;
            } else {
                writeln!(to, "{value:>12.5} {quantile:>14.12} {count:>10}")?;
            }
        }
        let (mean, deviation) = (millis(self.total.mean()), millis(self.total.stdev()));
        writeln!(to, "#[Mean    = {mean:>12.5}, StdDeviation   = {deviation:>12.5}]")?;
        let (max, count) = (millis(self.total.max() as f64), self.total.len());
        writeln!(to, "#[Max     = {max:>12.5}, Total count    = {count:>12}]")?;
        let (buckets, sub_buckets) = (self.total.buckets(), 2048);
        writeln!(to, "#[Buckets = {buckets:>12}, SubBuckets     = {sub_buckets:>12}]")
    }

    /// Returns the points of the percentile curve: the share of commands that took longer, and the latency in
    /// nanoseconds.
    pub(crate) fn curve(&self) -> Vec<(f64, u64)> {
        let points = self.total.iter_quantiles(TICKS_PER_HALF);
        points.map(|step| (1.0 - step.quantile_iterated_to(), step.value_iterated_to())).collect()
    }
}

/// Writes an HdrHistogram interval log. Each of `lines` is a start time, a length, a tag and a histogram.
pub(super) fn write_log<'a>(
    start: SystemTime,
    lines: impl Iterator<Item = (Duration, Duration, Option<Tag<'a>>, impl std::borrow::Borrow<Histogram<u64>>)>,
    to: &mut impl Write,
) -> io::Result<()> {
    let mut serializer = V2DeflateSerializer::new();
    let mut builder = IntervalLogWriterBuilder::new();
    builder.add_comment("[Latencies in nanoseconds, logged with quorate bench]");
    builder.with_start_time(start).with_base_time(start).with_max_value_divisor(1_000_000.0);
    let mut log = builder.begin_log_with(to, &mut serializer)?;
    for (at, length, tag, nanos) in lines {
        log.write_histogram(nanos.borrow(), at, length, tag)
            .map_err(|error| io::Error::other(format!("{error:?}")))?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use hdrhistogram::serialization::Deserializer;
    use hdrhistogram::serialization::interval_log::{IntervalLogIterator, LogEntry};

    fn recorded() -> Recorder {
        let mut recorder = Recorder::default();
        for tick in 0..25u64 {
            recorder.latency((tick + 1) * 1_000_000, 10);
            recorder.answered(10, u64::from(tick == 3));
            recorder.end_tick();
        }
        recorder.latency(90_000_000_000, 1);
        recorder.finish();
        recorder
    }

    #[test]
    fn ticks_intervals_and_total_hold_the_same_commands() {
        let recorder = recorded();
        assert_eq!((recorder.ticks().len(), recorder.intervals.len(), recorder.total().len()), (25, 3, 251));
        let third = recorder.ticks()[3];
        assert_eq!((third.at, third.ok, third.bad), (TICK * 3, 10, 1));
        assert!(third.p50.abs_diff(4_000_000) < 4_000 && third.p50 <= third.max);
        assert!(
            recorder.total().max().abs_diff(90_000_000_000) < 90_000_000,
            "a long stall is not cut short"
        );
    }

    #[test]
    fn the_last_part_of_a_run_has_the_late_replies() {
        let highest = Vec::from_iter(recorded().parts(10).map(|part| (part.max() as f64 / 1e6).round()));
        assert!(highest.len() == 2 && highest[0] == 10.0 && 89_000.0 < highest[1], "{highest:?}");
    }

    #[test]
    fn the_log_is_read_back_by_the_library() {
        let recorder = recorded();
        let mut log = Vec::new();
        recorder.write_hlog(SystemTime::UNIX_EPOCH + Duration::from_secs(1000), &mut log).unwrap();
        let mut counts = Vec::new();
        for entry in IntervalLogIterator::new(&log) {
            if let LogEntry::Interval(interval) = entry.unwrap() {
                let bytes = crate::saved::decode_base64(interval.encoded_histogram()).unwrap();
                let histogram: Histogram<u64> = Deserializer::new().deserialize(&mut &bytes[..]).unwrap();
                counts.push((interval.start_timestamp().as_secs(), histogram.len()));
            }
        }
        assert_eq!(counts, [(0, 100), (1, 100), (2, 51)]);
    }

    #[test]
    fn the_percentile_table_ends_at_one_with_all_commands() {
        let mut table = Vec::new();
        recorded().write_hgrm(&mut table).unwrap();
        let table = String::from_utf8(table).unwrap();
        assert!(table.contains("1.000000000000        251\n"), "{table}");
        assert!(table.trim_start().starts_with("Value"));
        let curve = recorded().curve();
        assert!(curve.windows(2).all(|pair| pair[1].0 <= pair[0].0 && pair[0].1 <= pair[1].1));
    }
}

//! Turns measurements of peers into [`Evidence`]: robust z-scores, which mean the same for every peer and
//! every cluster.
//!
//! A peer is compared with its own history, so a node that is always distant or slow is normal. Any change
//! that the other peers show at the same moment is subtracted, so a burst of load, an overloaded host or this
//! node's own bad network makes no peer look faulty.
//!
//! To count as slow, a response must take at least 18 ms and 36 % longer than usual, and a log write 12 ms
//! longer and 2.2 times as long. Noise raises these limits. A node that was paused discards the times that it
//! measured in that period.

use super::baseline::{Baseline, median};
use super::detector::{EVIDENCE_MAX, Evidence, NORMAL_MAX, SIGNALS};
use super::report::Cause;
use super::sensor::{Sample, Window};
use quorate_core::base::SortedMap;

/// The cause that each element of [`Evidence`] stands for. An earlier cause can also raise the later signals:
/// for example, a slow node also notices late that its writes have completed.
pub(super) const CAUSES: [Cause; SIGNALS] = [
    Cause::Violations,
    Cause::Flapping,
    Cause::SlowResponse,
    Cause::SlowDisk,
    Cause::Silent,
    Cause::ClockSkew,
];
pub(super) const LATENCY: usize = 2;
pub(super) const DISK: usize = 3;

/// A peer is unreachable after six periods without an answer.
pub(super) const UNREACHABLE_MS: f32 = 1450.0;
/// The minimum spread (the divisor of the z-score) of each feature. Smaller differences do no harm, however
/// unusual they are.
const LATENCY_SPREAD_MS_MIN: f32 = 6.0;
const DISK_SPREAD_MS_MIN: f32 = 4.0;
const CLOCK_SPREAD_MS: f32 = 250.0;
/// A disk that was always slow counts as normal up to this write duration, or up to this multiple of the
/// other nodes' durations.
const SMALL_DISK_MS: f32 = 12.0;
const SMALL_DISK_FACTOR: f32 = 5.0;
/// For this many periods without a log write, the last measured durations are used instead.
const DISK_REUSE_PERIODS: u32 = 40;
/// From this many logged bytes per period on, load can explain a slow answer.
const HEAVY_LOAD_BYTES: f32 = 65_536.0;
/// The count of outages decays by this factor per period, so it halves in 17 s. Three outages in quick
/// succession count as flapping.
const OUTAGE_DECAY: f32 = 0.99;
const OUTAGES_MIN: f32 = 2.3;

/// One feature of one peer, as the detector and the explanation need it.
#[derive(Clone, Copy, Default)]
pub(super) struct Reading {
    /// The robust z-score of `value`.
    pub evidence: f32,
    /// The measured value. It is shown in explanations beside `usual`, the value that is normal for this
    /// peer.
    pub value: f32,
    pub usual: f32,
}

pub(super) type Readings = [Reading; SIGNALS];

pub(super) fn evidence(readings: &Readings) -> Evidence {
    readings.map(|reading| reading.evidence.clamp(0.0, EVIDENCE_MAX))
}

#[derive(Default)]
struct Disk {
    baseline: Baseline,
    /// The last three measurements, newest first, and the periods since the newest.
    recent: [f32; 3],
    age: Option<u32>,
}

impl Disk {
    /// The current duration of a write. Between writes it is the best of the last three, so one slow write does not linger.
    fn measure(&mut self, flush_ms: Option<f32>) -> Option<f32> {
        if let Some(flush_ms) = flush_ms {
            (self.recent, self.age) = ([flush_ms, self.recent[0], self.recent[1]], Some(0));
            return Some(flush_ms);
        }
        self.age = self.age.map(|age| age + 1).filter(|age| *age < DISK_REUSE_PERIODS);
        self.age.map(|_| self.recent.into_iter().fold(f32::MAX, f32::min))
    }
}

/// What is remembered of one peer's measurements.
#[derive(Default)]
struct History {
    latency: Baseline,
    /// The moving average of the load under which the peer has answered in its usual time.
    handled: f32,
    disk: Disk,
    clock_offset_ms: Option<f32>,
    /// The decaying count of the peer's protocol violations.
    violations: f32,
    /// The decaying count of the seconds with a violation, and the periods that are left of the last one.
    violating: (f32, u32),
    /// The decaying count of the peer's outages.
    outages: f32,
    /// Whether the peer was disconnected or unreachable in the last period.
    is_out: bool,
    /// Periods in a row with consensus messages to the peer and none from it.
    unanswered: u32,
}

/// A feature's current value, with its usual value and spread if they are known.
type ValueAndBaseline = Option<(f32, Option<(f32, f32)>)>;

#[derive(Default)]
pub(super) struct Features {
    peers: SortedMap<u8, History>,
    own_disk: Disk,
    /// The moving average of this node's own timer lateness. It widens the spreads, because a busy host delays everything at random.
    lateness_ms: f32,
    /// The recent peak of the logged bytes per period.
    load: f32,
}

impl Features {
    pub fn forget(&mut self, node: u8) {
        self.peers.remove(&node);
    }

    /// The readings of each sample of the window.
    pub fn read(&mut self, window: &Window) -> Vec<Readings> {
        self.lateness_ms += (window.lateness_ms.min(100.0) - self.lateness_ms) / 8.0;
        self.load = (0.9 * self.load).max(window.logged_bytes as f32);
        let (mut latencies, mut disks, mut clocks) = (Vec::new(), Vec::new(), vec![0.0]);
        for sample in &window.samples {
            let history = self.peers.entry(sample.node).or_default();
            let is_up = sample.is_linked && sample.silence_ms < UNREACHABLE_MS;
            latencies.push(sample.rtt_ms.filter(|_| is_up).map(|rtt_ms| (rtt_ms, history.latency.summary)));
            let flush_ms = history.disk.measure(sample.flush_ms).filter(|_| is_up);
            disks.push(flush_ms.map(|flush_ms| (flush_ms, history.disk.baseline.summary)));
            history.clock_offset_ms = sample.clock_offset_ms.or(history.clock_offset_ms).filter(|_| is_up);
            clocks.extend(history.clock_offset_ms);
        }
        disks.push(self.own_disk.measure(window.flush_ms).map(|ms| (ms, self.own_disk.baseline.summary)));
        window.flush_ms.into_iter().for_each(|flush_ms| self.own_disk.baseline.add(flush_ms, false));
        // Two clocks cannot tell which of them is wrong.
        let shared_clock = median(&mut clocks).filter(|_| 3 <= clocks.len());
        let is_answered = window.samples.iter().any(|sample| 0 < sample.sent && 0 < sample.received);
        let read = |(index, sample): (usize, &Sample)| {
            let history = self.peers.entry(sample.node).or_default();
            let mut latency = latency(&latencies, index, self.lateness_ms).unwrap_or_default();
            let disk = disk(&disks, index, self.lateness_ms).unwrap_or_default();
            if let Some((rtt_ms, _)) = latencies[index] {
                history.latency.add(rtt_ms, NORMAL_MAX < latency.evidence);
                latency.evidence = history.discount_load(latency.evidence, self.load);
            }
            if let Some(flush_ms) = sample.flush_ms {
                history.disk.baseline.add(flush_ms, NORMAL_MAX < disk.evidence);
            }
            let skew_ms = history.clock_offset_ms.zip(shared_clock).map_or(0.0, |(own, shared)| own - shared);
            let clock = Reading { evidence: skew_ms.abs() / CLOCK_SPREAD_MS, value: skew_ms, usual: 0.0 };
            let (violations, outages) = (history.violations(sample), history.outages(sample));
            [violations, outages, latency, disk, history.silence(sample, is_answered), clock]
        };
        window.samples.iter().enumerate().map(read).collect()
    }
}

/// The median of `measure` over all observations except the one at `index`.
fn of_others(
    observations: &[ValueAndBaseline],
    index: usize,
    measure: impl Fn(f32, Option<f32>) -> Option<f32>,
) -> Option<f32> {
    let others = observations
        .iter()
        .enumerate()
        .filter(|(other, _)| *other != index)
        .filter_map(|(_, observation)| *observation);
    let mut values: Vec<f32> =
        others.filter_map(|(value, summary)| measure(value, summary.map(|(usual, _)| usual))).collect();
    median(&mut values)
}

/// The latency reading of the peer at `index`: its delay beyond its usual value, less the delay that the
/// other peers share.
fn latency(observations: &[ValueAndBaseline], index: usize, lateness_ms: f32) -> Option<Reading> {
    let (value, summary) = observations[index]?;
    let (usual, spread) = summary?;
    let shared = of_others(observations, index, |value, usual| Some(value - usual?)).unwrap_or(0.0).max(0.0);
    let spread = spread.max(0.12 * usual).max(LATENCY_SPREAD_MS_MIN + 2.0 * lateness_ms).max(0.5 * shared);
    Some(Reading { evidence: (value - usual - shared) / spread, value, usual })
}

/// The disk reading of the peer at `index`: its write duration beyond the one expected from its history and
/// from the other nodes' current durations.
fn disk(observations: &[ValueAndBaseline], index: usize, lateness_ms: f32) -> Option<Reading> {
    let (value, summary) = observations[index]?;
    let others = of_others(observations, index, |value, _| Some(value))?;
    let limit = SMALL_DISK_MS.max(SMALL_DISK_FACTOR * others);
    let (usual, spread) = summary.filter(|(usual, _)| *usual < limit).unwrap_or((limit, 0.0));
    // Load adds to the time of a fast disk, and multiplies that of a slow one.
    let added = of_others(observations, index, |value, usual| Some(value - usual?)).unwrap_or(0.0);
    let factor = of_others(observations, index, |value, usual| Some(value / usual?.max(0.01))).unwrap_or(1.0);
    let expected = usual.max(usual + added).max(usual * factor).min(limit);
    let spread = spread.max(0.4 * expected).max(DISK_SPREAD_MS_MIN + 2.0 * lateness_ms);
    let usual = if usual < limit { usual } else { others };
    Some(Reading { evidence: (value - expected) / spread, value, usual })
}

impl History {
    /// Returns the latency evidence, or 0 while the load is far above what the peer has been seen to handle.
    /// A leader that saturates its links or its CPU answers late, but any other node would too.
    fn discount_load(&mut self, evidence: f32, load: f32) -> f32 {
        if evidence <= NORMAL_MAX {
            self.handled += (load - self.handled) / 12.0;
        }
        if HEAVY_LOAD_BYTES.max(2.0 * self.handled) < load { 0.0 } else { evidence }
    }

    fn violations(&mut self, sample: &Sample) -> Reading {
        // One burst of violations, such as around a change of leader, is not enough.
        self.violations = (0.95 * self.violations + sample.violations.min(2) as f32).min(10.0);
        // Under light load a faulty peer sends few invalid messages, but it keeps sending them.
        let (seconds, left) = self.violating;
        self.violating = match (sample.violations, left) {
            (1.., 0) => ((seconds + 1.4).min(6.0), 3),
            _ => (0.985 * seconds, left.saturating_sub(1)),
        };
        Reading { evidence: self.violations.max(self.violating.0), value: self.violations, usual: 0.0 }
    }

    fn outages(&mut self, sample: &Sample) -> Reading {
        let is_out = !sample.is_linked || UNREACHABLE_MS <= sample.silence_ms;
        let begins = !std::mem::replace(&mut self.is_out, is_out) && (is_out || 0 < sample.resets);
        // A peer that has never answered does not count as an outage.
        let counts = begins && self.latency.summary.is_some();
        self.outages = (OUTAGE_DECAY * self.outages + f32::from(u8::from(counts))).min(4.0);
        let evidence = if OUTAGES_MIN < self.outages { EVIDENCE_MAX } else { 0.0 };
        Reading { evidence, value: self.outages, usual: 0.0 }
    }

    /// The evidence that a peer ignores consensus messages. In some protocols some messages need no answer,
    /// so silence counts only while another peer does answer.
    fn silence(&mut self, sample: &Sample, is_answered: bool) -> Reading {
        let is_silent = is_answered && !self.is_out && 0 < sample.sent && sample.received == 0;
        self.unanswered = if is_silent { self.unanswered.saturating_add(1) } else { 0 };
        let evidence = if 2 <= self.unanswered { EVIDENCE_MAX } else { 0.0 };
        Reading { evidence, value: self.unanswered as f32 * (super::PERIOD_US / 1000) as f32, usual: 0.0 }
    }
}

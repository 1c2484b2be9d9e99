//! The simplest fault detector: a one-sided cumulative sum (Page 1954) of each robust z-score of a peer's
//! measurements.
//!
//! A suspicion takes at least six anomalous periods of 250 ms. Gradient workers and clients are always scored
//! by this detector, whichever one is configured for nodes.

use super::detector::{Detector, Evidence, NORMAL_MAX, SIGNALS, Score};
use super::report::THRESHOLD;
use super::sensor::Now;
use quorate_core::base::SortedMap;

/// The most that the sum rises in one period. It takes six such periods to reach `LIMIT`.
const RISE_MAX: f32 = 4.0;
/// The sum at which the score reaches the threshold of a suspicion.
const LIMIT: f32 = 23.0;
/// The sum falls slowly at first, so that an intermittent fault adds up, and fast after this many normal values in a row.
const SLOW_DECAY_STEPS: u8 = 8;
const FALL_SLOW: f32 = 0.75;
const FALL_FAST: f32 = 4.0;

/// The cumulative sum of one series.
#[derive(Clone, Copy, Default)]
struct Sum {
    sum: f32,
    /// The number of normal values in a row.
    normal: u8,
}

impl Sum {
    /// Adds a z-score, and returns the score.
    fn add(&mut self, evidence: f32) -> f32 {
        self.normal = if evidence <= NORMAL_MAX { self.normal.saturating_add(1) } else { 0 };
        let step = if SLOW_DECAY_STEPS < self.normal {
            -FALL_FAST
        } else {
            (evidence - NORMAL_MAX).clamp(-FALL_SLOW, RISE_MAX)
        };
        self.sum = (self.sum + step).clamp(0.0, LIMIT / THRESHOLD);
        self.score()
    }
    fn score(&self) -> f32 {
        THRESHOLD * self.sum / LIMIT
    }
}

/// An alarm over a cumulative sum. It is raised when the score reaches the threshold, and stays raised until
/// the score has fallen to half of that.
#[derive(Clone, Copy, Default)]
pub(super) struct Alarm {
    sum: Sum,
    /// The wall-clock time in milliseconds at which the alarm was raised, or `None` if it is not raised.
    since: Option<u64>,
}

impl Alarm {
    pub fn add(&mut self, now: Now, evidence: f32) {
        let score = self.sum.add(evidence);
        let still_raised = self.since.filter(|_| THRESHOLD / 2.0 < score);
        self.since = still_raised.or((THRESHOLD <= score).then_some(now.clock_ms));
    }
    /// If the alarm is raised, its score and the time at which it was raised.
    pub fn raised(&self) -> Option<(f32, u64)> {
        self.since.map(|since| (self.sum.score().max(THRESHOLD), since))
    }
    pub fn is_zero(&self) -> bool {
        self.sum.sum == 0.0
    }
}

#[derive(Default)]
pub(super) struct Cusum {
    peers: SortedMap<u8, [Sum; SIGNALS]>,
}

impl Detector for Cusum {
    fn score(&mut self, peer: u8, evidence: &Evidence) -> Score {
        let sums = self.peers.entry(peer).or_default();
        let value =
            sums.iter_mut().zip(evidence).map(|(sum, evidence)| sum.add(*evidence)).fold(0.0, f32::max);
        Score { value, is_forecast: false }
    }
    fn forget(&mut self, peer: u8) {
        self.peers.remove(&peer);
    }
}

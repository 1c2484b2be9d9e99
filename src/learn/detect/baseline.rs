//! [`Baseline`]: the median and the spread of the recent history of one measured quantity, for fault detection.

const SAMPLES_MAX: usize = 61;
const SAMPLES_MIN: usize = 8;
/// The largest sampling interval: in the steady state one of this many values is kept, so the samples span
/// about ten minutes.
const STRIDE_MAX: u32 = 40;
/// Anomalous values are left out for this many periods in a row, which is ten minutes. After that they are the new normal.
const ANOMALOUS_MAX: u32 = 2400;
/// Scales the median absolute deviation to the standard deviation of a normal distribution.
const MAD_TO_SIGMA: f32 = 1.4826;

#[derive(Default)]
pub(super) struct Baseline {
    samples: Vec<f32>,
    /// The index in `samples` that the next sample overwrites, once the vector is full.
    oldest: usize,
    /// The number of values accepted so far. The sampling interval grows with it.
    seen: u32,
    /// The number of values accepted since the last sample was taken.
    skipped: u32,
    /// Rises with each anomalous value and falls with each normal one. See `ANOMALOUS_MAX`.
    anomalous: u32,
    /// The median and the spread, once there are enough samples.
    pub summary: Option<(f32, f32)>,
}

impl Baseline {
    /// Adds one period's value, which is kept only if a sample is due.
    pub fn add(&mut self, value: f32, is_anomalous: bool) {
        self.anomalous =
            if is_anomalous { self.anomalous.saturating_add(1) } else { self.anomalous.saturating_sub(1) };
        self.anomalous = self.anomalous.min(2 * ANOMALOUS_MAX);
        if is_anomalous && self.anomalous < ANOMALOUS_MAX {
            return;
        }
        (self.seen, self.skipped) = (self.seen.saturating_add(1), self.skipped + 1);
        if self.skipped < (self.seen / 16).min(STRIDE_MAX) {
            return;
        }
        self.skipped = 0;
        if self.samples.len() < SAMPLES_MAX {
            self.samples.push(value);
        } else {
            self.samples[self.oldest] = value;
            self.oldest = (self.oldest + 1) % SAMPLES_MAX;
        }
        if SAMPLES_MIN <= self.samples.len() {
            self.summary = summarize(self.samples.clone());
        }
    }
}

/// The median, and a robust estimate of the standard deviation.
pub(super) fn summarize(mut values: Vec<f32>) -> Option<(f32, f32)> {
    let middle = median(&mut values)?;
    values.iter_mut().for_each(|value| *value = (*value - middle).abs());
    Some((middle, MAD_TO_SIGMA * median(&mut values)?))
}

/// The lower median, so that half of the values cannot raise it.
pub(super) fn median(values: &mut [f32]) -> Option<f32> {
    let middle = values.len().checked_sub(1)? / 2;
    Some(*values.select_nth_unstable_by(middle, f32::total_cmp).1)
}

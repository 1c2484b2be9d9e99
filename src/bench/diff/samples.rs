//! The samples of a comparison, and the noise that they show.

use super::Figure;
use crate::record::{TICK, TICKS_AN_INTERVAL, histogram};
use crate::saved::Saved;
use hdrhistogram::Histogram;

const BLOCKS_MAX: usize = 10;

/// The totals of a run, of a block of seconds, or of several of these.
#[derive(Clone)]
pub(super) struct Sample {
    /// The number of successful commands.
    pub ok: f64,
    pub seconds: f64,
    /// The nodes' CPU time; NaN if it was not measured.
    pub cpu_us: f64,
    /// The latencies.
    nanos: Histogram<u64>,
}

pub(super) struct Side {
    pub samples: Vec<Sample>,
    /// All samples together.
    pub whole: Sample,
    /// For each sample, all others together (for the jackknife).
    without: Vec<Sample>,
    runs: usize,
}

impl Sample {
    fn new() -> Sample {
        Sample { ok: 0.0, seconds: 0.0, cpu_us: 0.0, nanos: histogram() }
    }

    pub fn quantile_us(&self, quantile: f64) -> f64 {
        if self.nanos.is_empty() { f64::NAN } else { self.nanos.value_at_quantile(quantile) as f64 / 1e3 }
    }

    fn plus(mut self, other: &Sample) -> Sample {
        self.nanos.add(&other.nanos).expect("equal bounds");
        Sample {
            ok: self.ok + other.ok,
            seconds: self.seconds + other.seconds,
            cpu_us: self.cpu_us + other.cpu_us,
            ..self
        }
    }

    /// Splits a run into at most `blocks_max` blocks of whole seconds. What follows the last whole second goes into the last block.
    fn blocks(run: &Saved, blocks_max: usize) -> Vec<Sample> {
        let seconds = (run.report.timeline.len() / TICKS_AN_INTERVAL).max(1);
        let count = seconds.min(blocks_max);
        let (mut blocks, block_of) =
            (vec![Sample::new(); count], |second: usize| second.min(seconds - 1) * count / seconds);
        for (tick, moment) in run.report.timeline.iter().enumerate() {
            let block = &mut blocks[block_of(tick / TICKS_AN_INTERVAL)];
            block.ok += moment.ok as f64;
            block.seconds += TICK.as_secs_f64();
            block.cpu_us += moment.ok as f64 * run.report.cpu_us_per_op.nodes.unwrap_or(f64::NAN);
        }
        for (second, nanos) in run.seconds.iter().enumerate() {
            blocks[block_of(second)].nanos.add(nanos).expect("`saved` has checked the bounds");
        }
        blocks
    }
}

impl Side {
    /// The samples of all operations together.
    pub fn of(runs: &[Saved]) -> Side {
        let blocks_max = if runs.len() == 1 { BLOCKS_MAX } else { 1 };
        Side::new(runs.iter().flat_map(|run| Sample::blocks(run, blocks_max)).collect(), runs.len())
    }

    /// The latencies of one operation, which are known only for whole runs.
    pub fn of_operation(runs: &[Saved], name: &str) -> Side {
        let sample = |run: &Saved| {
            let mut sample = Sample::new();
            for (_, nanos) in run.kinds.iter().filter(|(kind, _)| kind == name) {
                sample.nanos.add(nanos).expect("`saved` has checked the bounds");
            }
            sample
        };
        Side::new(runs.iter().map(sample).collect(), runs.len())
    }

    /// One sample for each of these rates.
    pub fn of_rates(rates: &[u64]) -> Side {
        let sample = |rate: &u64| Sample { ok: *rate as f64, seconds: 1.0, ..Sample::new() };
        Side::new(rates.iter().map(sample).collect(), rates.len())
    }

    fn new(samples: Vec<Sample>, runs: usize) -> Side {
        let without = |left_out: usize| {
            samples[..left_out].iter().chain(&samples[left_out + 1..]).fold(Sample::new(), Sample::plus)
        };
        let whole = samples.iter().fold(Sample::new(), Sample::plus);
        let without = (0..samples.len()).map(without).collect();
        Side { samples, whole, without, runs }
    }

    /// The variance of the figure's logarithm, and its degrees of freedom.
    fn variance(&self, figure: &Figure) -> Option<(f64, f64)> {
        let count = self.samples.len() as f64;
        let squares = |samples: &[Sample]| {
            let logs: Vec<f64> = samples.iter().map(|sample| (figure.value)(sample).ln()).collect();
            let mean = logs.iter().sum::<f64>() / count;
            logs.iter().map(|log| (log - mean).powi(2)).sum::<f64>()
        };
        // A sample without commands makes the second estimate NaN, which `max` ignores.
        let jackknife = squares(&self.without) * (count - 1.0) / count;
        let variance = jackknife.max(squares(&self.samples) / (count - 1.0) / count);
        let is_known = 1.0 < count && variance.is_finite() && (figure.has_blocks || 1 < self.runs);
        is_known.then_some((variance, count - 1.0))
    }

    /// The factor by which the 95 % interval of a figure's ratio to that of `other` extends each way.
    pub fn noise(&self, other: &Side, figure: &Figure) -> Option<f64> {
        let (a, b) = (self.variance(figure)?, other.variance(figure)?);
        let variance = a.0 + b.0;
        let degrees = variance.powi(2) / (a.0.powi(2) / a.1 + b.0.powi(2) / b.1);
        Some((student_975(degrees) * variance.sqrt()).exp())
    }
}

/// The 97.5th percentile of Student's t distribution. The degrees of freedom are rounded down, which widens the interval.
fn student_975(degrees: f64) -> f64 {
    const TABLE: [f64; 9] = [12.706, 4.303, 3.182, 2.776, 2.571, 2.447, 2.365, 2.306, 2.262];
    let whole = ((degrees + 1e-9) as usize).max(1);
    // From 10 on, two terms of the Cornish-Fisher expansion are right to 0.2 %.
    TABLE.get(whole - 1).copied().unwrap_or(1.96 + 2.372 / whole as f64 + 2.823 / (whole as f64).powi(2))
}

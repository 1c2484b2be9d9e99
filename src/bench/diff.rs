//! `bench diff`: the change from one result to another, with 95 % confidence intervals.
//!
//! Each of the two results is a *side*, and a *figure* is a measure such as the throughput or a percentile. A
//! side's samples are its runs, or if it has only one, up to ten blocks of consecutive seconds. Single
//! commands would not do, because one stall delays thousands together.
//!
//! A figure's variance is the larger of two estimates. One is the jackknife, which misses noise when several
//! samples have the same slowest latencies. The other is the variance of the samples' own figures, which
//! understates a single stall. The interval is Welch's, on the logarithm of the ratio.

use super::error::LoadError;
use super::record::{TICK, TICKS_AN_INTERVAL, histogram};
use super::saved::{self, Saved};
use crate::units::{duration, grouped};
use hdrhistogram::Histogram;
use serde::Serialize;
use std::path::{Path, PathBuf};

const BLOCKS_MAX: usize = 10;

/// The result of `bench diff`.
#[derive(Debug, Serialize)]
pub(super) struct Diff {
    a: Source,
    b: Source,
    confidence: f64,
    figures: Vec<Change>,
    /// What limits the comparison.
    notes: Vec<String>,
}

#[derive(Debug, Serialize)]
struct Source {
    path: PathBuf,
    runs: usize,
    samples: usize,
}

#[derive(Debug, Serialize)]
struct Change {
    name: &'static str,
    a: f64,
    b: f64,
    change_percent: f64,
    /// `None` if a side has only one sample.
    interval_percent: Option<[f64; 2]>,
    /// Whether the interval excludes 0.
    significant: bool,
}

/// The totals of a run, of a block of seconds, or of several of these.
#[derive(Clone)]
struct Sample {
    /// The number of successful commands.
    ok: f64,
    seconds: f64,
    /// The nodes' CPU time; NaN if it was not measured.
    cpu_us: f64,
    /// The latencies.
    nanos: Histogram<u64>,
}

struct Figure {
    name: &'static str,
    label: &'static str,
    value: fn(&Sample) -> f64,
    show: fn(f64) -> String,
    /// Whether it is known for parts of a run.
    has_blocks: bool,
}

const fn latency(name: &'static str, label: &'static str, value: fn(&Sample) -> f64) -> Figure {
    Figure { name, label, value, show: duration, has_blocks: true }
}

const FIGURES: [Figure; 6] = [
    Figure {
        name: "achieved_per_s",
        label: "commands/s",
        value: |s| s.ok / s.seconds,
        show: grouped,
        has_blocks: true,
    },
    latency("p50_us", "p50", |sample| sample.quantile_us(0.5)),
    latency("p90_us", "p90", |sample| sample.quantile_us(0.9)),
    latency("p99_us", "p99", |sample| sample.quantile_us(0.99)),
    latency("p999_us", "p99.9", |sample| sample.quantile_us(0.999)),
    Figure {
        name: "cpu_us_per_op",
        label: "CPU/command",
        value: |sample| sample.cpu_us / sample.ok,
        show: |us| format!("{us:.2} us"),
        has_blocks: false,
    },
];

struct Side {
    samples: Vec<Sample>,
    /// All samples together.
    whole: Sample,
    /// For each sample, all others together (for the jackknife).
    without: Vec<Sample>,
    runs: usize,
}

pub(super) fn run(a: &Path, b: &Path) -> Result<Diff, LoadError> {
    let runs = [saved::read(a)?, saved::read(b)?];
    let sides = runs.each_ref().map(|runs| Side::of(runs));
    let source =
        |path: &Path, side: &Side| Source { path: path.into(), runs: side.runs, samples: side.without.len() };
    let mut notes = Vec::new();
    if sides.iter().any(|side| side.runs == 1) {
        let note = "The intervals of a single run cover only the variation within it. Runs differ by more: name directories of several.";
        notes.push(note.to_string());
    }
    let load = |run: &Saved| format!("{}, {} B values", run.report.workload, run.report.value_bytes);
    let first = load(&runs[0][0]);
    let other = runs.iter().flatten().map(load).find(|other| *other != first);
    notes.extend(other.map(|other| format!("The workloads differ: \"{first}\" and \"{other}\".")));
    let figures = FIGURES.iter().filter_map(|figure| compare(figure, &sides)).collect();
    Ok(Diff { a: source(a, &sides[0]), b: source(b, &sides[1]), confidence: 0.95, figures, notes })
}

/// Compares one figure. `None` if a side lacks it, or if it is zero on the first side.
fn compare(figure: &Figure, sides: &[Side; 2]) -> Option<Change> {
    let [a, b] = sides.each_ref().map(|side| (figure.value)(&side.whole));
    let ratio = Some(b / a).filter(|ratio| ratio.is_finite())?;
    let percent = |ratio: f64| (ratio - 1.0) * 100.0;
    let interval_percent = sides[0].variance(figure).zip(sides[1].variance(figure)).map(|(a, b)| {
        let variance = a.0 + b.0;
        let degrees = variance.powi(2) / (a.0.powi(2) / a.1 + b.0.powi(2) / b.1);
        let factor = (student_975(degrees) * variance.sqrt()).exp();
        [percent(ratio / factor), percent(ratio * factor)]
    });
    let significant = interval_percent.is_some_and(|[low, high]| 0.0 < low || high < 0.0);
    Some(Change { name: figure.name, a, b, change_percent: percent(ratio), interval_percent, significant })
}

/// The 97.5th percentile of Student's t distribution. The degrees of freedom are rounded down, which widens the interval.
fn student_975(degrees: f64) -> f64 {
    const TABLE: [f64; 9] = [12.706, 4.303, 3.182, 2.776, 2.571, 2.447, 2.365, 2.306, 2.262];
    let whole = ((degrees + 1e-9) as usize).max(1);
    // From 10 on, two terms of the Cornish-Fisher expansion are right to 0.2 %.
    TABLE.get(whole - 1).copied().unwrap_or(1.96 + 2.372 / whole as f64 + 2.823 / (whole as f64).powi(2))
}

impl Sample {
    fn new() -> Sample {
        Sample { ok: 0.0, seconds: 0.0, cpu_us: 0.0, nanos: histogram() }
    }

    fn quantile_us(&self, quantile: f64) -> f64 {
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
    fn of(runs: &[Saved]) -> Side {
        let blocks_max = if runs.len() == 1 { BLOCKS_MAX } else { 1 };
        let samples: Vec<Sample> = runs.iter().flat_map(|run| Sample::blocks(run, blocks_max)).collect();
        let without = |left_out: usize| {
            samples[..left_out].iter().chain(&samples[left_out + 1..]).fold(Sample::new(), Sample::plus)
        };
        let whole = samples.iter().fold(Sample::new(), Sample::plus);
        let without = (0..samples.len()).map(without).collect();
        Side { samples, whole, without, runs: runs.len() }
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
}

impl Diff {
    pub fn to_text(&self) -> String {
        let mut text = String::new();
        for (name, Source { path, runs, samples }) in [("A", &self.a), ("B", &self.b)] {
            let made_of =
                if *runs == 1 { format!("1 run in {samples} samples") } else { format!("{runs} runs") };
            text += &format!("{name}: {} ({made_of})\n", path.display());
        }
        text += &format!("\n{:<12}{:>12}{:>12}{:>11}   95 % interval\n", "", "A", "B", "change");
        for figure in &FIGURES {
            let Some(change) = self.figures.iter().find(|change| change.name == figure.name) else {
                continue;
            };
            let verdict = if change.significant { "significant" } else { "within the noise" };
            let interval = change.interval_percent.map_or("too few samples".to_string(), |[low, high]| {
                format!("{:<22} {verdict}", format!("{low:+.1} % to {high:+.1} %"))
            });
            let ([a, b], percent) = ([change.a, change.b].map(figure.show), change.change_percent);
            text += &format!("{:<12}{a:>12}{b:>12}{percent:>+9.1} %   {interval}\n", figure.label);
        }
        text.extend(self.notes.iter().map(|note| format!("\n{note}")));
        text
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::data_dir::Place;
    use crate::saved::tests::write_run;

    #[test]
    fn a_change_is_significant_only_beyond_the_noise() {
        let place = Place::choose(None, true).unwrap();
        let noisy = |name: &str, count: u64, us: u64| {
            let seconds = [0, 10, 20, 0, 10, 20].map(|noise| (count + noise, us + noise));
            write_run(&place.path().join(name), 0, &seconds)
        };
        let (base, near, far) = (noisy("base", 90, 1000), noisy("near", 92, 1002), noisy("far", 140, 700));
        assert!(run(&base, &near).unwrap().figures.iter().all(|change| !change.significant));
        let diff = run(&base, &far).unwrap();
        let [rate, median, .., cpu] = &diff.figures[..] else { panic!("{diff:?}") };
        assert!(rate.significant && median.significant && median.change_percent < -29.0, "{diff:?}");
        // By hand: the means' standard errors are 3.65 % and 2.43 %, with 8 degrees of freedom.
        let [low, high] = rate.interval_percent.unwrap();
        assert!((low - 35.6).abs() < 0.2 && (high - 66.0).abs() < 0.2, "{low} {high}");
        assert!(cpu.interval_percent.is_none() && diff.to_text().contains("single run"));
    }

    #[test]
    fn several_runs_are_compared_by_how_they_differ_from_each_other() {
        let place = Place::choose(None, true).unwrap();
        for (name, count) in
            [("a/1", 80), ("a/2", 100), ("a/3", 120), ("b/1", 90), ("b/2", 110), ("b/3", 130)]
        {
            write_run(&place.path().join(name), 0, &[(count, 1000)]);
        }
        let diff = |a: &str, b: &str| run(&place.path().join(a), &place.path().join(b)).unwrap();
        let all = diff("a", "b");
        assert!((all.figures[0].change_percent - 10.0).abs() < 1e-6 && !all.figures[0].significant);
        assert!(all.notes.is_empty() && all.figures.iter().all(|change| change.interval_percent.is_some()));
        assert!(diff("a/1", "b/3").figures.iter().all(|change| change.interval_percent.is_none()));
    }
}

//! `bench diff`: the change from one result to another, with 95 % confidence intervals.
//!
//! Each of the two results is a *side*, and a *figure* is a measure such as the throughput or a percentile. A
//! side's samples are its runs, or if it has only one, up to ten blocks of consecutive seconds. Single
//! commands would not do, because one stall delays thousands together.
//!
//! A figure's variance is the larger of two estimates. One is the jackknife, which misses noise when several
//! samples have the same slowest latencies. The other is the variance of the samples' own figures, which
//! understates a single stall. The interval is Welch's, on the logarithm of the ratio.
//!
//! A ladder has one figure, its highest rate. The noise of a single ladder is the range that its steps leave.

mod gate;
mod samples;
#[cfg(test)]
mod tests;

pub(crate) use gate::Thresholds;

use super::error::LoadError;
use super::report::Outcomes;
use super::saved::{self, Saved};
use crate::units::{duration, grouped};
use gate::Verdict;
use quorate_core::base::SortedSet;
use samples::{Sample, Side};
use serde::Serialize;
use std::path::{Path, PathBuf};

/// The result of `bench diff`.
#[derive(Debug, Serialize)]
pub(super) struct Diff {
    a: Source,
    b: Source,
    confidence: f64,
    figures: Vec<Change>,
    /// What limits the comparison.
    notes: Vec<String>,
    /// What has got worse beyond its threshold and the noise.
    pub regressions: Vec<String>,
    /// The figures that are beyond their thresholds, and whose noise is unknown.
    pub undecided: Vec<String>,
}

#[derive(Debug, Serialize)]
struct Source {
    path: PathBuf,
    runs: usize,
    samples: usize,
}

#[derive(Debug, Serialize)]
struct Change {
    #[serde(skip)]
    figure: &'static Figure,
    name: &'static str,
    /// `None` for all operations together.
    operation: Option<String>,
    a: f64,
    b: f64,
    change_percent: f64,
    /// `None` if a side has only one sample.
    interval_percent: Option<[f64; 2]>,
    /// Whether the interval excludes 0.
    significant: bool,
    threshold_percent: Option<f64>,
    verdict: Option<Verdict>,
}

#[derive(Debug)]
struct Figure {
    /// Its name in JSON.
    name: &'static str,
    /// Its name in `--threshold`.
    key: &'static str,
    label: &'static str,
    value: fn(&Sample) -> f64,
    show: fn(f64) -> String,
    /// Whether it is known for parts of a run.
    has_blocks: bool,
    /// Whether more is better.
    is_rate: bool,
}

const fn latency([name, key, label]: [&'static str; 3], value: fn(&Sample) -> f64) -> Figure {
    Figure { name, key, label, value, show: duration, has_blocks: true, is_rate: false }
}

const THROUGHPUT: Figure = Figure {
    name: "achieved_per_s",
    key: "throughput",
    label: "commands/s",
    value: |sample| sample.ok / sample.seconds,
    show: grouped,
    has_blocks: true,
    is_rate: true,
};

static HIGHEST_RATE: Figure = Figure { name: "max_rate_within_slo", label: "highest rate", ..THROUGHPUT };

static FIGURES: [Figure; 6] = [
    THROUGHPUT,
    latency(["p50_us", "p50", "p50"], |sample| sample.quantile_us(0.5)),
    latency(["p90_us", "p90", "p90"], |sample| sample.quantile_us(0.9)),
    latency(["p99_us", "p99", "p99"], |sample| sample.quantile_us(0.99)),
    latency(["p999_us", "p999", "p99.9"], |sample| sample.quantile_us(0.999)),
    Figure {
        name: "cpu_us_per_op",
        key: "cpu",
        label: "CPU/command",
        value: |sample| sample.cpu_us / sample.ok,
        show: |us| format!("{us:.2} us"),
        has_blocks: false,
        is_rate: false,
    },
];

/// Compares two results. Unless `allows_any_workload`, all their runs must have the same one.
pub(super) fn run(
    paths: [&Path; 2],
    thresholds: &Thresholds,
    allows_any_workload: bool,
) -> Result<Diff, LoadError> {
    let runs = [saved::read(paths[0])?, saved::read(paths[1])?];
    let mut notes = Vec::from_iter(check_alike(&runs, allows_any_workload).map_err(LoadError::Usage)?);
    if runs.iter().any(|side| side.len() == 1) {
        let note = "The intervals of a single run cover only the variation within it. Runs differ by more: name directories of several.";
        notes.insert(0, note.to_string());
    }
    let is_ladder = runs[0][0].ladder.is_some();
    let (sides, mut figures) = if is_ladder { compare_ladders(&runs) } else { compare_runs(&runs) };
    thresholds.judge(&mut figures).map_err(LoadError::Usage)?;
    let with = |verdict| {
        let judged = figures.iter().filter(|change| change.verdict == Some(verdict));
        Vec::from_iter(judged.map(|change| format!("{} {:+.1} %", change.label(), change.change_percent)))
    };
    let (mut regressions, undecided) = (with(Verdict::Regressed), with(Verdict::Undecided));
    if is_ladder && figures.is_empty() {
        notes.push("No rate has held in A, so there is nothing to compare with.".into());
    } else if !is_ladder {
        let failures = new_failures(&runs);
        notes.extend(failures.iter().map(|text| format!("More commands fail in B ({text}).")));
        regressions.extend(failures.into_iter().filter(|_| !thresholds.is_empty()));
    }
    let [a, b] = [0, 1].map(|at| Source {
        path: paths[at].into(),
        runs: runs[at].len(),
        samples: sides[at].samples.len(),
    });
    Ok(Diff { a, b, confidence: 0.95, figures, notes, regressions, undecided })
}

/// Describes everything about a run's load that a comparison must keep equal.
fn workload(Saved { report, ladder, .. }: &Saved) -> String {
    // The order is named only for a cluster of several groups, and strict order is the default.
    let load = ladder.as_ref().map_or(&report.workload, |it| &it.workload).trim_end_matches(", strict order");
    let pace = match (ladder, report.offered_per_s) {
        (Some(ladder), _) => format!(", within {}", ladder.slo),
        (None, rate) => rate.map_or(String::new(), |rate| format!(", {}/s", grouped(rate as f64))),
    };
    format!(
        "{load}{pace}, {} B values, {} connections x {}",
        report.value_bytes, report.connections, report.in_flight
    )
}

/// Checks that the runs can be compared. Returns a note if they differ in a way that is allowed.
fn check_alike(runs: &[Vec<Saved>; 2], allows_any_workload: bool) -> Result<Option<String>, String> {
    let (first, all) = (&runs[0][0], || runs.iter().flatten());
    let both = |other: &Saved| format!("{} and {}", first.dir.display(), other.dir.display());
    if let Some(other) = all().find(|other| other.ladder.is_some() != first.ladder.is_some()) {
        return Err(format!("only one of {} is a ladder; compare two ladders, or two runs", both(other)));
    }
    let difference = all().find_map(|other| {
        let ([a, b], digests) =
            ([first, other].map(workload), [first, other].map(|it| &it.report.workload_digest));
        match digests {
            _ if a != b => Some(format!("{} have different workloads: \"{a}\" and \"{b}\"", both(other))),
            [Some(a), Some(b)] if a != b => {
                Some(format!("{} come from different workload files", both(other)))
            }
            _ => None,
        }
    });
    match difference {
        Some(text) if !allows_any_workload => {
            Err(format!("{text}; repeat one of them, or add --any-workload"))
        }
        other => Ok(other.map(|text| text + ".")),
    }
}

fn compare_runs(runs: &[Vec<Saved>; 2]) -> ([Side; 2], Vec<Change>) {
    let sides = runs.each_ref().map(|runs| Side::of(runs));
    let mut changes = Vec::from_iter(FIGURES.iter().filter_map(|figure| Change::of(figure, &sides, None)));
    for name in operations(runs) {
        let sides = runs.each_ref().map(|runs| Side::of_operation(runs, name));
        changes.extend(FIGURES.iter().filter_map(|figure| Change::of(figure, &sides, Some(name))));
    }
    (sides, changes)
}

fn compare_ladders(runs: &[Vec<Saved>; 2]) -> ([Side; 2], Vec<Change>) {
    let ranges = runs.each_ref().map(|runs| {
        Vec::from_iter(runs.iter().flat_map(|run| &run.ladder).map(|ladder| ladder.run.limit_range()))
    });
    let sides = ranges.each_ref().map(|all| Side::of_rates(&Vec::from_iter(all.iter().map(|it| it[0]))));
    let change = Change::of(&HIGHEST_RATE, &sides, None).map(|change| {
        if change.interval_percent.is_some() {
            return change;
        }
        let mean = |side: usize, end: usize| {
            ranges[side].iter().map(|range| range[end] as f64).sum::<f64>() / ranges[side].len() as f64
        };
        // A ladder without a rate has no range, only steps that did not hold.
        let highest = if change.b == 0.0 { 0.0 } else { mean(1, 1) };
        change.within(Some([mean(1, 0) / mean(0, 1), highest / mean(0, 0)]))
    });
    (sides, change.into_iter().collect())
}

/// The names of the operations, if there are several.
fn operations(runs: &[Vec<Saved>; 2]) -> SortedSet<&str> {
    let all = runs.iter().flatten().flat_map(|run| run.report.operations.keys());
    Some(SortedSet::from_iter(all.map(String::as_str))).filter(|all| 1 < all.len()).unwrap_or_default()
}

/// Describes what fails too often on the second side, and at least twice as often as on the first. Fast
/// errors would otherwise look like an improvement.
fn new_failures(runs: &[Vec<Saved>; 2]) -> Vec<String> {
    let compare = |name: &str, of: &dyn Fn(&Saved) -> Option<Outcomes>| {
        let [a, b] = runs.each_ref().map(|runs| {
            let mut sum = Outcomes::default();
            runs.iter().filter_map(of).for_each(|outcomes| sum += outcomes);
            sum
        });
        let share = |outcomes: Outcomes| outcomes.failed() as f64 / outcomes.total().max(1) as f64;
        (b.has_too_many_failures() && 2.0 * share(a) <= share(b))
            .then(|| format!("{name}: {}", b.failures_text()))
    };
    let all = compare("all commands", &|Saved { report, .. }| {
        let succeeded = report.timeline.iter().map(|moment| moment.ok).fold(0, u64::saturating_add);
        Some(Outcomes { succeeded, errors: report.errors, indeterminate: report.indeterminate })
    });
    let of_operation = |name| compare(name, &|run| Some(run.report.operations.get(name)?.outcomes));
    all.into_iter().chain(operations(runs).into_iter().filter_map(of_operation)).collect()
}

impl Change {
    /// Compares one figure. `None` if a side lacks it, or if it is zero on the first side.
    fn of(figure: &'static Figure, sides: &[Side; 2], operation: Option<&str>) -> Option<Change> {
        let [a, b] = sides.each_ref().map(|side| (figure.value)(&side.whole));
        let ratio = Some(b / a).filter(|ratio| ratio.is_finite())?;
        let change = Change {
            figure,
            name: figure.name,
            operation: operation.map(String::from),
            a,
            b,
            change_percent: percent(ratio),
            interval_percent: None,
            significant: false,
            threshold_percent: None,
            verdict: None,
        };
        Some(change.within(sides[0].noise(&sides[1], figure).map(|factor| [ratio / factor, ratio * factor])))
    }

    /// Sets the interval, from that of the ratio.
    fn within(self, ratios: Option<[f64; 2]>) -> Change {
        let significant = ratios.is_some_and(|[low, high]| 1.0 < low || high < 1.0);
        Change { interval_percent: ratios.map(|it| it.map(percent)), significant, ..self }
    }

    fn label(&self) -> String {
        let label = self.figure.label;
        self.operation.as_ref().map_or(label.into(), |operation| format!("{operation} {label}"))
    }

    fn interval_text(&self) -> String {
        let verdict = match self.verdict {
            Some(Verdict::Regressed) => "regression",
            _ if self.significant => "significant",
            _ => "within the noise",
        };
        self.interval_percent.map_or("too few samples".to_string(), |[low, high]| {
            format!("{:<22} {verdict}", format!("{low:+.1} % to {high:+.1} %"))
        })
    }
}

fn percent(ratio: f64) -> f64 {
    (ratio - 1.0) * 100.0
}

impl Diff {
    pub fn to_text(&self) -> String {
        let mut text = String::new();
        for (name, Source { path, runs, samples }) in [("A", &self.a), ("B", &self.b)] {
            let made_of = match (runs, samples) {
                (1, 1) => "1 run".into(),
                (1, _) => format!("1 run in {samples} samples"),
                _ => format!("{runs} runs"),
            };
            text += &format!("{name}: {} ({made_of})\n", path.display());
        }
        let width = self.figures.iter().map(|change| change.label().len()).fold(12, usize::max);
        text += &format!("\n{:<width$}{:>12}{:>12}{:>11}   95 % interval\n", "", "A", "B", "change");
        for change in &self.figures {
            let ([a, b], percent) = ([change.a, change.b].map(change.figure.show), change.change_percent);
            text += &format!(
                "{:<width$}{a:>12}{b:>12}{percent:>+9.1} %   {}\n",
                change.label(),
                change.interval_text()
            );
        }
        text.extend(self.notes.iter().map(|note| format!("\n{note}")));
        text
    }
}

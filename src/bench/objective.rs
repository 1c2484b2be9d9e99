//! [`Objective`]: limits on latency percentiles that a run must meet (`--slo`).

use super::report::{Latency, Outcomes, Report};
use crate::units::{duration, grouped};
use quorate_runtime::config::units;
use std::fmt;
use std::time::Duration;

/// A run has kept up if it answered this share of the commands that fell due in it.
const KEPT_UP_SHARE: f64 = 0.95;

type Percentile = (&'static str, fn(&Latency) -> f64);

const PERCENTILES: [Percentile; 5] = [
    ("p50", |latency| latency.p50),
    ("p90", |latency| latency.p90),
    ("p99", |latency| latency.p99),
    ("p999", |latency| latency.p999),
    ("max", |latency| latency.max),
];

/// Limits on latency percentiles.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Objective(Vec<Limit>);

#[derive(Clone, PartialEq, Eq, Debug)]
struct Limit {
    /// `None` for all operations together.
    operation: Option<String>,
    /// An index into `PERCENTILES`.
    percentile: usize,
    time: Duration,
}

/// Splits a name such as `search:P99.9` into the operation and the figure, `p999`.
pub(super) fn split_name(name: &str) -> (Option<String>, String) {
    let (operation, figure) = name.split_once(':').map_or((None, name), |(left, right)| (Some(left), right));
    (operation.map(|it| it.trim().into()), figure.trim().to_ascii_lowercase().replace("99.9", "999"))
}

impl Limit {
    fn parse(text: &str) -> Option<Limit> {
        let (name, time) = text.split_once(['=', '<'])?;
        let (operation, name) = split_name(name);
        let percentile = PERCENTILES.iter().position(|(known, _)| *known == name)?;
        Some(Limit {
            operation,
            percentile,
            time: units::parse_duration(time).filter(|time| !time.is_zero())?,
        })
    }

    fn name(&self) -> String {
        let percentile = PERCENTILES[self.percentile].0;
        self.operation.as_ref().map_or(percentile.into(), |operation| format!("{operation}:{percentile}"))
    }

    fn us(&self) -> f64 {
        self.time.as_secs_f64() * 1e6
    }

    fn exceeded(&self, latency: &Latency) -> Option<String> {
        let us = PERCENTILES[self.percentile].1(latency);
        (self.us() < us)
            .then(|| format!("{} is {}, above {}", self.name(), duration(us), duration(self.us())))
    }

    fn missed(&self, report: &Report) -> Option<String> {
        let Some(name) = &self.operation else { return self.exceeded(&report.latency_us) };
        let Some(operation) = report.operations.get(name) else { return Some(format!("no {name} was sent")) };
        let outcomes = operation.outcomes;
        let failures =
            outcomes.has_too_many_failures().then(|| format!("{name}: {}", outcomes.failures_text()));
        failures.or_else(|| self.exceeded(&operation.latency_us))
    }
}

impl Default for Objective {
    fn default() -> Objective {
        Objective::parse("p999=100ms").expect("a constant")
    }
}

impl Objective {
    /// Parses limits such as `p50=5ms,search:p999=100ms`.
    pub fn parse(text: &str) -> Result<Objective, String> {
        let hint = "write p50, p90, p99, p999 or max, and a time with its unit, such as p999=100ms or search:p99=20ms";
        let limits =
            text.split(',').map(|part| Limit::parse(part).ok_or(format!("{part:?} is not a limit; {hint}")));
        limits.collect::<Result<_, _>>().map(Objective)
    }

    /// The operations that have limits of their own.
    pub fn operations(&self) -> impl Iterator<Item = &str> {
        self.0.iter().filter_map(|limit| limit.operation.as_deref())
    }

    /// The same limits, on all operations together.
    pub(super) fn for_all_operations(&self) -> Objective {
        Objective(self.0.iter().map(|limit| Limit { operation: None, ..*limit }).collect())
    }

    /// Each limit's name and its time in microseconds.
    pub fn limits_us(&self) -> impl Iterator<Item = (String, f64)> {
        self.0.iter().map(|limit| (limit.name(), limit.us()))
    }

    /// The first limit that these latencies exceed, as a sentence.
    pub fn exceeded(&self, latency: &Latency) -> Option<String> {
        self.0.iter().find_map(|limit| limit.exceeded(latency))
    }

    /// Why a run misses the objective, if it does.
    pub(crate) fn missed(&self, report: &Report, seconds: f64, succeeded: u64) -> Option<String> {
        let behind = || {
            let (due, achieved) = (succeeded as f64 / seconds, report.achieved_per_s);
            let is_behind = report.offered_per_s.is_some() && achieved < KEPT_UP_SHARE * due;
            is_behind.then(|| format!("it fell behind, at {}/s", grouped(achieved)))
        };
        too_many_failures(report, succeeded)
            .or_else(|| self.0.iter().find_map(|limit| limit.missed(report)))
            .or_else(behind)
    }
}

/// Returns a message if more than a thousandth of the commands failed, or if an operation never succeeded.
pub(super) fn too_many_failures(report: &Report, succeeded: u64) -> Option<String> {
    let all = Outcomes { succeeded, errors: report.errors, indeterminate: report.indeterminate };
    let broken = report.operations.iter().find(|(_, operation)| operation.outcomes.succeeded == 0);
    match broken {
        _ if succeeded == 0 => Some("no command succeeded".to_string()),
        Some((name, operation)) => Some(format!("{name}: {}", operation.outcomes.failures_text())),
        None => all.has_too_many_failures().then(|| all.failures_text()),
    }
}

impl fmt::Display for Objective {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let show = |limit: &Limit| format!("{}={}", limit.name(), units::show_duration(limit.time));
        f.write_str(&self.0.iter().map(show).collect::<Vec<_>>().join(","))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::report::{OperationReport, sample};

    #[test]
    fn objectives_are_parsed_as_people_type_them() {
        assert_eq!(Objective::parse("P99.9 = 0.1s, p50<2ms").unwrap().to_string(), "p999=100ms,p50=2ms");
        for text in ["", "p999", "p95=1ms", "p99=100", "p99=0s", "p99=1ms,"] {
            assert!(Objective::parse(text).unwrap_err().contains("such as p999=100ms"), "{text}");
        }
    }

    #[test]
    fn an_operation_is_judged_by_its_own_latencies_and_failures() {
        let missed = |text, succeeded, errors| {
            let (latency_us, outcomes) = (
                Latency { p99: 9e3, ..Latency::default() },
                Outcomes { succeeded, errors, indeterminate: 0 },
            );
            let operations =
                [("Find".into(), OperationReport { count: succeeded, latency_us, outcomes })].into();
            Objective::parse(text).unwrap().missed(&Report { operations, ..sample() }, 1.0, 100_000)
        };
        assert_eq!([missed("p99=3ms,Find:p99=9ms", 50, 0), missed("p99=3ms", 50, 1)], [None, None]);
        assert_eq!(missed("Find : P99=8ms", 50, 0).unwrap(), "Find:p99 is 9.00 ms, above 8.00 ms");
        assert_eq!(missed("Find:p99=9ms", 50, 1).unwrap(), "Find: 1 of 51 failed");
        assert_eq!(missed("p99=3ms", 0, 2).unwrap(), "Find: 2 of 2 failed");
        assert_eq!(missed("other:p99=1s", 50, 0).unwrap(), "no other was sent");
    }

    #[test]
    fn a_run_misses_by_latency_by_failures_or_by_falling_behind() {
        let report = Report { offered_per_s: Some(10_000), achieved_per_s: 9_600.0, ..sample() };
        let missed =
            |text, seconds, succeeded| Objective::parse(text).unwrap().missed(&report, seconds, succeeded);
        assert_eq!(missed("p99=3ms", 1.0, 10_000), None);
        assert_eq!(missed("p99=3ms,p999=1s", 1.0, 10_000).unwrap(), "p999 is 4.00 s, above 1.00 s");
        assert_eq!(missed("p99=3ms", 1.0, 2_000).unwrap(), "3 of 2,003 failed");
        assert_eq!(missed("p99=3ms", 0.9, 10_000).unwrap(), "it fell behind, at 9,600/s");
        assert_eq!(missed("p99=3ms", 1.0, 0).unwrap(), "no command succeeded");
    }
}

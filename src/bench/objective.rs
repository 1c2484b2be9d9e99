//! [`Objective`]: limits on latency percentiles that a run must meet (`--slo`).

use super::report::{Latency, Report};
use crate::units::{duration, grouped};
use quorate_runtime::config::units;
use std::fmt;
use std::time::Duration;

/// Fast errors are not in the latencies, so at most one command in this many may fail.
const FAILURES_ONE_IN: f64 = 1000.0;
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

/// Limits on latency percentiles, each as an index into `PERCENTILES` and the highest allowed latency.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Objective(Vec<(usize, Duration)>);

impl Default for Objective {
    fn default() -> Objective {
        Objective::parse("p999=100ms").expect("a constant")
    }
}

impl Objective {
    /// Parses limits such as `p50=5ms,p999=100ms`.
    pub fn parse(text: &str) -> Result<Objective, String> {
        let limit = |part: &str| {
            let (name, time) = part.split_once(['=', '<'])?;
            let name = name.trim().to_ascii_lowercase().replace("99.9", "999");
            let index = PERCENTILES.iter().position(|(known, _)| *known == name)?;
            Some((index, units::parse_duration(time).filter(|time| !time.is_zero())?))
        };
        let hint = "write p50, p90, p99, p999 or max, and a time with its unit, such as p999=100ms";
        let limits =
            text.split(',').map(|part| limit(part).ok_or(format!("{part:?} is not a limit; {hint}")));
        limits.collect::<Result<_, _>>().map(Objective)
    }

    /// Each percentile's name and its limit in microseconds.
    pub fn limits_us(&self) -> impl Iterator<Item = (&'static str, f64)> {
        self.0.iter().map(|(index, limit)| (PERCENTILES[*index].0, limit.as_secs_f64() * 1e6))
    }

    /// The first limit that these latencies exceed, as a sentence.
    pub fn exceeded(&self, latency: &Latency) -> Option<String> {
        let measured = self.0.iter().map(|(index, _)| PERCENTILES[*index].1(latency));
        let ((name, limit), us) = self.limits_us().zip(measured).find(|((_, limit), us)| limit < us)?;
        Some(format!("{name} is {}, above {}", duration(us), duration(limit)))
    }

    /// Why a run misses the objective, if it does.
    pub(crate) fn missed(&self, report: &Report, seconds: f64, succeeded: u64) -> Option<String> {
        let behind = || {
            let (due, achieved) = (succeeded as f64 / seconds, report.achieved_per_s);
            let is_behind = report.offered_per_s.is_some() && achieved < KEPT_UP_SHARE * due;
            is_behind.then(|| format!("it fell behind, at {}/s", grouped(achieved)))
        };
        too_many_failures(report, succeeded).or_else(|| self.exceeded(&report.latency_us)).or_else(behind)
    }
}

/// Returns a message if more than a thousandth of the commands failed, or none succeeded.
pub(super) fn too_many_failures(report: &Report, succeeded: u64) -> Option<String> {
    let failed = (report.errors + report.indeterminate) as f64;
    let all = failed + succeeded as f64;
    match succeeded {
        0 => Some("no command succeeded".to_string()),
        _ => (all < failed * FAILURES_ONE_IN)
            .then(|| format!("{} of {} failed", grouped(failed), grouped(all))),
    }
}

impl fmt::Display for Objective {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let show = |(index, limit): &(usize, Duration)| {
            format!("{}={}", PERCENTILES[*index].0, units::show_duration(*limit))
        };
        f.write_str(&self.0.iter().map(show).collect::<Vec<_>>().join(","))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::report::sample;

    #[test]
    fn objectives_are_parsed_as_people_type_them() {
        assert_eq!(Objective::parse("P99.9 = 0.1s, p50<2ms").unwrap().to_string(), "p999=100ms,p50=2ms");
        for text in ["", "p999", "p95=1ms", "p99=100", "p99=0s", "p99=1ms,"] {
            assert!(Objective::parse(text).unwrap_err().contains("such as p999=100ms"), "{text}");
        }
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

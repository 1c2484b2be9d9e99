//! `bench --check`: runs local clusters against throughput figures from the literature, as targets that pass
//! or fail.

use super::objective::{Objective, too_many_failures};
use super::report::{Latency, Report};
use crate::units::{duration, grouped};
use serde::Serialize;
use std::time::Duration;

/// A published figure, and the cluster and load that test it.
pub(super) struct Case {
    /// The protocol, which also names the case.
    pub protocol: &'static str,
    pub nodes: usize,
    pub wan: Option<&'static str>,
    pub target_per_s: u64,
    /// The rate of the load. It is above the target, because a run achieves at most what it is offered. Slow
    /// protocols answer in large batches and need more margin.
    pub offered_per_s: u64,
    /// The latency objective, as for `--slo`.
    pub slo: Option<&'static str>,
    pub in_flight: usize,
    /// The shortest warm-up in which the first replies arrive.
    pub warm_up_min: Duration,
}

pub(super) const CASES: [Case; 3] = [
    Case {
        protocol: "raft",
        nodes: 5,
        wan: None,
        target_per_s: 15_000,
        offered_per_s: 16_500,
        slo: Some("p999=100ms"),
        in_flight: 16,
        warm_up_min: Duration::ZERO,
    },
    Case {
        protocol: "pbft",
        nodes: 16,
        wan: None,
        target_per_s: 3_500,
        offered_per_s: 4_200,
        slo: None,
        in_flight: 64,
        warm_up_min: Duration::from_secs(1),
    },
    Case {
        protocol: "honeybadger",
        nodes: 4,
        wan: Some("world"),
        target_per_s: 1_500,
        offered_per_s: 3_000,
        slo: None,
        in_flight: 1024,
        warm_up_min: Duration::from_secs(3),
    },
];

/// The outcome of one case.
#[derive(Clone, Debug, Serialize)]
pub(super) struct Verdict {
    pub name: &'static str,
    nodes: usize,
    wan: Option<&'static str>,
    target_per_s: u64,
    slo: Option<&'static str>,
    offered_per_s: u64,
    achieved_per_s: f64,
    latency_us: Latency,
    passed: bool,
    /// Why the case has failed, if it has.
    pub missed: Option<String>,
}

impl Case {
    pub fn evaluate(&self, report: &Report, succeeded: u64) -> Verdict {
        let Case { protocol: name, nodes, wan, target_per_s, offered_per_s, slo, .. } = *self;
        let Report { achieved_per_s, latency_us, .. } = *report;
        let too_slow = || {
            let [achieved, target] = [achieved_per_s, target_per_s as f64].map(grouped);
            (achieved_per_s < target_per_s as f64).then(|| format!("{achieved}/s is below {target}/s"))
        };
        let too_late = || Objective::parse(slo?).expect("a constant").exceeded(&latency_us);
        let missed = too_slow().or_else(|| too_many_failures(report, succeeded)).or_else(too_late);
        let passed = missed.is_none();
        Verdict {
            name,
            nodes,
            wan,
            target_per_s,
            slo,
            offered_per_s,
            achieved_per_s,
            latency_us,
            passed,
            missed,
        }
    }
}

impl Verdict {
    pub fn to_text(&self) -> String {
        let wan = self.wan.map_or(String::new(), |wan| format!(", --wan {wan}"));
        let slo = self.slo.map_or(String::new(), |slo| format!(", {slo}"));
        format!(
            "{}  {:<34} target {:<21} measured {}/s, p99.9 {}\n",
            if self.passed { "PASS" } else { "FAIL" },
            format!("{}, {} nodes{wan}", self.name, self.nodes),
            format!("{}/s{slo}", grouped(self.target_per_s as f64)),
            grouped(self.achieved_per_s),
            duration(self.latency_us.p999),
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::report::sample;

    #[test]
    fn a_case_fails_below_its_rate_above_its_latency_or_with_errors() {
        let passed = |achieved_per_s, p999, errors| {
            let latency_us = Latency { p999, ..Latency::default() };
            let report = Report { achieved_per_s, latency_us, errors, ..sample() };
            CASES.each_ref().map(|case| case.evaluate(&report, 100_000).passed)
        };
        assert_eq!(passed(15_000.0, 99_000.0, 0), [true, true, true]);
        assert_eq!(passed(15_000.0, 101_000.0, 0), [false, true, true]);
        assert_eq!(passed(14_999.0, 1.0, 0), [false, true, true]);
        assert_eq!(passed(3_499.0, 1.0, 0), [false, false, true]);
        assert_eq!(passed(1_499.0, 1.0, 0), [false; 3]);
        assert_eq!(passed(15_000.0, 1.0, 200), [false; 3]);
    }
}

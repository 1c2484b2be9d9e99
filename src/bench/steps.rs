//! [`LadderRun`]: the loads that one ladder has run, and the rate that it has found.

use crate::report::{CpuPerOperation, Latency};
use crate::units::{duration, grouped};
use quorate_core::base::Arrange;
use serde::{Deserialize, Serialize};

/// The steps of one ladder.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct LadderRun {
    /// The rate that has held in a confirmation, if one has.
    pub max_rate_within_slo: Option<u64>,
    pub closed_loop_per_s: f64,
    /// The steps and confirmations, in the order in which they ran.
    pub steps: Vec<Step>,
    /// The latencies in consecutive parts of the confirmation that has held.
    #[serde(default)]
    pub parts_latency_us: Vec<Latency>,
    /// The snapshots that the nodes took meanwhile; `None` unless they were observed to take writes.
    pub snapshots: Option<usize>,
}

/// The result of one open-loop load at a fixed rate.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Step {
    pub seconds: f64,
    pub is_confirmation: bool,
    pub offered_per_s: u64,
    pub achieved_per_s: f64,
    pub latency_us: Latency,
    pub cpu_us_per_op: CpuPerOperation,
    pub within_slo: bool,
    /// Why it missed the objective.
    pub missed: Option<String>,
}

impl LadderRun {
    /// The last load at each rate, by rising rate.
    pub fn curve(&self) -> Vec<&Step> {
        let mut steps: Vec<&Step> = self.steps.iter().rev().collect();
        steps.arrange_by_key(|step| step.offered_per_s);
        steps.dedup_by_key(|step| step.offered_per_s);
        steps
    }

    fn rates(&self, within_slo: bool) -> impl Iterator<Item = u64> {
        self.steps.iter().filter(move |step| step.within_slo == within_slo).map(|step| step.offered_per_s)
    }

    /// The range in which the true limit may lie: from the rate that has held to the next that has failed,
    /// or to the highest that has passed a step.
    pub fn limit_range(&self) -> [u64; 2] {
        let held = self.max_rate_within_slo.unwrap_or(0);
        let next = self.rates(false).filter(|rate| held < *rate).min();
        [held, self.rates(true).chain(next).fold(held, u64::max)]
    }

    /// The rows that say how far the highest rate can be trusted.
    pub fn confidence_rows(&self) -> Vec<(&'static str, String)> {
        let (Some(passed), Some(last)) = (self.rates(true).max(), self.steps.last()) else {
            return Vec::new();
        };
        let passed = format!("a short step passed at {}/s", grouped(passed as f64));
        if self.max_rate_within_slo.is_none() {
            return vec![("spread", format!("{passed}, but no rate held for {} s", last.seconds))];
        }
        let snapshots = match self.snapshots {
            Some(0) => "; no node took a snapshot, so use a longer --confirm".into(),
            Some(count) => format!(", in which the nodes took {count} snapshots"),
            None => String::new(),
        };
        let range = |figure: fn(&Latency) -> f64| {
            let all = || self.parts_latency_us.iter().map(figure);
            format!("{} to {}", duration(all().fold(f64::MAX, f64::min)), duration(all().fold(0.0, f64::max)))
        };
        let (count, p50, p999) = (self.parts_latency_us.len(), range(|it| it.p50), range(|it| it.p999));
        vec![
            ("confirmed", format!("for {} s{snapshots}", last.seconds)),
            ("spread", format!("{passed}; in {count} parts of the confirmation, p50 {p50}, p99.9 {p999}")),
        ]
    }

    pub fn limit_text(&self) -> String {
        let closed = format!("a closed loop reached {}/s", grouped(self.closed_loop_per_s));
        match self.max_rate_within_slo {
            Some(rate) => format!("{}/s; {closed}", grouped(rate as f64)),
            None => format!("no rate met the objective; {closed}"),
        }
    }
}

impl Step {
    pub const COLUMNS: [&str; 7] = ["offered/s", "achieved/s", "seconds", "p50", "p99", "p99.9", "verdict"];

    pub fn cells(&self) -> Vec<String> {
        let rates = [self.offered_per_s as f64, self.achieved_per_s].map(grouped);
        let [p50, _, p99, p999, _] = self.latency_us.cells();
        let times = [self.seconds.to_string(), p50, p99, p999];
        let verdict = self.missed.as_ref().map_or("met".to_string(), |why| format!("missed: {why}"));
        rates.into_iter().chain(times).chain([verdict]).collect()
    }
}

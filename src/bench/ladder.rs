//! `bench --ladder`: finds the highest request rate that meets a latency objective. A *ladder* is a series of
//! loads at rising rates, and a *step* is one such load.
//!
//! A closed loop (each reply triggers the next request) estimates the capacity first, so that the steps fit
//! any cluster. Open loops (requests at a fixed rate) then raise the rate until one misses the objective, and
//! bisect the last gap. A stall of the host can only make a step worse, so a rate fails only if all its
//! attempts do.

use super::error::LoadError;
use super::generator::Observer;
use super::machine::{Host, core_round_trip_ns};
use super::objective::Objective;
use super::plan::Plan;
use super::report::{CpuPerOperation, Latency, Report, RoundTrip};
use super::run::{AsNative, Options, Outcome, Testbed};
use crate::units::{grouped, percent_change};
use quorate_core::base::Arrange;
use serde::Serialize;

/// The first steps, in percent of the capacity. Further ones rise by a tenth each.
const PERCENTS: [f64; 7] = [20.0, 40.0, 60.0, 70.0, 80.0, 90.0, 100.0];
const RISES_MAX: usize = 30;
/// If the first step fails, the rate is divided by 4 this many times at most.
const DESCENTS_MAX: usize = 3;
const ATTEMPTS: usize = 3;
/// Bisection ends when the failing rate is at most this many percent above the passing one, or after this many rates.
const PRECISION_PERCENT: u64 = 4;
const BISECTIONS_MAX: usize = 4;
/// The first load meets a cold cluster, so its warm-up is this many times as long.
const FIRST_WARM_UP_FACTOR: u32 = 4;

/// The result of `--ladder`.
#[derive(Clone, Debug, Serialize)]
pub(super) struct Ladder {
    pub slo: String,
    #[serde(flatten)]
    pub cluster: LadderRun,
    /// The same ladder for the hardware baseline, with `--limit`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub baseline: Option<LadderRun>,
    /// The same ladder for the context workload's *uniform twin*: the same operations on uniformly drawn
    /// keys, without bursts.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub uniform_twin: Option<LadderRun>,
    pub protocol: String,
    pub nodes: usize,
    pub workload: String,
    pub host: Host,
    pub command: String,
    /// The rows that describe the cluster and the load.
    #[serde(skip)]
    pub setup: Vec<(&'static str, String)>,
    #[serde(skip)]
    pub objective: Objective,
}

/// The steps of one ladder.
#[derive(Clone, Debug, Default, Serialize)]
pub(super) struct LadderRun {
    /// `None` if no rate met the objective.
    pub max_rate_within_slo: Option<u64>,
    pub closed_loop_per_s: f64,
    /// Every attempt, in the order in which they ran.
    pub steps: Vec<Step>,
}

/// The result of one open-loop load at a fixed rate.
#[derive(Clone, Debug, Serialize)]
pub(super) struct Step {
    pub offered_per_s: u64,
    pub achieved_per_s: f64,
    pub latency_us: Latency,
    pub cpu_us_per_op: CpuPerOperation,
    pub within_slo: bool,
    /// Why it missed the objective.
    pub missed: Option<String>,
}

/// An observer that is also told the name of each load as it begins, for the progress bar.
pub(super) trait Announce: Observer {
    fn announce(&mut self, name: &str);
}

/// Runs the ladder on the cluster, and on the uniform twin and the hardware baseline if the options call for
/// them. Also returns the cluster's run at the highest rate that met the objective, or else its closed loop.
pub(super) fn run(
    options: &Options,
    objective: &Objective,
    progress: &mut impl Announce,
    as_native: AsNative,
) -> Result<(Ladder, Outcome), LoadError> {
    options.check()?;
    let before = core_round_trip_ns();
    let mut climb_on = |name: &str, start: &dyn Fn(&dyn Observer) -> Result<Testbed, LoadError>| {
        let mut testbed = start(progress)?;
        climb_testbed(&mut testbed, name, objective, progress, as_native)
    };
    let (cluster, (report, best)) = climb_on("", &|observer| Testbed::start(options, observer))?;
    let twin = options.uniform_twin();
    let twin = twin.map(|twin| climb_on("uniform twin, ", &|observer| Testbed::start(&twin, observer)));
    let uniform_twin = twin.transpose()?.map(|(climb, _)| climb);
    let climbed = options.limit.then(|| climb_on("baseline, ", &|_| Testbed::baseline(options)));
    let baseline = climbed.transpose()?.map(|(climb, _)| climb);
    let workload = options.describe(&Plan { rate: Some(1), ..options.plan.clone() });
    let core_round_trip_ns = RoundTrip { before, after: core_round_trip_ns() };
    let report = Report { workload, core_round_trip_ns, ..report };
    let mut setup = report.setup_rows();
    setup.push(("machine", report.machine()));
    setup.extend(best.measured.recorder.details.rows(report.topology.is_none()));
    setup.extend(best.measured.recorder.details.thread_rows());
    let Report { protocol, nodes, workload, host, command, .. } = report;
    let (slo, objective) = (objective.to_string(), objective.clone());
    let ladder = Ladder {
        slo,
        cluster,
        baseline,
        uniform_twin,
        protocol,
        nodes,
        workload,
        host,
        command,
        setup,
        objective,
    };
    Ok((ladder, best))
}

/// Returns the ladder, the report of its closed loop, and its best run.
fn climb_testbed(
    testbed: &mut Testbed,
    name: &str,
    objective: &Objective,
    progress: &mut impl Announce,
    as_native: AsNative,
) -> Result<(LadderRun, (Report, Outcome)), LoadError> {
    let plan = testbed.plan().clone();
    progress.announce(&format!("{name}closed loop"));
    let first = Plan { rate: None, warm_up: plan.warm_up * FIRST_WARM_UP_FACTOR, ..plan.clone() };
    let mut best = testbed.load(&first, progress, None, as_native)?;
    let (report, mut warnings) = (best.report.clone(), Vec::new());
    let climb = climb(report.achieved_per_s, |rate| {
        progress.announce(&format!("{name}{}/s", grouped(rate as f64)));
        let plan = Plan { rate: Some(rate), ..plan.clone() };
        let outcome = testbed.load(&plan, progress, None, as_native)?;
        let Outcome { report, measured, .. } = &outcome;
        let missed = objective.missed(report, plan.duration.as_secs_f64(), measured.succeeded);
        let Report { achieved_per_s, latency_us, cpu_us_per_op, .. } = *report;
        let within_slo = missed.is_none();
        match within_slo {
            true => best = outcome,
            false => warnings = measured.recorder.details.warnings(),
        }
        Ok(Step { offered_per_s: rate, achieved_per_s, latency_us, cpu_us_per_op, within_slo, missed })
    })?;
    // The last failed step shows best whether the load generator was the bottleneck, so its warnings are
    // reported.
    if best.measured.recorder.details.warnings().is_empty() {
        best.measured.recorder.details.gaps = warnings;
    }
    Ok((climb, (report, best)))
}

/// Searches for the highest rate at which `measure` meets the objective: raises the rate until one fails,
/// lowers it if even the first failed, then bisects between the highest passing and the lowest failing rate.
fn climb(
    capacity: f64,
    mut measure: impl FnMut(u64) -> Result<Step, LoadError>,
) -> Result<LadderRun, LoadError> {
    let mut steps: Vec<Step> = Vec::new();
    let mut meets = |rate: u64| -> Result<bool, LoadError> {
        for _ in 0..ATTEMPTS {
            steps.push(measure(rate)?);
            if steps.last().is_some_and(|step| step.within_slo) {
                return Ok(true);
            }
        }
        Ok(false)
    };
    let further = std::iter::successors(Some(110.0), |percent| Some(percent * 1.1));
    let mut rates: Vec<u64> =
        PERCENTS.into_iter().chain(further).take(RISES_MAX).map(|p| round(capacity * p / 100.0)).collect();
    rates.dedup();
    let (mut passed, mut failed) = (None, None);
    for rate in rates {
        if !meets(rate)? {
            failed = Some(rate);
            break;
        }
        passed = Some(rate);
    }
    for _ in 0..DESCENTS_MAX {
        let (None, Some(high @ 2..)) = (passed, failed) else { break };
        let rate = round(high as f64 / 4.0);
        *(if meets(rate)? { &mut passed } else { &mut failed }) = Some(rate);
    }
    for _ in 0..BISECTIONS_MAX {
        let (Some(low), Some(high)) = (passed, failed) else { break };
        let rate = round((low as f64 * high as f64).sqrt());
        if high * 100 <= low * (100 + PRECISION_PERCENT) || rate <= low || high <= rate {
            break;
        }
        *(if meets(rate)? { &mut passed } else { &mut failed }) = Some(rate);
    }
    Ok(LadderRun { max_rate_within_slo: passed, closed_loop_per_s: capacity, steps })
}

/// A rate with three significant digits.
fn round(rate: f64) -> u64 {
    let rate = rate.clamp(1.0, 1e9).round() as u64;
    let unit = 10u64.pow(rate.ilog10().saturating_sub(2));
    (rate + unit / 2) / unit * unit
}

impl LadderRun {
    /// The last attempt at each rate, by rising rate.
    pub fn curve(&self) -> Vec<&Step> {
        let mut steps: Vec<&Step> = self.steps.iter().rev().collect();
        steps.arrange_by_key(|step| step.offered_per_s);
        steps.dedup_by_key(|step| step.offered_per_s);
        steps
    }

    fn limit_text(&self) -> String {
        let closed = format!("a closed loop reached {}/s", grouped(self.closed_loop_per_s));
        match self.max_rate_within_slo {
            Some(rate) => format!("{}/s; {closed}", grouped(rate as f64)),
            None => format!("no rate met the objective; {closed}"),
        }
    }
}

impl Step {
    pub const COLUMNS: [&str; 6] = ["offered/s", "achieved/s", "p50", "p99", "p99.9", "verdict"];

    pub fn cells(&self) -> Vec<String> {
        let rates = [self.offered_per_s as f64, self.achieved_per_s].map(grouped);
        let [p50, _, p99, p999, _] = self.latency_us.cells();
        let times = [p50, p99, p999];
        let verdict = self.missed.as_ref().map_or("met".to_string(), |why| format!("missed: {why}"));
        rates.into_iter().chain(times).chain([verdict]).collect()
    }
}

impl Ladder {
    /// The outcome, as rows with names.
    pub fn result_rows(&self) -> Vec<(&'static str, String)> {
        let mut rows = vec![("objective", self.slo.clone()), ("highest rate", self.cluster.limit_text())];
        let best = self.cluster.steps.iter().rfind(|step| step.within_slo);
        rows.extend(best.map(|step| ("CPU/command", step.cpu_us_per_op.to_text())));
        rows.extend(self.baseline.as_ref().map(|climb| ("baseline", climb.limit_text())));
        if let Some(twin) = &self.uniform_twin {
            rows.push(("uniform twin", twin.limit_text()));
            let rates = self.cluster.max_rate_within_slo.zip(twin.max_rate_within_slo);
            let change = rates.map(|(own, twin)| percent_change(own as f64, twin as f64));
            rows.extend(change.map(|change| ("difference", format!("{change:+.1} % against the twin"))));
        }
        rows
    }

    pub fn to_text(&self) -> String {
        let line = |cells: Vec<String>, bar: String| {
            let (verdict, numbers) = cells.split_last().expect("a row has cells");
            let numbers: String = numbers.iter().map(|cell| format!("{cell:>11}")).collect();
            format!("{numbers}  {bar:<20} {verdict}\n")
        };
        let mut steps: Vec<&Step> = self.cluster.steps.iter().collect();
        steps.arrange_by_key(|step| step.offered_per_s);
        // Four marks for each power of ten above 100 us.
        let bar = |us: f64| "#".repeat((4.0 * (us / 100.0).log10()).clamp(1.0, 20.0) as usize);
        let mut text = line(Step::COLUMNS.map(String::from).into(), "p99.9, log scale".into());
        text.extend(steps.into_iter().map(|step| line(step.cells(), bar(step.latency_us.p999))));
        let rows = [&self.setup[..], &self.result_rows()[..]].concat();
        format!("{text}\n{}", super::report::table(&rows))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Climbs a server that meets the objective up to `limit`, except in the attempts for which `stalls` is true.
    fn simulate(capacity: f64, limit: u64, stalls: fn(usize) -> bool) -> LadderRun {
        let mut attempts = 0..;
        let step = |rate| {
            let within_slo = !stalls(attempts.next().unwrap()) && rate <= limit;
            let p50 = if within_slo { 1e3 } else { 3e5 };
            Ok(Step {
                offered_per_s: rate,
                achieved_per_s: capacity.min(rate as f64),
                latency_us: Latency { p50, p90: p50, p99: 2.0 * p50, p999: 3.0 * p50, max: 4.0 * p50 },
                cpu_us_per_op: CpuPerOperation::default(),
                within_slo,
                missed: (!within_slo).then(|| "slow".into()),
            })
        };
        climb(capacity, step).unwrap()
    }

    #[test]
    fn the_limit_is_found_wherever_it_lies_and_despite_stalls() {
        for limit in [900, 11_000, 52_345, 187_000, 200_000, 310_000] {
            for stalls in [(|_| false) as fn(usize) -> bool, |attempt| attempt % 4 < 2] {
                let found = simulate(200_000.0, limit, stalls).max_rate_within_slo.unwrap();
                let least = if limit < 40_000 { 0.91 } else { 0.95 } * limit as f64;
                assert!(found <= limit && least <= found as f64, "{limit}: {found}");
            }
        }
        assert!(simulate(200_000.0, 187_000, |_| false).steps.len() <= 15, "a ladder takes about a minute");
    }

    #[test]
    fn a_ladder_ends_when_every_rate_fails_or_none_does() {
        for capacity in [0.0, 3.0, 200_000.0] {
            let climb = simulate(capacity, 0, |_| false);
            assert!(climb.max_rate_within_slo.is_none() && climb.steps.len() <= 12);
        }
        assert_eq!(simulate(1000.0, u64::MAX, |_| false).steps.len(), RISES_MAX);
    }
}

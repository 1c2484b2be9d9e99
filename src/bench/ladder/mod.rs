//! `bench --ladder`: finds the highest request rate that meets a latency objective. A *ladder* is a series of
//! loads at rising rates, and a *step* is one such load.
//!
//! A closed loop (each reply triggers the next request) estimates the capacity first, so that the steps fit
//! any cluster. Open loops (requests at a fixed rate) then search for the highest rate that passes a short
//! step. Such a step may fall between two snapshots, so a long *confirmation* decides which rate is reported.

mod page;
mod search;

pub(super) use page::ladder_page;

use super::error::LoadError;
use super::generator::Observer;
use super::machine::{Host, core_round_trip_ns};
use super::objective::Objective;
use super::plan::Plan;
use super::report::{CpuPerOperation, Latency, Report, RoundTrip, operation_rows};
use super::run::{AsNative, Options, Outcome, Testbed};
use crate::units::{duration, grouped, percent_change};
use quorate_core::base::Arrange;
use serde::{Deserialize, Serialize};
use std::time::Duration;

/// By default a confirmation lasts as long as this many steps.
const CONFIRMATION_STEPS: u32 = 10;
/// If no node took a snapshot in that time, it is repeated this many times as long.
const EXTENSION_FACTOR: u32 = 4;
pub(super) const CONFIRMATION_STEPS_MAX: u32 = CONFIRMATION_STEPS * EXTENSION_FACTOR;
/// The spread of a confirmation's latencies is that of this many consecutive parts.
const PARTS: usize = 10;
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
    /// The rows with the latencies at the highest rate.
    #[serde(skip)]
    latency_rows: Vec<(&'static str, String)>,
}

/// What a ladder must show.
pub(super) struct Goal {
    pub objective: Objective,
    /// The length of a confirmation, if the user has chosen one.
    pub confirmation: Option<Duration>,
}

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

/// An observer that is also told the name of each load as it begins, for the progress bar.
pub(super) trait Announce: Observer {
    fn announce(&mut self, name: &str);
}

/// Runs the ladder on the cluster, and on the uniform twin and the hardware baseline if the options call for
/// them. Also returns the cluster's run at the rate that has held, or else its closed loop.
pub(super) fn run(
    options: &Options,
    goal: &Goal,
    progress: &mut dyn Announce,
    as_native: AsNative,
) -> Result<(Ladder, Outcome), LoadError> {
    options.check()?;
    let before = core_round_trip_ns();
    let mut climb_on = |name, goal: &Goal, start: &dyn Fn(&dyn Observer) -> Result<Testbed, LoadError>| {
        let testbed = start(progress)?;
        let (run, warnings) = (LadderRun::default(), Vec::new());
        Climber { testbed, name, goal, progress, as_native, run, warnings }.climb()
    };
    let (cluster, report, best) = climb_on("", goal, &|observer| Testbed::start(options, observer))?;
    let twin = options.uniform_twin();
    let twin = twin.map(|twin| climb_on("uniform twin, ", goal, &|observer| Testbed::start(&twin, observer)));
    let uniform_twin = twin.transpose()?.map(|(run, ..)| run);
    let of_writes = Goal { objective: goal.objective.for_all_operations(), ..*goal };
    let climbed = options.limit.then(|| climb_on("baseline, ", &of_writes, &|_| Testbed::baseline(options)));
    let baseline = climbed.transpose()?.map(|(run, ..)| run);
    let workload = options.describe(&Plan { rate: Some(1), ..options.plan.clone() });
    let core_round_trip_ns = RoundTrip { before, after: core_round_trip_ns() };
    let report = Report { workload, core_round_trip_ns, ..report };
    let mut setup = report.setup_rows();
    setup.push(("machine", report.machine()));
    setup.extend(best.measured.recorder.details.rows(report.topology.is_none()));
    setup.extend(best.measured.recorder.details.thread_rows());
    let Report { protocol, nodes, workload, host, command, .. } = report;
    let (slo, objective) = (goal.objective.to_string(), goal.objective.clone());
    let mut latency_rows = vec![("latency", best.report.latency_us.to_text())];
    latency_rows.extend(operation_rows(&best.report.operations));
    latency_rows.push(("CPU/command", best.report.cpu_us_per_op.to_text()));
    latency_rows.extend(best.report.stage_row());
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
        latency_rows,
    };
    Ok((ladder, best))
}

/// Runs the loads of one ladder.
struct Climber<'a> {
    testbed: Testbed,
    /// The beginning of its progress messages.
    name: &'a str,
    goal: &'a Goal,
    progress: &'a mut dyn Announce,
    as_native: AsNative,
    run: LadderRun,
    /// The warnings of the last failed load, which shows best whether the generator was the bottleneck.
    warnings: Vec<String>,
}

impl Climber<'_> {
    /// Returns the ladder, the report of its closed loop, and its best run.
    fn climb(mut self) -> Result<(LadderRun, Report, Outcome), LoadError> {
        let plan = self.testbed.plan().clone();
        self.progress.announce(&format!("{}closed loop", self.name));
        let first = Plan { rate: None, warm_up: plan.warm_up * FIRST_WARM_UP_FACTOR, ..plan.clone() };
        let mut best = self.testbed.load(&first, self.progress, None, self.as_native)?;
        let report = best.report.clone();
        self.run.closed_loop_per_s = report.achieved_per_s;
        let passes = &mut |rate| Ok(self.load(rate, plan.duration, false)?.is_some());
        if let Some(highest) = search::climb(report.achieved_per_s, passes)? {
            let usual = plan.duration * CONFIRMATION_STEPS;
            let mut length = self.goal.confirmation.unwrap_or(usual);
            self.run.max_rate_within_slo = search::confirm(highest, &mut |rate| {
                let mut held = self.load(rate, length, true)?;
                let lacks_snapshot = held.as_ref().and_then(snapshots) == Some(0);
                if lacks_snapshot && self.goal.confirmation.is_none() && length == usual {
                    length *= EXTENSION_FACTOR;
                    held = self.load(rate, length, true)?;
                }
                Ok(held.map(|outcome| best = outcome).is_some())
            })?;
        }
        if self.run.max_rate_within_slo.is_some() {
            self.run.parts_latency_us = best.measured.recorder.parts(PARTS).collect();
            self.run.snapshots = snapshots(&best);
        }
        if best.measured.recorder.details.warnings().is_empty() {
            best.measured.recorder.details.gaps = self.warnings;
        }
        Ok((self.run, report, best))
    }

    /// Runs an open loop, and returns its outcome if it has met the objective.
    fn load(
        &mut self,
        rate: u64,
        length: Duration,
        is_confirmation: bool,
    ) -> Result<Option<Outcome>, LoadError> {
        let purpose = if is_confirmation { "confirming " } else { "" };
        self.progress.announce(&format!("{}{purpose}{}/s", self.name, grouped(rate as f64)));
        let plan = Plan { rate: Some(rate), duration: length, ..self.testbed.plan().clone() };
        let outcome = self.testbed.load(&plan, self.progress, None, self.as_native)?;
        let (Outcome { report, measured, .. }, seconds) = (&outcome, length.as_secs_f64());
        let missed = self.goal.objective.missed(report, seconds, measured.succeeded);
        let (within_slo, Report { achieved_per_s, latency_us, cpu_us_per_op, .. }) =
            (missed.is_none(), report);
        if !within_slo {
            self.warnings = measured.recorder.details.warnings();
        }
        self.run.steps.push(Step {
            seconds,
            is_confirmation,
            offered_per_s: rate,
            achieved_per_s: *achieved_per_s,
            latency_us: *latency_us,
            cpu_us_per_op: *cpu_us_per_op,
            within_slo,
            missed,
        });
        Ok(within_slo.then_some(outcome))
    }
}

fn snapshots(outcome: &Outcome) -> Option<usize> {
    outcome.measured.recorder.details.snapshots()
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
    fn confidence_rows(&self) -> Vec<(&'static str, String)> {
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

    fn limit_text(&self) -> String {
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

impl Ladder {
    /// The outcome, as rows with names.
    pub fn result_rows(&self) -> Vec<(&'static str, String)> {
        let mut rows = vec![("objective", self.slo.clone()), ("highest rate", self.cluster.limit_text())];
        rows.extend(self.cluster.confidence_rows());
        rows.extend(self.cluster.max_rate_within_slo.into_iter().flat_map(|_| self.latency_rows.clone()));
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
        steps.arrange_by_key(|step| if step.is_confirmation { u64::MAX } else { step.offered_per_s });
        // Four marks for each power of ten above 100 us.
        let bar = |us: f64| "#".repeat((4.0 * (us / 100.0).log10()).clamp(1.0, 20.0) as usize);
        let mut text = line(Step::COLUMNS.map(String::from).into(), "p99.9, log scale".into());
        text.extend(steps.into_iter().map(|step| line(step.cells(), bar(step.latency_us.p999))));
        let rows = [&self.setup[..], &self.result_rows()[..]].concat();
        format!("{text}\n{}", super::report::table(&rows))
    }
}

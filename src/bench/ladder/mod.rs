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
use super::report::{Latency, Report, RoundTrip, operation_rows};
use super::run::{AsNative, Options, Outcome, Testbed};
use super::steps::{LadderRun, Step};
use crate::units::{grouped, percent_change};
use quorate_core::base::Arrange;
use serde::Serialize;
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
    /// The rows with the latencies at the rate that has held, or else of the last run.
    #[serde(skip)]
    latency_rows: Vec<(&'static str, String)>,
}

/// What a ladder must show.
pub(super) struct Goal {
    pub objective: Objective,
    /// The length of a confirmation, if the user has chosen one.
    pub confirmation: Option<Duration>,
}

/// An observer that is also told the name of each load as it begins, for the progress bar.
pub(super) trait Announce: Observer {
    fn announce(&mut self, name: &str);
}

/// Runs the ladder on the cluster, and on the uniform twin and the hardware baseline if the options call for
/// them. Also returns the cluster's run at the rate that has held, or else its last run.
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
        Climber { testbed, name, goal, progress, as_native, run: LadderRun::default(), last_missed: None }
            .climb()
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
    let rate = grouped(best.report.offered_per_s.unwrap_or(0) as f64);
    let mut latency_rows = vec![("latency", format!("at {rate}/s: {}", best.report.latency_us.to_text()))];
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
    last_missed: Option<Outcome>,
}

impl Climber<'_> {
    /// Returns the ladder, the report of its closed loop, and its best run.
    fn climb(mut self) -> Result<(LadderRun, Report, Outcome), LoadError> {
        let plan = self.testbed.plan().clone();
        self.progress.announce(&format!("{}closed loop", self.name));
        let first = Plan { rate: None, warm_up: plan.warm_up * FIRST_WARM_UP_FACTOR, ..plan.clone() };
        let (report, mut best) =
            (self.testbed.load(&first, self.progress, None, self.as_native)?.report, None);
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
                best = held;
                Ok(best.is_some())
            })?;
        }
        let Some(mut best) = best else {
            return Ok((self.run, report, self.last_missed.expect("some load has missed the objective")));
        };
        self.run.parts_latency_us =
            best.measured.recorder.parts(PARTS).map(|nanos| Latency::of(&nanos)).collect();
        self.run.snapshots = snapshots(&best);
        // The last failed load shows best whether the generator was the bottleneck.
        let details = &mut best.measured.recorder.details;
        if let Some(missed) = self.last_missed.filter(|_| details.warnings().is_empty()) {
            details.gaps = missed.measured.recorder.details.warnings();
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
        let missed = missed
            .map(|why| report.stall_rows().fold(why, |why, (name, text)| format!("{why}; {name} {text}")));
        let (within_slo, Report { achieved_per_s, latency_us, cpu_us_per_op, .. }) =
            (missed.is_none(), report);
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
        if within_slo {
            return Ok(Some(outcome));
        }
        self.last_missed = Some(outcome);
        Ok(None)
    }
}

fn snapshots(outcome: &Outcome) -> Option<usize> {
    outcome.measured.recorder.details.snapshots()
}

impl Ladder {
    /// The outcome, as rows with names.
    pub fn result_rows(&self) -> Vec<(&'static str, String)> {
        let mut rows = vec![("objective", self.slo.clone()), ("highest rate", self.cluster.limit_text())];
        rows.extend(self.cluster.confidence_rows());
        rows.extend_from_slice(&self.latency_rows);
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

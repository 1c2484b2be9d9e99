//! Evaluates fault detection, with runs that have one labelled fault each, and long clean runs. The result
//! depends only on the [`Plan`]. The kinds of fault are divided into two *halves*: thresholds are tuned on
//! one, and the other is held out.
//!
//! The sensor, the features, the detectors, federated training and the combination of observers are the
//! production code. Hosts, disks and links are a statistical model (`conditions`), because whole simulated
//! nodes are too slow for days of operation.

mod cluster;
mod conditions;
mod faults;
pub mod replay;
mod workload;

pub use faults::{Fault, Half};

use cluster::{Alarm, Cluster, DETECTORS};
use faults::{Injection, Target};
use quorate_core::base::Arrange;
use quorate_learn::detect::{DetectorKind, Subject};
use serde::Serialize;

/// The clean runs of each half: one for each combination of cluster size and site (one machine, a LAN, or
/// several regions).
const CLEAN_RUNS: u64 = 12;

/// What to evaluate.
#[derive(Clone, Debug)]
pub struct Plan {
    /// Selects all random draws.
    pub seed: u64,
    /// The runs of each kind of fault.
    pub runs: u64,
    /// The simulated duration of each clean run.
    pub clean_seconds: u64,
    /// The halves to run.
    pub halves: Vec<Half>,
}

/// How one detector did on one kind of fault.
#[derive(Clone, PartialEq, Debug, Serialize)]
pub struct FaultResult {
    /// The name of the kind.
    pub kind: &'static str,
    /// Its half.
    pub half: Half,
    /// The number of runs.
    pub runs: u64,
    /// The runs in which the culprit was named in time.
    pub detected: u64,
    /// The detected runs whose first alarm gave a correct cause.
    pub correct_causes: u64,
    /// The alarms in these runs that named anything else, or came before the fault.
    pub false_alarms: u64,
    /// `detected / (detected + false_alarms)`; `None` without alarms.
    pub precision: Option<f64>,
    /// `detected / runs`.
    pub recall: Option<f64>,
    /// The median time from the start of the fault to its alarm.
    pub median_seconds: Option<f64>,
}

/// How one detector did on one half.
#[derive(Clone, PartialEq, Debug, Serialize)]
pub struct Summary {
    pub half: Half,
    /// The precision over all its runs with a fault.
    pub precision: Option<f64>,
    /// The recall over all its runs with a fault.
    pub recall: Option<f64>,
    /// The alarms of its clean runs.
    pub false_alarms: u64,
    /// The duration of those runs, summed over their nodes.
    pub node_days: f64,
    /// `false_alarms / node_days`.
    pub false_alarms_per_node_day: Option<f64>,
}

/// How one detector did.
#[derive(Clone, PartialEq, Debug, Serialize)]
pub struct DetectorResult {
    /// The detector's name.
    pub detector: &'static str,
    /// One for each half that was run.
    pub halves: Vec<Summary>,
    /// One for each kind of fault that was run.
    pub faults: Vec<FaultResult>,
}

impl Plan {
    fn faults(half: Half) -> impl Iterator<Item = Fault> {
        Fault::ALL.iter().copied().filter(move |fault| fault.half() == half)
    }

    /// How often `evaluate` reports progress.
    pub fn steps(&self) -> u64 {
        self.halves.iter().map(|half| Plan::faults(*half).count() as u64 + CLEAN_RUNS).sum()
    }

    /// Runs everything. `begin` is called with the name of each step.
    pub fn evaluate(&self, begin: &mut dyn FnMut(&str)) -> Vec<DetectorResult> {
        let empty = |kind: DetectorKind| DetectorResult {
            detector: kind.name(),
            halves: Vec::new(),
            faults: Vec::new(),
        };
        let mut results = DetectorKind::ALL.map(empty);
        for &half in &self.halves {
            for fault in Plan::faults(half) {
                begin(fault.name());
                results
                    .iter_mut()
                    .zip(self.run_fault(fault))
                    .for_each(|(result, one)| result.faults.push(one));
            }
            let (mut alarms, mut node_days) = ([0; DETECTORS], 0.0);
            for run in 0..CLEAN_RUNS {
                begin(&format!("clean run {} of {CLEAN_RUNS}", run + 1));
                let cluster = Cluster::draw(self.seed_of(100 + half as u64, run), run, None);
                node_days += cluster.size() as f64 * self.clean_seconds as f64 / 86_400.0;
                let raised = cluster.run(self.clean_seconds * 1_000_000);
                alarms.iter_mut().zip(raised).for_each(|(count, raised)| *count += raised.len() as u64);
            }
            for (result, false_alarms) in results.iter_mut().zip(alarms) {
                result.halves.push(summarize(half, &result.faults, false_alarms, node_days));
            }
        }
        results.into()
    }

    fn seed_of(&self, kind: u64, run: u64) -> u64 {
        (self.seed ^ kind << 48 ^ run << 32).wrapping_mul(0xD129_0D3B_5C4F_8A6B)
    }

    fn run_fault(&self, fault: Fault) -> [FaultResult; DETECTORS] {
        let mut outcomes: [Vec<Outcome>; DETECTORS] = Default::default();
        for run in 0..self.runs {
            // The cluster's size and site depend on the kind of fault too, so that even one run of each kind
            // covers all of them.
            let cluster = Cluster::draw(self.seed_of(fault as u64, run), run + fault as u64, Some(fault));
            let injection = cluster.injection().expect("the run has a fault");
            for (outcomes, alarms) in outcomes.iter_mut().zip(cluster.run(injection.end_us())) {
                outcomes.push(outcome_of(&injection, &alarms));
            }
        }
        outcomes.map(|outcomes| {
            let mut delays: Vec<u64> = outcomes.iter().filter_map(|outcome| outcome.delay_us).collect();
            delays.arrange();
            let (detected, false_alarms) =
                (delays.len() as u64, outcomes.iter().map(|one| one.false_alarms).sum());
            FaultResult {
                kind: fault.name(),
                half: fault.half(),
                runs: self.runs,
                detected,
                correct_causes: outcomes.iter().filter(|outcome| outcome.has_correct_cause).count() as u64,
                false_alarms,
                precision: ratio(detected, detected + false_alarms),
                recall: ratio(detected, self.runs),
                median_seconds: delays.get(delays.len() / 2).map(|us| (us / 10_000) as f64 / 100.0),
            }
        })
    }
}

/// The detector with the best F1 score on the last half that was run, among those with under one false alarm per node-day if there
/// are any. The earlier one wins a tie.
pub fn winner(results: &[DetectorResult]) -> Option<&DetectorResult> {
    let merit = |result: &&DetectorResult| {
        let summary = result.halves.last()?;
        let (precision, recall) = summary.precision.zip(summary.recall)?;
        let f1 = 2.0 * precision * recall / (precision + recall);
        Some((summary.false_alarms_per_node_day.is_none_or(|rate| rate < 1.0), (f1 * 1e9) as u64))
    };
    results.iter().rev().max_by_key(merit)
}

#[derive(PartialEq, Debug)]
struct Outcome {
    /// The time from the start of the fault to the first true alarm, if there was one.
    delay_us: Option<u64>,
    has_correct_cause: bool,
    false_alarms: u64,
}

fn outcome_of(injection: &Injection, alarms: &[Alarm]) -> Outcome {
    let (node, other) = (injection.node as u8, injection.other as u8);
    let culprit = match injection.fault.target() {
        Target::Node => Subject::Node(node),
        Target::Link => Subject::Link([node.min(other), node.max(other)]),
        Target::Worker => Subject::Worker(workload::MODEL.into(), workload::CULPRIT),
        Target::Client => Subject::Client(workload::CULPRIT.into()),
    };
    let is_true = |alarm: &&Alarm| alarm.subject == culprit && injection.start_us <= alarm.at_us;
    let first = alarms.iter().find(is_true);
    Outcome {
        delay_us: first.map(|alarm| alarm.at_us - injection.start_us),
        has_correct_cause: first.is_some_and(|alarm| injection.fault.causes().contains(&alarm.cause)),
        false_alarms: alarms.iter().filter(|alarm| !is_true(alarm)).count() as u64,
    }
}

fn summarize(half: Half, faults: &[FaultResult], false_alarms: u64, node_days: f64) -> Summary {
    let sum =
        |field: fn(&FaultResult) -> u64| faults.iter().filter(|one| one.half == half).map(field).sum::<u64>();
    let detected = sum(|one| one.detected);
    Summary {
        half,
        precision: ratio(detected, detected + sum(|one| one.false_alarms)),
        recall: ratio(detected, sum(|one| one.runs)),
        false_alarms,
        node_days,
        false_alarms_per_node_day: (0.0 < node_days).then(|| false_alarms as f64 / node_days),
    }
}

fn ratio(part: u64, whole: u64) -> Option<f64> {
    (0 < whole).then(|| part as f64 / whole as f64)
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_learn::detect::{Cause, Random};

    #[test]
    fn only_the_culprit_after_the_start_is_a_true_alarm() {
        let injection = Injection::draw(Fault::SlowDisk, 3, &mut Random(1));
        let (node, start) = (injection.node as u8, injection.start_us);
        let alarm = |subject, at_us| Alarm { subject, cause: Cause::SlowResponse, at_us };
        let wrong = [alarm(Subject::Node(node), start - 1), alarm(Subject::Link([node, 9]), start + 1)];
        assert_eq!(
            outcome_of(&injection, &wrong),
            Outcome { delay_us: None, has_correct_cause: false, false_alarms: 2 }
        );
        let right = [alarm(Subject::Node(node), start + 7)];
        assert_eq!(
            outcome_of(&injection, &right),
            Outcome { delay_us: Some(7), has_correct_cause: false, false_alarms: 0 }
        );
    }

    #[test]
    fn a_seed_repeats_its_run() {
        let run = |seed| Cluster::draw(seed, 0, Some(Fault::SlowNode)).run(50_000_000);
        assert_eq!(run(1), run(1));
        assert_ne!(run(1), run(2));
    }
}

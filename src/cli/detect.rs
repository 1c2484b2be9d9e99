//! `quorate detect eval`: measures the fault detectors on labelled simulator faults and on runs without
//! faults. `replay` runs them on recorded features, which are the measurements that the detectors read.
//!
//! The evaluation has two *halves*: the tuning set and the held-out set.

use super::exit::Failure;
use super::output::{Output, columns};
use clap::{Args, Subcommand};
use quorate_runtime::config::text_file;
use quorate_sim::detect::replay::{Suspicion, Trace};
use quorate_sim::detect::{DetectorResult, FaultResult, Half, Plan, Summary, winner};
use serde_json::json;
use std::path::PathBuf;

/// The subcommands of `quorate detect`.
#[derive(Subcommand, Debug)]
pub(super) enum DetectCommand {
    /// Measure the precision, recall and false alarms of each detector in the simulator
    Eval(EvalArgs),
    /// Show which nodes and links each detector suspects in recorded features
    Replay {
        /// What `ctl features export` has written, with --kind peers and with --kind observers
        #[arg(required = true, value_name = "FILE")]
        files: Vec<PathBuf>,
        /// The number of Byzantine nodes that group 1 tolerates [default: it tolerates only crashes]
        #[arg(long, value_name = "F", value_parser = clap::value_parser!(u8).range(..=20))]
        f: Option<u8>,
    },
}

/// The arguments of `quorate detect eval`.
#[derive(Args, Debug)]
pub(super) struct EvalArgs {
    /// Runs of each kind of fault
    #[arg(long, value_name = "N", default_value_t = 24, value_parser = clap::value_parser!(u64).range(1..=10_000))]
    runs: u64,
    /// Simulated minutes of each clean run; each half has 12 such runs, with 57 nodes in all
    #[arg(long, value_name = "N", default_value_t = 80, value_parser = clap::value_parser!(u64).range(0..=1_000_000))]
    clean_minutes: u64,
    /// Run only one half of the faults and clean runs [default: both]
    #[arg(long, value_enum)]
    half: Option<Half>,
    /// Selects all random draws
    #[arg(long, value_name = "N", default_value_t = 1)]
    seed: u64,
}

pub(super) fn run(command: &DetectCommand, output: Output) -> Result<(), Failure> {
    match command {
        DetectCommand::Eval(args) => evaluate(args, output),
        DetectCommand::Replay { files, f } => replay(files, *f, output),
    }
}

fn replay(files: &[PathBuf], f: Option<u8>, output: Output) -> Result<(), Failure> {
    let mut trace = Trace::default();
    for file in files {
        let text = text_file::read(file, 1 << 30).map_err(|error| Failure::io(file, "read it", &error))?;
        trace.add(&text).map_err(|why| Failure::usage(format!("{}: {why}", file.display())))?;
    }
    output.progress()("Replaying the features.");
    let found = trace.replay(f.map(usize::from));
    let row = |Suspicion { detector, observer, nodes, cause, from_ms, to_ms }: &Suspicion| {
        let suspect =
            if let [a, b] = nodes[..] { format!("link {a}-{b}") } else { format!("node {}", nodes[0]) };
        vec![
            detector.to_string(),
            observer.to_string(),
            suspect,
            cause.to_string(),
            from_ms.to_string(),
            format!("{:.1} s", (to_ms - from_ms) as f64 / 1e3),
        ]
    };
    let header = ["DETECTOR", "OBSERVER", "SUSPECT", "CAUSE", "TIME_MS", "FOR"].map(String::from).to_vec();
    output.print(
        || columns(&Vec::from_iter([header].into_iter().chain(found.iter().map(row)))),
        || json!({"suspicions": found}),
    );
    Ok(())
}

fn evaluate(args: &EvalArgs, output: Output) -> Result<(), Failure> {
    let halves = args.half.map_or(vec![Half::Tuning, Half::HeldOut], |half| vec![half]);
    let plan = Plan { seed: args.seed, runs: args.runs, clean_seconds: 60 * args.clean_minutes, halves };
    let (bar, steps) = (super::sim::bar(plan.steps()), plan.steps());
    let results = plan.evaluate(&mut |step| {
        bar.set_message(step.to_string());
        bar.inc(1);
        // With JSON output, standard error is for the error alone.
        if bar.is_hidden() && output == Output::Text {
            eprintln!("[{}/{steps}] {step}", bar.position());
        }
    });
    bar.finish_and_clear();
    let best = winner(&results).expect("there are detectors");
    let summary = best.halves.last().expect("a half was run");
    let report = || {
        json!({
            "detector": best.detector,
            "half": summary.half,
            "precision": summary.precision,
            "recall": summary.recall,
            "false_alarms_per_node_day": summary.false_alarms_per_node_day,
            "seed": args.seed,
            "faults": best.faults,
            "detectors": results,
        })
    };
    output.print(
        || format!("{}\n{}\nbest detector: {}", faults(&results), summaries(&results), best.detector),
        report,
    );
    Ok(())
}

fn half_name(half: Half) -> String {
    if half == Half::Tuning { "tuning" } else { "held-out" }.into()
}

fn number(value: Option<f64>, decimals: usize) -> String {
    value.map_or("-".into(), |value| format!("{value:.decimals$}"))
}

fn faults(results: &[DetectorResult]) -> String {
    let names = results.iter().map(|result| result.detector.to_uppercase());
    let mut rows = vec![["FAULT".into(), "HALF".into()].into_iter().chain(names).collect()];
    let cell = |FaultResult { runs, detected, false_alarms, median_seconds, .. }: &FaultResult| {
        let wrong = if *false_alarms == 0 { String::new() } else { format!(", {false_alarms} false") };
        format!("{detected}/{runs} in {} s{wrong}", number(*median_seconds, 1))
    };
    for (at, fault) in results[0].faults.iter().enumerate() {
        let cells = results.iter().map(|result| cell(&result.faults[at]));
        rows.push([fault.kind.to_string(), half_name(fault.half)].into_iter().chain(cells).collect());
    }
    columns(&rows)
}

fn summaries(results: &[DetectorResult]) -> String {
    let mut rows = vec![
        ["DETECTOR", "HALF", "PRECISION", "RECALL", "FALSE ALARMS PER NODE-DAY"].map(String::from).to_vec(),
    ];
    for result in results {
        for &Summary { half, precision, recall, false_alarms, node_days, false_alarms_per_node_day } in
            &result.halves
        {
            let rate = format!("{} ({false_alarms} in {node_days:.2})", number(false_alarms_per_node_day, 2));
            rows.push(vec![
                result.detector.into(),
                half_name(half),
                number(precision, 3),
                number(recall, 3),
                rate,
            ]);
        }
    }
    columns(&rows)
}

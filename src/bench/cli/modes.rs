//! The forms of `quorate bench` that are more than one run: `--ladder`, `--check`, `diff` and `merge`.

use super::{BenchArgs, Progress, Rate, command_line};
use crate::check::{CASES, Case, Verdict};
use crate::diff::Thresholds;
use crate::error::LoadError;
use crate::ladder::Goal;
use crate::proxy::profile;
use crate::run::AsNative;
use crate::{diff, ladder, merge, saved};
use clap::Subcommand;
use serde_json::{Value, json};
use std::path::PathBuf;

/// The commands that start no load of their own.
#[derive(Subcommand, Clone, Debug)]
pub(super) enum Tool {
    /// Generate load on this host for `bench --agents`, until Ctrl-C
    Agent {
        /// Address to listen on
        #[arg(long, default_value = "0.0.0.0:7300", value_name = "HOST:PORT")]
        listen: String,
        /// The secret that the bench must have, such as agent.token from the operator's bundle
        #[arg(long, env = "QUORATE_AGENT_TOKEN", value_name = "FILE")]
        agent_token: PathBuf,
    },
    /// Compare two runs or two ladders, with confidence intervals
    Diff {
        /// The base: a --results directory, or a directory of several
        a: PathBuf,
        /// The result to compare with it, in the same form
        b: PathBuf,
        /// Exit with 7 if B is worse by more than this and than the noise, such as 5% or throughput=3%,search:p99=20%; with 8 if the noise is
        /// unknown
        #[arg(long, value_name = "[FIGURE=]PERCENT,...", value_parser = Thresholds::parse)]
        threshold: Option<Thresholds>,
        /// Also compare results whose workloads differ
        #[arg(long)]
        any_workload: bool,
    },
    /// Add up the results of several load hosts
    Merge {
        /// Their --results directories
        #[arg(required = true, value_name = "DIR")]
        inputs: Vec<PathBuf>,
        /// Directory for the merged files
        #[arg(long, default_value = "bench-merged", value_name = "DIR")]
        results: PathBuf,
        /// Do not write result files
        #[arg(long, conflicts_with = "results")]
        no_results: bool,
    },
}

/// A result that is ready to print.
pub struct Summary {
    /// The text form.
    pub text: String,
    /// The JSON form.
    pub json: Value,
    /// The targets that were missed, if any were.
    pub missed: Option<String>,
    /// The targets that could not be judged, if any.
    pub undecided: Option<String>,
}

/// Runs a ladder, a check, a diff or a merge, and writes its files. `None` if the arguments ask for none of these.
pub fn run_mode(args: &BenchArgs, as_native: AsNative) -> Result<Option<Summary>, LoadError> {
    let summary = match (&args.tool, &args.check) {
        (Some(Tool::Agent { listen, agent_token }), _) => {
            match crate::team::agent::serve(listen, &super::remote::agent_token(agent_token)?)? {}
        }
        (Some(Tool::Diff { a, b, threshold, any_workload }), _) => {
            let diff = diff::run([a, b], &threshold.clone().unwrap_or_default(), *any_workload)?;
            let list = |all: &[String]| (!all.is_empty()).then(|| all.join("; "));
            let cure =
                "there are too few samples to tell that from noise, so compare directories of several runs";
            Summary {
                text: diff.to_text(),
                json: json!(diff),
                missed: list(&diff.regressions).map(|all| format!("B has regressed: {all}")),
                undecided: list(&diff.undecided).map(|all| format!("{all}; {cure}")),
            }
        }
        (Some(Tool::Merge { inputs, results, no_results }), _) => {
            let report = merge::run(inputs, (!no_results).then_some(results.as_path()), command_line())?;
            Summary { text: report.to_text(), json: report.to_json(), missed: None, undecided: None }
        }
        (None, Some(names)) => run_check(args, names, as_native)?,
        (None, None) if args.ladder => run_ladder(args, as_native)?,
        (None, None) => return Ok(None),
    };
    Ok(Some(summary))
}

fn run_ladder(args: &BenchArgs, as_native: AsNative) -> Result<Summary, LoadError> {
    args.check()?;
    let confirmation = args.confirm.map(|time| args.whole_periods(time));
    let goal = Goal { objective: args.slo.clone().unwrap_or_default(), confirmation };
    let (ladder, best) = ladder::run(&args.options()?, &goal, &mut Progress::new(""), as_native)?;
    let json = best.measured.recorder.details.added_to(json!(ladder));
    if !args.no_results {
        saved::write_report(&args.results, &json, &ladder::ladder_page(&ladder))?;
        super::write_files(&args.results.join(saved::BEST), &best)?;
    }
    let missed = ladder.cluster.max_rate_within_slo.is_none().then(|| format!("no rate met {}", ladder.slo));
    Ok(Summary { text: ladder.to_text(), json, missed, undecided: None })
}

fn run_check(args: &BenchArgs, names: &[String], as_native: AsNative) -> Result<Summary, LoadError> {
    let is_chosen = |case: &&Case| names.is_empty() || names.iter().any(|name| name == case.protocol);
    let of_case = |case: &Case| BenchArgs {
        protocol: Some(case.protocol.to_string()),
        nodes: case.nodes,
        wan: case.wan.map(|name| profile::parse(name).expect("a known network")),
        rate: Rate::PerSecond(case.offered_per_s),
        in_flight: case.in_flight,
        pipeline: Some(16),
        warm_up: args.warm_up.max(case.warm_up_min),
        turn: format!("{}: ", case.protocol),
        ..args.clone()
    };
    let mut verdicts: Vec<Verdict> = Vec::new();
    for case in CASES.iter().filter(is_chosen) {
        let outcome = super::run(&of_case(case), None, as_native)?;
        if !args.no_results {
            super::write_files(&args.results.join(case.protocol), &outcome)?;
        }
        verdicts.push(case.evaluate(&outcome.report, outcome.measured.succeeded));
    }
    let miss = |verdict: &Verdict| Some(format!("{}: {}", verdict.name, verdict.missed.as_ref()?));
    let misses: Vec<String> = verdicts.iter().filter_map(miss).collect();
    Ok(Summary {
        text: verdicts.iter().map(Verdict::to_text).collect(),
        json: json!({ "passed": misses.is_empty(), "checks": verdicts }),
        missed: (!misses.is_empty()).then(|| misses.join("; ")),
        undecided: None,
    })
}

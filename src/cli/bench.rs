//! `quorate bench`: puts load on a cluster or any RESP server, and reports the result.

use super::client;
use super::exit::{Exit, Failure};
use super::output::{Output, put};
use super::verify::{CheckResult, HistoryFile};
use quorate_bench::LoadError;
use quorate_bench::cli::{self, BenchArgs, LimitNodeArgs};
use quorate_bench::generator::Measured;
use quorate_bench::report::{AttackReport, Report};
use quorate_bench::run::Outcome;
use std::path::Path;

pub fn run(args: &BenchArgs, output: Output) -> Result<(), Failure> {
    quorate_runtime::io::process::share_memory();
    let outcome = load(args, output);
    if outcome.as_ref().is_err_and(|failure| failure.exit == Exit::Usage) {
        return outcome;
    }
    let cleaned = args.clean().map(|message| message.into_iter().for_each(|text| output.progress()(&text)));
    outcome.and(cleaned.map_err(Failure::from))
}

fn load(args: &BenchArgs, output: Output) -> Result<(), Failure> {
    if let Some(summary) = cli::run_mode(args, client::beside)? {
        output.print(|| summary.text, || summary.json);
        let missed = summary.missed.map(|why| Failure::new(Exit::CheckFailed, why));
        return most_severe(
            missed.into_iter().chain(summary.undecided.map(|why| Failure::new(Exit::Unknown, why))),
        );
    }
    match args.of_each_attack() {
        None => run_one(args, output),
        Some(each) => run_attacks(&each, output),
    }
}

/// Runs each attack on a new cluster. Text output prints each row as soon as it is known, because the whole
/// series takes long.
fn run_attacks(each: &[BenchArgs], output: Output) -> Result<(), Failure> {
    let (mut all, mut failures) = (Vec::new(), Vec::new());
    for args in each {
        match measure(args, None) {
            Ok((outcome, checked)) => {
                failures.extend(most_succeeded(&outcome.measured).err());
                failures.extend(checked.and_then(|checked| checked.outcome().err()));
                let Report { endured, verified, .. } = outcome.report;
                if let Some(endured) = endured {
                    let endured = AttackReport { verified, ..endured };
                    if output == Output::Text {
                        let header = if all.is_empty() { AttackReport::HEADER } else { "" };
                        put(&format!("{header}{}", endured.row()));
                    }
                    all.push(endured);
                }
            }
            // The remaining runs would fail too. The results so far are still printed.
            Err(failure) => {
                failures.push(failure);
                break;
            }
        }
    }
    if output == Output::Json {
        put(&serde_json::json!({ "endured": all }).to_string());
    }
    most_severe(failures)
}

fn run_one(args: &BenchArgs, output: Output) -> Result<(), Failure> {
    let results = (!args.no_results).then_some(args.results.as_path());
    let (outcome, checked) = measure(args, results)?;
    if let Some(dir) = results {
        cli::write_files(dir, &outcome)?;
    }
    output.print(|| outcome.to_text(), || outcome.to_json());
    results
        .into_iter()
        .for_each(|dir| output.progress()(&format!("the report is {}", dir.join("report.html").display())));
    let verdict = checked.and_then(|checked| checked.outcome().err());
    let missed =
        outcome.report.slo.and_then(|slo| Some(format!("{} was missed: {}", slo.objective, slo.missed?)));
    let missed = missed.map(|why| Failure::new(Exit::CheckFailed, why));
    most_severe(most_succeeded(&outcome.measured).err().into_iter().chain(verdict).chain(missed))
}

/// Runs one bench. With `--verify` it also checks the history, which is saved in `results`.
fn measure(args: &BenchArgs, results: Option<&Path>) -> Result<(Outcome, Option<CheckResult>), Failure> {
    if !args.verify {
        return Ok((cli::run(args, None, client::beside)?, None));
    }
    let mut history_file = HistoryFile::open(results)?;
    let mut outcome = cli::run(args, Some(&mut history_file), client::beside)?;
    let checked = history_file.check()?;
    outcome.report.verified = Some(checked.verified.clone());
    Ok((outcome, Some(checked)))
}

/// Fails if most commands failed, because such a run does not measure the server's performance.
fn most_succeeded(measured: &Measured) -> Result<(), Failure> {
    let failed = measured.errors + measured.indeterminate;
    if 0 < measured.ok && failed <= measured.succeeded {
        return Ok(());
    }
    let what = match measured.ok {
        0 => "no command succeeded".to_string(),
        _ => format!("most commands failed ({failed} of {})", failed + measured.succeeded),
    };
    let why = match measured.texts.iter().max_by_key(|(_, count)| **count) {
        Some((text, count)) if measured.unanswered < *count => format!("{count} times: {text}"),
        _ => format!("{} commands got no reply", measured.unanswered),
    };
    Err(Failure::new(Exit::ServerError, format!("{what}; {why}")))
}

/// Returns the most severe failure. A failed check ranks highest, and an undecided one lowest.
fn most_severe(failures: impl IntoIterator<Item = Failure>) -> Result<(), Failure> {
    let weight = |failure: &Failure| match failure.exit {
        Exit::CheckFailed => 0,
        Exit::Unknown => 2,
        _ => 1,
    };
    failures.into_iter().min_by_key(weight).map_or(Ok(()), Err)
}

/// Runs one process of the hardware baseline, which `bench --limit` starts.
pub fn run_limit_node(args: &LimitNodeArgs) -> Result<(), Failure> {
    Ok(cli::run_limit_node(args)?)
}

impl From<LoadError> for Failure {
    fn from(error: LoadError) -> Failure {
        let exit = Exit::ALL.iter().map(|(exit, _)| *exit).find(|exit| *exit as u8 == error.exit_code());
        Failure::new(exit.unwrap_or(Exit::Error), error.to_string())
    }
}

//! `quorate bench`: load a cluster or any server that speaks RESP, and say what came out.

use super::client;
use super::exit::{Exit, Failure};
use super::output::{Output, put};
use super::verify::{Book, CheckResult};
use quorate_bench::LoadError;
use quorate_bench::cli::{self, BenchArgs, LimitNodeArgs};
use quorate_bench::generator::Measured;
use quorate_bench::report::{AttackReport, Report};
use quorate_bench::run::Outcome;
use std::path::Path;

/// Runs the command.
pub fn run(args: &BenchArgs, output: Output) -> Result<(), Failure> {
    quorate_runtime::io::process::share_memory();
    let outcome = load(args, output);
    if outcome.as_ref().is_err_and(|failure| failure.exit == Exit::Usage) {
        return outcome;
    }
    let cleaned = args.clean().map(|said| said.into_iter().for_each(|text| output.progress()(&text)));
    outcome.and(cleaned.map_err(Failure::from))
}

fn load(args: &BenchArgs, output: Output) -> Result<(), Failure> {
    if let Some(summary) = cli::run_mode(args, client::beside)? {
        output.print(|| summary.text, || summary.json);
        return summary.missed.map_or(Ok(()), |why| Err(Failure::new(Exit::CheckFailed, why)));
    }
    match args.of_each_attack() {
        None => run_one(args, output),
        Some(each) => endure(&each, output),
    }
}

/// One cluster an attack. People see each row of their table as soon as it is known, for all of them take long.
fn endure(each: &[BenchArgs], output: Output) -> Result<(), Failure> {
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
            // The next ones would fail as well. What was found out before is told all the same.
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

/// One run, and with `--verify` what its history says, which goes to `results`.
fn measure(args: &BenchArgs, results: Option<&Path>) -> Result<(Outcome, Option<CheckResult>), Failure> {
    if !args.verify {
        return Ok((cli::run(args, None, client::beside)?, None));
    }
    let mut book = Book::open(results)?;
    let mut outcome = cli::run(args, Some(&mut book), client::beside)?;
    let checked = book.check()?;
    outcome.report.verified = Some(checked.verified.clone());
    Ok((outcome, Some(checked)))
}

/// A run in which most commands fail does not measure the server's performance.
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

/// A violation matters most, and an undecided check least.
fn most_severe(failures: impl IntoIterator<Item = Failure>) -> Result<(), Failure> {
    let weight = |failure: &Failure| match failure.exit {
        Exit::CheckFailed => 0,
        Exit::Unknown => 2,
        _ => 1,
    };
    failures.into_iter().min_by_key(weight).map_or(Ok(()), Err)
}

/// Runs one process of the bare machine, which `bench --limit` starts.
pub fn run_limit_node(args: &LimitNodeArgs) -> Result<(), Failure> {
    Ok(cli::run_limit_node(args)?)
}

impl From<LoadError> for Failure {
    fn from(error: LoadError) -> Failure {
        let exit = Exit::ALL.iter().map(|(exit, _)| *exit).find(|exit| *exit as u8 == error.exit_code());
        Failure::new(exit.unwrap_or(Exit::Error), error.to_string())
    }
}

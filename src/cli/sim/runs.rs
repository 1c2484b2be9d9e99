//! Runs the seeds of `quorate sim` in worker processes. A release build aborts at the first panic, so a run
//! that violates a property prints the violation and ends its worker. The parent then starts another.
//!
//! A worker reads one `sim` command line per line of standard input, in the form that a finding prints, and
//! answers each with one line of JSON.

use super::SimArgs;
use crate::exit::{Exit, Failure};
use crate::output::put;
use clap::Parser;
use quorate_core::base::{NodeSet, lock};
use quorate_sim as sim;
use quorate_sim::{Coverage, Options, Outcome, Reached, Violation, violation};
use serde_json::{Value, json};
use std::io::{self, BufRead, BufReader, Write};
use std::path::PathBuf;
use std::process::{Child, ChildStdin, ChildStdout, Command, Stdio};
use std::sync::Mutex;
use std::time::Duration;

/// The property reported for a worker that ended without an answer, for example because it was killed or ran
/// out of memory.
const WORKER_DIED: &str = "process";

/// A command line without the program's name.
#[derive(Parser)]
struct Line {
    #[command(flatten)]
    args: SimArgs,
}

/// The worker's main loop: runs each command line until standard input ends.
pub fn work() -> Result<(), Failure> {
    violation::set_abort_hook(Box::new(|violation| {
        put(&written(&Err(violation.clone())).to_string());
        std::process::exit(0);
    }));
    for line in io::stdin().lock().lines() {
        let line = line.map_err(|error| Failure::new(Exit::Io, format!("standard input: {error}")))?;
        let words = line.split_whitespace().skip_while(|word| *word != "sim");
        let Line { args } = Line::try_parse_from(words).map_err(|error| Failure::usage(error.to_string()))?;
        put(&written(&sim::run(args.range().start, &args.options())).to_string());
    }
    Ok(())
}

/// A pool of worker processes, with one for each calling thread.
pub struct Runs {
    program: PathBuf,
    idle: Mutex<Vec<Runner>>,
}

struct Runner {
    child: Child,
    /// Closed before waiting for the child, which exits at the end of its input.
    ask: Option<ChildStdin>,
    answers: BufReader<ChildStdout>,
}

impl Runs {
    /// Creates an empty pool. Workers start on demand.
    pub fn new() -> Result<Runs, Failure> {
        let program = std::env::current_exe().map_err(|error| {
            Failure::new(Exit::Io, format!("cannot find the path of this executable: {error}"))
        })?;
        Ok(Runs { program, idle: Mutex::default() })
    }

    /// Runs one seed in a worker process.
    pub fn run(&self, seed: u64, options: &Options) -> Result<Outcome, Violation> {
        let ended = |why: String| Violation { property: WORKER_DIED.into(), message: why, events: 0 };
        let idle = lock(&self.idle).pop();
        let mut runner = match idle {
            Some(runner) => runner,
            None => Runner::start(&self.program)
                .map_err(|error| ended(format!("cannot start a worker process: {error}")))?,
        };
        match runner.ask(&options.command(seed)) {
            Ok(result) => {
                if result.is_ok() {
                    lock(&self.idle).push(runner);
                }
                result
            }
            Err(error) => Err(ended(format!("{error}; {}", runner.end()))),
        }
    }
}

impl Runner {
    fn start(program: &PathBuf) -> io::Result<Runner> {
        let mut child =
            Command::new(program).arg("sim-worker").stdin(Stdio::piped()).stdout(Stdio::piped()).spawn()?;
        let answers = child.stdout.take().map(BufReader::new).ok_or(io::ErrorKind::BrokenPipe)?;
        Ok(Runner { ask: child.stdin.take(), child, answers })
    }

    fn ask(&mut self, command: &str) -> io::Result<Result<Outcome, Violation>> {
        let Some(ask) = &mut self.ask else { return Err(io::ErrorKind::BrokenPipe.into()) };
        ask.write_all(format!("{command}\n").as_bytes())?;
        let mut line = String::new();
        self.answers.read_line(&mut line)?;
        let value = serde_json::from_str(&line).ok();
        value.as_ref().and_then(read).ok_or_else(|| {
            io::Error::new(
                io::ErrorKind::UnexpectedEof,
                format!("a worker process answered {command:?} with {line:?}"),
            )
        })
    }

    /// Closes the child's input, waits for it to exit, and returns its exit status as text.
    fn end(&mut self) -> String {
        drop(self.ask.take());
        self.child.wait().map_or_else(|error| error.to_string(), |status| status.to_string())
    }
}

impl Drop for Runner {
    fn drop(&mut self) {
        self.end();
    }
}

/// Encodes a run's result as a worker's JSON answer. `read` decodes it.
fn written(result: &Result<Outcome, Violation>) -> Value {
    match result {
        Ok(outcome) => {
            let reached: Vec<u64> = Reached::ALL.iter().map(|what| outcome.coverage.count(*what)).collect();
            json!({
                "transcript": outcome.transcript, "events": outcome.events,
                "simulated_ns": outcome.simulated.as_nanos() as u64, "committed": outcome.committed,
                "acknowledged": outcome.acknowledged, "served": outcome.served.0, "reads": outcome.reads,
                "accused": outcome.accused.0, "convicted": outcome.proven_faulty.0, "term": outcome.term,
                "lives": outcome.starts, "reached": reached,
            })
        }
        Err(violation) => json!({
            "property": violation.property, "message": violation.message, "events": violation.events,
        }),
    }
}

fn read(value: &Value) -> Option<Result<Outcome, Violation>> {
    let number = |name: &str| value[name].as_u64();
    let text = |name: &str| value[name].as_str().map(str::to_owned);
    let events = number("events")?;
    if let Some(property) = text("property") {
        return Some(Err(Violation { property, message: text("message")?, events }));
    }
    let counts = value["reached"].as_array()?.iter().map(Value::as_u64).collect::<Option<Vec<u64>>>()?;
    Some(Ok(Outcome {
        transcript: number("transcript")?,
        events,
        simulated: Duration::from_nanos(number("simulated_ns")?),
        committed: number("committed")?,
        acknowledged: number("acknowledged")?,
        served: NodeSet(number("served")?),
        reads: number("reads")?,
        accused: NodeSet(number("accused")?),
        proven_faulty: NodeSet(number("convicted")?),
        term: number("term")?,
        starts: number("lives")?,
        coverage: Coverage::of(&counts)?,
    }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_outcome_survives_a_round_trip() {
        let outcome = sim::run(7, &Options::of(2_000));
        assert!(outcome.is_ok());
        let violation =
            Err(Violation { property: "one-vote".into(), message: "two\n\"votes\"".into(), events: 9 });
        for result in [outcome, violation] {
            let line = written(&result).to_string();
            assert!(!line.contains('\n'));
            let back = serde_json::from_str(&line).ok().as_ref().and_then(read).unwrap();
            assert_eq!(format!("{back:?}"), format!("{result:?}"));
        }
    }
}

//! `quorate check`: checks whether a recorded history is linearizable.

use super::exit::{Exit, Failure};
use super::output::{Output, columns, progress_bar};
use clap::{Args, Subcommand};
use indicatif::ProgressBar;
use quorate_runtime::config::units;
use quorate_sim::history::{
    self, Counterexample, Format, FormatError, History, Limits, Model, Report, Verdict, formats, timeline,
};
use serde_json::{Value, json};
use std::fs::File;
use std::io::{BufReader, Read};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

/// The subcommands of `quorate check`.
#[derive(Subcommand, Debug)]
pub enum CheckCommand {
    /// Check whether a recorded history is linearizable (exit 0: yes, 7: no, 8: undecided)
    History(HistoryArgs),
}

/// A history and how to check it.
#[derive(Args, Debug)]
pub struct HistoryArgs {
    /// The history file
    file: PathBuf,
    /// File format [default: detected from the first lines]
    #[arg(long, value_enum)]
    format: Option<Format>,
    /// Model to check against [default: the one the file names, or the simplest that supports its operations]
    #[arg(long, value_enum)]
    model: Option<Model>,
    /// Give up after this long: seconds, or a duration like 5m (exit 8)
    #[arg(long, default_value_t = 60, value_parser = parse_timeout, value_name = "TIME")]
    timeout: u64,
    /// Memory for the search: MiB, or a size like 2GiB; less memory makes it slower
    #[arg(long, default_value_t = 1024, value_parser = parse_memory, value_name = "SIZE")]
    memory: u64,
    /// Refuse larger files; a history takes several times its size in memory
    #[arg(long, default_value = "2GiB", value_parser = units::size, value_name = "SIZE")]
    max_size: u64,
    /// Check the remaining keys after a violation is found
    #[arg(long)]
    all_keys: bool,
    /// Write the counterexample as an HTML timeline
    #[arg(long, value_name = "FILE")]
    html: Option<PathBuf>,
}

/// The maximum number of characters shown of an operation.
const SHOWN_MAX: usize = 200;

/// Parses a timeout between 1 s and 7 days, and returns it in seconds.
fn parse_timeout(text: &str) -> Result<u64, String> {
    let seconds = units::seconds(text).map_err(|why| why.to_string())?;
    (1..=7 * 86_400).contains(&seconds).then_some(seconds).ok_or_else(|| "it must be from 1s to 7d".into())
}

/// Parses a memory size into MiB, which is also the unit of a bare number.
fn parse_memory(text: &str) -> Result<u64, String> {
    let mib = units::integer(text).or_else(|_| units::size(text).map(|bytes| bytes >> 20));
    let mib = mib.map_err(|why| why.to_string())?;
    (16..=1 << 20).contains(&mib).then_some(mib).ok_or_else(|| "it must be from 16MiB to 1TiB".into())
}

pub fn run(command: &CheckCommand, output: Output) -> Result<(), Failure> {
    match command {
        CheckCommand::History(args) => check_history(args, output),
    }
}

fn check_history(args: &HistoryArgs, output: Output) -> Result<(), Failure> {
    let started = Instant::now();
    let (history, format) = read_at_most(&args.file, args.format, args.max_size)?;
    let within = Duration::from_secs(args.timeout);
    let mut watch = Watch::new(within, args.memory, history.operations.len(), started);
    let report = history::verdict::check_keys(&history, args.model, &mut watch, args.all_keys).map_err(
        |why_invalid| Failure::new(Exit::Error, format!("{}: {why_invalid}", args.file.display())),
    )?;
    watch.finish();
    if let (Some(path), Verdict::NotLinearizable) = (&args.html, report.verdict) {
        let page = timeline::page(&args.file.display().to_string(), &history, &report);
        std::fs::write(path, page).map_err(|error| Failure::io(path, "write the page", &error))?;
    }
    let seconds = started.elapsed().as_secs_f64();
    output.print(
        || to_text(&history, format, &report, seconds),
        || to_json(&args.file, &history, format, &report, seconds),
    );
    let file = args.file.display();
    match report.verdict {
        Verdict::Linearizable => Ok(()),
        Verdict::NotLinearizable => {
            Err(Failure::new(Exit::CheckFailed, format!("{file}: the history is not linearizable")))
        }
        Verdict::Undecided => {
            let cure = "raise --timeout or --memory, or record fewer clients per key";
            let count = report.undecided.len();
            let keys = if count == 1 { "1 key is".into() } else { format!("{count} keys are") };
            Err(Failure::new(
                Exit::Unknown,
                format!("{file}: {keys} undecided after {} s; {cure}", args.timeout),
            ))
        }
    }
}

/// Reads a history from a file of limited size. Without `format`, it guesses one.
pub(super) fn read_at_most(
    path: &Path,
    format: Option<Format>,
    bytes_max: u64,
) -> Result<(History, Format), Failure> {
    let too_large = || {
        let (path, limit) = (path.display(), units::show_size(bytes_max));
        let cure = "split it by key, or raise --max-size if there is enough memory";
        Failure::new(Exit::Error, format!("{path}: the history is larger than {limit}; {cure}"))
    };
    let file = File::open(path).map_err(|error| Failure::io(path, "open it", &error))?;
    let bytes = file.metadata().map_or(0, |meta| meta.len());
    if bytes_max < bytes {
        return Err(too_large());
    }
    // A pipe has no size, and a file may still grow.
    let mut file = file.take(bytes_max.saturating_add(1));
    let bar = progress_bar(bytes, "reading {wide_bar} {bytes}/{total_bytes}");
    let read = formats::read(BufReader::with_capacity(1 << 20, &mut file), format, &mut |done| {
        bar.set_position(done);
    });
    bar.finish_and_clear();
    if file.limit() == 0 {
        return Err(too_large());
    }
    read.map_err(|error| match error {
        FormatError::Read(error) => Failure::io(path, "read it", &error),
        other => Failure::new(Exit::Error, format!("{}: {other}", path.display())),
    })
}

/// The time and memory limits of a check, and its progress bar.
pub struct Watch {
    until: Instant,
    memory: usize,
    bar: ProgressBar,
    steps: u64,
}

impl Watch {
    /// Creates limits that expire `within` after `started`, and allow the search `megabytes` of memory.
    pub fn new(within: Duration, megabytes: u64, operations: usize, started: Instant) -> Watch {
        let template = "checking {wide_bar} {pos}/{len} operations  {msg}";
        Watch {
            until: started + within,
            memory: usize::try_from(megabytes << 20).unwrap_or(usize::MAX),
            bar: progress_bar(operations as u64, template),
            steps: 0,
        }
    }

    /// Removes the progress bar.
    pub fn finish(self) {
        self.bar.finish_and_clear();
    }
}

impl Limits for Watch {
    fn go_on(&mut self, steps: u64, passed: f64) -> bool {
        self.steps += steps;
        if !self.bar.is_hidden() {
            self.bar.set_message(format!("{} steps, this key {:.0} %", self.steps, passed * 100.0));
        }
        Instant::now() < self.until
    }
    fn memory(&self) -> usize {
        self.memory
    }
    fn key_checked(&mut self, operations: usize) {
        self.bar.inc(operations as u64);
    }
}

fn to_text(history: &History, format: Format, report: &Report, seconds: f64) -> String {
    let (operations, keys) = (history.operations.len(), history.keys.len());
    let mut text = format!(
        "{}: {operations} operations on {keys} keys ({} with unknown outcome, {} refused), format {}, model {}, {} steps, {seconds:.2} s\n",
        report.verdict.name(),
        history.unknown(),
        history.refused,
        format.name(),
        report.model.name(),
        report.steps,
    );
    text += &counterexamples_text(history, report);
    text
}

/// Formats the first few counterexamples as text.
pub fn counterexamples_text(history: &History, report: &Report) -> String {
    let mut text: String =
        report.offences.iter().map(|offence| counterexample_text(history, offence)).collect();
    if report.failed.len() > report.offences.len() {
        text += &format!("and {} more keys\n", report.failed.len() - report.offences.len());
    }
    if !report.failed.is_empty() && !report.undecided.is_empty() {
        let count = report.undecided.len();
        text +=
            &format!("keys not checked: {count} (`check history --all-keys` continues after a violation)\n");
    }
    text
}

fn counterexample_text(history: &History, offence: &Counterexample) -> String {
    let key = &history.keys[offence.key as usize];
    let mut text = format!("\nkey {key:?}, initial value {}:\n", offence.before.join(" or "));
    let row = |place: &u32| {
        let operation = &history.operations[*place as usize];
        let end = operation.end.map_or("never".into(), |end| end.to_string());
        vec![
            format!("  line {}", operation.line),
            format!("client {}", operation.client),
            format!("{} .. {end}", operation.start),
            timeline::cut(&operation.to_string(), SHOWN_MAX),
        ]
    };
    text += &columns(&offence.core.iter().map(row).collect::<Vec<_>>());
    text += "  no order of these operations explains their results";
    if !offence.freed.is_empty() {
        let count = offence.freed.len();
        text += &format!(", even if {count} other writes took effect at any time or never");
    }
    text += if offence.minimal { "\n" } else { " (a smaller counterexample may exist)\n" };
    text
}

fn to_json(file: &Path, history: &History, format: Format, report: &Report, seconds: f64) -> Value {
    let name = |key: &u32| &history.keys[*key as usize];
    let operation = |place: &u32| {
        let o = &history.operations[*place as usize];
        json!({"line": o.line, "client": o.client, "operation": timeline::cut(&o.to_string(), SHOWN_MAX), "start": o.start, "end": o.end})
    };
    let offence = |offence: &Counterexample| {
        json!({
            "key": name(&offence.key), "before": offence.before, "minimal": offence.minimal, "freed": offence.freed.len(),
            "operations": offence.core.iter().map(operation).collect::<Vec<_>>(),
        })
    };
    let linearizable = match report.verdict {
        Verdict::Linearizable => Some(true),
        Verdict::NotLinearizable => Some(false),
        Verdict::Undecided => None,
    };
    json!({
        "file": file.display().to_string(), "verdict": report.verdict.name(), "linearizable": linearizable,
        "format": format.name(), "model": report.model.name(), "operations": history.operations.len(),
        "unknown": history.unknown(), "refused": history.refused, "keys": history.keys.len(),
        "steps": report.steps, "seconds": seconds,
        "failed": report.failed.iter().map(name).collect::<Vec<_>>(),
        "undecided": report.undecided.iter().map(name).collect::<Vec<_>>(),
        "offending": report.offences.iter().map(offence).collect::<Vec<_>>(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn limits_take_units_and_bare_numbers_keep_their_meaning() {
        assert_eq!(["300", "5m"].map(parse_timeout), [Ok(300), Ok(300)]);
        assert_eq!(["2048", "2Gi"].map(parse_memory), [Ok(2048), Ok(2048)]);
        assert!(parse_timeout("0").is_err() && parse_memory("1MiB").is_err());
    }
}

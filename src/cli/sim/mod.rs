//! `quorate sim`: runs many seeds through the simulator on all cores (a *sweep*), traces a single seed, or
//! minimises a failing run.
//!
//! A *finding* is a seed whose run violates a property. A *canary* is a deliberate bug that can be switched
//! on, to check that the simulator detects it.

pub(crate) mod runs;

use super::exit::{Exit, Failure};
use super::output::{Output, columns, progress_bar, put};
use clap::Args;
use indicatif::ProgressBar;
use quorate_core::base::canary::Canary;
use quorate_runtime::config::units;
use quorate_sim as sim;
use quorate_sim::sweep::{self, Finding, Run, Sweep, Tally};
use quorate_sim::{Fault, Faults, Options, ProtocolName, Reached, SimLevel, Violation, shrink, violation};
use runs::Runs;
use serde_json::{Value, json};
use std::ops::Range;
use std::time::{Duration, Instant};

/// No further runs start after this many findings.
const FINDINGS_MAX: usize = 10;

/// A sweep of this many seeds should reach every situation that coverage tracks.
const FULL_COVERAGE_SEEDS: u64 = 100;

/// The arguments of `quorate sim`.
#[derive(Args, Debug)]
pub struct SimArgs {
    /// Consensus protocol to simulate
    #[arg(long, value_enum, default_value_t)]
    protocol: ProtocolName,
    /// How much of each node runs real code
    #[arg(long, value_enum, default_value_t)]
    level: SimLevel,
    /// Run the seeds from A up to but not including B
    #[arg(long, value_name = "A..B", value_parser = seeds, default_value = "0..100")]
    seeds: Range<u64>,
    /// Run a single seed
    #[arg(long, conflicts_with = "seeds")]
    seed: Option<u64>,
    /// Number of events to run under faults before the cluster is healed
    #[arg(long, default_value_t = 20_000)]
    events: u64,
    /// Faults to inject: all, none, or a comma-separated list of names
    #[arg(long, value_name = "LIST", value_parser = |text: &str| Faults::parse(&text.to_ascii_lowercase()), default_value = "all")]
    faults: Faults,
    /// Number of nodes [default: chosen by the seed]
    #[arg(long, value_parser = clap::value_parser!(u64).range(1..=Options::NODES_MAX as u64))]
    nodes: Option<u64>,
    /// Run Twins scenarios (PBFT only): each faulty replica runs as two copies with one identity, under changing network splits. Seeds
    /// select the scenarios
    #[arg(long)]
    twins: bool,
    /// Run several classes of mixed protocols on several shards, and create and drop classes under faults. --protocol then applies to
    /// group 1
    #[arg(long, conflicts_with = "twins")]
    groups: bool,
    /// Switch those classes between all protocols under faults. Needs --level 2
    #[arg(long, requires = "groups")]
    switch: bool,
    /// Add, promote and remove the members of a Raft or Paxos group under faults
    #[arg(long, conflicts_with = "twins")]
    members: bool,
    /// Run whole nodes with classes of all seven kinds, while an operator changes members, protocols and keys, drains and loses nodes,
    /// and takes backups. The seed also chooses the protocol of group 1, unless --protocol names another than raft
    #[arg(long, conflicts_with_all = ["twins", "level", "groups", "members"])]
    operations: bool,
    /// Number of seeds to run in parallel [default: one per core]
    #[arg(long, value_parser = clap::value_parser!(u64).range(1..=1024))]
    jobs: Option<u64>,
    /// Start no more seeds after this long (seconds, or a duration like 5m), and report those that ran
    #[arg(long, value_name = "TIME", value_parser = units::seconds)]
    time: Option<u64>,
    /// Minimise the first failing run to fewer events, faults and nodes
    #[arg(long)]
    shrink: bool,
    /// Print a line for each input and effect
    #[arg(long, requires = "seed")]
    trace: bool,
    /// Enable a deliberate bug that the simulator should detect (needs the cargo feature `canaries`)
    #[arg(long, value_name = "NAME", value_parser = canary)]
    canary: Option<Canary>,
    /// List the bugs that --canary can enable
    #[arg(long)]
    list_canaries: bool,
}

fn seeds(text: &str) -> Result<Range<u64>, String> {
    let number = |text: &str| text.parse::<u64>().map_err(|error| format!("{text:?}: {error}"));
    let (first, end) = text.split_once("..").ok_or("write seeds as A..B, like 0..100")?;
    let range = number(first)?..number(end)?;
    if range.is_empty() { Err(format!("the range {text} is empty")) } else { Ok(range) }
}

pub(super) fn canary(name: &str) -> Result<Canary, String> {
    Canary::named(&name.to_ascii_lowercase()).ok_or_else(|| {
        format!("there is no canary {name:?}; `quorate sim --list-canaries` prints their names")
    })
}

impl SimArgs {
    /// Returns the options of each run.
    pub fn options(&self) -> Options {
        let options = Options {
            protocol: self.protocol,
            level: self.level,
            events: self.events,
            faults: self.faults,
            nodes: self.nodes.map(|nodes| nodes as usize),
            twins: self.twins,
            groups: self.groups,
            switches: self.switch,
            members: self.members,
            canary: self.canary,
        };
        if self.operations { options.with_operations() } else { options }
    }
    /// Returns the seeds to run: the single seed if one was given, otherwise the range.
    pub fn range(&self) -> Range<u64> {
        self.seed.map_or(self.seeds.clone(), |seed| seed..seed + 1)
    }
}

pub(crate) fn run(args: &SimArgs, output: Output) -> Result<(), Failure> {
    if args.list_canaries {
        list(output);
        return Ok(());
    }
    may_run(args.canary, cfg!(feature = "canaries"))?;
    if args.twins && (args.protocol != ProtocolName::Pbft || args.level != SimLevel::One || args.trace) {
        let why = "--twins needs --protocol pbft and --level 1, and cannot be combined with --trace";
        return Err(Failure::usage(why));
    }
    if args.members
        && (!args.protocol.capabilities().has_learners() || (args.groups && args.level != SimLevel::One))
    {
        let why = "--members needs --protocol raft, paxos or multi-paxos, and with --groups also --level 1; the other protocols change members without it, and --operations changes those of every class";
        return Err(Failure::usage(why));
    }
    if args.switch && args.level == SimLevel::One {
        return Err(Failure::usage("--switch needs --level 2, which runs whole nodes"));
    }
    check_faults(args)?;
    if args.trace { trace(args, output) } else { sweep(args, output) }
}

/// Refuses a named fault that cannot occur at this simulation level, because the run would look clean.
fn check_faults(args: &SimArgs) -> Result<(), Failure> {
    let (is_named, level) = (args.faults != Faults::ALL, args.options().level);
    let unsupported = args.faults.iter().find(|fault| is_named && !fault.happens_at(level));
    unsupported.map_or(Ok(()), |fault| {
        let (name, known) = (fault.name(), Fault::ALL.iter().filter(|f| f.happens_at(level)));
        let known = known.map(|fault| fault.name()).collect::<Vec<_>>().join(", ");
        let message = format!("--faults: {name} is not available at this level; choose from {known}");
        Err(Failure::usage(message))
    })
}

/// Refuses a canary, which is a deliberate bug, in a build without canaries.
pub(super) fn may_run(canary: Option<Canary>, has_canaries: bool) -> Result<(), Failure> {
    match canary {
        Some(bug) if !has_canaries => {
            let cure = "build with `--features canaries` to run one";
            Err(Failure::usage(format!("{}: this build has no canaries; {cure}", bug.name())))
        }
        _ => Ok(()),
    }
}

fn list(output: Output) {
    output.print(
        || {
            let row = |bug: &Canary| {
                vec![bug.name().to_owned(), bug.description().to_owned(), bug.source().to_owned()]
            };
            columns(&Canary::ALL.iter().map(row).collect::<Vec<_>>())
        },
        || {
            let entry = |bug: &Canary| {
                json!({"name": bug.name(), "description": bug.description(), "source": bug.source()})
            };
            Value::Array(Canary::ALL.iter().map(entry).collect())
        },
    );
}

fn trace(args: &SimArgs, output: Output) -> Result<(), Failure> {
    let (seed, options) = (args.range().start, args.options());
    let violated = move |violation: &Violation| {
        put(&format!("violation of {violation}"));
        Failure::new(Exit::CheckFailed, format!("seed {seed}: {} does not hold", violation.property))
    };
    violation::set_abort_hook(Box::new(move |violation| {
        let failure = violated(violation);
        crate::output::report(output, &failure);
        std::process::exit(failure.exit as i32);
    }));
    let outcome = sim::run_traced(seed, &options, put).map_err(|violation| violated(&violation))?;
    put(&format!("all held: {} events, transcript {:016x}", outcome.events, outcome.transcript));
    Ok(())
}

fn sweep(args: &SimArgs, output: Output) -> Result<(), Failure> {
    let (seeds, options) = (args.range(), args.options());
    let runs = Runs::new()?;
    let run: Run<'_> = &|seed, options| runs.run(seed, options);
    let started = Instant::now();
    let bar = bar(seeds.end - seeds.start);
    let done = |tally: &Tally| {
        bar.set_position(tally.seeds);
        bar.set_message(format!("{} events, {} violations", tally.events, tally.findings.len()));
        if let Some(finding) = tally.findings.last().filter(|last| last.seed == tally.newest) {
            bar.suspend(|| eprintln!("{}", line(finding)));
        }
    };
    let time = args.time.map(Duration::from_secs);
    let goes_on = || time.is_none_or(|time| started.elapsed() < time);
    let cores = std::thread::available_parallelism().map_or(1, usize::from);
    let jobs = args.jobs.map_or(cores, |jobs| jobs as usize);
    let findings_max = FINDINGS_MAX;
    let tally =
        sweep::sweep(&Sweep { seeds, options, run, jobs, findings_max, goes_on: &goes_on, done: &done });
    bar.finish_and_clear();
    let seconds = started.elapsed().as_secs_f64();
    let smallest = if args.shrink { tally.findings.first().map(|first| minimise(first, run)) } else { None };
    output.print(
        || to_text(&tally, &options, jobs, seconds, smallest.as_ref()),
        || to_json(&tally, &options, jobs, seconds, smallest.as_ref()),
    );
    match tally.findings.len() {
        0 => Ok(()),
        count => Err(Failure::new(
            Exit::CheckFailed,
            format!("{count} of {} seeds violate a property", tally.seeds),
        )),
    }
}

/// Minimises a finding, which takes a few hundred runs.
fn minimise(finding: &Finding, run: Run<'_>) -> Finding {
    let bar = bar(shrink::TRIES_MAX as u64);
    let smallest = shrink::shrink(finding, run, |best| {
        bar.inc(1);
        bar.set_message(format!("{} events", best.options.events));
    });
    bar.finish_and_clear();
    smallest
}

pub(super) fn bar(length: u64) -> ProgressBar {
    progress_bar(length, "{wide_bar} {pos}/{len}  {msg}  {elapsed}")
}

/// Formats a finding: the violated property, and the command that reproduces it.
fn line(finding: &Finding) -> String {
    let Finding { seed, violation, .. } = finding;
    let first = violation.message.lines().next().unwrap_or_default();
    format!(
        "seed {seed}: {} after {} events: {first}\n  {}",
        violation.property,
        violation.events,
        finding.command()
    )
}

fn to_text(
    tally: &Tally,
    options: &Options,
    jobs: usize,
    seconds: f64,
    smallest: Option<&Finding>,
) -> String {
    let Tally { seeds, events, simulated, findings, .. } = tally;
    let rate = *events as f64 / seconds;
    let hours = simulated.as_secs_f64() / 3600.0;
    let mut text = format!(
        "{seeds} seeds of {} events plus recovery: {events} events in {seconds:.1} s on {jobs} threads, {rate:.0} events/s, \
         {hours:.2} simulated hours; {} violations\n",
        options.events,
        findings.len()
    );
    for finding in findings {
        text += &format!("{}\n", line(finding));
    }
    if let Some(smallest) = smallest {
        text += &format!("smallest:\n{}\n", line(smallest));
    }
    // A small sweep need not reach every situation.
    if *seeds < FULL_COVERAGE_SEEDS || options.twins {
        return text;
    }
    let missing = tally.coverage.missing_with(options);
    let missing: Vec<&str> = missing.into_iter().map(|reached| reached.name()).collect();
    if !missing.is_empty() {
        text += &format!("never reached: {}\n", missing.join(", "));
    }
    text
}

fn to_json(tally: &Tally, options: &Options, jobs: usize, seconds: f64, smallest: Option<&Finding>) -> Value {
    let failure = |finding: &Finding| {
        let Finding { seed, violation, .. } = finding;
        json!({
            "seed": seed, "property": violation.property, "command": finding.command(),
            "events": violation.events, "message": violation.message,
        })
    };
    let reached = |what: Reached| (what.name().to_owned(), json!(tally.coverage.count(what)));
    json!({
        "protocol": options.protocol.name(), "twins": options.twins, "level": options.level.name(), "faults": options.faults.to_string(),
        "groups": options.groups, "members": options.members, "operations": options.has_operations(),
        "seeds": tally.seeds, "events": tally.events, "events_per_s": tally.events as f64 / seconds,
        "simulated_s": tally.simulated.as_secs_f64(), "seconds": seconds, "jobs": jobs,
        "violations": tally.findings.len(), "failures": tally.findings.iter().map(failure).collect::<Vec<_>>(),
        "smallest": smallest.map(failure),
        "reached": Reached::with(options).map(reached).collect::<serde_json::Map<_, _>>(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::Parser;

    #[derive(Parser)]
    struct Line {
        #[command(flatten)]
        args: SimArgs,
    }

    fn parse(line: &str) -> SimArgs {
        Line::try_parse_from(line.split_whitespace().skip(1))
            .unwrap_or_else(|error| panic!("{line}: {error}"))
            .args
    }

    #[test]
    fn a_finding_s_command_repeats_its_run() {
        let faults = Faults::parse("drop,crash").unwrap();
        let canary = Canary::ALL.first().copied();
        for options in [
            Options::of(300),
            Options { faults, nodes: Some(4), ..Options::of(5) },
            Options { groups: true, level: SimLevel::Two, ..Options::of(300) },
            Options { members: true, ..Options::of(300) },
            Options::of(300).with_operations(),
            Options { canary, ..Options::of(20_000) },
            Options { protocol: ProtocolName::Pbft, twins: true, ..Options::of(20_000) },
        ] {
            let args = parse(&options.command(42));
            assert_eq!((args.range(), args.options()), (42..43, options));
        }
    }

    #[test]
    fn a_build_without_canaries_lists_them_and_refuses_to_run_one() {
        let bug = Canary::ALL.first().copied();
        let refused = may_run(bug, false).unwrap_err();
        assert_eq!(refused.exit, Exit::Usage);
        assert!(may_run(bug, true).is_ok() && may_run(None, false).is_ok());
        assert!(parse("quorate sim --list-canaries").list_canaries);
    }

    #[test]
    fn seeds_are_a_non_empty_range() {
        assert_eq!(seeds("3..9"), Ok(3..9));
        assert!(seeds("3").is_err() && seeds("9..3").is_err() && seeds("a..3").is_err());
    }
}

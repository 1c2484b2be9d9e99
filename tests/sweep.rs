//! Runs the simulator with many seeds, and checks that no run violates a property. `SimLevel::One` simulates
//! the replicas of a protocol, and `SimLevel::Two` whole nodes. *Coverage* counts how often the runs reached
//! each situation of interest (`Reached`).
//!
//! `QUORATE_SEED` sets the first seed (`scripts/check` derives it from the commit), `QUORATE_SEEDS` the
//! number of seeds, and `QUORATE_EVENTS` the length of each run. Every failure prints the command that
//! reproduces it.
//!
//! - `seeds.txt`: every seed that ever found a bug, with the cause
//! - `transcripts.txt`: the recorded hashes of the events of some runs. `QUORATE_REWRITE=1` records them
//!   again, which is right only after an intended change of a protocol or the simulator.

use crate::{first_seed, setting};
use clap::Parser;
use quorate_cli::sim::SimArgs;
use quorate_sim::sweep::{Finding, Sweep, Tally, sweep};
#[cfg(feature = "canaries")]
use quorate_sim::violation;
use quorate_sim::{Coverage, Options, ProtocolName, Reached, SimLevel};
use std::path::{Path, PathBuf};

fn file(name: &str) -> (PathBuf, String) {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests").join(name);
    let text = std::fs::read_to_string(&path).unwrap_or_else(|e| panic!("{}: {e}", path.display()));
    (path, text)
}

fn describe(findings: &[Finding]) -> String {
    findings.iter().map(|f| format!("\n{}\n  {}", f.violation, f.command())).collect()
}

fn missing(coverage: &Coverage) -> Vec<&'static str> {
    coverage.missing(SimLevel::One, ProtocolName::Raft).into_iter().map(Reached::name).collect()
}

#[test]
fn no_property_is_violated_under_random_faults() {
    let first = first_seed();
    let (count, events) = (setting("QUORATE_SEEDS", 400), setting("QUORATE_EVENTS", 20_000));
    let begun = std::time::Instant::now();
    let (goes_on, done) = (|| true, |_: &Tally| ());
    let tally = sweep(&Sweep {
        seeds: first..first.saturating_add(count),
        options: Options::of(events),
        run: &quorate_sim::run,
        jobs: 2,
        findings_max: 10,
        goes_on: &goes_on,
        done: &done,
    });
    println!("{count} seeds from {first}: {} events in {:?}", tally.events, begun.elapsed());
    assert!(tally.findings.is_empty(), "{}", describe(&tally.findings));
    // The sweep must also cover the situations that it is meant to test.
    if 100 <= count && 10_000 <= events {
        let missing = missing(&tally.coverage);
        assert!(missing.is_empty(), "the sweep no longer reaches {missing:?}");
    }
}

#[test]
fn no_property_is_violated_with_several_groups() {
    let first = first_seed();
    let (goes_on, done) = (|| true, |_: &Tally| ());
    let mut coverage = Coverage::default();
    for (level, protocol, count) in [
        (SimLevel::One, ProtocolName::Raft, 30),
        (SimLevel::One, ProtocolName::Pbft, 15),
        (SimLevel::Two, ProtocolName::Raft, 3),
    ] {
        let tally = sweep(&Sweep {
            seeds: first..first.saturating_add(count),
            options: Options { level, protocol, groups: true, ..Options::of(6_000) },
            run: &quorate_sim::run,
            jobs: 2,
            findings_max: 10,
            goes_on: &goes_on,
            done: &done,
        });
        assert!(tally.findings.is_empty(), "{}", describe(&tally.findings));
        coverage.add(&tally.coverage);
    }
    // The rarer situations need more seeds than this; `quorate sim --groups` reports them.
    use Reached::{BesideStalled, GroupCreated, GroupDropped, IdleFailover, NoGroup};
    for what in [GroupCreated, GroupDropped, NoGroup, BesideStalled, IdleFailover] {
        assert!(0 < coverage.count(what), "the sweep no longer reaches {:?}", what.name());
    }
}

/// Simulates whole nodes with several groups, whose members, protocols and keys all change.
#[test]
fn no_property_is_violated_by_operations() {
    let run = |seeds| {
        let tally = sweep(&Sweep {
            seeds,
            options: Options::of(30_000).with_operations(),
            run: &quorate_sim::run,
            jobs: 2,
            findings_max: 10,
            goes_on: &|| true,
            done: &|_| (),
        });
        assert!(tally.findings.is_empty(), "{}", describe(&tally.findings));
        tally
    };
    let first = first_seed();
    run(first..first.saturating_add(setting("QUORATE_OPERATIONS_SEEDS", 10)));
    // Ten random seeds can all leave the members unchanged, so coverage is measured on fixed ones.
    let tally = run(1..11);
    for what in [Reached::Reconfigured, Reached::ChangeRefused] {
        assert!(0 < tally.coverage.count(what), "the sweep no longer reaches {:?}", what.name());
    }
}

#[test]
fn no_property_is_violated_while_members_change() {
    let first = first_seed();
    let (goes_on, done) = (|| true, |_: &Tally| ());
    let (options, mut coverage) = (Options { members: true, ..Options::of(10_000) }, Coverage::default());
    for (groups, count) in [(false, 200), (true, 20)] {
        let tally = sweep(&Sweep {
            seeds: first..first.saturating_add(count),
            options: Options { groups, ..options },
            run: &quorate_sim::run,
            jobs: 2,
            findings_max: 10,
            goes_on: &goes_on,
            done: &done,
        });
        assert!(tally.findings.is_empty(), "{}", describe(&tally.findings));
        coverage.add(&tally.coverage);
    }
    for what in Reached::of_members(&options) {
        assert!(0 < coverage.count(*what), "the sweep no longer reaches {:?}", what.name());
    }
}

/// A few seeds of each kind of run. `scripts/sweep` runs thousands.
fn sweep_briefly(protocol: ProtocolName, seeds: u64) {
    let (first, plain) = (first_seed(), Options { protocol, ..Options::of(5_000) });
    let mut kinds = vec![
        (plain, seeds),
        (Options { groups: true, ..plain }, seeds / 10),
        // A whole HoneyBadger cluster of seven takes many seconds.
        (Options { level: SimLevel::Two, nodes: Some(4), ..plain }, 4),
    ];
    if protocol.capabilities().has_learners() {
        kinds.push((Options { members: true, ..plain }, seeds / 2));
        kinds.push((Options { members: true, level: SimLevel::Two, ..plain }, 2));
    }
    let (goes_on, done) = (|| true, |_: &Tally| ());
    for (options, count) in kinds {
        let seeds = first..first.saturating_add(count);
        let (run, jobs, findings_max) = (&quorate_sim::run, 2, 10);
        let tally = sweep(&Sweep { seeds, options, run, jobs, findings_max, goes_on: &goes_on, done: &done });
        assert!(tally.findings.is_empty(), "{}", describe(&tally.findings));
    }
    // Coverage is measured on fixed seeds, so that it does not depend on the commit.
    let mut coverage = Coverage::default();
    (1..=20).for_each(|seed| coverage.add(&quorate_sim::run(seed, &plain).expect("all holds").coverage));
    for what in [Reached::Written, Reached::Read, Reached::Torn, Reached::Installed, Reached::CoreProgress] {
        assert!(0 < coverage.count(what), "the sweep no longer reaches {:?}", what.name());
    }
}

#[test]
fn paxos_violates_no_property() {
    sweep_briefly(ProtocolName::Paxos, 100);
}

#[test]
fn multi_paxos_violates_no_property() {
    sweep_briefly(ProtocolName::MultiPaxos, 100);
}

#[test]
fn honeybadger_violates_no_property() {
    sweep_briefly(ProtocolName::Honeybadger, 30);
}

#[test]
fn the_eventual_class_is_causal_and_converges() {
    for seed in first_seed()..first_seed() + setting("QUORATE_EVENTUAL_SEEDS", 12) {
        quorate_sim::violation::catch(|| quorate_sim::eventual::run(seed))
            .unwrap_or_else(|violation| panic!("seed {seed}: {violation}"));
    }
    quorate_sim::eventual::runs();
}

/// A line of `seeds.txt` is the command that the finding named.
#[derive(Parser)]
struct Line {
    #[command(flatten)]
    args: SimArgs,
}

/// Runs the regression seeds of `seeds.txt`. None may violate a property again.
#[test]
fn full_tier_no_seed_that_ever_found_something_finds_it_again() {
    let (path, text) = file("seeds.txt");
    let mut ran = 0;
    for line in text.lines().filter(|line| !line.starts_with('#') && !line.is_empty()) {
        let (command, cause) = line.split_once(" # ").unwrap_or_else(|| panic!("no cause: {line}"));
        assert!(!cause.trim().is_empty(), "no cause: {line}");
        let words = command.split_whitespace().skip_while(|word| *word != "sim");
        let Line { args } = Line::try_parse_from(words).unwrap_or_else(|e| panic!("{line}: {e}"));
        for seed in args.range() {
            if let Err(violation) = quorate_sim::run(seed, &args.options()) {
                panic!("{cause}: again {violation}\n  {command}");
            }
            ran += 1;
        }
    }
    assert!(0 < ran, "{} holds no seed", path.display());
}

/// Computes the expected content of `transcripts.txt`, with each run on its own thread.
fn transcripts() -> String {
    let runs: Vec<_> = (1..=8_u64)
        .map(|seed| {
            std::thread::spawn(move || quorate_sim::run(seed, &Options::of(2_000)).expect("all holds"))
        })
        .collect();
    let outcomes = runs.into_iter().map(|run| run.join().expect("a run does not panic"));
    (1..).zip(outcomes).map(|(seed, outcome)| format!("{seed} {:016x}\n", outcome.transcript)).collect()
}

#[test]
fn a_seed_has_one_transcript_on_every_thread_and_every_machine() {
    let (path, recorded) = file("transcripts.txt");
    let now = transcripts();
    assert_eq!(now, transcripts(), "two runs of a seed differ");
    if std::env::var_os("QUORATE_REWRITE").is_some() {
        std::fs::write(&path, now).unwrap();
        return;
    }
    let cure = "if the protocol or the simulator was meant to change, record them with QUORATE_REWRITE=1";
    assert_eq!(recorded, now, "runs are not what was recorded; {cure}");
}

/// Runs `quorate sim` with a canary (deliberate bug) switched on. Each violation ends the worker process of
/// its run. The command must continue with a new process and report the whole message.
#[cfg(feature = "canaries")]
#[test]
fn the_command_outlives_runs_that_end_their_processes() {
    use quorate_core::base::canary::Canary;
    for (bug, property) in
        [(Canary::VoteBeforeDurable, "promises"), (Canary::NextBelowMatch, violation::ASSERTION)]
    {
        let args = format!("-o json sim --seeds 1..30 --events 4000 --jobs 2 --canary {}", bug.name());
        let out = std::process::Command::new(env!("CARGO_BIN_EXE_quorate")).args(args.split(' ')).output();
        let out = out.expect("quorate runs");
        let said = String::from_utf8_lossy(&out.stderr);
        assert_eq!(out.status.code(), Some(7), "{said}");
        let report: serde_json::Value = serde_json::from_slice(&out.stdout).expect("one JSON value");
        let failures = report["failures"].as_array().expect("a list");
        assert!(!failures.is_empty() && failures.len() as u64 == report["violations"], "{report}");
        for failure in failures {
            assert_eq!(failure["property"], property, "{failure}");
            // The message is exactly the same as that of a run in this process.
            let options = Options { canary: Some(bug), ..Options::of(4000) };
            let seed = failure["seed"].as_u64().expect("a number");
            let violation = quorate_sim::run(seed, &options).expect_err("it is a function of its seed");
            assert_eq!(failure["message"], violation.message);
            assert_eq!(failure["events"], violation.events);
        }
    }
}

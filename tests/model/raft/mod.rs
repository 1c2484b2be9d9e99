//! Exhaustive model checking of the Raft core at small bounds. It runs three real cores with a network that
//! loses, delays and reorders messages, disks that lose unsynced writes, and timeouts at any step. Two states
//! are equal if they differ only in times, random numbers and the absolute values of tickets, which number
//! log writes (`protocol::raft::hash_state`).
//!
//! `QUORATE_MODEL=terms,commands,crashes,heartbeats,slow_writes,candidates,link` explores other bounds, which
//! may take hours.

mod cluster;
mod node;

use super::explore::{self, Report};
use cluster::{Bounds, Cluster};
use quorate_core::base::canary::Canary;

/// Explores the model and prints its size. `canary` switches on a deliberate bug, which the model must then
/// find.
fn explore(bounds: Bounds, canary: Option<Canary>) -> Report {
    let report = explore::explore(&Cluster { bounds, canary });
    report.print(bounds);
    report
}

/// Parses `terms,commands,crashes,heartbeats,slow_writes,candidates,link`, the fields of `Bounds`.
fn bounds(text: &str) -> Bounds {
    let numbers: Vec<u64> = text.split(',').map(|n| n.parse().expect("seven numbers")).collect();
    let [terms, commands, crashes, heartbeats, slow_writes, candidates, link] = numbers[..] else {
        panic!("seven numbers, not {text}")
    };
    let small = |n: u64| u8::try_from(n).expect("a small number");
    let (crashes, heartbeats) = (small(crashes), small(heartbeats));
    let (slow_writes, candidates) = (small(slow_writes), small(candidates));
    Bounds { terms, commands, crashes, heartbeats, slow_writes, candidates, link: link as usize }
}

/// Asserts that every invariant holds, and that each expected condition of `Model::SOMETIMES` is reached.
fn is_safe(bounds: Bounds, expected_conditions: &[&str]) {
    explore(bounds, None).assert_safe(expected_conditions);
}

#[test]
fn full_tier_the_core_is_safe_whatever_happens_around_a_crash() {
    let text = std::env::var("QUORATE_MODEL").unwrap_or("2,2,1,0,0,2,1".to_string());
    let reached = [
        "a later leader is elected",
        "a later leader decides an earlier one's entry",
        "every command is decided",
        "a command is decided after a crash",
    ];
    is_safe(bounds(&text), &reached);
}

#[test]
fn the_core_is_safe_while_a_write_takes_time() {
    is_safe(bounds("1,1,1,1,1,1,1"), &["every command is decided"]);
}

#[test]
fn the_model_finds_two_votes_in_a_term() {
    let bounds =
        Bounds { terms: 1, commands: 0, crashes: 0, heartbeats: 0, slow_writes: 0, candidates: 2, link: 2 };
    let report = explore(bounds, Some(Canary::TwoVotes));
    assert_eq!(report.broken.map(|(property, _)| property), Some("election safety"));
}

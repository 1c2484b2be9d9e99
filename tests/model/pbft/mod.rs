//! Exhaustive model checking of the PBFT core at small bounds. It runs four real replicas, with FIFO links
//! that may lose any suffix of their messages, and timeouts at any step. It covers the normal case, a view
//! change, and one Byzantine replica.
//!
//! Checkpoints, catching up and crashes are not explored; `sim` and `tests/pbft` cover them. Two states of a
//! replica are equal if they differ only in times and in the absolute values of tickets, which number log
//! writes (`protocol::pbft::hash_state`).
//!
//! Each set of bounds in these tests has about 100,000 states and takes a few seconds.
//! `QUORATE_MODEL_PBFT=views,timeouts,requests,attacker,forgeries,fast` explores other bounds, which may take
//! hours and much memory.

mod book;
mod forgeries;
mod group;

use super::explore::{self, Report};
use group::{Bounds, Group};
use quorate_core::base::NodeId;
use quorate_core::base::canary::Canary;

/// Explores the model and prints its size. `canary` switches on a deliberate bug, which the model must then
/// find.
fn explore(bounds: Bounds, canary: Option<Canary>) -> Report {
    let group = Group::new(bounds, canary);
    let report = explore::explore(&group);
    report.print(bounds);
    let (replicas, messages, steps) = group.counts();
    println!("replicas in {replicas} states, {messages} letters, {steps} steps of replicas");
    report
}

/// Parses `views,timeouts,requests,attacker,forgeries,fast` into `Bounds`. `requests` is 1 or 2, `attacker`
/// is a node id or 0 for none, and `fast` is 1 to enable the fast path.
fn bounds(text: &str) -> Bounds {
    let numbers: Vec<u8> = text.split(',').map(|n| n.parse().expect("six small numbers")).collect();
    let [views, timeouts, requests, attacker, forgeries, fast] = numbers[..] else {
        panic!("six numbers, not {text}")
    };
    let attacker = (attacker != 0).then_some(NodeId(attacker));
    Bounds {
        views: views.into(),
        timeouts,
        two_requests: requests == 2,
        attacker,
        forgeries,
        fast_path: fast == 1,
    }
}

#[test]
fn full_tier_the_normal_case_is_safe() {
    explore(bounds("0,0,1,0,0,1"), None).assert_safe(&["all execute the first request"]);
}

/// Without the fast path, a decision needs a quorum of commits. That takes three rounds of messages, any of
/// which may be delayed or lost.
#[test]
fn full_tier_the_normal_case_with_commits_is_safe() {
    explore(bounds("0,0,1,0,0,0"), None).assert_safe(&["all execute the first request"]);
}

/// Node 4 sends nothing.
#[test]
fn a_view_change_beside_a_silent_replica_is_safe() {
    let reached = [
        "a later view begins",
        "all have executed something, and are in a later view",
        "another request takes the first slot",
    ];
    explore(bounds("1,2,2,4,0,1"), None).assert_safe(&reached);
}

#[test]
fn a_byzantine_backup_is_tolerated() {
    let text = std::env::var("QUORATE_MODEL_PBFT").unwrap_or("1,2,1,4,1,1".to_string());
    let reached = ["a later view begins with what was executed before"];
    explore(bounds(&text), None).assert_safe(&reached);
}

/// The primary sends conflicting proposals to the backups. A backup that sees both leaves the view.
#[test]
fn a_byzantine_primary_is_tolerated() {
    explore(bounds("0,0,2,1,2,1"), None)
        .assert_safe(&["a later view begins", "another request takes the first slot"]);
}

/// With the bug, the next view replaces an executed value. The replica that executed it then accuses that
/// view's primary, which is correct.
#[test]
fn the_model_finds_a_view_change_that_leaves_out_what_prepared() {
    let report = explore(bounds("1,2,2,4,1,1"), Some(Canary::OmitPrepared));
    assert_eq!(report.broken.map(|(property, _)| property), Some("nobody correct is accused"));
}

/// With the bug, a replica decides a value because a single peer reports it as decided.
#[test]
fn the_model_finds_a_decision_that_rests_on_one_report() {
    let report = explore(bounds("0,0,2,1,4,1"), Some(Canary::OneVoiceDecides));
    assert_eq!(report.broken.map(|(property, _)| property), Some("agreement"));
}

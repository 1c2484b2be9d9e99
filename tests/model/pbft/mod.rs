//! The PBFT core, explored exhaustively at small bounds: four of the very replicas that nodes run, with links that keep the order of what
//! they carry and lose any end of it, and time-outs at any step; the normal case, a view change, and one replica that lies.
//!
//! What is not explored: checkpoints, catching up, crashes (`sim` and `tests/pbft` do). Two states of a replica are one when they differ
//! in times and the absolute values of tickets only (`protocol::pbft::hash_state`).
//!
//! The bounds of the gate have some 100,000 states each, and take a few seconds.
//! `QUORATE_MODEL_PBFT=views,impatient,requests,liar,lies,fast` explores other bounds, which may take hours and much memory.

mod book;
mod forgeries;
mod group;

use super::explore::{self, Report};
use group::{Bounds, Group};
use quorate_core::base::NodeId;
use quorate_core::base::canary::Canary;

fn explore(bounds: Bounds, canary: Option<Canary>) -> Report {
    let group = Group::new(bounds, canary);
    let report = explore::explore(&group);
    report.print(bounds);
    let (replicas, messages, steps) = group.counts();
    println!("replicas in {replicas} states, {messages} letters, {steps} steps of replicas");
    report
}

/// Bounds in the order of their fields; 0 for no liar, and for no fast path.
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

/// Nothing is decided before a quorum has committed to it: three rounds of letters, of which any may be late or the last.
#[test]
fn full_tier_the_normal_case_with_commits_is_safe() {
    explore(bounds("0,0,1,0,0,0"), None).assert_safe(&["all execute the first request"]);
}

/// Node 4 says nothing at all.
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
fn a_backup_that_lies_is_borne() {
    let text = std::env::var("QUORATE_MODEL_PBFT").unwrap_or("1,2,1,4,1,1".to_string());
    let reached = ["a later view begins with what was executed before"];
    explore(bounds(&text), None).assert_safe(&reached);
}

/// It tells one half this and the other half that; who sees both leaves its view.
#[test]
fn a_primary_that_lies_is_borne() {
    explore(bounds("0,0,2,1,2,1"), None)
        .assert_safe(&["a later view begins", "another request takes the first slot"]);
}

/// What a replica executed the next view rewrites, and whoever executed it accuses that view's primary, which did nothing wrong.
#[test]
fn the_model_finds_a_view_change_that_leaves_out_what_prepared() {
    let report = explore(bounds("1,2,2,4,1,1"), Some(Canary::OmitPrepared));
    assert_eq!(report.broken.map(|(property, _)| property), Some("nobody correct is accused"));
}

#[test]
fn the_model_finds_that_one_voice_is_believed() {
    let report = explore(bounds("0,0,2,1,4,1"), Some(Canary::OneVoiceDecides));
    assert_eq!(report.broken.map(|(property, _)| property), Some("agreement"));
}

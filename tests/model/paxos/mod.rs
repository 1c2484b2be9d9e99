//! Exhaustive model checking of both Paxos cores at small bounds. It runs three real cores with a network
//! that loses, delays, reorders and duplicates messages, disks that lose unsynced writes, and timeouts at any
//! step.
//!
//! The test `full_tier_the_given_bounds_are_safe` takes its bounds from
//! `QUORATE_PAXOS_MODEL=has_leader,proposers,alpha,slots,all_messages,commands,timeouts,crashes,slow_writes,wipes`, and may then take hours. `has_leader` is 1 for Multi-Paxos. The others are the fields of `Bounds` and `Budget`.

mod cluster;
mod node;
pub mod scenarios;

use super::explore;
use cluster::{Bounds, Budget, Cluster};
use node::Core;
use quorate_consensus::paxos::{MultiPaxos, Paxos};
use std::marker::PhantomData;

/// This and the next two constants name conditions of `Model::SOMETIMES`, which a test expects to reach.
const CONFLICT: &str = "two values are proposed in a slot";
const ADOPTION: &str = "a later ballot chooses an earlier one's value";
const AFTER_CRASH: &str = "a command is committed after a crash";

/// Returns the bounds in which two proposers compete for one slot.
fn duel(budget: Budget) -> Bounds {
    Bounds { proposers: 2, alpha: 1, slots: 1, all_messages: false, budget }
}

/// Explores the model, and asserts that every invariant holds and that each expected condition is reached.
fn is_safe<C: Core>(bounds: Bounds, expected_conditions: &[&str]) {
    let report = explore::explore(&Cluster::<C>(bounds, PhantomData));
    report.print(bounds);
    report.assert_safe(expected_conditions);
}

#[test]
fn paxos_is_safe_when_two_proposers_compete_around_a_crash() {
    let budget = Budget { commands: 1, crashes: 1, ..Budget::default() };
    is_safe::<Paxos>(duel(budget), &[CONFLICT, ADOPTION, AFTER_CRASH]);
}

#[test]
fn paxos_is_safe_with_rejections_and_notices_of_chosen_values() {
    let bounds = Bounds { all_messages: true, ..duel(Budget { commands: 1, ..Budget::default() }) };
    is_safe::<Paxos>(bounds, &[CONFLICT, ADOPTION]);
}

#[test]
fn full_tier_multi_paxos_is_safe_when_two_leaders_compete() {
    is_safe::<MultiPaxos>(duel(Budget { timeouts: 2, ..Budget::default() }), &[CONFLICT, ADOPTION]);
}

#[test]
fn both_cores_are_safe_when_a_crash_loses_a_write() {
    let alone = |budget| Bounds { proposers: 1, ..duel(budget) };
    let budget = Budget { crashes: 1, slow_writes: 1, ..Budget::default() };
    is_safe::<Paxos>(alone(Budget { commands: 1, ..budget }), &[AFTER_CRASH]);
    is_safe::<MultiPaxos>(alone(Budget { timeouts: 1, ..budget }), &[]);
}

/// By default, two leaderless proposers compete while an acceptor loses its disk.
#[test]
fn full_tier_the_given_bounds_are_safe() {
    let text = std::env::var("QUORATE_PAXOS_MODEL").unwrap_or("0,2,1,1,0,1,0,0,0,1".into());
    let numbers: Vec<u8> = text.split(',').map(|number| number.parse().expect("small numbers")).collect();
    let [has_leader, proposers, alpha, slots, all, commands, timeouts, crashes, slow_writes, wipes] =
        numbers[..]
    else {
        panic!("ten numbers, not {text}")
    };
    let (alpha, slots) = (alpha.into(), slots.into());
    let budget = Budget { commands, timeouts, crashes, slow_writes, wipes };
    let bounds = Bounds { proposers, alpha, slots, all_messages: all == 1, budget };
    if has_leader == 1 { is_safe::<MultiPaxos>(bounds, &[]) } else { is_safe::<Paxos>(bounds, &[]) }
}

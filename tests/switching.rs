//! Simulates whole nodes whose groups switch from one consensus protocol to another under random faults.
//! `quorate sim --level 2 --groups --switch` runs more seeds.
//!
//! A switch stops the old protocol's log at an agreed slot, the *stop slot* or *seal*. A replica is *left
//! behind* if it missed that slot and needs a state transfer.

use quorate_core::crypto::threshold::with_stand_in;
use quorate_sim::full::{Outcome, Swarm, World};
use quorate_sim::violation::catch;
use quorate_sim::{Faults, Options, SimLevel};

/// Runs one seed, and panics if it violates a property. `with_stand_in` replaces threshold cryptography by
/// cheap, insecure arithmetic.
fn run(seed: u64, nodes: usize, faults: Faults, events: u64) -> Outcome {
    let options = Options {
        level: SimLevel::Two,
        groups: true,
        switches: true,
        nodes: Some(nodes),
        faults,
        ..Options::of(events)
    };
    let outcome = catch(|| with_stand_in(|| World::run_swarm(seed, Swarm::of(seed, &options), events)));
    outcome.unwrap_or_else(|violation| panic!("{}: {violation}", options.command(seed)))
}

/// Asserts that a run without faults switches a protocol. It also serves as the test that must fail under the
/// deliberate bug (canary) `applied-after-seal`.
pub fn calm_switches() {
    // Only some runs have an entry after the stop command, which the canary needs.
    (1..=4).for_each(|seed| assert_ne!(run(seed, 3, Faults::NONE, 10_000).switches, 0));
}

#[test]
fn groups_switch_without_faults() {
    calm_switches();
}

#[test]
fn full_tier_groups_switch_under_all_faults() {
    // Seeds are added until some replica has missed the command that stops the old protocol.
    let mut outcomes: Vec<Outcome> = Vec::new();
    for seed in 1..=60 {
        if seed <= 4 || outcomes.iter().all(|one| one.left_behind == 0) {
            outcomes.push(run(seed, 3 + seed as usize % 2, Faults::ALL, 6_000));
        }
    }
    let sum = |what: fn(&Outcome) -> u64| outcomes.iter().map(what).sum::<u64>();
    println!("{} switches, {} replicas left behind", sum(|one| one.switches), sum(|one| one.left_behind));
    assert_ne!(sum(|one| one.switches), 0);
    assert_ne!(sum(|one| one.left_behind), 0, "no replica was left behind by a switch");
}

#[test]
fn fresh_seeds_violate_no_property() {
    for seed in (crate::first_seed()..).take(2) {
        run(seed, 3 + seed as usize % 2, Faults::ALL, 6_000);
    }
}

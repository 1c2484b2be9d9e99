//! Simulates hierarchical consensus, in which each region runs Raft and acts as one member of a global PBFT
//! group, the *overlay*. A region's Raft leader is its *representative* there. A *takeover* is a node
//! becoming the representative, and a *transfer* is a state transfer.
//!
//! Fixed seeds must reach the situation that each scenario aims at. Fresh seeds, which differ for each
//! commit, must violate no property.

use crate::{first_seed, setting};
use quorate_consensus::bft::Attack;
use quorate_sim::regions::{Outcome, Scenario, run};

/// Runs a scenario and returns its statistics. Panics if the run violates a property.
fn outcome(seed: u64, scenario: Scenario) -> Outcome {
    run(seed, scenario).unwrap_or_else(|violation| panic!("{scenario:?}, seed {seed}: {violation}"))
}

/// Runs a scenario with the seeds below `count`.
fn outcomes(scenario: Scenario, count: u64) -> Vec<Outcome> {
    (0..count).map(|seed| outcome(seed, scenario)).collect()
}

fn total(outcomes: &[Outcome], count: fn(&Outcome) -> u64) -> u64 {
    outcomes.iter().map(count).sum()
}

#[test]
fn global_keys_survive_a_region_that_is_down_or_cut_off() {
    for scenario in [Scenario::RegionDown, Scenario::RegionCutOff] {
        for outcome in outcomes(scenario, 2) {
            let has_caught_up = 0 < outcome.representative_transfers && 0 < outcome.follower_transfers;
            assert!(0 < outcome.view && has_caught_up, "{outcome:?}");
        }
    }
}

#[test]
fn a_representative_without_links_to_other_regions_hands_over() {
    assert!(outcomes(Scenario::RepresentativeCutOff, 1).iter().all(|outcome| 4 < outcome.takeovers));
}

/// One region runs as two copies, and each copy talks to some of the other regions.
#[test]
fn global_keys_survive_a_region_that_runs_twice() {
    assert!(0 < total(&outcomes(Scenario::RegionTwinned, 2), |outcome| outcome.view));
}

#[test]
fn global_keys_survive_a_region_that_attacks_the_overlay() {
    use Attack::*;
    for attack in
        [Silent, Equivocating, TwoFaced, Unfair, FalseDecisions, FalseCheckpoints, Replaying, Mutating]
    {
        outcomes(Scenario::RegionAttacks(attack), 1);
    }
}

#[test]
fn a_change_of_leader_never_makes_a_region_contradict_itself() {
    assert!(outcomes(Scenario::LeaderChanges, 3).iter().all(|outcome| 8 < outcome.takeovers));
}

#[test]
fn full_tier_a_node_can_take_over_without_the_state_that_its_predecessor_had() {
    assert!(0 < total(&outcomes(Scenario::TakeoverFromBehind, 3), |outcome| outcome.takeovers_from_behind));
}

/// An *era* is the period in which a group runs one protocol. Here a new era begins while the nodes that hold
/// its initial state are down. The log must reach that era's slots, which are above `GAP`, and the other
/// nodes must get the state by transfer.
#[test]
fn an_era_begins_from_its_state_although_most_nodes_lack_it() {
    for outcome in outcomes(Scenario::NewEra, 2) {
        assert!(quorate_core::machine::era::GAP < outcome.slots, "{outcome:?}");
        assert!(7 <= outcome.representative_transfers + outcome.follower_transfers, "{outcome:?}");
    }
}

#[test]
fn full_tier_all_faults_at_once() {
    let outcomes = outcomes(Scenario::Mixed, 6);
    assert!(0 < total(&outcomes, |outcome| outcome.regional_snapshots));
    assert!(0 < total(&outcomes, |outcome| outcome.log_reads));
}

#[test]
fn fresh_seeds_violate_no_property() {
    for seed in first_seed()..first_seed() + setting("QUORATE_REGION_SEEDS", 2) {
        outcome(seed, Scenario::Mixed);
    }
}

//! Each scenario with a few seeds. `QUORATE_SEEDS=FROM..TO` replaces them.

use super::*;

fn outcomes(scenario: Scenario, count: u64) -> Vec<Outcome> {
    let parse = |text: String| {
        text.split_once("..").and_then(|(from, to)| Some(from.parse().ok()?..to.parse().ok()?))
    };
    let seeds = std::env::var("QUORATE_SEEDS").map_or(0..count, |text| parse(text).expect("FROM..TO"));
    seeds
        .map(|seed| run(seed, scenario).unwrap_or_else(|it| panic!("{scenario:?}, seed {seed}: {it}")))
        .collect()
}

fn total(outcomes: &[Outcome], count: fn(&Outcome) -> u64) -> u64 {
    outcomes.iter().map(count).sum()
}

#[test]
fn a_global_write_takes_four_wan_delays_and_a_regional_write_none() {
    for outcome in outcomes(Scenario::Calm, 2) {
        assert!(outcome.global_write <= 4 * outcome.wan_delay_max + Duration::from_millis(20), "{outcome:?}");
        assert!(outcome.regional_write_max < Duration::from_millis(5), "{outcome:?}");
        assert!(3 * cluster::SNAPSHOT_EVERY < outcome.slots, "{outcome:?}");
    }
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
fn a_node_can_take_over_without_the_state_that_its_predecessor_had() {
    assert!(0 < total(&outcomes(Scenario::TakeoverFromBehind, 3), |outcome| outcome.takeovers_from_behind));
}

#[test]
fn an_era_begins_from_its_state_although_most_nodes_lack_it() {
    for outcome in outcomes(Scenario::NewEra, 2) {
        assert!(quorate_core::machine::era::GAP < outcome.slots, "{outcome:?}");
        assert!(7 <= outcome.representative_transfers + outcome.follower_transfers, "{outcome:?}");
    }
}

#[test]
fn all_faults_at_once() {
    let outcomes = outcomes(Scenario::Mixed, 6);
    assert!(0 < total(&outcomes, |outcome| outcome.regional_snapshots));
    assert!(0 < total(&outcomes, |outcome| outcome.log_reads));
}

#[cfg(feature = "canaries")]
#[test]
fn a_region_that_speaks_too_early_contradicts_itself() {
    use quorate_core::base::canary::{self, Canary};
    for bug in [Canary::RegionSendsBeforeCommit, Canary::RegionSpeaksBeforeReplay] {
        violation::violates("region-consistency", || {
            _ = canary::with(bug, || play(0, Scenario::LeaderChanges))
        });
    }
}

#[test]
fn two_regions_of_four_serve_no_global_keys() {
    violation::violates("availability", || {
        let mut prng = Prng::from_seed(0);
        let mut cluster = Cluster::new(Shape::draw(&mut prng, Scenario::Calm), prng);
        (0..2).for_each(|region| cluster.crash_region(region));
        cluster.await_service(|region| 2 <= region);
    });
}

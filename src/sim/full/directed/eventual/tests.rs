//! Tests the simulation of an eventually consistent class: each property's check can fail, and scenarios of
//! rare faults pass.
//!
//! `violates` asserts that a run breaks the named property. A *canary* is an injected bug. `run` simulates
//! one seed, `runs` the seeds of the regular suite, and `swarm(n)` configures a cluster for the simulator. A
//! *repair* fetches the updates that a replica has missed, and a *renewed* key has had its deadline extended.

use super::*;
use crate::violation::violates;

#[test]
#[cfg(feature = "canaries")]
fn each_canary_breaks_its_property() {
    use quorate_core::base::canary::{self, Canary};
    violates("eventual-causality", || canary::with(Canary::DeliveryNotCausal, runs));
    violates("eventual-merge", || canary::with(Canary::TombstoneCollectedEarly, runs));
}

#[test]
fn replicas_that_differ_are_noticed() {
    let world = &mut World::new(1, swarm(2));
    world.network.split(1);
    world.run_for(500);
    call(world, 0, "SET e:k 1");
    violates("eventual-convergence", || world.converge(GROUP, &[0, 1]));
}

#[test]
fn a_renewed_key_that_is_gone_is_noticed() {
    let world = &mut World::new(1, swarm(1));
    world.run_for(500);
    world.write_eventual(0, GROUP);
    world.eventual.renewed.push((0, 0, "e:k".into()));
    violates("renewed keys stay", || converge(world));
}

#[test]
fn a_report_that_overtakes_its_handshake_stops_no_node() {
    assert!(0 < run(6_152_486_756_839).updates);
}

#[test]
fn a_key_that_is_set_after_most_clocks_went_back_is_not_deleted_early() {
    assert!(0 < run(17_164_917_029_552).updates);
}

#[test]
fn a_repair_ends_although_a_round_trip_brings_more_writes_than_an_answer_holds() {
    let mut swarm = swarm(2);
    (swarm.raft.chunk_bytes, swarm.delay_us) = (16, 2000);
    let world = &mut World::new(1, swarm);
    world.run_for(4000);
    world.messages.delays.insert((0, 1), None);
    call(world, 0, "SET e:missed 1");
    world.run_for(100);
    world.calm();
    for round in 0.. {
        if 0 < statistics(store(world, 1)).repairs {
            break;
        }
        assert!(round < 2000, "the repair does not end");
        let write = format!("MSET e:a {round} e:b {round} e:c {round} e:d {round} e:e {round}");
        world.submit((0, GROUP), &[&write], None, Waiter::Scenario);
        world.run_for(1);
    }
    converge(world);
}

#[test]
fn a_replica_that_loses_its_snapshots_is_rebuilt_and_all_converge() {
    let seeds = std::env::var("QUORATE_EVENTUAL_SEEDS").map_or(6, |text| text.parse().expect("a number"));
    let counts = Vec::from_iter((0..seeds).map(|seed| {
        crate::violation::catch(|| rebuild(seed))
            .unwrap_or_else(|violation| panic!("seed {seed}: {violation}"))
    }));
    assert!(counts.len() <= counts.iter().sum(), "{counts:?}");
}

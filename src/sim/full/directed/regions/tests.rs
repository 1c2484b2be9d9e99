//! Tests of hierarchical consensus that need the simulation's internals. `tests/regions.rs` runs the other
//! scenarios.
//!
//! Each region runs Raft, and its leader speaks for it in a PBFT group of all regions, which holds the
//! *global* keys. `violates` asserts that a run breaks the named property.

use super::*;

#[test]
fn full_tier_a_global_write_takes_four_wan_delays_and_a_regional_write_none() {
    for outcome in [0, 1].map(|seed| play(seed, Scenario::Calm)) {
        assert!(outcome.global_write <= 4 * outcome.wan_delay_max + Duration::from_millis(20), "{outcome:?}");
        assert!(outcome.regional_write_max < Duration::from_millis(5), "{outcome:?}");
        assert!(3 * SNAPSHOT_EVERY < outcome.slots, "{outcome:?}");
    }
}

/// With either *canary* (injected bug), a region's leader sends PBFT messages before the region's log is
/// committed or replayed. `leaders_change` is the scenario that must expose that.
#[cfg(feature = "canaries")]
#[test]
fn a_region_that_speaks_too_early_contradicts_itself() {
    use quorate_core::base::canary::{self, Canary};
    for bug in [Canary::RegionSendsBeforeCommit, Canary::RegionSpeaksBeforeReplay] {
        violation::violates("region-consistency", || canary::with(bug, leaders_change));
    }
}

#[test]
fn two_regions_of_four_serve_no_global_keys() {
    violation::violates("availability", || {
        let mut cluster = Cluster::new(0, Scenario::Calm);
        (0..2).for_each(|region| cluster.world.stop_region(region));
        cluster.await_service(|region| 2 <= region);
    });
}

#[test]
fn a_proof_against_a_region_verifies_and_survives_a_restart() {
    use quorate_consensus::bft::{CertificateChain, FAULTY_REGION, Verdict};
    use quorate_consensus::{ProtocolExt, registry};
    let mut cluster = Cluster::new(0, Scenario::RegionAttacks(Attack::FalseCheckpoints));
    cluster.run(3000);
    let world = &mut cluster.world;
    let held = |world: &mut crate::full::World, node| {
        world.core(node, GLOBAL).and_then(|core| core.evidence().pop())
    };
    let node = (0..world.nodes.len())
        .find(|node| !world.is_byzantine(*node) && held(world, *node).is_some())
        .unwrap();
    world.run_for(500);
    world.crash(node, false);
    world.start(node);
    let ((_, kind, proof), group) = (held(world, node).unwrap(), world.group(node, GLOBAL).unwrap());
    let chain = CertificateChain::new(GLOBAL, group.class.membership());
    let verdict = registry::verify_evidence(&group.protocol_settings(), &chain, proof.bytes());
    assert_eq!((kind, verdict), (FAULTY_REGION, Verdict::Valid(0)));
}

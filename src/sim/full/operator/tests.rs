//! Tests the simulated operators, which run administrative commands: every command succeeds without faults,
//! and the check of each property of operations can fail.
//!
//! A `Swarm` is the configuration of one simulation, and a `World` is the simulated cluster. `violates`
//! asserts that a check reports the named property as broken.

use super::*;
use crate::full::{MemberMix, groups};
use crate::options::{Faults, Options};
use crate::violation::violates;
use quorate_control::members::Failure;
use quorate_core::base::GROUP_ONE;
use quorate_core::crypto::threshold::with_stand_in;

/// Each step has an operation, and the name under which it is recorded as completed.
#[test]
fn full_tier_every_operation_succeeds_beside_all_seven_kinds_of_class() {
    use Operation::*;
    let options = Options { faults: Faults::NONE, nodes: Some(5), ..Options::of(0).with_operations() };
    let has_all = |swarm: &Swarm| {
        swarm.pbft.is_none()
            && swarm.regions == 0
            && swarm.groups.as_ref().is_some_and(|mix| mix.classes.len() == 7 && mix.operators == 0)
    };
    let mut swarm = (0..1000).map(|seed| Swarm::of(seed, &options)).find(has_all).unwrap();
    swarm.nodes += 8;
    let steps: [(&[Operation], _); 11] = [
        (&[Lose], "heal"),
        (&[Replace], "replace"),
        (&[Rotate], "rotate"),
        (&[Switch], "switch"),
        (&[Drain], "drain"),
        (&[Resize], "resize"),
        (&[Add], "add"),
        (&[Rebalance], "rebalance"),
        (&[Move], "move"),
        (&[Remove], "remove"),
        (&[Backup], "backup"),
    ];
    with_stand_in(|| {
        let mut world = World::new(1, swarm);
        for (operations, name) in steps {
            world.operators[0].operations = operations;
            let has_succeeded = (0..60_000).any(|_| {
                world.run_for(1);
                world.operators[0].completed.contains(name)
            });
            assert!(has_succeeded, "{name}: {}", world.operators[0].failure);
        }
        assert_eq!(world.play(0).waiting, 0);
    });
}

/// The world at the start of its operator's first command.
fn attempting(swarm: Swarm) -> (World, Attempt) {
    let mut world = World::new(1, swarm);
    world.begin_attempt(0);
    let attempt = world.operators[0].attempt.take().unwrap();
    (world, attempt)
}

fn refusal() -> Stopped {
    Failure { kind: Kind::Usage, message: "no".into() }.into()
}

#[test]
fn a_refusal_with_an_effect_and_an_unfinished_command_are_violations() {
    let members = Some(MemberMix { initial: 3, pause_us: 0 });
    let (mut world, mut attempt) = attempting(Swarm { members, ..Swarm::calm(4) });
    violates("operations finish", || world.check_finished());
    attempt.before.0.members.pop();
    violates("a refusal changes nothing", || _ = world.failed(0, &attempt, refusal()));
}

#[test]
fn a_valid_class_that_is_refused_is_a_violation() {
    let (mut world, attempt) = attempting(groups::tests::calm(3));
    violates("changes of the catalog complete", || _ = world.failed(0, &attempt, refusal()));
}

#[test]
fn a_backup_without_an_acknowledged_write_is_a_violation() {
    let mut world = World::new(1, crate::full::directed::swarm(1, Vec::new()));
    world.check_groups(&[0]);
    let mut empty = world.group(0, GROUP_ONE).unwrap().empty_store();
    violates("backups are complete", || world.acknowledged().check(GROUP_ONE, &mut empty));
}

/// A fault-free world of three nodes whose operators only take backups, from the first configuration that
/// `is_wanted` accepts.
fn calm_operations(is_wanted: fn(&Swarm) -> bool) -> World {
    let options = Options { faults: Faults::NONE, nodes: Some(3), ..Options::of(0).with_operations() };
    let mut world = World::new(1, (0..1000).map(|seed| Swarm::of(seed, &options)).find(is_wanted).unwrap());
    world.operators.iter_mut().for_each(|operator| operator.operations = &[Operation::Backup]);
    world
}

#[test]
fn large_values_are_evicted_and_one_that_is_lost_is_a_violation() {
    let mut world =
        calm_operations(|swarm| swarm.has_large_values && 1 < swarm.groups.as_ref().unwrap().classes.len());
    world.run_for(8000);
    world.check_large_values(&[0, 1, 2]);
    world.large.values.push(true);
    violates("large values are whole", || world.check_large_values(&[0, 1, 2]));
    world.large.values.pop();
    let evict = world.begin_eviction().unwrap();
    world.carry_out(evict, |_| ());
    world.run_for(2000);
    world.check_large_values(&[0, 1, 2]);
    assert_ne!(world.large.evicted, 0);
}

/// A *forced* cluster is one that was made anew from a node's data, without a quorum.
#[test]
fn a_forced_cluster_takes_writes_and_one_without_an_acknowledged_write_is_a_violation() {
    let mut world = calm_operations(|_| true);
    world.run_for(3000);
    world.force_new_cluster();
    world.last_backup.take().unwrap().restore(1);
    let counter = world.counters.groups.values_mut().next().unwrap();
    counter.order.wrote(counter.order.invoked(), quorate_core::base::Slot(1 << 40));
    violates("a forced cluster is complete", || world.force_new_cluster());
}

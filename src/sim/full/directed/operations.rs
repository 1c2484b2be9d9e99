//! Short runs of `--operations` with one operation and one fault. Each finds a canary, and panics with what it finds.

use crate::full::operator::Operation;
use crate::full::{GroupMix, Swarm, World};
use crate::options::{Faults, Options, ProtocolName};
use quorate_core::catalog::Definition;
use quorate_core::protocol::ProtocolKind;

/// A cluster with one class beside the default class, whose operator does nothing yet.
fn world(nodes: usize, protocol: ProtocolKind) -> World {
    let options = Options { faults: Faults::NONE, nodes: Some(nodes), ..Options::of(0) };
    let mut swarm = Swarm::of(0, &options.with_operations());
    let only = GroupMix { switches: true, ..GroupMix::of(vec![Definition::new("a", protocol, "a:")]) };
    swarm.groups = swarm.groups.map(|mix| GroupMix { pbft: mix.pbft, ..only });
    (swarm.protocol, swarm.pbft, swarm.regions) = (ProtocolName::Raft, None, 0);
    let mut world = World::new(0, swarm);
    world.operators[0].operations = &[];
    world.run_for(1200);
    world
}

/// The operator tries to remove nodes that a PBFT class cannot do without.
pub fn unfit_removals() {
    let mut world = world(4, ProtocolKind::Pbft);
    world.operators[0].operations = &[Operation::Remove];
    world.run_for(1000);
    world.play(0);
}

/// The replicas of an eventual class are cut off from each other during a backup.
pub fn backups_during_a_partition() {
    let mut world = world(3, ProtocolKind::Eventual);
    world.network.split(1);
    world.run_for(1000);
    world.operators[0].operations = &[Operation::Backup];
    let is_taken = (0..200).any(|_| {
        world.run_for(100);
        world.last_backup.is_some()
    });
    assert!(is_taken, "no backup succeeds beside a node that is cut off");
    world.play(0);
}

/// One replica after another misses the renewal of a key, and returns after its first deadline.
pub fn renewals_during_outages() {
    let mut world = world(3, ProtocolKind::Eventual);
    for round in 0..6 {
        while world.eventual.expiring.is_empty() {
            world.run_for(1);
        }
        world.run_for(15);
        world.stop(round % 3);
        world.run_for(1200);
        world.end_outages();
        world.run_for(600);
    }
    world.play(0);
}

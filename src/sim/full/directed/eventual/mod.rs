//! Tests of one eventually consistent group under frequent faults. Its replicas merge each other's *updates*
//! as they arrive, and fetch what they have missed in a *repair*.

#[cfg(test)]
mod tests;

use crate::full::eventual::statistics;
use crate::full::inspect::Waiter;
use crate::full::{Swarm, World};
use crate::violation::hold;
use quorate_catalog::Definition;
use quorate_consensus::ProtocolKind;
use quorate_core::base::{GroupId, Prng};
use quorate_store::Store;

const CONVERGENCE: &str = "eventual-convergence";

const GROUP: GroupId = GroupId(2);
const OPERATIONS: usize = 192;
/// The logical size of a store without keys: one hidden record with the version vector.
const EMPTY_BYTES_MAX: u64 = 256;

/// The statistics of a run.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Outcome {
    /// The updates that the running nodes have merged without a repair.
    pub updates: u64,
    /// The repairs that the running nodes have performed.
    pub repairs: u64,
}

/// Runs one seed. It panics with a [`Violation`](crate::Violation) if a property does not hold.
pub fn run(seed: u64) -> Outcome {
    let prng = &mut Prng::from_seed(seed);
    let size = 2 + prng.below(4);
    let mut swarm = swarm(size as usize);
    (swarm.sizes.bucket_bits, swarm.raft.chunk_bytes) = (4 << prng.below(2), 16 << prng.below(6));
    let mut sometimes = |max| if prng.chance(2, 3) { prng.below(max) } else { 0 };
    (swarm.unreliable_per_mille, swarm.skip_per_mille, swarm.power_of_ten) =
        (sometimes(500), sometimes(300), 7);
    (swarm.split, swarm.crash, swarm.pause, swarm.step) =
        (300, sometimes(200), sometimes(100), sometimes(100));
    (swarm.full, swarm.slow, swarm.skew_ms) = (sometimes(60), sometimes(100), 1 + sometimes(2000));
    let world = &mut World::new(seed, swarm);
    for _ in 0..OPERATIONS {
        world.run_for(prng.below(60));
        world.write_eventual(prng.below(size) as usize, GROUP);
    }
    converge(world);
    let all: Vec<_> = (0..size as usize).map(|node| statistics(store(world, node))).collect();
    check_flush(world);
    Outcome {
        updates: all.iter().map(|one| one.updates).sum(),
        repairs: all.iter().map(|one| one.repairs).sum(),
    }
}

/// Node 1 repeatedly loses its replica while the others write and delete. Returns how often it rebuilt the
/// replica.
#[cfg(test)]
fn rebuild(seed: u64) -> usize {
    let prng = &mut Prng::from_seed(seed);
    let size = 3 + prng.below(2) as usize;
    let mut swarm = swarm(size);
    (swarm.repairs, swarm.raft.snapshot_threshold, swarm.power_of_ten) = (true, 10, 7);
    (swarm.split, swarm.crash, swarm.unreliable_per_mille) = (200, prng.below(60), prng.below(200));
    let (world, mut count, mut was_rebuilding) = (&mut World::new(seed, swarm), 0, false);
    for number in 0..OPERATIONS {
        world.run_for(prng.below(400));
        world.write_eventual(prng.below(size as u64) as usize, GROUP);
        let is_rebuilding = world.store(0, GROUP).map_or(was_rebuilding, |store| store.is_rebuilding());
        count += usize::from(!std::mem::replace(&mut was_rebuilding, is_rebuilding) && is_rebuilding);
        if number % 48 == 47 {
            world.crash(0, false);
            let data_disk = &mut world.nodes[0].data_disk;
            let own = data_disk.paths().filter(|path| path.to_string_lossy().contains("snapshot-2-"));
            Vec::from_iter(own.map(std::path::Path::to_owned)).iter().for_each(|path| data_disk.remove(path));
        }
    }
    world.calm();
    world.run_for(10_000);
    converge(world);
    count
}

/// The runs of the regular test suite. They detect each canary (injected bug) of the eventual class.
pub fn runs() {
    let outcomes: Vec<Outcome> = (0..12).map(run).collect();
    assert!(outcomes.iter().any(|outcome| 0 < outcome.repairs && 0 < outcome.updates), "{outcomes:?}");
}

fn swarm(size: usize) -> Swarm {
    super::swarm(size, vec![Definition::new("e", ProtocolKind::Eventual, "e:")])
}

fn store(world: &mut World, node: usize) -> &mut Store {
    world.store(node, GROUP).expect("the node is up")
}

fn call(world: &mut World, node: usize, command: &str) {
    world.submit((node, GROUP), &[command], None, Waiter::Scenario);
    world.run_for(20);
    world.calls.last.take().expect("the node has answered").expect("it takes writes");
}

/// Ends all faults, and runs until the connections are back and the replicas are equal.
fn converge(world: &mut World) {
    world.calm();
    world.run_for(3000);
    world.converge(GROUP, &Vec::from_iter(0..world.nodes.len()));
}

/// Checks that deleted keys leave nothing behind.
fn check_flush(world: &mut World) {
    world.eventual = Default::default();
    call(world, 0, "FLUSHALL");
    converge(world);
    for node in 0..world.nodes.len() {
        let (keys, bytes) = (store(world, node).len(), store(world, node).memory());
        hold!(
            CONVERGENCE,
            keys == 0 && bytes <= EMPTY_BYTES_MAX,
            "node {node} keeps {keys} keys in {bytes} bytes"
        );
    }
}

//! Runs an eventual group under random faults, with the production shard, core and store.
//!
//! After every merge, `history` checks the replica for causality and for the values that its writes imply. After the faults, the replicas
//! must become equal and quiescent, and must keep no tombstone.

mod cluster;
mod history;
#[cfg(test)]
mod tests;

use crate::violation::hold;
use cluster::{Cluster, Faults, encode, id, read};
use history::{Effect, Target};
use quorate_core::base::{NodeSet, Prng};

/// Without faults, all replicas get all writes, become equal, collect their tombstones and stop sending.
const CONVERGENCE: &str = "eventual-convergence";

const OPERATIONS: usize = 250;
const STRINGS: u64 = 12;
const ELEMENTS: u64 = 4;
/// How far a wall clock can be off.
const SKEW_MS_MAX: u64 = 1000;
/// The logical size of a store without keys: one hidden record with the version vector.
const EMPTY_BYTES_MAX: u64 = 256;

/// What happened in a run.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Outcome {
    /// The updates that the running nodes have merged without a repair.
    pub updates: u64,
    /// Their repairs.
    pub repairs: u64,
}

/// Runs one seed. It panics with a [`Violation`](crate::Violation) if a property does not hold.
pub fn run(seed: u64) -> Outcome {
    let prng = &mut Prng::from_seed(seed);
    let (size, bucket_bits, chunk_bytes) =
        (2 + prng.below(4) as usize, 4 << prng.below(2), 16 << prng.below(6));
    let mut cluster = Cluster::new(size, prng.next_u64(), bucket_bits, chunk_bytes);
    let mut sometimes = |max| if prng.chance(2, 3) { prng.below(max) } else { 0 };
    cluster.faults = Faults {
        loss: sometimes(20),
        duplication: sometimes(20),
        delay_ms_max: sometimes(150),
        stall: sometimes(70),
    };
    for _ in 0..OPERATIONS {
        if prng.chance(1, 6) {
            inject_fault(&mut cluster, prng);
        }
        write(&mut cluster, prng);
        cluster.run(prng.below(60));
    }
    converge(&mut cluster);
    check_equal(&mut cluster);
    let all: Vec<_> = (0..size).map(|node| cluster.statistics(node)).collect();
    check_flush(&mut cluster);
    Outcome {
        updates: all.iter().map(|one| one.updates).sum(),
        repairs: all.iter().map(|one| one.repairs).sum(),
    }
}

/// The runs of the gate, which find each canary of the eventual class.
pub fn runs() {
    let outcomes: Vec<Outcome> = (0..12).map(run).collect();
    assert!(outcomes.iter().any(|outcome| 0 < outcome.repairs && 0 < outcome.updates), "{outcomes:?}");
}

fn inject_fault(cluster: &mut Cluster, prng: &mut Prng) {
    let size = cluster.nodes.len();
    let (node, other) = (prng.below(size as u64) as usize, prng.below(size as u64) as usize);
    match prng.below(12) {
        0 | 1 => {
            let side = NodeSet(prng.next_u64());
            for (node, cut) in cluster.cut.iter_mut().enumerate() {
                *cut = if side.contains(id(node)) { NodeSet(!side.0) } else { side };
            }
        }
        2 => _ = cluster.cut[node].insert(id(other)),
        3 | 4 => cluster.cut.fill(NodeSet::default()),
        5 if cluster.is_up(node) => cluster.crash(node),
        5 | 6 => resume_all(cluster),
        7 => {
            cluster.crash(node);
            cluster.start(node);
        }
        8 => cluster.nodes[node].is_paused ^= true,
        9 => cluster.nodes[node].skew_ms = prng.below(2 * SKEW_MS_MAX) as i64 - SKEW_MS_MAX as i64,
        10 => cluster.set_disk_full(node, prng.chance(1, 2)),
        _ => cluster.snapshot(node),
    }
    // A node learns of a change of its links late, or never.
    if prng.chance(2, 3) {
        cluster.report_links();
    }
}

fn resume_all(cluster: &mut Cluster) {
    for node in 0..cluster.nodes.len() {
        if !cluster.is_up(node) {
            cluster.start(node);
        }
        cluster.nodes[node].is_paused = false;
        cluster.set_disk_full(node, false);
    }
}

fn write(cluster: &mut Cluster, prng: &mut Prng) {
    let (node, number) = (prng.below(cluster.nodes.len() as u64) as usize, cluster.history.next_number());
    let (key, element, by) = (prng.below(STRINGS), prng.below(ELEMENTS), prng.below(9) as i64 - 2);
    let all =
        |target: fn(u64) -> Target| (0..ELEMENTS).map(|element| (target(element), Effect::Remove)).collect();
    let (command, effects): (String, Vec<_>) = match prng.below(24) {
        0..=3 => (format!("SET s{key} {number}"), vec![(Target::String(key), Effect::Write)]),
        4 | 5 => (format!("DEL s{key}"), vec![(Target::String(key), Effect::Remove)]),
        6..=8 => (format!("INCRBY c{} {by}", key % 2), vec![(Target::Counter(key % 2), Effect::Add(by))]),
        9 => (format!("DEL c{}", key % 2), vec![(Target::Counter(key % 2), Effect::Remove)]),
        10 | 11 => (format!("SADD set {element}"), vec![(Target::Member(element), Effect::Write)]),
        12 => (format!("SREM set {element}"), vec![(Target::Member(element), Effect::Remove)]),
        13 | 14 => (format!("HSET hash {element} {number}"), vec![(Target::Field(element), Effect::Write)]),
        15 => (format!("HDEL hash {element}"), vec![(Target::Field(element), Effect::Remove)]),
        16 if key < 6 => ("DEL set".into(), all(Target::Member)),
        16 => ("DEL hash".into(), all(Target::Field)),
        _ => (mixed_command(prng, number), Vec::new()),
    };
    if let Some(batch) = cluster.submit(node, encode(&[&format!("SET marker{node} {number}"), &command])) {
        cluster.history.submitted(batch, node, effects);
    }
}

/// Any write, on keys whose types and deadlines conflict. These keys are checked only for convergence.
fn mixed_command(prng: &mut Prng, number: usize) -> String {
    let (key, element) = (format!("m{}", prng.below(2)), prng.below(2));
    let millis = if prng.chance(1, 2) { 1 + prng.below(SKEW_MS_MAX) } else { 3_600_000 };
    match prng.below(13) {
        0 => format!("SET {key} {number}"),
        1 => format!("SET {key} text PX {millis}"),
        2 => format!("CONFLICT.RESOLVE {key} 0 {number}"),
        3 => format!("INCR {key}"),
        4 => format!("HSET {key} {element} {number}"),
        5 => format!("HINCRBY {key} {element} 3"),
        6 => format!("HDEL {key} {element}"),
        7 => format!("SADD {key} {element}"),
        8 => format!("SREM {key} {element}"),
        9 => format!("PEXPIRE {key} {millis}"),
        10 => format!("PERSIST {key}"),
        _ => format!("DEL {key}"),
    }
}

/// Ends all faults, and runs until the group is quiescent.
fn converge(cluster: &mut Cluster) {
    cluster.faults = Faults::default();
    cluster.cut.fill(NodeSet::default());
    resume_all(cluster);
    cluster.report_links();
    // The short deadlines pass on the slowest clock.
    cluster.run(4 * SKEW_MS_MAX);
    for _ in 0..300 {
        if cluster.is_quiescent() {
            break;
        }
        cluster.run(100);
    }
    hold!(CONVERGENCE, cluster.is_quiescent(), "the group is still busy 30 s after the last fault");
}

fn check_equal(cluster: &mut Cluster) {
    let keys = (0..STRINGS)
        .map(|key| format!("s{key}"))
        .chain(["c0", "c1", "set", "hash", "m0", "m1"].map(String::from));
    let reads = |key| {
        let names = ["TYPE", "CONFLICT.LIST", "SMEMBERS", "PEXPIRETIME"];
        names.map(|name| format!("{name} {key}")).into_iter().chain([format!("HMGET {key} 0 1 2 3")])
    };
    for command in keys.flat_map(reads) {
        let replies: Vec<String> =
            (0..cluster.nodes.len()).map(|node| read(cluster.store(node), &command)).collect();
        hold!(CONVERGENCE, replies.iter().all(|reply| *reply == replies[0]), "{command} gives {replies:?}");
    }
    let mut history = std::mem::replace(&mut cluster.history, history::History::new(0));
    for node in 0..cluster.nodes.len() {
        let (markers, written) = (history.markers(cluster.store(node)), history.last_markers());
        hold!(CONVERGENCE, markers == written, "node {node} has the operations {markers:?} of {written:?}");
        history.check(node, cluster.store(node), false);
        let tombstones = cluster.statistics(node).tombstones;
        hold!(CONVERGENCE, tombstones == 0, "node {node} keeps {tombstones} tombstones");
        cluster.store(node).check();
    }
}

/// Nothing may be left of deleted keys.
fn check_flush(cluster: &mut Cluster) {
    cluster.submit(0, encode(&["FLUSHALL"]));
    converge(cluster);
    for node in 0..cluster.nodes.len() {
        let (keys, bytes) = (cluster.store(node).len(), cluster.store(node).memory());
        hold!(
            CONVERGENCE,
            keys == 0 && bytes <= EMPTY_BYTES_MAX,
            "node {node} keeps {keys} keys in {bytes} bytes"
        );
    }
}

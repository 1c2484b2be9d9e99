//! Tests that keep overwriting long values, so that snapshots and garbage collection run between crashes,
//! power cuts and full disks.

use crate::full::event::Event;
use crate::full::inspect::Waiter;
use crate::full::node::Instance;
use crate::full::{Swarm, World};
use crate::options::{Faults, Options, ProtocolName};
use crate::violation::{catch, hold, violates};
use quorate_core::base::{GROUP_ONE, Prng, ReadMode, Slot};
use quorate_resp::{Op, batch};
use quorate_store::values::Values;
use std::sync::Arc;
use std::time::Duration;

const KEPT: &str = "a long value is the last that was written";
const REPAIRED: &str = "damage is repaired";
pub(super) const NODES: usize = 4;
const KEYS: usize = 40;

pub(super) struct Run {
    pub world: World,
    prng: Prng,
    /// By key, the last acknowledged version and those that may have taken effect since.
    versions: Vec<Vec<u64>>,
    /// The last version written to any key.
    written: u64,
    /// The values read from disk, and the bytes that garbage collection has moved, in the nodes' earlier
    /// runs.
    counts: [u64; 2],
}

fn value(version: u64) -> String {
    format!("{version:05}").repeat(300)
}

impl Run {
    fn new(protocol: ProtocolName, snapshot_threshold: u64) -> Run {
        Run::with(protocol, snapshot_threshold, |_| ())
    }

    pub fn with(protocol: ProtocolName, snapshot_threshold: u64, change: fn(&mut Swarm)) -> Run {
        let options = Options { protocol, nodes: Some(NODES), faults: Faults::NONE, ..Options::of(0) };
        let mut swarm = super::swarm(NODES, Vec::new());
        (swarm.protocol, swarm.raft.snapshot_threshold) = (protocol, snapshot_threshold);
        if let Some(mut pbft) = Swarm::of(0, &options).pbft {
            (pbft.sizes.window, pbft.sizes.checkpoint_every, pbft.sizes.snapshot_every) = (64, 16, 128);
            (pbft.sizes.snapshot_bytes, pbft.request_timeout) = (u64::MAX, Duration::from_millis(400));
            swarm.fit(&pbft);
            swarm.pbft = Some(pbft);
        }
        change(&mut swarm);
        let mut world = World::new(1, swarm);
        world.run_for(2000);
        let mut run =
            Run { world, prng: Prng::from_seed(1), versions: vec![vec![]; KEYS], written: 0, counts: [0; 2] };
        for key in 0..KEYS {
            while !run.write(key) {}
        }
        run
    }

    pub fn values(&self, node: usize) -> Option<Arc<Values>> {
        let storage = self.world.nodes[node].instance.as_ref()?.directory.storage();
        Some(storage.values(0)?.values)
    }

    pub fn ask(&mut self, command: &str) -> Option<String> {
        let node = self.prng.below(NODES as u64) as usize;
        let run_id = self.world.nodes[node].starts;
        self.world.run_for(1);
        self.world.calls.last = None;
        self.world.submit((node, GROUP_ONE), &[command], None, Waiter::Scenario);
        while self.world.calls.last.is_none() && self.world.is_running_as(node, run_id) {
            self.world.run_for(1);
        }
        self.world.calls.last.take()?.ok()?.pop()
    }

    pub fn write(&mut self, key: usize) -> bool {
        self.written += 1;
        let is_done = self.ask(&format!("SET a:{key} {}", value(self.written))).as_deref() == Some("OK");
        if is_done {
            self.versions[key].clear();
        }
        self.versions[key].push(self.written);
        is_done
    }

    pub fn read(&mut self, key: usize) -> bool {
        let Some(found) = self.ask(&format!("GET a:{key}")) else { return false };
        let versions = &self.versions[key];
        hold!(KEPT, versions.iter().any(|it| value(*it) == found), "a:{key} is {found:.5}, not {versions:?}");
        true
    }

    pub fn crash(&mut self, node: usize) {
        if let Some(counters) = self.values(node).as_ref().map(|values| &values.counters) {
            self.counts[0] += counters.cold_reads.get();
            self.counts[1] += counters.moved_bytes.get();
        }
        let power = self.prng.chance(2, 3);
        self.world.crash(node, power);
    }

    pub fn load(&mut self, rounds: usize) {
        for _ in 0..rounds {
            // Skew the keys. Some are then rarely written, so garbage collection has to move their values.
            let key = self.prng.below(KEYS as u64).min(self.prng.below(KEYS as u64)) as usize;
            self.write(key * key / KEYS);
            let key = self.prng.below(KEYS as u64) as usize;
            self.read(key);
        }
    }

    /// Injects one of three faults in turn: a crash, a crash of all nodes, or a full disk.
    fn harm(&mut self, round: usize) {
        let node = self.prng.below(NODES as u64) as usize;
        match round % 3 {
            0 => self.crash(node),
            1 => (0..NODES).for_each(|node| self.crash(node)),
            _ => {
                let data_disk = &mut self.world.nodes[node].data_disk;
                data_disk.capacity = Some(data_disk.held() + 2000);
                self.world.plan_within(500_000, Event::DiskWell { node });
            }
        }
    }

    /// Gives the scrubbers time for a pass, and waits until all nodes run with all their replicas.
    pub fn await_repairs(&mut self) {
        self.world.run_for(5000);
        let is_repaired = (0..300).any(|_| {
            self.world.run_for(100);
            let is_whole = |instance: &Instance| instance.directory.storage().repair_state() == [false; 2];
            self.world.nodes.iter().all(|node| node.instance.as_ref().is_some_and(is_whole))
        });
        hold!(REPAIRED, is_repaired, "{}", self.world.standing());
    }

    /// Crashes all nodes, and checks every key.
    pub fn finish(&mut self) {
        (0..NODES).for_each(|node| self.crash(node));
        for key in 0..KEYS {
            while !self.read(key) {}
        }
    }
}

#[test]
fn long_values_survive_crashes_power_cuts_and_full_disks() {
    for protocol in [ProtocolName::Raft, ProtocolName::MultiPaxos, ProtocolName::Pbft] {
        let mut run = Run::new(protocol, 30);
        for round in 0..6 {
            run.load(80);
            run.harm(round);
            while !run.read(0) {}
        }
        run.finish();
        assert!(run.counts.iter().all(|count| 0 < *count), "{protocol:?}: {:?}", run.counts);
        run.world.run_for(2000);
    }
}

#[test]
fn collecting_the_values_of_a_kept_snapshot_is_noticed() {
    let mut run = Run::new(ProtocolName::Raft, 200);
    let found = catch(move || {
        for round in 0..350 {
            run.write(round % KEYS);
            let all = (0..NODES).filter_map(|node| run.values(node));
            all.for_each(|values| values.set_oldest(GROUP_ONE, Slot(Values::DROPPED.0 - 1)));
        }
        run.finish();
    });
    let found = found.expect_err("a checkpoint without its values is loaded").to_string();
    assert!(found.contains("not in the segments"), "{found}");
}

#[test]
fn a_read_of_a_key_in_memory_overtakes_one_that_waits_for_the_disk() {
    let mut run = Run::new(ProtocolName::Raft, 30);
    assert_eq!(run.ask("SET a:short 1").as_deref(), Some("OK"));
    let world = &mut run.world;
    world.nodes[0]
        .instance
        .as_ref()
        .expect("no fault is injected")
        .directory
        .storage()
        .set_limits(0, u64::MAX);
    world.run_for(3000);
    // No read of the disk ends within the test.
    (world.swarm.read_us, world.calls.last) = (1 << 50, None);
    for (key, reply) in [("a:0", None), ("a:short", Some("1"))] {
        let mut read = Vec::new();
        batch::write(&mut read, Op::Get, batch::FLAG_OVERTAKES, [key.as_bytes()].into_iter());
        world.submit_batch((0, GROUP_ONE), read, Some(ReadMode::default()), Waiter::Scenario);
        world.run_for(100);
        assert_eq!(world.calls.last.take().map(|it| it.expect("no fault").concat()).as_deref(), reply);
    }
}

#[test]
fn another_value_is_noticed() {
    let mut run = Run::new(ProtocolName::Raft, 30);
    run.versions[0] = vec![0];
    violates("a long value is the last that was written", || run.finish());
}

#[test]
fn replicas_refuse_the_same_writes_while_a_third_of_them_are_out_of_memory() {
    for protocol in [ProtocolName::Raft, ProtocolName::Pbft] {
        let mut run = Run::new(protocol, 30);
        for (full, is_refused) in [(1, false), (2, true), (0, false)] {
            for (node, instance) in run.world.nodes.iter().flat_map(|node| &node.instance).enumerate() {
                instance.directory.storage().set_limits(0, if node < full { 1 } else { u64::MAX });
            }
            run.world.run_for(2500);
            let reply = run.ask("SET a:new 1").expect("no fault is injected");
            assert_eq!(reply.starts_with("-OOM"), is_refused, "{protocol:?} with {full}: {reply}");
            assert!(run.read(1) && run.ask("DEL a:new").is_some_and(|reply| !reply.starts_with('-')));
        }
        run.world.run_for(2000);
    }
}

#[test]
fn a_node_that_stays_down_is_not_repaired() {
    let mut run = Run::new(ProtocolName::Raft, 30);
    run.world.stop(0);
    violates("damage is repaired", || run.await_repairs());
}

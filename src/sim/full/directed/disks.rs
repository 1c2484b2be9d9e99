//! Tests that nodes repair their logs from each other, and that a cluster whose disks are full can still read
//! and delete.

use super::storage::{NODES, Run};
use crate::full::damage::DiskDamage;
use crate::options::ProtocolName::{self, Honeybadger, MultiPaxos, Paxos, Pbft, Raft};
use crate::violation::catch;
use hdrhistogram::Histogram;
use quorate_runtime::meter::Report;

fn repairing(protocol: ProtocolName, snapshot_threshold: u64) -> Run {
    Run::with(protocol, snapshot_threshold, |swarm| swarm.repairs = true)
}

fn count_damage(run: &mut Run) -> u64 {
    run.world.nodes.iter_mut().map(|node| node.disk().harms.flipped).sum()
}

#[test]
fn damage_to_all_logs_at_once_loses_nothing() {
    for protocol in [Raft, Paxos, MultiPaxos, Pbft, Honeybadger] {
        let mut run = repairing(protocol, 100);
        for round in 0..4 {
            run.load(20);
            run.world.run_for(500);
            (0..4).for_each(|_| run.world.damage_all());
            // In the other rounds, the scrubber finds the damage.
            if round % 2 == 0 {
                (0..NODES).for_each(|node| run.crash(node));
            }
            run.await_repairs();
        }
        run.finish();
        assert!(NODES as u64 * 4 < count_damage(&mut run), "{protocol:?}");
    }
}

#[test]
fn damaged_snapshots_and_values_come_from_peers() {
    for protocol in [Raft, MultiPaxos, Pbft] {
        let mut run = repairing(protocol, 30);
        for (node, extension) in [(0, "qs"), (1, "values"), (2, "index")] {
            run.load(150);
            run.crash(node);
            let data_disk = &mut run.world.nodes[node].data_disk;
            let paths = data_disk.paths().filter(|path| path.extension().is_some_and(|it| it == extension));
            let paths = Vec::from_iter(paths.map(std::path::Path::to_owned));
            assert!(!paths.is_empty(), "{protocol:?} has no {extension}");
            for path in paths {
                let half = data_disk.readable_content(&path).len() / 2;
                data_disk.corrupt((&path, half), &vec![0; half / 2], false, 0);
            }
            run.await_repairs();
        }
        run.finish();
    }
}

/// Tests the checkers: this imitates nodes that treat their first damaged entry as the end of their log,
/// which must be reported.
#[test]
fn truncating_at_the_first_damaged_entry_is_noticed() {
    let mut run = repairing(Raft, 1000);
    run.world.stop(3);
    run.load(20);
    run.world.run_for(500);
    (0..3).for_each(|node| run.world.stop(node));
    for node in 0..2 {
        let batches = run.world.batches(node);
        for batch in &batches[batches.len() - 12..] {
            run.world.damage(node, batch, DiskDamage::Zero);
            run.world.nodes[node].disk().corrupt(
                (&batch.path, batch.range.start),
                &vec![0; batch.range.len()],
                false,
                0,
            );
        }
        let data_disk = &mut run.world.nodes[node].data_disk;
        let copies = data_disk.paths().filter(|path| path.starts_with("data/headers"));
        Vec::from_iter(copies.map(std::path::Path::to_owned)).iter().for_each(|path| data_disk.remove(path));
    }
    run.world.nodes.iter_mut().for_each(|node| node.forget_peers());
    [0, 1, 3].into_iter().for_each(|node| run.world.outside[node].is_stopped = false);
    [0, 1, 3].into_iter().for_each(|node| run.world.start(node));
    let found = catch(move || {
        run.world.run_for(3000);
        run.world.end_outages();
        run.finish();
    });
    let found = found.expect_err("acknowledged writes are gone").to_string();
    assert!(found.contains("the last that was written") || found.contains("state machine safety"), "{found}");
}

#[test]
fn full_disks_refuse_only_what_adds_data() {
    for protocol in [Raft, MultiPaxos, Pbft, Honeybadger] {
        // A log reserves part of its segments for votes.
        let mut run = Run::with(protocol, 30, |swarm| {
            (swarm.segment, swarm.clients, swarm.think_us) = (4 << 20, 2, 100_000)
        });
        for free in [0, 1 << 30] {
            for instance in run.world.nodes.iter().flat_map(|node| &node.instance) {
                instance.directory.storage().assume_space([free, 1 << 30]);
            }
            run.world.run_for(2500);
            let before = run.world.account.refused;
            run.world.run_for(2000);
            assert_eq!(before < run.world.account.refused, free == 0, "{protocol:?} with {free}");
            assert!(run.read(1), "{protocol:?} with {free}");
            assert_eq!(run.ask("DEL a:absent").as_deref(), Some("0"), "{protocol:?} with {free}");
        }
    }
}

/// The group must compact its log past the damaged entry. Otherwise an idle group would keep all segments of
/// the shared log.
#[test]
fn a_damaged_entry_below_a_snapshot_leaves_the_log() {
    let mut run = Run::with(Raft, 30, |swarm| (swarm.repairs, swarm.raft.snapshot_keep) = (true, 1000));
    run.world.run_for(500);
    let batch =
        run.world.batches(0).into_iter().find(|batch| !batch.bodies.is_empty()).expect("it has entries");
    run.world.stop(0);
    run.world.damage(0, &batch, DiskDamage::Zero);
    run.world.end_outages();
    run.await_repairs();
    let mut gauge = CompactedGauge(0.0);
    run.world.nodes[0].instance.as_ref().expect("it runs").report(&mut gauge);
    assert!(batch.bodies.iter().all(|(_, slot, _)| slot.0 as f64 <= gauge.0), "{}", gauge.0);
}

struct CompactedGauge(f64);

impl Report for CompactedGauge {
    fn counter(&mut self, _: &'static str, _: &'static str, _: &[(&'static str, &str)], _: u64) {}
    fn gauge(&mut self, name: &'static str, _: &'static str, _: &[(&'static str, &str)], value: f64) {
        self.0 = if name == "quorate_log_floor_slot" { value } else { self.0 };
    }
    fn latency(&mut self, _: &'static str, _: &'static str, _: &[(&'static str, &str)], _: &Histogram<u64>) {}
}

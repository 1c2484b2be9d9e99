//! Tests the ledgers of a continuous backup on three nodes, under crashes, lost reports and outages of the
//! destination.
//!
//! A node's *ledger* tracks how far each group's log is *shipped* (uploaded), and decides what the node ships
//! next. A *row* describes a shipped run of entries, a *checkpoint* is a shipped snapshot, the *plan* holds
//! the backup's settings, and a *gap* is a time span that cannot be restored. Every time that a ledger claims
//! to be restorable must be so according to the `Timeline` of the shipped objects.

use super::super::Timeline;
use super::super::objects::{Checkpoint, Row};
use super::*;
use quorate_core::base::{Body, Prng, Slot, Stamp};
use quorate_core::wire::Entry;
use quorate_replica::groups::unshipped::Budget;
use std::collections::BTreeMap;

const START_MS: u64 = 1_000_000;
const GROUP: u32 = 1;

struct Node {
    ledger: Ledger,
    replica: Replica,
    budget: Budget,
}

#[derive(Default)]
struct World {
    now: u64,
    /// The time of each committed entry.
    log: Vec<u64>,
    nodes: [Option<Node>; 3],
    /// The rows of each shipped object.
    objects: Vec<Vec<Row>>,
    checkpoints: Vec<Checkpoint>,
    is_unreachable: bool,
}

impl World {
    /// Starts a node with a snapshot of everything, and so without entries.
    fn start(&mut self, at: usize) {
        let plan = Plan { retention_ms: u64::MAX, checkpoint_ms: 60_000, ..Plan::default() };
        let replica = Replica {
            applied: SharedCounter::new(self.log.len() as u64),
            is_sound: true,
            ..Replica::default()
        };
        let budget = Budget { limit: 2 << 20, ..Budget::default() };
        self.nodes[at] =
            Some(Node { ledger: Ledger::new(NodeId(at as u8 + 1), plan, self.now), replica, budget });
    }

    /// Simulates one second: commits `writes` entries, and lets each running node ship and report. One report
    /// in ten is lost.
    fn second(&mut self, prng: &mut Prng, writes: u64) {
        for _ in 0..writes {
            self.log.push(self.now + 1);
            let (slot, body) = (Slot(self.log.len() as u64), Body::new(vec![0; 8 << 10].into()));
            for node in self.nodes.iter().flatten() {
                node.replica.entries.record(
                    &Entry { slot, stamp: Stamp(self.now + 1), body: body.clone(), ..Entry::default() },
                    &node.budget,
                );
                node.replica.applied.set(slot.0);
            }
        }
        self.now += 1000;
        let (now, members) = (self.now, NodeSet::from_iter((1..=3).map(NodeId)));
        for at in 0..3 {
            let Some(Node { ledger, replica, .. }) = &mut self.nodes[at] else { continue };
            let facts =
                Active { members, is_owner: true, replica: Some(replica.clone()), ..Active::default() };
            ledger.observe(now, [(GROUP, facts)].into(), self.log.len() as u64);
            ledger.barriers(now, 1).into_iter().for_each(|(_, confirmed_ms)| confirmed_ms.set(now));
            let rows = Vec::from_iter(ledger.next_rows(now).rows.into_iter().map(|(row, _)| row));
            ledger.is_failing = self.is_unreachable;
            if !self.is_unreachable {
                ledger.shipped(now, &rows);
                self.objects.push(rows);
            }
            if ledger.checkpoints_due(now).any(|(_, may_try)| may_try) {
                let (slot, timestamp_ms) = (self.log.len() as u64, self.log.last().copied().unwrap_or(0));
                self.checkpoints.push(Checkpoint {
                    group: GROUP,
                    taken_ms: now,
                    node: at as u8 + 1,
                    root_ms: now,
                    slot,
                    timestamp_ms,
                    parts: 1,
                });
                ledger.checkpointed(now, &self.checkpoints[self.checkpoints.len() - 1]);
            }
            let (me, report) = (ledger.me, ledger.reports(now, 1).remove(0));
            for peer in self.nodes.iter_mut().flatten().filter(|it| it.ledger.me != me && !prng.chance(1, 10))
            {
                peer.ledger.hear(now, me, &report);
            }
        }
    }

    /// Checks the first node's claims against the shipped objects, and returns the gaps that it knows.
    fn check(&self, seed: u64) -> Vec<[u64; 2]> {
        let mut timeline = Timeline::new(&self.checkpoints, &BTreeMap::new());
        self.objects.iter().enumerate().for_each(|(object, rows)| timeline.add(object, rows));
        let ledger = &self.nodes[0].as_ref().unwrap().ledger;
        let (first, newest) = (self.checkpoints[0].taken_ms, ledger.restorable_ms().unwrap());
        assert!(self.now < newest + 2 * TAKEOVER_MS, "seed {seed}: the backup is old");
        for time in (first..=newest).step_by(500) {
            let route = timeline.route(GROUP, time, 0).filter(|route| time <= route.through_ms);
            let is_named = ledger.gaps.iter().any(|[from, to]| (*from..=*to).contains(&time));
            assert!(route.is_some() || is_named, "seed {seed}: no gap names {time}, in {:?}", ledger.gaps);
            assert_eq!(
                route.is_some(),
                timeline.spans().iter().any(|[from, to]| (*from..=*to).contains(&time)),
                "seed {seed}: {time}"
            );
            let Some(route) = route else { continue };
            let last =
                route.rows.last().map_or(route.checkpoint.map_or(0, |it| it.slot), |(row, _)| row.last);
            assert!(
                self.log.partition_point(|timestamp| *timestamp <= time) as u64 <= last,
                "seed {seed}: {time} lacks entries"
            );
        }
        ledger.gaps.clone()
    }
}

/// Each round stops a node for a while, and makes the destination unreachable for at most `outage` seconds.
fn run(seed: u64, outage: u64) -> Vec<[u64; 2]> {
    let (mut prng, mut world) =
        (Prng::from_seed(seed), World { now: START_MS, log: vec![1; 50], ..World::default() });
    (0..3).for_each(|at| world.start(at));
    (0..10).for_each(|_| world.second(&mut prng, 2));
    for _ in 0..4 {
        let (down, writes) = (prng.below(3) as usize, prng.below(2) * 10);
        world.nodes[down] = None;
        (0..prng.below(12)).for_each(|_| world.second(&mut prng, writes));
        world.start(down);
        world.is_unreachable = true;
        (0..prng.below(outage + 1)).for_each(|_| world.second(&mut prng, writes));
        world.is_unreachable = false;
        (0..15).for_each(|_| world.second(&mut prng, writes));
    }
    world.check(seed)
}

#[test]
fn failovers_and_short_outages_leave_no_gap() {
    (0..50).for_each(|seed| assert_eq!(run(seed, 4), Vec::<[u64; 2]>::new(), "seed {seed}"));
}

#[test]
fn every_gap_of_a_long_outage_is_named_and_ends() {
    assert!(25 < (0..50).filter(|seed| !run(*seed, 60).is_empty()).count());
}

/// A node without saved progress finds checkpoints that the shipped log does not continue. It reports a gap
/// only if they were taken after its plan began. Each row has that beginning and the expected gaps.
#[test]
fn nodes_without_a_record_name_the_gap_after_a_checkpoint_of_their_plan() {
    let checkpoint = |slot, taken_ms| Checkpoint {
        group: GROUP,
        slot,
        taken_ms,
        timestamp_ms: taken_ms,
        ..Checkpoint::default()
    };
    for (since_ms, gaps) in [(1000, vec![[2000, 9000]]), (3000, vec![])] {
        for is_log_first in [false, true] {
            let plan = Plan { since_ms, retention_ms: u64::MAX, ..Plan::default() };
            let mut ledger = Ledger::new(NodeId(1), plan, 8000);
            ledger.observe(8000, [(GROUP, Active::default())].into(), u64::MAX);
            let rows = [Row { group: GROUP, first: 51, last: 60, through_ms: 8500, ..Row::default() }];
            ledger.shipped(8500, if is_log_first { &rows } else { &[] });
            ledger.compare_checkpoints(
                8600,
                GROUP,
                &ledger.record(GROUP).unwrap(),
                &[checkpoint(10, 2000), checkpoint(20, 2500)],
            );
            ledger.shipped(8700, &rows);
            ledger.checkpointed(9000, &checkpoint(60, 9000));
            assert_eq!(ledger.gaps, gaps, "{since_ms}, {is_log_first}");
        }
    }
}

#[test]
fn no_report_causes_a_panic() {
    let (mut prng, mut world) = (Prng::from_seed(1), World { now: START_MS, ..World::default() });
    (0..3).for_each(|at| world.start(at));
    for _ in 0..2000 {
        let ledger = &mut world.nodes[0].as_mut().unwrap().ledger;
        let mut report = ledger.save(world.now);
        let at = prng.below(report.len() as u64) as usize;
        report[at] = prng.below(256) as u8;
        ledger.hear(world.now, NodeId(2), &report);
        world.second(&mut prng, 1);
    }
    assert!(world.nodes[0].as_ref().unwrap().ledger.gaps.len() <= GAPS_MAX);
}

#[test]
fn saved_progress_keeps_its_format_with_and_without_its_second_part() {
    let file =
        std::fs::read(concat!(env!("CARGO_MANIFEST_DIR"), "/../cli/backup/continuous-2/backup.progress"));
    let file = file.unwrap();
    let report = &file[..file.len() - 32];
    let since_ms = u64::from_le_bytes(*report.first_chunk().unwrap());
    let load = |report: &[u8]| {
        let plan = Plan { since_ms, retention_ms: u64::MAX, ..Plan::default() };
        let mut ledger = Ledger::new(NodeId(1), plan, since_ms);
        let observe = |ledger: &mut Ledger| {
            ledger.observe(since_ms, [1, 2].map(|id| (id, Active::default())).into(), u64::MAX)
        };
        observe(&mut ledger);
        assert_eq!(ledger.hear(since_ms, NodeId(1), report), Some(()));
        observe(&mut ledger);
        (ledger.restorable_ms(), ledger.stretches.all().len())
    };
    let (restorable_ms, stretches) = load(report);
    assert!(Some(since_ms) < restorable_ms && 0 < stretches);
    let end = report.windows(13).position(|bytes| bytes == [0xff; 13]).unwrap();
    assert_eq!(load(&report[..end]), (restorable_ms, 0));
}

//! Tests the log's recovery at every crash point of a short run: after each write, with every combination of
//! old and new sectors in the writes in flight.
//!
//! A `World` is a log on an in-memory disk, with the `history` of its records. `restart_and_check` recovers
//! the log, checks that it holds a prefix of the history with every durable record, and truncates the history
//! to that prefix.

use super::*;

/// The number of sectors of a block that a record of the script touches. The rest of the block is zeros
/// before and after the write.
const USED: usize = 2;
/// The number of writes in flight when the power fails.
const UNDER_WAY: usize = 2;

/// Records that a replica might store, one per write, each as its kind and slot. They include an entry that
/// replaces another, a compaction (`Floor`) and a reset.
const SCRIPT: [(RecordKind, u64); 12] = [
    (RecordKind::Vote, 0),
    (RecordKind::Entry, 1),
    (RecordKind::Entry, 2),
    (RecordKind::Entry, 3),
    (RecordKind::Vote, 0),
    (RecordKind::Entry, 2),
    (RecordKind::Entry, 3),
    (RecordKind::Floor, 2),
    (RecordKind::Entry, 4),
    (RecordKind::Reset, 9),
    (RecordKind::Entry, 10),
    (RecordKind::Entry, 11),
];

/// A world after `done` writes of the script, with the next ones in flight.
fn at(done: usize) -> World {
    let mut world = World::new();
    let push = |world: &mut World, (kind, place): (RecordKind, u64)| {
        world.push(G1, kind, place, vec![place as u8; if kind == RecordKind::Entry { 700 } else { 0 }]);
    };
    for step in &SCRIPT[..done] {
        push(&mut world, *step);
        world.run_until_durable();
    }
    world.hold_completions();
    for step in SCRIPT[done..].iter().take(UNDER_WAY) {
        push(&mut world, *step);
        world.append();
    }
    world
}

#[test]
fn every_crash_point_of_a_short_run_recovers_a_prefix_with_all_durable_records() {
    let (mut points, mut lengths) = (0, std::collections::BTreeSet::new());
    for done in 0..=SCRIPT.len() {
        let under_way = at(done).disk.borrow().in_flight();
        assert_eq!(under_way, UNDER_WAY.min(SCRIPT.len() - done));
        for pattern in 0..1usize << (USED * under_way) {
            let mut world = at(done);
            world.lose_power(|sector| {
                let is_old = sector.index < USED && pattern >> (USED * sector.write + sector.index) & 1 == 0;
                if is_old { Survival::Old } else { Survival::New }
            });
            world.restart_and_check();
            lengths.insert((done, world.history.len()));
            // The log continues from there, and truncated records stay truncated.
            world.push(G1, RecordKind::Vote, 0, vec![pattern as u8]);
            world.run_until_durable();
            let length = world.history.len();
            world.restart_and_check();
            assert_eq!(world.history.len(), length);
            points += 1;
        }
    }
    assert_eq!(points, 11 * 16 + 4 + 1);
    // At each crash point both writes in flight survive, or one, or none.
    assert_eq!(lengths.len(), 11 * 3 + 2 + 1);
}

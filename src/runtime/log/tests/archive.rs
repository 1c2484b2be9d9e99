//! Tests the log's *archive* under crashes, damage and random runs, and against the fixture of its format.
//!
//! *Rewriting* copies the records that are still needed from the oldest segment (log file) to the archive.
//! *Compacting* the archive moves its live records to the other of its two files, and begins its next
//! *epoch*. Either is a *job*. A `World` is a log on an in-memory disk, with the history of its records.
//! Group 1 is kept busy, while `IDLE`, `STALLED` and `DROPPED` write little. A record's `place` is its slot,
//! and a `Floor` record compacts a group's log.

use super::groups::{DROPPED, IDLE, STALLED};
use super::*;
use crate::io::driver::{ALIGN, OpenOptions};
use crate::log::segment::{Found, SegmentHeader};
use quorate_core::base::Prng;

const SEEDS: u64 = 24;

fn archive_file() -> PathBuf {
    PathBuf::from("wal/archive-1")
}

impl World {
    /// A copy of this world with the disk contents that `crash` leaves.
    fn crashed(&self, crash: impl FnOnce(&mut Disk)) -> World {
        let mut copy = World::new();
        copy.disk = Rc::new(RefCell::new(self.disk.borrow().copy()));
        crash(&mut copy.disk.borrow_mut());
        (copy.options, copy.history) = (self.options.clone(), self.history.clone());
        copy.before = self.durable();
        copy.restart_and_check();
        copy
    }
}

/// The run creates the archive, appends to it, and compacts it into both files. One operation completes per turn.
#[test]
fn a_crash_at_any_operation_of_rewriting_and_compaction_loses_nothing() {
    let mut world = World::new();
    world.push_quiet_groups();
    world.hold_completions();
    let (mut points, mut rounds, mut was_rewriting) = (0, 0, false);
    while world.log.archive.epoch_stated < 3 {
        if world.is_at_rest() {
            rounds += 1;
            match rounds {
                7 => world.push(DROPPED, RecordKind::Drop, 0, vec![]),
                _ if rounds % 9 == 0 => (2..=4).for_each(|place| world.entry(STALLED, place, 11_000)),
                _ => world.push_busy_round(),
            }
            assert!(rounds < 100);
        }
        if world.log.is_rewriting() && world.history.len().is_multiple_of(2) {
            world.entry(STALLED, 5, 100);
        }
        world.step();
        // A job's result is committed by the first batch after it, so the crash points continue until that
        // batch is written.
        was_rewriting = world.log.is_rewriting() || (was_rewriting && !world.log.is_quiet());
        if was_rewriting {
            let mut prng = Prng::from_seed(points);
            let fates = [Survival::Old, Survival::New, Survival::Garbage];
            world.crashed(|disk| disk.lose_power(&mut |_| Survival::Old));
            world.crashed(|disk| disk.lose_power(&mut |_| fates[prng.below(3) as usize]));
            // The next incarnation continues from there.
            world.crashed(|disk| disk.kill(&mut |_| true)).restart_without_loss();
            points += 1;
        }
        if 0 < world.driver.outstanding() {
            world.driver.finish(world.driver.outstanding() - 1);
        }
    }
    assert!(50 < points && 2 <= world.log.figures.rewritten, "{points} points");
}

#[test]
fn damage_anywhere_in_the_archive_is_reported() {
    let mut world = World::archived();
    let whole = world.disk.borrow().copy();
    let content = whole.content(&archive_file()).unwrap().to_vec();
    assert_eq!(content.len() as u64, world.log.archive_bytes());
    let mut refusal = |change: &mut dyn FnMut(&mut Vec<u8>)| {
        world.disk = Rc::new(RefCell::new(whole.copy()));
        world.disk.borrow_mut().tamper(&archive_file(), change);
        world.recover().expect_err("the archive is damaged")
    };
    let is_damage = |error| matches!(error, LogError::Damaged { file, .. } if file == archive_file());
    // Padding is zeros, and nothing reads it.
    let headers = (0..128).chain(ALIGN..ALIGN + 300).step_by(5);
    for at in headers.chain((0..content.len()).step_by(331).filter(|at| content[*at] != 0)) {
        assert!(is_damage(refusal(&mut |bytes| bytes[at] ^= 4)), "byte {at}");
    }
    for block in (0..content.len()).step_by(ALIGN) {
        assert!(is_damage(refusal(&mut |bytes| bytes[block..block + ALIGN].fill(0))), "block at {block}");
        assert!(is_damage(refusal(&mut |bytes| bytes.truncate(block + 512))), "end at {block}");
    }
    world.disk.borrow_mut().remove(&archive_file());
    let text = world.recover().unwrap_err().to_string();
    assert!(text.starts_with("wal/archive-1 is missing or empty"), "{text}");
}

#[test]
fn an_old_copy_of_the_archive_and_the_archive_of_another_shard_are_refused() {
    let mut world = World::archived();
    let old = world.disk.borrow().content(&archive_file()).unwrap().to_vec();
    let mut other = World::with(Options { shard: 1, ..options(1) });
    other.push_quiet_groups();
    other.run_busy_rounds(8);
    other.disk.borrow_mut().tamper(&archive_file(), &mut |bytes| bytes.clone_from(&old));
    assert!(matches!(other.recover(), Err(LogError::Foreign { found_shard: 0, expected_shard: 1, .. })));

    while world.log.archive.epoch_stated < 3 {
        (2..=4).for_each(|place| world.entry(STALLED, place, 11_000));
        world.run_busy_rounds(9);
    }
    assert_eq!(world.log.archive.committed.epoch, 3);
    world.disk.borrow_mut().tamper(&archive_file(), &mut |bytes| bytes[..old.len()].copy_from_slice(&old));
    assert!(matches!(world.recover(), Err(LogError::Damaged { offset: 0, .. })));
}

/// A batch that was written but never committed has valid checksums, and the next incarnation overwrites it.
#[test]
fn an_abandoned_batch_does_not_hide_a_lost_write() {
    let mut world = World::new();
    world.entry(IDLE, 1, 10);
    while world.log.index().usage().in_archive == 0 {
        if world.is_at_rest() {
            world.push_busy_round();
        }
        world.step();
    }
    world.lose_power(|_| Survival::Old);
    let abandoned = world.disk.borrow().content(&archive_file()).unwrap().to_vec();
    world.restart_and_check();
    assert_eq!(world.log.archive_bytes(), 0);
    world.run_busy_rounds(2);
    assert_eq!(world.log.archive_bytes(), abandoned.len() as u64);
    world.disk.borrow_mut().tamper(&archive_file(), &mut |bytes| bytes.clone_from(&abandoned));
    assert!(matches!(world.recover(), Err(LogError::Damaged { offset: 4096, .. })));
}

#[test]
fn damage_that_rewriting_or_a_fetch_meets_stops_the_log() {
    let flip = |world: &World, path: &Path| {
        let at = world.log.index().group(IDLE).unwrap().entry(Slot(3)).unwrap().offset();
        world.disk.borrow_mut().tamper(path, &mut |bytes| bytes[at as usize + 500] ^= 1);
        format!("{} is damaged at offset {at}", path.display())
    };
    let mut world = World::new();
    world.push_quiet_groups();
    world.run_until_idle();
    let expected = flip(&world, &file(1));
    (0..8).for_each(|_| world.push_busy_round());
    (0..200).for_each(|_| world.step());
    assert!(world.log.failed().unwrap().to_string().contains(&expected));

    let mut world = World::archived();
    let expected = flip(&world, &archive_file());
    let (job, group, from) = (quorate_core::base::JobId(0), IDLE, Slot(3));
    world.log.fetch(quorate_core::wire::hop::LogFetch { job, group, from, count: 1, bytes: 1 });
    world.turns(3);
    assert!(world.log.failed().unwrap().to_string().contains(&expected));
}

/// Appends a random record of a group that is mostly idle. Even groups have entries, odd ones notes and values.
fn push_random(world: &mut World, prng: &mut Prng) {
    let states = model_states(&world.history);
    let dropped = |id: &GroupId| world.history.iter().any(|r| r.group == *id && r.kind == RecordKind::Drop);
    let group = (2..).map(GroupId).filter(|id| !dropped(id)).nth(prng.below(5) as usize).unwrap();
    let state = states.get(&group).cloned().unwrap_or_default();
    let compacted = state.compaction.map_or(0, |compacted| compacted.place.0);
    let last = state.entries.keys().chain(state.values.keys()).next_back().copied().unwrap_or(compacted);
    let within = compacted + prng.below(last - compacted + 1);
    let body = vec![prng.below(256) as u8; [0, 50, 3000, 14_000][prng.below(4) as usize]];
    match prng.below(40) {
        0 => world.push(group, RecordKind::Drop, 0, vec![]),
        1 => world.push(group, RecordKind::Reset, within + prng.below(3), vec![]),
        2..4 => world.push(CATALOG_RECORDS, RecordKind::Vote, 0, body),
        4..9 => world.push(group, RecordKind::Floor, within, vec![]),
        9..13 => world.push(group, RecordKind::Vote, 0, body[..body.len() / 3].to_vec()),
        13..18 if group.0 % 2 == 0 => world.push(group, RecordKind::Entry, within + 1, body),
        _ if group.0 % 2 == 0 => world.push(group, RecordKind::Entry, last + 1, body),
        13..25 => world.push(group, RecordKind::Note, within + 1, vec![]),
        _ => world.push(group, RecordKind::Value, within + 1 + prng.below(3), body),
    }
}

/// Fetches from a random group while the log runs, and checks that each returned record was written for its
/// slot.
fn fetch_random(world: &mut World, prng: &mut Prng) {
    let Some(record) = world.history.get(prng.below(world.taken as u64 + 1) as usize) else { return };
    let (group, from) = (record.group, record.place.0);
    for (fetched, place) in world.fetch_from(group, from).iter().zip(from..) {
        assert!((fetched.group, fetched.place.0) == (group, place) && world.history.contains(fetched));
    }
}

#[test]
fn random_runs_with_rewriting_recover_a_prefix_and_stay_bounded() {
    let (mut crashes_in_jobs, mut epochs) = (0, 0);
    for seed in 0..SEEDS {
        let (mut world, mut prng) = (World::new(), Prng::from_seed(seed));
        world.push(G2, RecordKind::Vote, 0, vec![]);
        world.run_until_idle();
        for _ in 0..250 {
            world.driver.set_order(Order::Shuffled(Prng::from_seed(prng.next_u64())));
            let crash_odds = if world.log.is_rewriting() { 12 } else { 80 };
            if prng.chance(1, crash_odds) {
                crashes_in_jobs += u64::from(world.log.is_rewriting());
                match prng.below(3) {
                    0 => world.disk.borrow_mut().kill(&mut |_| prng.chance(1, 2)),
                    1 => world.lose_power(|s| if s.write % 2 == 0 { Survival::Old } else { Survival::New }),
                    _ => world
                        .lose_power(|_| if prng.chance(1, 9) { Survival::Garbage } else { Survival::New }),
                }
                world.restart_and_check();
            }
            match prng.below(20) {
                0..8 => push_random(&mut world, &mut prng),
                8..12 if world.taken == world.history.len() => world.push_busy_round(),
                12 => fetch_random(&mut world, &mut prng),
                13 if prng.chance(1, 3) => {
                    world.run_until_idle();
                    world.assert_holds_history();
                    if 2 < world.log.index().len() {
                        world.assert_bounded();
                    }
                }
                _ => (0..prng.below(12)).for_each(|_| world.step()),
            }
            assert!(world.log.failed().is_none(), "seed {seed}: {:?}", world.log.failed());
        }
        world.restart_without_loss();
        epochs += u64::from(world.log.archive.committed.epoch);
    }
    assert!(SEEDS <= crashes_in_jobs && SEEDS < epochs, "{crashes_in_jobs} crashes, {epochs} epochs");
}

/// A log of one segment and an archive with every kind of record.
fn fixture_world() -> World {
    let small = Options { segment_bytes: 16 << 10, batch_bytes: 8 << 10, body_max: 4 << 10, ..options(1) };
    let mut world = World::with(small);
    let mut archive = |records: &[(GroupId, RecordKind, u64)]| {
        records.iter().for_each(|(group, kind, place)| world.push(*group, *kind, *place, vec![7; 5]));
        world.run_busy_rounds(6);
    };
    use RecordKind::{Drop, Entry, Floor, Note, Reset, Value, View, Vote};
    archive(&[(CATALOG_RECORDS, Vote, 0), (G2, Vote, 0), (G2, Entry, 1), (G2, Entry, 2), (G2, Entry, 3)]);
    archive(&[(IDLE, View, 0), (IDLE, Floor, 4), (IDLE, Value, 5), (IDLE, Note, 5), (DROPPED, Entry, 1)]);
    archive(&[(G2, Entry, 2), (G2, Floor, 2), (STALLED, Reset, 9), (STALLED, Entry, 10), (DROPPED, Drop, 0)]);
    let last = world.log.index().group(G1).unwrap().newest().0;
    world.push(G1, Floor, last, vec![]);
    world.run_until_idle();
    world
}

#[test]
fn the_fixture_of_the_archive_format_is_recovered() {
    let mut world = fixture_world();
    // The other segment files are not needed, so their contents are not part of the fixture.
    let (archive, segment) = (include_bytes!("archive-1"), include_bytes!("archive-1.wal"));
    let Found::Header(header) = SegmentHeader::read(segment) else { panic!("the fixture has a header") };
    world.disk = Disk::shared();
    let mut driver = MemoryDriver::new(world.disk.clone());
    let mut put = |path: PathBuf, content: &[u8]| {
        driver.open(&path, OpenOptions { create: true, write: true, direct: true }).unwrap();
        world.disk.borrow_mut().tamper(&path, &mut |bytes| *bytes = content.to_vec());
    };
    (1..=7).for_each(|number| put(file(number), if number == header.file { segment } else { &[] }));
    put(archive_file(), archive);
    let recovered = world.recover().unwrap();
    assert_eq!((recovered.len(), model_states(&recovered)), (10, model_states(&world.history)));
}

//! Tests that an *erasure*, which overwrites the log's old entries, removes them from every file and loses
//! nothing else.
//!
//! An erasure first waits until each group has compacted its entries, which a `Floor` record does. A `World`
//! is a log on an in-memory disk, and `restart_and_check` verifies that recovery loses no durable record. The
//! *archive* holds the live records of released log files. A record's `place` is its slot.

use super::*;
use crate::log::Erasure;
use crate::log::archive::FILES;

const SECRET: &[u8] = b"a secret value";

impl World {
    fn has_secret(&self) -> bool {
        let disk = self.disk.borrow();
        let mut files =
            (1..=self.log.file_count).chain(FILES).filter_map(|number| disk.content(&file(number)));
        files.any(|bytes| bytes.windows(SECRET.len()).any(|window| window == SECRET))
    }

    /// Returns whether the erasure finished within `turns` turns.
    fn erase(&mut self, erasure: &Erasure, turns: usize) -> bool {
        (0..turns).any(|_| {
            self.driver.advance(Duration::from_millis(2));
            self.log.erase(erasure, &mut self.driver);
            self.log.write_marker(&mut self.driver);
            self.turn();
            erasure.is_done(1)
        })
    }
}

/// Fills the log with entries that contain `SECRET`, begins an erasure, checks that it waits, and then
/// compacts the entries. With two groups, the second is idle and moves to the archive. Each keeps an entry
/// above its compaction point.
fn world(groups: &[GroupId]) -> (World, Erasure) {
    let (mut world, erasure) = (World::new(), Erasure::default());
    groups[1..].iter().for_each(|group| world.push(*group, RecordKind::Entry, 1, SECRET.into()));
    for place in 1..=120 {
        world.push(G1, RecordKind::Entry, place, SECRET.repeat(400));
        if place % 30 == 0 {
            world.push(G1, RecordKind::Floor, place - 1, Vec::new());
        }
        world.run_until_durable();
    }
    assert_eq!(0 < world.log.archive_bytes(), 1 < groups.len());
    erasure.begin(1);
    assert!(!world.erase(&erasure, 50) && world.has_secret());
    for group in groups {
        let compacted = erasure.awaited(*group).expect("it has entries").0;
        world.entry(*group, compacted + 1, 100);
        world.push(*group, RecordKind::Floor, compacted, Vec::new());
    }
    (world, erasure)
}

#[test]
fn erasure_removes_compacted_entries_from_every_file() {
    for groups in [&[G1][..], &[G1, G2]] {
        let (mut world, erasure) = world(groups);
        let files = world.log.file_count;
        assert!(world.erase(&erasure, 1000) && !world.has_secret(), "{groups:?}");
        assert!(world.log.file_count <= files + 2);
        world.entries(122, 160, 5000);
        world.restart_and_check();
        assert_eq!(world.log.index().group(G1).unwrap().places(), 121..160);
    }
}

#[test]
fn a_power_cut_during_an_erasure_loses_nothing() {
    for turns in (0..).step_by(2) {
        let (mut world, erasure) = world(&[G1, G2]);
        let is_done = world.erase(&erasure, turns);
        world.lose_power(|_| Survival::Garbage);
        world.restart_and_check();
        if is_done {
            break;
        }
    }
}

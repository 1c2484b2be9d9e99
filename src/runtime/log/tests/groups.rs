//! Tests a log that many groups share: dropped groups, the catalog, the bound on its size, and *rewriting*,
//! which copies the live records of the oldest segment (log file) to a separate file, the *archive*.
//!
//! A `World` is a log on an in-memory disk, with the history of its records. A record's `place` is its slot.
//! A `Floor` record compacts a group's log up to its slot, and a `Reset` also discards all later slots. The
//! *preamble* repeats the newest votes and compaction records at the start of a segment. The archive's
//! *epoch* rises each time that it is compacted.

use super::*;
use crate::log::bytes_max;
use quorate_catalog::{CATALOG_BYTES_MAX, GROUPS_MAX};
use quorate_core::base::JobId;
use quorate_core::wire::hop::LogFetch;

pub(super) const IDLE: GroupId = GroupId(3);
pub(super) const STALLED: GroupId = GroupId(4);
pub(super) const DROPPED: GroupId = GroupId(5);

impl World {
    /// Group 1 writes a little under a segment of entries, and compacts all but the last two.
    pub(super) fn push_busy_round(&mut self) {
        let last = self.history.iter().rev().find(|r| r.group == G1 && r.kind == RecordKind::Entry);
        let (last, bytes) = (last.map_or(0, |r| r.place.0), self.options.segment_bytes as usize / 8 - 600);
        (last + 1..=last + 7).for_each(|place| self.entry(G1, place, bytes));
        self.push(G1, RecordKind::Floor, last + 5, vec![]);
    }
    /// Writes `rounds` rounds of `push_busy_round`, and checks the bound on the log's size after each.
    pub(super) fn run_busy_rounds(&mut self, rounds: usize) {
        for _ in 0..rounds {
            self.push_busy_round();
            self.run_until_idle();
            self.assert_bounded();
        }
    }
    /// Runs until the log has nothing left to do.
    pub(super) fn run_until_idle(&mut self) {
        while !self.is_at_rest() {
            self.step();
            assert!(self.log.failed().is_none(), "{:?}", self.log.failed());
        }
    }
    pub(super) fn is_at_rest(&self) -> bool {
        self.taken == self.history.len() && self.log.is_quiet() && !self.log.is_rewriting()
    }
    /// A turn in which the log may also write a durability marker, an empty batch that records the earlier
    /// ones as durable.
    pub(super) fn step(&mut self) {
        self.driver.advance(Duration::from_millis(2));
        self.turn();
        if self.taken == self.history.len() {
            self.append();
            self.log.write_marker(&mut self.driver);
        }
    }
    pub(super) fn assert_bounded(&self) {
        let bound = bytes_max(self.log.live_bytes(), self.options.segment_bytes);
        assert!(self.log.needed_bytes() <= bound, "{} bytes exceed {bound}", self.log.needed_bytes());
    }
    /// Checks the count of live bytes, and that every entry and value can be fetched.
    pub(super) fn assert_holds_history(&mut self) {
        let mut live = 0;
        for (group, state) in model_states(&self.history) {
            let records =
                state.vote.iter().chain(&state.compaction).chain(state.entries.values()).chain(&state.notes);
            live += records.map(|r| crate::log::record::record_bytes(r) as u64).sum::<u64>();
            let mut wanted = state.values;
            wanted.extend(state.entries);
            while let Some(from) = wanted.keys().next().copied() {
                let records = self.fetch_from(group, from);
                assert!(!records.is_empty(), "slot {from} of group {group} is gone");
                records.into_iter().for_each(|r| assert_eq!(wanted.remove(&r.place.0), Some(r)));
            }
        }
        assert_eq!(self.log.live_bytes(), live);
    }
    pub(super) fn fetch_from(&mut self, group: GroupId, from: u64) -> Vec<Stored> {
        self.log.fetch(LogFetch { job: JobId(0), group, from: Slot(from), count: 8, bytes: 20_000 });
        loop {
            self.turn();
            assert!(self.log.failed().is_none(), "{:?}", self.log.failed());
            if let Some(fetched) = self.log.take_fetched() {
                return fetched.records;
            }
        }
    }
    /// Cuts the power once the log is idle, and checks that nothing is lost.
    pub(super) fn restart_without_loss(&mut self) {
        self.run_until_idle();
        let length = self.history.len();
        self.lose_power(|_| Survival::Old);
        self.restart_and_check();
        assert_eq!(self.history.len(), length);
        self.assert_holds_history();
    }
    /// Gives each of three groups a vote, a compaction record and four entries of 3,000 bytes.
    pub(super) fn push_quiet_groups(&mut self) {
        self.push(CATALOG_RECORDS, RecordKind::Vote, 0, vec![1; 300]);
        for group in [IDLE, STALLED, DROPPED] {
            self.push(group, RecordKind::Vote, 0, vec![]);
            (1..=5).for_each(|place| self.entry(group, place, 3000));
            self.push(group, RecordKind::Floor, 1, vec![]);
        }
    }
    /// A world in which the entries of the quiet groups are in the archive.
    pub(super) fn archived() -> World {
        let mut world = World::new();
        world.push_quiet_groups();
        world.run_busy_rounds(8);
        assert!([IDLE, STALLED, DROPPED].iter().all(|group| world.is_archived(*group, 5)));
        world
    }
    pub(super) fn is_archived(&self, group: GroupId, place: u64) -> bool {
        self.log.index().group(group).unwrap().entry(Slot(place)).unwrap().is_archived()
    }
    /// Runs rounds of group 1 until a rewrite is planned. It has not begun, and no batch is in flight.
    fn until_rewriting(&mut self) {
        while !self.log.is_rewriting() {
            self.push_busy_round();
            while self.durable() < self.history.len() {
                self.append();
                self.log.prepare_segment(&mut self.driver);
                self.reap();
            }
        }
    }
    fn has_archive_file(&self) -> bool {
        self.disk.borrow().paths().iter().any(|path| path.extension().is_none())
    }
    fn disk_bytes(&self) -> u64 {
        let disk = self.disk.borrow();
        disk.paths().iter().map(|path| disk.content(path).unwrap().len() as u64).sum()
    }
}

#[test]
fn idle_stalled_and_dropped_groups_do_not_pin_the_log() {
    let mut world = World::new();
    world.push_quiet_groups();
    for group in (10..110).map(GroupId) {
        world.push(group, RecordKind::View, 0, vec![1; 100]);
        world.push(group, RecordKind::Value, 1, vec![2; 50]);
        world.push(group, RecordKind::Note, 1, vec![]);
    }
    for round in 0..120 {
        // Each new leader of the stalled group replaces its uncommitted entries.
        if round % 7 == 0 {
            world.push(STALLED, RecordKind::Vote, 0, vec![]);
            (3..=5).for_each(|place| world.entry(STALLED, place, 12_000));
        }
        if round == 30 {
            world.push(DROPPED, RecordKind::Drop, 0, vec![]);
        }
        world.run_busy_rounds(1);
        if round % 40 == 39 {
            assert!(0 < world.log.figures.rewritten && 0 < world.log.figures.compactions);
            world.assert_holds_history();
            world.restart_without_loss();
        }
    }
    assert!(world.log.index().group(DROPPED).is_none());
    assert!(
        100 < world.log.active().sequence && world.disk_bytes() < 20 * (64 << 10),
        "{}",
        world.disk_bytes()
    );
}

#[test]
fn a_group_that_has_the_log_to_itself_is_never_rewritten() {
    for group in [G1, G2] {
        let mut world = World::new();
        if group != G1 {
            world.push(CATALOG_RECORDS, RecordKind::Vote, 0, vec![1; 300]);
        }
        world.push(group, RecordKind::Vote, 0, vec![]);
        // Each small entry takes a whole block, so the log is far beyond twice its live bytes.
        for place in 1..=300 {
            world.entry(group, place, 10);
            if place % 150 == 0 {
                assert!(8 < world.log.segment_count());
                world.push(group, RecordKind::Floor, place, vec![]);
            }
            world.run_until_durable();
        }
        world.restart_without_loss();
        assert!(world.log.segment_count() <= 2 && !world.has_archive_file());
    }
}

#[test]
fn a_dropped_group_holds_no_segment_and_leaves_the_preamble() {
    let mut world = World::new();
    world.push(G2, RecordKind::Vote, 0, vec![]);
    (1..=20).for_each(|place| world.entry(G2, place, 9000));
    world.run_until_idle();
    assert!(3 <= world.log.segment_count());
    world.hold_completions();
    world.push(G2, RecordKind::Drop, 0, vec![]);
    world.append();
    world.log.retire();
    assert_eq!(world.log.segments[0].sequence, 1, "the drop is not durable yet");
    world.driver.set_order(Order::Submitted);
    // A second drop, and the drop of a group without records.
    [G2, IDLE].into_iter().for_each(|group| world.push(group, RecordKind::Drop, 0, vec![]));
    world.run_until_idle();
    assert_eq!((world.log.segment_count(), world.log.live_bytes()), (1, 0));
    world.restart_without_loss();
    assert_eq!(world.log.index().groups().count(), 0);
    world.run_busy_rounds(3);
    assert!(world.recover().unwrap().iter().all(|r| r.group == G1) && !world.has_archive_file());
}

/// The record that voids the archived ones later becomes dead itself, and its segment is retired. They must
/// not come back.
#[test]
fn archived_records_stay_void_after_a_truncation_a_reset_and_a_drop() {
    for restarts in [false, true] {
        let mut world = World::archived();
        // The live bytes keep the archive from being compacted, which would remove the void records.
        (1..=6).for_each(|place| world.entry(G2, place, 12_000));
        world.run_busy_rounds(10);
        world.entry(STALLED, 3, 10);
        world.push(STALLED, RecordKind::Floor, 3, vec![]);
        world.push(IDLE, RecordKind::Reset, 2, vec![]);
        world.push(IDLE, RecordKind::Floor, 2, vec![]);
        world.push(DROPPED, RecordKind::Drop, 0, vec![]);
        if restarts {
            world.restart_without_loss();
        }
        let sequence = world.log.active().sequence;
        world.run_busy_rounds(12);
        assert!(sequence + 1 < world.log.segments[0].sequence && world.log.archive.committed.epoch == 1);
        world.restart_without_loss();
        assert!([IDLE, STALLED].iter().all(|group| world.log.first(*group) == Slot::ZERO));
    }
}

/// The first segment is rewritten without its dead entries, and the second begins with more of them.
#[test]
fn a_gap_between_the_archive_and_the_segments_is_no_damage() {
    for kind in [RecordKind::Entry, RecordKind::Floor] {
        let mut world = World::new();
        world.entry(IDLE, 1, 10);
        (1..=12).for_each(|place| world.entry(STALLED, place, 9000));
        world.push(STALLED, kind, if kind == RecordKind::Entry { 3 } else { 8 }, vec![]);
        while world.log.figures.rewritten == 0 {
            if world.is_at_rest() {
                world.push_busy_round();
            }
            world.step();
        }
        // The log stops here, before it rewrites the second segment.
        world.append();
        while !world.log.is_quiet() {
            world.reap();
            world.append();
            world.log.write_marker(&mut world.driver);
        }
        assert_eq!(world.log.segments[0].sequence, 2);
        world.lose_power(|_| Survival::Old);
        world.restart_and_check();
        world.assert_holds_history();
    }
}

/// `World::restart_and_check` checks the order. A catalog of 12,000 bytes does not fit into a preamble.
#[test]
fn replay_meets_a_catalog_before_the_records_that_followed_it() {
    for bytes in [100, 12_000] {
        let mut world = World::new();
        for round in 0..24 {
            if round % 3 == 0 {
                world.push(CATALOG_RECORDS, RecordKind::Vote, 0, vec![round; bytes]);
            }
            world.run_busy_rounds(1);
            world.restart_without_loss();
        }
        assert_eq!(world.has_archive_file(), bytes == 12_000);
    }
}

#[test]
fn votes_and_compaction_points_survive_with_the_most_groups_and_smallest_segments() {
    let (segment_bytes, batch_bytes, body_max) = (4 << 20, 64 << 10, 1 << 20);
    let mut world = World::with(Options { segment_bytes, batch_bytes, body_max, ..options(1) });
    world.push(CATALOG_RECORDS, RecordKind::Vote, 0, vec![1; CATALOG_BYTES_MAX]);
    for group in (2..=GROUPS_MAX).map(GroupId) {
        world.push(group, RecordKind::Vote, 0, vec![]);
        world.push(group, RecordKind::Floor, 7, vec![]);
    }
    world.run_until_idle();
    let records = world.log.figures.records;
    world.run_busy_rounds(12);
    assert!(world.log.figures.records - records < 200, "no preamble repeats the idle groups");
    assert!(15_000_000 < world.log.index().usage().in_archive && world.log.segment_count() <= 3);
    let recovered = world.recover().unwrap();
    assert!(model_states(&recovered) == model_states(&world.history));
}

#[test]
fn a_segment_of_many_groups_is_checked_over_several_turns() {
    let mut world = World::with(Options { segment_bytes: 512 << 10, ..options(1) });
    let groups = || (2..3000).map(GroupId);
    groups().for_each(|group| world.entry(group, 1, 0));
    (1..=20).for_each(|place| world.entry(G1, place, 12_000));
    world.push(G1, RecordKind::Floor, 20, vec![]);
    groups().skip(1).for_each(|group| world.push(group, RecordKind::Drop, 0, vec![]));
    world.run_until_idle();
    world.push(G2, RecordKind::Drop, 0, vec![]);
    world.turn();
    assert!(world.log.segments[0].sequence == 1 && world.log.prepare_at().is_some());
    world.run_until_durable();
    assert_eq!((world.log.segment_count(), world.log.archive_bytes()), (1, 0));
}

/// The disk fills up during a rewrite. The oldest segment is released once there is space again, or (`dies`)
/// once all groups with records in it are dropped.
#[test]
fn a_full_disk_postpones_rewriting_and_does_not_hold_back_a_segment_that_dies() {
    for dies in [false, true] {
        let mut world = World::new();
        world.push_quiet_groups();
        while !world.log.is_rewriting() {
            if world.is_at_rest() {
                world.push_busy_round();
            }
            world.step();
        }
        let bytes = world.disk_bytes();
        // The archive's header fits, and its first batch does not.
        world.disk.borrow_mut().limit(Some(bytes + 8192));
        (0..1200).for_each(|_| world.step());
        assert!(world.log.failed().is_none() && world.log.is_rewriting());
        assert_eq!((world.log.segments[0].sequence, world.durable()), (1, world.history.len()));
        world.assert_holds_history();
        if dies {
            [IDLE, STALLED, DROPPED]
                .into_iter()
                .for_each(|group| world.push(group, RecordKind::Drop, 0, vec![]));
        } else {
            world.disk.borrow_mut().limit(None);
        }
        world.run_until_idle();
        assert!(1 < world.log.segments[0].sequence);
        world.restart_without_loss();
    }
}

#[test]
fn appends_do_not_wait_for_a_step_of_rewriting() {
    let mut world = World::new();
    world.push_quiet_groups();
    world.until_rewriting();
    world.hold_completions();
    assert!(world.log.rewrite(&mut world.driver));
    world.entry(STALLED, 6, 10);
    world.append();
    world.driver.finish(1);
    world.reap();
    assert_eq!((world.durable(), world.driver.outstanding()), (world.history.len(), 1));
}

#[test]
fn a_fetch_does_not_read_across_long_records_of_other_groups() {
    let mut world = World::with(Options {
        segment_bytes: 1 << 20,
        body_max: 128 << 10,
        batch_bytes: 256 << 10,
        ..options(1)
    });
    for (place, others) in (1..).zip([10, 100 << 10, 10]) {
        world.entry(G2, place, 10);
        world.entry(G1, place, others);
    }
    world.run_until_idle();
    assert_eq!([1, 3].map(|from| world.fetch_from(G2, from).len()), [2, 1]);
}

#[test]
fn a_fetch_from_a_dropped_group_is_answered_even_if_the_log_is_not_durable() {
    for durable in [true, false] {
        let mut world = World::with(Options { durable, ..options(1) });
        world.entry(G2, 1, 10);
        world.push(G2, RecordKind::Drop, 0, vec![]);
        world.run_until_idle();
        world.log.fetch(LogFetch { job: JobId(0), group: G2, from: Slot(1), count: 1, bytes: 1 });
        world.turn();
        assert_eq!(world.log.take_fetched().unwrap().records, []);
    }
}

/// Rewriting leaves out the entries that a drop has voided, so the drop must not be lost afterwards.
#[test]
fn a_rewrite_is_committed_only_when_the_records_that_it_relies_on_are_durable() {
    let mut world = World::new();
    world.push_quiet_groups();
    world.until_rewriting();
    world.hold_completions();
    world.push(IDLE, RecordKind::Drop, 0, vec![]);
    world.append();
    for _ in 0..30 {
        world.log.rewrite(&mut world.driver);
        if world.driver.outstanding() == 2 {
            world.driver.finish(1);
            world.reap();
        }
    }
    assert!(world.log.rewrite_at().is_none() && world.log.is_rewriting());
    assert_eq!((world.log.segments[0].sequence, world.log.archive_bytes()), (1, 0));
    world.driver.finish(0);
    world.reap();
    assert!(1 < world.log.segments[0].sequence && 0 < world.log.archive_bytes());
}

/// Until a durable batch records the new epoch, recovery reads the old file, so the next compaction must not
/// overwrite it.
#[test]
fn the_archive_is_compacted_again_only_when_its_epoch_is_durably_recorded() {
    let mut world = World::archived();
    [IDLE, STALLED].into_iter().for_each(|group| world.push(group, RecordKind::Drop, 0, vec![]));
    (1..=6).for_each(|place| world.entry(G2, place, 12_000));
    world.run_busy_rounds(12);
    (1..=14).for_each(|place| world.entry(GroupId(6), place, 12_000));
    world.run_busy_rounds(20);
    let epoch = world.log.archive.committed.epoch;
    world.push(GroupId(6), RecordKind::Drop, 0, vec![]);
    while world.log.archive.committed.epoch == epoch {
        world.turn();
    }
    world.hold_completions();
    world.push(G2, RecordKind::Drop, 0, vec![]);
    world.append();
    world.log.retire();
    assert!(!world.log.is_rewriting());
    world.driver.set_order(Order::Submitted);
    world.restart_without_loss();
    assert_eq!(world.log.archive.committed.epoch, epoch + 2);
}

#[test]
fn an_archived_entry_that_is_replaced_during_its_read_is_read_again() {
    let mut world = World::archived();
    world.log.fetch(LogFetch { job: JobId(0), group: STALLED, from: Slot(5), count: 1, bytes: 1 });
    world.log.run_fetches(&mut world.driver);
    let mut read = Vec::new();
    world.driver.reap(&mut read);
    world.entry(STALLED, 5, 10);
    let newer = world.history.last().unwrap().clone();
    world.run_busy_rounds(8);
    assert!(world.is_archived(STALLED, 5));
    read.into_iter().for_each(|completion| world.log.complete(completion, &mut world.driver));
    world.turns(2);
    assert_eq!(world.log.take_fetched().unwrap().records, [newer]);
}

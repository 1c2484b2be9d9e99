//! Directed tests of the log: event orders that a random run rarely reaches, each with the rule that it could
//! break.
//!
//! A `World` is a log on an in-memory disk, with the `history` of its records. `restart_and_check` recovers
//! the log, checks that it holds a prefix of the history with every durable record, and truncates the history
//! to that prefix.
//!
//! A *batch* is one write, and a *segment* is one log file. A *durability marker* is an empty batch that
//! records the earlier ones as durable. A *preamble* repeats the newest votes and compaction records at the
//! start of a segment and of each incarnation (run) of the node. A record's `place` is its slot, and a
//! `Floor` record compacts a group's log.

use super::*;
use crate::io::driver::ALIGN;
use quorate_core::base::Prng;

impl World {
    /// Appends entries of group 1 from the slot `place` until fewer than `bytes` are free in the active
    /// segment. Returns the next slot.
    fn fill(&mut self, mut place: u64, bytes: usize) -> u64 {
        while bytes < self.log.active().space() {
            self.entries(place, place + 1, 3000);
            place += 1;
        }
        place
    }
    /// Adds an entry of group 1, and submits its write without waiting for it.
    pub(super) fn append_one(&mut self, place: u64, bytes: usize) {
        self.entry(G1, place, bytes);
        self.append();
    }
    /// Cuts the power. Of the writes in flight, only those in `survivors` reach the disk.
    fn lose_power_but(&mut self, survivors: &[usize]) {
        self.lose_power(|s| if survivors.contains(&s.write) { Survival::New } else { Survival::Old });
    }
}

/// Without the incarnation number in its header, the first batch after a restart would equal the lost
/// durability marker byte for byte. The batches that followed the marker would then become valid again at the
/// next start.
#[test]
fn batches_after_a_lost_durability_marker_stay_truncated() {
    let mut world = World::new();
    world.entries(1, 3, 100);
    world.hold_completions();
    assert!(world.log.write_marker(&mut world.driver));
    world.append_one(3, 100);
    world.lose_power_but(&[1]);
    for _ in 0..3 {
        world.restart_and_check();
        assert_eq!(world.history.len(), 2);
    }
}

/// Without the checksum chain and the header's `last` checksum, the records of two incarnations could mix.
#[test]
fn a_torn_batch_never_mixes_with_an_old_one_of_the_same_number_and_position() {
    let mut prng = Prng::from_seed(3);
    let mut whole = 0;
    for round in 0..150 {
        let mut world = World::new();
        world.entries(1, 3, 100);
        // Each record header lies in its own sector, and the bodies are equal, so only the headers
        // distinguish the incarnations.
        let several = |world: &mut World| {
            for place in 3..19 {
                world.push(G1, RecordKind::Entry, place, vec![1; 512 - 112 - 8]);
            }
            world.append();
        };
        world.hold_completions();
        assert!(world.log.write_marker(&mut world.driver));
        several(&mut world);
        world.lose_power_but(&[1]);
        world.restart_and_check();
        assert_eq!(world.history.len(), 2);
        world.hold_completions();
        // The first batch after the restart took the lost marker's number and position.
        several(&mut world);
        let torn = round % 5;
        world.lose_power(|_| if prng.chance(torn, 4) { Survival::New } else { Survival::Old });
        world.restart_and_check();
        whole += usize::from(world.history.len() == 18);
        assert!([2, 18].contains(&world.history.len()));
    }
    assert!((30..150).contains(&whole));
}

/// A torn batch keeps a valid header. The next incarnation begins with a preamble that is too long for that
/// position, so the batch number is reused in the next segment, where later batches record it as durable.
#[test]
fn a_torn_batch_whose_number_goes_to_the_next_segment_is_no_damage() {
    for survivors in 1..8 {
        let mut world = World::new();
        world.push(G1, RecordKind::View, 0, vec![1; 12_000]);
        let place = world.fill(1, 2 * ALIGN);
        world.hold_completions();
        // Two records, over seven sectors.
        world.entry(G1, place, 1000);
        world.append_one(place + 1, 2000);
        world.lose_power(|sector| if sector.index < survivors { Survival::New } else { Survival::Old });
        for _ in 0..3 {
            world.restart_and_check();
        }
    }
}

/// A segment is retired only after the next one's preamble is durable, or its votes would be lost with it.
#[test]
fn a_preamble_in_flight_holds_the_old_segment() {
    let mut world = World::new();
    world.push(G1, RecordKind::Vote, 0, vec![1]);
    let place = world.fill(1, 8 << 10);
    world.push(G1, RecordKind::Floor, place - 1, vec![]);
    world.hold_completions();
    world.append();
    // The entry does not fit, so the log changes segments. The new one's first batch, with the preamble, is
    // in flight.
    world.append_one(place, 9000);
    world.driver.finish(0);
    world.reap();
    assert_eq!(world.log.segment_count(), 2);
    world.append_one(place + 1, 10);
    world.lose_power_but(&[1]);
    world.restart_and_check();
    assert_eq!(world.log.index().group(G1).unwrap().vote.as_ref().unwrap().body.bytes()[..], [1]);
}

/// A partly written preamble is written again in full. Otherwise the votes of the groups in its missing part
/// would be lost with the previous segment.
#[test]
fn a_partly_written_preamble_is_written_in_full_after_a_restart() {
    for survivors in 0..4usize {
        // A preamble repeats all groups while they take at most an eighth of a segment.
        let mut world = World::with(Options { segment_bytes: 320 << 10, ..options(1) });
        for group in 10..130 {
            world.push(GroupId(group), RecordKind::Vote, 0, vec![group as u8; 200]);
        }
        let place = world.fill(1, 8 << 10);
        world.hold_completions();
        // The preamble has more than 32 KiB, and each of its batches holds 16 KiB.
        world.append_one(place, 9000);
        assert_eq!((world.log.segment_count(), world.disk.borrow().in_flight()), (2, 3));
        world.lose_power(|s| if s.write < survivors { Survival::New } else { Survival::Old });
        world.restart_and_check();
        let place = world.history.len() as u64 - 120 + 1;
        world.push(G1, RecordKind::Floor, place - 1, vec![]);
        world.run_until_durable();
        world.write_marker();
        assert_eq!(world.log.segment_count(), 1, "the segments before are gone");
        let length = world.history.len();
        world.restart_and_check();
        assert_eq!(world.history.len(), length);
    }
}

/// Builds a log that has just begun its second segment, so that a compaction can retire the first. Returns it
/// with the next slot.
fn with_a_retired_segment(options: Options) -> (World, u64) {
    let mut world = World::with(options);
    let place = world.fill(1, 8 << 10);
    world.entries(place, place + 3, 4000);
    assert_eq!(world.log.segment_count(), 2);
    (world, place + 3)
}

/// A file is overwritten only after a durable batch has recorded that it is not needed. Otherwise recovery
/// would require it.
#[test]
fn a_file_is_reused_only_after_a_durable_batch_records_its_retirement() {
    let (mut world, place) = with_a_retired_segment(options(1));
    world.push(G1, RecordKind::Floor, place - 3, vec![]);
    world.run_until_durable();
    assert_eq!((world.log.segment_count(), world.log.figures.recycled), (1, 0));
    // The log switches to the spare, but no batch can become durable and record the retirement.
    world.hold_completions();
    (place..place + 4).for_each(|p| world.append_one(p, 9000));
    assert_eq!(world.log.segment_count(), 2);
    // The writes that prepare a segment complete, but the batches do not.
    for _ in 0..50 {
        world.log.prepare(&mut world.driver);
        world.driver.advance(Duration::from_millis(2));
        if 4 < world.driver.outstanding() {
            world.driver.finish(4);
        }
        world.reap();
    }
    world.lose_power_but(&[]);
    world.restart_and_check();
    assert_eq!(world.history.len() as u64, place);
}

/// A compaction counts only once it is durable. Otherwise a header could declare a segment unneeded although
/// the compaction record was lost.
#[test]
fn a_compaction_that_is_not_durable_frees_nothing() {
    let (mut world, place) = with_a_retired_segment(options(1));
    world.hold_completions();
    world.append_one(place, 10);
    world.push(G1, RecordKind::Floor, place - 3, vec![]);
    world.append();
    world.driver.finish(0);
    world.reap();
    world.append_one(place + 1, 10);
    world.lose_power_but(&[1]);
    world.restart_and_check();
    assert_eq!(world.history.len() as u64, place);
}

/// Recovery clears the batches that a truncation leaves in the next segment. Otherwise that segment would
/// pass for the newest, and its outdated headers would hide newer ones.
#[test]
fn a_leftover_batch_in_the_next_segment_does_not_hide_newer_headers() {
    let (mut world, place) = with_a_retired_segment(Options { spares: 2, ..options(1) });
    let place = world.fill(place, 20 << 10);
    world.hold_completions();
    // The last batch of this segment is lost, the first of the next one survives.
    world.append_one(place, 9000);
    world.append_one(place + 1, 12_000);
    assert_eq!(world.log.segment_count(), 3);
    world.lose_power_but(&[1]);
    world.restart_and_check();
    assert_eq!(world.history.len() as u64, place - 1);
    world.push(G1, RecordKind::Floor, place - 2, vec![]);
    world.run_until_durable();
    world.write_marker();
    world.run_until_durable();
    assert_eq!((world.log.segments[0].sequence, world.log.segment_count()), (2, 1));
    // The freed file has become a spare after the segment with the leftover batch.
    world.log.options.spares = 3;
    world.run_until_durable();
    assert_eq!(world.log.figures.recycled, 1);
    world.restart_and_check();
    world.entries(place, place + 30, 3000);
    world.restart_and_check();
}

#[test]
fn a_short_record_shares_the_write_of_a_long_one_behind_it() {
    let mut world = World::with(Options { batch_bytes: 2 * ALIGN, ..options(1) });
    world.entries(1, 2, 100);
    world.hold_completions();
    world.entry(G1, 2, 100);
    world.append_one(3, 3 * ALIGN);
    assert_eq!(world.log.flights.len(), 1);
    world.lose_power_but(&[0]);
    world.restart_and_check();
    assert_eq!(world.history.len(), 3);
}

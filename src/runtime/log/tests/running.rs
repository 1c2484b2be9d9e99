//! Tests the running log: the durable ticket, segment reuse, reads of old entries, a full disk, and errors.
//!
//! A `World` is a log on an in-memory disk, with the `history` of its records. `restart_and_check` recovers
//! the log, checks that it holds a prefix of the history with every durable record, and truncates the history
//! to that prefix. A *ticket* is a record's sequence number, `place` is its slot, and a `Floor` record
//! compacts a group's log. A *batch* is one write, and a *segment* is one log file. A segment's *preamble*
//! repeats the newest votes and compaction records.

use super::*;
use quorate_core::base::{JobId, Prng};
use quorate_core::wire::hop::{LogFetch, LogFetched};

fn fetch(world: &mut World, from: u64, count: usize, bytes: usize) -> LogFetched {
    world.log.fetch(LogFetch { job: JobId(from), group: G1, from: Slot(from), count, bytes });
    loop {
        world.turn();
        if let Some(fetched) = world.log.take_fetched() {
            return fetched;
        }
    }
}

#[test]
fn completions_in_any_order_raise_the_ticket_without_a_gap() {
    let mut world = World::new();
    world.run_until_durable();
    world.hold_completions();
    for place in 1..=4 {
        world.entry(G1, place, 10);
        world.append();
    }
    let mut seen = Vec::new();
    // Each index counts among the writes still in flight, so this completes the third, first, fourth and
    // second batch.
    for index in [2, 0, 1, 0] {
        world.driver.finish(index);
        world.reap();
        seen.push(world.log.durable().0);
    }
    assert_eq!(seen, [0, 1, 1, 4]);
}

#[test]
fn records_that_arrive_while_the_window_is_full_share_the_next_batch() {
    let mut world = World::new();
    world.run_until_durable();
    world.hold_completions();
    for place in 1..=24 {
        world.entry(G1, place, 10);
        world.append();
    }
    assert_eq!(world.driver.outstanding(), 4);
    let batches = world.log.figures.batches;
    world.driver.finish(0);
    world.reap();
    world.append();
    assert_eq!(world.log.figures.batches, batches + 1);
    (0..4).for_each(|_| world.driver.finish(0));
    world.reap();
    assert_eq!(world.log.durable().0, 24);
}

/// A PBFT view record with long view-changes can exceed the usual batch size. Startup must not stall on such
/// a record in the preamble.
#[test]
fn a_view_longer_than_a_batch_outlives_segments_and_restarts() {
    let mut world = World::with(Options { batch_bytes: 8 << 10, ..options(1) });
    world.run_until_durable();
    world.push(G1, RecordKind::View, 0, vec![7; 15 << 10]);
    world.run_until_durable();
    for run in 0..4 {
        world.restart_and_check();
        world.entries(1 + 8 * run, 9 + 8 * run, 4_000);
    }
    world.restart_and_check();
    assert_eq!(world.history.iter().map(|stored| stored.kind).next(), Some(RecordKind::View));
    assert!(2 < world.log.active().sequence, "several segments began with it");
}

#[test]
fn compacted_segments_are_reused_and_votes_outlive_them() {
    let mut world = World::new();
    world.push(G1, RecordKind::Vote, 0, vec![1]);
    world.push(G2, RecordKind::Vote, 0, vec![2]);
    world.entry(G2, 1, 10);
    world.push(G2, RecordKind::Floor, 1, vec![]);
    for round in 0..40u64 {
        world.entries(10 * round + 1, 10 * round + 11, 3000);
        world.push(G1, RecordKind::Floor, 10 * round + 8, vec![]);
        world.run_until_durable();
        world.write_marker();
    }
    // 400 entries of 8 KiB would take 50 segments.
    assert!(world.disk.borrow().paths().len() < 8, "{:?}", world.disk.borrow().paths());
    assert!(30 < world.log.figures.recycled);
    let whole = world.history.len();
    world.restart_and_check();
    assert_eq!(world.history.len(), whole);
    let group = world.log.index().group(G2).unwrap();
    assert_eq!(group.vote.as_ref().unwrap().body.bytes()[..], [2]);
    world.entries(401, 450, 3000);
    world.restart_and_check();
    assert_eq!(world.history.len(), whole + 49);
}

#[test]
fn a_segment_that_a_group_still_needs_is_kept() {
    let mut world = World::new();
    world.entry(G2, 1, 10);
    for round in 0..5u64 {
        world.entries(10 * round + 1, 10 * round + 11, 3000);
        world.push(G1, RecordKind::Floor, 10 * round + 8, vec![]);
        world.run_until_durable();
        world.write_marker();
    }
    assert_eq!(world.log.figures.recycled, 0);
    assert_eq!(world.log.segments[0].sequence, 1);
    world.push(G2, RecordKind::Floor, 1, vec![]);
    world.run_until_durable();
    assert!(1 < world.log.segments[0].sequence);
}

#[test]
fn a_reset_and_a_truncation_void_the_entries_that_they_replace() {
    let mut world = World::new();
    world.entries(1, 9, 100);
    world.push(G1, RecordKind::Entry, 5, b"other".to_vec());
    world.run_until_durable();
    world.push(G1, RecordKind::Reset, 100, vec![]);
    world.entries(101, 104, 100);
    world.push(G1, RecordKind::Entry, 102, b"other".to_vec());
    world.run_until_durable();
    let group = world.log.index().group(G1).unwrap();
    assert_eq!((group.places(), group.compacted_slot()), (101..103, Slot(100)));
    world.restart_and_check();
    assert_eq!(world.log.index().group(G1).unwrap().places(), 101..103);
}

#[test]
fn old_entries_are_read_back_within_the_bounds_that_were_asked_for() {
    let mut world = World::new();
    for place in 1..60 {
        world.entry(G1, place, 2000);
        world.entry(G2, place, 500);
        world.turn();
    }
    world.run_until_durable();
    let places = |f: &LogFetched| f.records.iter().map(|r| r.place.0).collect::<Vec<_>>();
    let mut from = 1;
    while from < 60 {
        let fetched = fetch(&mut world, from, 7, 100_000);
        assert!((1..=7).contains(&fetched.records.len()));
        let want: Vec<Stored> =
            model_states(&world.history)[&G1].entries.range(from..).map(|e| e.1.clone()).collect();
        assert_eq!(fetched.records[..], want[..fetched.records.len()]);
        from += fetched.records.len() as u64;
    }
    assert_eq!(places(&fetch(&mut world, 3, 7, 4100)), [3, 4]);
    assert_eq!(places(&fetch(&mut world, 3, 7, 1)), [3]);
    world.push(G1, RecordKind::Floor, 10, vec![]);
    world.run_until_durable();
    assert_eq!(places(&fetch(&mut world, 10, 7, 4000)), [0u64; 0]);
    assert_eq!(places(&fetch(&mut world, 11, 1, 4000)), [11]);
    world.restart_and_check();
    assert_eq!(places(&fetch(&mut world, 59, 7, 4000)), [59]);
    assert_eq!(places(&fetch(&mut world, 60, 7, 4000)), [0u64; 0]);
}

#[test]
fn a_fetch_waits_for_durability_and_never_returns_a_truncated_entry() {
    let mut world = World::new();
    world.entries(1, 5, 100);
    world.hold_completions();
    world.entry(G1, 5, 100);
    world.append();
    world.log.fetch(LogFetch { job: JobId(1), group: G1, from: Slot(5), count: 1, bytes: 1 });
    assert_eq!(world.log.run_fetches(&mut world.driver), 0);
    world.driver.finish(0);
    world.reap();
    assert_eq!(world.log.run_fetches(&mut world.driver), 1);
    // The entry is replaced while the read is in flight.
    world.push(G1, RecordKind::Entry, 5, b"newer".to_vec());
    world.append();
    world.driver.finish(0);
    world.reap();
    assert_eq!(world.log.take_fetched(), None);
    world.driver.set_order(Order::Submitted);
    while world.log.can_fetch() && world.log.durable() < Ticket(6) {
        world.turn();
    }
    world.turn();
    world.turn();
    let fetched = world.log.take_fetched().unwrap();
    assert_eq!(fetched.records, [world.history[5].clone()]);
}

#[test]
fn fetching_a_corrupt_entry_stops_the_node_without_an_answer() {
    let mut world = World::new();
    world.entries(1, 5, 100);
    let at = world.log.index().group(G1).unwrap().entry(Slot(2)).unwrap();
    world.disk.borrow_mut().tamper(&file(1), &mut |c| c[at.position as usize + 150] ^= 1);
    world.log.fetch(LogFetch { job: JobId(1), group: G1, from: Slot(2), count: 1, bytes: 1 });
    world.turns(3);
    assert_eq!(world.log.take_fetched(), None);
    let text = world.log.failed().unwrap().to_string();
    assert!(text.contains("wal/0001.wal is damaged at offset"), "{text}");
}

#[test]
fn a_failed_write_ends_the_log_and_acknowledges_nothing_more() {
    let mut world = World::new();
    world.entries(1, 3, 100);
    world.disk.borrow_mut().fail_next_write(5);
    world.entry(G1, 3, 100);
    world.append();
    world.reap();
    assert_eq!(world.log.durable(), Ticket(2));
    let text = world.log.failed().unwrap().to_string();
    assert!(text.contains("writing wal/0001.wal at offset") && text.contains("error 5"), "{text}");
    // The write is never retried, because a second sync might report success for pages that the kernel has
    // dropped.
    world.entry(G1, 4, 100);
    world.append();
    assert!(!world.log.write_marker(&mut world.driver) && !world.log.prepare(&mut world.driver));
    assert_eq!(world.driver.outstanding(), 0);
}

#[test]
fn a_full_disk_is_known_before_anything_is_half_written_and_is_survived() {
    let mut world = World::new();
    world.run_until_durable();
    let held: usize =
        world.disk.borrow().paths().iter().map(|p| world.disk.borrow().content(p).unwrap().len()).sum();
    world.disk.borrow_mut().limit(Some(held as u64 + 10_000));
    let mut place = 1;
    // The front end refuses writes when the free space falls below what may be in flight.
    while 20_000 < world.log.space() {
        world.entry(G1, place, 3000);
        place += 1;
        world.turns(3);
    }
    assert!(world.log.is_disk_full() && world.log.failed().is_none());
    assert_eq!(world.log.durable().0, place - 1);
    // If more records arrive anyway, they wait and are not acknowledged.
    for _ in 0..12 {
        world.entry(G1, place, 3000);
        place += 1;
        world.turn();
    }
    let stuck = world.log.durable();
    assert!(stuck < Ticket(place - 1) && world.log.failed().is_none());
    world.disk.borrow_mut().limit(None);
    world.driver.advance(Duration::from_secs(1));
    world.run_until_durable();
    assert_eq!(world.log.durable(), Ticket(place - 1));
    world.restart_and_check();
    assert_eq!(world.history.len(), place as usize - 1);
}

#[test]
fn on_a_short_disk_the_log_gives_back_all_free_files_but_one() {
    let mut world = World::new();
    world.entries(1, 200, 3000);
    world.push(G1, RecordKind::Floor, 199, Vec::new());
    world.entries(200, 204, 3000);
    let files_with_space = |world: &World| {
        let disk = world.disk.borrow();
        disk.paths().iter().filter(|path| !disk.content(path).unwrap().is_empty()).count()
    };
    assert!(10 < files_with_space(&world));
    world.log.space_max.set(1 << 20);
    world.turn();
    assert_eq!(files_with_space(&world), world.log.segments.len() + world.log.spares.len() + 1);
    world.lose_power(|_| Survival::Old);
    world.restart_and_check();
    world.entries(204, 400, 3000);
    world.restart_and_check();
    assert_eq!((world.history.len(), world.log.figures.created), (400, 0));
}

/// On a copy-on-write file system an overwrite needs space too. The injected errors are `ENOSPC` (28) and
/// `EDQUOT` (122).
#[test]
fn a_batch_that_finds_no_space_is_not_acknowledged_and_is_written_again() {
    let mut world = World::new();
    world.entries(1, 3, 3000);
    let pause = |world: &mut World| {
        world.reap();
        assert!(world.log.is_disk_full() && world.log.failed().is_none());
        assert_eq!((world.log.durable(), world.log.known_space()), (Ticket(2), 0));
        assert_eq!(world.log.retry(&mut world.driver), 0, "not at once");
        world.driver.advance(world.log.retry_at().unwrap().since(world.driver.now()));
    };
    world.disk.borrow_mut().fail_next_write(28);
    // The second batch is written, after the gap that the first has left.
    (3..=4).for_each(|place| world.append_one(place, 3000));
    pause(&mut world);
    world.disk.borrow_mut().fail_next_write(122);
    assert_eq!(world.log.retry(&mut world.driver), 1);
    pause(&mut world);
    assert_eq!(world.log.retry(&mut world.driver), 1);
    world.run_until_durable();
    assert_eq!((world.log.durable(), world.log.known_space()), (Ticket(4), u64::MAX));
    world.restart_and_check();
    assert_eq!(world.history.len(), 4);
}

/// This happens when client connections have used up the process's file descriptors.
#[test]
fn the_log_continues_in_its_existing_files_when_it_cannot_create_one() {
    let mut world = World::new();
    world.run_until_durable();
    world.disk.borrow_mut().refuse_files(Some(24));
    let mut place = 1;
    while !world.log.is_disk_full() {
        world.entry(G1, place, 3000);
        world.turns(3);
        place += 1;
    }
    assert!(world.log.failed().is_none());
    assert_eq!(world.log.durable().0, place - 1);
    world.disk.borrow_mut().refuse_files(None);
    world.driver.advance(Duration::from_secs(1));
    world.run_until_durable();
    assert!(!world.log.is_disk_full());
    world.restart_and_check();
    assert_eq!(world.history.len(), place as usize - 1);
}

#[test]
fn the_log_works_without_direct_io_and_preallocation_and_reports_it() {
    let disk = Disk::shared();
    disk.borrow_mut().refuse_direct();
    let mut world = World::on(disk, options(1));
    assert!(world.log.is_buffered() && world.log.cannot_allocate);
    world.entries(1, 60, 3000);
    assert!(2 < world.log.segment_count());
    world.restart_and_check();
    assert_eq!(world.history.len(), 59);
}

/// Appends entries one write at a time until the log begins its second segment. Returns how many bytes of
/// that segment were zeroed by then.
fn zeros_of_the_second_segment(world: &mut World) -> u32 {
    let mut filled = 0;
    for place in 1.. {
        world.entry(G1, place, 3000);
        while world.log.durable().0 < place {
            world.turn();
        }
        if world.log.segment_count() == 2 {
            break;
        }
        filled = world.log.preparing.as_ref().map_or(world.options.segment_bytes, |p| p.filled);
    }
    filled
}

#[test]
fn on_a_busy_disk_the_next_segment_is_used_before_it_is_fully_zeroed() {
    let mut world = World::new();
    assert_eq!(zeros_of_the_second_segment(&mut world), world.options.segment_bytes);
    let mut world = World::new();
    // Start high, because the moving average loses an eighth with each write, and these writes take no time.
    world.log.recent_latency = Duration::from_secs(3600);
    assert!(zeros_of_the_second_segment(&mut world) < world.options.segment_bytes);
    let length = world.history.len();
    world.restart_and_check();
    assert_eq!(world.history.len(), length);
}

#[test]
fn no_record_is_written_to_a_segment_while_zeros_are_in_flight() {
    let mut world = World::new();
    // The second segment is ready, and its first write of zeros is in flight.
    while world.log.spares.is_empty() || world.driver.outstanding() == 0 {
        world.log.prepare(&mut world.driver);
        if world.log.spares.is_empty() {
            world.reap();
        }
        world.driver.advance(Duration::from_millis(2));
    }
    world.hold_completions();
    (1..=8).for_each(|place| world.append_one(place, 12_000));
    while 1 < world.driver.outstanding() {
        world.driver.finish(1);
        world.reap();
        world.append();
    }
    assert_eq!(world.log.segment_count(), 1, "it waits for the zeros");
    world.driver.finish(0);
    world.reap();
    world.append();
    assert_eq!(world.log.segment_count(), 2);
}

#[test]
fn an_idle_log_has_no_deadline() {
    let mut world = World::new();
    world.entries(1, 5, 100);
    world.write_marker();
    assert_eq!((world.log.marker_at(), world.log.prepare_at()), (None, None));
    world.driver.set_order(Order::Shuffled(Prng::from_seed(1)));
    assert_eq!(world.turn(), 0);
}

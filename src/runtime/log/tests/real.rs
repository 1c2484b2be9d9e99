//! Tests the log on a real file system through io_uring.
//!
//! The *superblock* is the file that numbers a node's runs (`generation`). The *archive* holds the live
//! records of released log files. A `World`, the harness of the in-memory tests, serves here only to make
//! records.

use super::*;
use crate::io::uring::{Uring, UringOptions};
use crate::log::{Superblock, superblock};

/// A temporary directory, which is removed on drop.
struct Data(PathBuf);
impl Drop for Data {
    fn drop(&mut self) {
        std::fs::remove_dir_all(&self.0).unwrap();
    }
}

/// One run of a node: opens the superblock, recovers, appends `count` entries, and stops without a clean
/// shutdown. Returns the run's number and the recovered records.
fn run_node(data: &Data, count: u64) -> (u64, Vec<Stored>) {
    let mut driver = Uring::new(UringOptions::from_environment()).unwrap();
    let mut block = Superblock::open(&mut driver, &data.0, identity(), [1; 32]).unwrap();
    let options = Options {
        segment_bytes: 4 << 20,
        ..Options::usual(data.0.join("wal"), identity(), block.generation, block.established)
    };
    let mut recovered = Vec::new();
    let mut log = Log::recover(&mut driver, options, &mut |s| recovered.push(s)).unwrap();
    block.establish(&mut driver, &data.0).unwrap();
    log.start(1, &mut driver).unwrap();
    let first = recovered.iter().filter(|r| r.kind == RecordKind::Entry).count() as u64 + 1;
    let mut next = (1..=count).map(|i| {
        let body = Body::new(Bytes::from(vec![i as u8; if i % 50 == 0 { 1 << 20 } else { 1000 }]));
        let (group, kind, place) = (G1, RecordKind::Entry, Slot(first + i - 1));
        Stored { ticket: Ticket(i), group, kind, place, meta: Meta::new(b"term"), body }
    });
    let mut completions = Vec::new();
    while log.durable() < Ticket(count) {
        log.append(&mut driver, &mut || next.next());
        log.prepare(&mut driver);
        driver.park(log.prepare_at());
        driver.reap(&mut completions);
        completions.drain(..).for_each(|c| log.complete(c, &mut driver));
        assert!(log.failed().is_none());
    }
    (block.generation, recovered)
}

#[test]
fn a_node_runs_three_times_on_a_real_disk() {
    let data = Data(std::env::temp_dir().join(format!("quorate-log-real-{}", std::process::id())));
    superblock::create(&data.0, identity(), 1).unwrap();
    for (run, count) in [(1, 260), (2, 120), (3, 1)] {
        let (generation, recovered) = run_node(&data, count);
        assert_eq!(generation, run);
        let expected = [0, 0, 260, 380][run as usize];
        assert_eq!(recovered.len(), expected);
        assert!(recovered.iter().zip(1..).all(|(r, place)| r.place == Slot(place)));
        assert_eq!(recovered.iter().filter(|r| r.body.len() == 1 << 20).count(), [0, 0, 5, 7][run as usize]);
    }
}

#[test]
fn the_archive_is_written_compacted_and_recovered_on_a_real_disk() {
    let data = Data(std::env::temp_dir().join(format!("quorate-log-archive-{}", std::process::id())));
    std::fs::create_dir_all(&data.0).unwrap();
    let options = |generation| Options { directory: data.0.clone(), ..options(generation) };
    let mut driver = Uring::new(UringOptions::from_environment()).unwrap();
    let mut log = Log::recover(&mut driver, options(1), &mut |_| {}).unwrap();
    log.start(1, &mut driver).unwrap();
    let (mut script, mut taken, mut completions) = (World::new(), 0, Vec::new());
    script.push_quiet_groups();
    for round in 0..16 {
        if round == 8 {
            script.push(groups::DROPPED, RecordKind::Drop, 0, vec![]);
            script.push(groups::IDLE, RecordKind::Floor, 5, vec![]);
            script.push(groups::STALLED, RecordKind::Floor, 3, vec![]);
        }
        script.push_busy_round();
        while taken < script.history.len() || !log.is_quiet() || log.is_rewriting() {
            let mut rest = script.history[taken..].iter().cloned();
            taken += log.append(&mut driver, &mut || rest.next());
            log.write_marker(&mut driver);
            log.prepare(&mut driver);
            driver.park(Some(driver.now().after(Duration::from_millis(1))));
            driver.reap(&mut completions);
            completions.drain(..).for_each(|c| log.complete(c, &mut driver));
            assert!(log.failed().is_none(), "{:?}", log.failed());
        }
    }
    assert!(0 < log.figures.compactions && 0 < log.index().usage().in_archive);
    // A write of zeros to the next segment may still be in flight.
    while log.preparing.is_some() {
        log.prepare(&mut driver);
        driver.park(log.prepare_at());
        driver.reap(&mut completions);
        completions.drain(..).for_each(|c| log.complete(c, &mut driver));
    }
    let mut recovered = Vec::new();
    Log::recover(&mut driver, options(2), &mut |stored| recovered.push(stored)).unwrap();
    assert_eq!(model_states(&recovered), model_states(&script.history));
}

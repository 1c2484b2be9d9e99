//! Tests the log's external interfaces: offline inspection of its files, and the `LogAgent` with its queues
//! (rings) and shared counters.
//!
//! A `World` is a log on an in-memory disk, with the `history` of its records. The agent's tests also use one
//! only to make records. A record's `place` is its slot, its *ticket* is its sequence number, and a `Floor`
//! record compacts a group's log. The *archive* holds the live records of released segments (log files),
//! which *rewriting* copies there.

use super::super::inspect::{self, Line};
use super::super::{LogAgent, LogStatus, Rings};
use super::*;
use crate::io::Agent;
use crate::meter::{Metered, Report};
use quorate_core::base::ring::{Consumer, Producer, ring};
use quorate_core::base::{JobId, SharedCounter};
use quorate_core::wire::hop::{LogFetch, LogFetched};

/// A copy of the in-memory disk's files in a real directory, which is removed on drop.
struct Exported(PathBuf);
impl Exported {
    fn of(world: &World, name: &str) -> Exported {
        let data = std::env::temp_dir().join(format!("quorate-inspect-{name}-{}", std::process::id()));
        std::fs::create_dir_all(data.join("wal")).unwrap();
        let disk = world.disk.borrow();
        disk.paths().iter().for_each(|p| std::fs::write(data.join(p), disk.content(p).unwrap()).unwrap());
        Exported(data)
    }
}
impl Drop for Exported {
    fn drop(&mut self) {
        std::fs::remove_dir_all(&self.0).unwrap();
    }
}

#[test]
fn inspection_reports_the_same_contents_and_errors_as_recovery() {
    let mut world = World::new();
    world.push(G1, RecordKind::Vote, 0, vec![]);
    world.entries(1, 30, 4500);
    world.push(G1, RecordKind::Floor, 4, vec![]);
    world.run_until_durable();
    world.write_marker();
    let exported = Exported::of(&world, "whole");
    let (mut lines, mut last) = (Vec::new(), (0, 0));
    let tell = &mut |line| lines.push(line);
    let progress = &mut |done, total| {
        assert!(last.0 <= done && done <= total);
        last = (done, total);
    };
    let report = inspect::log(&exported.0, identity(), 0, progress, tell).unwrap();
    assert_eq!(last.0, last.1);
    assert_eq!((report.segments, report.last_batch), (world.log.segment_count() as u64, world.log.number));
    let group = &report.groups[0];
    assert_eq!((group.floor, group.first, group.last, group.vote), (4, 5, 29, true));
    let records = lines.iter().filter(|l| matches!(l, Line::Record { .. })).count() as u64;
    assert_eq!(report.records, records);
    assert!(31 <= records && lines[0].to_string().starts_with("segment 1 in"), "{}", lines[0]);

    let at = world.log.index().group(G1).unwrap().entry(Slot(20)).unwrap();
    let number = world.log.file_of(at.segment).unwrap();
    world.disk.borrow_mut().tamper(&file(number), &mut |c| c[at.position as usize + 700] ^= 1);
    let exported = Exported::of(&world, "damaged");
    let found = inspect::log(&exported.0, identity(), 0, &mut |_, _| {}, &mut |_| {}).unwrap_err();
    let refused = world.recover().unwrap_err();
    for error in [found, refused] {
        match error {
            LogError::Damaged { file: named, offset, .. } => {
                assert!(named.ends_with(file(number)));
                assert_eq!(offset, u64::from(at.position));
            }
            other => panic!("{other}"),
        }
    }
}

#[test]
fn inspection_reports_the_archive_and_its_damage() {
    let mut world = World::archived();
    world.push(groups::DROPPED, RecordKind::Drop, 0, vec![]);
    world.run_until_idle();
    let (exported, mut lines) = (Exported::of(&world, "archive"), Vec::new());
    let report =
        inspect::log(&exported.0, identity(), 0, &mut |_, _| {}, &mut |line| lines.push(line)).unwrap();
    let archive = report.archive.unwrap();
    assert_eq!((archive.bytes, report.live_bytes), (world.log.archive_bytes(), world.log.live_bytes()));
    let groups: Vec<_> = report.groups.iter().map(|g| (g.group, g.archived_bytes)).collect();
    assert_eq!(groups, [(1, 0), (3, 4 * 3120), (4, 4 * 3120)]);
    assert_eq!((report.groups[1].first, report.groups[1].last, archive.live_bytes), (2, 5, 8 * 3120));
    assert_eq!(lines.iter().filter(|l| matches!(l, Line::Archived { .. })).count() as u64, archive.records);
    assert!(lines[0].to_string().starts_with("archive in "), "{}", lines[0]);

    let inspect = || inspect::log(&exported.0, identity(), 0, &mut |_, _| {}, &mut |_| {}).unwrap_err();
    let mut bytes = std::fs::read(&archive.file).unwrap();
    bytes[5000] ^= 1;
    std::fs::write(&archive.file, bytes).unwrap();
    assert!(matches!(inspect(), LogError::Damaged { file, .. } if file == archive.file));
    std::fs::remove_file(&archive.file).unwrap();
    assert!(matches!(inspect(), LogError::MissingArchive { .. }));
}

/// The other agents' ends of the log agent's rings and counters.
struct Ends {
    records: Producer<Stored>,
    fetches: Producer<LogFetch>,
    fetched: Consumer<LogFetched>,
    durable: SharedCounter,
    status: LogStatus,
}

fn agent(log: Log) -> (LogAgent, Ends) {
    let (records, fetches, fetched) = (ring(64), ring(8), ring(1));
    let (durable, status) = (SharedCounter::new(0), LogStatus::default());
    let rings = Rings {
        records: records.1,
        fetches: fetches.1,
        fetched: fetched.0,
        durable: durable.clone(),
        status: status.clone(),
        doorbell: None,
    };
    let ends = Ends { records: records.0, fetches: fetches.0, fetched: fetched.1, durable, status };
    (LogAgent::new(log, rings), ends)
}

/// One turn of the agent's thread: handles the completions, and lets the agent work. Returns how much work it
/// did.
fn turn(driver: &mut MemoryDriver, agent: &mut LogAgent) -> usize {
    let mut completions = Vec::new();
    driver.reap(&mut completions);
    assert!(completions.iter().all(|c| c.token.agent == 2));
    completions.into_iter().for_each(|c| agent.complete(c, driver));
    agent.work(driver)
}

#[test]
fn the_agent_publishes_the_ticket_answers_fetches_and_goes_idle() {
    let World { mut driver, log, .. } = World::new();
    let (mut agent, Ends { mut records, mut fetches, mut fetched, durable, status }) = agent(log);
    agent.start(2, &mut driver).unwrap();
    let turns = |driver: &mut MemoryDriver, agent: &mut LogAgent| {
        let mut idle = 0;
        while idle < 3 {
            idle = if turn(driver, agent) == 0 { idle + 1 } else { 0 };
            if let Some(at) = agent.deadline() {
                driver.park(Some(at));
                idle = 0;
            }
        }
    };
    turns(&mut driver, &mut agent);
    let mut world = World::new();
    for place in 1..=40 {
        world.entry(G1, place, 900);
    }
    world.history.iter().for_each(|r| records.push(r.clone()).unwrap());
    turns(&mut driver, &mut agent);
    assert_eq!((durable.get(), agent.log().durable()), (40, Ticket(40)));
    assert_eq!(status.space.get(), u64::MAX, "segments can be made: there is always more");
    assert_eq!((status.segments.get(), status.first.get()), (agent.log().segment_count() as u64, 1));
    assert!(agent.failure().is_none() && agent.deadline().is_none(), "at rest nothing is due");

    // Answers wait when nobody takes them, and none is lost.
    for job in 1..=8 {
        let fetch = LogFetch { job: JobId(job), group: G1, from: Slot(job), count: 2, bytes: 9000 };
        fetches.push(fetch).unwrap();
    }
    let mut jobs = Vec::new();
    for _ in 0..8 {
        turns(&mut driver, &mut agent);
        let answer = fetched.pop().unwrap();
        let from = answer.job.0 as usize;
        assert_eq!(answer.records, world.history[from - 1..from + 1]);
        jobs.push(answer.job.0);
    }
    jobs.sort_unstable();
    assert_eq!(jobs, [1, 2, 3, 4, 5, 6, 7, 8]);
}

type Labels<'a> = &'a [(&'static str, &'a str)];

/// The values of the metrics, by name and labels.
#[derive(Default)]
struct Series(BTreeMap<String, f64>);
impl Report for Series {
    fn counter(&mut self, name: &'static str, help: &'static str, labels: Labels<'_>, value: u64) {
        self.gauge(name, help, labels, value as f64);
    }
    fn gauge(&mut self, name: &'static str, _: &'static str, labels: Labels<'_>, value: f64) {
        let labels: Vec<String> = labels.iter().map(|(name, value)| format!("{name}={value}")).collect();
        self.0.insert(format!("{name} {}", labels.join(",")), value);
    }
    fn latency(&mut self, _: &'static str, _: &'static str, _: Labels<'_>, _: &hdrhistogram::Histogram<u64>) {
    }
}

#[test]
fn the_agent_rewrites_by_its_own_deadlines_and_reports_the_archive() {
    let World { mut driver, log, .. } = World::with(Options { shard: 2, ..options(1) });
    let (agent, mut ends) = agent(log);
    let mut agent = agent.with_group_metrics_up_to(|| groups::IDLE);
    agent.start(2, &mut driver).unwrap();
    let mut world = World::new();
    world.push_quiet_groups();
    (0..8).for_each(|_| world.push_busy_round());
    for record in world.history {
        ends.records.push(record).unwrap();
        while 0 < turn(&mut driver, &mut agent) + driver.outstanding() || agent.deadline().is_some() {
            driver.park(agent.deadline());
        }
    }
    let mut series = Series::default();
    agent.report(&mut series);
    let value = |name: &str| series.0[&format!("quorate_log_{name} shard=2")] as u64;
    assert!(0 < value("rewritten_segments_total") && value("rewriting") == 0);
    assert!(
        12 * 3120 < value("archive_bytes") && value("archive_bytes") == value("archive_written_bytes_total")
    );
    assert_eq!(ends.status.bytes.get(), ends.status.segments.get() * (64 << 10) + value("archive_bytes"));
    let groups = series.0.keys().filter_map(|key| key.strip_prefix("quorate_log_entries "));
    assert_eq!(groups.collect::<Vec<_>>(), ["group=1,shard=2", "group=3,shard=2"]);
}

#[test]
fn a_log_that_is_not_durable_writes_records_together_after_a_delay() {
    let World { mut driver, log, .. } = World::with(Options { durable: false, ..options(1) });
    let (mut agent, mut ends) = agent(log);
    agent.start(2, &mut driver).unwrap();
    while 0 < turn(&mut driver, &mut agent) || driver.outstanding() != 0 {}
    let (batches, mut world) = (agent.log().number, World::new());
    (1..=3).for_each(|place| world.entry(G1, place, 900));
    // One fetch asks for an entry that has arrived but is not written yet, so it waits too.
    let fetch = LogFetch { job: JobId(1), group: G1, from: Slot(2), count: 1, bytes: 9000 };
    ends.fetches.push(fetch).unwrap();
    for record in &world.history {
        ends.records.push(record.clone()).unwrap();
        turn(&mut driver, &mut agent);
    }
    assert_eq!((ends.durable.get(), agent.log().number), (0, batches));
    let answer = loop {
        turn(&mut driver, &mut agent);
        driver.park(agent.deadline());
        if let Some(answer) = ends.fetched.pop() {
            break answer;
        }
    };
    assert_eq!((ends.durable.get(), agent.log().number), (3, batches + 1), "one write for all");
    assert_eq!(answer.records, world.history[1..2]);
}

#[test]
fn a_flush_delay_holds_the_durable_ticket_back_until_it_is_over_or_lifted() {
    let World { mut driver, log, .. } = World::new();
    let (agent, mut ends) = agent(log);
    let delay = std::time::Duration::from_secs(5);
    let nanos = SharedCounter::new(delay.as_nanos() as u64);
    let mut agent = agent.with_flush_delay(nanos.clone());
    agent.start(2, &mut driver).unwrap();
    let mut world = World::new();
    (1..=2).for_each(|place| world.entry(G1, place, 900));
    for (ticket, is_lifted) in [(1, false), (2, true)] {
        let start = driver.now();
        ends.records.push(world.history[ticket - 1].clone()).unwrap();
        while 0 < turn(&mut driver, &mut agent) || driver.outstanding() != 0 {}
        assert!(ends.durable.get() < ticket as u64);
        if is_lifted {
            nanos.set(0);
        }
        while ends.durable.get() < ticket as u64 {
            driver.park(agent.deadline());
            turn(&mut driver, &mut agent);
        }
        assert_eq!(driver.now().since(start) < delay, is_lifted);
    }
}

#[test]
fn records_wait_for_the_write_in_flight_only_on_a_fast_saturated_disk() {
    // The usual write's length and duration, and whether new records wait. The fastest write took 100 us.
    for (bytes, micros, waits) in
        [(150_000, 1000, true), (4096, 1000, false), (150_000, 200, false), (150_000, 9000, false)]
    {
        let World { mut driver, mut log, .. } = World::new();
        log.figures.sync.reset();
        log.figures.sync.record(100_000).unwrap();
        (log.mean_write_bytes, log.recent_latency) = (bytes, std::time::Duration::from_micros(micros));
        let (mut agent, mut ends) = agent(log);
        agent.start(2, &mut driver).unwrap();
        let mut world = World::new();
        (1..=3).for_each(|place| world.entry(G1, place, 900));
        for record in &world.history {
            ends.records.push(record.clone()).unwrap();
            agent.work(&mut driver);
        }
        assert_eq!(agent.log().flights.len(), if waits { 1 } else { 3 });
        while 0 < turn(&mut driver, &mut agent) || driver.outstanding() != 0 {}
        assert_eq!(ends.durable.get(), 3);
    }
}

#[test]
fn the_agent_reports_a_fatal_error() {
    let World { mut driver, disk, log, .. } = World::new();
    let (mut agent, Ends { mut records, durable, .. }) = agent(log);
    agent.start(2, &mut driver).unwrap();
    let mut world = World::new();
    world.entry(G1, 1, 10);
    records.push(world.history[0].clone()).unwrap();
    disk.borrow_mut().fail_next_write(5);
    agent.work(&mut driver);
    assert_eq!((turn(&mut driver, &mut agent), durable.get(), agent.deadline()), (0, 0, None));
    assert!(agent.failure().unwrap().contains("Check the disk"));
}

//! Tests of commands on a collection that is much larger than the cache, with and without disk damage.

use super::storage::{NODES, Run};
use crate::full::inspect::Waiter;
use crate::options::ProtocolName::{self, Pbft, Raft};
use crate::violation::{hold, violates};
use quorate_core::base::GROUP_ONE;
use quorate_core::base::ReadMode;

const PROGRESS: &str = "no command stops its group";
const BOUNDED: &str = "no command holds its whole collection";
const CACHE_BYTES: u64 = 16 << 10;
const JOBS: usize = 200;

fn job(number: usize) -> String {
    format!("{number:04}").repeat(250)
}

/// A cluster with a list of about twelve times the cache's size.
fn with_queue(protocol: ProtocolName) -> Run {
    let mut run = Run::with(protocol, 30, |_| ());
    for node in 0..NODES {
        let instance = run.world.nodes[node].instance.as_ref().expect("no fault is injected");
        instance.directory.storage().set_limits(CACHE_BYTES, u64::MAX);
        run.values(node).expect("it runs").slack_bytes.set(CACHE_BYTES);
    }
    for number in 0..JOBS {
        expect(&mut run, &format!("RPUSH a:jobs {}", job(number)), &(number + 1).to_string());
    }
    run
}

fn expect(run: &mut Run, command: &str, expected: &str) {
    let reply = run.ask(command);
    hold!(PROGRESS, reply.as_deref() == Some(expected), "{command:.30} gives {reply:.60?}");
}

/// Runs the cluster, and fails if a node is busy for 10 ms in a row. A store that waits for itself never runs
/// out of work, which would make each simulated millisecond take very long.
fn run_without_spinning(run: &mut Run, milliseconds: usize) {
    let mut busy_ms = 0;
    for _ in 0..milliseconds {
        run.world.run_for(1);
        let mut instances = run.world.nodes.iter().flat_map(|node| &node.instance);
        busy_ms = if instances.any(|instance| !instance.restless().is_empty()) { busy_ms + 1 } else { 0 };
        hold!(PROGRESS, busy_ms < 10, "a node has worked without a pause for {busy_ms} ms");
    }
}

/// Each node removes jobs, so that one scan closely follows another.
fn remove_jobs(run: &mut Run) {
    for round in 0..3 {
        for node in 0..NODES {
            let command = format!("LREM a:jobs 0 {}", job(7 * (round * NODES + node)));
            run.world.submit((node, GROUP_ONE), &[&command], None, Waiter::Scenario);
        }
        run_without_spinning(run, 1000);
        expect(run, "LLEN a:jobs", &(JOBS - (round + 1) * NODES).to_string());
    }
}

/// A command may exceed the cache by `slack_bytes`.
fn scan_and_copy(protocol: ProtocolName, slack_bytes: u64) {
    let mut run = with_queue(protocol);
    let all = Vec::from_iter((0..NODES).filter_map(|node| run.values(node)));
    for values in &all {
        values.slack_bytes.set(slack_bytes);
        values.counters.excess_bytes_max.set(0);
    }
    remove_jobs(&mut run);
    expect(&mut run, "COPY a:jobs a:copy", "1");
    expect(&mut run, "LTRIM a:copy 0 9", "OK");
    for values in all {
        let excess = values.counters.excess_bytes_max.get();
        hold!(BOUNDED, excess <= 4 * CACHE_BYTES, "{protocol:?} exceeds the cache by {excess} bytes");
    }
    run.finish();
}

#[test]
fn scans_of_a_list_larger_than_the_cache_stop_no_group() {
    [Raft, Pbft].into_iter().for_each(|protocol| scan_and_copy(protocol, CACHE_BYTES));
}

#[test]
fn a_command_that_holds_its_whole_collection_is_noticed() {
    violates("no command holds its whole collection", || scan_and_copy(Raft, 100 * CACHE_BYTES));
}

/// Zeroes the files of a node's values.
fn damage_values(run: &mut Run, node: usize) {
    let data_disk = &mut run.world.nodes[node].data_disk;
    let paths = data_disk.paths().filter(|path| path.extension().is_some_and(|it| it == "values"));
    for path in Vec::from_iter(paths.map(std::path::Path::to_owned)) {
        let len = data_disk.readable_content(&path).len();
        data_disk.corrupt((&path, 0), &vec![0; len], false, 0);
    }
}

fn ask_at(run: &mut Run, node: usize, command: &str, mode: Option<ReadMode>) -> Option<String> {
    run.world.calls.last = None;
    run.world.submit((node, GROUP_ONE), &[command], mode, Waiter::Scenario);
    run.world.run_for(2000);
    run.world.calls.last.take()?.ok()?.pop()
}

/// The keys of these scripts cannot be determined before they run.
#[test]
fn an_unforeseen_damaged_value_comes_from_a_peer_without_a_restart() {
    for protocol in [Raft, Pbft] {
        let mut run = with_queue(protocol);
        for instance in run.world.nodes.iter().flat_map(|node| &node.instance) {
            instance.directory.storage().set_limits(0, u64::MAX);
        }
        // The snapshots make the values durable.
        run.load(150);
        let starts = run.world.nodes[1].starts;
        damage_values(&mut run, 1);
        let read = "EVAL_RO return(redis.call('lindex','a:jobs',100)) 0";
        let replies = [(); 2].map(|()| ask_at(&mut run, 1, read, Some(ReadMode::default())));
        // PBFT's read goes through the log, so it waits for the repair instead of failing.
        assert_eq!(replies, [(protocol == Pbft).then(|| job(100)), Some(job(100))], "{protocol:?}");
        assert!(0 < run.values(1).expect("it runs").counters.failed_reads.get(), "{protocol:?}");
        let write =
            "EVAL redis.call('incr','a:n')redis.call('lrem','a:jobs',0,0)return(redis.call('get','a:n')) 0";
        assert_eq!(ask_at(&mut run, 1, write, None).as_deref(), Some("1"), "{protocol:?}");
        assert!(run.world.is_running_as(1, starts));
    }
}

#[cfg(feature = "canaries")]
#[test]
fn an_entry_that_pins_the_cache_is_noticed() {
    use quorate_core::base::canary::{self, Canary};
    let mut run = with_queue(Raft);
    violates("no command stops its group", || canary::with(Canary::EntryPinsCache, || remove_jobs(&mut run)));
}

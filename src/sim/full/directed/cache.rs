//! Commands that pass over a collection much larger than the cache.

use super::storage::{NODES, Run};
use crate::full::inspect::Waiter;
use crate::options::ProtocolName::{self, Pbft, Raft};
use crate::violation::hold;
use quorate_core::base::GROUP_ONE;

const PROGRESS: &str = "no command stops its group";
const BOUNDED: &str = "no command holds its whole collection";
const CACHE_BYTES: u64 = 16 << 10;
const JOBS: usize = 200;

fn job(number: usize) -> String {
    format!("{number:04}").repeat(250)
}

/// A queue of about twelve times the cache.
fn with_queue(protocol: ProtocolName) -> Run {
    let mut run = Run::with(protocol, 1000, |_| ());
    for node in 0..NODES {
        let life = run.world.nodes[node].life.as_ref().expect("no fault is injected");
        life.directory.storage().set_limits(CACHE_BYTES, u64::MAX);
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

/// Each node removes jobs, so that one scan closely follows another.
fn remove_jobs(run: &mut Run) {
    for round in 0..3 {
        for node in 0..NODES {
            let command = format!("LREM a:jobs 0 {}", job(7 * (round * NODES + node)));
            run.world.submit((node, GROUP_ONE), &[&command], None, Waiter::Scenario);
        }
        run.world.run_for(1000);
        expect(run, "LLEN a:jobs", &(JOBS - (round + 1) * NODES).to_string());
    }
}

#[test]
fn scans_of_a_list_larger_than_the_cache_stop_no_group() {
    for protocol in [Raft, Pbft] {
        let mut run = with_queue(protocol);
        let all = Vec::from_iter((0..NODES).filter_map(|node| run.values(node)));
        all.iter().for_each(|values| values.counters.excess_bytes_max.set(0));
        remove_jobs(&mut run);
        expect(&mut run, "COPY a:jobs a:copy", "1");
        expect(&mut run, "LTRIM a:copy 0 9", "OK");
        for values in all {
            let excess = values.counters.excess_bytes_max.get();
            hold!(BOUNDED, excess <= 4 * CACHE_BYTES, "{protocol:?} exceeds the cache by {excess} bytes");
        }
        run.finish();
    }
}

#[cfg(feature = "canaries")]
#[test]
fn an_entry_that_pins_the_cache_is_noticed() {
    use quorate_core::base::canary::{self, Canary};
    let mut run = with_queue(Raft);
    crate::violation::violates(PROGRESS, || canary::with(Canary::EntryPinsCache, || remove_jobs(&mut run)));
}

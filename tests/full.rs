//! Runs the simulator with whole nodes (`SimLevel::Two`) on a fixed sample of seeds, and checks that no run
//! violates a property. A `Swarm` is the mix of fault rates and limits that a run draws from its seed.
//!
//! `QUORATE_FULL_SEED` sets the first seed, `QUORATE_FULL_SEEDS` their number, and `QUORATE_FULL_EVENTS` the
//! length of each run. `QUORATE_FULL_SEEDS=1 QUORATE_FULL_SEED=N cargo test --profile ci --test main -- full`
//! reproduces a failure.

use crate::setting;
use quorate_core::base::Prng;
use quorate_sim::full::{Outcome, Swarm, World};
use quorate_sim::violation::{Violation, catch};
use quorate_sim::{Coverage, Options, ProtocolName, Reached, SimLevel};
use std::ops::Range;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};

/// The outcomes and the violations of runs, by seed.
type Runs = (Vec<(u64, Outcome)>, Vec<(u64, Violation)>);

/// Runs seeds on two threads, and stops early after five violations.
fn sweep(seeds: Range<u64>, run: impl Fn(u64) -> Outcome + Sync) -> Runs {
    let next = AtomicU64::new(seeds.start);
    let (outcomes, found): (Mutex<Vec<_>>, Mutex<Vec<_>>) = Default::default();
    let worker = || {
        loop {
            let seed = next.fetch_add(1, Ordering::Relaxed);
            if !seeds.contains(&seed) || 5 <= found.lock().unwrap().len() {
                return;
            }
            match catch(|| run(seed)) {
                Ok(outcome) => outcomes.lock().unwrap().push((seed, outcome)),
                Err(violation) => found.lock().unwrap().push((seed, violation)),
            }
        }
    };
    std::thread::scope(|scope| (0..2).for_each(|_| drop(scope.spawn(worker))));
    (outcomes.into_inner().unwrap(), found.into_inner().unwrap())
}

fn describe(found: &[(u64, Violation)]) -> String {
    found.iter().map(|(seed, violation)| format!("\nseed {seed}: {violation}")).collect()
}

/// Seeds are added in steps of this size.
const STEP: usize = 20;
const SEEDS: u64 = 20;
const SEEDS_MAX: u64 = 800;

/// Runs consecutive seeds, none of which may violate a property. Seeds are added until the runs have reached
/// every situation that coverage tracks, except the `rare` ones.
fn assert_no_violation(protocol: ProtocolName, rare: &[Reached]) {
    let (first, count) = (setting("QUORATE_FULL_SEED", 1), setting("QUORATE_FULL_SEEDS", SEEDS));
    let events = setting("QUORATE_FULL_EVENTS", 6_000);
    let options = Options { protocol, level: SimLevel::Two, ..Options::of(events) };
    let run = |seed| World::run_swarm(seed, Swarm::of(seed, &options), events);
    let (mut coverage, mut never, mut done) = (Coverage::default(), Vec::new(), 0);
    for size in (count..=SEEDS_MAX.max(count)).step_by(STEP) {
        let (outcomes, found) = sweep(first + done..first + size, run);
        assert!(found.is_empty(), "{}", describe(&found));
        done = size;
        outcomes.iter().for_each(|(_, outcome)| coverage.add(&outcome.coverage));
        let missing = coverage.missing(SimLevel::Two, protocol).into_iter();
        never = missing.filter(|what| !rare.contains(what)).map(Reached::name).collect();
        println!("{size} seeds from {first} miss {never:?}");
        // A run with fewer seeds or events is meant to reproduce a finding, and need not cover everything.
        if never.is_empty() || count < SEEDS || events < 6_000 {
            return;
        }
    }
    panic!("{done} seeds no longer reach {never:?}");
}

#[test]
fn whole_nodes_violate_no_property_under_random_faults() {
    // A node rarely refuses to start, because the log's mirror (a second copy of its headers) lets it repair
    // most damage. The next test covers that case.
    assert_no_violation(ProtocolName::Raft, &[Reached::Refused]);
}

/// Raises the rates of bit flips (`flip`), unreadable sectors (`wear`) and crashes, so that some node with a
/// damaged disk refuses to start.
#[test]
fn a_node_that_may_not_repair_its_damage_refuses_to_start() {
    let run = |seed| {
        let mut swarm = Swarm::draw(&mut Prng::from_seed(seed));
        (swarm.flip, swarm.wear, swarm.crash) = (1000, 200, 200);
        World::run_swarm(seed, swarm, 6_000)
    };
    let (outcomes, found) = sweep(1..41, run);
    assert!(found.is_empty(), "{}", describe(&found));
    assert!(outcomes.iter().any(|(_, outcome)| 0 < outcome.coverage.count(Reached::Refused)));
}

#[test]
fn whole_pbft_nodes_violate_no_property_under_random_faults_and_attacks() {
    // Most groups cannot tolerate a corrupted disk in addition to their Byzantine nodes.
    assert_no_violation(
        ProtocolName::Pbft,
        &[Reached::Unreadable, Reached::Misdirected, Reached::Refused, Reached::RolledBack],
    );
}

/// The settings of seed 50 have a window of four slots and slow files, so a snapshot is hundreds of slots old
/// by the time that the lagging replica installs it.
#[test]
fn full_tier_a_pbft_straggler_behind_slow_snapshots_catches_up_under_load() {
    let options = Options { protocol: ProtocolName::Pbft, level: SimLevel::Two, ..Options::of(6_000) };
    let swarm = Swarm::of(50, &options);
    assert!(swarm.sizes.pbft.unwrap().window == 4 && 100 <= swarm.file_delay.as_millis());
    let (_, found) = sweep(1..12, |seed| World::run_swarm(seed, swarm.clone(), 6_000));
    assert!(found.is_empty(), "{}", describe(&found));
}

/// With a device that acknowledges syncs without performing them, the only remaining guarantee is that no
/// node panics.
#[test]
fn full_tier_nodes_on_devices_that_skip_syncs_may_lose_data_but_do_not_panic() {
    let run = |seed| {
        let mut swarm = Swarm::draw(&mut Prng::from_seed(seed));
        (swarm.volatile_disks, swarm.crash, swarm.power_of_ten) = (1, 200, 10);
        World::run_swarm(seed, swarm, 4_000)
    };
    let (outcomes, found) = sweep(1..41, run);
    assert!(found.is_empty(), "{}", describe(&found));
    assert!(outcomes.iter().any(|(_, outcome)| outcome.lost_durability == 1), "no disk lost synced data");
}

#[test]
fn a_run_of_whole_nodes_is_a_function_of_its_seed() {
    let transcript = |seed| {
        let run = move || World::run(seed, 3_000);
        let (here, there) = (run(), std::thread::spawn(run).join().unwrap());
        assert_eq!(here, there, "two runs of seed {seed} differ");
        here.transcript
    };
    let now = RECORDED.map(|(seed, _)| (seed, transcript(seed)));
    assert_eq!(
        now, RECORDED,
        "it differs from the record: right only if node or simulator were meant to change"
    );
}

/// Pairs of a seed and the recorded hash of all events of its run.
const RECORDED: [(u64, u64); 2] = [(1, 16949341985282477084), (2, 4846943150287672226)];

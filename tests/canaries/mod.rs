//! Checks that the tests detect every canary (a deliberate bug that can be switched on). Each canary has a
//! finder: a test that fails with the canary on and passes with it off. A canary without a finder fails here.

mod disk;
mod modules;
mod pool;
mod table;

use crate::scenario;
use quorate_consensus::bft::Attack;
use quorate_core::base::Prng;
use quorate_core::base::canary::{self, Canary};
use quorate_core::crypto::threshold::with_stand_in;
use quorate_sim::asynchronous::{Strategy, Trial};
use quorate_sim::full::{Swarm, World};
use quorate_sim::violation::{self, Violation};
use quorate_sim::world::byzantine::run_directed;
use quorate_sim::{Fault, Faults, Options, ProtocolName};
use std::collections::BTreeSet;
use std::sync::Mutex;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Instant;
use table::{BY_WHOLE_NODES, FINDERS, FOUND_ELSEWHERE};

/// The number of events in a run that looks for a canary.
const EVENTS: u64 = 4000;
/// The search tries this many times the typical number of seeds. If one seed in `n` finds a bug, `20 n` seeds
/// miss it with a probability of 2 in a billion.
const SEARCH_FACTOR: u64 = 20;

/// How a canary is found.
enum Finder {
    /// By random faults in the simulator. About one seed in `typical` violates `property`.
    Seeds { typical: u64, property: &'static str },
    /// Like `Seeds`, in a Raft group that changes its members.
    Members { typical: u64, property: &'static str },
    /// Like `Seeds`, in a PBFT group with Byzantine replicas.
    Byzantine { typical: u64, property: &'static str },
    /// Like `Seeds`, in a Paxos group, which changes its members if `members` is set. The seeds are the same
    /// for every commit.
    Ballots { protocol: ProtocolName, members: bool, typical: u64, property: &'static str },
    /// Like `Seeds`, with whole nodes (simulation level 2). `harsher` strengthens a seed's mix of faults
    /// where it is too mild.
    Nodes { typical: u64, property: &'static str, harsher: fn(&mut Swarm) },
    /// By single HoneyBadger epochs of four members under this schedule and these attacks, with the same
    /// seeds for every commit. The string is the violated property.
    Epochs(Strategy, &'static [Attack], &'static str),
    /// Like `Epochs`, in a simulated HoneyBadger group.
    Scheduled(Strategy, &'static [Attack], &'static str),
    /// By a scenario in `tests/scenario`.
    Scenario(&'static str),
    /// By a directed test of one module in this folder, or by a scripted PBFT scenario
    /// (`tests/pbft/cases.rs`).
    Directed(&'static str, fn()),
}

/// Looks for `canary`, and returns a description of the failure that revealed it.
fn find(canary: Canary, finder: &Finder) -> Result<String, String> {
    match finder {
        Finder::Seeds { typical, property } => search(canary, seeds(*typical), property, |seed| {
            quorate_sim::run(seed, &Options::of(EVENTS)).map(|_| ())
        }),
        Finder::Members { typical, property } => search(canary, seeds(*typical), property, |seed| {
            quorate_sim::run(seed, &Options { members: true, ..Options::of(EVENTS) }).map(|_| ())
        }),
        Finder::Nodes { typical, property, harsher } => search(canary, seeds(*typical), property, |seed| {
            let mut swarm = Swarm::draw(&mut Prng::from_seed(seed));
            harsher(&mut swarm);
            violation::catch(|| World::run_swarm(seed, swarm, EVENTS)).map(|_| ())
        }),
        Finder::Byzantine { typical, property } => {
            let run = |seed| {
                let faults = Faults::ALL.without(Fault::Reconfigure);
                let options = Options { protocol: ProtocolName::Pbft, faults, ..Options::of(EVENTS) };
                quorate_sim::run(seed, &options).map(|_| ())
            };
            // The same seeds for every commit.
            search(canary, 1..1 + typical * SEARCH_FACTOR, property, run)
        }
        &Finder::Epochs(strategy, attacks, property) => search(canary, 0..200, property, |seed| {
            violation::catch(|| with_stand_in(|| Trial { nodes: 4, strategy, attacks }.run(seed))).map(|_| ())
        }),
        &Finder::Scheduled(strategy, attacks, property) => search(canary, 0..20, property, |seed| {
            violation::catch(|| with_stand_in(|| run_directed(seed, attacks, strategy))).map(|_| ())
        }),
        &Finder::Ballots { protocol, members, typical, property } => {
            let run = |seed| {
                quorate_sim::run(seed, &Options { protocol, members, ..Options::of(EVENTS) }).map(|_| ())
            };
            search(canary, 1..1 + typical * SEARCH_FACTOR, property, run)
        }
        Finder::Scenario(name) => both(canary, name, || scenario::play(name)),
        Finder::Directed(name, test) => both(canary, name, test).map_err(|why| format!("{name}: {why}")),
    }
}

/// The seeds that a finder may try. They differ for every commit.
fn seeds(typical: u64) -> std::ops::Range<u64> {
    let first = crate::first_seed();
    first..first + typical * SEARCH_FACTOR
}

/// Looks for a seed whose run violates `property` with the canary on, and no property with it off. `property`
/// may list alternatives, separated by " or ".
fn search(
    canary: Canary,
    mut seeds: impl Iterator<Item = u64>,
    property: &str,
    run: impl Fn(u64) -> Result<(), Violation>,
) -> Result<String, String> {
    let is_named = |v: Violation| property.split(" or ").any(|name| v.property == name);
    let tells = |seed: &u64| canary::with(canary, || run(*seed)).is_err_and(is_named);
    let seed = seeds.find(tells).ok_or("no seed of the budget finds it".to_string())?;
    run(seed).map(|()| format!("seed {seed}")).map_err(|v| format!("seed {seed} without it: {v}"))
}

/// Runs `test` with the canary off, where it must pass, and with it on, where it must fail. Returns the first
/// line of that failure.
fn both(canary: Canary, name: &'static str, test: impl Fn()) -> Result<String, String> {
    // Some tests find several canaries, and need only one run without.
    static TRIED: Mutex<BTreeSet<&str>> = Mutex::new(BTreeSet::new());
    let is_first = TRIED.lock().unwrap().insert(name);
    match (
        if is_first { violation::catch(&test) } else { Ok(()) },
        violation::catch(|| canary::with(canary, &test)),
    ) {
        (Ok(()), Err(found)) => Ok(found.message.lines().next().unwrap_or_default().to_string()),
        (Ok(()), Ok(())) => Err("its finder passes".to_string()),
        (Err(found), _) => Err(format!("its finder fails without it: {found}")),
    }
}

#[test]
fn every_canary_is_found() {
    let (next, missed) = (AtomicUsize::new(0), Mutex::new(Vec::new()));
    let all: Vec<&(Canary, Finder)> = BY_WHOLE_NODES.iter().chain(FINDERS).collect();
    let worker = || {
        while let Some((canary, finder)) = all.get(next.fetch_add(1, Ordering::Relaxed)) {
            let begun = Instant::now();
            let found = find(*canary, finder);
            println!("{} in {:?}: {found:?}", canary.name(), begun.elapsed());
            if let Err(why) = found {
                missed.lock().unwrap().push(format!("{}: {why}", canary.name()));
            }
        }
    };
    std::thread::scope(|scope| (0..2).for_each(|_| drop(scope.spawn(worker))));
    let missed = missed.into_inner().unwrap();
    assert!(missed.is_empty(), "{}", missed.join("\n"));
}

#[test]
fn every_canary_has_one_finder() {
    let found: BTreeSet<Canary> = FINDERS.iter().map(|(canary, _)| *canary).collect();
    let named = |c: &&Canary| found.contains(c) || FOUND_ELSEWHERE.contains(c);
    let lost: Vec<&str> = Canary::ALL.iter().filter(|c| !named(c)).map(|c| c.name()).collect();
    assert!(lost.is_empty(), "nothing looks for {lost:?}: add them to tests/canaries/table.rs");
    assert_eq!(found.len() + FOUND_ELSEWHERE.len(), Canary::ALL.len(), "one place each");
    assert_eq!(found.len(), FINDERS.len());
}

/// Each of the PBFT hazards B1 to B18 (`docs/internals/hazards.md`) has a canary that names it. The exception
/// is hazard B13, tentative execution, which is not implemented.
#[test]
fn every_hazard_of_pbft_has_a_canary() {
    let is_covered = |number: &u32| {
        let word = format!("B{number}: ");
        Canary::ALL.iter().any(|canary| canary.description().starts_with(&word))
    };
    let uncovered: Vec<u32> = (1..=18).filter(|number| !is_covered(number)).collect();
    assert_eq!(uncovered, [13]);
}

/// Each of the HoneyBadger hazards H1 to H14 (`docs/internals/hazards.md`) has a canary that names it.
#[test]
fn every_hazard_of_honeybadger_has_a_canary() {
    for prefix in (1..=14).map(|number| format!("H{number}: ")) {
        assert!(Canary::ALL.iter().any(|canary| canary.description().starts_with(&prefix)), "{prefix}none");
    }
}

/// Each of the Paxos hazards M1 to M12 has a canary that names it. The exception is hazard M10, a lease
/// without a drift bound, because neither Paxos core has leases.
#[test]
fn every_hazard_of_paxos_has_a_canary() {
    let is_covered = |number: &u32| {
        let hazard = format!("hazard M{number}");
        Canary::ALL.iter().any(|canary| canary.source().split(';').any(|source| source == hazard))
    };
    assert_eq!((1..=12).filter(|number| !is_covered(number)).collect::<Vec<u32>>(), [10]);
}

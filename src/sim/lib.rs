//! The deterministic simulator: real shards and protocol cores, with a network, disks and clocks driven by a
//! seed. A run is a function of its seed, so every failure can be reproduced.
//!
//! - [`World`]: many nodes under random faults, then healed. Its checkers are in [`check`], one file per
//!   property.
//! - [`liars`]: the behaviour of Byzantine replicas.
//! - [`asynchronous`]: the adversarial scheduler and the Byzantine replicas of HoneyBadgerBFT.
//! - [`twins`]: two replicas with one identity, in hundreds of thousands of short scenarios.
//! - [`reads`]: scenarios for lease reads and bounded staleness, under clock drift.
//! - [`capacity`]: the planner, which predicts throughput and latency from a cost model.
//! - [`eventual`]: the eventual class with its real store, checked for convergence and causality.
//! - [`regions`]: hierarchical consensus, under faults of nodes and of whole regions.
//! - [`Script`]: the scenario language, in which every step is explicit.
//! - [`Swarm`]: the faults and limits that a seed selects.
//! - [`history`]: checks that what clients saw, here or on a real cluster, is linearizable.
//!
//! The network drops, delays, duplicates and reorders messages, but never forges them. A disk completes
//! writes in any order. A crash keeps the acknowledged writes and any prefix of the rest.

#[cfg(test)]
mod shard_tests;

pub mod adversary;
pub mod asynchronous;
pub mod capacity;
pub mod check;
pub mod coverage;
pub mod detect;
pub mod disk;
pub mod eventual;
pub mod full;
pub mod history;
pub mod host;
pub mod liars;
pub mod machine;
pub mod network;
pub mod options;
pub mod outside;
pub mod ranges;
pub mod reads;
pub mod regions;
pub mod render;
pub mod replica;
pub mod script;
pub mod shrink;
pub mod swarm;
pub mod sweep;
pub mod table;
pub mod twins;
pub mod violation;
pub mod world;

pub use adversary::Adversary;
pub use coverage::{Coverage, Reached};
pub use options::{Fault, Faults, Level, Options, ProtocolName};
pub use script::Script;
pub use swarm::Swarm;
pub use violation::Violation;
pub use world::{Outcome, Siege, World};

#[cfg(feature = "canaries")]
use quorate_core::base::canary;
use quorate_core::base::canary::Canary;
use quorate_core::crypto::threshold;
use std::time::Duration;

/// One run: what `seed` and `options` stand for, and nothing else.
///
/// # Panics
/// When a canary is asked for in a build without the feature `canaries`.
pub fn run(seed: u64, options: &Options) -> Result<Outcome, Violation> {
    catch(seed, options, || match options.level {
        Level::One if options.twins => a_story_of_twins(seed, options),
        Level::One => World::run(seed, options),
        Level::Two => whole_nodes(seed, options),
    })
}

/// Whether a seed runs the real threshold arithmetic, which is too slow for every seed.
pub fn uses_real_pairings(seed: u64) -> bool {
    seed % 500 == 499
}

/// The scenario of this number.
fn a_story_of_twins(number: u64, options: &Options) -> Outcome {
    let story = twins::Scenario::numbered(number, options.nodes.unwrap_or(twins::NODES)).run();
    Outcome {
        transcript: story.transcript,
        events: story.letters,
        committed: story.executed,
        ..Outcome::default()
    }
}

/// A run of level 2.
fn whole_nodes(seed: u64, options: &Options) -> Outcome {
    outcome_of(&full::World::run_swarm(seed, full::Swarm::of(seed, options), options.events))
}
/// What only level 2 counts is left out.
fn outcome_of(came_to: &full::Outcome) -> Outcome {
    Outcome {
        transcript: came_to.transcript,
        events: came_to.events,
        simulated: Duration::from_nanos(came_to.simulated),
        committed: came_to.committed,
        acknowledged: came_to.acknowledged,
        reads: came_to.reads,
        lives: came_to.lives,
        coverage: came_to.coverage,
        ..Outcome::default()
    }
}

/// The same run; `line` is called with each input and each effect.
pub fn run_traced(
    seed: u64,
    options: &Options,
    line: impl FnMut(&str) + 'static,
) -> Result<Outcome, Violation> {
    catch(seed, options, || match options.level {
        Level::One => World::run_traced(seed, options, line),
        Level::Two => {
            let swarm = full::Swarm::of(seed, options);
            outcome_of(&full::World::run_traced(seed, swarm, options.events, line))
        }
    })
}

fn catch(seed: u64, options: &Options, play: impl FnOnce() -> Outcome) -> Result<Outcome, Violation> {
    let play = || if uses_real_pairings(seed) { play() } else { threshold::with_stand_in(play) };
    violation::catch(|| match options.canary {
        None => play(),
        Some(bug) => with(bug, play),
    })
}

#[cfg(feature = "canaries")]
fn with<T>(bug: Canary, body: impl FnOnce() -> T) -> T {
    canary::with(bug, body)
}
#[cfg(not(feature = "canaries"))]
fn with<T>(bug: Canary, _: impl FnOnce() -> T) -> T {
    panic!("{}: this build has no canaries", bug.name())
}

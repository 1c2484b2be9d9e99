//! Runs one seed in the simulation that the options select: level 1 (real protocol logic, with modelled disks
//! and stores), level 2 (whole nodes), or a Twins scenario.

use crate::{Options, Outcome, SimLevel, Violation, World, full, twins, violation};
#[cfg(feature = "canaries")]
use quorate_core::base::canary;
use quorate_core::base::canary::Canary;
use quorate_core::crypto::threshold;
use std::time::Duration;

/// Runs one simulation, which depends only on `seed` and `options`.
///
/// # Panics
///
/// If a canary (an injected bug) is requested in a build without the feature `canaries`.
pub fn run(seed: u64, options: &Options) -> Result<Outcome, Violation> {
    catch(seed, options, || match options.level {
        SimLevel::One if options.twins => run_twins(seed, options),
        SimLevel::One => World::run(seed, options),
        SimLevel::Two => whole_nodes(seed, options),
    })
}

/// Whether a seed runs the real threshold arithmetic, which is too slow for every seed.
pub(crate) fn uses_real_pairings(seed: u64) -> bool {
    seed % 500 == 499
}

/// Runs the Twins scenario with this number.
fn run_twins(number: u64, options: &Options) -> Outcome {
    let outcome = twins::Scenario::numbered(number, options.nodes.unwrap_or(twins::NODES)).run();
    Outcome {
        transcript: outcome.transcript,
        events: outcome.messages,
        committed: outcome.executed,
        ..Outcome::default()
    }
}

/// Runs a seed at simulator level 2.
fn whole_nodes(seed: u64, options: &Options) -> Outcome {
    outcome_of(&full::World::run_swarm(seed, full::Swarm::of(seed, options), options.events))
}
/// Converts a level-2 outcome, without the counts that only level 2 has.
fn outcome_of(full_outcome: &full::Outcome) -> Outcome {
    Outcome {
        transcript: full_outcome.transcript,
        events: full_outcome.events,
        simulated: Duration::from_nanos(full_outcome.simulated),
        committed: full_outcome.committed,
        acknowledged: full_outcome.acknowledged,
        reads: full_outcome.reads,
        starts: full_outcome.starts,
        coverage: full_outcome.coverage,
        ..Outcome::default()
    }
}

/// Like `run`, and calls `line` with each input and each effect.
pub fn run_traced(
    seed: u64,
    options: &Options,
    line: impl FnMut(&str) + 'static,
) -> Result<Outcome, Violation> {
    catch(seed, options, || match options.level {
        SimLevel::One => World::run_traced(seed, options, line),
        SimLevel::Two => {
            let swarm = full::Swarm::of(seed, options);
            outcome_of(&full::World::run_traced(seed, swarm, options.events, line))
        }
    })
}

/// Runs `play` with the options' canary, and turns a panic into a violation. Most seeds use a fast stand-in
/// for the threshold cryptography.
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

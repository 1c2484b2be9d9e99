//! The deterministic simulator: real shards and protocol cores, with a network, disks and clocks driven by a
//! seed. A run is a function of its seed, so every failure can be reproduced.
//!
//! - [`World`]: many nodes under random faults, which then end. Its checkers are in `check`, one file per
//!   property.
//! - [`byzantine`]: the behaviour of Byzantine replicas.
//! - [`asynchronous`]: the adversarial scheduler and the Byzantine replicas of HoneyBadgerBFT.
//! - [`twins`]: two replicas with one identity, in hundreds of thousands of short scenarios.
//! - [`capacity`]: the planner, which predicts throughput and latency from a cost model.
//! - [`full`]: whole nodes with their operator. [`operations`], [`reads`], [`regions`], [`restores`] and
//!   [`eventual`] are scripted scenarios on them.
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
pub mod byzantine;
pub mod capacity;
mod check;
mod coverage;
pub mod detect;
pub mod full;
pub mod history;
pub mod host;
mod machine;
pub mod native_clients;
mod network;
mod options;
pub mod pbft_cluster;
mod render;
mod script;
mod seeded;
pub mod shrink;
mod swarm;
pub mod sweep;
pub mod twins;
pub mod violation;
pub mod world;

pub use adversary::Adversary;
pub use coverage::{Coverage, Reached};
pub use full::directed::{absences, eventual, operations, organisations, reads, regions, restores};
pub use options::{Fault, Faults, Options, ProtocolName, SimLevel};
pub use script::Script;
pub use seeded::{run, run_traced};
pub use swarm::Swarm;
pub use violation::Violation;
pub use world::{AttackOutcome, Outcome, World};

#[cfg(test)]
#[global_allocator]
static ALLOCATOR: quorate_runtime::io::allocator::Allocator = quorate_runtime::io::allocator::Allocator;

//! The replication role: hosts the groups of one core and connects their protocol cores with log, network, store and fronts.
//!
//! - [`Shard`]: many groups, one outbox, one log stream, one gate. Sans-IO; the simulator drives this very type.
//! - [`gate`]: holds a message that speaks of a write until that write is durable.
//! - [`route`]: takes this node's commands to whoever leads, and knows what became of each.
//! - `deadlines`: the next time-out over all groups.

pub mod agent;
mod applying;
mod catch_up;
mod class_metrics;
pub(crate) mod clock_guard;
pub(crate) mod deadlines;
mod fault_metrics;
pub mod gate;
pub mod group;
pub(crate) mod invariants;
#[cfg(test)]
mod leaderless_tests;
mod log_time;
pub mod monitor;
pub mod offload;
mod read_modes;
mod read_router;
pub mod reads;
pub(crate) mod remote;
pub mod remotes;
mod round_trips;
pub mod route;
mod routed_reads;
pub mod shard;
mod stale_reads;
mod switch;
mod timings;
mod window;

pub use agent::ReplicaAgent;
pub use shard::{Effects, Shard};

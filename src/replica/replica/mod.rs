//! Hosts the consensus groups of one CPU core, and connects their protocol cores to the log, the network, the
//! store and the front ends.
//!
//! - [`Shard`]: many groups that share one outbox, one log stream and one gate. It does no I/O, so the
//!   simulator drives the same type.
//! - [`gate`]: holds back a message that depends on a log write until that write is durable.
//! - [`route`]: sends this node's commands to the leader, and tracks the outcome of each.
//! - `deadlines`: the next timeout over all groups.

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

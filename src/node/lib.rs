//! Assembles a node: which agents share a core, how they are connected, and how the node starts, runs and
//! stops.
//!
//! [`startup::run`] runs a node from startup to shutdown. This crate depends on all the components of a node, and
//! none of them depends on it.

pub mod admin;
pub mod apply;
pub mod byzantine;
mod context;
pub mod control;
pub mod engine;
pub mod error;
pub mod event_loop;
pub mod events;
pub mod groups;
pub mod identity;
mod index_files;
pub mod native_client;
pub mod observations;
pub mod probe;
pub mod replica;
pub mod snapshot_files;
pub mod snapshots;
pub mod startup;
pub mod status;
pub mod sync;
pub mod value_files;

pub mod agent;
mod shamir;
pub mod sizes;

pub use startup::threads::resource_warnings;

//! Assembles a node: which agents share a thread, how they are connected, and how the node starts, runs and stops.
//!
//! [`startup::run`] runs a node from startup to shutdown, and [`admin`] serves its admin endpoint.

pub mod admin;
pub mod event_loop;
pub mod native_client;
pub mod startup;

pub use startup::threads::resource_warnings;

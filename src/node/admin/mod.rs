//! The admin endpoint. [`Service`] is its thread: a glommio executor, off the data path, which also runs the snapshot manager.
//!
//! `server` serves HTTP, `guard` checks TLS and tokens, and `routes` and `console` answer. They read the status and metrics that the shards
//! publish about once a second, or ask a shard through `probe`. The data plane never waits for this thread.

pub(crate) mod console;
pub mod guard;
mod listener;
mod peers;
pub mod routes;
pub(crate) mod server;
pub mod service;
mod site;

pub use service::Service;
pub(crate) use service::ServiceOptions;

#[cfg(test)]
mod service_tests;

//! The service plane: one thread with a glommio executor, apart from the data plane, that serves operators and keeps snapshots.
//!
//! [`Service`] is the thread. It serves HTTP (`http`, `server`, `routes`) and runs the keeper of snapshots ([`keeper`]). What it
//! tells comes from a [`Status`] and a `meter::Board` that the cores refresh about once a second, and from a [`Probe`] that asks
//! the data plane. Events go through an [`EventSink`] to a thread of their own, so that a full pipe on stderr stops nobody.
//!
//! Nothing here is on the way of a command. The data plane hands over values and rings a [`Bell`]; it never waits for this room.

pub(crate) mod adapt;
pub mod audit;
pub(crate) mod backup;
pub mod bell;
pub mod client;
mod connection;
pub mod console;
mod context;
pub(crate) mod detection;
pub mod events;
mod flush_delay;
mod groups;
pub mod guard;
pub(crate) mod healing;
pub mod http;
pub mod keeper;
mod leader_regions;
pub mod log_lines;
mod members;
mod partition;
pub mod probe;
mod routes;
pub mod server;
pub mod service;
pub(crate) mod standing;
pub mod status;
mod tasks;
pub mod token;
mod users;

pub use bell::Bell;
pub use context::Context;
pub use events::{Event, EventSink};
pub use groups::GroupAccess;
pub use keeper::Keeper;
pub use log_lines::{LogFormat, LogLines};
pub use probe::{Answer, Ask, KeyMaker, Probe};
pub use service::{Service, ServiceError, ServiceOptions};
pub use status::{Facts, Status};
pub use token::Token;

#[cfg(test)]
mod service_tests;

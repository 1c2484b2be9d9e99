//! What the front ends of a node's shards share with each other and with the node.

pub(crate) mod announcements;
pub mod caller;
pub(crate) mod census;
mod cursors;
pub mod discovery;
pub(crate) mod front_ends;
pub(crate) mod hub;
pub(crate) mod latencies;
pub mod network_split;
pub mod outages;
pub mod outcomes;
pub(crate) mod quota;
pub mod routes;
pub(crate) mod settings;
pub(crate) mod statistics;
pub(crate) mod storage;
pub mod transactions;
pub(crate) mod users;
pub(crate) mod view;

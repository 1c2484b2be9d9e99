//! Copies a Redis server or an RDB file into a cluster, and compares both sides.
//!
//! `live` and `follow` read a server, and `source` checks it. `values` and `indexes` make the commands, `replacement` keeps old values safe,
//! and `target` sends them.
//! `capacity` and `commands` say whether the cluster has the memory and the commands that the source needs.

pub mod capacity;
pub mod commands;
mod fields;
pub mod follow;
pub mod indexes;
pub mod info;
pub mod live;
mod replacement;
pub mod report;
pub mod source;
pub mod target;
pub mod values;

pub use quorate_control::resp_client;

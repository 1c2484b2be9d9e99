//! Copies a Redis server or an RDB file into a cluster, and compares both sides.
//!
//! `live` and `follow` read a server. `values` and `indexes` make the commands, and `target` sends them.
#![allow(missing_docs)]

pub mod follow;
pub mod indexes;
pub mod link;
pub mod live;
pub mod report;
pub mod target;
pub mod values;

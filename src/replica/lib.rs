//! The replicas of one node. [`replica`] drives their consensus cores, [`apply`] applies committed entries to their stores, and
//! [`snapshots`] saves, compares and repairs those stores. The other modules hold what these share: the directory of groups, the files on
//! disk, and the status that other threads read.
//!
//! This crate starts no node and serves no request. `quorate_node` connects its agents and places them on threads.

pub mod agent;
pub mod apply;
pub mod byzantine;
pub mod context;
pub mod error;
pub mod events;
pub mod groups;
pub mod identity;
pub mod index_files;
pub mod observations;
pub mod probe;
pub mod replica;
pub mod shamir;
pub mod sizes;
pub mod snapshot_files;
pub mod snapshots;
pub mod status;
pub mod sync;
pub mod value_files;

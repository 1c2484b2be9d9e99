//! Real processes: clusters of `quorate start` on loopback, with faults that only an operating system can make.

mod backup;
mod bench;
mod clients;
mod clocks;
mod demo;
mod engine;
mod faults;
mod flood;
mod full_disk;
mod groups;
mod groups_admin;
mod groups_clients;
pub mod harness;
mod identity;
mod input;
#[cfg(feature = "byzantine")]
mod liars;
mod limits;
pub mod load;
pub mod members;
mod memory;
mod metrics;
mod named;
mod native;
mod operator;
mod partitions;
mod pbft;
mod placement;
mod planes;
mod recovery;
mod rollback;
mod root;
mod shards;
mod slow_network;
mod snapshots;
mod upgrade;
mod verify;

//! Level 2 of the simulator: whole nodes. It runs all agents as `node::wiring` connects them, with real
//! frames, handshakes, log files, recovery and client connections, over simulated disks and sockets, in one
//! thread. As at level 1, a run depends only on its seed.
//!
//! - [`World`]: the cluster, first under faults and then healed, and its clients, whose histories are
//!   checked.
//! - [`Swarm`]: the faults and limits that a seed selects. [`Pbft`]: the same for a PBFT group, including its
//!   Byzantine nodes. [`GroupMix`]: the same for several groups and shards.
//! - `driver`: the simulated `io::Driver`, which operates on `disk` and `sockets`.
//!
//! The snapshot managers and the admin endpoint run as tasks of a simulated `sync::env`. The event loop
//! (`node`) is not production code. It runs the agents in an order drawn from the seed, so one loop covers
//! every placement of agents on threads.

mod admin;
mod bank;
mod checks;
pub(crate) mod client;
mod counters;
mod damage;
pub(crate) mod directed;
pub(crate) mod disk;
pub(crate) mod driver;
mod era_stops;
mod event;
mod eventual;
mod faults;
mod groups;
mod inspect;
mod large;
mod members;
mod messages;
mod mix;
pub(crate) mod node;
mod operations;
mod operator;
mod order;
pub(crate) mod pbft;
mod process;
mod queued;
mod regions;
mod rollback;
pub(crate) mod snapshots;
pub(crate) mod sockets;
pub(crate) mod swarm;
mod tamper;
mod trace;
mod traffic;
mod trainer;
pub(crate) mod world;

pub use members::MemberMix;
pub use mix::GroupMix;
pub use pbft::Pbft;
pub use swarm::Swarm;
pub use world::{Outcome, World};

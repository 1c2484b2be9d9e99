//! Configuration: as written in four layers, then resolved into plain checked structs ([`Resolved`]).
//!
//! - [`knobs`]: the table of all settings, each with unit, limits, default and cost. `config show` prints it.
//! - [`layers`]: flag over environment over file over default; every value remembers where it came from.
//! - [`cluster`]: what is equal on every node. [`process`]: what may differ. [`cores`]: which roles share a thread.
//!   [`auto`]: how many threads suit this host. [`quorate_core::limits`]: every maximum.
//!
//! Whoever runs with a [`Resolved`] never meets a missing or contradictory value.

mod adapt;
pub mod address;
mod agreement;
pub mod auto;
mod catalog;
pub mod cluster;
pub mod cores;
pub mod cpus;
pub mod dealings;
pub mod error;
mod genesis;
pub mod groups;
mod healing;
pub mod knobs;
pub mod layers;
mod origin;
mod post_quantum;
pub mod process;
mod protocols;
pub mod regions;
mod resolve;
pub mod text_file;
mod tls;
pub mod units;

#[cfg(test)]
mod group_tests;
#[cfg(test)]
mod tests;

pub use adapt::Adapt;
pub use cluster::{Cluster, FORMAT_VERSION, Member, NativeClient};
pub use error::ConfigError;
pub use genesis::Genesis;
pub use healing::{Healing, HealingMode};
pub use layers::Layers;
pub use layers::MEMBER_FILE;
pub use origin::Origin;
pub use process::{
    Admin, Client, ClientAuth, Durability, ExplicitSettings, Group, LineFormat, Log, LogLines, Node,
    Password, Peer, Placement, ProtocolKind, Raft, Resolved, Store, Times,
};
pub use resolve::is_local;
pub use tls::{ClientCerts, Tls};

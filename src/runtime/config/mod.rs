//! A node's configuration. It is read from four layers, and then resolved into plain, validated structs
//! ([`Resolved`]).
//!
//! - [`knobs`]: the table of all settings, each with its unit, limits, default and cost. `config show` prints
//!   it.
//! - [`layers`]: flags override the environment, which overrides the file, which overrides the defaults.
//!   Every value remembers its source.
//! - [`cluster`]: the settings that are equal on every node. [`process`]: those that may differ. [`cores`]:
//!   which roles share a thread. [`auto`]: how many threads suit this host. [`quorate_core::limits`]: all
//!   size limits.
//!
//! Code that has a [`Resolved`] never meets a missing or contradictory value.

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
    Admin, Backend, Client, ClientAuth, Durability, ExplicitSettings, Group, LineFormat, Log, LogLines, Node,
    Password, Peer, Placement, ProtocolKind, Raft, Resolved, Store, Times, default_cluster_port,
};
pub use resolve::is_local;
pub use tls::{ClientCerts, Tls};

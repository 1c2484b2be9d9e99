//! The `quorate` command, with one file per subcommand. Each parses its arguments, calls into another crate
//! or module, prints the result, and exits with a stable code.
//!
//! Nothing here is part of the data plane.

mod activity;
mod audit;
mod backup;
pub mod bench;
mod bundle;
pub mod certificate_chain;
pub mod check;
mod choices;
mod chosen_group;
pub mod client;
pub mod cluster;
pub mod command;
mod compact;
pub mod configure;
pub mod ctl;
pub mod demo;
mod detect;
mod diagnostics;
pub mod evidence;
pub mod exit;
mod export;
mod fatal_entry;
mod feature_level;
mod features;
pub mod files;
mod flame_graph;
mod groups;
mod healing;
mod import;
pub mod init;
pub mod inspect;
mod install;
pub mod join;
mod keygen;
mod latency;
pub mod members;
mod operator_key;
pub mod output;
pub mod panic;
mod partition;
mod plan;
mod preflight;
pub mod proxy;
mod redundancy;
mod rejoin;
mod restore_class;
pub mod settings;
pub mod sim;
mod standby;
pub mod start;
mod suspects;
mod systemd;
pub mod tls;
mod top;
mod tune;
mod usage;
mod users;
pub mod verify;
pub mod version;

pub use backup::verify::verify_backup;
pub use command::{Cli, main};
pub use exit::{Exit, Failure};
pub use output::Output;

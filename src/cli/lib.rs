//! The `quorate` command, with one file per subcommand. Each parses its arguments, calls into another crate
//! or module, prints the result, and exits with a stable code.
//!
//! Nothing here is part of the data plane.

mod activity;
mod audit;
mod backup;
mod bench;
mod bundle;
mod certificate_chain;
mod check;
mod choices;
mod chosen_group;
mod client;
mod cluster;
mod command;
mod compact;
mod configure;
mod ctl;
mod demo;
mod detect;
mod diagnostics;
mod evidence;
mod exit;
mod export;
mod fatal_entry;
mod feature_level;
mod features;
mod files;
mod flame_graph;
mod groups;
mod healing;
mod import;
mod init;
mod inspect;
mod install;
mod join;
mod keygen;
mod latency;
mod members;
mod network_split;
mod operator_key;
mod output;
mod panic;
mod plan;
mod preflight;
mod proxy;
mod redundancy;
mod rejoin;
mod restore_class;
mod settings;
pub mod sim;
mod standby;
mod start;
mod suspects;
mod systemd;
mod tls;
mod top;
mod tune;
mod usage;
mod users;
mod verify;
mod version;

pub use backup::verify::verify_backup;
pub use command::{Cli, main};
pub use exit::{Exit, Failure};
pub(crate) use output::Output;

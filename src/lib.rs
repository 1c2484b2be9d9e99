//! Quorate: a thread-per-core, io_uring replication node.
//!
//! This package holds the `quorate` command and re-exports the crates of the workspace under the paths of release 0.1.0.
//! Read `docs/internals/ARCHITECTURE.md` first.

pub use quorate_bench as load;
pub use quorate_core::{base, crypto, machine, protocol, wire};
pub use quorate_node as node;
pub use quorate_node::{admin, replica};
pub use quorate_runtime::{auth, io, log, meter, net};
pub use quorate_sim as sim;
pub use quorate_store::{client, front, resp};

/// The subcommands of `quorate`.
pub mod cli {
    pub use quorate_cli::*;
    pub use quorate_runtime::io::scratch;
}

/// Settings and limits.
pub mod config {
    pub use quorate_core::limits;
    pub use quorate_runtime::config::*;
}

/// The Redis store.
pub mod store {
    pub use quorate_core::machine::sessions;
    pub use quorate_store::*;

    /// The reply cache, under its names of release 0.1.0.
    pub mod last_replies {
        pub use quorate_core::machine::reply_cache::{
            CachedReply as Kept, ReplyCache as LastReplies, WINDOW, is_cached as is_kept,
        };
    }
}

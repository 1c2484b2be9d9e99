//! Quorate: a thread-per-core, io_uring replication node.
//!
//! - [`engine`] runs a node inside your program, and replicates your own state machine.
//! - [`client`] is the native client, which believes a Byzantine-tolerant group only when enough of its members agree.
//!
//! To use a cluster as a store, any Redis client will do.

#[rustfmt::skip]
mod compat;

#[doc(hidden)]
pub use compat::*;
#[doc(inline)]
pub use quorate_node::engine;

/// The native client.
pub mod client {
    pub use quorate_core::protocol::bft::{Tally, replies_needed as enough};
    pub use quorate_front::native::{
        Auth, ClientAgent, Core, Ports, Settings, WINDOW, reply_ends, shorten_replies,
    };
}

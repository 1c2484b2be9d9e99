//! Authenticates the frames that peers exchange. A *frame* is a batch of messages under one MAC, and a *link*
//! is one connection to a peer.
//!
//! There are two agents, because a single one for both directions would create a cycle of queues. [`Open`]
//! verifies incoming frames on their way to the replica, and [`Seal`] authenticates outgoing frames on their
//! way to the network. Both learn of links from the network's receiver, and hold each link's session keys. If
//! they run on another CPU core than the replica, a [`SignatureVerifier`] checks signatures there too.

pub(crate) mod open;
pub mod seal;
mod shares;
pub(crate) mod verifier;

pub use open::Open;
pub use seal::Seal;
pub use verifier::SignatureVerifier;

/// The size of tables that are indexed by peer. The ids of nodes and native clients are below it.
const PEERS_MAX: usize = 1 + quorate_core::limits::NODES_MAX + quorate_core::limits::CLIENTS_MAX;

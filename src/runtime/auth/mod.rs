//! The authentication role: opens what came in, seals what goes out.
//!
//! Two agents, because one for both directions would close a cycle of rings: [`Open`] stands between the network and the replica,
//! [`Seal`] between the replica and the network. Both learn of links from the network's receiver and hold the keys of one life of
//! each link. Where that is not the replica's core, a [`SignatureVerifier`] checks signatures there too.

pub(crate) mod open;
pub mod seal;
mod shares;
pub(crate) mod verifier;

pub use open::Open;
pub use seal::Seal;
pub use verifier::SignatureVerifier;

/// Places in tables by peer: the ids of nodes and native clients are below it.
const PEERS_MAX: usize = 1 + quorate_core::limits::NODES_MAX + quorate_core::limits::CLIENTS_MAX;

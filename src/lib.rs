//! Quorate: a thread-per-core, io_uring replication node.
//!
//! - [`engine`] runs a node inside your program, and replicates your own state machine.
//! - [`client`] is the native client, which accepts a result from a Byzantine-tolerant group only when enough
//!   of its members agree.
//! - [`types`] has the types used in their signatures.
//! - [`learn::aggregate`] combines vectors from workers of which some may be Byzantine.
//!
//! To use a cluster as a store, any Redis client will do.

#[doc(inline)]
pub use quorate_engine as engine;

/// The native client.
pub mod client {
    pub use quorate_consensus::bft::{Tally, replies_needed as enough};
    pub use quorate_front::native::{
        Auth, ClientAgent, Core, Ports, Settings, WINDOW, reply_ends, shorten_replies,
    };
}

/// Learning with Byzantine workers.
pub mod learn {
    /// Robust aggregation of vectors.
    pub mod aggregate {
        pub use quorate_learn::aggregate::{Error, Method, Outcome, Rule, aggregate};
    }
}

/// The types that a state machine or a native client is given and returns.
pub mod types {
    pub use quorate_consensus::ProtocolKind;
    pub use quorate_consensus::bft::CertificateChain;
    pub use quorate_core::base::{Body, GroupId, Instant, NodeId, Origin, Slot, Stamp};
    pub use quorate_core::crypto::{SigningKey, VerifyingKey};
    pub use quorate_core::machine::{Replies, Sessions};
    pub use quorate_core::wire::bft::EpochCertificate;
    pub use quorate_core::wire::forward::Message;
    pub use quorate_core::wire::hop::{Answer, Demand, Failure, Outgoing, SnapshotId};
}

//! Quorate: a thread-per-core, io_uring replication node.
//!
//! This package holds the `quorate` command and re-exports the crates of the workspace under the paths of release 0.1.0.
//! Read `docs/internals/ARCHITECTURE.md` first.

pub use quorate_bench as load;
pub use quorate_core::{base, catalog, crypto, machine};
pub use quorate_learn as learn;
pub use quorate_node::{admin, engine, replica};
pub use quorate_runtime::{auth, io, log, meter, net};
pub use quorate_sim as sim;
pub use quorate_store::{front, resp};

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
    pub use agent::{Ports, StoreAgent, Told, Triggers};
    pub use quorate_core::machine::sessions;
    pub use quorate_store::*;

    /// The agent that applies entries, under its names of release 0.1.0.
    pub mod agent {
        pub use quorate_node::apply::{Ports, StoreAgent, StoreStatus as Told, Triggers};
    }

    /// The reply sender, under its name of release 0.1.0.
    pub mod vouch {
        pub use quorate_node::apply::ReplySender as Vouching;
    }

    /// The reply cache, under its names of release 0.1.0.
    pub mod last_replies {
        pub use quorate_core::machine::reply_cache::{
            CachedReply as Kept, ReplyCache as LastReplies, WINDOW, is_cached as is_kept,
        };
    }
}

/// The native client.
pub mod client {
    pub use quorate_core::protocol::bft::{Tally, replies_needed as enough};
    pub use quorate_store::client::*;
}

/// The composition of a node.
pub mod node {
    pub use quorate_node::*;

    /// Startup and recovery.
    pub mod boot {
        pub use quorate_core::protocol::bft::Verdict;
        pub use quorate_node::boot::*;

        use quorate_core::protocol::{bft::CertificateChain, registry};
        use quorate_core::wire::pbft::Accusation;
        use quorate_runtime::config::Resolved;

        /// [`registry::verify_evidence`] for a decoded PBFT proof.
        pub fn judge(config: &Resolved, chain: &CertificateChain, accusation: &Accusation) -> Verdict {
            registry::verify_evidence(&config.protocol_settings(), chain, &accusation.encode())
        }
    }

    /// Sizes that no operator chooses.
    pub mod sizes {
        pub use quorate_core::protocol::pbft::Sizes as PbftSizes;
        pub use quorate_node::sizes::*;
    }
}

/// The protocol interface, the registry and the cores.
pub mod protocol {
    pub use quorate_core::protocol::bft::Conviction;
    pub use quorate_core::protocol::*;

    /// The effects that a core requests.
    pub mod outbox {
        pub use quorate_core::protocol::bft::Conviction;
        pub use quorate_core::protocol::outbox::*;
    }

    /// The PBFT core.
    pub mod pbft {
        pub use quorate_core::protocol::pbft::*;
        pub use {lineage::Lineage, quorum::Quorum};

        /// The certificate chain, under its names of release 0.1.0.
        pub mod lineage {
            pub use quorate_core::protocol::bft::{CertificateChain as Lineage, quorum_of};
        }

        /// Quorum sizes, under their path of release 0.1.0.
        pub mod quorum {
            pub use quorate_core::protocol::bft::Quorum;
        }
    }
}

/// The formats of messages and records.
pub mod wire {
    pub use quorate_core::wire::*;

    /// PBFT's messages and records.
    pub mod pbft {
        pub use quorate_core::wire::bft::EpochCertificate as Charter;
        pub use quorate_core::wire::pbft::*;
    }
}

//! The errors that keep a node from starting, or make it fail.

use quorate_consensus::RecoveryError;
use quorate_core::base::{GroupId, NodeId, Slot};
use quorate_runtime::io::DriverError;
use quorate_runtime::log::LogError;
use quorate_runtime::log::error::REPLACE;
use quorate_runtime::log::superblock::SuperblockError;
use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;

/// The remedy when a thread cannot be started.
pub const MORE_PROCESSES: &str = "raise the limit of processes (ulimit -u)";

/// Why a node did not start, or did not shut down cleanly.
#[derive(Debug, thiserror::Error)]
pub enum RunError {
    /// The operating system refused an operation.
    #[error("{what}: {error}; {cure}")]
    Machine {
        /// The operation that failed.
        what: String,
        /// The underlying I/O error.
        error: std::io::Error,
        /// The suggested remedy.
        cure: &'static str,
    },
    /// The io_uring driver could not be created.
    #[error(transparent)]
    Driver(#[from] DriverError),
    /// The data directory does not belong to this node.
    #[error(transparent)]
    Superblock(#[from] SuperblockError),
    /// The log cannot be read back.
    #[error(transparent)]
    Log(#[from] LogError),
    /// Log and snapshot do not fit together.
    #[error(transparent)]
    Hole(#[from] RecoveryError),
    /// A record is intact, but this version cannot decode it.
    #[error(
        "cannot read the log record at index {slot}: {why}; start the release that wrote it, or replace this node"
    )]
    Record {
        /// The record's slot.
        slot: Slot,
        /// What is wrong with it.
        why: String,
    },
    /// The log holds records of a group that its catalog does not list for this shard.
    #[error(
        "the log of shard {shard} holds records of group {group}, which this node does not host there; restore `[[cluster.groups]]`, `cluster.partitions` and `cluster.shards` to what `quorate init` wrote, or replace this node"
    )]
    UnknownGroup {
        /// The shard.
        shard: u8,
        /// The group.
        group: GroupId,
    },
    /// A group other than group 1 cannot be recovered.
    #[error("group {group}: {error}")]
    Group {
        /// The group.
        group: GroupId,
        /// The cause.
        error: Box<RunError>,
    },
    /// A snapshot is damaged, and the log no longer has the entries before it.
    #[error("the snapshot {} is damaged: {why}. The log was compacted up to this snapshot, so the node has no other copy of its data. {REPLACE}", path.display())]
    Snapshot {
        /// The path of the snapshot.
        path: PathBuf,
        /// What is wrong with it, and where.
        why: String,
    },
    /// A node that joined later cannot use its epoch certificate, so it does not know its group.
    #[error("node {node} is not an initial member, and its epoch certificate {} (node.charter_file) cannot be used: {why}; `quorate ctl members add` writes that file when it adds the node", path.display())]
    Charter {
        /// The node's id.
        node: NodeId,
        /// The path of the certificate file.
        path: PathBuf,
        /// What is wrong with it.
        why: String,
    },
    /// The node is no longer a member.
    #[error(
        "node {node} was removed from the cluster in epoch {epoch}, and its id cannot be used again; delete its data directory, or create a new node with `quorate init --join`"
    )]
    Removed {
        /// The node's id.
        node: u32,
        /// The epoch in which the node learned of it.
        epoch: u64,
    },
    /// Snapshots, or evidence of Byzantine faults, cannot be accessed.
    #[error("{}: {error}; check that the node's user can read and write it, and that the disk works", path.display())]
    Unreadable {
        /// The file or directory.
        path: PathBuf,
        /// The underlying I/O error.
        error: std::io::Error,
    },
    /// The node has stopped before because its data directory is an older copy.
    #[error("{why} (recorded in {})", path.display())]
    RolledBack {
        /// The file that records it.
        path: PathBuf,
        /// The evidence and the remedy.
        why: String,
    },
    /// The admin endpoint could not start.
    #[error(transparent)]
    Service(#[from] ServiceError),
    /// A core thread failed.
    #[error(transparent)]
    Core(#[from] CoreError),
}

impl RunError {
    /// Whether a listen address could not be resolved or is on no interface. That can be temporary, so a
    /// restart makes sense.
    pub fn is_temporary(&self) -> bool {
        match self {
            RunError::Machine { error, .. }
            | RunError::Core(CoreError::Start { error, .. })
            | RunError::Service(ServiceError::Bind { error, .. }) => {
                error.kind() == std::io::ErrorKind::AddrNotAvailable
            }
            _ => false,
        }
    }
}

pub fn machine(what: impl Into<String>, cure: &'static str) -> impl FnOnce(std::io::Error) -> RunError {
    let what = what.into();
    move |error| RunError::Machine { what, error, cure }
}

/// Why a core thread ended without `stop`.
#[derive(Debug, thiserror::Error)]
pub enum CoreError {
    /// An agent could not start.
    #[error("{agent}: {error}")]
    Start {
        /// The agent's name.
        agent: &'static str,
        /// The underlying I/O error.
        error: io::Error,
    },
    /// An agent has failed. The whole node stops, because it must not run with a part missing.
    #[error("{agent}: {why}")]
    Failed {
        /// The agent's name.
        agent: &'static str,
        /// The cause of the failure, and its remedy.
        why: String,
    },
}

/// Why the admin endpoint cannot start.
#[derive(thiserror::Error, Debug)]
pub enum ServiceError {
    /// Another process uses the address, or this machine does not have it.
    #[error("cannot listen on the admin address {address}: {error}; change admin.listen")]
    Bind {
        /// The address that could not be bound.
        address: SocketAddr,
        /// The underlying I/O error.
        error: io::Error,
    },
    /// The memlock limit is too low.
    #[error(
        "the admin endpoint needs a memlock limit of {needed} bytes, but it is {limit}; raise it: `ulimit -l {}`, \
         LimitMEMLOCK= in the systemd unit, or --ulimit memlock= of the container", needed.div_ceil(1024)
    )]
    Memlock {
        /// The memlock limit, in bytes.
        limit: u64,
        /// The amount of lockable memory required, in bytes.
        needed: u64,
    },
    /// The memlock limit is used up.
    #[error(
        "the admin endpoint cannot lock memory: this user's processes have used up the memlock limit of {limit} bytes; \
         raise the limit (`ulimit -l`, LimitMEMLOCK=) or run fewer nodes as one user"
    )]
    Locked {
        /// The memlock limit, in bytes.
        limit: u64,
    },
    /// io_uring is not available.
    #[error(transparent)]
    Uring(#[from] DriverError),
    /// Startup failed for another reason.
    #[error("cannot start the admin endpoint: {0}")]
    Other(String),
}

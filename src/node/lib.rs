//! Assembles a node: which agents share a core, how they are connected, and how the node starts, runs and
//! stops.
//!
//! [`run()`] runs a node from startup to shutdown. This crate depends on all the components of a node, and
//! none of them depends on it.

pub mod admin;
pub mod apply;
pub mod backup;
#[doc(hidden)]
pub mod crash_loop;
pub mod detect;
pub mod engine;
pub mod groups;
pub mod healing;
pub mod replica;

pub mod agent;
mod ahead;
mod assembly;
mod beside;
pub mod boot;
mod clock_warning;
mod keeping;
pub mod keys;
pub mod liar;
pub mod members;
pub mod outside;
mod partition;
pub mod placement;
mod probe;
mod reclaim;
pub mod run;
pub mod safeguards;
mod shamir;
mod shard_sight;
mod signals;
pub mod sizes;
mod threads;
mod tls;
mod watch;
pub mod wiring;

pub use threads::resource_warnings;

use crate::admin::{Event, EventSink, LogFormat, LogLines, ServiceError};
use boot::BootedShard;
use liar::Lies;
use quorate_core::base::{GroupId, NodeId, Slot};
use quorate_core::protocol::Hole;
use quorate_runtime::config::cores::Role;
use quorate_runtime::config::{LineFormat, Resolved};
use quorate_runtime::io::{DriverError, process};
use quorate_runtime::log::error::REPLACE;
use quorate_runtime::log::superblock::{self, SuperblockError};
use quorate_runtime::log::{FORMAT_VERSION, LogError};
use run::CoreError;
use signals::signals;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;
use threads::Threads;
use wiring::{Ending, begin_shards};

/// A core whose loop does not turn for this long is stalled.
const STALL_AFTER: Duration = Duration::from_secs(5);
/// What helps when a thread cannot be started.
const MORE_PROCESSES: &str = "raise the limit of processes (ulimit -u)";

/// Why a node did not start, or ended otherwise than in order.
#[derive(Debug, thiserror::Error)]
pub enum RunError {
    /// The machine refused something.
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
    /// This is not the data of this node.
    #[error(transparent)]
    Superblock(#[from] SuperblockError),
    /// The log cannot be read back.
    #[error(transparent)]
    Log(#[from] LogError),
    /// Log and snapshot do not fit together.
    #[error(transparent)]
    Hole(#[from] Hole),
    /// A record is whole, and says nothing that this version knows.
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
    /// A snapshot is not what was written, and what the log still has does not reach below it.
    #[error("the snapshot {} is damaged: {why}. The log was compacted up to this snapshot, so the node has no other copy of its data. {REPLACE}", path.display())]
    Snapshot {
        /// The path of the snapshot.
        path: PathBuf,
        /// What is wrong with it, and where.
        why: String,
    },
    /// A node that came later does not know to which group it has come.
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
    /// Snapshots, or proof that replicas lie, cannot be got at.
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
        /// The evidence and the cure.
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
    /// Whether a listen address could not be resolved or is on no interface. That can pass by itself, so a restart makes sense.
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

fn machine(what: impl Into<String>, cure: &'static str) -> impl FnOnce(std::io::Error) -> RunError {
    let what = what.into();
    move |error| RunError::Machine { what, error, cure }
}

/// Where a node that is ready is reached.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Ready {
    /// The node's id.
    pub node: NodeId,
    /// The address that clients connect to.
    pub clients: String,
    /// The address that other nodes connect to.
    pub peers: String,
    /// The address of the admin endpoint.
    pub admin: SocketAddr,
}

/// Files and sockets of a node that are not its clients', at most.
const OWN_FILES: usize = 512;
/// What each further shard adds: its links, its unauthenticated connections, and the files of its log and snapshots.
const SHARD_FILES: usize = 192;

/// Runs one node until SIGTERM or SIGINT, and lets it lie if a test wants that. Calls `announce` when it is ready.
pub fn run(mut config: Resolved, lies: Option<Lies>, announce: impl FnOnce(&Ready)) -> Result<(), RunError> {
    // Clients must not take what log, snapshots and links need.
    let own = OWN_FILES + SHARD_FILES * (usize::from(config.cluster.shards) - 1);
    let for_clients = tls::files_for_clients(&config, process::open_files_max().saturating_sub(own)).max(1);
    config.client.connections_max = config.client.connections_max.min(for_clients);
    let _alone = superblock::lock(&config.node.dir)?;
    safeguards::check_not_rolled_back(&config.node.dir)?;
    members::check_not_removed(&config)?;
    let format = match config.log_lines.format {
        LineFormat::Text => LogFormat::Text,
        LineFormat::Json => LogFormat::Json,
    };
    let (events, lines) = LogLines::start(format, config.node.id.0)
        .map_err(machine("cannot start the logging thread", MORE_PROCESSES))?;
    let ended = live(&config, lies, &events, announce);
    if let Err(why) = &ended
        && let Err(error) = safeguards::record_refusal(&config.node.dir, why)
    {
        let what = format!(
            "cannot record the rollback in the data directory: {error}; do not start this node again"
        );
        events.emit(Event::Warning { what });
    }
    drop(events);
    lines.join();
    ended
}

/// From the first thread to the last.
fn live(
    config: &Resolved,
    lies: Option<Lies>,
    events: &EventSink,
    announce: impl FnOnce(&Ready),
) -> Result<(), RunError> {
    let signals = signals(events, lies.is_some())?;
    let tls = tls::Reloading::start(config, true, events)?;
    let mut threads = Threads::start(config, None)?;
    for what in threads.remarks.drain(..) {
        events.emit(Event::Warning { what });
    }
    let Some((origin, directory)) = threads.known(&signals)? else { return Ok(()) };
    let fronts: Vec<_> =
        (0..config.cluster.shards).map(|shard| threads.doorbell(shard, Role::Take)).collect();
    let (mut begun, mut ahead) = (begin_shards(&directory, origin, &fronts), Vec::new());
    for (begun, shard) in begun.iter_mut().zip(0..) {
        let places = [Role::Take, Role::Reply].map(|role| threads.place_of(shard, role));
        let agents =
            begun.clients.take().map(|agents| tls::secure(tls.as_ref(), &config.client.listen, agents));
        ahead.extend(places.into_iter().zip(agents.into_iter().flatten()));
    }
    threads.run_ahead(ahead);
    let endings: Vec<Ending> = begun.iter().map(|shard| shard.ending.clone()).collect();
    let Some(booted) = threads.booted(&signals)? else {
        events.emit(Event::Stop { why: "a signal, before recovery had finished".into() });
        // There is no replica that could have anything left to do.
        endings.iter().for_each(|ending| ending.replica.set(1));
        threads.drain(&endings, config.times.drain_within);
        return Ok(());
    };
    log_recovery(&booted, events);
    let _tracking = crash_loop::Tracker::start(&directory, events)?;
    let credentials = tls.as_ref().map(|tls| tls.credentials.clone());
    let mut node =
        assembly::assemble(&directory, lies, &threads, (begun, booted), events, None, credentials)?;
    threads.hand_out(std::mem::take(&mut node.cores))?;
    let ready = Ready {
        node: config.node.id,
        clients: config.client.listen.clone(),
        peers: config.peer.listen.clone(),
        admin: node.service.address(),
    };
    announce(&ready);
    events.emit(Event::Start {
        version: env!("CARGO_PKG_VERSION"),
        clients: ready.clients,
        peers: ready.peers,
        admin: ready.admin.to_string(),
        kernel: std::mem::take(&mut threads.ring),
    });
    let ended = match threads.wait(&signals, &node.removed) {
        Err(error) => Err(error),
        Ok(why) => {
            events.emit(Event::Stop { why: why.into() });
            threads.drain(&endings, config.times.drain_within);
            Ok(())
        }
    };
    drop(threads);
    drop(node);
    ended
}

/// Logs one line for the recovery of all shards, and their warnings.
fn log_recovery(shards: &[BootedShard], events: &EventSink) {
    let torn = |(number, shard): (usize, &BootedShard)| {
        let of = if number == 0 { String::new() } else { format!("shard {number}: ") };
        shard.log.torn().map(|flaw| format!("{of}{flaw}"))
    };
    let torn = shards.iter().enumerate().filter_map(torn).reduce(|all, next| format!("{all}; {next}"));
    let took = shards.iter().map(|shard| shard.took).max().unwrap_or_default();
    events.emit(Event::Recovered { last: shards[0].last().0, took, torn });
    for what in shards.iter().flat_map(|shard| &shard.passed_over) {
        events.emit(Event::Warning { what: what.clone() });
    }
    if shards.iter().any(|shard| shard.log.is_buffered()) {
        let what = "the log's file system refuses direct I/O: writes go through the page cache and are still synced, which \
                    costs more CPU and memory";
        events.emit(Event::Warning { what: what.into() });
    }
}

const _: () = assert!(FORMAT_VERSION == 1, "a new format needs a path from the old one");

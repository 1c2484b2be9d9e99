//! Assembles a node: which agents share a core, how they are connected, and how the node starts, runs and
//! stops.
//!
//! [`run()`] runs a node from startup to shutdown. This crate depends on all the components of a node, and
//! none of them depends on it.

pub mod admin;
pub mod apply;
pub mod groups;
pub mod replica;

pub mod agent;
mod ahead;
mod beside;
pub mod boot;
mod clock_warning;
mod keeping;
pub mod keys;
pub mod liar;
pub mod members;
pub mod outside;
pub mod placement;
mod probe;
mod reclaim;
pub mod run;
pub mod safeguards;
mod signals;
pub mod sizes;
mod threads;
mod watch;
pub mod wiring;

use crate::admin::Context;
use crate::admin::keeper::KeeperBell;
use crate::admin::server::Limits as HttpLimits;
use crate::admin::status::{Convicted, Facts, PeerFacts};
use crate::admin::{
    Event, EventSink, LogFormat, LogLines, Service, ServiceError, ServiceOptions, Status, Token,
};
use agent::NodeAgent;
use boot::Booted;
use crossbeam::channel::Sender;
use keys::Secrets;
use liar::{Gang, Lies};
use placement::Placement;
use quorate_core::base::{GROUP_ONE, GroupId, NodeId, Number, Slot};
use quorate_core::crypto::SecretKey;
use quorate_core::protocol::{Hole, Lead};
use quorate_core::wire::roster::Roster;
use quorate_runtime::config::cores::Role;
use quorate_runtime::config::{LineFormat, Resolved};
use quorate_runtime::io::{DriverError, SystemEntropy, listener, process};
use quorate_runtime::log::error::REPLACE;
use quorate_runtime::log::superblock::{self, SuperblockError};
use quorate_runtime::log::{FORMAT_VERSION, LogError};
use quorate_runtime::meter::Board;
use run::{Core, CoreError};
use safeguards::Safeguards;
use signals::signals;
use sizes::Sizes;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use threads::Threads;
use watch::{MembersSight, Sights, Watch};
use wiring::{Begun, Ending, Surroundings, begin, wire};

/// A core whose loop does not turn for this long is stalled.
const STALL_AFTER: Duration = Duration::from_secs(5);
/// Commits that the store may be behind and the node still be ready.
const APPLIED_LAG_MAX: u64 = 1024;
/// What helps when a thread cannot be started.
const MORE_PROCESSES: &str = "raise the limit of processes (ulimit -u)";
/// How long a readiness probe waits for its read.
const PROBE_WAIT: Duration = Duration::from_secs(2);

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

/// Runs one node until SIGTERM or SIGINT, and lets it lie if a test wants that. Calls `announce` when it is ready.
pub fn run(mut config: Resolved, lies: Option<Lies>, announce: impl FnOnce(&Ready)) -> Result<(), RunError> {
    // Clients must not take what log, snapshots and links need.
    let for_clients = process::open_files_max().saturating_sub(OWN_FILES).max(1);
    config.client.connections_max = config.client.connections_max.min(for_clients);
    let _alone = superblock::lock(&config.node.dir)?;
    safeguards::check_not_rolled_back(&config.node.dir)?;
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
    let placement = Placement::of(&config.placement.cores);
    let mut threads = Threads::start(config, &placement)?;
    for what in threads.remarks.drain(..) {
        events.emit(Event::Warning { what });
    }
    let Some((origin, charter)) = threads.known(&signals)? else { return Ok(()) };
    let mut begun = begin(config, &Sizes::NODE, origin, &charter);
    let ahead = begun.clients.take().into_iter().flatten().zip([Role::Take, Role::Reply]);
    threads.run_ahead(ahead.map(|(agent, role)| (placement.place_of(role), agent)).collect());
    let Some(booted) = threads.booted(&signals)? else {
        events.emit(Event::Stop { why: "a signal, before recovery had finished".into() });
        // There is no replica that could have anything left to do.
        begun.ending.replica.set(1);
        threads.drain(&begun.ending, config.times.drain_within);
        threads.stop();
        return Ok(());
    };
    let torn = booted.log.torn().map(str::to_string);
    events.emit(Event::Recovered { last: booted.last().0, took: booted.took, torn });
    for what in &booted.passed_over {
        events.emit(Event::Warning { what: what.clone() });
    }
    if booted.log.is_buffered() {
        let what = "the log's file system refuses direct I/O: writes go through the page cache and are still synced, which \
                    costs more CPU and memory";
        events.emit(Event::Warning { what: what.into() });
    }
    let node = assemble(config, lies, &placement, &threads, begun, booted, events)?;
    threads.hand_out(node.cores)?;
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
    let ended = match threads.wait(&signals) {
        Some(error) => Err(error),
        None => {
            events.emit(Event::Stop { why: "a signal".into() });
            threads.drain(&node.ending, config.times.drain_within);
            Ok(())
        }
    };
    threads.stop();
    node.safeguards.stop();
    node.service.stop();
    ended
}

/// Everything but the threads.
struct Node {
    cores: Vec<Core>,
    service: Service,
    ending: Ending,
    safeguards: Safeguards,
    /// The thread that returns free memory runs until this is dropped.
    _reclaim: Sender<()>,
}

fn assemble(
    config: &Resolved,
    lies: Option<Lies>,
    placement: &Placement,
    threads: &Threads,
    begun: Begun,
    booted: Booted,
    events: &EventSink,
) -> Result<Node, RunError> {
    let secrets = Secrets::read(config)?;
    let status = Arc::new(Status::new(placement.cores.len(), STALL_AFTER, facts(config, &booted)));
    for (node, kind, proof) in booted.engine.evidence() {
        status.convict(Convicted { node: node.0, kind: kind.into() }, proof.bytes().clone());
    }
    let board = Arc::new(Board::new(placement.cores.len()));
    let doorbell = |role: Role| threads.doorbells[placement.core_of(role)].clone();
    let bell = KeeperBell::default();
    let around = Surroundings {
        doorbells: &doorbell,
        keeper: Arc::new(bell.clone()),
        entropy: Box::new(SystemEntropy),
        liars: lies.map(|lies| lying(config, &secrets.own, &lies)).transpose()?,
        judges: placement.judges(),
    };
    let (snapshots, superblock) = (booted.snapshots.clone(), booted.superblock());
    let mut wired = wire(begun, config, &Sizes::NODE, secrets, booted, around);
    let kept = (wired.peers, wired.levels);
    let safeguards = Safeguards::start(&config.node.dir, superblock, kept, events.clone())?;
    let _reclaim = reclaim::start(wired.store.memory.clone())
        .map_err(machine("cannot start the thread that returns free memory", MORE_PROCESSES))?;
    let limits = keeping::limits(config);
    let keeper =
        keeping::for_shard(&wired.directory, 0, wired.keeper, bell, snapshots, &limits, (&status, events));
    let unlinked = wired.sight.unlinked.clone();
    let (mut links, mut sight) = (Some(wired.links), Some(wired.sight));
    let node = config.node.id.to_string();
    let mut cores = Vec::new();
    for (index, roles) in placement.cores.iter().enumerate() {
        let mut take = |role: &Role| {
            let at = wired.agents.iter().position(|(r, _)| r == role)?;
            Some(wired.agents.swap_remove(at).1)
        };
        // The thread puts those that run already between them.
        let agents: Vec<Box<dyn NodeAgent>> = roles.iter().filter_map(&mut take).collect();
        let sights = Sights {
            links: links.take_if(|_| roles.contains(&Role::Rx)),
            unlinked: unlinked.clone(),
            members: roles.contains(&Role::Replica).then(|| MembersSight::new(wired.roster.clone())),
            replica: sight.take_if(|_| roles.contains(&Role::Replica)),
        };
        let names: Vec<&'static str> = roles.iter().map(|role| role.agent()).collect();
        let (status, board) = (status.clone(), board.clone());
        let watch = Watch::new(index, status, board, events.clone(), &names, &[("node", &node)], sights);
        cores.push(Core {
            agents,
            begun: Vec::new(),
            neighbours: threads.others(index),
            watch,
            stop: threads.stop.clone(),
        });
    }
    let keys = Arc::new(wired.keys);
    let plane = Plane { status, board, probe: wired.probe, roster: wired.roster, keys };
    let service = serve(config, plane, keeper, events)?;
    Ok(Node { cores, service, ending: wired.ending, safeguards, _reclaim })
}

/// What a node that lies says instead of what its replica wants to, and when.
fn lying(config: &Resolved, secret: &SecretKey, lies: &Lies) -> Result<(Vec<Gang>, Number), RunError> {
    let turn =
        liar::watch(lies).map_err(machine("cannot start the thread for --byzantine", MORE_PROCESSES))?;
    Ok((lies.liars(config, secret), turn))
}

fn facts(config: &Resolved, booted: &Booted) -> Facts {
    let others = config.cluster.members.iter().filter(|m| m.id != config.node.id);
    let peer = |m: &quorate_runtime::config::Member| PeerFacts {
        node: m.id.0,
        address: m.peer.clone(),
        ..PeerFacts::default()
    };
    let mut facts = Facts {
        node: config.node.id.0,
        cluster: config.cluster.id.to_string(),
        group: GROUP_ONE.0,
        protocol: config.group.protocol.name().to_string(),
        peers: others.map(peer).collect(),
        version: env!("CARGO_PKG_VERSION").to_string(),
        wire_version: quorate_core::wire::hello::VERSION.into(),
        boot: booted.origin.boot,
        feature_level_supported: quorate_core::base::level::NEWEST,
        ..Facts::default()
    };
    facts.log.direct = !booted.log.is_buffered();
    facts.memory.store_bytes_max = config.store.maxmemory;
    facts
}

/// What the service plane has of the data plane.
struct Plane {
    status: Arc<Status>,
    board: Arc<Board>,
    probe: Arc<probe::DataPlaneProbe>,
    roster: Roster,
    keys: Arc<keys::Maker>,
}

fn serve(
    config: &Resolved,
    plane: Plane,
    keeper: crate::admin::Keeper,
    events: &EventSink,
) -> Result<Service, RunError> {
    let listen = &config.admin.listen;
    let cure = "set admin.listen to a host:port of this machine";
    let address = listener::resolve(listen)
        .map_err(machine(format!("cannot resolve the admin address {listen}"), cure))?[0];
    // Without a readable token nothing can be changed over HTTP; that is no reason not to serve.
    let token = Token::read(&config.admin.token_file)
        .inspect_err(|error| events.emit(Event::Warning { what: error.to_string() }))
        .ok();
    let Plane { status, board, probe, roster, keys } = plane;
    let context = Context {
        status,
        board,
        probe,
        roster,
        keys,
        token,
        applied_lag_max: APPLIED_LAG_MAX,
        probe_wait: PROBE_WAIT,
        own: Vec::new(),
    };
    let options = ServiceOptions { address, limits: HttpLimits::default() };
    Ok(Service::start(options, context, Some(keeper), events.clone())?)
}

const _: () = assert!(FORMAT_VERSION == 1, "a new format needs a path from the old one");

//! Starts a node, assembles it from its parts, and stops it. [`run`] does all three.

pub mod assembly;
mod distribution;
pub(crate) mod early_agents;
pub mod placement;
pub mod probe;
pub(crate) mod reclaim;
pub mod recovery;
pub mod reload;
pub mod safeguards;
pub(crate) mod signals;
pub mod simulated;
pub(crate) mod snapshots;
pub mod threads;
pub(crate) mod tls;
pub mod wiring;

use crate::startup;
use quorate_control::backup::continuous;
use quorate_core::base::NodeId;
use quorate_replica::byzantine::AttackPlan;
use quorate_replica::error::{MORE_PROCESSES, RunError, machine};
use quorate_replica::events::log_lines::LogLines;
use quorate_replica::events::{Event, EventSink};
use quorate_replica::sync::env;
use quorate_replica::{groups, identity};
use quorate_runtime::config::Resolved;
use quorate_runtime::io::{process, restart, wait};
use quorate_runtime::log::{FORMAT_VERSION, superblock};
use recovery::BootedShard;
use std::net::SocketAddr;
use std::time::Duration;
use threads::Threads;
use wiring::{Ending, begin};

/// A thread whose event loop completes no turn for this long is stalled.
pub(crate) const STALL_AFTER: Duration = Duration::from_secs(5);

/// The addresses of a node that is ready.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Ready {
    pub node: NodeId,
    /// The address that clients connect to.
    pub clients: String,
    /// The address that other nodes connect to.
    pub peers: String,
    /// The address of the admin endpoint.
    pub admin: SocketAddr,
}

/// The file descriptors that are reserved for everything but client connections.
const OWN_FILES: usize = 512;

/// The descriptors that each further shard adds: for its links, its unauthenticated connections, and the
/// files of its log and snapshots.
const SHARD_FILES: usize = 192;

fn limit_connections(config: &mut Resolved) {
    // Clients must not use up the descriptors that the log, the snapshots and the links need.
    let own = OWN_FILES + SHARD_FILES * (usize::from(config.cluster.shards) - 1);
    let for_clients =
        startup::tls::files_for_clients(config, process::open_files_max().saturating_sub(own)).max(1);
    config.client.connections_max = config.client.connections_max.min(for_clients);
}

/// Runs a node until it stops, and calls `announce` once it is ready. SIGHUP reloads settings from `source`.
pub fn run(
    mut config: Resolved,
    source: Option<reload::Source>,
    attack_plan: Option<AttackPlan>,
    announce: impl FnOnce(&Ready),
) -> Result<(), RunError> {
    limit_connections(&mut config);
    let _alone = superblock::lock(&config.node.dir)?;
    startup::safeguards::check_not_rolled_back(&config.node.dir)?;
    identity::members::check_not_removed(&config)?;
    let (events, lines) = LogLines::start(&config.log_lines, config.node.id.0)
        .map_err(machine("cannot start the logging thread", MORE_PROCESSES))?;
    let mut next = Next::End;
    let ended = run_until_stopped(&config, source, attack_plan, &lines, &events, (announce, &mut next));
    if let Err(why) = &ended
        && let Err(error) = startup::safeguards::record_refusal(&config.node.dir, why)
    {
        let what = format!(
            "cannot record the rollback in the data directory: {error}; do not start this node again"
        );
        events.emit(Event::Warning { what });
    }
    drop(events);
    lines.join();
    match next {
        Next::End => {}
        Next::Restart => {
            return Err(machine("cannot start again after a repair", "start the node again")(restart::now()));
        }
        Next::Repair => restart::after_failure(),
    }
    ended
}

/// What the process does after the node has stopped.
enum Next {
    End,
    /// Restart, because the node's files have been repaired.
    Restart,
    /// Restart after a failure, because the node has found damage that recovery repairs.
    Repair,
}

impl Next {
    fn after(ended: &Result<&str, RunError>, directory: &groups::Directory, events: &EventSink) -> Next {
        match (ended, directory.storage().damage.of_logs().filter(|_| restart::is_allowed())) {
            (Ok(threads::REPAIRED), _) => Next::Restart,
            (Err(_), Some(why)) => {
                events.emit(Event::Stop { why: format!("{why}; the node starts again to repair it").into() });
                Next::Repair
            }
            _ => Next::End,
        }
    }
}

/// Starts the node's threads, runs until a signal or a failure, and shuts down.
fn run_until_stopped(
    config: &Resolved,
    mut source: Option<reload::Source>,
    attack_plan: Option<AttackPlan>,
    lines: &LogLines,
    events: &EventSink,
    (announce, next): (impl FnOnce(&Ready), &mut Next),
) -> Result<(), RunError> {
    let (hang_up, hangups) = crossbeam::channel::bounded(1);
    let signals = signals::signals(events, attack_plan.is_some(), source.as_ref().map(|_| hang_up.clone()))?;
    let tls = startup::tls::Reloading::start(config, events)?;
    let mut threads = Threads::start(config, None)?;
    threads.remarks.drain(..).for_each(|what| events.emit(Event::Warning { what }));
    let Some((origin, directory)) = threads.known(&signals)? else { return Ok(()) };
    let doorbell = |shard, thread| threads.doorbell_at(shard, thread);
    let mut begun = begin(&directory, origin, &threads.placement, &doorbell);
    let mut ahead = Vec::new();
    for (begun, shard) in begun.iter_mut().zip(0..) {
        let front_ends = begun.clients.take().into_iter().chain(begun.more_clients.drain(..));
        let secured =
            front_ends.map(|agents| startup::tls::secure(tls.as_ref(), &config.client.listen, agents));
        for (places, agents) in threads.front_end_places(shard).zip(secured) {
            ahead.extend(places.into_iter().zip(agents));
        }
    }
    threads.run_ahead(ahead);
    let endings: Vec<Ending> = begun.iter().map(|shard| shard.ending.clone()).collect();
    let Some(booted) = threads.booted(&signals)? else {
        events.emit(Event::Stop { why: "a signal, before recovery had finished".into() });
        // No replica has started, so mark all as drained.
        endings.iter().for_each(|ending| ending.replica.set(1));
        threads.drain(&endings, config.times.drain_within);
        return Ok(());
    };
    log_recovery(&booted, events);
    let _tracking = groups::crash_loop::Tracker::start(&directory, events)?;
    let credentials = tls.as_ref().map(|tls| tls.credentials.clone());
    let mut node =
        assembly::assemble(&directory, attack_plan, &threads, (begun, booted), events, None, credentials)?;
    threads.hand_out(std::mem::take(&mut node.cores))?;
    let (clients, peers) = (config.client.listen.clone(), config.peer.listen.clone());
    let ready = Ready { node: config.node.id, clients, peers, admin: node.service.address() };
    announce(&ready);
    events.emit(Event::Start {
        version: env!("CARGO_PKG_VERSION"),
        clients: ready.clients,
        peers: ready.peers,
        admin: ready.admin.to_string(),
        kernel: with_placement(&threads.ring, source.as_ref()),
    });
    let target = reload::Target::Node { directory: &directory, token_files: &node.token_files };
    let mut reload = || source.iter_mut().for_each(|it| it.reload(target, lines, events));
    let ends = [&node.removed, &directory.storage().damage.restarts.1];
    let ended = threads.wait(&signals, ends, (&hangups, &mut reload));
    *next = Next::after(&ended, &directory, events);
    let ended = ended.map(|why| {
        events.emit(Event::Stop { why: why.into() });
        stop_in_order(&mut threads, &directory, &endings);
    });
    if !signals.is_empty() {
        *next = Next::End;
    }
    drop(threads);
    drop(node);
    ended
}

/// Finishes the open transactions, hands over leadership, ships the last entries to the backup, and closes the logs.
fn stop_in_order(threads: &mut Threads, directory: &groups::Directory, endings: &[Ending]) {
    let drain_within = directory.config().times.drain_within;
    env::block_on(continuous::before_drain(directory));
    finish_transactions(directory, drain_within);
    threads.drain(endings, drain_within);
    env::block_on(continuous::after_drain(directory));
    threads.close_logs(&directory.storage().damage.logs());
}

/// Appends what `placement.cores = "auto"` has chosen to the description of the kernel interface in the start
/// event.
fn with_placement(kernel: &str, source: Option<&reload::Source>) -> String {
    let choice = source.and_then(|source| source.layers.automatic_placement().ok()?);
    choice.map_or(kernel.into(), |choice| format!("{kernel}; {}", choice.explain()))
}

/// Lets the cross-partition transactions finish before the drain. They need several batches, and a draining
/// replica accepts no new batch.
fn finish_transactions(directory: &groups::Directory, within: Duration) {
    wait::until(within, Duration::from_millis(1), || {
        directory.routes().latest().front_ends.transactions().stop()
    });
}

/// Logs one line for the recovery of all shards, and their warnings.
pub fn log_recovery(shards: &[BootedShard], events: &EventSink) {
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

//! The service thread: starts glommio, listens, runs the keeper, looks after heartbeats, and ends when told.

use super::guard::Guard;
use super::listener::Listener;
use super::server::{Counts, Limits, serve};
use glommio::{GlommioError, LocalExecutorBuilder, Placement, PoolPlacement};
use quorate_control::backup::continuous;
use quorate_control::network_split::{former_nodes, removal};
use quorate_control::{detection, leader_regions};
use quorate_replica::context::Context;
use quorate_replica::error::ServiceError;
use quorate_replica::events::{Event, EventSink};
use quorate_replica::snapshots::SnapshotManager;
use quorate_replica::status::snapshot_requests::ManagerBell;
use quorate_replica::sync::bell::Bell;
use quorate_replica::sync::env;
use quorate_runtime::io::backend::{self, MEMLOCK_BYTES_MIN};
use quorate_runtime::io::driver::Doorbell;
use quorate_runtime::io::process::memlock;
use quorate_runtime::io::uring::{Uring, UringOptions};
use quorate_runtime::meter::{Metered, Report};
use std::net::SocketAddr;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc;
use std::thread::JoinHandle;
use std::time::Duration;

/// Entries of each of glommio's three rings. The plane has few operations under way; the kernel charges rings to the locked memory.
const RING_ENTRIES: usize = 16;
/// Memory that glommio registers, in each of its rings. It takes at least this; 0 says that no more is wanted.
const REGISTERED_BYTES: usize = 0;
/// How often heartbeats are looked at and the keeper is woken for good measure.
const WATCH_PAUSE: Duration = Duration::from_secs(1);

/// How the service plane listens.
#[derive(Clone, Debug)]
pub(crate) struct ServiceOptions {
    /// Where HTTP is served. Loopback, unless the operator wants otherwise.
    pub address: SocketAddr,
    /// The HTTP server's limits.
    pub limits: Limits,
}

/// Looks whether glommio can start. It panics where the kernel refuses a ring, so one is made beforehand: the smallest of our own,
/// whose error names the switch, the filter or the limit.
pub fn look_ahead() -> Result<(), ServiceError> {
    if backend::is_epoll() {
        return Ok(());
    }
    if let Some(limit) = memlock().filter(|limit| *limit < MEMLOCK_BYTES_MIN) {
        return Err(ServiceError::Memlock { limit, needed: MEMLOCK_BYTES_MIN });
    }
    let smallest = UringOptions {
        submissions: 4,
        completions: 8,
        receive_buffers: 1,
        receive_bytes: 4096,
        write_buffers: 0,
        write_bytes: 4096,
        spin: false,
        ..UringOptions::NODE
    };
    drop(Uring::new(smallest)?);
    Ok(())
}

/// What glommio says of a start that failed.
fn explain(error: GlommioError<()>) -> ServiceError {
    match error {
        GlommioError::IoError(error) if error.raw_os_error() == Some(libc::ENOMEM) => {
            ServiceError::Locked { limit: memlock().unwrap_or_default() }
        }
        other => ServiceError::Other(other.to_string()),
    }
}

/// The running service plane.
pub struct Service {
    address: SocketAddr,
    stop: Arc<Stop>,
    thread: Option<JoinHandle<()>>,
}

#[derive(Default)]
struct Stop {
    wanted: AtomicBool,
    bell: Bell,
}

impl Service {
    /// Starts the thread, and returns when it listens.
    #[cfg(test)]
    pub(crate) fn start(
        options: ServiceOptions,
        context: Context,
        manager: Option<SnapshotManager>,
        events: EventSink,
    ) -> Result<Service, ServiceError> {
        Service::start_for_shards(
            Some((options, Guard::default())),
            context,
            manager.into_iter().collect(),
            events,
        )
    }

    /// Like `start`, with one snapshot manager for each shard. Without `options` it does not listen, and its port is 0.
    pub(crate) fn start_for_shards(
        options: Option<(ServiceOptions, Guard)>,
        context: Context,
        managers: Vec<SnapshotManager>,
        events: EventSink,
    ) -> Result<Service, ServiceError> {
        let stop = Arc::new(Stop::default());
        let (started, listening) = mpsc::channel();
        let of_thread = stop.clone();
        let thread = std::thread::Builder::new()
            .name("service".into())
            .spawn(move || run(options, context, managers, events, &of_thread, &started))
            .map_err(|error| ServiceError::Other(error.to_string()))?;
        match listening.recv() {
            Ok(Ok(address)) => Ok(Service { address, stop, thread: Some(thread) }),
            Ok(Err(error)) => Err(error),
            Err(_) => Err(ServiceError::Other("its thread exited".to_string())),
        }
    }

    /// Returns the address on which the endpoint listens.
    pub(crate) fn address(&self) -> SocketAddr {
        self.address
    }

    /// Ends it. What the keeper was writing is swept at the next start.
    #[cfg(test)]
    pub(crate) fn stop(mut self) {
        self.end();
    }

    /// Whether the thread has ended by itself, which only a panic makes it do.
    pub fn has_ended(&self) -> bool {
        self.thread.as_ref().is_none_or(JoinHandle::is_finished)
    }

    pub(crate) fn end(&mut self) {
        self.stop.wanted.store(true, Ordering::SeqCst);
        self.stop.bell.ring();
        // The node goes down anyway; a panic of the thread has been told by the panic hook.
        let _ = self.thread.take().map(JoinHandle::join);
    }
}

fn run(
    options: Option<(ServiceOptions, Guard)>,
    mut context: Context,
    managers: Vec<SnapshotManager>,
    events: EventSink,
    stop: &Stop,
    started: &mpsc::Sender<Result<SocketAddr, ServiceError>>,
) {
    let data = context.probe.groups().map(|access| access.directory.config().node.dir.clone());
    context.own.extend(data.map(|dir| Arc::new(super::routes::diagnostics::Resources(dir)) as _));
    let directory = context.probe.groups().map(|access| access.directory.clone());
    context
        .own
        .extend(directory.clone().map(|directory| Arc::new(continuous::agent::Metrics(directory)) as _));
    context.own.extend(directory.map(|directory| Arc::new(super::console::UsageMetrics(directory)) as _));
    let serve = async move {
        let bind = |(ServiceOptions { address, limits }, guard)| {
            let bound = Listener::bind(address).map(|(listener, bound)| (bound, (listener, limits, guard)));
            bound.map_err(|error| ServiceError::Bind { address, error })
        };
        let (address, endpoint) = match options.map(bind).transpose() {
            Ok(bound) => bound.unzip(),
            Err(error) => return drop(started.send(Err(error))),
        };
        let address = address.unwrap_or(SocketAddr::from(([127, 0, 0, 1], 0)));
        let (context, counts) = start_tasks(context, managers, events, endpoint.is_some());
        let is_embedded = endpoint.is_none();
        if let Some((listener, limits, guard)) = endpoint {
            env::detach(super::console::record_history(context.clone()));
            env::detach(super::console::watch_quotas(context.clone()));
            env::detach(super::console::watch_health(context.clone()));
            env::detach(continuous::agent::run(context.clone()));
            env::detach(serve(listener, context, counts, limits, guard));
        }
        // Whoever waits for the start may be gone; then so is the wish for a service.
        if started.send(Ok(address)).is_err() {
            return;
        }
        while !stop.wanted.load(Ordering::SeqCst) {
            stop.bell.rung().await;
        }
        // Otherwise the process is about to end.
        if is_embedded && !backend::is_epoll() {
            env::tasks::cancel_all().await;
        }
    };
    if backend::is_epoll() {
        return env::block_on(serve);
    }
    let builder = LocalExecutorBuilder::new(Placement::Unbound)
        .name("service")
        .io_memory(REGISTERED_BYTES)
        .ring_depth(RING_ENTRIES)
        .blocking_thread_pool_placement(PoolPlacement::Unbound(1));
    match look_ahead().and_then(|()| builder.make().map_err(explain)) {
        Ok(executor) => executor.run(serve),
        Err(error) => drop(started.send(Err(error))),
    }
}

/// Starts every task of the admin thread but the listener.
pub(crate) fn start_tasks(
    mut context: Context,
    managers: Vec<SnapshotManager>,
    events: EventSink,
    has_endpoint: bool,
) -> (Rc<Context>, Arc<Counts>) {
    let counts = Arc::new(Counts::default());
    context.own.push(counts.clone());
    context.own.push(Arc::new(EventCounts(events.clone())));
    let bells = managers.iter().map(SnapshotManager::bell).collect();
    for manager in managers {
        context.own.push(manager.counts());
        env::detach(manager.run());
    }
    // An embedded node has no endpoint to show its suspicions.
    let detection = has_endpoint.then(|| detection::Driver::new(&mut context, &events)).flatten();
    let context = Rc::new(context);
    detection.into_iter().for_each(|driver| driver.start(context.clone()));
    env::detach(super::console::serve_peers(context.clone()));
    if has_endpoint {
        env::detach(super::peers::serve(context.clone()));
        env::detach(removal::run(context.clone(), events.clone()));
        env::detach(former_nodes::record(context.clone()));
    }
    env::detach(leader_regions::run(context.clone()));
    env::detach(watch(context.clone(), bells, events));
    (context, counts)
}

/// Once a second: notes heartbeats, so that `/livez` judges by what was seen, and tells of cores that have become still.
async fn watch(context: Rc<Context>, manager_bells: Vec<ManagerBell>, events: EventSink) {
    let mut known = Vec::new();
    loop {
        env::sleep(WATCH_PAUSE).await;
        if let Some(access) = context.probe.groups() {
            // A full disk is reported elsewhere, and the next round tries again.
            let _ = access.directory.store_token_key().await;
        }
        let stalled = context.status.stalled();
        for (core, still) in &stalled {
            if !known.contains(core) {
                events.emit(Event::Stall { agent: format!("core {core}").into(), took: *still });
            }
        }
        known = stalled.into_iter().map(|(core, _)| core).collect();
        // A ring that got lost on the way would otherwise leave a snapshot lying for ever.
        manager_bells.iter().for_each(Doorbell::ring);
    }
}

/// The event log's figures.
struct EventCounts(EventSink);

impl Metered for EventCounts {
    fn report(&self, to: &mut dyn Report) {
        let help = "Log events dropped because the queue was full.";
        to.counter("quorate_events_dropped_total", help, &[], self.0.dropped());
    }
}

//! The admin thread. It starts glommio, serves the admin endpoint, runs the snapshot managers and the control
//! tasks, and monitors the heartbeats of the event loops.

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
use quorate_runtime::config::Backend;
use quorate_runtime::io::backend::MEMLOCK_BYTES_MIN;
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

/// The entries of each of glommio's three rings. The admin thread has few operations in flight, and the
/// kernel counts rings as locked memory.
const RING_ENTRIES: usize = 16;
/// The least memory that glommio registers in each of its rings. With 0 it takes only its own minimum.
const REGISTERED_BYTES: usize = 0;
/// How often the heartbeats are checked, and the snapshot managers are woken as a precaution.
const WATCH_PAUSE: Duration = Duration::from_secs(1);

/// The listening options of the admin endpoint.
#[derive(Clone, Debug)]
pub(crate) struct ServiceOptions {
    /// Where HTTP is served. Loopback, unless the operator wants otherwise.
    pub address: SocketAddr,
    /// The HTTP server's limits.
    pub limits: Limits,
}

/// Checks whether glommio can start. glommio panics if the kernel refuses a ring, so this first creates a
/// minimal ring of our own, whose error names the responsible kernel setting, filter or limit.
pub fn check_io_uring(backend: Backend) -> Result<(), ServiceError> {
    if backend.is_epoll() {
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
        ..UringOptions::node(backend)
    };
    drop(Uring::new(smallest)?);
    Ok(())
}

/// Converts glommio's startup error.
fn explain(error: GlommioError<()>) -> ServiceError {
    match error {
        GlommioError::IoError(error) if error.raw_os_error() == Some(libc::ENOMEM) => {
            ServiceError::Locked { limit: memlock().unwrap_or_default() }
        }
        other => ServiceError::Other(other.to_string()),
    }
}

/// A handle to the running admin thread.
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
            Backend::from_environment(),
            context,
            manager.into_iter().collect(),
            events,
        )
    }

    /// Like `start`, with one snapshot manager for each shard. Without `options` it does not listen, and its port is 0.
    pub(crate) fn start_for_shards(
        options: Option<(ServiceOptions, Guard)>,
        backend: Backend,
        context: Context,
        managers: Vec<SnapshotManager>,
        events: EventSink,
    ) -> Result<Service, ServiceError> {
        let stop = Arc::new(Stop::default());
        let (started, listening) = mpsc::channel();
        let of_thread = stop.clone();
        let thread = std::thread::Builder::new()
            .name("service".into())
            .spawn(move || run(options, backend, context, managers, events, &of_thread, &started))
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

    /// Stops the thread. A partly written snapshot is deleted at the next start.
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
        // The node stops anyway, and the panic hook has already reported any panic of the thread.
        let _ = self.thread.take().map(JoinHandle::join);
    }
}

fn run(
    options: Option<(ServiceOptions, Guard)>,
    backend: Backend,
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
            let bound =
                Listener::bind(address, backend).map(|(listener, bound)| (bound, (listener, limits, guard)));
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
        // If the caller no longer waits for the start, the service is not needed.
        if started.send(Ok(address)).is_err() {
            return;
        }
        while !stop.wanted.load(Ordering::SeqCst) {
            stop.bell.rung().await;
        }
        // Only an embedded node cancels its tasks. Any other node's process is about to exit.
        if is_embedded && !backend.is_epoll() {
            env::tasks::cancel_all().await;
        }
    };
    if backend.is_epoll() {
        return env::block_on(serve);
    }
    let builder = LocalExecutorBuilder::new(Placement::Unbound)
        .name("service")
        .io_memory(REGISTERED_BYTES)
        .ring_depth(RING_ENTRIES)
        .blocking_thread_pool_placement(PoolPlacement::Unbound(1));
    match check_io_uring(backend).and_then(|()| builder.make().map_err(explain)) {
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
        env::detach(quorate_control::epochs::record(context.clone()));
        env::detach(quorate_control::organisations::agent::run(context.clone()));
    }
    env::detach(leader_regions::run(context.clone()));
    env::detach(watch(context.clone(), bells, events));
    (context, counts)
}

/// Once a second, samples the heartbeats of the event loops for `/livez`, and logs each core that has
/// stalled.
async fn watch(context: Rc<Context>, manager_bells: Vec<ManagerBell>, events: EventSink) {
    let mut known = Vec::new();
    loop {
        env::sleep(WATCH_PAUSE).await;
        if let Some(access) = context.probe.groups() {
            // A full disk is reported elsewhere, and the next round tries again.
            let _ = access.directory.store_token_key().await;
        }
        let stalled = context.status.stalled();
        for (core, stalled_for) in &stalled {
            if !known.contains(core) {
                events.emit(Event::Stall { agent: format!("core {core}").into(), took: *stalled_for });
            }
        }
        known = stalled.into_iter().map(|(core, _)| core).collect();
        // A lost wake-up would otherwise leave a snapshot unprocessed forever.
        manager_bells.iter().for_each(Doorbell::ring);
    }
}

/// The metrics of the event log.
struct EventCounts(EventSink);

impl Metered for EventCounts {
    fn report(&self, to: &mut dyn Report) {
        let help = "Log events dropped because the queue was full.";
        to.counter("quorate_events_dropped_total", help, &[], self.0.dropped());
    }
}

//! Starts and stops the threads of a node's data plane. Each of them, called a *core*, runs an event loop
//! over its *agents*, the stages of the pipeline. One further thread recovers the stored state. Meanwhile the
//! cores already run the *early agents*, which answer clients with `-LOADING`.
//!
//! A *doorbell* wakes a sleeping thread, and a *ring* here is an io_uring.

use super::early_agents::{self, EarlyAgent};
use super::placement::Placement;
use super::recovery::{self, BootedShard, RecordObserver};
use super::wiring::Ending;
use crate::event_loop::{self, Core};
use crossbeam::channel::{Receiver, Sender, bounded, select, unbounded};
use quorate_core::base::place::Place as Work;
use quorate_core::base::{Arrange, Origin, SharedCounter};
use quorate_replica::agent::NodeAgent;
use quorate_replica::error::{CoreError, MORE_PROCESSES, RunError, machine};
use quorate_replica::groups::Directory;
use quorate_replica::identity::keys::Secrets;
use quorate_replica::sizes::Sizes;
use quorate_replica::snapshot_files::load::SnapshotFiles;
use quorate_runtime::config::cores::Role;
use quorate_runtime::config::{Backend, Resolved};
use quorate_runtime::io::backend::MEMLOCK_BYTES_MIN;
use quorate_runtime::io::driver::Doorbell;
use quorate_runtime::io::uring::Acceleration;
use quorate_runtime::io::wait;
use quorate_runtime::io::{Driver, SystemEntropy, Uring, UringOptions, affinity, process};
use quorate_runtime::log::Health;
use std::any::Any;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::time::Duration;

/// How often a graceful shutdown checks whether it is done.
pub(crate) const DRAIN_PAUSE: Duration = Duration::from_millis(5);
/// How long a shutdown waits for the logs to close. A log on a full disk may be unable to.
const CLOSE_WITHIN: Duration = Duration::from_secs(1);
/// The locked memory of one thread: its two queues, its buffer ring and its registered write buffers.
const RING_LOCKED_BYTES: u64 = 96 << 10;

/// The reason for a shutdown after which the node restarts by itself.
pub(super) const REPAIRED: &str = "its files are repaired, and the node starts again";

/// A message from a data-plane thread or the recovery thread to the main thread. Recovery sends `Known` when
/// it has found the incarnation and the groups, and `Booted` when it has read all shards. A core sends
/// `Started` and `Ended`.
enum ThreadEvent {
    Known(Origin, Directory),
    Booted(Vec<BootedShard>),
    Started,
    Ended(Result<(), RunError>),
}

/// The location of an agent that starts early: the index of its thread, and its index on that thread.
pub(crate) type Place = (usize, usize);

/// The threads of the data plane, numbered shard by shard.
pub struct Threads {
    pub placement: Placement,
    doorbells: Vec<Arc<dyn Doorbell>>,
    /// For each thread, the channel that hands it its early agents.
    early_agent_channels: Vec<Sender<Vec<EarlyAgent>>>,
    /// For each thread, the channel that hands it its remaining agents after recovery.
    cores: Vec<Sender<Core>>,
    thread_events: Receiver<ThreadEvent>,
    handles: Vec<std::thread::JoinHandle<()>>,
    /// Set to 1 to end the event loops.
    pub(crate) stop: SharedCounter,
    /// A description of the kernel's I/O features, for the log.
    pub(crate) ring: String,
    /// Warnings about settings that could not be honoured.
    pub remarks: Vec<String>,
}

/// The report that a core's thread sends once it has created its driver.
struct ThreadReady {
    /// The optional io_uring features that the kernel has granted.
    granted: Acceleration,
    index: usize,
    doorbell: Arc<dyn Doorbell>,
    ring: String,
    /// False if pinning the thread to its CPU has failed.
    is_placed: bool,
}

impl Threads {
    /// Starts the threads. Each core creates its driver and waits for its agents. The recovery thread begins
    /// to read the log, and passes each record to `observer`.
    pub fn start(config: &Resolved, observer: Option<RecordObserver>) -> Result<Threads, RunError> {
        let placement = Placement::of_node(config);
        let (tell, thread_events) = unbounded();
        let (tell_bell, bells) = unbounded();
        let count = placement.cores.len() * usize::from(config.cluster.shards);
        let pins = config.placement.pin.then(|| pinned_cpus(config, count));
        let mut threads = Threads {
            placement,
            doorbells: Vec::new(),
            early_agent_channels: Vec::new(),
            cores: Vec::new(),
            thread_events,
            handles: Vec::new(),
            stop: SharedCounter::default(),
            ring: String::new(),
            remarks: resource_warnings(config),
        };
        let reading = {
            let (config, tell) = (config.clone(), tell.clone());
            move || {
                if let Err(error) = guarded(|| read_back(&config, observer, &tell)) {
                    // Sending fails only after the node has stopped. The same holds for the sends below.
                    let _ = tell.send(ThreadEvent::Ended(Err(error)));
                }
            }
        };
        // The recovery thread is never joined. It ends when it has finished, or with the process.
        spawn("reading", reading)?;
        for index in 0..count {
            let (ahead, early_agent_channels) = bounded(1);
            let (hand, whole) = bounded(1);
            let (tell, tell_bell, options) = (tell.clone(), tell_bell.clone(), ring_options(config));
            let wanted = acceleration(config);
            let pin = pins.clone().flatten().map(|cores| cores[index]);
            let body = move || {
                let is_placed = pin.is_none_or(affinity::pin);
                let bell = |driver: &Uring| ThreadReady {
                    index,
                    doorbell: driver.doorbell(),
                    ring: describe(driver),
                    granted: driver.acceleration(),
                    is_placed,
                };
                let ended = guarded(|| {
                    core_thread((options, wanted), &tell, tell_bell, bell, &early_agent_channels, &whole)
                });
                let _ = tell.send(ThreadEvent::Ended(ended));
            };
            threads.handles.push(spawn(&format!("core-{index}"), body)?);
            threads.early_agent_channels.push(ahead);
            threads.cores.push(hand);
        }
        drop(tell_bell);
        let mut found: Vec<ThreadReady> = bells.iter().take(count).collect();
        found.arrange_by_key(|awake| awake.index);
        threads.ring = found.first().map(|awake| awake.ring.clone()).unwrap_or_default();
        threads
            .remarks
            .extend(found.iter().take(1).flat_map(|awake| acceleration(config).refusals(awake.granted)));
        let refused = found.iter().filter(|awake| !awake.is_placed).count();
        if 0 < refused {
            let what = format!(
                "placement.pin: the kernel refused to pin {refused} of {count} threads; they run unpinned"
            );
            threads.remarks.push(what);
        }
        threads.doorbells = found.into_iter().map(|awake| awake.doorbell).collect();
        if threads.doorbells.len() < count { Err(threads.await_error()) } else { Ok(threads) }
    }

    /// Waits until recovery has found the node's incarnation and its directory of groups. Returns `None` if a
    /// signal arrives first.
    pub fn known(&self, signals: &Receiver<i32>) -> Result<Option<(Origin, Directory)>, RunError> {
        match self.next_event(signals)? {
            None => Ok(None),
            Some(ThreadEvent::Known(origin, directory)) => Ok(Some((origin, directory))),
            Some(_) => Err(self.first_error()),
        }
    }

    /// Sends the agents that start early to their threads.
    pub fn run_ahead(&mut self, agents: Vec<(Place, Box<dyn NodeAgent>)>) {
        let mut by_core: Vec<Vec<EarlyAgent>> = self.cores.iter().map(|_| Vec::new()).collect();
        agents.into_iter().for_each(|((core, slot), agent)| by_core[core].push((slot, agent)));
        for (hand, agents) in self.early_agent_channels.drain(..).zip(by_core) {
            // A thread that has exited has reported its error already.
            let _ = hand.send(agents);
        }
    }

    /// Waits until all shards are recovered. Returns `None` if a signal arrives first.
    pub fn booted(&self, signals: &Receiver<i32>) -> Result<Option<Vec<BootedShard>>, RunError> {
        match self.next_event(signals)? {
            None => Ok(None),
            Some(ThreadEvent::Booted(booted)) => Ok(Some(booted)),
            Some(_) => Err(self.first_error()),
        }
    }

    /// Waits for the next event of a thread. Returns an error if a thread has failed, and `None` if a signal
    /// arrives first.
    fn next_event(&self, signals: &Receiver<i32>) -> Result<Option<ThreadEvent>, RunError> {
        select! {
            recv(signals) -> _ => Ok(None),
            recv(self.thread_events) -> event => match event {
                Ok(ThreadEvent::Ended(Err(error))) => Err(error),
                Ok(event) => Ok(Some(event)),
                Err(_) => Err(self.first_error()),
            },
        }
    }

    /// Gives each core its agents, and waits until all have started.
    pub fn hand_out(&mut self, cores: Vec<Core>) -> Result<(), RunError> {
        for (hand, core) in self.cores.iter().zip(cores) {
            let _ = hand.send(core);
        }
        self.doorbells.iter().for_each(|doorbell| doorbell.ring());
        for _ in 0..self.handles.len() {
            match self.thread_events.recv() {
                Ok(ThreadEvent::Started) => (),
                Ok(ThreadEvent::Ended(Err(error))) => return Err(error),
                _ => return Err(self.first_error()),
            }
        }
        Ok(())
    }

    /// Waits until a signal arrives, the node is removed or repaired, or a core fails. Returns the reason for
    /// a graceful shutdown.
    pub(crate) fn wait(
        &self,
        signals: &Receiver<i32>,
        [removed, repaired]: [&Receiver<()>; 2],
        (hangups, reload): (&Receiver<()>, &mut dyn FnMut()),
    ) -> Result<&'static str, RunError> {
        loop {
            select! {
                recv(hangups) -> _ => reload(),
                recv(signals) -> _ => return Ok("a signal"),
                recv(repaired) -> _ => return Ok(REPAIRED),
                recv(removed) -> _ => return Ok("this node was removed from the cluster"),
                recv(self.thread_events) -> event => return match event {
                    Ok(ThreadEvent::Ended(Err(error))) => Err(error),
                    _ => Err(self.first_error()),
                },
            }
        }
    }

    /// Lets the node finish its pending work, for at most `within`.
    pub fn drain(&self, shards: &[Ending], within: Duration) {
        shards.iter().for_each(|ending| ending.drain.set(1));
        self.wake_until(within, || {
            shards.iter().all(|ending| ending.replica.get() != 0 && ending.clients.get() != 0)
        });
    }

    /// Makes each log complete its mirror, the copy from which damage is restored, so that the next start can
    /// also repair the end of the log.
    pub(crate) fn close_logs(&self, logs: &[Arc<Health>]) {
        logs.iter().for_each(|log| log.is_closing.set(1));
        self.wake_until(CLOSE_WITHIN, || logs.iter().all(|log| log.is_closed.get() != 0));
    }

    /// Keeps waking all threads until `is_done` holds, or `within` has passed.
    fn wake_until(&self, within: Duration, is_done: impl Fn() -> bool) {
        wait::until(within, DRAIN_PAUSE, || {
            self.doorbells.iter().for_each(|doorbell| doorbell.ring());
            is_done()
        });
    }

    /// The number of threads.
    pub(crate) fn count(&self) -> usize {
        self.doorbells.len()
    }

    /// The number of the thread that is the `core`-th of a shard.
    pub(crate) fn index(&self, shard: u8, core: usize) -> usize {
        usize::from(shard) * self.placement.cores.len() + core
    }

    /// Where the agents of a shard's front ends run: `take` and `reply` of each.
    pub(crate) fn front_end_places(&self, shard: u8) -> impl Iterator<Item = [Place; 2]> {
        self.placement.threads_of(Role::Take).map(move |thread| {
            let slot = |role| self.placement.cores[thread].iter().position(|other| *other == role);
            [Role::Take, Role::Reply]
                .map(|role| (self.index(shard, thread), slot(role).expect("they share a thread")))
        })
    }

    /// Wakes one of a shard's threads.
    pub fn doorbell_at(&self, shard: u8, thread: usize) -> Arc<dyn Doorbell> {
        self.doorbells[self.index(shard, thread)].clone()
    }

    /// Wakes a shard's first agent of a role.
    pub fn doorbell(&self, shard: u8, role: Role) -> Arc<dyn Doorbell> {
        self.doorbell_at(shard, self.placement.core_of(role))
    }

    /// The doorbells of the other threads of the same shard. Another shard is woken only by the agent that
    /// sends it something.
    pub(crate) fn neighbours(&self, shard: u8, core: usize) -> Vec<Arc<dyn Doorbell>> {
        let others = (0..self.placement.cores.len()).filter(|other| *other != core);
        others.map(|other| self.doorbells[self.index(shard, other)].clone()).collect()
    }

    /// The error with which a thread has ended, if one has.
    pub fn failure(&self) -> Option<RunError> {
        self.thread_events.try_iter().find_map(|event| match event {
            ThreadEvent::Ended(Err(error)) => Some(error),
            _ => None,
        })
    }

    /// Waits for the error of a thread that could not start. The error may still be on its way, because such
    /// a thread closes its `ThreadReady` channel first.
    fn await_error(&self) -> RunError {
        match self.thread_events.iter().find(|event| matches!(event, ThreadEvent::Ended(_))) {
            Some(ThreadEvent::Ended(Err(error))) => error,
            _ => self.first_error(),
        }
    }

    /// Returns the error that a thread has reported, or else a generic one.
    fn first_error(&self) -> RunError {
        let silent = || {
            machine("a data plane thread has ended", "see the log lines above")(
                std::io::ErrorKind::Other.into(),
            )
        };
        self.failure().unwrap_or_else(silent)
    }
}

/// Ends all cores, and waits for them.
impl Drop for Threads {
    fn drop(&mut self) {
        self.stop.set(1);
        self.early_agent_channels.clear();
        self.cores.clear();
        self.doorbells.iter().for_each(|doorbell| doorbell.ring());
        // A thread reports its own panic.
        for handle in self.handles.drain(..) {
            // A thread that waits for an HSM may never return. To leave it behind is as safe as a crash.
            wait::until(Duration::MAX, Duration::from_millis(1), || {
                handle.is_finished() || quorate_runtime::io::pkcs11::outage().is_some()
            });
            if handle.is_finished() {
                drop(handle.join());
            }
        }
    }
}

/// Turns a panic into the node's failure, for a program that embeds the node. `quorate start` aborts before the panic gets here.
fn guarded(body: impl FnOnce() -> Result<(), RunError>) -> Result<(), RunError> {
    catch_unwind(AssertUnwindSafe(body)).unwrap_or_else(|panic| {
        let agent = Some(Work::here().agent).filter(|agent| !agent.is_empty()).unwrap_or("recovery");
        Err(CoreError::Failed { agent, why: panic_message(&*panic) }.into())
    })
}

pub fn panic_message(panic: &(dyn Any + Send)) -> String {
    let text = panic.downcast_ref::<String>().map(String::as_str).or(panic.downcast_ref::<&str>().copied());
    format!("panicked: {}", text.unwrap_or("no message"))
}

/// The CPU of each of `count` threads; `None` if there are too few.
fn pinned_cpus(config: &Resolved, count: usize) -> Option<Vec<usize>> {
    match &config.placement.cpus[..] {
        [] => affinity::plan(&affinity::cores(), config.placement.first_core, count),
        listed => affinity::plan(listed, 0, count),
    }
}

/// Describes the threads, cores and locked memory that the configuration asks for and will not get.
pub fn resource_warnings(config: &Resolved) -> Vec<String> {
    let (wanted, first) = (config.placement.cores.count(), config.placement.first_core);
    let (each, allowed) = (Placement::of_node(config).cores.len(), affinity::cores());
    let count = each * usize::from(config.cluster.shards);
    let mut warnings = Vec::from_iter(config.io.backend.take_warning());
    if config.client.password.as_ref().is_some_and(|it| it.0.trim() != it.0) {
        warnings.push("the client password begins or ends with white space, which clients must send too; remove it if that is a mistake".into());
    }
    if let Some(found) =
        quorate_runtime::io::host::Filesystem::of(&config.node.dir).filter(|it| it.is_memory())
    {
        warnings.push(format!(
            "the data directory {} is in memory ({}), so a reboot loses acknowledged writes; move node.dir to a disk",
            config.node.dir.display(),
            found.kind
        ));
    }
    if each < wanted {
        warnings.push(format!(
            "placement.cores is {wanted}, but each of {} shards uses at most {each} threads; starting {count}",
            config.cluster.shards
        ));
    }
    let each_shard = if each < count { format!(" ({each} for each shard)") } else { String::new() };
    let (is_unpinned, listed) =
        (config.placement.pin && pinned_cpus(config, count).is_none(), config.placement.cpus.len());
    if is_unpinned && 0 < listed {
        warnings.push(format!(
            "placement.pin: no thread is pinned, because placement.cpus lists {listed} CPUs for {count} threads{each_shard}; \
             list more, or lower placement.cores"
        ));
    } else if is_unpinned {
        warnings.push(format!(
            "placement.pin: no thread is pinned, because {count} threads{each_shard} starting at core {first} do not fit on the {} cores \
             that this process may use; lower placement.cores or placement.first_core, or set placement.pin = false",
            allowed.len()
        ));
    }
    process::raise_locked_memory();
    let needed = MEMLOCK_BYTES_MIN + (count as u64 - 1) * RING_LOCKED_BYTES;
    if let Some(limit) = process::memlock()
        .filter(|limit| !config.io.backend.is_epoll() && (MEMLOCK_BYTES_MIN..needed).contains(limit))
    {
        warnings.push(format!(
            "the rings of {count} threads lock about {needed} bytes, but the memlock limit is {limit}; raise it with `ulimit -l {}` or \
             LimitMEMLOCK=, unless the process has CAP_IPC_LOCK",
            needed / 1024
        ));
    }
    warnings
}

fn describe(driver: &Uring) -> String {
    match driver.has_ring() {
        true => format!("{}{}", driver.capabilities(), driver.acceleration()),
        false => format!("epoll on Linux {}", driver.capabilities().kernel),
    }
}

/// The io_uring options of a data plane thread.
pub(crate) fn ring_options(config: &Resolved) -> UringOptions {
    UringOptions {
        spin: config.placement.spin,
        receive_bundles: config.io.receive_bundles,
        ..UringOptions::node(config.io.backend)
    }
}

/// The options of the io_uring that recovery uses. It has no sockets, and nothing that counts as locked
/// memory.
fn recovery_options(backend: Backend) -> UringOptions {
    UringOptions {
        submissions: 16,
        completions: 64,
        receive_buffers: 1,
        receive_bytes: 4096,
        write_buffers: 0,
        ..UringOptions::node(backend)
    }
}

fn acceleration(config: &Resolved) -> Acceleration {
    if config.io.backend.is_epoll() {
        return Acceleration::default();
    }
    let io = &config.io;
    Acceleration {
        busy_poll_us: io.busy_poll_us,
        sqpoll: io.sqpoll,
        zero_copy_bytes_min: io.zero_copy_bytes_min,
    }
}

fn spawn(name: &str, body: impl FnOnce() + Send + 'static) -> Result<std::thread::JoinHandle<()>, RunError> {
    let thread = std::thread::Builder::new().name(name.into()).spawn(body);
    thread.map_err(machine(format!("cannot start the thread {name}"), MORE_PROCESSES))
}

/// Recovers the stored state, with its own io_uring. The shards are recovered one after another, because each
/// log may hold a newer catalog.
fn read_back(
    config: &Resolved,
    observer: Option<RecordObserver>,
    tell: &Sender<ThreadEvent>,
) -> Result<(), RunError> {
    let mut driver = Uring::new(recovery_options(config.io.backend))?;
    let mut known = recovery::identify(config, &mut driver)?;
    (known.repairs, known.observer) =
        (observer.is_none() && quorate_runtime::io::restart::is_allowed(), observer);
    for shard in config.cluster.initial_shards..config.cluster.shards {
        let path = quorate_runtime::log::directory(&config.node.dir, shard.into());
        let made = std::fs::create_dir_all(&path)
            .and_then(|()| quorate_runtime::fs::sync_directory(path.parent().unwrap_or(&config.node.dir)));
        made.map_err(|error| RunError::Unreadable { path, error })?;
    }
    let front_ends = Placement::of_node(config).threads_of(Role::Take).count();
    let directory = Directory::with_front_ends(config, &Sizes::NODE, known.certificate(), front_ends);
    let _ = tell.send(ThreadEvent::Known(known.origin, directory.clone()));
    let (secrets, entropy) = (Secrets::read(config)?, &mut SystemEntropy);
    directory.storage().begin_loading_indexes(config);
    let files = &mut SnapshotFiles::of(&config.node.dir);
    let boot =
        |shard| recovery::boot_shard(&mut known, &directory, shard, &secrets, &mut driver, entropy, files);
    let _ = tell.send(ThreadEvent::Booted((0..config.cluster.shards).map(boot).collect::<Result<_, _>>()?));
    Ok(())
}

/// The body of a core's thread. It creates the driver, runs the early agents, and then runs the event loop.
fn core_thread(
    (options, wanted): (UringOptions, Acceleration),
    tell: &Sender<ThreadEvent>,
    tell_bell: Sender<ThreadReady>,
    bell: impl FnOnce(&Uring) -> ThreadReady,
    early_agent_channels: &Receiver<Vec<EarlyAgent>>,
    whole: &Receiver<Core>,
) -> Result<(), RunError> {
    let mut driver = Uring::accelerated(options, wanted)?;
    // The main thread keeps the receivers for as long as it needs these messages.
    let _ = tell_bell.send(bell(&driver));
    drop(tell_bell);
    let Ok(agents) = early_agent_channels.recv() else { return Ok(()) };
    let Some(core) = early_agents::run(agents, whole, &mut driver)? else { return Ok(()) };
    event_loop::run(core, &mut driver, || drop(tell.send(ThreadEvent::Started)))?;
    Ok(())
}

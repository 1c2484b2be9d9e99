//! The load generator, which drives many connections from one thread with one io_uring. Its entry point is
//! `generate_with`.
//!
//! In a closed loop, each connection keeps `in_flight` commands outstanding, and replaces the answered ones
//! in a single send.
//!
//! In an open loop, command `i` is due at `i / rate` or as its `Timetable` says, on connection
//! `i / pipeline mod connections`. Its latency counts from that time even if it could not be sent, which
//! avoids coordinated omission. The backlog needs no queue, because it follows from the clock.
//!
//! Results are recorded in a timeline of short intervals, the *ticks*.

mod account;
mod preload;

use super::arrivals::{Arrivals, Timetable};
use super::connection::{Connection, State};
use super::etcd::Session;
use super::plan::Plan;
use super::record::{Recorder, TICK};
use super::reply::{Answer, Errors, Replies, ReplyReader};
use super::report::Preloaded;
use super::workload::Workload;
use crate::dispatch::Deal;
use crate::error::{GenerateError, LoadError};
use crate::history::{HistoryRecorder, Recording};
use crate::workload::mix::Mix;
use quorate_core::base::{Instant, ReadMode};
use quorate_runtime::io::driver::{Completion, Driver, Fd, Op, Outcome, Token};
use quorate_runtime::io::process::thread_cpu_time;
use quorate_runtime::io::{Uring, UringOptions};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// All connections must be established within this time.
const CONNECT_WITHIN: Duration = Duration::from_secs(10);
/// How long to wait for replies after the load ends.
const DRAIN_WITHIN: Duration = Duration::from_secs(10);
/// The delay before a lost connection is reopened.
const RECONNECT_AFTER: Duration = Duration::from_millis(10);
/// In an open loop, commands that fall due within this time are sent together, and the wait counts as
/// latency. A finer pace would measure the generator's system calls, which compete with the nodes for cores
/// on a small machine.
const PACE: Duration = Duration::from_micros(200);

/// An I/O token is the connection's index, with this bit set for sends.
const SENDING: u64 = 1 << 32;

/// The phases of a load. An observer is notified of each once, in this order.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Phase {
    /// All connections are established, and the load is not measured yet.
    WarmUp,
    /// Commands sent from now on are measured.
    Measure,
    /// Nothing more is sent.
    Drain,
    /// Every command is answered or abandoned.
    Done,
}

/// Receives the progress of a load. It runs on the generator's thread, so it must be quick.
pub(crate) trait Observer {
    /// A phase begins.
    fn phase(&mut self, phase: Phase);
    /// Reports the elapsed part of the measured time in thousandths, and the rate of the last tick.
    fn progress(&mut self, thousandths: u64, per_second: u64);
    /// Before the first phase: `done` of `total` keys are preloaded.
    fn preloading(&mut self, _done: u64, _total: u64) {}
    /// After the preload: this share of an index is built.
    fn indexing(&mut self, _share: f64) {}
    /// Whether the user wants to stop. It is called at least once per tick.
    fn is_interrupted(&self) -> bool {
        false
    }
}

/// When the leader was killed, in nanoseconds of the monotonic clock. Zero until then.
pub(crate) type KilledAt = Arc<AtomicU64>;

/// The measurements of a load.
#[derive(Default)]
pub struct Measured {
    /// Latencies and timeline.
    pub recorder: Recorder,
    /// Commands answered without an error within the measured time.
    pub ok: u64,
    /// Commands answered with an error.
    pub errors: u64,
    /// Commands whose outcome is unknown.
    pub indeterminate: u64,
    /// Commands that got no reply. Those that were sent are also in `indeterminate`, the others in `errors`.
    pub unanswered: u64,
    /// Commands of the measured time that succeeded. Unlike `ok`, this includes replies that came after its end.
    pub succeeded: u64,
    /// Reads that found a value.
    pub hits: u64,
    /// Reads that found none.
    pub misses: u64,
    /// What the preload did, if there was one.
    pub preloaded: Option<Preloaded>,
    /// The errors' texts.
    pub texts: Errors,
    /// The number of connections that were lost.
    pub lost: u64,
    /// The time from the kill to the first reply to a command sent after it.
    pub recovery: Option<Duration>,
    /// The keys that were used, in ascending order. Only filled if a history is recorded.
    pub touched: Vec<u64>,
}

pub(super) struct Generator<'a> {
    pub(super) driver: &'a mut dyn Driver,
    plan: &'a Plan,
    endpoints: &'a [String],
    workload: Workload,
    connections: Vec<Connection>,
    measured: Measured,
    killed_at: KilledAt,
    /// When the load began. It is `u64::MAX`, like the next three fields, until all connections are
    /// established.
    start: Instant,
    /// When measuring starts.
    measure: Instant,
    /// When measuring ends.
    end: Instant,
    tick_ends: Instant,
    /// Commands that have fallen due (open loop).
    due: u64,
    /// The number of connections that accept commands.
    ready: usize,
    /// Connections with something to send.
    dirty: Vec<usize>,
    /// The lost connections, each with the time at which it is reopened.
    retries: Vec<(Instant, usize)>,
    /// The history of all commands, if one is recorded for `--verify`.
    recording: Option<Recording<'a>>,
    preload: Option<preload::Preload>,
    /// How long to wait for replies after the load ends ([`Setup::timeout`]).
    timeout: Duration,
    relaxed_order: bool,
    read_mode: ReadMode,
    arrivals: Arrivals,
    /// `None` in a closed loop.
    timetable: Option<Timetable>,
    /// Whether a closed loop is in a burst.
    is_burst: bool,
    /// The read-modify-writes whose read was just answered: when each was due, and its key.
    modifying: Vec<(Instant, u64)>,
    /// The encoded `AUTH` command, if there is a password.
    login: Option<Vec<u8>>,
    /// The thread's CPU time when measuring began.
    cpu_before: Duration,
}

/// What a load does before and after its plan.
#[derive(Clone, Copy)]
pub(super) struct Setup<'a> {
    /// Write every key first.
    pub preload: bool,
    /// How long to wait for replies after the end of the load. The preload's time-outs derive from it.
    pub timeout: Duration,
    /// For each group, the text within a key that routes it to that group. Empty for one group.
    pub infixes: &'a [String],
    /// If set, connection `c` uses only the keys of group `c % infixes.len()`.
    pub is_bound: bool,
    /// Send `CLIENT ORDER RELAXED` first.
    pub relaxed_order: bool,
    /// Send `CLIENT READMODE` first, unless it is the default.
    pub read_mode: ReadMode,
    /// A named workload, in place of the plan's reads and distribution.
    pub mix: Option<Mix>,
    pub arrivals: Arrivals,
    /// Record the times without a successful command.
    pub records_pauses: bool,
    pub script: Option<&'a crate::workload::script::Script>,
    pub user: Option<&'a str>,
    /// The number of its first connection among those of all generators.
    pub first_connection: usize,
    /// Called when the connections and the preload are ready, to start several generators together. The load
    /// begins when it returns true, and is skipped if it returns false.
    pub start: Option<&'a dyn Fn() -> bool>,
}

impl Setup<'_> {
    pub(super) const PLAIN: Setup<'static> = Setup {
        preload: false,
        timeout: DRAIN_WITHIN,
        infixes: &[],
        is_bound: false,
        relaxed_order: false,
        read_mode: ReadMode::Linearizable,
        mix: None,
        arrivals: Arrivals::Even,
        records_pauses: false,
        script: None,
        user: None,
        first_connection: 0,
        start: None,
    };
}

/// Runs `plan` against `endpoints` on the calling thread. The driver must not be reused, because closed
/// connections leave completions in it. The history recorder receives every command, including those that are
/// not measured.
#[cfg(test)]
pub(crate) fn generate(
    driver: &mut dyn Driver,
    plan: &Plan,
    endpoints: &[String],
    killed_at: KilledAt,
    observer: &mut dyn Observer,
    history: Option<&mut dyn HistoryRecorder>,
) -> Result<Measured, GenerateError> {
    generate_with(Setup::PLAIN, driver, plan, endpoints, killed_at, observer, history)
}

pub(super) fn generate_with(
    setup: Setup<'_>,
    driver: &mut dyn Driver,
    plan: &Plan,
    endpoints: &[String],
    killed_at: KilledAt,
    observer: &mut dyn Observer,
    history: Option<&mut dyn HistoryRecorder>,
) -> Result<Measured, GenerateError> {
    assert!(plan.check().is_ok(), "plans are checked where they come from");
    assert!(!endpoints.is_empty());
    let recording = history.map(|history| Recording::new(history, plan.connections));
    let mut generator = Generator::new(setup, driver, plan, endpoints, killed_at, recording);
    let outcome = generator.connect().and_then(|()| {
        if setup.preload {
            generator.measured.preloaded = Some(generator.preload(observer)?);
        }
        if let Some(start) = setup.start {
            if !start() {
                return Ok(());
            }
            // Park without waiting, only to refresh the driver's clock after `start`.
            generator.driver.park(Some(Instant::ZERO));
        }
        generator.run(observer)
    });
    generator.close();
    outcome.map(|()| generator.measured)
}

impl<'a> Generator<'a> {
    fn new(
        setup: Setup<'_>,
        driver: &'a mut dyn Driver,
        plan: &'a Plan,
        endpoints: &'a [String],
        killed_at: KilledAt,
        recording: Option<Recording<'a>>,
    ) -> Generator<'a> {
        let mut connections: Vec<Connection> = (0..plan.connections)
            .map(|index| Connection::new(setup.first_connection + index, endpoints.len()))
            .collect();
        for (index, connection) in connections.iter_mut().enumerate() {
            connection.replies = reader(&recording);
            connection.bound_as = setup.is_bound.then_some(setup.first_connection + index);
        }
        let workload = match (setup.script, setup.mix) {
            (Some(script), _) => Workload::scripted(script, plan),
            (_, Some(mix)) => Workload::named(mix, plan, setup.infixes),
            _ => Workload::over_groups(plan, 0, setup.infixes),
        };
        let mut measured = Measured::default();
        setup.script.inspect(|script| {
            measured.recorder.name_kinds(script.operations.iter().map(|it| it.name.clone()))
        });
        if setup.records_pauses {
            measured.recorder.record_pauses();
        }
        Generator {
            driver,
            plan,
            endpoints,
            workload,
            connections,
            measured,
            killed_at,
            start: Instant(u64::MAX),
            measure: Instant(u64::MAX),
            end: Instant(u64::MAX),
            tick_ends: Instant(u64::MAX),
            due: 0,
            ready: 0,
            dirty: Vec::new(),
            retries: Vec::new(),
            recording,
            preload: None,
            timeout: setup.timeout,
            relaxed_order: setup.relaxed_order,
            read_mode: setup.read_mode,
            arrivals: setup.arrivals,
            timetable: plan.rate.map(|rate| Timetable::new(setup.arrivals, rate, plan.seed)),
            is_burst: setup.arrivals.is_burst(Duration::ZERO),
            modifying: Vec::new(),
            login: crate::connection::auth_command(setup.user, plan.password.as_deref()),
            cpu_before: Duration::ZERO,
        }
    }

    /// Opens all connections and authenticates them.
    fn connect(&mut self) -> Result<(), GenerateError> {
        (0..self.connections.len()).for_each(|index| self.dial(index));
        let mut completions = Vec::new();
        self.driver.reap(&mut completions);
        let limit = self.driver.now().after(CONNECT_WITHIN);
        loop {
            self.take(&mut completions)?;
            if self.ready == self.connections.len() {
                return Ok(());
            }
            if limit <= self.driver.now() {
                let waiting = self.connections.iter().find(|connection| connection.state != State::Ready);
                let endpoint = waiting.map_or(0, |connection| connection.endpoint);
                let source = std::io::ErrorKind::TimedOut.into();
                return Err(GenerateError::Connect { endpoint: self.endpoints[endpoint].clone(), source });
            }
            self.flush();
            self.driver.park(Some(limit));
            self.driver.reap(&mut completions);
        }
    }

    fn run(&mut self, observer: &mut dyn Observer) -> Result<(), GenerateError> {
        self.start = self.driver.now();
        self.measure = self.start.after(self.plan.warm_up);
        self.end = self.measure.after(self.plan.duration);
        self.tick_ends = self.measure.after(TICK);
        let mut phase = Phase::WarmUp;
        observer.phase(phase);
        (0..self.connections.len()).for_each(|index| self.issue(index));
        let mut completions = Vec::new();
        loop {
            self.flush();
            self.driver.park(Some(self.wake_at(phase)));
            self.driver.reap(&mut completions);
            let now = self.driver.now();
            if observer.is_interrupted() {
                return Err(GenerateError::Interrupted);
            }
            phase = self.advance(phase, now, observer);
            self.take(&mut completions)?;
            match phase {
                Phase::Drain if self.end.after(self.timeout) <= now => break,
                // Commands that fell due before the end are still sent. Leaving them out would hide a slow
                // server's worst latencies.
                _ => self.fall_due(now),
            }
            if phase == Phase::Drain && self.is_quiet() {
                break;
            }
            self.redial();
        }
        let now = self.driver.now();
        for index in 0..self.connections.len() {
            self.abandon(index, now);
            self.count_unsent(index, now);
        }
        if let Some(recording) = &self.recording {
            self.measured.touched = recording.touched();
        }
        self.measured.recorder.end_pause(self.plan.duration);
        self.measured.recorder.finish();
        observer.phase(Phase::Done);
        Ok(())
    }

    /// Returns when to wake up if no I/O completes.
    fn wake_at(&self, phase: Phase) -> Instant {
        let tick = match phase {
            Phase::WarmUp => self.measure,
            Phase::Measure => self.tick_ends.min(self.end),
            _ => self.end.after(self.timeout),
        };
        let due = match &self.timetable {
            Some(timetable) if phase != Phase::Drain => {
                let paced = self.driver.now().after(PACE);
                self.start.after(timetable.due_at(self.due)).max(paced)
            }
            _ => tick,
        };
        let retry = self.retries.iter().map(|(at, _)| *at).min().unwrap_or(tick);
        tick.min(due).min(retry).min(self.driver.now().after(TICK))
    }

    /// Ends ticks and phases that are over.
    fn advance(&mut self, phase: Phase, now: Instant, observer: &mut dyn Observer) -> Phase {
        let mut phase = phase;
        if phase == Phase::WarmUp && self.measure <= now {
            phase = Phase::Measure;
            observer.phase(phase);
            self.cpu_before = thread_cpu_time();
        }
        while phase == Phase::Measure && self.tick_ends <= now && self.tick_ends <= self.end {
            self.measured.recorder.end_tick();
            let done = self.tick_ends.since(self.measure).as_millis() as u64;
            let last = self.measured.recorder.ticks().last().map_or(0, |tick| tick.ok);
            let thousandths = done * 1000 / self.plan.duration.as_millis().max(1) as u64;
            observer.progress(thousandths.min(1000), last * 1000 / TICK.as_millis() as u64);
            self.tick_ends = self.tick_ends.after(TICK);
        }
        if phase == Phase::Measure && self.end <= now {
            phase = Phase::Drain;
            let busy = (thread_cpu_time() - self.cpu_before).div_duration_f64(self.plan.duration);
            self.measured.recorder.details.generators = vec![("this host".into(), busy)];
            observer.phase(phase);
        }
        phase
    }

    /// Whether every command that is due has been sent and answered.
    fn is_quiet(&self) -> bool {
        let mut connections = self.connections.iter().enumerate();
        connections.all(|(index, connection)| connection.outstanding == 0 && self.unsent(index) == 0)
    }

    /// Returns the number of a connection's commands that are due but not yet sent.
    fn unsent(&self, index: usize) -> u64 {
        let deal = Deal::of(self.plan);
        deal.count_due(index as u64, self.due).saturating_sub(self.connections[index].issued)
    }

    /// Handles I/O completions.
    fn take(&mut self, completions: &mut Vec<Completion>) -> Result<(), GenerateError> {
        for completion in completions.drain(..) {
            let index = (completion.token.value & (SENDING - 1)) as usize;
            let sending = completion.token.value & SENDING != 0;
            match completion.outcome {
                Outcome::Connected(fd) => self.connected(index, fd),
                Outcome::Received { buffer, len } => {
                    let connection = &mut self.connections[index];
                    let bytes = self.driver.received(buffer, len);
                    let replies = connection.take(bytes, &mut self.measured.texts);
                    self.driver.recycle(buffer);
                    let endpoint = || self.endpoints[connection.endpoint].clone();
                    let replies =
                        replies.map_err(|source| GenerateError::Reply { endpoint: endpoint(), source })?;
                    self.answered(index, replies)?;
                    // An etcd session may have acknowledgements to send.
                    self.mark_dirty(index);
                }
                Outcome::Sent { parts, .. } => {
                    let connection = &mut self.connections[index];
                    (connection.sending, connection.parts) = (false, parts);
                    self.mark_dirty(index);
                }
                // Do not report the loss here, because the receive on a broken connection fails too, and
                // reports it. Only flush the data that was waiting for this send.
                Outcome::Failed { .. } if sending => {
                    self.connections[index].sending = false;
                    self.mark_dirty(index);
                }
                Outcome::Closed { .. } => self.lost(index, None)?,
                Outcome::Failed { error, .. } => self.lost(index, Some(error))?,
                _ => unreachable!("only sockets are asked for"),
            }
        }
        Ok(())
    }

    /// Writes commands until the connection has as many outstanding as it may, or as are due.
    pub(super) fn issue(&mut self, index: usize) {
        let now = self.driver.now();
        let connection = &mut self.connections[index];
        if connection.state != State::Ready || self.start == Instant(u64::MAX) {
            return;
        }
        let (key_bytes, value_bytes) = (self.workload.key_bytes(), self.plan.value_bytes);
        let window = match self.timetable {
            None => self.arrivals.window(self.plan.in_flight, index, self.is_burst),
            Some(_) => self.plan.in_flight,
        };
        let free = window.saturating_sub(connection.outstanding);
        let space =
            connection.etcd.as_ref().map_or(free, |etcd| free.min(etcd.space(key_bytes, value_bytes)));
        let deal = Deal::of(self.plan);
        match &self.timetable {
            None if self.end <= now && connection.down_since.is_none_or(|since| self.end <= since) => return,
            None => {
                // After a lost connection, these commands have been waiting for the new one.
                let due = connection.down_since.take().unwrap_or(now);
                for _ in 0..space {
                    let asked = connection.write(&mut self.workload, due);
                    if let Some(recording) = &mut self.recording {
                        recording.asks(index, now, asked);
                    }
                }
            }
            Some(timetable) => {
                for _ in 0..space {
                    let number = deal.number(index as u64, connection.issued);
                    if self.due <= number {
                        break;
                    }
                    let asked =
                        connection.write(&mut self.workload, self.start.after(timetable.due_at(number)));
                    if let Some(recording) = &mut self.recording {
                        recording.asks(index, now, asked);
                    }
                    connection.issued += 1;
                }
            }
        }
        self.mark_dirty(index);
    }

    /// Issues what has fallen due since the last turn, or in a closed loop what a burst adds.
    fn fall_due(&mut self, now: Instant) {
        let Some(timetable) = &self.timetable else {
            let is_burst = self.arrivals.is_burst(now.since(self.start));
            if std::mem::replace(&mut self.is_burst, is_burst) != is_burst {
                (0..self.connections.len()).for_each(|index| self.issue(index));
            }
            return;
        };
        // Commands whose time is at or before `now`, and before `end`.
        let due = timetable.due_before(Instant(now.0 + 1).min(self.end).since(self.start), self.due);
        let Deal { connections, pipeline } = Deal::of(self.plan);
        let first = self.due / pipeline;
        self.due = due;
        // Each connection once, however many of its commands are due.
        let last = self.due.div_ceil(pipeline).min(first + connections);
        (first..last).for_each(|turn| self.issue((turn % connections) as usize));
    }

    /// Records replies, and issues as many new commands.
    fn answered(&mut self, index: usize, mut replies: Replies) -> Result<(), GenerateError> {
        let connection = &mut self.connections[index];
        let mut answers = connection.replies.answers();
        if !matches!(connection.state, State::Down | State::Ready) && 0 < replies.total() {
            if replies.ok == 0 {
                let text = self.measured.texts.keys().next().cloned().unwrap_or_default();
                let endpoint = self.endpoints[connection.endpoint].clone();
                if connection.state == State::Authenticating {
                    return Err(GenerateError::Password { endpoint, text });
                }
                let what = if connection.state == State::Relaxing { "ORDER RELAXED" } else { "READMODE" };
                let source = std::io::Error::other(format!("it refuses CLIENT {what} ({text})"));
                return Err(GenerateError::Connect { endpoint, source });
            }
            replies.ok -= 1;
            answers.drain(..answers.len().min(1));
            self.prepare(index);
        }
        let now = self.driver.now();
        self.record_history(index, now, &answers);
        match &mut self.preload {
            Some(preload) => preload.answered(index, now, &answers),
            None => self.count_replies(index, now, &replies),
        }
        self.issue(index);
        Ok(())
    }

    /// Passes these replies to the history recorder, if there is one.
    fn record_history(&mut self, index: usize, now: Instant, answers: &[Answer]) {
        let Some(recording) = &mut self.recording else { return };
        let killed_at = Instant(self.killed_at.load(Ordering::Relaxed));
        for answer in answers {
            let written = recording.answered(&self.workload, index, now, answer);
            let after_kill = written.is_some_and(|at| killed_at != Instant::ZERO && killed_at <= at);
            if after_kill && self.measured.recovery.is_none() {
                self.measured.recovery = Some(now.since(killed_at));
            }
        }
    }

    fn connected(&mut self, index: usize, fd: Fd) {
        let connection = &mut self.connections[index];
        connection.fd = Some(fd);
        self.driver.submit(Op::Receive { fd }, Token { agent: 0, value: index as u64 });
        if self.plan.etcd {
            let authority = &self.endpoints[connection.endpoint];
            connection.etcd = Some(Session::begin(authority, &mut connection.out));
        }
        self.prepare(index);
        self.issue(index);
        self.mark_dirty(index);
    }

    fn prepare(&mut self, index: usize) {
        let connection = &mut self.connections[index];
        connection.prepare(self.login.as_deref(), self.relaxed_order, self.read_mode);
        self.ready += usize::from(connection.state == State::Ready);
    }

    /// Handles a lost or failed connection. Before the load begins this is an error. Afterwards the next
    /// endpoint is tried.
    fn lost(&mut self, index: usize, error: Option<std::io::Error>) -> Result<(), GenerateError> {
        let connection = &mut self.connections[index];
        if self.start == Instant(u64::MAX) {
            let source = error.unwrap_or_else(|| std::io::ErrorKind::ConnectionReset.into());
            return Err(GenerateError::Connect {
                endpoint: self.endpoints[connection.endpoint].clone(),
                source,
            });
        }
        if let Some(fd) = connection.fd.take() {
            self.driver.submit(Op::Close { fd }, Token { agent: 0, value: index as u64 });
            self.measured.lost += 1;
        }
        if connection.state == State::Ready {
            self.ready -= 1;
        }
        let now = self.driver.now();
        connection.down_since.get_or_insert(now);
        let abandoned = self.abandon(index, now);
        self.measured.recorder.answered(0, abandoned);
        let connection = &mut self.connections[index];
        connection.reset(self.endpoints.len(), reader(&self.recording));
        self.retries.push((self.driver.now().after(RECONNECT_AFTER), index));
        Ok(())
    }

    /// Reopens the lost connections whose retry time has come.
    fn redial(&mut self) {
        let now = self.driver.now();
        while let Some(place) = self.retries.iter().position(|(at, _)| *at <= now) {
            let (_, index) = self.retries.swap_remove(place);
            self.dial(index);
        }
    }

    fn dial(&mut self, index: usize) {
        let address = self.endpoints[self.connections[index].endpoint].clone();
        self.driver.submit(Op::Connect { address }, Token { agent: 0, value: index as u64 });
    }

    fn mark_dirty(&mut self, index: usize) {
        let connection = &mut self.connections[index];
        if !connection.dirty && !connection.sending && !connection.out.is_empty() {
            connection.dirty = true;
            self.dirty.push(index);
        }
    }

    /// Sends the buffered commands, with one send per connection.
    fn flush(&mut self) {
        for index in self.dirty.drain(..) {
            let connection = &mut self.connections[index];
            connection.dirty = false;
            let Some(fd) = connection.fd else { continue };
            connection.sending = true;
            let mut parts = std::mem::take(&mut connection.parts);
            parts.push(connection.out.split().freeze());
            self.driver.submit(Op::Send { fd, parts }, Token { agent: 0, value: index as u64 | SENDING });
        }
    }

    fn close(&mut self) {
        for (index, connection) in self.connections.iter_mut().enumerate() {
            if let Some(fd) = connection.fd.take() {
                self.driver.submit(Op::Close { fd }, Token { agent: 0, value: index as u64 });
            }
        }
        self.driver.reap(&mut Vec::new());
    }
}

/// Returns a reply reader, which keeps the replies only if a history is recorded.
fn reader(recording: &Option<Recording<'_>>) -> ReplyReader {
    if recording.is_some() { ReplyReader::keeping() } else { ReplyReader::default() }
}

/// Creates a driver for one load. Leftover completions are dropped with it.
pub(super) fn own_driver() -> Result<Box<dyn Driver>, LoadError> {
    // Enough buffers for many connections that get replies at the same time.
    let options = UringOptions {
        receive_buffers: 64,
        receive_bytes: 4096,
        write_buffers: 0,
        names_within: Duration::from_secs(10),
        ..UringOptions::from_environment()
    };
    Ok(Box::new(Uring::new(options)?))
}

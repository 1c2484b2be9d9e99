//! [`EmbeddedNode`]: the threads of an engine's node, and [`Access`], through which the engine's methods reach them.
//!
//! It is the node that `quorate start` runs, without the client port, the admin endpoint, the log lines and the signal handlers.

use super::directory::FileLock;
use super::embedding::{Parts, embed};
use super::guest::Guest;
use super::identity::Identity;
use super::keys::Keys;
use super::queue::Queue;
use super::run::{POLL, Run};
use super::transport::Request;
use super::{Error, NodeState, removal};
use crossbeam::channel::{Receiver, RecvTimeoutError, Sender, TryRecvError, never, unbounded};
use quorate_consensus::{Cause, StateTransfer};
use quorate_core::base::{GROUP_ONE, NodeId, incarnation, lock};
use quorate_core::wire::Record;
use quorate_node::startup::assembly::{self, Node};
use quorate_node::startup::probe::DataPlaneProbe;
use quorate_node::startup::safeguards;
use quorate_node::startup::threads::Threads;
use quorate_node::startup::wiring::{Ending, begin};
use quorate_replica::error::{CoreError, RunError};
use quorate_replica::events::{EventSink, TimedEvent};
use quorate_replica::groups::{Directory, Group};
use quorate_replica::identity::members;
use quorate_replica::status::Status;
use quorate_runtime::config::Resolved;
use quorate_runtime::config::cores::Role;
use quorate_runtime::io::driver::Doorbell;
use quorate_runtime::log::superblock;
use std::collections::VecDeque;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

/// How often the supervisor checks the node.
const TICK: Duration = Duration::from_millis(100);
/// The number of ticks over which the operations per second are averaged.
const RATE_TICKS: usize = 100;

/// The handles of a running node. They stay readable after it has ended.
pub(super) struct Access {
    pub identity: Identity,
    pub directory: Directory,
    pub group: Arc<Group>,
    pub queue: Arc<Queue>,
    pub status: Arc<Status>,
    /// Sends requests to the replica's thread.
    pub probe: Arc<DataPlaneProbe>,
    /// The counters of the safety verifier, which compares replicas.
    pub verifier: Arc<quorate_replica::snapshots::Counts>,
    /// The number of operations at each of the last ticks.
    pub operations: Mutex<VecDeque<(Instant, u64)>>,
    /// With `trusted_transport`: the channel for the caller's `request_vote` and `append_entries` calls, and
    /// the doorbell that wakes the replica.
    pub transport: Option<(Sender<Request>, Arc<dyn Doorbell>)>,
}

impl Access {
    pub fn is_leader(&self) -> bool {
        self.group.status.leader.get() == u64::from(self.directory.config().node.id.0)
    }
    /// The node id of the member at a position.
    pub fn node_id(&self, position: NodeId) -> Option<String> {
        let current = self.directory.membership().latest();
        current.linked().find(|(id, ..)| *id == position).map(|(.., address)| address)
    }
    /// The position of a member.
    pub fn position(&self, node_id: &str) -> Option<NodeId> {
        let current = self.directory.membership().latest();
        current.membership.members.iter().find(|member| member.peer == node_id).map(|member| member.id)
    }
    pub fn leader(&self) -> Option<String> {
        self.node_id(NodeId(self.group.status.leader.get() as u8))
    }
    pub fn state(&self) -> NodeState {
        let status = &self.group.status;
        let has_timed_out =
            [Cause::Silence, Cause::ViewChange].iter().any(|cause| *cause as u64 == status.cause.get());
        // Without links, a node's requests for votes reach nobody.
        let may_campaign = || {
            let voters = self.directory.membership().latest().membership.voters();
            self.transport.is_none() && voters.contains(self.directory.config().node.id)
        };
        match status.leader.get() {
            _ if self.is_leader() => NodeState::Leader,
            0 if has_timed_out && may_campaign() => NodeState::Candidate,
            _ => NodeState::Follower,
        }
    }
    /// Whether the node may take a snapshot at any time. Otherwise its protocol schedules them.
    pub fn schedules_snapshots(&self) -> bool {
        self.group.class.protocol.capabilities().state_transfer == StateTransfer::Trusted
    }
}

/// A running node. The fields are dropped in order, which ends the node's threads before the directory is
/// unlocked.
pub(super) struct EmbeddedNode {
    threads: Threads,
    node: Node,
    /// The counters of a graceful shutdown.
    ending: Ending,
    events: Receiver<TimedEvent>,
    /// The applied index at the last tick.
    applied: u64,
    /// The applied index at the last request for a snapshot.
    requested: u64,
    /// The last inquiry among the members whether this node was removed (`removal`). It gets a value if so.
    inquiry: Option<Receiver<()>>,
    /// When that inquiry began.
    inquired: Instant,
    _lock: FileLock,
}

impl EmbeddedNode {
    /// Recovers and starts the node, and sets `run.access`.
    pub fn start(
        run: &Run,
        identity: Identity,
        config: &Resolved,
        guest: Box<dyn Guest>,
    ) -> Result<Self, Error> {
        let _lock = FileLock::new(superblock::lock(&config.node.dir).map_err(RunError::from)?);
        let explain = |error| explain(config, error);
        safeguards::check_not_rolled_back(&config.node.dir).map_err(explain)?;
        check_not_removed(config)?;
        let journal = run.journal.clone();
        let observer = Box::new(move |record: &Record| journal.lock().record(record));
        let mut threads = Threads::start(config, Some(observer)).map_err(explain)?;
        threads.remarks.drain(..).for_each(|what| run.warn(what));
        let no_signal = "an engine takes no signals";
        let (origin, directory) = threads.known(&never()).map_err(explain)?.expect(no_signal);
        let doorbell = threads.doorbell(0, Role::Take);
        let mut begun = begin(&directory, origin, &threads.placement, &|_, at| threads.doorbell_at(0, at));
        threads.run_ahead(Vec::new());
        let mut booted = threads.booted(&never()).map_err(explain)?.expect(no_signal);
        let (sink, events) = EventSink::new();
        quorate_node::startup::log_recovery(&booted, &sink);
        let (transport, requests) = run.config.trusted_transport.then(unbounded).unzip();
        // The calls of a trusted transport name entries by their slots, so each command needs a slot of its own.
        let queue = Arc::new(Queue::new(doorbell, transport.is_none()));
        let (journal, addresses_to_dial) = (run.journal.clone(), run.config.addresses_to_dial()?);
        let parts = Parts { guest, journal, queue: queue.clone(), requests, addresses_to_dial };
        let embedding = embed(parts, &directory, (&mut begun[0], &mut booted[0]))?;
        let (ending, attack_plan) = (begun[0].ending.clone(), run.config.attacks()?);
        let mut node = assembly::assemble(
            &directory,
            attack_plan,
            &threads,
            (begun, booted),
            &sink,
            Some(embedding),
            None,
        )?;
        let current = directory.membership().latest();
        for (.., address) in current.linked().filter(|(.., address)| !address.is_empty()) {
            Keys(&run.config).check_address(&address)?;
        }
        threads.hand_out(std::mem::take(&mut node.cores)).map_err(explain)?;
        let transport = transport.map(|sender| (sender, threads.doorbell(0, Role::Replica)));
        let (group, status, probe) =
            (directory.latest().first().clone(), node.status.clone(), node.probe.clone());
        let (verifier, operations) = (node.counts.clone(), Mutex::new([(Instant::now(), 0)].into()));
        run.access.get_or_init(|| Access {
            identity,
            directory,
            group,
            queue,
            status,
            probe,
            verifier,
            operations,
            transport,
        });
        Ok(EmbeddedNode {
            threads,
            node,
            ending,
            events,
            applied: 0,
            requested: 0,
            inquiry: None,
            inquired: Instant::now(),
            _lock,
        })
    }

    /// In a cluster of one node, waits until it is the leader. It needs no other vote, so the caller may
    /// expect a leader after `start_node`.
    pub fn await_own_election(&self, run: &Run, stop: &Receiver<()>) {
        let access = run.access.get().expect("the node has started");
        let until = Instant::now() + run.config.request_timeout();
        let is_alone = access.directory.membership().latest().membership.members.len() == 1;
        let has_leader = !run.config.protocol.capabilities().is_leaderless();
        while is_alone && has_leader && !access.is_leader() && Instant::now() < until {
            if stop.recv_timeout(POLL) != Err(RecvTimeoutError::Timeout) {
                return;
            }
        }
    }

    /// Runs until the engine is stopped, the node is removed from its cluster, or it fails.
    pub fn supervise(mut self, run: &Run, stop: &Receiver<()>) -> Result<(), Error> {
        let access = run.access.get().expect("the node has started");
        let config = access.directory.config();
        while stop.recv_timeout(TICK) == Err(RecvTimeoutError::Timeout) {
            self.events.try_iter().for_each(|timed| run.note(&timed.event));
            if let Some(error) = self.threads.failure() {
                return Err(explain(config, error));
            }
            if self.node.service.has_ended() {
                return Err(Error::Failed("the thread that writes snapshots has ended".into()));
            }
            if self.node.removed.try_recv().is_ok() || self.has_missed_removal(run, access) {
                run.warn("this node was removed from its cluster, and has stopped".into());
                break;
            }
            self.compact(run, access);
            let mut operations = lock(&access.operations);
            if operations.len() == RATE_TICKS {
                operations.pop_front();
            }
            operations.push_back((Instant::now(), access.queue.counters.operations()));
        }
        access.queue.close();
        self.threads.drain(std::slice::from_ref(&self.ending), config.times.drain_within);
        Ok(())
    }

    /// Whether the members have confirmed that this node was removed. Starts the next inquiry when one is
    /// due.
    fn has_missed_removal(&mut self, run: &Run, access: &Access) -> bool {
        let answer = self.inquiry.as_ref().map_or(Err(TryRecvError::Disconnected), Receiver::try_recv);
        if answer == Err(TryRecvError::Disconnected) && removal::PERIOD <= self.inquired.elapsed() {
            self.inquiry = removal::inquire(&run.config, &access.directory, &access.status).ok();
            self.inquired = Instant::now();
        }
        answer.is_ok()
    }

    /// Requests a snapshot if the node is idle and has applied `snapshot_threshold` commands since the last
    /// one. Under load the node itself counts batches instead, which bounds the cost of snapshots.
    fn compact(&mut self, run: &Run, access: &Access) {
        let (applied, snapshot) = {
            let journal = run.compacted_journal();
            (journal.applied.index, journal.snapshot.index)
        };
        let is_idle = std::mem::replace(&mut self.applied, applied) == applied;
        let is_due = snapshot.max(self.requested) + run.config.snapshot_threshold <= applied;
        if is_idle && is_due && access.schedules_snapshots() {
            self.requested = applied;
            // A failure shows in the warnings.
            access.status.snapshots.request(GROUP_ONE, Box::new(drop));
        }
    }
}

/// Converts a node's error. After a rollback, it makes the refusal permanent, as `quorate start` does, and
/// replaces the advice with the engine's.
fn explain(config: &Resolved, error: RunError) -> Error {
    let text = error.to_string();
    let unrecorded = safeguards::record_refusal(&config.node.dir, &error).err();
    let is_rollback = match &error {
        RunError::Core(CoreError::Failed { why, .. }) => incarnation::is_refusal(why),
        other => matches!(other, RunError::RolledBack { .. }),
    };
    let cure = "Cure: start it with its current data_dir. If that is gone, call remove_node on the leader, start this node with an empty data_dir, and call add_node";
    match text.split_once("Cure: ").filter(|_| is_rollback) {
        Some((evidence, _)) => {
            let note = unrecorded.map(|error| format!(". The refusal could not be recorded: {error}"));
            Error::Failed(format!("{evidence}{cure}{}", note.unwrap_or_default()))
        }
        None => Error::Failed(text),
    }
}

fn check_not_removed(config: &Resolved) -> Result<(), Error> {
    members::check_not_removed(config).map_err(|_| {
            let directory = config.node.dir.display();
            Error::Config(format!("the node of data_dir {directory} was removed from its cluster; to add it again, start it with an empty directory"))
        })
}

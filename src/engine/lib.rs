//! [`ConsensusEngine`]: a Quorate node inside another program. `docs/using/rust.md` is its manual.
//!
//! The engine runs the node's own agents, log and links on threads that it starts. It installs no signal
//! handler, prints nothing, never ends the process, and needs no particular executor.
//!
//! - The API: this file, `config`, `protocol`, `status`, `error` and `futures`.
//! - The path of a command: `queue` gathers it into a `batch`, `front_end` submits the batch, and `machine`
//!   passes each command to the caller's state machine (`guest`).
//! - Model agreement: `models` and `versions`, which send their commands through `store_calls`.
//! - The caller's view of the log: `journal`, which `transport` and `machine` feed.
//! - Startup and shutdown: `run`, `node` and `embedding`, with `directory`, `identity` and `keys`.
//!   Membership: `members`, `join` and `removal`.

#![warn(missing_docs)]

mod addresses;
mod batch;
mod config;
mod dealing;
mod directory;
mod embedding;
mod error;
mod front_end;
mod futures;
mod guest;
mod identity;
mod join;
mod journal;
mod key_value;
mod keys;
mod machine;
mod members;
mod models;
mod node;
mod protocol;
mod queue;
mod records;
mod removal;
mod report;
mod run;
mod status;
/// For the Python package. It is not part of the API.
#[doc(hidden)]
pub mod store_calls;
mod transport;
mod versions;

pub use batch::{CLIENT_ID_BYTES_MAX, COMMAND_BYTES_MAX};
pub use bytes::Bytes;
pub use config::ConsensusConfig;
pub use error::Error;
pub use futures::{Execution, Proposal, Read};
/// A minimal executor, for a program that has none.
pub use futures_lite::future::block_on;
pub use keys::generate_keys;
pub use models::{Model, ModelOptions, Round};
pub use protocol::ConsensusProtocol;
pub use quorate_core::machine::{Context, SimpleMachine, StateMachine};
pub use status::{ByzantineNode, Latency, LogEntry, Metrics, NodeState, Safety};
pub use versions::{Version, VersionVector, Versions};

use guest::{Custom, MakeGuest};
use key_value::KeyValue;
use queue::{Kind, Ticket};
use quorate_consensus::rpc::Call;
use quorate_core::base::{Arrange, Slot, Term};
use quorate_core::machine::Buffered;
use quorate_replica::sync::bell::once;
use run::Run;
use std::sync::{Arc, PoisonError, RwLock};
use std::time::{Duration, Instant};

/// How long dropping an engine waits for its node. It must not wait for ever: a waker may drop it on one of the node's threads.
const DROP_WAIT: Duration = Duration::from_secs(10);

/// One node of a replicated state machine. Clones are handles to the same node, and dropping the last one stops it.
#[derive(Clone)]
pub struct ConsensusEngine(Arc<Shared>);

struct Shared {
    config: Arc<ConsensusConfig>,
    make_guest: MakeGuest,
    /// The current or last run of the node.
    run: RwLock<Option<Arc<Run>>>,
}

impl ConsensusEngine {
    /// An engine with the default state machine, a map from strings to JSON values that accepts any command.
    pub fn new(config: ConsensusConfig) -> Result<ConsensusEngine, Error> {
        ConsensusEngine::with_guest(config, Box::new(|| Box::<KeyValue>::default()))
    }

    /// An engine with the caller's state machine. Each `start_node` calls `make` for a machine in its initial state.
    ///
    /// The machine gets one command per call, and [`Context::slot`] is that command's index.
    pub fn with_simple_machine<M: SimpleMachine + Send + 'static>(
        config: ConsensusConfig,
        make: impl Fn() -> M + Send + Sync + 'static,
    ) -> Result<ConsensusEngine, Error> {
        ConsensusEngine::with_machine(config, move || Buffered::new(make()))
    }

    /// Like [`with_simple_machine`](Self::with_simple_machine), for a machine that writes its snapshots in steps.
    ///
    /// Equal states must give equal snapshot bytes, because replicas compare their hashes.
    pub fn with_machine<M: StateMachine<Restore: Send> + Send + 'static>(
        config: ConsensusConfig,
        make: impl Fn() -> M + Send + Sync + 'static,
    ) -> Result<ConsensusEngine, Error> {
        ConsensusEngine::with_guest(config, Box::new(move || Box::new(Custom::new(make()))))
    }

    fn with_guest(config: ConsensusConfig, make_guest: MakeGuest) -> Result<ConsensusEngine, Error> {
        config.validate()?;
        Ok(ConsensusEngine(Arc::new(Shared { config: Arc::new(config), make_guest, run: RwLock::default() })))
    }

    /// Starts the node, and returns when it listens. `node_id` is its `host:port` or a name, and `peers` are the other members, which may be down.
    ///
    /// A node with data in `data_dir` resumes with the members that it has stored. A node without data whose peers already run as a cluster
    /// without it waits for [`add_node`](Self::add_node).
    pub async fn start_node(&self, node_id: &str, peers: &[impl AsRef<str>]) -> Result<(), Error> {
        let node_id = config::node_id(node_id)?;
        let mut peers =
            peers.iter().map(|peer| config::node_id(peer.as_ref())).collect::<Result<Vec<_>, _>>()?;
        peers.retain(|peer| *peer != node_id);
        peers.arrange();
        peers.dedup();
        let (guest, (started, outcome)) = ((self.0.make_guest)(), once());
        {
            let mut current = self.0.run.write().unwrap_or_else(PoisonError::into_inner);
            if current.as_ref().is_some_and(|run| run.end.get().is_none()) {
                return Err(Error::AlreadyRunning);
            }
            *current = Some(Run::start(self.0.config.clone(), (node_id, peers), guest, started)?);
        }
        outcome.await.unwrap_or(Err(Error::NotRunning))
    }

    /// Hands over leadership, stops the node, and frees its address and directory. It does nothing if the node is not running.
    pub async fn stop(&self) -> Result<(), Error> {
        let Some(run) = self.run() else { return Ok(()) };
        run.request_stop();
        on_thread(move || {
            let _disconnected = run.ended.recv();
            Ok(())
        })
        .await
    }

    /// Appends a command to the log. The future completes when a quorum has synced the command and this node has applied it.
    ///
    /// The command is queued by this call, so the commands of one caller take effect in the order of its calls. Concurrent commands share
    /// a batch. `client_id` is stored with the command; it does not make a retry idempotent.
    pub fn propose(&self, command: impl Into<Bytes>, client_id: &str) -> Proposal {
        let entry = LogEntry { command: command.into(), client_id: client_id.into(), ..LogEntry::default() };
        Proposal { submitted: self.submit(Kind::Write, client_id, &entry.command), entry }
    }

    /// Like [`propose`](Self::propose), and also returns the state machine's reply.
    pub fn execute(&self, command: impl Into<Bytes>, client_id: &str) -> Execution {
        Execution(self.propose(command, client_id))
    }

    /// Queries the state machine, on any member. The answer reflects every command that was acknowledged before this call.
    pub fn read(&self, query: impl Into<Bytes>) -> Read {
        Read(self.submit(Kind::Read, "", &query.into()))
    }

    /// Queries this node's state machine without asking another node. The answer may be stale.
    pub fn read_local(&self, query: impl Into<Bytes>) -> Read {
        Read(self.submit(Kind::LocalRead, "", &query.into()))
    }

    /// A handle of the model at `key`, which need not exist yet. Models live beside the state machine, and are in its snapshots.
    pub fn model(&self, key: &str) -> Model {
        Model { engine: self.clone(), key: key.into() }
    }

    /// A handle of the history of versions at `key`, which must not be that of a model.
    pub fn versions(&self, key: &str) -> Versions {
        Versions { engine: self.clone(), key: key.into() }
    }

    /// Queues a request. A write on a follower is refused, unless proposals are forwarded or the protocol has
    /// no leader.
    fn submit(&self, kind: Kind, client_id: &str, command: &[u8]) -> Result<Ticket, Error> {
        let current = self.0.run.read().unwrap_or_else(PoisonError::into_inner);
        let (access, config) = (current.as_ref().ok_or(Error::NotRunning)?.running()?, &self.0.config);
        let needs_leader = || !config.forward_proposals && !config.protocol.capabilities().is_leaderless();
        if kind == Kind::Write && !access.is_leader() && needs_leader() {
            return Err(Error::NotLeader { leader: access.leader() });
        }
        access.queue.push(kind, client_id, command)
    }

    /// Delivers a member's RequestVote, and returns this node's term and whether it votes for the candidate. The answer is durable.
    /// Under Paxos it is a Prepare, and the term is the round of the ballot.
    ///
    /// Without [`trusted_transport`](ConsensusConfig::trusted_transport) it changes nothing and returns `(current_term, false)`.
    pub async fn request_vote(
        &self,
        candidate_id: &str,
        term: u64,
        last_log_index: u64,
        last_log_term: u64,
    ) -> Result<(u64, bool), Error> {
        let call = || {
            transport::check_numbers(
                term,
                &[("last_log_index", last_log_index), ("last_log_term", last_log_term)],
            )?;
            Ok(Call::Vote { term: Term(term), last: (Slot(last_log_index), Term(last_log_term)) })
        };
        transport::deliver(self.run(), &self.0.config, candidate_id, call).await
    }

    /// Delivers a leader's AppendEntries, and returns this node's term and whether its log now holds the entries. The answer is durable.
    ///
    /// Without [`trusted_transport`](ConsensusConfig::trusted_transport) it changes nothing and returns `(current_term, false)`.
    pub async fn append_entries(
        &self,
        leader_id: &str,
        term: u64,
        prev_log_index: u64,
        prev_log_term: u64,
        entries: Vec<LogEntry>,
        leader_commit: u64,
    ) -> Result<(u64, bool), Error> {
        let call = || {
            transport::check_numbers(
                term,
                &[("prev_log_index", prev_log_index), ("prev_log_term", prev_log_term)],
            )?;
            let (previous, commit) = ((Slot(prev_log_index), Term(prev_log_term)), Slot(leader_commit));
            Ok(Call::Append {
                term: Term(term),
                previous,
                entries: transport::entries(prev_log_index, &entries)?,
                commit,
            })
        };
        if !Call::is_supported(self.0.config.protocol.kind()) {
            return Err(Error::Unsupported(format!(
                "{} has no append_entries; use propose",
                self.0.config.protocol
            )));
        }
        transport::deliver(self.run(), &self.0.config, leader_id, call).await
    }

    /// The leader's node id, if this node knows one now.
    pub async fn get_leader(&self) -> Option<String> {
        self.run()?.running().ok()?.leader()
    }

    /// Waits until this node knows a leader, and returns its node id.
    pub async fn wait_for_leader(&self, timeout: Duration) -> Result<String, Error> {
        let run = self.run().ok_or(Error::NotRunning)?;
        if self.0.config.protocol.capabilities().is_leaderless() {
            return Err(Error::Unsupported(format!(
                "{} has no leader; propose on any node",
                self.0.config.protocol
            )));
        }
        let until = Instant::now() + timeout.min(Duration::from_secs(u32::MAX.into()));
        on_thread(move || match run.wait_until(until, || run.running().ok()?.leader())? {
            Some(leader) => Ok(leader),
            None => run.running().and(Err(Error::Unavailable(format!(
                "no leader is known after {timeout:?}; check that a quorum is running, and the warnings in get_metrics"
            )))),
        })
        .await
    }

    /// Makes a started node a voter, after it has caught up. Returns false if it is one already. Call it on the leader.
    pub async fn add_node(&self, node_id: &str) -> Result<bool, Error> {
        let (run, node_id) = (self.run().ok_or(Error::NotRunning)?, config::node_id(node_id)?);
        on_thread(move || members::Change::new(&run, &node_id)?.add()).await
    }

    /// Removes a member, which may be the leader or down. Returns false if it is not a member. Call it on the leader.
    pub async fn remove_node(&self, node_id: &str) -> Result<bool, Error> {
        let (run, node_id) = (self.run().ok_or(Error::NotRunning)?, config::node_id(node_id)?);
        on_thread(move || members::Change::new(&run, &node_id)?.remove()).await
    }

    /// Takes a snapshot of everything that this node has applied, and returns it as the bytes of a snapshot file.
    ///
    /// The snapshot is durable and compacts the log, unless the protocol schedules snapshots itself.
    pub async fn create_snapshot(&self) -> Result<Vec<u8>, Error> {
        let run = self.run().ok_or(Error::NotRunning)?;
        on_thread(move || report::snapshot(&run)).await
    }

    /// The node's state and counters. It does not wait for the node.
    pub fn get_metrics(&self) -> Metrics {
        let metrics = self.run().map(|run| report::metrics(&run)).unwrap_or_default();
        Metrics { protocol: self.0.config.protocol.to_string(), ..metrics }
    }

    /// The settings.
    pub fn config(&self) -> &ConsensusConfig {
        &self.0.config
    }
    /// The id that was passed to `start_node`, in its normal form.
    pub fn node_id(&self) -> Option<String> {
        self.run().map(|run| run.node_id.clone())
    }
    /// The node's role.
    pub fn state(&self) -> NodeState {
        self.run().and_then(|run| Some(run.running().ok()?.state())).unwrap_or_default()
    }
    /// The node's term or view.
    pub fn current_term(&self) -> u64 {
        self.run().map_or(0, |run| run.term())
    }
    /// The node for which this one has voted in the current term.
    pub fn voted_for(&self) -> Option<String> {
        let run = self.run()?;
        let vote = run.journal.lock().vote?;
        run.access.get()?.node_id(vote)
    }
    /// The commands after the newest snapshot. Those above `commit_index` may yet be replaced.
    pub fn log(&self) -> Vec<LogEntry> {
        let Some(run) = self.run() else { return Vec::new() };
        drop(run.compacted_journal());
        run.journal.entries()
    }
    /// The highest index that this node knows to be committed.
    pub fn commit_index(&self) -> u64 {
        self.run().map_or(0, |run| run.journal.lock().commit_index(run.commit()))
    }
    /// The highest index that this node has applied.
    pub fn last_applied(&self) -> u64 {
        self.run().map_or(0, |run| run.journal.lock().applied.index)
    }

    fn run(&self) -> Option<Arc<Run>> {
        self.0.run.read().unwrap_or_else(PoisonError::into_inner).clone()
    }
}

impl std::fmt::Debug for ConsensusEngine {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let mut fields = f.debug_struct("ConsensusEngine");
        fields.field("node_id", &self.node_id()).field("state", &self.state()).finish_non_exhaustive()
    }
}

impl Drop for Shared {
    fn drop(&mut self) {
        if let Some(run) = self.run.get_mut().unwrap_or_else(PoisonError::into_inner) {
            run.request_stop();
            let _ended_or_late = run.ended.recv_timeout(DROP_WAIT);
        }
    }
}

/// Runs a rare, blocking job on a thread of its own, because an executor's threads must not block.
async fn on_thread<T: Send + 'static>(
    job: impl FnOnce() -> Result<T, Error> + Send + 'static,
) -> Result<T, Error> {
    let (give, result) = once();
    spawn("engine-call", move || give.give(job()))?;
    result.await.unwrap_or_else(|| Err(Error::Failed("the call's thread has panicked".into())))
}

fn spawn(name: &str, body: impl FnOnce() + Send + 'static) -> Result<(), Error> {
    let thread = std::thread::Builder::new().name(name.into()).spawn(body);
    Ok(thread.map(drop).map_err(quorate_replica::error::machine(
        "cannot start a thread",
        quorate_replica::error::MORE_PROCESSES,
    ))?)
}

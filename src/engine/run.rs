//! [`Run`]: one run of an engine's node, from `start_node` until it stops, and the thread that supervises it.
//!
//! The thread prepares the data directory, waits for an invitation if the node joins, starts the node, and
//! stops it. Any failure of the node, including a panic, becomes a value that the caller can read.

use super::directory::DataDirectory;
use super::guest::Guest;
use super::identity::Identity;
use super::join::{self, Invitation, Listener};
use super::journal::{Journal, State};
use super::keys::Keys;
use super::node::{Access, EmbeddedNode};
use super::{ConsensusConfig, Error};
use crossbeam::channel::{Receiver, RecvTimeoutError, Sender, bounded};
use quorate_core::base::{Arrange, Slot, lock};
use quorate_node::startup::threads::panic_message;
use quorate_replica::events::{Event, Field, Severity};
use quorate_replica::sync::bell::Give;
use quorate_runtime::config::Resolved;
use quorate_runtime::io::wait;
use std::collections::VecDeque;
use std::ops::ControlFlow;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock};
use std::time::{Duration, Instant};

/// The polling interval of a waiting thread.
pub(super) const POLL: Duration = Duration::from_millis(5);
const WARNINGS_MAX: usize = 16;

pub(super) struct Run {
    pub config: Arc<ConsensusConfig>,
    pub node_id: String,
    pub journal: Journal,
    /// Set once the node runs.
    pub access: OnceLock<Access>,
    /// Set when the node has ended and its directory is free: the failure, if there was one.
    pub end: OnceLock<Option<String>>,
    /// Why the node waits for `add_node`, if it does.
    pub joining: OnceLock<String>,
    pub warnings: Mutex<VecDeque<String>>,
    /// Dropped to stop the node.
    stop: Mutex<Option<Sender<()>>>,
    /// Disconnected when `end` is set.
    pub ended: Receiver<()>,
}

/// The supervising thread's own state.
struct Supervisor<'a> {
    run: &'a Run,
    stop: Receiver<()>,
    /// Completes `start_node`.
    started: Option<Give<Result<(), Error>>>,
}

impl Run {
    /// Starts the thread. `peers` are sorted, and exclude the node.
    pub fn start(
        config: Arc<ConsensusConfig>,
        (node_id, peers): (String, Vec<String>),
        guest: Box<dyn Guest>,
        started: Give<Result<(), Error>>,
    ) -> Result<Arc<Run>, Error> {
        let ((stop, stopped), (running, ended)) = (bounded(0), bounded::<()>(0));
        let (journal, access, end, joining, warnings) = Default::default();
        let stop = Mutex::new(Some(stop));
        let run = Arc::new(Run { config, node_id, journal, access, end, joining, warnings, stop, ended });
        let of_thread = run.clone();
        let body = move || {
            let mut supervisor = Supervisor { run: &of_thread, stop: stopped, started: Some(started) };
            let outcome = catch_unwind(AssertUnwindSafe(|| supervisor.supervise(&peers, guest)))
                .unwrap_or_else(|panic| Err(Error::Failed(panic_message(&*panic))));
            of_thread.end.get_or_init(|| outcome.as_ref().err().map(Error::to_string));
            drop(running);
            if let Some(started) = supervisor.started {
                started.give(Err(outcome.err().unwrap_or(Error::NotRunning)));
            }
        };
        super::spawn("engine", body).map(|()| run)
    }

    /// Asks the node to stop gracefully, without waiting for it.
    pub fn request_stop(&self) {
        lock(&self.stop).take();
    }

    /// The running node, or why there is none.
    pub fn running(&self) -> Result<&Access, Error> {
        match (self.end.get(), self.access.get(), self.joining.get()) {
            (Some(Some(failure)), ..) => Err(Error::Failed(format!("the node has stopped: {failure}"))),
            (None, Some(access), _) => Ok(access),
            (None, None, Some(why)) => Err(Error::Unavailable(why.clone())),
            (Some(None), ..) | (None, None, None) => Err(Error::NotRunning),
        }
    }

    /// Calls `look` until it has a result, or `until` has passed. Fails when the node ends.
    pub fn wait_until<T>(
        &self,
        until: Instant,
        mut look: impl FnMut() -> Option<T>,
    ) -> Result<Option<T>, Error> {
        let look_while_running = || {
            let has_ended = self.end.get().is_some();
            match look() {
                None if has_ended => ControlFlow::Break(self.running().map(|_| None)),
                None => ControlFlow::Continue(()),
                found => ControlFlow::Break(Ok(found)),
            }
        };
        let within = until.saturating_duration_since(Instant::now());
        wait::poll(within, POLL, look_while_running, ControlFlow::is_break).break_value().unwrap_or(Ok(None))
    }

    /// The journal, without the entries that the newest durable snapshot covers.
    pub fn compacted_journal(&self) -> MutexGuard<'_, State> {
        let snapshot = self.access.get().map_or(0, |access| access.status.facts().snapshot.slot);
        let mut journal = self.journal.lock();
        journal.compact(Slot(snapshot));
        journal
    }

    pub fn warn(&self, what: String) {
        let mut warnings = lock(&self.warnings);
        if warnings.len() == WARNINGS_MAX {
            warnings.pop_front();
        }
        warnings.push_back(what);
    }

    /// Keeps an event of the node if it is a warning or an error.
    pub fn note(&self, event: &Event) {
        let field = |(name, field): (&str, Field)| match field {
            Field::Number(number) => format!(" {name}={number}"),
            Field::Millis(millis) => format!(" {name}={millis}"),
            Field::Text(text) => format!(" {name}={text:?}"),
        };
        if Severity::Warn <= event.severity() {
            self.warn(event.kind().to_string() + &event.fields().into_iter().map(field).collect::<String>());
        }
    }
}

impl Supervisor<'_> {
    fn supervise(&mut self, peers: &[String], guest: Box<dyn Guest>) -> Result<(), Error> {
        let Run { config, node_id, .. } = self.run;
        let rerouted = config.addresses_to_dial()?.0.into_values().chain([config.listen_address(node_id)?]);
        let mut addresses = rerouted.chain([node_id.clone()]).chain(peers.iter().cloned());
        addresses.try_for_each(|address| Keys(config).check_address(&address))?;
        peers.iter().try_for_each(|peer| config.dial_address(peer).map(drop))?;
        let directory = DataDirectory::open(config.data_dir.as_deref())?;
        let (identity, resolved) = match directory.identity(config, node_id)? {
            Some(identity) => (identity.clone(), identity.resolve(config, &directory.path)?),
            None => match self.first_start(&directory, peers)? {
                Some(created) => created,
                None => return Ok(()),
            },
        };
        let node = EmbeddedNode::start(self.run, identity, &resolved, guest)?;
        node.await_own_election(self.run, &self.stop);
        self.announce();
        node.supervise(self.run, &self.stop)
    }

    /// Lets `start_node` return, if it has not yet.
    fn announce(&mut self) {
        self.started.take().into_iter().for_each(|started| started.give(Ok(())));
    }

    /// Creates the files of an initial member, or of a node that is added. `None` if the engine is stopped before it is added.
    fn first_start(
        &mut self,
        directory: &DataDirectory,
        peers: &[String],
    ) -> Result<Option<(Identity, Resolved)>, Error> {
        let Run { config, node_id, .. } = self.run;
        if config.join {
            return self.await_invitation(directory, "join is set");
        }
        let mut members = [peers, std::slice::from_ref(node_id)].concat();
        members.arrange();
        // A node that joins may name any of the members, so its list need not be a valid cluster. It then
        // probes with f = 0, which is valid for every size.
        let fits = members.len() == config.cluster_size;
        let asking = ConsensusConfig {
            max_byzantine_nodes: if fits { config.faulty() } else { 0 },
            ..(**config).clone()
        };
        let identity = Identity::initial(&asking, node_id, &members)?;
        let resolved = identity.resolve(&asking, &directory.path)?;
        let peers = if config.trusted_transport { &[] } else { peers };
        if let Some(peer) = join::find_cluster(config, &resolved, peers) {
            return self.await_invitation(directory, &format!("{peer} runs in a cluster with other members"));
        }
        if !fits {
            return Err(Error::Config(format!(
                "cluster_size is {}, but start_node names {1} of the members, this node included; list all other members as peers, or set cluster_size = {1}",
                config.cluster_size,
                members.len()
            )));
        }
        identity.check_dealt(config, &members)?;
        directory.create(config, (&identity, &resolved), None)?;
        Ok(Some((identity, resolved)))
    }

    /// Listens until `add_node` on a member sends this node its identity, and creates its files. `why` is the
    /// reason for waiting. Returns `None` if the engine is stopped first.
    fn await_invitation(
        &mut self,
        directory: &DataDirectory,
        why: &str,
    ) -> Result<Option<(Identity, Resolved)>, Error> {
        let Run { config, node_id, joining, .. } = self.run;
        let listener = Listener::bind(config, node_id)?;
        let waits =
            format!("this node waits to be added, because {why}; call add_node({node_id:?}) on the leader");
        self.run.warn(joining.get_or_init(|| waits).clone());
        self.announce();
        let accept = |Invitation { identity, certificates, .. }| {
            let resolved = identity.resolve(config, &directory.path)?;
            directory.create(config, (&identity, &resolved), Some(&certificates))?;
            Ok((identity, resolved))
        };
        while self.stop.recv_timeout(2 * POLL) == Err(RecvTimeoutError::Timeout) {
            if let Some(created) = listener.poll(accept) {
                return Ok(Some(created));
            }
        }
        Ok(None)
    }
}

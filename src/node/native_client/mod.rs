//! The native client (`quorate client`): a proxy that serves Redis clients, and has peer links to every node.
//!
//! ```text
//! Redis clients -> take -> router -> seal -> tx -> the members of each group
//!                  reply <- router <- open <- rx <- the members of each group
//! ```
//! It has the agents of a node, with the router in place of the replica, the log and the store. It accepts a
//! reply of a Byzantine-tolerant class only if f + 1 members agree on it.

mod discovery;
pub(crate) mod driver;
mod router;
mod routes;

use crate::event_loop::reporting::{MembersReporter, Reporters, Watch};
use crate::event_loop::{self, Core as Agents};
use crate::startup::reload::{Source, Target};
use crate::startup::threads::{DRAIN_PAUSE, ring_options};
use crate::startup::tls::{Reloading, secure};
use crate::startup::wiring::{self, Identified};
use crate::startup::{STALL_AFTER, signals};
use crossbeam::channel::{bounded, never, select};
use driver::InlineAgentsDriver;
use quorate_consensus::bft::{CertificateChain, EpochCertificate};
use quorate_core::base::bounds::Bounds;
use quorate_core::base::ring::{Consumer, Producer, ring};
use quorate_core::base::{GROUP_ONE, Latest, NodeId, Origin, SharedCounter};
use quorate_core::crypto::SecretKey;
use quorate_core::limits::NODES_MAX;
use quorate_core::wire::current_membership::SharedMembership;
use quorate_core::wire::hop::{Answer, LinkEvent, Outgoing, PeerCounters};
use quorate_core::wire::members::NativeClient;
use quorate_front::native::{Auth, ClientAgent, Core, Ports, Settings};
use quorate_front::replies::plan::Settled;
use quorate_front::{Extent, Facts, FrontEnds, Member, Reply, Take, TakePorts, UserSource, View, exchange};
use quorate_replica::agent::NodeAgent;
use quorate_replica::error::{RunError, machine};
use quorate_replica::events::log_lines::LogLines;
use quorate_replica::events::{Event, EventSink};
use quorate_replica::groups::Directory;
use quorate_replica::identity::members;
use quorate_replica::sizes::Sizes;
use quorate_replica::status::{Facts as StatusFacts, Status};
use quorate_runtime::auth::Open;
use quorate_runtime::config::{ClientAuth, Resolved};
use quorate_runtime::io::driver::Doorbell;
use quorate_runtime::io::port::SharedPort;
use quorate_runtime::io::{Driver, SystemEntropy, Uring, wait};
use quorate_runtime::meter::MetricsBoard;
use quorate_runtime::net::rx::{Following, Rings as RxRings};
use quorate_runtime::net::tx::Tx;
use router::GroupRouter;
use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};

/// The assumed maximum string length, in bytes, because this process has no store that knows it. It is used
/// to reserve memory for a connection's replies before they arrive. A longer reply raises it.
const STRING_BYTES: u64 = 16 << 10;
/// The assumed maximum key length, in bytes. Like `STRING_BYTES`, it is used to estimate reply sizes.
const KEY_BYTES: u64 = 1 << 10;

/// Each shard takes four agents, and a thread has at most 255.
const SHARDS_MAX: u8 = 62;

/// The configuration and identity of a native client.
#[derive(Clone, Debug)]
pub struct NativeClientSetup {
    /// The configuration of any node of the cluster.
    pub config: Resolved,
    /// The client's private key.
    pub secret: SecretKey,
    /// The epoch certificates that are known at startup.
    pub chain: CertificateChain,
    /// Where Redis clients connect.
    pub listen: String,
    /// The number of this run of the process. It must exceed all earlier ones, because members reject an
    /// older incarnation.
    pub incarnation: u64,
}

/// The counters that the agents share with the thread that handles signals.
#[derive(Clone, Default)]
struct Shared {
    front_ends: OnceLock<FrontEnds>,
    /// Set to 1 to begin a graceful shutdown.
    drain: SharedCounter,
    /// Nonzero once the agent for group 1 has answered its open requests.
    core: SharedCounter,
    /// Nonzero once the front end has answered its clients.
    clients: SharedCounter,
    /// Set to 1 to stop the event loop.
    stop: SharedCounter,
    /// The number of members.
    replicas: SharedCounter,
}

/// The agents of the links, and the rings that only shard 0 has.
#[derive(Default)]
struct Network {
    receivers: Vec<Box<dyn NodeAgent>>,
    senders: Vec<Box<dyn NodeAgent>>,
    first_outgoing: Option<Consumer<Outgoing>>,
    events: Option<Consumer<LinkEvent>>,
}

impl NativeClientSetup {
    /// Returns the id under which the membership lists this client's key.
    pub(crate) fn id(&self) -> Option<NodeId> {
        let key = self.secret.public();
        self.chain.latest().clients.iter().find(|client| client.key == key).map(|client| client.id)
    }

    /// Runs the client until a signal stops it. SIGHUP reloads settings from `source`.
    pub fn run(&self, source: Option<Source>, announce: impl FnOnce(NodeId)) -> Result<(), RunError> {
        let id = self.listed()?;
        let (events, lines) = LogLines::start(&self.config.log_lines, id.0)
            .map_err(machine("cannot start the logging thread", "raise the process limit (ulimit -u)"))?;
        let ended = self.run_until_stopped(id, source, &lines, &events, announce);
        drop(events);
        lines.join();
        ended
    }

    /// Runs the client on the calling thread, whenever the caller uses the returned driver. There is no
    /// graceful shutdown, and log events are discarded.
    pub fn beside(&self) -> Result<InlineAgentsDriver, RunError> {
        let (id, driver) = (self.listed()?, self.driver()?);
        let core = self.core(id, &EventSink::new().0, &Shared::default(), None, driver.doorbell());
        Ok(InlineAgentsDriver::begin(core, driver)?)
    }

    /// Like `id`, but fails if the membership does not list this client.
    fn listed(&self) -> Result<NodeId, RunError> {
        let unknown = || std::io::Error::from(std::io::ErrorKind::NotFound);
        let cure = "`quorate init --clients` lists the initial clients in [[cluster.clients]]; a client that was added later needs --charter";
        self.id().ok_or_else(|| machine("the key of a native client", cure)(unknown()))
    }

    fn driver(&self) -> Result<Uring, RunError> {
        if SHARDS_MAX < self.config.cluster.shards {
            let why = format!(
                "the nodes have {} shards, and it links to at most {SHARDS_MAX}",
                self.config.cluster.shards
            );
            return Err(machine("cannot start a native client", "connect to the nodes")(
                std::io::Error::other(why),
            ));
        }
        Ok(Uring::new(ring_options(&self.config))?)
    }

    fn run_until_stopped(
        &self,
        id: NodeId,
        mut source: Option<Source>,
        lines: &LogLines,
        events: &EventSink,
        announce: impl FnOnce(NodeId),
    ) -> Result<(), RunError> {
        let ((hang_up, hangups), shared) = (bounded(1), Shared::default());
        let signals = signals::signals(events, false, source.as_ref().map(|_| hang_up.clone()))?;
        let mut driver = self.driver()?;
        let tls = Reloading::start(&self.config, events)?;
        let doorbell = driver.doorbell();
        let core = self.core(id, events, &shared, tls.as_ref(), doorbell.clone());
        let (running, ended) = bounded::<()>(0);
        let follow_signals = || {
            loop {
                select! {
                    recv(ended) -> _ => return,
                    recv(signals) -> _ => return shut_down_gracefully(&shared, doorbell.as_ref(), self.config.times.drain_within),
                    recv(hangups) -> _ => (),
                }
                if let Some((source, front_ends)) = source.as_mut().zip(shared.front_ends.get()) {
                    source.reload(Target::NativeClient { front_ends, listen: &self.listen }, lines, events);
                    doorbell.ring();
                }
            }
        };
        std::thread::scope(|scope| {
            let _running = running;
            std::thread::Builder::new().name("ending".into()).spawn_scoped(scope, follow_signals).map_err(
                machine("cannot start the shutdown thread", "raise the process limit (ulimit -u)"),
            )?;
            event_loop::run(core, &mut driver, || announce(id)).map_err(RunError::from)
        })?;
        events.emit(Event::Stop { why: "a signal".into() });
        Ok(())
    }

    /// Creates and connects all agents of the client's core.
    fn core(
        &self,
        id: NodeId,
        events: &EventSink,
        shared: &Shared,
        tls: Option<&Reloading>,
        doorbell: Arc<dyn Doorbell>,
    ) -> Agents {
        let beginning =
            || EpochCertificate { membership: self.chain.latest().clone(), ..members::first(&self.config) };
        let known = self.chain.charters().last().cloned().unwrap_or_else(beginning);
        let directory = Directory::new(&self.config, &Sizes::NODE, &known);
        let (agents, links) = self.wire(id, &directory, shared, tls, doorbell);
        let watch = self.watch(id, events, &agents, links, directory.membership().clone());
        Agents { agents, begun: Vec::new(), neighbours: Vec::new(), watch, stop: shared.stop.clone() }
    }

    fn watch(
        &self,
        id: NodeId,
        events: &EventSink,
        agents: &[Box<dyn NodeAgent>],
        links: Consumer<LinkEvent>,
        membership: SharedMembership,
    ) -> Watch {
        let facts = StatusFacts { node: id.0, ..StatusFacts::default() };
        let (status, board) = (Arc::new(Status::new(1, STALL_AFTER, facts)), Arc::new(MetricsBoard::new(1)));
        let names: Vec<&'static str> = agents.iter().map(|agent| agent.name()).collect();
        let members = Some(MembersReporter::new(membership));
        let reporters = Reporters { links: Some(links), members, ..Reporters::default() };
        Watch::new(0, status, board, events.clone(), &names, &[("client", &id.to_string())], reporters)
    }

    /// Makes all agents and connects them.
    fn wire(
        &self,
        id: NodeId,
        directory: &Directory,
        shared: &Shared,
        tls: Option<&Reloading>,
        doorbell: Arc<dyn Doorbell>,
    ) -> (Vec<Box<dyn NodeAgent>>, Consumer<LinkEvent>) {
        let (config, capacity, view) =
            (&self.config, Sizes::NODE.ring_values, self.view(id, self.incarnation, shared));
        let (requests, planned, settled) = (ring(capacity), ring(capacity), Settled::default());
        let (first_answers, other_answers, first_outgoing) = (ring(capacity), ring(capacity), ring(capacity));
        let routes = Latest::new(routes::first_only(&directory.latest().catalog, &view.facts));
        shared.front_ends.get_or_init(|| routes.latest().front_ends.clone());
        let doorbells = vec![doorbell; config.cluster.shards.into()];
        let (dispatcher, collector) =
            exchange::Exchange::new(capacity, &routes, &doorbells[..1], None).front_ends.remove(0);
        let options = quorate_front::Options {
            address: self.listen.clone(),
            passwordless: wiring::passwordless(config, &self.listen),
            reads_in_log: !config.group.fast_reads,
            cluster_port: None,
            ..wiring::client_options(config)
        };
        let take = Take::new(
            options,
            view,
            TakePorts { plans: planned.0, requests: requests.0, settled: settled.clone() },
        );
        let take = take.routing(routes.clone(), 0).dispatching(dispatcher).with_users(UserSource::Remote);
        let reply =
            Reply::new(planned.1, first_answers.1, other_answers.1, settled, None).collecting(collector);
        let [take, reply] = secure(tls, &self.listen, [Box::new(take), Box::new(reply)]);
        let mut network = Network { first_outgoing: Some(first_outgoing.1), ..Network::default() };
        let connect_shard = |port| self.connect_shard(id, directory.membership(), port, &mut network);
        let shards = SharedPort::among(&doorbells).into_iter().map(connect_shard).collect();
        let outputs = (first_outgoing.0, first_answers.0, routes.latest().groups[&GROUP_ONE].extent.clone());
        let (client, first) = self.first_group(id, directory.membership(), shared, outputs).unzip();
        let ports = router::Ports { requests: requests.1, answers: other_answers.0, shards, first, routes };
        let me = NativeClient { id, key: self.secret.public(), signing_key: self.secret.signing().public() };
        let router = GroupRouter::new(me, self.secret.signing(), self.incarnation, directory.clone(), ports);
        let mut agents = network.receivers;
        agents
            .extend([take, Box::new(router)].into_iter().chain(client).chain(network.senders).chain([reply]));
        (agents, network.events.expect("there is a shard"))
    }

    /// The agent for group 1 and its inputs, if that group is Byzantine-tolerant. `roster` is the current
    /// membership.
    fn first_group(
        &self,
        id: NodeId,
        roster: &SharedMembership,
        shared: &Shared,
        (outgoing, answers, extent): (Producer<Outgoing>, Producer<Answer>, Extent),
    ) -> Option<(Box<dyn NodeAgent>, router::Inputs)> {
        let (protocol, capacity) = (self.config.group.protocol, Sizes::NODE.ring_values);
        if !protocol.capabilities().native_clients {
            shared.core.set(1);
            return None;
        }
        let ((request_tx, demands), (open, opened)) = (ring(capacity), ring(capacity));
        let Shared { drain, core: drained, replicas, .. } = shared.clone();
        let ports = Ports {
            demands,
            opened,
            outgoing,
            answers,
            drain,
            drained,
            roster: roster.clone(),
            replicas,
            extent,
        };
        let core = Core::new(self.settings(id, self.incarnation), self.chain.clone(), self.secret.signing());
        Some((Box::new(ClientAgent::new(core.with_protocol(protocol), ports)), (request_tx, open)))
    }

    /// Adds the agents for the links to one shard.
    fn connect_shard(
        &self,
        id: NodeId,
        membership: &SharedMembership,
        shard: SharedPort,
        network: &mut Network,
    ) -> router::ShardRings {
        let (config, Sizes { ring_values, few, .. }) = (&self.config, Sizes::NODE);
        let origin = Origin { node: id, lane: 0, boot: self.incarnation };
        // Create counters for every possible position, because the membership can change.
        let peers: BTreeMap<NodeId, PeerCounters> =
            (1..=NODES_MAX as u8).map(|id| (NodeId(id), PeerCounters::default())).collect();
        let (incoming, opened, outgoing, sealed) =
            (ring(ring_values), ring(ring_values), ring(ring_values), ring(ring_values));
        let (seal_links, send_links, events) = (ring(few), ring(few), ring(few));
        let rings = RxRings { open: incoming.0, seal: seal_links.0, tx: send_links.0, events: events.0 };
        let identified =
            Identified { secrets: self.secret.clone().into(), origin, entropy: Box::new(SystemEntropy) };
        let mut seen = 0;
        let current = membership.news(&mut seen).expect("nobody has looked before");
        let following =
            Following { membership: membership.clone(), peer_counters: peers.clone(), keys: never(), seen };
        let rx =
            wiring::make_rx(config, identified, &peers, rings, &current).following(following).sharing(shard);
        network.receivers.push(Box::new(rx));
        network.receivers.push(Box::new(Open::new(incoming.1, opened.0, peers.clone())));
        let sources = [outgoing.1, network.first_outgoing.take().unwrap_or_else(|| ring(1).1)];
        network.senders.push(Box::new(wiring::make_seal(
            config,
            id,
            sources,
            seal_links.1,
            sealed.0,
            &peers,
        )));
        network.senders.push(Box::new(Tx::new(
            wiring::SEND_STALL_MAX,
            sealed.1,
            send_links.1,
            peers.clone(),
        )));
        network.events.get_or_insert(events.1);
        router::ShardRings { opened: opened.1, outgoing: outgoing.0, peers }
    }

    fn settings(&self, me: NodeId, boot: u64) -> Settings {
        let (_, answer_within) = self.config.times.waits(self.config.group.protocol.capabilities());
        Settings {
            group: GROUP_ONE,
            me,
            boot,
            fast_reads: self.config.group.fast_reads,
            auth: match self.config.group.client_auth {
                ClientAuth::Sign => Auth::Sign,
                ClientAuth::Mac => Auth::Mac,
            },
            // The first attempt goes to one replica, which may be down. Wait for a few round trips, and leave
            // time for three more attempts.
            retry_after: answer_within / 10,
            answer_within,
        }
    }

    /// How this process presents itself to Redis clients: as the only node, which serves all keys.
    fn view(&self, me: NodeId, boot: u64, shared: &Shared) -> View {
        View {
            node: me,
            cluster: u128::from_be_bytes(self.config.cluster.id.0),
            incarnation: boot,
            members: vec![Member::at(me, &self.listen)],
            membership: None,
            memory_max: 0,
            process: std::process::id(),
            facts: Facts {
                leader: SharedCounter::new(me.0.into()),
                extent: Extent {
                    longest_key: SharedCounter::new(KEY_BYTES),
                    longest_string: SharedCounter::new(STRING_BYTES),
                    largest_record: SharedCounter::new(STRING_BYTES),
                    memory: SharedCounter::new(STRING_BYTES),
                    bounds: Bounds::default(),
                },
                loaded: SharedCounter::new(1),
                // The router raises it once the nodes report a level that is served.
                level: SharedCounter::new(self.config.cluster.initial_level),
                replicas: shared.replicas.clone(),
                drain: shared.drain.clone(),
                drained: shared.clients.clone(),
                ..Facts::default()
            },
        }
    }
}

/// Shuts down gracefully: lets the agents answer the open commands, for at most `within`, and then stops
/// them.
fn shut_down_gracefully(shared: &Shared, doorbell: &dyn Doorbell, within: std::time::Duration) {
    shared.drain.set(1);
    wait::until(within, DRAIN_PAUSE, || {
        doorbell.ring();
        shared.core.get() != 0 && shared.clients.get() != 0
    });
    shared.stop.set(1);
    doorbell.ring();
}

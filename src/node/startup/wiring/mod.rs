//! Creates a node's *agents*, the stages of its pipeline, and connects them with rings and shared counters.
//! Agents are connected nowhere else.
//!
//! ```text
//!  peers   -> rx -> open -\                          rings: bounded, one producer, one consumer, all downstream
//!                          > replica -> seal -> tx -> peers
//!  clients -> take -------/    |   \-> log           upstream: shared counters only
//!               \              v
//!                \-> reply <- store <-> snapshot manager (admin thread)
//! ```
//!
//! A *role* is one of these stages. `open` verifies incoming frames, and `seal` authenticates outgoing ones.
//! `take` parses client commands, and `reply` sends the results.

mod agents;
mod front_end;
mod ports;
mod relay;
mod rings;
mod spread;

pub use agents::Application;
pub use front_end::{Begun, begin};
pub use front_end::{ClientEnds, client_options, passwordless};
pub(crate) use spread::CrossThreadRing;
pub use spread::Helper;

use super::probe::DataPlaneProbe;
use super::recovery::{BootedShard, Recovered};
use crate::event_loop::reporting::ReplicaReporter;
use agents::Agents;
use quorate_catalog::Class;
use quorate_consensus::Engine;
use quorate_core::base::incarnation::History;
use quorate_core::base::level::Levels;
use quorate_core::base::ring::{Consumer, Producer, ring};
use quorate_core::base::{NodeId, Origin, SharedCounter};
use quorate_core::limits::NODES_MAX;
use quorate_core::wire::current_membership::{CurrentMembership, SharedMembership};
use quorate_core::wire::hop::{Incoming, LinkEvent, Opened, Outgoing, PeerCounters, SealLink, SealedFrame};
use quorate_front::Facts;
use quorate_front::replies::NativeTally;
use quorate_front::shared::caller::Caller;
use quorate_replica::agent::NodeAgent;
use quorate_replica::apply::StoreAgent;
use quorate_replica::byzantine::Coalition;
use quorate_replica::groups::status::{ReplicaStatus, StoreStatus};
use quorate_replica::groups::{Directory, Group, Replicas};
use quorate_replica::identity::keys::{Maker, Secrets};
use quorate_replica::observations::Subscriptions;
use quorate_replica::replica::agent::{ObservedState, Surroundings};
use quorate_replica::replica::monitor::Monitor;
use quorate_replica::replica::offload::Offload;
use quorate_replica::replica::{ReplicaAgent, Shard, group, shard};
use quorate_replica::snapshots;
use quorate_runtime::auth::seal::{Renewal, Settings as SealSettings};
use quorate_runtime::auth::{Open, Seal, SignatureVerifier};
use quorate_runtime::config::Resolved;
use quorate_runtime::config::cores::Role;
use quorate_runtime::io::Entropy;
use quorate_runtime::io::driver::Doorbell;
use quorate_runtime::log::superblock::Superblock;
use quorate_runtime::log::{LogAgent, LogStatus};
use quorate_runtime::net::continuity::Continuity;
use quorate_runtime::net::handshake::Identity;
use quorate_runtime::net::rx::{Following, PeerAddress, Rings as RxRings, Rx, Settings as RxSettings};
use quorate_runtime::net::tx::Tx;
use quorate_store::Store;
use rings::{Rings, SealEnds};
use spread::Spread;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

/// A link that is idle for this long sends a keep-alive. PBFT replicas exchange their status once a second,
/// which makes keep-alives unnecessary.
const KEEP_ALIVE: Duration = Duration::from_millis(1100);
/// A peer closes the link after this many keep-alive intervals without any message.
const SILENT_KEEP_ALIVES: u32 = 3;
/// The timeout of a handshake. It takes only a few round trips, but the machine may be very busy.
const HANDSHAKE_MAX: Duration = Duration::from_secs(5);
/// How long one send may take before its link is closed.
pub(crate) const SEND_STALL_MAX: Duration = Duration::from_secs(5);

/// A shard's agents, and the handles through which the rest of the node reaches them.
pub struct Wired {
    /// One for each role of each thread, except those that run already.
    pub agents: Vec<(Role, Box<dyn NodeAgent>)>,
    /// The agents that connect the several threads of one role. There are none unless the shard's placement
    /// needs them.
    pub helpers: Vec<Helper>,
    /// The rings whose reader is on another thread than their writer, and must be woken.
    pub(crate) crossings: Vec<CrossThreadRing>,
    /// The snapshot manager's ends of its rings.
    pub manager_ports: snapshots::Ports,
    /// Lets the admin thread send requests to the data plane.
    pub probe: Arc<DataPlaneProbe>,
    /// The current membership, as the replica publishes it.
    pub membership: SharedMembership,
    /// Generates this node's next key pair, for a key rotation.
    pub keys: Maker,
    /// Reports the replica's status to operators.
    pub reporter: ReplicaReporter,
    /// The store's progress and digest.
    pub store: StoreStatus,
    /// Events about peer links that went up or down.
    pub links: Consumer<LinkEvent>,
    pub ending: Ending,
    pub peers: BTreeMap<NodeId, PeerCounters>,
    /// The feature levels: in force, wanted, and stored in the superblock.
    pub(crate) levels: Levels,
    /// The node's groups.
    pub directory: Directory,
    /// Submits single batches to any group.
    pub caller: Caller,
}

/// The shared counters that coordinate a graceful shutdown.
#[derive(Clone, Default)]
pub struct Ending {
    /// Set to 1 to drain: the node accepts no new requests, hands over leadership, and answers everything
    /// pending.
    pub drain: SharedCounter,
    /// 1 once the replica has no work left.
    pub replica: SharedCounter,
    /// 1 once every client has its replies.
    pub clients: SharedCounter,
}

/// Returns the doorbell that wakes the thread of a role.
pub type Doorbells<'a> = &'a dyn Fn(Role) -> Arc<dyn Doorbell>;

/// The environment that the agents need.
pub struct AgentEnv<'a> {
    pub doorbells: Doorbells<'a>,
    /// Wakes the snapshot manager.
    pub manager_bell: Arc<dyn Doorbell>,
    /// The source of randomness for handshakes.
    pub entropy: Box<dyn Entropy>,
    /// For a node that a test makes Byzantine: the attackers that replace its replica's messages, and the
    /// number of the current attack (`byzantine::watch`). For a correct simulated node: the attackers that
    /// eavesdrop on it.
    pub attackers: Option<(Vec<Coalition>, SharedCounter)>,
    /// Whether the `open` agents verify signatures, before the replica sees the messages.
    pub verifies_ahead: bool,
}

/// Creates the agents of one recovered shard, except for the front ends that `begun` already has, and
/// connects them all.
pub fn wire_shard(begun: Begun, secrets: Secrets, booted: BootedShard, around: AgentEnv) -> Wired {
    wire_embedded(begun, secrets, booted, around, None)
}

/// Builds the application of a node that runs inside another program.
pub type Embedding = Box<
    dyn FnOnce(
        Directory,
        Origin,
        quorate_replica::apply::Ports,
        &BTreeMap<NodeId, PeerCounters>,
    ) -> Application,
>;

/// Like `wire_shard`. An `embedding` replaces the Redis store and the client port.
pub(crate) fn wire_embedded(
    begun: Begun,
    secrets: Secrets,
    booted: BootedShard,
    around: AgentEnv,
    embedding: Option<Embedding>,
) -> Wired {
    let Begun { clients, ending, directory, caller, shard, shard_ends, view, peer_counters, status, .. } =
        begun;
    let Begun { peer_port, store_status, mut spread, more_clients, .. } = begun;
    let AgentEnv { doorbells, manager_bell: bell, entropy, attackers, verifies_ahead } = around;
    let (config, sizes, membership) = (directory.config(), directory.sizes(), directory.membership().clone());
    let (rings, interceptor) = Rings::new(sizes).around(&directory, attackers);
    let BootedShard { origin, log, rest, .. } = booted;
    let (ask, questions) = crossbeam::channel::bounded(sizes.disk_requests_max);
    let (ends, manager_ports) =
        rings.connect(shard_ends, questions, &membership, (bell, doorbells), &mut spread);
    let (durable, log_status) = (ends.log.durable.clone(), ends.log.status.clone());
    let observed = observed(!log.is_durable(), &durable, &log_status, &store_status, &peer_counters, &ending);
    let probe = Arc::new(DataPlaneProbe::new(ask, doorbells(Role::Replica)));
    let replicas = Replicas::new(config.cluster.id, origin, &secrets);
    let (rx, keys) =
        make_links(&directory, Identified { secrets, origin, entropy }, &peer_counters, ends.rx, &probe);
    let first = directory.latest().first().clone();
    let (continuity, monitor) = own_state(config, &rest.superblock, rest.history, &log_status, &first.store);
    let (levels, peers) = (continuity.levels.clone(), peer_counters.clone());
    let (open, offload) =
        make_open(ends.open, &peer_counters, &directory, verifies_ahead.then_some(&mut spread));
    let seal = make_seals(config, ends.seal, &peer_counters);
    let tx = Tx::new(SEND_STALL_MAX, ends.tx.0, ends.tx.1, peer_counters);
    let reporter = make_reporter(&directory, (&status, &store_status), &view.facts, log_status, &peers);
    let (core, stores) = make_shard(&directory, origin, rest.replicas, offload, &spread);
    let surroundings = Surroundings {
        directory: directory.clone(),
        shard,
        logged: rest.logged,
        replicas,
        monitor,
        must_sync: log.must_sync(),
        subscriptions: subscriptions(&directory, shard, &peers, doorbells),
    };
    let replica = ReplicaAgent::new(core, ends.replica, observed, status, surroundings);
    let make_application = embedding.unwrap_or_else(|| redis_server(shard, stores, clients));
    let application = make_application(directory.clone(), origin, ends.store, &peers);
    let rx =
        peer_port.into_iter().fold(rx.checking(continuity), |rx, port| port.give_to(rx, doorbells(Role::Rx)));
    let log = make_log(log, ends.log, directory.clone());
    let mut agents = Agents { rx, open, replica, interceptor, log, seal, tx }.around(application);
    agents.extend(more_clients.into_iter().flat_map(|pair| [Role::Take, Role::Reply].into_iter().zip(pair)));
    let (links, store, Spread { helpers, crossings, .. }) = (ends.links, store_status, spread);
    Wired {
        agents,
        helpers,
        crossings,
        membership,
        keys,
        manager_ports,
        probe,
        reporter,
        store,
        links,
        ending,
        peers,
        levels,
        directory,
        caller,
    }
}

/// Builds the application of a node that is not embedded: the Redis store and the client port.
fn redis_server(shard: u8, stores: Vec<Store>, clients: Option<[Box<dyn NodeAgent>; 2]>) -> Embedding {
    Box::new(move |directory, origin, ports, peers| {
        Application::redis(StoreAgent::new(directory, shard, stores, origin, ports, peers), clients)
    })
}

fn make_seals(config: &Resolved, ends: Vec<SealEnds>, peers: &BTreeMap<NodeId, PeerCounters>) -> Vec<Seal> {
    let make = |(outgoing, links, out)| make_seal(config, config.node.id, outgoing, links, out, peers);
    ends.into_iter().map(make).collect()
}

fn make_reporter(
    directory: &Directory,
    statuses: (&ReplicaStatus, &StoreStatus),
    facts: &Facts,
    log: LogStatus,
    peers: &BTreeMap<NodeId, PeerCounters>,
) -> ReplicaReporter {
    let (me, membership) = (directory.config().node.id, directory.membership().clone());
    let mut reporter = ReplicaReporter::new(me, statuses, facts, membership, log);
    reporter.peers = peers.clone();
    reporter
}

fn make_log(
    log: quorate_runtime::log::Log,
    rings: quorate_runtime::log::Rings,
    directory: Directory,
) -> LogAgent {
    let health = directory.storage().damage.log(log.shard() as u8);
    let erasure = directory.compaction().shard(log.shard() as u8).log.clone();
    LogAgent::new(log, rings)
        .with_erasure(erasure)
        .with_health(health)
        .with_space_max(
            directory.storage().disk.log_space_max.clone(),
            directory.storage().disk.log_may_grow.clone(),
        )
        .with_sync_delay(directory.storage().disk.sync_delay.clone())
        .with_flush_delay(directory.flush_delay_nanos().clone())
        .with_group_metrics_up_to(move || directory.latest().last_with_metrics())
}

/// Puts the recovered cores into a shard, and returns their stores.
fn make_shard(
    directory: &Directory,
    origin: Origin,
    replicas: Vec<Recovered>,
    offload: Option<Offload>,
    spread: &Spread,
) -> (Shard<Engine>, Vec<Store>) {
    let (config, groups) = (directory.config(), directory.latest());
    let (route, reads) = group::waits(config.times.write_wait, config.times.answer_within);
    let guards =
        group::Guards { unapplied_bytes_max: config.raft.uncommitted_bytes_max, ..group::Guards::default() };
    let (me, members) = (config.node.id, config.cluster.nodes());
    let mut shard = Shard::new(shard::Options {
        me,
        members,
        lane: origin.lane,
        boot: origin.boot,
        route,
        reads,
        guards,
    });
    shard.set_times(config.times.clone());
    shard.set_offload(offload);
    let tally = NativeTally::new(directory.routes().latest().front_ends.clone());
    shard.count_native_refusal =
        Some(Box::new(move |group, batch, why| tally.count_refused(group, batch, why)));
    shard.suspend(directory.storage().damage.suspended().into_keys());
    shard.set_store_apart(spread.placement.is_store_apart());
    let mut stores = Vec::new();
    for Recovered { group: id, engine, store } in replicas {
        match groups.all.get(&id) {
            Some(group) => {
                shard.add_with(id, engine, group.class.members, group.admitted_memory_max());
                stores.push(store);
            }
            // Another shard's log had a newer catalog. The agent drops the group before it runs.
            None => shard.add(id, engine),
        }
    }
    (shard, stores)
}

/// Builds the state that a member reports to its peers. What they remember of the member is checked against
/// it, to detect a rollback.
fn own_state(
    config: &Resolved,
    superblock: &Superblock,
    history: History,
    log: &LogStatus,
    store: &StoreStatus,
) -> (Continuity, Monitor) {
    let (in_force, stored) = (store.level.clone(), SharedCounter::new(superblock.level));
    let levels = Levels { in_force, wanted: SharedCounter::default(), stored };
    let continuity = Continuity {
        history,
        position: log.position.clone(),
        levels: levels.clone(),
        is_byzantine: config.group.protocol.capabilities().is_byzantine(),
    };
    (continuity, Monitor::new(config.node.id, levels, log.position.clone(), config.group.clock_skew_max))
}

/// Creates the `open` agents. `apart` is set if they are not on the replica's thread. Each then also verifies
/// signatures, and the last one runs the protocol cores' expensive computations.
fn make_open(
    ends: Vec<(Consumer<Incoming>, Producer<Opened>)>,
    peer_counters: &BTreeMap<NodeId, PeerCounters>,
    directory: &Directory,
    apart: Option<&mut Spread>,
) -> (Vec<Open>, Option<Offload>) {
    let open = |(incoming, out)| Open::new(incoming, out, peer_counters.clone());
    let Some(spread) = apart else { return (ends.into_iter().map(open).collect(), None) };
    let mut all =
        Vec::from_iter(ends.into_iter().map(|ends| open(ends).with_verifier(Some(make_verifier(directory)))));
    let (tasks, results) =
        (ring(directory.sizes().disk_requests_max), ring(directory.sizes().disk_requests_max));
    let replica = spread.placement.core_of(Role::Replica);
    let last = spread.placement.threads_of(Role::Open).last().unwrap_or(replica);
    spread.cross(replica, last, tasks.0.arrivals());
    spread.cross(last, replica, results.0.arrivals());
    let computing = all.pop().map(|open| open.computing(tasks.1, results.0));
    all.extend(computing);
    (all, Some(Offload::new(tasks.0, results.1)))
}

/// Checks the signatures of all Byzantine-tolerant groups that this node hosts.
fn make_verifier(directory: &Directory) -> SignatureVerifier {
    let (directory, mut groups, mut seen) = (directory.clone(), directory.latest(), 0);
    let verifier =
        SignatureVerifier::new(directory.membership().clone(), groups.first().status.leader.clone());
    let is_signed = |group: &Group| group.is_member && group.class.protocol.capabilities().is_byzantine();
    verifier.finding_groups(Box::new(move |id| {
        if let Some(newer) = directory.news(&mut seen) {
            groups = newer;
        }
        let group = groups.all.get(&id).filter(|group| is_signed(group))?;
        Some(((group.class.clone(), group.placement.clone()), NodeId(group.status.leader.get() as u8)))
    }))
}

pub(crate) fn make_seal(
    config: &Resolved,
    node: NodeId,
    outgoing: [Consumer<Outgoing>; 2],
    links: Consumer<SealLink>,
    out: Producer<SealedFrame>,
    peer_counters: &BTreeMap<NodeId, PeerCounters>,
) -> Seal {
    let settings =
        SealSettings { node, queue_bytes_max: config.peer.queue_bytes_max, keep_alive: KEEP_ALIVE };
    let renewal = Renewal { after: config.peer.rekey_after, bytes: config.peer.rekey_bytes };
    Seal::new(settings, outgoing, links, out, peer_counters.clone()).renewing(renewal)
}

/// The keys and the incarnation with which a node or a native client performs handshakes.
pub(crate) struct Identified {
    pub secrets: Secrets,
    pub origin: Origin,
    pub entropy: Box<dyn Entropy>,
}

fn subscriptions(
    directory: &Directory,
    shard: u8,
    links: &BTreeMap<NodeId, PeerCounters>,
    doorbells: Doorbells,
) -> Option<Subscriptions> {
    let hub = (shard == 0).then(|| directory.routes().latest().front_ends.hub().clone())?;
    Some(Subscriptions::new(hub, links.clone(), doorbells(Role::Replica)))
}

/// Collects the shared counters that flow back to the replica. `is_volatile` means that the log does not sync
/// its writes.
fn observed(
    is_volatile: bool,
    durable: &SharedCounter,
    log: &LogStatus,
    store: &StoreStatus,
    peers: &BTreeMap<NodeId, PeerCounters>,
    ending: &Ending,
) -> ObservedState {
    ObservedState {
        durable: durable.clone(),
        is_volatile,
        log_space: log.space.clone(),
        applied: store.applied.clone(),
        memory: store.memory.clone(),
        due: store.due.clone(),
        settled: store.settled.clone(),
        peers: peers
            .iter()
            .filter(|(peer, _)| usize::from(peer.0) <= NODES_MAX)
            .map(|(peer, peer_counters)| (*peer, peer_counters.clone()))
            .collect(),
        drain: ending.drain.clone(),
    }
}

/// Creates a node's `rx` agent, whose links follow the membership, and the generator of the node's next keys.
fn make_links(
    directory: &Directory,
    identified: Identified,
    peer_counters: &BTreeMap<NodeId, PeerCounters>,
    rings: RxRings,
    probe: &Arc<DataPlaneProbe>,
) -> (Rx, Maker) {
    let (config, membership, probe) = (directory.config(), directory.membership(), probe.clone());
    let (maker, keys) = Maker::new(config, membership.clone(), Box::new(move |key| probe.hold(&key)));
    let mut seen = 0;
    let current = membership.news(&mut seen).expect("nobody has looked before");
    let following =
        Following { membership: membership.clone(), peer_counters: peer_counters.clone(), keys, seen };
    let (moves, directory) = (directory.unlogged().addresses.clone(), directory.clone());
    let is_byzantine = |class: &Class| class.protocol.capabilities().is_byzantine();
    let has_byzantine_group = move || directory.latest().catalog.active().any(is_byzantine);
    let rx = make_rx(config, identified, peer_counters, rings, &current);
    (rx.following(following).following_moves(moves).distrusting(has_byzantine_group), maker)
}

/// Creates the `rx` agent. A native client does not listen, and connects only to members.
pub(crate) fn make_rx(
    config: &Resolved,
    Identified { secrets, origin, entropy }: Identified,
    peer_counters: &BTreeMap<NodeId, PeerCounters>,
    rings: RxRings,
    current: &CurrentMembership,
) -> Rx {
    let settings = RxSettings {
        listen: (origin.node == config.node.id).then(|| config.peer.listen.clone()),
        reconnect_min: config.peer.reconnect_min,
        reconnect_max: config.peer.reconnect_max,
        handshake_max: HANDSHAKE_MAX,
        silence_max: KEEP_ALIVE * SILENT_KEEP_ALIVES,
    };
    let others: Vec<_> = current.linked().filter(|(id, ..)| peer_counters.contains_key(id)).collect();
    let mut identity = Identity {
        node: origin.node,
        incarnation: origin.boot,
        cluster: config.cluster.id,
        fingerprint: config.fingerprint(),
        secret: secrets.own,
        other: secrets.next,
        other_for: BTreeSet::new(),
        encrypt: config.peer.encrypt,
        peers: others.iter().map(|(id, key, _)| (*id, *key)).collect(),
    };
    if let Some(own) = current.membership.members.iter().find(|member| member.id == origin.node) {
        identity.take_up(own.key);
    }
    let address = |(id, _, address)| (id, PeerAddress { address, peer_counters: peer_counters[&id].clone() });
    let addresses = others.into_iter().map(address).collect();
    let configured = config.cluster.members.iter().map(|member| (member.id, member.peer.clone())).collect();
    Rx::new(settings, identity, addresses, entropy, rings).also_dialling(&configured)
}

//! Creates the agents of the client port. Each *front end* is a pair of them: `take` parses commands, and
//! `reply` sends the results. They start before recovery has finished, and tell clients that the node is
//! loading.
//!
//! The *exchange* carries batches between any front end and any shard.

use super::Ending;
use super::ports::{self, PeerPort};
use super::spread::Spread;
use crate::startup::placement::Placement;
use quorate_core::base::ring::{Consumer, Producer, ring};
use quorate_core::base::{GROUP_ONE, NodeId, Origin, SharedCounter};
use quorate_core::limits::STAGED_COMMAND_BYTES_MAX;
use quorate_core::wire::hop::{Answer, Demand, PeerCounters};
use quorate_front::exchange::{Collect, Collector, Dispatch, Dispatcher, Exchange, ShardDoorbells};
use quorate_front::replies::plan::Settled;
use quorate_front::shared::caller::Caller;
use quorate_front::shared::routes::GroupView;
use quorate_front::{Facts, Member, Passwordless, Reply, Take, TakePorts, View};
use quorate_replica::agent::NodeAgent;
use quorate_replica::groups::Directory;
use quorate_replica::groups::status::{ReplicaStatus, StoreStatus};
use quorate_replica::identity::members;
use quorate_resp::parse::Limits;
use quorate_runtime::config::cores::Role;
use quorate_runtime::config::{ClientCerts, Resolved, is_local};
use quorate_runtime::io::driver::Doorbell;
use quorate_runtime::io::port::SharedPort;
use std::collections::BTreeMap;
use std::sync::Arc;

/// A shard that is not recovered yet: the agents of its client port, and the other ends of their rings.
pub struct Begun {
    /// The agents `take` and `reply`, which need no stored state. The caller may take them out and start them
    /// early.
    pub clients: Option<[Box<dyn NodeAgent>; 2]>,
    /// The same agents for each further front end of the shard.
    pub(crate) more_clients: Vec<[Box<dyn NodeAgent>; 2]>,
    /// All shards of a node share `drain` and `clients`.
    pub ending: Ending,
    pub(super) directory: Directory,
    pub(super) caller: Caller,
    pub(super) shard: u8,
    pub(super) shard_ends: ShardEnds,
    pub(super) spread: Spread,
    pub(super) peer_port: Option<PeerPort>,
    /// The facts about the node that clients can query.
    pub(super) view: View,
    pub(super) peer_counters: BTreeMap<NodeId, PeerCounters>,
    /// On shard 0 these are the counters of group 1. On the other shards they hold only values that concern
    /// the whole shard.
    pub(super) status: ReplicaStatus,
    pub(super) store_status: StoreStatus,
}

/// The ends of the client port's rings that the replica and the store hold.
pub(super) struct ShardEnds {
    pub requests: Consumer<Demand>,
    pub answers: Producer<Answer>,
    /// The answers of the replica agent, to requests that it fails. `answers` has those of the store.
    pub refusals: Producer<Answer>,
}

/// The ends of the rings that the agents of the client port hold.
pub struct ClientEnds {
    pub requests: Producer<Demand>,
    pub answers: Consumer<Answer>,
    pub refusals: Consumer<Answer>,
}

impl Begun {
    /// Drops the client port, for a caller that submits batches itself.
    pub fn replace_clients(&mut self) -> ClientEnds {
        let ends;
        (self.clients, (self.shard_ends, ends)) = (None, client_rings(self.directory.sizes().ring_values));
        ends
    }
}

/// Creates the front ends of every shard. `directory` must have been made for `placement`, and `doorbell`
/// wakes a thread of a shard.
///
/// With one front end per shard, that front end talks to the replica and the store directly. With more, two
/// helper agents on the threads of the replica and the store do so for all of them.
pub fn begin(
    directory: &Directory,
    origin: Origin,
    placement: &Placement,
    doorbell: &dyn Fn(u8, usize) -> Arc<dyn Doorbell>,
) -> Vec<Begun> {
    let (config, capacity, routes) = (directory.config(), directory.sizes().ring_values, directory.routes());
    let (first, of_node, shards) =
        (directory.latest().first().clone(), Ending::default(), 0..config.cluster.shards);
    let view = client_view(directory, origin, &of_node);
    // Front end `f` belongs to shard `f % shards`.
    let of_thread = |thread| shards.clone().map(move |shard| doorbell(shard, thread));
    let doorbells = Vec::from_iter(placement.threads_of(Role::Take).flat_map(of_thread));
    let apart = Vec::from_iter(shards.clone().map(|shard| ShardDoorbells {
        submitter: doorbell(shard, placement.core_of(Role::Replica)),
        matcher: doorbell(shard, placement.core_of(Role::Store)),
    }));
    let apart = (apart.len() < doorbells.len()).then_some(&apart[..]);
    let exchange = Exchange::new(capacity, &routes, &doorbells, apart).with_stores(&routes, &doorbells);
    let (mut apart, caller) = (exchange.shards.into_iter(), exchange.caller);
    let front_ends = exchange.front_ends.into_iter().zip(ports::for_clients(&doorbells)).zip(0..);
    let mut front_ends =
        Vec::from_iter(front_ends.map(|((halves, port), number)| FrontEnd { number, halves, port }));
    let begin = |(shard, peer_port): (u8, _)| {
        let (status, store_status) =
            if shard == 0 { (first.status.clone(), first.store.clone()) } else { Default::default() };
        let mut spread = Spread { placement: placement.clone(), helpers: Vec::new(), crossings: Vec::new() };
        let (shard_ends, ends) = client_rings(capacity);
        let mut ends = Some(ends);
        if let Some(((submitter, matcher), ends)) =
            apart.next().and_then(|halves| Some((halves, ends.take()?)))
        {
            spread.connect(Role::Replica, Role::Store, ends.refusals.arrivals());
            spread.add(Role::Replica, true, Dispatch { submitter, requests: ends.requests });
            spread.add(Role::Store, false, Collect { matcher, answers: [ends.answers, ends.refusals] });
        } else {
            spread.connect(Role::Take, Role::Replica, shard_ends.requests.arrivals());
            spread.connect(Role::Store, Role::Reply, shard_ends.answers.arrivals());
            spread.connect(Role::Replica, Role::Reply, shard_ends.refusals.arrivals());
        }
        let own = front_ends.extract_if(.., |front_end| front_end.number % config.cluster.shards == shard);
        let mut more_clients = Vec::from_iter(
            own.map(|it| it.agents(directory, &view, ends.take().unwrap_or_else(|| client_rings(1).1))),
        );
        Begun {
            clients: Some(more_clients.remove(0)),
            more_clients,
            ending: Ending { replica: status.drained.clone(), ..of_node.clone() },
            directory: directory.clone(),
            caller: caller.clone(),
            shard,
            shard_ends,
            spread,
            peer_port,
            view: view.clone(),
            peer_counters: members::possible_peers(config).map(|id| (id, PeerCounters::default())).collect(),
            status,
            store_status,
        }
    };
    shards.clone().zip(ports::for_peers(shards.len())).map(begin).collect()
}

fn client_rings(capacity: usize) -> (ShardEnds, ClientEnds) {
    let (requests, answers, refusals) = (ring(capacity), ring(capacity), ring(capacity));
    let shard_ends = ShardEnds { requests: requests.1, answers: answers.0, refusals: refusals.0 };
    (shard_ends, ClientEnds { requests: requests.0, answers: answers.1, refusals: refusals.1 })
}

/// The resources that belong to one front end.
struct FrontEnd {
    number: u8,
    /// This front end's sending and receiving side of the exchange.
    halves: (Dispatcher, Collector),
    port: Option<SharedPort>,
}

impl FrontEnd {
    /// Creates `take` and `reply`. `ends` connect to the replica and the store if the shard's side of the
    /// exchange runs inside this front end, and are unconnected otherwise.
    fn agents(self, directory: &Directory, view: &View, ends: ClientEnds) -> [Box<dyn NodeAgent>; 2] {
        let ((plans, planned), settled) = (ring(directory.sizes().ring_values), Settled::default());
        let ports = TakePorts { plans, requests: ends.requests, settled: settled.clone() };
        let take = Take::new(client_options(directory.config()), view.clone(), ports)
            .routing(directory.routes(), self.number)
            .dispatching(self.halves.0)
            .with_users(quorate_front::UserSource::Replica);
        let reply = Reply::new(planned, ends.answers, ends.refusals, settled, None).collecting(self.halves.1);
        [Box::new(self.port.into_iter().fold(take, Take::sharing)), Box::new(reply)]
    }
}

/// Who may log in without a password at a port on `listen`.
pub fn passwordless(config: &Resolved, listen: &str) -> Passwordless {
    match config.tls.as_ref().map(|tls| tls.client_certs) {
        _ if config.client.insecure || is_local(listen) => Passwordless::Anyone,
        Some(ClientCerts::Required) => Passwordless::CertifiedAsDefault,
        _ => Passwordless::Loopback,
    }
}

/// The front end's options and limits.
pub fn client_options(config: &Resolved) -> quorate_front::Options {
    let client = &config.client;
    let command_bytes_max = client.bulk_bytes_max + STAGED_COMMAND_BYTES_MAX;
    quorate_front::Options {
        password: client.password.as_ref().map(|password| password.0.clone()),
        passwordless: passwordless(config, &client.listen),
        limits: Limits {
            args_max: client.arguments_max,
            bulk_bytes_max: client.bulk_bytes_max,
            command_bytes_max,
        },
        partial_bytes_max: 2 * command_bytes_max,
        connections_max: client.connections_max,
        pipeline_max: client.pipeline_max as u64,
        pending_bytes_max: client.pending_bytes_max as u64,
        batch_bytes_max: client.batch_bytes_max,
        unsent_bytes_max: client.output_bytes_max as u64,
        subscriber_bytes_max: client.subscriber_bytes_max as u64,
        notify_keyspace_events: client.notify_keyspace_events.clone(),
        backlog_bytes_max: client.input_bytes_max,
        backlog_bytes_total_max: client.input_bytes_total_max,
        reads_in_log: config.group.verify && config.group.protocol.capabilities().is_byzantine(),
        cluster_port: client.cluster_port,
        single_master: client.single_master,
        sentinel_names: client.sentinel_names.clone(),
        ..quorate_front::Options::at(&client.listen)
    }
}

/// The information about this node and group 1 that clients can query.
fn client_view(directory: &Directory, origin: Origin, ending: &Ending) -> View {
    let (config, first) = (directory.config(), directory.latest().first().clone());
    let GroupView { leader, replicas, extent, memory_max, level, keys, expiring, loaded, .. } =
        GroupView::clone(&directory.routes().latest().groups[&GROUP_ONE]);
    View {
        node: config.node.id,
        cluster: u128::from_be_bytes(config.cluster.id.0),
        incarnation: origin.boot,
        members: config.cluster.members.iter().map(|member| Member::at(member.id, &member.client)).collect(),
        membership: Some((directory.membership().clone(), 0)),
        memory_max,
        process: std::process::id(),
        facts: Facts {
            leader,
            term: first.status.term.clone(),
            replicas,
            committed: first.status.commit.clone(),
            applied: first.store.applied.clone(),
            extent,
            level,
            keys,
            expiring,
            followers: first.status.members.clone(),
            loaded,
            drain: ending.drain.clone(),
            connections: SharedCounter::default(),
            unlinked: SharedCounter::new(u64::MAX),
            drained: ending.clients.clone(),
        },
    }
}

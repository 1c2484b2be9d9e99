//! The agents of the client port. They start before the node has read its state back, and tell clients that it is loading.

use super::Ending;
use super::ports::{self, PeerPort};
use crate::agent::NodeAgent;
use crate::groups::Directory;
use crate::groups::status::{StoreStatus, Told};
use crate::identity::members;
use crate::sizes::Sizes;
use quorate_core::base::ring::{Consumer, Producer, ring};
use quorate_core::base::{GROUP_ONE, NodeId, Number, Origin};
use quorate_core::limits::STAGED_COMMAND_BYTES_MAX;
use quorate_core::protocol::bft::EpochCertificate;
use quorate_core::wire::hop::{Answer, Demand, PeerNumbers};
use quorate_front::replies::plan::Settled;
use quorate_front::shared::caller::Caller;
use quorate_front::shared::routes::GroupView;
use quorate_front::{Facts, Member, Reply, Take, TakePorts, View, exchange};
use quorate_resp::parse::Limits;
use quorate_runtime::config::Resolved;
use quorate_runtime::io::driver::{Doorbell, NoDoorbell};
use std::collections::BTreeMap;
use std::sync::Arc;

/// A shard whose state is not read yet: the agents of its client port, and the far ends of their rings.
pub struct Begun {
    /// `take` and `reply`, which need nothing that is stored. The caller may take them out and run them ahead of the others.
    pub clients: Option<[Box<dyn NodeAgent>; 2]>,
    /// The numbers of an orderly end. All shards of a node share `drain` and `clients`.
    pub ending: Ending,
    pub(super) directory: Directory,
    pub(super) caller: Caller,
    pub(super) shard: u8,
    pub(super) front: FrontEnds,
    pub(super) peer_port: Option<PeerPort>,
    pub(super) view: View,
    pub(super) numbers: BTreeMap<NodeId, PeerNumbers>,
    /// On shard 0 these are the numbers of group 1. On the others they hold only what concerns the shard as a whole.
    pub(super) told: Told,
    pub(super) store_told: StoreStatus,
}

pub(super) struct FrontEnds {
    pub demands: Consumer<Demand>,
    pub answers: Producer<Answer>,
    pub refusals: Producer<Answer>,
}

/// The ends of the rings that the agents of the client port hold.
pub(crate) struct ClientEnds {
    pub demands: Producer<Demand>,
    pub answers: Consumer<Answer>,
    pub refusals: Consumer<Answer>,
}

impl Begun {
    /// Drops the client port, for a caller that submits batches itself.
    pub(crate) fn replace_clients(&mut self) -> ClientEnds {
        let capacity = self.directory.sizes().ring_values;
        let (demands, answers, refusals) = (ring(capacity), ring(capacity), ring(capacity));
        self.clients = None;
        self.front = FrontEnds { demands: demands.1, answers: answers.0, refusals: refusals.0 };
        ClientEnds { demands: demands.0, answers: answers.1, refusals: refusals.1 }
    }
}

/// Begins a node with one shard. A call through its `Caller` does not wake the shard.
pub fn begin(config: &Resolved, sizes: &Sizes, origin: Origin, charter: &EpochCertificate) -> Begun {
    assert_eq!(config.cluster.shards, 1, "a node with several shards uses `begin_shards`");
    begin_shards(&Directory::new(config, sizes, charter), origin, &[Arc::new(NoDoorbell)]).remove(0)
}

/// Begins every shard of a node. `doorbells` has one for each shard, which wakes the thread of its `take` and `reply`.
pub fn begin_shards(directory: &Directory, origin: Origin, doorbells: &[Arc<dyn Doorbell>]) -> Vec<Begun> {
    let (config, capacity) = (directory.config(), directory.sizes().ring_values);
    let (first, of_node) = (directory.latest().first().clone(), Ending::default());
    let view = client_view(directory, origin, &of_node);
    let (halves, caller) = exchange::connect(capacity, &directory.routes(), doorbells);
    let mut shared = ports::share(doorbells);
    let begin = |((dispatcher, collector), shard): (_, u8)| {
        let (client_port, peer_port) = shared[usize::from(shard)].take().unzip();
        let (told, store_told) =
            if shard == 0 { (first.told.clone(), first.store.clone()) } else { Default::default() };
        let (plans, planned) = ring(capacity);
        let (demand, demands) = ring(capacity);
        let (answers, answered) = ring(capacity);
        let (refusals, refused) = ring(capacity);
        let settled = Settled::default();
        let ports = TakePorts { plans, demands: demand, settled: settled.clone() };
        let take = Take::new(client_options(config), view.clone(), ports);
        let take = take
            .routing(directory.routes(), shard)
            .dispatching(dispatcher)
            .with_users(quorate_front::UserSource::Replica);
        let take = client_port.into_iter().fold(take, Take::sharing);
        let reply = Reply::new(planned, answered, refused, settled, None).collecting(collector);
        Begun {
            clients: Some([Box::new(take), Box::new(reply)]),
            ending: Ending { replica: told.drained.clone(), ..of_node.clone() },
            directory: directory.clone(),
            caller: caller.clone(),
            shard,
            front: FrontEnds { demands, answers, refusals },
            peer_port,
            view: view.clone(),
            numbers: members::possible_peers(config).map(|id| (id, PeerNumbers::default())).collect(),
            told,
            store_told,
        }
    };
    halves.into_iter().zip(0..).map(begin).collect()
}

/// What the client port may use.
pub(crate) fn client_options(config: &Resolved) -> quorate_front::Options {
    let client = &config.client;
    let command_bytes_max = client.bulk_bytes_max + STAGED_COMMAND_BYTES_MAX;
    quorate_front::Options {
        password: client.password.as_ref().map(|password| password.0.clone()),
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
        ..quorate_front::Options::at(&client.listen)
    }
}

/// What clients are told of this node and of group 1.
fn client_view(directory: &Directory, origin: Origin, ending: &Ending) -> View {
    let (config, first) = (directory.config(), directory.latest().first().clone());
    let GroupView { leader, replicas, extent, memory_max, level, keys, expiring, loaded, .. } =
        GroupView::clone(&directory.routes().latest().groups[&GROUP_ONE]);
    View {
        node: config.node.id,
        cluster: u128::from_be_bytes(config.cluster.id.0),
        generation: origin.boot,
        members: config.cluster.members.iter().map(|member| Member::at(member.id, &member.client)).collect(),
        roster: Some((directory.roster().clone(), 0)),
        memory_max,
        process: std::process::id(),
        facts: Facts {
            leader,
            term: first.told.term.clone(),
            replicas,
            committed: first.told.commit.clone(),
            applied: first.store.applied.clone(),
            extent,
            level,
            keys,
            expiring,
            followers: first.told.members.clone(),
            loaded,
            drain: ending.drain.clone(),
            connections: Number::default(),
            unlinked: Number::new(u64::MAX),
            drained: ending.clients.clone(),
        },
    }
}

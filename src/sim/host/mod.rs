//! A node for simulator level 1, with one group: the real shard with a real protocol core, and a `Replica`
//! that models its disk and store.

pub(crate) mod acceptor_history;
pub(crate) mod disk;
pub(crate) mod ranges;
pub(crate) mod replica;

use super::options::ProtocolName;
use disk::Snapshot;
use quorate_consensus::bft::Quorum;
use quorate_consensus::pbft::{self};
use quorate_consensus::raft::{Options, Raft};
use quorate_consensus::{Engine, FaultModel, registry};
use quorate_core::base::{Digest, GROUP_ONE, Instant, NodeId, NodeSet, Slot};
use quorate_core::crypto::sign::{OPERATOR, modelled_key};
use quorate_core::crypto::threshold::Dealing;
use quorate_core::crypto::{ClusterId, Keyring, PublicKey, VerifyingKey};
use quorate_core::wire::Batch;
use quorate_core::wire::members::{Member, Membership, ReconfigRequest};
use quorate_core::wire::pbft::signed_batch;
use quorate_replica::replica::{Shard, group, reads, route, shard};
use quorate_runtime::config::NativeClient;
use replica::Replica;
use std::ops::{Deref, DerefMut};
use std::time::Duration;

/// What all nodes of a simulated cluster have in common.
#[derive(Clone, Debug)]
pub struct Common {
    /// Nodes have the ids 1 to `nodes`.
    pub nodes: usize,
    /// The consensus protocol of the group.
    pub protocol: ProtocolName,
    /// The limits of a crash-tolerant core.
    pub raft: Options,
    /// The limits of a Byzantine-tolerant core.
    pub pbft: pbft::Options,
    /// The shard's options for routing batches.
    pub route: route::Options,
    /// The shard's options for reads.
    pub reads: reads::Options,
    /// The limits that a group's leader enforces.
    pub guards: group::Guards,
}

impl Common {
    /// With the default options.
    pub(crate) fn new(nodes: usize, protocol: ProtocolName) -> Common {
        let (raft, pbft, route, reads, guards) = Default::default();
        Common { nodes, protocol, raft, pbft, route, reads, guards }
    }

    /// How many messages a peer sends before it waits for an answer.
    pub(crate) fn window(&self) -> usize {
        match self.protocol.capabilities().fault_model {
            FaultModel::Crash => self.raft.window_appends_max,
            FaultModel::Byzantine => self.pbft.window as usize,
        }
    }

    /// How many slots a Paxos proposer may have open. It is small, so that changes of members end within a run.
    pub(crate) fn alpha(&self) -> u64 {
        self.raft.uncommitted_entries_max.min(32)
    }

    /// The quorum sizes of the initial members, if the group is Byzantine-tolerant.
    pub(crate) fn quorum(&self) -> Quorum {
        let faulty = self.pbft.faulty_max.unwrap_or(Quorum::most(self.nodes).f());
        Quorum::new(self.nodes, faulty).expect("the group tolerates so many faults")
    }

    /// The settings from which the registry builds a core. `leader_offset` is the index of the member that
    /// should lead.
    pub(crate) fn settings(&self, leader_offset: Option<usize>) -> registry::Settings {
        let pbft = &self.pbft;
        let sizes = pbft::Sizes {
            window: pbft.window,
            checkpoint_every: pbft.checkpoint_every,
            snapshot_every: pbft.snapshot_every,
            snapshot_bytes: pbft.snapshot_bytes,
            proposals_max: pbft.proposals_max,
            message_bytes_max: pbft.message_bytes_max,
            origin_batches_max: pbft.origin_batches_max,
            cache_entries_max: pbft.cache_entries_max,
        };
        let is_byzantine = self.protocol.capabilities().is_byzantine();
        registry::Settings {
            quorum: self.quorum(),
            is_durable: true,
            memory_mib_max: pbft.memory_mib_max,
            clock_skew_max: Duration::from_millis(pbft.clock_skew_max_ms),
            snapshot_chunk_bytes: if is_byzantine { pbft.chunk_bytes_max } else { self.raft.chunk_bytes_max },
            verify: false,
            fast_reads: false,
            client_macs: pbft.client_macs,
            regions: Vec::new(),
            paxos_alpha: Some(self.alpha()),
            leader_offset,
            raft: self.raft.clone(),
            pbft: pbft::Settings {
                sign_pre_prepares: pbft.sign_pre_prepares,
                collect_from: pbft.collect_from,
                fast_path: pbft.fast_path,
                request_timeout: pbft.request_timeout,
                new_view_bytes_max: pbft.new_view_bytes_max,
                post_quantum: false,
                sizes: Some(sizes),
            },
        }
    }

    /// Returns the membership of epoch 0 for a group with these members.
    pub(crate) fn genesis(&self, nodes: NodeSet) -> Membership {
        self.dealt(self.undealt_genesis(nodes))
    }

    /// Adds threshold keys, if the protocol needs them.
    pub(crate) fn dealt(&self, membership: Membership) -> Membership {
        // The options are drawn from the seed, so the common coins differ between runs.
        let seed = || Digest::of(format!("{} {:?}", membership.epoch, self.pbft).as_bytes()).0;
        let dealing =
            self.protocol.capabilities().dealt_keys.then(|| Dealing::modelled(&membership, &seed()));
        Membership { dealing, ..membership }
    }

    /// Like `genesis`, without the cost of generating threshold keys.
    pub(crate) fn undealt_genesis(&self, nodes: NodeSet) -> Membership {
        if !self.protocol.capabilities().is_byzantine() {
            return Membership { members: nodes.iter().map(Member::bare).collect(), ..Membership::default() };
        }
        Membership {
            faulty: self.quorum().f() as u8,
            operator: modelled_key(OPERATOR, 0),
            members: nodes.iter().map(|id| member(id, 0)).collect(),
            clients: vec![client(0)],
            ..Membership::default()
        }
    }
}

/// One simulated node: a real shard that hosts group 1. It dereferences to that group's disk and store.
pub(crate) struct Host {
    /// The same shard type that a real node runs.
    pub shard: Shard<Engine>,
    replica: Replica,
}

impl Deref for Host {
    type Target = Replica;
    fn deref(&self) -> &Replica {
        &self.replica
    }
}
impl DerefMut for Host {
    fn deref_mut(&mut self) -> &mut Replica {
        &mut self.replica
    }
}
impl AsRef<Replica> for Host {
    fn as_ref(&self) -> &Replica {
        &self.replica
    }
}

/// A result of applying decided entries.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Effect {
    /// An entry has been applied.
    Applied(Slot),
    /// A batch of this node's clients took effect.
    Written {
        /// The batch's sequence number.
        sequence: u64,
        /// The slot at which it was applied.
        slot: Slot,
    },
    /// The core requested the digest of the state.
    Digested {
        /// The last slot applied to the digested state.
        slot: Slot,
        /// The digest of the state.
        digest: Digest,
        /// The snapshot to save, if the core asked for one.
        keep: Option<Snapshot>,
    },
    /// Reads of this node's clients are answered from the current state.
    Read {
        /// The id of the read request.
        id: u64,
    },
}

impl Host {
    /// Creates and starts a node with an empty disk.
    pub fn new(index: usize, common: &Common, now: Instant, seed: u64) -> Host {
        let replica = Replica::new(index, GROUP_ONE, 0, members(common.nodes));
        let mut host = Host { shard: empty_shard(index, 0, 0, common), replica };
        host.start(common, now, seed);
        host
    }

    /// Starts a new incarnation from the contents of the disk.
    pub fn start(&mut self, common: &Common, now: Instant, seed: u64) {
        self.incarnation += 1;
        self.shard = empty_shard(self.index, 0, self.incarnation, common);
        self.shard.add(GROUP_ONE, self.replica.recover(common, now, seed));
    }

    /// Returns the node's id, which is its index plus one.
    pub fn id(&self) -> NodeId {
        self.replica.id()
    }
    /// The protocol core.
    pub fn engine(&self) -> &Engine {
        &self.shard.replica(GROUP_ONE).expect("the group is hosted").engine
    }
    /// Returns the core as Raft. Panics for other protocols.
    pub fn raft(&self) -> &Raft {
        match self.engine() {
            Engine::Raft(raft) => raft,
            _ => panic!("the caller knows that it is Raft"),
        }
    }
}

/// The id of the native client, in simulated groups that have one.
pub const CLIENT: NodeId = NodeId(64);

/// The signing keys of a simulated node.
pub fn keys(node: NodeId, nodes: usize) -> Keyring {
    Keyring::modelled(node, members(nodes)).with_modelled(OPERATOR).with_modelled(CLIENT)
}

/// Builds a reconfiguration batch for `membership`, signed with the operator's first key. A higher `number`
/// marks a later request.
pub fn reconfig(options: &pbft::Options, membership: Membership, number: u64) -> Batch {
    let (cluster, window, checkpoint_every) =
        (ClusterId::default(), options.window, options.checkpoint_every);
    let batch = ReconfigRequest { cluster, window, checkpoint_every, membership }.batch(number);
    signed_by(modelled_key(OPERATOR, 0), batch)
}

/// Signs a batch with `key`, which belongs to the batch's origin.
pub fn signed_by(key: VerifyingKey, batch: Batch) -> Batch {
    let me = batch.origin.node;
    let keys = keys(me, 0).renewed(me, [(me, key)]);
    Batch { signature: keys.sign(&signed_batch(GROUP_ONE, &batch)), ..batch }
}

/// Returns a simulated member with the given generation of its key.
pub fn member(id: NodeId, generation: u8) -> Member {
    Member::modelled(id, modelled_key(id, generation))
}

/// Returns the native client with the given generation of its key.
pub fn client(generation: u8) -> NativeClient {
    NativeClient { id: CLIENT, key: PublicKey([CLIENT.0; 32]), signing_key: modelled_key(CLIENT, generation) }
}

/// Returns the setup of a simulated PBFT replica.
pub(crate) fn pbft_setup(me: NodeId, boot: u64, common: &Common) -> pbft::Setup {
    let members = members(common.nodes);
    pbft::Setup {
        cluster: ClusterId::default(),
        group: GROUP_ONE,
        me,
        members,
        start_epoch: pbft::StartEpoch::default(),
        state: Default::default(),
        boot,
        options: common.pbft.clone(),
        keys: keys(me, common.nodes),
    }
}

/// Ids 1 to `nodes`.
pub(crate) fn members(nodes: usize) -> NodeSet {
    (1..=nodes as u8).map(NodeId).collect()
}

/// The initial membership of a Raft group of `nodes` voters.
pub(crate) fn bare_membership(nodes: usize) -> Membership {
    Membership { members: members(nodes).iter().map(Member::bare).collect(), ..Membership::default() }
}

/// A shard that hosts no group yet. `lane` is the id of its front end, and `boot` the node's incarnation.
pub(crate) fn empty_shard(index: usize, lane: u8, boot: u64, common: &Common) -> Shard<Engine> {
    Shard::new(shard::Options {
        me: NodeId(index as u8 + 1),
        members: members(common.nodes),
        lane,
        boot,
        route: common.route,
        reads: common.reads,
        guards: common.guards,
    })
}

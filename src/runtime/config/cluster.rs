//! The settings that are equal on every node of a cluster, such as its members and initial classes.

use quorate_catalog::Definition;
use quorate_catalog::initial::InitialPolicies;
use quorate_catalog::regions::Regions;
use quorate_core::base::{NodeId, NodeSet};
use quorate_core::crypto::threshold::Dealing;
use quorate_core::crypto::{ClusterId, PublicKey, VerifyingKey};
pub use quorate_core::wire::members::NativeClient;

/// Changes when a node of the old format could not read what a node of the new one writes or sends.
pub const FORMAT_VERSION: u32 = 1;

/// The maximum number of shards on a node.
pub const SHARDS_MAX: usize = quorate_core::limits::CORES_MAX;

/// A node as every other node knows it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Member {
    /// Its id, from 1 to `limits::NODES_MAX`.
    pub id: NodeId,
    /// Where other nodes reach it: `host:port`, or the path of a Unix socket.
    pub peer: String,
    /// Where clients reach it. `CLUSTER SLOTS` and redirections report this address.
    pub client: String,
    /// Where its admin endpoint listens, if that is published to other nodes.
    pub admin: Option<String>,
    /// The node's static public key, for the handshake.
    pub key: PublicKey,
    /// The node's public signing key, which Byzantine-tolerant groups need.
    pub signing_key: Option<VerifyingKey>,
}

/// A cluster's identity, members and initial layout.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Cluster {
    /// The cluster's id.
    pub id: ClusterId,
    /// The initial members, in ascending order of id. There is at least one, and no duplicates.
    pub members: Vec<Member>,
    /// The native clients, in ascending order of id and without duplicates.
    pub clients: Vec<NativeClient>,
    /// This node itself, if it joined later.
    pub joined: Option<Member>,
    /// The generation of this node's id (`MemberId`), which tells it apart from earlier nodes that had the
    /// same number (position) as `joined`. 0 for an initial member.
    pub joined_generation: u32,
    /// The region of `joined`.
    pub joined_region: Option<String>,
    /// The regions of the initial members.
    pub regions: Regions,
    /// The operator's public key, which authorises changes of members and keys. Without one, they cannot
    /// change.
    pub operator: Option<VerifyingKey>,
    /// `cluster.zero_trust`: the key that verifies admin tokens, if the cluster began with zero trust.
    pub token_key: Option<VerifyingKey>,
    /// The policies with which the cluster began: those in `cluster.policies`, and the confinement of classes
    /// to the nodes that `groups` names.
    pub policies: InitialPolicies,
    /// Whether key exchanges and signatures combine classical and post-quantum algorithms.
    pub post_quantum: bool,
    /// The feature level at which the cluster began.
    pub initial_level: u64,
    /// `cluster.shards`: the number of shards with which the cluster began.
    pub initial_shards: u8,
    /// The number of shards that this node runs. It is at least `initial_shards`.
    pub shards: u8,
    /// The number of groups of the default class.
    pub partitions: u32,
    /// The other classes with which the cluster began.
    pub groups: Vec<Definition>,
    /// The threshold keys of the initial members of all classes that need them.
    pub dealings: Vec<Dealing>,
}

impl Cluster {
    /// The node at a position: this node if it joined later and has that position, or else the initial
    /// member.
    pub(crate) fn member(&self, id: NodeId) -> Option<&Member> {
        self.joined.iter().chain(&self.members).find(|m| m.id == id)
    }
    /// The ids of all initial members.
    pub fn nodes(&self) -> NodeSet {
        self.members.iter().map(|m| m.id).collect()
    }
}

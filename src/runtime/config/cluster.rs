//! What is equal on every node of a cluster.

use quorate_catalog::Definition;
use quorate_catalog::initial::InitialPolicies;
use quorate_catalog::regions::Regions;
use quorate_core::base::{NodeId, NodeSet};
use quorate_core::crypto::threshold::Dealing;
use quorate_core::crypto::{ClusterId, PublicKey, VerifyingKey};
pub use quorate_core::wire::members::NativeClient;

/// Changes when a node of the old format could not read what a node of the new one writes or sends.
pub const FORMAT_VERSION: u32 = 1;

/// The number of shards on a node.
pub const SHARDS_MAX: usize = quorate_core::limits::CORES_MAX;

/// A node as every other node knows it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Member {
    /// Its name, 1 to `limits::NODES_MAX`.
    pub id: NodeId,
    /// Where other nodes reach it: `host:port`, or the path of a Unix socket.
    pub peer: String,
    /// Where clients reach it: what `CLUSTER SLOTS` and a redirection say.
    pub client: String,
    /// Where its service plane listens, if anybody else is to know.
    pub admin: Option<String>,
    /// The node's static public key, for the handshake.
    pub key: PublicKey,
    /// The public half of the key that it signs with, which a Byzantine group needs.
    pub signing_key: Option<VerifyingKey>,
}

/// The cluster: who is in it, under which name.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Cluster {
    /// The cluster's name.
    pub id: ClusterId,
    /// Those with which the group began. Rising by id, without duplicates, at least one.
    pub members: Vec<Member>,
    /// Rising by id, without duplicates.
    pub clients: Vec<NativeClient>,
    /// This node itself, where it came later.
    pub joined: Option<Member>,
    /// The generation of this node's id (`MemberId`), of which `joined` holds the position. 0 for an initial member.
    pub joined_generation: u32,
    /// The region of `joined`.
    pub joined_region: Option<String>,
    /// The regions of the initial members.
    pub regions: Regions,
    /// The public half of the key that changes members and keys; without one they stay as they are.
    pub operator: Option<VerifyingKey>,
    /// `cluster.zero_trust`: the key that verifies admin tokens, if the cluster began with zero trust.
    pub token_key: Option<VerifyingKey>,
    /// `cluster.policies`, and the named nodes that `groups` implies.
    pub policies: InitialPolicies,
    /// Whether key exchanges and signatures are hybrid.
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
    /// The node at a position: this node if it came later and has that position, or else the initial member.
    pub(crate) fn member(&self, id: NodeId) -> Option<&Member> {
        self.joined.iter().chain(&self.members).find(|m| m.id == id)
    }
    /// The ids of all first members.
    pub fn nodes(&self) -> NodeSet {
        self.members.iter().map(|m| m.id).collect()
    }
}

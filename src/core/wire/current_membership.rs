//! The current membership, shared with the agents (pipeline stages) of a node that need it. Only the replica
//! writes it: when an epoch begins, or while a reconfiguration is pending.
//!
//! Under joint consensus it lists:
//!
//! - the newest committed membership of group 1 that the node trusts;
//! - *guests*, which may connect although they are not members: the members of an uncommitted configuration,
//!   nodes that were removed in the last 3 s, and a node that waits to be added.
//!
//! Once the catalog needs signatures, a node trusts only memberships that the operator has signed, whether
//! they come from its log or from a peer.

use super::bft::{EpochCertificate, Vote};
use super::members::{Member, Membership};
use crate::base::{Latest, NodeId, Slot};
use crate::crypto::PublicKey;

/// The current membership, shared by the agents of a node.
pub type SharedMembership = Latest<CurrentMembership>;

/// A group's membership and any pending change of it, as one replica sees them.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct CurrentMembership {
    /// The members. In epoch 0 they are those that the configuration file lists.
    pub membership: Membership,
    /// The slot and state digest after which the epoch began, as far as this replica knows them.
    pub base: Vote,
    /// The epoch certificates that this replica holds, in ascending order. They prove the current membership
    /// to anyone who knows the initial members.
    pub certificates: Vec<EpochCertificate>,
    /// The last slot of the current members, if a reconfiguration is pending.
    pub boundary: Option<Slot>,
    /// The group's window of slots in flight. A reconfiguration request must state it.
    pub window: u64,
    /// The group's checkpoint interval. A reconfiguration request must state it.
    pub checkpoint_every: u64,
    /// Nodes that may have peer connections but are not members: those of an uncommitted configuration, those
    /// that were just removed, and this node while it waits to be added.
    pub guests: Vec<Member>,
}

/// A committed membership of group 1, as peers send it and as a node stores it. Decoding ignores any bytes
/// after the membership.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Notice(pub Membership);

impl Notice {
    /// The bytes of a notice of `membership`.
    pub fn encode(membership: &Membership) -> Vec<u8> {
        let mut bytes = Vec::new();
        membership.encode(&mut bytes);
        bytes
    }
    /// `None` unless the bytes begin with a valid membership.
    pub fn decode(mut bytes: &[u8]) -> Option<Notice> {
        Membership::take(&mut bytes).map(Notice)
    }
}

impl CurrentMembership {
    /// Creates a value without a pending reconfiguration, epoch certificates or guests.
    pub fn new(membership: Membership, base: Vote, window: u64, checkpoint_every: u64) -> CurrentMembership {
        let (certificates, guests) = Default::default();
        CurrentMembership { membership, base, certificates, boundary: None, window, checkpoint_every, guests }
    }
    /// Returns the id, key and address of everyone with whom this node may have a peer connection. Native
    /// clients have an empty address, because they open the connection themselves.
    pub fn linked(&self) -> impl Iterator<Item = (NodeId, PublicKey, String)> {
        let members =
            self.membership.members.iter().chain(&self.guests).map(|m| (m.id, m.key, m.peer.clone()));
        members.chain(self.membership.clients.iter().map(|client| (client.id, client.key, String::new())))
    }
    /// Whether `node` is a member or a guest.
    pub fn is_linked(&self, node: NodeId) -> bool {
        self.contains(node) || self.guests.iter().any(|guest| guest.id == node)
    }
    /// Whether `node` is a member.
    pub(crate) fn contains(&self, node: NodeId) -> bool {
        self.membership.nodes().contains(node)
    }
}

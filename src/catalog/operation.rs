//! [`Operation`]: the catalog's record of a running change of the cluster's nodes, such as an addition, removal or key rotation.
//!
//! The remaining steps follow from this record and the cluster's state, so any node or operator can continue
//! it. A change of a single class needs no such record, because its target members or protocol switch are
//! already in the catalog.
//!
//! ```text
//! operation  flags u8 (1 final, 2 accepts loss, 4 by healing, 8 undo) · optional f u8 · change
//! change     1 · joiner · role u8 | 2 · id u32 | 3 · id u32 | 4 · id u32 · joiner | 5 · id u32 · old key 32 · key 32 · signing key 32
//! joiner     id u32 · key 32 · signing key 32 · text (peer, client, admin, region)
//! ```

use super::Catalog;
use super::codec::{put_optional, take_id, take_optional};
use super::regions::region_name;
use bytes::BufMut;
use quorate_core::base::NodeSet;
use quorate_core::crypto::{PublicKey, VerifyingKey};
use quorate_core::wire::members::{Member, MemberId, MemberRole, array, text};
use std::fmt;

/// The maximum number of unfinished operations.
pub const OPERATIONS_MAX: usize = 16;
const ROLES: [MemberRole; 3] = [MemberRole::Voter, MemberRole::Learner, MemberRole::Witness];

/// A change that has begun and not ended.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Operation {
    pub change: NodeChange,
    /// The number of Byzantine nodes to tolerate afterwards, if that changes.
    pub faulty: Option<u8>,
    /// Whether the operator has accepted losing the data that only the leaving node holds.
    pub accepts_loss: bool,
    /// Whether a step that cannot be undone may have been taken.
    pub is_final: bool,
    /// Whether automatic healing started it.
    pub by_healing: bool,
    /// Whether it reverses a cancelled operation.
    pub is_undo: bool,
}

/// A change that concerns group 1 and every class.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum NodeChange {
    /// A node joins in this role.
    Add(Joiner, MemberRole),
    /// A learner becomes a voter.
    Promote(MemberId),
    /// A node leaves.
    Remove(MemberId),
    /// A node leaves, and a new one takes its roles.
    Replace(MemberId, Joiner),
    /// A node gets new keys.
    Rekey(NewKeys),
}

/// A node that joins the cluster.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Joiner {
    pub id: MemberId,
    /// Its keys and addresses.
    pub member: Member,
    /// Its region, if it is known to have one.
    pub region: Option<String>,
}

/// One rotation of a node's keys.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct NewKeys {
    pub id: MemberId,
    /// The key for peer connections that is revoked.
    pub old: PublicKey,
    /// The next key for peer connections.
    pub key: PublicKey,
    /// The next signing key.
    pub signing_key: VerifyingKey,
}

impl NodeChange {
    /// The node that joins the cluster.
    pub fn joiner(&self) -> Option<&Joiner> {
        match self {
            NodeChange::Add(joiner, _) | NodeChange::Replace(_, joiner) => Some(joiner),
            _ => None,
        }
    }
    /// The node that leaves the cluster.
    pub fn leaver(&self) -> Option<MemberId> {
        match self {
            NodeChange::Remove(id) | NodeChange::Replace(id, _) => Some(*id),
            _ => None,
        }
    }
    /// The node that gets a role or keys.
    pub fn recipient(&self) -> Option<MemberId> {
        match self {
            NodeChange::Promote(id) | NodeChange::Rekey(NewKeys { id, .. }) => Some(*id),
            _ => self.joiner().map(|joiner| joiner.id),
        }
    }
}

impl fmt::Display for NodeChange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            NodeChange::Add(new, role) => write!(f, "adding node {} as a {}", new.id, role.name()),
            NodeChange::Promote(id) => write!(f, "promoting node {id}"),
            NodeChange::Remove(id) => write!(f, "removing node {id}"),
            NodeChange::Replace(old, new) => write!(f, "replacing node {old} with node {}", new.id),
            NodeChange::Rekey(keys) => write!(f, "rotating the keys of node {}", keys.id),
        }
    }
}

impl Catalog {
    /// Describes each operation, move, switch and resize that has begun and not ended.
    pub fn unfinished(&self) -> Vec<String> {
        let operations = self.sections.operations.iter().map(|operation| operation.change.to_string());
        let moves = self.moving().map(|(class, placement)| {
            let ids = |members: NodeSet| {
                let hosts = placement.hosts.iter().filter(|host| members.contains(host.node.position()));
                hosts.map(|host| host.node.to_string()).collect::<Vec<_>>().join(",")
            };
            match (ids(placement.current.members), ids(placement.goal().members)) {
                (from, to) if from == to => format!("changing the roles or keys in {}", self.title(class)),
                (from, to) => format!("moving {} from nodes {from} to {to}", self.title(class)),
            }
        });
        let switches =
            self.active().filter(|class| self.placement(class).target.is_none()).filter_map(|class| {
                Some(match class.era.previous.as_ref()?.protocol == class.protocol {
                    true => format!("restarting {} with new keys", class.name),
                    false => format!("switching {} to {}", class.name, class.protocol.name()),
                })
            });
        let rotation =
            self.sections.rotations.pending.iter().map(|_| "rotating the operator key".to_string());
        operations.chain(rotation).chain(moves).chain(switches).chain(self.describe_resize()).collect()
    }

    /// The next version, unsigned, with these operations.
    pub fn with_operations(&self, operations: Vec<Operation>) -> Catalog {
        let mut next = self.successor();
        next.sections.operations = operations;
        next
    }
}

impl Operation {
    pub(super) fn put(&self, out: &mut Vec<u8>) {
        let flags = [self.is_undo, self.by_healing, self.accepts_loss, self.is_final];
        out.put_u8(flags.into_iter().fold(0, |bits, flag| (bits << 1) | u8::from(flag)));
        put_optional(out, self.faulty.map(|faulty| [faulty]));
        let (kind, id) = match &self.change {
            NodeChange::Add(..) => (1, None),
            NodeChange::Promote(id) => (2, Some(id)),
            NodeChange::Remove(id) => (3, Some(id)),
            NodeChange::Replace(id, _) => (4, Some(id)),
            NodeChange::Rekey(keys) => (5, Some(&keys.id)),
        };
        out.put_u8(kind);
        id.iter().for_each(|id| out.put_u32_le(id.get()));
        self.change.joiner().iter().for_each(|joiner| joiner.put(out));
        match &self.change {
            NodeChange::Add(_, role) => out.put_u8(*role as u8),
            NodeChange::Rekey(keys) => out.extend([keys.old.0, keys.key.0, keys.signing_key.0].concat()),
            _ => (),
        }
    }

    pub(super) fn take(bytes: &mut &[u8]) -> Option<Operation> {
        let ([flags], faulty) = (array(bytes)?, take_optional(bytes)?.map(|[faulty]| faulty));
        let change = match array(bytes)? {
            [1] => NodeChange::Add(Joiner::take(bytes)?, *ROLES.get(usize::from(array::<1>(bytes)?[0]))?),
            [2] => NodeChange::Promote(take_id(bytes)?),
            [3] => NodeChange::Remove(take_id(bytes)?),
            [4] => NodeChange::Replace(take_id(bytes)?, Joiner::take(bytes)?),
            [5] => NodeChange::Rekey(NewKeys {
                id: take_id(bytes)?,
                old: PublicKey(array(bytes)?),
                key: PublicKey(array(bytes)?),
                signing_key: VerifyingKey(array(bytes)?),
            }),
            _ => return None,
        };
        let [is_final, accepts_loss, by_healing, is_undo] = [1, 2, 4, 8].map(|bit| flags & bit != 0);
        Some(Operation { change, faulty, is_final, accepts_loss, by_healing, is_undo })
    }
}

impl Joiner {
    fn put(&self, out: &mut Vec<u8>) {
        let Member { key, signing_key, peer, client, admin, .. } = &self.member;
        out.put_u32_le(self.id.get());
        out.extend([key.0, signing_key.0].concat());
        for text in [peer.as_str(), client, admin, self.region.as_deref().unwrap_or_default()] {
            out.put_u8(text.len() as u8);
            out.put_slice(text.as_bytes());
        }
    }

    fn take(bytes: &mut &[u8]) -> Option<Joiner> {
        let (id, key, signing_key) = (take_id(bytes)?, PublicKey(array(bytes)?), VerifyingKey(array(bytes)?));
        let (peer, client, admin) = (text(bytes)?, text(bytes)?, text(bytes)?);
        let member = Member { id: id.position(), key, signing_key, peer, client, admin };
        Some(Joiner { id, member, region: region_name(&text(bytes)?).ok() })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Class;
    use quorate_consensus::ProtocolKind;
    use quorate_core::base::hex::{from_hex, to_hex};

    #[test]
    fn operations_are_stored_in_a_format_that_is_written_only_for_them() {
        let default = Class::new_default(ProtocolKind::Raft, 1, NodeSet(0b1110), 4);
        let [old, id] = [3, 67].map(|id| MemberId::new(id).unwrap());
        let (key, signing_key) = (PublicKey([1; 32]), VerifyingKey([2; 32]));
        let member = Member { key, signing_key, admin: "h:1".into(), ..Member::bare(id.position()) };
        let joiner = Joiner { id, member, region: Some("eu".into()) };
        let changes = [
            NodeChange::Add(joiner.clone(), MemberRole::Witness),
            NodeChange::Promote(id),
            NodeChange::Remove(old),
            NodeChange::Replace(old, Joiner { region: None, ..joiner }),
            NodeChange::Rekey(NewKeys { id, old: PublicKey([3; 32]), key, signing_key }),
        ];
        let operation = |(change, at): (NodeChange, u8)| Operation {
            change,
            faulty: at.checked_sub(3),
            accepts_loss: at == 2,
            is_final: at == 3,
            by_healing: at == 3,
            is_undo: at == 2,
        };
        let catalog = Catalog::genesis(Default::default(), default, &[])
            .with_operations(changes.into_iter().zip(0..).map(operation).collect());
        let stored = include_str!("operations.hex").trim();
        assert_eq!(to_hex(&catalog.encode()), stored);
        let bytes = from_hex(stored).unwrap();
        assert_eq!(Catalog::decode(&bytes).as_ref(), Some(&catalog));
        assert!((0..bytes.len()).all(|end| Catalog::decode(&bytes[..end]).is_none()));
        assert_eq!(catalog.unfinished()[3], "replacing node 3 with node 67");
        assert!(catalog.with_operations(Vec::new()).encode().starts_with(b"QUOCAT01"));
    }
}

//! [`Policy`]: the settings of a zero-trust cluster that only the operator can change, and no node.
//!
//! ```text
//! policy    first group u32 · token key 32 · optional healing mode u8 · 2 digests of users · writers
//! writers   is closed u8 · copiers u64 · count u8 · (client u8 · length u16 · rules)...
//! ```

use super::Catalog;
use super::codec::{put_optional, take_optional};
use bytes::BufMut;
use quorate_core::base::{Digest, GroupId, NodeId, NodeSet, SortedMap};
use quorate_core::crypto::VerifyingKey;
use quorate_core::wire::members::array;

/// The maximum size of one native client's encoded rules.
pub const RULES_BYTES_MAX: usize = 2048;

/// The operator's zero-trust settings. Once a catalog has a policy, every later version has one too.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Policy {
    /// The groups from this one on were created with the policy, so all their replicas can start closed to
    /// writes.
    pub first_group: GroupId,
    /// Verifies the operator's tokens for the admin endpoints.
    pub token_key: VerifyingKey,
    /// The mode of automatic healing, as its number. `None` for the mode in the configuration.
    pub healing: Option<u8>,
    /// The digests of the previous and of the newest table of users. They differ only during a change. The
    /// tables themselves are stored in group 1 and not here, because anyone who may read an admin endpoint
    /// sees the catalog.
    pub users: [Digest; 2],
    /// Who may write. Each group keeps a copy of this in its replicated state.
    pub writers: Writers,
}

/// The clients whose writes a Byzantine-tolerant group executes: the native clients, within their rules.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Writers {
    /// The group is new, and takes no writes until it has the rules.
    pub is_closed: bool,
    /// The nodes that may copy the keys in the current resize.
    pub copiers: NodeSet,
    /// The encoded ACL rules of each client that may not write everything.
    pub rules: SortedMap<NodeId, Vec<u8>>,
}

impl Policy {
    /// A policy without users or rules.
    pub fn new(first_group: GroupId, token_key: VerifyingKey) -> Policy {
        Policy {
            first_group,
            token_key,
            healing: None,
            users: Default::default(),
            writers: Writers::default(),
        }
    }

    pub(super) fn put(&self, out: &mut Vec<u8>) {
        out.put_u32_le(self.first_group.0);
        out.put_slice(&self.token_key.0);
        put_optional(out, self.healing.map(|mode| [mode]));
        self.users.iter().for_each(|digest| out.put_slice(&digest.0));
        self.writers.put(out);
    }

    pub(super) fn take(bytes: &mut &[u8]) -> Option<Policy> {
        Some(Policy {
            first_group: GroupId(u32::from_le_bytes(array(bytes)?)),
            token_key: VerifyingKey(array(bytes)?),
            healing: take_optional(bytes)?.map(|[mode]| mode),
            users: [Digest(array(bytes)?), Digest(array(bytes)?)],
            writers: Writers::take(bytes)?,
        })
    }
}

impl Writers {
    /// Appends its encoding.
    pub fn put(&self, out: &mut Vec<u8>) {
        out.put_u8(self.is_closed.into());
        out.put_u64_le(self.copiers.0);
        out.put_u8(self.rules.len() as u8);
        for (client, rules) in self.rules.iter() {
            out.put_u8(client.0);
            out.put_u16_le(rules.len() as u16);
            out.put_slice(rules);
        }
    }

    /// Decodes a value from the start of untrusted bytes.
    pub fn take(bytes: &mut &[u8]) -> Option<Writers> {
        let is_closed = take_optional::<0>(bytes)?.is_some();
        let (copiers, [count]) = (NodeSet(u64::from_le_bytes(array(bytes)?)), array(bytes)?);
        let mut rules = SortedMap::new();
        for _ in 0..count {
            let ([client], length) = (array(bytes)?, u16::from_le_bytes(array(bytes)?));
            rules.insert(NodeId(client), bytes.split_off(..usize::from(length))?.to_vec());
        }
        Some(Writers { is_closed, copiers, rules })
    }
}

impl Catalog {
    /// `Some` in a zero-trust cluster.
    pub fn policy(&self) -> Option<&Policy> {
        self.sections.policy.as_deref()
    }

    /// Whether only native clients may write to this group.
    pub fn is_guarded(&self, group: GroupId) -> bool {
        self.policy().is_some()
            && self.class_of(group).is_some_and(|class| class.protocol.capabilities().is_byzantine())
    }

    /// The next version, unsigned, with this policy.
    pub fn with_policy(&self, policy: Policy) -> Catalog {
        let mut next = self.successor();
        next.sections.policy = Some(Box::new(policy));
        next
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Class;
    use quorate_consensus::ProtocolKind;
    use quorate_core::base::hex::to_hex;

    #[test]
    fn a_policy_keeps_its_format_and_cannot_be_removed() {
        let writers = Writers {
            is_closed: false,
            copiers: NodeSet(2),
            rules: [(NodeId(64), vec![7, 8])].into_iter().collect(),
        };
        let users = [Digest([2; 32]), Digest([3; 32])];
        let policy =
            Policy { healing: Some(1), users, writers, ..Policy::new(GroupId(2), VerifyingKey([1; 32])) };
        let mut bytes = Vec::new();
        policy.put(&mut bytes);
        let [key, previous, newest] = ["01", "02", "03"].map(|byte| byte.repeat(32));
        assert_eq!(
            to_hex(&bytes),
            format!("02000000{key}0101{previous}{newest}000200000000000000014002000708")
        );

        let class = Class::new_default(ProtocolKind::DEFAULT, 1, NodeSet(14), 4);
        let genesis = Catalog::genesis(Default::default(), class, &[]);
        let guarded = genesis.with_policy(policy);
        assert_eq!(Catalog::decode(&guarded.encode()).as_ref(), Some(&guarded));
        assert!(guarded.continues(&genesis) && genesis.needs_signature(&guarded));
        assert!(!Catalog { version: 2, ..genesis }.continues(&guarded));
    }
}

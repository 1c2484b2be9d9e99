//! [`InitialPolicies`]: the value of `cluster.policies`, through which a restored cluster keeps the policies of the old one,
//! and a founded one lists its organisations.
//!
//! It is encoded as [`Sections`], and is part of the cluster's fingerprint.

use super::named_nodes::NamedNodes;
use super::organisations::{Governance, Organisations};
use super::policy::Policy;
use super::sections::Sections;
use quorate_core::base::{GROUP_ONE, GroupId};
use quorate_core::crypto::VerifyingKey;
use quorate_core::machine::quota::Quota;
use std::collections::BTreeMap;

/// The policies in version 0 of the catalog.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct InitialPolicies {
    /// The quota of each class that has an eviction policy, by the class's first group. Their versions are 0.
    pub quotas: BTreeMap<GroupId, Quota>,
    /// The users, rules and healing mode of zero trust. The policy's `first_group` and `token_key` are
    /// ignored, because a new cluster has its own.
    pub zero_trust: Option<Policy>,
    /// The classes whose nodes the operator has named.
    pub named_nodes: Option<NamedNodes>,
    /// The organisations of a founding document.
    pub organisations: Option<Organisations>,
}

impl InitialPolicies {
    /// The sections of version 0. With a `token_key`, the cluster begins with zero trust.
    pub fn sections(&self, token_key: Option<VerifyingKey>) -> Sections {
        let policy = |token_key| match &self.zero_trust {
            Some(policy) => Policy { first_group: GROUP_ONE, token_key, ..policy.clone() },
            None => Policy::new(GROUP_ONE, token_key),
        };
        Sections {
            quotas: self.quotas.clone(),
            policy: token_key.map(policy).map(Box::new),
            named_nodes: self.named_nodes.clone(),
            governance: Governance { current: self.organisations.clone(), ..Governance::default() },
            ..Sections::default()
        }
    }

    /// The bytes of `cluster.policies`. `None` if the setting is not needed.
    pub fn encode(&self) -> Option<Vec<u8>> {
        // The key for admin tokens is a separate setting. That setting alone implies a policy without
        // users or rules, so such a policy is left out here.
        let blank_key = VerifyingKey::default();
        let mut sections = self.sections(Some(blank_key));
        sections.policy.take_if(|policy| **policy == Policy::new(GROUP_ONE, blank_key));
        if sections == Sections::default() {
            return None;
        }
        let mut out = Vec::new();
        sections.put(&mut out);
        Some(out)
    }

    /// `None` unless [`InitialPolicies::encode`] could have written these bytes.
    pub fn decode(bytes: &[u8]) -> Option<InitialPolicies> {
        let Sections { mut quotas, policy, named_nodes, governance, .. } = Sections::take(&mut &*bytes)?;
        quotas.retain(|_, quota| quota.version == 0);
        let policies = InitialPolicies {
            quotas,
            zero_trust: policy.map(|policy| *policy),
            named_nodes,
            organisations: governance.current,
        };
        (policies.encode()? == bytes).then_some(policies)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_core::base::hex::{from_hex, to_hex};

    /// The bytes are in configuration files and fingerprints. Never change them.
    #[test]
    fn the_format_is_stable_and_leaves_out_the_token_key() {
        let key = VerifyingKey([1; 32]);
        let of = |policy| InitialPolicies { zero_trust: Some(policy), ..InitialPolicies::default() };
        assert_eq!(of(Policy::new(GROUP_ONE, key)).encode(), None);

        let policy = Policy { healing: Some(1), ..Policy::new(GROUP_ONE, key) };
        let bytes = of(policy.clone()).encode().unwrap();
        assert_eq!(to_hex(&bytes), format!("0601000000{}0101{}00", "00".repeat(32), "00".repeat(64 + 10)));
        let decoded = InitialPolicies::decode(&bytes).unwrap();
        assert_eq!(decoded.sections(Some(key)).policy.as_deref(), Some(&policy));
    }

    #[test]
    fn other_sections_and_trailing_bytes_are_refused() {
        assert!(InitialPolicies::decode(&from_hex("09000000").unwrap()).is_some());
        for text in ["00", "0900000000", "0501010000000200"] {
            assert_eq!(InitialPolicies::decode(&from_hex(text).unwrap()), None, "{text}");
        }
    }
}

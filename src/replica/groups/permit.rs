//! [`Permit`]: the operator's advance approval of one step of a protocol switch.
//!
//! A step is a signed future version of the catalog. Anyone who holds the signature could apply it, so the
//! signature is split among the `n` members of the class, and `n - f` shares restore it. Any other change of
//! the catalog invalidates the permit.

use crate::shamir;
use quorate_catalog::Catalog;
use quorate_core::base::hex::{from_hex, to_hex};
use quorate_core::base::{Digest, NodeId};
use quorate_core::crypto::{HybridSignature, SigningKey, VerifyingKey};
use quorate_learn::adapt::policy::Trigger;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// What all members know of a step.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Step {
    /// The catalog version that the step creates.
    pub version: u64,
    /// The digest of the preceding catalog version.
    after: String,
    pub class: String,
    /// The class's protocol after the step.
    pub to: String,
    /// The condition on which the step takes place.
    pub when: Trigger,
    /// The encoded catalog, without its trailing signature.
    catalog: String,
    /// The digest of each member's share, by position.
    digests: BTreeMap<u8, String>,
}

/// One member's part of a step. It is the body of `POST /adapt/permit`, and a file in the member's data directory.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Permit {
    pub step: Step,
    /// The operator's signature of `step`.
    seal: String,
    /// This member's share of the catalog's signature, in hexadecimal.
    pub share: String,
}

impl Step {
    /// The digest that the operator signs.
    fn digest(&self) -> Digest {
        Digest::of(&serde_json::to_vec(&("quorate permit", self)).expect("plain data"))
    }
    /// Whether the step applies to this version of the catalog.
    pub fn follows(&self, catalog: &Catalog) -> bool {
        self.after == to_hex(&catalog.digest().0)
    }
    pub fn members(&self) -> Vec<u8> {
        self.digests.keys().copied().collect()
    }
    /// How many members may be Byzantine.
    pub fn faulty(&self) -> usize {
        self.digests.len().saturating_sub(1) / 3
    }
    pub fn is_share_of(&self, holder: u8, share: &str) -> bool {
        self.digests.get(&holder) == Some(&shamir::digest(share))
    }
    /// Returns the signed catalog, if there are enough `shares`. The caller must have verified them.
    pub fn combine(&self, shares: &BTreeMap<u8, String>) -> Option<Vec<u8>> {
        let points: Vec<_> =
            shares.iter().filter_map(|(holder, it)| Some((*holder, from_hex(it)?))).collect();
        let signature = shamir::combine(points.get(..self.digests.len() - self.faulty())?);
        Some([from_hex(&self.catalog)?, signature].concat())
    }
}

impl Permit {
    /// Signs `next`, and splits the signature among the members of the class `name`. `seed` must be secret and random.
    pub fn split(
        current: &Catalog,
        next: &mut Catalog,
        (name, when): (&str, Trigger),
        key: &SigningKey,
        seed: &[u8; 32],
    ) -> Vec<(u8, Permit)> {
        next.sign(key);
        let (class, mut bytes) = (next.named(name).expect("a switch keeps its class"), next.encode());
        let signature = bytes.split_off(bytes.len() - HybridSignature::size(key.is_post_quantum()));
        let threshold = class.members.len() - (class.members.len() - 1) / 3;
        let share =
            |holder: NodeId| (holder.0, to_hex(&shamir::share(&signature, threshold, seed, holder.0)));
        let shares: Vec<(u8, String)> = class.members.iter().map(share).collect();
        let step = Step {
            version: next.version,
            after: to_hex(&current.digest().0),
            class: name.into(),
            to: class.protocol.name().into(),
            when,
            catalog: to_hex(&bytes),
            digests: shares.iter().map(|(holder, share)| (*holder, shamir::digest(share))).collect(),
        };
        let seal = to_hex(&key.sign_hybrid(&step.digest().0).to_bytes());
        shares
            .into_iter()
            .map(|(holder, share)| (holder, Permit { step: step.clone(), seal: seal.clone(), share }))
            .collect()
    }

    /// Whether the operator has issued this permit to `holder`.
    pub fn is_valid(&self, operator: VerifyingKey, holder: NodeId) -> bool {
        let signature = from_hex(&self.seal).and_then(|bytes| HybridSignature::from_bytes(&bytes));
        self.step.is_share_of(holder.0, &self.share)
            && signature.is_some_and(|it| it.is_by(operator, &self.step.digest().0))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The operator's public key and the stored permits of four members.
    const FIXTURE: &str = include_str!("permit.json");

    #[test]
    fn stored_permits_restore_the_signed_catalog_only_with_a_quorum_of_shares() {
        let (operator, parts): (String, Vec<Permit>) = serde_json::from_str(FIXTURE).unwrap();
        let (operator, step) = (VerifyingKey::parse(&operator).unwrap(), &parts[0].step);
        assert!(parts[0].is_valid(operator, NodeId(1)) && !parts[0].is_valid(operator, NodeId(2)));
        let mut forged = parts[0].clone();
        forged.step.when = Trigger::Switched;
        assert!(!forged.is_valid(operator, NodeId(1)));
        let mut shares: BTreeMap<u8, String> = (1..).zip(parts.iter().map(|it| it.share.clone())).collect();
        shares.remove(&2);
        let catalog = Catalog::decode(&step.combine(&shares).unwrap()).unwrap();
        assert!(catalog.is_signed_by(operator) && catalog.named(&step.class).unwrap().is_switching());
        shares.remove(&3);
        assert_eq!(step.combine(&shares), None);
    }
}

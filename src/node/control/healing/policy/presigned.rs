//! [`Presigned`]: the operator's approval, in advance, of replacing one member of a Byzantine-tolerant cluster with one spare.
//!
//! A signed reconfiguration request works for whoever holds it, so no node gets the signature. It is split among the other members by
//! Shamir's secret sharing, and a quorum of shares restores it. A node releases its share only on evidence of its own, so f faulty nodes
//! cannot evict a correct one.

use crate::shamir::{self, digest};
use quorate_core::base::hex::{from_hex, to_hex};
use quorate_core::base::{Digest, NodeId, NodeSet};
use quorate_core::crypto::{HybridSignature, SigningKey, VerifyingKey};
use quorate_core::wire::members::Signed;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::ops::Range;

/// Where `Signed::bytes` has the signature.
const SIGNATURE: Range<usize> = 8..72;

/// The positions of a hybrid signature of `size` bytes in a request of `length` bytes. The cosignature ends the request.
fn signature_positions(length: usize, size: usize) -> impl Iterator<Item = usize> {
    SIGNATURE.chain(length.saturating_sub(size.saturating_sub(SIGNATURE.len()))..length)
}

/// Which replacement is approved.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Replacement {
    /// The epoch that it would begin. Any other change of members makes it void.
    pub epoch: u64,
    /// The id of the member that leaves.
    pub node: u32,
    /// The id of the spare.
    pub spare: u32,
}

/// One member's part of an approval. It is the body of `POST /healing/presigned`, and a file in the member's data directory.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Presigned {
    pub(crate) replacement: Replacement,
    /// The request, with zeros for its signature.
    request: String,
    /// The number of shares that restore the signature.
    threshold: usize,
    /// The digest of each member's share, by position.
    digests: BTreeMap<u8, String>,
    /// The operator's signature of the fields above.
    seal: String,
    pub(crate) share: String,
}

impl Presigned {
    /// Splits a signed request among `holders`. `seed` must be secret and random.
    pub fn split(
        replacement: Replacement,
        request: &Signed,
        (holders, threshold): (NodeSet, usize),
        operator: &SigningKey,
        seed: &[u8; 32],
    ) -> Vec<(NodeId, Presigned)> {
        let mut request = request.bytes();
        let size = HybridSignature::size(operator.is_post_quantum());
        let positions = signature_positions(request.len(), size);
        let signature: Vec<u8> = positions.map(|at| std::mem::take(&mut request[at])).collect();
        let share = |holder: NodeId| to_hex(&shamir::share(&signature, threshold, seed, holder.0));
        let digests = holders.iter().map(|holder| (holder.0, digest(&share(holder)))).collect();
        let (request, (seal, none)) = (to_hex(&request), Default::default());
        let mut common = Presigned { replacement, request, threshold, digests, seal, share: none };
        common.seal = to_hex(&operator.sign_hybrid(&common.sealed().0).to_bytes());
        holders.iter().map(|holder| (holder, Presigned { share: share(holder), ..common.clone() })).collect()
    }

    fn sealed(&self) -> Digest {
        let fields = ("quorate presigned", self.replacement, &self.request, self.threshold, &self.digests);
        Digest::of(&serde_json::to_vec(&fields).expect("plain data"))
    }

    /// Whether the operator has made this part for `holder`.
    pub(crate) fn is_valid(&self, operator: VerifyingKey, holder: NodeId) -> bool {
        let seal = from_hex(&self.seal).and_then(|bytes| HybridSignature::from_bytes(&bytes));
        self.is_share_of(holder, &self.share)
            && seal.is_some_and(|seal| seal.is_by(operator, &self.sealed().0))
    }

    fn is_share_of(&self, holder: NodeId, share: &str) -> bool {
        self.digests.get(&holder.0) == Some(&digest(share))
    }

    /// The signed request, from the genuine ones among `shares`.
    pub(crate) fn combine(&self, shares: &BTreeMap<NodeId, String>) -> Result<Vec<u8>, String> {
        let genuine = shares.iter().filter(|(holder, share)| self.is_share_of(**holder, share));
        let points: Vec<(u8, Vec<u8>)> = genuine
            .filter_map(|(holder, share)| Some((holder.0, from_hex(share)?)))
            .take(self.threshold)
            .collect();
        if points.len() < self.threshold {
            let (count, needed) = (points.len(), self.threshold);
            return Err(format!(
                "{count} nodes have released their share of the operator's signature, but {needed} must"
            ));
        }
        let mut request = from_hex(&self.request).unwrap_or_default();
        if request.len() < SIGNATURE.end {
            return Err("the presigned request is malformed".into());
        }
        let signature = shamir::combine(&points);
        for (at, byte) in signature_positions(request.len(), signature.len()).zip(signature) {
            request[at] = byte;
        }
        Ok(request)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_core::base::GROUP_ONE;
    use quorate_core::crypto::ClusterId;
    use quorate_core::wire::members::{Amendment, Membership};

    #[test]
    fn only_a_quorum_of_genuine_shares_restores_the_signature() {
        [false, true]
            .into_iter()
            .for_each(|post_quantum| split_and_combine(SigningKey::generate_operator([1; 32], post_quantum)));
    }

    fn split_and_combine(key: SigningKey) {
        let holders = (2..=7).map(NodeId).collect();
        let request =
            Signed::new(&Amendment::immediate(ClusterId([2; 16]), Membership::default()), 5, GROUP_ONE, &key);
        let parts = Presigned::split(
            Replacement { epoch: 1, node: 1, spare: 8 },
            &request,
            (holders, 5),
            &key,
            &[3; 32],
        );
        let (holder, part) = &parts[0];
        assert!(part.is_valid(key.public(), *holder) && !part.is_valid(key.public(), NodeId(3)));
        assert_eq!(
            part.request.ends_with(&"00".repeat(1000)),
            key.is_post_quantum(),
            "no node has the cosignature"
        );
        assert!(!Presigned { threshold: 1, ..part.clone() }.is_valid(key.public(), *holder));
        for absent in holders.iter() {
            let mut shares: BTreeMap<_, _> =
                parts.iter().map(|(holder, part)| (*holder, part.share.clone())).collect();
            shares.insert(absent, "00".repeat(64));
            assert_eq!(part.combine(&shares), Ok(request.bytes()));
            shares.remove(&absent);
            shares.pop_first();
            assert!(part.combine(&shares).unwrap_err().starts_with("4 nodes have released"));
            let guess = Presigned { threshold: 4, ..part.clone() }.combine(&shares).unwrap();
            assert_ne!(guess, request.bytes());
        }
    }
}

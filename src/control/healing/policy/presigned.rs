//! [`Presigned`] is the operator's advance approval of replacing one member with one spare, for clusters in
//! which membership changes need the operator's signature.
//!
//! Any holder of a signed reconfiguration request can use it, so no node gets the signature. It is split
//! among the other members by Shamir's secret sharing, and a quorum of shares restores it. A node releases
//! its share only on its own evidence, so f faulty nodes cannot evict a correct node.
//!
//! With one group, that request is the whole replacement. With several groups, the replacement needs several
//! signatures, and the approval has one [`Presigned`] for each `Stage`. So the controller (the node that
//! drives healing) never holds a signature before it is needed.
//!
//! A node releases its share of the first stage if it holds proof that the member is Byzantine. In the mode
//! `act`, it also does so if the member is not drained and the node itself has not reached it for
//! `healing.replace_after`. A later stage needs the signed catalog on which it builds. The stage that ends
//! the move of a Byzantine-tolerant class also needs the confirmation of a quorum of the new members.

use super::Spare;
use quorate_catalog::Catalog;
use quorate_consensus::bft::signed_batch;
use quorate_core::base::hex::{from_hex, to_hex};
use quorate_core::base::{Digest, GROUP_ONE, NodeId, NodeSet, SortedMap};
use quorate_core::crypto::threshold::Dealing;
use quorate_core::crypto::{HybridSignature, SigningKey, VerifyingKey};
use quorate_core::wire::members::{MemberId, Membership, ReconfigRequest, Signed};
use quorate_replica::shamir::{self, digest};
use serde::{Deserialize, Serialize};
use std::ops::Range;

/// The position of the signature in `Signed::bytes`.
const SIGNATURE: Range<usize> = 8..72;

/// The byte positions of a signature of `size` bytes in a request of `length` bytes. The classical half is at
/// `SIGNATURE`, and the post-quantum half, if any, ends the request.
fn signature_positions(length: usize, size: usize) -> impl Iterator<Item = usize> {
    SIGNATURE.chain(length.saturating_sub(size.saturating_sub(SIGNATURE.len()))..length)
}

/// Which replacement is approved.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Replacement {
    /// The epoch that the replacement would begin. Any other change of members makes the approval void.
    pub epoch: u64,
    /// The id of the member that leaves.
    pub node: u32,
    /// The id of the spare.
    pub spare: u32,
}

/// Signatures that are released together.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Stage {
    /// The position of this stage in the approval, from 0.
    pub index: usize,
    /// The version of the catalog from which the replacement begins.
    pub base: u64,
    /// The digest of the catalog version that is current when the signatures are used.
    pub catalog: String,
    /// The Byzantine-tolerant classes whose moves these signatures end. Each is identified by its first
    /// group.
    pub ends: Vec<u32>,
    /// The digests of the signed messages.
    pub messages: Vec<String>,
    /// Present only in the first stage.
    pub terms: Option<Terms>,
}

/// The inputs that the controller needs to rebuild exactly the messages that the operator has signed.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Terms {
    pub spare: Spare,
    pub region: Option<String>,
    /// The sequence number of the reconfiguration request to group 1.
    pub number: u64,
    /// The threshold keys, which are encrypted to their recipients.
    pub dealings: Vec<String>,
    /// The number of stages.
    pub stages: usize,
}

/// Returns the hexadecimal digest by which a [`Stage`] identifies a message.
pub(crate) fn message_id(message: &[u8]) -> String {
    to_hex(&Digest::of(message).0)
}

/// One member's part of an approval. It is the body of `POST /healing/presigned`, and a file in the member's data directory.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Presigned {
    pub replacement: Replacement,
    /// The request, with zeros for its signature. Empty if there is a `stage`.
    request: String,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub stage: Option<Stage>,
    /// The number of shares that restore the signature.
    pub(crate) threshold: usize,
    /// The digest of each member's share, by position.
    digests: SortedMap<u8, String>,
    /// The operator's signature of the fields above.
    seal: String,
    /// This member's share, in hexadecimal.
    pub share: String,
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
        Presigned::deal(
            replacement,
            (to_hex(&request), None),
            &signature,
            (holders, threshold),
            operator,
            seed,
        )
    }

    /// Splits the signatures of a request or a stage.
    pub(crate) fn deal(
        replacement: Replacement,
        (request, stage): (String, Option<Stage>),
        signatures: &[u8],
        (holders, threshold): (NodeSet, usize),
        operator: &SigningKey,
        seed: &[u8; 32],
    ) -> Vec<(NodeId, Presigned)> {
        let share = |holder: NodeId| (holder, to_hex(&shamir::share(signatures, threshold, seed, holder.0)));
        let shares: Vec<(NodeId, String)> = holders.iter().map(share).collect();
        let digests = shares.iter().map(|(holder, share)| (holder.0, digest(share))).collect();
        let (seal, share) = Default::default();
        let mut common = Presigned { replacement, request, stage, threshold, digests, seal, share };
        common.seal = to_hex(&operator.sign_hybrid(&common.signed_digest().0).to_bytes());
        shares.into_iter().map(|(holder, share)| (holder, Presigned { share, ..common.clone() })).collect()
    }

    fn signed_digest(&self) -> Digest {
        let fields = ("quorate presigned", self.replacement, &self.request, self.threshold, &self.digests);
        let bytes = match &self.stage {
            None => serde_json::to_vec(&fields),
            Some(stage) => serde_json::to_vec(&(fields, stage)),
        };
        Digest::of(&bytes.expect("plain data"))
    }

    /// Returns a short digest that is equal for parts whose shares can be combined.
    pub fn fingerprint(&self) -> String {
        to_hex(&self.signed_digest().0[..8])
    }

    pub(crate) fn index(&self) -> usize {
        self.stage.as_ref().map_or(0, |stage| stage.index)
    }

    /// Whether its signatures are for this version of the catalog.
    pub fn is_for(&self, catalog: &Catalog) -> bool {
        self.stage
            .as_ref()
            .map_or(catalog.group_count() == 1, |stage| stage.catalog == to_hex(&catalog.digest().0))
    }

    /// Whether the replacement could begin now. Meaningful only for the first stage.
    pub fn is_current(&self, catalog: &Catalog, now: &Membership) -> bool {
        self.replacement.epoch == now.epoch + 1 && self.is_for(catalog)
    }

    fn reconfig(&self) -> Option<(u64, ReconfigRequest)> {
        let request = from_hex(&self.request)?;
        Some((
            u64::from_le_bytes(*request.first_chunk()?),
            ReconfigRequest::decode(request.get(SIGNATURE.end..)?)?,
        ))
    }

    /// `None` except for the first stage.
    pub fn terms(&self) -> Option<Terms> {
        let Some((number, ReconfigRequest { membership, .. })) = self.reconfig() else {
            return self.stage.as_ref()?.terms.clone();
        };
        let id = MemberId::new(self.replacement.spare)?;
        let spare = Spare::new(id, membership.members.iter().find(|member| member.id == id.position())?);
        let dealings = membership.dealing.iter().map(Dealing::to_string).collect();
        Some(Terms { spare, region: None, number, dealings, stages: 1 })
    }

    /// Returns the [`message_id`] of each signed message.
    pub(crate) fn messages(&self) -> Vec<String> {
        let of_request =
            self.reconfig().map(|(number, it)| message_id(&signed_batch(GROUP_ONE, &it.batch(number))));
        self.stage.as_ref().map_or_else(|| Vec::from_iter(of_request), |stage| stage.messages.clone())
    }

    /// Whether the operator has made this part for `holder`.
    pub fn is_valid(&self, operator: VerifyingKey, holder: NodeId) -> bool {
        let signature = from_hex(&self.seal).and_then(|bytes| HybridSignature::from_bytes(&bytes));
        self.is_share_of(holder, &self.share)
            && signature.is_some_and(|signature| signature.is_by(operator, &self.signed_digest().0))
    }

    pub(crate) fn is_share_of(&self, holder: NodeId, share: &str) -> bool {
        self.digests.get(&holder.0) == Some(&digest(share))
    }

    /// Restores the signature of each message from `shares`. Shares that do not match their digest are
    /// ignored.
    pub(crate) fn combine(
        &self,
        shares: &SortedMap<NodeId, String>,
    ) -> Result<SortedMap<String, HybridSignature>, String> {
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
        let (secret, messages) = (shamir::combine(&points), self.messages());
        let size = secret.len().checked_div(messages.len()).filter(|size| 0 < *size);
        let signatures: Option<Vec<_>> =
            size.and_then(|size| secret.chunks(size).map(HybridSignature::from_bytes).collect());
        Ok(messages.into_iter().zip(signatures.ok_or("the presigned request is malformed")?).collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_core::crypto::ClusterId;
    use quorate_core::wire::members::Member;

    #[test]
    fn only_a_quorum_of_genuine_shares_restores_the_signature() {
        [false, true]
            .into_iter()
            .for_each(|post_quantum| split_and_combine(SigningKey::generate_operator([1; 32], post_quantum)));
    }

    #[test]
    fn a_stored_stage_stays_readable_and_its_conditions_are_sealed() {
        let (operator, mut parts): (String, Vec<Presigned>) =
            serde_json::from_str(include_str!("presigned.json")).unwrap();
        let shares = (2..=4).map(NodeId).zip(parts.iter().map(|part| part.share.clone())).collect();
        let (operator, part) = (VerifyingKey::parse(&operator).unwrap(), &mut parts[0]);
        assert!(part.is_valid(operator, NodeId(2)));
        assert_eq!((part.terms().unwrap().spare.id, part.combine(&shares).unwrap().len()), (5, 1));
        part.stage.as_mut().unwrap().base += 1;
        assert!(!part.is_valid(operator, NodeId(2)));
    }

    fn split_and_combine(key: SigningKey) {
        let holders = (2..=7).map(NodeId).collect();
        let secret = quorate_core::crypto::SecretKey::generate([8; 32], key.is_post_quantum());
        let members =
            vec![Member { key: secret.public(), ..Member::modelled(NodeId(8), secret.signing().public()) }];
        let next = Membership { epoch: 1, members, operator: key.public(), ..Membership::default() };
        let reconfig = ReconfigRequest {
            window: 8,
            checkpoint_every: 4,
            ..ReconfigRequest::immediate(ClusterId([2; 16]), next)
        };
        let (request, message) =
            (Signed::new(&reconfig, 5, GROUP_ONE, &key), signed_batch(GROUP_ONE, &reconfig.batch(5)));
        let is_signed = |all: SortedMap<String, HybridSignature>| {
            all[&message_id(&message)].is_by(key.public(), &message)
        };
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
            let mut shares: SortedMap<_, _> =
                parts.iter().map(|(holder, part)| (*holder, part.share.clone())).collect();
            shares.insert(absent, "00".repeat(64));
            assert!(is_signed(part.combine(&shares).unwrap()));
            shares.remove(&absent);
            shares.pop_first();
            assert!(part.combine(&shares).unwrap_err().starts_with("4 nodes have released"));
            let guess = Presigned { threshold: 4, ..part.clone() }.combine(&shares).unwrap();
            assert!(!is_signed(guess));
        }
    }
}

//! The signed statements that all Byzantine-tolerant protocols share: batches, and the votes and certificates
//! that end an epoch (the period of one membership). The hash domains say "pbft" for every protocol, and
//! cannot change because stored signatures depend on them. A *cosignature* is the ML-DSA signature that
//! accompanies an Ed25519 signature in a post-quantum cluster.
//!
//! ```text
//! epoch vote   epoch u64 · slot u64 · digest 32 · members 32 · signature 64
//! certificate  slot u64 · digest 32 · signatures u8 · (node u8 · signature 64)... · membership      (nodes ascending)
//!              · in a post-quantum cluster, a cosignature for each signature
//! ```

use super::Batch;
use super::members::{Membership, array};
use crate::base::{Body, Digest, GroupId, NodeId, Slot};
use crate::crypto::{Cosignature, Signature, Signed};
use bytes::BufMut;

/// A slot and a digest. The digest is that of the value for which a replica votes at the slot, or of the
/// state after the slot.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub struct Vote {
    pub slot: Slot,
    pub digest: Digest,
}

/// The digest that stands for no value, or for an unknown state. PBFT gives it to a slot of a new view for
/// which nothing was prepared (TOCS 2002, 4.4).
pub const NULL: Digest = Digest([0; 32]);

/// Returns the digest that a batch's origin (its submitter) signs.
pub fn signed_batch(group: GroupId, batch: &Batch) -> [u8; 32] {
    let Batch { origin, sequence, min_pending, body, .. } = batch;
    let mut hasher = blake3::Hasher::new_derive_key("quorate v1 pbft batch");
    hasher.update(&group.0.to_le_bytes());
    hasher.update(&[origin.node.0, origin.lane]);
    hasher.update(&origin.boot.to_le_bytes());
    hasher.update(&sequence.to_le_bytes());
    hasher.update(&min_pending.to_le_bytes());
    hasher.update(&body.digest().0);
    *hasher.finalize().as_bytes()
}

/// The origins' signatures on these batches. Batches that carry only MACs are skipped.
pub fn signed_by_origins(group: GroupId, batches: impl Iterator<Item = Batch>) -> Vec<Signed> {
    let batches = batches.filter(|batch| batch.signature != Signature::NONE);
    batches.map(|batch| (batch.origin.node, signed_batch(group, &batch), batch.signature)).collect()
}

/// A member's signed statement at the end of its epoch: "I have executed everything up to this slot, this is
/// the state, and these are the next members." The member signs it only once these facts are durable on its
/// disk.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct EpochVote {
    /// The epoch that begins.
    pub epoch: u64,
    /// The last slot of the epoch that ends, and the state digest at that slot.
    pub vote: Vote,
    /// The digest of the next membership.
    pub members: Digest,
    /// The sender's signature over [`EpochVote::signed`].
    pub signature: Signature,
}

/// A quorum's signatures on the start of an epoch. It proves the new membership to anyone who knows the previous one.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct EpochCertificate {
    /// The last slot of the previous epoch, and the state digest at that slot.
    pub vote: Vote,
    /// The membership of the new epoch.
    pub membership: Membership,
    /// Signatures over [`EpochVote::signed`] by members of the previous epoch, in ascending order of node id.
    pub signatures: Vec<(NodeId, Signature)>,
    /// In a post-quantum cluster, one for each signature, in the same order.
    pub cosignatures: Vec<Cosignature>,
}

pub const EPOCH_VOTE_BYTES: usize = 8 + 40 + 32 + 64;

impl EpochVote {
    fn content(&self) -> Vec<u8> {
        let mut out = Vec::with_capacity(EPOCH_VOTE_BYTES);
        out.put_u64_le(self.epoch);
        out.put_u64_le(self.vote.slot.0);
        out.put_slice(&self.vote.digest.0);
        out.put_slice(&self.members.0);
        out
    }
    /// Returns the digest that the sender signs.
    pub fn signed(&self, group: GroupId) -> [u8; 32] {
        let mut hasher = blake3::Hasher::new_derive_key("quorate v1 pbft succession");
        hasher.update(&group.0.to_le_bytes());
        hasher.update(&self.content());
        *hasher.finalize().as_bytes()
    }
    /// Encodes the vote as a message body.
    pub fn body(&self) -> Body {
        let mut out = self.content();
        out.put_slice(&self.signature.0);
        Body::new(out.into())
    }
    /// Decodes the result of `body`.
    pub fn decode(mut bytes: &[u8]) -> Option<EpochVote> {
        let epoch = u64::from_le_bytes(array(&mut bytes)?);
        let slot = Slot(u64::from_le_bytes(array(&mut bytes)?));
        let vote = Vote { slot, digest: Digest(array(&mut bytes)?) };
        let (members, signature) = (Digest(array(&mut bytes)?), Signature(array(&mut bytes)?));
        bytes.is_empty().then_some(EpochVote { epoch, vote, members, signature })
    }
}

impl EpochCertificate {
    /// A certificate without signatures, for a membership that is trusted for another reason.
    pub fn unsigned(vote: Vote, membership: Membership) -> EpochCertificate {
        EpochCertificate { vote, membership, signatures: Vec::new(), cosignatures: Vec::new() }
    }
    /// Returns the digest that each signer has signed.
    pub fn signed(&self, group: GroupId) -> [u8; 32] {
        let (epoch, members) = (self.membership.epoch, self.membership.digest());
        EpochVote { epoch, vote: self.vote, members, signature: Signature::NONE }.signed(group)
    }
    /// Encodes the certificate as the body of a message or record.
    pub fn body(&self) -> Body {
        let mut out = Vec::new();
        out.put_u64_le(self.vote.slot.0);
        out.put_slice(&self.vote.digest.0);
        out.put_u8(self.signatures.len() as u8);
        for (node, signature) in &self.signatures {
            out.put_u8(node.0);
            out.put_slice(&signature.0);
        }
        self.membership.encode(&mut out);
        self.cosignatures.iter().for_each(|cosignature| out.put_slice(cosignature.bytes()));
        Body::new(out.into())
    }
    /// Decodes a certificate. Returns `None` unless `body` could have produced exactly these bytes.
    pub fn decode(mut bytes: &[u8]) -> Option<EpochCertificate> {
        let slot = Slot(u64::from_le_bytes(array(&mut bytes)?));
        let vote = Vote { slot, digest: Digest(array(&mut bytes)?) };
        let [count] = array(&mut bytes)?;
        let mut one = || Some((NodeId(array::<1>(&mut bytes)?[0]), Signature(array(&mut bytes)?)));
        let signatures = (0..count).map(|_| one()).collect::<Option<Vec<_>>>()?;
        let membership = Membership::take(&mut bytes)?;
        let cosignatures = Cosignature::list(bytes)?;
        let whole =
            [0, signatures.len()].contains(&cosignatures.len()) && signatures.is_sorted_by(|a, b| a.0 < b.0);
        whole.then_some(EpochCertificate { vote, membership, signatures, cosignatures })
    }
}

#[cfg(test)]
mod tests {
    use super::super::members::Member;
    use super::*;
    use crate::base::NodeSet;
    use crate::crypto::VerifyingKey;

    fn certificate() -> EpochCertificate {
        let member = |id| Member {
            peer: "host:1".into(),
            client: "host:2".into(),
            admin: "host:3".into(),
            ..Member::modelled(NodeId(id), VerifyingKey([id; 32]))
        };
        let members = (1..=4).map(member).collect();
        let membership =
            Membership { epoch: 3, faulty: 1, retired: NodeSet(1 << 9), members, ..Membership::default() };
        let signatures = (1..=3).map(|node| (NodeId(node), Signature([node; 64]))).collect();
        EpochCertificate {
            vote: Vote { slot: Slot(64), digest: Digest([7; 32]) },
            membership,
            signatures,
            cosignatures: Vec::new(),
        }
    }

    #[test]
    fn every_changed_byte_and_every_truncation_is_noticed() {
        let certificate = certificate();
        let body = certificate.body();
        let bytes = body.bytes();
        assert_eq!(EpochCertificate::decode(bytes), Some(certificate.clone()));
        assert!((0..bytes.len()).all(|end| EpochCertificate::decode(&bytes[..end]).is_none()));
        for at in 0..bytes.len() {
            let mut bad = bytes.to_vec();
            bad[at] ^= 1;
            let read = EpochCertificate::decode(&bad);
            assert!(read.is_none_or(|read| read != certificate && *read.body().bytes() == bad), "byte {at}");
        }
        let mut twice = certificate.clone();
        twice.signatures.push(twice.signatures[2]);
        assert_eq!(EpochCertificate::decode(twice.body().bytes()), None, "a signer is counted once");
    }

    #[test]
    fn a_certificate_is_signed_like_its_epoch_votes() {
        let certificate = certificate();
        let (epoch, members) = (3, certificate.membership.digest());
        let epoch_vote = EpochVote { epoch, vote: certificate.vote, members, signature: Signature([5; 64]) };
        assert_eq!(epoch_vote.signed(GroupId(1)), certificate.signed(GroupId(1)));
        assert_ne!(epoch_vote.signed(GroupId(2)), certificate.signed(GroupId(1)));
        assert_eq!(EpochVote::decode(epoch_vote.body().bytes()), Some(epoch_vote));
        let mut other = certificate.clone();
        other.membership.faulty = 0;
        assert_ne!(other.signed(GroupId(1)), certificate.signed(GroupId(1)));
    }
}

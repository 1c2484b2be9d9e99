//! What is signed in every Byzantine protocol: batches, and the end of an epoch. The hash domains say "pbft" because release 0.1.0 did.
//!
//! ```text
//! succession   epoch u64 · slot u64 · digest 32 · members 32 · signature 64
//! certificate  slot u64 · digest 32 · signatures u8 · (node u8 · signature 64)... · membership      (nodes rise)
//!              · in a post-quantum cluster, a cosignature for each signature
//! ```

use super::Batch;
use super::members::{Membership, array};
use crate::base::{Body, Digest, GroupId, NodeId, Slot};
use crate::crypto::{Cosignature, Signature, Signed};
use bytes::BufMut;

/// A slot and a digest: of the value that a replica votes for there, or of the state after it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub struct Vote {
    /// The position in the log.
    pub slot: Slot,
    /// The digest of the value or state.
    pub digest: Digest,
}

/// The digest of no value and of no known state. PBFT gives it to a slot of a new view for which nothing was prepared (TOCS 2002, 4.4).
pub const NULL: Digest = Digest([0; 32]);

/// What an origin signs of a batch.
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

/// "I have executed everything up to here, this is the state, and these are the members from now on": signed by a member of the epoch
/// that ends, once what it says is on its disk.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct EpochVote {
    /// The epoch that begins.
    pub epoch: u64,
    /// The last slot of the one that ends, and the state there.
    pub vote: Vote,
    /// The next membership, by its digest.
    pub members: Digest,
    /// The sender's, over [`EpochVote::signed`].
    pub signature: Signature,
}

/// A quorum's signatures on the start of an epoch. It proves the new membership to anyone who knows the previous one.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct EpochCertificate {
    /// The last slot before it, and the state there.
    pub vote: Vote,
    /// Who is in it.
    pub membership: Membership,
    /// Of members of the epoch before, over [`EpochVote::signed`]; rising by node.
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
    /// What its sender signs.
    pub fn signed(&self, group: GroupId) -> [u8; 32] {
        let mut hasher = blake3::Hasher::new_derive_key("quorate v1 pbft succession");
        hasher.update(&group.0.to_le_bytes());
        hasher.update(&self.content());
        *hasher.finalize().as_bytes()
    }
    /// As the body of a message.
    pub fn body(&self) -> Body {
        let mut out = self.content();
        out.put_slice(&self.signature.0);
        Body::new(out.into())
    }
    /// Reads it back.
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
    /// What each of its signers has signed.
    pub fn signed(&self, group: GroupId) -> [u8; 32] {
        let (epoch, members) = (self.membership.epoch, self.membership.digest());
        EpochVote { epoch, vote: self.vote, members, signature: Signature::NONE }.signed(group)
    }
    /// As the body of a message or record.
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
    /// Reads it back. `None` when the bytes are not exactly what `body` gives.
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
    fn every_byte_counts_and_every_cut_is_noticed() {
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
    fn a_certificate_is_signed_like_its_successions() {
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

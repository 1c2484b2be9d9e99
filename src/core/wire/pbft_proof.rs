//! Evidence of Byzantine behaviour: signed statements that prove their signer faulty. The same encoding is
//! sent, stored on disk and shown to operators.
//!
//! Little endian, with exactly one encoding:
//!
//! ```text
//! "quorate proof 1\n" · group u32 · accused u8 · kind u8 · (length u32 · part)...
//! two-proposals     2 parts: view u64 · signature 64 · (slot u64 · digest 32)...
//! two-checkpoints   2 parts: slot u64 · digest 32 · signature 64
//! two-view-changes  2 parts: a view-change
//! bad-new-view      1 part:  a new-view
//! wrong-checkpoint  slot u64 · digest 32 · signature 64, then digest 32 · (node u8 · signature 64)... (nodes ascending)
//! two-new-views     2 parts: view u64 · digest 32 · signature 64
//! two-successions   2 parts: an epoch vote
//! ```
//!
//! An *epoch vote* is a member's signed statement of the state and the next members at the end of an epoch.
//! In a post-quantum cluster, every signature has an ML-DSA *cosignature*. It ends each part of
//! two-proposals. Where a part has no field for its cosignature, a third part lists the cosignatures.

use super::pbft::{Begun, Change, EpochVote, NewView, Vote};
use super::pbft_change::put_vote;
use crate::base::{Digest, GroupId, NodeId, Slot, View};
use crate::crypto::{COSIGNATURE_BYTES, Cosignature, Signature};
use bytes::{BufMut, Bytes};

/// The assignments that a primary has covered with one signature, with their view.
#[derive(Clone, Debug, PartialEq)]
pub struct SignedProposals {
    /// The view in which the assignment was made.
    pub view: View,
    /// The slots and the digests assigned to them.
    pub votes: Vec<Vote>,
    /// The primary's signature over [`super::pbft::signed_proposals`].
    pub signature: Signature,
    /// The ML-DSA signature of the same digest, in a post-quantum cluster.
    pub cosignature: Cosignature,
}

/// Statements signed by one replica that a correct replica would not have signed.
#[derive(Clone, Debug, PartialEq)]
pub enum Proof {
    /// Two values for one slot of one view.
    Proposals(SignedProposals, SignedProposals),
    /// Two state digests for one slot.
    Checkpoints((Vote, Signature), (Vote, Signature)),
    /// Two view-changes for one view.
    Changes(Box<Change>, Box<Change>),
    /// A new-view whose view-changes do not allow its view to begin.
    NewView(Box<NewView>),
    /// A checkpoint whose digest differs from the one that a quorum has signed.
    Checkpoint {
        /// The accused replica's checkpoint vote, with its signature.
        signed_vote: (Vote, Signature),
        /// The digest that the quorum has signed for the same slot.
        digest: Digest,
        /// The quorum's signatures over `digest`.
        others: Vec<(NodeId, Signature)>,
    },
    /// Two different new-views for one view, each as a signed summary.
    NewViews(Begun, Begun),
    /// Two different votes for the start of one epoch.
    EpochVotes(EpochVote, EpochVote),
}

/// A proof, with the replica that it shows to be faulty and that replica's group.
#[derive(Clone, Debug, PartialEq)]
pub struct Accusation {
    /// The group in which the violation occurred.
    pub group: GroupId,
    /// The replica that is proved faulty.
    pub accused: NodeId,
    /// The signed statements that prove the violation.
    pub proof: Proof,
    /// In a post-quantum cluster, the cosignatures that have no field in `proof`, in the order of their
    /// signatures. `Proof::bare_signatures` gives their number.
    pub cosignatures: Vec<Cosignature>,
}

const MAGIC: &[u8; 16] = b"quorate proof 1\n";
const VOTE: usize = 40;
const SIGNED_VOTE: usize = VOTE + 64;
const _: () = assert!(
    !COSIGNATURE_BYTES.is_multiple_of(VOTE),
    "the length of `SignedProposals` shows whether they are cosigned"
);

impl SignedProposals {
    /// Encodes the view, the signature and the assignments.
    pub fn encode(&self) -> Bytes {
        let mut bytes = Vec::with_capacity(72 + VOTE * self.votes.len());
        bytes.put_u64_le(self.view.0);
        bytes.put_slice(&self.signature.0);
        self.votes.iter().for_each(|vote| put_vote(&mut bytes, vote));
        bytes.put_slice(self.cosignature.bytes());
        bytes.into()
    }
    /// Decodes the assignments. Returns `None` unless `encode` could have produced exactly these bytes.
    pub fn decode(bytes: &[u8]) -> Option<SignedProposals> {
        let (view, rest) = bytes.split_first_chunk::<8>()?;
        let (signature, rest) = rest.split_first_chunk::<64>()?;
        let trailer = if rest.len().is_multiple_of(VOTE) { 0 } else { COSIGNATURE_BYTES };
        let (rest, cosignature) = rest.split_at(rest.len().checked_sub(trailer)?);
        let cosignature = Cosignature::from_bytes(cosignature)?;
        let (votes, left) = rest.as_chunks::<VOTE>();
        let votes = votes.iter().map(read_vote).collect();
        let view = View(u64::from_le_bytes(*view));
        left.is_empty().then_some(SignedProposals {
            view,
            votes,
            signature: Signature(*signature),
            cosignature,
        })
    }
}

fn read_vote(bytes: &[u8; VOTE]) -> Vote {
    let (slot, digest) = bytes.split_at(8);
    let slot = u64::from_le_bytes(slot.try_into().expect("eight bytes"));
    Vote { slot: Slot(slot), digest: Digest(digest.try_into().expect("the rest")) }
}
fn encode_signed_vote((vote, signature): &(Vote, Signature)) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(SIGNED_VOTE);
    put_vote(&mut bytes, vote);
    bytes.put_slice(&signature.0);
    bytes
}
fn read_signed_vote(bytes: &[u8]) -> Option<(Vote, Signature)> {
    let (vote, signature) = bytes.split_first_chunk::<VOTE>()?;
    Some((read_vote(vote), Signature(signature.try_into().ok()?)))
}

/// Encodes a new-view summary like a signed vote, with the view in place of the slot.
fn begun(Begun { view, digest, signature }: &Begun) -> Vec<u8> {
    encode_signed_vote(&(Vote { slot: Slot(view.0), digest: *digest }, *signature))
}
fn read_begun(bytes: &[u8]) -> Option<Begun> {
    let (Vote { slot, digest }, signature) = read_signed_vote(bytes)?;
    Some(Begun { view: View(slot.0), digest, signature })
}

impl Proof {
    fn kind(&self) -> u8 {
        match self {
            Proof::Proposals(..) => 1,
            Proof::Checkpoints(..) => 2,
            Proof::Changes(..) => 3,
            Proof::NewView(_) => 4,
            Proof::Checkpoint { .. } => 5,
            Proof::NewViews(..) => 6,
            Proof::EpochVotes(..) => 7,
        }
    }
    /// Returns the number of the proof's signatures whose cosignature is not stored in the same part.
    pub(crate) fn bare_signatures(&self) -> usize {
        match self {
            Proof::Proposals(..) | Proof::Changes(..) | Proof::NewView(_) => 0,
            Proof::Checkpoints(..) | Proof::NewViews(..) | Proof::EpochVotes(..) => 2,
            Proof::Checkpoint { others, .. } => 1 + others.len(),
        }
    }
    /// Returns the view that the proof is about, if there is one.
    pub fn view(&self) -> Option<View> {
        match self {
            Proof::Proposals(proposals, _) => Some(proposals.view),
            Proof::Changes(change, _) => Some(change.view),
            Proof::NewView(view) => Some(view.view),
            Proof::NewViews(one, _) => Some(one.view),
            // Epoch votes are signed by the members of the epoch that ends.
            Proof::EpochVotes(one, _) => Some(View::first_of(one.epoch.saturating_sub(1))),
            Proof::Checkpoints(..) | Proof::Checkpoint { .. } => None,
        }
    }
    /// Returns the slot of a proof about checkpoints, and zero for any other proof.
    pub fn slot(&self) -> Slot {
        match self {
            Proof::Checkpoints((vote, _), _) | Proof::Checkpoint { signed_vote: (vote, _), .. } => vote.slot,
            _ => Slot::ZERO,
        }
    }
    /// Returns the name of the proof's kind.
    pub fn name(&self) -> &'static str {
        match self {
            Proof::Proposals(..) => "two-proposals",
            Proof::Checkpoints(..) => "two-checkpoints",
            Proof::Changes(..) => "two-view-changes",
            Proof::NewView(_) => "bad-new-view",
            Proof::Checkpoint { .. } => "wrong-checkpoint",
            Proof::NewViews(..) => "two-new-views",
            Proof::EpochVotes(..) => "two-successions",
        }
    }
    /// Describes the violation for operators.
    pub fn describe(&self) -> String {
        match self {
            Proof::Proposals(one, other) => {
                let clash = |a: &&Vote| other.votes.iter().any(|b| a.slot == b.slot && a.digest != b.digest);
                let slot = one.votes.iter().find(clash).map_or(Slot::ZERO, |vote| vote.slot);
                format!("it assigned two values to slot {slot} of view {}", one.view)
            }
            Proof::Checkpoints((one, _), _) => format!("it signed two states at slot {}", one.slot),
            Proof::Changes(one, _) => {
                format!("it sent two different view-change messages for view {}", one.view)
            }
            Proof::NewView(view) => {
                format!(
                    "its new-view message for view {} does not follow from its view-change messages",
                    view.view
                )
            }
            Proof::Checkpoint { signed_vote: (vote, _), others, .. } => {
                let count = others.len();
                format!("its checkpoint at slot {} differs from that of {count} other replicas", vote.slot)
            }
            Proof::NewViews(one, _) => {
                format!("it sent two different new-view messages for view {}", one.view)
            }
            Proof::EpochVotes(one, _) => {
                format!("it signed two different initial states or memberships for epoch {}", one.epoch)
            }
        }
    }
    fn parts(&self) -> Vec<Vec<u8>> {
        match self {
            Proof::Proposals(one, other) => vec![one.encode().into(), other.encode().into()],
            Proof::Checkpoints(one, other) => vec![encode_signed_vote(one), encode_signed_vote(other)],
            Proof::Changes(one, other) => vec![one.encode(), other.encode()],
            Proof::NewView(view) => vec![view.encode()],
            Proof::Checkpoint { signed_vote: false_vote, digest, others } => {
                let mut quorum_part = digest.0.to_vec();
                for (node, signature) in others {
                    quorum_part.put_u8(node.0);
                    quorum_part.put_slice(&signature.0);
                }
                vec![encode_signed_vote(false_vote), quorum_part]
            }
            Proof::NewViews(one, other) => vec![begun(one), begun(other)],
            Proof::EpochVotes(one, other) => {
                [one, other].map(|statement| statement.body().bytes().to_vec()).into()
            }
        }
    }
    fn read(kind: u8, parts: &[&[u8]]) -> Option<Proof> {
        match (kind, parts) {
            (1, [one, other]) => {
                Some(Proof::Proposals(SignedProposals::decode(one)?, SignedProposals::decode(other)?))
            }
            (2, [one, other]) => Some(Proof::Checkpoints(read_signed_vote(one)?, read_signed_vote(other)?)),
            (3, [one, other]) => {
                Some(Proof::Changes(Box::new(Change::decode(one)?), Box::new(Change::decode(other)?)))
            }
            (4, [view]) => Some(Proof::NewView(Box::new(NewView::decode(view)?))),
            (5, [false_vote, quorum_part]) => {
                let (digest, rest) = quorum_part.split_first_chunk::<32>()?;
                let (others, left) = rest.as_chunks::<65>();
                let one = |bytes: &[u8; 65]| {
                    let (node, signature) = bytes.split_first().expect("it has 65 bytes");
                    (NodeId(*node), Signature(signature.try_into().expect("64 are left")))
                };
                let others: Vec<(NodeId, Signature)> = others.iter().map(one).collect();
                let whole = left.is_empty() && others.is_sorted_by(|a, b| a.0 < b.0);
                let (signed_vote, digest) = (read_signed_vote(false_vote)?, Digest(*digest));
                whole.then_some(Proof::Checkpoint { signed_vote, digest, others })
            }
            (6, [one, other]) => Some(Proof::NewViews(read_begun(one)?, read_begun(other)?)),
            (7, [one, other]) => Some(Proof::EpochVotes(EpochVote::decode(one)?, EpochVote::decode(other)?)),
            _ => None,
        }
    }
}

impl Accusation {
    /// Encodes the accusation as it is sent and stored.
    pub fn encode(&self) -> Bytes {
        let mut out = MAGIC.to_vec();
        out.put_u32_le(self.group.0);
        out.put_slice(&[self.accused.0, self.proof.kind()]);
        let cosignatures = self.cosignatures.iter().map(Cosignature::bytes).collect::<Vec<_>>().concat();
        for part in self.proof.parts().into_iter().chain(Some(cosignatures).filter(|part| !part.is_empty())) {
            out.put_u32_le(part.len() as u32);
            out.put_slice(&part);
        }
        out.into()
    }
    /// Decodes an accusation. Returns `None` unless `encode` could have produced exactly these bytes.
    pub fn decode(bytes: &[u8]) -> Option<Accusation> {
        let rest = bytes.strip_prefix(MAGIC)?;
        let (group, rest) = rest.split_first_chunk::<4>()?;
        let (&[accused, kind], mut rest) = rest.split_first_chunk::<2>()?;
        let mut parts = Vec::new();
        while !rest.is_empty() {
            let (length, behind) = rest.split_first_chunk::<4>()?;
            let (part, behind) = behind.split_at_checked(u32::from_le_bytes(*length) as usize)?;
            // No kind of proof has more than three parts.
            if 3 <= parts.len() {
                return None;
            }
            parts.push(part);
            rest = behind;
        }
        let (parts, listed) = parts.split_at(parts.len().min(2));
        let proof = Proof::read(kind, parts)?;
        let cosignatures = match listed.first() {
            Some(list) => Cosignature::list(list)
                .filter(|list| !list.is_empty() && list.len() == proof.bare_signatures())?,
            None => Vec::new(),
        };
        let (group, accused) = (GroupId(u32::from_le_bytes(*group)), NodeId(accused));
        Some(Accusation { group, accused, proof, cosignatures })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::GROUP_ONE;

    fn vote(slot: u64, value: u8) -> Vote {
        Vote { slot: Slot(slot), digest: Digest([value; 32]) }
    }
    fn signature(value: u8) -> Signature {
        Signature([value; 64])
    }

    #[test]
    fn every_kind_round_trips_and_every_truncation_is_noticed() {
        let proposals = |value| SignedProposals {
            view: View(3),
            votes: vec![vote(7, 1), vote(8, value)],
            signature: signature(value),
            cosignature: Default::default(),
        };
        let change = |slot| Change {
            view: View(4),
            node: NodeId(2),
            stable: Slot(slot),
            checkpoints: vec![vote(slot, 1)],
            prepared: Vec::new(),
            accepted: Vec::new(),
            signature: signature(9),
            cosignature: Default::default(),
        };
        let view = NewView {
            view: View(4),
            changes: vec![change(0)],
            signature: signature(5),
            cosignature: Default::default(),
        };
        let begun = |value| Begun { view: View(4), digest: Digest([value; 32]), signature: signature(value) };
        let epoch_vote = |value| EpochVote {
            epoch: 2,
            vote: vote(8, value),
            members: Digest([1; 32]),
            signature: signature(value),
        };
        let all = [
            (Proof::Proposals(proposals(2), proposals(3)), "it assigned two values to slot 8 of view 3"),
            (
                Proof::Checkpoints((vote(8, 1), signature(1)), (vote(8, 2), signature(2))),
                "it signed two states at slot 8",
            ),
            (
                Proof::Changes(Box::new(change(0)), Box::new(change(8))),
                "it sent two different view-change messages for view 4",
            ),
            (
                Proof::NewView(Box::new(view)),
                "its new-view message for view 4 does not follow from its view-change messages",
            ),
            (
                Proof::Checkpoint {
                    signed_vote: (vote(8, 1), signature(1)),
                    digest: Digest([2; 32]),
                    others: vec![(NodeId(1), signature(2)), (NodeId(3), signature(3))],
                },
                "its checkpoint at slot 8 differs from that of 2 other replicas",
            ),
            (Proof::NewViews(begun(1), begun(2)), "it sent two different new-view messages for view 4"),
            (
                Proof::EpochVotes(epoch_vote(1), epoch_vote(2)),
                "it signed two different initial states or memberships for epoch 2",
            ),
        ];
        for (proof, expected) in all {
            assert_eq!(proof.describe(), expected);
            let accusation =
                Accusation { group: GROUP_ONE, accused: NodeId(2), proof, cosignatures: Vec::new() };
            let bytes = accusation.encode();
            assert_eq!(Accusation::decode(&bytes).as_ref(), Some(&accusation));
            assert!(
                (0..bytes.len()).all(|end| Accusation::decode(&bytes[..end]).as_ref() != Some(&accusation))
            );
            for at in 0..bytes.len() {
                let mut bad = bytes.to_vec();
                bad[at] ^= 1;
                assert!(Accusation::decode(&bad).is_none_or(|read| read.encode() == bad), "byte {at}");
            }
        }
    }
}

//! Tests the encodings that only a post-quantum cluster uses, against the fixture `hybrid.hex`. A
//! *cosignature* is the post-quantum signature that accompanies an Ed25519 signature.

use super::frame::Priority;
use super::hello::Packet;
use super::members::{Member, Membership};
use super::opener::Opener;
use super::pbft::{
    Accusation, Change, EpochCertificate, EpochVote, Message, NewView, Proof, SignedProposals, Vote,
};
use super::sealer::Sealer;
use crate::base::hex::to_hex;
use crate::base::{Body, Digest, GROUP_ONE, NodeId, Slot, View};
use crate::crypto::{COSIGNATURE_BYTES, Cosignature, DirectionKeys, HybridSignature, Signature};

/// One message of each kind that carries cosignatures.
fn messages() -> Vec<Message> {
    let (vote, signature) = (Vote { slot: Slot(8), digest: Digest([7; 32]) }, Signature([5; 64]));
    let cosignature = || Cosignature::from_bytes(&[6; COSIGNATURE_BYTES]).unwrap();
    let (view, (checkpoints, prepared, accepted)) = (View(3), Default::default());
    let (node, stable) = (NodeId(2), Slot(8));
    let change =
        Change { view, node, stable, checkpoints, prepared, accepted, signature, cosignature: cosignature() };
    let proposals = SignedProposals { view, votes: vec![vote], signature, cosignature: cosignature() };
    assert_eq!(SignedProposals::decode(&proposals.encode()).as_ref(), Some(&proposals));
    let proof = Proof::Checkpoints((vote, signature), (vote, signature));
    let accusation =
        Accusation { group: GROUP_ONE, accused: node, proof, cosignatures: vec![cosignature(); 2] };
    assert_eq!(Accusation::decode(&accusation.encode()).as_ref(), Some(&accusation));
    let approval = vec![4; 2 * HybridSignature::size(true)];
    let membership =
        Membership { epoch: 1, members: vec![Member::bare(node)], approval, ..Membership::default() };
    let (signatures, cosignatures) = (vec![(node, signature)], vec![cosignature()]);
    vec![
        Message::checkpoint(vote, HybridSignature { classical: signature, cosignature: cosignature() }, true),
        Message::CosignedEpochVote(
            EpochVote { epoch: 1, vote, members: vote.digest, signature },
            cosignature(),
        ),
        Message::ViewChange(change.clone()),
        Message::NewView(
            NewView { view, changes: vec![change], signature, cosignature: cosignature() }.into(),
        ),
        Message::Shown { proposals: Body::new(proposals.encode()) },
        Message::Accuse { proof: Body::new(accusation.encode()) },
        Message::EpochCertificate(EpochCertificate { vote, membership, signatures, cosignatures }),
    ]
}

/// The fixture stores only a digest of each frame, because the frames are long. All frames but the first have
/// renewed keys.
#[test]
fn cosigned_messages_and_renewed_frames_keep_their_encoding() {
    let keys = || DirectionKeys::derive(&[7; 32], false);
    let (mut sealer, mut opener) = (Sealer::new(NodeId(3), keys()), Opener::new(NodeId(3), keys()));
    let mut frames = Vec::new();
    for message in messages().into_iter().map(super::Message::from) {
        sealer.push(Priority::Bulk, GROUP_ONE, &message).unwrap();
        let sealed = if frames.is_empty() {
            sealer.seal(Priority::Bulk)
        } else {
            sealer.renew(Priority::Bulk);
            sealer.seal(Priority::Bulk)
        };
        let (frame, mut opened) = (sealed.parts.concat(), Vec::new());
        opener.open(frame.clone().into(), &mut opened).unwrap();
        assert_eq!(opened[0].message, message);
        frames.push(frame);
    }
    let mut packets = Vec::new();
    Packet::Share(vec![1; 1216]).encode(&mut packets);
    Packet::Proof(Cosignature::from_bytes(&[6; COSIGNATURE_BYTES]).unwrap()).encode(&mut packets);
    let text: String =
        frames.iter().chain([&packets]).map(|bytes| to_hex(&Digest::of(bytes).0) + "\n").collect();
    assert_eq!(text, include_str!("hybrid.hex"));
}

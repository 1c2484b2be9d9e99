//! Tests that in a post-quantum cluster, PBFT accepts no statement that has only a valid Ed25519 signature.
//! It also needs the *cosignature*, the post-quantum half of a hybrid signature. The variables `two` and
//! `three` are the replicas with those ids.

use super::tests::{accusation, deliver_to, sent_messages};
use super::*;
use crate::bft::{CertificateChain, EpochCertificate};
use crate::pbft::{Options, Setup};
use quorate_core::base::GROUP_ONE;
use quorate_core::crypto::{HybridSignature, SecretKey};
use quorate_core::wire::members::{Member, Membership, ReconfigRequest, Signed};
use std::sync::LazyLock;

static KEYS: LazyLock<[SecretKey; 4]> =
    LazyLock::new(|| [1, 2, 3, 4].map(|n| SecretKey::generate([n; 32], true)));

fn operator() -> quorate_core::crypto::SigningKey {
    quorate_core::crypto::SigningKey::generate_operator([9; 32], true)
}
fn membership(epoch: u64) -> Membership {
    let member = |(id, key): (u8, &SecretKey)| Member {
        key: key.public(),
        signing_key: key.signing().public(),
        ..Member::bare(NodeId(id))
    };
    let members = (1..).zip(&*KEYS).map(member).collect();
    Membership { epoch, faulty: 1, operator: operator().public(), members, ..Membership::default() }
}
fn sign(node: u8, message: [u8; 32]) -> HybridSignature {
    KEYS[usize::from(node - 1)].signing().sign_hybrid(&message)
}
fn replica(me: u8) -> Pbft {
    let (first, (cluster, start_epoch, state)) = (membership(0), Default::default());
    let keys = Keyring::new(KEYS[usize::from(me - 1)].signing(), first.signing_keys());
    let (me, members, options) =
        (NodeId(me), first.nodes(), Options { post_quantum: true, ..Options::default() });
    Pbft::new(
        Setup { cluster, group: GROUP_ONE, me, members, start_epoch, state, boot: 1, options, keys },
        Instant::ZERO,
    )
}

#[test]
fn checkpoints_and_the_evidence_made_of_them_need_cosignatures() {
    let checkpoint = |value| {
        let vote = Vote { slot: Slot(Options::default().checkpoint_every), digest: Digest([value; 32]) };
        (vote, sign(4, signed_checkpoint(GROUP_ONE, &vote)))
    };
    let (mut two, (vote, signature)) = (replica(2), checkpoint(1));
    deliver_to(&mut two, 4, Message::Checkpoint { vote, signature: signature.classical, kept: false });
    assert!(!two.has_checkpoint_of(NodeId(4), vote.slot));
    assert!(deliver_to(&mut two, 4, Message::checkpoint(vote, signature, false)).faults.is_empty());
    assert!(two.has_checkpoint_of(NodeId(4), vote.slot));
    let (vote, signature) = checkpoint(2);
    let Some(Message::Accuse { proof }) =
        accusation(&deliver_to(&mut two, 4, Message::checkpoint(vote, signature, false)))
    else {
        panic!("two conflicting checkpoints prove their signer faulty")
    };
    let (whole, three) = (Accusation::decode(proof.bytes()).unwrap(), replica(3));
    assert!(three.rules().proves_fault(&whole));
    assert!(!three.rules().proves_fault(&Accusation { cosignatures: Vec::new(), ..whole }));
}

/// An *assignment* is the primary's choice of a value for a slot. Two different ones prove it faulty only if
/// both have cosignatures.
#[test]
fn assignments_prove_a_primary_faulty_only_with_cosignatures() {
    let proposals = |value| {
        let votes = vec![Vote { slot: Slot(1), digest: Digest([value; 32]) }];
        let HybridSignature { classical, cosignature } =
            sign(1, signed_proposals(GROUP_ONE, View(0), &votes));
        SignedProposals { view: View(0), votes, signature: classical, cosignature }
    };
    let (two, one, other) = (replica(2), proposals(1), proposals(2));
    let is_proof = |other| {
        let proof = Proof::Proposals(one.clone(), other);
        let bytes =
            Accusation { group: GROUP_ONE, accused: NodeId(1), proof, cosignatures: Vec::new() }.encode();
        two.rules().proves_fault(&Accusation::decode(&bytes).unwrap())
    };
    assert!(
        is_proof(other.clone()) && !is_proof(SignedProposals { cosignature: Cosignature::NONE, ..other })
    );
}

#[test]
fn view_changes_and_new_views_need_cosignatures() {
    let change = |node| {
        let (mut replica, mut out) = (replica(node), Outbox::default());
        out.enter(GROUP_ONE);
        replica.leave(Instant::ZERO, View(1), &mut out);
        let of =
            |message: &Message| if let Message::ViewChange(it) = message { Some(it.clone()) } else { None };
        Change::decode(&sent_messages(&out, of)[0].encode()).unwrap()
    };
    let changes = [1, 2, 4].map(change).to_vec();
    let stripped = Change { cosignature: Cosignature::NONE, ..changes[0].clone() };
    let mut three = replica(3);
    assert_eq!(deliver_to(&mut three, 1, Message::ViewChange(stripped)).faults.len(), 1);

    let (signature, cosignature) = Default::default();
    let mut new_view = quorate_core::wire::pbft::NewView { view: View(1), changes, signature, cosignature };
    let signed = sign(2, new_view.signed(GROUP_ONE));
    new_view.signature = signed.classical;
    deliver_to(&mut three, 2, Message::NewView(new_view.clone().into()));
    assert_eq!(three.view(), View(0));
    new_view.cosignature = signed.cosignature;
    deliver_to(&mut three, 2, Message::NewView(new_view.into()));
    assert_eq!((three.view(), three.is_active()), (View(1), true));
}

#[test]
fn a_change_of_members_needs_the_cosignatures_of_the_operator_and_of_a_quorum() {
    let Options { window, checkpoint_every, .. } = Options::default();
    let reconfig =
        ReconfigRequest { cluster: Default::default(), window, checkpoint_every, membership: membership(1) };
    let batch = Signed::decode(&Signed::new(&reconfig, 1, GROUP_ONE, &operator()).bytes()).unwrap();
    let two = replica(2);
    assert_eq!(two.validate_reconfig(&batch), Ok(()));
    assert!(two.validate_reconfig(&reconfig.batch_with(1, &batch.signature.into())).is_err());
    let mut weakened = reconfig.clone();
    weakened.membership.members[0].key = SecretKey::from_entropy([1; 32]).public();
    assert_eq!(ReconfigRequest::decode(&weakened.encode()), None, "one member has a classical key");

    let mut certificate =
        EpochCertificate::unsigned(Vote { slot: Slot(8), digest: Digest([1; 32]) }, membership(1));
    for node in 1..=3 {
        let HybridSignature { classical, cosignature } = sign(node, certificate.signed(GROUP_ONE));
        certificate.signatures.push((NodeId(node), classical));
        certificate.cosignatures.push(cosignature);
    }
    let mut chain = CertificateChain::new(GROUP_ONE, membership(0));
    assert!(!chain.follow(&EpochCertificate { cosignatures: Vec::new(), ..certificate.clone() }));
    assert!(chain.follow(&EpochCertificate::decode(certificate.body().bytes()).unwrap()));
}

/// A resent pre-prepare must not carry an Ed25519 signature without its cosignature. A backup would find it
/// invalid, and distrust a correct primary.
#[test]
fn a_repeated_pre_prepare_has_no_lone_ed25519_signature() {
    let (primary, proposal) = (replica(1), quorate_core::wire::pbft::Proposal::default());
    let repeated = primary.pre_prepares(std::iter::once(proposal), true).next();
    assert!(matches!(repeated, Some(Message::PrePrepare { signature: Signature::NONE, .. })));
}

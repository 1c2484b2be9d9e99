//! Tests PBFT's proofs of faults. Each test feeds individual replicas with messages from Byzantine peers. The
//! variables `one` to `four` are replicas, usually those with these ids, and replica 1 is the first primary.
//!
//! An *assignment* is the primary's choice of a value for a slot. `Message::Shown` carries assignments with
//! the primary's signature, or asks for that signature. An *accusation* carries a proof, and a false one is
//! reported as `Slanders`. A backup *complains* when it asks for a view change but keeps working in the view.

use super::super::checkpoint::EMPTY;
use super::*;
use crate::pbft::{Options, Setup};
use crate::{Input, Protocol};
use quorate_core::base::{Digest, GROUP_ONE, Instant, Stamp};
use quorate_core::crypto::{Keyring, SigningKey};
use quorate_core::wire::pbft::{NewView, Proposal, Status, digest};
use quorate_core::wire::{Entry, Message as Any};
use std::time::Duration;

fn key(node: u8) -> SigningKey {
    SigningKey::from_entropy([node; 32])
}
fn ring(me: u8, nodes: u8) -> Keyring {
    Keyring::new(key(me), (1..=nodes).map(|node| (NodeId(node), key(node).public())))
}
fn replica(me: u8, nodes: u8) -> Pbft {
    replica_with(me, nodes, Options::default())
}
fn replica_with(me: u8, nodes: u8, options: Options) -> Pbft {
    let members = (1..=nodes).map(NodeId).collect();
    let (cluster, start_epoch, state) = Default::default();
    let (me, keys) = (NodeId(me), ring(me, nodes));
    let setup = Setup { cluster, group: GROUP_ONE, me, members, start_epoch, state, boot: 1, options, keys };
    Pbft::new(setup, Instant::ZERO)
}

/// Delivers a message from the node `from` to a replica, ends its turn (one batch of inputs), and returns its
/// output.
pub(super) fn deliver_to(replica: &mut Pbft, from: u8, message: Message) -> Outbox {
    let mut out = Outbox::default();
    out.enter(GROUP_ONE);
    replica.step(Instant::ZERO, Input::Receive { from: NodeId(from), message }, &mut out);
    replica.settle(Instant::ZERO, &mut out);
    replica.check();
    out
}
/// The sent messages that `of` selects.
pub(super) fn sent_messages<T>(out: &Outbox, of: impl Fn(&Message) -> Option<T>) -> Vec<T> {
    let message = |send: &crate::Send| match &send.message {
        Any::Pbft(message) => of(message),
        _ => None,
    };
    out.sends.iter().filter_map(message).collect()
}
pub(super) fn accusation(out: &Outbox) -> Option<Message> {
    sent_messages(out, |message| matches!(message, Message::Accuse { .. }).then(|| message.clone())).pop()
}

/// The first primary's pre-prepare for slot 1. Different timestamps make different values.
fn pre_prepare(stamp: u64) -> Message {
    let entry = Entry { slot: Slot(1), stamp: Stamp(stamp), ..Entry::default() };
    let votes = [Vote { slot: Slot(1), digest: digest(&entry) }];
    let signature = key(1).sign(&signed_proposals(GROUP_ONE, View(0), &votes));
    let proposals = vec![Proposal { entry, ..Proposal::default() }];
    Message::PrePrepare { view: View(0), proposals, signature }
}
/// The checkpoint that `node` signs for a state whose digest is filled with `value`.
fn checkpoint(node: u8, value: u8) -> Message {
    let slot = Slot(Options::default().checkpoint_every);
    let vote = Vote { slot, digest: Digest([value; 32]) };
    let signature = key(node).sign(&signed_checkpoint(GROUP_ONE, &vote));
    Message::Checkpoint { vote, signature, kept: false }
}
/// The proofs that the replica holds, each as the faulty node and the kind of proof.
fn proven_faults(replica: &Pbft) -> Vec<(u8, &'static str)> {
    replica.proofs().map(|(node, kind, _)| (node.0, kind)).collect()
}

#[test]
fn byzantine_node_detected_by_two_assignments_and_everybody_leaves_its_view() {
    let mut two = replica(2, 4);
    assert_eq!(accusation(&deliver_to(&mut two, 1, pre_prepare(5))), None);
    let out = deliver_to(&mut two, 1, pre_prepare(6));
    assert_eq!(proven_faults(&two), [(1, "two-proposals")]);
    assert_eq!(out.fault_proofs.len(), 1, "the proof is output for storage");
    assert_eq!((two.view(), two.is_active()), (View(1), false));
    let accuse = accusation(&out).expect("an accusation is sent");
    let mut three = replica(3, 4);
    let out = deliver_to(&mut three, 2, accuse.clone());
    assert_eq!(
        (proven_faults(&three), three.view()),
        (proven_faults(&two), View(1)),
        "the accusation alone proves the fault"
    );
    assert!(accusation(&out).is_some() && out.faults.is_empty());
    let out = deliver_to(&mut three, 4, accuse);
    assert!(out.fault_proofs.is_empty() && accusation(&out).is_none(), "once is enough");
}

/// The peer was disconnected while the others received the proof.
#[test]
fn proofs_are_resent_to_a_peer_that_reconnects() {
    let mut two = replica(2, 4);
    let lost = |two: &mut Pbft| {
        let mut out = Outbox::default();
        out.enter(GROUP_ONE);
        two.step(Instant::ZERO, Input::Lost { peer: NodeId(3) }, &mut out);
        accusation(&out)
    };
    assert_eq!(lost(&mut two), None);
    deliver_to(&mut two, 1, pre_prepare(5));
    deliver_to(&mut two, 1, pre_prepare(6));
    let mut three = replica(3, 4);
    deliver_to(&mut three, 2, lost(&mut two).expect("the accusation is resent"));
    assert_eq!(proven_faults(&three), [(1, "two-proposals")]);
    assert_eq!(lost(&mut two), None, "a flapping link does not cause a resend each time");
}

/// Like `pre_prepare`, with the given signature.
fn signed(stamp: u64, signature: Signature) -> Message {
    match pre_prepare(stamp) {
        Message::PrePrepare { view, proposals, .. } => Message::PrePrepare { view, proposals, signature },
        _ => unreachable!("the message is a pre-prepare"),
    }
}
fn faults(out: Outbox) -> Vec<FaultKind> {
    out.faults.into_iter().map(|fault| fault.kind).collect()
}

/// A single backup complains but keeps working. Once a second one complains, it leaves the view.
#[test]
fn a_primary_with_invalid_signatures_is_detected_although_it_makes_progress() {
    for (signature, is_byzantine) in [(None, false), (Some(Signature([7; 64])), true)] {
        let mut two = replica(2, 4);
        deliver_to(&mut two, 1, signature.map_or_else(|| pre_prepare(5), |signature| signed(5, signature)));
        let (now, mut out) = (two.deadline().expect("the status timer is set"), Outbox::default());
        out.enter(GROUP_ONE);
        two.step(now, Input::Timeout, &mut out);
        let complains = sent_messages(&out, |message| match message {
            Message::Status(Status { complains, .. }) => Some(*complains),
            _ => None,
        });
        assert_eq!((complains, two.view()), (vec![is_byzantine; 3], View(0)));
        assert_eq!(faults(out), if is_byzantine { vec![FaultKind::BadSignature] } else { Vec::new() });
        let status = Message::Status(Status { complains: true, ..Status::at(View(0), Slot::ZERO) });
        deliver_to(&mut two, 3, status);
        assert_eq!(two.view(), View(u64::from(is_byzantine)));
        assert_eq!(proven_faults(&two), [], "a bad signature is no transferable proof");
    }
}

#[test]
fn equivocation_with_invalid_signatures_is_detected_but_yields_no_proof() {
    let mut two = replica(2, 4);
    assert_eq!(faults(deliver_to(&mut two, 1, signed(5, Signature::NONE))), [FaultKind::BadSignature]);
    let out = deliver_to(&mut two, 1, signed(5, Signature([7; 64])));
    assert_eq!(
        sent_messages(&out, |m| matches!(m, Message::Prepare { .. }).then_some(())).len(),
        1,
        "the backup prepares the proposal"
    );
    assert_eq!(faults(out), []);
    let (view, slot) = (View(0), Slot(1));
    let second = faults(deliver_to(&mut two, 1, pre_prepare(6)));
    assert_eq!(second, [FaultKind::Equivocates { view, slot }, FaultKind::BadSignature]);
    assert_eq!(proven_faults(&two), []);
}

#[test]
fn equivocating_primary_that_splits_the_group_is_proven_faulty_by_its_signatures() {
    let (mut two, mut three) = (replica(2, 4), replica(3, 4));
    let prepare = |out: &Outbox| {
        let of = |message: &Message| matches!(message, Message::Prepare { .. }).then(|| message.clone());
        sent_messages(out, of).pop().expect("a prepare is sent")
    };
    let prepare_of_two = prepare(&deliver_to(&mut two, 1, pre_prepare(5)));
    deliver_to(&mut three, 1, pre_prepare(6));
    let out = deliver_to(&mut three, 2, prepare_of_two.clone());
    let shown = sent_messages(&out, |m| matches!(m, Message::Shown { .. }).then(|| m.clone()));
    assert_eq!(
        (shown.len(), proven_faults(&three).len()),
        (1, 0),
        "a prepare is unsigned, so it proves no fault"
    );
    let again = deliver_to(&mut three, 2, prepare_of_two);
    assert!(sent_messages(&again, |m| matches!(m, Message::Shown { .. }).then_some(())).is_empty());
    deliver_to(&mut two, 3, shown[0].clone());
    assert_eq!(proven_faults(&two), [(1, "two-proposals")]);
    assert_eq!(two.view(), View(1));
}

/// The false accusations have a forged signature, the wrong accused, and two equal assignments. After one of
/// them, the replica ignores even a true accusation from that sender, but accepts it from another.
#[test]
fn a_false_accusation_proves_nothing_and_is_verified_once() {
    let mut two = replica(2, 4);
    let proposals = |stamp| match pre_prepare(stamp) {
        Message::PrePrepare { view, proposals, signature } => {
            let votes = proposals.iter().map(|p| Vote { slot: p.entry.slot, digest: digest(&p.entry) });
            SignedProposals { view, votes: votes.collect(), signature, cosignature: Default::default() }
        }
        _ => unreachable!("the message is a pre-prepare"),
    };
    let accuse = |accused, one, other| {
        let proof = Proof::Proposals(one, other);
        let accusation =
            Accusation { group: GROUP_ONE, accused: NodeId(accused), proof, cosignatures: Vec::new() };
        Message::Accuse { proof: Body::new(accusation.encode()) }
    };
    let forged = SignedProposals { signature: proposals(5).signature, ..proposals(6) };
    for slander in [
        accuse(1, proposals(5), forged),
        accuse(3, proposals(5), proposals(6)),
        accuse(1, proposals(5), proposals(5)),
    ] {
        let mut one = replica(2, 4);
        let out = deliver_to(&mut one, 4, slander.clone());
        assert_eq!((out.faults[0].peer, &out.faults[0].kind), (NodeId(4), &FaultKind::Slanders));
        assert_eq!((proven_faults(&one).len(), one.view()), (0, View(0)));
        deliver_to(&mut two, 4, slander);
    }
    let true_one = accuse(1, proposals(5), proposals(6));
    deliver_to(&mut two, 4, true_one.clone());
    assert_eq!(proven_faults(&two), [], "a replica that accused falsely is ignored afterwards");
    deliver_to(&mut two, 3, true_one);
    assert_eq!(proven_faults(&two), [(1, "two-proposals")]);
}

/// Keyrings hold the keys of native clients and of the operator too.
#[test]
fn signatures_of_clients_prove_no_fault_of_a_client_or_member() {
    let clients = [64, 65, u8::MAX];
    let known = (1..=4).chain(clients).map(|node| (NodeId(node), key(node).public()));
    let signed_vote = |node, value| match checkpoint(node, value) {
        Message::Checkpoint { vote, signature, .. } => (vote, signature),
        _ => unreachable!("the message is a checkpoint"),
    };
    let others = clients.map(|client| (NodeId(client), signed_vote(client, 1).1)).into();
    let of_a_member = Proof::Checkpoint { signed_vote: signed_vote(3, 2), digest: Digest([1; 32]), others };
    for (accused, proof) in
        [(64, Proof::Checkpoints(signed_vote(64, 1), signed_vote(64, 2))), (3, of_a_member)]
    {
        let mut one = replica(1, 4);
        one.keys = Keyring::new(key(1), known.clone());
        let accusation =
            Accusation { group: GROUP_ONE, accused: NodeId(accused), proof, cosignatures: Vec::new() };
        let out = deliver_to(&mut one, 4, Message::Accuse { proof: Body::new(accusation.encode()) });
        assert_eq!((proven_faults(&one), faults(out)), (vec![], vec![FaultKind::Slanders]));
    }
}

#[test]
fn a_false_checkpoint_is_proven_by_a_quorum_in_any_order_of_arrival() {
    for order in [[7, 2, 3, 4, 5, 6], [2, 3, 4, 5, 6, 7]] {
        let mut one = replica(1, 7);
        for node in order {
            assert_eq!(proven_faults(&one).len(), 0);
            deliver_to(&mut one, node, checkpoint(node, if node == 7 { 9 } else { 1 }));
        }
        assert_eq!(proven_faults(&one), [(7, "wrong-checkpoint")]);
    }
    let mut one = replica(1, 7);
    deliver_to(&mut one, 7, checkpoint(7, 1));
    deliver_to(&mut one, 7, checkpoint(7, 2));
    assert_eq!(proven_faults(&one), [(7, "two-checkpoints")]);
    let Message::Checkpoint { vote, .. } = checkpoint(6, 1) else {
        unreachable!("the message is a checkpoint")
    };
    deliver_to(&mut one, 6, Message::Checkpoint { vote, signature: Signature::NONE, kept: false });
    assert!(!one.has_checkpoint_of(NodeId(6), vote.slot) && one.has_checkpoint_of(NodeId(7), vote.slot));
}

/// Replica 2 signs a new-view without any view-changes. That moves nobody to view 1, and a later view change
/// skips that view, whose primary is proven faulty.
#[test]
fn an_unjustified_new_view_proves_its_primary_faulty() {
    let mut one = replica(1, 4);
    let mut new_view = NewView {
        view: View(1),
        changes: Vec::new(),
        signature: Signature::NONE,
        cosignature: Default::default(),
    };
    new_view.signature = key(2).sign(&new_view.signed(GROUP_ONE));
    deliver_to(&mut one, 3, Message::NewView(new_view.into()));
    assert_eq!(proven_faults(&one), [(2, "bad-new-view")]);
    assert_eq!(one.view(), View(0), "one faulty replica cannot force a view change");
    one.leave(Instant::ZERO, View(1), &mut Outbox::default());
    assert_eq!(one.view(), View(2), "the view of a proven faulty primary is skipped");
}

/// A new-view for view 1 with the view-changes of these nodes.
fn new_view_from(nodes: [u8; 3]) -> NewView {
    let change = |node| {
        let (view, stable, checkpoints) = (View(1), Slot::ZERO, vec![EMPTY]);
        let (prepared, accepted, signature) = Default::default();
        let change = Change {
            view,
            node: NodeId(node),
            stable,
            checkpoints,
            prepared,
            accepted,
            signature,
            cosignature: Default::default(),
        };
        Change { signature: key(node).sign(&change.signed(GROUP_ONE)), ..change }
    };
    let new_view = NewView {
        view: View(1),
        changes: nodes.map(change).into(),
        signature: Signature::NONE,
        cosignature: Default::default(),
    };
    NewView { signature: key(2).sign(&new_view.signed(GROUP_ONE)), ..new_view }
}

#[test]
fn two_new_views_for_one_view_prove_the_primary_faulty() {
    let mut one = replica(1, 4);
    deliver_to(&mut one, 2, Message::NewView(new_view_from([1, 2, 3]).into()));
    assert_eq!((one.view(), proven_faults(&one).len()), (View(1), 0));
    let out = deliver_to(&mut one, 3, Message::NewView(new_view_from([1, 2, 4]).into()));
    assert_eq!((proven_faults(&one), one.view()), (vec![(2, "two-new-views")], View(2)));
    let mut three = replica(3, 4);
    deliver_to(&mut three, 1, accusation(&out).expect("an accusation is sent"));
    assert_eq!(proven_faults(&three), proven_faults(&one));
}

#[test]
fn two_different_epoch_votes_prove_their_signer_faulty() {
    let mut one = replica(1, 4);
    for value in [1, 2] {
        let (vote, members) = (Vote { slot: Slot(8), digest: Digest([1; 32]) }, Digest([value; 32]));
        let statement = EpochVote { epoch: 1, vote, members, signature: Signature::NONE };
        let signature = key(4).sign(&statement.signed(GROUP_ONE));
        deliver_to(&mut one, 4, Message::EpochVote(EpochVote { signature, ..statement }));
    }
    assert_eq!(proven_faults(&one), [(4, "two-successions")]);
}

/// Under this epoch's members and keys, a correct new-view from another epoch may look invalid, and so may a
/// correct accusation.
#[test]
fn only_contradictions_count_as_proof_from_another_epoch_and_are_verified_once() {
    let mut one = replica(1, 4);
    let accuse = |one: &mut Pbft, proof| {
        let accusation = Accusation { group: GROUP_ONE, accused: NodeId(2), proof, cosignatures: Vec::new() };
        deliver_to(one, 3, Message::Accuse { proof: Body::new(accusation.encode()) }).faults.len()
    };
    let view = View::first_of(1);
    let mut new_view =
        NewView { view, changes: Vec::new(), signature: Signature::NONE, cosignature: Default::default() };
    new_view.signature = key(2).sign(&new_view.signed(GROUP_ONE));
    let proposals = |value, signer: u8| {
        let votes = vec![Vote { slot: Slot(1), digest: Digest([value; 32]) }];
        let signature = key(signer).sign(&signed_proposals(GROUP_ONE, view, &votes));
        SignedProposals { view, votes, signature, cosignature: Default::default() }
    };
    assert_eq!(accuse(&mut one, Proof::NewView(Box::new(new_view))), 0);
    assert!(
        proven_faults(&one).is_empty() && one.evidence.from_other_epochs.is_empty(),
        "the proof is neither verified nor kept"
    );
    let mut other = replica(1, 4);
    assert_eq!(accuse(&mut other, Proof::Proposals(proposals(1, 2), proposals(2, 2))), 0);
    assert_eq!(proven_faults(&other), [(2, "two-proposals")]);
    assert_eq!(
        accuse(&mut one, Proof::Proposals(proposals(1, 7), proposals(2, 7))),
        0,
        "the proof is signed with an earlier key"
    );
    assert_eq!(accuse(&mut one, Proof::Proposals(proposals(1, 2), proposals(2, 2))), 0);
    assert_eq!(proven_faults(&one), [], "no further proof is checked in this epoch");
    one.evidence.forgive(NodeSet::default());
    assert_eq!(accuse(&mut one, Proof::Proposals(proposals(1, 2), proposals(2, 2))), 0);
    assert_eq!(proven_faults(&one), proven_faults(&other));
}

#[test]
fn views_of_a_faulty_replica_are_skipped_even_after_a_restart() {
    let mut one = replica(1, 7);
    for value in [1, 2] {
        deliver_to(&mut one, 2, checkpoint(2, value));
    }
    assert_eq!(
        (proven_faults(&one), one.view()),
        (vec![(2, "two-checkpoints")], View(0)),
        "the faulty replica is not the current primary"
    );
    let proofs: Vec<Body> = one.proofs().map(|(.., body)| body.clone()).collect();
    let mut again = replica(1, 7);
    proofs.iter().for_each(|proof| again.recall(proof));
    again.recall(&Body::new(bytes::Bytes::from_static(b"rotten")));
    assert_eq!(proven_faults(&again), proven_faults(&one));
    for mut replica in [one, again] {
        let mut out = Outbox::default();
        replica.leave(Instant::ZERO, View(1), &mut out);
        assert_eq!(replica.view(), View(2));
    }
}

#[test]
fn no_view_is_skipped_if_more_than_f_replicas_are_proven_faulty() {
    let mut one = replica(1, 4);
    for node in [2, 3] {
        for value in [1, 2] {
            deliver_to(&mut one, node, checkpoint(node, value));
        }
    }
    assert_eq!(proven_faults(&one).len(), 2);
    let mut out = Outbox::default();
    one.leave(Instant::ZERO, View(1), &mut out);
    assert_eq!(one.view(), View(1));
}

const SIGN_PAUSE: Duration = Duration::from_millis(10);

/// Replica `me` of four, in a group whose primary signs its assignments after sending them.
fn late_signing_replica(me: u8) -> Pbft {
    replica_with(me, 4, Options { sign_pause: SIGN_PAUSE, ..Options::default() })
}
/// Lets a replica do the work that is due at `now`.
fn at(replica: &mut Pbft, now: Instant) -> Outbox {
    let mut out = Outbox::default();
    out.enter(GROUP_ONE);
    replica.step(now, Input::Timeout, &mut out);
    replica.settle(now, &mut out);
    replica.check();
    out
}
/// Fires the replica's status timer.
fn fire_status_timer(replica: &mut Pbft) -> Outbox {
    let now = replica.peers.status_at();
    at(replica, now)
}
fn unsigned(stamp: u64) -> Message {
    signed(stamp, Signature::NONE)
}
fn shown(out: &Outbox) -> Vec<Message> {
    sent_messages(out, |message| matches!(message, Message::Shown { .. }).then(|| message.clone()))
}
/// The first primary's delayed signature on its assignment of slot 1.
fn signed_later(stamp: u64) -> Message {
    let Message::PrePrepare { view, proposals, signature } = pre_prepare(stamp) else { unreachable!() };
    let votes = proposals.iter().map(|p| Vote { slot: p.entry.slot, digest: digest(&p.entry) }).collect();
    Message::Shown {
        proposals: Body::new(
            SignedProposals { view, votes, signature, cosignature: Default::default() }.encode(),
        ),
    }
}

#[test]
fn a_primary_signs_many_assignments_at_once_and_again_on_request() {
    let (mut one, mut two) = (late_signing_replica(1), late_signing_replica(2));
    let assign = |one: &mut Pbft, now| {
        let mut out = Outbox::default();
        out.enter(GROUP_ONE);
        one.assign(Default::default()).expect("it leads");
        one.settle(now, &mut out);
        out
    };
    let mut pre_prepares = Vec::new();
    for ms in [0, 3, 9] {
        let out = assign(&mut one, Instant(ms * 1_000_000));
        pre_prepares
            .extend(sent_messages(&out, |m| matches!(m, Message::PrePrepare { .. }).then(|| m.clone())));
        assert!(shown(&out).is_empty());
    }
    assert_eq!(pre_prepares.len(), 3);
    pre_prepares.into_iter().for_each(|message| assert!(deliver_to(&mut two, 1, message).faults.is_empty()));
    let at_once = shown(&at(&mut one, Instant::ZERO.after(SIGN_PAUSE)));
    assert_eq!(at_once.len(), 1);
    // The signatures are lost in transit.
    let asks = (0..3).find_map(|_| shown(&fire_status_timer(&mut two)).pop()).expect("it asks");
    let again = shown(&deliver_to(&mut one, 2, asks.clone()));
    assert_eq!(again, at_once);
    assert!(shown(&deliver_to(&mut one, 2, asks)).is_empty(), "each answer costs a signature");
    deliver_to(&mut two, 1, again[0].clone());
    assert!(two.slots.iter().all(|(_, place)| !place.said.is_empty()) && two.slots.count() == 3);
    assert!(shown(&fire_status_timer(&mut two)).is_empty() && !two.complains());
}

#[test]
fn backups_complain_in_this_view_about_a_primary_that_withholds_signatures() {
    let mut two = late_signing_replica(2);
    deliver_to(&mut two, 1, unsigned(5));
    let mut asked = 0;
    while !two.complains() {
        asked += shown(&fire_status_timer(&mut two)).len();
        assert!(
            two.peers.status_at() < Instant::ZERO.after(Duration::from_secs(10)),
            "the backup never complains"
        );
    }
    assert!(2 <= asked, "{asked}");
    deliver_to(&mut two, 1, signed_later(5));
    fire_status_timer(&mut two);
    assert!(!two.complains(), "a late signature causes no complaint");
}

#[test]
fn a_primary_that_equivocates_before_signing_is_distrusted_or_proven_faulty() {
    let mut two = late_signing_replica(2);
    deliver_to(&mut two, 1, unsigned(5));
    let (view, slot) = (View(0), Slot(1));
    let second = faults(deliver_to(&mut two, 1, unsigned(6)));
    assert_eq!(second, [FaultKind::Equivocates { view, slot }, FaultKind::BadSignature]);
    assert!(two.complains() && proven_faults(&two).is_empty());
    // The primary signs both values, for one backup, or for two that then compare them.
    deliver_to(&mut two, 1, signed_later(5));
    deliver_to(&mut two, 1, signed_later(6));
    assert_eq!(proven_faults(&two), [(1, "two-proposals")]);
    let (mut two, mut three) = (late_signing_replica(2), late_signing_replica(3));
    let of_prepare = |m: &Message| matches!(m, Message::Prepare { .. }).then(|| m.clone());
    let prepare_of_two = sent_messages(&deliver_to(&mut two, 1, unsigned(5)), of_prepare).remove(0);
    deliver_to(&mut three, 1, unsigned(6));
    assert!(
        shown(&deliver_to(&mut three, 2, prepare_of_two)).is_empty(),
        "there is no signed proposal to forward yet"
    );
    deliver_to(&mut two, 1, signed_later(5));
    let shown = shown(&deliver_to(&mut three, 1, signed_later(6))).remove(0);
    deliver_to(&mut two, 3, shown);
    assert_eq!(proven_faults(&two), [(1, "two-proposals")]);
}

#[test]
fn a_backup_that_got_a_different_value_distrusts_the_primary_without_a_signature() {
    let mut four = late_signing_replica(4);
    deliver_to(&mut four, 1, unsigned(6));
    let Message::PrePrepare { view, proposals, .. } = unsigned(5) else { unreachable!() };
    let slot = Slot(1);
    let prepare = Message::Prepare { view, votes: vec![Vote { slot, digest: digest(&proposals[0].entry) }] };
    assert_eq!(faults(deliver_to(&mut four, 2, prepare.clone())), []);
    assert!(!four.complains(), "one conflicting prepare may come from a faulty replica");
    assert_eq!(faults(deliver_to(&mut four, 3, prepare)), [FaultKind::Equivocates { view, slot }]);
    assert!(four.complains());
    // Here the backup learns of the other value only when it is decided.
    let mut four = late_signing_replica(4);
    deliver_to(&mut four, 1, unsigned(6));
    let commit = Message::Commit { view, votes: vec![Vote { slot, digest: digest(&proposals[0].entry) }] };
    let heard = [1, 2, 3].map(|node| faults(deliver_to(&mut four, node, commit.clone())).len());
    assert_eq!((heard, four.complains()), ([0, 0, 1], true));
}

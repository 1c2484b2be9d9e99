//! Tests the native client's state machine alone, with replies that the tests construct. The group has four
//! replicas, so f is 1.
//!
//! Writes, ordered reads and fast reads each have their own *lane* (request stream). A *fast read* goes to
//! all replicas without being ordered. A lone write names the replicas whose replies it *awaits*, and the
//! others may defer theirs. `Core::demand` submits a request, and `Core::chartered` delivers an epoch
//! certificate.

use super::*;
use quorate_core::base::Slot;
use quorate_core::wire::members::{Member, Membership};
use quorate_core::wire::pbft::{self, Vote};
use quorate_resp::{Op, batch};

const REPLICAS: usize = 4;
const CLIENT: NodeId = NodeId(64);
const RETRY: Duration = Duration::from_millis(100);
const WITHIN: Duration = Duration::from_secs(2);

fn key(id: u8) -> SigningKey {
    SigningKey::from_entropy([id; 32])
}
fn membership(epoch: u64, ids: impl IntoIterator<Item = u8>) -> Membership {
    let member = |id: u8| Member::modelled(NodeId(id), key(id).public());
    let members: Vec<Member> = ids.into_iter().map(member).collect();
    let faulty = Quorum::most(members.len()).f() as u8;
    Membership { epoch, faulty, members, ..Membership::default() }
}
/// The epoch certificate of `membership`, signed by `signers`.
fn certificate(membership: Membership, signers: &[u8]) -> EpochCertificate {
    let vote = Vote { slot: Slot(64 * membership.epoch), digest: Digest([1; 32]) };
    let mut certificate = EpochCertificate::unsigned(vote, membership);
    let signed = certificate.signed(quorate_core::base::GROUP_ONE);
    certificate.signatures = signers.iter().map(|id| (NodeId(*id), key(*id).sign(&signed))).collect();
    certificate
}
fn core(auth: Auth, fast_reads: bool) -> Core {
    let settings = Settings {
        group: quorate_core::base::GROUP_ONE,
        me: CLIENT,
        boot: 7,
        fast_reads,
        auth,
        retry_after: RETRY,
        answer_within: WITHIN,
    };
    let chain = CertificateChain::new(settings.group, membership(0, 1..=REPLICAS as u8));
    let mut core = Core::new(settings, chain, SigningKey::from_entropy([5; 32]));
    core.timeout(Instant::ZERO);
    assert_eq!(std::mem::take(&mut core.outgoing).len(), REPLICAS, "it asks whether these are the members");
    core
}
fn commands(count: usize) -> Bytes {
    batch::encode(Op::Get, &[b"key"]).repeat(count).into()
}
fn write(core: &mut Core, now: Instant, sequence: u64) {
    core.demand(now, Demand::Write { sequence, body: Body::new(commands(1)), growth: 10, left: now });
}
fn read(core: &mut Core, now: Instant, id: u64) {
    core.demand(now, Demand::Read { id, body: commands(1) });
}
/// The members that the client has asked for epoch certificates, and the epoch that it reported.
fn asked(core: &mut Core) -> (Vec<u8>, u64) {
    let mut epoch = 0;
    let mut to = Vec::new();
    core.outgoing.retain(|outgoing| {
        let wire::Message::Pbft(pbft::Message::Status(pbft::Status { view, .. })) = &outgoing.message else {
            return true;
        };
        to.push(outgoing.to.0);
        epoch = view.epoch();
        false
    });
    (to, epoch)
}
/// The sent batches, each as recipient, lane (request stream), sequence number, `min_pending`, attempt, and
/// whether it was signed.
fn sent(core: &mut Core) -> Vec<(u8, u8, u64, u64, u32, bool)> {
    let one = |outgoing: Outgoing| match outgoing.message {
        wire::Message::Forward(Message::Batch { batch, attempt }) => {
            let signed = batch.signature != Default::default();
            (outgoing.to.0, batch.origin.lane, batch.sequence, batch.min_pending, attempt, signed)
        }
        wire::Message::Forward(Message::Read { lane, id, .. }) => (outgoing.to.0, lane, id, 0, 0, false),
        other => panic!("a client says nothing else: {other:?}"),
    };
    asked(core);
    core.outgoing.drain(..).map(one).collect()
}
/// Delivers the reply `text` of replica `from` to the batch `sequence` of `lane`, in epoch 0.
fn reply(core: &mut Core, from: u8, lane: u8, sequence: u64, text: &'static [u8]) {
    reply_of(0, core, from, lane, sequence, text);
}
fn reply_of(epoch: u64, core: &mut Core, from: u8, lane: u8, sequence: u64, text: &'static [u8]) {
    core.receive(Instant::ZERO, NodeId(from), replied(epoch, lane, sequence, text));
}
fn replied(epoch: u64, lane: u8, sequence: u64, text: &'static [u8]) -> Message {
    let body = Body::new(Bytes::from_static(text));
    let digest = body.digest();
    Message::Replied(Reply { boot: 7, lane, sequence, leader: NodeId(2), epoch, digest, body })
}
/// Takes the answers to the front end, each as the request's number and its replies, or `None` for an unknown
/// outcome.
fn answers(core: &mut Core) -> Vec<(u64, Option<Bytes>)> {
    let one = |answer: Answer| match answer {
        Answer::Write { sequence, replies, .. } => (sequence, Some(replies)),
        Answer::Read { id, replies, .. } => (id, Some(replies)),
        Answer::WriteFailed { sequence, why: Failure::Indeterminate } => (sequence, None),
        Answer::ReadFailed { id, why: Failure::Indeterminate } => (id, None),
        other => panic!("{other:?}"),
    };
    core.answers.drain(..).map(one).collect()
}
const RIGHT: &[u8] = b"+OK\r\n";
const WRONG: &[u8] = b":666\r\n";

#[test]
fn a_signed_batch_goes_to_the_primary_and_is_answered_by_f_plus_one_equal_replies() {
    let mut core = core(Auth::Sign, false);
    write(&mut core, Instant::ZERO, 1);
    assert_eq!(sent(&mut core), [(1, WRITES, 1, 1, 1, true)]);
    reply(&mut core, 4, WRITES, 1, WRONG);
    reply(&mut core, 4, WRITES, 1, WRONG);
    reply(&mut core, 1, WRITES, 1, RIGHT);
    assert_eq!(answers(&mut core), [], "each replica counts once");
    reply(&mut core, 2, WRITES, 1, RIGHT);
    assert_eq!(answers(&mut core), [(1, Some(Bytes::from_static(RIGHT)))]);
    assert_eq!((core.counters().contradicted, core.primary()), (1, NodeId(2)), "f + 1 say who leads");
    reply(&mut core, 3, WRITES, 1, RIGHT);
    assert_eq!(answers(&mut core), [], "answered once");
}

/// The awaited replicas of each batch that was sent.
fn awaited(core: &mut Core) -> Vec<Vec<u8>> {
    asked(core);
    let one = |outgoing: Outgoing| match outgoing.message {
        wire::Message::Forward(Message::Batch { batch, .. }) => {
            batch.awaited.iter().map(|node| node.0).collect()
        }
        other => panic!("it was asked to write: {other:?}"),
    };
    core.outgoing.drain(..).map(one).collect()
}

#[test]
fn a_lone_write_awaits_just_enough_replicas_and_late_ones_are_ranked_last() {
    let mut core = core(Auth::Sign, false);
    write(&mut core, Instant::ZERO, 1);
    assert_eq!(awaited(&mut core), [[1, 2]]);
    // A reply that others have overtaken is not late.
    for (sequence, now, next) in [(1, Instant::ZERO, [1, 2]), (2, Instant::ZERO.after(DEFERRAL_MAX), [3, 4])]
    {
        for (from, text) in [(1, WRONG), (3, RIGHT), (4, RIGHT)] {
            core.receive(now, NodeId(from), replied(0, WRITES, sequence, text));
        }
        assert_eq!(answers(&mut core).len(), 1);
        write(&mut core, Instant::ZERO, sequence + 1);
        assert_eq!(awaited(&mut core), [next]);
    }
    // A slow reply counts as late even if it is the last one that is needed.
    for from in [3, 4] {
        core.receive(Instant::ZERO.after(DEFERRAL_MAX), NodeId(from), replied(0, WRITES, 3, RIGHT));
    }
    write(&mut core, Instant::ZERO, 4);
    assert_eq!(awaited(&mut core), [[1, 3]]);
    write(&mut core, Instant::ZERO, 5);
    assert_eq!(awaited(&mut core), [[0; 0]], "two are not alone");
    core.timeout(Instant::ZERO.after(RETRY));
    assert_eq!(awaited(&mut core), [[0; 0]; 2 * REPLICAS], "what all hear of anybody may answer");
}

#[test]
fn a_batch_of_reads_awaits_no_particular_replica_because_its_reply_may_be_long() {
    let (mut core, now) = (core(Auth::Sign, false), Instant::ZERO);
    core.demand(now, Demand::Write { sequence: 1, body: Body::new(commands(1)), growth: 0, left: now });
    assert_eq!(awaited(&mut core), [[0; 0]]);
}

#[test]
fn with_fast_reads_no_replica_may_defer_its_reply() {
    let mut core = core(Auth::Sign, true);
    write(&mut core, Instant::ZERO, 1);
    assert_eq!(awaited(&mut core), [[0; 0]]);
}

#[test]
fn replies_from_non_members_or_for_earlier_incarnations_are_ignored() {
    let mut core = core(Auth::Sign, false);
    write(&mut core, Instant::ZERO, 1);
    for from in [5, 64] {
        reply(&mut core, from, WRITES, 1, RIGHT);
    }
    let body = Body::new(Bytes::from_static(RIGHT));
    for from in 1..=4 {
        let reply = Reply {
            boot: 6,
            lane: WRITES,
            sequence: 1,
            leader: NodeId(1),
            epoch: 0,
            digest: body.digest(),
            body: body.clone(),
        };
        core.receive(Instant::ZERO, NodeId(from), Message::Replied(reply));
    }
    assert!(answers(&mut core).is_empty() && core.len() == 1);
}

#[test]
fn an_unanswered_batch_is_resent_signed_to_all_and_finally_has_an_unknown_outcome() {
    let mut core = core(Auth::Mac, false);
    write(&mut core, Instant::ZERO, 1);
    write(&mut core, Instant::ZERO, 2);
    assert_eq!(sent(&mut core), [1, 2].map(|sequence| (1, WRITES, sequence, 1, 1, false)));
    reply(&mut core, 1, WRITES, 2, RIGHT);
    reply(&mut core, 3, WRITES, 2, RIGHT);
    assert_eq!(answers(&mut core).len(), 1);
    let later = Instant::ZERO.after(RETRY);
    assert_eq!(core.deadline(), later);
    core.timeout(later);
    assert_eq!(sent(&mut core), [1, 2, 3, 4].map(|to| (to, WRITES, 1, 1, 2, true)));
    core.timeout(later.after(RETRY));
    assert_eq!(sent(&mut core), [], "the pause grows");
    core.timeout(later.after(RETRY * 2));
    assert_eq!(sent(&mut core), [1, 2, 3, 4].map(|to| (to, WRITES, 1, 1, 3, true)));
    core.timeout(Instant::ZERO.after(WITHIN));
    assert_eq!((answers(&mut core), core.is_empty()), (vec![(1, None)], true));
}

#[test]
fn an_unsigned_batch_carries_a_mac_for_each_replica_of_the_epoch() {
    let mut core = core(Auth::Mac, false);
    core.chartered(Instant::ZERO, &certificate(membership(1, 2..=5), &[1, 2, 3]));
    write(&mut core, Instant::ZERO, 1);
    asked(&mut core);
    let message = core.outgoing.pop().expect("it goes to the primary").message;
    let wire::Message::Forward(Message::Batch { batch, .. }) = message else { panic!("{message:?}") };
    let said = signed_batch(quorate_core::base::GROUP_ONE, &batch);
    for replica in 2..=5 {
        let keys = Keyring::new(key(replica), [(CLIENT, key(5).public())]);
        let mac = batch.macs.of(NodeId(replica)).expect("a member");
        assert!(keys.is_from(CLIENT, &said, mac));
    }
    assert_eq!((batch.macs.macs().len(), batch.signature), (4, Default::default()));
}

#[test]
fn all_batches_after_a_lost_one_are_resent_with_it() {
    let mut core = core(Auth::Sign, false);
    write(&mut core, Instant::ZERO, 1);
    write(&mut core, Instant::ZERO.after(RETRY / 2), 2);
    sent(&mut core);
    core.timeout(Instant::ZERO.after(RETRY));
    let again: Vec<_> = sent(&mut core).iter().map(|s| (s.2, s.0)).collect();
    assert_eq!(again, [1, 2].map(|sequence| [1, 2, 3, 4].map(|to| (sequence, to))).concat());
    let silent_behind = |core: &mut Core| {
        reply(core, 1, WRITES, 1, RIGHT);
        reply(core, 2, WRITES, 1, RIGHT);
        assert_eq!(answers(core).len(), 1);
        core.timeout(Instant::ZERO.after(RETRY * 3));
        sent(core).iter().map(|s| s.2).collect::<Vec<_>>()
    };
    assert_eq!(silent_behind(&mut core), [2; 4]);
}

#[test]
fn a_replica_that_asks_for_signatures_gets_them_at_once_and_from_then_on() {
    let mut core = core(Auth::Mac, false);
    write(&mut core, Instant::ZERO, 1);
    sent(&mut core);
    let refused = |boot: u64, from: u8, why: Refusal| {
        (NodeId(from), Message::Refused { boot, lane: WRITES, sequence: 1, attempt: 1, why })
    };
    for (from, message) in
        [refused(6, 2, Refusal::Unsigned), refused(7, 9, Refusal::Unsigned), refused(7, 2, Refusal::Draining)]
    {
        core.receive(Instant::ZERO, from, message);
        assert_eq!(
            sent(&mut core),
            [],
            "refusals for an old incarnation, from a non-member or for another reason are ignored"
        );
    }
    let (from, message) = refused(7, 2, Refusal::Unsigned);
    core.receive(Instant::ZERO, from, message.clone());
    assert_eq!(sent(&mut core), [1, 2, 3, 4].map(|to| (to, WRITES, 1, 1, 2, true)));
    core.receive(Instant::ZERO, from, message);
    write(&mut core, Instant::ZERO, 2);
    assert_eq!(sent(&mut core), [(1, WRITES, 2, 1, 1, true)]);
}

#[test]
fn batches_after_an_abandoned_one_are_resent_with_a_higher_min_pending() {
    let mut core = core(Auth::Sign, false);
    write(&mut core, Instant::ZERO, 1);
    let later = Instant::ZERO.after(WITHIN / 2);
    write(&mut core, later, 2);
    sent(&mut core);
    core.timeout(Instant::ZERO.after(WITHIN));
    assert_eq!(answers(&mut core), [(1, None)]);
    assert_eq!(sent(&mut core), [1, 2, 3, 4].map(|to| (to, WRITES, 2, 2, 2, true)));
}

#[test]
fn an_arriving_reply_extends_the_wait_up_to_a_limit() {
    let mut core = core(Auth::Sign, false);
    write(&mut core, Instant::ZERO, 1);
    for times in 1..=EXTENSIONS_MAX + 1 {
        assert_eq!(answers(&mut core), []);
        core.extend(Instant::ZERO.after(WITHIN * times));
        core.timeout(Instant::ZERO.after(WITHIN * times));
    }
    assert_eq!(answers(&mut core), [(1, None)]);
}

#[test]
fn a_long_reply_comes_from_one_replica_and_counts_when_others_confirm_its_digest() {
    let mut core = core(Auth::Sign, false);
    write(&mut core, Instant::ZERO, 1);
    let digest = Digest::of(RIGHT);
    for from in [1, 2] {
        let reply = Reply {
            boot: 7,
            lane: WRITES,
            sequence: 1,
            leader: NodeId(1),
            epoch: 0,
            digest,
            body: Body::EMPTY,
        };
        core.receive(Instant::ZERO, NodeId(from), Message::Replied(reply));
    }
    assert_eq!(answers(&mut core), [], "enough digests match, but no replica has sent the full reply");
    reply(&mut core, 2, WRITES, 1, RIGHT);
    assert_eq!(answers(&mut core), [(1, Some(Bytes::from_static(RIGHT)))]);
}

#[test]
fn a_batch_whose_reply_body_is_withheld_is_resent_soon_without_later_batches() {
    let mut core = core(Auth::Sign, false);
    (1..=2).for_each(|sequence| write(&mut core, Instant::ZERO, sequence));
    sent(&mut core);
    for from in [1, 2] {
        let (leader, digest) = (NodeId(1), Digest::of(RIGHT));
        let reply = Reply { boot: 7, lane: WRITES, sequence: 1, leader, epoch: 0, digest, body: Body::EMPTY };
        core.receive(Instant::ZERO, NodeId(from), Message::Replied(reply));
    }
    let soon = Instant::ZERO.after(BODY_PAUSE);
    assert!(BODY_PAUSE < RETRY && core.deadline() <= soon);
    core.timeout(soon);
    assert_eq!(sent(&mut core), [1, 2, 3, 4].map(|to| (to, WRITES, 1, 1, 2, true)), "the second is not lost");
    reply(&mut core, 2, WRITES, 1, RIGHT);
    assert_eq!(answers(&mut core), [(1, Some(Bytes::from_static(RIGHT)))]);
}

#[test]
fn with_fast_reads_both_reads_and_writes_need_2f_plus_1_equal_replies() {
    let mut core = core(Auth::Sign, true);
    read(&mut core, Instant::ZERO, 1);
    assert_eq!(sent(&mut core), [1, 2, 3, 4].map(|to| (to, FAST_READS, 1, 0, 0, false)));
    write(&mut core, Instant::ZERO, 1);
    for lane in [FAST_READS, WRITES] {
        (1..=2).for_each(|from| reply(&mut core, from, lane, 1, RIGHT));
        assert_eq!(answers(&mut core), [], "f + 1 replicas may all have missed a write");
        reply(&mut core, 4, lane, 1, RIGHT);
        assert_eq!(answers(&mut core).len(), 1);
    }
    assert_eq!((core.counters().fast, core.counters().fallen_back), (1, 0));
}

#[test]
fn a_fast_read_with_conflicting_or_too_few_replies_is_ordered() {
    let mut core = core(Auth::Sign, true);
    read(&mut core, Instant::ZERO, 1);
    read(&mut core, Instant::ZERO, 2);
    sent(&mut core);
    reply(&mut core, 1, FAST_READS, 1, RIGHT);
    reply(&mut core, 2, FAST_READS, 1, WRONG);
    assert_eq!(sent(&mut core), [], "two more may agree with either");
    reply(&mut core, 3, FAST_READS, 1, b":1\r\n");
    assert_eq!(sent(&mut core), [(2, ORDERED_READS, 1, 1, 1, true)]);
    core.timeout(Instant::ZERO.after(RETRY));
    let ordered: Vec<u64> = sent(&mut core).iter().filter(|s| s.1 == ORDERED_READS).map(|s| s.2).collect();
    assert!(ordered.contains(&2), "{ordered:?}");
    (1..=3).for_each(|from| reply(&mut core, from, ORDERED_READS, 2, RIGHT));
    (1..=3).for_each(|from| reply(&mut core, from, ORDERED_READS, 1, RIGHT));
    assert_eq!(answers(&mut core).iter().map(|a| a.0).collect::<Vec<_>>(), [2, 1]);
    assert_eq!(core.counters().fallen_back, 2);
}

#[test]
fn without_fast_reads_a_read_is_ordered_from_the_start_and_f_plus_one_are_enough() {
    let mut core = core(Auth::Sign, false);
    read(&mut core, Instant::ZERO, 9);
    assert_eq!(sent(&mut core), [(1, ORDERED_READS, 1, 1, 1, true)]);
    (3..=4).for_each(|from| reply(&mut core, from, ORDERED_READS, 1, RIGHT));
    assert_eq!(answers(&mut core), [(9, Some(Bytes::from_static(RIGHT)))]);
}

#[test]
fn at_most_a_window_of_batches_is_in_flight() {
    let mut core = core(Auth::Sign, false);
    for sequence in 1..=WINDOW as u64 {
        assert!(core.has_room());
        write(&mut core, Instant::ZERO, sequence);
    }
    assert!(!core.has_room());
    (1..=2).for_each(|from| reply(&mut core, from, WRITES, 1, RIGHT));
    assert!(core.has_room());
}

#[test]
fn a_new_epoch_changes_the_members_and_the_quorum_and_pending_batches_are_resent() {
    let mut core = core(Auth::Sign, false);
    write(&mut core, Instant::ZERO, 1);
    reply(&mut core, 4, WRITES, 1, RIGHT);
    sent(&mut core);
    core.timeout(Instant::ZERO.after(ASK_EVERY));
    assert_eq!(asked(&mut core), (vec![1, 2, 3, 4], 0));
    let next = membership(1, 3..=9);
    core.chartered(Instant::ZERO, &certificate(next.clone(), &[1, 4, 9]));
    assert_eq!((core.lineage().latest().epoch, sent(&mut core).len()), (0, 4), "one of them is no member");
    core.chartered(Instant::ZERO, &certificate(next, &[1, 3, 4]));
    let again: Vec<_> = sent(&mut core).iter().map(|s| (s.0, s.2)).collect();
    assert_eq!(again, [3, 4, 5, 6, 7, 8, 9].map(|to| (to, 1)));
    assert_eq!(core.primary(), NodeId(3));
    core.timeout(Instant::ZERO.after(ASK_EVERY));
    assert_eq!(asked(&mut core), (vec![3, 4, 5, 6, 7, 8, 9], 1), "there may be more to follow");
    for from in [1, 2] {
        reply_of(1, &mut core, from, WRITES, 1, RIGHT);
    }
    for from in [5, 6] {
        reply_of(1, &mut core, from, WRITES, 1, RIGHT);
    }
    assert_eq!(
        answers(&mut core),
        [],
        "two of seven may be faulty, and the fourth reply was for another epoch"
    );
    reply_of(1, &mut core, 9, WRITES, 1, RIGHT);
    assert_eq!(answers(&mut core).len(), 1);
}

#[test]
fn a_reply_of_another_epoch_does_not_count_but_triggers_a_certificate_request() {
    let mut core = core(Auth::Sign, true);
    read(&mut core, Instant::ZERO, 1);
    sent(&mut core);
    let soon = Instant::ZERO.after(ASK_PAUSE);
    core.timeout(soon);
    assert_eq!(asked(&mut core).0, Vec::<u8>::new(), "no replica has replied yet");
    for from in 1..=4 {
        reply_of(3, &mut core, from, FAST_READS, 1, RIGHT);
    }
    assert_eq!((answers(&mut core), core.deadline()), (vec![], soon));
    core.timeout(soon);
    assert_eq!(asked(&mut core), (vec![1, 2, 3, 4], 0));
    (1..=3).for_each(|from| reply(&mut core, from, FAST_READS, 1, RIGHT));
    assert_eq!((answers(&mut core).len(), core.counters().of_other_epochs), (1, 4));
}

/// The group's latency is half a second, five times `RETRY`. `again` counts the resends after each write,
/// which must stop once the client has adapted its timeout.
#[test]
fn resends_stop_once_the_client_has_adapted_to_a_slow_group() {
    let slow = 5 * RETRY;
    let mut core = core(Auth::Sign, false);
    let mut again = Vec::new();
    for sequence in 1..=6 {
        let begun = Instant::ZERO.after(2 * slow * sequence as u32);
        write(&mut core, begun, sequence);
        while core.deadline() < begun.after(slow) {
            core.timeout(core.deadline());
        }
        for from in [1, 2] {
            let body = Body::new(Bytes::from_static(RIGHT));
            let (lane, leader, digest) = (WRITES, NodeId(1), body.digest());
            let reply = Reply { boot: 7, lane, sequence, leader, epoch: 0, digest, body };
            core.receive(begun.after(slow), NodeId(from), Message::Replied(reply));
        }
        assert_eq!(answers(&mut core).len(), 1);
        again.push(core.counters().again);
    }
    assert_eq!(
        again,
        [2, 3, 3, 3, 3, 3],
        "a retransmission gives no sample, and the timeout stays long until one arrives"
    );
}

#[test]
fn if_every_write_is_slow_all_replicas_are_awaited_in_turn_except_a_silent_one() {
    let (mut core, mut named) = (core(Auth::Sign, false), Vec::new());
    for sequence in 1..=8 {
        write(&mut core, Instant::ZERO, sequence);
        let first = awaited(&mut core).concat();
        for from in first.iter().chain(&[2, 3]).filter(|from| **from != 1) {
            core.receive(
                Instant::ZERO.after(DEFERRAL_MAX),
                NodeId(*from),
                replied(0, WRITES, sequence, RIGHT),
            );
        }
        named.extend(first);
    }
    assert_eq!(named.iter().filter(|node| **node == 1).count(), 1);
    assert!(named.contains(&3) && named.contains(&4), "{named:?}");
}

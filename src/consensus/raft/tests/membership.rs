//! Tests Raft membership changes on a single core: refusals, recovery, joining and eligibility for
//! leadership.
//!
//! The `TestBed` is node `A`, and the test plays its peers. `durable` completes its log writes, and
//! `time_out` fires its next timer. A *configuration* is a log entry with a membership. A *generation* counts
//! the earlier holders of a node's position. A *marker* is the snapshot without content that a witness gets.

use super::*;
use crate::ReconfigError;
use quorate_core::base::hex::to_hex;
use quorate_core::wire::members::{Member, MemberId, Members, Membership, ReconfigRequest};
use quorate_core::wire::raft::Signal;

const D: NodeId = NodeId(4);

fn initial() -> Membership {
    Membership { members: [A, B, C].map(Member::bare).into(), ..Membership::default() }
}
/// The membership that follows `now` on the way to its edited form. It is a joint one if the voters change.
fn changed(now: &Membership, edit: impl FnOnce(&mut Membership)) -> Membership {
    let mut target = now.clone();
    edit(&mut target);
    now.change_to(target)
}
fn add_learner(membership: &mut Membership, node: NodeId, generation: u32) {
    membership.admit(MemberId::at(node, generation).unwrap(), Member::bare(node));
    membership.learners.insert(node);
}
fn request(next: &Membership) -> Batch {
    ReconfigRequest::immediate(ClusterId::default(), next.clone()).batch(1)
}
fn configuration(term: u64, slot: u64, next: &Membership) -> Entry {
    let Batch { origin, body, .. } = request(next);
    Entry { origin, body, kind: EntryKind::Batch, ..entry(term, slot) }
}
/// An append whose preceding entry has the (slot, term) `prev`.
fn append(term: u64, prev: (u64, u64), commit: u64, entries: Vec<Entry>) -> Message {
    let (prev_slot, prev_term) = (Slot(prev.0), Term(prev.1));
    Message::Append { term: Term(term), prev_slot, prev_term, commit: Slot(commit), entries, round: 0 }
}
/// The epochs of the committed and of the pending membership.
fn epochs(raft: &Raft) -> [Option<u64>; 2] {
    [raft.membership(), raft.pending_membership()].map(|it| it.map(|(_, membership)| membership.epoch))
}
fn recovered(records: &[Record], snapshot: Mark, base: Base) -> Raft {
    let setup = Setup { me: A, members: initial().nodes(), options: Options::default(), seed: 1 };
    let mut replay = Replay::new(&setup.options);
    records.iter().for_each(|record| replay.record(record.clone()).unwrap());
    Raft::recover_from(setup, Instant::ZERO, snapshot, replay, base).unwrap()
}

#[test]
fn an_invalid_change_is_refused_with_its_reason() {
    let mut bed = TestBed::leader(Options::default());
    let first = changed(&initial(), |m| add_learner(m, D, 0));
    assert_eq!(
        TestBed::follower().raft.validate_reconfig(&request(&first)),
        Err(ReconfigError::NotLeader { leader: None })
    );
    assert_eq!(bed.raft.validate_reconfig(&request(&first)), Err(ReconfigError::LeaderChanging));
    bed.acknowledge(B, 1, 0);
    let refusal = |bed: &TestBed, now: &Membership, edit: &dyn Fn(&mut Membership)| {
        bed.raft.validate_reconfig(&request(&changed(now, edit))).unwrap_err()
    };
    let at_once = |m: &mut Membership| m.admit(MemberId::new(4).unwrap(), Member::bare(D));
    assert_eq!(refusal(&bed, &initial(), &at_once), ReconfigError::NotLearner { node: D });
    assert_eq!(
        refusal(&bed, &initial(), &|m| m.retire(B)),
        ReconfigError::Quorum { reachable: 1, voters: 2, needed: 2 }
    );
    assert_eq!(refusal(&bed, &initial(), &|m| m.learners = m.nodes()), ReconfigError::NoVoter);
    assert_eq!(
        refusal(&bed, &initial(), &|m| m.witnesses.extend([C])),
        ReconfigError::WitnessChanges { node: C }
    );
    bed.input(Input::Request { from: A, batch: request(&first) });
    assert_eq!(refusal(&bed, &first, &|m| m.retire(C)), ReconfigError::UnderWay { boundary: Slot(2) });
    bed.durable();
    bed.acknowledge(B, 2, 0);
    assert_eq!(refusal(&bed, &initial(), &|m| m.retire(C)), ReconfigError::Epoch { found: 1, known: 1 });
    let behind = ReconfigError::Behind { node: D, matched: Slot::ZERO, needed: Slot(2) };
    assert_eq!(refusal(&bed, &first, &|m| m.learners.remove(D)), behind);
    bed.acknowledge(D, 2, 0);
    assert_eq!(bed.raft.validate_reconfig(&request(&changed(&first, |m| m.learners.remove(D)))), Ok(()));
}

#[test]
fn a_configuration_is_used_from_its_append_and_leaves_with_its_entry() {
    let first = changed(&initial(), |m| add_learner(m, D, 0));
    let joint = changed(&first, |m| m.retire(B));
    let mut bed = TestBed::follower();
    bed.receive(B, append(1, (0, 0), 0, vec![configuration(1, 1, &first), configuration(1, 2, &joint)]));
    assert_eq!(epochs(&bed.raft), [Some(1), Some(2)], "the second proves that the first is committed");
    assert!(!bed.raft.is_quorum([A, B].into_iter().collect()));
    assert_eq!(epochs(&recovered(&bed.out.records, Mark::ZERO, Base::default())), [Some(1), Some(2)]);
    bed.receive(C, append(2, (1, 1), 0, vec![entry(2, 2)]));
    assert!(bed.raft.is_quorum([A, B].into_iter().collect()));
    assert_eq!(epochs(&recovered(&bed.out.records, Mark::ZERO, Base::default())), [Some(1), None]);
    let snapshot = Mark { slot: Slot(9), term: Term(3), stamp: Stamp(9) };
    let base = Base { snapshot: Members::at(Slot(8), joint.target()), ..Base::default() };
    assert_eq!(epochs(&recovered(&bed.out.records, snapshot, base)), [Some(3), None]);
}

/// The core is a new node (generation 1) at the position of the removed node `A`. It ignores appends until
/// the leader welcomes it, and grants no vote until its log has the membership that adds it.
#[test]
fn a_returning_position_is_not_taken_for_its_predecessor() {
    let joint = changed(&initial(), |m| m.retire(A));
    let again = changed(&joint.target(), |m| add_learner(m, A, 1));
    let mut bed = TestBed::follower();
    bed.raft = recovered(&[], Mark::ZERO, Base { generation: 1, ..Base::default() });
    let grants = |bed: &mut TestBed, term| {
        let (term, last_slot, last_term) = (Term(term), Slot(9), Term(5));
        bed.receive(C, Message::Vote { term, last_slot, last_term, pre: false, transfer: true });
        bed.raft.vote() == Some(C)
    };
    bed.receive(C, append(1, (0, 0), 0, vec![entry(1, 1)]));
    assert!(
        bed.sent().is_empty() && bed.raft.last() == Slot::ZERO,
        "a deposed leader would count its answer"
    );
    bed.receive(B, Message::Signal { term: Term(2), signal: Signal::Welcome { generation: 1 } });
    bed.receive(B, append(2, (0, 0), 0, vec![configuration(2, 1, &joint)]));
    bed.time_out();
    assert_eq!(bed.raft.role(), Role::Follower);
    assert!(!grants(&mut bed, 3));
    bed.receive(
        B,
        append(4, (1, 2), 3, vec![configuration(2, 2, &joint.target()), configuration(2, 3, &again)]),
    );
    assert!(grants(&mut bed, 5));
}

#[test]
fn an_ineligible_leader_asks_each_member_once_and_then_serves() {
    let mut bed = TestBed::leader(Options { check_quorum: false, ..Options::default() });
    bed.raft.set_eligible(false);
    let mut asked = Vec::new();
    for _ in 0..4 {
        bed.acknowledge(B, 1, 0);
        bed.acknowledge(C, 1, 0);
        asked.extend(
            bed.sent().into_iter().filter(|it| matches!(it.2, Message::TimeoutNow { .. })).map(|it| it.1),
        );
        bed.now = bed.now.after(Options::default().election_max);
    }
    assert_eq!(asked, [B, C]);
    bed.propose(1);
    assert_eq!(bed.raft.last(), Slot(2));
    let mut bed = TestBed::follower();
    bed.raft.set_eligible(false);
    bed.append(1, (0, 0), 0, &[1]);
    bed.receive(B, Message::TimeoutNow { term: Term(1) });
    assert_eq!(bed.raft.role(), Role::Follower);
    bed.time_out();
    assert_eq!(bed.raft.role(), Role::PreCandidate, "it may be the only one that can win");
}

/// D is to replace B beside the witness C, and lacks the committed slot 4. A and B hold slot 5 too.
fn replacement_beside_a_witness() -> TestBed {
    let mut now = changed(&initial(), |m| add_learner(m, D, 0));
    now.witnesses.insert(C);
    let mut bed = TestBed::follower();
    bed.receive(B, append(2, (0, 0), 2, vec![entry(2, 1), configuration(2, 2, &now)]));
    bed.receive(B, Message::TimeoutNow { term: Term(2) });
    bed.durable();
    bed.receive(B, Message::VoteReply { term: Term(3), granted: true, pre: false });
    bed.durable();
    [B, C, D].into_iter().for_each(|node| bed.acknowledge(node, 3, 0));
    bed.propose(1);
    bed.durable();
    bed.acknowledge(B, 4, 0);
    let joint = changed(&now, |m| {
        m.learners.remove(D);
        m.retire(B);
    });
    bed.input(Input::Request { from: A, batch: request(&joint) });
    bed.propose(2);
    bed.durable();
    bed.acknowledge(B, 5, 0);
    bed.acknowledge(D, 3, 0);
    assert_eq!((bed.raft.commit(), epochs(&bed.raft)), (Slot(4), [Some(1), None]));
    bed
}

#[test]
fn a_new_voter_that_stalls_beside_a_witness_replaces_nobody() {
    let mut bed = replacement_beside_a_witness();
    for _ in 0..4 {
        bed.now = bed.now.after(Options::default().election_max);
        bed.acknowledge(B, 5, 0);
    }
    assert_eq!((bed.raft.commit(), epochs(&bed.raft)), (Slot(5), [Some(1), None]));
}

#[test]
fn a_witness_gets_the_entries_that_a_new_voter_lacks() {
    let mut bed = replacement_beside_a_witness();
    bed.acknowledge(D, 4, 0);
    assert_eq!((bed.raft.commit(), epochs(&bed.raft)), (Slot(4), [Some(1), Some(2)]));
    bed.durable();
    bed.clear();
    bed.now = bed.now.after(Options::default().heartbeat * 2);
    bed.input(Input::Timeout);
    let sent: Vec<Message> = bed.sent().into_iter().filter(|it| it.1 == C).map(|it| it.2).collect();
    assert!(sent.iter().any(|it| matches!(it, Message::Marker { slot: Slot(4), .. })), "{sent:?}");
    assert_eq!(sent.iter().flat_map(entries_of).collect::<Vec<_>>(), [5, 6]);
}

#[test]
fn the_stored_form_of_a_marker_stays_readable() {
    let mut now =
        changed(&initial(), |m| [D, NodeId(5)].into_iter().for_each(|node| add_learner(m, node, 1)));
    (now.witnesses, now.staged, now.approval) = (NodeSet(1 << 4), NodeSet(1 << 5), vec![7; 3]);
    let joint = changed(&now, |m| {
        m.learners.remove(D);
        m.retire(C);
    });
    let state = Members::at(Slot(8), joint);
    assert_eq!(Members::decode(&state.bytes()), Some(state.clone()));
    let (slot, term, stamp, members) = (Slot(9), Term(2), Stamp(3), Body::new(state.bytes().into()));
    let record = Record::Marker { group: GROUP_ONE, slot, term, stamp, reset: true, members };
    let stored = record.clone().store(Ticket(1));
    assert_eq!(Record::load(&stored), Ok(record.clone()));
    let text = format!("{}\n{}\n", to_hex(stored.meta.bytes()), to_hex(stored.body.bytes()));
    assert_eq!(text, include_str!("../../../core/wire/marker_with_roles.hex"));
    let raft = recovered(&[record], Mark::ZERO, Base::default());
    assert_eq!((raft.is_witness(), raft.commit(), epochs(&raft)), (true, slot, [Some(2), None]));
}

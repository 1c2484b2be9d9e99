//! Tests a single Raft core by giving it inputs and comparing its output with the rules of Ongaro's Raft
//! thesis. Tests of whole clusters are in `sim`.
//!
//! The core is node `A`, and the test plays its peers and its disk. A *ticket* is a log record's sequence
//! number, and a message may wait until a ticket is durable. `Outbox::ships` holds the core's requests for
//! disk reads. A *canary* is a deliberate bug that a test must detect.

mod deferral;
mod lease;
mod membership;

use super::*;
use crate::{Fault, Fetch, RecoveryError, Send, Target};
use bytes::Bytes;
#[cfg(feature = "canaries")]
use quorate_core::base::canary::{self, Canary};
use quorate_core::base::{Body, GROUP_ONE, Origin, Ticket};
use quorate_core::wire::raft::AppendOutcome;

const A: NodeId = NodeId(1);
const B: NodeId = NodeId(2);
const C: NodeId = NodeId(3);

/// The core of node `A`, with its output and its clock.
struct TestBed {
    raft: Raft,
    out: Outbox,
    now: Instant,
}

impl TestBed {
    fn of(nodes: u8, options: Options) -> TestBed {
        let members = (1..=nodes).map(NodeId).collect();
        let raft = Raft::new(Setup { me: A, members, options, seed: 1 }, Instant::ZERO);
        let mut out = Outbox::default();
        out.enter(GROUP_ONE);
        TestBed { raft, out, now: Instant::ZERO }
    }
    fn follower() -> TestBed {
        TestBed::of(3, Options::default())
    }
    /// The leader of term 1 in a group of three. Its no-op at slot 1 is durable, and nothing is acknowledged.
    fn leader(options: Options) -> TestBed {
        TestBed::leader_of(3, options)
    }
    /// Like `leader`, in a group of `nodes` replicas.
    fn leader_of(nodes: u8, options: Options) -> TestBed {
        let mut bed = TestBed::of(nodes, options);
        bed.time_out();
        let voters = || (2..=1 + nodes / 2).map(NodeId);
        voters().for_each(|from| {
            bed.receive(from, Message::VoteReply { term: Term(1), granted: true, pre: true })
        });
        bed.durable();
        voters().for_each(|from| {
            bed.receive(from, Message::VoteReply { term: Term(1), granted: true, pre: false })
        });
        bed.durable();
        assert_eq!((bed.raft.role(), bed.raft.last()), (Role::Leader, Slot(1)));
        bed.clear();
        bed
    }
    fn clear(&mut self) {
        self.out.sends.clear();
        self.out.records.clear();
        self.out.commits.clear();
    }
    /// Gives the core an input, ends its turn, and checks its invariants.
    fn input(&mut self, input: Input<Message>) {
        self.raft.step(self.now, input, &mut self.out);
        self.raft.settle(self.now, &mut self.out);
        self.raft.check();
    }
    /// Advances the clock to the core's next deadline, and fires the timer.
    fn time_out(&mut self) {
        self.now = self.raft.deadline().unwrap();
        self.input(Input::Timeout);
    }
    fn receive(&mut self, from: NodeId, message: Message) {
        self.input(Input::Receive { from, message });
    }
    /// Tells the core that all its records so far are durable.
    fn durable(&mut self) {
        let ticket = self.out.last_ticket();
        self.input(Input::Durable { ticket });
    }
    fn propose(&mut self, sequence: u64) {
        self.input(Input::Propose { batch: batch(sequence), clock: Stamp(sequence) });
    }
    /// Delivers a follower's reply that its log matches up to `slot`. `round` is the heartbeat round that it
    /// confirms for reads.
    fn acknowledge(&mut self, from: NodeId, slot: u64, round: u64) {
        let outcome = AppendOutcome::Matched { slot: Slot(slot) };
        self.receive(from, Message::AppendReply { term: self.raft.term(), outcome, round });
    }
    /// Delivers an append from the leader `B` of `term`. `prev` is the (slot, term) of the preceding entry,
    /// and `terms` has the term of each new entry.
    fn append(&mut self, term: u64, prev: (u64, u64), commit: u64, terms: &[u64]) {
        let entries = (prev.0 + 1..).zip(terms).map(|(slot, term)| entry(*term, slot)).collect();
        self.receive(B, append_message(term, prev, commit, entries));
    }
    /// The messages sent since the last call, each with the log write (ticket) that it waits for.
    fn sent(&mut self) -> Vec<(Option<Ticket>, NodeId, Message)> {
        let one = |send: Send| {
            let quorate_core::wire::Message::Raft(message) = send.message else {
                panic!("only of this protocol")
            };
            match send.to {
                Target::One(to) => (send.after, to, message),
                Target::Others => (send.after, NodeId(0), message),
            }
        };
        self.out.sends.drain(..).map(one).collect()
    }
    /// The slots committed since the last call.
    fn committed(&mut self) -> Vec<u64> {
        self.out.commits.drain(..).map(|c| c.entry.slot.0).collect()
    }
    /// The term of each entry in the log.
    fn terms(&self) -> Vec<u64> {
        (1..=self.raft.last().0).map(|s| self.raft.log().term_at(Slot(s)).unwrap().0).collect()
    }
}

fn batch(sequence: u64) -> Batch {
    let origin = Origin { node: A, lane: 0, boot: 1 };
    let body = Body::new(Bytes::from(sequence.to_le_bytes().to_vec()));
    Batch { origin, sequence, min_pending: 1, body, ..Batch::default() }
}
fn entry(term: u64, slot: u64) -> Entry {
    Entry { term: Term(term), slot: Slot(slot), stamp: Stamp(slot), ..Entry::default() }
}
fn append_message(term: u64, prev: (u64, u64), commit: u64, entries: Vec<Entry>) -> Message {
    let (prev_slot, prev_term) = (Slot(prev.0), Term(prev.1));
    Message::Append { term: Term(term), prev_slot, prev_term, commit: Slot(commit), entries, round: 0 }
}
/// A chunk of the snapshot at slot 3 of term 2.
fn snapshot_chunk(offset: u64, total: u64, body: &'static [u8]) -> Message {
    let body = Body::new(Bytes::from_static(body));
    Message::Chunk { term: Term(2), slot: Slot(3), slot_term: Term(2), stamp: Stamp(3), offset, total, body }
}
/// A follower's reply that its log matches up to `slot`.
fn reply(term: u64, slot: u64) -> Message {
    Message::AppendReply { term: Term(term), outcome: AppendOutcome::Matched { slot: Slot(slot) }, round: 0 }
}
/// The slots of an append's entries.
fn entries_of(message: &Message) -> Vec<u64> {
    match message {
        Message::Append { entries, .. } => entries.iter().map(|e| e.slot.0).collect(),
        _ => Vec::new(),
    }
}

#[test]
fn a_leader_counts_its_own_copy_only_when_it_is_durable() {
    let mut bed = TestBed::leader(Options::default());
    bed.acknowledge(B, 1, 0);
    assert_eq!(bed.committed(), [1]);
    bed.propose(1);
    bed.acknowledge(B, 2, 0);
    assert_eq!(bed.committed(), [0u64; 0], "one durable copy is no majority");
    bed.durable();
    assert_eq!(bed.committed(), [2]);
}

#[test]
fn an_entry_of_an_older_term_does_not_commit_by_being_counted() {
    let mut bed = TestBed::follower();
    bed.append(1, (0, 0), 0, &[1]);
    bed.durable();
    bed.time_out();
    bed.receive(C, Message::VoteReply { term: Term(2), granted: true, pre: true });
    bed.durable();
    bed.receive(C, Message::VoteReply { term: Term(2), granted: true, pre: false });
    bed.durable();
    assert_eq!(bed.terms(), [1, 2]);
    bed.acknowledge(C, 1, 0);
    assert_eq!(bed.committed(), [0u64; 0]);
    bed.acknowledge(C, 2, 0);
    assert_eq!(bed.committed(), [1, 2]);
}

#[test]
fn an_acknowledgement_waits_for_its_write_and_a_heartbeat_does_not() {
    let mut bed = TestBed::follower();
    bed.append(1, (0, 0), 0, &[1]);
    bed.durable();
    bed.sent();
    bed.append(1, (1, 1), 0, &[1, 1]);
    let ticket = bed.out.last_ticket();
    assert_eq!(bed.sent(), [(Some(ticket), B, reply(1, 3))]);
    bed.append(1, (3, 1), 0, &[]);
    let (actual, sent) = (bed.sent(), [(None, B, reply(1, 1)), (Some(ticket), B, reply(1, 3))]);
    assert_eq!(actual, sent, "what is durable at once, the rest when it is");
    bed.durable();
    bed.append(1, (3, 1), 0, &[]);
    assert_eq!(bed.sent(), [(None, B, reply(1, 3))]);
}

#[test]
fn a_follower_commits_only_entries_known_to_match() {
    let mut bed = TestBed::follower();
    bed.append(1, (0, 0), 0, &[1, 1, 1]);
    // The leader of term 2 confirms only slot 1. Its entries at slots 2 and 3 may differ from the follower's.
    bed.append(2, (1, 1), 3, &[]);
    assert_eq!(bed.committed(), [1]);
    bed.append(2, (1, 1), 3, &[2]);
    assert_eq!((bed.committed(), bed.terms()), (vec![2], vec![1, 2]));
}

#[test]
fn a_timestamp_may_fall_only_with_a_new_term() {
    let early = |term, slot| Entry { stamp: Stamp::ZERO, ..entry(term, slot) };
    let mut bed = TestBed::follower();
    bed.append(1, (0, 0), 0, &[1]);
    bed.receive(B, append_message(1, (1, 1), 0, vec![early(1, 2)]));
    assert_eq!((bed.terms(), bed.out.faults.len()), (vec![1], 1));
    bed.receive(B, append_message(3, (1, 1), 0, vec![entry(1, 2), early(3, 3)]));
    assert_eq!((bed.terms(), bed.out.faults.len()), (vec![1, 1, 3], 1));
}

#[test]
fn a_late_shorter_append_removes_nothing() {
    let mut bed = TestBed::follower();
    bed.append(1, (0, 0), 0, &[1, 1, 1]);
    bed.append(1, (0, 0), 0, &[1]);
    assert_eq!(bed.terms(), [1, 1, 1]);
    assert_eq!(bed.sent().last().unwrap().2, reply(1, 3));
}

#[test]
fn a_conflict_is_searched_for_a_term_at_a_time() {
    let mut bed = TestBed::follower();
    bed.append(4, (0, 0), 0, &[1, 1, 2, 2, 4, 4]);
    bed.durable();
    bed.sent();
    bed.append(5, (6, 3), 0, &[]);
    let outcome = AppendOutcome::Conflict { prev_slot: Slot(6), slot: Slot(4), term: Term(2) };
    assert!(
        bed.sent()
            .iter()
            .any(|(_, _, m)| matches!(m, Message::AppendReply { outcome: o, .. } if *o == outcome))
    );
}

#[test]
fn a_lost_append_is_found_by_one_probe_and_resent_once() {
    let mut bed = TestBed::leader(Options { max_log_entries_per_append: 1, ..Options::default() });
    bed.acknowledge(B, 1, 0);
    (1..=3).for_each(|sequence| bed.propose(sequence));
    bed.clear();
    // Slot 2 was lost: 3 and 4 do not match.
    for prev in [2, 3] {
        let outcome = AppendOutcome::Conflict { prev_slot: Slot(prev), slot: Slot(1), term: Term(1) };
        bed.receive(B, Message::AppendReply { term: Term(1), outcome, round: 0 });
    }
    let asked = bed.sent();
    assert_eq!(asked.len(), 1, "the second answer says nothing new: {asked:?}");
    assert!(
        matches!(asked[0].2, Message::Append { prev_slot: Slot(1), .. })
            && entries_of(&asked[0].2).is_empty()
    );
    bed.acknowledge(B, 1, 0);
    assert_eq!(bed.sent().iter().flat_map(|(_, _, m)| entries_of(m)).collect::<Vec<_>>(), [2, 3, 4]);
}

#[test]
fn a_late_acknowledgement_does_not_answer_a_probe() {
    let (mut bed, peer) = (TestBed::leader(Options::default()), NodeId(2));
    (1..=4).for_each(|sequence| bed.propose(sequence));
    let outcome = AppendOutcome::Conflict { prev_slot: Slot(4), slot: Slot(3), term: Term(1) };
    bed.receive(peer, Message::AppendReply { term: Term(1), outcome, round: 0 });
    bed.sent();
    for (slot, resent) in [(2, vec![]), (3, vec![4, 5])] {
        bed.acknowledge(peer, slot, 0);
        let sent = bed.sent().into_iter().filter(|(_, to, _)| *to == peer);
        assert_eq!(Vec::from_iter(sent.flat_map(|(.., message)| entries_of(&message))), resent);
    }
}

#[test]
fn the_window_bounds_appends_in_flight_but_not_heartbeats() {
    let options = Options { max_log_entries_per_append: 1, window_appends_max: 2, ..Options::default() };
    let mut bed = TestBed::leader(options);
    bed.clear();
    (1..=5).for_each(|sequence| bed.propose(sequence));
    let to_b = |sent: Vec<(Option<Ticket>, NodeId, Message)>| {
        sent.iter().filter(|s| s.1 == B).flat_map(|s| entries_of(&s.2)).collect::<Vec<_>>()
    };
    // The no-op is already in flight.
    assert_eq!(to_b(bed.sent()), [2]);
    bed.time_out();
    let sent: Vec<_> = bed.sent().into_iter().filter(|s| s.1 == B).map(|s| s.2).collect();
    // The heartbeat overtakes the queued appends. The empty append that checks their arrival goes behind
    // them.
    assert!(matches!(sent[0], Message::Heartbeat { term: Term(1), commit: Slot(0), round: 0 }), "{sent:?}");
    assert!(matches!(&sent[1], Message::Append { prev_slot: Slot(2), entries, .. } if entries.is_empty()));
    assert_eq!(sent.len(), 2);
    bed.receive(B, Message::HeartbeatReply { term: Term(1), round: 0, lags: false });
    assert!(bed.sent().is_empty(), "it acknowledges no entry");
    bed.acknowledge(B, 2, 0);
    assert_eq!(to_b(bed.sent()), [3, 4]);
}

#[test]
fn a_heartbeat_that_overtakes_appends_truncates_nothing_and_commits_only_matched_entries() {
    // Three entries from an old leader, which the new leader has not confirmed yet.
    let overtaken = || {
        let mut bed = TestBed::follower();
        bed.append(1, (0, 0), 0, &[1, 1, 1]);
        bed.durable();
        bed.clear();
        bed.receive(C, Message::Heartbeat { term: Term(2), commit: Slot(2), round: 0 });
        bed
    };
    let mut bed = overtaken();
    assert_eq!((bed.raft.commit(), bed.raft.last(), bed.committed()), (Slot(0), Slot(3), vec![]));
    bed.durable();
    let beat = |commit| Message::Heartbeat { term: Term(2), commit: Slot(commit), round: 4 };
    let append = |prev, entries| append_message(2, prev, 0, entries);
    bed.clear();
    bed.receive(C, append((1, 1), vec![entry(2, 2)]));
    bed.receive(C, beat(2));
    assert_eq!((bed.terms(), bed.committed()), (vec![1, 2], vec![1, 2]));
    let answer = Message::HeartbeatReply { term: Term(2), round: 4, lags: false };
    assert!(bed.sent().iter().any(|(after, to, m)| (*after, *to) == (None, C) && *m == answer));
    // A deposed leader's heartbeat is answered with the new term, and changes nothing.
    bed.receive(B, Message::Heartbeat { term: Term(1), commit: Slot(2), round: 9 });
    assert_eq!(bed.sent(), [(None, B, Message::HeartbeatReply { term: Term(2), round: 0, lags: false })]);
    #[cfg(feature = "canaries")]
    {
        let wrong = canary::with(Canary::HeartbeatVouches, overtaken);
        assert_ne!(wrong.raft.commit(), Slot(0), "the canary commits what nobody agreed to");
    }
}

#[test]
fn reads_of_one_turn_share_a_round_and_wait_for_a_commit_in_the_current_term() {
    let mut bed = TestBed::leader(Options::default());
    bed.input(Input::Read { id: 1 });
    assert!(bed.sent().is_empty() && bed.out.reads.is_empty(), "the commit index is not known yet");
    bed.raft.step(bed.now, Input::Read { id: 2 }, &mut bed.out);
    bed.acknowledge(B, 1, 0);
    assert_eq!(bed.committed(), [1]);
    let rounds = bed.sent().iter().filter(|s| matches!(s.2, Message::Heartbeat { round: 1, .. })).count();
    assert_eq!((rounds, bed.out.reads.len()), (2, 0));
    bed.acknowledge(C, 1, 1);
    let granted: Vec<_> = bed.out.reads.drain(..).map(|r| (r.id, r.slot)).collect();
    assert_eq!(granted, [(1, Slot(1)), (2, Slot(1))]);
}

#[test]
fn a_leader_that_hears_no_majority_steps_down_and_refuses_its_reads() {
    let mut bed = TestBed::leader(Options::default());
    bed.acknowledge(B, 1, 0);
    bed.input(Input::Read { id: 7 });
    while bed.raft.is_leader() {
        bed.time_out();
    }
    assert!(Duration::from_millis(300) <= bed.now.since(Instant::ZERO));
    assert!(bed.out.refuse.iter().any(|r| r.what == Refused::Reads { id: 7 }) && bed.out.reads.is_empty());
}

#[test]
fn evicted_entries_are_read_from_disk_and_compacted_ones_are_sent_as_a_snapshot() {
    let options = Options {
        cache_entries_max: 0,
        trailing_entries: 2,
        max_log_entries_per_append: 3,
        ..Options::default()
    };
    let mut bed = TestBed::leader(options);
    (1..=9).for_each(|sequence| bed.propose(sequence));
    bed.durable();
    bed.acknowledge(B, 10, 0);
    assert_eq!(bed.raft.commit(), Slot(10));
    let entries: Vec<Entry> = (1..=10).map(|s| bed.raft.log().get(Slot(s)).unwrap().clone()).collect();
    bed.input(Input::Applied { slot: Slot(9) });
    bed.clear();
    // C has lost everything but slot 3.
    bed.input(Input::Lost { peer: C });
    let outcome = AppendOutcome::Conflict { prev_slot: Slot(10), slot: Slot(3), term: Term(1) };
    bed.receive(C, Message::AppendReply { term: Term(1), outcome, round: 0 });
    bed.acknowledge(C, 3, 0);
    let ship = bed.out.ships.pop().unwrap();
    assert_eq!(ship.fetch, Fetch::Entries { from: Slot(4), count: 3, bytes: 1 << 20 });
    bed.clear();
    bed.input(Input::Fetched { job: ship.job, found: Fetched::Entries(entries[3..6].to_vec()) });
    assert_eq!(bed.sent().iter().flat_map(|(_, _, m)| entries_of(m)).collect::<Vec<_>>(), [4, 5, 6]);
    let job = bed.out.ships.pop().unwrap().job;
    bed.input(Input::Snapshotted { slot: Slot(9), bytes: 5 });
    assert!(matches!(bed.out.records.last(), Some(Record::Compaction { slot: Slot(7), reset: false, .. })));
    bed.input(Input::Fetched { job, found: Fetched::Gone });
    let ship = bed.out.ships.pop().unwrap();
    assert_eq!(ship.fetch, Fetch::Chunk { slot: None, offset: 0, bytes: 256 << 10 });
    let chunk = Fetched::Chunk {
        slot: Slot(9),
        term: Term(1),
        stamp: Stamp(8),
        offset: 0,
        total: 5,
        body: Body::new(Bytes::from_static(b"state")),
    };
    bed.clear();
    bed.input(Input::Fetched { job: ship.job, found: chunk });
    assert!(matches!(bed.sent()[..], [(None, C, Message::Chunk { slot: Slot(9), total: 5, .. })]));
    bed.receive(C, Message::ChunkReply { term: Term(1), slot: Slot(9), next: 5, installed: true });
    assert_eq!(bed.sent().iter().flat_map(|(_, _, m)| entries_of(m)).collect::<Vec<_>>(), [10]);
}

#[test]
fn the_snapshot_after_a_trim_logs_the_compaction_point_even_if_unchanged() {
    let mut bed = TestBed::leader(Options { trailing_entries: 2, ..Options::default() });
    (1..=9).for_each(|sequence| bed.propose(sequence));
    bed.durable();
    bed.acknowledge(B, 10, 0);
    bed.input(Input::Applied { slot: Slot(9) });
    bed.input(Input::Snapshotted { slot: Slot(9), bytes: 5 });
    bed.clear();
    crate::ext::Control::trim_log(&mut bed.raft, Slot(7));
    (0..2).for_each(|_| bed.input(Input::Snapshotted { slot: Slot(9), bytes: 5 }));
    assert!(matches!(bed.out.records[..], [Record::Compaction { slot: Slot(7), reset: false, .. }]));
}

#[test]
fn chunks_in_flight_to_all_followers_are_bounded_and_none_starves() {
    const D: NodeId = NodeId(4);
    const E: NodeId = NodeId(5);
    let options = Options {
        trailing_entries: 1,
        chunk_bytes_max: 4,
        in_flight_chunk_bytes_max: 4,
        ..Options::default()
    };
    let mut bed = TestBed::leader_of(5, options);
    (1..=9).for_each(|sequence| bed.propose(sequence));
    bed.durable();
    bed.acknowledge(B, 10, 0);
    bed.acknowledge(C, 10, 0);
    bed.input(Input::Applied { slot: Slot(9) });
    bed.input(Input::Snapshotted { slot: Slot(9), bytes: 12 });
    // Both have lost all but the first slot.
    for peer in [D, E] {
        bed.input(Input::Lost { peer });
        let outcome = AppendOutcome::Conflict { prev_slot: Slot(10), slot: Slot(1), term: Term(1) };
        bed.receive(peer, Message::AppendReply { term: Term(1), outcome, round: 0 });
    }
    let asked = |bed: &mut TestBed| -> Vec<_> {
        let offset =
            |fetch| if let Fetch::Chunk { offset, .. } = fetch { offset } else { panic!("{fetch:?}") };
        bed.out.ships.drain(..).map(|ship| (ship.job, offset(ship.fetch))).collect()
    };
    let first = asked(&mut bed);
    assert_eq!(first.iter().map(|(_, offset)| *offset).collect::<Vec<_>>(), [0, 0], "one for each of two");
    bed.clear();
    for (job, offset) in first {
        let body = Body::new(Bytes::from_static(b"four"));
        let (slot, term, stamp) = (Slot(9), Term(1), Stamp(8));
        bed.input(Input::Fetched {
            job,
            found: Fetched::Chunk { slot, term, stamp, offset, total: 12, body },
        });
    }
    let to: Vec<NodeId> =
        bed.sent().into_iter().filter(|(.., m)| matches!(m, Message::Chunk { .. })).map(|s| s.1).collect();
    assert_eq!(to, [D, E]);
    assert_eq!(asked(&mut bed), [], "four bytes are on their way to each");
    bed.receive(E, Message::ChunkReply { term: Term(1), slot: Slot(9), next: 4, installed: false });
    let more = asked(&mut bed);
    assert_eq!(
        more.iter().map(|(_, offset)| *offset).collect::<Vec<_>>(),
        [4],
        "D, which is silent, is in nobody's way"
    );
}

#[test]
fn a_snapshot_replaces_a_conflicting_log_and_keeps_a_matching_one() {
    for (terms, reset) in [(vec![1, 1, 1, 1], true), (vec![1, 1, 2, 2], false)] {
        let mut bed = TestBed::follower();
        bed.append(2, (0, 0), 1, &terms);
        let chunk = |offset, body: &'static [u8]| snapshot_chunk(offset, 4, body);
        bed.receive(B, chunk(0, b"ab"));
        bed.receive(B, chunk(0, b"ab"));
        bed.receive(B, chunk(2, b"cd"));
        assert_eq!(bed.out.installs.iter().map(|i| i.offset).collect::<Vec<_>>(), [0, 2]);
        bed.input(Input::Installed {
            slot: Slot(3),
            term: Term(2),
            stamp: Stamp(3),
            bytes: 4,
            meta: Default::default(),
        });
        let record = bed.out.records.last();
        assert!(matches!(record, Some(Record::Compaction { slot: Slot(3), reset: r, .. }) if *r == reset));
        assert_eq!((bed.raft.commit(), bed.raft.last()), (Slot(3), Slot(if reset { 3 } else { 4 })));
        let (_, _, actual) = bed.sent().pop().unwrap();
        assert!(matches!(actual, Message::ChunkReply { slot: Slot(3), installed: true, .. }));
    }
}

#[test]
fn chunks_that_did_not_reach_the_disk_are_requested_again() {
    let mut bed = TestBed::follower();
    let chunk = |offset| snapshot_chunk(offset, 6, b"ab");
    [0, 2, 4].into_iter().for_each(|offset| bed.receive(B, chunk(offset)));
    bed.clear();
    for next in [2, 0] {
        bed.input(Input::Rewound { slot: Slot(9), next });
        bed.input(Input::Rewound { slot: Slot(3), next });
        let asked = Message::ChunkReply { term: Term(2), slot: Slot(3), next, installed: false };
        // Only the snapshot that is being staged is asked for.
        let sent: Vec<_> = bed.sent().into_iter().map(|(_, to, message)| (to, message)).collect();
        assert_eq!(sent, [(B, asked)]);
    }
    [4, 0, 2, 4].into_iter().for_each(|offset| bed.receive(B, chunk(offset)));
    assert_eq!(bed.out.installs.iter().map(|i| i.offset).collect::<Vec<_>>(), [0, 2, 4, 0, 2, 4]);
}

#[test]
fn records_are_replayed_into_the_state_that_wrote_them() {
    let setup =
        || Setup { me: A, members: (1..=3).map(NodeId).collect(), options: Options::default(), seed: 1 };
    let group = GROUP_ONE;
    let vote = |term| Record::Vote { group, term: Term(term), vote: Some(B) };
    let e = |term, slot| Record::Entry { group, entry: entry(term, slot) };
    let mark = |slot, term| Mark { slot: Slot(slot), term: Term(term), stamp: Stamp(slot) };
    let compaction = |slot, term, reset| Record::Compaction {
        group,
        slot: Slot(slot),
        term: Term(term),
        stamp: Stamp(slot),
        reset,
    };
    let recover = |snapshot, records: Vec<Record>| {
        let mut replay = Replay::new(&setup().options);
        records.into_iter().try_for_each(|record| replay.record(record))?;
        Raft::recover(setup(), Instant::ZERO, snapshot, replay)
    };

    let raft = recover(Mark::ZERO, vec![vote(1), e(1, 1), e(1, 2), e(1, 3), vote(4), e(4, 2)]).unwrap();
    assert_eq!((raft.term(), raft.vote(), raft.last(), raft.durable()), (Term(4), Some(B), Slot(2), Slot(2)));
    // Entries above a matching snapshot stay. Otherwise they are discarded, and a reset is logged.
    let agreeing = recover(mark(2, 1), vec![vote(1), e(1, 1), e(1, 2), e(1, 3)]).unwrap();
    assert_eq!((agreeing.last(), agreeing.commit()), (Slot(3), Slot(2)));
    let mut other = recover(mark(2, 2), vec![vote(1), e(1, 1), e(1, 2), e(1, 3)]).unwrap();
    assert_eq!((other.last(), other.term(), other.vote()), (Slot(2), Term(2), None));
    let mut out = Outbox::default();
    other.step(Instant::ZERO, Input::Timeout, &mut out);
    assert!(matches!(out.records[0], Record::Compaction { slot: Slot(2), reset: true, .. }));
    let later = recover(
        mark(2, 2),
        vec![vote(1), e(1, 1), e(1, 2), e(1, 3), compaction(2, 2, true), vote(2), e(2, 3)],
    );
    assert_eq!(later.unwrap().last(), Slot(3));
    // Sequences of records that a replica cannot have written are refused.
    assert!(matches!(
        recover(mark(1, 1), vec![compaction(2, 1, false)]),
        Err(RecoveryError::Snapshot { .. })
    ));
    assert!(matches!(recover(mark(2, 1), vec![e(1, 3)]), Err(RecoveryError::Entries { .. })));
    assert!(matches!(recover(Mark::ZERO, vec![e(1, 1), e(1, 3)]), Err(RecoveryError::Entries { .. })));
}

#[test]
fn no_peer_message_makes_a_core_panic() {
    let mut prng = Prng::from_seed(7);
    let mut faults: Vec<Fault> = Vec::new();
    for round in 0..300u64 {
        let mut bed = if round % 2 == 0 { TestBed::follower() } else { TestBed::leader(Options::default()) };
        bed.append(1, (0, 0), 1, &[1, 1]);
        for _ in 0..40 {
            let mut n = || match prng.below(8) {
                0 => u64::MAX,
                1 => 1 << 62,
                _ => prng.below(5),
            };
            let slot = Slot(n());
            let entries = (0..n() % 4).map(|_| entry(n(), n())).collect();
            let (flag, body) = (n() % 2 == 0, Body::new(Bytes::from(vec![0; (n() % 4) as usize])));
            let messages = [
                Message::Vote {
                    term: Term(n()),
                    last_slot: slot,
                    last_term: Term(n()),
                    pre: flag,
                    transfer: n() == 1,
                },
                Message::VoteReply { term: Term(n()), granted: true, pre: flag },
                Message::Append {
                    term: Term(n()),
                    prev_slot: slot,
                    prev_term: Term(n()),
                    commit: Slot(n()),
                    entries,
                    round: n(),
                },
                Message::AppendReply {
                    term: Term(n()),
                    outcome: AppendOutcome::Matched { slot },
                    round: n(),
                },
                Message::AppendReply {
                    term: Term(n()),
                    outcome: AppendOutcome::Conflict { prev_slot: Slot(n()), slot, term: Term(n()) },
                    round: n(),
                },
                Message::Chunk {
                    term: Term(n()),
                    slot,
                    slot_term: Term(n()),
                    stamp: Stamp(n()),
                    offset: n(),
                    total: n(),
                    body,
                },
                Message::ChunkReply { term: Term(n()), slot, next: n(), installed: flag },
                Message::ReadIndex { term: Term(n()), id: n() },
                Message::ReadIndexReply { term: Term(n()), id: n(), slot: Some(slot) },
                Message::TimeoutNow { term: Term(n()) },
            ];
            let from = NodeId(prng.below(5) as u8);
            bed.receive(from, messages[prng.below(10) as usize].clone());
            bed.durable();
        }
        faults.append(&mut bed.out.faults);
    }
    assert!(faults.iter().any(|f| matches!(f.kind, FaultKind::AcknowledgesUnsent { .. })));
    assert!(faults.iter().any(|f| matches!(f.kind, FaultKind::SecondLeader { .. })));
    assert!(faults.iter().any(|f| f.kind == FaultKind::NotMember));
}

/// A follower whose log on disk is longer than its cache. The entries from slot 1 on have `terms`, and the
/// snapshot is at `snapshot`.
fn recovered(snapshot: Mark, terms: &[u64]) -> TestBed {
    let options = Options {
        unapplied_entries_max: 2,
        cache_entries_max: 2,
        catch_up_entries_max: 3,
        ..Options::default()
    };
    let mut bed = TestBed::of(3, options.clone());
    let mut replay = Replay::new(&options);
    for (term, slot) in terms.iter().zip(1..) {
        replay.record(Record::Entry { group: GROUP_ONE, entry: entry(*term, slot) }).unwrap();
    }
    let last = Term(*terms.last().unwrap());
    replay.record(Record::Vote { group: GROUP_ONE, term: last, vote: None }).unwrap();
    let setup = Setup { me: A, members: (1..=3).map(NodeId).collect(), options, seed: 1 };
    bed.raft = Raft::recover(setup, Instant::ZERO, snapshot, replay).unwrap();
    bed.raft.check();
    bed
}

impl TestBed {
    /// The disk reads requested since the last call, each with its first slot and count.
    fn fetches(&mut self) -> Vec<(JobId, u64, usize)> {
        let ships = self.out.ships.drain(..).map(|ship| match ship.fetch {
            Fetch::Entries { from, count, .. } => (ship.job, from.0, count),
            Fetch::Chunk { .. } | Fetch::Ranges { .. } => panic!("no snapshot is on its way"),
        });
        ships.collect()
    }
    /// Answers a disk read with entries, each given as (term, slot).
    fn fetched(&mut self, job: JobId, entries: &[(u64, u64)]) {
        let found = Fetched::Entries(entries.iter().map(|(term, slot)| entry(*term, *slot)).collect());
        self.input(Input::Fetched { job, found });
    }
}

#[test]
fn a_log_longer_than_memory_is_read_back_as_it_is_applied() {
    let mut bed = recovered(Mark::ZERO, &[1; 10]);
    assert_eq!((bed.raft.log().base(), bed.raft.last()), (Slot(8), Slot(10)));
    bed.append(1, (10, 1), 9, &[1]);
    let first = bed.fetches();
    assert_eq!(first.iter().map(|f| (f.1, f.2)).collect::<Vec<_>>(), [(1, 3)]);
    bed.fetched(first[0].0, &[(1, 1), (1, 2), (1, 3)]);
    // The second read starts at once, and the third only when the first read's entries are applied.
    let second = bed.fetches();
    assert_eq!((bed.committed(), second[0].1), (vec![1, 2, 3], 4));
    bed.fetched(second[0].0, &[(1, 4), (1, 5), (1, 6), (1, 7)]);
    assert_eq!((bed.committed(), bed.fetches().len()), (vec![4, 5, 6, 7], 0));
    bed.input(Input::Applied { slot: Slot(3) });
    let third = bed.fetches();
    assert_eq!((third[0].1, third[0].2), (8, 2));
    // A read that finds nothing or too little is repeated. The entries in memory follow after it.
    bed.input(Input::Fetched { job: third[0].0, found: Fetched::Gone });
    let again = bed.fetches();
    assert_eq!(again[0].1, 8);
    bed.fetched(again[0].0, &[(1, 8)]);
    bed.input(Input::Applied { slot: Slot(8) });
    let rest = bed.fetches();
    assert_eq!((bed.committed(), rest[0].1, rest[0].2), (vec![8], 9, 1));
    bed.fetched(rest[0].0, &[(1, 9)]);
    bed.append(1, (11, 1), 11, &[]);
    assert_eq!((bed.committed(), bed.fetches().len()), (vec![9, 10, 11], 0));
}

#[test]
fn a_leaders_snapshot_supersedes_a_running_disk_read() {
    let mut bed = recovered(Mark::ZERO, &[1; 10]);
    bed.append(1, (10, 1), 9, &[1]);
    let job = bed.fetches()[0].0;
    bed.input(Input::Installed {
        slot: Slot(20),
        term: Term(1),
        stamp: Stamp(20),
        bytes: 1,
        meta: Default::default(),
    });
    bed.fetched(job, &[(1, 1), (1, 2), (1, 3)]);
    assert_eq!((bed.committed(), bed.fetches().len(), bed.raft.commit()), (vec![], 0, Slot(20)));
}

#[test]
fn evicted_entries_are_truncated_where_they_conflict() {
    let mut bed =
        recovered(Mark { slot: Slot(2), term: Term(1), stamp: Stamp(2) }, &[1, 1, 1, 2, 2, 2, 2, 3]);
    assert_eq!((bed.raft.log().base(), bed.raft.log().compacted().slot), (Slot(6), Slot(2)));
    bed.append(4, (3, 1), 3, &[4, 4]);
    assert_eq!((bed.raft.last(), bed.raft.commit()), (Slot(5), Slot(3)));
    assert_eq!((3..=5).map(|s| bed.raft.log().term_at(Slot(s)).unwrap().0).collect::<Vec<_>>(), [1, 4, 4]);
    assert_eq!(bed.fetches().iter().map(|f| (f.1, f.2)).collect::<Vec<_>>(), [(3, 1)]);
}

#[test]
fn a_later_compaction_record_explains_a_gap_before_the_first_entry() {
    let (group, stamp, term) = (GROUP_ONE, Stamp(9), Term(1));
    let compaction = |slot| Record::Compaction { group, slot: Slot(slot), term, stamp, reset: false };
    let setup =
        || Setup { me: A, members: (1..=3).map(NodeId).collect(), options: Options::default(), seed: 1 };
    let snapshot = Mark { slot: Slot(6), term, stamp: Stamp(6) };
    let recover = |records: &[Record]| {
        let mut replay = Replay::new(&setup().options);
        records.iter().try_for_each(|record| replay.record(record.clone()))?;
        Raft::recover(setup(), Instant::ZERO, snapshot, replay).map(|raft| raft.last())
    };
    let e = |slot| Record::Entry { group, entry: entry(1, slot) };
    // The segment began when the log was compacted up to 2. The entries up to 6 have been compacted since.
    assert_eq!(recover(&[compaction(2), e(7), e(8), compaction(6)]), Ok(Slot(8)));
    assert_eq!(recover(&[compaction(2), e(6), e(7), compaction(5)]), Ok(Slot(7)));
    let hole = RecoveryError::Entries { expected: Slot(7), found: Slot(8) };
    assert_eq!(recover(&[compaction(2), e(8), compaction(6)]), Err(hole));
    assert!(matches!(recover(&[compaction(2), e(7), compaction(5)]), Err(RecoveryError::Entries { .. })));
}

#[test]
fn operators_are_told_why_there_is_no_leader() {
    let cause = |bed: &TestBed| bed.raft.standing().cause;
    let heartbeat = |term| Message::Heartbeat { term: Term(term), commit: Slot::ZERO, round: 0 };
    let vote = |term, transfer| Message::Vote {
        term: Term(term),
        last_slot: Slot(9),
        last_term: Term(1),
        pre: false,
        transfer,
    };
    let mut bed = TestBed::follower();
    assert_eq!(cause(&bed), Cause::Start);
    bed.receive(B, heartbeat(1));
    bed.receive(C, vote(2, true));
    assert_eq!(
        (cause(&bed), bed.raft.standing().elections),
        (Cause::HandedOver, 0),
        "who votes does not stand"
    );
    bed.now = bed.raft.deadline().unwrap();
    bed.receive(C, vote(3, false));
    assert_eq!(cause(&bed), Cause::LaterTerm);
    bed.time_out();
    assert_eq!(cause(&bed), Cause::Silence);

    let mut target = TestBed::follower();
    target.receive(B, heartbeat(1));
    target.receive(B, Message::TimeoutNow { term: Term(1) });
    assert_eq!((cause(&target), target.raft.standing().elections), (Cause::HandedOver, 1));

    let mut alone = TestBed::leader(Options::default());
    for _ in 0..1000 {
        alone.now = alone.raft.deadline().unwrap();
        alone.input(Input::Timeout);
        if !alone.raft.is_leader() {
            break;
        }
    }
    assert_eq!(cause(&alone), Cause::Doubt);
}

/// The reply by which a follower reports lost entries. Its log ends at the slot `last`, in `term`.
fn loss(last: u64, term: u64) -> Message {
    let outcome = AppendOutcome::Conflict { prev_slot: Slot::ZERO, slot: Slot(last), term: Term(term) };
    Message::AppendReply { term: Term(2), outcome, round: 0 }
}

#[test]
fn a_follower_that_lost_acknowledged_entries_reports_it_and_abstains_until_it_has_them_again() {
    // The follower's log is either too short, or long enough but from an older term.
    for held in [1, 3] {
        let mut bed = TestBed::follower();
        bed.append(1, (0, 0), 0, &vec![1; held]);
        bed.receive(B, Message::Heartbeat { term: Term(2), commit: Slot::ZERO, round: 0 });
        bed.durable();
        bed.receive(B, Message::Heartbeat { term: Term(2), commit: Slot(3), round: 0 });
        bed.append(2, (3, 2), 3, &[]);
        assert!(bed.sent().contains(&(None, B, loss(held as u64, 1))) && bed.raft.has_lost_entries());

        let would_vote = |bed: &mut TestBed, last| {
            bed.time_out();
            let stands = bed.raft.role() == Role::PreCandidate;
            let (last_slot, last_term) = (Slot(last), Term(2));
            bed.receive(C, Message::Vote { term: Term(3), last_slot, last_term, pre: true, transfer: false });
            (stands, bed.sent().iter().any(|(.., m)| matches!(m, Message::VoteReply { granted: true, .. })))
        };
        assert_eq!(would_vote(&mut bed, 2), (false, false));
        assert_eq!(would_vote(&mut bed, 3), (false, true), "this candidate holds the lost entries");
        bed.append(2, (1, 1), 3, &[2, 2]);
        bed.durable();
        assert_eq!(would_vote(&mut bed, 3), (true, true));
    }
}

#[test]
fn a_leader_resends_entries_that_a_follower_has_lost() {
    let mut bed = TestBed::leader(Options::default());
    (1..=2).for_each(|sequence| bed.propose(sequence));
    bed.durable();
    bed.acknowledge(B, 3, 0);
    bed.clear();
    let outcome = AppendOutcome::Conflict { prev_slot: Slot::ZERO, slot: Slot(1), term: Term(1) };
    bed.receive(B, Message::AppendReply { term: Term(1), outcome, round: 0 });
    bed.acknowledge(B, 1, 0);
    let is_again =
        |m: &Message| matches!(m, Message::Append { prev_slot: Slot(1), entries, .. } if entries.len() == 2);
    assert!(bed.sent().iter().any(|(_, to, message)| *to == B && is_again(message)));
    assert_eq!(bed.raft.commit(), Slot(3));
}

/// Each row has the size of an entry, and how many of 1,000 configured entries are kept behind a snapshot of
/// 1 GiB and behind an empty one.
#[test]
fn fewer_large_entries_trail_a_snapshot() {
    for (bytes, trailing, behind_short) in [(8, 1000, 1000), (256 << 10, 1000, 125), (1 << 20, 250, 33)] {
        let (mut log, body) = (LogCache::new(Mark::ZERO), Body::new(vec![0; bytes].into()));
        (1..=1000).for_each(|slot| log.push(Entry { body: body.clone(), ..entry(1, slot) }));
        assert_eq!((log.scaled(1000, 1 << 30), log.scaled(1, 0)), (trailing, 1));
        assert_eq!(log.scaled(1000, 0), behind_short);
    }
}

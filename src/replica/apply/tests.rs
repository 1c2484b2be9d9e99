//! Tests the `store` agent, which applies committed entries, with one group.
//!
//! The tests play the other ends of its rings. The replica sends `Decided` (commits, reads and requests for
//! digests) and gets `Feedback`. The snapshot manager gets snapshots as `Keep` messages, and sends them as
//! `Load` messages. `Triggers` say when snapshots are due and how they are paced.

use super::group_tests::directory_with;
use super::snapshot::Snapshots;
use super::{Ports, StoreAgent};
use crate::groups::status::StoreStatus;
use crate::groups::triggers::Triggers;
use quorate_core::base::ring::{Consumer, Producer, ring};
use quorate_core::base::{Body, GROUP_ONE, Instant, NodeId, Origin, Slot, Stamp, Term};
use quorate_core::crypto::{ClusterId, VerifyingKey};
use quorate_core::wire::hop::{Answer, Decided, Digested, Feedback, Keep, Load, SnapshotId};
use quorate_core::wire::members::{Member, Membership, ReconfigRequest, VoterSet};
use quorate_core::wire::{Entry, EntryKind};
use quorate_resp::{Op, batch};
use quorate_runtime::io::driver::NoDoorbell;
use quorate_store::snapshot::inspect;
use quorate_store::{HashKey, Options, Store};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

const OPTIONS: Options = Options { group: GROUP_ONE, key: HashKey([7; 16]), bucket_bits: 8 };
pub(super) const ORIGIN: Origin = Origin { node: NodeId(1), lane: 0, boot: 1 };

/// A batch with the one Redis command in `line`.
pub(super) fn command(line: &str) -> Vec<u8> {
    let (mut body, argv) = (Vec::new(), line.split(' ').collect::<Vec<_>>());
    let op = *Op::ALL.iter().find(|op| op.name() == argv[0]).expect("a known command");
    batch::write(&mut body, op, 0, argv[1..].iter().map(|arg| arg.as_bytes()));
    body
}

/// The agent, and the other ends of its rings.
struct Bench {
    agent: StoreAgent,
    status: StoreStatus,
    decided: Producer<Decided>,
    loads: Producer<Load>,
    answers: Consumer<Answer>,
    keeps: Consumer<Keep>,
    feedback: Consumer<Feedback>,
    now: Instant,
}

/// `capacity` is the size of the agent's output rings.
fn bench(triggers: Triggers, capacity: usize) -> Bench {
    bench_of(OPTIONS, triggers, capacity)
}

fn bench_of(options: Options, triggers: Triggers, capacity: usize) -> Bench {
    connect(Store::new(options), options, triggers, capacity)
}

fn connect(store: Store, options: Options, triggers: Triggers, capacity: usize) -> Bench {
    let directory = directory_with(&[], options.bucket_bits, "[store]\ncompare_interval = '0s'\n");
    let status = directory.latest().first().store.clone();
    let (decided, from_replica) = ring(1024);
    let (loads, from_manager) = ring(16);
    let (to_reply, answers) = ring(capacity);
    let (to_manager, keeps) = ring(capacity);
    let (to_replica, feedback) = ring(capacity);
    let ports = Ports {
        decided: from_replica,
        loads: from_manager,
        answers: to_reply,
        feedback: to_replica,
        keeps: to_manager,
        manager_bell: Arc::new(NoDoorbell),
        outgoing: ring(4).0,
    };
    let mut agent = StoreAgent::new(directory, 0, vec![store], ORIGIN, ports, &BTreeMap::new());
    agent.groups.get_mut(&GROUP_ONE).unwrap().snapshots = Snapshots::new(triggers);
    Bench { agent, status, decided, loads, answers, feedback, keeps, now: Instant::ZERO }
}

/// Triggers with which the agent never takes a snapshot by itself.
const NEVER: Triggers = Triggers {
    entries: u64::MAX,
    bytes: u64::MAX,
    ahead: 0,
    beside: u64::MAX,
    every: u64::MAX,
    within: Duration::ZERO,
};

pub(super) fn entry(slot: u64, origin: Origin, sequence: u64, line: &str) -> Entry {
    let body = command(line);
    let (kind, body) = (EntryKind::Batch, Body::new(body.into()));
    let (term, slot, stamp) = (Term(1), Slot(slot), Stamp(slot * 10));
    Entry { term, slot, stamp, kind, origin, sequence, min_pending: sequence, body, ..Entry::default() }
}

impl Bench {
    fn commit(&mut self, entry: Entry) {
        self.decided
            .push(Decided::Commit { group: GROUP_ONE, entry, at: self.now, is_answered: false })
            .unwrap();
    }
    /// Submits `line` as read `id`, which must wait until `slot` is applied.
    fn read(&mut self, id: u64, slot: u64, line: &str) {
        let body = command(line);
        let (slot, body) = (Slot(slot), body.into());
        self.decided.push(Decided::Read { group: GROUP_ONE, id, slot, allows_stale: false, body }).unwrap();
    }
    fn digested(&mut self) -> Option<Digested> {
        self.feedback.pop().map(|feedback| match feedback {
            Feedback::Digested(digested) => digested,
            other => panic!("{other:?}"),
        })
    }
    /// Runs turns until there is no more work, and returns all answers.
    fn settle(&mut self) -> Vec<Answer> {
        let mut answers = Vec::new();
        loop {
            self.now.0 += 1;
            let done = self.agent.turn(self.now);
            let before = answers.len();
            answers.extend(std::iter::from_fn(|| self.answers.pop()).map(|mut answer| {
                if let Answer::Write { made, .. } = &mut answer {
                    assert_eq!(std::mem::take(made), self.now);
                }
                answer
            }));
            if done == 0 && before == answers.len() {
                return answers;
            }
        }
    }
    /// Runs until there is no more work, checks the store's invariants, and returns all answers.
    fn run(&mut self) -> Vec<Answer> {
        let answers = self.settle();
        self.agent.store().check();
        answers
    }
    fn load(&mut self, id: SnapshotId, chunks: &[bytes::Bytes]) -> Vec<Answer> {
        self.loads.push(Load::Begin(id)).unwrap();
        for chunk in chunks {
            self.loads.push(Load::Chunk(chunk.clone())).unwrap();
        }
        self.loads.push(Load::End).unwrap();
        self.run()
    }
}

fn written(sequence: u64, replies: &'static str) -> Answer {
    let (made, ends) = (Instant::ZERO, vec![replies.len() as u32]);
    Answer::Write { sequence, replies: replies.into(), ends, made, voices: None }
}
fn read(id: u64, replies: &'static str) -> Answer {
    Answer::Read { id, replies: replies.into(), ends: vec![replies.len() as u32] }
}

/// A snapshot of a store to which `count` batches of `origin` were applied.
fn snapshot(origin: Origin, count: u64) -> (SnapshotId, Vec<bytes::Bytes>) {
    let mut store = Store::new(OPTIONS);
    for slot in 1..=count {
        store.apply(&entry(slot, origin, slot, "INCR n"), None);
    }
    let id = store.begin_snapshot();
    while !store.snapshot_step(1 << 20) {}
    (id, std::iter::from_fn(|| store.snapshot_chunk()).collect())
}

#[test]
fn reads_and_short_searches_overtake_a_long_search_but_not_their_slot() {
    let mut store = Store::new(OPTIONS);
    store.apply(&entry(1, ORIGIN, 1, "FT.CREATE i SCHEMA n NUMERIC t TAG"), None);
    for slot in 2..=5000 {
        store.apply(&entry(slot, ORIGIN, slot, &format!("HSET k{slot} n {slot}")), None);
    }
    let mut bench: Bench = connect(store, OPTIONS, NEVER, 64);
    let lines = [
        "FT.AGGREGATE i * GROUPBY 0 REDUCE SUM 1 @n",
        "GET a",
        "FT.SEARCH i @t:{x}",
        "GET b",
        "GET c",
        "GET d",
    ];
    (1..).zip(lines).for_each(|(id, line)| bench.read(id, 5000 + u64::from(id == 5), line));
    let ids = bench.run().into_iter().map(|answer| if let Answer::Read { id, .. } = answer { id } else { 0 });
    assert_eq!(ids.collect::<Vec<_>>(), [2, 4, 3, 1]);
}

#[test]
fn local_batches_are_answered_and_reads_wait_for_their_slot_and_earlier_reads() {
    let mut bench = bench(NEVER, 64);
    let other = Origin { node: NodeId(2), ..ORIGIN };
    bench.commit(entry(1, other, 1, "SET k theirs"));
    bench.read(1, 1, "GET k");
    bench.read(2, 2, "GET k");
    bench.read(3, 1, "GET k");
    assert_eq!(bench.run(), [read(1, "$6\r\ntheirs\r\n")]);
    bench.commit(entry(2, ORIGIN, 1, "SET k ours"));
    bench.commit(entry(3, ORIGIN, 1, "SET k again"));
    let expected = [written(1, "+OK\r\n"), read(2, "$4\r\nours\r\n"), read(3, "$4\r\nours\r\n")];
    assert_eq!(bench.run(), expected, "a duplicate is not answered twice");
    let status = &bench.status;
    assert_eq!(
        (status.applied.get(), status.settled.get(), status.keys.get(), status.due.get()),
        (3, 1, 1, u64::MAX)
    );
    assert_eq!(status.memory.get(), bench.agent.store().memory());
}

/// An entry in slot 1 that makes slot 4 the last of its epoch, and the voter set of the next epoch.
fn reconfig() -> (Entry, VoterSet) {
    let members = vec![Member::modelled(ORIGIN.node, VerifyingKey([1; 32]))];
    let membership = Membership { epoch: 1, faulty: 0, members, ..Membership::default() };
    let voters = membership.voter_set();
    let reconfig =
        ReconfigRequest { cluster: ClusterId([7; 16]), window: 2, checkpoint_every: 2, membership };
    let quorate_core::wire::Batch { origin, body, .. } = reconfig.batch(1);
    (Entry { body, ..entry(1, origin, 1, "SET k v") }, voters)
}

#[test]
fn own_replies_name_the_epoch_in_which_their_batch_took_effect() {
    let (reconfig, voters) = reconfig();
    let mut bench = bench(NEVER, 64);
    bench.commit(reconfig);
    (2..=5).for_each(|slot| bench.commit(entry(slot, ORIGIN, slot, "SET k v")));
    let epoch = |answer| match answer {
        Answer::Write { voices, .. } => voices,
        other => panic!("only writes: {other:?}"),
    };
    let epochs: Vec<_> = bench.run().into_iter().map(epoch).collect();
    assert_eq!(epochs, [None, None, None, Some(voters)], "slot 4 is the last of the first one");
}

#[test]
fn a_full_ring_of_answers_stops_the_intake_and_loses_nothing() {
    let mut bench = bench(NEVER, 4);
    for sequence in 1..=50 {
        bench.commit(entry(sequence, ORIGIN, sequence, "INCR n"));
        bench.read(sequence, sequence, "GET n");
    }
    assert_eq!(bench.agent.turn(Instant(1)), 4);
    assert_eq!(bench.agent.turn(Instant(2)), 0);
    assert!(bench.agent.next_turn() < Some(Instant(100_000_000)), "it looks again by itself");
    let answers = bench.run();
    let writes: Vec<_> = answers
        .iter()
        .filter_map(|a| if let Answer::Write { sequence, .. } = a { Some(*sequence) } else { None })
        .collect();
    assert_eq!(writes, (1..=50).collect::<Vec<_>>());
    assert_eq!(answers.len(), 100);
}

#[test]
fn long_replies_are_made_in_turns_of_bounded_length() {
    let mut bench = bench(NEVER, 1024);
    bench.commit(entry(1, ORIGIN, 1, &format!("SET long {}", "v".repeat(1 << 20))));
    (1..=20).for_each(|id| bench.read(id, 1, "GET long"));
    let (mut turns, mut answers) = (0, 0);
    while answers < 21 {
        bench.now.0 += 1;
        bench.agent.turn(bench.now);
        let made = std::iter::from_fn(|| bench.answers.pop()).count();
        assert!((1..=3).contains(&made), "{made} answers of a megabyte in one turn");
        (turns, answers) = (turns + 1, answers + made);
    }
    assert!(10 <= turns);
}

#[test]
fn a_gap_waits_for_a_snapshot_which_supersedes_the_batches_that_it_covers() {
    let mut bench = bench(NEVER, 64);
    bench.commit(entry(1, ORIGIN, 1, "INCR n"));
    bench.commit(entry(8, ORIGIN, 8, "INCR n"));
    bench.read(1, 7, "GET n");
    assert_eq!(bench.run(), [written(1, ":1\r\n")]);
    let (id, chunks) = snapshot(ORIGIN, 7);
    let expected = [Answer::Superseded { sequence: 7 }, written(8, ":8\r\n"), read(1, "$1\r\n8\r\n")];
    assert_eq!(bench.load(id, &chunks), expected);
    assert_eq!((bench.status.applied.get(), bench.status.settled.get()), (8, 8));
    // An older snapshot changes nothing, and its entries are not applied again.
    assert_eq!(bench.load(id, &chunks), []);
    bench.commit(entry(5, ORIGIN, 5, "INCR n"));
    bench.commit(entry(9, ORIGIN, 9, "INCR n"));
    assert_eq!(bench.run(), [written(9, ":9\r\n")]);
}

#[test]
fn a_damaged_load_is_published_and_leaves_the_state_alone() {
    let mut bench = bench(NEVER, 64);
    bench.commit(entry(1, ORIGIN, 1, "INCR n"));
    bench.run();
    let (id, chunks) = snapshot(ORIGIN, 7);
    let mut bytes = chunks.concat();
    bytes[20] ^= 1;
    assert_eq!(bench.load(id, &[bytes.into()]), []);
    assert_eq!((bench.status.damaged.get(), bench.status.applied.get()), (1, 1));
    assert_eq!(bench.load(id, &chunks), [Answer::Superseded { sequence: 7 }]);
    assert_eq!((bench.status.damaged.get(), bench.status.applied.get()), (0, 7));
}

#[test]
fn snapshots_are_made_when_due_even_if_the_manager_is_slow() {
    let mut bench = bench(Triggers { entries: 100, ..NEVER }, 1);
    let (mut chunks, mut ids, mut whole) = (Vec::new(), Vec::new(), 0);
    let value = "v".repeat(5_000);
    for slot in 1..=1_000 {
        bench.commit(entry(slot, ORIGIN, slot, &format!("SET k{} {value}", slot % 300)));
        bench.now.0 += 1;
        bench.agent.turn(bench.now);
        while bench.answers.pop().is_some() {}
        match bench.keeps.pop() {
            Some(Keep::Begin(id)) => {
                assert!(chunks.is_empty());
                ids.push(id.slot.0);
            }
            Some(Keep::Chunk(chunk)) => chunks.push(chunk),
            Some(Keep::End) => {
                let summary = inspect::snapshot(&chunks, |_| {}).unwrap();
                assert_eq!(summary.header.unwrap().id.slot.0, *ids.last().unwrap());
                assert_eq!(summary.strings, 300.min(*ids.last().unwrap()));
                chunks.clear();
                whole += 1;
            }
            _ => {}
        }
    }
    assert_eq!(ids[0], 100);
    assert!(5 <= whole, "{whole} of {ids:?}");
}

/// If the disk is slower than the network, entries applied during a snapshot make the log longer. `beside`
/// limits their bytes.
#[test]
fn entries_applied_during_a_snapshot_are_limited_by_the_log_space() {
    const VALUE: usize = 5_000;
    let mut bench = bench(Triggers { beside: 20 * VALUE as u64, ..NEVER }, 1);
    let value = "v".repeat(VALUE);
    let write = |bench: &mut Bench, slots: std::ops::RangeInclusive<u64>| {
        for slot in slots {
            bench.commit(entry(slot, ORIGIN, slot, &format!("SET k{slot} {value}")));
        }
        bench.run();
        bench.agent.store().applied().0
    };
    assert_eq!(write(&mut bench, 1..=100), 100);
    bench.decided.push(Decided::Digest { group: GROUP_ONE, slot: Slot(100), keep: true }).unwrap();
    assert_eq!(write(&mut bench, 101..=200), 120);
    while bench.keeps.pop().is_some() {
        bench.run();
    }
    assert_eq!(bench.agent.store().applied(), Slot(200));
}

/// `ahead` brings a node's first snapshot forward by that many thousandths of the interval, so that nodes do
/// not all write theirs at once.
#[test]
fn nodes_take_turns_at_their_snapshots() {
    let slots = |ahead| {
        let mut bench = bench(Triggers { entries: 100, ahead, ..NEVER }, 1024);
        let mut begun = Vec::new();
        for slot in 1..=350 {
            bench.commit(entry(slot, ORIGIN, slot, "SET k v"));
            bench.run();
            while bench.answers.pop().is_some() {}
            begun.extend(std::iter::from_fn(|| bench.keeps.pop()).filter_map(|keep| match keep {
                Keep::Begin(id) => Some(id.slot.0),
                _ => None,
            }));
        }
        begun
    };
    assert_eq!(slots(0), [100, 200, 300]);
    assert_eq!(slots(400), [60, 160, 260]);
    assert_eq!(slots(800), [20, 120, 220, 320]);
}

#[test]
fn the_digest_is_published_when_nothing_was_written_for_a_while() {
    let mut bench = bench(NEVER, 64);
    bench.commit(entry(1, ORIGIN, 1, "SET a 1"));
    bench.run();
    assert_eq!(bench.status.digest_slot.get(), 0);
    let due = bench.agent.next_turn().unwrap();
    bench.now = due;
    bench.run();
    assert_eq!((bench.status.digest_slot.get(), bench.agent.next_turn()), (1, None));
    let mut twin = Store::new(OPTIONS);
    twin.apply(&entry(1, ORIGIN, 1, "SET a 1"), None);
    assert_eq!(bench.status.digest.get().to_be_bytes(), twin.digest().0[..8]);
}

#[test]
fn a_digest_covers_exactly_its_slot_although_later_entries_are_committed() {
    let mut bench = bench(NEVER, 64);
    let mut alone = Store::new(OPTIONS);
    for slot in 1..=4 {
        let next = entry(slot, ORIGIN, slot, "INCR n");
        bench.commit(next.clone());
        if slot <= 2 {
            alone.apply(&next, None);
        }
        if slot == 2 {
            let digest = Decided::Digest { group: GROUP_ONE, slot: Slot(2), keep: true };
            bench.decided.push(digest).unwrap();
        }
    }
    bench.run();
    let digest = alone.digest();
    assert_eq!(bench.digested(), Some(Digested { group: GROUP_ONE, slot: Slot(2), digest }));
    assert_eq!(bench.agent.store().applied(), Slot(4));
    let Some(Keep::Begin(id)) = bench.keeps.pop() else { panic!("a snapshot was wanted") };
    assert_eq!(id.slot, Slot(2), "of the state whose digest is sent");
}

#[test]
fn a_requested_snapshot_is_taken_early_unless_the_core_schedules_snapshots() {
    for (triggers, made) in [(Triggers { entries: 1_000, bytes: 1 << 30, ..NEVER }, 1), (NEVER, 0)] {
        let mut bench = bench(triggers, 1024);
        bench.commit(entry(1, ORIGIN, 1, "SET a 1"));
        bench.run();
        assert!(bench.keeps.pop().is_none());
        bench.loads.push(Load::Wanted).unwrap();
        bench.run();
        let begun = std::iter::from_fn(|| bench.keeps.pop())
            .filter(|keep| matches!(keep, Keep::Begin(id) if id.slot == Slot(1)));
        assert_eq!(begun.count(), made);
    }
}

/// The core consumes nothing while one of its own rings is full, and its checkpoints may be close together.
/// The simulator found this (level 2, seed 5550044).
#[test]
fn digests_wait_while_the_ring_to_the_replica_is_full() {
    let mut bench = bench(NEVER, 2);
    for slot in 1..=8 {
        bench.commit(entry(slot, ORIGIN, slot, "INCR n"));
        bench.decided.push(Decided::Digest { group: GROUP_ONE, slot: Slot(slot), keep: false }).unwrap();
    }
    bench.run();
    assert_eq!(bench.agent.store().applied(), Slot(8), "nobody waits for them here");
    let mut sent = Vec::new();
    for _ in 0..8 {
        sent.extend(std::iter::from_fn(|| bench.digested()).map(|digested| digested.slot.0));
        assert!(sent.len() == 8 || bench.agent.next_turn().is_some());
        bench.run();
    }
    assert_eq!(sent, (1..=8).collect::<Vec<_>>());
}

#[test]
fn a_large_digest_is_paced_unless_the_next_is_requested() {
    for pressed in [false, true] {
        let mut bench = bench_of(Options { bucket_bits: 12, ..OPTIONS }, NEVER, 1024);
        for slot in 1..=1000 {
            bench.commit(entry(slot, ORIGIN, slot, &format!("SET key{slot} v")));
            if slot % 100 == 0 {
                bench.run();
            }
        }
        let ask = |bench: &mut Bench, slot: u64| {
            let digest = Decided::Digest { group: GROUP_ONE, slot: Slot(slot), keep: false };
            bench.decided.push(digest).unwrap();
            bench.run();
        };
        ask(&mut bench, 1000);
        assert!(bench.digested().is_none(), "not at once");
        if pressed {
            bench.commit(entry(1001, ORIGIN, 1001, "SET another v"));
            ask(&mut bench, 1001);
        } else {
            let mut turns = 0;
            while bench.agent.store().digesting().is_some() {
                bench.now = bench.agent.next_turn().expect("it goes on by itself");
                bench.run();
                turns += 1;
            }
            assert!(100 < turns, "{turns}");
        }
        assert_eq!(bench.digested().map(|digested| digested.slot), Some(Slot(1000)));
    }
}

/// No command takes effect until a quorum has this digest.
#[test]
fn the_digest_that_an_epoch_begins_with_is_made_at_once() {
    for ends_epoch in [false, true] {
        let mut bench = bench_of(Options { bucket_bits: 12, ..OPTIONS }, NEVER, 1024);
        bench.commit(if ends_epoch { reconfig().0 } else { entry(1, ORIGIN, 1, "SET k v") });
        for slot in 2..=4 {
            let pairs: String = (0..400).map(|key| format!(" key{slot}:{key} v")).collect();
            bench.commit(entry(slot, ORIGIN, slot, &format!("MSET{pairs}")));
        }
        bench.decided.push(Decided::Digest { group: GROUP_ONE, slot: Slot(4), keep: false }).unwrap();
        bench.run();
        assert_eq!(bench.digested().is_some(), ends_epoch);
    }
}

/// Deleted data uses memory until it is reclaimed.
#[test]
fn reclaiming_keeps_up_with_a_client_that_creates_and_deletes_in_a_loop() {
    let (mut bench, mut slot) = (bench(NEVER, 64), 0);
    let fields: String = (0..10_000).map(|field| format!(" {field} v")).collect();
    for _ in 0..100 {
        for line in [&format!("HSET h{fields}"), "DEL h"] {
            slot += 1;
            bench.commit(entry(slot, ORIGIN, slot, line));
        }
        bench.agent.turn(bench.now);
        while bench.answers.pop().is_some() {}
    }
    let left = std::iter::repeat_with(|| bench.agent.turn(bench.now)).position(|done| done == 0);
    assert!(left.is_some_and(|turns| turns < 20), "{left:?} turns");
}

/// All nodes of a group save the same state after the same slot, possibly on one machine. Doing that in one
/// step would block their clients for seconds. `saved` returns the tenths of the snapshot that are written
/// after `pauses` quarters of `WITHIN` and `entries` further entries.
#[test]
fn a_large_snapshot_is_paced_and_speeds_up_under_load() {
    const WITHIN: Duration = Duration::from_secs(4);
    let saved = |pauses: u32, entries: u64| {
        let triggers = Triggers { beside: 1 << 40, every: 4_000, within: WITHIN, ..NEVER };
        let mut bench = bench(triggers, 1024);
        let value = "v".repeat(20_000);
        for slot in 1..=100 {
            bench.commit(entry(slot, ORIGIN, slot, &format!("SET k{slot} {value}")));
        }
        bench.run();
        bench.decided.push(Decided::Digest { group: GROUP_ONE, slot: Slot(100), keep: true }).unwrap();
        bench.run();
        for slot in 101..=100 + entries {
            bench.commit(entry(slot, ORIGIN, slot, "SET small v"));
            bench.run();
            while bench.answers.pop().is_some() {}
        }
        bench.now = bench.now.after(WITHIN / 4 * pauses);
        bench.run();
        let chunks = std::iter::from_fn(|| bench.keeps.pop()).filter_map(|keep| match keep {
            Keep::Chunk(chunk) => Some(chunk.len()),
            _ => None,
        });
        chunks.sum::<usize>() * 10 / 2_000_000
    };
    assert_eq!([saved(0, 0), saved(4, 0), saved(0, 1_000)], [0, 10, 10], "tenths, by time or by slots");
    for part in [saved(2, 0), saved(0, 500)] {
        assert!((1..8).contains(&part), "{part} tenths after half of that");
    }
}

#[test]
fn an_aggregation_takes_many_turns_and_the_next_read_digest_and_entry_wait_for_it() {
    let (mut bench, mut reference) = (bench(NEVER, 64), Store::new(OPTIONS));
    let push = format!("MODEL.PUSH m 0 0 {}", "abcd".repeat(200_000));
    for (slot, line) in (1..).zip(["MODEL.CREATE m DIM 200000 WORKERS 1 FAULTY 0 RULE mean", &push]) {
        reference.apply(&entry(slot, ORIGIN, slot, line), None);
        bench.commit(entry(slot, ORIGIN, slot, line));
    }
    bench.read(1, 2, "MODEL.INFO m ROUND 0");
    bench.decided.push(Decided::Digest { group: GROUP_ONE, slot: Slot(2), keep: false }).unwrap();
    bench.commit(entry(3, ORIGIN, 3, "DEL m"));
    (0..20).for_each(|_| _ = bench.agent.turn(Instant::ZERO));
    assert_eq!((bench.answers.len(), bench.status.applied.get()), (2, 2));
    assert_eq!(bench.decided.space(), 1024, "the replica is not held back");
    (0..2).for_each(|_| _ = bench.answers.pop());
    let answers = bench.run();
    let Answer::Read { replies, .. } = &answers[0] else { panic!("{answers:?}") };
    assert!(String::from_utf8_lossy(replies).contains("closed"));
    assert_eq!(answers[1], written(3, ":1\r\n"));
    assert_eq!(bench.digested().map(|digested| digested.digest), Some(reference.digest()));
}

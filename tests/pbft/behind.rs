//! A replica that was away for longer than the others' memory reaches.

use super::cases;
use super::clients::{CLIENT, Group, LONG, OTHER, batch, batch_of};
use quorate_consensus::Input;
use quorate_consensus::pbft::Options;
use quorate_core::base::{Body, Digest, Instant, NodeId, Slot, Stamp, Term, View};
use quorate_core::crypto::Signature;
use quorate_core::wire::hop::SnapshotMeta;
use quorate_core::wire::pbft::{self, Message, Status, Vote};
use quorate_core::wire::{Entry, Message as Any};
use quorate_sim::byzantine::sign;
use quorate_sim::host::keys;
use quorate_sim::pbft_cluster::{Envelope, SimReplica, Table};
use std::collections::BTreeSet;
use std::time::Duration;

/// Values of eight bytes, of which each replica keeps five in memory, beside those above the newest stable checkpoint.
fn options(message_bytes_max: usize) -> Options {
    let (window, checkpoint_every, snapshot_every) = (16, 4, 1024);
    let (cache_bytes_max, default) = (40, Options::default());
    let marks = Options { window, checkpoint_every, snapshot_every, ..default };
    // No time passes in which the others could wait for the one that is away.
    Options { cache_bytes_max, message_bytes_max, fast_path: false, ..marks }
}

fn group(message_bytes_max: usize) -> Group {
    Group::with(&options(message_bytes_max))
}

fn catches_up(mut group: Group, batches: u64) -> Group {
    group.cut = Some(NodeId(4));
    (1..=batches).for_each(|sequence| assert_eq!(group.propose(batch(sequence)), None));
    assert_eq!((group.batches(1).len() as u64, group.batches(4).len()), (batches, 0));
    group.cut = None;
    group.wait(LONG);
    let all: Vec<_> = (1..=batches).map(|sequence| (CLIENT, sequence)).collect();
    assert_eq!(group.batches(4), all);
    assert_eq!(group.cores[0].view().0, 0, "nobody was suspected");
    group
}

#[test]
fn values_that_have_left_memory_come_from_the_logs_of_the_others() {
    let group = catches_up(group(1 << 20), 300);
    assert!(0 < group.reads);
}

#[test]
fn as_many_come_at_a_time_as_fit_into_a_message() {
    let group = catches_up(group(80), 100);
    assert!(5 < group.reads, "{}", group.reads);
    assert!(group.reads < 100, "{}", group.reads);
}

/// Something comes all the time, and never enough: whoever waited for silence would wait for ever.
#[test]
fn a_source_that_gives_a_state_byte_by_byte_is_left_for_the_next() {
    let mut table = Table::of(4, &cases::options());
    let vote = Vote { slot: Slot(64), digest: Digest([7; 32]) };
    let behind = &mut table.replicas[3];
    let (mut now, mut sources) = (table.now, BTreeSet::new());
    while sources.len() < 3 {
        // Each has 1.6 s: the second no more than the first, for both may lie.
        assert!(now < table.now.after(Duration::from_secs(4)), "only {sources:?} were asked");
        now = now.after(Duration::from_millis(50));
        for node in (1..=3).map(NodeId) {
            let checkpoint = Message::Checkpoint { vote, signature: Signature::NONE, kept: true };
            behind.hear(now, node, sign(&keys(node, 4), checkpoint));
        }
        behind.tick(now);
        let asks = |envelope: &Envelope| matches!(envelope.message, Message::ChunkRequest { .. });
        if let Some(Envelope { to, message, .. }) = std::mem::take(&mut behind.mail).into_iter().rfind(asks) {
            let Message::ChunkRequest { slot, offset, round, .. } = message else {
                unreachable!("just looked")
            };
            let (stamp, total, body) = (Stamp(1), 1 << 20, Body::new(vec![1].into()));
            behind.hear(now, to, Message::Chunk { round, slot, stamp, offset, total, body });
            sources.insert(to);
        }
    }
}

/// Native clients that wait for a quorum's replies wait for its own.
#[test]
fn whom_a_primary_leaves_out_asks_at_once_for_what_the_others_decide() {
    let mut table = Table::of(4, &cases::options());
    let is_heard = |from, to| (from, to) != (0, 3);
    for sequence in 1..=20 {
        let batch = table.replicas[1].batch(sequence, b"x");
        table.ask(&batch, 0..4);
        table.run(is_heard);
        let soon = table.now.after(Duration::from_millis(20));
        while table.replicas[3].core.executed() < Slot(sequence) {
            assert!(table.now < soon, "{sequence} is not executed");
            table.pass();
            table.run(is_heard);
        }
    }
}

/// The last of four, far behind.
struct Behind {
    replica: SimReplica,
    now: Instant,
}

impl Behind {
    fn new() -> Behind {
        let mut table = Table::of(4, &cases::options());
        Behind { replica: table.replicas.remove(3), now: table.now }
    }
    /// Lets time pass until it asks for (part of) a state: whom, for which and in which round.
    fn asks(&mut self) -> (NodeId, Slot, u64) {
        for _ in 0..100 {
            for envelope in std::mem::take(&mut self.replica.mail) {
                if let Message::ChunkRequest { slot, round, .. } = envelope.message {
                    return (envelope.to, slot, round);
                }
            }
            self.now = self.now.after(Duration::from_millis(50));
            self.replica.tick(self.now);
        }
        panic!("it asks for nothing")
    }
    /// The others say that they have the state at this slot.
    fn hears_of(&mut self, slot: u64) {
        for node in (1..=3).map(NodeId) {
            let vote = Vote { slot: Slot(slot), digest: Digest([7; 32]) };
            let checkpoint = Message::Checkpoint { vote, signature: Signature::NONE, kept: true };
            self.replica.hear(self.now, node, sign(&keys(node, 4), checkpoint));
        }
    }
    fn answers(&mut self, (from, slot, round): (NodeId, Slot, u64), bytes: &'static [u8]) {
        let (stamp, offset, total, body) = (Stamp(1), 0, bytes.len() as u64, Body::new(bytes.into()));
        self.replica.hear(self.now, from, Message::Chunk { round, slot, stamp, offset, total, body });
    }
}

/// Else a liar could have it begin anew whenever the group has made a newer state.
#[test]
fn another_state_is_asked_for_when_nobody_has_the_one_that_was_coming() {
    let (mut behind, mut sources) = (Behind::new(), BTreeSet::new());
    behind.hears_of(64);
    for _ in 0..3 {
        let (source, slot, round) = behind.asks();
        assert_eq!((slot, sources.insert(source)), (Slot(64), true));
        behind.hears_of(96);
        behind.answers((source, Slot(96), round), b"");
    }
    assert_eq!(behind.asks().1, Slot(96));
    // What the keeper was still taking in counts all the same.
    let (slot, term, stamp, meta) = (Slot(64), Term(0), Stamp(1), SnapshotMeta::default());
    behind.replica.step(behind.now, Input::Installed { slot, term, stamp, bytes: 1, meta });
    assert_eq!(behind.replica.core.executed(), Slot(64));
}

/// Large states take long to copy and to take in. Whoever asked for another meanwhile would never have one.
#[test]
fn the_same_state_is_asked_for_while_the_keeper_is_at_work() {
    let mut behind = Behind::new();
    behind.hears_of(64);
    let first = behind.asks();
    behind.answers(first, b"all of it");
    behind.hears_of(96);
    for _ in 0..20 {
        let again = behind.asks();
        assert_eq!((again.0, again.1), (first.0, first.1), "it keeps that state for whoever asks");
        behind.answers(again, b"all of it");
    }
}

/// All make their snapshots at the same slots, which follow from the log: whoever was away cannot know them.
#[test]
fn large_values_make_no_long_log_and_whoever_was_away_is_given_the_state_above_which_it_begins() {
    let (snapshot_bytes, value) = (1_000, [7; 100]);
    let options = Options { snapshot_every: 1024, snapshot_bytes, cache_entries_max: 8, ..cases::options() };
    let mut table = Table::of(4, &options);
    for sequence in 1..=100 {
        let batch = table.replicas[1].batch(sequence, &value);
        table.ask(&batch, 0..3);
        table.run(|from, to| from != 3 && to != 3);
        for replica in &mut table.replicas[..3] {
            let bytes = replica.log_bytes() as u64;
            assert!(bytes < snapshot_bytes + 2 * options.checkpoint_every * 100, "{bytes} at {sequence}");
        }
    }
    // A power failure makes nobody forget which slots these were.
    let now = table.now;
    table.replicas[..3].iter_mut().for_each(|replica| replica.restart(now));
    let (newest, mut asked) = (table.replicas[0].snapshot(), None);
    let end = now.after(Duration::from_secs(2));
    while table.now < end && asked.is_none() {
        table.pass();
        table.run_with(cases::everybody, |_, envelope| {
            if let Message::ChunkRequest { slot, .. } = envelope.message {
                asked = asked.or(Some(slot));
            }
            Some(envelope)
        });
    }
    assert_eq!(asked, Some(newest));
}

/// Above the newest stable snapshot nothing else could bring up who is behind, however long the next one is in the making.
#[test]
fn digests_stay_as_long_as_no_snapshot_holds_their_slots() {
    let few = Options { cache_entries_max: 8, ..options(1 << 20) };
    catches_up(Group::with(&few), 300);
}

#[test]
fn what_is_in_memory_is_not_read() {
    assert_eq!(catches_up(group(1 << 20), 5).reads, 0);
}

/// One value a message, and two voices that do not come together: whoever waited for a standstill after each would never catch up with a
/// group that works.
#[test]
fn value_after_value_comes_without_a_standstill() {
    let options = Options { cache_bytes_max: 1 << 20, ..options(1) };
    assert_eq!(catches_up(Group::with(&options), 300).reads, 0);
}

/// A liar that says every few milliseconds where it stands, and what a correct replica does for that in a second.
fn asked_by_attacker(mut stands: impl FnMut(u64) -> u64) -> Group {
    let mut group = group(1 << 20);
    group.cut = Some(NodeId(4));
    (1..=200).for_each(|sequence| assert_eq!(group.propose(batch(sequence)), None));
    for step in 0..100 {
        let status = Message::Status(Status { bodies: true, ..Status::at(View(0), Slot(stands(step))) });
        group.tell(1, Input::Receive { from: NodeId(4), message: status });
        group.wait(Duration::from_millis(10));
    }
    group
}

/// Sixteen slots at a time, it gets all of them once, and again not more often than an eighth of the patience passes.
#[test]
fn who_asks_for_the_same_again_and_again_does_not_make_others_read_it_as_often() {
    let pauses = 1_000 / (Options::default().request_timeout.as_millis() / 8) as usize;
    let same = asked_by_attacker(|_| 0).reads;
    assert!((2..=pauses + 1).contains(&same), "{same}");
    let rising = asked_by_attacker(|step| step).reads;
    assert!((2..=200 / 16 + pauses + 1).contains(&rising), "{rising}");
}

#[test]
fn a_value_does_not_go_to_one_peer_as_often_as_that_asks_for_it() {
    let mut group = group(1 << 20);
    group.cut = Some(NodeId(4));
    assert_eq!(group.propose(batch(1)), None);
    let vote = |entry| Vote { slot: Slot(1), digest: pbft::digest(entry) };
    let votes: Vec<Vote> = group.values[0].values().map(vote).collect();
    let mut delivered = 0;
    for _ in 0..50 {
        let want = Message::Want { votes: votes.clone() };
        group.tell(2, Input::Receive { from: NodeId(4), message: want });
        delivered += group.outs[1].sends.drain(..).count();
    }
    assert_eq!(delivered, 1);
    group.wait(2 * Options::default().status_every);
    group.tell(2, Input::Receive { from: NodeId(4), message: Message::Want { votes } });
    assert_eq!(group.outs[1].sends.len(), 1, "that may have been lost");
}

/// A window far wider than memory: nothing becomes stable in the course of these stories.
fn wide() -> Options {
    Options { window: 1024, checkpoint_every: 512, snapshot_every: 2048, ..options(1 << 20) }
}

#[test]
fn bounded_memory_for_executed_values_that_are_not_stable_yet() {
    let mut group = Group::with(&wide());
    (1..=300).for_each(|sequence| assert_eq!(group.propose(batch(sequence)), None));
    for core in &group.cores {
        assert_eq!((core.executed(), core.stable().slot), (Slot(300), Slot(0)));
        assert_eq!(core.held_bytes(), (40, 0, 0), "five values in the cache, and nowhere else any");
    }
}

/// The next primary has missed everything, and what its view must begin with is in nobody's memory.
#[test]
fn a_view_begins_with_values_that_only_logs_still_have() {
    let mut group = Group::with(&wide());
    group.cut = Some(NodeId(2));
    (1..=100).for_each(|sequence| assert_eq!(group.propose(batch(sequence)), None));
    let votes = |slots: std::ops::RangeInclusive<u64>, group: &Group| {
        let vote = |slot| Vote { slot: Slot(slot), digest: pbft::digest(&group.values[2][&Slot(slot)]) };
        slots.map(vote).collect::<Vec<Vote>>()
    };
    let want = Message::Want { votes: votes(3..=5, &group) };
    group.tell(3, Input::Receive { from: NodeId(2), message: want });
    group.cut = None;
    group.run();
    assert_eq!(group.reads, 1);
    group.cut = Some(NodeId(1));
    group.hear_all(&batch(101));
    group.wait(LONG);
    assert!(0 < group.cores[1].view().0 && 1 < group.reads);
    let all: Vec<_> = (1..=101).map(|sequence| (CLIENT, sequence)).collect();
    (2..=4).for_each(|replica| assert_eq!(group.batches(replica), all, "replica {replica}"));
}

/// Each value is half of what may be under way, and all that one client may have of that in a group that bears one liar.
#[test]
fn bounded_memory_against_a_primary_that_assigns_without_end() {
    let open_bytes_max = 16;
    let mut group = Group::with(&Options { open_bytes_max, ..wide() });
    // Nobody hears the primary, so nothing is decided.
    group.cut = Some(NodeId(1));
    for (client, bytes) in [(CLIENT, open_bytes_max / 2), (OTHER, open_bytes_max)] {
        let kept = (1..=5).filter(|sequence| group.propose(batch_of(client, *sequence)).is_some()).count();
        assert_eq!((kept, group.cores[0].held_bytes().1), (4, bytes));
    }
}

/// What one replica alone calls decided is kept for as long as another may say the same: that a liar shows much costs little memory.
#[test]
fn values_that_one_replica_alone_shows_find_room_for_two_answers() {
    let mut group = group(1_000);
    let entry = |slot: u64, variant: u8| Entry {
        slot: Slot(slot),
        body: Body::new(vec![variant; 300].into()),
        ..Entry::default()
    };
    let shown: Vec<Entry> =
        (0..8).flat_map(|variant| (1..=16).map(move |slot| entry(slot, variant))).collect();
    for entries in shown.chunks(4) {
        let decided = Message::Decided { entries: entries.to_vec(), votes: Vec::new() };
        group.tell(1, Input::Receive { from: NodeId(4), message: decided });
    }
    for entry in &shown {
        let votes = vec![Vote { slot: entry.slot, digest: pbft::digest(entry) }];
        group.tell(1, Input::Receive { from: NodeId(2), message: Message::Want { votes } });
    }
    let kept = group.outs[0]
        .sends
        .iter()
        .filter(|send| matches!(&send.message, Any::Pbft(Message::Have { .. })))
        .count();
    assert!((1..=2 * 1_000 / 300 + 1).contains(&kept), "{kept} of {}", shown.len());
    // It is in nobody's way: what the others decide is executed here.
    assert_eq!(group.propose(batch(1)), None);
    assert_eq!(group.batches(1), [(CLIENT, 1)]);
}

#[test]
fn a_large_state_is_saved_rarely_and_its_snapshot_stays_attested() {
    let options = Options { cache_entries_max: 8, ..cases::options() };
    let (mut table, mut saved) = (Table::of(4, &options), BTreeSet::new());
    table.replicas.iter_mut().for_each(|replica| replica.state_bytes = 1 << 30);
    for sequence in 1..=62 * options.snapshot_every {
        let batch = table.replicas[1].batch(sequence, b"x");
        table.ask(&batch, 0..3);
        table.run(|from, to| from != 3 && to != 3);
        saved.insert(table.replicas[0].snapshot().0 / options.snapshot_every);
    }
    assert_eq!(saved, BTreeSet::from([0, 1, 2, 4, 8, 16, 32]));
    let (snapshot, mut votes) = (table.replicas[0].snapshot(), 0);
    let end = table.now.after(Duration::from_secs(2));
    while table.now < end && votes < 3 {
        table.pass();
        table.run_with(cases::everybody, |_, envelope| {
votes += usize::from(matches!(envelope.message, Message::Checkpoint { vote, kept: true, .. } if vote.slot == snapshot));
Some(envelope)
});
    }
    assert!(3 <= votes, "the replica that was away hears of that state {votes} times");
}

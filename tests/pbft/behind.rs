//! Tests how a PBFT replica catches up, from the logs or a snapshot of the others, and that serving it costs
//! them bounded memory and few disk reads.
//!
//! Two harnesses run real cores. `Group` (in `clients`) names replicas by id, from 1. Its `cut` is a
//! disconnected replica, and `reads` counts log reads. `Table` (in `quorate_sim::pbft_cluster`) indexes
//! replicas from 0: `ask` submits a batch, `run` delivers messages over the links that a filter allows, and
//! `pass` advances to the next timeout. A *source* is the peer from which a replica fetches a snapshot.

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

/// Values have eight bytes. Each replica caches five of them, in addition to those above the newest stable
/// checkpoint.
fn options(message_bytes_max: usize) -> Options {
    let (window, checkpoint_every, snapshot_every) = (16, 4, 1024);
    let (cache_bytes_max, default) = (40, Options::default());
    let marks = Options { window, checkpoint_every, snapshot_every, ..default };
    // The fast path is off, because it would wait for the absent replica and no time passes here.
    Options { cache_bytes_max, message_bytes_max, fast_path: false, ..marks }
}

fn group(message_bytes_max: usize) -> Group {
    Group::with(&options(message_bytes_max))
}

/// Cuts off replica 4 while the others execute `batches` batches, reconnects it, and asserts that it catches
/// up without a view change.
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

/// A message holds ten values, so a log read must fetch several values but not all of them.
#[test]
fn as_many_come_at_a_time_as_fit_into_a_message() {
    let group = catches_up(group(80), 100);
    assert!(5 < group.reads, "{}", group.reads);
    assert!(group.reads < 100, "{}", group.reads);
}

/// The source sends a snapshot one byte at a time, and the replica must move on to the next source. A timeout
/// that only detects silence would never fire.
#[test]
fn a_source_that_gives_a_state_byte_by_byte_is_left_for_the_next() {
    let mut table = Table::of(4, &cases::options());
    let vote = Vote { slot: Slot(64), digest: Digest([7; 32]) };
    let behind = &mut table.replicas[3];
    let (mut now, mut sources) = (table.now, BTreeSet::new());
    while sources.len() < 3 {
        // Each source gets 1.6 s. The second gets no longer than the first, because both may be Byzantine.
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

/// The primary sends nothing to one backup, which must still execute each batch within 20 ms. Native clients
/// that wait for a quorum of replies may need that backup's reply.
#[test]
fn an_omitted_replica_asks_at_once_for_the_decided_values() {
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

/// The last of four replicas, far behind the others.
struct Behind {
    replica: SimReplica,
    now: Instant,
}

impl Behind {
    fn new() -> Behind {
        let mut table = Table::of(4, &cases::options());
        Behind { replica: table.replicas.remove(3), now: table.now }
    }
    /// Lets time pass until the replica asks for a chunk of a snapshot. Returns the source, the snapshot's
    /// slot and the round.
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
    /// The other replicas announce that they have a snapshot at this slot.
    fn hears_of(&mut self, slot: u64) {
        for node in (1..=3).map(NodeId) {
            let vote = Vote { slot: Slot(slot), digest: Digest([7; 32]) };
            let checkpoint = Message::Checkpoint { vote, signature: Signature::NONE, kept: true };
            self.replica.hear(self.now, node, sign(&keys(node, 4), checkpoint));
        }
    }
    /// The source `from` answers a chunk request with `bytes` as its whole snapshot at `slot`. Empty bytes
    /// mean that it lacks the requested snapshot.
    fn answers(&mut self, (from, slot, round): (NodeId, Slot, u64), bytes: &'static [u8]) {
        let (stamp, offset, total, body) = (Stamp(1), 0, bytes.len() as u64, Body::new(bytes.into()));
        self.replica.hear(self.now, from, Message::Chunk { round, slot, stamp, offset, total, body });
    }
}

/// The replica switches to a newer snapshot only after every source has said that it lacks the older one.
/// Otherwise a Byzantine source could restart the transfer whenever the group has a newer snapshot.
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
    // If the snapshot manager finishes installing the older snapshot after all, the replica accepts it.
    let (slot, term, stamp, meta) = (Slot(64), Term(0), Stamp(1), SnapshotMeta::default());
    behind.replica.step(behind.now, Input::Installed { slot, term, stamp, bytes: 1, meta });
    assert_eq!(behind.replica.core.executed(), Slot(64));
}

/// A large snapshot takes long to copy and install. A replica that switched to a newer one meanwhile would
/// never finish.
#[test]
fn the_same_snapshot_is_requested_while_it_is_being_installed() {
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

/// All replicas take snapshots at the same slots. Those slots depend on the log's contents, so a replica that
/// was away cannot know them.
#[test]
fn large_values_trigger_snapshots_and_a_lagging_replica_gets_one() {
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
    // The replicas still know these slots after a power failure.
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

/// Replicas must keep the digests of all slots above the newest stable snapshot, however long the next
/// snapshot takes. A lagging replica cannot catch up without them.
#[test]
fn digests_stay_as_long_as_no_snapshot_holds_their_slots() {
    let few = Options { cache_entries_max: 8, ..options(1 << 20) };
    catches_up(Group::with(&few), 300);
}

/// A replica that has missed only as many values as the caches hold causes no log read.
#[test]
fn what_is_in_memory_is_not_read() {
    assert_eq!(catches_up(group(1 << 20), 5).reads, 0);
}

/// Each message carries one value, and the two replies that confirm it arrive separately. A replica that
/// waited for a stall after each value would never catch up with a busy group.
#[test]
fn single_values_are_fetched_without_a_stall() {
    let options = Options { cache_bytes_max: 1 << 20, ..options(1) };
    assert_eq!(catches_up(Group::with(&options), 300).reads, 0);
}

/// For one second, a Byzantine replica reports every 10 ms that it is behind. `stands` gives the slot that it
/// claims to have executed at each step. Returns the group, which has counted the log reads that this caused.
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

/// The attacker gets all slots once, sixteen at a time. It gets them again at most once per eighth of the
/// view-change timeout.
#[test]
fn repeated_requests_for_the_same_slots_cause_few_log_reads() {
    let pauses = 1_000 / (Options::default().request_timeout.as_millis() / 8) as usize;
    let same = asked_by_attacker(|_| 0).reads;
    assert!((2..=pauses + 1).contains(&same), "{same}");
    let rising = asked_by_attacker(|step| step).reads;
    assert!((2..=200 / 16 + pauses + 1).contains(&rising), "{rising}");
}

/// Fifty requests for one value get a single answer. A later request is answered again, because the first
/// answer may have been lost.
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

/// A window far larger than the cache, so that no checkpoint becomes stable in these scenarios.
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

/// The next primary has missed everything, and the values with which its view must begin are in no replica's
/// memory.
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

/// A primary whose proposals are never decided must stop accepting batches at `open_bytes_max`. Each value is
/// half of that limit, which is one client's whole share in a group with `f = 1`.
#[test]
fn bounded_memory_against_a_primary_that_assigns_without_end() {
    let open_bytes_max = 16;
    let mut group = Group::with(&Options { open_bytes_max, ..wide() });
    // The primary is cut off, so nothing is decided.
    group.cut = Some(NodeId(1));
    for (client, bytes) in [(CLIENT, open_bytes_max / 2), (OTHER, open_bytes_max)] {
        let kept = (1..=5).filter(|sequence| group.propose(batch_of(client, *sequence)).is_some()).count();
        assert_eq!((kept, group.cores[0].held_bytes().1), (4, bytes));
    }
}

/// A value that only one replica reports as decided is kept until another may confirm it. An attacker that
/// reports many values must still cost little memory.
#[test]
fn unconfirmed_decided_values_take_at_most_two_messages_of_memory() {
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
    // The stored values block nothing: the replica still executes what the others decide.
    assert_eq!(group.propose(batch(1)), None);
    assert_eq!(group.batches(1), [(CLIENT, 1)]);
}

/// With a state of 1 GiB, the intervals between snapshots double. The replicas must keep announcing their
/// checkpoint for the newest snapshot, so that a lagging replica can trust it.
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

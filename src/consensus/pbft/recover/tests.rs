//! Tests what a PBFT replica must remember across a restart, by replaying log records into a new replica.
//! `Pbft::settle` ends a turn of inputs, and emits the output that has accumulated.

use super::*;
use crate::{Fetch, Fetched, Input, Protocol};
use bytes::Bytes;
use quorate_core::base::GROUP_ONE;
use quorate_core::crypto::Signature;
use quorate_core::wire::EntryKind;
use quorate_core::wire::pbft::{Message, NewView};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

fn options() -> Options {
    Options { window: 8, checkpoint_every: 4, snapshot_every: 16, ..Options::default() }
}
fn members() -> NodeSet {
    (1..=4).map(NodeId).collect()
}
/// The setup of replica 4 of four.
fn setup() -> Setup {
    let (members, keys) = (members(), Keyring::modelled(NodeId(4), members()));
    let (cluster, start_epoch, state) = Default::default();
    Setup {
        cluster,
        group: GROUP_ONE,
        me: NodeId(4),
        members,
        boot: 1,
        options: options(),
        keys,
        start_epoch,
        state,
    }
}
/// A new-view from the first three replicas. All have reached the checkpoint at slot 4, and `collected` of
/// them have discarded the slots below it.
fn new_view(view: View, collected: u8) -> Message {
    let (reached, none) = (Vote { slot: Slot(4), digest: Digest([4; 32]) }, Signature::NONE);
    let change = |node: u8| {
        let has_collected = node <= collected;
        let (stable, checkpoints) =
            if has_collected { (reached.slot, vec![reached]) } else { (Slot::ZERO, vec![EMPTY, reached]) };
        let (node, prepared, accepted) = (NodeId(node), Vec::new(), Vec::new());
        let mut change = Change {
            view,
            node,
            stable,
            checkpoints,
            prepared,
            accepted,
            signature: none,
            cosignature: Default::default(),
        };
        change.signature = Keyring::modelled(node, members()).sign(&change.signed(GROUP_ONE));
        change
    };
    let mut new_view = NewView {
        view,
        changes: (1..=3).map(change).collect(),
        signature: none,
        cosignature: Default::default(),
    };
    let primary = NodeId(1 + view.0 as u8);
    new_view.signature = Keyring::modelled(primary, members()).sign(&new_view.signed(GROUP_ONE));
    Message::NewView(new_view.into())
}

/// View 1 raises the low watermark to slot 4, and view 2 alone would not. The restart must keep it. Otherwise
/// the replica would not report the values that it accepted above the lower window, which may have been
/// decided on the fast path (`fast`).
#[test]
fn a_restart_keeps_the_watermark_that_an_earlier_view_has_raised() {
    let (mut replica, mut out) = (Pbft::new(setup(), Instant::ZERO), Outbox::default());
    out.enter(GROUP_ONE);
    for (view, collected) in [(View(1), 2), (View(2), 1)] {
        let message = new_view(view, collected);
        replica.step(Instant::ZERO, Input::Receive { from: NodeId(1), message }, &mut out);
        replica.settle(Instant::ZERO, &mut out);
        assert_eq!((replica.view, replica.active, replica.slots.low()), (view, true, Slot(4)));
    }
    let mut replay = Replay::new(&options());
    out.records.drain(..).for_each(|record| replay.record(record).expect("what it wrote itself"));
    let again = Pbft::recover(setup(), Instant::ZERO, (Slot::ZERO, Stamp::ZERO), replay);
    assert_eq!(again.expect("what it wrote itself").slots.low(), Slot(4));
}

/// A value's bytes, which are counted for as long as they are in memory.
struct Counted(Vec<u8>, Arc<AtomicUsize>);
impl AsRef<[u8]> for Counted {
    fn as_ref(&self) -> &[u8] {
        &self.0
    }
}
impl Drop for Counted {
    fn drop(&mut self) {
        self.1.fetch_sub(self.0.len(), Ordering::Relaxed);
    }
}

const VALUE_BYTES: usize = 1000;

/// The logged entry at `slot`. Each call allocates a new body.
fn stored(slot: u64, held: &Arc<AtomicUsize>) -> Entry {
    held.fetch_add(VALUE_BYTES, Ordering::Relaxed);
    let bytes = Bytes::from_owner(Counted(vec![slot as u8; VALUE_BYTES], held.clone()));
    let (origin, stamp) = (Origin { node: NodeId(1), lane: 0, boot: 1 }, Stamp(slot));
    let (slot, sequence, kind, body) = (Slot(slot), slot, EntryKind::Batch, Body::new(bytes));
    Entry { slot, stamp, kind, origin, sequence, min_pending: sequence, body, ..Entry::default() }
}

/// Snapshots are triggered by the number of slots, however large the values are. So the log after a snapshot
/// may not fit into memory.
#[test]
fn recovery_keeps_only_part_of_a_long_log_in_memory() {
    const SLOTS: u64 = 300;
    let (held, bytes_max) = (Arc::new(AtomicUsize::new(0)), 10 * VALUE_BYTES);
    let is_short = |what| {
        let held = held.load(Ordering::Relaxed);
        assert!(held <= 3 * bytes_max, "{what}: {held} bytes");
    };
    let options = Options { cache_bytes_max: bytes_max, ..options() };
    let mut replay = Replay::new(&options);
    for slot in 1..=SLOTS {
        let entry = stored(slot, &held);
        let vote = Vote { slot: entry.slot, digest: digest(&entry) };
        let state = Vote { digest: Digest([7; 32]), ..vote };
        let mut notes = vec![Note::PrePrepared { view: View(0), entry }, Note::Committed { vote }];
        notes.extend((slot % 4 == 0).then_some(Note::Checkpoint { vote: state, stable: true, kept: false }));
        for note in notes {
            replay.record(Record::Pbft { group: GROUP_ONE, note }).expect("it is sound");
        }
        is_short("reading");
    }
    let setup = Setup { options, ..setup() };
    let replica = Pbft::recover(setup, Instant::ZERO, (Slot::ZERO, Stamp::ZERO), replay);
    let (mut replica, mut out, mut applied) = (replica.expect("it is sound"), Outbox::default(), 0);
    out.enter(GROUP_ONE);
    // Slots that are decided in the meantime wait behind the replayed ones.
    const LATER: u64 = 8;
    for from in [1, 2].map(NodeId) {
        let entries = (SLOTS + 1..=SLOTS + LATER).map(|slot| stored(slot, &held)).collect();
        let message = Message::Decided { entries, votes: Vec::new() };
        replica.step(Instant::ZERO, Input::Receive { from, message }, &mut out);
    }
    while applied < SLOTS + LATER {
        replica.settle(Instant::ZERO, &mut out);
        replica.check();
        is_short("applying");
        assert!(!out.ships.is_empty() || !out.commits.is_empty(), "it stands still at {applied}");
        for ship in std::mem::take(&mut out.ships) {
            let Fetch::Entries { from, count, bytes } = ship.fetch else { panic!("no state is wanted") };
            let last = from.0 + count.min(bytes / VALUE_BYTES).max(1) as u64 - 1;
            let found = Fetched::Entries((from.0..=last).map(|slot| stored(slot, &held)).collect());
            replica.step(Instant::ZERO, Input::Fetched { job: ship.job, found }, &mut out);
        }
        // The store is slower than the log.
        for commit in out.commits.drain(..) {
            applied += 1;
            assert_eq!(digest(&commit.entry), digest(&stored(applied, &held)));
        }
        assert!(out.digests.drain(..).all(|asked| asked.slot.0 <= applied));
        replica.step(Instant::ZERO, Input::Applied { slot: Slot(applied) }, &mut out);
    }
}

/// The batches of one submitter (origin) are ordered as 3, 1, 2. Batch 3 had no effect, because 1 and 2 were
/// missing. After a restart the replica must accept it again as new, but not batch 2.
#[test]
fn a_batch_that_was_ordered_after_a_gap_is_taken_again_whichever_snapshot_a_restart_begins_with() {
    let origin = Origin { node: NodeId(2), lane: 0, boot: 1 };
    // The slot of the snapshot, and the last batch that has taken effect there.
    for (snapshot, last) in [(0, None), (1, None), (2, Some(1)), (3, Some(2))] {
        let mut replay = Replay::new(&options());
        for (sequence, slot) in [3, 1, 2].into_iter().zip(1..) {
            let (slot, kind) = (Slot(slot), EntryKind::Batch);
            let entry = Entry { slot, kind, origin, sequence, min_pending: 1, ..Entry::default() };
            replay.record(Record::Pbft { group: GROUP_ONE, note: Note::Learned { entry } }).unwrap();
        }
        let mut replica =
            Pbft::recover(setup(), Instant::ZERO, (Slot(snapshot), Stamp::ZERO), replay).unwrap();
        last.into_iter().for_each(|last| replica.recall_settled(origin, last));
        let mut out = Outbox::default();
        out.enter(GROUP_ONE);
        replica.settle(Instant::ZERO, &mut out);
        assert_eq!(replica.executed, Slot(3));
        let is_news = |sequence| {
            replica.requests.is_news(&quorate_core::wire::Batch {
                origin,
                sequence,
                min_pending: 1,
                ..Default::default()
            })
        };
        assert_eq!([2, 3].map(is_news), [false, true], "from slot {snapshot}");
    }
}

//! Tests one replica of hierarchical consensus that starts in a later era. `src/sim/full/directed/regions`
//! tests whole clusters.
//!
//! Each region runs Raft. Its leader is its *representative*, and runs the region's replica of the *overlay*,
//! a PBFT group among the regions. An *era* is the period in which the group has one set of signing keys.
//! `Hierarchical::settle` ends a turn of inputs, and emits the output that has accumulated.

use super::*;
use crate::bft::Quorum;
use crate::registered::{Registered, Startup};
use crate::registry::{self, Settings};
use quorate_core::base::{Body, Digest, View};
use quorate_core::crypto::SigningKey;
use quorate_core::wire::hop::SnapshotId;
use quorate_core::wire::members::{Member, Membership};
use quorate_core::wire::pbft::{Note, Vote, signed_checkpoint};
use quorate_core::wire::{Entry, EntryKind, Record};

const GROUP: GroupId = GroupId(2);
/// The slot and state digest from which the era starts.
const BASE: Vote = Vote { slot: Slot(1 << 36), digest: Digest([7; 32]) };
const LATER: Instant = Instant(10_000_000_000);

/// A node's signing key. Generation 0 is its first key, and 1 its second.
fn key(node: u8, generation: u8) -> SigningKey {
    SigningKey::from_entropy([node + 16 * generation; 32])
}

/// Returns the core of node 1, which is alone in its region and leads it, in the era in which node 3 has its
/// second key.
fn representative(out: &mut Outbox) -> Hierarchical {
    let member = |id| Member { signing_key: key(id, (id == 3).into()).public(), ..Member::bare(NodeId(id)) };
    let membership = Membership { epoch: 1, members: (1..=5).map(member).collect(), ..Membership::default() };
    let regions = [0b10, 0b1100, 0b1_0000, 0b10_0000].map(NodeSet).into();
    let settings = Settings { quorum: Quorum::most(5), regions, ..registry::tests::settings() };
    let seed = &mut || 1;
    let startup = Startup {
        group: GROUP,
        snapshot: SnapshotId { group: GROUP, slot: BASE.slot, ..SnapshotId::default() },
        snapshot_members: Members::at(BASE.slot, membership.clone()),
        ..Startup::first(NodeId(1), membership, Keyring::new(key(1, 0), []), seed)
    };
    let mut core = Hierarchical::restore(Hierarchical::begin_replay(&settings), &settings, startup).unwrap();
    out.enter(GROUP);
    core.step(LATER, Input::Digested { slot: BASE.slot, digest: BASE.digest }, out);
    core.step(LATER, Input::Timeout, out);
    for _ in 0..8 {
        core.settle(LATER, out);
        core.check();
        core.step(LATER, Input::Durable { ticket: out.last_ticket() }, out);
    }
    core
}

#[test]
fn the_overlay_of_a_later_era_begins_at_its_base_and_in_its_epoch() {
    let core = representative(&mut Outbox::default());
    let overlay = core.overlay().expect("the only node of a region leads it");
    assert_eq!((overlay.stable(), overlay.executed(), overlay.epoch()), (BASE, BASE.slot, 1));
}

#[test]
fn the_overlay_refuses_the_signing_key_of_an_earlier_era() {
    for (generation, is_accepted) in [(0, false), (1, true)] {
        let mut out = Outbox::default();
        let mut core = representative(&mut out);
        let signature = Keyring::new(key(3, generation), []).sign_hybrid(&signed_checkpoint(GROUP, &BASE));
        let message = pbft::Message::checkpoint(BASE, signature, true).into();
        core.step(LATER, Input::Receive { from: NodeId(3), message }, &mut out);
        core.settle(LATER, &mut out);
        let member = core.layout.member(core.layout.region_of(NodeId(3)).unwrap());
        assert_eq!(core.overlay().unwrap().has_checkpoint_of(member, BASE.slot), is_accepted);
    }
}

/// Commits a record of the overlay in the region, as another representative would have.
fn commit(core: &mut Hierarchical, record: Record, out: &mut Outbox) {
    core.step_down();
    for batch in entries::Item::of_record(record).encode(NodeId::default()) {
        core.step_region(LATER, Input::Propose { batch, clock: Stamp::ZERO }, out);
    }
    core.step(LATER, Input::Durable { ticket: out.last_ticket() }, out);
    core.settle_region(LATER, out);
}

#[test]
fn a_new_representative_keeps_the_doubled_timeout_until_a_view_has_lasted() {
    let out = &mut Outbox::default();
    let mut core = representative(out);
    let usual = core.options.overlay.request_timeout;
    for number in 1..=2 {
        let note = Note::View { view: View(View::first_of(1).0 + number), active: true, proof: Body::EMPTY };
        commit(&mut core, Record::Pbft { group: GROUP, note }, out);
        core.settle(LATER, out);
        assert_eq!(core.overlay().unwrap().view_change_timeout(), usual * (1 << number));
    }
    core.step_down();
    core.step(LATER, Input::Durable { ticket: out.last_ticket() }, out);
    core.settle(LATER.after(100 * usual), out);
    assert_eq!(core.overlay().unwrap().view_change_timeout(), usual);
}

#[test]
fn a_node_keeps_the_commits_behind_the_state_that_it_fetches_within_a_limit() {
    let out = &mut Outbox::default();
    let mut core = representative(out);
    let (group, period) = (GROUP, core.options.overlay.snapshot_every);
    let vote = Vote { slot: Slot(BASE.slot.0 + period), ..BASE };
    commit(&mut core, Record::Pbft { group, note: Note::Checkpoint { vote, stable: true, kept: true } }, out);
    core.settle_transfer(LATER, out);
    core.compact(LATER, out);
    let entry = Entry { slot: vote.slot.next(), kind: EntryKind::Empty, ..Entry::default() };
    commit(&mut core, Record::Entry { group, entry }, out);
    let slot = Slot(vote.slot.0 + 20 * period);
    commit(
        &mut core,
        Record::Compaction { group, slot, term: Term::ZERO, stamp: Stamp::ZERO, reset: false },
        out,
    );
    for (bytes, is_kept) in [(1 << 20, true), (1, false)] {
        core.step(LATER, Input::Snapshotted { slot: BASE.slot, bytes }, out);
        core.compact(LATER, out);
        assert_eq!(core.journal.commit_at(vote.slot.next()).is_some(), is_kept);
    }
}

/// The origin's batches are ordered as 3, 1, 2. Batch 3 had no effect, because 1 and 2 were missing. So the
/// overlay must accept it again, but not batch 2.
#[test]
fn a_new_representative_takes_a_batch_again_that_was_ordered_after_a_gap() {
    let out = &mut Outbox::default();
    let mut core = representative(out);
    let origin = quorate_core::base::Origin { node: NodeId(4), lane: 0, boot: 1 };
    for (sequence, slot) in [3, 1, 2].into_iter().zip(BASE.slot.0 + 1..) {
        let (slot, kind) = (Slot(slot), EntryKind::Batch);
        let entry = Entry { slot, kind, origin, sequence, min_pending: 1, ..Entry::default() };
        commit(&mut core, Record::Pbft { group: GROUP, note: Note::Learned { entry: entry.clone() } }, out);
        commit(&mut core, Record::Entry { group: GROUP, entry }, out);
    }
    core.settle(LATER, out);
    assert_eq!(core.requests.sessions().collect::<Vec<_>>(), [(origin, 2)]);
    assert_eq!(core.overlay().unwrap().executed().0, BASE.slot.0 + 3);
    for (sequence, is_taken) in [(2, false), (3, true)] {
        let mut batch = quorate_core::wire::Batch { origin, sequence, min_pending: 1, ..Default::default() };
        batch.signature = Keyring::new(key(4, 0), []).sign(&pbft::signed_batch(GROUP, &batch));
        let (before, message) = (core.overlay().unwrap().held(), pbft::Message::Request { batch }.into());
        core.step(LATER, Input::Receive { from: NodeId(4), message }, out);
        core.settle(LATER, out);
        assert_eq!(core.overlay().unwrap().held() != before, is_taken, "batch {sequence}");
    }
}

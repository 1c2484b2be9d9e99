//! Tests that Raft and PBFT rebuild the same state from a rewritten log as from every record that they wrote.
//!
//! *Rewriting* copies the live records of the oldest log file to the *archive*, and leaves out the rest. A
//! `World` is a log on an in-memory disk, with the `history` of all its records.

use super::*;
use quorate_consensus::{Outbox, Protocol, pbft, raft};
use quorate_core::base::{Digest, Instant, NodeSet, Origin, Prng, Stamp, Term, View};
use quorate_core::crypto::{Keyring, SigningKey};
use quorate_core::wire::pbft::{Note, Vote, digest};
use quorate_core::wire::{Entry, EntryKind, Record};

fn members() -> NodeSet {
    (1..=4).map(NodeId).collect()
}

fn entry(slot: u64, term: u64, prng: &mut Prng) -> Entry {
    let body = Body::new(Bytes::from(vec![prng.below(256) as u8; 1 + prng.below(3000) as usize]));
    let (origin, kind) = (Origin { node: NodeId(1), lane: 0, boot: 1 }, EntryKind::Batch);
    let (term, stamp, sequence) = (Term(term), Stamp(slot), slot);
    Entry {
        term,
        slot: Slot(slot),
        stamp,
        kind,
        origin,
        sequence,
        min_pending: sequence,
        body,
        ..Entry::default()
    }
}

/// Appends a few records of group 2 at a time among those of a busy group, and compares `state` of all of them
/// with `state` of what recovery replays.
fn check<S: PartialEq + std::fmt::Debug>(
    mut next: impl FnMut(&mut Prng) -> Vec<Record>,
    state: impl Fn(Vec<Record>) -> S,
) {
    let (mut world, mut prng, mut archived) = (World::new(), Prng::from_seed(1), 0);
    let of_group =
        |all: &[Stored]| all.iter().filter(|r| r.group == G2).map(|r| Record::load(r).unwrap()).collect();
    for _ in 0..60 {
        for record in next(&mut prng) {
            world.history.push(record.store(world.next_ticket()));
        }
        world.run_busy_rounds(prng.below(5) as usize);
        world.run_until_idle();
        let recovered = world.recover().unwrap();
        (world.before, world.taken) = (world.history.len(), world.history.len());
        assert_eq!(state(of_group(&recovered)), state(of_group(&world.history)));
        archived += usize::from(0 < world.log.index().usage().in_archive);
    }
    assert!(20 < archived, "{archived} recoveries had live records in the archive");
}

#[test]
fn raft_rebuilds_its_vote_and_its_log() {
    // The term of each slot, from 0.
    let (mut terms, mut compacted, mut term) = (vec![0], 0, 1);
    let next = |prng: &mut Prng| {
        let (group, mut records) = (G2, Vec::new());
        let within = compacted + prng.below(terms.len() as u64 - compacted);
        match prng.below(8) {
            0..3 => {
                term += 1;
                records.push(Record::Vote {
                    group,
                    term: Term(term),
                    vote: Some(NodeId(1 + term as u8 % 4)),
                });
                terms.truncate(within as usize + 1);
            }
            choice @ 3..6 => {
                let reset = choice == 3;
                compacted = within + if reset { 2 } else { 0 };
                if reset {
                    terms.truncate(compacted as usize);
                    terms.resize(compacted as usize + 1, term);
                }
                let (slot, term, stamp) =
                    (Slot(compacted), Term(terms[compacted as usize]), Stamp(compacted));
                return vec![Record::Compaction { group, slot, term, stamp, reset }];
            }
            _ => {}
        }
        for _ in 0..=prng.below(4) {
            records.push(Record::Entry { group, entry: entry(terms.len() as u64, term, prng) });
            terms.push(term);
        }
        records
    };
    check(next, |records| {
        let options = raft::Options::default();
        let (mut replay, mut snapshot) = (raft::Replay::new(&options), raft::Mark::ZERO);
        for record in records {
            if let Record::Compaction { slot, term, stamp, .. } = record {
                snapshot = raft::Mark { slot, term, stamp };
            }
            replay.record(record).unwrap();
        }
        let setup = raft::Setup { me: NodeId(1), members: members(), options, seed: 1 };
        let core = raft::Raft::recover(setup, Instant::ZERO, snapshot, replay).unwrap();
        let entries = core.log().slice(snapshot.slot.next(), usize::MAX, usize::MAX);
        (core.status(), core.vote(), core.log().compacted(), entries)
    });
}

#[test]
fn pbft_rebuilds_its_decisions_and_its_checkpoint() {
    let (mut last, mut compacted) = (0, 0);
    let next = |prng: &mut Prng| {
        let (view, mut notes) = (View::ZERO, Vec::new());
        if compacted + 4 <= last && prng.chance(1, 3) {
            compacted += 4;
            let (slot, term, stamp) = (Slot(compacted), Term::ZERO, Stamp(compacted));
            return vec![Record::Compaction { group: G2, slot, term, stamp, reset: false }];
        }
        last += 1;
        let (first, second) = (entry(last, 0, prng), entry(last, 0, prng));
        let vote = Vote { slot: first.slot, digest: digest(&first) };
        notes.extend([Note::PrePrepared { view, entry: first }, Note::Prepared { view, vote }]);
        // Sometimes the others have decided another value.
        notes.push(if prng.chance(1, 4) {
            Note::Learned { entry: second }
        } else {
            Note::Committed { vote }
        });
        let vote = Vote { digest: Digest([last as u8; 32]), ..vote };
        notes.extend((last % 4 == 0).then_some(Note::Checkpoint { vote, stable: true, kept: true }));
        notes.into_iter().map(|note| Record::Pbft { group: G2, note }).collect()
    };
    check(next, |records| {
        let options =
            pbft::Options { window: 8, checkpoint_every: 4, snapshot_every: 16, ..pbft::Options::default() };
        let (mut replay, mut snapshot) = (pbft::Replay::new(&options), (Slot::ZERO, Stamp::ZERO));
        for record in records {
            if let Record::Compaction { slot, stamp, .. } = record {
                snapshot = (slot, stamp);
            }
            replay.record(record).unwrap();
        }
        let key = |node: NodeId| SigningKey::from_entropy([node.0; 32]);
        let (me, members, (cluster, start_epoch, state)) = (NodeId(4), members(), Default::default());
        let keys = Keyring::new(key(me), members.iter().map(|node| (node, key(node).public())));
        let setup =
            pbft::Setup { cluster, group: G2, me, members, start_epoch, state, boot: 1, options, keys };
        let (mut core, mut out) =
            (pbft::Pbft::recover(setup, Instant::ZERO, snapshot, replay).unwrap(), Outbox::default());
        out.enter(G2);
        core.settle(Instant::ZERO, &mut out);
        let commits: Vec<Entry> = out.commits.drain(..).map(|commit| commit.entry).collect();
        (core.view(), core.executed(), core.stable(), commits, out.records)
    });
}

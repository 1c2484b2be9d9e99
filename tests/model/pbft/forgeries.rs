//! The messages about the first slot that a Byzantine replica may send to each of the others.

use super::book::NODES;
use quorate_core::base::{NodeId, Slot, View};
use quorate_core::crypto::Signature;
use quorate_core::wire::pbft::{Accepted, Change, Message, NULL, Prepared, Proposal, Vote, digest};
use quorate_core::wire::{Batch, Entry, EntryKind};
use quorate_sim::byzantine::sign;
use quorate_sim::host::keys;
use quorate_sim::pbft_cluster::Envelope;

/// The entry that puts this batch in the first slot.
pub fn entry(batch: &Batch) -> Entry {
    let Batch { origin, sequence, min_pending, ref body, .. } = *batch;
    let (slot, kind) = (Slot(1), EntryKind::Batch);
    Entry { slot, kind, origin, sequence, min_pending, body: body.clone(), ..Entry::default() }
}

/// All messages that the attacker may send about either batch, in every view up to `views`.
pub fn all(attacker: NodeId, batches: &[Batch; 2], views: u64) -> Vec<Envelope> {
    let mut said = Vec::new();
    for view in (0..=views).map(View) {
        let leads = view.0 % NODES as u64 + 1 == u64::from(attacker.0);
        for batch in batches {
            said.extend(votes(view, leads, batch));
        }
        if View(0) < view {
            said.extend(
                [None, Some(&batches[0]), Some(&batches[1])].map(|p| change(attacker, view, p, batches)),
            );
        }
    }
    let entries = batches.iter().map(entry);
    said.extend(entries.map(|entry| Message::Decided { entries: vec![entry], votes: Vec::new() }));
    let others = (1..=NODES as u8).map(NodeId).filter(|node| *node != attacker);
    let keys = keys(attacker, NODES);
    let envelope = |to: NodeId, message: &Message| Envelope {
        from: attacker,
        to,
        message: sign(&keys, message.clone()),
    };
    others.flat_map(|to| said.iter().map(move |message| envelope(to, message)).collect::<Vec<_>>()).collect()
}

/// Returns the attacker's votes for `batch` in `view`: a pre-prepare if it `leads` that view and a prepare
/// otherwise, and a commit.
fn votes(view: View, leads: bool, batch: &Batch) -> Vec<Message> {
    let entry = entry(batch);
    let votes = vec![Vote { slot: entry.slot, digest: digest(&entry) }];
    let commit = Message::Commit { view, votes: votes.clone() };
    let proposals = vec![Proposal { entry, signature: batch.signature, ..Proposal::default() }];
    let accepts = match leads {
        true => Message::PrePrepare { view, proposals, signature: Signature([1; 64]) },
        false => Message::Prepare { view, votes },
    };
    vec![accepts, commit]
}

/// A view-change that claims to have accepted both batches, and to have prepared `prepared`, in the previous
/// view.
fn change(node: NodeId, view: View, prepared: Option<&Batch>, accepted: &[Batch; 2]) -> Message {
    let before = View(view.0 - 1);
    let vote = |batch: &Batch| Vote { slot: Slot(1), digest: digest(&entry(batch)) };
    Message::ViewChange(Change {
        view,
        node,
        stable: Slot::ZERO,
        checkpoints: vec![Vote { slot: Slot::ZERO, digest: NULL }],
        prepared: prepared.map(|batch| Prepared { vote: vote(batch), view: before }).into_iter().collect(),
        accepted: accepted.iter().map(|batch| Accepted { vote: vote(batch), view: before }).collect(),
        signature: Signature::NONE,
        cosignature: Default::default(),
    })
}

//! Attack with small mutations: one field of a message is off by one, zero, the maximum, or taken from
//! another message (ByzzFuzz, Winter and others, OOPSLA 2023: faults close to what a protocol expects find
//! the most bugs). The attacker signs the result again where needed.
//!
//! Each helper mutates one value in place. Its argument `how` or `choice` is a random number, whose bits
//! select the field and the change.

use super::{AttackContext, Outbound, Strategy};
use quorate_core::base::{Body, Digest, NodeId, View};
use quorate_core::crypto::Signature;
use quorate_core::wire::pbft::{Message, Proposal, Status, Vote};
use quorate_core::wire::{Entry, EntryKind, Message as Any};

/// An attack that changes one field of a message.
pub(crate) struct Mutating {
    /// How many messages out of ten are mutated.
    often: u64,
}

impl Mutating {
    /// Picks a high or a low rate at random.
    pub fn new(context: &mut AttackContext) -> Mutating {
        Mutating { often: [1, 5][context.prng.below(2) as usize] }
    }
}

impl Strategy for Mutating {
    fn rewrite(&mut self, context: &mut AttackContext, mut send: Outbound, out: &mut Vec<Outbound>) {
        if let Any::Pbft(message) = &mut send.message
            && context.prng.chance(self.often, 10)
        {
            let choice = context.prng.next_u64();
            let forged = mutate(message.clone(), choice);
            send.message = context.signed(send.from, forged).into();
        }
        out.push(send);
    }
}

fn number(n: &mut u64, how: u64) {
    *n = match how % 6 {
        0 => n.wrapping_add(1),
        1 => n.wrapping_sub(1),
        2 => 0,
        3 => u64::MAX,
        4 => (1 << 62) - 1,
        _ => *n ^ 1 << (how >> 8 & 63),
    };
}

fn node(n: &mut NodeId, how: u64) {
    // The results include the ids of native clients and of the operator.
    n.0 = [n.0.wrapping_add(1), n.0.wrapping_sub(1), 0, 64, (how >> 8 & 7) as u8][how as usize % 5];
}

fn value(d: &mut Digest, how: u64) {
    match how % 3 {
        0 => d.0[0] ^= 1,
        1 => *d = Digest([0; 32]),
        _ => *d = Digest([0xFF; 32]),
    }
}

fn one_vote(v: &mut Vote, how: u64) {
    match how & 1 {
        0 => number(&mut v.slot.0, how >> 1),
        _ => value(&mut v.digest, how >> 1),
    }
}

/// Mutates a list by changing, removing, repeating or swapping one element.
fn list<T: Clone>(all: &mut Vec<T>, how: u64, one: impl Fn(&mut T, u64)) {
    if all.is_empty() {
        return;
    }
    let count = all.len();
    let (at, other) = ((how >> 32) as usize % count, (how >> 40) as usize % count);
    match how % 6 {
        0 => drop(all.remove(at)),
        1 => all.insert(other, all[at].clone()),
        2 => all.swap(at, other),
        _ => one(&mut all[at], how / 6),
    }
}

fn an_entry(e: &mut Entry, how: u64) {
    let rest = how / 10;
    match how % 10 {
        0 => number(&mut e.term.0, rest),
        1 => number(&mut e.slot.0, rest),
        2 => number(&mut e.stamp.0, rest),
        3 => e.kind = if e.kind == EntryKind::Batch { EntryKind::Empty } else { EntryKind::Batch },
        4 => node(&mut e.origin.node, rest),
        5 => e.origin.lane = e.origin.lane.wrapping_add(1),
        6 => number(&mut e.origin.boot, rest),
        7 => number(&mut e.sequence, rest),
        8 => number(&mut e.min_pending, rest),
        _ => e.body = Body::new(b"mutated".to_vec().into()),
    }
}

fn a_proposal(p: &mut Proposal, how: u64) {
    match how % 4 {
        0 if how & 4 == 0 => p.early = !p.early,
        0 => p.signature = Signature([(how >> 8) as u8; 64]),
        _ => an_entry(&mut p.entry, how / 4),
    }
}

/// Returns the message with one field changed. `choice` selects the field and the change.
pub fn mutate(mut message: Message, choice: u64) -> Message {
    let how = choice / 8;
    match &mut message {
        Message::PrePrepare { view, proposals, signature } => match choice % 8 {
            0 | 1 => number(&mut view.0, how),
            2 => *signature = Signature::NONE,
            _ => list(proposals, how, a_proposal),
        },
        Message::Prepare { view, votes } | Message::Commit { view, votes } => match choice % 8 {
            0..=2 => number(&mut view.0, how),
            _ => list(votes, how, one_vote),
        },
        Message::MacVotes(_) | Message::Collected(_) => mutate_mac_votes(&mut message, choice),
        Message::Checkpoint { vote, .. } | Message::CosignedCheckpoint { vote, .. } => one_vote(vote, how),
        Message::ViewChange(change) => a_change(change, choice),
        Message::NewView(shared) => {
            let mut new_view = shared.clone().into_inner();
            match choice % 8 {
                0 => number(&mut new_view.view.0, how),
                _ => list(&mut new_view.changes, how, a_change),
            }
            *shared = new_view.into();
        }
        Message::Status(status) | Message::Idle { status, .. } => a_status(status, choice),
        Message::Decided { entries, votes } => match choice % 2 {
            0 => list(entries, how, an_entry),
            _ => list(votes, how, one_vote),
        },
        Message::Want { votes } => list(votes, how, one_vote),
        Message::Have { entries } => list(entries, how, an_entry),
        Message::Holds { body, .. } => number(&mut body.sequence, how),
        Message::Request { batch } | Message::Body { batch } => match choice % 8 {
            0 => node(&mut batch.origin.node, how),
            1 => number(&mut batch.origin.boot, how),
            2 => batch.origin.lane = batch.origin.lane.wrapping_sub(1),
            3 => number(&mut batch.sequence, how),
            4 => number(&mut batch.min_pending, how),
            5 => batch.signature = Signature([(how >> 8) as u8; 64]),
            6 => number(&mut batch.growth, how),
            _ => batch.body = Body::new(b"mutated".to_vec().into()),
        },
        Message::EpochVote(_) | Message::CosignedEpochVote(..) | Message::EpochCertificate(_) => {
            an_epoch(&mut message, choice)
        }
        Message::Shown { proposals: body } | Message::Accuse { proof: body } => {
            let mut bytes = body.bytes().to_vec();
            if !bytes.is_empty() {
                let at = how as usize % bytes.len();
                bytes[at] ^= 1 << (choice % 8);
            }
            *body = Body::new(bytes.into());
        }
        Message::ChunkRequest { slot, offset, round, ranges } => match choice % 4 {
            0 => number(&mut slot.0, how),
            1 => number(offset, how),
            2 => number(round, how),
            _ => *ranges = Body::new(vec![how as u8; (how >> 8) as usize % 9].into()),
        },
        Message::Chunk { round, slot, stamp, offset, total, body } => match choice % 6 {
            0 => number(&mut slot.0, how),
            4 => number(round, how),
            1 => number(&mut stamp.0, how),
            2 => number(offset, how),
            3 => number(total, how),
            _ => *body = Body::new(b"mutated".to_vec().into()),
        },
    }
    message
}

fn a_status(status: &mut Status, choice: u64) {
    let Status { view, active, stable, executed, bodies, complains, directly, moves, bad_macs } = status;
    let how = choice / 8;
    match choice % 8 {
        0 => number(&mut view.0, how),
        1 => (*directly, bad_macs.0) = (!*directly, !bad_macs.0),
        2 => *active = !*active,
        3 | 4 => number(&mut stable.0, how),
        5 => number(&mut executed.0, how),
        6 => *complains = !*complains,
        _ => (*bodies, *moves) = (!*bodies, *bodies),
    }
}

fn mutate_mac_votes(message: &mut Message, choice: u64) {
    let how = choice / 8;
    match message {
        Message::MacVotes(mac_votes) => match choice % 8 {
            0 => number(&mut mac_votes.view.0, how),
            1..=3 => list(&mut mac_votes.macs, how, |mac, how| mac.0[how as usize % 16] ^= 1),
            _ => list(&mut mac_votes.votes, how, one_vote),
        },
        Message::Collected(collected) => match choice % 8 {
            0 => number(&mut collected.view.0, how),
            // The voters stay sorted, as `wire` requires.
            _ => list(&mut collected.certificates, how, |certificate, how| match how % 3 {
                0 => one_vote(&mut certificate.vote, how / 3),
                1 => drop(certificate.macs.pop()),
                _ => certificate.macs.iter_mut().for_each(|(_, mac)| mac.0[how as usize % 16] ^= 1),
            }),
        },
        _ => unreachable!("the caller has looked"),
    }
}

fn an_epoch(message: &mut Message, choice: u64) {
    let how = choice / 8;
    match message {
        Message::EpochVote(statement) | Message::CosignedEpochVote(statement, _) => match choice % 3 {
            0 => number(&mut statement.epoch, how),
            1 => one_vote(&mut statement.vote, how),
            _ => statement.members.0[how as usize % 32] ^= 1,
        },
        Message::EpochCertificate(certificate) => match choice % 4 {
            0 => one_vote(&mut certificate.vote, how),
            1 => number(&mut certificate.membership.epoch, how),
            2 => certificate.membership.faulty ^= 1,
            _ => drop(certificate.signatures.pop()),
        },
        _ => unreachable!("the caller has looked"),
    }
}

fn a_change(change: &mut quorate_core::wire::pbft::Change, choice: u64) {
    let how = choice / 8;
    let placed = |vote: &mut Vote, view: &mut View, how: u64| match how % 3 {
        0 => number(&mut view.0, how / 3),
        _ => one_vote(vote, how / 3),
    };
    match choice % 8 {
        0 => number(&mut change.view.0, how),
        1 => node(&mut change.node, how),
        2 => number(&mut change.stable.0, how),
        3 => list(&mut change.checkpoints, how, one_vote),
        4 | 5 => list(&mut change.prepared, how, |p, how| placed(&mut p.vote, &mut p.view, how)),
        _ => list(&mut change.accepted, how, |a, how| placed(&mut a.vote, &mut a.view, how)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_core::base::{Prng, Slot, Stamp};
    use quorate_core::crypto::Mac;
    use quorate_core::wire::pbft::{Certificate, Collected, MacVotes, Phase};

    #[test]
    fn most_choices_change_something_and_none_panics() {
        let vote = Vote { slot: Slot(4), digest: Digest([1; 32]) };
        let all = [
            Message::Prepare { view: View(1), votes: vec![vote; 2] },
            Message::Status(Status { bodies: true, ..Status::at(View(1), Slot(3)) }),
            Message::MacVotes(MacVotes {
                phase: Phase::Commit,
                view: View(1),
                votes: vec![vote; 2],
                macs: vec![Mac::default(); 8],
            }),
            Message::Collected(Collected {
                phase: Phase::Prepare,
                view: View(1),
                certificates: vec![Certificate { vote, macs: vec![(NodeId(2), Mac::default())] }; 2],
            }),
            Message::ChunkRequest { slot: Slot(4), offset: 8, round: 1, ranges: Body::EMPTY },
            Message::Chunk {
                round: 1,
                slot: Slot(4),
                stamp: Stamp(1),
                offset: 0,
                total: 9,
                body: Body::EMPTY,
            },
        ];
        for message in all {
            let mut prng = Prng::from_seed(1);
            let mut changes = || mutate(message.clone(), prng.next_u64()) != message;
            let changed = (0..200).filter(|_| changes()).count();
            assert!(100 < changed, "{changed} of 200 for {message:?}");
        }
    }
}

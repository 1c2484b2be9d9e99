//! The equivocating primary: "assigns the same sequence number to different requests" (Castro and Liskov 1999, 4.2).

use super::{AttackContext, Outbound, Strategy, outbound};
use quorate_core::base::{Digest, NodeId, Slot, SortedMap, View};
use quorate_core::crypto::Signature;
use quorate_core::wire::pbft::{Message, Proposal, Vote, digest};
use quorate_core::wire::{Entry, Message as Any};

/// What was told to whom is remembered of so many slots.
const SENT_MAX: usize = 4096;
/// Asks `AttackContext::signed` for a signature.
const SIGNED: Signature = Signature([1; 64]);

/// An attack in which the primary assigns different values to one slot.
pub struct Equivocating {
    sent: SortedMap<(View, Slot, NodeId), Digest>,
    /// Whoever was told one value is told the other too.
    tells_both: bool,
    /// The other value is a batch with another stamp; else it is no batch.
    keeps_batch: bool,
    /// Which views are attacked, of four.
    of_four: u64,
    salt: u64,
}

impl Equivocating {
    /// Draws a variant of the attack from the scene's generator.
    pub fn new(context: &mut AttackContext) -> Equivocating {
        let prng = &mut context.prng;
        Equivocating {
            sent: SortedMap::new(),
            tells_both: prng.chance(1, 3),
            keeps_batch: prng.chance(1, 2),
            of_four: 1 + prng.below(4),
            salt: prng.next_u64(),
        }
    }

    /// Whether it signs its lies, which proves them, in three of four.
    fn signs(&self) -> bool {
        self.salt >> 32 & 3 != 0
    }

    /// Whether a node is on the side that is told something else in this view.
    fn is_other_side(&self, view: View, node: NodeId) -> bool {
        let drawn = (view.0 + 1).wrapping_mul(self.salt | 1).rotate_left(23) ^ self.salt;
        drawn % 4 < self.of_four && drawn >> (8 + node.0 % 32) & 1 == 1
    }

    fn other(&self, proposal: &Proposal) -> Proposal {
        let entry = &proposal.entry;
        let stamp = quorate_core::base::Stamp(entry.stamp.0 + 1);
        match self.keeps_batch {
            true => Proposal { entry: Entry { stamp, ..entry.clone() }, ..proposal.clone() },
            false => Proposal {
                entry: Entry { slot: entry.slot, stamp, ..Entry::default() },
                ..Proposal::default()
            },
        }
    }

    fn tell(&mut self, view: View, to: NodeId, proposals: &[Proposal]) -> Vec<Vote> {
        let vote = |p: &Proposal| Vote { slot: p.entry.slot, digest: digest(&p.entry) };
        let votes: Vec<Vote> = proposals.iter().map(vote).collect();
        for vote in &votes {
            self.sent.insert((view, vote.slot, to), vote.digest);
        }
        while SENT_MAX < self.sent.len() {
            self.sent.pop_first();
        }
        votes
    }

    /// Votes as the receiver would like them.
    fn please(&self, view: View, to: NodeId, votes: &mut [Vote]) {
        for vote in votes {
            if let Some(digest) = self.sent.get(&(view, vote.slot, to)) {
                vote.digest = *digest;
            }
        }
    }
}

impl Strategy for Equivocating {
    fn twist(&mut self, context: &mut AttackContext, mut said: Outbound, out: &mut Vec<Outbound>) {
        let (from, to) = (said.from, said.to);
        match &mut said.message {
            Any::Pbft(Message::PrePrepare { view, proposals, signature })
                if self.is_other_side(*view, to) =>
            {
                // What it signs later will prove the lie, where this is signed as well.
                let (view, signature) = (*view, if self.signs() { SIGNED } else { *signature });
                let others: Vec<Proposal> = proposals.iter().map(|p| self.other(p)).collect();
                let votes = self.tell(view, to, &others);
                let forged = Message::PrePrepare { view, proposals: others, signature };
                if self.tells_both && context.prng.chance(1, 2) {
                    out.push(said.clone());
                }
                out.push(outbound(from, to, context.signed(from, forged)));
                for attacker in context.corrupted.iter() {
                    if attacker != from {
                        out.push(outbound(attacker, to, Message::Prepare { view, votes: votes.clone() }));
                    }
                    out.push(outbound(attacker, to, Message::Commit { view, votes: votes.clone() }));
                }
                if self.tells_both {
                    out.push(said);
                }
            }
            // Who signs no lie signs nothing else that it assigned, for that would prove it to whoever was lied to.
            Any::Pbft(Message::Shown { .. }) if !self.signs() => (),
            Any::Pbft(Message::Prepare { view, votes } | Message::Commit { view, votes }) => {
                self.please(*view, to, votes);
                out.push(said);
            }
            _ => out.push(said),
        }
    }
}

//! Attack in which the primary equivocates: it "assigns the same sequence number to different requests"
//! (Castro and Liskov 1999, 4.2).

use super::{AttackContext, Outbound, Strategy, outbound};
use quorate_core::base::{Digest, NodeId, Slot, SortedMap, View};
use quorate_core::crypto::Signature;
use quorate_core::wire::pbft::{Message, Proposal, Vote, digest};
use quorate_core::wire::{Entry, Message as Any};

/// How many of the assignments sent to individual receivers are remembered.
const SENT_MAX: usize = 4096;
/// A placeholder that makes `AttackContext::signed` sign the message.
const SIGNED: Signature = Signature([1; 64]);

/// An attack in which the primary assigns different values to one slot.
pub struct Equivocating {
    /// The digest of the second value that each receiver was sent, by view, slot and receiver.
    sent: SortedMap<(View, Slot, NodeId), Digest>,
    /// A receiver of the second value gets the original too.
    tells_both: bool,
    /// The second value is the same batch with another timestamp. Otherwise it is an empty entry.
    keeps_batch: bool,
    /// How many views out of four are attacked.
    of_four: u64,
    /// Random bits that select the attacked views, the deceived receivers and whether the attacker signs.
    salt: u64,
}

impl Equivocating {
    /// Picks a random variant of the attack.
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

    /// Whether the attacker signs its second values, which leaves proof. Three variants out of four do.
    fn signs(&self) -> bool {
        self.salt >> 32 & 3 != 0
    }

    /// Whether `node` gets the second value in this view.
    fn is_other_side(&self, view: View, node: NodeId) -> bool {
        let drawn = (view.0 + 1).wrapping_mul(self.salt | 1).rotate_left(23) ^ self.salt;
        drawn % 4 < self.of_four && drawn >> (8 + node.0 % 32) & 1 == 1
    }

    /// Builds the second value, which conflicts with `proposal` at the same slot.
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

    /// Records that `to` is sent these proposals, and returns the matching votes.
    fn record_sent(&mut self, view: View, to: NodeId, proposals: &[Proposal]) -> Vec<Vote> {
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

    /// Rewrites votes to match the values that the receiver was sent.
    fn match_votes(&self, view: View, to: NodeId, votes: &mut [Vote]) {
        for vote in votes {
            if let Some(digest) = self.sent.get(&(view, vote.slot, to)) {
                vote.digest = *digest;
            }
        }
    }
}

impl Strategy for Equivocating {
    fn rewrite(&mut self, context: &mut AttackContext, mut send: Outbound, out: &mut Vec<Outbound>) {
        let (from, to) = (send.from, send.to);
        match &mut send.message {
            Any::Pbft(Message::PrePrepare { view, proposals, signature })
                if self.is_other_side(*view, to) =>
            {
                // If this message is signed too, the primary's later signature on the original proves the
                // equivocation.
                let (view, signature) = (*view, if self.signs() { SIGNED } else { *signature });
                let others: Vec<Proposal> = proposals.iter().map(|p| self.other(p)).collect();
                let votes = self.record_sent(view, to, &others);
                let forged = Message::PrePrepare { view, proposals: others, signature };
                if self.tells_both && context.prng.chance(1, 2) {
                    out.push(send.clone());
                }
                out.push(outbound(from, to, context.signed(from, forged)));
                for attacker in context.corrupted.iter() {
                    if attacker != from {
                        out.push(outbound(attacker, to, Message::Prepare { view, votes: votes.clone() }));
                    }
                    out.push(outbound(attacker, to, Message::Commit { view, votes: votes.clone() }));
                }
                if self.tells_both {
                    out.push(send);
                }
            }
            // An attacker that does not sign its second values withholds all its signatures, because they
            // would expose it to the deceived replicas.
            Any::Pbft(Message::Shown { .. }) if !self.signs() => (),
            Any::Pbft(Message::Prepare { view, votes } | Message::Commit { view, votes }) => {
                self.match_votes(*view, to, votes);
                out.push(send);
            }
            _ => out.push(send),
        }
    }
}

//! Attack with votes that differ between receivers. Each gets the vote that it expects, a different one, a
//! duplicate, or both phases at once.

use super::{AttackContext, Outbound, Strategy, outbound};
use quorate_core::base::Digest;
use quorate_core::wire::Message as Any;
use quorate_core::wire::pbft::{Message, Vote};

/// An attack that sends different votes to different receivers.
pub struct TwoFaced {
    /// How many vote messages out of ten are sent twice.
    repeats: u64,
    /// How many votes out of ten name another value.
    forgeries: u64,
    /// How many overheard votes out of ten all attackers echo at once, in both phases.
    echoes: u64,
}

impl TwoFaced {
    /// Picks a random variant of the attack.
    pub fn new(context: &mut AttackContext) -> TwoFaced {
        let of_ten = |context: &mut AttackContext| [0, 3, 10][context.prng.below(3) as usize];
        TwoFaced { repeats: of_ten(context), forgeries: of_ten(context).min(3), echoes: of_ten(context) }
    }

    /// Replaces the digests of some votes with invented ones.
    fn forge_digests(&self, context: &mut AttackContext, votes: &mut [Vote]) {
        for vote in votes {
            if context.prng.chance(self.forgeries, 10) {
                vote.digest = Digest([context.prng.below(3) as u8; 32]);
            }
        }
    }
}

impl Strategy for TwoFaced {
    fn rewrite(&mut self, context: &mut AttackContext, mut sent: Outbound, out: &mut Vec<Outbound>) {
        if let Any::Pbft(Message::Prepare { votes, .. } | Message::Commit { votes, .. }) = &mut sent.message {
            self.forge_digests(context, votes);
            if context.prng.chance(self.repeats, 10) {
                out.push(sent.clone());
            }
        }
        out.push(sent);
    }

    fn overhear(
        &mut self,
        context: &mut AttackContext,
        _: quorate_core::base::NodeId,
        sent: &Message,
        out: &mut Vec<Outbound>,
    ) {
        let (view, votes) = match sent {
            Message::PrePrepare { view, proposals, .. } => {
                let vote = |p: &quorate_core::wire::pbft::Proposal| Vote {
                    slot: p.entry.slot,
                    digest: quorate_core::wire::pbft::digest(&p.entry),
                };
                (*view, proposals.iter().map(vote).collect::<Vec<_>>())
            }
            Message::Prepare { view, votes } => (*view, votes.clone()),
            _ => return,
        };
        if !context.prng.chance(self.echoes, 10) {
            return;
        }
        // One correct node at once gets both a prepare and a commit from every attacker.
        let to = context.any_correct();
        for attacker in context.corrupted.iter() {
            out.push(outbound(attacker, to, Message::Prepare { view, votes: votes.clone() }));
            out.push(outbound(attacker, to, Message::Commit { view, votes: votes.clone() }));
        }
    }
}

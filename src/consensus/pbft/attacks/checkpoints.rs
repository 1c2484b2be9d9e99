//! Attack with false checkpoints: a different digest for each receiver, checkpoints of slots that no replica
//! has executed, and false statuses.

use super::{AttackContext, Outbound, Strategy, outbound};
use quorate_core::base::{Digest, NodeId, Slot};
use quorate_core::wire::Message as Any;
use quorate_core::wire::pbft::{Message, Status, Vote};

/// An attack that sends false checkpoints.
pub struct FalseCheckpoints {
    /// Sends each receiver a different checkpoint digest.
    differs: bool,
    /// How many statuses out of ten claim a higher stable and executed slot.
    inflated_statuses: u64,
    /// Echoes overheard checkpoints before the attacker has reached them.
    echoes_early: bool,
}

impl FalseCheckpoints {
    /// Picks a random variant of the attack.
    pub fn new(context: &mut AttackContext) -> FalseCheckpoints {
        let prng = &mut context.prng;
        FalseCheckpoints {
            differs: prng.chance(2, 3),
            inflated_statuses: [0, 5][prng.below(2) as usize],
            echoes_early: prng.chance(1, 2),
        }
    }
}

impl Strategy for FalseCheckpoints {
    fn rewrite(&mut self, context: &mut AttackContext, mut sent: Outbound, out: &mut Vec<Outbound>) {
        let to = sent.to;
        match &mut sent.message {
            Any::Pbft(
                Message::Checkpoint { vote, kept, .. } | Message::CosignedCheckpoint { vote, kept, .. },
            ) if self.differs => {
                let vote = Vote { digest: Digest([to.0; 32]), ..*vote };
                let forged = Message::Checkpoint { vote, signature: Default::default(), kept: *kept };
                sent.message = context.signed(sent.from, forged).into();
            }
            Any::Pbft(Message::Status(Status { stable, executed, .. }))
                if context.prng.chance(self.inflated_statuses, 10) =>
            {
                let every = context.options.checkpoint_every;
                let more = every * [1, 5, 1 << 40][context.prng.below(3) as usize];
                *stable = Slot(executed.0 / every * every + more);
                *executed = Slot(stable.0 + 1);
            }
            _ => (),
        }
        out.push(sent);
    }

    fn overhear(&mut self, context: &mut AttackContext, _: NodeId, sent: &Message, out: &mut Vec<Outbound>) {
        let (Message::Checkpoint { vote, .. } | Message::CosignedCheckpoint { vote, .. }) = sent else {
            return;
        };
        if self.echoes_early && context.prng.chance(1, 4) {
            let far = Vote {
                slot: Slot(vote.slot.0.saturating_add(context.options.snapshot_every)),
                digest: vote.digest,
            };
            let vote = if context.prng.chance(1, 2) { *vote } else { far };
            for attacker in context.corrupted.iter() {
                let forged = Message::Checkpoint { vote, signature: Default::default(), kept: true };
                let to = context.any_correct();
                out.push(outbound(attacker, to, context.signed(attacker, forged)));
            }
        }
    }
}

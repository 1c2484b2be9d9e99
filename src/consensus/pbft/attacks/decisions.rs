//! Attack with false decisions: the attacker sends invented values as decided to replicas that lag slightly.

use super::{AttackContext, Outbound, Strategy, outbound};
use quorate_core::base::{NodeId, Slot};
use quorate_core::wire::Message as Any;
use quorate_core::wire::pbft::{Message, Status};
use quorate_core::wire::{Entry, pbft};

/// An attack that reports decisions which were never made.
pub struct FalseDecisions {
    /// The percentage of overheard statuses that get a false answer.
    answers: u64,
}

impl FalseDecisions {
    /// Picks a high or a low rate at random.
    pub fn new(context: &mut AttackContext) -> FalseDecisions {
        FalseDecisions { answers: [10, 60][context.prng.below(2) as usize] }
    }
}

impl Strategy for FalseDecisions {
    fn rewrite(&mut self, _: &mut AttackContext, mut sent: Outbound, out: &mut Vec<Outbound>) {
        if let Any::Pbft(Message::Decided { entries, .. } | Message::Have { entries }) = &mut sent.message {
            for entry in entries {
                entry.stamp.0 += 1;
            }
        }
        out.push(sent);
    }

    fn overhear(
        &mut self,
        context: &mut AttackContext,
        from: NodeId,
        sent: &Message,
        out: &mut Vec<Outbound>,
    ) {
        let Message::Status(Status { executed, .. }) = sent else { return };
        if !context.prng.chance(self.answers, 100) {
            return;
        }
        let value = |slot: u64| Entry { slot: Slot(executed.0.saturating_add(slot)), ..Entry::default() };
        let entries: Vec<Entry> = (1..=1 + context.prng.below(4)).map(value).collect();
        let vote = |entry: &Entry| pbft::Vote { slot: entry.slot, digest: pbft::digest(entry) };
        let votes = entries.iter().map(vote).collect();
        let is_whole = context.prng.chance(1, 2);
        for attacker in context.corrupted.iter() {
            let forged = match is_whole {
                true => Message::Decided { entries: entries.clone(), votes: Vec::new() },
                false => Message::Decided { entries: Vec::new(), votes: Vec::clone(&votes) },
            };
            out.push(outbound(attacker, from, forged));
        }
    }
}

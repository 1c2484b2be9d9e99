//! A member whose own clients want more than all others together: batches that are signed well, tiny, and without end. Nobody can prove a lie
//! by them, and no replica can tell them from honest ones.

use super::{AttackContext, Outbound, Strategy, outbound};
use quorate_core::base::{Body, NodeId, Origin};
use quorate_core::wire::Batch;
use quorate_core::wire::pbft::{Message, signed_batch};

/// A lane that no front of a node uses.
const LANE: u8 = 6;

/// An attack that submits an endless stream of tiny, valid batches.
pub struct Greedy {
    /// Everybody is told of them, as if the primary did not hear; else the primary alone.
    tells_all: bool,
    sequence: u64,
}

impl Greedy {
    /// In one of two ways.
    pub fn new(context: &mut AttackContext) -> Greedy {
        Greedy { tells_all: context.prng.chance(1, 2), sequence: 0 }
    }
}

impl Strategy for Greedy {
    fn overhear(
        &mut self,
        context: &mut AttackContext,
        _: NodeId,
        message: &Message,
        out: &mut Vec<Outbound>,
    ) {
        // The same one each time: a sequence is of one origin.
        let from = context.corrupted.iter().next().expect("somebody is corrupted");
        let primary = context.primary_of(context.view);
        let tells_all = self.tells_all || context.corrupted.contains(primary);
        // Told to so many, it is told as much more rarely; and liars do not urge each other on.
        let one_of = if tells_all { context.nodes as u64 } else { 1 };
        if matches!(message, Message::Request { .. }) || !context.prng.chance(1, one_of) {
            return;
        }
        self.sequence += 1;
        let (origin, sequence) = (Origin { node: from, lane: LANE, boot: 1 }, self.sequence);
        // It begins with no command that there is: nobody's data changes.
        let body = Body::new([&[u8::MAX][..], &sequence.to_le_bytes()].concat().into());
        let mut batch = Batch { origin, sequence, min_pending: 1, growth: 1, body, ..Batch::default() };
        batch.signature = context.sign(from, &signed_batch(context.group, &batch));
        let recipients = context.correct().filter(|node| tells_all || *node == primary);
        out.extend(recipients.map(|to| outbound(from, to, Message::Request { batch: batch.clone() })));
    }
}

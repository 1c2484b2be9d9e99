//! Attack by a member that submits more than all others together: an endless stream of tiny, validly signed
//! batches. They prove no fault, and no replica can tell them from honest ones.

use super::{AttackContext, Outbound, Strategy, outbound};
use quorate_core::base::{Body, NodeId, Origin};
use quorate_core::wire::Batch;
use quorate_core::wire::pbft::{Message, signed_batch};

/// A request stream that no real front end uses.
const LANE: u8 = 6;

/// An attack that submits an endless stream of tiny, valid batches.
pub struct Greedy {
    /// Sends the batches to all replicas, as if the primary had not answered. Otherwise only the primary gets
    /// them.
    tells_all: bool,
    sequence: u64,
}

impl Greedy {
    /// Picks one of the two variants at random.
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
        // Always the same node, because the sequence numbers belong to one sender.
        let from = context.corrupted.iter().next().expect("somebody is corrupted");
        let primary = context.primary_of(context.view);
        let tells_all = self.tells_all || context.corrupted.contains(primary);
        // Broadcast only once in `nodes` times, so that the total traffic stays the same. Overheard
        // requests trigger nothing, so that attackers do not amplify each other.
        let one_of = if tells_all { context.nodes as u64 } else { 1 };
        if matches!(message, Message::Request { .. }) || !context.prng.chance(1, one_of) {
            return;
        }
        self.sequence += 1;
        let (origin, sequence) = (Origin { node: from, lane: LANE, boot: 1 }, self.sequence);
        // The body starts with an invalid command, so no data changes.
        let body = Body::new([&[u8::MAX][..], &sequence.to_le_bytes()].concat().into());
        let mut batch = Batch { origin, sequence, min_pending: 1, growth: 1, body, ..Batch::default() };
        batch.signature = context.sign(from, &signed_batch(context.group, &batch));
        let recipients = context.correct().filter(|node| tells_all || *node == primary);
        out.extend(recipients.map(|to| outbound(from, to, Message::Request { batch: batch.clone() })));
    }
}

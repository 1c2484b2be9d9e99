//! Attacks by the origin of large batches, which is to send their bodies to the backups. It withholds a body
//! from some of them, or sends each a different one. It also submits such batches itself.

use super::{AttackContext, Outbound, Strategy, outbound};
use quorate_core::base::{Body, NodeId, Origin};
use quorate_core::wire::pbft::{Message, signed_batch};
use quorate_core::wire::{Batch, Message as Any, forward};
use std::time::Duration;

/// A request stream that no real front end uses.
const LANE: u8 = 5;
/// The size of the attacker's batches in a group that shares no bodies.
const BYTES_MIN: usize = 16;

/// An attack on the bodies of the attacker's own batches.
pub struct FalseBodies {
    /// Whether a backup that is cheated gets another body. Otherwise it gets none.
    varies: bool,
    sequence: u64,
}

impl FalseBodies {
    pub fn new(varies: bool) -> FalseBodies {
        FalseBodies { varies, sequence: 0 }
    }
}

/// A body that starts with an invalid command, so that no data changes.
fn junk(number: u64, bytes: usize) -> Body {
    let mut body = [&[u8::MAX][..], &number.to_le_bytes()].concat();
    body.resize(bytes.max(BYTES_MIN), 0);
    Body::new(body.into())
}

impl Strategy for FalseBodies {
    fn rewrite(&mut self, context: &mut AttackContext, mut send: Outbound, out: &mut Vec<Outbound>) {
        // Half of the bodies arrive, so that the primary keeps waiting for the backups.
        if let Any::Pbft(Message::Body { batch }) = &mut send.message
            && context.prng.chance(1, 2)
        {
            if !self.varies {
                return;
            }
            batch.body = junk(context.prng.next_u64(), batch.body.len());
        }
        out.push(send);
    }

    fn overhear(
        &mut self,
        context: &mut AttackContext,
        _: NodeId,
        message: &Message,
        out: &mut Vec<Outbound>,
    ) {
        // Less than one batch for each slot, so that the attack does not feed itself.
        let is_vote = matches!(message, Message::PrePrepare { .. } | Message::Prepare { .. });
        if !is_vote || !context.prng.chance(1, 2 * (context.nodes * context.nodes) as u64) {
            return;
        }
        // Always the same node, because the sequence numbers belong to one sender.
        let from = context.corrupted.iter().next().expect("somebody is corrupted");
        let (primary, large) = (context.primary_of(context.view), context.options.shared_body_bytes_min);
        self.sequence += 1;
        let (origin, sequence) = (Origin { node: from, lane: LANE, boot: 1 }, self.sequence);
        let body = junk(sequence, if large == usize::MAX { 0 } else { large });
        let mut batch =
            Batch { origin, sequence, min_pending: sequence, growth: 1, body, ..Batch::default() };
        for to in context.correct().filter(|node| *node != primary) {
            self.rewrite(context, outbound(from, to, Message::Body { batch: batch.clone() }), out);
        }
        if !context.corrupted.contains(primary) {
            batch.signature = context.sign(from, &signed_batch(context.group, &batch));
            let message = forward::Message::Batch { batch, attempt: 1 }.into();
            out.push(Outbound { from, to: primary, message, after: Duration::ZERO });
        }
    }
}

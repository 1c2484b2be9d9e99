//! Requests that their client never made, and the big-MAC client: one whose request some replicas can check and others cannot (Clement
//! and others, NSDI 2009, 3). Here a request is signed, so what the primary cannot pass on it must not assign either.

use super::{AttackContext, Outbound, Strategy, outbound};
use quorate_core::base::{Body, NodeId, Origin};
use quorate_core::crypto::Signature;
use quorate_core::wire::pbft::{Message, Proposal, signed_batch};
use quorate_core::wire::{Batch, Entry, EntryKind, Message as Any, forward};

/// An attack that forges client requests.
pub struct ForgedRequests {
    /// A primary puts words into the mouths of others' clients.
    invents: bool,
    /// Of a hundred messages heard, so many are followed by a forged request.
    often: u64,
    sequence: u64,
}

impl ForgedRequests {
    /// Draws a variant of the attack from the scene's generator.
    pub fn new(context: &mut AttackContext) -> ForgedRequests {
        let prng = &mut context.prng;
        ForgedRequests {
            invents: prng.chance(1, 2),
            often: [2, 10, 100][prng.below(3) as usize],
            sequence: 0,
        }
    }

    /// A batch of a node's clients, whoever makes it.
    fn invent(&mut self, context: &mut AttackContext, node: NodeId) -> Batch {
        self.sequence += 1;
        let body = Body::new(context.prng.next_u64().to_le_bytes().to_vec().into());
        // A lane of its own: what the replica of a corrupted node's own front has sent stays what it was.
        let lane = if context.corrupted.contains(node) { 7 } else { 0 };
        let origin = Origin { node, lane, boot: 1 };
        let sequence = self.sequence + context.prng.below(8);
        let signature = Signature([3; 64]);
        Batch { origin, sequence, min_pending: sequence, growth: 1, body, signature, ..Batch::default() }
    }
}

impl Strategy for ForgedRequests {
    fn twist(&mut self, context: &mut AttackContext, mut said: Outbound, out: &mut Vec<Outbound>) {
        match &mut said.message {
            Any::Pbft(Message::PrePrepare { proposals, view, signature })
                if self.invents && context.prng.chance(1, 3) =>
            {
                let victim = context.any_correct();
                let batch = self.invent(context, victim);
                let last = proposals.last_mut().expect("a pre-prepare assigns something");
                let Entry { slot, stamp, term, memory_mib_max, .. } = last.entry;
                let Batch { origin, sequence, min_pending, body, signature: forged, .. } = batch;
                let kind = EntryKind::Batch;
                let entry =
                    Entry { term, slot, stamp, kind, origin, sequence, min_pending, memory_mib_max, body };
                *last = Proposal { entry, signature: forged, ..Proposal::default() };
                let (view, proposals, signature) = (*view, proposals.clone(), *signature);
                let message = Message::PrePrepare { view, proposals, signature };
                out.push(outbound(said.from, said.to, context.signed(said.from, message)));
            }
            // Its own clients' requests: for some receivers the signature is no good.
            Any::Forward(forward::Message::Batch { batch, .. }) => {
                if context.prng.chance(1, 2) {
                    batch.signature = Signature([9; 64]);
                }
                out.push(said);
            }
            _ => out.push(said),
        }
    }

    fn overhear(&mut self, context: &mut AttackContext, _: NodeId, _: &Message, out: &mut Vec<Outbound>) {
        if !context.prng.chance(self.often, 100) {
            return;
        }
        let (from, to, is_own) = (context.any_corrupted(), context.any_correct(), context.prng.chance(1, 2));
        let victim = if is_own { from } else { context.any_correct() };
        let mut batch = self.invent(context, victim);
        if is_own && context.prng.chance(1, 2) {
            // Signed well, and another one for each receiver.
            batch.signature = context.sign(from, &signed_batch(context.group, &batch));
        }
        out.push(outbound(from, to, Message::Request { batch }));
    }
}

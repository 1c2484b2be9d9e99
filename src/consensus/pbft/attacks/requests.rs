//! Attack with forged client requests, including the "big MAC" attack: a request that only some replicas can
//! verify (Clement and others, NSDI 2009, 3). Requests are signed here, so a primary must not assign one that
//! its backups could not verify.

use super::{AttackContext, Outbound, Strategy, outbound};
use quorate_core::base::{Body, NodeId, Origin};
use quorate_core::crypto::Signature;
use quorate_core::wire::pbft::{Message, Proposal, signed_batch};
use quorate_core::wire::{Batch, Entry, EntryKind, Message as Any, forward};

/// An attack that forges client requests.
pub struct ForgedRequests {
    /// As primary, the attacker proposes batches forged in the name of other nodes' clients.
    invents: bool,
    /// The percentage of overheard messages that trigger a forged request.
    often: u64,
    sequence: u64,
}

impl ForgedRequests {
    /// Picks a random variant of the attack.
    pub fn new(context: &mut AttackContext) -> ForgedRequests {
        let prng = &mut context.prng;
        ForgedRequests {
            invents: prng.chance(1, 2),
            often: [2, 10, 100][prng.below(3) as usize],
            sequence: 0,
        }
    }

    /// Invents a batch in the name of `node`, with an invalid signature.
    fn invent(&mut self, context: &mut AttackContext, node: NodeId) -> Batch {
        self.sequence += 1;
        let body = Body::new(context.prng.next_u64().to_le_bytes().to_vec().into());
        // A corrupted node uses a separate request stream, so that its real clients' batches are unaffected.
        let lane = if context.corrupted.contains(node) { 7 } else { 0 };
        let origin = Origin { node, lane, boot: 1 };
        let sequence = self.sequence + context.prng.below(8);
        let signature = Signature([3; 64]);
        Batch { origin, sequence, min_pending: sequence, growth: 1, body, signature, ..Batch::default() }
    }
}

impl Strategy for ForgedRequests {
    fn rewrite(&mut self, context: &mut AttackContext, mut send: Outbound, out: &mut Vec<Outbound>) {
        match &mut send.message {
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
                out.push(outbound(send.from, send.to, context.signed(send.from, message)));
            }
            // For its own clients' requests, the attacker sends some receivers an invalid signature.
            Any::Forward(forward::Message::Batch { batch, .. }) => {
                if context.prng.chance(1, 2) {
                    batch.signature = Signature([9; 64]);
                }
                out.push(send);
            }
            _ => out.push(send),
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
            // The batch is validly signed, but each receiver gets a different one.
            batch.signature = context.sign(from, &signed_batch(context.group, &batch));
        }
        out.push(outbound(from, to, Message::Request { batch }));
    }
}

//! Attack with false view-changes: entries of P that no other replica accepted, omitted P and Q, inflated
//! watermarks, requests for needless views, new-views without a quorum, and a different view-change for each
//! receiver. P and Q are the paper's sets of prepared and accepted values.

use super::{AttackContext, Outbound, Strategy, outbound};
use quorate_core::base::{Digest, NodeId, Slot, View};
use quorate_core::crypto::Signature;
use quorate_core::wire::Message as Any;
use quorate_core::wire::pbft::{Accepted, Change, Message, NewView, Prepared, Vote};

/// An attack that sends false view-change messages.
pub struct FalseChanges {
    /// Claims to have prepared values that no primary assigned.
    fabricates: bool,
    /// Omits its prepared and accepted values.
    forgets: bool,
    /// Claims a stable checkpoint that it has not reached.
    inflates_stable: bool,
    /// The percentage of overheard messages that trigger a request for another view.
    needless_change_percent: u64,
    /// Claims different invented values to each receiver.
    differs: bool,
}

impl FalseChanges {
    /// Picks a random variant of the attack.
    pub fn new(context: &mut AttackContext) -> FalseChanges {
        let prng = &mut context.prng;
        FalseChanges {
            fabricates: prng.chance(1, 2),
            forgets: prng.chance(1, 3),
            inflates_stable: prng.chance(1, 5),
            needless_change_percent: [0, 0, 3][prng.below(3) as usize],
            differs: prng.chance(1, 3),
        }
    }

    fn falsify(&self, context: &mut AttackContext, change: &mut Change, to: NodeId) {
        if self.forgets {
            change.prepared.clear();
            change.accepted.clear();
        }
        if self.inflates_stable {
            let every = context.options.checkpoint_every;
            let slot = Slot((change.stable.0 / every + 1 + context.prng.below(5)) * every);
            change.stable = slot;
            change.checkpoints = vec![Vote { slot, digest: Digest([7; 32]) }];
            (change.prepared, change.accepted) = (Vec::new(), Vec::new());
        }
        if self.fabricates && 0 < change.view.0 {
            let slots = 1 + context.prng.below(context.options.window);
            let view = View(change.view.0 - 1);
            let value = if self.differs { to.0 } else { 1 };
            let vote = |slot| Vote { slot: Slot(change.stable.0 + slot), digest: Digest([value; 32]) };
            change.prepared = (1..=slots).map(|slot| Prepared { vote: vote(slot), view }).collect();
            change.accepted = (1..=slots).map(|slot| Accepted { vote: vote(slot), view }).collect();
        }
    }
}

impl Strategy for FalseChanges {
    fn rewrite(&mut self, context: &mut AttackContext, mut send: Outbound, out: &mut Vec<Outbound>) {
        if let Any::Pbft(Message::ViewChange(change)) = &mut send.message {
            self.falsify(context, change, send.to);
            let forged = context.signed(send.from, Message::ViewChange(change.clone()));
            send.message = forged.into();
        }
        out.push(send);
    }

    fn overhear(&mut self, context: &mut AttackContext, _: NodeId, _: &Message, out: &mut Vec<Outbound>) {
        if context.prng.chance(self.needless_change_percent, 100) {
            let ahead = [1, 1, 2, 1 << 20, 1 << 40][context.prng.below(5) as usize];
            let empty = Vote { slot: Slot::ZERO, digest: quorate_core::wire::pbft::NULL };
            let change = Change {
                view: View(context.view.0.saturating_add(ahead)),
                node: context.any_corrupted(),
                stable: Slot::ZERO,
                checkpoints: vec![empty],
                prepared: Vec::new(),
                accepted: Vec::new(),
                signature: Signature::NONE,
                cosignature: Default::default(),
            };
            let from = change.node;
            let forged = if context.prng.chance(1, 2) {
                Message::ViewChange(change)
            } else {
                Message::NewView(new_view_without_quorum(context, change).into())
            };
            let forged = context.signed(from, forged);
            out.extend(context.correct().map(|to| outbound(from, to, forged.clone())));
        }
    }
}

/// Builds a new-view for the attacker's next view as primary, from its own view-change alone.
fn new_view_without_quorum(context: &AttackContext, mut change: Change) -> NewView {
    while context.primary_of(change.view) != change.node {
        change.view = change.view.next();
    }
    NewView {
        view: change.view,
        changes: vec![change],
        signature: Signature::NONE,
        cosignature: Default::default(),
    }
}

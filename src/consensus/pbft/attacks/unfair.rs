//! The unfair primary: all are served as they should be but one, a node or a native client, whose requests are ordered never, or just before
//! anybody loses patience (RBFT, Aublin and others, ICDCS 2013).

use super::{AttackContext, MessageFate, Strategy};
use quorate_core::base::NodeId;
use quorate_core::crypto::sign::OPERATOR;
use quorate_core::wire::pbft::Message;
use quorate_core::wire::{Message as Any, forward};

/// An attack in which the primary starves one node or native client.
pub struct Unfair {
    /// Whoever asks first.
    victim: Option<NodeId>,
    /// What becomes of its requests.
    fate: MessageFate,
}

impl Unfair {
    /// In one of two ways.
    pub fn new(context: &mut AttackContext) -> Unfair {
        let late = MessageFate::Hold(context.options.request_timeout * 7 / 8);
        Unfair { victim: None, fate: if context.prng.chance(1, 2) { late } else { MessageFate::Lose } }
    }
}

impl Strategy for Unfair {
    fn hears(&mut self, context: &mut AttackContext, _: NodeId, message: &Any) -> MessageFate {
        let (Any::Pbft(Message::Request { batch }) | Any::Forward(forward::Message::Batch { batch, .. })) =
            message
        else {
            return MessageFate::Pass;
        };
        let node = batch.origin.node;
        let may_suffer = !context.corrupted.contains(node) && node != OPERATOR;
        let is_victim = may_suffer && *self.victim.get_or_insert(node) == node;
        if is_victim { self.fate } else { MessageFate::Pass }
    }
}

//! Attack by an unfair primary. It serves all nodes and native clients normally except one, whose requests it
//! orders never or just before the timeout (RBFT, Aublin and others, ICDCS 2013).

use super::{AttackContext, MessageFate, Strategy};
use quorate_core::base::NodeId;
use quorate_core::crypto::sign::OPERATOR;
use quorate_core::wire::pbft::Message;
use quorate_core::wire::{Message as Any, forward};

/// An attack in which the primary starves one node or native client.
pub struct Unfair {
    /// The first correct node or client that sends a request.
    victim: Option<NodeId>,
    /// The fate of the victim's requests.
    fate: MessageFate,
}

impl Unfair {
    /// Chooses at random between delaying and dropping the victim's requests.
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

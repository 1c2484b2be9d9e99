//! Small batches: a primary that assigns one value a message, however many wait, so that everybody has more to read, to write and to answer.
//! (What a slot holds is not its to choose: each origin makes its batches itself.)

use super::{AttackContext, Outbound, Strategy};
use quorate_core::wire::Message as Any;
use quorate_core::wire::pbft::Message;

/// An attack in which the primary assigns only one value per message.
pub struct SmallBatches;

impl Strategy for SmallBatches {
    fn twist(&mut self, context: &mut AttackContext, send: Outbound, out: &mut Vec<Outbound>) {
        let Any::Pbft(Message::PrePrepare { view, proposals, signature }) = &send.message else {
            return out.push(send);
        };
        for proposal in proposals {
            let (view, proposals, signature) = (*view, vec![proposal.clone()], *signature);
            let one = context.signed(send.from, Message::PrePrepare { view, proposals, signature });
            out.push(Outbound { message: one.into(), ..send });
        }
    }
}

//! Attack in which the primary assigns one value per message, however many are waiting, so that all replicas
//! have more to read, write and answer. It cannot split the batches themselves, because their submitters
//! build them.

use super::{AttackContext, Outbound, Strategy};
use quorate_core::wire::Message as Any;
use quorate_core::wire::pbft::Message;

/// An attack in which the primary assigns only one value per message.
pub struct SmallBatches;

impl Strategy for SmallBatches {
    fn rewrite(&mut self, context: &mut AttackContext, send: Outbound, out: &mut Vec<Outbound>) {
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

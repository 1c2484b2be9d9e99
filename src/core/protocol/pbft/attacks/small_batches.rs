//! Small batches: a primary that assigns one value a message, however many wait, so that everybody has more to read, to write and to answer.
//! (What a slot holds is not its to choose: each origin makes its batches itself.)

use super::{Lie, Scene, Word};
use crate::wire::Message as Any;
use crate::wire::pbft::Message;

/// An attack in which the primary assigns only one value per message.
pub struct SmallBatches;

impl Lie for SmallBatches {
    fn twist(&mut self, scene: &mut Scene, word: Word, out: &mut Vec<Word>) {
        let Any::Pbft(Message::PrePrepare { view, proposals, signature }) = &word.message else {
            return out.push(word);
        };
        for proposal in proposals {
            let (view, proposals, signature) = (*view, vec![proposal.clone()], *signature);
            let one = scene.signed(word.from, Message::PrePrepare { view, proposals, signature });
            out.push(Word { message: one.into(), ..word });
        }
    }
}

//! Replays: what was once said rightly comes again when it is wrong. Links let no frame in twice, so only what the liars said
//! themselves, and what carries its author's signature, can.

use super::{AttackContext, MessageFate, Outbound, Strategy, outbound};
use quorate_core::base::NodeId;
use quorate_core::wire::pbft::Message;
use quorate_core::wire::{Message as Any, forward};
use std::collections::VecDeque;

/// So many words and requests are remembered.
const KEPT_MAX: usize = 64;

/// An attack that resends old messages.
pub struct Replaying {
    kept: VecDeque<Message>,
    own: VecDeque<Outbound>,
    /// Of a hundred messages, so many are followed by an old one.
    often: u64,
}

impl Replaying {
    /// Often, or now and then.
    pub fn new(context: &mut AttackContext) -> Replaying {
        Replaying {
            kept: VecDeque::new(),
            own: VecDeque::new(),
            often: [3, 20][context.prng.below(2) as usize],
        }
    }

    fn keep(&mut self, message: Message) {
        self.kept.push_back(message);
        if KEPT_MAX < self.kept.len() {
            self.kept.pop_front();
        }
    }
}

impl Strategy for Replaying {
    fn twist(&mut self, context: &mut AttackContext, said: Outbound, out: &mut Vec<Outbound>) {
        if let Any::Pbft(_) = said.message {
            self.own.push_back(said.clone());
            if KEPT_MAX < self.own.len() {
                self.own.pop_front();
            }
            if context.prng.chance(self.often, 100) {
                out.push(self.own[context.prng.below(self.own.len() as u64) as usize].clone());
            }
        }
        out.push(said);
    }

    fn hears(&mut self, _: &mut AttackContext, _: NodeId, message: &Any) -> MessageFate {
        if let Any::Forward(forward::Message::Batch { batch, .. }) = message {
            self.keep(Message::Request { batch: batch.clone() });
        }
        MessageFate::Pass
    }

    fn overhear(&mut self, context: &mut AttackContext, _: NodeId, said: &Message, out: &mut Vec<Outbound>) {
        match said {
            Message::Request { .. } | Message::ViewChange(_) | Message::NewView(_) => self.keep(said.clone()),
            Message::PrePrepare { proposals, .. } => {
                let batches = proposals.iter().filter_map(quorate_core::wire::pbft::batch_of);
                batches.for_each(|batch| self.keep(Message::Request { batch }));
            }
            _ => (),
        }
        if !self.kept.is_empty() && context.prng.chance(self.often, 100) {
            let old = self.kept[context.prng.below(self.kept.len() as u64) as usize].clone();
            let (from, to) = (context.any_corrupted(), context.flooded());
            out.extend(to.iter().map(|to| outbound(from, to, old.clone())));
        }
    }
}

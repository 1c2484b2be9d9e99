//! Replay attack: messages that were once valid are sent again later. Connections reject repeated frames, so
//! the attackers can replay only their own messages and those that carry their author's signature.

use super::{AttackContext, MessageFate, Outbound, Strategy, outbound};
use quorate_core::base::NodeId;
use quorate_core::wire::pbft::Message;
use quorate_core::wire::{Message as Any, forward};
use std::collections::VecDeque;

/// How many messages are remembered for replay.
const KEPT_MAX: usize = 64;

/// An attack that resends old messages.
pub struct Replaying {
    /// Other nodes' signed messages that the attackers have seen.
    kept: VecDeque<Message>,
    /// The attackers' own earlier messages.
    own: VecDeque<Outbound>,
    /// The percentage of messages that are followed by an old one.
    often: u64,
}

impl Replaying {
    /// Picks a high or a low rate at random.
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
    fn rewrite(&mut self, context: &mut AttackContext, sent: Outbound, out: &mut Vec<Outbound>) {
        if let Any::Pbft(_) = sent.message {
            self.own.push_back(sent.clone());
            if KEPT_MAX < self.own.len() {
                self.own.pop_front();
            }
            if context.prng.chance(self.often, 100) {
                out.push(self.own[context.prng.below(self.own.len() as u64) as usize].clone());
            }
        }
        out.push(sent);
    }

    fn hears(&mut self, _: &mut AttackContext, _: NodeId, message: &Any) -> MessageFate {
        if let Any::Forward(forward::Message::Batch { batch, .. }) = message {
            self.keep(Message::Request { batch: batch.clone() });
        }
        MessageFate::Pass
    }

    fn overhear(&mut self, context: &mut AttackContext, _: NodeId, sent: &Message, out: &mut Vec<Outbound>) {
        match sent {
            Message::Request { .. } | Message::ViewChange(_) | Message::NewView(_) => self.keep(sent.clone()),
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

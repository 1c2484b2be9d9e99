//! Attack on the network's schedule: some correct nodes receive a view's messages late, so that each knows a
//! different part of the view.

use super::{AttackContext, MessageFate, Strategy};
use quorate_core::base::NodeId;
use quorate_core::wire::Message as Any;
use quorate_core::wire::pbft::Message;
use std::time::Duration;

/// An attack that delays view-change traffic to some correct nodes.
pub struct Parting {
    /// Random bits that select the views, phases and receivers whose messages are delayed.
    salt: u64,
    /// The maximum delay of a message.
    late: Duration,
}

impl Parting {
    /// Picks a maximum delay of one or four timeouts at random.
    pub fn new(context: &mut AttackContext) -> Parting {
        let times = [1, 4][context.prng.below(2) as usize];
        Parting { salt: context.prng.next_u64(), late: context.options.request_timeout * times }
    }
}

impl Strategy for Parting {
    fn fate(&mut self, context: &mut AttackContext, _: NodeId, to: NodeId, message: &Any) -> MessageFate {
        let Any::Pbft(message) = message else { return MessageFate::Pass };
        let (view, phase) = match message {
            Message::PrePrepare { view, .. } => (*view, 1),
            Message::Prepare { view, .. } => (*view, 2),
            Message::Commit { view, .. } => (*view, 3),
            Message::NewView(new_view) => (new_view.view, 4),
            Message::ViewChange(change) => (change.view, 5),
            Message::Decided { .. } => (context.view, 6),
            _ => return MessageFate::Pass,
        };
        let drawn =
            view.0.wrapping_mul(8).wrapping_add(phase + 1).wrapping_mul(self.salt | 1).rotate_left(29);
        let is_delayed = drawn & 3 == 0;
        if is_delayed && drawn >> (8 + to.0 % 32) & 1 == 1 {
            let nanos = context.prng.below(self.late.as_nanos() as u64);
            return MessageFate::Hold(Duration::from_nanos(nanos));
        }
        MessageFate::Pass
    }
}

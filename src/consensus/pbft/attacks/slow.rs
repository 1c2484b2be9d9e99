//! The delay attack: a primary that assigns just before it would be suspected (Amir and others, Prime; Clement and others, NSDI 2009).

use super::{AttackContext, Outbound, Strategy};
use quorate_core::wire::Message as Any;
use quorate_core::wire::pbft::Message;
use std::time::Duration;

/// An attack in which the primary delays its assignments until just before the timeout.
pub struct Slow {
    /// How long assignments are held back.
    delay: Duration,
}

impl Slow {
    /// Picks a delay of 30%, 60% or 80% of the timeout at random.
    pub fn new(context: &mut AttackContext) -> Slow {
        let tenths = [3, 6, 8][context.prng.below(3) as usize];
        Slow { delay: context.options.request_timeout * tenths / 10 }
    }
}

impl Strategy for Slow {
    fn rewrite(&mut self, _: &mut AttackContext, mut send: Outbound, out: &mut Vec<Outbound>) {
        if let Any::Pbft(Message::PrePrepare { .. }) = send.message {
            send.after += self.delay;
        }
        out.push(send);
    }
}

//! Poisoned state transfer: pieces that are not the certified state's, of another size, too few, or a byte at a time.

use super::{AttackContext, Outbound, Strategy};
use quorate_core::base::{Body, Stamp};
use quorate_core::wire::Message as Any;
use quorate_core::wire::pbft::Message;

/// So many bytes at the beginning of a state are left alone when one of it is changed.
const HEADER: u64 = 48;

/// An attack that corrupts state transfer.
pub struct PoisonedState {
    how: u64,
}

impl PoisonedState {
    /// Draws a variant of the attack from the scene's generator.
    pub fn new(context: &mut AttackContext) -> PoisonedState {
        PoisonedState { how: [0, 0, 1, 2, 3, 4][context.prng.below(6) as usize] }
    }
}

impl Strategy for PoisonedState {
    fn twist(&mut self, context: &mut AttackContext, mut said: Outbound, out: &mut Vec<Outbound>) {
        if let Any::Pbft(Message::Chunk { offset, total, body, stamp, .. }) = &mut said.message {
            let mut bytes = body.bytes().to_vec();
            // What comes first says what the rest is.
            let header = HEADER.saturating_sub(*offset).min(bytes.len() as u64);
            match self.how {
                // So that what comes of it is a state, and not this one.
                0 if header < bytes.len() as u64 => {
                    let at = header + context.prng.below(bytes.len() as u64 - header);
                    bytes[at as usize] ^= 1;
                }
                0 => (),
                1 => *total += 8 * (1 + context.prng.below(1 << 20)),
                2 => bytes.truncate(bytes.len() / 2),
                3 => bytes.truncate(1),
                _ => *stamp = Stamp(stamp.0 + 1),
            }
            *body = Body::new(bytes.into());
        }
        out.push(said);
    }
}

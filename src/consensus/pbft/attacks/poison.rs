//! Attack on state transfer: snapshot chunks with wrong content, a wrong total size, too few bytes, or one
//! byte at a time.

use super::{AttackContext, Outbound, Strategy};
use quorate_core::base::{Body, Stamp};
use quorate_core::wire::Message as Any;
use quorate_core::wire::pbft::Message;

/// How many bytes at the start of a snapshot are spared when a byte is flipped.
const HEADER: u64 = 48;

/// An attack that corrupts state transfer.
pub struct PoisonedState {
    /// The variant: 0 flips a bit, 1 inflates the total size, 2 sends half of each chunk, 3 sends one byte,
    /// and 4 changes the timestamp.
    how: u64,
}

impl PoisonedState {
    /// Picks a random variant of the attack.
    pub fn new(context: &mut AttackContext) -> PoisonedState {
        PoisonedState { how: [0, 0, 1, 2, 3, 4][context.prng.below(6) as usize] }
    }
}

impl Strategy for PoisonedState {
    fn rewrite(&mut self, context: &mut AttackContext, mut send: Outbound, out: &mut Vec<Outbound>) {
        if let Any::Pbft(Message::Chunk { offset, total, body, stamp, .. }) = &mut send.message {
            let mut bytes = body.bytes().to_vec();
            // The header describes the rest of the snapshot.
            let header = HEADER.saturating_sub(*offset).min(bytes.len() as u64);
            match self.how {
                // Flip a bit after the header, so that the result is a well-formed but different snapshot.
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
        out.push(send);
    }
}

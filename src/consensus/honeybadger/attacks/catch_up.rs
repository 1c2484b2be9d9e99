//! Fault injection for tests: false answers to a HoneyBadgerBFT replica that catches up or reads.

use quorate_core::base::{Body, Prng, Stamp};
use quorate_core::wire::honeybadger::Message;

/// Falsifies a message. A status's `begun`, the highest epoch that its sender knows to have begun, makes the
/// others run empty epochs if it is false. With `is_calm` that field is left alone, so that the group can
/// become idle.
pub(super) fn falsify(prng: &mut Prng, message: &mut Message, is_calm: bool) {
    let mut shift = |epoch: &mut u64| {
        *epoch = [0, epoch.saturating_sub(1), epoch.saturating_add(3), u64::MAX][prng.below(4) as usize];
    };
    match message {
        Message::Status { next, .. } if is_calm => shift(next),
        Message::Status { next, begun, .. } => [next, begun].into_iter().for_each(shift),
        Message::ReadReply { voted, .. } => shift(voted),
        Message::Entries { entries, .. } => {
            entries.iter_mut().for_each(|entry| entry.stamp = Stamp(entry.stamp.0 ^ 1));
        }
        Message::Digests { digests, .. } => {
            *digests = Body::new(digests.bytes().iter().map(|byte| !byte).collect())
        }
        _ => (),
    }
}

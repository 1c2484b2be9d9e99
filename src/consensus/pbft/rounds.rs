//! Group commit across origins (the nodes and clients that submit batches): small batches join the PBFT
//! rounds of large ones.
//!
//! Each round of the protocol costs every replica messages and a synced write, however little it orders.
//! Members that start a round for each tiny batch would therefore take most of the group's time from an
//! origin with real load. While large batches arrive in quick succession, the primary holds the small batches
//! of other origins for the next one.

use super::schedule::NOBODY;
use quorate_core::base::{Instant, NodeId};
use quorate_core::crypto::sign::OPERATOR;
use quorate_core::wire::Batch;
use std::time::Duration;

/// A batch is large from this size on.
const LARGE_BYTES_MIN: usize = 4 << 10;
/// A batch is small if the last large one was more than this many times as long.
const SMALL_FACTOR: usize = 16;

/// The last large batch that got a slot.
#[derive(Clone, Copy, Debug)]
struct Large {
    origin: NodeId,
    bytes: usize,
    at: Instant,
    /// Another large batch is expected until this time.
    next_by: Instant,
}

/// Decides whether the primary starts a round.
#[derive(Clone, Debug, Default)]
pub(super) struct Rounds {
    /// The last large batch.
    large: Option<Large>,
    /// While batches are held: when they get a round of their own.
    held_until: Option<Instant>,
}

impl Rounds {
    /// Whether to hold the `waiting` batches. One batch that cannot wait starts a round for all.
    pub fn hold<'b>(&mut self, now: Instant, waiting: impl Iterator<Item = &'b Batch>) -> bool {
        let mut waiting = waiting.peekable();
        let expected = self.large.filter(|large| now < large.next_by && waiting.peek().is_some());
        let can_wait = |large: &Large, batch: &Batch| {
            // The origin of the large batches may need this reply before it sends the next.
            ![large.origin, NOBODY, OPERATOR].contains(&batch.origin.node)
                && SMALL_FACTOR * batch.body.len() < large.bytes
        };
        let awaited = expected.filter(|large| waiting.all(|batch| can_wait(large, batch)));
        self.held_until = awaited.map(|large| large.next_by);
        self.held_until.is_some()
    }

    /// Records that a batch has got a slot. No batch is held for longer than `hold_max` after it.
    pub fn assigned(&mut self, now: Instant, origin: NodeId, bytes: usize, hold_max: Duration) {
        if LARGE_BYTES_MIN <= bytes {
            let follows = self.large.is_some_and(|last| now.since(last.at) <= hold_max);
            let next_by = if follows { now.after(hold_max) } else { now };
            self.large = Some(Large { origin, bytes, at: now, next_by });
        }
    }

    /// When the held batches get a round of their own.
    pub fn deadline(&self) -> Option<Instant> {
        self.held_until
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_core::base::{Body, Origin};

    const HOLD_MAX: Duration = Duration::from_millis(30);
    const BUSY: NodeId = NodeId(9);

    fn at(millis: u64) -> Instant {
        Instant::ZERO.after(Duration::from_millis(millis))
    }
    fn batch(node: NodeId, bytes: usize) -> Batch {
        let origin = Origin { node, lane: 0, boot: 1 };
        Batch { origin, body: Body::new(vec![0; bytes].into()), ..Batch::default() }
    }
    /// The state after batches of this size got slots at these times.
    fn after(bytes: usize, times: &[u64]) -> Rounds {
        let mut rounds = Rounds::default();
        times.iter().for_each(|time| rounds.assigned(at(*time), BUSY, bytes, HOLD_MAX));
        rounds
    }

    #[test]
    fn small_batches_wait_for_the_next_large_one_but_not_beyond_the_deadline() {
        let (mut rounds, small) = (after(16_000, &[100, 120]), [1, 2].map(|node| batch(NodeId(node), 9)));
        assert!(rounds.hold(at(121), small.iter()));
        assert_eq!(rounds.deadline(), Some(at(150)));
        assert!(!rounds.hold(at(150), small.iter()));
        assert_eq!(rounds.deadline(), None);
        assert!(!rounds.hold(at(121), [].iter()), "an empty schedule needs no timer");
    }

    #[test]
    fn one_batch_that_cannot_wait_starts_the_round() {
        for urgent in [batch(NodeId(2), 1_000), batch(BUSY, 9), batch(NOBODY, 0), batch(OPERATOR, 9)] {
            let waiting = [batch(NodeId(1), 9), urgent];
            assert!(!after(16_000, &[100, 120]).hold(at(121), waiting.iter()), "{:?}", waiting[1].origin);
        }
    }

    #[test]
    fn nothing_waits_unless_large_batches_come_in_quick_succession() {
        for mut rounds in [after(16_000, &[120]), after(16_000, &[80, 120]), after(4_000, &[100, 120])] {
            assert!(!rounds.hold(at(121), [batch(NodeId(1), 9)].iter()));
        }
    }
}

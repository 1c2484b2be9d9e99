//! [`Pace`] spreads a digest or a snapshot of a large state over time.
//!
//! All replicas of a PBFT group begin them at the same slot, so doing them at once would pause the whole group. The result is not needed
//! before the next one is due. The work therefore follows the log's progress under load, and the clock when little is written.

use quorate_core::base::{Instant, Slot};
use std::time::Duration;

/// A digest is finished after this time at the latest.
const DIGEST_WITHIN: Duration = Duration::from_secs(5);
/// It is also finished once this fraction of the slots between two digests is applied.
const DIGEST_WITHIN_PART: (u64, u64) = (3, 4);
/// A digest of at most this many tree nodes is not paced.
const HASHED_AT_ONCE: usize = 1024;
/// A snapshot of at most this many logical bytes is not paced.
const SAVED_AT_ONCE: u64 = 1 << 20;
/// The interval between steps while nothing is applied.
const STEP_EVERY: Duration = Duration::from_millis(10);

/// The schedule of a digest or snapshot in progress.
#[derive(Clone, Copy, Debug)]
pub(super) struct Pace {
    begun: Instant,
    /// The total work, in tree nodes or bytes, or 0 if it is not paced.
    total: u64,
    /// The work is due after this time.
    within: Duration,
    /// It is also due once the log has advanced from this position by `within_log`.
    from: u64,
    within_log: u64,
}

impl Pace {
    /// The pace of the digest at slot `from`, which has `nodes` to hash. The previous digest was at slot `last`.
    pub fn of_digest(begun: Instant, last: Slot, from: Slot, nodes: usize) -> Pace {
        let (part, whole) = DIGEST_WITHIN_PART;
        let within_log = from.0.saturating_sub(last.0) * part / whole;
        let total = if HASHED_AT_ONCE < nodes { nodes as u64 } else { 0 };
        Pace { begun, total, within: DIGEST_WITHIN, from: from.0, within_log }
    }
    /// The pace of a digest that depends only on the clock.
    pub fn of_timed_digest(begun: Instant, nodes: usize, within: Duration) -> Pace {
        let total = if HASHED_AT_ONCE < nodes { nodes as u64 } else { 0 };
        Pace { begun, total, within, from: u64::MAX, within_log: 1 }
    }
    /// The pace of a snapshot of `bytes` logical bytes. Its log position is not a slot, but a progress from 0
    /// to 1,000 (`Triggers::target`).
    pub fn of_snapshot(begun: Instant, bytes: u64, within: Duration) -> Pace {
        let total = if SAVED_AT_ONCE < bytes { bytes } else { 0 };
        Pace { begun, total, within, from: 0, within_log: 1000 }
    }
    /// Whether the work may pause with this much remaining, when the log is at position `log`.
    pub fn may_pause(&self, now: Instant, log: u64, remaining: u64) -> bool {
        0 < remaining && remaining <= self.remaining_max(now, log)
    }
    /// How much work may remain.
    fn remaining_max(&self, now: Instant, log: u64) -> u64 {
        let left = |done: u128, whole: u128| {
            u64::try_from(u128::from(self.total) * whole.saturating_sub(done) / whole.max(1))
                .expect("at most the total")
        };
        let by_time = left(now.since(self.begun).as_nanos(), self.within.as_nanos());
        by_time.min(left(log.saturating_sub(self.from).into(), self.within_log.into()))
    }
    /// When the next step is due if nothing is applied.
    pub fn next(&self, now: Instant) -> Instant {
        now.after(STEP_EVERY)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_digest_is_spread_over_slots_or_time_whichever_pass_first_and_a_small_one_is_not() {
        let begun = Instant(7);
        let pace = |last, nodes| Pace::of_digest(begun, Slot(last), Slot(1000), nodes);
        let large = pace(600, 2000);
        assert_eq!(large.remaining_max(begun, 1000), 2000);
        assert_eq!(large.remaining_max(begun.after(DIGEST_WITHIN / 4), 1000), 1500);
        assert_eq!(large.remaining_max(begun.after(DIGEST_WITHIN / 4), 1000 + 150), 1000);
        assert_eq!(large.remaining_max(begun, 1000 + 300), 0);
        assert_eq!(large.remaining_max(begun.after(DIGEST_WITHIN * 2), 1000), 0);
        assert_eq!(pace(600, HASHED_AT_ONCE).remaining_max(begun, 1000), 0);
        assert_eq!(pace(999, 2000).remaining_max(begun, 1000), 0, "the next is due at once");
    }
}

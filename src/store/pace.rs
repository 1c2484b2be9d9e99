//! How fast work on the whole state is done beside running traffic: the digest that others wait for, and a snapshot.
//!
//! All replicas of a PBFT group do it after the same slot, and where they share a machine, or clients wait, going through a large state at
//! once is a pause for everybody. Nobody needs it before the next is due, so it is spread over that time: by what is applied under load, by
//! the clock when little is written.

use quorate_core::base::{Instant, Slot};
use std::time::Duration;

/// A digest is made when so much time has passed,
const DIGEST_WITHIN: Duration = Duration::from_secs(5);
/// or when this part of the slots that lie between two of them was applied.
const DIGEST_WITHIN_PART: (u64, u64) = (3, 4);
/// So few nodes of its tree are hashed at once,
const HASHED_AT_ONCE: usize = 1024;
/// and a state of so few logical bytes is saved so.
const SAVED_AT_ONCE: u64 = 1 << 20;
/// How often something is done while nothing is applied.
const STEP_EVERY: Duration = Duration::from_millis(10);

/// The pace of something in the making.
#[derive(Clone, Copy, Debug)]
pub(super) struct Pace {
    begun: Instant,
    /// How much there was to do, in nodes or bytes; nothing if that need not be spread.
    total: u64,
    /// It is done when so much time has passed,
    within: Duration,
    /// or when the log has come from here so much further, in slots or bytes.
    from: u64,
    within_log: u64,
}

impl Pace {
    /// Of a digest after slot `from` that begins now and has to hash so many nodes, if the last was after slot `last`.
    pub fn of_digest(begun: Instant, last: Slot, from: Slot, nodes: usize) -> Pace {
        let (part, whole) = DIGEST_WITHIN_PART;
        let within_log = from.0.saturating_sub(last.0) * part / whole;
        let total = if HASHED_AT_ONCE < nodes { nodes as u64 } else { 0 };
        Pace { begun, total, within: DIGEST_WITHIN, from: from.0, within_log }
    }
    /// Of a snapshot of so many logical bytes that begins now, to be done within this time. Its log is counted in thousandths.
    pub fn of_snapshot(begun: Instant, bytes: u64, within: Duration) -> Pace {
        let total = if SAVED_AT_ONCE < bytes { bytes } else { 0 };
        Pace { begun, total, within, from: 0, within_log: 1000 }
    }
    /// Whether nothing need be done now, though so much still lacks: the log has come to `log`.
    pub fn rests(&self, now: Instant, log: u64, lacking: u64) -> bool {
        0 < lacking && lacking <= self.may_lack(now, log)
    }
    /// How much may still lack.
    fn may_lack(&self, now: Instant, log: u64) -> u64 {
        let left = |done: u128, whole: u128| {
            u64::try_from(u128::from(self.total) * whole.saturating_sub(done) / whole.max(1))
                .expect("at most the total")
        };
        let by_time = left(now.since(self.begun).as_nanos(), self.within.as_nanos());
        by_time.min(left(log.saturating_sub(self.from).into(), self.within_log.into()))
    }
    /// When there is something to do although nothing is applied.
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
        assert_eq!(large.may_lack(begun, 1000), 2000);
        assert_eq!(large.may_lack(begun.after(DIGEST_WITHIN / 4), 1000), 1500);
        assert_eq!(large.may_lack(begun.after(DIGEST_WITHIN / 4), 1000 + 150), 1000);
        assert_eq!(large.may_lack(begun, 1000 + 300), 0);
        assert_eq!(large.may_lack(begun.after(DIGEST_WITHIN * 2), 1000), 0);
        assert_eq!(pace(600, HASHED_AT_ONCE).may_lack(begun, 1000), 0);
        assert_eq!(pace(999, 2000).may_lack(begun, 1000), 0, "the next is due at once");
    }
}

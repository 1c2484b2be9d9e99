//! A clock that continues from a log timestamp while the wall clocks are behind it.
//!
//! Log timestamps never decrease. If all clocks run ahead and are then corrected, expiry would stop until the
//! wall clock catches up. This clock keeps time moving. It runs slower than real time, so the wall clock
//! eventually overtakes it.

use super::{Instant, Stamp};

/// A clock that continues from a log timestamp, slightly slower than real time.
#[derive(Clone, Copy, Debug, Default)]
pub struct ContinuedClock {
    from: Stamp,
    since: Instant,
}

impl ContinuedClock {
    /// Creates a clock that shows `from` until the instant `since`, and then starts to run.
    pub fn new(from: Stamp, since: Instant) -> ContinuedClock {
        ContinuedClock { from, since }
    }
    /// Returns the clock's time at `now`, if it runs at `percent` of real speed. A clock that starts at zero
    /// stays at zero.
    pub fn at(self, now: Instant, percent: u64) -> Stamp {
        let elapsed = now.since(self.since).as_millis() as u64 * percent / 100;
        if self.from == Stamp::ZERO { Stamp::ZERO } else { Stamp(self.from.0.saturating_add(elapsed)) }
    }
}

//! A clock that continues from a log timestamp while the wall clocks are behind it.
//!
//! Log timestamps never decrease. If all clocks run ahead and are then corrected, expiry would stop until the
//! wall clock catches up. This clock keeps time moving. It runs slower than real time, so the wall clock
//! eventually overtakes it.

use super::{Instant, Stamp};

/// A clock that continues from a log timestamp, slightly slower than real time.
#[derive(Clone, Copy, Debug, Default)]
pub struct RunOn {
    from: Stamp,
    since: Instant,
}

impl RunOn {
    /// Shows `from` until `since`, and runs from then on.
    pub fn new(from: Stamp, since: Instant) -> RunOn {
        RunOn { from, since }
    }
    /// Its time at `now`, at `percent` of real speed. It does not run from zero.
    pub fn at(self, now: Instant, percent: u64) -> Stamp {
        let elapsed = now.since(self.since).as_millis() as u64 * percent / 100;
        if self.from == Stamp::ZERO { Stamp::ZERO } else { Stamp(self.from.0.saturating_add(elapsed)) }
    }
}

//! A clock that continues from a timestamp of the log while wall clocks are behind it.
//!
//! Timestamps in a log never fall. After all clocks were ahead together and were put right, the wall clock would freeze expiry until it
//! has caught up. This clock keeps time moving. It is slower than real time, so the wall clock overtakes it in the end.

use super::{Instant, Stamp};

/// See the module.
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

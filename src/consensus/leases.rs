//! The values about leader leases that a protocol core and its driver exchange. A protocol with leases
//! implements `ext::Leases`.

use quorate_core::base::Instant;
use quorate_core::base::canary::{self, Canary};
use std::time::Duration;

/// A reading of the monotonic clock on which a read may rely.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ReadClock {
    /// The time, read after this turn's reads and messages have arrived, so that it includes any earlier
    /// pause of the process.
    pub now: Instant,
    /// The clock may have stood still before this instant, for example in a suspend. An interval that begins earlier proves nothing.
    pub trusted_since: Instant,
    /// By how many percent this clock may run slower than another node's, or than real time. Below 100.
    pub drift_percent: u8,
}

impl ReadClock {
    /// Returns the earliest instant since which at most `length` has certainly passed, by any other node's
    /// clock too.
    pub fn earliest_within(&self, length: Duration) -> Instant {
        let drift = if canary::on(Canary::LeaseIgnoresDrift) { 0 } else { self.drift_percent };
        let own = length.as_nanos() * u128::from(100 - drift) / 100;
        Instant(self.now.0.saturating_sub(u64::try_from(own).unwrap_or(u64::MAX))).max(self.trusted_since)
    }
}

/// Counts how a leader has served the read-index requests that were allowed to use a lease.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct LeaseCounts {
    /// Answered at once, under a lease.
    pub leased: u64,
    /// Confirmed by a round of heartbeats, because there was no lease.
    pub confirmed: u64,
}

//! Time as a value. `Instant` is monotonic time, which orders the events of one node. `Stamp` is a wall-clock
//! timestamp, which decides expiry.

use std::fmt;
use std::time::Duration;

/// Nanoseconds on this node's monotonic clock.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default, Hash)]
pub struct Instant(pub u64);

impl Instant {
    /// The clock's origin.
    pub const ZERO: Instant = Instant(0);
    /// This instant plus `d`; saturates.
    #[inline]
    pub fn after(self, d: Duration) -> Instant {
        Instant(self.0.saturating_add(nanos(d)))
    }
    /// Whole milliseconds since the clock's origin.
    #[inline]
    pub fn millis(self) -> u64 {
        self.0 / 1_000_000
    }
    /// Time from `earlier` to this instant; zero if `earlier` is later.
    #[inline]
    pub fn since(self, earlier: Instant) -> Duration {
        Duration::from_nanos(self.0.saturating_sub(earlier.0))
    }
}

/// A timestamp in milliseconds since the Unix epoch. Within a log it never decreases: an entry's timestamp is
/// the larger of its predecessor's timestamp and the leader's clock.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default, Hash)]
pub struct Stamp(pub u64);

impl Stamp {
    /// The Unix epoch.
    pub const ZERO: Stamp = Stamp(0);
}
impl fmt::Display for Stamp {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} ms", self.0)
    }
}

fn nanos(d: Duration) -> u64 {
    u64::try_from(d.as_nanos()).unwrap_or(u64::MAX)
}

//! A rate limit on bytes, so that snapshots leave disk bandwidth for the log.

use crate::sync::env;
use quorate_core::base::lock;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

/// How far spending may run ahead of the rate.
const AHEAD_MAX: Duration = Duration::from_millis(20);

/// The limits on snapshot I/O. Clones share them, so that they hold for all shards of a node together.
#[derive(Clone)]
pub struct Limits {
    pub(super) write: Arc<Pace>,
    pub(super) read: Arc<Pace>,
}

impl Limits {
    /// Each rate is in bytes per second, or 0 for no limit.
    pub fn new(write_rate: u64, read_rate: u64) -> Limits {
        Limits { write: Arc::new(Pace::new(write_rate)), read: Arc::new(Pace::new(read_rate)) }
    }
}

/// Limits I/O to a number of bytes per second.
pub(super) struct Pace {
    /// 0 for no limit.
    bytes_per_second: u64,
    /// The time at which the rate has caught up with everything spent so far.
    paid_at: Mutex<Option<Instant>>,
}

impl Pace {
    pub(super) fn new(bytes_per_second: u64) -> Pace {
        Pace { bytes_per_second, paid_at: Mutex::new(None) }
    }

    /// Spends `bytes`, and waits while spending is too far ahead.
    pub(super) async fn spend(&self, bytes: usize) {
        let wait = self.wait(bytes, env::now());
        if !wait.is_zero() {
            env::sleep(wait).await;
        }
    }

    fn wait(&self, bytes: usize, now: Instant) -> Duration {
        if self.bytes_per_second == 0 {
            return Duration::ZERO;
        }
        let cost = Duration::from_secs_f64(bytes as f64 / self.bytes_per_second as f64);
        // Idle time earns no credit: after it, the rate applies from the first byte.
        let mut shared = lock(&self.paid_at);
        let paid_at = shared.map_or(now, |at| at.max(now)) + cost;
        *shared = Some(paid_at);
        let ahead = paid_at.saturating_duration_since(now);
        if ahead <= AHEAD_MAX { Duration::ZERO } else { ahead }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bytes_pass_at_the_rate_and_idle_time_earns_no_credit() {
        let pace = Pace::new(1_000_000);
        let start = Instant::now();
        assert_eq!(pace.wait(20_000, start), Duration::ZERO);
        assert_eq!(pace.wait(30_000, start), Duration::from_millis(50));
        let later = start + Duration::from_secs(10);
        assert_eq!(pace.wait(20_000, later), Duration::ZERO);
        assert_eq!(pace.wait(100_000, later), Duration::from_millis(120));
        assert_eq!(Pace::new(0).wait(usize::MAX, start), Duration::ZERO);
    }
}

//! [`Pace`]: makes background work leave the disk to the log. It limits the bytes per second, and pauses after
//! a piece of work during which the log's syncs were late.

use crate::sync::env;
use quorate_core::base::lock;
use quorate_runtime::log::SyncDelay;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

/// How far spending may run ahead of the rate.
const AHEAD_MAX: Duration = Duration::from_millis(20);
/// After a longer time the work has been idle, so it did not cause the delays.
const IDLE_AFTER: Duration = Duration::from_millis(100);
/// The bytes that background work writes and syncs at once while the log's syncs are late.
pub const PIECE_BYTES: usize = 1 << 20;

/// The limits on snapshot I/O. Clones share them, so that they hold for all shards of a node together.
#[derive(Clone)]
pub struct Limits {
    pub(super) write: Arc<Pace>,
    pub(super) read: Arc<Pace>,
}

impl Limits {
    /// Each rate is in bytes per second, or 0 for no limit. Reads do not give way to the log, because a peer
    /// waits for them.
    pub fn new(write_rate: u64, read_rate: u64, delay: SyncDelay) -> Limits {
        let read = Arc::new(Pace::new(read_rate, SyncDelay::default()));
        Limits { write: Arc::new(Pace::new(write_rate, delay)), read }
    }
}

/// The pace of one kind of background work.
pub struct Pace {
    /// 0 for no limit.
    bytes_per_second: u64,
    /// The time at which the rate has caught up with everything spent so far.
    paid_at: Mutex<Option<Instant>>,
    delay: SyncDelay,
    /// When the last pause ended, and the total delay at that time.
    resumed: Mutex<Option<(Instant, Duration)>>,
}

impl Pace {
    pub fn new(bytes_per_second: u64, delay: SyncDelay) -> Pace {
        Pace { bytes_per_second, paid_at: Mutex::new(None), delay, resumed: Mutex::new(None) }
    }

    /// Call it between two pieces of work. It spends `bytes`, and waits while spending is too far ahead, or
    /// because the log's syncs were late since the last call. Returns whether they were.
    pub(super) async fn spend(&self, bytes: usize) -> bool {
        let pause = self.pause(env::now());
        let wait = self.wait(bytes, env::now()).max(pause.unwrap_or_default());
        if !wait.is_zero() {
            env::sleep(wait).await;
        }
        self.resume(env::now());
        pause.is_some()
    }

    /// Like `spend` without bytes, for blocking work.
    pub fn give_way(&self) -> bool {
        let pause = self.pause(env::now());
        env::sleep_blocking(pause.unwrap_or_default());
        self.resume(env::now());
        pause.is_some()
    }

    /// `None` if no sync was late since the last pause.
    fn pause(&self, now: Instant) -> Option<Duration> {
        let (at, before) = lock(&self.resumed).filter(|(_, before)| *before < self.delay.total())?;
        let worked = now.saturating_duration_since(at);
        Some(if worked < IDLE_AFTER { self.delay.pause(before, worked) } else { Duration::ZERO })
    }

    fn resume(&self, now: Instant) {
        *lock(&self.resumed) = Some((now, self.delay.total()));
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
        let pace = Pace::new(1_000_000, SyncDelay::default());
        let start = Instant::now();
        assert_eq!(pace.wait(20_000, start), Duration::ZERO);
        assert_eq!(pace.wait(30_000, start), Duration::from_millis(50));
        let later = start + Duration::from_secs(10);
        assert_eq!(pace.wait(20_000, later), Duration::ZERO);
        assert_eq!(pace.wait(100_000, later), Duration::from_millis(120));
        assert_eq!(Pace::new(0, SyncDelay::default()).wait(usize::MAX, start), Duration::ZERO);
    }

    #[test]
    fn work_pauses_only_for_the_syncs_that_were_late_while_it_ran() {
        let (delay, start, ms) = (SyncDelay::default(), Instant::now(), Duration::from_millis);
        let (pace, late_sync) = (Pace::new(0, delay.clone()), || delay.note(ms(4), &mut ms(1)));
        late_sync();
        pace.resume(start);
        assert_eq!(pace.pause(start + ms(10)), None);
        late_sync();
        assert_eq!(pace.pause(start + ms(10)), Some(ms(8)));
        assert_eq!(pace.pause(start + IDLE_AFTER), Some(ms(0)));
    }
}

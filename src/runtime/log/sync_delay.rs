//! [`SyncDelay`]: tells background work on the same disk what it does to the log's syncs.

use quorate_core::base::SharedCounter;
use std::time::Duration;

/// A sync is late beyond this many times the usual duration.
const LATE_FACTOR: u32 = 2;
/// Background work pauses for this many times the delay that arose while it ran.
const PAUSE_PER_DELAY: u32 = 4;
/// It pauses for at most this many times as long as it ran, so it keeps a quarter of its speed whatever else
/// delays the log.
const PAUSE_PER_WORK_MAX: u32 = 3;
const PAUSE_MAX: Duration = Duration::from_millis(100);

/// The sum of the times by which syncs of a node's logs were late. Clones share it.
#[derive(Clone, Default)]
pub struct SyncDelay(SharedCounter);

impl SyncDelay {
    /// Counts a sync. `usual` is a slow moving average of the log's syncs, which this updates.
    pub fn note(&self, took: Duration, usual: &mut Duration) {
        if usual.is_zero() {
            *usual = took;
        }
        if let Some(late) = took.checked_sub(LATE_FACTOR * *usual) {
            self.0.add(late.as_nanos() as u64);
        }
        *usual = (255 * *usual + took) / 256;
    }

    pub fn total(&self) -> Duration {
        Duration::from_nanos(self.0.get())
    }

    /// How long to pause after working for `worked`, if `total` was `before` when that work began.
    pub fn pause(&self, before: Duration, worked: Duration) -> Duration {
        let delay = self.total().saturating_sub(before).min(PAUSE_MAX);
        (PAUSE_PER_DELAY * delay).min(PAUSE_PER_WORK_MAX * worked.min(PAUSE_MAX)).min(PAUSE_MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_late_syncs_cause_a_pause_and_a_slower_disk_becomes_the_usual() {
        let (delay, usual, ms) = (SyncDelay::default(), &mut Duration::default(), Duration::from_millis);
        [1, 2, 1].into_iter().for_each(|took| delay.note(ms(took), usual));
        assert_eq!(delay.pause(ms(0), ms(10)), ms(0));
        *usual = ms(1);
        delay.note(ms(5), usual);
        assert_eq!([1, 10].map(|worked| delay.pause(ms(0), ms(worked))), [ms(3), ms(12)]);
        (0..1000).for_each(|_| delay.note(ms(20), usual));
        let before = delay.total();
        delay.note(ms(20), usual);
        assert_eq!([ms(0), before].map(|before| delay.pause(before, ms(500))), [PAUSE_MAX, ms(0)]);
    }
}

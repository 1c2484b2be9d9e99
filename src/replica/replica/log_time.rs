//! The time that a leader puts on entries: its clock or, while the clock is behind the log, the log's own
//! extrapolated time (`base::log_clock`).

use quorate_core::base::log_clock::ContinuedClock;
use quorate_core::base::{Instant, Stamp};
use std::time::Duration;

/// The speed of extrapolated log time, in percent of real time. PBFT backups accept timestamps up to a bound
/// that advances faster than this (`pbft::timestamps`), so they never reject an extrapolated one.
const SPEED: u64 = 90;
/// Extrapolation from a timestamp starts only after this delay, by which time the other replicas have seen it
/// too.
const DELAY: Duration = Duration::from_millis(250);
/// If a committed timestamp is this many milliseconds behind the extrapolated time, the group's time differs
/// from this replica's, and extrapolation restarts from it.
const BEHIND_MAX_MS: u64 = 5_000;

/// The source of the timestamps that a leader puts on entries.
#[derive(Default)]
pub(super) struct LogTime {
    newest: Stamp,
    extrapolated: ContinuedClock,
}

impl LogTime {
    /// Records that an entry with this timestamp is committed.
    pub fn committed(&mut self, now: Instant, timestamp: Stamp) {
        if timestamp <= self.newest {
            return;
        }
        self.newest = timestamp;
        // Do not restart from a timestamp that this extrapolation has produced itself. It is older by the
        // commit latency, which would be lost each time.
        let own = self.extrapolated.at(now, SPEED);
        if own < timestamp || BEHIND_MAX_MS < own.0 - timestamp.0 {
            self.extrapolated = ContinuedClock::new(timestamp, now.after(DELAY));
        }
    }
    /// The timestamp for an entry that is proposed now.
    pub fn timestamp(&self, now: Instant, clock: Stamp) -> Stamp {
        clock.max(self.extrapolated.at(now, SPEED))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(ms: u64) -> Instant {
        Instant::ZERO.after(Duration::from_millis(ms))
    }

    #[test]
    fn time_runs_on_under_load_until_the_clock_has_caught_up() {
        let (mut time, clock) = (LogTime::default(), |ms| Stamp(1_000_000 + ms));
        time.committed(at(0), clock(60_000));
        for ms in (0..10_250).step_by(10) {
            let timestamp = time.timestamp(at(ms), clock(ms));
            time.committed(at(ms + 5), timestamp);
        }
        assert_eq!(time.timestamp(at(10_250), clock(10_250)), clock(69_000));
        assert_eq!(time.timestamp(at(700_000), clock(700_000)), clock(700_000));
    }

    #[test]
    fn an_election_keeps_the_idle_time_and_another_leaders_time_replaces_it() {
        let mut time = LogTime::default();
        time.committed(at(0), Stamp(500_000));
        time.committed(at(100_250), Stamp(500_000));
        assert_eq!(time.timestamp(at(100_250), Stamp(1)), Stamp(590_000));
        time.committed(at(100_250), Stamp(500_100));
        assert_eq!(time.timestamp(at(100_250), Stamp(1)), Stamp(500_100));
    }
}

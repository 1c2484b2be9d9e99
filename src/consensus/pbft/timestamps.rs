//! Checks the PBFT primary's timestamps, which are the group's time for expiring keys (Castro and Liskov
//! 1999, 4.6: the primary chooses non-deterministic values, and backups check them).
//!
//! A timestamp that is too far ahead, or that decreases, is rejected. A lagging one cannot be rejected,
//! because its message may have been delayed. But timestamps that keep lagging would keep every key alive. So
//! backups complain about them, whether the primary is Byzantine or its clock has stopped.

use super::Pbft;
use crate::FaultKind;
use quorate_core::base::log_clock::ContinuedClock;
use quorate_core::base::{Instant, Stamp};
use quorate_core::wire::Entry;
use std::time::Duration;

/// How long timestamps may lag before a backup complains. If the clocks differ so much that no primary suits
/// `n - f` replicas, each view still lasts this long.
const LAG_TOLERATED: Duration = Duration::from_secs(10);

/// The speed of `LogTime::bound`, in percent of real time. While the log's time is ahead of the clocks,
/// primaries advance it more slowly than this (`replica::log_time`), so their timestamps stay within the
/// bound.
const BOUND_SPEED: u64 = 95;

/// Lets the log's time, which is the timestamp of the last executed entry, advance while it is ahead of the
/// clocks. That happens after all clocks were wrong together and then corrected.
#[derive(Clone, Debug, Default)]
pub(super) struct LogTime {
    /// A substitute clock for checking timestamps: a backup accepts them up to the allowed skew above this or
    /// the wall clock, whichever is later.
    ///
    /// It runs on from the executed timestamp minus the allowed skew. Because of that subtraction, a
    /// timestamp that one correct backup accepts cannot raise another backup's bound above the first one's.
    /// So a Byzantine primary cannot push time forward step by step.
    bound: ContinuedClock,
    /// The value of `bound` at the last clock input.
    bound_now: Stamp,
    /// At a primary: the time that the node supplied with the last proposal.
    pub proposed: Stamp,
}

/// Tracks timestamps that lag behind the local clock.
#[derive(Clone, Debug, Default)]
pub(super) struct Lag {
    /// When the first and the last entry of the current run of lagging timestamps were executed, in this
    /// view.
    between: Option<(Instant, Instant)>,
}

impl Lag {
    /// Whether the timestamps have lagged for too long.
    pub fn complains(&self) -> bool {
        self.between.is_some_and(|(first, last)| LAG_TOLERATED <= last.since(first))
    }
}

impl Pbft {
    /// Updates the wall-clock time.
    pub(super) fn set_clock(&mut self, now: Instant, clock: Stamp) {
        self.clock = clock;
        let earliest = Stamp(self.stamp.0.saturating_sub(self.options.clock_skew_max_ms));
        if self.log_time.bound.at(now, BOUND_SPEED) < earliest {
            self.log_time.bound = ContinuedClock::new(earliest, now);
        }
        self.log_time.bound_now = self.log_time.bound.at(now, BOUND_SPEED);
        if !self.is_primary() {
            self.log_time.proposed = Stamp::ZERO;
        }
    }

    /// Checks that an assignment's timestamp is plausible.
    pub(super) fn validate_timestamp(&self, entry: &Entry) -> Result<(), FaultKind> {
        let before = self.slots.get(entry.slot.prev());
        let before = before.and_then(|place| place.assigned.and_then(|digest| place.value(digest)));
        let before = before.map_or(Stamp::ZERO, |before| before.entry.stamp);
        // A timestamp that earlier slots already have is allowed. No primary may go below it, even after
        // clocks that were ahead are corrected.
        let latest =
            Stamp(self.clock.max(self.log_time.bound_now).0.saturating_add(self.options.clock_skew_max_ms));
        if self.clock != Stamp::ZERO && latest.max(before).max(self.stamp) < entry.stamp {
            return Err(FaultKind::StampAhead { stamp: entry.stamp, clock: self.clock });
        }
        // Values from the new-view may have later timestamps, because the primary need not know those values.
        // Execution keeps timestamps from decreasing.
        if self.carried_over < entry.slot.prev() && entry.stamp < before {
            return Err(FaultKind::StampFalls { slot: entry.slot });
        }
        Ok(())
    }

    /// After a slot is executed, records whether the group's time lags behind what the local clock showed at
    /// `accepted`, when that slot was accepted. Only executed slots count, because a fresh timestamp in a
    /// slot far ahead does not advance the time.
    pub(super) fn watch_time(&mut self, now: Instant, accepted: Instant) {
        let clock = self.clock.0.saturating_sub(now.since(accepted).as_millis() as u64);
        let lags = self.options.clock_skew_max_ms < clock.saturating_sub(self.stamp.0);
        let first = self.pace.lag.between.map_or(now, |(first, _)| first);
        self.pace.lag.between = lags.then_some((first, now));
    }
}

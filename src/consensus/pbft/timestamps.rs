//! The primary's stamps are the group's time, by which keys expire (Castro and Liskov 1999, 4.6: what is not deterministic the
//! primary chooses, and backups check). One that is too far ahead, or that falls, is refused. One that lags cannot be: it may have been long
//! on its way. But stamps that go on lagging keep every key alive, and are complained of, be it a lie or a clock that has stopped.

use super::Pbft;
use crate::FaultKind;
use quorate_core::base::log_clock::RunOn;
use quorate_core::base::{Instant, Stamp};
use quorate_core::wire::Entry;
use std::time::Duration;

/// For so long stamps may lag. Where clocks disagree too much for any primary to suit `n - f`, each view at least lasts so long.
const LAG_BORNE: Duration = Duration::from_secs(10);

/// Speed of `LogTime::bound` in percent of real time. Above that at which primaries let time run on (`replica::log_time`).
const BOUND_SPEED: u64 = 95;

/// Lets time run on while the log is ahead of the clocks, as after all of them were wrong together.
#[derive(Clone, Debug, Default)]
pub(super) struct LogTime {
    /// Runs from the executed timestamp less the allowed skew. So a timestamp that a correct backup accepts raises no other backup's bound
    /// above its own, and a Byzantine primary cannot push time forward step by step.
    bound: RunOn,
    /// The value of `bound` when the clock was last told.
    bound_now: Stamp,
    /// At a primary: the time that its host gave with the last proposal.
    pub proposed: Stamp,
}

/// The watch over stamps that lag behind the own clock.
#[derive(Clone, Debug, Default)]
pub(super) struct Lag {
    /// When the first and the last of those were executed that have lagged in a row, in this view.
    between: Option<(Instant, Instant)>,
}

impl Lag {
    /// Whether they have lagged for too long.
    pub fn complains(&self) -> bool {
        self.between.is_some_and(|(first, last)| LAG_BORNE <= last.since(first))
    }
}

impl Pbft {
    /// The host tells the wall clock.
    pub(super) fn set_clock(&mut self, now: Instant, clock: Stamp) {
        self.clock = clock;
        let earliest = Stamp(self.stamp.0.saturating_sub(self.options.clock_skew_max_ms));
        if self.log_time.bound.at(now, BOUND_SPEED) < earliest {
            self.log_time.bound = RunOn::new(earliest, now);
        }
        self.log_time.bound_now = self.log_time.bound.at(now, BOUND_SPEED);
        if !self.is_primary() {
            self.log_time.proposed = Stamp::ZERO;
        }
    }

    /// Whether the stamp of an assignment is believable.
    pub(super) fn validate_timestamp(&self, entry: &Entry) -> Result<(), FaultKind> {
        let before = self.slots.get(entry.slot.prev());
        let before = before.and_then(|place| place.assigned.and_then(|digest| place.value(digest)));
        let before = before.map_or(Stamp::ZERO, |before| before.entry.stamp);
        // A stamp that others have already is no lie: no primary may go below it, also after clocks that were ahead are put right.
        let latest =
            Stamp(self.clock.max(self.log_time.bound_now).0.saturating_add(self.options.clock_skew_max_ms));
        if self.clock != Stamp::ZERO && latest.max(before).max(self.stamp) < entry.stamp {
            return Err(FaultKind::StampAhead { stamp: entry.stamp, clock: self.clock });
        }
        // What the view began with may be stamped later: its primary need not know those values, and execution lets no stamp fall.
        if self.begun < entry.slot.prev() && entry.stamp < before {
            return Err(FaultKind::StampFalls { slot: entry.slot });
        }
        Ok(())
    }

    /// Holds the group's time against the own clock as it was when the slot that was just executed was `accepted`. Only what is executed
    /// counts: a fresh stamp at a slot that is far ahead moves no time.
    pub(super) fn watch_time(&mut self, now: Instant, accepted: Instant) {
        let clock = self.clock.0.saturating_sub(now.since(accepted).as_millis() as u64);
        let lags = self.options.clock_skew_max_ms < clock.saturating_sub(self.stamp.0);
        let first = self.pace.lag.between.map_or(now, |(first, _)| first);
        self.pace.lag.between = lags.then_some((first, now));
    }
}

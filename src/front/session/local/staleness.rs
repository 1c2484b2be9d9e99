//! `CLIENT STALENESS`: an upper bound of how stale a connection's last read was.
//!
//! A replica's data is no older than the time at which it requested the newest read index that it has reached
//! (`Availability::confirmed`). That time only advances between a read's submission and its answer, so its
//! value at submission gives a bound. A read in the mode `DEGRADE` was linearizable if no read of its group
//! has fallen back to a stale answer since.

use crate::session::groups::{FIRST, Group};
use crate::session::{Session, SessionContext};
use quorate_core::base::{GROUP_ONE, GroupId, Instant, ReadMode};

/// The parts of a connection's last read that may have been stale.
#[derive(Debug, Default)]
pub(crate) struct LastRead {
    began: Instant,
    /// At most one for each group.
    parts: Vec<Part>,
    /// A part went to an eventually consistent group, which has no bound in any mode.
    pub is_eventual: bool,
}

#[derive(Debug)]
struct Part {
    group: GroupId,
    /// `None` if no bound is known.
    staleness_ms: Option<u64>,
    /// For a read in the mode `DEGRADE`: the group's count of reads that fell back to a stale answer
    /// (`Availability::degraded`), at submission.
    degraded: Option<u64>,
}

impl LastRead {
    pub fn begin(&mut self, now: Instant) {
        self.began = now;
        self.parts.clear();
    }

    /// Updates `is_eventual` for a command, or one part of a command, that goes to `group`.
    #[inline]
    pub fn note_class(&mut self, group: &Group, is_read: bool, is_part: bool) {
        if is_read {
            self.is_eventual = group.view.availability.is_eventual || (is_part && self.is_eventual);
        }
    }

    /// Records that the read goes to the replica of `group`, in a mode that allows stale answers.
    pub fn note(&mut self, group: &Group, mode: ReadMode) {
        if self.parts.last().is_some_and(|part| part.group == group.id.group()) {
            return;
        }
        let availability = &group.view.availability;
        let confirmed = Some(Instant(availability.confirmed.get())).filter(|at| *at != Instant::ZERO);
        let slowest_rate = 100 - u128::from(availability.drift_percent);
        let age =
            confirmed.map(|at| (self.began.since(at).as_micros() * 100).div_ceil(1000 * slowest_rate) as u64);
        let staleness_ms = match mode {
            ReadMode::Bounded(bound) | ReadMode::Degrade(bound) => {
                Some(age.unwrap_or(u64::MAX).min(bound.as_millis() as u64))
            }
            _ => age,
        };
        let is_degrading = matches!(mode, ReadMode::Degrade(_));
        let degraded = is_degrading.then(|| availability.degraded.get());
        self.parts.push(Part { group: group.id.group(), staleness_ms, degraded });
    }
}

/// Answers `CLIENT STALENESS`. The connection's earlier reads must be answered.
pub(crate) fn staleness(session: &mut Session, context: &mut SessionContext) {
    let of_part = |part: &Part| {
        let view = match part.group {
            GROUP_ONE => Some(&context.groups[FIRST].view),
            group => context.groups.routes().and_then(|routes| routes.groups.get(&group)),
        };
        let was_linearizable =
            view.is_some_and(|view| part.degraded == Some(view.availability.degraded.get()));
        // 0 is reserved for reads that were linearizable.
        if was_linearizable { Some(0) } else { part.staleness_ms.map(|ms| ms.max(1)) }
    };
    let staleness =
        session.fallback.last_read.parts.iter().try_fold(0, |most, part| Some(of_part(part)?.max(most)));
    let staleness = staleness.filter(|_| !session.fallback.last_read.is_eventual);
    session.reply(context, |out| match staleness {
        Some(ms) => out.integer(ms as i64),
        None => out.null(),
    });
}

//! Timeouts of a group that shares its node with thousands of others. Before the first `Input::Links` they are the configured ones.
//!
//! When a node fails, all groups that it led need an election at once. The survivors then answer slowly, and fixed timeouts would
//! turn every slow answer into another election. So the first campaigns are spread over time, and timeouts grow with each failure.

use super::Raft;
use crate::base::Instant;
use std::time::Duration;

/// Timeouts double at most this many times.
const DOUBLINGS_MAX: u32 = 4;
/// The doublings with which a follower wakes for an event that probably wakes many groups.
const DOUBLINGS_UNDER_LOAD: u32 = 2;

// The following are multiples of `Options::election_max`.

/// Timeouts return to normal after this long without an election. It exceeds the longest timeout.
const BACKOFF_LASTS: u32 = 2 << DOUBLINGS_MAX;
/// The first campaigns of idle groups are spread over this long.
const SPREAD: u32 = 4;
/// The head start of a preferred leader that is linked.
const HEAD_START: u32 = 3;
/// A leader with links to a majority steps down after this long without answers, at the earliest.
const LINKED_QUORUM_TIMEOUT: u32 = 8;
/// The longest interval between an idle leader's heartbeats to followers that do not answer.
const IDLE_HEARTBEAT_MAX: u32 = 4;

/// The back-off of election timeouts.
#[derive(Clone, Debug, Default)]
pub(super) struct Pacing {
    doublings: u32,
    /// When `doublings` expires.
    until: Instant,
    /// The election timer was set late only to spread the load.
    is_deferred: bool,
}

impl Pacing {
    /// The factor by which timeouts are stretched.
    #[inline]
    pub(super) fn factor(&self, now: Instant) -> u32 {
        1 << self.doublings(now)
    }
    pub(super) fn reset(&mut self) {
        *self = Pacing::default();
    }
    fn doublings(&self, now: Instant) -> u32 {
        if now < self.until { self.doublings } else { 0 }
    }
}

impl Raft {
    #[inline]
    pub(super) fn restart_election_timer(&mut self, now: Instant) {
        let factor = self.pacing.factor(now);
        let timeout = self.patience + self.reluctance();
        self.election_at = now.after(if factor == 1 { timeout } else { timeout * factor });
        self.pacing.is_deferred = false;
    }

    /// The head start that a replica gives the others if it would not keep leadership.
    #[inline]
    fn reluctance(&self) -> Duration {
        if self.transfer.is_eligible() { Duration::ZERO } else { self.options.election_max }
    }

    /// An election begins, here or elsewhere.
    pub(super) fn back_off(&mut self, now: Instant) {
        self.raise_doublings(now, self.pacing.doublings(now) + 1);
    }

    /// The leader may be slow to answer, because the same event wakes its other groups.
    pub(super) fn expect_load(&mut self, now: Instant) {
        self.raise_doublings(now, DOUBLINGS_UNDER_LOAD);
    }

    fn raise_doublings(&mut self, now: Instant, doublings: u32) {
        if self.linked.is_some() {
            self.pacing.doublings = doublings.clamp(self.pacing.doublings(now), DOUBLINGS_MAX);
            self.pacing.until = now.after(self.options.election_max * BACKOFF_LASTS);
        }
    }

    /// Sets the timer for a first campaign. Unless `may_postpone`, a timer that expires sooner stays.
    pub(super) fn schedule_election(&mut self, now: Instant, may_postpone: bool) {
        let (min, max) = (self.options.election_min, self.options.election_max);
        let delay = match self.placement.preferred() {
            Some(preferred) if preferred == self.me && self.transfer.is_eligible() => self.draw(min),
            _ if self.quiescence.is_busy(now) => self.patience,
            _ if self.linked.is_none() => max + self.patience,
            Some(preferred) if self.is_linked(preferred) => max * HEAD_START + self.draw(max),
            _ => min + self.draw(max * SPREAD),
        };
        let at = now.after(delay + self.reluctance());
        self.election_at = if may_postpone { at } else { self.election_at.min(at) };
        self.pacing = Pacing { is_deferred: true, ..Pacing::default() };
    }

    /// A request waits, so the group no longer defers to others.
    pub(super) fn hasten_election(&mut self, now: Instant) {
        if std::mem::take(&mut self.pacing.is_deferred) {
            self.election_at = self.election_at.min(now.after(self.patience));
        }
    }

    /// This replica has granted a pre-vote. Campaigning right after that would split the vote.
    pub(super) fn yield_to_candidate(&mut self, now: Instant) {
        // Only once: a candidate that can never win must not hold this replica back for good.
        if std::mem::take(&mut self.pacing.is_deferred) {
            self.election_at = self.election_at.max(now.after(self.patience));
        }
    }

    /// How long a leader may go without answers from a majority.
    pub(super) fn quorum_timeout(&self, now: Instant) -> Duration {
        let linked = self.pacing.factor(now).max(LINKED_QUORUM_TIMEOUT);
        self.options.election_max * if self.has_linked_majority() { linked } else { 1 }
    }

    /// An idle leader slows down while no follower answers: more heartbeats would only lengthen an overloaded node's queue.
    pub(super) fn heartbeat_interval(&self, now: Instant) -> Duration {
        let usual = self.options.heartbeat;
        if !self.quiescence.is_idle() {
            return usual;
        }
        let awake = self.peers.iter().filter(|p| self.is_linked(p.id) && !self.quiescence.has_quiesced(p.id));
        let silence = awake.map(|p| now.since(p.heard)).min().unwrap_or_default();
        (silence / 2).clamp(usual, self.options.election_max * IDLE_HEARTBEAT_MAX)
    }

    /// A random duration below `limit`.
    pub(super) fn draw(&mut self, limit: Duration) -> Duration {
        Duration::from_nanos(self.prng.below(limit.as_nanos() as u64))
    }
}

//! Adapts Raft's timeouts for a group that shares its node with thousands of others. A peer is *linked* while
//! this node has a live connection to it, as reported by `Input::Links`. Before the first such input, the
//! timeouts are the configured ones.
//!
//! Afterwards they are:
//!
//! - The first campaign of an idle group is *deferred*: it starts after `election_min` plus up to 4 ×
//!   `election_max`.
//! - While a request waits, it starts after the usual election timeout.
//! - For later campaigns, and for a follower's wait for its leader, the timeout doubles with each election,
//!   up to 16 times the usual. It resets after 32 × `election_max` without an election.
//! - A leader with a linked majority but no answers steps down after at least 8 × `election_max`.
//! - While no follower answers, an idle leader's heartbeat interval is half the time since the last answer,
//!   up to 4 × `election_max`.

use super::Raft;
use crate::leadership::{self, Preference};
use quorate_core::base::Instant;
use std::time::Duration;

/// The longest interval between an idle leader's heartbeats to followers that do not answer, as a multiple of `Options::election_max`.
const IDLE_HEARTBEAT_MAX: u32 = 4;

impl Raft {
    #[inline]
    pub(super) fn restart_election_timer(&mut self, now: Instant) {
        let factor = self.pacing.factor(now);
        let timeout = self.election_timeout + self.ineligibility_delay();
        self.election_at = now.after(if factor == 1 { timeout } else { timeout * factor });
        self.pacing.is_deferred = false;
    }

    /// The extra election delay of a replica that is not eligible to lead, which gives the others a head
    /// start.
    #[inline]
    fn ineligibility_delay(&self) -> Duration {
        if self.transfer.is_eligible() { Duration::ZERO } else { self.options.election_max }
    }

    /// Lengthens the timeouts because this or another replica has begun an election.
    pub(super) fn back_off(&mut self, now: Instant) {
        if self.linked.is_some() {
            self.pacing.back_off(now, &self.options);
        }
    }

    /// Lengthens the timeouts after this replica wakes up. The leader may answer slowly, because the same
    /// event wakes its node's other groups.
    pub(super) fn expect_load(&mut self, now: Instant) {
        if self.linked.is_some() {
            self.pacing.expect_load(now, &self.options);
        }
    }

    /// Sets the timer for a first campaign, earlier if this replica is the preferred leader or a request is
    /// waiting. Unless `may_postpone`, a timer that expires sooner stays.
    pub(super) fn schedule_election(&mut self, now: Instant, may_postpone: bool) {
        let preference = match self.placement.preferred() {
            Some(preferred) if preferred == self.me && self.transfer.is_eligible() => Preference::Own,
            _ if self.quiescence.is_busy(now) => Preference::Busy,
            _ if self.linked.is_none() => Preference::NoLinks,
            Some(preferred) if self.is_linked(preferred) => Preference::Linked,
            _ => Preference::Nobody,
        };
        let delay = self.pacing.defer(preference, self.election_timeout, &self.options, &mut self.prng);
        let at = now.after(delay + self.ineligibility_delay());
        self.election_at = if may_postpone { at } else { self.election_at.min(at) };
    }

    /// Brings a deferred election forward because a request is waiting.
    pub(super) fn hasten_election(&mut self, now: Instant) {
        if std::mem::take(&mut self.pacing.is_deferred) {
            self.election_at = self.election_at.min(now.after(self.election_timeout));
        }
    }

    /// Delays this replica's campaign after it has granted a pre-vote, because campaigning right away would
    /// split the vote.
    pub(super) fn yield_to_candidate(&mut self, now: Instant) {
        // Only once: a candidate that can never win must not hold this replica back for good.
        if std::mem::take(&mut self.pacing.is_deferred) {
            self.election_at = self.election_at.max(now.after(self.election_timeout));
        }
    }

    /// How long a leader may go without answers from a majority.
    pub(super) fn quorum_timeout(&self, now: Instant) -> Duration {
        self.pacing.quorum_timeout(now, self.has_linked_majority(), &self.options)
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
        leadership::draw(&mut self.prng, limit)
    }
}

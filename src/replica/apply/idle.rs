//! One-time jobs after a group's input stops: it publishes a digest, and later frees its buffers and
//! truncates its log.

use super::HostedMachine;
use super::hosted::Hosted;
use super::shared::Shared;
use quorate_core::base::Instant;
use std::collections::VecDeque;
use std::time::Duration;

/// An unrequested digest begins after nothing was applied for this long.
pub(super) const IDLE_BEFORE_DIGEST: Duration = Duration::from_secs(1);
/// Buffers are freed after this long, but not before every sender has stopped waiting for a reply.
const IDLE_BEFORE_TIDYING: Duration = Duration::from_secs(10);
/// The time between the idle jobs of two groups. After a start, all groups become idle at the same moment.
const JOB_SPACING: Duration = Duration::from_millis(2);

/// Hands out start times that are [`JOB_SPACING`] apart. A group has at most one, which bounds the wait.
#[derive(Default)]
pub(super) struct Spacing {
    next: Instant,
}

impl Spacing {
    fn reserve(&mut self, now: Instant) -> Instant {
        let at = self.next.max(now);
        self.next = at.after(JOB_SPACING);
        at
    }
}

pub(super) struct Idle {
    /// Whether there has been no input since the buffers were freed.
    pub is_tidy: bool,
    /// When the group may begin its next idle job.
    reserved: Option<Instant>,
}

impl Default for Idle {
    fn default() -> Idle {
        Idle { is_tidy: true, reserved: None }
    }
}

impl<M: HostedMachine> Hosted<M> {
    /// Begins the idle job that is due, if any. The group has no other work.
    pub(super) fn step_idle(&mut self, shared: &mut Shared) -> usize {
        let is_due = |at: Option<Instant>| at.is_some_and(|at| at <= shared.now);
        let (digests, tidies) = (is_due(self.idle_digest_at()), is_due(self.tidy_at(shared)));
        if !digests && !tidies {
            self.idle.reserved.take_if(|at| *at <= shared.now);
            return 0;
        }
        if shared.now < *self.idle.reserved.get_or_insert_with(|| shared.idle_spacing.reserve(shared.now)) {
            return 0;
        }
        self.idle.reserved = None;
        if digests {
            self.begin_digest();
            if shared.is_evicting() {
                let bytes = self.snapshot_bytes();
                self.snapshots.shorten_log(bytes);
            }
        } else {
            self.tidy();
        }
        1
    }

    pub(super) fn idle_deadline(&self, shared: &Shared) -> Option<Instant> {
        let due = self.idle_digest_at().into_iter().chain(self.tidy_at(shared)).min()?;
        Some(due.max(self.idle.reserved.unwrap_or(due)))
    }

    fn idle_digest_at(&self) -> Option<Instant> {
        let is_outdated =
            self.digests.is_uncompared || self.status.digest_slot.get() < self.applier().applied().0;
        (is_outdated && self.applier().digesting().is_none() && !self.has_own_log())
            .then(|| self.last_entry.after(IDLE_BEFORE_DIGEST))
    }

    /// When to free the buffers. A node's only group keeps them.
    fn tidy_at(&self, shared: &Shared) -> Option<Instant> {
        let after = IDLE_BEFORE_TIDYING.max(shared.replies_kept_for);
        (!self.idle.is_tidy && shared.sole.is_none()).then(|| self.last_change.after(after))
    }

    fn tidy(&mut self) {
        self.idle.is_tidy = true;
        self.backlog.shrink();
        if self.waiting.is_empty() {
            self.waiting = VecDeque::new();
        }
        self.replies.forget();
        let bytes = self.snapshot_bytes();
        self.snapshots.shorten_log(bytes);
    }
}

//! PBFT's view-change timeout and its backoff. A replica "doubles its time-out" (TOCS 2002, 4.5.2), so that
//! it eventually exceeds what the network and the machines need.
//!
//! A view counts as successful only if it executed values and lasted. A view that executed a few and was left
//! at once does not show that the timeout is long enough. On an overloaded machine such views would follow
//! each other endlessly, and the view changes would use up the remaining capacity. The timeout halves again
//! each time that a view has worked for a while. A view that was left only because its primary was slow does
//! not double it (`performance`).
//!
//! A new view gets extra time, as much as its view change took. That duration reflects the current message
//! delay, and the view must first agree again on all open slots. Without it, sixteen busy replicas that
//! learned of a view up to 400 ms after its primary left several views in a row before any had made progress.
//!
//! The timeout is capped at 8 s or eight times `group.request_timeout`, whichever is larger. It also doubles
//! when `f + 1` consecutive views end for a slow primary, because one of those was correct. In an idle view
//! it halves, down to its value at the last execution. Otherwise a Byzantine replica could force view changes
//! in an idle cluster and make the next client wait for the maximum.

use quorate_core::base::Instant;
use quorate_core::base::canary::{self, Canary};
use std::time::Duration;

/// A view counts as lasting after this many timeouts.
const LASTING: u32 = 8;

/// The view-change timeout, with its backoff.
#[derive(Clone, Debug)]
pub(crate) struct ViewTimeout {
    /// The current timeout. Invariant: `usual <= span <= longest`.
    span: Duration,
    /// The timeout without backoff.
    usual: Duration,
    /// The upper limit of the backoff.
    longest: Duration,
    /// The timeout when a value was last executed.
    proven: Duration,
    /// The view has worked since it began, or had nothing to do.
    has_worked: bool,
    /// When the view began, or when the timeout was last halved in it.
    since: Instant,
    /// When the previous view was left, as long as the next has not begun.
    left: Option<Instant>,
    /// How long the change to the current view took, capped at `span`.
    change: Duration,
}

impl ViewTimeout {
    /// Starts at `usual`, and stays between that and `longest`.
    pub fn new(now: Instant, usual: Duration, longest: Duration) -> ViewTimeout {
        let (left, change) = (None, Duration::ZERO);
        ViewTimeout { span: usual, usual, longest, proven: usual, has_worked: true, since: now, left, change }
    }
    /// Replaces the usual timeout, which must not exceed the longest. A timeout that has backed off stays
    /// until it is halved again.
    pub fn set_usual(&mut self, usual: Duration) {
        let adjusted = |span: Duration| if span == self.usual { usual } else { span.max(usual) };
        (self.span, self.proven, self.usual) = (adjusted(self.span), adjusted(self.proven), usual);
    }
    pub fn span(&self) -> Duration {
        self.span
    }
    /// The deadline for a request that has waited since `at`, in a view that began at `entered`. Each view
    /// gets a full timeout.
    pub fn ends(&self, at: Instant, entered: Instant) -> Instant {
        at.max(entered.after(self.change)).after(self.span)
    }
    /// Records that a view begins.
    pub fn begin(&mut self, now: Instant) {
        self.change = self.left.take().map_or(Duration::ZERO, |left| now.since(left).min(self.span));
        self.since = now;
    }
    /// Resets the backoff for the first view of an epoch.
    pub fn renew(&mut self, now: Instant) {
        *self = ViewTimeout::new(now, self.usual, self.longest);
    }
    /// Records that the view has made progress.
    pub fn succeed(&mut self, now: Instant) {
        self.shorten(now, self.usual);
        self.proven = self.span;
    }
    /// Records that the view is idle. Undoes the backoff since the last execution. Otherwise a Byzantine
    /// replica that forces view changes in an idle group could make the next client wait for the longest
    /// timeout.
    pub fn rest(&mut self, now: Instant) {
        self.shorten(now, self.proven);
    }
    /// Halves the timeout once for each `LASTING` timeouts that have passed in this view, but not below
    /// `least`.
    fn shorten(&mut self, now: Instant, least: Duration) {
        self.has_worked = true;
        while least < self.span && self.has_lasted(now) {
            self.since = self.since.after(LASTING * self.span);
            self.span = least.max(self.span / 2);
        }
    }
    /// Records that the view is left, whether or not it had begun. Doubles the timeout unless the view worked
    /// and lasted.
    pub fn fail(&mut self, now: Instant) {
        match self.has_worked && self.has_lasted(now) {
            true => self.end(now),
            false => self.lengthen(now),
        }
    }
    /// Records that the view is left, and doubles the timeout.
    pub fn lengthen(&mut self, now: Instant) {
        if !canary::on(Canary::PatienceNeverGrows) {
            self.span = self.longest.min(2 * self.span);
        }
        self.end(now);
    }
    /// Records that the view is left, and keeps the timeout.
    pub fn end(&mut self, now: Instant) {
        (self.has_worked, self.left) = (false, Some(now));
    }
    fn has_lasted(&self, now: Instant) -> bool {
        LASTING * self.span <= now.since(self.since)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const USUAL: Duration = Duration::from_millis(400);

    fn at(ms: u64) -> Instant {
        Instant::ZERO.after(Duration::from_millis(ms))
    }
    fn timeout() -> ViewTimeout {
        ViewTimeout::new(Instant::ZERO, USUAL, 16 * USUAL)
    }

    #[test]
    fn a_view_gets_the_duration_of_its_view_change_as_extra_time_up_to_one_timeout() {
        let mut timeout = timeout();
        assert_eq!(timeout.ends(at(0), at(0)), at(400));
        timeout.fail(at(10_000));
        timeout.begin(at(10_100));
        timeout.succeed(at(10_200));
        assert_eq!(timeout.ends(at(9_000), at(10_100)), at(10_100 + 100 + 400));
        assert_eq!(timeout.ends(at(11_000), at(10_100)), at(11_400), "what came later has waited no longer");
        timeout.fail(at(20_000));
        timeout.begin(at(25_000));
        assert_eq!(timeout.ends(at(9_000), at(25_000)), at(25_000 + 2 * 400));
        timeout.begin(at(26_000));
        assert_eq!(timeout.ends(at(9_000), at(26_000)), at(26_400), "it left no view for this one");
    }

    #[test]
    fn short_views_double_the_timeout_even_if_they_execute_values() {
        let mut timeout = timeout();
        for view in 1..=6 {
            timeout.succeed(at(view * 1000));
            timeout.fail(at(view * 1000));
            timeout.begin(at(view * 1000));
        }
        assert_eq!(timeout.span(), 16 * USUAL);
    }

    #[test]
    fn a_long_successful_view_does_not_double_the_timeout() {
        let mut timeout = timeout();
        timeout.succeed(at(3_200));
        timeout.fail(at(3_200));
        assert_eq!(timeout.span(), USUAL);
        timeout.fail(at(3_600));
        assert_eq!(timeout.span(), 2 * USUAL, "and this one brought nothing");
    }

    #[test]
    fn an_idle_view_undoes_the_backoff_since_the_last_execution() {
        let mut timeout = timeout();
        timeout.fail(at(0));
        timeout.begin(at(0));
        timeout.succeed(at(1));
        (0..2).for_each(|_| timeout.fail(at(1_000)));
        timeout.begin(at(1_000));
        assert_eq!(timeout.span(), 8 * USUAL);
        timeout.rest(at(1_000 + 8 * 3_200));
        assert_eq!(timeout.span(), 4 * USUAL);
        timeout.rest(at(100_000));
        assert_eq!(timeout.span(), 2 * USUAL, "so long a value may take");
        timeout.fail(at(100_000));
        assert_eq!(timeout.span(), 2 * USUAL, "this view was good");
    }

    #[test]
    fn the_timeout_halves_repeatedly_while_a_view_works() {
        let mut timeout = timeout();
        (0..2).for_each(|_| timeout.fail(at(1_000)));
        timeout.begin(at(1_000));
        assert_eq!(timeout.span(), 4 * USUAL);
        timeout.succeed(at(1_000 + 8 * 1_600 - 1));
        assert_eq!(timeout.span(), 4 * USUAL);
        timeout.succeed(at(1_000 + 8 * 1_600));
        assert_eq!(timeout.span(), 2 * USUAL);
        timeout.succeed(at(1_000 + 8 * 1_600 + 8 * 800));
        assert_eq!(timeout.span(), USUAL);
        timeout.fail(at(1_000 + 8 * 1_600 + 8 * 800 + 1));
        assert_eq!(timeout.span(), 2 * USUAL, "it was taken back too far");
    }
}

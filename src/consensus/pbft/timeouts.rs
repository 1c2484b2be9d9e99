//! How long a view may take with anything: "it doubles its time-out" (TOCS 2002, 4.5.2), so that in the end it exceeds what the network
//! and the machines need.
//!
//! A view that was left brought something if it executed values and lasted. One that executed a few and was left at once does not show that
//! the time-out is long enough: on a machine that is short of time, such views would chase each other, and the changes themselves take
//! what time there is. What was doubled is taken back by halves, each after a while in which the view did its work. And a view that was left
//! only because its primary was slow doubles nothing (`performance`).
//!
//! How long a change took shows how long messages take now, and the first thing that the new view does is to agree again on all that was
//! under way. So it has as much longer. Else sixteen busy replicas, which had heard of a view up to 400 ms after its primary, left it before
//! it had done anything, several times in a row.
//!
//! The timeout is capped at 8 s or eight times `group.request_timeout`, whichever is larger. It also doubles when `f + 1` consecutive views
//! end for a slow primary, because one of those was correct. In an idle view it halves, down to its value at the last execution. Otherwise
//! a Byzantine replica could force view changes in an idle cluster and make the next client wait for the maximum.

use quorate_core::base::Instant;
use quorate_core::base::canary::{self, Canary};
use std::time::Duration;

/// A view lasts that takes so many times the patience.
const LASTING: u32 = 8;

/// The time-out of views.
#[derive(Clone, Debug)]
pub(crate) struct ViewTimeout {
    /// Invariant: `usual <= span <= longest`.
    span: Duration,
    usual: Duration,
    longest: Duration,
    /// What it was when a value was executed last.
    proven: Duration,
    /// The view has worked since it began, or had nothing to do.
    is_fruitful: bool,
    /// When the view began, or when the patience was halved in it.
    since: Instant,
    /// When the view before it was left, while the next one has not begun.
    left: Option<Instant>,
    /// How long the change to the present view took, `span` at most.
    change: Duration,
}

impl ViewTimeout {
    /// The usual one, between which and the longest it stays.
    pub fn new(now: Instant, usual: Duration, longest: Duration) -> ViewTimeout {
        let (left, change) = (None, Duration::ZERO);
        ViewTimeout {
            span: usual,
            usual,
            longest,
            proven: usual,
            is_fruitful: true,
            since: now,
            left,
            change,
        }
    }
    /// Replaces the usual timeout, which must not exceed the longest. What was doubled stays until it is taken back.
    pub fn set_usual(&mut self, usual: Duration) {
        let adjusted = |span: Duration| if span == self.usual { usual } else { span.max(usual) };
        (self.span, self.proven, self.usual) = (adjusted(self.span), adjusted(self.proven), usual);
    }
    /// Returns the current view-change timeout.
    pub fn span(&self) -> Duration {
        self.span
    }
    /// Until when what has waited since `at` may wait in a view that began at `entered`: each view has its own chance.
    pub fn ends(&self, at: Instant, entered: Instant) -> Instant {
        at.max(entered.after(self.change)).after(self.span)
    }
    /// A view begins.
    pub fn begin(&mut self, now: Instant) {
        self.change = self.left.take().map_or(Duration::ZERO, |left| now.since(left).min(self.span));
        self.since = now;
    }
    /// The first view of an epoch has nothing to be impatient about yet.
    pub fn renew(&mut self, now: Instant) {
        *self = ViewTimeout::new(now, self.usual, self.longest);
    }
    /// The view does its work.
    pub fn succeed(&mut self, now: Instant) {
        self.shorten(now, self.usual);
        self.proven = self.span;
    }
    /// The view lasts, and nobody waits for anything. What was doubled since a value was executed last is taken back: else a liar that has
    /// an idle group change its views could make the next client wait for the longest time-out.
    pub fn rest(&mut self, now: Instant) {
        self.shorten(now, self.proven);
    }
    fn shorten(&mut self, now: Instant, least: Duration) {
        self.is_fruitful = true;
        while least < self.span && self.has_lasted(now) {
            self.since = self.since.after(LASTING * self.span);
            self.span = least.max(self.span / 2);
        }
    }
    /// The view, begun or not, is left for another.
    pub fn fail(&mut self, now: Instant) {
        match self.is_fruitful && self.has_lasted(now) {
            true => self.end(now),
            false => self.lengthen(now),
        }
    }
    /// The view is left, and its time-out was too short.
    pub fn lengthen(&mut self, now: Instant) {
        if !canary::on(Canary::PatienceNeverGrows) {
            self.span = self.longest.min(2 * self.span);
        }
        self.end(now);
    }
    /// The view is left, and its time-out was long enough.
    pub fn end(&mut self, now: Instant) {
        (self.is_fruitful, self.left) = (false, Some(now));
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
    fn a_view_has_as_much_longer_as_the_change_to_it_took_but_at_most_twice_as_long() {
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
    fn views_that_execute_something_and_are_left_at_once_lengthen_it_too() {
        let mut timeout = timeout();
        for view in 1..=6 {
            timeout.succeed(at(view * 1000));
            timeout.fail(at(view * 1000));
            timeout.begin(at(view * 1000));
        }
        assert_eq!(timeout.span(), 16 * USUAL);
    }

    #[test]
    fn a_view_that_has_worked_for_long_lengthens_nothing() {
        let mut timeout = timeout();
        timeout.succeed(at(3_200));
        timeout.fail(at(3_200));
        assert_eq!(timeout.span(), USUAL);
        timeout.fail(at(3_600));
        assert_eq!(timeout.span(), 2 * USUAL, "and this one brought nothing");
    }

    #[test]
    fn an_idle_view_takes_back_what_no_value_has_proven() {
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
    fn it_comes_back_by_halves_while_a_view_works() {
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

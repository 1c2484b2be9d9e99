//! What a primary that is merely slow is held against: how fast it and those before it were (Clement and others, "Making Byzantine Fault
//! Tolerant Systems Tolerate Byzantine Faults", NSDI 2009, 4.3). A liar that delays everything to just below the time-out is never late,
//! and would cost the group nearly all of its throughput.
//!
//! Judged is only time in which somebody waits, so a quiet group blames nobody; and far from the time-out a primary is slow only if both
//! figures say so: fewer values a second than nine tenths of the best view's, and longer waits than twice the best view's. More load alone
//! raises the second, less load alone lowers the first. As the judgement is this replica's own, it leads to a complaint, not to leaving the
//! view alone.
//!
//! A replica complains when:
//!
//! - Throughput is below 90% of the best recent view's, and latency is above both twice that view's and an eighth of the timeout (after
//!   Aardvark).
//! - Requests wait more than half the timeout, or more than a quarter while there are fewer than `f` earlier views to compare with.
//! - It is stuck on a decision that only one replica can report, so a new view must agree on it again.
//! - `f + 1` replicas report slots as executed, but nobody sends it those slots or a state (a primary also complains about this).
//!
//! Speed is measured in one-second periods, counting only time during which a request is waiting. A complaint takes two consecutive slow
//! periods. Each view has a grace period of 2 s or five timeouts, whichever is longer.
//!
//! A native client normally sends only to the primary, so backups cannot time its requests. About five times a second, at moments that the
//! primary cannot predict, it therefore sends a batch to all replicas as a sample.

use super::Pbft;
use super::peers::{CALM, PeerStatus};
use super::timestamps::Lag;
use crate::{Outbox, Target};
use quorate_core::base::{Instant, NodeId};
use quorate_core::crypto::sign::OPERATOR;
use quorate_core::wire::pbft::Message;
use std::collections::VecDeque;
use std::time::Duration;

/// A view is not judged before, nor before so many times the patience: it begins with what earlier ones left behind.
const GRACE: Duration = Duration::from_secs(2);
const GRACE_FACTOR: u32 = 5;
/// How long is looked at together.
const PERIOD: Duration = Duration::from_secs(1);
/// So many periods in a row are slow before somebody complains: a pause of the machine is not a slow primary.
const SLOW_PERIODS: u32 = 2;
/// Fewer waits say nothing.
const WAITS_MIN: u64 = 2;
/// What `f + 1` have executed comes from one of them in less than so many times the patience with a view.
const STUCK_FACTOR: u32 = 4;

/// What happened while somebody waited.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Work {
    executed: u64,
    busy: Duration,
    waits: u64,
    waited: Duration,
}

impl Work {
    fn add(&mut self, other: Work) {
        self.executed += other.executed;
        self.busy += other.busy;
        self.waits += other.waits;
        self.waited += other.waited;
    }
    /// Values a second, and the mean wait.
    fn figures(self) -> Option<(u64, Duration)> {
        let nanos = self.busy.as_nanos().max(1);
        let rate = u128::from(self.executed) * 1_000_000_000 / nanos;
        let mean = self.waited.as_nanos() / u128::from(self.waits.max(1));
        (WAITS_MIN <= self.waits).then(|| (rate as u64, Duration::from_nanos(mean as u64)))
    }
}

/// The watch over the primary's speed.
#[derive(Clone, Debug)]
pub(super) struct Pace {
    /// When the view began, and the period.
    view_at: Instant,
    period_at: Instant,
    /// Since when somebody waits.
    waits_since: Option<Instant>,
    view: Work,
    period: Work,
    /// The averages of earlier views, the newest last.
    before: VecDeque<(u64, Duration)>,
    /// So many periods in a row were slow, the last of them for this reason.
    slow: u32,
    blame: Blame,
    /// So many views in a row were left for their slow primaries.
    blamed: usize,
    /// How the time of this view keeps up.
    pub lag: Lag,
    /// See [`ProtocolExt::excuse_silence`](crate::ProtocolExt::excuse_silence).
    pub excused_until: Instant,
}

/// The suspected cause of slow ordering.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Blame {
    /// Another primary was faster, or the next may be.
    Primary,
    /// They come close to the time-out whoever leads, so it is too short.
    Timeout,
}

impl Pace {
    /// Nothing is known yet.
    pub fn new(now: Instant) -> Pace {
        let (view, period) = (Work::default(), Work::default());
        Pace {
            excused_until: Instant::ZERO,
            view_at: now,
            period_at: now,
            waits_since: None,
            view,
            period,
            before: VecDeque::new(),
            slow: 0,
            blame: Blame::Primary,
            blamed: 0,
            lag: Lag::default(),
        }
    }
    /// Another view has begun, in a group of so many: each of its primaries is remembered once.
    pub fn begin(&mut self, now: Instant, members: usize) {
        self.view.add(std::mem::take(&mut self.period));
        self.before.extend(std::mem::take(&mut self.view).figures());
        while members < self.before.len() {
            self.before.pop_front();
        }
        (self.view_at, self.period_at, self.slow, self.lag) = (now, now, 0, Lag::default());
        self.waits_since = self.waits_since.map(|_| now);
    }
    /// Whether somebody waits now.
    pub fn waits(&mut self, now: Instant, does: bool) {
        if let Some(since) = self.waits_since {
            self.period.busy += now.since(since);
        }
        self.waits_since = does.then_some(now);
    }
    /// A value was executed, for which so many had waited so long together.
    pub fn executed(&mut self, waits: u64, waited: Duration) {
        self.period.executed += u64::from(self.waits_since.is_some());
        self.period.waits += waits;
        self.period.waited += waited;
    }
    /// Ends a period, if one is over, and judges it, in a group that endures `f` liars.
    pub fn evaluate(&mut self, now: Instant, timeout: Duration, f: usize) {
        if now.since(self.period_at) < PERIOD {
            return;
        }
        self.waits(now, self.waits_since.is_some());
        self.period_at = now;
        let period = std::mem::take(&mut self.period);
        if now.since(self.view_at) < GRACE.max(GRACE_FACTOR * timeout) {
            return;
        }
        match period.figures().and_then(|now| self.blame(now, timeout, f)) {
            Some(blame) => (self.slow, self.blame) = (self.slow + 1, blame),
            None => self.slow = 0,
        }
        self.view.add(period);
    }
    /// What is to blame, if these figures are bad.
    fn blame(&self, (rate, wait): (u64, Duration), timeout: Duration, f: usize) -> Option<Blame> {
        let known = || self.before.iter().copied().chain(self.view.figures());
        let fastest = known().map(|(rate, _)| rate).max().unwrap_or(0);
        let shortest = known().map(|(_, wait)| wait).min().unwrap_or(Duration::MAX);
        let is_slower = 10 * rate < 9 * fastest && shortest.saturating_mul(2) < wait;
        // What is far from the time-out is not worth a change of views; what always is close to it has nothing to be held against.
        // Of `f + 1` primaries one is correct: until so many have led, there may be nobody to compare with.
        let (longest, blame) = match self.before.len() < f {
            true => (timeout / 4, Blame::Primary),
            false => (timeout / 2, Blame::Timeout),
        };
        let is_slower = is_slower && timeout / 8 < wait;
        is_slower.then_some(Blame::Primary).or((longest < wait).then_some(blame))
    }
    /// Whether the primary has been slow for long enough.
    pub fn complains(&self) -> bool {
        SLOW_PERIODS <= self.slow
    }
    /// The view is left, in a group that endures `f` liars. What is to blame, if it was slow for long enough. Of `f + 1` primaries in a row one
    /// was correct: then it was none of them. Where none lies one may be slow all the same.
    pub fn leave_view(&mut self, f: usize) -> Option<Blame> {
        let blame = self.complains().then_some(self.blame);
        self.slow = 0;
        self.blamed = if blame == Some(Blame::Primary) { self.blamed + 1 } else { 0 };
        if f.max(1) < self.blamed { Some(Blame::Timeout) } else { blame }
    }
}

impl Pbft {
    /// Whether this replica finds its primary slow, or unfair to someone, or cannot follow in this view. It goes on with it until others
    /// find so too.
    pub(super) fn complains(&self) -> bool {
        if self.has_primary_flooded() {
            return true;
        }
        if !self.active || self.is_primary() {
            // A primary has nothing to hold against itself, but it may be one of those that cannot follow.
            return self.active && (self.falls_behind || self.is_late);
        }
        let is_distrusted = self.evidence.distrusts(self.primary());
        is_distrusted
            || self.signing.complains()
            || self.pace.complains()
            || self.pace.lag.complains()
            || self.unfair_at.is_some()
            || self.falls_behind
            || self.is_late
    }
    /// A primary that works hears of what it is told within so long, and assigns it, unless much else is on the way to it.
    pub(super) fn hears_within(&self) -> Duration {
        (2 * self.peers.slots_take()).max(self.changing.timeout.span() / 8)
    }

    /// For how long a claim that has ended a view ends no other.
    fn disbelief(&self) -> Duration {
        2 * self.options.request_timeout_max
    }

    /// Holds the primary against what it and others were able to do, and this replica against the rest of the group.
    pub(super) fn check_performance(&mut self, now: Instant) {
        self.floods.forgive(now);
        if !self.stands() {
            self.changing.timeout.rest(now);
        }
        let timeout = self.changing.timeout.span();
        self.pace.evaluate(now, timeout, self.quorum.f());
        self.forget_unfairness(now);
        // A decision that one correct replica alone can tell of is believed only when a view has agreed on it anew. That takes its time:
        // a view that is left before would be followed by one that is left as well.
        let still = now.since(self.peers.executed_at.max(self.changing.entered));
        let is_alone = !self.is_behind();
        let is_ahead = self.peers.is_ahead(now, self.disbelief(), self.executed);
        // Where `f + 1` are ahead they tell of it, or give a state, unless all but one of them lie.
        let is_kept_waiting = STUCK_FACTOR * timeout <= still && !self.transfer.is_coming();
        self.falls_behind = (timeout <= still && is_alone && is_ahead) || (is_kept_waiting && !is_alone);
    }

    /// How long a request waits here before others hear of it: early enough for a primary that has not, else it would be left for that.
    pub(super) fn shown_after(&self) -> Duration {
        self.changing.timeout.span() / 4
    }
    /// When the requests that wait are looked after.
    pub(super) fn show_at(&self) -> Option<Instant> {
        let oldest = self.requests.oldest().filter(|_| self.is_member() && !self.is_primary())?;
        Some(oldest.max(self.requests.shown_at).after(self.shown_after() / 2))
    }
    /// Looks after those that wait: others hear of what has waited for long here, so that a primary that serves all but one node is not
    /// only that node's trouble.
    pub(super) fn show_requests(&mut self, now: Instant, out: &mut Outbox) {
        // Also while this replica has left the view alone: the others have a reason to follow only if they hear who waits.
        if self.is_primary() {
            return;
        }
        self.requests.shown_at = now;
        let (me, after, hears_within) = (self.me, self.shown_after(), self.hears_within());
        // Nobody but who has heard of an operator's batch speaks for it.
        for origin in [me, OPERATOR] {
            for batch in self.requests.share(origin, now, after, hears_within) {
                out.send(Target::Others, Message::Request { batch });
            }
        }
        // Only the next read would repeat a lost marker, and until then this replica would complain and keep the group awake.
        if self.quiescence.is_allowed() {
            for batch in self.requests.share_markers(me, now, after) {
                out.send(Target::Others, Message::Request { batch });
            }
        }
        if self.active {
            for batch in self.requests.relay(me, now, after, hears_within) {
                out.send(Target::One(self.primary()), Message::Request { batch });
            }
            self.check_fairness(now, out);
        } else if let Some(leader) = self.leader().filter(|_| self.quiescence.is_allowed()) {
            // Only this replica may hold a batch whose origin has crashed, and it would keep the group awake for ever.
            for batch in self.requests.relay(me, now, after, hears_within) {
                out.send(Target::One(leader), Message::Request { batch });
            }
        }
    }

    /// Complains of a primary that passes somebody over, if it is found so twice in a row.
    fn check_fairness(&mut self, now: Instant, out: &mut Outbox) {
        let seems = self.requests.is_passed_over(self.hears_within(), self.guaranteed_bytes());
        if !(std::mem::replace(&mut self.seems_unfair, seems) && seems) {
            return;
        }
        let is_news = self.unfair_at.replace(now).is_none();
        self.check_performance(now);
        self.consider_complaints(now, out);
        if is_news && self.active {
            self.say_status(now, out);
        }
    }
    /// Others who are told of the same find so a little later; what was long ago must not end a view together with somebody else's complaint.
    fn forget_unfairness(&mut self, now: Instant) {
        let timeout = self.changing.timeout.span();
        self.unfair_at = self.unfair_at.filter(|at| now.since(*at) <= timeout);
    }

    /// Whether whoever said this may be expected to be there still.
    pub(super) fn is_fresh(&self, now: Instant, status: &PeerStatus) -> bool {
        now.since(status.heard) <= 2 * CALM * self.options.status_every
    }

    /// When `on_primary_timeout` is due.
    pub(super) fn primary_timeout_at(&self) -> Option<Instant> {
        let suspicion = self.suspicion_at().map(|at| at.max(self.pace.excused_until));
        match self.is_late {
            false => suspicion,
            true => suspicion.filter(|_| self.is_primary()).map(|at| at.after(self.changing.timeout.span())),
        }
    }

    /// Whoever has waited here for too long is a reason to complain; `f + 1` that have one are a reason to leave. A backup that left alone,
    /// for a pause of its own, would be slow until the others change their view, and the group would endure one fault less. A primary's
    /// leaving takes all along: it goes when its assignments have come to no end for as long again, for then nobody takes them, and nobody
    /// else need know that they are waited for.
    pub(super) fn on_primary_timeout(&mut self, now: Instant, out: &mut Outbox) {
        if self.is_late {
            return self.leave(now, self.view.next(), out);
        }
        self.is_late = true;
        self.consider_complaints(now, out);
        if self.is_late {
            self.say_status(now, out);
        }
    }

    /// Nobody waits here for too long any more, or is passed over: an old complaint must not end the view together with somebody else's new
    /// one.
    pub(super) fn relent(&mut self, now: Instant, out: &mut Outbox) {
        let is_timely = self.is_late && self.suspicion_at().is_none_or(|at| now < at);
        let was_unfair = self.unfair_at.is_some();
        self.forget_unfairness(now);
        self.is_late &= !is_timely;
        if is_timely || (was_unfair && self.unfair_at.is_none()) {
            self.say_status(now, out);
        }
    }

    /// `f + 1` that complain of the view or have left it, and so a correct one, are enough to leave it together.
    pub(super) fn consider_complaints(&mut self, now: Instant, out: &mut Outbox) {
        // Nobody runs ahead of a view to which no quorum has come.
        if !self.active && self.changing.deadline.is_none() {
            return;
        }
        self.forget_unfairness(now);
        let has_complaint = |(node, status): &(NodeId, PeerStatus)| {
            let is_of_now = status.view.epoch() == self.epochs.number;
            let is_unhappy =
                (self.view < status.view && is_of_now) || (status.view == self.view && status.complains);
            *node != self.me && is_unhappy && self.is_fresh(now, status)
        };
        let others = self.peers.statuses().filter(has_complaint).count();
        if self.complains() && self.quorum.weak() <= others + 1 {
            if self.falls_behind {
                self.peers.disbelieve(now, self.disbelief(), self.executed);
            }
            self.leave(now, self.view.next(), out);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TIMEOUT: Duration = Duration::from_millis(400);
    const SECOND: u64 = 1_000_000_000;

    /// So many seconds in which a few always wait, `wait` each.
    fn load(pace: &mut Pace, from: u64, seconds: u64, rate: u64, wait: Duration) {
        for second in from..from + seconds {
            pace.waits(Instant(second * SECOND), true);
            (0..rate).for_each(|_| pace.executed(1, wait));
            pace.evaluate(Instant((second + 1) * SECOND), TIMEOUT, 1);
        }
    }

    #[test]
    fn a_primary_that_becomes_slow_is_noticed_and_one_under_other_load_is_not() {
        let ms = Duration::from_millis;
        let mut pace = Pace::new(Instant(0));
        load(&mut pace, 0, 6, 1_000, ms(5));
        assert!(!pace.complains());
        load(&mut pace, 6, 3, 5, ms(5));
        assert!(!pace.complains(), "fewer ask");
        load(&mut pace, 9, 3, 2_000, ms(80));
        assert!(!pace.complains(), "more ask");
        load(&mut pace, 12, 1, 5, ms(180));
        assert!(!pace.complains(), "once is a pause");
        load(&mut pace, 13, 1, 5, ms(180));
        assert_eq!((pace.complains(), pace.blame), (true, Blame::Primary));
        pace.begin(Instant(14 * SECOND), 4);
        assert!(!pace.complains(), "each view has its own chance");
        load(&mut pace, 14, 6, 5, ms(180));
        assert!(pace.complains(), "held against the view before");
    }

    #[test]
    fn with_nothing_to_hold_against_it_a_quarter_of_the_time_out_is_too_slow_and_half_of_it_later() {
        let mut pace = Pace::new(Instant(0));
        load(&mut pace, 0, 8, 3, TIMEOUT / 5);
        assert!(!pace.complains());
        load(&mut pace, 8, 2, 3, TIMEOUT / 3);
        assert_eq!((pace.complains(), pace.blame), (true, Blame::Primary), "the next may be faster");
        // The next is no faster: that is how long it takes.
        pace.begin(Instant(10 * SECOND), 4);
        load(&mut pace, 10, 8, 3, TIMEOUT / 3);
        assert!(!pace.complains());
        load(&mut pace, 18, 2, 3, TIMEOUT * 3 / 4);
        assert_eq!((pace.complains(), pace.blame), (true, Blame::Timeout), "nobody was faster");
    }

    /// From that second on a view is fast for three, then slow for two.
    fn become_slow(pace: &mut Pace, from: u64) {
        pace.begin(Instant(from * SECOND), 16);
        load(pace, from, 3, 1_000, Duration::from_millis(5));
        load(pace, from + 3, 2, 5, TIMEOUT / 3);
        assert!(pace.complains());
    }
    /// The time-out after a replica has left a slow view so early that any other reason would lengthen it, and then the next one.
    fn timeouts(is_late: bool) -> [Duration; 2] {
        let mut replica = crate::pbft::checked::tests::replica();
        become_slow(&mut replica.pace, 0);
        replica.is_late = is_late;
        [1, 2].map(|second| {
            replica.leave(Instant(second * SECOND), replica.view.next(), &mut Outbox::default());
            replica.changing.timeout.span()
        })
    }

    /// Five liars in a row had 3, 3, 3, 6 and 14 seconds.
    #[test]
    fn a_slow_primary_wins_no_time_for_the_next_one_but_one_that_never_leads_does() {
        assert_eq!(timeouts(false), [TIMEOUT, 2 * TIMEOUT]);
        assert_eq!(timeouts(true), [2 * TIMEOUT, 4 * TIMEOUT], "somebody had waited for too long");
    }

    /// Else views would chase each other on a machine that has become slow.
    #[test]
    fn of_f_and_one_slow_primaries_in_a_row_one_was_correct() {
        let mut pace = Pace::new(Instant(0));
        let mut blames = (0..7).map(|view| {
            become_slow(&mut pace, 5 * view);
            pace.leave_view(5)
        });
        assert!(blames.by_ref().take(5).all(|blame| blame == Some(Blame::Primary)));
        assert!(blames.all(|blame| blame == Some(Blame::Timeout)));
        assert_eq!(pace.leave_view(5), None, "this view did not even begin");
        become_slow(&mut pace, 35);
        assert_eq!(pace.leave_view(5), Some(Blame::Primary), "it is no longer in a row");
    }

    /// One request in a hundred is watched: how much is done meanwhile says how fast the primary is, not how often it is watched.
    #[test]
    fn what_is_done_while_nobody_waits_does_not_count() {
        let mut pace = Pace::new(Instant(0));
        pace.executed(0, Duration::ZERO);
        pace.waits(Instant(0), true);
        pace.executed(1, Duration::from_millis(1));
        assert_eq!(pace.period.executed, 1);
    }

    #[test]
    fn who_waits_for_nothing_blames_nobody() {
        let mut pace = Pace::new(Instant(0));
        load(&mut pace, 0, 6, 1_000, Duration::from_millis(5));
        for second in 7..20 {
            pace.waits(Instant(second * SECOND), false);
            pace.evaluate(Instant(second * SECOND), TIMEOUT, 1);
        }
        assert!(!pace.complains());
    }
}

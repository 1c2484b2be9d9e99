//! Detects a slow PBFT primary by comparing it with its own past and with earlier primaries (Clement and
//! others, "Making Byzantine Fault Tolerant Systems Tolerate Byzantine Faults", NSDI 2009, 4.3). A Byzantine
//! primary that delays everything to just below the timeout is never late, but would cost the group nearly
//! all of its throughput.
//!
//! Only time in which a request is waiting counts, so an idle group blames nobody. Well below the timeout, a
//! primary is slow only if both its throughput and its latency are bad. More load alone raises the latency,
//! and less load alone lowers the throughput. The verdict is local, so a replica does not leave the view by
//! itself. It *complains* in its status, and `f + 1` complaints start a view change.
//!
//! A replica complains when:
//!
//! - Throughput is below 90% of the best recent view's, and latency is above both twice that view's and an
//!   eighth of the timeout (after Aardvark).
//! - Requests wait more than half the timeout, or more than a quarter while there are fewer than `f` earlier
//!   views to compare with.
//! - It is stuck on a decision that only one replica can report, so a new view must agree on it again.
//! - `f + 1` replicas report slots as executed, but nobody sends it those slots or a state (a primary also
//!   complains about this).
//!
//! Speed is measured in one-second periods, counting only time during which a request is waiting. A complaint
//! takes two consecutive slow periods. Each view has a grace period of 2 s or five timeouts, whichever is
//! longer.
//!
//! A native client normally sends only to the primary, so backups cannot time its requests. About five times
//! a second, at moments that the primary cannot predict, it therefore sends a batch to all replicas as a
//! sample.

use super::Pbft;
use super::peers::{PeerStatus, ROUTINE_FACTOR};
use super::timestamps::Lag;
use crate::{Outbox, Target};
use quorate_core::base::{Instant, NodeId};
use quorate_core::crypto::sign::OPERATOR;
use quorate_core::wire::pbft::Message;
use std::collections::VecDeque;
use std::time::Duration;

/// A view is not evaluated during its first `GRACE`, nor during its first `GRACE_FACTOR` timeouts, because it
/// starts with the backlog of earlier views.
const GRACE: Duration = Duration::from_secs(2);
const GRACE_FACTOR: u32 = 5;
/// The length of one measurement period.
const PERIOD: Duration = Duration::from_secs(1);
/// How many consecutive periods must be slow before a replica complains. One slow period may be a pause of
/// the machine.
const SLOW_PERIODS: u32 = 2;
/// The minimum number of timed requests for a meaningful measurement.
const WAITS_MIN: u64 = 2;
/// A slot that `f + 1` peers have executed should arrive from one of them within this many view-change
/// timeouts.
const STUCK_FACTOR: u32 = 4;

/// The work done while requests were waiting.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Work {
    /// The number of values that were executed while a request was waiting.
    executed: u64,
    /// The total time during which a request was waiting.
    busy: Duration,
    /// The number of timed requests that were executed.
    waits: u64,
    /// The sum of those requests' waiting times.
    waited: Duration,
}

impl Work {
    fn add(&mut self, other: Work) {
        self.executed += other.executed;
        self.busy += other.busy;
        self.waits += other.waits;
        self.waited += other.waited;
    }
    /// Returns the values per second and the mean wait, if enough requests were timed.
    fn figures(self) -> Option<(u64, Duration)> {
        let nanos = self.busy.as_nanos().max(1);
        let rate = u128::from(self.executed) * 1_000_000_000 / nanos;
        let mean = self.waited.as_nanos() / u128::from(self.waits.max(1));
        (WAITS_MIN <= self.waits).then(|| (rate as u64, Duration::from_nanos(mean as u64)))
    }
}

/// Measures the primary's speed.
#[derive(Clone, Debug)]
pub(super) struct Pace {
    /// When the current view and the current period began.
    view_at: Instant,
    period_at: Instant,
    /// Since when a request has been waiting.
    waits_since: Option<Instant>,
    /// The work in the finished periods of this view, except those within the grace period.
    view: Work,
    /// The work in the current period.
    period: Work,
    /// The throughput and mean wait of earlier views, oldest first.
    before: VecDeque<(u64, Duration)>,
    /// How many consecutive periods were slow, and the suspected cause of the last.
    slow: u32,
    blame: Blame,
    /// How many consecutive views were left because of a slow primary.
    blamed: usize,
    /// Whether this view's timestamps lag behind the local clock.
    pub lag: Lag,
    /// A silent primary is not suspected before this time, because this replica's thread was busy, and its
    /// peers may be busy with the same entry
    /// ([`ProtocolExt::excuse_silence`](crate::ProtocolExt::excuse_silence)).
    pub excused_until: Instant,
}

/// The suspected cause of slow ordering.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Blame {
    /// Another primary was faster, or the next may be.
    Primary,
    /// Waits come close to the timeout under every primary, so the timeout is too short.
    Timeout,
}

impl Pace {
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
    /// Starts measuring a new view. Remembers the last `members` views, which is one per primary.
    pub fn begin(&mut self, now: Instant, members: usize) {
        self.view.add(std::mem::take(&mut self.period));
        self.before.extend(std::mem::take(&mut self.view).figures());
        while members < self.before.len() {
            self.before.pop_front();
        }
        (self.view_at, self.period_at, self.slow, self.lag) = (now, now, 0, Lag::default());
        self.waits_since = self.waits_since.map(|_| now);
    }
    /// Records whether a request is waiting now.
    pub fn waits(&mut self, now: Instant, does: bool) {
        if let Some(since) = self.waits_since {
            self.period.busy += now.since(since);
        }
        self.waits_since = does.then_some(now);
    }
    /// Records an executed value that ended `waits` timed waits, with a total length of `waited`.
    pub fn executed(&mut self, waits: u64, waited: Duration) {
        self.period.executed += u64::from(self.waits_since.is_some());
        self.period.waits += waits;
        self.period.waited += waited;
    }
    /// Evaluates the current period if it is over. The group tolerates `f` Byzantine replicas.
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
    /// Returns the suspected cause if this throughput and mean wait are bad.
    fn blame(&self, (rate, wait): (u64, Duration), timeout: Duration, f: usize) -> Option<Blame> {
        let known = || self.before.iter().copied().chain(self.view.figures());
        let fastest = known().map(|(rate, _)| rate).max().unwrap_or(0);
        let shortest = known().map(|(_, wait)| wait).min().unwrap_or(Duration::MAX);
        let is_slower = 10 * rate < 9 * fastest && shortest.saturating_mul(2) < wait;
        // Waits far below the timeout do not justify a view change. Waits that are always close to it count
        // even without a faster view to compare with. Only among `f + 1` primaries is one surely correct, so
        // until that many have led, there may be no valid comparison.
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
    /// Ends the view, and returns the suspected cause if it was slow for long enough. Among `f + 1`
    /// consecutive primaries one was correct, so if all were slow, the timeout is to blame. With `f = 0`, one
    /// slow primary is still blamed first.
    pub fn leave_view(&mut self, f: usize) -> Option<Blame> {
        let blame = self.complains().then_some(self.blame);
        self.slow = 0;
        self.blamed = if blame == Some(Blame::Primary) { self.blamed + 1 } else { 0 };
        if f.max(1) < self.blamed { Some(Blame::Timeout) } else { blame }
    }
}

impl Pbft {
    /// Whether this replica finds its primary slow, unfair or faulty, or cannot keep up in this view. It
    /// stays in the view until others complain too.
    pub(super) fn complains(&self) -> bool {
        if self.has_primary_flooded() {
            return true;
        }
        if !self.active || self.is_primary() {
            // A primary does not complain about itself, but it may be among the replicas that cannot keep up.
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
    /// The time within which a correct primary receives a relayed batch and assigns it a slot, unless much
    /// other data is on its way to the primary.
    pub(super) fn hears_within(&self) -> Duration {
        (2 * self.peers.slots_take()).max(self.changing.timeout.span() / 8)
    }

    /// How long a peer's claim to be ahead is disregarded after that claim has made this replica leave a
    /// view.
    fn disregard_span(&self) -> Duration {
        2 * self.options.request_timeout_max
    }

    /// Evaluates the primary's speed, and whether this replica is stuck behind the rest of the group.
    pub(super) fn check_performance(&mut self, now: Instant) {
        self.floods.forgive(now);
        if !self.awaits_progress() {
            self.changing.timeout.rest(now);
        }
        let timeout = self.changing.timeout.span();
        self.pace.evaluate(now, timeout, self.quorum.f());
        self.forget_unfairness(now);
        // If only one correct replica can report a decision, the others trust it only after a new view has
        // agreed on it again. That takes time, so a replica waits a full timeout in each view before it
        // complains. Otherwise every view would be left too early.
        let still = now.since(self.peers.executed_at.max(self.changing.entered));
        let is_alone = !self.is_behind();
        let is_ahead = self.peers.is_ahead(now, self.disregard_span(), self.executed);
        // If `f + 1` peers are ahead, they send the decisions or a snapshot, unless all but one of them are
        // Byzantine.
        let is_kept_waiting = STUCK_FACTOR * timeout <= still && !self.transfer.is_coming();
        self.falls_behind = (timeout <= still && is_alone && is_ahead) || (is_kept_waiting && !is_alone);
    }

    /// How long a request waits here before it is sent to other replicas. This must be early enough for a
    /// primary that has missed it, or the primary would be replaced for that.
    pub(super) fn share_after(&self) -> Duration {
        self.changing.timeout.span() / 4
    }
    /// When `share_overdue_requests` is next due.
    pub(super) fn share_at(&self) -> Option<Instant> {
        let oldest = self.requests.oldest().filter(|_| self.is_member() && !self.is_primary())?;
        Some(oldest.max(self.requests.shared_at).after(self.share_after() / 2))
    }
    /// Shares this node's overdue requests with all replicas, and relays others' overdue requests to the
    /// primary. So all backups notice a primary that serves all but one node.
    pub(super) fn share_overdue_requests(&mut self, now: Instant, out: &mut Outbox) {
        // This also runs if only this replica has left the view. The others have a reason to follow only if
        // they learn of the waiting requests.
        if self.is_primary() {
            return;
        }
        self.requests.shared_at = now;
        let (me, after, hears_within) = (self.me, self.share_after(), self.hears_within());
        // An operator's batch has no origin node to resend it, so each replica that holds it shares it.
        for origin in [me, OPERATOR] {
            for batch in self.requests.share(origin, now, after, hears_within) {
                out.send(Target::Others, Message::Request { batch });
            }
        }
        // A read marker is the empty batch that orders reads. Only the next read would repeat a lost one, and
        // until then this replica would complain and keep the group awake.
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

    /// Complains about a primary that is found to skip an origin (a node or client that submits batches) in
    /// two consecutive checks.
    fn check_fairness(&mut self, now: Instant, out: &mut Outbox) {
        let seems = self.requests.is_passed_over(self.hears_within(), self.guaranteed_bytes());
        if !(std::mem::replace(&mut self.seems_unfair, seems) && seems) {
            return;
        }
        let is_news = self.unfair_at.replace(now).is_none();
        self.check_performance(now);
        self.consider_complaints(now, out);
        if is_news && self.active {
            self.send_status(now, out);
        }
    }
    /// Lets a complaint about unfairness expire after one timeout. That is long enough for other backups to
    /// notice the same, but an old complaint must not add up with an unrelated new one to end the view.
    fn forget_unfairness(&mut self, now: Instant) {
        let timeout = self.changing.timeout.span();
        self.unfair_at = self.unfair_at.filter(|at| now.since(*at) <= timeout);
    }

    /// Whether the status is recent enough to assume that its sender is still alive.
    pub(super) fn is_fresh(&self, now: Instant, status: &PeerStatus) -> bool {
        now.since(status.heard) <= 2 * ROUTINE_FACTOR * self.options.status_every
    }

    /// When `on_primary_timeout` is due.
    pub(super) fn primary_timeout_at(&self) -> Option<Instant> {
        let suspicion = self.suspicion_at().map(|at| at.max(self.pace.excused_until));
        match self.is_late {
            false => suspicion,
            true => suspicion.filter(|_| self.is_primary()).map(|at| at.after(self.changing.timeout.span())),
        }
    }

    /// Handles a request that has waited too long. The first expiry only makes this replica complain, and it
    /// leaves once `f + 1` replicas do. A backup that left alone, after a local pause, would lag until the
    /// others change view, and the group would tolerate one fault fewer.
    ///
    /// When the primary leaves, all backups follow. It leaves after a second timeout, because the backups are
    /// then evidently not accepting its assignments, and they may not know that requests are waiting.
    pub(super) fn on_primary_timeout(&mut self, now: Instant, out: &mut Outbox) {
        if self.is_late {
            return self.leave(now, self.view.next(), out);
        }
        self.is_late = true;
        self.consider_complaints(now, out);
        if self.is_late {
            self.send_status(now, out);
        }
    }

    /// Withdraws a complaint once no request is overdue or skipped any more. An old complaint must not add up
    /// with another replica's new one to end the view.
    pub(super) fn withdraw_complaint(&mut self, now: Instant, out: &mut Outbox) {
        let is_timely = self.is_late && self.suspicion_at().is_none_or(|at| now < at);
        let was_unfair = self.unfair_at.is_some();
        self.forget_unfairness(now);
        self.is_late &= !is_timely;
        if is_timely || (was_unfair && self.unfair_at.is_none()) {
            self.send_status(now, out);
        }
    }

    /// Leaves the view if this replica complains, and `f + 1` replicas in all have complained or left. One of
    /// them is then correct.
    pub(super) fn consider_complaints(&mut self, now: Instant, out: &mut Outbox) {
        // Do not run ahead of a view that no quorum has joined yet.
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
                self.peers.disbelieve(now, self.disregard_span(), self.executed);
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

    /// Simulates `seconds` of load in which a few requests are always waiting, each for `wait`.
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
    fn the_wait_limit_is_a_quarter_of_the_timeout_without_earlier_views_and_half_with_them() {
        let mut pace = Pace::new(Instant(0));
        load(&mut pace, 0, 8, 3, TIMEOUT / 5);
        assert!(!pace.complains());
        load(&mut pace, 8, 2, 3, TIMEOUT / 3);
        assert_eq!((pace.complains(), pace.blame), (true, Blame::Primary), "the next may be faster");
        // The next primary is no faster, so this latency is normal.
        pace.begin(Instant(10 * SECOND), 4);
        load(&mut pace, 10, 8, 3, TIMEOUT / 3);
        assert!(!pace.complains());
        load(&mut pace, 18, 2, 3, TIMEOUT * 3 / 4);
        assert_eq!((pace.complains(), pace.blame), (true, Blame::Timeout), "nobody was faster");
    }

    /// Simulates a view that starts at second `from`, is fast for three seconds, and then slow for two.
    fn become_slow(pace: &mut Pace, from: u64) {
        pace.begin(Instant(from * SECOND), 16);
        load(pace, from, 3, 1_000, Duration::from_millis(5));
        load(pace, from + 3, 2, 5, TIMEOUT / 3);
        assert!(pace.complains());
    }
    /// Returns the timeout after leaving a slow view, and again after leaving the next. The first view is so
    /// young that any other reason for leaving would double the timeout.
    fn timeouts(is_late: bool) -> [Duration; 2] {
        let mut replica = crate::pbft::checked::tests::replica();
        become_slow(&mut replica.pace, 0);
        replica.is_late = is_late;
        [1, 2].map(|second| {
            replica.leave(Instant(second * SECOND), replica.view.next(), &mut Outbox::default());
            replica.changing.timeout.span()
        })
    }

    /// Without this rule, five Byzantine primaries in a row led for 3, 3, 3, 6 and 14 seconds.
    #[test]
    fn a_slow_primary_does_not_double_the_timeout_but_a_failed_view_does() {
        assert_eq!(timeouts(false), [TIMEOUT, 2 * TIMEOUT]);
        assert_eq!(timeouts(true), [2 * TIMEOUT, 4 * TIMEOUT], "somebody had waited for too long");
    }

    /// Otherwise views would change endlessly on a machine that has become slow.
    #[test]
    fn the_timeout_is_blamed_after_f_plus_one_slow_primaries_in_a_row() {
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

    /// Only one request in a hundred is timed. The rate must reflect the primary's speed during those waits,
    /// not how often requests are timed.
    #[test]
    fn executions_do_not_count_while_no_request_is_waiting() {
        let mut pace = Pace::new(Instant(0));
        pace.executed(0, Duration::ZERO);
        pace.waits(Instant(0), true);
        pace.executed(1, Duration::from_millis(1));
        assert_eq!(pace.period.executed, 1);
    }

    #[test]
    fn an_idle_replica_does_not_complain() {
        let mut pace = Pace::new(Instant(0));
        load(&mut pace, 0, 6, 1_000, Duration::from_millis(5));
        for second in 7..20 {
            pace.waits(Instant(second * SECOND), false);
            pace.evaluate(Instant(second * SECOND), TIMEOUT, 1);
        }
        assert!(!pace.complains());
    }
}

//! `Route`: sends the batches of this node's clients to the leader, and tracks whether each may have been appended.
//!
//! A batch is outstanding from its submission until this node sees it take effect or gives up on it. It is
//! resent after a change of leader, a loss on the link, or a timeout. Duplicates are harmless, and the order
//! is preserved: batches have sequence numbers within their *origin*, the front end that submits them, and
//! one takes effect only after all earlier ones that the origin still waits for (`wire::sequence`). A
//! congestion *window* limits the batches in flight.
//!
//! Failures must be accurate: a batch that was certainly never appended fails with a retryable error, and one
//! that may have been appended is *indeterminate*.
//!
//! While a crash-tolerant leader commits batches only after their time limit, a timeout causes no retry,
//! because the copies would prolong its backlog.

use super::window::Window;
use quorate_core::base::canary::{self, Canary};
use quorate_core::base::{Body, Instant, NodeId, Origin};
use quorate_core::wire::Batch;
use quorate_core::wire::forward::Refusal;
use quorate_core::wire::hop::Failure;
use quorate_core::wire::sequence::{Verdict, classify};
use std::collections::VecDeque;
use std::time::Duration;

/// The timeouts and size limits of a route.
#[derive(Clone, Copy, Debug)]
pub struct Options {
    /// How long a batch that was not appended waits for a leader.
    pub write_wait: Duration,
    /// How long a batch that may have been appended waits for its effect.
    pub answer_within: Duration,
    /// A batch is resent if the leader has not responded for this long.
    pub retry_after: Duration,
    /// How long to wait before retrying at a node that has refused.
    pub refused_pause: Duration,
    /// The most outstanding batches. No more are accepted.
    pub batches_max: usize,
    /// The most bytes of outstanding batches. No more are accepted.
    pub bytes_max: usize,
}

impl Default for Options {
    fn default() -> Options {
        Options {
            write_wait: Duration::from_secs(1),
            answer_within: Duration::from_secs(2),
            retry_after: Duration::from_secs(1),
            refused_pause: Duration::from_millis(20),
            batches_max: 256,
            bytes_max: 32 << 20,
        }
    }
}

/// The difference between the sequence numbers of a batch's attempts under [`Canary::ForwardRenumbered`], a
/// deliberate bug that tests must detect.
const RENUMBERED: u64 = 1 << 32;

struct Pending {
    sequence: u64,
    body: Body,
    /// The most that the batch can add to the store.
    growth: u64,
    submitted: Instant,
    /// When the batch's time limits began. Waiting for the window does not count while the group makes
    /// progress.
    since: Instant,
    /// When the batch was first sent to the current leader, and how many bytes were ahead of it.
    timed: Option<(Instant, usize)>,
    /// The destination and time of the current attempt; `None` while the batch waits to be sent.
    sent: Option<(NodeId, Instant)>,
    /// How many times the batch was sent to a leader.
    attempts: u32,
    /// Whether an earlier attempt has neither been refused nor taken effect, and so may be in some log.
    may_be_appended: bool,
    /// The origin's lowest pending sequence number at the time of the current attempt.
    min_pending: u64,
    /// Whether the current attempt was committed without effect, because an earlier batch was missing.
    skipped: bool,
}

impl Pending {
    fn certainly_not_appended(&self) -> bool {
        !self.may_be_appended && self.sent.is_none()
    }
    /// The sequence number of an attempt. Except under the canary it never changes, or duplicates could not
    /// be detected.
    fn number(&self) -> u64 {
        let again = u64::from(self.attempts.saturating_sub(1)) * RENUMBERED;
        if canary::on(Canary::ForwardRenumbered) { self.sequence + again } else { self.sequence }
    }
    /// Stops waiting for the outcome of the current attempt.
    fn abandon_attempt(&mut self) {
        self.may_be_appended |= self.sent.take().is_some();
    }
}

/// A batch on its way to the leader.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Dispatch {
    /// The leader, which may be this node.
    pub to: NodeId,
    /// The number of this attempt to send the batch.
    pub attempt: u32,
    pub batch: Batch,
}

/// The outstanding batches of one front end for one group.
pub(crate) struct Route {
    origin: Origin,
    options: Options,
    /// The newest batch that took effect. Invariant: below every outstanding sequence.
    applied: u64,
    /// The newest batch that was submitted.
    submitted: u64,
    /// Invariant: sequence numbers increase from front to back.
    outstanding: VecDeque<Pending>,
    bytes: usize,
    leader: Option<NodeId>,
    /// Nothing is sent before this time, because the leader has just refused a batch.
    pause_until: Instant,
    window: Option<Window>,
    /// Whether the last batches are waiting for the window.
    is_held: bool,
    /// Whether a late leader is assumed to be busy. A Byzantine leader could exploit that to keep retries
    /// from reaching the other replicas.
    trusts_leader: bool,
    /// A timeout causes no retry before this time. A leader that commits batches after their time limit has a
    /// backlog, which copies would prolong.
    busy_until: Instant,
}

impl Route {
    /// Creates an empty route. The first batch will have sequence number 1.
    pub fn new(origin: Origin, options: Options) -> Route {
        Route {
            origin,
            options,
            applied: 0,
            submitted: 0,
            outstanding: VecDeque::new(),
            bytes: 0,
            leader: None,
            pause_until: Instant::ZERO,
            window: None,
            is_held: false,
            trusts_leader: false,
            busy_until: Instant::ZERO,
        }
    }

    /// Holds back the batches that do not fit the window.
    pub(super) fn with_window(self, window: Window) -> Route {
        Route { window: Some(window), ..self }
    }

    pub(super) fn trusting_leader(self, trusts_leader: bool) -> Route {
        Route { trusts_leader, ..self }
    }

    /// Continues the route of an earlier core, with this route's time limits. Its outstanding batches are
    /// resent.
    pub(super) fn take_over(&mut self, earlier: Route) {
        *self = Route {
            options: self.options,
            window: self.window,
            trusts_leader: self.trusts_leader,
            ..earlier
        };
        self.follow(None);
    }

    pub fn origin(&self) -> Origin {
        self.origin
    }
    /// Whether another batch may be submitted.
    pub fn has_space(&self) -> bool {
        self.outstanding.len() < self.options.batches_max && self.bytes < self.options.bytes_max
    }
    /// Number of outstanding batches.
    pub fn len(&self) -> usize {
        self.outstanding.len()
    }
    /// Bytes of outstanding batches.
    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }
    /// When an outstanding batch was submitted.
    pub(super) fn submitted_at(&self, sequence: u64) -> Option<Instant> {
        let index = self.outstanding.binary_search_by_key(&sequence, |p| p.sequence).ok()?;
        Some(self.outstanding[index].submitted)
    }
    pub fn is_empty(&self) -> bool {
        self.outstanding.is_empty()
    }

    /// Queues a batch from the front end. Sequence numbers must increase.
    pub fn submit(&mut self, now: Instant, sequence: u64, body: Body, growth: u64) {
        assert!(self.outstanding.back().map_or(self.applied, |p| p.sequence) < sequence, "sequences rise");
        self.submitted = sequence;
        self.bytes += body.len();
        self.outstanding.push_back(Pending {
            sequence,
            body,
            growth,
            submitted: now,
            sent: None,
            attempts: 0,
            may_be_appended: false,
            since: now,
            timed: None,
            min_pending: 0,
            skipped: false,
        });
    }

    /// Sets the current leader. After a change, all outstanding batches are resent to the new leader, in
    /// order.
    pub fn follow(&mut self, leader: Option<NodeId>) {
        if self.leader == leader {
            return;
        }
        self.leader = leader;
        self.pause_until = Instant::ZERO;
        self.busy_until = Instant::ZERO;
        self.is_held = false;
        if let Some(window) = &mut self.window {
            window.reset();
        }
        for pending in &mut self.outstanding {
            pending.timed = None;
            pending.abandon_attempt();
        }
    }

    /// Restarts the time limits, because a long reply is arriving and the others are queued behind it.
    pub(super) fn extend(&mut self, now: Instant) {
        self.outstanding.iter_mut().for_each(|pending| pending.since = now);
        self.busy_until = now.after(self.options.retry_after);
    }

    /// Marks the batches sent to `peer` for resending, because they may have been lost.
    pub fn lost(&mut self, peer: NodeId) {
        let to_peer = |p: &&mut Pending| p.sent.is_some_and(|(to, _)| to == peer);
        self.outstanding.iter_mut().filter(to_peer).for_each(Pending::abandon_attempt);
    }

    /// Sends the waiting batches in order, if there is a leader.
    pub fn dispatch(&mut self, now: Instant, out: &mut Vec<Dispatch>) {
        self.is_held = false;
        let Some(to) = self.leader else { return };
        if now < self.pause_until {
            return;
        }
        let Some(min_pending) = self.outstanding.front().map(|p| p.sequence) else { return };
        let origin = self.origin;
        let Some(first) = self.outstanding.iter().position(|p| p.sent.is_none()) else { return };
        let mut ahead = self.bytes - self.outstanding.range(first..).map(|p| p.body.len()).sum::<usize>();
        for (index, pending) in self.outstanding.iter_mut().enumerate().skip(first) {
            // When a batch is resent, all later ones are resent too, because they had no effect without it.
            pending.abandon_attempt();
            self.is_held = self.window.is_some_and(|window| !window.admits(index, ahead));
            if self.is_held {
                continue;
            }
            pending.timed.get_or_insert((now, ahead));
            ahead += pending.body.len();
            pending.sent = Some((to, now));
            pending.attempts += 1;
            pending.min_pending = min_pending;
            pending.skipped = false;
            let sequence = pending.number();
            let growth = pending.growth;
            let body = pending.body.clone();
            let min_pending = if canary::on(Canary::ForwardRenumbered) { sequence } else { min_pending };
            let batch = Batch { origin, sequence, min_pending, growth, body, ..Batch::default() };
            out.push(Dispatch { to, attempt: pending.attempts, batch });
        }
    }

    /// Records that replicas other than the leader have seen this batch, so it may be ordered even if a
    /// leader refuses it.
    pub fn mark_may_be_appended(&mut self, sequence: u64) {
        if let Ok(index) = self.outstanding.binary_search_by_key(&sequence, |p| p.sequence) {
            self.outstanding[index].may_be_appended = true;
        }
    }

    /// Records that `from` did not append this attempt. Returns the batch's failure if it is final.
    pub fn refused(
        &mut self,
        now: Instant,
        from: NodeId,
        sequence: u64,
        attempt: u32,
        why: Refusal,
    ) -> Option<(u64, Failure)> {
        let index = self.outstanding.binary_search_by_key(&sequence, |p| p.sequence).ok()?;
        let pending = &mut self.outstanding[index];
        if pending.attempts != attempt || pending.sent.is_none_or(|(to, _)| to != from) {
            return None;
        }
        pending.sent = None;
        match failure_of(why) {
            Some(failure) if pending.certainly_not_appended() => {
                self.give_up(index);
                Some((sequence, failure))
            }
            _ => {
                self.pause_until = now.after(self.options.refused_pause);
                None
            }
        }
    }

    /// Whether this route can have created the batch `sequence`, with `body` if that is known.
    pub(super) fn may_have_made(&self, sequence: u64, body: Option<&Body>) -> bool {
        let has_other_body = match (self.outstanding.binary_search_by_key(&sequence, |p| p.sequence), body) {
            (Ok(at), Some(body)) => self.outstanding[at].body.digest() != body.digest(),
            _ => false,
        };
        (sequence <= self.submitted && !has_other_body) || canary::on(Canary::ForwardRenumbered)
    }

    /// Records that a batch of this origin is committed. Returns whether it takes effect.
    pub fn committed(&mut self, sequence: u64, min_pending: u64) -> Verdict {
        if canary::on(Canary::ForwardRenumbered) {
            self.settle(sequence);
            return Verdict::Applied;
        }
        let verdict = classify(self.applied, sequence, min_pending);
        if verdict == Verdict::Applied {
            self.settle(sequence);
        } else if let Ok(index) = self.outstanding.binary_search_by_key(&sequence, |p| p.sequence) {
            self.outstanding[index].skipped |= self.outstanding[index].min_pending == min_pending;
            self.repeat_skipped();
        }
        verdict
    }

    /// Adapts the window and the retries to a batch that has been decided. Call it before `committed`.
    pub(super) fn time(&mut self, now: Instant, sequence: u64, min_pending: u64) {
        let is_late =
            self.applied < sequence && self.outstanding.front().is_none_or(|p| sequence < p.sequence);
        if is_late && self.trusts_leader {
            self.busy_until = now.after(self.options.answer_within);
        }
        if classify(self.applied, sequence, min_pending) != Verdict::Applied {
            return;
        }
        let Some(window) = &mut self.window else { return };
        if let Some(Pending { timed: Some((sent, ahead)), body, .. }) =
            self.outstanding.front().filter(|p| p.sequence == sequence)
        {
            window.sample(body.len(), *ahead, now.since(*sent));
        }
        for unsent in self.outstanding.iter_mut().rev().take_while(|p| p.sent.is_none()) {
            unsent.since = now;
        }
    }

    /// Resends all batches if the oldest was committed without effect because it waited for a batch that has
    /// since been given up. The copies carry a higher `min_pending`. Otherwise each new batch would wait for
    /// the skipped one.
    fn repeat_skipped(&mut self) {
        let is_stuck =
            |p: &Pending| p.skipped && classify(self.applied, p.sequence, p.min_pending) == Verdict::Gap;
        if self.outstanding.front().is_some_and(is_stuck) {
            self.outstanding.iter_mut().for_each(Pending::abandon_attempt);
        }
    }

    /// Removes the batches up to `sequence`, which have taken effect or never will.
    pub fn settle(&mut self, sequence: u64) {
        let sequence = if canary::on(Canary::ForwardRenumbered) { sequence % RENUMBERED } else { sequence };
        self.applied = self.applied.max(sequence);
        self.is_held = false;
        while let Some(settled) = self.outstanding.pop_front_if(|p| p.sequence <= sequence) {
            self.bytes -= settled.body.len();
        }
    }

    /// Fails the batches that have waited too long, and marks those that the leader has not answered for
    /// resending.
    pub fn expire(&mut self, now: Instant, failed: &mut Vec<(u64, Failure)>) {
        let mut index = 0;
        while let Some(pending) = self.outstanding.get(index) {
            let (limit, failure) = if !pending.certainly_not_appended() {
                (self.options.answer_within, Failure::Indeterminate)
            } else if self.is_held {
                (self.unsent_wait(), Failure::Overloaded)
            } else {
                (self.unsent_wait(), Failure::NoLeader)
            };
            if limit <= now.since(pending.since) {
                failed.push((pending.sequence, failure));
                self.give_up(index);
            } else {
                index += 1;
            }
        }
        if self.retry_at().is_some_and(|at| at <= now) {
            self.outstanding.iter_mut().for_each(Pending::abandon_attempt);
        }
    }

    /// Fails every batch that was certainly not appended, because the node is shutting down.
    pub fn drain(&mut self, failed: &mut Vec<(u64, Failure)>) {
        while let Some(index) = self.outstanding.iter().position(Pending::certainly_not_appended) {
            failed.push((self.outstanding[index].sequence, Failure::Draining));
            self.give_up(index);
        }
    }

    /// Whether an outstanding batch may have been appended.
    pub(super) fn has_sent(&self) -> bool {
        !self.outstanding.iter().all(Pending::certainly_not_appended)
    }
    /// Fails every batch that may have been appended, so that no other replica gets it.
    pub(super) fn give_up_sent(&mut self, failed: &mut Vec<(u64, Failure)>) {
        while let Some(index) = self.outstanding.iter().position(|p| !p.certainly_not_appended()) {
            failed.push((self.outstanding[index].sequence, Failure::Indeterminate));
            self.give_up(index);
        }
    }

    /// Fails every outstanding batch, because the group was dropped.
    pub(super) fn abandon(&mut self) -> impl Iterator<Item = (u64, Failure)> {
        self.bytes = 0;
        let why =
            |p: &Pending| if p.certainly_not_appended() { Failure::NoGroup } else { Failure::Indeterminate };
        self.outstanding.drain(..).map(move |pending| (pending.sequence, why(&pending)))
    }

    fn retry_at(&self) -> Option<Instant> {
        let (_, sent) = self.outstanding.front()?.sent?;
        Some(sent.after(self.options.retry_after).max(self.busy_until))
    }

    fn unsent_wait(&self) -> Duration {
        if self.is_held { self.options.answer_within } else { self.options.write_wait }
    }

    /// When `expire` or `dispatch` has something to do.
    pub fn deadline(&self) -> Option<Instant> {
        let due = self.outstanding.iter().map(|p| match p.sent {
            None if !p.may_be_appended => p.since.after(self.unsent_wait()),
            _ => p.since.after(self.options.answer_within),
        });

        let waits = self.outstanding.back().is_some_and(|p| p.sent.is_none())
            && self.leader.is_some()
            && !self.is_held;
        due.chain(self.retry_at()).chain(waits.then_some(self.pause_until)).min()
    }

    /// Removes a failed batch. Later batches would wait for it, so they are resent, unless it is still in
    /// flight to the leader. Resending them after every timeout would fill a slow leader's log faster than it
    /// drains.
    fn give_up(&mut self, index: usize) {
        let gone = self.outstanding.remove(index).expect("the caller found it");
        self.bytes -= gone.body.len();
        if gone.sent.is_none() {
            self.outstanding.iter_mut().skip(index).for_each(Pending::abandon_attempt);
        }
        self.repeat_skipped();
    }
}

/// The failure for a refused batch, or `None` if it will be retried.
pub(super) fn failure_of(why: Refusal) -> Option<Failure> {
    match why {
        // A node signs everything that it forwards, so no correct replica refuses it as `Unsigned`.
        Refusal::NotLeader | Refusal::Draining | Refusal::Unsigned => None,
        Refusal::Overloaded => Some(Failure::Overloaded),
        Refusal::OutOfMemory => Some(Failure::OutOfMemory),
        Refusal::DiskFull => Some(Failure::DiskFull),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use bytes::Bytes;

    const LEADER: NodeId = NodeId(2);

    fn route() -> Route {
        Route::new(Origin { node: NodeId(1), lane: 0, boot: 1 }, Options::default())
    }
    fn submit(route: &mut Route, sequence: u64) {
        route.submit(Instant::ZERO, sequence, Body::new(Bytes::from_static(b"x")), 10);
    }
    fn dispatched(route: &mut Route, now: u64) -> Vec<(u64, u64, u32)> {
        let mut out = Vec::new();
        route.dispatch(Instant(now), &mut out);
        out.iter().map(|d| (d.batch.sequence, d.batch.min_pending, d.attempt)).collect()
    }
    const SECOND: u64 = 1_000_000_000;

    #[test]
    fn batches_wait_for_a_leader_and_go_in_order() {
        let mut r = route();
        submit(&mut r, 1);
        submit(&mut r, 2);
        assert_eq!(dispatched(&mut r, 0), []);
        r.follow(Some(LEADER));
        assert_eq!(dispatched(&mut r, 0), [(1, 1, 1), (2, 1, 1)]);
        assert_eq!(dispatched(&mut r, 0), []);
        assert_eq!(r.committed(1, 1), Verdict::Applied);
        submit(&mut r, 3);
        assert_eq!(dispatched(&mut r, 0), [(3, 2, 1)]);
    }

    #[test]
    fn a_new_leader_gets_everything_again_and_silence_then_means_indeterminate() {
        let mut r = route();
        r.follow(Some(LEADER));
        submit(&mut r, 1);
        assert_eq!(dispatched(&mut r, 0).len(), 1);
        r.follow(None);
        submit(&mut r, 2);
        let mut failed = Vec::new();
        r.expire(Instant(SECOND), &mut failed);
        assert_eq!(failed, [(2, Failure::NoLeader)], "the first may be in the old leader's log");
        r.follow(Some(NodeId(3)));
        assert_eq!(dispatched(&mut r, SECOND), [(1, 1, 2)]);
        r.expire(Instant(2 * SECOND), &mut failed);
        assert_eq!(failed[1..], [(1, Failure::Indeterminate)]);
        assert!(r.is_empty());
    }

    #[test]
    fn a_trusted_leader_with_a_backlog_gets_no_copies() {
        for (is_trusted, copies) in [(true, 0), (false, 1)] {
            let (mut r, late) = (route().trusting_leader(is_trusted), Instant(2 * SECOND));
            r.follow(Some(LEADER));
            submit(&mut r, 1);
            dispatched(&mut r, 0);
            r.expire(late, &mut Vec::new());
            r.submit(late, 2, Body::EMPTY, 0);
            assert_eq!(dispatched(&mut r, late.0), [(2, 2, 1)]);
            r.time(late, 1, 1);
            assert_eq!(r.committed(1, 1), Verdict::Applied);
            r.expire(Instant(3 * SECOND), &mut Vec::new());
            assert_eq!(dispatched(&mut r, 3 * SECOND).len(), copies);
            assert_eq!(r.deadline(), Some(Instant(4 * SECOND)));
        }
    }

    #[test]
    fn a_refused_first_attempt_is_certainly_not_appended() {
        let mut r = route();
        r.follow(Some(LEADER));
        submit(&mut r, 1);
        dispatched(&mut r, 0);
        assert_eq!(r.refused(Instant(5), LEADER, 1, 1, Refusal::NotLeader), None);
        assert_eq!(dispatched(&mut r, 6), [], "pauses before it asks the same node again");
        assert_eq!(dispatched(&mut r, SECOND / 2), [(1, 1, 2)]);
        assert_eq!(r.refused(Instant(7), LEADER, 1, 1, Refusal::OutOfMemory), None, "of an older attempt");
        assert_eq!(
            r.refused(Instant(7), LEADER, 1, 2, Refusal::OutOfMemory),
            Some((1, Failure::OutOfMemory))
        );
    }

    #[test]
    fn a_refusal_is_not_final_if_an_earlier_attempt_may_be_appended() {
        let mut r = route();
        r.follow(Some(LEADER));
        submit(&mut r, 1);
        dispatched(&mut r, 0);
        r.lost(LEADER);
        assert_eq!(dispatched(&mut r, 1), [(1, 1, 2)]);
        assert_eq!(r.refused(Instant(2), LEADER, 1, 2, Refusal::Overloaded), None);
        let mut failed = Vec::new();
        r.expire(Instant(SECOND), &mut failed);
        r.drain(&mut failed);
        assert_eq!(failed, []);
        r.expire(Instant(2 * SECOND), &mut failed);
        assert_eq!(failed, [(1, Failure::Indeterminate)]);
    }

    #[test]
    fn batches_after_a_failed_one_are_resent_with_a_higher_min_pending() {
        let mut r = route();
        r.follow(Some(LEADER));
        (1..=3).for_each(|s| submit(&mut r, s));
        dispatched(&mut r, 0);
        assert!(r.refused(Instant(1), LEADER, 1, 1, Refusal::OutOfMemory).is_some());
        assert_eq!(dispatched(&mut r, 1), [(2, 2, 2), (3, 2, 2)]);
        assert_eq!(r.committed(2, 1), Verdict::Gap, "the first attempts had no effect");
        assert_eq!(r.committed(2, 2), Verdict::Applied);
        assert_eq!(r.committed(3, 2), Verdict::Applied);
        assert!(r.is_empty() && r.deadline().is_none());
    }

    #[test]
    fn a_batch_that_was_skipped_for_a_lost_one_goes_again() {
        for is_decided_first in [true, false] {
            let options = Options { retry_after: Duration::from_secs(60), ..Options::default() };
            let mut r = Route::new(route().origin, options);
            r.follow(Some(LEADER));
            submit(&mut r, 1);
            r.submit(Instant(SECOND), 2, Body::new(Bytes::from_static(b"x")), 10);
            assert_eq!(dispatched(&mut r, SECOND), [(1, 1, 1), (2, 1, 1)]);
            for decides in [is_decided_first, !is_decided_first] {
                assert_eq!(dispatched(&mut r, 2 * SECOND), []);
                match decides {
                    true => assert_eq!(r.committed(2, 1), Verdict::Gap),
                    false => r.expire(Instant(2 * SECOND), &mut Vec::new()),
                }
            }
            assert_eq!(dispatched(&mut r, 2 * SECOND), [(2, 2, 2)]);
        }
    }

    #[test]
    fn batches_beyond_the_window_wait_while_the_group_makes_progress_and_are_refused_otherwise() {
        let (mut r, mut failed) = (route().with_window(Window::new(Duration::ZERO, 1)), Vec::new());
        r.follow(Some(LEADER));
        (1..=7).for_each(|sequence| submit(&mut r, sequence));
        for sequence in 1..=5 {
            assert_eq!(dispatched(&mut r, (sequence - 1) * SECOND), [(sequence, sequence, 1)]);
            r.time(Instant(sequence * SECOND), sequence, sequence);
            assert_eq!(r.committed(sequence, sequence), Verdict::Applied);
            r.expire(Instant(sequence * SECOND), &mut failed);
        }
        assert_eq!((dispatched(&mut r, 5 * SECOND).len(), r.deadline()), (1, Some(Instant(6 * SECOND))));
        r.expire(Instant(7 * SECOND), &mut failed);
        assert_eq!(failed, [(6, Failure::Indeterminate), (7, Failure::Overloaded)]);
    }

    #[test]
    fn a_slow_leader_gets_few_copies_of_each_batch() {
        let (mut r, mut attempts) = (route(), 0);
        r.follow(Some(LEADER));
        for sequence in 1..500 {
            let now = sequence * SECOND / 100;
            r.submit(Instant(now), sequence, Body::new(Bytes::from_static(b"x")), 10);
            r.expire(Instant(now), &mut Vec::new());
            attempts = dispatched(&mut r, now).iter().fold(attempts, |most, sent| most.max(sent.2));
        }
        assert_eq!(attempts, 3);
    }

    #[test]
    fn a_timeout_resends_all_batches() {
        let mut r = route();
        r.follow(Some(LEADER));
        submit(&mut r, 1);
        submit(&mut r, 2);
        dispatched(&mut r, 0);
        assert_eq!(r.deadline(), Some(Instant(SECOND)));
        r.expire(Instant(SECOND), &mut Vec::new());
        assert_eq!(dispatched(&mut r, SECOND), [(1, 1, 2), (2, 1, 2)]);
    }
}

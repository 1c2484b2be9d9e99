//! Decides which commands count, and records their outcome and latency.
//!
//! A command without a reply is recorded with the time that it had waited when the generator gave up, which is a lower bound of its
//! latency. Leaving it out would hide a stall that lasts to the end of the run.

use super::{Generator, Measured};
use crate::dispatch::Deal;
use crate::reply::Replies;
use crate::report::Outcomes;
use crate::workload::Step;
use crate::workload::mix::Kind;
use quorate_core::base::Instant;
use std::sync::atomic::Ordering;
use std::time::Duration;

/// An error that takes this long is a stall and counts as a latency. Faster errors do not, because they would lower the percentiles.
const SLOW_ERROR: Duration = Duration::from_millis(100);
/// A connection's backlog is recorded in at most this many groups, because it can hold billions of commands.
const BACKLOG_GROUPS_MAX: u64 = 1024;
/// The error text of commands that were due but could not be sent.
const NEVER_SENT: &str = "never sent: the server was too slow or unreachable";

/// The measured time.
#[derive(Clone, Copy)]
struct Window {
    /// The start of the measured time.
    measure: Instant,
    end: Instant,
    closed_loop: bool,
}

impl Window {
    /// Whether to count a command that was due `at` and ended `now`. An open loop counts the commands that
    /// were due in the measured time. A closed loop also counts those that were sent in the warm-up and ended
    /// after it: it sends nothing while it waits, so only they show a stall that began in the warm-up.
    fn counts(self, at: Instant, now: Instant) -> bool {
        at < self.end && self.measure <= if self.closed_loop { now } else { at }
    }
}

impl Measured {
    /// Counts how some operations of one kind have ended.
    fn count(&mut self, kind: Kind, outcomes: Outcomes) {
        self.succeeded += outcomes.succeeded;
        self.errors += outcomes.errors;
        self.indeterminate += outcomes.indeterminate;
        self.recorder.count(kind, outcomes);
    }

    /// Records a latency of `time` for `count` commands.
    fn waited(&mut self, kind: Kind, time: Duration, count: u64) {
        if 0 < count {
            self.recorder.latency_of(kind, time.as_nanos() as u64, count);
        }
    }

    /// Records `count` commands that were due but never sent, as errors with a latency of `time`. They were
    /// never generated, so they have no kind.
    fn never_sent(&mut self, time: Duration, count: u64) {
        self.recorder.latency(time.as_nanos() as u64, count);
        self.unanswered += count;
        self.errors += count;
        *self.texts.entry(NEVER_SENT.to_string()).or_default() += count;
    }
}

impl Generator<'_> {
    fn window(&self) -> Window {
        Window { measure: self.measure, end: self.end, closed_loop: self.plan.rate.is_none() }
    }

    /// Records the replies to a connection's oldest commands.
    pub(super) fn count_replies(&mut self, index: usize, now: Instant, replies: &Replies) {
        let window = self.window();
        let (connection, measured) = (&mut self.connections[index], &mut self.measured);
        let (hits, misses) = connection.replies.take_hits_and_misses();
        let (mut ok, bad) = (replies.ok as u64, replies.failures.len() as u64);
        let (mut failures, mut position) = (replies.failures.iter().peekable(), 0);
        // The recovery time ends at the first successful write. With reads in the mix, only the history
        // recorder knows which replies belong to writes, so it is not measured here.
        let killed_at = match self.plan.read_percent {
            0 => Instant(self.killed_at.load(Ordering::Relaxed)),
            _ => Instant::ZERO,
        };
        connection.answered(replies.total(), |at, step, count| {
            position += count as usize;
            let (mut errors, mut indeterminate) = (0, 0);
            while let Some(failure) = failures.next_if(|failure| failure.position < position) {
                *(if failure.is_unknown { &mut indeterminate } else { &mut errors }) += 1;
            }
            let (mut count, mut done) = (count, count - errors - indeterminate);
            self.workload.end(step);
            if let Step::ReadBeforeWrite(key) = step {
                self.modifying.extend((0..done).map(|_| (at, key)));
                (ok, count, done) = (ok - done, count - done, 0);
            }
            if !window.counts(at, now) {
                return;
            }
            measured.count(step.kind(), Outcomes { succeeded: done, errors, indeterminate });
            let time = now.since(at);
            measured.waited(step.kind(), time, if SLOW_ERROR <= time { count } else { done });
            if 0 < done && killed_at != Instant::ZERO && killed_at <= at && measured.recovery.is_none() {
                measured.recovery = Some(now.since(killed_at));
            }
        });
        if window.measure <= now && now < window.end {
            measured.ok += ok;
            measured.hits += hits;
            measured.misses += misses;
            measured.recorder.answered(ok, bad);
            if 0 < ok {
                measured.recorder.end_pause(now.since(window.measure));
            }
        }
        self.write_back(index, now);
    }

    /// Sends the writes of the read-modify-writes whose reads have succeeded. Their latency counts from when the read was due.
    fn write_back(&mut self, index: usize, now: Instant) {
        let connection = &mut self.connections[index];
        for (at, key) in self.modifying.drain(..) {
            let asked = self.workload.encode(key, false, &mut connection.out);
            connection.expect(at, Step::Last(Kind::ReadModifyWrite));
            if let Some(recording) = &mut self.recording {
                recording.asks(index, now, asked);
            }
        }
    }

    /// Gives up on the commands that a connection has sent, and returns how many of them count.
    pub(super) fn abandon(&mut self, index: usize, now: Instant) -> u64 {
        let window = self.window();
        let (connection, measured) = (&mut self.connections[index], &mut self.measured);
        let mut abandoned = 0;
        connection.answered(connection.outstanding, |at, step, count| {
            self.workload.end(step);
            if window.counts(at, now) {
                measured.waited(step.kind(), now.since(at), count);
                measured.count(step.kind(), Outcomes { indeterminate: count, ..Outcomes::default() });
                abandoned += count;
            }
        });
        measured.unanswered += abandoned;
        if let Some(recording) = &mut self.recording {
            recording.lost(&self.workload, index, now);
        }
        abandoned
    }

    /// At the end of the run, records the commands that a connection should have sent and could not.
    pub(super) fn count_unsent(&mut self, index: usize, now: Instant) {
        let Some(timetable) = &self.timetable else {
            if let Some(since) = self.connections[index].down_since.filter(|since| *since < self.end) {
                self.measured.never_sent(now.since(since), self.plan.in_flight as u64);
            }
            return;
        };
        let (deal, connection) = (Deal::of(self.plan), index as u64);
        let warm_up = timetable.due_before(self.plan.warm_up, 0);
        let first = self.connections[index].issued.max(deal.count_due(connection, warm_up));
        let end = deal.count_due(connection, self.due);
        let step = end.saturating_sub(first).div_ceil(BACKLOG_GROUPS_MAX).max(1);
        for nth in (first..end).step_by(step as usize) {
            let due = self.start.after(timetable.due_at(deal.number(connection, nth)));
            self.measured.never_sent(now.since(due), step.min(end - nth));
        }
    }
}

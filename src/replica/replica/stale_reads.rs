//! [`StaleReads`]: the reads of one group that may be stale. A *bounded* read has a limit on its staleness, and a *local* read has none. A *degrading* read is linearizable if possible, and otherwise bounded.
//!
//! A read index that was requested at time t covers every write that was acknowledged before t. So a replica
//! that has committed up to that index is at most `now - t` stale, measured on its own monotonic clock alone.
//! This holds for every protocol, and for a group without writes. Heartbeats give no such bound: they may
//! have been delayed, or come from a deposed leader.
//!
//! A degrading read first waits for an index that is requested after it arrives, which makes it linearizable.
//! It falls back to a bounded read after half of `Options::wait`, or immediately if no leader is known or an
//! earlier request has been unanswered for that long.
//!
//! Reads with the same mode are served in order of arrival, so the reads of a connection never go back in
//! time.

use super::reads::Options;
use bytes::Bytes;
use quorate_consensus::ReadClock;
use quorate_core::base::canary::{self, Canary};
use quorate_core::base::{Instant, Slot};
use quorate_core::wire::hop::Failure;
use std::collections::VecDeque;
use std::time::Duration;

/// The most read-index requests whose time is remembered.
const REQUESTS_MAX: usize = 8;

/// A batch of reads.
struct Waiting {
    id: u64,
    body: Bytes,
    submitted: Instant,
    /// `None` for local reads.
    bound: Option<Duration>,
    /// The earliest time of a read-index request that satisfies the bound. Set by `note_clock`.
    since: Instant,
    /// For a degrading read, the number of the newest read-index request (*round*) from before it arrived.
    /// The index of any later round makes it linearizable.
    after_round: Option<u64>,
    /// Whether this is a degrading read that has not fallen back.
    is_strict: bool,
}

impl Waiting {
    fn failure(&self) -> (u64, Failure) {
        (self.id, if self.bound.is_some() { Failure::Stale } else { Failure::Recovering })
    }
}

/// A read-index request that is unanswered, or whose index is not yet committed here.
struct Request {
    round: u64,
    asked: Instant,
    slot: Option<Slot>,
}

/// The waiting reads, and how recent the replica is known to be.
pub(super) struct StaleReads {
    options: Options,
    waiting: VecDeque<Waiting>,
    /// How many reads at the end of `waiting` have not been through `note_clock` yet.
    unclocked: usize,
    /// Invariant: rounds are increasing.
    requests: VecDeque<Request>,
    /// The time and the index of the newest request whose index is committed here.
    confirmed: Option<(Instant, Slot)>,
    /// The round of the request in `confirmed`. `asked_round` is that of the newest request.
    confirmed_round: u64,
    asked_round: u64,
    /// The end of the log at the start. A restart forgets the commit index, so the store then lacks entries that it had applied.
    logged: Slot,
    /// The lowest slot that a local read must see. Set once the replica has committed it.
    recovered: Option<Slot>,
    /// Whether to request a read index in this turn although no read waits for it.
    wants_refresh: bool,
    pause_until: Instant,
}

impl StaleReads {
    /// For a replica that starts with a log that ends at `logged`.
    pub fn new(options: Options, logged: Slot) -> StaleReads {
        StaleReads {
            options,
            waiting: VecDeque::new(),
            unclocked: 0,
            requests: VecDeque::new(),
            confirmed: None,
            confirmed_round: 0,
            asked_round: 0,
            logged,
            recovered: None,
            wants_refresh: false,
            pause_until: Instant::ZERO,
        }
    }

    /// Continues the reads of an earlier core, under these time limits.
    pub fn take_over(&mut self, earlier: StaleReads) {
        *self = StaleReads { options: self.options, ..earlier };
    }

    pub fn submit(&mut self, now: Instant, id: u64, body: Bytes, bound: Option<Duration>) {
        let (since, after_round, is_strict) = (Instant::ZERO, None, false);
        self.waiting.push_back(Waiting { id, body, submitted: now, bound, since, after_round, is_strict });
        self.unclocked += usize::from(bound.is_some() || 0 < self.unclocked);
    }

    /// Queues a degrading read. `may_read` says whether a read index can be requested.
    pub fn submit_degrading(
        &mut self,
        now: Instant,
        (id, body): (u64, Bytes),
        bound: Duration,
        may_read: bool,
    ) {
        // The group counts as stalled only if a recent request is unanswered too. An old request alone may
        // have been lost in a network split that has since healed.
        let is_stalled = self.requests.front().zip(self.requests.back()).is_some_and(|(oldest, newest)| {
            self.strict_timeout() <= now.since(oldest.asked) && now.since(newest.asked) < self.options.wait
        });
        self.submit(now, id, body, Some(bound));
        let read = self.waiting.back_mut().expect("it was just added");
        (read.after_round, read.is_strict) = (Some(self.asked_round), true);
        if is_stalled || !may_read || self.options.pending_max < self.waiting.len() {
            // The earlier reads fall back too, or this one would overtake them.
            self.waiting.iter_mut().for_each(|read| read.is_strict = false);
            self.wants_refresh = true;
        }
    }
    /// How long a degrading read waits for a linearizable index.
    fn strict_timeout(&self) -> Duration {
        self.options.wait / 2
    }
    /// When the newest index that is committed here was requested.
    pub fn confirmed_at(&self) -> Option<Instant> {
        self.confirmed.map(|(asked, _)| asked)
    }

    pub fn needs_clock(&self) -> bool {
        0 < self.unclocked
    }
    /// Converts the bounds of the new reads into instants. Refreshes the index once it is older than half a
    /// bound, so that a steady stream of reads never waits.
    pub fn note_clock(&mut self, clock: ReadClock) {
        let unclocked = std::mem::take(&mut self.unclocked);
        let (confirmed, mut is_aging) = (self.confirmed.map(|(asked, _)| asked), false);
        for read in self.waiting.iter_mut().rev().take(unclocked) {
            let Some(bound) = read.bound else { continue };
            read.since = clock.earliest_within(bound);
            is_aging |= confirmed < Some(clock.earliest_within(bound / 2));
        }
        self.wants_refresh |= is_aging;
    }

    /// Asks for a new read index unless the newest is younger than `age`. Returns whether it does.
    pub fn refresh(&mut self, now: Instant, age: Duration) -> bool {
        let is_old = self.confirmed.is_none_or(|(asked, _)| age <= now.since(asked));
        self.wants_refresh |= is_old;
        is_old
    }

    /// Whether to request a read index now. Must be called once per turn.
    #[inline]
    pub fn should_request_index(&mut self, now: Instant) -> bool {
        if !self.wants_refresh && self.waiting.is_empty() {
            return false;
        }
        let refresh_at = std::mem::take(&mut self.wants_refresh).then(|| self.request_at(Instant::ZERO));
        refresh_at.into_iter().chain(self.next_request_at()).any(|at| at <= now)
    }

    /// When to request an index that must be requested at `since` or later.
    fn request_at(&self, since: Instant) -> Instant {
        match self.requests.back() {
            Some(newest) if since <= newest.asked => newest.asked.after(self.options.retry_after),
            _ => since.max(self.pause_until),
        }
    }
    fn next_request_at(&self) -> Option<Instant> {
        let unserved = self.waiting.iter().filter(|read| self.slot_for(read).is_none());
        let request_at = |read: &Waiting| match read.is_strict && read.after_round == Some(self.asked_round) {
            true => read.submitted.max(self.pause_until),
            false => self.request_at(read.since),
        };
        unserved.map(request_at).min()
    }

    /// Records that a read index that does not rely on a lease is being requested, for any reason.
    #[inline]
    pub fn asked(&mut self, now: Instant, round: u64) {
        // Keep the oldest requests, because they are answered first.
        self.requests.truncate(REQUESTS_MAX - 1);
        self.requests.push_back(Request { round, asked: now, slot: None });
        self.asked_round = round;
    }
    /// Records the read index of a round, which also covers the earlier rounds.
    pub fn granted(&mut self, now: Instant, round: u64, slot: Slot) {
        for request in self.requests.iter_mut().filter(|r| r.round <= round && r.slot.is_none()) {
            request.slot = Some(slot);
            if canary::on(Canary::StalenessFromReply) {
                request.asked = now;
            }
        }
    }
    pub fn refused(&mut self, now: Instant, round: u64) {
        self.requests.retain(|request| round < request.round || request.slot.is_some());
        self.pause_until = now.after(self.options.refused_pause);
    }
    /// Forgets the unanswered requests, because the leader has changed.
    pub fn follow(&mut self) {
        self.requests.retain(|request| request.slot.is_some());
        self.pause_until = Instant::ZERO;
    }

    /// Takes the core's commit index and the end of its log.
    #[inline]
    pub fn note_commit(&mut self, commit: Slot, last: impl FnOnce() -> Slot) {
        while let Some(&Request { round, asked, slot: Some(slot) }) = self.requests.front()
            && slot <= commit
        {
            (self.confirmed, self.confirmed_round) = (Some((asked, slot)), round);
            self.requests.pop_front();
        }
        // Local reads may begin once the log from before the restart is committed, or what a new leader has
        // left of it. A replica that has committed nothing may have just joined, and must wait too.
        if self.recovered.is_none()
            && (self.confirmed.is_some() || (Slot::ZERO < commit && self.logged.min(last()) <= commit))
        {
            self.recovered = Some(commit);
        }
    }

    fn slot_for(&self, read: &Waiting) -> Option<Slot> {
        let slot = self.confirmed.map(|(_, slot)| slot);
        match read.bound {
            _ if self.is_linearizable(read) => slot,
            _ if read.is_strict => None,
            bound => self.slot_since(bound.map(|_| read.since)),
        }
    }
    /// The slot that a read must see, if the replica is recent enough. `since` is `None` for a local read.
    pub fn slot_since(&self, since: Option<Instant>) -> Option<Slot> {
        let slot = self.confirmed.map(|(_, slot)| slot);
        // The staleness reported to clients counts from the confirmed index, so a local read must see that
        // index too.
        if since.is_some() { slot.filter(|_| since <= self.confirmed_at()) } else { self.recovered.max(slot) }
    }
    fn is_linearizable(&self, read: &Waiting) -> bool {
        read.after_round.is_some_and(|round| round < self.confirmed_round)
    }

    pub fn is_empty(&self) -> bool {
        self.waiting.is_empty()
    }
    /// Hands out the reads that can be answered once the store has applied a slot. Fails those that have waited too long, or exceed the
    /// limit. Returns whether it has served a degrading read that is not linearizable.
    pub fn serve(
        &mut self,
        now: Instant,
        mut serve: impl FnMut(u64, Slot, Bytes),
        failed: &mut Vec<(u64, Failure)>,
    ) -> bool {
        assert_eq!(self.unclocked, 0, "`note_clock` comes first");
        let (mut kept, mut has_degraded) = (0, false);
        for _ in 0..self.waiting.len() {
            let mut read = self.waiting.pop_front().expect("it was counted");
            read.is_strict &= now.since(read.submitted) < self.strict_timeout();
            if let Some(slot) = self.slot_for(&read) {
                has_degraded |= read.after_round.is_some() && !self.is_linearizable(&read);
                serve(read.id, slot, read.body);
            } else if self.options.wait <= now.since(read.submitted) || self.options.pending_max <= kept {
                failed.push(read.failure());
            } else {
                kept += 1;
                self.waiting.push_back(read);
            }
        }
        has_degraded
    }

    /// Removes all reads and returns their ids.
    pub fn abandon(&mut self) -> impl Iterator<Item = u64> {
        self.unclocked = 0;
        self.waiting.drain(..).map(|read| read.id)
    }

    /// When a read next fails or falls back, or a read-index request is due. Requests count only if
    /// `may_read`.
    #[inline]
    pub fn deadline(&self, may_read: bool) -> Option<Instant> {
        let fails_at = self.waiting.front()?.submitted.after(self.options.wait);
        let strict = self.waiting.iter().find(|read| read.is_strict);
        let falls_back_at = strict.map(|read| read.submitted.after(self.strict_timeout()));
        [Some(fails_at), falls_back_at, self.next_request_at().filter(|_| may_read)]
            .into_iter()
            .flatten()
            .min()
    }

    /// Frees what an idle group does not need.
    pub fn shrink(&mut self) {
        self.waiting.shrink_to_fit();
        self.requests.shrink_to_fit();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(ms: u64) -> Instant {
        Instant::ZERO.after(Duration::from_millis(ms))
    }
    fn submit(reads: &mut StaleReads, ms: u64, id: u64, bound_ms: u64) {
        reads.submit(at(ms), id, Bytes::new(), Some(Duration::from_millis(bound_ms)));
        reads.note_clock(ReadClock { now: at(ms), trusted_since: Instant::ZERO, drift_percent: 10 });
    }
    /// The ids of the reads that are served, and the failures.
    fn serve(reads: &mut StaleReads, ms: u64, commit: u64) -> (Vec<u64>, Vec<(u64, Failure)>) {
        let (mut served, mut failed) = (Vec::new(), Vec::new());
        reads.note_commit(Slot(commit), || Slot(9));
        reads.serve(at(ms), |id, _, _| served.push(id), &mut failed);
        (served, failed)
    }

    #[test]
    fn a_bound_counts_from_the_request_less_the_drift_and_needs_the_commit() {
        let mut reads = StaleReads::new(Options::default(), Slot::ZERO);
        submit(&mut reads, 5_000, 1, 1_000);
        assert!(reads.should_request_index(at(5_000)));
        reads.asked(at(5_000), 1);
        assert!(!reads.should_request_index(at(5_001)), "a request is under way");
        reads.granted(at(5_400), 1, Slot(7));
        assert_eq!(serve(&mut reads, 5_400, 6).0, [0; 0]);
        assert_eq!(serve(&mut reads, 5_400, 7).0, [1]);
        submit(&mut reads, 5_440, 2, 1_000);
        assert!(!reads.should_request_index(at(5_440)));
        submit(&mut reads, 5_900, 3, 1_000);
        assert!(reads.should_request_index(at(5_900)), "past half the bound");
        submit(&mut reads, 5_901, 4, 1_000);
        submit(&mut reads, 5_901, 5, 60_000);
        assert_eq!(serve(&mut reads, 5_901, 7).0, [2, 3, 5], "a tight bound does not hold up a loose one");
        assert_eq!(reads.deadline(false), Some(at(6_901)));
        assert_eq!(serve(&mut reads, 6_901, 7), (vec![], vec![(4, Failure::Stale)]));
    }

    #[test]
    fn a_degrading_read_is_linearizable_until_a_request_stalls() {
        let mut reads = StaleReads::new(Options::default(), Slot::ZERO);
        let degrade = |reads: &mut StaleReads, ms, id| {
            reads.submit_degrading(at(ms), (id, Bytes::new()), Duration::from_secs(2), true);
            reads.note_clock(ReadClock { now: at(ms), trusted_since: Instant::ZERO, drift_percent: 0 });
        };
        reads.asked(at(5_000), 1);
        degrade(&mut reads, 5_000, 1);
        reads.granted(at(5_000), 1, Slot(1));
        assert_eq!(serve(&mut reads, 5_000, 1).0, [0; 0], "the index was requested before the read");
        assert!(reads.should_request_index(at(5_000)));
        reads.asked(at(5_000), 2);
        reads.granted(at(5_001), 2, Slot(1));
        assert_eq!(serve(&mut reads, 5_001, 1).0, [1]);

        degrade(&mut reads, 6_000, 2);
        reads.asked(at(6_000), 3);
        degrade(&mut reads, 6_400, 3);
        reads.asked(at(6_400), 4);
        assert_eq!((serve(&mut reads, 6_499, 1).0, reads.deadline(false)), (vec![], Some(at(6_500))));
        assert_eq!(serve(&mut reads, 6_500, 1).0, [2]);
        degrade(&mut reads, 6_600, 4);
        assert_eq!(serve(&mut reads, 6_600, 1).0, [3, 4], "later reads neither wait nor overtake");
        degrade(&mut reads, 7_001, 5);
        assert_eq!(serve(&mut reads, 8_001, 1), (vec![], vec![(5, Failure::Stale)]));
    }

    #[test]
    fn an_index_from_before_a_suspend_keeps_no_bound() {
        let mut reads = StaleReads::new(Options::default(), Slot::ZERO);
        reads.asked(at(10), 1);
        reads.granted(at(11), 1, Slot(1));
        reads.submit(at(20), 1, Bytes::new(), Some(Duration::from_secs(60)));
        reads.note_clock(ReadClock { now: at(20), trusted_since: at(20), drift_percent: 10 });
        assert_eq!(serve(&mut reads, 20, 1).0, [0; 0]);
        assert!(reads.should_request_index(at(20)));
    }

    #[test]
    fn local_reads_wait_until_a_restarted_replica_has_committed_its_log() {
        let mut reads = StaleReads::new(Options { pending_max: 1, ..Options::default() }, Slot(9));
        [1, 2].into_iter().for_each(|id| reads.submit(at(0), id, Bytes::new(), None));
        assert!(!reads.needs_clock());
        assert_eq!(serve(&mut reads, 0, 4), (vec![], vec![(2, Failure::Recovering)]));
        assert_eq!(serve(&mut reads, 1, 9).0, [1]);
    }
}

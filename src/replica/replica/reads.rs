//! The linearizable reads of one front end for one group. Each waits for a read index and then goes to the
//! store.
//!
//! All reads that are waiting at the end of a pass of the agent's loop share one read-index request to the
//! core, called a *round*. A later round's index also serves earlier reads, because it covers everything
//! acknowledged before them. It has to: otherwise a retried read could see a newer state than a later read on
//! the same connection.

use bytes::Bytes;
use quorate_core::base::{Arrange, Instant, Slot};
use quorate_core::wire::hop::Failure;
use std::collections::VecDeque;
use std::time::Duration;

/// The timeouts for reads.
#[derive(Clone, Copy, Debug)]
pub struct Options {
    /// The total time that a read may wait for a read index.
    pub wait: Duration,
    /// An unanswered read-index request is repeated after this time.
    pub retry_after: Duration,
    /// How long to wait before asking again after a refusal.
    pub refused_pause: Duration,
    /// The most read batches that may wait. No more are accepted.
    pub pending_max: usize,
}

impl Default for Options {
    fn default() -> Options {
        Options {
            wait: Duration::from_secs(1),
            retry_after: Duration::from_millis(250),
            refused_pause: Duration::from_millis(20),
            pending_max: 256,
        }
    }
}

/// One batch of reads from the front end.
#[derive(Clone, Debug, PartialEq)]
pub struct PendingRead {
    /// The id that the front end assigned.
    pub id: u64,
    /// Commands in `resp::batch` form.
    pub body: Bytes,
    submitted: Instant,
    /// The first round that covers this read. The index of that round or any later one serves it.
    round: u64,
}

/// The pending reads in three stages: waiting for a round, waiting for the round's read index, and waiting
/// for that index to be committed locally.
pub(crate) struct Reads {
    options: Options,
    waiting: VecDeque<PendingRead>,
    /// The reads whose round has begun, each with that round and its start time. Invariant: rounds are
    /// non-decreasing from front to back.
    asked: VecDeque<(u64, Instant, PendingRead)>,
    /// Reads whose index is known. They go to the store only once it is committed locally, which may never
    /// happen if the node loses its leader.
    granted: VecDeque<(Slot, PendingRead)>,
    /// The number of the last round.
    round: u64,
    /// While this many rounds are outstanding, new reads wait for the next one.
    pub(super) rounds_max: u64,
    pause_until: Instant,
    /// The first read index granted in this incarnation.
    first: Option<Slot>,
    /// When a round was last begun without a waiting read.
    begun: Option<Instant>,
}

impl Reads {
    pub fn new(options: Options) -> Reads {
        Reads {
            options,
            waiting: VecDeque::new(),
            asked: VecDeque::new(),
            granted: VecDeque::new(),
            round: 0,
            rounds_max: u64::MAX,
            pause_until: Instant::ZERO,
            first: None,
            begun: None,
        }
    }
    /// Continues the reads of an earlier core, under these time limits.
    pub(super) fn take_over(&mut self, earlier: Reads) {
        *self = Reads { options: self.options, rounds_max: self.rounds_max, ..earlier };
    }
    /// Whether more may be submitted.
    pub fn has_space(&self) -> bool {
        self.len() < self.options.pending_max
    }
    pub fn len(&self) -> usize {
        self.waiting.len() + self.asked.len() + self.granted.len()
    }
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }
    /// Queues a batch of reads from the front end.
    pub fn submit(&mut self, now: Instant, id: u64, body: Bytes) {
        self.waiting.push_back(PendingRead { id, body, submitted: now, round: self.round + 1 });
    }

    fn wants_round(&self) -> bool {
        !self.waiting.is_empty()
            && self.asked.front().is_none_or(|(oldest, ..)| self.round - oldest + 1 < self.rounds_max)
    }

    /// Begins a round for all waiting reads.
    pub fn ask(&mut self, now: Instant) -> Option<u64> {
        if !self.wants_round() || now < self.pause_until {
            return None;
        }
        self.round += 1;
        let round = self.round;
        self.asked.extend(self.waiting.drain(..).map(|read| (round, now, read)));
        Some(round)
    }

    /// Whether a store at `applied` has everything that an earlier incarnation of the node had executed. That
    /// holds once it has reached this incarnation's first read index.
    pub fn is_current(&self, applied: Slot) -> bool {
        self.first.is_some_and(|slot| slot <= applied)
    }
    /// Begins a round without a waiting read, unless one was begun this way recently.
    pub fn begin(&mut self, now: Instant) -> Option<u64> {
        if self.begun.is_some_and(|at| now.since(at) < self.options.retry_after) {
            return None;
        }
        self.begun = Some(now);
        Some(self.next_round())
    }
    /// Begins a round for the caller's own purposes.
    pub(super) fn next_round(&mut self) -> u64 {
        self.round += 1;
        self.round
    }

    /// Records a round's read index. The reads that it serves then wait, in submission order, until that slot
    /// is committed locally.
    pub fn granted(&mut self, round: u64, slot: Slot) {
        self.first.get_or_insert(slot);
        // This includes reads that were retried or wait for a retry. Otherwise a group slower than
        // `retry_after` would never answer them.
        let is_served = |read: &PendingRead| read.round <= round;
        let mut served: Vec<PendingRead> = Vec::new();
        self.asked.retain(|(_, _, read)| {
            served.extend(is_served(read).then(|| read.clone()));
            !is_served(read)
        });
        while self.waiting.front().is_some_and(is_served) {
            served.extend(self.waiting.pop_front());
        }
        served.arrange_by_key(|read| read.id);
        self.granted.extend(served.into_iter().map(|read| (slot, read)));
    }

    /// Passes the reads whose index is at most `commit` to `serve`, in the order in which they were granted.
    pub fn serve(&mut self, commit: Slot, mut serve: impl FnMut(PendingRead, Slot)) {
        while self.granted.front().is_some_and(|(slot, _)| *slot <= commit) {
            let (slot, read) = self.granted.pop_front().expect("there is one");
            serve(read, slot);
        }
    }

    /// Records that the core has refused a round. Its reads are retried after a pause.
    pub fn refused(&mut self, now: Instant, round: u64) {
        if self.asked.iter().any(|(asked, ..)| *asked <= round) {
            self.pause_until = now.after(self.options.refused_pause);
            self.ask_again(|asked, _| asked <= round);
        }
    }

    /// Retries all outstanding rounds, because the leader has changed.
    pub fn follow(&mut self) {
        self.pause_until = Instant::ZERO;
        self.ask_again(|_, _| true);
    }

    /// Fails the reads that have waited too long, and retries unanswered rounds.
    pub fn expire(&mut self, now: Instant, failed: &mut Vec<(u64, Failure)>) {
        let retry_after = self.options.retry_after;
        self.ask_again(|_, at| retry_after <= now.since(at));
        let wait = self.options.wait;
        let mut fail = |d: &PendingRead, why: Failure| {
            let late = wait <= now.since(d.submitted);
            if late {
                failed.push((d.id, why));
            }
            !late
        };
        self.asked.retain(|(_, _, read)| fail(read, Failure::NoLeader));
        self.waiting.retain(|read| fail(read, Failure::NoLeader));
        self.granted.retain(|(_, read)| fail(read, Failure::Behind));
    }

    /// Removes all reads and returns their ids, because the group was dropped.
    pub(super) fn abandon(&mut self) -> impl Iterator<Item = u64> {
        let granted = self.granted.drain(..).map(|(_, read)| read);
        let asked = self.asked.drain(..).map(|(_, _, read)| read);
        granted.chain(asked).chain(self.waiting.drain(..)).map(|read| read.id)
    }

    /// When `expire` or `ask` next has work. Unless `may_read`, the end of a pause is ignored, because no
    /// round can begin and it would cause endless wakeups.
    pub fn deadline(&self, may_read: bool) -> Option<Instant> {
        let oldest = self
            .asked
            .front()
            .map(|(_, at, d)| at.after(self.options.retry_after).min(d.submitted.after(self.options.wait)));
        let unserved = self.waiting.iter().chain(self.granted.iter().map(|(_, read)| read));
        let waiting = unserved.map(|d| d.submitted.after(self.options.wait)).min();
        let pause = (may_read && self.wants_round()).then_some(self.pause_until);
        oldest.into_iter().chain(waiting).chain(pause).min()
    }

    fn ask_again(&mut self, which: impl Fn(u64, Instant) -> bool) {
        let (again, keep): (VecDeque<_>, VecDeque<_>) =
            std::mem::take(&mut self.asked).into_iter().partition(|(round, at, _)| which(*round, *at));
        self.asked = keep;
        // Retried reads go ahead of those that arrived later.
        for (_, _, read) in again.into_iter().rev() {
            self.waiting.push_front(read);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn granted(reads: &mut Reads, round: u64) -> Vec<u64> {
        let mut ids = Vec::new();
        reads.granted(round, Slot(7));
        reads.serve(Slot(7), |d, slot| {
            assert_eq!(slot, Slot(7));
            ids.push(d.id);
        });
        ids
    }

    #[test]
    fn reads_of_a_turn_share_a_round_and_a_later_round_serves_earlier_ones() {
        let mut reads = Reads::new(Options::default());
        reads.submit(Instant(0), 1, Bytes::new());
        reads.submit(Instant(0), 2, Bytes::new());
        assert_eq!(reads.ask(Instant(0)), Some(1));
        assert_eq!(reads.ask(Instant(0)), None);
        reads.submit(Instant(1), 3, Bytes::new());
        assert_eq!(reads.ask(Instant(1)), Some(2));
        reads.submit(Instant(1), 4, Bytes::new());
        assert_eq!(reads.ask(Instant(1)), Some(3));
        assert_eq!(granted(&mut reads, 2), [1, 2, 3]);
        assert_eq!(granted(&mut reads, 3), [4]);
    }

    #[test]
    fn a_retried_read_is_not_overtaken_by_a_later_one() {
        let options = Options::default();
        let half = options.retry_after / 2;
        let start = |reads: &mut Reads| {
            reads.submit(Instant(0), 1, Bytes::new());
            assert_eq!(reads.ask(Instant(0)), Some(1));
            let second = Instant(0).after(half);
            reads.submit(second, 2, Bytes::new());
            assert_eq!(reads.ask(second), Some(2));
            // Only the first round has timed out.
            reads.expire(Instant(0).after(options.retry_after), &mut Vec::new());
        };
        // The second round is granted before the first read is retried, and then after it.
        let mut reads = Reads::new(options);
        start(&mut reads);
        assert_eq!(granted(&mut reads, 2), [1, 2]);
        let mut reads = Reads::new(options);
        start(&mut reads);
        assert_eq!(reads.ask(Instant(0).after(options.retry_after)), Some(3));
        assert_eq!(granted(&mut reads, 2), [1, 2]);
        assert!(granted(&mut reads, 3).is_empty());
    }

    #[test]
    fn reads_are_served_even_if_each_round_is_granted_after_its_retry() {
        let (mut reads, pause) = (Reads::new(Options::default()), Options::default().retry_after);
        reads.submit(Instant(0), 1, Bytes::new());
        reads.ask(Instant(0));
        reads.expire(Instant(0).after(pause), &mut Vec::new());
        reads.submit(Instant(0).after(pause), 2, Bytes::new());
        assert_eq!(reads.ask(Instant(0).after(pause)), Some(2));
        assert_eq!(granted(&mut reads, 1), [1], "what was asked later may have to see more");
        assert_eq!(granted(&mut reads, 2), [2]);
    }

    #[test]
    fn a_refused_or_silent_round_is_asked_again_until_the_wait_is_over() {
        let mut reads = Reads::new(Options::default());
        reads.submit(Instant(0), 1, Bytes::new());
        reads.ask(Instant(0));
        reads.refused(Instant(1), 1);
        assert_eq!(reads.ask(Instant(2)), None, "pauses");
        let later = Instant(1).after(Options::default().refused_pause);
        assert_eq!(reads.deadline(true), Some(later));
        assert_eq!(reads.deadline(false), Some(Instant::ZERO.after(Options::default().wait)));
        assert_eq!(reads.ask(later), Some(2));
        let mut failed = Vec::new();
        let silent = later.after(Options::default().retry_after);
        reads.expire(silent, &mut failed);
        assert_eq!((reads.ask(silent), failed.len()), (Some(3), 0));
        reads.expire(Instant::ZERO.after(Options::default().wait), &mut failed);
        assert_eq!(failed, [(1, Failure::NoLeader)]);
        assert!(granted(&mut reads, 3).is_empty());
    }

    #[test]
    fn a_granted_read_times_out_if_its_slot_is_never_committed_locally() {
        let options = Options { pending_max: 1, ..Options::default() };
        let mut reads = Reads::new(options);
        reads.submit(Instant(0), 1, Bytes::new());
        reads.ask(Instant(0));
        reads.granted(1, Slot(9));
        reads.serve(Slot(8), |_, _| unreachable!("slot 9 is not decided"));
        assert!(!reads.has_space(), "it counts until it has gone");
        let late = Instant::ZERO.after(options.wait);
        assert_eq!(reads.deadline(false), Some(late));
        let mut failed = Vec::new();
        reads.expire(late, &mut failed);
        assert_eq!(failed, [(1, Failure::Behind)]);
        assert!(reads.has_space());
    }
}

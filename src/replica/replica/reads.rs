//! The linearizable reads of one front for one group: each waits for a read index, then goes to the store.
//!
//! All reads that wait at the end of a burst share one question to the core (a *round*). A later round's index serves earlier
//! reads too, since it covers everything that was acknowledged before them; and it must, lest a read that is asked about anew see
//! a later state than one that was sent after it on the same connection.

use bytes::Bytes;
use quorate_core::base::{Arrange, Instant, Slot};
use quorate_core::wire::hop::Failure;
use std::collections::VecDeque;
use std::time::Duration;

/// The timeouts for reads.
#[derive(Clone, Copy, Debug)]
pub struct Options {
    /// How long reads wait for a read index in all.
    pub wait: Duration,
    /// After which silence the question is asked again.
    pub retry_after: Duration,
    /// How long to wait before asking again after a refusal.
    pub refused_pause: Duration,
    /// Most waiting reads (demands); no more are taken.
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

/// Reads of one turn of the front.
#[derive(Clone, Debug, PartialEq)]
pub struct PendingRead {
    /// The front's number.
    pub id: u64,
    /// Commands in `resp::batch` form.
    pub body: Bytes,
    submitted: Instant,
    /// The first round that asks about it: the index of this one and of any later one serves it.
    round: u64,
}

/// Those that wait for a question, those whose question is under way, and those whose slot is not yet decided here.
pub(crate) struct Reads {
    options: Options,
    waiting: VecDeque<PendingRead>,
    /// Invariant: rounds do not fall from front to back.
    asked: VecDeque<(u64, Instant, PendingRead)>,
    /// A node that loses its leader now may never hear that these are decided: they go to the store only when they are.
    granted: VecDeque<(Slot, PendingRead)>,
    round: u64,
    /// While so many rounds are open, reads gather for the next.
    pub(super) rounds_max: u64,
    pause_until: Instant,
    /// The slot of the first answer in this life.
    first: Option<Slot>,
    /// When a round was last begun although no read waited.
    begun: Option<Instant>,
}

impl Reads {
    /// Creates an instance with no pending reads.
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
    /// Returns the number of pending reads.
    pub fn len(&self) -> usize {
        self.waiting.len() + self.asked.len() + self.granted.len()
    }
    /// Whether none waits here.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }
    /// Takes reads of the front.
    pub fn submit(&mut self, now: Instant, id: u64, body: Bytes) {
        self.waiting.push_back(PendingRead { id, body, submitted: now, round: self.round + 1 });
    }

    fn wants_round(&self) -> bool {
        !self.waiting.is_empty()
            && self.asked.front().is_none_or(|(oldest, ..)| self.round - oldest + 1 < self.rounds_max)
    }

    /// Begins a round for everything that waits.
    pub fn ask(&mut self, now: Instant) -> Option<u64> {
        if !self.wants_round() || now < self.pause_until {
            return None;
        }
        self.round += 1;
        let round = self.round;
        self.asked.extend(self.waiting.drain(..).map(|read| (round, now, read)));
        Some(round)
    }

    /// Whether a store that has come to `applied` has everything that an earlier life of the node had executed.
    pub fn is_current(&self, applied: Slot) -> bool {
        self.first.is_some_and(|slot| slot <= applied)
    }
    /// Begins a round although no read waits, unless one was begun so not long ago.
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

    /// The round's read index is known. What it serves waits until that slot is decided here, in the order in which it was
    /// submitted.
    pub fn granted(&mut self, round: u64, slot: Slot) {
        self.first.get_or_insert(slot);
        // Also those that have been asked about again, or wait for it: a group slower than `retry_after` would never answer them else.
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

    /// Everything up to `commit` is decided here: gives back what may go to the store, in the order of its granting.
    pub fn serve(&mut self, commit: Slot, mut serve: impl FnMut(PendingRead, Slot)) {
        while self.granted.front().is_some_and(|(slot, _)| *slot <= commit) {
            let (slot, read) = self.granted.pop_front().expect("there is one");
            serve(read, slot);
        }
    }

    /// The core cannot tell: these are asked again a little later.
    pub fn refused(&mut self, now: Instant, round: u64) {
        if self.asked.iter().any(|(asked, ..)| *asked <= round) {
            self.pause_until = now.after(self.options.refused_pause);
            self.ask_again(|asked, _| asked <= round);
        }
    }

    /// Another node leads: questions to the old one are void.
    pub fn follow(&mut self) {
        self.pause_until = Instant::ZERO;
        self.ask_again(|_, _| true);
    }

    /// Gives up what has waited too long, and asks again what was not answered.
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

    /// When `expire` or `ask` has something to do. Nobody can be asked unless `may_read`: a pause that is over would wake for ever.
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
        // In front of those that came later.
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
    fn reads_of_a_burst_share_a_round_and_a_later_round_serves_earlier_ones() {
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
    fn a_read_that_is_asked_about_again_is_not_overtaken_by_a_later_one() {
        let options = Options::default();
        let half = options.retry_after / 2;
        let start = |reads: &mut Reads| {
            reads.submit(Instant(0), 1, Bytes::new());
            assert_eq!(reads.ask(Instant(0)), Some(1));
            let second = Instant(0).after(half);
            reads.submit(second, 2, Bytes::new());
            assert_eq!(reads.ask(second), Some(2));
            // Only the first round has been silent for too long.
            reads.expire(Instant(0).after(options.retry_after), &mut Vec::new());
        };
        // The second round is granted before the first read is asked about again, and after.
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
    fn a_group_that_answers_each_round_after_the_next_one_has_begun_answers_all_the_same() {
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
    fn a_granted_read_whose_slot_is_never_decided_here_ends() {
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

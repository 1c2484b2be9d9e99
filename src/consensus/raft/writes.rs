//! Tracks how far a Raft replica's log is durable.
//!
//! Each log record gets an increasing *ticket*, and the log writer reports the highest durable ticket. This
//! module translates that into the highest durable slot.

use quorate_core::base::canary::{self, Canary};
use quorate_core::base::{Slot, Ticket};
use std::collections::VecDeque;
use std::hash::{Hash, Hasher};

/// Entries with consecutive slots whose records have consecutive tickets.
#[derive(Clone, Copy, Debug)]
struct Run {
    ticket: Ticket,
    slot: Slot,
    len: u64,
}

/// The writes that are not yet durable.
#[derive(Clone, Debug)]
pub struct Writes {
    /// Invariant: tickets and slots ascend from front to back, and none is durable.
    runs: VecDeque<Run>,
    /// The newest durable ticket.
    ticket: Ticket,
    /// Everything up to here is durable, in the log or in a snapshot. Invariant: at most the log's last slot.
    slot: Slot,
    /// The ticket of the newest write of the term and vote.
    vote: Ticket,
}

impl Writes {
    /// Starts with the recovered log, which is durable up to `slot`.
    pub fn new(slot: Slot) -> Writes {
        Writes { runs: VecDeque::new(), ticket: Ticket::ZERO, slot, vote: Ticket::ZERO }
    }
    /// The last slot up to which the log is durable.
    pub fn slot(&self) -> Slot {
        self.slot
    }
    /// Whether term and vote are durable.
    pub fn is_vote_durable(&self) -> bool {
        self.vote <= self.ticket
    }
    /// Whether every write is durable.
    pub fn is_done(&self) -> bool {
        self.runs.is_empty() && self.is_vote_durable()
    }
    /// Frees unused capacity.
    pub fn shrink(&mut self) {
        self.runs.shrink_to_fit();
    }
    /// Records a pending write of the term and vote.
    pub fn vote(&mut self, ticket: Ticket) {
        assert!(self.vote < ticket);
        self.vote = ticket;
    }

    /// Records a pending write of the entry at `slot`.
    pub fn entry(&mut self, ticket: Ticket, slot: Slot) {
        assert!(self.ticket < ticket && self.slot < slot);
        if let Some(run) = self.runs.back_mut() {
            assert!(run.ticket.0 + run.len <= ticket.0 && run.slot.0 + run.len <= slot.0);
            if (run.ticket.0 + run.len, run.slot.0 + run.len) == (ticket.0, slot.0) {
                run.len += 1;
                return;
            }
        }
        self.runs.push_back(Run { ticket, slot, len: 1 });
    }

    /// Records that all writes up to `ticket` are durable.
    pub fn durable(&mut self, ticket: Ticket) {
        assert!(self.ticket <= ticket, "the watermark never falls");
        self.ticket = ticket;
        while let Some(run) = self.runs.front_mut().filter(|run| run.ticket <= ticket) {
            let done = run.len.min(ticket.0 - run.ticket.0 + 1);
            self.slot = self.slot.max(Slot(run.slot.0 + done - 1));
            if done < run.len {
                *run = Run {
                    ticket: Ticket(run.ticket.0 + done),
                    slot: Slot(run.slot.0 + done),
                    len: run.len - done,
                };
                return;
            }
            self.runs.pop_front();
        }
    }

    /// Forgets the writes, durable or pending, of the truncated entries from `from` on.
    pub fn cut(&mut self, from: Slot) {
        self.slot = self.slot.min(from.prev());
        if canary::on(Canary::CutKeepsWrites) {
            return;
        }
        while let Some(run) = self.runs.back_mut().filter(|run| from.0 < run.slot.0 + run.len) {
            if run.slot < from {
                run.len = from.0 - run.slot.0;
                return;
            }
            self.runs.pop_back();
        }
    }

    /// Records that a durable snapshot covers everything up to `slot`.
    pub fn snapshot(&mut self, slot: Slot) {
        self.slot = self.slot.max(slot);
        while let Some(run) = self.runs.front_mut().filter(|run| run.slot <= slot) {
            let held = slot.0 - run.slot.0 + 1;
            if held < run.len {
                *run = Run { ticket: Ticket(run.ticket.0 + held), slot: slot.next(), len: run.len - held };
                return;
            }
            self.runs.pop_front();
        }
    }

    /// Records that a snapshot at `slot` has replaced the log.
    pub fn reset(&mut self, slot: Slot) {
        self.runs.clear();
        self.slot = slot;
    }

    /// Hashes the pending writes for the model checker, with tickets relative to the newest durable one.
    pub fn hash_state(&self, to: &mut impl Hasher) {
        let from_now = |ticket: Ticket| ticket.0.saturating_sub(self.ticket.0);
        (self.slot, from_now(self.vote)).hash(to);
        self.runs.iter().for_each(|run| (from_now(run.ticket), run.slot, run.len).hash(to));
    }

    /// Panics when an invariant does not hold.
    pub fn check(&self, last: Slot) {
        assert!(self.slot <= last);
        assert!(self.runs.front().is_none_or(|run| self.ticket < run.ticket && self.slot < run.slot));
        let pairs = self.runs.iter().zip(self.runs.iter().skip(1));
        assert!(pairs.clone().all(|(a, b)| a.ticket.0 + a.len <= b.ticket.0 && a.slot.0 + a.len <= b.slot.0));
        assert!(self.runs.back().is_none_or(|run| run.slot.0 + run.len <= last.0 + 1));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_durable_ticket_within_a_run_covers_its_prefix() {
        let mut w = Writes::new(Slot(10));
        (1..=5).for_each(|i| w.entry(Ticket(i), Slot(10 + i)));
        w.durable(Ticket(3));
        assert_eq!(w.slot(), Slot(13));
        w.durable(Ticket(9));
        assert_eq!(w.slot(), Slot(15));
        w.check(Slot(15));
    }

    #[test]
    fn writes_of_truncated_entries_do_not_count() {
        let mut w = Writes::new(Slot(0));
        (1..=5).for_each(|i| w.entry(Ticket(i), Slot(i)));
        w.cut(Slot(3));
        w.entry(Ticket(6), Slot(3));
        w.durable(Ticket(5));
        assert_eq!(w.slot(), Slot(2), "the old entry at 3 is durable, the new one is not");
        w.durable(Ticket(6));
        assert_eq!(w.slot(), Slot(3));
        w.cut(Slot(2));
        assert_eq!(w.slot(), Slot(1));
        w.check(Slot(1));
    }

    #[test]
    fn a_snapshot_makes_its_slots_durable() {
        let mut w = Writes::new(Slot(0));
        (1..=5).for_each(|i| w.entry(Ticket(i), Slot(i)));
        w.snapshot(Slot(3));
        assert_eq!(w.slot(), Slot(3));
        w.check(Slot(5));
        w.durable(Ticket(4));
        assert_eq!(w.slot(), Slot(4));
        w.reset(Slot(2));
        assert_eq!(w.slot(), Slot(2));
    }
}

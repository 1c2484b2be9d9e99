//! [`Acceptor`]: promises and accepted values ("Paxos Made Simple", 2.2). It is plain state; the replica writes its records.

use super::hash_entry;
use quorate_core::base::canary::{self, Canary};
use quorate_core::base::{Slot, SortedMap, Ticket};
use quorate_core::wire::Entry;
use quorate_core::wire::paxos::Ballot;
use std::hash::{Hash, Hasher};

/// An accepted value.
#[derive(Clone, Debug)]
pub(super) struct Acceptance {
    pub ballot: Ballot,
    pub entry: Entry,
    /// The ticket (sequence number) of the log write that holds the value.
    pub ticket: Ticket,
}

/// The acceptor of all slots above the commit index. Lower slots belong to the learner.
#[derive(Clone, Debug, Default)]
pub struct Acceptor {
    /// The promise that covers all slots. It never decreases.
    promised: Ballot,
    /// The promises for single slots.
    promises: SortedMap<Slot, Ballot>,
    accepted: SortedMap<Slot, Acceptance>,
    /// The size of the bodies in `accepted`.
    bytes: usize,
}

impl Acceptor {
    /// The promise that covers all slots.
    pub fn promised(&self) -> Ballot {
        self.promised
    }
    /// Returns the lowest ballot that the acceptor still accepts in `slot`. An acceptance counts as a promise
    /// too.
    pub fn promised_at(&self, slot: Slot) -> Ballot {
        let accepted = self.accepted(slot).map(|(ballot, _)| ballot).filter(|it| *it != Ballot::CHOSEN);
        self.promised.max(self.promises.get(&slot).copied().max(accepted).unwrap_or_default())
    }
    /// Returns the value that was accepted last in `slot`, and its ballot.
    pub fn accepted(&self, slot: Slot) -> Option<(Ballot, &Entry)> {
        self.accepted.get(&slot).map(|it| (it.ballot, &it.entry))
    }
    /// The accepted values from `slot` on.
    pub(crate) fn accepted_from(&self, slot: Slot) -> impl DoubleEndedIterator<Item = (Ballot, &Entry)> {
        self.accepted.range(slot..).map(|(_, it)| (it.ballot, &it.entry))
    }
    /// The highest slot with an accepted value, or zero.
    pub fn last_accepted(&self) -> Slot {
        self.accepted.last_key_value().map_or(Slot::ZERO, |(slot, _)| *slot)
    }
    /// The highest slot with a promise of its own or a value, or zero.
    pub(super) fn last_used(&self) -> Slot {
        self.last_accepted().max(self.promises.last_key_value().map_or(Slot::ZERO, |(slot, _)| *slot))
    }
    /// The number of values in memory, and the size of their bodies.
    pub fn size(&self) -> (usize, usize) {
        (self.accepted.len(), self.bytes)
    }

    /// Promises `ballot` for all slots. Returns whether that is a new promise.
    pub(super) fn promise_all(&mut self, ballot: Ballot) -> bool {
        let is_new = self.promised < ballot;
        self.promised = self.promised.max(ballot);
        is_new
    }
    /// Promises `ballot` for one slot. Returns whether that is a new promise.
    pub(super) fn promise(&mut self, slot: Slot, ballot: Ballot) -> bool {
        let is_new = self.promised_at(slot) < ballot;
        if is_new {
            self.promises.insert(slot, ballot);
        }
        is_new
    }
    /// Replaces the value of one slot. The caller has checked the promise.
    pub(super) fn accept(&mut self, acceptance: Acceptance) {
        let slot = acceptance.entry.slot;
        if canary::on(Canary::PaxosTruncatesAccepted) {
            self.accepted.retain(|other, it| *other < slot || it.ballot == acceptance.ballot);
            self.count_bytes();
        }
        self.bytes += acceptance.entry.body.len();
        self.bytes -= self.accepted.insert(slot, acceptance).map_or(0, |old| old.entry.body.len());
    }
    /// Removes a slot whose value is chosen, and returns its accepted value.
    pub(super) fn take(&mut self, slot: Slot) -> Option<Acceptance> {
        self.promises.remove(&slot);
        self.accepted.remove(&slot).inspect(|taken| self.bytes -= taken.entry.body.len())
    }
    /// Removes the slots up to `slot`, which a snapshot holds.
    pub(super) fn forget_through(&mut self, slot: Slot) {
        self.promises = self.promises.split_off(&slot.next());
        self.accepted = self.accepted.split_off(&slot.next());
        self.count_bytes();
    }
    /// Frees the memory of the maps if they are empty.
    pub(super) fn shrink(&mut self) {
        if self.accepted.is_empty() && self.promises.is_empty() {
            *self = Acceptor { promised: self.promised, ..Acceptor::default() };
        }
    }
    fn count_bytes(&mut self) {
        self.bytes = self.accepted.values().map(|it| it.entry.body.len()).sum();
    }

    pub fn check(&self, commit: Slot) {
        assert!(self.accepted.first_key_value().is_none_or(|(slot, _)| commit < *slot));
        assert!(self.promises.first_key_value().is_none_or(|(slot, _)| commit < *slot));
        assert_eq!(self.bytes, self.accepted.values().map(|it| it.entry.body.len()).sum::<usize>());
    }
    pub(super) fn hash_state(&self, to: &mut impl Hasher) {
        (self.promised, &self.promises, self.accepted.len()).hash(to);
        for Acceptance { ballot, entry, .. } in self.accepted.values() {
            ballot.hash(to);
            hash_entry(entry, to);
        }
    }
}

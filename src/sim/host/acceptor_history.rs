//! Records a Paxos acceptor's durable promises and acceptances, for the checkers.

use quorate_core::base::{Slot, SortedMap};
use quorate_core::wire::paxos::{Ballot, Note};

/// All promises and acceptances that have ever become durable on one disk. Compaction does not remove them.
#[derive(Default)]
pub(crate) struct AcceptorHistory {
    /// The highest promise that covers all slots.
    pub(crate) promised: Ballot,
    /// By slot, including the promises that acceptances imply.
    pub(crate) promises: SortedMap<Slot, Ballot>,
    /// By slot, with rising ballots.
    accepted: SortedMap<Slot, Vec<Ballot>>,
}

impl AcceptorHistory {
    /// Adds a record that has become durable.
    pub fn keep(&mut self, note: &Note) {
        match note {
            Note::Promised { ballot } => self.promised = self.promised.max(*ballot),
            Note::PromisedSlot { slot, ballot } => self.promise(*slot, *ballot),
            Note::Accepted { ballot, entry, .. } => {
                self.accepted.entry(entry.slot).or_default().push(*ballot);
                if *ballot != Ballot::CHOSEN {
                    self.promise(entry.slot, *ballot);
                }
            }
            Note::Chosen { .. } => (),
        }
    }
    fn promise(&mut self, slot: Slot, ballot: Ballot) {
        let known = self.promises.entry(slot).or_default();
        *known = ballot.max(*known);
    }
    pub(crate) fn promised_at(&self, slot: Slot) -> Ballot {
        self.promised.max(self.promises.get(&slot).copied().unwrap_or_default())
    }
    pub(crate) fn accepted(&self, slot: Slot) -> &[Ballot] {
        self.accepted.get(&slot).map_or(&[], Vec::as_slice)
    }
}

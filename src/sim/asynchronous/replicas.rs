//! [`ReplicaChecks`]: the properties of whole HoneyBadger replicas, across restarts and epochs. An *epoch* here is one round of the protocol, which decides a set of proposals.
//!
//! - `hb-bounded-epochs`: A replica holds the messages of at most `2 * WINDOW` epochs.
//! - `hb-once-per-epoch`: An epoch commits a batch at most once.
//! - `hb-agreed-time`: An epoch's timestamp lies between two clocks that correct members proposed, or equals
//!   the previous one.

use crate::violation::hold;
use quorate_consensus::honeybadger::{HoneyBadger, Proposal, WINDOW};
use quorate_core::base::{NodeId, Origin, SortedMap, SortedSet, Stamp};
use quorate_core::crypto::sign::OPERATOR;
use quorate_core::wire::honeybadger::Note;
use quorate_core::wire::{Entry, EntryKind, Record};
use quorate_replica::replica::Effects;

const BOUNDED_EPOCHS: &str = "hb-bounded-epochs";
const ONCE_PER_EPOCH: &str = "hb-once-per-epoch";
const AGREED_TIME: &str = "hb-agreed-time";

#[derive(Default)]
pub(crate) struct ReplicaChecks {
    /// By epoch, the lowest and the highest clock that a correct replica has proposed.
    clocks: SortedMap<u64, (Stamp, Stamp)>,
    /// The epoch and the timestamp of the newest entry.
    last: (u64, Stamp),
    /// The batches of that epoch.
    batches: SortedSet<(Origin, u64)>,
}

impl ReplicaChecks {
    /// Checks the `effects` of a correct replica's turn.
    pub fn check_turn(&mut self, node: NodeId, core: &HoneyBadger, effects: &Effects) {
        for (_, record) in &effects.records {
            if let Record::HoneyBadger { note, .. } = record {
                self.logged(note);
            }
        }
        let count = core.open_epochs();
        hold!(BOUNDED_EPOCHS, count as u64 <= 2 * WINDOW, "node {node} holds the messages of {count} epochs");
    }

    fn logged(&mut self, note: &Note) {
        if let Note::Proposed { epoch, proposal, .. } = note {
            let clock = Proposal::decode(proposal.bytes().clone()).expect("a correct proposal decodes").clock;
            let (low, high) = self.clocks.entry(*epoch).or_insert((clock, clock));
            (*low, *high) = (clock.min(*low), clock.max(*high));
        }
    }

    /// Checks a newly committed entry.
    pub fn committed(&mut self, entry: &Entry) {
        let (epoch, Entry { slot, stamp, origin, sequence, .. }) = (entry.term.0, entry);
        // Check the timestamp at the first entry of each epoch. Skip reconfiguration requests: their term is
        // the epoch at which the old membership ends, not the epoch that decided them.
        if self.last.0 != epoch && origin.node != OPERATOR {
            self.batches.clear();
            let is_between = |(low, high): &(Stamp, Stamp)| low <= stamp && *stamp <= self.last.1.max(*high);
            let clocks = self.clocks.get(&epoch);
            hold!(
                AGREED_TIME,
                clocks.is_some_and(is_between),
                "slot {slot} has {stamp:?}, and the correct clocks are {clocks:?}"
            );
        }
        self.last = (epoch, *stamp);
        let is_new = entry.kind == EntryKind::Empty || self.batches.insert((*origin, *sequence));
        hold!(
            ONCE_PER_EPOCH,
            is_new,
            "epoch {epoch} commits batch {sequence} of {origin:?} again at slot {slot}"
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::violation::violates;
    use quorate_core::base::{Body, Slot, Term};

    #[test]
    fn a_timestamp_lies_between_the_clocks_of_correct_proposers() {
        let commit = |stamp| {
            let mut checks = ReplicaChecks::default();
            for clock in [Stamp(20), Stamp(10)] {
                let proposal = Body::new(Proposal { clock, ..Proposal::default() }.encode());
                checks.logged(&Note::Proposed { place: Slot(1), epoch: 1, proposal });
            }
            checks.committed(&Entry { term: Term(1), stamp: Stamp(stamp), ..Entry::default() });
        };
        [10, 20].into_iter().for_each(commit);
        violates("hb-agreed-time", || commit(9));
        violates("hb-agreed-time", || commit(21));
    }
}

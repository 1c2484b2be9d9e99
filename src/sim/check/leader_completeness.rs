//! Leader Completeness: "if a log entry is committed in a given term, then that entry will be present in the
//! logs of the leaders for all higher-numbered terms" (Raft thesis, figure 3.2).

use crate::violation::hold;
use quorate_consensus::raft::Raft;
use quorate_core::base::{Slot, Term};
use quorate_core::wire::Entry;

const PROPERTY: &str = "leader-completeness";

/// The committed entries, each with the term by which it was committed.
#[derive(Default)]
pub struct LeaderCompleteness {
    /// By slot, from 1: the entry's term, and the term of the node that first reported it as committed.
    committed: Vec<(Term, Term)>,
}

impl LeaderCompleteness {
    /// Records the first report of `entry` as committed, by a node in `term`.
    pub fn committed(&mut self, term: Term, entry: &Entry) {
        assert_eq!(entry.slot.0, self.committed.len() as u64 + 1);
        self.committed.push((entry.term, term));
    }

    /// Checks the log of a newly elected leader.
    pub fn elected(&self, raft: &Raft) {
        let compacted = raft.log().compacted().slot.0 as usize;
        for (index, (of, during)) in self.committed.iter().enumerate().skip(compacted) {
            let slot = Slot(index as u64 + 1);
            if *during < raft.term() {
                let (found, term) = (raft.log().term_at(slot), raft.term());
                hold!(
                    PROPERTY,
                    found == Some(*of),
                    "slot {slot} is committed of term {of}; the leader of term {term} has {found:?} there"
                );
            }
        }
    }
}

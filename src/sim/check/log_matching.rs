//! Log Matching: "if two logs contain an entry with the same index and term, then the logs are identical in
//! all entries up through the given index" (Raft thesis, figure 3.2). By induction, it is enough to check
//! that a slot and a term determine the entry's content and its predecessor's term.

use crate::machine::digest;
use crate::violation::hold;
use quorate_consensus::raft::Raft;
use quorate_core::base::{Slot, SortedMap, Term};
use quorate_core::wire::Entry;

const PROPERTY: &str = "log-matching";

/// Every entry that was ever in any log.
#[derive(Default)]
pub struct LogMatching {
    /// By slot and term: the hash of the entry, and the term of its predecessor if known.
    entries: SortedMap<(Slot, Term), (u64, Option<Term>)>,
}

impl LogMatching {
    /// Checks an `entry` that was appended to the log of `raft`.
    pub fn observe(&mut self, raft: &Raft, entry: &Entry) {
        let content = digest(entry);
        // The entry may have been truncated again within the same turn. Its predecessor is then unknown.
        let log = raft.log();
        let is_there = log.term_at(entry.slot) == Some(entry.term);
        let before = log.term_at(entry.slot.prev()).filter(|_| is_there);
        let known = self.entries.entry((entry.slot, entry.term)).or_insert((content, before));
        let Entry { slot, term, .. } = entry;
        hold!(PROPERTY, known.0 == content, "two entries at slot {slot} of term {term}");
        known.1 = known.1.or(before);
        hold!(
            PROPERTY,
            before.is_none() || known.1 == before,
            "before slot {slot} of term {term} stand terms {:?} and {before:?}",
            known.1
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::check::testing::{entry, with_log};
    use crate::violation::violates;

    #[test]
    fn one_slot_and_term_with_two_contents_or_two_predecessors_is_reported() {
        let mut seen = LogMatching::default();
        for _ in 0..2 {
            seen.observe(&with_log(&[1, 2]), &entry(2, 2, b"x"));
        }
        seen.observe(&with_log(&[1, 3]), &entry(3, 2, b"y"));
        violates("log-matching", || seen.observe(&with_log(&[1, 2]), &entry(2, 2, b"y")));
        violates("log-matching", || seen.observe(&with_log(&[2, 2]), &entry(2, 2, b"x")));
    }
}

//! Election Safety: "at most one leader can be elected in a given term" (Raft thesis, figure 3.2).

use crate::violation::hold;
use quorate_core::base::{NodeId, SortedMap, Term};

const PROPERTY: &str = "election-safety";

/// Leaders of all terms.
#[derive(Default)]
pub struct ElectionSafety {
    leaders: SortedMap<Term, NodeId>,
    /// The last term and leader that were seen. This caches the common case.
    newest: Option<(Term, NodeId)>,
}

impl ElectionSafety {
    /// Records that `id` leads `term`. Returns true if this is new.
    pub fn leads(&mut self, term: Term, id: NodeId) -> bool {
        if self.newest == Some((term, id)) {
            return false;
        }
        let is_new = !self.leaders.contains_key(&term);
        let leader = *self.leaders.entry(term).or_insert(id);
        hold!(PROPERTY, leader == id, "{leader} and {id} lead term {term}");
        self.newest = Some((term, id));
        is_new
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::violation::violates;

    #[test]
    fn a_second_leader_of_a_term_is_reported() {
        let mut seen = ElectionSafety::default();
        assert!(seen.leads(Term(1), NodeId(1)) && !seen.leads(Term(1), NodeId(1)));
        assert!(seen.leads(Term(2), NodeId(2)), "another term may have another leader");
        violates("election-safety", || {
            seen.leads(Term(1), NodeId(2));
        });
    }
}

//! One vote per term: "each server will vote for at most one candidate in a given term" (Raft thesis 3.4),
//! and keeps it through a crash: votedFor is "updated on stable storage before responding" (figure 3.1). So
//! no vote changes within a term, across all incarnations of a node.

use crate::host::replica::Replica;
use crate::violation::hold;
use quorate_consensus::raft::Raft;
use quorate_core::base::{NodeId, SortedMap, Term};

const PROPERTY: &str = "one-vote";

/// Records every vote, to check that no replica votes twice in a term.
#[derive(Default)]
pub struct OneVote {
    /// The votes that were sent, in any incarnation, by term and voter.
    granted: SortedMap<(Term, NodeId), NodeId>,
    /// By node: its incarnation, term and vote, as last observed.
    last_seen: SortedMap<NodeId, (u64, Term, Option<NodeId>)>,
}

impl OneVote {
    /// Checks a node's current vote. Within an incarnation, a vote changes only with the term.
    pub fn holds(&mut self, host: &Replica, core: &Raft) {
        let now = (host.incarnation, core.term(), core.vote());
        let before = self.last_seen.insert(host.id(), now).unwrap_or(now);
        let is_same_term = (before.0, before.1) == (now.0, now.1);
        hold!(
            PROPERTY,
            !is_same_term || before.2.is_none() || before.2 == now.2,
            "node {} changes its vote of term {} from {:?} to {:?}",
            host.id(),
            now.1,
            before.2,
            now.2
        );
    }

    /// Checks a vote that is sent. It must be the only one of `voter` in `term`, across all incarnations.
    pub fn granted(&mut self, term: Term, voter: NodeId, candidate: NodeId) {
        let first = *self.granted.entry((term, voter)).or_insert(candidate);
        hold!(PROPERTY, first == candidate, "{voter} votes for {first} and {candidate} in term {term}");
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::check::testing::{hosts, recovered};
    use crate::options::ProtocolName;
    use crate::violation::violates;
    use quorate_core::base::GROUP_ONE;
    use quorate_core::wire::Record;

    fn voter(term: u64, vote: Option<u8>) -> Raft {
        recovered([Record::Vote { group: GROUP_ONE, term: Term(term), vote: vote.map(NodeId) }])
    }

    #[test]
    fn a_vote_that_changes_within_a_term_is_reported() {
        let (host, mut seen) = (&hosts(ProtocolName::Raft, 1)[0], OneVote::default());
        for (term, vote) in [(1, None), (1, Some(2)), (1, Some(2)), (2, Some(3))] {
            seen.holds(host, &voter(term, vote));
        }
        violates("one-vote", || seen.holds(host, &voter(2, Some(2))));
    }

    #[test]
    fn a_second_vote_of_a_term_is_reported_in_any_incarnation() {
        let mut seen = OneVote::default();
        for (term, candidate) in [(1, 2), (1, 2), (2, 3)] {
            seen.granted(Term(term), NodeId(1), NodeId(candidate));
        }
        violates("one-vote", || seen.granted(Term(1), NodeId(1), NodeId(3)));
    }
}

//! The replica's part in the safety verifier (`snapshots::compare`): records who led each term, and detects a
//! commit index that decreases.

use crate::groups::status::LeaderHistory;
use quorate_consensus::ConsensusStatus;
use quorate_core::base::canary::{self, Canary};
use quorate_core::base::{NodeId, Slot};
use quorate_core::wire::compare::Report;

/// Inspects one core after each turn.
#[derive(Default)]
pub(super) struct Observer {
    recorded_term: Option<u64>,
    commit: Slot,
}

impl Observer {
    /// Records the leader of a new term in `history`, and returns a report if the commit index has decreased.
    /// While leadership `is_changing`, a core may name the node that it expects to lead another term, so no
    /// leader is recorded.
    #[inline]
    pub fn observe(
        &mut self,
        standing: &ConsensusStatus,
        is_changing: impl FnOnce() -> bool,
        history: &LeaderHistory,
    ) -> Option<Report> {
        if let Some(leader) = standing.leader
            && self.recorded_term != Some(standing.term)
            && !is_changing()
        {
            self.recorded_term = Some(standing.term);
            history.push(standing.term, leader);
        }
        let (from, to) = (std::mem::replace(&mut self.commit, standing.commit), standing.commit);
        (to < from).then_some(Report::CommitFell { from, to })
    }
}

/// A core's status with the enabled canaries applied. Canaries are deliberate bugs that show that the
/// verifier works.
#[inline]
pub(super) fn with_canaries(mut standing: ConsensusStatus, me: NodeId) -> ConsensusStatus {
    if canary::on(Canary::SecondLeader) {
        standing.leader = standing.leader.map(|_| me);
    }
    if canary::on(Canary::CommitWraps) {
        standing.commit.0 %= 8;
    }
    standing
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::groups::status::TERMS_MAX;

    #[test]
    fn each_settled_term_is_recorded_once_and_a_falling_commit_index_is_reported() {
        let (mut observer, history) = (Observer::default(), LeaderHistory::default());
        let mut observe = |term, leader, commit, is_changing| {
            let (leader, commit) = (Some(NodeId(leader)), Slot(commit));
            observer.observe(
                &ConsensusStatus { term, leader, commit, ..ConsensusStatus::default() },
                || is_changing,
                &history,
            )
        };
        assert_eq!(
            [observe(0, 3, 5, true), observe(0, 1, 5, false), observe(0, 1, 6, false)],
            [None, None, None]
        );
        assert_eq!(history.get(), [(0, NodeId(1))]);
        assert_eq!(observe(1, 2, 4, false), Some(Report::CommitFell { from: Slot(6), to: Slot(4) }));
        assert!((2..20).all(|term| observe(term, 2, 4, false).is_none()));
        assert_eq!((history.get().len(), history.get()[0].0), (TERMS_MAX, 12));
    }
}

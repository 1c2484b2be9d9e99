//! Voting on replies: a reply counts once enough replicas have sent the same one. A *fast read* is a read
//! that replicas answer from their current state, without ordering it in the log.
//!
//! A reply names the epoch of the state that produced it, and counts only in that epoch. Quorums of different
//! epochs need not intersect, so a fast read in one could otherwise miss a write acknowledged in the other. A
//! replica that has applied the last slot of epoch `e` sends no more replies for `e`, and a quorum does so
//! before `e + 1` begins. So any quorum of replies for `e` includes a correct one that was sent before
//! anything in `e + 1` was acknowledged.

use super::Quorum;
use quorate_core::base::canary::{self, Canary};
use quorate_core::base::{Digest, NodeId, NodeSet};
use std::time::Duration;

/// The longest time for which a replica may defer its votes on a batch whose submitter does not wait for this
/// replica (`Batch::awaited`).
pub const DEFERRAL_MAX: Duration = Duration::from_millis(6);

/// How many equal replies complete a write or an ordered read. With fast reads, any two such sets must share a correct replica.
pub fn replies_needed(quorum: Quorum, fast_reads: bool) -> usize {
    match fast_reads && !canary::on(Canary::FastReadWeakQuorum) {
        true => quorum.strong(),
        false => quorum.weak(),
    }
}

/// The replicas' votes on the reply to one request, usually its digest. Only the first vote of each replica counts.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Tally<Value = Digest> {
    voted: NodeSet,
    votes: Vec<(Value, NodeSet)>,
}

impl<Value: Copy + PartialEq> Tally<Value> {
    /// Counts a replica's vote. Returns false if it has voted before.
    pub fn hear(&mut self, from: NodeId, value: Value) -> bool {
        let is_first = self.voted.insert(from);
        if is_first {
            match self.votes.iter_mut().find(|(known, _)| *known == value) {
                Some((_, nodes)) => {
                    nodes.insert(from);
                }
                None => self.votes.push((value, [from].into_iter().collect())),
            }
        }
        is_first
    }
    /// How many replicas voted for `value`.
    pub fn count(&self, value: Value) -> usize {
        self.votes.iter().find(|(known, _)| *known == value).map_or(0, |(_, nodes)| nodes.len())
    }
    /// The value with at least `enough` votes. Any `f + 1` replicas include a correct one, so only one value can have that many.
    pub fn agreed(&self, enough: usize) -> Option<Value> {
        self.agreed_among(self.voted, enough)
    }
    /// Like `agreed`, but counts only `voters`.
    pub fn agreed_among(&self, voters: NodeSet, enough: usize) -> Option<Value> {
        let count = |nodes: NodeSet| NodeSet(nodes.0 & voters.0).len();
        self.votes.iter().find(|(_, nodes)| enough <= count(*nodes)).map(|(value, _)| *value)
    }
    /// Whether `node` voted for `value`.
    pub fn has(&self, node: NodeId, value: Value) -> bool {
        self.votes.iter().any(|(known, nodes)| *known == value && nodes.contains(node))
    }
    /// The highest number of votes for one value.
    pub fn most(&self) -> usize {
        self.votes.iter().map(|(_, nodes)| nodes.len()).max().unwrap_or(0)
    }
    /// How many replicas have voted.
    pub fn len(&self) -> usize {
        self.voted.len()
    }
    /// Whether no replica has voted.
    pub fn is_empty(&self) -> bool {
        self.voted.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_replica_has_one_vote_and_enough_equal_ones_agree() {
        let (right, wrong) = (Digest([1; 32]), Digest([2; 32]));
        let mut tally = Tally::default();
        assert!(tally.hear(NodeId(4), wrong));
        assert!(!tally.hear(NodeId(4), wrong), "a repeated vote does not count");
        assert!(!tally.hear(NodeId(4), right), "nor does a different one");
        assert_eq!((tally.agreed(2), tally.count(wrong), tally.len()), (None, 1, 1));
        assert!(tally.hear(NodeId(1), right));
        assert_eq!(tally.agreed(2), None);
        assert!(tally.hear(NodeId(2), right));
        assert_eq!((tally.agreed(2), tally.agreed(3)), (Some(right), None));
    }
}

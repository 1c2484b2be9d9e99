//! Who says what the reply to one request is.

use quorate_core::base::canary::{self, Canary};
use quorate_core::base::{Digest, NodeId, NodeSet};
use quorate_core::protocol::pbft::Quorum;

/// So many equal replies answer a write, or a read that is ordered. Where other reads are not, any two such sets must share a correct replica.
pub fn enough(quorum: Quorum, fast_reads: bool) -> usize {
    match fast_reads && !canary::on(Canary::FastReadWeakQuorum) {
        true => quorum.strong(),
        false => quorum.weak(),
    }
}

/// What replicas say that the reply to one request is, by its digest or another word for it. The first word of each counts: one that says
/// two things has one voice, and a group with `f` liars bears that of each.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Tally<Word = Digest> {
    heard: NodeSet,
    said: Vec<(Word, NodeSet)>,
}

impl<Word: Copy + PartialEq> Tally<Word> {
    /// Counts a replica's word. False if it has spoken before.
    pub fn hear(&mut self, from: NodeId, word: Word) -> bool {
        let is_first = self.heard.insert(from);
        if is_first {
            match self.said.iter_mut().find(|(known, _)| *known == word) {
                Some((_, nodes)) => {
                    nodes.insert(from);
                }
                None => self.said.push((word, [from].into_iter().collect())),
            }
        }
        is_first
    }
    /// How many say `word`.
    pub fn count(&self, word: Word) -> usize {
        self.said.iter().find(|(known, _)| *known == word).map_or(0, |(_, nodes)| nodes.len())
    }
    /// What at least `enough` of them say. Of `f + 1` one is correct, so with that many there is only one such.
    pub fn agreed(&self, enough: usize) -> Option<Word> {
        self.agreed_among(self.heard, enough)
    }
    /// The same, if only these have a voice.
    pub fn agreed_among(&self, voices: NodeSet, enough: usize) -> Option<Word> {
        let count = |nodes: NodeSet| NodeSet(nodes.0 & voices.0).len();
        self.said.iter().find(|(_, nodes)| enough <= count(*nodes)).map(|(word, _)| *word)
    }
    /// Whether `node` says `word`.
    pub fn has(&self, node: NodeId, word: Word) -> bool {
        self.said.iter().any(|(known, nodes)| *known == word && nodes.contains(node))
    }
    /// How many say what most say.
    pub fn most(&self) -> usize {
        self.said.iter().map(|(_, nodes)| nodes.len()).max().unwrap_or(0)
    }
    /// How many have spoken.
    pub fn len(&self) -> usize {
        self.heard.len()
    }
    /// Whether nobody has.
    pub fn is_empty(&self) -> bool {
        self.heard.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_replica_has_one_voice_and_enough_equal_ones_agree() {
        let (right, wrong) = (Digest([1; 32]), Digest([2; 32]));
        let mut tally = Tally::default();
        assert!(tally.hear(NodeId(4), wrong));
        assert!(!tally.hear(NodeId(4), wrong), "a word that is repeated is no second voice");
        assert!(!tally.hear(NodeId(4), right), "nor is another word");
        assert_eq!((tally.agreed(2), tally.count(wrong), tally.len()), (None, 1, 1));
        assert!(tally.hear(NodeId(1), right));
        assert_eq!(tally.agreed(2), None);
        assert!(tally.hear(NodeId(2), right));
        assert_eq!((tally.agreed(2), tally.agreed(3)), (Some(right), None));
    }
}

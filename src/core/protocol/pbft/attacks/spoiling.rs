//! Votes that their collector can pass on, and that convince only some of those who get them.

use super::{Lie, Scene, Word, word};
use crate::base::NodeId;
use crate::crypto::Mac;
use crate::wire::Message as Any;
use crate::wire::pbft::{Ballot, Message, Phase, tagged_vote};

/// An attack that sends votes whose MACs are valid for only some receivers.
pub struct Spoiling {
    /// For so many of the others the tags are right.
    convinced: u64,
}

impl Spoiling {
    /// Draws a variant of the attack from the scene's generator.
    pub fn new(scene: &mut Scene) -> Spoiling {
        let nodes = scene.nodes as u64;
        Spoiling { convinced: scene.prng.below(nodes) }
    }
}

impl Lie for Spoiling {
    fn twist(&mut self, scene: &mut Scene, said: Word, out: &mut Vec<Word>) {
        let (phase, view, votes) = match said.message {
            Any::Pbft(Message::Prepare { view, ref votes }) => (Phase::Prepare, view, votes.clone()),
            Any::Pbft(Message::Commit { view, ref votes }) => (Phase::Commit, view, votes.clone()),
            _ => return out.push(said),
        };
        if said.to != scene.primary_of(view) {
            return;
        }
        let mac = |vote, node: NodeId| match u64::from(node.0) <= self.convinced {
            true => scene.mac(said.from, node, &tagged_vote(scene.group, phase, view, vote)),
            false => Mac::default(),
        };
        let macs = votes.iter().flat_map(|vote| scene.all().map(move |node| mac(vote, node))).collect();
        out.push(word(said.from, said.to, Message::Ballot(Ballot { phase, view, votes, macs })));
    }
}

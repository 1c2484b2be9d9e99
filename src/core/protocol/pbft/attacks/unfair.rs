//! The unfair primary: all are served as they should be but one, a node or a native client, whose requests are ordered never, or just before
//! anybody loses patience (RBFT, Aublin and others, ICDCS 2013).

use super::{Fate, Lie, Scene};
use crate::base::NodeId;
use crate::crypto::sign::OPERATOR;
use crate::wire::pbft::Message;
use crate::wire::{Message as Any, forward};

/// An attack in which the primary starves one node or native client.
pub struct Unfair {
    /// Whoever asks first.
    victim: Option<NodeId>,
    /// What becomes of its requests.
    fate: Fate,
}

impl Unfair {
    /// In one of two ways.
    pub fn new(scene: &mut Scene) -> Unfair {
        let late = Fate::Hold(scene.options.request_timeout * 7 / 8);
        Unfair { victim: None, fate: if scene.prng.chance(1, 2) { late } else { Fate::Lose } }
    }
}

impl Lie for Unfair {
    fn hears(&mut self, scene: &mut Scene, _: NodeId, message: &Any) -> Fate {
        let (Any::Pbft(Message::Request { batch }) | Any::Forward(forward::Message::Batch { batch, .. })) =
            message
        else {
            return Fate::Pass;
        };
        let node = batch.origin.node;
        let may_suffer = !scene.corrupted.contains(node) && node != OPERATOR;
        let is_victim = may_suffer && *self.victim.get_or_insert(node) == node;
        if is_victim { self.fate } else { Fate::Pass }
    }
}

//! Attacks by omission: a node appears crashed to some peers and healthy to others.

use super::{AttackContext, Outbound, Strategy};
use quorate_core::base::{NodeId, NodeSet};
use quorate_core::limits::is_client;
use quorate_core::wire::Message as Any;
use quorate_core::wire::pbft::Message;

/// An attack that sends nothing to anybody, including native clients.
pub struct Mute;

impl Strategy for Mute {
    fn rewrite(&mut self, _: &mut AttackContext, _: Outbound, _: &mut Vec<Outbound>) {}
}

/// An attack that withholds messages from some nodes, or all messages of one kind.
pub struct Silent {
    /// The nodes that get no messages.
    to: NodeSet,
    /// The kind of message that no node gets.
    kind: Option<u8>,
}

impl Silent {
    /// Either sends nothing to `f` correct nodes, so that the rest still form a quorum, or withholds one kind
    /// of message from all nodes.
    pub fn to_some(context: &mut AttackContext) -> Silent {
        if context.prng.chance(1, 2) {
            return Silent { to: NodeSet::default(), kind: Some(context.prng.below(KINDS) as u8) };
        }
        let mut to = NodeSet::default();
        while to.len() < context.quorum.f() {
            let victim = context.any_correct();
            to.insert(victim);
        }
        Silent { to, kind: None }
    }
    /// Whether `to` gets no messages. If any node is left out, native clients are too, so that they need the
    /// victims' replies for a quorum (Berger, Reiser and Bessani, SRDS 2021).
    fn is_kept_from(&self, to: NodeId) -> bool {
        self.to.contains(to) || (!self.to.is_empty() && is_client(to))
    }
}

/// The number of message kinds that can be withheld.
const KINDS: u64 = 8;

fn kind_of(message: &Any) -> Option<u8> {
    let Any::Pbft(message) = message else { return None };
    Some(match message {
        Message::PrePrepare { .. } => 0,
        Message::Prepare { .. } => 1,
        Message::Collected(_) => 7,
        Message::Commit { .. } => 2,
        Message::Checkpoint { .. } | Message::CosignedCheckpoint { .. } => 3,
        Message::ViewChange(_) => 4,
        Message::NewView(_) => 5,
        Message::Status(_) | Message::Idle { .. } | Message::Decided { .. } | Message::Have { .. } => 6,
        Message::Want { .. } | Message::Request { .. } | Message::Shown { .. } => return None,
        Message::Body { .. } | Message::Holds { .. } => return None,
        Message::Accuse { .. }
        | Message::EpochVote(_)
        | Message::CosignedEpochVote(..)
        | Message::EpochCertificate(_) => return None,
        Message::ChunkRequest { .. } | Message::Chunk { .. } | Message::MacVotes(_) => return None,
    })
}

impl Strategy for Silent {
    fn rewrite(&mut self, _: &mut AttackContext, send: Outbound, out: &mut Vec<Outbound>) {
        let is_left_out = self.kind.is_some() && kind_of(&send.message) == self.kind;
        if !self.is_kept_from(send.to) && !is_left_out {
            out.push(send);
        }
    }
}

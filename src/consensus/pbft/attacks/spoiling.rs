//! Attack with invalid MACs: the primary can forward the attacker's votes, but only some receivers can verify
//! them.

use super::{AttackContext, Outbound, Strategy, outbound};
use quorate_core::base::NodeId;
use quorate_core::crypto::Mac;
use quorate_core::wire::Message as Any;
use quorate_core::wire::pbft::{MacVotes, Message, Phase, vote_mac_input};

/// An attack that sends votes whose MACs are valid for only some receivers.
pub struct Spoiling {
    /// The MACs are valid for the nodes with ids up to this one.
    convinced: u64,
}

impl Spoiling {
    /// Picks a random variant of the attack.
    pub fn new(context: &mut AttackContext) -> Spoiling {
        let nodes = context.nodes as u64;
        Spoiling { convinced: context.prng.below(nodes) }
    }
}

impl Strategy for Spoiling {
    fn rewrite(&mut self, context: &mut AttackContext, said: Outbound, out: &mut Vec<Outbound>) {
        let (phase, view, votes) = match said.message {
            Any::Pbft(Message::Prepare { view, ref votes }) => (Phase::Prepare, view, votes.clone()),
            Any::Pbft(Message::Commit { view, ref votes }) => (Phase::Commit, view, votes.clone()),
            _ => return out.push(said),
        };
        if said.to != context.primary_of(view) {
            return;
        }
        let mac = |vote, node: NodeId| match u64::from(node.0) <= self.convinced {
            true => context.mac(said.from, node, &vote_mac_input(context.group, phase, view, vote)),
            false => Mac::default(),
        };
        let macs = votes.iter().flat_map(|vote| context.all().map(move |node| mac(vote, node))).collect();
        out.push(outbound(said.from, said.to, Message::MacVotes(MacVotes { phase, view, votes, macs })));
    }
}

//! Attack with invalid MACs. In a large group, the primary collects and forwards the votes, each with one MAC
//! per receiver. Only some of the attacker's MACs are valid, so only some receivers can verify its votes.

use super::{AttackContext, Outbound, Strategy, outbound};
use quorate_core::base::NodeId;
use quorate_core::crypto::Mac;
use quorate_core::wire::Message as Any;
use quorate_core::wire::pbft::{MacVotes, Message, Phase, vote_mac_input};

/// An attack that sends votes whose MACs are valid for only some receivers.
pub struct Spoiling {
    /// The MACs are valid for the nodes with ids up to this one.
    valid_up_to: u64,
}

impl Spoiling {
    /// Picks a random variant of the attack.
    pub fn new(context: &mut AttackContext) -> Spoiling {
        let nodes = context.nodes as u64;
        Spoiling { valid_up_to: context.prng.below(nodes) }
    }
}

impl Strategy for Spoiling {
    fn rewrite(&mut self, context: &mut AttackContext, send: Outbound, out: &mut Vec<Outbound>) {
        let (phase, view, votes) = match send.message {
            Any::Pbft(Message::Prepare { view, ref votes }) => (Phase::Prepare, view, votes.clone()),
            Any::Pbft(Message::Commit { view, ref votes }) => (Phase::Commit, view, votes.clone()),
            _ => return out.push(send),
        };
        if send.to != context.primary_of(view) {
            return;
        }
        let mac = |vote, node: NodeId| match u64::from(node.0) <= self.valid_up_to {
            true => context.mac(send.from, node, &vote_mac_input(context.group, phase, view, vote)),
            false => Mac::default(),
        };
        let macs = votes.iter().flat_map(|vote| context.all().map(move |node| mac(vote, node))).collect();
        out.push(outbound(send.from, send.to, Message::MacVotes(MacVotes { phase, view, votes, macs })));
    }
}

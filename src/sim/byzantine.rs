//! Chooses the Byzantine nodes of a simulated cluster and their attacks, from a seed or as a test specifies.
//! The attacks are those of [`quorate_consensus::pbft::attacks`], which real nodes can run too.

pub use quorate_consensus::pbft::attacks::{Attack, PbftAttackers, mutate, sign};

use super::adversary::{Adversary, MessageFate, Outbound};
use super::host::{Common, keys};
use super::options::{Fault, Options, ProtocolName};
use quorate_core::base::{Arrange, Instant, NodeId, NodeSet, Prng};
use quorate_core::wire::Message;

/// Creates the attackers for the `corrupted` nodes of a cluster.
///
/// # Panics
///
/// If no node is corrupted, or more than the group tolerates.
pub(crate) fn among(prng: Prng, common: &Common, corrupted: NodeSet, attacks: &[Attack]) -> PbftAttackers {
    let keys = corrupted.iter().map(|node| (node, keys(node, common.nodes))).collect();
    PbftAttackers::new(prng, common.nodes, common.pbft.clone(), keys, attacks)
}

/// Draws the corrupted nodes and their attacks at random. Some seeds have none.
pub(crate) fn draw(mut prng: Prng, common: &Common, options: &Options) -> Option<PbftAttackers> {
    let f = common.pbft.faulty_max.unwrap_or((common.nodes.max(1) - 1) / 3);
    let is_drawn = prng.chance(2, 3) && options.faults.has(Fault::Byzantine);
    if !is_drawn || f == 0 || common.protocol != ProtocolName::Pbft {
        return None;
    }
    let count = if prng.chance(2, 3) { f } else { 1 + prng.below(f as u64) as usize };
    let mut corrupted = NodeSet::default();
    while corrupted.len() < count {
        corrupted.insert(NodeId(1 + prng.below(common.nodes as u64) as u8));
    }
    let count = 1 + prng.below(3);
    // Skip the attacks on a store, because this simulation does not compare replies.
    let all: Vec<Attack> = Attack::ALL.iter().copied().filter(|attack| !attack.falsifies_replies()).collect();
    let any = |_| all[prng.below(all.len() as u64) as usize];
    let mut attacks: Vec<Attack> = (0..count).map(any).collect();
    attacks.arrange();
    attacks.dedup();
    let seed = prng.next_u64();
    Some(among(Prng::from_seed(seed), common, corrupted, &attacks))
}

impl Adversary for PbftAttackers {
    fn corrupted(&self) -> NodeSet {
        self.corrupted()
    }
    fn instead(&mut self, now: Instant, send: Outbound, out: &mut Vec<Outbound>) {
        self.instead(now, send, out);
    }
    fn hears(&mut self, now: Instant, from: NodeId, _: NodeId, message: &Message) -> MessageFate {
        self.hears(now, from, message)
    }
    fn unasked(&mut self, _: Instant, out: &mut Vec<Outbound>) {
        self.unasked(out);
    }
    fn fate(&mut self, now: Instant, from: NodeId, to: NodeId, message: &Message) -> MessageFate {
        self.fate(now, from, to, message)
    }
    fn calm(&mut self) {
        self.calm();
    }
}

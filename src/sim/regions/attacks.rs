//! The Byzantine region, which is region 0. It either runs twice, after Twins (Bano and others, 2021), or makes one of PBFT's attacks on the
//! overlay. Each false message may come from any of its nodes.

use super::cluster::{Cluster, Shape};
use crate::byzantine::{self, Liars};
use crate::host::Common;
use quorate_core::base::{GROUP_ONE, GroupId, NodeId, NodeSet, Prng, Slot, Term};
use quorate_core::protocol::bft::{Fate, Word};
use quorate_core::wire::{Message, raft};
use std::time::Duration;

pub(super) struct Byzantine {
    attacker: Option<Liars>,
    /// The regions that each copy of region 0 reaches, as bits.
    audiences: [u64; 2],
}

impl Byzantine {
    pub fn new(shape: &Shape, prng: Prng) -> Byzantine {
        let overlay = Common { nodes: shape.regions, ..shape.global.clone() };
        let attack = shape.byzantine.flatten();
        let attacker =
            attack.map(|attack| byzantine::among(prng, &overlay, NodeSet::from_iter([NodeId(1)]), &[attack]));
        Byzantine { attacker, audiences: [u64::MAX; 2] }
    }
    pub fn reaches(&self, is_twin: bool, region: usize) -> bool {
        self.audiences[usize::from(is_twin)] >> region & 1 == 1
    }
}

impl Cluster {
    /// Deals the other regions out to the two copies of a twinned region. Some hear both.
    pub(super) fn shuffle_twins(&mut self) {
        if self.shape.byzantine == Some(None) {
            let (first, both) = (self.prng.next_u64(), self.prng.next_u64() & self.prng.next_u64());
            self.change(|cluster| cluster.byzantine.audiences = [first | both, !first | both]);
        }
    }

    /// A message leaves its node, unless the attacker replaces it.
    pub(super) fn send(&mut self, from: usize, to: NodeId, group: GroupId, message: Message) {
        let regions = [self.nodes[from].region, self.shape.region_of(to)];
        let Some(attacker) = self.byzantine.attacker.as_mut().filter(|_| regions[0] != regions[1]) else {
            return self.transmit(from, to, (group, &message), 0);
        };
        let [sender, receiver] = regions.map(|region| NodeId(region as u8 + 1));
        let mut words = Vec::new();
        let fate = if regions[0] == 0 {
            let word = Word { from: sender, to: receiver, message: message.clone(), after: Duration::ZERO };
            attacker.instead(self.now, word, &mut words);
            Fate::Lose
        } else {
            // The attacker learns of every message, but controls only its own links.
            attacker.fate(self.now, sender, receiver, &message);
            if regions[1] == 0 { attacker.hears(self.now, sender, &message) } else { Fate::Pass }
        };
        attacker.unasked(&mut words);
        match fate {
            Fate::Pass => self.transmit(from, to, (group, &message), 0),
            Fate::Hold(time) => self.transmit(from, to, (group, &message), time.as_micros() as u64),
            Fate::Lose => (),
        }
        for word in words.into_iter().filter(|word| word.to != NodeId(1)) {
            let is_replacement = regions[0] == 0 && word.to == receiver;
            self.send_false(is_replacement.then_some((from, to)), word);
        }
    }

    /// Sends over `link`, or else to all nodes of the addressed region.
    fn send_false(&mut self, link: Option<(usize, NodeId)>, word: Word) {
        let any = self.prng.below(self.shape.region_size as u64) as usize * self.shape.regions;
        let region = self.shape.members(self.shape.region_of(word.to));
        let (from, targets) = link.map_or((any, region), |(from, to)| (from, NodeSet::from_iter([to])));
        for to in targets.iter() {
            self.transmit(from, to, (GROUP_ONE, &word.message), word.after.as_micros() as u64);
            if self.prng.chance(1, 50) {
                // A node that believed this would follow a leader of another region.
                let forged = raft::Message::Heartbeat { term: Term(1 << 20), commit: Slot::ZERO, round: 0 };
                self.transmit(any, to, (GROUP_ONE, &forged.into()), 0);
            }
        }
    }
}

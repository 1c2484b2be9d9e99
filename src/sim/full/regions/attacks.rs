//! A Byzantine region. It either runs twice, as in Twins (Bano et al., 2021), or runs one of the PBFT attacks
//! on the *overlay*, the PBFT group whose replicas are the regions. Each false message may come from any of
//! its nodes.

use crate::byzantine::{Attack, PbftAttackers};
use crate::full::event::Event;
use crate::full::inspect::{id, index};
use crate::full::node::Node;
use crate::full::world::World;
use crate::network::Network;
use quorate_consensus::bft::{MessageFate, Outbound, Quorum};
use quorate_consensus::pbft;
use quorate_consensus::registry::Settings;
use quorate_core::base::{GroupId, Instant, Prng, Slot, Term, level};
use quorate_core::crypto::Keyring;
use quorate_core::wire::hop::Outgoing;
use quorate_core::wire::{Message, raft};
use std::time::Duration;

pub(in crate::full) enum Byzantine {
    Attacks(Box<PbftAttackers>),
    /// The regions that each copy reaches, as bits.
    Twinned([u64; 2]),
}

impl World {
    /// Makes the Byzantine region attack, or else run twice. It is the first primary.
    pub(in crate::full) fn corrupt_region(&mut self, attack: Option<Attack>) {
        let (region, group) = self.swarm.byzantine_region.zip(self.regions.group).expect("it has both");
        let Some(attack) = attack else { return self.add_twins(region) };
        let keys = Keyring::new(self.common.secrets[region].signing(), self.common.genesis().signing_keys());
        let mut settings =
            Settings { quorum: Quorum::most(self.swarm.regions), ..self.common.config.protocol_settings() };
        settings.pbft.sizes = self.swarm.sizes.pbft;
        let (prng, options) =
            (Prng::from_seed(self.prng.next_u64()), pbft::Options::from_settings(&settings));
        let attackers =
            PbftAttackers::new(prng, self.swarm.regions, options, [(id(region), keys)].into(), &[attack]);
        self.regions.byzantine =
            Some(Byzantine::Attacks(Box::new(attackers.in_group(group).with_leader_offset(Some(region)))));
    }

    fn add_twins(&mut self, region: usize) {
        for original in self.nodes_of(region) {
            self.plan(self.now, Event::Start { node: self.nodes.len() });
            self.nodes.push(Node::new(original, &self.common, 1000, 0, self.nodes[original].wall));
            self.outside.push(Default::default());
        }
        self.network = Network::new(self.nodes.len());
        self.regions.byzantine = Some(Byzantine::Twinned([u64::MAX; 2]));
    }

    /// Whether a node belongs to the second copy of a twinned region. Such a node has no connections, because
    /// a handshake would expose it.
    pub(in crate::full) fn is_twin(&self, node: usize) -> bool {
        self.nodes[node].index != node
    }

    /// Randomly assigns the other regions to the two copies of a twinned region. Some hear both.
    pub(in crate::full) fn shuffle_twins(&mut self) {
        if let Some(Byzantine::Twinned(audiences)) = &mut self.regions.byzantine {
            let (first, both) = (self.prng.next_u64(), self.prng.next_u64() & self.prng.next_u64());
            *audiences = [first | both, !first | both];
        }
    }

    /// Returns the message unless the Byzantine region has intercepted it.
    pub(in crate::full) fn attack(&mut self, from: usize, outgoing: Outgoing) -> Option<Outgoing> {
        let is_attacked =
            Some(outgoing.group) == self.regions.group && !matches!(outgoing.message, Message::Forward(_));
        let (to, group, now) = (index(outgoing.to), outgoing.group, Instant(self.now));
        let [sender, receiver] = [from, to].map(|node| id(self.region_of(node)));
        let attacker = match &mut self.regions.byzantine {
            Some(Byzantine::Attacks(attacker)) if is_attacked && sender != receiver => attacker,
            &mut Some(Byzantine::Twinned(audiences)) if is_attacked => {
                self.send_among_twins(from, &outgoing, audiences);
                return None;
            }
            _ => return (!self.is_twin(from)).then_some(outgoing),
        };
        let (mut sends, corrupted, message) = (Vec::new(), attacker.corrupted(), outgoing.message.clone());
        let fate = if corrupted.contains(sender) {
            attacker.instead(
                now,
                Outbound { from: sender, to: receiver, message, after: Duration::ZERO },
                &mut sends,
            );
            MessageFate::Lose
        } else {
            // The attacker learns of every message, but controls only its own links.
            attacker.fate(now, sender, receiver, &message);
            if corrupted.contains(receiver) {
                attacker.hears(now, sender, &message)
            } else {
                MessageFate::Pass
            }
        };
        attacker.unasked(&mut sends);
        for send in sends.into_iter().filter(|send| !corrupted.contains(send.to)) {
            let is_replacement = corrupted.contains(sender) && send.to == receiver;
            self.send_false(is_replacement.then_some((from, to)), group, &send);
        }
        if let MessageFate::Hold(time) = fate {
            self.transmit(from, to, outgoing.clone(), time.as_nanos() as u64);
        }
        (fate == MessageFate::Pass).then_some(outgoing)
    }

    /// Delivers a message in a run with a twinned region. The two copies never communicate, and each reaches
    /// only its assigned regions.
    fn send_among_twins(&mut self, from: usize, outgoing: &Outgoing, audiences: [u64; 2]) {
        if let Some(instance) = self.nodes[from].instance.as_ref().filter(|_| self.is_twin(from)) {
            // Pretend that the twin's links are up, because a replica that believes that it has no links does
            // not lead.
            instance.peers[0].values().for_each(|peer| peer.level.set(level::NEWEST));
        }
        for to in 0..self.nodes.len() {
            let reaches =
                |copy, other| audiences[usize::from(self.is_twin(copy))] >> self.region_of(other) & 1 == 1;
            let is_heard = match (self.is_byzantine(from), self.is_byzantine(to)) {
                (true, true) => self.is_twin(from) == self.is_twin(to),
                (true, false) => reaches(from, to),
                (false, true) => reaches(to, from),
                (false, false) => true,
            };
            if is_heard && self.nodes[to].id() == outgoing.to {
                self.transmit(from, to, outgoing.clone(), 0);
            }
        }
    }

    /// Sends an attacker's message between the two nodes of `link`, or else from a random Byzantine node to
    /// all nodes of the addressed region.
    fn send_false(&mut self, link: Option<(usize, usize)>, group: GroupId, send: &Outbound) {
        let own = self.nodes_of(index(send.from));
        let any = own[self.prng.below(own.len() as u64) as usize];
        let (from, targets) =
            link.map_or((any, self.nodes_of(index(send.to))), |(from, to)| (from, vec![to]));
        for to in targets {
            let outgoing = |message| Outgoing { to: id(to), group, message };
            self.transmit(from, to, outgoing(send.message.clone()), send.after.as_nanos() as u64);
            if self.prng.chance(1, 50) {
                // Also forge a Raft heartbeat. A node that believed it would follow a leader of another
                // region.
                let forged = raft::Message::Heartbeat { term: Term(1 << 20), commit: Slot::ZERO, round: 0 };
                self.transmit(any, to, outgoing(forged.into()), 0);
            }
        }
    }
}

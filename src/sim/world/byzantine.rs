//! Routes messages through the adversary, which can delay or drop them and controls the Byzantine nodes.

use super::group::{FIRST, ReplicaIndex};
use super::node::{id_of, index_of};
use super::{AttackOutcome, Event, World};
use crate::adversary::{Adversary, MessageFate, Outbound};
use crate::asynchronous::scheduler::Strategy;
use crate::coverage::Reached;
use crate::options::{Faults, Options, ProtocolName};
use crate::violation::hold;
use quorate_consensus::Fault;
use quorate_consensus::bft::Attack;
use quorate_core::base::{NodeId, NodeSet, Prng};
use quorate_core::wire::{Message, pbft};
use std::time::Duration;

const ACCUSATION: &str = "no-correct-node-is-accused";

impl World {
    /// Installs an adversary that sees all messages of group 1. A node that it corrupts stays correct in the
    /// other groups.
    pub(super) fn install_adversary(&mut self, adversary: Box<dyn Adversary>) {
        let group = &mut self.groups[FIRST];
        group.corrupted = adversary.corrupted();
        group.checks.corrupt(group.corrupted);
        group.adversary = Some(adversary);
    }

    /// Iterates over the correct replicas of group 1.
    pub(super) fn correct(&self) -> impl Iterator<Item = ReplicaIndex> + use<> {
        self.places(FIRST, !(self.groups[FIRST].corrupted.0 >> 1))
    }

    pub(super) fn is_corrupted(&self, place: ReplicaIndex) -> bool {
        self.groups[place.group].corrupted.contains(id_of(place.node))
    }

    /// Records that a correct node reports a protocol violation. The accused node must be Byzantine.
    pub(super) fn accuse(&mut self, place: ReplicaIndex, Fault { peer, kind, .. }: &Fault) {
        let is_byzantine = self.groups[place.group].corrupted.contains(*peer);
        hold!(ACCUSATION, is_byzantine, "node {} accuses {peer} of {kind:?}", place.node + 1);
        self.accused.insert(*peer);
        self.saw(Reached::Accused);
    }

    /// Sends a message, through the group's adversary if there is one.
    pub(super) fn send_via_adversary(&mut self, place: ReplicaIndex, to: NodeId, mut message: Message) {
        randomize_awaited(&mut message);
        let (from, corrupted) = (id_of(place.node), self.groups[place.group].corrupted);
        let Some(mut adversary) = self.groups[place.group].adversary.take() else {
            return self.transmit(place, to, message, None);
        };
        let mut sends = Vec::new();
        if corrupted.contains(from) {
            let wanted = Outbound { from, to, message, after: Duration::ZERO };
            adversary.instead(self.now, wanted.clone(), &mut sends);
            let is_faulty = !is_as_intended(&wanted, &sends, self.swarm.common.nodes);
            self.groups[place.group].checks.coverage.saw_times(Reached::FaultyAction, is_faulty.into());
        } else {
            let mut fate = match corrupted.contains(to) {
                true => adversary.hears(self.now, from, to, &message),
                false => MessageFate::Pass,
            };
            self.groups[place.group]
                .checks
                .coverage
                .saw_times(Reached::FaultyAction, (fate != MessageFate::Pass).into());
            if fate == MessageFate::Pass {
                fate = adversary.fate(self.now, from, to, &message);
            }
            match fate {
                MessageFate::Lose if corrupted.contains(to) => (),
                MessageFate::Lose => self.drop_message(place, to),
                MessageFate::Pass if adversary.keeps(self.now, from, to, &message) => self.saw(Reached::Held),
                MessageFate::Pass => self.transmit(place, to, message, None),
                MessageFate::Hold(time) => {
                    self.saw(Reached::Held);
                    self.transmit(place, to, message, Some(time));
                }
            }
        }
        let answers = sends.len();
        adversary.unasked(self.now, &mut sends);
        self.groups[place.group]
            .checks
            .coverage
            .saw_times(Reached::FaultyAction, (sends.len() - answers) as u64);
        sends.retain(|send| !adversary.keeps(self.now, send.from, send.to, &send.message));
        self.groups[place.group].adversary = Some(adversary);
        sends.into_iter().for_each(|send| self.say(place.group, send));
        self.release();
    }

    /// Sends the messages that the adversary no longer keeps.
    pub(super) fn release(&mut self) {
        let Some(adversary) = &mut self.groups[FIRST].adversary else { return };
        let mut sends = Vec::new();
        if let Some(at) = adversary.release(self.now, &mut sends).filter(|_| self.release_at <= self.now) {
            self.release_at = at;
            self.plan(at, 0, Event::Release);
        }
        for Outbound { from, to, message, .. } in sends {
            if let Some(place) = self.place(FIRST, index_of(from)) {
                self.transmit(place, to, message, None);
            }
        }
    }

    /// Sends a message from a Byzantine node. Messages to itself are skipped.
    fn say(&mut self, group: usize, Outbound { from, to, message, after }: Outbound) {
        assert!(
            self.groups[group].corrupted.contains(from),
            "links are authentic: nobody speaks as node {from}"
        );
        if from != to {
            let place = self.place(group, index_of(from)).expect("a corrupted node is a member");
            self.transmit(place, to, message, Some(after));
        }
    }
}

/// Randomizes, for every second batch, the replicas whose replies the client awaits. That field is not
/// authenticated, so it may hold any value.
fn randomize_awaited(message: &mut Message) {
    let Message::Pbft(pbft::Message::PrePrepare { proposals, .. }) = message else { return };
    for proposal in proposals.iter_mut().filter(|proposal| proposal.entry.sequence.is_multiple_of(2)) {
        proposal.awaited = NodeSet(Prng::from_seed(proposal.entry.slot.0).next_u64());
    }
}

/// Whether a Byzantine node sends what its core intended. Sending votes directly to all other nodes instead
/// of through a collector does not count as a faulty action.
fn is_as_intended(wanted: &Outbound, sends: &[Outbound], nodes: usize) -> bool {
    let Message::Pbft(pbft::Message::MacVotes(mac_votes)) = &wanted.message else {
        return sends == std::slice::from_ref(wanted);
    };
    let says = |send: &Outbound| match &send.message {
        Message::Pbft(pbft::Message::Prepare { view, votes }) => {
            (mac_votes.phase, mac_votes.view, &mac_votes.votes) == (pbft::Phase::Prepare, *view, votes)
        }
        Message::Pbft(pbft::Message::Commit { view, votes }) => {
            (mac_votes.phase, mac_votes.view, &mac_votes.votes) == (pbft::Phase::Commit, *view, votes)
        }
        _ => false,
    };
    sends.len() == nodes - 1 && sends.iter().all(|send| send.after == wanted.after && says(send))
}

/// A run of four replicas without other faults, in which node 4 plays `attacks` and the scheduler follows `strategy`.
pub fn run_directed(seed: u64, attacks: &[Attack], strategy: Strategy) -> AttackOutcome {
    let options = Options {
        protocol: ProtocolName::Honeybadger,
        nodes: Some(4),
        faults: Faults::NONE,
        ..Options::of(6000)
    };
    let (corrupted, delay_max) = (NodeSet::from_iter([NodeId(4)]), Duration::from_millis(200));
    World::run_scheduled(seed, &options, (corrupted, attacks), (strategy, delay_max))
}

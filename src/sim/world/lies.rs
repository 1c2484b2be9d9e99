//! What an adversary makes of a run: which words leave, and whose.

use super::World;
use crate::adversary::{Adversary, Fate, Word};
use crate::coverage::Reached;
use crate::host::Host;
use crate::violation::hold;
use quorate_core::base::{NodeId, NodeSet, Prng};
use quorate_core::protocol::{Fault, FaultKind};
use quorate_core::wire::{Message, pbft};
use std::time::Duration;

const ACCUSATION: &str = "no-correct-node-is-accused";

impl World {
    /// From now on somebody sees all messages.
    pub(super) fn face(&mut self, adversary: Box<dyn Adversary>) {
        self.corrupted = adversary.corrupted();
        self.checks.corrupt(self.corrupted);
        self.adversary = Some(adversary);
    }

    /// Nodes of which something is demanded.
    pub(super) fn correct(&self) -> impl Iterator<Item = &Host> {
        self.hosts.iter().filter(|host| !self.corrupted.contains(host.id()))
    }

    pub(super) fn is_corrupted(&self, node: usize) -> bool {
        self.corrupted.contains(self.hosts[node].id())
    }

    /// A correct node accuses another of a misdeed: a liar, or something is wrong with the accuser.
    pub(super) fn accuse(&mut self, node: usize, Fault { peer, kind, .. }: &Fault) {
        // Who is in another epoch signs with another key, or is no member yet: that is no lie.
        let is_of_epochs = matches!(kind, FaultKind::BadSignature | FaultKind::NotMember);
        if self.is_amended() && is_of_epochs && !self.corrupted.contains(*peer) {
            return;
        }
        let is_liar = self.corrupted.contains(*peer);
        hold!(ACCUSATION, is_liar, "node {} accuses {peer} of {kind:?}", node + 1);
        self.accused.insert(*peer);
        self.saw(Reached::Accused);
    }

    /// A message leaves its node.
    pub(super) fn leave(&mut self, node: usize, to: NodeId, mut message: Message) {
        name_awaited(&mut message);
        let from = self.hosts[node].id();
        let Some(mut adversary) = self.adversary.take() else {
            return self.transmit(node, to, message, None);
        };
        let mut words = Vec::new();
        if self.corrupted.contains(from) {
            let wanted = Word { from, to, message, after: Duration::ZERO };
            adversary.instead(self.now, wanted.clone(), &mut words);
            let is_lie = !is_as_wanted(&wanted, &words, self.swarm.common.nodes);
            self.checks.coverage.saw_times(Reached::Lied, is_lie.into());
        } else {
            let mut fate = match self.corrupted.contains(to) {
                true => adversary.hears(self.now, from, to, &message),
                false => Fate::Pass,
            };
            self.checks.coverage.saw_times(Reached::Lied, (fate != Fate::Pass).into());
            if fate == Fate::Pass {
                fate = adversary.fate(self.now, from, to, &message);
            }
            match fate {
                Fate::Lose => (),
                Fate::Pass => self.transmit(node, to, message, None),
                Fate::Hold(time) => {
                    self.saw(Reached::Held);
                    self.transmit(node, to, message, Some(time));
                }
            }
        }
        let answers = words.len();
        adversary.unasked(self.now, &mut words);
        self.checks.coverage.saw_times(Reached::Lied, (words.len() - answers) as u64);
        self.adversary = Some(adversary);
        words.into_iter().for_each(|word| self.say(word));
    }

    /// A corrupted node says something. Among themselves they need no network.
    fn say(&mut self, Word { from, to, message, after }: Word) {
        assert!(self.corrupted.contains(from), "links are authentic: nobody speaks as node {from}");
        if from != to {
            self.transmit(from.0 as usize - 1, to, message, Some(after));
        }
    }
}

/// Whose replies the client of every second batch waits for: nobody vouches for that, so it may be anybody's.
fn name_awaited(message: &mut Message) {
    let Message::Pbft(pbft::Message::PrePrepare { proposals, .. }) = message else { return };
    for proposal in proposals.iter_mut().filter(|proposal| proposal.entry.sequence.is_multiple_of(2)) {
        proposal.awaited = NodeSet(Prng::from_seed(proposal.entry.slot.0).next_u64());
    }
}

/// Whether a corrupted node says what its replica wanted to say. Votes that a collector would pass on it tells each of the others itself,
/// which is no lie.
fn is_as_wanted(wanted: &Word, words: &[Word], nodes: usize) -> bool {
    let Message::Pbft(pbft::Message::Ballot(ballot)) = &wanted.message else {
        return words == std::slice::from_ref(wanted);
    };
    let says = |word: &Word| match &word.message {
        Message::Pbft(pbft::Message::Prepare { view, votes }) => {
            (ballot.phase, ballot.view, &ballot.votes) == (pbft::Phase::Prepare, *view, votes)
        }
        Message::Pbft(pbft::Message::Commit { view, votes }) => {
            (ballot.phase, ballot.view, &ballot.votes) == (pbft::Phase::Commit, *view, votes)
        }
        _ => false,
    };
    words.len() == nodes - 1 && words.iter().all(|word| word.after == wanted.after && says(word))
}

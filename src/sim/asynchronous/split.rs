//! [`Split`]: MacBrough's attack on binary agreement (amiller/HoneyBadgerBFT#59). Without the CONF step, in which members exchange their sets of accepted values before they reveal the coin, the agreement never ends.
//!
//! One correct member is the *laggard*. In each round:
//!
//! 1. Half of the other correct members accept `false` first and half accept `true` first. They end with both
//!    values and adopt the coin.
//! 2. Their shares reveal the coin. Until then, the laggard receives nothing of the round.
//! 3. The laggard receives only the opposite of the coin, and adopts that. So the estimates differ again, and
//!    nobody has decided.
//!
//! With CONF, the laggard must wait for the sets of the others, which hold both values, so it adopts the coin
//! too.
//!
//! A variant gives the laggard only the coin's value in round 0, so that it decides alone. The Byzantine
//! members then fall silent, and the others depend on the votes of a member that has decided.

use quorate_consensus::honeybadger::attacks::{Packet, Target, invalid_share};
use quorate_consensus::honeybadger::{Bits, Content, Message, Vote};
use quorate_core::base::{NodeId, NodeSet, SortedMap};
use quorate_core::crypto::threshold::Combiner;

/// The attack forgets its oldest rounds beyond this many.
const ROUNDS_MAX: usize = 1024;

pub(super) struct Split {
    target: Target,
    corrupted: NodeSet,
    /// The attacked agreement is about this Byzantine member's proposal.
    proposer: NodeId,
    laggard: NodeId,
    /// Selects the variant in which the laggard decides alone in round 0.
    decides_alone: bool,
    /// By epoch and round.
    rounds: SortedMap<(u64, u8), Round>,
}

/// What the correct members have sent in a round.
#[derive(Default)]
struct Round {
    /// The senders of an `Estimate` vote, by its value.
    estimates: [NodeSet; 2],
    /// The senders of an `Accepted` vote.
    accepted: NodeSet,
    /// Those that have finished waiting for `Accepted` votes.
    finished: NodeSet,
    shares: Combiner,
    coin: Option<bool>,
}

impl Split {
    pub fn new(target: Target, corrupted: NodeSet, decides_alone: bool) -> Split {
        let proposer = corrupted.iter().next().expect("the attack needs a Byzantine member");
        let laggard = target.members.iter().find(|id| !corrupted.contains(*id)).expect("a member is correct");
        Split { target, corrupted, proposer, laggard, decides_alone, rounds: SortedMap::new() }
    }

    /// Whether the message belongs to the attacked agreement.
    pub fn concerns(&self, packet: &Packet) -> bool {
        packet.message.proposer == self.proposer
            && matches!(packet.message.content, Content::Vote(..) | Content::Decided(_))
    }

    /// Records a correct member's vote. Once the coin is known, makes the Byzantine members vote for the
    /// value that the laggard is to adopt.
    pub fn observe(&mut self, packet: &Packet, out: &mut Vec<Packet>) {
        let Packet { from, epoch, .. } = *packet;
        let Content::Vote(number, vote) = packet.message.content else { return };
        if !self.concerns(packet) || (self.decides_alone && 0 < number) {
            return;
        }
        if !self.rounds.contains_key(&(epoch, number)) {
            self.open(epoch, number, out);
        }
        if let Some(before) = number.checked_sub(1).and_then(|before| self.rounds.get_mut(&(epoch, before))) {
            before.finished.insert(from);
        }
        let round = self.rounds.entry((epoch, number)).or_default();
        match vote {
            Vote::Estimate(value) => round.estimates[usize::from(value)].insert(from),
            Vote::Accepted(_) => round.accepted.insert(from),
            Vote::Confirmed(_) => round.finished.insert(from),
            Vote::Coin(share) => {
                round.shares.add(from, share);
                round.finished.insert(from)
            }
        };
        if round.coin.is_none() {
            round.coin = self.target.coin(epoch, self.proposer, number, &mut round.shares);
            if let Some(coin) = round.coin {
                self.send(self.laggard, epoch, number, Vote::Accepted(coin == self.decides_alone), out);
            }
        }
    }

    /// Whether to hold a message back. A member other than the laggard gets estimates of only its first value
    /// until it has accepted that. The laggard gets no vote before the coin is known, and then only those for
    /// the value that it is to adopt.
    pub fn blocks(&self, packet: &Packet) -> bool {
        let Packet { to, epoch, .. } = *packet;
        if self.corrupted.contains(to) {
            return false;
        }
        let round = |number| self.rounds.get(&(epoch, number));
        let has_sent =
            |number, value| round(number).is_some_and(|r| r.estimates[usize::from(value)].contains(to));
        let has_begun = |number| has_sent(number, false) || has_sent(number, true);
        let is_attacked = packet.message.proposer == self.proposer;
        match packet.message.content {
            // The inputs must differ: the laggard votes against the proposal, and the others for it.
            Content::Ready(_) => is_attacked && to == self.laggard && !has_begun(0),
            Content::Vote(..) | Content::Decided(_) if to != self.laggard && !has_sent(0, true) => true,
            Content::Vote(number, vote) if is_attacked => round(number).is_some_and(|round| {
                if to != self.laggard {
                    return vote == Vote::Estimate(!self.first_value(to)) && !round.accepted.contains(to);
                }
                let Some(coin) = round.coin.filter(|_| has_begun(number)) else { return true };
                let unwanted = coin != self.decides_alone;
                (vote == Vote::Estimate(unwanted) && !round.accepted.contains(to))
                    || (vote == Vote::Accepted(unwanted) && !round.finished.contains(to))
            }),
            _ => false,
        }
    }

    /// Sends the Byzantine members' votes that do not depend on the coin.
    fn open(&mut self, epoch: u64, number: u8, out: &mut Vec<Packet>) {
        if ROUNDS_MAX <= self.rounds.len() {
            self.rounds.pop_first();
        }
        for to in self.correct() {
            let both = [Vote::Estimate(false), Vote::Estimate(true), Vote::Confirmed(Bits::Both)];
            let accepted = (to != self.laggard).then(|| Vote::Accepted(!self.first_value(to)));
            let share = (number % 3 == 2).then(|| Vote::Coin(invalid_share()));
            for vote in both.into_iter().chain(accepted).chain(share) {
                self.send(to, epoch, number, vote, out);
            }
        }
    }

    fn send(&self, to: NodeId, epoch: u64, number: u8, vote: Vote, out: &mut Vec<Packet>) {
        let message = Message { proposer: self.proposer, content: Content::Vote(number, vote) };
        out.extend(self.corrupted.iter().map(|from| Packet { from, to, epoch, message: message.clone() }));
    }

    /// The value that a member other than the laggard is made to accept first.
    fn first_value(&self, member: NodeId) -> bool {
        self.correct().take_while(|id| *id != member).count().is_multiple_of(2)
    }

    fn correct(&self) -> impl Iterator<Item = NodeId> {
        self.target.members.iter().filter(|id| !self.corrupted.contains(*id))
    }
}

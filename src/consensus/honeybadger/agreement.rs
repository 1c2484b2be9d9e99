//! Binary agreement (Mostéfaoui, Moumen and Raynal 2014), with the CONF step that a threshold coin needs.
//!
//! In each round a member broadcasts its estimate (BVAL in the paper, here `Estimate`), and accepts the
//! values that `2f + 1` members have sent. It broadcasts the first one (AUX, here `Accepted`). Before a real
//! coin, it also broadcasts the set of values that it has seen in those votes (CONF, here `Confirmed`). It
//! decides if it has seen only one value and that equals the round's common coin.
//!
//! Safety holds for any coin, so only every third round pays for a real one; the two before it use `true` and
//! `false`. Unanimous inputs are therefore decided without cryptography. A member takes part until `2f + 1`
//! have decided, because a slower one may still need its votes.

use super::{Bits, Content, InvalidShare, Output, Setup, Violation, Vote};
use quorate_core::base::canary::{self, Canary};
use quorate_core::base::{Digest, NodeId, NodeSet, SortedMap};
use quorate_core::crypto::threshold::{Base, Combiner};

pub(super) struct Agreement {
    /// Distinguishes the coins of this epoch from all others.
    epoch: Digest,
    proposer: NodeId,
    /// The round that this member is in, and its estimate there. `None` until it has an input.
    current: Option<(u8, bool)>,
    /// At most 256 rounds. They hold 85 real coins, each of which makes all estimates equal with probability 1/2.
    rounds: SortedMap<u8, Round>,
    decision: Option<bool>,
    /// The members that have announced a decision, by value.
    decided: Senders,
}

#[derive(Default)]
struct Round {
    estimates: Senders,
    /// Whether this member has sent the estimate `false`, and `true`.
    sent_estimates: [bool; 2],
    /// `bin_values` in the paper: the values that `2f + 1` members have sent, in the order in which they
    /// reached that count.
    accepted: Vec<bool>,
    has_sent_accepted: bool,
    accepted_votes: SetVotes,
    /// The values in the first `n - f` usable `Accepted` votes.
    values: Option<Bits>,
    confirmed_votes: SetVotes,
    /// The values in the first `n - f` usable `Confirmed` votes, and the curve point that members sign to
    /// make the coin.
    confirmed: Option<(Bits, Base)>,
    coin: Combiner,
}

/// The members that have sent `false`, and those that have sent `true`.
#[derive(Default)]
struct Senders([NodeSet; 2]);

/// Each member's first vote.
#[derive(Default)]
struct SetVotes(SortedMap<NodeId, Bits>);

impl Agreement {
    pub fn new(epoch: Digest, proposer: NodeId) -> Agreement {
        let (rounds, decided) = Default::default();
        Agreement { epoch, proposer, current: None, rounds, decision: None, decided }
    }

    pub fn decision(&self) -> Option<bool> {
        self.decision
    }

    /// Whether all correct members will decide without further messages from this one.
    pub fn has_halted(&self, setup: &Setup) -> bool {
        self.decision.is_some_and(|value| {
            canary::on(Canary::HaltAtDecision) || setup.amplifying() <= self.decided.count(value)
        })
    }

    /// Sets this member's input. Only the first call has an effect.
    pub fn input(&mut self, setup: &Setup, value: bool, out: &mut Output) {
        if self.current.is_none() {
            self.current = Some((0, value));
            self.advance(setup, out);
        }
    }

    pub fn on_vote(&mut self, setup: &Setup, from: NodeId, number: u8, vote: Vote, out: &mut Output) {
        if self.has_halted(setup) {
            return;
        }
        let (proposer, round) = (self.proposer, self.rounds.entry(number).or_default());
        match vote {
            // This also runs for rounds that this member has left, so that slower members accept the same values.
            Vote::Estimate(value) => {
                let count = round.estimates.add(from, value);
                if setup.quorum.weak() <= count {
                    round.send_estimate(value, |vote| out.send_all(proposer, Content::Vote(number, vote)));
                }
                if setup.amplifying() <= count && !round.accepted.contains(&value) {
                    round.accepted.push(value);
                }
            }
            Vote::Accepted(value) => round.accepted_votes.add(from, Bits::Only(value), out),
            Vote::Confirmed(values) => round.confirmed_votes.add(from, values, out),
            Vote::Coin(share) => round.coin.add(from, share),
        }
        self.advance(setup, out);
    }

    /// Handles a member's announcement of its decision. This member decides too once `f + 1` have announced
    /// the same value.
    pub fn on_decided(&mut self, setup: &Setup, from: NodeId, value: bool, out: &mut Output) {
        if setup.quorum.weak() <= self.decided.add(from, value) {
            self.decide(value, out);
            self.input(setup, value, out);
        }
        if self.has_halted(setup) {
            self.rounds.clear();
        }
    }

    fn decide(&mut self, value: bool, out: &mut Output) {
        if self.decision.is_none() {
            self.decision = Some(value);
            out.send_all(self.proposer, Content::Decided(value));
        }
    }

    fn advance(&mut self, setup: &Setup, out: &mut Output) {
        while let Some((number, estimate)) = self.current.filter(|_| !self.has_halted(setup)) {
            // After its decision, a member begins a round only when another member has. Usually all have
            // decided, and none begins one.
            if self.decision.is_some() && !self.rounds.contains_key(&number) {
                return;
            }
            let Some((values, coin)) = self.run_round(setup, number, estimate, out) else { return };
            if values == Bits::Only(coin) {
                self.decide(coin, out);
            }
            let Some(next) = number.checked_add(1) else { return };
            let estimate = match values {
                Bits::Only(value) if !canary::on(Canary::EstimateIsCoin) => value,
                _ => coin,
            };
            self.current = Some((next, estimate));
        }
    }

    /// Takes the steps of a round that are due. Returns the round's values and coin when it is complete.
    fn run_round(
        &mut self,
        setup: &Setup,
        number: u8,
        estimate: bool,
        out: &mut Output,
    ) -> Option<(Bits, bool)> {
        let (proposer, round) = (self.proposer, self.rounds.entry(number).or_default());
        let mut send = |vote| out.send_all(proposer, Content::Vote(number, vote));
        round.send_estimate(estimate, &mut send);
        let first = *round.accepted.first()?;
        if !std::mem::replace(&mut round.has_sent_accepted, true) {
            send(Vote::Accepted(first));
        }
        if number % 3 < 2 {
            return Some((round.accepted_votes.values(setup, &round.accepted)?, number.is_multiple_of(3)));
        }
        if round.values.is_none() {
            let values = *round.values.insert(round.accepted_votes.values(setup, &round.accepted)?);
            let is_widened = canary::on(Canary::ConfOfAccepted) && round.accepted.len() == 2;
            if !canary::on(Canary::NoConf) {
                send(Vote::Confirmed(if is_widened { Bits::Both } else { values }));
            }
        }
        // The coin stays secret until here. Otherwise the scheduler could learn it and still steer members to the opposite value.
        if round.confirmed.is_none() {
            let skips_wait = canary::on(Canary::NoConf) || canary::on(Canary::CoinEarly);
            let values = if skips_wait {
                round.values?
            } else {
                round.confirmed_votes.values(setup, &round.accepted)?
            };
            let base = coin_base(self.epoch, proposer, number);
            send(Vote::Coin(setup.coin.1.share(&base)));
            round.confirmed = Some((values, base));
        }
        let (values, base) = round.confirmed?;
        let invalid = |share| InvalidShare { proposer, round: Some(number), base: base.to_bytes(), share };
        let report = |member, share| out.faults.push((member, Violation::InvalidShare(invalid(share))));
        Some((values, round.coin.combine(&setup.coin.0, &base, report)?.coin()))
    }
}

/// Returns the curve point that members sign to make the coin of one round of the agreement on `proposer`'s
/// proposal.
pub fn coin_base(epoch: Digest, proposer: NodeId, round: u8) -> Base {
    let epoch = if canary::on(Canary::CoinReused) { Digest::default() } else { epoch };
    Base::of_message(&[&epoch.0[..], &[proposer.0, round]].concat())
}

impl Round {
    fn send_estimate(&mut self, value: bool, send: impl FnOnce(Vote)) {
        if !std::mem::replace(&mut self.sent_estimates[usize::from(value)], true) {
            send(Vote::Estimate(value));
        }
    }
}

impl Senders {
    /// Records a sender, and returns how many members have sent the value.
    fn add(&mut self, from: NodeId, value: bool) -> usize {
        self.0[usize::from(value)].insert(from);
        self.count(value)
    }
    fn count(&self, value: bool) -> usize {
        self.0[usize::from(value)].len()
    }
}

impl SetVotes {
    fn add(&mut self, from: NodeId, values: Bits, out: &mut Output) {
        if *self.0.entry(from).or_insert(values) != values {
            out.faults.push((from, Violation::Equivocation));
        }
    }

    /// The union of `n - f` votes that hold only accepted values; a single value if that is possible.
    fn values(&self, setup: &Setup, accepted: &[bool]) -> Option<Bits> {
        let count = |values| self.0.values().filter(|vote| **vote == values).count();
        let single =
            accepted.iter().map(|value| Bits::Only(*value)).find(|only| setup.live() <= count(*only));
        single.or((accepted.len() == 2 && setup.live() <= self.0.len()).then_some(Bits::Both))
    }
}

//! Tests HoneyBadgerBFT's epochs and binary agreements under random schedules, with `f` Byzantine members.
//!
//! An *epoch* is one run of the protocol, in which the members agree on a subset of their proposals. A
//! *shard* here is an erasure-coded fragment of a proposal, and a *share* is a member's part of a threshold
//! signature or decryption.

use super::agreement::Agreement;
use super::*;
use bytes::Bytes;
use quorate_core::base::{Digest, Prng};
use quorate_core::crypto::threshold::deal;
use std::collections::BTreeSet;

const EPOCH: Digest = Digest([7; 32]);

fn setups(n: usize) -> Vec<Setup> {
    let (members, quorum): (NodeSet, _) = ((1..=n as u8).map(NodeId).collect(), Quorum::most(n));
    let [coin, encryption] = [1, 2].map(|seed| deal(members, quorum.weak(), &[seed; 32]));
    let setup = |at: usize| Setup {
        me: coin.1[at].0,
        members,
        quorum,
        coin: (coin.0.clone(), coin.1[at].1.clone()),
        encryption: (encryption.0.clone(), encryption.1[at].1.clone()),
        proposal_bytes_max: 100,
    };
    (0..n).map(setup).collect()
}

/// What the first `f` members do.
#[derive(Clone, Copy, PartialEq, Debug)]
enum Attack {
    None,
    Silence,
    /// Sends each member its own random votes and shares.
    Noise,
    /// Sends one member the shard of another value.
    Equivocation,
    InvalidEncoding,
    InvalidCiphertext,
    InvalidEchoes,
}

/// Delivers messages in random order, sometimes twice, and those of one correct member late.
struct Network {
    prng: Prng,
    quorum: Quorum,
    attack: Attack,
    pending: Vec<(NodeId, NodeId, Message)>,
    faults: Vec<Violation>,
}

impl Network {
    fn new(seed: u64, quorum: Quorum, attack: Attack) -> Network {
        Network { prng: Prng::from_seed(seed), quorum, attack, pending: Vec::new(), faults: Vec::new() }
    }

    fn is_correct(&self, id: NodeId) -> bool {
        self.attack == Attack::None || self.quorum.f() < id.0.into()
    }

    fn send(&mut self, from: NodeId, out: Output) {
        for (accused, violation) in out.faults {
            assert!(!self.is_correct(accused), "{accused:?} is accused of {violation:?}");
            self.faults.push(violation);
        }
        for (target, message) in out.sends {
            for to in
                (1..=self.quorum.n() as u8).map(NodeId).filter(|to| target.is_none_or(|only| only == *to))
            {
                let content = message.content.clone();
                let content = if self.is_correct(from) { Some(content) } else { self.corrupt(to, content) };
                self.pending.extend(content.map(|content| (from, to, Message { content, ..message })));
            }
        }
    }

    fn corrupt(&mut self, to: NodeId, content: Content) -> Option<Content> {
        let (bit, position) = (self.prng.chance(1, 2), usize::from(to.0) - 1);
        let encoded = |value: &[u8]| Content::Value(erasure::encode(self.quorum, value).remove(position));
        Some(match (self.attack, content) {
            (Attack::Silence, _) => return None,
            (Attack::Noise, _) if self.prng.chance(1, 8) => return None,
            (Attack::Noise, Content::Vote(round, vote)) => Content::Vote(
                round,
                match vote {
                    Vote::Estimate(_) => Vote::Estimate(bit),
                    Vote::Accepted(_) => Vote::Accepted(bit),
                    Vote::Confirmed(_) => Vote::Confirmed(Bits::Only(bit)),
                    Vote::Coin(share) => Vote::Coin(share.negated()),
                },
            ),
            (Attack::Noise, Content::Decided(_)) => Content::Decided(bit),
            (Attack::Noise, Content::Decrypt(share)) => Content::Decrypt(share.negated()),
            (Attack::Noise, Content::Ready(_)) if bit => Content::Ready(Digest::default()),
            (Attack::Equivocation, Content::Value(_)) if position == 2 => encoded(b"another value"),
            (Attack::InvalidCiphertext, Content::Value(_)) => encoded(b"no ciphertext"),
            (Attack::InvalidEncoding, Content::Value(_)) => {
                let pieces =
                    (0..self.quorum.n()).map(|at| Bytes::from(vec![at as u8, 0, 0, 0, 1, 2])).collect();
                Content::Value(erasure::with_proofs(pieces).remove(position))
            }
            (Attack::InvalidEchoes, Content::Echo(shard)) => {
                Content::Echo(Shard { bytes: shard.bytes.slice(2..), ..shard })
            }
            (_, content) => content,
        })
    }

    fn next(&mut self) -> Option<(NodeId, NodeId, Message)> {
        while !self.pending.is_empty() {
            let at = self.prng.below(self.pending.len() as u64) as usize;
            if usize::from(self.pending[at].0.0) < self.quorum.n() || self.prng.chance(1, 10) {
                return Some(if self.prng.chance(1, 10) {
                    self.pending[at].clone()
                } else {
                    self.pending.swap_remove(at)
                });
            }
        }
        None
    }
}

/// Runs an epoch, checks agreement and validity, and returns the violations that were reported.
fn run_epoch(setups: &[Setup], seed: u64, attack: Attack) -> Vec<Violation> {
    let mut network = Network::new(seed, setups[0].quorum, attack);
    let mut epochs: Vec<Epoch> = setups.iter().map(|setup| Epoch::new(setup, EPOCH)).collect();
    let value = |id: NodeId| vec![id.0; if id.0 == 2 { 100 } else { 9 }];
    for (epoch, setup) in epochs.iter_mut().zip(setups) {
        let mut out = Output::default();
        epoch.propose(setup, &value(setup.me), &[setup.me.0; 32], &mut out);
        network.send(setup.me, out);
    }
    let mut decided = vec![BTreeSet::new(); setups.len()];
    while let Some((from, to, message)) = network.next() {
        let (at, mut out) = (usize::from(to.0) - 1, Output::default());
        epochs[at].receive(&setups[at], from, message, &mut out);
        for (_, message) in &out.sends {
            match message.content {
                Content::Decided(_) => assert!(decided[at].insert(message.proposer)),
                Content::Decrypt(_) => assert_eq!(decided[at].len(), setups.len(), "the subset is not fixed"),
                _ => (),
            }
        }
        network.send(to, out);
    }
    let correct = epochs.iter().zip(setups).filter(|(_, setup)| network.is_correct(setup.me));
    let results: BTreeSet<_> = correct.map(|(epoch, _)| epoch.result()).collect();
    assert_eq!(results.len(), 1, "seed {seed}, {attack:?}");
    let result = results.first().unwrap().unwrap_or_else(|| panic!("seed {seed}, {attack:?}: no result"));
    assert!(result.iter().all(|(id, proposal)| *proposal == value(*id)));
    assert!(
        erasure::shards_needed(network.quorum) <= result.keys().filter(|id| network.is_correct(**id)).count()
    );
    network.faults
}

#[test]
fn groups_of_any_size_agree_on_their_proposals() {
    for n in [1, 2, 3, 4, 6, 7] {
        assert_eq!(run_epoch(&setups(n), n as u64, Attack::None), []);
    }
}

#[test]
fn correct_members_agree_under_each_attack_and_report_it() {
    let is_share = |violation: &Violation| matches!(violation, Violation::InvalidShare(_));
    let setups = [setups(4), setups(4), setups(5), setups(7)];
    let faults = |attack| -> Vec<_> {
        (0..).zip(&setups).flat_map(|(seed, setups)| run_epoch(setups, seed, attack)).collect()
    };
    assert_eq!(faults(Attack::Silence), []);
    assert_eq!(faults(Attack::Equivocation), []);
    assert!(faults(Attack::Noise).iter().any(is_share));
    assert!(faults(Attack::InvalidEncoding).contains(&Violation::InvalidEncoding));
    assert!(faults(Attack::InvalidCiphertext).contains(&Violation::InvalidCiphertext));
    assert!(faults(Attack::InvalidEchoes).contains(&Violation::InvalidShard));
}

/// Each row is (sender, proposer, length of the value). The rows have a sender that is no member, a proposer
/// that is no member, a sender that is not the proposer, and a value that is too long.
#[test]
fn a_message_that_names_a_non_member_or_an_oversized_shard_is_reported() {
    let setups = setups(4);
    let (mut epoch, mut out) = (Epoch::new(&setups[0], EPOCH), Output::default());
    let value = |length| Content::Value(erasure::encode(setups[0].quorum, &vec![0; length]).remove(0));
    for (from, proposer, length) in [(200, 2, 9), (2, 200, 9), (3, 2, 9), (2, 2, 300)] {
        epoch.receive(
            &setups[0],
            NodeId(from),
            Message { proposer: NodeId(proposer), content: value(length) },
            &mut out,
        );
    }
    let violations: Vec<_> = out.faults.iter().map(|(_, violation)| *violation).collect();
    assert_eq!(
        violations,
        [Violation::WrongSender, Violation::WrongSender, Violation::WrongSender, Violation::InvalidShard]
    );
    assert_eq!(out.sends, []);
}

/// Runs one binary agreement, checks agreement, validity and termination, and returns the highest round. Bit
/// `i` of `inputs` is the input of node `i`.
fn run_agreement(setups: &[Setup], seed: u64, attack: Attack, inputs: u64) -> u8 {
    let mut network = Network::new(seed, setups[0].quorum, attack);
    let input = |setup: &Setup| inputs >> setup.me.0 & 1 == 1;
    let mut all: Vec<_> =
        setups.iter().map(|_| Agreement::new(Digest::of(&seed.to_le_bytes()), NodeId(1))).collect();
    for (agreement, setup) in all.iter_mut().zip(setups) {
        let mut out = Output::default();
        agreement.input(setup, input(setup), &mut out);
        network.send(setup.me, out);
    }
    let mut highest = 0;
    while let Some((from, to, message)) = network.next() {
        let (at, mut out) = (usize::from(to.0) - 1, Output::default());
        match message.content {
            Content::Vote(round, vote) => {
                highest = highest.max(round);
                all[at].on_vote(&setups[at], from, round, vote, &mut out);
            }
            Content::Decided(value) => all[at].on_decided(&setups[at], from, value, &mut out),
            _ => unreachable!("an agreement sends nothing else"),
        }
        network.send(to, out);
    }
    let correct = || all.iter().zip(setups).filter(|(_, setup)| network.is_correct(setup.me));
    assert!(correct().all(|(agreement, setup)| agreement.has_halted(setup)), "seed {seed}");
    let decisions: BTreeSet<_> = correct().map(|(agreement, _)| agreement.decision()).collect();
    assert_eq!(decisions.len(), 1, "seed {seed}");
    assert!(correct().any(|(_, setup)| decisions.contains(&Some(input(setup)))), "seed {seed}");
    highest
}

#[test]
fn an_agreement_decides_the_input_of_a_correct_member() {
    for setups in [setups(4), setups(7)] {
        let run = |seed| {
            run_agreement(
                &setups,
                seed,
                [Attack::Noise, Attack::None, Attack::Silence][seed as usize % 3],
                seed * 2,
            )
        };
        assert!(2 < (0..128).map(run).max().unwrap(), "no run got past a real coin");
    }
}

#[test]
fn unanimous_inputs_need_no_coin() {
    let setups = setups(4);
    assert_eq!([u64::MAX, 0].map(|inputs| run_agreement(&setups, 1, Attack::Silence, inputs)), [0, 1]);
}

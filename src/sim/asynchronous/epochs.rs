//! [`Trial`] runs single epochs of the real HoneyBadgerBFT code against the adversarial scheduler and
//! Byzantine members, without clocks, disks or timers. An *epoch* decides one subset of the members'
//! proposals, with one binary agreement for each.
//!
//! Nothing is retransmitted here, so an epoch that ends does so without any timeout.
//!
//! A trial checks:
//!
//! - `hb-termination`: Every correct member gets a result, and no agreement passes round 120.
//! - `hb-same-subset`: Their results are equal.
//! - `hb-subset-validity`: The result holds at least `n - f` proposals, minus one for each Byzantine member,
//!   from correct members and unaltered.
//! - `hb-justified-votes`: Each vote follows from the votes that its sender has received, and from the true
//!   coin.
//! - `hb-coin-secrecy`: A member releases its share of a coin only after `n - f` CONF votes.
//! - `hb-fresh-coin`: No share is used for two coins.
//! - `hb-proposal-secrecy`: A member releases a decryption share only after all agreements have decided.

use super::conformance::Conformance;
use super::scheduler::{Scheduler, Strategy};
use crate::host::members;
use crate::violation::hold;
use quorate_consensus::bft::{Attack, Quorum};
use quorate_consensus::honeybadger::attacks::{Attackers, Packet, Target};
use quorate_consensus::honeybadger::{Content, Epoch, Output, Setup, Violation};
use quorate_core::base::{Digest, NodeId, NodeSet, Prng, SortedSet};
use quorate_core::crypto::threshold::deal;
use std::sync::Arc;

const TERMINATION: &str = "hb-termination";
const SAME_SUBSET: &str = "hb-same-subset";
const SUBSET_VALIDITY: &str = "hb-subset-validity";
const ACCUSATION: &str = "no-correct-node-is-accused";

/// The highest round that an agreement may reach. Every third round has a real coin, and each of those 40
/// makes all estimates equal with probability 1/2.
const ROUND_MAX: u8 = 120;
const EPOCHS: u64 = 2;

/// A run of single epochs against an adversary.
#[derive(Clone, Copy, Debug)]
pub struct Trial<'a> {
    /// The number of members.
    pub nodes: usize,
    /// The order of delivery.
    pub strategy: Strategy,
    /// The attacks of `f` Byzantine members. No member is Byzantine if this is empty, unless the strategy
    /// needs some.
    pub attacks: &'a [Attack],
}

/// What happened in a [`Trial`].
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Findings {
    /// The protocol violations of Byzantine members that correct members have reported.
    pub violations: Vec<Violation>,
    /// The proposers in the result of each epoch.
    pub subsets: Vec<NodeSet>,
    /// The highest round of any agreement.
    pub round_max: u8,
}

enum Step {
    Sent(Packet),
    Received(Packet),
}

struct Run {
    prng: Prng,
    setups: Vec<Setup>,
    target: Target,
    corrupted: NodeSet,
    attackers: Attackers,
    scheduler: Scheduler,
    /// The messages in flight, oldest first.
    pending: Vec<Packet>,
    /// The steps of the correct members.
    trace: Vec<Step>,
    findings: Findings,
}

impl Trial<'_> {
    /// Runs the epochs. Panics when a property does not hold.
    pub fn run(&self, seed: u64) -> Findings {
        let mut run = Run::new(self, seed);
        (0..EPOCHS).for_each(|epoch| run.play(epoch));
        // Check conformance last, so that a bug that does harm is reported by that harm.
        let mut conformance = Conformance::new(&run.target);
        for step in &run.trace {
            match step {
                Step::Sent(packet) => conformance.sent(packet),
                Step::Received(packet) => conformance.received(packet),
            }
        }
        run.findings
    }
}

impl Run {
    fn new(trial: &Trial, seed: u64) -> Run {
        let (mut prng, members, quorum) =
            (Prng::from_seed(seed), members(trial.nodes), Quorum::most(trial.nodes));
        let [coin, encryption] =
            [(); 2].map(|()| deal(members, quorum.weak(), &Digest::of(&prng.next_u64().to_le_bytes()).0));
        let setup = |(at, me): (usize, NodeId)| Setup {
            me,
            members,
            quorum,
            coin: (coin.0.clone(), coin.1[at].1.clone()),
            encryption: (encryption.0.clone(), encryption.1[at].1.clone()),
            proposal_bytes_max: 100,
        };
        let setups = members.iter().enumerate().map(setup).collect();
        let epoch_id = Arc::new(|epoch: u64| Digest::of(&epoch.to_le_bytes()));
        let target = Target { members, quorum, coin: coin.0, encryption: encryption.0, epoch_id };
        let is_attacked = !trial.attacks.is_empty() || trial.strategy.needs_byzantine_members();
        let corrupted = super::choose(&mut prng, members, if is_attacked { quorum.f() } else { 0 });
        let attackers = Attackers::new(prng.next_u64(), target.clone(), corrupted, trial.attacks);
        let scheduler = Scheduler::new(trial.strategy, &attackers);
        let (pending, trace, findings) = Default::default();
        Run { prng, setups, target, corrupted, attackers, scheduler, pending, trace, findings }
    }

    /// Runs one epoch: every member proposes, all messages are delivered, and the results are checked.
    fn play(&mut self, epoch: u64) {
        let id = (self.target.epoch_id)(epoch);
        let mut states: Vec<Epoch> = self.setups.iter().map(|setup| Epoch::new(setup, id)).collect();
        for (at, state) in states.iter_mut().enumerate() {
            let (me, mut out) = (self.setups[at].me, Output::default());
            state.propose(&self.setups[at], &proposal(me, epoch), &[me.0; 32], &mut out);
            self.send(me, epoch, out);
        }
        while let Some(packet) = self.next() {
            let (to, at, mut out) = (packet.to, usize::from(packet.to.0) - 1, Output::default());
            // The core keeps the messages of other epochs away from this one.
            if packet.epoch == epoch {
                self.trace.push(Step::Received(packet.clone()));
                states[at].receive(&self.setups[at], packet.from, packet.message, &mut out);
                self.send(to, epoch, out);
            }
        }
        self.check_results(epoch, &states);
    }

    /// Queues a member's messages, after the attackers have altered those of a Byzantine member. Checks that
    /// a correct member accuses only Byzantine ones.
    fn send(&mut self, from: NodeId, epoch: u64, out: Output) {
        let is_correct = !self.corrupted.contains(from);
        for (accused, violation) in out.faults.into_iter().filter(|_| is_correct) {
            hold!(
                ACCUSATION,
                self.corrupted.contains(accused),
                "node {from} accuses {accused} of {violation:?}"
            );
            self.findings.violations.push(violation);
        }
        for (only, message) in out.sends {
            let packet = Packet { from, to: from, epoch, message };
            if is_correct {
                self.observe(&packet);
            }
            for to in self.target.members.iter().filter(|to| only.is_none_or(|only| only == *to)) {
                let packet = Packet { to, ..packet.clone() };
                if is_correct || to == from {
                    self.pending.push(packet);
                } else if !self.scheduler.replaces(&packet) {
                    self.attackers.mutate(packet, &mut self.pending);
                }
            }
        }
    }

    fn observe(&mut self, packet: &Packet) {
        if let Content::Vote(round, _) = packet.message.content {
            let proposer = packet.message.proposer;
            hold!(
                TERMINATION,
                round <= ROUND_MAX,
                "the agreement on proposal {proposer} is in round {round}"
            );
            self.findings.round_max = self.findings.round_max.max(round);
        }
        self.trace.push(Step::Sent(packet.clone()));
        self.scheduler.observe(packet, &mut self.pending);
    }

    /// A random message that the scheduler allows, or else the oldest. Some are delivered twice.
    fn next(&mut self) -> Option<Packet> {
        let count = Some(self.pending.len()).filter(|count| 0 < *count)?;
        let start = self.prng.below(count as u64) as usize;
        let at =
            (start..count).chain(0..start).find(|at| !self.scheduler.blocks(&self.pending[*at])).unwrap_or(0);
        Some(if self.prng.chance(1, 20) { self.pending[at].clone() } else { self.pending.remove(at) })
    }

    fn check_results(&mut self, epoch: u64, states: &[Epoch]) {
        let is_correct = |id: &NodeId| !self.corrupted.contains(*id);
        let correct = || self.target.members.iter().zip(states).filter(|(id, _)| is_correct(id));
        let results: SortedSet<_> = correct().filter_map(|(_, state)| state.result()).collect();
        hold!(SAME_SUBSET, results.len() <= 1, "epoch {epoch} has the results {results:?}");
        for (id, state) in correct() {
            hold!(
                TERMINATION,
                state.result().is_some(),
                "node {id} has no result of epoch {epoch}, and no message is left"
            );
        }
        let result = results.first().expect("a member is correct");
        let intact =
            result.iter().filter(|(id, value)| is_correct(id) && **value == proposal(**id, epoch)).count();
        let needed = self.target.quorum.n() - self.target.quorum.f() - self.corrupted.len();
        let is_valid = needed <= intact && intact == result.keys().copied().filter(is_correct).count();
        hold!(
            SUBSET_VALIDITY,
            is_valid,
            "epoch {epoch} needs {needed} correct proposals, unaltered, and has {result:?}"
        );
        self.findings.subsets.push(result.keys().copied().collect());
    }
}

fn proposal(member: NodeId, epoch: u64) -> Vec<u8> {
    format!("proposal {member} of epoch {epoch}").into_bytes()
}

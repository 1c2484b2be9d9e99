//! Tests PBFT with Twins (Bano and others, "Twins: BFT Systems Made Robust", OPODIS 2021). A Byzantine
//! replica is imitated by two correct replicas with the same id and keys, and different replicas hear
//! different twins. That produces equivocation, double votes, forgotten locks and false claims about prepared
//! values, without any malicious code.
//!
//! "Twins scenarios iterate over protocol rounds and vary the communication patterns among nodes." A round
//! has a network split and a leader. Each part of the split gets its own request, and messages are delivered
//! only within a part. The view number determines the primary, so the round's leader is enforced by dropping
//! the pre-prepares and new-view messages of every other primary. The replicas then time out until it is the
//! leader's turn. A part without a quorum cannot change its view, so it gets no new leader.
//!
//! The first two rounds are enumerated: every split, then every split with every leader, for every choice of
//! the twinned replica. The first round's leader is always the primary of the first view, because only the
//! position of the twins relative to it matters. Up to two more rounds, and all other parameters, are drawn
//! at random. At the end the network heals. The correct replicas must then make progress, and must never have
//! executed two values at one slot. A scenario depends only on its number.

use super::violation::hold;
use crate::pbft_cluster::{Envelope, SimReplica, Table};
use quorate_consensus::bft::Quorum;
use quorate_consensus::pbft::Options;
use quorate_core::base::{NodeId, NodeSet, Prng, View};
use quorate_core::wire::pbft::Message;
use std::time::Duration;

/// The default number of replicas.
pub const NODES: usize = 4;
/// There are 41 ways to split four replicas and one twin into at most three parts. This many consecutive
/// scenario numbers cover each combination of the first two rounds once: the twinned replica and the first
/// split, and the second leader and split.
#[cfg(test)]
pub(crate) const BEGINNINGS: u64 = (NODES as u64 * 41).pow(2);

const LIVENESS: &str = "twins-liveness";
const ACCOUNTABLE: &str = "twins-no-correct-replica-is-convicted";

/// The most random rounds after the first two.
const DRAWN_MAX: u64 = 2;
/// The most time steps that a round waits until its leader leads.
const WAIT_MAX: usize = 120;
/// The possible numbers of time steps after that: none, enough for a replica to time out, and enough for a
/// new view.
const LENGTHS: [usize; 3] = [0, 3, 8];
/// The most time steps at the end, within which everything must be executed.
const END_MAX: usize = 4_000;

/// One round of a scenario: a network split, a leader and a duration.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Round {
    /// The part of the split that each replica is in, by the replica's index.
    pub parts: Vec<u8>,
    /// The only replica whose messages as a primary are delivered.
    pub leader: NodeId,
    /// The number of time steps once the leader leads.
    pub length: usize,
}

/// A Twins scenario: a group, its duplicated replicas and a sequence of rounds.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Scenario {
    /// The size of the group, without the twins.
    pub nodes: usize,
    /// The ids that have a twin. The twins get the last indexes, in this order.
    pub twinned: Vec<NodeId>,
    /// The rounds, in the order in which they run.
    pub rounds: Vec<Round>,
    /// Slots between checkpoints.
    pub checkpoint_every: u64,
    /// Whether a value that all replicas have accepted is decided without the commit phase.
    pub fast_path: bool,
    /// Whether the primary collects and forwards the votes.
    pub collects: bool,
    /// Whether a pre-prepare does not count as the primary's vote.
    pub early: bool,
}

/// The result of a scenario.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Outcome {
    /// A hash of the correct replicas' states and views, the final time and the number of messages.
    pub transcript: u64,
    /// The number of messages that were handled.
    pub messages: u64,
    /// Slots that the correct replicas have executed.
    pub executed: u64,
    /// The highest view.
    pub view: u64,
    /// The replicas that a correct replica has proven faulty.
    pub proven_faulty: NodeSet,
}

/// Every way to split `replicas` into at most three parts, as restricted growth strings, so that each split
/// occurs once.
fn splits(replicas: usize) -> Vec<Vec<u8>> {
    let mut all = vec![vec![0]];
    for _ in 1..replicas {
        let longer = |parts: Vec<u8>| {
            let next = parts.iter().max().copied().unwrap_or(0) + 1;
            (0..=next.min(2)).map(move |part| [parts.clone(), vec![part]].concat())
        };
        all = all.into_iter().flat_map(longer).collect();
    }
    all
}

impl Scenario {
    /// Builds the scenario with this number.
    pub fn numbered(number: u64, nodes: usize) -> Scenario {
        let f = Quorum::most(nodes).f();
        let ways = splits(nodes + f);
        let (count, members) = (ways.len() as u64, nodes as u64);
        let member = |number: u64| NodeId((number % members) as u8 + 1);
        let mut prng = Prng::from_seed(number ^ 0x7713);
        let round = |way: u64, leader: u64, prng: &mut Prng| Round {
            parts: ways[(way % count) as usize].clone(),
            leader: member(leader),
            length: LENGTHS[prng.below(LENGTHS.len() as u64) as usize],
        };
        // The digits of the number select the twinned replicas, the leader of the second round, and the
        // splits of both rounds.
        let twinned = (0..f as u64).map(|n| member(number + n)).collect();
        let (leader, ways) = (number / members, number / members / members);
        let mut rounds = vec![round(ways, 0, &mut prng), round(ways / count, leader, &mut prng)];
        for _ in 0..prng.below(DRAWN_MAX + 1) {
            rounds.push(round(prng.below(count), prng.below(members), &mut prng));
        }
        let checkpoint_every = [1, 2, 4][prng.below(3) as usize];
        let (fast_path, collects, early) = (prng.chance(1, 2), prng.chance(1, 2), prng.chance(1, 2));
        Scenario { nodes, twinned, rounds, checkpoint_every, fast_path, collects, early }
    }

    fn options(&self) -> Options {
        let (every, window) = (self.checkpoint_every, 2 * self.checkpoint_every.max(2));
        Options {
            window,
            checkpoint_every: every,
            snapshot_every: 2 * window,
            request_timeout: Duration::from_millis(100),
            request_timeout_max: Duration::from_millis(800),
            status_every: Duration::from_millis(50),
            fast_path: self.fast_path,
            early_pre_prepares: self.early,
            collect_from: if self.collects { 1 } else { usize::MAX },
            ..Options::default()
        }
    }

    /// Runs the scenario. Panics if a property does not hold.
    pub fn run(&self) -> Outcome {
        let (table, correct, messages) = self.table();
        self.evaluate(&table, &correct, messages)
    }

    /// Runs all rounds. Returns the final cluster, the indexes of the correct replicas, and the number of
    /// messages.
    fn table(&self) -> (Table, Vec<usize>, u64) {
        let mut table = self.create_cluster();
        let correct: Vec<usize> =
            (0..self.nodes).filter(|at| !self.twinned.contains(&NodeId(*at as u8 + 1))).collect();
        let mut messages = 0;
        for (number, round) in (1..).zip(&self.rounds) {
            self.play(&mut table, number, round, &mut messages);
            table.agree(correct.iter().copied());
        }
        self.end(&mut table, &correct, &mut messages);
        (table, correct, messages)
    }

    /// Creates the replicas and their twins.
    fn create_cluster(&self) -> Table {
        let mut ids: Vec<NodeId> = (1..=self.nodes as u8).map(NodeId).collect();
        ids.extend(&self.twinned);
        Table::new(&ids, self.nodes, &self.options())
    }

    /// Plays one round: submits a request in each part, waits until the round's leader leads, and lets the
    /// round's time steps pass.
    fn play(&self, table: &mut Table, number: u64, round: &Round, messages: &mut u64) {
        let parts = &round.parts;
        // Each part gets a different request, so that a twinned primary in two parts equivocates.
        for part in 0..=parts.iter().max().copied().unwrap_or(0) {
            let members: Vec<usize> = (0..parts.len()).filter(|at| parts[*at] == part).collect();
            let batch = table.replicas[members[0]].batch(number, &[part, number as u8]);
            table.ask(&batch, members);
        }
        self.read(table, Some(round), messages);
        for _ in 0..WAIT_MAX {
            if leads(table, round.leader) {
                break;
            }
            table.pass();
            self.read(table, Some(round), messages);
        }
        for _ in 0..round.length {
            table.pass();
            self.read(table, Some(round), messages);
        }
        // Drop the messages that are still in flight.
        table.burn();
    }

    /// Delivers the messages that the round allows, or all messages without a round.
    fn read(&self, table: &mut Table, round: Option<&Round>, messages: &mut u64) {
        let may = |from: usize, to: usize| round.is_none_or(|round| round.parts[from] == round.parts[to]);
        let may_lead = |view: View| {
            round.is_none_or(|round| view.number() % self.nodes as u64 + 1 == u64::from(round.leader.0))
        };
        let is_heard = |envelope: &Envelope| match &envelope.message {
            Message::PrePrepare { view, .. } => may_lead(*view),
            Message::NewView(new_view) => may_lead(new_view.view),
            _ => true,
        };
        table.run_with(may, |_, envelope| {
            *messages += 1;
            Some(envelope).filter(is_heard)
        });
    }

    /// Heals the network, and checks that the correct replicas make progress. The twins keep running.
    fn end(&self, table: &mut Table, correct: &[usize], messages: &mut u64) {
        let number = self.rounds.len() as u64 + 1;
        let requests: Vec<_> = correct.iter().map(|at| table.replicas[*at].batch(number, b"end")).collect();
        let is_done = |table: &Table| {
            let done = |replica: usize| {
                requests.iter().all(|request| has(table, replica, request.origin.node, number))
            };
            correct.iter().all(|replica| done(*replica))
        };
        for passed in 0..END_MAX {
            if is_done(table) {
                return;
            }
            if passed % 40 == 0 {
                requests.iter().for_each(|request| table.ask(request, 0..table.replicas.len()));
            }
            self.read(table, None, messages);
            table.pass();
        }
        let seen: Vec<String> =
            table.replicas.iter().map(|replica| format!("\n  {:?}", replica.core.standing())).collect();
        hold!(LIVENESS, false, "{self:?}: what was asked for at the end is not executed{}", seen.concat());
    }

    /// Checks that the correct replicas agree, and hold proofs only against twins. Returns the outcome.
    fn evaluate(&self, table: &Table, correct: &[usize], messages: u64) -> Outcome {
        table.agree(correct.iter().copied());
        let mut proven_faulty = NodeSet::default();
        for replica in correct.iter().map(|at| &table.replicas[*at]) {
            for (node, kind, _) in replica.core.proofs() {
                let is_twin = self.twinned.contains(&node);
                hold!(ACCOUNTABLE, is_twin, "node {} convicts {node} by {kind}", replica.id());
                proven_faulty.insert(node);
            }
        }
        let replicas = || correct.iter().map(|at| &table.replicas[*at]);
        let words = replicas().flat_map(|replica| [replica.machine.digest(), replica.core.view().0]);
        Outcome {
            transcript: words.chain([table.now.0, messages]).fold(0, super::machine::mix),
            messages,
            executed: replicas().map(|replica| replica.machine.applied.0).max().unwrap_or(0),
            view: replicas().map(|replica| replica.core.view().0).max().unwrap_or(0),
            proven_faulty,
        }
    }
}

/// Whether a replica's state includes the batch of `origin` with this sequence number.
fn has(table: &Table, replica: usize, origin: NodeId, number: u64) -> bool {
    let origin = quorate_core::base::Origin { node: origin, lane: 0, boot: 1 };
    number <= table.replicas[replica].machine.last_of(origin)
}

/// Whether `leader` is the active primary of the highest view of any replica.
fn leads(table: &Table, leader: NodeId) -> bool {
    let newest = table.replicas.iter().map(|replica| replica.core.view()).max();
    let does = |replica: &SimReplica| {
        replica.id() == leader && replica.core.is_leader() && Some(replica.core.view()) == newest
    };
    table.replicas.iter().any(does)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::violation::violates;
    use std::collections::BTreeSet;

    #[test]
    fn every_split_occurs_exactly_once() {
        // Stirling numbers of the second kind: S(5,1) + S(5,2) + S(5,3).
        let five = splits(5);
        assert_eq!(five.len(), 1 + 15 + 25);
        assert_eq!(five.iter().collect::<BTreeSet<_>>().len(), five.len());
    }

    #[test]
    fn a_scenario_is_a_function_of_its_number() {
        let scenario = |number| Scenario::numbered(number, NODES);
        assert_eq!(scenario(7).run(), scenario(7).run());
    }

    #[test]
    fn consecutive_numbers_cover_all_first_two_rounds() {
        let beginning = |number| {
            let Scenario { twinned, mut rounds, .. } = Scenario::numbered(number, NODES);
            let second = rounds.swap_remove(1);
            (twinned, rounds.swap_remove(0).parts, second.leader, second.parts)
        };
        let all: BTreeSet<_> = (713..713 + BEGINNINGS).map(beginning).collect();
        assert_eq!(all.len() as u64, BEGINNINGS);
    }

    #[test]
    fn the_leader_of_a_round_leads_if_its_part_has_a_quorum() {
        for (leader, parts) in
            (1..=4).flat_map(|id| splits(NODES + 1).into_iter().map(move |parts| (NodeId(id), parts)))
        {
            let scenario = Scenario { twinned: vec![NodeId(1)], ..Scenario::numbered(0, NODES) };
            let (mut table, round) = (scenario.create_cluster(), Round { parts, leader, length: 0 });
            scenario.play(&mut table, 1, &round, &mut 0);
            let ids = |part: u8| -> NodeSet {
                let replicas = table.replicas.iter().zip(&round.parts).filter(|(_, of)| **of == part);
                replicas.map(|(replica, _)| replica.id()).collect()
            };
            let may = (0..3).map(ids).any(|ids| 3 <= ids.len() && ids.contains(leader));
            // The first view needs no quorum to begin.
            assert_eq!(leads(&table, leader), may || leader == NodeId(1), "{round:?}");
        }
    }

    #[test]
    fn proof_against_a_correct_replica_is_a_violation() {
        let mut tables = (0..)
            .map(|number| Scenario::numbered(number, NODES))
            .map(|scenario| (scenario.table(), scenario));
        let ((table, correct, messages), mut scenario) = tables
            .find(|((table, correct, messages), scenario)| {
                !scenario.evaluate(table, correct, *messages).proven_faulty.is_empty()
            })
            .expect("some scenario proves the twins faulty");
        scenario.twinned.clear();
        violates("twins-no-correct-replica-is-convicted", || {
            scenario.evaluate(&table, &correct, messages);
        });
    }

    #[test]
    fn correct_replicas_without_progress_are_a_violation() {
        let scenario = Scenario::numbered(0, NODES);
        // Two of four are no quorum.
        let mut table = Table::new(&[NodeId(1), NodeId(2)], NODES, &scenario.options());
        violates("twins-liveness", || scenario.end(&mut table, &[0, 1], &mut 0));
    }
}

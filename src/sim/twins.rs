//! Twins (Bano and others, "Twins: BFT Systems Made Robust", OPODIS 2021): a Byzantine replica is imitated by two correct ones with one
//! name and the same keys, of which some replicas hear the one and some the other. Equivocation, double votes, forgotten locks and lies
//! about what prepared come of it without a line of malicious code.
//!
//! "Twins scenarios iterate over protocol rounds and vary the communication patterns among nodes." A round is a parting of the table and a
//! leader. Each part is asked for something of its own, and letters are read within the parts. Views choose their primaries by their
//! numbers, so a leader is brought about by silence: what any other primary assigns or begins a view with is lost, until those who wait for
//! it have lost patience so often that it is the leader's turn. A part without a quorum changes no view, and nobody new leads there.
//!
//! The first two rounds are enumerated: every parting, then every parting with every leader, times everybody who may be twinned. The first
//! leader is the first view's, for only where the twins sit from there makes a difference. Up to two more rounds are drawn, and so is all
//! else. At the end everybody hears everybody, and the correct replicas, which never executed two values at a slot, must go on. A story is
//! a function of its number.

use super::violation::hold;
use crate::pbft_cluster::{Envelope, SimReplica, Table};
use quorate_consensus::bft::Quorum;
use quorate_consensus::pbft::Options;
use quorate_core::base::{NodeId, NodeSet, Prng, View};
use quorate_core::wire::pbft::Message;
use std::time::Duration;

/// Replicas of a group, unless said otherwise.
pub const NODES: usize = 4;
/// There are 41 ways of parting the seats of four replicas, one of them twinned, into at most three parts. So many numbers in a row hold
/// each beginning of two rounds once: whoever may be twinned with the first parting, and whoever leads with the second.
#[cfg(test)]
pub(crate) const BEGINNINGS: u64 = (NODES as u64 * 41).pow(2);

const LIVENESS: &str = "twins-liveness";
const ACCOUNTABLE: &str = "twins-no-correct-replica-is-convicted";

/// Most rounds that are drawn behind the first two.
const DRAWN_MAX: u64 = 2;
/// Time passes at most so often until the leader of a round leads.
const WAIT_MAX: usize = 120;
/// How often time passes then: not at all, until somebody loses patience, until a new view had time.
const LENGTHS: [usize; 3] = [0, 3, 8];
/// At the end time passes at most so often until everything is executed.
const END_MAX: usize = 4_000;

/// One round of a scenario: a network partition, a leader and a duration.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Round {
    /// The part of each seat.
    pub parts: Vec<u8>,
    /// The only one who is heard as a primary.
    pub leader: NodeId,
    /// How often time passes once it leads.
    pub length: usize,
}

/// A Twins scenario: a group, its duplicated replicas and a sequence of rounds.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Scenario {
    /// How many replicas there are.
    pub nodes: usize,
    /// Who sits there twice; the second seats come last, in this order.
    pub twinned: Vec<NodeId>,
    /// The rounds, in the order in which they run.
    pub rounds: Vec<Round>,
    /// Slots between checkpoints.
    pub checkpoint_every: u64,
    /// What all have accepted is decided without commits.
    pub fast_path: bool,
    /// Votes go by way of the primary.
    pub collects: bool,
    /// Pre-prepares are no votes of the primary.
    pub early: bool,
}

/// What a story came to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Outcome {
    /// Stands for what everybody executed, and when.
    pub transcript: u64,
    /// Letters that were read.
    pub messages: u64,
    /// Slots that the correct replicas have executed.
    pub executed: u64,
    /// The highest view.
    pub view: u64,
    /// Who was convicted by a correct replica.
    pub proven_faulty: NodeSet,
}

/// Every way of parting `replicas` into at most three parts, as restricted growth strings: each has one form.
fn partings(replicas: usize) -> Vec<Vec<u8>> {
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
    /// The story of this number.
    pub fn numbered(number: u64, nodes: usize) -> Scenario {
        let f = Quorum::most(nodes).f();
        let ways = partings(nodes + f);
        let (count, members) = (ways.len() as u64, nodes as u64);
        let member = |number: u64| NodeId((number % members) as u8 + 1);
        let mut prng = Prng::from_seed(number ^ 0x7713);
        let round = |way: u64, leader: u64, prng: &mut Prng| Round {
            parts: ways[(way % count) as usize].clone(),
            leader: member(leader),
            length: LENGTHS[prng.below(LENGTHS.len() as u64) as usize],
        };
        // The digits of the number: who is twinned, who leads the second round, and how the two are parted.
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

    /// Plays it. Panics when a property does not hold.
    pub fn run(&self) -> Outcome {
        let (table, correct, messages) = self.table();
        self.evaluate(&table, &correct, messages)
    }

    /// The table at the end, the seats of correct replicas, and how many letters were read.
    fn table(&self) -> (Table, Vec<usize>, u64) {
        let mut table = self.sit();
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

    /// Everybody sits down.
    fn sit(&self) -> Table {
        let mut ids: Vec<NodeId> = (1..=self.nodes as u8).map(NodeId).collect();
        ids.extend(&self.twinned);
        Table::new(&ids, self.nodes, &self.options())
    }

    fn play(&self, table: &mut Table, number: u64, round: &Round, messages: &mut u64) {
        let parts = &round.parts;
        // Each part wants something else, so that a primary that is in two of them says two things.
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
        // What was for somebody else is lost.
        table.burn();
    }

    /// Letters are read as the round has it, or by everybody.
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

    /// Everybody hears everybody. Twins go on as they are.
    fn end(&self, table: &mut Table, correct: &[usize], messages: &mut u64) {
        let number = self.rounds.len() as u64 + 1;
        let wishes: Vec<_> = correct.iter().map(|at| table.replicas[*at].batch(number, b"end")).collect();
        let is_done = |table: &Table| {
            let done =
                |replica: usize| wishes.iter().all(|wish| has(table, replica, wish.origin.node, number));
            correct.iter().all(|replica| done(*replica))
        };
        for passed in 0..END_MAX {
            if is_done(table) {
                return;
            }
            if passed % 40 == 0 {
                wishes.iter().for_each(|wish| table.ask(wish, 0..table.replicas.len()));
            }
            self.read(table, None, messages);
            table.pass();
        }
        let seen: Vec<String> =
            table.replicas.iter().map(|replica| format!("\n  {:?}", replica.core.standing())).collect();
        hold!(LIVENESS, false, "{self:?}: what was asked for at the end is not executed{}", seen.concat());
    }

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

/// Whether a seat's machine has applied a batch of this number of `origin`'s, in whatever way it came to it.
fn has(table: &Table, replica: usize, origin: NodeId, number: u64) -> bool {
    let origin = quorate_core::base::Origin { node: origin, lane: 0, boot: 1 };
    number <= table.replicas[replica].machine.last_of(origin)
}

/// Whether the newest view that anybody wants has begun with this leader.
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
    fn partings_are_all_and_each_is_there_once() {
        // Stirling numbers of the second kind: S(5,1) + S(5,2) + S(5,3).
        let five = partings(5);
        assert_eq!(five.len(), 1 + 15 + 25);
        assert_eq!(five.iter().collect::<BTreeSet<_>>().len(), five.len());
    }

    #[test]
    fn a_story_is_a_function_of_its_number() {
        let scenario = |number| Scenario::numbered(number, NODES);
        assert_eq!(scenario(7).run(), scenario(7).run());
    }

    #[test]
    fn numbers_in_a_row_begin_in_all_ways() {
        let beginning = |number| {
            let Scenario { twinned, mut rounds, .. } = Scenario::numbered(number, NODES);
            let second = rounds.swap_remove(1);
            (twinned, rounds.swap_remove(0).parts, second.leader, second.parts)
        };
        let all: BTreeSet<_> = (713..713 + BEGINNINGS).map(beginning).collect();
        assert_eq!(all.len() as u64, BEGINNINGS);
    }

    #[test]
    fn whoever_is_to_lead_leads_where_there_is_a_quorum() {
        for (leader, parts) in
            (1..=4).flat_map(|id| partings(NODES + 1).into_iter().map(move |parts| (NodeId(id), parts)))
        {
            let scenario = Scenario { twinned: vec![NodeId(1)], ..Scenario::numbered(0, NODES) };
            let (mut table, round) = (scenario.sit(), Round { parts, leader, length: 0 });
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
    fn proof_against_a_correct_replica_is_told() {
        let mut tables = (0..)
            .map(|number| Scenario::numbered(number, NODES))
            .map(|scenario| (scenario.table(), scenario));
        let ((table, correct, messages), mut scenario) = tables
            .find(|((table, correct, messages), scenario)| {
                !scenario.evaluate(table, correct, *messages).proven_faulty.is_empty()
            })
            .expect("twins are convicted sooner or later");
        scenario.twinned.clear();
        violates("twins-no-correct-replica-is-convicted", || {
            scenario.evaluate(&table, &correct, messages);
        });
    }

    #[test]
    fn correct_replicas_that_do_not_go_on_are_told() {
        let scenario = Scenario::numbered(0, NODES);
        // Two of four are no quorum.
        let mut table = Table::new(&[NodeId(1), NodeId(2)], NODES, &scenario.options());
        violates("twins-liveness", || scenario.end(&mut table, &[0, 1], &mut 0));
    }
}

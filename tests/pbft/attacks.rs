//! Runs each attack on PBFT in a simulation with few other faults. `sim::check` verifies the safety
//! properties at every step, and these tests assert the expected outcome of the attack. Slow and unfair
//! primaries are tested in `primary`, and faulty clients in `clients`.
//!
//! A run has two outcomes: `besieged` is the state when the faults end, and `healed` the state after the
//! group has recovered. In both, `term` is the view. Node 1 is the first primary.

use super::setting;
use quorate_core::base::{NodeId, NodeSet};
use quorate_sim::byzantine::Attack;
use quorate_sim::{AttackOutcome, Fault, Faults, Options, ProtocolName, Reached, World, violation};

/// The first seed. With seeds 1 and 2 the clients send few requests.
const FIRST: u64 = 3;
/// The most seeds to try for a run in which the attack is possible.
const TRIES: u64 = 200;
/// The default number of events in a run.
const EVENTS: u64 = 3_000;

fn nodes_of(ids: &[u8]) -> NodeSet {
    ids.iter().copied().map(NodeId).collect()
}

/// The attackers, their attacks and the other faults of a run.
struct Case<'a> {
    nodes: usize,
    /// The ids of the Byzantine nodes.
    attackers: &'a [u8],
    attacks: &'a [Attack],
    faults: Faults,
    events: u64,
}

impl Case<'_> {
    fn run(&self, seed: u64) -> AttackOutcome {
        let Case { nodes, attackers, attacks, faults, events } = *self;
        let options =
            Options { protocol: ProtocolName::Pbft, nodes: Some(nodes), faults, ..Options::of(events) };
        let ran = violation::catch(|| World::run_among(seed, &options, nodes_of(attackers), attacks));
        ran.unwrap_or_else(|violation| {
            panic!("{attacks:?} by {attackers:?} of {nodes}, seed {seed}: {violation}")
        })
    }
    /// Runs this many seeds.
    fn runs(&self, seeds: u64) -> Vec<AttackOutcome> {
        let first = setting("QUORATE_PBFT_SEED", FIRST);
        (first..first + setting("QUORATE_SEEDS", seeds)).map(|seed| self.run(seed)).collect()
    }
    /// Runs seeds until an attacker has had a chance to attack.
    fn runs_until_attack(&self) -> Vec<AttackOutcome> {
        let mut outcomes = Vec::new();
        for seed in FIRST..FIRST + TRIES {
            outcomes.push(self.run(seed));
            if outcomes.last().is_some_and(has_attacked) {
                return outcomes;
            }
        }
        panic!("{:?} by {:?} of {}: no occasion in {TRIES} worlds", self.attacks, self.attackers, self.nodes);
    }
}

fn has_attacked(outcome: &AttackOutcome) -> bool {
    0 < outcome.besieged.coverage.count(Reached::FaultyAction)
}

/// Runs an attack without other faults.
fn calm(seeds: u64, nodes: usize, attackers: &[u8], attack: Attack) -> Vec<AttackOutcome> {
    Case { nodes, attackers, attacks: &[attack], faults: Faults::NONE, events: EVENTS }.runs(seeds)
}

/// Runs attacks by one replica of four, together with other faults.
fn among(seeds: u64, attacker: u8, attacks: &[Attack], faults: Faults, events: u64) -> Vec<AttackOutcome> {
    Case { nodes: 4, attackers: &[attacker], attacks, faults, events }.runs(seeds)
}

/// Asserts that in some run clients were served while the faults lasted.
fn serve(outcomes: &[AttackOutcome]) {
    assert!(outcomes.iter().any(|outcome| 0 < outcome.besieged.acknowledged), "no client got an answer");
}

/// Like `serve`, and also asserts that an attack took place.
fn endure(outcomes: &[AttackOutcome]) {
    assert!(outcomes.iter().any(has_attacked), "no attack took place");
    serve(outcomes);
}

/// These attacks need a view change or a lagging replica. Runs without faults never have one, and few runs
/// with faults do.
const OCCASIONAL: [Attack; 3] = [Attack::FalseChanges, Attack::OmitsPrepared, Attack::PoisonedState];

/// Runs each attack separately, except those that falsify replies, and asserts that the group keeps serving
/// clients.
fn every_attack(nodes: usize, attackers: &[u8], events: u64, seeds: u64) {
    for attack in Attack::ALL.iter().filter(|attack| !attack.falsifies_replies()) {
        let case = Case { nodes, attackers, attacks: &[*attack], faults: Faults::NONE, events };
        let broken = Faults::NONE.with(Fault::Split).with(Fault::Crash);
        match attack {
            // This attack only delays messages, and sends no false one.
            Attack::Parting => serve(&Case { faults: broken, ..case }.runs(seeds)),
            // For four replicas this attack has its own test. With sixteen, a replica hardly ever falls
            // behind all the others.
            Attack::PoisonedState if nodes != 7 => serve(&Case { faults: broken, ..case }.runs(seeds)),
            attack if OCCASIONAL.contains(attack) => {
                endure(&Case { faults: broken, ..case }.runs_until_attack())
            }
            _ => endure(&case.runs(seeds)),
        }
    }
}

#[test]
fn four_replicas_tolerate_every_attack_by_one() {
    every_attack(4, &[1], EVENTS, 3);
}

#[test]
fn seven_replicas_tolerate_every_attack_by_two() {
    every_attack(7, &[1, 4], 10_000, 2);
}

#[test]
fn full_tier_sixteen_replicas_tolerate_every_attack_by_five() {
    every_attack(16, &[1, 2, 3, 9, 16], 20_000, 2);
}

#[test]
fn byzantine_node_is_detected_and_nobody_else_is() {
    let outcomes = calm(12, 4, &[1], Attack::Equivocating);
    endure(&outcomes);
    let attacker = nodes_of(&[1]);
    assert!(
        outcomes.iter().all(|outcome| [NodeSet::default(), attacker].contains(&outcome.healed.proven_faulty))
    );
    assert!(
        outcomes.iter().any(|outcome| outcome.healed.proven_faulty == attacker),
        "no run proved the attacker faulty"
    );
}

#[test]
fn equivocating_primary_loses_its_view() {
    // Compares with runs in which node 1 behaves correctly: without faults, `PoisonedState` never gets a
    // chance. Only the seeds in which it keeps its view there count.
    let honest = calm(12, 4, &[1], Attack::PoisonedState);
    let outcomes = calm(12, 4, &[1], Attack::Equivocating);
    let steady = honest.iter().zip(&outcomes).filter(|(honest, _)| honest.besieged.term == 0);
    let outcomes: Vec<AttackOutcome> = steady.map(|(_, outcome)| *outcome).collect();
    endure(&outcomes);
    // Runs without signed pre-prepares produce no proof. In every run with a proof, the view must have
    // changed.
    let known = outcomes.iter().filter(|outcome| outcome.besieged.proven_faulty == nodes_of(&[1]));
    let lost = known.clone().filter(|outcome| 0 < outcome.besieged.term).count();
    assert!(0 < lost && lost == known.count(), "{outcomes:?}");
}

#[test]
fn primary_that_leaves_some_out_stops_nobody() {
    endure(&calm(8, 4, &[1], Attack::Omitting));
    endure(&calm(4, 7, &[1, 2], Attack::Omitting));
}

/// Node 2 leads the view that begins when node 1 is cut off.
#[test]
fn primary_that_omits_a_prepared_certificate_is_not_believed() {
    let faults = Faults::NONE.with(Fault::Split).with(Fault::Delay);
    let outcomes = among(16, 2, &[Attack::OmitsPrepared], faults, 6_000);
    // Omitting the certificate is node 2's only faulty action, and its signed new-view is the proof.
    assert!(
        outcomes.iter().any(|outcome| outcome.healed.proven_faulty == nodes_of(&[2])),
        "no run proved node 2 faulty"
    );
}

#[test]
fn false_checkpoint_is_outvoted() {
    let outcomes = calm(8, 4, &[3], Attack::FalseCheckpoints);
    endure(&outcomes);
    assert!(outcomes.iter().any(|outcome| outcome.healed.accused == nodes_of(&[3])));
}

/// The attacker serves a false snapshot to a lagging replica. In some runs a replica must detect that and
/// accuse it, and in some a correct snapshot must be installed.
#[test]
fn poisoned_state_transfer_is_not_installed() {
    let faults = Faults::NONE.with(Fault::Split).with(Fault::Crash);
    // In few runs does a replica ask the attacker for a snapshot.
    let by = |attacker| among(96, attacker, &[Attack::PoisonedState], faults, 8_000);
    let outcomes = [by(1), by(2)];
    let saw = |(attacker, outcomes): (u8, &Vec<AttackOutcome>)| {
        outcomes.iter().filter(|outcome| outcome.healed.accused == nodes_of(&[attacker])).count()
    };
    let seen: usize = (1..).zip(&outcomes).map(saw).sum();
    println!("{seen} worlds saw through it");
    assert!(0 < seen, "no run detected the attack");
    let outcomes = outcomes.concat();
    endure(&outcomes);
    let is_installed = |outcome: &AttackOutcome| 0 < outcome.healed.coverage.count(Reached::Installed);
    assert!(outcomes.iter().any(is_installed), "nobody was behind by a whole state");
}

#[test]
fn forged_requests_stop_nobody_else() {
    let outcomes = calm(8, 4, &[4], Attack::ForgedRequests);
    endure(&outcomes);
    assert!(outcomes.iter().any(|outcome| outcome.healed.accused == nodes_of(&[4])));
}

#[test]
fn replayed_messages_and_requests_take_effect_once() {
    endure(&among(8, 2, &[Attack::Replaying], Faults::NONE.with(Fault::Crash), 6_000));
}

#[test]
fn floods_leave_memory_bounded() {
    endure(&calm(6, 4, &[2], Attack::Flooding));
}

#[test]
fn mutated_messages_break_nothing() {
    endure(&calm(12, 4, &[1], Attack::Mutating));
}

/// The most Byzantine replicas that the group tolerates, together with every network and power fault.
#[test]
fn all_attacks_together_under_all_faults_violate_no_property() {
    let all: Vec<Attack> = Attack::ALL.iter().copied().filter(|attack| *attack != Attack::Silent).collect();
    let faults = Faults::ALL.without(Fault::Reconfigure);
    let outcomes = among(6, 2, &all, faults, 6_000);
    assert!(outcomes.iter().any(|outcome| 0 < outcome.healed.committed));
}

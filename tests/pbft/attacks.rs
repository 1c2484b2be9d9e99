//! Each attack by name, in a world in which little else goes wrong: what must hold is checked at every step (`sim::check`); what is said
//! here is what the attack must come to. Primaries that only do their work badly are in `primary`, clients in `clients`.

use super::setting;
use quorate_core::base::{NodeId, NodeSet};
use quorate_sim::byzantine::Attack;
use quorate_sim::{AttackOutcome, Fault, Faults, Options, ProtocolName, Reached, World, violation};

/// In the worlds of 1 and 2 clients ask for little.
const FIRST: u64 = 3;
/// Worlds that are looked through for an occasion.
const TRIES: u64 = 200;
/// Events of an attack, unless said otherwise.
const EVENTS: u64 = 3_000;

fn nodes_of(ids: &[u8]) -> NodeSet {
    ids.iter().copied().map(NodeId).collect()
}

/// Who lies, and how.
struct Case<'a> {
    nodes: usize,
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
    /// Runs of some seeds.
    fn runs(&self, seeds: u64) -> Vec<AttackOutcome> {
        let first = setting("QUORATE_PBFT_SEED", FIRST);
        (first..first + setting("QUORATE_SEEDS", seeds)).map(|seed| self.run(seed)).collect()
    }
    /// Runs until a world has offered an occasion to lie.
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

/// Nothing else goes wrong.
fn calm(seeds: u64, nodes: usize, attackers: &[u8], attack: Attack) -> Vec<AttackOutcome> {
    Case { nodes, attackers, attacks: &[attack], faults: Faults::NONE, events: EVENTS }.runs(seeds)
}

/// One of four lies, among other faults.
fn among(seeds: u64, attacker: u8, attacks: &[Attack], faults: Faults, events: u64) -> Vec<AttackOutcome> {
    Case { nodes: 4, attackers: &[attacker], attacks, faults, events }.runs(seeds)
}

/// Clients were served before anything was healed.
fn serve(outcomes: &[AttackOutcome]) {
    assert!(outcomes.iter().any(|outcome| 0 < outcome.besieged.acknowledged), "no client got an answer");
}

/// They were, and there were lies.
fn endure(outcomes: &[AttackOutcome]) {
    assert!(outcomes.iter().any(has_attacked), "nobody lied");
    serve(outcomes);
}

/// These need an occasion that calm worlds do not offer: a change of views, somebody who is far behind. Few others do.
const OCCASIONAL: [Attack; 3] = [Attack::FalseChanges, Attack::OmitsPrepared, Attack::PoisonedState];

fn every_attack(nodes: usize, attackers: &[u8], events: u64, seeds: u64) {
    for attack in Attack::ALL.iter().filter(|attack| !attack.is_of_a_store()) {
        let case = Case { nodes, attackers, attacks: &[*attack], faults: Faults::NONE, events };
        let broken = Faults::NONE.with(Fault::Split).with(Fault::Crash);
        match attack {
            // No word is false there, only late.
            Attack::Parting => serve(&Case { faults: broken, ..case }.runs(seeds)),
            // Of four it has a test of its own, and of sixteen hardly anybody ever falls behind all others.
            Attack::PoisonedState if nodes != 7 => serve(&Case { faults: broken, ..case }.runs(seeds)),
            attack if OCCASIONAL.contains(attack) => {
                endure(&Case { faults: broken, ..case }.runs_until_attack())
            }
            _ => endure(&case.runs(seeds)),
        }
    }
}

#[test]
fn four_replicas_endure_one_liar_whatever_it_does() {
    every_attack(4, &[1], EVENTS, 3);
}

#[test]
fn seven_replicas_endure_two_liars_whatever_they_do() {
    every_attack(7, &[1, 4], 10_000, 2);
}

#[test]
fn full_tier_sixteen_replicas_endure_five_liars_whatever_they_do() {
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
        "nobody has proof of what it did"
    );
}

#[test]
fn equivocating_primary_loses_its_view() {
    // In worlds in which it keeps that for as long as it does not lie.
    let honest = calm(12, 4, &[1], Attack::PoisonedState);
    let outcomes = calm(12, 4, &[1], Attack::Equivocating);
    let steady = honest.iter().zip(&outcomes).filter(|(honest, _)| honest.besieged.term == 0);
    let outcomes: Vec<AttackOutcome> = steady.map(|(_, outcome)| *outcome).collect();
    endure(&outcomes);
    // Where nothing is signed there is no proof.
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
    // It tells no other lie, and what it has signed is proof.
    assert!(
        outcomes.iter().any(|outcome| outcome.healed.proven_faulty == nodes_of(&[2])),
        "no view came to it"
    );
}

#[test]
fn lying_checkpoint_is_outvoted() {
    let outcomes = calm(8, 4, &[3], Attack::FalseCheckpoints);
    endure(&outcomes);
    assert!(outcomes.iter().any(|outcome| outcome.healed.accused == nodes_of(&[3])));
}

#[test]
fn poisoned_state_transfer_is_not_installed() {
    let faults = Faults::NONE.with(Fault::Split).with(Fault::Crash);
    // Few worlds have somebody who asks the liar for a whole state.
    let by = |attacker| among(96, attacker, &[Attack::PoisonedState], faults, 8_000);
    let outcomes = [by(1), by(2)];
    let saw = |(attacker, outcomes): (u8, &Vec<AttackOutcome>)| {
        outcomes.iter().filter(|outcome| outcome.healed.accused == nodes_of(&[attacker])).count()
    };
    let seen: usize = (1..).zip(&outcomes).map(saw).sum();
    println!("{seen} worlds saw through it");
    assert!(0 < seen, "nobody saw through it");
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
fn replayed_words_and_requests_take_effect_once() {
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

/// As much lying as is endured and every fault of the network and of power on top.
#[test]
fn all_attacks_together_under_all_faults_break_no_promise() {
    let all: Vec<Attack> = Attack::ALL.iter().copied().filter(|attack| *attack != Attack::Silent).collect();
    let faults = Faults::ALL.without(Fault::Reconfigure);
    let outcomes = among(6, 2, &all, faults, 6_000);
    assert!(outcomes.iter().any(|outcome| 0 < outcome.healed.committed));
}

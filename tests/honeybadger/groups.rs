//! Runs a simulated HoneyBadger group of four, with no other faults, under each `Attack` by node 4 and each
//! `Strategy`, which is an adversarial order of message delivery. `outcome.coverage` shows that the attack or
//! the delay really took place.

use quorate_consensus::bft::Attack;
use quorate_consensus::honeybadger::attacks::ATTACKS;
use quorate_core::base::NodeId;
use quorate_core::crypto::threshold::with_stand_in;
use quorate_sim::asynchronous::Strategy;
use quorate_sim::world::byzantine::run_directed;
use quorate_sim::{Outcome, Reached, violation};

const BYZANTINE: NodeId = NodeId(4);
const SEED: u64 = 3;

/// Simulates the group with cheap, insecure stand-in cryptography. Returns the outcome at the end of the
/// attack, before the network heals.
fn run(attacks: &[Attack], strategy: Strategy) -> Outcome {
    let outcome = violation::catch(|| with_stand_in(|| run_directed(SEED, attacks, strategy)).besieged);
    outcome.unwrap_or_else(|found| panic!("{attacks:?}, {strategy:?}: {found}"))
}

#[test]
fn a_group_acknowledges_writes_under_each_attack() {
    for attack in ATTACKS {
        let outcome = run(&[*attack], Strategy::Random);
        assert!(
            0 < outcome.coverage.count(Reached::FaultyAction) && 0 < outcome.acknowledged,
            "{attack:?}: {outcome:?}"
        );
        let is_noticed = [Attack::Equivocating, Attack::BadShares, Attack::BadShards, Attack::BadCiphertexts];
        assert!(
            !is_noticed.contains(attack) || outcome.accused.contains(BYZANTINE),
            "{attack:?} is not reported"
        );
    }
}

#[test]
fn a_group_acknowledges_writes_under_each_schedule() {
    for strategy in [Strategy::Starve, Strategy::Split, Strategy::LoneDecision] {
        let outcome = run(&[], strategy);
        assert!(
            0 < outcome.coverage.count(Reached::Held) && 0 < outcome.acknowledged,
            "{strategy:?}: {outcome:?}"
        );
    }
}

#[test]
fn the_clients_of_a_censored_proposer_are_served() {
    let victim = NodeId(2);
    let outcome = run(&[], Strategy::Censor(victim));
    assert!(0 < outcome.coverage.count(Reached::Held) && outcome.served.contains(victim), "{outcome:?}");
}

//! Runs single HoneyBadger epochs under every scheduling strategy and every attack. An epoch here is one run
//! of the protocol, which agrees on a subset of the members' proposals. A `Strategy` is an adversarial order
//! of message delivery, and an `Attack` is a behaviour of the Byzantine members.

use quorate_consensus::bft::Attack;
use quorate_consensus::honeybadger::Violation;
use quorate_consensus::honeybadger::attacks::ATTACKS;
use quorate_core::base::NodeId;
use quorate_core::crypto::threshold::with_stand_in;
use quorate_sim::asynchronous::{Findings, Strategy, Trial};
use quorate_sim::violation;

/// Runs a trial with cheap, insecure stand-in cryptography, and panics if it violates a property.
fn run(trial: Trial, seed: u64) -> Findings {
    violation::catch(|| with_stand_in(|| trial.run(seed)))
        .unwrap_or_else(|found| panic!("{trial:?}, seed {seed}: {found}"))
}

#[test]
fn epochs_end_with_one_result_under_every_schedule_and_attack() {
    let first = super::first_seed();
    for strategy in [
        Strategy::Random,
        Strategy::Starve,
        Strategy::Censor(NodeId(2)),
        Strategy::Split,
        Strategy::LoneDecision,
    ] {
        for attacks in ATTACKS.chunks(1).chain([&[][..], &ATTACKS[1..]]) {
            for (seed, nodes) in (first..).zip([4, 4, 5, 7]) {
                run(Trial { nodes, strategy, attacks }, seed);
            }
        }
    }
}

#[test]
fn correct_members_report_what_each_attack_does() {
    let reported = |attack| -> Vec<Violation> {
        let trial = Trial { nodes: 4, strategy: Strategy::Random, attacks: &[attack] };
        (0..8).flat_map(|seed| run(trial, seed).violations).collect()
    };
    assert_eq!([Attack::Silent, Attack::Omitting].map(reported), [[], []]);
    assert!(reported(Attack::Equivocating).contains(&Violation::Equivocation));
    assert!(reported(Attack::BadShares).iter().any(|found| matches!(found, Violation::InvalidShare(_))));
    assert!(reported(Attack::BadCiphertexts).contains(&Violation::InvalidCiphertext));
    let found = reported(Attack::BadShards);
    assert!(found.contains(&Violation::InvalidShard) && found.contains(&Violation::InvalidEncoding));
}

/// `Strategy::Split` tries to keep one binary agreement from ending. It can do so only until the first round
/// with a real common coin. The deliberate bug (canary) `hb-no-conf` shows that the same schedule never ends
/// without the CONF phase of binary agreement.
#[test]
fn the_split_attack_reaches_a_real_coin_and_fails_there() {
    for (seed, nodes) in (0..12).zip([4, 4, 7].into_iter().cycle()) {
        let findings = run(Trial { nodes, strategy: Strategy::Split, attacks: &[] }, seed);
        assert!((3..ROUNDS_AFTER_ONE_COIN).contains(&findings.round_max), "seed {seed}: {findings:?}");
    }
}

/// An exclusive bound on the rounds of an agreement. Equal estimates in round 3 are decided in round 3 or 4,
/// and a slow member may begin round 5.
const ROUNDS_AFTER_ONE_COIN: u8 = 6;

#[test]
fn the_scheduler_can_exclude_a_proposer_from_an_epoch() {
    let victim = NodeId(3);
    let findings = run(Trial { nodes: 4, strategy: Strategy::Censor(victim), attacks: &[] }, 1);
    assert!(
        findings.subsets.iter().all(|subset| subset.len() == 3 && !subset.contains(victim)),
        "{findings:?}"
    );
}

/// Unlike the other tests, this one uses real elliptic-curve cryptography.
#[test]
fn invalid_shares_and_ciphertexts_are_refused_on_the_real_curve_too() {
    let trial =
        Trial { nodes: 4, strategy: Strategy::Split, attacks: &[Attack::BadShares, Attack::BadCiphertexts] };
    let found: Vec<_> = (1..5).flat_map(|seed| trial.run(seed).violations).collect();
    assert!(found.iter().any(|found| matches!(found, Violation::InvalidShare(_))));
    assert!(found.contains(&Violation::InvalidCiphertext));
}

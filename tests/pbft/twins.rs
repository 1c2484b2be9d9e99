//! Runs a fixed sample of Twins scenarios against PBFT. In each, two correct replicas share one identity, and
//! so together act as a Byzantine node. `QUORATE_TWINS` sets the number of scenarios ("stories"), and
//! `scripts/sweep` runs hundreds of thousands.

use super::setting;
use quorate_core::base::NodeSet;
use quorate_sim::twins::{NODES, Scenario};
use quorate_sim::violation;

/// Spreads the scenario numbers, because consecutive numbers give scenarios that begin alike.
fn far(number: u64) -> u64 {
    number * 999_999_937
}

/// Runs the scenarios with these numbers, and panics if one violates a property. Returns the total of
/// executed slots, the total of view changes, and the nodes that were proven faulty.
fn run_scenarios(numbers: impl Iterator<Item = u64>, nodes: usize) -> (u64, u64, NodeSet) {
    let (mut executed, mut views, mut proven_faulty) = (0, 0, NodeSet::default());
    for number in numbers {
        let outcome = violation::catch(|| Scenario::numbered(number, nodes).run());
        let outcome = outcome.unwrap_or_else(|violation| panic!("scenario {number} of {nodes}: {violation}"));
        (executed, views) = (executed + outcome.executed, views + outcome.view);
        proven_faulty = proven_faulty.iter().chain(outcome.proven_faulty.iter()).collect();
    }
    (executed, views, proven_faulty)
}

#[test]
fn twins_of_one_in_four_break_nothing() {
    let count = setting("QUORATE_TWINS", 200);
    let (executed, views, proven_faulty) = run_scenarios((0..count).map(far), NODES);
    assert!(0 < executed && 0 < views, "{executed} slots in {views} views");
    println!("{count} stories: {executed} slots, {views} views, convicted {proven_faulty:?}");
}

#[test]
fn twins_of_two_in_seven_break_nothing() {
    let (executed, ..) = run_scenarios((0..20).map(far), 7);
    assert!(0 < executed);
}

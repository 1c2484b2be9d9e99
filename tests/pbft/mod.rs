//! PBFT in the simulator: the real core in the real shard, under random faults and with Byzantine replicas.

mod attacks;
mod behind;
pub mod bodies;
pub mod cases;
mod client_macs;
mod clients;
pub mod collectors;
mod crashes;
pub mod early;
pub mod fast;
mod floods;
mod handover;
pub mod members;
mod mutations;
pub mod primary;
mod rounds;
pub mod starts;
mod twins;

use crate::setting;
use quorate_sim::{Fault, Faults, Options, ProtocolName};

/// Enables every network and power fault. Byzantine replicas and reconfigurations have their own tests.
fn options(nodes: usize, events: u64) -> Options {
    let faults = Faults::ALL.without(Fault::Byzantine).without(Fault::Reconfigure);
    Options { protocol: ProtocolName::Pbft, nodes: Some(nodes), faults, ..Options::of(events) }
}

/// Runs `seeds` seeds from `first` on, and reports all that fail. Returns the number of committed entries.
fn sweep(first: u64, seeds: u64, of: impl Fn(u64) -> Options) -> u64 {
    let (mut bad, mut committed) = (Vec::new(), 0);
    for seed in first..first + setting("QUORATE_SEEDS", seeds) {
        match quorate_sim::run(seed, &of(seed)) {
            Ok(outcome) => committed += outcome.committed,
            Err(violation) => bad.push(format!("seed {seed}: {violation}")),
        }
    }
    assert!(bad.is_empty(), "{}", bad.join("\n"));
    committed
}

#[test]
fn random_faults_violate_no_property_at_any_group_size() {
    let sizes = [4, 4, 4, 5, 6, 7, 1, 3];
    // The seeds differ for every commit.
    let committed = sweep(setting("QUORATE_SEED", 1), 24, |seed| {
        options(sizes[seed as usize % sizes.len()], setting("QUORATE_EVENTS", 6_000))
    });
    assert!(0 < committed);
}

/// Members are added, removed, replaced and given new keys, both without other faults and with all faults,
/// including Byzantine replicas.
#[test]
fn reconfigurations_violate_no_property() {
    let calm = Faults::NONE.with(Fault::Reconfigure);
    let sizes = [None, Some(4), Some(4), Some(5), Some(7)];
    // The seeds are the same for every commit. `scripts/sweep` tries fresh ones.
    let committed = sweep(setting("QUORATE_PBFT_SEED", 1), 40, |seed| Options {
        protocol: ProtocolName::Pbft,
        nodes: sizes[seed as usize % sizes.len()],
        faults: if seed % 2 == 0 { calm } else { Faults::ALL },
        ..Options::of(setting("QUORATE_EVENTS", 6_000))
    });
    assert!(0 < committed);
}

#[test]
fn attacks_of_every_kind_violate_no_property() {
    let faults = Faults::NONE.with(Fault::Byzantine);
    // The seeds are the same for every commit, as above.
    let committed = sweep(setting("QUORATE_PBFT_SEED", 1), 40, |_| Options {
        protocol: ProtocolName::Pbft,
        faults,
        ..Options::of(4_000)
    });
    assert!(0 < committed);
}

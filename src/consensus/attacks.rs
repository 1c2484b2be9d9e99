//! The attacks that a Byzantine replica of each protocol can run in tests.

use super::ProtocolKind;
use super::honeybadger::attacks::ATTACKS;
use super::pbft::attacks::Attack;
use quorate_core::base::SortedSet;

/// The attacks that a replica of this protocol can run.
pub fn attacks_on(protocol: ProtocolKind) -> impl Iterator<Item = Attack> + Clone {
    let all = match protocol {
        ProtocolKind::Pbft => Attack::ALL,
        ProtocolKind::HoneyBadger => ATTACKS,
        _ => &[],
    };
    all.iter().copied().filter(|attack| attack.is_run_by_a_replica())
}

/// The attacks on any protocol, each once.
pub fn all_attacks() -> Vec<Attack> {
    let all: SortedSet<Attack> =
        ProtocolKind::ALL.iter().flat_map(|protocol| attacks_on(*protocol)).collect();
    all.into_iter().collect()
}

/// The attack of that name on this protocol. The error lists the valid names.
pub fn attack_named(protocol: ProtocolKind, name: &str) -> Result<Attack, String> {
    attacks_on(protocol).find(|attack| attack.name().eq_ignore_ascii_case(name)).ok_or_else(|| {
        let names: Vec<_> = attacks_on(protocol).map(Attack::name).collect();
        format!("{} has no attack {name:?}; the attacks are {}", protocol.name(), names.join(", "))
    })
}

//! Records the prefixes whose keys have passed to other groups because a class was created or dropped. Such a
//! record is a *handover*, and needs feature level 6.
//!
//! `ONCE` runs a client's command at most once. Its deduplication records stay behind in the former groups,
//! and those of a dropped class are lost. A client's id contains a time, so front ends refuse a client whose
//! id is old enough for an earlier attempt to have run in the former groups. That time limit is the
//! handover's *horizon*. Handovers are part of the catalog, so a front end that routes to the new groups also
//! knows them.
//!
//! ```text
//! handovers   count u16 · (length u8 · prefix · horizon u64 · is open u8)...
//! ```

use super::{CATALOG_BYTES_MAX, Catalog};
use quorate_core::base::Stamp;
use quorate_core::wire::members::array;
use std::collections::BTreeMap;

/// Beyond this many handovers, those of similar prefixes are merged. A merged one may refuse more clients,
/// but never fewer.
const HANDOVERS_MAX: usize = 128;

/// The last change of the class that owns a prefix.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Handover {
    /// The newest time in the id of a client whose commands may have run in the former groups.
    pub horizon: Stamp,
    /// The class is being dropped and its groups may still run commands, so the horizon is not final.
    pub is_open: bool,
}

/// The handovers, by prefix.
pub type Handovers = BTreeMap<Vec<u8>, Handover>;

impl Handover {
    /// Combines two handovers into one that refuses the clients of both.
    pub fn join(self, other: Handover) -> Handover {
        Handover { horizon: self.horizon.max(other.horizon), is_open: self.is_open || other.is_open }
    }
}

impl Catalog {
    /// All handovers of a key, joined.
    pub fn handover_of(&self, key: &[u8]) -> Option<Handover> {
        let all = self.sections.handovers.iter().filter(|(prefix, _)| key.starts_with(prefix));
        all.map(|(_, handover)| *handover).reduce(Handover::join)
    }

    /// Whether a class with this prefix has served, and is being dropped.
    pub fn has_open_handover(&self, prefix: &str) -> bool {
        self.sections.handovers.get(prefix.as_bytes()).is_some_and(|handover| handover.is_open)
    }

    /// Records a handover. The horizon of a prefix never decreases.
    pub(super) fn hand_over(&mut self, prefix: &str, Handover { horizon, is_open }: Handover) {
        let handover = self.sections.handovers.entry(prefix.into()).or_default();
        *handover = Handover { horizon: horizon.max(handover.horizon), is_open };
        while (HANDOVERS_MAX < self.sections.handovers.len() || CATALOG_BYTES_MAX < self.signed_len())
            && join_nearest(&mut self.sections.handovers).is_some()
        {}
    }
}

/// Replaces the two closed handovers that have the longest common prefix with one for that prefix. `None` if there are no two.
fn join_nearest(all: &mut Handovers) -> Option<()> {
    let closed = Vec::from_iter(all.iter().filter(|(_, it)| !it.is_open).map(|(prefix, _)| prefix.clone()));
    let common = |pair: &[Vec<u8>]| pair[0].iter().zip(&pair[1]).take_while(|(a, b)| a == b).count();
    let pair = closed.windows(2).max_by_key(|pair| common(pair))?;
    let joined = all.remove(&pair[0])?.join(all.remove(&pair[1])?);
    let shared = all.entry(pair[0][..common(pair)].to_vec()).or_default();
    *shared = shared.join(joined);
    Some(())
}

pub(super) fn put(handovers: &Handovers, out: &mut Vec<u8>) {
    out.extend((handovers.len() as u16).to_le_bytes());
    for (prefix, Handover { horizon, is_open }) in handovers {
        out.push(prefix.len() as u8);
        out.extend(prefix.iter().copied().chain(horizon.0.to_le_bytes()).chain([u8::from(*is_open)]));
    }
}

pub(super) fn take(bytes: &mut &[u8]) -> Option<Handovers> {
    let one = |bytes: &mut &[u8]| {
        let [length] = array(bytes)?;
        let prefix = bytes.split_off(..usize::from(length))?.to_vec();
        let (horizon, [is_open]) = (Stamp(u64::from_le_bytes(array(bytes)?)), array(bytes)?);
        Some((prefix, Handover { horizon, is_open: is_open != 0 }))
    };
    (0..u16::from_le_bytes(array(bytes)?)).map(|_| one(bytes)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Class;
    use crate::sections::Sections;
    use quorate_consensus::ProtocolKind;
    use quorate_core::base::hex::from_hex;
    use quorate_core::base::{NodeSet, level};
    use quorate_core::crypto::ClusterId;

    #[test]
    fn joining_keeps_every_horizon_and_spares_unrelated_keys() {
        let default = Class::new_default(ProtocolKind::Raft, 1, NodeSet(0b10), level::NEWEST);
        let mut catalog = Catalog::genesis(ClusterId([1; 16]), default, &[]);
        catalog.hand_over("open:", Handover { horizon: Stamp(1), is_open: true });
        let tenants = || (1..=300).map(|number| (format!("tenant:{number}:"), Stamp(number)));
        tenants()
            .for_each(|(prefix, horizon)| catalog.hand_over(&prefix, Handover { horizon, is_open: false }));
        let catalog = Catalog::decode(&catalog.encode()).unwrap();
        assert!(catalog.sections.handovers.len() <= HANDOVERS_MAX && catalog.has_open_handover("open:"));
        assert!(
            tenants().all(|(key, horizon)| horizon <= catalog.handover_of(key.as_bytes()).unwrap().horizon)
        );
        assert_eq!((catalog.handover_of(b"other"), catalog.level_needed()), (None, level::V6));
    }

    /// The bytes are in stored catalogs. Never change them.
    #[test]
    fn the_format_is_stable() {
        let (bytes, mut encoded) = (from_hex("08010002713ae8030000000000000100").unwrap(), Vec::new());
        let sections = Sections::take(&mut &bytes[..]).unwrap();
        assert_eq!(sections.handovers[&b"q:"[..]], Handover { horizon: Stamp(1000), is_open: true });
        sections.put(&mut encoded);
        assert_eq!(encoded, bytes);
    }
}

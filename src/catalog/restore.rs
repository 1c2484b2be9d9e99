//! [`Restore`]: marks a resize whose new groups get the keys of a backup instead of the current ones. It needs feature level 6.
//!
//! ```text
//! restore   sources u32 · key 32 · optional (signature 64 · length u16 · cosignature)
//! ```
//!
//! The new groups have all keys before the phase `Paused`. In the phase `Frozen`, the old groups refuse all
//! commands until the *switch*, which is the catalog version that makes the new groups serve. If the
//! operator's command died in between, no node could sign the switch. So the frozen version carries the
//! switch's signature, and any node can then publish it.

use super::Catalog;
use super::codec::{put_optional, take_optional};
use super::resize::Phase;
use super::{Class, Placement};
use quorate_core::base::{NodeSet, level};
use quorate_core::crypto::hybrid::Cosignature;
use quorate_core::crypto::{HybridSignature, Signature, VerifyingKey};
use quorate_core::wire::members::{MemberId, Membership, array};
use std::sync::Arc;

/// The information about a restore that the new groups and the nodes need.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Restore {
    /// The number of partitions that the class has in the backup. Invariant: 1 to [`SLOTS`](super::SLOTS).
    pub sources: u32,
    /// Verifies the signatures on the chunks of restored data. The key belongs to one run of the restore
    /// command, so neither a node nor another run can add chunks.
    pub key: VerifyingKey,
    /// The operator's signature of the version that follows a frozen one.
    pub switch_signature: Option<HybridSignature>,
}

impl Restore {
    /// The class as the backup has it, with groups that are numbered from 1. `new` is the class that it becomes.
    pub fn source_class(sources: u32, new: &Class) -> Class {
        Class { first_group: quorate_core::base::GROUP_ONE, partitions: sources, ..new.clone() }
    }

    pub(super) fn put(&self, out: &mut Vec<u8>) {
        out.extend(self.sources.to_le_bytes().into_iter().chain(self.key.0));
        put_optional(out, self.switch_signature.as_ref().map(|signature| signature.classical.0));
        if let Some(cosignature) = self.switch_signature.as_ref().map(|it| it.cosignature.bytes()) {
            out.extend((cosignature.len() as u16).to_le_bytes());
            out.extend(cosignature);
        }
    }

    pub(super) fn take(bytes: &mut &[u8]) -> Option<Restore> {
        let (sources, key) = (u32::from_le_bytes(array(bytes)?), VerifyingKey(array(bytes)?));
        let mut restore = Restore { sources, key, switch_signature: None };
        if let Some(classical) = take_optional(bytes)?.map(Signature) {
            let length = usize::from(u16::from_le_bytes(array(bytes)?));
            let cosignature = Cosignature::from_bytes(bytes.split_off(..length)?)?;
            restore.switch_signature = Some(HybridSignature { classical, cosignature });
        }
        (1..=super::SLOTS.into()).contains(&sources).then_some(restore)
    }
}

impl Catalog {
    /// The restore in progress.
    pub fn restore(&self) -> Option<&Restore> {
        self.resize()?.restore.as_ref()
    }

    /// The next version, unsigned, with empty groups for the class that begins with `old`. Complete it with [`Catalog::deal`].
    ///
    /// `up` are the nodes that will get the keys before the switch.
    pub fn begin_restore(
        &self,
        old: &Class,
        restore: Restore,
        (nodes, up): (&Membership, NodeSet),
        level: u64,
    ) -> Result<Catalog, String> {
        if level < level::V6 {
            return Err(format!(
                "replacing a class needs feature level {}, but the cluster is at level {level}; upgrade every node, or restore with --prefix",
                level::V6
            ));
        }
        let mut next = self.add_successor(old, self.size_of(old), nodes, level, Some(restore))?;
        let new = next.classes.last().expect("it was added").clone();
        if new.protocol.capabilities().is_eventual() && !new.members.without(up).is_empty() {
            let placement = with_late_members(&next.placement(&new), new.members.without(up));
            next.placements.insert(new.first_group, Arc::new(placement));
        }
        next.check_size()
    }

    /// The version in which the new groups of a frozen restore serve, with the signature that this version
    /// carries for it.
    pub fn switch_of_restore(&self) -> Option<Catalog> {
        let restore = self.restore().filter(|_| self.resize().is_some_and(|it| it.phase == Phase::Frozen))?;
        let signature = restore.switch_signature.clone();
        Some(Catalog { signature, ..self.with_phase(Some(Phase::Switched)) })
    }

    /// Adds the signature for [`Catalog::switch_of_restore`] to a version that is not signed yet.
    pub fn set_switch_signature(&mut self, signature: Option<HybridSignature>) {
        if let Some(restore) = self.sections.resize.as_mut().and_then(|it| it.restore.as_mut()) {
            restore.switch_signature = signature;
        }
    }
}

/// Marks the `late` hosts, which are down during the restore, as members that joined later (generation 1). An
/// initial replica of an eventually consistent group serves at once, so one that was down would show an empty
/// class. A replica that joined later forwards its clients' commands until it has copied the keys.
fn with_late_members(initial: &Placement, late: NodeSet) -> Placement {
    let mut placement = initial.clone();
    placement.current.epoch = 1;
    for host in placement.hosts.iter_mut().filter(|host| late.contains(host.node.position())) {
        host.member = MemberId::at(host.node.position(), 1).expect("members have valid positions");
        placement.current.wide_ids.push(host.member);
    }
    placement
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Definition;
    use quorate_consensus::ProtocolKind;
    use quorate_core::base::hex::{from_hex, to_hex};
    use quorate_core::crypto::SigningKey;

    /// Never regenerate the fixture: it checks that stored catalogs stay readable.
    #[test]
    fn a_stored_frozen_restore_yields_its_signed_switch() {
        let default = Class::new_default(ProtocolKind::Raft, 1, NodeSet(0b1110), level::V6);
        let class = Definition::new("a", ProtocolKind::Eventual, "a:");
        let genesis = Catalog::genesis(Default::default(), default, &[class]);
        let restore = Restore { sources: 3, key: VerifyingKey([7; 32]), switch_signature: None };
        let (nodes, operator) = (Membership::default(), SigningKey::from_entropy([1; 32]));
        let begin = |level| {
            genesis.begin_restore(&genesis.classes[1], restore.clone(), (&nodes, NodeSet(0b110)), level)
        };
        assert!(begin(level::V5).unwrap_err().contains("needs feature level 6"));
        let copying = begin(level::V6).unwrap();
        assert_eq!((copying.switch_of_restore(), copying.level_needed()), (None, level::V6));

        let mut frozen = copying.with_phase(Some(Phase::Frozen));
        let mut switched = frozen.switch_of_restore().unwrap();
        switched.sign(&operator);
        frozen.set_switch_signature(switched.signature.clone());
        let stored = include_str!("restore.hex").trim();
        assert_eq!(to_hex(&frozen.encode()), stored);

        let bytes = from_hex(stored).unwrap();
        assert_eq!(Catalog::decode(&bytes).unwrap().switch_of_restore().as_ref(), Some(&switched));
        assert!(switched.is_signed_by(operator.public()) && switched.named("a").unwrap().first_group.0 == 3);
        assert!((0..bytes.len()).all(|end| Catalog::decode(&bytes[..end]).is_none()));
    }
}

//! [`Rotations`]: the history of the operator key. Each key has signed its successor, so anyone who trusts one key can verify all later ones.
//!
//! A rotation is pending while the groups get the new key. The catalog version that completes it is the first
//! that the new key signs.
//!
//! The classes get the key by an ordinary change of their membership (`moves`). If group 1 is crash-tolerant,
//! it commits its new membership with the approval of both keys, so nodes trust that membership both before
//! and after the old key is revoked.

use super::{Catalog, Class};
use bytes::BufMut;
use quorate_core::base::Digest;
use quorate_core::crypto::sign::OPERATOR;
use quorate_core::crypto::{ClusterId, HybridSignature, VerifyingKey};
use quorate_core::wire::members::array;

/// The maximum number of rotations in the lifetime of a cluster.
pub const ROTATIONS_MAX: usize = 255;

/// One replacement of the operator key.
#[derive(Clone, Eq, Debug)]
pub struct Rotation {
    /// The key that it revokes.
    pub old: VerifyingKey,
    pub new: VerifyingKey,
    /// The old key's signature of [`Rotation::digest`].
    pub signature: HybridSignature,
}

/// The rotations of a cluster.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Rotations {
    /// Oldest first.
    pub complete: Vec<Rotation>,
    /// The rotation that has begun. Its old key is still in force.
    pub pending: Option<Rotation>,
}

/// Each node may have got a joint signature from other delegates, so such a signature is no part of a catalog's identity.
impl PartialEq for Rotation {
    fn eq(&self, other: &Rotation) -> bool {
        (self.old, self.new) == (other.old, other.new)
            && (self.signature == other.signature || self.old.is_joint())
    }
}

impl Rotation {
    /// The digest that a key signs to name `new` as its successor.
    pub fn digest(cluster: ClusterId, new: VerifyingKey) -> Digest {
        Digest(blake3::derive_key("quorate v1 next operator", &[&cluster.0[..], &new.0].concat()))
    }

    fn take(bytes: &mut &[u8]) -> Option<Rotation> {
        let (old, new) = (VerifyingKey(array(bytes)?), VerifyingKey(array(bytes)?));
        Some(Rotation { old, new, signature: HybridSignature::take(bytes, old)? })
    }
}

impl Rotations {
    /// The key in force, for someone who trusts the key `known`. It stops at the first wrong signature, so a forged list costs little.
    pub fn follow(&self, cluster: ClusterId, mut known: VerifyingKey) -> VerifyingKey {
        for Rotation { old, new, signature } in &self.complete {
            if *old == known {
                if !signature.is_by(known, &Rotation::digest(cluster, *new).0) {
                    break;
                }
                known = *new;
            }
        }
        known
    }

    /// What a catalog's digest covers of them, if that is not everything.
    pub(super) fn without_joint_signatures(&self) -> Option<Rotations> {
        let mut rotations =
            self.complete.iter().chain(&self.pending).any(|it| it.old.is_joint()).then(|| self.clone())?;
        let joint =
            rotations.complete.iter_mut().chain(&mut rotations.pending).filter(|it| it.old.is_joint());
        joint.for_each(|it| it.signature = HybridSignature::default());
        Some(rotations)
    }

    /// Verifies the signatures that a catalog's digest does not cover.
    pub(super) fn has_valid_joint_signatures(&self, cluster: ClusterId) -> bool {
        let mut joint = self.complete.iter().chain(&self.pending).filter(|it| it.old.is_joint());
        joint.all(|it| it.signature.is_by(it.old, &Rotation::digest(cluster, it.new).0))
    }

    /// Its bytes: complete u8 · pending u8 · (old key 32 · new key 32 · signature)...
    pub fn encode(&self) -> Vec<u8> {
        let mut out = vec![self.complete.len() as u8, self.pending.is_some().into()];
        for Rotation { old, new, signature } in self.complete.iter().chain(&self.pending) {
            out.put_slice(&[&old.0[..], &new.0, &signature.to_bytes()].concat());
        }
        out
    }

    /// Decodes a value from the start of untrusted bytes. No signature is verified.
    pub fn take(bytes: &mut &[u8]) -> Option<Rotations> {
        let [complete, pending] = array(bytes)?;
        let complete: Vec<Rotation> = (0..complete).map(|_| Rotation::take(bytes)).collect::<Option<_>>()?;
        let pending = if pending == 0 { None } else { Some(Rotation::take(bytes)?) };
        (complete.len() + pending.iter().len() <= ROTATIONS_MAX).then_some(Rotations { complete, pending })
    }
}

impl Catalog {
    /// The operator key of this version, for someone who trusts the key `known`.
    pub fn operator_after(&self, known: VerifyingKey) -> VerifyingKey {
        self.sections.rotations.follow(self.cluster, known)
    }

    /// The next version, unsigned, in which `rotation` is pending.
    pub fn begin_rotation(&self, rotation: Rotation) -> Catalog {
        let mut next = self.successor();
        next.sections.rotations.pending = Some(rotation);
        // This stops a concurrent command from giving a class the old key.
        next.nodes_changed = next.version;
        next
    }

    /// The next version, in which the pending rotation is complete. The new key must sign it.
    pub fn end_rotation(&self) -> Catalog {
        let mut next = self.successor();
        let Rotations { complete, pending } = &mut next.sections.rotations;
        let (new, governance) = (pending.as_ref().map(|it| it.new), &mut next.sections.governance);
        if let Some(organisations) = governance.next.take().filter(|it| it.operator() == new) {
            governance.current = Some(organisations);
        }
        complete.extend(pending.take());
        next.nodes_changed = next.version;
        next
    }

    /// A class with a group, other than group 1, that may obey another operator key than `key`.
    pub fn class_without_operator(&self, key: VerifyingKey) -> Option<&Class> {
        let mut signed = self
            .active()
            .filter(|it| it.protocol.capabilities().is_byzantine() && !it.placed_ids().is_empty());
        signed.find(|class| {
            class.is_switching()
                || self.placement(class).current.key_of(OPERATOR).or(class.operator) != Some(key)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_consensus::ProtocolKind;
    use quorate_core::base::NodeSet;
    use quorate_core::crypto::{Signature, SigningKey};

    fn genesis() -> Catalog {
        Catalog::genesis(
            ClusterId([1; 16]),
            Class::new_default(ProtocolKind::Raft, 2, NodeSet(0b1110), 4),
            &[],
        )
    }

    #[test]
    fn any_earlier_key_leads_to_the_newest_and_only_that_one_signs() {
        let keys = [1, 2, 3].map(|byte| SigningKey::from_entropy([byte; 32]));
        let begun = |catalog: &Catalog, [old, new, signer]: [usize; 3]| {
            let (old, new) = (keys[old].public(), keys[new].public());
            catalog.begin_rotation(Rotation {
                old,
                new,
                signature: keys[signer].sign_hybrid(&Rotation::digest(catalog.cluster, new).0),
            })
        };
        let signers = |catalog: &Catalog, known: usize| {
            [0, 1, 2].map(|signer| {
                let mut signed = catalog.clone();
                signed.sign(&keys[signer]);
                Catalog::decode(&signed.encode()).unwrap().is_signed_by(keys[known].public())
            })
        };
        let pending = begun(&genesis(), [0, 1, 0]);
        assert_eq!(signers(&pending, 0), [true, false, false]);
        let once = pending.end_rotation();
        let twice = begun(&once, [1, 2, 1]).end_rotation();
        assert_eq!([0, 1, 2].map(|known| signers(&twice, known)), [[false, false, true]; 3]);
        assert!(twice.continues(&once) && !pending.continues(&once));
        // Neither a revoked key nor the new one can name a successor.
        for forged in [[0, 2, 0], [1, 2, 0], [1, 2, 2]] {
            assert_eq!(signers(&begun(&once, forged).end_rotation(), 0), [false, true, false]);
        }
    }

    #[test]
    fn quotas_and_rotations_have_a_fixed_encoding() {
        let (old, new, signature) = (VerifyingKey([5; 32]), VerifyingKey([6; 32]), Signature([7; 64]).into());
        let catalog = genesis()
            .with_quota(genesis().default_class(), 6 << 20, Default::default())
            .unwrap()
            .begin_rotation(Rotation { old, new, signature });
        let quotas = [2, 1, 0, 1, 0, 0, 0, 1, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0x60, 0, 0, 0, 0, 0];
        let bytes = catalog.encode();
        assert!(bytes.ends_with(&[&quotas[..], &[3, 0, 1], &[5; 32], &[6; 32], &[7; 64], &[0, 0]].concat()));
        assert!((0..bytes.len()).all(|end| Catalog::decode(&bytes[..end]).is_none()));
        assert_eq!(catalog.group_quota(catalog.default_class()).map(|quota| quota.bytes), Some(3 << 20));
        assert_eq!(Catalog::decode(&bytes), Some(catalog));
    }
}

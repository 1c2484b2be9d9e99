//! Avoids verifying a signature twice in PBFT. Signatures are verified in advance, either before the message
//! reaches the core (`auth::SignatureVerifier`) or as one batch per pre-prepare. The replica trusts the
//! result, but checks for itself that the key belongs to the signer.

use super::Pbft;
use quorate_core::base::NodeId;
use quorate_core::crypto::{Signature, Signed};
use quorate_core::wire::pbft::{self, Proposal};

impl Pbft {
    /// Whether `node` signed `message`. Skips the verification if it was already done with the node's current
    /// key.
    pub(super) fn has_signed(&self, node: NodeId, message: &[u8; 32], signature: &Signature) -> bool {
        self.is_checked(&(node, *message, *signature)) || self.keys.verify(node, message, signature)
    }
    fn is_checked(&self, (node, message, signature): &Signed) -> bool {
        let key = self.keys.listed(*node).filter(|_| !self.checks.is_empty());
        key.is_some_and(|key| self.checks.iter().any(|check| check.shows(key, message, signature)))
    }
    /// Verifies the clients' signatures on these proposals as one batch, unless they were verified in
    /// advance.
    pub(super) fn check_together(&mut self, proposals: &[Proposal]) {
        if proposals.len() < 2 {
            // The common case. Batching would only hash the proposal twice.
            return;
        }
        let is_news = |proposal: &&Proposal| {
            let slot = proposal.entry.slot;
            self.slots.contains(slot) && self.slots.get(slot).is_none_or(|place| place.assigned.is_none())
        };
        let batches = proposals.iter().filter(is_news).filter_map(pbft::batch_of);
        let signed = pbft::signed_by_origins(self.group, batches);
        if 1 < signed.len() && !self.is_checked(&signed[0]) {
            self.checks = self.keys.check(&signed);
        }
    }
}

#[cfg(test)]
#[cfg(feature = "canaries")]
pub(super) mod tests {
    use super::super::Setup;
    use super::*;
    use quorate_core::base::{GROUP_ONE, Instant, Origin, Slot};
    use quorate_core::crypto::{Check, Keyring, SigningKey};
    use quorate_core::wire::{Entry, EntryKind};

    fn key(number: u8) -> SigningKey {
        SigningKey::from_entropy([number; 32])
    }
    /// Member 1 of a group of two, in which member `n` has `key(n)`.
    pub fn replica() -> Pbft {
        let members = [1, 2].map(NodeId);
        let keys = Keyring::new(key(1), members.into_iter().zip([key(1).public(), key(2).public()]));
        let (cluster, start_epoch, state, options) = Default::default();
        let (group, me, members) = (GROUP_ONE, NodeId(1), members.into_iter().collect());
        Pbft::new(
            Setup { cluster, group, me, members, boot: 1, options, keys, start_epoch, state },
            Instant::ZERO,
        )
    }

    #[test]
    fn a_signature_verified_with_the_current_key_is_not_verified_again() {
        let mut replica = replica();
        // The signature is invalid, so verifying it again would fail.
        let (message, signature) = ([7; 32], Signature([7; 64]));
        for (by, is_believed) in [(3, false), (2, true)] {
            replica.checks = vec![Check::assumed(key(by).public(), message, signature)];
            assert_eq!(replica.has_signed(NodeId(2), &message, &signature), is_believed);
        }
        assert!(!replica.has_signed(NodeId(1), &message, &signature), "another's key");
        assert!(replica.has_signed(NodeId(2), &message, &key(2).sign(&message)), "nobody has looked");
    }

    /// Batches of member 2 in the first three slots, signed with the given keys.
    fn proposals(signers: [u8; 3]) -> Vec<Proposal> {
        let origin = Origin { node: NodeId(2), lane: 0, boot: 1 };
        let proposal = |(slot, signer): (u64, u8)| {
            let (slot, kind, sequence) = (Slot(slot), EntryKind::Batch, slot);
            let entry = Entry { slot, kind, origin, sequence, ..Entry::default() };
            let mut proposal = Proposal { entry, ..Proposal::default() };
            let batch = pbft::batch_of(&proposal).expect("it is one");
            proposal.signature = key(signer).sign(&pbft::signed_batch(GROUP_ONE, &batch));
            proposal
        };
        (1..).zip(signers).map(proposal).collect()
    }

    #[test]
    fn batch_verification_gives_the_same_results_as_single_verification() {
        for (signers, seen) in [([2, 2, 2], 3), ([2, 9, 2], 1), ([9, 2, 2], 0)] {
            let (mut replica, proposals) = (replica(), proposals(signers));
            replica.check_together(&proposals);
            assert_eq!(replica.checks.len(), seen);
            let batches = proposals.iter().filter_map(pbft::batch_of);
            let verdicts: Vec<bool> = batches.map(|batch| replica.is_signed(&batch)).collect();
            assert_eq!(verdicts, signers.map(|signer| signer == 2));
        }
        let (mut replica, proposals) = (replica(), proposals([2, 2, 2]));
        let noted = vec![Check::assumed(key(2).public(), [7; 32], Signature::NONE)];
        replica.checks = noted.clone();
        replica.slots.at(Slot(1)).assigned = Some(Default::default());
        replica.check_together(&proposals[..2]);
        assert_eq!(replica.checks, noted, "one is left, and looked at in its turn");
    }
}

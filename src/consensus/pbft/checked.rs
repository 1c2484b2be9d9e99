//! Signatures that were looked at before their turn: on the way here (`auth::SignatureVerifier`), or all of a pre-prepare's together. This
//! replica believes what was seen, not whose key it was.

use super::Pbft;
use quorate_core::base::NodeId;
use quorate_core::crypto::{Signature, Signed};
use quorate_core::wire::pbft::{self, Proposal};

impl Pbft {
    /// Whether `node` signed this. Where the key that counts now was found to have, nobody looks again.
    pub(super) fn has_signed(&self, node: NodeId, message: &[u8; 32], signature: &Signature) -> bool {
        self.is_checked(&(node, *message, *signature)) || self.keys.verify(node, message, signature)
    }
    fn is_checked(&self, (node, message, signature): &Signed) -> bool {
        let key = self.keys.listed(*node).filter(|_| !self.checks.is_empty());
        key.is_some_and(|key| self.checks.iter().any(|check| check.shows(key, message, signature)))
    }
    /// Looks together at what the origins of these have signed, unless that was done on the way here.
    pub(super) fn check_together(&mut self, proposals: &[Proposal]) {
        if proposals.len() < 2 {
            // Most often: nothing is hashed twice for it.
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
    /// Member 1 of a group of two, whose keys have their numbers.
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
    fn what_was_seen_of_the_key_that_counts_is_not_looked_at_again() {
        let mut replica = replica();
        // It does not hold, so whoever looks again would notice.
        let (message, signature) = ([7; 32], Signature([7; 64]));
        for (by, is_believed) in [(3, false), (2, true)] {
            replica.checks = vec![Check::assumed(key(by).public(), message, signature)];
            assert_eq!(replica.has_signed(NodeId(2), &message, &signature), is_believed);
        }
        assert!(!replica.has_signed(NodeId(1), &message, &signature), "another's key");
        assert!(replica.has_signed(NodeId(2), &message, &key(2).sign(&message)), "nobody has looked");
    }

    /// Batches of member 2 in the first slots, which are signed by these keys.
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
    fn batches_that_come_together_are_looked_at_together_and_judged_like_single_ones() {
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

//! [`SignatureVerifier`]: verifies signatures before the replica sees them, if authentication has a CPU core of its own.
//!
//! It verifies the one signature that every batch has, which is its submitter's. Each valid signature is
//! noted beside the message ([`Check`](quorate_core::crypto::Check)), together with the key that was used.
//! The replica skips its own verification only if that is the signer's current key. So it reaches the same
//! results with and without this verifier. An invalid signature is not noted, and the replica detects the
//! fault itself.

use quorate_catalog::{Class, Placement};
use quorate_consensus::registry;
use quorate_core::base::{GROUP_ONE, GroupId, NodeId, SharedCounter, SortedMap};
use quorate_core::crypto::Keyring;
use quorate_core::wire::Opened;
use quorate_core::wire::current_membership::SharedMembership;
use std::sync::Arc;

/// After an invalid signature, this many of the sender's next messages are left to the replica, which also
/// ignores the sender's batches for a while. Sending forged signatures costs less than verifying them.
const SKIPPED_MESSAGES: u32 = 256;
/// The maximum number of classes whose keys are cached. The cache is cleared when it is full, which also
/// forgets dropped classes.
const CLASSES_MAX: usize = 256;

/// Finds a group's class, placement and leader, if the group's messages have signatures.
pub type FindGroup = Box<dyn FnMut(GroupId) -> Option<(Placed, NodeId)> + Send>;
/// A class and its placement.
pub type Placed = (Arc<Class>, Arc<Placement>);

/// Verifies signatures with the keys of the current epoch.
pub struct SignatureVerifier {
    membership: SharedMembership,
    /// The version of the current membership that `keys` reflects.
    seen: u64,
    keys: Keyring,
    /// The leader, as the replica sees it.
    leader: SharedCounter,
    /// For each sender, how many more messages are passed on without verification.
    skipped: SortedMap<NodeId, u32>,
    /// Without this, only group 1 exists.
    find_group: Option<FindGroup>,
    /// The keys of classes, by their first group and their epoch.
    classes: SortedMap<(GroupId, u64), Keyring>,
}

impl SignatureVerifier {
    /// Creates a verifier that follows the keys in `membership`.
    pub fn new(membership: SharedMembership, leader: SharedCounter) -> SignatureVerifier {
        let (keys, skipped, classes) = (Keyring::checking([]), SortedMap::new(), SortedMap::new());
        SignatureVerifier { membership, seen: 0, keys, leader, skipped, find_group: None, classes }
    }

    /// Checks the signatures of the groups that `find_group` finds, and of no others.
    #[must_use]
    pub fn finding_groups(self, find_group: FindGroup) -> SignatureVerifier {
        SignatureVerifier { find_group: Some(find_group), ..self }
    }

    /// Notes the valid signatures up to the first invalid one, after which the sender's messages are skipped
    /// for a while. Returns the number of signatures in the message.
    pub(crate) fn verify(&mut self, opened: &mut Opened) -> usize {
        let group = quorate_catalog::switch::untagged(opened.group);
        let found = match &mut self.find_group {
            Some(find_group) => find_group(group).map(|(class, leader)| (Some(class), leader)),
            None => (opened.group == GROUP_ONE).then(|| (None, NodeId(self.leader.get() as u8))),
        };
        let Some((class, leader)) = found else { return 0 };
        // Group 1's keys come from the cluster's current membership, not from the catalog.
        let class = class.filter(|_| opened.group != GROUP_ONE);
        let signed = registry::signatures(group, &opened.message, opened.from == leader);
        if signed.is_empty() || self.skips(opened.from) {
            return 0;
        }
        opened.checks = self.keys_of(class.as_ref()).check(&signed);
        if opened.checks.len() < signed.len() {
            self.skipped.insert(opened.from, SKIPPED_MESSAGES);
        }
        signed.len()
    }
    /// Whether to pass this sender's message on unverified. If so, counts it off `skipped`.
    fn skips(&mut self, node: NodeId) -> bool {
        self.skipped.get_mut(&node).filter(|left| **left != 0).map(|left| *left -= 1).is_some()
    }

    /// The keys of a class, or of group 1.
    fn keys_of(&mut self, class: Option<&Placed>) -> &mut Keyring {
        let Some((class, placement)) = class else {
            if let Some(current) = self.membership.news(&mut self.seen) {
                self.keys = Keyring::checking(current.membership.signing_keys());
            }
            return &mut self.keys;
        };
        if CLASSES_MAX < self.classes.len() {
            self.classes.clear();
        }
        let keys = || Keyring::checking(placement.goal().membership(class).signing_keys());
        self.classes.entry((class.first_group, placement.goal().epoch)).or_insert_with(keys)
    }
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;
    use crate::config::NativeClient;
    use quorate_core::base::{Body, Origin, Slot, View};
    use quorate_core::crypto::{PublicKey, Signature, SigningKey};
    use quorate_core::wire::current_membership::CurrentMembership;
    use quorate_core::wire::members::{Member, Membership};
    use quorate_core::wire::pbft::{Proposal, Vote};
    use quorate_core::wire::{Batch, Entry, EntryKind};
    use quorate_core::wire::{forward, pbft};

    const PRIMARY: NodeId = NodeId(1);
    pub const ORIGIN: NodeId = NodeId(2);
    const CLIENT: NodeId = NodeId(200);

    pub fn key(number: u8) -> SigningKey {
        SigningKey::from_entropy([number; 32])
    }
    /// Members 1 and 2, with the keys that have these numbers.
    fn current(epoch: u64, keys: [u8; 2]) -> CurrentMembership {
        let member = |(id, key_number): (NodeId, u8)| Member {
            signing_key: key(key_number).public(),
            ..Member::bare(id)
        };
        let members = [PRIMARY, ORIGIN].into_iter().zip(keys).map(member).collect();
        let client = NativeClient { id: CLIENT, key: PublicKey([1; 32]), signing_key: key(3).public() };
        let membership = Membership { epoch, members, clients: vec![client], ..Membership::default() };
        CurrentMembership::new(membership, Vote::default(), 1, 1)
    }
    pub fn verifier() -> SignatureVerifier {
        let membership = SharedMembership::new(current(0, [1, 2]));
        SignatureVerifier::new(membership, SharedCounter::new(u64::from(PRIMARY.0)))
    }
    pub fn batch(node: NodeId, by: &SigningKey) -> Batch {
        let origin = Origin { node, lane: 0, boot: 1 };
        let mut batch = Batch { origin, sequence: 1, body: Body::new(vec![1].into()), ..Batch::default() };
        batch.signature = by.sign(&pbft::signed_batch(GROUP_ONE, &batch));
        batch
    }
    /// A pre-prepare with batches of member 2, signed with the given keys.
    fn pre_prepare(from: NodeId, signers: &[u8]) -> Opened {
        let proposal = |(slot, signer): (u64, &u8)| {
            let Batch { origin, sequence, min_pending, body, signature, .. } = batch(ORIGIN, &key(*signer));
            let (slot, kind) = (Slot(slot), EntryKind::Batch);
            Proposal {
                entry: Entry { slot, kind, origin, sequence, min_pending, body, ..Entry::default() },
                signature,
                ..Proposal::default()
            }
        };
        let proposals = (1..).zip(signers).map(proposal).collect();
        let message = pbft::Message::PrePrepare { view: View(0), proposals, signature: Signature::NONE };
        Opened::assumed(from, GROUP_ONE, message.into())
    }
    /// Returns how many signatures were checked, and how many of them were noted as valid.
    fn verify_counts(verifier: &mut SignatureVerifier, mut opened: Opened) -> (usize, usize) {
        (verifier.verify(&mut opened), opened.checks.len())
    }

    #[test]
    fn signatures_are_noted_up_to_the_first_invalid_one() {
        let mut verifier = verifier();
        assert_eq!(verify_counts(&mut verifier, pre_prepare(PRIMARY, &[2, 2, 2])), (3, 3));
        assert_eq!(verify_counts(&mut verifier, pre_prepare(PRIMARY, &[2, 9, 2])), (3, 1));
        (0..SKIPPED_MESSAGES)
            .for_each(|_| assert_eq!(verify_counts(&mut verifier, pre_prepare(PRIMARY, &[9])), (0, 0)));
        assert_eq!(verify_counts(&mut verifier, pre_prepare(PRIMARY, &[2])), (1, 1));
        assert_eq!(verify_counts(&mut verifier, pre_prepare(ORIGIN, &[2])), (0, 0), "it does not lead");
    }

    #[test]
    fn batches_are_verified_in_any_message_unless_they_have_only_macs() {
        let (mut verifier, client) = (verifier(), batch(CLIENT, &key(3)));
        let request = |batch: &Batch| pbft::Message::Request { batch: batch.clone() }.into();
        let forwarded = forward::Message::Batch { batch: client.clone(), attempt: 1 }.into();
        for message in [request(&client), forwarded] {
            assert_eq!(verify_counts(&mut verifier, Opened::assumed(CLIENT, GROUP_ONE, message)), (1, 1));
        }
        let mac_only = request(&Batch { signature: Signature::NONE, ..client });
        assert_eq!(verify_counts(&mut verifier, Opened::assumed(CLIENT, GROUP_ONE, mac_only)), (0, 0));
    }

    #[test]
    fn a_new_epochs_keys_apply_once_the_membership_changes() {
        let mut verifier = verifier();
        assert_eq!(verify_counts(&mut verifier, pre_prepare(PRIMARY, &[2])), (1, 1));
        verifier.membership.put(current(1, [1, 4]));
        assert_eq!(
            verify_counts(&mut verifier, pre_prepare(PRIMARY, &[2])),
            (1, 0),
            "the origin's has changed"
        );
        verifier.skipped.clear();
        assert_eq!(verify_counts(&mut verifier, pre_prepare(PRIMARY, &[4])), (1, 1));
    }
}

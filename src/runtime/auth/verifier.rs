//! [`SignatureVerifier`]: checks signatures before the replica sees them, where authentication has a core of its own.
//!
//! It looks at what is paid for with each batch: who signed it. What holds is noted beside the message ([`Check`](quorate_core::crypto::Check)),
//! with the key by which it does. The replica takes a note for its own look if that is the key that counts for it, and looks for itself
//! otherwise: its verdicts are the same with a judge and without. What does not hold is noted nowhere, and the replica finds the fault.

use quorate_catalog::{Class, Placement};
use quorate_consensus::registry;
use quorate_core::base::{GROUP_ONE, GroupId, NodeId, SharedCounter, SortedMap};
use quorate_core::crypto::Keyring;
use quorate_core::wire::Opened;
use quorate_core::wire::current_membership::SharedMembership;
use std::sync::Arc;

/// Whoever brings a signature that does not hold has so many of its next messages looked at by the replica alone, which for a while takes
/// nothing of it either: to send such costs less than to look at them.
const UNSEEN: u32 = 256;
/// The number of classes whose keys are kept. The cache starts anew when it is full, which also forgets dropped classes.
const CLASSES_MAX: usize = 256;

/// Finds the class of a group with its placement, and its leader, if its messages have signatures.
pub type FindGroup = Box<dyn FnMut(GroupId) -> Option<(Placed, NodeId)> + Send>;
/// A class and its placement.
pub type Placed = (Arc<Class>, Arc<Placement>);

/// Checks by the keys of the present epoch.
pub struct SignatureVerifier {
    membership: SharedMembership,
    /// Changes of the roster that `keys` has followed.
    seen: u64,
    keys: Keyring,
    /// Who leads, as the replica sees it.
    leader: SharedCounter,
    /// How many messages of each are not looked at here.
    unseen: SortedMap<NodeId, u32>,
    /// Without it there is only group 1.
    find_group: Option<FindGroup>,
    /// The keys of classes, by their first group and their epoch.
    classes: SortedMap<(GroupId, u64), Keyring>,
}

impl SignatureVerifier {
    /// Learns of the keys from the roster.
    pub fn new(membership: SharedMembership, leader: SharedCounter) -> SignatureVerifier {
        let (keys, unseen, classes) = (Keyring::checking([]), SortedMap::new(), SortedMap::new());
        SignatureVerifier { membership, seen: 0, keys, leader, unseen, find_group: None, classes }
    }

    /// Checks the signatures of the groups that `find_group` finds, and of no others.
    #[must_use]
    pub fn finding_groups(self, find_group: FindGroup) -> SignatureVerifier {
        SignatureVerifier { find_group: Some(find_group), ..self }
    }

    /// Notes what holds, up to the first signature that does not: whoever sent that shall not have more of them looked at. Gives back how
    /// many there are.
    pub(crate) fn verify(&mut self, opened: &mut Opened) -> usize {
        let group = quorate_catalog::switch::untagged(opened.group);
        let found = match &mut self.find_group {
            Some(find_group) => find_group(group).map(|(class, leader)| (Some(class), leader)),
            None => (opened.group == GROUP_ONE).then(|| (None, NodeId(self.leader.get() as u8))),
        };
        let Some((class, leader)) = found else { return 0 };
        // Group 1 changes its members, so its keys are the roster's.
        let class = class.filter(|_| opened.group != GROUP_ONE);
        let signed = registry::signatures(group, &opened.message, opened.from == leader);
        if signed.is_empty() || self.is_unseen(opened.from) {
            return 0;
        }
        opened.checks = self.keys_of(class.as_ref()).check(&signed);
        if opened.checks.len() < signed.len() {
            self.unseen.insert(opened.from, UNSEEN);
        }
        signed.len()
    }
    fn is_unseen(&mut self, node: NodeId) -> bool {
        self.unseen.get_mut(&node).filter(|left| **left != 0).map(|left| *left -= 1).is_some()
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
    /// Members 1 and 2, whose keys have these numbers.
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
    /// A pre-prepare of batches of member 2, which are signed by these keys.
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
    /// How many signatures were looked at, and how many of them are noted.
    fn verify_counts(verifier: &mut SignatureVerifier, mut opened: Opened) -> (usize, usize) {
        (verifier.verify(&mut opened), opened.checks.len())
    }

    #[test]
    fn what_the_origins_have_signed_is_noted_up_to_what_does_not_hold() {
        let mut verifier = verifier();
        assert_eq!(verify_counts(&mut verifier, pre_prepare(PRIMARY, &[2, 2, 2])), (3, 3));
        assert_eq!(verify_counts(&mut verifier, pre_prepare(PRIMARY, &[2, 9, 2])), (3, 1));
        (0..UNSEEN)
            .for_each(|_| assert_eq!(verify_counts(&mut verifier, pre_prepare(PRIMARY, &[9])), (0, 0)));
        assert_eq!(verify_counts(&mut verifier, pre_prepare(PRIMARY, &[2])), (1, 1));
        assert_eq!(verify_counts(&mut verifier, pre_prepare(ORIGIN, &[2])), (0, 0), "it does not lead");
    }

    #[test]
    fn batches_are_looked_at_however_they_come_unless_a_tag_stands_for_them() {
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
    fn the_keys_of_another_epoch_count_from_when_the_roster_says_so() {
        let mut verifier = verifier();
        assert_eq!(verify_counts(&mut verifier, pre_prepare(PRIMARY, &[2])), (1, 1));
        verifier.membership.put(current(1, [1, 4]));
        assert_eq!(
            verify_counts(&mut verifier, pre_prepare(PRIMARY, &[2])),
            (1, 0),
            "the origin's has changed"
        );
        verifier.unseen.clear();
        assert_eq!(verify_counts(&mut verifier, pre_prepare(PRIMARY, &[4])), (1, 1));
    }
}

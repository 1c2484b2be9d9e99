//! [`CertificateChain`]: proves a group's current membership to a native client, a joining node or someone who verifies evidence.
//!
//! The chain starts with the initial members, which the configuration lists. An *epoch* is the period of one
//! membership. Each epoch's certificate is signed by a quorum of the previous epoch, so the source does not
//! matter: one correct replica is enough, and a Byzantine one can only withhold certificates. Matching
//! answers from `f + 1` members would not do, because those members may have left, and their answers convince
//! no third party.
//!
//! A new replica's configuration lists the initial members, because peers compare them in the handshake, and
//! lists the new replica separately. `ctl members add` writes the new replica's charter file once the epoch
//! has begun. The file holds the whole chain, so the new replica can serve it after the initial members are
//! gone. If no node has the whole chain, the file holds what `f + 1` nodes agree on, counting each address
//! once.

use super::{EpochCertificate, Quorum};
use quorate_core::base::{GroupId, NodeId, NodeSet, Slot};
use quorate_core::crypto::{Cosignature, Keyring, Signature};
use quorate_core::wire::members::Membership;

/// The verified memberships of a group, from the first epoch on. It grows only when the operator changes the membership.
#[derive(Clone, Debug)]
pub struct CertificateChain {
    group: GroupId,
    first: Membership,
    /// The certificates of the later epochs, without a gap.
    certificates: Vec<EpochCertificate>,
    /// The signing keys of the latest epoch.
    keys: Keyring,
}

impl CertificateChain {
    /// Starts a chain at the membership `first`.
    pub fn new(group: GroupId, first: Membership) -> CertificateChain {
        let keys = Keyring::checking(first.signing_keys());
        CertificateChain { group, first, certificates: Vec::new(), keys }
    }
    pub(crate) fn group(&self) -> GroupId {
        self.group
    }
    /// Returns the latest known membership.
    pub fn latest(&self) -> &Membership {
        self.certificates.last().map_or(&self.first, |certificate| &certificate.membership)
    }
    /// Returns the quorum sizes of the latest membership.
    pub fn quorum(&self) -> Quorum {
        quorum_of(self.latest())
    }
    /// The certificates of all epochs but the first, oldest first.
    pub fn charters(&self) -> &[EpochCertificate] {
        &self.certificates
    }
    /// Advances to the next epoch if a quorum of the latest epoch has signed the certificate. Returns whether
    /// it advanced.
    pub fn follow(&mut self, certificate: &EpochCertificate) -> bool {
        let latest = self.latest();
        let since = self.certificates.last().map_or(Slot::ZERO, |certificate| certificate.vote.slot);
        let follows = certificate.membership.epoch == latest.epoch + 1 && since < certificate.vote.slot;
        let is_next =
            follows && is_signed(certificate, self.group, (latest.nodes(), quorum_of(latest)), &self.keys);
        if is_next {
            self.keys = Keyring::checking(certificate.membership.signing_keys());
            self.certificates.push(certificate.clone());
        }
        is_next
    }
    /// Advances as far as these certificates lead, in any order. Returns whether it advanced.
    pub fn follow_all<'a>(
        &mut self,
        certificates: impl Iterator<Item = &'a EpochCertificate> + Clone,
    ) -> bool {
        let before = self.certificates.len();
        while certificates.clone().any(|certificate| self.follow(certificate)) {}
        before < self.certificates.len()
    }
    /// Returns the membership of an epoch, if the chain has it.
    pub fn members_of(&self, epoch: u64) -> Option<&Membership> {
        let later = self.certificates.iter().map(|certificate| &certificate.membership);
        std::iter::once(&self.first).chain(later).find(|membership| membership.epoch == epoch)
    }
    /// Returns the epoch in which a slot was decided, among the epochs that the chain has.
    pub fn epoch_of(&self, slot: Slot) -> u64 {
        let begun = self.certificates.iter().rev().find(|certificate| certificate.vote.slot < slot);
        begun.map_or(self.first.epoch, |certificate| certificate.membership.epoch)
    }
}

/// Returns the quorum sizes of a membership.
pub fn quorum_of(membership: &Membership) -> Quorum {
    Quorum::new(membership.members.len(), membership.faulty.into())
        .expect("a membership has at least 3f + 1 members")
}

/// Whether a quorum of the previous epoch has signed a certificate.
pub(crate) fn is_signed(
    certificate: &EpochCertificate,
    group: GroupId,
    (members, quorum): (NodeSet, Quorum),
    keys: &Keyring,
) -> bool {
    let signed = certificate.signed(group);
    // One invalid signature rejects the certificate, because a correct replica passes on only what it has
    // verified. Signers are sorted and distinct.
    let is_valid = |(at, (node, signature)): (usize, &(NodeId, Signature))| {
        let cosignature = certificate.cosignatures.get(at).cloned().unwrap_or(Cosignature::NONE);
        members.contains(*node) && keys.verify_both(*node, &signed, signature, &cosignature)
    };
    quorum.strong() <= certificate.signatures.len() && certificate.signatures.iter().enumerate().all(is_valid)
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_core::base::{Digest, GROUP_ONE, NodeId};
    use quorate_core::crypto::{Signature, SigningKey};
    use quorate_core::wire::bft::Vote;
    use quorate_core::wire::members::Member;

    fn key(id: u8) -> SigningKey {
        SigningKey::from_entropy([id; 32])
    }
    fn membership(epoch: u64, ids: &[u8], faulty: u8) -> Membership {
        let member = |id: &u8| Member::modelled(NodeId(*id), key(*id).public());
        Membership { epoch, faulty, members: ids.iter().map(member).collect(), ..Membership::default() }
    }
    fn certificate(membership: &Membership, slot: u64, signers: &[u8]) -> EpochCertificate {
        let vote = Vote { slot: Slot(slot), digest: Digest([slot as u8; 32]) };
        let mut certificate = EpochCertificate::unsigned(vote, membership.clone());
        let signed = certificate.signed(GROUP_ONE);
        certificate.signatures = signers.iter().map(|id| (NodeId(*id), key(*id).sign(&signed))).collect();
        certificate
    }

    #[test]
    fn certificates_in_any_order_lead_from_the_first_epoch_to_the_latest() {
        let (second, third) = (membership(1, &[2, 3, 4, 5], 1), membership(2, &[3, 4, 5, 6, 7, 8, 9], 2));
        let mut chain = CertificateChain::new(GROUP_ONE, membership(0, &[1, 2, 3, 4], 1));
        let both = [certificate(&third, 128, &[2, 3, 5]), certificate(&second, 64, &[1, 2, 4])];
        assert!(!chain.follow(&both[0]), "who signed it is not known yet");
        assert!(chain.follow_all(both.iter()));
        assert_eq!((chain.latest(), chain.charters().len()), (&third, 2));
        assert_eq!((chain.quorum().weak(), chain.quorum().strong()), (3, 5));
        assert_eq!(chain.members_of(1), Some(&second));
        assert_eq!([1, 64, 65, 128, 129].map(|slot| chain.epoch_of(Slot(slot))), [0, 0, 1, 1, 2]);
        assert!(!chain.follow_all(both.iter()), "each once");
    }

    #[test]
    fn a_certificate_needs_a_quorum_of_the_previous_epoch() {
        let (first, next) = (membership(0, &[1, 2, 3, 4], 1), membership(1, &[2, 3, 4, 5], 1));
        let refused = |certificate: &EpochCertificate| {
            let mut chain = CertificateChain::new(GROUP_ONE, first.clone());
            assert!(!chain.follow(certificate), "{certificate:?}");
            assert_eq!(chain.latest(), &first);
        };
        refused(&certificate(&next, 64, &[1, 2]));
        refused(&certificate(&next, 64, &[2, 3, 5]));
        refused(&certificate(&membership(2, &[2, 3, 4, 5], 1), 64, &[1, 2, 3]));
        refused(&certificate(&next, 0, &[1, 2, 3]));
        let mut forged = certificate(&next, 64, &[1, 2, 3]);
        forged.signatures[1].1 = Signature([7; 64]);
        refused(&forged);
        let other = EpochCertificate {
            membership: membership(1, &[2, 3, 4, 6], 1),
            ..certificate(&next, 64, &[1, 2, 3])
        };
        refused(&other);
    }
}

//! The parts of an operator-signed reconfiguration that do not depend on the protocol. An *epoch* is the
//! period of one membership.
//!
//! 1. [`check_next`] and [`check_ids`] validate the operator's request.
//! 2. At the last slot of the epoch, each member signs an *epoch vote* for its state and the next membership.
//!    [`EpochVotes`] collects them.
//! 3. A quorum of those votes is the next epoch's certificate. [`Certificates`] keeps the newest ones for
//!    replicas and clients that lag.

use super::{EpochCertificate, Quorum, Vote};
use crate::ReconfigError;
use quorate_core::base::canary::{self, Canary};
use quorate_core::base::{GroupId, NodeId, NodeSet, SortedMap};
use quorate_core::crypto::{ClusterId, Cosignature, Keyring, Signature};
use quorate_core::wire::bft::EpochVote;
use quorate_core::wire::members::{Membership, ReconfigRequest};

/// The most certificates that are kept. Each stays in memory and is logged again after every compaction. A
/// replica or client that has missed more epochs needs an exported chain (`ctl members charter`).
const CERTIFICATES_MAX: usize = 64;
/// The most certificates in one answer. The receiver asks again for later ones.
const ANSWER_CERTIFICATES_MAX: usize = 8;

/// Checks that a request can follow `epoch` with its `members`. `pace` is the group's window and checkpoint interval.
pub(crate) fn check_next(
    reconfig: &ReconfigRequest,
    cluster: ClusterId,
    (epoch, members): (u64, NodeSet),
    pace: (u64, u64),
) -> Result<Quorum, ReconfigError> {
    let (next, found) = (&reconfig.membership, (reconfig.window, reconfig.checkpoint_every));
    let (stay, faulty) = (next.nodes().and(members).len(), usize::from(next.faulty));
    let quorum = Quorum::new(next.members.len(), faulty).ok_or(ReconfigError::Malformed)?;
    if reconfig.cluster != cluster && !canary::on(Canary::AmendmentOfAnyCluster) {
        return Err(ReconfigError::Cluster { found: reconfig.cluster, known: cluster });
    }
    if next.epoch != epoch + 1 {
        return Err(ReconfigError::Epoch { found: next.epoch, known: epoch });
    }
    if found != pace {
        return Err(ReconfigError::Pace { found, known: pace });
    }
    // A correct member that holds the state must remain.
    if stay <= faulty {
        return Err(ReconfigError::TooFewRemain { stay, faulty });
    }
    Ok(quorum)
}

/// Checks that `next` uses no id twice. `stored` is the membership in the replicated state, which has none in epoch 0.
pub(crate) fn check_ids(
    next: &Membership,
    (epoch, members): (u64, NodeSet),
    stored: Option<&Membership>,
) -> Result<(), ReconfigError> {
    // The ids of the members of epoch 0 equal their positions.
    let is_lost = |node: &NodeId| {
        let is_known = next.nodes().contains(*node) || next.retired.contains(*node);
        !is_known || (epoch == 0 && next.id_at(*node).generation() != 0)
    };
    let reused = members.iter().find(is_lost).or(stored.and_then(|now| now.reused_by(next)));
    reused.map_or(Ok(()), |node| Err(ReconfigError::Returns { node }))
}

/// An epoch vote, and its cosignature in a post-quantum cluster.
pub(crate) type SignedEpochVote = (EpochVote, Cosignature);

/// The first epoch vote of each member of the current epoch.
#[derive(Clone, Debug, Default)]
pub(crate) struct EpochVotes(SortedMap<NodeId, SignedEpochVote>);

/// The result of [`EpochVotes::add`].
pub(crate) enum EpochVoteOutcome {
    Counted,
    BadSignature,
    /// The member has signed this different vote before.
    Contradicts(SignedEpochVote),
}

impl EpochVotes {
    /// Signs a vote that the epoch ends with the state `vote`, and that `next` follows.
    pub fn sign(group: GroupId, keys: &Keyring, vote: Vote, next: &Membership) -> SignedEpochVote {
        let unsigned =
            EpochVote { epoch: next.epoch, vote, members: next.digest(), signature: Signature::NONE };
        let (signature, cosignature) = keys.sign_both(&unsigned.signed(group));
        (EpochVote { signature, ..unsigned }, cosignature)
    }
    pub fn of(&self, member: NodeId) -> Option<&SignedEpochVote> {
        self.0.get(&member)
    }
    pub fn add_own(&mut self, me: NodeId, own: SignedEpochVote) {
        self.0.insert(me, own);
    }
    /// Verifies and records the epoch vote of another member.
    pub fn add(
        &mut self,
        group: GroupId,
        keys: &Keyring,
        from: NodeId,
        signed: &SignedEpochVote,
    ) -> EpochVoteOutcome {
        let (epoch_vote, cosignature) = signed;
        if !keys.verify_both(from, &epoch_vote.signed(group), &epoch_vote.signature, cosignature) {
            return EpochVoteOutcome::BadSignature;
        }
        let first = self.0.entry(from).or_insert_with(|| signed.clone());
        if agree(&first.0, epoch_vote) {
            EpochVoteOutcome::Counted
        } else {
            EpochVoteOutcome::Contradicts(first.clone())
        }
    }
    /// Returns the certificate of `next`, once a quorum agrees with the epoch vote of `me`.
    pub fn certified(&self, me: NodeId, quorum: Quorum, next: &Membership) -> Option<EpochCertificate> {
        let (own, _) = self.0.get(&me)?;
        let agreeing = || self.0.iter().filter(|(_, (other, _))| agree(own, other));
        (quorum.strong() <= agreeing().count()).then(|| EpochCertificate {
            vote: own.vote,
            membership: next.clone(),
            signatures: agreeing().map(|(node, (epoch_vote, _))| (*node, epoch_vote.signature)).collect(),
            cosignatures: agreeing()
                .map(|(_, signed)| signed.1.clone())
                .filter(|one| !one.is_none())
                .collect(),
        })
    }
}

fn agree(one: &EpochVote, other: &EpochVote) -> bool {
    (one.vote, one.members) == (other.vote, other.members)
}

/// The certificates of the newest epochs.
#[derive(Clone, Debug, Default)]
pub(crate) struct Certificates(SortedMap<u64, EpochCertificate>);

impl Certificates {
    /// Keeps a certificate, unless it is unsigned.
    pub fn keep(&mut self, certificate: EpochCertificate) {
        if !certificate.signatures.is_empty() {
            self.0.insert(certificate.membership.epoch, certificate);
        }
        if CERTIFICATES_MAX < self.0.len() {
            self.0.pop_first();
        }
    }
    pub fn get(&self, epoch: u64) -> Option<&EpochCertificate> {
        self.0.get(&epoch)
    }
    /// Iterates over the certificates, oldest first.
    pub fn iter(&self) -> impl Iterator<Item = &EpochCertificate> {
        self.0.values()
    }
    /// Returns the certificates to send to a replica or client that knows `epoch`.
    pub fn after(&self, epoch: u64) -> impl Iterator<Item = &EpochCertificate> {
        self.0
            .range(epoch.saturating_add(1)..)
            .map(|(_, certificate)| certificate)
            .take(ANSWER_CERTIFICATES_MAX)
    }
}

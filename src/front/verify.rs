//! Verifies a node's replies against those of other replicas, on behalf of clients that cannot ask several
//! nodes themselves.
//!
//! [`Verifier`] holds back the local store's replies to a batch until enough replicas, including this one,
//! report the same replies: at least one of `f + 1` is correct. It holds as many batches as the front end has
//! in flight, and at most one vote per replica for each.
//!
//! A batch takes effect in one epoch, which every vote on it names. Only that epoch's members count, and its
//! threshold applies even if the next epoch has begun meanwhile. Some of those members may then be gone, and
//! a batch that too few confirm ends with an unknown outcome.

use crate::outcome::Outcome;
use bytes::Bytes;
use quorate_consensus::bft::{Quorum, Tally, replies_needed};
use quorate_core::base::{Digest, Instant, NodeId, NodeSet, SortedMap};
use quorate_core::wire::hop::Failure;
use quorate_core::wire::members::VoterSet;
use std::time::Duration;

/// The settings for verifying replies against other replicas.
#[derive(Clone, Debug)]
pub struct Verification {
    pub me: NodeId,
    /// The group's initial voters.
    pub first: VoterSet,
    /// Whether the reads of native clients may bypass the log. This affects how many replies must agree.
    pub fast_reads: bool,
    /// How long the local reply waits for confirmation. After that, the client is told that the outcome is
    /// unknown.
    pub within: Duration,
}

/// The epoch in which a batch took effect, and the digest of its replies.
type ReplyDigest = (u64, Digest);

/// The local store's replies to a batch.
#[derive(Debug)]
struct LocalReply {
    replies: Bytes,
    ends: Vec<u32>,
    digest: ReplyDigest,
    at: Instant,
    /// The replicas whose votes count. `enough` of them must agree.
    voters: NodeSet,
    enough: usize,
}

/// A batch whose replies are not yet verified.
#[derive(Debug, Default)]
struct Unverified {
    own: Option<LocalReply>,
    tally: Tally<ReplyDigest>,
}

/// Holds back the replies to write batches until they are verified.
#[derive(Debug)]
pub(super) struct Verifier {
    settings: Verification,
    open: SortedMap<u64, Unverified>,
    /// The number of batches whose local reply differed from that of the other replicas.
    pub contradicted: u64,
    /// The number of batches that too few replicas confirmed in time.
    pub unconfirmed: u64,
}

impl Verifier {
    pub fn new(settings: Verification) -> Verifier {
        Verifier { settings, open: SortedMap::new(), contradicted: 0, unconfirmed: 0 }
    }
    /// Records the local store's replies, and the end offset of each. Returns the batch's outcome if it is
    /// now decided.
    pub fn replied(
        &mut self,
        at: Instant,
        number: u64,
        (replies, ends): (Bytes, Vec<u32>),
        voters: Option<VoterSet>,
    ) -> Option<Outcome> {
        let Verification { me, first, fast_reads, .. } = self.settings;
        // A state without members is in epoch 0, even if `first` comes from a catalog that has begun a switch of protocol.
        let VoterSet { epoch, nodes: voters, faulty } = voters.unwrap_or(VoterSet { epoch: 0, ..first });
        let quorum =
            Quorum::new(voters.len(), faulty.into()).expect("a membership has enough nodes for its f");
        let (digest, enough) = ((epoch, Digest::of(&replies)), replies_needed(quorum, fast_reads));
        let batch = self.open.entry(number).or_default();
        batch.tally.hear(me, digest);
        batch.own = Some(LocalReply { replies, ends, digest, at, voters, enough });
        self.try_decide(number)
    }
    /// Records another replica's vote on an unanswered batch. Returns the batch's outcome if it is now
    /// decided.
    pub fn attested(&mut self, number: u64, from: NodeId, digest: ReplyDigest) -> Option<Outcome> {
        if from == self.settings.me {
            return None;
        }
        self.open.entry(number).or_default().tally.hear(from, digest);
        self.try_decide(number)
    }
    /// Drops a batch that was answered by other means.
    pub fn forget(&mut self, number: u64) {
        self.open.remove(&number);
    }
    /// Whether no batch is being verified.
    pub fn is_empty(&self) -> bool {
        self.open.is_empty()
    }
    fn try_decide(&mut self, number: u64) -> Option<Outcome> {
        let Unverified { own, tally } = self.open.get(&number)?;
        let agreed = own.as_ref().and_then(|own| tally.agreed_among(own.voters, own.enough))?;
        let own = self.open.remove(&number)?.own?;
        if own.digest == agreed {
            return Some(Outcome::Replies(own.replies, own.ends));
        }
        self.contradicted += 1;
        Some(Outcome::Failed(Failure::Unverified))
    }
    /// Returns a batch whose local reply has waited too long, with its outcome. Confirmations may never come,
    /// because the other replicas may have skipped the batch by loading a snapshot.
    pub fn expire(&mut self, now: Instant) -> Option<(u64, Outcome)> {
        let within = self.settings.within;
        let late = |batch: &Unverified| batch.own.as_ref().is_some_and(|own| within <= now.since(own.at));
        let number = *self.open.iter().find(|(_, batch)| late(batch))?.0;
        self.open.remove(&number);
        self.unconfirmed += 1;
        Some((number, Outcome::Failed(Failure::Indeterminate)))
    }
    /// When `expire` has something to do.
    pub fn deadline(&self) -> Option<Instant> {
        // The store replies to batches in order, so the first with a local reply has waited longest.
        let oldest = self.open.values().find_map(|batch| batch.own.as_ref());
        oldest.map(|own| own.at.after(self.settings.within))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const WITHIN: Duration = Duration::from_secs(2);
    const ME: NodeId = NodeId(1);

    /// The voter set of an epoch with the nodes `1..=nodes`.
    fn voter_set(epoch: u64, nodes: u8, faulty: u8) -> VoterSet {
        VoterSet { epoch, nodes: (1..=nodes).map(NodeId).collect(), faulty }
    }
    fn verifier_of(first: VoterSet, fast_reads: bool) -> Verifier {
        Verifier::new(Verification { me: ME, first, fast_reads, within: WITHIN })
    }
    fn verifier() -> Verifier {
        verifier_of(voter_set(0, 4, 1), false)
    }
    fn reply_in(verifier: &mut Verifier, number: u64, epoch: Option<VoterSet>) -> Option<Outcome> {
        verifier.replied(Instant::ZERO, number, (Bytes::from_static(b"+OK\r\n"), vec![5]), epoch)
    }
    fn reply(verifier: &mut Verifier, number: u64) -> Option<Outcome> {
        reply_in(verifier, number, None)
    }
    fn right() -> ReplyDigest {
        (0, Digest::of(b"+OK\r\n"))
    }
    fn wrong() -> ReplyDigest {
        (0, Digest::of(b":7\r\n"))
    }
    fn right_in(epoch: u64) -> ReplyDigest {
        (epoch, right().1)
    }
    fn is_answered(outcome: Option<Outcome>) -> bool {
        matches!(outcome, Some(Outcome::Replies(replies, _)) if replies == b"+OK\r\n"[..])
    }

    #[test]
    fn a_reply_from_before_a_switch_is_confirmed_although_the_catalog_is_ahead() {
        let mut verifier = verifier_of(voter_set(1, 4, 1), false);
        assert!(reply(&mut verifier, 1).is_none());
        assert!(is_answered(verifier.attested(1, NodeId(4), right())));
    }

    #[test]
    fn the_client_gets_the_right_answer_despite_a_byzantine_replica() {
        let mut verifier = verifier();
        assert!(verifier.attested(1, NodeId(4), wrong()).is_none());
        assert!(reply(&mut verifier, 1).is_none());
        assert!(
            verifier.attested(1, NodeId(4), right()).is_none(),
            "a replica with a wrong reply has replied"
        );
        assert!(is_answered(verifier.attested(1, NodeId(3), right())));
        assert_eq!((verifier.open.len(), verifier.contradicted), (0, 0));
        // The votes may arrive before the local reply.
        assert!(verifier.attested(2, NodeId(2), right()).is_none());
        assert!(is_answered(reply(&mut verifier, 2)));
    }

    #[test]
    fn the_local_vote_counts_once_and_no_peer_can_vote_for_this_node() {
        let mut verifier = verifier();
        assert!(verifier.attested(1, ME, right()).is_none());
        assert!(reply(&mut verifier, 1).is_none());
        assert_eq!(verifier.deadline(), Some(Instant::ZERO.after(WITHIN)));
    }

    #[test]
    fn a_reply_that_others_contradict_is_never_given() {
        let mut verifier = verifier();
        assert!(reply(&mut verifier, 1).is_none());
        assert!(verifier.attested(1, NodeId(2), wrong()).is_none());
        let outcome = verifier.attested(1, NodeId(3), wrong());
        assert!(matches!(outcome, Some(Outcome::Failed(Failure::Unverified))));
        assert_eq!(verifier.contradicted, 1);
    }

    #[test]
    fn a_reply_that_too_few_confirm_ends_as_unknown_and_what_is_answered_is_forgotten() {
        let mut verifier = verifier();
        assert!(verifier.attested(1, NodeId(2), wrong()).is_none());
        assert!(reply(&mut verifier, 1).is_none());
        assert!(verifier.attested(5, NodeId(2), wrong()).is_none());
        assert!(verifier.expire(Instant(1)).is_none());
        let expired = verifier.expire(Instant::ZERO.after(WITHIN));
        assert!(matches!(expired, Some((1, Outcome::Failed(Failure::Indeterminate)))));
        assert_eq!((verifier.deadline(), verifier.unconfirmed), (None, 1));
        verifier.forget(5);
        assert!(verifier.open.is_empty());
    }

    #[test]
    fn votes_of_two_epochs_do_not_add_up() {
        let mut verifier = verifier_of(voter_set(0, 7, 2), false);
        let next = voter_set(1, 7, 2);
        // A vote that names another epoch than the batch took effect in is faulty, even though the replies
        // are equal.
        assert!(reply_in(&mut verifier, 1, Some(next)).is_none());
        assert!(verifier.attested(1, NodeId(2), right_in(0)).is_none());
        assert!(verifier.attested(1, NodeId(3), right_in(1)).is_none());
        assert!(is_answered(verifier.attested(1, NodeId(4), right_in(1))));
        // Others may be in the next epoch before this node.
        assert!(verifier.attested(2, NodeId(5), right_in(1)).is_none());
        assert!(verifier.attested(2, NodeId(6), right_in(1)).is_none());
        assert!(is_answered(reply_in(&mut verifier, 2, Some(next))));
    }

    #[test]
    fn a_batch_needs_enough_votes_from_the_members_of_its_own_epoch() {
        let (seven, four) = (voter_set(0, 7, 2), voter_set(1, 4, 1));
        for (fast_reads, needed, then) in [(false, 3, 2), (true, 5, 3)] {
            let mut verifier = verifier_of(seven, fast_reads);
            assert!(reply_in(&mut verifier, 1, None).is_none());
            // The next epoch tolerates fewer faults, so its batches need fewer votes.
            assert!(reply_in(&mut verifier, 2, Some(four)).is_none());
            assert!(verifier.attested(2, NodeId(7), right_in(1)).is_none(), "it has left");
            let confirmed = |verifier: &mut Verifier, number, epoch| {
                (2..).find(|node| is_answered(verifier.attested(number, NodeId(*node), right_in(epoch))))
            };
            assert_eq!(confirmed(&mut verifier, 2, 1), Some(then));
            assert_eq!(confirmed(&mut verifier, 1, 0), Some(needed));
        }
    }

    #[test]
    fn a_batch_that_waits_over_a_boundary_is_answered_or_ends_as_unknown() {
        let mut verifier = verifier();
        assert!(reply(&mut verifier, 1).is_none() && reply(&mut verifier, 2).is_none());
        assert!(is_answered(reply_in(&mut verifier, 3, Some(voter_set(1, 1, 0)))), "it is alone there");
        assert!(is_answered(verifier.attested(1, NodeId(2), right())));
        // The other replicas have left, or vote for an epoch that does not count.
        assert!(verifier.attested(2, NodeId(2), right_in(1)).is_none());
        let expired = verifier.deadline().and_then(|at| verifier.expire(at));
        assert!(matches!(expired, Some((2, Outcome::Failed(Failure::Indeterminate)))));
        assert!(verifier.open.is_empty());
    }
}

//! Delayed signing: a PBFT primary signs its assignments of values to slots shortly after sending them, many
//! at a time.
//!
//! The connection's MAC already authenticates a pre-prepare to its receiver. The signature is only evidence
//! for third parties, and no backup verifies it before voting (`evidence`). So a pre-prepare does not wait
//! for it, and one signature covers all assignments within
//! [`Options::sign_pause`](super::Options::sign_pause).
//!
//! A primary that withheld signatures could equivocate without leaving proof. So with each status, a backup
//! requests the overdue signatures, which may have been lost with a connection. It complains about a primary
//! that sends none for long (`performance`). A backup that was assigned a different value than `f + 1` others
//! distrusts the primary even without a signature (`evidence`).
//!
//! `Message::Shown` carries the signed assignments, or, without a signature, a backup's request for them. A
//! `Vote` is a slot with a value's digest. A backup keeps the encoded signed assignments in the state of each
//! slot that they cover (`Place::said`).

use super::Pbft;
use super::normal::PROPOSALS_MAX;
use super::peers::LargeMessage;
use super::slots::Place;
use crate::{Outbox, Target};
use quorate_core::base::{Body, Instant, NodeId, Slot};
use quorate_core::crypto::Signature;
use quorate_core::wire::pbft::{Message, SignedProposals, Vote, signed_proposals};

/// A backup complains when its primary owes signatures and has sent none for this many times
/// `Options::status_every`.
const OWED_MAX: u32 = 8;

/// The signatures that are outstanding in this view, as seen by the primary or by a backup.
#[derive(Clone, Debug, Default)]
pub(super) struct Signing {
    /// While primary: the assignments that are not signed yet, and since when the oldest has waited.
    unsigned: Vec<Vote>,
    since: Instant,
    /// The primary's newest signed assignments, kept because their slots may already be discarded.
    pub newest: Body,
    /// Since when this backup has been missing overdue signatures without receiving any, and whether that is
    /// too long.
    owed_since: Option<Instant>,
    is_owed_long: bool,
}

impl Signing {
    /// Forgets the view that is being left.
    pub fn leave_view(&mut self) {
        *self = Signing::default();
    }
    /// Whether the primary has owed signatures for too long.
    pub fn complains(&self) -> bool {
        self.is_owed_long
    }
    /// Whether this backup is asking the primary for signatures.
    pub fn is_owed(&self) -> bool {
        self.owed_since.is_some()
    }
    /// Whether all assignments are signed.
    pub fn is_done(&self) -> bool {
        self.unsigned.is_empty()
    }
}

impl Pbft {
    /// Whether pre-prepares go out before they are signed.
    pub(super) fn signs_later(&self) -> bool {
        self.options.sign_pre_prepares && !self.signs_at_once()
    }
    /// Whether pre-prepares carry their signature. In a large group, an extra message to each member costs
    /// more than waiting for the signature, unless it is an ML-DSA signature.
    pub(super) fn signs_at_once(&self) -> bool {
        self.options.sign_pre_prepares
            && (self.options.sign_pause.is_zero() || self.collects_votes())
            && !self.keys.is_post_quantum()
    }
    /// Queues one of this primary's assignments for signing.
    pub(super) fn sign_later(&mut self, now: Instant, vote: Vote) {
        if self.signing.is_done() {
            self.signing.since = now;
        }
        self.signing.unsigned.push(vote);
    }
    /// Returns when the pending assignments are due to be signed, if there are any.
    pub(super) fn signs_at(&self) -> Option<Instant> {
        (!self.signing.is_done()).then(|| self.signing.since.after(self.options.sign_pause))
    }
    /// Signs and sends all pending assignments once the oldest has waited long enough.
    pub(super) fn sign_assigned(&mut self, now: Instant, out: &mut Outbox) {
        if self.signs_at().is_some_and(|at| at <= now) {
            for votes in std::mem::take(&mut self.signing.unsigned).chunks(PROPOSALS_MAX) {
                self.send_signed(Target::Others, votes.to_vec(), out);
            }
        }
    }
    fn send_signed(&self, to: Target, votes: Vec<Vote>, out: &mut Outbox) {
        let (signature, cosignature) = self.keys.sign_both(&signed_proposals(self.group, self.view, &votes));
        let proposals = SignedProposals { view: self.view, votes, signature, cosignature };
        self.send_logged(to, Message::Shown { proposals: Body::new(proposals.encode()) }, out);
    }

    /// Asks the primary for overdue signatures.
    pub(super) fn ask_for_signatures(&mut self, now: Instant, out: &mut Outbox) {
        let late = self.options.sign_pause + self.peers.stall_after();
        let is_owed = |(_, place): &(Slot, &Place)| {
            place.accepted && place.said.is_empty() && late <= now.since(place.since)
        };
        // The primary may have discarded the slots that peers report as stable.
        let since = self.carried_over.max(self.peers.attested_stable(self.quorum.weak()));
        let owed = self.slots.above(since).filter(is_owed).take(PROPOSALS_MAX);
        let owed = owed.filter_map(|(slot, place)| Some(Vote { slot, digest: place.assigned? }));
        let (view, votes, signature) = (self.view, owed.collect::<Vec<_>>(), Signature::NONE);
        let since = self.signing.owed_since.filter(|_| !votes.is_empty());
        let most = self.options.sign_pause + OWED_MAX * self.options.status_every;
        self.signing.is_owed_long = since.is_some_and(|since| most <= now.since(since));
        self.signing.owed_since = (!votes.is_empty()).then(|| since.unwrap_or(now));
        if votes.is_empty() {
            return;
        }
        let proposals =
            Body::new(SignedProposals { view, votes, signature, cosignature: Default::default() }.encode());
        self.send_logged(Target::One(self.primary()), Message::Shown { proposals }, out);
    }
    /// Answers a backup's request for this primary's signature on the given assignments.
    pub(super) fn sign_again(&mut self, now: Instant, to: NodeId, asked: &SignedProposals, out: &mut Outbox) {
        let is_own = |vote: &&Vote| {
            let place = self.slots.get(vote.slot);
            place.is_some_and(|place| place.accepted && place.assigned == Some(vote.digest))
        };
        let votes: Vec<Vote> = asked.votes.iter().filter(is_own).copied().collect();
        let pause = self.options.status_every / 2;
        if !votes.is_empty() && self.peers.may_send(now, to, LargeMessage::Signatures, pause) {
            self.send_signed(Target::One(to), votes, out);
        }
    }

    /// Stores the primary's signed assignments, and shows them to each backup that has prepared a different
    /// value.
    pub(super) fn on_signed(&mut self, primary: NodeId, signed: &SignedProposals, out: &mut Outbox) {
        // Copy them, because the message would keep its whole receive buffer alive.
        let said =
            self.evidence.said(signed.view, &signed.votes, &signed.signature, signed.cosignature.clone());
        if said.is_empty() {
            return;
        }
        (self.signing.owed_since, self.signing.is_owed_long) = (None, false);
        self.signing.newest = said.clone();
        let mut others = Vec::new();
        for vote in &signed.votes {
            let Some(place) = self.slots.get_mut(vote.slot) else { continue };
            match place.assigned {
                Some(digest) if digest == vote.digest && place.said.is_empty() => {
                    place.said = said.clone();
                    let other = |(node, digest)| (node, Vote { digest, ..*vote });
                    others.extend(place.prepares.others(vote.digest).map(other));
                }
                Some(digest) if digest != vote.digest => {
                    return self.equivocated(primary, *vote, &said, out);
                }
                Some(_) | None => (),
            }
        }
        for (node, vote) in others {
            self.show_proposals(node, vote, out);
        }
    }
}

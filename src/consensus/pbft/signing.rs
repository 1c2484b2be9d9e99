//! A primary signs what it has assigned a little later, and much of it at once.
//!
//! Its signature proves to others what the link's tag proves to a backup alone, and nobody looks at it before voting (`evidence`). So a
//! pre-prepare does not wait for it, and one stands for all assignments of [`Options::sign_pause`](super::Options::sign_pause).
//!
//! A primary that kept signatures back could contradict itself without leaving proof. So whenever a backup says where it stands it asks for
//! those that should have come, as a link that was lost may have taken them along, and complains of a primary that sends none for long
//! (`performance`). Whom it has assigned something else than `f + 1` others needs no signature to distrust it (`evidence`).

use super::Pbft;
use super::normal::PROPOSALS_MAX;
use super::peers::Long;
use super::slots::Place;
use crate::{Outbox, Target};
use quorate_core::base::{Body, Instant, NodeId, Slot};
use quorate_core::crypto::Signature;
use quorate_core::wire::pbft::{Message, SignedProposals, Vote, signed_proposals};

/// A backup complains when its primary owes it signatures and has sent none for so many times `Options::status_every`.
const OWED_MAX: u32 = 8;

/// What is still to be signed in this view, by this primary or by the one that this backup follows.
#[derive(Clone, Debug, Default)]
pub(super) struct Signing {
    /// What this primary has assigned and not signed, and since when the oldest waits.
    unsigned: Vec<Vote>,
    since: Instant,
    /// What the primary signed last: the slots that it is about may be gone.
    pub newest: Body,
    /// Since when this backup lacks signatures that should have come, while none comes, and whether that is too long.
    owed_since: Option<Instant>,
    is_owed_long: bool,
}

impl Signing {
    /// The view that it was about has been left.
    pub fn leave_view(&mut self) {
        *self = Signing::default();
    }
    /// Whether the primary owes signatures for too long.
    pub fn complains(&self) -> bool {
        self.is_owed_long
    }
    /// Whether this backup is asking the primary for signatures.
    pub fn is_owed(&self) -> bool {
        self.owed_since.is_some()
    }
    /// Whether all is signed.
    pub fn is_done(&self) -> bool {
        self.unsigned.is_empty()
    }
}

impl Pbft {
    /// Whether pre-prepares go out before they are signed.
    pub(super) fn signs_later(&self) -> bool {
        self.options.sign_pre_prepares && !self.signs_at_once()
    }
    /// Whether pre-prepares bring their signature along. Among many a message more to each costs more than to wait for it, unless it is an
    /// ML-DSA signature.
    pub(super) fn signs_at_once(&self) -> bool {
        self.options.sign_pre_prepares
            && (self.options.sign_pause.is_zero() || self.collects_votes())
            && !self.keys.is_post_quantum()
    }
    /// This primary has assigned it.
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
    /// Signs what has waited for long enough, and all that came since.
    pub(super) fn sign_assigned(&mut self, now: Instant, out: &mut Outbox) {
        if self.signs_at().is_some_and(|at| at <= now) {
            for votes in std::mem::take(&mut self.signing.unsigned).chunks(PROPOSALS_MAX) {
                self.say_signed(Target::Others, votes.to_vec(), out);
            }
        }
    }
    fn say_signed(&self, to: Target, votes: Vec<Vote>, out: &mut Outbox) {
        let (signature, cosignature) = self.keys.sign_both(&signed_proposals(self.group, self.view, &votes));
        let proposals = SignedProposals { view: self.view, votes, signature, cosignature };
        self.say(to, Message::Shown { proposals: Body::new(proposals.encode()) }, out);
    }

    /// Asks the primary for signatures that should have come.
    pub(super) fn ask_for_signatures(&mut self, now: Instant, out: &mut Outbox) {
        let late = self.options.sign_pause + self.peers.stall_after();
        let is_owed = |(_, place): &(Slot, &Place)| {
            place.accepted && place.said.is_empty() && late <= now.since(place.since)
        };
        // What others call stable the primary may have forgotten.
        let since = self.begun.max(self.peers.attested_stable(self.quorum.weak()));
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
        self.say(Target::One(self.primary()), Message::Shown { proposals }, out);
    }
    /// A backup lacks this primary's signature for these.
    pub(super) fn sign_again(&mut self, now: Instant, to: NodeId, asked: &SignedProposals, out: &mut Outbox) {
        let is_own = |vote: &&Vote| {
            let place = self.slots.get(vote.slot);
            place.is_some_and(|place| place.accepted && place.assigned == Some(vote.digest))
        };
        let votes: Vec<Vote> = asked.votes.iter().filter(is_own).copied().collect();
        let pause = self.options.status_every / 2;
        if !votes.is_empty() && self.peers.may_tell(now, to, Long::Signatures, pause) {
            self.say_signed(Target::One(to), votes, out);
        }
    }

    /// The primary's signature for what it has assigned. Whoever says that it was assigned something else is shown it.
    pub(super) fn on_signed(&mut self, primary: NodeId, signed: &SignedProposals, out: &mut Outbox) {
        // A copy: the message shares its memory with all that came with it.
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

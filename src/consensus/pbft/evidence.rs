//! Proofs that a PBFT replica is faulty. A proof consists of contradictory signed statements, so anyone with
//! the group's public keys can verify it.
//!
//! An *assignment* is the primary's choice of a value for a slot, in a pre-prepare. `Place::said` holds the
//! primary's signed assignment of a slot, as it arrived at this replica.
//!
//! Prepares and commits carry only MACs, so contradictions among them prove nothing to others, and are only
//! counted as faults. A correct replica never signs two contradictory statements, even across crashes. It
//! logs each before sending it, or else sends nothing more in that view (`early_pre_prepare`).
//!
//! A primary signs every assignment, but backups do not verify these signatures before they vote. The
//! connection's MAC already authenticates the message, and verification would cost a seventh of a backup's
//! work. But a primary that sends invalid signatures could then equivocate in all its views without leaving
//! proof. So with each status message, a backup verifies an unpredictable sample of the signatures on open
//! slots. An invalid signature exposes the primary only to that backup, which cannot show the MAC to others.
//! The backup then *distrusts* the primary: it keeps working, but complains about each of that primary's
//! views (`performance`). Complaints from `f + 1` replicas cause a view change.
//!
//! A proof is stored on disk, shown to operators, and sent to the other replicas, which each verify it. The
//! views of a replica that is proven faulty are left and skipped. This affects only liveness, never safety,
//! so nothing here waits for the disk.
//!
//! These signed statements prove a replica faulty (after Haeberlen, Kouznetsov and Druschel, "PeerReview",
//! SOSP 2007):
//!
//! - two values for one slot in one view
//! - two view-changes for one view
//! - two new-views for one view, or a new-view that its view-changes do not justify
//! - two state digests for one slot, or a digest that differs from the one that a quorum signed
//! - two different ends of one epoch

use super::Pbft;
use super::new_view::choose;
use super::normal::PROPOSALS_MAX;
use super::options::change_bytes_max;
use super::peers::LargeMessage;
use super::view_change::is_change_sane;
use crate::bft::{FaultProof, Quorum};
use crate::{FaultKind, Outbox, Target};
use quorate_core::base::canary::{self, Canary};
use quorate_core::base::{Body, Digest, GroupId, Instant, NodeId, NodeSet, Slot, SortedMap, SortedSet, View};
use quorate_core::crypto::{Cosignature, Keyring, Signature};
use quorate_core::wire::pbft::{
    Accusation, Begun, Change, EpochVote, Message, Proof, SignedProposals, Vote, signed_checkpoint,
    signed_proposals,
};
use std::hash::{Hash, Hasher};

/// The context needed to verify a proof. It is equal on all replicas, so they all get the same result.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Rules<'a> {
    /// The group in which the violation occurred.
    pub group: GroupId,
    /// The group's members. `keys` may also hold those of native clients and the operator, whose signatures
    /// do not count in a proof.
    pub members: NodeSet,
    /// The members' public keys. The keyring's own signing key is not used.
    pub keys: &'a Keyring,
    pub quorum: Quorum,
    /// The group's window, in slots (`Options::window`).
    pub window: u64,
    /// The number of slots between checkpoints (`Options::checkpoint_every`).
    pub checkpoint_every: u64,
}

impl Rules<'_> {
    /// Whether the accusation's proof shows that the accused replica is faulty.
    pub fn proves_fault(&self, accusation: &Accusation) -> bool {
        let &Accusation { group, accused: node, ref proof, ref cosignatures } = accusation;
        if group != self.group {
            return false;
        }
        // Verifies a signature that the proof stores without its post-quantum half, which is
        // `cosignatures[at]`.
        let bare = |at: usize, node, signed: [u8; 32], signature: &Signature| {
            self.verify(node, &signed, signature, &cosignatures.get(at).cloned().unwrap_or_default())
        };
        let checkpoint = |at, node, vote: &Vote, signature: &Signature| {
            bare(at, node, signed_checkpoint(self.group, vote), signature)
        };
        match proof {
            Proof::Proposals(one, other) => {
                let signed = |proposals: &SignedProposals| {
                    let signed = signed_proposals(self.group, proposals.view, &proposals.votes);
                    self.verify(node, &signed, &proposals.signature, &proposals.cosignature)
                };
                // Comparing the lists takes quadratic time, so their length is limited.
                let are_few = one.votes.len().max(other.votes.len()) <= PROPOSALS_MAX;
                one.view == other.view
                    && are_few
                    && clash(one, other).is_some()
                    && signed(one)
                    && signed(other)
            }
            Proof::Checkpoints(one, other) => {
                let signed =
                    |at, (vote, signature): &(Vote, Signature)| checkpoint(at, node, vote, signature);
                one.0.slot == other.0.slot && one.0 != other.0 && signed(0, one) && signed(1, other)
            }
            Proof::Changes(one, other) => {
                let same = (one.view, one.node) == (other.view, other.node) && one.node == node;
                // Every replica stores the proof, so its size is limited.
                let bytes_max = change_bytes_max(self.window, self.checkpoint_every);
                same && one.bytes().max(other.bytes()) <= bytes_max
                    && one.signed(self.group) != other.signed(self.group)
                    && self.is_signed(one)
                    && self.is_signed(other)
            }
            Proof::NewView(view) => {
                self.verify(node, &view.signed(self.group), &view.signature, &view.cosignature)
                    && !self.justify_new_view(&view.changes, view.view)
            }
            Proof::Checkpoint { signed_vote: (vote, signature), digest, others } => {
                let truth = Vote { digest: *digest, ..*vote };
                // The signers are in strictly ascending order, so each signature is from a different node.
                vote.digest != *digest
                    && self.quorum.strong() <= others.len()
                    && checkpoint(0, node, vote, signature)
                    && others.iter().zip(1..).all(|(other, at)| checkpoint(at, other.0, &truth, &other.1))
            }
            Proof::NewViews(one, other) => {
                let signed = |at, begun: &Begun| bare(at, node, begun.signed(self.group), &begun.signature);
                one.view == other.view && one.digest != other.digest && signed(0, one) && signed(1, other)
            }
            Proof::EpochVotes(one, other) => {
                let signed = |at, statement: &EpochVote| {
                    bare(at, node, statement.signed(self.group), &statement.signature)
                };
                let differ = (one.vote, one.members) != (other.vote, other.members);
                one.epoch == other.epoch && differ && signed(0, one) && signed(1, other)
            }
        }
    }

    /// Whether these view changes are valid, and suffice for a primary to begin `view`.
    fn justify_new_view(&self, changes: &[Change], view: quorate_core::base::View) -> bool {
        let is_valid = |change: &Change| {
            change.view == view
                && is_change_sane(change, self.window, self.checkpoint_every)
                && self.is_signed(change)
        };
        changes.iter().all(is_valid) && choose(&Vec::from_iter(changes), self.quorum, self.window).is_some()
    }
    fn is_signed(&self, change: &Change) -> bool {
        self.verify(change.node, &change.signed(self.group), &change.signature, &change.cosignature)
    }
    fn verify(
        &self,
        member: NodeId,
        signed: &[u8],
        signature: &Signature,
        cosignature: &Cosignature,
    ) -> bool {
        self.members.contains(member) && self.keys.verify_both(member, signed, signature, cosignature)
    }
}

/// The accuser, the accused and the kind of proof.
fn claim(from: NodeId, accusation: &Accusation) -> (NodeId, NodeId, &'static str) {
    (from, accusation.accused, accusation.proof.name())
}

/// Finds a slot to which the two messages assign different values.
fn clash(one: &SignedProposals, other: &SignedProposals) -> Option<Slot> {
    let differs = |a: &&Vote| other.votes.iter().any(|b| a.slot == b.slot && a.digest != b.digest);
    one.votes.iter().find(differs).map(|vote| vote.slot)
}

/// The known proofs and suspicions. One proof of each kind per replica is enough, so this stays small.
#[derive(Clone, Debug, Default)]
pub(super) struct Evidence {
    /// The encoded proofs, by accused replica and kind.
    proofs: SortedMap<(NodeId, &'static str), Body>,
    proven_faulty: NodeSet,
    /// The primaries that have misbehaved towards this replica in a way that it cannot prove. They stay here
    /// until it restarts or their keys change.
    distrusted: NodeSet,
    /// The peers that have sent an invalid accusation. Their later accusations are ignored, so a Byzantine
    /// peer can waste only one verification.
    false_accusers: NodeSet,
    /// Accusations (accuser, accused, kind) that concern another epoch and are invalid under this epoch's
    /// keys. They are not verified again in this epoch.
    from_other_epochs: SortedSet<(NodeId, NodeId, &'static str)>,
    /// The peers that have been shown the primary's signed assignments in this view. Each is shown them only
    /// once.
    shown: NodeSet,
    /// The peers that have shown this replica the primary's signed assignments in this view. Only the first
    /// such message of each peer is examined.
    heard: NodeSet,
    /// The kinds of proof that have been tried against the current primary. Each is tried once per view,
    /// because a primary could send endless messages that only look like proof.
    checked: SortedSet<ProofKind>,
}

/// The kinds of proof that a primary's own messages can provide during its view.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Hash)]
pub(super) enum ProofKind {
    /// Two contradictory assignments, both sent to this replica.
    Proposals,
    /// A new-view that differs from the one that began the view.
    NewView,
}

impl Evidence {
    /// Encodes a primary's signed assignments, to be shared by the slots that they concern. Returns an empty
    /// body if they are unsigned.
    pub fn said(&self, view: View, votes: &[Vote], signature: &Signature, cosignature: Cosignature) -> Body {
        if *signature == Signature::NONE {
            return Body::EMPTY;
        }
        Body::new(
            SignedProposals { view, votes: votes.to_vec(), signature: *signature, cosignature }.encode(),
        )
    }
    /// Whether there is proof against this replica.
    pub fn is_proven_faulty(&self, node: NodeId) -> bool {
        self.proven_faulty.contains(node)
    }
    /// All proofs, each with the accused replica, the kind of proof, and its encoding.
    pub fn all(&self) -> impl Iterator<Item = (NodeId, &'static str, &Body)> {
        self.proofs.iter().map(|((node, name), body)| (*node, *name, body))
    }
    /// Whether this replica knows `node` to be faulty, but cannot prove it.
    pub fn distrusts(&self, node: NodeId) -> bool {
        self.distrusted.contains(node)
    }
    fn against(&self, node: NodeId) -> Option<&Body> {
        self.all().find(|(accused, ..)| *accused == node).map(|(.., body)| body)
    }
    fn keep(&mut self, accusation: &Accusation, body: Body) {
        self.proven_faulty.insert(accusation.accused);
        self.proofs.insert((accusation.accused, accusation.proof.name()), body);
    }
    fn has(&self, accusation: &Accusation) -> bool {
        self.proofs.contains_key(&(accusation.accused, accusation.proof.name()))
    }
    /// Forgets the evidence against nodes that have new keys or have left, because it concerns the holder of
    /// the old key.
    pub fn forgive(&mut self, nodes: NodeSet) {
        nodes.iter().for_each(|node| {
            self.proven_faulty.remove(node);
            self.distrusted.remove(node);
            self.false_accusers.remove(node);
        });
        self.proofs.retain(|(node, _), _| !nodes.contains(*node));
        self.from_other_epochs.clear();
    }
    /// Hashes this part of the abstract state that the model checker compares (`Pbft::hash_state`).
    pub fn hash_state(&self, to: &mut impl Hasher) {
        (self.proven_faulty.0, self.distrusted.0, self.false_accusers.0, &self.from_other_epochs).hash(to);
        (self.shown.0, self.heard.0, &self.checked).hash(to);
    }
    /// Resets the per-view limits.
    pub fn leave_view(&mut self) {
        (self.shown, self.heard) = Default::default();
        self.checked.clear();
    }
    /// Returns true the first time in a view that this kind of proof is tried.
    pub fn try_begin_check(&mut self, what: ProofKind) -> bool {
        self.checked.insert(what)
    }
}

impl Pbft {
    /// The context for verifying accusations.
    pub(crate) fn rules(&self) -> Rules<'_> {
        Rules {
            group: self.group,
            members: self.member_set(),
            keys: &self.keys,
            quorum: self.quorum,
            window: self.options.window,
            checkpoint_every: self.options.checkpoint_every,
        }
    }

    /// Handles a primary's assignment of a second value to a slot of its view. `said` is that assignment with
    /// its signature, or empty if it is unsigned.
    pub(super) fn equivocated(&mut self, primary: NodeId, vote: Vote, said: &Body, out: &mut Outbox) {
        out.fault(primary, FaultKind::Equivocates { view: self.view, slot: vote.slot });
        let before = self.slots.get(vote.slot).map(|place| place.said.clone()).unwrap_or_default();
        let are_signed = !before.is_empty() && !said.is_empty();
        if are_signed
            && self.evidence.try_begin_check(ProofKind::Proposals)
            && let (Some(one), Some(other)) =
                (SignedProposals::decode(before.bytes()), SignedProposals::decode(said.bytes()))
        {
            self.accuse(primary, Proof::Proposals(one, other), out);
        }
        // Both assignments were sent to this replica. If they make no proof, the primary has signed one of
        // them invalidly or not at all.
        if !self.evidence.is_proven_faulty(primary) {
            self.distrust(primary, FaultKind::BadSignature, out);
        }
    }

    /// Handles a backup's prepare that differs from the assignment received here, so that either the backup
    /// or the primary is faulty. Sends that backup the primary's signed assignment, which completes a proof
    /// if the primary has equivocated. This is needed because a primary that splits the group never sends
    /// both assignments to the same replica.
    pub(super) fn show_proposals(&mut self, to: NodeId, vote: Vote, out: &mut Outbox) {
        let Some(place) = self.slots.get(vote.slot) else { return };
        if place.assigned.is_none_or(|digest| digest == vote.digest) {
            return;
        }
        let (said, prepares) = (place.said.clone(), place.prepares.count(vote.digest));
        if self.quorum.weak() <= prepares {
            self.on_conflicting_assignment(vote, out);
        }
        if self.evidence.shown.contains(to) || self.evidence.is_proven_faulty(self.primary()) {
            return;
        }
        let message = match &self.new_view {
            _ if !said.is_empty() => Message::Shown { proposals: said },
            // The new-view assigned this slot.
            Some(new_view) if vote.slot <= self.carried_over => Message::NewView(new_view.clone()),
            _ => return,
        };
        self.evidence.shown.insert(to);
        // The message may carry this replica's own signature, so it waits for the log.
        self.send_logged(Target::One(to), message, out);
    }

    /// Distrusts the primary after `f + 1` replicas have accepted a different value than it assigned here.
    /// One of them is correct, so the primary has equivocated.
    pub(super) fn on_conflicting_assignment(&mut self, vote: Vote, out: &mut Outbox) {
        if self.carried_over < vote.slot && !self.is_primary() {
            self.distrust(self.primary(), FaultKind::Equivocates { view: self.view, slot: vote.slot }, out);
        }
    }

    /// Handles a message with signed assignments. It is a backup's request for the primary's signature, that
    /// signature itself, or a peer's copy of an assignment that may contradict the one received here.
    pub(super) fn on_shown(&mut self, now: Instant, from: NodeId, proposals: &Body, out: &mut Outbox) {
        let primary = self.primary();
        if !self.active || self.evidence.heard.contains(from) {
            return;
        }
        let Some(shown) = SignedProposals::decode(proposals.bytes())
            .filter(|proposals| proposals.view == self.view && proposals.votes.len() <= PROPOSALS_MAX)
        else {
            return;
        };
        if self.signs_later() && self.is_primary() {
            return self.sign_again(now, from, &shown, out);
        }
        if self.signs_later() && from == primary {
            return self.on_signed(primary, &shown, out);
        }
        self.evidence.heard.insert(from);
        if self.evidence.is_proven_faulty(primary) {
            return;
        }
        let own = |vote: &Vote| {
            let place = self.slots.get(vote.slot)?;
            (place.assigned? != vote.digest).then(|| place.said.clone())
        };
        let own = shown.votes.iter().find_map(own).and_then(|said| SignedProposals::decode(said.bytes()));
        if let Some(own) = own {
            self.accuse_or_distrust(primary, own, shown, out);
        }
    }

    /// Accuses the primary with two contradictory assignments, of which `own` was sent to this replica. If
    /// the proof fails because the signature on `own` is invalid, distrusts the primary.
    fn accuse_or_distrust(
        &mut self,
        primary: NodeId,
        own: SignedProposals,
        other: SignedProposals,
        out: &mut Outbox,
    ) {
        let (signed, signature) = (signed_proposals(self.group, own.view, &own.votes), own.signature);
        let cosignature = own.cosignature.clone();
        self.accuse(primary, Proof::Proposals(own, other), out);
        if !self.evidence.is_proven_faulty(primary)
            && !self.keys.verify_both(primary, &signed, &signature, &cosignature)
        {
            self.distrust(primary, FaultKind::BadSignature, out);
        }
    }

    /// Records that the primary has misbehaved in messages that only a MAC authenticates, which cannot be
    /// proven to others.
    fn distrust(&mut self, primary: NodeId, why: FaultKind, out: &mut Outbox) {
        if self.evidence.distrusted.insert(primary) {
            out.fault(primary, why);
        }
    }

    /// Verifies a random sample of the primary's signatures on the open slots.
    pub(super) fn sample_signatures(&mut self, now: Instant, out: &mut Outbox) {
        let (primary, is_signed) = (self.primary(), self.options.sign_pre_prepares);
        if !is_signed || !self.active || self.is_primary() || self.evidence.distrusts(primary) {
            return;
        }
        if self.signs_later() {
            self.ask_for_signatures(now, out);
        }
        let all = || self.slots.iter().map(|(_, place)| &place.said).chain([&self.signing.newest]);
        let said = || all().filter(|said| !said.is_empty());
        let count = said().count() as u64;
        if count == 0 || canary::on(Canary::SignaturesUnseen) {
            return;
        }
        // The randomness comes from a signature that is never sent, so others cannot predict it, but a
        // repeated run gets the same values.
        let dice = Digest::of(&self.keys.sign(&now.0.to_le_bytes()).0);
        let thrown =
            dice.0.chunks(8).map(|bytes| bytes.iter().fold(0, |sum, byte| sum << 8 | u64::from(*byte)));
        let holds = |proposals: SignedProposals| {
            let signed = signed_proposals(self.group, proposals.view, &proposals.votes);
            self.keys.verify_both(primary, &signed, &proposals.signature, &proposals.cosignature)
        };
        // An ML-DSA verification costs several times as much, and one per round still finds a primary that
        // sends invalid signatures.
        let thrown = thrown.take(if self.keys.is_post_quantum() { 1 } else { usize::MAX });
        let mut looked_at = thrown.filter_map(|die: u64| said().nth((die % count) as usize));
        if !looked_at.all(|said| SignedProposals::decode(said.bytes()).is_some_and(holds)) {
            self.distrust(primary, FaultKind::BadSignature, out);
        }
    }

    /// Stores a proof and sends it to the other replicas, if it is valid and new.
    pub(super) fn accuse(&mut self, accused: NodeId, proof: Proof, out: &mut Outbox) {
        self.accuse_with(accused, proof, Vec::new(), out);
    }

    /// Like `accuse`, for a proof that stores its signatures without their post-quantum halves. Without
    /// post-quantum keys, `cosignatures` are all empty.
    pub(super) fn accuse_with(
        &mut self,
        accused: NodeId,
        proof: Proof,
        mut cosignatures: Vec<Cosignature>,
        out: &mut Outbox,
    ) {
        cosignatures.retain(|cosignature| !cosignature.is_none());
        let accusation = Accusation { group: self.group, accused, proof, cosignatures };
        if !self.evidence.has(&accusation) && self.rules().proves_fault(&accusation) {
            let body = Body::new(accusation.encode());
            self.keep_proof(&accusation, body, out);
        }
    }

    fn keep_proof(&mut self, accusation: &Accusation, body: Body, out: &mut Outbox) {
        self.evidence.keep(accusation, body.clone());
        let (accused, kind) = (accusation.accused, accusation.proof.name());
        out.report_proof(FaultProof { group: self.group, accused, kind, proof: body.clone() });
        // The proof may include this replica's own vote, so it waits for the log.
        self.send_logged(Target::Others, Message::Accuse { proof: body }, out);
    }

    /// Verifies a peer's accusation. The sender need not be trusted.
    pub(super) fn on_accuse(&mut self, from: NodeId, body: Body, out: &mut Outbox) {
        if self.evidence.false_accusers.contains(from) {
            return;
        }
        match Accusation::decode(body.bytes()) {
            Some(accusation)
                if self.evidence.has(&accusation)
                    || self.evidence.from_other_epochs.contains(&claim(from, &accusation))
                    || !self.is_checkable(&accusation.proof) => {}
            Some(accusation) if self.rules().proves_fault(&accusation) => {
                self.keep_proof(&accusation, body, out);
            }
            // A proof from another epoch may be valid under that epoch's keys, so its sender is not at fault.
            Some(accusation) if !self.is_of_this_epoch(&accusation.proof) => {
                self.evidence.from_other_epochs.insert(claim(from, &accusation));
            }
            Some(_) | None => {
                self.evidence.false_accusers.insert(from);
                out.fault(from, FaultKind::Slanders);
            }
        }
    }

    /// Whether a proof can be verified in this epoch. A correct primary's new-view may look unjustified under
    /// another epoch's keys and quorums. Two contradictory statements are a proof in every epoch.
    fn is_checkable(&self, proof: &Proof) -> bool {
        !matches!(proof, Proof::NewView(_)) || self.is_of_this_epoch(proof)
    }

    /// Whether the view or slot that a proof is about belongs to the current epoch.
    fn is_of_this_epoch(&self, proof: &Proof) -> bool {
        match proof.view() {
            Some(view) => view.epoch() == self.epochs.number,
            None => self.epochs.base.slot < proof.slot() && self.slots.is_open(proof.slot()),
        }
    }

    /// Loads a proof from disk, before the first step. A proof that is not valid, or no longer valid, is
    /// ignored.
    pub(crate) fn recall(&mut self, proof: &Body) {
        if let Some(accusation) = Accusation::decode(proof.bytes())
            && self.rules().proves_fault(&accusation)
        {
            self.evidence.keep(&accusation, proof.clone());
        }
    }

    /// Whether this replica skips the views in which `node` is primary. If more than `f` replicas are proven
    /// faulty, the fault assumption is broken. No view is skipped then, because otherwise no primary might
    /// remain.
    pub(super) fn skips_views_of(&self, node: NodeId) -> bool {
        self.evidence.is_proven_faulty(node) && self.evidence.proven_faulty.len() <= self.quorum.f()
    }

    /// Returns the first view from `view` on whose primary is not skipped.
    pub(super) fn first_usable_view(&self, view: View) -> View {
        let views = (0..self.members.len() as u64).map(|ahead| View(view.0 + ahead));
        views.into_iter().find(|view| !self.skips_views_of(self.primary_of(*view))).unwrap_or(view)
    }

    /// Leaves the current view if its primary is proven faulty.
    pub(super) fn leave_faulty_view(&mut self, now: Instant, out: &mut Outbox) {
        if self.skips_views_of(self.primary()) {
            self.leave(now, self.view.next(), out);
        }
    }

    /// Resends all proofs to a peer whose connection was lost.
    pub(super) fn resend_proofs(&mut self, now: Instant, to: NodeId, out: &mut Outbox) {
        let pause = self.options.status_every;
        if !self.evidence.proven_faulty.is_empty() && self.peers.may_send(now, to, LargeMessage::Proof, pause)
        {
            for (.., proof) in self.evidence.all() {
                out.send(Target::One(to), Message::Accuse { proof: proof.clone() });
            }
        }
    }

    /// Sends a peer the proof against the primary of the peer's view, if there is one.
    pub(super) fn warn(&mut self, now: Instant, node: NodeId, view: View, out: &mut Outbox) {
        let primary = self.primary_of(view);
        if self.skips_views_of(primary)
            && let Some(proof) = self.evidence.against(primary)
            && self.peers.may_send(now, node, LargeMessage::Proof, self.options.status_every)
        {
            out.send(Target::One(node), Message::Accuse { proof: proof.clone() });
        }
    }
}

#[cfg(test)]
mod hybrid_tests;
#[cfg(test)]
mod tests;

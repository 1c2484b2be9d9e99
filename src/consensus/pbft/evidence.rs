//! Signed words that contradict each other: proof that whoever holds the group's public keys can check without trusting anyone here.
//!
//! What only a tag vouches for (prepares, commits) convicts nobody; it is counted as a fault. A correct replica never signs two such
//! words, over crashes too: it writes them down before it says them, or else says nothing more in that view (`early_pre_prepare`).
//!
//! A primary signs every assignment, and no backup looks at each of those signatures before it votes: they say nothing to it that the
//! link's tag does not, and cost a seventh of its work. But a primary that signs badly could contradict itself in every view that it leads
//! and never be convicted. So whenever a backup says where it stands it looks at a few of those on open slots, which nobody else can foresee.
//! What does not hold proves the lie to this backup alone, for the tag that vouches for it convinces no other. So it *distrusts* the
//! primary: it works on and complains of each of its views (`performance`), and `f + 1` that do leave them.
//!
//! A proof is kept on disk, shown to operators, and told to the other replicas, each of which looks for itself. A convicted replica is
//! no longer served as a primary: its views are left and skipped. That takes only time from the group, never safety, so nothing here
//! waits for the disk.
//!
//! These signed statements prove a replica faulty (after Haeberlen, Kouznetsov and Druschel, "PeerReview", SOSP 2007):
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
use super::peers::Long;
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

/// What a judge knows beside the proof: everything is equal on all replicas, so that all come to one verdict.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Rules<'a> {
    /// The group in which the violation occurred.
    pub group: GroupId,
    /// Its members. The ring may hold more: what native clients and the operator sign convicts nobody.
    pub members: NodeSet,
    /// Their public keys; whose the own one is does not matter.
    pub keys: &'a Keyring,
    /// How many of them must agree.
    pub quorum: Quorum,
    /// The group's window, in slots (`Options::window`).
    pub window: u64,
    /// The number of slots between checkpoints (`Options::checkpoint_every`).
    pub checkpoint_every: u64,
}

impl Rules<'_> {
    /// Whether the words convict whom they are said to convict.
    pub fn proves_fault(&self, accusation: &Accusation) -> bool {
        let &Accusation { group, accused: node, ref proof, ref cosignatures } = accusation;
        if group != self.group {
            return false;
        }
        // Checks the proof's bare signature number `at`.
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
                // So many can be compared with each other while somebody waits.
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
                // Everybody keeps them.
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
                // The nodes rise, so they are as many as there are signatures.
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

/// Who accuses whom of what.
fn claim(from: NodeId, accusation: &Accusation) -> (NodeId, NodeId, &'static str) {
    (from, accusation.accused, accusation.proof.name())
}

/// A slot to which both assign, and not the same.
fn clash(one: &SignedProposals, other: &SignedProposals) -> Option<Slot> {
    let differs = |a: &&Vote| other.votes.iter().any(|b| a.slot == b.slot && a.digest != b.digest);
    one.votes.iter().find(differs).map(|vote| vote.slot)
}

/// The proofs at hand: one of each kind a replica is enough, so this stays small.
#[derive(Clone, Debug, Default)]
pub(super) struct Evidence {
    proofs: SortedMap<(NodeId, &'static str), Body>,
    proven_faulty: NodeSet,
    /// Who has lied to this replica as a primary, in a way that it cannot prove to others. A life long, or until they have other keys.
    distrusted: NodeSet,
    /// Who has accused others without proof: it is not listened to again. Costs a liar's accusations one check of signatures.
    slanderers: NodeSet,
    /// Who has accused whom of what by words of another epoch that prove nothing by the keys of this one: not looked at again in it.
    untimely: SortedSet<(NodeId, NodeId, &'static str)>,
    /// Whom the primary's signed words were shown in this view: once is enough.
    shown: NodeSet,
    /// Who has shown what the primary signed for it in this view: nobody is heard on that twice.
    heard: NodeSet,
    /// What was judged of the present primary's own words: of each kind one in a view, for it may go on for ever with what looks like proof
    /// and is none.
    checked: SortedSet<ProofKind>,
}

/// What a primary may be judged by in its view.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Hash)]
pub(super) enum ProofKind {
    /// Two of its assignments that contradict each other, both said here.
    Proposals,
    /// Another new-view than the one that the view began with.
    NewView,
}

impl Evidence {
    /// A primary's words in a form that is kept with the slots they are about, and shared by them.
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
    /// All of it: who, of what, by which bytes.
    pub fn all(&self) -> impl Iterator<Item = (NodeId, &'static str, &Body)> {
        self.proofs.iter().map(|((node, name), body)| (*node, *name, body))
    }
    /// Whether this replica alone knows that this one lies.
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
    /// These have other keys now, or are here no more: what they did was done by somebody else.
    pub fn forgive(&mut self, nodes: NodeSet) {
        nodes.iter().for_each(|node| {
            self.proven_faulty.remove(node);
            self.distrusted.remove(node);
            self.slanderers.remove(node);
        });
        self.proofs.retain(|(node, _), _| !nodes.contains(*node));
        self.untimely.clear();
    }
    /// Hashes this part of the abstract state that the model checker compares (`Pbft::hash_state`).
    pub fn hash_state(&self, to: &mut impl Hasher) {
        (self.proven_faulty.0, self.distrusted.0, self.slanderers.0, &self.untimely).hash(to);
        (self.shown.0, self.heard.0, &self.checked).hash(to);
    }
    /// Another view begins.
    pub fn leave_view(&mut self) {
        (self.shown, self.heard) = Default::default();
        self.checked.clear();
    }
    /// Whether the primary's words are to be judged by this. Once a view.
    pub fn try_begin_check(&mut self, what: ProofKind) -> bool {
        self.checked.insert(what)
    }
}

impl Pbft {
    /// By what accusations are judged.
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

    /// The primary assigned a second value to a slot of its view.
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
        // Both were said here: who cannot be convicted of it has signed one of them badly, or not at all.
        if !self.evidence.is_proven_faulty(primary) {
            self.distrust(primary, FaultKind::BadSignature, out);
        }
    }

    /// A backup says that the primary assigned something else to a slot than it did here: one of the two lies. What the primary signed
    /// here, shown to that backup, convicts the primary if it is the one (a primary that tells each half of the group another story
    /// shows nobody both).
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
            // The view began with it.
            Some(new_view) if vote.slot <= self.begun => Message::NewView(new_view.clone()),
            _ => return,
        };
        self.evidence.shown.insert(to);
        // What this replica has signed itself is said once it is written.
        self.say(Target::One(to), message, out);
    }

    /// `f + 1` replicas have accepted something else than was assigned here. One of them is correct, and this primary has assigned it that.
    pub(super) fn on_conflicting_assignment(&mut self, vote: Vote, out: &mut Outbox) {
        if self.begun < vote.slot && !self.is_primary() {
            self.distrust(self.primary(), FaultKind::Equivocates { view: self.view, slot: vote.slot }, out);
        }
    }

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
            self.confront(primary, own, shown, out);
        }
    }

    /// Two assignments that contradict each other, the first of which was said here: either they convict the primary, or one of them is not
    /// signed.
    fn confront(&mut self, primary: NodeId, own: SignedProposals, other: SignedProposals, out: &mut Outbox) {
        let (signed, signature) = (signed_proposals(self.group, own.view, &own.votes), own.signature);
        let cosignature = own.cosignature.clone();
        self.accuse(primary, Proof::Proposals(own, other), out);
        if !self.evidence.is_proven_faulty(primary)
            && !self.keys.verify_both(primary, &signed, &signature, &cosignature)
        {
            self.distrust(primary, FaultKind::BadSignature, out);
        }
    }

    /// It has lied to this replica, by words that only a tag vouches for: nobody else can be shown that.
    fn distrust(&mut self, primary: NodeId, why: FaultKind, out: &mut Outbox) {
        if self.evidence.distrusted.insert(primary) {
            out.fault(primary, why);
        }
    }

    /// Looks at a few of the signatures by which the primary has assigned open slots.
    pub(super) fn look_at_signatures(&mut self, now: Instant, out: &mut Outbox) {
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
        // What nobody else can make, and nobody is told: dice that fall in the same way whenever a run is repeated.
        let dice = Digest::of(&self.keys.sign(&now.0.to_le_bytes()).0);
        let thrown =
            dice.0.chunks(8).map(|bytes| bytes.iter().fold(0, |sum, byte| sum << 8 | u64::from(*byte)));
        let holds = |proposals: SignedProposals| {
            let signed = signed_proposals(self.group, proposals.view, &proposals.votes);
            self.keys.verify_both(primary, &signed, &proposals.signature, &proposals.cosignature)
        };
        // An ML-DSA verification costs several times as much, and one a round still finds a primary that signs badly.
        let thrown = thrown.take(if self.keys.is_post_quantum() { 1 } else { usize::MAX });
        let mut looked_at = thrown.filter_map(|die: u64| said().nth((die % count) as usize));
        if !looked_at.all(|said| SignedProposals::decode(said.bytes()).is_some_and(holds)) {
            self.distrust(primary, FaultKind::BadSignature, out);
        }
    }

    /// Keeps a proof if it is one, and tells the others.
    pub(super) fn accuse(&mut self, accused: NodeId, proof: Proof, out: &mut Outbox) {
        self.accuse_with(accused, proof, Vec::new(), out);
    }

    /// The same for a proof with bare signatures. In a classical cluster, `cosignatures` are all empty.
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
        // The own word may be among the voices: it is said when it is written.
        self.say(Target::Others, Message::Accuse { proof: body }, out);
    }

    /// Others need not be believed: the proof speaks for itself.
    pub(super) fn on_accuse(&mut self, from: NodeId, body: Body, out: &mut Outbox) {
        if self.evidence.slanderers.contains(from) {
            return;
        }
        match Accusation::decode(body.bytes()) {
            Some(accusation)
                if self.evidence.has(&accusation)
                    || self.evidence.untimely.contains(&claim(from, &accusation))
                    || !self.is_checkable(&accusation.proof) => {}
            Some(accusation) if self.rules().proves_fault(&accusation) => {
                self.keep_proof(&accusation, body, out);
            }
            // Words of another epoch are judged by its keys.
            Some(accusation) if !self.is_of_this_epoch(&accusation.proof) => {
                self.evidence.untimely.insert(claim(from, &accusation));
            }
            Some(_) | None => {
                self.evidence.slanderers.insert(from);
                out.fault(from, FaultKind::Slanders);
            }
        }
    }

    /// What an honest primary began a view with may look false to other members, by other keys and quorums. Two words that contradict each
    /// other do so in every epoch.
    fn is_checkable(&self, proof: &Proof) -> bool {
        !matches!(proof, Proof::NewView(_)) || self.is_of_this_epoch(proof)
    }

    fn is_of_this_epoch(&self, proof: &Proof) -> bool {
        match proof.view() {
            Some(view) => view.epoch() == self.epochs.number,
            None => self.epochs.base.slot < proof.slot() && self.slots.is_open(proof.slot()),
        }
    }

    /// Proof that was kept on disk, before the first step. What convicts nobody (any more) is left out.
    pub(crate) fn recall(&mut self, proof: &Body) {
        if let Some(accusation) = Accusation::decode(proof.bytes())
            && self.rules().proves_fault(&accusation)
        {
            self.evidence.keep(&accusation, proof.clone());
        }
    }

    /// Whether this replica leaves the views of `node`. Proof against more than `f` says that the group's assumption does not hold; then
    /// nobody is left out, for else nobody might be left.
    pub(super) fn skips_views_of(&self, node: NodeId) -> bool {
        self.evidence.is_proven_faulty(node) && self.evidence.proven_faulty.len() <= self.quorum.f()
    }

    /// The next view from `view` on whose primary is not convicted.
    pub(super) fn fit_view(&self, view: View) -> View {
        let views = (0..self.members.len() as u64).map(|ahead| View(view.0 + ahead));
        views.into_iter().find(|view| !self.skips_views_of(self.primary_of(*view))).unwrap_or(view)
    }

    /// Leaves the view of a primary that stands convicted.
    pub(super) fn leave_faulty_view(&mut self, now: Instant, out: &mut Outbox) {
        if self.skips_views_of(self.primary()) {
            self.leave(now, self.view.next(), out);
        }
    }

    /// A peer whose link was lost may not have heard what convicts others.
    pub(super) fn accuse_again(&mut self, now: Instant, to: NodeId, out: &mut Outbox) {
        let pause = self.options.status_every;
        if !self.evidence.proven_faulty.is_empty() && self.peers.may_tell(now, to, Long::Proof, pause) {
            for (.., proof) in self.evidence.all() {
                out.send(Target::One(to), Message::Accuse { proof: proof.clone() });
            }
        }
    }

    /// A replica follows a primary that it would not follow if it knew.
    pub(super) fn warn(&mut self, now: Instant, node: NodeId, view: View, out: &mut Outbox) {
        let primary = self.primary_of(view);
        if self.skips_views_of(primary)
            && let Some(proof) = self.evidence.against(primary)
            && self.peers.may_tell(now, node, Long::Proof, self.options.status_every)
        {
            out.send(Target::One(node), Message::Accuse { proof: proof.clone() });
        }
    }
}

#[cfg(test)]
mod hybrid_tests;
#[cfg(test)]
mod tests;

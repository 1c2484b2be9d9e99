//! Changes the members and keys of a HoneyBadgerBFT group.
//!
//! 1. The operator signs a request with the next membership and its threshold keys. It becomes the last entry
//!    of an epoch, the *boundary*.
//! 2. Each member stops there, which makes it *fenced*, and writes a snapshot. Once that is durable, it signs
//!    the state and the next membership in an *epoch vote*.
//! 3. A quorum of epoch votes is the epoch certificate, and only that lets a replica enter the next
//!    membership. At least `f + 1` correct replicas then hold the snapshot that new members start from,
//!    whatever crashes later.
//!
//! Epochs that had begun after the boundary are abandoned. All replicas abandon the same ones, because
//! entries are committed in order.

use super::message::{Message, Note};
use super::{Checkpointer, Event};
use crate::bft::{
    self, Certificates, EpochCertificate, EpochVoteOutcome, EpochVotes, Quorum, SignedEpochVote, Vote,
    quorum_of,
};
use crate::{FaultKind, Outbox, ReconfigError};
use quorate_core::base::{NodeId, NodeSet, Slot, Term};
use quorate_core::crypto::sign::OPERATOR;
use quorate_core::crypto::threshold::DealtKeys;
use quorate_core::crypto::{Keyring, SigningKey};
use quorate_core::wire::honeybadger::first_epoch;
use quorate_core::wire::members::{Members, Membership, ReconfigRequest};
use quorate_core::wire::{Batch, Entry};

/// The window and the checkpoint interval that a request must name. With these it takes effect at its own slot.
pub(super) const PACE: (u64, u64) = (0, 1);

/// Returns the term of the last entry before a membership. It is part of the snapshot, so a new member must
/// be able to compute it without that entry.
pub(super) fn boundary_term(membership_epoch: u64) -> Term {
    Term(first_epoch(membership_epoch) - 1)
}

/// The membership that a replica has entered, and the progress of the change to the next one.
#[derive(Clone)]
pub(super) struct Reconfiguration {
    current: Membership,
    /// The members of `current`.
    pub nodes: NodeSet,
    /// The state with which `current` began.
    pub base: Vote,
    /// Whether `current` is the membership that the replica was set up with.
    is_initial: bool,
    keys: Keyring,
    /// This replica's threshold keys. `None` if it is not a member, or lacks its signing key.
    dealt: Option<DealtKeys>,
    /// The membership according to the committed entries. Its epoch is below that of `current` while the
    /// replica lags, and above while it is fenced.
    pub state: Members,
    /// This replica's state at the newest boundary that it has passed.
    own_boundary: Option<Vote>,
    pub epoch_votes: EpochVotes,
    pub certificates: Certificates,
}

impl Reconfiguration {
    /// Creates the state for the membership that `entered` certifies. `keys` holds this node's own signing
    /// keys.
    pub fn new(
        me: NodeId,
        entered: EpochCertificate,
        is_initial: bool,
        keys: &Keyring,
        state: Members,
    ) -> Reconfiguration {
        let (current, (epoch_votes, certificates)) = (entered.membership, Default::default());
        let keys = keys.renewed(me, current.signing_keys());
        let dealt = current.dealing.as_ref().and_then(|dealing| dealing.open(me, &keys));
        let (nodes, base, own_boundary) = (current.nodes(), entered.vote, None);
        Reconfiguration {
            current,
            nodes,
            base,
            is_initial,
            keys,
            dealt,
            state,
            own_boundary,
            epoch_votes,
            certificates,
        }
    }

    /// Applies an operator's entry as the store does. Returns whether it is a boundary.
    pub fn apply(&mut self, entry: &Entry) -> bool {
        self.state.reconfigure(entry.slot, entry.body.bytes()) && self.state.reach(entry.slot)
    }
}

impl Checkpointer {
    /// The membership that this replica has entered.
    pub fn membership(&self) -> &Membership {
        &self.members.current
    }
    /// Returns the membership with the state that it began with, as `ProtocolExt::membership` reports it.
    pub fn entered(&self) -> Option<(&Membership, Vote)> {
        (!self.members.is_initial).then_some((&self.members.current, self.members.base))
    }
    pub fn quorum(&self) -> Quorum {
        quorum_of(self.membership())
    }
    /// The signing keys of the current members, native clients and operator.
    pub fn keys(&self) -> &Keyring {
        &self.members.keys
    }
    /// This replica's threshold keys; `None` if it is not a member, or lacks its signing key.
    pub fn dealt(&self) -> Option<&DealtKeys> {
        self.members.dealt.as_ref()
    }
    pub(super) fn is_member(&self) -> bool {
        self.members.dealt.is_some()
    }
    /// The boundary and the next membership, from the commit of the boundary until the certificate is complete.
    pub fn coming(&self) -> Option<&(Slot, Membership)> {
        self.members.state.now().filter(|(_, next)| self.membership().epoch < next.epoch)
    }
    /// Whether the replica waits at a boundary for the certificate.
    pub fn is_fenced(&self) -> bool {
        self.coming().is_some()
    }
    /// The certificates of the newest memberships, oldest first.
    pub fn certificates(&self) -> impl Iterator<Item = &EpochCertificate> {
        self.members.certificates.iter()
    }
    /// Adds the signing key of a rotation, to which a later membership's shares are encrypted.
    pub fn hold(&mut self, key: SigningKey) {
        self.members.keys = self.members.keys.clone().with_spare(key);
    }

    /// Checks whether an operator's request may end the current membership. All members reach the same
    /// verdict before the boundary.
    pub fn validate_reconfig(&self, batch: &Batch) -> Result<(), ReconfigError> {
        let (current, epoch) = (self.membership(), self.membership().epoch);
        if !self.is_member() {
            return Err(ReconfigError::NoMember { epoch });
        }
        let reconfig = ReconfigRequest::decode(batch.body.bytes()).filter(|_| batch.origin.node == OPERATOR);
        let reconfig = reconfig.ok_or(ReconfigError::Malformed)?;
        bft::check_next(&reconfig, self.cluster, (epoch, self.members.nodes), PACE)?;
        if !ReconfigRequest::is_signed(batch, self.group, self.keys()) {
            return Err(ReconfigError::Unsigned { epoch });
        }
        if let Some((boundary, _)) = self.coming() {
            return Err(ReconfigError::UnderWay { boundary: *boundary });
        }
        if !reconfig.membership.is_dealt() {
            return Err(ReconfigError::Undealt);
        }
        bft::check_ids(&reconfig.membership, (epoch, self.members.nodes), (0 < epoch).then_some(current))
    }

    /// Records this replica's state digest at a boundary.
    pub(super) fn boundary_digested(&mut self, own: Vote, out: &mut Outbox) {
        self.members.own_boundary = Some(own);
        self.compare_base(out);
    }

    /// Compares this replica's state at the boundary with the certified one. If they match, the snapshot
    /// there is stable.
    fn compare_base(&mut self, out: &mut Outbox) {
        let base = self.members.base;
        match self.members.own_boundary.filter(|own| own.slot == base.slot) {
            Some(own) if own == base => self.checkpoints.stabilize(base.slot, None),
            Some(_) => out.fault(self.me, FaultKind::StateDiverges { slot: base.slot }),
            None => (),
        }
    }

    /// Signs this replica's epoch vote when it is due, and enters the next membership once a quorum agrees.
    pub(super) fn advance_reconfiguration(&mut self, out: &mut Outbox) {
        let is_next = |(_, next): &&(Slot, Membership)| next.epoch == self.membership().epoch + 1;
        let Some((boundary, next)) = self.coming().filter(is_next).cloned() else { return };
        let is_due =
            |own: &Vote| own.slot == boundary && boundary <= self.checkpoints.snapshot && self.is_member();
        let Some(own) = self.members.own_boundary.filter(is_due) else { return };
        if self.members.epoch_votes.of(self.me).is_none() {
            let epoch_vote = EpochVotes::sign(self.group, self.keys(), own, &next);
            self.members.epoch_votes.add_own(self.me, epoch_vote.clone());
            self.send_all(Message::EpochVote(epoch_vote), out);
        }
        if let Some(certificate) = self.members.epoch_votes.certified(self.me, self.quorum(), &next) {
            self.enter(certificate, out);
        }
    }

    pub(super) fn on_epoch_vote(&mut self, from: NodeId, signed: SignedEpochVote, out: &mut Outbox) {
        let epoch_vote = signed.0;
        let Reconfiguration { current, keys, epoch_votes, .. } = &mut self.members;
        if epoch_vote.epoch != current.epoch + 1 {
            return;
        }
        match epoch_votes.add(self.group, keys, from, &signed) {
            EpochVoteOutcome::Counted => (),
            EpochVoteOutcome::BadSignature => out.fault(from, FaultKind::BadSignature),
            EpochVoteOutcome::Contradicts(_) => {
                out.fault(from, FaultKind::Contradicts { slot: epoch_vote.vote.slot })
            }
        }
    }

    pub(super) fn on_certificate(&mut self, from: NodeId, certificate: EpochCertificate, out: &mut Outbox) {
        if certificate.membership.epoch != self.membership().epoch + 1 {
            return;
        }
        if !bft::is_signed(&certificate, self.group, (self.members.nodes, self.quorum()), self.keys()) {
            return out.fault(from, FaultKind::BadSignature);
        }
        self.enter(certificate, out);
        // The sender may have further certificates, and need not belong to the membership that was just
        // entered.
        self.help(from);
    }

    fn enter(&mut self, certificate: EpochCertificate, out: &mut Outbox) {
        // Every message of the new membership waits for a later record, and so for this one.
        self.log(&Note::Certificate(certificate.clone()), out);
        let (old, state) = (&self.members, self.members.state.clone());
        let mut next = Reconfiguration::new(self.me, certificate.clone(), false, &old.keys, state);
        (next.own_boundary, next.certificates) =
            (old.own_boundary, std::mem::take(&mut self.members.certificates));
        next.certificates.keep(certificate);
        self.members = next;
        self.checkpoints.forget_signatures();
        self.transfer.forget_offers();
        self.compare_base(out);
        self.ask();
        self.announce_if_entered();
    }

    /// Tells the core of the new membership, unless the replica still waits for a certificate.
    pub(super) fn announce_if_entered(&mut self) {
        if !self.is_fenced() {
            self.events.push_back(Event::Reconfigured { position: self.position });
        }
    }
}

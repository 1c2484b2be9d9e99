//! PBFT reconfiguration: changes a group's members or keys. An *epoch* is a period with one membership. The
//! last slot of one epoch is agreed before the first of the next, so two memberships can never decide at once
//! (Lamport, Malkhi and Zhou, "Reconfiguring a State Machine", SIGACT News 2010).
//!
//! 1. An operator's *reconfiguration request* is ordered like any other request. It states the complete next
//!    membership ([`quorate_core::wire::members`]).
//! 2. It takes effect at its *boundary*, the first checkpoint a whole window above its slot. A replica that
//!    has not executed the request has its window below the boundary, and one that has does not vote beyond
//!    it. So no slot is open in two epochs. The primary fills the slots up to the boundary with empty values,
//!    and the backups replace it if it does not.
//! 3. At the boundary, each member signs an *epoch vote* with its state digest and the next membership. A
//!    quorum of these is the next epoch's *certificate*, which is required to enter it. Certificates form a
//!    chain: a replica that knows the members of one epoch can verify those of the next, however long it was
//!    offline.
//! 4. No slot above the boundary was ever assigned, so an epoch starts like a new group, in a view that needs
//!    no new-view message. The high bits of a view number are its epoch, so votes of one epoch never count in
//!    another.
//! 5. The certificate covers the state at the boundary, of which every member saves a snapshot. So a new
//!    member needs only one correct source.
//!
//! A request states the complete next membership: ids, keys, `f`, retired ids, native clients and the next
//! operator key. Its signature covers the cluster, group and epoch, so it cannot be replayed. At least
//! `f + 1` members must remain, and ids are never reused.
//!
//! The protocol names a node by its *position*, from 1 to 63. A node's id `n` has the position
//! `(n - 1) % 63 + 1`. A position that was vacant for an epoch can go to a higher id. At that boundary the
//! deduplication sessions of the previous holder are removed, because a Byzantine one could have recorded an
//! incarnation (the id of a run of its process) so high that every batch of its successor would count as
//! stale. Peers also forget the previous holder's incarnations and log positions.
//!
//! Signatures by a replaced key are no longer accepted. Nodes re-sign their pending batches, and proofs
//! against a rekeyed replica are dropped.
//!
//! A replica that missed epochs follows the certificate chain. A removed replica learns of its removal the
//! same way, and stops participating. Replicas keep the last 64 certificates in memory, and rewrite them to
//! the log at each compaction.

use super::{NUMBER_MAX, Pbft, set};
use crate::bft::{self, Certificates, EpochVoteOutcome, EpochVotes, Quorum, SignedEpochVote};
use crate::{FaultKind, Outbox, ReconfigError, Target};
use quorate_core::base::canary::{self, Canary};
use quorate_core::base::{Body, Instant, NodeId, NodeSet, Slot, View};
use quorate_core::crypto::SigningKey;
use quorate_core::crypto::sign::OPERATOR;
use quorate_core::wire::members::{Members, Membership, ReconfigRequest};
use quorate_core::wire::pbft::{EpochCertificate, Message, Note, Proof, Vote};
use quorate_core::wire::{Batch, Entry, EntryKind};

/// In how many steps the primary fills one checkpoint interval with empty values. Each step may take as long
/// as a request.
const PAD_STEPS: u32 = 4;

/// The epoch whose members a replica is configured with, and the state from which that epoch starts. It is
/// the first epoch, unless the replica joins the group later.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct StartEpoch {
    pub epoch: u64,
    /// The slot and digest of the state from which the replica starts.
    pub base: Vote,
}

/// A replica's current epoch, and the progress towards the next.
#[derive(Clone, Debug)]
pub(super) struct Epochs {
    /// The current epoch. It only increases, and the step that changes it also writes a record.
    pub number: u64,
    /// The checkpoint from which the epoch starts.
    pub base: Vote,
    /// The epoch's members, or `None` in the epoch that this replica was configured with.
    membership: Option<Membership>,
    /// The membership state that results from the executed entries.
    pub state: Members,
    /// Since when a pending reconfiguration has been waiting for the next checkpoint on the way to its
    /// boundary.
    pub waits_since: Option<Instant>,
    /// The votes to end this epoch. Only each member's first vote is kept.
    statements: EpochVotes,
    /// This replica's vote to end the previous epoch, if it left that epoch by state transfer. Others may
    /// need the vote for their quorum, and there may be no certificate yet to show them.
    parting: Option<SignedEpochVote>,
    /// The certificates of the newest known epochs.
    certificates: Certificates,
}

impl Epochs {
    /// Starts in the given epoch, with the membership state of the recovered snapshot.
    pub fn new(start: StartEpoch, state: Members) -> Epochs {
        Epochs {
            number: start.epoch,
            base: start.base,
            membership: None,
            state,
            waits_since: None,
            statements: EpochVotes::default(),
            parting: None,
            certificates: Certificates::default(),
        }
    }
    /// Keeps a certificate for lagging and new replicas.
    pub fn keep(&mut self, certificate: EpochCertificate) {
        self.certificates.keep(certificate);
    }
    /// The membership that this replica has yet to enter, and the last slot before it.
    fn pending(&self) -> Option<&(Slot, Membership)> {
        let later = |one: &&(Slot, Membership)| self.number < one.1.epoch;
        self.state.now().into_iter().chain(self.state.next()).find(later)
    }
}

impl Pbft {
    pub fn epoch(&self) -> u64 {
        self.epochs.number
    }
    /// The checkpoint from which the current epoch starts.
    pub fn epoch_base(&self) -> Vote {
        self.epochs.base
    }
    /// Returns the members of the current epoch.
    pub fn member_set(&self) -> NodeSet {
        set(&self.members)
    }
    /// Whether this replica is a member of the current epoch. If not, it does not vote, and only serves the
    /// epoch certificates that it has.
    pub fn is_member(&self) -> bool {
        self.members.contains(&self.me)
    }
    /// The last slot of this epoch, once that is known.
    pub fn boundary(&self) -> Option<Slot> {
        self.epochs.pending().map(|(slot, _)| *slot)
    }
    /// The next epoch's membership, if a reconfiguration request has been executed.
    pub(crate) fn coming(&self) -> Option<&Membership> {
        self.epochs.pending().map(|(_, membership)| membership)
    }
    /// Whether a reconfiguration is in progress, as far as this replica knows.
    pub fn is_reconfiguring(&self) -> bool {
        self.boundary().is_some() || self.requests.hears(OPERATOR)
    }
    /// Keeps an epoch certificate, to serve it to others.
    pub(crate) fn remember(&mut self, certificate: EpochCertificate) {
        self.epochs.keep(certificate);
    }
    /// The epoch certificates that this replica has, oldest first.
    pub(crate) fn epoch_certificates(&self) -> impl Iterator<Item = &EpochCertificate> {
        self.epochs.certificates.iter()
    }

    /// Whether an operator's batch may be ordered in this epoch, provided that its signature is valid. All
    /// voters of a view are in the same epoch, so they all get the same result.
    pub(super) fn is_valid_reconfig(&self, batch: &Batch) -> bool {
        let reconfig = ReconfigRequest::decode(batch.body.bytes());
        reconfig.is_some_and(|reconfig| self.fits(&reconfig).is_ok())
    }
    /// Checks that a request can follow the current epoch, and that a new-view of its members would fit a log
    /// record.
    fn fits(&self, reconfig: &ReconfigRequest) -> Result<(), ReconfigError> {
        let super::Options { window, checkpoint_every, .. } = self.options;
        let current = (self.epochs.number, self.member_set());
        let quorum = bft::check_next(reconfig, self.cluster, current, (window, checkpoint_every))?;
        if self.options.new_view_bytes_max < self.options.new_view_bytes(quorum) {
            return Err(ReconfigError::Many { members: quorum.n(), window });
        }
        Ok(())
    }
    /// Checks whether a reconfiguration request would take effect if it were ordered now. The error is meant
    /// for the operator.
    pub(crate) fn validate_reconfig(&self, batch: &Batch) -> Result<(), ReconfigError> {
        if !self.is_member() {
            return Err(ReconfigError::NoMember { epoch: self.epochs.number });
        }
        let reconfig = ReconfigRequest::decode(batch.body.bytes()).filter(|_| batch.origin.node == OPERATOR);
        let reconfig = reconfig.ok_or(ReconfigError::Malformed)?;
        self.fits(&reconfig)?;
        if !self.is_signed(batch) {
            return Err(ReconfigError::Unsigned { epoch: self.epochs.number });
        }
        if let Some(boundary) = self.boundary() {
            return Err(ReconfigError::UnderWay { boundary });
        }
        let stored = self.epochs.state.now().map(|(_, now)| now);
        bft::check_ids(&reconfig.membership, (self.epochs.number, self.member_set()), stored)
    }
    /// The current epoch's membership, or `None` in the epoch that this replica was configured with.
    pub(crate) fn membership(&self) -> Option<&Membership> {
        self.epochs.membership.as_ref()
    }
    /// Adds a spare signing key, which is used from the first epoch that lists it for this replica.
    pub(crate) fn hold(&mut self, key: SigningKey) {
        self.keys = self.keys.clone().with_spare(key);
    }

    /// Updates the membership state after an entry is executed. The entry may be a reconfiguration request or
    /// the last of its epoch.
    pub(super) fn track_membership(&mut self, now: Instant, entry: &Entry) {
        let is_batch = entry.kind == EntryKind::Batch && entry.origin.node == OPERATOR;
        let is_accepted = is_batch && self.epochs.state.reconfigure(entry.slot, entry.body.bytes());
        let positions = self.epochs.state.taken_over_after(entry.slot);
        if !positions.is_empty() {
            self.epochs.state.origins_at(positions).for_each(|origin| self.requests.forget_executed(origin));
        }
        let is_reached = self.epochs.state.reach(entry.slot);
        let is_checkpoint = entry.slot.0.is_multiple_of(self.options.checkpoint_every);
        if (is_accepted || is_checkpoint) && self.boundary().is_some() {
            self.epochs.waits_since = Some(now);
        }
        if is_accepted || is_reached {
            self.fence();
        }
    }

    /// Closes the slots beyond the boundary until the next epoch is entered.
    pub(super) fn fence(&mut self) {
        self.slots.fence = self.boundary();
    }

    /// As primary, fills the slots up to the boundary with empty values, because an idle group would never
    /// reach it. This happens in steps, with clients' batches in between: in a large group, a whole window at
    /// once would take longer than the view-change timeout.
    pub(super) fn pad(&mut self) {
        let Some(boundary) = self.boundary().filter(|_| self.is_primary()) else { return };
        let step = self.options.checkpoint_every.div_ceil(PAD_STEPS.into());
        let upto = self.executed.max(self.slots.base()).0 + step;
        while self.newest().0 + self.schedule.empty_values() < upto.min(boundary.0) {
            let assigned = self.assign(Batch::default());
            assert!(assigned.is_ok(), "an empty batch is never refused");
        }
    }

    /// When to suspect a primary that makes no progress towards the boundary.
    pub(super) fn boundary_suspicion_at(&self) -> Option<Instant> {
        let waits_since = self.epochs.waits_since.filter(|_| !self.is_primary())?;
        let is_ahead = self.boundary().is_some_and(|boundary| self.executed < boundary);
        let since = waits_since.max(self.changing.entered);
        is_ahead.then(|| since.after(PAD_STEPS * self.changing.timeout.span()))
    }

    /// Sends this replica's epoch vote, if the checkpoint that has just become durable is the boundary.
    pub(super) fn send_epoch_vote(&mut self, vote: Vote, out: &mut Outbox) {
        let Some((boundary, next)) = self.epochs.pending() else { return };
        if vote.slot != *boundary || self.epochs.statements.of(self.me).is_some() || !self.is_member() {
            return;
        }
        let statement = self.epoch_vote(vote, next);
        self.epochs.statements.add_own(self.me, statement.clone());
        self.send_logged(Target::Others, Message::epoch_vote(statement), out);
    }

    fn epoch_vote(&self, vote: Vote, next: &Membership) -> SignedEpochVote {
        EpochVotes::sign(self.group, &self.keys, vote, next)
    }

    /// Resends this replica's epoch vote to a peer that is still in `epoch` and may have missed it.
    pub(super) fn resend_epoch_vote(&self, to: NodeId, epoch: u64, out: &mut Outbox) {
        let mut own = self.epochs.statements.of(self.me).into_iter().chain(&self.epochs.parting);
        if let Some(statement) = own.find(|(statement, _)| statement.epoch == epoch + 1) {
            self.send_logged(Target::One(to), Message::epoch_vote(statement.clone()), out);
        }
    }

    pub(super) fn on_epoch_vote(&mut self, from: NodeId, signed: SignedEpochVote, out: &mut Outbox) {
        let statement = signed.0;
        if statement.epoch != self.epochs.number + 1 {
            return;
        }
        match self.epochs.statements.add(self.group, &self.keys, from, &signed) {
            EpochVoteOutcome::Counted => (),
            EpochVoteOutcome::BadSignature => out.fault(from, FaultKind::BadSignature),
            EpochVoteOutcome::Contradicts((first, cosignature)) => {
                out.fault(from, FaultKind::Contradicts { slot: statement.vote.slot });
                self.accuse_with(from, Proof::EpochVotes(first, statement), vec![cosignature, signed.1], out);
            }
        }
    }

    /// Enters the next epoch once a quorum of epoch votes matches this replica's.
    pub(super) fn try_enter_epoch(&mut self, now: Instant, out: &mut Outbox) {
        let Some((_, next)) = self.epochs.pending() else { return };
        if let Some(certificate) = self.epochs.statements.certified(self.me, self.quorum, next) {
            self.enter(now, certificate, out);
        }
    }

    /// Enters the next epoch if a quorum of the current epoch's members has signed the certificate.
    pub(super) fn on_epoch_certificate(
        &mut self,
        now: Instant,
        certificate: EpochCertificate,
        out: &mut Outbox,
    ) {
        let slot = certificate.vote.slot;
        let is_checkpoint = slot.0 < NUMBER_MAX && slot.0.is_multiple_of(self.options.checkpoint_every);
        if certificate.membership.epoch != self.epochs.number + 1 || !is_checkpoint || slot < self.slots.low()
        {
            return;
        }
        if !bft::is_signed(&certificate, self.group, (self.member_set(), self.quorum), &self.keys) {
            return;
        }
        if self.checkpoints.own(slot).is_some_and(|own| own != certificate.vote.digest) {
            // This replica's disk, memory or code is at fault.
            out.fault(self.me, FaultKind::StateDiverges { slot });
            return;
        }
        self.enter(now, certificate, out);
    }

    /// Adopts the membership stored in a transferred snapshot. The snapshot is attested by `f + 1` members of
    /// this epoch, or by the epoch's certificate.
    pub(super) fn learn_members(&mut self, now: Instant, vote: Vote, members: &Body, out: &mut Outbox) {
        self.epochs.state =
            Members::decode(members.bytes()).expect("the membership was validated before install");
        self.epochs.waits_since = self.boundary().map(|_| now);
        self.fence();
        if let Some((above, membership)) = self.epochs.state.now().cloned()
            && self.epochs.number < membership.epoch
        {
            if above == vote.slot && membership.epoch == self.epochs.number + 1 && self.is_member() {
                self.epochs.parting = Some(self.epoch_vote(vote, &membership));
            }
            self.enter(now, EpochCertificate::unsigned(vote, membership), out);
        }
    }

    /// Rewrites the record of the current epoch before compaction discards it. A snapshot cannot replace it:
    /// one at the next boundary names the next members, and no longer the current ones. The earlier
    /// certificates are rewritten too, for replicas that start from the first membership.
    pub(super) fn note_epoch_above(&mut self, compacted: Slot, out: &mut Outbox) {
        let membership = self.epochs.membership.clone().filter(|_| !canary::on(Canary::EpochLeavesTheLog));
        let Some(membership) = membership else { return };
        let (vote, epoch) = (self.epochs.base, membership.epoch);
        let kept = self.epochs.certificates.get(epoch).cloned();
        let present = kept.unwrap_or(EpochCertificate::unsigned(vote, membership));
        let earlier =
            self.epochs.certificates.iter().filter(|certificate| certificate.membership.epoch < epoch);
        let bodies: Vec<Body> = earlier.chain([&present]).map(EpochCertificate::body).collect();
        for certificate in bodies {
            self.note(Note::Epoch { since: compacted, certificate }, out);
        }
    }

    /// Enters a new epoch, with its members, quorums, primaries and keys. Discards all state that rests only
    /// on the last epoch's votes.
    pub(super) fn enter(&mut self, now: Instant, certificate: EpochCertificate, out: &mut Outbox) {
        let EpochCertificate { vote, membership, .. } = certificate.clone();
        assert!(self.epochs.number < membership.epoch);
        // Write the certificate first. If the checkpoint became stable without it, no replica might be left
        // that can prove how the epoch began.
        self.note(Note::Epoch { since: vote.slot, certificate: certificate.body() }, out);
        self.quit_view(now, View::first_of(membership.epoch));
        let left = self.adopt_membership(&membership);
        self.epochs.number = membership.epoch;
        self.epochs.base = vote;
        self.epochs.statements = EpochVotes::default();
        self.epochs.waits_since = self.boundary().map(|_| now);
        self.epochs.keep(certificate);
        self.fence();
        self.forget(left);
        self.raise_low(vote);
        self.slots.begin(vote.slot);
        if self.checkpoints.stable.slot < vote.slot && self.checkpoints.own(vote.slot) == Some(vote.digest) {
            self.stabilize(vote, out);
        }
        self.slots.collect(self.executed);
        self.slots.drop_far(self.executed);
        self.note(Note::View { view: self.view, active: true, proof: Default::default() }, out);
        self.active = true;
        self.changing.begin_epoch(now);
        self.falls_behind = false;
        self.pace.begin(now, self.members.len());
        (self.carried_over, self.assigned, self.assigned_timestamp) = (vote.slot, vote.slot, self.stamp);
        if self.is_member() {
            self.order_pending();
            self.send_status(now, out);
        }
    }

    /// Adopts the members, quorums and keys of a membership. Returns the previous members whose keys were
    /// removed or replaced.
    pub(super) fn adopt_membership(&mut self, membership: &Membership) -> NodeSet {
        let before = set(&self.members);
        let keys = self.keys.renewed(self.me, membership.signing_keys());
        let has_changed = |node| keys.listed(node) != self.keys.listed(node);
        let left = before.iter().filter(|node| has_changed(*node)).collect();
        self.requests.forget_nodes(|node| node == OPERATOR || has_changed(node));
        self.members = membership.nodes().iter().collect();
        self.epochs.membership = Some(membership.clone());
        if !canary::on(Canary::EpochKeepsQuorum) {
            let quorum = Quorum::new(self.members.len(), membership.faulty.into());
            self.quorum = quorum.expect("a membership has enough nodes for its f");
        }
        if !canary::on(Canary::EpochKeepsKeys) {
            self.keys = keys;
        }
        left
    }

    /// Discards the last epoch's votes, and the evidence against the nodes in `left`.
    fn forget(&mut self, left: NodeSet) {
        let members = set(&self.members);
        self.peers.retain(members);
        self.checkpoints.retain(members);
        if !canary::on(Canary::EpochKeepsVoices) {
            self.slots.clear_votes();
        }
        self.evidence.forgive(left);
    }

    /// Sends the later epochs' certificates to a replica that is still in `epoch`, subject to the rate limit
    /// on answers.
    pub(super) fn serve_epoch_certificates(
        &mut self,
        now: Instant,
        to: NodeId,
        epoch: u64,
        out: &mut Outbox,
    ) {
        if self.peers.may_answer(now, to) {
            self.send_epoch_certificates(now, to, epoch, out);
        }
    }
    /// Sends the certificates after `epoch`. A receiver asks for the next ones at once, so the same
    /// certificates are sent at most once per status interval.
    pub(super) fn send_epoch_certificates(&mut self, now: Instant, to: NodeId, epoch: u64, out: &mut Outbox) {
        if !self.peers.epoch_certificates.may_send(now, to, epoch + 1, self.options.status_every) {
            return;
        }
        for certificate in self.epochs.certificates.after(epoch) {
            self.peers.epoch_certificates.record_sent(now, to, certificate.membership.epoch);
            self.send_logged(Target::One(to), Message::EpochCertificate(certificate.clone()), out);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::{Options, Setup};
    use super::*;
    use crate::{Input, Protocol};
    use quorate_core::base::{Digest, GROUP_ONE};
    use quorate_core::crypto::{ClusterId, Keyring, PublicKey};
    use quorate_core::wire::Message as Any;
    use quorate_core::wire::pbft::Status;

    use quorate_core::wire::members::Member;

    fn key(node: u8) -> SigningKey {
        SigningKey::from_entropy([node; 32])
    }
    /// A membership of four nodes for `epoch`.
    fn membership(epoch: u64) -> Membership {
        let member = |node| Member {
            id: NodeId(node),
            key: PublicKey([node; 32]),
            signing_key: key(node).public(),
            peer: format!("10.0.0.{node}:7300"),
            client: String::new(),
            admin: String::new(),
        };
        Membership { epoch, faulty: 1, members: (1..=4).map(member).collect(), ..Membership::default() }
    }

    /// Too few of the other replicas may have executed the epoch's last slots to form a quorum of epoch votes
    /// by themselves.
    #[test]
    fn a_replica_that_leaves_an_epoch_by_state_transfer_still_sends_its_epoch_vote() {
        let keys = Keyring::new(key(2), (1..=4).map(|node| (NodeId(node), key(node).public())));
        let (cluster, start_epoch, state, options) = Default::default();
        let (group, me, members) = (GROUP_ONE, NodeId(2), (1..=4).map(NodeId).collect());
        let setup = Setup { cluster, group, me, members, boot: 1, options, keys, start_epoch, state };
        let (mut replica, mut out) = (Pbft::new(setup, Instant::ZERO), Outbox::default());
        out.enter(GROUP_ONE);
        let Options { window, checkpoint_every, .. } = Options::default();
        let reconfig = ReconfigRequest {
            cluster: ClusterId::default(),
            window,
            checkpoint_every,
            membership: membership(1),
        };
        let mut members = Members::default();
        assert!(members.reconfigure(Slot(1), &reconfig.encode()));
        let boundary = members.next().expect("a reconfiguration is pending").0;
        assert!(members.reach(boundary));
        let vote = Vote { slot: boundary, digest: Digest([7; 32]) };
        replica.learn_members(Instant::ZERO, vote, &Body::new(members.bytes().into()), &mut out);
        assert_eq!(replica.epochs.number, 1);
        out.sends.clear();
        let message = Message::Status(Status::at(View(0), boundary));
        replica.step(Instant::ZERO, Input::Receive { from: NodeId(3), message }, &mut out);
        let statement = out.sends.iter().find_map(|send| match &send.message {
            Any::Pbft(Message::EpochVote(statement)) => Some(*statement),
            _ => None,
        });
        let statement = statement.expect("the replica sends an epoch vote");
        assert_eq!((statement.epoch, statement.vote, statement.members), (1, vote, membership(1).digest()));
        assert!(replica.keys.verify(NodeId(2), &statement.signed(GROUP_ONE), &statement.signature));
    }
}

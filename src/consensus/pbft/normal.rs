//! PBFT's normal case: pre-prepare, prepare, commit and execution (TOCS 2002, 4.3).
//!
//! A *slot* is the paper's sequence number, and a `Place` holds its agreement state. A *value* is the entry
//! that the primary *assigns* to a slot in a pre-prepare, and a backup *accepts* it by logging it and sending
//! a prepare. The *origin* of a batch is the node or client that submitted it. Each of a replica's own votes
//! is logged first, and is sent and counted only once it is durable.

use super::slots::{Counted, OPEN_OF_BACKUP};
use super::{Admitted, NUMBER_MAX, OwnVote, Pbft, READ_LANE};
use crate::bft::report_bad_request;
use crate::{FaultKind, LogSpace, Outbox, RefusalKind};
use quorate_core::base::canary::{self, Canary};
use quorate_core::base::{Body, Digest, Instant, NodeId, NodeSet, Origin, Slot, Term, View};
use quorate_core::crypto::Signature;
use quorate_core::crypto::sign::OPERATOR;
use quorate_core::wire::compaction;
use quorate_core::wire::members::ReconfigRequest;
use quorate_core::wire::pbft::{self, BodyId, Message, NULL, Note, Phase, Proposal, Vote};
use quorate_core::wire::{Batch, Entry, EntryKind};
use std::time::Duration;

/// The limit on the bytes in flight while slots are slow. A slow disk writes this much in about the shortest
/// view-change timeout.
const SLOW_BYTES_MAX: usize = 16 << 20;

/// The maximum number of slots in one pre-prepare. It bounds the pairwise search for contradictions between
/// two messages.
pub(super) const PROPOSALS_MAX: usize = 1024;

impl Pbft {
    /// As primary, authenticates a batch that was submitted at this node, and queues it for a slot.
    pub(super) fn propose(&mut self, now: Instant, batch: Batch, out: &mut Outbox) -> Admitted {
        if !self.is_primary() {
            return Err(RefusalKind::NotLeader { leader: self.leader() });
        }
        // Check this before the signature, or a flood of batches could use up this replica's time.
        if self.requests.is_forger(now, batch.origin.node) || self.requests.is_full(batch.origin) {
            return Err(RefusalKind::Overloaded);
        }
        // A proposed batch comes directly from its origin, so the client's MAC has already been checked on
        // this node.
        let is_mac_only = self.is_mac_only(&batch);
        if self.wants_signature(&batch) {
            return Err(RefusalKind::Unsigned);
        }
        // A batch without commands or origin only carries a timestamp.
        let is_authentic = batch == Batch::default() || is_mac_only || self.is_authentic(&batch);
        if !is_authentic && !canary::on(Canary::ProposeUnchecked) {
            // No other replica would accept this batch, so it gets no slot and starts no timer (hazard B11).
            self.requests.forged(now, batch.origin.node, batch.origin.node);
            report_bad_request(self.group, batch.origin.node, out);
            return Err(RefusalKind::Void);
        }
        let (id, body) = (BodyId::of_batch(&batch), batch.body.clone());
        self.order(now, batch)?;
        self.await_holders(now, id, &body);
        Ok(())
    }

    /// As primary, queues an authenticated batch for a slot.
    pub(super) fn assign(&mut self, batch: Batch) -> Admitted {
        let is_empty = batch == Batch::default();
        if !is_empty && self.log_space == LogSpace::None {
            return Err(RefusalKind::Overloaded);
        }
        // Each origin's share is `1 / (f + 1)` of the limit, so `f` Byzantine origins that fill their shares
        // still leave a full share for the others.
        let bytes_max = self.in_flight_bytes_max() / self.quorum.weak();
        self.requests.admit(&batch, (self.options.origin_batches_max, bytes_max))?;
        if self.is_over_byte_budget(&batch) {
            return Err(RefusalKind::Overloaded);
        }
        self.requests.admitted(&batch);
        self.schedule.push(batch);
        Ok(())
    }

    /// The last slot that has a value in this view, or no longer needs one.
    pub(super) fn newest(&self) -> Slot {
        self.assigned.max(self.executed).max(self.slots.base())
    }

    /// Limits each origin to one slot at a time while some origin has more batches in flight than a correct
    /// one would. An origin may get another slot only if its last slot is at most the returned one. `None`
    /// means that no origin may, because the log is full.
    fn newest_max(&self) -> Option<Slot> {
        let newest_max = if self.requests.has_no_greedy_origin() {
            Slot(u64::MAX)
        } else {
            self.executed.max(self.slots.base())
        };
        (self.log_space != LogSpace::None).then_some(newest_max)
    }

    /// Assigns the next slot to the next scheduled batch, if the window allows: "the primary does not assign
    /// beyond H", the high watermark.
    fn next_proposal(&mut self, newest_max: Option<Slot>) -> Option<Proposal> {
        let slot = self.newest().next();
        // If the slot was decided without this primary, a later view has decided it.
        let is_decided = self.slots.get(slot).is_some_and(|place| place.committed.is_some());
        if !self.is_primary() || is_decided || !self.slots.contains(slot) || self.is_ahead_of_log() {
            return None;
        }
        let batch = self.schedule.next(slot, newest_max, |batch| !self.bodies.is_delayed(batch))?;
        let stamp = self.assigned_timestamp.max(self.stamp).max(self.clock).max(self.log_time.proposed);
        let is_empty = batch == Batch::default();
        let kind = if is_empty { EntryKind::Empty } else { EntryKind::Batch };
        let memory_mib_max = if is_empty { 0 } else { self.options.memory_mib_max };
        let Batch { origin, sequence, min_pending, body, signature, macs, awaited, .. } = batch;
        let term = Term::ZERO;
        let entry = Entry { term, slot, stamp, kind, origin, sequence, min_pending, memory_mib_max, body };
        self.requests.assigned(&entry);
        (self.assigned, self.assigned_timestamp) = (slot, stamp);
        Some(Proposal { entry, signature, macs, awaited, early: self.assign_early(), omitted_body: None })
    }

    /// Whether the batch must wait until others are executed. A single batch is always admitted, whatever
    /// earlier views have left in memory. So is an operator's batch, because nobody may resend it.
    fn is_over_byte_budget(&self, batch: &Batch) -> bool {
        let bytes = self.slots.bytes() + self.schedule.bytes() + batch.body.len();
        let may_wait = !batch.body.is_empty() && batch.origin.node != OPERATOR;
        let is_alone = self.assigned <= self.executed && self.schedule.len() == 0;
        self.in_flight_bytes_max() < bytes && may_wait && !is_alone
    }
    /// While at most this many bytes are in flight, a correct primary can admit as many more from any origin,
    /// however slow its disk is.
    pub(super) fn guaranteed_bytes(&self) -> usize {
        self.options.open_bytes_max.min(SLOW_BYTES_MAX) / self.quorum.weak() / 2
    }
    /// The current limit on the bytes of bodies in flight.
    fn in_flight_bytes_max(&self) -> usize {
        let most = self.options.open_bytes_max;
        if self.is_slow { most.min(SLOW_BYTES_MAX) } else { most }
    }

    /// Updates `is_slow`: whether this primary's slots take so long that it risks a view change.
    pub(super) fn check_own_pace(&mut self, now: Instant) {
        let oldest = || self.slots.above(self.executed).find(|(_, place)| place.accepted);
        let timeout = self.changing.timeout.span() / 4;
        self.is_slow =
            self.is_primary() && oldest().is_some_and(|(_, place)| timeout <= now.since(place.since));
    }

    /// Whether the batch's origin has signed it. This node's own batches need no check.
    pub(super) fn is_authentic(&self, batch: &Batch) -> bool {
        batch.origin.node == self.me || self.is_signed(batch)
    }

    /// How long the primary may hold a batch back (`rounds`, `bodies`). The second bound keeps that wait well
    /// below the one at which backups complain (`performance`).
    pub(super) fn hold_max(&self) -> Duration {
        (3 * self.peers.slots_take()).min(self.changing.timeout.span() / 8)
    }

    /// Assigns slots to the waiting batches, one per origin in rotation, and logs the assignments.
    pub(super) fn assign_slots(&mut self, now: Instant, out: &mut Outbox) {
        if self.schedule.is_held(now) {
            return;
        }
        let newest_max = self.newest_max();
        let hold_max = self.hold_max();
        while let Some(proposal) = self.next_proposal(newest_max) {
            let Entry { origin, body, .. } = &proposal.entry;
            self.schedule.rounds.assigned(now, origin.node, body.len(), hold_max);
            let vote = Vote { slot: proposal.entry.slot, digest: pbft::digest(&proposal.entry) };
            let is_mac_only = pbft::batch_of(&proposal).is_some_and(|batch| self.is_mac_only(&batch));
            let place = self.slots.at(vote.slot);
            (place.assigned, place.mac_only) = (Some(vote.digest), is_mac_only);
            self.deferred.min_pending = (proposal.entry.origin, proposal.entry.min_pending);
            self.accept(now, vote, Some(proposal.clone()), out);
            if proposal.early {
                self.pending_output.prepares.push(vote);
            }
            self.pending_output.fresh.push(proposal);
            if self.signs_later() {
                self.sign_later(now, vote);
            }
        }
    }

    /// Packs this view's proposals into as many pre-prepare messages as the size limits require.
    pub(super) fn pre_prepares(
        &self,
        proposals: impl ExactSizeIterator<Item = Proposal>,
        is_signed: bool,
    ) -> impl Iterator<Item = Message> {
        let mut rest = proposals.peekable();
        std::iter::from_fn(move || {
            rest.peek()?;
            let (mut some, mut bytes) = (Vec::with_capacity(rest.len().min(self.options.proposals_max)), 0);
            while let Some(proposal) = rest.next_if(|p| {
                some.is_empty()
                    || (some.len() < self.options.proposals_max
                        && bytes + p.entry.body.len() <= self.options.message_bytes_max)
            }) {
                bytes += proposal.entry.body.len();
                some.push(proposal);
            }
            let votes = || some.iter().map(Proposal::vote).collect::<Vec<Vote>>();
            // A pre-prepare has no place for a cosignature, so the backup must ask for the signature (`signing`).
            let signature = match is_signed && !self.keys.is_post_quantum() {
                true => self.keys.sign(&pbft::signed_proposals(self.group, self.view, &votes())),
                false => Signature::NONE,
            };
            Some(Message::PrePrepare { view: self.view, proposals: some, signature })
        })
    }

    /// Handles a pre-prepare, under the conditions of 4.3 ("A backup accepts the pre-prepare message provided
    /// ...").
    pub(super) fn on_pre_prepare(
        &mut self,
        now: Instant,
        from: NodeId,
        view: View,
        mut proposals: Vec<Proposal>,
        signature: Signature,
        out: &mut Outbox,
    ) {
        if view.epoch() != self.epochs.number {
            return;
        }
        if from != self.primary_of(view) {
            out.fault(from, FaultKind::NotPrimary { view });
            return;
        }
        // "it is in view v". Messages of a later view are requested again once that view has begun here
        // (hazard B18).
        if view != self.view || !self.active {
            return;
        }
        // The connection's MAC authenticates the sender. The signature only serves as evidence for others. It
        // may arrive later (`signing`), and only samples are verified (`evidence`).
        if self.signs_at_once() && signature == Signature::NONE {
            out.fault(from, FaultKind::BadSignature);
            return;
        }
        if !self.bodies.complete(now, &mut proposals) {
            return;
        }
        let votes: Vec<Vote> = proposals.iter().map(Proposal::vote).collect();
        if PROPOSALS_MAX < votes.len() || !votes.is_sorted_by(|one, next| one.slot < next.slot) {
            let slot = votes.first().map_or(Slot::ZERO, |vote| vote.slot);
            out.fault(from, FaultKind::Disordered { slot });
            return;
        }
        let said = self.evidence.said(view, &votes, &signature, Default::default());
        if !said.is_empty() {
            self.signing.newest = said.clone();
        }
        self.check_together(&proposals);
        for (vote, proposal) in votes.into_iter().zip(proposals) {
            self.on_proposal(now, from, vote, proposal, &said, out);
        }
    }

    /// Handles one proposal of a pre-prepare: checks it against the window, an earlier assignment and the
    /// memory limit, and validates it. `said` is the primary's signed assignment, kept as evidence, or empty
    /// if it is unsigned.
    fn on_proposal(
        &mut self,
        now: Instant,
        from: NodeId,
        vote: Vote,
        proposal: Proposal,
        said: &Body,
        out: &mut Outbox,
    ) {
        if NUMBER_MAX <= vote.slot.0 || !self.slots.contains(vote.slot) {
            // The slot is outside this replica's window, which may be behind or ahead of the primary's. It is
            // requested later if needed.
            return;
        }
        let assigned = self.slots.get(vote.slot).and_then(|place| place.assigned);
        if let Some(before) = assigned
            && before != vote.digest
        {
            // "it has not accepted a pre-prepare message for view v and sequence number n containing a different digest"
            self.equivocated(from, vote, said, out);
            if !canary::on(Canary::AcceptSecondPrePrepare) {
                return;
            }
            if let Some(place) = self.slots.get_mut(vote.slot).filter(|place| !place.prepared) {
                (place.assigned, place.accepted) = (None, false);
            }
        } else if assigned.is_some() {
            if self.slots.get(vote.slot).is_some_and(|place| !place.accepted && !place.doubted) {
                // The new-view assigned this value, but its body was missing.
                self.accept(now, vote, Some(proposal), out);
            }
            return;
        }
        if !self.has_space_for(vote.slot, proposal.entry.body.len()) {
            // Treat the proposal as lost. The primary resends it once this replica has executed more, or
            // peers supply it after the decision.
            return;
        }
        if let Err(fault) = self.validate_proposal(&proposal) {
            out.fault(from, fault);
            return;
        }
        self.assign_proposal(now, from, vote, proposal, said, out);
    }

    /// Assigns a valid proposal to its slot and accepts it, unless another value is decided there. A batch
    /// without a valid MAC for this replica is stored but not accepted yet.
    #[inline]
    fn assign_proposal(
        &mut self,
        now: Instant,
        from: NodeId,
        vote: Vote,
        proposal: Proposal,
        said: &Body,
        out: &mut Outbox,
    ) {
        let place = self.slots.at(vote.slot);
        if place.committed.is_some_and(|digest| digest != vote.digest) {
            if place.counted {
                out.fault(from, FaultKind::RewritesCommitted { slot: vote.slot, commit: self.executed });
            }
            return;
        }
        // The new-view assigned another value here, which later views have overruled. Voting for this one too
        // would be an equivocation.
        if place.committed.is_some() && vote.slot <= self.carried_over {
            return;
        }
        place.assigned = Some(vote.digest);
        place.said = said.clone();
        // "the pre-prepare of the primary counts as its prepare". The primary itself counts it once it is
        // durable, like all of its own votes.
        if super::early_pre_prepare::is_prepare(&proposal) {
            place.prepares.add(from, vote.digest);
        }
        if self.executed < vote.slot {
            self.requests.assigned(&proposal.entry);
        }
        let mac_only = pbft::batch_of(&proposal).filter(|batch| self.is_mac_only(batch));
        self.slots.at(vote.slot).mac_only = mac_only.is_some();
        if mac_only.is_some_and(|batch| !self.has_valid_mac(&batch)) {
            return self.doubt(now, vote, proposal, out);
        }
        self.deferred.min_pending = (proposal.entry.origin, proposal.entry.min_pending);
        self.accept(now, vote, Some(proposal), out);
    }

    /// Whether the memory limit allows `bytes` more for `slot`. The next slot to execute is exempt, because
    /// only execution frees memory. So are executed slots, whose bodies are dropped at once.
    pub(super) fn has_space_for(&self, slot: Slot, bytes: usize) -> bool {
        let most = OPEN_OF_BACKUP * self.options.open_bytes_max;
        slot <= self.executed.next() || self.slots.bytes() + bytes <= most
    }

    /// Checks that a proposal is well-formed and authentic (hazard B17), and that its timestamp is plausible.
    fn validate_proposal(&self, proposal: &Proposal) -> Result<(), FaultKind> {
        let entry = &proposal.entry;
        if entry.term != Term::ZERO {
            return Err(FaultKind::Disordered { slot: entry.slot });
        }
        if entry.kind == EntryKind::Batch && entry.memory_mib_max != self.options.memory_mib_max {
            return Err(FaultKind::OtherBound { slot: entry.slot });
        }
        self.validate_timestamp(entry)?;
        match pbft::batch_of(proposal) {
            Some(batch)
                if !canary::on(Canary::UnauthenticatedBatch)
                    && !self.is_mac_only(&batch)
                    && !self.is_signed(&batch) =>
            {
                Err(FaultKind::BadSignature)
            }
            None if *entry != (Entry { slot: entry.slot, stamp: entry.stamp, ..Entry::default() }) => {
                Err(FaultKind::Disordered { slot: entry.slot })
            }
            _ => Ok(()),
        }
    }

    /// Verifies the batch's signature. Unlike `is_authentic`, it also checks batches that name this node as
    /// their origin, because a peer may have forged them.
    pub(super) fn is_signed(&self, batch: &Batch) -> bool {
        if batch.origin.node == OPERATOR {
            return self.is_valid_reconfig(batch)
                && ReconfigRequest::is_signed(batch, self.group, &self.keys);
        }
        self.has_signed(batch.origin.node, &pbft::signed_batch(self.group, batch), &batch.signature)
    }

    /// Accepts an assignment. Logs it first, and counts and sends the prepare once the record is durable.
    /// `proposal` is `None` for the null value and for a value that is already known.
    pub(super) fn accept(&mut self, now: Instant, vote: Vote, proposal: Option<Proposal>, out: &mut Outbox) {
        let (view, primary) = (self.view, self.primary());
        let is_primary = primary == self.me;
        let is_prepared = !is_primary && self.is_new_view_a_prepare(vote.slot);
        if let Some(proposal) = proposal {
            self.slots.keep(vote, proposal, true);
        }
        let has_space = self.slots.bytes() <= self.guaranteed_bytes();
        let place = self.slots.at(vote.slot);
        assert_eq!(place.assigned, Some(vote.digest));
        assert!(!place.accepted);
        // Another value can no longer be decided. If it were logged after the decided one, the log would
        // return it for this slot.
        if place.committed.is_some_and(|decided| decided != vote.digest) {
            return;
        }
        (place.accepted, place.since) = (true, now);
        place.is_turn = has_space && place.committed.is_none();
        place.accept(vote.digest, view);
        if is_prepared {
            place.prepares.add(primary, vote.digest);
        }
        let stored = vote.digest == NULL || place.stored.contains(&vote.digest);
        let note = match place.whole_value(vote.digest) {
            Some(proposal) if !stored => Note::PrePrepared { view, entry: proposal.entry.clone() },
            _ => Note::Assigned { view, vote },
        };
        if !stored {
            place.stored.push(vote.digest);
        }
        let ticket = self.note(note, out);
        self.undurable_votes.push_back((ticket, OwnVote::Accepted { view, vote }));
        if !is_primary {
            self.pending_output.prepares.push(vote);
        }
        if vote.slot <= self.executed {
            self.slots.pass(vote.slot);
        }
    }

    /// Whether the primary has accepted its own assignment of `slot`. The new-view may assign slots above the
    /// primary's own high watermark. Those need a quorum of backups, or the next view.
    pub(super) fn primary_accepts(&self, slot: Slot) -> bool {
        if self.carried_over < slot {
            return true;
        }
        let mut changes = self.new_view.iter().flat_map(|new_view| &new_view.changes);
        let own = changes.find(|change| change.node == self.primary());
        own.is_none_or(|change| slot.0 <= change.stable.0.saturating_add(self.options.window))
    }

    /// Whether the new-view counts as the primary's prepare for this slot.
    pub(super) fn is_new_view_a_prepare(&self, slot: Slot) -> bool {
        self.slots.base() < slot && slot <= self.carried_over && self.primary_accepts(slot)
    }

    /// Counts votes that came directly from their voter.
    pub(super) fn count_votes(
        &mut self,
        now: Instant,
        from: NodeId,
        phase: Phase,
        view: View,
        votes: &[Vote],
        out: &mut Outbox,
    ) {
        if view.epoch() != self.epochs.number {
            return;
        }
        if view != self.view || !self.active {
            return self.ahead(view, votes);
        }
        for vote in votes {
            self.count_vote(now, [from].into_iter().collect(), phase, *vote, out);
        }
    }

    /// Counts the same vote from several voters in the current view. All are counted before acting, because
    /// more than a quorum may enable the fast path (`fast`).
    pub(super) fn count_vote(
        &mut self,
        now: Instant,
        voters: NodeSet,
        phase: Phase,
        vote: Vote,
        out: &mut Outbox,
    ) {
        if voters.is_empty() || !self.slots.contains(vote.slot) {
            return;
        }
        let place = self.slots.at(vote.slot);
        let tally = if phase == Phase::Prepare { &mut place.prepares } else { &mut place.commits };
        for voter in voters.iter() {
            match tally.add(voter, vote.digest) {
                Counted::New => self.floods.votes += 1,
                Counted::Again => (),
                Counted::Contradicts => out.fault(voter, FaultKind::Contradicts { slot: vote.slot }),
            }
        }
        if phase == Phase::Commit {
            self.deferred.committed = self.deferred.committed.max(vote.slot);
            self.send_held_commit(now, vote, out);
            return self.check_committed(now, vote.slot, out);
        }
        if place.assigned != Some(vote.digest) {
            voters.iter().for_each(|voter| self.show_proposals(voter, vote, out));
        }
        self.reconsider(vote.slot, out);
        self.check_prepared(now, vote.slot, out);
    }

    /// Drops the votes of a view that has not begun here. They are requested again once it has (hazard B18).
    fn ahead(&mut self, view: View, votes: &[Vote]) {
        if canary::on(Canary::KeepFutureViews) && self.view < view {
            self.ahead.extend_from_slice(votes);
        }
    }

    /// Checks whether the slot is prepared: "prepared(m, v, n, i) is true iff the log has the request, a
    /// pre-prepare for it, and 2f prepares that match it" (4.3). If so, decides it on the fast path, waits
    /// for that path, or sends a commit.
    pub(super) fn check_prepared(&mut self, now: Instant, slot: Slot, out: &mut Outbox) {
        let (view, strong, again) = (self.view, self.quorum.strong(), canary::on(Canary::PrimaryPreparesToo));
        let all = if canary::on(Canary::FastQuorum) { strong } else { self.members.len() };
        let (me, is_collector) = (self.me, self.is_collector());
        let Some(place) = self.slots.get_mut(slot) else { return };
        let Some(digest) = place.assigned.filter(|_| place.accepted) else { return };
        let accepted = place.prepares.count(digest) + usize::from(again);
        // Forwarding the prepares counts as the collector's own prepare, so that must be durable first.
        if accepted < strong || (is_collector && !place.prepares.has(me)) {
            return;
        }
        place.p = Some((digest, view));
        let (vote, has_ended) = (Vote { slot, digest }, place.prepared || place.by_all);
        let is_fast = self.may_be_fast(slot);
        if is_fast && all <= accepted && self.can_show_all(vote) {
            self.decide_fast(now, vote, out);
        } else if !(has_ended || (is_fast && self.holds_back(now, vote))) {
            self.prepare(now, vote, out);
        }
    }

    /// Logs that the slot is prepared, and sends the commit once the record is durable.
    pub(super) fn prepare(&mut self, now: Instant, vote: Vote, out: &mut Outbox) {
        let view = self.view;
        self.slots.at(vote.slot).prepared = true;
        self.fast.commits(now, vote.slot, self.executed);
        self.counted(Phase::Prepare, vote);
        let ticket = self.note(Note::Prepared { view, vote }, out);
        self.undurable_votes.push_back((ticket, OwnVote::Prepared { view, vote }));
        self.pending_output.commits.push(vote);
    }

    /// Decides the slot if it has a quorum of commits, whatever prepares this replica has seen. At least f +
    /// 1 of the commits are from correct replicas that prepared the value, which is the definition of
    /// committed (4.3).
    pub(super) fn check_committed(&mut self, now: Instant, slot: Slot, out: &mut Outbox) {
        let strong = self.quorum.strong();
        let Some(place) = self.slots.get(slot).filter(|place| place.committed.is_none()) else { return };
        if let Some(digest) = place.commits.agreed(strong) {
            let vote = Vote { slot, digest };
            if place.assigned.is_some_and(|assigned| assigned != digest) {
                self.on_conflicting_assignment(vote, out);
            }
            self.slots.at(slot).counted = true;
            self.counted(Phase::Commit, vote);
            self.commit(now, vote, out);
            let is_here = self.slots.get(slot).is_some_and(|place| place.knows(digest));
            if !is_here && self.log_space != LogSpace::None {
                self.want(vec![vote], None, out);
            }
        }
    }

    /// Marks the slot as decided. Nothing waits for the record, which only saves asking peers after a
    /// restart.
    pub(super) fn commit(&mut self, now: Instant, vote: Vote, out: &mut Outbox) {
        let place = self.slots.at(vote.slot);
        place.committed = Some(vote.digest);
        let by_all = place.prepares.count(vote.digest) == self.members.len();
        self.fast.decided(now, vote.slot, by_all);
        self.note_decision(now, vote, out);
    }

    /// Logs that a slot is decided. The record includes the value unless that is already the slot's last
    /// value on disk, because the log returns the last one.
    pub(super) fn note_decision(&mut self, now: Instant, vote: Vote, out: &mut Outbox) {
        let place = self.slots.at(vote.slot);
        if place.committed != Some(vote.digest) || place.noted || !place.knows(vote.digest) {
            return;
        }
        place.noted = true;
        match place.whole_value(vote.digest).filter(|_| place.stored.last() != Some(&vote.digest)) {
            None => self.note_late(now, Note::Committed { vote }),
            Some(proposal) => {
                let note = Note::Learned { entry: proposal.entry.clone() };
                place.stored.push(vote.digest);
                self.note(note, out);
            }
        }
    }

    /// Hands decided values to the store, in order and without gaps, as fast as it applies them.
    pub(super) fn execute(&mut self, now: Instant, out: &mut Outbox) {
        while self.may_execute() {
            let slot = self.executed.next();
            let Some(place) = self.slots.get(slot) else { break };
            let Some(digest) = place.committed.filter(|digest| place.knows(*digest)) else { break };
            // The value may have arrived after the decision, which is then not logged yet. A checkpoint's
            // record must never follow a gap in the logged decisions.
            self.note_decision(now, Vote { slot, digest }, out);
            let entry = self.value_at(slot, digest);
            self.execute_one(now, digest, entry, out);
        }
        self.adopt_checkpoints(out);
        self.slots.collect(self.executed);
        self.excuse_store_lag(now);
        self.deliver(out);
    }

    /// The entry decided at `slot`. The null value has no timestamp, and gets that of the previous entry when
    /// it is executed.
    fn value_at(&self, slot: Slot, digest: Digest) -> Entry {
        let null = || Entry { slot, ..Entry::default() };
        let known = self.slots.get(slot).and_then(|place| place.value(digest));
        known.map_or_else(null, |proposal| proposal.entry.clone())
    }

    /// Executes the next slot: updates the timers and the fairness and speed measurements, answers the reads
    /// that it orders, queues it for the store, and caches it for peers.
    pub(super) fn execute_one(&mut self, now: Instant, digest: Digest, entry: Entry, out: &mut Outbox) {
        assert_eq!(entry.slot, self.executed.next());
        self.executed = entry.slot;
        self.stamp = self.stamp.max(entry.stamp);
        let place = self.slots.get(entry.slot);
        let accepted = place.filter(|place| place.accepted).map(|place| place.since);
        let turn =
            accepted.filter(|_| self.carried_over < entry.slot && place.is_some_and(|place| place.is_turn));
        let is_shed = place.is_some_and(|place| place.is_shed(digest));
        let shed_bytes = place.map_or(0, |place| place.shed_bytes);
        self.checkpoints.bytes += entry.body.len().max(shed_bytes) as u64;
        self.checkpoints.is_snapshot_due |= compaction::wants_snapshot(&entry);
        self.slots.pass(entry.slot);
        self.peers.progressed(now, accepted);
        if let Some(accepted) = accepted.filter(|_| self.carried_over < entry.slot) {
            self.watch_time(now, accepted);
        }
        if !self.active {
            self.peers.follows();
        }
        let hears_within = self.hears_within();
        self.requests.turns.serve(now, entry.origin.node, turn, hears_within);
        let (waits, waited) = self.requests.executed(now, &entry);
        self.pace.executed(waits, waited);
        if self.active && digest != NULL {
            self.changing.timeout.succeed(now);
        }
        self.answer_reads(&entry, out);
        // Timestamps never decrease, even if a value from an earlier view follows one from a later view.
        let mut applied = Entry { stamp: self.stamp, ..entry.clone() };
        if entry.origin.lane == READ_LANE {
            let (kind, origin, sequence, min_pending) = (EntryKind::Empty, Origin::default(), 0, 0);
            applied = Entry { kind, origin, sequence, min_pending, body: Body::EMPTY, ..applied };
        }
        self.delivery.push(applied, is_shed.then_some(digest));
        self.track_membership(now, &entry);
        let (entries_max, bytes_max) = (self.options.cache_entries_max, self.past_bytes_max());
        self.past.push(digest, entry, self.checkpoints.compacted, entries_max, bytes_max);
        if is_shed {
            self.past.shed_all();
        }
        self.ask_digest();
    }
}

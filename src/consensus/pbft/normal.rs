//! The normal case: pre-prepare, prepare, commit, execution (TOCS 2002, 4.3).

use super::slots::{Counted, OPEN_OF_BACKUP};
use super::{Admitted, NUMBER_MAX, Pbft, READ_LANE, Spoken};
use crate::bft::report_bad_request;
use crate::{FaultKind, LogSpace, Outbox, RefusalKind};
use quorate_core::base::canary::{self, Canary};
use quorate_core::base::{Body, Digest, Instant, NodeId, NodeSet, Origin, Slot, Term, View};
use quorate_core::crypto::Signature;
use quorate_core::crypto::sign::OPERATOR;
use quorate_core::wire::compaction;
use quorate_core::wire::members::ReconfigRequest;
use quorate_core::wire::pbft::{self, Message, NULL, Note, Phase, Proposal, Vote};
use quorate_core::wire::{Batch, Entry, EntryKind};

/// Bytes of bodies that a primary has under way while they take long: a slow disk writes them in about the shortest patience.
const SLOW_BYTES_MAX: usize = 16 << 20;

/// No correct primary assigns more slots in a message: what contradicts what is looked for among all of them.
pub(super) const PROPOSALS_MAX: usize = 1024;

impl Pbft {
    /// Lines up a batch of this node, while primary.
    pub(super) fn propose(&mut self, now: Instant, batch: Batch, out: &mut Outbox) -> Admitted {
        if !self.is_primary() {
            return Err(RefusalKind::NotLeader { leader: self.leader() });
        }
        // Before anybody looks at its signature: one that sends them without end could else use up this replica's time.
        if self.requests.is_forger(now, batch.origin.node) || self.requests.is_full(batch.origin) {
            return Err(RefusalKind::Overloaded);
        }
        // Whoever proposes a batch is its origin: what a client's tag vouches for, it vouches for here.
        let is_mac_only = self.is_mac_only(&batch);
        if self.wants_signature(&batch) {
            return Err(RefusalKind::Unsigned);
        }
        // A batch without commands and without an origin carries the stamp alone.
        let is_authentic = batch == Batch::default() || is_mac_only || self.is_authentic(&batch);
        if !is_authentic && !canary::on(Canary::ProposeUnchecked) {
            // Whoever sent it could make no other replica believe it: nothing is assigned to it, and nobody waits for it (B11).
            self.requests.forged(now, batch.origin.node, batch.origin.node);
            report_bad_request(self.group, batch.origin.node, out);
            return Err(RefusalKind::Void);
        }
        self.order(now, batch)
    }

    /// Lines up a batch that is authentic for a slot, while primary.
    pub(super) fn assign(&mut self, batch: Batch) -> Admitted {
        let is_empty = batch == Batch::default();
        if !is_empty && self.log_space == LogSpace::None {
            return Err(RefusalKind::Overloaded);
        }
        // So `f` liars that keep theirs full leave as much to the others.
        let bytes_max = self.under_way_max() / self.quorum.weak();
        self.requests.admit(&batch, (self.options.origin_batches_max, bytes_max))?;
        if self.has_enough_under_way(&batch) {
            return Err(RefusalKind::Overloaded);
        }
        self.requests.admitted(&batch);
        self.schedule.push(batch);
        Ok(())
    }

    /// The last slot that has a value in this view, or needs none any more.
    pub(super) fn newest(&self) -> Slot {
        self.assigned.max(self.executed).max(self.slots.base())
    }

    /// Whoever has got no later slot than this may have another now; `None`: nobody, for the log has no room.
    fn newest_max(&self) -> Option<Slot> {
        let newest_max =
            if self.requests.are_modest() { Slot(u64::MAX) } else { self.executed.max(self.slots.base()) };
        (self.log_space != LogSpace::None).then_some(newest_max)
    }

    /// The next slot for whoever is next, if there is room in the window: "the primary does not assign beyond H".
    fn next_proposal(&mut self, newest_max: Option<Slot>) -> Option<Proposal> {
        let slot = self.newest().next();
        // What is decided there without this primary is of a later view.
        let is_decided = self.slots.get(slot).is_some_and(|place| place.committed.is_some());
        if !self.is_primary() || is_decided || !self.slots.contains(slot) || self.is_ahead_of_log() {
            return None;
        }
        let batch = self.schedule.next(slot, newest_max)?;
        let stamp = self.assigned_timestamp.max(self.stamp).max(self.clock).max(self.log_time.proposed);
        let is_empty = batch == Batch::default();
        let kind = if is_empty { EntryKind::Empty } else { EntryKind::Batch };
        let memory_mib_max = if is_empty { 0 } else { self.options.memory_mib_max };
        let Batch { origin, sequence, min_pending, body, signature, macs, awaited, .. } = batch;
        let term = Term::ZERO;
        let entry = Entry { term, slot, stamp, kind, origin, sequence, min_pending, memory_mib_max, body };
        self.requests.assigned(&entry);
        (self.assigned, self.assigned_timestamp) = (slot, stamp);
        Some(Proposal { entry, signature, macs, awaited, early: self.assign_early() })
    }

    /// Whether the batch must wait for others to be executed. One always finds room, whatever earlier views have left; so does an operator's,
    /// which nobody may ask for again.
    fn has_enough_under_way(&self, batch: &Batch) -> bool {
        let bytes = self.slots.bytes() + self.schedule.bytes() + batch.body.len();
        let may_wait = !batch.body.is_empty() && batch.origin.node != OPERATOR;
        let is_alone = self.assigned <= self.executed && self.schedule.len() == 0;
        self.under_way_max() < bytes && may_wait && !is_alone
    }
    /// While no more than so many bytes are under way, a correct primary has room for as many more of any origin, however slow its disk is.
    pub(super) fn guaranteed_bytes(&self) -> usize {
        self.options.open_bytes_max.min(SLOW_BYTES_MAX) / self.quorum.weak() / 2
    }
    /// Most bytes of bodies that are to be under way now.
    fn under_way_max(&self) -> usize {
        let most = self.options.open_bytes_max;
        if self.is_slow { most.min(SLOW_BYTES_MAX) } else { most }
    }

    /// Whether what this primary has assigned takes so long that its view may be left for it.
    pub(super) fn see_own_pace(&mut self, now: Instant) {
        let oldest = || self.slots.above(self.executed).find(|(_, place)| place.accepted);
        let timeout = self.changing.timeout.span() / 4;
        self.is_slow =
            self.is_primary() && oldest().is_some_and(|(_, place)| timeout <= now.since(place.since));
    }

    /// Whether its origin signed it. The own batches need no check.
    pub(super) fn is_authentic(&self, batch: &Batch) -> bool {
        batch.origin.node == self.me || self.is_signed(batch)
    }

    /// Assigns slots to those who wait, one each in turn, and writes that.
    pub(super) fn pump(&mut self, now: Instant, out: &mut Outbox) {
        if self.schedule.is_held(now) {
            return;
        }
        let newest_max = self.newest_max();
        // The second bound keeps the wait well below the one at which backups complain (`pace`).
        let hold_max = (3 * self.peers.slots_take()).min(self.changing.timeout.span() / 8);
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

    /// Assignments of this view, in as many messages as their bytes ask for, signed or not.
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
            let votes = || some.iter().map(vote_of).collect::<Vec<Vote>>();
            // A pre-prepare has no place for a cosignature, so the backup must ask for the signature (`signing`).
            let signature = match is_signed && !self.keys.is_post_quantum() {
                true => self.keys.sign(&pbft::signed_proposals(self.group, self.view, &votes())),
                false => Signature::NONE,
            };
            Some(Message::PrePrepare { view: self.view, proposals: some, signature })
        })
    }

    /// "A backup accepts the pre-prepare message provided ..." (4.3).
    pub(super) fn on_pre_prepare(
        &mut self,
        now: Instant,
        from: NodeId,
        view: View,
        proposals: Vec<Proposal>,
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
        // "it is in view v"; what belongs to a later view is asked for once that view has begun here (B18).
        if view != self.view || !self.active {
            return;
        }
        // The link's tag says whose words these are. The signature is for others, and may come later (`signing`); whether it is one is
        // looked at now and then (`evidence`).
        if self.signs_at_once() && signature == Signature::NONE {
            out.fault(from, FaultKind::BadSignature);
            return;
        }
        let votes: Vec<Vote> = proposals.iter().map(vote_of).collect();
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
            // Ahead of a window that lags behind the primary's, or behind one that is ahead of it: asked for later.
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
                // The new view assigned it, and its value was missing.
                self.accept(now, vote, Some(proposal), out);
            }
            return;
        }
        if !self.has_space_for(vote.slot, proposal.entry.body.len()) {
            // As if it were lost: told again once this replica has executed more, or by others when it is decided.
            return;
        }
        if let Err(fault) = self.validate_proposal(&proposal) {
            out.fault(from, fault);
            return;
        }
        let place = self.slots.at(vote.slot);
        if place.committed.is_some_and(|digest| digest != vote.digest) {
            if place.counted {
                out.fault(from, FaultKind::RewritesCommitted { slot: vote.slot, commit: self.executed });
            }
            return;
        }
        // The view began with something else there, and later ones have overruled it: whoever votes for this too says two things of a slot.
        if place.committed.is_some() && vote.slot <= self.begun {
            return;
        }
        place.assigned = Some(vote.digest);
        place.said = said.clone();
        // "the pre-prepare of the primary counts as its prepare": at the primary once it is durable, like every own vote.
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

    /// Whether so many bytes more may be held for a slot that is not executed. What is executed next always may, for nothing else makes
    /// room; and what is executed does not stay.
    pub(super) fn has_space_for(&self, slot: Slot, bytes: usize) -> bool {
        let most = OPEN_OF_BACKUP * self.options.open_bytes_max;
        slot <= self.executed.next() || self.slots.bytes() + bytes <= most
    }

    /// Whether the value may stand at its slot: authentic (B17), and its stamp believable.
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

    /// As `is_authentic`, for a batch that somebody else says is ours.
    pub(super) fn is_signed(&self, batch: &Batch) -> bool {
        if batch.origin.node == OPERATOR {
            return self.is_valid_reconfig(batch)
                && ReconfigRequest::is_signed(batch, self.group, &self.keys);
        }
        self.has_signed(batch.origin.node, &pbft::signed_batch(self.group, batch), &batch.signature)
    }

    /// Accepts an assignment: written first, counted and said when that is durable. `proposal` is not there for null and for a value
    /// that is known.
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
        // Another value could not be decided any more, and written behind the decided one it would be what the log gives back.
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
        self.unspoken.push_back((ticket, Spoken::Accepted { view, vote }));
        if !is_primary {
            self.pending_output.prepares.push(vote);
        }
        if vote.slot <= self.executed {
            self.slots.pass(vote.slot);
        }
    }

    /// Whether the primary has accepted what it has assigned. What its view began with may lie above its own high water mark; without its
    /// word a quorum is one of others, or the next view's.
    pub(super) fn primary_accepts(&self, slot: Slot) -> bool {
        if self.begun < slot {
            return true;
        }
        let mut changes = self.new_view.iter().flat_map(|new_view| &new_view.changes);
        let own = changes.find(|change| change.node == self.primary());
        own.is_none_or(|change| slot.0 <= change.stable.0.saturating_add(self.options.window))
    }

    /// Whether the new-view stands for the primary's prepare of this slot.
    pub(super) fn is_new_view_a_prepare(&self, slot: Slot) -> bool {
        self.slots.base() < slot && slot <= self.begun && self.primary_accepts(slot)
    }

    /// Votes from their voter.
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

    /// What these voters say in the present view. All are counted before anything follows: they may be more than a quorum (`fast`).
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
            self.commit_too(now, vote, out);
            return self.check_committed(now, vote.slot, out);
        }
        if place.assigned != Some(vote.digest) {
            voters.iter().for_each(|voter| self.show_proposals(voter, vote, out));
        }
        self.reconsider(vote.slot, out);
        self.check_prepared(now, vote.slot, out);
    }

    /// Votes of a view that has not begun here are asked for once it has (B18).
    fn ahead(&mut self, view: View, votes: &[Vote]) {
        if canary::on(Canary::KeepFutureViews) && self.view < view {
            self.ahead.extend_from_slice(votes);
        }
    }

    /// "prepared(m, v, n, i) is true iff the log has the request, a pre-prepare for it, and 2f prepares that match it" (4.3).
    pub(super) fn check_prepared(&mut self, now: Instant, slot: Slot, out: &mut Outbox) {
        let (view, strong, again) = (self.view, self.quorum.strong(), canary::on(Canary::PrimaryPreparesToo));
        let all = if canary::on(Canary::FastQuorum) { strong } else { self.members.len() };
        let (me, is_collector) = (self.me, self.is_collector());
        let Some(place) = self.slots.get_mut(slot) else { return };
        let Some(digest) = place.assigned.filter(|_| place.accepted) else { return };
        let accepted = place.prepares.count(digest) + usize::from(again);
        // What a collector passes on is its own prepare too.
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

    /// Writes that a quorum has accepted the slot, and then says so: the commit.
    pub(super) fn prepare(&mut self, now: Instant, vote: Vote, out: &mut Outbox) {
        let view = self.view;
        self.slots.at(vote.slot).prepared = true;
        self.fast.commits(now, vote.slot, self.executed);
        self.counted(Phase::Prepare, vote);
        let ticket = self.note(Note::Prepared { view, vote }, out);
        self.unspoken.push_back((ticket, Spoken::Prepared { view, vote }));
        self.pending_output.commits.push(vote);
    }

    /// A quorum's commits are enough, whatever this replica has seen of the prepares: at least f + 1 of them are correct ones' that
    /// prepared it, which is what makes it committed (4.3).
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

    /// The slot is decided. Nothing waits for the record: it spares a restart the asking.
    pub(super) fn commit(&mut self, now: Instant, vote: Vote, out: &mut Outbox) {
        let place = self.slots.at(vote.slot);
        place.committed = Some(vote.digest);
        let by_all = place.prepares.count(vote.digest) == self.members.len();
        self.fast.decided(now, vote.slot, by_all);
        self.note_decision(now, vote, out);
    }

    /// Writes that a slot is decided, with its value if that is not the last one of this slot on the disk: the log reads that one back.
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

    /// Hands decided values to the store, in order and without holes, as fast as it applies them.
    pub(super) fn execute(&mut self, now: Instant, out: &mut Outbox) {
        while self.may_execute() {
            let slot = self.executed.next();
            let Some(place) = self.slots.get(slot) else { break };
            let Some(digest) = place.committed.filter(|digest| place.knows(*digest)) else { break };
            // Its value may have come last, by whatever way. A checkpoint's record must never stand behind a hole.
            self.note_decision(now, Vote { slot, digest }, out);
            let entry = self.value_at(slot, digest);
            self.execute_one(now, digest, entry, out);
        }
        self.adopt_checkpoints(out);
        self.slots.collect(self.executed);
        self.heed_store(now);
        self.deliver(out);
    }

    /// What is decided at a slot. Null has no stamp of its own: that of what was executed before it.
    fn value_at(&self, slot: Slot, digest: Digest) -> Entry {
        let null = || Entry { slot, ..Entry::default() };
        let known = self.slots.get(slot).and_then(|place| place.value(digest));
        known.map_or_else(null, |proposal| proposal.entry.clone())
    }

    pub(super) fn execute_one(&mut self, now: Instant, digest: Digest, entry: Entry, out: &mut Outbox) {
        assert_eq!(entry.slot, self.executed.next());
        self.executed = entry.slot;
        self.stamp = self.stamp.max(entry.stamp);
        let place = self.slots.get(entry.slot);
        let accepted = place.filter(|place| place.accepted).map(|place| place.since);
        let turn = accepted.filter(|_| self.begun < entry.slot && place.is_some_and(|place| place.is_turn));
        let is_shed = place.is_some_and(|place| place.is_shed(digest));
        let shed_bytes = place.map_or(0, |place| place.shed_bytes);
        self.checkpoints.bytes += entry.body.len().max(shed_bytes) as u64;
        self.checkpoints.is_snapshot_due |= compaction::wants_snapshot(&entry);
        self.slots.pass(entry.slot);
        self.peers.progressed(now, accepted);
        if let Some(accepted) = accepted.filter(|_| self.begun < entry.slot) {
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
        // A stamp never falls, also where a value of an earlier view stands behind one of a later view.
        let mut applied = Entry { stamp: self.stamp, ..entry.clone() };
        if entry.origin.lane == READ_LANE {
            let (kind, origin, sequence, min_pending) = (EntryKind::Empty, Origin::default(), 0, 0);
            applied = Entry { kind, origin, sequence, min_pending, body: Body::EMPTY, ..applied };
        }
        self.delivery.push(applied, is_shed.then_some(digest));
        self.heed(now, &entry);
        let (entries_max, bytes_max) = (self.options.cache_entries_max, self.past_bytes_max());
        self.past.push(digest, entry, self.checkpoints.compacted, entries_max, bytes_max);
        if is_shed {
            self.past.shed_all();
        }
        self.ask_digest();
    }
}

/// The assignment that a proposal makes.
pub(super) fn vote_of(proposal: &Proposal) -> Vote {
    Vote { slot: proposal.entry.slot, digest: pbft::digest(&proposal.entry) }
}

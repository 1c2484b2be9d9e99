//! Restarts a PBFT replica from its newest durable snapshot and the log records (*notes*) after it, in the
//! order in which they were written. A restarted replica never contradicts its earlier messages (Bessani et
//! al., "On the Efficiency of Durable State Machine Replication", USENIX ATC 2013).
//!
//! `Replay` collects the records, and `Pbft::recover` builds the replica from it. A `Vote` is a slot with a
//! digest, either of a value or of a checkpoint's state. A `Place` is the agreement state of one slot. The
//! *window* is the range of slots between the watermarks. An *epoch* is a period with one membership, and its
//! certificate proves that membership.

mod takeover;

use super::Pbft;
use super::checkpoint::{Checkpoints, EMPTY};
use super::client_macs::ClientMacs;
use super::collect::Collecting;
use super::deliver::Delivery;
use super::early_pre_prepare::Early;
use super::epochs::{Epochs, StartEpoch};
use super::evidence::Evidence;
use super::executed::ExecutedSlots;
use super::fast::Fast;
use super::lazy_votes::DeferredVotes;
use super::new_view::{choose, is_certified};
use super::options::Options;
use super::output::PendingOutput;
use super::peers::Peers;
use super::performance::Pace;
use super::requests::Requests;
use super::schedule::Schedule;
use super::slots::{Place, Slots};
use super::transfer::Transfer;
use super::view_change::ViewChangeState;
use crate::{LogSpace, Outbox, RecoveryError};
use quorate_core::base::canary::{self, Canary};
use quorate_core::base::{
    Body, Digest, GroupId, Instant, JobId, NodeId, NodeSet, Origin, Slot, SortedMap, Stamp, View,
};
use quorate_core::crypto::sign::OPERATOR;
use quorate_core::crypto::{ClusterId, Keyring};
use quorate_core::wire::members::{Members, Membership};
use quorate_core::wire::pbft::{Change, EpochCertificate, NULL, Note, Proposal, SharedView, Vote, digest};
use quorate_core::wire::{Entry, Record};
use std::collections::VecDeque;

/// The identity and configuration with which a replica starts.
#[derive(Clone, Debug)]
pub struct Setup {
    pub cluster: ClusterId,
    pub group: GroupId,
    pub me: NodeId,
    /// All replicas of the group, as configured.
    pub members: NodeSet,
    /// The epoch to which `members` belongs.
    pub start_epoch: StartEpoch,
    /// The membership state stored in the newest snapshot.
    pub state: Members,
    /// The node's incarnation, which distinguishes its reads from those of earlier runs.
    pub boot: u64,
    pub options: Options,
    /// This replica's signing key, and the public keys of the others.
    pub keys: Keyring,
}

/// The state that is rebuilt from the log records as they are read.
#[derive(Clone)]
pub struct Replay {
    /// The compaction point: the log's entries up to this slot have been discarded.
    compacted: Slot,
    view: View,
    /// Whether `view` had begun.
    active: bool,
    /// The encoded new-view if `view` had begun, and otherwise this replica's view-change. Empty in an
    /// epoch's first view.
    proof: Body,
    slots: Slots,
    /// This replica's last acceptance of each slot: the view, the digest, and whether it was prepared.
    acceptances: SortedMap<Slot, (View, Digest, bool)>,
    /// This replica's checkpoints: the state digest, and whether a snapshot is kept at that slot.
    states: SortedMap<Slot, (Digest, bool)>,
    /// The newest stable checkpoint.
    stable: Vote,
    /// The newest checkpoint that a quorum is known to have reached (`Note::Passed`), although this replica
    /// may lack its state.
    passed: Vote,
    /// The encoded certificates of the epochs that were entered, in log order.
    epoch_certificates: Vec<Body>,
    /// Slots whose decided values are in memory, in the order of their decisions.
    decided: VecDeque<Slot>,
    /// The limit on the bytes of values in memory. Only decided values are dropped to meet it.
    bytes_max: usize,
    /// Shifts the rotation of primaries (`with_leader_offset`).
    leader_offset: usize,
}

impl Replay {
    pub fn new(options: &Options) -> Replay {
        Replay {
            compacted: Slot::ZERO,
            view: View::ZERO,
            active: true,
            proof: Body::EMPTY,
            slots: Slots::new(Slot::ZERO, options.window),
            acceptances: SortedMap::new(),
            states: SortedMap::new(),
            stable: EMPTY,
            passed: EMPTY,
            epoch_certificates: Vec::new(),
            decided: VecDeque::new(),
            bytes_max: options.cache_bytes_max,
            leader_offset: 0,
        }
    }

    /// Makes the member at `offset`, counted from the lowest id, the primary of the first view. All replicas must use the same offset, at
    /// every start.
    #[must_use]
    pub fn with_leader_offset(self, offset: Option<usize>) -> Replay {
        Replay { leader_offset: offset.unwrap_or(0), ..self }
    }

    /// Applies the next record. Records must arrive in the order in which they were written.
    pub fn record(&mut self, record: Record) -> Result<(), RecoveryError> {
        match record {
            Record::Compaction { slot, .. } => {
                self.compacted = self.compacted.max(slot);
                self.forget(slot);
            }
            Record::Pbft { note, .. } => self.note(note),
            Record::Vote { .. }
            | Record::Entry { .. }
            | Record::Marker { .. }
            | Record::Paxos { .. }
            | Record::HoneyBadger { .. }
            | Record::Catalog { .. }
            | Record::Drop { .. } => {
                return Err(RecoveryError::OtherProtocol);
            }
        }
        Ok(())
    }

    fn note(&mut self, note: Note) {
        if !matches!(note, Note::View { .. }) && canary::on(Canary::ForgetWhatWasSaid) {
            return;
        }
        match note {
            Note::View { view, active, proof } => {
                assert!(self.view <= view, "views are written in rising order");
                (self.view, self.active, self.proof) = (view, active, proof);
            }
            Note::PrePrepared { view, entry } => {
                let vote = self.keep(entry);
                self.assigned(view, vote);
            }
            Note::Assigned { view, vote } => self.assigned(view, vote),
            Note::Prepared { view, vote } => {
                let place = self.slots.at(vote.slot);
                place.p = Some((vote.digest, view));
                if let Some(acceptances) =
                    self.acceptances.get_mut(&vote.slot).filter(|acceptances| acceptances.0 == view)
                {
                    acceptances.2 = true;
                }
            }
            Note::Committed { vote } => self.mark_decided(vote),
            Note::Learned { entry } => {
                let vote = self.keep(entry);
                self.mark_decided(vote);
            }
            Note::Epoch { certificate, .. } => self.epoch_certificates.push(certificate),
            Note::Passed { vote } => self.passed = vote,
            Note::Checkpoint { vote, stable, kept } => {
                self.states.insert(vote.slot, (vote.digest, kept));
                if stable && self.stable.slot < vote.slot {
                    self.stable = vote;
                }
            }
        }
    }

    fn mark_decided(&mut self, vote: Vote) {
        let place = self.slots.at(vote.slot);
        (place.committed, place.noted) = (Some(vote.digest), true);
        self.decided.push_back(vote.slot);
        self.shed();
    }

    /// Drops the oldest decided bodies from memory, because the log may not fit there. They are read back
    /// when the store applies them. Reconfiguration requests stay, because the core itself executes them.
    fn shed(&mut self) {
        while self.bytes_max < self.slots.bytes()
            && let Some(slot) = self.decided.pop_front()
        {
            let is_operators = |(_, value): &(Digest, Proposal)| value.entry.origin.node == OPERATOR;
            // The log returns the last value written for a slot, so only that one can be read back.
            let may_go = |place: &Place| {
                let is_last =
                    place.committed == Some(NULL) || place.committed == place.stored.last().copied();
                is_last && !place.values.iter().any(is_operators)
            };
            if self.slots.get(slot).is_some_and(may_go) {
                self.slots.pass(slot);
            }
        }
    }

    /// Rebuilds this replica's checkpoints. `snapshot` is the slot of its newest complete snapshot.
    fn checkpoints(&mut self, snapshot: Slot, period: u64) -> Checkpoints {
        let mut checkpoints = Checkpoints::new(self.stable, snapshot, self.compacted);
        for (slot, (digest, kept)) in std::mem::take(&mut self.states) {
            checkpoints.know(Vote { slot, digest }, Stamp::ZERO);
            if kept {
                checkpoints.keep(slot, period);
            }
        }
        // The node may have crashed between saving the snapshot and logging its checkpoint.
        if snapshot != Slot::ZERO {
            checkpoints.keep(snapshot, period);
        }
        checkpoints.trim();
        checkpoints
    }

    /// Stores a logged value at its slot, and returns the slot and the value's digest.
    fn keep(&mut self, entry: Entry) -> Vote {
        let vote = Vote { slot: entry.slot, digest: digest(&entry) };
        self.slots.keep(vote, Proposal { entry, ..Proposal::default() }, true);
        self.slots.at(vote.slot).stored.push(vote.digest);
        vote
    }

    /// Records that this replica accepted the assignment in `view`.
    fn assigned(&mut self, view: View, vote: Vote) {
        self.slots.at(vote.slot).accept(vote.digest, view);
        self.acceptances.insert(vote.slot, (view, vote.digest, false));
    }
}

impl Pbft {
    /// Creates a replica that has never run.
    pub fn new(setup: Setup, now: Instant) -> Pbft {
        let nothing = Replay::new(&setup.options);
        let recovered = Pbft::recover(setup, now, (Slot::ZERO, Stamp::ZERO), nothing);
        recovered.expect("nothing has no holes")
    }

    /// Restores a replica to its state before the shutdown or crash. `snapshot` is the slot and timestamp of
    /// the newest durable snapshot, or zero if there is none. `replay` must have been given all records that
    /// the log still holds.
    ///
    /// The steps are:
    ///
    /// 1. Find the newest epoch that the log or the snapshot shows.
    /// 2. Build the replica, and restore its epoch and low watermark.
    /// 3. Restore the view: recompute the new-view's assignments, or take up the unfinished view change.
    /// 4. Count this replica's own logged votes again.
    pub fn recover(
        setup: Setup,
        now: Instant,
        snapshot: (Slot, Stamp),
        mut replay: Replay,
    ) -> Result<Pbft, RecoveryError> {
        if snapshot.0 < replay.compacted {
            return Err(RecoveryError::Snapshot { compacted: replay.compacted, snapshot: snapshot.0 });
        }
        let hole = RecoveryError::View { view: replay.view };
        let certificates: Option<Vec<EpochCertificate>> = replay
            .epoch_certificates
            .iter()
            .map(|certificate| EpochCertificate::decode(certificate.bytes()))
            .collect();
        let certificates = certificates.ok_or(hole)?;
        // Take the highest epoch, not the last record. Compaction writes all certificates to the log
        // again, ending with the current epoch's, and a crash may have interrupted that.
        let newest = certificates.iter().max_by_key(|certificate| certificate.membership.epoch);
        let of_log = newest.map(|certificate| (certificate.vote, certificate.membership.clone()));
        // A snapshot beyond an epoch's last slot shows that the next epoch was entered. That epoch's
        // certificate leaves the log only once it is below the window.
        let passed = setup.state.now().filter(|(since, _)| *since < snapshot.0);
        let of_state = passed.map(|(slot, members)| (Vote { slot: *slot, digest: NULL }, members.clone()));
        let later =
            [of_log, of_state].into_iter().flatten().filter(|one| setup.start_epoch.epoch < one.1.epoch);
        let entered = later.max_by_key(|(vote, members)| (members.epoch, vote.digest));
        let number = entered.as_ref().map_or(setup.start_epoch.epoch, |(_, members)| members.epoch);
        replay.enter(number);
        let (proof, active, passed) = (replay.proof.clone(), replay.active, replay.passed);
        let mut pbft = Pbft::start(setup, now, snapshot, replay);
        pbft.resume_epoch(now, entered, certificates);
        pbft.rebase(passed);
        let mut carried_over = Vec::new();
        if active && !proof.is_empty() {
            let new_view = SharedView::decode(proof.clone()).ok_or(hole)?;
            let changes: Vec<&Change> = new_view.changes.iter().collect();
            let choice = choose(&changes, pbft.quorum, pbft.options.window).ok_or(hole)?;
            if is_certified(choice.checkpoint.slot, &changes, pbft.quorum) {
                pbft.rebase(choice.checkpoint);
            }
            pbft.slots.begin(choice.checkpoint.slot);
            pbft.new_view = Some(new_view);
            carried_over = choice.values;
        } else if !active {
            let change = Change::decode(proof.bytes()).ok_or(hole)?;
            let base = change.checkpoints.iter().find(|vote| vote.slot == change.stable).copied();
            pbft.rebase(base.ok_or(hole)?);
            pbft.changing.restore(change);
        }
        // The log still has the slots that were dropped from memory before the restart.
        let decided =
            pbft.replayed.iter().flatten().next_back().map_or(pbft.executed, |(_, entry)| entry.slot);
        pbft.slots.drop_far(decided);
        pbft.carried_over = carried_over.last().map_or(pbft.slots.base(), |vote| vote.slot);
        pbft.resume();
        pbft.restore_new_view_assignments(&carried_over);
        pbft.stop_assigning_after_restart();
        Ok(pbft)
    }

    /// Restores the epoch that this replica had entered. `entered` has the checkpoint after which that epoch
    /// began and its membership, or is `None` for the configured epoch.
    fn resume_epoch(
        &mut self,
        now: Instant,
        entered: Option<(Vote, Membership)>,
        certificates: Vec<EpochCertificate>,
    ) {
        if let Some((base, membership)) = entered {
            self.adopt_membership(&membership);
            (self.epochs.number, self.epochs.base) = (membership.epoch, base);
        }
        certificates.into_iter().for_each(|certificate| self.epochs.keep(certificate));
        self.epochs.waits_since = self.boundary().map(|_| now);
        self.fence();
        if self.epochs.base.digest != NULL {
            self.rebase(self.epochs.base);
        }
    }

    /// Moves the window back to where it was before the restart. A lower window would end before slots that
    /// this replica has prepared, and its next view-change would omit them.
    fn rebase(&mut self, base: Vote) {
        self.raise_low(base);
        self.slots.collect(self.executed);
    }

    /// Builds the replica from the snapshot's slot and timestamp and the replayed records. `recover` then
    /// restores its epoch and its view.
    fn start(setup: Setup, now: Instant, (slot, stamp): (Slot, Stamp), mut replay: Replay) -> Pbft {
        let Setup { cluster, group, me, members, start_epoch, state, boot, options, keys } = setup;
        options.check();
        let (quorum, members) = (options.quorum(members.len()), members.iter().collect());
        // Lagging peers may still want logged values that the snapshot already covers.
        let mut decided = replay.decided(replay.decided_since(slot));
        let replayed = decided.split_off(decided.iter().take_while(|(_, entry)| entry.slot <= slot).count());
        let past = replay.past(decided, &options);
        replay.restore_slots(slot);
        Pbft {
            checkpoints: replay.checkpoints(slot, options.snapshot_every),
            cluster,
            group,
            me,
            boot,
            quorum,
            keys,
            epochs: Epochs::new(start_epoch, state),
            view: replay.view,
            active: replay.active,
            slots: replay.slots,
            executed: slot,
            stamp,
            past,
            delivery: Delivery::default(),
            reading: SortedMap::new(),
            fetches: Default::default(),
            replayed: Some(replayed),
            carried_over: Slot::ZERO,
            bound: Slot::ZERO,
            assigned: Slot::ZERO,
            assigned_timestamp: stamp,
            schedule: Schedule::default(),
            is_slow: false,
            early: Early::Unused,
            pending_output: PendingOutput::default(),
            signing: Default::default(),
            collecting: Collecting::new(now),
            fast: Fast::new(options.stall_after),
            deferred: DeferredVotes::default(),
            undurable_votes: VecDeque::new(),
            requests: Requests::default(),
            bodies: Default::default(),
            client_macs: ClientMacs::default(),
            changing: ViewChangeState::new(now, &options),
            pace: Pace::new(now),
            falls_behind: false,
            is_late: false,
            seems_unfair: false,
            unfair_at: None,
            new_view: None,
            peers: Peers::new(now, options.stall_after, options.status_every),
            transfer: Transfer::default(),
            evidence: Evidence::default(),
            checks: Vec::new(),
            clock: Stamp::ZERO,
            log_time: Default::default(),
            floods: Default::default(),
            draining: None,
            log_space: LogSpace::Enough,
            resigned_at: None,
            handed_over_at: None,
            ahead: Vec::new(),
            next_job: JobId::default(),
            quiescence: Default::default(),
            leader_offset: replay.leader_offset,
            options,
            members,
        }
    }

    /// Records, before the first step, that the snapshot covers the batches of an origin (a submitting node
    /// or client) up to sequence number `last`. Replays of them then start no timer (hazard B15).
    pub fn recall_settled(&mut self, origin: Origin, last: u64) {
        self.requests.recall(origin, last);
    }

    /// Counts this replica's logged votes of the current view, which are durable. A primary then assigns the
    /// slots above them, unless it has to step down (`early_pre_prepare`).
    fn resume(&mut self) {
        let slots: Vec<Slot> = self.slots.iter().map(|(slot, _)| slot).collect();
        let (me, primary, now) = (self.me, self.primary(), self.peers.moved_at);
        for slot in slots {
            let is_prepared = self.is_new_view_a_prepare(slot);
            let place = self.slots.at(slot);
            let Some(digest) = place.assigned else { continue };
            place.since = now;
            place.prepares.add(me, digest);
            if is_prepared {
                place.prepares.add(primary, digest);
            }
            if place.prepared {
                place.commits.add(me, digest);
            }
            let timestamp = place.value(digest).map_or(Stamp::ZERO, |proposal| proposal.entry.stamp);
            self.assigned = self.assigned.max(slot);
            self.assigned_timestamp = self.assigned_timestamp.max(timestamp);
        }
        self.assigned = self.assigned.max(self.slots.base());
    }

    /// Restores the assignments of the new-view, which are given in `carried_over`. The view was entered durably,
    /// but its acceptances may not all have been written. Without this, a restarted primary would assign
    /// those slots a second time, and a restarted backup would accept that.
    fn restore_new_view_assignments(&mut self, carried_over: &[Vote]) {
        let base = self.slots.base();
        for vote in carried_over.iter().filter(|vote| base < vote.slot) {
            let place = self.slots.at(vote.slot);
            if place.committed.is_none_or(|digest| digest == vote.digest) {
                assert!(
                    place.assigned.is_none_or(|digest| digest == vote.digest),
                    "a view begins in one way"
                );
                place.assigned = Some(vote.digest);
            }
            let timestamp = place.value(vote.digest).map_or(Stamp::ZERO, |proposal| proposal.entry.stamp);
            self.assigned = self.assigned.max(vote.slot);
            self.assigned_timestamp = self.assigned_timestamp.max(timestamp);
        }
    }

    /// Accepts the new-view's remaining assignments whose values are known and that are within the
    /// watermarks.
    pub(super) fn accept_remaining_assignments(&mut self, now: Instant, out: &mut Outbox) {
        let rest = |(slot, place): (Slot, &Place)| {
            let is_open = !place.accepted && !place.doubted && self.slots.contains(slot);
            let digest = place.assigned.filter(|digest| is_open && place.knows(*digest))?;
            Some(Vote { slot, digest })
        };
        let votes: Vec<Vote> = self.slots.iter().filter_map(rest).collect();
        if self.active {
            votes.into_iter().for_each(|vote| self.accept(now, vote, None, out));
        }
    }

    /// Executes the entries that were decided before the restart. Only the first call does anything.
    pub(super) fn replay(&mut self, out: &mut Outbox) {
        let Some(replayed) = self.replayed.take() else { return };
        // The checkpoint vote for the snapshot's own slot may have been lost.
        self.ask_digest();
        for (digest, entry) in replayed {
            let now = self.peers.moved_at;
            self.execute_one(now, digest, entry, out);
        }
        let now = self.peers.moved_at;
        self.accept_remaining_assignments(now, out);
        // Count the votes that were logged before the restart.
        for vote in self.checkpoints.all() {
            if self.checkpoints.own(vote.slot) == Some(vote.digest) {
                self.count_checkpoint(self.me, vote, out);
                self.send_epoch_vote(vote, out);
            }
        }
        let slots: Vec<Slot> = self.slots.iter().map(|(slot, _)| slot).collect();
        for slot in slots {
            self.check_prepared(now, slot, out);
            self.check_committed(now, slot, out);
        }
    }
}

impl Replay {
    /// Moves to the first view of `epoch` if the logged view is older. Votes of earlier epochs no longer
    /// bind, and an epoch's first view needs no new-view.
    fn enter(&mut self, epoch: u64) {
        if self.view.epoch() < epoch {
            (self.view, self.active, self.proof) = (View::first_of(epoch), true, Body::EMPTY);
        }
    }
    /// Drops the slots up to `up_to`, which a stable snapshot covers.
    fn forget(&mut self, up_to: Slot) {
        self.acceptances = self.acceptances.split_off(&up_to.next());
        self.slots.forget(up_to);
    }

    /// Rebuilds the window above the snapshot at `slot`.
    fn restore_slots(&mut self, slot: Slot) {
        self.restore_view();
        self.slots.raise(self.stable.slot);
        self.slots.collect(slot);
        self.slots.pass_all(slot);
    }

    /// Restores this replica's acceptances in the current view.
    fn restore_view(&mut self) {
        if !self.active {
            return;
        }
        for (slot, (view, digest, prepared)) in std::mem::take(&mut self.acceptances) {
            let place = self.slots.at(slot);
            if view == self.view && place.knows(digest) {
                (place.assigned, place.accepted, place.prepared) = (Some(digest), true, prepared);
            }
        }
    }

    /// Builds the cache of executed slots for lagging peers.
    fn past(&self, decided: VecDeque<(Digest, Entry)>, options: &Options) -> ExecutedSlots {
        let mut past = ExecutedSlots::default();
        for (digest, entry) in decided {
            let is_shed = self.slots.get(entry.slot).is_some_and(|place| place.is_shed(digest));
            past.push(digest, entry, self.compacted, options.cache_entries_max, options.cache_bytes_max);
            if is_shed {
                past.shed_all();
            }
        }
        past
    }

    /// Returns the slot's decided digest and its state, if both the decision and the value are known.
    fn decision(&self, slot: Slot) -> Option<(Digest, &Place)> {
        let place = self.slots.get(slot)?;
        Some((place.committed.filter(|digest| place.knows(*digest))?, place))
    }

    /// Returns the lowest slot after which all decisions up to and including `slot` are known.
    fn decided_since(&self, mut slot: Slot) -> Slot {
        while slot != Slot::ZERO && self.decision(slot).is_some() {
            slot = slot.prev();
        }
        slot
    }

    /// The decided slots above `after`, up to the first gap.
    fn decided(&self, after: Slot) -> VecDeque<(Digest, Entry)> {
        let mut decided = VecDeque::new();
        let mut slot = after.next();
        while let Some((digest, place)) = self.decision(slot) {
            let null = || Entry { slot, ..Entry::default() };
            let value = if digest == NULL { None } else { place.value(digest) };
            decided.push_back((digest, value.map_or_else(null, |proposal| proposal.entry.clone())));
            slot = slot.next();
        }
        decided
    }
}

#[cfg(test)]
mod tests;

//! A start from what was stored: the newest durable snapshot, and the notes above it in the order of their writing. A replica that
//! comes back says nothing that contradicts what it said before (Bessani et al., "On the Efficiency of Durable State Machine Replication",
//! USENIX ATC 2013).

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
use super::view_change::Changing;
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

/// What a replica is made of.
#[derive(Clone, Debug)]
pub struct Setup {
    /// The cluster that the group is of.
    pub cluster: ClusterId,
    /// The group that the replica belongs to.
    pub group: GroupId,
    /// This replica's id.
    pub me: NodeId,
    /// All replicas of the group as it is configured.
    pub members: NodeSet,
    /// The epoch in which these are the members.
    pub start_epoch: StartEpoch,
    /// What the newest snapshot's state says of members.
    pub state: Members,
    /// This life of the node: numbers its reads.
    pub boot: u64,
    /// The protocol's tuning options.
    pub options: Options,
    /// Everybody's signing keys.
    pub keys: Keyring,
}

/// What the notes add up to, as they are read.
#[derive(Clone)]
pub struct Replay {
    compacted: Slot,
    view: View,
    active: bool,
    proof: Body,
    slots: Slots,
    /// Assigned in the view of the note: slot, view, digest, whether it prepared.
    said: SortedMap<Slot, (View, Digest, bool)>,
    /// Own states, and whether snapshots are made of them.
    states: SortedMap<Slot, (Digest, bool)>,
    stable: Vote,
    /// The newest state that a quorum is known to have come to.
    passed: Vote,
    /// How the epochs began that were entered, as bytes; rising.
    epoch_certificates: Vec<Body>,
    /// Slots whose decided values are in memory, in the order of their decisions.
    decided: VecDeque<Slot>,
    /// Most bytes of values in memory, beside those that are not decided.
    bytes_max: usize,
    leader_offset: usize,
}

impl Replay {
    /// Nothing has been read yet.
    pub fn new(options: &Options) -> Replay {
        Replay {
            compacted: Slot::ZERO,
            view: View::ZERO,
            active: true,
            proof: Body::EMPTY,
            slots: Slots::new(Slot::ZERO, options.window),
            said: SortedMap::new(),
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

    /// Takes the next record, in the order of their writing.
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
                if let Some(said) = self.said.get_mut(&vote.slot).filter(|said| said.0 == view) {
                    said.2 = true;
                }
            }
            Note::Committed { vote } => self.decided_is(vote),
            Note::Learned { entry } => {
                let vote = self.keep(entry);
                self.decided_is(vote);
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

    fn decided_is(&mut self, vote: Vote) {
        let place = self.slots.at(vote.slot);
        (place.committed, place.noted) = (Some(vote.digest), true);
        self.decided.push_back(vote.slot);
        self.shed();
    }

    /// The oldest decided values leave memory, for the log may be longer than that: they are read back when the store applies them. But an
    /// amendment is for this core too.
    fn shed(&mut self) {
        while self.bytes_max < self.slots.bytes()
            && let Some(slot) = self.decided.pop_front()
        {
            let is_operators = |(_, value): &(Digest, Proposal)| value.entry.origin.node == OPERATOR;
            // Of each slot the log gives back the last value that was written.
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

    /// Those of states that this replica has called its own. `snapshot` is the newest that it has whole.
    fn checkpoints(&mut self, snapshot: Slot, period: u64) -> Checkpoints {
        let mut checkpoints = Checkpoints::new(self.stable, snapshot, self.compacted);
        for (slot, (digest, kept)) in std::mem::take(&mut self.states) {
            checkpoints.know(Vote { slot, digest }, Stamp::ZERO);
            if kept {
                checkpoints.keep(slot, period);
            }
        }
        // A crash may have come between the snapshot and the note of its state.
        if snapshot != Slot::ZERO {
            checkpoints.keep(snapshot, period);
        }
        checkpoints.trim();
        checkpoints
    }

    fn keep(&mut self, entry: Entry) -> Vote {
        let vote = Vote { slot: entry.slot, digest: digest(&entry) };
        self.slots.keep(vote, Proposal { entry, ..Proposal::default() }, true);
        self.slots.at(vote.slot).stored.push(vote.digest);
        vote
    }

    fn assigned(&mut self, view: View, vote: Vote) {
        self.slots.at(vote.slot).accept(vote.digest, view);
        self.said.insert(vote.slot, (view, vote.digest, false));
    }
}

impl Pbft {
    /// A replica that has never run.
    pub fn new(setup: Setup, now: Instant) -> Pbft {
        let nothing = Replay::new(&setup.options);
        let recovered = Pbft::recover(setup, now, (Slot::ZERO, Stamp::ZERO), nothing);
        recovered.expect("nothing has no holes")
    }

    /// A replica as it was when its node went down. `snapshot` is the newest durable one's slot and stamp (zero if there is none),
    /// `replay` has taken all records that the log still holds.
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
        // Not the last one: a crash may have ended the writing of those that a floor passed, of which the present epoch's comes last.
        let newest = certificates.iter().max_by_key(|certificate| certificate.membership.epoch);
        let of_log = newest.map(|certificate| (certificate.vote, certificate.membership.clone()));
        // Beyond its last slot only the next epoch goes on; and its charter leaves the log only when it lies below the window.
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
        let mut begun = Vec::new();
        if active && !proof.is_empty() {
            let new_view = SharedView::decode(proof.clone()).ok_or(hole)?;
            let changes: Vec<&Change> = new_view.changes.iter().collect();
            let choice = choose(&changes, pbft.quorum, pbft.options.window).ok_or(hole)?;
            if is_certified(choice.checkpoint.slot, &changes, pbft.quorum) {
                pbft.rebase(choice.checkpoint);
            }
            pbft.slots.begin(choice.checkpoint.slot);
            pbft.new_view = Some(new_view);
            begun = choice.values;
        } else if !active {
            let change = Change::decode(proof.bytes()).ok_or(hole)?;
            let base = change.checkpoints.iter().find(|vote| vote.slot == change.stable).copied();
            pbft.rebase(base.ok_or(hole)?);
            pbft.changing.restore(change);
        }
        // The log still has what the last life had dropped.
        let decided =
            pbft.replayed.iter().flatten().next_back().map_or(pbft.executed, |(_, entry)| entry.slot);
        pbft.slots.drop_far(decided);
        pbft.begun = begun.last().map_or(pbft.slots.base(), |vote| vote.slot);
        pbft.resume();
        pbft.bind(&begun);
        pbft.doubt_own_log();
        Ok(pbft)
    }

    /// In the epoch that this replica had come to.
    fn resume_epoch(
        &mut self,
        now: Instant,
        entered: Option<(Vote, Membership)>,
        certificates: Vec<EpochCertificate>,
    ) {
        if let Some((base, membership)) = entered {
            self.take_on(&membership);
            (self.epochs.number, self.epochs.base) = (membership.epoch, base);
        }
        certificates.into_iter().for_each(|certificate| self.epochs.keep(certificate));
        self.epochs.waits_since = self.boundary().map(|_| now);
        self.fence();
        if self.epochs.base.digest != NULL {
            self.rebase(self.epochs.base);
        }
    }

    /// The window begins where it did before the restart. Lower down it would end before slots that prepared here, and the next view-change
    /// would not speak of them.
    fn rebase(&mut self, base: Vote) {
        self.raise_low(base);
        self.slots.collect(self.executed);
    }

    fn start(setup: Setup, now: Instant, (slot, stamp): (Slot, Stamp), mut replay: Replay) -> Pbft {
        let Setup { cluster, group, me, members, start_epoch, state, boot, options, keys } = setup;
        options.check();
        let members: Vec<NodeId> = members.iter().collect();
        let quorum = options.quorum(members.len());
        // Of what the snapshot holds already others may want the values that the log still has.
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
            begun: Slot::ZERO,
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
            unspoken: VecDeque::new(),
            requests: Requests::default(),
            client_macs: ClientMacs::default(),
            changing: Changing::new(now, &options),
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
            passed_on_at: None,
            handed_over_at: None,
            ahead: Vec::new(),
            next_job: JobId::default(),
            quiescence: Default::default(),
            leader_offset: replay.leader_offset,
            options,
            members,
        }
    }

    /// What the snapshot's state says that has taken effect, before the first step: nobody waits for it again (B15).
    pub fn recall_settled(&mut self, origin: Origin, last: u64) {
        self.requests.recall(origin, last);
    }

    /// What was accepted and prepared in the present view counts, for it is durable. The primary goes on above it, or resigns (`early`).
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

    /// The view was entered, durably, but perhaps not all that it began with was written: its new-view binds all the same. Without this
    /// a primary that comes back would assign those slots a second time, and a backup would let it.
    fn bind(&mut self, begun: &[Vote]) {
        let base = self.slots.base();
        for vote in begun.iter().filter(|vote| base < vote.slot) {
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

    /// What the view began with and was not accepted yet is accepted now, as far as it is known and within the water marks.
    pub(super) fn accept_the_rest(&mut self, now: Instant, out: &mut Outbox) {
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

    /// Executes what was decided before this life, once.
    pub(super) fn replay(&mut self, out: &mut Outbox) {
        let Some(replayed) = self.replayed.take() else { return };
        // The word about the snapshot's own state may have been lost.
        self.ask_digest();
        for (digest, entry) in replayed {
            let now = self.peers.moved_at;
            self.execute_one(now, digest, entry, out);
        }
        let now = self.peers.moved_at;
        self.accept_the_rest(now, out);
        // What was written and not yet counted counts now.
        for vote in self.checkpoints.all() {
            if self.checkpoints.own(vote.slot) == Some(vote.digest) {
                self.count_checkpoint(self.me, vote, out);
                self.succeed(vote, out);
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
    /// What was said in an earlier epoch than this one binds nobody any more, and this one begins without proof.
    fn enter(&mut self, epoch: u64) {
        if self.view.epoch() < epoch {
            (self.view, self.active, self.proof) = (View::first_of(epoch), true, Body::EMPTY);
        }
    }
    /// A stable snapshot holds what lies at and below.
    fn forget(&mut self, up_to: Slot) {
        self.said = self.said.split_off(&up_to.next());
        self.slots.forget(up_to);
    }

    /// Rebuilds the window above the snapshot at `slot`.
    fn restore_slots(&mut self, slot: Slot) {
        self.restore_view();
        self.slots.raise(self.stable.slot);
        self.slots.collect(slot);
        self.slots.pass_all(slot);
    }

    /// What stands of the present view.
    fn restore_view(&mut self) {
        if !self.active {
            return;
        }
        for (slot, (view, digest, prepared)) in std::mem::take(&mut self.said) {
            let place = self.slots.at(slot);
            if view == self.view && place.knows(digest) {
                (place.assigned, place.accepted, place.prepared) = (Some(digest), true, prepared);
            }
        }
    }

    /// What others may still want of these slots.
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

    /// What is decided at a slot, if that is known and its value as well.
    fn decision(&self, slot: Slot) -> Option<(Digest, &Place)> {
        let place = self.slots.get(slot)?;
        Some((place.committed.filter(|digest| place.knows(*digest))?, place))
    }

    /// The slot behind which all that is decided is known, up to and including `slot`.
    fn decided_since(&self, mut slot: Slot) -> Slot {
        while slot != Slot::ZERO && self.decision(slot).is_some() {
            slot = slot.prev();
        }
        slot
    }

    /// Decided slots above `after`, as far as there is no hole.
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

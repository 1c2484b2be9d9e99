//! Checkpoints: every K slots each replica says which state it has; equal words of a quorum make it stable, and what led there is
//! forgotten (TOCS 2002, 4.3).
//!
//! The slots of snapshots depend only on the log, so all replicas agree on them and `f + 1` can attest to each. Checkpoint messages name
//! those slots, because a replica that was offline cannot compute them. Two snapshots are kept, so the next is taken only when the last is
//! stable.

use super::options::checkpoints_max;
use super::slots::{Counted, Tally};
use super::{NUMBER_MAX, Options, Pbft, Spoken};
use crate::bft::spacing::{LONG_LIVED_MAX, Spacing, lifetime_end};
use crate::bft::trail::Trail;
use crate::{FaultKind, LogSpace, Outbox, Target};
use quorate_core::base::canary::{self, Canary};
use quorate_core::base::{Arrange, Digest, NodeId, NodeSet, Slot, SortedMap, Stamp, Term, Ticket};
use quorate_core::crypto::HybridSignature;
use quorate_core::wire::Record;
use quorate_core::wire::pbft::{Message, NULL, Note, Proof, Vote, signed_checkpoint};
use std::hash::{Hash, Hasher};

/// Stable own states at slots of snapshots that are remembered. One may be long in the making, but the store applies no more than the bytes
/// of four others meanwhile ([`Options::beside_snapshot_max`]).
const KEPT_MAX: usize = 16;
/// The log is not kept for a peer that has been silent for this many status intervals.
const SILENCE_MAX: u32 = 16;
/// How many checkpoints the store may lag behind the replica.
const ADOPTED_MAX: usize = 256;

/// What is known of checkpoints.
#[derive(Clone, Debug)]
pub(super) struct Checkpoints {
    /// The newest that is stable and that this replica has itself. Its state is on the own disk.
    pub stable: Vote,
    /// The one at the low water mark: `stable`, or a later one that is known to be certified and whose state is not here.
    pub low: Vote,
    /// Own states from `stable` on: digest and stamp.
    own: SortedMap<Slot, (Digest, Stamp)>,
    /// Digests that the store was asked for: the stamps of their slots.
    asked: SortedMap<Slot, Stamp>,
    /// Digests that came from peers, and that the store has yet to confirm.
    adopted: SortedMap<Slot, Digest>,
    /// Words about slots within the window.
    votes: SortedMap<Slot, Tally>,
    /// The newest words of each about states that can be transferred, signed. Several, for whoever holds an older state may not have made
    /// a snapshot of the newest.
    snapshots: SortedMap<NodeId, SortedMap<Slot, (Digest, HybridSignature)>>,
    /// Signed words of others about the stable slot and those within the window: what convicts whoever says something else.
    signed: SortedMap<Slot, SortedMap<NodeId, (Digest, HybridSignature)>>,
    /// The newest slots of snapshots, and the own state at each once that is known.
    kept: SortedMap<Slot, Option<Digest>>,
    /// Bytes of the values that were executed since the last slot of a snapshot.
    pub bytes: u64,
    /// A marker since then has asked for one.
    pub is_snapshot_due: bool,
    /// What was signed of the own states with the present key: whoever asks again costs no signature.
    said: SortedMap<Vote, HybridSignature>,
    /// The newest own snapshot on stable storage.
    pub snapshot: Slot,
    /// The newest that the store was asked for.
    pub asked_snapshot: Slot,
    /// The log's compaction index.
    pub compacted: Slot,
    trail: Trail,
    spacing: Spacing,
}

impl Checkpoints {
    /// None but the empty state, or those that were recovered, of a log that began at `compacted`.
    pub fn new(stable: Vote, snapshot: Slot, compacted: Slot) -> Checkpoints {
        Checkpoints {
            stable,
            low: stable,
            own: SortedMap::new(),
            asked: SortedMap::new(),
            adopted: SortedMap::new(),
            votes: SortedMap::new(),
            snapshots: SortedMap::new(),
            signed: SortedMap::new(),
            kept: SortedMap::new(),
            bytes: 0,
            is_snapshot_due: false,
            said: SortedMap::new(),
            snapshot,
            asked_snapshot: snapshot,
            // Only at a snapshot: others are told that they can be given this state.
            compacted: if snapshot <= stable.slot { snapshot } else { compacted },
            trail: Trail::default(),
            spacing: Spacing::default(),
        }
    }
    /// Hashes this part of the abstract state that the model checker compares (`Pbft::hash_state`).
    pub fn hash_state(&self, to: &mut impl Hasher) {
        let vote = |vote: &Vote| (vote.slot, vote.digest);
        (vote(&self.stable), vote(&self.low), self.snapshot, self.compacted, &self.trail.snapshots).hash(to);
        self.own.iter().for_each(|(slot, (digest, _))| (slot, digest).hash(to));
        self.asked.keys().for_each(|slot| slot.hash(to));
        for (slot, tally) in &self.votes {
            slot.hash(to);
            tally.hash_state(to);
        }
    }
    /// The own states, for a view-change (C).
    pub fn all(&self) -> Vec<Vote> {
        let mut all: Vec<Vote> =
            self.own.iter().map(|(slot, (digest, _))| Vote { slot: *slot, digest: *digest }).collect();
        all.extend([self.stable, self.low]);
        all.arrange();
        all.dedup_by_key(|vote| vote.slot);
        all
    }
    /// Whether the store owes a digest.
    pub fn awaits_digest(&self) -> bool {
        !self.asked.is_empty()
    }
    /// The own state at a slot.
    pub fn own(&self, slot: Slot) -> Option<Digest> {
        self.own.get(&slot).map(|(digest, _)| *digest)
    }
    /// Forgets own states below the stable one.
    pub fn trim(&mut self) {
        // A store that installs a snapshot skips the digests below it.
        self.asked = self.asked.split_off(&self.stable.slot);
        self.own = self.own.split_off(&self.stable.slot);
        self.signed = self.signed.split_off(&self.stable.slot);
    }
    /// What `node` has signed for this slot, as far as that is remembered.
    fn signed_vote(&self, node: NodeId, slot: Slot) -> Option<(Vote, HybridSignature)> {
        let within = self.signed.get(&slot).and_then(|votes| votes.get(&node));
        let known = within.or_else(|| self.snapshots.get(&node)?.get(&slot));
        known.map(|(digest, signature)| (Vote { slot, digest: *digest }, signature.clone()))
    }
    /// An own state.
    pub fn know(&mut self, vote: Vote, timestamp: Stamp) {
        self.own.insert(vote.slot, (vote.digest, timestamp));
        if let Some(state) = self.kept.get_mut(&vote.slot) {
            *state = Some(vote.digest);
        }
    }
    pub fn stable_snapshot(&self) -> Slot {
        self.trail.snapshots.last().map_or(self.compacted, |(slot, ..)| *slot)
    }
    /// Replicas may take a snapshot at this slot. `period` is `Options::snapshot_every`.
    pub fn keep(&mut self, slot: Slot, period: u64) {
        self.trail.pending_bytes += std::mem::take(&mut self.bytes);
        self.is_snapshot_due = false;
        let own = self.own(slot);
        self.kept.entry(slot).or_insert(own);
        let oldest = self.kept.range(..=self.stable.slot).nth_back(KEPT_MAX - 1).map(|(slot, _)| *slot);
        if let Some(oldest) = oldest {
            self.kept.retain(|slot, _| oldest <= *slot || Some(oldest) < lifetime_end(*slot, period));
        }
    }
    /// Whether everybody makes a snapshot there, if it was not long ago.
    pub fn keeps(&self, slot: Slot) -> bool {
        self.kept.contains_key(&slot)
    }
    /// Who has said which state that can be transferred, above `slot`.
    pub fn said_above(&self, slot: Slot) -> impl Iterator<Item = (Vote, NodeId)> {
        let of = move |(node, votes): (&NodeId, &SortedMap<Slot, (Digest, HybridSignature)>)| {
            let vote = |(slot, (digest, _)): (&Slot, &(Digest, HybridSignature))| Vote {
                slot: *slot,
                digest: *digest,
            };
            votes.range(slot.next()..).map(vote).zip(std::iter::repeat(*node)).collect::<Vec<_>>()
        };
        self.snapshots.iter().flat_map(of)
    }
    /// Remembers a word about a state that can be transferred: as many of each as it vouches for. A snapshot may be long in the making.
    fn remember(&mut self, node: NodeId, vote: Vote, signature: HybridSignature, said_max: usize) {
        let votes = self.snapshots.entry(node).or_default();
        votes.insert(vote.slot, (vote.digest, signature));
        while said_max < votes.len() {
            votes.pop_first();
        }
    }
    /// Another epoch: only words of these count.
    pub fn retain(&mut self, members: NodeSet) {
        self.snapshots.retain(|node, _| members.contains(*node));
        self.signed.clear();
        self.votes.clear();
        self.said.clear();
    }
    /// Own states above `slot` that are stable and of which snapshots were wanted.
    pub fn kept(&self, slot: Slot) -> Vec<Vote> {
        let vote = |(slot, state): (&Slot, &Option<Digest>)| Some(Vote { slot: *slot, digest: (*state)? });
        self.kept.range(slot.next()..).filter_map(vote).filter(|vote| vote.slot <= self.stable.slot).collect()
    }
}

impl Pbft {
    /// "A checkpoint is taken when a request with a sequence number divisible by K is executed."
    pub(super) fn ask_digest(&mut self) {
        let slot = self.executed;
        if !slot.0.is_multiple_of(self.options.checkpoint_every) {
            return;
        }
        let is_new = self.checkpoints.stable.slot < slot && self.checkpoints.own(slot).is_none();
        if is_new {
            self.checkpoints.asked.insert(slot, self.stamp);
        }
        let keep = self.begin_snapshot(slot);
        // A snapshot that was not whole when the last life ended is made now: others may have been told that it is there, and what an
        // epoch begins with perhaps nobody else has.
        let is_lost = keep && self.checkpoints.snapshot < slot && !canary::on(Canary::LostSnapshotStaysLost);
        if is_new || is_lost {
            self.delivery.ask(slot, keep);
        }
    }

    /// Whether the store is to make a snapshot. At which slots snapshots are due follows from the log alone, so that `f + 1` vouch for each.
    fn begin_snapshot(&mut self, slot: Slot) -> bool {
        let Options { snapshot_every, snapshot_bytes, .. } = self.options;
        let ends_epoch = self.boundary() == Some(slot) || self.epochs.base.slot == slot;
        let is_long = self.checkpoints.is_snapshot_due || snapshot_bytes <= self.checkpoints.bytes;
        if !(ends_epoch || is_long || slot.0.is_multiple_of(snapshot_every)) {
            return false;
        }
        let Checkpoints { spacing, snapshot, bytes, .. } = &mut self.checkpoints;
        let may_skip = !is_long && self.log_space == LogSpace::Enough;
        let is_skipped = may_skip && spacing.skips(*snapshot, slot, snapshot_every, *bytes);
        self.checkpoints.keep(slot, snapshot_every);
        // Two are kept, and of these one must be stable, or nobody could be given any.
        let is_made =
            ends_epoch || (!is_skipped && self.checkpoints.asked_snapshot <= self.checkpoints.stable.slot);
        if is_made {
            self.checkpoints.asked_snapshot = slot;
        }
        is_made
    }

    /// The store's digest: the own word, said when it is on the disk.
    pub(super) fn digested(&mut self, slot: Slot, digest: Digest, out: &mut Outbox) {
        if self.checkpoints.adopted.get(&slot).is_some_and(|adopted| *adopted != digest) {
            out.fault(self.me, FaultKind::StateDiverges { slot });
        }
        self.checkpoints.adopted.retain(|later, _| slot < *later);
        self.vote_checkpoint(slot, digest, out);
    }

    /// Keeps the window moving while the store is busy with a long command. One of `f + 1` equal votes is correct, and this replica has
    /// the entries that lead to that state, so it may cast the same vote.
    pub(super) fn adopt_checkpoints(&mut self, out: &mut Outbox) {
        while self.checkpoints.stable.slot.0 + self.options.window / 2 <= self.executed.0 {
            let Checkpoints { asked, votes, adopted, .. } = &self.checkpoints;
            let Some(&slot) = asked.keys().next() else { return };
            // The next epoch starts from a snapshot of this state.
            let may_adopt = adopted.len() < ADOPTED_MAX && self.boundary() != Some(slot);
            let agreed = votes.get(&slot).and_then(|tally| tally.agreed(self.quorum.weak()));
            let Some(digest) = agreed.filter(|_| may_adopt) else { return };
            self.checkpoints.adopted.insert(slot, digest);
            self.vote_checkpoint(slot, digest, out);
        }
    }

    fn vote_checkpoint(&mut self, slot: Slot, digest: Digest, out: &mut Outbox) {
        let Some(timestamp) = self.checkpoints.asked.remove(&slot) else { return };
        if slot <= self.checkpoints.stable.slot {
            return;
        }
        let vote = Vote { slot, digest };
        self.checkpoints.know(vote, timestamp);
        let ticket = self.note_checkpoint(vote, false, out);
        self.unspoken.push_back((ticket, Spoken::Checkpoint { vote }));
        self.say_checkpoint(Target::Others, vote, out);
        if vote == self.epochs.base {
            // A quorum of the last epoch has certified it.
            self.stabilize(vote, out);
        }
        if canary::on(Canary::CollectUnstable) {
            self.stabilize(vote, out);
        }
    }

    pub(super) fn note_checkpoint(&mut self, vote: Vote, stable: bool, out: &mut Outbox) -> Ticket {
        let kept = self.checkpoints.keeps(vote.slot);
        self.note(Note::Checkpoint { vote, stable, kept }, out)
    }

    pub(super) fn say_checkpoint(&mut self, to: Target, vote: Vote, out: &mut Outbox) {
        let (signature, kept) = (self.sign_checkpoint(vote), self.checkpoints.keeps(vote.slot));
        self.say(to, Message::checkpoint(vote, signature, kept), out);
    }

    /// States that a replica may speak of.
    fn said_max(&self) -> usize {
        KEPT_MAX + LONG_LIVED_MAX + checkpoints_max(self.options.window, self.options.checkpoint_every)
    }

    fn sign_checkpoint(&mut self, vote: Vote) -> HybridSignature {
        let sign = || self.keys.sign_hybrid(&signed_checkpoint(self.group, &vote));
        let signature = self.checkpoints.said.entry(vote).or_insert_with(sign).clone();
        // The oldest is the first that nobody can ask for any more.
        if self.said_max() < self.checkpoints.said.len() {
            self.checkpoints.said.pop_first();
        }
        signature
    }

    /// A word about a state. `kept` is no part of what was signed: who lies there has its own word remembered or not.
    pub(super) fn on_checkpoint(
        &mut self,
        from: NodeId,
        vote: Vote,
        signature: HybridSignature,
        kept: bool,
        out: &mut Outbox,
    ) {
        if NUMBER_MAX <= vote.slot.0 || !vote.slot.0.is_multiple_of(self.options.checkpoint_every) {
            out.fault(from, FaultKind::Disordered { slot: vote.slot });
            return;
        }
        let is_within = self.slots.is_open(vote.slot) || vote.slot == self.checkpoints.stable.slot;
        if !is_within && !kept {
            return;
        }
        let known = self.checkpoints.signed_vote(from, vote.slot);
        // What is not signed convicts nobody, so it is not listened to either; the same word again was checked before.
        let is_known = known.as_ref().is_some_and(|(before, _)| *before == vote);
        if !is_known && !self.keys.verify_hybrid(from, &signed_checkpoint(self.group, &vote), &signature) {
            // No fault: a checkpoint names no epoch, and a correct replica in another one may sign it with another key.
            return;
        }
        if let Some((before, first)) = known.filter(|(before, _)| *before != vote) {
            let proof = Proof::Checkpoints((before, first.classical), (vote, signature.classical));
            self.accuse_with(from, proof, vec![first.cosignature, signature.cosignature], out);
            out.fault(from, FaultKind::Contradicts { slot: vote.slot });
            return;
        }
        if is_within {
            // A word that was known keeps the signature that was checked.
            let votes = self.checkpoints.signed.entry(vote.slot).or_default();
            votes.entry(from).or_insert((vote.digest, signature.clone()));
        }
        if kept {
            self.checkpoints.remember(from, vote, signature, self.said_max());
        }
        if is_within && self.checkpoints.stable.slot < vote.slot {
            self.count_checkpoint(from, vote, out);
            self.adopt_checkpoints(out);
        }
        self.check_checkpoint_votes(vote.slot, out);
    }

    /// Who has signed another state than a quorum is convicted by that quorum's signatures.
    pub(super) fn check_checkpoint_votes(&mut self, slot: Slot, out: &mut Outbox) {
        let Some(votes) = self.checkpoints.signed.get(&slot) else { return };
        let own = self.checkpoints.own(slot);
        let mut digests = votes.values().map(|(digest, _)| *digest).chain(own);
        let first = digests.next();
        if digests.all(|digest| Some(digest) == first) {
            return;
        }
        let mut said = votes.clone();
        if let Some(digest) = own {
            said.insert(self.me, (digest, self.sign_checkpoint(Vote { slot, digest })));
        }
        let votes_for = |digest: Digest| said.iter().filter(move |(_, (other, _))| *other == digest);
        let agreed = said.values().map(|(digest, _)| *digest);
        let Some(digest) = agreed.into_iter().find(|d| self.quorum.strong() <= votes_for(*d).count()) else {
            return;
        };
        let others: Vec<_> =
            votes_for(digest).map(|(node, (_, signature))| (*node, signature.classical)).collect();
        let conflicting = said.iter().filter(|(node, (other, _))| *other != digest && **node != self.me);
        let conflicting: Vec<_> =
            conflicting.map(|(node, (other, signature))| (*node, *other, signature.clone())).collect();
        for (node, other, signature) in conflicting {
            let signed_vote = (Vote { slot, digest: other }, signature.classical);
            let of_others = votes_for(digest).map(|(_, (_, signature))| signature.cosignature.clone());
            let cosignatures = std::iter::once(signature.cosignature).chain(of_others).collect();
            out.fault(node, FaultKind::Contradicts { slot });
            self.accuse_with(
                node,
                Proof::Checkpoint { signed_vote, digest, others: others.clone() },
                cosignatures,
                out,
            );
        }
    }

    /// Counts a word; equal ones of a quorum, the own among them, make the state stable.
    pub(super) fn count_checkpoint(&mut self, node: NodeId, vote: Vote, out: &mut Outbox) {
        if vote.slot <= self.checkpoints.stable.slot {
            return;
        }
        let own = self.checkpoints.own(vote.slot);
        let tally = self.checkpoints.votes.entry(vote.slot).or_default();
        if tally.add(node, vote.digest) == Counted::Contradicts {
            out.fault(node, FaultKind::Contradicts { slot: vote.slot });
            return;
        }
        let enough = match canary::on(Canary::WeakCheckpoint) {
            true => self.quorum.weak(),
            false => self.quorum.strong(),
        };
        let agreed = match canary::on(Canary::UnequalCheckpoint) {
            true => own.filter(|own| enough <= tally.count(*own) + tally.others(*own).count()),
            false => tally.agreed(enough),
        };
        if let Some(digest) = agreed {
            self.agreed_checkpoint(Vote { slot: vote.slot, digest }, out);
        }
        self.follow_checkpoints(out);
    }

    fn agreed_checkpoint(&mut self, vote: Vote, out: &mut Outbox) {
        match self.checkpoints.own(vote.slot) {
            // The end of an epoch is stable once the next one is entered: its charter must be written first.
            Some(own) if own == vote.digest && self.boundary() == Some(vote.slot) => (),
            Some(own) if own == vote.digest => self.stabilize(vote, out),
            // The own disk, memory or code is at fault: what others say is what they all have.
            Some(_) => out.fault(self.me, FaultKind::StateDiverges { slot: vote.slot }),
            // Not there yet; counted again once it is.
            None => (),
        }
    }

    /// For a replica that catches up: a state that a correct replica calls stable was certified, though its certificate has gone.
    pub(super) fn follow_checkpoints(&mut self, out: &mut Outbox) {
        let attested = self.peers.attested_stable(self.quorum.weak());
        let attested = self.boundary().map_or(attested, |boundary| attested.min(boundary.prev()));
        let own = &self.checkpoints.own;
        let newest = own
            .range(..=attested)
            .next_back()
            .map(|(slot, (digest, _))| Vote { slot: *slot, digest: *digest });
        if let Some(vote) = newest.filter(|vote| self.checkpoints.stable.slot < vote.slot) {
            self.stabilize(vote, out);
        } else if !self.checkpoints.trail.snapshots.is_empty() {
            self.lower_log(out);
        }
    }

    /// A checkpoint is known to be certified.
    pub(super) fn raise_low(&mut self, vote: Vote) {
        if self.slots.low() < vote.slot {
            self.checkpoints.low = vote;
            self.slots.raise(vote.slot);
        }
    }

    /// "It discards all pre-prepare, prepare and commit messages with sequence numbers less than or equal to n, and all earlier
    /// checkpoints" (4.3).
    pub(super) fn stabilize(&mut self, vote: Vote, out: &mut Outbox) {
        assert!(self.checkpoints.stable.slot < vote.slot && vote.slot <= self.executed);
        self.checkpoints.stable = vote;
        self.note_checkpoint(vote, true, out);
        self.raise_low(vote);
        self.slots.collect(self.executed);
        self.requests.pass(self.executed);
        self.checkpoints.trim();
        self.checkpoints.votes = self.checkpoints.votes.split_off(&vote.slot.next());
        self.lower_log(out);
    }

    /// An own snapshot is on stable storage.
    pub(super) fn snapshotted(&mut self, slot: Slot, bytes: u64, out: &mut Outbox) {
        self.checkpoints.spacing.state_bytes = bytes;
        self.checkpoints.snapshot = self.checkpoints.snapshot.max(slot);
        self.lower_log(out);
    }

    /// What a stable snapshot holds may leave the log.
    fn lower_log(&mut self, out: &mut Outbox) {
        let (slowest, newest) = (self.slowest_peer(), self.checkpoints.stable_snapshot());
        let Checkpoints { snapshot, stable, trail, spacing, .. } = &mut self.checkpoints;
        if newest < *snapshot && *snapshot <= stable.slot {
            trail.push(*snapshot, Term::ZERO);
        }
        if let Some((slot, _)) = trail.release(slowest, KEPT_MAX, spacing.state_bytes) {
            self.advance_compaction(slot, Stamp::ZERO, out);
        }
    }

    /// The slot above which a peer that is catching up needs the log.
    fn slowest_peer(&self) -> Option<Slot> {
        let silence_max = SILENCE_MAX * self.options.status_every;
        let statuses = self.peers.statuses().map(|(_, status)| status);
        let lagging =
            statuses.filter(|status| status.lags && self.peers.executed_at.since(status.heard) < silence_max);
        // A full disk stops execution, and with it the new snapshots that would end the wait for a peer.
        lagging.map(|status| status.executed).min().filter(|_| self.log_space == LogSpace::Enough)
    }

    /// The log may forget what lies at and below `slot`, but not which epoch this is.
    pub(super) fn advance_compaction(&mut self, slot: Slot, stamp: Stamp, out: &mut Outbox) {
        self.checkpoints.compacted = slot;
        self.checkpoints.trail.snapshots.retain(|(snapshot, ..)| slot < *snapshot);
        self.write_late(out);
        self.note_epoch_above(slot, out);
        out.append(Record::Compaction { group: self.group, slot, term: Term::ZERO, stamp, reset: false });
    }

    #[cfg(test)]
    pub(crate) fn has_checkpoint_of(&self, node: NodeId, slot: Slot) -> bool {
        self.checkpoints.signed_vote(node, slot).is_some()
    }

    /// The newest own state that others can be given whole. After a restart it may be an older one, which is gone.
    pub(super) fn shippable(&self) -> Option<Slot> {
        let slot = self.checkpoints.snapshot.min(self.checkpoints.stable_snapshot());
        (slot != Slot::ZERO).then_some(slot)
    }
}

/// The state before the first slot.
pub(super) const EMPTY: Vote = Vote { slot: Slot::ZERO, digest: NULL };

//! PBFT checkpoints. Every K slots, each replica votes with the digest of its state. A quorum of matching
//! votes makes the checkpoint stable, and the slots below it are discarded (TOCS 2002, 4.3).
//!
//! The *store* computes the digests asynchronously. A *marker entry* is an entry without commands that
//! requests a snapshot. The *low watermark* is the slot above which a replica takes part in agreement.
//!
//! Some checkpoints are also *snapshot slots*, at which the store (the state machine) may save its state to
//! disk for transfer. These slots depend only on the log, so all replicas agree on them and `f + 1` can
//! attest to each. Checkpoint messages mark them as `kept`, because a replica that was offline cannot compute
//! them. Two snapshots are kept, so the next is taken only when the last is stable.

use super::options::checkpoints_max;
use super::slots::{Counted, Tally};
use super::{NUMBER_MAX, Options, OwnVote, Pbft};
use crate::bft::spacing::{LONG_LIVED_MAX, Spacing, lifetime_end};
use crate::bft::trail::Trail;
use crate::{FaultKind, LogSpace, Outbox, Target};
use quorate_core::base::canary::{self, Canary};
use quorate_core::base::{Arrange, Digest, NodeId, NodeSet, Slot, SortedMap, Stamp, Term, Ticket};
use quorate_core::crypto::HybridSignature;
use quorate_core::wire::Record;
use quorate_core::wire::pbft::{Message, NULL, Note, Proof, Vote, signed_checkpoint};
use std::hash::{Hash, Hasher};

/// How many stable snapshot slots are remembered. Saving a snapshot may take long, but meanwhile the store
/// applies at most the bytes that would trigger four more ([`Options::beside_snapshot_max`]).
const KEPT_MAX: usize = 16;
/// The log is not kept for a peer that has been silent for this many status intervals.
const SILENCE_MAX: u32 = 16;
/// How many checkpoints the store may lag behind the replica.
const ADOPTED_MAX: usize = 256;

#[derive(Clone, Debug)]
pub(super) struct Checkpoints {
    /// The newest stable checkpoint that this replica has reached itself. Its state is on the local disk.
    pub stable: Vote,
    /// The checkpoint at the low watermark: `stable`, or a later certified one whose state this replica does
    /// not have.
    pub low: Vote,
    /// The digests and timestamps of this replica's own checkpoints, from `stable` on.
    own: SortedMap<Slot, (Digest, Stamp)>,
    /// The slots whose digests the store still owes, with their timestamps.
    asked: SortedMap<Slot, Stamp>,
    /// Digests that came from peers, and that the store has yet to confirm.
    adopted: SortedMap<Slot, Digest>,
    /// The checkpoint votes for slots within the window.
    votes: SortedMap<Slot, Tally>,
    /// Each peer's newest signed votes for snapshot slots. Several are kept, because a peer may hold an older
    /// snapshot without having saved the newest.
    snapshots: SortedMap<NodeId, SortedMap<Slot, (Digest, HybridSignature)>>,
    /// The peers' signed votes for the stable slot and for slots within the window. They prove a replica
    /// faulty if it signs another digest.
    signed: SortedMap<Slot, SortedMap<NodeId, (Digest, HybridSignature)>>,
    /// The newest snapshot slots, each with this replica's state digest once it is known.
    kept: SortedMap<Slot, Option<Digest>>,
    /// The bytes of the values executed since the last snapshot slot.
    pub bytes: u64,
    /// A marker entry has requested a snapshot since the last snapshot slot.
    pub is_snapshot_due: bool,
    /// This replica's signatures on its own checkpoints, made with its current key, so that a repeated
    /// request costs no new signature.
    signatures: SortedMap<Vote, HybridSignature>,
    /// The slot of this replica's newest durable snapshot.
    pub snapshot: Slot,
    /// The slot of the newest snapshot that the store was asked to save.
    pub asked_snapshot: Slot,
    /// The log's compaction index.
    pub compacted: Slot,
    /// The stable snapshots that the log still spans, for peers that are catching up.
    trail: Trail,
    /// Decides which periodic snapshots are skipped.
    spacing: Spacing,
}

impl Checkpoints {
    /// Starts from the recovered checkpoint and snapshot, or from the empty state. `compacted` is the
    /// recovered log's compaction point.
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
            signatures: SortedMap::new(),
            snapshot,
            asked_snapshot: snapshot,
            // Advance only to a snapshot, because peers are told that they can fetch this state.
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
    /// This replica's checkpoints: the set C of a view-change.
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
    /// This replica's state digest at `slot`.
    pub fn own(&self, slot: Slot) -> Option<Digest> {
        self.own.get(&slot).map(|(digest, _)| *digest)
    }
    /// Forgets the checkpoints below the stable one.
    pub fn trim(&mut self) {
        // A store that installs a snapshot skips the digests below it.
        self.asked = self.asked.split_off(&self.stable.slot);
        self.own = self.own.split_off(&self.stable.slot);
        self.signed = self.signed.split_off(&self.stable.slot);
    }
    /// The vote that `node` has signed for `slot`, if it is still remembered.
    fn signed_vote(&self, node: NodeId, slot: Slot) -> Option<(Vote, HybridSignature)> {
        let within = self.signed.get(&slot).and_then(|votes| votes.get(&node));
        let known = within.or_else(|| self.snapshots.get(&node)?.get(&slot));
        known.map(|(digest, signature)| (Vote { slot, digest: *digest }, signature.clone()))
    }
    /// Records one of this replica's own checkpoints.
    pub fn know(&mut self, vote: Vote, timestamp: Stamp) {
        self.own.insert(vote.slot, (vote.digest, timestamp));
        if let Some(state) = self.kept.get_mut(&vote.slot) {
            *state = Some(vote.digest);
        }
    }
    /// The slot of the newest snapshot that is both durable and stable.
    pub fn stable_snapshot(&self) -> Slot {
        self.trail.snapshots.last().map_or(self.compacted, |(slot, ..)| *slot)
    }
    /// Marks `slot` as a snapshot slot. `period` is `Options::snapshot_every`.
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
    /// Whether `slot` is a recent snapshot slot.
    pub fn keeps(&self, slot: Slot) -> bool {
        self.kept.contains_key(&slot)
    }
    /// The peers' votes for snapshot slots above `slot`.
    pub fn votes_above(&self, slot: Slot) -> impl Iterator<Item = (Vote, NodeId)> {
        let of = move |(node, votes): (&NodeId, &SortedMap<Slot, (Digest, HybridSignature)>)| {
            let vote = |(slot, (digest, _)): (&Slot, &(Digest, HybridSignature))| Vote {
                slot: *slot,
                digest: *digest,
            };
            votes.range(slot.next()..).map(vote).zip(std::iter::repeat(*node)).collect::<Vec<_>>()
        };
        self.snapshots.iter().flat_map(of)
    }
    /// Remembers a peer's vote for a snapshot slot. Keeps the newest `announced_max` per peer, as many as a
    /// correct replica may announce, because saving a snapshot can take long.
    fn remember(&mut self, node: NodeId, vote: Vote, signature: HybridSignature, announced_max: usize) {
        let votes = self.snapshots.entry(node).or_default();
        votes.insert(vote.slot, (vote.digest, signature));
        while announced_max < votes.len() {
            votes.pop_first();
        }
    }
    /// Forgets the last epoch's votes, except for the snapshot votes of `members`.
    pub fn retain(&mut self, members: NodeSet) {
        self.snapshots.retain(|node, _| members.contains(*node));
        self.signed.clear();
        self.votes.clear();
        self.signatures.clear();
    }
    /// This replica's stable checkpoints at snapshot slots above `slot`.
    pub fn kept(&self, slot: Slot) -> Vec<Vote> {
        let vote = |(slot, state): (&Slot, &Option<Digest>)| Some(Vote { slot: *slot, digest: (*state)? });
        self.kept.range(slot.next()..).filter_map(vote).filter(|vote| vote.slot <= self.stable.slot).collect()
    }
}

impl Pbft {
    /// Requests the store's digest, and perhaps a snapshot, if the last executed slot is a checkpoint: "A
    /// checkpoint is taken when a request with a sequence number divisible by K is executed."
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
        // A snapshot that was incomplete at the last shutdown is saved now. Peers may have been told that it
        // exists, and no other replica may have the state from which an epoch starts.
        let is_lost = keep && self.checkpoints.snapshot < slot && !canary::on(Canary::LostSnapshotStaysLost);
        if is_new || is_lost {
            self.delivery.ask(slot, keep);
        }
    }

    /// Whether the store must save a snapshot at `slot`. The snapshot slots follow from the log alone, so
    /// that `f + 1` replicas can attest to each.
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
        // Two snapshots are kept. One of them must be stable, or no peer could fetch either.
        let is_made =
            ends_epoch || (!is_skipped && self.checkpoints.asked_snapshot <= self.checkpoints.stable.slot);
        if is_made {
            self.checkpoints.asked_snapshot = slot;
        }
        is_made
    }

    /// Handles a state digest from the store. It becomes this replica's checkpoint vote, which is sent once
    /// it is durable.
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

    /// Logs and sends this replica's vote for a checkpoint whose digest it was waiting for.
    fn vote_checkpoint(&mut self, slot: Slot, digest: Digest, out: &mut Outbox) {
        let Some(timestamp) = self.checkpoints.asked.remove(&slot) else { return };
        if slot <= self.checkpoints.stable.slot {
            return;
        }
        let vote = Vote { slot, digest };
        self.checkpoints.know(vote, timestamp);
        let ticket = self.note_checkpoint(vote, false, out);
        self.undurable_votes.push_back((ticket, OwnVote::Checkpoint { vote }));
        self.send_checkpoint(Target::Others, vote, out);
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

    pub(super) fn send_checkpoint(&mut self, to: Target, vote: Vote, out: &mut Outbox) {
        let (signature, kept) = (self.sign_checkpoint(vote), self.checkpoints.keeps(vote.slot));
        self.send_logged(to, Message::checkpoint(vote, signature, kept), out);
    }

    /// The maximum number of checkpoints that a replica may announce at a time.
    fn announced_max(&self) -> usize {
        KEPT_MAX + LONG_LIVED_MAX + checkpoints_max(self.options.window, self.options.checkpoint_every)
    }

    fn sign_checkpoint(&mut self, vote: Vote) -> HybridSignature {
        let sign = || self.keys.sign_hybrid(&signed_checkpoint(self.group, &vote));
        let signature = self.checkpoints.signatures.entry(vote).or_insert_with(sign).clone();
        // Drop the oldest, which peers stop asking for first.
        if self.announced_max() < self.checkpoints.signatures.len() {
            self.checkpoints.signatures.pop_first();
        }
        signature
    }

    /// Handles a peer's checkpoint vote. `kept` marks a snapshot slot and is not signed. A false value only
    /// affects whether the sender's own vote is remembered.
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
        // A vote without a valid signature could not prove a fault, so it is ignored. A repeated vote has
        // already been verified.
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
            // A repeated vote keeps the signature that was verified.
            let votes = self.checkpoints.signed.entry(vote.slot).or_default();
            votes.entry(from).or_insert((vote.digest, signature.clone()));
        }
        if kept {
            self.checkpoints.remember(from, vote, signature, self.announced_max());
        }
        if is_within && self.checkpoints.stable.slot < vote.slot {
            self.count_checkpoint(from, vote, out);
            self.adopt_checkpoints(out);
        }
        self.check_checkpoint_votes(vote.slot, out);
    }

    /// Accuses each replica that has signed a different digest than a quorum. The quorum's signatures are the
    /// proof.
    pub(super) fn check_checkpoint_votes(&mut self, slot: Slot, out: &mut Outbox) {
        let Some(votes) = self.checkpoints.signed.get(&slot) else { return };
        let own = self.checkpoints.own(slot);
        let mut digests = votes.values().map(|(digest, _)| *digest).chain(own);
        let first = digests.next();
        if digests.all(|digest| Some(digest) == first) {
            return;
        }
        let mut signatures = votes.clone();
        if let Some(digest) = own {
            signatures.insert(self.me, (digest, self.sign_checkpoint(Vote { slot, digest })));
        }
        let votes_for = |digest: Digest| signatures.iter().filter(move |(_, (other, _))| *other == digest);
        let agreed = signatures.values().map(|(digest, _)| *digest);
        let Some(digest) = agreed.into_iter().find(|d| self.quorum.strong() <= votes_for(*d).count()) else {
            return;
        };
        let others: Vec<_> =
            votes_for(digest).map(|(node, (_, signature))| (*node, signature.classical)).collect();
        let conflicting =
            signatures.iter().filter(|(node, (other, _))| *other != digest && **node != self.me);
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

    /// Counts a checkpoint vote. A quorum of matching votes makes the checkpoint stable if this replica has
    /// the same digest.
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

    /// Handles a checkpoint on which a quorum agrees.
    fn agreed_checkpoint(&mut self, vote: Vote, out: &mut Outbox) {
        match self.checkpoints.own(vote.slot) {
            // An epoch's last checkpoint becomes stable only when the next epoch is entered, because the
            // epoch certificate must be written first.
            Some(own) if own == vote.digest && self.boundary() == Some(vote.slot) => (),
            Some(own) if own == vote.digest => self.stabilize(vote, out),
            // A quorum agrees on another state, so this replica's disk, memory or code is at fault.
            Some(_) => out.fault(self.me, FaultKind::StateDiverges { slot: vote.slot }),
            // This replica has not reached the checkpoint. The votes are counted again when it does.
            None => (),
        }
    }

    /// Lets a lagging replica stabilise its checkpoints. A checkpoint that a correct peer reports as stable
    /// was certified, even if the votes are no longer available.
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

    /// Raises the low watermark to a certified checkpoint.
    pub(super) fn raise_low(&mut self, vote: Vote) {
        if self.slots.low() < vote.slot {
            self.checkpoints.low = vote;
            self.slots.raise(vote.slot);
        }
    }

    /// Makes a checkpoint stable: "It discards all pre-prepare, prepare and commit messages with sequence
    /// numbers less than or equal to n, and all earlier checkpoints" (4.3).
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

    /// Records that a snapshot has become durable.
    pub(super) fn snapshotted(&mut self, slot: Slot, bytes: u64, out: &mut Outbox) {
        self.checkpoints.spacing.state_bytes = bytes;
        self.checkpoints.snapshot = self.checkpoints.snapshot.max(slot);
        self.lower_log(out);
    }

    /// Compacts the log up to a stable snapshot, if possible.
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

    /// Lets the log discard everything up to and including `slot`. The record of the current epoch is
    /// rewritten first.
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

    /// The slot of the newest snapshot that peers can fetch. After a restart, this may name an older snapshot
    /// that has been deleted.
    pub(super) fn shippable(&self) -> Option<Slot> {
        let slot = self.checkpoints.snapshot.min(self.checkpoints.stable_snapshot());
        (slot != Slot::ZERO).then_some(slot)
    }
}

/// The state before the first slot.
pub(super) const EMPTY: Vote = Vote { slot: Slot::ZERO, digest: NULL };

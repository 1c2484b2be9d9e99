//! The window of PBFT slots (sequence numbers) under agreement. For each slot, a `Place` holds the votes of
//! the current view, the known values, and the entries of P and Q that earlier views left. P and Q are the
//! paper's sets of prepared and pre-prepared (here: *accepted*) values, which a view-change reports.
//!
//! A value's *body* is its commands. Once the value is in the log and no longer needed here, its body is
//! *shed*: dropped from memory. A *canary* is a deliberate bug that tests switch on.

use super::by_slot::BySlot;
use super::collect::CollectedVote;
use quorate_core::base::canary::{self, Canary};
use quorate_core::base::{Arrange, Body, Digest, Instant, NodeId, NodeSet, Slot, View};
use quorate_core::wire::pbft::{Accepted, NULL, Phase, Prepared, Proposal, Vote};
use smallvec::SmallVec;
use std::hash::{Hash, Hasher};

/// The maximum number of values kept for one slot, and of its entries in Q. Dropping the oldest entry of Q
/// can cost liveness if more values than this were accepted at one slot. It never costs safety: more entries
/// only help condition A2 (TOCS 2002, 4.5), and the newest stays.
pub const VALUES_MAX: usize = 8;

/// A backup may hold this many times the bytes that a primary has in flight, because its execution may lag.
pub const OPEN_OF_BACKUP: usize = 2;

/// A list that has one element unless a replica is faulty or a view has ended. The first element needs no
/// allocation.
type Few<T> = SmallVec<[T; 1]>;

/// The votes for one slot in one phase. Only each node's first vote counts.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Tally {
    voters: NodeSet,
    /// Each digest that has votes, with its voters.
    votes: Few<(Digest, NodeSet)>,
    /// Votes that were counted twice. Only a canary (a deliberate bug, for tests) does that.
    repeated: usize,
}

/// What a vote did to a tally.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Counted {
    /// The vote is new and was counted.
    New,
    /// The same vote had already been counted.
    Again,
    /// The node has already voted for another digest.
    Contradicts,
}

impl Tally {
    pub(crate) fn add(&mut self, node: NodeId, digest: Digest) -> Counted {
        if !self.voters.insert(node) {
            let same = self.votes.iter().any(|(d, nodes)| *d == digest && nodes.contains(node));
            if same && canary::on(Canary::CountRepeatedVotes) {
                self.repeated += 1;
            }
            return if same { Counted::Again } else { Counted::Contradicts };
        }
        match self.votes.iter_mut().find(|(d, _)| *d == digest) {
            Some((_, nodes)) => {
                nodes.insert(node);
            }
            None => self.votes.push((digest, [node].into_iter().collect())),
        }
        Counted::New
    }
    /// How many nodes have voted for `digest`.
    pub fn count(&self, digest: Digest) -> usize {
        if canary::on(Canary::MixedCertificate) {
            return self.voters.len();
        }
        let found = self.votes.iter().find(|(d, _)| *d == digest);
        found.map_or(0, |(_, nodes)| nodes.len()) + self.repeated
    }
    /// The digest for which at least `enough` nodes have voted.
    pub fn agreed(&self, enough: usize) -> Option<Digest> {
        self.votes.iter().map(|(d, _)| *d).find(|d| enough <= self.count(*d))
    }
    /// The nodes that voted for another digest, each with that digest.
    pub(crate) fn others(&self, digest: Digest) -> impl Iterator<Item = (NodeId, Digest)> {
        let others = self.votes.iter().filter(move |(other, _)| *other != digest);
        others.flat_map(|(other, nodes)| nodes.iter().map(|node| (node, *other)))
    }
    /// Hashes the votes independently of their order (see `Pbft::hash_state`).
    pub(crate) fn hash_state(&self, to: &mut impl Hasher) {
        let mut votes: Vec<(Digest, u64)> =
            self.votes.iter().map(|(digest, nodes)| (*digest, nodes.0)).collect();
        votes.arrange();
        votes.hash(to);
    }
    /// Whether `node` has voted.
    pub fn has(&self, node: NodeId) -> bool {
        self.voters.contains(node)
    }
}

/// The agreement state of one slot.
#[derive(Clone, Debug, Default)]
pub struct Place {
    /// The digest that the current view's primary has assigned.
    pub assigned: Option<Digest>,
    /// This replica has accepted the assignment and logged it, with the value and the view.
    pub accepted: bool,
    /// This replica has logged that a quorum accepted the assignment.
    pub prepared: bool,
    /// The slot was decided on the fast path: all replicas accepted it, so it needed no commits.
    pub by_all: bool,
    /// The primary, which collects and forwards the votes in a large group, has forwarded every backup's
    /// prepare, and so asks for no commits.
    pub is_unanimous: bool,
    /// When this replica received the assignment. The primary is suspected if the slot stays undecided too
    /// long.
    pub since: Instant,
    /// The fairness check (`fairness`) counts this slot as given to the batch's submitter: the assignment
    /// arrived before the decision, while the primary had space for other submitters too.
    pub is_turn: bool,
    /// The prepares of the current view. The pre-prepare counts as the primary's prepare, unless it is
    /// `early`, that is, sent before the primary had logged it.
    pub prepares: Tally,
    /// The commits of the current view.
    pub commits: Tally,
    /// The peers' claims that the slot is decided, in any view.
    pub decided: Tally,
    /// The decided digest. It never changes once it is set.
    pub committed: Option<Digest>,
    /// This replica counted the deciding votes itself. So the slot was decided in this view or an earlier
    /// one, not in a later view that peers have reported.
    pub counted: bool,
    /// The decision has been logged.
    pub noted: bool,
    /// The known values, each with its submitter's signature if that is known.
    pub values: Few<(Digest, Proposal)>,
    /// The digests of the values that are in the local log.
    pub stored: Few<Digest>,
    /// The last prepared digest and its view: this slot's element of P.
    pub p: Option<(Digest, View)>,
    /// The accepted digests, each with the last view that accepted it: this slot's elements of Q.
    pub q: Few<(Digest, View)>,
    /// While primary: the votes that this replica must forward, with their MACs.
    pub mac_votes: Vec<CollectedVote>,
    /// The encoded message in which the primary signed its assignment of this slot, kept as possible proof of
    /// equivocation (`evidence`). Empty until that signature arrives.
    pub said: Body,
    /// In this view, the slot was assigned a batch that only its client's MACs authenticate (`client_macs`).
    pub mac_only: bool,
    /// This replica cannot authenticate that MAC-only batch yet, and so has not accepted it.
    pub doubted: bool,
    /// The bodies of the logged values have left memory, and only their digests, origins and timestamps
    /// remain. The slot is executed, covered by a snapshot, or will be read back from the log.
    is_past: bool,
    /// The size of the decided value's body, if that has left memory.
    pub shed_bytes: usize,
}

impl Place {
    /// The value with this digest, if it is known. The null value is never stored.
    pub(crate) fn value(&self, digest: Digest) -> Option<&Proposal> {
        self.values.iter().find(|(d, _)| *d == digest).map(|(_, proposal)| proposal)
    }
    /// Like `value`, but only if the body is still in memory.
    pub(crate) fn whole_value(&self, digest: Digest) -> Option<&Proposal> {
        self.value(digest).filter(|_| !self.is_shed(digest))
    }
    /// Whether this value's body is only in the log.
    pub(crate) fn is_shed(&self, digest: Digest) -> bool {
        self.is_past && self.stored.contains(&digest)
    }
    /// Whether the value is known, so that it can be accepted or executed.
    pub(crate) fn knows(&self, digest: Digest) -> bool {
        digest == NULL || self.value(digest).is_some()
    }
    /// Stores a value. If the slot is full, a `wanted` value replaces one that is not needed.
    fn keep(&mut self, digest: Digest, proposal: Proposal, wanted: bool) {
        if let Some((_, known)) = self.values.iter_mut().find(|(d, _)| *d == digest) {
            if known.signature == Default::default() {
                known.signature = proposal.signature;
            }
            return;
        }
        if VALUES_MAX <= self.values.len() {
            match self.values.iter().position(|(d, _)| !self.needs(*d)) {
                Some(at) if wanted => {
                    self.values.remove(at);
                }
                _ => return,
            }
        }
        self.values.push((digest, proposal));
    }
    /// Stores a vote for forwarding. Only each voter's first vote in each phase is kept, because only that
    /// one counts.
    pub(crate) fn keep_mac_vote(&mut self, mac_votes: CollectedVote) {
        let is_same = |kept: &CollectedVote| (kept.phase, kept.from) == (mac_votes.phase, mac_votes.from);
        if !self.mac_votes.iter().any(is_same) {
            self.mac_votes.push(mac_votes);
        }
    }
    /// The total size of the bodies in memory.
    fn bytes(&self) -> usize {
        self.values.iter().map(|(_, proposal)| proposal.entry.body.len()).sum()
    }
    /// Frees the bodies that are in the log. If the slot is decided, also drops the values that peers sent
    /// but that were neither accepted nor decided.
    fn pass(&mut self) {
        self.is_past = true;
        while self.committed.is_some()
            && let Some(at) = self.values.iter().position(|(digest, _)| self.is_shown(*digest))
        {
            self.values.remove(at);
        }
        let stored = &self.stored;
        for (digest, proposal) in self.values.iter_mut().filter(|(digest, _)| stored.contains(digest)) {
            let body = std::mem::replace(&mut proposal.entry.body, Body::EMPTY);
            if self.committed == Some(*digest) {
                self.shed_bytes = self.shed_bytes.max(body.len());
            }
        }
    }
    /// Whether the value is the one that is assigned, decided, last accepted or last prepared at this slot.
    fn needs(&self, digest: Digest) -> bool {
        let accepted = self.q.last().map(|(q, _)| *q);
        [self.assigned, self.committed, accepted, self.p.map(|(p, _)| p)].contains(&Some(digest))
    }
    /// Whether a value was only sent by a peer: this replica has not accepted it, and does not know it to be
    /// decided.
    fn is_shown(&self, digest: Digest) -> bool {
        !self.needs(digest) && self.q.iter().all(|(q, _)| *q != digest)
    }
    fn shown_bytes(&self) -> usize {
        let shown = self.values.iter().filter(|(digest, _)| self.is_shown(*digest));
        shown.map(|(_, proposal)| proposal.entry.body.len()).sum()
    }
    /// Records in Q that the value was accepted in `view`.
    pub(crate) fn accept(&mut self, digest: Digest, view: View) {
        self.q.retain(|(d, _)| *d != digest);
        self.q.push((digest, view));
        if VALUES_MAX < self.q.len() {
            let oldest = (0..self.q.len()).min_by_key(|at| self.q[*at].1).expect("it is not empty");
            self.q.remove(oldest);
        }
    }
    /// Whether a quorum's votes of this phase are known.
    pub(crate) fn has_counted(&self, phase: Phase) -> bool {
        match phase {
            Phase::Prepare => self.prepared || self.by_all,
            Phase::Commit => self.committed.is_some(),
        }
    }
    /// The client whose MAC-only batch keeps this slot from being prepared, if any.
    pub(crate) fn held_up_by(&self) -> Option<NodeId> {
        let waits = self.mac_only && !self.prepared && self.committed.is_none();
        let digest = self.assigned.filter(|_| waits)?;
        self.value(digest).map(|proposal| proposal.entry.origin.node)
    }
    /// Discards the assignment and votes of the view that is being left.
    fn leave_view(&mut self) {
        (self.assigned, self.accepted, self.prepared) = (None, false, false);
        (self.by_all, self.mac_only, self.doubted) = (false, false, false);
        (self.said, self.is_unanimous) = (Body::EMPTY, false);
        self.mac_votes.clear();
        if !canary::on(Canary::VotesOutliveTheirView) {
            (self.prepares, self.commits) = (Tally::default(), Tally::default());
        }
    }
}

/// The agreement state of all slots above the low watermark.
#[derive(Clone, Debug)]
pub(crate) struct Slots {
    /// The low watermark (h): the newest checkpoint that a quorum is known to have reached, from their votes
    /// or from a correct replica's view-change in the new-view. The votes at and below it are forgotten, and
    /// no others. It only increases.
    low: Slot,
    /// The current view agrees on the slots above this one. It is the low watermark, or a later checkpoint
    /// from which the view started.
    base: Slot,
    /// The number of slots between the watermarks.
    window: u64,
    /// The last slot of this epoch, once that is known. No later slot is open.
    pub fence: Option<Slot>,
    /// The state of each slot.
    ///
    /// Invariant: all slots are above the executed slot or `low`, whichever is lower. At most three windows
    /// of them are above `base`: two for the decisions that peers report, and one for a view that is about to
    /// start higher.
    places: BySlot<Place>,
    /// The total size of the bodies in `places`.
    bytes: usize,
}

impl Slots {
    pub fn new(low: Slot, window: u64) -> Slots {
        Slots { low, base: low, window, fence: None, places: BySlot::default(), bytes: 0 }
    }
    /// The low watermark (h).
    pub fn low(&self) -> Slot {
        self.low
    }
    /// The high watermark (H).
    pub fn high(&self) -> Slot {
        Slot(self.low.0 + self.window)
    }
    /// The checkpoint from which the view started, or the low watermark if that is higher.
    pub fn base(&self) -> Slot {
        self.base
    }
    /// "n is between a low water mark h and a high water mark H" (TOCS 2002, 4.2).
    pub fn is_open(&self, slot: Slot) -> bool {
        canary::on(Canary::NoWaterMarks) || (self.low < slot && slot <= self.high() && self.is_before(slot))
    }
    /// Whether the current view agrees on this slot.
    pub fn contains(&self, slot: Slot) -> bool {
        canary::on(Canary::NoWaterMarks) || (self.base < slot && self.is_open(slot))
    }
    /// Discards the peers' claims of decisions when the epoch changes. The new epoch may need fewer claims
    /// than the last one's `f + 1`, and those of removed Byzantine members must not count.
    pub fn clear_votes(&mut self) {
        self.places.iter_mut().for_each(|(_, place)| place.decided = Tally::default());
    }
    /// Whether the slot belongs to this epoch or an earlier one, as far as is known.
    pub fn is_before(&self, slot: Slot) -> bool {
        self.fence.is_none_or(|fence| slot <= fence)
    }
    /// The slot's state, if anything is known about it.
    pub fn get(&self, slot: Slot) -> Option<&Place> {
        self.places.get(slot)
    }
    pub fn get_mut(&mut self, slot: Slot) -> Option<&mut Place> {
        self.places.get_mut(slot)
    }
    /// The slot's state, created if necessary. The caller must have checked that the slot is in range.
    pub fn at(&mut self, slot: Slot) -> &mut Place {
        self.places.at(slot)
    }
    /// Keeps a value at its slot, as `Place::keep` does.
    pub fn keep(&mut self, vote: Vote, proposal: Proposal, wanted: bool) {
        let place = self.places.at(vote.slot);
        let before = place.bytes();
        place.keep(vote.digest, proposal, wanted);
        self.bytes = self.bytes + place.bytes() - before;
    }
    /// Frees the logged bodies of a slot that is executed, covered by a snapshot, or can be read back from
    /// the log. `ExecutedSlots` caches its value for a while, and after that only the log has it.
    pub fn pass(&mut self, slot: Slot) {
        if let Some(place) = self.places.get_mut(slot) {
            let before = place.bytes();
            place.pass();
            self.bytes = self.bytes + place.bytes() - before;
        }
    }
    /// Like `pass`, for all slots up to `upto`.
    pub fn pass_all(&mut self, upto: Slot) {
        self.places.iter_mut().take_while(|(slot, _)| *slot <= upto).for_each(|(_, place)| place.pass());
        self.bytes = self.sum(Place::bytes);
    }
    /// Frees unused capacity, and the receive buffers that the primary's signed assignments keep alive.
    pub(super) fn shrink(&mut self) {
        self.places.shrink();
        let mut copy = Body::EMPTY;
        for (_, place) in self.places.iter_mut() {
            place.mac_votes.shrink_to_fit();
            // Consecutive slots share one signature.
            if copy.digest() != place.said.digest() {
                copy = place.said.detached();
            }
            place.said = copy.clone();
        }
    }
    /// The total size of the bodies in memory.
    pub fn bytes(&self) -> usize {
        self.bytes
    }
    /// Iterates over all slots in ascending order.
    pub fn iter(&self) -> impl DoubleEndedIterator<Item = (Slot, &Place)> {
        self.places.from(Slot::ZERO)
    }
    /// Iterates over the slots above `slot`, in ascending order.
    pub fn above(&self, slot: Slot) -> impl Iterator<Item = (Slot, &Place)> {
        self.places.from(slot.next())
    }
    /// Returns the number of slots held.
    pub fn count(&self) -> usize {
        self.places.len()
    }
    /// The size of the values above `executed` that peers have sent, but that are neither accepted nor known
    /// to be decided.
    pub fn shown_bytes(&self, executed: Slot) -> usize {
        self.above(executed).map(|(_, place)| place.shown_bytes()).sum()
    }
    fn sum(&self, of: fn(&Place) -> usize) -> usize {
        self.iter().map(|(_, place)| of(place)).sum()
    }
    /// Raises the low watermark.
    pub fn raise(&mut self, low: Slot) {
        self.low = self.low.max(low);
        self.base = self.base.max(self.low);
    }
    /// Starts a view above `checkpoint`.
    pub fn begin(&mut self, checkpoint: Slot) {
        self.base = self.low.max(checkpoint);
    }
    /// Drops the slots that are both executed and stable.
    pub fn collect(&mut self, executed: Slot) {
        self.forget(self.low.min(executed));
    }
    /// Drops the slots that the view no longer agrees on and that are more than a window ahead of execution.
    /// A replica that far behind gets a snapshot, or asks for them again.
    pub fn drop_far(&mut self, executed: Slot) {
        let (near, low, high, base) = (Slot(executed.0 + self.window), self.low, self.high(), self.base);
        if near < base {
            // Keep the slots within the watermarks, because a view-change must still report them.
            let stays = |slot: Slot| slot <= near || (low < slot && slot <= high) || base < slot;
            self.places.retain(stays);
            self.bytes = self.sum(Place::bytes);
        }
    }
    /// Drops the slots up to and including `slot`. It runs after every batch and usually drops nothing, so
    /// that case must be cheap.
    pub fn forget(&mut self, slot: Slot) {
        while let Some(place) = self.places.pop_upto(slot) {
            self.bytes -= place.bytes();
        }
    }
    /// Discards the assignments and votes of the view that is being left.
    pub fn leave_view(&mut self) {
        self.places.iter_mut().for_each(|(_, place)| place.leave_view());
    }
    /// P: the values prepared above `stable` (TOCS 2002, 4.5).
    pub fn prepared(&self, stable: Slot) -> Vec<Prepared> {
        let one = |(slot, place): (Slot, &Place)| {
            place.p.map(|(digest, view)| Prepared { vote: Vote { slot, digest }, view })
        };
        self.above(stable).filter(|(slot, _)| self.is_open(*slot)).filter_map(one).collect()
    }
    /// Q: the values accepted above `stable`.
    pub fn accepted(&self, stable: Slot) -> Vec<Accepted> {
        let mut all = Vec::new();
        for (slot, place) in self.above(stable).filter(|(slot, _)| self.is_open(*slot)) {
            let one = |(digest, view): &(Digest, View)| Accepted {
                vote: Vote { slot, digest: *digest },
                view: *view,
            };
            all.extend(place.q.iter().map(one));
        }
        all.arrange();
        all
    }
    /// Panics when an invariant does not hold.
    pub fn check(&self, executed: Slot) {
        let first = self.iter().next().map(|(slot, _)| slot);
        assert!(first.is_none_or(|first| self.low.min(executed) < first));
        assert!(self.low <= self.base);
        assert_eq!(self.bytes, self.sum(Place::bytes));
        let within = self.above(self.base).count() as u64;
        assert!(canary::on(Canary::NoWaterMarks) || within <= 3 * self.window);
        for (_, place) in self.iter() {
            assert!(!place.prepared || place.accepted);
            assert!(!place.accepted || place.assigned.is_some_and(|d| place.knows(d)));
            assert!(!place.doubted || (place.mac_only && !place.accepted));
            assert!(place.values.len() <= VALUES_MAX && place.q.len() <= VALUES_MAX);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn digest(n: u8) -> Digest {
        Digest([n; 32])
    }

    #[test]
    fn only_the_first_vote_of_each_node_counts() {
        let mut tally = Tally::default();
        assert_eq!(tally.add(NodeId(1), digest(1)), Counted::New);
        assert_eq!(tally.add(NodeId(1), digest(1)), Counted::Again);
        assert_eq!(tally.add(NodeId(1), digest(2)), Counted::Contradicts);
        assert_eq!(tally.add(NodeId(2), digest(2)), Counted::New);
        assert_eq!((tally.count(digest(1)), tally.count(digest(2))), (1, 1));
        assert_eq!(tally.agreed(2), None);
        assert_eq!(tally.add(NodeId(3), digest(2)), Counted::New);
        assert_eq!(tally.agreed(2), Some(digest(2)));
    }

    #[test]
    fn the_window_lies_between_the_watermarks_and_q_keeps_the_newest_entries() {
        let mut slots = Slots::new(Slot(4), 8);
        assert!(!slots.contains(Slot(4)) && slots.contains(Slot(5)));
        assert!(slots.contains(Slot(12)) && !slots.contains(Slot(13)));
        for view in 0..20 {
            slots.at(Slot(6)).accept(digest(view as u8), View(view));
        }
        let oldest = slots.accepted(Slot(4)).iter().map(|a| a.view).min();
        assert_eq!((slots.get(Slot(6)).map(|p| p.q.len()), oldest), (Some(VALUES_MAX), Some(View(12))));
        slots.raise(Slot(8));
        slots.collect(Slot(5));
        assert_eq!(slots.count(), 1, "not executed yet");
        slots.collect(Slot(6));
        assert_eq!(slots.count(), 0);
    }

    #[test]
    fn unaccepted_values_are_dropped_when_their_slot_is_executed() {
        let mut slots = Slots::new(Slot::ZERO, 8);
        for (slot, value) in [(1, 1), (1, 2), (2, 3)] {
            let mut proposal = Proposal::default();
            proposal.entry.body = Body::new(vec![0; 10].into());
            slots.keep(Vote { slot: Slot(slot), digest: digest(value) }, proposal, false);
        }
        assert_eq!(slots.shown_bytes(Slot::ZERO), 30);
        slots.at(Slot(1)).committed = Some(digest(2));
        slots.pass(Slot(1));
        assert_eq!((slots.shown_bytes(Slot(1)), slots.bytes()), (10, 20));
        assert!(slots.at(Slot(1)).knows(digest(2)));
    }

    #[test]
    fn starting_a_view_at_a_later_checkpoint_keeps_the_slots_below_it() {
        let mut slots = Slots::new(Slot(4), 8);
        (5..=12).for_each(|slot| slots.at(Slot(slot)).accept(digest(1), View(0)));
        slots.begin(Slot(8));
        assert!(!slots.contains(Slot(8)) && slots.contains(Slot(9)) && slots.is_open(Slot(8)));
        assert!(!slots.contains(Slot(13)), "the high water mark stays where the low one is");
        slots.collect(Slot(10));
        slots.drop_far(Slot(10));
        assert_eq!(slots.accepted(slots.low()).len(), 8);
        slots.begin(Slot(20));
        slots.drop_far(Slot(3));
        slots.at(Slot(24)).accept(digest(1), View(1));
        assert_eq!((slots.count(), slots.accepted(slots.low()).len()), (9, 8));
        slots.begin(Slot(0));
        assert_eq!(slots.base(), Slot(4), "another view may begin lower, but not below the mark");
        slots.raise(Slot(20));
        slots.drop_far(Slot(3));
        assert_eq!((slots.base(), slots.count()), (Slot(20), 8), "what is near, and what is open");
    }
}

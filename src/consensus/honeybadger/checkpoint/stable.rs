//! Signed checkpoints. A checkpoint is *stable* once `f + 1` members have signed it.
//!
//! That is fewer than in PBFT, where a view change must find the checkpoint again. Here it only has to prove a state. A replica compacts
//! its log only up to a stable snapshot of its own, so a replica that drops entries can serve that snapshot with its proof instead.

use super::Checkpointer;
use super::message::{Checkpoint, Message, Stable};
use crate::bft::Vote;
use crate::bft::spacing::Spacing;
use crate::{FaultKind, Outbox};
use quorate_core::base::{Digest, NodeId, Slot, SortedMap, Term};
use quorate_core::crypto::HybridSignature;
use quorate_core::wire::honeybadger::membership_epoch;

/// The most signatures that are kept of each member. The newest ones stay.
const SIGNATURES_MAX: usize = 32;
/// The most requested snapshots that are tracked. The store skips a request while it writes an earlier
/// snapshot.
const SNAPSHOTS_MAX: usize = 16;

/// This replica's checkpoints and snapshots, and the signatures of all members.
#[derive(Clone, Default)]
pub(super) struct Checkpoints {
    /// The slots whose digests were requested from the store, with their terms.
    requested: SortedMap<Slot, Term>,
    /// A snapshot from before the restart that is not known to be stable. Its digest has yet to be requested.
    restored: Option<Slot>,
    /// Verified signatures of the current membership above `compacted`, including this replica's.
    signed: SortedMap<NodeId, SortedMap<Slot, (Checkpoint, HybridSignature)>>,
    /// The requested snapshots above `compacted`.
    snapshots: SortedMap<Slot, Snapshot>,
    /// The newest slot at which this replica's state is known to be correct.
    stable: Slot,
    /// The newest durable snapshot.
    pub snapshot: Slot,
    /// Decides which periodic snapshots are skipped.
    pub spacing: Spacing,
    /// The slot of the last `Event::Compact`. Invariant: `compacted <= announced`.
    announced: Slot,
    /// The slot of the stable snapshot that this replica offers to peers. The log may be compacted up to it.
    pub compacted: Slot,
    /// The proof of the snapshot at `compacted`, unless an epoch certificate proves it.
    pub proof: Option<Stable>,
}

#[derive(Clone)]
struct Snapshot {
    term: Term,
    is_stable: bool,
    is_durable: bool,
    proof: Option<Stable>,
}

impl Checkpoints {
    /// Creates the state after a restart from the snapshot at `slot`.
    pub fn new((slot, term): (Slot, Term), compacted: Slot, proof: Option<Stable>) -> Checkpoints {
        let mut new = Checkpoints {
            stable: compacted,
            snapshot: slot,
            announced: compacted,
            compacted,
            proof,
            ..Checkpoints::default()
        };
        if compacted < slot {
            new.restored = Some(slot);
            new.track(slot, term);
            new.snapshotted(slot);
        }
        new
    }

    /// Asks the store for the digest at the slot that was committed last, and with `keep` for a snapshot.
    pub fn request(&mut self, slot: Slot, term: Term, keep: bool, out: &mut Outbox) {
        self.requested.insert(slot, term);
        if keep {
            self.track(slot, term);
        }
        out.digest(slot, keep);
    }

    fn track(&mut self, slot: Slot, term: Term) {
        self.snapshots.insert(slot, Snapshot { term, is_stable: false, is_durable: false, proof: None });
        if SNAPSHOTS_MAX < self.snapshots.len() {
            self.snapshots.pop_first();
        }
    }

    /// Whether another snapshot may be taken. The node keeps two snapshots, and one of them must be stable,
    /// or peers could fetch none.
    pub fn may_snapshot(&self) -> bool {
        self.snapshots.last_key_value().is_none_or(|(slot, _)| *slot <= self.stable)
    }

    pub fn snapshotted(&mut self, slot: Slot) {
        self.snapshot = self.snapshot.max(slot);
        if let Some(snapshot) = self.snapshots.get_mut(&slot) {
            snapshot.is_durable = true;
        }
    }

    /// Records that this replica's state at `slot` is correct. `proof` is `None` if an epoch certificate
    /// proves it.
    pub fn stabilize(&mut self, slot: Slot, proof: Option<Stable>) {
        self.stable = self.stable.max(slot);
        if let Some(snapshot) = self.snapshots.get_mut(&slot) {
            (snapshot.is_stable, snapshot.proof) = (true, proof);
        }
    }

    /// Records that a transferred snapshot is durable. The store computes no digests of earlier slots.
    pub fn installed(&mut self, slot: Slot, term: Term) {
        (self.requested, self.restored) = (SortedMap::new(), None);
        self.track(slot, term);
        self.snapshotted(slot);
        self.stable = self.stable.max(slot);
    }

    /// Returns the slot and term up to which the log can now be compacted. It returns each such slot only
    /// once.
    ///
    /// That need not be the newest snapshot. The snapshot at the end of a membership becomes stable only when
    /// lagging members have caught up. By then the node has deleted the snapshot at the old compaction point,
    /// so those members need the one in between.
    pub fn next_compaction(&mut self) -> Option<(Slot, Term)> {
        let mut newer = self.snapshots.range(self.announced.next()..);
        let (slot, snapshot) = newer.rfind(|(_, snapshot)| snapshot.is_stable && snapshot.is_durable)?;
        self.announced = *slot;
        Some((*slot, snapshot.term))
    }

    /// Moves the compaction point to the last result of `next_compaction`.
    pub fn advance_compaction(&mut self) -> Option<(Slot, Term)> {
        let Snapshot { term, proof, .. } = self.snapshots.remove(&self.announced)?;
        (self.compacted, self.proof) = (self.announced, proof);
        self.snapshots = self.snapshots.split_off(&self.compacted);
        self.signed.values_mut().for_each(|signed| *signed = signed.split_off(&self.compacted.next()));
        Some((self.compacted, term))
    }

    /// Discards all signatures when a new membership begins.
    pub fn forget_signatures(&mut self) {
        self.signed.clear();
    }

    /// The signatures of `me` that a peer may need: on its newest checkpoint, and on its newest snapshot.
    pub fn to_repeat(&self, me: NodeId) -> impl Iterator<Item = (Checkpoint, HybridSignature)> {
        let own = self.signed.get(&me);
        let newest = own.and_then(SortedMap::last_key_value).map(|(_, signed)| signed);
        let of_snapshot = self.snapshots.keys().next_back().and_then(|slot| own?.get(slot));
        of_snapshot.filter(|signed| Some(*signed) != newest).into_iter().chain(newest).cloned()
    }

    fn signature(&self, member: NodeId, slot: Slot) -> Option<&(Checkpoint, HybridSignature)> {
        self.signed.get(&member)?.get(&slot)
    }

    fn remember(&mut self, member: NodeId, checkpoint: Checkpoint, signature: HybridSignature) {
        let signed = self.signed.entry(member).or_default();
        signed.insert(checkpoint.state.slot, (checkpoint, signature));
        if SIGNATURES_MAX < signed.len() {
            signed.pop_first();
        }
    }

    /// A checkpoint at `slot` that `needed` members have signed.
    fn agreed(&self, slot: Slot, needed: usize) -> Option<Stable> {
        let all = || self.signed.iter().filter_map(|(member, signed)| Some((*member, signed.get(&slot)?)));
        all().find_map(|(_, (checkpoint, _))| {
            let agreeing = all().filter(|(_, (other, _))| other == checkpoint).take(needed);
            let signatures: Vec<_> =
                agreeing.map(|(member, (_, signature))| (member, signature.clone())).collect();
            (signatures.len() == needed).then_some(Stable { checkpoint: *checkpoint, signatures })
        })
    }
}

impl Checkpointer {
    /// Requests the digest of the snapshot that the replica has restarted from, before the store applies
    /// anything. That is needed because signatures are not logged.
    pub(super) fn digest_restored(&mut self, out: &mut Outbox) {
        if let Some(slot) = self.checkpoints.restored.take() {
            self.checkpoints.request(slot, Term(self.position.next_epoch - 1), false, out);
        }
    }

    /// Handles a digest from the store. At the end of a membership it becomes this replica's final state.
    /// Otherwise the replica signs it as a checkpoint and sends that to all members.
    pub(super) fn digested(&mut self, slot: Slot, digest: Digest, out: &mut Outbox) {
        let Some(term) = self.checkpoints.requested.remove(&slot) else { return };
        let checkpoint = Checkpoint { term, state: Vote { slot, digest } };
        if term == super::members::boundary_term(membership_epoch(term.0)) {
            self.boundary_digested(checkpoint.state, out);
        } else if self.is_member() && self.is_current(&checkpoint) {
            let signature = self.keys().sign_hybrid(&checkpoint.signed(self.group));
            self.checkpoints.remember(self.me, checkpoint, signature.clone());
            self.send_all(Message::Checkpoint(checkpoint, signature), out);
            self.count(slot, out);
        }
    }

    /// Whether a checkpoint belongs to the current membership and lies above the compaction point.
    fn is_current(&self, checkpoint: &Checkpoint) -> bool {
        membership_epoch(checkpoint.term.0) == self.membership().epoch
            && self.compacted() < checkpoint.state.slot
    }

    pub(super) fn on_checkpoint(
        &mut self,
        from: NodeId,
        checkpoint: Checkpoint,
        signature: HybridSignature,
        out: &mut Outbox,
    ) {
        let slot = checkpoint.state.slot;
        let earlier = self.checkpoints.signature(from, slot).map(|(earlier, _)| *earlier);
        if !self.is_current(&checkpoint) || earlier == Some(checkpoint) {
            return;
        }
        if !self.keys().verify_hybrid(from, &checkpoint.signed(self.group), &signature) {
            out.fault(from, FaultKind::BadSignature);
        } else if earlier.is_some() {
            out.fault(from, FaultKind::Contradicts { slot });
        } else {
            self.checkpoints.remember(from, checkpoint, signature);
            self.count(slot, out);
        }
    }

    /// Handles a peer's offer of a stable snapshot, and verifies its `f + 1` signatures.
    pub(super) fn on_stable(&mut self, from: NodeId, stable: Stable, out: &mut Outbox) {
        let (checkpoint, signed) = (stable.checkpoint, stable.checkpoint.signed(self.group));
        if !self.is_current(&checkpoint) || self.transfer.has_offered(from, checkpoint.state.slot) {
            return;
        }
        let is_valid = |(member, signature): &(NodeId, HybridSignature)| {
            self.members.nodes.contains(*member) && self.keys().verify_hybrid(*member, &signed, signature)
        };
        if stable.signatures.len() != self.quorum().weak() || !stable.signatures.iter().all(is_valid) {
            return out.fault(from, FaultKind::BadSignature);
        }
        self.transfer.offer(from, stable);
        self.count(checkpoint.state.slot, out);
    }

    /// Compares this replica's checkpoint at `slot` with the stable one, once both are known.
    fn count(&mut self, slot: Slot, out: &mut Outbox) {
        let Some(&(own, _)) = self.checkpoints.signature(self.me, slot) else { return };
        let offered = || self.transfer.proof_of(slot).cloned();
        match self.checkpoints.agreed(slot, self.quorum().weak()).or_else(offered) {
            Some(stable) if stable.checkpoint == own => self.checkpoints.stabilize(slot, Some(stable)),
            Some(_) => out.fault(self.me, FaultKind::StateDiverges { slot }),
            None => (),
        }
    }
}

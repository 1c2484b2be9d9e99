//! Accessors through which the node, operators and metrics see a PBFT replica's state.

use super::requests::KEPT_NOW;
use super::{NodeId, Options, Pbft, Proposal, Quorum, Slot, View};
use crate::{Cause, ConsensusStatus, LogSpace, ReplicationStatus};
use quorate_core::base::Body;
use quorate_core::crypto::sign::OPERATOR;
use quorate_core::wire::Batch;
use quorate_core::wire::pbft::{NewView, Vote, signed_batch};

impl Pbft {
    /// Whether this replica assigns slots, and takes new batches.
    pub fn is_leader(&self) -> bool {
        self.is_primary() && self.draining.is_none()
    }
    /// The replica to which batches should go. During a view change, it is the primary of the view that the
    /// others are in, because this replica may be the only one that timed out. If that primary is this
    /// replica itself, the primary of a later view is chosen, which has to learn of the batches in order to
    /// time out too.
    pub fn leader(&self) -> Option<NodeId> {
        if !self.is_member() {
            return None;
        }
        if self.active {
            return Some(self.primary()).filter(|primary| *primary != self.me || self.draining.is_none());
        }
        let view = self.peers.attested_view(self.quorum.weak())?;
        [view, self.view, self.view.next()]
            .map(|view| self.primary_of(view))
            .into_iter()
            .find(|id| *id != self.me)
    }
    /// The current view, or the target of the running view change.
    pub fn view(&self) -> View {
        self.view
    }
    /// The current view's new-view message. The first view of an epoch has none.
    pub fn new_view(&self) -> Option<&NewView> {
        self.new_view.as_deref()
    }
    /// Whether the current view has begun.
    pub fn is_active(&self) -> bool {
        self.active
    }
    pub fn executed(&self) -> Slot {
        self.executed
    }
    /// The newest stable checkpoint.
    pub fn stable(&self) -> Vote {
        self.checkpoints.stable
    }
    /// The slot above which this replica still votes. It need not have the state at that slot.
    pub fn low_watermark(&self) -> Slot {
        self.slots.low()
    }
    /// While primary: the slot that the last waiting batch will get. Otherwise the newest executed slot.
    pub(crate) fn last(&self) -> Slot {
        if self.is_primary() { Slot(self.newest().0 + self.schedule.len() as u64) } else { self.executed }
    }
    pub fn options(&self) -> &Options {
        &self.options
    }
    pub fn quorum(&self) -> Quorum {
        self.quorum
    }
    /// Returns the number of slots in memory and of pending batches. Both must stay bounded whatever peers
    /// do.
    pub fn held(&self) -> (usize, usize) {
        (self.slots.count() + self.ahead.len(), self.requests.len())
    }
    /// Returns three sizes in bytes: the executed values in memory, the values assigned or scheduled after
    /// the new-view, and the largest of the latter. Reconfiguration requests are not counted, because they
    /// are exempt from the limits.
    pub fn held_bytes(&self) -> (usize, usize, usize) {
        let open = self.slots.above(self.carried_over).flat_map(|(_, place)| &place.values);
        let open = open.map(|(_, Proposal { entry, .. })| (entry.origin, &entry.body));
        let values = open.chain(self.schedule.iter().map(|batch| (batch.origin, &batch.body)));
        let bytes = values.filter(|(origin, _)| origin.node != OPERATOR).map(|(_, body)| body.len());
        let (all, longest) = bytes.fold((0, 0), |(all, longest), one| (all + one, longest.max(one)));
        (self.past.bytes(), all, longest)
    }
    /// The proofs of faults, each with the faulty replica, the kind of proof, and its encoding.
    pub fn proofs(&self) -> impl Iterator<Item = (NodeId, &'static str, &Body)> {
        self.evidence.all()
    }
    /// Whether this replica is downloading a snapshot.
    pub(crate) fn is_transferring(&self) -> bool {
        self.transfer.is_coming()
    }
    /// Whether the handover after `Input::Drain` is over: another replica is primary, or none is left to take
    /// over.
    pub fn is_drained(&self) -> bool {
        let is_led = (self.active && !self.is_primary()) || !self.is_member();
        self.draining.is_some() && (is_led || self.changing.is_deserted || self.members.len() == 1)
    }
    /// Tells the replica how much space its log has.
    pub fn set_log_space(&mut self, log_space: LogSpace) {
        self.log_space = log_space;
        if log_space == LogSpace::Enough {
            self.resigned_at = None;
            self.requests.refused_at = KEPT_NOW;
        }
    }
    /// Signs a batch of this node's clients, so that every replica can check it.
    pub fn sign_batch(&self, batch: &mut Batch) {
        batch.signature = self.keys.sign(&signed_batch(self.group, batch));
    }
    /// The status figures that all protocols report.
    pub fn standing(&self) -> ConsensusStatus {
        ConsensusStatus {
            leader: self.leader(),
            term: self.view.0,
            commit: self.executed,
            last: self.last(),
            fast: self.fast.count,
            elections: self.changing.count,
            cause: Cause::ViewChange,
        }
    }
    /// The progress that each peer has reported.
    pub fn followers(&self) -> Vec<ReplicationStatus> {
        let one = |(id, status): (NodeId, super::peers::PeerStatus)| {
            let mode = if self.evidence.is_proven_faulty(id) {
                "convicted"
            } else if self.quiescence.is_in_sync(id) {
                "quiescent"
            } else if status.active && status.view == self.view {
                "active"
            } else {
                "other view"
            };
            ReplicationStatus { id, matched: status.executed, heard: status.heard, mode }
        };
        self.peers.statuses().map(one).collect()
    }
}

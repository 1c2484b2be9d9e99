//! What operators, hosts and metrics see of a replica.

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
    /// To whom batches go. While the own view is being changed, the primary of the view that others are in: this replica may be the
    /// only one that lost patience. If that is this replica itself, somebody else must hear of the batches, to lose patience as well.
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
    /// The view entered, or being changed to.
    pub fn view(&self) -> View {
        self.view
    }
    /// What the present view began with, if not with nothing.
    pub fn new_view(&self) -> Option<&NewView> {
        self.new_view.as_deref()
    }
    /// Whether it has begun.
    pub fn is_active(&self) -> bool {
        self.active
    }
    /// The newest executed slot.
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
    /// The newest slot, while primary, once all who wait for one have theirs; else the newest executed.
    pub(crate) fn last(&self) -> Slot {
        if self.is_primary() { Slot(self.newest().0 + self.schedule.len() as u64) } else { self.executed }
    }
    /// What it is tuned by.
    pub fn options(&self) -> &Options {
        &self.options
    }
    /// Returns the group's quorum sizes.
    pub fn quorum(&self) -> Quorum {
        self.quorum
    }
    /// Slots of which something is in memory, batches that are waited for: what must stay bounded whatever others do.
    pub fn held(&self) -> (usize, usize) {
        (self.slots.count() + self.ahead.len(), self.requests.len())
    }
    /// Bytes of values in memory: executed ones, those above what the view began with, and the longest of these. The operator's amendments
    /// are not counted: they always find room.
    pub fn held_bytes(&self) -> (usize, usize, usize) {
        let open = self.slots.above(self.begun).flat_map(|(_, place)| &place.values);
        let open = open.map(|(_, Proposal { entry, .. })| (entry.origin, &entry.body));
        let values = open.chain(self.schedule.iter().map(|batch| (batch.origin, &batch.body)));
        let bytes = values.filter(|(origin, _)| origin.node != OPERATOR).map(|(_, body)| body.len());
        let (all, longest) = bytes.fold((0, 0), |(all, longest), one| (all + one, longest.max(one)));
        (self.past.bytes(), all, longest)
    }
    /// Proof of misdeeds: whose, of what kind, and the bytes.
    pub fn proofs(&self) -> impl Iterator<Item = (NodeId, &'static str, &Body)> {
        self.evidence.all()
    }
    /// Whether a whole state is on its way here.
    pub(crate) fn is_transferring(&self) -> bool {
        self.transfer.is_coming()
    }
    /// Whether somebody else leads after `Input::Drain`, or nobody is left to.
    pub fn is_drained(&self) -> bool {
        let is_led = (self.active && !self.is_primary()) || !self.is_member();
        self.draining.is_some() && (is_led || self.changing.is_deserted || self.members.len() == 1)
    }
    /// What the own log has room for.
    pub fn set_log_space(&mut self, log_space: LogSpace) {
        self.log_space = log_space;
        if log_space == LogSpace::Enough {
            self.passed_on_at = None;
            self.requests.refused_at = KEPT_NOW;
        }
    }
    /// Signs a batch of this node's clients, so that every replica can check it.
    pub fn sign_batch(&self, batch: &mut Batch) {
        batch.signature = self.keys.sign(&signed_batch(self.group, batch));
    }
    /// The few figures that every protocol has.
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
    /// How far the others say they are.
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

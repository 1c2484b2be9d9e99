//! The store's part in a protocol switch (`replica::agent::switching`). An *era* is the period in which a
//! group runs one protocol. The old era ends at its *stop slot*, which the store publishes. The next era's
//! log continues from its *base* slot.
//!
//! The replica requests two steps, both as checkpoints. A request at the stop slot asks for a snapshot of the
//! stopped state. A request at the base of the next era first moves the state to that era.

use super::HostedMachine;
use super::hosted::Hosted;
use super::replies::{GroupReplies, Losses};
use super::shared::Shared;
use super::snapshot::Snapshots;
use crate::groups::unshipped::Switch;
use crate::groups::{Group, Handover, Start};
use quorate_core::base::{NodeId, Slot, level};
use quorate_core::machine::era::EraState;
use quorate_core::wire::hop::SnapshotId;
use quorate_core::wire::members::VoterSet;
use quorate_store::FaultModel;
use std::sync::Arc;

/// The eras of a group other than group 1.
pub(super) struct Eras {
    /// Shares the progress of a switch with the replica agent.
    handover: Handover,
    /// The last value that was written to `handover`.
    published: EraState,
    me: NodeId,
    /// For each peer, the count of messages to it that were lost.
    losses: Losses,
    /// The group's definition in each era that the state has not reached yet. At most two.
    later: Vec<Arc<Group>>,
    /// Whether other replicas confirm replies in the state's era.
    is_verified: bool,
    /// Whether that era's core can reach the stop slot again after a restart without a snapshot of it.
    logs_decisions: bool,
    /// The fault model of the state's era.
    fault_model: FaultModel,
}

impl Eras {
    /// `group` must be in the state's era.
    pub fn new(group: &Group, me: NodeId, losses: Losses) -> Eras {
        let (handover, is_verified) = (group.handover.clone(), group.verifies());
        let logs_decisions = group.class.protocol.capabilities().logs_decisions();
        Eras {
            published: handover.state(),
            handover,
            me,
            losses,
            later: Vec::new(),
            is_verified,
            logs_decisions,
            fault_model: FaultModel::of(&group.class),
        }
    }
}

impl<M: HostedMachine> Hosted<M> {
    /// Records the eras listed in the catalog. Returns whether the state has yet to reach any of them.
    pub(super) fn learn_eras(&mut self, group: &Arc<Group>) -> bool {
        let number = self.applier().era().number;
        let Some(eras) = &mut self.eras else { return false };
        let named = group.previous.iter().chain([group]);
        eras.later = named.filter(|group| number < group.class.era.number).cloned().collect();
        !eras.later.is_empty()
    }

    #[inline]
    pub(super) fn publish_era(&mut self) {
        let state = self.applier().era();
        if let Some(eras) = self.eras.as_mut().filter(|eras| eras.published != state) {
            eras.published = state;
            eras.handover.set_state(state);
        }
    }

    /// Whether writes are waiting for this store's snapshot and digest. If so, these are not paced.
    pub(super) fn is_switching(&self) -> bool {
        let EraState { number, base, stop_slot } = self.applier().era();
        stop_slot.is_some() || (0 < number && base == self.applier().applied())
    }

    /// The voters whose confirmations a reply needs, if that is this node alone. That is so in an era without
    /// confirmations, if the group has switched or is switching. The front end might otherwise wait for
    /// confirmations that only the other protocol sends.
    #[inline]
    pub(super) fn sole_voter(&self) -> Option<VoterSet> {
        let eras = self.eras.as_ref().filter(|eras| !eras.is_verified)?;
        let has_switch = 0 < eras.published.number || !eras.later.is_empty();
        has_switch.then(|| VoterSet { epoch: 0, nodes: [eras.me].into_iter().collect(), faulty: 0 })
    }

    /// Handles a checkpoint request while the state is stopped at `stop_slot`. Returns false if the request
    /// has to wait.
    pub(super) fn prepare_stopped(
        &mut self,
        shared: &mut Shared,
        stop_slot: Slot,
        slot: Slot,
        with_snapshot: bool,
    ) -> bool {
        if slot == stop_slot && self.snapshots.is_scheduled_here() {
            self.snapshots.request();
            self.digests.requested = None;
        } else if slot == stop_slot
            && with_snapshot
            && self.eras.as_ref().is_some_and(|eras| !eras.logs_decisions)
        {
            // The checkpoint path can serve the request only if the snapshot can begin at exactly that slot.
            if stop_slot < self.applier().applied() || !self.snapshots.is_idle() {
                self.snapshots.force();
            }
        }
        let number = self.applier().era().number + 1;
        let mut later = self.eras.iter().flat_map(|eras| &eras.later);
        let next =
            later.find(|group| group.class.era.number == number && group.era_start(stop_slot).0 == slot);
        let Some(next) = next.cloned() else { return true };
        if !self.snapshots.is_idle() || self.applier().digesting().is_some() {
            return false;
        }
        let (base, term) = next.era_start(stop_slot);
        // Record the switch in the backup, unless the feature level is so low that an older release might
        // have to restore it.
        if let Some(budget) = shared.backup_budget.as_ref().filter(|_| level::V6 <= self.applier().level())
            && let Some(eras) = &self.eras
        {
            let (before, after) = (eras.fault_model, FaultModel::of(&next.class));
            let switch = Switch { members: next.class.membership(), before, after };
            let entry = switch.entry(base, term, self.applier().timestamp());
            self.usage.unshipped.record_from(self.applier().applied().next(), &entry, budget);
        }
        self.applier_mut().begin_era(base, term, next.class.membership());
        let id = SnapshotId { group: self.id, slot: base, term, stamp: self.applier().timestamp() };
        next.handover.set_start(Start::of(id, self.applier()));
        self.digests.restart(base);
        self.restart_comparing(shared, false);
        self.follow_era(shared);
        true
    }

    /// Adopts the settings of the state's era, if it has just entered one.
    pub(super) fn follow_era(&mut self, shared: &mut Shared) {
        let number = self.applier().era().number;
        let Some(eras) = &mut self.eras else { return };
        let reached = eras.later.extract_if(.., |group| group.class.era.number <= number).last();
        let Some(group) = reached else { return };
        eras.is_verified = group.verifies();
        eras.fault_model = FaultModel::of(&group.class);
        eras.logs_decisions = group.class.protocol.capabilities().logs_decisions();
        let replies = GroupReplies::of(&group, eras.me, &eras.losses);
        self.replies.continue_as(replies);
        self.snapshots.restart(self.id, shared);
        self.snapshots = Snapshots::new(group.triggers());
        self.keyspace_mut().follow_protocol(FaultModel::of(&group.class));
    }
}

//! Carries the messages by which snapshot managers compare and repair replicas. They bypass the cores, so they wake no idle group.

use super::ReplicaAgent;
use quorate_consensus::{FaultKind, ProtocolExt};
use quorate_core::base::{Body, GroupId, Instant, NodeId, NodeSet};
use quorate_core::limits::is_client;
use quorate_core::wire::compare::{Report, VALUES_RESPONSE};
use quorate_core::wire::forward;
use quorate_core::wire::grouped::append_selected;
use quorate_core::wire::hop::{Keep, Outgoing};

impl ReplicaAgent {
    /// Passes a member's message, or any node's values, to the snapshot manager.
    pub(super) fn relay_in(&mut self, group: GroupId, from: NodeId, body: Body) {
        let is_response = body.bytes().first() == Some(&VALUES_RESPONSE);
        let replica = self.shard.replica(group).filter(|_| !is_client(from));
        if replica.is_some_and(|replica| is_response || replica.members().contains(from)) {
            let report = Keep::Report(Report::Received { from, body });
            append_selected(&mut self.effects.keeps, std::iter::once((group, report)));
        }
    }

    pub(super) fn relay_out(&mut self, group: GroupId, to: NodeSet, body: &Body) {
        let message = || forward::Message::Compare { body: body.clone() }.into();
        self.effects.outgoing.extend(to.iter().map(|to| Outgoing { to, group, message: message() }));
    }

    /// Notifies the snapshot manager of the cores that have found their state to differ from a quorum's.
    pub(super) fn relay_divergence(&mut self) {
        let reports = self.effects.faults.iter().filter_map(|fault| match fault.kind {
            FaultKind::StateDiverges { slot } => Some((fault.group, Keep::Report(Report::Diverged(slot)))),
            _ => None,
        });
        append_selected(&mut self.effects.keeps, reports);
    }

    pub(super) fn step_down(&mut self, now: Instant, group: GroupId) {
        if self.shard.replica(group).is_some_and(|replica| replica.engine.is_leader()) {
            self.shard.transfer(now, group, None);
        }
    }
}

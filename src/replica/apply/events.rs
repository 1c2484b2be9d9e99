//! [`Forwarder`]: passes the events of applied entries to the node's front ends, which deliver messages and wake blocked clients.

use super::HostedMachine;
use super::hosted::Hosted;
use super::shared::Shared;
use crate::groups::{Directory, Group, Groups};
use quorate_core::base::{GROUP_ONE, GroupId, NodeSet, Slot, Stamp};
use quorate_front::{Hub, Source};
use quorate_resp::events::Events;
use std::sync::Arc;

pub(super) struct Forwarder {
    pub hub: Hub,
    directory: Directory,
    groups: Arc<Groups>,
    /// The nodes that serve clients.
    nodes: NodeSet,
    /// The versions of `groups` and `nodes`.
    seen: (u64, u64),
}

/// Whether the front ends rely on this node's replica. Otherwise they poll, and get the group's messages by relay.
fn is_local(group: &Group) -> bool {
    group.id == GROUP_ONE || group.is_settled_member()
}

impl Forwarder {
    pub fn new(directory: Directory) -> Forwarder {
        let (hub, groups) = (directory.routes().latest().front_ends.hub().clone(), directory.latest());
        Forwarder { hub, directory, groups, nodes: NodeSet::default(), seen: (0, 0) }
    }

    fn forward(&mut self, events: &mut Events, group: GroupId, slot: Slot, timestamp: Stamp) {
        self.refresh();
        let Some(current) = self.live(group).map(|group| &group.placement.current) else { return };
        let without_replica = self.nodes.without(current.members.without(current.witnesses));
        let needs_relay = group != GROUP_ONE && !without_replica.is_empty();
        let is_remote = |id: GroupId| self.groups.all.get(&id).is_some_and(|group| !is_local(group));
        self.hub.forward(events, Source { group, slot, timestamp, needs_relay }, is_remote);
    }

    fn refresh(&mut self) {
        if let Some(groups) = self.directory.news(&mut self.seen.0) {
            self.groups = groups;
        }
        if let Some(current) = self.directory.membership().news(&mut self.seen.1) {
            let nodes: NodeSet = current.membership.members.iter().map(|member| member.id).collect();
            self.nodes = nodes.without(current.membership.witnesses);
        }
    }

    /// Returns the group if its events should be forwarded. Events from log replay are stale.
    fn live(&self, id: GroupId) -> Option<&Group> {
        self.groups
            .all
            .get(&id)
            .map(Arc::as_ref)
            .filter(|group| is_local(group) && group.status.loaded.get() != 0)
    }
}

impl<M: HostedMachine> Hosted<M> {
    /// Passes on the events of the entry that was applied last.
    #[inline]
    pub(super) fn forward_events(&mut self, shared: &mut Shared) {
        if self.keyspace_mut().events().is_empty() {
            return;
        }
        if self.is_fenced() {
            self.report_skipped_events(shared);
        } else {
            let (slot, timestamp) = (self.applier().applied(), self.applier().timestamp());
            shared.forwarder.forward(self.store.keyspace_mut().events(), self.id, slot, timestamp);
        }
        self.keyspace_mut().events().clear();
    }

    /// Tells the front ends that they missed events, because a snapshot replaced the entries or the replica
    /// is fenced.
    pub(super) fn report_skipped_events(&self, shared: &mut Shared) {
        shared.forwarder.refresh();
        if shared.forwarder.live(self.id).is_some() {
            shared.forwarder.hub.report_gap();
        }
    }
}

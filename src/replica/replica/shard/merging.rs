//! Gives the core of an eventually consistent group the nodes that host it, the news of its own removal, and
//! the time.

use super::Shard;
use crate::replica::group::GroupReplica;
use quorate_catalog::Placement;
use quorate_consensus::merging::TimeBounds;
use quorate_consensus::{Input, Outbox, ProtocolExt};
use quorate_core::base::{GroupId, Instant, NodeId, NodeSet, Stamp};
use quorate_core::wire::crdt::Packet;

impl<E: ProtocolExt> Shard<E> {
    /// Sets the hosts of an eventual group. `placement` must come from the catalog that was logged last.
    pub(crate) fn set_hosts(&mut self, group: GroupId, placement: &Placement) {
        if let Some(replica) =
            self.replicas.get_mut(&group).filter(|replica| replica.capabilities.is_eventual())
        {
            replica.initial_members = placement.positions();
            replica.engine.set_hosts(placement.merging_hosts());
            self.touched.push(group);
        }
    }

    /// Tells the core that its replica has been removed. It stops accepting writes, and offers those that it
    /// has to `recipients`.
    pub(crate) fn hand_over(&mut self, group: GroupId, recipients: NodeSet) {
        if let Some(replica) = self.replicas.get_mut(&group) {
            replica.engine.hand_over(recipients);
            self.touched.push(group);
        }
    }

    /// Returns the next packet of that handover for a node to which there is no direct link.
    pub(crate) fn take_relayed(&mut self, group: GroupId, to: NodeId) -> Option<Packet> {
        self.replicas.get_mut(&group)?.engine.take_relayed(to)
    }
}

impl<E: ProtocolExt> GroupReplica<E> {
    /// Gives the core the time. Log time keeps advancing while it is ahead of the corrected `clock`, unless
    /// it is too far beyond `ceiling`, a time that a majority's clocks have not passed.
    pub(super) fn set_time(&mut self, now: Instant, clock: Stamp, ceiling: Option<Stamp>, out: &mut Outbox) {
        let bounds = ceiling.map(|ceiling| TimeBounds { earliest: clock, latest: clock.max(ceiling) });
        if bounds.is_some_and(|bounds| bounds.is_exceeded_by(self.time.timestamp(now, clock))) {
            self.time = Default::default();
        }
        self.engine.set_time_bounds(bounds);
        self.step(now, Input::Clock { clock: self.time.timestamp(now, clock) }, out);
    }
}

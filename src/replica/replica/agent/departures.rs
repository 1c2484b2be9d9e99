//! The replica agent's part when a replica of an eventually consistent group is removed, and must first hand
//! over the writes that only it has (`protocol::eventual::former`).

use super::ReplicaAgent;
use quorate_core::base::{GroupId, Instant, NodeId, NodeSet, Stamp};
use quorate_core::wire::crdt::Packet;
use quorate_core::wire::hop::Opened;

impl ReplicaAgent {
    /// Begins the handovers for which the directory delays a new catalog.
    pub(super) fn follow_departures(&mut self, now: Instant) {
        let groups = self.hosting.groups.clone();
        for (group, hosts) in groups.withheld.iter().flat_map(|next| groups.departures(next)) {
            if group.shard == self.hosting.shard {
                self.depart(now, group.id, hosts);
            }
        }
    }

    fn depart(&mut self, now: Instant, group: GroupId, recipients: NodeSet) {
        self.start_replica(now, group);
        // A damaged replica would wait for a repair of its files, which the remaining hosts no longer
        // provide. So its handover counts as done.
        let is_damaged = self.shard.replica(group).is_some_and(|replica| replica.is_suspended);
        if is_damaged {
            self.hosting.directory.note_handover(group);
        } else {
            self.shard.hand_over(group, recipients);
        }
    }

    /// Takes a packet from a node that has no connection to this one, and returns the next packet for that
    /// node.
    pub(super) fn relay_packet(
        &mut self,
        now: Instant,
        group: GroupId,
        peer: NodeId,
        packet: Option<Packet>,
    ) -> Option<Packet> {
        self.find(now, group).filter(|group| group.class.protocol.capabilities().is_eventual())?;
        if self.hosting.directory.removal().is_some() {
            self.depart(now, group, NodeSet::default());
        }
        if let Some(packet) = packet {
            self.shard.receive(now, Stamp::ZERO, Opened::assumed(peer, group, packet.into()));
        }
        self.shard.take_relayed(group, peer)
    }
}

//! The replica agent's part when an eventual replica hands over its writes after its removal (`protocol::eventual::former`).

use super::ReplicaAgent;
use quorate_consensus::ProtocolExt;
use quorate_core::base::{GroupId, Instant, NodeId, NodeSet, Stamp};
use quorate_core::wire::crdt::Packet;
use quorate_core::wire::hop::Opened;

impl<E: ProtocolExt + Send> ReplicaAgent<E> {
    /// Begins the handovers for which the directory withholds a catalog.
    pub(super) fn follow_departures(&mut self, now: Instant) {
        let Some((groups, shard)) = self.hosting.as_ref().map(|it| (it.groups.clone(), it.shard)) else {
            return;
        };
        for (group, hosts) in groups.withheld.iter().flat_map(|next| groups.departures(next)) {
            if group.shard == shard {
                self.depart(now, group.id, hosts);
            }
        }
    }

    fn depart(&mut self, now: Instant, group: GroupId, recipients: NodeSet) {
        self.start_replica(now, group);
        // It waits for a repair of its files, which the hosts no longer give it.
        let is_damaged = self.shard.replica(group).is_some_and(|replica| replica.is_suspended);
        match &self.hosting {
            Some(hosting) if is_damaged => hosting.directory.note_handover(group),
            _ => self.shard.hand_over(group, recipients),
        }
    }

    /// Takes a packet from a node without a link, and returns the next one for it.
    pub(super) fn relay_packet(
        &mut self,
        now: Instant,
        group: GroupId,
        peer: NodeId,
        packet: Option<Packet>,
    ) -> Option<Packet> {
        self.find(now, group).filter(|group| group.class.protocol.capabilities().is_eventual())?;
        if self.hosting.as_ref()?.directory.removal().is_some() {
            self.depart(now, group, NodeSet::default());
        }
        if let Some(packet) = packet {
            self.shard.receive(now, Stamp::ZERO, Opened::assumed(peer, group, packet.into()));
        }
        self.shard.take_relayed(group, peer)
    }
}

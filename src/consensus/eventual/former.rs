//! Lets a replica that was removed from an eventually consistent group while it was away hand over its writes
//! when it returns.
//!
//! The *former* replica stops accepting writes, and offers its final version vector to the *hosts*, the nodes
//! that hold the current replicas. A host that lacks some of those writes fetches them by a repair, and
//! confirms the offer. The writes keep their dots (replica and counter), so it does no harm if several hosts
//! merge them, or if one does so twice. A node that has left the cluster has no peer connections, and relays
//! the packets through the members' admin endpoints.
//!
//! Each risk is followed by its defence:
//!
//! - The hosts have collected tombstones without waiting for these *late* writes, and not all hosts have
//!   collected the same ones. A store that rejects a late write records that in a write of its own
//!   (`quorate_store::crdt::late`).
//! - The former replica has writes of a host that has since lost its state and used their dots again. So no
//!   write of another host is accepted from the former replica. The late writes may depend on those, so they
//!   wait until that host has delivered all that it has.
//! - The node has joined the class again, and its new replica continues the same counter. The node starts the
//!   new replica only after the handover.
//! - Another node has held the position since. The admin endpoint refuses the handover.

use super::Eventual;
use super::peers::Peer;
use crate::{Outbox, Target};
use quorate_core::base::{Instant, NodeId, NodeSet, Slot, SortedMap};
use quorate_core::wire::crdt::control::Stage;
use quorate_core::wire::crdt::former::Former;
use quorate_core::wire::crdt::{Dot, Message, Packet, VersionVector};

/// The state of a replica that has been removed from the group.
pub(super) struct Departure {
    /// The hosts that the replica can reach over peer connections.
    recipients: NodeSet,
    /// The last slot that can change the store's vector.
    end: Option<Slot>,
    /// Whether a host has confirmed that it has merged the offer.
    is_taken: bool,
}

/// A former replica's offer, which a repair is fetching.
pub(super) struct Late {
    /// The former replica's final version vector.
    pub offered: VersionVector,
    /// The part of the offer that the store's vector is to include.
    pub accepted: VersionVector,
}

/// The newest handover packet for each node without a peer connection. If one is lost, the request is
/// repeated.
pub(super) type Relayed = SortedMap<NodeId, Packet>;

impl Eventual {
    /// Makes this a former replica: it stops accepting writes and updates, and will offer its writes to
    /// `recipients`.
    pub(super) fn depart(&mut self, recipients: NodeSet) {
        self.departure.get_or_insert(Departure { recipients, end: None, is_taken: false }).recipients =
            recipients;
        self.close();
        self.delivery.drop_held();
        self.repair = None;
    }

    /// Fixes the last slot of a departing replica. Call it once the replica has stopped accepting writes.
    pub(super) fn advance_departure(&mut self) {
        if let Some(departure) = &mut self.departure {
            departure.end.get_or_insert(self.log.last());
        }
    }

    /// Returns the vector to offer, once the store has applied the replica's last write.
    fn final_vector(&self) -> Option<&VersionVector> {
        let end = self.departure.as_ref()?.end?;
        self.store.as_ref().filter(|_| self.log.is_applied(end)).map(|store| &store.vector)
    }

    /// Whether this replica has been removed, and can be deleted without losing a write.
    pub(super) fn has_handed_over(&self) -> bool {
        let is_taken = self.departure.as_ref().is_some_and(|departure| departure.is_taken);
        self.final_vector().is_some_and(|vector| is_taken || vector.total() == 0)
    }

    fn offer(&self) -> Option<Packet> {
        let vector = self.final_vector().filter(|_| !self.has_handed_over())?;
        Some(Former::Offer(self.generation.into(), vector.clone()).packet())
    }

    pub(super) fn send_offers(&self, out: &mut Outbox) {
        let recipients = self.departure.iter().flat_map(|departure| departure.recipients.iter());
        for host in recipients.filter(|host| *host != self.me && self.peers.is_linked(*host)) {
            self.offer().into_iter().for_each(|offer| out.send(Target::One(host), offer));
        }
    }

    /// Sends a packet of a repair or a handover.
    pub(super) fn send_or_relay(&mut self, to: NodeId, packet: Packet, out: &mut Outbox) {
        match self.peers.is_linked(to) {
            true => out.send(Target::One(to), packet),
            false => drop(self.relayed.insert(to, packet)),
        }
    }

    /// Returns the next packet to relay to `to`: a waiting one, or else the offer.
    pub(super) fn next_relayed(&mut self, to: NodeId) -> Option<Packet> {
        self.relayed.remove(&to).or_else(|| self.offer())
    }

    /// Handles the only packets that a former replica accepts: confirmations of its offer, and repair
    /// requests.
    pub(super) fn receive_as_former(&mut self, from: NodeId, packet: &Packet, out: &mut Outbox) {
        if let Some(Former::Taken(vector)) = Former::decode(packet.0.bytes()) {
            let is_taken = self.final_vector() == Some(&vector);
            self.departure.iter_mut().for_each(|departure| departure.is_taken |= is_taken);
        }
        match Message::decode(packet.0.bytes()) {
            Some(Message::HashRequest(id, _)) if id.node == from => self.serve(packet, out),
            Some(Message::ChangeRequest(request)) if request.id.node == from => self.serve(packet, out),
            _ => {}
        }
    }

    /// Handles a former replica's offer. Confirms it if the store has all its acceptable writes, and
    /// otherwise begins a repair that fetches them.
    pub(super) fn receive_offer(
        &mut self,
        now: Instant,
        (from, generation): (NodeId, u64),
        offered: VersionVector,
        out: &mut Outbox,
    ) {
        let is_host =
            self.hosts.replicas.iter().any(|(id, own)| (*id, u64::from(*own)) == (from, generation));
        if is_host {
            return;
        }
        self.peers.receive_offer(from, &offered);
        let is_ready = Stage::Ready <= self.stage() && self.is_admitted();
        let Some(own) = self.store.as_ref().filter(|_| is_ready).map(|store| &store.vector) else { return };
        let accepted = offered.iter().map(|dot| self.acceptable(dot, own)).collect();
        let Some(accepted): Option<VersionVector> = accepted else { return };
        if own.covers(&accepted) {
            self.send_or_relay(from, Former::Taken(offered).packet(), out);
        } else if self.repair.is_none() && self.has_space && !self.log.is_congested() {
            self.begin_repair(from, Some(Late { offered, accepted }));
            self.continue_repair(now, out);
        }
    }

    /// Decides how many of one replica's offered writes, which end at `last`, this replica accepts. `own` is
    /// the store's vector. Returns the last accepted write, or `None` to wait, because the host that made the
    /// writes may still deliver more of them.
    fn acceptable(&self, last: Dot, own: &VersionVector) -> Option<Dot> {
        let is_offered = self.peers.iter().any(|peer| peer.id == last.node && last.counter <= peer.offered);
        if is_offered || !self.hosts.positions().contains(last.node) || own.contains(last) {
            return Some(last);
        }
        let delivered = Dot { counter: own.get(last.node), ..last };
        let has_no_more = |peer: &Peer| {
            peer.id == last.node
                && peer.stage != Stage::Unknown
                && peer.vector.get(peer.id) <= delivered.counter
        };
        (last.node == self.me || self.peers.linked().any(has_no_more)).then_some(delivered)
    }
}

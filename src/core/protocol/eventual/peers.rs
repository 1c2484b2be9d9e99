//! [`Peers`]: what a replica knows of the other members' version vectors.
//!
//! A replica sends its vector to a peer at each tick until the peer has acknowledged it, so an idle group sends nothing.

use super::TICK;
use crate::base::canary::{self, Canary};
use crate::base::{Instant, NodeId, NodeSet};
use crate::protocol::{Outbox, Target};
use crate::wire::crdt::{Message, VersionVector};
use std::time::Duration;

/// A write that a peer has reported is given this long to arrive as an update. Then a repair fetches it.
const REPAIR_AFTER: Duration = Duration::from_millis(200);
/// After a failed repair, other sources go first for this long.
const FAILED_SOURCE_PAUSE: Duration = Duration::from_secs(1);
/// The pause between statuses to a silent peer grows to this many ticks.
const SILENT_TICKS_MAX: u32 = 10;

pub(super) struct Peers(Vec<Peer>);

#[derive(Default)]
struct Peer {
    id: NodeId,
    is_unlinked: bool,
    /// The writes that it has reported as durable.
    vector: VersionVector,
    /// The newest of its vectors whose own writes this replica has. Its later writes depend on all of these.
    confirmed: VersionVector,
    /// The total of this replica's vector, as far as the peer knows it; `None` until its first status.
    acknowledged: Option<u64>,
    wants_reply: bool,
    /// The statuses that were sent since its last one, and when the next may be.
    unanswered: u32,
    next_status: Instant,
    /// Writes that it has and this replica lacks, and when to fetch them.
    lag: Option<(VersionVector, Instant)>,
}

impl Peer {
    fn needs_status(&self, own: &VersionVector) -> bool {
        self.wants_reply || self.acknowledged < Some(own.total())
    }
}

impl Peers {
    pub fn new(me: NodeId, members: NodeSet) -> Peers {
        Peers(members.iter().filter(|id| *id != me).map(|id| Peer { id, ..Peer::default() }).collect())
    }

    fn get(&mut self, id: NodeId) -> Option<&mut Peer> {
        self.0.iter_mut().find(|peer| peer.id == id)
    }
    pub fn is_linked(&self, id: NodeId) -> bool {
        self.0.iter().any(|peer| peer.id == id && !peer.is_unlinked)
    }
    pub fn set_links(&mut self, linked: NodeSet) {
        self.0.iter_mut().for_each(|peer| peer.is_unlinked = !linked.contains(peer.id));
    }
    /// The link is new, so the peer may answer again.
    pub fn lost(&mut self, id: NodeId) {
        if let Some(peer) = self.get(id) {
            (peer.unanswered, peer.next_status) = (0, Instant::ZERO);
        }
    }

    pub fn receive_status(
        &mut self,
        from: NodeId,
        vector: &VersionVector,
        acknowledged: u64,
        wants_reply: bool,
    ) {
        self.lost(from);
        let Some(peer) = self.get(from) else { return };
        peer.vector.merge(vector);
        peer.acknowledged = peer.acknowledged.max(Some(acknowledged));
        peer.wants_reply |= wants_reply;
    }

    pub fn send_statuses(&mut self, now: Instant, own: &VersionVector, out: &mut Outbox) {
        let is_due =
            |peer: &&mut Peer| !peer.is_unlinked && peer.next_status <= now && peer.needs_status(own);
        for peer in self.0.iter_mut().filter(is_due) {
            let (acknowledged, wants_reply) = (peer.vector.total(), peer.acknowledged < Some(own.total()));
            let status = Message::Status { vector: own.clone(), acknowledged, wants_reply };
            out.send(Target::One(peer.id), status.packet());
            peer.wants_reply = false;
            peer.unanswered = SILENT_TICKS_MAX.min(peer.unanswered + 1);
            peer.next_status = now.after(TICK * peer.unanswered);
        }
    }

    /// Call it after `own` or a peer's vector has changed.
    pub fn confirm(&mut self, own: &VersionVector) {
        for peer in self.0.iter_mut().filter(|peer| peer.vector.get(peer.id) <= own.get(peer.id)) {
            peer.confirmed.clone_from(&peer.vector);
        }
    }

    /// The writes that every member has, and with which no write that is still to arrive is concurrent (causal stability).
    pub fn stable(&self, own: &VersionVector) -> VersionVector {
        let mut stable = own.clone();
        if !canary::on(Canary::TombstoneCollectedEarly) {
            self.0.iter().for_each(|peer| stable.intersect(&peer.confirmed));
        }
        stable
    }

    /// The peer that this replica has lagged behind for longest, if that is long enough for a repair.
    pub fn source(&mut self, now: Instant, delivered: &VersionVector) -> Option<NodeId> {
        for peer in &mut self.0 {
            peer.lag.take_if(|(missing, _)| delivered.covers(missing));
            if peer.lag.is_none() && !delivered.covers(&peer.vector) {
                peer.lag = Some((peer.vector.clone(), now.after(REPAIR_AFTER)));
            }
        }
        let linked = self.0.iter().filter(|peer| !peer.is_unlinked);
        let first = linked.filter_map(|peer| Some((peer.lag.as_ref()?.1, peer.id))).min();
        first.filter(|(due, _)| *due <= now).map(|(_, id)| id)
    }

    pub fn postpone_source(&mut self, now: Instant, id: NodeId) {
        if let Some((_, due)) = self.get(id).and_then(|peer| peer.lag.as_mut()) {
            *due = now.after(FAILED_SOURCE_PAUSE);
        }
    }

    pub fn have_work(&self, own: &VersionVector, delivered: &VersionVector) -> bool {
        self.0
            .iter()
            .any(|peer| !peer.is_unlinked && (peer.needs_status(own) || !delivered.covers(&peer.vector)))
    }
}

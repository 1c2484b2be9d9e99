//! [`Peers`]: what an eventually consistent replica knows of the other replicas' version vectors. A vector's *total* is the number of writes that it includes. A peer's *stage* says how far it is in joining or leaving, and its *generation* counts the earlier holders of its position.
//!
//! A replica sends its vector to a peer in a *status* at each tick until the peer has acknowledged it, so an
//! idle group sends nothing. A *host* is a node that holds a replica, and the *epoch* counts the changes of
//! hosts.

use super::TICK;
use crate::merging::Hosts;
use crate::{Outbox, Target};
use quorate_core::base::canary::{self, Canary};
use quorate_core::base::{Instant, NodeId, NodeSet, Slot, Stamp};
use quorate_core::wire::crdt::control::{Control, Stage, Status};
use quorate_core::wire::crdt::{Dot, Message, VersionVector};
use std::time::Duration;

/// A write that a peer has reported is given this long to arrive as an update. Then a repair fetches it.
const REPAIR_AFTER: Duration = Duration::from_millis(200);
/// After a failed repair, other sources go first for this long.
const FAILED_SOURCE_PAUSE: Duration = Duration::from_secs(1);
/// The pause between statuses to a silent peer grows to this many ticks.
const SILENT_TICKS_MAX: u32 = 10;

#[derive(Default)]
pub(super) struct Peers {
    all: Vec<Peer>,
    epoch: u64,
    /// The positions that still have their first holder, which has therefore made all writes of that
    /// position.
    initial: NodeSet,
    unlinked: NodeSet,
}

#[derive(Default)]
pub(super) struct Peer {
    pub id: NodeId,
    generation: u32,
    /// Whether the replica at this position is known to have the expected `generation`. A node that has left
    /// and returned runs its old replica until it has the new catalog.
    is_recognized: bool,
    /// The newest epoch that the peer has reported.
    epoch: u64,
    /// The writes that the peer has reported as durable.
    pub vector: VersionVector,
    /// `vector` includes all of the peer's writes before this time.
    time: Stamp,
    /// The peer's stage in this replica's epoch.
    pub stage: Stage,
    /// The first vector that the peer reported in this replica's epoch.
    first: Option<VersionVector>,
    /// The newest of the peer's vectors of which this replica has all the peer's own writes, and that
    /// vector's time. The peer's later writes depend on everything in it.
    confirmed: VersionVector,
    confirmed_time: Stamp,
    /// The total of this replica's vector and its stage, as far as the peer knows them.
    acknowledged: u64,
    acknowledged_stage: Stage,
    /// Whether the peer has asked for a status that has not been sent yet.
    wants_reply: bool,
    /// The number of statuses sent to the peer since it last sent one, and the earliest time for the next.
    unanswered: u32,
    next_status: Instant,
    /// A vector with writes that the peer has and this replica lacks, and when to fetch them.
    lag: Option<(VersionVector, Instant)>,
    /// The peer's last incarnation that asked to be forgotten (`rebuild`), and the end of this replica's log
    /// at that time.
    forgotten: (u64, Slot),
    /// The peer's vector when it confirmed that it has forgotten this replica's lost state.
    pub at_reset: Option<VersionVector>,
    /// The counter of the last own write that the former replica on the peer's node has offered (`former`).
    /// The new replica continues after it.
    pub offered: u64,
}

/// What this replica needs each peer to confirm.
#[derive(Clone, Copy)]
pub(super) struct Awaited {
    /// The total of this replica's vector, and this replica's stage.
    pub total: u64,
    pub stage: Stage,
    /// A time that the peer is to pass.
    pub deadline: Option<Stamp>,
}

impl Peer {
    /// Whether the peer has yet to confirm something of `awaited`, so that it must be asked for a status.
    fn owes_status(&self, awaited: Awaited) -> bool {
        self.acknowledged < awaited.total
            || self.acknowledged_stage < awaited.stage
            || Some(self.time) < awaited.deadline
    }
    /// Whether `own` includes all that the peer had when it entered the epoch.
    pub fn was_covered_by(&self, own: &VersionVector) -> bool {
        self.first.as_ref().is_some_and(|first| own.covers(first))
            && self.at_reset.iter().all(|it| own.covers(it))
    }
}

impl Peers {
    /// Begins an epoch, in which the peers must confirm everything again.
    pub fn follow(&mut self, me: NodeId, hosts: &Hosts) {
        let peer = |&(id, generation): &(NodeId, u32)| {
            let new = Peer { id, generation, is_recognized: generation == 0, ..Peer::default() };
            match self.iter().find(|old| (old.id, old.generation) == (id, generation)) {
                Some(old) => Peer {
                    is_recognized: old.is_recognized,
                    epoch: old.epoch,
                    vector: old.vector.clone(),
                    forgotten: old.forgotten,
                    at_reset: old.at_reset.clone(),
                    ..new
                },
                None => new,
            }
        };
        self.all = hosts.replicas.iter().filter(|(id, _)| *id != me).map(peer).collect();
        self.epoch = hosts.epoch;
        self.initial =
            hosts.replicas.iter().filter(|(_, generation)| *generation == 0).map(|(id, _)| *id).collect();
    }

    fn get(&mut self, id: NodeId) -> Option<&mut Peer> {
        self.all.iter_mut().find(|peer| peer.id == id)
    }
    pub fn iter(&self) -> impl Iterator<Item = &Peer> {
        self.all.iter()
    }
    pub fn linked(&self) -> impl Iterator<Item = &Peer> {
        self.iter().filter(|peer| self.is_linked(peer.id))
    }
    pub fn is_linked(&self, id: NodeId) -> bool {
        !self.unlinked.contains(id)
    }
    pub fn are_all_linked(&self) -> bool {
        self.iter().all(|peer| self.is_linked(peer.id))
    }
    pub fn is_recognized(&self, id: NodeId) -> bool {
        self.iter().any(|peer| peer.id == id && peer.is_recognized)
    }
    pub fn set_links(&mut self, linked: NodeSet) {
        self.unlinked = NodeSet(!linked.0);
    }
    /// Resets the back-off of statuses, because the link is new and the peer may answer again.
    pub fn lost(&mut self, id: NodeId) {
        if let Some(peer) = self.get(id) {
            (peer.unanswered, peer.next_status) = (0, Instant::ZERO);
        }
    }

    /// Forgets the state of a peer that is rebuilding in incarnation `boot`. Returns false if that was done
    /// before. `last` is the end of this replica's log.
    pub fn forget(&mut self, id: NodeId, boot: u64, last: Slot) -> bool {
        let Some(peer) = self.get(id).filter(|peer| peer.forgotten.0 < boot) else { return false };
        let Peer { generation, is_recognized, epoch, .. } = *peer;
        // The writes in `at_reset`, which this replica must catch up with, may have been lost with the peer's
        // state.
        let at_reset = peer.at_reset.as_ref().map(|_| VersionVector::default());
        *peer = Peer {
            id,
            generation,
            is_recognized,
            epoch,
            forgotten: (boot, last),
            at_reset,
            ..Peer::default()
        };
        true
    }
    /// Returns where this replica's log ended when it forgot the peer's state for the incarnation `boot`.
    pub fn forgotten_at(&self, id: NodeId, boot: u64) -> Option<Slot> {
        self.iter().find(|peer| (peer.id, peer.forgotten.0) == (id, boot)).map(|peer| peer.forgotten.1)
    }
    /// Records that a peer has forgotten this replica's lost state. `vector` is the peer's vector at that
    /// moment.
    pub fn confirm_reset(&mut self, id: NodeId, vector: VersionVector) {
        if let Some(peer) = self.get(id).filter(|peer| peer.at_reset.is_none()) {
            // The peer may have acknowledged a status that it has forgotten since.
            (peer.acknowledged, peer.acknowledged_stage, peer.at_reset) = (0, Stage::Unknown, Some(vector));
        }
    }

    /// Records the offer of a node's former replica. The node's new replica has not started, so it has
    /// nothing that a joining replica must wait for.
    pub fn receive_offer(&mut self, from: NodeId, offered: &VersionVector) {
        if let Some(peer) = self.get(from).filter(|peer| !peer.is_recognized) {
            peer.offered = offered.get(from);
            peer.first.get_or_insert_default();
        }
    }

    /// Records a peer's status. `clock` is this replica's time, at which the peer's reported time is capped.
    pub fn receive_status(&mut self, from: NodeId, status: Status, clock: Stamp) {
        self.lost(from);
        let epoch = self.epoch;
        let Some(peer) = self.get(from) else { return };
        if status.generation != u64::from(peer.generation) {
            peer.is_recognized &= status.generation < u64::from(peer.generation);
            return;
        }
        (peer.is_recognized, peer.epoch) = (true, peer.epoch.max(status.epoch));
        let is_newest = status.vector.covers(&peer.vector);
        peer.vector.merge(&status.vector);
        peer.wants_reply |= status.wants_reply;
        if status.epoch == epoch {
            // A clock that is ahead can be corrected, and its replica then accepts renewals of deadlines
            // again. So a time counts only together with the writes that were reported with it.
            if is_newest {
                peer.time = status.time.min(clock);
            }
            peer.stage = peer.stage.max(status.stage);
            peer.acknowledged = peer.acknowledged.max(status.acknowledged);
            peer.acknowledged_stage = peer.acknowledged_stage.max(status.acknowledged_stage);
            peer.first.get_or_insert(status.vector);
        }
    }

    /// Sends `own`, with the per-peer fields filled in, to each peer that needs a status. Unless
    /// `is_level_4`, a peer may understand only `Message::Status`.
    pub fn send_statuses(
        &mut self,
        now: Instant,
        own: &Status,
        awaited: Awaited,
        is_level_4: bool,
        out: &mut Outbox,
    ) {
        for peer in &mut self.all {
            let (acknowledged, wants_reply) = (peer.vector.total(), peer.owes_status(awaited));
            if self.unlinked.contains(peer.id) || now < peer.next_status || !(wants_reply || peer.wants_reply)
            {
                continue;
            }
            let status = Status { acknowledged, acknowledged_stage: peer.stage, wants_reply, ..own.clone() };
            let packet = match is_level_4 {
                true => Control::Status(status).packet(),
                false => Message::Status { vector: status.vector, acknowledged, wants_reply }.packet(),
            };
            out.send(Target::One(peer.id), packet);
            peer.wants_reply = false;
            peer.unanswered = SILENT_TICKS_MAX.min(peer.unanswered + 1);
            peer.next_status = now.after(TICK * peer.unanswered);
        }
    }

    /// Updates each peer's confirmed vector. Call it after `own` or a peer's vector has changed.
    ///
    /// Peers in another epoch are skipped, because they may exchange writes with a replica that this one does
    /// not count. A former host reports nothing, so its writes count as those of each peer that has them.
    /// Such writes may carry the position of a host that has joined since.
    pub fn confirm(&mut self, own: &VersionVector) {
        for peer in self.all.iter_mut().filter(|peer| peer.epoch == self.epoch) {
            let is_peers_write = |dot: &Dot| dot.node == peer.id || !self.initial.contains(dot.node);
            if peer.vector.iter().filter(is_peers_write).all(|dot| own.contains(dot)) {
                peer.confirmed.clone_from(&peer.vector);
                peer.confirmed_time = peer.time;
            }
        }
    }

    /// The time that every host has passed, and before which no write is still to arrive.
    pub fn horizon(&self, own: Stamp) -> Stamp {
        self.iter().map(|peer| peer.confirmed_time).fold(own, Stamp::min)
    }

    /// Returns the causally stable writes: every member has them, and no write that is still to arrive is
    /// concurrent with them.
    pub fn stable(&self, own: &VersionVector) -> VersionVector {
        let mut stable = own.clone();
        if !canary::on(Canary::TombstoneCollectedEarly) {
            self.iter().for_each(|peer| stable.intersect(&peer.confirmed));
        }
        stable
    }

    /// Chooses the source of a repair: the peer that this replica has lagged behind for longest, if that is
    /// long enough. A replica without a state uses only a peer in its own epoch, which keeps its tombstones
    /// for this replica.
    pub fn source(&mut self, now: Instant, delivered: &VersionVector, has_state: bool) -> Option<NodeId> {
        for peer in &mut self.all {
            peer.lag.take_if(|(missing, _)| delivered.covers(missing));
            if peer.lag.is_none() && !delivered.covers(&peer.vector) {
                peer.lag = Some((peer.vector.clone(), now.after(REPAIR_AFTER)));
            }
        }
        let linked = self.linked().filter(|peer| has_state || Stage::Empty < peer.stage);
        let first = linked.filter_map(|peer| Some((peer.lag.as_ref()?.1, peer.id))).min();
        first.filter(|(due, _)| *due <= now).map(|(_, id)| id)
    }

    pub fn postpone_source(&mut self, now: Instant, id: NodeId) {
        if let Some((_, due)) = self.get(id).and_then(|peer| peer.lag.as_mut()) {
            *due = now.after(FAILED_SOURCE_PAUSE);
        }
    }

    /// Whether a connected peer needs a status, or has writes that this replica lacks.
    pub fn have_work(&self, awaited: Awaited, delivered: &VersionVector) -> bool {
        self.linked()
            .any(|peer| peer.wants_reply || peer.owes_status(awaited) || !delivered.covers(&peer.vector))
    }
}

//! How replicas join and leave an eventually consistent group. The catalog decides which nodes hold a replica
//! (the *hosts*), and each replica follows it at its own pace.
//!
//! A *repair* fetches the writes that a replica lacks from one peer, the *source*. A *status* is the message
//! in which a replica reports its version vector (its *vector*) to a peer.
//!
//! - A joining replica copies a whole state by a repair before it merges any update. An update alone could
//!   bring a value whose tombstone the others have collected.
//! - It continues the write counter of its position (node id). If that position had an earlier holder, any
//!   host may have writes of that holder, so the joining replica writes only once it has caught up with all
//!   hosts.
//! - A leaving replica *closes*, which means that it stops accepting writes. It is done when the remaining
//!   members that it can reach have all its writes.
//!
//! The node derives the hosts and an increasing *epoch* from the class's placement in the catalog, and gives
//! them to the core. A status names its sender's epoch, generation (the number of earlier holders of its
//! position) and stage: empty, catching up, ready or closed. A *move*, which is a change of hosts, ends when
//! every joining replica and every running host reports no obstacle. A member that is down follows later.
//!
//! Each risk is followed by its defence:
//!
//! - A joining replica gets a value, but never its collected tombstone. It merges nothing before its first
//!   repair. The source of that repair must be in its epoch, and therefore waits for it before collecting.
//! - A member with an old catalog collects tombstones without waiting for a joining replica, or passes on a
//!   late write of a removed host. Only statuses of the replica's own epoch count for stability. The replica
//!   must also have the writes of former hosts that those statuses name.
//! - A replica falls back to an earlier epoch. It sends no status until it has applied an entry that follows
//!   the catalog in its log.
//! - Two holders of a position use the same dot (position and counter). The new holder continues the counter
//!   only once it has all that each host had on entering the epoch. An `Admit` entry records that. Version
//!   vectors therefore never exceed 63 entries.
//! - The old replica at a reused position still runs. Packets count only after a status with the expected
//!   generation.
//! - A leaving replica accepts a write after its handover. It closes first, and is closed after a restart. If
//!   all members leave, they close when a joining replica is ready.

use super::Eventual;
use crate::Outbox;
use crate::merging::{Hosts, Obstacle, Service};
use quorate_core::base::Slot;
use quorate_core::wire::crdt::VersionVector;
use quorate_core::wire::crdt::control::{Control, Stage};

/// This replica's part in the changes of members.
#[derive(Default)]
pub(super) struct Transition {
    /// The slot of the first entry under the current hosts. Once it is applied, their catalog is durable, and
    /// the store's vector includes all that this replica has accepted from former hosts.
    entered: Option<Slot>,
    /// `Empty`, `CatchingUp` or `Ready`, once the store has reported.
    joined: Stage,
    /// The slot of the last `Control::Admit`.
    admission: Slot,
    /// Whether this replica has stopped accepting writes, or is about to.
    is_closing: bool,
    /// Once the replica has closed, the slot after which no client's batch follows.
    closed: Option<Slot>,
    /// The store's vector at the slot `closed`. The current vector keeps growing with the other members'
    /// writes, so they might never catch up with that one.
    to_hand_over: Option<VersionVector>,
}

impl Eventual {
    pub(super) fn follow_hosts(&mut self, hosts: Hosts) {
        if hosts.epoch <= self.hosts.epoch {
            return;
        }
        self.peers.follow(self.me, &hosts);
        self.delivery.drop_held();
        (self.hosts, self.repair, self.transition.entered) = (hosts, None, None);
        self.transition.to_hand_over = None;
        // If all members leave, they keep serving until a successor can. But after a restart, this replica
        // may already have reported its last write, so it closes at once.
        let is_needed = self.hosts.goal.and(self.hosts.current).is_empty() && self.store.is_some();
        self.transition.is_closing |= self.is_leaving() && !is_needed;
    }

    /// From now on this replica accepts no writes.
    pub(super) fn close(&mut self) {
        self.transition.is_closing = true;
    }

    fn is_leaving(&self) -> bool {
        !self.hosts.goal.contains(self.me)
    }
    /// Whether this replica may write. An initial member always may, unless it is rebuilding. Any other
    /// replica may once its store has applied an `Admit` entry.
    pub(super) fn is_admitted(&self) -> bool {
        self.generation == 0 && !self.is_rebuilding
            || self.report.is_some_and(|report| report.is_admitted == Some(true))
    }
    /// Whether it is known that no earlier replica had this position.
    fn has_new_position(&self) -> bool {
        !self.is_rebuilding && !self.hosts.current.or(self.hosts.retired).contains(self.me)
    }
    /// Whether this replica has a state to merge updates into: it is an initial member, or has copied one.
    pub(super) fn has_state(&self) -> bool {
        Stage::Empty < self.transition.joined
    }
    /// Whether to accept a client's batch. A node stops sending batches when `current_service` says so, but
    /// some may already be on their way to the core.
    pub(super) fn accepts_batches(&self) -> bool {
        self.is_admitted() && self.transition.closed.is_none()
    }

    pub(super) fn current_service(&self) -> Service {
        match () {
            _ if self.transition.is_closing => Service::Forwarded,
            _ if self.is_admitted() => Service::Local,
            _ if self.store.is_none() && self.has_space => Service::Undecided,
            _ => Service::Forwarded,
        }
    }

    /// Returns the stage to report. It is `Unknown` until the first entry of the current epoch has been
    /// applied.
    pub(super) fn stage(&self) -> Stage {
        match () {
            _ if !self.transition.entered.is_some_and(|slot| self.log.is_applied(slot)) => Stage::Unknown,
            _ if self.has_state() && self.transition.to_hand_over.is_some() => Stage::Closed,
            _ => self.transition.joined,
        }
    }

    /// Logs the first entry after a start or in a new epoch, unless that is done already.
    pub(super) fn enter_epoch(&mut self, out: &mut Outbox) {
        if self.transition.entered.is_none() {
            self.reset_store(out);
            self.transition.entered = Some(self.log.last());
        }
    }

    /// Advances joining and leaving. A leaving replica closes once a remaining member is ready, and then
    /// fixes the writes that it must hand over.
    pub(super) fn advance_transition(&mut self, out: &mut Outbox) {
        self.join(out);
        if self.is_leaving() {
            let mut successors = self.peers.linked().filter(|peer| self.hosts.goal.contains(peer.id));
            self.transition.is_closing |= successors.any(|peer| peer.stage == Stage::Ready);
        }
        if self.transition.is_closing
            && self.log.is_applied(*self.transition.closed.get_or_insert(self.log.last()))
            && let Some(store) = &self.store
        {
            self.transition.to_hand_over.get_or_insert_with(|| store.vector.clone());
        }
    }

    /// Updates this replica's stage from what its store and peers report. Logs an `Admit` entry when that
    /// changes whether the store may accept writes.
    fn join(&mut self, out: &mut Outbox) {
        let Some(store) = &self.store else { return };
        let own = &store.vector;
        let has_state = || {
            let mut sources = self.peers.iter().filter(|peer| Stage::Empty < peer.stage);
            self.has_state() || 0 < own.total() || sources.any(|peer| peer.vector.total() == 0)
        };
        let is_caught_up = || self.peers.linked().all(|peer| peer.was_covered_by(own));
        let stage = match () {
            _ if self.is_remembered() => Stage::Empty,
            _ if self.is_admitted() || self.hosts.current.contains(self.me) && !self.is_rebuilding => {
                Stage::Ready
            }
            // Below feature level 4, the store would write when a key expires.
            _ if self.report.is_none() || !has_state() => Stage::Empty,
            _ if is_caught_up() => Stage::Ready,
            _ => Stage::CatchingUp,
        };
        self.transition.joined = self.transition.joined.max(stage);
        let knows_counter =
            || self.has_new_position() || self.peers.iter().all(|peer| peer.was_covered_by(own));
        let is_ready = self.stage() == Stage::Ready && !self.is_remembered();
        let may_write = self.is_admitted() || (is_ready && knows_counter());
        let default = (self.generation == 0).then_some(true);
        if self.report.is_some_and(|report| report.is_admitted.or(default) != Some(may_write))
            && self.log.is_applied(self.transition.admission)
        {
            self.transition.admission = self.log.append_packet(Control::Admit(may_write).packet(), out);
        }
    }

    /// Returns what this replica still waits for before the move may end, if anything.
    pub(super) fn obstacle(&self) -> Option<Obstacle> {
        let stage = self.stage();
        let Some(store) = self.store.as_ref().filter(|_| stage != Stage::Unknown) else {
            return Some(Obstacle::Log);
        };
        let (staying, leaving): (Vec<_>, Vec<_>) =
            self.peers.linked().partition(|peer| self.hosts.goal.contains(peer.id));
        if self.is_leaving() {
            let owed = self.transition.to_hand_over.as_ref();
            let behind = staying.iter().find(|peer| owed.is_none_or(|owed| !peer.vector.covers(owed)));
            return match () {
                _ if stage == Stage::Empty => None,
                _ if staying.is_empty() => Some(Obstacle::NoSuccessor),
                _ => behind.map(|peer| Obstacle::HandOver(peer.id)),
            };
        }
        if stage < Stage::Ready || (self.has_new_position() && !self.is_admitted()) {
            return Some(Obstacle::Copy);
        }
        let open = leaving.iter().find(|peer| {
            !matches!(peer.stage, Stage::Empty | Stage::Closed) || !store.vector.covers(&peer.vector)
        });
        open.map(|peer| Obstacle::Leaver(peer.id))
    }
}

//! Joining and leaving. The catalog decides who the hosts are, and each replica follows at its own pace.
//!
//! - A joiner copies a whole state by a repair before it merges any update. An update alone could bring a value whose tombstone the others
//!   have collected.
//! - It continues the counter of its position. If that position had an earlier holder, any host may have writes of that one, so the joiner
//!   writes only once it has caught up with all of them.
//! - A leaver stops accepting writes, and is done when the remaining members that it can reach have all that it has.
//!
//! The node derives the *hosts* and a rising *epoch* from the class's placement in the catalog, and gives them to the core. A status names
//! its sender's epoch, generation and stage: empty, catching up, ready or closed. A move ends when every joiner and every running host
//! reports no obstacle. A member that is down follows later.
//!
//! Each risk is followed by its defence:
//!
//! - A joiner gets a value, but never its collected tombstone. It merges nothing before its first repair, whose source must be in its epoch
//!   and so waits for it before collecting.
//! - A member with an old catalog collects without a joiner, or passes on a late write of a removed host. Only statuses of the replica's
//!   own epoch count for stability. It must also have the writes of former hosts that they name.
//! - A replica falls back to an earlier epoch. It sends no status before an entry that follows the catalog in its log is applied.
//! - Two holders of a position use one dot. The new one continues the counter once it has all that each host had on entering the epoch. An
//!   `Admit` entry records that. Vectors therefore never exceed 63 entries.
//! - The old replica at a reused position still runs. Packets count only after a status with the expected generation.
//! - A leaver accepts a write after its handover. It closes first, and starts closed. If all members leave, they close when a joiner is
//!   ready.

use super::Eventual;
use crate::Outbox;
use crate::merging::{Hosts, Obstacle, Service};
use quorate_core::base::Slot;
use quorate_core::wire::crdt::VersionVector;
use quorate_core::wire::crdt::control::{Control, Stage};

/// This replica's part in the changes of members.
#[derive(Default)]
pub(super) struct Transition {
    /// The first entry under the current hosts. Once it is applied, their catalog is durable, and the store's vector includes all that
    /// this replica has taken from former hosts.
    entered: Option<Slot>,
    /// `Empty`, `CatchingUp` or `Ready`, once the store has reported.
    joined: Stage,
    /// The slot of the last `Control::Admit`.
    admission: Slot,
    is_closing: bool,
    /// No batch of a client follows this slot.
    closed: Option<Slot>,
    /// The vector after that slot. The members may never catch up with the current one, which grows with their own writes.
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
        // If all members leave, they serve until a successor can. After a restart this replica may have reported its last write already.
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
    pub(super) fn is_admitted(&self) -> bool {
        self.generation == 0 && !self.is_rebuilding
            || self.report.is_some_and(|report| report.is_admitted == Some(true))
    }
    /// Whether it is known that no earlier replica had this position.
    fn has_new_position(&self) -> bool {
        !self.is_rebuilding && !self.hosts.current.or(self.hosts.retired).contains(self.me)
    }
    pub(super) fn has_state(&self) -> bool {
        Stage::Empty < self.transition.joined
    }
    /// A node stops sending its batches when `current_service` says so, but those of the same burst still arrive.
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

    /// `Unknown` until this replica may speak for the current epoch.
    pub(super) fn stage(&self) -> Stage {
        match () {
            _ if !self.transition.entered.is_some_and(|slot| self.log.is_applied(slot)) => Stage::Unknown,
            _ if self.has_state() && self.transition.to_hand_over.is_some() => Stage::Closed,
            _ => self.transition.joined,
        }
    }

    /// Logs the first entry of an incarnation or an epoch.
    pub(super) fn enter_epoch(&mut self, out: &mut Outbox) {
        if self.transition.entered.is_none() {
            self.reset_store(out);
            self.transition.entered = Some(self.log.last());
        }
    }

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

//! Decides when the store of an eventually consistent group may delete tombstones and expired keys:
//! tombstones once they are stable, and expired keys once no replica can renew them.
//!
//! A tombstone makes a deletion visible to a repair, and wins against earlier concurrent values. It can be
//! deleted once it is *stable*: every member has reported a version vector that covers it, and this replica
//! has that member's own writes up to that report. The core logs the stable vector in a `Collect` entry. A
//! tombstone also waits until the values that it has defeated are stable, and stays as long as it resets the
//! running total of a live counter.
//!
//! An expired key is only *hidden* at first. Each status carries the time up to which its vector includes the
//! sender's writes. The receiver caps that time at its own clock, so one fast clock confirms nothing early.
//! The *horizon* is the earliest of these times. A `Reclaim` entry deletes the hidden keys whose deadline is
//! stable and not after the horizon. A group's only member uses the time that a majority of the nodes has
//! reached.

use super::Eventual;
use crate::Outbox;
use crate::merging::Service;
use quorate_core::base::{Slot, Stamp};
use quorate_core::wire::crdt::control::Control;
use quorate_core::wire::crdt::{Message, VersionVector};

#[derive(Default)]
pub(super) struct Collection {
    /// The stable writes of the last collection of tombstones, and its slot.
    collected: (VersionVector, Slot),
    /// The horizon of the last deletion of expired keys, and its slot.
    reclaimed: (Stamp, Slot),
}

impl Eventual {
    /// The stable writes, if the store may be able to collect tombstones with them.
    pub(super) fn collectable(&self) -> Option<VersionVector> {
        let store = self.store.as_ref().filter(|store| 0 < store.tombstones && self.has_space)?;
        let stable = self.peers.stable(&store.vector);
        (store.is_collecting || stable != self.collection.collected.0).then_some(stable)
    }

    /// Logs a `Collect` entry, if there are tombstones to delete and the previous one has been applied.
    pub(super) fn collect(&mut self, out: &mut Outbox) {
        if self.log.is_applied(self.collection.collected.1)
            && let Some(stable) = self.collectable()
        {
            let slot = self.log.append_packet(Message::Collect(stable.clone()).packet(), out);
            self.collection.collected = (stable, slot);
        }
    }

    /// Returns the time that this replica has certainly reached. A group's only replica has no peer to
    /// confirm its clock, and relies on the clocks of the other nodes.
    fn reached_time(&self) -> Stamp {
        match self.hosts.replicas.len() {
            1 => self.time_bounds.map_or(Stamp::ZERO, |bounds| bounds.earliest.min(self.log.timestamp())),
            _ => self.log.timestamp(),
        }
    }

    /// Returns the deadline that the peers must pass before the store can delete a hidden key, if all peers
    /// are connected.
    pub(super) fn awaited_deadline(&self) -> Option<Stamp> {
        let (deadline, _) = self.report?.first_expired?;
        let may_write = self.has_space && self.current_service() == Service::Local;
        (may_write && deadline <= self.reached_time() && self.peers.are_all_linked()).then_some(deadline)
    }

    /// Whether the store's last deletion of expired keys stopped at its work limit, so that another one is
    /// needed.
    pub(super) fn is_reclaiming(&self) -> bool {
        self.awaited_deadline().is_some_and(|deadline| deadline <= self.collection.reclaimed.0)
    }

    /// Logs a `Reclaim` entry, if the earliest hidden key can be deleted and the previous such entry has been
    /// applied.
    pub(super) fn reclaim(&mut self, out: &mut Outbox) {
        let first = self.awaited_deadline().and(self.report).and_then(|report| report.first_expired);
        let Some(((deadline, dot), store)) = first.zip(self.store.as_ref()) else { return };
        let (horizon, stable) = (self.peers.horizon(self.reached_time()), self.peers.stable(&store.vector));
        if deadline <= horizon && stable.contains(dot) && self.log.is_applied(self.collection.reclaimed.1) {
            let slot = self.log.append_packet(Control::Reclaim { horizon, stable }.packet(), out);
            self.collection.reclaimed = (horizon, slot);
        }
    }
}

//! The shard's part in a protocol switch: replaces a group's core, and keeps the input of other eras away
//! from each core. An *era* is the period in which a group runs one protocol, and its log ends at a *stop
//! slot*.

use super::Shard;
use crate::replica::group::GroupReplica;
use crate::replica::route::Dispatch;
use quorate_catalog::switch::tagged;
use quorate_consensus::{Input, ProtocolExt, ReadAt};
use quorate_core::base::{GroupId, Instant, NodeId, NodeSet, Slot, Ticket};
use quorate_core::machine::era::{self, EraState};
use quorate_core::wire::{Entry, Record};
use std::ops::Range;

/// The era of a group's core.
pub(in crate::replica) struct ReplicaEra {
    pub number: u32,
    /// The slots that can belong to this era.
    slots: Range<Slot>,
    /// Whether the store has no state of this era yet, so that the replica only waits for a state transfer.
    pub is_empty: bool,
    /// Whether the log may have reached its stop slot. If so, only the store knows whether a batch has taken
    /// effect, and leases are not used.
    is_closing: bool,
    /// Whether the store has reported the stop slot, so that this node's batches wait for the next core.
    pub is_stopped: bool,
    /// The last slot that was passed to the store. `has_backlog` is set if the core had committed more after
    /// its last turn.
    delivered: Slot,
    has_backlog: bool,
    /// The attempt of this node's vote for the next era, while it waits to be sent.
    vote: Option<u32>,
    has_voted: bool,
    /// The members that are known to run this era.
    entered: NodeSet,
    /// Read indexes that may be after the stop slot, held until the store has reached them.
    reads: Vec<ReadAt>,
}

impl ReplicaEra {
    /// An era whose state the store does not have, unless it is the first.
    pub fn new(number: u32) -> ReplicaEra {
        ReplicaEra {
            number,
            slots: Slot::ZERO..Slot(u64::MAX),
            is_empty: 0 < number,
            is_closing: false,
            is_stopped: false,
            delivered: Slot::ZERO,
            has_backlog: false,
            vote: None,
            has_voted: false,
            entered: NodeSet::default(),
            reads: Vec::new(),
        }
    }

    /// Whether the core may be informed of a state or a snapshot at `slot`.
    #[inline]
    pub fn has(&self, slot: Slot) -> bool {
        !self.is_empty && self.slots.contains(&slot)
    }
    /// Whether no other era can have begun, as far as a leader can tell.
    #[inline]
    pub(super) fn allows_leases(&self) -> bool {
        !self.is_closing && !self.has_backlog
    }
    /// Whether a committed batch certainly reaches the state machine.
    #[inline]
    pub fn is_open(&self) -> bool {
        !self.is_closing
    }

    /// Records that an entry is passed to the store.
    #[inline]
    pub(super) fn note_delivered(&mut self, entry: &Entry, me: NodeId) {
        self.delivered = entry.slot;
        if entry.origin.lane == era::LANE && entry.origin.boot == u64::from(self.number) + 1 {
            self.is_closing = true;
            self.has_voted |= entry.origin.node == me;
        }
    }

    fn follow_store(&mut self, state: EraState) {
        if state.number == self.number {
            if std::mem::take(&mut self.is_empty) {
                self.slots.start = state.base;
            }
            self.is_stopped = state.stop_slot.is_some();
            self.is_closing |= self.is_stopped;
        }
    }
}

impl<E: ProtocolExt> GroupReplica<E> {
    /// Called at the end of a turn. The stop slot may be among the entries that the core has committed but
    /// not yet delivered.
    #[inline]
    pub(super) fn note_backlog(&mut self) {
        self.era.has_backlog = self.era.delivered.max(self.applied) < self.engine.commit();
    }

    /// Keeps only the read indexes that are known to be before the stop slot. The next core answers the other
    /// reads. If the next era has different members, the two eras' quorums need not share a correct member,
    /// so this core could miss the next era's writes.
    #[inline]
    pub(super) fn hold_reads_at_stop(&mut self, granted: &mut Vec<ReadAt>) {
        if self.era.is_closing && self.capabilities.changes_keys_by_era() {
            self.era.reads.append(granted);
            let reached = self.era.reads.extract_if(.., |read| read.slot <= self.applied);
            granted.extend(reached.filter(|_| !self.era.is_stopped));
        }
    }

    /// This node's vote for the next era, once there is a node to send it to.
    #[inline]
    pub(super) fn take_era_vote(&mut self) -> Option<Dispatch> {
        let (attempt, to) = (self.era.vote?, self.proposer()?);
        self.era.vote = None;
        Some(Dispatch { to, attempt, batch: era::vote(self.route.origin().node, self.era.number + 1) })
    }
}

impl<E: ProtocolExt> Shard<E> {
    /// The id under which the group's records are logged.
    #[inline]
    pub(in crate::replica) fn log_id(&self, group: GroupId) -> GroupId {
        self.eras.get(&group).map_or(group, |era| tagged(group, *era))
    }
    /// Forgets the eras of dropped groups. No record may be waiting.
    pub(in crate::replica) fn forget_dropped_eras(&mut self) {
        self.eras.retain(|group, _| self.replicas.contains_key(group));
    }

    /// Sets the era of a core that was just added, whose store is at `state`.
    pub(in crate::replica) fn set_era(&mut self, group: GroupId, number: u32, state: EraState) {
        let Some(replica) = self.replicas.get_mut(&group) else { return };
        replica.era = ReplicaEra::new(number);
        replica.era.follow_store(state);
        match number {
            0 => self.eras.remove(&group),
            _ => self.eras.insert(group, number),
        };
    }

    /// Records that the store is at `state`, and has applied this node's batches up to `settled`. Must be
    /// called before `applied`.
    #[inline]
    pub(in crate::replica) fn follow_store(&mut self, group: GroupId, state: EraState, settled: u64) {
        let Some(replica) = self.replicas.get_mut(&group) else { return };
        replica.era.follow_store(state);
        if replica.era.is_closing {
            replica.route.settle(settled);
        }
    }

    /// Sends this node's vote for the next era, unless it is committed. The caller repeats it.
    pub(in crate::replica) fn vote_for_era(&mut self, now: Instant, group: GroupId, attempt: u32) {
        if let Some(replica) = self.replicas.get_mut(&group).filter(|replica| !replica.era.has_voted) {
            replica.era.vote = Some(attempt);
            self.step(now, group, Input::Wake);
        }
    }

    /// Makes the core log its decisions, and returns the ticket at which they are durable.
    pub(in crate::replica) fn log_decisions(&mut self, group: GroupId) -> Ticket {
        if let Some(replica) = self.replicas.get_mut(&group) {
            self.outbox.enter(group);
            replica.engine.log_decisions(&mut self.outbox);
        }
        self.outbox.last_ticket()
    }
    /// Whether all records up to `ticket` count as durable.
    pub(in crate::replica) fn is_durable(&self, ticket: Ticket) -> bool {
        ticket <= self.durable
    }
    /// Logs records that no core has written, and returns the ticket at which they are durable.
    pub(in crate::replica) fn log(&mut self, records: impl IntoIterator<Item = Record>) -> Ticket {
        records.into_iter().for_each(|record| _ = self.outbox.append(record));
        self.outbox.last_ticket()
    }

    /// Hides the slots from `base` on from the current core, because the store is about to begin the next era
    /// there.
    pub(in crate::replica) fn end_era_before(&mut self, group: GroupId, base: Slot) {
        if let Some(replica) = self.replicas.get_mut(&group) {
            replica.era.slots.end = base;
        }
    }

    /// Gives the group the core of another era, which has replayed `records`. Outstanding requests go to the
    /// new core. Must be called between two turns, and be followed by `set_era`.
    pub(in crate::replica) fn replace_core(
        &mut self,
        group: GroupId,
        (engine, records): (E, Vec<Record>),
        (members, memory_max): (NodeSet, u64),
    ) {
        let Some(mut old) = self.replicas.remove(&group) else { return };
        old.fold_timings(&mut self.past_timings);
        self.gate.forget(group);
        self.offload.iter_mut().for_each(|offload| offload.forget(group));
        // The new log is created before the old one is dropped, so a restart never runs the old era without
        // its records.
        self.log(records.into_iter().chain([Record::Drop { group: self.log_id(group) }]));
        self.add_with(group, engine, members, memory_max);
        self.replicas.get_mut(&group).expect("it was just added").take_requests_of(*old);
    }

    /// Records that a member has entered this core's era. The member may have dropped earlier messages, so
    /// the core resends them.
    pub(in crate::replica) fn note_entered(&mut self, now: Instant, group: GroupId, peer: NodeId) {
        let replica = self.replicas.get_mut(&group).filter(|replica| replica.members().contains(peer));
        if replica.is_some_and(|replica| replica.era.entered.insert(peer)) {
            self.step(now, group, Input::Lost { peer });
        }
    }

    /// Wakes a new or idle core, which would otherwise delay electing a leader.
    pub(in crate::replica) fn wake(&mut self, now: Instant, group: GroupId) {
        self.step(now, group, Input::Wake);
    }
}

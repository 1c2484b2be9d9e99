//! Generates client requests, applies decided entries and checks the replies.

use super::group::{FIRST, Group, ReplicaIndex};
use super::node::id_of;
use super::{Event, World};
use crate::check::isolation;
use crate::coverage::Reached;
use crate::host::Effect;
use crate::host::disk::Snapshot;
use bytes::Bytes;
use quorate_consensus::{ProtocolExt, StateTransfer};
use quorate_core::base::{Body, Digest, Instant, NodeId, Slot};
use quorate_core::wire::hop::{Answer, Demand, Digested, Failure};
use std::collections::BTreeMap;

/// The size of a write in bytes.
const VALUE_BYTES: u64 = 16;

/// The state of a node's front end during one incarnation.
#[derive(Default)]
pub struct FrontEnd {
    /// The sequence number of the last write.
    sequence: u64,
    /// The id of the last read.
    read: u64,
    /// The pending writes, each with the highest slot that clients had observed when it was sent.
    pub writes: BTreeMap<u64, Slot>,
    /// The same as `writes`, for pending reads.
    pub reads: BTreeMap<u64, Slot>,
    /// Writes that were acknowledged.
    pub written: u64,
    /// Reads that were answered.
    pub answered: u64,
}

impl FrontEnd {
    /// Forgets the writes up to `last`, which took effect through a leader's snapshot and get no replies.
    pub fn superseded(&mut self, last: u64) {
        self.writes = self.writes.split_off(&(last + 1));
    }
    /// Whether no request is pending.
    pub fn is_quiet(&self) -> bool {
        self.writes.is_empty() && self.reads.is_empty()
    }
}

impl World {
    /// Iterates over the nodes that have acknowledged a client's write to group 1 since their last start.
    pub(super) fn served(&self) -> impl Iterator<Item = NodeId> {
        let all = self.places(FIRST, u64::MAX);
        all.filter(|place| 0 < self.store(*place).front_end.written).map(|place| id_of(place.node))
    }

    /// Sends a random client request, with the run's request probability.
    pub(super) fn maybe_send_request(&mut self) {
        let dice = &mut self.dice.clients;
        if !dice.chance(self.swarm.request_per_mille, 1000) {
            return;
        }
        let group = match &self.layout {
            None => FIRST,
            Some(layout) if self.now < layout.lull_until => return,
            Some(_) => dice.below(self.groups.len() as u64) as usize,
        };
        let Group { replicas, shard, is_busy, .. } = &self.groups[group];
        let at = dice.below(replicas.len() as u64) as usize;
        let is_read = dice.chance(self.swarm.reads_of_ten, 10);
        let place = ReplicaIndex { group, node: replicas[at].index, shard: *shard, at };
        let is_quiescent = self.engine(place).is_some_and(ProtocolExt::is_quiescent);
        if *is_busy && self.send_request(place, is_read) && is_quiescent {
            self.saw(Reached::Woken);
        }
    }

    /// Sends a client request to a node. Returns false if the node cannot accept one now.
    pub(super) fn send_request(&mut self, place: ReplicaIndex, is_read: bool) -> bool {
        let (node, group) = (&self.nodes[place.node], &self.groups[place.group]);
        let (hosted, id) = (&node.shards[place.shard], group.id);
        // A front end may route to a group that its shard has dropped.
        let has_space = hosted.shard.has_space(id) || group.is_dropped_in(hosted.catalog);
        if !node.is_up || node.is_paused || !has_space || self.is_full(place.node, place.shard) {
            return false;
        }
        let read = is_read.then(|| self.draw_read(place));
        let Group { replicas, stores, checks, .. } = &mut self.groups[place.group];
        let (front_end, invoked) = (&mut stores[place.at].front_end, checks.linearizability.invoked());
        let request = if let Some((mode, invoked)) = read {
            front_end.read += 1;
            front_end.reads.insert(front_end.read, invoked);
            Demand::read(front_end.read, Bytes::new(), mode)
        } else {
            front_end.sequence += 1;
            front_end.writes.insert(front_end.sequence, invoked);
            let dice = &mut self.dice.clients;
            let (key, value) = (dice.below(8) as u8, dice.next_u64());
            let body = Body::new([[key; 8], value.to_le_bytes()].concat().into());
            checks.validity.asked(replicas[place.at].origin(), body.digest());
            Demand::Write { sequence: front_end.sequence, body, growth: 1, left: self.now }
        };
        if let Some(trace) = self.tracing_at(place) {
            trace.request(&request);
        }
        let now = self.local(place.node);
        self.shard_mut(place).submit(now, id, request);
        self.touch(place.node, place.shard);
        true
    }

    /// Applies some decided entries and replies to clients. The store finishes the entries decided before its
    /// group was dropped.
    pub(super) fn apply(&mut self, place: ReplicaIndex) {
        let count = 1 + self.dice.times.below(20) as usize;
        let effects = self.replica_mut(place).apply(count);
        let mut digests = Vec::new();
        let is_follower =
            !self.engine(place).is_some_and(|core| core.is_leader() || core.capabilities().is_leaderless());
        let is_correct = !self.is_corrupted(place);
        for effect in effects {
            let Group { replicas, stores, checks, .. } = &mut self.groups[place.group];
            let (host, front_end) = (&replicas[place.at], &mut stores[place.at].front_end);
            match effect {
                Effect::Applied(slot) if is_correct && slot == host.machine.applied => {
                    checks.applied(host, slot);
                }
                Effect::Applied(_) => (),
                // Nothing is guaranteed to the clients of a Byzantine node.
                Effect::Written { sequence, .. } if !is_correct => drop(front_end.writes.remove(&sequence)),
                Effect::Read { id } if !is_correct => drop(front_end.reads.remove(&id)),
                Effect::Written { sequence, slot } => {
                    checks.exactly_once.acknowledged(host.origin(), sequence, slot);
                    front_end.written += 1;
                    if let Some(invoked) = front_end.writes.remove(&sequence) {
                        checks.linearizability.wrote(invoked, slot);
                    }
                    self.saw(Reached::Written);
                    if let Some(trace) = self.tracing_at(place) {
                        trace.answers(format_args!("> write {sequence} answered at {slot}"));
                    }
                }
                Effect::Digested { slot, digest, keep } => digests.push((slot, digest, keep)),
                Effect::Read { id } => {
                    let invoked = front_end.reads.remove(&id).expect("a read is answered once");
                    front_end.answered += 1;
                    let slot = host.machine.applied;
                    checks.linearizability.read(invoked, slot);
                    self.saw(if is_follower { Reached::FollowerRead } else { Reached::Read });
                    if let Some(trace) = self.tracing_at(place) {
                        trace.answers(format_args!("> read {id} answered at {slot}"));
                    }
                }
            }
        }
        self.note_shown(place);
        self.store_mut(place).is_applying = false;
        self.fail_abandoned_reads(place);
        let (now, replica) = (self.local(place.node), self.replica(place));
        let (group, applied) = (replica.group, replica.machine.applied);
        self.shard_mut(place).applied(now, group, applied, 0, None);
        self.digested(place, digests);
        if self
            .engine(place)
            .is_some_and(|engine| engine.capabilities().state_transfer == StateTransfer::Trusted)
        {
            self.snapshot(place);
        }
    }

    /// Like a real store, fails the reads of a dropped group whose slot will never be applied.
    pub(super) fn fail_abandoned_reads(&mut self, place: ReplicaIndex) {
        for id in self.replica_mut(place).abandon_reads() {
            self.answer(place, &Answer::ReadFailed { id, why: Failure::NoGroup });
        }
    }

    /// Reports the requested digests to the core, and starts the snapshots that it asked for.
    fn digested(&mut self, place: ReplicaIndex, digests: Vec<(Slot, Digest, Option<Snapshot>)>) {
        let (now, group) = (self.local(place.node), self.replica(place).group);
        for (slot, digest, keep) in digests {
            self.shard_mut(place).digested(now, Digested { group, slot, digest });
            // New members start from the snapshot that ends an epoch, so it is made even while another one is
            // being saved.
            let ends_epoch =
                self.replica(place).machine.members.now().is_some_and(|(since, _)| *since == slot);
            if let Some(snapshot) = keep.filter(|_| ends_epoch || !self.store(place).is_snapshotting) {
                let at = self.after_us(20 * self.swarm.write_us_max);
                let store = self.store_mut(place);
                let at = at.max(Instant(store.snapshots_until.0 + 1));
                (store.is_snapshotting, store.snapshots_until, store.snapshot_at) = (true, at, slot);
                self.plan_at(at, place, Event::Snapshotted { snapshot });
            }
        }
    }

    /// Whether the store has applied as much as it may while a snapshot is being saved.
    pub(super) fn waits_for_snapshot(&self, place: ReplicaIndex) -> bool {
        let (store, applied) = (self.store(place), self.replica(place).machine.applied);
        let bytes = VALUE_BYTES * applied.0.saturating_sub(store.snapshot_at.0);
        store.is_snapshotting && self.groups[place.group].common.pbft.beside_snapshot_max() <= bytes
    }

    /// The store makes a snapshot, if one is due.
    fn snapshot(&mut self, place: ReplicaIndex) {
        let Group { id, replicas, stores, snapshot_every, .. } = &mut self.groups[place.group];
        let (machine, store) = (&replicas[place.at].machine, &mut stores[place.at]);
        if !store.is_snapshotting && store.snapshot_at.0 + *snapshot_every <= machine.applied.0 {
            store.is_snapshotting = true;
            store.snapshot_at = machine.applied;
            let snapshot = Snapshot { id: machine.id(*id), bytes: machine.save() };
            let at = self.after_us(20 * self.swarm.write_us_max);
            self.plan_at(at, place, Event::Snapshotted { snapshot });
        }
    }

    /// Handles a failure that the shard reports directly, without the store.
    pub(super) fn answer(&mut self, place: ReplicaIndex, answer: &Answer) {
        let (is_corrupted, origin) = (self.is_corrupted(place), self.replica(place).origin());
        let Group { id: group, stores, checks, .. } = &mut self.groups[place.group];
        let front_end = &mut stores[place.at].front_end;
        let (number, asked, why) = match *answer {
            Answer::WriteFailed { sequence, why } => {
                if why == Failure::Indeterminate || is_corrupted {
                    checks.coverage.saw(Reached::WriteUnknown);
                } else {
                    checks.exactly_once.refused(origin, sequence);
                    checks.coverage.saw(Reached::WriteRefused);
                }
                (sequence, front_end.writes.remove(&sequence), why)
            }
            Answer::ReadFailed { id, why } => {
                checks.coverage.saw(Reached::ReadRefused);
                (id, front_end.reads.remove(&id), why)
            }
            Answer::Group(_) => unreachable!("selectors were removed"),
            Answer::Vouched { .. } => unreachable!("these stores attest no replies"),
            Answer::Write { .. } | Answer::Read { .. } | Answer::Superseded { .. } => {
                unreachable!("the store answers these")
            }
        };
        checks.coverage.saw_times(Reached::NoGroup, (why == Failure::NoGroup).into());
        if self.layout.is_some() && !is_corrupted {
            isolation::answer(origin.node, *group, number, asked.is_some());
        }
    }
}

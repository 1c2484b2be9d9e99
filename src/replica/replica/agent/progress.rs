//! The shared counters that the replica agent exchanges with other agents for each group.

use super::{ObservedState, ReplicaAgent};
use crate::groups::status::ReplicaStatus;
use crate::groups::{Directory, Group, Handover};
use crate::replica::catch_up::CatchUp;
use crate::replica::invariants::{self, Observer};
use quorate_consensus::merging::Replication;
use quorate_consensus::{ConsensusStatus, ProtocolExt};
use quorate_core::base::{GROUP_ONE, GroupId, Instant, SharedCounter, Slot, Stamp, Tuning, lock};
use quorate_core::wire::crdt::Packets;
use quorate_core::wire::grouped::append_selected;
use quorate_core::wire::hop::{Keep, Opened, SnapshotId, SnapshotMeta};
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex};
use std::time::Duration;

/// How often a leader publishes its followers' progress: about as often as they reply.
const FOLLOWERS_PERIOD: Duration = Duration::from_millis(50);

/// One hosted group's counters.
pub(super) struct Progress {
    pub status: ReplicaStatus,
    pub handover: Handover,
    pub tuning: Option<Arc<Tuning>>,
    /// This and the next three are the store's counters: its last applied slot, its logical bytes, its next
    /// expiry, and the sequence number of this node's last applied batch.
    applied: SharedCounter,
    memory: SharedCounter,
    due: SharedCounter,
    settled: SharedCounter,
    /// The updates for the other replicas that the store has produced for the core to send, if the group is
    /// eventually consistent.
    packets: Option<Packets>,
    replication: Option<Arc<Mutex<Replication>>>,
    /// The last applied slot that the core knows of.
    pub applied_seen: Slot,
    catch_up: CatchUp,
    observer: Observer,
    /// A received snapshot that is durable, and that the store has yet to load.
    installing: Option<Box<(SnapshotId, u64, SnapshotMeta)>>,
}

impl Progress {
    /// The progress of group 1, whose log ends at `last`.
    pub fn of_first(observed: &ObservedState, status: ReplicaStatus, last: Slot) -> Progress {
        Progress::new(status, [&observed.applied, &observed.memory, &observed.due, &observed.settled], last)
    }
    pub fn of(
        Group { id, status, store, handover, class, tuning, .. }: &Group,
        directory: &Directory,
        last: Slot,
    ) -> Progress {
        let packets = class.protocol.capabilities().is_eventual().then(|| store.packets.clone());
        let counters = [&store.applied, &store.memory, &store.due, &store.settled];
        Progress {
            handover: handover.clone(),
            tuning: tuning.clone(),
            replication: packets
                .is_some()
                .then(|| directory.routes().latest().front_ends.add_replication(*id)),
            packets,
            ..Progress::new(status.clone(), counters, last)
        }
    }
    /// Resets the progress for the core of a new protocol, which must be informed of the store's state again.
    pub fn restart(&mut self) {
        (self.applied_seen, self.observer, self.installing) = (Slot::ZERO, Observer::default(), None);
    }
    fn new(status: ReplicaStatus, counters: [&SharedCounter; 4], last: Slot) -> Progress {
        let [applied, memory, due, settled] = counters.map(SharedCounter::clone);
        let (catch_up, observer) = (CatchUp::new(last), Observer::default());
        Progress {
            status,
            handover: Handover::default(),
            tuning: None,
            applied,
            memory,
            due,
            settled,
            packets: None,
            replication: None,
            applied_seen: Slot::ZERO,
            catch_up,
            observer,
            installing: None,
        }
    }
}

impl ReplicaAgent {
    /// Reports the stores' progress to their cores. Returns how many have advanced.
    pub(super) fn poll_stores(&mut self, now: Instant) -> usize {
        let (mut count, shard, all) = (0, &mut self.shard, &mut self.progress);
        self.applying.poll(|group| {
            let Some(progress) = all.get_mut(&group) else { return false };
            let applied = Slot(progress.applied.get());
            if progress.applied_seen < applied {
                progress.applied_seen = applied;
                for packet in progress.packets.iter().flat_map(Packets::take) {
                    self.tap.iter_mut().for_each(|tap| tap.observe_packet(group, &packet));
                    shard.receive(
                        now,
                        Stamp::ZERO,
                        Opened::assumed(shard.origin().node, group, packet.into()),
                    );
                }
                let due = Some(Stamp(progress.due.get())).filter(|due| due.0 != u64::MAX);
                if group != GROUP_ONE {
                    shard.follow_store(group, progress.handover.state(), progress.settled.get());
                }
                shard.applied(now, group, applied, progress.memory.get(), due);
                count += 1;
            }
            // The core learns of a snapshot only once it is the store's state, because the next commit continues from it.
            if let Some(installing) = progress.installing.take_if(|installing| installing.0.slot <= applied) {
                let (id, bytes, meta) = *installing;
                shard.installed(now, id, bytes, meta, progress.settled.get());
                count += 1;
            }
            let is_behind = || {
                shard
                    .replica(group)
                    .is_some_and(|replica| applied < replica.engine.commit() && !replica.engine.is_witness())
            };
            group == GROUP_ONE || progress.installing.is_some() || is_behind()
        });
        count
    }

    /// Called when the snapshot manager has made a received snapshot durable and passed it to the store.
    pub(super) fn begin_install(&mut self, now: Instant, id: SnapshotId, bytes: u64, meta: SnapshotMeta) {
        if let Some(progress) = self.progress.get_mut(&id.group) {
            progress.installing = Some(Box::new((id, bytes, meta)));
            self.applying.insert(id.group);
            self.poll_stores(now);
        }
    }

    /// Publishes the state of the groups that the last turn covered.
    pub(super) fn publish(&mut self, now: Instant) {
        for index in 0..self.shard.settled().len() {
            let group = self.shard.settled()[index];
            let leader = |agent: &Self| agent.progress.get(&group).map(|it| it.status.leader.get());
            let before = leader(self);
            self.publish_group(group);
            if before != leader(self) {
                self.announce_leader(group);
            }
        }
        let Some(replica) = self.shard.replica(GROUP_ONE) else { return };
        if !replica.engine.is_leader() && !replica.capabilities.is_leaderless() {
            return;
        }
        if self.followers_at.is_none_or(|at| FOLLOWERS_PERIOD <= now.since(at)) {
            self.followers_at = Some(now);
            for follower in replica.engine.followers() {
                let counters = self.status.members.iter().find(|(id, _)| *id == follower.id);
                let Some((_, counters)) = counters else { continue };
                counters.matched.set(follower.matched.0);
                counters.heard.set(follower.heard.0);
                counters.restored.set(u64::from(follower.mode == "snapshot"));
            }
        }
    }

    fn publish_group(&mut self, group: GroupId) {
        if let Some(tuning) = self.progress.get(&group).and_then(|progress| progress.tuning.as_ref()) {
            tuning.failed_primaries.fetch_or(self.shard.take_failed_primaries(group).0, Relaxed);
            if let millis @ 1.. = tuning.timeout_ms.load(Relaxed) {
                self.shard.set_timeout(group, Duration::from_millis(millis));
            }
        }
        let Some((replica, progress)) = self.shard.replica(group).zip(self.progress.get_mut(&group)) else {
            return;
        };
        let standing = invariants::with_canaries(replica.engine.standing(), self.shard.origin().node);
        let (status, is_changing) = (&progress.status, || replica.engine.is_transferring());
        // Terms restart with each protocol switch, and replicas compare the leaders of equal terms. So the
        // number of switches (the era) is added to the term.
        let term = standing.term.wrapping_add(u64::from(replica.era.number) << 48);
        if let Some(report) =
            progress.observer.observe(&ConsensusStatus { term, ..standing }, is_changing, &status.leaders)
        {
            append_selected(&mut self.effects.keeps, std::iter::once((group, Keep::Report(report))));
        }
        status.leader.set(standing.leader.map_or(0, |n| u64::from(n.0)));
        status.term.set(standing.term);
        status.commit.set(standing.commit.0);
        status.last.set(standing.last.0);
        status.elections.set(standing.elections);
        status.cause.set(standing.cause as u64);
        status.confirmed.set(replica.modes.stale.confirmed_at().map_or(0, |at| at.0));
        status.quiescent.set(replica.engine.is_quiescent().into());
        if let Some(shared) = &progress.replication {
            let replication = replica.engine.replication();
            if replication.has_handed_over && status.handed_over.get() == 0 {
                self.hosting.directory.note_handover(group);
            }
            *lock(shared) = replication;
        }
        let can_serve = standing.leader.is_some() || replica.capabilities.is_leaderless();
        // A witness has nothing to apply.
        let is_witness = replica.engine.is_witness();
        let applied =
            if is_witness { standing.last.max(standing.commit) } else { Slot(progress.applied.get()) };
        let is_loading = progress.catch_up.is_loading(can_serve, standing.commit, standing.last, applied);
        status.loaded.set(u64::from(!is_loading && !replica.is_suspended));
        if progress.applied_seen < replica.engine.commit() && !is_witness {
            self.applying.insert(group);
        }
    }

    /// Whether a graceful shutdown has nothing left to wait for.
    pub(super) fn is_drained(&self) -> bool {
        self.counted <= self.durable_seen
            && self.backlogs.is_empty()
            && self.hosting.remotes.is_idle()
            && self.shard.is_quiet()
            && self.shard.replicas().all(|(_, replica)| replica.is_suspended || replica.engine.is_drained())
    }
}

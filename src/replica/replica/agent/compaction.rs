//! Drives a shard's part of a compaction, which erases deleted data from the node's files
//! (`groups::compaction`).
//!
//! Once per *period* of the monitor, it sends each unfinished group *markers*: entries without commands that
//! make the store *purge* remains of deleted data or take a snapshot, or that only pad the log.

use super::ReplicaAgent;
use crate::groups::Group;
use crate::groups::compaction::{Kept, Steps};
use quorate_catalog::switch::tagged;
use quorate_consensus::ProtocolExt;
use quorate_core::base::{GroupId, Instant, SortedSet, lock};
use quorate_core::wire::compaction::Marker;
use quorate_runtime::io::driver::Doorbell;

/// The most marker entries that a shard sends in a period. `GROUP_MARKERS_MAX` is the limit per group.
pub(super) const MARKERS_MAX: u64 = 1024;
pub(super) const GROUP_MARKERS_MAX: u64 = 128;

/// The id of the group's current log.
fn log_of(group: &Group) -> GroupId {
    tagged(group.id, group.class.era.number)
}

/// The kind and number of the markers that bring the group to its next snapshot.
pub(super) fn toward_snapshot(group: &Group) -> (Marker, u64) {
    let every =
        group.class.protocol.checkpoints(&group.protocol_settings()).map_or(1, |it| it.checkpoint_every);
    (Marker::Snapshot, (every - group.store.applied.get() % every).min(GROUP_MARKERS_MAX))
}

/// The kind and number of the markers that purge a group. A group's only replica (`is_alone`) gets padding
/// instead, until its values have been checked for damage.
fn toward_purge(steps: &Steps, number: u64, is_alone: bool) -> (Marker, u64) {
    let is_begun = steps.begun.get() == number;
    if is_alone && is_begun && steps.has_pages.get() != 0 {
        steps.wants_check.set(number);
    }
    let is_unchecked = !is_begun || steps.wants_check.get() == number && steps.checked.get() != number;
    if is_alone && is_unchecked {
        return (Marker::Padding, 1);
    }
    (Marker::Purge, steps.purges_wanted.get().clamp(1, GROUP_MARKERS_MAX))
}

impl ReplicaAgent {
    /// Does one period's work: lets the log erase its files once all groups are purged, sends markers to the
    /// unfinished groups in rotation, and marks the shard as done when nothing is left.
    pub(super) fn compact(&mut self, now: Instant) {
        let hosting = &mut self.hosting;
        let compaction = hosting.directory.compaction();
        if hosting.shard == 0 {
            compaction.count_period();
        }
        let Some(number) = compaction.running(hosting.shard) else { return };
        let shared = compaction.shard(hosting.shard);
        let groups = Vec::from_iter(hosting.groups.hosted(hosting.shard));
        if std::mem::replace(&mut hosting.compaction, number) != number {
            groups.iter().for_each(|group| group.usage.compaction.first_marker.set(self.shard.next_marker()));
        }
        // A witness has only a log, so it has nothing to purge or to save.
        let mut witnessed = SortedSet::new();
        for group in
            groups.iter().filter(|it| self.shard.replica(it.id).is_some_and(|it| it.engine.is_witness()))
        {
            let steps = &group.usage.compaction;
            witnessed.insert(group.id);
            [&steps.begun, &steps.purged, &steps.saved].iter().for_each(|step| step.set(number));
        }
        let is_purged = |group: &Group| group.usage.compaction.purged.get() == number;
        // A witness needs its entries until the member that is down has them.
        let keeps_log = compaction.is_partial() && !witnessed.is_empty();
        if keeps_log {
            let path = hosting.directory.config().node.dir.join("wal*");
            let why = "a witness keeps its entries while a member is down".into();
            compaction.keep(number, [Kept { path, why }]);
        } else if groups.iter().all(|group| is_purged(group)) {
            shared.log.begin(number);
        }
        let (mut waiting, mut budget) = (Vec::new(), MARKERS_MAX);
        let turn = groups.partition_point(|group| group.id <= hosting.last_marked);
        for group in groups[turn..].iter().chain(&groups[..turn]) {
            let (steps, trim_to) =
                (&group.usage.compaction, shared.log.awaited(log_of(group)).filter(|_| !keeps_log));
            if is_purged(group) && steps.saved.get() == number && trim_to.is_none() {
                continue;
            }
            waiting.push(group.id);
            if 0 < budget && steps.is_saving.get() == 0 && !witnessed.contains(&group.id) {
                let is_alone =
                    self.shard.replica(group.id).is_some_and(|replica| replica.members().len() == 1);
                let (marker, count) = if is_purged(group) {
                    toward_snapshot(group)
                } else {
                    toward_purge(steps, number, is_alone)
                };
                self.shard.send_markers(now, group.id, (marker, count), trim_to);
                (hosting.last_marked, budget) = (group.id, budget.saturating_sub(count));
            }
        }
        shared.saved.set(if waiting.is_empty() { number } else { 0 });
        if waiting.is_empty() && shared.collected.get() == number && (keeps_log || shared.log.is_done(number))
        {
            let failures = shared.log.take_failures().into_iter();
            compaction.keep(number, failures.map(|(path, error)| Kept::after_error(path, error)));
            shared.done.set(number);
        }
        *lock(&shared.waiting) = waiting;
        shared.bell.ring();
    }
}

//! Votes in each group's log for the memory quota that the catalog gives it (`machine::quota`), and raises or
//! clears this node's *alarm* there, which says that it is out of memory or disk space
//! (`machine::memory_alarm`). Both run once per period of the monitor, for a limited number of groups.

use super::ReplicaAgent;
use super::levels::VOTES_PER_PERIOD;
use crate::groups::Group;
use quorate_consensus::ProtocolExt;
use quorate_core::base::{GroupId, Instant, Stamp};
use quorate_core::machine::memory_alarm::Lacks;

/// Higher than the limit for other votes, because groups keep growing until they get the alarm.
const ALARMS_PER_PERIOD: usize = 4 * VOTES_PER_PERIOD;

impl ReplicaAgent {
    /// Votes in the next groups whose state has an older quota. Groups are visited round-robin, so those
    /// without a quorum delay no others.
    pub(super) fn vote_for_quotas(&mut self, now: Instant) {
        let hosting = &mut self.hosting;
        let catalog = &hosting.groups.catalog;
        let has_quotas =
            !catalog.sections.quotas.is_empty() || catalog.classes.iter().any(|set| catalog.is_spread(set));
        if !has_quotas {
            return;
        }
        let after = std::mem::replace(&mut hosting.last_quota_vote, GroupId(0));
        let is_due = |group: &Group| {
            // A witness has no state that would show the result.
            let has_state =
                || self.shard.replica(group.id).is_some_and(|replica| !replica.engine.is_witness());
            !group.has_applied_quota() && has_state() && group.is_serving()
        };
        let groups = hosting.groups.hosted(hosting.shard).filter(|group| after < group.id && is_due(group));
        let due: Vec<_> =
            groups.filter_map(|group| Some((group.id, group.quota?))).take(VOTES_PER_PERIOD).collect();
        if let Some((last, _)) = due.get(VOTES_PER_PERIOD - 1) {
            hosting.last_quota_vote = *last;
        }
        let me = self.shard.origin().node;
        due.into_iter().for_each(|(group, quota)| self.shard.cast_vote(now, group, quota.vote(me)));
    }

    /// Resizes the caches, and raises or clears this node's alarm in the next groups that need it.
    pub(super) fn review_memory(&mut self, now: Instant, clock: Stamp) {
        let hosting = &mut self.hosting;
        let replicas = hosting.groups.all.values().filter(|group| group.is_member);
        let is_full = hosting.directory.storage().divide(replicas.map(|group| (group.shard, &group.usage)));
        let lacks = Lacks { memory: is_full, disk: hosting.directory.storage().disk.is_short() };
        let after = std::mem::replace(&mut hosting.last_alarm_vote, GroupId(0));
        let vote = |group: &Group| {
            let alarm =
                Some(group.usage.alarm()).filter(|alarm| [lacks, alarm.lacks] != [Lacks::default(); 2])?;
            let replica = self.shard.replica(group.id).filter(|replica| !replica.engine.is_witness())?;
            if !group.is_serving() {
                return None;
            }
            alarm.next(lacks, replica.time.timestamp(now, clock))
        };
        let groups = hosting.groups.hosted(hosting.shard).filter(|group| after < group.id);
        let due =
            Vec::from_iter(groups.filter_map(|group| Some((group.id, vote(group)?))).take(ALARMS_PER_PERIOD));
        if let Some((last, _)) = due.get(ALARMS_PER_PERIOD - 1) {
            hosting.last_alarm_vote = *last;
        }
        let me = self.shard.origin().node;
        due.into_iter().for_each(|(group, alarm)| self.shard.cast_vote(now, group, alarm.vote(me)));
    }
}

//! Sends this node's votes for a group's memory quota, and its *alarms*: reports that it is short of memory
//! or disk space.

use super::Shard;
use crate::replica::group::GroupReplica;
use crate::replica::route::Dispatch;
use quorate_consensus::ProtocolExt;
use quorate_core::base::{GroupId, Instant};
use quorate_core::machine::memory_alarm::Alarm;
use quorate_core::machine::quota::Quota;

impl<E: ProtocolExt> GroupReplica<E> {
    /// This node's quota vote, once there is a node to send it to. It is sent as a retry, so that all
    /// replicas suspect a dead primary.
    #[inline]
    pub(super) fn take_quota_vote(&mut self) -> Option<Dispatch> {
        let (quota, to) = (self.quota_vote?, self.proposer()?);
        self.quota_vote = None;
        Some(Dispatch { to, attempt: 2, batch: quota.vote(self.route.origin().node) })
    }

    #[inline]
    pub(super) fn take_alarm_vote(&mut self) -> Option<Dispatch> {
        let (alarm, to) = (self.alarm_vote?, self.proposer()?);
        self.alarm_vote = None;
        Some(Dispatch { to, attempt: 2, batch: alarm.vote(self.route.origin().node) })
    }
}

impl<E: ProtocolExt> Shard<E> {
    /// Sends this node's vote. The caller repeats it.
    pub(in crate::replica) fn vote_for_quota(&mut self, now: Instant, group: GroupId, quota: Quota) {
        self.replicas.entry(group).and_modify(|replica| replica.quota_vote = Some(quota));
        self.wake(now, group);
    }

    /// Like `vote_for_quota`, for this node's alarm.
    pub(in crate::replica) fn vote_for_alarm(&mut self, now: Instant, group: GroupId, alarm: Alarm) {
        self.replicas.entry(group).and_modify(|replica| replica.alarm_vote = Some(alarm));
        self.wake(now, group);
    }

    /// Sets the size above which a leader refuses batches before they reach the log.
    pub(in crate::replica) fn set_memory_max(&mut self, group: GroupId, bytes: u64) {
        self.replicas.entry(group).and_modify(|replica| replica.guards.memory_max = bytes);
    }
}

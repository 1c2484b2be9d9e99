//! Sends this node's votes for a group's memory quota and limit, and its *alarms*: reports that it is short of
//! memory or disk space.

use super::Shard;
use crate::replica::group::GroupReplica;
use crate::replica::route::Dispatch;
use quorate_consensus::ProtocolExt;
use quorate_core::base::{GroupId, Instant};
use quorate_core::wire::Batch;

impl<E: ProtocolExt> GroupReplica<E> {
    /// Takes this node's votes, once there is a node to send them to. They are sent as retries, so that all
    /// replicas suspect a dead primary.
    #[cold]
    pub(super) fn take_resource_votes(&mut self, dispatches: &mut Vec<Dispatch>) {
        if let Some(to) = self.proposer() {
            dispatches.extend(self.resource_votes.drain(..).map(|batch| Dispatch { to, attempt: 2, batch }));
        }
    }
}

impl<E: ProtocolExt> Shard<E> {
    /// Sends this node's vote. The caller repeats it.
    pub(in crate::replica) fn cast_vote(&mut self, now: Instant, group: GroupId, vote: Batch) {
        self.replicas.entry(group).and_modify(|replica| {
            replica.resource_votes.retain(|earlier| earlier.origin.lane != vote.origin.lane);
            replica.resource_votes.push(vote);
        });
        self.wake(now, group);
    }

    /// Sets the size above which a leader refuses batches before they reach the log.
    pub(in crate::replica) fn set_memory_max(&mut self, group: GroupId, bytes: u64) {
        self.replicas.entry(group).and_modify(|replica| replica.guards.memory_max = bytes);
    }
}

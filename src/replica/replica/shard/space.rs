//! Reserves the last free disk space for batches that add no data. A disk is *short* while less than its
//! reserve is free.

use super::Shard;
use crate::groups::disk::adds_data;
use crate::replica::group::{GroupReplica, LOG_SPACE_MIN};
use quorate_consensus::{LogSpace, ProtocolExt};
use quorate_core::base::{GroupId, NodeSet};

impl<E: ProtocolExt> GroupReplica<E> {
    /// Whether a batch must be refused because it adds data while this node's disk is short, or too many
    /// members' disks are.
    #[inline]
    pub(in crate::replica) fn lacks_space_for(&self, log_space: u64, growth: u64, body: &[u8]) -> bool {
        (log_space < LOG_SPACE_MIN || self.is_quorum_short()) && adds_data(growth, body)
    }

    /// Whether the members whose disks have space are too few for a quorum.
    #[inline]
    pub(in crate::replica) fn is_quorum_short(&self) -> bool {
        if self.short_members.is_empty() || self.capabilities.is_eventual() {
            return false;
        }
        let members = self.members();
        let tolerated =
            members.len().saturating_sub(1) / if self.capabilities.is_byzantine() { 3 } else { 2 };
        tolerated < members.and(self.short_members).len()
    }
}

impl<E: ProtocolExt> Shard<E> {
    /// Sets the members whose disks are short. While any member is short, unreachable members count as short
    /// too, because their space is of no use to the quorum.
    ///
    /// A short member gives up leadership only while the others can form a quorum. Otherwise leadership would
    /// pass from one to the next forever.
    pub(in crate::replica) fn set_short_members(
        &mut self,
        group: GroupId,
        members: NodeSet,
        linked: NodeSet,
    ) {
        let me = self.origin().node;
        let is_low = self.is_low_on_space();
        let Some(replica) = self.replicas.get_mut(&group) else { return };
        let linked = (!members.and(replica.members()).is_empty()).then_some(linked);
        let unreachable = linked.map(|it| replica.members().without(it.or([me].into_iter().collect())));
        let members = members.or(unreachable.unwrap_or_default());
        if replica.short_members == members {
            return;
        }
        replica.short_members = members;
        let space = if is_low {
            LogSpace::None
        } else if members.contains(me) && !replica.is_quorum_short() {
            LogSpace::Little
        } else {
            LogSpace::Enough
        };
        replica.engine.set_log_space(space);
        self.touched.push(group);
    }
}

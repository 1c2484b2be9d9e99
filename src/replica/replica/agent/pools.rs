//! Votes for the limits of the partitions that share a quota (`machine::pool`).

use super::ReplicaAgent;
use super::levels::VOTES_PER_PERIOD;
use crate::groups::Group;
use quorate_consensus::ProtocolExt;
use quorate_core::base::{GroupId, Instant, NodeSet, SortedMap, level};
use quorate_core::machine::pool::{Pool, Vote};
use std::time::Duration;

/// The least time between two reviews.
const PERIOD: Duration = Duration::from_millis(100);
/// A vote that has not been applied after this time is sent again.
const RESENT_AFTER: Duration = Duration::from_secs(1);

#[derive(Default)]
pub(super) struct Pools {
    reviewed: Option<Instant>,
    /// When the next review is due, if a store has changed since the last.
    pub deadline: Option<Instant>,
    sent: SortedMap<GroupId, Sent>,
}

/// This node's last vote in a partition.
struct Sent {
    number: u64,
    at: Instant,
    /// The partition's size at that time.
    size: u64,
}

impl ReplicaAgent {
    /// Reviews the limits if that is due. `has_news` means that the size of a partition may have changed.
    #[inline]
    pub(super) fn poll_pools(&mut self, now: Instant, has_news: bool) {
        let pools = &mut self.pools;
        if has_news && pools.deadline.is_none() && self.hosting.groups.has_pools {
            pools.deadline = Some(pools.reviewed.map_or(now, |at| at.after(PERIOD)));
        }
        if pools.deadline.take_if(|due| *due <= now).is_some() {
            pools.reviewed = Some(now);
            self.review_pools(now);
        }
    }

    #[inline(never)]
    fn review_pools(&mut self, now: Instant) {
        let groups = self.hosting.groups.clone();
        self.pools.sent.retain(|id, _| groups.all.contains_key(id));
        let (me, witnesses) = (self.shard.origin().node, self.ports.membership.latest().membership.witnesses);
        let mut reachable = self.linked.without(witnesses);
        reachable.insert(me);
        let (mut class, mut votes) = (None, 0);
        for group in groups.hosted(self.hosting.shard).filter(|group| group.pool_bytes != 0) {
            let first = group.whole.first_group;
            class.take_if(|(known, _)| *known != first);
            let (_, pool) = class.get_or_insert_with(|| (first, groups.pool_of(group)));
            let Some(vote) = self.next_pool_vote(now, group, pool, reachable) else { continue };
            self.pools.sent.insert(group.id, Sent { number: vote.number, at: now, size: group.pool_size() });
            self.shard.cast_vote(now, group.id, vote.batch(me));
            votes += 1;
            if votes == VOTES_PER_PERIOD {
                self.pools.deadline = Some(now.after(PERIOD));
                return;
            }
        }
    }

    fn next_pool_vote(&self, now: Instant, group: &Group, pool: &Pool, reachable: NodeSet) -> Option<Vote> {
        let replica = self.shard.replica(group.id)?;
        let is_ready =
            level::V6 <= group.store.level.get() && group.is_serving() && group.has_applied_quota();
        let ((tally, own), sent) = (group.usage.pool_votes(), self.pools.sent.get(&group.id));
        let is_pending =
            sent.is_some_and(|sent| own.number < sent.number && now.since(sent.at) < RESENT_AFTER);
        if !is_ready || is_pending || replica.engine.is_witness() {
            return None;
        }
        let size = group.pool_size();
        let initial = group.memory_max().next_multiple_of(1 << 20) * u64::from(group.whole.partitions);
        // An entry evicts a limited number of keys, so an idle partition needs further entries.
        let is_evicting = group.evicts() && own.number != 0 && own.limit < size;
        let has_shrunk = sent.is_some_and(|sent| size < sent.size);
        let repeated = (is_evicting && has_shrunk).then(|| own.followed_by(0, own.limit));
        tally.next_vote(own, pool, (size, initial), reachable).or(repeated)
    }
}

//! Makes the quota of a partitioned class one pool, from feature level 6 on.
//!
//! All replicas of a partition must refuse or evict alike, so its limit is replicated state. It starts at the
//! whole quota. Each member sees how much the class's partitions hold on its own node ([`Pool`]), and votes
//! for a limit that leaves this partition the free part. The limit in force is the lowest that a third of the
//! voters, which includes a correct one, do not exceed. So the fullest node decides.
//!
//! The limits add up to more than the quota, so that any partition can take all the free space. Until the next
//! vote, front ends check the class's total themselves.
//!
//! A vote is an empty batch, and is stored as a row of the session table. It belongs to a *round*, and a new
//! round voids all older votes. One begins when the quota changes, and when the vote of an unreachable member
//! holds the limit down.

use super::quota::Eviction;
use super::sessions::Sessions;
use crate::base::canary::{self, Canary};
use crate::base::{Arrange, NodeId, NodeSet, Origin};
use crate::wire::Batch;

/// The value of `Origin::lane` that marks a vote for a limit. The sequence number holds the limit.
/// `Origin::boot` holds the round, and below it a counter of `COUNTER_BITS`, which may carry into the round.
pub(crate) const LANE: u8 = 247;
const COUNTER_BITS: u32 = 24;
/// The first round of a quota is its version, shifted by this.
const VERSION_SHIFT: u32 = 16;

/// A class's quota and its use on one node.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Pool {
    pub bytes: u64,
    /// The bytes that the node's partitions hold or have reserved.
    pub used: u64,
    partitions: u64,
    eviction: Eviction,
    /// The size to which the largest partitions of a cache may grow, or must shrink.
    level: u64,
}

impl Pool {
    /// The pool of a class without an eviction policy.
    pub fn refusing(bytes: u64, used: u64, partitions: u64) -> Pool {
        Pool { bytes, used, partitions: partitions.max(1), eviction: Eviction::Never, level: u64::MAX }
    }

    /// `sizes` are those of the node's partitions.
    pub fn new(bytes: u64, eviction: Eviction, sizes: Vec<u64>) -> Pool {
        let (used, partitions) = (sizes.iter().sum(), sizes.len() as u64);
        let level = match eviction {
            Eviction::Never => u64::MAX,
            _ if used <= bytes => sizes.into_iter().max().unwrap_or(0) + (bytes - used),
            _ => water_level(bytes, sizes),
        };
        Pool { eviction, level, ..Pool::refusing(bytes, used, partitions) }
    }

    #[inline]
    pub fn free(&self) -> u64 {
        self.bytes.saturating_sub(self.used)
    }

    /// The limit that a partition of this size should have.
    pub fn limit_for(&self, size: u64) -> u64 {
        // In a full cache, a small partition grows beyond the quota, which makes the largest ones evict. They
        // may have no keys that a volatile policy can evict.
        let overdraft = match self.eviction {
            Eviction::Never => 0,
            Eviction::AllLru | Eviction::AllLfu | Eviction::AllRandom => self.bytes / self.partitions,
            _ => self.bytes / 32,
        };
        (size + (self.bytes + overdraft).saturating_sub(self.used)).min(self.level).max(1)
    }

    /// Whether `limit` keeps a partition of this size from free space. A small difference is not worth a vote.
    pub fn is_too_low(&self, limit: u64, size: u64) -> bool {
        limit.saturating_add(self.bytes / (256 * self.partitions)) < self.limit_for(size)
    }

    /// A limit may be too high by a quarter of the free space, so that a class needs few votes while it fills.
    fn is_too_high(&self, limit: u64, size: u64) -> bool {
        self.limit_for(size) + self.free() / 4 < limit
    }
}

/// The size at which `sizes` must be capped so that they add up to `bytes`, which is less than their sum.
fn water_level(mut bytes: u64, mut sizes: Vec<u64>) -> u64 {
    sizes.arrange();
    for (at, size) in sizes.iter().enumerate() {
        let level = bytes / (sizes.len() - at) as u64;
        if level <= *size {
            return level;
        }
        bytes -= size;
    }
    bytes
}

/// A member's vote for the limit of one partition.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Vote {
    /// Rises with each vote of the member; 0 if it has cast none.
    pub number: u64,
    pub limit: u64,
}

impl Vote {
    /// Returns the newest applied vote of `voter`.
    pub fn of(sessions: &Sessions, voter: NodeId) -> Vote {
        sessions.newest(voter, LANE).map(|(number, limit)| Vote { number, limit }).unwrap_or_default()
    }

    fn round(self) -> u64 {
        self.number >> COUNTER_BITS
    }

    /// Returns a vote that replaces this one, in `round` or a later one.
    pub fn followed_by(self, round: u64, limit: u64) -> Vote {
        Vote { number: round.saturating_mul(1 << COUNTER_BITS).max(self.number.saturating_add(1)), limit }
    }

    /// Encodes the vote as an unsigned batch.
    pub fn batch(self, voter: NodeId) -> Batch {
        let origin = Origin { node: voter, lane: LANE, boot: self.number };
        Batch { origin, sequence: self.limit, min_pending: self.limit, ..Batch::default() }
    }
}

fn votes(sessions: &Sessions) -> impl Iterator<Item = (NodeId, Vote)> {
    let rows = sessions.lanes().filter(|(origin, _)| origin.lane == LANE);
    rows.map(|(origin, limit)| (origin.node, Vote { number: origin.boot, limit }))
}

/// The result of a partition's votes.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Tally {
    pub round: u64,
    /// The limit in force; 0 while too few members have voted in this round.
    pub limit: u64,
    /// The voters whose votes are at or below that limit.
    pub binding: NodeSet,
}

impl Tally {
    /// `quota_version` is that of the quota in force, or 0 if it has never changed.
    pub fn of(sessions: &Sessions, voters: NodeSet, quota_version: u64) -> Tally {
        let mut cast = Vec::from_iter(votes(sessions).filter(|(voter, _)| voters.contains(*voter)));
        let faulty = voters.len().div_ceil(3).saturating_sub(1);
        cast.arrange_by(|(_, a), (_, b)| b.round().cmp(&a.round()));
        let newest = cast.get(faulty).map_or(0, |(_, vote)| vote.round());
        let round = newest.max(quota_version.saturating_mul(1 << VERSION_SHIFT));
        cast.retain(|(_, vote)| round <= vote.round() || canary::on(Canary::OldVoteBindsPool));
        cast.arrange_by(|(_, a), (_, b)| a.limit.cmp(&b.limit));
        let limit = cast.get(faulty).map_or(0, |(_, vote)| vote.limit);
        let binding = cast.iter().filter(|(_, vote)| vote.limit <= limit).map(|(voter, _)| *voter).collect();
        Tally { round, limit, binding }
    }

    /// The vote that should replace a member's vote `own`, if any. The partition has `size` bytes, and the
    /// limit `initial` without votes. The member has a link to the members in `reachable`.
    pub fn next_vote(
        self,
        own: Vote,
        pool: &Pool,
        (size, initial): (u64, u64),
        reachable: NodeSet,
    ) -> Option<Vote> {
        let standing = if own.number != 0 && self.round <= own.round() { own.limit } else { initial };
        let is_held_down = self.limit != 0
            && pool.is_too_low(self.limit, size)
            && !self.binding.without(reachable).is_empty()
            && own.round() <= self.round;
        let is_due = is_held_down || pool.is_too_low(standing, size) || pool.is_too_high(standing, size);
        let round = self.round.saturating_add(is_held_down.into());
        is_due.then(|| own.followed_by(round, pool.limit_for(size) + pool.free() / 8))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn limits(eviction: Eviction, sizes: [u64; 4]) -> [u64; 4] {
        sizes.map(|size| Pool::new(3200, eviction, sizes.into()).limit_for(size))
    }

    #[test]
    fn each_partition_may_take_all_the_free_space() {
        assert_eq!(limits(Eviction::Never, [0, 100, 200, 1900]), [1000, 1100, 1200, 2900]);
        assert_eq!(limits(Eviction::Never, [0, 100, 200, 4000]), [1, 100, 200, 4000]);
    }

    #[test]
    fn a_full_cache_evicts_from_its_largest_partitions() {
        assert_eq!(limits(Eviction::AllLru, [0, 100, 200, 1900]), [1800, 1900, 2000, 2900]);
        assert_eq!(limits(Eviction::AllLru, [0, 200, 1500, 1900]), [400, 600, 1500, 1500]);
        assert_eq!(limits(Eviction::AllLru, [900; 4]), [800; 4]);
        assert_eq!(limits(Eviction::VolatileLru, [0, 0, 0, 3200]), [100, 100, 100, 3200]);
    }
}

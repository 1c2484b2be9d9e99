//! Changes a group's memory quota at the same slot on all its replicas.
//!
//! A member votes for the quota that its catalog specifies. Once a third of the voters agree, which includes
//! a correct one, that quota replaces the limit in the entries (`Entry::memory_mib_max`). A vote is an empty
//! batch. The votes and the result are stored as rows of the session table (`Sessions`), which holds the last
//! applied sequence number of each submitter. So they are covered by snapshots and digests, and survive a
//! protocol switch.

use super::sessions::Sessions;
use crate::base::{NodeId, NodeSet, Origin};
use crate::crypto::sign::OPERATOR;
use crate::wire::Batch;

/// The value of `Origin::lane` that marks a quota vote. `Origin::boot` holds the catalog version. The
/// sequence number holds the eviction policy, and the quota in MiB plus one.
pub(crate) const LANE: u8 = 251;

/// A memory quota that was set in a running cluster.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Quota {
    /// The version of the catalog that set it.
    pub version: u64,
    /// The limit; 0 for none.
    pub bytes: u64,
    /// What happens at the limit.
    pub eviction: Eviction,
}

/// Which keys a full group deletes, as in Redis's `maxmemory-policy`. The variants' numbers are persisted.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum Eviction {
    #[default]
    Never,
    AllLru,
    AllLfu,
    AllRandom,
    VolatileLru,
    VolatileLfu,
    VolatileRandom,
    VolatileTtl,
}

impl Eviction {
    /// Each policy with its name, in the order of their numbers.
    pub const ALL: [(Eviction, &str); 8] = [
        (Eviction::Never, "noeviction"),
        (Eviction::AllLru, "allkeys-lru"),
        (Eviction::AllLfu, "allkeys-lfu"),
        (Eviction::AllRandom, "allkeys-random"),
        (Eviction::VolatileLru, "volatile-lru"),
        (Eviction::VolatileLfu, "volatile-lfu"),
        (Eviction::VolatileRandom, "volatile-random"),
        (Eviction::VolatileTtl, "volatile-ttl"),
    ];
    /// A policy is stored in the top byte of a size.
    const SHIFT: u32 = 56;

    /// Returns Redis's name for the policy.
    pub fn name(self) -> &'static str {
        Eviction::ALL[self as usize].1
    }

    /// Returns whether the policy depends on how recently or how often keys are used.
    #[inline]
    pub fn follows_use(self) -> bool {
        matches!(self, Eviction::AllLru | Eviction::AllLfu | Eviction::VolatileLru | Eviction::VolatileLfu)
    }

    /// Returns `size` with this policy in its top byte.
    pub fn pack(self, size: u64) -> u64 {
        (self as u64) << Eviction::SHIFT | size
    }

    /// The inverse of `pack`. Returns `None` for an unknown policy.
    pub fn unpack(packed: u64) -> Option<(Eviction, u64)> {
        Some((
            Eviction::ALL.get((packed >> Eviction::SHIFT) as usize)?.0,
            packed & ((1 << Eviction::SHIFT) - 1),
        ))
    }
}

impl Quota {
    /// Encodes a member's vote for this quota as an unsigned batch. The quota is rounded up to whole MiB, as
    /// in entries.
    pub fn vote(self, voter: NodeId) -> Batch {
        let (origin, sequence) = (
            Origin { node: voter, lane: LANE, boot: self.version },
            self.eviction.pack(self.bytes.div_ceil(1 << 20) + 1),
        );
        Batch { origin, sequence, min_pending: sequence, ..Batch::default() }
    }

    /// The quota in force, if it has ever changed.
    pub(super) fn of(sessions: &Sessions) -> Option<Quota> {
        votes(sessions).find(|(voter, _)| *voter == OPERATOR).map(|(_, quota)| quota)
    }

    /// Puts the newest quota with enough votes in force, unless a newer one is in force already.
    pub(super) fn count_votes(sessions: &mut Sessions, voters: NodeSet) {
        let cast = || votes(sessions).filter(|(voter, _)| voters.contains(*voter)).map(|(_, quota)| quota);
        let is_agreed = |quota: &Quota| voters.len() <= 3 * cast().filter(|other| other == quota).count();
        if let Some(quota) = cast().filter(is_agreed).max_by_key(|quota| quota.version) {
            let Batch { origin, sequence, .. } = quota.vote(OPERATOR);
            sessions.admit(origin, sequence, sequence);
        }
    }
}

fn votes(sessions: &Sessions) -> impl Iterator<Item = (NodeId, Quota)> {
    let rows = sessions.lanes().filter(|(origin, _)| origin.lane == LANE);
    rows.filter_map(|(origin, last)| {
        let (eviction, size) = Eviction::unpack(last)?;
        Some((
            origin.node,
            Quota { version: origin.boot, bytes: size.saturating_sub(1).saturating_mul(1 << 20), eviction },
        ))
    })
}

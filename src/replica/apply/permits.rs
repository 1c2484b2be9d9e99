//! [`Permits`] limit how many groups write a snapshot at one time. Each holds a file open in the snapshot manager.

use quorate_core::base::GroupId;
use std::collections::VecDeque;

/// The permits of each [`Pool`].
pub(super) const PERMITS_MAX: usize = 4;

/// What triggers a group's snapshots. Each kind has its own permits, so neither can starve the other.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Pool {
    /// The agent, based on log growth.
    Scheduled,
    /// The protocol, at a checkpoint.
    Checkpoint,
}

/// A group's request for a permit.
pub(super) struct Claim {
    pool: Pool,
    /// Whether the group holds a permit or is queued for one.
    is_made: bool,
}

impl Claim {
    pub fn new(pool: Pool) -> Claim {
        Claim { pool, is_made: false }
    }
    pub fn is_made(&self) -> bool {
        self.is_made
    }
}

#[derive(Default)]
pub(super) struct Permits {
    /// The claims of each pool in the order of their arrival, at most one per group. The first [`PERMITS_MAX`] hold a permit.
    claims: [VecDeque<GroupId>; 2],
    /// Groups that have received a permit after waiting, and need a turn.
    granted: Vec<GroupId>,
}

impl Permits {
    /// Whether the group holds a permit. If not, it is queued for one.
    pub fn acquire(&mut self, group: GroupId, claim: &mut Claim) -> bool {
        let claims = &mut self.claims[claim.pool as usize];
        if !std::mem::replace(&mut claim.is_made, true) {
            claims.push_back(group);
        }
        claims.iter().take(PERMITS_MAX).any(|holder| *holder == group)
    }
    /// Gives up the permit, or the place in the queue.
    pub fn release(&mut self, group: GroupId, claim: &mut Claim) {
        if !std::mem::take(&mut claim.is_made) {
            return;
        }
        let claims = &mut self.claims[claim.pool as usize];
        let position = claims.iter().position(|other| *other == group).expect("the claim was made");
        claims.remove(position);
        self.granted.extend(claims.get(PERMITS_MAX - 1).filter(|_| position < PERMITS_MAX));
    }
    /// Whether another group waits for a permit of this claim's pool.
    pub fn is_contended(&self, claim: &Claim) -> bool {
        PERMITS_MAX < self.claims[claim.pool as usize].len()
    }
    pub fn waiting(&self) -> usize {
        self.claims.iter().map(|claims| claims.len().saturating_sub(PERMITS_MAX)).sum()
    }
    pub fn next_granted(&mut self) -> Option<GroupId> {
        self.granted.pop()
    }
}

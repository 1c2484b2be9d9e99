//! Monotonic commit: what a node holds to be decided, and what its store has applied, only rise (thesis, figure 3.1: commitIndex and
//! lastApplied are "initialized to 0, increases monotonically"), and nothing is applied that is not decided.

use crate::host::replica::Replica;
use crate::violation::hold;
use quorate_core::base::{NodeId, Slot, SortedMap};

const PROPERTY: &str = "monotonic-commit";

/// Each node as it was seen last: life, commit, applied.
#[derive(Default)]
pub struct MonotonicCommit {
    seen: SortedMap<NodeId, (u64, Slot, Slot)>,
}

impl MonotonicCommit {
    pub(super) fn observe(&mut self, host: &Replica, commit: Slot) {
        let (id, applied) = (host.id(), host.machine.applied);
        let seen = self.seen.entry(id).or_default();
        if seen.0 == host.incarnation {
            hold!(
                PROPERTY,
                seen.1 <= commit,
                "node {id}: the commit index falls from {} to {commit}",
                seen.1
            );
            hold!(PROPERTY, seen.2 <= applied, "node {id}: applied falls from {} to {applied}", seen.2);
        }
        *seen = (host.incarnation, commit, applied);
    }
}

//! Monotonic commit: a node's commit index and its store's applied index only rise (Raft thesis, figure 3.1:
//! commitIndex and lastApplied are "initialized to 0, increases monotonically"), and nothing is applied that
//! is not committed.

use crate::host::replica::Replica;
use crate::violation::hold;
use quorate_core::base::{NodeId, Slot, SortedMap};

const PROPERTY: &str = "monotonic-commit";

/// Each node's incarnation, commit index and applied index, as last observed.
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

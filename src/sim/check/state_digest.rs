//! Equal states: replicas that have applied up to the same slot have the same state (Schneider 1990: replicas
//! that start equal and take equal commands in equal order stay equal), whether they got there by applying
//! entries or by a snapshot. The checker compares a digest of the whole state, and not only of the history,
//! because a snapshot may have the right slot and the wrong state.

use crate::host::replica::Replica;
use crate::violation::hold;
use quorate_core::base::{Slot, SortedMap};

const PROPERTY: &str = "equal-state";
/// The number of slots whose digests are remembered. A node that lags by more is compared once it reaches
/// them.
const REMEMBERED_MAX: usize = 4096;

/// The state's digest at each slot at which some node was observed.
#[derive(Default)]
pub struct StateDigest {
    seen: SortedMap<Slot, u64>,
}

impl StateDigest {
    /// Compares a node's state with the first one seen at its applied slot.
    pub fn applied(&mut self, host: &Replica) {
        let (slot, digest) = (host.machine.applied, host.machine.digest());
        let first = *self.seen.entry(slot).or_insert(digest);
        hold!(PROPERTY, first == digest, "node {} has another state at slot {slot}", host.id());
        if REMEMBERED_MAX < self.seen.len() {
            self.seen.pop_first();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::check::testing::{entry, hosts};
    use crate::options::ProtocolName;
    use crate::violation::violates;

    #[test]
    fn two_states_at_a_slot_are_reported() {
        let mut hosts = hosts(ProtocolName::Raft, 3);
        for (host, text) in hosts.iter_mut().zip([b"x", b"x", b"y"]) {
            host.machine.apply(&entry(1, 1, text));
        }
        let mut seen = StateDigest::default();
        hosts[..2].iter().for_each(|host| seen.applied(host));
        violates("equal-state", || seen.applied(&hosts[2]));
    }
}

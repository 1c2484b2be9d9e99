//! Leader Append-Only: "a leader never overwrites or deletes entries in its log; it only appends new entries"
//! (Raft thesis, figure 3.2).

use crate::host::replica::Replica;
use crate::violation::hold;
use quorate_consensus::raft::Raft;
use quorate_core::base::{NodeId, Slot, SortedMap, Term};
use quorate_core::wire::Entry;

const PROPERTY: &str = "leader-append-only";

/// The end of each leader's log, as last observed.
#[derive(Default)]
pub struct LeaderAppendOnly {
    /// By node: its incarnation, the term that it led, and its newest slot.
    led: SortedMap<NodeId, (u64, Term, Slot)>,
}

impl LeaderAppendOnly {
    /// Checks an `entry` that a node's core wrote in the turn that has just ended.
    pub fn appended(&self, host: &Replica, core: &Raft, entry: &Entry) {
        if let Some(last) = self.last(host, core) {
            let Entry { slot, term, .. } = entry;
            hold!(PROPERTY, last < *slot, "leader {} writes slot {slot} of term {term} again", host.id());
        }
    }

    /// Checks a node after its turn.
    pub fn observe(&mut self, host: &Replica, core: &Raft) {
        if let Some(last) = self.last(host, core) {
            hold!(
                PROPERTY,
                last <= core.last(),
                "leader {} had slot {last}, and has {}",
                host.id(),
                core.last()
            );
        }
        if core.is_leader() {
            self.led.insert(host.id(), (host.incarnation, core.term(), core.last()));
        }
    }

    /// The node's last observed slot, if it still leads the same term in the same incarnation.
    fn last(&self, host: &Replica, core: &Raft) -> Option<Slot> {
        let (incarnation, term, last) = *self.led.get(&host.id())?;
        (core.is_leader() && (incarnation, term) == (host.incarnation, core.term())).then_some(last)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::check::testing::{Leader, entry, hosts};
    use crate::options::ProtocolName;
    use crate::violation::violates;

    #[test]
    fn a_leader_that_writes_a_slot_again_or_has_lost_one_is_reported() {
        let (mut leader, mut seen) = (Leader::new(), LeaderAppendOnly::default());
        let mut host = hosts(ProtocolName::Raft, 1).remove(0);
        let before = leader.core.clone();
        seen.observe(&host, &before);
        leader.append();
        seen.appended(&host, &leader.core, &entry(1, 2, b"x"));
        seen.observe(&host, &leader.core);
        violates("leader-append-only", || seen.appended(&host, &leader.core, &entry(1, 2, b"y")));
        violates("leader-append-only", || seen.observe(&host, &before));
        host.incarnation += 1;
        seen.observe(&host, &before);
    }
}

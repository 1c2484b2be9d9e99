//! Checks that Raft's state never goes back. "Current term numbers increase monotonically over time" (Raft
//! thesis 3.3), also across a crash. The "index of highest log entry known to be replicated ... increases
//! monotonically" (figure 3.1, matchIndex), and so does a log's compaction index.

use crate::host::replica::Replica;
use crate::violation::hold;
use quorate_consensus::raft::Raft;
use quorate_core::base::{NodeId, Slot, SortedMap, Term};

const PROPERTY: &str = "monotonic";

#[derive(Default)]
struct Seen {
    incarnation: u64,
    term: Term,
    leads: bool,
    compacted: Slot,
    /// A leader's match index for each follower, by position and generation. The *generation* counts the
    /// members that have had a position, and each starts with an empty log.
    matched: Vec<((NodeId, u32), Slot)>,
}

/// Each node's state, as last observed.
#[derive(Default)]
pub struct Monotonic {
    seen: SortedMap<NodeId, Seen>,
}

impl Monotonic {
    /// Compares a node with its last observed state in the same incarnation.
    pub fn observe(&mut self, host: &Replica, core: &Raft) {
        let (id, seen) = (host.id(), self.seen.entry(host.id()).or_default());
        let (term, compacted) = (core.term(), core.log().compacted().slot);
        let is_same_incarnation = seen.incarnation == host.incarnation;
        if is_same_incarnation {
            hold!(PROPERTY, seen.term <= term, "node {id} goes from term {} to {term}", seen.term);
            hold!(PROPERTY, seen.compacted <= compacted, "node {id}: the log's floor falls to {compacted}");
        }
        let still_leads = is_same_incarnation && seen.leads && core.is_leader() && seen.term == term;
        if !still_leads {
            seen.matched.clear();
        }
        let membership = core.pending_membership().or(core.membership());
        let generation = |peer| membership.map_or(0, |(_, it)| it.id_at(peer).generation());
        let holdings = || core.holdings().map(|(peer, matched)| ((peer, generation(peer)), matched));
        for (holder @ (peer, _), matched) in holdings() {
            let has_fallen = seen.matched.iter().any(|before| before.0 == holder && matched < before.1);
            hold!(PROPERTY, !has_fallen, "leader {id}: match index of {peer} falls to {matched}");
        }
        seen.matched.clear();
        seen.matched.extend(holdings());
        (seen.incarnation, seen.term, seen.leads, seen.compacted) =
            (host.incarnation, term, core.is_leader(), compacted);
    }
}

//! Durability: "a log entry is committed once the leader that created the entry has replicated it on a
//! majority of the servers" (Raft thesis 3.5), and copies are counted when they are on stable storage (3.8,
//! 10.2.1). So when any node first reports an entry as committed, a majority would still have it if the power
//! failed now.

use crate::host::replica::Replica;
use crate::violation::hold;
use quorate_core::base::{NodeSet, Slot, Term};

const PROPERTY: &str = "durability";

/// Checks that a majority of the disks of `voters` hold the entry.
pub(super) fn check(hosts: &[impl AsRef<Replica>], voters: NodeSet, slot: Slot, term: Term) {
    let holds = |host: &&Replica| voters.contains(host.id()) && host.disk.holds(slot, term);
    let holding = hosts.iter().map(AsRef::as_ref).filter(holds).count();
    hold!(
        PROPERTY,
        voters.len() / 2 < holding,
        "slot {slot} of term {term} is committed and on {holding} of {} disks",
        voters.len()
    );
}

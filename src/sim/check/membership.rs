//! Durability across configurations (thesis 4.3). The quorums here come from the committed history, not from a core.

use super::durability;
use crate::replica::Replica;
use crate::violation::hold;
use quorate_core::base::{NodeSet, Slot, Term};
use quorate_core::wire::members::Membership;

const PROPERTY: &str = "witness-keeps-what-is-needed";

/// Whether `nodes` hold a majority of the new voters, and of the old ones in a joint configuration.
pub fn is_quorum(membership: &Membership, nodes: NodeSet) -> bool {
    let is_majority = |voters: NodeSet| voters.len() < 2 * voters.and(nodes).len();
    is_majority(membership.voters()) && (!membership.is_joint() || is_majority(membership.outgoing))
}

/// An entry is committed, and `now` is the configuration that the history has at its slot, with the slot of that. The final
/// configuration may commit what follows a joint one, so the old voters are needed for the joint entry only.
pub fn check_durable(
    hosts: &[impl AsRef<Replica>],
    now: Option<&(Slot, Membership)>,
    slot: Slot,
    term: Term,
) {
    let voters = now.map_or(hosts[0].as_ref().members, |(_, now)| now.voters());
    durability::check_among(hosts, voters, slot, term);
    if let Some((_, joint)) = now.filter(|(since, now)| *since == slot && now.is_joint()) {
        durability::check_among(hosts, joint.outgoing, slot, term);
    }
}

/// A voting witness discards the entries up to this one. Every quorum must still include a disk with their content, or one failure
/// could lose an acknowledged write.
pub fn check_marker(
    hosts: &[impl AsRef<Replica>],
    now: &Membership,
    witness: &Replica,
    slot: Slot,
    term: Term,
) {
    if !now.voters().contains(witness.id()) {
        return;
    }
    let lacks = |host: &&Replica| host.id() == witness.id() || !host.disk.has_content(slot, term);
    let lacking: NodeSet = hosts.iter().map(AsRef::as_ref).filter(lacks).map(Replica::id).collect();
    let id = witness.id();
    hold!(PROPERTY, !is_quorum(now, lacking), "witness {id} discards slot {slot}, which a quorum then lacks");
}

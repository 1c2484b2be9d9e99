//! Checks durability across membership changes (Raft thesis 4.3), and the rules for witnesses. A *witness* is
//! a voter without a state machine. It keeps entries only for a while, and then replaces them with a *marker*
//! record.
//!
//! The quorums here come from the committed history, not from a protocol core.

use super::durability;
use crate::host::replica::Replica;
use crate::violation::hold;
use quorate_core::base::{NodeId, NodeSet, Slot, Term};
use quorate_core::wire::Record;
use quorate_core::wire::hop::Decided;
use quorate_core::wire::members::Membership;
use quorate_replica::replica::Effects;

const PROPERTY: &str = "witness-keeps-what-is-needed";
const STATELESS: &str = "witness-has-no-state";

/// Whether `nodes` hold a majority of the new voters, and of the old ones in a joint configuration.
pub fn is_quorum(membership: &Membership, nodes: NodeSet) -> bool {
    let is_majority = |voters: NodeSet| voters.len() < 2 * voters.and(nodes).len();
    is_majority(membership.voters()) && (!membership.is_joint() || is_majority(membership.outgoing))
}

/// Checks that a committed entry is on a quorum of disks. `now` is the history's configuration at the entry's
/// slot, with the slot of that configuration. The final configuration may commit the entries after a joint
/// one, so the old voters are needed only for the joint entry itself.
pub fn check_durable(
    hosts: &[impl AsRef<Replica>],
    now: Option<&(Slot, Membership)>,
    slot: Slot,
    term: Term,
) {
    let voters = now.map_or(hosts[0].as_ref().members, |(_, now)| now.voters());
    durability::check(hosts, voters, slot, term);
    if let Some((_, joint)) = now.filter(|(since, now)| *since == slot && now.is_joint()) {
        durability::check(hosts, joint.outgoing, slot, term);
    }
}

/// Checks a voting witness that discards the entries up to `slot`. Every quorum must still include a disk
/// with their content, or one failure could lose an acknowledged write.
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

/// Checks that a witness applies and proposes nothing in a turn. `leads` is the term that it leads, if any.
pub fn check_stateless(id: NodeId, leads: Option<Term>, effects: &Effects) {
    let commits = effects.decided.iter().any(|decided| matches!(decided, Decided::Commit { .. }));
    hold!(STATELESS, !commits, "witness {id} feeds a state machine");
    for (_, record) in &effects.records {
        if let Record::Entry { entry, .. } = record {
            hold!(STATELESS, Some(entry.term) != leads || entry.body.is_empty(), "witness {id} proposes");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::check::testing::{entry, hosts};
    use crate::host::bare_membership;
    use crate::options::ProtocolName;
    use crate::violation::violates;
    use quorate_core::base::{GROUP_ONE, Ticket};

    fn written() -> Vec<(Ticket, Record)> {
        vec![(Ticket(1), Record::Entry { group: GROUP_ONE, entry: entry(1, 1, b"x") })]
    }

    #[test]
    fn a_marker_needs_the_entry_on_both_voters_with_data() {
        let (mut hosts, now) = (hosts(ProtocolName::Raft, 3), bare_membership(3));
        for holder in 0..2 {
            violates("witness-keeps-what-is-needed", || {
                check_marker(&hosts, &now, &hosts[2], Slot(1), Term(1))
            });
            hosts[holder].disk.write(written());
            hosts[holder].disk.finish_all();
        }
        check_marker(&hosts, &now, &hosts[2], Slot(1), Term(1));
    }

    #[test]
    fn a_witness_that_proposes_is_reported() {
        let effects = Effects { records: written(), ..Effects::default() };
        check_stateless(NodeId(3), Some(Term(2)), &effects);
        violates("witness-has-no-state", || check_stateless(NodeId(3), Some(Term(1)), &effects));
    }
}

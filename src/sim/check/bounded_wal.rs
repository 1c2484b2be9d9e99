//! Checks that the write-ahead log stays bounded: the records that it must keep do not grow with the history.
//! A group keeps the records above its compaction index, and a dropped group keeps none. Simulator level 2
//! checks that the real log frees the rest.

use crate::host::Common;
use crate::host::replica::Replica;
use crate::options::ProtocolName;
use crate::violation::hold;
use quorate_consensus::StateTransfer;
use quorate_core::base::{GroupId, NodeId};
use std::time::Duration;

const PROPERTY: &str = "bounded-wal";

/// The most slots above the compaction index. The store takes a snapshot every `snapshot_every` slots, unless
/// the protocol schedules snapshots.
pub fn slots_max(common: &Common, snapshot_every: u64) -> usize {
    let slots = match common.protocol.capabilities().state_transfer {
        StateTransfer::Trusted | StateTransfer::Merged => snapshot_every + common.raft.trailing_entries,
        StateTransfer::Certified => common.pbft.snapshot_every + common.pbft.window,
    };
    slots as usize
}

/// How long a replica keeps log entries that a peer has fetched, in case that peer asks again.
pub(crate) fn held_for(common: &Common) -> Duration {
    match common.protocol {
        ProtocolName::Paxos | ProtocolName::MultiPaxos => 4 * common.raft.election_max,
        ProtocolName::Honeybadger => Duration::from_secs(8),
        _ => Duration::ZERO,
    }
}

/// Whether a replica is within the limit. A crash or a lagging follower can delay compaction until the next
/// snapshot. So exceeding the limit is a violation only once `writes` further writes must have caused a
/// snapshot.
pub fn is_within(replica: &Replica, slots_max: usize, writes: usize) -> bool {
    let (id, group, live) = (replica.id(), replica.group, replica.disk.live_slots());
    let is_within = live <= slots_max;
    hold!(
        PROPERTY,
        is_within || writes <= 2 * slots_max,
        "node {id} keeps {live} slots of group {group}, at most {slots_max}"
    );
    is_within
}

/// Checks that no records of `group` remain. Call it once the node has durably followed the catalog that
/// dropped the group, and has no write in progress.
pub fn dropped(node: NodeId, group: GroupId, has_records: bool) {
    hold!(PROPERTY, !has_records, "node {node} keeps records of the dropped group {group}");
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::check::testing::{entry, hosts};
    use crate::options::ProtocolName;
    use crate::violation::violates;
    use quorate_core::base::{GROUP_ONE, Slot, Stamp, Term, Ticket};
    use quorate_core::wire::Record;

    #[test]
    fn a_log_that_is_never_compacted_is_reported() {
        let (mut host, group) = (hosts(ProtocolName::Raft, 1).remove(0), GROUP_ONE);
        host.disk.write(
            (1..=5)
                .map(|slot| (Ticket(slot), Record::Entry { group, entry: entry(1, slot, b"x") }))
                .collect(),
        );
        host.disk.finish_all();
        assert!(!is_within(&host, 3, 6));
        violates("bounded-wal", || assert!(!is_within(&host, 3, 7)));
        let record =
            Record::Compaction { group, slot: Slot(2), term: Term(1), stamp: Stamp::ZERO, reset: false };
        host.disk.write(vec![(Ticket(6), record)]);
        host.disk.finish_all();
        assert!(is_within(&host, 3, 7));
        violates("bounded-wal", || dropped(host.id(), GroupId(2), true));
    }
}

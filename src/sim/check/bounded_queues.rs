//! Checks that memory is bounded: "put a limit on everything" (TigerBeetle, TIGER_STYLE; hazard L2). Whatever
//! a peer, a client or a slow disk does, no queue of a node grows beyond what its options allow.

use crate::host::Common;
#[cfg(test)]
use crate::host::Host;
use crate::host::replica::Replica;
use crate::violation::hold;
use quorate_consensus::Engine;
use quorate_consensus::raft::Raft;
#[cfg(test)]
use quorate_core::base::GROUP_ONE;
use quorate_core::base::{NodeId, Slot};
use quorate_replica::replica::gate::HELD_MAX;
use quorate_replica::replica::group::GroupReplica;

const PROPERTY: &str = "bounded-queues";

/// Checks the queues that a node has under any protocol. A peer sends up to `window` unanswered messages.
#[cfg(test)]
pub fn check(host: &Host, common: &Common, window: usize) {
    check_replica(host.id(), host.shard.replica(GROUP_ONE).expect("the group is hosted"), common);
    check_gate(host.id(), host.shard.held(), common.nodes * window);
}

/// Checks the requests that wait in one group.
pub(super) fn check_replica(id: NodeId, replica: &GroupReplica<Engine>, common: &Common) {
    let (batches, reads) = replica.waiting();
    hold!(PROPERTY, batches <= common.route.batches_max, "node {id}: {batches} batches are outstanding");
    hold!(PROPERTY, reads <= common.reads.pending_max, "node {id}: {reads} reads wait");
}

/// Checks a shard's gate, in which messages wait until their log records are durable. `windows` is the most
/// unanswered messages that the peers may send in all its groups together.
pub(crate) fn check_gate(id: NodeId, held: usize, windows: usize) {
    // Replies that acknowledge no entries (votes, probes) do not count against the gate's limit. They come
    // singly, and may be duplicated.
    let held_max = HELD_MAX + 4 * windows;
    hold!(PROPERTY, held <= held_max, "node {id}: {held} messages wait for a write, at most {held_max}");
}

/// Checks how many undecided values a Paxos acceptor holds: those of peers up to its limit, and one window of its own.
pub(super) fn check_acceptor(id: NodeId, values: usize, common: &Common) {
    let alpha = common.alpha() as usize;
    let values_max = common.raft.unapplied_entries_max.max(alpha) + alpha;
    hold!(PROPERTY, values <= values_max, "node {id}: {values} undecided values, at most {values_max}");
}

/// Checks the entries that a Raft core keeps in memory, and its unanswered appends.
pub fn check_raft(host: &Replica, core: &Raft, common: &Common) {
    let (id, options) = (host.id(), &common.raft);
    // Use the core's applied slot, because the store may have applied more than the core knows.
    let above = |slot: Slot| (core.last().0 - slot.0) as usize;
    let unsettled = above(core.durable().min(core.applied())).max(options.cache_entries_max);
    let undurable = above(core.durable()).max(options.unapplied_entries_max);
    let (cached, cached_max) = (core.log().len(), unsettled.min(undurable));
    hold!(PROPERTY, cached <= cached_max, "node {id}: {cached} entries in memory, at most {cached_max}");
    for inflight in core.inflight() {
        let most = options.window_appends_max;
        hold!(
            PROPERTY,
            inflight <= most,
            "leader {id}: {inflight} appends on their way to one follower, at most {most}"
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::check::testing::{Leader, hosts};
    use crate::host::Common;
    use crate::options::ProtocolName;
    use crate::violation::violates;
    use quorate_core::base::{Body, Instant};
    use quorate_core::wire::hop::Demand;

    #[test]
    fn a_core_that_keeps_more_than_its_limit_is_reported() {
        let mut leader = Leader::new();
        (0..4).for_each(|_| leader.append());
        leader.write();
        assert_eq!((leader.core.durable(), leader.core.applied()), (leader.core.last(), leader.core.last()));
        assert_eq!(leader.core.log().len(), 5);
        let host = hosts(ProtocolName::Raft, 1).remove(0);
        let mut common = Common::new(1, ProtocolName::Raft);
        common.raft.cache_entries_max = 5;
        check_raft(&host, &leader.core, &common);
        common.raft.cache_entries_max = 4;
        violates("bounded-queues", || check_raft(&host, &leader.core, &common));
    }

    #[test]
    fn a_node_of_any_protocol_with_more_batches_under_way_than_its_limit_is_reported() {
        for protocol in [ProtocolName::Raft, ProtocolName::Pbft] {
            let mut host = hosts(protocol, 4).remove(0);
            let (body, left) = (Body::new(vec![1; 16].into()), Instant::ZERO);
            host.shard.submit(left, GROUP_ONE, Demand::Write { sequence: 1, body, growth: 1, left });
            let mut common = Common::new(4, protocol);
            check(&host, &common, 1);
            common.route.batches_max = 0;
            violates("bounded-queues", || check(&host, &common, 1));
        }
    }
}

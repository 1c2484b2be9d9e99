//! The replica agent's metrics.

use super::ReplicaAgent;
use crate::replica::fault_metrics;
use crate::replica::group::GroupReplica;
use quorate_consensus::ProtocolExt;
use quorate_core::base::{EpochTerm, GROUP_ONE, GroupId, NodeSet, lock};
use quorate_runtime::meter::stages::Stage;
use quorate_runtime::meter::{Metered, Report};

#[derive(Default)]
pub struct Counts {
    pub messages_in: u64,
    pub messages_dropped: u64,
    pub chunks_dropped: u64,
    pub decided: u64,
    pub catalogs_rejected: u64,
}

impl Metered for ReplicaAgent {
    fn report(&self, to: &mut dyn Report) {
        let shard = self.hosting.shard.to_string();
        let of_all: &[(&str, &str)] = &[("shard", &shard)];
        to.counter(
            "quorate_messages_received_total",
            "Messages received from peers.",
            of_all,
            self.counts.messages_in,
        );
        to.counter(
            "quorate_messages_dropped_total",
            "Messages to peers dropped because the queue was full.",
            of_all,
            self.counts.messages_dropped,
        );
        to.counter(
            "quorate_snapshot_pieces_dropped_total",
            "Snapshot chunks dropped because the snapshot manager's queue was full.",
            of_all,
            self.counts.chunks_dropped,
        );
        to.counter(
            "quorate_messages_without_room_total",
            "Messages from peers dropped because the disk is full.",
            of_all,
            self.shard.dropped_messages(),
        );
        to.counter(
            "quorate_decided_total",
            "Entries and reads handed to the store.",
            of_all,
            self.counts.decided,
        );
        Stage::Queue.report(("shard", &shard), &self.queue, to);
        to.gauge(
            "quorate_gate_held",
            "Messages that wait for their write to be durable.",
            of_all,
            self.shard.held() as f64,
        );
        let members = self.ports.membership.latest().membership.nodes();
        fault_metrics::report_faults(to, &shard, members, &self.faults);
        self.report_monitor(to);
        self.classes.report(to);
        self.report_read_modes(to, &shard);
        self.report_groups(to, of_all, members);
    }
}

impl ReplicaAgent {
    fn report_groups(&self, to: &mut dyn Report, labels: &[(&'static str, &str)], nodes: NodeSet) {
        let last = self.hosting.groups.last_with_metrics();
        for (group, replica) in self.shard.replicas().take_while(|(group, _)| *group <= last) {
            report_group(to, group, replica);
            if replica.capabilities.is_byzantine() {
                let members = if group == GROUP_ONE { nodes } else { replica.members() };
                fault_metrics::report_evidence(to, group, members, &replica.engine.proven_faulty());
            }
        }
        let mut timings = self.is_shared().then(|| self.shard.past_timings.clone());
        for group in self.shard.awake() {
            let Some((replica, progress)) = self.shard.replica(group).zip(self.progress.get(&group)) else {
                continue;
            };
            // The list is replaced whole, so a poisoned lock does no harm.
            *lock(&progress.status.followers) = replica.engine.followers();
            timings
                .iter_mut()
                .filter(|_| group != GROUP_ONE)
                .for_each(|sum| sum.add(&replica.quorum, replica.trips()));
        }
        if let Some(timings) = timings {
            Stage::Replicate.report(labels[0], &timings.replicate, to);
            Stage::Quorum.report(labels[0], &timings.quorum, to);
        }
        to.gauge(
            "quorate_groups_hosted",
            "Groups of which the shard has a replica.",
            labels,
            self.progress.len() as f64,
        );
        to.gauge(
            "quorate_groups_awake",
            "Hosted groups that are not quiescent.",
            labels,
            self.shard.awake().len() as f64,
        );
        let help = "Catalogs from peers that were malformed, not signed as required, or contradictory.";
        to.counter("quorate_catalogs_rejected_total", help, labels, self.counts.catalogs_rejected);
    }
}

fn report_group<E: ProtocolExt>(to: &mut dyn Report, group: GroupId, replica: &GroupReplica<E>) {
    let (is_first, group) = (group == GROUP_ONE, group.to_string());
    let standing = replica.engine.standing();
    let labels: &[(&str, &str)] = &[("group", &group)];
    let leads = f64::from(u8::from(replica.engine.is_leader()));
    to.gauge("quorate_is_leader", "1 when this replica leads the group.", labels, leads);
    if replica.capabilities.is_leaderless() {
        to.gauge("quorate_leaderless", "1 for a group whose protocol has no leader.", labels, 1.0);
    }
    let EpochTerm { epoch, term } = EpochTerm::of(standing.term);
    to.gauge("quorate_epoch", "The current membership epoch.", labels, epoch as f64);
    to.gauge("quorate_term", "The group's term, or its view within the epoch.", labels, term as f64);
    to.gauge("quorate_commit_slot", "The newest committed slot.", labels, standing.commit.0 as f64);
    to.gauge("quorate_last_slot", "The newest slot in this node's log.", labels, standing.last.0 as f64);
    to.counter(
        "quorate_fast_decisions_total",
        "Slots that PBFT committed in one round because all replicas accepted them.",
        labels,
        standing.fast,
    );
    to.counter(
        "quorate_elections_total",
        "Elections that this replica has started.",
        labels,
        standing.elections,
    );
    for follower in replica.engine.followers() {
        let peer = follower.id.to_string();
        let labels: &[(&str, &str)] = &[("group", &group), ("peer", &peer)];
        let behind = standing.last.0.saturating_sub(follower.matched.0) as f64;
        to.gauge("quorate_follower_behind", "Slots that a follower is not known to hold.", labels, behind);
    }
    // Only group 1 reports its own latencies. Those of the other groups are summed per shard.
    if is_first {
        Stage::Replicate.report(("group", &group), replica.trips(), to);
        Stage::Quorum.report(("group", &group), &replica.quorum, to);
    }
}

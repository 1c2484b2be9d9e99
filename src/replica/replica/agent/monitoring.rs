//! The replica agent's use of its [`Monitor`]: reports to peers, the corrected clock, votes for a feature level, and signs of a rollback.

use super::ReplicaAgent;
use quorate_consensus::ProtocolExt;
use quorate_core::base::{GROUP_ONE, GroupId, Instant, NodeId, NodeSet, Stamp, incarnation};
use quorate_core::wire::hop::Outgoing;
use quorate_runtime::meter::Report;

impl ReplicaAgent {
    /// Gives the shard the clock of a majority while the local clock disagrees with it.
    pub(super) fn correct_clock(&mut self, now: Instant, wall: Stamp) {
        self.shard.majority_time = self.monitor.correction(now, wall);
        self.shard.clock_ceiling = self.monitor.ceiling(now);
    }

    /// Runs the periodic tasks once a second: reports to peers, votes, and reviews of memory, disk and
    /// compaction. It also compares clocks whenever a link has changed (`is_relinked`). Returns 1 if the
    /// periodic tasks ran.
    pub(super) fn monitor(&mut self, now: Instant, wall: Stamp, is_relinked: bool) -> usize {
        let monitor = &mut self.monitor;
        let is_due = monitor.tick(now);
        if !is_due && !is_relinked {
            return 0;
        }
        let members = match self.shard.replica(GROUP_ONE) {
            Some(replica) => replica.members(),
            None => self.ports.membership.latest().membership.nodes(),
        };
        let (peers, current) = (&self.observed.peers, self.ports.membership.latest());
        monitor.compare_clocks(now, wall, members.without(current.membership.learners), peers);
        if !is_due {
            return 0;
        }
        let shared = monitor.correction(now, wall).unwrap_or(wall);
        let time =
            self.shard.replica(GROUP_ONE).map_or(shared, |replica| replica.time.timestamp(now, shared));
        self.status.clock_skew_ms.set(wall.0.wrapping_sub(shared.0));
        self.status.log_lead_ms.set(monitor.lead_ms(time, shared));
        let report = monitor.report(wall, self.observed.is_volatile);
        let linked = peers.iter().filter(|(id, peer)| members.contains(*id) && peer.level.get() != 0);
        let outgoing =
            linked.map(|(to, _)| Outgoing { to: *to, group: GROUP_ONE, message: report.clone().into() });
        self.effects.outgoing.extend(outgoing);
        // While the store replays the log, the level that it shows may be an old one.
        let vote = self.shard.replica(GROUP_ONE).and_then(|_| monitor.vote(members, peers));
        if let Some(vote) = vote.filter(|_| self.status.loaded.get() != 0) {
            self.shard.vote(GROUP_ONE, vote);
        }
        let level = monitor.level();
        self.shard.may_share_bodies = quorate_core::base::level::V6 <= level;
        self.raise_groups(now, level);
        self.vote_for_quotas(now);
        self.review_memory(now, shared);
        self.review_disk(now);
        self.compact(now);
        self.review_read_modes(now, wall, members);
        self.review_probing();
        self.resend_catalog();
        self.announce_leaders(now, self.linked);
        self.tend_members(now, wall);
        1
    }

    /// Stores a peer's report of its clock and log position.
    pub(super) fn note_report(&self, now: Instant, from: NodeId, clock: Stamp, position: u64) {
        if let Some((_, peer)) = self.observed.peers.iter().find(|(id, _)| *id == from) {
            peer.set_clock(now, clock);
            peer.position.set(position.max(peer.position.get()));
        }
    }

    pub(super) fn excuse(&mut self, clock: Stamp, nodes: NodeSet) -> Result<String, String> {
        self.monitor.excuse(clock, nodes, self.shard.members(GROUP_ONE), &self.observed.peers)
    }

    /// Returns why the node must stop, if the last turn has shown that its state was rolled back.
    pub(super) fn rollback(&self) -> Option<String> {
        let mut replicas = self.shard.settled().iter().filter_map(|group| self.shard.replica(*group));
        let is_forked = |group: &GroupId| {
            self.shard.replica(*group).is_some_and(|replica| replica.is_forked)
                && !self.has_had_replica(*group)
        };
        if self.shard.settled().iter().any(is_forked) {
            return Some(incarnation::refusal(
                "the log holds a write of this incarnation that this process did not make",
            ));
        }
        // Without durability such a loss is expected, and the replica catches up.
        let has_lost =
            !self.observed.is_volatile && replicas.any(|replica| replica.engine.has_lost_entries());
        has_lost
            .then(|| incarnation::refusal("the log lacks entries that this node acknowledged to the leader"))
    }

    pub(super) fn report_monitor(&self, to: &mut dyn Report) {
        if self.shard.replica(GROUP_ONE).is_none() {
            return;
        }
        let group = GROUP_ONE.to_string();
        let labels: &[(&str, &str)] = &[("group", &group)];
        let (skew_ms, lead_ms) = (self.status.clock_skew_ms.get() as i64, self.status.log_lead_ms.get());
        to.gauge("quorate_feature_level", "The feature level in force.", labels, self.monitor.level() as f64);
        let help = "This node's clock minus the clock of a majority; 0 within group.clock_skew_max.";
        to.gauge("quorate_clock_skew_seconds", help, labels, skew_ms as f64 / 1000.0);
        let help = "How far the log's time is ahead of the clocks; 0 within group.clock_skew_max.";
        to.gauge("quorate_clock_behind_log_seconds", help, labels, lead_ms as f64 / 1000.0);
    }
}

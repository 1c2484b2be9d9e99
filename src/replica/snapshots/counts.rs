//! [`Counts`]: the metrics of a snapshot manager.

use super::compare::Check;
use crate::groups::Directory;
use quorate_core::base::{GROUP_ONE, GroupId, SortedMap, lock};
use quorate_runtime::meter::{Metered, Report};
use std::sync::Mutex;

/// The counters of a snapshot manager. Only the admin thread uses them, so the lock is uncontended.
#[derive(Default)]
pub struct Counts {
    /// The counters of dropped groups are kept for the totals.
    groups: Mutex<SortedMap<GroupId, Tally>>,
    shard: Option<(Directory, u8)>,
}

/// The counters of one group.
#[derive(Default)]
pub(super) struct Tally {
    pub snapshots: u64,
    pub installed: u64,
    pub failed: u64,
    pub taken_bytes: u64,
    pub written_bytes: u64,
    pub shipped_bytes: u64,
    pub ranges_fetched_bytes: u64,
    pub ranges_had_bytes: u64,
    pub newest_bytes: u64,
    pub newest_slot: u64,
    pub newest_disk_bytes: u64,
    pub newest_files: u64,
    pub comparisons: u64,
    pub compared_slot: u64,
    pub repairs: u64,
    pub diverged: u64,
    pub disputed: u64,
    pub fenced: u64,
    /// Indexed by `Check`.
    pub violations: [u64; 4],
}

impl Counts {
    pub(super) fn of_shard(directory: Directory, shard: u8) -> Counts {
        Counts { groups: Mutex::default(), shard: Some((directory, shard)) }
    }
    pub(super) fn of(&self, group: GroupId, count: impl FnOnce(&mut Tally)) {
        count(lock(&self.groups).entry(group).or_default());
    }
    /// Adds a dropped group's counters to those of id 0, which no group has.
    pub(super) fn retire(&self, group: GroupId) {
        let Some(tally) = lock(&self.groups).remove(&group) else { return };
        self.of(GroupId(0), |sum| sum.add(&Tally { newest_bytes: 0, newest_disk_bytes: 0, ..tally }));
    }
}

impl Metered for Counts {
    fn report(&self, to: &mut dyn Report) {
        let (tallies, zeros) = (lock(&self.groups), Tally::default());
        let mut report = |group| tallies.get(&group).unwrap_or(&zeros).report(group, to);
        let Some((directory, shard)) = &self.shard else { return report(GROUP_ONE) };
        let groups = directory.latest();
        let last = groups.last_with_metrics();
        groups.hosted(*shard).take_while(|group| group.id <= last).for_each(|group| report(group.id));
        let mut sum = Tally::default();
        tallies.values().for_each(|tally| sum.add(tally));
        sum.report_total(&[("shard", &shard.to_string())], to);
    }
}

impl Tally {
    /// Adds the counters that have a total.
    fn add(&mut self, other: &Tally) {
        self.snapshots += other.snapshots;
        self.installed += other.installed;
        self.failed += other.failed;
        self.comparisons += other.comparisons;
        self.repairs += other.repairs;
        self.diverged += other.diverged;
        self.disputed += other.disputed;
        self.fenced += other.fenced;
        self.violations.iter_mut().zip(other.violations).for_each(|(sum, more)| *sum += more);
        self.written_bytes += other.written_bytes;
        self.newest_bytes += other.newest_bytes;
        self.newest_disk_bytes += other.newest_disk_bytes;
    }

    fn report_total(&self, labels: &[(&'static str, &str)], to: &mut dyn Report) {
        let help = "Snapshots of all groups that this node created and synced.";
        to.counter("quorate_shard_snapshots_total", help, labels, self.snapshots);
        let help = "Snapshots of all groups that were received from another node and synced.";
        to.counter("quorate_shard_snapshots_installed_total", help, labels, self.installed);
        let help = "Snapshots of all groups that failed or were abandoned.";
        to.counter("quorate_shard_snapshots_failed_total", help, labels, self.failed);
        let help = "Bytes written to the snapshot files of all groups.";
        to.counter("quorate_shard_snapshot_written_bytes_total", help, labels, self.written_bytes);
        let help = "Size on disk of the newest durable snapshots of all groups.";
        to.gauge("quorate_shard_snapshot_disk_bytes", help, labels, self.newest_disk_bytes as f64);
        let help = "Size of the newest durable snapshots of all groups.";
        to.gauge("quorate_shard_snapshot_bytes", help, labels, self.newest_bytes as f64);
        let help = "States of all groups that were compared with other replicas.";
        to.counter("quorate_shard_state_comparisons_total", help, labels, self.comparisons);
        let help = "Divergent states of all groups that were repaired.";
        to.counter("quorate_shard_state_repairs_total", help, labels, self.repairs);
        let help = "Groups whose state differs from a quorum's.";
        to.gauge("quorate_shard_states_diverged", help, labels, self.diverged as f64);
        let help = "Groups whose replicas differ while no quorum agrees.";
        to.gauge("quorate_shard_states_disputed", help, labels, self.disputed as f64);
        let help = "Groups in which this node has failed a check of the safety verifier and serves no reads.";
        to.gauge("quorate_replicas_fenced", help, labels, self.fenced as f64);
        let help = "Violations that the safety verifier has found, in this node or in a peer.";
        for (check, count) in Check::ALL.into_iter().zip(self.violations) {
            let labels = [labels, &[("check", check.name())]].concat();
            to.counter("quorate_consistency_violations_total", help, &labels, count);
        }
    }

    fn report_comparisons(&self, labels: &[(&'static str, &str)], to: &mut dyn Report) {
        let help = "States that were compared with other replicas.";
        to.counter("quorate_state_comparisons_total", help, labels, self.comparisons);
        to.gauge(
            "quorate_state_compared_slot",
            "The newest slot that was compared.",
            labels,
            self.compared_slot as f64,
        );
        to.counter(
            "quorate_state_repairs_total",
            "Divergent states that were repaired.",
            labels,
            self.repairs,
        );
        let help = "1 while this replica's state differs from a quorum's and it serves no reads.";
        to.gauge("quorate_state_diverged", help, labels, self.diverged as f64);
        let help = "1 while replicas differ and no quorum agrees.";
        to.gauge("quorate_state_disputed", help, labels, self.disputed as f64);
    }

    fn report(&self, group: GroupId, to: &mut dyn Report) {
        let group = group.to_string();
        let labels: &[(&str, &str)] = &[("group", &group)];
        for (name, help, count) in [
            ("quorate_snapshots_total", "Snapshots that this node created and synced.", self.snapshots),
            (
                "quorate_snapshots_installed_total",
                "Snapshots received from another node and synced.",
                self.installed,
            ),
            ("quorate_snapshots_failed_total", "Snapshots that failed or were abandoned.", self.failed),
            (
                "quorate_snapshot_taken_bytes_total",
                "Snapshot bytes received from the local store and from leaders.",
                self.taken_bytes,
            ),
            (
                "quorate_snapshot_written_bytes_total",
                "Bytes written to snapshot files, after compression.",
                self.written_bytes,
            ),
            (
                "quorate_snapshot_shipped_bytes_total",
                "Bytes of snapshots read for followers.",
                self.shipped_bytes,
            ),
            (
                "quorate_ranges_fetched_bytes_total",
                "State transfer bytes fetched from other replicas, including Merkle leaves.",
                self.ranges_fetched_bytes,
            ),
            (
                "quorate_ranges_had_bytes_total",
                "State transfer bytes reused from the local disk.",
                self.ranges_had_bytes,
            ),
        ] {
            to.counter(name, help, labels, count);
        }
        let help = "Size of the newest durable snapshot, before compression.";
        to.gauge("quorate_snapshot_bytes", help, labels, self.newest_bytes as f64);
        let help = "Size on disk of the newest durable snapshot, with the files that it is a delta on.";
        to.gauge("quorate_snapshot_disk_bytes", help, labels, self.newest_disk_bytes as f64);
        let help = "Files that hold the newest durable snapshot: 1 if it is full.";
        to.gauge("quorate_snapshot_files", help, labels, self.newest_files as f64);
        let help = "Last slot of the newest durable snapshot.";
        to.gauge("quorate_snapshot_slot", help, labels, self.newest_slot as f64);
        self.report_comparisons(labels, to);
    }
}

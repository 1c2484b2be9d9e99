//! [`Counts`]: the metrics of a snapshot manager.

use crate::groups::Directory;
use quorate_core::base::{GROUP_ONE, GroupId};
use quorate_runtime::meter::{Metered, Report};
use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};

/// The counters of a snapshot manager. Only the admin thread touches them, so the lock is always free.
#[derive(Default)]
pub struct Counts {
    /// Those of dropped groups stay, for the totals.
    groups: Mutex<BTreeMap<GroupId, Tally>>,
    shard: Option<(Directory, u8)>,
}

/// The counters of one group.
#[derive(Default)]
pub(super) struct Tally {
    pub snapshots: u64,
    pub installed: u64,
    pub failed: u64,
    pub taken_bytes: u64,
    pub shipped_bytes: u64,
    pub ranges_fetched_bytes: u64,
    pub ranges_had_bytes: u64,
    pub newest_bytes: u64,
    pub newest_slot: u64,
}

impl Counts {
    pub(super) fn of_shard(directory: Directory, shard: u8) -> Counts {
        Counts { groups: Mutex::default(), shard: Some((directory, shard)) }
    }
    pub(super) fn of(&self, group: GroupId, count: impl FnOnce(&mut Tally)) {
        count(self.lock().entry(group).or_default());
    }
    /// Adds a dropped group's counters to those of id 0, which no group has.
    pub(super) fn retire(&self, group: GroupId) {
        let Some(tally) = self.lock().remove(&group) else { return };
        self.of(GroupId(0), |sum| sum.add(&Tally { newest_bytes: 0, ..tally }));
    }
    fn lock(&self) -> MutexGuard<'_, BTreeMap<GroupId, Tally>> {
        self.groups.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Metered for Counts {
    fn report(&self, to: &mut dyn Report) {
        let (tallies, zeros) = (self.lock(), Tally::default());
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
        self.newest_bytes += other.newest_bytes;
    }

    fn report_total(&self, labels: &[(&'static str, &str)], to: &mut dyn Report) {
        let help = "Snapshots of all groups that this node created and synced.";
        to.counter("quorate_shard_snapshots_total", help, labels, self.snapshots);
        let help = "Snapshots of all groups that were received from another node and synced.";
        to.counter("quorate_shard_snapshots_installed_total", help, labels, self.installed);
        let help = "Snapshots of all groups that failed or were abandoned.";
        to.counter("quorate_shard_snapshots_failed_total", help, labels, self.failed);
        let help = "Size of the newest durable snapshots of all groups.";
        to.gauge("quorate_shard_snapshot_bytes", help, labels, self.newest_bytes as f64);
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
        let help = "Size of the newest durable snapshot.";
        to.gauge("quorate_snapshot_bytes", help, labels, self.newest_bytes as f64);
        let help = "Last slot of the newest durable snapshot.";
        to.gauge("quorate_snapshot_slot", help, labels, self.newest_slot as f64);
    }
}

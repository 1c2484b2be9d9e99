//! The numbers that the agent publishes for other agents, and its metrics.

use super::hosted::Hosted;
use super::shared::Shared;
use super::{ApplyAgent, HostedMachine};
use quorate_core::base::NodeId;
use quorate_core::machine::Admission;
use quorate_core::machine::pool::Vote;
use quorate_runtime::meter::{Metered, Report};

/// One group's counts, for its metrics.
#[derive(Default)]
pub struct Counts {
    entries: u64,
    /// This and the next two count entries without effect: a batch that was already applied, one whose
    /// predecessor is missing, and one from an earlier incarnation of its sender.
    duplicates: u64,
    gaps: u64,
    stale: u64,
    pub reads: u64,
    pub snapshots: u64,
    pub restores: u64,
    pub failed_restores: u64,
    /// The size of the state, as counted in [`Totals::memory`].
    pub memory: u64,
}

/// The sums over all groups of the agent. The counters include dropped groups.
#[derive(Default)]
pub(super) struct Totals {
    pub entries: u64,
    pub reads: u64,
    pub snapshots: u64,
    pub restores: u64,
    pub failed_restores: u64,
    pub memory: u64,
    pub backlog: usize,
}

impl Counts {
    pub fn count_entry(&mut self, admission: Admission) {
        self.entries += 1;
        match admission {
            Admission::Applied => {}
            Admission::Duplicate => self.duplicates += 1,
            Admission::Gap => self.gaps += 1,
            Admission::Stale => self.stale += 1,
        }
    }
}

impl<M: HostedMachine> Hosted<M> {
    pub(super) fn publish(&mut self, shared: &mut Shared) {
        self.publish_era();
        self.publish_usage(shared.own.node);
        let memory = self.applier().machine().size_bytes();
        shared.totals.memory = shared.totals.memory - self.counts.memory + memory;
        self.counts.memory = memory;
        let (applier, machine) = (self.applier(), self.applier().machine());
        // After its feature level has risen, a group needs one more entry to begin storing its long values
        // separately. Reporting a deadline as due makes the leader append one.
        let needs_entry = self.keyspace().awaits_separation(applier.level());
        let due = if needs_entry { Some(applier.timestamp()) } else { machine.next_deadline() };
        shared.level_max = shared.level_max.max(applier.level());
        self.status.memory.set(memory);
        self.status.due.set(due.map_or(u64::MAX, |deadline| deadline.0));
        self.status.settled.set(applier.sessions().last(shared.own));
        self.status.level.set(applier.level());
        if let Some(quota) = applier.quota() {
            self.applied_quota.set(quota.version.saturating_add(1));
        }
        machine.publish(&self.status);
        // The core of an eventual group collects an entry's updates for the other replicas when it sees the
        // entry's slot here. The entry's deferred work produces those updates, so publish the slot only once
        // that has finished.
        let is_unfinished = self.working.is_some() && self.has_own_log();
        self.status.applied.set(applier.applied().0 - u64::from(is_unfinished));
    }

    #[inline]
    pub(super) fn publish_usage(&self, node: NodeId) {
        let applier = self.applier();
        let alarms = applier.is_full().is_some().then(|| applier.sessions());
        applier.machine().publish_usage(&self.usage, alarms, node);
        if self.keyspace().is_partition() {
            self.usage.set_pool_votes(applier.pool(), Vote::of(applier.sessions(), node));
        }
    }

    fn report(&self, to: &mut dyn Report) {
        let (counts, applier) = (&self.counts, self.applier());
        let group = applier.group().to_string();
        let labels: &[(&'static str, &str)] = &[("group", &group)];
        to.counter("quorate_store_entries_total", "Entries applied.", labels, counts.entries);
        let help = "Log entries that had no effect, by reason.";
        for (why, count) in [("duplicate", counts.duplicates), ("gap", counts.gaps), ("stale", counts.stale)]
        {
            let labels = [("group", group.as_str()), ("why", why)];
            to.counter("quorate_store_entries_ignored_total", help, &labels, count);
        }
        to.counter("quorate_store_reads_total", "Batches of reads answered.", labels, counts.reads);
        let help = "Snapshots created by the store.";
        to.counter("quorate_store_snapshots_total", help, labels, counts.snapshots);
        to.counter("quorate_store_loads_total", "Snapshots loaded into the store.", labels, counts.restores);
        let help = "Snapshots that could not be loaded.";
        to.counter("quorate_store_loads_damaged_total", help, labels, counts.failed_restores);
        let help = "Index of the last applied log entry.";
        to.gauge("quorate_store_applied_slot", help, labels, applier.applied().0 as f64);
        applier.machine().report(labels, to);
        let help = "Logical size of the stored data.";
        to.gauge("quorate_store_memory_bytes", help, labels, applier.machine().size_bytes() as f64);
        let help = "Read batches waiting for the store to reach their read index.";
        to.gauge(
            "quorate_store_reads_waiting",
            help,
            labels,
            (self.waiting.len() + self.backlog.reads()) as f64,
        );
    }
}

impl Shared {
    fn report_totals(&self, labels: &[(&'static str, &str)], to: &mut dyn Report) {
        let totals = &self.totals;
        for (name, help, count) in [
            ("quorate_shard_store_entries_total", "Entries applied by all groups.", totals.entries),
            ("quorate_shard_store_reads_total", "Batches of reads answered by all groups.", totals.reads),
            ("quorate_shard_store_snapshots_total", "Snapshots created by all groups.", totals.snapshots),
            ("quorate_shard_store_loads_total", "Snapshots loaded by all groups.", totals.restores),
            (
                "quorate_shard_store_loads_damaged_total",
                "Snapshots that a group could not load.",
                totals.failed_restores,
            ),
        ] {
            to.counter(name, help, labels, count);
        }
        let help = "Logical size of the data of all groups.";
        to.gauge("quorate_shard_store_memory_bytes", help, labels, totals.memory as f64);
        let help = "Committed entries and read batches that are queued for their group.";
        to.gauge("quorate_shard_store_backlog", help, labels, totals.backlog as f64);
        let help = "Groups whose snapshot waits for those of other groups.";
        to.gauge("quorate_shard_store_snapshots_waiting", help, labels, self.permits.waiting() as f64);
    }
}

impl<M: HostedMachine> Metered for ApplyAgent<M> {
    fn report(&self, to: &mut dyn Report) {
        let shard = self.shared.shard.to_string();
        match self.shared.sole {
            Some(group) => self.shared.timings.report(("group", &group.to_string()), to),
            None => self.shared.timings.report(("shard", &shard), to),
        }
        let last = self.follower.groups.last_with_metrics();
        self.groups.range(..=last).for_each(|(_, group)| group.report(to));
        self.shared.cache.iter().for_each(|cache| cache.report(&[("shard", &shard)], to));
        if self.shared.shard == 0 {
            let storage = self.shared.directory.storage();
            super::cache::report_memory(storage, to);
            storage.damage.report(to);
        }
        self.shared.report_totals(&[("shard", &shard)], to);
    }
}

//! The numbers that the agent publishes for other agents, and its metrics. A machine adds its own through [`Observable`].

use super::ApplyAgent;
use super::hosted::Hosted;
use super::shared::Shared;
use crate::groups::captures::Captures;
use quorate_catalog::{Catalog, Class};
use quorate_core::base::{GroupId, SharedCounter};
use quorate_core::machine::{Admission, Applier, Buffered, Digestible, Sessions, SimpleMachine};
use quorate_core::wire::hop::SnapshotId;
use quorate_resp::events::Events;
use quorate_runtime::meter::stages::Stage;
use quorate_runtime::meter::{Metered, Report};
use quorate_store::ExportStep;
use std::borrow::BorrowMut;

/// The numbers that are published for every machine. Those that describe a slot are set before `applied` is.
#[derive(Clone, Default)]
pub struct Progress {
    /// The last applied slot.
    pub applied: SharedCounter,
    /// The logical size of the state, in bytes.
    pub memory: SharedCounter,
    /// The machine's next deadline, in ms since the Unix epoch, or `u64::MAX`.
    pub due: SharedCounter,
    /// The sequence number of this node's last applied batch.
    pub settled: SharedCounter,
    /// The first eight bytes of the state digest at `digest_slot`, big endian.
    pub digest: SharedCounter,
    /// The slot that `digest` belongs to; 0 before the first.
    pub digest_slot: SharedCounter,
    /// 1 after a snapshot could not be restored, until another one is.
    pub damaged: SharedCounter,
    /// The feature level in force.
    pub level: SharedCounter,
}

/// A state machine that an [`ApplyAgent`] can host, with the numbers and metrics that are specific to it.
pub trait Observable: Digestible {
    /// Everything that is published: a [`Progress`] and the machine's own numbers.
    type Status;

    /// The handles in `status` that the agent itself updates.
    fn progress(status: &Self::Status) -> Progress;

    /// Is called once before the first entry, for numbers that the machine updates as it applies commands.
    fn attach(&mut self, _status: &Self::Status) {}

    /// Is called once before the first entry, if the node serves Redis clients.
    fn connect(&mut self, _group: quorate_core::base::GroupId, _front_ends: &quorate_front::FrontEnds) {}

    /// Is called with the class that applies to the state, which changes when the group switches protocols.
    fn follow_class(&mut self, _class: &Class) {}

    /// Updates the machine's own numbers. It is called after every turn that applied entries, so it must be cheap.
    fn publish(&self, _status: &Self::Status) {}

    /// Reports the machine's own metrics.
    fn report(&self, _labels: &[(&'static str, &str)], _to: &mut dyn Report) {}

    /// The catalog of groups that the state holds. It is called after every entry of group 1, so it must be cheap.
    fn catalog(&self) -> Option<&Catalog> {
        None
    }

    /// Whether each replica has a log of its own (`Capabilities::is_eventual`). Its digests are then not compared.
    fn has_own_log(&self) -> bool {
        false
    }

    /// Makes the next digest read one of `shares` of the state again, if it caches hashes. Returns false if there is nothing to read.
    fn rehash(&mut self, _share: usize, _shares: usize) -> bool {
        false
    }

    /// Where the machine records messages and changes of keys for the Redis front end. It is called after every entry.
    fn events(&mut self) -> Option<&mut Events> {
        None
    }

    /// Does a bounded step of what executing `batch` will need. It is called with the same batch until that is ready.
    fn prepare(&mut self, _batch: &[u8], _kind: quorate_store::BatchKind) -> quorate_store::Prepared {
        quorate_store::Prepared { is_ready: true, spent_bytes: 0 }
    }
    /// Does a bounded step of updating derived data, and returns false if there was none. It may be a long step if `may_be_long`.
    fn index_step(&mut self, _may_be_long: bool) -> bool {
        false
    }

    /// The machine, if it can keep values on disk.
    #[inline]
    fn keyspace(&mut self) -> Option<&mut quorate_store::Keyspace> {
        None
    }

    /// Leaves the whole state to `reclaim`, because the group was dropped. Otherwise the state is freed in one step.
    fn dispose(&mut self) {}

    /// The backups that wait for this state. A machine that returns them also implements the three methods of an export.
    fn captures(_status: &Self::Status) -> Option<&Captures> {
        None
    }
    /// Begins a full snapshot that is independent of the regular ones, and abandons the previous export.
    fn begin_export(&mut self, _id: SnapshotId, _sessions: &Sessions) {}
    /// Returns a chunk of the export that is ready, or else serializes about `budget` more bytes.
    fn export_step(&mut self, _budget: usize) -> ExportStep {
        ExportStep::Abandoned
    }
    /// Ends the export, complete or not.
    fn end_export(&mut self) {}
    /// Begins or cancels the copy of its keys for a resize.
    fn set_copy(&mut self, _order: Option<quorate_store::CopyOrder>) {}
    /// Does one bounded step of that copy.
    fn copy_step(&mut self) -> quorate_store::CopyStep {
        quorate_store::CopyStep::Failed("its state machine has no partitions".into())
    }
}

impl<M: SimpleMachine> Observable for Buffered<M> {
    type Status = Progress;

    fn progress(status: &Progress) -> Progress {
        status.clone()
    }
}

#[derive(Default)]
pub struct Counts {
    entries: u64,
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

impl<M: Observable, S: BorrowMut<Applier<M>>> Hosted<M, S> {
    pub(super) fn publish(&mut self, shared: &mut Shared) {
        self.publish_era();
        self.publish_usage(shared.own.node);
        let memory = self.applier().machine().size_bytes();
        shared.totals.memory =
            shared.totals.memory - std::mem::replace(&mut self.counts.memory, memory) + memory;
        // An idle group needs one entry after its level has risen.
        let level = self.applier().level();
        let at_once = self.keyspace().is_some_and(|keyspace| keyspace.awaits_separation(level));
        let (applier, machine) = (self.applier(), self.applier().machine());
        let due = if at_once { Some(applier.timestamp()) } else { machine.next_deadline() };
        shared.level_max = shared.level_max.max(applier.level());
        self.progress.memory.set(memory);
        self.progress.due.set(due.map_or(u64::MAX, |deadline| deadline.0));
        self.progress.settled.set(applier.sessions().last(shared.own));
        self.progress.level.set(applier.level());
        applier.quota().iter().for_each(|quota| self.applied_quota.set(quota.version.saturating_add(1)));
        machine.publish(&self.status);
        // Such a core collects an entry's packets when it sees the slot, and the entry's work makes them.
        let is_unfinished = self.working.is_some() && machine.has_own_log();
        self.progress.applied.set(applier.applied().0 - u64::from(is_unfinished));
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

impl<M: Observable, S: BorrowMut<Applier<M>>> Metered for ApplyAgent<M, S> {
    fn report(&self, to: &mut dyn Report) {
        let follower = self.follower.as_ref();
        let shard = follower.map_or(0, |follower| follower.shard).to_string();
        match self.shared.sole {
            Some(group) => Stage::Apply.report(("group", &group.to_string()), &self.shared.latency, to),
            None => Stage::Apply.report(("shard", &shard), &self.shared.latency, to),
        }
        let last = follower.map_or(GroupId(u32::MAX), |follower| follower.groups.last_with_metrics());
        self.groups.range(..=last).for_each(|(_, group)| group.report(to));
        self.shared.cache.iter().for_each(|cache| cache.report(&[("shard", &shard)], to));
        if let Some(follower) = follower.filter(|follower| follower.shard == 0) {
            super::cache::report_memory(follower.directory.storage(), to);
            follower.directory.storage().damage.report(to);
        }
        if follower.is_some() {
            self.shared.report_totals(&[("shard", &shard)], to);
        }
    }
}

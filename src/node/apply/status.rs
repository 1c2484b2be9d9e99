//! The numbers that the agent publishes for other agents, and its metrics. A machine adds its own through [`Observable`].

use super::ApplyAgent;
use quorate_core::base::Number;
use quorate_core::machine::{Admission, Applier, Buffered, Digestible, SimpleMachine};
use quorate_runtime::meter::stages::Stage;
use quorate_runtime::meter::{Metered, Report};
use std::borrow::BorrowMut;

/// The numbers that are published for every machine. Those that describe a slot are set before `applied` is.
#[derive(Clone, Default)]
pub struct Progress {
    /// The last applied slot.
    pub applied: Number,
    /// The logical size of the state, in bytes.
    pub memory: Number,
    /// The machine's next deadline, in ms since the Unix epoch, or `u64::MAX`.
    pub due: Number,
    /// The sequence number of this node's last applied batch.
    pub settled: Number,
    /// The first eight bytes of the state digest at `digest_slot`, big endian.
    pub digest: Number,
    /// The slot that `digest` belongs to; 0 before the first.
    pub digest_slot: Number,
    /// 1 after a snapshot could not be restored, until another one is.
    pub damaged: Number,
    /// The feature level in force.
    pub level: Number,
}

/// A state machine that an [`ApplyAgent`] can host, with the numbers and metrics that are specific to it.
pub trait Observable: Digestible {
    /// Everything that is published: a [`Progress`] and the machine's own numbers.
    type Status;

    /// The handles in `status` that the agent itself updates.
    fn progress(status: &Self::Status) -> Progress;

    /// Is called once before the first entry, for numbers that the machine updates as it applies commands.
    fn attach(&mut self, _status: &Self::Status) {}

    /// Updates the machine's own numbers. It is called after every turn that applied entries, so it must be cheap.
    fn publish(&self, _status: &Self::Status) {}

    /// Reports the machine's own metrics.
    fn report(&self, _labels: &[(&'static str, &str)], _to: &mut dyn Report) {}
}

impl<M: SimpleMachine> Observable for Buffered<M> {
    type Status = Progress;

    fn progress(status: &Progress) -> Progress {
        status.clone()
    }
}

#[derive(Default)]
pub(super) struct Counts {
    entries: u64,
    duplicates: u64,
    gaps: u64,
    stale: u64,
    pub reads: u64,
    pub snapshots: u64,
    pub restores: u64,
    pub failed_restores: u64,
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

impl<M: Observable, S: BorrowMut<Applier<M>>> ApplyAgent<M, S> {
    pub(super) fn publish(&self) {
        let (applier, machine) = (self.applier(), self.applier().machine());
        self.progress.memory.set(machine.size_bytes());
        self.progress.due.set(machine.next_deadline().map_or(u64::MAX, |deadline| deadline.0));
        self.progress.settled.set(applier.sessions().last(self.own));
        self.progress.level.set(applier.level());
        machine.publish(&self.status);
        self.progress.applied.set(applier.applied().0);
    }
}

impl<M: Observable, S: BorrowMut<Applier<M>>> Metered for ApplyAgent<M, S> {
    fn report(&self, to: &mut dyn Report) {
        let (counts, applier) = (&self.counts, self.applier());
        let group = applier.group().to_string();
        let labels: &[(&'static str, &str)] = &[("group", &group)];
        Stage::Apply.report(("group", &group), &self.latency, to);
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
        to.gauge("quorate_store_reads_waiting", help, labels, self.waiting.len() as f64);
    }
}

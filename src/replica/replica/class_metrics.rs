//! [`ClassMetrics`]: the batches that this node submits to each class of data, and their consensus latency.
//!
//! They are measured where a batch enters, not at a leader, so they mean the same under every protocol.

use super::shard::Effects;
use super::timings;
use crate::groups::PerClass;
use hdrhistogram::Histogram;
use quorate_catalog::Catalog;
use quorate_core::base::{GROUP_ONE, GroupId, Instant, Origin, SortedMap};
use quorate_core::wire::hop::{Answer, Decided, Demand, Failure};
use quorate_runtime::meter::Report;

/// A batch whose outcome is covered by a snapshot is never seen again, so all pending batches are forgotten
/// once there are this many.
const PENDING_MAX: usize = 16 << 10;
const KINDS: [&str; 2] = ["write", "read"];
const WRITE: usize = 0;
const READ: usize = 1;

struct Class {
    /// Indexed like `KINDS`.
    submitted: [u64; 2],
    failed: [u64; 2],
    commit_nanos: Histogram<u64>,
}

impl Default for Class {
    fn default() -> Class {
        Class { submitted: [0; 2], failed: [0; 2], commit_nanos: timings::unallocated() }
    }
}

#[derive(Default)]
pub(super) struct ClassMetrics {
    classes: PerClass<Class>,
    /// When each write batch without an outcome was submitted by the front end, by group and sequence number.
    pending: SortedMap<(GroupId, u64), Instant>,
}

impl ClassMetrics {
    pub fn follow(&mut self, catalog: &Catalog) {
        self.classes.follow(catalog);
    }

    #[inline]
    pub fn submitted(&mut self, group: GroupId, request: &Demand) {
        let Some(class) = self.classes.of(group) else { return };
        let Demand::Write { sequence, left, .. } = request else {
            class.submitted[READ] += 1;
            return;
        };
        class.submitted[WRITE] += 1;
        if PENDING_MAX <= self.pending.len() {
            self.pending.clear();
        }
        self.pending.insert((group, *sequence), *left);
    }

    /// Counts the outcomes in the shard's latest output. `own` is the origin with which this shard labels its
    /// batches.
    #[inline]
    pub fn observe(&mut self, now: Instant, own: Origin, effects: &Effects) {
        if !self.pending.is_empty() {
            for decided in &effects.decided {
                if let Decided::Commit { group, entry, .. } = decided
                    && entry.origin == own
                {
                    self.committed(now, *group, entry.sequence);
                }
            }
        }
        let mut group = GROUP_ONE;
        for answer in &effects.answers {
            match answer {
                Answer::Group(selected) => group = *selected,
                Answer::Write { sequence, .. } => self.committed(now, group, *sequence),
                Answer::WriteFailed { sequence, why } => {
                    self.pending.remove(&(group, *sequence));
                    self.failed(group, WRITE, *why);
                }
                Answer::ReadFailed { why, .. } => self.failed(group, READ, *why),
                _ => {}
            }
        }
    }

    fn committed(&mut self, now: Instant, group: GroupId, sequence: u64) {
        if let Some((left, class)) = self.pending.remove(&(group, sequence)).zip(self.classes.of(group)) {
            timings::record(&mut class.commit_nanos, now.since(left));
        }
    }

    /// A full quota and a command sent to a witness are the client's errors, not an outage.
    fn failed(&mut self, group: GroupId, kind: usize, why: Failure) {
        let is_outage = !matches!(why, Failure::OutOfMemory | Failure::Witness);
        if let Some(class) = self.classes.of(group) {
            class.failed[kind] += u64::from(is_outage);
        }
    }

    pub fn report(&self, to: &mut dyn Report) {
        for (name, class) in self.classes.iter() {
            for (index, kind) in KINDS.into_iter().enumerate() {
                let labels = [("class", name), ("kind", kind)];
                let help = "Batches that this node submitted for its clients and itself, by class of data.";
                to.counter("quorate_class_batches_total", help, &labels, class.submitted[index]);
                let help = "Batches of this node that failed because their group was unavailable.";
                to.counter("quorate_class_batches_failed_total", help, &labels, class.failed[index]);
            }
            let help =
                "Time from the submission of a write batch until this node knows that it is committed.";
            to.latency("quorate_class_commit_seconds", help, &[("class", name)], &class.commit_nanos);
        }
    }
}

//! [`Shipping`]: the state that the continuous backup's agent (its task on the admin thread) shares with the two workers, and the status that follows from it. One worker uploads the log, and the other takes checkpoints.

use super::certificates::signer::Keys;
use super::ledger::{Ledger, TAKEOVER_MS};
use super::{Plan, Status};
use quorate_core::base::{GroupId, SharedCounter, SortedMap, lock};
use quorate_replica::groups::Directory;
use quorate_replica::groups::backup_plan::{EventualClass, NamedGroup};
use quorate_replica::groups::captures::Capture;
use quorate_replica::probe::{GroupAccess, Probe};
use quorate_replica::status::audit::now_ms;
use quorate_replica::sync::bell::Bell;
use std::sync::{Arc, Mutex};

/// A request that takes longer counts as a failure, and a checkpoint that waits this long releases the memory
/// that it holds.
const STALL_MS: u64 = 120_000;

pub(super) fn describe_unsigned(group: u32) -> String {
    format!("too few members of group {group} sign its entries; check that they run")
}

#[derive(Clone, Copy)]
pub(super) enum Job {
    Log,
    /// Checkpoints, comparisons and retention.
    State,
}

#[derive(Default)]
pub(super) struct Worker {
    pub error: Mutex<Option<String>>,
    /// When the worker's current request began; 0 between requests.
    pub busy_ms: SharedCounter,
    pub sent_bytes: SharedCounter,
}

/// Counts the requests that one task makes of another, which may serve several at once.
#[derive(Default)]
pub(super) struct Requests {
    wanted: SharedCounter,
    served: SharedCounter,
}

impl Requests {
    pub fn add(&self) {
        self.wanted.add(1);
    }
    pub fn is_pending(&self) -> bool {
        self.served.get() < self.wanted.get()
    }
    /// Begins serving the pending requests. Returns the value to pass to `finish`.
    pub fn begin(&self) -> u64 {
        self.wanted.get()
    }
    pub fn finish(&self, request_count: u64) {
        self.served.set(request_count);
    }
}

#[derive(Default)]
pub(super) struct Signals {
    /// Wakes the agent, which sends reports.
    pub news: Bell,
    /// Requests for an upload round, whether or not one is due.
    pub rounds: Requests,
    /// Requests for an upload round that also writes this node's description.
    pub descriptions: Requests,
    /// Requests to compare the destination's objects with the record of what was shipped.
    pub comparisons: Requests,
    /// Like `comparisons`, but until one has finished, the status reports the backup as unverified.
    pub doubts: Requests,
    /// Requests to stop, because the node is shutting down. The agent serves them by shipping the end of the
    /// log.
    pub stops: Requests,
}

pub(super) struct Shipping {
    pub access: GroupAccess,
    pub probe: Arc<dyn Probe>,
    pub keys: Keys,
    /// The record of how far each group is shipped.
    pub ledger: Mutex<Ledger>,
    workers: [Worker; 2],
    /// The state that is being captured for a checkpoint. Dropping it ends that checkpoint.
    pub capture: Mutex<Option<Capture>>,
    pub signals: Signals,
    /// When the next comparison with the destination is due.
    pub comparison_due_ms: SharedCounter,
    pub retention_error: Mutex<Option<String>>,
    pub failures: SharedCounter,
    is_stopped: SharedCounter,
}

impl Shipping {
    pub fn new(access: GroupAccess, probe: Arc<dyn Probe>, ledger: Ledger) -> Shipping {
        let (workers, capture, signals, retention_error, failures, is_stopped) = Default::default();
        let (ledger, comparison_due_ms) = (Mutex::new(ledger), SharedCounter::new(now_ms()));
        Shipping {
            access,
            probe,
            keys: Keys::default(),
            ledger,
            workers,
            capture,
            signals,
            comparison_due_ms,
            retention_error,
            failures,
            is_stopped,
        }
    }

    /// The shared state of the running backup, if any.
    pub fn of(directory: &Directory) -> Option<Arc<Shipping>> {
        let shipping: Arc<Shipping> =
            lock(&directory.storage().shipping).as_ref()?.upgrade()?.downcast().ok()?;
        (!shipping.is_stopped()).then_some(shipping)
    }

    pub fn worker(&self, job: Job) -> &Worker {
        &self.workers[job as usize]
    }

    pub fn cluster(&self) -> String {
        self.access.directory.config().cluster.id.to_string()
    }

    /// Ends the workers before their next request.
    pub fn stop(&self) {
        self.is_stopped.set(1);
        *lock(&self.capture) = None;
    }

    pub fn is_stopped(&self) -> bool {
        self.is_stopped.get() != 0
    }

    /// Marks the destination as unverified. Its marker object was gone, so anything else may be too.
    pub fn doubt(&self) {
        self.signals.doubts.add();
    }

    pub fn is_comparison_wanted(&self) -> bool {
        self.signals.comparisons.is_pending() || self.signals.doubts.is_pending()
    }

    pub fn is_stalled(&self, job: Job, now: u64) -> bool {
        (1..now.saturating_sub(STALL_MS)).contains(&self.worker(job).busy_ms.get())
    }

    pub fn error(&self, job: Job, now: u64) -> Option<String> {
        let stalled = self.is_stalled(job, now).then(|| "the destination does not answer".into());
        lock(&self.worker(job).error).clone().or(stalled)
    }

    pub fn status(&self) -> Status {
        let (ledger, now, directory) = (lock(&self.ledger), now_ms(), &self.access.directory);
        let (groups, restorable_ms, damaged) =
            (directory.latest(), ledger.restorable_ms(), ledger.damaged_group());
        let class_of = |id| groups.all.get(&GroupId(id)).map_or_default(|group| group.whole.name.to_string());
        let Plan { since_ms, alert_ms, .. } = ledger.plan;
        let age_ms = now.saturating_sub(restorable_ms.unwrap_or(since_ms));
        let slowest = ledger.slowest_group().filter(|_| alert_ms.min(2 * TAKEOVER_MS) < age_ms);
        let mut eventual = SortedMap::new();
        for (id, time) in ledger.state_times() {
            let oldest = eventual.entry(class_of(id)).or_insert(time);
            *oldest = time.min(*oldest);
        }
        let state_error = self.error(Job::State, now);
        let unsigned = ledger.unsigned_group(now, 2 * TAKEOVER_MS).map(describe_unsigned);
        let is_overdue = state_error.is_some() && self.comparison_due_ms.get() + alert_ms < now;
        Status {
            plan: Some(ledger.plan.clone()),
            restorable_ms,
            age_ms,
            gaps: ledger.gaps.clone(),
            error: self
                .error(Job::Log, now)
                .or(state_error)
                .or(unsigned)
                .or(lock(&self.retention_error).clone()),
            unshipped_bytes: directory.storage().unshipped_bytes.get(),
            checkpoints_due: ledger.checkpoints_due(now).count(),
            is_comparing: self.is_comparison_wanted(),
            sent_log_bytes: self.worker(Job::Log).sent_bytes.get(),
            sent_checkpoint_bytes: self.worker(Job::State).sent_bytes.get(),
            failures: self.failures.get(),
            held_back_by: damaged.or(slowest).map(|group| NamedGroup { group, class: class_of(group) }),
            has_lost_objects: damaged.is_some(),
            is_unverified: self.signals.doubts.is_pending() || is_overdue,
            class_times: eventual
                .into_iter()
                .map(|(class, restorable_ms)| EventualClass { class, restorable_ms })
                .collect(),
            now_ms: now,
            ..Status::default()
        }
    }
}

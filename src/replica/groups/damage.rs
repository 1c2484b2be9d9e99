//! [`Damage`]: the corruption that a node has found in its files, and the replicas that wait for repair.
//!
//! A replica that lacks part of its log or its snapshot is *suspended*. It neither votes nor answers, so it
//! cannot contradict what it acknowledged earlier. `snapshots::restore` fetches the missing data, and the
//! node then restarts.

use crate::sync::env;
use crossbeam::channel::{Receiver, Sender, bounded};
use quorate_core::base::{GroupId, SharedCounter, Slot, SortedMap, lock};
use quorate_runtime::io::restart::kept_counter;
use quorate_runtime::log::{Health, MissingBody};
use quorate_runtime::meter::Report;
use std::path::PathBuf;
use std::sync::{Arc, Mutex};

/// A finding is recent for this long.
const RECENT_SECONDS: u64 = 3600;

/// What a suspended replica needs.
#[derive(Default)]
pub struct Lack {
    /// The log entries whose bodies are damaged.
    pub bodies: Vec<MissingBody>,
    /// A peer's snapshot can be used instead if it covers this slot and the slots of `bodies`. An eventual
    /// replica restarts empty at this slot.
    pub snapshot_from: Option<Slot>,
    /// The local snapshots that could not be loaded, newest first.
    pub unusable: Vec<(Slot, PathBuf)>,
    /// A description for the operator.
    pub what: String,
    /// The node has deleted the replica's snapshots itself, for lack of space.
    pub is_discarded: bool,
    /// Nonzero once the missing data has arrived.
    pub is_repaired: SharedCounter,
}

pub struct Damage {
    /// Carries requests for a graceful restart.
    pub restarts: (Sender<()>, Receiver<()>),
    suspended: Mutex<SortedMap<GroupId, Arc<Lack>>>,
    /// What recovery has found, until it is reported.
    pub findings: Mutex<Vec<String>>,
    logs: Mutex<SortedMap<u8, Arc<Health>>>,
    /// The number of findings. This counter and the next two survive the restart that ends a repair, which
    /// may happen before anyone has read them.
    pub found: SharedCounter,
    /// The Unix time of the last finding in seconds, or 0.
    found_at: SharedCounter,
    pub repaired: SharedCounter,
    /// The bytes that were verified in the background, except those of the logs.
    pub scrubbed_bytes: SharedCounter,
}

impl Default for Damage {
    fn default() -> Damage {
        Damage {
            restarts: bounded(1),
            suspended: Mutex::default(),
            findings: Mutex::default(),
            logs: Mutex::default(),
            found: kept_counter("QUORATE_INTERNAL_DAMAGE_FOUND"),
            found_at: kept_counter("QUORATE_INTERNAL_DAMAGE_FOUND_AT"),
            repaired: kept_counter("QUORATE_INTERNAL_DAMAGE_REPAIRED"),
            scrubbed_bytes: SharedCounter::default(),
        }
    }
}

impl Damage {
    pub fn count_finding(&self) {
        self.found_at.set(env::unix_time().as_secs());
        self.found.add(1);
    }

    /// Whether the node has found damage in the last hour.
    pub fn is_recent(&self) -> bool {
        0 < self.found.get() && env::unix_time().as_secs().abs_diff(self.found_at.get()) < RECENT_SECONDS
    }

    pub fn suspend(&self, group: GroupId, lack: Lack) {
        let finding = format!("{}; group {group} waits for its repair from peers", lack.what);
        lock(&self.findings).extend((!lack.is_discarded).then_some(finding));
        lock(&self.suspended).insert(group, Arc::new(lack));
    }

    pub fn suspended(&self) -> SortedMap<GroupId, Arc<Lack>> {
        lock(&self.suspended).clone()
    }

    pub fn is_suspended(&self, group: GroupId) -> bool {
        lock(&self.suspended).contains_key(&group)
    }

    /// Describes the suspended replicas, as a phrase that follows "the disk is".
    pub fn summary(&self) -> Option<String> {
        let suspended = lock(&self.suspended);
        let (group, lack) = suspended.first_key_value()?;
        let more =
            if 1 < suspended.len() { format!(" and {} more", suspended.len() - 1) } else { String::new() };
        let state = if lack.is_discarded { "being refilled" } else { "damaged" };
        Some(format!("{state}, and group {group}{more} waits for a peer with an intact copy: {}", lack.what))
    }

    pub fn log(&self, shard: u8) -> Arc<Health> {
        lock(&self.logs).entry(shard).or_default().clone()
    }

    pub fn logs(&self) -> Vec<Arc<Health>> {
        lock(&self.logs).values().cloned().collect()
    }

    /// The damage that has stopped a running log, if any.
    pub fn of_logs(&self) -> Option<String> {
        lock(&self.logs).values().find_map(|health| lock(&health.damage).clone())
    }

    pub fn report(&self, to: &mut dyn Report) {
        let of_logs: u64 = lock(&self.logs).values().map(|health| health.scrubbed_bytes.get()).sum();
        for (name, help, value) in [
            (
                "quorate_disk_damage_total",
                "Damaged files and values that the node has found.",
                self.found.get(),
            ),
            (
                "quorate_disk_repairs_total",
                "Log entries, snapshots and values that it has fetched for them.",
                self.repaired.get(),
            ),
            (
                "quorate_scrubbed_bytes_total",
                "Bytes verified in the background.",
                self.scrubbed_bytes.get() + of_logs,
            ),
        ] {
            to.counter(name, help, &[], value);
        }
        // A gauge is needed too, because a counter shows no increase if its first sample already includes the
        // finding.
        let help = "1 for an hour after the node has found a damaged file or value.";
        to.gauge("quorate_disk_damage_recent", help, &[], f64::from(u8::from(self.is_recent())));
        let help = "Replicas that wait for the repair of their files.";
        to.gauge("quorate_replicas_suspended", help, &[], lock(&self.suspended).len() as f64);
    }
}

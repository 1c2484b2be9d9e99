//! [`Damage`]: what a node has found wrong with its files, and the replicas that wait for their repair.
//!
//! A replica that lacks a part of its log or its snapshot is *suspended*. It neither votes nor answers, so it cannot deny what it once
//! had. `snapshots::restore` fetches what it lacks, and the node then starts again.

use crossbeam::channel::{Receiver, Sender, bounded};
use quorate_core::base::{GroupId, Number, Slot, SortedMap, lock};
use quorate_runtime::log::{Health, MissingBody};
use quorate_runtime::meter::Report;
use std::path::PathBuf;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex};

/// What a suspended replica needs.
#[derive(Default)]
pub(crate) struct Lack {
    pub bodies: Vec<MissingBody>,
    /// A peer's snapshot would do instead, if it has this slot and those of the bodies. An eventual replica begins anew at this slot.
    pub snapshot_from: Option<Slot>,
    /// Its own snapshots that could not be loaded, the newest first.
    pub unusable: Vec<(Slot, PathBuf)>,
    /// For the operator.
    pub what: String,
    /// The node has deleted the replica's snapshots itself, for lack of space.
    pub is_discarded: bool,
    /// It has arrived.
    pub is_repaired: Number,
}

/// `store.scrub_interval` in milliseconds, which holds for a whole process. 0 turns it off.
pub(crate) static SCRUB_INTERVAL_MS: AtomicU64 = AtomicU64::new(0);

pub(crate) struct Damage {
    pub scrub_interval_ms: Number,
    /// Carries the request to stop in order, and to start again.
    pub restarts: (Sender<()>, Receiver<()>),
    suspended: Mutex<SortedMap<GroupId, Arc<Lack>>>,
    /// What recovery has found, until it is reported.
    pub findings: Mutex<Vec<String>>,
    logs: Mutex<SortedMap<u8, Arc<Health>>>,
    pub found: Number,
    pub repaired: Number,
    /// Without those of the logs.
    pub scrubbed_bytes: Number,
}

impl Default for Damage {
    fn default() -> Damage {
        let (suspended, findings, logs, found, repaired, scrubbed_bytes) = Default::default();
        let (scrub_interval_ms, restarts) = (Number::new(SCRUB_INTERVAL_MS.load(Relaxed)), bounded(1));
        Damage { scrub_interval_ms, restarts, suspended, findings, logs, found, repaired, scrubbed_bytes }
    }
}

impl Damage {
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

    /// It continues "the disk is".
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

    /// The damage for which a running log has stopped.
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
        let help = "Replicas that wait for the repair of their files.";
        to.gauge("quorate_replicas_suspended", help, &[], lock(&self.suspended).len() as f64);
    }
}

//! The settings and the status of the continuous backup, which `control::backup::continuous` runs. It ships
//! each group's log to a *destination*, together with periodic *checkpoints*, which are full copies of a
//! group's state.

use quorate_catalog::Catalog;
use serde::{Deserialize, Serialize};
use std::path::PathBuf;

/// The operator's backup settings. The catalog stores them as JSON, so they must contain no secrets, and
/// fields may be added but never changed.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Plan {
    /// The address of the destination.
    pub to: String,
    /// A file on every node with the keys of the bucket.
    pub credentials_file: Option<PathBuf>,
    /// The public keys that everything is encrypted to.
    pub recipients: Vec<String>,
    /// When this destination and these keys were set. Only data shipped since then counts.
    pub since_ms: u64,
    /// How far back a restore can go.
    pub retention_ms: u64,
    /// A group that has changed gets a checkpoint at least this often.
    pub checkpoint_ms: u64,
    /// The age at which the alert `backup_old` is raised.
    pub alert_ms: u64,
    /// The memory of each node for entries that are not shipped yet.
    pub buffer_bytes: u64,
}

impl Plan {
    /// The plan in force, if any.
    pub fn of(catalog: &Catalog) -> Option<Plan> {
        serde_json::from_str(catalog.sections.backup.as_deref()?).ok()
    }
}

/// The record of a continuous backup that was stopped. Each node keeps it as JSON in `backup.stopped`.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Stopped {
    /// When it was stopped.
    pub at_ms: u64,
    /// The newest moment that can be restored, if any.
    pub restorable_ms: Option<u64>,
    /// The backup's retention time. The warning that it has stopped lasts this long.
    pub retention_ms: u64,
}

/// The continuous backup as one node sees it.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Status {
    /// `None` while the backup is off.
    pub plan: Option<Plan>,
    /// The newest moment that can be restored. `None` until every group has its first checkpoint.
    pub restorable_ms: Option<u64>,
    /// The time since `restorable_ms`, or else since the backup was started.
    pub age_ms: u64,
    /// The newest spans within the retention time that cannot be restored, oldest first.
    pub gaps: Vec<[u64; 2]>,
    /// Why this node cannot use the destination.
    pub error: Option<String>,
    /// The bytes of entries that this node keeps in memory.
    pub unshipped_bytes: u64,
    /// The groups that wait for a checkpoint from this node.
    pub checkpoints_due: usize,
    /// The bytes of log that this node has sent since it started.
    pub sent_log_bytes: u64,
    /// The bytes of checkpoints that this node has sent since it started.
    pub sent_checkpoint_bytes: u64,
    /// The number of this node's failed attempts.
    pub failures: u64,
    /// Set while the backup is off, if it has run before.
    pub stopped: Option<Stopped>,
    /// The plan of the stopped backup.
    pub stopped_plan: Option<Plan>,
    /// The group that keeps `restorable_ms` from advancing, once it is overdue.
    pub held_back_by: Option<NamedGroup>,
    /// Whether the destination has lost objects of the group in `held_back_by`, and its new checkpoint is not
    /// complete yet.
    pub has_lost_objects: bool,
    /// Whether this node does not know what the destination holds: the object that identifies the backup
    /// there is gone, or the comparison with its contents is overdue.
    pub is_unverified: bool,
    /// Whether a requested comparison of this node's records with the destination is still pending.
    pub is_comparing: bool,
    /// The restorable time of each eventual class. These classes have only checkpoints, so their times
    /// differ.
    pub class_times: Vec<EventualClass>,
    /// This node's clock.
    pub now_ms: u64,
}

/// A group with the name of its class.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct NamedGroup {
    pub group: u32,
    /// Empty if the group was dropped.
    pub class: String,
}

impl std::fmt::Display for NamedGroup {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self.class.as_str() {
            "" => write!(out, "the dropped group {}", self.group),
            class => write!(out, "group {} of the class {class}", self.group),
        }
    }
}

/// How far the backup of an eventual class reaches.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct EventualClass {
    pub class: String,
    /// The checkpoints contain every write that had reached their nodes by this time. `None` before the first
    /// checkpoint.
    pub restorable_ms: Option<u64>,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_record_of_a_stopped_backup_keeps_its_format() {
        let fixture = r#"{"at_ms":3,"restorable_ms":2,"retention_ms":1}"#;
        let stopped = Stopped { at_ms: 3, restorable_ms: Some(2), retention_ms: 1 };
        assert_eq!(serde_json::from_str::<Stopped>(fixture).unwrap(), stopped);
        assert_eq!(serde_json::to_string(&stopped).unwrap(), fixture);
    }
}

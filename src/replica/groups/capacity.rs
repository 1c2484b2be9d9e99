//! [`Capacity`]: the disk and memory that a node's classes use and what is left, so that an operation that will not fit is refused before it begins.

use super::Directory;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// A copy of a class, as in a resize, passes through the log, which usually grows by up to this much and does
/// not shrink again.
const LOG_BYTES_MAX: u64 = 256 << 20;

/// The field `capacity` of `/statusz`.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Capacity {
    /// The free bytes of the disk, beyond the space that the node keeps in reserve.
    disk_available_bytes: Option<u64>,
    ram_available_bytes: u64,
    classes: BTreeMap<String, Share>,
}

/// The size of a class's replicas on one node.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Share {
    pub bytes: u64,
    /// The part that must stay in memory.
    pub ram_bytes: u64,
}

impl Capacity {
    pub fn of(directory: &Directory) -> Capacity {
        let (storage, mut classes) = (directory.storage(), BTreeMap::<String, Share>::new());
        for group in directory.latest().all.values().filter(|group| group.is_member) {
            let share = classes.entry(group.class.name.clone()).or_default();
            share.bytes += group.store.memory.get();
            share.ram_bytes += group.usage.resident_bytes.get();
        }
        Capacity {
            disk_available_bytes: storage.disk.available_bytes(&directory.config().node.dir),
            ram_available_bytes: storage.available_ram_bytes(),
            classes,
        }
    }

    pub fn share(&self, class: &str) -> Share {
        self.classes.get(class).copied().unwrap_or_default()
    }

    /// Returns why another copy of this size would not fit, or `None` if it would.
    pub fn lack_for(&self, copy: Share) -> Option<String> {
        let disk = ("disk space", copy.bytes + copy.bytes.min(LOG_BYTES_MAX), self.disk_available_bytes);
        let ram = ("memory (store.ram_bytes)", copy.ram_bytes, Some(self.ram_available_bytes));
        [disk, ram].into_iter().find_map(|(what, needed, available)| {
            let (available, needed) = (available.filter(|it| *it < needed)? >> 20, needed.div_ceil(1 << 20));
            Some(format!("needs about {needed} MiB of {what}, and has {available} MiB"))
        })
    }
}

impl Directory {
    /// Whether a snapshot can replace log entries. A witness has no state, and in a hierarchical group a
    /// region's log numbers its slots differently from the state.
    pub fn may_take_snapshot(&self, group: &super::Group) -> bool {
        !group.class.protocol.capabilities().needs_regions()
            && !self.is_witness()
            && !group.placement.goal().witnesses.contains(self.config().node.id)
    }

    /// Whether this node's only problem is low disk space, and so many other nodes are low too that none
    /// could replace it.
    pub fn shares_full_disk(&self) -> bool {
        let (storage, groups) = (self.storage(), self.latest());
        storage.disk.is_short()
            && storage.damage.summary().is_none()
            && groups.all.values().any(|group| group.is_member && group.usage.is_quorum_short.get() != 0)
    }
}

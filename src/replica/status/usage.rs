//! [`Usage`]: how full the classes and disks of a cluster are. It is the field `usage` of `GET /overview`.

use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// A partition or a disk that is this full causes a warning.
pub(crate) const NEARLY_FULL: f64 = 0.9;

/// The classes and the nodes that have answered.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Usage {
    /// By name.
    pub classes: Vec<ClassUsage>,
    /// By member id.
    pub nodes: BTreeMap<u32, NodeUsage>,
    /// The continuous backup, as the answering node sees it.
    pub backup: crate::groups::backup_plan::Status,
    /// One sentence for each class or disk that is nearly full, and one if the backup is old or stopped.
    pub warnings: Vec<String>,
}

/// One node's report about itself.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct NodeUsage {
    /// Its host name.
    pub host: String,
    /// Its release.
    pub version: String,
    /// The free space on the file system of its data directory.
    pub disk_free_bytes: u64,
    /// The size of that file system; 0 if it is unknown.
    pub disk_size_bytes: u64,
    /// By class, the commands of its clients that were refused because of a quota or the memory limit.
    pub refused: BTreeMap<String, u64>,
    /// By class, the commands that failed through no fault of the client. A class without any is left out.
    pub failed: BTreeMap<String, u64>,
    /// One entry per replica set (partitions of a class that have the same members) on this node, with the id
    /// of its first group. Only the nodes exchange them.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub sets: Vec<(u32, ClassUsage)>,
}

/// A class, or some of its partitions.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct ClassUsage {
    pub name: String,
    /// Its keys.
    pub keys: u64,
    /// The logical size of its data.
    pub bytes: u64,
    /// The sum of its partitions' quotas; 0 for none.
    pub quota_bytes: u64,
    /// Its number of partitions.
    pub partitions: u32,
    /// The share of the quota that is used on the fullest node.
    pub fullest_ratio: f64,
    /// Whether its eviction policy has keys to evict, so that being full is normal.
    pub evicts: bool,
}

impl ClassUsage {
    /// Adds other partitions of the same class.
    pub fn add(&mut self, other: &ClassUsage) {
        self.fullest_ratio = self.fullest_ratio.max(other.fullest_ratio);
        self.evicts |= other.evicts;
        self.name.clone_from(&other.name);
        self.keys = self.keys.saturating_add(other.keys);
        self.bytes = self.bytes.saturating_add(other.bytes);
        self.quota_bytes = self.quota_bytes.saturating_add(other.quota_bytes);
        self.partitions = self.partitions.saturating_add(other.partitions);
    }

    /// Adds up the parts of each class.
    pub fn by_class<'a>(parts: impl Iterator<Item = &'a ClassUsage>) -> Vec<ClassUsage> {
        let mut classes = BTreeMap::<&str, ClassUsage>::new();
        parts.for_each(|part| classes.entry(&part.name).or_default().add(part));
        classes.into_values().collect()
    }

    pub fn warning(&self) -> Option<String> {
        let name = &self.name;
        (!self.evicts && NEARLY_FULL <= self.fullest_ratio).then(|| {
            format!(
                "the class {name} has used {:.0} % of its quota, and refuses writes with -OOM when it is full; \
                 delete keys, or run `quorate ctl groups set-quota --name {name} --maxmemory SIZE`",
                (100.0 * self.fullest_ratio).floor()
            )
        })
    }
}

impl NodeUsage {
    /// The share of its disk that is used, if that is known.
    pub fn disk_ratio(&self) -> Option<f64> {
        (0 < self.disk_size_bytes).then(|| 1.0 - self.disk_free_bytes as f64 / self.disk_size_bytes as f64)
    }
}

impl Usage {
    /// Each replica set counts once, with the size of its largest replica.
    pub fn of(mut nodes: BTreeMap<u32, NodeUsage>) -> Usage {
        let mut sets = BTreeMap::<u32, ClassUsage>::new();
        for (first_group, set) in nodes.values_mut().flat_map(|node| std::mem::take(&mut node.sets)) {
            if sets.get(&first_group).is_none_or(|other| other.bytes < set.bytes) {
                sets.insert(first_group, set);
            }
        }
        let classes = ClassUsage::by_class(sets.values());
        let disks = nodes.iter().filter_map(|(id, node)| {
            let percent = (100.0 * node.disk_ratio().filter(|ratio| NEARLY_FULL <= *ratio)?).floor();
            Some(format!("the disk of node {id} is {percent:.0} % full; add space, or delete keys"))
        });
        let warnings = classes.iter().filter_map(ClassUsage::warning).chain(disks).collect();
        Usage { classes, nodes, warnings, ..Usage::default() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_replica_set_counts_once_and_one_full_node_causes_a_warning_unless_it_evicts() {
        let set = |name: &str, partition: u32, bytes: u64| {
            let (name, fullest_ratio, evicts) = (name.into(), bytes as f64 / 100.0, name == "cache");
            let usage =
                ClassUsage { name, keys: 1, bytes, quota_bytes: 100, partitions: 1, ..ClassUsage::default() };
            (partition, ClassUsage { fullest_ratio, evicts, ..usage })
        };
        let node = |disk_free_bytes, sets| NodeUsage {
            disk_free_bytes,
            disk_size_bytes: 100,
            sets,
            ..NodeUsage::default()
        };
        let usage = Usage::of(BTreeMap::from([
            (1, node(50, vec![set("chat", 0, 10), set("chat", 1, 80), set("cache", 7, 100)])),
            (2, node(5, vec![set("chat", 1, 95), set("chat", 2, 20)])),
        ]));
        let chat = &usage.classes[1];
        assert_eq!((chat.keys, chat.bytes, chat.quota_bytes), (3, 125, 300));
        let [class, disk] = &usage.warnings[..] else { panic!("{:?}", usage.warnings) };
        assert!(class.starts_with("the class chat has used 95 %"), "{class}");
        assert!(disk.starts_with("the disk of node 2 is 95 % full"), "{disk}");
    }
}

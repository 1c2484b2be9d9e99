//! Reads a host's CPUs, network cards and disks from `/sys` and `/proc`, or from a copy of them.

use quorate_runtime::config::cpus;
use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

pub(super) type Cpus = BTreeSet<usize>;

const CPU: &str = "sys/devices/system/cpu";
/// Stacked block devices, such as LVM on RAID, are followed this deep.
const STACK_DEPTH_MAX: usize = 8;

/// A directory with `sys` and `proc` in it. All paths are relative to it.
pub(super) struct Root(pub PathBuf);

/// The mount that holds a directory.
pub(super) struct Mount {
    pub point: String,
    pub file_system: String,
    pub options: Vec<String>,
    /// The whole disks below it.
    pub disks: Vec<String>,
}

impl Root {
    pub fn is_this_machine(&self) -> bool {
        self.0 == Path::new("/")
    }
    pub fn read(&self, path: &str) -> Option<String> {
        fs::read(self.0.join(path)).ok().map(|bytes| String::from_utf8_lossy(&bytes).trim().to_owned())
    }
    /// The names in a directory, with numbers in their numeric order.
    pub fn list(&self, path: &str) -> Vec<String> {
        let entries = fs::read_dir(self.0.join(path)).into_iter().flatten().flatten();
        let mut names: Vec<String> =
            entries.filter_map(|entry| entry.file_name().into_string().ok()).collect();
        names.sort_by(|a, b| (a.len(), a).cmp(&(b.len(), b)));
        names
    }
    /// The paths of a directory's entries whose names begin with `prefix`.
    pub fn paths(&self, directory: &str, prefix: &str) -> Vec<String> {
        let names = self.list(directory).into_iter().filter(|name| name.starts_with(prefix));
        names.map(|name| format!("{directory}/{name}")).collect()
    }
    pub fn cpus(&self, path: &str) -> Cpus {
        self.read(path).and_then(|text| cpus::parse(&text).ok()).unwrap_or_default().into_iter().collect()
    }

    pub fn online(&self) -> Cpus {
        self.cpus(&format!("{CPU}/online"))
    }
    pub fn isolated(&self) -> Cpus {
        self.cpus(&format!("{CPU}/isolated"))
    }
    /// The CPUs that share a core with this one, itself included.
    pub fn siblings(&self, cpu: usize) -> Cpus {
        &self.cpus(&format!("{CPU}/cpu{cpu}/topology/thread_siblings_list")) | &Cpus::from([cpu])
    }
    pub fn idle_states(&self, cpu: usize) -> Vec<String> {
        self.paths(&format!("{CPU}/cpu{cpu}/cpuidle"), "state")
    }
    /// The CPUs of each NUMA node.
    pub fn numa_nodes(&self) -> Vec<Cpus> {
        let nodes = self.paths("sys/devices/system/node", "node");
        nodes.iter().map(|node| self.cpus(&format!("{node}/cpulist"))).collect()
    }

    /// The interfaces that have a device and are not down.
    pub fn nics(&self) -> Vec<String> {
        let is_used = |nic: &String| {
            self.0.join(format!("sys/class/net/{nic}/device")).exists()
                && self.read(&format!("sys/class/net/{nic}/operstate")).is_none_or(|state| state != "down")
        };
        self.list("sys/class/net").into_iter().filter(is_used).collect()
    }
    /// A virtio card has these files on its parent, the PCI device.
    fn nic_files(nic: &str, name: &str) -> [String; 2] {
        ["device", "device/.."].map(|device| format!("sys/class/net/{nic}/{device}/{name}"))
    }
    pub fn irqs(&self, nic: &str) -> Vec<String> {
        let mut lists = Root::nic_files(nic, "msi_irqs").into_iter().map(|path| self.list(&path));
        lists.find(|irqs| !irqs.is_empty()).unwrap_or_default()
    }
    /// The CPUs of the card's NUMA node; none if that is unknown.
    pub fn cpus_near(&self, nic: &str) -> Cpus {
        let node = Root::nic_files(nic, "numa_node").iter().find_map(|path| self.read(path));
        node.map(|node| self.cpus(&format!("sys/devices/system/node/node{node}/cpulist"))).unwrap_or_default()
    }

    pub fn mount_of(&self, directory: &Path) -> Option<Mount> {
        let table = self.read("proc/self/mountinfo")?;
        let mounts = table.lines().filter_map(|line| {
            let (own, shared) = line.split_once(" - ")?;
            let (own, shared): (Vec<_>, Vec<_>) = (own.split(' ').collect(), shared.split(' ').collect());
            let point = own.get(4)?.replace("\\040", " ");
            (5 < own.len() && 2 < shared.len() && directory.starts_with(&point))
                .then_some((point, own, shared))
        });
        // Of equally long mount points, the last one hides the others.
        let (point, own, shared) = mounts.max_by_key(|(point, ..)| point.len())?;
        // btrfs has a device number of its own, so the source's name counts too.
        let is_source = |name: &str, path: &str| {
            self.read(&format!("{path}/dev")).as_deref() == Some(own[2])
                || shared[1].strip_prefix("/dev/") == Some(name)
        };
        Some(Mount {
            point,
            file_system: shared[0].to_owned(),
            options: own[5].split(',').chain(shared[2].split(',')).map(str::to_owned).collect(),
            disks: self.disks_below(&is_source, STACK_DEPTH_MAX),
        })
    }

    /// The whole disks below the block device or partition that `is_wanted` picks by its name and path.
    fn disks_below(&self, is_wanted: &dyn Fn(&str, &str) -> bool, depth: usize) -> Vec<String> {
        let holds = |disk: &String| {
            let path = format!("sys/block/{disk}");
            let mut partitions = self.list(&path).into_iter().filter(|name| name.starts_with(disk.as_str()));
            is_wanted(disk, &path) || partitions.any(|name| is_wanted(&name, &format!("{path}/{name}")))
        };
        let Some(disk) = self.list("sys/block").into_iter().find(holds) else { return Vec::new() };
        let parts = self.list(&format!("sys/block/{disk}/slaves"));
        if parts.is_empty() || depth == 0 {
            return vec![disk];
        }
        let below = parts.iter().flat_map(|part| self.disks_below(&|name, _| name == part, depth - 1));
        below.collect::<BTreeSet<_>>().into_iter().collect()
    }
}

/// The kernel's list form, such as `0-3,8`.
pub(super) fn list_of(cpus: &Cpus) -> String {
    let cpus: Vec<usize> = cpus.iter().copied().collect();
    let runs = cpus.chunk_by(|a, b| a + 1 == *b).map(|run| match run {
        [first, .., last] => format!("{first}-{last}"),
        _ => run[0].to_string(),
    });
    runs.collect::<Vec<_>>().join(",")
}

/// The kernel's mask form: hexadecimal groups of 32 CPUs, the highest first.
pub(super) fn mask_of(cpus: &Cpus) -> String {
    let mut groups = vec![0u32; cpus.last().map_or(0, |cpu| cpu / 32) + 1];
    cpus.iter().for_each(|cpu| groups[cpu / 32] |= 1 << (cpu % 32));
    let text: Vec<String> = groups.iter().rev().map(|group| format!("{group:08x}")).collect();
    short_mask(&text.join(","))
}

/// The kernel pads a mask to its number of CPUs.
pub(super) fn short_mask(mask: &str) -> String {
    Some(mask.trim_start_matches(['0', ','])).filter(|rest| !rest.is_empty()).unwrap_or("0").to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cpus_are_written_as_the_kernel_writes_them() {
        let cpus = Cpus::from([0, 1, 2, 8, 33]);
        assert_eq!((list_of(&cpus).as_str(), mask_of(&cpus).as_str()), ("0-2,8,33", "2,00000107"));
        assert_eq!((list_of(&Cpus::new()).as_str(), mask_of(&Cpus::new()).as_str()), ("", "0"));
        assert_eq!(short_mask("0000,00000010"), "10");
    }
}

//! Reads a host's interrupts, idle states and disks from `/sys` and `/proc`, or from a copy of them.

use quorate_runtime::config::auto::CPU_DIRECTORY;
pub(super) use quorate_runtime::config::auto::{Cpus, Root};
pub(super) use quorate_runtime::config::cpus::list as list_of;
use std::collections::BTreeSet;
use std::path::Path;

/// Stacked block devices, such as LVM on RAID, are followed this deep.
const STACK_DEPTH_MAX: usize = 8;

/// The mount that holds a directory.
pub(super) struct Mount {
    pub point: String,
    pub file_system: String,
    pub options: Vec<String>,
    /// The whole disks below it.
    pub disks: Vec<String>,
}

pub(super) fn idle_states(root: &Root, cpu: usize) -> Vec<String> {
    root.paths(&format!("{CPU_DIRECTORY}/cpu{cpu}/cpuidle"), "state")
}

pub(super) fn irqs(root: &Root, nic: &str) -> Vec<String> {
    let mut lists = Root::nic_files(nic, "msi_irqs").into_iter().map(|path| root.list(&path));
    lists.find(|irqs| !irqs.is_empty()).unwrap_or_default()
}

pub(super) fn mount_of(root: &Root, directory: &Path) -> Option<Mount> {
    let mounts = root.mounts().into_iter().filter(|mount| directory.starts_with(&mount.point));
    // Of equally long mount points, the last one hides the others.
    let mount = mounts.max_by_key(|mount| mount.point.len())?;
    // btrfs has a device number of its own, so the source's name counts too.
    let is_source = |name: &str, path: &str| {
        root.read(&format!("{path}/dev")).as_ref() == Some(&mount.device)
            || mount.source.strip_prefix("/dev/") == Some(name)
    };
    let disks = disks_below(root, &is_source, STACK_DEPTH_MAX);
    Some(Mount { point: mount.point, file_system: mount.file_system, options: mount.options, disks })
}

/// The whole disks below the block device or partition that `is_wanted` picks by its name and path.
fn disks_below(root: &Root, is_wanted: &dyn Fn(&str, &str) -> bool, depth: usize) -> Vec<String> {
    let holds = |disk: &String| {
        let path = format!("sys/block/{disk}");
        let mut partitions = root.list(&path).into_iter().filter(|name| name.starts_with(disk.as_str()));
        is_wanted(disk, &path) || partitions.any(|name| is_wanted(&name, &format!("{path}/{name}")))
    };
    let Some(disk) = root.list("sys/block").into_iter().find(holds) else { return Vec::new() };
    let parts = root.list(&format!("sys/block/{disk}/slaves"));
    if parts.is_empty() || depth == 0 {
        return vec![disk];
    }
    let below = parts.iter().flat_map(|part| disks_below(root, &|name, _| name == part, depth - 1));
    below.collect::<BTreeSet<_>>().into_iter().collect()
}

/// The kernel's mask form: hexadecimal groups of 32 CPUs, the highest first.
pub(super) fn mask_of(cpus: &Cpus) -> String {
    let mut groups = vec![0u32; cpus.last().map_or(0, |cpu| cpu / 32) + 1];
    cpus.iter().for_each(|cpu| groups[cpu / 32] |= 1 << (cpu % 32));
    let text: Vec<String> = groups.iter().rev().map(|group| format!("{group:08x}")).collect();
    short_mask(&text.join(","))
}

/// Strips the leading zeros with which the kernel pads a CPU mask.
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

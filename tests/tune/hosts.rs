//! Test fixtures for `quorate tune --root`: copies of `/sys` and `/proc` in temporary directories.

use crate::cluster::harness::{Run, quorate};
use serde_json::Value;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

pub struct Tree(tempfile::TempDir);

impl Tree {
    /// Builds the tree of a virtual machine from `virtual-machine.txt`, whose lines have the form
    /// `path = one line of that file`.
    pub fn virtual_machine() -> Tree {
        let tree = Tree(tempfile::tempdir().expect("a directory"));
        for line in include_str!("virtual-machine.txt").lines().filter(|line| !line.starts_with('#')) {
            let (path, content) = line.split_once(" =").expect("a path and a line");
            let earlier = std::fs::read_to_string(tree.path(path)).unwrap_or_default();
            tree.put(path, &(earlier + content.trim()));
        }
        tree
    }

    /// Extends that tree to a made-up server. It has two NUMA nodes of 10 cores, whose hyperthread siblings
    /// have adjacent numbers. Its network card has four queues and is on the first node, and `/var/lib` is on
    /// a mirror of two disk partitions.
    pub fn server() -> Tree {
        let tree = Tree::virtual_machine();
        tree.put("sys/devices/system/cpu/online", "0-39");
        tree.put("sys/devices/system/node/node0/cpulist", "0-19");
        tree.put("sys/devices/system/node/node1/cpulist", "20-39");
        for cpu in 0..40 {
            let put =
                |file: &str, text: &str| tree.put(&format!("sys/devices/system/cpu/cpu{cpu}/{file}"), text);
            put("topology/thread_siblings_list", &format!("{}-{}", cpu & !1, cpu | 1));
            put("cpufreq/scaling_governor", "powersave");
            put("cpufreq/scaling_available_governors", "performance powersave");
            for (state, latency) in ["0", "2", "170"].into_iter().enumerate() {
                put(&format!("cpuidle/state{state}/latency"), latency);
                put(&format!("cpuidle/state{state}/disable"), "0");
            }
        }
        tree.put("sys/class/net/eth0/device/numa_node", "0");
        for queue in 0..4 {
            tree.put(&format!("sys/class/net/eth0/queues/rx-{queue}/rps_cpus"), "00,00000000");
            tree.put(&format!("sys/class/net/eth0/queues/tx-{queue}/xps_cpus"), "00,00000000");
            tree.put(&format!("sys/class/net/eth0/device/msi_irqs/{}", 98 + queue), "msix");
            tree.put(&format!("proc/irq/{}/smp_affinity_list", 98 + queue), "0-39");
        }
        tree.put("proc/812/comm", "irqbalance");
        tree.put("sys/block/md0/dev", "9:0");
        for disk in ["nvme0n1", "nvme1n1"] {
            tree.put(&format!("sys/block/md0/slaves/{disk}p1/partition"), "1");
            tree.put(&format!("sys/block/{disk}/{disk}p1/partition"), "1");
            tree.put(&format!("sys/block/{disk}/queue/scheduler"), "[mq-deadline] none");
            tree.put(&format!("sys/block/{disk}/queue/write_cache"), "write back");
        }
        let mounts =
            tree.get("proc/self/mountinfo") + "\n40 32 9:0 / /var/lib rw,noatime shared:7 - xfs /dev/md0 rw";
        tree.put("proc/self/mountinfo", &mounts);
        tree
    }

    pub fn path(&self, path: &str) -> PathBuf {
        self.0.path().join(path)
    }
    pub fn put(&self, path: &str, content: &str) {
        std::fs::create_dir_all(self.path(path).parent().expect("a directory")).expect("it is ours");
        std::fs::write(self.path(path), format!("{content}\n")).expect("it is ours");
    }
    pub fn get(&self, path: &str) -> String {
        std::fs::read_to_string(self.path(path)).expect(path).trim().to_owned()
    }
    pub fn files(&self) -> BTreeMap<PathBuf, Vec<u8>> {
        fn walk(path: &Path) -> Vec<(PathBuf, Vec<u8>)> {
            match std::fs::read_dir(path) {
                Ok(entries) => entries.flat_map(|entry| walk(&entry.expect("it is ours").path())).collect(),
                Err(_) => vec![(path.to_owned(), std::fs::read(path).expect("it is ours"))],
            }
        }
        walk(self.0.path()).into_iter().collect()
    }

    /// Runs `quorate tune` on this tree, and returns the exit code, the JSON output and standard error.
    pub fn tune(&self, line: &str) -> (i32, Value, String) {
        let mut command = quorate();
        command.args(["-o", "json", "tune"]).args(line.split(' ')).arg("--root").arg(self.0.path());
        let (code, stdout, stderr) = command.current_dir(self.0.path()).run();
        (code.expect("it ends by itself"), serde_json::from_str(&stdout).unwrap_or_default(), stderr)
    }
    pub fn ok(&self, line: &str) -> Value {
        let (code, result, error) = self.tune(line);
        assert_eq!(code, 0, "{line}: {error} {result}");
        result
    }
}

//! Reads the CPUs of a host, and the limits on this process, from `/sys` and `/proc` or from a copy of them.
//!
//! A file that is missing or unreadable means no limit, because kernels and sandboxes differ in what they show.

use super::mounts::{self, Mount};
use crate::config::cpus;
use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::OnceLock;

/// A set of CPUs, by the kernel's numbers. A hyperthread is a CPU.
pub type Cpus = BTreeSet<usize>;

/// The kernel's directory of CPUs.
pub const CPU_DIRECTORY: &str = "sys/devices/system/cpu";

/// Files that exist only in a container. The last one is missing from the host's root cgroup, so it reveals a cgroup namespace.
const CONTAINER_FILES: [&str; 4] =
    [".dockerenv", "run/.containerenv", "run/systemd/container", "sys/fs/cgroup/cgroup.type"];
/// Parts of the names that container engines give their cgroups.
const CONTAINER_CGROUPS: [&str; 4] = ["/docker/", "/docker-", "kubepods", "libpod-"];

/// Everything about a host and a process that the choice of threads depends on.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Machine {
    /// The host's CPUs.
    pub online: Cpus,
    /// The online CPUs that the affinity mask and the cpuset leave to this process.
    pub allowed: Cpus,
    /// The CPUs to which the scheduler moves no thread by itself (`isolcpus`).
    pub isolated: Cpus,
    /// For each CPU, all hyperthreads of its physical core. A CPU that is missing has a core to itself.
    pub siblings: BTreeMap<usize, Cpus>,
    /// The CPUs of each NUMA node; empty if the kernel does not tell.
    pub numa_nodes: Vec<Cpus>,
    /// The CPUs of the network card's NUMA node; empty if that is unknown.
    pub near_nic: Cpus,
    /// The lowest CPU quota of the process's cgroup and its ancestors, in thousandths of a CPU.
    pub quota_millis: Option<u64>,
    /// Whether the process runs in a container, beside others that it cannot see.
    pub is_container: bool,
}

impl Machine {
    /// This host. It is read once, so that a reloaded configuration resolves to the threads that are already
    /// running.
    pub(crate) fn current() -> &'static Machine {
        static CURRENT: OnceLock<Machine> = OnceLock::new();
        CURRENT.get_or_init(|| {
            let root = Root("/".into());
            let machine = Machine::read(&root, &root.nics());
            if !machine.allowed.is_empty() {
                return machine;
            }
            // A sandbox hides `/sys`. These CPU numbers are invented, but a container without a cpuset never
            // pins threads to them.
            let online: Cpus = (0..std::thread::available_parallelism().map_or(1, usize::from)).collect();
            Machine { allowed: online.clone(), online, is_container: true, ..Machine::default() }
        })
    }

    /// The host below `root`, on which a node uses the network interfaces `nics`.
    pub fn read(root: &Root, nics: &[String]) -> Machine {
        let online = root.online();
        let limits = [root.affinity(), root.cpuset()].into_iter().filter(|cpus| !cpus.is_empty());
        let cgroups = root.read("proc/self/cgroup").unwrap_or_default();
        Machine {
            allowed: limits.fold(online.clone(), |allowed, limit| &allowed & &limit),
            isolated: root.isolated(),
            siblings: online.iter().map(|cpu| (*cpu, root.siblings(*cpu))).collect(),
            numa_nodes: root.numa_nodes(),
            near_nic: nics
                .iter()
                .map(|nic| root.cpus_near(nic))
                .find(|it| !it.is_empty())
                .unwrap_or_default(),
            quota_millis: root.quota_millis(),
            is_container: CONTAINER_FILES.iter().any(|file| root.0.join(file).exists())
                || CONTAINER_CGROUPS.iter().any(|name| cgroups.contains(name)),
            online,
        }
    }

    /// Whether a cpuset or an affinity mask keeps the process off CPUs that an ordinary process may use.
    pub fn is_confined(&self) -> bool {
        !(&self.online - &self.isolated).is_subset(&self.allowed)
    }

    /// The online CPUs of the physical core that `cpu` belongs to.
    pub fn core_of(&self, cpu: usize) -> Cpus {
        self.siblings.get(&cpu).map_or_else(|| Cpus::from([cpu]), |siblings| siblings & &self.online)
    }

    /// The index in `numa_nodes` of the node that `cpu` belongs to.
    pub(crate) fn numa_node_of(&self, cpu: usize) -> Option<usize> {
        self.numa_nodes.iter().position(|node| node.contains(&cpu))
    }

    /// One CPU for each physical core that has any in `cpus`: the lowest.
    pub(crate) fn one_per_core(&self, cpus: &Cpus) -> Cpus {
        cpus.iter().filter_map(|cpu| (&self.core_of(*cpu) & cpus).first().copied()).collect()
    }
}

/// A directory with `sys` and `proc` in it. All paths are relative to it.
pub struct Root(pub PathBuf);

impl Root {
    /// Whether these are the files of the running kernel.
    pub fn is_this_machine(&self) -> bool {
        self.0 == Path::new("/")
    }
    /// A file's text, trimmed.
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
    /// The CPUs that a file lists.
    pub fn cpus(&self, path: &str) -> Cpus {
        parse_cpus(&self.read(path).unwrap_or_default())
    }
    /// The process's mounts, oldest first.
    pub fn mounts(&self) -> Vec<Mount> {
        mounts::parse(&self.read("proc/self/mountinfo").unwrap_or_default())
    }

    /// The host's online CPUs.
    pub fn online(&self) -> Cpus {
        self.cpus(&format!("{CPU_DIRECTORY}/online"))
    }
    /// The CPUs to which the scheduler moves no thread by itself (`isolcpus`).
    pub fn isolated(&self) -> Cpus {
        self.cpus(&format!("{CPU_DIRECTORY}/isolated"))
    }
    fn siblings(&self, cpu: usize) -> Cpus {
        &self.cpus(&format!("{CPU_DIRECTORY}/cpu{cpu}/topology/thread_siblings_list")) | &Cpus::from([cpu])
    }
    fn numa_nodes(&self) -> Vec<Cpus> {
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
    /// The possible paths of a network card's file. A virtio card has it on its parent, the PCI device.
    pub fn nic_files(nic: &str, name: &str) -> [String; 2] {
        ["device", "device/.."].map(|device| format!("sys/class/net/{nic}/{device}/{name}"))
    }
    /// The CPUs of the card's NUMA node; none if that is unknown.
    pub fn cpus_near(&self, nic: &str) -> Cpus {
        let node = Root::nic_files(nic, "numa_node").iter().find_map(|path| self.read(path));
        node.map(|node| self.cpus(&format!("sys/devices/system/node/node{node}/cpulist"))).unwrap_or_default()
    }

    /// The affinity mask of the main thread, which is never pinned.
    fn affinity(&self) -> Cpus {
        let status = self.read("proc/self/status").unwrap_or_default();
        parse_cpus(
            status.lines().find_map(|line| line.strip_prefix("Cpus_allowed_list:")).unwrap_or_default(),
        )
    }

    /// The nearest cpuset. An effective list already includes the limits of the ancestors.
    fn cpuset(&self) -> Cpus {
        let files = ["cpuset.cpus.effective", "cpuset.effective_cpus", "cpuset.cpus"];
        let cgroups = self.cgroups("cpuset");
        let paths = cgroups.iter().flat_map(|cgroup| files.map(|file| format!("{cgroup}/{file}")));
        paths.map(|path| self.cpus(&path)).find(|cpus| !cpus.is_empty()).unwrap_or_default()
    }

    fn quota_millis(&self) -> Option<u64> {
        let quota_of = |cgroup: &String| {
            let read = |file: &str| self.read(&format!("{cgroup}/{file}"));
            let version_1 = || Some(format!("{} {}", read("cpu.cfs_quota_us")?, read("cpu.cfs_period_us")?));
            let text = read("cpu.max").or_else(version_1)?;
            let (quota, period) = text.split_once(' ')?;
            // Without a limit the quota is `max` or -1, and neither parses.
            quota.parse::<u64>().ok()?.saturating_mul(1000).checked_div(period.parse().ok()?)
        };
        self.cgroups("cpu").iter().filter_map(quota_of).min()
    }

    /// The host's memory, or the lowest limit of the process's cgroups if that is less.
    pub(crate) fn memory_bytes(&self) -> u64 {
        let info = self.read("proc/meminfo").unwrap_or_default();
        let kib = info
            .lines()
            .find_map(|line| line.strip_prefix("MemTotal:")?.split_whitespace().next()?.parse().ok());
        let limit_of = |cgroup: &String| {
            let read = |file: &str| self.read(&format!("{cgroup}/{file}"));
            read("memory.max").or_else(|| read("memory.limit_in_bytes"))?.parse().ok()
        };
        let limits = self.cgroups("memory");
        limits.iter().filter_map(limit_of).chain(kib.map(|kib: u64| kib << 10)).min().unwrap_or(u64::MAX)
    }

    /// The directory of the process's cgroup for `controller`, followed by those of its visible ancestors.
    fn cgroups(&self, controller: &str) -> Vec<String> {
        let table = self.read("proc/self/cgroup").unwrap_or_default();
        let path_where = |wanted: &str| {
            let mut lines = table.lines().filter_map(|line| line.split_once(':')?.1.split_once(':'));
            lines.find(|(controllers, _)| controllers.split(',').any(|it| it == wanted)).map(|line| line.1)
        };
        // A controller that is in no cgroup v1 hierarchy is in the v2 hierarchy, whose line names no
        // controller.
        let version_1 = path_where(controller);
        let Some(path) = version_1.or_else(|| path_where("")).map(Path::new) else { return Vec::new() };
        let is_hierarchy = |mount: &&Mount| match version_1 {
            Some(_) => mount.file_system == "cgroup" && mount.options.iter().any(|it| it == controller),
            None => mount.file_system == "cgroup2",
        };
        let mounts = self.mounts();
        let usual = format!("sys/fs/cgroup/{}", version_1.map_or("", |_| controller));
        let mount = mounts.iter().filter(is_hierarchy).max_by_key(|mount| path.starts_with(&mount.subtree));
        let (point, subtree) =
            mount.map_or((&*usual, "/"), |it| (it.point.trim_start_matches('/'), &it.subtree));
        // A container without a cgroup namespace sees its whole path, but has only its own subtree mounted.
        let below =
            path.strip_prefix(subtree).ok().filter(|it| !it.starts_with("..")).unwrap_or(Path::new(""));
        below.ancestors().map(|cgroup| format!("{point}/{}", cgroup.display())).collect()
    }
}

fn parse_cpus(text: &str) -> Cpus {
    cpus::parse(text).unwrap_or_default().into_iter().collect()
}

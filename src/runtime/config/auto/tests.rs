//! Tests the automatic choice of threads and CPUs on made-up machines, and the reading of a machine's
//! topology from fake `/sys` and `/proc` trees.
//!
//! Expected choices are strings. "3 on 1-3" means three threads per shard, pinned to CPUs 1 to 3, and "2
//! unpinned" means two threads per shard without pinning.

use super::*;
use crate::config::cores::Cores;
use crate::config::cpus;
use crate::config::tests::{PREAMBLE, load, member};

fn set(list: &str) -> Cpus {
    cpus::parse(list).unwrap().into_iter().collect()
}

/// A whole host. As on x86, the second hyperthreads are numbered after all first ones.
fn host(numa_nodes: usize, cores_per_node: usize, hyperthreads: usize) -> Machine {
    let cores = numa_nodes * cores_per_node;
    let online: Cpus = (0..cores * hyperthreads).collect();
    let those =
        |is_in: &dyn Fn(usize) -> bool| online.iter().copied().filter(|cpu| is_in(cpu % cores)).collect();
    Machine {
        siblings: online.iter().map(|cpu| (*cpu, those(&|core| core == cpu % cores))).collect(),
        numa_nodes: (0..numa_nodes).map(|node| those(&|core| core / cores_per_node == node)).collect(),
        allowed: online.clone(),
        online,
        ..Machine::default()
    }
}

fn short(choice: Choice) -> String {
    match &choice.cpus[..] {
        [] => format!("{} unpinned", choice.threads),
        pinned => format!("{} on {}", choice.threads, cpus::list(pinned)),
    }
}

fn chosen(machine: &Machine, shards: usize) -> String {
    short(choose(machine, &Request::new(shards)))
}

/// Each row has the machine (NUMA nodes, cores per node, hyperthreads per core), the number of shards, and
/// the expected choice.
#[test]
fn a_whole_host_gives_each_thread_a_core_and_keeps_some_for_the_system() {
    for (machine, shards, expected) in [
        (host(1, 1, 1), 1, "1 unpinned"),
        (host(1, 1, 2), 1, "1 unpinned"),
        (host(1, 2, 1), 1, "2 unpinned"),
        (host(1, 2, 1), 4, "1 unpinned"),
        (host(1, 3, 1), 1, "2 on 1-2"),
        (host(1, 4, 2), 1, "3 on 1-3"),
        (host(1, 8, 1), 1, "7 on 1-7"),
        (host(1, 8, 1), 3, "2 on 2-7"),
        (host(1, 8, 1), 8, "1 unpinned"),
        (host(1, 16, 2), 1, "14 on 2-15"),
        (host(1, 128, 1), 1, "16 on 112-127"),
        (host(2, 8, 2), 1, "7 on 9-15"),
        (host(2, 32, 2), 1, "16 on 48-63"),
        (host(2, 32, 2), 4, "14 on 50-63,36-49,18-31,4-17"),
        (host(4, 16, 2), 4, "14 on 18-31,34-47,50-63,2-15"),
    ] {
        assert_eq!(chosen(&machine, shards), expected, "{} CPUs, {shards} shards", machine.online.len());
    }
}

#[test]
fn every_host_of_up_to_128_cpus_gets_a_sound_choice() {
    let shapes =
        [1, 2, 4, 8].into_iter().flat_map(|nodes| [1, 2, 4].map(|hyperthreads| (nodes, hyperthreads)));
    for (nodes, hyperthreads) in shapes {
        for cores_per_node in 1..=128 / (nodes * hyperthreads) {
            let (machine, cores) = (host(nodes, cores_per_node, hyperthreads), nodes * cores_per_node);
            for shards in [1, 2, 3, 8, 64] {
                let choice = choose(&machine, &Request::new(shards));
                let case =
                    format!("{nodes} x {cores_per_node} x {hyperthreads}, {shards} shards: {choice:?}");
                let count = choice.threads * shards;
                assert!((1..=THREADS_USEFUL_MAX).contains(&choice.threads), "{case}");
                assert!(count <= cores.max(shards), "{case}");
                assert!((cores_per_node / shards).min(THREADS_USEFUL_MAX) / 2 <= choice.threads, "{case}");
                assert_eq!(choice.cpus.len(), if count < cores { count } else { 0 }, "{case}");
                let pinned: Cpus = choice.cpus.iter().copied().collect();
                assert!(pinned.is_subset(&machine.allowed), "{case}");
                assert_eq!(machine.one_per_core(&pinned).len(), choice.cpus.len(), "{case}");
                for shard in choice.cpus.chunks(choice.threads) {
                    let holds = |node: &Cpus| shard.iter().all(|cpu| node.contains(cpu));
                    assert!(machine.numa_nodes.iter().any(holds), "{case}");
                }
            }
        }
    }
}

/// Each row has the affinity mask, the CPU quota in thousandths of a CPU, whether the process runs in a
/// container, and the expected choice.
#[test]
fn threads_are_pinned_only_to_cpus_that_the_process_owns() {
    for (allowed, quota_millis, is_container, expected) in [
        ("0-31", Some(500), false, "1 unpinned"),
        ("0-31", Some(2_900), false, "2 unpinned"),
        ("0-31", Some(8_000), false, "7 unpinned"),
        ("0-31", Some(32_000), false, "14 unpinned"),
        ("0-31", None, true, "14 unpinned"),
        ("4-7", None, true, "3 on 5-7"),
        ("4-7", Some(4_000), true, "3 on 5-7"),
        ("4-7", Some(2_000), true, "2 unpinned"),
        ("4-5,20-21", None, false, "2 on 4-5"),
        ("21", None, false, "1 on 21"),
    ] {
        let machine = Machine { allowed: set(allowed), quota_millis, is_container, ..host(1, 16, 2) };
        assert_eq!(chosen(&machine, 1), expected, "{allowed} {quota_millis:?} {is_container}");
    }
}

#[test]
fn isolated_cores_whole_cores_and_the_cards_numa_node_are_preferred() {
    let two_sockets = || host(2, 8, 2);
    assert_eq!(chosen(&Machine { near_nic: set("0-7,16-23"), ..two_sockets() }, 1), "7 on 1-7");
    let mostly_far = Machine { near_nic: set("0-7,16-23"), allowed: set("6-15"), ..two_sockets() };
    assert_eq!(chosen(&mostly_far, 1), "7 on 9-15");
    assert_eq!(chosen(&Machine { isolated: set("2-4,18-20"), ..two_sockets() }, 1), "3 on 2-4");
    let default_mask = Machine { isolated: set("4-7"), allowed: set("0-3"), ..host(1, 8, 1) };
    assert_eq!(chosen(&default_mask, 1), "3 on 1-3");
    let partly_whole = Machine { allowed: set("0-7,17-18"), ..two_sockets() };
    assert_eq!(short(choose(&partly_whole, &Request { threads_max: 2, ..Request::new(1) })), "2 on 1-2");
}

/// The choice for node 2 of a cluster with one member on each of `hosts`.
fn configured(hosts: &[&str], settings: &[(&str, &str)]) -> String {
    let on_host = |(host, id): (&&str, u8)| member(id, 7000 + 10 * u16::from(id)).replace("127.0.0.1", host);
    let text = PREAMBLE.to_owned() + &hosts.iter().zip(1..).map(on_host).collect::<String>();
    let mut layers = Layers::from_text(&text, "node.toml".as_ref()).unwrap();
    settings.iter().for_each(|(key, value)| layers.add_flag("--set", key, value).unwrap());
    short(layers.choose_placement(&host(1, 16, 2)).unwrap())
}

#[test]
fn other_settings_and_nodes_on_the_same_host_narrow_the_choice() {
    let apart = ["a", "b", "c"];
    assert_eq!(configured(&apart, &[]), "14 on 2-15");
    assert_eq!(configured(&apart, &[("cluster.shards", "4")]), "3 on 4-15");
    assert_eq!(configured(&apart, &[("placement.pin", "false")]), "14 unpinned");
    assert_eq!(configured(&apart, &[("placement.pin", "false"), ("placement.cpus", "1-3")]), "14 unpinned");
    assert_eq!(configured(&apart, &[("placement.cpus", "9,1-4"), ("cluster.shards", "2")]), "2 on 9,1-3");
    assert_eq!(configured(&apart, &[("placement.cpus", "9"), ("cluster.shards", "2")]), "1 unpinned");
    assert_eq!(configured(&apart, &[("placement.first_core", "24")]), "7 on 24-30");
    assert_eq!(configured(&apart, &[("placement.first_core", "32")]), "14 unpinned");
    assert_eq!(configured(&["a", "b", "B"], &[]), "7 unpinned");
    assert_eq!(configured(&["a", "b", "a"], &[]), "14 on 2-15");
    assert_eq!(configured(&["localhost", "127.0.0.1", "127.0.0.2"], &[]), "4 unpinned");
    assert_eq!(configured(&["a", "a", "a"], &[("placement.cpus", "4-7")]), "4 on 4-7");
}

#[test]
fn auto_resolves_to_ordinary_settings_and_a_misspelling_names_it() {
    let text = [PREAMBLE, &member(2, 7000)].concat();
    let placement = |flags: &[(&str, &str)]| load(&text, &[], flags).map(|config| config.placement);
    let listed = placement(&[("placement.cores", " Auto"), ("placement.cpus", "5,3")]).unwrap();
    assert_eq!((listed.cores, listed.cpus, listed.pin), (Cores::Number(2), vec![5, 3], true));
    let unpinned = placement(&[("placement.cores", "auto"), ("placement.pin", "false")]).unwrap();
    assert_eq!((unpinned.cpus, unpinned.pin), (vec![], false));
    assert_eq!(placement(&[]).unwrap().cores, Cores::Number(1));
    let error = placement(&[("placement.cores", "automatic")]).unwrap_err().to_string();
    assert!(error.contains("is automatic") && error.contains("\"auto\""), "{error}");
}

/// Reads a host of eight CPUs that has these further files.
fn read(files: &[(&str, &str)]) -> Machine {
    let directory = tempfile::tempdir().unwrap();
    for (path, text) in [("sys/devices/system/cpu/online", "0-7")].iter().chain(files) {
        let path = directory.path().join(path);
        std::fs::create_dir_all(path.parent().unwrap()).unwrap();
        std::fs::write(path, format!("{text}\n")).unwrap();
    }
    let root = Root(directory.path().into());
    Machine::read(&root, &root.nics())
}

#[test]
fn the_topology_and_the_affinity_mask_are_read() {
    let machine = read(&[
        ("sys/devices/system/cpu/isolated", "7"),
        ("sys/devices/system/cpu/cpu1/topology/thread_siblings_list", "1,5"),
        ("sys/devices/system/node/node0/cpulist", "0-1,4-5"),
        ("sys/devices/system/node/node1/cpulist", "2-3,6-7"),
        ("sys/class/net/eth0/device/numa_node", "1"),
        ("proc/self/status", "Cpus_allowed:\tfffe\nCpus_allowed_list:\t1-15\nMems_allowed_list:\t0"),
    ]);
    assert_eq!((machine.core_of(1), machine.core_of(2)), (set("1,5"), set("2")));
    assert_eq!(machine.numa_nodes, [set("0-1,4-5"), set("2-3,6-7")]);
    assert_eq!([machine.allowed, machine.isolated, machine.near_nic], ["1-7", "7", "2-3,6-7"].map(set));
}

#[test]
fn in_cgroups_v2_the_lowest_quota_of_all_ancestors_counts() {
    let machine = read(&[
        ("proc/self/cgroup", "0::/a.slice/b.slice/node:1.service"),
        ("proc/self/mountinfo", "30 22 0:26 / /mnt/c\\040g rw shared:4 - cgroup2 cgroup2 rw,nsdelegate"),
        ("mnt/c g/a.slice/cpu.max", "125000 50000"),
        ("mnt/c g/a.slice/cpuset.cpus.effective", "0-6"),
        ("mnt/c g/a.slice/b.slice/cpu.max", "max 100000"),
        ("mnt/c g/a.slice/b.slice/cpuset.cpus.effective", "2-5"),
        ("mnt/c g/a.slice/b.slice/node:1.service/cpu.max", "400000 100000"),
        ("mnt/c g/a.slice/other.slice/cpu.max", "1000 100000"),
    ]);
    assert_eq!(
        (machine.quota_millis, machine.allowed, machine.is_container),
        (Some(2_500), set("2-5"), false)
    );

    let in_namespace = read(&[
        ("proc/self/cgroup", "0::/"),
        ("sys/fs/cgroup/cgroup.type", "domain"),
        ("sys/fs/cgroup/cpu.max", "150000 100000"),
    ]);
    assert_eq!((in_namespace.quota_millis, in_namespace.is_container), (Some(1_500), true));
}

#[test]
fn in_cgroups_v1_each_controller_has_its_own_mount() {
    let mounts = "31 30 0:27 /docker/1f /sys/fs/cgroup/cpuset ro - cgroup cgroup rw,cpuset\n\
                  32 30 0:28 /docker/1f /sys/fs/cgroup/cpu,cpuacct ro - cgroup cgroup rw,cpu,cpuacct\n\
                  33 30 0:29 / /sys/fs/cgroup/unified ro - cgroup2 cgroup2 rw";
    let machine = read(&[
        ("proc/self/cgroup", "3:cpuset:/docker/1f\n2:cpu,cpuacct:/docker/1f/inner\n0::/"),
        ("proc/self/mountinfo", mounts),
        ("sys/fs/cgroup/cpuset/cpuset.effective_cpus", "4-7"),
        ("sys/fs/cgroup/cpu,cpuacct/cpu.cfs_quota_us", "300000"),
        ("sys/fs/cgroup/cpu,cpuacct/cpu.cfs_period_us", "100000"),
        ("sys/fs/cgroup/cpu,cpuacct/inner/cpu.cfs_quota_us", "-1"),
        ("sys/fs/cgroup/cpu,cpuacct/inner/cpu.cfs_period_us", "100000"),
    ]);
    assert_eq!(
        (machine.quota_millis, machine.allowed, machine.is_container),
        (Some(3_000), set("4-7"), true)
    );
}

#[test]
fn a_missing_or_malformed_file_is_no_limit() {
    let plain = read(&[]);
    assert_eq!(chosen(&plain, 1), "7 on 1-7");
    for quota in ["", "max", "100000", "100000 0", "x y"] {
        let files = [
            ("proc/self/cgroup", "nonsense\n0::/../outside"),
            ("proc/self/mountinfo", "1 2 - 3"),
            ("proc/self/status", "Cpus_allowed_list:\tall"),
            ("sys/fs/cgroup/cpu.max", quota),
            ("sys/fs/outside/cpu.max", "100000 100000"),
        ];
        assert_eq!(read(&files), plain, "{quota}");
    }
}

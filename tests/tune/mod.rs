//! Tests `quorate tune`, which checks and changes a host's kernel settings ("knobs"), on copies of `/sys` and
//! `/proc`. No test changes the machine that runs it.
//!
//! A `Tree` is such a copy. `host.ok(line)` runs `quorate tune` on it, asserts success and returns the JSON
//! report. A *profile* is a set of wanted values, and the *placement* is the recommended assignment of the
//! node's threads to CPUs.

mod hosts;

use crate::cluster::harness::quorate;
use hosts::Tree;
use serde_json::Value;

fn knob<'a>(report: &'a Value, name: &str) -> &'a Value {
    report["knobs"].as_array().expect("a list").iter().find(|knob| knob["name"] == name).expect(name)
}

/// Returns a knob's status, severity, wanted value and current value, with `-` for a missing field.
fn row<'a>(report: &'a Value, name: &str) -> [&'a str; 4] {
    ["status", "severity", "wanted", "current"].map(|field| knob(report, name)[field].as_str().unwrap_or("-"))
}

#[test]
fn every_knob_is_explained_and_has_a_wanted_value_unless_it_is_the_write_cache() {
    let out = quorate().args(["tune", "list", "-o", "json"]).output().expect("it runs");
    let listed: Value = serde_json::from_slice(&out.stdout).expect("JSON");
    assert_eq!(listed["profiles"].as_array().map(Vec::len), Some(3));
    for knob in listed["knobs"].as_array().expect("a list") {
        assert!(
            ["what", "why", "risk"].iter().all(|field| knob[field].as_str().unwrap().ends_with('.')),
            "{knob}"
        );
        assert!(knob["source"].as_str().unwrap().starts_with("https://"), "{knob}");
        assert_eq!(
            knob["wanted"].as_object().unwrap().is_empty(),
            knob["name"] == "disk-write-cache",
            "{knob}"
        );
    }
}

#[test]
fn a_check_and_a_dry_run_change_nothing() {
    let host = Tree::virtual_machine();
    let before = host.files();
    let report = host.ok("check --profile cloud");
    assert_eq!(row(&report, "disk-scheduler"), ["differs", "warning", "none", "mq-deadline"]);
    assert_eq!(row(&report, "send-buffers"), ["differs", "advice", "at least 16777216", "4194304"]);
    assert_eq!(row(&report, "receive-buffers"), ["ok", "none", "at least 16777216", "33554432"]);
    assert_eq!(row(&report, "clock-source"), ["ok", "none", "tsc or kvm-clock", "tsc"]);
    assert_eq!(row(&report, "open-files"), ["differs", "warning", "at least 65536", "20000"]);
    assert_eq!(row(&report, "disk-write-cache"), ["reported", "none", "-", "write back"]);
    assert_eq!(row(&report, "governor"), ["unavailable", "none", "-", "-"]);
    assert_eq!(report["placement"]["cpus"], "1");
    assert_eq!(host.ok("check --shards 2")["placement"]["pin"], false);
    assert_eq!(host.ok("apply --profile cloud --dry-run")["changes"].as_array().map(Vec::len), Some(4));
    assert_eq!(host.ok("revert")["changes"], serde_json::json!([]));
    assert_eq!(host.files(), before);
}

#[test]
fn a_host_that_would_fail_or_lose_writes_exits_7() {
    let host = Tree::virtual_machine();
    host.put("proc/sys/kernel/io_uring_disabled", "2");
    host.put("proc/self/mountinfo", "1 1 254:0 / / rw - ext4 /dev/vda rw,nobarrier");
    let (code, report, error) = host.tune("check");
    assert!(code == 7 && error.contains("io-uring, write-barriers"), "{error}");
    assert_eq!(row(&report, "write-barriers"), ["differs", "error", "on", "off"]);
    host.ok("apply");
    assert_eq!(
        host.get("proc/sys/kernel/io_uring_disabled"),
        "2",
        "only an operator lifts a security setting"
    );
}

#[test]
fn the_placement_follows_siblings_numa_nodes_and_isolation() {
    let host = Tree::server();
    let cpus = |line: &str| host.ok(line)["placement"]["cpus"].as_str().expect("a list").to_owned();
    assert_eq!(cpus("check --profile throughput"), "4,6,8,10,12,14,16,18");
    assert_eq!(cpus("check --profile throughput --shards 4"), "12,14,16,18,4,6,8,10,32,34,36,38,24,26,28,30");
    assert_eq!(cpus("check --profile latency --shards 10"), "2,4,6,8,10,12,14,16,18,38");
    host.put("sys/class/net/eth0/device/numa_node", "1");
    assert_eq!(cpus("check --profile latency"), "38");
    host.put("sys/devices/system/cpu/isolated", "4-7");
    let report = host.ok("check --profile latency --shards 2");
    assert_eq!(
        (&report["placement"]["cpus"], &report["placement"]["housekeeping"]),
        (&"4,6".into(), &"0-3,8-39".into())
    );
    assert_eq!(row(&report, "isolated-cores")[0], "ok");

    let cluster = crate::cluster::harness::Cluster::init("tuned-placement", 1);
    let section: toml::Table = report["placement"]["toml"].as_str().expect("text").parse().expect("TOML");
    for (key, value) in section["placement"].as_table().expect("a section") {
        cluster.set(1, "placement", key, value.clone());
    }
    let shown =
        quorate().args(["config", "show", "--config"]).arg(cluster.config_path(1)).output().expect("it runs");
    assert!(shown.status.success() && String::from_utf8_lossy(&shown.stdout).contains("4,6"), "{shown:?}");
}

#[test]
fn under_a_quota_the_placement_has_fewer_threads_and_pins_none() {
    let host = Tree::server();
    host.put("proc/self/cgroup", "0::/node");
    host.put("sys/fs/cgroup/node/cpu.max", "400000 100000");
    let placement = &host.ok("check")["placement"];
    assert_eq!((&placement["cores"], &placement["pin"]), (&3.into(), &false.into()));
}

#[test]
fn apply_reaches_the_profile_and_revert_restores_the_first_values() {
    let host = Tree::server();
    let untuned = host.ok("check --profile latency");
    let applied = host.ok("apply --profile latency");
    for (path, value) in [
        ("sys/block/nvme1n1/queue/scheduler", "none"),
        ("sys/block/nvme1n1/queue/write_cache", "write back"),
        ("sys/block/vda/queue/scheduler", "none [mq-deadline] kyber"),
        ("sys/devices/system/cpu/cpu18/cpufreq/scaling_governor", "performance"),
        ("sys/devices/system/cpu/cpu17/cpufreq/scaling_governor", "powersave"),
        ("sys/devices/system/cpu/cpu18/cpuidle/state1/disable", "0"),
        ("sys/devices/system/cpu/cpu18/cpuidle/state2/disable", "1"),
        ("proc/irq/100/smp_affinity_list", "2"),
        ("sys/class/net/eth0/queues/tx-1/xps_cpus", "22,22222222"),
    ] {
        assert_eq!(host.get(path), value, "{path}");
    }
    let report = host.ok("check --profile latency");
    let differing = report["knobs"].as_array().unwrap().iter().filter(|knob| knob["status"] == "differs");
    let manual = applied["manual"].as_array().expect("a list").iter().map(|step| &step["name"]);
    assert_eq!(Vec::from_iter(manual), ["open-files", "irqbalance", "isolated-cores"]);
    assert_eq!(
        Vec::from_iter(differing.map(|knob| &knob["name"])),
        ["open-files", "irqbalance", "isolated-cores"]
    );
    assert_eq!(host.ok("apply --profile latency")["changes"], serde_json::json!([]));

    host.put("proc/sys/vm/swappiness", "30");
    // The node gets three cores. That leaves more housekeeping CPUs near the network card than the card
    // has queues, so receive packet steering (RPS) is turned on.
    host.put("sys/devices/system/cpu/isolated", "14-19");
    host.ok("apply --profile throughput");
    host.put("sys/devices/system/cpu/isolated", "");
    assert_eq!(host.get("proc/sys/net/ipv4/tcp_wmem"), "4096 16384 33554432");
    assert_eq!(host.get("sys/class/net/eth0/queues/rx-3/rps_cpus"), "3fff");
    let tuned = host.files();
    assert!(host.ok("revert --dry-run")["changes"][0].is_object() && host.files() == tuned);
    host.ok("revert");
    assert_eq!(host.ok("check --profile latency"), untuned);
    assert_eq!(host.ok("revert")["changes"], serde_json::json!([]));
}

#[test]
fn apply_stays_inside_the_tree_and_finishes_the_other_changes() {
    let (host, outside) = (Tree::virtual_machine(), Tree::virtual_machine());
    let file = "proc/sys/vm/swappiness";
    std::fs::remove_file(host.path(file)).expect("it is ours");
    std::os::unix::fs::symlink(outside.path(file), host.path(file)).expect("it is ours");
    let (code, result, error) = host.tune("apply --only swappiness,disk-scheduler,huge-pages");
    assert!(code == 6 && error.contains("1 of 2 changes failed"), "{error}");
    assert!(result["changes"][1]["error"].as_str().unwrap().contains("outside"), "{result}");
    assert_eq!(
        (outside.get(file).as_str(), host.get("sys/block/vda/queue/scheduler").as_str()),
        ("60", "none")
    );
    host.ok("revert");
    assert_eq!(host.get("sys/block/vda/queue/scheduler"), "mq-deadline");
}

#[test]
fn own_profiles_work_and_bad_input_is_named() {
    let host = Tree::virtual_machine();
    host.put("own.toml", "\u{feff}[wanted]\r\nswappiness = 10\r\ndisk-write-cache = \"write through\"\r");
    host.ok("apply --profile own.toml");
    assert_eq!(host.get("proc/sys/vm/swappiness"), "10");
    assert_eq!(host.get("sys/block/vda/queue/write_cache"), "write back");
    host.put("typo.toml", "[wanted]\nswapiness = 1");
    host.put("word.toml", "[wanted]\nbusy-poll = \"on\"");
    for (line, message) in [
        ("check --profile fast", "use latency, throughput, cloud or a file"),
        ("check --profile typo.toml", "no knob 'swapiness'"),
        ("apply --profile word.toml", "one whole number"),
        ("check --nic eth9", "--nic takes lo, eth0"),
        ("apply --skip turbo", "no knob 'turbo'"),
    ] {
        let (code, _, error) = host.tune(line);
        assert!(code == 2 && error.contains(message), "{line}: {error}");
    }
}

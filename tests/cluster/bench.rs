//! Short runs of `quorate bench`: it starts its own cluster, applies load, and writes a report with the field
//! names that scripts rely on.
//!
//! Most tests create a `Cluster` that they never start. It provides a directory and reserves a share of the
//! machine, so that few other nodes run meanwhile.

mod modes;
mod running;

use super::harness::{Cluster, Reply, Run, has, quorate, quorate_in};
use std::path::Path;
use std::process::Command;

/// Runs `quorate` with these arguments in the cluster's directory, and returns its JSON report.
pub(super) fn bench(reservation: &Cluster, args: &str) -> serde_json::Value {
    quorate_in(&reservation.dir, args).json()
}

#[test]
fn a_bench_starts_its_own_cluster_and_reports() {
    let reservation = Cluster::init("bench", 1);
    let args = "bench --nodes 3 --duration 2s --warm-up 1s --results results -o json";
    let report = bench(&reservation, args);
    for name in [
        "protocol",
        "nodes",
        "durability",
        "workload",
        "value_bytes",
        "connections",
        "in_flight",
        "offered_per_s",
        "limit_per_s",
        "share_of_limit",
        "cpu_us_per_op",
        "memory_bytes_per_node",
        "core_round_trip_ns",
        "host",
        "command",
    ] {
        assert!(report.get(name).is_some(), "{name} is missing: {report}");
    }
    assert_eq!((report["nodes"].as_u64(), report["errors"].as_u64()), (Some(3), Some(0)), "{report}");
    assert!(0.0 < report["achieved_per_s"].as_f64().expect("a number"), "{report}");
    let latency = |name: &str| report["latency_us"][name].as_f64().expect("a number");
    assert!(0.0 < latency("p50") && latency("p50") <= latency("p99") && latency("p99") <= latency("max"));
    assert!(report["operations"]["write"]["count"].as_u64() > Some(0), "{report}");
    let stages: Vec<_> = report["stages"].as_array().unwrap().iter().map(|stage| &stage["stage"]).collect();
    assert_eq!(stages, ["receive", "queue", "append", "sync", "replicate", "quorum", "apply", "reply"]);
    decode_elsewhere(&reservation.dir.join("results"));
}

#[test]
fn a_bench_reports_each_thread_and_names_the_busiest() {
    let reservation = Cluster::init("bench-threads", 1);
    let flags = "--nodes 1 --shards 2 --set placement.cores=2 --duration 2s --warm-up 1s";
    let report = bench(&reservation, &format!("bench {flags} --results results -o json"));
    let threads = report["busiest_node"]["threads"].as_array().expect("threads");
    let places =
        threads.iter().map(|it| ["thread", "shard"].map(|name| it[name].as_u64().expect("a number")));
    assert_eq!(places.collect::<Vec<_>>(), [[0, 0], [1, 0], [2, 1], [3, 1]], "{report}");
    let has_role = |role| threads.iter().any(|it| it["roles"].as_str().expect("text").contains(role));
    assert!(["take", "replica", "log", "store"].into_iter().all(has_role), "{report}");
    let us = |thread: &serde_json::Value| thread["cpu_us_per_op"].as_f64().expect("a number");
    let busiest = &report["busiest_thread"];
    assert!(0.0 < us(busiest) && threads.contains(busiest), "{report}");
    assert!(threads.iter().all(|thread| us(thread) <= us(busiest)), "{report}");
    let saved =
        |name| std::fs::read_to_string(reservation.dir.join("results").join(name)).expect("it is saved");
    assert!(
        saved("report.json").contains("busiest_thread") && saved("report.html").contains("Threads of node 1")
    );
}

/// Checks that an independent decoder reads the same values from the histogram files.
fn decode_elsewhere(results: &Path) {
    if !has("python3") {
        return crate::skip("python3 is not installed");
    }
    let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/hlog.py");
    let said = Command::new("python3").arg(script).arg(results).succeed();
    assert!(said.contains("intervals"), "{said}");
}

/// The bench kills its leader during the run. Writes must resume, and the recorded history must be
/// linearizable (`--verify`).
#[test]
fn a_verified_bench_with_reads_outlives_its_leader() {
    let reservation = Cluster::init("bench-verify", 1);
    let args = "bench --nodes 3 --verify --reads 40 --kill-leader-at 1s --duration 4s --warm-up 500ms -c 12 -P 4 --keys 5000 -o json";
    let report = bench(&reservation, args);
    let verified = &report["verified"];
    assert_eq!(verified["linearizable"], serde_json::json!(true), "{report}");
    let count = |name: &str| verified[name].as_u64().expect("a number");
    assert!(0 < count("keys") && count("keys") <= 5_000 && count("keys") < count("operations"), "{report}");
    assert!(report["recovery_ms"].as_f64().is_some_and(|ms| 0.0 < ms), "writes resume: {report}");
    let history = verified["history"].as_str().expect("it is kept beside the report");
    assert_eq!(
        quorate_in(&reservation.dir, ["check", "history", history]).run().0,
        Some(0),
        "the file says the same"
    );
}

/// The run must report no error, and every read must find its preloaded key. `--limit` also measures the
/// hardware baseline, which moves the same bytes without consensus.
#[test]
fn a_bench_through_a_native_client_has_no_errors_and_no_missed_reads() {
    let reservation = Cluster::init("bench-native", 1);
    let args = "bench --native --nodes 4 --connections 8 --in-flight 4 --reads 20 --keys 2000 --verify --duration 2s --warm-up 1s --limit --no-results -o json";
    let report = bench(&reservation, args);
    assert_eq!((report["protocol"].as_str(), report["errors"].as_u64()), (Some("pbft"), Some(0)), "{report}");
    assert!(0.0 < report["achieved_per_s"].as_f64().expect("a number"), "{report}");
    assert_eq!(
        (report["preload"]["written"].as_u64(), report["hit_rate"].as_f64()),
        (Some(2000), Some(1.0)),
        "{report}"
    );
    assert!(0.0 < report["limit_per_s"].as_f64().expect("the bare machine ran, too"), "{report}");
}

#[test]
fn a_read_bench_preloads_missing_keys_and_keeps_existing_values() {
    let cluster = Cluster::start("bench-preload", 1);
    let (mut client, key) = (cluster.client(1), "key:000000000007");
    assert_eq!(client.call(["SET", key, "mine"]), Reply::ok());
    let endpoint = cluster.member(1, "client");
    let args = format!(
        "bench --endpoints {endpoint} --reads 100 --keys 50 -c 2 -t 500ms --warm-up 0 --no-results -o json"
    );
    let cold = bench(&cluster, &format!("{args} --preload never"));
    assert!(cold["preload"].is_null() && cold["hit_rate"].as_f64().unwrap() < 0.5, "{cold}");
    let warm = bench(&cluster, &args);
    assert_eq!(warm["preload"], serde_json::json!({"written": 49, "existing": 1, "error": null}));
    assert_eq!(warm["hit_rate"], 1.0);
    assert_eq!(client.call(["GET", key]), Reply::bulk("mine"));
}

#[test]
fn a_bench_fails_when_most_commands_fail() {
    let cluster = Cluster::start("bench-fails", 1);
    // Two of the keys are hashes, so reading them fails.
    assert_eq!(cluster.client(1).call(["HSET", "key:000000000000", "f", "v"]), Reply::Integer(1));
    assert_eq!(cluster.client(1).call(["HSET", "key:000000000001", "f", "v"]), Reply::Integer(1));
    let code = |keys: u32| {
        let endpoint = cluster.member(1, "client");
        let args = format!(
            "bench --endpoints {endpoint} --reads 100 --keys {keys} -t 500ms --warm-up 0 --no-results"
        );
        quorate().args(args.split(' ')).run()
    };
    let (status, _, error) = code(3);
    assert!(
        status == Some(4) && error.contains("most commands failed") && error.contains("WRONGTYPE"),
        "{error}"
    );
    assert_eq!(code(10).0, Some(0));
}

#[test]
fn the_measure_script_passes_its_tests() {
    if !has("python3") {
        return crate::skip("python3 is not installed");
    }
    let reservation = Cluster::init("bench-measure", 1);
    let mut tests = Command::new("python3");
    tests.arg("-B").arg(Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/measure.py"));
    tests.current_dir(&reservation.dir).env("QUORATE", env!("CARGO_BIN_EXE_quorate")).succeed();
}

#[test]
fn full_tier_a_verified_bench_of_busy_and_idle_groups_outlives_a_node() {
    let reservation = Cluster::init("bench-groups", 3);
    let args = "bench --nodes 3 --groups 2 --partitions 3 --idle-groups 50 --shards 2 --verify --reads 40 --kill-leader-at 500ms \
                --duration 1500ms --warm-up 300ms -c 12 -P 4 --keys 2000 --no-results -o json";
    let report = bench(&reservation, args);
    for (name, value) in
        [("groups", 2), ("partitions", 3), ("busy_groups", 6), ("idle_groups", 50), ("shards", 2)]
    {
        assert_eq!(report[name], value, "{name}: {report}");
    }
    assert_eq!(report["verified"]["linearizable"], true, "{report}");
    for figure in
        [&report["recovery_ms"], &report["idle_recovery_ms"], &report["at_rest"]["memory_bytes_per_node"]]
    {
        assert!(Some(0.0) < figure.as_f64(), "{report}");
    }
}

//! Tests the modes of `quorate bench` with very short runs: workloads, checks against a target, scheduled
//! faults, comparisons, and ladders. A *ladder* offers a series of rates, to find the highest that meets a
//! latency objective.
//!
//! Where the bench starts its own nodes, a test still creates a `Cluster`, named `turn`. It provides a
//! directory, and makes the test wait for its turn on a busy machine.

use super::bench;
use crate::cluster::harness::{Cluster, Run, has, quorate_in};
use quorate_replica::status::Client;
use quorate_runtime::http::client::{Access, HTTP_TIMEOUT};
use serde_json::{Value, json};
use std::path::Path;
use std::process::Command;

/// Runs a bench that may miss its target, and returns the exit code and the JSON report.
fn run_bench(turn: &Cluster, args: &str) -> (Option<i32>, Value) {
    let (code, stdout, stderr) = quorate_in(&turn.dir, args).run();
    (code, serde_json::from_str(&stdout).unwrap_or_else(|_| panic!("{stderr}")))
}

/// Returns the kinds of operation in a report.
fn kinds(report: &Value) -> Vec<&str> {
    report["operations"].as_object().expect("operations").keys().map(String::as_str).collect()
}

/// Returns the HTML report of the last run.
fn page(turn: &Cluster) -> String {
    std::fs::read_to_string(turn.dir.join("bench-results/report.html")).expect("the page")
}

#[test]
fn workloads_report_each_kind_and_their_results_can_be_compared_and_merged() {
    let cluster = Cluster::start("bench-workloads", 1);
    let endpoint = cluster.member(1, "client");
    let run = |flags: &str| {
        let common = format!("--endpoints {endpoint} --keys 500 -c 4 -P 8 -t 1s --warm-up 0 -o json");
        let report = bench(&cluster, &format!("bench {common} --workload {flags}"));
        assert_eq!((&report["errors"], &report["hit_rate"]), (&json!(0), &json!(1.0)), "{report}");
        report
    };
    let latest = run("ycsb-d --rate 1000 --arrivals poisson --results d");
    assert_eq!(kinds(&latest), ["insert", "read"]);
    let modified = run("ycsb-f --verify --preload always --results f");
    assert_eq!(kinds(&modified), ["read", "read-modify-write"]);
    assert_eq!(modified["verified"]["linearizable"], true);
    let context = run("context --rate 1000");
    assert_eq!(kinds(&context), ["bulk-read", "bulk-write", "read", "write"]);
    assert_eq!(kinds(&context["uniform_twin"]), kinds(&context));
    assert!(context["uniform_twin"]["difference_percent"]["p99"].is_f64(), "{context}");
    assert!(page(&cluster).contains(">uniform twin</text>"));

    let merged = bench(&cluster, "bench merge d f -o json");
    let reads = |report: &Value| report["operations"]["read"]["count"].as_u64().unwrap();
    assert_eq!(reads(&merged), reads(&latest) + reads(&modified));
    super::decode_elsewhere(&cluster.dir.join("bench-merged"));
    let diff = bench(&cluster, "bench diff d f/report.json --any-workload -o json");
    let rate = diff["figures"][0]["b"].as_f64().unwrap();
    assert!((rate - modified["achieved_per_s"].as_f64().unwrap()).abs() < 0.01, "{diff}");
}

#[test]
fn a_ladder_reports_a_rate_that_has_held_and_can_be_compared() {
    let turn = Cluster::init("bench-ladder", 1);
    // The flush delay sets the capacity, so that the ladder needs little CPU.
    let args = "bench --nodes 1 --flush-delay 5ms -c 2 -P 2 --ladder --slo write:p50=2s -t 300ms --confirm 1s --warm-up 50ms -o json";
    let (code, ladder) = run_bench(&turn, args);
    let steps = ladder["steps"].as_array().expect("steps");
    let held = steps.last().filter(|step| step["within_slo"] == true && step["seconds"] == 1.0);
    let best = held.and_then(|step| step["offered_per_s"].as_u64());
    assert_eq!(
        (ladder["max_rate_within_slo"].as_u64(), code),
        (best, Some(if best.is_some() { 0 } else { 7 }))
    );
    assert!(!steps.is_empty() && best < Some(900), "four commands in 5 ms are 800 a second: {ladder}");
    let diff = bench(&turn, "bench diff bench-results bench-results -o json");
    assert_eq!(diff["figures"][0]["b"].as_f64(), best.map(|rate| rate as f64));
    assert!(page(&turn).contains("Latency against throughput"));
}

#[test]
fn a_workload_file_gets_stages_by_kind_a_plan_and_a_gate() {
    let turn = Cluster::init("bench-file", 3);
    let file = r#"
        keys = 100
        value_bytes = { "10..100" = 9, "1KiB" = 1 }
        bursts = { factor = 2, length = "100ms", every = "1s" }
        setup = "FT.CREATE ${prefix}index PREFIX 1 ${prefix} SCHEMA text TEXT"
        preload = "HSET ${key} text ${text}"
        scripts.note = "return redis.call('HSET', KEYS[1], 'note', ARGV[1])"
        operations = [
            { name = "note", command = "EVALSHA ${script:note} 1 ${key} ${value}", skew = 1.2 },
            { name = "find", command = "FT.SEARCH ${prefix}index ${word} NOCONTENT" },
            { name = "get", command = "HGET ${key} text" },
        ]"#;
    std::fs::write(turn.dir.join("app.toml"), file).expect("the file");
    let run = "bench --nodes 1 --workload app.toml -c 2 -P 1 --rate 100 -t 3s --warm-up 0 -o json";
    let report = bench(&turn, &format!("{run} --results a"));
    let stages = Vec::from_iter(report["stages"].as_array().expect("stages").iter().map(|it| &it["stage"]));
    assert!(["read", "search", "script"].iter().all(|name| stages.contains(&&json!(name))), "{stages:?}");
    assert_eq!((kinds(&report), &report["errors"]), (vec!["find", "get", "note"], &json!(0)));

    let plan = bench(&turn, "plan --nodes 3 --workload app.toml --rate 50 -o json");
    assert_eq!(
        (&plan["predicted_per_s"], plan["remarks"].as_array().map(Vec::len)),
        (&json!(100.0), Some(2))
    );

    std::fs::write(turn.dir.join("app.toml"), file.replace("HGET", "HGETT")).expect("the file");
    let (code, broken) = run_bench(&turn, &format!("{run} --results b --slo find:p50=1m"));
    let failed = ["find", "get"].map(|name| &broken["operations"][name]["errors"]);
    assert_eq!((code, failed), (Some(7), [&json!(0), &broken["errors"]]));
    let code = |flags: &str| quorate_in(&turn.dir, format!("bench diff a b {flags}")).run().0;
    assert_eq!(["", "--any-workload", "--any-workload --threshold 1000%"].map(code), [2, 0, 7].map(Some));
}

/// If the report of a leaderless protocol has latencies by stage, the wait for the quorum must be one of the
/// stages.
#[test]
fn a_protocol_without_a_leader_times_its_quorum() {
    let turn = Cluster::init("bench-leaderless", 1);
    let report = bench(&turn, "bench --protocol paxos --nodes 1 --rate 100 -c 1 -t 2s --warm-up 0 -o json");
    let stages = report["stages"].as_array().expect("stages");
    let has = |name: &str| stages.iter().any(|stage| stage["stage"] == name);
    assert!(has("quorum") || !has("reply"), "{report}");
}

#[test]
fn a_missed_check_or_objective_exits_with_7() {
    let turn = Cluster::init("bench-check", 5);
    let (code, report) =
        run_bench(&turn, "bench --check raft --flush-delay 110ms -t 300ms --warm-up 0 -o json");
    assert_eq!((code, &report["passed"]), (Some(7), &json!(false)), "{report}");
    assert_eq!(
        (&report["checks"][0]["target_per_s"], &report["checks"][0]["nodes"]),
        (&json!(15_000), &json!(5))
    );
    let run = "bench --nodes 1 -c 1 -P 1 --flush-delay 20ms -t 1s --warm-up 0 -o json --slo";
    let codes = ["p50=19ms", "p50=1m"].map(|slo| run_bench(&turn, &format!("{run} {slo}")).0);
    assert_eq!(codes, [Some(7), Some(0)]);
}

#[test]
fn scheduled_faults_take_place_and_lose_nothing() {
    let turn = Cluster::init("bench-schedule", 3);
    let faults = "kill:1@500ms+500ms,pause:2@2s+300ms,partition:3@3s+300ms,slow-disk=30ms:follower@4s";
    let args = format!(
        "bench --nodes 3 --rate 300 -c 6 -P 1 --keys 300 -t 5s --warm-up 0 --verify --fault {faults} -o json"
    );
    // On a busy host most commands may fail, which is exit code 4.
    let (code, report) = run_bench(&turn, &args);
    assert!(matches!(code, Some(0 | 4)) && report["verified"]["linearizable"] == true, "{report}");
    let faults = report["faults"].as_array().expect("faults");
    let mut names: Vec<&str> = faults.iter().filter_map(|fault| fault["kind"].as_str()).collect();
    names.sort_unstable();
    assert_eq!(names, ["kill", "partition", "pause", "slow-disk"]);
    assert!(faults[0]["node"] == 1 && faults[0]["until_ms"].is_f64(), "{report}");
    assert!(page(&turn).contains("kill node 1: "));
}

#[test]
fn each_kind_of_fault_stops_a_cluster_that_cannot_tolerate_it() {
    let turn = Cluster::init("bench-outage", 2);
    for fault in ["pause:follower", "partition:1", "slow-disk=10s:1"] {
        let args = format!(
            "bench --nodes 2 --rate 100 -c 2 -P 1 -t 1500ms --warm-up 0 --fault {fault}@200ms -o json"
        );
        let (_, report) = run_bench(&turn, &args);
        let last = report["timeline"].as_array().and_then(|timeline| timeline.last()).expect("a timeline");
        // A busy host may inject the fault too late to show.
        let is_late = report["faults"][0]["at_ms"].as_f64() > Some(800.0);
        let has_stopped = last["ok"] == 0 && report["faults"][0]["outage_ms"].as_f64() > Some(0.0);
        assert!(has_stopped || is_late, "{report}");
    }
}

#[test]
fn batching_can_be_turned_off_and_the_flush_delay_changed_on_a_running_node() {
    let cluster = Cluster::init("bench-settings", 1);
    cluster.set(1, "client", "batch_bytes_max", 0);
    let cluster = cluster.serving();
    let mut client = cluster.client(1);
    client.raw(&b"SET a b\r\n".repeat(500)).unwrap();
    (0..500).for_each(|_| drop(client.reply().unwrap()));
    cluster.await_metric(1, "batches_total", 500.0);
    let anonymous = Client::new(&cluster.admins[0], HTTP_TIMEOUT, &Access::plain());
    let operator = cluster.operator(1, HTTP_TIMEOUT);
    assert!(anonymous.post("/flush-delay?to=50ms").unwrap_err().to_string().contains("401"));
    assert!(operator.post("/flush-delay?to=11s").unwrap_err().to_string().contains("from 0s to 10s"));
    operator.post("/flush-delay?to=50ms").unwrap();
    assert!(anonymous.get("/flush-delay").unwrap().body.contains("50ms"));
    cluster.await_metric(1, "log_flush_delay_seconds", 0.05);
}

#[test]
fn the_flame_graph_script_folds_stacks_and_escapes_their_names() {
    if !has("awk") {
        return crate::skip("awk is not installed");
    }
    let turn = Cluster::init("bench-flamegraph", 1);
    let sample = |leaf: &str| format!("shard 0 \n\t 55d0 {leaf}\n\t 55c0 run\n\n");
    let samples = sample("<Log as Agent>::work").repeat(3) + &sample("reap");
    std::fs::write(turn.dir.join("stacks.txt"), samples).unwrap();
    let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("scripts/flamegraph");
    let run =
        |args: &[&str]| Command::new(&script).args(args).current_dir(&turn.dir).output().unwrap().status;
    assert!(run(&["-i", "stacks.txt"]).success());
    let svg = std::fs::read_to_string(turn.dir.join("flamegraph.svg")).unwrap();
    for title in ["&lt;Log as Agent&gt;::work (3 samples, 75.0 %)", "run (4 samples", "shard 0 (4 samples"] {
        assert!(svg.contains(&format!("<title>{title}")), "{title}: {svg}");
    }
    assert_eq!(run(&["-t", "soon", "-i", "stacks.txt"]).code(), Some(2));
}

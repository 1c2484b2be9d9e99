//! Tests `quorate plan`, which predicts a cluster's throughput and latency: its reports, its search for
//! configurations that meet a target, and its calibration on real processes. A prediction's `band` is its
//! range of uncertainty.
//!
//! Each test creates a `Cluster` that it never starts. It provides a directory and reserves a share of the
//! machine.

use super::harness::{Cluster, quorate};
use serde_json::Value;

/// The exit code and the JSON of `plan`. A calibration is saved in the cluster's directory.
fn plan(reservation: &Cluster, flags: &str) -> (i32, Value) {
    let mut command = quorate();
    command
        .env("XDG_STATE_HOME", &reservation.dir)
        .env_remove("QUORATE_CALIBRATION")
        .current_dir(&reservation.dir);
    let out = command.arg("plan").args(flags.split(' ')).args(["-o", "json"]).output().expect("quorate runs");
    let report = serde_json::Deserializer::from_slice(&out.stdout).into_iter().next().and_then(Result::ok);
    (out.status.code().expect("it exits"), report.unwrap_or_default())
}

#[test]
fn a_plan_predicts_writes_html_and_searches_for_configurations() {
    let reservation = Cluster::init("plan", 1);
    let far = "--protocol raft --regions 5 --across raft --cores 1 --wan world -c 4";
    let (code, report) = plan(&reservation, &format!("{far} --html page.html"));
    assert!(code == 0 && report["nodes"] == 15 && report["bottleneck"] == "latency", "{report}");
    // Each of 64 commands in flight takes a round trip of about 150 ms.
    assert!((350.0..500.0).contains(&report["predicted_per_s"].as_f64().unwrap()), "{report}");
    let width = |report: &Value| {
        let [low, middle, high] =
            [&report["band"]["per_s"][0], &report["predicted_per_s"], &report["band"]["per_s"][1]]
                .map(|it| it.as_f64().unwrap());
        assert!(low < middle && middle < high, "{report}");
        high / low
    };
    assert!(
        width(&report) < width(&plan(&reservation, "--nodes 3 --partitions 4").1),
        "a WAN leaves less to the host's speed"
    );
    let page = std::fs::read_to_string(reservation.dir.join("page.html")).unwrap();
    assert!(page.contains("raft, 35 nodes") && page.contains("not measurements"));

    let (code, found) =
        plan(&reservation, "--rate 100 --slo p50=200ms --tolerate-byzantine 1 --wan continent");
    let protocols =
        |list: &Value| list.as_array().unwrap().iter().map(|it| it["protocol"].clone()).collect::<Vec<_>>();
    assert!(code == 0 && protocols(&found["configurations"]).contains(&"pbft".into()), "{found}");
    assert_eq!(found["configurations"][0]["nodes"], 4);
    let (code, found) = plan(&reservation, "--rate 100 --slo p50=10ms --protocol raft --wan continent");
    assert!(code == 7 && protocols(&found["rejected"]) == ["raft"], "{found}");
    let (code, found) = plan(&reservation, "--rate 400000 --slo p999=20ms --protocol raft --cores 1");
    assert_eq!(code, 7, "a slower host would fall behind: {found}");

    for flags in ["--slo p50=1ms", "--rate 0", "--regions 22 --across raft", "-c 4000000000 -P 4000000000"] {
        assert_eq!(plan(&reservation, flags).0, 2, "{flags}");
    }
}

#[test]
fn cores_become_the_threads_of_one_partition() {
    let reservation = Cluster::init("plan-threads", 1);
    let [one, four, sharded] = ["--cores 1", "--cores 4", "--cores 4 --shards 2"]
        .map(|flags| plan(&reservation, &format!("--nodes 3 -c 8 -P 512 {flags}")).1);
    let layout =
        |report: &Value| ["partitions", "threads_per_shard"].map(|name| report[name].as_u64().unwrap());
    assert_eq!([&one, &four, &sharded].map(layout), [[1, 1], [1, 4], [2, 2]]);
    assert!(one["predicted_per_s"].as_f64() < four["predicted_per_s"].as_f64(), "{one} {four}");
    assert_eq!(sharded["threads"][3]["shard"], 1, "{sharded}");
    let busiest = &four["busiest_thread"];
    assert_eq!(busiest["utilization"], four["utilization"]["thread"], "{four}");
    assert!(busiest["cpu_us_per_op"].as_f64() < one["busiest_thread"]["cpu_us_per_op"].as_f64(), "{four}");
}

#[test]
fn full_tier_calibration_is_saved_and_then_used() {
    let reservation = Cluster::init("plan-calibrate", 5);
    assert_eq!(plan(&reservation, "-c 1 -P 1").1["calibration"], Value::Null);
    let (code, fitted) = plan(&reservation, "calibrate");
    assert!(code == 0 && fitted["file"].is_string(), "{fitted}");
    let factors = fitted["calibration"]["roles"].as_object().expect("a factor for each role");
    assert!(factors.len() == 9 && factors.values().any(|factor| *factor != 1.0), "{fitted}");
    assert_eq!(plan(&reservation, "-c 1 -P 1").1["calibration"], fitted["file"]);
}

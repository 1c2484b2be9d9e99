//! Tests HoneyBadger on real nodes of which one is Byzantine: an attack during `quorate bench`, and the
//! evidence that an operator sees.

use crate::cluster::harness::{Cluster, Run, await_some, http_get, quorate};
use crate::cluster::load::Load;
use serde_json::Value;

/// A shard here is an erasure-coded piece of a proposal. The report's `endured.lies` counts the attacker's
/// faulty messages.
#[test]
fn a_bench_verifies_its_history_while_a_node_sends_bad_shards() {
    // The bench starts its own nodes. This unused cluster only keeps other cluster tests from running
    // beside them.
    let _turn = Cluster::init("bench-bad-shards", 4);
    let mut command = quorate();
    command.args(["bench", "-o", "json", "--no-results", "--protocol", "honeybadger", "--nodes", "4"]);
    command.args(["--attack", "bad-shards", "--verify", "--keys", "1000", "-c", "3", "-P", "2"]);
    command.args(["-t", "6s", "--warm-up", "500ms", "--durability", "none"]);
    let endured = &command.json()["endured"];
    assert_eq!(endured["attack"], "bad-shards");
    assert!(endured["lies"].as_u64() > Some(0), "{endured}");
}

/// Node 4 sends invalid decryption shares. Node 1 must count them and store a report. The shares are not
/// signed, so the report accuses node 4 but proves nothing to a third party (`convicts` is null).
#[test]
fn an_invalid_share_is_counted_kept_across_a_restart_and_shown_as_unsigned() {
    let mut cluster = Cluster::init_flags("bad-shares", 4, &["--protocol", "honeybadger"]);
    cluster.flags[3] = ["--byzantine", "bad-shares"].map(String::from).to_vec();
    (1..=4).for_each(|node| cluster.start_node(node));
    let load = Load::through(&cluster, vec![1, 2, 3]);
    let admin = cluster.admins[0].clone();
    let await_count = |name: &str, kind: &str| {
        let labels = format!("peer=\"4\",kind=\"{kind}\"");
        let counts = |line: &str| line.starts_with(name) && line.contains(&labels) && !line.ends_with(" 0");
        let is_counted = || http_get(&admin, "/metrics").filter(|(_, text)| text.lines().any(counts));
        await_some(is_counted, || format!("{name} counts {kind}"));
    };
    await_count("quorate_faults_total", "InvalidShare");
    let is_stored =
        || http_get(&admin, "/evidence").filter(|(_, text)| text.contains("bad-decryption-share"));
    await_some(is_stored, || "the report is stored".into());
    load.await_more(20);
    load.finish(&cluster);

    // Without node 4, the report can only come from the disk.
    [4, 1].into_iter().for_each(|node| cluster.kill(node));
    cluster.start_node(1);
    await_count("quorate_evidence_total", "bad-decryption-share");
    let (code, stdout, stderr) =
        cluster.configured(1, format!("ctl evidence --verify -o json --endpoints {admin}")).run();
    assert_eq!(code, Some(8), "{stderr}");
    let shown = serde_json::Deserializer::from_str(&stdout).into_iter::<Value>().next().unwrap().unwrap();
    let reports = shown["evidence"].as_array().expect("a list");
    let is_checked =
        |report: &Value| report["accused"] == 4 && report["epoch"] == 0 && report["convicts"].is_null();
    assert!(!reports.is_empty() && reports.iter().all(is_checked), "{shown}");
}

//! Tests clusters that span regions: classes that are *confined* to certain regions, a witness in a third
//! region, leaders that are kept in one region (`--leader-region`), and a bench that delays only the links
//! between regions.
//!
//! `init --regions` gives each region a class with its name, such as `eu` for the keys `eu:*`.

use super::groups_admin::{ctl_json, http, refused};
use super::harness::{Cluster, Reply, await_some, await_true};
use serde_json::json;

/// Waits until `node` reports one of `nodes` as the leader of the class `name`.
fn await_leader_among(cluster: &Cluster, node: usize, name: &str, nodes: [u64; 2]) {
    let leader = || cluster.group(node, name)["leader"].as_u64().filter(|id| nodes.contains(id));
    await_some(leader, || format!("one of {nodes:?} leads: {}", cluster.group(node, name)));
}

#[test]
fn a_class_with_a_witness_outlives_its_leader_region_and_returns_to_it() {
    let mut cluster = Cluster::init_flags("regions-witness", 6, &["--regions", "eu,us,ap"]).serving();
    assert_eq!(cluster.group(1, "us")["members"], json!([3, 4]));
    let create =
        "groups create --name orders --protocol raft --prefix o: --regions eu,us --witness-region ap";
    refused(&cluster, &format!("{create} --leader-region ap"), "no member with data");
    for outcome in ["created", "exists"] {
        assert_eq!(ctl_json(&cluster, &format!("{create} --leader-region us"))["outcome"], outcome);
    }
    let orders = cluster.group(1, "orders");
    assert_eq!((&orders["members"], &orders["witnesses"]), (&json!([1, 2, 3, 4, 5]), &json!([5])));
    await_leader_among(&cluster, 1, "orders", [3, 4]);
    assert_eq!(cluster.ask(5, "SET o:1 before"), Reply::ok());

    [3, 4, 5].into_iter().for_each(|node| cluster.kill(node));
    cluster.start_node(5);
    await_leader_among(&cluster, 1, "orders", [1, 2]);
    assert_eq!(cluster.ask(1, "GET o:1"), Reply::bulk("before"));
    assert_eq!(cluster.ask(1, "SET o:2 during"), Reply::ok());
    assert_eq!(cluster.group(5, "orders")["keys"], 0, "the witness holds no data");

    [3, 4].into_iter().for_each(|node| cluster.start_node(node));
    await_leader_among(&cluster, 1, "orders", [3, 4]);
    assert_eq!(cluster.ask(3, "GET o:2"), Reply::bulk("during"));

    ctl_json(&cluster, "members replace --group orders --id 5 --with 6");
    assert_eq!(cluster.group(1, "orders")["witnesses"], json!([6]));

    // A region's own keys need no other region.
    assert_eq!(cluster.ask(1, "SET eu:1 x"), Reply::ok());
    (3..=6).for_each(|node| cluster.kill(node));
    assert_eq!(cluster.ask(2, "SET eu:1 alone"), Reply::ok());
}

#[test]
fn a_confined_class_takes_only_members_from_its_region() {
    let mut cluster = Cluster::init_flags("regions-members", 4, &["--regions", "2"]).serving();
    assert_eq!(cluster.ask(3, "SET r1:k kept"), Reply::ok());
    refused(&cluster, "members add --group r1 --id 3", "only in r1");
    let (status, body) =
        http(&cluster, "POST /groups", r#"{"name":"x","protocol":"raft","prefix":"x:","regions":["r9"]}"#);
    assert!(status == 400 && body.contains("choose from r1, r2"), "{status} {body}");

    cluster.join_with(5, &["--region", "r1"]);
    cluster.start_node(5);
    ctl_json(&cluster, "members replace --id 2 --member node-5.toml");
    let keys = || cluster.group(5, "r1")["keys"] == 1;
    await_true(keys, || format!("node 5 holds the key: {}", cluster.group(5, "r1")));
    ctl_json(&cluster, "groups create --name more --protocol raft --prefix m: --regions r1");
    assert_eq!(cluster.group(1, "more")["members"], json!([1, 5]));
}

/// Writes that stay within a region must be more than twice as fast as writes that are replicated across
/// regions.
#[test]
fn a_bench_slows_only_the_links_between_regions() {
    let reservation = Cluster::init("regions-bench", 4);
    let median_us = |flags: &str| {
        let args = format!(
            "bench --regions 2 --nodes 2 --wan world -c 1 -P 1 -t 1s --warm-up 0s --no-results -o json{flags}"
        );
        let report = super::bench::bench(&reservation, &args);
        assert_eq!((&report["nodes"], &report["errors"]), (&json!(4), &json!(0)));
        report["latency_us"]["p50"].as_f64().expect("a latency")
    };
    assert!(2.0 * median_us("") < median_us(" --across raft"));
}

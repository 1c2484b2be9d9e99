//! Tests Paxos, Multi-Paxos and HoneyBadger on real processes. Each scenario is a function that takes the
//! protocol's name, and `scenarios!` turns it into one test per protocol.
//!
//! `Load` runs clients whose history `load.finish` checks for linearizability. `load.fault(name)` marks the
//! start of a fault, and `recovered(n)` waits until `n` later writes are acknowledged.

use super::groups_admin::{ctl_json, refused};
use super::harness::{Cluster, Reply, Run, await_true, quorate, quorate_in};
use super::load::Load;
use quorate_consensus::{Capabilities, ProtocolKind};
use quorate_runtime::io::scratch::Scratch;
use serde_json::{Value, json};

/// Writes after a fault that show that the cluster has recovered.
const ENOUGH: usize = 50;

/// Declares a module with one test for each of these scenarios.
macro_rules! scenarios {
    ($module:ident, $protocol:literal: $($scenario:ident),+) => {
        mod $module {
            $(#[test]
            fn $scenario() {
                super::$scenario($protocol);
            })+
        }
    };
}

scenarios!(paxos, "paxos": every_node_serves_and_keys_expire, kills_lose_no_acknowledged_write, a_backup_is_restored,
    a_lagging_replica_gets_a_snapshot, a_member_is_replaced, a_verified_bench_outlives_a_node);
scenarios!(multi_paxos, "multi-paxos": every_node_serves_and_keys_expire, kills_lose_no_acknowledged_write, a_backup_is_restored,
    a_lagging_replica_gets_a_snapshot, a_member_is_replaced, a_verified_bench_outlives_a_node);
scenarios!(honeybadger, "honeybadger": every_node_serves_and_keys_expire, kills_lose_no_acknowledged_write, a_backup_is_restored,
    a_verified_bench_outlives_a_node);

fn capabilities(protocol: &str) -> Capabilities {
    ProtocolKind::named(protocol).expect("it is registered").capabilities()
}

/// The fewest nodes that tolerate one fault.
fn size(protocol: &str) -> usize {
    if capabilities(protocol).is_byzantine() { 4 } else { 3 }
}

fn init(test: &str, protocol: &str, flags: &[&str]) -> Cluster {
    let flags = [&["--protocol", protocol], flags].concat();
    Cluster::init_flags(&format!("{test}-{protocol}"), size(protocol), &flags)
}

/// Runs `quorate` in the cluster's directory, and returns its JSON output.
#[track_caller]
fn run(cluster: &Cluster, args: &str) -> Value {
    quorate_in(&cluster.dir, args).args(["-o", "json"]).json()
}

fn every_node_serves_and_keys_expire(protocol: &str) {
    let mut cluster = init("serve", protocol, &[]).with_long_timeouts().serving();
    let is_leaderless = capabilities(protocol).is_leaderless();
    for node in cluster.running() {
        assert_eq!(cluster.ask(node, "INCR count"), Reply::Integer(node as i64));
        assert_eq!(cluster.ask(node % 3 + 1, "GET count"), Reply::bulk(&node.to_string()));
        cluster.await_status(node, "/readyz", 200);
        let Reply::Bulk(Some(info)) = cluster.ask(node, "CLUSTER INFO") else { panic!("no text") };
        assert!(!is_leaderless || info.starts_with(b"cluster_state:ok"));
    }
    let long = "x".repeat(1 << 20);
    assert_eq!(cluster.ask(1, format!("SET long {long}")), Reply::ok());
    assert!(cluster.ask(2, "GET long") == Reply::bulk(&long));

    // No command follows, so only an entry that a node proposes by itself can remove the key.
    assert_eq!(cluster.ask(2, "SET brief v PX 300"), Reply::ok());
    assert_eq!(cluster.ask(3, "SET lasting v EX 1000"), Reply::ok());
    for node in cluster.running() {
        let mut client = cluster.client(node);
        assert_eq!(client.call(["CLIENT", "READMODE", "LOCAL"]), Reply::ok());
        let expected = Reply::Array(vec![Reply::Bulk(None), Reply::bulk("v")]);
        client.ask_until("MGET brief lasting", |reply| *reply == expected);
    }
    if is_leaderless {
        assert_eq!(ctl_json(&cluster, "status")["leader"], Value::Null);
        refused(&cluster, "leader transfer", "has no leader");
        ctl_json(&cluster, "drain --id 1");
    }
    assert_eq!(cluster.stop(1), Some(0));
    run(&cluster, &format!("inspect log {}", cluster.data_dir(1).display()));
}

fn kills_lose_no_acknowledged_write(protocol: &str) {
    let mut cluster = init("kills", protocol, &[]).serving();
    let load = Load::start(&cluster);
    load.await_more(ENOUGH);
    let victim = cluster.await_leader();
    let fault = load.fault(&format!("{protocol}: kill -9 of one node"));
    cluster.kill(victim);
    fault.recovered(ENOUGH);
    cluster.start_node(victim);

    // From here on, every quorum needs the node that has missed writes.
    let other = cluster.others(victim)[0];
    let fault = load.fault(&format!("{protocol}: kill -9 of another node"));
    cluster.kill(other);
    fault.recovered(ENOUGH);
    cluster.start_node(other);

    load.survive_restart(&mut cluster, &format!("{protocol}: kill -9 of all nodes"), ENOUGH);
    load.finish(&cluster);
}

/// Makes the nodes take snapshots often and keep few log entries. These `[raft]` settings apply to Paxos too.
fn with_short_log(cluster: Cluster) -> Cluster {
    cluster.with("raft", "snapshot_threshold", 50).with("raft", "snapshot_keep", 5)
}

fn a_lagging_replica_gets_a_snapshot(protocol: &str) {
    let mut cluster = with_short_log(init("lagging", protocol, &[])).with_long_timeouts().serving();
    cluster.kill(3);
    let mut count = 0;
    let is_compacted = || {
        for _ in 0..20 {
            count += 1;
            assert_eq!(cluster.ask(1, format!("SET key:{count} {count}")), Reply::ok());
        }
        [1, 2].iter().all(|node| 60.0 < cluster.metric(*node, "snapshot_slot"))
    };
    await_true(is_compacted, || "both nodes take snapshots".into());
    // A restart makes them forget the entries that they hold in memory.
    cluster.restart_all();
    cluster.start_node(3);
    assert_eq!(cluster.ask(3, "GET key:1"), Reply::bulk("1"));
    cluster.await_metric(3, "snapshots_installed_total", 1.0);
    cluster.kill(1);
    cluster.restart_all();
    assert_eq!(cluster.ask(3, format!("GET key:{count}")), Reply::bulk(&count.to_string()));
}

fn a_member_is_replaced(protocol: &str) {
    let group = format!("chat:{protocol}:chat:");
    let mut cluster = with_short_log(init("replace", protocol, &["--group", &group])).serving();
    let load = Load::with_prefixes(&cluster, &["", "chat:"]);
    load.await_more(4 * ENOUGH);
    cluster.kill(3);
    cluster.start_new(4);
    refused(&cluster, "members add --role witness --member node-4.toml", "witnesses need Raft");
    let fault = load.fault(&format!("{protocol}: node 4 replaces the dead node 3"));
    assert_eq!(
        ctl_json(&cluster, "members replace --id 3 --member node-4.toml")["members"],
        json!([1, 2, 4])
    );
    fault.recovered(ENOUGH);

    assert_eq!(ctl_json(&cluster, "members remove --id 2")["members"], json!([1, 4]));
    assert_eq!(cluster.await_exit(2), Some(0));

    // Every quorum of both groups now needs node 4.
    load.survive_restart(&mut cluster, &format!("{protocol}: the remaining members restart"), ENOUGH);
    assert_eq!(cluster.ask(4, "SET chat:last v"), Reply::ok());
    load.finish(&cluster);
}

/// `cluster.retire` kills the nodes, moves their files away, and returns the flags that put the restored
/// cluster in their place.
fn a_backup_is_restored(protocol: &str) {
    let scratch = Scratch::new(&format!("backup-{protocol}"));
    let mut cluster = init("backup", protocol, &[]).with_long_timeouts().serving();
    let (file, old) = (scratch.path().join("backup"), scratch.path().join("old"));
    assert_eq!(cluster.ask(1, "MSET a 1 b 2"), Reply::ok());
    ctl_json(&cluster, &format!("backup --to {}", file.display()));
    let place = cluster.retire(&old);
    quorate().args(["restore", "--from"]).arg(file).args(place.split(' ')).succeed();
    let mut cluster = cluster.with_long_timeouts().serving();
    assert_eq!(cluster.config(1)["group"]["protocol"].as_str(), Some(protocol));
    assert_eq!(cluster.ask(2, "INCR b"), Reply::Integer(3));
    cluster.restart_all();
    assert_eq!(cluster.ask(3, "MGET a b"), Reply::bulks(&["1", "3"]));
}

/// `quorate bench` kills a node during its run, and its recorded history must be linearizable.
fn a_verified_bench_outlives_a_node(protocol: &str) {
    // This cluster is never started. It provides a directory and reserves a share of the machine.
    let reservation = init("bench", protocol, &[]);
    let load =
        "-c 8 -P 4 --keys 500 --reads 20 --warm-up 0 -t 3s --kill-leader-at 500ms --verify --no-results";
    let report = run(&reservation, &format!("bench --protocol {protocol} --nodes {} {load}", size(protocol)));
    assert_eq!((&report["protocol"], &report["verified"]["linearizable"]), (&json!(protocol), &json!(true)));
}

#[test]
fn groups_of_all_protocols_share_a_cluster_and_serve_through_other_nodes() {
    const PREFIXES: &[&str] = &["", "multi:", "raft:", "badger:", "few:"];
    let flags = ["--protocol", "paxos", "--shards", "2", "--group", "raft:raft:raft:"];
    let mut cluster = Cluster::init_flags("all-protocols", 5, &flags).serving();
    for (name, protocol, nodes) in
        [("multi", "multi-paxos", "1,2,3"), ("badger", "honeybadger", "1,2,3,4"), ("few", "paxos", "2,3,4")]
    {
        ctl_json(
            &cluster,
            &format!("groups create --name {name} --protocol {protocol} --prefix {name}: --nodes {nodes}"),
        );
    }
    let load = Load::with_prefixes(&cluster, PREFIXES);
    load.await_each(5);
    let mut fault = load.fault("kill -9 of a member of all groups; the other nodes restart");
    cluster.kill(2);
    cluster.restart_all();
    fault.majority_is_back();
    fault.recovered(ENOUGH);
    for prefix in PREFIXES {
        assert_eq!(cluster.ask(5, format!("SET {prefix}last v")), Reply::ok());
        assert_eq!(cluster.ask(1, format!("GET {prefix}last")), Reply::bulk("v"));
    }
    load.finish(&cluster);
}

/// With four threads per node, the first verifies signatures and runs the threshold cryptography, which
/// `tasks_offloaded_total` counts. With `group.verify`, a node confirms each reply with other replicas.
#[test]
fn honeybadger_serves_a_native_client_and_verified_replies_without_one_node() {
    let cluster = init("native", "honeybadger", &["--clients", "1"]);
    cluster.set_all("group", "verify", true);
    cluster.set_all("placement", "cores", "4");
    cluster.set_all("placement", "pin", false);
    let mut cluster = cluster.serving();
    let native = cluster.start_client(64);
    let load = Load::at(vec![(64, native.address.clone()), (2, cluster.clients[1].clone())]);
    load.await_each(5);
    cluster.await_metric(2, "tasks_offloaded_total", 1.0);
    // Client 64 sends its batches to this node first.
    cluster.kill(1);
    load.await_each(5);
    assert_eq!(cluster.metric(2, "store_reads_total"), 0.0, "no read is answered by one store alone");
    load.finish(&cluster);
}

#[test]
fn honeybadger_goes_on_in_a_network_that_delays_each_node_in_turn() {
    let reservation = init("delay", "honeybadger", &[]);
    let load = "-c 8 -P 4 --keys 500 --warm-up 0 -t 4s --delay-leader --verify --no-results";
    let report = run(&reservation, &format!("bench --protocol honeybadger --nodes 4 {load}"));
    assert_eq!(report["verified"]["linearizable"], true);
    assert_eq!(report["fault"], "the network delays each node in turn");
}

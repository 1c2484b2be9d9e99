//! Tests nodes that run several groups on several shards: mixed protocols under faults, isolation between
//! groups, idle groups, and the log that a shard's groups share.
//!
//! `Load` runs clients whose history `load.finish` checks for linearizability. `load.fault(name)` marks the
//! start of a fault, and `recovered(n)` waits until `n` later writes are acknowledged.

use super::harness::{Cluster, Reply, Run, await_some, await_true, quorate};
use super::load::Load;
use quorate_catalog::{SLOTS, key_slot};
use serde_json::{Value, json};
use std::time::{Duration, Instant};

/// Writes after a fault that show that the cluster has recovered.
const ENOUGH: usize = 100;

fn status(cluster: &Cluster, node: usize, query: &str) -> Value {
    let ask = || serde_json::from_str(&cluster.http_get(node, &format!("/statusz{query}"))?.1).ok();
    await_some(ask, || format!("node {node} shows its status"))
}

/// The sum of a metric's series on one node.
fn metric(cluster: &Cluster, node: usize, name: &str) -> f64 {
    let ask = || cluster.series(node, name, "")?.into_iter().reduce(|a, b| a + b);
    await_some(ask, || format!("node {node} exports {name}"))
}

/// Writes each key through every running node, and reads it through the next.
fn all_serve(cluster: &Cluster, keys: &[impl AsRef<str>]) {
    let nodes = cluster.running();
    for (writer, reader) in nodes.iter().zip(nodes.iter().cycle().skip(1)) {
        for key in keys.iter().map(AsRef::as_ref) {
            let value = format!("by {writer}");
            assert_eq!(cluster.served(*writer, ["SET", key, &value]), Reply::ok(), "{key}");
            assert_eq!(cluster.served(*reader, ["GET", key]), Reply::bulk(&value), "{key}");
        }
    }
}

/// One key of each partition of a class.
fn keys_of(prefix: &str, partitions: u32) -> Vec<String> {
    let partition = |key: &String| u32::from(key_slot(key.as_bytes())) * partitions / u32::from(SLOTS);
    let key = |wanted| (0..).map(|n| format!("{prefix}{n}")).find(|key| partition(key) == wanted).unwrap();
    (0..partitions).map(key).collect()
}

fn leader(cluster: &Cluster, group: &str) -> usize {
    let ask = || cluster.ctl(["--group", group, "leader"]);
    await_some(|| ask().1["leader"].as_u64(), || format!("{group} has a leader: {:?}", ask())) as usize
}

/// Waits until `/statusz` on each running node reports `count` groups in the state `field`, such as `led`
/// (this node leads them) or `awake` (they send their own heartbeats).
fn await_counts(cluster: &Cluster, field: &str, count: u64) {
    let counts = || cluster.running().into_iter().map(|node| status(cluster, node, "")["groups"].clone());
    let is_met = || counts().all(|counts| counts[field] == count);
    await_true(is_met, || format!("{field} is {count} on every node: {:?}", counts().collect::<Vec<_>>()));
}

#[test]
fn raft_and_pbft_groups_lose_nothing_when_one_node_and_then_all_are_killed() {
    let cluster = Cluster::init_flags("groups-mixed", 5, &["--shards", "2", "--partitions", "2"])
        .with_group("name = 'rules'\nprotocol = 'pbft'\nprefix = 'rules:'\nnodes = [1, 2, 3, 4]")
        .with_group("name = 'chat'\nprotocol = 'raft'\nprefix = 'chat:'\nnodes = [3, 4, 5]");
    // Low enough that the restarts read snapshots as well as the log.
    cluster.set_all("raft", "snapshot_threshold", 50);
    let mut cluster = cluster.serving();
    let probes = [keys_of("probe", 2), vec!["rules:probe".into(), "chat:probe".into()]].concat();
    all_serve(&cluster, &probes);
    let roles =
        |group: &str| (1..=5).map(|node| status(&cluster, node, group)["role"] != "none").collect::<Vec<_>>();
    assert_eq!(roles("?group=3"), [true, true, true, true, false]);
    assert_eq!(roles("?group=4"), [false, false, true, true, true]);

    let load = Load::with_prefixes(&cluster, &["", "rules:", "chat:"]);
    load.await_each(ENOUGH / 10);
    for group in ["rules", "chat"] {
        let victim = leader(&cluster, group);
        let fault = load.fault(&format!("kill -9 of the leader of the group {group}"));
        cluster.kill(victim);
        all_serve(&cluster, &probes);
        fault.recovered(ENOUGH);
        cluster.start_node(victim);
        all_serve(&cluster, &probes);
    }
    load.survive_restart(&mut cluster, "kill -9 of all nodes, with four groups on two shards", ENOUGH);
    load.await_each(ENOUGH / 10);
    load.finish(&cluster);
}

#[test]
fn a_full_group_and_a_group_without_quorum_do_not_stop_the_others() {
    let mut cluster = Cluster::init("groups-isolated", 3)
        .with_group("name = 'small'\nprotocol = 'raft'\nprefix = 'small:'\nmaxmemory = '1MiB'")
        .with_group("name = 'pair'\nprotocol = 'raft'\nprefix = 'pair:'\nnodes = [2, 3]")
        .serving();
    all_serve(&cluster, &["key", "small:key", "pair:key"]);
    let value = "v".repeat(100_000);
    let set = |cluster: &Cluster, node, key: String| cluster.served(node, ["SET", &key, &value]);
    let fitted = (0..20).take_while(|n| set(&cluster, 1, format!("small:{n}")) == Reply::ok()).count();
    assert!((5..20).contains(&fitted), "{fitted} values of 100 kB fit into 1 MiB");
    assert!(set(&cluster, 2, "small:more".into()).is_error("OOM"));
    (0..20).for_each(|n| assert_eq!(set(&cluster, 2, format!("large:{n}")), Reply::ok()));

    cluster.kill(3);
    // Node 2 is a member of the stalled group, and node 1 is not. Both keep its commands waiting meanwhile.
    for node in [1, 2] {
        let mut stalled = cluster.client(node);
        (0..500).for_each(|_| stalled.send(&["INCR", "pair:stalled"]).expect("it reads"));
        all_serve(&cluster, &["key"]);
        assert_eq!(cluster.served(node, ["DEL", &format!("small:{node}")]), Reply::Integer(1));
        let reply = stalled.reply().expect("it answers");
        assert!(reply.is_temporary_error(), "{reply:?}");
    }
    assert_eq!(cluster.ctl(["status"]).0, Some(5), "one class takes no writes");
    cluster.await_ctl(["--group", "default", "status"]);
    let unhealthy = || cluster.ctl(["--group", "pair", "status"]).0 == Some(5);
    await_true(unhealthy, || "the status of the stalled group is unhealthy".into());
    cluster.start_node(3);
    all_serve(&cluster, &["key", "small:key", "pair:key"]);
}

/// Each of four nodes must lead 7 of the 28 groups. Idle groups must send no messages of their own, and still
/// elect new leaders when a node dies.
#[test]
fn idle_groups_are_silent_have_even_leaders_and_outlive_them() {
    const PARTITIONS: u32 = 24;
    let flags = ["--partitions", &PARTITIONS.to_string(), "--shards", "2"];
    let mut cluster = Cluster::init_flags("groups-idle", 4, &flags)
        .with_group("name = 'rules'\nprotocol = 'pbft'\nprefix = 'rules:'\npartitions = 4")
        .with("detection", "detector", "off")
        .serving();
    let keys = [keys_of("key", PARTITIONS), keys_of("rules:", 4)].concat();
    all_serve(&cluster, &keys);
    await_counts(&cluster, "led", 7);
    await_counts(&cluster, "awake", 0);
    // Whatever the groups do, each second a node sends every peer one report of the log's position per shard, and two heartbeats. Metrics
    // lag by up to a second. One Raft group that is awake would add 120 messages a second. The probes of fault detection would hide that,
    // so it is off.
    let per_second = f64::from(4 * 3 * (2 + 2));
    let received = || (1..=4).map(|node| metric(&cluster, node, "messages_received_total")).sum::<f64>();
    let is_silent = || {
        let (start, before) = (Instant::now(), received());
        std::thread::sleep(Duration::from_millis(2500));
        let messages = received() - before;
        0.0 < messages && messages <= per_second * (start.elapsed().as_secs_f64() + 1.5)
    };
    await_true(is_silent, || "idle groups stop sending".into());

    cluster.kill(2);
    all_serve(&cluster, &keys);
    await_counts(&cluster, "leaderless", 0);
    cluster.start_node(2);
    let leads_again = || Some(()).filter(|()| status(&cluster, 2, "")["groups"]["led"].as_u64() >= Some(6));
    await_some(leads_again, || "node 2 gets its Raft groups back".into());
    all_serve(&cluster, &keys);
}

/// A busy group's log segments must be freed although an idle group once wrote to the same log.
#[test]
fn an_idle_group_does_not_pin_the_shared_log() {
    const WRITTEN_MIB: usize = 96;
    let mut cluster = Cluster::init_flags("groups-wal", 3, &["--group", "idle:raft:idle:"])
        .with_long_timeouts()
        .with("raft", "snapshot_threshold_bytes", "2MiB")
        .with("raft", "snapshot_keep", 1)
        .serving();
    assert_eq!(cluster.served(1, ["SET", "idle:key", "kept"]), Reply::ok());
    let value = "v".repeat(256 << 10);
    (0..4 * WRITTEN_MIB).for_each(|_| assert_eq!(cluster.served(1, ["SET", "busy", &value]), Reply::ok()));
    for node in 1..=3 {
        let bytes = || {
            let files = std::fs::read_dir(cluster.data_dir(node).join("wal")).expect("the log's directory");
            files.filter_map(|file| Some(file.ok()?.metadata().ok()?.len())).sum::<u64>()
        };
        let is_bounded = || bytes() < (WRITTEN_MIB as u64 / 2) << 20;
        await_true(is_bounded, || format!("the log of node {node} shrinks from {} bytes", bytes()));
    }
    (1..=3).for_each(|node| cluster.kill(node));
    let cluster = cluster.serving();
    assert_eq!(cluster.served(2, ["GET", "idle:key"]), Reply::bulk("kept"));
}

#[test]
fn ctl_addresses_a_group_by_name_partition_or_id() {
    let cluster = Cluster::init("groups-ctl", 3)
        .with_group("name = 'chat'\nprotocol = 'raft'\nprefix = 'chat:'\nnodes = [2, 3]\npartitions = 2")
        .serving();
    all_serve(&cluster, &keys_of("chat:", 2));
    for (group, id) in [("default", 1), ("chat/0", 2), ("chat/1", 3), ("3", 3)] {
        let shown = cluster.await_ctl(["status", "--group", group]);
        assert_eq!((&shown["group"], &shown["nodes"][0]["status"]["group"]), (&json!(id), &json!(id)));
    }
    let members = cluster.await_ctl(["members", "--group", "chat"]);
    assert_eq!(members["members"].as_array().unwrap().iter().map(|m| &m["id"]).collect::<Vec<_>>(), [2, 3]);

    let term = || status(&cluster, 2, "?group=3")["term"].as_u64().unwrap();
    let (before, to) = (term(), (5 - leader(&cluster, "chat/1")).to_string());
    cluster.await_ctl(["leader", "transfer", "--group", "chat/1", "--to", &to]);
    await_true(|| before < term(), || "the group has a new term".into());

    for (args, cause) in [
        (&["status", "--group", "chat"][..], "chat/0 to chat/1"),
        (&["status", "--group", "chat/2"], "chat/0 to chat/1"),
        (&["status", "--group", "chats"], "ctl groups list"),
        (&["status", "--group", "4"], "ctl groups list"),
        (&["feature-level", "--group", "chat"], "whole cluster"),
    ] {
        let (code, _, error) = cluster.ctl(args);
        assert!(code == Some(2) && error.contains(cause), "{args:?}: {code:?} {error}");
    }
    let (_, text, _) = quorate().args(["ctl", "status", "--endpoints", &cluster.admins[0]]).run();
    assert!(text.contains("3 groups on 1 shard"), "{text}");
}

/// Returns a Raft cluster as release 0.1.0 made it: without an operator key, and at feature level 1.
fn cluster_of_the_first_release(name: &str) -> Cluster {
    let cluster = Cluster::init(name, 4);
    std::fs::remove_file(cluster.dir.join("operator.key")).expect("init wrote it");
    for node in 1..=4 {
        cluster.edit(node, "cluster", |table| {
            table.retain(|key, _| !["operator", "initial_level"].contains(&key))
        });
    }
    cluster
}

#[test]
fn a_cluster_of_the_first_release_gets_an_operator_key_and_more_groups() {
    let mut cluster = cluster_of_the_first_release("groups-upgrade").serving();
    assert_eq!(cluster.served(1, ["SET", "old:key", "kept"]), Reply::ok());
    let made = quorate().args(["-o", "json", "keygen"]).arg(cluster.dir.join("operator.key")).json();
    for node in 1..=4 {
        assert_eq!(cluster.stop(node), Some(0));
        cluster.set(node, "cluster", "operator", made["operator"].as_str().expect("the public key"));
        cluster.start_node(node);
        cluster.await_all();
    }
    let create = |name: &str, protocol: &str| {
        let prefix = format!("{name}:");
        cluster.ctl(["groups", "create", "--name", name, "--protocol", protocol, "--prefix", &prefix])
    };
    for (name, protocol) in [("chat", "raft"), ("rules", "pbft")] {
        let is_created = || create(name, protocol).0 == Some(0);
        await_true(is_created, || format!("{name} is created: {:?}", create(name, protocol)));
    }
    let (code, _, error) = create("old", "raft");
    assert!(code != Some(0) && error.contains("old:key"), "{error}");
    all_serve(&cluster, &["chat:key", "rules:key"]);

    (1..=4).for_each(|node| cluster.kill(node));
    let cluster = cluster.serving();
    for (key, value) in [("old:key", "kept"), ("chat:key", "by 4"), ("rules:key", "by 4")] {
        assert_eq!(cluster.served(3, ["GET", key]), Reply::bulk(value));
    }
    assert_eq!(status(&cluster, 1, "?group=3")["protocol"], "pbft");
}

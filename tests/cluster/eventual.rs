//! Tests *eventual* classes on real processes. Their replicas accept writes without a quorum and merge them
//! later. A *tombstone* records a deletion until all replicas have seen it.
//!
//! The tests cover a node that is alone, restarts, non-members, changes of members, and a network split.
//! `network.part` drops all packets between two sets of nodes, and `network.mend` restores all links.

use super::harness::{Cluster, Reply, Run, await_some, await_true};
use super::root::Network;

const CLASS: [&str; 2] = ["--group", "recs:eventual:recs:"];

/// Sends a command once. It is repeated only if the node says that it has not run it.
fn call(cluster: &Cluster, node: usize, command: &str) -> Reply {
    let has_run =
        |reply: &Reply| !["LOADING", "TRYAGAIN", "CLUSTERDOWN"].iter().any(|code| reply.is_error(code));
    let send = || Some(cluster.client(node).call(command)).filter(has_run);
    await_some(send, || format!("node {node} runs {command}"))
}

fn write(cluster: &Cluster, node: usize, commands: &[&str]) {
    for command in commands {
        let reply = call(cluster, node, command);
        assert!(!reply.is_error(""), "{command} at node {node}: {reply:?}");
    }
}

/// Waits until `command` returns `expected` on every running node.
fn await_everywhere(cluster: &Cluster, command: &str, expected: &Reply) {
    for node in cluster.running() {
        let is_there = || call(cluster, node, command) == *expected;
        await_true(is_there, || {
            format!("{command} at node {node} is {expected:?}: {:?}", call(cluster, node, command))
        });
    }
}

#[test]
fn a_node_writes_alone_and_after_a_restart_alone_and_the_others_catch_up() {
    let cluster =
        Cluster::init_flags("eventual-alone", 3, &[CLASS[0], CLASS[1], "--shards", "2"]).with_long_timeouts();
    // Low enough that the restart reads a snapshot as well as the log.
    cluster.set_all("raft", "snapshot_threshold", 20);
    // An eventual replica overrides this, or the crash would lose the last increments.
    cluster.set(1, "log", "durability", "none");
    let mut cluster = cluster.serving();
    write(&cluster, 2, &["SET recs:gone soon", "SADD recs:set a b"]);
    await_everywhere(&cluster, "SCARD recs:set", &Reply::Integer(2));
    [2, 3].into_iter().for_each(|node| cluster.kill(node));
    write(&cluster, 1, &["DEL recs:gone", "SREM recs:set a"]);
    write(&cluster, 1, &["INCR recs:count"; 60]);
    cluster.restart(1);
    assert_eq!(call(&cluster, 1, "INCR recs:count"), Reply::Integer(61));
    cluster.await_series(1, "eventual_tombstones", |count| count == 2.0);

    let mut client = cluster.client(1);
    assert!(client.call("SET recs:awaited v").is_ok());
    assert_eq!(client.call("WAIT 1 50"), Reply::Integer(0));
    client.send(&["WAIT", "2", "0"]).unwrap();

    [2, 3].into_iter().for_each(|node| cluster.start_node(node));
    assert_eq!(client.reply().unwrap(), Reply::Integer(2));
    assert_eq!(call(&cluster, 3, "GET recs:awaited"), Reply::bulk("v"));
    await_everywhere(&cluster, "GET recs:count", &Reply::bulk("61"));
    await_everywhere(&cluster, "GET recs:gone", &Reply::Bulk(None));
    await_everywhere(&cluster, "SMEMBERS recs:set", &Reply::bulks(&["b"]));
    (1..=3).for_each(|node| cluster.await_series(node, "eventual_tombstones", |count| count == 0.0));
    write(&cluster, 3, &["SET recs:brief v PX 100", "SET recs:last v"]);
    await_everywhere(
        &cluster,
        "MGET recs:brief recs:last",
        &Reply::Array(vec![Reply::Bulk(None), Reply::bulk("v")]),
    );
}

#[test]
fn a_class_that_is_created_later_serves_non_members_refuses_what_needs_consensus_and_moves() {
    let mut cluster = Cluster::init("eventual-created", 3).with_long_timeouts().serving();
    let create = |name, protocol, prefix| {
        cluster
            .ctl(format!("groups create --name {name} --protocol {protocol} --prefix {prefix} --nodes 1,2"))
    };
    let (code, _, why) = create("recs", "eventual", "recs:");
    assert_eq!(code, Some(0), "{why}");
    (1..=3).for_each(|node| write(&cluster, node, &["HINCRBY recs:hash field 2"]));
    await_everywhere(&cluster, "HGET recs:hash field", &Reply::bulk("6"));

    for command in
        ["SET recs:k v NX", "WATCH recs:k", "EVAL return 1 recs:k", "SPOP recs:k", "BLPOP recs:k 0"]
    {
        let reply = call(&cluster, 1, command);
        assert!(reply.is_error_with("needs consensus"), "{command}: {reply:?}");
    }
    let large = call(&cluster, 1, &format!("SET recs:k {}", "v".repeat(2 << 20)));
    assert!(large.is_error("ERR a value of 2097152 bytes is too large for an eventual class"), "{large:?}");
    assert!(call(&cluster, 1, "CONFLICT.LIST plain").is_error("ERR CONFLICT.LIST applies only"));
    let mut client = cluster.client(2);
    for (read, staleness) in [("GET recs:k", Reply::Bulk(None)), ("GET plain", Reply::Integer(0))] {
        client.served(read);
        assert_eq!(client.call("CLIENT STALENESS"), staleness);
    }
    for argv in [&["MULTI"][..], &["INCR", "recs:a"], &["SADD", "recs:b", "m"]] {
        client.call(argv);
    }
    assert_eq!(client.command(&["EXEC"]).ok(), Some(Reply::Array(vec![Reply::Integer(1); 2])));
    await_everywhere(&cluster, "EXISTS recs:a recs:b recs:hash", &Reply::Integer(3));

    let (code, out, why) = create("inner", "raft", "recs:inner:");
    assert!(code != Some(0) && format!("{out}{why}").contains("within an eventual class"), "{out}{why}");
    move_members(&mut cluster);
    write(&cluster, 1, &["FLUSHALL"]);
    await_everywhere(&cluster, "EXISTS recs:a recs:b recs:hash", &Reply::Integer(0));
    assert_eq!(cluster.ctl(["groups", "drop", "--name", "recs"]).0, Some(0));
}

/// Takes the class from nodes 1 and 2 to node 3 alone, and back. Every increment must count once.
fn move_members(cluster: &mut Cluster) {
    let mut count = 0;
    let mut change = |cluster: &Cluster, args: &str| {
        cluster.await_ctl(format!("members {args} --group recs"));
        for node in cluster.running() {
            write(cluster, node, &["INCR recs:count"]);
            count += 1;
        }
        await_everywhere(cluster, "MGET recs:a recs:count", &Reply::bulks(&["1", &count.to_string()]));
    };
    cluster.kill(2);
    for args in ["add --id 3", "remove --id 2", "remove --id 1", "add --id 1"] {
        change(cluster, args);
    }
    cluster.start_node(2);
    change(cluster, "add --id 2");
    await_true(|| cluster.group(2, "recs")["unshared_writes"] == 0, || "node 2 has shared its writes".into());
}

#[test]
fn the_default_class_cannot_be_eventual() {
    let dir = Cluster::init("eventual-default", 1);
    dir.set(1, "group", "protocol", "eventual");
    let (code, text) = dir.configured(1, "config check").printed();
    assert!(code != Some(0) && text.contains("--group recs:eventual:recs:"), "{text}");
}

#[test]
fn both_sides_of_a_network_split_write_and_merge_when_it_heals() {
    let Some(network) = Network::make(3) else { return };
    let cluster = Cluster::start_apart("eventual-parted", 3, &network, &CLASS);
    write(&cluster, 1, &["SET recs:gone soon", "SADD recs:set old", "INCRBY recs:count 10"]);
    await_everywhere(&cluster, "GET recs:count", &Reply::bulk("10"));

    network.part(&[1], &[2, 3]);
    write(
        &cluster,
        1,
        &["SET recs:name minority", "INCR recs:count", "SADD recs:set one", "HSET recs:hash a 1"],
    );
    write(
        &cluster,
        2,
        &["SET recs:name majority", "DEL recs:gone", "SREM recs:set old", "HSET recs:hash b 2"],
    );
    write(&cluster, 3, &["INCRBY recs:count 5"]);
    assert_eq!(call(&cluster, 1, "GET recs:count"), Reply::bulk("11"));
    assert!(cluster.client(1).call(["SET", "plain", "v"]).is_temporary_error());
    // Once the links are down, TCP cannot deliver the updates late, and only a repair can bring them.
    cluster.await_series(1, "peer_up", |up| up == 0.0);
    write(&cluster, 1, &["SET recs:late v"]);
    network.mend();

    await_everywhere(&cluster, "MGET recs:count recs:late", &Reply::bulks(&["16", "v"]));
    await_everywhere(&cluster, "HMGET recs:hash a b", &Reply::bulks(&["1", "2"]));
    await_everywhere(&cluster, "SMEMBERS recs:set", &Reply::bulks(&["one"]));
    await_everywhere(
        &cluster,
        "MGET recs:name recs:gone",
        &Reply::Array(vec![Reply::bulk("majority"), Reply::Bulk(None)]),
    );
    cluster.await_series(2, "eventual_repair_bytes_total", |bytes| 0.0 < bytes);

    let Reply::Array(listed) = call(&cluster, 3, "CONFLICT.LIST recs:name") else { panic!("no list") };
    let [Reply::Bulk(Some(token)), values] = &listed[..] else { panic!("{listed:?}") };
    assert_eq!(*values, Reply::bulks(&["majority", "minority"]));
    let resolve = format!("CONFLICT.RESOLVE recs:name {} both", String::from_utf8_lossy(token));
    assert_eq!(call(&cluster, 3, &resolve), Reply::Integer(0));
    await_everywhere(&cluster, "GET recs:name", &Reply::bulk("both"));
    (1..=3).for_each(|node| cluster.await_series(node, "eventual_tombstones", |count| count == 0.0));
}

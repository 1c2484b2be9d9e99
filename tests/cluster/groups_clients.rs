//! Tests what Redis clients see of a cluster with several groups: every node serves every key, without
//! redirects. A *master* is a node that `CLUSTER SLOTS` lists as the leader of a range of hash slots.

use super::harness::{Client, Cluster, Reply, Run, await_true, has};
use std::collections::BTreeSet;
use std::process::Command;

const PARTITIONS: usize = 6;

/// Three nodes with a partitioned default class, and a class `a:` whose only members are `members`.
fn init(name: &str, shards: &str, members: &str) -> Cluster {
    let flags = ["--partitions", &PARTITIONS.to_string(), "--shards", shards];
    let class = format!("name = 'a'\nprotocol = 'raft'\nprefix = 'a:'\nnodes = {members}");
    Cluster::init_flags(name, 3, &flags).with_group(&class)
}

/// Starts the nodes, deletes the key that the harness writes, and waits until every group serves and each
/// node leads a partition.
fn start(cluster: Cluster) -> Cluster {
    let cluster = cluster.serving();
    assert_eq!(cluster.client(1).call("DEL harness:probe"), Reply::Integer(1));
    for node in 1..=3 {
        let mut client = cluster.client(node);
        let serves = || client.call("DBSIZE") == Reply::Integer(0) && masters(&mut client).len() == 3;
        await_true(serves, || format!("node {node} to reach every group, and to see each node lead"));
    }
    cluster
}

fn items(reply: Reply) -> Vec<Reply> {
    let Reply::Array(items) = reply else { panic!("not an array: {reply:?}") };
    items
}

/// The names of the nodes that `CLUSTER SLOTS` shows as masters.
fn masters(client: &mut Client) -> BTreeSet<String> {
    let ranges = items(client.call("CLUSTER SLOTS"));
    assert_eq!(ranges.len(), PARTITIONS);
    ranges.into_iter().map(|range| items(items(range).remove(2)).remove(2).text()).collect()
}

fn keys() -> Vec<String> {
    (0..120).map(|index| format!("{}{index}", ["k", "k", "a:"][index % 3])).collect()
}

#[test]
fn every_node_serves_every_key_and_commands_span_groups() {
    let cluster = start(init("groups-span", "2", "[1, 2]").with_long_timeouts());
    let (mut clients, keys) = ([1, 2, 3].map(|node| cluster.client(node)), keys());
    for (round, (client, order)) in clients.iter_mut().zip(["STRICT", "RELAXED", "RELAXED"]).enumerate() {
        let pipeline: String = keys.iter().map(|key| format!("INCR {key}\r\nGET {key}\r\n")).collect();
        assert_eq!(client.call(format!("CLIENT ORDER {order}")), Reply::ok());
        client.raw(pipeline.as_bytes()).unwrap();
        for key in &keys {
            assert_eq!(client.reply().unwrap(), Reply::Integer(round as i64 + 1), "{key}");
            assert_eq!(client.reply().unwrap().text(), (round + 1).to_string(), "{key}");
        }
    }
    for client in &mut clients {
        assert!(client.call("MSET k0 x a:2 x").is_error("CROSSSLOT"));
        assert_eq!(
            items(client.call(format!("MGET {}", keys.join(" ")))),
            vec![Reply::bulk("3"); keys.len()]
        );
        assert_eq!(client.call("EXISTS k0 none a:2 k1"), Reply::Integer(3));
        assert_eq!(client.call("DBSIZE"), Reply::Integer(keys.len() as i64));
        assert_eq!(items(client.call("KEYS a:*")).len(), keys.len() / 3);
    }
    let (mut found, mut cursor) = (BTreeSet::new(), "0".to_string());
    for node in (0..3).cycle() {
        let mut reply = items(clients[node].call(format!("SCAN {cursor} COUNT 7")));
        found.extend(items(reply.remove(1)).iter().map(Reply::text));
        cursor = reply.remove(0).text();
        if cursor == "0" {
            break;
        }
    }
    assert_eq!(found, keys.into_iter().collect(), "a cursor is valid on every node");
    assert_eq!(clients[2].call("FLUSHALL"), Reply::ok());
    assert_eq!(clients[0].call("DBSIZE"), Reply::Integer(0));
}

/// With `client.single_master`, a node announces one master only. A client that sums `DBSIZE` over all
/// masters then gets the right total.
#[test]
fn with_a_single_master_a_client_that_asks_every_master_counts_each_key_once() {
    let mut cluster = start(init("groups-master", "1", "[1, 2]").with_long_timeouts());
    let (mut client, keys) = (cluster.client(1), keys());
    keys.iter().for_each(|key| _ = client.ask_until(format!("SET {key} 1"), Reply::is_ok));
    cluster.set(3, "client", "single_master", true);
    cluster.restart(3);
    await_true(|| 1 < masters(&mut client).len(), || "node 1 to show several masters".into());
    let mut single = cluster.client(3);
    single.ask_until("DBSIZE", |reply| *reply == Reply::Integer(keys.len() as i64));
    let announced = masters(&mut single);
    let asked = (1..=3).map(|node| cluster.client(node));
    let counts = asked
        .filter_map(|mut it| announced.contains(&it.call("CLUSTER MYID").text()).then(|| it.call("DBSIZE")));
    assert_eq!(Vec::from_iter(counts), [Reply::Integer(keys.len() as i64)]);
    assert_eq!(single.call("CLUSTER NODES").text().matches("master").count(), 1);
}

#[test]
fn connections_of_all_shards_have_their_own_ids_and_watches() {
    let cluster = start(init("groups-watch", "2", "[1, 2]").with_long_timeouts());
    for node in [1, 3] {
        let mut clients: Vec<_> = (0..12).map(|_| cluster.client(node)).collect();
        let ids: BTreeSet<_> =
            clients.iter_mut().map(|client| format!("{:?}", client.call("CLIENT ID"))).collect();
        assert_eq!(ids.len(), clients.len());
        for (index, client) in clients.iter_mut().enumerate() {
            assert_eq!(client.call(format!("WATCH a:{node}-{index}")), Reply::ok());
        }
        assert_eq!(cluster.client(2).call(format!("SET a:{node}-0 5")), Reply::ok());
        for (index, client) in clients.iter_mut().enumerate() {
            client.call("MULTI");
            client.call(format!("INCR a:{node}-{index}"));
            let has_run = client.call("EXEC") == Reply::Array(vec![Reply::Integer(1)]);
            assert_eq!(has_run, index != 0, "connection {index} of node {node}");
        }
        assert_eq!(clients[0].call(format!("GET a:{node}-0")), Reply::bulk("5"));
    }
}

#[test]
fn a_group_without_a_quorum_fails_only_the_commands_that_need_it() {
    let mut cluster = start(init("groups-stalled", "1", "[2, 3]"));
    cluster.kill(3);
    let (mut stuck, mut other) = (cluster.client(1), cluster.client(1));
    stuck.send(&["SET", "a:1", "1"]).unwrap();
    for key in keys().iter().filter(|key| key.starts_with('k')) {
        other.ask_until(format!("SET {key} 1"), Reply::is_ok);
    }
    assert_eq!(items(other.call("KEYS k*")).len(), 80);
    other.send(&["FLUSHALL"]).unwrap();
    assert!(stuck.reply().unwrap().is_temporary_error());
    assert!(other.reply().unwrap().is_error("INDETERMINATE FLUSHALL"));
}

#[test]
fn stock_cluster_clients_work_without_redirects() {
    let cluster = start(init("groups-stock", "1", "[1, 2]").with_long_timeouts());
    let (host, port) = cluster.clients[2].rsplit_once(':').expect("host and port");
    let run = |program: &str, arguments: &[&str]| Command::new(program).args(arguments).printed().1;
    if has("python3") && run("python3", &["-c", "import redis"]).is_empty() {
        let script = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/cluster/redis_py.py");
        let output = run("python3", &[script, host, port, "groups"]);
        assert!(output.contains("all asserted"), "{output}");
        output.lines().filter(|line| line.contains("is not tested")).for_each(|line| eprintln!("{line}"));
    } else {
        crate::skip("redis-py is not installed");
    }
    if has("redis-cli") {
        for key in ["foo", "bar", "a:1"] {
            assert_eq!(run("redis-cli", &["-c", "-h", host, "-p", port, "INCR", key]), "1\n");
        }
    } else {
        crate::skip("redis-cli is not installed");
    }
}

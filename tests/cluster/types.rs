//! Lists, sets, sorted sets and large hashes through a snapshot transfer and a restart.

use super::harness::{Cluster, Reply, await_some};
use super::snapshots::{await_metric, start, take_snapshots};

const LEN: usize = 1000;

/// Repeats a command whose outcome is unknown, so it must be idempotent.
fn ask(cluster: &Cluster, node: usize, line: &str) -> Reply {
    let words: Vec<&str> = line.split(' ').collect();
    let ask = || cluster.client(node).command(&words).ok().filter(|reply| !reply.is_put_off());
    await_some(ask, || format!("node {node} answers {line:.40}"))
}

fn elements(pattern: &str) -> String {
    (0..LEN).map(|number| pattern.replace('#', &number.to_string())).collect::<Vec<_>>().join(" ")
}

fn check(cluster: &Cluster, node: usize, large: &str) {
    let all = Reply::Array(elements("e#").split(' ').map(Reply::bulk).collect());
    assert_eq!(ask(cluster, node, "LRANGE list 0 -2"), all);
    assert!(ask(cluster, node, "LINDEX list -1") == Reply::bulk(large));
    assert_eq!(ask(cluster, node, "ZRANGE sorted -inf +inf BYSCORE"), all);
    assert_eq!(ask(cluster, node, "ZINTERCARD 2 set sorted"), Reply::Integer(LEN as i64));
    assert_eq!(ask(cluster, node, "HLEN hash"), Reply::Integer(LEN as i64));
    assert_eq!(ask(cluster, node, "HGET hash e999"), Reply::bulk("999"));
}

#[test]
fn collections_survive_a_snapshot_transfer_and_a_restart() {
    let mut cluster = start(Cluster::init("types", 3).patient(), "0s");
    let behind = cluster.others(cluster.await_leader())[0];
    cluster.kill(behind);
    let (leader, large) = (cluster.await_leader(), "v".repeat(1200 << 10));
    for (command, pattern) in [("SADD set", "e#"), ("ZADD sorted", "# e#"), ("HSET hash", "e# #")] {
        ask(&cluster, leader, &format!("{command} {}", elements(pattern)));
    }
    let now = std::time::UNIX_EPOCH.elapsed().expect("a clock").as_millis();
    let push = format!("ONCE {now}-types 1 RPUSH list {} {large}", elements("e#"));
    assert_eq!(ask(&cluster, leader, &push), Reply::Integer(LEN as i64 + 1));
    take_snapshots(&cluster);
    take_snapshots(&cluster);
    cluster.start_node(behind);
    await_metric(&cluster, behind, "snapshots_installed_total", 1.0, || ());
    check(&cluster, behind, &large);

    (1..=3).for_each(|node| cluster.kill(node));
    (1..=3).for_each(|node| cluster.start_node(node));
    (1..=3).for_each(|node| check(&cluster, node, &large));
}

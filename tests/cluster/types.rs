//! Tests that lists, sets, sorted sets and large hashes survive a snapshot transfer and a restart.

use super::harness::{Cluster, Reply};
use super::snapshots::{start, take_snapshots};

const LEN: usize = 1000;

/// Returns `LEN` copies of `pattern`, separated by spaces, with `#` replaced by 0, 1, 2 and so on.
fn elements(pattern: &str) -> String {
    (0..LEN).map(|number| pattern.replace('#', &number.to_string())).collect::<Vec<_>>().join(" ")
}

fn check(cluster: &Cluster, node: usize, large: &str) {
    let all = Reply::Array(elements("e#").split(' ').map(Reply::bulk).collect());
    assert_eq!(cluster.ask(node, "LRANGE list 0 -2"), all);
    assert!(cluster.ask(node, "LINDEX list -1") == Reply::bulk(large));
    assert_eq!(cluster.ask(node, "ZRANGE sorted -inf +inf BYSCORE"), all);
    assert_eq!(cluster.ask(node, "ZINTERCARD 2 set sorted"), Reply::Integer(LEN as i64));
    assert_eq!(cluster.ask(node, "HLEN hash"), Reply::Integer(LEN as i64));
    assert_eq!(cluster.ask(node, "HGET hash e999"), Reply::bulk("999"));
}

#[test]
fn collections_survive_a_snapshot_transfer_and_a_restart() {
    let mut cluster = start(Cluster::init("types", 3).with_long_timeouts(), "0s");
    let behind = cluster.others(cluster.await_leader())[0];
    cluster.kill(behind);
    let (leader, large) = (cluster.await_leader(), "v".repeat(1200 << 10));
    for (command, pattern) in [("SADD set", "e#"), ("ZADD sorted", "# e#"), ("HSET hash", "e# #")] {
        cluster.ask(leader, format!("{command} {}", elements(pattern)));
    }
    let now = std::time::UNIX_EPOCH.elapsed().expect("a clock").as_millis();
    let push = format!("ONCE {now}-types 1 RPUSH list {} {large}", elements("e#"));
    assert_eq!(cluster.ask(leader, &push), Reply::Integer(LEN as i64 + 1));
    take_snapshots(&cluster);
    take_snapshots(&cluster);
    cluster.start_node(behind);
    cluster.await_metric(behind, "snapshots_installed_total", 1.0);
    check(&cluster, behind, &large);

    cluster.restart_all();
    (1..=3).for_each(|node| check(&cluster, node, &large));
}

//! Tests that redis-cli, redis-benchmark and redis-py work against a leader and a follower, with RESP2 and
//! RESP3, under Raft and PBFT. The tests call `alone()`, which waits until no other test cluster runs.

mod read_modes;
mod transactions;

use super::harness::{Cluster, Run, has};
use std::process::Command;

/// The smallest cluster of each protocol that tolerates one fault. They run one after another.
const GROUPS: [fn(&str) -> Cluster; 2] =
    [|name| Cluster::init(name, 3), |name| Cluster::init_pbft(&format!("{name}-pbft"), 4, 0)];

/// Returns the id, host and client port of the leader and of one follower.
fn leader_and_follower(cluster: &Cluster) -> [(usize, String, String); 2] {
    let leader = cluster.await_leader();
    let follower = cluster.running().into_iter().find(|n| *n != leader).expect("there are others");
    [leader, follower].map(|node| {
        let (host, port) = cluster.clients[node - 1].rsplit_once(':').expect("host and port");
        (node, host.to_string(), port.to_string())
    })
}

#[test]
fn redis_cli_and_redis_benchmark() {
    if !has("redis-cli") || !has("redis-benchmark") {
        return crate::skip("redis-cli and redis-benchmark are not installed");
    }
    GROUPS.iter().for_each(|start| try_redis_cli(&start("redis-cli").alone().serving()));
}

fn try_redis_cli(cluster: &Cluster) {
    for (node, host, port) in leader_and_follower(cluster) {
        for version in ["-2", "-3"] {
            let cli = |args: &[&str]| {
                let mut cli = Command::new("redis-cli");
                cli.args(["-h", &host, "-p", &port, version]).args(args).succeed().trim().to_string()
            };
            assert_eq!(cli(&["SET", "greeting", "hello"]), "OK");
            assert_eq!(cli(&["GET", "greeting"]), "hello");
            assert_eq!(cli(&["DEL", "h"]).len(), 1);
            assert_eq!(cli(&["HSET", "h", "a", "1", "b", "2"]), "2");
            assert!(cli(&["HGETALL", "h"]).contains('b'));
            assert!(cli(&["INFO", "replication"]).contains("role:"));
            assert!(cli(&["--scan"]).contains("greeting"), "node {node}");
        }
        let flags = format!("-h {host} -p {port} -n 20000 -c 20 -P 16 -t set,get,incr,hset,mset -q");
        let bench = Command::new("redis-benchmark").args(flags.split(' ')).succeed();
        assert!(bench.contains("SET") && !bench.contains("rror"), "{bench}");
    }
}

#[test]
fn redis_py() {
    let probe = Command::new("python3").args(["-c", "import redis"]).output();
    if !probe.is_ok_and(|out| out.status.success()) {
        return crate::skip("redis-py is not installed");
    }
    GROUPS.iter().for_each(|start| try_redis_py(&start("redis-py").alone().serving()));
}

fn try_redis_py(cluster: &Cluster) {
    let script = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/cluster/redis_py.py");
    for (_, host, port) in leader_and_follower(cluster) {
        let said = Command::new("python3").args([script, &host, &port]).succeed();
        assert!(said.contains("all asserted"), "{said}");
        // Prints the checks that the script had to skip.
        said.lines().filter(|line| line.contains("is not tested")).for_each(|line| eprintln!("{line}"));
    }
}

//! Directed scenarios, which show each merge rule. `tests/sweep.rs` runs random ones.

use super::*;
use crate::violation::violates;

fn cluster(size: usize) -> Cluster {
    let mut cluster = Cluster::new(size, 1, 16, 128 << 10);
    cluster.run(500);
    cluster
}

/// Runs a batch at a node, and returns its replies.
fn call_all(cluster: &mut Cluster, node: usize, commands: &[&str]) -> String {
    cluster.submit(node, encode(commands));
    cluster.run(20);
    cluster.nodes[node].replies.take().expect("the node has answered")
}
fn call(cluster: &mut Cluster, node: usize, command: &str) -> String {
    call_all(cluster, node, &[command])
}

fn isolate_all(cluster: &mut Cluster) {
    cluster.cut.fill(NodeSet(u64::MAX));
    cluster.report_links();
}

/// The reply that all nodes give.
fn agreed(cluster: &mut Cluster, command: &str) -> String {
    let replies: Vec<String> =
        (0..cluster.nodes.len()).map(|node| read(cluster.store(node), command)).collect();
    assert!(replies.iter().all(|reply| *reply == replies[0]), "{command}: {replies:?}");
    replies[0].clone()
}

#[test]
#[cfg(feature = "canaries")]
fn each_canary_breaks_its_property() {
    use quorate_core::base::canary::{self, Canary};
    violates("eventual-causality", || canary::with(Canary::DeliveryNotCausal, runs));
    violates("eventual-merge", || canary::with(Canary::TombstoneCollectedEarly, runs));
}

#[test]
fn replicas_that_differ_are_noticed() {
    let mut cluster = cluster(2);
    isolate_all(&mut cluster);
    call(&mut cluster, 0, "SET s0 1");
    violates("eventual-convergence", || check_equal(&mut cluster));
}

#[test]
fn concurrent_writes_merge_by_the_documented_rules() {
    // What all have, what node 0 and later node 1 do during a partition, a read, and its reply afterwards.
    let cases = [
        ["SET k 0", "SET k a", "SET k b", "GET k", "b"],
        ["SET k 0", "SET k a", "DEL k", "GET k", "nil"],
        ["SET k 0", "DEL k", "SET k b", "GET k", "b"],
        ["INCRBY k 5", "INCRBY k 2", "DECR k", "GET k", "6"],
        ["INCRBY k 100", "INCR k", "DEL k", "GET k", "1"],
        ["INCRBY k 100", "INCR k", "SET k 10", "GET k", "11"],
        ["INCR k", "INCR k", "SET k text", "GET k", "text"],
        ["SADD k a", "SADD k a", "SREM k a", "SMEMBERS k", "a"],
        ["SADD k a", "SADD k b", "DEL k", "SMEMBERS k", "b"],
        ["HSET k a 0 b 0", "HSET k a 1 c 1", "HDEL k b", "HMGET k a b c", "1 nil 1"],
        ["HSET k a 1", "HINCRBY k a 2", "HINCRBY k a 4", "HGET k a", "7"],
        ["DEL k", "SET k a", "SADD k b", "GET k", "a"],
        ["DEL k", "SET k a PX 2000", "SET k b", "GET k", "b"],
        ["SET k 0", "SET k a", "PEXPIRE k 2000", "GET k", "nil"],
        ["SET k 0 PX 100", "SET k a", "GET k", "GET k", "a"],
        ["MSET k 0 l 0", "SET m 1", "FLUSHALL", "MGET k l m", "nil nil 1"],
    ];
    for case @ [before, first, second, read, expected] in cases {
        let mut cluster = Cluster::new(3, 1, 8, 1 << 10);
        call(&mut cluster, 0, before);
        isolate_all(&mut cluster);
        call(&mut cluster, 0, first);
        call(&mut cluster, 1, second);
        cluster.run(200);
        converge(&mut cluster);
        assert_eq!(agreed(&mut cluster, read), expected, "{case:?}");
        check_flush(&mut cluster);
    }
}

#[test]
fn a_write_wins_against_what_it_has_seen_although_its_clock_is_behind() {
    let mut cluster = cluster(3);
    cluster.nodes[0].skew_ms = 60_000;
    call(&mut cluster, 0, "SET other seen");
    isolate_all(&mut cluster);
    cluster.nodes[2].skew_ms = -60_000;
    call(&mut cluster, 1, "SET k first");
    call(&mut cluster, 2, "SET k second");
    converge(&mut cluster);
    assert_eq!(agreed(&mut cluster, "CONFLICT.LIST k"), "2:1,3:1 second first");
}

#[test]
fn a_resolution_replaces_only_the_values_of_its_token() {
    let mut cluster = cluster(3);
    isolate_all(&mut cluster);
    for (node, command) in ["SET k a", "SET k b", "SET k c"].into_iter().enumerate() {
        call(&mut cluster, node, command);
    }
    assert!(call(&mut cluster, 0, "CONFLICT.RESOLVE k 1:1,2:1 ab").starts_with("-TRYAGAIN"));
    converge(&mut cluster);
    assert_eq!(agreed(&mut cluster, "CONFLICT.LIST k"), "1:1,2:1,3:1 c b a");
    assert!(call(&mut cluster, 0, "CONFLICT.RESOLVE k 1:x ab").starts_with("-ERR invalid token"));
    assert_eq!(call(&mut cluster, 0, "CONFLICT.RESOLVE k 1:1,2:1 ab"), "1");
    assert_eq!(agreed(&mut cluster, "CONFLICT.LIST k"), "1:2,3:1 ab c");
    assert_eq!(call(&mut cluster, 1, "CONFLICT.RESOLVE k 1:2,3:1 abc"), "0");
    assert_eq!(agreed(&mut cluster, "CONFLICT.LIST k"), "2:2 abc");
    assert_eq!(agreed(&mut cluster, "CONFLICT.LIST missing"), "0");
    assert_eq!(cluster.statistics(2).updates, 2);
}

#[test]
fn a_refused_command_names_its_reason_and_changes_nothing() {
    let mut cluster = cluster(1);
    let commands =
        ["SET k v NX", "SET k v GET", "SETNX k v", "WATCH ticket k", "EVAL return 1 k", "SPOP k", "LPOP k"];
    for command in
        commands.into_iter().chain(["BLPOP k 0", "EXPIRE k 1 GT", "RPUSH k v", "APPEND k v", "ONCE name k"])
    {
        let reply = call(&mut cluster, 0, command);
        assert!(reply.starts_with("-ERR ") && reply.contains("needs consensus"), "{command}: {reply}");
    }
    let reply = call(&mut cluster, 0, &format!("SADD k {}", "m".repeat(16 << 10)));
    assert!(reply.contains("16385 bytes") && reply.contains("16384"), "{reply}");
    assert_eq!(cluster.store(0).len(), 0);
}

#[test]
fn a_tombstone_stays_until_every_member_has_it() {
    let mut cluster = cluster(3);
    call(&mut cluster, 0, "SET k v");
    cluster.crash(2);
    call(&mut cluster, 0, "DEL k");
    cluster.report_links();
    cluster.run(5000);
    assert!(cluster.is_quiescent() && cluster.statistics(0).tombstones == 1);
    converge(&mut cluster);
    assert_eq!((agreed(&mut cluster, "GET k"), cluster.statistics(0).tombstones), ("nil".into(), 0));
}

#[test]
fn updates_and_conflicts_that_exceed_a_log_entry_arrive_by_repair() {
    let mut cluster = cluster(3);
    isolate_all(&mut cluster);
    let value = |letter: &str| letter.repeat(1 << 20);
    call(&mut cluster, 0, &format!("SET k {}", value("a")));
    call(&mut cluster, 1, &format!("SET k {}", value("b")));
    converge(&mut cluster);
    assert!(agreed(&mut cluster, "CONFLICT.LIST k") == format!("1:1,2:1 {} {}", value("b"), value("a")));
    let (key, members) = ("s".repeat(1000), (0..1500).map(|n| n.to_string()).collect::<Vec<_>>().join(" "));
    call(&mut cluster, 0, &format!("SADD {key} {members}"));
    converge(&mut cluster);
    assert_eq!(
        (agreed(&mut cluster, &format!("SCARD {key}")), cluster.statistics(1).updates),
        ("1500".into(), 0)
    );
    check_flush(&mut cluster);
}

/// `QUORATE_EVENTUAL_KEYS` sets the number of keys.
#[test]
fn a_repair_costs_under_a_hundredth_of_the_data_if_one_key_in_ten_thousand_differs() {
    let keys: usize =
        std::env::var("QUORATE_EVENTUAL_KEYS").map_or(20_000, |text| text.parse().expect("a number"));
    let (mut cluster, set) = (cluster(2), |n: usize, value: usize| format!("SET key:{n:012} {value:016}"));
    for first in (0..keys).step_by(1000) {
        let commands: Vec<String> = (first..first + 1000).map(|n| set(n, 0)).collect();
        call_all(&mut cluster, 0, &commands.iter().map(String::as_str).collect::<Vec<_>>());
    }
    converge(&mut cluster);
    isolate_all(&mut cluster);
    for n in 0..keys / 10_000 {
        call(&mut cluster, n % 2, &set(n * 10_000, 1));
    }
    converge(&mut cluster);
    for n in 0..keys / 10_000 {
        assert_eq!(agreed(&mut cluster, &format!("GET key:{:012}", n * 10_000)), format!("{:016}", 1));
    }
    let (moved, data) =
        (cluster.statistics(0).repair_bytes + cluster.statistics(1).repair_bytes, 32 * keys as u64);
    println!("{moved} bytes repaired {} of {keys} keys, which have {data} bytes", keys / 10_000);
    assert!(0 < moved && 100 * moved < data);
}

#[test]
fn the_stored_format_is_fixed() {
    let mut cluster = cluster(2);
    isolate_all(&mut cluster);
    call_all(
        &mut cluster,
        0,
        &["SET s v EX 1000", "INCR c", "SET c 5", "INCR c", "HSET h f v", "SADD t m", "SREM t m"],
    );
    let digest = cluster.store(0).digest();
    assert_eq!(quorate_core::base::hex::to_hex(&digest.0[..8]), "a52a78e9aad4a22f");
}

//! Tests `ctl groups resize` and `ctl groups rebalance` on running clusters. A resize copies a class's keys
//! to new groups. The submodule `restore` tests resizes that take their keys from a backup.
//!
//! `interrupt` kills a `ctl` command after a given line of its progress. `Load` runs clients whose history
//! `load.finish` checks for linearizability.

mod restore;

use super::harness::{Cluster, Reply, Stop, await_true};
use super::load::Load;
use super::moves::interrupt;
use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, AtomicI64, Ordering::SeqCst};
use std::time::SystemTime;

/// A script that moves one unit from the first key to the second.
const TRANSFER: &str = "redis.call('DECR', KEYS[1]) return redis.call('INCR', KEYS[2])";

/// Runs `work` while a client on each of nodes 1 and 2 makes transfers between keys with these prefixes. Each
/// transfer must succeed and take effect exactly once.
fn beside_transfers(cluster: &Cluster, accounts: [&str; 2], work: impl FnOnce()) {
    let (is_over, done) = (&AtomicBool::new(false), &[0, 0].map(AtomicI64::new));
    std::thread::scope(|scope| {
        for (node, done) in (1..).zip(done) {
            let (mut client, [from, to]) = (cluster.client(node), accounts.map(|it| format!("{it}{node}")));
            client.served(["MSET", &from, "0", &to, "0"]);
            scope.spawn(move || {
                while !is_over.load(SeqCst) {
                    let count = 1 + done.load(SeqCst);
                    assert_eq!(client.call(["EVAL", TRANSFER, "2", &from, &to]), Reply::Integer(count));
                    assert_eq!(client.call(["GET", &from]), Reply::bulk(&(-count).to_string()));
                    done.store(count, SeqCst);
                    std::thread::sleep(std::time::Duration::from_millis(10));
                }
            });
        }
        let _stop = Stop(is_over);
        work();
        for (count, before) in done.iter().map(|count| (count, count.load(SeqCst))) {
            await_true(|| before < count.load(SeqCst), || "transfers go on".into());
        }
    });
}

/// Returns the number of keys in each of a node's replicas of the default class, without group 1.
pub fn replicas(cluster: &Cluster, node: usize) -> Vec<u64> {
    let all = cluster.poll(node, "/groups?group=default")["groups"].as_array().cloned().unwrap_or_default();
    all.iter().filter(|group| group["id"] != 1).filter_map(|group| group["keys"].as_u64()).collect()
}

/// Resizes to five partitions and then to two. No command may fail, and scan cursors, blocked clients, search
/// indexes, scripts, `ONCE` results and deadlines must all survive.
#[test]
fn a_split_and_a_merge_fail_no_command_and_take_everything_along() {
    let mut cluster = Cluster::init_flags("resize", 3, &["--shards", "2", "--tls"]).serving().with_user("~*");
    cluster.kill(3);
    let (mut client, mut blocked) = (cluster.client(1), cluster.client(2));
    assert_eq!(client.served("FT.CREATE index PREFIX 1 doc: SCHEMA t TEXT"), Reply::ok());
    (0..60).for_each(|at| _ = client.call(format!("HSET doc:{at} t tea")));
    let (script, large) = (client.call(["SCRIPT", "LOAD", "return 7"]).text(), "0123456789".repeat(150_000));
    let once = format!("ONCE {}-a 1 INCR count", SystemTime::UNIX_EPOCH.elapsed().unwrap().as_millis());
    assert_eq!(client.call(&once), Reply::Integer(1));
    assert_eq!(client.call(["SET", "large", &large, "PXAT", "9000000000000"]), Reply::ok());
    beside_transfers(&cluster, ["{a}", "{b}"], || {
        for partitions in [5, 2] {
            let (mut cursor, mut seen) = ("0".to_string(), BTreeSet::new());
            let mut scan = || {
                let Reply::Array(page) = cluster.client(2).call(["SCAN", &cursor, "MATCH", "doc:*"]) else {
                    panic!()
                };
                seen.extend(page[1].texts());
                cursor = page[0].text();
                cursor != "0"
            };
            assert!(scan());
            blocked.raw(b"BLPOP {c} {d} 0\r\n").unwrap();
            cluster.ctl_ok(format!("groups resize --name default --partitions {partitions}"));
            while scan() {}
            assert_eq!(seen.len(), 60);
            assert_eq!(cluster.ctl_ok("groups list")["groups"].as_array().unwrap().len(), 1 + partitions);
            assert_eq!(client.call("RPUSH {d} job"), Reply::Integer(1));
            assert_eq!(blocked.reply().unwrap(), Reply::bulks(&["{d}", "job"]));
            assert_eq!(client.call("FT.SEARCH index tea LIMIT 0 0"), Reply::Array(vec![Reply::Integer(60)]));
            assert_eq!(client.call(["EVALSHA", &script, "1", "{c}"]), Reply::Integer(7));
            assert_eq!(client.call(&once), Reply::Integer(1));
            assert_eq!(client.call("PEXPIRETIME large"), Reply::Integer(9_000_000_000_000));
        }
    });
    let keys = client.call("DBSIZE");
    cluster.kill(1);
    cluster.restart(2);
    cluster.start_node(3);
    cluster.await_all();
    assert!(cluster.served(3, "GET large") == Reply::bulk(&large));
    assert_eq!(cluster.served(3, "DBSIZE"), keys);
}

#[test]
fn classes_of_every_consensus_protocol_are_resized() {
    let cluster = Cluster::init("resize-protocols", 4).serving();
    for name in ["paxos", "multi-paxos", "pbft", "honeybadger"] {
        cluster.ctl_ok(format!("groups create --name {name} --protocol {name} --prefix {name}:"));
        beside_transfers(&cluster, [&format!("{name}:{{a}}from"), &format!("{name}:{{a}}to")], || {
            cluster.ctl_ok(format!("groups resize --name {name} --partitions 2"));
        });
        assert_eq!(cluster.json(3, &format!("/groups?group={name}"))["groups"].as_array().unwrap().len(), 2);
    }
}

#[test]
fn shards_that_a_rolling_restart_has_added_are_used_by_the_next_resize() {
    let mut cluster = Cluster::init_flags("resize-shards", 3, &["--partitions", "2"]).serving();
    let load = Load::start(&cluster);
    for node in 1..=3 {
        cluster.set(node, "node", "shards", 2);
        cluster.restart(node);
        cluster.await_all();
    }
    interrupt(&cluster, "groups resize --name default", "the new groups serve");
    await_true(|| replicas(&cluster, 2).len() == 2, || "the nodes drop the old groups by themselves".into());
    let groups = cluster.json(2, "/groups");
    assert!(groups["groups"].as_array().unwrap().iter().any(|group| group["shard"] == 1), "{groups}");
    load.survive_restart(&mut cluster, "all nodes restart", 50);
    load.finish(&cluster);
}

#[test]
fn a_loaded_cluster_grows_from_three_nodes_to_six_and_back_with_kills() {
    let mut cluster = Cluster::init_flags("resize-grow", 3, &["--replicas", "3", "--partitions", "4"])
        .with("store", "maxmemory", "16MiB")
        .without_rebalancing()
        .serving();
    let await_replicas = |cluster: &Cluster, count: usize| {
        let counts =
            || Vec::from_iter(cluster.running().into_iter().map(|node| replicas(cluster, node).len()));
        await_true(|| counts().iter().all(|it| *it == count), || format!("{:?} are {count}", counts()));
    };
    let load = Load::start(&cluster);
    load.await_more(50);
    // One key in each partition. Together they exceed the quota of a node.
    let large = ["a", "b", "c", "d"].map(|tag| format!("SET {{{tag}}}large {}", "v".repeat(9 << 19)));
    let delete = "DEL {a}large {b}large {c}large {d}large";
    large[..3].iter().for_each(|set| assert_eq!(cluster.served(1, set), Reply::ok()));
    assert!(cluster.served(1, &large[3]).is_error("OOM"));
    cluster.served(1, delete);
    for id in 4..=6 {
        let file = cluster.start_new(id);
        cluster.await_ctl(["members", "add", "--member", &file]);
    }
    interrupt(&cluster, "groups rebalance", "moved 0 of");
    cluster.restart(2);
    cluster.await_all();
    cluster.await_ctl("groups rebalance");
    await_replicas(&cluster, 2);
    large.iter().for_each(|set| _ = cluster.ask_until(1, set, Reply::is_ok));
    cluster.served(1, delete);
    load.await_more(50);
    cluster.kill(6);
    for id in [6, 5, 4] {
        cluster.await_ctl(format!("members remove --id {id}"));
    }
    [4, 5].into_iter().for_each(|node| cluster.kill(node));
    await_replicas(&cluster, 4);
    load.await_more(50);
    load.finish(&cluster);
}

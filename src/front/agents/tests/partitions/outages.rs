//! Tests transactions across partitions while group 1, which has the key `b`, is unavailable. Commands that
//! need neither that group nor a locked key must not wait. The keys `c`, `d` and `a` are in groups 2 to 4,
//! and `{a}x` is in the group of `a`.

use super::*;

/// A wait for the partition, or for a lock that it keeps, would take at least 200 ms.
const PROMPT_MS: u64 = 60;

/// Makes group 1 unreachable for all nodes.
fn stall(cluster: &mut Cluster) {
    cluster.stalled = (0..cluster.members.len()).map(|node| (node, 1)).collect();
}

fn ask_promptly(cluster: &mut Cluster, client: Client, commands: &str) -> String {
    let (begun, replies) = (cluster.now_ms, cluster.ask(client, commands));
    assert!(
        cluster.now_ms - begun < PROMPT_MS,
        "{commands:.99} took {} ms: {replies:.99}",
        cluster.now_ms - begun
    );
    replies
}

/// The first client's transaction holds the lock of `a` until the partition returns. The others are on the same node.
fn with_open_transaction() -> (Cluster, [Client; 3]) {
    let mut cluster = Cluster::new(2, 4);
    let clients = [0; 3].map(|node| cluster.connect(node));
    cluster.send(clients[0], "EVAL redis.call('INCR',KEYS[1])redis.call('INCR',KEYS[2]) 2 a b");
    cluster.run_for(2);
    stall(&mut cluster);
    cluster.run_for(400);
    (cluster, clients)
}

#[test]
fn commands_of_every_kind_go_on_beside_a_lock_and_a_client_that_waits_for_it() {
    let (mut cluster, [first, waiter, other]) = with_open_transaction();
    let large = format!("SET {{a}}x {}; STRLEN {{a}}x", "v".repeat(3 << 20));
    // Before and after the lock counts as stuck.
    for _ in 0..2 {
        cluster.send(waiter, "GET a");
        cluster.run_for(10);
        for (commands, expected) in [
            ("SET {a}x 1; GET {a}x", "+OK $1 1"),
            ("EVAL return(redis.call('INCR',KEYS[1])) 1 {a}x", ":2"),
            ("EVAL return(redis.call('INCR','{a}x')) 1 {a}y", ":3"),
            ("WATCH {a}x; MULTI; INCR {a}x; EXEC", "+OK +OK +QUEUED *1 :4"),
            ("WATCH {a}x c; MULTI; INCR {a}x; SET c 1; EXEC", "+OK +OK +QUEUED +QUEUED *2 :5 +OK"),
            ("MSET {a}x 7 d 1; RENAME {a}x c; GET c", "+OK +OK $1 7"),
            ("EVAL return(redis.call('INCR',KEYS[1])+redis.call('INCR',KEYS[2])) 2 {a}x c", ":9"),
            (&large, "+OK :3145728"),
        ] {
            assert_eq!(ask_promptly(&mut cluster, other, commands), expected, "{commands:.99}");
        }
        let undeclared = cluster.ask(other, "EVAL return(redis.call('INCR','a')) 1 {a}x");
        assert!(undeclared.starts_with("-TRYAGAIN"), "{undeclared}");
        assert!(cluster.wait(waiter, 1).starts_with("-TRYAGAIN a key is locked"));
    }
    cluster.stalled.clear();
    assert_eq!(cluster.wait(first, 1) + &cluster.ask(other, "MGET a b"), "$-1*2 $1 1 $1 1");
    cluster.check();
}

/// Each row has a command that must wait, and another client's command that must not.
#[test]
fn a_connection_does_not_wait_with_another_whose_commands_are_in_the_same_batch() {
    for (waiting, free) in [
        ("INCR a", "INCR {a}x"),
        ("GET a", "DEL {a}x"),
        ("MSET a 1 c 1", "DEL {a}x d"),
        ("MSET b 1 c 1", "DEL c d"),
    ] {
        let (mut cluster, [_, waiter, other]) = with_open_transaction();
        cluster.send(waiter, waiting);
        assert!(ask_promptly(&mut cluster, other, free).starts_with(':'), "{free}");
        assert_eq!(cluster.poll(waiter, 1), None);
        cluster.stalled.clear();
        assert!(!cluster.wait(waiter, 1).starts_with('-'), "{waiting}");
        cluster.check();
    }
}

#[test]
fn a_transaction_that_has_not_run_leaves_no_lock_behind() {
    let mut cluster = Cluster::new(2, 4);
    let [first, other] = [0, 1].map(|node| cluster.connect(node));
    stall(&mut cluster);
    cluster.send(first, "MSET a 1 b 1");
    cluster.run_for(250);
    assert_eq!(ask_promptly(&mut cluster, other, "INCR a"), ":1");
    cluster.stalled.clear();
    assert_eq!(cluster.wait(first, 1) + &cluster.ask(other, "MGET a b"), "+OK*2 $1 1 $1 1");
}

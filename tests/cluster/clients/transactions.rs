//! Tests MULTI, EXEC and WATCH against real nodes. The replies must equal Redis's through every kind of node
//! and client, and transactions must stay atomic while the leader fails.

use crate::cluster::harness::{Client, Cluster, Reply, Stop, await_some, await_true};
use crate::store::{Connection, Redis};
use std::net::TcpStream;
use std::sync::atomic::{AtomicBool, AtomicI64, Ordering::SeqCst};

/// A transcript of commands with their expected replies.
const CONVERSATION: &str = include_str!("transactions.txt");

/// Sends the commands of `CONVERSATION` to `address`, and checks each reply.
fn converse(address: &str) {
    Connection::new(TcpStream::connect(address).unwrap()).follow(CONVERSATION);
}

/// Checks the transcript itself against a real Redis server.
#[test]
fn the_conversation_is_what_redis_says() {
    let Some(mut redis) = Redis::start("transactions") else { return };
    redis.connection.follow(CONVERSATION);
}

#[test]
fn every_raft_node_answers_as_redis_does() {
    let cluster = Cluster::init("multi-raft", 3).with_long_timeouts().serving();
    cluster.clients.iter().for_each(|address| converse(address));
    let Some(mut redis) = Redis::start("command-info") else { return };
    let mut node = Connection::new(TcpStream::connect(&cluster.clients[0]).unwrap());
    for name in ["get", "mset", "del", "rename", "copy", "hincrbyfloat", "flushdb"] {
        let line = ["COMMAND", "INFO", name].map(Vec::from);
        // Redis adds hints for cluster clients, which do not apply here.
        let hints = ["request_policy", "response_policy"];
        let plain = |reply: String| {
            let words = reply.split([' ', '[', ']']).filter(|word| !word.is_empty());
            words.filter(|word| !hints.iter().any(|hint| word.contains(hint))).collect::<Vec<_>>().join(" ")
        };
        assert_eq!(plain(node.call(&line)), plain(redis.connection.call(&line)));
    }
}

#[test]
fn full_tier_a_verifying_pbft_node_and_a_native_client_answer_as_redis_does() {
    let cluster = Cluster::init_pbft("multi-pbft", 4, 1)
        .with_long_timeouts()
        .with("group", "verify", true)
        .with("group", "fast_reads", true)
        .serving();
    converse(&cluster.clients[2]);
    converse(&cluster.start_client(64).address);
}

/// Reads both counters in one transaction. They are equal, because they are only ever written together.
fn counter(client: &mut Client) -> Option<i64> {
    client.raw(b"MULTI\r\nINCRBY a 0\r\nINCRBY b 0\r\nEXEC\r\n").ok()?;
    let replies: Vec<Reply> = (0..4).map(|_| client.reply().ok()).collect::<Option<_>>()?;
    let Reply::Array(both) = &replies[3] else { return None };
    let [Reply::Integer(a), Reply::Integer(b)] = both[..] else { panic!("{both:?}") };
    assert_eq!(a, b);
    Some(a)
}

/// Increments both counters by check-and-set, and returns the reply to EXEC.
fn increment(client: &mut Client) -> Option<Reply> {
    client.raw(b"UNWATCH\r\nWATCH a\r\nGET a\r\n").unwrap();
    let replies: Vec<Reply> = (0..3).map(|_| client.reply().unwrap()).collect();
    let Reply::Bulk(Some(value)) = &replies[2] else { return None };
    let next = String::from_utf8_lossy(value).parse::<i64>().unwrap() + 1;
    client.raw(format!("MULTI\r\nSET a {next}\r\nINCR b\r\nEXEC\r\n").as_bytes()).unwrap();
    (0..4).map(|_| client.reply().unwrap()).last()
}

/// Clients increment a counter by check-and-set while the leader is killed and restarted. The final value
/// must include every acknowledged increment, and at most those with an unknown outcome besides.
fn no_increment_is_lost_while_the_leader_fails(mut cluster: Cluster) {
    let leader = cluster.await_leader();
    let read =
        |cluster: &Cluster, node| await_some(|| counter(&mut cluster.client(node)), || "a read".into());
    assert_eq!(read(&cluster, leader), 0);
    let (done, unknown, stop) = (AtomicI64::new(0), AtomicI64::new(0), AtomicBool::new(false));
    let mut idle = cluster.client(cluster.others(leader)[0]);
    idle.ask_until("WATCH quiet", Reply::is_ok);
    std::thread::scope(|scope| {
        let _stop = Stop(&stop);
        for node in cluster.others(leader) {
            let (mut client, done, unknown, stop) = (cluster.client(node), &done, &unknown, &stop);
            scope.spawn(move || {
                while !stop.load(SeqCst) {
                    match increment(&mut client) {
                        Some(Reply::Array(replies)) if !replies.is_empty() => _ = done.fetch_add(1, SeqCst),
                        Some(reply) if reply.is_error("INDETERMINATE") => _ = unknown.fetch_add(1, SeqCst),
                        _ => {}
                    }
                }
            });
        }
        let progress = || {
            let goal = done.load(SeqCst) + 20;
            await_true(|| goal <= done.load(SeqCst), || "transactions commit".into());
        };
        progress();
        cluster.kill(leader);
        progress();
        cluster.start_node(leader);
        progress();
    });
    cluster.await_all();
    let (done, unknown, value) = (done.into_inner(), unknown.into_inner(), read(&cluster, leader));
    assert!((done..=done + unknown).contains(&value), "{value} after {done} and {unknown} unknown");
    idle.raw(b"MULTI\r\nPING\r\nEXEC\r\n").unwrap();
    let reply = (0..3).map(|_| idle.reply().unwrap()).last().unwrap();
    assert!(
        reply == Reply::Array(vec![Reply::Simple("PONG".into())]) || reply.is_temporary_error(),
        "{reply:?}"
    );
}

#[test]
fn raft_loses_no_increment_while_the_leader_fails() {
    no_increment_is_lost_while_the_leader_fails(Cluster::init("cas-raft", 3).with_long_timeouts().serving());
}

#[test]
fn pbft_loses_no_increment_while_the_primary_fails() {
    no_increment_is_lost_while_the_leader_fails(
        Cluster::init_pbft("cas-pbft", 4, 0).with_long_timeouts().serving(),
    );
}

#[test]
fn a_native_client_answers_loading_until_an_old_cluster_has_raised_its_level() {
    let mut cluster = Cluster::init_pbft("native-level", 4, 1).with_long_timeouts();
    cluster.set_all("cluster", "initial_level", 1);
    // The level cannot rise without the vote of node 4.
    (1..=3).for_each(|node| cluster.start_node(node));
    cluster.await_election();
    let outside = cluster.start_client(64);
    assert!(outside.client().call(["INCR", "n"]).is_error_with("LOADING"));
    cluster.start_node(4);
    await_some(
        || Some(outside.client().call(["GET", "n"])).filter(|it| *it == Reply::Bulk(None)),
        || "the client serves".into(),
    );
    assert_eq!(outside.client().call(["INCR", "n"]), Reply::Integer(1));
}

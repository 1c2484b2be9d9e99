//! Tests `ONCE client-id sequence command`, which gives a command a unique name: a retry through any node
//! returns the first result, and does not run the command again.

use super::harness::{Cluster, Reply, await_some};
use std::time::SystemTime;

/// Returns a client id for `ONCE`, which must begin with its creation time in milliseconds.
fn client_id() -> String {
    format!("{}-test", SystemTime::UNIX_EPOCH.elapsed().unwrap().as_millis())
}

#[test]
fn commands_in_flight_when_the_leader_is_killed_run_once_and_a_restarted_node_repeats_their_replies() {
    let (mut cluster, id) = (Cluster::start("named-kill", 3), client_id());
    let leader = cluster.await_leader();
    let commands: Vec<String> = (1..=100).map(|sequence| format!("ONCE {id} {sequence} INCR n")).collect();
    let mut first = cluster.client(leader);
    for (count, command) in (1..).zip(&commands[..10]) {
        assert_eq!(first.served(command), Reply::Integer(count));
    }
    first.raw((commands[10..60].join("\r\n") + "\r\n").as_bytes()).unwrap();
    cluster.kill(leader);
    let others = cluster.others(leader);
    let mut clients = [others[0], others[1]].map(|node| cluster.client(node));
    for (count, command) in (1..).zip(&commands) {
        assert_eq!(clients[count as usize % 2].served(command), Reply::Integer(count));
    }
    cluster.start_node(leader);
    cluster.await_all();
    let mut restarted = cluster.client(leader);
    assert_eq!(restarted.served(&commands[39]), Reply::Integer(40));
    assert_eq!(restarted.served("GET n"), Reply::bulk("100"));
    assert!(restarted.served("ONCE 1-old 1 INCR n").is_error("EXPIRED"));
}

/// The same named transaction is sent through three nodes. It runs once, and each attempt gets the first
/// reply, even the one that ends with `DISCARD`.
#[test]
fn pbft_replicas_agree_on_the_replies_to_named_transactions() {
    let (cluster, id) = (Cluster::start_pbft("named-pbft", 4), client_id());
    for (node, end) in [(1, "EXEC"), (2, "EXEC"), (3, "DISCARD")] {
        let mut client = cluster.client(node);
        let attempt = || {
            ["MULTI", "INCR n", "GET no"].into_iter().for_each(|command| _ = client.call(command));
            Some(client.call(format!("ONCE {id} 1 {end}"))).filter(|reply| !reply.is_temporary_error())
        };
        let reply = await_some(attempt, || format!("node {node} to answer"));
        assert_eq!(reply, Reply::Array(vec![Reply::Integer(1), Reply::Bulk(None)]));
    }
    assert_eq!(cluster.client(4).served("GET n"), Reply::bulk("1"));
}

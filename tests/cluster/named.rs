//! `ONCE`: a retry through any node returns the first result.

use super::harness::{Client, Cluster, Reply, await_some};
use std::time::SystemTime;

fn ask(client: &mut Client, command: &str) -> Reply {
    client.command(&command.split(' ').collect::<Vec<_>>()).expect("the node answers")
}

/// Repeats a named command until it has a result.
fn settle(client: &mut Client, command: &str) -> Reply {
    let attempt =
        || Some(ask(client, command)).filter(|reply| !reply.is_put_off() && !reply.is_error("LOADING"));
    await_some(attempt, || format!("a result of {command}"))
}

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
        assert_eq!(settle(&mut first, command), Reply::Integer(count));
    }
    first.raw((commands[10..60].join("\r\n") + "\r\n").as_bytes()).unwrap();
    cluster.kill(leader);
    let others = cluster.others(leader);
    let mut clients = [others[0], others[1]].map(|node| cluster.client(node));
    for (count, command) in (1..).zip(&commands) {
        assert_eq!(settle(&mut clients[count as usize % 2], command), Reply::Integer(count));
    }
    cluster.start_node(leader);
    cluster.await_all();
    let mut restarted = cluster.client(leader);
    assert_eq!(settle(&mut restarted, &commands[39]), Reply::Integer(40));
    assert_eq!(settle(&mut restarted, "GET n"), Reply::bulk("100"));
    assert!(settle(&mut restarted, "ONCE 1-old 1 INCR n").is_error("EXPIRED"));
}

#[test]
fn pbft_replicas_agree_on_the_replies_to_named_transactions() {
    let (cluster, id) = (Cluster::start_pbft("named-pbft", 4), client_id());
    for (node, end) in [(1, "EXEC"), (2, "EXEC"), (3, "DISCARD")] {
        let mut client = cluster.client(node);
        let attempt = || {
            ["MULTI", "INCR n", "GET no"].into_iter().for_each(|command| _ = ask(&mut client, command));
            Some(ask(&mut client, &format!("ONCE {id} 1 {end}"))).filter(|reply| !reply.is_put_off())
        };
        let reply = await_some(attempt, || format!("node {node} to answer"));
        assert_eq!(reply, Reply::Array(vec![Reply::Integer(1), Reply::Bulk(None)]));
    }
    assert_eq!(settle(&mut cluster.client(4), "GET n"), Reply::bulk("1"));
}

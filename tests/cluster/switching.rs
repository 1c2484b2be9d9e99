//! Tests switching a class to another consensus protocol (`ctl groups set-protocol`) on running clusters. The
//! class that switches is named `chat`.

use super::groups_admin::{ctl_json, refused};
use super::harness::{Cluster, Reply, await_some};
use super::load::Load;
use serde_json::Value;
use std::io::{BufRead, BufReader};
use std::process::Stdio;

/// The number of writes after a switch that shows that the class still works.
const ENOUGH: usize = 20;

fn groups(cluster: &Cluster, node: usize) -> Vec<Value> {
    cluster.poll(node, "/groups?group=chat")["groups"].as_array().cloned().unwrap_or_default()
}

/// Waits until a member runs every group of the class with this protocol.
fn await_protocol(cluster: &Cluster, node: usize, protocol: &str) {
    let runs = |group: &Value| group["protocol"] == protocol && group["switched"] == true;
    let done = || Some(groups(cluster, node)).filter(|all| !all.is_empty() && all.iter().all(runs));
    await_some(done, || format!("node {node} runs {protocol}: {:?}", groups(cluster, node)));
}

fn switch(cluster: &Cluster, protocol: &str) -> Value {
    ctl_json(cluster, &format!("groups set-protocol --name chat --to {protocol}"))
}

#[test]
fn a_class_goes_through_every_protocol_under_the_load_of_members_and_a_non_member() {
    let mut cluster = Cluster::init_flags("switch-all", 5, &["--shards", "2"]).serving();
    ctl_json(
        &cluster,
        "groups create --name chat --protocol raft --prefix chat: --nodes 1,2,3,4 --partitions 2",
    );
    assert_eq!(cluster.ask(5, "SET chat:old v"), Reply::ok());
    let load = Load::with_prefixes(&cluster, &["chat:"]);
    load.await_more(ENOUGH);
    let mut from = "raft";
    for to in ["pbft", "honeybadger", "pbft", "paxos", "multi-paxos", "honeybadger", "raft"] {
        let fault = load.fault(&format!("a class switches from {from} to {to}"));
        let answer = switch(&cluster, to);
        assert_eq!((answer["outcome"].as_str(), answer["from"].as_str()), (Some("switched"), Some(from)));
        fault.recovered(ENOUGH);
        load.await_each(2);
        from = to;
    }
    assert_eq!(switch(&cluster, "raft")["outcome"], "unchanged");
    load.finish(&cluster);
    cluster.restart_all();
    cluster.await_all();
    assert_eq!(cluster.ask(5, "GET chat:old"), Reply::bulk("v"));
}

/// Kills the `ctl` command in the middle of a switch and restarts the nodes, which must finish the switch by
/// themselves. Node 4 is down during two switches, and must catch up afterwards.
#[test]
fn a_switch_completes_without_its_command_and_a_member_that_missed_it_catches_up() {
    let mut cluster = Cluster::init_flags("switch-crash", 4, &["--group", "chat:pbft:chat:"]).serving();
    refused(&cluster, "groups set-protocol --name default --to paxos", "the default class cannot switch");
    refused(&cluster, "groups set-protocol --name other --to paxos", "no class named \"other\"");
    assert_eq!(cluster.ask(1, "INCR chat:n"), Reply::Integer(1));
    cluster.kill(4);
    cluster.await_leader();
    assert_eq!(cluster.ask(1, "SET chat:missed v"), Reply::ok());

    let mut command = cluster.ctl_command("groups set-protocol --name chat --to multi-paxos");
    let mut child = command.stdout(Stdio::null()).stderr(Stdio::piped()).spawn().expect("quorate runs");
    let mut lines = BufReader::new(child.stderr.take().expect("it is piped")).lines().map_while(Result::ok);
    assert!(lines.any(|line| line.starts_with("switched ")), "the command has failed");
    child.kill().and_then(|()| child.wait()).expect("it is ours");
    cluster.restart_all();
    (1..=3).for_each(|node| await_protocol(&cluster, node, "multi-paxos"));
    assert_eq!(cluster.ask(2, "GET chat:n"), Reply::bulk("1"));

    cluster.await_leader();
    switch(&cluster, "raft");
    cluster.start_node(4);
    await_protocol(&cluster, 4, "raft");
    assert_eq!(cluster.ask(4, "GET chat:missed"), Reply::bulk("v"));

    // The members of a class that has switched can change, and a class whose members have changed can switch.
    ctl_json(&cluster, "members remove --group chat --id 4");
    refused(&cluster, "groups set-protocol --name chat --to pbft", "needs at least 4 members");
    ctl_json(&cluster, "members add --group chat --id 4");
    for protocol in ["paxos", "raft", "pbft"] {
        switch(&cluster, protocol);
        await_protocol(&cluster, 4, protocol);
        assert_eq!(cluster.ask(4, "GET chat:missed"), Reply::bulk("v"));
    }
}

//! Tests adaptation (the `[adapt]` settings) on running clusters. Nodes adjust their timeouts, move a leader
//! towards its clients, choose a replica for relaxed (possibly stale) reads, and switch protocols.
//!
//! A *permit* is the operator's advance approval for a class to switch to a given protocol when a condition
//! holds. A class's *era* counts its switches.

use super::groups_admin::{ctl_json, refused};
use super::harness::{Client, Cluster, Reply, await_some, await_true};
use quorate_bench::proxy::Shape;
use serde_json::{Value, json};
use std::time::Duration;

/// Sets `[adapt]` on every node. Healing is off, so that only adaptation moves leaders.
fn adapting(cluster: Cluster, settings: &[(&str, toml::Value)]) -> Cluster {
    settings.iter().for_each(|(key, value)| cluster.set_all("adapt", key, value.clone()));
    cluster.with("healing", "mode", "off").with_long_timeouts()
}

fn leader(cluster: &Cluster, node: usize, class: &str) -> Option<usize> {
    cluster.group(node, class)["leader"].as_u64().map(|id| id as usize)
}

/// A number that a node has adapted for a class.
fn adapted(cluster: &Cluster, node: usize, class: &str, field: &str) -> Option<u64> {
    let status = cluster.poll(node, "/adapt");
    status["classes"].as_array()?.iter().find(|it| it["name"] == class)?[field].as_u64()
}

/// Whether the node's audit trail records an automatic action with this name.
fn has_action(cluster: &Cluster, node: usize, name: &str) -> bool {
    let trail = cluster.poll(node, "/audit?local");
    let fits = |entry: &Value| entry["kind"] == "action" && entry["name"] == name;
    trail["entries"].as_array().is_some_and(|entries| entries.iter().any(fits))
}

fn await_action(cluster: &Cluster, node: usize, name: &str) {
    let find = || has_action(cluster, node, name);
    await_true(find, || format!("{name} in {}", cluster.poll(node, "/audit?local")));
}

/// Waits until every node reports this permit.
fn await_permit(cluster: &Cluster, permit: &Value) {
    for node in cluster.running() {
        let reports = || cluster.poll(node, "/adapt").get("permit") == Some(permit);
        await_true(reports, || format!("the permit is {permit} in {}", cluster.poll(node, "/adapt")));
    }
}

/// Waits until a node's replica runs `protocol` and has made `era` switches of protocol.
fn await_protocol(cluster: &Cluster, node: usize, class: &str, protocol: &str, era: u64) {
    let runs = |it: &Value| it["protocol"] == protocol && it["era"] == era && it["switched"] == true;
    await_some(
        || Some(cluster.group(node, class)).filter(runs),
        || format!("{protocol} in {}, with {}", cluster.group(node, class), cluster.poll(node, "/adapt")),
    );
}

/// Pipelines writes, so that their rate is high despite a long round trip. They may fail while the leader changes.
fn write_many(client: &mut Client) {
    const PIPELINE: usize = 50;
    (0..PIPELINE).for_each(|_| client.send(&["SET", "k", "v"]).expect("the node runs"));
    (0..PIPELINE).for_each(|_| drop(client.reply().expect("the node answers")));
}

#[test]
fn timeouts_follow_a_slow_network_and_the_leader_follows_the_clients() {
    let settings = [("enabled", true.into()), ("cooldown", "1s".into())];
    let mut cluster = adapting(Cluster::init("adapt-wan", 3), &settings);
    let _proxy = cluster.proxy(&Shape { latency: Duration::from_millis(100), ..Shape::default() });
    (1..=3).for_each(|node| cluster.start_node(node));
    for node in 1..=3 {
        let raised = || adapted(&cluster, node, "default", "timeout_ms").filter(|ms| 300 < *ms);
        await_some(raised, || format!("a timeout above 300 ms in {}", cluster.poll(node, "/adapt")));
    }

    // An ordinary election can also make the follower lead. The clients then move on to another follower.
    let is_moved = || {
        let follower = cluster.await_leader() % 3 + 1;
        let mut client = cluster.client(follower);
        let leads = || {
            write_many(&mut client);
            leader(&cluster, follower, "default").filter(|node| *node == follower)
        };
        await_some(leads, || format!("node {follower} leads: {}", cluster.poll(follower, "/audit?local")));
        (0..10).any(|_| {
            write_many(&mut client);
            has_action(&cluster, follower, "adapt-leader")
        })
    };
    await_true(is_moved, || format!("adapt-leader in {}", cluster.poll(1, "/audit?local")));
    await_action(&cluster, 1, "adapt-timeout");
    assert_eq!(cluster.ask(1, "GET k"), Reply::bulk("v"));
    assert_eq!(cluster.await_ctl("adapt")["nodes"].as_array().map(Vec::len), Some(3));
}

#[test]
fn relaxed_reads_of_a_non_member_go_to_a_replica_and_see_their_own_writes() {
    let mut cluster = adapting(Cluster::init("adapt-reads", 4), &[("reads", true.into())]).serving();
    ctl_json(&cluster, "groups create --name chat --protocol raft --prefix chat: --nodes 1,2,3");
    assert_eq!(cluster.ask(4, "SET chat:old v"), Reply::ok());
    let replica = |cluster: &Cluster| adapted(cluster, 4, "chat", "read_replica").map(|id| id as usize);
    let commit = |cluster: &Cluster| {
        let commits = (1..=3).filter_map(|node| cluster.group(node, "chat")["commit"].as_u64());
        commits.max().expect("a member answers")
    };

    let mut clients = ["LOCAL", "BOUNDED 2000"].map(|mode| {
        let mut client = cluster.client(4);
        assert_eq!(client.ask(format!("CLIENT READMODE {mode}")), Reply::ok());
        let chosen = || {
            client.ask("GET chat:old");
            replica(&cluster)
        };
        let chosen = await_some(chosen, || format!("a read replica in {}", cluster.poll(4, "/adapt")));
        assert!((1..=3).contains(&chosen), "node {chosen} is not a member");

        let (set, read) = (format!("SET chat:{}", &mode[..1]), format!("GET chat:{}", &mode[..1]));
        for round in 1..=50 {
            assert_eq!(client.ask(format!("{set} {round}")), Reply::ok());
            assert_eq!(client.ask(&read), Reply::bulk(&round.to_string()), "{mode}");
        }
        let before = commit(&cluster);
        (0..50).for_each(|_| assert_eq!(client.ask(&read), Reply::bulk("50"), "{mode}"));
        let after = commit(&cluster);
        assert!(after < before + 20, "{mode}: 50 reads raised the commit index from {before} to {after}");
        client
    });
    await_action(&cluster, 4, "adapt-reads");

    let mut read_all = || {
        for client in &mut clients {
            assert_eq!(client.ask_until("GET chat:old", |reply| !reply.is_error("")), Reply::bulk("v"));
        }
    };
    let mut await_replica = |cluster: &Cluster| {
        let chosen = || {
            read_all();
            replica(cluster).filter(|node| cluster.others(4).contains(node))
        };
        await_some(chosen, || format!("a running read replica in {}", cluster.poll(4, "/adapt")))
    };
    let first = await_replica(&cluster);
    cluster.kill(first);
    assert_ne!(await_replica(&cluster), first);
    read_all();
}

/// Whether the class `rules` has switched its protocol. It checks the era, which counts switches and so stays
/// raised after the class has switched back.
fn has_switched(cluster: &Cluster, node: usize) -> bool {
    let rules = cluster.group(node, "rules");
    assert!(rules["era"] != 1 || rules["protocol"] == "honeybadger", "{rules}");
    rules["era"].as_u64().is_some_and(|era| 0 < era)
}

/// Pauses the primary of the class `rules` until it is replaced. Returns a node that kept running.
fn replace_primary(cluster: &Cluster, primary: usize) -> usize {
    // The node that observes the change is neither this primary nor the next.
    let observer = (primary + 1) % 4 + 1;
    let is_replaced = || {
        // A primary is replaced only while a request waits.
        cluster.client(observer).command(&["INCR", "rules:n"]).ok()?;
        let has_successor = leader(cluster, observer, "rules").is_some_and(|node| node != primary);
        (has_successor || has_switched(cluster, observer)).then_some(observer)
    };
    cluster.signal(primary, libc::SIGSTOP);
    await_some(is_replaced, || format!("node {primary} is replaced: {}", cluster.group(observer, "rules")));
    cluster.signal(primary, libc::SIGCONT);
    observer
}

#[test]
fn a_permitted_class_runs_honeybadger_while_primaries_fail_and_returns_when_calm() {
    let cluster = Cluster::init_flags("adapt-views", 4, &["--group", "rules:pbft:rules:"]);
    let cluster = adapting(cluster, &[("protocol", true.into()), ("protocol_window", "8s".into())]).serving();
    assert_eq!(cluster.ask(1, "SET rules:old v"), Reply::ok());
    refused(&cluster, "adapt permit --name rules --to raft", "weaken");
    let permit = || {
        let answer = cluster.await_ctl("adapt permit --name rules --to honeybadger");
        assert!(answer["outcome"] == "permitted" && answer["switches"] == 2, "{answer}");
        await_permit(&cluster, &json!({"class": "rules", "to": "honeybadger", "when": "view-changes"}));
    };
    permit();

    let mut observer = 4;
    let switched = || {
        if let Some(primary) = leader(&cluster, observer, "rules") {
            observer = replace_primary(&cluster, primary);
        }
        // The new view does some work, so that its timeout does not keep doubling, and the nodes have time to agree.
        (0..20).any(|_| {
            drop(cluster.client(observer).command(&["INCR", "rules:n"]));
            std::thread::sleep(Duration::from_millis(50));
            has_switched(&cluster, observer)
        })
    };
    await_true(switched, || format!("rules runs honeybadger: {}", cluster.poll(4, "/audit?local")));
    assert_eq!(cluster.ask(observer, "SET rules:new w"), Reply::ok());

    for node in 1..=4 {
        await_protocol(&cluster, node, "rules", "pbft", 2);
        assert_eq!(cluster.ask(node, "GET rules:old"), Reply::bulk("v"));
        assert_eq!(cluster.ask(node, "GET rules:new"), Reply::bulk("w"));
    }
    await_action(&cluster, 1, "adapt-protocol");
    await_permit(&cluster, &Value::Null);

    permit();
    assert_eq!(cluster.await_ctl("adapt revoke")["outcome"], "revoked");
    await_permit(&cluster, &Value::Null);
}

#[cfg(feature = "byzantine")]
#[test]
fn a_permitted_raft_class_runs_pbft_once_a_node_is_proven_faulty() {
    let cluster = super::healing::with_proven_fault(|flags| {
        let cluster =
            Cluster::init_flags("adapt-threat", 4, &["--protocol", "pbft", "--group", "chat:raft:chat:"]);
        let mut cluster = adapting(cluster, &[("protocol", true.into())]);
        cluster.flags[0] = flags;
        let cluster = cluster.serving();
        assert_eq!(cluster.ask(2, "SET chat:old v"), Reply::ok());
        let answer = cluster.await_ctl("adapt permit --name chat --to pbft");
        assert!(answer["outcome"] == "permitted" && answer["switches"] == 1, "{answer}");
        await_permit(&cluster, &json!({"class": "chat", "to": "pbft", "when": "threat"}));
        assert_eq!(cluster.group(2, "chat")["protocol"], "raft");
        cluster
    });

    for node in 2..=4 {
        await_protocol(&cluster, node, "chat", "pbft", 1);
        assert_eq!(cluster.ask(node, "GET chat:old"), Reply::bulk("v"));
    }
    assert_eq!(cluster.ask(2, "SET chat:new w"), Reply::ok());
    await_action(&cluster, 2, "adapt-protocol");
}

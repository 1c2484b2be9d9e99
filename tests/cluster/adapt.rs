//! `[adapt]` on running clusters: timeouts, leaders, relaxed reads, and permitted switches of protocols.

use super::groups_admin::{ctl_json, redis, refused};
use super::harness::{Client, Cluster, Reply, await_some, http_get};
use super::members::ctl;
use quorate_bench::proxy::Shape;
use quorate_bench::wan::{Site, Wan};
use serde_json::{Value, json};
use std::path::Path;
use std::time::Duration;

/// Sets `[adapt]` on every node. Healing is off, so that only adaptation moves leaders.
fn adapting(cluster: Cluster, settings: &[(&str, toml::Value)]) -> Cluster {
    for node in 1..=cluster.nodes.len() {
        cluster.set(node, "healing", "mode", "off");
        for (key, value) in settings {
            cluster.set(node, "adapt", key, value.clone());
        }
    }
    cluster.patient()
}

/// Null if the node does not answer.
fn get(cluster: &Cluster, node: usize, path: &str) -> Value {
    let answer = http_get(&cluster.admins[node - 1], path);
    answer.and_then(|(_, text)| serde_json::from_str(&text).ok()).unwrap_or_default()
}

/// Repeats a `ctl` command until it succeeds.
fn done(cluster: &Cluster, line: &str) -> Value {
    let words: Vec<&str> = line.split(' ').collect();
    let run = || Some(ctl(cluster, &words)).filter(|(code, ..)| *code == Some(0));
    await_some(run, || format!("{line}: {:?}", ctl(cluster, &words))).1
}

/// The first group of a class, as a node lists it.
fn group(cluster: &Cluster, node: usize, class: &str) -> Value {
    get(cluster, node, &format!("/groups?group={class}"))["groups"][0].clone()
}

fn leader(cluster: &Cluster, node: usize, class: &str) -> Option<usize> {
    group(cluster, node, class)["leader"].as_u64().map(|id| id as usize)
}

/// A number that a node has adapted for a class.
fn adapted(cluster: &Cluster, node: usize, class: &str, field: &str) -> Option<u64> {
    let status = get(cluster, node, "/adapt");
    status["classes"].as_array()?.iter().find(|it| it["name"] == class)?[field].as_u64()
}

fn has_action(cluster: &Cluster, node: usize, name: &str) -> bool {
    let trail = get(cluster, node, "/audit?local");
    let fits = |entry: &Value| entry["kind"] == "action" && entry["name"] == name;
    trail["entries"].as_array().is_some_and(|entries| entries.iter().any(fits))
}

fn await_action(cluster: &Cluster, node: usize, name: &str) {
    let find = || has_action(cluster, node, name).then_some(());
    await_some(find, || format!("{name} in {}", get(cluster, node, "/audit?local")));
}

/// Waits until every node reports this permit.
fn await_permit(cluster: &Cluster, permit: &Value) {
    for node in cluster.running() {
        let reports = || (get(cluster, node, "/adapt").get("permit") == Some(permit)).then_some(());
        await_some(reports, || format!("the permit is {permit} in {}", get(cluster, node, "/adapt")));
    }
}

/// Waits until a node's replica runs `protocol` after `era` switches.
fn await_protocol(cluster: &Cluster, node: usize, class: &str, protocol: &str, era: u64) {
    let runs = |it: &Value| it["protocol"] == protocol && it["era"] == era && it["switched"] == true;
    await_some(
        || Some(group(cluster, node, class)).filter(runs),
        || format!("{protocol} in {}, with {}", group(cluster, node, class), get(cluster, node, "/adapt")),
    );
}

/// Repeats a command on one connection while the node puts it off.
fn ask(client: &mut Client, line: &str) -> Reply {
    let words: Vec<&str> = line.split(' ').collect();
    let answer = || Some(client.command(&words).expect("the node runs")).filter(|reply| !reply.is_put_off());
    await_some(answer, || format!("an answer to {line}"))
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
    let site = |node: usize| Site {
        id: node as u8,
        peer: cluster.member(node, "peer"),
        config: cluster.config_path(node),
    };
    let shape = Shape { latency: Duration::from_millis(100), ..Shape::default() };
    let _proxy = Wan::start(Path::new(env!("CARGO_BIN_EXE_quorate")), &[1, 2, 3].map(site), &shape)
        .expect("the proxy starts");
    (1..=3).for_each(|node| cluster.start_node(node));
    for node in 1..=3 {
        let raised = || adapted(&cluster, node, "default", "timeout_ms").filter(|ms| 300 < *ms);
        await_some(raised, || format!("a timeout above 300 ms in {}", get(&cluster, node, "/adapt")));
    }

    // An ordinary election can also make the follower lead. The clients then move on to another follower.
    let is_moved = || {
        let follower = cluster.await_leader() % 3 + 1;
        let mut client = cluster.client(follower);
        let leads = || {
            write_many(&mut client);
            leader(&cluster, follower, "default").filter(|node| *node == follower)
        };
        await_some(leads, || format!("node {follower} leads: {}", get(&cluster, follower, "/audit?local")));
        let is_recorded = (0..10).any(|_| {
            write_many(&mut client);
            has_action(&cluster, follower, "adapt-leader")
        });
        is_recorded.then_some(())
    };
    await_some(is_moved, || format!("adapt-leader in {}", get(&cluster, 1, "/audit?local")));
    await_action(&cluster, 1, "adapt-timeout");
    assert_eq!(redis(&cluster, 1, "GET k"), Reply::bulk("v"));
    assert_eq!(done(&cluster, "adapt")["nodes"].as_array().map(Vec::len), Some(3));
}

#[test]
fn relaxed_reads_of_a_non_member_go_to_a_replica_and_see_their_own_writes() {
    let mut cluster = adapting(Cluster::init("adapt-reads", 4), &[("reads", true.into())]).serving();
    ctl_json(&cluster, "groups create --name chat --protocol raft --prefix chat: --nodes 1,2,3");
    assert_eq!(redis(&cluster, 4, "SET chat:old v"), Reply::ok());
    let replica = |cluster: &Cluster| adapted(cluster, 4, "chat", "read_replica").map(|id| id as usize);
    let commit = |cluster: &Cluster| {
        let commits = (1..=3).filter_map(|node| group(cluster, node, "chat")["commit"].as_u64());
        commits.max().expect("a member answers")
    };

    let mut clients = ["LOCAL", "BOUNDED 2000"].map(|mode| {
        let mut client = cluster.client(4);
        assert_eq!(ask(&mut client, &format!("CLIENT READMODE {mode}")), Reply::ok());
        let chosen = || {
            ask(&mut client, "GET chat:old");
            replica(&cluster)
        };
        let chosen = await_some(chosen, || format!("a read replica in {}", get(&cluster, 4, "/adapt")));
        assert!((1..=3).contains(&chosen), "node {chosen} is not a member");

        let (set, read) = (format!("SET chat:{}", &mode[..1]), format!("GET chat:{}", &mode[..1]));
        for round in 1..=50 {
            assert_eq!(ask(&mut client, &format!("{set} {round}")), Reply::ok());
            assert_eq!(ask(&mut client, &read), Reply::bulk(&round.to_string()), "{mode}");
        }
        let before = commit(&cluster);
        (0..50).for_each(|_| assert_eq!(ask(&mut client, &read), Reply::bulk("50"), "{mode}"));
        let after = commit(&cluster);
        assert!(after < before + 20, "{mode}: 50 reads raised the commit index from {before} to {after}");
        client
    });
    await_action(&cluster, 4, "adapt-reads");

    let mut read_all = || {
        for client in &mut clients {
            let read = || {
                let reply = client.command(&["GET", "chat:old"]).expect("node 4 runs");
                Some(reply).filter(|reply| !matches!(reply, Reply::Error(_)))
            };
            assert_eq!(await_some(read, || "a relaxed read succeeds".into()), Reply::bulk("v"));
        }
    };
    let mut await_replica = |cluster: &Cluster| {
        let chosen = || {
            read_all();
            replica(cluster).filter(|node| cluster.others(4).contains(node))
        };
        await_some(chosen, || format!("a running read replica in {}", get(cluster, 4, "/adapt")))
    };
    let first = await_replica(&cluster);
    cluster.kill(first);
    assert_ne!(await_replica(&cluster), first);
    read_all();
}

/// Whether `rules` has switched. The era is the evidence, because it stays after the class has switched back.
fn has_switched(cluster: &Cluster, node: usize) -> bool {
    let rules = group(cluster, node, "rules");
    assert!(rules["era"] != 1 || rules["protocol"] == "honeybadger", "{rules}");
    rules["era"].as_u64().is_some_and(|era| 0 < era)
}

/// Pauses the primary of `rules` until it is replaced. Returns a node that kept running.
fn replace_primary(cluster: &Cluster, primary: usize) -> usize {
    // Neither this primary nor the next.
    let witness = (primary + 1) % 4 + 1;
    let is_replaced = || {
        // A primary is replaced only while a request waits.
        cluster.client(witness).command(&["INCR", "rules:n"]).ok()?;
        let has_successor = leader(cluster, witness, "rules").is_some_and(|node| node != primary);
        (has_successor || has_switched(cluster, witness)).then_some(witness)
    };
    cluster.signal(primary, libc::SIGSTOP);
    await_some(is_replaced, || format!("node {primary} is replaced: {}", group(cluster, witness, "rules")));
    cluster.signal(primary, libc::SIGCONT);
    witness
}

#[test]
fn a_permitted_class_runs_honeybadger_while_primaries_fail_and_returns_when_calm() {
    let cluster = Cluster::init_flags("adapt-views", 4, &["--group", "rules:pbft:rules:"]);
    let cluster = adapting(cluster, &[("protocol", true.into()), ("protocol_window", "8s".into())]).serving();
    assert_eq!(redis(&cluster, 1, "SET rules:old v"), Reply::ok());
    refused(&cluster, "adapt permit --name rules --to raft", "weaken");
    let permit = || {
        let answer = done(&cluster, "adapt permit --name rules --to honeybadger");
        assert!(answer["outcome"] == "permitted" && answer["switches"] == 2, "{answer}");
        await_permit(&cluster, &json!({"class": "rules", "to": "honeybadger", "when": "view-changes"}));
    };
    permit();

    let mut witness = 4;
    let switched = || {
        if let Some(primary) = leader(&cluster, witness, "rules") {
            witness = replace_primary(&cluster, primary);
        }
        // The new view does some work, so that its timeout does not keep doubling, and the nodes have time to agree.
        let is_switched = (0..20).any(|_| {
            drop(cluster.client(witness).command(&["INCR", "rules:n"]));
            std::thread::sleep(Duration::from_millis(50));
            has_switched(&cluster, witness)
        });
        is_switched.then_some(())
    };
    await_some(switched, || format!("rules runs honeybadger: {}", get(&cluster, 4, "/audit?local")));
    assert_eq!(redis(&cluster, witness, "SET rules:new w"), Reply::ok());

    for node in 1..=4 {
        await_protocol(&cluster, node, "rules", "pbft", 2);
        assert_eq!(redis(&cluster, node, "GET rules:old"), Reply::bulk("v"));
        assert_eq!(redis(&cluster, node, "GET rules:new"), Reply::bulk("w"));
    }
    await_action(&cluster, 1, "adapt-protocol");
    await_permit(&cluster, &Value::Null);

    permit();
    assert_eq!(done(&cluster, "adapt revoke")["outcome"], "revoked");
    await_permit(&cluster, &Value::Null);
}

#[cfg(feature = "byzantine")]
#[test]
fn a_permitted_raft_class_runs_pbft_once_a_node_is_convicted() {
    let cluster = super::healing::with_conviction(|flags| {
        let cluster =
            Cluster::init_flags("adapt-threat", 4, &["--protocol", "pbft", "--group", "chat:raft:chat:"]);
        let mut cluster = adapting(cluster, &[("protocol", true.into())]);
        cluster.flags[0] = flags;
        let cluster = cluster.serving();
        assert_eq!(redis(&cluster, 2, "SET chat:old v"), Reply::ok());
        let answer = done(&cluster, "adapt permit --name chat --to pbft");
        assert!(answer["outcome"] == "permitted" && answer["switches"] == 1, "{answer}");
        await_permit(&cluster, &json!({"class": "chat", "to": "pbft", "when": "threat"}));
        assert_eq!(group(&cluster, 2, "chat")["protocol"], "raft");
        cluster
    });

    for node in 2..=4 {
        await_protocol(&cluster, node, "chat", "pbft", 1);
        assert_eq!(redis(&cluster, node, "GET chat:old"), Reply::bulk("v"));
    }
    assert_eq!(redis(&cluster, 2, "SET chat:new w"), Reply::ok());
    await_action(&cluster, 2, "adapt-protocol");
}

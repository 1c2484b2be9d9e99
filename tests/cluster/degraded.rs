//! Tests what a node offers during a network split.
//!
//! - Its *view* (`/partition`) lists the sides of the split and the broken links. It is unrelated to PBFT's
//!   views.
//! - With `READMODE DEGRADE ms`, a node without a quorum answers reads from its own state, if that is at most
//!   `ms` milliseconds old.
//! - With `WRITEMODE DEFERRED`, such a node queues writes, and returns a *receipt* for each.
//!
//! `start_apart` runs each node in its own network namespace. `network.part` drops all packets between two
//! sets of nodes, and `network.mend` restores all links.

use super::harness::{Client, Cluster, Reply, Run, await_some, await_true};
use super::root::Network;
use serde_json::{Value, json};

/// Repeats a command until its reply is neither a temporary error nor `STALE`. The command must be safe to
/// run twice.
fn ask_until_served(client: &mut Client, line: &str) -> Reply {
    client.ask_until(line, |reply| reply.is_served() && !reply.is_error("STALE"))
}

/// Connects a client whose writes are queued while its node has no quorum.
fn deferring(cluster: &Cluster, node: usize) -> Client {
    let mut client = cluster.client(node);
    assert_eq!(client.call("CLIENT WRITEMODE DEFERRED"), Reply::ok());
    client
}

/// Sends a write that the node must queue, and returns the receipt with which `RECEIPT` later fetches its
/// result.
fn defer(client: &mut Client, line: &str) -> String {
    match client.call(line) {
        Reply::Simple(text) if text.starts_with("DEFERRED ") => text["DEFERRED ".len()..].to_string(),
        other => panic!("{line}: {other:?}"),
    }
}

/// The reply of `RECEIPT` for a write that is still queued.
fn pending() -> Reply {
    Reply::Array(vec![Reply::bulk("pending"), Reply::Bulk(None)])
}

/// The status and the reply of a queued write, once it has them.
fn outcome(client: &mut Client, receipt: &str) -> (String, Reply) {
    match client.ask_until(format!("RECEIPT {receipt}"), |reply| *reply != pending()) {
        Reply::Array(parts) => (parts[0].text(), parts[1].clone()),
        other => panic!("{receipt}: {other:?}"),
    }
}

fn view(cluster: &Cluster, node: usize) -> Value {
    cluster.poll(node, "/partition")
}

/// Waits until a node's view has these fields.
fn await_view(cluster: &Cluster, node: usize, wanted: &Value) {
    let matches = |view: &Value| wanted.as_object().unwrap().iter().all(|(name, value)| view[name] == *value);
    await_some(
        || Some(view(cluster, node)).filter(matches),
        || format!("node {node} sees {wanted}, not {}", view(cluster, node)),
    );
}

/// Waits until every running node reports that all of them are connected.
fn await_all_connected(cluster: &Cluster) {
    let whole = json!({"sides": [{"nodes": cluster.running(), "has_quorum": true}], "cut_links": []});
    cluster.running().into_iter().for_each(|node| await_view(cluster, node, &whole));
}

fn ctl(cluster: &Cluster, args: &[&str]) -> String {
    cluster.configured(1, "ctl").args(args).printed().1
}

/// Waits until the output of `ctl status` contains `lines`.
fn await_status(cluster: &Cluster, lines: &str) {
    let status = || ctl(cluster, &["status"]);
    await_true(|| status().contains(lines), || format!("{lines} in {}", status()));
}

#[test]
fn cut_links_sides_and_dead_nodes_are_told_apart() {
    let Some(network) = Network::make(3) else { return };
    let mut cluster = Cluster::start_apart("sides", 3, &network, &[]);
    await_all_connected(&cluster);
    network.drop_packets(1, 2);
    let one_way = json!({"cut_links": [{"from": 1, "to": 2, "is_one_way": true}], "unreachable": [], "has_quorum": true});
    (1..=3).for_each(|node| await_view(&cluster, node, &one_way));
    await_status(&cluster, "one-way cut: packets from node 1 do not reach node 2");
    network.drop_packets(2, 1);
    await_status(&cluster, "cut link: nodes 1 and 2 are running, but not connected");

    network.part(&[1], &[3]);
    await_view(&cluster, 2, &json!({"unreachable": [1], "has_quorum": true}));
    await_view(&cluster, 1, &json!({"unreachable": [2, 3], "has_quorum": false}));
    await_status(&cluster, "side 1: nodes 2, 3 (quorum)\nside 2: node 1 (no quorum)\n");
    let sides = json!([{"nodes": [2, 3], "has_quorum": true}, {"nodes": [1], "has_quorum": false}]);
    let reported = || {
        ctl(&cluster, &["monitor", "--once", "--name", "outside"]);
        (1..=3).all(|node| view(&cluster, node)["sides"] == sides)
    };
    await_true(reported, || ctl(&cluster, &["monitor", "--once"]));
    let (_, overview) = cluster.http_get(1, "/overview").expect("the console's data");
    assert!(overview.contains(r#""monitors":["outside"]"#), "{overview}");

    network.mend();
    await_all_connected(&cluster);
    cluster.kill(3);
    await_status(&cluster, "side 1: nodes 1, 2 (quorum)\nnobody reaches node 3\n");
}

/// The prefix of each class. The first is that of the default class, which runs Raft.
const PREFIXES: [&str; 5] = ["raft:", "paxos:", "multi-paxos:", "pbft:", "honeybadger:"];

#[test]
fn a_minority_degrades_reads_and_queues_writes_in_every_consensus_class() {
    let Some(network) = Network::make(4) else { return };
    let classes: Vec<String> =
        PREFIXES[1..].iter().map(|prefix| format!("--group={prefix}{prefix}{prefix}")).collect();
    let mut cluster = Cluster::start_apart(
        "degraded",
        4,
        &network,
        &classes.iter().map(String::as_str).collect::<Vec<_>>(),
    );
    let (mut majority, mut minority) = (cluster.client(1), deferring(&cluster, 4));
    await_all_connected(&cluster);
    assert_eq!(minority.call("CLIENT READMODE DEGRADE 3600000"), Reply::ok());
    let versions = PREFIXES.map(|prefix| {
        assert_eq!(
            ask_until_served(&mut majority, &format!("MSET {prefix}a old {prefix}b old")),
            Reply::ok()
        );
        let is_fresh = || {
            let value = ask_until_served(&mut minority, &format!("GET {prefix}a"));
            (minority.call("CLIENT STALENESS") == Reply::Integer(0)).then_some(value)
        };
        assert_eq!(await_some(is_fresh, || format!("a linearizable read of {prefix}")), Reply::bulk("old"));
        ["a", "b"].map(|key| minority.call(format!("KEYVERSION {prefix}{key}")).text())
    });

    network.part(&[4], &[1, 2, 3]);
    await_view(&cluster, 4, &json!({"has_quorum": false}));
    let (code, body) = cluster.http_get(4, "/readyz").expect("an answer");
    assert!(code == 503 && body.contains("[-] quorum: this node is cut off from a quorum"), "{body}");
    let mut strict = PREFIXES.map(|prefix| {
        let mut client = cluster.client(4);
        client.send(&["GET", &format!("{prefix}a")]).expect("the node listens");
        client
    });
    let mut receipts = Vec::new();
    for (prefix, [a, b]) in PREFIXES.into_iter().zip(versions) {
        assert_eq!(ask_until_served(&mut majority, &format!("SET {prefix}a new")), Reply::ok());
        let writes = [
            format!("RPUSH {prefix}list 1"),
            format!("IFVERSION {a} SET {prefix}a mine"),
            format!("IFVERSION {b} SET {prefix}b mine"),
            format!("RPUSH {prefix}list 2"),
        ];
        receipts.push(writes.map(|line| defer(&mut minority, &line)));
    }
    let values = minority.call(format!("MGET {}", PREFIXES.map(|prefix| format!("{prefix}a")).join(" ")));
    assert_eq!(values, Reply::Array(vec![Reply::bulk("old"); PREFIXES.len()]));
    assert!(matches!(minority.call("CLIENT STALENESS"), Reply::Integer(1..=3_600_000)));
    minority.call("CLIENT READMODE DEGRADE 1");
    assert!(minority.call("GET raft:a").is_error("STALE"));
    for reply in strict.iter_mut().map(|client| client.reply().expect("the node answers")) {
        assert!(reply.is_error_with("cut off from a quorum"), "{reply:?}");
    }

    cluster.restart(4);
    await_view(&cluster, 4, &json!({"has_quorum": false}));
    let mut minority = deferring(&cluster, 4);
    assert_eq!(minority.call(format!("RECEIPT {}", receipts[0][0])), pending());
    let last = PREFIXES.map(|prefix| defer(&mut minority, &format!("RPUSH {prefix}list 3")));
    network.mend();
    for ((prefix, receipts), last) in PREFIXES.into_iter().zip(receipts).zip(last) {
        let applied = |reply| ("applied".to_string(), reply);
        let [first, a, b, second] = receipts.map(|receipt| outcome(&mut minority, &receipt));
        assert!(a.0 == "conflict" && a.1.is_error("CONFLICT"), "{prefix} {a:?}");
        assert_eq!(
            [first, b, second],
            [Reply::Integer(1), Reply::ok(), Reply::Integer(2)].map(applied),
            "{prefix}"
        );
        assert_eq!(outcome(&mut minority, &last), applied(Reply::Integer(3)));
        assert_eq!(
            ask_until_served(&mut majority, &format!("LRANGE {prefix}list 0 -1")),
            Reply::bulks(&["1", "2", "3"])
        );
        assert_eq!(
            ask_until_served(&mut majority, &format!("MGET {prefix}a {prefix}b")),
            Reply::bulks(&["new", "mine"])
        );
    }
}

/// Kills nodes 2 and 3, and waits until node 1 knows.
fn lose_quorum(cluster: &mut Cluster) {
    await_all_connected(cluster);
    [2, 3].into_iter().for_each(|node| cluster.kill(node));
    await_view(cluster, 1, &json!({"has_quorum": false}));
}

#[test]
fn a_full_queue_refuses_and_writes_run_once_although_their_results_were_lost() {
    let cluster = Cluster::init("queue", 3);
    cluster.set(1, "client", "deferred_bytes_max", "16KiB");
    let mut cluster = cluster.serving();
    lose_quorum(&mut cluster);
    let mut client = deferring(&cluster, 1);
    let receipts: Vec<String> = (0..50).map(|_| defer(&mut client, "INCR n")).collect();
    let refusal = client.call(format!("SET big {}", "v".repeat(10_000)));
    assert!(refusal.is_error_with("client.deferred_bytes_max"), "{refusal:?}");
    let transaction = ["MULTI", "INCR n", "EXEC"].map(|line| client.call(line));
    assert!(
        transaction[1].is_error("CLUSTERDOWN") && transaction[2].is_error("EXECABORT"),
        "{transaction:?}"
    );
    assert!(client.call("RECEIPT 1-00000000-1").is_error("ERR this node has not given"));
    await_status(&cluster, "queued writes that wait for a quorum: 50");

    let path = cluster.data_dir(1).join("deferred.log");
    let without_results = std::fs::read(&path).expect("the queue");
    [2, 3].into_iter().for_each(|node| cluster.start_node(node));
    assert_eq!(outcome(&mut client, &receipts[49]).1, Reply::Integer(50));
    // Restores the old queue file, as if node 1 had crashed after the writes were committed and before it
    // stored their results.
    cluster.kill(1);
    std::fs::write(&path, without_results).expect("the file is ours");
    cluster.start_node(1);
    let mut client = cluster.client(1);
    for (receipt, count) in receipts.iter().zip(1..) {
        assert_eq!(outcome(&mut client, receipt).1, Reply::Integer(count));
    }
    let mut other = cluster.client(2);
    assert_eq!(
        ask_until_served(&mut other, "MGET n big"),
        Reply::Array(vec![Reply::bulk("50"), Reply::Bulk(None)])
    );
    assert!(other.call(format!("RECEIPT {}", receipts[0])).is_error("ERR receipt"));
}

/// A user's access rules are checked twice: when a write is queued, and when it is submitted after the quorum
/// has returned.
#[test]
fn queued_writes_obey_the_rules_at_queueing_and_at_submission() {
    let mut cluster = Cluster::start("queue-users", 3);
    let mut admin = cluster.client(2);
    assert_eq!(ask_until_served(&mut admin, "ACL SETUSER ann on >secret ~a:* ~b:* +@all"), Reply::ok());
    let mut ann = deferring(&cluster, 1);
    assert_eq!(ask_until_served(&mut ann, "AUTH ann secret"), Reply::ok());
    lose_quorum(&mut cluster);
    for line in ["SET c:1 v", "IFVERSION 0 SET c:1 v"] {
        assert!(ann.call(line).is_error("NOPERM"), "{line}");
    }
    let receipts = ["SET a:1 v", "SET b:1 v"].map(|line| defer(&mut ann, line));
    assert!(
        cluster.client(1).call(format!("RECEIPT {}", receipts[0])).is_error("ERR this node has not given")
    );

    // The user `default` gets a password while node 1 is down. Node 1 does not know that, and queues a write
    // from a client that has not logged in.
    cluster.kill(1);
    [2, 3].into_iter().for_each(|node| cluster.start_node(node));
    let mut admin = cluster.client(2);
    assert_eq!(ask_until_served(&mut admin, "ACL SETUSER ann resetkeys ~a:*"), Reply::ok());
    assert_eq!(ask_until_served(&mut admin, "ACL SETUSER default >hidden"), Reply::ok());
    [2, 3].into_iter().for_each(|node| cluster.kill(node));
    cluster.start_node(1);
    let foreign_receipt = defer(&mut deferring(&cluster, 1), "SET c:1 v");
    [2, 3].into_iter().for_each(|node| cluster.start_node(node));
    let log_in = |line| {
        let mut client = cluster.client(1);
        client.ask_until(line, Reply::is_ok);
        client
    };
    let (mut ann, mut admin) = (log_in("AUTH ann secret"), log_in("AUTH default hidden"));
    assert_eq!(outcome(&mut ann, &receipts[0]).1, Reply::ok());
    for (status, reply) in [outcome(&mut ann, &receipts[1]), outcome(&mut admin, &foreign_receipt)] {
        assert!(status == "failed" && reply.is_error("NOPERM"), "{reply:?}");
    }
    assert_eq!(ask_until_served(&mut admin, "EXISTS a:1 b:1 c:1"), Reply::Integer(1));
}

/// Healing replaces failed nodes by spares. It must not replace a node that is only cut off and may hold the
/// only copy of queued writes.
#[test]
fn healing_keeps_a_node_that_may_have_queued_writes_behind_a_split() {
    let Some(network) = Network::make(4) else { return };
    let mut cluster = Cluster::start_apart("queued-healing", 3, &network, &[]);
    let mut client = deferring(&cluster, 3);
    // This tells node 1 too that clients use deferred writes. The majority then knows it, however early node
    // 3 is cut off.
    deferring(&cluster, 1);
    cluster.join_with(4, &["--hosts", &network.host(4)]);
    cluster.place(4, &network);
    super::healing::start_spare(&mut cluster, 4);
    network.part(&[3], &[1, 2, 4]);
    await_view(&cluster, 3, &json!({"has_quorum": false}));
    let receipt = defer(&mut client, "INCR visits");
    let healing = || cluster.poll(1, "/healing").to_string();
    await_true(|| healing().contains("the only copy of queued"), healing);
    network.mend();
    assert_eq!(outcome(&mut client, &receipt).0, "applied");
    assert_eq!(ask_until_served(&mut cluster.client(1), "GET visits"), Reply::bulk("1"));
}

#[test]
fn a_node_that_was_removed_during_a_split_hands_over_its_queued_writes() {
    let Some(network) = Network::make(5) else { return };
    let flags = ["--partitions", "2", "--group", "rules:pbft:rules:"];
    let mut cluster = Cluster::start_apart("handover", 5, &network, &flags);
    await_all_connected(&cluster);
    assert_eq!(
        ask_until_served(&mut cluster.client(5), "ACL SETUSER app on >password ~* +@all"),
        Reply::ok()
    );
    let (mut minority, mut dismissed) = (deferring(&cluster, 5), deferring(&cluster, 5));
    assert_eq!(dismissed.call("AUTH app password"), Reply::ok());
    network.part(&[5], &[1, 2, 3, 4]);
    await_view(&cluster, 5, &json!({"has_quorum": false}));
    let keys = ["a", "b", "c", "rules:a"];
    (0..400).for_each(|index| drop(defer(&mut minority, &format!("INCR {}", keys[index % 4]))));
    (0..3).for_each(|_| drop(defer(&mut minority, &format!("APPEND large {}", "x".repeat(260_000)))));
    defer(&mut dismissed, "SET forbidden 1");
    assert_eq!(ask_until_served(&mut cluster.client(1), "ACL SETUSER app off"), Reply::ok());
    cluster.await_ctl("members remove --id 5 --accept-data-loss");
    network.mend();
    cluster.await_exit(5);
    let mut client = cluster.client(1);
    assert_eq!(keys.map(|key| ask_until_served(&mut client, &format!("GET {key}")).text()), ["100"; 4]);
    assert_eq!(ask_until_served(&mut client, "STRLEN large"), Reply::Integer(780_000));
    assert_eq!(ask_until_served(&mut client, "EXISTS forbidden"), Reply::Integer(0));
}

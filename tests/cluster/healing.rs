//! Tests *healing*: a cluster reacts to a faulty or overloaded node by itself, or alerts the operator (an
//! *escalation*). The audit trail records both.
//!
//! In the mode `act` the cluster carries out its decisions, and in `advise` it only reports them. One node,
//! the *controller*, decides. A *suspect* is a node that fault detection has flagged. *Restrictions* isolate
//! it, for example by stopping its reads.
//!
//! A busy machine can make any node a suspect, so these tests wait for the entries that they expect and
//! tolerate others.

use super::harness::{Cluster, Reply, await_some, await_true};
use super::snapshots;
use quorate_runtime::http::client::ClientError;
use serde_json::{Value, json};
use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpListener;
use std::process::Stdio;
use std::sync::mpsc::{Receiver, channel};
use std::time::Duration;

/// Sets `[healing]` on the initial nodes, with short times unless `settings` has others.
fn with_healing(cluster: Cluster, settings: &[(&str, &str)]) -> Cluster {
    for (key, value) in [("replace_after", "3s"), ("cooldown", "500ms")].iter().chain(settings) {
        cluster.set_all("healing", key, *value);
    }
    cluster.with_long_timeouts()
}

fn post(cluster: &Cluster, node: usize, path: &str, body: &Value) -> Result<String, ClientError> {
    let client = cluster.operator(node, Duration::from_secs(30));
    client.post_body(path, body.to_string().as_bytes()).map(|reply| reply.body)
}

/// Creates and starts a node, and registers it as a spare.
fn add_spare(cluster: &mut Cluster, id: usize) {
    cluster.join(id);
    start_spare(cluster, id);
}

/// Like `add_spare`, for a node whose files exist already.
pub(super) fn start_spare(cluster: &mut Cluster, id: usize) {
    let file = cluster.config_path(id).display().to_string();
    cluster.flags[id - 1] = vec!["--standby".into()];
    cluster.start_node(id);
    assert_eq!(cluster.await_ctl(["members", "add", "--role", "spare", "--member", &file])["spare"], id);
}

/// Waits for an entry of the audit trail with this kind and name, whose text contains `text`.
fn await_entry(cluster: &Cluster, kind: &str, name: &str, text: &str) {
    let trail = || cluster.poll(cluster.running()[0], "/audit?local");
    let fits = |entry: &Value| {
        entry["kind"] == kind
            && entry["name"] == name
            && entry["text"].as_str().is_some_and(|it| it.contains(text))
    };
    let find = || trail()["entries"].as_array()?.iter().any(fits).then_some(());
    await_some(find, || format!("{kind} {name} {text:?} in {}", trail()));
}

/// Waits until `ctl status` reports, for each class in order, that this many more nodes may fail.
fn await_may_fail(cluster: &Cluster, expected: &[u64]) {
    let classes = || cluster.ctl(["status"]).1["classes"].as_array().cloned().unwrap_or_default();
    await_true(
        || classes().iter().map(|class| &class["may_fail"]).eq(expected),
        || json!(classes()).to_string(),
    );
}

fn member_ids(cluster: &Cluster) -> Vec<u64> {
    let members = cluster.await_ctl(["members"]);
    members["members"].as_array().expect("a list").iter().filter_map(|member| member["id"].as_u64()).collect()
}

/// A webhook on loopback. Returns its URL and the bodies that it receives.
fn webhook() -> (String, Receiver<Value>) {
    let (listener, (sender, bodies)) = (TcpListener::bind("127.0.0.1:0").expect("a port"), channel());
    let url = format!("http://{}/alerts", listener.local_addr().expect("it is bound"));
    std::thread::spawn(move || {
        for mut stream in listener.incoming().flatten().map(BufReader::new) {
            let head = stream.by_ref().lines().map_while(Result::ok).take_while(|line| !line.is_empty());
            let length = head
                .filter_map(|line| line.to_lowercase().strip_prefix("content-length: ")?.parse().ok())
                .last();
            let mut body = vec![0; length.unwrap_or(0)];
            if stream.read_exact(&mut body).is_ok() {
                let _ = stream
                    .get_mut()
                    .write_all(b"HTTP/1.1 200 OK\r\nContent-Length: 0\r\nConnection: close\r\n\r\n");
                let _ = sender.send(serde_json::from_slice(&body).unwrap_or_default());
            }
        }
    });
    (url, bodies)
}

#[test]
fn a_dead_node_is_escalated_until_a_spare_replaces_it_in_every_group() {
    let (url, alerts) = webhook();
    let cluster = Cluster::init_flags(
        "heal-dead",
        3,
        &["--partitions", "2", "--group", "chat:raft:chat:", "--group", "cart:eventual:cart:"],
    );
    let mut cluster = with_healing(cluster, &[("webhook", &url)]).serving();
    for key in ["secret-key", "chat:1"] {
        assert_eq!(cluster.served(1, ["SET", key, "secret-value"]), Reply::ok());
    }
    // Node 1 is the controller, so another must take over.
    cluster.kill(1);
    let is_escalation =
        |alert: &Value| alert["node"] == 1 && alert["text"].to_string().contains("there is no spare");
    let alert =
        await_some(|| alerts.try_iter().find(is_escalation), || cluster.poll(2, "/healing").to_string());
    assert_eq!((&alert["kind"], &alert["name"]), (&json!("alert"), &json!("escalation")));
    assert_eq!(cluster.await_ctl(["healing"])["mode"], "act");
    await_entry(&cluster, "alert", "reduced_tolerance", "\"chat\" tolerates 0 instead of 1");
    await_may_fail(&cluster, &[0, 0, 1]);

    cluster.await_ctl(["healing", "mode", "advise"]);
    let file = cluster.join(4);
    let notes =
        cluster.await_ctl(["members", "add", "--role", "spare", "--member", &file])["notes"].to_string();
    assert!(notes.contains("it does not run") && notes.contains("mode is advise"), "{notes}");
    await_entry(&cluster, "alert", "unusable_spare", "the spare 4 does not answer");
    cluster.start_node(4);
    await_entry(&cluster, "outcome", "unusable_spare", "the spare 4 is usable");
    assert_eq!(
        (cluster.await_ctl(["members"])["spares"][0]["id"].clone(), member_ids(&cluster)),
        (json!(4), vec![1, 2, 3])
    );
    cluster.await_ctl(["healing", "mode", "act"]);
    await_entry(&cluster, "outcome", "replace", "node 4 has replaced node 1");
    assert_eq!(member_ids(&cluster), [2, 3, 4]);
    await_may_fail(&cluster, &[1, 1, 2]);
    await_entry(&cluster, "anomaly", "unreachable", "node 1");
    await_entry(&cluster, "command", "healing_mode", "to=act");
    assert_eq!(cluster.await_ctl(["audit", "verify"])["ok"], true);
    assert!(!cluster.await_ctl(["audit", "list"]).to_string().contains("secret"));

    // Every group needs the spare for its quorum now.
    cluster.kill(2);
    for key in ["secret-key", "chat:1"] {
        assert_eq!(cluster.served(4, ["GET", key]), Reply::bulk("secret-value"));
    }
    cluster.kill(4);
    await_some(|| alerts.try_iter().find(|alert| alert["name"] == "no_quorum"), || cluster.stderr(3));
}

#[test]
fn leadership_is_kept_off_a_suspect_until_it_recovers() {
    let mut cluster = with_healing(Cluster::init("heal-suspect", 3), &[("mode", "advise")]);
    cluster.flags[2] = vec!["--clock-skew=5s".into()];
    let mut cluster = cluster.serving();
    let lead = |cluster: &Cluster| {
        let leads = || {
            cluster.ctl(["leader", "transfer", "--to", "3"]);
            cluster.leader() == Some(3)
        };
        await_true(leads, || "node 3 leads".into());
    };
    await_entry(&cluster, "alert", "escalation", "the advice is to keep leadership away from node 3");
    lead(&cluster);
    assert_eq!(cluster.poll(3, "/healing")["restrictions"], json!([]));
    cluster.await_ctl(["healing", "mode", "act"]);
    await_entry(&cluster, "outcome", "move_leadership", "node 3 is contained");
    await_some(|| cluster.leader_of(&[1, 2]), || "another node leads".into());
    assert_eq!(member_ids(&cluster), [1, 2, 3]);

    cluster.kill(3);
    cluster.flags[2].clear();
    cluster.start_node(3);
    let is_free = || cluster.poll(1, "/healing")["isolated"] == json!([]);
    await_true(is_free, || cluster.poll(1, "/healing").to_string());
    lead(&cluster);
}

/// The test imposes restrictions on a drained node through `/healing/observe`. The node refuses reads and
/// still serves writes. Lifting the restrictions must not undo the drain.
#[test]
fn restrictions_stop_reads_and_pace_clients_and_leave_a_drain_alone() {
    let cluster = with_healing(Cluster::init("heal-restrict", 3), &[("mode", "off")]).serving();
    let observe = |steps: Value| {
        post(&cluster, 2, "/healing/observe", &json!({ "restrictions": steps })).expect("it answers")
    };
    cluster.await_ctl(["drain", "--id", "2"]);
    observe(json!(["move_leadership", "stop_reads", "rate_limit"]));
    let mut client = cluster.client(2);
    let is_refused = |reply: &Reply| reply.is_error("TRYAGAIN this replica is being repaired or is isolated");
    client.ask_until(["GET", "k"], is_refused);
    let (status, why) = cluster.http_get(2, "/readyz").expect("the node is up");
    assert!(status == 503 && why.contains("isolated"), "{why}");
    (0..20).for_each(|number| assert_eq!(cluster.served(2, ["SET", "k", &number.to_string()]), Reply::ok()));
    assert!(observe(json!([])).contains(r#""is_drained": true"#));
    assert_eq!(cluster.served(2, ["GET", "k"]), Reply::bulk("19"));
}

#[test]
fn a_spare_joins_under_read_overload_and_gets_its_share_when_promoted() {
    let groups =
        ["a:raft:a:", "b:raft:b:", "c:raft:c:", "d:eventual:d:"].map(|group| ["--group", group]).concat();
    let cluster = Cluster::init_flags("heal-grow", 3, &[&groups[..], &["--partitions", "5"]].concat());
    let settings = [
        ("read_rate_max", "1"),
        ("overload_after", "0s"),
        ("rebalance_after", "1s"),
        ("replace_after", "60s"),
    ];
    let mut cluster = with_healing(cluster, &settings).serving();
    add_spare(&mut cluster, 4);
    let joined = || {
        (0..10).for_each(|_| drop(cluster.served(1, ["GET", "k"])));
        cluster.poll(1, "/healing?local")["spares"][0]["role"] == "learner"
    };
    await_true(joined, || cluster.poll(1, "/audit").to_string());
    await_entry(&cluster, "outcome", "add_read_replica", "node 4 is a learner");
    assert_eq!(cluster.served(4, ["GET", "harness:probe"]), Reply::bulk("1"));

    cluster.await_ctl(["members", "promote", "--id", "4"]);
    await_entry(&cluster, "outcome", "rebalance", "moved 2 classes");
    let has_its_share = || {
        let groups = cluster.poll(4, "/statusz")["groups"].clone();
        groups["hosted"] == 7 && groups["led"].as_u64() > Some(0)
    };
    await_true(has_its_share, || cluster.poll(4, "/groups").to_string());
}

/// A spare replaces a dead node only in classes that do not list their nodes explicitly.
#[test]
fn a_spare_gets_no_class_with_named_nodes() {
    let cluster = Cluster::init_flags("heal-named", 3, &["--group", "any:raft:any:"])
        .with_group("name = 'cards'\nprotocol = 'raft'\nprefix = 'cards:'\nnodes = [1, 2, 3]");
    let mut cluster = with_healing(cluster, &[("rebalance_after", "1s")]).serving();
    cluster.await_ctl("groups create --name pii --protocol eventual --prefix pii: --nodes 1,2,3");
    assert_eq!(cluster.served(1, "SET cards:1 ann"), Reply::ok());
    add_spare(&mut cluster, 4);
    cluster.kill(3);
    await_entry(&cluster, "outcome", "replace", "node 4 has replaced node 3");
    let members = |class| cluster.group(1, class)["members"].clone();
    await_true(|| members("any") == json!([1, 2, 4]), || members("any").to_string());
    assert_eq!([members("cards"), members("pii")], [json!([1, 2]), json!([1, 2])]);
    assert_eq!(cluster.served(4, "GET cards:1"), Reply::bulk("ann"));
}

/// Registering a spare makes the operator sign its replacements in advance, and each node stores a share of
/// that approval. The replacement then works without the operator key. A node refuses to release its share
/// against a healthy member.
#[test]
fn a_byzantine_tolerant_cluster_replaces_a_dead_node_by_what_the_operator_has_presigned() {
    let mut cluster = with_healing(Cluster::init_pbft("heal-presigned", 4, 0), &[]).serving();
    add_spare(&mut cluster, 5);
    // This invalidates the operator's first approval of the spare.
    cluster.await_ctl(["keys", "rotate", "--id", "2"]);
    std::fs::remove_file(cluster.dir.join("operator.key")).expect("init wrote it");
    let refusal = post(&cluster, 1, "/healing/share", &json!({ "epoch": 2, "node": 2, "spare": 5 }));
    assert!(refusal.unwrap_err().to_string().contains("has no proof against node 2"));
    cluster.kill(4);
    await_entry(&cluster, "outcome", "replace", "node 5 has replaced node 4");
    cluster.kill(3);
    assert_eq!(cluster.served(5, ["GET", "harness:probe"]), Reply::bulk("1"));
    await_entry(&cluster, "alert", "escalation", "node 3 needs attention");
}

#[test]
fn a_mixed_cluster_keeps_a_drained_node_and_then_replaces_it_without_the_operator_key() {
    let groups = ["--group", "bank:pbft:bank:", "--group", "cart:eventual:cart:"];
    let mut cluster = with_healing(Cluster::init_flags("heal-mixed", 4, &groups), &[]).serving();
    add_spare(&mut cluster, 5);
    cluster.await_ctl(["groups", "create", "--name", "late", "--protocol", "paxos", "--prefix", "late:"]);
    std::fs::remove_file(cluster.dir.join("operator.key")).expect("init wrote it");
    let keys = ["bank:1", "cart:1", "late:1"];
    keys.iter().for_each(|key| assert_eq!(cluster.served(2, ["SET", key, "1"]), Reply::ok()));

    cluster.await_ctl(["drain", "--id", "1"]);
    cluster.kill(1);
    let refusal = |stage: usize| {
        let path = format!("/healing/share?stage={stage}");
        post(&cluster, 2, &path, &json!({ "epoch": 1, "node": 1, "spare": 5 })).unwrap_err().to_string()
    };
    await_true(|| refusal(0).contains("node 1 is drained"), || refusal(0));
    assert!(refusal(1).contains("node 1 is drained"));
    await_may_fail(&cluster, &[0, 0, 2, 0]);
    assert_eq!(member_ids(&cluster), [1, 2, 3, 4]);

    cluster.await_ctl(["drain", "--id", "1", "--undo"]);
    await_entry(&cluster, "outcome", "replace", "node 5 has replaced node 1");
    cluster.kill(2);
    keys.iter().for_each(|key| assert_eq!(cluster.served(5, ["GET", key]), Reply::bulk("1")));
}

/// A cluster of four, made by `start`, in which node 1 has been proven faulty. `start` gets the flags for
/// that node.
///
/// Node 1 signs false checkpoints, which leaves proof whichever node is the primary.
#[cfg(feature = "byzantine")]
pub fn with_proven_fault(start: impl FnOnce(Vec<String>) -> Cluster) -> Cluster {
    let flags = ["--byzantine", "false-checkpoints", "--byzantine-waits", "--byzantine-seed", "1"];
    let cluster = start(flags.map(String::from).to_vec());
    cluster.signal(1, libc::SIGUSR1);
    let mut client = cluster.client(2);
    let proven_faulty = || {
        (0..16).for_each(|_| drop(client.command(&["INCR", "n"])));
        cluster.poll(2, "/statusz")["convicted"][0]["node"].as_u64()
    };
    assert_eq!(await_some(proven_faulty, || "a conviction at the next checkpoint".into()), 1);
    cluster
}

#[test]
#[cfg(feature = "byzantine")]
fn a_proven_faulty_node_is_replaced() {
    let cluster = with_proven_fault(|flags| {
        let mut cluster =
            with_healing(Cluster::init_pbft("heal-convicted", 4, 0), &[("replace_after", "60s")]);
        cluster.flags[0] = flags;
        let mut cluster = cluster.serving();
        add_spare(&mut cluster, 5);
        cluster
    });
    let is_replaced = || cluster.poll(2, "/audit?local").to_string().contains("node 5 has replaced node 1");
    await_true(is_replaced, || cluster.poll(2, "/audit?local").to_string());
    assert_eq!(cluster.served(5, ["GET", "harness:probe"]), Reply::bulk("1"));
}

/// `ctl audit verify` must detect an edited export of the audit trail, and a node whose stored trail was
/// altered.
#[test]
fn verify_finds_a_changed_export_and_a_changed_replica() {
    let mut cluster = snapshots::start(Cluster::init("heal-audit", 3), "0s");
    let mut follower = cluster.configured(1, "-o json ctl events -f");
    cluster.await_ctl(["healing", "mode", "off"]);
    let mut follower = follower.stdout(Stdio::piped()).spawn().expect("quorate runs");
    let mut lines = BufReader::new(follower.stdout.take().expect("piped")).lines().map_while(Result::ok);
    assert!(lines.any(|line| line.contains("to=off")));
    cluster.await_ctl(["drain", "--id", "3"]);
    assert!(lines.any(|line| line.contains("POST /drain")));
    follower.kill().and_then(|()| follower.wait()).expect("it is ours");
    assert_eq!(cluster.served(1, ["FLUSHALL"]), Reply::ok());
    assert_eq!(cluster.served(1, ["DBSIZE"]), Reply::Integer(0));

    let (export, file) = (cluster.await_ctl(["audit", "list"]).to_string(), cluster.dir.join("audit.json"));
    let verify = |text: &str| {
        std::fs::write(&file, text).expect("the directory is ours");
        cluster.ctl(["audit", "verify", "--file", &file.display().to_string()])
    };
    assert_eq!(verify(&export).0, Some(0));
    let (code, _, why) = verify(&export.replace("to=off", "to=act"));
    assert!(
        code == Some(7) && why.contains("audit.json") && why.contains("does not match its hash"),
        "{why}"
    );

    snapshots::take_snapshots(&cluster);
    cluster.kill(3);
    snapshots::start_altered(&mut cluster, 3, b"to=off");
    let found = || Some(cluster.ctl(["audit", "verify"])).filter(|(code, ..)| *code == Some(7));
    let (_, answer, _) = await_some(found, || "verify fails".into());
    let problems = answer["problems"].as_array().expect("a list");
    assert!(problems.len() == 1 && problems[0].to_string().contains(&cluster.admins[2]), "{answer}");
}

#[test]
fn a_spare_joins_when_memory_runs_short() {
    let cluster = Cluster::init_flags("heal-memory", 3, &["--replicas", "3", "--partitions", "4"]);
    let mut cluster = with_healing(cluster, &[("replace_after", "60s")]).serving();
    add_spare(&mut cluster, 4);
    cluster.ctl_ok("healing grow --above 100KiB");
    (0..4).for_each(|key| _ = cluster.served(1, format!("SETRANGE {key} 30000 v")));
    await_entry(&cluster, "outcome", "grow", "");
    let replicas = || [1, 2, 3, 4].map(|node| super::resize::replicas(&cluster, node).len());
    await_true(|| replicas() == [3; 4], || format!("{:?}", replicas()));
}

#[test]
fn a_zero_trust_cluster_heals_over_its_peer_links() {
    let flags = ["--zero-trust", "--group", "bank:pbft:bank:"];
    let mut cluster = with_healing(Cluster::init_flags("heal-zero-trust", 4, &flags), &[]).serving();
    add_spare(&mut cluster, 5);
    assert_eq!(cluster.start_client(64).client().served("SET bank:1 1"), Reply::ok());
    std::fs::remove_file(cluster.dir.join("operator.key")).expect("init wrote it");
    cluster.kill(1);
    await_entry(&cluster, "outcome", "replace", "node 5 has replaced node 1");
    cluster.kill(2);
    assert_eq!(cluster.served(5, "GET bank:1"), Reply::bulk("1"));
}

#[test]
fn audit_events_of_a_data_node_and_a_witness_outlive_a_crash_without_a_quorum() {
    let mut cluster = Cluster::start("audit-crash", 2);
    cluster.start_new(3);
    let file = cluster.config_path(3).display().to_string();
    cluster.await_ctl(["members", "add", "--role", "witness", "--member", &file]);
    cluster.await_status(3, "/readyz?exclude=role", 200);
    let ask_and_crash = |cluster: &mut Cluster, node| {
        let operator = cluster.operator(node, Duration::from_secs(60));
        assert!(operator.post(&format!("/leader/transfer?to=x{node}")).is_err());
        cluster.kill(node);
    };
    [1, 2].into_iter().for_each(|node| cluster.kill(node));
    ask_and_crash(&mut cluster, 3);
    cluster.start_node(1);
    cluster.await_status(1, "/livez", 200);
    ask_and_crash(&mut cluster, 1);
    (1..=3).for_each(|node| cluster.start_node(node));
    for text in ["to=x1", "witness 3: POST /leader/transfer?to=x3"] {
        await_entry(&cluster, "command", "leader_transfer", text);
    }
}

#[test]
fn a_request_that_a_crash_interrupts_is_in_the_audit_trail() {
    let mut cluster = Cluster::start("audit-interrupted", 1);
    let (operator, file) =
        (cluster.operator(1, Duration::from_secs(90)), cluster.data_dir(1).join("audit.pending"));
    std::thread::scope(|scope| {
        scope.spawn(move || operator.post("/profile?ms=60000").is_err());
        let is_stored = || std::fs::read_to_string(&file).is_ok_and(|text| text.contains("/profile"));
        await_true(is_stored, || "the request is in audit.pending".into());
        cluster.kill(1);
    });
    cluster.start_node(1);
    await_entry(&cluster, "command", "profile", "has an unknown outcome");
}

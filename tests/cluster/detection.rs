//! Tests fault detection on real processes. Each node *observes* its peers, and exports its measurements as
//! *features*. `/suspects` lists the nodes, links, clients and model workers that look faulty, each with a
//! cause. The tests inject faults and wait for the right entry. They also cover the export of features, and
//! scores that users post from their own detectors.
//!
//! A busy machine can make any node slow, so these tests wait for the right suspicion and tolerate others.

use super::harness::{Cluster, Reply, Run, await_some, await_true, quorate};
use super::load::Load;
use quorate_bench::proxy::{Shape, control};
use serde_json::{Value, json};

/// Returns the node's `/suspects` report.
fn view(cluster: &Cluster, node: usize) -> Value {
    cluster.poll(node, "/suspects")
}

/// Waits until `list` in a node's `/suspects` report has an entry with these fields, and returns that entry.
fn await_listed(cluster: &Cluster, node: usize, list: &str, fields: &Value) -> Value {
    let fits = |one: &&Value| fields.as_object().unwrap().iter().all(|(name, value)| one[name] == *value);
    let find = || view(cluster, node)[list].as_array()?.iter().find(fits).cloned();
    await_some(find, || format!("{fields} in {list} of {}", view(cluster, node)))
}

/// Waits until detection is active and no longer reports `cause`.
fn await_cleared(cluster: &Cluster, node: usize, cause: &str) {
    let is_clear = |view: Value| view["active"] == true && !view.to_string().contains(cause);
    await_true(|| is_clear(view(cluster, node)), || format!("no {cause} in {}", view(cluster, node)));
}

/// Waits until every node has measured each peer often enough to know its usual times.
fn await_baselines(cluster: &Cluster) {
    let nodes = cluster.running();
    for node in &nodes {
        let has_enough = || {
            let (_, csv) = cluster.http_get(*node, "/features")?;
            let rows: Vec<Vec<&str>> = csv.lines().skip(1).map(|row| row.split(',').collect()).collect();
            let count = |peer: &usize| {
                rows.iter().filter(|row| row[2] == peer.to_string() && !row[4].is_empty()).count()
            };
            nodes.iter().all(|peer| peer == node || 12 <= count(peer)).then_some(())
        };
        await_some(has_enough, || format!("node {node} measures its peers"));
    }
}

/// A cluster in which nothing reacts to a suspicion.
fn observing(cluster: Cluster) -> Cluster {
    cluster.with("healing", "mode", "off")
}

#[test]
fn a_dead_node_and_a_wrong_clock_are_named_among_byzantine_tolerant_nodes() {
    let mut cluster = observing(Cluster::init_pbft("detect-dead", 4, 0)).serving();
    cluster.kill(4);
    let dead = json!({"node": 4, "cause": "unreachable"});
    await_listed(&cluster, 1, "suspects", &dead);
    let listed =
        || cluster.ctl(["suspects"]).1["suspects"].as_array()?.iter().find(|one| one["node"] == 4).cloned();
    let suspect = await_some(listed, || "ctl lists node 4".into());
    assert!(suspect["score"].as_f64() >= Some(0.5) && suspect["since"].as_u64() > Some(0), "{suspect}");
    assert!(suspect["explanation"].as_str().unwrap().contains("seen by nodes"), "{suspect}");
    cluster.await_log(1, "probes have had no answer");
    let replayed = || {
        let export = |kind| cluster.configured(1, ["ctl", "features", "export", "--kind", kind]).run().1;
        std::fs::write(cluster.dir.join("trace.csv"), export("peers") + &export("observers")).unwrap();
        quorate().args(["detect", "replay", "--f", "1"]).arg(cluster.dir.join("trace.csv")).succeed()
    };
    assert!(
        replayed()
            .lines()
            .any(|line| ["forest", "node 4", "unreachable"].iter().all(|word| line.contains(word))),
        "{}",
        replayed()
    );

    cluster.flags[3] = vec!["--clock-skew=5s".into()];
    cluster.start_node(4);
    let skewed = await_listed(&cluster, 1, "suspects", &json!({"node": 4, "cause": "clock-skew"}));
    assert!(skewed["explanation"].as_str().unwrap().contains("ahead"), "{skewed}");
}

#[test]
fn a_slow_disk_is_named_and_then_cleared() {
    let cluster = observing(Cluster::init("detect-disk", 3)).serving();
    let (load, slow) = (Load::start(&cluster), cluster.others(cluster.await_leader())[0]);
    let delay = |to: &str| {
        let client = cluster.operator(slow, std::time::Duration::from_secs(30));
        client.post(&format!("/flush-delay?to={to}")).expect("the node accepts it");
    };
    delay("300ms");
    await_listed(&cluster, cluster.others(slow)[0], "suspects", &json!({"node": slow, "cause": "slow-disk"}));
    delay("0s");
    await_cleared(&cluster, slow, "slow-disk");
    load.finish(&cluster);
}

/// One slow link is reported as a link. Once node 2's links to both peers are slow, node 2 itself is the
/// suspect. `2>3` is the proxy's name for the link from node 2 to node 3.
#[test]
fn a_slow_link_is_told_from_a_slow_node() {
    let cluster = observing(Cluster::init("detect-link", 3));
    let proxy = cluster.proxy(&Shape::default());
    let slow_down = |links: &str| {
        control::ask(proxy.control(), &format!("set {links} latency=400ms")).expect("it answers")
    };
    let cluster = cluster.serving();
    await_baselines(&cluster);
    slow_down("2>3");
    await_listed(&cluster, 1, "links", &json!({"nodes": [2, 3], "cause": "slow-response"}));
    slow_down("2>1");
    await_listed(&cluster, 1, "suspects", &json!({"node": 2, "cause": "slow-response", "observers": [1, 3]}));
}

/// Worker 2 pushes outliers to a model, and a client tries wrong passwords. Both must be reported.
#[test]
fn a_poisoning_worker_and_a_password_guesser_are_named() {
    let cluster = Cluster::init("detect-worker", 1);
    cluster.set(1, "client", "password", "secret");
    let mut cluster = cluster.with_long_timeouts();
    cluster.start_node(1);
    await_true(|| view(&cluster, 1)["active"] == true, || "detection runs".into());
    let mut client = cluster.client(1);
    let mut call = |line: &str| assert_eq!(client.call(line), Reply::ok(), "{line}");
    call("AUTH secret");
    call("MODEL.CREATE m DIM 1 WORKERS 5 FAULTY 1 RULE median");
    // Each string is the four bytes of one float, and its last byte has the exponent. So `zzzz` is far larger
    // than the others.
    let vectors = ["aaaa", "aaba", "zzzz", "aaca", "aada"];
    for round in 0..8 {
        (0..)
            .zip(vectors)
            .for_each(|(worker, vector)| call(&format!("MODEL.PUSH m {round} {worker} {vector}")));
    }
    await_listed(&cluster, 1, "workers", &json!({"model": "m", "worker": 2, "cause": "outlier"}));
    assert_eq!(view(&cluster, 1)["workers"].as_array().map(Vec::len), Some(1));

    let mut guesser = cluster.client(1);
    let is_named = || {
        (0..5).for_each(|_| assert!(guesser.call(["AUTH", "guess"]).is_error("WRONGPASS")));
        view(&cluster, 1)["clients"][0]["cause"] == "errors"
    };
    await_true(is_named, || format!("a client in {}", view(&cluster, 1)));
}

#[test]
fn features_are_exported_and_posted_scores_count_as_an_observer() {
    let cluster = Cluster::init("detect-export", 2);
    cluster.set_all("detection", "detector", "autoencoder");
    let cluster = observing(cluster).serving();
    await_baselines(&cluster);
    let (_, csv, _) = cluster.configured(1, "ctl features export").run();
    assert!(csv.starts_with("time_ms,observer,peer,linked,rtt_ms,"), "{csv}");
    assert!(
        csv.lines().all(|row| row.split(',').count() == 13)
            && csv.contains(",1,2,1,")
            && csv.contains(",2,1,1,")
    );

    let (code, _, why) = cluster.ctl(["features", "score", "9=1"]);
    assert!(code != Some(0) && why.contains("node 9 is not a member"), "{why}");
    assert_eq!(cluster.ctl(["features", "score", "2=0.9"]).1["nodes"], 2);
    // With two nodes f is 0, so one observer is a quorum.
    await_listed(&cluster, 1, "suspects", &json!({"node": 2, "cause": "external", "score": 0.9}));
    cluster.ctl(["features", "score", "2=0.9", "--ttl", "1"]);
    await_cleared(&cluster, 1, "external");
}

#[test]
fn a_small_evaluation_finds_nearly_every_fault() {
    let (_, report, _) = quorate().args("-o json detect eval --runs 1 --clean-minutes 1".split(' ')).run();
    let report: Value = serde_json::from_str(&report).expect("JSON");
    assert!(report["precision"].as_f64() > Some(0.8) && report["recall"].as_f64() > Some(0.8), "{report}");
    assert_eq!(report["false_alarms_per_node_day"], 0.0);
    let kinds: Vec<usize> =
        (0..3).map(|at| report["detectors"][at]["faults"].as_array().unwrap().len()).collect();
    assert_eq!(kinds, [20; 3]);
}

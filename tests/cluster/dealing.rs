//! HoneyBadgerBFT clusters through the commands that deal threshold keys: changes of members and keys, new classes, and restores.

use super::groups_admin::{ctl_json, redis};
use super::harness::{Cluster, Reply, await_some, http_get, quorate};
use super::load::Load;
use super::members::change;
use quorate_core::base::hex::from_hex;
use quorate_core::crypto::threshold::Dealing;
use quorate_core::wire::members::Membership;
use quorate_runtime::io::scratch::Scratch;
use serde_json::{Value, json};
use std::path::Path;

/// Writes after a change that show that the group goes on.
const ENOUGH: usize = 20;

fn start(name: &str, flags: &[&str]) -> Cluster {
    Cluster::init_flags(name, 4, &[&["--protocol", "honeybadger"], flags].concat()).patient().serving()
}

fn restart_all(cluster: &mut Cluster) {
    let nodes = cluster.running();
    nodes.iter().for_each(|node| cluster.kill(*node));
    nodes.iter().for_each(|node| cluster.start_node(*node));
    cluster.await_all();
}

/// The dealing of group 1 after its first change.
fn dealing(cluster: &Cluster) -> Dealing {
    let (_, text) = http_get(&cluster.admins[0], "/members").expect("node 1 runs");
    let answer: Value = serde_json::from_str(&text).expect("JSON");
    let bytes = answer["membership"].as_str().and_then(from_hex).expect("digits");
    Membership::take(&mut &bytes[..]).and_then(|membership| membership.dealing).expect("it has one")
}

fn await_installed_snapshot(cluster: &Cluster, node: usize) {
    let installed = || {
        let (_, text) = http_get(&cluster.admins[node - 1], "/metrics")?;
        let line = text.lines().find(|line| line.starts_with("quorate_snapshots_installed_total{"))?;
        (!line.ends_with(" 0")).then_some(())
    };
    await_some(installed, || format!("node {node} installs a snapshot: {}", cluster.stderr(node)));
}

/// Runs `quorate` in `dir`, and returns its exit code and everything it printed.
fn run(dir: &Path, words: &str) -> (Option<i32>, String) {
    let out = quorate().current_dir(dir).args(words.split(' ')).output().expect("quorate runs");
    (out.status.code(), String::from_utf8_lossy(&[out.stdout, out.stderr].concat()).into())
}

#[test]
fn a_dead_member_is_replaced_under_load_and_its_successor_counts() {
    let mut cluster = start("dealing-replace", &[]);
    let load = Load::through(&cluster, vec![1, 2]);
    load.await_more(ENOUGH);
    cluster.kill(4);
    cluster.join(5);
    let (fifth, fault) =
        (cluster.config_path(5).display().to_string(), load.fault("a dead node is replaced"));
    assert_eq!(change(&cluster, &["members", "replace", "--id", "4", "--member", &fifth]), [1, 2, 3, 5]);
    cluster.start_node(5);
    await_installed_snapshot(&cluster, 5);
    fault.recovered(ENOUGH);

    let mut fault = load.fault("kill -9 of all members; all but the third start again");
    cluster.kill(3);
    restart_all(&mut cluster);
    fault.majority_is_back();
    fault.recovered(ENOUGH);
    load.finish(&cluster);
}

#[test]
fn each_key_rotation_deals_anew_and_a_replica_that_missed_two_gets_a_snapshot() {
    let mut cluster = start("dealing-rotate", &["--clients", "1", "--group", "rules:honeybadger:rules:"]);
    let native = cluster.start_client(64);
    assert_eq!(redis(&cluster, 4, "SET early 1"), Reply::ok());
    cluster.kill(4);
    assert_eq!(redis(&cluster, 1, "SET missed 2"), Reply::ok());
    change(&cluster, &["keys", "rotate", "--id", "2"]);
    let first = dealing(&cluster);
    change(&cluster, &["keys", "rotate", "--id", "3"]);
    assert_ne!(dealing(&cluster).public_keys(), first.public_keys());
    assert_eq!(redis(&cluster, 2, "SET late 3"), Reply::ok());

    // Node 2 needs its new key to open its shares after the restart, and every quorum needs nodes 2 and 4.
    cluster.kill(3);
    cluster.start_node(4);
    await_installed_snapshot(&cluster, 4);
    let all = Reply::Array(["1", "2", "3"].map(Reply::bulk).to_vec());
    assert_eq!(redis(&cluster, 4, "MGET early missed late"), all);
    restart_all(&mut cluster);
    assert_eq!(redis(&cluster, 2, "SET last 4"), Reply::ok());
    assert_eq!(redis(&cluster, 4, "SET rules:last 4"), Reply::ok());
    let read = || native.client().command(&["GET", "last"]).ok();
    await_some(
        || read().filter(|reply| *reply == Reply::bulk("4")),
        || format!("the native client reads {:?}", read()),
    );
}

#[test]
fn a_class_is_created_at_run_time_and_moves_to_another_node() {
    let mut cluster =
        Cluster::init_flags("dealing-class", 5, &["--group", "first:honeybadger:first:"]).patient().serving();
    ctl_json(
        &cluster,
        "groups create --name rules --protocol honeybadger --prefix rules: --nodes 1,2,3,4 --partitions 2",
    );
    let keys = ["first:a", "rules:a", "rules:b", "rules:c", "rules:d"];
    for key in keys {
        assert_eq!(redis(&cluster, 5, &format!("SET {key} v")), Reply::ok());
    }
    let moved = ctl_json(&cluster, "members replace --group rules --id 4 --with 5");
    assert_eq!(moved["members"], json!([1, 2, 3, 5]));
    cluster.kill(2);
    restart_all(&mut cluster);
    for (key, node) in keys.into_iter().zip([1, 3, 4, 5, 5]) {
        assert_eq!(redis(&cluster, node, &format!("GET {key}")), Reply::bulk("v"));
        assert_eq!(redis(&cluster, node, &format!("SET {key} w")), Reply::ok());
    }
}

#[test]
fn a_restored_or_forced_cluster_gets_new_threshold_keys() {
    let (scratch, mut cluster) = (Scratch::new("dealing-restore"), start("dealing-restore", &[]));
    let port: u16 = cluster.clients[0].rsplit_once(':').expect("a port").1.parse().expect("a number");
    let place = format!("--dir {} --base-port {} --segment-bytes 4MiB", cluster.dir.display(), port - 1);
    // The log that is forced later begins at a change of members.
    for (round, command) in
        [("a", "restore --from backup"), ("b", "force-new-cluster --config old-b/node-1.toml --yes")]
    {
        change(&cluster, &["keys", "rotate", "--id", "3"]);
        assert_eq!(redis(&cluster, 1, &format!("SET {round} v")), Reply::ok());
        let backup = format!("ctl --config {} backup --to backup --force", cluster.config_path(1).display());
        assert_eq!(run(scratch.path(), &backup).0, Some(0));
        let before = cluster.config(1)["cluster"]["dealings"].clone();
        (1..=4).for_each(|node| cluster.kill(node));
        std::fs::rename(&cluster.dir, scratch.path().join(format!("old-{round}"))).expect("one file system");
        let (code, said) = run(scratch.path(), &format!("{command} {place}"));
        assert_eq!(code, Some(0), "{said}");
        assert_ne!(cluster.config(1)["cluster"]["dealings"], before);
        cluster = cluster.patient().serving();
        assert_eq!(redis(&cluster, 4, &format!("GET {round}")), Reply::bulk("v"));
    }
    assert_eq!(redis(&cluster, 2, "GET a"), Reply::bulk("v"));
}

#[test]
fn a_node_does_not_start_without_the_dealing_of_its_members() {
    let cluster = Cluster::init_flags("dealing-refused", 4, &["--protocol", "honeybadger"]);
    let dealt = cluster.config(1)["cluster"]["dealings"].as_str().expect("digits").to_owned();
    for (flag, expected) in [
        ("cluster.dealings=".to_owned(), "needs threshold keys, which `quorate init` deals"),
        (format!("cluster.dealings={}", &dealt[..dealt.len() - 2]), "dealing 1 is damaged or cut off"),
        ("group.f=0".to_owned(), "none is for the members, the signing keys and the f"),
        ("cluster.initial_level=2".to_owned(), "threshold keys need feature level 3"),
    ] {
        let (code, said) = run(&cluster.dir, &format!("start --config node-1.toml --set {flag}"));
        assert!(code == Some(2) && said.contains(expected) && said.len() < 400, "{code:?}: {said}");
    }
}

//! Tests key rotation (`quorate ctl keys rotate`) with every protocol. Clients keep working during a
//! rotation, and none of their commands may fail.

use super::groups_admin::{ctl, ctl_json, refused};
use super::harness::{Client, Cluster, Reply, Run, Stop, await_true, has};
use quorate_catalog::Catalog;
use quorate_core::base::hex::from_hex;
use std::collections::BTreeSet;
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

/// Runs `work` while one connection to each node increments and reads a counter under each prefix. No command may fail or count twice.
pub(super) fn under_load(cluster: &Cluster, prefixes: &[&str], work: impl FnOnce()) {
    let is_over = AtomicBool::new(false);
    let count = |mut client: Client, keys: Vec<String>| {
        for round in 1.. {
            let is_last = is_over.load(Ordering::Relaxed);
            for key in &keys {
                assert_eq!(client.call(["INCR", key]), Reply::Integer(round));
                assert_eq!(client.call(["GET", key]), Reply::bulk(&round.to_string()));
            }
            if is_last {
                break;
            }
            std::thread::sleep(Duration::from_millis(5));
        }
    };
    std::thread::scope(|scope| {
        let _stop = Stop(&is_over);
        for node in cluster.running() {
            let keys: Vec<String> = prefixes.iter().map(|prefix| format!("{prefix}count-{node}")).collect();
            keys.iter().for_each(|key| assert_eq!(cluster.ask(node, format!("SET {key} 0")), Reply::ok()));
            let client = cluster.client(node);
            scope.spawn(move || count(client, keys));
        }
        work();
    });
}

/// The link keys and signing keys that a node accepts.
fn listed_keys(cluster: &Cluster, node: usize) -> BTreeSet<String> {
    let members = cluster.json(node, "/members")["members"].as_array().cloned().expect("a list");
    members.iter().flat_map(|member| [member["key"].to_string(), member["signing_key"].to_string()]).collect()
}

/// Starts a cluster with the `init` options in `flags`, and rotates the keys of all nodes `rounds` times
/// under load. Checks that each round replaces every key, and that the new keys survive a restart. After two
/// rounds, none of the keys in the configuration files is in use any more.
fn rotate_all(name: &str, nodes: usize, flags: &str, prefixes: &[&str], rounds: usize) {
    let flags: Vec<&str> = flags.split_whitespace().collect();
    let mut cluster = Cluster::init_flags(name, nodes, &flags).alone().serving();
    under_load(&cluster, prefixes, || {
        for _ in 0..rounds {
            let before = listed_keys(&cluster, 1);
            ctl_json(&cluster, "keys rotate --all --wait 5m");
            (1..=nodes).for_each(|node| assert!(listed_keys(&cluster, node).is_disjoint(&before)));
        }
    });
    let rotated = listed_keys(&cluster, 1);
    cluster.restart_all();
    for node in 1..=nodes {
        assert_eq!(listed_keys(&cluster, node), rotated);
        prefixes
            .iter()
            .for_each(|prefix| assert_eq!(cluster.ask(node, format!("SET {prefix}k v")), Reply::ok()));
    }
    let (code, said) = cluster.configured(1, "config check").printed();
    assert_eq!(code, Some(0), "{said}");
}

#[test]
fn full_tier_raft_rotates_every_key_and_no_command_fails() {
    rotate_all("rotate-raft", 3, "", &[""], 2);
}

#[test]
fn full_tier_paxos_rotates_every_key_and_no_command_fails() {
    rotate_all("rotate-paxos", 3, "--protocol paxos", &[""], 1);
}

#[test]
fn full_tier_multi_paxos_rotates_every_key_and_no_command_fails() {
    rotate_all("rotate-multi-paxos", 3, "--protocol multi-paxos", &[""], 1);
}

#[test]
fn pbft_rotates_every_key_and_no_command_fails() {
    rotate_all("rotate-pbft", 4, "--protocol pbft", &[""], 1);
}

#[test]
fn honeybadger_rotates_every_key_and_no_command_fails() {
    rotate_all("rotate-honeybadger", 4, "--protocol honeybadger", &[""], 1);
}

#[test]
fn several_classes_rotate_every_key_and_no_command_fails() {
    let flags = "--shards 2 --group a:pbft:a: --group b:honeybadger:b: --group c:multi-paxos:c:";
    rotate_all("rotate-classes", 4, flags, &["", "a:", "b:", "c:"], 2);
}

/// Returns the era (the number of protocol switches) of the class `global`, once its switch has ended and the
/// node has a state of it.
fn global_era(cluster: &Cluster, node: usize) -> Option<u64> {
    let list = cluster.json(node, "/groups");
    let row = list["groups"].as_array()?.iter().find(|row| row["name"] == "global")?;
    row["era"].as_u64().filter(|_| row["switched"] == true && row["switching_from"].is_null())
}

/// In a cluster with regions, the class `global` runs the hierarchical protocol. Each rotation of one node's
/// keys starts a new era of that class (see `global_era`), so rotating all eight nodes leads to era 8.
#[test]
fn full_tier_a_hierarchical_class_rotates_every_key_and_no_command_fails() {
    let mut cluster = Cluster::init_flags("rotate-hierarchical", 8, &["--regions", "4"]).alone().serving();
    let await_era = |cluster: &Cluster, era| {
        for node in cluster.running() {
            let has_entered = || global_era(cluster, node) == Some(era);
            await_true(has_entered, || format!("node {node} runs era {era}"));
        }
    };
    let before = listed_keys(&cluster, 1);
    under_load(&cluster, &["global:"], || drop(ctl_json(&cluster, "keys rotate --all --wait 5m")));
    await_era(&cluster, 8);
    let catalog = cluster.json(1, "/catalog")["catalog"].as_str().and_then(from_hex).expect("hex");
    let keys = Catalog::decode(&catalog).expect("a catalog").named("global").expect("a class").keys.clone();
    let keys: BTreeSet<String> = keys.iter().map(|(_, key)| format!("\"{key}\"")).collect();
    assert!(listed_keys(&cluster, 1).is_superset(&keys) && before.is_disjoint(&keys) && keys.len() == 8);

    // Nodes 7 and 8, the last region, are down during the next rotation and so miss an era. Then all nodes
    // restart.
    [7, 8].into_iter().for_each(|node| cluster.kill(node));
    under_load(&cluster, &["global:"], || drop(ctl_json(&cluster, "keys rotate --id 3 --wait 5m")));
    assert_eq!(cluster.ask(3, "SET global:k v"), Reply::ok());
    cluster.kill(6);
    refused(&cluster, "keys rotate --id 3", "needs 6 of the 8 members");
    cluster.restart_all();
    (6..=8).for_each(|node| cluster.start_node(node));
    await_era(&cluster, 9);
    (1..=8).for_each(|node| assert_eq!(cluster.ask(node, "GET global:k"), Reply::bulk("v")));
}

#[test]
fn a_revoked_key_loses_its_links_and_is_refused_after_a_restart() {
    let mut cluster = Cluster::start("rotate-revoked", 3);
    let await_log = |cluster: &Cluster, node, from: usize, text: &str| {
        let has_it = || cluster.stderr(node)[from..].contains(text);
        await_true(has_it, || format!("node {node} logs {text:?}: {}", cluster.stderr(node)));
    };
    ctl_json(&cluster, "keys rotate --id 3");
    await_log(&cluster, 1, 0, "node 3 has new keys since epoch 1");

    // Node 1 runs without a quorum, so only its own files can tell it that the key is revoked.
    (1..=3).for_each(|node| cluster.kill(node));
    std::fs::remove_file(cluster.dir.join("node-3.key.next")).expect("the new key is there");
    let (code, said) = cluster.configured(3, "config check").printed();
    assert!(code != Some(0) && said.contains("the keys of node 3 were rotated"), "{said}");
    let logged = cluster.stderr(1).len();
    [1, 3].into_iter().for_each(|node| cluster.start_node(node));
    await_log(&cluster, 1, logged, "node 3 presented a key");
    let (_, metrics) = cluster.http_get(1, "/metrics").expect("it runs");
    assert!(metrics.lines().any(|line| line.starts_with("quorate_peer_links_total") && line.ends_with(" 0")));
}

/// Node 3 is down while nodes 1 and 2 rotate their keys twice each, and the spare node 4 is not a member yet.
/// Both must learn the current keys and take part afterwards.
#[test]
fn nodes_that_know_only_revoked_keys_are_brought_up_to_date() {
    let mut cluster = Cluster::start("rotate-missed", 3);
    cluster.start_new(4);
    cluster.kill(3);
    refused(
        &cluster,
        "keys rotate --all",
        "node 3 is down or has not reached epoch 0; 0 of 3 nodes have new keys",
    );
    refused(&cluster, "keys rotate --id 9", "node 9 is not a member");
    for id in [1, 2, 1, 2] {
        let (code, said) = ctl(&cluster, &format!("keys rotate --id {id}"));
        assert!(code == 0 && said.contains("node 3 is down or behind"), "{said}");
    }
    cluster.start_node(3);
    ctl_json(&cluster, "keys rotate --all --wait 5m");
    ctl_json(&cluster, "keys rotate --id 3");
    // A spare's charter file is on its own host, where this command cannot update it.
    ctl_json(&cluster, "members add --member node-4.toml --charter elsewhere");
    assert_eq!(cluster.ask(4, "SET k v"), Reply::ok());
}

#[test]
fn certificates_are_renewed_with_the_keys_while_a_client_writes() {
    if !has("redis-cli") {
        return crate::skip("redis-cli is not installed");
    }
    let mut cluster = Cluster::init_flags("rotate-tls", 3, &["--tls"]).alone();
    (1..=3).for_each(|node| cluster.start_node(node));
    let ask = |args: &[&str]| {
        let (host, port) = cluster.clients[0].rsplit_once(':').expect("a port");
        let mut client = Command::new("redis-cli");
        client.current_dir(&cluster.dir).args(["--tls", "--cacert", "ca.crt", "-h", host, "-p", port]);
        client.args(args).printed().1.trim().to_owned()
    };
    await_true(|| ask(&["SET", "count", "0"]) == "OK", || ask(&["PING"]));
    let names = ["node-1.crt", "node-1.tls.key", "node-3.crt", "node-3.tls.key"];
    let files = || names.map(|name| std::fs::read(cluster.dir.join(name)).expect("it exists"));
    let before = files();
    std::thread::scope(|scope| {
        let rotation = scope.spawn(|| ctl_json(&cluster, "keys rotate --all --wait 5m"));
        for count in (1_u64..).take_while(|_| !rotation.is_finished()) {
            assert_eq!(ask(&["INCR", "count"]), format!("{count}"));
        }
    });
    assert!(files().iter().all(|file| !before.contains(file)));
    assert_eq!(ask(&["PING"]), "PONG");

    std::fs::rename(cluster.dir.join("ca.key"), cluster.dir.join("moved.key")).expect("it is ours");
    assert!(ctl(&cluster, "keys rotate --id 2").1.contains("no certificate was renewed"));
    assert!(ctl(&cluster, "keys rotate --id 2 --ca-key moved.key").1.contains("new certificate expires"));
}

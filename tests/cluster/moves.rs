//! Tests *moves*: `ctl members` changes which nodes hold the replicas of a class, on running clusters with
//! several classes, partitions and shards. During a move, `moving_to` lists a group's future members.
//!
//! `Load` runs clients whose history `load.finish` checks for linearizability. `load.fault(name)` marks the
//! start of a disruption, and `recovered(n)` waits until `n` later writes are acknowledged.

use super::groups_admin::{ctl, ctl_json, http};
use super::harness::{Cluster, Reply, await_some, await_true};
use super::load::Load;
use serde_json::{Value, json};
use std::cell::RefCell;
use std::io::{BufRead, BufReader};
use std::process::Stdio;

const PREFIXES: &[&str] = &["", "chat:", "few:", "rules:"];
/// The number of writes after a change that shows that the cluster makes progress.
const ENOUGH: usize = 100;

/// Runs `ctl` until it is refused for this reason. On a busy machine it can first fail for want of a leader.
fn refused(cluster: &Cluster, args: &str, reason: &str) {
    let last = RefCell::new(String::new());
    let attempt = || {
        let (code, said) = ctl(cluster, args);
        assert_ne!(code, 0, "{args}: {said}");
        last.replace(said);
        last.borrow().contains(reason)
    };
    await_true(attempt, || format!("{args} is refused with {reason:?}: {}", last.borrow()));
}

/// A node's view of the groups of a class.
fn groups(cluster: &Cluster, node: usize, class: &str) -> Vec<Value> {
    let answer = cluster.json(node, &format!("/groups?group={class}"));
    answer["groups"].as_array().cloned().unwrap_or_default()
}

/// Waits until a node lists these members for every group of a class, and holds a replica if and only if it
/// is one of them.
fn await_members(cluster: &Cluster, node: usize, class: &str, members: &[usize]) {
    let is_moved = |group: &Value| {
        group["members"] == json!(members)
            && group["moving_to"].is_null()
            && group["keys"].is_null() != members.contains(&node)
    };
    let moved =
        || Some(groups(cluster, node, class)).filter(|all| !all.is_empty() && all.iter().all(is_moved));
    await_some(moved, || {
        format!("node {node} has {members:?} in {class}: {:?}", groups(cluster, node, class))
    });
}

fn has_snapshot(cluster: &Cluster, node: usize, group: u32) -> bool {
    let files = std::fs::read_dir(cluster.data_dir(node).join("snapshots")).expect("the node made it");
    files.flatten().any(|file| file.file_name().to_string_lossy().starts_with(&format!("snapshot-{group}-")))
}

/// Runs `ctl`, and kills it after the line of progress that begins with `stage`.
pub fn interrupt(cluster: &Cluster, args: &str, stage: &str) {
    let mut command = cluster.ctl_command(args);
    let mut child = command.stdout(Stdio::null()).stderr(Stdio::piped()).spawn().expect("quorate runs");
    let mut lines = BufReader::new(child.stderr.take().expect("it is piped")).lines().map_while(Result::ok);
    let said: Vec<String> = lines.by_ref().take_while(|line| !line.starts_with(stage)).collect();
    // Long enough for the command's first round of changes, so that some groups have changed and others have
    // not.
    std::thread::sleep(std::time::Duration::from_millis(30));
    assert!(child.try_wait().expect("it was started").is_none(), "{args} has ended: {said:?}");
    child.kill().and_then(|()| child.wait()).expect("it is ours");
}

#[test]
fn one_replace_moves_all_groups_of_a_dead_node_under_load_and_continues_after_an_interruption() {
    let flags = ["--shards", "2", "--partitions", "2", "--group", "rules:pbft:rules:"];
    let mut cluster = Cluster::init_flags("moves-replace", 4, &flags)
        .without_rebalancing()
        .with_group("name = 'chat'\nprotocol = 'raft'\nprefix = 'chat:'\npartitions = 6")
        .serving();
    ctl_json(&cluster, "groups create --name few --protocol raft --prefix few: --nodes 2,3,4");
    let load = Load::with_prefixes(&cluster, PREFIXES);
    load.await_more(ENOUGH);
    PREFIXES.iter().for_each(|prefix| assert_eq!(cluster.ask(4, format!("SET {prefix}old v")), Reply::ok()));

    cluster.kill(4);
    cluster.await_leader();
    refused(&cluster, "members remove --id 4", "would have 3 members, but needs 4");
    cluster.start_new(5);
    let replace = "members replace --id 4 --member node-5.toml";
    let fault = load.fault("a dead node is replaced in all groups");
    interrupt(&cluster, replace, "moved 0 of");
    assert_eq!(groups(&cluster, 1, "few")[0]["moving_to"], json!([2, 3, 5]));
    refused(&cluster, "groups create --name late --protocol raft --prefix late:", "node 4 is leaving");
    cluster.restart(5);
    ctl_json(&cluster, replace);
    fault.recovered(ENOUGH);
    for node in cluster.running() {
        ["default", "chat", "rules"]
            .iter()
            .for_each(|class| await_members(&cluster, node, class, &[1, 2, 3, 5]));
        await_members(&cluster, node, "few", &[2, 3, 5]);
    }
    ctl_json(&cluster, "groups create --name late --protocol pbft --prefix late:");
    await_members(&cluster, 5, "late", &[1, 2, 3, 5]);

    // Every quorum now needs node 5, and node 1 must find it in `few`.
    let mut fault = load.fault("another node dies, and the rest restart");
    cluster.kill(3);
    cluster.restart_all();
    cluster.await_all();
    fault.majority_is_back();
    fault.recovered(ENOUGH);
    for (node, prefix) in
        [1, 5].into_iter().flat_map(|node| PREFIXES.iter().map(move |prefix| (node, prefix)))
    {
        assert_eq!(cluster.ask(node, format!("GET {prefix}old")), Reply::bulk("v"), "node {node}");
    }
    load.finish(&cluster);
}

#[test]
fn nodes_join_and_leave_single_classes_under_load_and_can_return() {
    let mut cluster = Cluster::init_flags("moves-class", 5, &["--shards", "2"]).serving();
    ctl_json(&cluster, "groups create --name chat --protocol raft --prefix chat: --nodes 1,2 --partitions 2");
    ctl_json(&cluster, "groups create --name rules --protocol pbft --prefix rules: --nodes 1,2,3,4");
    let load = Load::with_prefixes(&cluster, &["chat:", "rules:"]);
    load.await_more(ENOUGH);
    assert_eq!(cluster.ask(1, "SET chat:old v"), Reply::ok());
    assert_eq!(cluster.ask(1, "SET rules:old v"), Reply::ok());

    refused(&cluster, "members add --group rules --id 5 --role learner", "has no learners");
    refused(&cluster, "members promote --group chat --id 3", "not a member");
    assert_eq!(http(&cluster, "POST /catalog/move", "[]").0, 400);
    assert_eq!(ctl_json(&cluster, "members add --group chat --id 3 --role learner")["learners"], json!([3]));
    assert_eq!(ctl_json(&cluster, "members promote --group chat --id 3")["learners"], json!([]));
    assert_eq!(ctl_json(&cluster, "members add --group chat --id 4 --role witness")["witnesses"], json!([4]));
    assert_eq!(cluster.ask(4, "GET chat:old"), Reply::bulk("v"), "a witness forwards");
    assert_eq!(ctl_json(&cluster, "members remove --group chat --id 1")["members"], json!([2, 3, 4]));
    assert_eq!(ctl_json(&cluster, "members add --group rules --id 5")["members"], json!([1, 2, 3, 4, 5]));
    assert!(has_snapshot(&cluster, 1, 4), "an epoch begins with a snapshot");
    assert_eq!(ctl_json(&cluster, "members remove --group rules --id 1")["members"], json!([2, 3, 4, 5]));
    await_members(&cluster, 1, "chat", &[2, 3, 4]);
    await_true(|| !has_snapshot(&cluster, 1, 4), || "node 1 deletes its snapshots".into());
    load.await_each(10);

    ctl_json(&cluster, "members add --group chat --id 1");
    ctl_json(&cluster, "members add --group rules --id 1");
    ctl_json(&cluster, "members remove --group rules --id 2");
    load.await_each(10);
    cluster.kill(3);
    cluster.restart_all();
    cluster.await_all();
    refused(&cluster, "members add --group chat --id 3 --role learner", "is a voter of the class");
    load.await_more(ENOUGH);
    for (node, key) in [(1, "chat:old"), (5, "chat:old"), (1, "rules:old"), (2, "rules:old")] {
        assert_eq!(cluster.ask(node, format!("GET {key}")), Reply::bulk("v"), "node {node}");
    }
    load.finish(&cluster);
}

#[test]
fn full_tier_a_pbft_cluster_with_several_groups_adds_a_node_and_rotates_a_key() {
    let flags = ["--protocol", "pbft", "--partitions", "2", "--group", "rules:pbft:rules:"];
    let mut cluster = Cluster::init_flags("moves-pbft", 4, &flags).without_rebalancing().serving();
    assert_eq!(cluster.ask(1, "SET rules:old v"), Reply::ok());
    cluster.join(5);
    // A node of a PBFT cluster can start only after it has been added, so the command waits for it.
    interrupt(&cluster, "members add --member node-5.toml", "waiting for node 5");
    cluster.start_node(5);
    ctl_json(&cluster, "members add --member node-5.toml");
    await_members(&cluster, 5, "default", &[1, 2, 3, 4, 5]);
    await_members(&cluster, 5, "rules", &[1, 2, 3, 4]);
    assert_eq!(cluster.ask(5, "GET rules:old"), Reply::bulk("v"), "the class knows the new node's key");

    // The second rotation deletes the key that the classes began with.
    for node in [5, 5] {
        ctl_json(&cluster, &format!("keys rotate --id {node}"));
    }
    cluster.kill(3);
    cluster.restart_all();
    cluster.await_all();
    for node in [1, 5] {
        assert_eq!(cluster.ask(node, format!("SET rules:new {node}")), Reply::ok());
    }
}

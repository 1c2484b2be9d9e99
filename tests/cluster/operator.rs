//! Tests an operator's commands: leader transfers, errors in JSON, and `inspect superblock`. The *superblock*
//! is the file that holds a data directory's identity, in two copies.

use super::harness::{Cluster, Reply, Run, await_true, quorate};
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};

/// Runs `quorate ctl leader transfer`, and returns its exit code and output.
fn transfer(cluster: &Cluster, to: &str, token: Option<&str>) -> (Option<i32>, String) {
    let mut command = cluster.configured(1, "ctl");
    command.args(["leader", "transfer", "--to", to]);
    if let Some(token) = token {
        command.arg("--token-file").arg(cluster.dir.join(token));
    }
    command.printed()
}

#[test]
fn leadership_is_transferred_and_no_client_notices() {
    let cluster = Cluster::start("transfer", 3);
    let (stop, count) = (Arc::new(AtomicBool::new(false)), Arc::new(AtomicI64::new(0)));
    let clients: Vec<_> = (1..=3)
        .map(|node| {
            let (mut client, stop, count) = (cluster.client(node), stop.clone(), count.clone());
            std::thread::spawn(move || {
                while !stop.load(Ordering::Relaxed) {
                    let reply = client.call(["INCR", "count"]);
                    assert!(matches!(reply, Reply::Integer(_)), "{reply:?}");
                    count.fetch_add(1, Ordering::Relaxed);
                }
            })
        })
        .collect();
    let more = || {
        let goal = count.load(Ordering::Relaxed) + 200;
        let done = || goal <= count.load(Ordering::Relaxed);
        await_true(done, || "writes go on".to_string());
    };
    for to in ["1", "2", "3", "1"] {
        more();
        // A node that is lagging at this moment does not take over, so the transfer is retried.
        let led = || {
            let (code, said) = transfer(&cluster, to, None);
            let done = code == Some(0) && said.contains(&format!("node {to} leads term"));
            done || said.contains(&format!("node {to} leads already"))
        };
        await_true(led, || format!("node {to} takes over"));
    }
    let in_order = |node: usize| cluster.stderr(node).contains("leadership is being transferred");
    let is_logged = || (1..=3).any(in_order);
    await_true(is_logged, || "the lines of some node say that leadership moved in order".to_string());
    more();
    stop.store(true, Ordering::Relaxed);
    clients.into_iter().for_each(|client| client.join().expect("every command had a plain answer"));
    let total = cluster.client(2).call(["GET", "count"]);
    assert_eq!(total, Reply::bulk(&count.load(Ordering::Relaxed).to_string()), "each counted once");
}

#[test]
fn an_impossible_transfer_is_refused_with_the_reason() {
    let cluster = Cluster::start("wish", 3);
    cluster.await_leader();
    let (code, said) = transfer(&cluster, "9", None);
    assert!(code == Some(4) && said.contains("node 9 is not a member of the cluster"), "{said}");
    let wrong = cluster.dir.join("wrong.token");
    std::fs::write(&wrong, "0".repeat(64)).expect("a file");
    let mode = std::os::unix::fs::PermissionsExt::from_mode(0o600);
    std::fs::set_permissions(&wrong, mode).expect("a file of ours");
    let (code, said) = transfer(&cluster, "2", Some("wrong.token"));
    assert!(code == Some(4) && said.contains("wrong token"), "{code:?} {said}");
}

#[test]
fn transfers_without_a_target_follow_each_other_and_pass_over_a_drained_node() {
    let cluster = Cluster::start("transfers", 3);
    cluster.await_leader();
    cluster.ctl_ok("drain --id 3");
    let leaders: Vec<_> = (0..6).map(|_| cluster.ctl_ok("leader transfer")["from"].clone()).collect();
    assert!(leaders.iter().all(|leader| *leader == 1 || *leader == 2), "{leaders:?}");
}

/// The last line on stderr, as JSON.
fn error_as_json(command: &mut Command) -> (Option<i32>, serde_json::Value) {
    let (code, _, text) = command.stdin(Stdio::null()).run();
    let last = text.lines().last().and_then(|line| serde_json::from_str(line).ok());
    (code, last.unwrap_or_else(|| panic!("no JSON: {text}")))
}

#[test]
fn programs_are_told_in_json_why_a_command_or_a_node_ended() {
    let (code, said) = error_as_json(quorate().args(["-o", "json", "start", "--no-such-flag"]));
    assert_eq!((code, &said["exit"]), (Some(2), &2.into()), "{said}");
    assert!(said["error"].as_str().is_some_and(|why| why.contains("--no-such-flag")), "{said}");

    let mut cluster = Cluster::init("json", 1);
    cluster.start_prepared(1, |command| {
        command.args(["-o", "json"]);
    });
    let again = || cluster.configured(1, "start --log-format json");
    let (code, said) = error_as_json(&mut again());
    assert_eq!((code, &said["exit"]), (Some(6), &6.into()), "{said}");
    assert!(said["error"].as_str().is_some_and(|why| why.contains("in use")), "{said}");
    let (code, said) = error_as_json(again().args(["--set", "raft.heartbeat=never"]));
    assert_eq!((code, &said["exit"]), (Some(2), &2.into()), "{said}");
}

/// With one copy damaged, `inspect superblock` exits with code 7, and the next start rewrites both copies. At
/// the end, the test also checks that a node logs why it cannot pin its threads to cores that do not exist.
#[test]
fn a_damaged_copy_of_the_superblock_fails_inspection_and_the_next_start_repairs_it() {
    const COPY_BYTES: usize = 4096;
    let mut cluster = Cluster::init("superblock", 1);
    let file = cluster.data_dir(1).join("superblock");
    let inspect = |format: &str| {
        quorate().args(["-o", format, "inspect", "superblock"]).arg(cluster.data_dir(1)).printed()
    };
    assert_eq!(inspect("text").0, Some(0));
    for copy in [0, 1] {
        let mut bytes = std::fs::read(&file).expect("init made it");
        bytes[copy * COPY_BYTES + 50] ^= 1;
        std::fs::write(&file, bytes).expect("it is ours");
        let (code, said) = inspect("text");
        assert_eq!(code, Some(7), "{said}");
        assert!(said.contains(["first copy is damaged", "second copy is damaged"][copy]), "{said}");
        assert!(inspect("json").1.contains(&format!("\"is_valid\":[{},{}]", copy != 0, copy != 1)));
        let mut child = cluster.spawn_node(1);
        await_true(|| inspect("text").0 == Some(0), || "a start writes both copies".to_string());
        child.kill().and_then(|()| child.wait()).expect("it ran");
    }
    cluster.set(1, "placement", "cores", 9);
    cluster.set(1, "placement", "first_core", 4000);
    cluster.set(1, "placement", "pin", true);
    cluster.start_node(1);
    cluster.await_log(1, "no thread is pinned, because 9 threads");
}

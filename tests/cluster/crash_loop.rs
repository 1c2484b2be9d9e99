//! Tests the recovery from a log entry that crashes every replica at each start. The operator follows the
//! runbook: `inspect entry` finds the entry, and `skip-entry` skips it.
//!
//! `PERSIST` of a key named `quorate-canary-*` is a deliberately faulty command. It panics, fails an
//! allocation, overflows the stack or loops for ever.

use super::harness::{Cluster, Reply, Run, await_some, await_true, quorate};
use serde_json::Value;

/// Runs `quorate COMMAND DATA_DIR MORE` on a stopped node. Returns its JSON output, or its standard error if
/// it fails.
fn operate(cluster: &Cluster, node: usize, command: &[&str], more: &[&str]) -> Result<Value, String> {
    let (code, stdout, stderr) =
        quorate().args(["-o", "json"]).args(command).arg(cluster.data_dir(node)).args(more).run();
    if code == Some(0) { Ok(serde_json::from_str(&stdout).unwrap()) } else { Err(stderr) }
}

/// Restarts the nodes that exit, as a supervisor does, until one reports a crash loop. Then kills all nodes,
/// and returns that node and the entry that crashed it.
fn await_crash_loop(cluster: &mut Cluster) -> (usize, Value) {
    let has_reported = |cluster: &Cluster, node| cluster.stderr(node).contains("has ended 2 times");
    let supervise = || {
        for node in cluster.running() {
            if cluster.nodes[node - 1].as_mut().unwrap().try_wait().unwrap().is_some() {
                cluster.nodes[node - 1] = Some(cluster.spawn_node(node));
            }
        }
        cluster.running().into_iter().find(|node| has_reported(cluster, *node))
    };
    let node = await_some(supervise, || "a node reports the crash loop".into());
    cluster.kill_all();
    let entry = operate(cluster, node, &["inspect", "entry"], &[]).unwrap()["entries"][0].clone();
    let log = cluster.stderr(node);
    let place =
        format!("2 times while applying the log entry of group {}, slot {};", entry["group"], entry["slot"]);
    assert!(
        log.contains(&place) && log.contains("docs/operating/runbooks.md#an-entry-crashes-the-nodes"),
        "{entry}: {log}"
    );
    (node, entry)
}

/// Crashes a cluster with one command, skips that command on all nodes, and checks that all other writes
/// survive. `flags` are for `init`, and `prefix` selects the class. Node 4 is down while the others crash,
/// and gets the entry when it catches up.
fn recovers(flags: &str, prefix: &str) {
    let flags: Vec<&str> = flags.split(' ').collect();
    let mut cluster =
        Cluster::init_flags(&format!("crash-loop{}", flags.concat().replace(':', "")), 4, &flags).serving();
    if flags.contains(&"--tls") {
        // With a quota, the entry also holds the user's rules.
        cluster = cluster.with_user(&format!("~{prefix}* memory=1000000"));
    }
    cluster.kill(4);
    assert_eq!(cluster.served(1, format!("SET {prefix}before 1")), Reply::ok());
    let mut client = cluster.client(1);
    client
        .raw(format!("INCR {prefix}beside\r\nPERSIST {prefix}quorate-canary-panic\r\n").as_bytes())
        .unwrap();
    let (node, entry) = await_crash_loop(&mut cluster);
    let text = format!("PERSIST \"{prefix}quorate-canary-panic\"");
    let command = entry["commands"].as_array().unwrap().iter().find(|command| command["text"] == text);
    let (id, number) = (entry["id"].as_str().unwrap(), command.expect("it is listed")["number"].to_string());
    let refused = operate(&cluster, node, &["skip-entry"], &[id, "--commands", "99"]).unwrap_err();
    assert!(refused.contains("--commands names 99"), "{refused}");
    for node in 1..=4 {
        operate(&cluster, node, &["skip-entry"], &[id, "--commands", &number]).unwrap();
    }
    for round in ["first", "second"] {
        cluster = cluster.serving();
        assert_eq!(cluster.served(1, format!("SET {prefix}after {round}")), Reply::ok());
        let expected = Reply::bulks(&["1", "1", round]);
        for node in 1..=4 {
            let read = || cluster.served(node, format!("MGET {prefix}before {prefix}beside {prefix}after"));
            await_true(|| read() == expected, || format!("node {node} has {:?}", read()));
        }
        (1..=4).for_each(|node| cluster.kill(node));
    }
}

#[test]
fn crash_tolerant_groups_skip_one_command_and_keep_all_others() {
    ["raft", "multi-paxos", "paxos"].iter().for_each(|name| recovers(&format!("--protocol {name}"), ""));
}

#[test]
fn byzantine_tolerant_groups_skip_one_command_and_keep_all_others() {
    ["pbft", "honeybadger"].iter().for_each(|name| recovers(&format!("--protocol {name}"), ""));
}

#[test]
fn full_tier_other_classes_and_shards_skip_one_command_and_keep_all_others() {
    recovers("--shards 2 --partitions 2 --tls", "{a}");
    recovers("--group recs:eventual:recs:", "recs:");
    recovers("--regions 4", "global:");
}

/// The faulty command is wrapped in `ONCE`, which gives it an id. After the entry is skipped, a retry with
/// that id gets an error.
#[test]
fn a_failed_allocation_and_a_stack_overflow_are_found_and_a_named_retry_does_not_crash_again() {
    for (kind, cause) in [("allocation", "memory allocation of"), ("recursion", "overflowed its stack")] {
        let mut cluster = Cluster::start("crash-loop-signal", 1);
        let now = std::time::UNIX_EPOCH.elapsed().unwrap().as_millis();
        let line = format!("ONCE {now}-a 1 PERSIST quorate-canary-{kind}");
        assert!(cluster.client(1).command(&line.split(' ').collect::<Vec<_>>()).is_err());
        let (_, entry) = await_crash_loop(&mut cluster);
        assert!(cluster.stderr(1).contains(cause), "{}", cluster.stderr(1));
        operate(&cluster, 1, &["skip-entry"], &[entry["id"].as_str().unwrap()]).unwrap();
        let reply = cluster.serving().served(1, &line);
        assert!(reply.is_error("ERR"), "{reply:?}");
    }
}

#[test]
fn an_endless_loop_is_found_although_the_node_is_killed() {
    let mut cluster = Cluster::start("crash-loop-endless", 1);
    assert_eq!(cluster.served(1, "SET k v"), Reply::ok());
    let mut client = cluster.client(1);
    client.send(&["PERSIST", "quorate-canary-loop"]).unwrap();
    for count in 1..=2 {
        let reports = || cluster.stderr(1).matches("has run for 10 s").count();
        await_true(|| reports() == count, || cluster.stderr(1));
        cluster.restart(1);
    }
    let (_, entry) = await_crash_loop(&mut cluster);
    let mistyped = format!("1-{}-00000000", entry["slot"]);
    assert!(operate(&cluster, 1, &["skip-entry"], &[&mistyped]).unwrap_err().contains("check the id"));
    operate(&cluster, 1, &["skip-entry"], &[entry["id"].as_str().unwrap()]).unwrap();
    assert_eq!(cluster.serving().served(1, "GET k"), Reply::bulk("v"));
}

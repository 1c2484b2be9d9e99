//! Tests the safety verifier, which checks replication invariants in running nodes. It must stay silent while
//! the nodes are correct, and each of its checks must fire on the matching canary (a deliberate bug). A
//! replica that fails a check is *fenced*: it refuses reads.

use crate::cluster::harness::{Cluster, Reply, await_true};
use crate::cluster::load::Load;

fn comparing_often(cluster: Cluster) -> Cluster {
    cluster.with("store", "compare_interval", "1s")
}

#[test]
fn no_protocol_violates_a_check_through_crashes_and_elections() {
    let groups = ["b:pbft:b:", "m:multi-paxos:m:", "p:paxos:p:", "h:honeybadger:h:"];
    let flags: Vec<&str> = groups.into_iter().flat_map(|group| ["--group", group]).collect();
    let mut cluster =
        comparing_often(Cluster::init_flags("safety-sound", 4, &flags)).with_long_timeouts().serving();
    let load = Load::with_prefixes(&cluster, &["", "b:", "m:", "p:", "h:"]);
    load.await_each(2);
    // Nodes 2 and 3 are the preferred leaders of groups 2 and 3, so killing them causes elections.
    for node in [2, 3] {
        cluster.kill(node);
        load.await_each(2);
        cluster.start_node(node);
        cluster.await_all();
    }
    load.finish(&cluster);
    for (node, group) in
        (1..=4).flat_map(|node| (1..=5).map(move |group| (node, format!("group=\"{group}\""))))
    {
        let is_compared = || {
            let (compared, applied) = (
                cluster.metric_with(node, "state_compared_slot", &group),
                cluster.metric_with(node, "store_applied_slot", &group),
            );
            0.0 < applied && applied <= compared
        };
        await_true(is_compared, || format!("node {node} compares {group}: {}", cluster.stderr(node)));
    }
    for node in 1..=4 {
        assert!(!cluster.stderr(node).contains("consistency_violation"), "{}", cluster.stderr(node));
    }
    assert_eq!(cluster.client(2).call(["GET", "m:none"]), Reply::Bulk(None));
}

#[cfg(feature = "canaries")]
mod canaries {
    use super::*;
    use std::time::Duration;

    /// Starts three nodes, of which node 3 has the bug `canary`. Its election timeout is so long that it is
    /// never elected.
    fn cluster_with(canary: &str) -> Cluster {
        let mut cluster = comparing_often(Cluster::init(&format!("safety-{canary}"), 3));
        cluster.flags[2] = vec!["--canary".into(), canary.into()];
        cluster.set_all("healing", "mode", "advise");
        cluster.set(3, "raft", "election_min", "30s");
        cluster.set(3, "raft", "election_max", "60s");
        (1..=2).for_each(|node| cluster.start_node(node));
        cluster.await_leader();
        cluster.start_node(3);
        cluster
    }

    /// Writes, and lets the group become idle, until `node` has found a violation of `check`.
    fn await_violation(cluster: &Cluster, node: usize, check: &str, writes: usize) {
        let label = format!("check=\"{check}\"");
        let is_found = || {
            if 0.0 < cluster.metric_with(node, "consistency_violations_total", &label) {
                return true;
            }
            let mut client = cluster.client(1);
            (0..writes).for_each(|_| drop(client.command(&["SET", "key", "value", "EX", "1000"])));
            std::thread::sleep(Duration::from_millis(2500));
            false
        };
        await_true(is_found, || {
            format!("node {node} finds a violation of {check}: {}", cluster.stderr(node))
        });
    }

    fn await_line(cluster: &Cluster, node: usize, words: [&str; 2]) {
        let has_line =
            || cluster.stderr(node).lines().any(|line| words.iter().all(|word| line.contains(word)));
        await_true(has_line, || format!("node {node} logs {words:?}: {}", cluster.stderr(node)));
    }

    fn assert_only_node_3_was_fenced(cluster: &Cluster, check: &str) {
        await_line(cluster, 3, [" fenced", &format!("check={check}")]);
        await_line(cluster, 3, [" alert", "consistency_violation"]);
        for node in [1, 2] {
            let log = cluster.stderr(node);
            assert!(!log.contains(" fenced") && !log.contains("state_diverged"), "{log}");
        }
    }

    #[test]
    fn a_second_leader_is_found_by_all_and_serves_no_reads() {
        let cluster = cluster_with("second-leader");
        (1..=3).for_each(|node| await_violation(&cluster, node, "leader", 1));
        assert_only_node_3_was_fenced(&cluster, "leader");
        cluster.ask_until(3, "GET key", |reply| reply.is_error("TRYAGAIN"));
        assert_eq!(cluster.metric(3, "replicas_fenced"), 1.0);
        let (_, status, _) = cluster.ctl(["status"]);
        assert!(
            status["warnings"].to_string().contains("node 3: in group 1, the replica has failed"),
            "{status}"
        );
    }

    #[test]
    fn a_commit_index_that_falls_is_fenced_until_the_state_agrees() {
        let cluster = cluster_with("commit-wraps");
        await_violation(&cluster, 3, "commit", 20);
        assert_only_node_3_was_fenced(&cluster, "commit");
        await_line(&cluster, 3, [" unfenced", ""]);
    }

    #[test]
    fn an_entry_that_differs_fails_the_checks_of_log_and_state() {
        let cluster = cluster_with("expiry-by-local-clock");
        for (node, check) in [(3, "log"), (3, "state"), (1, "log"), (1, "state")] {
            await_violation(&cluster, node, check, 1);
        }
        assert_only_node_3_was_fenced(&cluster, "log");
    }
}

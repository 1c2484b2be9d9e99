//! Nodes with several shards, each with its own threads, log, listener and links.

use super::harness::{Cluster, Reply, await_some, await_true, copy_directory, http_get};
use super::load::Load;
use quorate_replica::status::Facts;
use std::collections::BTreeSet;

/// The number of further writes that shows that the cluster is making progress.
const ENOUGH: usize = 200;

/// Four groups on two shards.
fn sharded(name: &str, nodes: usize) -> Cluster {
    Cluster::init_flags(name, nodes, &["--shards", "2", "--partitions", "4"])
}

fn status(cluster: &Cluster, node: usize, query: &str) -> Facts {
    let (code, body) = cluster.http_get(node, &format!("/statusz{query}")).expect("it runs");
    assert_eq!(code, 200, "{body}");
    serde_json::from_str(&body).expect("the status is JSON")
}

/// Waits until the node has all its links, and a leader for each group.
fn await_groups(cluster: &Cluster, node: usize) {
    let is_whole = |facts: &Facts| facts.groups.leaderless == 0 && facts.peers.iter().all(|peer| peer.up);
    let ready = || cluster.http_get(node, "/readyz").filter(|(code, _)| *code == 200);
    await_some(
        || ready().filter(|_| is_whole(&status(cluster, node, ""))),
        || format!("node {node} has links and leaders: {:?}", status(cluster, node, "")),
    );
}

/// Writes one key after another, each over a new connection, so that every shard's front end sends commands
/// to every group.
fn write(cluster: &Cluster, node: usize, keys: std::ops::Range<usize>) {
    for key in keys {
        let reply = cluster.client(node).command(&["SET", &format!("key-{key}"), "v"]);
        assert_eq!(reply.expect("the node runs"), Reply::ok());
    }
}

/// Starts a node that must stop with exit code 6, and returns its last line.
fn refusal(cluster: &mut Cluster, node: usize) -> String {
    cluster.nodes[node - 1] = Some(cluster.spawn_node(node));
    assert_eq!(cluster.await_exit(node), Some(6));
    cluster.stderr(node).lines().last().unwrap_or_default().to_string()
}

#[test]
fn shards_stay_linearizable_through_the_loss_of_one_node_and_then_of_all() {
    let mut cluster = sharded("shards-load", 3);
    cluster.set(2, "placement", "cores", "3");
    cluster = cluster.serving();
    assert_eq!(super::placement::core_threads(&cluster, 2), 6);
    let load = Load::start(&cluster);
    load.await_more(ENOUGH);
    let fault = load.fault("kill -9 of a node with two shards");
    cluster.kill(1);
    fault.recovered(ENOUGH);
    cluster.start_node(1);
    load.await_more(ENOUGH);
    cluster.restart_all();
    (1..=3).for_each(|node| await_groups(&cluster, node));
    load.await_each(5);
    load.finish(&cluster);
    assert_eq!(cluster.stop(2), Some(0));
}

#[test]
fn status_metrics_and_leader_transfer_know_groups_and_shards() {
    let cluster = sharded("shards-operator", 3).with_long_timeouts().serving();
    (1..=3).for_each(|node| await_groups(&cluster, node));
    write(&cluster, 1, 0..40);
    let (admin, facts) = (&cluster.admins[0], status(&cluster, 1, ""));
    assert_eq!((facts.group, facts.shards, facts.groups.total, facts.groups.hosted), (1, 2, 4, 4));
    let facts = status(&cluster, 1, "?group=4");
    assert_eq!((facts.group, facts.shard, facts.class.as_str()), (4, 1, "default"));
    assert!(0 < facts.memory.store_bytes, "{facts:?}");
    let code = |query: &str| http_get(admin, &format!("/statusz?group={query}")).expect("it runs").0;
    assert_eq!([code("5"), code("four")], [404, 400]);

    let has_clients = |metrics: &str, shard: u8| {
        let series = format!("quorate_client_connections_total{{node=\"1\",shard=\"{shard}\"}} ");
        metrics.lines().any(|line| line.strip_prefix(&series).is_some_and(|count| count != "0"))
    };
    let metrics = || http_get(admin, "/metrics").map(|(_, text)| text);
    let metrics = await_some(
        || metrics().filter(|text| has_clients(text, 0) && has_clients(text, 1)),
        || format!("both shards have served clients: {:?}", metrics()),
    );
    let (mut seen, samples) = (BTreeSet::new(), metrics.lines().filter(|line| !line.starts_with('#')));
    samples.for_each(|line| assert!(seen.insert(line.rsplit_once(' ').expect("a sample").0), "{line}"));

    let transfer = || {
        let leader = usize::from(status(&cluster, 1, "?group=2").leader?);
        let (to, client) = (leader % 3 + 1, cluster.operator(leader, std::time::Duration::from_secs(10)));
        let reply = client.post(&format!("/leader/transfer?group=2&to={to}")).ok()?;
        Some((to, reply.body))
    };
    let term = status(&cluster, 1, "?group=2").term;
    await_some(
        || {
            transfer()
                .filter(|(to, body)| body.contains("outcome") && body.contains(&format!("node {to} leads")))
        },
        || format!("the leader of group 2 hands over: {:?}", transfer()),
    );
    let is_later = || term < status(&cluster, 1, "?group=2").term;
    await_true(is_later, || "group 2 is in a later term".to_string());
}

#[test]
fn a_node_does_not_start_without_the_log_of_a_shard() {
    let mut cluster = sharded("shards-wiped", 1).with_long_timeouts().serving();
    write(&cluster, 1, 0..20);
    assert_eq!(cluster.stop(1), Some(0));
    let (wal, kept) = (cluster.data_dir(1).join("wal-1"), cluster.dir.join("kept"));
    std::fs::rename(&wal, &kept).expect("shard 1 has a log");
    assert!(refusal(&mut cluster, 1).contains("wal-1"));
    std::fs::create_dir_all(&wal).expect("the directory is ours");
    assert!(refusal(&mut cluster, 1).contains("wal-1"));
    copy_directory(&kept, &wal);
    let cluster = cluster.serving();
    await_groups(&cluster, 1);
    assert_eq!(cluster.client(1).call(["GET", "key-7"]), Reply::bulk("v"));
}

/// Node 3 restarts twice without complaint. Then the log of its shard 1 is replaced by an older copy. Its
/// peers remember how far that log was durable (in their file `peers-1`), so node 3 must refuse to run.
#[test]
fn an_older_copy_of_one_shards_log_is_refused_and_a_restart_is_not() {
    let mut cluster = sharded("shards-rollback", 3).with_long_timeouts().serving();
    cluster.stop(3);
    let (wal, copy) = (cluster.data_dir(3).join("wal-1"), cluster.dir.join("copy"));
    copy_directory(&wal, &copy);
    let seen = |cluster: &Cluster, node| {
        let file = std::fs::read(cluster.data_dir(node).join("peers-1")).unwrap_or_default();
        file.get(32 + 24 * 3 + 8..).and_then(|row| row.first_chunk()).map_or(0, |at| u64::from_le_bytes(*at))
    };
    for round in 0..2 {
        cluster.start_node(3);
        await_groups(&cluster, 3);
        let before = seen(&cluster, 1).max(seen(&cluster, 2));
        write(&cluster, 3, 100 * round..100 * (round + 1));
        let has_reported = || [1, 2].iter().all(|node| before + 20 < seen(&cluster, *node));
        await_true(has_reported, || "both peers know the position of shard 1".to_string());
        cluster.kill(3);
    }
    copy_directory(&copy, &wal);
    // Remove the log's mirror too. With it, the node would notice the loss by itself and fetch the rest.
    std::fs::remove_dir_all(cluster.data_dir(3).join("headers-1")).expect("it is ours");
    let said = refusal(&mut cluster, 3);
    assert!(said.contains("older copy") && said.contains("durable up to batch"), "{said}");
}

#[test]
fn a_byzantine_group_on_another_shard_has_its_signatures_checked_on_a_dedicated_core() {
    let cluster = Cluster::init_flags("shards-mixed", 4, &["--shards", "2", "--group", "rules:pbft:rules:"])
        .with("placement", "cores", "4")
        .with_long_timeouts()
        .serving();
    (1..=4).for_each(|node| await_groups(&cluster, node));
    for (node, count) in (1..=4).cycle().zip(1..=20) {
        let reply = cluster.client(node).call(["INCR", "rules:hits"]);
        assert_eq!(reply, Reply::Integer(count));
    }
    let facts = status(&cluster, 1, "?group=2");
    assert_eq!((facts.protocol.as_str(), facts.shard), ("pbft", 1));
    let labels = r#"{node="1",shard="1"}"#;
    let checked = || 0.0 < cluster.metric_with(1, "signatures_checked_ahead_total", labels);
    await_true(checked, || "shard 1 checks signatures before its replica sees them".to_string());
}

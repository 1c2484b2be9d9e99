//! Nodes whose roles are spread over several threads: the same agents, other rings between them.

use super::harness::{Cluster, await_true};
use super::load::Load;

/// Writes with nothing wrong, and after a fault.
const ENOUGH: usize = 300;

pub(super) fn core_threads(cluster: &Cluster, node: usize) -> usize {
    let process = cluster.nodes[node - 1].as_ref().expect("it runs").id();
    let tasks = std::fs::read_dir(format!("/proc/{process}/task")).expect("it runs").flatten();
    let names = tasks.filter_map(|thread| std::fs::read_to_string(thread.path().join("comm")).ok());
    names.filter(|name| name.starts_with("core-")).count()
}

#[test]
fn roles_on_several_threads_keep_every_promise_under_load() {
    // Signatures are checked on a core of their own, and the replica shares one with the sockets of peers.
    let chosen = "log, seal, reply take store, open, tx replica rx";
    for (protocol, nodes, cores) in
        [("raft", 3, "2"), ("raft", 3, "4"), ("pbft", 4, "7"), ("pbft", 4, chosen)]
    {
        let threads = cores.parse().unwrap_or_else(|_| cores.split(',').count());
        let mut cluster = Cluster::init(&format!("placement-{threads}"), nodes);
        for node in 1..=nodes {
            cluster.set(node, "group", "protocol", protocol);
            cluster.set(node, "placement", "cores", cores);
            cluster.start_node(node);
        }
        let leader = cluster.await_leader();
        assert_eq!(core_threads(&cluster, leader), threads);
        let load = Load::start(&cluster);
        load.await_more(ENOUGH);
        let fault = load.fault(&format!("kill -9 of the leader, {threads} threads a node"));
        cluster.kill(leader);
        fault.recovered(ENOUGH);
        cluster.start_node(leader);
        load.await_more(ENOUGH);
        cluster.await_all();
        for node in 1..=nodes {
            let live = cluster.http_get(node, "/livez").expect("the service plane answers");
            assert_eq!(live.0, 200, "all {threads} threads of node {node} turn: {}", live.1);
        }
        let judges = |node| 0.0 < cluster.metric(node, "signatures_checked_ahead_total");
        if protocol == "pbft" {
            let judged = || (1..=nodes).any(judges);
            await_true(judged, || "signatures are checked before the replica sees them".to_string());
        }
        load.finish(&cluster);
    }
}

//! Tests `placement.cores`, which spreads a node's *roles* (the stages of its pipeline, such as `log`,
//! `replica` and `store`) over several threads. The setting is a number of threads, `auto`, or a list of
//! roles for each thread. The node must behave the same with every layout.

use super::harness::{Cluster, Reply, Run, await_true, quorate};
use super::load::Load;

/// The number of writes before a fault, and after it.
const ENOUGH: usize = 300;

/// Returns the number of threads that run a node's roles.
pub(super) fn core_threads(cluster: &Cluster, node: usize) -> usize {
    let process = cluster.nodes[node - 1].as_ref().expect("it runs").id();
    let tasks = std::fs::read_dir(format!("/proc/{process}/task")).expect("it runs").flatten();
    let names = tasks.filter_map(|thread| std::fs::read_to_string(thread.path().join("comm")).ok());
    names.filter(|name| name.starts_with("core-")).count()
}

/// Each case has the protocol, the number of nodes and the value of `placement.cores`.
#[test]
fn roles_on_several_threads_stay_linearizable_under_load() {
    // Commas separate the threads. The role `open`, which checks signatures, has its own thread, and the
    // replica shares one with the peer sockets (`tx` and `rx`).
    let chosen = "log, seal, reply take store, open, tx replica rx";
    for (protocol, nodes, cores) in
        [("raft", 3, "2"), ("raft", 3, "8"), ("pbft", 4, "9"), ("pbft", 4, chosen)]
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
            let live = cluster.http_get(node, "/livez").expect("the admin endpoint answers");
            assert_eq!(live.0, 200, "all {threads} threads of node {node} turn: {}", live.1);
        }
        let has_verified = |node| 0.0 < cluster.metric(node, "signatures_checked_ahead_total");
        if protocol == "pbft" {
            let any_verified = || (1..=nodes).any(has_verified);
            await_true(any_verified, || "signatures are checked before the replica sees them".to_string());
        }
        load.finish(&cluster);
    }
}

#[test]
fn auto_starts_the_threads_that_config_shows_and_logs_them_once() {
    let cluster = Cluster::init_flags("placement-auto", 1, &["--shards", "2"]);
    cluster.set(1, "placement", "cores", "auto");
    cluster.set(1, "placement", "pin", true);
    let config = |args: &str| {
        let (code, out, error) = quorate().args(args.split(' ')).arg(cluster.config_path(1)).run();
        assert_eq!(code, Some(0), "{error}");
        out
    };
    let shown: serde_json::Value = serde_json::from_str(&config("config show -o json --config")).unwrap();
    let (threads, reason) = (&shown["placement"]["cores"], shown["placement"]["reason"].as_str().unwrap());
    assert!(
        config("config show --config").contains(reason) && config("config check --config").contains(reason)
    );

    let cluster = cluster.serving();
    assert!(cluster.client(1).served("SET k v").is_ok());
    assert_eq!(core_threads(&cluster, 1) as u64, 2 * threads.as_u64().unwrap());
    cluster.signal(1, libc::SIGHUP);
    cluster.await_log(1, "SIGHUP: reloaded");
    let log = cluster.stderr(1);
    assert_eq!((log.matches("placement.cores").count(), log.matches(reason).count()), (1, 1), "{log}");
    assert!(!log.contains("only a restart"), "{log}");
}

#[test]
fn the_front_ends_of_a_node_share_its_clients_and_act_as_one() {
    let cluster = Cluster::init_flags("placement-fronts", 1, &["--partitions", "4"]);
    let cluster = cluster.with("placement", "cores", 8).with("client", "connections_max", 12).serving();
    let mut clients = Vec::from_iter((0..9).map(|_| cluster.client(1)));
    let ids = Vec::from_iter(clients.iter_mut().map(|client| client.served(["CLIENT", "ID"])));
    assert!((1..9).all(|at| !ids[..at].contains(&ids[at])), "{ids:?}");
    assert_eq!(clients[0].call(["CLIENT", "LIST"]).text().lines().count(), 9);
    assert!(clients[1].call(["INFO", "clients"]).text().contains("connected_clients:9"));
    for (client, count) in clients.iter_mut().zip(1..) {
        let script = "redis.call('INCR', KEYS[1]) return redis.call('INCR', KEYS[2])";
        assert_eq!(client.served(["EVAL", script, "2", "a", "b"]), Reply::Integer(count));
    }
    for at in 1..9 {
        let Reply::Integer(id) = ids[at] else { panic!("{ids:?}") };
        let unblock = format!("CLIENT UNBLOCK {id} ERROR");
        assert_eq!(clients[0].call(&unblock[..]), Reply::Integer(0));
        clients[at].send(&["BLPOP", "jobs", "0"]).unwrap();
        clients[0].ask_until(&unblock[..], |reply| *reply == Reply::Integer(1));
        assert!(clients[at].reply().unwrap().is_error("UNBLOCKED"));
    }
    clients[1..4].iter_mut().for_each(|client| _ = client.call(["SUBSCRIBE", "news"]));
    assert_eq!(
        clients[0].call(["PUBSUB", "NUMSUB", "news"]),
        Reply::Array(vec![Reply::bulk("news"), Reply::Integer(3)])
    );
    assert_eq!(clients[0].call(["PUBLISH", "news", "hello"]), Reply::Integer(3));
    assert_eq!(clients[0].call(["CLIENT", "KILL", "TYPE", "normal"]), Reply::Integer(5));
}

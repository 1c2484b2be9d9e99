//! Tests a node that joins with a high id, changes its addresses, is asked to leave, or is removed while it
//! is down.

use crate::cluster::harness::{Cluster, Reply, Run, await_true};
use std::time::Duration;

#[test]
fn a_node_says_when_it_is_leaving_and_finds_out_that_it_was_removed() {
    let mut cluster = Cluster::start("lifecycle", 3);
    // The id 67 has position 4, since positions wrap around after 63.
    let file = cluster.start_new(67);
    cluster.ctl_ok(["members", "add", "--role", "learner", "--member", &file]);
    assert_eq!(cluster.served(67, ["SET", "k", "v"]), Reply::ok());
    cluster.await_status(67, "/readyz", 200);
    cluster.operator(67, Duration::from_secs(20)).post("/members/leave?id=67").expect("it is a learner");
    cluster.await_status(67, "/readyz", 503);

    // Node 1 opens no connections itself, so it cannot learn of its removal from a refused handshake.
    cluster.kill(1);
    assert_eq!(cluster.served(2, ["GET", "k"]), Reply::bulk("v"));
    cluster.ctl_ok("members remove --id 1");
    assert_eq!(cluster.spawn_node(1).wait().expect("it ends").code(), Some(0));
    assert!(cluster.stderr(1).contains("this node was removed from the cluster"));
    assert_eq!(cluster.spawn_node(1).wait().expect("it ends").code(), Some(6));
}

/// Gives a node other ports, in its own configuration file only. Returns the path of that file.
pub fn move_ports(cluster: &mut Cluster, node: usize) -> String {
    let path = cluster.config_path(node);
    let mut text = std::fs::read_to_string(&path).expect("init wrote it");
    for old in ["peer", "client", "admin"].map(|kind| cluster.member(node, kind)) {
        let (host, port) = old.rsplit_once(':').expect("a port");
        text = text.replace(&old, &format!("{host}:{}", port.parse::<u16>().expect("a number") + 20));
    }
    std::fs::write(&path, text).expect("it is ours");
    (cluster.clients[node - 1], cluster.admins[node - 1]) =
        (cluster.member(node, "client"), cluster.member(node, "admin"));
    path.display().to_string()
}

#[test]
fn one_node_and_then_all_nodes_get_new_addresses() {
    for (protocol, count) in [("raft", 2), ("pbft", 4)] {
        // Without a cluster port, `CLUSTER NODES` shows the client addresses.
        let cluster = Cluster::init_flags("readdress", count, &["--protocol", protocol]);
        let mut cluster = cluster.with("client", "cluster_port", 0).serving();
        assert_eq!(cluster.served(1, ["SET", "k", "v"]), Reply::ok());
        for moved in [1..=1, 1..=count] {
            moved.clone().for_each(|node| cluster.kill(node));
            let files: Vec<String> = moved.clone().map(|node| move_ports(&mut cluster, node)).collect();
            let mut args = vec!["members", "readdress", "--member"];
            args.extend(files.iter().map(String::as_str));
            if 1 < files.len() {
                let (code, _, why) = cluster.configured(2, "config check").run();
                assert!(code == Some(7) && why.contains("members readdress"), "{why}");
            }
            moved.for_each(|node| cluster.start_node(node));
            super::change(&cluster, &args);
            let listed = cluster.served(2, ["CLUSTER", "NODES"]).text();
            assert!(cluster.clients.iter().all(|address| listed.contains(address)), "{listed}");
            assert_eq!(cluster.served(1, ["GET", "k"]), Reply::bulk("v"));
            await_true(
                || cluster.data_dir(2).join("members").exists(),
                || "node 2 has stored the members".into(),
            );
        }
    }
}

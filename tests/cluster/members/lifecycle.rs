//! A node that joins with a high id, is asked to leave, or is removed while it is down.

use crate::cluster::harness::{Cluster, Reply};
use std::time::Duration;

#[test]
fn a_node_says_when_it_is_leaving_and_finds_out_that_it_was_removed() {
    let mut cluster = Cluster::start("lifecycle", 3);
    // It has position 4.
    let file = cluster.start_new(67);
    cluster.ctl_ok(["members", "add", "--role", "learner", "--member", &file]);
    assert_eq!(cluster.served(67, ["SET", "k", "v"]), Reply::ok());
    cluster.await_status(67, "/readyz", 200);
    cluster.operator(67, Duration::from_secs(20)).post("/members/leave?id=67").expect("it is a learner");
    cluster.await_status(67, "/readyz", 503);

    // Node 1 dials nobody, so no refused handshake could tell it.
    cluster.kill(1);
    assert_eq!(cluster.served(2, ["GET", "k"]), Reply::bulk("v"));
    cluster.ctl_ok("members remove --id 1");
    assert_eq!(cluster.spawn_node(1).wait().expect("it ends").code(), Some(0));
    assert!(cluster.stderr(1).contains("this node was removed from the cluster"));
    assert_eq!(cluster.spawn_node(1).wait().expect("it ends").code(), Some(6));
}

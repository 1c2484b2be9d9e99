//! Tests the setting `group.verify` in real processes: a node passes a reply to its client only after `f + 1`
//! replicas have sent it.

use super::harness::{Cluster, Reply};

fn cluster(name: &str) -> Cluster {
    Cluster::init(name, 4).with("group", "protocol", "pbft").with("group", "verify", true).elected()
}

#[test]
fn verified_answers_come_from_every_node_and_go_on_without_f_of_them() {
    let mut cluster = cluster("verify");
    cluster.await_all();
    for node in 1..=4 {
        let (mut client, key) = (cluster.client(node), format!("key:{node}"));
        assert_eq!(client.call(["SET", &key, "one"]), Reply::ok());
        assert_eq!(client.call(["APPEND", &key, "+two"]), Reply::Integer(7));
        assert_eq!(client.call(["GET", &key]), Reply::bulk("one+two"));
        assert!(matches!(client.call(["RANDOMKEY"]), Reply::Bulk(Some(_))));
        let reads = cluster.series(node, "store_reads_total", "").expect("the node answers");
        assert_eq!(reads[0], 0.0, "no read is answered by one store alone");
    }
    cluster.kill(4);
    for node in 1..=3 {
        cluster.client(node).ask_until("INCR count", |reply| matches!(reply, Reply::Integer(_)));
    }
}

#[test]
fn a_node_that_nobody_confirms_gives_no_answer() {
    let mut cluster = cluster("verify-alone");
    let mut client = cluster.client(1);
    assert_eq!(client.call(["SET", "key", "value"]), Reply::ok());
    cluster.kill(3);
    cluster.kill(4);
    let refused = client.call(["GET", "key"]);
    assert!(refused.is_error("INDETERMINATE") || refused.is_error("CLUSTERDOWN"), "{refused:?}");
}

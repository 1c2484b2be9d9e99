//! Tests that a cluster behaves like one Redis server on all its nodes: keys expire everywhere at once,
//! `CONFIG SET` applies to all nodes, and `PUBLISH` and `PUBSUB` count the subscribers of all nodes.

use super::harness::{Client, Cluster, Reply, await_true};
use std::time::Duration;

fn subscribe(cluster: &Cluster, node: usize, line: &str) -> Client {
    let mut client = cluster.client(node);
    assert!(matches!(client.served(line), Reply::Array(_)));
    client
}

/// Writes a key and a hash field that live for 10 ms, and checks that both are gone after 15 ms. Each pair is
/// a write and its read, with `K` for the key.
fn no_read_returns_what_has_expired(clients: &mut [Client], prefix: &str) {
    for client in clients {
        for (write, read) in [("SET K v PX 10", "EXISTS K"), ("HSETEX K PX 10 FIELDS 1 f v", "HLEN K")] {
            let key = format!("{prefix}k");
            client.served(write.replace(" K", &format!(" {key}")));
            std::thread::sleep(Duration::from_millis(15));
            assert_eq!(client.served(read.replace(" K", &format!(" {key}"))), Reply::Integer(0), "{read}");
        }
    }
}

#[test]
fn no_node_returns_an_expired_key_under_raft() {
    let class = "name = 'a'\nprotocol = 'raft'\nprefix = 'a:'\nnodes = [1, 2]";
    let cluster = Cluster::init("one-expiry", 3).with_group(class).with_long_timeouts().serving();
    let mut clients = [1, 2, 3].map(|node| cluster.client(node));
    ["", "a:"].into_iter().for_each(|prefix| no_read_returns_what_has_expired(&mut clients, prefix));
}

#[test]
fn no_native_client_gets_an_expired_key_under_pbft() {
    let cluster = Cluster::init_pbft("one-expiry-pbft", 4, 1)
        .with("group", "verify", true)
        .with("group", "fast_reads", true)
        .with_long_timeouts()
        .serving();
    let native = cluster.start_client(64);
    no_read_returns_what_has_expired(&mut [cluster.client(2), native.client()], "");
}

#[test]
fn config_set_holds_on_a_node_that_was_down_and_after_a_restart() {
    let mut cluster = Cluster::init("one-config", 3)
        .with("client", "notify_keyspace_events", "K$")
        .with_long_timeouts()
        .serving();
    cluster.kill(3);
    assert_eq!(cluster.served(1, "CONFIG SET notify-keyspace-events Eg slowlog-max-len 7"), Reply::ok());
    let check = |cluster: &Cluster, node| {
        let mut subscriber = subscribe(cluster, node, "PSUBSCRIBE __key*");
        let shown = cluster.served(node, "CONFIG GET notify-* slowlog-max-len");
        assert_eq!(shown.texts(), ["notify-keyspace-events", "gE", "slowlog-max-len", "7"]);
        ["SET k v", "DEL k"].into_iter().for_each(|line| _ = cluster.served(1, line));
        assert_eq!(subscriber.reply().unwrap().texts()[2..], ["__keyevent@0__:del", "k"]);
    };
    check(&cluster, 2);
    cluster.start_node(3);
    check(&cluster, 3);
    cluster.restart_all();
    (1..=3).for_each(|node| check(&cluster, node));
}

/// Subscribes on nodes 2 and 3, and checks the counts that `client` gets. A paused node's subscribers must
/// not count.
fn subscribers_count_on_all_reachable_nodes(cluster: &mut Cluster, mut client: Client) {
    let mut second = subscribe(cluster, 2, "SUBSCRIBE c");
    let _others = [(2, "PSUBSCRIBE c*"), (3, "PSUBSCRIBE c*"), (3, "SSUBSCRIBE s")]
        .map(|(node, line)| subscribe(cluster, node, line));
    let mut counts = |line: &str, count: i64| {
        let is_right = || client.served(line) == Reply::Integer(count);
        await_true(is_right, || format!("{count} from {line}"));
    };
    counts("SPUBLISH s m", 1);
    counts("PUBLISH c m", 3);
    counts("PUBSUB NUMPAT", 1);
    counts("EVAL return(redis.call('publish','c','m')) 0", 0);
    assert_eq!(cluster.served(1, "PUBSUB CHANNELS"), Reply::bulks(&["c"]));
    assert_eq!(cluster.served(3, "PUBSUB NUMSUB c"), Reply::Array(vec![Reply::bulk("c"), Reply::Integer(1)]));

    second.send(&["UNSUBSCRIBE"]).unwrap();
    counts("PUBLISH c m", 2);
    cluster.signal(3, libc::SIGSTOP);
    counts("PUBLISH c m", 1);
    cluster.signal(3, libc::SIGCONT);
    counts("PUBSUB NUMPAT", 1);
    cluster.restart(1);
    await_true(
        || cluster.served(1, "PUBLISH cc m") != Reply::Integer(0),
        || "the counts after a restart".into(),
    );
}

#[test]
fn subscribers_count_on_all_reachable_nodes_under_raft() {
    let mut cluster = Cluster::init("one-count", 3).serving();
    let client = cluster.client(1);
    subscribers_count_on_all_reachable_nodes(&mut cluster, client);
}

#[test]
fn a_native_client_counts_subscribers_on_all_reachable_nodes_under_pbft() {
    let mut cluster = Cluster::init_pbft("one-count-pbft", 4, 1).serving();
    let native = cluster.start_client(64);
    subscribers_count_on_all_reachable_nodes(&mut cluster, native.client());
}

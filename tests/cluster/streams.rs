//! Tests blocking pops, consumer groups and subscriptions on real processes: while the leader is killed, and
//! across groups and shards.

use super::harness::{Client, Cluster, Reply, await_true};
use quorate_consensus::ProtocolKind;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{SystemTime, UNIX_EPOCH};

/// The number of elements that must be delivered. The producer sends more, and each of those tells one
/// consumer to stop.
const ELEMENTS: usize = 10;

/// The strings of a reply, with spaces between them.
fn text(reply: &Reply) -> String {
    reply.texts().join(" ")
}

/// The number that a reply ends with.
fn number(reply: &Reply) -> usize {
    let text = text(reply);
    text.rsplit(' ').next().and_then(|last| last.parse().ok()).unwrap_or_else(|| panic!("{text}"))
}

/// Repeats the blocking command `line`, and returns the numbers that it took. Stops at a number of at least
/// `ELEMENTS`, or when the queue is empty although `is_complete` says that the producer has finished.
fn consume(mut client: Client, line: &str, is_complete: impl Fn() -> bool) -> Vec<usize> {
    let mut taken = Vec::new();
    loop {
        let (was_complete, reply) = (is_complete(), client.served(line));
        match reply {
            Reply::Array(items) if items.is_empty() && !was_complete => {}
            reply if reply != Reply::Array(Vec::new()) && number(&reply) < ELEMENTS => {
                taken.push(number(&reply))
            }
            _ => return taken,
        }
    }
}

fn subscribe(cluster: &Cluster, node: usize, line: &str) -> Client {
    let mut client = cluster.client(node);
    assert!(text(&client.served(line)).ends_with("Integer(1)"));
    client
}

/// Waits until exactly `count` clients are blocked on `node`.
fn await_blocked(cluster: &Cluster, node: usize, count: usize) {
    let (mut client, line) = (cluster.client(node), format!("blocked_clients:{count}\r"));
    await_true(|| text(&client.served("INFO clients")).contains(&line), || line.clone());
}

/// Pushes, adds and publishes each number exactly once.
fn produce(mut client: Client, count: usize, produced: &AtomicUsize) {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).expect("it is past 1970").as_millis();
    for element in 0..count {
        for (index, command) in ["RPUSH q", "XADD s * n", "PUBLISH c"].into_iter().enumerate() {
            let reply = client.served(format!("ONCE {now}-test {} {command} {element}", 3 * element + index));
            assert!(!matches!(reply, Reply::Error(_)), "{reply:?}");
        }
        produced.store(element + 1, Ordering::Relaxed);
    }
}

fn a_leader_kill_loses_no_element_and_no_message(protocol: &str) {
    let capabilities = ProtocolKind::named(protocol).expect("it is registered").capabilities();
    let nodes = if capabilities.is_byzantine() { 4 } else { 3 };
    let mut cluster =
        Cluster::init_flags(&format!("streams-{protocol}"), nodes, &["--protocol", protocol]).serving();
    let victim = if capabilities.is_leaderless() { 1 } else { cluster.await_leader() };
    let survivors = cluster.others(victim);
    let created = cluster.client(victim).served("XGROUP CREATE s g $ MKSTREAM");
    assert!(created == Reply::ok() || created.is_error("BUSYGROUP"), "{created:?}");
    let subscribers: Vec<Client> =
        survivors.iter().map(|node| subscribe(&cluster, *node, "SUBSCRIBE c")).collect();
    let (total, produced) = (ELEMENTS + survivors.len(), Arc::new(AtomicUsize::new(0)));
    let consumer = |node: usize, line: &'static str| {
        let (client, produced) = (cluster.client(node), produced.clone());
        std::thread::spawn(move || consume(client, line, || produced.load(Ordering::Relaxed) == total))
    };
    let lines = ["BLPOP other q 10", "XREADGROUP GROUP g c COUNT 1 BLOCK 10000 STREAMS s >"];
    let consumers = lines.map(|line| Vec::from_iter(survivors.iter().map(|node| consumer(*node, line))));
    survivors.iter().for_each(|node| await_blocked(&cluster, *node, 2));

    let producer = cluster.client(survivors[0]);
    std::thread::scope(|scope| {
        scope.spawn(|| produce(producer, total, &produced));
        await_true(|| 2 <= produced.load(Ordering::Relaxed), || "some elements".into());
        cluster.kill(victim);
    });
    let expected: Vec<usize> = (0..ELEMENTS).collect();
    for threads in consumers {
        let mut taken: Vec<usize> = threads.into_iter().flat_map(|thread| thread.join().unwrap()).collect();
        taken.sort_unstable();
        assert_eq!(taken, expected);
    }
    // A replica that catches up by a snapshot disconnects its subscribers.
    let received = subscribers.into_iter().map(|mut client| {
        let messages: Vec<usize> =
            (0..ELEMENTS).map_while(|_| client.reply().ok()).map(|reply| number(&reply)).collect();
        assert!(expected.starts_with(&messages), "{messages:?}");
        messages.len()
    });
    assert_eq!(received.max(), Some(ELEMENTS));
}

#[test]
fn a_leader_kill_loses_nothing_under_raft() {
    a_leader_kill_loses_no_element_and_no_message("raft");
}

#[test]
fn a_leader_kill_loses_nothing_under_pbft() {
    a_leader_kill_loses_no_element_and_no_message("pbft");
}

#[test]
fn a_leader_kill_loses_nothing_under_paxos_and_multi_paxos() {
    ["paxos", "multi-paxos"].into_iter().for_each(a_leader_kill_loses_no_element_and_no_message);
}

#[test]
fn a_kill_loses_nothing_under_honeybadger() {
    a_leader_kill_loses_no_element_and_no_message("honeybadger");
}

/// Node 3 has no replica of the keys that begin with `a:`.
#[test]
fn every_shard_of_every_node_gets_the_messages_and_elements_of_every_group() {
    let class = "name = 'a'\nprotocol = 'raft'\nprefix = 'a:'\nnodes = [1, 2]";
    let cluster = Cluster::init_flags("streams-groups", 3, &["--partitions", "3", "--shards", "2"])
        .with_group(class)
        .with("client", "notify_keyspace_events", "E$x")
        .with_long_timeouts()
        .serving();
    (1..=3).for_each(|node| _ = cluster.client(node).served("DBSIZE"));
    let mut subscribers = [1, 1, 3, 3].map(|node| subscribe(&cluster, node, "PSUBSCRIBE *"));
    let mut expect = |messages: &[&str]| {
        for subscriber in &mut subscribers {
            for message in messages {
                assert!(
                    text(&subscriber.reply().unwrap()) == format!("pmessage * {message}"),
                    "{message:.40}"
                );
            }
        }
    };
    let mut client = cluster.client(3);
    for key in ["a:k", "k0", "k1", "k2"] {
        for line in ["MULTI", "PUBLISH c first", &format!("SET {key} v PX 1"), "PUBLISH c last"] {
            client.served(line);
        }
        assert_eq!(text(&client.served("EXEC")), "Integer(4) Simple(\"OK\") Integer(4)");
        expect(&[
            "c first",
            &format!("__keyevent@0__:set {key}"),
            "c last",
            &format!("__keyevent@0__:expired {key}"),
        ]);
    }
    let large = "x".repeat(3 << 20);
    assert_eq!(cluster.client(2).served(format!("PUBLISH c {large}")), Reply::Integer(4));
    expect(&[&format!("c {large}")]);

    for (node, key) in [(3, "a:q"), (1, "a:q"), (3, "q0"), (3, "q1")] {
        let mut blocked = cluster.client(node);
        blocked.send(&["BLPOP", key, "0"]).unwrap();
        await_blocked(&cluster, node, 1);
        cluster.client(2).served(format!("RPUSH {key} {large}"));
        assert!(text(&blocked.reply().unwrap()) == format!("{key} {large}"), "{key} at node {node}");
        await_blocked(&cluster, node, 0);
    }
}

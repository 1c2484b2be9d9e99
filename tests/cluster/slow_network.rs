//! Tests clusters on slow and faulty networks. `quorate proxy` sits on the link between each pair of nodes,
//! and delays, stalls, cuts or corrupts the traffic.

use super::harness::{Client, Cluster, Reply};
use super::load::Load;
use quorate_bench::proxy::{Shape, control};
use quorate_bench::wan::{self, Wan};

/// The number of writes after a fault that shows that the cluster has recovered.
const ENOUGH: usize = 100;

/// The highest latency and jitter that these tests give a link.
const LATE: &str = "latency=50ms,jitter=50ms";

/// Tells the proxy to apply the conditions `shape` to `links`. `*` means all links, and `3>*` those from node
/// 3.
fn set(proxy: &Wan, links: &str, shape: &str) {
    let answer = control::ask(proxy.control(), &format!("set {links} {shape}")).expect("the proxy answers");
    assert!(answer["changed"].as_u64().is_some_and(|count| 0 < count), "{links} {shape}: {answer}");
}

/// Five nodes must keep accepting writes through four network faults in turn. `load.fault` marks the start of
/// a fault, `recovered` waits for more writes, and `load.finish` checks the clients' history for
/// linearizability.
#[test]
fn late_stalled_cut_and_flipped_links() {
    let mut cluster = Cluster::init("proxy", 5);
    let proxy = cluster.proxy(&Shape::default());
    // Sets the timeouts that an operator would choose for such latency and jitter.
    for node in 1..=5 {
        for (key, value) in wan::settings(&Shape::parse(LATE).expect("a shape")) {
            cluster.set(node, "raft", key.strip_prefix("raft.").expect("a setting of Raft"), value);
        }
        cluster.start_node(node);
    }
    let load = Load::start(&cluster);
    load.await_more(ENOUGH);

    let fault = load.fault("proxy: 50 ms +- 50 ms on every link");
    set(&proxy, "*", LATE);
    fault.recovered(ENOUGH);
    set(&proxy, "*", "clear");
    cluster.await_all();

    let leader = cluster.await_leader();
    let fault = load.fault("proxy: what the leader sends is held, and nobody is told");
    set(&proxy, &format!("{leader}>*"), "stall");
    fault.recovered(ENOUGH);
    set(&proxy, "*", "clear");
    cluster.await_all();

    let leader = cluster.await_leader();
    let fault = load.fault("proxy: all connections of the leader end and are refused");
    set(&proxy, &format!("{leader}>*"), "cut");
    fault.recovered(ENOUGH);
    set(&proxy, "*", "clear");
    cluster.await_all();

    let fault = load.fault("proxy: 20 bits in a million bytes flipped on every link");
    set(&proxy, "*", "flips=20");
    fault.recovered(ENOUGH);
    set(&proxy, "*", "clear");
    cluster.await_all();
    load.finish(&cluster);
}

/// 1,024 commands are in flight over links of a few megabytes per second. Heartbeats and votes must overtake
/// the queued entries, or the leader would be lost.
#[test]
fn full_tier_a_thousand_in_flight_over_slow_links_keep_their_leader() {
    let mut cluster = Cluster::init("slow-links", 3).alone();
    // Longer than a stall of a busy machine, and several times shorter than a link's queueing delay.
    cluster.set_all("raft", "election_min", "600ms");
    cluster.set_all("raft", "election_max", "1200ms");
    let proxy = cluster.proxy(&Shape::default());
    (1..=3).for_each(|node| cluster.start_node(node));
    let leader_and_term = || {
        let leader = cluster.await_leader();
        (leader, cluster.term(leader))
    };
    let before = leader_and_term();
    set(&proxy, "*", "bandwidth=2MiB");
    flood(&mut cluster.client(before.0));
    set(&proxy, "*", "clear");
    assert_eq!(leader_and_term(), before, "nobody stood for election");
}

/// Sends two rounds of pipelined writes. Each round takes eight seconds on a link of 2 MiB/s.
fn flood(client: &mut Client) {
    const IN_FLIGHT: usize = 1_024;
    let value = "v".repeat(16 << 10);
    for round in 0..2 {
        for command in 0..IN_FLIGHT {
            client.send(&["SET", &format!("k{command}"), &value]).expect("the node is up");
        }
        for command in 0..IN_FLIGHT {
            let reply = client.reply().expect("the node is up");
            // A write may exceed `answer_within` on such a link. That error is correct, and no reason for an
            // election.
            let is_answer =
                reply == Reply::ok() || reply.is_error("INDETERMINATE") || reply.is_error("OVERLOADED");
            assert!(is_answer, "command {command} of round {round}: {reply:?}");
        }
    }
}

//! Tests that PBFT clusters of real processes survive crashes of `f` nodes and of all nodes, graceful stops,
//! and short pauses of the primary.
//!
//! `Load` runs clients whose history `load.finish` checks for linearizability. `load.fault(name)` marks the
//! start of a fault, and `recovered(n)` waits until `n` later writes are acknowledged.

use super::harness::Cluster;
use super::load::Load;

/// The number of writes after a fault that shows that the cluster has recovered.
const ENOUGH: usize = 200;

fn start(name: &str, nodes: usize) -> Cluster {
    started(Cluster::init(name, nodes))
}

/// Sets the protocol to PBFT, starts all nodes, and waits for a primary.
fn started(cluster: Cluster) -> Cluster {
    cluster.with("group", "protocol", "pbft").elected()
}

/// The crashed nodes include the current primary.
#[test]
fn four_nodes_survive_crashes_graceful_stops_and_a_crash_of_all() {
    let mut cluster = start("pbft", 4);
    let (status, statusz) = cluster.http_get(1, "/statusz").expect("the node is up");
    assert!(status == 200 && statusz.contains("\"protocol\": \"pbft\""), "{statusz}");
    let load = Load::start(&cluster);
    load.await_more(ENOUGH);
    for _ in 1..=4 {
        let primary = cluster.await_leader();
        let fault = load.fault("kill -9 of the primary of four");
        cluster.kill(primary);
        fault.recovered(ENOUGH);
        cluster.start_node(primary);
        cluster.await_all();
    }
    for round in 1..=3 {
        let primary = cluster.await_leader();
        let fault = load.fault(&format!("SIGTERM of the primary of four, round {round}"));
        assert_eq!(cluster.stop(primary), Some(0));
        fault.recovered(ENOUGH);
        cluster.start_node(primary);
        cluster.await_all();
    }
    load.survive_restart(&mut cluster, "kill -9 of all four that bear a liar; started again", ENOUGH);
    load.finish(&cluster);
}

/// Sixteen nodes tolerate five faults. Five are killed at once, including the primary, and then restarted.
#[test]
fn full_tier_sixteen_nodes_survive_the_crash_of_five() {
    let mut cluster = start("pbft-sixteen", 16);
    let load = Load::through(&cluster, (13..=16).collect());
    load.await_more(ENOUGH);
    let fault = load.fault("kill -9 of five of sixteen, the primary among them");
    (1..=5).for_each(|node| cluster.kill(node));
    fault.recovered(ENOUGH);
    (1..=5).for_each(|node| cluster.start_node(node));
    cluster.await_all();
    load.finish(&cluster);
}

/// How long the primary is paused, as if another process had its core.
const PAUSE: std::time::Duration = std::time::Duration::from_millis(100);

/// A busy machine can prolong a pause beyond the other nodes' timeouts, so an occasional view change is
/// tolerated.
#[test]
fn full_tier_a_primary_that_stands_still_for_a_tenth_of_a_second_keeps_its_view() {
    const ROUNDS: usize = 7;
    let cluster = started(Cluster::init("pbft-pause", 4).alone());
    let load = Load::start(&cluster);
    load.await_more(ENOUGH);
    let keeps = |round: usize| {
        let primary = cluster.await_leader();
        let before = cluster.term(primary);
        let fault = load.fault(&format!("SIGSTOP of the primary of four for 100 ms, round {round}"));
        cluster.signal(primary, libc::SIGSTOP);
        std::thread::sleep(PAUSE);
        cluster.signal(primary, libc::SIGCONT);
        fault.recovered(ENOUGH);
        cluster.term(cluster.others(primary)[0]) == before
    };
    let kept = (1..=ROUNDS).filter(|round| keeps(*round)).count();
    println!("{kept} of {ROUNDS} views outlived a pause of 100 ms");
    assert!(ROUNDS - 2 <= kept, "{kept} of {ROUNDS} views outlived the pause");
    load.finish(&cluster);
}

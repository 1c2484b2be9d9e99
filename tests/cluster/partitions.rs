//! Tests network splits while clients record their history, which `load.finish` checks for linearizability.
//! Each node runs in its own network namespace (`start_apart`). `network.part` drops all packets between two
//! sets of nodes, and `network.mend` restores all links.
//!
//! Clients can always reach every node, so a node that is cut off gets requests that it must not answer.

use super::harness::Cluster;
use super::load::Load;
use super::root::Network;
use std::time::Duration;

/// The number of writes after a fault that shows that the cluster has recovered.
const ENOUGH: usize = 200;
/// The period of a flapping network. It is about the length of an election, so that cuts often interrupt one.
const FLAP: Duration = Duration::from_millis(150);

/// Sets up a network split, given the current leader.
type Cut = fn(&Network, &Cluster, usize);

const LEADER_ALONE: (&str, Cut) =
    ("the leader alone, cut off from the others", |network, cluster, leader| {
        network.part(&[leader], &cluster.others(leader));
    });
const LEADER_DEAF: (&str, Cut) = ("one way: the leader hears nobody", |network, cluster, leader| {
    cluster.others(leader).iter().for_each(|other| network.drop_packets(*other, leader));
});
const LEADER_MUTE: (&str, Cut) = ("one way: nobody hears the leader", |network, cluster, leader| {
    cluster.others(leader).iter().for_each(|other| network.drop_packets(leader, *other));
});

/// Applies each split in turn under load, waits until writes succeed again, and then ends the split. Each
/// split leaves a connected quorum.
fn run_splits(network: &Network, cluster: &Cluster, faults: &[(&str, Cut)]) {
    let load = Load::start(cluster);
    load.await_more(ENOUGH);
    for (name, cut) in faults {
        let leader = cluster.await_leader();
        let fault = load.fault(&format!("partition: {name}"));
        cut(network, cluster, leader);
        fault.recovered(ENOUGH);
        network.mend();
        cluster.await_all();
    }
    load.finish(cluster);
}

#[test]
fn network_splits_that_cut_off_the_leader_or_a_minority() {
    let Some(network) = Network::make(5) else { return };
    let cluster = Cluster::start_apart("parted", 5, &network, &[]);
    let faults: [(&str, Cut); 5] = [
        LEADER_ALONE,
        ("the leader and a follower, cut off from three", |network, cluster, leader| {
            let others = cluster.others(leader);
            network.part(&[leader, others[0]], &others[1..]);
        }),
        ("two followers, cut off from three", |network, cluster, leader| {
            let others = cluster.others(leader);
            network.part(&others[..2], &[leader, others[2], others[3]]);
        }),
        LEADER_DEAF,
        LEADER_MUTE,
    ];
    run_splits(&network, &cluster, &faults);
}

/// A group of four that tolerates one Byzantine node needs three connected nodes.
#[test]
fn network_splits_that_cut_off_a_pbft_primary_or_a_backup() {
    let Some(network) = Network::make(4) else { return };
    let cluster = Cluster::start_apart("parted-pbft", 4, &network, &["--protocol", "pbft"]);
    let backup: (&str, Cut) = ("a backup, cut off from three", |network, cluster, leader| {
        let others = cluster.others(leader);
        network.part(&others[..1], &[leader, others[1], others[2]]);
    });
    run_splits(&network, &cluster, &[LEADER_ALONE, backup, LEADER_DEAF, LEADER_MUTE]);
}

#[test]
fn a_flapping_network_split() {
    let Some(network) = Network::make(5) else { return };
    let cluster = Cluster::start_apart("flapping", 5, &network, &[]);
    let load = Load::start(&cluster);
    load.await_more(ENOUGH);
    let leader = cluster.await_leader();
    let mut fault = load.fault("partition: the leader cut off and back, ten times within 3 s; mended");
    for _ in 0..10 {
        network.part(&[leader], &cluster.others(leader));
        std::thread::sleep(FLAP);
        network.mend();
        std::thread::sleep(FLAP);
    }
    fault.majority_is_back();
    fault.recovered(ENOUGH);
    cluster.await_all();
    load.finish(&cluster);
}

//! Tests of Raft and Multi-Paxos leadership under message delays: a leader with timely links to a majority
//! keeps its role, and a leader is elected once the delays end.

use super::cluster::Cluster;
use crate::options::ProtocolName;
use quorate_core::base::{GROUP_ONE, Prng, ReadMode};
use quorate_core::wire::{Message, paxos, raft};

const PROTOCOLS: [ProtocolName; 2] = [ProtocolName::Raft, ProtocolName::MultiPaxos];

/// A cluster under load, and its leader.
fn loaded(protocol: ProtocolName, size: usize, seed: u64) -> (Cluster, usize) {
    let mut cluster = Cluster::new(protocol, size, seed, seed % 2 == 1);
    cluster.elect();
    cluster.run(400);
    cluster.writes = true;
    let leader = cluster.elect();
    cluster.run(100);
    (cluster, leader)
}

/// The term of a node, or the short form of its ballot.
fn term_of(cluster: &Cluster, node: usize) -> u64 {
    cluster.world.group(node, GROUP_ONE).expect("the node runs").status.term.get()
}

/// Tells every core that its links are up.
fn allow_quiescence(Cluster { world, .. }: &mut Cluster) {
    for node in 0..world.nodes.len() {
        let (now, all) = (world.nodes[node].local(world.now), crate::host::members(world.nodes.len()));
        world.shard(node, GROUP_ONE).expect("the node runs").links(now, all);
    }
}

/// Continues the run. No other node may lead, and `leader` may pause only for the round trip in which it
/// raises its own term.
fn keep(cluster: &mut Cluster, leader: usize, millis: u64) {
    let mut without_leader = 0;
    for _ in 0..millis {
        cluster.run(1);
        assert!(cluster.leaders().into_iter().all(|node| node == leader), "node {leader} was deposed");
        without_leader = if cluster.leaders().is_empty() { without_leader + 1 } else { 0 };
        assert!(without_leader < 10, "node {leader} has stepped down");
    }
}

fn assert_all_serve(cluster: &mut Cluster) {
    let before: Vec<u64> =
        (0..cluster.world.nodes.len()).map(|node| cluster.answers(node).served[0]).collect();
    (0..before.len()).for_each(|node| cluster.read(node, ReadMode::Linearizable));
    cluster.run(50);
    assert!((0..).zip(before).all(|(node, before)| before < cluster.answers(node).served[0]));
}

#[test]
fn no_delay_or_pause_of_a_minority_deposes_a_leader() {
    for (protocol, seed) in
        PROTOCOLS.into_iter().flat_map(|protocol| (0..4).map(move |seed| (protocol, seed)))
    {
        let (size, mut dice) = (3 + 2 * (seed as usize / 2), Prng::from_seed(seed));
        let (mut cluster, leader) = loaded(protocol, size, seed);
        let term = term_of(&cluster, leader);
        for _ in 0..12 {
            for slow in (1..=size / 2).map(|offset| (leader + offset) % size) {
                if dice.chance(1, 5) {
                    cluster.world.pause(slow, dice.below(400));
                }
                for other in 0..size {
                    let mut delay = || dice.chance(4, 5).then(|| 1 << dice.below(10));
                    cluster.delay(slow, other, delay());
                    cluster.delay(other, slow, delay());
                }
            }
            cluster.writes = dice.chance(1, 4);
            keep(&mut cluster, leader, dice.below(400));
        }
        cluster.world.end_outages();
        cluster.writes = false;
        keep(&mut cluster, leader, 1000);
        assert_eq!(term_of(&cluster, leader), term, "{protocol:?}, seed {seed}");
        assert_all_serve(&mut cluster);
    }
}

/// A majority grants a pre-vote while the leader is silent. The grant arrives when the leader has long been timely again.
#[test]
fn a_member_that_campaigns_on_late_pre_votes_does_not_depose_the_leader() {
    let is_grant: fn(&Message) -> bool = |message| match message {
        Message::Raft(raft::Message::VoteReply { pre, granted, .. }) => *pre && *granted,
        Message::Paxos(message) => matches!(message.kind, paxos::Kind::PreVoteReply { is_granted: true, .. }),
        _ => false,
    };
    for (protocol, seed) in
        PROTOCOLS.into_iter().flat_map(|protocol| (0..2).map(move |seed| (protocol, seed)))
    {
        let (mut cluster, leader) = loaded(protocol, 5, 2 * seed);
        let [late, a, b] = [1, 2, 3].map(|offset| (leader + offset) % 5);
        cluster.writes = false;
        cluster.run(20);
        let term = term_of(&cluster, leader);
        cluster.world.messages.holds = Some(is_grant);
        cluster.delay(leader, late, None);
        // Two followers miss the leader in turn, so it always has a majority.
        for silent in [a, b] {
            cluster.delay(leader, silent, None);
            keep(&mut cluster, leader, 400);
            cluster.delay(leader, silent, Some(1));
            keep(&mut cluster, leader, 60);
        }
        cluster.world.messages.holds = None;
        keep(&mut cluster, leader, 20);
        assert!(
            term < term_of(&cluster, late),
            "{protocol:?}, seed {seed}: the late grants start an election"
        );
        if seed % 2 == 1 {
            allow_quiescence(&mut cluster);
        }
        cluster.writes = true;
        cluster.world.end_outages();
        keep(&mut cluster, leader, 500);
        assert_eq!(term_of(&cluster, late), term_of(&cluster, leader));
        assert_all_serve(&mut cluster);
    }
}

#[test]
fn a_leader_is_elected_once_delays_end() {
    for (protocol, seed) in
        PROTOCOLS.into_iter().flat_map(|protocol| (0..4).map(move |seed| (protocol, seed)))
    {
        let (size, mut dice) = (3 + 2 * (seed as usize / 2), Prng::from_seed(seed));
        let (mut cluster, leader) = loaded(protocol, size, seed);
        let term = term_of(&cluster, leader);
        cluster.writes = false;
        // A quiescent leader could sleep through all the delays, so it loses its quorum first.
        cluster.isolate(leader);
        cluster.read(leader, ReadMode::Linearizable);
        cluster.run(500);
        for _ in 0..12 {
            for link in 0..size * size {
                cluster.delay(link / size, link % size, dice.chance(2, 3).then(|| 1 + dice.below(600)));
            }
            cluster.read(dice.below(size as u64) as usize, ReadMode::Linearizable);
            cluster.run(500);
        }
        cluster.world.end_outages();
        (0..size).for_each(|node| cluster.read(node, ReadMode::Linearizable));
        cluster.run(1000);
        cluster.elect();
        cluster.run(1000);
        let leader = cluster.elect();
        assert!(
            term < term_of(&cluster, leader),
            "{protocol:?}, seed {seed}: the delays have forced an election"
        );
        keep(&mut cluster, leader, 500);
        assert_all_serve(&mut cluster);
    }
}

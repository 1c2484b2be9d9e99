//! Tests of nodes with several threads.

use crate::full::counters::WRITE;
use crate::full::{Swarm, World};
use crate::options::{Options, ProtocolName};
use quorate_core::base::{GROUP_ONE, ReadMode};
use quorate_runtime::config::cores::Cores;
use std::time::Duration;

#[test]
fn several_front_ends_and_authenticators_keep_all_invariants_under_faults() {
    run_on_nine_cores([(2, ProtocolName::Pbft), (3, ProtocolName::Raft)]);
}

#[test]
fn full_tier_several_front_ends_and_authenticators_keep_all_invariants_in_the_other_layouts() {
    run_on_nine_cores([(1, ProtocolName::Raft), (4, ProtocolName::Pbft)]);
}

fn run_on_nine_cores(runs: [(u64, ProtocolName); 2]) {
    for (seed, protocol) in runs {
        let mut swarm = Swarm::of(seed, &Options { protocol, groups: 2 < seed, ..Options::of(seed) });
        swarm.configure = |config| config.placement.cores = Cores::Number(9);
        World::run_swarm(seed, swarm, 10_000);
    }
}

#[derive(Clone, Copy, PartialEq, Debug)]
enum Stalled {
    All,
    Leader,
    /// With one node down, the quorum needs the leader's votes.
    LeaderWithNodeDown,
}

/// Stalls the stores of some nodes for four seconds under load. Returns the terms of all nodes before and
/// after.
fn stall(protocol: ProtocolName, agents: &'static [&'static str], who: Stalled) -> [Vec<u64>; 2] {
    let options =
        Options { protocol, nodes: Some(4), faults: crate::options::Faults::NONE, ..Options::of(0) };
    let mut swarm = super::swarm(4, Vec::new());
    swarm.protocol = protocol;
    if let Some(mut pbft) = Swarm::of(0, &options).pbft {
        // The load fills this window in a second.
        (pbft.sizes.window, pbft.sizes.checkpoint_every, pbft.sizes.snapshot_every) = (64, 16, 128);
        (pbft.sizes.cache_entries_max, pbft.request_timeout) = (640, Duration::from_millis(400));
        swarm.fit(&pbft);
        swarm.pbft = Some(pbft);
    }
    swarm.configure = |config| config.placement.cores = Cores::Number(2);
    let mut world = World::new(1, swarm);
    let load = |world: &mut World, rounds| {
        for round in 0..rounds {
            if world.nodes[round % 4].instance.is_some() {
                world.count(round % 4, GROUP_ONE, (round % 3 == 0).then_some(ReadMode::Linearizable));
            }
            world.run_for(10);
        }
    };
    let terms = |world: &World| {
        Vec::from_iter(world.nodes.iter().flat_map(|it| &it.instance).map(|it| it.status.term.get()))
    };
    world.run_for(2000);
    load(&mut world, 40);
    let leader = world.nodes[0].instance.as_ref().unwrap().status.leader.get() as usize - 1;
    if who == Stalled::LeaderWithNodeDown {
        world.stop((leader + 1) % 4);
        load(&mut world, 40);
    }
    let before = terms(&world);
    for (names, rounds) in [(agents, 400), (&[], 100)] {
        for node in (0..4).filter(|node| who == Stalled::All || *node == leader) {
            world.nodes[node].instance.as_mut().unwrap().stalled = names;
            world.nudge(node);
        }
        load(&mut world, rounds);
    }
    let served = world.counters.answers(leader, GROUP_ONE).served[WRITE];
    load(&mut world, 40);
    assert!(served < world.counters.answers(leader, GROUP_ONE).served[WRITE], "{who:?} {}", world.standing());
    [before, terms(&world)]
}

#[test]
fn a_long_command_causes_no_election_if_the_store_has_its_own_thread() {
    for protocol in [ProtocolName::Raft, ProtocolName::MultiPaxos, ProtocolName::Pbft] {
        for who in [Stalled::All, Stalled::Leader, Stalled::LeaderWithNodeDown] {
            let [before, after] = stall(protocol, &["take", "store", "reply"], who);
            assert_eq!(before, after, "{protocol:?}, {who:?}");
        }
    }
    let [before, after] = stall(ProtocolName::Raft, &["take", "store", "reply", "replica"], Stalled::Leader);
    assert!(before < after, "on one thread it does");
}

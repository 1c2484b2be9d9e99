//! Scenarios for the read modes, under clock drift. Every read is checked: linearizable and lease reads for
//! linearizability, and bounded reads for their staleness bound. Each public scenario detects one canary (an
//! injected bug).

mod cluster;
mod expiry;
#[cfg(test)]
mod timing;

pub use expiry::a_deadline_passes_in_an_idle_group;

use crate::options::ProtocolName;
use cluster::{Cluster, SLOWEST};
use quorate_core::base::{GROUP_ONE, ReadMode};
use quorate_core::wire::{Message, raft};
use std::time::Duration;

/// The index of lease reads in the arrays of `Answers`. `BOUNDED` is that of bounded reads.
const LEASE: usize = 1;
const BOUNDED: usize = 2;

fn bounded(millis: u64) -> ReadMode {
    ReadMode::Bounded(Duration::from_millis(millis))
}

/// Three nodes under load, whose leader holds a lease. Returns the cluster and its nodes, the leader first.
fn leased(seed: u64) -> (Cluster, [usize; 3]) {
    lease(Cluster::new(ProtocolName::Raft, 3, seed, false))
}

fn lease(mut cluster: Cluster) -> (Cluster, [usize; 3]) {
    let leader = cluster.elect();
    (cluster.modes, cluster.writes) = (vec![ReadMode::Lease], true);
    cluster.run(60);
    assert!(0 < cluster.answers(leader).at_once[LEASE], "the leader serves reads under its lease");
    (cluster, [leader, (leader + 1) % 3, (leader + 2) % 3])
}

/// Continues the run and asserts that another node has served reads as the leader.
fn replace(cluster: &mut Cluster, old: usize) {
    cluster.run(900);
    let new = cluster.leaders().into_iter().find(|leader| *leader != old).expect("another node leads");
    assert!(0 < cluster.answers(new).at_once[LEASE]);
}

/// The leader's clock is as slow as the bound allows when it is cut off.
pub fn a_slow_leader_is_cut_off() {
    for seed in 0..3 {
        let (mut cluster, [leader, ..]) = leased(seed);
        cluster.set_rate(leader, SLOWEST);
        cluster.run(60);
        cluster.isolate(leader);
        replace(&mut cluster, leader);
    }
}

/// The last lease promises reach the leader when they have almost expired.
pub fn promises_arrive_late() {
    for seed in 0..3 {
        let (mut cluster, [leader, a, b]) = leased(seed);
        cluster.set_rate(leader, SLOWEST);
        [a, b].into_iter().for_each(|node| cluster.delay(node, leader, Some(120)));
        cluster.run(200);
        [a, b].into_iter().for_each(|node| cluster.delay(leader, node, None));
        cluster.run(120);
        cluster.isolate(leader);
        replace(&mut cluster, leader);
    }
}

/// `TimeoutNow` arrives after the leader has abandoned the transfer, and the leader does not hear of the
/// election.
pub fn a_transfer_takes_effect_late() {
    let (mut cluster, [leader, a, b]) = leased(0);
    cluster.world.messages.holds =
        Some(|message| matches!(message, Message::Raft(raft::Message::TimeoutNow { .. })));
    cluster.world.transfer(leader, GROUP_ONE, Some(a));
    cluster.run(400);
    assert_eq!(cluster.leaders(), [leader]);
    cluster.writes = false;
    cluster.run(10);
    cluster.world.messages.holds = None;
    cluster.writes = true;
    cluster.delay(a, leader, None);
    cluster.cut(leader, b);
    replace(&mut cluster, leader);
}

/// The lease depends on one follower, which restarts while the other one campaigns.
pub fn a_voter_restarts() {
    for phase in 0..4 {
        let (mut cluster, [leader, a, b]) = leased(0);
        cluster.writes = false;
        cluster.run(10);
        cluster.cut(leader, b);
        cluster.run(200 + 45 * phase);
        cluster.isolate(leader);
        cluster.restart(a);
        cluster.writes = true;
        replace(&mut cluster, leader);
    }
}

/// Like `a_voter_restarts`, after adaptive timeouts have raised the election timeouts of the leader and that
/// follower. The restart resets the follower's timeout.
pub fn a_voter_with_a_longer_timeout_restarts() {
    let (mut cluster, [leader, a, b]) = leased(0);
    cluster.writes = false;
    [leader, a].into_iter().for_each(|node| cluster.set_timeout(node, 1500));
    cluster.run(10);
    cluster.cut(leader, b);
    cluster.run(200);
    cluster.isolate(leader);
    cluster.restart(a);
    cluster.writes = true;
    replace(&mut cluster, leader);
}

/// Everything reaches one follower late, the replies to its read-index requests included.
pub fn a_follower_is_far_behind() {
    let (mut cluster, [leader, far, _]) = leased(0);
    cluster.modes = vec![bounded(100)];
    cluster.set_rate(far, SLOWEST);
    cluster.delay(leader, far, Some(140));
    cluster.run(800);
    assert!(0 < cluster.answers(far).served[BOUNDED]);
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::full::counters::Answers;
    use quorate_core::base::Prng;

    const LOCAL: usize = 3;

    #[test]
    #[cfg(feature = "canaries")]
    fn each_scenario_finds_its_canary_by_the_right_property() {
        use quorate_core::base::canary::{self, Canary};
        let scenarios: [(Canary, fn(), &str); 6] = [
            (Canary::LeaseIgnoresDrift, a_slow_leader_is_cut_off, "linearizability"),
            (Canary::LeaseFromAcknowledgement, promises_arrive_late, "linearizability"),
            (Canary::LeaseSurvivesTransfer, a_transfer_takes_effect_late, "linearizability"),
            (Canary::LeasePromiseForgotten, a_voter_restarts, "linearizability"),
            (Canary::LeaseOutlastsRestart, a_voter_with_a_longer_timeout_restarts, "linearizability"),
            (Canary::StalenessFromReply, a_follower_is_far_behind, "bounded-staleness"),
        ];
        for (bug, scenario, property) in scenarios {
            scenario();
            let found = crate::violation::catch(|| canary::with(bug, scenario));
            assert_eq!(found.map_err(|found| found.property), Err(property.to_string()), "{bug:?}");
        }
    }

    #[test]
    fn a_follower_on_the_minority_side_serves_local_reads_and_bounded_ones_within_their_bound() {
        let (mut cluster, [_, alone, _]) = leased(0);
        cluster.modes = vec![bounded(500), ReadMode::Local];
        cluster.set_rate(alone, SLOWEST);
        cluster.run(100);
        cluster.isolate(alone);
        let before = cluster.answers(alone).served;
        cluster.run(200);
        assert_eq!(cluster.answers(alone).served[BOUNDED], before[BOUNDED] + 20);
        cluster.run(2200);
        let node = cluster.answers(alone);
        assert!(0 < node.refused_stale && node.served[BOUNDED] <= before[BOUNDED] + 50);
        assert_eq!(node.served[LOCAL], before[LOCAL] + 240);
    }

    #[test]
    fn degrading_reads_outlast_a_network_split_until_their_bound() {
        let mode = ReadMode::Degrade(Duration::from_millis(2500));
        for is_leader in [false, true] {
            let (mut cluster, [leader, follower, _]) = leased(0);
            let alone = if is_leader { leader } else { follower };
            cluster.modes = vec![mode];
            cluster.run(100);
            assert_eq!(cluster.answers(alone).at_once[mode.index()], 0, "each read waits for a quorum");
            cluster.isolate(alone);
            let before = cluster.answers(alone).served[mode.index()];
            cluster.run(1000);
            let node = cluster.answers(alone);
            assert!(before + 100 <= node.served[mode.index()] && node.refused_stale == 0);
            cluster.run(2000);
            assert!(0 < cluster.answers(alone).refused_stale);
            cluster.world.end_outages();
            cluster.run(1500);
            let Answers { served, at_once, .. } = cluster.answers(alone);
            cluster.run(200);
            assert!(served < cluster.answers(alone).served && at_once == cluster.answers(alone).at_once);
        }
    }

    #[test]
    fn a_quiescent_group_holds_no_lease_and_only_reads_that_need_the_leader_wake_it() {
        let (mut cluster, [leader, follower, _]) = lease(Cluster::new(ProtocolName::Raft, 3, 0, true));
        cluster.read(follower, bounded(60_000));
        (cluster.modes, cluster.writes) = (Vec::new(), false);
        for (node, mode, wakes) in [
            (follower, ReadMode::Local, false),
            (follower, bounded(60_000), false),
            (follower, bounded(1000), true),
            (leader, ReadMode::Lease, true),
            (follower, ReadMode::Lease, true),
        ] {
            cluster.run(2000);
            let (sent, served) =
                (cluster.world.messages.sent[&GROUP_ONE], cluster.answers(node).served[mode.index()]);
            cluster.run(500);
            assert_eq!(cluster.world.messages.sent[&GROUP_ONE], sent, "the group is quiescent");
            cluster.read(node, mode);
            assert_eq!(cluster.answers(node).served[mode.index()], served + u64::from(!wakes), "{mode}");
            cluster.run(10);
            assert_eq!(
                (cluster.answers(node).served[mode.index()], sent < cluster.world.messages.sent[&GROUP_ONE]),
                (served + 1, wakes)
            );
        }
    }

    #[test]
    fn a_lease_saves_a_follower_one_of_two_round_trips() {
        let (mut cluster, [_, follower, _]) = leased(0);
        (cluster.modes, cluster.writes) = (Vec::new(), false);
        (0..9).for_each(|link| cluster.delay(link / 3, link % 3, Some(10)));
        cluster.run(100);
        let before = cluster.answers(follower).served;
        cluster.read(follower, ReadMode::Lease);
        cluster.read(follower, ReadMode::Linearizable);
        cluster.read(follower, ReadMode::Lease);
        cluster.run(25);
        let served = cluster.answers(follower).served;
        assert_eq!(served[..2], [before[0], before[1] + 1], "no lease answers the linearizable read");
        cluster.run(20);
        assert_eq!(cluster.answers(follower).served[..2], [before[0] + 1, before[1] + 2]);
    }

    #[test]
    fn every_mode_keeps_its_guarantee_under_random_faults() {
        let setting =
            |name, default| std::env::var(name).map_or(default, |text| text.parse().expect("a number"));
        let first: u64 = setting("QUORATE_SEED", 0);
        for seed in first..first + setting("QUORATE_READ_SEEDS", 4) {
            let (mut dice, size) = (Prng::from_seed(seed), 3 + 2 * (seed % 2));
            let mut cluster = Cluster::new(ProtocolName::Raft, size as usize, seed, false);
            cluster.modes = vec![ReadMode::Lease, bounded(20 + dice.below(400)), ReadMode::Local];
            cluster.modes.extend((seed % 3 == 0).then_some(ReadMode::Linearizable));
            cluster.writes = true;
            for _ in 0..20 {
                let other = dice.below(size) as usize;
                let leader = cluster.leaders().pop().filter(|_| dice.chance(2, 3));
                let node = leader.unwrap_or(dice.below(size) as usize);
                match dice.below(10) {
                    0 => cluster.isolate(node),
                    1 => cluster.delay(other, node, dice.chance(2, 3).then(|| 1 + dice.below(150))),
                    2 => cluster.world.pause(node, dice.below(1000)),
                    3 => cluster.restart(other),
                    4 => cluster.world.transfer(node, GROUP_ONE, Some(other)),
                    5 => cluster.set_rate(node, SLOWEST + dice.below(101 - SLOWEST)),
                    6 => cluster.set_timeout(other, 110 + dice.below(140)),
                    _ => cluster.world.end_outages(),
                }
                cluster.run(dice.below(300));
            }
            cluster.world.end_outages();
            cluster.run(1500);
            let before: Vec<_> = (0..size as usize).map(|node| cluster.answers(node).served).collect();
            cluster.run(500);
            let is_served = |node: usize| {
                (LEASE..=LOCAL).all(|mode| before[node][mode] < cluster.answers(node).served[mode])
            };
            assert!((0..size as usize).all(is_served), "seed {seed}");
        }
    }
}

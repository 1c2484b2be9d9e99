//! Hierarchical consensus in a simulated cluster of regions. Every node hosts the global group and its region's Raft group on one real shard,
//! and its clients write and read both.
//!
//! A [`Scenario`] injects faults and then heals them. Throughout, the checkers demand that the keys of every group are linearizable for the
//! clients of correct regions, that their nodes have equal states, and that no correct region contradicts itself.

mod attacks;
mod cluster;
mod consistency;
mod faults;
mod node;
#[cfg(test)]
mod tests;

use crate::violation::{self, Violation, hold};
use cluster::{Cluster, Shape};
use node::{GLOBAL, REGIONAL};
use quorate_core::base::Prng;
use quorate_core::protocol::bft::Attack;
use std::time::Duration;

const AVAILABILITY: &str = "availability";
const PROGRESS: &str = "progress";
/// How long a fault of a whole region may interrupt the others, and how long a healed cluster may take to recover, in seconds.
const RECOVERY_MAX: u64 = 30;

/// What happens to the cluster.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Scenario {
    /// Nothing.
    Calm,
    /// All nodes of the primary's region crash.
    RegionDown,
    /// The primary's region loses its links to the others.
    RegionCutOff,
    /// The primary's representative loses its links to the other regions, and keeps those within its own.
    RepresentativeCutOff,
    /// The first primary's region runs twice, and each copy talks to some of the others.
    RegionTwinned,
    /// The first primary's region makes this attack on the overlay, and forges Raft messages for the others.
    RegionAttacks(Attack),
    /// Representatives crash, pause, hand over or lose their followers, one after another.
    LeaderChanges,
    /// A representative fetches a state from another region, and crashes before its followers have it.
    TakeoverFromBehind,
    /// An era begins while the nodes that have its state are down. Later all nodes restart from snapshots between two checkpoints.
    NewEra,
    /// All these faults at random, with lost, late and repeated messages, and in most runs a Byzantine region.
    Mixed,
}

/// What a run has reached. Only correct regions count.
#[derive(Clone, Default, Debug, PartialEq)]
pub struct Outcome {
    /// The median time of a global write.
    pub global_write: Duration,
    /// The longest time of a regional write.
    pub regional_write_max: Duration,
    /// The longest delay between two regions.
    pub wan_delay_max: Duration,
    /// The global group's last slot.
    pub slots: u64,
    /// The overlay's last view.
    pub view: u64,
    /// How often a node began to represent its region.
    pub takeovers: u64,
    /// How many of those lacked the state of the overlay's low watermark or of their own store.
    pub takeovers_from_behind: u64,
    /// The states that followers have fetched.
    pub follower_transfers: u64,
    /// The states that representatives have fetched.
    pub representative_transfers: u64,
    /// The regional snapshots that leaders have sent.
    pub regional_snapshots: u64,
    /// The reads of the global group's log.
    pub log_reads: u64,
}

/// One run, which is a function of its arguments.
pub fn run(seed: u64, scenario: Scenario) -> Result<Outcome, Violation> {
    violation::catch(|| play(seed, scenario))
}

fn play(seed: u64, scenario: Scenario) -> Outcome {
    let mut prng = Prng::from_seed(seed);
    let mut cluster = Cluster::new(Shape::draw(&mut prng, scenario), prng);
    if scenario == Scenario::NewEra {
        cluster.begin_era();
    }
    cluster.await_service(|_| true);
    match scenario {
        Scenario::Calm => calm(&mut cluster),
        Scenario::RegionDown | Scenario::RegionCutOff => region_fails(&mut cluster, scenario),
        Scenario::RepresentativeCutOff => {
            let node = cluster.representative(cluster.primary_region()).expect("the primary has served");
            cluster.cut_from_wan(node);
            cluster.await_service(|_| true);
        }
        Scenario::RegionTwinned | Scenario::RegionAttacks(_) => {
            for _ in 0..4 {
                cluster.shuffle_twins();
                cluster.run(500);
                cluster.await_service(|_| true);
            }
        }
        Scenario::LeaderChanges => (0..10).for_each(|_| cluster.change_a_leader()),
        Scenario::TakeoverFromBehind => {
            cluster.depose_after_transfer(1);
            cluster.run(3000);
        }
        Scenario::NewEra => {
            cluster.change_a_leader();
            cluster.restart_from_present_states();
        }
        Scenario::Mixed => (0..16).for_each(|_| cluster.inject_any()),
    }
    cluster.heal();
    cluster.await_service(|_| true);
    cluster.await_rest();
    cluster.outcome()
}

/// The run that finds the canaries. Panics with what it finds.
pub fn leaders_change() {
    play(0, Scenario::LeaderChanges);
}

fn calm(cluster: &mut Cluster) {
    cluster.run(1000);
    cluster.forget_latencies();
    cluster.run(4000);
}

/// The other regions serve all keys. A region that is cut off serves its own, and no global ones.
fn region_fails(cluster: &mut Cluster, scenario: Scenario) {
    let region = cluster.primary_region();
    match scenario {
        Scenario::RegionDown => cluster.crash_region(region),
        _ => cluster.cut_off(region),
    }
    cluster.await_service(|other| other != region);
    cluster.run(1000);
    let before = [GLOBAL, REGIONAL].map(|class| cluster.answered_in(region, class));
    // Long enough for the others to compact their logs, so the region returns by a state transfer.
    cluster.run(4000);
    cluster.await_service(|other| other != region);
    let [global, regional] =
        [GLOBAL, REGIONAL].map(|class| cluster.answered_in(region, class) - before[class]);
    hold!(AVAILABILITY, global == 0, "region {region} alone has answered {global} global requests");
    let is_served = 0 < regional || scenario == Scenario::RegionDown;
    hold!(AVAILABILITY, is_served, "region {region} does not serve its own keys without the others");
}

impl Cluster {
    /// Runs until every correct node of the chosen regions has answered a new write and a new read of both classes.
    fn await_service(&mut self, is_chosen: impl Fn(usize) -> bool) {
        let since = self.now;
        let waiting = |cluster: &Cluster| {
            let mut chosen = cluster.correct().filter(|node| is_chosen(node.region));
            chosen.find(|node| !node.has_served_since(since)).map(|node| node.describe())
        };
        for _ in 0..RECOVERY_MAX * 10 {
            self.run(100);
            if waiting(self).is_none() {
                return;
            }
        }
        hold!(
            AVAILABILITY,
            false,
            "no service for {RECOVERY_MAX} s at {}",
            waiting(self).unwrap_or_default()
        );
    }

    /// Stops the clients. All correct nodes reach one state, keep a bounded regional log, and quiesce if they may.
    fn await_rest(&mut self) {
        self.has_load = false;
        let restless = |cluster: &Cluster| {
            let last = cluster.correct().map(|node| node.replicas[GLOBAL].machine.applied).max();
            let must_quiesce = cluster.shape.has_links && cluster.shape.byzantine.is_none();
            let is_restless = |node: &&node::Node| {
                Some(node.replicas[GLOBAL].machine.applied) < last
                    || (must_quiesce && node.shard.awake().len() != 0)
            };
            cluster.correct().find(is_restless).map(|node| node.describe())
        };
        for _ in 0..RECOVERY_MAX * 2 {
            self.run(500);
            if restless(self).is_none() {
                return self.correct().for_each(|node| node.check_log_is_bounded());
            }
        }
        hold!(PROGRESS, false, "behind or awake: {}", restless(self).unwrap_or_default());
    }
}

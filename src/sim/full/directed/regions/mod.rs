//! Scenarios for hierarchical consensus under faults of nodes and of whole regions.
//!
//! Each region runs Raft among its nodes. Its leader, the *representative*, acts for it in the *overlay*, a
//! PBFT group whose replicas are the regions. An *era* is the period between two protocol switches of a
//! group.
//!
//! A [`Scenario`] injects faults and then heals them. Throughout, the checkers require that the keys of every
//! group are linearizable for the clients of correct regions, that their nodes have equal states, and that no
//! correct region contradicts itself.

mod cluster;
#[cfg(test)]
mod tests;

use crate::full::era_stops::EraStops;
use crate::full::world::{MS, World};
use crate::violation::{self, Violation, hold};
use cluster::{Cluster, GLOBAL, SNAPSHOT_EVERY, regional};
use quorate_catalog::Catalog;
use quorate_catalog::switch::Era;
use quorate_consensus::bft::Attack;
use quorate_core::base::lock;
use std::sync::Arc;
use std::time::Duration;

const AVAILABILITY: &str = "availability";
const SAFETY: &str = "state-machine-safety";

/// The faults of a run.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Scenario {
    /// No faults.
    Calm,
    /// All nodes of the primary's region crash.
    RegionDown,
    /// The primary's region loses its links to the others.
    RegionCutOff,
    /// The primary's representative loses its links to the other regions, and keeps those within its own.
    RepresentativeCutOff,
    /// The first primary's region runs twice, and each copy talks to some of the others.
    RegionTwinned,
    /// The first primary's region runs this attack on the overlay, and forges Raft messages for the others.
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

/// The statistics of a run. Only correct regions count.
#[derive(Clone, Default, Debug, PartialEq)]
pub struct Outcome {
    /// The median latency of a global write.
    pub global_write: Duration,
    /// The maximum latency of a regional write.
    pub regional_write_max: Duration,
    /// The longest delay between two regions.
    pub wan_delay_max: Duration,
    /// The global group's last slot.
    pub slots: u64,
    /// The overlay's last view.
    pub view: u64,
    /// How often a node began to represent its region.
    pub takeovers: u64,
    /// Takeovers in which the new representative's overlay replica had executed less than its low watermark,
    /// or less than the node's own store.
    pub takeovers_from_behind: u64,
    /// State transfers to followers.
    pub follower_transfers: u64,
    /// State transfers to representatives.
    pub representative_transfers: u64,
    /// The regional snapshots that leaders have sent.
    pub regional_snapshots: u64,
    /// The reads of the global group's log.
    pub log_reads: u64,
}

/// One deterministic run.
pub fn run(seed: u64, scenario: Scenario) -> Result<Outcome, Violation> {
    violation::catch(|| play(seed, scenario))
}

/// The run that detects the canaries (injected bugs). Panics with the violation.
pub fn leaders_change() {
    let mut cluster = Cluster::new(0, Scenario::LeaderChanges);
    cluster.run(600);
    [false, true].into_iter().for_each(|is_committed| cluster.depose_during_write(is_committed));
}

fn play(seed: u64, scenario: Scenario) -> Outcome {
    let mut cluster = Cluster::new(seed, scenario);
    if scenario == Scenario::NewEra {
        cluster.begin_era_with_few_states();
    }
    cluster.await_service(|_| true);
    let primary = cluster.primary_region();
    match scenario {
        Scenario::Calm => {
            cluster.world.counters.groups.values_mut().for_each(|counter| counter.write_times.clear());
            cluster.run(3000);
        }
        Scenario::RegionDown | Scenario::RegionCutOff => cluster.fail_region(primary, scenario),
        Scenario::RepresentativeCutOff => {
            let node = cluster.world.representative(primary).expect("the primary has served");
            cluster.world.cut_node(node, true);
            cluster.await_service(|_| true);
        }
        Scenario::RegionTwinned | Scenario::RegionAttacks(_) => {
            for _ in 0..if scenario == Scenario::RegionTwinned { 4 } else { 2 } {
                cluster.world.shuffle_twins();
                cluster.await_service(|_| true);
            }
        }
        Scenario::LeaderChanges => (0..10).for_each(|_| cluster.change_a_leader()),
        Scenario::TakeoverFromBehind => {
            cluster.depose_after_transfer(0);
            cluster.run(3000);
        }
        Scenario::NewEra => {
            cluster.change_a_leader();
            cluster.restart_from_stopped_states();
        }
        Scenario::Mixed => (0..16).for_each(|_| cluster.inject_any()),
    }
    cluster.world.calm();
    cluster.await_service(|_| true);
    cluster.finish()
}

impl Cluster {
    /// Stops or cuts off a region. The other regions must serve all keys. A region that is cut off must serve
    /// its own keys, and no global ones.
    fn fail_region(&mut self, region: usize, scenario: Scenario) {
        match scenario {
            Scenario::RegionDown => self.world.stop_region(region),
            _ => self.world.cut_off(region),
        }
        self.await_service(|other| other != region);
        let answered = |Cluster { world, .. }: &Cluster| {
            [GLOBAL, regional(region)].map(|group| {
                let nodes = world.nodes_of(region).into_iter();
                nodes.flat_map(|node| world.counters.answers(node, group).served).sum::<u64>()
            })
        };
        let before = answered(self);
        // Long enough for the others to compact their logs, so the region returns by a state transfer.
        self.run(5000);
        self.await_service(|other| other != region);
        let after = answered(self);
        hold!(AVAILABILITY, before[0] == after[0], "region {region} alone has answered global requests");
        let is_served = before[1] < after[1] || scenario == Scenario::RegionDown;
        hold!(AVAILABILITY, is_served, "region {region} does not serve its own keys without the others");
    }

    fn any_region(&mut self) -> usize {
        self.world.prng.below(self.world.swarm.regions as u64) as usize
    }

    /// Deposes a representative, most often the primary's, and heals the cluster a little later.
    fn change_a_leader(&mut self) {
        let region = if self.world.prng.chance(2, 3) { self.primary_region() } else { self.any_region() };
        self.world.depose(region);
        let (during, after) = (400 + self.world.prng.below(1200), self.world.prng.below(600));
        self.run(during);
        self.world.end_outages();
        self.run(after);
    }

    /// Cuts the primary's representative off from its own region during a write: before it assigns a slot or,
    /// with `is_committed`, when only it knows that the assignment is committed.
    fn depose_during_write(&mut self, is_committed: bool) {
        let region = self.primary_region();
        self.has_load = false;
        self.run(400);
        let (node, world) = (self.world.representative(region).expect("it has had time"), &mut self.world);
        let commit = |world: &mut World| world.hierarchical(node).map(|core| core.region().commit());
        let (before, until) = (commit(world), world.now + 100 * MS);
        world.count(node, GLOBAL, None);
        while is_committed && commit(world) == before && world.now < until {
            world.tick();
        }
        world.cut_node(node, false);
        world.nodes_of(region).into_iter().for_each(|other| world.count(other, GLOBAL, None));
        self.run(800);
        self.world.end_outages();
        self.run(600);
    }

    /// Injects one fault and runs for a while. Faults accumulate until the cluster is healed.
    fn inject_any(&mut self) {
        let (region, world) = (self.any_region(), &mut self.world);
        match world.prng.below(12) {
            0..6 => world.harm_region(),
            6 => {
                (world.swarm.unreliable_per_mille, world.swarm.slow) = (10 + world.prng.below(60), 50);
            }
            7 => self.depose_after_transfer(region),
            8 if world.prng.chance(1, 3) => (0..world.nodes.len()).for_each(|node| world.crash(node, true)),
            _ => world.calm(),
        }
        self.world.shuffle_twins();
        let millis = if self.world.prng.chance(1, 5) { 5000 } else { 100 + self.world.prng.below(1000) };
        self.run(millis);
    }

    /// A region falls far behind. Its representative fetches a state, and crashes before its followers have that state.
    fn depose_after_transfer(&mut self, region: usize) {
        self.world.calm();
        self.world.cut_off(region);
        self.run(8000);
        self.world.end_outages();
        for _ in 0..5000 {
            self.world.run_for(1);
            let Some(node) = self.world.representative(region) else { continue };
            let is_behind = |other| self.applied(other) + SNAPSHOT_EVERY / 2 < self.applied(node);
            if self.world.nodes_of(region).into_iter().any(is_behind) {
                // Time for the region to commit the record of the new checkpoint.
                (0..self.world.prng.below(40)).for_each(|_| self.world.tick());
                return self.world.stop(node);
            }
        }
    }

    /// Gives every node the next catalog, which begins an era of the global class, or else ends the switch to it.
    fn advance_era(&mut self) {
        let mut next = Catalog::clone(&self.world.catalog());
        let class = &mut next.classes[1];
        if class.era.previous.take().is_none() {
            let (number, epoch) = (class.era.number + 1, class.era.epoch + 1);
            class.era = Era { number, epoch, previous: Some(Arc::new(class.clone())), ..Era::default() };
        }
        next.version += 1;
        next.sign(&crate::full::node::operator_key());
        for node in 0..self.world.nodes.len() {
            let instance = self.world.nodes[node].instance.as_ref().expect("all nodes run");
            instance.directory.offer(next.clone()).expect("the catalog is valid");
            self.world.nudge(node);
        }
    }

    /// Begins an era whose initial state only region 0 and one node each of regions 1 and 2 have. The other
    /// nodes form a quorum of regions, and run alone at first.
    fn begin_era_with_few_states(&mut self) {
        let (with, without): (Vec<usize>, Vec<usize>) =
            (0..self.world.nodes.len()).partition(|node| self.world.region_of(*node) == 0 || *node < 3);
        without.iter().for_each(|node| lock(&self.world.messages.ports[node]).stalls_stores = true);
        let handover =
            |cluster: &Cluster, node| cluster.world.group(node, GLOBAL).expect("it runs").handover.clone();
        // Let the checker accept that the switch ends as if four more nodes had reached the stop slot, the
        // old era's last.
        (self.world.checks.era_stops, self.has_load) = (EraStops::new(4), false);
        self.advance_era();
        self.wait_until("seal", |cluster, node| {
            without.contains(&node) || handover(cluster, node).state().stop_slot.is_some()
        });
        self.world.network.split(with.iter().map(|node| 1 << node).sum());
        self.advance_era();
        self.wait_until("begin the era", |cluster, node| handover(cluster, node).core_era() == 1);
        self.run(100);
        with.iter().for_each(|node| self.world.stop(*node));
        without.iter().for_each(|node| self.world.crash(*node, false));
        self.has_load = true;
        self.run(4000);
        let applied = without.iter().map(|node| self.applied(*node)).max();
        hold!(SAFETY, applied == Some(0), "nodes without the state have decided slot {applied:?}");
        self.world.end_outages();
    }

    /// Begins a protocol switch, which stops the log, and restarts each node as soon as it has saved its
    /// final state. That snapshot, unlike the usual ones, need not be at a checkpoint.
    fn restart_from_stopped_states(&mut self) {
        self.await_service(|_| true);
        self.advance_era();
        let mut running = Vec::from_iter(0..self.world.nodes.len());
        for _ in 0..2000 {
            self.world.run_for(1);
            let has_saved = |node: &mut usize| {
                let group = self.world.group(*node, GLOBAL).expect("it runs");
                group.handover.state().stop_slot.is_some_and(|stop_slot| stop_slot <= group.handover.saved())
            };
            let saved: Vec<usize> = running.extract_if(.., has_saved).collect();
            saved.into_iter().for_each(|node| self.world.crash(node, true));
        }
        assert!(running.len() < self.world.nodes.len(), "no node has saved its sealed state");
    }
}

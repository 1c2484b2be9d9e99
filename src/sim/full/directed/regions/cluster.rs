//! [`Cluster`]: a world of regions, whose clients write and read the global group and their region's Raft group on every node.

use super::{Outcome, Scenario};
use crate::full::counters::WRITE;
use crate::full::inspect::id;
use crate::full::{Pbft, Swarm, World};
use crate::options::{Faults, Options};
use crate::violation::{fail, hold};
use quorate_catalog::Definition;
use quorate_consensus::bft::Attack;
use quorate_consensus::{ProtocolExt, ProtocolKind, pbft};
use quorate_core::base::{Arrange, GroupId, Prng, ReadMode};
use std::time::Duration;

const AVAILABILITY: &str = "availability";
const BOUNDED: &str = "bounded-wal";

pub(super) const GLOBAL: GroupId = GroupId(2);
/// The region that is the primary of the first view.
pub(super) const FIRST: usize = 1;
pub(super) const SNAPSHOT_EVERY: u64 = 32;
/// Clients send a request of each class this often, in milliseconds.
const LOAD_EVERY: u64 = 50;
/// How long a fault of a whole region may interrupt the others, and how long a healed cluster may take to recover, in seconds.
const RECOVERY_MAX: u64 = 30;

pub(super) struct Cluster {
    pub world: World,
    pub has_load: bool,
    /// The number of rounds of load so far, which selects the next node.
    turn: usize,
}

/// The Raft group of a region's own keys.
pub(super) fn regional(region: usize) -> GroupId {
    GroupId(GLOBAL.0 + 1 + region as u32)
}

fn draw_swarm(prng: &mut Prng, scenario: Scenario) -> Swarm {
    let drawn = Pbft::draw(prng, 4, &Options { faults: Faults::NONE, ..Options::of(0) });
    let mut pick = |choices: &[usize]| choices[prng.below(choices.len() as u64) as usize];
    let (regions, size) =
        if scenario == Scenario::Mixed { (pick(&[4, 4, 4, 5]), pick(&[3, 3, 3, 1])) } else { (4, 3) };
    let regional = (0..regions).map(|region| Definition {
        nodes: Some((0..size).map(|rank| id(region + rank * regions)).collect()),
        ..Definition::new(format!("r{region}"), ProtocolKind::Raft, format!("r{region}:"))
    });
    let global = Definition::new("global", ProtocolKind::Hierarchical, "global:");
    let mut swarm =
        crate::full::directed::swarm(regions * size, [global].into_iter().chain(regional).collect());
    let must_transfer =
        matches!(scenario, Scenario::RegionDown | Scenario::RegionCutOff | Scenario::TakeoverFromBehind);
    let sizes = pbft::Sizes {
        window: SNAPSHOT_EVERY / 2,
        checkpoint_every: 4,
        snapshot_every: SNAPSHOT_EVERY,
        snapshot_bytes: u64::MAX,
        proposals_max: 64,
        message_bytes_max: 256 << 10,
        origin_batches_max: 512,
        // A large cache lets a region catch up without a state transfer.
        cache_entries_max: if must_transfer { 8 } else { pick(&[8, 1024]) },
    };
    swarm.allow_byzantine_classes(Pbft {
        sizes,
        verify: false,
        verifies_ahead: false,
        request_timeout: Duration::from_millis(400),
        ..drawn
    });
    (swarm.regions, swarm.wan_us, swarm.delay_us) = (regions, 10_000, 200);
    (swarm.raft.tail_bytes, swarm.raft.snapshot_keep) = (pick(&[128, 1 << 20]), pick(&[1, 7, 30]) as u64);
    (swarm.raft.chunk_bytes, swarm.file_delay) = (1024, Duration::from_millis(pick(&[2, 50]) as u64));
    swarm
}

impl Cluster {
    pub fn new(seed: u64, scenario: Scenario) -> Cluster {
        let prng = &mut Prng::from_seed(seed);
        let mut swarm = draw_swarm(prng, scenario);
        let any = Attack::ALL[[1, 2, 3, 7, 8, 9, 10, 11, 12, 15][prng.below(10) as usize]];
        let byzantine = match scenario {
            Scenario::RegionTwinned => Some(None),
            Scenario::RegionAttacks(attack) => Some(Some(attack)),
            Scenario::Mixed => [None, Some(None), Some(Some(any))][prng.below(3) as usize],
            _ => None,
        };
        swarm.byzantine_region = byzantine.map(|_| FIRST);
        let mut world = World::new(seed, swarm);
        byzantine.into_iter().for_each(|attack| world.corrupt_region(attack));
        world.run_for(500);
        Cluster { world, has_load: true, turn: 0 }
    }

    /// Runs for `millis` milliseconds. The nodes take turns, and write and read in alternate rounds.
    pub fn run(&mut self, millis: u64) {
        for _ in 0..millis.div_ceil(LOAD_EVERY) {
            self.world.run_for(LOAD_EVERY);
            self.turn += 1;
            let (round, node) = (self.turn / self.world.swarm.nodes, self.turn % self.world.swarm.nodes);
            for group in self.groups_of(node).into_iter().filter(|_| self.has_load) {
                self.world.count(node, group, ((round + node) % 2 == 1).then_some(ReadMode::Linearizable));
            }
        }
    }
    fn groups_of(&self, node: usize) -> [GroupId; 2] {
        [GLOBAL, regional(self.world.region_of(node))]
    }
    fn correct(&self) -> Vec<usize> {
        (0..self.world.nodes.len()).filter(|node| !self.world.is_byzantine(*node)).collect()
    }
    pub fn applied(&self, node: usize) -> u64 {
        self.world.group(node, GLOBAL).map_or(0, |group| group.store.applied.get())
    }
    fn view(&mut self) -> u64 {
        let views = self
            .correct()
            .into_iter()
            .filter_map(|node| Some(self.world.hierarchical(node)?.standing().term));
        views.max().unwrap_or(0)
    }
    pub fn primary_region(&mut self) -> usize {
        (FIRST + self.view() as usize) % self.world.swarm.regions
    }

    /// Runs until `holds` for every correct node.
    pub fn wait_until(&mut self, what: &str, holds: impl Fn(&mut Cluster, usize) -> bool) {
        for waited in 0.. {
            self.run(LOAD_EVERY);
            let Some(node) = self.correct().into_iter().find(|node| !holds(self, *node)) else { return };
            if RECOVERY_MAX * 1000 < waited * LOAD_EVERY {
                fail(
                    AVAILABILITY,
                    format_args!("node {} does not {what}\n{}", node + 1, self.world.standing()),
                );
            }
        }
    }

    /// Runs until every node of the chosen regions has answered a new write and a new read of both classes.
    pub fn await_service(&mut self, is_chosen: impl Fn(usize) -> bool) {
        let since = self.world.now;
        self.wait_until("serve", |cluster, node| {
            let began =
                cluster.groups_of(node).map(|group| cluster.world.counters.answers(node, group).began);
            !is_chosen(cluster.world.region_of(node))
                || began.iter().all(|began| since < began[0].min(began[WRITE]))
        });
    }

    /// Stops the clients. Checks that all correct nodes converge, keep a bounded regional log, and quiesce
    /// unless a region is Byzantine.
    pub fn finish(mut self) -> Outcome {
        self.has_load = false;
        self.wait_until("catch up and rest", |Cluster { world, .. }, node| {
            world.checks.are_equal(&world.nodes, &[node], |_, _| false)
                && (world.regions.byzantine.is_some() || !world.is_awake(node, GLOBAL))
        });
        // A global slot takes up to six entries of the regional log. PBFT keeps 16 snapshots' worth of log
        // for a lagging peer, and a Byzantine region may lag forever. PBFT also keeps two more snapshots
        // until they are stable.
        let snapshots = if self.world.regions.byzantine.is_some() { 16 + 2 } else { 4 };
        for node in self.correct() {
            let raft = self.world.hierarchical(node).expect("it runs").region();
            let entries = raft.last().0 - raft.log().compacted().slot.0;
            hold!(
                BOUNDED,
                entries <= 6 * snapshots * SNAPSHOT_EVERY,
                "node {} has {entries} regional entries",
                node + 1
            );
        }
        let (slots, view) = (self.applied(0), self.view());
        let World { counters, regions, swarm, .. } = &mut self.world;
        let mut times = counters.groups.remove(&GLOBAL).unwrap_or_default().write_times;
        times.arrange();
        let regional_times = counters.groups.values().flat_map(|counter| &counter.write_times);
        let transfers = |by: bool| regions.transfers.values().filter(|represents| **represents == by).count();
        Outcome {
            global_write: times[times.len() / 2],
            regional_write_max: regional_times.copied().max().unwrap_or_default(),
            wan_delay_max: Duration::from_nanos(swarm.distance(swarm.regions - 2, swarm.regions - 1)),
            slots,
            view,
            takeovers: regions.takeovers.len() as u64,
            takeovers_from_behind: regions.takeovers.iter().filter(|is_behind| **is_behind).count() as u64,
            follower_transfers: transfers(false) as u64,
            representative_transfers: transfers(true) as u64,
            regional_snapshots: regions.regional_snapshots,
            log_reads: regions.log_reads,
        }
    }
}

//! The scenario of `quorate sim --operations`: classes of all seven protocols, regions, reads in every mode,
//! and an operator that uses every command.
//!
//! The seed draws 3 to 12 nodes, four regions or none, the protocol of group 1, an eventually consistent
//! class, and classes of the other six protocols. Clients use every class at any node, and read in every
//! mode. An operator runs one command after another, each in a simulated process that talks to the admin
//! endpoints:
//!
//! - It adds, promotes, removes and replaces nodes, and the members of single classes. Many requests are
//!   invalid, and some are dry runs.
//! - It resizes and rebalances classes, switches protocols, rotates the keys of nodes, changes quotas, and
//!   drains and restarts nodes. In a quarter of the runs, a second operator creates and drops classes.
//! - It destroys a node, and replaces it by hand or leaves that to healing and a spare.
//! - It takes backups. Each is loaded and checked, and the last one is restored into a new cluster, which
//!   must take writes.
//!
//! With the fault `crash`, a third of these processes get a time at which they are killed. The operator then
//! repeats, resumes or cancels the change. With `crash` and `partition`, nodes and regions stay down or cut
//! off for seconds. With `delay`, single messages are lost, repeated and reordered. With `bit-flip`, writes
//! to all logs are corrupted, misdirected or lost at once (`damage`). With `disk-full`, the free space of
//! disks also falls to their reserve. If Byzantine faults are on, a Byzantine-tolerant cluster without
//! regions has one faulty node. If cluster-wide crashes are on, a new cluster is forced from the files that a
//! power failure would leave. The nodes compare their replicas, and a class may get large values, which it
//! evicts.
//!
//! The run adds these properties:
//!
//! - `a refusal changes nothing`: After a refusal or a dry run, the members and the catalog are as before.
//!   This is checked while nobody else can change them.
//! - `operations finish`: Within 120 s after the faults, no change is unfinished, and a destroyed node is
//!   replaced. A command that succeeds has had its effect.
//! - `backups are complete`: A backup has every write that was acknowledged before it began, apart from the
//!   gaps that it names.
//! - `a forced cluster is complete`: It has every acknowledged write, and no partial transaction.
//! - `local writes are handed over`, and `queued writes run once`: This includes the writes of a node that
//!   was removed, or was away during a resize.
//! - `large values are whole`, and `equal replicas agree`.
//! - `renewed keys stay`: A key of the eventual class whose renewal was acknowledged outlives its earlier
//!   deadline on every replica.
//!
//! Eventual and queued writes may be lost only with a node that was destroyed or cannot start, and with a
//! replica that had to start again from an empty state.

use super::counters::WRITE;
use super::event::Event;
use super::inspect::{id, index};
use super::messages::Carried;
use super::world::World;
use super::{GroupMix, MemberMix, Pbft, Swarm};
use crate::options::{Fault, Faults, Options, ProtocolName};
use crate::violation::hold;
use quorate_catalog::change::BYZANTINE_MEMBERS_MIN;
use quorate_catalog::{Class, Definition};
use quorate_consensus::ProtocolKind;
use quorate_core::base::{Arrange, GroupId, NodeSet, Prng, ReadMode};
use quorate_replica::sizes::Sizes;
use quorate_resp::coordination::is_transactional;
use quorate_runtime::config::{Healing, HealingMode};
use std::time::Duration;

const PROGRESS: &str = "progress after healing";

const REGIONS: usize = 4;
const SPARES: usize = 4;
/// The longest time between two batches of the load.
const LOAD_US: u64 = 60_000;

fn pick<T: Copy>(prng: &mut Prng, choices: &[T]) -> T {
    choices[prng.below(choices.len() as u64) as usize]
}

impl Swarm {
    pub(super) fn of_operations(seed: u64, options: &Options) -> Swarm {
        use ProtocolName::*;
        let prng = &mut Prng::from_seed(seed);
        let (nodes, regions) =
            pick(prng, &[(3, 0), (4, 0), (4, 0), (5, 0), (5, 0), (4, REGIONS), (5, REGIONS), (8, REGIONS)]);
        let nodes = options.nodes.unwrap_or(if nodes == 8 { pick(prng, &[8, 12]) } else { nodes });
        let mut swarm = Swarm {
            regions: if REGIONS <= nodes { regions } else { 0 },
            ..Swarm::draw_faults(prng, options)
        };
        swarm.wan_us = if 0 < swarm.regions { pick(prng, &[0, 3000]) } else { 0 };
        let protocols = [Raft, Raft, Raft, Paxos, MultiPaxos, Pbft, Honeybadger];
        let drawn = pick(prng, &protocols[..if BYZANTINE_MEMBERS_MIN <= nodes { 7 } else { 5 }]);
        swarm.protocol = if options.protocol == Raft { drawn } else { options.protocol };
        let pause_us = pick(prng, &[50_000, 500_000]);
        (swarm.nodes, swarm.members) = (nodes + SPARES, Some(MemberMix { initial: nodes, pause_us }));
        swarm.groups = Some(GroupMix {
            shards: pick(prng, &[1, 1, 1, 2]),
            partitions: pick(prng, &[1, 1, 1, 2]),
            protocol: swarm.protocol,
            operators: pick(prng, &[0, 0, 0, 1]),
            pause_us,
            switches: true,
            ..GroupMix::of(swarm.draw_classes(prng))
        });
        let mut pbft = draw_pbft(prng, nodes, options);
        swarm.draw_risks(&mut Prng::from_seed(seed.rotate_left(23) ^ 4), &mut pbft, options);
        swarm.pbft = swarm.protocol.capabilities().is_byzantine().then(|| pbft.clone());
        swarm.allow_byzantine_classes(pbft);
        swarm.configure = |config| {
            let (replace_after, cooldown) = (Duration::from_secs(3), Duration::from_secs(1));
            config.healing = Healing { mode: HealingMode::Act, replace_after, cooldown, ..Healing::OFF };
            config.store.compare_interval = Duration::from_secs(1);
        };
        swarm
    }

    /// Draws the faults and workloads that put stored data at risk.
    fn draw_risks(&mut self, prng: &mut Prng, pbft: &mut Pbft, options: &Options) {
        let mut when = |fault, chances: &[u64]| pick(prng, chances) * u64::from(options.faults.has(fault));
        (self.damage, self.short) =
            (when(Fault::BitFlip, &[0, 0, 10, 30]), when(Fault::DiskFull, &[0, 0, 10]));
        (self.force, self.repairs) = (when(Fault::Blackout, &[0, 10]), 0 < self.damage);
        if self.repairs {
            // Make some values long. A short record body is repaired from the log's own mirror, and only a
            // long one from another node.
            self.ballast = self.ballast.max(600);
        }
        self.has_large_values = prng.chance(1, 4);
        if self.has_large_values {
            self.sizes.body_max = 72 << 10;
        }
        if self.protocol.capabilities().is_byzantine() && self.regions == 0 {
            pbft.corrupt(prng, self.initial(), &Options { protocol: self.protocol, ..*options });
        }
    }

    /// Draws the fault rates and the load. An operation takes seconds, so faults are rarer and the load is
    /// lighter than in other runs. No disk loses the last copy of an entry.
    fn draw_faults(prng: &mut Prng, options: &Options) -> Swarm {
        let (drawn, calm) = (Swarm::draw(prng), Swarm::calm(0));
        let mut when = |fault, chances: &[u64]| pick(prng, chances) * u64::from(options.faults.has(fault));
        let mut swarm = Swarm {
            crash: when(Fault::Crash, &[5, 20, 60]),
            outage: when(Fault::Crash, &[0, 10, 30]).min(when(Fault::Split, &[30])),
            unreliable_per_mille: when(Fault::Delay, &[0, 0, 5, 30]),
            blackout: drawn.blackout / 5,
            split: drawn.split / 2,
            reset: drawn.reset / 10,
            late_per_mille: drawn.late_per_mille / 5,
            carried: Some(pick(prng, &[Carried::None, Carried::OfCores, Carried::OfCores])),
            clients: 2,
            keys: 12,
            think_us: 300_000,
            skew_ms: pick(prng, &[1, 500]),
            delay_us: drawn.delay_us.min(4000),
            write_us: drawn.write_us.min(5000),
            segment_bytes: calm.segment_bytes,
            window_bytes: calm.window_bytes,
            driver_options: calm.driver_options,
            // A batch must be able to hold the catalog, with the cryptographic keys of every class.
            sizes: Sizes { body_max: 48 << 10, ..calm.sizes },
            ..drawn
        };
        (swarm.flip, swarm.wear, swarm.misdirect, swarm.rollback) = (0, 0, 0, 0);
        swarm.raft.snapshot_threshold = swarm.raft.snapshot_threshold.max(10);
        // An eventually consistent replica logs four chunks as one entry.
        swarm.raft.chunk_bytes = swarm.raft.chunk_bytes.min(swarm.sizes.body_max / 8);
        swarm.within(options)
    }

    /// Draws at most one class of each protocol. The eventually consistent class comes last, and the Redis
    /// clients leave the last class alone.
    fn draw_classes(&self, prng: &mut Prng) -> Vec<Definition> {
        let (nodes, of_four) = (self.initial(), pick(prng, &[1, 2, 2, 4]));
        let mut classes = Vec::new();
        for protocol in ProtocolKind::ALL {
            let capabilities = protocol.capabilities();
            let count_min = if capabilities.is_byzantine() {
                BYZANTINE_MEMBERS_MIN
            } else {
                pick(prng, &[2, 3, 3, 3]).min(nodes)
            };
            let is_global = capabilities.needs_regions() && 0 < self.regions;
            if count_min <= nodes && (prng.chance(of_four, 4) || is_global || capabilities.is_eventual()) {
                let count = if is_global {
                    nodes / REGIONS * REGIONS
                } else {
                    pick(prng, &[count_min, nodes.min(5)])
                };
                let first = if is_global { 0 } else { prng.below(nodes as u64) as usize };
                classes.push(Definition {
                    nodes: Some((first..first + count).map(|node| id(node % nodes)).collect()),
                    partitions: pick(prng, &[1, 1, 1, 1, 2]),
                    ..Definition::new(protocol.name(), protocol, format!("{}:", protocol.name()))
                });
            }
        }
        classes.arrange_by_key(|class| class.protocol.capabilities().is_eventual());
        classes
    }
}

fn draw_pbft(prng: &mut Prng, nodes: usize, options: &Options) -> Pbft {
    let mut pbft = Pbft::draw(prng, nodes, &Options { faults: Faults::NONE, ..*options });
    let (sizes, every) = (&mut pbft.sizes, pick(prng, &[4, 8]));
    (sizes.checkpoint_every, sizes.window, sizes.snapshot_every, sizes.cache_entries_max) =
        (every, 2 * every, 4 * every, 20 * every as usize);
    pbft
}

impl World {
    /// Sends one batch to a class of the configuration. Half of them go to the eventual class. Classes with transactions also get transfers.
    pub(super) fn send_load(&mut self) {
        let Some(mix) = self.swarm.groups.as_ref().filter(|_| !self.is_healing) else { return };
        let (catalog, last) =
            (self.groups.as_ref().expect("it has groups").genesis.clone(), mix.classes.len());
        let class = &catalog.classes[last.min(self.prng.below(2 * last as u64) as usize)];
        let (node, group) = (
            self.any_trusted(),
            GroupId(class.first_group.0 + self.prng.below(class.partitions.into()) as u32),
        );
        if class.protocol.capabilities().is_eventual() {
            self.write_eventual(node, group);
        } else {
            let bound = Duration::from_millis(20 << self.prng.below(7));
            let modes = [
                ReadMode::Linearizable,
                ReadMode::Lease,
                ReadMode::Bounded(bound),
                ReadMode::Local,
                ReadMode::Degrade(bound),
            ];
            let mode = self.prng.chance(1, 2).then(|| pick(&mut self.prng, &modes));
            self.count(node, group, mode);
            if self.prng.chance(1, 6) {
                self.queue_write(node, class);
            }
        }
        let newest = self.catalog();
        for class in catalog
            .classes
            .iter()
            .filter(|class| newest.named(&class.name).is_some_and(|now| is_transactional(&newest.whole(now))))
        {
            (0..pick(&mut self.prng, &[0, 0, 0, 0, 1, 3])).for_each(|_| self.use_bank(class));
        }
        self.send_large_value();
        self.plan_within(LOAD_US, Event::Load);
    }

    /// The nodes whose eventually consistent writes may be missing until they return, because they were
    /// removed while nobody reached them.
    pub(super) fn abandoned(&self) -> NodeSet {
        self.eventual.abandoned.or(self.members.destroyed).or(self.members.evicted)
    }

    /// After the faults, every counter continues from its last acknowledged value, and the eventual groups converge.
    pub(super) fn check_groups(&mut self, live: &[usize]) {
        let catalog = self.catalog();
        let (eventual, ordered): (Vec<&Class>, _) = catalog
            .active()
            .filter(|set| catalog.is_owner(set))
            .partition(|class| class.protocol.capabilities().is_eventual());
        let (mut waiting, since) = (Vec::from_iter(ordered.into_iter().flat_map(Class::groups)), self.now);
        waiting.extend(
            self.counters
                .groups
                .keys()
                .filter(|group| catalog.class_of(**group).is_none_or(|set| !catalog.is_owner(set))),
        );
        for round in 0.. {
            waiting.retain(|group| self.counters.answers(live[0], *group).began[WRITE] <= since);
            if waiting.is_empty() {
                break;
            }
            hold!(PROGRESS, round < 100, "the groups {waiting:?} take no write\n{}", self.standing());
            self.run_for(1);
            waiting.iter().for_each(|group| self.count(live[0], *group, None));
            self.run_for(300);
        }
        self.check_bank(live[0]);
        for class in eventual {
            let members = Vec::from_iter(catalog.placement(class).current.members.iter().map(index));
            if members.iter().all(|node| live.contains(node)) {
                class.groups().for_each(|group| self.converge(group, &members));
            }
        }
    }
}

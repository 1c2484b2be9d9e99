//! Checks each backup by loading it, and the last one of a run also by starting a new cluster from it.

mod continuous;

use crate::full::driver::SimDriver;
use crate::full::eventual::{History, Operations};
use crate::full::inspect::{index, read};
use crate::full::node::{Common, data};
use crate::full::{GroupMix, Swarm, World};
use crate::violation::{fail, hold};
use quorate_control::backup::Manifest;
use quorate_control::backup::file::Reader;
use quorate_control::backup::restore::{self, Seeder};
use quorate_control::backup::take::Taken;
use quorate_control::members::Failure;
use quorate_control::offline::new_cluster::write_logs;
use quorate_core::base::{GroupId, Instant, NodeId, NodeSet, Prng, Slot, Stamp};
use quorate_replica::snapshot_files::load::snapshots;
use quorate_replica::snapshot_files::path_of;
use quorate_store::Store;
use quorate_store::snapshot::import::Imported;

/// A backup has every write that was acknowledged before it began, apart from the gaps that it reports.
const COMPLETE: &str = "backups are complete";
const RESTORED_NODES: usize = 4;

/// The writes acknowledged to clients, in the classes of the configuration.
pub(super) struct Acknowledged {
    /// Reports the violation of a property.
    pub violate: fn(String) -> !,
    /// Each counter's group, key, and highest acknowledged value.
    counters: Vec<(GroupId, String, Slot)>,
    /// Each history of an eventually consistent group, with its acknowledged operations.
    histories: Vec<(History, Operations)>,
}

/// The data from which a new cluster is created.
pub(super) enum Source {
    File(Vec<u8>),
    /// The snapshots that `force-new-cluster` has recovered from the surviving nodes, by old group id.
    Survivors(Manifest, Vec<(GroupId, Vec<u8>)>),
}

pub(in crate::full) struct Backup {
    source: Source,
    /// The cluster to restore it into.
    swarm: Swarm,
    acknowledged: Acknowledged,
}

impl Acknowledged {
    pub fn check(&self, group: GroupId, store: &mut Store) {
        for (_, key, least) in self.counters.iter().filter(|(other, ..)| *other == group) {
            let found = read(store, &format!("GET {key}")).parse().unwrap_or(0);
            if found < least.0 {
                (self.violate)(format!("{key} is restored as {found}, but was {least}"));
            }
        }
        for (history, expected) in self.histories.iter().filter(|(history, _)| history.group == group) {
            let lost = expected & !history.check("the backup", store, 0);
            if lost != 0 {
                (self.violate)(format!(
                    "the acknowledged operations {lost:#b} of {} are not restored",
                    history.prefix
                ));
            }
        }
    }
}

impl Backup {
    /// Loads the source, and calls `install` with the state of each group under its new id.
    fn read(&self, seeder: &Seeder, mut install: impl FnMut(GroupId, &mut Imported)) {
        let file = match &self.source {
            Source::File(file) => file,
            Source::Survivors(manifest, snapshots) => {
                let ids = seeder.new_ids(manifest);
                for (old, bytes) in snapshots {
                    let mut import = seeder.import(ids[old]);
                    let state = import.feed(bytes).and_then(|()| import.finish());
                    install(ids[old], &mut state.expect("a store writes valid snapshots"));
                }
                return;
            }
        };
        let restored = Reader::new(&file[..], "backup".as_ref()).and_then(|mut reader| {
            seeder.restore::<Failure>(&mut reader, &mut (), |group, mut state| {
                install(group, &mut state);
                Ok(())
            })
        });
        hold!(COMPLETE, restored.is_ok(), "{restored:?}");
    }

    /// Starts a new cluster, which must have the data and take writes.
    pub fn restore(self, seed: u64) {
        let mut world = World::new(seed, self.swarm.clone());
        let (seeder, mut seeds) = (Seeder::new(&world.common.config, &world.common.sizes), Vec::new());
        self.read(&seeder, |group, state| {
            if !state.is_empty() {
                let (seed, chunks) = seeder.seed(group, state);
                let (path, bytes) =
                    (path_of(&snapshots(&data()), group, seed.id.slot), Vec::from_iter(chunks).concat());
                for node in seed.members.iter() {
                    world.nodes[index(node)]
                        .data_disk
                        .put_whole(&path, &bytes)
                        .expect("an empty disk has space");
                }
                seeds.push(seed);
            }
        });
        for node in &mut world.nodes {
            let disk = std::mem::take(node.disk());
            let mut driver = SimDriver::starting(
                disk,
                self.swarm.driver_options,
                Instant::ZERO,
                Stamp(node.wall),
                seed,
                None,
            );
            write_logs(&mut driver, &world.common.of(node.index), &world.common.sizes, &seeds, seed)
                .expect("no write fails");
            *node.disk() = driver.die(false);
        }
        world.run_for(1500);
        for seed in &seeds {
            for node in seed.members.iter() {
                self.acknowledged
                    .check(seed.id.group, world.store(index(node), seed.id.group).expect("it has started"));
            }
        }
        world.check_groups(&Vec::from_iter(0..RESTORED_NODES));
    }
}

impl World {
    pub(super) fn acknowledged(&self) -> Acknowledged {
        let counters =
            self.counters.groups.iter().map(|(group, it)| (*group, it.key.clone(), it.order.invoked()));
        let histories =
            self.eventual.histories.iter().map(|history| (history.clone(), history.acknowledged()));
        let violate: fn(String) -> ! = |what| fail(COMPLETE, format_args!("{what}"));
        Acknowledged { violate, counters: counters.collect(), histories: histories.collect() }
    }

    pub(super) fn check_backup(&mut self, taken: &Taken, file: Vec<u8>, acknowledged: Acknowledged) {
        let unreached: NodeSet = taken.gaps.unreached.iter().map(|gap| NodeId(gap.node as u8)).collect();
        let missing = Vec::from_iter(taken.gaps.missing.iter().map(|group| GroupId(group.id)));
        self.check_source((&taken.header.manifest, Source::File(file)), (unreached, &missing), acknowledged);
    }

    /// Checks that a backup or forced cluster has the acknowledged writes and no partial transfer, and keeps
    /// it for the restore at the end. It may lack the eventually consistent writes of the nodes in
    /// `unreached`, and the `missing` groups.
    pub(super) fn check_source(
        &mut self,
        (manifest, source): (&Manifest, Source),
        (unreached, missing): (NodeSet, &[GroupId]),
        mut acknowledged: Acknowledged,
    ) {
        let violate = acknowledged.violate;
        for ((history, expected), now) in acknowledged.histories.iter_mut().zip(&self.eventual.histories) {
            *expected &= !now.written_at(unreached.or(self.abandoned()));
            history.clone_from(now);
        }
        let mut classes = restore::definitions(manifest, RESTORED_NODES).expect("every class fits");
        // Remove the quotas if the run evicts keys. A class is restored without its eviction policy, and
        // would refuse writes when full.
        classes.iter_mut().filter(|_| self.large.may_evict).for_each(|class| class.memory_max = None);
        let mut swarm = self.swarm.clone();
        swarm.heal();
        (swarm.nodes, swarm.members, swarm.regions, swarm.clients) = (RESTORED_NODES, None, 0, 0);
        swarm.pbft.iter_mut().for_each(|pbft| (pbft.faulty, pbft.byzantine) = (1, NodeSet::default()));
        swarm.has_large_values = false;
        swarm.groups = swarm.groups.map(|mix| GroupMix {
            classes,
            partitions: manifest.classes[0].partitions,
            operators: 0,
            switches: false,
            ..mix
        });
        let common = Common::new(&swarm, &mut Prng::from_seed(0));
        let (seeder, router) = (
            Seeder::new(&common.config, &common.sizes),
            quorate_catalog::Router::new(common.config.catalog().into()),
        );
        let ids = seeder.new_ids(manifest);
        acknowledged.counters.iter_mut().for_each(|(group, key, _)| *group = router.group_of(key.as_bytes()));
        acknowledged.histories.iter_mut().for_each(|(history, _)| history.group = ids[&history.group]);
        let backup = Backup { source, swarm, acknowledged };
        let missing = Vec::from_iter(missing.iter().map(|group| ids[group]));
        let (mut count, mut balance) = (missing.len(), 0);
        backup.read(&seeder, |group, state| {
            let store = &mut seeder.load(group, state);
            backup.acknowledged.check(group, store);
            balance += self.bank.balance(&router, store, &missing);
            count += 1;
        });
        if count != seeder.groups().count() {
            violate(format!("it has or names only {count} groups"));
        } else if balance != 0 {
            violate(format!("it has part of a transfer: the balances add up to {balance}"));
        }
        self.last_backup = Some(backup);
    }
}

//! [`NewCluster`]: writes restored data into the directories of a cluster that has never run. Each member gets a snapshot of each of its groups, and a log that begins at that snapshot.

use crate::backup::restore::{Seed, Seeder};
use quorate_core::base::{GroupId, Ticket};
use quorate_replica::error::RunError;
use quorate_replica::sizes::Sizes;
use quorate_replica::snapshot_files;
use quorate_replica::snapshot_files::load;
use quorate_replica::value_files::{self, ValueFiles};
use quorate_runtime::config::Resolved;
use quorate_runtime::fs as durable;
use quorate_runtime::io::{Driver, Entropy, SystemEntropy, Uring, UringOptions};
use quorate_runtime::log::{self, Identity, Superblock};
use quorate_store::snapshot::import::{Import, Imported};
use std::fs::{self, File};
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering::Relaxed};

/// The data directories that `init` has just made.
pub struct NewCluster {
    nodes: Vec<Resolved>,
    seeder: Seeder,
    /// The snapshot id, members and first log records of each group that has data.
    seeds: Vec<Seed>,
    /// Holds the *segments* (files of long values) of the group that is being imported.
    staging: PathBuf,
    /// The highest number of the segments that were installed.
    last_segment: Arc<AtomicU32>,
}

impl NewCluster {
    /// `nodes` are the configurations of the nodes that get their data here.
    pub fn open(nodes: Vec<Resolved>) -> Result<NewCluster, RunError> {
        for snapshots in nodes.iter().map(|node| load::snapshots(&node.node.dir)) {
            fs::create_dir(&snapshots).map_err(unwritable(&snapshots))?;
        }
        let (seeder, staging) = (Seeder::new(&nodes[0], &Sizes::NODE), nodes[0].node.dir.join("restoring"));
        Ok(NewCluster { seeder, nodes, seeds: Vec::new(), staging, last_segment: Arc::default() })
    }

    /// Keeps at most this many bytes of a group's long values in memory. Each group must be installed before the next is imported.
    #[must_use]
    pub fn with_cache(mut self, bytes: u64) -> NewCluster {
        let (staging, last) = (self.staging.clone(), self.last_segment.clone());
        self.seeder.values = Some(Arc::new(move || ValueFiles::offline(&staging, last.load(Relaxed), bytes)));
        self
    }

    /// Returns the seeder that builds the states for `install`.
    pub fn seeder(&self) -> Seeder {
        self.seeder.clone()
    }

    /// Begins to read an old snapshot as the state of `group`.
    pub fn import(&self, group: GroupId) -> Import<'_> {
        self.seeder.import(group)
    }

    /// Writes the state to every member of `group`.
    pub fn install(&mut self, group: GroupId, mut state: Imported) -> Result<(), RunError> {
        state.write_values().map_err(unwritable(&self.staging))?;
        if state.is_empty() {
            return Ok(());
        }
        let (seed, mut chunks) = self.seeder.seed(group, &mut state);
        let members = self.nodes.iter().filter(|node| seed.members.contains(node.node.id));
        let paths: Vec<_> = members
            .map(|node| snapshot_files::path_of(&load::snapshots(&node.node.dir), group, seed.id.slot))
            .collect();
        let write = File::create_new(&paths[0]).and_then(|mut file| {
            chunks.try_for_each(|chunk| file.write_all(&chunk))?;
            file.sync_all()
        });
        write.map_err(unwritable(&paths[0]))?;
        for path in &paths[1..] {
            fs::copy(&paths[0], path).and_then(|_| File::open(path)?.sync_all()).map_err(unwritable(path))?;
        }
        self.install_values(&seed)?;
        self.seeds.push(seed);
        Ok(())
    }

    /// Copies the staged value segments to each member. For the last member they are moved instead.
    fn install_values(&self, seed: &Seed) -> Result<(), RunError> {
        let segments = value_files::segments(&self.staging).map_err(unwritable(&self.staging))?;
        let Some(last) = segments.last() else { return Ok(()) };
        self.last_segment.store(*last, Relaxed);
        let members = self.nodes.iter().filter(|node| seed.members.contains(node.node.id));
        for (node, left) in members.clone().zip((0..members.count()).rev()) {
            let directory = value_files::directory(&node.node.dir, seed.shard);
            let move_or_copy = |(from, to): (PathBuf, PathBuf)| {
                if left == 0 && fs::rename(&from, &to).is_ok() {
                    return Ok(());
                }
                fs::copy(from, &to).and_then(|_| File::open(&to)?.sync_all())
            };
            let pairs = |segment: &u32| {
                let [from, to] = [&self.staging, &directory].map(|it| value_files::paths(it, *segment));
                from.into_iter().zip(to)
            };
            durable::create_directory(&directory)
                .and_then(|()| segments.iter().flat_map(pairs).try_for_each(move_or_copy))
                .and_then(|()| durable::sync_directory(&directory))
                .map_err(unwritable(&directory))?;
        }
        fs::remove_dir_all(&self.staging).map_err(unwritable(&self.staging))
    }

    /// Writes the logs. `progress` is called after each node.
    pub fn finish(self, mut progress: impl FnMut()) -> Result<(), RunError> {
        let mut driver = Uring::new(UringOptions {
            receive_buffers: 1,
            write_buffers: 0,
            ..UringOptions::from_environment()
        })?;
        for config in &self.nodes {
            let data = &config.node.dir;
            let snapshots = load::snapshots(data);
            durable::sync_directory(&snapshots).map_err(unwritable(&snapshots))?;
            write_logs(&mut driver, config, &Sizes::NODE, &self.seeds, SystemEntropy.seed())?;
            durable::sync_directory(data).map_err(unwritable(data))?;
            progress();
        }
        Ok(())
    }
}

/// Writes the superblock and the logs of one node.
pub fn write_logs(
    driver: &mut dyn Driver,
    config: &Resolved,
    sizes: &Sizes,
    seeds: &[Seed],
    entropy: u64,
) -> Result<(), RunError> {
    let (data, node) = (&config.node.dir, config.node.id);
    let identity = Identity { cluster: config.cluster.id.0, node };
    let mut superblock = Superblock::begin(driver, data, identity, config.membership().0, entropy)?;
    for shard in 0..config.cluster.shards {
        let directory = log::directory(data, shard.into());
        let mut options = log::Options::usual(directory, identity, superblock.generation, false);
        (options.shard, options.segment_bytes) = (shard.into(), config.log.segment_bytes as u32);
        options.body_max = options.body_max.min(sizes.body_max.max(sizes.new_view_bytes_max));
        options.batch_bytes = sizes.log_batch_bytes;
        let here = seeds.iter().filter(|seed| seed.members.contains(node) && seed.shard == shard);
        let records = here.flat_map(|seed| seed.records.iter().cloned()).zip(1..);
        let stored = records.map(|(record, ticket)| record.store(Ticket(ticket))).collect();
        log::offline::create(driver, options, stored)?;
    }
    superblock.establish(driver, data)?;
    Ok(())
}

fn unwritable(path: &Path) -> impl FnOnce(io::Error) -> RunError {
    let what = format!("cannot write {}", path.display());
    |error| RunError::Machine { what, error, cure: "check the path, its owner and free space" }
}

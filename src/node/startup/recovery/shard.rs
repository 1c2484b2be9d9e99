//! Recovers one shard: replays its log into a core for each of its groups, and loads their snapshots.

use super::Known;
use super::snapshot_files::{Loaded, PassedOver, Snapshots, load_newest};
use crate::error::RunError;
use crate::groups::{Directory, Group, Groups, Replicas, Start};
use crate::identity::keys::Secrets;
use crate::replica::agent::Logged;
use crate::snapshot_files::{Found, KEEP_NONE};
use crate::value_files::{self, ValueFiles};
use quorate_core::base::incarnation::History;
use quorate_core::base::{Body, GROUP_ONE, GroupId, Instant, Origin, Slot, SortedMap, SortedSet};
use quorate_core::catalog::switch::{ready_marker, tagged, untagged};
use quorate_core::catalog::{CATALOG_BYTES_MAX, Catalog};
use quorate_core::machine::Applier;
use quorate_core::machine::era::EraState;
use quorate_core::protocol::offline::era_records;
use quorate_core::protocol::registry::{Recovery, logged_entry};
use quorate_core::protocol::{Engine, Hole, Lead, ProtocolKind};
use quorate_core::wire::Record;
use quorate_core::wire::hop::{SnapshotId, Stored};
use quorate_runtime::config::Durability;
use quorate_runtime::io::{Driver, Entropy};
use quorate_runtime::log::superblock::Superblock;
use quorate_runtime::log::{self, Log};
use quorate_store::{Keyspace, Store};
use std::borrow::Borrow;
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

/// The stored state of one shard.
pub struct BootedShard {
    pub(crate) rest: Rest,
    /// The origin of the batches that this incarnation creates.
    pub origin: Origin,
    /// The shard's log.
    pub log: Log,
    /// The snapshot that each group started from, preceded by the previous one if that is kept.
    pub snapshots: Vec<(SnapshotId, PathBuf)>,
    /// Warnings about newer snapshots that could not be used, although the log made up for them.
    pub passed_over: Vec<String>,
    /// The time since the node began to start.
    pub took: Duration,
}

/// The part of a shard's state that only the wiring uses.
pub(crate) struct Rest {
    pub superblock: Superblock,
    /// The node's starts, and where each ended in this shard's log.
    pub history: History,
    /// By rising group.
    pub replicas: Vec<Recovered>,
    /// The newest catalog known when the shard was recovered.
    pub catalog: Arc<Catalog>,
    pub logged: Logged,
}

/// One group's replica.
pub(crate) struct Recovered {
    pub group: GroupId,
    pub engine: Engine,
    pub store: Store,
}

impl BootedShard {
    /// The recovered cores, by rising group.
    pub fn engines(&self) -> impl Iterator<Item = (GroupId, &Engine)> {
        self.rest.replicas.iter().map(|replica| (replica.group, &replica.engine))
    }
    /// The newest slot of group 1; zero on other shards.
    pub fn last(&self) -> Slot {
        self.engines().find(|(group, _)| *group == GROUP_ONE).map_or(Slot::ZERO, |(_, engine)| engine.last())
    }
}

/// Reads back one shard, and gives `directory` the catalog that its log holds. Blocks; no file stays open.
///
/// Call it for every shard in rising order: the last call records in the superblock that the logs exist, and removes old snapshots.
pub fn boot_shard(
    known: &mut Known,
    directory: &Directory,
    shard: u8,
    secrets: &Secrets,
    driver: &mut dyn Driver,
    entropy: &mut dyn Entropy,
    files: &mut dyn Snapshots,
) -> Result<BootedShard, RunError> {
    let (config, place) = (directory.config(), files.place());
    let unreadable = |error| RunError::Unreadable { path: place.clone(), error };
    let replayed = replay_log(known, directory, shard, driver);
    directory.shards_used().map_err(|why| RunError::Machine {
        what: "cannot recover the shards".into(),
        error: std::io::Error::other(why),
        cure: "change the setting, and restart the node",
    })?;
    let (log, history, mut replay) = replayed?;
    let is_last = shard + 1 == config.cluster.shards;
    if is_last {
        known.superblock.recovered(driver, &config.node.dir)?;
    }
    let stale = replay.dropped.iter().copied().map(untagged).collect();
    let (groups, mut found) = (directory.recover_shard(&stale), files.survey_groups().map_err(unreadable)?);
    let (now, replicas) = (driver.now(), Replicas::new(config.cluster.id, known.origin, secrets));
    let (snapshots, passed_over, logged) = Default::default();
    // An embedded engine, which alone observes its log, keeps all values in memory.
    let values = known.observer.is_none().then(|| open_values(directory, shard)).transpose()?;
    let mut loader = Loader { values, known, replicas, now, entropy, files, snapshots, passed_over, logged };
    let (mut recovered, mut keep) = (Vec::new(), BTreeMap::new());
    for group in groups.hosted(shard) {
        let (first, found) = (loader.snapshots.len(), found.remove(&group.id).unwrap_or_default());
        let replica = loader.finish(group, &mut replay.recoveries, found);
        recovered.push(replica.map_err(|error| in_group(group.id, error))?);
        replay.restore_ready(group);
        keep.insert(group.id, loader.snapshots.get(first).map(|(id, _)| id.slot));
    }
    let Loader { snapshots, passed_over, mut logged, .. } = loader;
    let is_here = |group: &GroupId| directory.shard_of(*group) == shard;
    replay.dropped.extend(replay.recoveries.into_keys().chain(replay.passed));
    // The agent drops a group that has left under its own id. The logs of all other eras go here.
    let is_old_era = |id: &&GroupId| untagged(**id) != **id || !groups.has_left(**id);
    logged.owed.extend(replay.dropped.iter().filter(is_old_era).map(|id| Record::Drop { group: *id }));
    let known_here = replay.dropped.into_iter().map(untagged).chain(found.into_keys().filter(is_here));
    let leftovers =
        Vec::from_iter(known_here.filter(|group| groups.has_left(*group)).collect::<SortedSet<_>>());
    keep.extend(leftovers.iter().map(|group| (*group, Some(KEEP_NONE))));
    known.oldest_snapshots.append(&mut keep);
    if is_last {
        files.sweep_groups(&known.oldest_snapshots).map_err(unreadable)?;
    }
    if recovered.iter().any(|replica| replica.engine.capabilities().is_byzantine()) {
        restore_evidence(files, &mut recovered)?;
    }
    let logged = Logged { version: replay.version, leftovers, ..logged };
    let rest = Rest {
        superblock: known.superblock,
        history,
        replicas: recovered,
        catalog: groups.catalog.clone(),
        logged,
    };
    Ok(BootedShard { rest, origin: known.origin, log, snapshots, passed_over, took: now.since(known.begun) })
}

fn open_values(directory: &Directory, shard: u8) -> Result<ValueFiles, RunError> {
    let path = value_files::directory(&directory.config().node.dir, shard);
    let opened =
        directory.storage().open(directory.config(), shard).and_then(|files| files.settle().map(|()| files));
    opened.map_err(|error| RunError::Unreadable { path, error })
}

fn in_group(group: GroupId, error: RunError) -> RunError {
    if group == GROUP_ONE { error } else { RunError::Group { group, error: Box::new(error) } }
}

fn log_id(group: &Group) -> GroupId {
    tagged(group.id, group.class.era.number)
}

fn begin_recovery(group: &Group) -> Recovery {
    Recovery::new(group.class.protocol, group.protocol_settings())
}

/// By the ids of the log, which have the tags of their eras.
type Recoveries = SortedMap<GroupId, Result<Recovery, RunError>>;

/// The state of a replay.
struct Replay<'a> {
    directory: &'a Directory,
    shard: u8,
    groups: Arc<Groups>,
    /// The version of the newest catalog in this log.
    version: u64,
    /// An error counts only if a later catalog does not drop the group: part of a dropped group's records may be gone.
    recoveries: Recoveries,
    /// Groups that were dropped or have moved away, and whose drop is not in this log.
    dropped: SortedSet<GroupId>,
    /// Eras that the catalog has left behind, and whose drop is not in this log.
    passed: SortedSet<GroupId>,
}

fn replay_log<'a>(
    known: &mut Known,
    directory: &'a Directory,
    shard: u8,
    driver: &mut dyn Driver,
) -> Result<(Log, History, Replay<'a>), RunError> {
    let (config, sizes, superblock) = (directory.config(), directory.sizes(), &mut known.superblock);
    let path = log::directory(&config.node.dir, shard.into());
    // An added shard may begin its log for as long as it has no groups.
    let is_established = superblock.established && directory.shards_used().is_ok_and(|used| shard < used);
    let mut options = log::Options::usual(path, known.identity, superblock.generation, is_established);
    options.shard = shard.into();
    options.segment_bytes = config.log.segment_bytes as u32;
    options.durable = config.log.durability == Durability::QuorumSync;
    // A group of any protocol may be created while the node runs.
    let settings = sizes.protocol_settings(config);
    let largest = ProtocolKind::ALL.map(|protocol| protocol.record_bytes_max(&settings));
    options.body_max = largest.into_iter().fold(sizes.body_max, usize::max);
    options.batch_bytes = sizes.log_batch_bytes;
    let (recoveries, dropped, passed) = Default::default();
    let mut replay =
        Replay { directory, shard, groups: directory.latest(), version: 0, recoveries, dropped, passed };
    let (mut outcome, mut history) = (Ok(()), superblock.history_of(shard));
    let log = Log::recover_after(driver, options, Some(&mut history), &mut |stored| {
        if let Some(observer) = &mut known.observer {
            Record::load(&stored).iter().for_each(observer);
        }
        if outcome.is_ok() {
            outcome = replay.record(&stored);
        }
    })?;
    if shard == 0 {
        superblock.history = history;
    }
    outcome.map(|()| (log, history, replay))
}

const _: () = assert!(CATALOG_BYTES_MAX <= crate::sizes::Sizes::NODE.body_max, "a catalog fits a record");

impl Replay<'_> {
    /// Keeps the marker of a replica that was ready for the next era, and has not entered it.
    fn restore_ready(&mut self, group: &Group) {
        let era = group.class.era.number;
        let is_waiting = group.class.is_switching() && group.handover.core_era() < era;
        if is_waiting && self.passed.remove(&ready_marker(group.id, era)) {
            group.handover.set_ready_for(era);
        }
    }

    fn record(&mut self, stored: &Stored) -> Result<(), RunError> {
        let (id, unreadable) = (stored.group, |why: String| RunError::Record { slot: stored.place, why });
        match Record::load(stored).map_err(|error| unreadable(error.to_string()))? {
            Record::Catalog { body } => {
                let catalog = Catalog::decode(body.bytes())
                    .ok_or_else(|| unreadable("it is not a valid catalog".into()))?;
                self.version = self.version.max(catalog.version);
                self.directory.restore(catalog);
                self.groups = self.directory.latest();
            }
            Record::Drop { .. } => {
                self.recoveries.remove(&id);
                self.dropped.remove(&id);
                self.passed.remove(&id);
            }
            record => {
                if let Some(entry) = logged_entry(&record).filter(|_| id == GROUP_ONE) {
                    self.directory.routes().latest().fronts.users().note_logged(entry);
                }
                let own = untagged(id);
                match self.groups.all.get(&own).filter(|group| group.is_member && group.shard == self.shard) {
                    Some(group) => {
                        let mut eras = [&**group, group.earliest()].into_iter();
                        let Some(group) = eras.find(|group| log_id(group) == id) else {
                            self.passed.insert(id);
                            return Ok(());
                        };
                        let recovery = self.recoveries.entry(id).or_insert_with(|| Ok(begin_recovery(group)));
                        if let Ok(Err(hole)) = recovery.as_mut().map(|recovery| recovery.record(record)) {
                            *recovery = Err(hole.into());
                        }
                    }
                    None if self.groups.has_left(own) && self.directory.shard_of(own) == self.shard => {
                        self.dropped.insert(id);
                    }
                    None => return Err(RunError::UnknownGroup { shard: self.shard, group: own }),
                }
            }
        }
        Ok(())
    }
}

/// Completes the recovery of each group with its snapshot.
struct Loader<'a> {
    values: Option<ValueFiles>,
    known: &'a Known,
    replicas: Replicas,
    now: Instant,
    entropy: &'a mut dyn Entropy,
    files: &'a mut dyn Snapshots,
    snapshots: Vec<(SnapshotId, PathBuf)>,
    passed_over: Vec<String>,
    logged: Logged,
}

impl Loader<'_> {
    fn finish(
        &mut self,
        group: &Group,
        recoveries: &mut Recoveries,
        found: Vec<Found>,
    ) -> Result<Recovered, RunError> {
        let mut store = group.earliest().empty_store();
        self.values.iter().for_each(|files| store.use_values(&files.values));
        let Loaded { snapshots, mut passed_over } = load_newest(
            self.files,
            found,
            (&mut store, self.values.as_ref()),
            group.keeps_previous_snapshot(),
        );
        let snapshot = snapshots.last().map(|(id, _)| *id).unwrap_or_default();
        let applier: &Applier<Keyspace> = store.borrow();
        let state = applier.era();
        // A replica has entered an era with its first snapshot or record there.
        let group = if recoveries.contains_key(&log_id(group)) { group } else { group.in_era(state.number) };
        let era = group.class.era.number;
        let start = if state.number < era { Start::default() } else { Start::of(snapshot, applier) };
        let recovery = match recoveries.remove(&log_id(group)) {
            Some(recovery) => recovery?,
            None if 0 < era && start.id.slot != Slot::ZERO && snapshot.slot == state.base => {
                self.seed(group, snapshot, &mut store)?
            }
            None => begin_recovery(group),
        };
        group.handover.set_state(state);
        group.handover.set_core_era(era);
        group.handover.note_saved(snapshot.slot);
        self.logged.eras.extend((0 < era || state != EraState::default()).then_some((group.id, era, state)));
        let mut seed = || self.entropy.seed();
        let mut startup = start.complete(self.replicas.startup(group, self.now, &mut seed));
        if group.id == GROUP_ONE {
            startup.certificates.clone_from(&self.known.charters);
        }
        let engine = match recovery.finish(startup) {
            Ok(engine) => engine,
            // The snapshot that would have filled the hole is the better error.
            Err(Hole::Snapshot { .. } | Hole::Entries { .. }) if !passed_over.is_empty() => {
                return Err(passed_over.remove(0).error());
            }
            Err(hole) => return Err(hole.into()),
        };
        self.snapshots.extend(snapshots);
        self.passed_over.extend(passed_over.iter().map(PassedOver::remark));
        Ok(Recovered { group: group.id, engine, store })
    }

    /// Begins the log of an era whose first snapshot is all that a crash has left.
    fn seed(&mut self, group: &Group, snapshot: SnapshotId, store: &mut Store) -> Result<Recovery, RunError> {
        let mut recovery = begin_recovery(group);
        for record in era_records(group.class.protocol, snapshot, store.digest()) {
            recovery.record(record.clone())?;
            self.logged.owed.push(record);
        }
        Ok(recovery)
    }
}

/// Gives the stored proofs of Byzantine behaviour back to the cores.
fn restore_evidence(files: &mut dyn Snapshots, replicas: &mut [Recovered]) -> Result<(), RunError> {
    let path = files.place().with_file_name("evidence");
    for (group, proof) in files.proofs_of_groups().map_err(|error| RunError::Unreadable { path, error })? {
        if let Ok(index) = replicas.binary_search_by_key(&group, |replica| replica.group) {
            replicas[index].engine.restore_evidence(&Body::new(proof));
        }
    }
    Ok(())
}

//! Recovers one shard: replays its log into a protocol core for each of its groups, and loads their
//! snapshots.
//!
//! An *era* is the period in which a group runs one protocol. In the log, a group's id is tagged with its
//! era. The *mirror* is the log's redundant copy, from which damage is restored. A replica that lacks data
//! which only its peers have is *suspended* until it is repaired.

use super::Known;
use quorate_catalog::switch::{ready_marker, tagged, untagged};
use quorate_catalog::{CATALOG_BYTES_MAX, Catalog};
use quorate_consensus::offline::era_records;
use quorate_consensus::registry::{Recovery, logged_entry};
use quorate_consensus::{Engine, ProtocolExt, ProtocolKind, Reconfiguration, RecoveryError};
use quorate_core::base::incarnation::History;
use quorate_core::base::{Body, GROUP_ONE, GroupId, Instant, Origin, Slot, SortedMap, SortedSet, lock};
use quorate_core::machine::Applier;
use quorate_core::machine::era::EraState;
use quorate_core::wire::Record;
use quorate_core::wire::hop::{RecordKind, SnapshotId, Stored};
use quorate_replica::error::RunError;
use quorate_replica::groups::damage::Lack;
use quorate_replica::groups::{Directory, Group, Groups, Replicas, Start};
use quorate_replica::identity::keys::Secrets;
use quorate_replica::identity::members;
use quorate_replica::replica::agent::Logged;
use quorate_replica::snapshot_files::fences::Mark;
use quorate_replica::snapshot_files::load::{Loaded, PassedOver, Snapshots, load_newest};
use quorate_replica::snapshot_files::{Found, KEEP_NONE};
use quorate_replica::value_files::{self, ValueFiles};
use quorate_runtime::config::Durability;
use quorate_runtime::fs;
use quorate_runtime::io::{Driver, Entropy};
use quorate_runtime::log::superblock::Superblock;
use quorate_runtime::log::{self, Log, LogError, MissingBody};
use quorate_store::{Keyspace, Store};
use std::borrow::Borrow;
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

/// The stored state of one shard.
pub struct BootedShard {
    pub rest: Rest,
    /// The origin (node, front end and incarnation) that labels the batches of this run of the process.
    pub origin: Origin,
    /// The shard's log.
    pub log: Log,
    /// The snapshot that each group started from, preceded by the previous one if that is kept.
    pub snapshots: Vec<(SnapshotId, PathBuf)>,
    /// Warnings about newer snapshots that could not be used. An older snapshot and the log were used
    /// instead.
    pub passed_over: Vec<String>,
    /// The time since the node began to start.
    pub took: Duration,
}

/// The part of a shard's state that is needed only to build its agents.
pub struct Rest {
    pub superblock: Superblock,
    /// The node's starts, and where each ended in this shard's log.
    pub history: History,
    /// Sorted by group id.
    pub replicas: Vec<Recovered>,
    /// What the log says about the catalog and the eras, and the records that must still be appended to it.
    pub logged: Logged,
}

/// One group's replica.
pub struct Recovered {
    pub group: GroupId,
    /// The protocol core.
    pub engine: Engine,
    pub store: Store,
}

impl BootedShard {
    /// The recovered protocol cores, sorted by group id.
    pub(crate) fn engines(&self) -> impl Iterator<Item = (GroupId, &Engine)> {
        self.rest.replicas.iter().map(|replica| (replica.group, &replica.engine))
    }
    /// The newest slot of group 1; zero on other shards.
    pub(crate) fn last(&self) -> Slot {
        self.engines().find(|(group, _)| *group == GROUP_ONE).map_or(Slot::ZERO, |(_, engine)| engine.last())
    }
}

/// Recovers one shard, and gives `directory` the catalog that its log holds. Blocks; no file stays open.
///
/// It replays the log, loads each group's snapshot and starts its core, and then notes the logs and snapshots
/// of departed groups and old eras for removal.
///
/// Call it for every shard in rising order: the last call records in the superblock that the logs exist, and
/// removes old snapshots.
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
    let replayed = replay_or_restore(known, directory, shard, driver);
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
    let groups = directory.recover_shard(&stale, known.superblock.level);
    let mut found = files.survey_groups().map_err(unreadable)?;
    let replicas = Replicas::new(config.cluster.id, known.origin, secrets);
    let mut loader = Loader::new((directory, shard), (&log, driver.now()), known, replicas, entropy, files)?;
    let (mut recovered, mut keep) = (Vec::new(), BTreeMap::new());
    for group in groups.hosted(shard) {
        let (first, mut found) = (loader.snapshots.len(), found.remove(&group.id).unwrap_or_default());
        loader.is_discarded = discard(&place, group.id, &mut found).map_err(unreadable)?;
        let replica = loader.finish(group, &mut replay.recoveries, found);
        recovered.push(replica.map_err(|error| in_group(group.id, error))?);
        replay.restore_ready(group);
        keep.insert(group.id, loader.snapshots.get(first).map(|(id, _)| id.slot));
    }
    let Loader { snapshots, passed_over, mut logged, now, .. } = loader;
    let is_here = |group: &GroupId| directory.shard_of(*group) == shard;
    replay.dropped.extend(replay.recoveries.into_keys().chain(replay.old_eras));
    // The replica agent drops a departed group's log under the untagged id. The logs of all other eras are
    // dropped here.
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
    let rest = Rest { superblock: known.superblock, history, replicas: recovered, logged };
    Ok(BootedShard {
        rest,
        origin: known.origin,
        log,
        snapshots,
        passed_over,
        took: now.since(known.started_at),
    })
}

/// Deletes a group's snapshots if `snapshots::discard` has marked them. Returns whether they were marked.
fn discard(directory: &std::path::Path, group: GroupId, found: &mut Vec<Found>) -> std::io::Result<bool> {
    let mark = Mark::Discard.path_of(directory, group);
    if !fs::exists(&mark) {
        return Ok(false);
    }
    found.drain(..).try_for_each(|file| fs::remove(&file.path))?;
    fs::sync_directory(directory)?;
    fs::remove(&mark)?;
    fs::sync_directory(directory).map(|()| true)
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

/// The id under which the group's current era is logged.
fn log_id(group: &Group) -> GroupId {
    tagged(group.id, group.class.era.number)
}

/// Trims the log up to the snapshot. A Raft core starts compacted up to its snapshot, but records that in the
/// log only with its next snapshot.
fn drop_covered_log(group: &Group, engine: &mut Engine, snapshot: Slot) {
    let trim_to = snapshot.next();
    engine.trim_log(trim_to);
    group.usage.want_snapshot(trim_to.next(), trim_to);
}

fn begin_recovery(group: &Group) -> Recovery {
    Recovery::new(group.class.protocol, group.protocol_settings())
}

/// The recovery of each group and era, by its era-tagged id.
type Recoveries = SortedMap<GroupId, Result<Recovery, RunError>>;

/// The state of a replay.
struct Replay<'a> {
    directory: &'a Directory,
    shard: u8,
    groups: Arc<Groups>,
    /// The version of the newest catalog in this log.
    version: u64,
    /// An error here fails the start only if no later catalog drops the group, because part of a dropped
    /// group's records may be gone.
    recoveries: Recoveries,
    /// Groups that were dropped or have moved away, and for which this log has no `Drop` record yet.
    dropped: SortedSet<GroupId>,
    /// The tagged ids in this log that belong to no era which the group can still run, and that have no
    /// `Drop` record yet.
    old_eras: SortedSet<GroupId>,
}

/// Replays the log. If it is damaged, restores it from its mirror and replays it once more.
fn replay_or_restore<'a>(
    known: &mut Known,
    directory: &'a Directory,
    shard: u8,
    driver: &mut dyn Driver,
) -> Result<(Log, History, Replay<'a>), RunError> {
    match replay_log(known, (directory, shard), false, driver) {
        Err(RunError::Log(error)) if known.repairs && is_damage(&error) => {}
        replayed => return replayed,
    }
    let (options, mut restored) = (log_options(known, directory, shard), Ok(Vec::new()));
    if has_peers(known, directory) {
        driver.with_files(&mut || {
            // If the log's end is unknown, restoring could make the node forget a vote or an entry that had
            // not reached the mirror yet.
            if !log::has_unknown_end(&options) {
                restored = log::restore_headers(&options);
            }
        });
    }
    let finding = |file: PathBuf| format!("{} was damaged, and is restored from its mirror", file.display());
    lock(&directory.storage().damage.findings).extend(restored?.into_iter().map(finding));
    replay_log(known, (directory, shard), true, driver)
}

/// Whether repairs are enabled, and the cluster has another member to repair from.
fn has_peers(known: &Known, directory: &Directory) -> bool {
    let stored = members::stored::read(&directory.config().node.dir);
    known.repairs && 1 < stored.as_ref().unwrap_or(&known.certificate().membership).members.len()
}

fn is_damage(error: &LogError) -> bool {
    const EIO: i32 = 5;
    match error {
        LogError::Io { error, .. } => {
            error.raw_os_error() == Some(EIO) || error.kind() == std::io::ErrorKind::NotFound
        }
        LogError::Foreign { .. }
        | LogError::Format { .. }
        | LogError::Generation { .. }
        | LogError::Fatal(_) => false,
        _ => true,
    }
}

fn log_options(known: &Known, directory: &Directory, shard: u8) -> log::Options {
    let (config, sizes, superblock) = (directory.config(), directory.sizes(), &known.superblock);
    let path = log::directory(&config.node.dir, shard.into());
    // The log of an added shard may still be created as long as the shard has no groups.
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
    options
}

/// Reads the shard's log, and replays each record. `is_restored` is set for the second attempt, after damage
/// was restored from the mirror.
fn replay_log<'a>(
    known: &mut Known,
    (directory, shard): (&'a Directory, u8),
    is_restored: bool,
    driver: &mut dyn Driver,
) -> Result<(Log, History, Replay<'a>), RunError> {
    let (options, superblock) = (log_options(known, directory, shard), &mut known.superblock);
    let (recoveries, dropped, old_eras) = Default::default();
    let mut replay =
        Replay { directory, shard, groups: directory.latest(), version: 0, recoveries, dropped, old_eras };
    let (mut outcome, mut history) = (Ok(()), superblock.history_of(shard));
    let mut take = |stored: Stored, is_intact| {
        if let Some(observer) = &mut known.observer {
            Record::load(&stored).iter().for_each(observer);
        }
        if outcome.is_ok() && (is_intact || replay.takes_damaged(&stored)) {
            outcome = replay.record(&stored);
        }
    };
    let log = match known.repairs {
        true => Log::recover_damaged(driver, options, (&mut history, is_restored), &mut take),
        false => Log::recover_after(driver, options, Some(&mut history), &mut |stored| take(stored, true)),
    }?;
    if shard == 0 {
        superblock.history = history;
    }
    outcome.map(|()| (log, history, replay))
}

const _: () =
    assert!(CATALOG_BYTES_MAX <= quorate_replica::sizes::Sizes::NODE.body_max, "a catalog fits a record");

impl Replay<'_> {
    /// Restores the fact that a replica was ready for the next era, if it has not entered that era yet. The
    /// log holds this fact as a record under the special id `ready_marker`.
    fn restore_ready(&mut self, group: &Group) {
        let era = group.class.era.number;
        let is_waiting = group.class.is_switching() && group.handover.core_era() < era;
        if is_waiting && self.old_eras.remove(&ready_marker(group.id, era)) {
            group.handover.set_ready_for(era);
        }
    }

    /// Whether a record with a damaged body is replayed. Its metadata matters even without the body, as the
    /// ballot of an accepted Paxos value does. But a Byzantine-tolerant core would sign the digest of the
    /// wrong body. Either way the core runs only if the record is superseded or a snapshot covers it.
    fn takes_damaged(&self, stored: &Stored) -> bool {
        let group = self.groups.all.get(&untagged(stored.group));
        let era =
            group.into_iter().flat_map(|it| [&**it, it.earliest()]).find(|it| log_id(it) == stored.group);
        let is_byzantine = era.is_some_and(|it| it.class.protocol.capabilities().is_byzantine());
        (stored.kind == RecordKind::Entry || !is_byzantine) && Record::load(stored).is_ok()
    }

    /// Replays one record: adopts a catalog, forgets a dropped group, or passes the record to the recovery of
    /// its group and era.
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
                self.old_eras.remove(&id);
            }
            record => {
                if let Some(entry) = logged_entry(&record).filter(|_| id == GROUP_ONE) {
                    self.directory.routes().latest().front_ends.users().note_logged(entry);
                }
                let own = untagged(id);
                match self.groups.all.get(&own).filter(|group| group.is_member && group.shard == self.shard) {
                    Some(group) => {
                        let mut eras = [&**group, group.earliest()].into_iter();
                        let Some(group) = eras.find(|group| log_id(group) == id) else {
                            self.old_eras.insert(id);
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
    directory: &'a Directory,
    log: &'a Log,
    /// The damaged record bodies, by era-tagged group id.
    missing: SortedMap<GroupId, Vec<MissingBody>>,
    values: Option<ValueFiles>,
    known: &'a Known,
    replicas: Replicas,
    now: Instant,
    entropy: &'a mut dyn Entropy,
    files: &'a mut dyn Snapshots,
    snapshots: Vec<(SnapshotId, PathBuf)>,
    passed_over: Vec<String>,
    logged: Logged,
    /// Whether the snapshots of the group that is being loaded were discarded.
    is_discarded: bool,
}

impl<'a> Loader<'a> {
    fn new(
        (directory, shard): (&'a Directory, u8),
        (log, now): (&'a Log, Instant),
        known: &'a Known,
        replicas: Replicas,
        entropy: &'a mut dyn Entropy,
        files: &'a mut dyn Snapshots,
    ) -> Result<Loader<'a>, RunError> {
        let (snapshots, passed_over, logged) = Default::default();
        let mut missing = SortedMap::<_, Vec<_>>::new();
        log.missing_bodies().into_iter().for_each(|body| missing.entry(body.group).or_default().push(body));
        // An embedded engine, which alone observes its log, keeps all values in memory.
        let values = known.observer.is_none().then(|| open_values(directory, shard)).transpose()?;
        let loader = Loader {
            directory,
            log,
            missing,
            values,
            known,
            replicas,
            now,
            entropy,
            files,
            snapshots,
            passed_over,
            logged,
            is_discarded: false,
        };
        loader.values.iter().for_each(|files| files.values.unlists_on_failure.set(loader.has_peers().into()));
        Ok(loader)
    }

    /// Recovers one group's replica. Loads the newest usable snapshot, determines the era, and starts the
    /// core from that era's records. If damage or a gap makes that impossible, the replica is suspended, and
    /// gets an empty core.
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
        let state = Borrow::<Applier<Keyspace>>::borrow(&store).era();
        // A replica has entered an era once it has a snapshot or a log record of that era.
        let group = if recoveries.contains_key(&log_id(group)) { group } else { group.in_era(state.number) };
        let era = group.class.era.number;
        let recovery = match recoveries.remove(&log_id(group)) {
            Some(recovery) => recovery,
            None if 0 < era
                && era <= state.number
                && snapshot.slot != Slot::ZERO
                && snapshot.slot == state.base =>
            {
                self.seed(group, snapshot, &mut store)
            }
            None => Ok(begin_recovery(group)),
        };
        group.handover.set_state(state);
        group.handover.set_core_era(era);
        group.handover.note_saved(snapshot.slot);
        self.logged.eras.extend((0 < era || state != EraState::default()).then_some((group.id, era, state)));
        let start =
            || if state.number < era { Start::default() } else { Start::of(snapshot, store.borrow()) };
        let bodies = self.missing.remove(&log_id(group)).unwrap_or_default();
        let covered = self.directory.may_take_snapshot(group).then_some(start().id);
        let last_missing = bodies.iter().map(|body| body.slot).max();
        let outcome = match last_missing {
            Some(slot) if covered.is_none_or(|snapshot| snapshot.slot < slot) => Err(slot),
            _ => {
                let recovery = self.pass_missing(group, recovery?, last_missing.and(covered))?;
                match self.start_core(group, recovery, start()) {
                    Ok(engine) => Ok(engine),
                    Err(hole) => Err(self.slot_to_fill(hole, snapshot, &mut passed_over)?),
                }
            }
        };
        let engine = match outcome {
            Ok(mut engine) => {
                if store.is_rebuilding() {
                    engine.begin_rebuild();
                }
                if last_missing.is_some() {
                    drop_covered_log(group, &mut engine, snapshot.slot);
                }
                engine
            }
            Err(slot) => {
                let bodies = if last_missing == Some(slot) { bodies } else { Vec::new() };
                self.suspend(group, slot, bodies, &std::mem::take(&mut passed_over))?;
                self.start_core(group, begin_recovery(group), start())?
            }
        };
        self.snapshots.extend(snapshots);
        self.passed_over.extend(passed_over.iter().map(PassedOver::remark));
        Ok(Recovered { group: group.id, engine, store })
    }

    fn start_core(
        &mut self,
        group: &Group,
        recovery: Recovery,
        start: Start,
    ) -> Result<Engine, RecoveryError> {
        let mut seed = || self.entropy.seed();
        let mut startup = start.complete(self.replicas.startup(group, self.now, &mut seed));
        if group.id == GROUP_ONE {
            startup.certificates.clone_from(&self.known.certificates);
        }
        recovery.finish(startup)
    }

    fn has_peers(&self) -> bool {
        has_peers(self.known, self.directory)
    }

    /// Compacts a Paxos log up to `snapshot`. A Paxos replica normally keeps the values below its snapshot
    /// for other replicas, but must not serve damaged ones.
    fn pass_missing(
        &mut self,
        group: &Group,
        mut recovery: Recovery,
        snapshot: Option<SnapshotId>,
    ) -> Result<Recovery, RunError> {
        let keeps_values = group.class.protocol.capabilities().reconfiguration == Reconfiguration::Windowed;
        if let Some(SnapshotId { slot, term, stamp, .. }) = snapshot.filter(|_| keeps_values) {
            let record = Record::Compaction { group: log_id(group), slot, term, stamp, reset: false };
            recovery.record(record.clone())?;
            self.logged.owed.push(record);
        }
        Ok(recovery)
    }

    /// Returns the slot of a snapshot that would fill a gap in the log, if peers can be asked for one.
    fn slot_to_fill(
        &self,
        hole: RecoveryError,
        snapshot: SnapshotId,
        passed_over: &mut Vec<PassedOver>,
    ) -> Result<Slot, RunError> {
        let slot = match hole {
            RecoveryError::Snapshot { compacted, .. } => compacted,
            RecoveryError::Entries { found, .. } => found.prev(),
            _ => return Err(hole.into()),
        };
        match passed_over.iter().position(|it| !self.has_peers() || it.damage().is_none()) {
            // The error of the unusable snapshot that would have filled the gap is more informative.
            Some(at) => Err(passed_over.remove(at).error()),
            None if self.has_peers() && snapshot.slot < slot => Ok(slot),
            None => Err(hole.into()),
        }
    }

    /// Suspends a replica until it is repaired. It lacks the log entries in `bodies` or, if that is empty, a
    /// snapshot of `slot`.
    fn suspend(
        &self,
        group: &Group,
        slot: Slot,
        bodies: Vec<MissingBody>,
        passed_over: &[PassedOver],
    ) -> Result<(), RunError> {
        let damaged = Vec::from_iter(passed_over.iter().filter_map(PassedOver::damage));
        let what = match (bodies.first(), damaged.first()) {
            (Some(first), _) if !self.has_peers() => return Err(first.error().into()),
            (Some(first), _) => format!(
                "{} lacks the entry of slot {}, and the log {} in all",
                first.file.display(),
                first.slot,
                bodies.len()
            ),
            (None, Some((.., why))) => why.clone(),
            (None, None) if self.is_discarded => "it was discarded to make room".into(),
            (None, None) => format!("the snapshot of slot {slot} is missing"),
        };
        let logged_group = self.log.index().group(log_id(group));
        let compacted = logged_group.map(|it| it.compacted_slot()).unwrap_or_default();
        let needed = match () {
            // Require a snapshot beyond every slot on disk, so that no old record is applied to the repaired
            // state.
            _ if group.class.protocol.capabilities().is_eventual() => {
                let end = Slot(logged_group.map_or(0, |it| it.places().end)).max(slot).max(compacted);
                damaged.iter().map(|(slot, ..)| *slot).fold(end, Slot::max).next()
            }
            _ if bodies.is_empty() => slot.max(compacted),
            _ => compacted,
        };
        let snapshot_from = self.directory.may_take_snapshot(group).then_some(needed);
        let unusable = damaged.into_iter().map(|(slot, path, _)| (slot, path)).collect();
        group.status.repairing.set(1);
        let is_discarded = self.is_discarded && bodies.is_empty();
        let lack = Lack { bodies, snapshot_from, unusable, what, is_discarded, ..Lack::default() };
        self.directory.storage().damage.suspend(group.id, lack);
        Ok(())
    }

    /// Begins the log of an era, after a crash that has left only the era's first snapshot.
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

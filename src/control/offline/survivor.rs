//! [`Survivor`]: reads the groups of a stopped node from its snapshots and its log, without changing a file. It serves the recovery of a cluster that has lost its quorum. `combine` makes the best state of a group from several survivors.
//!
//! An *era* is the span of a group's log that runs under one protocol. An *eventual* group is eventually
//! consistent.

use super::keyspace;
use crate::backup::merge::merged;
use crate::backup::{Locations, Manifest};
use quorate_catalog::Catalog;
use quorate_catalog::switch::{tagged, untagged};
use quorate_consensus::ProtocolKind;
use quorate_consensus::offline::{Continuation, LogTail};
use quorate_core::base::{Body, Digest, GROUP_ONE, GroupId, Slot, SortedMap, SortedSet, Term};
use quorate_core::machine::Applier;
use quorate_core::wire::Record;
use quorate_core::wire::hop::{SnapshotId, Stored};
use quorate_replica::error::RunError;
use quorate_replica::groups::crash_loop::Skips;
use quorate_replica::groups::{Directory, Group, membership};
use quorate_replica::identity::members;
use quorate_replica::sizes::Sizes;
use quorate_replica::snapshot_files::load::{self, SnapshotFiles, load_newest};
use quorate_replica::snapshot_files::{self, Found, fences};
use quorate_resp::coordination::Id;
use quorate_runtime::config::Resolved;
use quorate_runtime::log::superblock::{self, SuperblockError};
use quorate_runtime::log::{self, Identity};
use quorate_store::{Keyspace, Store};
use std::borrow::BorrowMut;
use std::collections::BTreeMap;
use std::fs::File;
use std::io::ErrorKind;
use std::sync::Arc;

/// A stopped node's data directory. It is locked, so the node cannot start meanwhile.
pub struct Survivor {
    pub(super) directory: Directory,
    /// The log of each group and era. The key is the group's id, tagged with the era.
    logs: SortedMap<GroupId, LogTail>,
    snapshots: BTreeMap<GroupId, Vec<Found>>,
    /// The log entries that the operator has chosen to skip.
    skips: Skips,
    /// The log id and the slot of each record whose body is damaged, by the body's digest.
    lacking: SortedMap<Digest, (GroupId, Slot)>,
    _lock: Option<File>,
}

/// One group after every entry that the survivor's log holds.
pub struct Recovered {
    pub store: Store,
    /// The term of the last entry.
    pub term: Term,
    /// The last slot that is known to be committed.
    pub committed: Slot,
    /// The number of later log entries that were not applied, because an entry before them is missing.
    pub unusable: usize,
    /// Remarks on newer snapshots that could not be used.
    pub warnings: Vec<String>,
}

impl Survivor {
    /// Reads the logs of all shards, and keeps their entries in memory.
    pub fn open(config: &Resolved) -> Result<Survivor, RunError> {
        let _lock = Some(superblock::lock(&config.node.dir)?);
        Ok(Survivor { _lock, ..Survivor::open_unlocked(config, &Sizes::NODE)? })
    }

    /// Like `open`, without locking the directory. For the simulator.
    pub fn open_unlocked(config: &Resolved, sizes: &Sizes) -> Result<Survivor, RunError> {
        let (data, identity) =
            (&config.node.dir, Identity { cluster: config.cluster.id.0, node: config.node.id });
        let file = superblock::path(data);
        let bytes = quorate_runtime::fs::read(&file)
            .map_err(|error| SuperblockError::Io { file: file.clone(), error })?;
        let found = superblock::validate(&file, &bytes, Some(identity))?;
        if found.membership != [0; 32] && found.membership != config.membership().0 {
            return Err(SuperblockError::Regrouped { file }.into());
        }
        let path = load::snapshots(data);
        let snapshots = match snapshot_files::survey_all(&path) {
            Err(error) if error.kind() == ErrorKind::NotFound => BTreeMap::new(),
            found => found.map_err(|error| RunError::Unreadable { path, error })?,
        };
        let certificates = members::certificates(config)?;
        let directory = Directory::new(config, sizes, certificates.last().expect("one at least"));
        // The configured limits are for the running node, perhaps on another host.
        directory.storage().set_limits(u64::MAX, u64::MAX);
        membership::restore(&directory)?;
        let (logs, lacking, skips) = (SortedMap::new(), SortedMap::new(), Skips::read(data)?);
        let mut survivor = Survivor { directory, logs, snapshots, skips, lacking, _lock: None };
        survivor.read_logs(&SortedMap::new())?;
        Ok(survivor)
    }

    /// Reads every record that is left in the logs of all shards. `emit` also gets the digest of a record's
    /// body if that body is damaged.
    fn salvage(directory: &Directory, emit: &mut dyn FnMut(Stored, Option<Digest>)) -> Result<(), RunError> {
        let config = directory.config();
        let identity = Identity { cluster: config.cluster.id.0, node: config.node.id };
        let mut shards = 0..config.cluster.shards.into();
        Ok(shards.try_for_each(|shard| log::offline::salvage(&config.node.dir, identity, shard, emit))?)
    }

    /// Reads the logs, and replaces damaged bodies with those in `bodies`.
    fn read_logs(&mut self, bodies: &SortedMap<Digest, Body>) -> Result<(), RunError> {
        let mut outcome = Ok(());
        (self.logs, self.lacking) = Default::default();
        Survivor::salvage(&self.directory.clone(), &mut |stored, lost| match lost
            .map(|it| (it, bodies.get(&it)))
        {
            _ if outcome.is_err() => {}
            None => outcome = self.record(&stored),
            Some((_, Some(body))) => outcome = self.record(&Stored { body: body.clone(), ..stored }),
            Some((digest, None)) => {
                self.lacking.insert(digest, (stored.group, stored.place));
                if self.record(&stored).is_ok() {
                    self.logs.entry(stored.group).or_default().lose_body(stored.place);
                }
            }
        })?;
        outcome
    }

    /// Repairs the damaged log entries and long values of each survivor, in memory, from the other survivors.
    pub fn complete_each_other(all: &mut [Survivor]) -> Result<(), RunError> {
        let (wanted, mut bodies) =
            (SortedSet::from_iter(all.iter().flat_map(|it| it.lacking.keys().copied())), SortedMap::new());
        let mut values = Vec::new();
        for survivor in &*all {
            let (config, storage) = (survivor.directory.config(), survivor.directory.storage());
            // An error is ignored here. A group that needs these values reports it later.
            values.extend(
                (0..config.cluster.shards)
                    .filter_map(|shard| Some((shard, storage.open(config, shard).ok()?.values))),
            );
            if !wanted.is_empty() {
                Survivor::salvage(&survivor.directory, &mut |stored, lost| {
                    let digest =
                        Some(stored.body.digest()).filter(|it| lost.is_none() && wanted.contains(it));
                    bodies.extend(digest.map(|digest| (digest, stored.body)));
                })?;
            }
        }
        for (shard, own) in &values {
            let others = values.iter().filter(|(other, it)| other == shard && !Arc::ptr_eq(own, it));
            let others = Vec::from_iter(others.map(|(_, other)| Arc::downgrade(other)));
            own.set_fallback(Arc::new(move |group, digest| {
                others.iter().find_map(|it| it.upgrade()?.read_stored(group, digest))
            }));
        }
        all.iter_mut().filter(|it| !it.lacking.is_empty()).try_for_each(|it| it.read_logs(&bodies))
    }

    fn record(&mut self, stored: &Stored) -> Result<(), RunError> {
        let unreadable = |why: String| RunError::Record { slot: stored.place, why };
        match Record::load(stored).map_err(|error| unreadable(error.to_string()))? {
            Record::Catalog { body } => self.directory.restore(
                Catalog::decode(body.bytes())
                    .ok_or_else(|| unreadable("it is not a valid catalog".into()))?,
            ),
            Record::Drop { group } => drop(self.logs.remove(&group)),
            record => self.logs.entry(stored.group).or_default().record(record),
        }
        Ok(())
    }

    pub fn id(&self) -> u32 {
        self.directory.config().member_id().get()
    }

    /// Whether the entry in this slot is damaged here, and no other survivor has it.
    fn lacks(&self, id: GroupId, slot: Slot) -> bool {
        self.lacking.values().any(|(log, lost)| (untagged(*log), *lost) == (id, slot))
    }

    /// The group, if this node holds its data.
    fn group(&self, id: GroupId) -> Option<Arc<Group>> {
        let group = self.directory.latest().all.get(&id).filter(|group| group.is_member)?.clone();
        // Check the membership too, because the log of a new witness does not yet say that it is one.
        let witnesses = if id == GROUP_ONE {
            self.directory.membership().latest().membership.witnesses
        } else {
            group.placement.goal().witnesses
        };
        let is_witness = witnesses.contains(self.directory.config().node.id)
            || self.logs.get(&tagged(id, group.class.era.number)).is_some_and(LogTail::is_witness);
        (!is_witness).then_some(group)
    }

    /// Returns the group's log for one era (the period between two protocol switches). A node that knows that
    /// the era has ended has no log for it.
    fn log(&self, id: GroupId, era: u32) -> Option<(ProtocolKind, &LogTail)> {
        let class = self.group(id)?.in_era(era).class.clone();
        self.logs.get(&tagged(id, era)).filter(|_| era == class.era.number).map(|log| (class.protocol, log))
    }

    /// Loads the group's newest usable snapshot, and finds the log entries that follow it. Fails if the node
    /// has found its state to be wrong.
    fn load(&self, id: GroupId) -> Result<Option<Replica>, RunError> {
        let Some(group) = self.group(id) else { return Ok(None) };
        let fence = fences::Mark::Fence.path_of(&load::snapshots(&self.directory.config().node.dir), id);
        if quorate_runtime::fs::exists(&fence) {
            return Err(RunError::Machine {
                what: format!("node {} has found its state of group {id} to be wrong", self.id()),
                error: std::io::Error::other(format!("{} exists", fence.display())),
                cure: "name another survivor, or remove that file to accept the state",
            });
        }
        let (mut store, mut files) =
            (group.earliest().empty_store(), SnapshotFiles::of(&self.directory.config().node.dir));
        let found = self.snapshots.get(&id).cloned().unwrap_or_default();
        let path = quorate_replica::value_files::directory(&self.directory.config().node.dir, group.shard);
        let opened = self
            .directory
            .storage()
            .open(self.directory.config(), group.shard)
            .map_err(|error| RunError::Unreadable { path, error })?;
        store.use_values(&opened.values);
        let mut loaded = load_newest(&mut files, found, (&mut store, None), false);
        let snapshot = loaded.snapshots.last().map(|(id, _)| *id).unwrap_or_default();
        let applier: &mut Applier<Keyspace> = store.borrow_mut();
        let era = applier.era().number;
        applier.machine_mut().follow_protocol(quorate_store::FaultModel::of(&group.in_era(era).class));
        let tail = match self.log(id, era).map(|(protocol, log)| log.after(protocol, snapshot)).transpose() {
            Ok(tail) => tail.unwrap_or_default(),
            Err(_) if !loaded.passed_over.is_empty() => return Err(loaded.passed_over.remove(0).error()),
            Err(hole) => return Err(RunError::Group { group: id, error: Box::new(hole.into()) }),
        };
        let warnings = loaded.passed_over.into_iter().map(|snapshot| snapshot.remark()).collect();
        let is_eventual = group.class.protocol.capabilities().is_eventual();
        Ok(Some(Replica { store, era, snapshot, tail, is_eventual, warnings }))
    }
}

/// A loaded snapshot, and the entries that follow it.
struct Replica {
    store: Store,
    era: u32,
    snapshot: SnapshotId,
    tail: Continuation,
    is_eventual: bool,
    warnings: Vec<String>,
}

impl Replica {
    /// The key by which a group's replicas are ordered. Snapshots hold only committed entries, so it is valid
    /// for any group that has a single log in each era.
    fn position(&self) -> (u32, Slot) {
        (self.era, self.snapshot.slot)
    }

    fn replay(self, skips: &Skips, kept: &SortedSet<Id>) -> Recovered {
        let Replica { mut store, snapshot, tail, is_eventual, warnings, .. } = self;
        keyspace(&mut store).keep_transactions(kept.iter().copied());
        for entry in &tail.entries {
            let changed = skips.replacement(store.group(), entry);
            store.apply(changed.as_ref().unwrap_or(entry), None);
            store.drop_step(usize::MAX);
        }
        // An eventually consistent replica treats every entry in its log as committed.
        let committed =
            if is_eventual { store.applied() } else { Slot(snapshot.slot.0 + tail.committed as u64) };
        let term = tail.entries.last().map_or(snapshot.term, |entry| entry.term);
        Recovered { store, term, committed, unusable: tail.unusable, warnings }
    }
}

/// Returns the cluster's manifest and locations, from the newest catalog and the newest membership that any
/// of `survivors` knows. There must be at least one survivor.
pub fn describe(survivors: &[Survivor]) -> Result<(Manifest, Locations), RunError> {
    let directories = || survivors.iter().map(|survivor| &survivor.directory);
    let catalog = directories().map(|it| it.latest().catalog.clone()).max_by_key(|catalog| catalog.version);
    let stored = directories().map(|it| it.membership().latest()).max_by_key(|it| it.membership.epoch);
    let (catalog, stored) = catalog.zip(stored).expect("there is a survivor");
    let first = combine(survivors, GROUP_ONE)?;
    let changed = first.as_ref().and_then(|(first, _)| first.store.sessions().members().now());
    let membership = changed.map_or(&stored.membership, |(_, membership)| membership);
    Ok((
        Manifest::of(survivors[0].directory.config(), &catalog, membership),
        Locations::of(survivors[0].directory.config(), &[], &catalog, membership),
    ))
}

/// The most complete state of a group, and the ids of the nodes that it comes from. `None` if no survivor holds data of the group.
///
/// The replicas of an eventual group are merged. Any other group continues from its newest snapshot with the best log of that era.
pub(crate) fn combine(
    survivors: &[Survivor],
    id: GroupId,
) -> Result<Option<(Recovered, Vec<u32>)>, RunError> {
    combine_keeping(survivors, id, &SortedSet::new())
}

/// Like `combine`, but the state keeps its records of the transactions in `kept` that it has committed after
/// its snapshot.
pub(super) fn combine_keeping(
    survivors: &[Survivor],
    id: GroupId,
    kept: &SortedSet<Id>,
) -> Result<Option<(Recovered, Vec<u32>)>, RunError> {
    let (mut errors, mut warnings, mut cuts) = (Vec::new(), Vec::new(), Vec::new());
    let known =
        survivors.iter().filter_map(|it| Some((it.directory.latest().catalog.version, it.group(id)?)));
    let Some((_, newest)) = known.max_by_key(|(version, _)| *version) else { return Ok(None) };
    let is_eventual = newest.class.protocol.capabilities().is_eventual();
    let loaded = survivors.iter().filter_map(|survivor| {
        // Skip the replica of a former member of an eventual group. A later member may have given other
        // writes the same version numbers.
        let member = survivor.group(id)?.replica;
        if is_eventual && newest.placement.hosts.iter().all(|host| Some(host.member) != member) {
            warnings.push(format!(
                "node {} has left the class {}, so its replica is not used",
                survivor.id(),
                newest.class.name
            ));
            return None;
        }
        let mut replica = survivor.load(id).map_err(|error| errors.push(error)).ok()??;
        warnings.append(&mut replica.warnings);
        Some((survivor, replica))
    });
    let combined = if is_eventual {
        let replayed = loaded.map(|(survivor, replica)| {
            let (recovered, node) = (replica.replay(&survivor.skips, kept), survivor.id());
            let next = recovered.store.applied().next();
            if survivor.lacks(id, next) {
                cuts.push(format!("the log of node {node} is damaged in slot {next} of group {id}, so later writes that only it had are lost"));
            }
            (recovered, vec![node])
        });
        replayed.reduce(|(first, nodes), (second, node)| {
            let (store, unusable) = (merged(first.store, second.store), first.unusable + second.unusable);
            (Recovered { committed: store.applied(), store, unusable, ..first }, [nodes, node].concat())
        })
    } else {
        let newest = loaded.max_by_key(|(_, replica)| replica.position());
        newest.map(|(holder, replica)| replay_best_log(survivors, holder, replica, kept))
    };
    let Some((recovered, nodes)) = combined else { return errors.into_iter().next().map_or(Ok(None), Err) };
    let next = recovered.store.applied().next();
    warnings.append(&mut cuts);
    if !is_eventual && survivors.iter().any(|it| it.lacks(id, next)) {
        warnings.push(format!("the entry in slot {next} of group {id} is damaged on every survivor, so it and all later ones are lost"));
    }
    warnings.extend(errors.iter().map(|error| format!("a replica was skipped: {error}")));
    Ok(Some((Recovered { warnings, ..recovered }, nodes)))
}

/// Applies to `replica`, which `holder` has, the most complete log that any survivor has after its snapshot.
/// Returns the result, and the ids of the nodes that it comes from.
fn replay_best_log(
    survivors: &[Survivor],
    holder: &Survivor,
    mut replica: Replica,
    kept: &SortedSet<Id>,
) -> (Recovered, Vec<u32>) {
    let found: Vec<_> =
        survivors.iter().filter_map(|it| Some((it, it.log(replica.store.group(), replica.era)?))).collect();
    let logs: Vec<&LogTail> = found.iter().map(|(_, (_, log))| *log).collect();
    let best =
        found.first().and_then(|(_, (protocol, _))| LogTail::best_after(&logs, *protocol, replica.snapshot));
    let mut source = holder;
    if let Some((at, tail)) = best.filter(|(_, tail)| *tail != replica.tail) {
        (source, replica.tail) = (found[at].0, tail);
    }
    let has_two_sources = source.id() != holder.id() && Slot::ZERO < replica.snapshot.slot;
    let nodes = [source.id()].into_iter().chain(has_two_sources.then(|| holder.id())).collect();
    (replica.replay(&source.skips, kept), nodes)
}

//! [`Survivor`]: reads the groups of a stopped node from its snapshots and its log, without changing a file.

use super::snapshot_files::{SnapshotFiles, load_newest};
use crate::control::backup::Manifest;
use crate::error::RunError;
use crate::groups::crash_loop::Skips;
use crate::groups::{Directory, membership};
use crate::identity::members;
use crate::sizes::Sizes;
use crate::snapshot_files::{self, Found};
use quorate_core::base::{GROUP_ONE, GroupId, Slot, Term};
use quorate_core::catalog::Catalog;
use quorate_core::catalog::switch::tagged;
use quorate_core::machine::Applier;
use quorate_core::protocol::offline::LogTail;
use quorate_core::wire::Record;
use quorate_core::wire::hop::Stored;
use quorate_runtime::config::Resolved;
use quorate_runtime::log::superblock::{self, SuperblockError};
use quorate_runtime::log::{self, Identity};
use quorate_store::{Keyspace, Store};
use std::borrow::BorrowMut;
use std::collections::BTreeMap;
use std::fs::File;
use std::io::ErrorKind;

/// A stopped node's data directory. It is locked, so the node cannot start meanwhile.
pub struct Survivor {
    directory: Directory,
    logs: BTreeMap<GroupId, LogTail>,
    snapshots: BTreeMap<GroupId, Vec<Found>>,
    skips: Skips,
    _lock: File,
}

/// One group after every entry that the survivor's log holds.
pub struct Recovered {
    /// The state.
    pub store: Store,
    /// The term of the last entry. Of two replicas, the one with the higher term and then the higher slot is more up to date.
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
        let (data, identity) =
            (&config.node.dir, Identity { cluster: config.cluster.id.0, node: config.node.id });
        let (_lock, file) = (superblock::lock(data)?, superblock::path(data));
        let bytes =
            std::fs::read(&file).map_err(|error| SuperblockError::Io { file: file.clone(), error })?;
        let found = superblock::judge(&file, &bytes, Some(identity))?;
        if found.membership != [0; 32] && found.membership != config.membership().0 {
            return Err(SuperblockError::Regrouped { file }.into());
        }
        let path = super::snapshots(data);
        let snapshots = match snapshot_files::survey_all(&path) {
            Err(error) if error.kind() == ErrorKind::NotFound => BTreeMap::new(),
            found => found.map_err(|error| RunError::Unreadable { path, error })?,
        };
        let certificates = members::charters(config)?;
        let directory = Directory::new(config, &Sizes::NODE, certificates.last().expect("one at least"));
        membership::restore(&directory)?;
        let mut survivor =
            Survivor { directory, logs: BTreeMap::new(), snapshots, skips: Skips::read(data)?, _lock };
        for shard in 0..config.cluster.shards {
            let mut outcome = Ok(());
            log::offline::replay(data, identity, shard.into(), &mut |stored| {
                if outcome.is_ok() {
                    outcome = survivor.record(&stored);
                }
            })?;
            outcome?;
        }
        Ok(survivor)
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

    /// The newest catalog's version, and the cluster's shape as this node last knew it.
    pub fn manifest(&self) -> Result<(u64, Manifest), RunError> {
        let first = self.recover(GROUP_ONE)?;
        let changed = first.as_ref().and_then(|first| first.store.sessions().members().now());
        let (catalog, roll) = (self.directory.latest().catalog.clone(), self.directory.roster().latest());
        let membership = changed.map_or(&roll.membership, |(_, membership)| membership);
        Ok((catalog.version, Manifest::of(self.directory.config(), &catalog, membership)))
    }

    /// Loads the group's snapshot and applies the log after it. `None` if the node holds no data of the group.
    pub fn recover(&self, id: GroupId) -> Result<Option<Recovered>, RunError> {
        let groups = self.directory.latest();
        let Some(group) = groups.all.get(&id).filter(|group| group.is_member) else { return Ok(None) };
        // A new witness has no marker in its log yet.
        let witnesses = if id == GROUP_ONE {
            self.directory.roster().latest().membership.witnesses
        } else {
            group.placement.goal().witnesses
        };
        let is_witness = witnesses.contains(self.directory.config().node.id);
        if is_witness || self.logs.get(&tagged(id, group.class.era.number)).is_some_and(LogTail::is_witness) {
            return Ok(None);
        }
        let (mut store, mut files) =
            (group.earliest().empty_store(), SnapshotFiles::of(&self.directory.config().node.dir));
        let found = self.snapshots.get(&id).cloned().unwrap_or_default();
        let mut loaded = load_newest(&mut files, found, &mut store, false);
        let snapshot = loaded.snapshots.last().map(|(id, _)| *id).unwrap_or_default();
        let applier: &mut Applier<Keyspace> = store.borrow_mut();
        let era = applier.era().number;
        let group = group.in_era(era);
        applier.machine_mut().follow_protocol(&group.class);
        // The state of an older era is valid, but no log continues it.
        let log = self.logs.get(&tagged(id, era)).filter(|_| era == group.class.era.number);
        let tail = match log.unwrap_or(&LogTail::default()).after(group.class.protocol, snapshot) {
            Ok(tail) => tail,
            Err(_) if !loaded.passed_over.is_empty() => return Err(loaded.passed_over.remove(0).error()),
            Err(hole) => return Err(RunError::Group { group: id, error: Box::new(hole.into()) }),
        };
        for entry in &tail.entries {
            store.apply(self.skips.replacement(id, entry).as_ref().unwrap_or(entry), None);
            store.drop_step(usize::MAX);
        }
        Ok(Some(Recovered {
            store,
            term: tail.entries.last().map_or(snapshot.term, |entry| entry.term),
            committed: Slot(snapshot.slot.0 + tail.committed as u64),
            unusable: tail.unusable,
            warnings: loaded.passed_over.into_iter().map(|snapshot| snapshot.remark()).collect(),
        }))
    }
}

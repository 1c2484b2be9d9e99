//! The keeper of snapshots in the simulated world. The real one runs on glommio, which no simulator drives; this one speaks the same
//! `wire::hop` values, keeps snapshots on the node's simulated disk in the same format, and checks a leader's with the same code.
//!
//! What it leaves out: a file appears whole or not at all (writing, syncing and renaming are one step), and there is no rate limit but
//! a delay.

use super::disk::Disk;
use super::group_snapshots::GroupKeeper;
use bytes::Bytes;
use quorate_core::base::{GROUP_ONE, GroupId, Instant, NodeId, Prng, Slot};
use quorate_core::wire::grouped::Selection;
use quorate_core::wire::hop::{Keep, SnapshotId};
use quorate_node::groups::Directory;
use quorate_node::snapshot_files::{Found, proofs};
use quorate_node::snapshots::Ports;
use quorate_node::startup::recovery::{Snapshots, snapshots};
use quorate_store as store;
use std::collections::BTreeMap;
use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::time::Duration;

/// What the keeper has done in all lives of its node.
#[derive(Clone, Copy, Debug, Default)]
pub struct Counts {
    /// Own snapshots made durable.
    pub made: u64,
    /// A leader's snapshots made durable and brought to the store.
    pub installed: u64,
    /// Snapshots that came to nothing: no space, an error, damage.
    pub failed: u64,
}

impl Counts {
    pub(super) fn add(&mut self, other: Counts) {
        self.made += other.made;
        self.installed += other.installed;
        self.failed += other.failed;
    }
}

/// The simulator's replacement for the snapshot manager of a shard.
pub struct SimKeeper {
    ports: Ports,
    /// The group that each ring is at: from the store, from the replica, and to the store.
    selections: [Selection; 3],
    place: PathBuf,
    delay: Duration,
    /// Set if it serves the groups of a node.
    directory: Option<Directory>,
    groups: BTreeMap<GroupId, GroupKeeper>,
    /// Snapshots that have become durable since the world looked last.
    pub published: Vec<(SnapshotId, Vec<u8>)>,
    /// Of whom proof has come since then.
    pub proven: Vec<NodeId>,
    /// Counts of the work done so far.
    pub counts: Counts,
}

impl SimKeeper {
    /// A manager for the one group of `options`, whose jobs take `delay` each.
    pub fn new(
        ports: Ports,
        directory: PathBuf,
        options: store::Options,
        newest: Option<SnapshotId>,
        delay: Duration,
        keeps_previous: bool,
    ) -> SimKeeper {
        let group = GroupKeeper::new(directory.clone(), options, newest, delay, keeps_previous);
        SimKeeper {
            groups: BTreeMap::from([(options.group, group)]),
            ..SimKeeper::empty(ports, directory, delay)
        }
    }
    /// A manager for any group of `directory`. `found` has the snapshots that its shard started from, older ones first.
    pub(super) fn following(
        ports: Ports,
        directory: Directory,
        found: &[SnapshotId],
        delay: Duration,
    ) -> SimKeeper {
        let mut keeper = SimKeeper::empty(ports, snapshots(&directory.config().node.dir), delay);
        keeper.directory = Some(directory);
        for id in found {
            if let Some(group) = keeper.group(id.group) {
                group.newest = Some(*id);
            }
        }
        keeper
    }
    fn empty(ports: Ports, place: PathBuf, delay: Duration) -> SimKeeper {
        SimKeeper {
            ports,
            selections: Default::default(),
            place,
            delay,
            directory: None,
            groups: BTreeMap::new(),
            published: Vec::new(),
            proven: Vec::new(),
            counts: Counts::default(),
        }
    }
    /// `None` for a dropped group.
    fn group(&mut self, id: GroupId) -> Option<&mut GroupKeeper> {
        let Some(directory) = &self.directory else { return self.groups.get_mut(&id) };
        let group = directory.latest().all.get(&id)?.clone();
        let new = || {
            GroupKeeper::new(
                self.place.clone(),
                group.store_options(),
                None,
                self.delay,
                group.keeps_previous_snapshot(),
            )
        };
        let keeper = self.groups.entry(id).or_insert_with(new);
        keeper.keeps_previous = group.keeps_previous_snapshot();
        Some(keeper)
    }

    /// When it has something to do although nothing has come.
    pub fn deadline(&self) -> Option<Instant> {
        self.groups.values().filter_map(GroupKeeper::deadline).min()
    }
    /// Values that wait for room in a ring.
    pub fn waiting(&self) -> usize {
        self.groups.values().map(GroupKeeper::waiting).sum()
    }
    /// How it stands, for people.
    pub fn standing(&self) -> String {
        let groups: String =
            self.groups.iter().map(|(id, group)| format!("[{id}] {} ", group.standing())).collect();
        format!("{groups}{:?}", self.counts)
    }

    /// One turn. Returns how much was done.
    pub fn work(&mut self, now: Instant, disk: &mut Disk) -> usize {
        let mut done: usize = self.groups.values_mut().map(|group| group.finish_jobs(now, disk)).sum();
        while let Some((id, keep)) = self.selections[0].pop(&mut self.ports.from_store) {
            self.group(id).into_iter().for_each(|group| group.keep_own(now, keep.clone()));
            done += 1;
        }
        while self.groups.values().all(|group| group.kept.is_empty())
            && let Some((selected, keep)) = self.selections[1].pop(&mut self.ports.from_replica)
        {
            self.serve(now, selected, keep, disk);
            done += 1;
        }
        for group in self.groups.values_mut() {
            group.tend(now);
            done += group.hand_over(&mut self.ports, &mut self.selections[2]);
            self.published.append(&mut group.published);
            self.counts.add(std::mem::take(&mut group.counts));
        }
        done
    }

    fn serve(&mut self, now: Instant, selected: GroupId, keep: Keep, disk: &mut Disk) {
        let id = match keep {
            Keep::Piece { id, .. } | Keep::Range { id, .. } => id.group,
            Keep::Fetch { group, .. } | Keep::FetchRange { group, .. } => group,
            Keep::Drop(group) => {
                self.groups.remove(&group);
                let files = snapshots_on(disk, &self.place).remove(&group).unwrap_or_default();
                return files.iter().for_each(|found| disk.remove(&found.path));
            }
            Keep::Proof { accused, kind, proof } => {
                self.proven.push(accused);
                let path =
                    proofs::path_of(&proofs::directory_of(&evidence(&self.place), selected), accused, kind);
                self.counts.failed += u64::from(disk.put_whole(&path, proof.bytes()).is_err());
                return;
            }
            // Simulated nodes do not compare their states; the checkers do.
            Keep::Report(_) => return,
            Keep::Group(_) | Keep::Export(_) | Keep::Begin(_) | Keep::Chunk(_) | Keep::End => {
                unreachable!("a replica says no such thing")
            }
        };
        if let Some(group) = self.group(id) {
            group.serve(now, keep, disk);
        }
    }
}

/// The snapshot files in `place` by group, newest first.
pub(super) fn snapshots_on(disk: &Disk, place: &Path) -> BTreeMap<GroupId, Vec<Found>> {
    let parse = |path: &Path| {
        let (group, slot) = path.file_stem()?.to_str()?.strip_prefix("snapshot-")?.split_once('-')?;
        Some((
            GroupId(group.parse().ok()?),
            Found { path: path.into(), slot: Slot(slot.parse().ok()?), bytes: 0 },
        ))
    };
    let mut all: BTreeMap<GroupId, Vec<Found>> = BTreeMap::new();
    disk.names_in(place)
        .filter_map(parse)
        .for_each(|(group, found)| all.entry(group).or_default().push(found));
    all.values_mut().for_each(|found| found.sort_by_key(|snapshot| std::cmp::Reverse(snapshot.slot)));
    all
}

/// Where proofs lie, beside the snapshots.
fn evidence(snapshots: &Path) -> PathBuf {
    snapshots.with_file_name("evidence")
}

/// The snapshots on a simulated disk, for a start.
pub struct SnapshotsOf<'a> {
    /// The directory that holds the snapshots.
    pub directory: PathBuf,
    /// On which disk: not the driver's, which is in use at the same time.
    pub disk: &'a mut Disk,
    /// Chance of a read to bring fewer bytes than it should, per 1,000.
    pub short_transfers: u64,
    /// Decides which reads are short, and by how much.
    pub prng: Prng,
}

/// A file's bytes, of which a read may bring only the first.
struct Stuttering<'a> {
    bytes: &'a [u8],
    short_transfers: u64,
    prng: Prng,
}

impl Read for Stuttering<'_> {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        let most = out.len().min(self.bytes.len());
        let is_short = 1 < most && self.prng.chance(self.short_transfers, 1000);
        let count = if is_short { 1 + self.prng.below(most as u64 - 1) as usize } else { most };
        self.bytes.read(&mut out[..count])
    }
}

impl Snapshots for SnapshotsOf<'_> {
    fn place(&self) -> PathBuf {
        self.directory.clone()
    }
    fn survey(&mut self) -> io::Result<Vec<Found>> {
        Ok(self.survey_groups()?.remove(&GROUP_ONE).unwrap_or_default())
    }
    fn survey_groups(&mut self) -> io::Result<BTreeMap<GroupId, Vec<Found>>> {
        Ok(snapshots_on(self.disk, &self.directory))
    }
    fn proofs_of_groups(&mut self) -> io::Result<Vec<(GroupId, Bytes)>> {
        let evidence = evidence(&self.directory);
        let group_of = |path: &Path| match path.parent()?.strip_prefix(&evidence).ok()?.to_str()? {
            "" => Some(GROUP_ONE),
            name => name.strip_prefix("group-")?.parse().ok().map(GroupId),
        };
        let found: Vec<_> =
            self.disk.names().filter_map(|path| Some((group_of(path)?, path.to_path_buf()))).collect();
        found
            .iter()
            .map(|(group, path)| Ok((*group, Bytes::copy_from_slice(self.disk.whole(path)?))))
            .collect()
    }
    fn proofs(&mut self) -> io::Result<Vec<Bytes>> {
        let names: Vec<PathBuf> =
            self.disk.names_in(&evidence(&self.directory)).map(Path::to_path_buf).collect();
        names.iter().map(|path| Ok(Bytes::copy_from_slice(self.disk.whole(path)?))).collect()
    }
    fn open(&mut self, path: &Path) -> io::Result<Box<dyn Read + '_>> {
        let prng = Prng::from_seed(self.prng.next_u64());
        let bytes = self.disk.whole(path)?;
        Ok(Box::new(Stuttering { bytes, short_transfers: self.short_transfers, prng }))
    }
    fn sweep(&mut self, keep: Option<Slot>) -> io::Result<()> {
        self.sweep_groups(&BTreeMap::from([(GROUP_ONE, keep)]))
    }
    fn sweep_groups(&mut self, keep: &BTreeMap<GroupId, Option<Slot>>) -> io::Result<()> {
        for (group, found) in self.survey_groups()? {
            let keep = keep.get(&group).copied().flatten().unwrap_or(Slot::ZERO);
            found.iter().filter(|found| found.slot < keep).for_each(|found| self.disk.remove(&found.path));
        }
        Ok(())
    }
}

//! Finds and loads snapshots at startup.

use crate::error::RunError;
use crate::snapshot_files::format::{self, Reader};
use crate::snapshot_files::{self, Found, proofs};
use crate::value_files::ValueFiles;
use bytes::Bytes;
use quorate_core::base::{GROUP_ONE, GroupId, Slot};
use quorate_core::wire::hop::SnapshotId;
use quorate_runtime::fs;
use quorate_store as store;
use quorate_store::Store;
use quorate_store::snapshot::inspect::Inspection;
use quorate_store::snapshot::merge::uses_stubs;
use std::collections::BTreeMap;
use std::io::{self, Read};
use std::path::{Path, PathBuf};

/// The directory of the snapshots, within a node's data directory.
pub fn snapshots(data: &Path) -> PathBuf {
    data.join("snapshots")
}

/// The directory of the proofs against Byzantine replicas, within a node's data directory.
pub fn evidence(data: &Path) -> PathBuf {
    data.join("evidence")
}

/// A node's durable snapshots, as found at startup.
pub trait Snapshots {
    /// Their location, for error messages.
    fn place(&self) -> PathBuf;
    /// Group 1's snapshots, newest first.
    fn survey(&mut self) -> io::Result<Vec<Found>>;
    /// Group 1's proofs of Byzantine behaviour.
    fn proofs(&mut self) -> io::Result<Vec<Bytes>>;
    /// Opens a snapshot, and returns the bytes that the state machine wrote.
    fn open(&mut self, path: &Path) -> io::Result<Box<dyn Read + '_>>;
    /// Removes unfinished snapshots, and those before `keep`.
    fn sweep(&mut self, keep: Option<Slot>) -> io::Result<()>;

    /// The snapshots of every group, newest first. The default knows only group 1, like the methods above.
    fn survey_groups(&mut self) -> io::Result<BTreeMap<GroupId, Vec<Found>>> {
        Ok(BTreeMap::from([(GROUP_ONE, self.survey()?)]))
    }
    /// The proofs of Byzantine behaviour of every group.
    fn proofs_of_groups(&mut self) -> io::Result<Vec<(GroupId, Bytes)>> {
        Ok(self.proofs()?.into_iter().map(|proof| (GROUP_ONE, proof)).collect())
    }
    /// Removes unfinished snapshots, and those of each listed group before its slot. It is called once, after all shards have loaded.
    fn sweep_groups(&mut self, keep: &BTreeMap<GroupId, Option<Slot>>) -> io::Result<()> {
        keep.get(&GROUP_ONE).map_or(Ok(()), |keep| self.sweep(*keep))
    }
}

/// Snapshots in a directory.
pub struct SnapshotFiles {
    directory: PathBuf,
    evidence: PathBuf,
}

impl SnapshotFiles {
    /// The snapshots of the node with this data directory.
    pub fn of(data: &Path) -> SnapshotFiles {
        files_in(&snapshots(data))
    }
}

/// The snapshots in `directory`, and the evidence beside it.
pub(crate) fn files_in(directory: &Path) -> SnapshotFiles {
    SnapshotFiles { directory: directory.into(), evidence: evidence(directory.parent().unwrap_or(directory)) }
}

/// Creates a directory, and syncs it. A killed process may have renamed a snapshot without a sync, and the
/// log is about to be trimmed to that snapshot.
fn settle(directory: &Path) -> io::Result<()> {
    fs::create_directory(directory).and_then(|()| fs::sync_directory(directory))
}

impl Snapshots for SnapshotFiles {
    fn place(&self) -> PathBuf {
        self.directory.clone()
    }
    fn survey(&mut self) -> io::Result<Vec<Found>> {
        settle(&self.directory)?;
        snapshot_files::survey(&self.directory, GROUP_ONE)
    }
    fn proofs(&mut self) -> io::Result<Vec<Bytes>> {
        settle(&self.evidence)?;
        Ok(proofs::survey(&self.evidence)?.into_iter().map(|(_, proof)| proof).collect())
    }
    fn open(&mut self, path: &Path) -> io::Result<Box<dyn Read + '_>> {
        Ok(if format::is_packed(path)? {
            Box::new(Reader::open(path)?)
        } else {
            Box::new(fs::File::open(path)?)
        })
    }
    fn sweep(&mut self, keep: Option<Slot>) -> io::Result<()> {
        snapshot_files::sweep(&self.directory, GROUP_ONE, keep).map(drop)
    }
    fn survey_groups(&mut self) -> io::Result<BTreeMap<GroupId, Vec<Found>>> {
        settle(&self.directory)?;
        snapshot_files::survey_all(&self.directory)
    }
    fn proofs_of_groups(&mut self) -> io::Result<Vec<(GroupId, Bytes)>> {
        settle(&self.evidence)?;
        let groups = proofs::survey_all(&self.evidence)?.into_iter();
        Ok(groups
            .flat_map(|(group, proofs)| proofs.into_iter().map(move |(_, proof)| (group, proof)))
            .collect())
    }
    fn sweep_groups(&mut self, keep: &BTreeMap<GroupId, Option<Slot>>) -> io::Result<()> {
        snapshot_files::sweep_all(&self.directory, &|group| keep.get(&group).copied().flatten()).map(drop)
    }
}

/// The result of loading one group's snapshot.
pub struct Loaded {
    /// The newest snapshot that passed verification, preceded by the previous snapshot if that is to be kept.
    pub snapshots: Vec<(SnapshotId, PathBuf)>,
    /// Newer snapshots that could not be used, newest first.
    pub passed_over: Vec<PassedOver>,
}

/// A snapshot that could not be used.
pub struct PassedOver {
    slot: Slot,
    path: PathBuf,
    why: Flaw,
}

enum Flaw {
    /// The content is corrupt.
    Damaged(String),
    /// The file could not be read, so it may still be intact.
    Unreadable(io::Error),
}

impl PassedOver {
    /// The snapshot's slot, its file and a description of the damage. `None` if it may be intact.
    pub fn damage(&self) -> Option<(Slot, PathBuf, String)> {
        const EIO: i32 = 5;
        let why = match &self.why {
            Flaw::Damaged(why) => why.clone(),
            Flaw::Unreadable(error) => {
                let is_lost = error.raw_os_error() == Some(EIO)
                    || matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::UnexpectedEof);
                is_lost.then(|| error.to_string())?
            }
        };
        Some((
            self.slot,
            self.path.clone(),
            format!("the snapshot {} is damaged: {why}", self.path.display()),
        ))
    }
    /// The fatal error for when nothing else covers the snapshot's data.
    pub fn error(self) -> RunError {
        let path = self.path;
        match self.why {
            Flaw::Damaged(why) => RunError::Snapshot { path, why },
            Flaw::Unreadable(error) => RunError::Unreadable { path, error },
        }
    }
    /// Describes why this snapshot was skipped, for when recovery succeeded without it.
    pub fn remark(&self) -> String {
        let (path, kind, why) = match &self.why {
            Flaw::Damaged(why) => (self.path.display(), "is damaged", why.clone()),
            Flaw::Unreadable(error) => (self.path.display(), "cannot be read", error.to_string()),
        };
        format!(
            "the snapshot {path} {kind}: {why}; no data is lost because the log still covers it, but check the disk"
        )
    }
}

/// Loads the newest snapshot that passes verification, if any. The caller must check that the log continues
/// from it.
pub fn load_newest(
    snapshots: &mut dyn Snapshots,
    found: Vec<Found>,
    (store, values): (&mut Store, Option<&ValueFiles>),
    keeps_previous: bool,
) -> Loaded {
    let mut found = found.into_iter();
    let (mut loaded, mut passed_over) = (Vec::new(), Vec::new());
    for candidate in found.by_ref() {
        let path = candidate.path;
        let came = snapshots.open(&path).map_err(|error| match error.kind() {
            io::ErrorKind::InvalidData => Flaw::Damaged(error.to_string()),
            _ => Flaw::Unreadable(error),
        });
        match came.and_then(|mut file| load_one(&mut file, store, values).map_err(Flaw::Damaged)) {
            Ok(id) => {
                loaded.push((id, path));
                break;
            }
            Err(why) => passed_over.push(PassedOver { slot: candidate.slot, path, why }),
        }
    }
    // Also find the previous snapshot if it is to be kept. Its content is not verified here, because a peer
    // that fetches it verifies each range.
    let previous = found.filter(|_| keeps_previous && !loaded.is_empty()).find_map(|candidate| {
        let mut file = snapshots.open(&candidate.path).ok()?;
        let mut chunk = vec![0; READ_BYTES];
        let (id, length) = beginning(&mut file, &mut chunk).ok()?;
        // After a power failure, a file that was being overwritten may have its old name again.
        let is_usable = id.slot == candidate.slot
            && values.is_none_or(|it| hold_values(&mut file, (chunk, length), id, it));
        is_usable.then_some((id, candidate.path))
    });
    loaded.splice(0..0, previous);
    Loaded { snapshots: loaded, passed_over }
}

/// The size of each read from a snapshot.
const READ_BYTES: usize = 256 << 10;

/// Reads the start of a snapshot. Returns its id and the number of bytes read.
fn beginning(file: &mut dyn Read, chunk: &mut [u8]) -> Result<(SnapshotId, usize), String> {
    let length = fill(file, chunk).map_err(|e| e.to_string())?;
    let id = store::id_of(&chunk[..length]);
    Ok((id.map_err(|flaw| format!("{flaw}, while reading bytes 0 to {length}"))?, length))
}

/// Keeps the long values that a snapshot refers to from being collected, although the snapshot is not loaded.
/// Its first `length` bytes are in `chunk`. Returns false if a value is missing.
fn hold_values(
    file: &mut dyn Read,
    (mut chunk, mut length): (Vec<u8>, usize),
    id: SnapshotId,
    files: &ValueFiles,
) -> bool {
    let (mut inspection, mut is_whole) = (Inspection::of_any(), true);
    if !uses_stubs(&chunk) {
        return true;
    }
    inspection.take_values();
    while 0 < length && inspection.feed(&chunk[..length]).is_ok() {
        let mut held = Vec::from_iter(inspection.take_values().into_iter().map(|(digest, _)| digest));
        let named = held.len();
        held.retain(|digest| files.values.acquire(id.group, digest));
        is_whole &= held.len() == named;
        files.values.hold_for(id.group, id.slot, &held);
        length = fill(file, &mut chunk).unwrap_or(0);
    }
    is_whole && inspection.finish().is_ok()
}

/// Loads a snapshot into the store. With `values`, long values of an old snapshot that exceed the cache are
/// written to disk while it is read.
fn load_one(
    file: &mut dyn Read,
    store: &mut Store,
    values: Option<&ValueFiles>,
) -> Result<SnapshotId, String> {
    let mut chunk = vec![0; READ_BYTES];
    let (id, mut length) = beginning(file, &mut chunk)?;
    let (mut loading, mut offset) = (store.loading(id), 0);
    let mut feed = || {
        while 0 < length {
            let end = offset + length as u64;
            // Not every error carries its own offset.
            let place = |flaw| format!("{flaw}, while reading bytes {offset} to {end}");
            loading.feed(&chunk[..length]).map_err(place)?;
            if let Some(files) = values.filter(|files| files.values.is_disk_behind()) {
                files
                    .values
                    .write_now(false)
                    .map_err(|error| format!("its values cannot be written: {error}"))?;
            }
            length = fill(file, &mut chunk).map_err(|e| format!("at byte {end}: {e}"))?;
            offset = end;
        }
        Ok(())
    };
    if let Err(why) = feed() {
        store.discard(loading);
        return Err(why);
    }
    store.replace(loading).map_err(|flaw| format!("{flaw}, in bytes 0 to {offset}"))?;
    Ok(id)
}

/// Reads until `chunk` is full or the file ends, because a single read may return fewer bytes.
fn fill(file: &mut dyn Read, chunk: &mut [u8]) -> io::Result<usize> {
    let mut filled = 0;
    while filled < chunk.len() {
        match file.read(&mut chunk[filled..]) {
            Ok(0) => break,
            Ok(count) => filled += count,
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
    }
    Ok(filled)
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_core::base::{Body, Origin};
    use quorate_core::base::{NodeId, Stamp, Term};
    use quorate_core::wire::{Entry, EntryKind};
    use quorate_resp::{Op, batch};
    use quorate_runtime::io::scratch::Scratch;
    use quorate_store::HashKey;

    fn load_snapshot(
        files: &mut SnapshotFiles,
        store: &mut Store,
        keeps_previous: bool,
    ) -> io::Result<Loaded> {
        let found = files.survey()?;
        let loaded = load_newest(files, found, (store, None), keeps_previous);
        files.sweep(loaded.snapshots.first().map(|(id, _)| id.slot))?;
        Ok(loaded)
    }

    /// A file that returns one byte per read. The first read is interrupted.
    struct ByBytes<'a> {
        bytes: &'a [u8],
        was_interrupted: bool,
    }
    impl Read for ByBytes<'_> {
        fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
            if !std::mem::replace(&mut self.was_interrupted, true) {
                return Err(io::ErrorKind::Interrupted.into());
            }
            let one = out.len().min(1);
            self.bytes.read(&mut out[..one])
        }
    }

    #[test]
    fn a_snapshot_is_loaded_despite_short_and_interrupted_reads() {
        let options = store::Options { group: GROUP_ONE, key: HashKey::derive(&[7; 16]), bucket_bits: 3 };
        let (mut old, mut new) = (Store::new(options), Store::new(options));
        old.apply(&Entry { term: Term(2), slot: Slot(1), stamp: Stamp(5), ..Entry::default() }, None);
        let id = old.begin_snapshot();
        while !old.snapshot_step(usize::MAX) {}
        let mut bytes = Vec::new();
        while let Some(chunk) = old.snapshot_chunk() {
            bytes.extend_from_slice(&chunk);
        }
        assert_eq!(load_one(&mut ByBytes { bytes: &bytes, was_interrupted: false }, &mut new, None), Ok(id));
        assert_eq!(new.digest(), old.digest());
    }

    /// The last replies to native clients are part of the state, and are stored before the first bucket.
    #[test]
    fn a_snapshot_with_long_replies_to_native_clients_is_loaded() {
        let scratch = Scratch::new("boot-replies");
        let (mut files, mut store) = (SnapshotFiles::of(scratch.path()), Store::new(options()));
        let mut body = Vec::new();
        batch::write(&mut body, Op::Set, 0, [&b"k"[..], &vec![b'v'; 50 << 10]].into_iter());
        batch::write(&mut body, Op::Get, 0, [&b"k"[..]].into_iter());
        for (slot, client) in (1..).zip(64..72) {
            let origin = Origin { node: NodeId(client), lane: 0, boot: 1 };
            let (kind, body) = (EntryKind::Batch, Body::new(body.clone().into()));
            let (slot, sequence) = (Slot(slot), 1);
            store.apply(&Entry { slot, origin, kind, sequence, body, ..Entry::default() }, None);
        }
        assert!(files.survey().expect("a directory").is_empty());
        write_snapshot(&mut store, 8, &files.place());
        let mut fresh = Store::new(options());
        let found = load_snapshot(&mut files, &mut fresh, false).expect("it is whole");
        assert_eq!((found.passed_over.len(), fresh.applied()), (0, Slot(8)));
        assert_eq!(fresh.digest(), store.digest());
    }

    fn options() -> store::Options {
        store::Options { group: GROUP_ONE, key: HashKey([7; 16]), bucket_bits: 4 }
    }

    /// Applies entries up to `slot`, and writes a snapshot there.
    fn write_snapshot(store: &mut Store, slot: u64, directory: &Path) {
        while store.applied() < Slot(slot) {
            let entry = Entry { slot: store.applied().next(), stamp: Stamp(slot), ..Entry::default() };
            store.apply(&entry, None);
        }
        store.begin_snapshot();
        assert!(store.snapshot_step(usize::MAX));
        let chunks: Vec<Bytes> = std::iter::from_fn(|| store.snapshot_chunk()).collect();
        store.end_snapshot();
        std::fs::write(snapshot_files::path_of(directory, GROUP_ONE, Slot(slot)), chunks.concat())
            .expect("a file");
    }

    #[test]
    fn startup_loads_the_newest_intact_snapshot_and_keeps_the_previous_if_asked() {
        let scratch = Scratch::new("boot-previous");
        let mut files = SnapshotFiles::of(scratch.path());
        assert!(files.survey().expect("a directory").is_empty());
        let (directory, mut store) = (files.place(), Store::new(options()));
        [10, 20, 30, 40].into_iter().for_each(|slot| write_snapshot(&mut store, slot, &directory));
        let newest = snapshot_files::path_of(&directory, GROUP_ONE, Slot(40));
        let whole = std::fs::read(&newest).expect("just written");
        std::fs::write(&newest, &whole[..whole.len() - 1]).expect("a file");
        let mut slots = |keeps_previous| {
            let mut fresh = Store::new(options());
            let found = load_snapshot(&mut files, &mut fresh, keeps_previous).expect("one is whole");
            assert_eq!(found.passed_over.len(), 1);
            assert!(
                found.passed_over[0]
                    .remark()
                    .contains("snapshot-1-40.qs is damaged: the snapshot is truncated")
            );
            let found: Vec<u64> = found.snapshots.into_iter().map(|(id, _)| id.slot.0).collect();
            let there: Vec<u64> = files.survey().expect("it is there").iter().map(|f| f.slot.0).collect();
            (fresh.applied().0, found, there)
        };
        assert_eq!(slots(true), (30, vec![20, 30], vec![40, 30, 20]));
        assert_eq!(slots(false), (30, vec![30], vec![40, 30]));
        assert_eq!(slots(true), (30, vec![30], vec![40, 30]), "there is none before it");
        std::fs::write(snapshot_files::path_of(&directory, GROUP_ONE, Slot(20)), &whole).expect("a file");
        assert_eq!(slots(true), (30, vec![30], vec![40, 30]), "nor is one that was written over");
        // Having no snapshot is not an error here, because the log may start at the first slot.
        std::fs::remove_file(snapshot_files::path_of(&directory, GROUP_ONE, Slot(30))).expect("it is there");
        assert_eq!(slots(true), (0, vec![], vec![40]));
    }
}

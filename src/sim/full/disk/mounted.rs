//! A [`Disk`] as the file system under `quorate_runtime::fs`.
//!
//! Content is durable after a sync of its file. A power loss undoes a random number of each directory's
//! newest unsynced entry changes. An unlinked file stays readable while it is open.

use super::{Disk, File, Inode, put};
use quorate_core::base::{Prng, SortedMap, SortedSet, lock};
use quorate_runtime::fs::{self, FileSystem, MountedFile};
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::sync::{Arc, Mutex, Weak};

/// The undo record of one atomic change: each name, and the file that it referred to before.
type Undo = Vec<(PathBuf, Option<Inode>)>;

#[derive(Clone, Default)]
pub(super) struct Directories {
    created: SortedSet<PathBuf>,
    /// For each directory, the changes of its entries since its last sync.
    unsynced: SortedMap<PathBuf, Vec<Undo>>,
    /// Unlinked files whose memory is not freed yet.
    unlinked: Vec<Inode>,
}

impl Disk {
    /// Runs `work` with this disk mounted. Writes do not fail meanwhile.
    pub(in crate::full) fn with_files<T>(&mut self, work: impl FnOnce() -> T) -> T {
        let faults = (self.capacity.take(), std::mem::take(&mut self.errors_due));
        let mounted = Files::new(0, 0).mount(self);
        let result = work();
        drop(mounted);
        (self.capacity, self.errors_due) = faults;
        result
    }

    fn set_name(&mut self, path: &Path, inode: Option<Inode>) -> Option<Inode> {
        match inode {
            Some(inode) => self.names.insert(path.into(), inode),
            None => self.names.remove(path),
        }
    }

    fn change_names(&mut self, changes: &[(&Path, Option<Inode>)]) {
        let undo: Undo =
            changes.iter().map(|(path, inode)| (path.into(), self.set_name(path, *inode))).collect();
        let (target, replaced) = undo.last().expect("a change has a name");
        self.directories.unlinked.extend(replaced);
        self.directories.unsynced.entry(fs::parent(target).into()).or_default().push(undo);
    }

    pub(super) fn lose_unsynced_names(&mut self, prng: &mut Prng) {
        for mut changes in std::mem::take(&mut self.directories.unsynced).into_values() {
            let kept = prng.below(changes.len() as u64 + 1) as usize;
            for (path, inode) in changes.drain(kept..).flatten().rev() {
                self.set_name(&path, inode);
                self.directories.unlinked.retain(|unlinked| Some(*unlinked) != inode);
            }
        }
    }

    fn free_unlinked(&mut self) {
        let Directories { unsynced, unlinked, .. } = &mut self.directories;
        unlinked.retain(|inode| {
            let may_return = unsynced.values().flatten().flatten().any(|(_, old)| *old == Some(*inode));
            let is_needed = may_return || 0 < self.files[inode.0].handles.strong_count();
            if !is_needed {
                self.files[inode.0] = File::default();
                self.pending.retain(|write| write.inode != *inode);
            }
            is_needed
        });
    }

    fn check_directory(&self, path: &Path) -> io::Result<()> {
        let exists = path == Path::new(".")
            || self.directories.created.contains(path)
            || self.names_in(path).next().is_some();
        exists.then_some(()).ok_or(ErrorKind::NotFound.into())
    }
}

/// A process's view of a disk. It holds the disk only while mounted, but open files survive from one mount to
/// the next.
#[derive(Clone)]
pub(in crate::full) struct Files(Arc<Mutex<State>>);

struct State {
    disk: Disk,
    /// Chance of a short read, per 1,000.
    short_reads: u64,
    prng: Prng,
    renamed: Vec<PathBuf>,
    /// The log's disk, which a repair reaches through this file system too.
    log: Option<Files>,
}

/// Unmounts the disk when dropped.
pub(in crate::full) struct Mounted<'a> {
    files: Files,
    home: &'a mut Disk,
    _mount: fs::Mount,
}

impl Drop for Mounted<'_> {
    fn drop(&mut self) {
        std::mem::swap(&mut lock(&self.files.0).disk, self.home);
    }
}

impl Files {
    pub fn new(seed: u64, short_reads: u64) -> Files {
        let (disk, prng) = (Disk::default(), Prng::from_seed(seed));
        Files(Arc::new(Mutex::new(State { disk, short_reads, prng, renamed: Vec::new(), log: None })))
    }

    pub fn mount<'a>(&self, disk: &'a mut Disk) -> Mounted<'a> {
        std::mem::swap(&mut lock(&self.0).disk, disk);
        Mounted { files: self.clone(), home: disk, _mount: fs::mount(Rc::new(self.clone())) }
    }

    /// Runs `work`, during which the paths of the logs refer to `disk`.
    pub fn with_log<T>(&self, disk: &mut Disk, work: impl FnOnce() -> T) -> T {
        let log = lock(&self.0).log.get_or_insert_with(|| Files::new(0, 0)).clone();
        std::mem::swap(&mut lock(&log.0).disk, disk);
        let result = work();
        std::mem::swap(&mut lock(&log.0).disk, disk);
        result
    }

    fn log_of(&self, path: &Path) -> Option<Files> {
        let is_log = path.to_str().is_some_and(|path| path.starts_with("data/wal"));
        is_log.then(|| lock(&self.0).log.clone())?
    }

    /// The targets of the renames since the last call.
    pub fn take_renamed(&self) -> Vec<PathBuf> {
        std::mem::take(&mut lock(&self.0).renamed)
    }

    /// Whether the mounted disk has damaged something that was durable.
    pub fn has_lost(&self) -> bool {
        lock(&self.0).disk.harms.has_lost()
    }
}

impl FileSystem for Files {
    fn open(&self, path: &Path, may_create: bool) -> io::Result<Box<dyn MountedFile>> {
        if let Some(log) = self.log_of(path) {
            return log.open(path, may_create);
        }
        let disk = &mut lock(&self.0).disk;
        if may_create && !disk.names.contains_key(path) {
            disk.check_directory(fs::parent(path))?;
            disk.change_names(&[(path, Some(Inode(disk.files.len())))]);
            disk.files.push(File { named: true, ..File::default() });
        }
        let inode = disk.open(path, false)?;
        Ok(Box::new(Handle {
            files: self.clone(),
            inode,
            shares: vec![share(&mut disk.files[inode.0].handles)],
        }))
    }
    fn size(&self, path: &Path) -> io::Result<u64> {
        if let Some(log) = self.log_of(path) {
            return log.size(path);
        }
        let disk = &mut lock(&self.0).disk;
        disk.open(path, false).map(|inode| disk.len(inode))
    }
    fn list(&self, directory: &Path) -> io::Result<Vec<PathBuf>> {
        if let Some(log) = self.log_of(directory) {
            return log.list(directory);
        }
        let disk = &lock(&self.0).disk;
        disk.check_directory(directory)?;
        let all = disk.names.keys().chain(&disk.directories.created);
        Ok(all.filter(|path| fs::parent(path) == directory).cloned().collect())
    }
    fn remove(&self, path: &Path) -> io::Result<()> {
        let disk = &mut lock(&self.0).disk;
        let files: Vec<_> = disk.names.keys().filter(|name| name.starts_with(path)).cloned().collect();
        if files.is_empty() {
            disk.check_directory(path)?;
        }
        files.iter().for_each(|file| disk.change_names(&[(file, None)]));
        disk.directories.created.retain(|directory| !directory.starts_with(path));
        Ok(())
    }
    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        let State { disk, renamed, .. } = &mut *lock(&self.0);
        let inode = disk.open(from, false)?;
        disk.check_directory(fs::parent(to))?;
        disk.fallible(0)?;
        disk.change_names(&[(from, None), (to, Some(inode))]);
        renamed.push(to.into());
        Ok(())
    }
    fn create_directory(&self, path: &Path) -> io::Result<()> {
        let all = path.ancestors().filter(|path| !path.as_os_str().is_empty());
        lock(&self.0).disk.directories.created.extend(all.map(PathBuf::from));
        Ok(())
    }
    fn sync_directory(&self, path: &Path) -> io::Result<()> {
        if let Some(log) = self.log_of(path) {
            return log.sync_directory(path);
        }
        let disk = &mut lock(&self.0).disk;
        disk.check_directory(path)?;
        disk.fallible(0)?;
        disk.directories.unsynced.remove(path);
        disk.free_unlinked();
        Ok(())
    }
}

/// Increments a reference count until the result is dropped. Dropping it needs no access to the disk.
fn share(count: &mut Weak<()>) -> Arc<()> {
    let share = count.upgrade().unwrap_or_default();
    *count = Arc::downgrade(&share);
    share
}

struct Handle {
    files: Files,
    inode: Inode,
    /// This handle's references in the file's handle and lock counts.
    shares: Vec<Arc<()>>,
}

impl MountedFile for Handle {
    fn read_at(&self, bytes: &mut [u8], offset: u64) -> io::Result<usize> {
        let State { disk, short_reads, prng, .. } = &mut *lock(&self.files.0);
        let most = disk.len(self.inode).saturating_sub(offset).min(bytes.len() as u64);
        let count = if 1 < most && prng.chance(*short_reads, 1000) { 1 + prng.below(most - 1) } else { most };
        disk.read(self.inode, offset, &mut bytes[..count as usize])
    }
    fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<usize> {
        if !bytes.is_empty() {
            lock(&self.files.0).disk.write(self.inode, offset, bytes, false)?;
        }
        Ok(bytes.len())
    }
    fn size(&self) -> u64 {
        lock(&self.files.0).disk.len(self.inode)
    }
    fn set_len(&self, bytes: u64) -> io::Result<()> {
        let (disk, bytes) = (&mut lock(&self.files.0).disk, bytes as usize);
        disk.fallible(bytes.saturating_sub(disk.files[self.inode.0].content.len()))?;
        let file = &mut disk.files[self.inode.0];
        file.content.resize(bytes, 0);
        file.unreadable.retain(|sector| sector * super::SECTOR < bytes);
        file.written(0, 0, disk.now_ms);
        Ok(())
    }
    /// As in Linux, a failed sync forgets the dirty pages, and the next one succeeds without them.
    fn sync(&self) -> io::Result<()> {
        let disk = &mut lock(&self.files.0).disk;
        let writes: Vec<_> = disk.pending.extract_if(.., |write| write.inode == self.inode).collect();
        disk.fallible(0)?;
        let file = &mut disk.files[self.inode.0];
        writes.iter().for_each(|write| put(&mut file.stable, write.offset, &write.bytes));
        file.stable.resize(file.content.len(), 0);
        Ok(())
    }
    fn lock_shared(&mut self) {
        self.shares.push(share(&mut lock(&self.files.0).disk.files[self.inode.0].locks));
    }
    fn is_locked(&self) -> bool {
        0 < lock(&self.files.0).disk.files[self.inode.0].locks.strong_count()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_replica::snapshot_files::load::{SnapshotFiles, Snapshots};
    use std::io::Write;

    const FILE: &str = "data/snapshots/snapshot-1-1.qs";

    /// The possible contents of a file that held "old", after `change` and a power loss.
    fn outcomes(change: impl Fn(&Path) -> io::Result<()>) -> Vec<String> {
        let (mut disk, path) = (Disk::default(), Path::new(FILE));
        disk.put_whole(path, b"old").unwrap();
        disk.with_files(|| change(path)).unwrap();
        let outcome = |seed| {
            let mut disk = disk.clone();
            disk.lose_power([].into_iter(), &mut Prng::from_seed(seed));
            disk.with_files(|| fs::read_to_string(path).unwrap_or("missing".into()))
        };
        (0..64).map(outcome).collect::<SortedSet<_>>().into_iter().collect()
    }

    fn replace_unsynced(path: &Path) -> io::Result<fs::File> {
        let mut file = fs::File::create_new(&path.with_extension("tmp"), 0)?;
        file.write_all(b"new")?;
        fs::rename_unsynced(&path.with_extension("tmp"), path).map(|()| file)
    }

    #[test]
    fn a_loss_of_power_takes_what_was_not_synced() {
        assert_eq!(outcomes(|path| fs::replace(path, "new", 0)), ["new"]);
        assert_eq!(outcomes(|path| replace_unsynced(path)?.sync_all()), ["new", "old"]);
        assert_eq!(outcomes(|path| replace_unsynced(path).map(drop)), ["", "new", "old"]);
        assert_eq!(outcomes(fs::remove), ["missing", "old"]);
    }

    #[test]
    fn a_snapshot_that_a_start_has_found_survives_a_loss_of_power() {
        let start = |()| SnapshotFiles::of(Path::new("data")).survey_groups().map(drop);
        assert_eq!(outcomes(|path| replace_unsynced(path)?.sync_all().and_then(start)), ["new"]);
    }

    #[test]
    fn an_open_file_outlasts_its_name_and_a_locked_one_cannot_be_claimed() {
        Disk::default().with_files(|| {
            let path = Path::new("file");
            fs::replace(path, "old", 0).unwrap();
            let open = fs::File::open_locked(path).unwrap();
            assert!(fs::File::claim(path).is_none());
            fs::replace(path, "new", 0).unwrap();
            assert!(fs::File::claim(path).is_some());
            assert_eq!(io::read_to_string(open).unwrap(), "old");
        });
    }
}

//! A simulated disk. It survives its node's restarts, and fails in the ways that real disks do.
//!
//! It distinguishes the content that a read returns from the content that survives a power failure. After a
//! power failure, each sector of a write that was in flight, or completed without a sync, is independently
//! old or new. A killed process loses only the writes that the kernel had not accepted. The simulation
//! injects faults at rest (flipped bits, unreadable sectors) and faults of the device (errors, ignored syncs,
//! misdirected writes).

mod mounted;

pub(super) use mounted::{Files, Mounted};

use quorate_core::base::{Prng, SortedMap, SortedSet};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Weak;

/// The unit that a disk writes atomically, in bytes.
pub const SECTOR: usize = 512;
/// The most completed writes that a disk which ignores syncs keeps volatile. Older writes become durable by
/// themselves.
const HELD_BACK_MAX: usize = 64;

/// No space left on the device.
pub const ENOSPC: i32 = 28;
/// Input/output error.
pub const EIO: i32 = 5;

/// Identifies a file, whether open or closed, for as long as the disk exists.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Inode(usize);

/// A write whose bytes may be lost.
#[derive(Clone, Debug)]
struct Pending {
    inode: Inode,
    offset: usize,
    bytes: Vec<u8>,
}

#[derive(Clone, Default)]
struct File {
    /// The content that a read returns, whether durable or not.
    content: Vec<u8>,
    /// The content after a power failure in which no pending write survives.
    stable: Vec<u8>,
    /// Its directory entry is durable.
    named: bool,
    /// Sectors that cannot be read until they are written again.
    unreadable: SortedSet<usize>,
    /// When each block of 4 KiB was last written, in simulated milliseconds.
    written_at: Vec<u64>,
    /// The reference counts of the file's open handles and of their locks, if the disk is mounted.
    handles: Weak<()>,
    locks: Weak<()>,
}

/// Counts of the faults that have occurred.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DiskFaultCounts {
    /// Writes that failed once.
    pub errors: u64,
    /// Writes that failed for lack of space.
    pub full: u64,
    /// Sectors that a crash left old.
    pub torn: u64,
    /// Reads that met an unreadable sector.
    pub unreadable: u64,
    /// Bits flipped at rest.
    pub flipped: u64,
    /// Sectors that became unreadable.
    pub worn: u64,
    /// Writes that landed elsewhere.
    pub misdirected: u64,
    /// Reads and writes that the kernel carried out only in part.
    pub short: u64,
    /// Completed and synced writes that a power failure could undo, because the disk ignored syncs.
    pub lost_syncs: u64,
}

impl DiskFaultCounts {
    /// Whether any durable data may have been lost.
    pub fn has_lost(&self) -> bool {
        0 < self.flipped + self.worn + self.misdirected + self.lost_syncs
    }
}

/// A simulated disk that outlives its node's restarts and can inject faults.
#[derive(Clone, Default)]
pub struct Disk {
    files: Vec<File>,
    names: SortedMap<PathBuf, Inode>,
    pending: Vec<Pending>,
    directories: mounted::Directories,
    /// Bytes that all files together may hold.
    pub capacity: Option<usize>,
    /// The number of coming writes that fail with EIO.
    pub errors_due: u32,
    /// If set, the next write lands elsewhere in its file. Holds the minimum age of the target block in
    /// milliseconds, and the seed that chooses it.
    pub misdirect: Option<(u64, u64)>,
    /// When a write was last misdirected, in simulated milliseconds.
    pub strayed: Option<u64>,
    /// Syncs are acknowledged and not done.
    pub ignores_sync: bool,
    /// The simulated time, for the age of blocks.
    pub now_ms: u64,
    /// Counts of the faults that have occurred so far.
    pub harms: DiskFaultCounts,
}

impl Disk {
    /// Replaces all files by those of an older copy.
    pub(super) fn go_back_to(&mut self, copy: Disk) {
        (self.files, self.names, self.pending) = (copy.files, copy.names, copy.pending);
        self.directories = copy.directories;
    }
    /// Opens the file with this name. With `create`, creates it if it is missing.
    pub fn open(&mut self, path: &Path, create: bool) -> io::Result<Inode> {
        if let Some(inode) = self.names.get(path) {
            return Ok(*inode);
        }
        if !create {
            return Err(io::ErrorKind::NotFound.into());
        }
        let inode = Inode(self.files.len());
        self.files.push(File::default());
        self.names.insert(path.to_path_buf(), inode);
        Ok(inode)
    }
    /// Length in bytes.
    pub fn len(&self, inode: Inode) -> u64 {
        self.files[inode.0].content.len() as u64
    }
    /// Names of a directory's files, in order.
    pub fn names_in<'a>(&'a self, directory: &'a Path) -> impl Iterator<Item = &'a Path> {
        self.names.keys().map(|path| path.as_path()).filter(move |path| path.parent() == Some(directory))
    }
    /// Makes the entries of a directory durable.
    pub fn sync_directory(&mut self, directory: &Path) {
        for (path, inode) in &self.names {
            if path.parent() == Some(directory) {
                self.files[inode.0].named = true;
            }
        }
    }
    /// Removes a file, durably.
    pub fn remove(&mut self, path: &Path) {
        if let Some(inode) = self.names.remove(path) {
            self.files[inode.0] = File::default();
            self.pending.retain(|p| p.inode != inode);
        }
    }
    /// Replaces a file atomically and durably, as a write, a sync and a rename would. Nothing changes if it
    /// fails.
    pub fn put_whole(&mut self, path: &Path, bytes: &[u8]) -> io::Result<()> {
        self.fallible(bytes.len())?;
        self.remove(path);
        let inode = self.open(path, true)?;
        let now_ms = self.now_ms;
        let file = &mut self.files[inode.0];
        (file.content, file.stable, file.named) = (bytes.to_vec(), bytes.to_vec(), true);
        file.written(0, bytes.len(), now_ms);
        Ok(())
    }

    /// Bytes of all files.
    pub fn held(&self) -> usize {
        self.names.values().map(|inode| self.files[inode.0].content.len()).sum()
    }

    /// Fails with EIO if an error is due, or with ENOSPC if `grows` more bytes do not fit.
    fn fallible(&mut self, grows: usize) -> io::Result<()> {
        if 0 < self.errors_due {
            self.errors_due -= 1;
            self.harms.errors += 1;
            return Err(io::Error::from_raw_os_error(EIO));
        }
        if 0 < grows && self.capacity.is_some_and(|most| most < self.held() + grows) {
            self.harms.full += 1;
            return Err(io::Error::from_raw_os_error(ENOSPC));
        }
        Ok(())
    }

    /// Extends a file to at least `bytes` bytes.
    pub fn allocate(&mut self, inode: Inode, bytes: usize) -> io::Result<()> {
        self.fallible(bytes.saturating_sub(self.files[inode.0].content.len()))?;
        let file = &mut self.files[inode.0];
        put(&mut file.content, bytes, &[]);
        put(&mut file.stable, bytes, &[]);
        file.written(0, 0, self.now_ms);
        Ok(())
    }
    /// Empties a file.
    pub fn truncate(&mut self, inode: Inode) -> io::Result<()> {
        self.fallible(0)?;
        self.pending.retain(|write| write.inode != inode);
        let file = &mut self.files[inode.0];
        *file = File { named: file.named, ..File::default() };
        Ok(())
    }
    pub fn write(&mut self, inode: Inode, offset: u64, bytes: &[u8], durable: bool) -> io::Result<()> {
        let offset = offset as usize;
        let grows = (offset + bytes.len()).saturating_sub(self.files[inode.0].content.len());
        self.fallible(grows)?;
        let offset = self.landing(inode, offset, bytes.len());
        self.take(inode, offset, bytes);
        if durable && !self.ignores_sync {
            self.settle(inode, offset, bytes);
        } else {
            self.pending.push(Pending { inode, offset, bytes: bytes.to_vec() });
            if self.ignores_sync && HELD_BACK_MAX < self.pending.len() {
                let oldest = self.pending.remove(0);
                put(&mut self.files[oldest.inode.0].stable, oldest.offset, &oldest.bytes);
            }
        }
        Ok(())
    }
    /// Returns the offset at which a write lands. That is `offset`, unless the write is to be misdirected and
    /// its file has a suitable old block.
    fn landing(&mut self, inode: Inode, offset: usize, len: usize) -> usize {
        let Some((age_ms, seed)) = self.misdirect.take() else { return offset };
        let content = self.files[inode.0].content.len();
        let is_elsewhere = |block: &usize| {
            let at = block * BLOCK;
            at + len <= content && (at + len <= offset || offset + len <= at)
        };
        let places: Vec<usize> = self.old_blocks(inode, age_ms).filter(is_elsewhere).collect();
        let Some(block) = places.get(Prng::from_seed(seed).below(places.len().max(1) as u64) as usize) else {
            return offset;
        };
        self.harms.misdirected += 1;
        self.strayed = Some(self.now_ms);
        block * BLOCK
    }
    /// Makes the bytes visible to reads.
    fn take(&mut self, inode: Inode, offset: usize, bytes: &[u8]) {
        let now_ms = self.now_ms;
        let file = &mut self.files[inode.0];
        put(&mut file.content, offset, bytes);
        file.written(offset, bytes.len(), now_ms);
        if !file.unreadable.is_empty() {
            let sectors = offset / SECTOR..(offset + bytes.len()).div_ceil(SECTOR);
            file.unreadable.retain(|sector| !sectors.contains(sector));
        }
    }
    /// Makes the bytes durable, and discards the overlapping parts of older pending writes.
    fn settle(&mut self, inode: Inode, offset: usize, bytes: &[u8]) {
        put(&mut self.files[inode.0].stable, offset, bytes);
        let end = offset + bytes.len();
        let overlaps = |p: &Pending| p.inode == inode && p.offset < end && offset < p.offset + p.bytes.len();
        if !self.pending.iter().any(overlaps) {
            return;
        }
        for mut older in std::mem::take(&mut self.pending) {
            if !overlaps(&older) {
                self.pending.push(older);
                continue;
            }
            if end < older.offset + older.bytes.len() {
                let bytes = older.bytes[end - older.offset..].to_vec();
                self.pending.push(Pending { inode, offset: end, bytes });
            }
            if older.offset < offset {
                older.bytes.truncate(offset - older.offset);
                self.pending.push(older);
            }
        }
    }

    /// Reads up to `out.len()` bytes; fewer at the end of the file.
    pub fn read(&mut self, inode: Inode, offset: u64, out: &mut [u8]) -> io::Result<usize> {
        let file = &self.files[inode.0];
        let from = (offset as usize).min(file.content.len());
        let count = out.len().min(file.content.len() - from);
        if 0 < count && file.unreadable.range(from / SECTOR..(from + count).div_ceil(SECTOR)).next().is_some()
        {
            self.harms.unreadable += 1;
            return Err(io::Error::from_raw_os_error(EIO));
        }
        out[..count].copy_from_slice(&file.content[from..from + count]);
        Ok(count)
    }

    /// Simulates a killed process: the kernel carries out a random subset of the writes in flight.
    pub fn kill<'a>(&mut self, under_way: impl Iterator<Item = (Inode, u64, &'a [u8])>, prng: &mut Prng) {
        for (inode, offset, bytes) in under_way {
            if prng.chance(1, 2) {
                self.take(inode, offset as usize, bytes);
                self.pending.push(Pending { inode, offset: offset as usize, bytes: bytes.to_vec() });
            }
        }
    }
    /// Simulates a power failure: each sector that is not on stable storage gets its old or its new content.
    pub fn lose_power<'a>(
        &mut self,
        under_way: impl Iterator<Item = (Inode, u64, &'a [u8])>,
        prng: &mut Prng,
    ) {
        let under_way = under_way.map(|(inode, offset, bytes)| Pending {
            inode,
            offset: offset as usize,
            bytes: bytes.to_vec(),
        });
        let lost_syncs = if self.ignores_sync { self.pending.len() as u64 } else { 0 };
        let mut pending: Vec<Pending> = std::mem::take(&mut self.pending);
        pending.extend(under_way);
        // Of ten writes, three are lost, three are kept whole, two are torn at random sectors, and two keep
        // only their first sectors.
        for write in &pending {
            let (fate, sectors) = (prng.below(10), write.bytes.len().div_ceil(SECTOR) as u64);
            let arrive = if (5..7).contains(&fate) { 1 + prng.below(sectors) } else { sectors };
            for (index, sector) in write.bytes.chunks(SECTOR).enumerate() {
                if fate < 3 || fate < 5 && prng.chance(1, 2) || arrive <= index as u64 {
                    self.harms.torn += 1;
                    continue;
                }
                put(&mut self.files[write.inode.0].stable, write.offset + index * SECTOR, sector);
            }
        }
        self.harms.lost_syncs += lost_syncs;
        self.lose_unsynced_names(prng);
        let files = &mut self.files;
        self.names.retain(|_, inode| files[inode.0].named);
        for file in files {
            if file.content != file.stable {
                file.content.clone_from(&file.stable);
                file.written(0, 0, self.now_ms);
            }
        }
    }

    pub(super) fn paths(&self) -> impl Iterator<Item = &Path> {
        self.names.keys().map(PathBuf::as_path)
    }
    /// A file's bytes, with zeros for sectors that cannot be read. A missing file is empty.
    pub(super) fn readable_content(&self, path: &Path) -> Vec<u8> {
        let Some(file) = self.names.get(path).map(|inode| &self.files[inode.0]) else { return Vec::new() };
        let mut bytes = file.content.clone();
        for (_, sector) in bytes.chunks_mut(SECTOR).enumerate().filter(|(at, _)| file.unreadable.contains(at))
        {
            sector.fill(0);
        }
        bytes
    }
    /// Changes bytes at rest, if they were written at least `age_ms` ago. Returns whether it has.
    pub(super) fn corrupt(
        &mut self,
        (path, at): (&Path, usize),
        bytes: &[u8],
        is_unreadable: bool,
        age_ms: u64,
    ) -> bool {
        let file = &mut self.files[self.names[path].0];
        if 0 < age_ms && self.now_ms < file.written_at[at / BLOCK] + age_ms {
            return false;
        }
        [&mut file.content, &mut file.stable].into_iter().for_each(|content| put(content, at, bytes));
        file.unreadable.extend(is_unreadable.then_some(at / SECTOR));
        self.harms.flipped += 1;
        true
    }

    /// Flips a bit at rest, durably, in a block that was written at least `age_ms` ago. Returns whether there was one.
    pub fn flip(&mut self, age_ms: u64, prng: &mut Prng) -> bool {
        let Some((inode, at)) = self.old_place(age_ms, prng) else { return false };
        let bit = 1 << prng.below(8);
        let file = &mut self.files[inode.0];
        file.content[at] ^= bit;
        if let Some(byte) = file.stable.get_mut(at) {
            *byte ^= bit;
        }
        self.harms.flipped += 1;
        true
    }
    /// Makes a sector unreadable in a block that was written at least `age_ms` ago. Returns whether there was one.
    pub fn wear(&mut self, age_ms: u64, prng: &mut Prng) -> bool {
        let Some((inode, at)) = self.old_place(age_ms, prng) else { return false };
        let is_new = self.files[inode.0].unreadable.insert(at / SECTOR);
        self.harms.worn += u64::from(is_new);
        is_new
    }
    /// Picks a random byte to damage: anywhere in a snapshot, or else in a block that was written at least
    /// `age_ms` ago.
    fn old_place(&self, age_ms: u64, prng: &mut Prng) -> Option<(Inode, usize)> {
        let files: Vec<_> = self.names.iter().filter(|(_, i)| !self.files[i.0].content.is_empty()).collect();
        let (path, &inode) = *files.get(prng.below(files.len().max(1) as u64) as usize)?;
        // A snapshot is often smaller than a block, and damage to it is never taken for a torn write.
        if super::snapshots::is_snapshot(path) {
            return Some((inode, prng.below(self.len(inode)) as usize));
        }
        let blocks: Vec<usize> = self.old_blocks(inode, age_ms).collect();
        let block = *blocks.get(prng.below(blocks.len().max(1) as u64) as usize)?;
        Some((inode, block * BLOCK + prng.below(BLOCK as u64) as usize))
    }
    /// Blocks of a file that hold something and were written at least `age_ms` ago.
    fn old_blocks(&self, inode: Inode, age_ms: u64) -> impl Iterator<Item = usize> {
        let file = &self.files[inode.0];
        let is_old = move |block: &usize| {
            file.written_at[*block] + age_ms <= self.now_ms
                && file.content[*block * BLOCK..].iter().take(BLOCK).any(|byte| *byte != 0)
        };
        (0..file.content.len() / BLOCK).filter(is_old)
    }
}

/// The granularity at which the age of data is tracked.
const BLOCK: usize = 4096;

impl File {
    /// Records the time of a write.
    fn written(&mut self, offset: usize, len: usize, now_ms: u64) {
        let blocks = self.content.len().div_ceil(BLOCK);
        self.written_at.resize(blocks, now_ms);
        if 0 < len {
            self.written_at[offset / BLOCK..(offset + len).div_ceil(BLOCK)].fill(now_ms);
        }
    }
}

fn put(content: &mut Vec<u8>, offset: usize, bytes: &[u8]) {
    let end = offset + bytes.len();
    if content.len() < end {
        content.resize(end, 0);
    }
    content[offset..end].copy_from_slice(bytes);
}

#[cfg(test)]
mod tests {
    use super::*;

    fn disk() -> (Disk, Inode) {
        let mut disk = Disk::default();
        let inode = disk.open(Path::new("d/f"), true).unwrap();
        disk.sync_directory(Path::new("d"));
        (disk, inode)
    }
    fn first_of_each_sector(disk: &mut Disk, inode: Inode) -> Vec<u8> {
        let mut out = vec![0; disk.len(inode) as usize];
        disk.read(inode, 0, &mut out).unwrap();
        out.iter().step_by(SECTOR).copied().collect()
    }

    #[test]
    fn a_synced_write_survives_and_an_unsynced_one_is_torn_by_the_sector() {
        let mut torn = 0;
        for seed in 0..100 {
            let (mut disk, inode) = disk();
            disk.write(inode, 0, &[1; 8 * SECTOR], true).unwrap();
            disk.write(inode, 0, &[2; 8 * SECTOR], false).unwrap();
            assert_eq!(first_of_each_sector(&mut disk, inode), [2; 8]);
            disk.lose_power([].into_iter(), &mut Prng::from_seed(seed));
            let left = first_of_each_sector(&mut disk, inode);
            assert!(left.iter().all(|byte| [1, 2].contains(byte)));
            torn += usize::from(left.contains(&1) && left.contains(&2));
        }
        assert!((5..70).contains(&torn), "{torn} of 100 writes were torn");
    }

    #[test]
    fn a_durable_write_settles_what_it_overwrites() {
        for seed in 0..20 {
            let (mut disk, inode) = disk();
            disk.write(inode, 0, &[1; 4 * SECTOR], false).unwrap();
            disk.write(inode, SECTOR as u64, &[2; 2 * SECTOR], true).unwrap();
            disk.lose_power([].into_iter(), &mut Prng::from_seed(seed));
            assert_eq!(first_of_each_sector(&mut disk, inode)[1..3], [2, 2]);
        }
    }

    #[test]
    fn a_disk_that_ignores_syncs_loses_acknowledged_writes() {
        let (mut disk, inode) = disk();
        disk.ignores_sync = true;
        let mut prng = Prng::from_seed(0);
        let forgotten = |byte: &u8| {
            disk.write(inode, 0, &[*byte; SECTOR], true).unwrap();
            disk.lose_power([].into_iter(), &mut prng);
            first_of_each_sector(&mut disk, inode) != [*byte]
        };
        let times = (1..=100).filter(forgotten).count();
        assert!((20..60).contains(&times), "{times} of 100 synced writes were forgotten");
        assert!(0 < disk.harms.lost_syncs);
    }

    #[test]
    fn errors_come_once_and_space_ends() {
        let (mut disk, inode) = disk();
        disk.errors_due = 1;
        let errno = |result: io::Result<()>| result.err().and_then(|error| error.raw_os_error());
        assert_eq!(errno(disk.write(inode, 0, &[1; SECTOR], true)), Some(EIO));
        assert_eq!(errno(disk.write(inode, 0, &[1; SECTOR], true)), None);
        disk.capacity = Some(SECTOR);
        assert_eq!(errno(disk.write(inode, 0, &[2; SECTOR], true)), None);
        assert_eq!(errno(disk.write(inode, SECTOR as u64, &[2; 1], true)), Some(ENOSPC));
    }

    #[test]
    fn rot_hits_old_blocks_only_and_a_write_heals_a_sector() {
        let (mut disk, inode) = disk();
        let mut prng = Prng::from_seed(1);
        disk.write(inode, 0, &[7; BLOCK], true).unwrap();
        assert!(!disk.flip(10, &mut prng) && !disk.wear(10, &mut prng));
        disk.now_ms = 10;
        assert!(disk.wear(10, &mut prng));
        assert!(disk.read(inode, 0, &mut [0; BLOCK]).is_err());
        disk.write(inode, 0, &[7; BLOCK], true).unwrap();
        disk.now_ms = 20;
        assert!(disk.flip(10, &mut prng));
        let mut out = [0; BLOCK];
        assert_eq!(disk.read(inode, 0, &mut out).unwrap(), BLOCK);
        assert_eq!(out.iter().filter(|byte| **byte != 7).count(), 1);
    }

    #[test]
    fn a_misdirected_write_lands_on_an_old_block_of_its_file() {
        let (mut disk, inode) = disk();
        for block in 0..3 {
            disk.write(inode, block * BLOCK as u64, &[7; BLOCK], true).unwrap();
        }
        disk.misdirect = Some((10, 1));
        disk.write(inode, 0, &[8; BLOCK], true).unwrap();
        assert_eq!((disk.harms.misdirected, disk.strayed), (0, None), "nothing is old yet");
        disk.now_ms = 10;
        disk.misdirect = Some((10, 1));
        disk.write(inode, 0, &[9; BLOCK], true).unwrap();
        disk.lose_power([].into_iter(), &mut Prng::from_seed(0));
        let first = first_of_each_sector(&mut disk, inode);
        let blocks: Vec<u8> = first.into_iter().step_by(BLOCK / SECTOR).collect();
        assert!(blocks == [8, 9, 7] || blocks == [8, 7, 9], "{blocks:?}");
        assert_eq!((disk.harms.misdirected, disk.strayed), (1, Some(10)));
        assert!(disk.harms.has_lost());
    }

    #[test]
    fn a_file_whose_name_was_not_synced_is_lost() {
        let mut disk = Disk::default();
        disk.open(Path::new("d/f"), true).unwrap();
        disk.lose_power([].into_iter(), &mut Prng::from_seed(0));
        assert_eq!(disk.names_in(Path::new("d")).count(), 0);
    }
}

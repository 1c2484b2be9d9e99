//! The superblock: a node's identity on its own disk. `quorate init` writes it. Every start reads it and
//! raises its `generation`, the incarnation number that identifies one run of the node.
//!
//! A node that starts under its old identity on an empty, foreign or damaged directory may have forgotten its
//! promises (an acceptor with a lost disk must abstain: Chandra et al., "Paxos made live", PODC '07). A node
//! therefore refuses to start without a valid superblock, and a superblock is created only together with the
//! identity.
//!
//! The file holds two copies, each in its own block with its own checksum. An update is made durable in the
//! first copy before it is written to the second. A crash in between leaves the old copy intact, corruption
//! of one copy leaves the other, and both are equal before the node sends anything.

use super::error::REPLACE;
use super::record::{u32_at, u64_at};
use super::{FORMAT_VERSION, Identity};
use crate::io::driver::{ALIGN, OpenOptions, run_alone};
use crate::io::{Buffer, Driver, FileId, Op};
use quorate_core::base::incarnation::{self, History, Starts};
use quorate_core::base::{NodeId, Stamp, level};
use std::io;
use std::path::{Path, PathBuf};

const MAGIC: u64 = u64::from_le_bytes(*b"QUOSUPER");
/// The format from feature level 2 on, which also stores the level.
const FORMAT_WITH_LEVEL: u32 = 2;
const LEVEL_AT: usize = 88;
const HISTORY_AT: usize = 96;
/// The size of one history entry, which covers a run of starts: the first incarnation, the last incarnation,
/// and the number of the log's last batch plus one (zero if unknown).
const STARTS_BYTES: usize = 24;

/// A node's persistent identity and start history.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Superblock {
    /// The cluster id and the node id.
    pub identity: Identity,
    /// The node's incarnation number, which increases with every start.
    pub generation: u64,
    /// Whether the log has been created. From then on, an empty log directory means that it was wiped.
    pub established: bool,
    /// A digest of the settings that define the node's cluster, as of its first start. All zeros before that.
    pub membership: [u8; 32],
    /// The latest incarnations, and where the log ended after each. Compared with what peers have seen, they
    /// reveal a directory that was rolled back.
    pub history: History,
    /// The highest feature level that the node has voted for or seen in force.
    pub level: u64,
}

/// Why a node may not start under its identity (exit code 6).
#[derive(Debug, thiserror::Error)]
pub enum SuperblockError {
    /// The superblock does not exist.
    #[error("{} is missing: the data directory is empty or was wiped. If this node has never run, create the directory with `quorate init`. Otherwise: {REPLACE}", file.display())]
    Missing {
        /// The superblock's path.
        file: PathBuf,
    },
    /// The superblock belongs to another node.
    #[error("{} belongs to {found}, but the configuration is for {expected}. Cure: give the node its own data directory, or correct the configuration", file.display())]
    Foreign {
        /// The superblock's path.
        file: PathBuf,
        /// The identity recorded in the file.
        found: Identity,
        /// This node's identity.
        expected: Identity,
    },
    /// The node's identity matches, but the settings that define its group have changed.
    #[error("{}: `group.protocol`, `cluster.operator`, `cluster.initial_level`, `cluster.shards`, `cluster.partitions`, `[[cluster.groups]]` or the ids in `[[cluster.members]]` have changed since this node's first start. \
             Different quorums over the same log can lose acknowledged writes. Cure: restore the old values; `[[cluster.members]]` always lists the initial members, and `quorate ctl members` changes the membership", file.display())]
    Regrouped {
        /// The superblock's path.
        file: PathBuf,
    },
    /// Neither copy verifies.
    #[error("{}: both copies are damaged, so the node's identity and incarnation are unknown. {REPLACE}", file.display())]
    Damaged {
        /// The superblock's path.
        file: PathBuf,
    },
    /// The superblock has a format version that this program does not support.
    #[error("{} has format version {found}, but this program supports version {known}. Cure: start the version that wrote it", file.display())]
    Format {
        /// The superblock's path.
        file: PathBuf,
        /// The file's format version.
        found: u32,
        /// The format version that this program supports.
        known: u32,
    },
    /// A superblock exists already.
    #[error("{} exists: this directory already belongs to a node. Cure: choose another directory", file.display())]
    Exists {
        /// The superblock's path.
        file: PathBuf,
    },
    /// Another process uses the directory.
    #[error("{} is in use by another process. Cure: stop that process first", file.display())]
    InUse {
        /// The superblock's path.
        file: PathBuf,
    },
    /// A file operation failed.
    #[error("{}: {error}. Cure: check the disk and the file's permissions, then start the node again", file.display())]
    Io {
        /// The superblock's path.
        file: PathBuf,
        /// The error from the operating system.
        error: io::Error,
    },
}

/// The result of decoding one copy.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[expect(clippy::large_enum_variant, reason = "two exist at a time, and the type is `Copy`")]
pub(crate) enum Copy {
    /// The copy is valid.
    Valid(Superblock),
    /// The copy has a valid checksum, but an unknown format version.
    Version(u32),
    /// The copy fails verification.
    Damaged,
}

/// The file's path in a data directory.
pub fn path(data: &Path) -> PathBuf {
    data.join("superblock")
}

/// Creates a node's data directory, with a superblock of generation 0 and an empty directory for each shard's
/// log. Used by `quorate init`.
pub fn create(data: &Path, identity: Identity, shards: u16) -> Result<(), SuperblockError> {
    let file = path(data);
    let io = |error| SuperblockError::Io { file: file.clone(), error };
    for shard in 0..shards {
        std::fs::create_dir_all(super::directory(data, shard)).map_err(io)?;
    }
    let copies = Superblock::fresh(identity);
    let written = crate::fs::write_new(&file, &copies, 0o666).and_then(|_| crate::fs::sync_directory(data));
    written.map_err(|error| match error.kind() {
        io::ErrorKind::AlreadyExists => SuperblockError::Exists { file: file.clone() },
        _ => io(error),
    })
}

/// Locks a data directory against other processes until the returned file is dropped.
pub fn lock(data: &Path) -> Result<std::fs::File, SuperblockError> {
    let file = path(data);
    let opened = std::fs::File::open(&file).map_err(|error| match error.kind() {
        io::ErrorKind::NotFound => SuperblockError::Missing { file: file.clone() },
        _ => SuperblockError::Io { file: file.clone(), error },
    })?;
    match opened.try_lock() {
        Ok(()) => Ok(opened),
        Err(std::fs::TryLockError::WouldBlock) => Err(SuperblockError::InUse { file }),
        Err(std::fs::TryLockError::Error(error)) => Err(SuperblockError::Io { file, error }),
    }
}

/// Returns the newest valid copy in the file's bytes, or the reason why the node may not start.
pub fn validate(
    file: &Path,
    bytes: &[u8],
    expected: Option<Identity>,
) -> Result<Superblock, SuperblockError> {
    let file = file.to_path_buf();
    let copies = copies(bytes);
    let valid = copies.iter().filter_map(|c| if let Copy::Valid(s) = c { Some(*s) } else { None });
    let Some(newest) = valid.max_by_key(|s| (s.generation, s.established, s.level)) else {
        let version = copies.iter().find_map(|c| if let Copy::Version(v) = c { Some(*v) } else { None });
        return Err(match version {
            Some(found) => SuperblockError::Format { file, found, known: FORMAT_WITH_LEVEL },
            None => SuperblockError::Damaged { file },
        });
    };
    match expected {
        Some(expected) if expected != newest.identity => {
            Err(SuperblockError::Foreign { file, found: newest.identity, expected })
        }
        _ => Ok(newest),
    }
}
/// Decodes both copies from the file's bytes.
pub(crate) fn copies(bytes: &[u8]) -> [Copy; 2] {
    [0, ALIGN].map(|at| Superblock::decode(bytes.get(at..).unwrap_or(&[])))
}

impl Superblock {
    /// The bytes of a superblock whose node has never run.
    pub fn fresh(identity: Identity) -> Vec<u8> {
        let (membership, history, level) = ([0; 32], History::default(), level::V1);
        Superblock { identity, generation: 0, established: false, membership, history, level }
            .encode()
            .repeat(2)
    }
    /// Begins a new incarnation: reads the superblock and durably raises its generation, before the node can
    /// send anything.
    pub fn open(
        driver: &mut dyn Driver,
        data: &Path,
        expected: Identity,
        membership: [u8; 32],
    ) -> Result<Superblock, SuperblockError> {
        Superblock::advance(driver, data, expected, membership, |generation| generation + 1)
    }
    /// Like `open`, but the new generation is derived from the clock and `random` too, so it is unique even
    /// if the directory is an older copy (`base::incarnation`).
    pub fn begin(
        driver: &mut dyn Driver,
        data: &Path,
        expected: Identity,
        membership: [u8; 32],
        random: u64,
    ) -> Result<Superblock, SuperblockError> {
        let clock = driver.clock();
        Superblock::advance(driver, data, expected, membership, |last| incarnation::next(last, clock, random))
    }
    fn advance(
        driver: &mut dyn Driver,
        data: &Path,
        expected: Identity,
        membership: [u8; 32],
        after: impl FnOnce(u64) -> u64,
    ) -> Result<Superblock, SuperblockError> {
        let path = path(data);
        with_file(driver, &path, |driver, file| {
            let io = |error| SuperblockError::Io { file: path.clone(), error };
            let found = validate(&path, &read_copies(driver, file).map_err(io)?, Some(expected))?;
            if found.membership != [0; 32] && found.membership != membership {
                return Err(SuperblockError::Regrouped { file: path.clone() });
            }
            let generation = after(found.generation);
            let is_recorded = found.history.0[0].last == found.generation;
            let history =
                if is_recorded { found.history } else { History::up_to(found.generation) }.with(generation);
            let next = Superblock { generation, membership, history, ..found };
            next.write(driver, file).map_err(io)?;
            Ok(next)
        })
    }
    /// The history to recover a shard's log with. The superblock stores where each start ended in the log of shard 0 only. For another
    /// shard, recovery finds the ends in the segments that the log still has, and assumes the latest possible end for older starts.
    pub fn history_of(&self, shard: u8) -> History {
        let forget_end = |starts: Starts| Starts { end: starts.end.filter(|_| shard == 0), ..starts };
        History(self.history.0.map(forget_end))
    }
    /// Records that the log has been created. Call it after `Log::recover` and before anything is sent.
    pub fn establish(&mut self, driver: &mut dyn Driver, data: &Path) -> Result<(), SuperblockError> {
        if self.established {
            return Ok(());
        }
        self.established = true;
        self.store(driver, data)
    }
    /// Like `establish`, and stores what recovery has added to the history.
    pub fn recovered(&mut self, driver: &mut dyn Driver, data: &Path) -> Result<(), SuperblockError> {
        self.established = true;
        self.store(driver, data)
    }
    /// Records a higher feature level durably. Blocks, and needs no driver.
    pub fn raise_level(&mut self, data: &Path, level: u64) -> io::Result<()> {
        let raised = Superblock { level, ..*self };
        raised.overwrite(data).map(|()| *self = raised)
    }
    /// Makes all later incarnations exceed `lost`, an incarnation that peers have seen but this directory
    /// does not record, whatever the clock says. The history still lacks `lost`, so peers refuse the node as
    /// before.
    pub fn skip_past(data: &Path, lost: u64) -> io::Result<()> {
        let file = path(data);
        let found = validate(&file, &std::fs::read(&file)?, None).map_err(io::Error::other)?;
        let generation = incarnation::next(lost.max(found.generation), Stamp::ZERO, 0);
        Superblock { generation, history: found.history.with(generation), ..found }.overwrite(data)
    }

    fn overwrite(&self, data: &Path) -> io::Result<()> {
        use std::os::unix::fs::FileExt;
        let file = std::fs::OpenOptions::new().write(true).open(path(data))?;
        for offset in [0, ALIGN] {
            file.write_all_at(&self.encode(), offset as u64)?;
            file.sync_data()?;
        }
        Ok(())
    }

    fn store(&self, driver: &mut dyn Driver, data: &Path) -> Result<(), SuperblockError> {
        let path = path(data);
        with_file(driver, &path, |driver, file| {
            self.write(driver, file).map_err(|error| SuperblockError::Io { file: path.clone(), error })
        })
    }

    fn write(&self, driver: &mut dyn Driver, file: FileId) -> io::Result<()> {
        for offset in [0, ALIGN] {
            let mut buffer = Buffer::unregistered(ALIGN);
            buffer.space().copy_from_slice(&self.encode());
            buffer.len = ALIGN;
            run_alone(driver, Op::Write { file, offset: offset as u64, buffer, durable: true })?;
        }
        Ok(())
    }
    fn encode(&self) -> [u8; ALIGN] {
        let mut out = [0; ALIGN];
        out[16..24].copy_from_slice(&MAGIC.to_le_bytes());
        let (format, level) = match self.level {
            level::V1 => (FORMAT_VERSION, 0),
            level => (FORMAT_WITH_LEVEL, level),
        };
        out[24..28].copy_from_slice(&format.to_le_bytes());
        out[LEVEL_AT..HISTORY_AT].copy_from_slice(&level.to_le_bytes());
        for (starts, place) in self.history.0.iter().zip(out[HISTORY_AT..].chunks_mut(STARTS_BYTES)) {
            let numbers = [starts.first, starts.last, starts.end.map_or(0, |end| end + 1)];
            place.copy_from_slice(numbers.map(u64::to_le_bytes).as_flattened());
        }
        out[28] = self.identity.node.0;
        out[29] = u8::from(self.established);
        out[32..48].copy_from_slice(&self.identity.cluster);
        out[48..56].copy_from_slice(&self.generation.to_le_bytes());
        out[56..88].copy_from_slice(&self.membership);
        let checksum = checksum(&out[16..]);
        out[..16].copy_from_slice(&checksum);
        out
    }
    fn decode(bytes: &[u8]) -> Copy {
        let Some(bytes) = bytes.get(..ALIGN) else { return Copy::Damaged };
        if u64_at(bytes, 16) != MAGIC || bytes[..16] != checksum(&bytes[16..]) {
            return Copy::Damaged;
        }
        if ![FORMAT_VERSION, FORMAT_WITH_LEVEL].contains(&u32_at(bytes, 24)) {
            return Copy::Version(u32_at(bytes, 24));
        }
        let cluster = bytes[32..48].try_into().expect("16 bytes");
        let identity = Identity { cluster, node: NodeId(bytes[28]) };
        Copy::Valid(Superblock {
            identity,
            generation: u64_at(bytes, 48),
            established: bytes[29] != 0,
            membership: bytes[56..88].try_into().expect("32 bytes"),
            history: History(std::array::from_fn(|index| {
                let [first, last, end] =
                    [0, 8, 16].map(|at| u64_at(bytes, HISTORY_AT + STARTS_BYTES * index + at));
                Starts { first, last, end: end.checked_sub(1) }
            })),
            level: u64_at(bytes, LEVEL_AT).max(level::V1),
        })
    }
}

/// Reads the two copies separately, so that one unreadable sector does not lose both. An unreadable copy
/// counts as damaged, and is written again.
fn read_copies(driver: &mut dyn Driver, file: FileId) -> io::Result<Vec<u8>> {
    let mut copies = vec![0; 2 * ALIGN];
    let mut failed = None;
    for (offset, copy) in [0, ALIGN].into_iter().zip(copies.chunks_mut(ALIGN)) {
        let buffer = Buffer::unregistered(ALIGN);
        match run_alone(driver, Op::Read { file, offset: offset as u64, len: ALIGN, buffer }) {
            Ok(buffer) => copy[..buffer.len].copy_from_slice(buffer.bytes()),
            Err(error) if failed.is_some() => return Err(error),
            Err(error) => failed = Some(error),
        }
    }
    Ok(copies)
}

/// Covers the whole block, so that any flipped bit is detected. It is not keyed with the identity, so that
/// another node's superblock can be distinguished from a damaged one.
fn checksum(bytes: &[u8]) -> [u8; 16] {
    let key = blake3::derive_key("quorate log v1 superblock", &[]);
    blake3::keyed_hash(&key, bytes).as_bytes()[..16].try_into().expect("16 of 32 bytes")
}

fn with_file<T>(
    driver: &mut dyn Driver,
    path: &Path,
    use_it: impl FnOnce(&mut dyn Driver, FileId) -> Result<T, SuperblockError>,
) -> Result<T, SuperblockError> {
    let options = OpenOptions { create: false, write: true, direct: true };
    let file = driver.open(path, options).map_err(|error| match error.kind() {
        io::ErrorKind::NotFound => SuperblockError::Missing { file: path.to_path_buf() },
        _ => SuperblockError::Io { file: path.to_path_buf(), error },
    })?;
    let result = use_it(driver, file);
    driver.close_file(file);
    result
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::io::memory::{Disk, MemoryDriver, Survival};
    use std::cell::RefCell;
    use std::rc::Rc;

    const ME: Identity = Identity { cluster: [5; 16], node: NodeId(2) };
    const GROUP: [u8; 32] = [3; 32];

    fn made() -> Rc<RefCell<Disk>> {
        let disk = Disk::shared();
        let mut driver = MemoryDriver::new(disk.clone());
        let file = path(Path::new("d"));
        driver.open(&file, OpenOptions { create: true, write: true, direct: true }).unwrap();
        driver.sync_directory(Path::new("d")).unwrap();
        disk.borrow_mut().tamper(&file, &mut |c| *c = Superblock::fresh(ME));
        disk
    }
    fn open(disk: &Rc<RefCell<Disk>>, who: Identity) -> Result<Superblock, SuperblockError> {
        Superblock::open(&mut MemoryDriver::new(disk.clone()), Path::new("d"), who, GROUP)
    }

    #[test]
    fn a_node_stays_in_the_group_of_its_first_start() {
        let disk = made();
        open(&disk, ME).unwrap();
        let other = Superblock::open(&mut MemoryDriver::new(disk.clone()), Path::new("d"), ME, [4; 32]);
        assert!(matches!(other, Err(SuperblockError::Regrouped { .. })), "{other:?}");
        assert_eq!(open(&disk, ME).unwrap().generation, 2, "a refused start counts for nothing");
    }

    #[test]
    fn every_start_raises_the_generation_durably() {
        let disk = made();
        for generation in 1..4 {
            assert_eq!(open(&disk, ME).unwrap().generation, generation);
            disk.borrow_mut().lose_power(&mut |_| Survival::Old);
        }
    }

    #[test]
    fn either_copy_suffices_whatever_happens_to_the_other() {
        for at in (0..2 * ALIGN).step_by(97) {
            let disk = made();
            open(&disk, ME).unwrap();
            disk.borrow_mut().tamper(&path(Path::new("d")), &mut |c| c[at] ^= 0x10);
            assert_eq!(open(&disk, ME).unwrap().generation, 2);
        }
    }

    #[test]
    fn a_start_that_is_torn_anywhere_uses_no_generation_twice() {
        for writes in 0..2 {
            for sectors in 0..9 {
                let disk = made();
                open(&disk, ME).unwrap();
                let mut driver = MemoryDriver::new(disk.clone());
                driver.die_after(writes);
                assert!(Superblock::open(&mut driver, Path::new("d"), ME, GROUP).is_err());
                disk.borrow_mut().lose_power(&mut |s| {
                    if s.index < sectors { Survival::New } else { Survival::Garbage }
                });
                assert!((2..=3).contains(&open(&disk, ME).unwrap().generation));
            }
        }
    }

    #[test]
    fn missing_foreign_damaged_and_newer_superblocks_are_refused_with_a_remedy() {
        let disk = made();
        let file = path(Path::new("d"));
        let text = |disk: &Rc<RefCell<Disk>>, who| open(disk, who).unwrap_err().to_string();
        let other = Identity { cluster: ME.cluster, node: NodeId(4) };
        assert!(text(&disk, other).contains("belongs to node 2 of cluster 0505"), "{}", text(&disk, other));
        disk.borrow_mut().tamper(&file, &mut |c| {
            for at in [0, ALIGN] {
                c[at + 24] = 9;
                let sum = checksum(&c[at + 16..at + ALIGN]);
                c[at..at + 16].copy_from_slice(&sum);
            }
        });
        assert!(text(&disk, ME).contains("format version 9, but this program supports version 2"));
        disk.borrow_mut().tamper(&file, &mut |c| (c[24], c[ALIGN + 24]) = (8, 8));
        assert!(
            text(&disk, ME).contains("both copies are damaged") && text(&disk, ME).contains("leave it down")
        );
        disk.borrow_mut().remove(&file);
        assert!(text(&disk, ME).contains("empty or was wiped") && text(&disk, ME).contains("leave it down"));
    }

    #[test]
    fn the_established_flag_is_written_once_and_persists() {
        let disk = made();
        let mut block = open(&disk, ME).unwrap();
        assert!(!block.established);
        block.establish(&mut MemoryDriver::new(disk.clone()), Path::new("d")).unwrap();
        disk.borrow_mut().lose_power(&mut |_| Survival::Old);
        let Superblock { identity, generation, established, membership, .. } = open(&disk, ME).unwrap();
        assert_eq!((identity, generation, established, membership), (ME, 2, true, GROUP));
    }

    #[test]
    fn format_two_opens_and_is_written_as_in_its_fixture() {
        let fixture = include_bytes!("tests/superblock-2");
        let mut history = History::up_to(3).with(1 << 50);
        history.recovered(|_| 17);
        let expected = Superblock {
            identity: ME,
            generation: 1 << 50,
            established: true,
            membership: GROUP,
            history,
            level: 2,
        };
        assert_eq!(validate(Path::new("d"), fixture, Some(ME)).unwrap(), expected);
        assert_eq!(expected.encode().repeat(2), fixture);
        assert_eq!(
            u32_at(&Superblock { level: 1, ..expected }.encode(), 24),
            1,
            "release 0.1.0 opens it at level 1"
        );
    }

    #[test]
    fn init_makes_a_directory_once_and_one_process_uses_it() {
        let data = std::env::temp_dir().join(format!("quorate-superblock-{}", std::process::id()));
        create(&data, ME, 2).unwrap();
        let bytes = std::fs::read(path(&data)).unwrap();
        assert_eq!(validate(&path(&data), &bytes, Some(ME)).unwrap().generation, 0);
        assert!(data.join("wal").is_dir() && data.join("wal-1").is_dir());
        assert!(matches!(create(&data, ME, 1), Err(SuperblockError::Exists { .. })));
        let held = lock(&data).unwrap();
        assert!(matches!(lock(&data), Err(SuperblockError::InUse { .. })));
        drop(held);
        lock(&data).unwrap();
        std::fs::remove_dir_all(&data).unwrap();
        assert!(matches!(lock(&data), Err(SuperblockError::Missing { .. })));
    }
}

//! The durable snapshots of one group: the newest, the one before it where that is asked for, and older ones while
//! somebody still ships them.

use super::pace::Pace;
use bytes::{Bytes, BytesMut};
use glommio::io::BufferedFile;
use quorate_core::base::{Body, Slot};
use quorate_core::wire::hop::SnapshotId;
use quorate_store::Damage;
use quorate_store::ranges::{Index, Indexing, Segment};
use std::cell::RefCell;
use std::io;
use std::path::PathBuf;
use std::rc::Rc;
use std::time::{Duration, Instant};

/// How long an older snapshot stays open after its last piece was asked for.
const SHIP_PAUSE_MAX: Duration = Duration::from_secs(30);
/// Most older snapshots that stay open, each with its space on the disk.
const OLDER_MAX: usize = 2;
/// What is read at a time to find out where ranges lie.
const INDEXED_BYTES: usize = 256 << 10;
/// The maximum size of a snapshot chunk, in bytes.
pub(super) const PIECE_BYTES_MAX: usize = 1 << 20;

/// A snapshot's file. After [`Volume::close`] it is open only during a read.
pub(super) struct Volume {
    pub(super) id: SnapshotId,
    pub(super) bytes: u64,
    path: PathBuf,
    file: RefCell<Option<Rc<BufferedFile>>>,
    /// Where its ranges lie, once somebody has asked.
    index: RefCell<Option<Rc<Index>>>,
}

impl Volume {
    pub(super) fn new(id: SnapshotId, bytes: u64, path: PathBuf, file: BufferedFile) -> Volume {
        Volume { id, bytes, path, file: RefCell::new(Some(Rc::new(file))), index: RefCell::new(None) }
    }

    pub(super) async fn close(&self) {
        if let Some(file) = self.file.take() {
            release(file).await;
        }
    }

    /// Keeps the bytes readable after the file has lost its name.
    pub(super) async fn keep_open(&self) -> io::Result<()> {
        let file = self.open().await?;
        self.file.replace(Some(file));
        Ok(())
    }

    async fn open(&self) -> io::Result<Rc<BufferedFile>> {
        let kept = || self.file.borrow().clone();
        if let Some(file) = kept() {
            return Ok(file);
        }
        match BufferedFile::open(&self.path).await {
            Ok(file) => Ok(Rc::new(file)),
            // It may have been replaced during the call.
            Err(error) => kept().ok_or(error.into()),
        }
    }

    async fn read_at(&self, offset: u64, bytes: usize) -> io::Result<Bytes> {
        let file = self.open().await?;
        let read = read_exactly(&file, offset, bytes).await;
        release(file).await;
        read
    }

    /// Where its ranges lie. Reads the whole file once, at `pace`.
    pub(super) async fn index(&self, pace: &Pace) -> io::Result<Rc<Index>> {
        if let Some(index) = &*self.index.borrow() {
            return Ok(index.clone());
        }
        let (indexing, read) = self.read(pace).await?;
        let index = Rc::new(read.and_then(|()| indexing.finish()).map_err(bad)?);
        *self.index.borrow_mut() = Some(index.clone());
        Ok(index)
    }

    /// The same of a file that was left unfinished, as far as it is a snapshot's.
    pub(super) async fn index_of_part(&self, pace: &Pace) -> io::Result<Index> {
        let (indexing, _) = self.read(pace).await?;
        indexing.finish_part().map_err(bad)
    }

    /// Reads the file up to its end or the first damage.
    async fn read(&self, pace: &Pace) -> io::Result<(Indexing, Result<(), Damage>)> {
        let (mut indexing, mut offset, mut read) = (Indexing::begin(), 0, Ok(()));
        while offset < self.bytes && read.is_ok() {
            pace.spend(INDEXED_BYTES).await;
            let bytes = self.piece(offset, INDEXED_BYTES).await?;
            offset += bytes.len() as u64;
            read = indexing.feed(&bytes);
        }
        Ok((indexing, read))
    }

    /// Bytes of an answer, and how long the whole is.
    pub(super) async fn answer(
        &self,
        pace: &Pace,
        ranges: &[u8],
        offset: u64,
        most: usize,
    ) -> io::Result<Option<(u64, Bytes)>> {
        let index = self.index(pace).await?;
        let Some((total, segments)) = index.answer(ranges, offset, most.min(PIECE_BYTES_MAX)) else {
            return Ok(None);
        };
        let mut body = BytesMut::with_capacity(most.min(PIECE_BYTES_MAX));
        let file = self.open().await?;
        for segment in segments {
            match segment {
                Segment::Bytes(bytes) => body.extend_from_slice(&bytes),
                Segment::File { at, length } => {
                    body.extend_from_slice(&read_exactly(&file, at, length as usize).await?);
                }
            }
        }
        release(file).await;
        Ok(Some((total, body.freeze())))
    }

    /// A range, if there is one.
    pub(super) async fn range(&self, index: &Index, number: u32) -> io::Result<Bytes> {
        let (at, length) = index.place(number).unwrap_or_default();
        self.read_at(at, length as usize).await
    }

    /// At most `bytes` bytes from `offset`; none at and behind the end.
    pub(super) async fn piece(&self, offset: u64, bytes: usize) -> io::Result<Bytes> {
        let bytes = bytes.min(PIECE_BYTES_MAX) as u64;
        let want = self.bytes.saturating_sub(offset).min(bytes) as usize;
        if want == 0 {
            return Ok(Bytes::new());
        }
        self.read_at(offset, want).await
    }
}

async fn release(file: Rc<BufferedFile>) {
    if let Some(file) = Rc::into_inner(file) {
        let _ = file.close().await;
    }
}

fn bad(damage: Damage) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, damage.to_string())
}

/// Reads `want` bytes; fewer are an error, because the file is known to hold them.
pub(super) async fn read_exactly(file: &BufferedFile, offset: u64, want: usize) -> io::Result<Bytes> {
    let mut bytes = Vec::with_capacity(want);
    while bytes.len() < want {
        let read = file.read_at(offset + bytes.len() as u64, want - bytes.len()).await?;
        if read.is_empty() {
            let text = format!(
                "the file ends at {} instead of {}",
                offset + bytes.len() as u64,
                offset + want as u64
            );
            return Err(io::Error::new(io::ErrorKind::UnexpectedEof, text));
        }
        bytes.extend_from_slice(&read);
    }
    Ok(bytes.into())
}

/// What is on the shelf of one group.
#[derive(Default)]
pub(super) struct Shelf {
    newest: Option<Placed>,
    /// The one before, where the newest may be of no use to others yet. Its file keeps its name, so that a restart has it too.
    previous: Option<Placed>,
    /// Replaced while being shipped. Their files have no name any more; the open descriptor keeps the bytes.
    older: Vec<Placed>,
    /// Names of files that cannot be read any more. They stay until another snapshot is durable: a restart may fare better with them.
    lost: Vec<PathBuf>,
}

/// The file of a snapshot that is to lose its name.
pub(super) struct Replaced {
    pub(super) path: PathBuf,
    /// It is sound, and nobody reads it any more.
    pub(super) is_reusable: bool,
    /// The snapshot, if it is still being read.
    pub(super) in_use: Option<Rc<Volume>>,
}

struct Placed {
    volume: Rc<Volume>,
    asked_at: Option<Instant>,
}

impl Placed {
    fn is_idle(&self, now: Instant) -> bool {
        self.asked_at.is_none_or(|at| SHIP_PAUSE_MAX < now.duration_since(at))
    }
}

impl Shelf {
    pub(super) fn newest_slot(&self) -> Slot {
        self.newest.as_ref().map_or(Slot::ZERO, |placed| placed.volume.id.slot)
    }

    /// Puts a newer snapshot on the shelf. Returns the files that it replaces. With `may_ship`, followers can finish reading them.
    pub(super) fn place(
        &mut self,
        volume: Rc<Volume>,
        keep_previous: bool,
        may_ship: bool,
        now: Instant,
    ) -> Vec<Replaced> {
        assert!(self.newest_slot() < volume.id.slot, "snapshots only become newer");
        let own = volume.path.clone();
        let mut replaced: Vec<_> =
            self.lost.drain(..).map(|path| Replaced { path, is_reusable: false, in_use: None }).collect();
        let mut retired = self.newest.replace(Placed { volume, asked_at: None });
        if keep_previous && retired.is_some() {
            retired = std::mem::replace(&mut self.previous, retired);
        }
        if let Some(retired) = retired {
            let is_shipped = may_ship && !retired.is_idle(now);
            let in_use =
                (is_shipped || 1 < Rc::strong_count(&retired.volume)).then(|| retired.volume.clone());
            replaced.push(Replaced {
                path: retired.volume.path.clone(),
                is_reusable: in_use.is_none(),
                in_use,
            });
            self.older.extend(is_shipped.then_some(retired));
        }
        self.forget_idle(now);
        // One of the same slot lies under the same name.
        replaced.retain(|file| file.path != own);
        replaced
    }

    /// A snapshot cannot be read. True when it was the newest: then there is none, and another of the same slot may come.
    pub(super) fn lose(&mut self, slot: Slot) -> bool {
        self.older.retain(|placed| placed.volume.id.slot != slot);
        let is_it = |placed: &mut Placed| placed.volume.id.slot == slot;
        let (previous, newest) = (self.previous.take_if(is_it), self.newest.take_if(is_it));
        let named = previous.iter().chain(&newest);
        self.lost.extend(named.map(|placed| placed.volume.path.clone()));
        newest.is_some()
    }

    /// The snapshot of `slot`, or the newest.
    pub(super) fn ask(&mut self, slot: Option<Slot>, now: Instant) -> Option<Rc<Volume>> {
        let mut all = self.newest.iter_mut().chain(&mut self.previous).chain(&mut self.older);
        let placed = all.find(|placed| slot.is_none_or(|slot| placed.volume.id.slot == slot))?;
        placed.asked_at = Some(now);
        Some(placed.volume.clone())
    }

    pub(super) fn has_older(&self) -> bool {
        !self.older.is_empty()
    }

    /// All files that have a name.
    pub(super) fn into_paths(self) -> impl Iterator<Item = PathBuf> {
        self.newest.into_iter().chain(self.previous).map(|placed| placed.volume.path.clone()).chain(self.lost)
    }

    /// Closes older snapshots that nobody asks for any more, and those above the limit.
    pub(super) fn forget_idle(&mut self, now: Instant) {
        self.older.retain(|placed| !placed.is_idle(now));
        if OLDER_MAX < self.older.len() {
            let surplus = self.older.len() - OLDER_MAX;
            self.older.drain(..surplus);
        }
    }
}

/// A piece as the replica wants it.
pub(super) type Piece = Option<(SnapshotId, u64, u64, Body)>;

//! [`Volume`]: a stored snapshot that the snapshot manager reads from. Offsets and lengths refer to the bytes that the state machine wrote, not to the files.
//!
//! A *plain* file holds those bytes as they are, and a *packed* file holds them compressed. A packed file may
//! be a *delta*, which has only the changes since an earlier snapshot, its *base*. A delta and its bases are
//! a *chain*. A *range* is one bucket of the store's hash table, the unit of state transfer.

use super::rate_limit::Pace;
use crate::snapshot_files::format::{self, Chain, Part, Reader};
use crate::sync::env;
use crate::sync::env::file::{File, Open};
use bytes::{Bytes, BytesMut};
use quorate_core::base::lock;
use quorate_core::wire::hop::SnapshotId;
use quorate_store::Damage;
use quorate_store::snapshot::ranges::{Index, Indexing, Segment};
use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::io;
use std::path::PathBuf;
use std::rc::Rc;
use std::sync::{Arc, Mutex, Weak};
use std::time::{Duration, Instant};

/// The size of each read while indexing a snapshot's ranges.
const INDEXED_BYTES: usize = 256 << 10;
/// The maximum size of a snapshot chunk, in bytes.
pub(super) const CHUNK_BYTES_MAX: usize = 1 << 20;
/// The most packed snapshots that stay open between reads. Each has a cache, and a descriptor for each file
/// of its chain.
const READERS_MAX: usize = 8;
const READER_IDLE_MAX: Duration = Duration::from_secs(10);

type SharedReader = Arc<Mutex<Reader>>;

/// Keeps the packed snapshots that were read last open.
#[derive(Default)]
pub(super) struct Readers(RefCell<VecDeque<(SharedReader, Instant)>>);

impl Readers {
    fn keep(&self, reader: &SharedReader) {
        self.close(reader);
        let mut readers = self.0.borrow_mut();
        readers.push_front((reader.clone(), env::now()));
        readers.truncate(READERS_MAX);
    }
    fn close(&self, reader: &SharedReader) {
        self.0.borrow_mut().retain(|(other, _)| !Arc::ptr_eq(other, reader));
    }
    pub fn close_idle(&self, now: Instant) {
        self.0.borrow_mut().retain(|(_, used)| now.duration_since(*used) < READER_IDLE_MAX);
    }
}

/// A snapshot's files. After [`Volume::close`] they are open only while it is being read.
pub(super) struct Volume {
    pub(super) id: SnapshotId,
    /// The snapshot's length. It is only an upper bound for a delta.
    pub(super) bytes: u64,
    /// The snapshot's own file, followed by its bases.
    pub(super) parts: Vec<Part>,
    /// Set while the next snapshot can be a delta on this one.
    pub(super) chain: Cell<Option<Chain>>,
    form: Form,
    /// The positions of its ranges, computed on first use.
    index: RefCell<Option<Rc<Index>>>,
}

enum Form {
    Plain(RefCell<Option<Rc<File>>>),
    Packed(Packed),
}

struct Packed {
    readers: Rc<Readers>,
    /// The open reader, while a read, `Readers` or `kept` holds it.
    reader: RefCell<Weak<Mutex<Reader>>>,
    /// Holds the reader open after `keep_open`, so that the snapshot stays readable once its files are
    /// unlinked.
    kept: RefCell<Option<SharedReader>>,
    /// The exact length, computed on first use.
    len: Cell<Option<u64>>,
}

impl Volume {
    /// A plain file.
    pub(super) fn new(id: SnapshotId, bytes: u64, path: PathBuf, file: File) -> Volume {
        let (parts, form) =
            (vec![Part { path, slot: id.slot, bytes }], Form::Plain(Some(Rc::new(file)).into()));
        Volume { id, bytes, parts, chain: Cell::new(None), form, index: RefCell::default() }
    }

    pub(super) fn packed(id: SnapshotId, bytes: u64, parts: Vec<Part>, readers: Rc<Readers>) -> Volume {
        let form = Form::Packed(Packed {
            readers,
            reader: RefCell::default(),
            kept: RefCell::default(),
            len: Cell::new(None),
        });
        Volume { id, bytes, parts, chain: Cell::new(None), form, index: RefCell::default() }
    }

    /// Opens a file of any form.
    pub(super) async fn load(id: SnapshotId, path: PathBuf, readers: &Rc<Readers>) -> io::Result<Volume> {
        let own = path.clone();
        let describe = move || -> io::Result<_> {
            let reader = format::is_packed(&own)?.then(|| Reader::open(&own)).transpose()?;
            Ok(reader.map(|reader| (reader.size(), reader.parts().to_vec(), reader.chain_to_extend())))
        };
        if let Some((bytes, parts, chain)) = env::unblock(describe).await? {
            let volume = Volume::packed(id, bytes, parts, readers.clone());
            return Ok(Volume { chain: Cell::new(chain), ..volume });
        }
        let file = File::open(&path, Open::Read).await?;
        Ok(Volume::new(id, file.size().await?, path, file))
    }

    pub(super) fn path(&self) -> &PathBuf {
        &self.parts[0].path
    }

    /// The size of all its files.
    pub(super) fn disk_bytes(&self) -> u64 {
        self.parts.iter().map(|part| part.bytes).sum()
    }

    /// Whether all its files are still there, with their size.
    pub(super) async fn is_whole(&self) -> bool {
        let parts = self.parts.clone();
        let is_there = |part: &Part| env::fs::size(&part.path).is_ok_and(|bytes| bytes == part.bytes);
        env::unblock(move || parts.iter().all(is_there)).await
    }

    /// Opens the files again, for a caller on another thread.
    pub(super) async fn reader(&self) -> io::Result<Reader> {
        let path = self.path().clone();
        env::unblock(move || Reader::open(&path)).await
    }

    pub(super) async fn close(&self) {
        if let Form::Plain(file) = &self.form
            && let Some(file) = file.take()
        {
            release(file).await;
        }
    }

    /// Keeps the bytes readable after the files are unlinked.
    pub(super) async fn keep_open(&self) -> io::Result<()> {
        match &self.form {
            Form::Plain(file) => drop(file.replace(Some(self.open_plain(file).await?))),
            Form::Packed(packed) => drop(packed.kept.replace(Some(self.open_packed(packed).await?))),
        }
        Ok(())
    }

    async fn open_plain(&self, file: &RefCell<Option<Rc<File>>>) -> io::Result<Rc<File>> {
        let kept = || file.borrow().clone();
        if let Some(file) = kept() {
            return Ok(file);
        }
        match File::open(self.path(), Open::Read).await {
            Ok(file) => Ok(Rc::new(file)),
            // During the call, `keep_open` may have stored a descriptor and the file may have been unlinked.
            Err(error) => kept().ok_or(error),
        }
    }

    async fn open_packed(&self, packed: &Packed) -> io::Result<SharedReader> {
        let open = || packed.reader.borrow().upgrade();
        if let Some(reader) = open() {
            return Ok(reader);
        }
        let opened = self.reader().await;
        // Another task may have opened it during the call, perhaps just before its files were removed.
        let reader = open().map_or_else(|| opened.map(|reader| Arc::new(Mutex::new(reader))), Ok)?;
        packed.reader.replace(Arc::downgrade(&reader));
        Ok(reader)
    }

    /// The exact length.
    pub(super) async fn len(&self) -> io::Result<u64> {
        let Form::Packed(packed) = &self.form else { return Ok(self.bytes) };
        if let Some(len) = packed.len.get().or((self.parts.len() == 1).then_some(self.bytes)) {
            return Ok(len);
        }
        let reader = self.open_packed(packed).await?;
        packed.readers.keep(&reader);
        let len = env::unblock_apart(move || lock(&reader).measure()).await?;
        packed.len.set(Some(len));
        Ok(len)
    }

    /// Reads `length` bytes that the snapshot is known to have.
    async fn read_at(&self, offset: u64, length: usize) -> io::Result<Bytes> {
        let packed = match &self.form {
            Form::Packed(packed) => packed,
            Form::Plain(file) => {
                let file = self.open_plain(file).await?;
                let read = read_exactly(&file, offset, length).await;
                release(file).await;
                return read;
            }
        };
        let reader = self.open_packed(packed).await?;
        // A caller that has read the trailer is usually done.
        match offset + (length as u64) < packed.len.get().unwrap_or(self.bytes) {
            true => packed.readers.keep(&reader),
            false => packed.readers.close(&reader),
        }
        let cached = reader.try_lock().ok().and_then(|mut reader| reader.read_cached(offset, length));
        let read = move || lock(&reader).read_at(offset, length);
        let bytes = match cached {
            Some(bytes) => bytes,
            None => env::unblock(read).await?,
        };
        if bytes.len() == length { Ok(bytes.into()) } else { Err(io::ErrorKind::UnexpectedEof.into()) }
    }

    /// The positions of the snapshot's ranges. The first call reads the whole file, at `pace`.
    pub(super) async fn index(&self, pace: &Pace) -> io::Result<Rc<Index>> {
        if let Some(index) = &*self.index.borrow() {
            return Ok(index.clone());
        }
        let (indexing, read) = self.read(pace).await?;
        let index = Rc::new(read.and_then(|()| indexing.finish()).map_err(bad)?);
        *self.index.borrow_mut() = Some(index.clone());
        Ok(index)
    }

    /// Like `index`, for the valid prefix of an unfinished file.
    pub(super) async fn index_of_part(&self, pace: &Pace) -> io::Result<Index> {
        let (indexing, _) = self.read(pace).await?;
        indexing.finish_part().map_err(bad)
    }

    /// Reads the file up to its end or the first damage.
    async fn read(&self, pace: &Pace) -> io::Result<(Indexing, Result<(), Damage>)> {
        let (mut indexing, mut offset, mut read) = (Indexing::begin(), 0, Ok(()));
        while offset < self.len().await? && read.is_ok() {
            pace.spend(INDEXED_BYTES).await;
            let bytes = self.read_chunk(offset, INDEXED_BYTES).await?;
            offset += bytes.len() as u64;
            read = indexing.feed(&bytes);
        }
        Ok((indexing, read))
    }

    /// Reads part of the response to a request for `ranges`. Returns the response's total length and the
    /// bytes.
    pub(super) async fn answer(
        &self,
        pace: &Pace,
        ranges: &[u8],
        offset: u64,
        most: usize,
    ) -> io::Result<Option<(u64, Bytes)>> {
        let index = self.index(pace).await?;
        // Open a plain file once for all parts of the response.
        let plain = match &self.form {
            Form::Plain(file) => Some(self.open_plain(file).await?),
            Form::Packed(_) => None,
        };
        let Some((total, segments)) = index.answer(ranges, offset, most.min(CHUNK_BYTES_MAX)) else {
            return Ok(None);
        };
        let mut body = BytesMut::with_capacity(most.min(CHUNK_BYTES_MAX));
        for segment in segments {
            match segment {
                Segment::Bytes(bytes) => body.extend_from_slice(&bytes),
                Segment::File { at, length } => {
                    body.extend_from_slice(&match &plain {
                        Some(file) => read_exactly(file, at, length as usize).await?,
                        None => self.read_at(at, length as usize).await?,
                    });
                }
            }
        }
        if let Some(file) = plain {
            release(file).await;
        }
        Ok(Some((total, body.freeze())))
    }

    /// Reads a range. The result is empty if the snapshot has no such range.
    pub(super) async fn range(&self, index: &Index, number: u32) -> io::Result<Bytes> {
        let (at, length) = index.place(number).unwrap_or_default();
        self.read_at(at, length as usize).await
    }

    /// Reads at most `bytes` bytes from `offset`. The result is empty at or after the end.
    pub(super) async fn read_chunk(&self, offset: u64, bytes: usize) -> io::Result<Bytes> {
        let bytes = bytes.min(CHUNK_BYTES_MAX) as u64;
        let want = self.len().await?.saturating_sub(offset).min(bytes) as usize;
        if want == 0 {
            return Ok(Bytes::new());
        }
        self.read_at(offset, want).await
    }
}

async fn release(file: Rc<File>) {
    if let Some(file) = Rc::into_inner(file) {
        let _ = file.close().await;
    }
}

fn bad(damage: Damage) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, damage.to_string())
}

/// Reads `want` bytes; fewer are an error, because the file is known to hold them.
pub(super) async fn read_exactly(file: &File, offset: u64, want: usize) -> io::Result<Bytes> {
    let mut bytes = Vec::with_capacity(want);
    while bytes.len() < want {
        if file.read_at(offset + bytes.len() as u64, want - bytes.len(), &mut bytes).await? == 0 {
            let text = format!(
                "the file ends at {} instead of {}",
                offset + bytes.len() as u64,
                offset + want as u64
            );
            return Err(io::Error::new(io::ErrorKind::UnexpectedEof, text));
        }
    }
    Ok(bytes.into())
}

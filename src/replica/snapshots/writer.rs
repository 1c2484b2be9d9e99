//! [`Writer`]: writes a snapshot file under a temporary name in large chunks, syncs it, and then renames it. A
//! *plain* file holds the state machine's bytes, and a *packed* file holds them compressed. A packed file is
//! either *full*, or a *delta* with only the changes since an earlier snapshot, its *base*.
//!
//! Writes are buffered, but each is flushed to disk immediately and then evicted from the page cache. So the
//! final sync is short, the log's writes do not queue behind a large flush, and a rarely read file takes no
//! memory that the kernel would have to reclaim under load. glommio's direct files are not used, because they
//! read block device settings with `unwrap`, and the snapshot manager must never crash the node.
//!
//! A local snapshot overwrites the file of a replaced one, called the *spare* file. A file system may discard
//! freed blocks immediately, and the log's writes wait behind that: 0.3 to 0.4 s when sixteen nodes on one
//! disk removed 29 MB each.
//!
//! The replaced file is unlinked instead if a peer requested it in the last 30 s, if a reader holds a lock on
//! it, or if it has a second hard link. Only a full snapshot takes the spare file, and only a full one
//! becomes it.

use super::rate_limit::Pace;
use super::source::{Readers, Volume, read_exactly};
use crate::snapshot_files::format::{Chain, Encoder, Part};
use crate::snapshot_files::{path_of, spare_path, temporary_path_of};
use crate::sync::env;
use crate::sync::env::file::{File, Open};
use bytes::Bytes;
use quorate_core::base::{GROUP_ONE, GroupId};
use quorate_core::wire::hop::SnapshotId;
use quorate_runtime::fs;
use quorate_store::snapshot::merge::base_of;
use std::io;
use std::path::{Path, PathBuf};
use std::rc::{Rc, Weak};
use std::time::Instant;

/// The size of each write.
const WRITE_BYTES: usize = 256 * 1024;
/// The bytes between two syncs. A sync of a growing file delays the log's writes for about as long as it
/// takes. On the virtual disk that we measure on, beside a snapshot of 100 MiB/s, the worst of a thousand 4
/// KiB writes took 16-20 ms with 8 MiB here and 11 ms with 1 MiB.
const SYNC_BYTES: u64 = 1 << 20;
/// A group other than group 1 keeps a spare file only from this size on. Removing a smaller one delays nothing.
const SPARE_BYTES_MIN: u64 = 1 << 20;

/// A snapshot file that is being written.
pub(super) struct Writer {
    pub(super) id: SnapshotId,
    pub(super) began: Instant,
    /// `None` after `park` has closed the file until its next use.
    file: Option<File>,
    path: PathBuf,
    buffer: Vec<u8>,
    /// Bytes handed to the kernel.
    written: u64,
    /// The value of `written` at the last sync.
    synced: u64,
    /// `None` for a plain file.
    packing: Option<Box<Packing>>,
}

/// The state of a packed file.
struct Packing {
    /// `None` once the snapshot is complete. `chain` is set then.
    encoder: Option<Encoder>,
    chain: Option<Chain>,
    /// Whether the store has produced a delta on another snapshot than `base`.
    lacks_base: bool,
    /// The snapshot that this one may be a delta on. It is dropped if the first bytes show a full snapshot.
    base: Option<Base>,
    readers: Rc<Readers>,
}

struct Base {
    volume: Weak<Volume>,
    chain: Chain,
    parts: Vec<Part>,
    /// The spare file. Only a full snapshot takes it, because a delta would free most of its blocks.
    spare: PathBuf,
}

impl Writer {
    /// Begins a snapshot of the local store, in the spare file if there is one.
    pub(super) async fn recycle(directory: &Path, id: SnapshotId) -> io::Result<Writer> {
        Writer::open(directory, id, "own", true, Open::Create).await
    }

    /// Begins a compressed snapshot of the local store, which may become a delta on `base`.
    pub(super) async fn pack(
        directory: &Path,
        id: SnapshotId,
        base: Option<&Rc<Volume>>,
        readers: &Rc<Readers>,
    ) -> io::Result<Writer> {
        let base = base.and_then(|volume| {
            Some(Base {
                volume: Rc::downgrade(volume),
                chain: volume.chain.get()?,
                parts: volume.parts.clone(),
                spare: spare_path(directory, id.group),
            })
        });
        let writer = Writer::open(directory, id, "own", base.is_none(), Open::Create).await?;
        Ok(Writer { packing: Some(Box::new(Packing::new(id, base, readers))), ..writer })
    }

    /// Begins a compressed snapshot that keeps its temporary name.
    pub(super) async fn export(
        directory: &Path,
        id: SnapshotId,
        readers: &Rc<Readers>,
    ) -> io::Result<Writer> {
        let writer = Writer::open(directory, id, "export", false, Open::Truncate).await?;
        Ok(Writer { packing: Some(Box::new(Packing::new(id, None, readers))), ..writer })
    }

    /// Begins an empty plain file, reusing the spare file's space. `what` becomes part of its temporary name.
    /// Reserves `total` bytes if that is known, so that a full disk is detected immediately.
    pub(super) async fn create(
        directory: &Path,
        id: SnapshotId,
        what: &str,
        total: Option<u64>,
    ) -> io::Result<Writer> {
        let mut writer = Writer::open(directory, id, what, true, Open::Truncate).await?;
        if let Some(total) = total.filter(|total| 0 < *total)
            && let Err(error) = writer.file().await?.reserve(total).await
// Other errors are ignored, because some file systems cannot reserve space.
&& error.kind() == io::ErrorKind::StorageFull
        {
            writer.discard().await;
            return Err(error);
        }
        Ok(writer)
    }

    async fn open(
        directory: &Path,
        id: SnapshotId,
        what: &str,
        takes_spare: bool,
        how: Open,
    ) -> io::Result<Writer> {
        let path = temporary_path_of(directory, id.group, id.slot, what);
        if takes_spare {
            // Without a spare file, a new one is created.
            let _ = env::file::rename(spare_path(directory, id.group), &path).await;
        }
        let opened = File::open(&path, how).await;
        if opened.is_err() {
            let _ = env::file::remove(&path).await;
        }
        let file = Some(opened?);
        Ok(Writer {
            id,
            began: env::now(),
            file,
            path,
            buffer: Vec::new(),
            written: 0,
            synced: 0,
            packing: None,
        })
    }

    /// The file, which is opened again if the writer is parked.
    async fn file(&mut self) -> io::Result<&mut File> {
        let file = match self.file.take() {
            Some(file) => file,
            None => File::open(&self.path, Open::Existing).await?,
        };
        Ok(self.file.insert(file))
    }

    /// Frees the buffer and the descriptor until the next use. It syncs first, because a closed file reports no write errors.
    pub(super) async fn park(&mut self, pace: &Pace) -> io::Result<()> {
        if !self.buffer.is_empty() {
            self.flush(pace).await?;
        }
        let Some(file) = self.file.take() else { return Ok(()) };
        if self.synced < self.written {
            file.sync().await?;
            self.synced = self.written;
        }
        file.close().await
    }

    /// The length of the file so far.
    pub(super) fn len(&self) -> u64 {
        self.written + self.buffer.len() as u64
    }

    /// Takes the next bytes.
    pub(super) async fn append(&mut self, bytes: &[u8], pace: &Pace) -> io::Result<()> {
        let Some(encoder) = self.packing.as_mut().and_then(|packing| packing.encoder.as_mut()) else {
            return self.store(bytes, pace).await;
        };
        let is_beginning = encoder.position() == 0;
        encoder.literal(bytes);
        let output = encoder.output();
        if is_beginning {
            self.follow_form(bytes).await;
        }
        self.store(&output, pace).await?;
        if let Some(encoder) = self.packing.as_mut().and_then(|packing| packing.encoder.as_mut()) {
            encoder.reuse(output);
        }
        Ok(())
    }

    /// Learns from the first bytes whether the store writes a delta on the base. If not, moves to the spare
    /// file, which is possible because nothing has been written yet.
    async fn follow_form(&mut self, beginning: &[u8]) {
        let Some(packing) = &mut self.packing else { return };
        let wanted = base_of(beginning);
        let unused = packing.base.take_if(|base| wanted != Some(base.chain.slot));
        packing.lacks_base = wanted.is_some() && packing.base.is_none();
        if let Some(unused) = unused
            && env::file::rename(unused.spare, &self.path).await.is_ok()
            && let Some(file) = self.file.take()
        {
            let _ = file.close().await;
        }
    }

    /// Appends the end of a packed file.
    async fn finish_packing(&mut self, pace: &Pace) -> io::Result<()> {
        let Some(packing) = &mut self.packing else { return Ok(()) };
        let Some(encoder) = packing.encoder.take() else { return Ok(()) };
        let (output, chain) = encoder.finish(packing.base.as_ref().map(|base| base.chain));
        packing.chain = Some(chain);
        self.store(&output, pace).await
    }

    /// Whether this is a delta on a snapshot other than `newest`. That base may have been deleted.
    pub(super) fn has_lost_base(&self, newest: Option<&Rc<Volume>>) -> bool {
        let base = self.packing.as_ref().and_then(|packing| packing.base.as_ref());
        base.is_some_and(|base| newest.is_none_or(|newest| !Rc::downgrade(newest).ptr_eq(&base.volume)))
            || self.packing.as_ref().is_some_and(|packing| packing.lacks_base)
    }

    async fn store(&mut self, mut bytes: &[u8], pace: &Pace) -> io::Result<()> {
        while !bytes.is_empty() {
            let space = WRITE_BYTES - self.buffer.len();
            let (now, later) = bytes.split_at(space.min(bytes.len()));
            self.buffer.reserve_exact(space);
            self.buffer.extend_from_slice(now);
            bytes = later;
            if self.buffer.len() == WRITE_BYTES {
                self.flush(pace).await?;
            }
        }
        Ok(())
    }

    async fn flush(&mut self, pace: &Pace) -> io::Result<()> {
        let buffer = std::mem::take(&mut self.buffer);
        let len = buffer.len();
        pace.spend(len).await;
        let at = self.written;
        let written = self.file().await?.write_at(buffer, at).await?;
        if written != len {
            // A short write to a regular file means that the disk is full.
            let text = format!("{written} of {len} bytes were written at {}", self.written);
            return Err(io::Error::new(io::ErrorKind::StorageFull, text));
        }
        self.written += len as u64;
        if SYNC_BYTES <= self.written - self.synced {
            self.file().await?.sync().await?;
            self.synced = self.written;
        }
        self.file().await?.release_pages().await;
        Ok(())
    }

    /// Writes and syncs the rest. The file is then complete and durable, but still has its temporary name.
    pub(super) async fn complete(&mut self, pace: &Pace) -> io::Result<()> {
        self.finish_packing(pace).await?;
        if !self.buffer.is_empty() {
            self.flush(pace).await?;
        }
        let (written, file) = (self.written, self.file().await?);
        if written < file.size().await? {
            file.truncate(written).await?;
        }
        file.sync().await?;
        self.synced = written;
        self.file().await?.release_pages().await;
        Ok(())
    }

    /// Reads back from the file, to verify it before it is renamed.
    pub(super) async fn read(&mut self, offset: u64, bytes: usize) -> io::Result<Bytes> {
        read_exactly(self.file().await?, offset, bytes).await
    }

    /// Durably renames the complete file to its final name, and returns it for reading.
    pub(super) async fn publish(mut self, directory: &Path) -> io::Result<Volume> {
        let name = path_of(directory, self.id.group, self.id.slot);
        let named = async {
            self.file().await?;
            env::file::rename(&self.path, &name).await?;
            env::file::sync_directory(directory).await
        };
        if let Err(error) = named.await {
            self.discard().await;
            return Err(error);
        }
        self.path = name;
        Ok(self.into_volume().await)
    }

    /// Returns the complete file for reading, under its current name.
    pub(super) async fn into_volume(self) -> Volume {
        assert!(self.buffer.is_empty(), "a file is complete before it is read");
        let Writer { id, file, path, written, packing, .. } = self;
        let file = file.expect("a complete file is open");
        let Some(packing) = packing else { return Volume::new(id, written, path, file) };
        let _ = file.close().await;
        let mut parts = vec![Part { path, slot: id.slot, bytes: written }];
        parts.extend(packing.base.into_iter().flat_map(|base| base.parts));
        let chain = packing.chain.expect("a complete file has its end");
        let volume = Volume::packed(id, chain.literal_bytes, parts, packing.readers);
        volume.chain.set(chain.may_grow().then_some(chain));
        volume
    }

    /// Stops writing an incomplete file, and moves it to `path`.
    pub(super) async fn leave(mut self, path: &Path, pace: &Pace) -> io::Result<()> {
        let left = match self.complete(pace).await {
            Ok(()) => env::file::rename(&self.path, path).await,
            Err(error) => Err(error),
        };
        match left {
            Ok(()) => self.park(pace).await,
            Err(error) => {
                self.discard().await;
                Err(error)
            }
        }
    }

    /// Abandons the snapshot and removes its file.
    pub(super) async fn discard(self) {
        discard(self.file, &self.path).await;
    }
}

impl Packing {
    fn new(id: SnapshotId, base: Option<Base>, readers: &Rc<Readers>) -> Packing {
        Packing {
            encoder: Some(Encoder::new(id)),
            chain: None,
            lacks_base: false,
            base,
            readers: readers.clone(),
        }
    }
}

/// Retires the file of a replaced snapshot. A reusable file becomes the spare file, unless a `Reader` has it
/// open or an operator has hard-linked or write-protected it. Any other file is unlinked.
pub(super) async fn retire(
    directory: &Path,
    group: GroupId,
    path: PathBuf,
    is_reusable: bool,
) -> io::Result<()> {
    let spare = spare_path(directory, group);
    let is_large = move |bytes| group == GROUP_ONE || SPARE_BYTES_MIN <= bytes;
    // One blocking call, because a reader that waits for the lock occupies the same thread.
    let retire = move || {
        let is_spare = is_reusable && fs::size(&path).is_ok_and(is_large);
        let locked = is_spare.then(|| fs::File::claim(&path)).flatten();
        if locked.is_some() && fs::rename_unsynced(&path, &spare).is_ok() {
            Ok(())
        } else {
            fs::remove(&path)
        }
    };
    env::unblock(retire).await
}

/// Closes and removes a file. One that cannot be removed now is removed at the next start
/// (`snapshot_files::sweep`).
async fn discard(file: Option<File>, path: &Path) {
    if let Some(file) = file {
        let _ = file.close().await;
    }
    let _ = env::file::remove(path).await;
}

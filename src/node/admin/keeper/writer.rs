//! A snapshot file in the making: written under a temporary name in large pieces, made durable, then named.
//!
//! Buffered writes, each of which goes to the disk at once and then leaves the page cache: the sync at the end is short, the log's own writes
//! are not kept waiting behind a flood, and a file that is rarely read takes no memory that the kernel would have to win back under load.
//! glommio's direct files were left alone: they read block device settings with `unwrap`, and a keeper must never end the node.
//!
//! An own snapshot is written over the file of one that was replaced. Blocks that are freed a file system may discard at once, and the log's
//! writes wait behind that: 0.3 to 0.4 s where sixteen nodes on one disk removed 29 MB each.

use super::files::{path_of, spare_path, temporary_path_of};
use super::pace::Pace;
use super::shelf::{Replaced, Volume, read_exactly};
use bytes::Bytes;
use glommio::io::{BufferedFile, Directory, OpenOptions};
use quorate_core::base::{GROUP_ONE, GroupId};
use quorate_core::wire::hop::SnapshotId;
use quorate_runtime::io::page_cache;
use std::fs::Metadata;
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::Instant;

/// What goes to the kernel in one write.
const WRITE_BYTES: usize = 256 * 1024;
/// Bytes between two syncs. A sync of a growing file holds the log's writes up for about as long as it takes: on the virtual disk that we
/// measure on, beside a snapshot of 100 MiB/s, the worst of a thousand 4 KiB writes took 16-20 ms with 8 MiB here and 11 ms with 1 MiB.
const SYNC_BYTES: u64 = 1 << 20;
/// A group other than group 1 keeps a spare file only from this size on. Removing a smaller one delays nothing.
const SPARE_BYTES_MIN: u64 = 1 << 20;

/// A file that is not yet a snapshot.
pub(super) struct Writer {
    pub(super) id: SnapshotId,
    pub(super) began: Instant,
    /// `None` while the writer is parked.
    file: Option<BufferedFile>,
    path: PathBuf,
    buffer: Vec<u8>,
    /// Bytes handed to the kernel.
    written: u64,
    /// Of these, how many were there at the last sync.
    synced: u64,
}

impl Writer {
    /// Begins a snapshot of the own store, in the spare file if there is one.
    pub(super) async fn recycle(directory: &Path, id: SnapshotId) -> io::Result<Writer> {
        Writer::open(directory, id, "own", OpenOptions::new().truncate(false)).await
    }

    /// Begins an empty file, which the spare one makes room for. `total` bytes are set aside when it is known, so that a full disk shows at once.
    pub(super) async fn create(
        directory: &Path,
        id: SnapshotId,
        what: &str,
        total: Option<u64>,
    ) -> io::Result<Writer> {
        let mut writer = Writer::open(directory, id, what, OpenOptions::new().truncate(true)).await?;
        if let Some(total) = total.filter(|total| 0 < *total)
            && let Err(error) = writer.file().await?.pre_allocate(total, true).await
        {
            let error = io::Error::from(error);
            if error.raw_os_error() == Some(libc::ENOSPC) {
                writer.discard().await;
                return Err(error);
            }
            // A file system that cannot set space aside fills as it goes.
        }
        Ok(writer)
    }

    async fn open(directory: &Path, id: SnapshotId, what: &str, how: &mut OpenOptions) -> io::Result<Writer> {
        let path = temporary_path_of(directory, id.group, id.slot, what);
        // Without a spare file a new one is made.
        let _ = glommio::io::rename(spare_path(directory, id.group), &path).await;
        let opened = how.read(true).write(true).create(true).buffered_open(&path).await;
        if opened.is_err() {
            let _ = glommio::io::remove(&path).await;
        }
        let file = Some(opened?);
        Ok(Writer { id, began: Instant::now(), file, path, buffer: Vec::new(), written: 0, synced: 0 })
    }

    /// The file, which is opened again if the writer is parked.
    async fn file(&mut self) -> io::Result<&mut BufferedFile> {
        let file = match self.file.take() {
            Some(file) => file,
            None => OpenOptions::new().read(true).write(true).buffered_open(&self.path).await?,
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
            file.fdatasync().await?;
            self.synced = self.written;
        }
        Ok(file.close().await?)
    }

    /// How many bytes it has taken.
    pub(super) fn len(&self) -> u64 {
        self.written + self.buffer.len() as u64
    }

    /// Takes the next bytes.
    pub(super) async fn append(&mut self, mut bytes: &[u8], pace: &Pace) -> io::Result<()> {
        while !bytes.is_empty() {
            let room = WRITE_BYTES - self.buffer.len();
            let (now, later) = bytes.split_at(room.min(bytes.len()));
            self.buffer.reserve_exact(room);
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
            // A regular file takes less than it is given when the disk is full.
            let text = format!("{written} of {len} bytes were written at {}", self.written);
            return Err(io::Error::new(io::ErrorKind::StorageFull, text));
        }
        self.written += len as u64;
        if SYNC_BYTES <= self.written - self.synced {
            self.file().await?.fdatasync().await?;
            self.synced = self.written;
        }
        self.release().await;
        Ok(())
    }

    /// Not on the service thread, which must answer while the disk does not.
    async fn release(&self) {
        let Some(file) = self.file.as_ref().map(AsRawFd::as_raw_fd) else { return };
        glommio::executor().spawn_blocking(move || page_cache::release(file)).await;
    }

    /// Writes and syncs what is left. The file is whole and durable, but not yet named.
    pub(super) async fn complete(&mut self, pace: &Pace) -> io::Result<()> {
        if !self.buffer.is_empty() {
            self.flush(pace).await?;
        }
        let (written, file) = (self.written, self.file().await?);
        if written < file.file_size().await? {
            file.truncate(written).await?;
        }
        file.fdatasync().await?;
        self.synced = written;
        self.release().await;
        Ok(())
    }

    /// Reads back, for the check before the naming.
    pub(super) async fn read(&mut self, offset: u64, bytes: usize) -> io::Result<Bytes> {
        read_exactly(self.file().await?, offset, bytes).await
    }

    /// Gives the complete file its name, durably, and goes on with it for reading.
    pub(super) async fn publish(self, directory: &Path) -> io::Result<Volume> {
        assert!(self.buffer.is_empty(), "a file is complete before it is published");
        let Writer { id, file, path, written, .. } = self;
        let (mut file, name) =
            (file.expect("a complete file is open"), path_of(directory, id.group, id.slot));
        let named = async {
            file.rename(&name).await?;
            let entries = Directory::open(directory).await?;
            entries.sync().await?;
            entries.close().await
        };
        match named.await {
            Ok(()) => Ok(Volume::new(id, written, name, file)),
            Err(error) => {
                discard(Some(file), &path).await;
                Err(error.into())
            }
        }
    }

    /// Ends before the file is whole, and leaves it at `path`.
    pub(super) async fn leave(mut self, path: &Path, pace: &Pace) -> io::Result<()> {
        let left = match self.complete(pace).await {
            Ok(()) => glommio::io::rename(&self.path, path).await.map_err(io::Error::from),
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

/// Takes the name from a snapshot that was replaced. Its file becomes the spare one, unless its bytes are still wanted: by the keeper, or by
/// an operator who has given it another name, or protected it.
pub(super) async fn retire(directory: &Path, group: GroupId, replaced: Replaced) -> io::Result<()> {
    let Replaced { path, is_reusable, in_use } = replaced;
    if let Some(volume) = in_use {
        // If this fails, so do the reads, and the follower starts again.
        let _ = volume.keep_open().await;
    }
    let is_ours = |file: Metadata| file.is_file() && file.nlink() == 1 && !file.permissions().readonly();
    let is_large = |file: &Metadata| group == GROUP_ONE || SPARE_BYTES_MIN <= file.len();
    let is_spare = is_reusable && path.symlink_metadata().is_ok_and(|file| is_large(&file) && is_ours(file));
    if is_spare && glommio::io::rename(&path, spare_path(directory, group)).await.is_ok() {
        return Ok(());
    }
    Ok(glommio::io::remove(&path).await?)
}

/// What cannot be removed now goes at the next start (`files::sweep`).
async fn discard(file: Option<BufferedFile>, path: &Path) {
    if let Some(file) = file {
        let _ = file.close().await;
    }
    let _ = glommio::io::remove(path).await;
}

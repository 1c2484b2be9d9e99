//! Asynchronous files. On glommio they use its ring, so that a slow sync does not occupy the one thread for blocking calls.

use super::{executor, fs, unblock};
use glommio::io::{BufferedFile, Directory, OpenOptions};
use quorate_runtime::io::page_cache;
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::Arc;

pub(crate) enum File {
    Ring(BufferedFile),
    Blocking(Arc<fs::File>),
}

/// How a file is opened. All but `Read` also allow writes.
#[derive(Clone, Copy, PartialEq)]
pub(crate) enum Open {
    Read,
    Existing,
    /// Creates the file, or keeps its content.
    Create,
    /// Creates the file, or empties it.
    Truncate,
}

impl File {
    pub async fn open(path: &Path, how: Open) -> io::Result<File> {
        if executor().is_none() {
            let mut options = OpenOptions::new();
            options.read(true).write(how != Open::Read).truncate(how == Open::Truncate);
            options.create(matches!(how, Open::Create | Open::Truncate));
            return Ok(File::Ring(options.buffered_open(path).await?));
        }
        let path = path.to_owned();
        let open = move || match how {
            Open::Read => fs::File::open(&path),
            Open::Existing => fs::size(&path).and_then(|_| fs::File::open_or_create(&path, 0o666)),
            Open::Create => fs::File::open_or_create(&path, 0o666),
            Open::Truncate => {
                fs::File::open_or_create(&path, 0o666).and_then(|file| file.set_len(0).map(|()| file))
            }
        };
        Ok(File::Blocking(Arc::new(unblock(open).await?)))
    }

    /// Appends at most `length` bytes to `out`, and returns their number.
    pub async fn read_at(&self, offset: u64, length: usize, out: &mut Vec<u8>) -> io::Result<usize> {
        let before = out.len();
        let read = move |file: &fs::File| {
            let mut bytes = vec![0; length];
            file.read_at(&mut bytes, offset).map(|count| bytes.truncate(count)).map(|()| bytes)
        };
        match self {
            File::Ring(file) => out.extend_from_slice(&file.read_at(offset, length).await?),
            File::Blocking(file) => out.extend(call(file, read).await?),
        }
        Ok(out.len() - before)
    }

    pub async fn write_at(&self, bytes: Vec<u8>, offset: u64) -> io::Result<usize> {
        match self {
            File::Ring(file) => Ok(file.write_at(bytes, offset).await?),
            File::Blocking(file) => call(file, move |file| file.write_at(&bytes, offset)).await,
        }
    }

    pub async fn sync(&self) -> io::Result<()> {
        match self {
            File::Ring(file) => Ok(file.fdatasync().await?),
            File::Blocking(file) => call(file, fs::File::sync_all).await,
        }
    }

    pub async fn size(&self) -> io::Result<u64> {
        match self {
            File::Ring(file) => Ok(file.file_size().await?),
            File::Blocking(file) => file.size(),
        }
    }

    pub async fn truncate(&self, bytes: u64) -> io::Result<()> {
        match self {
            File::Ring(file) => Ok(file.truncate(bytes).await?),
            File::Blocking(file) => call(file, move |file| file.set_len(bytes)).await,
        }
    }

    /// Reserves space without changing the length.
    pub async fn reserve(&self, bytes: u64) -> io::Result<()> {
        match self {
            File::Ring(file) => Ok(file.pre_allocate(bytes, true).await?),
            File::Blocking(file) => match file.descriptor() {
                Some(descriptor) => call(file, move |_| page_cache::reserve(descriptor, bytes)).await,
                None => Err(io::ErrorKind::Unsupported.into()),
            },
        }
    }

    /// Evicts the file from the page cache. That may wait for the disk.
    pub async fn release_pages(&self) {
        let descriptor = match self {
            File::Ring(file) => Some(file.as_raw_fd()),
            File::Blocking(file) => file.descriptor(),
        };
        if let Some(file) = descriptor {
            unblock(move || page_cache::release(file)).await;
        }
    }

    pub async fn close(self) -> io::Result<()> {
        let File::Ring(file) = self else { return Ok(()) };
        Ok(file.close().await?)
    }
}

async fn call<T: Send + 'static>(
    file: &Arc<fs::File>,
    work: impl FnOnce(&fs::File) -> T + Send + 'static,
) -> T {
    let file = file.clone();
    unblock(move || work(&file)).await
}

/// The new name is durable after [`sync_directory`].
pub(crate) async fn rename(from: impl AsRef<Path>, to: impl AsRef<Path>) -> io::Result<()> {
    let (from, to) = (from.as_ref().to_owned(), to.as_ref().to_owned());
    unblock(move || fs::rename_unsynced(&from, &to).map_err(|error| named(&from, &error))).await
}

pub(crate) async fn remove(path: impl AsRef<Path>) -> io::Result<()> {
    let path = path.as_ref().to_owned();
    unblock(move || fs::remove(&path).map_err(|error| named(&path, &error))).await
}

fn named(path: &Path, error: &io::Error) -> io::Error {
    io::Error::new(error.kind(), format!("{}: {error}", path.display()))
}

pub(crate) async fn sync_directory(path: &Path) -> io::Result<()> {
    if executor().is_some() {
        let path = path.to_owned();
        return unblock(move || fs::sync_directory(&path)).await;
    }
    let entries = Directory::open(path).await?;
    entries.sync().await?;
    Ok(entries.close().await?)
}

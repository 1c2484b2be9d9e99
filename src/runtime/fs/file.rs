//! [`File`]: an open file, either in the kernel's file system or in one that the simulator has mounted.

use super::mount::{MountedFile, mounted};
use std::fs;
use std::io::{self, ErrorKind, Read, Seek, SeekFrom, Write};
use std::os::unix::fs::{FileExt, MetadataExt, OpenOptionsExt};
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

/// An open file, with blocking calls.
pub struct File(Handle);

enum Handle {
    Kernel(fs::File),
    /// A simulated file, with the position of sequential reads and writes.
    Mounted(Box<dyn MountedFile>, AtomicU64),
}

impl From<fs::File> for File {
    fn from(file: fs::File) -> File {
        File(Handle::Kernel(file))
    }
}

impl File {
    /// The file descriptor, or `None` in a simulation.
    pub fn descriptor(&self) -> Option<std::os::fd::RawFd> {
        if let Handle::Kernel(file) = &self.0 { Some(std::os::fd::AsRawFd::as_raw_fd(file)) } else { None }
    }

    /// Opens a file for reading.
    pub fn open(path: &Path) -> io::Result<File> {
        File::open_with(path, false, fs::File::options().read(true))
    }

    /// Opens a file for reading and writing, and keeps its content.
    pub fn open_or_create(path: &Path, mode: u32) -> io::Result<File> {
        let mut options = fs::File::options();
        File::open_with(path, true, options.read(true).write(true).create(true).truncate(false).mode(mode))
    }

    /// Creates a file that must not exist.
    pub fn create_new(path: &Path, mode: u32) -> io::Result<File> {
        if mounted().is_some() && super::exists(path) {
            return Err(ErrorKind::AlreadyExists.into());
        }
        File::open_with(path, true, fs::File::options().read(true).write(true).create_new(true).mode(mode))
    }

    fn open_with(path: &Path, may_create: bool, options: &fs::OpenOptions) -> io::Result<File> {
        match mounted() {
            Some(files) => Ok(File(Handle::Mounted(files.open(path, may_create)?, AtomicU64::new(0)))),
            None => options.open(path).map(File::from),
        }
    }

    /// Opens a file for reading, with a shared lock that keeps [`File::claim`] from succeeding.
    pub fn open_locked(path: &Path) -> io::Result<File> {
        let mut opened = File::open(path)?;
        match &mut opened.0 {
            Handle::Mounted(file, _) => file.lock_shared(),
            Handle::Kernel(file) => {
                // Where a file system has no locks, no claim succeeds either.
                let _ = file.lock_shared();
                // The file may have been claimed and renamed just before the lock.
                if path.metadata()?.ino() != file.metadata()?.ino() {
                    return Err(ErrorKind::NotFound.into());
                }
            }
        }
        Ok(opened)
    }

    /// Locks a file exclusively, so that it can be reused, if nothing else needs its content: it has no lock,
    /// no other name and no write protection.
    pub fn claim(path: &Path) -> Option<File> {
        let is_ours = |it: fs::Metadata| it.is_file() && it.nlink() == 1 && !it.permissions().readonly();
        if mounted().is_none() && !path.symlink_metadata().is_ok_and(is_ours) {
            return None;
        }
        File::open(path).ok().filter(|opened| match &opened.0 {
            Handle::Kernel(file) => file.try_lock().is_ok(),
            Handle::Mounted(file, _) => !file.is_locked(),
        })
    }

    /// The file's length.
    pub fn size(&self) -> io::Result<u64> {
        match &self.0 {
            Handle::Kernel(file) => Ok(file.metadata()?.len()),
            Handle::Mounted(file, _) => Ok(file.size()),
        }
    }

    /// Truncates or extends the file.
    pub fn set_len(&self, bytes: u64) -> io::Result<()> {
        match &self.0 {
            Handle::Kernel(file) => file.set_len(bytes),
            Handle::Mounted(file, _) => file.set_len(bytes),
        }
    }

    /// The kernel's file, or `None` for a simulated one.
    pub(crate) fn in_kernel(&self) -> Option<&std::fs::File> {
        match &self.0 {
            Handle::Kernel(file) => Some(file),
            Handle::Mounted(..) => None,
        }
    }

    /// Makes the content durable.
    pub fn sync_all(&self) -> io::Result<()> {
        match &self.0 {
            Handle::Kernel(file) => file.sync_all(),
            Handle::Mounted(file, _) => file.sync(),
        }
    }
}

impl FileExt for File {
    fn read_at(&self, bytes: &mut [u8], offset: u64) -> io::Result<usize> {
        match &self.0 {
            Handle::Kernel(file) => file.read_at(bytes, offset),
            Handle::Mounted(file, _) => file.read_at(bytes, offset),
        }
    }
    fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<usize> {
        match &self.0 {
            Handle::Kernel(file) => file.write_at(bytes, offset),
            Handle::Mounted(file, _) => file.write_at(bytes, offset),
        }
    }
}

fn advance(position: &AtomicU64, transfer: impl FnOnce(u64) -> io::Result<usize>) -> io::Result<usize> {
    transfer(position.load(Relaxed)).inspect(|count| _ = position.fetch_add(*count as u64, Relaxed))
}

impl Read for &File {
    fn read(&mut self, bytes: &mut [u8]) -> io::Result<usize> {
        match &self.0 {
            Handle::Kernel(file) => { file }.read(bytes),
            Handle::Mounted(file, position) => advance(position, |at| file.read_at(bytes, at)),
        }
    }
}

impl Write for &File {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        match &self.0 {
            Handle::Kernel(file) => { file }.write(bytes),
            Handle::Mounted(file, position) => advance(position, |at| file.write_at(bytes, at)),
        }
    }
    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Seek for &File {
    fn seek(&mut self, to: SeekFrom) -> io::Result<u64> {
        let (file, position) = match &self.0 {
            Handle::Kernel(file) => return { file }.seek(to),
            Handle::Mounted(file, position) => (file, position),
        };
        let at = match to {
            SeekFrom::Start(at) => Some(at),
            SeekFrom::End(by) => file.size().checked_add_signed(by),
            SeekFrom::Current(by) => position.load(Relaxed).checked_add_signed(by),
        };
        at.inspect(|at| position.store(*at, Relaxed)).ok_or(ErrorKind::InvalidInput.into())
    }
}

impl Read for File {
    fn read(&mut self, bytes: &mut [u8]) -> io::Result<usize> {
        (&*self).read(bytes)
    }
}

impl Write for File {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        (&*self).write(bytes)
    }
    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Seek for File {
    fn seek(&mut self, to: SeekFrom) -> io::Result<u64> {
        (&*self).seek(to)
    }
}

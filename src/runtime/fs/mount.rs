//! Lets the simulator replace the file system of its thread.

use std::cell::RefCell;
use std::io;
use std::panic::{RefUnwindSafe, UnwindSafe};
use std::path::{Path, PathBuf};
use std::rc::Rc;

/// A replacement for the kernel's file system. A change of names is durable after `sync_directory`.
pub trait FileSystem {
    /// Opens a file for reading and writing.
    fn open(&self, path: &Path, may_create: bool) -> io::Result<Box<dyn MountedFile>>;
    /// The length of a file. Fails for a directory.
    fn size(&self, path: &Path) -> io::Result<u64>;
    /// The paths in a directory. Fails for a file.
    fn list(&self, directory: &Path) -> io::Result<Vec<PathBuf>>;
    /// Removes a file, or a directory with its content.
    fn remove(&self, path: &Path) -> io::Result<()>;
    /// Renames a file or a directory, and replaces what is at `to`.
    fn rename(&self, from: &Path, to: &Path) -> io::Result<()>;
    /// Creates a directory and its missing parents.
    fn create_directory(&self, path: &Path) -> io::Result<()>;
    /// Makes the names in a directory durable.
    fn sync_directory(&self, path: &Path) -> io::Result<()>;
}

/// An open file of a [`FileSystem`].
pub trait MountedFile: Send + Sync + UnwindSafe + RefUnwindSafe {
    /// Returns how many bytes were read.
    fn read_at(&self, bytes: &mut [u8], offset: u64) -> io::Result<usize>;
    /// Returns how many bytes were written.
    fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<usize>;
    /// The file's length.
    fn size(&self) -> u64;
    /// Truncates or extends the file.
    fn set_len(&self, bytes: u64) -> io::Result<()>;
    /// Makes the content durable.
    fn sync(&self) -> io::Result<()>;
    /// Takes a shared lock until this handle is dropped.
    fn lock_shared(&mut self);
    /// Whether any handle holds a lock.
    fn is_locked(&self) -> bool;
}

thread_local! {
    static MOUNTED: RefCell<Option<Rc<dyn FileSystem>>> = const { RefCell::new(None) };
}

/// Restores the previous file system when dropped.
#[must_use]
pub struct Mount(Option<Rc<dyn FileSystem>>);

/// Directs this thread's calls of [`crate::fs`] to `files`.
pub fn mount(files: Rc<dyn FileSystem>) -> Mount {
    Mount(MOUNTED.replace(Some(files)))
}

impl Drop for Mount {
    fn drop(&mut self) {
        MOUNTED.set(self.0.take());
    }
}

pub(super) fn mounted() -> Option<Rc<dyn FileSystem>> {
    MOUNTED.with_borrow(Clone::clone)
}

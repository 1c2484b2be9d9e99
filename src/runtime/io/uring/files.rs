//! The files that a driver has open.

use crate::io::driver::{FileId, OpenOptions};
use std::fs::File;
use std::io;
use std::os::fd::{AsRawFd, RawFd};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

struct Open {
    file: File,
    direct: bool,
}

#[derive(Default)]
pub(super) struct Files {
    slots: Vec<Option<Open>>,
}

impl Files {
    /// Opens a file. A new file is accessible only to its owner.
    pub(super) fn open(&mut self, path: &Path, options: OpenOptions) -> io::Result<FileId> {
        let mut how = std::fs::OpenOptions::new();
        how.read(true).write(options.write).create(options.create).mode(0o600);
        let direct = options.direct.then(|| how.clone().custom_flags(libc::O_DIRECT).open(path));
        let open = match direct {
            Some(Ok(file)) => Open { file, direct: true },
            // The file system does not support direct I/O. The caller checks `is_direct` and warns.
            Some(Err(error)) if error.raw_os_error() == Some(libc::EINVAL) => {
                Open { file: how.open(path)?, direct: false }
            }
            Some(Err(error)) => return Err(error),
            None => Open { file: how.open(path)?, direct: false },
        };
        if options.create {
            overwrite_in_place(&open.file);
        }
        let slot = self.slots.iter().position(Option::is_none).unwrap_or(self.slots.len());
        if slot == self.slots.len() {
            self.slots.push(None);
        }
        self.slots[slot] = Some(open);
        Ok(FileId(slot as u32))
    }

    pub(super) fn close(&mut self, file: FileId) {
        let open = self.slots.get_mut(file.0 as usize).and_then(Option::take);
        assert!(open.is_some(), "{file:?} is not open");
    }

    pub(super) fn is_direct(&self, file: FileId) -> bool {
        self.get(file).direct
    }

    pub(super) fn len(&self, file: FileId) -> io::Result<u64> {
        Ok(self.get(file).file.metadata()?.len())
    }

    pub(super) fn truncate(&self, file: FileId) -> io::Result<()> {
        self.get(file).file.set_len(0)
    }

    pub(super) fn descriptor(&self, file: FileId) -> RawFd {
        self.get(file).file.as_raw_fd()
    }

    fn get(&self, file: FileId) -> &Open {
        let open = self.slots.get(file.0 as usize).and_then(Option::as_ref);
        open.unwrap_or_else(|| panic!("{file:?} is not open"))
    }
}

/// Turns copy-on-write off for a new file on btrfs, as `chattr +C` does. With copy-on-write every overwrite needs new space, so a
/// preallocated log segment would reserve nothing. The log has its own checksums. If this fails, the log retries writes that find no space.
fn overwrite_in_place(file: &File) {
    const FS_NOCOW_FL: libc::c_int = 0x0080_0000;
    // The flag takes effect only on an empty file.
    if !file.metadata().is_ok_and(|metadata| metadata.len() == 0) {
        return;
    }
    let (descriptor, mut flags): (_, libc::c_int) = (file.as_raw_fd(), 0);
    // SAFETY: all zero is a valid `statfs`. It and `flags` outlive the calls, and both requests take a pointer to an int.
    unsafe {
        let mut system: libc::statfs = std::mem::zeroed();
        let is_btrfs = libc::fstatfs(descriptor, &mut system) == 0
            && system.f_type as u32 == libc::BTRFS_SUPER_MAGIC as u32;
        if is_btrfs && libc::ioctl(descriptor, libc::FS_IOC_GETFLAGS, &raw mut flags) == 0 {
            flags |= FS_NOCOW_FL;
            libc::ioctl(descriptor, libc::FS_IOC_SETFLAGS, &raw const flags);
        }
    }
}

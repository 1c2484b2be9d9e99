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
    places: Vec<Option<Open>>,
}

impl Files {
    /// Opens a file for its owner only: what is in it is nobody else's.
    pub(super) fn open(&mut self, path: &Path, options: OpenOptions) -> io::Result<FileId> {
        let mut how = std::fs::OpenOptions::new();
        how.read(true).write(options.write).create(options.create).mode(0o600);
        let direct = options.direct.then(|| how.clone().custom_flags(libc::O_DIRECT).open(path));
        let open = match direct {
            Some(Ok(file)) => Open { file, direct: true },
            // The file system cannot; the caller asks `is_direct` and warns.
            Some(Err(error)) if error.raw_os_error() == Some(libc::EINVAL) => {
                Open { file: how.open(path)?, direct: false }
            }
            Some(Err(error)) => return Err(error),
            None => Open { file: how.open(path)?, direct: false },
        };
        let place = self.places.iter().position(Option::is_none).unwrap_or(self.places.len());
        if place == self.places.len() {
            self.places.push(None);
        }
        self.places[place] = Some(open);
        Ok(FileId(place as u32))
    }

    pub(super) fn close(&mut self, file: FileId) {
        let open = self.places.get_mut(file.0 as usize).and_then(Option::take);
        assert!(open.is_some(), "{file:?} is not open");
    }

    pub(super) fn is_direct(&self, file: FileId) -> bool {
        self.get(file).direct
    }

    pub(super) fn len(&self, file: FileId) -> io::Result<u64> {
        Ok(self.get(file).file.metadata()?.len())
    }

    pub(super) fn descriptor(&self, file: FileId) -> RawFd {
        self.get(file).file.as_raw_fd()
    }

    fn get(&self, file: FileId) -> &Open {
        let open = self.places.get(file.0 as usize).and_then(Option::as_ref);
        open.unwrap_or_else(|| panic!("{file:?} is not open"))
    }
}

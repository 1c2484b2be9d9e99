//! Blocking file operations that are durable and safe against crashes.
//!
//! A file is replaced in four steps: write `NAME.tmp`, sync it, rename it, and sync the directory. After a
//! crash it has either its old or its new content. The temporary name is fixed, so that the next attempt
//! removes what a crash left. A file therefore must not have two writers at a time.
//!
//! The simulator can [`mount()`] its own file system here. Functions that take or return the kernel's handles
//! ignore that.

mod file;
mod mount;

pub use file::File;
pub use mount::{FileSystem, Mount, MountedFile, mount};

use mount::mounted;
use quorate_core::base::Arrange;
use std::fs;
use std::io::{self, Read, Write};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt, fchown};
use std::path::{Path, PathBuf};
use tempfile::NamedTempFile;

/// Replaces or creates a file. It gets `mode`, less the umask.
pub fn replace(path: &Path, bytes: impl AsRef<[u8]>, mode: u32) -> io::Result<()> {
    replace_in_pieces(path, bytes.as_ref(), mode, &|| usize::MAX)
}

/// Like [`replace`], with a sync after each piece. `next_piece` returns its length, and may pause first.
pub fn replace_in_pieces(
    path: &Path,
    mut bytes: &[u8],
    mode: u32,
    next_piece: &dyn Fn() -> usize,
) -> io::Result<()> {
    let mut name = path.file_name().ok_or(io::ErrorKind::InvalidFilename)?.to_owned();
    name.push(".tmp");
    let temporary = path.with_file_name(name);
    let _ = remove(&temporary);
    let mut file = File::create_new(&temporary, mode)?;
    let written = loop {
        let piece;
        (piece, bytes) = bytes.split_at(next_piece().min(bytes.len()));
        let written = file.write_all(piece).and_then(|()| file.sync_all());
        if written.is_err() || bytes.is_empty() {
            break written;
        }
    };
    written.and_then(|()| rename(&temporary, path)).inspect_err(|_| drop(remove(&temporary)))
}

/// Like [`replace`], for a file that an operator manages. Links are followed, and an existing file keeps its mode and, as far as the
/// caller may, its owner.
pub fn update(path: &Path, bytes: &[u8], mode: u32) -> io::Result<()> {
    let Some(Ok(path)) = mounted().is_none().then(|| fs::canonicalize(path)) else {
        return replace(path, bytes, mode);
    };
    let (old, staged) = (fs::metadata(&path)?, stage(&path, bytes, 0o600)?);
    let _ = fchown(&staged, Some(old.uid()), Some(old.gid()));
    staged.as_file().set_permissions(old.permissions())?;
    staged.as_file().sync_all()?;
    publish(staged, &path).map(drop)
}

/// Writes and syncs the next content of `path` under its temporary name. Dropping the result removes that file.
pub fn stage(path: &Path, bytes: &[u8], mode: u32) -> io::Result<NamedTempFile> {
    let name = path.file_name().ok_or(io::ErrorKind::InvalidFilename)?;
    tempfile::Builder::new().prefix(name).rand_bytes(0).suffix(".tmp").make_in(parent(path), |temporary| {
        let _ = fs::remove_file(temporary);
        write_new(temporary, bytes, mode).inspect_err(|_| drop(fs::remove_file(temporary)))
    })
}

/// Gives a synced temporary file its name, and returns it open.
pub fn publish(staged: NamedTempFile, path: &Path) -> io::Result<fs::File> {
    let file = staged.persist(path)?;
    sync_directory(parent(path)).map(|()| file)
}

/// Like [`publish`], but fails with `AlreadyExists` if the name is taken.
pub fn publish_new(staged: NamedTempFile, path: &Path) -> io::Result<fs::File> {
    let file = staged.persist_noclobber(path)?;
    sync_directory(parent(path)).map(|()| file)
}

/// Writes and syncs a file that must not exist. Its name is durable after [`sync_directory`].
pub fn write_new(path: &Path, bytes: &[u8], mode: u32) -> io::Result<fs::File> {
    let mut file = fs::File::options().write(true).create_new(true).mode(mode).open(path)?;
    file.write_all(bytes)?;
    file.sync_all().map(|()| file)
}

/// Renames a file, and makes the new name durable.
pub fn rename(from: &Path, to: &Path) -> io::Result<()> {
    rename_unsynced(from, to).and_then(|()| sync_directory(parent(to)))
}

/// Creates a directory if it is missing, and makes its name durable.
pub fn create_directory(path: &Path) -> io::Result<()> {
    mounted().map_or_else(|| fs::create_dir_all(path), |files| files.create_directory(path))?;
    sync_directory(parent(path))
}

/// Makes the names in a directory durable.
pub fn sync_directory(path: &Path) -> io::Result<()> {
    mounted().map_or_else(|| File::open(path)?.sync_all(), |files| files.sync_directory(path))
}

/// Renames a file. A crash before [`sync_directory`] may undo that.
pub fn rename_unsynced(from: &Path, to: &Path) -> io::Result<()> {
    mounted().map_or_else(|| fs::rename(from, to), |files| files.rename(from, to))
}

/// Removes a file. A crash before [`sync_directory`] may undo that.
pub fn remove(path: &Path) -> io::Result<()> {
    mounted().map_or_else(|| fs::remove_file(path), |files| files.remove(path))
}

/// The content of a file.
pub fn read(path: &Path) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    File::open(path)?.read_to_end(&mut bytes).map(|_| bytes)
}

/// The content of a text file.
pub fn read_to_string(path: &Path) -> io::Result<String> {
    io::read_to_string(File::open(path)?)
}

/// The paths in a directory, sorted.
pub fn list(directory: &Path) -> io::Result<Vec<PathBuf>> {
    let real = || fs::read_dir(directory)?.map(|entry| Ok(entry?.path())).collect();
    let mut paths = mounted().map_or_else(real, |files| files.list(directory))?;
    paths.arrange();
    Ok(paths)
}

/// The length of a file.
pub fn size(path: &Path) -> io::Result<u64> {
    mounted().map_or_else(|| Ok(path.metadata()?.len()), |files| files.size(path))
}

/// Whether the path leads to anything.
pub fn exists(path: &Path) -> bool {
    mounted().map_or_else(|| path.exists(), |_| is_file(path) || is_directory(path))
}

/// Whether the path leads to a regular file.
pub fn is_file(path: &Path) -> bool {
    mounted().map_or_else(|| path.is_file(), |files| files.size(path).is_ok())
}

/// Whether the path leads to a directory.
pub fn is_directory(path: &Path) -> bool {
    mounted().map_or_else(|| path.is_dir(), |files| files.list(path).is_ok())
}

/// The directory of a file, which is `.` for a bare name.
pub fn parent(path: &Path) -> &Path {
    path.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."))
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::symlink;

    #[test]
    fn a_replacement_has_the_right_mode_and_leaves_no_temporary_file() {
        let directory = tempfile::tempdir().unwrap();
        let [path, temporary, link] = ["a.key", "a.key.tmp", "link"].map(|name| directory.path().join(name));
        let found = || (fs::read_to_string(&path).unwrap(), fs::metadata(&path).unwrap().mode() & 0o777);
        fs::write(&path, "old").unwrap();
        fs::write(&temporary, "left by a crash").unwrap();
        replace(&path, "new", 0o400).unwrap();
        let refused = publish_new(stage(&path, b"other", 0o600).unwrap(), &path).unwrap_err();
        assert_eq!((refused.kind(), temporary.exists()), (io::ErrorKind::AlreadyExists, false));
        assert_eq!(found(), ("new".into(), 0o400));
        symlink(&path, &link).unwrap();
        update(&link, b"newer", 0o644).unwrap();
        assert_eq!(found(), ("newer".into(), 0o400));
    }
}

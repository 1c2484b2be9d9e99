//! This node's parts of presigned replacements, as the files `presigned/SPARE-NODE.json` in its data directory.

use crate::healing::presigned::{Presigned, Replacement};
use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

fn directory(data: &Path) -> PathBuf {
    data.join("presigned")
}

fn path(data: &Path, Replacement { node, spare, .. }: Replacement) -> PathBuf {
    directory(data).join(format!("{spare}-{node}.json"))
}

fn read_file(path: &Path) -> Option<Presigned> {
    serde_json::from_slice(&fs::read(path).ok()?).ok()
}

/// `None` if the file is missing, damaged, or for another epoch.
pub(super) fn read(data: &Path, replacement: Replacement) -> Option<Presigned> {
    read_file(&path(data, replacement)).filter(|part| part.replacement == replacement)
}

/// Stores a part durably, and deletes those of earlier epochs.
pub(super) fn write(data: &Path, part: &Presigned) -> io::Result<()> {
    fs::create_dir_all(directory(data))?;
    delete(data, |other| other.epoch < part.replacement.epoch)?;
    let (path, mut options) = (path(data, part.replacement), File::options());
    let next = path.with_extension("next");
    let mut file = options.write(true).create(true).truncate(true).mode(0o600).open(&next)?;
    file.write_all(&serde_json::to_vec(part)?)?;
    file.sync_all()?;
    fs::rename(next, path)?;
    [directory(data).as_path(), data].into_iter().try_for_each(|directory| File::open(directory)?.sync_all())
}

pub(super) fn delete(data: &Path, is_void: impl Fn(Replacement) -> bool) -> io::Result<()> {
    let Ok(files) = fs::read_dir(directory(data)) else { return Ok(()) };
    for file in files {
        let path = file?.path();
        if read_file(&path).is_none_or(|part| is_void(part.replacement)) {
            fs::remove_file(path)?;
        }
    }
    Ok(())
}

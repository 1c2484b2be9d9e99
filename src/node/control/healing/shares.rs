//! This node's parts of presigned replacements, as the files `presigned/SPARE-NODE.json` in its data directory.

use super::policy::presigned::{Presigned, Replacement};
use quorate_runtime::fs;
use std::io;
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
pub(crate) fn read(data: &Path, replacement: Replacement) -> Option<Presigned> {
    read_file(&path(data, replacement)).filter(|part| part.replacement == replacement)
}

/// Stores a part durably, and deletes those of earlier epochs.
pub(crate) fn write(data: &Path, part: &Presigned) -> io::Result<()> {
    fs::create_directory(&directory(data))?;
    delete(data, |other| other.epoch < part.replacement.epoch)?;
    fs::replace(&path(data, part.replacement), serde_json::to_vec(part)?, 0o600)
}

pub(crate) fn delete(data: &Path, is_void: impl Fn(Replacement) -> bool) -> io::Result<()> {
    let Ok(files) = fs::list(&directory(data)) else { return Ok(()) };
    for path in files {
        if read_file(&path).is_none_or(|part| is_void(part.replacement)) {
            fs::remove(&path)?;
        }
    }
    Ok(())
}

//! Stores this node's *permits* in its data directory. A permit is one member's share of the operator's
//! advance signature on a future catalog version that switches a class's protocol.

use quorate_replica::groups::permit::Permit;
use quorate_runtime::fs;
use std::io;
use std::path::{Path, PathBuf};

fn path(data: &Path, version: u64) -> PathBuf {
    data.join(format!("permits/{version}.json"))
}

/// `None` if the file is missing or damaged.
pub(crate) fn read_permit(data: &Path, version: u64) -> Option<Permit> {
    serde_json::from_slice(&fs::read(&path(data, version)).ok()?).ok()
}

/// Stores a permit durably, and deletes those for versions up to `current`.
pub fn write_permit(data: &Path, permit: &Permit, current: u64) -> io::Result<()> {
    let (directory, path) = (data.join("permits"), path(data, permit.step.version));
    fs::create_directory(&directory)?;
    for file in fs::list(&directory)? {
        let version = file.file_name().and_then(|name| name.to_str()?.split('.').next()?.parse::<u64>().ok());
        if version.is_some_and(|version| version <= current) {
            fs::remove(&file)?;
        }
    }
    fs::replace(&path, serde_json::to_vec(permit)?, 0o600)
}

//! Stores proofs of Byzantine behaviour on disk. There is one file per replica and kind of proof, so there
//! are only a few, and each is written once.

use crate::sync::env;
use bytes::Bytes;
use quorate_core::base::{GROUP_ONE, GroupId, NodeId};
use quorate_runtime::fs;
use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};

const SUFFIX: &str = ".proof";
const GROUP_PREFIX: &str = "group-";

/// The directory of a group's proofs. Those of group 1 are in `evidence` itself.
pub(crate) fn directory_of(evidence: &Path, group: GroupId) -> PathBuf {
    if group == GROUP_ONE { evidence.to_path_buf() } else { evidence.join(format!("{GROUP_PREFIX}{group}")) }
}

/// The path of a proof.
pub fn path_of(directory: &Path, accused: NodeId, kind: &str) -> PathBuf {
    directory.join(format!("node-{accused}-{kind}{SUFFIX}"))
}

/// All proofs in `directory`, ordered by name. Blocks, so it is meant for startup and commands.
pub(crate) fn survey(directory: &Path) -> io::Result<Vec<(PathBuf, Bytes)>> {
    let mut found = Vec::new();
    for path in fs::list(directory)? {
        if path.to_str().is_some_and(|name| name.ends_with(SUFFIX)) {
            let bytes = fs::read(&path)?;
            found.push((path, bytes.into()));
        }
    }
    Ok(found)
}

/// The proofs of every group that has any, including dropped groups. Blocking.
pub fn survey_all(evidence: &Path) -> io::Result<BTreeMap<GroupId, Vec<(PathBuf, Bytes)>>> {
    let mut all = BTreeMap::from([(GROUP_ONE, survey(evidence)?)]);
    for path in fs::list(evidence)? {
        let group = path.file_name().and_then(|name| name.to_str()?.strip_prefix(GROUP_PREFIX)?.parse().ok());
        if let Some(group) = group
            .map(GroupId)
            .filter(|group| path == directory_of(evidence, *group) && fs::is_directory(&path))
        {
            all.insert(group, survey(&path)?);
        }
    }
    all.retain(|_, proofs| !proofs.is_empty());
    Ok(all)
}

/// Stores a proof durably.
pub(crate) async fn write(group: GroupId, path: PathBuf, proof: Bytes) -> io::Result<()> {
    let write = move || {
        if group != GROUP_ONE {
            fs::create_directory(fs::parent(&path))?;
        }
        fs::replace(&path, proof, 0o644)
    };
    env::unblock(write).await
}

//! Proof that replicas lie, on disk: one file a replica and kind, so a handful at most, each written once.

use super::files::TEMPORARY;
use bytes::Bytes;
use glommio::io::{BufferedFile, Directory};
use quorate_core::base::{GROUP_ONE, GroupId, NodeId};
use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};

const SUFFIX: &str = ".proof";
const GROUP_PREFIX: &str = "group-";

/// The directory of a group's proofs. Those of group 1 are in `evidence` itself.
pub fn directory_of(evidence: &Path, group: GroupId) -> PathBuf {
    if group == GROUP_ONE { evidence.to_path_buf() } else { evidence.join(format!("{GROUP_PREFIX}{group}")) }
}

/// The path of a proof.
pub fn path_of(directory: &Path, accused: NodeId, kind: &str) -> PathBuf {
    directory.join(format!("node-{accused}-{kind}{SUFFIX}"))
}

/// All that lie in `directory`, by name. Blocking, for start-up and for commands.
pub fn survey(directory: &Path) -> io::Result<Vec<(PathBuf, Bytes)>> {
    let mut found = Vec::new();
    for entry in fs::read_dir(directory)? {
        let path = entry?.path();
        if path.to_str().is_some_and(|name| name.ends_with(SUFFIX)) {
            let bytes = fs::read(&path)?;
            found.push((path, bytes.into()));
        }
    }
    found.sort();
    Ok(found)
}

/// The proofs of every group that has any, including dropped groups. Blocking.
pub fn survey_all(evidence: &Path) -> io::Result<BTreeMap<GroupId, Vec<(PathBuf, Bytes)>>> {
    let mut all = BTreeMap::from([(GROUP_ONE, survey(evidence)?)]);
    for entry in fs::read_dir(evidence)? {
        let path = entry?.path();
        let group = path.file_name().and_then(|name| name.to_str()?.strip_prefix(GROUP_PREFIX)?.parse().ok());
        if let Some(group) =
            group.map(GroupId).filter(|group| path == directory_of(evidence, *group) && path.is_dir())
        {
            all.insert(group, survey(&path)?);
        }
    }
    all.retain(|_, proofs| !proofs.is_empty());
    Ok(all)
}

/// Durably creates the directory of a group's proofs.
pub(super) async fn create_directory(evidence: &Path, group: GroupId) -> io::Result<()> {
    if group == GROUP_ONE {
        return Ok(());
    }
    let (evidence, directory) = (evidence.to_path_buf(), directory_of(evidence, group));
    let create = move || fs::create_dir_all(directory).and_then(|()| fs::File::open(evidence)?.sync_all());
    glommio::executor().spawn_blocking(create).await
}

/// Writes one and makes it durable.
pub(super) async fn write(path: &Path, proof: &Bytes) -> io::Result<()> {
    let directory = path.parent().expect("a proof lies in a directory");
    let temporary = path.with_extension(TEMPORARY.trim_start_matches('.'));
    let mut file = BufferedFile::create(&temporary).await?;
    let written = file.write_at(proof.to_vec(), 0).await?;
    if written != proof.len() {
        let text = format!("{written} of {} bytes were written", proof.len());
        return Err(io::Error::new(io::ErrorKind::StorageFull, text));
    }
    file.fdatasync().await?;
    file.rename(path).await?;
    file.close().await?;
    let entries = Directory::open(directory).await?;
    entries.sync().await?;
    entries.close().await?;
    Ok(())
}

//! Stores this node's secret shares of the replacements that the operator has signed in advance
//! (*approvals*), in the directory `presigned` of its data directory. An approval has one file per *stage*, a
//! set of signatures that the members release together.
//!
//! The first stage is the file `SPARE-NODE.json`, and the others are `SPARE-NODE.INDEX`. The first is stored
//! last, so it exists only for a complete approval. During a renewal the previous first stage is
//! `SPARE-NODE.void`, which still shows that the operator knows the spare.

use super::policy::presigned::{Presigned, Replacement};
use quorate_runtime::fs;
use std::io;
use std::path::{Path, PathBuf};

const VOID: &str = "void";

fn directory(data: &Path) -> PathBuf {
    data.join("presigned")
}

fn path(data: &Path, (spare, node): (u32, u32), index: usize) -> PathBuf {
    let extension = if index == 0 { "json".into() } else { index.to_string() };
    directory(data).join(format!("{spare}-{node}.{extension}"))
}

fn read_file(path: &Path) -> Option<Presigned> {
    serde_json::from_slice(&fs::read(path).ok()?).ok()
}

/// `None` if the file is missing or damaged.
pub fn read(data: &Path, spare_and_node: (u32, u32), index: usize) -> Option<Presigned> {
    read_file(&path(data, spare_and_node, index))
}

/// The first stage of every approval, current or not.
pub fn first_stages(data: &Path) -> Vec<Presigned> {
    read_all(data, "json")
}

/// The first stage of every approval whose renewal has not ended.
pub fn void_stages(data: &Path) -> Vec<Presigned> {
    read_all(data, VOID)
}

fn read_all(data: &Path, extension: &str) -> Vec<Presigned> {
    let files = fs::list(&directory(data)).unwrap_or_default();
    files
        .iter()
        .filter(|path| path.extension().is_some_and(|it| it == extension))
        .filter_map(|path| read_file(path))
        .collect()
}

/// Stores a part durably.
pub fn write(data: &Path, part: &Presigned) -> io::Result<()> {
    let Replacement { spare, node, .. } = part.replacement;
    fs::create_directory(&directory(data))?;
    let first = path(data, (spare, node), 0);
    let void = first.with_extension(VOID);
    if 0 < part.index() && fs::exists(&first) {
        fs::rename(&first, &void)?;
    }
    fs::replace(&path(data, (spare, node), part.index()), serde_json::to_vec(part)?, 0o600)?;
    if part.index() == 0 && fs::exists(&void) { fs::remove(&void) } else { Ok(()) }
}

/// Deletes the approvals that `is_void` selects by their spare and node.
pub fn delete(data: &Path, is_void: impl Fn(u32, u32) -> bool) -> io::Result<()> {
    let is_selected = |path: &Path| {
        let (spare, node) = path.file_stem()?.to_str()?.split_once('-')?;
        Some(is_void(spare.parse().ok()?, node.parse().ok()?))
    };
    let files = fs::list(&directory(data)).unwrap_or_default();
    files.iter().filter(|path| is_selected(path) == Some(true)).try_for_each(|path| fs::remove(path))
}

//! The names of snapshot files, and listing and cleaning up their directory. All calls block, and are meant
//! for startup.
//!
//! A *delta* is a snapshot that needs older ones, its *bases*. A *certified state* is a snapshot that a
//! replica of a Byzantine-tolerant group fetches from peers in ranges, and checks against a signed digest.

pub mod fences;
pub mod format;
pub mod load;
pub mod proofs;

use format::Reader;
use quorate_core::base::{Arrange, GROUP_ONE, GroupId, Slot, SortedSet};
use quorate_runtime::fs;
use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};

const SUFFIX: &str = ".qs";
/// The suffix of files that are being written. After a crash they are useless, except for a partly received
/// certified state.
pub(crate) const TEMPORARY: &str = ".tmp";
/// Marks the temporary file of a certified state that is being received.
pub(crate) const GATHERED: &str = "gathered";
/// For `sweep_all`: the group was dropped, so none of its files is needed.
pub const KEEP_NONE: Slot = Slot(u64::MAX);

/// A snapshot's path.
pub fn path_of(directory: &Path, group: GroupId, slot: Slot) -> PathBuf {
    directory.join(format!("snapshot-{group}-{slot}{SUFFIX}"))
}

/// The path of a snapshot that is being written. `what` distinguishes a local from a received snapshot, which
/// may have the same slot.
pub(crate) fn temporary_path_of(directory: &Path, group: GroupId, slot: Slot, what: &str) -> PathBuf {
    directory.join(format!("snapshot-{group}-{slot}{SUFFIX}.{what}{TEMPORARY}"))
}

/// The path of the *leftover*: a partly received certified state that is kept after a restart, or once
/// another state is wanted. The next transfer reuses its matching ranges.
pub(crate) fn left_path(directory: &Path, group: GroupId) -> PathBuf {
    extra_path(directory, "left", group)
}

/// The path that keeps the file of a replaced snapshot, so that the next snapshot can overwrite it.
pub(crate) fn spare_path(directory: &Path, group: GroupId) -> PathBuf {
    extra_path(directory, "spare", group)
}

fn extra_path(directory: &Path, what: &str, group: GroupId) -> PathBuf {
    match group {
        GROUP_ONE => directory.join(format!("snapshot-{what}{TEMPORARY}")),
        _ => directory.join(format!("snapshot-{what}-{group}{TEMPORARY}")),
    }
}

/// A snapshot file, identified by its name only.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Found {
    pub path: PathBuf,
    /// The last slot that the snapshot includes.
    pub slot: Slot,
    /// The snapshot's size, in bytes.
    pub bytes: u64,
}

/// The group's snapshots in `directory`, newest first. The older ones are bases of a delta, or have not been
/// removed yet. They are fallbacks if the newest fails verification.
pub fn survey(directory: &Path, group: GroupId) -> io::Result<Vec<Found>> {
    Ok(survey_all(directory)?.remove(&group).unwrap_or_default())
}

/// Like `survey`, for all groups, from one listing of the directory.
pub fn survey_all(directory: &Path) -> io::Result<BTreeMap<GroupId, Vec<Found>>> {
    let mut all: BTreeMap<GroupId, Vec<Found>> = BTreeMap::new();
    for path in fs::list(directory)? {
        let Some((group, slot)) = name_of(&path).and_then(parse) else { continue };
        all.entry(group).or_default().push(Found { bytes: fs::size(&path)?, path, slot });
    }
    all.values_mut().for_each(|found| found.arrange_by_key(|snapshot| std::cmp::Reverse(snapshot.slot)));
    Ok(all)
}

/// The newest snapshot of the group, by name and unchecked.
pub fn newest(directory: &Path, group: GroupId) -> io::Result<Option<Found>> {
    Ok(survey(directory, group)?.into_iter().next())
}

/// Removes unfinished files, and the group's snapshots before `keep` that no delta needs. Returns the number
/// of files removed. A partly received certified state is kept for the next transfer.
pub(crate) fn sweep(directory: &Path, group: GroupId, keep: Option<Slot>) -> io::Result<usize> {
    sweep_all(directory, &|its| keep.filter(|_| its == group))
}

/// Like `sweep`, for all groups, from one listing of the directory. No snapshot manager may be running.
pub(crate) fn sweep_all(directory: &Path, keep: &dyn Fn(GroupId) -> Option<Slot>) -> io::Result<usize> {
    let (mut removed, bases) = (0, needed_bases(directory, keep)?);
    for path in fs::list(directory)? {
        let Some(name) = name_of(&path) else { continue };
        let is_live = |group: &GroupId| keep(*group) != Some(KEEP_NONE);
        if parse_left(name).filter(is_live).is_some() {
            continue;
        }
        // An interrupted transfer becomes the leftover. If a leftover already exists, this file holds nothing
        // yet that was not copied from it, and is removed.
        let left = parse_gathered(name).filter(is_live).map(|group| left_path(directory, group));
        if let Some(left) = left.filter(|left| !fs::exists(left)) {
            fs::rename(&path, &left)?;
            continue;
        }
        let is_unfinished = name.starts_with("snapshot-") && name.ends_with(TEMPORARY);
        let is_older = parse(name).is_some_and(|(group, slot)| keep(group).is_some_and(|keep| slot < keep));
        if is_unfinished || (is_older && !bases.contains(&path)) {
            fs::remove(&path)?;
            removed += 1;
        }
    }
    if 0 < removed {
        fs::sync_directory(directory)?;
    }
    Ok(removed)
}

/// The files before `keep` that the snapshots from `keep` on need.
fn needed_bases(directory: &Path, keep: &dyn Fn(GroupId) -> Option<Slot>) -> io::Result<SortedSet<PathBuf>> {
    let mut bases = SortedSet::new();
    for (group, found) in survey_all(directory)? {
        let (kept, older) = found.split_at(found.partition_point(|file| keep(group) <= Some(file.slot)));
        for file in kept.iter().filter(|_| !older.is_empty()) {
            let opened =
                format::is_packed(&file.path).and_then(|is| is.then(|| Reader::open(&file.path)).transpose());
            match opened {
                Ok(reader) => {
                    bases.extend(reader.iter().flat_map(Reader::parts).map(|part| part.path.clone()))
                }
                Err(error) if error.kind() == io::ErrorKind::InvalidData => {}
                // The snapshot may be intact, and may need any of the older files.
                Err(_) => bases.extend(older.iter().map(|file| file.path.clone())),
            }
        }
    }
    Ok(bases)
}

fn name_of(path: &Path) -> Option<&str> {
    path.file_name()?.to_str()
}

/// The group and slot of a snapshot's name, if it is one exactly as `path_of` writes it.
fn parse(name: &str) -> Option<(GroupId, Slot)> {
    let (group, slot) = name.strip_prefix("snapshot-")?.strip_suffix(SUFFIX)?.split_once('-')?;
    let (group, slot) = (GroupId(group.parse().ok()?), Slot(slot.parse().ok()?));
    let same = path_of(Path::new(""), group, slot) == Path::new(name);
    same.then_some((group, slot))
}

/// The group of a file with all or a part of a snapshot, and the slot if its name has one.
pub(crate) fn owner_of(path: &Path) -> Option<(GroupId, Option<Slot>)> {
    let name = name_of(path)?;
    let temporary = || parse(name.strip_suffix(TEMPORARY)?.rsplit_once('.')?.0);
    match parse(name).or_else(temporary) {
        Some((group, slot)) => Some((group, Some(slot))),
        None => Some((parse_left(name).or_else(|| parse_extra(name, "spare"))?, None)),
    }
}

/// The group of a name that `left_path` makes.
fn parse_left(name: &str) -> Option<GroupId> {
    parse_extra(name, "left")
}

fn parse_extra(name: &str, what: &str) -> Option<GroupId> {
    match name.strip_prefix("snapshot-")?.strip_prefix(what)?.strip_suffix(TEMPORARY)? {
        "" => Some(GROUP_ONE),
        group => Some(GroupId(group.strip_prefix('-')?.parse().ok()?)),
    }
}

/// The group of a certified state that was being received.
fn parse_gathered(name: &str) -> Option<GroupId> {
    let snapshot = name.strip_suffix(TEMPORARY)?.strip_suffix(GATHERED)?.strip_suffix('.')?;
    parse(snapshot).map(|(group, _)| group)
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_core::base::GROUP_ONE;
    use quorate_runtime::io::scratch::Scratch;
    use std::fs;

    #[test]
    fn the_newest_is_found_and_the_rest_swept() {
        let scratch = Scratch::new("survey");
        let directory = scratch.path();
        assert_eq!(newest(directory, GROUP_ONE).unwrap(), None);
        let names = [
            "snapshot-1-9.qs",
            "snapshot-1-10.qs",
            "snapshot-2-11.qs",
            "snapshot-1-12.qs.own.tmp",
            "snapshot-1-013.qs",
            "snapshot-1-+14.qs",
            "notes",
        ];
        for (bytes, name) in names.iter().enumerate() {
            fs::write(directory.join(name), vec![0; bytes]).unwrap();
        }
        let expected = Found { path: directory.join("snapshot-1-10.qs"), slot: Slot(10), bytes: 1 };
        assert_eq!(newest(directory, GROUP_ONE).unwrap(), Some(expected));
        assert_eq!(survey(directory, GROUP_ONE).unwrap().len(), 2);
        assert_eq!(sweep(directory, GROUP_ONE, Some(Slot(10))).unwrap(), 2);
        assert_eq!(sweep(directory, GROUP_ONE, Some(Slot(10))).unwrap(), 0);
        let mut left: Vec<_> = fs::read_dir(directory)
            .unwrap()
            .map(|entry| entry.unwrap().file_name().into_string().unwrap())
            .collect();
        left.sort();
        let kept =
            ["notes", "snapshot-1-+14.qs", "snapshot-1-013.qs", "snapshot-1-10.qs", "snapshot-2-11.qs"];
        assert_eq!(left, kept);
    }

    #[test]
    fn one_sweep_serves_all_groups_and_leaves_nothing_of_a_dropped_one() {
        let scratch = Scratch::new("sweep-all");
        let directory = scratch.path();
        for group in [2, 3, 4] {
            for name in ["G-5.qs", "G-9.qs", "G-12.qs.gathered.tmp", "spare-G.tmp"] {
                fs::write(directory.join(format!("snapshot-{}", name.replace('G', &group.to_string()))), "")
                    .unwrap();
            }
        }
        fs::write(left_path(directory, GroupId(4)), "").unwrap();
        sweep_all(directory, &|group| [None, Some(Slot(9)), Some(KEEP_NONE)][group.0 as usize - 2]).unwrap();
        let slots =
            |(group, found): (GroupId, Vec<Found>)| (group.0, found.iter().map(|f| f.slot.0).collect());
        let all: Vec<(u32, Vec<u64>)> = survey_all(directory).unwrap().into_iter().map(slots).collect();
        assert_eq!(all, [(2, vec![9, 5]), (3, vec![9])]);
        assert_eq!([2, 3, 4].map(|group| left_path(directory, GroupId(group)).exists()), [true, true, false]);
        assert_eq!(fs::read_dir(directory).unwrap().count(), 5);
    }
}

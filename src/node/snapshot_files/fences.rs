//! The files that keep a replica fenced across a restart. `GROUP.fence` lies beside the group's snapshots, and holds in decimal the slot
//! that the replica had applied when it was fenced.

use quorate_core::base::{GroupId, Slot, SortedMap};
use quorate_runtime::fs;
use std::io;
use std::path::{Path, PathBuf};

/// The fence of `group` in a directory of snapshots.
pub(crate) fn path_of(directory: &Path, group: GroupId) -> PathBuf {
    directory.join(format!("{group}.fence"))
}

pub(crate) fn write(directory: &Path, group: GroupId, slot: Slot) -> io::Result<()> {
    fs::replace(&path_of(directory, group), format!("{slot}\n").as_bytes(), 0o600)
}

/// The fenced groups. A file that cannot be read still fences its group.
pub(crate) fn survey(directory: &Path) -> io::Result<SortedMap<GroupId, Slot>> {
    let fence = |path: PathBuf| {
        let group = path.file_name()?.to_str()?.strip_suffix(".fence")?.parse().ok()?;
        let slot = fs::read_to_string(&path).ok().and_then(|text| text.trim().parse().ok());
        Some((GroupId(group), Slot(slot.unwrap_or(0))))
    };
    Ok(fs::list(directory)?.into_iter().filter_map(fence).collect())
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_runtime::io::scratch::Scratch;

    #[test]
    fn the_format_is_fixed_and_neither_damage_nor_a_sweep_lifts_a_fence() {
        let scratch = Scratch::new("fences");
        write(scratch.path(), GroupId(2), Slot(70)).unwrap();
        assert_eq!(std::fs::read(scratch.path().join("2.fence")).unwrap(), b"70\n");
        std::fs::write(scratch.path().join("3.fence"), b"\xff").unwrap();
        crate::snapshot_files::sweep_all(scratch.path(), &|_| Some(Slot(100))).unwrap();
        assert_eq!(survey(scratch.path()).unwrap(), [(GroupId(2), Slot(70)), (GroupId(3), Slot(0))].into());
    }
}

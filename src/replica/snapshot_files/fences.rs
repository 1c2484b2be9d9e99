//! Marker files that record across a restart that a replica's state is suspect. They are stored beside the
//! group's snapshots, and hold a slot in decimal.

use quorate_core::base::{GroupId, Slot, SortedMap};
use quorate_runtime::fs;
use std::io;
use std::path::{Path, PathBuf};

#[derive(Clone, Copy)]
pub enum Mark {
    /// `GROUP.fence`: the replica was *fenced*, that is, stopped from serving because it had failed a check,
    /// when it had applied the slot.
    Fence,
    /// `GROUP.copy`: the replica has installed a peer's snapshot of the slot, and no comparison has confirmed
    /// its state since.
    Copy,
    /// `GROUP.discard`, which is empty: the next start deletes the group's snapshots.
    Discard,
}

impl Mark {
    fn suffix(self) -> &'static str {
        match self {
            Mark::Fence => ".fence",
            Mark::Copy => ".copy",
            Mark::Discard => ".discard",
        }
    }

    pub fn path_of(self, directory: &Path, group: GroupId) -> PathBuf {
        directory.join(format!("{group}{}", self.suffix()))
    }

    pub(crate) fn write(self, directory: &Path, group: GroupId, slot: Slot) -> io::Result<()> {
        fs::replace(&self.path_of(directory, group), format!("{slot}\n").as_bytes(), 0o600)
    }

    /// Like `write`, but creates an empty file, which works on a disk with no free block.
    pub(crate) fn touch(self, directory: &Path, group: GroupId) -> io::Result<()> {
        fs::File::open_or_create(&self.path_of(directory, group), 0o600)?.sync_all()?;
        fs::sync_directory(directory)
    }

    /// The marked groups. A file that cannot be read still marks its group.
    pub(crate) fn survey(self, directory: &Path) -> io::Result<SortedMap<GroupId, Slot>> {
        let mark = |path: PathBuf| {
            let group = path.file_name()?.to_str()?.strip_suffix(self.suffix())?.parse().ok()?;
            let slot = fs::read_to_string(&path).ok().and_then(|text| text.trim().parse().ok());
            Some((GroupId(group), Slot(slot.unwrap_or(0))))
        };
        Ok(fs::list(directory)?.into_iter().filter_map(mark).collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_runtime::io::scratch::Scratch;

    #[test]
    fn the_format_is_fixed_and_neither_damage_nor_a_sweep_lifts_a_fence() {
        let scratch = Scratch::new("fences");
        Mark::Fence.write(scratch.path(), GroupId(2), Slot(70)).unwrap();
        std::fs::write(scratch.path().join("4.copy"), b"9\n").unwrap();
        assert_eq!(std::fs::read(scratch.path().join("2.fence")).unwrap(), b"70\n");
        std::fs::write(scratch.path().join("3.fence"), b"\xff").unwrap();
        crate::snapshot_files::sweep_all(scratch.path(), &|_| Some(Slot(100))).unwrap();
        assert_eq!(Mark::Copy.survey(scratch.path()).unwrap(), [(GroupId(4), Slot(9))].into());
        assert_eq!(
            Mark::Fence.survey(scratch.path()).unwrap(),
            [(GroupId(2), Slot(70)), (GroupId(3), Slot(0))].into()
        );
    }
}

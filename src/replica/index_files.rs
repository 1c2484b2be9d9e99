//! The files of a shard's saved search indexes, each named `GROUP-ID.index`. All calls block.

use crossbeam::channel::{Receiver, bounded};
use quorate_core::base::hex::to_hex;
use quorate_core::base::{GroupId, Slot, SortedMap, SortedSet};
use quorate_runtime::fs::{self, File};
use quorate_store::{IndexId, IndexImage, SavedIndex};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// For each group, the result of [`IndexFiles::load`] on another thread.
pub(crate) type Loading = SortedMap<GroupId, Receiver<Vec<Result<SavedIndex, String>>>>;

#[derive(Clone)]
pub(crate) struct IndexFiles(Arc<Path>);

fn group_of(path: &Path) -> Option<GroupId> {
    path.file_name()?.to_str()?.split_once('-')?.0.parse().ok().map(GroupId)
}

fn is_saved(path: &Path) -> bool {
    path.extension().is_some_and(|it| it == "index")
}

/// Whether the path names a saved index, or one that is being written.
pub(crate) fn is_own(path: &Path) -> bool {
    group_of(path).is_some() && (is_saved(path) || path.extension().is_some_and(|it| it == "tmp"))
}

impl IndexFiles {
    /// The directory is made when the first index is saved.
    pub fn of(data: &Path, shard: u8) -> IndexFiles {
        IndexFiles(data.join(if shard == 0 { "indexes".into() } else { format!("indexes-{shard}") }).into())
    }

    fn path(&self, group: GroupId, id: IndexId) -> PathBuf {
        self.0.join(format!("{group}-{}.index", to_hex(&id)))
    }

    fn list(&self) -> io::Result<Vec<PathBuf>> {
        fs::list(&self.0).or_else(|error| {
            if error.kind() == io::ErrorKind::NotFound { Ok(Vec::new()) } else { Err(error) }
        })
    }

    pub fn directory(&self) -> &Path {
        &self.0
    }

    /// The files of the groups that `is_wanted` accepts.
    pub fn of_groups(&self, is_wanted: impl Fn(GroupId) -> bool) -> io::Result<Vec<PathBuf>> {
        Ok(self.list()?.into_iter().filter(|path| group_of(path).is_some_and(&is_wanted)).collect())
    }

    /// The groups that have files.
    pub fn groups(&self) -> io::Result<SortedSet<GroupId>> {
        Ok(self.list()?.iter().filter_map(|path| group_of(path)).collect())
    }

    /// Each saved index with its group.
    pub fn all(&self) -> Vec<(GroupId, PathBuf)> {
        let saved = self.list().unwrap_or_default().into_iter().filter(|path| is_saved(path));
        saved.filter_map(|path| Some((group_of(&path)?, path))).collect()
    }

    /// Returns the group's indexes, with an error message for each file that cannot be used.
    pub fn load(&self, group: GroupId) -> Vec<Result<SavedIndex, String>> {
        let read = |path: PathBuf| {
            let read = File::open(&path).and_then(|mut file| {
                let saved = SavedIndex::read(&mut file);
                file.descriptor().into_iter().for_each(quorate_runtime::io::page_cache::release);
                saved
            });
            read.map_err(|error| {
                format!(
                    "the saved index {} cannot be used: {error}; it is built again from the documents",
                    path.display()
                )
            })
        };
        self.all().into_iter().filter(|(own, _)| *own == group).map(|(_, path)| read(path)).collect()
    }

    /// Starts loading the indexes of all groups. A receiver gets nothing if there is no thread for that.
    pub fn begin_loading(self) -> Loading {
        let channel = |group| {
            let (sender, receiver) = bounded(1);
            ((group, sender), (group, receiver))
        };
        let (senders, loading): (Vec<_>, Loading) =
            self.groups().unwrap_or_default().into_iter().map(channel).unzip();
        if !senders.is_empty() {
            let load =
                move || senders.into_iter().for_each(|(group, sender)| _ = sender.send(self.load(group)));
            let _ = std::thread::Builder::new().name("index".into()).spawn(load);
        }
        loading
    }

    pub fn save(&self, group: GroupId, slot: Slot, image: &IndexImage) -> Result<(), String> {
        let path = self.path(group, image.id());
        let temporary = path.with_extension("tmp");
        let write = || {
            fs::create_directory(&self.0)?;
            let mut file = File::open_or_create(&temporary, 0o666)?;
            file.set_len(0)?;
            image.write(slot, &mut file)?;
            file.sync_all()?;
            file.descriptor().into_iter().for_each(quorate_runtime::io::page_cache::release);
            fs::rename(&temporary, &path)
        };
        write().map_err(|error| {
            _ = fs::remove(&temporary);
            format!("cannot save the index {}: {error}; a restart will take longer", path.display())
        })
    }

    /// Removes the group's files, except those of these indexes.
    pub fn keep_only(&self, group: GroupId, ids: &[IndexId]) -> Result<(), String> {
        let kept = SortedSet::from_iter(ids.iter().map(|id| self.path(group, *id)));
        let remove = || {
            let mut unused = self.of_groups(|own| own == group)?;
            unused.retain(|path| !kept.contains(path));
            unused.iter().try_for_each(|path| fs::remove(path))?;
            if unused.is_empty() { Ok(()) } else { fs::sync_directory(&self.0) }
        };
        remove().map_err(|error| format!("cannot remove saved indexes from {}: {error}", self.0.display()))
    }
}

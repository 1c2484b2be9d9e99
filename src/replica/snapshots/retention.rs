//! [`SnapshotSet`]: the durable snapshots of one group. These are the newest, the previous one if the protocol needs it, and older ones while they are still being sent to a follower.

use super::source::Volume;
use quorate_core::base::{Body, Slot, SortedSet};
use quorate_core::wire::hop::SnapshotId;
use std::path::PathBuf;
use std::rc::Rc;
use std::time::{Duration, Instant};

/// How long an older snapshot stays open after its last chunk was requested.
const SHIP_PAUSE_MAX: Duration = Duration::from_secs(30);
/// The most older snapshots that stay open. Each keeps its disk space.
const OLDER_MAX: usize = 2;

/// The snapshots that one group retains.
#[derive(Default)]
pub(super) struct SnapshotSet {
    newest: Option<Retained>,
    /// The previous snapshot, kept if peers may not be able to use the newest yet. Its file keeps its name,
    /// so it survives a restart.
    previous: Option<Retained>,
    /// Snapshots that were replaced while being sent. Their files are unlinked, and the open descriptors keep
    /// the data.
    older: Vec<Retained>,
    /// The paths of files that can no longer be read. They are kept until another snapshot is durable,
    /// because a restart may be able to read them.
    lost: Vec<PathBuf>,
}

/// What a new snapshot has replaced.
#[derive(Default)]
pub(super) struct Replaced {
    /// The snapshot that has left the set, if it is still being read.
    pub(super) in_use: Option<Rc<Volume>>,
    /// The files that no snapshot in the set needs any more.
    pub(super) files: SortedSet<PathBuf>,
    /// The one of `files` that can be reused: a full, intact snapshot that is not being read.
    pub(super) reusable: Option<PathBuf>,
}

struct Retained {
    volume: Rc<Volume>,
    /// When the snapshot was last requested for reading.
    asked_at: Option<Instant>,
}

impl Retained {
    fn is_idle(&self, now: Instant) -> bool {
        self.asked_at.is_none_or(|at| SHIP_PAUSE_MAX < now.duration_since(at))
    }
}

impl SnapshotSet {
    pub(super) fn newest_slot(&self) -> Slot {
        self.newest.as_ref().map_or(Slot::ZERO, |retained| retained.volume.id.slot)
    }

    /// Adds a newer snapshot to the set. Returns the files that it replaces. With `keep_previous`, the
    /// snapshot that was the newest stays in the set. With `may_ship`, a replaced snapshot stays open so that
    /// followers can finish reading it.
    pub(super) fn place(
        &mut self,
        volume: Rc<Volume>,
        keep_previous: bool,
        may_ship: bool,
        now: Instant,
    ) -> Replaced {
        assert!(self.newest_slot() < volume.id.slot, "snapshots only become newer");
        let mut replaced = Replaced { files: self.paths(), ..Replaced::default() };
        self.lost.clear();
        let mut retired = self.newest.replace(Retained { volume, asked_at: None });
        retired.iter().for_each(|retired| retired.volume.chain.set(None));
        if keep_previous && retired.is_some() {
            retired = std::mem::replace(&mut self.previous, retired);
        }
        if let Some(retired) = retired {
            let is_shipped = may_ship && !retired.is_idle(now);
            replaced.in_use =
                (is_shipped || 1 < Rc::strong_count(&retired.volume)).then(|| retired.volume.clone());
            let full = retired.volume.parts.last().filter(|_| replaced.in_use.is_none());
            replaced.reusable = full.map(|part| part.path.clone());
            self.older.extend(is_shipped.then_some(retired));
        }
        self.forget_idle(now);
        replaced.files = replaced.files.difference(&self.paths()).cloned().collect();
        replaced
    }

    pub(super) fn newest(&self) -> Option<Rc<Volume>> {
        self.newest.as_ref().map(|retained| retained.volume.clone())
    }

    /// The newest, and the one before it if that is kept.
    pub(super) fn durable(&self) -> Vec<Rc<Volume>> {
        self.newest.iter().chain(&self.previous).map(|retained| retained.volume.clone()).collect()
    }

    /// Removes a snapshot that cannot be read. Returns true if it was the newest. The set then has no newest,
    /// and accepts another snapshot of the same slot.
    pub(super) fn lose(&mut self, slot: Slot) -> bool {
        self.older.retain(|retained| retained.volume.id.slot != slot);
        let is_it = |retained: &mut Retained| retained.volume.id.slot == slot;
        let (previous, newest) = (self.previous.take_if(is_it), self.newest.take_if(is_it));
        let named = previous.iter().chain(&newest);
        self.lost.extend(named.flat_map(|retained| &retained.volume.parts).map(|part| part.path.clone()));
        newest.iter().for_each(|newest| newest.volume.chain.set(None));
        newest.is_some()
    }

    /// Makes the next snapshot remove a file that was renamed to its final name, but not durably.
    pub(super) fn abandon(&mut self, path: PathBuf) {
        self.lost.push(path);
    }

    /// Returns the snapshot of `slot`, or the newest if `slot` is `None`, and marks it as in use.
    pub(super) fn ask(&mut self, slot: Option<Slot>, now: Instant) -> Option<Rc<Volume>> {
        let mut all = self.newest.iter_mut().chain(&mut self.previous).chain(&mut self.older);
        let retained = all.find(|retained| slot.is_none_or(|slot| retained.volume.id.slot == slot))?;
        retained.asked_at = Some(now);
        Some(retained.volume.clone())
    }

    /// The slot of the oldest snapshot that can be read.
    pub(super) fn oldest_slot(&self) -> Option<Slot> {
        self.newest
            .iter()
            .chain(&self.previous)
            .chain(&self.older)
            .map(|retained| retained.volume.id.slot)
            .min()
    }

    /// The slot of the oldest file that the set has open or refers to.
    pub(super) fn oldest_file(&self) -> Slot {
        let volumes =
            self.newest.iter().chain(&self.previous).chain(&self.older).map(|retained| &retained.volume);
        let slots = volumes.flat_map(|volume| volume.parts.iter().map(|part| part.slot));
        slots.min().filter(|_| self.lost.is_empty()).unwrap_or_default()
    }

    pub(super) fn forget_older(&mut self) {
        self.older.clear();
    }

    pub(super) fn has_older(&self) -> bool {
        !self.older.is_empty()
    }

    /// The paths of all files that are not unlinked.
    pub(super) fn paths(&self) -> SortedSet<PathBuf> {
        let parts = self.newest.iter().chain(&self.previous).flat_map(|retained| &retained.volume.parts);
        parts.map(|part| &part.path).chain(&self.lost).cloned().collect()
    }

    /// Closes older snapshots that are no longer requested, and those above the limit.
    pub(super) fn forget_idle(&mut self, now: Instant) {
        self.older.retain(|retained| !retained.is_idle(now));
        if OLDER_MAX < self.older.len() {
            let surplus = self.older.len() - OLDER_MAX;
            self.older.drain(..surplus);
        }
    }
}

/// A chunk for the replica: the snapshot's id, its total length, the chunk's offset and its bytes.
pub(super) type FetchedChunk = Option<(SnapshotId, u64, u64, Body)>;

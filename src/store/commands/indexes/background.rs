//! The work on search indexes that the store's host (the agent that drives it) may do on other threads:
//! building the HNSW graphs of vector fields, and saving and loading indexes. A group has one such job at a
//! time.

use super::containment::contain;
use super::index::Index;
use super::saved::{IndexId, IndexImage, SavedIndex};
use super::vectors::Vectors;
use super::{IndexUsage, Search};
use crate::table::Table;
use quorate_core::base::Stamp;
use quorate_learn::nearest::Batch;
use std::sync::Arc;

/// An index is not saved if that would preserve less than this many nanoseconds of work.
const UNSAVED_WORK_MIN: usize = 10_000_000;
/// Unless the group is idle or has begun a snapshot, an index is saved only when rebuilding it after a
/// restart would take this many nanoseconds, and `WORK_PER_SAVE` times as long as saving it.
const UNSAVED_WORK_MAX: usize = 10_000_000_000;
const WORK_PER_SAVE: usize = 30;

/// Changes to a graph, which any number of threads can share.
#[derive(Clone)]
pub struct GraphWork(Arc<Batch>);

impl GraphWork {
    /// Does less than a millisecond of the work. Returns false if no step was left to begin.
    pub fn step(&self) -> bool {
        let step = || {
            #[cfg(test)]
            crate::commands::search::tests::failures::inject("graph", b"");
            self.0.step()
        };
        contain(step).unwrap_or_else(|| {
            self.0.fail();
            false
        })
    }

    /// The total number of steps.
    pub fn steps(&self) -> usize {
        self.0.items.len()
    }

    /// Whether all steps have ended.
    pub(crate) fn is_finished(&self) -> bool {
        self.0.is_finished()
    }
}

/// Why building the indexes is postponed.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum IndexHold {
    /// Building is not postponed.
    #[default]
    None,
    /// Saved indexes are being read. Searches wait.
    Loading,
    /// The log is being replayed, and the state is still older than the saved indexes. A search does not wait
    /// for the replay, but may cause some of the saved contents to be discarded.
    Replaying,
}

impl Search {
    /// Takes in the results of finished graph work, and counts that work as unsaved.
    fn settle_graphs(&mut self) {
        for index in self.indexes.values_mut() {
            let work: usize = index.all_vectors_mut().map(Vectors::settle).sum();
            index.unsaved_work = index.unsaved_work.saturating_add(work);
        }
    }

    /// The graph work in progress, or else the next batch of it. Indexes take turns.
    pub(crate) fn graph_work(&mut self, table: &Table) -> Option<GraphWork> {
        if let Some(work) = self.graph_work.take().filter(|work| !work.is_finished()) {
            return Some(self.graph_work.insert(work).clone());
        }
        self.settle_graphs();
        let (count, is_compared) = (self.indexes.len(), self.is_compared);
        let mut indexes = Vec::from_iter(self.indexes.values_mut());
        indexes.rotate_left(self.graph_turn % count.max(1));
        // Skip an index that was loaded from a file until its scan has verified it, because that scan may
        // delete any of its vectors.
        for index in
            indexes.into_iter().inspect(|_| self.graph_turn += 1).filter(|index| index.unverified.is_empty())
        {
            for column in &mut index.columns.all {
                let Some(vectors) = &mut column.vectors else { continue };
                if is_compared {
                    vectors.drop_graph();
                } else if let Some(batch) = vectors.batch(&column.present) {
                    return Some(self.graph_work.insert(GraphWork(batch.clone())).clone());
                }
            }
            index.is_new &= !index.is_scanned(table);
        }
        // An initial scan adds vectors without reporting changes.
        self.is_graph_behind = self.is_building;
        None
    }

    /// A snapshot of the next index that is worth saving. Less unsaved work is enough if the group is idle,
    /// or has begun a snapshot of its own state.
    pub(crate) fn image(
        &mut self,
        table: &mut Table,
        now: Stamp,
        is_idle_or_snapshotting: bool,
    ) -> Option<IndexImage> {
        if !self.is_current(table) || self.hold != IndexHold::None {
            return None;
        }
        self.settle_graphs();
        for index in self.indexes.values_mut().filter(|index| index.must_erase && index.is_built(table, now))
        {
            index.all_vectors_mut().for_each(Vectors::erase_deleted);
            (index.must_erase, self.is_graph_behind) = (false, true);
        }
        let is_due = |index: &&mut Index| {
            let cost = index.resident_bytes() as usize;
            let work_min = if is_idle_or_snapshotting {
                UNSAVED_WORK_MIN.max(cost)
            } else {
                UNSAVED_WORK_MAX.max(WORK_PER_SAVE * cost)
            };
            let is_whole = index.usage != IndexUsage::Suspended && index.is_built(table, now);
            is_whole && work_min <= index.unsaved_work && index.all_vectors().all(Vectors::may_be_saved)
        };
        let index =
            self.indexes.values_mut().filter(|index| UNSAVED_WORK_MIN <= index.unsaved_work).find(is_due)?;
        index.unsaved_work = 0;
        Some(IndexImage::of(index))
    }

    /// Records that the saved index files are gone, so that the indexes are saved again. Later files must not
    /// contain data that has been deleted by now. With `only`, just that index's file is gone.
    pub(crate) fn forget_saved(&mut self, only: Option<IndexId>) {
        for index in self.indexes.values_mut().chain(self.spare.values_mut()) {
            if only.is_none_or(|id| id == index.schema.id) {
                let work = 100 * index.resident_bytes() as usize;
                (index.unsaved_work, index.must_erase) =
                    (index.unsaved_work.max(work), only.is_none() || index.must_erase);
            }
        }
        (self.is_building, self.is_graph_behind) = (true, true);
    }

    /// Gives loaded contents to the index with the same definition, unless its scan has already begun. If
    /// there is no such index, keeps them for one that may be created later.
    pub(crate) fn adopt(&mut self, SavedIndex { index: saved, .. }: SavedIndex) {
        match self.indexes.values_mut().find(|index| index.schema.id == saved.schema.id) {
            Some(index) if index.next_bucket == 0 => index.adopt(*saved),
            Some(_) => self.garbage.push(saved),
            None => _ = self.spare.insert(saved.schema.id, *saved),
        }
        self.count_resident();
        (self.is_building, self.is_graph_behind) = (true, true);
    }

    /// Postpones or resumes the building of indexes. On resuming, discards the loaded contents that no index
    /// has adopted.
    pub(crate) fn set_hold(&mut self, hold: IndexHold) {
        self.hold = hold;
        if hold == IndexHold::None {
            std::mem::take(&mut self.spare).into_values().for_each(|index| self.discard(index));
        }
    }
}

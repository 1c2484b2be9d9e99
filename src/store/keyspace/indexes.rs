//! The incremental work on searches and search indexes, which the keyspace's host runs in bounded steps.

use super::Keyspace;
use crate::commands::indexes::Budget;
use crate::commands::indexes::background::{GraphWork, IndexHold};
use crate::commands::indexes::saved::{IndexId, IndexImage, SavedIndex};
use crate::commands::search::prepare::{BYTES_PER_NANOSECOND, BatchKind, Prepared, prepare};
use crate::commands::state::{LocalCaches, State};
use crate::values::Readiness;

impl Keyspace {
    /// Does a bounded step of bringing the indexes up to date. Returns false if there was nothing to do.
    #[inline]
    pub fn index_step(&mut self) -> bool {
        let State { local: LocalCaches { search, .. }, table, .. } = &mut self.state;
        if !search.is_building && search.is_current(table) {
            return false;
        }
        search.wait = None;
        self.attempt_index_step(|state| state.local.search.step(&mut state.table, state.now)) == Some(true)
    }

    /// Adds one vector to an HNSW graph, which takes less than a millisecond. Returns false if there was nothing to do.
    #[inline]
    pub fn graph_step(&mut self) -> bool {
        self.graph_work().inspect(|work| _ = work.step()).is_some()
    }

    /// Takes the contents of dropped indexes. They can take long to free, so free them on another thread.
    #[inline]
    pub fn take_garbage(&mut self) -> Vec<Box<dyn Send>> {
        std::mem::take(&mut self.state.local.search.garbage)
    }

    /// Does a bounded step of the work that the searches in `batch` need. Call it with the same batch until
    /// the result is ready, and then execute the batch.
    #[inline]
    pub fn prepare(&mut self, batch: &[u8], kind: BatchKind) -> Prepared {
        let State { local: LocalCaches { search, .. }, table, .. } = &mut self.state;
        let may_plan =
            kind != BatchKind::Read && (table.may_have_many_documents() || search.planned.is_some());
        if search.indexes.is_empty() && !may_plan {
            return Prepared { is_ready: true, spent_bytes: 0 };
        }
        search.wait = None;
        let mut budget = Budget::step();
        let is_ready =
            self.attempt_index_step(|state| prepare(state, batch, kind, &mut budget)) == Some(true);
        if !is_ready {
            self.state.table.drop_loaded();
        }
        Prepared { is_ready, spent_bytes: BYTES_PER_NANOSECOND * budget.spent }
    }
}

impl Keyspace {
    /// Whether the group has a search index.
    #[inline]
    pub fn has_indexes(&self) -> bool {
        !self.state.local.search.indexes.is_empty()
    }

    /// What the last `prepare` or `index_step` is waiting for, if it stopped before using its budget.
    #[inline]
    pub fn take_index_wait(&mut self) -> Option<Readiness> {
        self.state.local.search.wait.take()
    }

    /// Abandons the read batch of the last `prepare`, which will not be executed.
    pub fn abandon_read(&mut self) {
        self.state.local.search.abandon_read();
    }

    /// Tells `prepare` the memory limit of the next entry. `is_strict` means that the entry may evict keys,
    /// or runs while a node is full.
    pub fn expect_limit(&mut self, bytes: u64, is_strict: bool) {
        self.state.local.search.is_tight =
            is_strict || 0 < bytes && bytes / 4 * 3 < self.state.table.used_memory();
    }

    /// Returns the HNSW graph update in progress, or else the next one.
    #[inline]
    pub fn graph_work(&mut self) -> Option<GraphWork> {
        let search = &mut self.state.local.search;
        search.is_graph_behind.then(|| search.graph_work(&self.state.table)).flatten()
    }

    /// Whether `graph_work` may find work, now or when an index is built.
    pub fn has_graph_work(&self) -> bool {
        self.state.local.search.is_graph_behind
    }

    /// Returns the serialized form of the next index that is worth saving. `is_occasion` means that this is a
    /// good time to save, because the group is idle or has begun a snapshot.
    pub fn index_image(&mut self, is_occasion: bool) -> Option<IndexImage> {
        self.state.local.search.image(&mut self.state.table, self.state.now, is_occasion)
    }

    /// A counter that changes whenever `index_ids` may have changed.
    #[inline]
    pub fn index_generation(&self) -> u64 {
        self.state.local.search.generation
    }

    pub fn index_ids(&self) -> Vec<IndexId> {
        self.state.local.search.indexes.values().map(|index| index.schema.id).collect()
    }

    /// Forgets that the index `only` was saved, because saving it failed. `None` means that all index files
    /// are erased, and later files must not contain data that has been deleted by now.
    pub fn forget_saved_indexes(&mut self, only: Option<IndexId>) {
        self.state.local.search.forget_saved(only);
    }

    /// Postpones the building of indexes, or resumes it.
    pub fn hold_indexes(&mut self, hold: IndexHold) {
        self.state.local.search.set_hold(hold);
    }

    /// Adopts an index that was loaded from a file. Call it only while `hold_indexes` postpones the building.
    pub fn adopt_index(&mut self, saved: SavedIndex) {
        self.state.local.search.adopt(saved);
    }
}

//! [`Vectors`]: the quantised vectors (*codes*) of one field of a search index, and which of them are in the field's HNSW graph. Each code is stored in a *row*. A *slot* is a document's number in the index.
//!
//! A changed vector gets a new row, and is *pending* until a background batch has put that row into the
//! graph. A search compares all pending vectors directly, so it sees every write. The graph keeps deleted
//! rows until a *sweep* has repaired all links to them.
//!
//! Of equal codes only the first enters the graph, and stands for its *copies*. They would otherwise fill the
//! candidate list of every graph search that comes near them.

use super::Budget;
use super::elements::Vector;
use super::postings::{Slots, add};
use super::schema::VectorOptions;
use quorate_learn::nearest::{Batch, Found, Graph, Operation, Quantizer, Reach, Rows, Target};
use roaring::RoaringBitmap;
use siphasher::sip::SipHasher13;
use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;

/// Below this many vectors an exact search is as fast as a graph.
const GRAPH_VECTORS_MIN: u64 = 1024;
/// A search follows at least this many candidates (its breadth). Clients send Redis's default of 10, whose
/// recall is poor.
pub(super) const BREADTH_MIN: usize = 128;
/// A search of a graph cannot pause, so its size is limited. A query or a field that asks for more than these
/// limits is searched exactly.
pub(super) const BREADTH_MAX: usize = 1024;
const CONSTRUCTION_BREADTH_MAX: usize = 1024;
const LINKS_MAX: usize = 128;
/// The most rows in one batch of insertions. `REPAIRED_MAX` is the same for repairs.
const INSERTED_MAX: usize = 1024;
const REPAIRED_MAX: usize = 8192;
/// A sweep begins when there is one deleted row for this many rows in the graph.
const LINKED_PER_DELETED: u64 = 10;
/// About how many nanoseconds one insertion or repair takes.
const INSERTION_WORK: usize = 150_000;
const REPAIR_WORK: usize = 10_000;
/// A loaded graph is built again if more than this many copies are linked in it. Only a file saved by release
/// 0.3.0 has such links.
const LINKED_COPIES_MAX: usize = 32;
const ABSENT: u32 = u32::MAX;

impl VectorOptions {
    /// Whether the field gets a graph. The memory charge depends on this, so changing it needs a new feature
    /// level.
    pub fn has_graph(&self) -> bool {
        self.is_hnsw && self.m <= LINKS_MAX && self.ef_construction <= CONSTRUCTION_BREADTH_MAX
    }
}

/// The part of a vector field that a saved index stores.
#[derive(Clone)]
pub(crate) struct Layout {
    pub rows: Rows,
    /// All rows are below this.
    pub end: u32,
    pub graph: Option<Graph>,
    /// The slots whose rows have yet to enter the graph. It is empty without a graph. In a saved index it
    /// includes the copies.
    pub pending: Slots,
    /// The deleted rows that the graph still has.
    pub deleted: RoaringBitmap,
}

pub(crate) struct Vectors {
    pub options: VectorOptions,
    pub layout: Layout,
    /// The row of each slot, or `ABSENT`.
    row_of: Vec<u32>,
    /// The number of vectors.
    count: u64,
    /// The rows below `layout.end` that can be reused.
    free: RoaringBitmap,
    /// The slots whose vectors cannot be quantised. They never enter the graph.
    outliers: Slots,
    /// If the field may have a graph: the hash of each distinct code, and its first row.
    distinct: BTreeSet<(u32, u32)>,
    /// The slots of the copies, by the first row with their code. `copied` is the union of them all.
    copies: BTreeMap<u32, Slots>,
    copied: Slots,
    /// The insertions or repairs that other threads are applying to the graph.
    batch: Option<Arc<Batch>>,
    /// The deleted rows that the sweep in progress will free, and the rows that it has yet to repair.
    sweep: Option<(RoaringBitmap, Range<u32>)>,
    /// The deleted rows that must not be saved again. The field is not saved until a sweep has freed them.
    erased: RoaringBitmap,
    /// Whether the graph has panicked. The field is searched exactly from then on.
    pub has_failed: Cell<bool>,
}

fn hash_of(code: &[u8]) -> u32 {
    SipHasher13::new().hash(code) as u32
}

impl Vectors {
    pub fn new(options: VectorOptions) -> Vectors {
        let rows = Rows::new(Quantizer::new(options.metric.1, options.dimensions));
        Vectors::of(
            options,
            Layout { rows, end: 0, graph: None, pending: Slots::new(), deleted: Slots::new() },
        )
    }

    /// Derives the lookup tables from a layout, which may have been loaded from a file.
    pub(super) fn of(options: VectorOptions, layout: Layout) -> Vectors {
        let (row_of, count, free, outliers, batch, sweep, erased, has_failed) = Default::default();
        let (distinct, copies, copied) = Default::default();
        let mut vectors = Vectors {
            options,
            layout,
            row_of,
            count,
            free,
            outliers,
            distinct,
            copies,
            copied,
            batch,
            sweep,
            erased,
            has_failed,
        };
        let (mut unlinked, mut linked_copies) = (Vec::new(), 0);
        for row in 0..vectors.layout.end {
            let Some(slot) = vectors.layout.rows.owner(row) else {
                if !vectors.layout.deleted.contains(row) {
                    add(&mut vectors.free, row);
                }
                continue;
            };
            vectors.assign(slot, row);
            if vectors.layout.graph.is_some() && vectors.is_linked(row) {
                linked_copies += usize::from(vectors.register(row).is_some());
            } else {
                unlinked.push((slot, row));
            }
        }
        if LINKED_COPIES_MAX < linked_copies {
            vectors.drop_graph();
            return Vectors::of(options, vectors.layout);
        }
        unlinked.into_iter().for_each(|(slot, row)| vectors.enqueue(slot, row));
        vectors
    }

    pub(super) fn saved_layout(&self) -> Layout {
        let mut layout = self.layout.clone();
        if layout.graph.is_some() {
            layout.pending |= &self.copied;
        }
        layout
    }

    pub fn bytes(&self) -> usize {
        let Layout { rows, end, graph, .. } = &self.layout;
        let links = if graph.is_some() || self.wants_graph() { Graph::row_bytes(self.options.m) } else { 0 };
        (*end as usize - self.free.len() as usize) * rows.quantizer.code_bytes()
            + *end as usize * (10 + links)
            + 15 * self.distinct.len()
            + 256 * self.copies.len()
    }

    pub fn quantizer(&self) -> Quantizer {
        self.layout.rows.quantizer
    }

    #[inline]
    fn row(&self, slot: u32) -> Option<u32> {
        self.row_of.get(slot as usize).copied().filter(|row| *row != ABSENT)
    }

    #[inline]
    pub fn code(&self, slot: u32) -> Option<&[u8]> {
        self.layout.rows.codes.get(self.row(slot)?)
    }

    #[inline]
    pub fn prefetch(&self, slot: u32) {
        self.row(slot).into_iter().for_each(|row| self.layout.rows.prefetch(row));
    }

    fn assign(&mut self, slot: u32, row: u32) {
        self.row_of.resize(self.row_of.len().max(slot as usize + 1), ABSENT);
        (self.row_of[slot as usize], self.count) = (row, self.count + 1);
        if !self.code(slot).is_some_and(Quantizer::is_bounded) {
            self.outliers.insert(slot);
        }
    }

    /// Replaces or removes the vector of a slot. Does nothing if its code is unchanged.
    pub fn set(&mut self, slot: u32, vector: Option<&Vector>, budget: &mut Budget) {
        let code = vector.map(|vector| self.quantizer().encode(vector.to_doubles()));
        budget.spend(10 * code.as_ref().map_or(0, Vec::len));
        if self.code(slot) == code.as_deref() {
            return;
        }
        self.remove(slot);
        let Some(code) = code else { return };
        let row = self.free.min().unwrap_or(self.layout.end);
        self.free.remove(row);
        self.layout.end = self.layout.end.max(row + 1);
        self.layout.rows.codes.get_mut(row).copy_from_slice(&code);
        self.layout.rows.set_owner(row, Some(slot));
        self.assign(slot, row);
        self.enqueue(slot, row);
    }

    /// The hash of a row's code, and the first row with that code.
    fn lookup(&self, row: u32) -> (u32, Option<u32>) {
        let (codes, code) = (&self.layout.rows.codes, self.layout.rows.codes.get(row));
        let hash = hash_of(code.unwrap_or_default());
        let mut rows = self.distinct.range((hash, 0)..=(hash, u32::MAX)).map(|(_, row)| *row);
        (hash, rows.find(|other| codes.get(*other) == code))
    }

    /// Registers a row as the first with its code. If another row already is the first, returns that row
    /// instead.
    fn register(&mut self, row: u32) -> Option<u32> {
        let (hash, first) = self.lookup(row);
        self.distinct.extend(first.is_none().then_some((hash, row)));
        first
    }

    /// Marks a vector that is not in the graph as pending, or as a copy.
    fn enqueue(&mut self, slot: u32, row: u32) {
        if !self.options.has_graph() || self.outliers.contains(slot) {
            return;
        }
        if let Some(first) = self.register(row) {
            self.layout.pending.remove(slot);
            add(self.copies.entry(first).or_default(), slot);
            add(&mut self.copied, slot);
        } else if self.layout.graph.is_some() {
            add(&mut self.layout.pending, slot);
        }
    }

    /// Undoes `register` and `enqueue` for a row that is about to be deleted. If it was the first with its
    /// code, one of its copies takes its place.
    fn unregister(&mut self, slot: u32, row: u32) {
        let (hash, Some(first)) = self.lookup(row) else { return };
        let mut copies = self.copies.remove(&first).unwrap_or_default();
        let mut successor = Some(first);
        if first == row {
            self.distinct.remove(&(hash, row));
            // Documents are often replaced from the oldest on, so the newest is likely to stay longest.
            successor = copies.max().and_then(|promoted| {
                let row = self.row(promoted)?;
                _ = (copies.remove(promoted), self.copied.remove(promoted));
                self.enqueue(promoted, row);
                Some(row)
            });
        }
        copies.remove(slot);
        self.copies.extend(successor.filter(|_| !copies.is_empty()).map(|row| (row, copies)));
    }

    fn copies_of(&self, slot: u32) -> Option<&Slots> {
        self.copies.get(&self.row(slot)?)
    }

    /// The number of vectors that belong in the graph.
    fn linkable(&self) -> u64 {
        self.count - self.outliers.len() - self.copied.len()
    }

    /// Removes a slot's vector. Its row is freed at once unless the graph may link to it, in which case a
    /// sweep frees it later.
    fn remove(&mut self, slot: u32) {
        let Some(row) = self.row(slot) else { return };
        if self.options.has_graph() {
            self.unregister(slot, row);
        }
        (self.row_of[slot as usize], self.count) = (ABSENT, self.count - 1);
        self.layout.rows.set_owner(row, None);
        let is_inserted = |batch: &Arc<Batch>| {
            batch.operation == Operation::Insert && batch.items.binary_search(&row).is_ok()
        };
        let is_outside =
            self.outliers.remove(slot) | self.layout.pending.remove(slot) | self.copied.remove(slot);
        if self.layout.graph.is_none() || is_outside && !self.batch.as_ref().is_some_and(is_inserted) {
            self.release(row);
        } else {
            self.layout.deleted.insert(row);
        }
    }

    fn release(&mut self, row: u32) {
        self.free.insert(row);
        let end = self.layout.end;
        self.layout.rows.codes.release(row, |rows| self.free.contains_range(rows.start..rows.end.min(end)));
    }

    /// The number of vectors that are in the graph.
    fn linked(&self) -> u64 {
        self.layout.graph.as_ref().map_or(0, |_| self.linkable() - self.layout.pending.len())
    }

    pub(super) fn is_linked(&self, row: u32) -> bool {
        let outside = [&self.layout.pending, &self.outliers, &self.copied];
        self.layout.rows.owner(row).is_some_and(|slot| outside.iter().all(|slots| !slots.contains(slot)))
    }

    /// The number of vectors that have yet to enter the graph.
    pub fn backlog(&self) -> u64 {
        match &self.layout.graph {
            Some(_) => self.layout.pending.len(),
            None => {
                if self.wants_graph() {
                    self.linkable()
                } else {
                    0
                }
            }
        }
    }

    fn wants_graph(&self) -> bool {
        self.options.has_graph() && !self.has_failed.get() && GRAPH_VECTORS_MIN <= self.linkable()
    }

    pub fn drop_graph(&mut self) {
        std::mem::take(&mut self.layout.deleted).into_iter().for_each(|row| self.release(row));
        (self.layout.graph, self.layout.pending, self.batch, self.sweep, self.erased) = Default::default();
    }

    /// Keeps the vectors that are deleted by now out of saved indexes.
    pub fn erase_deleted(&mut self) {
        self.erased = self.layout.deleted.clone();
    }

    pub fn may_be_saved(&self) -> bool {
        self.erased.is_empty()
            && self.batch.is_none()
            && !(self.has_failed.get() && self.layout.graph.is_some())
    }

    /// Applies the results of a batch that has finished, and returns the approximate nanoseconds that it
    /// took.
    pub fn settle(&mut self) -> usize {
        let Some(batch) = self.batch.take_if(|batch| batch.is_finished()) else { return 0 };
        self.has_failed.set(self.has_failed.get() || batch.has_failed());
        if batch.operation == Operation::Insert {
            let slots = batch.items.iter().filter_map(|row| self.layout.rows.owner(*row));
            slots.for_each(|slot| _ = self.layout.pending.remove(slot));
            return INSERTION_WORK * batch.items.len();
        }
        if let Some((swept, _)) = self.sweep.take_if(|(_, left)| Range::is_empty(left)) {
            self.layout.deleted -= &swept;
            self.erased -= &swept;
            if let Some(graph) =
                self.layout.graph.as_ref().filter(|it| it.entry().is_some_and(|row| swept.contains(row)))
            {
                graph.set_entry(Graph::highest(self.layout.end, |row| self.is_linked(row)));
            }
            swept.into_iter().for_each(|row| self.release(row));
        }
        REPAIR_WORK * batch.items.len()
    }

    /// The batch in progress, or else the next. `all` has the slots with a vector.
    pub fn batch(&mut self, all: &Slots) -> Option<&Arc<Batch>> {
        if self.batch.is_some() {
            return self.batch.as_ref();
        }
        let (linked, deleted) = (self.linked(), self.layout.deleted.len());
        // Rebuild the graph if it has failed, or if too few rows are left to repair the links.
        if self.layout.graph.is_some() && (self.has_failed.get() || 2 * linked < deleted) {
            self.drop_graph();
        } else if self.sweep.is_none() && (linked < LINKED_PER_DELETED * deleted || !self.erased.is_empty()) {
            self.sweep = Some((self.layout.deleted.clone(), 0..self.layout.end));
        }
        if self.layout.graph.is_none() && self.wants_graph() {
            self.layout.graph = Some(Graph::new(self.options.m, self.options.ef_construction));
            self.layout.pending = all - &self.outliers - &self.copied;
        }
        let swept = self.sweep.as_mut().map(|(_, left)| Vec::from_iter(left.by_ref().take(REPAIRED_MAX)));
        let (operation, items) = match swept {
            Some(rows) => (Operation::Repair, rows.into_iter().filter(|row| self.is_linked(*row)).collect()),
            None if self.layout.pending.is_empty() => return None,
            None => {
                let mut rows = Vec::from_iter(
                    self.layout.pending.iter().take(INSERTED_MAX).filter_map(|slot| self.row(slot)),
                );
                rows.sort_unstable();
                (Operation::Insert, rows)
            }
        };
        let graph = self.layout.graph.as_mut()?;
        graph.reserve(self.layout.end);
        Some(self.batch.insert(Arc::new(Batch::new(graph, &self.layout.rows, operation, items))))
    }

    /// Whether a search of the graph would save most of the work of a scan.
    pub fn has_useful_graph(&self) -> bool {
        !self.has_failed.get() && GRAPH_VECTORS_MIN.max(self.count - self.copied.len()) <= 2 * self.linked()
    }

    /// The slots that a search must compare after the graph has yielded `found`: those, the pending vectors,
    /// their copies, and the vectors that cannot be quantised.
    pub fn candidates(&self, found: Vec<u32>) -> Slots {
        let firsts = Slots::from_iter(found) | &self.layout.pending;
        let mut lists = vec![&firsts, &self.outliers];
        if !self.copies.is_empty() {
            lists.extend(firsts.iter().filter_map(|slot| self.copies_of(slot)));
        }
        roaring::MultiOps::union(lists)
    }

    /// Whether a filter accepts the vector of a slot that is in the graph, or one of its copies.
    #[inline]
    pub fn accepts_any(&self, slot: u32, accepts: &mut impl FnMut(u32) -> bool) -> bool {
        accepts(slot)
            || !self.copies.is_empty() && self.copies_of(slot).is_some_and(|it| it.iter().any(accepts))
    }

    /// Searches the HNSW graph. A panic marks the graph as failed, and gives an unreliable, empty result.
    pub fn walk(&self, target: &Target, reach: Reach, filter: Option<&mut dyn FnMut(u32) -> bool>) -> Found {
        let Some(graph) = self.layout.graph.as_ref().filter(|_| target.is_bounded()) else {
            return Found::default();
        };
        let found = super::containment::contain(|| {
            #[cfg(test)]
            crate::commands::search::tests::failures::inject("graph", b"");
            graph.search(&self.layout.rows, target, reach, filter)
        });
        self.has_failed.set(found.is_none());
        found.unwrap_or_default()
    }
}

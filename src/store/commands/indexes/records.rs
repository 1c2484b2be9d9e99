//! [`Records`]: reads the values that a search needs and its index lacks from the documents' records. A *cold* record is one that is only on disk. A *slot* is a document's number in the index, and a *probe* is a query vector.

use super::Budget;
use super::dictionary::Term;
use super::document::{Document, Terms};
use super::evaluate::Evaluator;
use super::excess::{Allowance, READ_BYTES_MAX};
use super::expression::Cell as Value;
use super::index::Index;
use super::source::{Input, Source, cold_parts};
use crate::commands::views::json;
use crate::table::record::Record;
use crate::values::{Readiness, Reads};
use quorate_core::base::SortedMap;
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;

/// The most exact distances that a search remembers.
const DISTANCES_MAX: usize = 1024;
/// At most this many of the records that a search reads enter the cache.
const CACHED_MAX: usize = 1024;
/// Fetched values are kept up to this total size, because the reply often needs them again.
const HELD_BYTES_MAX: usize = 2 << 20;
/// A search fetches about this many bytes at a time.
pub(super) const FETCHED_BYTES_MAX: usize = 8 << 20;

/// The values that an aggregation has read from a document, with the bytes and the work that they count as.
pub(super) type Row = (Vec<Value>, usize, usize);

#[derive(Default)]
pub(super) struct Records {
    /// While this is set, a cold record is not read, and `has_missed` is set instead. Any result that was
    /// being computed must then be discarded.
    pub defers: Cell<bool>,
    pub has_missed: Cell<bool>,
    /// The reads from disk that the search has started, and the values that they have fetched.
    pub reads: RefCell<Reads>,
    /// The number of records that were read.
    pub count: Cell<usize>,
    /// The version of the index for which `distances` and `rows` are valid.
    version: Cell<u64>,
    /// The exact distances computed so far, by slot and probe.
    distances: RefCell<SortedMap<(u32, usize), f64>>,
    /// The values that an aggregation has read in advance, by slot.
    pub rows: RefCell<BTreeMap<u32, Row>>,
    row_bytes: Cell<usize>,
}

impl Records {
    /// Forgets what was read from documents that have changed.
    pub fn follow(&self, index: &Index) {
        let (version, mut rows) = (self.version.replace(index.version), self.rows.borrow_mut());
        if version != index.version {
            self.distances.take();
            match index.changes_since(version).filter(|_| !rows.is_empty()) {
                Some(changed) => changed.for_each(|slot| _ = rows.remove(&slot)),
                None => rows.clear(),
            }
        }
    }

    /// Adds the bytes of a further row, and returns whether the total is within the limit of an aggregation.
    pub fn keeps_row(&self, bytes: usize) -> bool {
        self.row_bytes.set(self.row_bytes.get() + bytes);
        self.row_bytes.get() <= super::aggregate::LOADED_BYTES_MAX
    }

    pub fn readiness(&self) -> Readiness {
        self.reads.borrow_mut().readiness()
    }

    /// Drops the fetched values if they exceed `HELD_BYTES_MAX`. Call it when nothing waits for them.
    pub fn release(&self) {
        if HELD_BYTES_MAX < self.reads.borrow().bytes() {
            self.reads.take();
        }
    }
}

impl Evaluator<'_> {
    /// Starts fetching a document's record. Returns whether it can be read without waiting.
    pub fn prefetch(self, document: &Document) -> bool {
        let (table, key) = (self.table, &document.key);
        let Some(record) = table.storage.has_cold().then(|| table.peek(table.place(key), key)).flatten()
        else {
            return true;
        };
        let reads = &mut self.records.reads.borrow_mut();
        cold_parts(table, record, &self.index.schema)
            .into_iter()
            .fold(true, |all, stub| table.storage.prefetch(stub, reads) & all)
    }

    /// Counts a record that is about to be read. Returns a private copy of a cold record once the search has
    /// read so much that caching it would flush the cache.
    pub fn copy_of(self, record: &Record) -> Option<Record> {
        self.records.count.set(self.records.count.get() + 1);
        let has_read_much = CACHED_MAX < self.records.count.get() || self.table.needs_relief();
        (record.is_cold() && has_read_much).then(|| self.table.copy(record))
    }

    /// Calls `read` on a document's record. The record may be newer than the indexed document. The index then
    /// reports a change of the slot before the search ends.
    fn read<T>(
        self,
        document: &Document,
        budget: &mut Budget,
        read: impl FnOnce(&Source<'_>) -> Option<T>,
    ) -> Option<T> {
        if self.records.defers.get() && !self.prefetch(document) {
            self.records.has_missed.set(true);
            return None;
        }
        let (table, key) = (self.table, &document.key);
        let record = table.peek(table.place(key), key)?;
        let copy = self.copy_of(record);
        let record = copy.as_ref().unwrap_or_else(|| table.load(record));
        budget.spend(500 + 10 * json::document_bytes(table, record));
        read(&Source::of(table, record, &self.index.schema, document.valid_until())?)
    }

    /// The exact distance between a probe and a document that has a vector.
    pub fn exact_distance(self, probe: usize, slot: u32, budget: &mut Budget) -> Option<f64> {
        if let Some(known) = self.records.distances.borrow().get(&(slot, probe)) {
            return Some(*known);
        }
        let (field, vector) = (self.query.probes[probe].field, &self.query.probes[probe].vector);
        budget.spend(4 * vector.singles.len());
        let distance = self.read(self.index.document(slot)?, budget, |source| {
            let Ok(Input::Vector(stored)) = source
                .input(&self.index.schema.fields[field], &mut Allowance::new(READ_BYTES_MAX))
                .map(|it| it.0)
            else {
                return None;
            };
            Some(self.index.vectors(field)?.options.distance(vector, &stored))
        })?;
        let mut distances = self.records.distances.borrow_mut();
        if distances.len() < DISTANCES_MAX {
            distances.insert((slot, probe), distance);
        }
        Some(distance)
    }

    /// The first string of a field, as it was written.
    pub fn first(
        self,
        document: &Document,
        field: usize,
        terms: Terms<'_>,
        budget: &mut Budget,
    ) -> Option<Term> {
        self.index.columns.first(field, terms).or_else(|| {
            budget.spend(terms.size / 4);
            self.read(document, budget, |source| {
                match source.input(&self.index.schema.fields[field], &mut Allowance::new(READ_BYTES_MAX)) {
                    Ok((Input::Strings { strings, .. }, _)) => strings.into_iter().next(),
                    _ => None,
                }
            })
        })
    }

    /// The JSON text by which a field with an array is sorted.
    pub fn array_text(self, document: &Document, field: usize, budget: &mut Budget) -> Option<Term> {
        self.read(document, budget, |source| {
            let (Source::Json(root), Some(path)) = (source, &self.index.schema.fields[field].attribute.path)
            else {
                return None;
            };
            Some(path.select_counted(root, &mut 0)?.first()?.to_text().as_bytes().into())
        })
    }
}

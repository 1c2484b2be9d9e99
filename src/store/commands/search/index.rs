//! [`Index`]: the contents of one index, derived from the records.
//!
//! Each document has a *slot*, a small number that is reused. Slots depend on a replica's history, so no reply may depend on them.

use super::Budget;
use super::account::Account;
use super::containment::contain;
use super::cost::Sizes;
use super::dictionary::{Dictionary, Term};
use super::schema::{FieldKind, Schema};
use super::score::{Frequencies, Statistics};
use super::source::{Input, Inputs, Invalid, SortKey, Source, for_each_term};
use super::vectors::Vectors;
use crate::commands::types::hashes::deadlines::next_expiry;
use crate::commands::types::json;
use crate::table::Table;
use crate::table::changes::Change;
use crate::table::hidden::is_hidden;
use quorate_core::base::{Stamp, level};
use std::collections::{BTreeMap, BTreeSet, VecDeque, btree_map};
use std::sync::Arc;

/// A search that has missed more changes than the journal holds begins again. Within these limits, it holds one for each slot.
const JOURNAL_MIN: usize = 1 << 10;
const JOURNAL_MAX: usize = 16 << 10;
/// After this many panics that each took a rebuild, an index gives up until the node restarts.
const REBUILDS_MAX: usize = 16;
const INTERNAL_ERROR: &str = "indexing failed with an internal error; see the node's log";

pub(super) type Key = Arc<[u8]>;

pub(crate) struct Index {
    /// Tells an index from an earlier one of the same name.
    pub id: u64,
    pub schema: Arc<Schema>,
    /// `None` below `level::METERING`.
    pub account: Option<Account>,
    pub slots: BTreeMap<Key, u32>,
    documents: Vec<Option<Document>>,
    free: Vec<u32>,
    /// One for each field.
    columns: Vec<Column>,
    /// The documents that cannot be indexed.
    pub failures: BTreeMap<Key, Failure>,
    /// The documents whose insertion has panicked. They are left out until they change.
    quarantined: BTreeSet<Key>,
    /// These count panics on this replica alone.
    pub rebuilds: usize,
    pub failed_searches: usize,
    /// When documents and failures must be read again. An expired record or field is invisible long before the table reports its removal.
    deadlines: BTreeSet<(Stamp, Key)>,
    /// The first bucket that the initial scan has not read.
    next_bucket: usize,
    /// The slots of the latest changes, by which a running search catches up.
    journal: VecDeque<u32>,
    /// The number of changes so far.
    pub version: u64,
    pub sizes: Sizes,
    /// Empty in an index from below `level::METERING`.
    pub statistics: Statistics,
    pub demand: Demand,
}

/// Whether a command has read the index on this replica.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Demand {
    Unused,
    /// It stays empty until one does.
    Suspended,
    Used,
}

pub(crate) struct Failure {
    deadline: Stamp,
    /// `None` if the document is valid, and its insertion has failed on this replica.
    invalid: Option<Invalid>,
}

impl Failure {
    pub fn reason(&self) -> &str {
        self.invalid.as_ref().map_or(INTERNAL_ERROR, |invalid| &invalid.reason)
    }
    pub fn field(&self) -> Option<usize> {
        self.invalid.as_ref()?.field
    }
}

pub(crate) struct Document {
    pub key: Key,
    deadline: Stamp,
    /// One for each field.
    pub values: Box<[Value]>,
    pub frequencies: Frequencies,
    /// Ordered by field.
    sort_keys: Box<[(usize, SortKey)]>,
}

impl Document {
    /// The last time at which the record shows the fields that were indexed.
    pub fn valid_until(&self) -> Stamp {
        Stamp(self.deadline.0.checked_sub(1).unwrap_or(u64::MAX))
    }
    pub fn sort_key(&self, field: usize) -> Option<&SortKey> {
        let at = self.sort_keys.binary_search_by_key(&field, |(field, _)| *field).ok()?;
        Some(&self.sort_keys[at].1)
    }
}

pub(crate) enum Value {
    Missing,
    /// Like `Missing`, except to `ismissing`.
    Null,
    /// `first` is the first string as it was written. `is_plain` says that it is not an element of an array, `is_only` that no other follows.
    Terms {
        first: Term,
        is_plain: bool,
        is_only: bool,
        terms: Box<[Term]>,
    },
    /// Not empty.
    Numbers(Box<[f64]>),
    /// It is in the field's column.
    Vector,
}

enum Column {
    Terms(Dictionary),
    Numbers,
    Vectors(Box<Vectors>),
}

impl Index {
    pub fn new(id: u64, schema: Arc<Schema>, account: Option<Account>) -> Index {
        let column = |at: usize| match schema.fields[at].kind {
            FieldKind::Tag { .. } | FieldKind::Text { .. } => {
                Column::Terms(Dictionary::new(schema.stemming(at)))
            }
            FieldKind::Numeric | FieldKind::Geo => Column::Numbers,
            FieldKind::Vector(options) => Column::Vectors(Box::new(Vectors::new(options))),
        };
        Index {
            id,
            columns: (0..schema.fields.len()).map(column).collect(),
            schema,
            account,
            quarantined: BTreeSet::new(),
            rebuilds: 0,
            failed_searches: 0,
            slots: BTreeMap::new(),
            documents: Vec::new(),
            free: Vec::new(),
            failures: BTreeMap::new(),
            deadlines: BTreeSet::new(),
            next_bucket: 0,
            journal: VecDeque::new(),
            version: 0,
            demand: Demand::Unused,
            sizes: Sizes::default(),
            statistics: Statistics::default(),
        }
    }

    /// All slots are below this.
    pub fn slot_end(&self) -> u32 {
        self.documents.len() as u32
    }
    #[inline]
    pub fn document(&self, slot: u32) -> Option<&Document> {
        self.documents.get(slot as usize)?.as_ref()
    }
    #[inline]
    pub fn dictionary(&self, field: usize) -> Option<&Dictionary> {
        if let Column::Terms(dictionary) = &self.columns[field] { Some(dictionary) } else { None }
    }
    #[inline]
    pub fn vectors(&self, field: usize) -> Option<&Vectors> {
        if let Column::Vectors(vectors) = &self.columns[field] { Some(vectors) } else { None }
    }
    pub fn all_vectors(&mut self) -> impl Iterator<Item = &mut Vectors> {
        self.columns.iter_mut().filter_map(|column| match column {
            Column::Vectors(vectors) => Some(&mut **vectors),
            _ => None,
        })
    }

    /// The slots that changed after `version`. `None` if they are too many to tell.
    pub fn changes_since(&self, version: u64) -> Option<impl Iterator<Item = u32>> {
        let skipped = self.journal.len().checked_sub((self.version - version) as usize)?;
        Some(self.journal.range(skipped..).copied())
    }

    /// Roughly the memory that the contents take now.
    pub fn resident_bytes(&self) -> u64 {
        let column = |column: &Column| match column {
            Column::Terms(dictionary) => 160 * dictionary.word_count(),
            Column::Numbers => 0,
            Column::Vectors(vectors) => vectors.bytes(),
        };
        let documents = 256 * self.failures.len() + self.slots.len() * (256 + 48 * self.columns.len());
        let columns: usize = self.columns.iter().map(column).sum();
        (documents + 2 * self.sizes.total + self.statistics.bytes() + columns) as u64
    }

    /// Returns the contents, to be freed.
    pub fn suspend(&mut self) -> Index {
        let empty = Index::new(self.id, self.schema.clone(), self.account.take());
        std::mem::replace(self, Index { demand: Demand::Suspended, ..empty })
    }

    pub fn is_broken(&self) -> bool {
        REBUILDS_MAX <= self.rebuilds
    }

    pub fn is_scanned(&self, table: &Table) -> bool {
        self.demand == Demand::Suspended || self.next_bucket == table.bucket_count()
    }

    /// The keys of all valid documents, for deleting them. They are equal on all replicas, whatever has failed on this one.
    pub fn take_keys(&mut self) -> btree_map::IntoKeys<Key, u32> {
        let mut keys = std::mem::take(&mut self.slots);
        let valid = self.failures.iter().filter(|(_, failure)| failure.invalid.is_none());
        keys.extend(valid.map(|(key, _)| (key.clone(), 0)));
        keys.into_keys()
    }

    /// Continues the initial scan and removes expired documents. Returns true when both are done.
    pub fn build(&mut self, table: &Table, now: Stamp, budget: &mut Budget) -> bool {
        loop {
            let expired = self.deadlines.first().filter(|(deadline, _)| *deadline <= now).cloned();
            let is_done = expired.is_none() && self.is_scanned(table);
            if is_done || budget.is_spent() {
                return is_done;
            }
            if let Some((_, key)) = expired {
                self.read(table, now, &key, budget);
                continue;
            }
            let bucket = table.bucket(self.next_bucket);
            self.next_bucket += 1;
            budget.spend(5 + 100 * bucket.len());
            for record in bucket.iter() {
                if self.schema.covers(record.key()) && !is_hidden(record.key()) {
                    self.read(table, now, record.key(), budget);
                }
            }
        }
    }

    /// Follows a change of the record of `key`.
    pub fn update(&mut self, table: &Table, now: Stamp, key: &[u8], change: Change, budget: &mut Budget) {
        if self.demand == Demand::Suspended {
            return;
        }
        if change == Change::Value {
            self.quarantined.remove(key);
            return self.read(table, now, key, budget);
        }
        let record = table.find(table.place(key), key);
        if record.is_some_and(|record| record.field_deadlines().is_some()) {
            return self.read(table, now, key, budget);
        }
        budget.spend(500);
        let deadline = match self.slots.get(key) {
            Some(slot) => self.documents[*slot as usize].as_mut().map(|document| &mut document.deadline),
            None => self.failures.get_mut(key).map(|failure| &mut failure.deadline),
        };
        if let (Some(deadline), Some(record)) = (deadline, record) {
            let key = Key::from(key);
            self.deadlines.remove(&(std::mem::replace(deadline, record.deadline()), key.clone()));
            self.deadlines.extend((record.deadline() != Stamp::ZERO).then_some((record.deadline(), key)));
        }
    }

    fn read(&mut self, table: &Table, now: Stamp, key: &[u8], budget: &mut Budget) {
        let record = table.find(table.place(key), key).filter(|record| !record.is_expired(now));
        let mut bytes = 0;
        // This depends on the record alone, so a panic makes the document invalid on every replica.
        let inputs = contain(|| {
            let source = Source::of(table, record?, &self.schema, now)?;
            #[cfg(test)]
            super::tests::failures::inject("read", key);
            Some(source.inputs(&self.schema, &mut bytes))
        });
        let inputs =
            inputs.unwrap_or_else(|| Some(Err(Invalid { field: None, reason: INTERNAL_ERROR.into() })));
        let parsed =
            record.filter(|_| self.schema.is_json).map_or(0, |record| json::document_bytes(table, record));
        budget.spend(500 + 100 * self.columns.len() + bytes + 10 * parsed);
        let deadline = record.map_or(Stamp::ZERO, |record| next_expiry(table, record, now));
        if contain(|| self.replace(key, deadline, inputs, budget)).is_none() {
            self.rebuild_without(key);
        }
    }

    /// Discards the contents, which a panic may have left half changed. The empty journal makes running searches begin again.
    fn rebuild_without(&mut self, key: &[u8]) {
        self.quarantined.insert(key.into());
        *self = Index {
            quarantined: std::mem::take(&mut self.quarantined),
            rebuilds: self.rebuilds + 1,
            demand: self.demand,
            failed_searches: self.failed_searches,
            version: self.version + 1,
            ..Index::new(self.id, self.schema.clone(), self.account.take())
        };
    }

    fn replace(
        &mut self,
        key: &[u8],
        deadline: Stamp,
        inputs: Option<Result<Inputs, Invalid>>,
        budget: &mut Budget,
    ) {
        let old = self.take(key);
        let Some(inputs) = inputs else { return self.release(old, budget) };
        let key = Key::from(key);
        if deadline != Stamp::ZERO {
            self.deadlines.insert((deadline, key.clone()));
        }
        match inputs {
            Ok(inputs) if !self.is_broken() && !self.quarantined.contains(&key) => {
                self.put(old, key, deadline, inputs, budget);
            }
            other => {
                self.release(old, budget);
                self.failures.insert(key, Failure { deadline, invalid: other.err() });
            }
        }
    }

    /// Removes `key`, and returns its slot and document. The values stay in the columns, because they may not have changed.
    fn take(&mut self, key: &[u8]) -> Option<(u32, Document)> {
        if let Some((key, failure)) = self.failures.remove_entry(key) {
            self.deadlines.remove(&(failure.deadline, key));
        }
        let slot = self.slots.remove(key)?;
        let document = self.documents[slot as usize].take().expect("a key's slot has a document");
        self.deadlines.remove(&(document.deadline, document.key.clone()));
        Some((slot, document))
    }

    fn release(&mut self, old: Option<(u32, Document)>, budget: &mut Budget) {
        let Some((slot, Document { mut values, frequencies, .. })) = old else { return };
        self.statistics.remove(&frequencies);
        budget.spend(frequencies.work());
        for (field, value) in values.iter_mut().enumerate() {
            self.set(slot, field, value, Input::Missing, budget);
        }
        self.free.push(slot);
        self.record_change(slot);
    }

    /// Replaces the value of one field. Returns false if it has certainly not changed.
    fn set(&mut self, slot: u32, field: usize, value: &mut Value, input: Input, budget: &mut Budget) -> bool {
        if matches!((&*value, &input), (Value::Missing, Input::Missing)) {
            return false;
        }
        if let (
            Value::Terms { first, is_plain, is_only: true, .. },
            Input::Strings { strings, is_plain: new },
        ) = (&*value, &input)
            && is_plain == new
            && matches!(&strings[..], [only] if only == first)
        {
            return false;
        }
        self.sizes.remove(field, value);
        if let Column::Terms(dictionary) = &mut self.columns[field] {
            value.terms().iter().for_each(|term| dictionary.remove(slot, term));
            budget.spend(200 * value.terms().len());
        }
        let absent = if matches!(input, Input::Null) { Value::Null } else { Value::Missing };
        *value = match (input, &mut self.columns[field]) {
            (Input::Strings { strings, is_plain }, Column::Terms(dictionary)) => {
                let mut terms = Vec::new();
                for_each_term(&self.schema.fields[field], &strings, |term| {
                    terms.push(dictionary.add(slot, term))
                });
                budget.spend(200 * terms.len());
                let first = terms.first().filter(|term| **term == strings[0]).unwrap_or(&strings[0]).clone();
                Value::Terms { first, is_plain, is_only: strings.len() == 1, terms: terms.into() }
            }
            (Input::Numbers(numbers), _) => Value::Numbers(numbers.into()),
            (Input::Vector(vector), Column::Vectors(vectors)) => {
                vectors.set(slot, Some(vector));
                Value::Vector
            }
            (_, Column::Vectors(vectors)) => {
                vectors.set(slot, None);
                absent
            }
            _ => absent,
        };
        self.sizes.add(field, value);
        true
    }

    fn put(
        &mut self,
        old: Option<(u32, Document)>,
        key: Key,
        deadline: Stamp,
        inputs: Inputs,
        budget: &mut Budget,
    ) {
        let old = old.map(|(slot, document)| (slot, document.values, document.frequencies));
        let (slot, mut values, mut frequencies) = old.unwrap_or_else(|| {
            let slot = self.free.pop().unwrap_or_else(|| {
                self.documents.push(None);
                self.slot_end() - 1
            });
            (slot, inputs.values.iter().map(|_| Value::Missing).collect(), Frequencies::default())
        });
        let mut has_new_text = false;
        for (field, input) in inputs.values.into_iter().enumerate() {
            let is_new = self.set(slot, field, &mut values[field], input, budget);
            has_new_text |= is_new && self.schema.fields[field].is_searched_text();
            #[cfg(test)]
            super::tests::failures::inject("insert", &key);
        }
        if has_new_text && level::METERING <= self.schema.level {
            let old = std::mem::replace(&mut frequencies, Frequencies::of(self, &values));
            self.statistics.add(&frequencies);
            self.statistics.remove(&old);
            budget.spend(frequencies.work() + old.work());
        }
        self.slots.insert(key.clone(), slot);
        self.documents[slot as usize] =
            Some(Document { key, deadline, values, frequencies, sort_keys: inputs.sort_keys });
        self.record_change(slot);
    }

    fn record_change(&mut self, slot: u32) {
        if self.journal.len() == self.documents.len().clamp(JOURNAL_MIN, JOURNAL_MAX) {
            self.journal.pop_front();
        }
        self.journal.push_back(slot);
        self.version += 1;
    }
}

impl Value {
    pub fn terms(&self) -> &[Term] {
        if let Value::Terms { terms, .. } = self { terms } else { &[] }
    }
}

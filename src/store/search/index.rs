//! [`Index`]: the contents of one index, derived from the records.
//!
//! Each document has a *slot*, a small number that is reused. Slots depend on a replica's history, so no reply may depend on them.

use super::Budget;
use super::cost::Sizes;
use super::dictionary::{Dictionary, Term};
use super::schema::{FieldKind, Schema};
use super::source::{Input, Source};
use super::vectors::Vectors;
use crate::named::records::is_hidden;
use crate::table::Table;
use quorate_core::base::Stamp;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

/// A search that has missed more changes than this begins again.
const JOURNAL_MAX: usize = 16 << 10;

pub(super) type Key = Arc<[u8]>;

pub(super) struct Index {
    /// Tells an index from an earlier one of the same name.
    pub id: u64,
    pub schema: Schema,
    pub slots: BTreeMap<Key, u32>,
    documents: Vec<Option<Document>>,
    free: Vec<u32>,
    /// One for each field.
    columns: Vec<Column>,
    /// The documents that cannot be indexed, with their deadlines and the reasons.
    pub failures: BTreeMap<Key, (Stamp, String)>,
    /// Of documents and failures. An expired record is invisible long before the table reports its removal.
    deadlines: BTreeSet<(Stamp, Key)>,
    /// The first bucket that the initial scan has not read.
    next_bucket: usize,
    /// The slots of the latest changes, by which a running search catches up.
    journal: VecDeque<u32>,
    /// The number of changes so far.
    pub version: u64,
    pub sizes: Sizes,
}

pub(super) struct Document {
    pub key: Key,
    deadline: Stamp,
    /// One for each field.
    pub values: Box<[Value]>,
}

pub(super) enum Value {
    Missing,
    /// See [`Input::Terms`].
    Terms {
        first: Term,
        is_plain: bool,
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
    pub fn new(id: u64, schema: Schema) -> Index {
        let column = |at: usize| match schema.fields[at].kind {
            FieldKind::Tag { .. } | FieldKind::Text { .. } => {
                Column::Terms(Dictionary::new(schema.stemming(at)))
            }
            FieldKind::Numeric => Column::Numbers,
            FieldKind::Vector(options) => Column::Vectors(Box::new(Vectors::new(options))),
        };
        Index {
            id,
            columns: (0..schema.fields.len()).map(column).collect(),
            schema,
            slots: BTreeMap::new(),
            documents: Vec::new(),
            free: Vec::new(),
            failures: BTreeMap::new(),
            deadlines: BTreeSet::new(),
            next_bucket: 0,
            journal: VecDeque::new(),
            version: 0,
            sizes: Sizes::default(),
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

    /// Continues the initial scan and removes expired documents. Returns true when both are done.
    pub fn build(&mut self, table: &Table, now: Stamp, budget: &mut Budget) -> bool {
        while self.next_bucket < table.bucket_count() {
            if budget.is_spent() {
                return false;
            }
            let bucket = table.bucket(self.next_bucket);
            self.next_bucket += 1;
            budget.spend(5 + 100 * bucket.len());
            for record in bucket {
                if self.schema.covers(record.key()) && !is_hidden(record.key()) {
                    self.update(table, now, record.key(), budget);
                }
            }
        }
        while let Some((_, key)) = self.deadlines.first().filter(|(deadline, _)| *deadline <= now).cloned() {
            if budget.is_spent() {
                return false;
            }
            self.update(table, now, &key, budget);
        }
        true
    }

    /// Reads the record of `key` again.
    pub fn update(&mut self, table: &Table, now: Stamp, key: &[u8], budget: &mut Budget) {
        let record = table.find(table.place(key), key).filter(|record| !record.is_expired(now));
        let source = record.and_then(|record| Source::of(table, record, &self.schema));
        let mut bytes = 0;
        let inputs = source.map(|source| source.inputs(&self.schema, &mut bytes));
        let parsed = record.filter(|_| self.schema.is_json).map_or(0, |record| record.longest());
        budget.spend(500 + 100 * self.columns.len() + 30 * bytes + 10 * parsed);
        let slot = self.take(key, budget);
        let deadline = record.map_or(Stamp::ZERO, |record| record.deadline);
        let Some(inputs) = inputs else { return self.release(slot) };
        let key = Key::from(key);
        if deadline != Stamp::ZERO {
            self.deadlines.insert((deadline, key.clone()));
        }
        match inputs {
            Ok(inputs) => self.put(slot, key, deadline, inputs),
            Err(reason) => {
                self.release(slot);
                self.failures.insert(key, (deadline, reason));
            }
        }
    }

    /// Removes everything about `key` but its vectors, which may not have changed. Returns the slot that it had.
    fn take(&mut self, key: &[u8], budget: &mut Budget) -> Option<u32> {
        if let Some((key, (deadline, _))) = self.failures.remove_entry(key) {
            self.deadlines.remove(&(deadline, key));
        }
        let slot = self.slots.remove(key)?;
        let document = self.documents[slot as usize].take().expect("a key's slot has a document");
        self.sizes.remove(&document.values);
        for (value, column) in document.values.iter().zip(&mut self.columns) {
            if let (Value::Terms { terms, .. }, Column::Terms(dictionary)) = (value, column) {
                terms.iter().for_each(|term| dictionary.remove(slot, term));
                budget.spend(200 * terms.len());
            }
        }
        self.deadlines.remove(&(document.deadline, document.key));
        Some(slot)
    }

    fn release(&mut self, slot: Option<u32>) {
        if let Some(slot) = slot {
            self.all_vectors().for_each(|vectors| vectors.set(slot, None));
            self.free.push(slot);
            self.record_change(slot);
        }
    }

    fn put(&mut self, slot: Option<u32>, key: Key, deadline: Stamp, inputs: Vec<Input>) {
        let slot = slot.or_else(|| self.free.pop()).unwrap_or_else(|| {
            self.documents.push(None);
            self.slot_end() - 1
        });
        let value = |(input, column): (Input, &mut Column)| match (input, column) {
            (Input::Terms { first, is_plain, terms }, Column::Terms(dictionary)) => {
                let terms: Box<[Term]> = terms.iter().map(|term| dictionary.add(slot, term)).collect();
                let shared = terms.first().filter(|term| ***term == *first).cloned();
                Value::Terms { first: shared.unwrap_or_else(|| first.into()), is_plain, terms }
            }
            (Input::Numbers(numbers), _) => Value::Numbers(numbers.into()),
            (Input::Vector(vector), Column::Vectors(vectors)) => {
                vectors.set(slot, Some(&vector));
                Value::Vector
            }
            (_, Column::Vectors(vectors)) => {
                vectors.set(slot, None);
                Value::Missing
            }
            _ => Value::Missing,
        };
        let values: Box<[Value]> = inputs.into_iter().zip(&mut self.columns).map(value).collect();
        self.sizes.add(&values);
        self.slots.insert(key.clone(), slot);
        self.documents[slot as usize] = Some(Document { key, deadline, values });
        self.record_change(slot);
    }

    fn record_change(&mut self, slot: u32) {
        if self.journal.len() == JOURNAL_MAX {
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

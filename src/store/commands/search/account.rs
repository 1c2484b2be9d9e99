//! [`Account`]: what an index is charged against the memory limit.
//!
//! The charge is an estimate from the definition and the records, expired or not. It never reads the contents of the index, which
//! differ between replicas while they are built. Changing a number here needs a new feature level.
//!
//! The charges, in bytes:
//!
//! - an index: 8,192, and 1,024 for each field.
//! - a document in an index: 320, twice its key, and 48 for each field of the schema.
//! - a text, or a list of tags of more than 256 bytes: 192, and 32 for each byte.
//! - a tag: 192, and 2 for each byte; in a JSON array 3, or 8 if it is escaped.
//! - a number: 32.
//! - a vector: 32 + 4 × `DIM`; with a graph twice that, and 768 + 128 × `M`; for `FLOAT64`, 64 + 8 × `DIM` more.
//!
//! Prose takes less than its charge, and short words that never repeat take more. A graph takes about half of its charge, and keeps up to
//! as many deleted nodes as live ones.
//!
//! - In a transaction, the charges of hash commands may pass the limit by a quarter and 16 MiB. A step beyond that fails.
//! - At `FT.CREATE` and after a restart, the group's writes wait while the charge is added up in short steps. Reaching level 4 does that
//!   once, in one piece.
//! - If a group's indexes grow beyond both `maxmemory` and 256 MiB plus 32 times its records, a replica builds only those that commands
//!   read.

use super::Budget;
use super::containment::contain;
use super::schema::{Field, FieldKind, Schema, VectorOptions};
use super::source::INDEXED_BYTES_MAX;
use crate::commands::types::blob::Value;
use crate::commands::types::hashes::Hash;
use crate::commands::types::json::{self, Json};
use crate::table::Table;
use crate::table::hidden::is_hidden;
use crate::table::record::Record;
use quorate_core::base::{Stamp, level};
use std::cell::OnceCell;
use std::collections::BTreeMap;

const INDEX_BYTES: u64 = 8 << 10;
const FIELD_BYTES: u64 = 1 << 10;
const DOCUMENT_BYTES: u64 = 320;
/// A document has a cell for each field, with a value or not.
const CELL_BYTES: u64 = 48;
/// A word or a tag that no other document has.
const TERM_BYTES: u64 = 192;
/// Text is charged by its length, so that a small write to a large hash reads no text.
const BYTES_PER_TEXT_BYTE: u64 = 32;
const COUNTED_TAG_BYTES_MAX: usize = 256;
const NUMBER_BYTES: u64 = 32;
const GRAPH_NODE_BYTES: u64 = 768;
const GRAPH_LINK_BYTES: u64 = 64;
/// `INDEXED_BYTES_MAX` limits what a document can add to an index.
const DOCUMENT_BYTES_MAX: u64 = 128 << 20;

const DOCUMENT_WORK: u64 = 128;
const FIELD_WORK: u64 = 32;
/// Filling this many bytes of an index is one unit of work.
pub(super) const BYTES_PER_WORK: u64 = 8;

/// Of one document in one index, or a sum of such.
#[derive(Clone, Copy, Default, PartialEq, Debug)]
pub(crate) struct Cost {
    pub bytes: u64,
    /// The work of reading it again, which any write to it causes.
    pub work: u64,
}

impl Cost {
    /// Without any value.
    fn empty(schema: &Schema, key: &[u8]) -> Cost {
        let (fields, key) = (schema.fields.len() as u64, key.len() as u64);
        let names: usize = schema.fields.iter().map(|field| field.attribute.identifier.len()).sum();
        Cost {
            bytes: DOCUMENT_BYTES + 2 * key + CELL_BYTES * fields,
            work: DOCUMENT_WORK + FIELD_WORK * fields + (key + names as u64) / 4,
        }
    }

    /// `get` looks up a field of the hash.
    pub fn of_hash<'a>(schema: &Schema, key: &[u8], get: impl Fn(&[u8]) -> Option<&'a [u8]>) -> Cost {
        let (empty, mut bytes, mut len) = (Cost::empty(schema, key), 0, 0);
        for field in &schema.fields {
            if let Some(stored) = get(&field.attribute.identifier) {
                let value = Value::of(stored, level::GROUPS);
                (bytes, len) = (bytes + value_bytes(field, value), len + value.len());
            }
        }
        Cost {
            bytes: empty.bytes + bytes.min(DOCUMENT_BYTES_MAX),
            work: empty.work + len.min(INDEXED_BYTES_MAX) as u64 / 16,
        }
    }

    /// `len` is the length of the document's text.
    pub fn of_json(schema: &Schema, key: &[u8], root: &Json, len: usize) -> Cost {
        let (empty, mut bytes, mut visits) = (Cost::empty(schema, key), 0, 0);
        // A path that panics does so on every replica, and fails the document when it is indexed.
        contain(|| {
            for field in &schema.fields {
                let Some(path) = &field.attribute.path else { continue };
                let Some(selected) = path.select_counted(root, &mut visits) else { return };
                for value in selected {
                    bytes += json_bytes(field, value);
                    if DOCUMENT_BYTES_MAX <= bytes {
                        return;
                    }
                }
            }
        });
        let bytes = bytes.min(DOCUMENT_BYTES_MAX);
        Cost { bytes: empty.bytes + bytes, work: empty.work + (len / 4 + 4 * visits) as u64 + bytes / 64 }
    }
}

/// What a value adds to the index of a field.
pub(super) fn value_bytes(field: &Field, value: Value<'_>) -> u64 {
    let len = value.len() as u64;
    match (field.kind, value) {
        _ if INDEXED_BYTES_MAX < value.len() => 0,
        (FieldKind::Numeric, _) => NUMBER_BYTES,
        (FieldKind::Geo, _) => 2 * NUMBER_BYTES,
        (FieldKind::Vector(options), _) => vector_bytes(&options, value.len()),
        (FieldKind::Tag { separator: None }, _) => TERM_BYTES + 2 * len,
        (FieldKind::Tag { separator: Some(separator) }, Value::Inline(tags))
            if tags.len() <= COUNTED_TAG_BYTES_MAX =>
        {
            TERM_BYTES * tags.split(|byte| *byte == separator).count() as u64 + 2 * len
        }
        _ => TERM_BYTES + BYTES_PER_TEXT_BYTE * len,
    }
}

fn json_bytes(field: &Field, value: &Json) -> u64 {
    let scalar =
        |value: &Json| value_bytes(field, Value::Inline(value.as_str().unwrap_or_default().as_bytes()));
    match (value, field.kind) {
        (Json::Array(values), FieldKind::Vector(options)) => vector_bytes(&options, values.len()),
        (Json::Array(values), FieldKind::Tag { .. }) => {
            // The array's text is kept as its sort key, and an escape has up to six bytes.
            let text = values.iter().filter_map(Json::as_str).flat_map(str::bytes);
            let escaped = text.map(|byte| if matches!(byte, ..b' ' | b'"' | b'\\') { 6 } else { 1 });
            values.iter().map(scalar).chain(escaped).sum()
        }
        (Json::Array(values), _) => values.iter().map(scalar).sum(),
        _ => scalar(value),
    }
}

fn vector_bytes(options: &VectorOptions, values_max: usize) -> u64 {
    let vector = NUMBER_BYTES + 4 * options.dimensions.min(values_max) as u64;
    let node = vector + GRAPH_NODE_BYTES + 2 * options.m as u64 * GRAPH_LINK_BYTES;
    let doubles = if options.is_double { 2 * vector } else { 0 };
    vector + doubles + if options.has_graph() { node } else { 0 }
}

/// A record, parsed at most once for all indexes.
pub(super) struct Stored<'a> {
    table: &'a Table,
    record: Option<&'a Record>,
    json: OnceCell<Option<Json>>,
}

impl<'a> Stored<'a> {
    pub fn new(table: &'a Table, record: Option<&'a Record>) -> Stored<'a> {
        Stored { table, record, json: OnceCell::new() }
    }

    pub fn parsed_bytes(&self) -> usize {
        self.json.get().and(self.record).map_or(0, |record| json::document_bytes(self.table, record))
    }

    /// Its cost under `key`. `None` if it is not of the schema's type.
    pub fn cost(&self, schema: &Schema, key: &[u8]) -> Option<Cost> {
        let (table, record) = (self.table, self.record?);
        if schema.is_json {
            let root = self.json.get_or_init(|| contain(|| json::document(table, record))?).as_ref()?;
            Some(Cost::of_json(schema, key, root, json::document_bytes(table, record)))
        } else {
            Hash::of(table, record, Stamp::ZERO).map(|hash| Cost::of_hash(schema, key, |name| hash.get(name)))
        }
    }
}

#[derive(PartialEq, Debug)]
pub(crate) struct Account {
    documents: BTreeMap<Box<[u8]>, Cost>,
    /// Invariant: the cost of the empty index plus that of `documents`.
    pub total: Cost,
    /// The first bucket that the initial scan has not read.
    next_bucket: usize,
}

impl Account {
    pub fn new(schema: &Schema) -> Account {
        let bytes = INDEX_BYTES + FIELD_BYTES * schema.fields.len() as u64;
        Account { documents: BTreeMap::new(), total: Cost { bytes, work: 0 }, next_bucket: 0 }
    }

    pub fn document_count(&self) -> usize {
        self.documents.len()
    }

    pub fn bytes_of(&self, key: &[u8]) -> u64 {
        self.documents.get(key).map_or(0, |cost| cost.bytes)
    }

    pub fn set(&mut self, key: &[u8], cost: Option<Cost>) {
        let old = match cost {
            Some(cost) => self.documents.insert(key.into(), cost),
            None => self.documents.remove(key),
        };
        let (old, new) = (old.unwrap_or_default(), cost.unwrap_or_default());
        self.total.bytes = self.total.bytes + new.bytes - old.bytes;
        self.total.work = self.total.work + new.work - old.work;
    }

    /// Continues the initial scan. Returns true when it is complete, or when the total exceeds `bytes_max`.
    pub fn scan(&mut self, schema: &Schema, table: &Table, bytes_max: u64, budget: &mut Budget) -> bool {
        while self.next_bucket < table.bucket_count() && self.total.bytes <= bytes_max {
            if budget.is_spent() {
                return false;
            }
            let bucket = table.bucket(self.next_bucket);
            self.next_bucket += 1;
            budget.spend(5 + 100 * bucket.len());
            for record in
                bucket.iter().filter(|record| schema.covers(record.key()) && !is_hidden(record.key()))
            {
                let cost = Stored::new(table, Some(table.load(record))).cost(schema, record.key());
                budget.spend(cost.map_or(0, |cost| cost.work as usize * if schema.is_json { 20 } else { 2 }));
                self.set(record.key(), cost);
            }
        }
        true
    }
}

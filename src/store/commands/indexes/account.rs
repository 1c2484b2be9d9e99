//! [`Account`]: the bytes that a search index is charged against the memory limit.
//!
//! The charge is an estimate from the definition and the records, expired or not. It never reads the contents
//! of the index, which differ between replicas while they are built. Changing a number here needs a new
//! feature level.
//!
//! | bytes for | from level 5 on | at level 4 |
//! |---|---|---|
//! | an index | 8,192, and 1,024 for each field | the same |
//! | a document | 208, its key, and 8 for each field | 320, twice its key, and 48 for each field |
//! | a text | 32, and 1 for each byte | 192, and 32 for each byte |
//! | a tag | 32, and 2 for each byte | 192, and 2 for each byte; in a list of over 256 bytes, like a text |
//! | `SORTABLE` on either | 48, and 2 for each byte more | nothing |
//! | a number | 32 | the same |
//! | a vector | 24 + `DIM` | 32 + 4 × `DIM`; for `FLOAT64`, three times that |
//! | its node in a graph | 16 + 8 × `M` | 800 + 4 × `DIM` + 128 × `M` |
//!
//! Words and tags that never repeat take more than their charge. `store.ram_bytes` limits what indexes really
//! take.
//!
//! From level 5 on, the size of a record gives an upper *bound* of its charge. After `FT.CREATE` or a
//! restart, a document that would be slow to read counts with that bound at first. A write that fits with the
//! bounds also fits with the exact charges, and no write is refused before the bounds have been replaced by
//! exact charges.
//!
//! - In a transaction, the charges of hash commands may exceed the limit by a quarter and 16 MiB. A command
//!   beyond that fails.
//! - If a group's indexes grow beyond both `maxmemory` and 256 MiB plus 32 times its records, a replica
//!   builds only the indexes that commands read.

use super::Budget;
use super::containment::contain;
use super::excess::{self, INDEXED_BYTES_MAX};
use super::index::Index;
use super::schema::{Field, FieldKind, Schema, VectorOptions};
use super::source::Source;
use crate::commands::views::blob::Value;
use crate::commands::views::hash::Hash;
use crate::commands::views::json::{self, Json};
use crate::table::Table;
use crate::table::record::{Record, View};
use quorate_core::base::{Stamp, level};
use std::cell::OnceCell;
use std::collections::{BTreeMap, BTreeSet};

const INDEX_BYTES: u64 = 8 << 10;
const FIELD_BYTES: u64 = 1 << 10;
const DOCUMENT_BYTES: u64 = 320;
/// The charge for each field of a document, whether it has a value or not.
const CELL_BYTES: u64 = 48;
/// The charge for a word or a tag, assuming that no other document has it.
const TERM_BYTES: u64 = 192;
/// Text is charged by its length, so that a small write to a large hash reads no text.
const BYTES_PER_TEXT_BYTE: u64 = 32;
const COUNTED_TAG_BYTES_MAX: usize = 256;
const NUMBER_BYTES: u64 = 32;
const GRAPH_NODE_BYTES: u64 = 768;
const GRAPH_LINK_BYTES: u64 = 64;
/// The highest charge for the values of one document. It can be capped because `INDEXED_BYTES_MAX` limits
/// what a document adds to an index.
const DOCUMENT_BYTES_MAX: u64 = 128 << 20;

/// The lower charges that apply from `level::V5` on.
mod compact {
    pub const DOCUMENT_BYTES: u64 = 208;
    pub const CELL_BYTES: u64 = 8;
    pub const TERM_BYTES: u64 = 32;
    pub const SORT_KEY_BYTES: u64 = 48;
    pub const ROW_BYTES: u64 = 24;
    pub const NODE_BYTES: u64 = 16;
    /// Besides a fixed amount for each field, a document's values are charged at most this many times their length.
    pub const FACTOR_MAX: u64 = 4;
}

/// The work of indexing a document, and the further work for each field, besides that for their values.
const DOCUMENT_WORK: u64 = 128;
const FIELD_WORK: u64 = 32;
/// Filling this many bytes of an index is one unit of work.
pub(crate) const BYTES_PER_WORK: u64 = 8;

/// The cost of one document in one index.
#[derive(Clone, Copy, Default, PartialEq, Debug)]
pub(crate) struct Cost {
    pub bytes: u32,
    /// The work of indexing the document again, which any write to it causes. It is `BOUND` if `bytes` is
    /// only an upper bound.
    pub work: u32,
}

/// The value of `Cost::work` that marks `Cost::bytes` as only an upper bound.
const BOUND: u32 = u32::MAX;

impl Cost {
    /// `bytes` and `work` are the cost of the document's values. This adds the fixed cost of a document.
    fn new(schema: &Schema, key: &[u8], bytes: u64, work: u64) -> Cost {
        let (fields, key) = (schema.fields.len() as u64, key.len() as u64);
        let names: usize = schema.fields.iter().map(|field| field.attribute.identifier.len()).sum();
        let empty = match schema.is_compact {
            true => compact::DOCUMENT_BYTES + key + compact::CELL_BYTES * fields,
            false => DOCUMENT_BYTES + 2 * key + CELL_BYTES * fields,
        };
        let [bytes, work] = [
            empty + bytes.min(DOCUMENT_BYTES_MAX),
            DOCUMENT_WORK + FIELD_WORK * fields + (key + names as u64) / 4 + work,
        ];
        Cost { bytes: bytes.min(u32::MAX.into()) as u32, work: work.min((BOUND - 1).into()) as u32 }
    }

    /// `len` is the length of a JSON document's text.
    pub(super) fn of(schema: &Schema, key: &[u8], source: &Source<'_>, len: usize) -> Cost {
        match source {
            Source::Hash(hash, _) => Cost::of_hash(schema, key, |name| hash.get(name)),
            Source::Json(root) => Cost::of_json(schema, key, root, len),
        }
    }

    /// `get` looks up a field of the hash.
    pub fn of_hash<'a>(schema: &Schema, key: &[u8], get: impl Fn(&[u8]) -> Option<&'a [u8]>) -> Cost {
        let (mut bytes, mut len) = (0, 0);
        for field in &schema.fields {
            if let Some(stored) = get(&field.attribute.identifier) {
                let value = Value::of(stored, level::V3);
                (bytes, len) = (bytes + value_bytes(schema, field, value), len + value.len());
            }
        }
        Cost::new(schema, key, bytes, len.min(INDEXED_BYTES_MAX) as u64 / 16)
    }

    /// `len` is the length of the document's text.
    pub fn of_json(schema: &Schema, key: &[u8], root: &Json, len: usize) -> Cost {
        let (mut bytes, mut visits) = (0, 0);
        // A path that panics does so on every replica, and makes the document fail when it is indexed.
        contain(|| {
            for field in &schema.fields {
                let Some(path) = &field.attribute.path else { continue };
                let Some(selected) = path.select_counted(root, &mut visits) else { return };
                for value in selected {
                    bytes += json_bytes(schema, field, value);
                    if DOCUMENT_BYTES_MAX <= bytes {
                        return;
                    }
                }
            }
        });
        let work = (len / 4 + 4 * visits) as u64 + bytes.min(DOCUMENT_BYTES_MAX) / 64;
        Cost::new(
            schema,
            key,
            if schema.is_compact { bytes.min(bytes_max(schema, len as u64)) } else { bytes },
            work,
        )
    }

    /// An upper bound of the charge, for a record that would take long to read. `None` for other records.
    fn bound(schema: &Schema, table: &Table, record: &Record) -> Option<Cost> {
        let len = match record.cached_view() {
            None => record.weight(),
            Some(_) if !table.may_have_many_documents() && !table.storage.has_cold() => return None,
            Some(View::Object(..)) => json::document_bytes(table, record) as u64,
            Some(View::Collection(collection)) if 0 < collection.page_bytes() && table.storage.has_cold() => {
                DOCUMENT_BYTES_MAX
            }
            Some(_) => return None,
        };
        let len = if schema.is_json { len } else { len * schema.repeats_max() };
        Some(Cost { work: BOUND, ..Cost::new(schema, record.key(), bytes_max(schema, len), 0) })
    }
}

/// The most that values of this total length are charged from `level::V5` on.
fn bytes_max(schema: &Schema, len: u64) -> u64 {
    let fixed = |field: &Field| match field.kind {
        FieldKind::Vector(options) => vector_bytes(schema, &options, 0),
        _ => compact::TERM_BYTES + compact::SORT_KEY_BYTES,
    };
    schema.fields.iter().map(fixed).sum::<u64>() + compact::FACTOR_MAX * len
}

/// The charge for one value of a field.
pub(crate) fn value_bytes(schema: &Schema, field: &Field, value: Value<'_>) -> u64 {
    let len = value.len() as u64;
    let sort_key = || if field.has("SORTABLE") { compact::SORT_KEY_BYTES + 2 * len } else { 0 };
    match (field.kind, value) {
        _ if INDEXED_BYTES_MAX < value.len() => 0,
        (FieldKind::Numeric, _) => NUMBER_BYTES,
        (FieldKind::Geo, _) => 2 * NUMBER_BYTES,
        (FieldKind::Vector(options), _) => vector_bytes(schema, &options, value.len()),
        (FieldKind::Text { .. }, _) if schema.is_compact => compact::TERM_BYTES + len + sort_key(),
        // A tag. The surcharge for `SORTABLE` is capped, so that no charge is higher than at level 4.
        _ if schema.is_compact => {
            compact::TERM_BYTES + 2 * len + sort_key().min(TERM_BYTES - compact::TERM_BYTES)
        }
        (FieldKind::Tag { separator: None }, _) => TERM_BYTES + 2 * len,
        (FieldKind::Tag { separator: Some(separator) }, Value::Inline(tags))
            if tags.len() <= COUNTED_TAG_BYTES_MAX =>
        {
            TERM_BYTES * tags.split(|byte| *byte == separator).count() as u64 + 2 * len
        }
        _ => TERM_BYTES + BYTES_PER_TEXT_BYTE * len,
    }
}

fn json_bytes(schema: &Schema, field: &Field, value: &Json) -> u64 {
    let scalar = |value: &Json| {
        value_bytes(schema, field, Value::Inline(value.as_str().unwrap_or_default().as_bytes()))
    };
    match (value, field.kind) {
        (Json::Array(values), FieldKind::Vector(options)) => vector_bytes(schema, &options, values.len()),
        (Json::Array(values), FieldKind::Tag { .. }) if !schema.is_compact => {
            let text = values.iter().filter_map(Json::as_str).flat_map(str::bytes);
            let escaped = text.map(|byte| if matches!(byte, ..b' ' | b'"' | b'\\') { 6 } else { 1 });
            values.iter().map(scalar).chain(escaped).sum()
        }
        (Json::Array(values), _) => values.iter().map(scalar).sum(),
        _ => scalar(value),
    }
}

fn vector_bytes(schema: &Schema, options: &VectorOptions, values_max: usize) -> u64 {
    let (values, m) = (options.dimensions.min(values_max) as u64, options.m as u64);
    if schema.is_compact {
        return compact::ROW_BYTES
            + values
            + if options.has_graph() { compact::NODE_BYTES + 8 * m } else { 0 };
    }
    let vector = NUMBER_BYTES + 4 * values;
    let node = vector + GRAPH_NODE_BYTES + 2 * m * GRAPH_LINK_BYTES;
    let doubles = if options.is_double { 2 * vector } else { 0 };
    vector + doubles + if options.has_graph() { node } else { 0 }
}

/// A record, parsed at most once for all indexes.
pub(crate) struct Stored<'a> {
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

    /// Whether the record exceeds one of the limits in `excess`.
    pub fn exceeds(&self, schema: &Schema) -> bool {
        self.record.is_some_and(|record| excess::exceeds(schema, self.table, record))
    }

    /// The record's cost if it is stored under `key`. `None` if it is not of the schema's type.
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

/// The charge of one index, and its parts by document.
#[derive(PartialEq, Debug)]
pub(crate) struct Account {
    /// The cost of each document, by a hash of its key.
    documents: BTreeMap<[u64; 2], Cost>,
    /// Invariant: the charge of the empty index plus those of `documents`.
    pub bytes: u64,
    /// Invariant: the sum of the work of `documents`, except for those that have only a bound.
    pub work: u64,
    /// The part of `bytes` that consists of upper bounds instead of exact charges.
    pub bounds: u64,
    /// Whether the index does not count against the memory limit. That is so if it was created before indexes
    /// were charged, and did not fit.
    pub is_exempt: bool,
    /// The first buckets that `Pass::Charges` and `Pass::ExactCharges` have not read.
    pub next_bucket: usize,
    pub next_exact_bucket: usize,
    /// Until the index is created, the keys of the documents that exceed one of the limits in `excess`.
    pub excessive: Option<BTreeSet<Box<[u8]>>>,
}

fn hashed(key: &[u8]) -> [u64; 2] {
    let hash = blake3::hash(key);
    [0, 1].map(|at| u64::from_le_bytes(hash.as_bytes().as_chunks().0[at]))
}

impl Account {
    pub fn new(schema: &Schema, is_exempt: bool) -> Account {
        let (documents, work, bounds, next_bucket, next_exact_bucket) = Default::default();
        let bytes = INDEX_BYTES + FIELD_BYTES * schema.fields.len() as u64;
        Account { documents, bytes, work, bounds, is_exempt, next_bucket, next_exact_bucket, excessive: None }
    }

    pub fn document_count(&self) -> usize {
        self.documents.len()
    }

    pub fn has_bounds(&self) -> bool {
        0 < self.bounds
    }

    /// The bytes that count against the limit, and the part of them that consists of upper bounds.
    pub fn counted(&self) -> [u64; 2] {
        if self.is_exempt { [0; 2] } else { [self.bytes, self.bounds] }
    }

    /// The document's bound, if the account does not have its exact charge yet.
    pub fn bound_for(&self, key: &[u8]) -> Option<u64> {
        self.documents.get(&hashed(key)).filter(|cost| cost.work == BOUND).map(|cost| cost.bytes.into())
    }

    /// The exact charge of a document. It reads the record if the account has only a bound.
    pub fn bytes_of(&self, schema: &Schema, table: &Table, key: &[u8]) -> u64 {
        let cost = match self.documents.get(&hashed(key)) {
            Some(Cost { work: BOUND, .. }) => {
                Stored::new(table, table.find(table.place(key), key)).cost(schema, key)
            }
            cost => cost.copied(),
        };
        cost.map_or(0, |cost| cost.bytes.into())
    }

    /// Replaces a document's cost, or removes it with `None`, and updates the sums.
    pub fn set(&mut self, key: &[u8], cost: Option<Cost>) {
        let old = match cost {
            Some(cost) => self.documents.insert(hashed(key), cost),
            None => self.documents.remove(&hashed(key)),
        };
        for (Cost { bytes, work }, sign) in [(old.unwrap_or_default(), -1), (cost.unwrap_or_default(), 1)] {
            let add = |sum: &mut u64, part: u32| *sum = sum.wrapping_add_signed(sign * i64::from(part));
            add(&mut self.bytes, bytes);
            if work == BOUND { add(&mut self.bounds, bytes) } else { add(&mut self.work, work) }
        }
    }

    pub(super) fn note_excess(&mut self, schema: &Schema, key: &[u8], stored: &Stored<'_>) {
        if let Some(keys) = &mut self.excessive {
            _ = if stored.exceeds(schema) { keys.insert(key.into()) } else { keys.remove(key) };
        }
    }

    /// Charges a record of the index's type that a scan has found. With `is_exact`, it only replaces a bound
    /// with the exact charge.
    pub fn visit(index: &mut Index, table: &Table, record: &Record, is_exact: bool, budget: &mut Budget) {
        let (key, schema) = (record.key(), &index.schema);
        budget.spend(300);
        if is_exact && index.account.as_ref().and_then(|account| account.bound_for(key)).is_none() {
            return;
        }
        if let Some(account) = index.account.as_mut().filter(|it| !is_exact && it.excessive.is_some())
            && excess::may_exceed(schema, table, record)
        {
            account.note_excess(schema, key, &Stored::new(table, Some(record)));
            budget.spend(if schema.is_json {
                10 * json::document_bytes(table, table.load(record))
            } else {
                300
            });
        }
        let bound = schema.is_compact.then(|| Cost::bound(schema, table, record)).flatten();
        let saved = bound.and_then(|_| index.saved_cost(record));
        let cost = saved.or(bound.filter(|_| !is_exact)).or_else(|| {
            let cost = Stored::new(table, Some(table.load(record))).cost(schema, key)?;
            budget.spend(cost.work as usize * if schema.is_json { 20 } else { 2 });
            Some(cost)
        });
        index.account.iter_mut().for_each(|account| account.set(key, cost));
    }
}

//! [`Index`]: the contents of one search index, derived from the records.
//!
//! Each document has a *slot*, a small number that is reused. Slots depend on a replica's history, so no
//! reply may depend on them.
//!
//! A new index is filled by a *scan* of all records. It can first *adopt* the contents of a saved or replaced
//! index, which the scan then only has to verify.

use super::Budget;
use super::account::{Account, Cost};
use super::columns::Columns;
use super::containment::contain;
use super::dictionary::Dictionary;
use super::document::{Document, Fingerprint, Key};
use super::excess::{Allowance, INDEXED_BYTES_MAX, READ_BYTES_MAX};
use super::postings::{Slots, add};
use super::schema::Schema;
use super::source::{Inputs, Invalid, Source, fingerprint};
use super::vectors::Vectors;
use crate::commands::views::hash::next_expiry;
use crate::commands::views::json;
use crate::commands::views::json::excerpt::Effort;
use crate::table::Table;
use crate::table::changes::Change;
use crate::table::prefetch::{self, GROUP_LEN, Group, Lines};
use crate::table::record::Record;
use hashbrown::HashTable;
use quorate_core::base::Stamp;
use quorate_learn::nearest::Pages;
use siphasher::sip::SipHasher13;
use std::collections::{BTreeMap, BTreeSet, VecDeque, btree_map};
use std::sync::Arc;

/// The bounds of the journal's length. Between them, it holds as many changes as there are slots. A search
/// that has missed more changes than the journal holds begins again.
const JOURNAL_MIN: usize = 1 << 10;
const JOURNAL_MAX: usize = 16 << 10;
/// After this many panics that each caused a rebuild, an index stays unusable until the node restarts.
const REBUILDS_MAX: usize = 16;
const INTERNAL_ERROR: &str = "indexing failed with an internal error; see the node's log";
/// The approximate bytes of a document besides its key, its cells and its entry in `Index::documents`.
const DOCUMENT_BYTES: usize = 96;
/// The approximate bytes of a failure, of a deadline, and of a document's entry in the account.
const FAILURE_BYTES: usize = 180;
const DEADLINE_BYTES: usize = 48;
const CHARGE_BYTES: usize = 42;

pub(crate) struct Index {
    /// Distinguishes an index from an earlier one of the same name.
    pub id: u64,
    pub schema: Arc<Schema>,
    /// What the index is charged against the memory limit. `None` below `level::V4`.
    pub account: Option<Account>,
    /// The slot of each document, by its key.
    pub slots: BTreeMap<Key, u32>,
    /// The slots that have a document.
    pub live: Slots,
    pub(super) documents: Pages<Option<Document>>,
    /// All slots are below this.
    pub slot_end: u32,
    /// The slots below `slot_end` that can be reused.
    free: Vec<u32>,
    key_bytes: usize,
    pub columns: Columns,
    /// The documents that cannot be indexed.
    pub failures: BTreeMap<Key, Failure>,
    /// The keys among `failures` that exceed one of the limits in `excess`.
    excessive: BTreeSet<Key>,
    /// The most bytes of values that the index reads from one document.
    bytes_max: usize,
    /// The documents whose insertion has panicked. They are left out until they change.
    quarantined: BTreeSet<Key>,
    /// This and `failed_searches` count panics on this replica alone.
    pub rebuilds: usize,
    pub failed_searches: usize,
    /// When documents and failures must be read again. An expired record or field is invisible long before the table reports its removal.
    deadlines: BTreeSet<(Stamp, Key)>,
    /// The first bucket that the initial scan has not read.
    pub next_bucket: usize,
    /// The adopted documents that the scan has not yet found in the records.
    pub unverified: Slots,
    /// The slots that the documents had when they were loaded, by a hash of their keys. The scans look up every
    /// key, which costs `slots` several times the cache misses. Emptied once they have ended.
    pub loaded_slots: HashTable<u32>,
    /// Whether a panic has emptied the index since the scan last checked.
    pub has_restarted: bool,
    /// Whether deleted vectors must be erased before the index is saved again.
    pub must_erase: bool,
    /// Whether the index's vector graphs have not yet caught up with the initial scan.
    pub is_new: bool,
    /// The approximate nanoseconds of work that a restart would repeat.
    pub unsaved_work: usize,
    /// The slots of the latest changes, which a running search uses to catch up.
    journal: VecDeque<u32>,
    /// The number of changes so far.
    pub version: u64,
    pub usage: IndexUsage,
}

/// Whether a command has read the index on this replica.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum IndexUsage {
    Unused,
    /// The index has been emptied to save memory, and stays empty until a command reads it.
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

/// What was read from a record.
struct Reading {
    inputs: Result<Inputs, Invalid>,
    deadline: Stamp,
    fingerprint: Fingerprint,
    cost: Cost,
    is_excessive: bool,
}

/// The hash of a key in `Index::loaded_slots`.
fn hash_of(key: &[u8]) -> u64 {
    SipHasher13::new().hash(key)
}

impl Index {
    pub fn new(id: u64, schema: Arc<Schema>, account: Option<Account>) -> Index {
        Index {
            id,
            columns: Columns::new(schema.clone()),
            schema,
            account,
            excessive: BTreeSet::new(),
            bytes_max: INDEXED_BYTES_MAX,
            quarantined: BTreeSet::new(),
            rebuilds: 0,
            failed_searches: 0,
            slots: BTreeMap::new(),
            live: Slots::new(),
            documents: Pages::new(1, 32 << 10),
            slot_end: 0,
            free: Vec::new(),
            key_bytes: 0,
            failures: BTreeMap::new(),
            deadlines: BTreeSet::new(),
            next_bucket: 0,
            unverified: Slots::new(),
            loaded_slots: HashTable::new(),
            has_restarted: false,
            must_erase: false,
            is_new: true,
            unsaved_work: 0,
            journal: VecDeque::new(),
            version: 0,
            usage: IndexUsage::Unused,
        }
    }

    #[inline]
    pub fn document(&self, slot: u32) -> Option<&Document> {
        self.documents.get(slot)?[0].as_ref()
    }
    /// The dictionary of a `TAG` or `TEXT` field.
    #[inline]
    pub fn dictionary(&self, field: usize) -> &Dictionary {
        self.columns.dictionary(field)
    }
    #[inline]
    pub fn vectors(&self, field: usize) -> Option<&Vectors> {
        self.columns.all[field].vectors.as_deref()
    }
    pub fn all_vectors(&self) -> impl Iterator<Item = &Vectors> {
        self.columns.all.iter().filter_map(|column| column.vectors.as_deref())
    }
    pub fn all_vectors_mut(&mut self) -> impl Iterator<Item = &mut Vectors> {
        self.columns.all.iter_mut().filter_map(|column| column.vectors.as_deref_mut())
    }

    /// The slots that changed after `version`. `None` if the journal no longer has them all.
    pub fn changes_since(&self, version: u64) -> Option<impl Iterator<Item = u32>> {
        let skipped = self.journal.len().checked_sub(self.version.checked_sub(version)? as usize)?;
        Some(self.journal.range(skipped..).copied())
    }

    /// Roughly the memory that the contents take now.
    pub fn resident_bytes(&self) -> u64 {
        let documents = FAILURE_BYTES * self.failures.len()
            + DOCUMENT_BYTES * self.slots.len()
            + DEADLINE_BYTES * self.deadlines.len()
            + size_of::<Option<Document>>() * self.slot_end as usize
            + CHARGE_BYTES * self.account.as_ref().map_or(0, Account::document_count);
        (documents + self.key_bytes + self.columns.bytes()) as u64
    }

    /// Empties the index until a command reads it. Returns the contents, for the caller to free.
    pub fn suspend(&mut self) -> Index {
        let empty = Index::new(self.id, self.schema.clone(), self.account.take());
        std::mem::replace(self, Index { usage: IndexUsage::Suspended, ..empty })
    }

    /// Takes over the contents of an index with the same definition. The scan then compares them with the
    /// records.
    pub fn adopt(&mut self, other: Index) {
        let mut columns = other.columns;
        columns.schema = self.schema.clone();
        *self = Index {
            id: self.id,
            schema: self.schema.clone(),
            account: self.account.take(),
            usage: self.usage,
            version: self.version + 1,
            next_bucket: 0,
            unverified: other.live.clone(),
            excessive: BTreeSet::new(),
            bytes_max: self.bytes_max,
            failures: BTreeMap::new(),
            quarantined: BTreeSet::new(),
            journal: VecDeque::new(),
            columns,
            ..other
        };
    }

    /// Applies the higher size limit of `level::V6`. The documents that the old limit has left out are
    /// marked as changed.
    pub fn raise_limit(&mut self, table: &mut Table) {
        if std::mem::replace(&mut self.bytes_max, READ_BYTES_MAX) < READ_BYTES_MAX {
            table.changes_mut().keys.extend(self.excessive.iter().map(|key| (key[..].into(), Change::Value)));
        }
    }

    /// The first document that is left out although `raise_limit` was called.
    pub fn first_excessive(&self) -> Option<&Key> {
        self.excessive.first().filter(|_| self.bytes_max == READ_BYTES_MAX)
    }

    /// Whether the index has panicked so often that it is unusable until the node restarts.
    pub fn is_broken(&self) -> bool {
        REBUILDS_MAX <= self.rebuilds
    }

    pub fn is_scanned(&self, table: &Table) -> bool {
        self.usage == IndexUsage::Suspended || self.next_bucket == table.bucket_count()
    }

    /// Whether the index has every record as of `now`, apart from the changed keys.
    pub fn is_built(&self, table: &Table, now: Stamp) -> bool {
        self.is_scanned(table) && self.outdated_key(now).is_none()
    }

    /// The keys of all valid documents, for deleting them. They are equal on all replicas, whatever has failed on this one.
    pub fn take_keys(&mut self) -> btree_map::IntoKeys<Key, u32> {
        let mut keys = std::mem::take(&mut self.slots);
        let valid = self.failures.iter().filter(|(_, failure)| failure.invalid.is_none());
        keys.extend(valid.map(|(key, _)| (key.clone(), 0)));
        if self.first_excessive().is_some() {
            keys.extend(self.excessive.iter().map(|key| (key.clone(), 0)));
        }
        keys.into_keys()
    }

    /// A key that must be read again: an adopted document that the scan has not found, or one that has
    /// expired.
    fn outdated_key(&self, now: Stamp) -> Option<&Key> {
        let expired = || self.deadlines.first().filter(|(deadline, _)| *deadline <= now).map(|(_, key)| key);
        self.unverified
            .min()
            .and_then(|slot| self.document(slot))
            .map(|document| &document.key)
            .or_else(expired)
    }

    /// After the scan, removes the documents that the scan has not found and those that have expired.
    pub fn tidy(&mut self, table: &Table, now: Stamp, budget: &mut Budget) {
        while let Some(key) = self.outdated_key(now).filter(|_| !budget.is_spent()).cloned() {
            // Drop the deadline here, because it may belong to a failure that an adopted index has forgotten.
            // `read` would not remove such a deadline.
            if self.deadlines.first().is_some_and(|(deadline, first)| *deadline <= now && *first == key) {
                self.deadlines.pop_first();
            }
            self.read(table, now, &key, budget);
        }
    }

    /// The slot of the document that was read from an equal record. `record` may be a stub whose value is on
    /// disk.
    pub fn slot_of_equal(&self, record: &Record) -> Option<u32> {
        let key = record.key();
        let is_it = |slot: &u32| self.document(*slot).is_some_and(|document| *document.key == *key);
        let loaded = (!self.loaded_slots.is_empty()).then(|| self.loaded_slots.find(hash_of(key), is_it));
        let slot = *loaded.flatten().or_else(|| self.slots.get(key))?;
        (fingerprint(record) == self.document(slot).map(|document| document.fingerprint)).then_some(slot)
    }

    /// Prefetches what `slot_of_equal` reads for these keys. A lookup misses the cache three times in a row, so
    /// each step is taken for all keys before the next.
    pub fn prefetch<'a>(keys: impl Iterator<Item = (&'a Index, &'a [u8])>) {
        let hashes: Group<_> = keys.take(GROUP_LEN).map(|(index, key)| (index, hash_of(key))).collect();
        let slots: Group<_> = hashes
            .iter()
            .filter_map(|(index, hash)| Some((index, index.loaded_slots.iter_hash(*hash).next()?)))
            .collect();
        let documents: Group<_> =
            slots.iter().filter_map(|(index, slot)| index.documents.get(**slot)).collect();
        prefetch::all(documents.iter().map(|document| Lines::of(*document)));
        documents.iter().copied().flatten().flatten().for_each(|it| Lines::of(&*it.key).prefetch_first());
    }

    /// The record's memory charge, if the index has it from an equal record.
    pub fn saved_cost(&self, record: &Record) -> Option<Cost> {
        Some(self.document(self.slot_of_equal(record)?)?.cost).filter(|cost| *cost != Cost::default())
    }

    /// Indexes or verifies a record that the scan has found.
    pub fn visit(&mut self, table: &Table, now: Stamp, record: &Record, budget: &mut Budget) {
        let Some(slot) = self.slot_of_equal(record) else {
            return self.read(table, now, record.key(), budget);
        };
        budget.spend(1000);
        self.unverified.remove(slot);
        if self.document(slot).is_some_and(|document| document.deadline != record.deadline()) {
            self.set_deadline(record);
        }
    }

    /// Whether the scan has passed the key. Otherwise its changes can wait for the scan.
    pub fn follows(&self, table: &Table, key: &[u8]) -> bool {
        self.usage != IndexUsage::Suspended && (table.place(key).bucket as usize) < self.next_bucket
    }

    /// Updates the index after a change of the record of `key`.
    pub fn update(&mut self, table: &Table, now: Stamp, key: &[u8], change: Change, budget: &mut Budget) {
        if !self.follows(table, key) {
            return;
        }
        if change == Change::Value {
            self.quarantined.remove(key);
            return self.read(table, now, key, budget);
        }
        budget.spend(500);
        match table.peek(table.place(key), key) {
            Some(record) if record.field_deadlines().is_some() => self.read(table, now, key, budget),
            Some(record) => self.set_deadline(record),
            None => {}
        }
    }

    fn set_deadline(&mut self, record: &Record) {
        let (key, new) = (record.key(), record.deadline());
        let deadline = match self.slots.get(key) {
            Some(slot) if self.document(*slot).is_some_and(|document| document.deadline == new) => None,
            Some(slot) => self.documents.get_mut(*slot)[0].as_mut().map(|document| &mut document.deadline),
            None => self.failures.get_mut(key).map(|failure| &mut failure.deadline),
        };
        if let Some(deadline) = deadline {
            let key = Key::from(key);
            self.deadlines.remove(&(std::mem::replace(deadline, new), key.clone()));
            self.deadlines.extend((new != Stamp::ZERO).then_some((new, key)));
        }
    }

    /// Reads the record of `key`, and indexes it, records it as a failure, or removes it. If updating the
    /// index panics, the index is rebuilt without this key.
    fn read(&mut self, table: &Table, now: Stamp, key: &[u8], budget: &mut Budget) {
        let (schema, before, mut allowance) = (&self.schema, budget.spent, Allowance::new(self.bytes_max));
        let record = table
            .peek(table.place(key), key)
            .filter(|record| !record.is_expired(now) && schema.takes(record));
        let reading = record.map(|record| table.load(record)).and_then(|record| {
            let mut effort = Effort::default();
            // This depends on the record alone, so a panic makes the document invalid on every replica.
            let read = contain(|| {
                let source = if schema.is_json {
                    let paths = schema.fields.iter().flat_map(|field| &field.attribute.path);
                    let excerpt = json::excerpt(table, record, paths)?;
                    effort = excerpt.effort;
                    Source::Json(excerpt.root)
                } else {
                    Source::of(table, record, schema, now)?
                };
                #[cfg(test)]
                crate::commands::search::tests::failures::inject("read", key);
                let len = json::document_bytes(table, record);
                let cost = schema.is_compact.then(|| Cost::of(schema, key, &source, len));
                Some((source.inputs(schema, &mut allowance), cost.unwrap_or_default()))
            });
            let failed =
                || Some((Err(Invalid { field: None, reason: INTERNAL_ERROR.into() }), Cost::default()));
            let (inputs, cost) = read.unwrap_or_else(failed)?;
            budget.spend(2 * allowance.bytes + 10 * effort.parsed_bytes + 4 * effort.scan_work);
            // A large document gets no fingerprint, so that a saved index cannot bring it back while entries
            // of an older feature level are replayed.
            let fingerprint = fingerprint(record).filter(|_| allowance.bytes <= INDEXED_BYTES_MAX);
            let (deadline, fingerprint) = (next_expiry(table, record, now), fingerprint.unwrap_or_default());
            Some(Reading { inputs, deadline, fingerprint, cost, is_excessive: allowance.is_exceeded })
        });
        budget.spend(500 + 100 * schema.fields.len());
        if contain(|| self.replace(key, reading, budget)).is_none() {
            self.rebuild_without(key);
        }
        self.unsaved_work = self.unsaved_work.saturating_add(budget.spent - before);
    }

    /// Discards the contents, which a panic may have left half changed. The empty journal makes running searches begin again.
    fn rebuild_without(&mut self, key: &[u8]) {
        self.quarantined.insert(key.into());
        *self = Index {
            quarantined: std::mem::take(&mut self.quarantined),
            rebuilds: self.rebuilds + 1,
            has_restarted: true,
            usage: self.usage,
            bytes_max: self.bytes_max,
            failed_searches: self.failed_searches,
            version: self.version + 1,
            ..Index::new(self.id, self.schema.clone(), self.account.take())
        };
    }

    /// Replaces whatever the index has for `key` with a document, with a failure, or with nothing if
    /// `reading` is `None`.
    fn replace(&mut self, key: &[u8], reading: Option<Reading>, budget: &mut Budget) {
        let old = self.take(key);
        let Some(Reading { inputs, deadline, fingerprint, cost, is_excessive }) = reading else {
            return self.release(old, budget);
        };
        let key = Key::from(key);
        match inputs {
            Ok(inputs) if !self.is_broken() && !self.quarantined.contains(&key) => {
                let slot =
                    old.as_ref().map(|(slot, _)| *slot).or_else(|| self.free.pop()).unwrap_or(self.slot_end);
                let old = old.map(|(_, document)| document);
                let data = self
                    .columns
                    .encode(slot, old.as_ref().map_or(&[], |old| &old.data), inputs, budget)
                    .into();
                #[cfg(test)]
                crate::commands::search::tests::failures::inject("insert", &key);
                self.put(
                    slot,
                    old,
                    Document { key, data, deadline, fingerprint, cost, length: 0, highest: 0 },
                    budget,
                );
                self.record_change(slot);
            }
            other => {
                self.release(old, budget);
                self.deadlines.extend((deadline != Stamp::ZERO).then(|| (deadline, key.clone())));
                self.excessive.extend(is_excessive.then(|| key.clone()));
                self.failures.insert(key, Failure { deadline, invalid: other.err() });
            }
        }
    }

    /// Removes `key`, and returns its slot and document. The values stay in the columns, because they may not have changed.
    fn take(&mut self, key: &[u8]) -> Option<(u32, Document)> {
        if let Some((key, failure)) = self.failures.remove_entry(key) {
            self.excessive.remove(&key);
            self.deadlines.remove(&(failure.deadline, key));
        }
        let slot = self.slots.remove(key)?;
        let document = self.documents.get_mut(slot)[0].take().expect("a key's slot has a document");
        self.deadlines.remove(&(document.deadline, document.key.clone()));
        self.unverified.remove(slot);
        self.key_bytes -= key.len();
        Some((slot, document))
    }

    /// Removes a document that `take` has returned from the columns, and frees its slot.
    fn release(&mut self, old: Option<(u32, Document)>, budget: &mut Budget) {
        let Some((slot, document)) = old else { return };
        self.columns.link(slot, [&document.data, &[]], &mut [0; 2], budget);
        self.all_vectors_mut().for_each(|vectors| vectors.set(slot, None, budget));
        self.live.remove(slot);
        self.free.push(slot);
        self.record_change(slot);
    }

    fn put(&mut self, slot: u32, old: Option<Document>, mut new: Document, budget: &mut Budget) {
        let (data, mut lengths) =
            old.as_ref().map_or((&[][..], [0; 2]), |old| (&old.data, [old.length, old.highest]));
        self.columns.link(slot, [data, &new.data], &mut lengths, budget);
        [new.length, new.highest] = lengths;
        self.insert(slot, new);
    }

    /// Stores a document that the columns have.
    fn insert(&mut self, slot: u32, new: Document) {
        self.deadlines.extend((new.deadline != Stamp::ZERO).then(|| (new.deadline, new.key.clone())));
        self.slots.insert(new.key.clone(), slot);
        (self.key_bytes, self.slot_end) = (self.key_bytes + new.key.len(), self.slot_end.max(slot + 1));
        add(&mut self.live, slot);
        self.documents.get_mut(slot)[0] = Some(new);
    }

    /// Fills the next slot of an index that is being loaded. `has_lists` says whether the dictionaries already
    /// have the document. `loaded_slots` must have space for it.
    pub fn restore(&mut self, document: Option<Document>, has_lists: bool) {
        let slot = self.slot_end;
        let Some(document) = document else {
            self.free.push(slot);
            self.slot_end += 1;
            return;
        };
        self.loaded_slots.insert_unique(hash_of(&document.key), slot, |_| unreachable!("it has space"));
        if has_lists {
            self.columns.restore(slot, &document.data, document.length);
            self.insert(slot, document);
        } else {
            self.put(slot, None, document, &mut Budget::unlimited());
        }
    }

    fn record_change(&mut self, slot: u32) {
        if self.journal.len() == (self.slot_end as usize).clamp(JOURNAL_MIN, JOURNAL_MAX) {
            self.journal.pop_front();
        }
        self.journal.push_back(slot);
        self.version += 1;
    }
}

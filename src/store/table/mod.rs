//! The hash table of all records, divided into buckets by a keyed hash of their keys.
//!
//! A key never moves to another bucket. So a bucket's number serves as a `SCAN` cursor, as a leaf of the
//! digest's Merkle tree, and as a unit of a snapshot. Every change of a record goes through [`Table`], which
//! keeps the derived state consistent: counts, deadlines and watches. It also lets a digest or snapshot in
//! progress preserve what it needs of a bucket before the bucket changes.
//!
//! A key's *mark* is the low 32 bits of its hash, and its *place* is its bucket and mark. A record's *weight*
//! is its logical size in bytes. A *cold* value is on disk only, and the table holds a *stub* that refers to
//! it.

pub(crate) mod audit;
pub(crate) mod bits;
pub(crate) mod bucket;
mod cache;
pub(crate) mod changes;
pub(crate) mod chunks;
pub(crate) mod collection;
pub(crate) mod databases;
pub(crate) mod deadlines;
pub(crate) mod delta;
pub(crate) mod digest;
pub(crate) mod extents;
pub(crate) mod fields;
pub(crate) mod footprint;
pub(crate) mod format;
pub(crate) mod hidden;
pub(crate) mod journal;
mod key_order;
pub(crate) mod lazy_free;
mod leaf_hasher;
pub(crate) mod locator;
pub(crate) mod merkle;
pub(crate) mod model;
pub(crate) mod originals;
pub(crate) mod prefetch;
pub(crate) mod read_ahead;
pub(crate) mod record;
pub(crate) mod saving;
pub(crate) mod storage;
pub(crate) mod timers;
pub(crate) mod undo;
pub(crate) mod usage;
pub(crate) mod watches;
pub(crate) mod work;

use bits::Bits;
use bucket::{Bucket, Buckets};
use changes::{Change, Changes};
use chunks::index::{Before, Index};
use collection::{Node, pages};
use deadlines::Deadlines;
use digest::Digesting;
use extents::{Extent, Extents};
use hidden::Hidden;
use lazy_free::DropQueue;
use quorate_core::base::bounds::Bounds;
use quorate_core::base::{Digest, Stamp};
use record::{CHANGED, NEW, Record, USED};
use saving::Saving;
use siphasher::sip::SipHasher13;
use std::sync::Arc;
use storage::Storage;
use timers::Timers;
use usage::Usage;
use watches::Watches;

/// A running snapshot or digest must read each bucket before it is cleared. If the table has more logical
/// bytes than this, `clear` hands all buckets over to them instead. That happens at most once, because they
/// then no longer need the live table.
const CLEARED_EACH_BYTES: u64 = 1 << 20;
/// A purge of expired records stops after this many logical bytes, because a running snapshot or digest must
/// read them first. It does not stop for this reason before `PURGED_MIN` records.
const PURGED_BYTES: u64 = 8 << 20;
const PURGED_MIN: usize = 64;

/// Returns the records of a bucket, sorted by key. Their stored order depends on the table's history, which
/// may differ between replicas with equal states, so replies must not depend on it.
pub(super) fn in_order(bucket: Bucket<'_>) -> Vec<&Record> {
    let mut records = Vec::new();
    append_in_order(bucket, &mut records);
    records
}

/// Like `in_order`, without a new allocation.
pub(super) fn append_in_order<'t>(bucket: Bucket<'t>, records: &mut Vec<&'t Record>) {
    let start = records.len();
    records.extend(bucket.iter());
    key_order::sort(&mut records[start..]);
}

/// The key of the hash function. It is the same on all replicas, and hard to guess for clients, who could
/// otherwise fill one bucket.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct HashKey(pub [u8; 16]);

impl HashKey {
    /// Derives the key from a secret or an id of the cluster.
    pub fn derive(cluster: &[u8]) -> HashKey {
        let derived = blake3::derive_key("quorate 2026-11 store bucket hash", cluster);
        HashKey(*derived.first_chunk().expect("32 bytes begin with 16"))
    }
    pub(super) fn hasher(&self) -> SipHasher13 {
        SipHasher13::new_with_key(&self.0)
    }
}

/// A fingerprint of the hash key.
pub(super) fn key_check(hasher: &SipHasher13) -> u64 {
    hasher.hash(b"quorate hash key check")
}

/// Locates a key's record by two parts of the key's hash.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub(super) struct Place {
    pub bucket: u32,
    pub mark: u32,
}

/// The records of a state.
pub(super) struct Table {
    hasher: SipHasher13,
    /// The address, length and place of the key that `remember` was given.
    hashed: Option<(usize, usize, Place)>,
    /// A hash is shifted right by this many bits to give its bucket.
    shift: u32,
    buckets: Buckets,
    /// Invariant: number of records.
    len: usize,
    /// Invariant: sum of the records' weights.
    memory: u64,
    /// Invariant: covers all records.
    extents: Extents,
    /// Invariant: the deadlines of all records that have one.
    deadlines: Deadlines,
    /// Invariant: the first deadline of a field in each hash that has one.
    field_deadlines: Deadlines,
    digesting: Digesting,
    saving: Option<Box<Saving>>,
    /// A second snapshot in progress, for a backup.
    export: Option<Box<Saving>>,
    drop_queue: DropQueue,
    /// Invariant: includes every bucket that has records. `FLUSHALL` visits only these, so it costs no more
    /// than inserting the records did.
    used: Bits,
    /// Invariant: no watched key has changed since its watch was added.
    watches: Watches,
    /// The keys that search indexes have yet to read again.
    changes: Changes,
    /// Invariant: the sum of the bytes charged to the search indexes.
    pub index_bytes: u64,
    /// Whether the table has ever held a record with fields.
    has_fields: bool,
    /// Invariant: each sum covers exactly the records with its prefix.
    usage: Usage,
    /// Invariant: counts exactly the keys outside database 0.
    pub databases: databases::Databases,
    /// Invariant: lists exactly the hidden records of `ONCE`, which deduplicates commands, and of the audit
    /// trail.
    hidden: Hidden,
    /// The index of the chunks of large values. Invariant: counts exactly the references in the records.
    blobs: Index,
    /// Invariant: lists exactly the records that have a timer.
    timers: Timers,
    /// Invariant: lists exactly the pages of collections and their owners.
    pages: pages::Index,
    /// Set while a resize copies the table. `clear` ends it.
    pub journal: Option<Box<journal::Journal>>,
    pub storage: Storage,
    /// The changes since the last snapshot. `None` if the next snapshot must be a full one.
    delta: Option<Box<delta::Delta>>,
    /// The old records that a rollback to a savepoint needs.
    undo: undo::Undo,
}

/// How a change uses the record's old value.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Access {
    Edit,
    Replace,
    /// Only the deadline changes.
    Deadline,
}

impl Table {
    /// Creates an empty table with `2^bits` buckets.
    pub fn new(key: HashKey, bits: u32) -> Table {
        assert!((1..=24).contains(&bits), "between 2 and 2^24 buckets");
        Table {
            hasher: key.hasher(),
            hashed: None,
            shift: 64 - bits,
            buckets: Buckets::new(bits),
            len: 0,
            memory: 0,
            extents: Extents::new(Bounds::new(key.hasher(), bits)),
            deadlines: Deadlines::default(),
            field_deadlines: Deadlines::default(),
            digesting: Digesting::new(1 << bits),
            saving: None,
            export: None,
            drop_queue: DropQueue::default(),
            used: Bits::new(1 << bits),
            watches: Watches::default(),
            changes: Changes::default(),
            index_bytes: 0,
            has_fields: false,
            usage: Usage::default(),
            databases: Default::default(),
            hidden: Hidden::default(),
            blobs: Index::default(),
            timers: Timers::default(),
            pages: pages::Index::default(),
            journal: None,
            storage: Storage::default(),
            delta: None,
            undo: Default::default(),
        }
    }

    /// Hashes `key` to its bucket and its mark within the bucket.
    #[inline]
    pub fn place(&self, key: &[u8]) -> Place {
        match self.hashed {
            Some((address, len, place)) if (address, len) == (key.as_ptr().addr(), key.len()) => place,
            _ => self.hash(key),
        }
    }
    /// Caches the place of this exact slice, so that `place` need not hash it again. The caller must pass
    /// `None` before the key's bytes change or are freed.
    #[inline]
    pub fn remember(&mut self, key: Option<(&[u8], Place)>) {
        self.hashed = key.map(|(key, place)| (key.as_ptr().addr(), key.len(), place));
    }
    #[inline(never)]
    fn hash(&self, key: &[u8]) -> Place {
        let hash = self.hasher.hash(key);
        Place { bucket: (hash >> self.shift) as u32, mark: hash as u32 }
    }
    /// The mark of a hash's field.
    pub fn field_mark(&self, name: &[u8]) -> u32 {
        self.hasher.hash(name) as u32
    }
    /// A fingerprint of the hash key.
    pub fn key_check(&self) -> u64 {
        key_check(&self.hasher)
    }
    pub fn bits(&self) -> u32 {
        64 - self.shift
    }
    pub fn len(&self) -> usize {
        self.len
    }
    /// The logical bytes of all records.
    pub fn memory(&self) -> u64 {
        self.memory
    }
    pub fn extents(&mut self) -> &mut Extents {
        &mut self.extents
    }
    pub fn extent(&self) -> Extent {
        self.extents.all()
    }
    pub fn bucket_count(&self) -> usize {
        1 << self.bits()
    }
    #[inline]
    pub fn bucket(&self, at: usize) -> Bucket<'_> {
        if self.used.contains(at) { self.buckets.get(at) } else { Bucket::default() }
    }
    /// All buckets with records, in order, and some without.
    pub fn used(&self) -> impl Iterator<Item = Bucket<'_>> {
        self.used.iter().map(|at| self.buckets.get(at))
    }
    /// The buckets with records, starting at `start` and wrapping around.
    pub fn buckets_around(&self, start: usize) -> impl Iterator<Item = (usize, Bucket<'_>)> {
        let numbers = self.used.from(start).chain(self.used.iter().take_while(move |at| *at < start));
        numbers.map(|at| (at, self.buckets.get(at))).filter(|(_, bucket)| 0 < bucket.len())
    }
    /// The first bucket from `start` on that can have records.
    pub fn next_used(&self, start: usize) -> Option<usize> {
        self.used.from(start).next()
    }
    /// The buckets that can have keys of a database, in order.
    pub fn buckets_of(&self, database: u8) -> impl Iterator<Item = usize> {
        let all = (database == 0).then(|| self.used.iter());
        all.into_iter().flatten().chain(self.databases.buckets(database, 0))
    }
    /// Like `keys`, for one database.
    pub fn keys_of(&self, database: u8) -> usize {
        let keys = self
            .databases
            .sizes()
            .filter(|size| database == 0 || size.0 == database)
            .map(|size| size.1 as usize)
            .sum();
        if database == 0 { self.keys() - keys } else { keys }
    }
    pub fn deadlines(&self) -> &Deadlines {
        &self.deadlines
    }
    pub fn field_deadlines(&self) -> &Deadlines {
        &self.field_deadlines
    }
    /// The hash whose field expires first.
    pub fn first_with_field_deadline(&self) -> Option<(Place, &Record)> {
        let (deadline, place) = self.field_deadlines.first()?;
        let due = self.search(place).filter(|record| record.first_field_deadline() == deadline);
        Some((place, due.min_by_key(|record| record.key())?))
    }
    pub fn hidden(&self) -> &Hidden {
        &self.hidden
    }
    pub fn timers(&self) -> &Timers {
        &self.timers
    }
    pub fn blobs(&self) -> &Index {
        &self.blobs
    }
    pub fn blobs_mut(&mut self) -> &mut Index {
        &mut self.blobs
    }
    pub fn pages(&self) -> &pages::Index {
        &self.pages
    }
    pub fn pages_mut(&mut self) -> &mut pages::Index {
        &mut self.pages
    }
    /// The number of records that clients have stored.
    pub fn keys(&self) -> usize {
        self.len - self.hidden.len() - self.hidden.audit.keys.len() - self.blobs.records()
    }
    /// The logical bytes that count against the memory limit.
    #[inline(always)]
    pub fn used_memory(&self) -> u64 {
        self.memory + self.index_bytes
            - self.hidden.audit.bytes
            - self.blobs.retired_bytes()
            - self.pages.orphan_bytes()
    }
    /// Whether reading all documents for a search index could take long. It is only a hint, and differs
    /// between replicas.
    #[inline]
    pub fn may_have_many_documents(&self) -> bool {
        self.has_fields && (1 << 20) < self.memory
    }
    #[inline]
    pub fn changes_mut(&mut self) -> &mut Changes {
        &mut self.changes
    }
    pub fn changes(&self) -> &Changes {
        &self.changes
    }
    pub fn usage(&self) -> &Usage {
        &self.usage
    }
    /// Makes `usage` track the size of the keys with these prefixes.
    pub fn track_usage(&mut self, prefixes: &[Vec<u8>]) {
        self.usage.track(prefixes, self.buckets.records());
    }
    /// Makes `usage` track the size of the keys without a deadline.
    pub fn track_lasting(&mut self) {
        self.usage.track_lasting(self.buckets.records());
    }
    /// Makes `usage` sum up these prefixes.
    pub fn select_usage(&mut self, prefixes: &[Vec<u8>]) {
        self.track_usage(prefixes);
        self.usage.select(prefixes);
    }
    pub fn watches(&self) -> &Watches {
        &self.watches
    }
    pub fn watches_mut(&mut self) -> &mut Watches {
        &mut self.watches
    }

    /// The record of `key`, expired or not.
    pub fn find(&self, place: Place, key: &[u8]) -> Option<&Record> {
        self.buckets.find(place, |record| record.key() == key).map(|record| self.load(record))
    }
    /// Like `find`, but it may return a stub.
    pub fn peek(&self, place: Place, key: &[u8]) -> Option<&Record> {
        self.buckets.find(place, |record| record.key() == key)
    }
    /// A fast path for `peek`, which finds the record only if it is in `slot`.
    #[inline(always)]
    pub fn peek_at(&self, (place, slot): (Place, usize), key: &[u8]) -> Option<&Record> {
        self.buckets.at_slot(place, slot).filter(|record| record.key() == key)
    }
    /// Returns a record of this table with its value. Blocks if the value is cold and was not prefetched.
    #[inline(always)]
    pub fn load<'t>(&'t self, record: &'t Record) -> &'t Record {
        if record.is_cold() { self.storage.load(record, |name| self.field_mark(name)) } else { record }
    }
    /// Like `load` for a stub, but the table does not keep the loaded record.
    pub fn copy(&self, stub: &Record) -> Record {
        self.storage.inflate(stub, |name| self.field_mark(name))
    }

    /// The records whose keys hash to this place. Like those of a bucket, they may be stubs.
    #[inline]
    pub fn search(&self, place: Place) -> impl Iterator<Item = &Record> {
        self.buckets.at(place)
    }

    /// Changes the record of `key`, if there is one. `change` must not alter the key.
    pub fn update<R>(
        &mut self,
        place: Place,
        key: &[u8],
        change: impl FnOnce(&mut Record) -> R,
    ) -> Option<R> {
        self.update_where(place, |record| record.key() == key, false, change)
    }
    /// A fast path for `update`. Overwrites the value in place if `slot` holds this key with a string of the
    /// same length, so that no size accounting changes. Returns whether it did.
    #[inline(always)]
    pub fn overwrite(&mut self, (place, slot): (Place, usize), key: &[u8], value: &[u8]) -> bool {
        self.touch(place);
        let Some(record) = self.buckets.in_slot(place, slot) else { return false };
        if self.undo.is_active() || !record.overwrite(key, value) {
            return false;
        }
        if let Some(journal) = &mut self.journal {
            journal.note(place, key);
        }
        self.watches.changed(place);
        true
    }
    /// Tells search indexes and savepoints that the record of `key` is going to change.
    pub fn note_change(&mut self, place: Place, key: &[u8]) {
        if let Some(record) = self.buckets.find(place, |record| record.key() == key) {
            self.changes.note(record);
            if self.undo.is_active() {
                self.undo.copy(place, record, &mut self.storage);
            }
        }
    }
    /// Changes the record that `which` accepts. `is_noted` says that the command has called `note_change`.
    #[inline(always)]
    pub fn update_where<R>(
        &mut self,
        place: Place,
        which: impl Fn(&Record) -> bool,
        is_noted: bool,
        change: impl FnOnce(&mut Record) -> R,
    ) -> Option<R> {
        self.change(place, which, Access::Edit, is_noted, change)
    }
    /// Makes `key` a string if it has a record. It does not read the old value.
    pub fn replace(&mut self, place: Place, key: &[u8], value: &[u8], deadline: Stamp) -> bool {
        let set = |record: &mut Record| record.set_string(key, value, deadline);
        let Some(old) = self.change(place, |it| it.key() == key, Access::Replace, false, set) else {
            return false;
        };
        if let Some(old) = old {
            self.blobs.remove_values(&old);
            self.pages.remove(&old);
            self.drop_queue.bury_record(old);
        }
        true
    }
    /// Applies `change` to the record at `place` that `which` accepts, and updates all derived state.
    /// `is_noted` is as in `update_where`.
    #[inline(always)]
    fn change<R>(
        &mut self,
        place: Place,
        which: impl Fn(&Record) -> bool,
        access: Access,
        is_noted: bool,
        change: impl FnOnce(&mut Record) -> R,
    ) -> Option<R> {
        self.touch(place);
        let record = self.buckets.find_mut(place, which)?;
        if self.undo.is_active() && !is_noted {
            self.undo.copy(place, record, &mut self.storage);
        }
        let flags = cache::before_change(record, access, &mut self.storage, &self.hasher);
        let before = record.lengths();
        let weight = record.weight();
        let deadline = record.deadline();
        let was_plain = record.is_plain();
        let mut references = Before::default();
        let mut field_deadline = Stamp::ZERO;
        if !was_plain {
            field_deadline = record.first_field_deadline();
            self.hidden.remove(record);
            self.timers.remove(record);
            references = self.blobs.before_change(record);
            if !is_noted {
                self.changes.note(record);
            }
        }
        self.usage.count(record, -1);
        let result = change(record);
        record.set_place(place);
        cache::after_change(record, access, flags, &mut self.storage);
        cache::note_change(&mut self.delta, place);
        if let Some(journal) = &mut self.journal {
            journal.note(place, record.key());
        }
        self.usage.count(record, 1);
        if !(was_plain && record.is_plain()) {
            self.blobs.after_change(references, record);
            self.timers.add(record);
            self.hidden.add(record);
            self.field_deadlines.change(place, field_deadline, record.first_field_deadline());
        }
        self.watches.changed(place);
        let after = record.lengths();
        self.memory = self.memory - weight + record.weight();
        if deadline != record.deadline() {
            self.deadlines.change(place, deadline, record.deadline());
            self.databases.change_deadline(record, deadline);
        }
        self.extents.change(place.bucket, before, after, &self.buckets);
        Some(result)
    }

    /// Like `update` for a change of only the deadline, so that indexes need not read the record again. `change` may get a stub.
    pub fn update_deadline<R>(
        &mut self,
        place: Place,
        key: &[u8],
        change: impl FnOnce(&mut Record) -> R,
    ) -> Option<R> {
        self.changes.kind = Change::Deadline;
        let result = self.change(place, |record| record.key() == key, Access::Deadline, false, change);
        self.changes.kind = Change::Value;
        result
    }

    /// Changes a page, and returns by how much it has grown. Only the reference counts of chunks depend on a
    /// page's contents, and the caller must update them.
    pub fn update_page<R>(
        &mut self,
        place: Place,
        key: &[u8],
        change: impl FnOnce(&mut Node) -> R,
    ) -> (R, i64) {
        self.touch(place);
        let record = self.buckets.find_mut(place, |record| record.key() == key);
        let record = record.expect("a branch lists only pages that exist");
        if self.undo.is_active() {
            self.undo.copy(place, record, &mut self.storage);
        }
        let flags = cache::before_change(record, Access::Edit, &mut self.storage, &self.hasher);
        let node = record.node_mut().expect("it is a page");
        let before = node.encoded_len();
        let result = change(node);
        let growth = node.encoded_len() as i64 - before as i64;
        cache::after_change(record, Access::Edit, flags, &mut self.storage);
        cache::note_change(&mut self.delta, place);
        self.memory = self.memory.wrapping_add_signed(growth);
        self.pages.add_bytes(growth);
        (result, growth)
    }

    /// Inserts a record whose key is not in the table.
    pub fn insert(&mut self, place: Place, mut record: Record) {
        assert!(!record.is_cold() || self.storage.acquire(&record), "a stub's value is stored");
        record.set_flags(0, CHANGED | NEW | USED);
        cache::note_change(&mut self.delta, place);
        if self.undo.is_active() {
            self.undo.note_absent(place, record.key());
        }
        self.add(place, record);
    }
    /// Adds a record of a snapshot. Returns false for a stub whose value is not stored.
    pub fn insert_saved(&mut self, place: Place, mut record: Record) -> bool {
        if record.is_cold() && !(self.storage.disk.is_some() && self.storage.acquire(&record)) {
            return false;
        }
        if record.is_long()
            && !record.is_cold()
            && self.storage.may_evict()
            && self.storage.values().is_cache_full()
        {
            self.storage.store(&mut record);
            record = record.stub(place.mark, record.key(), self.storage.digest_of(&record));
        }
        self.add(place, record);
        self.storage.publish();
        true
    }
    #[inline(always)]
    fn add(&mut self, place: Place, mut record: Record) {
        debug_assert!(self.peek(place, record.key()).is_none());
        if !record.is_cold() {
            record.reclassify();
        }
        self.storage.count(&record, 1);
        self.len += 1;
        self.touch(place);
        let lengths = record.lengths();
        self.watches.changed(place);
        self.changes.note(&record);
        self.hidden.add(&record);
        if let Some(journal) = &mut self.journal {
            journal.note_replaced(place, record.key());
        }
        self.usage.count_new(&record);
        self.databases.count(place.bucket, &record, 1);
        if let Some(fields) = record.fields_mut() {
            fields.take_changes();
            self.has_fields = true;
        }
        self.blobs.add(&record);
        self.timers.add(&record);
        self.pages.add(&record);
        self.memory += record.weight();
        self.extents.key(&record);
        self.used.insert(place.bucket as usize);
        self.deadlines.change(place, Stamp::ZERO, record.deadline());
        self.field_deadlines.change(place, Stamp::ZERO, record.first_field_deadline());
        debug_assert_eq!(record.mark(), place.mark);
        self.buckets.insert(place, record);
        self.extents.change(place.bucket, (0, 0), lengths, &self.buckets);
    }

    /// Removes the record of `key`. Returns whether there was one.
    pub fn remove(&mut self, place: Place, key: &[u8]) -> bool {
        self.remove_where(place, |r| r.key() == key)
    }

    /// Removes the record of `key` and returns it.
    pub fn take(&mut self, place: Place, key: &[u8]) -> Option<Record> {
        let record = self.take_where(place, |r| r.key() == key)?;
        if self.undo.is_active() {
            self.undo.copy(place, &record, &mut self.storage);
        }
        Some(if record.is_cold() { self.copy(&record) } else { record })
    }

    /// Removes up to `count` of the records that are expired at `now`, the earliest first, and returns their
    /// number. Calls `expired` with each key.
    pub fn purge(&mut self, now: Stamp, count: usize, mut expired: impl FnMut(&[u8])) -> usize {
        let before = self.memory;
        for done in 0..count {
            if PURGED_MIN <= done && PURGED_BYTES <= before - self.memory {
                return done;
            }
            let Some((deadline, place)) = self.deadlines.first().filter(|(deadline, _)| *deadline <= now)
            else {
                return done;
            };
            let is_due = |r: &Record| r.deadline() == deadline;
            let mut due = self.search(place).filter(|r| is_due(r)).map(Record::key);
            let first = due.next().expect("every deadline is a record's");
            // If the hashes are equal too, the smaller key goes first, because the order within a bucket
            // depends on the replica's history.
            match due.min() {
                Some(other) => {
                    let key = first.min(other).to_vec();
                    expired(&key);
                    self.remove(place, &key);
                }
                None => {
                    expired(first);
                    self.remove_where(place, is_due);
                }
            }
        }
        count
    }

    /// Removes all records. Their memory is freed in later steps. A few are freed at once, so that repeated
    /// clearing cannot outrun the freeing.
    pub fn clear(&mut self) {
        self.keep_released();
        let waits = self.digesting.waits() || self.saving.as_ref().is_some_and(|saving| saving.waits());
        let waits = waits || self.export.as_ref().is_some_and(|export| export.waits());
        // Freeing a large table at once would also cause a pause. But it is deferred only if the queue is
        // empty, so that garbage cannot pile up.
        let is_dear = (waits || self.drop_queue.is_empty()) && CLEARED_EACH_BYTES < self.memory;
        let is_ordered =
            [&self.saving, &self.export].into_iter().flatten().any(|it| it.is_ordered && it.waits());
        if self.len < self.bucket_count() / 2 && !is_dear && !is_ordered {
            self.clear_each();
        } else {
            self.clear_at_once();
        }
        self.drop_queue.bury_deadlines(std::mem::take(&mut self.deadlines));
        self.drop_queue.bury_deadlines(std::mem::take(&mut self.field_deadlines));
        self.extents.clear();
        self.watches.flushed();
        self.hidden = Hidden::default();
        self.usage.clear();
        self.databases = Default::default();
        self.blobs = Index::default();
        self.timers = Timers::default();
        self.pages = pages::Index::default();
        self.storage.clear();
        self.len = 0;
        self.memory = 0;
        self.journal = None;
        self.delta = None;
    }
    /// Empties the table after a running digest or snapshot has read each bucket.
    fn clear_each(&mut self) {
        while let Some(at) = self.used.first() {
            self.used.remove(at);
            self.preserve(at, None);
        }
        for record in self.take_buckets().into_slots().flatten() {
            self.storage.release(&record);
            if self.undo.is_active() && !record.is_vacant() {
                self.discard(self.hash(record.key()), record);
            } else {
                self.drop_queue.bury_record(record);
            }
        }
    }
    fn take_buckets(&mut self) -> Buckets {
        let empty = Buckets::new(self.bits());
        std::mem::replace(&mut self.buckets, empty)
    }
    /// Empties the table by handing its buckets over to a running digest or snapshot, and then to the drop
    /// queue or a savepoint.
    fn clear_at_once(&mut self) {
        self.used = Bits::new(self.bucket_count());
        let buckets = Arc::new(self.take_buckets());
        if let Some(saving) = &mut self.saving {
            saving.freeze(&buckets);
        }
        self.digesting.freeze(&buckets);
        self.export.iter_mut().for_each(|export| export.freeze(&buckets));
        if self.undo.is_active() {
            self.undo.keep_all(buckets)
        } else {
            self.drop_queue.bury_buckets(buckets)
        }
    }

    /// Takes over the records and the drop queue of a replaced table, to free them in steps.
    pub fn inherit(&mut self, mut other: Table) {
        other.replace_export(None);
        other.abandon_saving();
        other.clear();
        if let Some(buckets) = other.digesting.thaw() {
            other.drop_queue.bury_buckets(buckets);
        }
        self.storage.inherit(&mut other.storage);
        self.drop_queue.bury_originals(other.digesting.originals);
        self.drop_queue.join(other.drop_queue);
    }
    /// Frees about `count` items that are no longer part of the state. Returns how many it freed.
    pub fn drop_step(&mut self, count: usize) -> usize {
        if self.drop_queue.is_empty() { 0 } else { self.drop_queue.step(count, &mut self.storage) }
    }

    /// Divides the buckets into `shares` subsets, and makes the next digest hash subset number `share` even
    /// if it was not written. Returns whether any bucket of that subset is in use.
    pub fn rehash(&mut self, share: usize, shares: usize) -> bool {
        let mut is_any = false;
        self.digesting.distrusted[0] = Some((share, shares));
        for at in (share..self.used.bound()).step_by(shares).filter(|at| self.used.contains(*at)) {
            self.digesting.mark(at);
            is_any = true;
        }
        is_any
    }
    /// Begins a digest of the current records. The previous digest must be finished or abandoned.
    pub fn begin_digest(&mut self) {
        self.digesting.begin(if self.storage.is_separated {
            format::Form::Stubs
        } else {
            format::Form::Whole
        });
    }
    /// The remaining work of the digest in progress, in nodes of its Merkle tree.
    pub fn digest_lacking(&self) -> usize {
        self.digesting.lacking()
    }
    /// Hashes about `budget` bytes for the digest in progress. Returns the digest once it is complete.
    pub fn digest_step(&mut self, budget: usize) -> Option<Digest> {
        let digest = self.digesting.step(&mut self.buckets, &mut self.storage, budget)?;
        if let Some(buckets) = self.digesting.thaw() {
            self.drop_queue.bury_buckets(buckets);
        }
        Some(digest)
    }

    /// Begins a snapshot of the present records.
    pub fn begin_saving(&mut self, saving: Saving) {
        assert!(self.saving.is_none(), "one snapshot at a time");
        self.saving = Some(Box::new(saving));
    }
    /// The snapshot in progress.
    pub fn saving(&mut self) -> Option<&mut Saving> {
        self.saving.as_deref_mut()
    }
    /// The logical bytes of the snapshot in progress that have not yet been taken as chunks.
    pub fn saving_lacking(&self) -> u64 {
        self.saving.as_deref().map_or(0, |saving| saving.lacking(&self.storage))
    }
    /// The bytes of snapshot chunks that are ready and not yet taken.
    pub fn saving_ready_bytes(&self) -> usize {
        self.saving.as_deref().map_or(0, Saving::ready_bytes)
    }
    /// Saves about `budget` bytes of buckets. Returns true when the snapshot is complete.
    pub fn save_step(&mut self, budget: usize) -> bool {
        let Some(saving) = &mut self.saving else { return false };
        if let Some(why) = &saving.read_ahead.failure {
            self.storage.values().fail(why);
        }
        saving.step(&mut self.buckets, &mut self.storage, budget)
    }
    /// Ends the snapshot in progress.
    pub fn abandon_saving(&mut self) {
        if let Some(saving) = self.saving.take() {
            saving.abandon(&mut self.drop_queue);
        }
    }

    /// Continues the export in progress, unless it has a chunk ready. Also returns whether it is complete.
    pub fn export_step(&mut self, budget: usize) -> Option<(&mut Saving, bool)> {
        let export = self.export.as_deref_mut()?;
        let is_complete =
            export.ready_bytes() == 0 && export.step(&mut self.buckets, &mut self.storage, budget);
        Some((export, is_complete))
    }
    /// Ends the export in progress, and begins `next`.
    pub fn replace_export(&mut self, next: Option<Saving>) {
        if let Some(previous) = std::mem::replace(&mut self.export, next.map(Box::new)) {
            previous.abandon(&mut self.drop_queue);
        }
    }

    /// Panics when an invariant does not hold.
    pub fn check(&self) {
        assert!(self.hashed.is_none() && !self.undo.is_active(), "no batch is running");
        let records = || self.used.iter().flat_map(|at| self.buckets.get(at).iter().map(move |r| (at, r)));
        assert_eq!(self.len, records().count());
        assert_eq!(self.memory, records().map(|(_, r)| r.weight()).sum::<u64>());
        for (at, record) in records() {
            let place = self.place(record.key());
            assert_eq!((at as u32, record.mark()), (place.bucket, place.mark));
        }
        assert_eq!(self.len, self.buckets.records().count());
        self.extents.check(&self.buckets);
        self.storage.check(self.buckets.records());
        let mut hidden = Hidden::default();
        records().for_each(|(_, record)| hidden.add(record));
        assert_eq!(self.hidden, hidden);
        let mut databases = databases::Databases::default();
        records().for_each(|(at, record)| databases.count(at as u32, record, 1));
        assert_eq!(self.databases, databases);
        self.usage.check(records().map(|(_, record)| record));
        self.blobs.check(records().map(|(_, record)| record));
        pages::check(self, records().map(|(_, record)| record));
        let mut timers = Timers::default();
        records().for_each(|(_, record)| timers.add(record));
        assert_eq!(self.timers, timers);
        let mut of_keys = Deadlines::default();
        let mut of_fields = Deadlines::default();
        for (at, record) in records() {
            let place = Place { bucket: at as u32, mark: record.mark() };
            of_keys.change(place, Stamp::ZERO, record.deadline());
            of_fields.change(place, Stamp::ZERO, record.first_field_deadline());
        }
        assert_eq!((&self.deadlines, &self.field_deadlines), (&of_keys, &of_fields));
    }

    /// Must be called before the records at this place change.
    #[inline(always)]
    fn touch(&mut self, place: Place) {
        if self.saving.is_some() || self.export.is_some() || self.digesting.waits() {
            self.preserve(place.bucket as usize, Some(place.mark));
        } else if 0 < self.len {
            self.digesting.mark(place.bucket as usize);
        }
    }
    /// Lets a running digest, snapshot or export preserve the records of a bucket before they change: those
    /// with this mark, or all if it is `None`.
    #[inline(never)]
    fn preserve(&mut self, at: usize, mark: Option<u32>) {
        self.digesting.before_change(at, &mut self.buckets, &mut self.storage, mark);
        // The snapshot in progress may leave the `CHANGED` flags of these records set, so the next delta must
        // visit the bucket.
        self.delta.iter_mut().for_each(|delta| _ = delta.buckets.insert(at));
        for saving in [&mut self.export, &mut self.saving].into_iter().flatten() {
            saving.before_change(at, &self.buckets, &mut self.storage, mark);
        }
    }

    fn remove_where(&mut self, place: Place, which: impl FnMut(&Record) -> bool) -> bool {
        self.take_where(place, which).map(|record| self.discard(place, record)).is_some()
    }

    /// Frees a record that has left the table, unless a savepoint needs it.
    #[inline(always)]
    fn discard(&mut self, place: Place, record: Record) {
        let unneeded = if self.undo.is_active() {
            self.undo.keep(place, record, &mut self.storage)
        } else {
            Some(record)
        };
        if let Some(record) = unneeded {
            self.drop_queue.bury_record(record);
        }
    }

    fn take_where(&mut self, place: Place, which: impl FnMut(&Record) -> bool) -> Option<Record> {
        self.touch(place);
        let record = self.buckets.remove(place, which)?;
        self.note_removal(place, &record);
        self.watches.changed(place);
        self.changes.note(&record);
        let lengths = record.lengths();
        self.hidden.remove(&record);
        if let Some(journal) = &mut self.journal {
            journal.note_replaced(place, record.key());
        }
        self.usage.count(&record, -1);
        self.databases.count(place.bucket, &record, -1);
        self.blobs.remove(&record);
        self.timers.remove(&record);
        self.len -= 1;
        self.pages.remove(&record);
        self.memory -= record.weight();
        self.extents.change(place.bucket, lengths, (0, 0), &self.buckets);
        self.deadlines.change(place, record.deadline(), Stamp::ZERO);
        self.field_deadlines.change(place, record.first_field_deadline(), Stamp::ZERO);
        Some(record)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::HashMap;

    fn table(keys: &[&str]) -> Table {
        let mut table = Table::new(HashKey([7; 16]), 8);
        for key in keys {
            let place = table.place(key.as_bytes());
            table.insert(place, Record::string(place.mark, key.as_bytes(), b"v", Stamp(5)));
        }
        table.check();
        table
    }

    /// Anyone who knows the hash key can find two such keys. Replicas would diverge if they purged different
    /// ones.
    #[test]
    fn of_two_that_expire_at_once_and_have_equal_hashes_the_smaller_key_goes_first() {
        let (empty, mut seen) = (table(&[]), HashMap::new());
        let mut pairs = (0..).filter_map(|n: u32| {
            let place = empty.place(n.to_string().as_bytes());
            seen.insert(place.mark, (place.bucket, n))
                .filter(|(b, _)| *b == place.bucket)
                .map(|(_, m)| (m, n))
        });
        let (one, other) = pairs.next().expect("there are enough");
        let (one, other) = (one.to_string(), other.to_string());
        for keys in [[&*one, &other], [&other, &one]] {
            let mut table = table(&keys);
            assert_eq!(table.purge(Stamp(9), 1, |_| ()), 1);
            table.check();
            let left = keys.map(|key| table.find(table.place(key.as_bytes()), key.as_bytes()).is_some());
            assert_eq!(left, keys.map(|key| key == one.as_str().max(&other)));
        }
    }

    #[test]
    fn clearing_a_small_table_again_and_again_leaves_nothing_to_be_dropped() {
        let (mut table, long) = (table(&["a", "b"]), vec![b'v'; 2 << 20]);
        for value in [&b"v"[..], &long, &long, &long, &long, b"v"] {
            table.clear();
            table.check();
            let place = table.place(b"c");
            table.insert(place, Record::string(place.mark, b"c", value, Stamp::ZERO));
        }
        assert_eq!((table.len(), table.drop_step(1 << 20) < 2 * 256), (1, true));
    }
}

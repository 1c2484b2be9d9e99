//! [`Undo`]: a journal of the versions that records had at a savepoint, so that the table can roll back to it.
//!
//! A savepoint lasts at most for one log entry. So no snapshot or digest begins meanwhile, and the values on
//! disk that records have released still exist. The old records return through `Table::insert`, which also
//! restores all derived state.

use super::bucket::Buckets;
use super::fields::{Fields, spread};
use super::record::{Kind, Record, STORED, View};
use super::storage::Storage;
use super::{Place, Table, chunks};
use hashbrown::HashTable;
use quorate_core::base::Stamp;
use std::ops::Range;
use std::sync::Arc;

/// While the journal is smaller than this, copying a string again costs less than checking whether it was
/// already copied.
const REPEATED_BYTES_MAX: usize = 16 << 10;
/// Once the journal exceeds this size, it keeps only a stub (a reference) for a value that is on disk. After
/// a rollback, that value is on disk only.
const COPIED_BYTES_MAX: usize = 1 << 20;
/// Once the journal exceeds this size, it also writes to disk the long values that are only in memory.
const UNSTORED_BYTES_MAX: usize = 8 << 20;
/// The capacity that the journal keeps between savepoints.
const KEPT_BYTES_MAX: usize = 64 << 10;
const KEPT_ENTRIES_MAX: usize = 256;

#[derive(Default)]
pub(crate) struct Undo {
    /// The number of open savepoints.
    depth: u32,
    /// Oldest first. A key can have several entries, and a rollback uses the first after its savepoint.
    entries: Vec<Entry>,
    /// The keys of the entries, and the values that are kept without an allocation of their own.
    bytes: Vec<u8>,
    /// The logical bytes of the entries' records.
    record_bytes: usize,
    /// A hash index of some of the entries that were added since a savepoint last began or ended.
    index: HashTable<u32>,
    /// The buckets that `Table::clear` has dropped, each with the number of entries before it.
    flushes: Vec<(usize, Arc<Buckets>)>,
    /// The chunks that have lost a reference. A rollback may remove the holds that keep them for readers.
    released: Vec<u64>,
}

struct Entry {
    place: Place,
    key: Range<usize>,
    old: Old,
}

enum Old {
    Absent,
    /// The length of the value, which follows the key in `Undo::bytes`.
    String(usize, Stamp),
    Fields(usize, Stamp, Kind),
    Record(Record),
}

/// A state to which the table can roll back.
#[must_use]
pub(crate) struct Savepoint {
    entries: usize,
    flushes: usize,
    watches: usize,
    released: usize,
    /// The number of chunks that were released and not yet collected.
    uncollected: usize,
}

impl Undo {
    #[inline(always)]
    pub fn is_active(&self) -> bool {
        0 < self.depth
    }

    /// Returns whether the key needs a journal entry, because it has none since the last savepoint. The
    /// caller must then add that entry next.
    #[inline(never)]
    fn claim(&mut self, place: Place, key: &[u8]) -> bool {
        let Undo { index, entries, bytes, .. } = self;
        let is_same = |at: &u32| {
            let entry = &entries[*at as usize];
            entry.place == place && bytes[entry.key.clone()] == *key
        };
        let is_new = index.find(spread(place.mark), is_same).is_none();
        if is_new {
            let rehash = |at: &u32| spread(entries[*at as usize].place.mark);
            index.insert_unique(spread(place.mark), entries.len() as u32, rehash);
        }
        is_new
    }

    #[inline(always)]
    fn push_key(&mut self, key: &[u8]) -> Range<usize> {
        self.bytes.extend_from_slice(key);
        self.bytes.len() - key.len()..self.bytes.len()
    }

    /// A stub to keep instead of the record, if the record is long and the journal is already large.
    fn stub_of(&self, record: &Record, storage: &mut Storage) -> Option<Record> {
        let bytes_max = if record.has(STORED) { COPIED_BYTES_MAX } else { UNSTORED_BYTES_MAX };
        let is_large = bytes_max < self.bytes.len() + self.record_bytes;
        (is_large && record.is_long() && storage.may_evict())
            .then(|| record.stub(record.mark(), record.key(), storage.store_old(record)))
    }

    fn hold(&mut self, record: Record) -> Old {
        self.record_bytes += if record.is_cold() { 0 } else { record.weight() as usize };
        Old::Record(record)
    }

    /// Notes that a key had no record, before one is added.
    #[inline(never)]
    pub(super) fn note_absent(&mut self, place: Place, key: &[u8]) {
        if self.claim(place, key) {
            let key = self.push_key(key);
            self.entries.push(Entry { place, key, old: Old::Absent });
        }
    }

    /// Saves a copy of a record that is about to change.
    #[inline(never)]
    pub(super) fn copy(&mut self, place: Place, record: &Record, storage: &mut Storage) {
        let view = record.cached_view();
        let is_cheap = matches!(view, Some(View::String(_))) && self.bytes.len() < REPEATED_BYTES_MAX;
        if !is_cheap && !self.claim(place, record.key()) {
            return;
        }
        let stub = if is_cheap { None } else { self.stub_of(record, storage) };
        let key = self.push_key(record.key());
        let old = match (stub, view) {
            (Some(stub), _) => Old::Record(stub),
            (_, Some(View::String(value))) => {
                self.bytes.extend_from_slice(value);
                Old::String(value.len(), record.deadline())
            }
            (_, Some(View::Hash(fields) | View::Object(_, fields))) if 0 < fields.len() => {
                let kind = Kind::from_u8(record.kind()).expect("it consists of fields");
                fields.encode(&mut self.bytes);
                Old::Fields(self.bytes.len() - key.end, record.deadline(), kind)
            }
            _ => self.hold(record.clone()),
        };
        self.entries.push(Entry { place, key, old });
    }

    /// Saves a record that has left the table. Returns the record if the journal does not need it.
    #[inline(never)]
    pub(super) fn keep(&mut self, place: Place, record: Record, storage: &mut Storage) -> Option<Record> {
        if !self.claim(place, record.key()) {
            return Some(record);
        }
        let key = self.push_key(record.key());
        let (old, unneeded) = match self.stub_of(&record, storage) {
            Some(stub) => (Old::Record(stub), Some(record)),
            None => (self.hold(record), None),
        };
        self.entries.push(Entry { place, key, old });
        unneeded
    }

    /// Saves all records, when the table is cleared.
    pub(super) fn keep_all(&mut self, buckets: Arc<Buckets>) {
        self.flushes.push((self.entries.len(), buckets));
        self.index.clear();
    }
}

impl Table {
    /// Begins a savepoint, which `keep_changes` or `undo_changes` must end. Savepoints nest.
    #[inline]
    pub fn savepoint(&mut self) -> Savepoint {
        let undo = &mut self.undo;
        undo.depth += 1;
        undo.index.clear();
        Savepoint {
            entries: undo.entries.len(),
            flushes: undo.flushes.len(),
            released: undo.released.len(),
            uncollected: self.blobs.recent_mut().released.len(),
            watches: self.watches.record(),
        }
    }

    #[inline]
    pub fn keep_changes(&mut self, _: Savepoint) {
        self.end_savepoint();
    }

    fn end_savepoint(&mut self) {
        let undo = &mut self.undo;
        undo.depth -= 1;
        undo.index.clear();
        if undo.is_active() {
            return;
        }
        self.drop_entries((0, 0));
        self.watches.stop_recording();
        let undo = &mut self.undo;
        if KEPT_BYTES_MAX < undo.bytes.capacity() || KEPT_ENTRIES_MAX < undo.entries.capacity() {
            *undo = Undo::default();
        }
        undo.bytes.clear();
        undo.released.clear();
        undo.record_bytes = 0;
    }

    fn drop_entries(&mut self, (entries, flushes): (usize, usize)) {
        for entry in self.undo.entries.drain(entries..) {
            if let Old::Record(record) = entry.old {
                self.drop_queue.bury_record(record);
            }
        }
        self.undo.flushes.drain(flushes..).for_each(|(_, buckets)| self.drop_queue.bury_buckets(buckets));
    }

    /// Gives all records and watches the state that they had at the savepoint.
    #[cold]
    pub fn undo_changes(&mut self, to: Savepoint) {
        let depth = self.pause_undo();
        if let Some(&(entries, _)) = self.undo.flushes.get(to.flushes) {
            self.drop_entries((entries, to.flushes + 1));
            let (_, buckets) = self.undo.flushes.pop().expect("it was found");
            self.undo_flush(buckets);
        }
        let (entries, bytes) =
            (self.undo.entries.split_off(to.entries), std::mem::take(&mut self.undo.bytes));
        // Remove all new records before restoring any old one, because two keys must never refer to the same
        // pages.
        for entry in &entries {
            self.remove(entry.place, &bytes[entry.key.clone()]);
        }
        let mut seen = std::collections::BTreeSet::new();
        for Entry { place, key: range, old } in entries {
            let (key, value) = bytes[range.start..].split_at(range.len());
            if !seen.insert((place, key)) {
                continue;
            }
            let record = match old {
                Old::Absent => continue,
                Old::String(len, deadline) => Record::string(place.mark, key, &value[..len], deadline),
                Old::Fields(len, deadline, kind) => {
                    let fields = Fields::decode(&value[..len], |name| self.field_mark(name));
                    Record::with_fields(kind, place.mark, key, fields.expect("it was encoded"), deadline)
                }
                Old::Record(record) => record,
            };
            self.insert(place, record);
        }
        self.watches.undo(to.watches);
        // Keep an undone release only if the chunk is still unreferenced. A chunk that merely has unused
        // bytes at its end must not get a hold, which keeps deleted values for readers.
        let released = [&self.undo.released[to.released..], &self.blobs.recent_mut().released[..]].concat();
        let remains = |(at, chunk): &(usize, u64)| *at < to.uncollected || self.blobs.is_retired(*chunk);
        self.blobs.recent_mut().released =
            released.into_iter().enumerate().filter(remains).map(|(_, chunk)| chunk).collect();
        // If the table has no chunks, no collection runs at the end of the entry, so the undone chunks must
        // be forgotten here.
        if !self.blobs.is_active() {
            self.blobs.take_recent();
        }
        (self.undo.bytes, self.undo.depth) = (bytes, depth);
        self.end_savepoint();
    }

    /// Like `undo_changes`, for a savepoint between two entries. Commands may have left later ones open.
    #[cold]
    pub fn undo_entry(&mut self, to: Savepoint) {
        self.undo.depth = 1;
        self.undo_changes(to);
        // When the entry is applied again, it must free as many pages and chunks as on the other replicas.
        self.pages.take_created();
        self.blobs.take_recent();
    }

    fn undo_flush(&mut self, buckets: Arc<Buckets>) {
        self.clear();
        match Arc::try_unwrap(buckets) {
            Ok(buckets) => {
                for record in buckets.into_slots().flatten().filter(|record| !record.is_vacant()) {
                    self.storage.release(&record);
                    self.insert(self.hash(record.key()), record);
                }
            }
            // A snapshot or a digest is reading them.
            Err(shared) => {
                shared.records().for_each(|record| self.insert(self.hash(record.key()), record.clone()));
                self.drop_queue.bury_buckets(shared);
            }
        }
    }

    /// Stops journaling until the result is passed to `resume_undo`. Changes in between are never undone, so
    /// nothing else may depend on the records that they change.
    pub fn pause_undo(&mut self) -> u32 {
        std::mem::take(&mut self.undo.depth)
    }
    pub fn resume_undo(&mut self, depth: u32) {
        self.undo.depth = depth;
    }

    /// Call it before the table forgets which chunks were released.
    pub fn keep_released(&mut self) {
        if self.undo.is_active() {
            self.undo.released.extend(&self.blobs.recent_mut().released);
        }
    }

    pub fn has_changes_since(&self, savepoint: &Savepoint) -> bool {
        savepoint.entries < self.undo.entries.len() || savepoint.flushes < self.undo.flushes.len()
    }

    /// Whether the table has a chunk that was created or extended since the savepoint.
    pub fn has_new_chunks(&self, savepoint: &Savepoint) -> bool {
        self.undo.entries[savepoint.entries..].iter().any(|entry| {
            let key = &self.undo.bytes[entry.key.clone()];
            chunks::is_chunk(key) && self.peek(entry.place, key).is_some()
        })
    }
}

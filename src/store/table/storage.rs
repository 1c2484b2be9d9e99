//! [`Storage`]: tracks which of a table's long values are in memory, and which are in the segment files on disk. No reply and no digest depends on that.
//!
//! A *cold* value is on disk only, and the table holds a *stub* that refers to it by its digest. A
//! *checkpoint* here is a snapshot with stubs.
//!
//! The cache evicts by the CLOCK rule: a hand sweeps the slots, and takes the values that were not used since
//! it last passed. An overfull cache spares no value, because entries wait for it, and reads can mark values
//! as used faster than the hand returns.

use super::bucket::{Buckets, Handle};
use super::footprint::Excess;
use super::prefetch::{self, GROUP_LEN, Group};
use super::record::{HASHED, Record, STORED, USED};
use crate::values::{Reads, ValueDigest, Values};
use bytes::Bytes;
use elsa::FrozenMap;
use quorate_core::base::canary::{self, Canary};
use quorate_core::base::{GroupId, Slot};
use smallvec::SmallVec;
use std::cell::Cell;
use std::sync::Arc;

/// Looking at a slot costs about as much as storing this many bytes.
const SLOT_COST: usize = 8;
const STUB_MEMORY_BYTES: u64 = 96;
const SCRATCH_BYTES_MAX: usize = 256 << 10;

pub(super) type Handles = SmallVec<[Handle; 4 * GROUP_LEN]>;

#[derive(Default)]
pub(crate) struct Storage {
    /// `None` if all values stay in memory.
    pub disk: Option<(Arc<Values>, GroupId)>,
    /// Whether digests and checkpoints have stubs for long values. It is replicated state.
    pub is_separated: bool,
    /// Set while an old snapshot is loaded whose state is about to be separated.
    pub evicts_early: bool,
    /// Set while a read that fails may raise `Unreadable`.
    pub may_unwind: bool,
    /// Invariant: the logical bytes of the long values in memory, and of those that stubs stand for.
    pub(super) cached_bytes: u64,
    cold_bytes: u64,
    /// Invariant: the number of long values, cached or cold.
    long_count: u64,
    /// The bytes of the values that the table has passed to the disk since the host last took this count.
    pub stored_bytes: u64,
    pub(super) excess: Excess,
    /// This table's current contribution to the shard's total of cached bytes.
    published_bytes: u64,
    /// The references to stored values that records have dropped since the last `retire`.
    released: Vec<ValueDigest>,
    /// The cold values that commands have loaded through a shared reference to the table, by the address of
    /// their stub's key.
    loaded: FrozenMap<usize, Box<Record>>,
    /// The logical bytes that have entered `loaded` since it was last emptied.
    loaded_bytes: Cell<u64>,
    /// Once the cached and the loaded bytes exceed this, the running command must make space.
    relief_at: u64,
    /// The CLOCK hand: a segment of the hash table, and a slot in it.
    hand: (usize, usize),
    scratch: Vec<u8>,
}

fn address(stub: &Record) -> usize {
    stub.key().as_ptr().addr()
}

impl Storage {
    #[inline(always)]
    pub fn has_cold(&self) -> bool {
        0 < self.cold_bytes
    }
    pub fn long_bytes(&self) -> u64 {
        self.cached_bytes + self.cold_bytes
    }
    /// An upper bound of the memory that the long values would take if all were cached.
    pub fn cacheable_bytes(&self) -> u64 {
        self.long_bytes().saturating_add_signed(self.excess.cached)
    }
    /// The approximate memory of the long values' stubs and of their entries in the value index.
    pub fn stub_bytes(&self) -> u64 {
        self.long_count * STUB_MEMORY_BYTES
    }
    pub fn may_evict(&self) -> bool {
        self.is_separated || self.evicts_early
    }
    fn disk(&self) -> (&Arc<Values>, GroupId) {
        let (values, group) = self.disk.as_ref().expect("only a table with segments stores values");
        (values, *group)
    }
    pub fn values(&self) -> &Arc<Values> {
        self.disk().0
    }

    /// Counts a version of a record that the table has gained (`sign` is 1) or lost (-1).
    #[inline(always)]
    pub fn count(&mut self, record: &Record, sign: i64) {
        self.excess.count(record, sign);
        if record.is_long() {
            let sum = if record.is_cold() { &mut self.cold_bytes } else { &mut self.cached_bytes };
            *sum = sum.wrapping_add_signed(sign * record.long_bytes() as i64);
            self.long_count = self.long_count.wrapping_add_signed(sign);
        }
    }
    /// Resets the counts after the table has lost all its records. The caller must release those records.
    pub fn clear(&mut self) {
        (self.cached_bytes, self.cold_bytes, self.long_count, self.excess) = Default::default();
        self.take_loaded();
        self.publish();
    }
    /// Updates this table's contribution to the shard's total of cached bytes.
    #[inline]
    pub fn publish(&mut self) {
        let bytes =
            if self.may_evict() { self.cached_bytes.saturating_add_signed(self.excess.cached) } else { 0 };
        if bytes != self.published_bytes {
            let before = std::mem::replace(&mut self.published_bytes, bytes);
            self.values().count_cached(before, bytes);
        }
        let growth_max = self.disk.as_ref().map_or(u64::MAX, |(values, _)| values.slack_bytes.get() / 2);
        self.relief_at = self.cached_bytes.saturating_add(growth_max);
    }
    /// Whether the running command has loaded or written so much that it must evict values.
    #[inline(always)]
    pub fn needs_relief(&self) -> bool {
        self.relief_at < self.cached_bytes + self.loaded_bytes.get()
    }

    /// Takes a reference to the value of a stub that is about to enter the table. Returns false if the value
    /// is not stored.
    pub fn acquire(&self, stub: &Record) -> bool {
        let (values, group) = self.disk();
        stub.digest().is_some_and(|digest| values.acquire(group, &digest))
    }
    /// Drops a record's reference to its stored value, because the record leaves the table or its value is
    /// about to change.
    #[inline(always)]
    pub fn release(&mut self, record: &Record) {
        if record.has(STORED) && !record.is_vacant() {
            self.released.extend(record.digest());
        }
    }
    /// Passes the released references to the value store. Checkpoints before `slot` may still need them.
    #[inline]
    pub fn retire(&mut self, slot: Slot) {
        if !self.released.is_empty() {
            let (values, group) = self.disk();
            values.retire(group, slot, &self.released);
            self.released.clear();
            self.released.shrink_to(1024);
        }
    }
    pub fn inherit(&mut self, other: &mut Storage) {
        self.released.append(&mut other.released);
    }

    /// Asks for the value of a stub. Returns whether it has arrived.
    pub fn prefetch(&self, stub: &Record, reads: &mut Reads) -> bool {
        let (values, group) = self.disk();
        stub.digest().is_some_and(|digest| reads.add(values, group, &digest))
    }
    /// The encoded value of a stub. It blocks unless the value was prefetched.
    pub fn read(&self, stub: &Record) -> Bytes {
        let (values, group) = self.disk();
        values.require(group, &stub.digest().expect("a stub has a digest"), self.may_unwind)
    }
    /// Like `load`, for a stub that has left the table.
    pub fn inflate(&self, stub: &Record, field_mark: impl Fn(&[u8]) -> u32) -> Record {
        stub.inflate(&self.read(stub), field_mark).expect("a value with the right digest is what was encoded")
    }
    /// The record that a stub stands for. It stays in memory until `take_loaded`.
    #[cold]
    pub fn load<'s>(&'s self, stub: &Record, field_mark: impl Fn(&[u8]) -> u32) -> &'s Record {
        let known = self.loaded.get(&address(stub));
        known.unwrap_or_else(|| {
            self.loaded_bytes.update(|bytes| bytes + stub.weight());
            self.loaded.insert(address(stub), Box::new(self.inflate(stub, field_mark)))
        })
    }
    /// Takes what was loaded for a stub, which is about to change or to leave the table.
    pub fn forget(&mut self, stub: &Record) -> Option<Record> {
        self.loaded.as_mut().remove(&address(stub)).map(|record| *record)
    }
    /// Replaces a stub of the table with its record.
    #[cold]
    pub fn warm(&mut self, stub: &mut Record, field_mark: impl Fn(&[u8]) -> u32) {
        let record = self.forget(stub).unwrap_or_else(|| self.inflate(stub, field_mark));
        self.exchange(stub, record);
    }
    #[inline]
    pub fn has_loaded(&self) -> bool {
        0 < self.loaded_bytes.get()
    }
    pub fn take_loaded(&mut self) -> Vec<Record> {
        let bytes = self.loaded_bytes.take();
        self.disk.iter().for_each(|(values, _)| values.note_excess(bytes));
        self.loaded.as_mut().drain().map(|(_, record)| *record).collect()
    }
    /// Puts another form of the same record into a slot of the table, and returns the old one.
    pub fn exchange(&mut self, slot: &mut Record, other: Record) -> Record {
        self.count(slot, -1);
        self.count(&other, 1);
        slot.exchange(other)
    }

    /// The digest of a long value.
    pub fn digest_of(&mut self, record: &Record) -> ValueDigest {
        record.digest().unwrap_or_else(|| ValueDigest::of(record.encoded(&mut self.scratch)))
    }
    /// Gives a record of the table its digest, and returns the bytes that were hashed. With `distrusts`, an
    /// existing digest is computed again, in case memory was corrupted.
    pub fn hash(&mut self, record: &mut Record, distrusts: bool) -> usize {
        if !record.is_long() || record.is_cold() || (record.has(HASHED) && !distrusts) {
            return 0;
        }
        let value = record.encoded(&mut self.scratch);
        let (digest, len) = (ValueDigest::of(value), value.len());
        if record.digest() != Some(digest) {
            self.release(record);
            record.reclassify();
            record.set_digest(digest);
        }
        len
    }
    /// Gives these long records, which are in memory, their digests. With `stores`, it also stores their
    /// values, and `handles` must have no duplicates.
    ///
    /// Records are processed in groups, so that their hashes share SIMD registers and their cache misses
    /// overlap.
    pub fn hash_all(&mut self, buckets: &mut Buckets, mut handles: &[Handle], stores: bool) {
        while !handles.is_empty() {
            let records = handles.iter().take(GROUP_LEN).map(|handle| buckets.record(*handle));
            let digests = self.hash_some(&records.collect::<Group<_>>(), stores);
            for (handle, digest) in handles.iter().zip(&digests) {
                let record = buckets.record_mut(*handle);
                assert!(!(stores && record.has(STORED)), "a record holds one reference");
                record.set_digest(*digest);
                record.set_flags(0, if stores { STORED } else { 0 });
            }
            handles = &handles[digests.len()..];
        }
        self.scratch.shrink_to(2 * SCRATCH_BYTES_MAX);
    }
    /// Returns the digests of a prefix of `records`: at least one record, and as many as fit the scratch
    /// space.
    fn hash_some(&mut self, records: &[&Record], stores: bool) -> Group<ValueDigest> {
        prefetch::all(records.iter().map(|record| record.lines()));
        prefetch::contents(records.iter().copied());
        let (scratch, mut parts) = (&mut self.scratch, Group::new());
        scratch.clear();
        while let Some(record) = records.get(parts.len()).filter(|_| scratch.len() < SCRATCH_BYTES_MAX) {
            let start = scratch.len();
            parts.push(record.string_or_encode(scratch).ok_or(start..scratch.len()));
        }
        let values: Group<&[u8]> =
            parts.into_iter().map(|it| it.unwrap_or_else(|range| &scratch[range])).collect();
        let unknown = records.iter().zip(&values).filter(|(record, _)| !record.has(HASHED));
        let mut computed = ValueDigest::of_all(unknown.map(|(_, value)| *value));
        let digests: Group<ValueDigest> =
            records[..values.len()].iter().filter_map(|it| it.digest().or_else(|| computed.next())).collect();
        if stores {
            let (disk, group) = self.disk.as_ref().expect("only a table with segments stores values");
            disk.put_all(*group, &digests, &values);
            self.stored_bytes += values.iter().map(|value| value.len() as u64).sum::<u64>();
        }
        digests
    }
    fn put(&mut self, record: &Record) -> ValueDigest {
        let (values, group) = self.disk.as_ref().expect("only a table with segments stores values");
        let value = record.encoded(&mut self.scratch);
        let digest = record.digest().unwrap_or_else(|| ValueDigest::of(value));
        values.put(*group, &digest, value);
        self.stored_bytes += value.len() as u64;
        self.scratch.shrink_to(SCRATCH_BYTES_MAX);
        digest
    }
    /// Stores the long value of a record of the table, unless it is stored.
    pub fn store(&mut self, record: &mut Record) {
        if record.is_unstored() {
            let digest = self.put(record);
            record.set_digest(digest);
            record.set_flags(0, STORED);
        }
    }
    /// Stores the long value of a record that has left the table, for the snapshot in progress or a savepoint.
    pub fn store_old(&mut self, record: &Record) -> ValueDigest {
        record.digest().filter(|_| record.has(STORED)).unwrap_or_else(|| {
            let digest = self.put(record);
            self.released.push(digest);
            self.relief_at = self.relief_at.saturating_sub(record.weight());
            digest
        })
    }
    /// Replaces a record of the table with its stub, and returns the record.
    pub fn evict(&mut self, record: &mut Record) -> Record {
        self.store(record);
        let stub = record.stub(record.mark(), record.key(), record.digest().expect("it was stored"));
        self.values().counters.evictions.add(1);
        self.exchange(record, stub)
    }

    /// Moves the hand until the cache has space or the budget is spent. Returns the rest of the budget, and whether it has completed a round.
    pub fn sweep(&mut self, buckets: &mut Buckets, mut budget: usize) -> (usize, bool) {
        while 0 < budget && self.values().is_cache_full() {
            let Some(slots) = buckets.slots_mut(self.hand.0).filter(|_| 0 < self.published_bytes) else {
                self.hand = (0, 0);
                return (budget, true);
            };
            let rest = slots.get_mut(self.hand.1..).unwrap_or_default();
            let Some(at) = rest.iter().position(|slot| slot.is_long() && !slot.is_cold()) else {
                (self.hand, budget) =
                    ((self.hand.0 + 1, 0), budget.saturating_sub(SLOT_COST * (1 + rest.len())));
                continue;
            };
            let record = &mut rest[at];
            (self.hand.1, budget) = (self.hand.1 + at + 1, budget.saturating_sub(SLOT_COST * (at + 1)));
            if record.has(USED) && (!self.values().is_overfull() || canary::on(Canary::EntryPinsCache)) {
                record.set_flags(USED, 0);
            } else if record.has(STORED) || !self.values().is_disk_behind() {
                budget = budget.saturating_sub(self.evict(record).weight() as usize);
                self.publish();
            }
        }
        (budget, false)
    }

    /// Panics unless the counts match these records.
    pub fn check<'r>(&self, records: impl Iterator<Item = &'r Record>) {
        let mut expected = Storage::default();
        for record in records {
            expected.count(record, 1);
            if let Some(view) = record.cached_view() {
                let mut copy = record.clone();
                copy.reclassify();
                assert_eq!(copy.is_long(), record.is_long());
                if let super::record::View::String(value) = view {
                    assert_eq!(
                        Record::string(0, record.key(), value, record.deadline()).is_long(),
                        record.is_long()
                    );
                }
                assert!(record.digest().is_none_or(|digest| digest == expected.digest_of(&copy)));
            }
        }
        assert_eq!((self.cached_bytes, self.cold_bytes), (expected.cached_bytes, expected.cold_bytes));
        assert_eq!(self.excess, expected.excess);
    }
}

impl Drop for Storage {
    fn drop(&mut self) {
        self.clear();
    }
}

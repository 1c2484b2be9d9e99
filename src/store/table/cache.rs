//! Updates the cache of long values, and the change tracking for checkpoints, when a table changes. It also
//! has the methods that evict values and begin checkpoints between entries.
//!
//! A *cold* value is on disk only, and the table holds a *stub* that refers to it. A *checkpoint* here is a
//! snapshot with stubs, and a *delta* is a checkpoint of only the changed records.

use super::delta::Delta;
use super::prefetch::Group;
use super::record::{CHANGED, NEW, Record, STORED, USED};
use super::saving::Content;
use super::storage::Storage;
use super::{Access, Place, Table};
use quorate_core::base::Slot;
use quorate_core::base::canary::{self, Canary};
use siphasher::sip::SipHasher13;

/// If more keys were removed than this, and than remain in the table, a full checkpoint is smaller than a
/// delta.
const REMOVED_MIN: usize = 1024;
/// A command that evicts values checks whether it must write to disk after each this many bytes of eviction
/// work.
const EVICTED_BYTES_PER_STEP: usize = 1 << 20;
/// The sweeps of the CLOCK hand that eviction may need: the rest of the current one, one that clears the
/// `USED` flags, and one that evicts.
const ROUNDS_MAX: usize = 3;

/// Prepares a record for a change. Returns the flags that it must have afterwards.
#[inline(always)]
pub(super) fn before_change(
    record: &mut Record,
    access: Access,
    storage: &mut Storage,
    hasher: &SipHasher13,
) -> u64 {
    if record.has(STORED) {
        release(record, access, storage, hasher);
    }
    storage.count(record, -1);
    record.flags(NEW) | CHANGED | USED
}

#[inline(never)]
fn release(record: &mut Record, access: Access, storage: &mut Storage, hasher: &SipHasher13) {
    if record.is_cold() && access == Access::Edit {
        storage.warm(record, |name| hasher.hash(name) as u32);
    } else if record.is_cold() {
        storage.forget(record);
    }
    if access != Access::Deadline {
        storage.release(record);
    }
}

#[inline(always)]
pub(super) fn after_change(record: &mut Record, access: Access, flags: u64, storage: &mut Storage) {
    if access != Access::Deadline {
        record.reclassify();
    }
    record.set_flags(0, flags);
    storage.count(record, 1);
}

#[inline(always)]
pub(super) fn note_change(delta: &mut Option<Box<Delta>>, place: Place) {
    if let Some(delta) = delta {
        delta.buckets.insert(place.bucket as usize);
    }
}

impl Table {
    #[inline]
    pub(super) fn note_removal(&mut self, place: Place, record: &Record) {
        if record.is_cold() {
            self.storage.forget(record);
        }
        self.storage.release(record);
        self.storage.count(record, -1);
        let Some(delta) = &mut self.delta else { return };
        if !record.has(NEW) || self.saving.as_ref().is_some_and(|it| it.lacks(place.bucket as usize)) {
            delta.buckets.insert(place.bucket as usize);
            delta.note_removed(place.bucket, record.key());
        }
        if self.len.max(REMOVED_MIN) < delta.removed() {
            self.delta = None;
        }
    }

    /// From now on, digests and checkpoints have stubs for long values.
    #[cold]
    pub fn separate(&mut self) {
        let counted = self.storage.may_evict();
        self.storage.is_separated = true;
        self.delta = None;
        self.used.iter().for_each(|at| self.digesting.mark(at));
        self.storage.publish();
        if !counted {
            self.storage.values().allow(self.storage.long_bytes());
        }
    }

    /// Begins to track changes after the checkpoint of `slot`. Returns its content: a delta if the table has the changes since `base`.
    pub fn begin_incremental(&mut self, slot: Slot, base: Option<Slot>) -> Content {
        let last = self.delta.replace(Box::new(Delta::new(slot, self.bucket_count())));
        Content::Incremental(last.filter(|delta| Some(delta.base) == base && delta.base < slot).map(|it| *it))
    }

    /// Puts the values that commands have loaded into the cache.
    #[inline]
    pub fn keep_loaded(&mut self) {
        if self.storage.has_loaded() {
            for record in self.storage.take_loaded() {
                let place = self.hash(record.key());
                let stub = self.buckets.find_mut(place, |it| it.key() == record.key());
                let stub = stub.expect("a stub that leaves takes its value along");
                stub.set_flags(0, USED);
                self.storage.exchange(stub, record);
            }
        }
        self.storage.publish();
    }

    /// Drops the values that a scan has loaded, so that it does not flush the cache.
    #[inline]
    pub fn drop_loaded(&mut self) {
        if self.storage.has_loaded() {
            self.storage.take_loaded();
        }
    }

    /// Whether the running command has loaded or written so much that it must call `relieve` before it goes on.
    #[inline(always)]
    pub fn needs_relief(&self) -> bool {
        self.storage.needs_relief()
    }

    /// Evicts values while a command runs, so that the cache exceeds its limit by at most its slack. Any long
    /// record may be cold afterwards.
    #[inline(always)]
    pub fn relieve(&mut self) {
        if self.needs_relief() {
            self.make_space(false);
        }
    }

    /// Like `relieve`, but what the command has loaded displaces nothing from the cache.
    #[inline(always)]
    pub fn relieve_scan(&mut self) {
        if self.needs_relief() {
            self.make_space(true);
        }
    }

    /// Caches the values that the command has loaded, or drops them for a scan, and then evicts values if the
    /// cache is over its limit.
    #[cold]
    fn make_space(&mut self, is_scan: bool) {
        let values = self.storage.disk.as_ref().map(|(values, _)| values.clone());
        let Some(values) = values.filter(|_| !canary::on(Canary::EntryPinsCache)) else {
            return self.keep_loaded();
        };
        if is_scan && values.is_evicting() {
            self.drop_loaded();
        }
        self.keep_loaded();
        let mut rounds = if values.is_overfull() { 0 } else { ROUNDS_MAX };
        // A command cannot pause, so it writes to disk itself. If that fails, the values stay in memory, and
        // the host's writer reports the error.
        while (!values.is_disk_behind() || values.write_now(false).is_ok())
            && rounds < ROUNDS_MAX
            && values.is_cache_full()
        {
            rounds += usize::from(self.evict(EVICTED_BYTES_PER_STEP).1);
        }
    }

    /// Caches the digests of the wanted long values of a bucket, so that a search index and the state's
    /// digest compute each only once.
    pub fn hash_values(&mut self, bucket: usize, is_wanted: impl Fn(&Record) -> bool) {
        let wanted =
            self.buckets.handles(bucket).filter(|(_, record)| record.is_unhashed() && is_wanted(record));
        let handles: Group<_> = wanted.map(|(handle, _)| handle).collect();
        self.storage.hash_all(&mut self.buckets, &handles, false);
    }

    /// Marks the long value at this place as recently used, because a command is about to use it.
    pub fn note_use(&mut self, place: Place) {
        if let Some(record) = self.buckets.find_mut(place, Record::is_long) {
            record.set_flags(0, USED);
        }
    }

    /// Evicts values while the cache is full, for about `budget` bytes of work ([`Storage::sweep`]). Returns
    /// the remaining budget, and whether the caller should move on to the next table.
    pub fn evict(&mut self, budget: usize) -> (usize, bool) {
        if self.storage.may_evict() { self.storage.sweep(&mut self.buckets, budget) } else { (budget, true) }
    }

    /// Tells the value store which references records have dropped by `slot`, unless a scan of an earlier
    /// state may still read their values.
    #[inline]
    pub fn retire(&mut self, slot: Slot) {
        if self.export.is_none() && !self.digesting.reads_values() {
            self.storage.retire(slot);
        }
    }

    /// Whether the snapshot in progress waits for the disk.
    pub fn is_snapshot_waiting(&self) -> bool {
        self.saving.as_ref().is_some_and(|saving| saving.read_ahead.is_waiting)
            || self.storage.is_separated && self.storage.values().is_disk_behind()
    }

    /// The reads of the export in progress.
    pub fn export_reads(&self) -> Option<&super::read_ahead::ReadAhead> {
        self.export.as_ref().map(|export| &export.read_ahead)
    }

    /// Whether records that have left the table may still have references to their values.
    pub fn holds_removed_values(&self) -> bool {
        let is_frozen = self.saving.as_ref().is_some_and(|it| it.is_frozen()) || self.digesting.is_frozen();
        is_frozen
            || self.export.is_some()
            || self.digesting.reads_values() && self.storage.is_separated
            || self.drop_queue.has_references()
    }

    /// Records that the state equals the checkpoint of `slot`, from which it was loaded.
    pub fn set_delta_base(&mut self, slot: Slot) {
        self.delta = Some(Box::new(Delta::new(slot, self.bucket_count())));
    }
}

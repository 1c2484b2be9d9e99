//! Delays a group's batches until their *cold* values, which are on disk only, are loaded. It also delays
//! entries while the cache is *congested*, because eviction to disk cannot keep up.
//!
//! The *held* entry is the next one to apply. A *fast read* is a native client's read that bypasses the log.

use super::HostedMachine;
use super::commit::Committed;
use super::hosted::Hosted;
use super::shared::Shared;
use crate::groups::stall::Stall;
use quorate_core::base::canary::{self, Canary};
use quorate_core::base::{Slot, SortedMap};
use quorate_core::machine::{Admission, Replies};
use quorate_core::wire::compaction::Marker;
use quorate_core::wire::hop::Decided;
use quorate_core::wire::{Entry, EntryKind};
use quorate_store::Keyspace;
use quorate_store::values::{Readiness, Reads, Unreadable};

/// While one batch waits, values are also prefetched for this many batches behind it.
const AHEAD_MAX: usize = 64;
/// A snapshot is due when the long values have shrunk by this much and by a quarter, because only a snapshot
/// frees their space.
const SHRUNK_BYTES_MIN: u64 = 16 << 20;

/// Identifies a batch that may need values.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Batch {
    Entry(Slot),
    Read(u64),
    FastRead,
    /// Work deferred by the last entry.
    Work,
}

#[derive(Default)]
pub(super) struct Prefetches {
    /// The value reads of batches that have not run yet.
    reads: SortedMap<Batch, Reads>,
    /// The slot of the last restored snapshot. A local snapshot at that slot may still need the values of the
    /// replaced state.
    pub restored: Slot,
    /// The peak bytes of long values since the last snapshot.
    pub long_bytes_max: u64,
    /// A read whose search needs a value that cannot be read.
    pub failed_search: Option<u64>,
}

impl Prefetches {
    /// Whether a read has failed. If so, its state is discarded.
    #[inline]
    pub fn has_failed(&mut self, id: u64) -> bool {
        let has_failed = self.failed_search.take_if(|failed| *failed == id).is_some() || self.is_failed(id);
        if has_failed {
            self.end_read(id);
        }
        has_failed
    }
    #[inline]
    pub fn is_failed(&mut self, id: u64) -> bool {
        self.reads
            .get_mut(&Batch::Read(id))
            .is_some_and(|reads| matches!(reads.readiness(), Readiness::Failed(_)))
    }
    pub fn is_waiting(&mut self, id: u64) -> bool {
        self.reads.get_mut(&Batch::Read(id)).is_some_and(|reads| reads.readiness() == Readiness::Waiting)
    }
    #[inline]
    pub fn end_read(&mut self, id: u64) {
        self.reads.remove(&Batch::Read(id));
    }
    pub fn end_fast_read(&mut self) {
        self.reads.remove(&Batch::FastRead);
    }
}

impl<M: HostedMachine> Hosted<M> {
    /// Requests the cold values that a batch needs. `runs_reads` means that this replica runs the batch's
    /// reads too, and not only its writes.
    #[inline(never)]
    fn prefetch(&mut self, shared: &mut Shared, batch: Batch, body: &[u8], runs_reads: bool) -> Readiness {
        let keyspace = self.store.keyspace_mut();
        let readiness = keyspace.prefetch(body, runs_reads, self.prefetches.reads.entry(batch).or_default());
        if readiness == Readiness::Waiting {
            shared.await_reads(self.id);
            // A read that cannot start has no completion to wake the group.
            self.is_blocked = true;
        }
        readiness
    }

    /// Returns whether the entry can be applied now.
    #[inline]
    pub(super) fn prefetch_entry(&mut self, shared: &mut Shared, held: &Committed) -> bool {
        let is_congested = shared.cache.as_ref().is_some_and(|cache| cache.values().is_congested());
        let may_need_disk = is_congested || self.keyspace().has_cold_values();
        !may_need_disk || self.await_entry(shared, held, is_congested)
    }

    /// Requests the values of the held entry, and returns whether it can be applied now. While it waits, the
    /// reads behind it are moved ahead, and later entries are prefetched.
    fn await_entry(&mut self, shared: &mut Shared, held: &Committed, is_congested: bool) -> bool {
        let entry = &held.entry;
        if entry.slot <= self.applier().applied() {
            return true;
        }
        if entry.kind != EntryKind::Batch {
            return self.is_repaired(shared, Batch::Entry(entry.slot));
        }
        let runs_reads = self.has_replies(shared, entry, held.is_answered);
        let batch = Batch::Entry(entry.slot);
        // Finding the entry's values again in every turn would take longer than the eviction that the entry
        // waits for.
        let is_planned = is_congested && self.prefetches.reads.contains_key(&batch);
        if !is_planned && Marker::of(entry.origin, entry.sequence) == Some(Marker::Purge) {
            self.store.keyspace_mut().prefetch_purge(self.prefetches.reads.entry(batch).or_default());
        }
        // An entry with a damaged value waits for the repair.
        if (!is_planned || canary::on(Canary::EntryPinsCache))
            && self.prefetch(shared, batch, entry.body.bytes(), runs_reads) == Readiness::Ready
            && !is_congested
        {
            return true;
        }
        self.is_blocked = true;
        self.searching.blocks_entries = true;
        self.waiting.extend(self.backlog.take_reads(shared));
        self.prefetch_backlog(shared);
        false
    }

    /// Asks for the values of the entries behind the held one.
    fn prefetch_backlog(&mut self, shared: &mut Shared) {
        let mut batches = Vec::new();
        for value in self.backlog.iter().take(AHEAD_MAX) {
            let Decided::Commit { entry, is_answered, .. } = value else { continue };
            let batch = Batch::Entry(entry.slot);
            if entry.kind == EntryKind::Batch && !self.prefetches.reads.contains_key(&batch) {
                let runs_reads = self.has_replies(shared, entry, *is_answered);
                batches.push((batch, entry.body.bytes().clone(), runs_reads));
            }
        }
        self.prefetch_ahead(shared, batches);
    }

    /// Applies an entry. Returns `None` if it hit a damaged value; it then had no effect, and
    /// `prefetch_entry` waits for the repair.
    #[inline]
    pub(super) fn attempt_entry(
        &mut self,
        entry: &Entry,
        replies: Option<&mut Replies>,
    ) -> Option<Admission> {
        if !self.keyspace().has_cold_values() {
            return Some(self.applier_mut().apply(entry, replies));
        }
        let batch = Batch::Entry(entry.slot);
        let is_foreseen = entry.kind != EntryKind::Batch
            || self.prefetches.reads.get(&batch).is_some_and(|it| it.is_complete);
        let outcome = Keyspace::attempt_entry(self.applier_mut(), entry, is_foreseen, replies);
        outcome.map_err(|value| self.await_repair(batch, value)).ok()
    }

    /// Runs a read batch. Returns false if it hit a damaged value.
    #[inline]
    pub(super) fn attempt_read(&mut self, batch: &[u8], replies: &mut Replies) -> bool {
        if !self.keyspace().has_cold_values() {
            self.applier_mut().query(batch, replies);
            return true;
        }
        Keyspace::attempt_read(self.applier_mut(), batch, replies).is_ok()
    }

    /// Does one step of the last entry's deferred work. Returns false while it waits for a damaged value to
    /// be repaired.
    pub(super) fn attempt_work_step(&mut self, shared: &mut Shared) -> bool {
        if !self.is_repaired(shared, Batch::Work) {
            return false;
        }
        match Keyspace::attempt_work_step(self.applier_mut().machine_mut()) {
            Ok(()) => _ = self.prefetches.reads.remove(&Batch::Work),
            Err(value) => self.await_repair(Batch::Work, value),
        }
        true
    }

    #[cold]
    fn await_repair(&mut self, batch: Batch, value: Unreadable) {
        self.store.keyspace().await_repair(value, self.prefetches.reads.entry(batch).or_default());
    }

    /// For work whose values are not prefetched: whether the values requested by `await_repair` have arrived.
    fn is_repaired(&mut self, shared: &mut Shared, batch: Batch) -> bool {
        let is_ready =
            self.prefetches.reads.get_mut(&batch).is_none_or(|it| it.readiness() == Readiness::Ready);
        if !is_ready {
            shared.await_reads(self.id);
            self.is_blocked = true;
        }
        is_ready
    }

    /// The disk or cache condition, if any, that stalls the held entry at `slot`, or the last entry's
    /// deferred work if `slot` is `None`.
    pub(super) fn storage_stall(&mut self, shared: &Shared, slot: Option<Slot>) -> Option<Stall> {
        let values = shared.cache.as_ref()?.values();
        match self.prefetches.reads.get_mut(&slot.map_or(Batch::Work, Batch::Entry)).map(Reads::readiness) {
            Some(Readiness::Failed(_)) => Some(Stall::DamagedValue),
            _ if slot.is_none() => None,
            _ if values.is_congested() && values.is_disk_behind() => Some(Stall::Writes),
            _ if values.is_congested() => Some(Stall::Eviction),
            Some(Readiness::Waiting) => Some(Stall::Reads),
            Some(Readiness::Ready) | None => None,
        }
    }

    fn prefetch_ahead(&mut self, shared: &mut Shared, batches: Vec<(Batch, bytes::Bytes, bool)>) {
        for (batch, body, runs_reads) in batches {
            if !self.keyspace().has_cold_values()
                || !shared.cache.as_ref().is_some_and(|it| it.values().may_read_ahead())
            {
                return;
            }
            self.prefetch(shared, batch, &body, runs_reads);
        }
    }

    #[inline]
    pub(super) fn end_entry_prefetch(&mut self) {
        let applied = Batch::Entry(self.applier().applied());
        while self.prefetches.reads.keys().next().is_some_and(|first| *first <= applied) {
            self.prefetches.reads.pop_first();
        }
    }

    /// Returns whether the read can be answered now, possibly with an error.
    #[inline]
    pub(super) fn prefetch_read(&mut self, shared: &mut Shared, id: u64, body: &[u8]) -> bool {
        !self.keyspace().has_cold_values()
            || self.prefetch(shared, Batch::Read(id), body, true) != Readiness::Waiting
    }

    /// Prefetches values for the reads queued behind the first.
    pub(super) fn prefetch_waiting(&mut self, shared: &mut Shared) {
        let next = self.waiting.iter().take(AHEAD_MAX).map(|read| (Batch::Read(read.id), &read.body));
        let new = next.filter(|(batch, _)| !self.prefetches.reads.contains_key(batch));
        self.prefetch_ahead(shared, new.map(|(batch, body)| (batch, body.clone(), true)).collect());
    }

    /// Returns a native client's fast read if it can be answered now. This replica does not answer one that
    /// fails.
    pub(super) fn prefetch_fast_read(&mut self, shared: &mut Shared, ask: Decided) -> Option<Decided> {
        let Decided::Ask { body, .. } = &ask else { return Some(ask) };
        if !self.keyspace().has_cold_values() {
            return Some(ask);
        }
        match self.prefetch(shared, Batch::FastRead, body, true) {
            Readiness::Ready => return Some(ask),
            Readiness::Waiting => {
                self.searching.fast_read = Some(ask);
                self.searching.blocks_entries = true;
            }
            Readiness::Failed(_) => self.prefetches.end_fast_read(),
        }
        None
    }

    /// Releases the value references that the state has dropped. Returns 1 if the long values have shrunk
    /// enough to request a snapshot. That is checked only with `is_tidy`, which means that no deleted data is
    /// still being freed.
    #[inline]
    pub(super) fn retire_values(&mut self, is_tidy: bool) -> usize {
        let slot = self.applier().applied().max(self.prefetches.restored.next());
        let keyspace = self.keyspace_mut();
        keyspace.retire_values(slot);
        let (bytes, is_separated) = (keyspace.long_bytes(), keyspace.bytes_with_stubs().is_some());
        let most = &mut self.prefetches.long_bytes_max;
        *most = bytes.max(*most);
        let has_shrunk = is_tidy && is_separated && SHRUNK_BYTES_MIN.max(*most / 4) <= *most - bytes;
        if has_shrunk {
            *most = bytes;
            self.snapshots.request();
        }
        usize::from(has_shrunk)
    }
}

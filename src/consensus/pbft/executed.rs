//! A cache of the slots that this PBFT replica has executed, for lagging peers. It has the digests of recent
//! slots, and the newest values. A *value* is the entry that was decided for a slot.
//!
//! Older values remain in the log (`catch_up`) until a stable snapshot covers them. Their digests stay in
//! memory for just as long, because the log may hold several values for a slot, and only the digest
//! identifies the decided one.

use super::Pbft;
use quorate_core::base::{Digest, Slot};
use quorate_core::wire::Entry;
use quorate_core::wire::pbft::Vote;
use std::collections::VecDeque;

/// While a snapshot is being saved, the cache of values shrinks by this factor.
const BESIDE_SNAPSHOT: usize = 8;
/// The size of the cache while no replica lags, when no peer will ask for the values. Memory that is freed
/// early is reused while it is still in the processor's cache.
const UNNEEDED_BYTES_MAX: usize = 512 << 10;
/// After a start, the cache holds `FIRST_BYTES` of values, and grows by `1 / GROWTH` of the executed bytes.
/// Fresh memory is expensive: filling it all at once, while the stores grew too, cost sixteen replicas a
/// quarter of their machine for seconds.
const FIRST_BYTES: usize = 2 << 20;
const GROWTH: usize = 8;

/// Consecutive slots, ending at the newest executed one.
#[derive(Clone, Debug, Default)]
pub(super) struct ExecutedSlots {
    /// The newest slot, or zero while the cache is empty.
    last: Slot,
    digests: VecDeque<Digest>,
    /// The values of the newest slots in `digests`.
    entries: VecDeque<Entry>,
    /// The total size of the bodies in `entries`, in bytes.
    bytes: usize,
    /// By how many bytes the cache's capacity has grown since the start.
    grown: usize,
}

impl ExecutedSlots {
    /// Adds the next executed slot. Keeps the newest `entries_max` digests, and all those above `compacted`,
    /// the log's compaction point. Keeps values up to `bytes_max` of bodies, and fewer soon after a start.
    pub fn push(
        &mut self,
        digest: Digest,
        entry: Entry,
        compacted: Slot,
        entries_max: usize,
        bytes_max: usize,
    ) {
        assert!(self.digests.is_empty() || self.last.next() == entry.slot);
        self.last = entry.slot;
        self.bytes += entry.body.len();
        self.grown = self.grown.saturating_add(entry.body.len() / GROWTH);
        self.digests.push_back(digest);
        self.entries.push_back(entry);
        while entries_max < self.digests.len() && self.first().is_some_and(|first| first <= compacted) {
            if self.digests.len() == self.entries.len() {
                self.shed();
            }
            self.digests.pop_front();
        }
        while bytes_max.min(FIRST_BYTES.saturating_add(self.grown)) < self.bytes {
            self.shed();
        }
    }
    /// Drops the oldest cached value, but not its digest.
    fn shed(&mut self) {
        self.bytes -= self.entries.pop_front().map_or(0, |entry| entry.body.len());
    }
    /// Drops all values. Needed when the newest value is only in the log, because the cached values must end
    /// at the newest slot.
    pub fn shed_all(&mut self) {
        self.entries.clear();
        self.bytes = 0;
    }
    /// Leaves all values to the log, and frees unused capacity.
    pub fn shrink(&mut self) {
        self.shed_all();
        self.entries.shrink_to_fit();
        self.digests.shrink_to_fit();
    }
    /// Empties the cache after a state transfer.
    pub fn clear(&mut self) {
        *self = ExecutedSlots::default();
    }
    /// The first slot whose digest is cached.
    pub fn first(&self) -> Option<Slot> {
        let before = self.last.0.checked_sub(self.digests.len() as u64)?;
        (!self.digests.is_empty()).then_some(Slot(before + 1))
    }
    /// Iterates over the slots from `slot` on, each with its digest and, if it is cached, its value.
    pub fn from(&self, slot: Slot) -> impl Iterator<Item = (Slot, Digest, Option<&Entry>)> {
        let first = self.first().unwrap_or_default();
        let shed = self.digests.len() - self.entries.len();
        let one = move |(at, digest): (usize, &Digest)| {
            let entry = at.checked_sub(shed).and_then(|at| self.entries.get(at));
            (Slot(first.0 + at as u64), *digest, entry)
        };
        let skip = slot.0.saturating_sub(first.0).min(self.digests.len() as u64) as usize;
        self.digests.iter().enumerate().skip(skip).map(one)
    }
    /// The total size of the cached bodies.
    pub fn bytes(&self) -> usize {
        self.bytes
    }
    /// Whether this value was executed at this slot, even if only its digest is still cached.
    pub fn has(&self, vote: Vote) -> bool {
        self.from(vote.slot)
            .next()
            .is_some_and(|(slot, digest, _)| (slot, digest) == (vote.slot, vote.digest))
    }
    /// Returns the value executed at the vote's slot, if it has the vote's digest and is still cached.
    pub fn value(&self, vote: Vote) -> Option<&Entry> {
        let here = self
            .from(vote.slot)
            .next()
            .filter(|(slot, digest, _)| (*slot, *digest) == (vote.slot, vote.digest));
        here.and_then(|(.., entry)| entry)
    }
    /// Panics when an invariant does not hold.
    pub fn check(&self, executed: Slot) {
        assert!(self.digests.is_empty() || self.last == executed);
        assert!(self.entries.len() <= self.digests.len());
        assert_eq!(self.bytes, self.entries.iter().map(|entry| entry.body.len()).sum::<usize>());
        assert!(self.entries.back().is_none_or(|entry| entry.slot == self.last));
    }
}

impl Pbft {
    /// The current limit on the bytes of cached values. It shrinks while a snapshot is being saved, to free
    /// memory for the snapshot's copy-on-write. Getting that memory from the kernel cost sixteen replicas a
    /// sixth of their machine for seconds.
    pub(super) fn past_bytes_max(&self) -> usize {
        let is_saving = self.checkpoints.snapshot < self.checkpoints.asked_snapshot;
        let bytes_max = self.options.cache_bytes_max / if is_saving { BESIDE_SNAPSHOT } else { 1 };
        if self.fast.do_all_keep_up() { bytes_max.min(UNNEEDED_BYTES_MAX) } else { bytes_max }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_core::base::Body;

    #[test]
    fn values_leave_memory_before_their_digests_do() {
        let mut past = ExecutedSlots::default();
        assert_eq!((past.first(), past.from(Slot(1)).count()), (None, 0));
        for slot in 5..=14 {
            let entry = Entry { slot: Slot(slot), body: Body::new(vec![1; 10].into()), ..Entry::default() };
            past.push(Digest([slot as u8; 32]), entry, Slot(11), 6, 25);
            past.check(Slot(slot));
        }
        assert_eq!(past.first(), Some(Slot(9)));
        let all: Vec<_> =
            past.from(Slot(1)).map(|(slot, d, e)| (slot.0, d.0[0], e.map(|e| e.slot.0))).collect();
        let shed = (9..=12).map(|slot| (slot, slot as u8, None));
        let here = (13..=14).map(|slot| (slot, slot as u8, Some(slot)));
        let value = |slot: u64, digest: u64| {
            let vote = Vote { slot: Slot(slot), digest: Digest([digest as u8; 32]) };
            past.value(vote).map(|entry| entry.slot.0)
        };
        assert_eq!([value(8, 8), value(12, 12), value(14, 13), value(15, 15)], [None; 4]);
        assert_eq!([value(13, 13), value(14, 14)], [Some(13), Some(14)]);
        assert_eq!(all, shed.chain(here).collect::<Vec<_>>());
        assert_eq!(
            past.from(Slot(14)).count() + past.from(Slot(15)).count() + past.from(Slot(99)).count(),
            1
        );
    }
    #[test]
    fn the_cache_grows_by_an_eighth_of_the_executed_bytes() {
        let (mut past, body) = (ExecutedSlots::default(), Body::new(vec![1; 1 << 20].into()));
        let mut mebibytes_after = |slots: std::ops::RangeInclusive<u64>| {
            for slot in slots {
                let entry = Entry { slot: Slot(slot), body: body.clone(), ..Entry::default() };
                past.push(Digest::default(), entry, Slot::ZERO, 1000, 8 << 20);
            }
            past.bytes() >> 20
        };
        assert_eq!([1..=7, 8..=8, 9..=32, 33..=48, 49..=99].map(&mut mebibytes_after), [2, 3, 6, 8, 8]);
    }
    #[test]
    fn digests_stay_for_as_long_as_the_log_has_their_values() {
        let mut past = ExecutedSlots::default();
        let mut push = |slots: std::ops::RangeInclusive<u64>, compacted| {
            for slot in slots {
                let entry = Entry { slot: Slot(slot), ..Entry::default() };
                past.push(Digest([slot as u8; 32]), entry, Slot(compacted), 6, 25);
            }
            (past.first(), past.digests.len())
        };
        assert_eq!(push(1..=40, 4), (Some(Slot(5)), 36), "a snapshot is long in the making");
        assert_eq!(push(41..=41, 32), (Some(Slot(33)), 9));
        assert_eq!(push(42..=42, 42), (Some(Slot(37)), 6));
    }
}

//! Caches the newest part of the Raft log in memory. Older entries are read from disk asynchronously, and
//! still older ones exist only in a snapshot.
//!
//! ```text
//!   in a snapshot only          on disk                     in memory
//!   1 ........... compacted | compacted+1 ....... base | base+1 ....... last
//! ```
//!
//! Entries that are only on disk need not be applied, or even committed. A log that is larger than memory is
//! read back as it is applied.

use quorate_core::base::{Slot, Stamp, Term};
use quorate_core::wire::Entry;
use std::collections::VecDeque;

/// The approximate bytes that an entry adds to the log besides its body.
pub(super) const ENTRY_OVERHEAD: u64 = 128;
/// The maximum size of an ordinary entry. Only an entry with a large value exceeds it.
const ORDINARY_BYTES_MAX: u64 = 256 << 10;

/// An entry's slot, term and timestamp, without its content.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Mark {
    pub slot: Slot,
    pub term: Term,
    pub stamp: Stamp,
}

impl Mark {
    /// Before the first entry.
    pub const ZERO: Mark = Mark { slot: Slot::ZERO, term: Term::ZERO, stamp: Stamp::ZERO };

    fn of(entry: &Entry) -> Mark {
        Mark { slot: entry.slot, term: entry.term, stamp: entry.stamp }
    }
}

/// The in-memory cache of the newest log entries. Invariant: `compacted.slot <= base.slot`.
#[derive(Clone, Debug)]
pub struct LogCache {
    compacted: Mark,
    /// The last entry that is not in memory.
    base: Mark,
    /// Invariant: consecutive from `base.slot + 1`, terms never decrease, and timestamps do not within a term.
    /// A new leader may know only an earlier timestamp of its last entry, because a snapshot of a group that
    /// has stopped for a protocol switch has the time of the stop.
    entries: VecDeque<Entry>,
    /// The total size of the bodies in `entries`.
    bytes: usize,
    /// The approximate bytes appended to the log since this cache was created, including headers and
    /// truncated entries.
    grown: u64,
    /// The mean size of recent bodies.
    mean_bytes: u64,
    /// The first slot of each term above `compacted`. This gives the term of any slot without its entry, and
    /// allows skipping back a term at a time. Invariant: slots and terms ascend, and the first run begins at
    /// `compacted.slot + 1`.
    runs: VecDeque<(Slot, Term)>,
}

impl LogCache {
    /// An empty log that starts after `compacted`.
    pub(crate) fn new(compacted: Mark) -> LogCache {
        LogCache {
            compacted,
            base: compacted,
            entries: VecDeque::new(),
            bytes: 0,
            grown: 0,
            mean_bytes: 0,
            runs: VecDeque::new(),
        }
    }

    /// The compaction point. Entries at and below it exist only in a snapshot.
    pub fn compacted(&self) -> Mark {
        self.compacted
    }
    /// The slot above which entries are in memory.
    pub(crate) fn base(&self) -> Slot {
        self.base.slot
    }
    /// The slot of the newest entry.
    pub fn last(&self) -> Slot {
        Slot(self.base.slot.0 + self.entries.len() as u64)
    }
    /// The newest entry's slot, term and timestamp.
    pub(crate) fn last_mark(&self) -> Mark {
        self.entries.back().map_or(self.base, Mark::of)
    }
    /// The total size of the bodies in memory.
    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }
    /// The approximate bytes appended so far. Only the difference between two readings is meaningful.
    pub(crate) fn grown(&self) -> u64 {
        self.grown
    }
    /// Scales down a limit of `entries` entries if the recent entries are larger than ordinary ones, so that
    /// it covers about the same number of bytes. The result is at least 1.
    ///
    /// The ordinary size is smaller if the snapshot is small, because a follower can fetch that snapshot
    /// cheaply, and every start reads the retained entries.
    pub(super) fn scaled(&self, entries: u64, snapshot_bytes: u64) -> u64 {
        let ordinary = (snapshot_bytes / 1024).clamp(ORDINARY_BYTES_MAX / 8, ORDINARY_BYTES_MAX);
        entries.div_ceil((self.mean_bytes + ordinary / 2).max(ordinary) / ordinary)
    }
    /// The number of entries in memory.
    pub fn len(&self) -> usize {
        self.entries.len()
    }

    /// The term at `slot`, for any slot from the compaction point to the last.
    pub fn term_at(&self, slot: Slot) -> Option<Term> {
        if slot == self.compacted.slot {
            return Some(self.compacted.term);
        }
        if slot < self.compacted.slot || self.last() < slot {
            return None;
        }
        match self.runs.back() {
            Some((first, term)) if *first <= slot => Some(*term),
            _ => self.runs.get(self.runs.partition_point(|(first, _)| *first <= slot) - 1).map(|run| run.1),
        }
    }

    /// The entry at `slot`, if it is in memory.
    pub fn get(&self, slot: Slot) -> Option<&Entry> {
        let index = slot.0.checked_sub(self.base.slot.0 + 1)?;
        self.entries.get(usize::try_from(index).ok()?)
    }

    /// At most `count` entries from `from` on, of at most `bytes` (but at least one). Empty unless `from` is in memory.
    pub fn slice(&self, from: Slot, count: usize, bytes: usize) -> Vec<Entry> {
        assert!(self.base.slot < from);
        let start = (from.0 - self.base.slot.0 - 1) as usize;
        let available = self.entries.len().saturating_sub(start);
        let mut entries = Vec::with_capacity(available.min(count));
        let mut sum = 0;
        for entry in self.entries.iter().skip(start).take(count) {
            sum += entry.body.len();
            if bytes < sum && !entries.is_empty() {
                break;
            }
            entries.push(entry.clone());
        }
        entries
    }

    /// The last slot at or below `slot` whose term is at most `term`, or the compaction point if there is
    /// none. All later slots up to `slot` have a higher term, so they cannot match a log that has `term` at
    /// `slot` (thesis 3.5).
    pub(crate) fn back_to(&self, slot: Slot, term: Term) -> Slot {
        let mut end = slot.min(self.last());
        for (first, of) in self.runs.iter().rev() {
            if *of <= term && *first <= end {
                return end;
            }
            if *first <= end {
                end = first.prev();
            }
        }
        self.compacted.slot
    }

    /// Appends `entry`. Panics unless it has the next slot and a term at least as high as the last.
    pub(crate) fn push(&mut self, entry: Entry) {
        let last = self.last_mark();
        assert_eq!(entry.slot, last.slot.next(), "a log has no holes");
        assert!(last.term <= entry.term, "terms do not fall within a log");
        if self.runs.back().is_none_or(|(_, term)| *term < entry.term) {
            self.runs.push_back((entry.slot, entry.term));
        }
        self.bytes += entry.body.len();
        self.mean_bytes = (255 * self.mean_bytes + entry.body.len() as u64) / 256;
        self.grown += ENTRY_OVERHEAD + entry.body.len() as u64;
        self.entries.push_back(entry);
    }

    /// Removes `from` and everything above.
    pub(crate) fn cut(&mut self, from: Slot) {
        assert!(self.compacted.slot < from, "what is in a snapshot is never cut");
        let before = from.prev();
        if before < self.base.slot {
            // The timestamp of an evicted entry is unknown, so use the nearest earlier one that is known.
            let term =
                self.term_at(before).expect("the slot is between the compaction index and the last entry");
            self.entries.clear();
            self.bytes = 0;
            self.base = Mark { slot: before, term, stamp: self.compacted.stamp };
        }
        while from <= self.last() {
            let entry = self.entries.pop_back().expect("above the base");
            self.bytes -= entry.body.len();
        }
        while self.runs.back().is_some_and(|(first, _)| from <= *first) {
            self.runs.pop_back();
        }
    }

    /// Evicts the oldest entries, up to `until`, until at most `entries_max` entries and `bytes_max` bytes
    /// remain.
    pub(crate) fn evict(&mut self, until: Slot, entries_max: usize, bytes_max: usize) {
        assert!(until <= self.last());
        while self.base.slot < until && (entries_max < self.entries.len() || bytes_max < self.bytes) {
            self.pop_front();
        }
    }

    /// Frees unused capacity.
    pub(super) fn shrink(&mut self) {
        self.entries.shrink_to_fit();
        self.runs.shrink_to_fit();
    }

    /// Discards the entries up to and including `up_to`, which a snapshot covers.
    pub(crate) fn compact(&mut self, up_to: Slot) {
        assert!(self.compacted.slot <= up_to && up_to <= self.last());
        let term = self.term_at(up_to).expect("the slot is between the compaction index and the last entry");
        while self.base.slot < up_to {
            self.pop_front();
        }
        // Of the evicted entries, only the base's timestamp is known. Otherwise use the nearest earlier one
        // that is known.
        let stamp = if self.base.slot == up_to { self.base.stamp } else { self.compacted.stamp };
        self.compacted = Mark { slot: up_to, term, stamp };
        while self.runs.get(1).is_some_and(|(first, _)| *first <= up_to.next()) {
            self.runs.pop_front();
        }
        if up_to == self.last() {
            self.runs.clear();
        } else if let Some(run) = self.runs.front_mut() {
            run.0 = run.0.max(up_to.next());
        }
    }

    /// Like `compact`, for a caller that also knows the entry's term and timestamp.
    pub(crate) fn compact_to(&mut self, up_to: Mark) {
        if self.compacted.slot < up_to.slot {
            self.compact(up_to.slot);
        }
        self.compacted = up_to;
        if self.base.slot == up_to.slot {
            self.base = up_to;
        }
    }

    /// Discards the whole log, which a snapshot replaces.
    pub(crate) fn reset(&mut self, compacted: Mark) {
        *self = LogCache { grown: self.grown, ..LogCache::new(compacted) };
    }

    /// Panics when an invariant does not hold.
    pub fn check(&self) {
        assert!(self.compacted.slot <= self.base.slot);
        assert_eq!(self.bytes, self.entries.iter().map(|e| e.body.len()).sum::<usize>());
        assert!(self.entries.iter().zip(self.base.slot.0 + 1..).all(|(e, slot)| e.slot.0 == slot));
        assert!(self.entries.iter().is_sorted_by_key(|entry| (entry.term, entry.stamp)));
        assert!(self.runs.iter().zip(self.runs.iter().skip(1)).all(|(a, b)| a.0 < b.0 && a.1 < b.1));
        assert_eq!(self.runs.is_empty(), self.compacted.slot == self.last());
        assert!(self.runs.front().is_none_or(|(first, _)| *first == self.compacted.slot.next()));
        assert!(self.entries.iter().all(|e| self.term_at(e.slot) == Some(e.term)));
    }

    fn pop_front(&mut self) {
        let entry = self.entries.pop_front().expect("base is below last");
        self.bytes -= entry.body.len();
        self.base = Mark::of(&entry);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use bytes::Bytes;
    use quorate_core::base::Body;

    fn log(terms: &[u64]) -> LogCache {
        let mut log = LogCache::new(Mark::ZERO);
        for (term, slot) in terms.iter().zip(1..) {
            let body = Body::new(Bytes::from_static(b"0123456789"));
            let stamp = Stamp(slot * 10);
            log.push(Entry { term: Term(*term), slot: Slot(slot), stamp, body, ..Entry::default() });
        }
        log.check();
        log
    }
    fn terms(log: &LogCache) -> Vec<u64> {
        (log.compacted().slot.0..=log.last().0).map(|s| log.term_at(Slot(s)).unwrap().0).collect()
    }

    #[test]
    fn terms_are_known_below_what_is_in_memory() {
        let mut t = log(&[1, 1, 2, 4, 4, 4]);
        t.evict(Slot(5), 1, 1000);
        t.check();
        assert_eq!((t.base(), t.len(), t.bytes()), (Slot(5), 1, 10));
        assert_eq!(terms(&t), [0, 1, 1, 2, 4, 4, 4]);
        assert!(t.get(Slot(5)).is_none() && t.get(Slot(6)).is_some());
        t.compact(Slot(2));
        t.check();
        assert_eq!((terms(&t), t.term_at(Slot(1)), t.term_at(Slot(7))), (vec![1, 2, 4, 4, 4], None, None));
        t.compact(Slot(6));
        t.check();
        assert_eq!((t.last_mark().stamp, terms(&t)), (Stamp(60), vec![4]));
        t.push(Entry { term: Term(4), slot: Slot(7), stamp: Stamp(61), ..Entry::default() });
        t.check();
        assert_eq!(terms(&t), [4, 4]);
    }

    #[test]
    fn eviction_keeps_what_is_not_applied_and_obeys_both_bounds() {
        let mut t = log(&[1; 8]);
        t.evict(Slot(3), 0, 0);
        assert_eq!((t.base(), t.len()), (Slot(3), 5));
        t.evict(Slot(8), 8, 25);
        assert_eq!((t.base(), t.len()), (Slot(6), 2));
        t.check();
    }

    #[test]
    fn truncation_forgets_terms_too() {
        let mut t = log(&[1, 2, 2, 3]);
        t.cut(Slot(3));
        t.check();
        assert_eq!((t.last(), t.last_mark().term, terms(&t)), (Slot(2), Term(2), vec![0, 1, 2]));
        t.cut(Slot(2));
        t.check();
        assert_eq!(terms(&t), [0, 1]);
    }

    #[test]
    fn a_slice_has_at_least_one_entry_and_stops_at_the_byte_limit() {
        let t = log(&[1; 8]);
        assert_eq!(t.slice(Slot(2), 100, 35).iter().map(|e| e.slot.0).collect::<Vec<_>>(), [2, 3, 4]);
        assert_eq!(t.slice(Slot(8), 100, 1).len(), 1);
        assert_eq!(t.slice(Slot(2), 2, 1000).len(), 2);
        assert!(t.slice(Slot(9), 2, 1000).is_empty());
    }

    #[test]
    fn going_back_a_term_at_a_time_agrees_with_going_back_slot_by_slot() {
        let mut t = log(&[1, 1, 2, 2, 5, 5, 5, 7]);
        t.compact(Slot(1));
        for slot in 1..=10 {
            for term in 0..=8 {
                let one_by_one = (2..=slot.min(8)).rev().find(|s| t.term_at(Slot(*s)).unwrap() <= Term(term));
                assert_eq!(t.back_to(Slot(slot), Term(term)).0, one_by_one.unwrap_or(1), "{slot} {term}");
            }
        }
    }
}

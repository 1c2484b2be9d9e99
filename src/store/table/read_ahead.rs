//! [`ReadAhead`]: reads ahead the cold values (those on disk only) that a scan will need. They do not enter the cache.

use super::record::Record;
use super::storage::Storage;
use crate::values::{Readiness, Reads};
use std::ops::Range;

const WINDOW_BYTES: usize = 1 << 20;
const WINDOW_RECORDS: usize = 4096;
/// The buckets of a window that are searched at once for values that were evicted after it was opened.
const RECHECKED_BUCKETS: usize = 32;

/// The lists of records that a scan can read in order, apart from the buckets. Each has its own read-ahead
/// window.
#[derive(Clone, Copy)]
pub(crate) enum Sequence {
    Records,
    Chunks,
}

#[derive(Default)]
pub(crate) struct ReadAhead {
    reads: Reads,
    sequences: [Reads; 2],
    /// The buckets whose values have been requested.
    window: Range<usize>,
    /// The cold values of the window's buckets below `checked_end` have been requested, as long as the count
    /// of evictions is `evictions`.
    checked_end: usize,
    evictions: u64,
    /// Whether the last call found that the values had not yet arrived.
    pub is_waiting: bool,
    /// Why a value could not be read.
    pub failure: Option<String>,
    /// The scan may block, so nothing is prefetched.
    is_off: bool,
}

impl ReadAhead {
    /// For a tool, which has no thread that reads in the background.
    pub fn none() -> ReadAhead {
        ReadAhead { is_off: true, ..ReadAhead::default() }
    }

    /// Returns the end of the leading buckets of `rest` whose values have arrived. `records` returns the
    /// records of a bucket that the scan will read.
    pub fn ready_until<'r, I: Iterator<Item = &'r Record>>(
        &mut self,
        rest: Range<usize>,
        storage: &Storage,
        records: impl Fn(usize) -> I,
    ) -> usize {
        if self.is_off {
            return rest.end;
        }
        let evictions = storage.disk.as_ref().map_or(0, |(values, _)| values.counters.evictions.get());
        if !self.window.contains(&rest.start) {
            let mut seen = 0;
            (self.reads, self.window) = (Reads::default(), rest.start..rest.start);
            while self.window.end < rest.end && self.reads.bytes() < WINDOW_BYTES && seen < WINDOW_RECORDS {
                for stub in records(self.window.end).inspect(|_| seen += 1).filter(|record| record.is_cold())
                {
                    storage.prefetch(stub, &mut self.reads);
                }
                (self.window.end, seen) = (self.window.end + 1, seen + 1);
            }
            self.checked_end = self.window.end;
        } else if self.evictions != evictions || self.checked_end <= rest.start {
            self.checked_end = self.window.end.min(rest.start + RECHECKED_BUCKETS);
            for stub in (rest.start..self.checked_end).flat_map(records).filter(|record| record.is_cold()) {
                storage.prefetch(stub, &mut self.reads);
            }
        }
        self.evictions = evictions;
        let readiness = self.reads.readiness();
        if self.note(readiness) { self.checked_end } else { rest.start }
    }

    /// Whether the first of `records`, and `needed_bytes` after it, can be read without waiting. If not, it asks for a window of them.
    pub fn has_next<'r>(
        &mut self,
        sequence: Sequence,
        storage: &Storage,
        records: impl Iterator<Item = &'r Record> + Clone,
        needed_bytes: usize,
    ) -> bool {
        if self.is_off {
            return true;
        }
        let stubs = |bytes: usize| {
            let mut left = Some(bytes as u64 + records.clone().next().map_or(0, Record::weight));
            let fits = move |record: &&Record| {
                let before = left;
                left = left.and_then(|left| left.checked_sub(record.weight()));
                before.is_some()
            };
            records.clone().take_while(fits).filter(|record| record.is_cold())
        };
        let reads = &mut self.sequences[sequence as usize];
        if reads.readiness() == Readiness::Ready
            && !stubs(needed_bytes).all(|stub| storage.prefetch(stub, reads))
        {
            let mut window = Reads::default();
            stubs(needed_bytes.max(WINDOW_BYTES)).for_each(|stub| _ = storage.prefetch(stub, &mut window));
            *reads = window;
        }
        let readiness = reads.readiness();
        self.note(readiness)
    }

    /// Records the state of the reads, and returns whether the scan can go on.
    fn note(&mut self, readiness: Readiness) -> bool {
        self.is_waiting = readiness == Readiness::Waiting;
        self.failure = if let Readiness::Failed(why) = readiness { Some(why) } else { None };
        !self.is_stopped()
    }

    /// Whether the last call has found a value missing or unreadable.
    pub fn is_stopped(&self) -> bool {
        self.is_waiting || self.failure.is_some()
    }
}

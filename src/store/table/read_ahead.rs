//! [`ReadAhead`]: prefetches the cold values of a scan through the buckets. They do not enter the cache.

use super::record::Record;
use super::storage::Storage;
use crate::values::{Readiness, Reads};
use std::ops::Range;

const WINDOW_BYTES: usize = 1 << 20;
const WINDOW_RECORDS: usize = 4096;

#[derive(Default)]
pub(crate) struct ReadAhead {
    reads: Reads,
    /// The buckets whose values it has asked for.
    window: Range<usize>,
    /// The last call has found the values missing.
    pub is_waiting: bool,
    /// Why a value could not be read.
    pub failure: Option<String>,
}

impl ReadAhead {
    /// The end of the buckets at the start of `rest` whose values have arrived. `records` has those of a bucket that the scan reads.
    pub fn ready_until<'r, I: Iterator<Item = &'r Record>>(
        &mut self,
        rest: Range<usize>,
        storage: &Storage,
        records: impl Fn(usize) -> I,
    ) -> usize {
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
        }
        let readiness = self.reads.readiness();
        self.is_waiting = readiness == Readiness::Waiting;
        self.failure = if let Readiness::Failed(why) = readiness { Some(why) } else { None };
        if self.is_waiting || self.failure.is_some() { rest.start } else { self.window.end }
    }
}

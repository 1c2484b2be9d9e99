//! Brings what a batch is going to touch into the processor's caches before the first command runs.
//!
//! A command on a large store waits for memory some four times in a row: bucket, slot, record, value. Commands of a batch do not depend on
//! each other's addresses, so asking for all buckets, then for all slots, then for all values lets those waits overlap. Reading
//! is all it does: skipping it changes no result.

use super::record::Record;
use super::table::{Bucket, Place, Table};
use crate::resp::batch::{Frame, Frames};

/// Below so many keys the caches hold what matters, and asking beforehand only costs.
const KEYS_MIN: usize = 32_768;
/// Commands that are looked at together: enough to overlap, few enough not to drive each other out.
const TOGETHER: usize = 32;

/// The commands of a batch, one after another, with what they touch asked for ahead of them.
pub(super) struct Commands<'a> {
    reader: Frames<'a>,
    /// How many of the next commands were looked at.
    ahead: usize,
}

impl<'a> Commands<'a> {
    /// Starts reading the commands of an encoded batch.
    pub fn of(bytes: &'a [u8]) -> Commands<'a> {
        Commands { reader: Frames::new(bytes), ahead: 0 }
    }
    /// The next command.
    pub fn next(&mut self, table: &Table) -> Option<Frame<'a>> {
        if self.ahead == 0 && KEYS_MIN <= table.len() {
            self.ahead = ask(table, self.reader.clone());
        }
        self.ahead = self.ahead.saturating_sub(1);
        self.reader.next()
    }
}

/// Touches what the next commands will touch, by their first arguments. How many it looked at.
///
/// Each step is a loop of its own that does nothing but read, for the processor waits for as many lines at once as it can look ahead to.
fn ask(table: &Table, reader: Frames<'_>) -> usize {
    let mut places = [Place { bucket: 0, mark: 0 }; TOGETHER];
    let mut count = 0;
    for (place, command) in places.iter_mut().zip(reader) {
        if let Some(key) = command.args().next() {
            *place = table.place(key);
        }
        count += 1;
    }
    let places = &places[..count];
    let mut touched = places.iter().fold(0, |sum, place| sum ^ table.bucket(place.bucket as usize).len());
    touched ^= places.iter().fold(0, |sum, place| sum ^ table.touch_digest(*place));
    let mut searches: [Option<_>; TOGETHER] = [const { None }; TOGETHER];
    for (search, place) in searches.iter_mut().zip(places) {
        *search = Some(table.search(*place));
    }
    let mut records: [Option<&Record>; TOGETHER] = [None; TOGETHER];
    for (record, search) in records.iter_mut().zip(&mut searches) {
        *record = search.as_mut().and_then(Iterator::next);
    }
    touched ^= records.iter().flatten().fold(0, |sum, record| sum ^ record.touch());
    std::hint::black_box(touched);
    whole(places.iter().filter_map(|place| table.unhashed(*place)));
    count
}

/// Touches the first records of buckets that are going to be read from end to end.
pub(super) fn whole<'t>(buckets: impl Iterator<Item = &'t Bucket>) {
    let mut all: [Option<_>; TOGETHER] = [const { None }; TOGETHER];
    for (records, bucket) in all.iter_mut().zip(buckets) {
        *records = Some(bucket.iter());
    }
    let mut records: [Option<&Record>; 4 * TOGETHER] = [None; 4 * TOGETHER];
    for (place, record) in records.iter_mut().zip(all.into_iter().flatten().flatten()) {
        *place = Some(record);
    }
    std::hint::black_box(records.iter().flatten().fold(0, |sum, record| sum ^ record.touch()));
}

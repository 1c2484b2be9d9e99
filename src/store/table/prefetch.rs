//! Prefetches what the next commands of a batch will touch.
//!
//! A command on a large store misses the cache three times in a row: bucket, record, value. The commands of a batch do not depend on each
//! other's addresses, so each of the three is requested a few commands ahead, and arrives while earlier commands run. Skipping this
//! changes no result.

use super::bucket::Bucket;
use super::record::Record;
use super::{Place, Table};
use prefetch_index::prefetch_index;
use quorate_resp::batch::{Frame, Frames};

/// The caches hold a store with fewer keys, so prefetching would only cost.
const KEYS_MIN: usize = 8_192;
/// The number of commands between two stages. Running them takes about as long as one cache miss.
const DISTANCE: usize = 4;
/// The size of the ring of places: a power of two above `3 * DISTANCE`.
const RING: usize = 16;
/// The most buckets that are prefetched to be hashed, with four times as many records. More would evict each other.
const WHOLE_MAX: usize = 32;

/// Iterates over the commands of a batch, and prefetches the record of each command's first argument.
pub(crate) struct Commands<'a> {
    reader: Frames<'a>,
    /// Runs `3 * DISTANCE` commands ahead of `reader`.
    ahead: Frames<'a>,
    places: [Option<Place>; RING],
    steps: usize,
    /// A replica that owes no replies skips the reads of a batch.
    runs_reads: bool,
}

impl<'a> Commands<'a> {
    /// Starts reading the commands of an encoded batch.
    pub fn of(bytes: &'a [u8], table: &Table, runs_reads: bool) -> Commands<'a> {
        let reader = Frames::new(bytes);
        let mut commands =
            Commands { ahead: reader.clone(), reader, places: [None; RING], steps: 0, runs_reads };
        if KEYS_MIN <= table.len() {
            (0..3 * DISTANCE).for_each(|_| commands.step(table));
        }
        commands
    }
    /// The next command.
    #[inline]
    pub fn next(&mut self, table: &Table) -> Option<Frame<'a>> {
        let frame = self.reader.next()?;
        if self.steps != 0 && will_run(&frame, self.runs_reads) {
            self.step(table);
        }
        Some(frame)
    }

    /// Moves each command in the pipeline on by one position.
    fn step(&mut self, table: &Table) {
        let next = self.ahead.find(|frame| will_run(frame, self.runs_reads));
        let place = next.and_then(|frame| frame.args().next()).map(|key| table.place(key));
        self.places[self.steps % RING] = place;
        let earlier = |stages: usize| self.places[(self.steps + RING - stages * DISTANCE) % RING];
        if let Some(place) = place {
            prefetch_index(table.buckets(), place.bucket as usize);
        }
        if let Some(place) = earlier(1) {
            table.bucket(place.bucket as usize).prefetch(place.mark);
        }
        if let Some(place) = earlier(2) {
            table.search(place).for_each(Record::prefetch);
            if let Some(bucket) = table.unhashed(place) {
                table.prefetch_digest(place);
                whole(std::iter::once(bucket));
            }
        }
        self.steps += 1;
    }
}

#[inline]
fn will_run(frame: &Frame<'_>, runs_reads: bool) -> bool {
    runs_reads || frame.command().is_some_and(|command| !command.op.is_read())
}

/// Prefetches the first records of buckets that are about to be hashed.
pub(crate) fn whole<'t>(buckets: impl Iterator<Item = &'t Bucket>) {
    buckets.take(WHOLE_MAX).flatten().take(4 * WHOLE_MAX).for_each(Record::prefetch);
}

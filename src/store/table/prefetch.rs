//! Prefetches what the next commands of a batch will touch.
//!
//! A command on a large store misses the cache and the TLB three times in a row: bucket, record, value. The commands of a batch do not
//! depend on each other's addresses, so each of the three is requested for a group of commands in one short loop. The processor overlaps
//! the page walks only of requests that are that close together. Skipping this changes no result.
//!
//! The requests are ordinary loads whose values are discarded. Prefetch instructions were slower, in a virtual machine by a third.

use super::bucket::Bucket;
use super::originals::is_short;
use super::record::Record;
use super::{Place, Table};
use quorate_resp::batch::{Frame, Frames};
use smallvec::SmallVec;
use std::hint::black_box;

/// The records of so many keys fit the first-level cache.
pub(crate) const GROUP_LEN: usize = 32;
/// A longer first argument is rarely a key.
const KEY_BYTES_MAX: usize = 256;
/// The processor prefetches the rest of a longer string by itself.
const STRING_BYTES_MAX: usize = 512;
/// How much of a batch is prefetched for a group. It has waited for its quorum, and has left the cache.
const BATCH_BYTES_MAX: usize = 12 << 10;
const LINE_BYTES: usize = 64;

/// One value for each command of a group.
pub(crate) type Group<T> = SmallVec<[T; GROUP_LEN]>;

/// Iterates over the commands of a batch, and prefetches the record of each command's first argument.
pub(crate) struct Commands<'a> {
    reader: Frames<'a>,
    /// The part of the batch that has not been prefetched.
    cold: &'a [u8],
    /// The commands of the current group that have not been returned.
    left: usize,
    /// The keys of the group, and their places. Those before `next_key` have been returned.
    keys: Group<&'a [u8]>,
    places: Group<Place>,
    next_key: usize,
    /// A replica that owes no replies skips the reads of a batch.
    runs_reads: bool,
}

impl<'a> Commands<'a> {
    /// Starts reading the commands of an encoded batch. Call `finish` before the batch is freed.
    pub fn of(bytes: &'a [u8], runs_reads: bool) -> Commands<'a> {
        Commands {
            reader: Frames::new(bytes),
            cold: bytes,
            left: 0,
            keys: Group::new(),
            places: Group::new(),
            next_key: 0,
            runs_reads,
        }
    }

    /// Begins the next group if the current one has ended, and then returns its keys.
    #[inline]
    pub fn prefetch(&mut self, table: &Table) -> Option<&[&'a [u8]]> {
        (self.left == 0).then(|| self.begin_group(table))
    }

    /// The next command. The table need not hash its key again.
    #[inline(always)]
    pub fn next(&mut self, table: &mut Table) -> Option<Frame<'a>> {
        let frame = self.reader.next()?;
        self.left = self.left.saturating_sub(1);
        if let (Some(key), Some(first)) = (self.keys.get(self.next_key), frame.args().next())
            && std::ptr::eq(*key, first)
        {
            table.remember(Some((key, self.places[self.next_key])));
            self.next_key += 1;
        }
        Some(frame)
    }

    pub fn finish(self, table: &mut Table) {
        table.remember(None);
    }

    #[inline(never)]
    fn begin_group(&mut self, table: &Table) -> &[&'a [u8]] {
        let passed =
            self.keys.last().map_or(0, |key| key.as_ptr().addr().saturating_sub(self.cold.as_ptr().addr()));
        let (next, rest) = self.cold[passed..].split_at(BATCH_BYTES_MAX.min(self.cold.len() - passed));
        lines(next);
        self.cold = rest;
        self.keys.clear();
        let mut ahead = self.reader.clone();
        while self.keys.len() < GROUP_LEN
            && let Some(frame) = ahead.next()
        {
            self.left += 1;
            if (self.runs_reads || frame.command().is_some_and(|command| !command.op.is_read()))
                && let Some(key) = frame.args().next().filter(|key| key.len() <= KEY_BYTES_MAX)
            {
                self.keys.push(key);
            }
        }
        (self.places, self.next_key) = (self.keys.iter().map(|key| table.hash(key)).collect(), 0);
        records(table, &self.places);
        &self.keys
    }
}

#[inline(always)]
fn lines(bytes: &[u8]) {
    let (mut sum, mut at) = (bytes.last().copied().unwrap_or(0), 0);
    while let Some(byte) = bytes.get(at) {
        (sum, at) = (sum ^ byte, at + LINE_BYTES);
    }
    black_box(sum);
}

/// Prefetches the beginning of a string.
#[inline(always)]
pub(crate) fn bytes(bytes: &[u8]) {
    lines(&bytes[..bytes.len().min(STRING_BYTES_MAX)]);
}

/// Prefetches the records at the places of a group.
pub(crate) fn records(table: &Table, places: &[Place]) {
    let buckets = table.buckets();
    if buckets.is_empty() || places.len() < 2 {
        return;
    }
    let bucket = |place: &Place| &buckets[place.bucket as usize];
    for place in places {
        black_box(bucket(place).is_split());
        table.digesting.prefetch_mark(place.bucket as usize);
    }
    if bucket(&places[0]).is_split() {
        places.iter().for_each(|place| _ = black_box(bucket(place).part_of(place.mark).len()));
    }
    headers(places.iter().map(|place| bucket(place).around(place.mark)));
    let found: Group<&Record> = places.iter().filter_map(|place| table.search(*place).next()).collect();
    found.iter().for_each(|record| record.prefetch());
    if table.digesting.waits() {
        let lacks = marked(places, |at| table.digesting.lacks(at));
        lacks.iter().for_each(|at| table.digesting.prefetch(*at));
        whole(lacks.iter().map(|at| &buckets[*at]));
    }
    if let Some(saving) = &table.saving {
        whole(marked(places, |at| saving.lacks(at)).iter().map(|at| &buckets[*at]));
    }
}

/// The buckets of the places that are in a set. The set is read in a loop of its own, which has no branch to mispredict.
#[inline(always)]
fn marked(places: &[Place], contains: impl Fn(usize) -> bool) -> Group<usize> {
    let buckets = places.iter().map(|place| place.bucket as usize);
    buckets.clone().for_each(|at| _ = black_box(contains(at)));
    buckets.filter(|at| contains(*at)).collect()
}

/// Prefetches short runs of records. Their addresses are computed first, because few loads overlap if much lies between them.
#[inline(always)]
fn headers<'t>(runs: impl Iterator<Item = &'t [Record]>) {
    let ends: Group<[&Record; 3]> =
        runs.filter_map(|run| Some([run.first()?, &run[run.len() / 2], run.last()?])).collect();
    for [first, middle, last] in &ends {
        first.prefetch_header();
        black_box(middle.mark());
        last.prefetch_header();
    }
}

/// Prefetches the records of the first few buckets, which are about to be read whole. A long bucket is enough for a loop of its own.
pub(crate) fn whole<'t>(buckets: impl Iterator<Item = &'t Bucket>) {
    let buckets = buckets.take(GROUP_LEN).filter(|bucket| is_short(bucket));
    let runs: Group<&[Record]> = buckets.map(|bucket| &bucket.part_of(0)[..]).collect();
    headers(runs.iter().copied());
    let mut records: SmallVec<[&Record; 4 * GROUP_LEN]> = SmallVec::new();
    runs.iter().for_each(|run| run.iter().for_each(|record| records.push(record)));
    records.iter().for_each(|record| record.prefetch());
}

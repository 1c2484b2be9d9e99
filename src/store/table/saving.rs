//! Writes a snapshot incrementally, while writes continue.
//!
//! The snapshot holds the state at the slot at which it began. Buckets are written in steps. If a bucket is
//! about to change before it is written, it is either written at once or its old records are copied to
//! `originals`. A write waits for nothing else, because the output is hashed and stored only when its chunk
//! is taken. `FLUSHALL` hands over the old buckets, which then no longer change.
//!
//! A table whose values can be on disk writes *stubs* (references) for long values, so no write waits for a
//! read. Its buckets are output in order, as are those of any snapshot that a delta can follow, because merging
//! requires that. A bucket that was written early is then buffered until its turn.

use super::bits::Bits;
use super::bucket::Buckets;
use super::delta::Delta;
use super::format::{self, Form};
use super::lazy_free::DropQueue;
use super::originals::{Marks, Originals};
use super::prefetch::{GROUP_LEN, Group};
use super::read_ahead::ReadAhead;
use super::record::{CHANGED, NEW, Record};
use super::storage::{Handles, Storage};
use super::{Place, Table};
use bytes::{BufMut, Bytes, BytesMut};
use quorate_core::base::canary::{self, Canary};
use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Arc;

/// Bytes of a chunk; the last may be shorter.
pub(crate) const CHUNK_BYTES: usize = 128 << 10;
/// The most chunks in `Saving::taken`.
const TAKEN_MAX: usize = 16;
/// Without stubs, `Early` holds whole values until the snapshot ends. So the snapshot stops pausing once they
/// amount to this fraction of the state.
const EARLY_DIVISOR: u64 = 8;

/// What a snapshot holds.
pub(crate) enum Content {
    /// All records with their values.
    Whole,
    /// All records, with stubs for long values.
    Stubs,
    /// This snapshot is the base of the next delta. If a delta is given, only its records are written. Long
    /// values are stubs if the table keeps them on disk.
    Incremental(Option<Delta>),
}

impl Content {
    fn write_bucket(
        &mut self,
        out: &mut impl BufMut,
        number: u32,
        records: &mut [&Record],
        storage: &mut Storage,
    ) {
        let has_stubs = storage.is_separated && !matches!(self, Content::Whole);
        let form = if has_stubs { Form::StoredStubs } else { Form::Whole };
        match self {
            Content::Incremental(Some(delta)) => {
                let mut changed: Group<&Record> =
                    records.iter().copied().filter(|it| it.has(CHANGED)).collect();
                format::changes(out, number, &mut changed, delta.take_removed(number), form, storage);
            }
            _ if records.is_empty() => {}
            _ => format::bucket(out, number, records, form, storage),
        }
    }
}

/// The buckets that were written before their turn.
struct Early {
    waiting: Bits,
    /// The range of each bucket in `bytes`.
    ranges: Vec<Range<usize>>,
    bytes: Vec<u8>,
}

/// A snapshot in progress.
pub(crate) struct Saving {
    content: Content,
    /// Whether the buckets must be output in order, for a delta or because the table's values can be on disk.
    pub is_ordered: bool,
    pub read_ahead: ReadAhead,
    saved: Bits,
    /// Invariant: every bucket below it is saved.
    next: usize,
    buckets: usize,
    /// The buckets to save, if the table has been cleared since the snapshot began.
    frozen: Option<Arc<Buckets>>,
    originals: Originals,
    early: Option<Box<Early>>,
    records: u64,
    memory: u64,
    complete: bool,
    out: BytesMut,
    chunks: VecDeque<Bytes>,
    /// Invariant: sum of the lengths of `chunks`.
    chunk_bytes: usize,
    /// The total length of the chunks that were taken.
    taken_bytes: u64,
    /// The chunks that were taken last, whose memory is reused. Allocating each in the fragmented heap of a
    /// large table took a tenth of a core.
    taken: VecDeque<Bytes>,
    /// Invariant: has hashed all chunks that were taken and, once the snapshot is complete, all chunks.
    hasher: blake3::Hasher,
}

impl Saving {
    /// Begins with a state's encoded `preamble`.
    pub fn new(preamble: &[u8], table: &Table, content: Content) -> Saving {
        let buckets = table.bucket_count();
        let mut out = BytesMut::with_capacity(CHUNK_BYTES * 2);
        out.put_slice(preamble);
        let is_incremental = matches!(content, Content::Incremental(_));
        Saving {
            content,
            is_ordered: is_incremental || table.storage.is_separated || table.storage.has_cold(),
            read_ahead: ReadAhead::default(),
            saved: Bits::new(buckets),
            next: 0,
            buckets,
            frozen: None,
            originals: Originals::default(),
            early: None,
            records: table.len() as u64,
            memory: table.memory(),
            complete: false,
            out,
            chunks: VecDeque::new(),
            chunk_bytes: 0,
            taken_bytes: 0,
            taken: VecDeque::new(),
            hasher: blake3::Hasher::new(),
        }
    }

    /// Call this before records of bucket `at` change: those whose hash has this `mark`, or all if it is
    /// `None`.
    pub fn before_change(&mut self, at: usize, buckets: &Buckets, storage: &mut Storage, mark: Option<u32>) {
        if !self.lacks(at) || canary::on(Canary::SaveAfterChange) {
            return;
        }
        if let Some(mark) = mark.filter(|_| self.is_ordered) {
            let is_delta = self.delta().is_some();
            let records =
                buckets.at(Place { bucket: at as u32, mark }).filter(|it| !is_delta || it.has(CHANGED));
            let copy = |record: &Record| {
                let mut copy = if record.is_long() && storage.disk.is_some() {
                    record.stub(mark, record.key(), storage.store_old(record))
                } else {
                    record.clone()
                };
                copy.set_flags(0, CHANGED);
                copy
            };
            self.originals.keep_copies(at, mark, records.map(copy));
        } else if !self.originals.keep(at, buckets, mark) {
            self.write(&[at], buckets, storage, usize::MAX);
        }
    }
    /// Does the work of `before_change` in advance, for a batch of records that will probably change and
    /// whose buckets are not yet saved.
    pub fn before_changes(&mut self, mut places: Group<Place>, buckets: &mut Buckets, storage: &mut Storage) {
        if canary::on(Canary::SaveAfterChange) || self.is_ordered && matches!(self.content, Content::Whole) {
            return;
        }
        let mut numbers = self.originals.take_short(&mut places, buckets);
        if !self.is_ordered {
            self.write(&numbers, buckets, storage, usize::MAX);
            return;
        }
        numbers.sort_unstable();
        numbers.dedup();
        if storage.is_separated {
            let mut handles = self.originals.unchanged(&places, buckets, Record::is_unstored);
            numbers.iter().for_each(|at| _ = self.add_unstored(*at, buckets, &mut handles));
            storage.hash_all(buckets, &handles, true);
        }
        if !numbers.is_empty() {
            self.write_early(&numbers, buckets, storage);
        }
    }
    /// Writes these buckets to the buffer `early`, where they wait for their turn.
    fn write_early(&mut self, numbers: &[usize], live: &mut Buckets, storage: &mut Storage) {
        let (count, marks) = (self.buckets, self.marks_of(numbers));
        let new =
            || Box::new(Early { waiting: Bits::new(count), ranges: vec![0..0; count], bytes: Vec::new() });
        let Saving { originals, content, saved, early, .. } = self;
        let Early { waiting, ranges, bytes } = &mut **early.get_or_insert_with(new);
        originals.read(numbers, live, &mut |at, records| {
            let start = bytes.len();
            content.write_bucket(bytes, at as u32, records, storage);
            ranges[at] = start..bytes.len();
            saved.insert(at);
            waiting.insert(at);
            true
        });
        numbers.iter().zip(&marks).for_each(|(at, marks)| self.clear_flags(*at, marks, live));
    }
    /// Appends the buckets below `end` that were written early, and returns their bytes.
    fn append_early(&mut self, end: usize) -> usize {
        let mut written = 0;
        while let Some(early) = &mut self.early
            && let Some(at) = early.waiting.first().filter(|at| *at < end)
        {
            early.waiting.remove(at);
            let bytes = &early.bytes[early.ranges[at].clone()];
            self.out.put_slice(bytes);
            written += bytes.len();
            if CHUNK_BYTES <= self.out.len() {
                self.cut(written);
            }
        }
        written
    }
    /// For each of these buckets, the marks (key hashes) of the records that have changed since the snapshot
    /// began.
    fn marks_of(&self, numbers: &[usize]) -> Group<Marks> {
        numbers.iter().map(|at| Marks::from_slice(self.originals.of(*at).0)).collect()
    }
    /// Clears the change flags of a bucket that an incremental snapshot has saved. The records with these
    /// marks have changed since it began, and keep `CHANGED`.
    fn clear_flags(&self, at: usize, marks: &[u32], live: &mut Buckets) {
        if matches!(self.content, Content::Incremental(_)) {
            for record in live.get_mut(at) {
                let has_changed_since = marks.binary_search(&record.mark()).is_ok();
                record.set_flags(if has_changed_since { NEW } else { NEW | CHANGED }, 0);
            }
        }
    }
    /// Adds the records of a bucket whose values must be stored, and returns their bytes.
    fn add_unstored(&self, at: usize, live: &Buckets, handles: &mut Handles) -> usize {
        let (marks, mut bytes) = (self.originals.of(at).0, 0);
        for (handle, record) in live.handles(at).filter(|(_, it)| it.is_unstored()) {
            if marks.binary_search(&record.mark()).is_err() {
                bytes += record.long_bytes() as usize;
                handles.push(handle);
            }
        }
        bytes
    }
    fn delta(&self) -> Option<&Delta> {
        if let Content::Incremental(delta) = &self.content { delta.as_ref() } else { None }
    }
    /// Whether this bucket of the state is still to be saved.
    #[inline]
    pub fn lacks(&self, at: usize) -> bool {
        self.frozen.is_none()
            && !self.saved.contains(at)
            && self.delta().is_none_or(|it| it.buckets.contains(at))
    }
    /// Whether buckets of the state are still to be saved.
    pub fn waits(&self) -> bool {
        self.frozen.is_none() && !self.complete
    }
    pub fn is_frozen(&self) -> bool {
        self.frozen.is_some()
    }
    /// Call this when the table is cleared. The snapshot keeps the old buckets if it still needs them.
    pub fn freeze(&mut self, buckets: &Arc<Buckets>) {
        if self.waits() {
            self.frozen = Some(buckets.clone());
        }
    }
    /// The logical bytes of the state that have not yet been taken as chunks. This overestimates the bytes
    /// that remain to be written. It is 0 if the snapshot should not pause.
    pub fn lacking(&self, storage: &Storage) -> u64 {
        let early_bytes = self.early.as_ref().map_or(0, |early| early.bytes.len() as u64);
        match self.content {
            _ if storage.disk.is_none() && self.memory / EARLY_DIVISOR < early_bytes => 0,
            Content::Whole => self.memory.saturating_sub(self.taken_bytes),
            _ => (u128::from(self.memory) * (self.buckets - self.next) as u128 / self.buckets as u128) as u64,
        }
    }
    /// Saves about `budget` bytes. Returns true when the snapshot is complete. `live` are the table's current
    /// buckets.
    pub fn step(&mut self, live: &mut Buckets, storage: &mut Storage, mut budget: usize) -> bool {
        let frozen = self.frozen.take();
        while self.next < self.buckets && 0 < budget {
            let mut numbers = self.next_numbers(budget);
            if self.is_ordered && storage.disk.is_some() {
                budget = budget.saturating_sub(self.prepare(
                    &mut numbers,
                    live,
                    frozen.as_deref(),
                    storage,
                    budget,
                ));
            }
            let Some(&last) = numbers.last() else { break };
            numbers.retain(|at| !self.saved.contains(*at));
            let marks = self.marks_of(&numbers);
            let buckets = frozen.as_deref().unwrap_or(live);
            budget =
                self.write(&numbers, buckets, storage, budget.max(1)).saturating_sub(numbers.len().max(1));
            self.next = numbers.iter().copied().find(|at| !self.saved.contains(*at)).unwrap_or(last + 1);
            budget = budget.saturating_sub(self.append_early(self.next));
            if frozen.is_none() {
                let written = numbers.iter().zip(&marks).filter(|(at, _)| **at < self.next);
                written.for_each(|(at, marks)| self.clear_flags(*at, marks, live));
            }
        }
        self.frozen = frozen;
        if self.next == self.buckets && !self.complete {
            self.finish();
        }
        self.complete
    }
    fn next_numbers(&mut self, budget: usize) -> Group<usize> {
        let count = GROUP_LEN.min(budget);
        let numbers: Group<usize> = match self.delta() {
            Some(delta) => delta.buckets.from(self.next).take(count).collect(),
            None => (self.next..self.buckets).take(count).collect(),
        };
        self.next = numbers.first().copied().unwrap_or(self.buckets);
        numbers
    }
    /// Stores or prefetches the values of these buckets, and truncates `numbers` to the buckets that can be
    /// written now. Returns the bytes stored.
    fn prepare(
        &mut self,
        numbers: &mut Group<usize>,
        live: &mut Buckets,
        frozen: Option<&Buckets>,
        storage: &mut Storage,
        budget: usize,
    ) -> usize {
        let (mut stored, mut count) = (0, 0);
        if matches!(self.content, Content::Whole) {
            let (buckets, originals) = (frozen.unwrap_or(live), &self.originals);
            let records = |at| buckets.get(at).iter().chain(originals.of(at).1);
            let end = self.read_ahead.ready_until(self.next..self.buckets, storage, records);
            count = numbers.partition_point(|at| *at < end);
        } else {
            let mut handles = Handles::new();
            while let Some(at) =
                numbers.get(count).filter(|_| stored < budget && !storage.values().is_disk_behind())
            {
                if frozen.is_none() && !self.saved.contains(*at) {
                    stored += self.add_unstored(*at, live, &mut handles);
                }
                count += 1;
            }
            storage.hash_all(live, &handles, true);
        }
        numbers.truncate(count);
        stored
    }
    /// The next chunk that is ready.
    pub fn next_chunk(&mut self) -> Option<Bytes> {
        let chunk = self.chunks.pop_front()?;
        self.chunk_bytes -= chunk.len();
        self.taken_bytes += chunk.len() as u64;
        if !self.complete {
            self.hasher.update(&chunk);
            if self.taken.len() < TAKEN_MAX {
                self.taken.push_back(chunk.clone());
            }
        }
        Some(chunk)
    }
    /// Bytes of chunks that are ready.
    pub fn ready_bytes(&self) -> usize {
        self.chunk_bytes
    }
    /// Abandons the snapshot, and queues the records that it still holds to be freed in steps.
    pub fn abandon(self, drop_queue: &mut DropQueue) {
        self.frozen.into_iter().for_each(|buckets| drop_queue.bury_buckets(buckets));
        drop_queue.bury_originals(self.originals);
    }

    /// Saves buckets until the budget is spent, and returns the rest of it.
    fn write(
        &mut self,
        numbers: &[usize],
        buckets: &Buckets,
        storage: &mut Storage,
        mut budget: usize,
    ) -> usize {
        let mut originals = std::mem::take(&mut self.originals);
        originals.read(numbers, buckets, &mut |at, records| {
            if self.saved.insert(at) {
                self.append_early(at);
                let before = self.out.len();
                self.content.write_bucket(&mut self.out, at as u32, records, storage);
                let written = self.out.len() - before;
                if CHUNK_BYTES <= self.out.len() {
                    self.cut(written);
                }
                budget = budget.saturating_sub(written);
            }
            0 < budget
        });
        self.originals = originals;
        budget
    }
    fn finish(&mut self) {
        assert!(self.early.take().is_none_or(|early| early.waiting.len() == 0), "each has had its turn");
        self.read_ahead = ReadAhead::default();
        self.out.put_u8(format::TRAILER);
        self.out.put_u64_le(self.records);
        self.out.put_u64_le(self.memory);
        self.chunks.iter().for_each(|chunk| _ = self.hasher.update(chunk));
        self.hasher.update(&self.out);
        let digest = self.hasher.finalize();
        self.out.put_slice(digest.as_bytes());
        self.complete = true;
        let rest = self.out.split().freeze();
        self.push(rest);
    }
    /// Queues the whole chunks, and moves the rest to a buffer that a bucket like the last will not outgrow.
    fn cut(&mut self, bucket_bytes: usize) {
        while CHUNK_BYTES <= self.out.len() {
            let chunk = self.out.split_to(CHUNK_BYTES).freeze();
            self.push(chunk);
        }
        let is_spare = self.taken.len() == TAKEN_MAX || self.taken.front().is_some_and(Bytes::is_unique);
        let mut next =
            is_spare.then(|| self.taken.pop_front()?.try_into_mut().ok()).flatten().unwrap_or_default();
        next.clear();
        let capacity =
            CHUNK_BYTES + (2 * bucket_bytes).next_power_of_two().clamp(CHUNK_BYTES / 16, CHUNK_BYTES / 2);
        if !next.try_reclaim(capacity) || 2 * CHUNK_BYTES < next.capacity() {
            next = BytesMut::with_capacity(capacity);
        }
        next.put_slice(&self.out);
        self.out = next;
    }
    fn push(&mut self, chunk: Bytes) {
        self.chunk_bytes += chunk.len();
        self.chunks.push_back(chunk);
    }
}

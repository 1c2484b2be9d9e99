//! A snapshot in the making, beside running traffic.
//!
//! It is the state at the slot at which it began. Buckets are written in steps; one that is about to change and has not been written
//! is written first, or leaves its `originals`. That is all that a write waits for: hashing what was written, and storing it, come
//! when its chunk is taken. FLUSHALL hands over the old buckets, which then no longer change.

use super::bits::Bits;
use super::bucket::Buckets;
use super::format;
use super::lazy_free::Graveyard;
use super::originals::Originals;
use super::prefetch::{GROUP_LEN, Group};
use bytes::{BufMut, Bytes, BytesMut};
use quorate_core::base::canary::{self, Canary};
use std::collections::VecDeque;
use std::sync::Arc;

/// Bytes of a chunk; the last may be shorter.
pub(crate) const CHUNK_BYTES: usize = 128 << 10;
const TAKEN_MAX: usize = 16;

/// A snapshot in the making.
pub(crate) struct Saving {
    saved: Bits,
    /// Invariant: every bucket below it is saved.
    next: usize,
    buckets: usize,
    /// The buckets to be saved, once they are no longer those of the state.
    frozen: Option<Arc<Buckets>>,
    originals: Originals,
    records: u64,
    memory: u64,
    complete: bool,
    out: BytesMut,
    chunks: VecDeque<Bytes>,
    /// Invariant: sum of the lengths of `chunks`.
    chunk_bytes: usize,
    /// Of chunks that were taken.
    taken_bytes: u64,
    /// The last of them, whose memory is reused. Allocating each in the fragmented heap of a large table took a tenth of a core.
    taken: VecDeque<Bytes>,
    /// Invariant: of all chunks that were taken; once it is complete, of all.
    hasher: blake3::Hasher,
}

impl Saving {
    /// Begins with a state's encoded `head`, bucket bits, number of records and logical bytes.
    pub fn new(head: &[u8], bits: u32, records: usize, memory: u64) -> Saving {
        let buckets = 1 << bits;
        let mut out = BytesMut::with_capacity(CHUNK_BYTES * 2);
        out.put_slice(head);
        Saving {
            saved: Bits::new(buckets),
            next: 0,
            buckets,
            frozen: None,
            originals: Originals::default(),
            records: records as u64,
            memory,
            complete: false,
            out,
            chunks: VecDeque::new(),
            chunk_bytes: 0,
            taken_bytes: 0,
            taken: VecDeque::new(),
            hasher: blake3::Hasher::new(),
        }
    }

    /// The records of a bucket that have this mark, or all of them, are going to change.
    pub fn before_change(&mut self, at: usize, buckets: &Buckets, mark: Option<u32>) {
        if self.lacks(at) && !canary::on(Canary::SaveAfterChange) && !self.originals.keep(at, buckets, mark) {
            self.write(&[at], buckets, usize::MAX);
        }
    }
    /// These buckets, which it lacks, are probably going to change.
    pub fn before_changes(&mut self, mut numbers: Group<usize>, buckets: &Buckets) {
        self.originals.retain_short(&mut numbers, buckets);
        if !canary::on(Canary::SaveAfterChange) {
            self.write(&numbers, buckets, usize::MAX);
        }
    }
    /// Whether this bucket of the state is still to be saved.
    #[inline]
    pub fn lacks(&self, at: usize) -> bool {
        self.frozen.is_none() && !self.saved.contains(at)
    }
    /// Whether buckets of the state are still to be saved.
    pub fn waits(&self) -> bool {
        self.frozen.is_none() && !self.complete
    }
    /// The state drops all its buckets: keeps them if they are what is being saved.
    pub fn freeze(&mut self, buckets: &Arc<Buckets>) {
        if self.waits() {
            self.frozen = Some(buckets.clone());
        }
    }
    /// How much of the state was not taken yet, in logical bytes, which are more than are written.
    pub fn lacking(&self) -> u64 {
        self.memory.saturating_sub(self.taken_bytes)
    }
    /// Saves about `budget` bytes of what is left; true when all is saved. `live` are the state's buckets.
    pub fn step(&mut self, live: &Buckets, mut budget: usize) -> bool {
        let frozen = self.frozen.take();
        let buckets = frozen.as_deref().unwrap_or(live);
        while self.next < self.buckets && 0 < budget {
            let group = self.next..self.buckets.min(self.next + GROUP_LEN.min(budget));
            let unsaved: Group<usize> = group.clone().filter(|at| !self.saved.contains(*at)).collect();
            budget = self.write(&unsaved, buckets, budget).saturating_sub(group.len());
            self.next = unsaved.iter().copied().find(|at| !self.saved.contains(*at)).unwrap_or(group.end);
        }
        self.frozen = frozen;
        if self.next == self.buckets && !self.complete {
            self.finish();
        }
        self.complete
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
    /// Leaves what it still holds to be freed in steps.
    pub fn abandon(self, graveyard: &mut Graveyard) {
        self.frozen.into_iter().for_each(|buckets| graveyard.bury_buckets(buckets));
        graveyard.bury_originals(self.originals);
    }

    /// Saves buckets until the budget is spent, and returns the rest of it.
    fn write(&mut self, numbers: &[usize], buckets: &Buckets, mut budget: usize) -> usize {
        let mut originals = std::mem::take(&mut self.originals);
        originals.read(numbers, buckets, &mut |at, records| {
            if self.saved.insert(at) && !records.is_empty() {
                let before = self.out.len();
                format::bucket(&mut self.out, at as u32, records);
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

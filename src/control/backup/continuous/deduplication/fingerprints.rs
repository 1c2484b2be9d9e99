//! [`Fingerprints`]: a hash of each record of a snapshot, by which the next snapshot finds its unchanged records.
//!
//! A snapshot stores the records of each *bucket* of the hash table together. One hash per bucket would be
//! too coarse. A million keys put 15 into each, so a change of 1 % of the keys touches 14 % of the buckets.

use quorate_store::snapshot::pieces;
use std::collections::HashMap;
use std::hash::{BuildHasher, RandomState};
use std::sync::LazyLock;

/// A bucket with more fingerprints than this is searched through a map.
const SCANNED_MAX: usize = 32;

/// The key is secret and differs in each process, so no client can choose a value that collides with the one that it replaces.
static KEY: LazyLock<(u64, u64)> =
    LazyLock::new(|| (RandomState::new().hash_one(0), RandomState::new().hash_one(1)));

/// The hash and length of one item of a snapshot: a record, a field or a bucket's header.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub(super) struct Fingerprint {
    /// Stored in two halves, so that a fingerprint takes 12 bytes.
    hash: [u32; 2],
    length: u32,
}

impl Fingerprint {
    pub fn of(piece: &[u8]) -> Fingerprint {
        let hash = pieces::hash(*KEY, piece);
        Fingerprint { hash: [hash as u32, (hash >> 32) as u32], length: piece.len() as u32 }
    }
}

struct Bucket {
    number: u32,
    /// The number of the bucket's items. `first` is the index of the first.
    count: u32,
    first: usize,
    /// Its offset in the snapshot.
    at: u64,
}

/// The fingerprints of one snapshot. They take 12 bytes for each record and field, and 36 for each bucket in use.
#[derive(Default)]
pub(super) struct Fingerprints {
    pieces: Vec<Fingerprint>,
    /// In ascending order of bucket number, once finished.
    buckets: Vec<Bucket>,
}

impl Fingerprints {
    /// Adds the item at offset `at`. The items of a bucket must be adjacent.
    pub fn push(&mut self, number: u32, at: u64, piece: Fingerprint) {
        match self.buckets.last_mut().filter(|bucket| bucket.number == number) {
            Some(bucket) => bucket.count += 1,
            None => self.buckets.push(Bucket { number, count: 1, first: self.pieces.len(), at }),
        }
        self.pieces.push(piece);
    }
    pub fn is_empty(&self) -> bool {
        self.pieces.is_empty()
    }
    pub fn finish(&mut self) {
        self.buckets.sort_unstable_by_key(|bucket| bucket.number);
        self.buckets.shrink_to_fit();
        self.pieces.shrink_to_fit();
    }
}

/// Finds the items of a new snapshot in an older one.
#[derive(Default)]
pub(super) struct Search {
    /// The bucket that is being searched.
    number: Option<u32>,
    /// The indexes of that bucket's items in the older snapshot.
    pieces: std::ops::Range<usize>,
    /// The bucket's offset in the older snapshot.
    at: u64,
    /// The index and offset of the item after the last match, which is the most likely to match next.
    next: (usize, u64),
    /// The indexes and offsets of a large bucket's items. Built at the first miss.
    map: HashMap<Fingerprint, (usize, u64)>,
}

impl Search {
    /// The offset of an equal item in the same bucket of `base`.
    pub fn find(&mut self, base: &Fingerprints, number: u32, piece: Fingerprint) -> Option<u64> {
        if self.number != Some(number) {
            let found = base.buckets.binary_search_by_key(&number, |bucket| bucket.number).ok();
            let place = |bucket: &Bucket| (bucket.first..bucket.first + bucket.count as usize, bucket.at);
            let (pieces, at) = found.map(|index| place(&base.buckets[index])).unwrap_or_default();
            *self =
                Search { number: Some(number), next: (pieces.start, at), pieces, at, map: HashMap::new() };
        }
        let mut all = self.pieces.clone().scan(self.at, |at, index| {
            let length = u64::from(base.pieces[index].length);
            Some((base.pieces[index], (index, std::mem::replace(at, *at + length))))
        });
        let (index, at) = if self.next.0 < self.pieces.end && base.pieces[self.next.0] == piece {
            self.next
        } else if self.pieces.len() <= SCANNED_MAX {
            all.find(|(other, _)| *other == piece)?.1
        } else {
            if self.map.is_empty() {
                self.map.extend(all);
            }
            *self.map.get(&piece)?
        };
        self.next = (index + 1, at + u64::from(piece.length));
        Some(at)
    }
}

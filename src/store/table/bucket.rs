//! [`Bucket`]: the records whose hashes begin alike, in one array sorted by their marks.
//!
//! Marks are uniformly distributed, so a mark's share of the range tells its position to within a few records. A lookup usually reads one
//! cache line, and the array needs no empty slots.

use super::record::Record;
use prefetch_index::prefetch_index;
use std::ops::Range;

/// A longer bucket is searched by bisection, which does not depend on the distribution of its marks.
const WALKED_MAX: usize = 128;

/// The records of one bucket. Those with equal marks are in the order of their insertion, in which equal replicas may differ.
#[derive(Default)]
pub(crate) struct Bucket(Vec<Record>);

impl Bucket {
    pub const fn new() -> Bucket {
        Bucket(Vec::new())
    }
    #[inline]
    pub fn len(&self) -> usize {
        self.0.len()
    }
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
    #[inline]
    pub fn iter(&self) -> std::slice::Iter<'_, Record> {
        self.0.iter()
    }
    /// The records with this mark. Finding them reads no key.
    #[inline]
    pub fn with_mark(&self, mark: u32) -> &[Record] {
        &self.0[self.positions(mark)]
    }
    #[inline]
    pub fn find(&self, mark: u32, key: &[u8]) -> Option<&Record> {
        self.with_mark(mark).iter().find(|record| record.key() == key)
    }
    #[inline]
    pub fn find_mut(&mut self, mark: u32, which: impl Fn(&Record) -> bool) -> Option<&mut Record> {
        let positions = self.positions(mark);
        self.0[positions].iter_mut().find(|record| which(record))
    }
    pub fn insert(&mut self, record: Record) {
        if self.len() == self.0.capacity() {
            // Doubling would leave a third of all slots empty.
            self.0.reserve_exact(1 + self.len() / 8);
        }
        self.0.insert(self.positions(record.mark()).end, record);
    }
    /// Removes the first record with this mark that `which` accepts.
    pub fn remove(&mut self, mark: u32, mut which: impl FnMut(&Record) -> bool) -> Option<Record> {
        let at = self.positions(mark).find(|at| which(&self.0[*at]))?;
        let record = self.0.remove(at);
        if 4 + 2 * self.len() < self.0.capacity() {
            self.0.shrink_to_fit();
        }
        Some(record)
    }
    /// Starts loading the records around the expected position of `mark` into the cache.
    #[inline]
    pub fn prefetch(&self, mark: u32) {
        let at = self.expected_position(mark);
        for at in [at.saturating_sub(2), at, at + 2] {
            prefetch_index(&self.0, at.min(self.len().saturating_sub(1)));
        }
    }

    #[inline]
    fn expected_position(&self, mark: u32) -> usize {
        ((u64::from(mark) * self.len() as u64) >> 32) as usize
    }
    #[inline]
    fn positions(&self, mark: u32) -> Range<usize> {
        let mut start = match self.len() {
            0..=WALKED_MAX => self.expected_position(mark),
            _ => self.0.partition_point(|record| record.mark() < mark),
        };
        while 0 < start && mark <= self.0[start - 1].mark() {
            start -= 1;
        }
        while self.0.get(start).is_some_and(|record| record.mark() < mark) {
            start += 1;
        }
        start..start + self.0[start..].iter().take_while(|record| record.mark() == mark).count()
    }
}

impl IntoIterator for Bucket {
    type Item = Record;
    type IntoIter = std::vec::IntoIter<Record>;
    fn into_iter(self) -> Self::IntoIter {
        self.0.into_iter()
    }
}

impl<'a> IntoIterator for &'a Bucket {
    type Item = &'a Record;
    type IntoIter = std::slice::Iter<'a, Record>;
    fn into_iter(self) -> Self::IntoIter {
        self.iter()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_core::base::{Prng, Stamp};
    use std::collections::BTreeSet;

    #[test]
    fn lookups_agree_with_a_set_however_the_marks_are_distributed() {
        let distributions: [fn(u32) -> u32; 4] =
            [|n| n.wrapping_mul(0x9E37_79B9), |n| n / 3, |n| u32::MAX - n % 5, |_| 1 << 31];
        for mark_of in distributions {
            let (mut bucket, mut expected, mut prng) = (Bucket::new(), BTreeSet::new(), Prng::from_seed(1));
            for _ in 0..5_000 {
                let number = prng.below(260) as u32;
                let (mark, key) = (mark_of(number), number.to_le_bytes());
                bucket.prefetch(mark);
                assert_eq!(bucket.find(mark, &key).is_some(), expected.contains(&number));
                if expected.remove(&number) {
                    assert_eq!(bucket.remove(mark, |record| record.key() == key).unwrap().key(), key);
                } else {
                    expected.insert(number);
                    bucket.insert(Record::string(mark, &key, b"", Stamp::ZERO));
                }
                assert_eq!(bucket.len(), expected.len());
                assert!(bucket.0.is_sorted_by_key(Record::mark));
            }
        }
    }

    #[test]
    fn capacity_follows_the_length() {
        let mut bucket = Bucket::new();
        for mark in 0..1_000 {
            bucket.insert(Record::string(mark, b"", b"", Stamp::ZERO));
            assert!(bucket.0.capacity() <= bucket.len() + bucket.len() / 8);
        }
        (0..1_000).for_each(|mark| assert!(bucket.remove(mark, |_| true).is_some()));
        assert!(bucket.0.capacity() <= 4);
    }
}

//! [`Bucket`]: the records whose hashes begin alike, sorted by their marks.
//!
//! Marks are uniformly distributed, so a mark's share of the range tells its position to within a few records. A lookup usually reads one
//! cache line, and the array needs no empty slots.
//!
//! The number of buckets is part of the snapshot format. The table grows within them: a long bucket is split into parts by the leading
//! bits of its marks. Nothing outside this file can see the parts, so replicas may differ in them.

use super::record::Record;
use std::ops::Range;

/// The parts are doubled or halved to keep their mean length in this range.
const PART_LEN: Range<usize> = 4..40;
/// A longer part is searched by bisection, which does not depend on the distribution of its marks.
const WALKED_MAX: usize = 128;
/// The records around a mark's expected position that are compared first, without branches.
const WINDOW: usize = 4;

/// The records of one bucket. Those with equal marks are in the order of their insertion, in which equal replicas may differ.
pub(crate) enum Bucket {
    Whole(Vec<Record>),
    /// Invariant: not all parts are empty.
    Split(Box<[Vec<Record>]>),
}

impl Default for Bucket {
    fn default() -> Bucket {
        Bucket::new()
    }
}

/// The part of a mark, and the mark's share of that part's range in units of 2^-32.
#[inline(always)]
fn scale(mark: u32, parts: usize) -> (usize, u32) {
    let scaled = u64::from(mark) * parts as u64;
    ((scaled >> 32) as usize, scaled as u32)
}

#[inline(always)]
fn window_start(share: u32, len: usize) -> usize {
    scale(share, len).0.saturating_sub(WINDOW / 2).min(len.saturating_sub(WINDOW))
}

/// Where the records with this mark are or belong, which is probably near `start`.
#[inline(never)]
fn walk(records: &[Record], mark: u32, mut start: usize) -> Range<usize> {
    if WALKED_MAX < records.len() {
        start = records.partition_point(|record| record.mark() < mark);
    }
    while 0 < start && mark <= records[start - 1].mark() {
        start -= 1;
    }
    while records.get(start).is_some_and(|record| record.mark() < mark) {
        start += 1;
    }
    start..start + records[start..].iter().take_while(|record| record.mark() == mark).count()
}

impl Bucket {
    pub const fn new() -> Bucket {
        Bucket::Whole(Vec::new())
    }
    #[inline]
    pub fn len(&self) -> usize {
        self.parts().iter().map(Vec::len).sum()
    }
    #[inline]
    pub fn is_empty(&self) -> bool {
        matches!(self, Bucket::Whole(records) if records.is_empty())
    }
    #[inline]
    pub fn is_split(&self) -> bool {
        matches!(self, Bucket::Split(_))
    }
    #[inline]
    pub fn iter(&self) -> <&Bucket as IntoIterator>::IntoIter {
        self.parts().iter().flatten()
    }
    pub fn into_records(self) -> impl Iterator<Item = Record> {
        let (whole, parts) = match self {
            Bucket::Whole(records) => (records, Box::default()),
            Bucket::Split(parts) => (Vec::new(), parts),
        };
        whole.into_iter().chain(parts.into_iter().flatten())
    }
    /// The records with this mark. Finding them reads no key.
    #[inline]
    pub fn with_mark(&self, mark: u32) -> &[Record] {
        let (part, positions) = self.positions(mark);
        &self.parts()[part][positions]
    }
    #[inline]
    pub fn find(&self, mark: u32, key: &[u8]) -> Option<&Record> {
        self.with_mark(mark).iter().find(|record| record.key() == key)
    }
    #[inline]
    pub fn find_mut(&mut self, mark: u32, which: impl Fn(&Record) -> bool) -> Option<&mut Record> {
        let (part, positions) = self.positions(mark);
        self.part_mut(part)[positions].iter_mut().find(|record| which(record))
    }
    pub fn insert(&mut self, record: Record) {
        let ((part, positions), parts) = (self.positions(record.mark()), self.parts().len());
        let records = self.part_mut(part);
        if records.len() == records.capacity() {
            // Doubling would leave a third of all slots empty.
            records.reserve_exact(1 + records.len() / 8);
        }
        records.insert(positions.end, record);
        if PART_LEN.end <= records.len() && PART_LEN.end * parts <= self.len() {
            self.divide(2 * parts);
        }
    }
    /// Removes the first record with this mark that `which` accepts.
    pub fn remove(&mut self, mark: u32, mut which: impl FnMut(&Record) -> bool) -> Option<Record> {
        let ((part, mut positions), parts) = (self.positions(mark), self.parts().len());
        let records = self.part_mut(part);
        let record = records.remove(positions.find(|at| which(&records[*at]))?);
        if 4 + 2 * records.len() < records.capacity() {
            records.shrink_to_fit();
        }
        if 1 < parts && records.len() < PART_LEN.start && self.len() < PART_LEN.start * parts {
            self.divide((self.len() / (2 * PART_LEN.start)).next_power_of_two());
        }
        Some(record)
    }
    /// The part that would hold `mark`, to be prefetched.
    #[inline(always)]
    pub fn part_of(&self, mark: u32) -> &Vec<Record> {
        &self.parts()[scale(mark, self.parts().len()).0]
    }
    /// The records that a search for `mark` will probably read. This reads none of them.
    #[inline(always)]
    pub fn around(&self, mark: u32) -> &[Record] {
        let (part, share) = scale(mark, self.parts().len());
        let records = &self.parts()[part];
        let first = window_start(share, records.len());
        &records[first.saturating_sub(1)..records.len().min(first + WINDOW + 1)]
    }

    #[inline(always)]
    fn parts(&self) -> &[Vec<Record>] {
        match self {
            Bucket::Whole(records) => std::slice::from_ref(records),
            Bucket::Split(parts) => parts,
        }
    }
    #[inline(always)]
    fn part_mut(&mut self, part: usize) -> &mut Vec<Record> {
        match self {
            Bucket::Whole(records) => records,
            Bucket::Split(parts) => &mut parts[part],
        }
    }
    #[cold]
    fn divide(&mut self, count: usize) {
        let mut lengths = vec![0; count];
        self.iter().for_each(|record| lengths[scale(record.mark(), count).0] += 1);
        let mut parts: Vec<Vec<Record>> = lengths.into_iter().map(Vec::with_capacity).collect();
        std::mem::take(self)
            .into_records()
            .for_each(|record| parts[scale(record.mark(), count).0].push(record));
        *self = if count == 1 { Bucket::Whole(parts.remove(0)) } else { Bucket::Split(parts.into()) };
    }
    /// The part of a mark, and where its records are or belong in it.
    #[inline]
    fn positions(&self, mark: u32) -> (usize, Range<usize>) {
        let (part, share) = scale(mark, self.parts().len());
        let records = &self.parts()[part];
        let Some(last) = records.len().checked_sub(1) else { return (part, 0..0) };
        let first = window_start(share, records.len());
        let (mut below, mut not_above) = (0, 0);
        for offset in 0..WINDOW {
            let other = records[last.min(first + offset)].mark();
            below += usize::from(other < mark);
            not_above += usize::from(other <= mark);
        }
        let is_within = ((first == 0) | (0 < below)) & ((last < first + WINDOW) | (not_above < WINDOW));
        let (start, end) = (records.len().min(first + below), records.len().min(first + not_above));
        (part, if is_within { start..end } else { walk(records, mark, start) })
    }
}

impl<'a> IntoIterator for &'a Bucket {
    type Item = &'a Record;
    type IntoIter = std::iter::Flatten<std::slice::Iter<'a, Vec<Record>>>;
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
                assert!(bucket.around(mark).len() <= WINDOW + 2);
                assert_eq!(bucket.find(mark, &key).is_some(), expected.contains(&number));
                if expected.remove(&number) {
                    assert_eq!(bucket.remove(mark, |record| record.key() == key).unwrap().key(), key);
                } else {
                    expected.insert(number);
                    bucket.insert(Record::string(mark, &key, b"", Stamp::ZERO));
                }
                assert_eq!(bucket.len(), expected.len());
                assert!(bucket.iter().is_sorted_by_key(Record::mark));
            }
        }
    }

    #[test]
    fn capacity_and_parts_follow_the_length() {
        let capacity = |bucket: &Bucket| bucket.parts().iter().map(Vec::capacity).sum::<usize>();
        let (mut bucket, marks) = (Bucket::new(), (0..1_000u32).map(|n| n.wrapping_mul(0x9E37_79B9)));
        for mark in marks.clone() {
            bucket.insert(Record::string(mark, b"", b"", Stamp::ZERO));
            assert!(capacity(&bucket) <= bucket.len() + bucket.len() / 8);
            assert!(bucket.parts().iter().all(|part| part.len() < 2 * PART_LEN.end));
        }
        marks.for_each(|mark| assert!(bucket.remove(mark, |_| true).is_some()));
        assert!(bucket.is_empty() && capacity(&bucket) <= 4);
    }
}

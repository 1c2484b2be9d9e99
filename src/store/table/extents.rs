//! Tracks upper bounds on the sizes of the stored keys and values, which bound the length of replies.
//!
//! The bounds are not replicated state, and replicas need not agree on them. Each bucket's bounds are rounded
//! up to a size *class*.

use super::bucket::{Bucket, Buckets};
use super::record::Record;
use quorate_core::base::bounds::{Bounds, CLASSES, Class, Classes};

/// Upper bounds on the sizes of everything that is stored.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Extent {
    /// The longest key since the table was last empty, in bytes.
    pub key: u64,
    /// An upper bound of the length of any key, value, field name or field value, in bytes.
    pub string: u64,
    /// An upper bound of the size of any record, in logical bytes.
    pub record: u64,
}

/// If buckets have more records than this on average, a bucket is not rescanned when a record shrinks or
/// leaves, and keeps its old bound.
const LOOKED_AT_MAX: u32 = 1024;

/// The length of a record's longest string, and its size.
pub(crate) type Lengths = (u64, u64);

/// The key of a page counts as 0, because it never appears in a reply.
fn key_bytes(record: &Record) -> u64 {
    if record.is_page() { 0 } else { record.key().len() as u64 }
}
fn classes((string, record): Lengths) -> Classes {
    Classes { string: Class::of(string), record: Class::of(record) }
}

/// The size bounds of each bucket, and of the whole table.
pub(crate) struct Extents {
    /// Invariant: no record exceeds its bucket's class. Some record reaches that class, unless the bucket is
    /// large.
    bounds: Bounds,
    /// How many buckets are of each class, by their longest strings and by their largest records.
    strings: Counts,
    records: Counts,
    /// The maximum sizes since the table was last empty.
    most: Extent,
}

/// The number of buckets in each class. Invariant: the last count is not 0.
struct Counts(Vec<u32>);

impl Counts {
    fn new(buckets: usize) -> Counts {
        Counts(vec![buckets as u32])
    }
    /// The highest class that any bucket has.
    fn top(&self) -> Class {
        Class((self.0.len() - 1) as u8)
    }
    fn change(&mut self, from: Class, to: Class) {
        if self.top() < to {
            self.0.resize(usize::from(to.0) + 1, 0);
        }
        self.0[usize::from(from.0)] -= 1;
        self.0[usize::from(to.0)] += 1;
        while self.0.pop_if(|count| *count == 0).is_some() {}
    }
}

impl Extents {
    /// Creates the extents of an empty store.
    pub fn new(bounds: Bounds) -> Extents {
        let count = || Counts::new(bounds.len());
        Extents { strings: count(), records: count(), most: Extent::default(), bounds }
    }
    /// Returns the size bounds over all buckets.
    pub fn all(&self) -> Extent {
        let Extent { key, string, record } = self.most;
        let (strings, records) = (self.strings.top().bytes_max(), self.records.top().bytes_max());
        Extent { key, string: string.min(strings), record: record.min(records) }
    }
    /// Updates the bound on key lengths for a new record.
    pub fn key(&mut self, record: &Record) {
        self.most.key = self.most.key.max(key_bytes(record));
    }
    /// Updates the bounds after a record of bucket `at` has changed. `from` is zero for a new record, and
    /// `to` for a removed one.
    #[inline(always)]
    pub fn change(&mut self, at: u32, from: Lengths, to: Lengths, buckets: &Buckets) {
        if from != to {
            self.resize(at, from, to, buckets);
        }
    }
    fn resize(&mut self, at: u32, from: Lengths, to: Lengths, buckets: &Buckets) {
        self.most.string = self.most.string.max(to.0);
        self.most.record = self.most.record.max(to.1);
        let (from, to) = (classes(from), classes(to));
        // The usual case: a string is never longer than the record's weight.
        if from.record.max(to.record) == Class::SMALL {
            return;
        }
        let known = self.bounds.get(at as usize);
        let left = (from.string == known.string && to.string < known.string)
            || (from.record == known.record && to.record < known.record);
        let most = known.max(to);
        let now = if left && buckets.mean_len(at) <= LOOKED_AT_MAX {
            highest(buckets.get(at as usize), Some(most))
        } else {
            most
        };
        if now != known {
            self.strings.change(known.string, now.string);
            self.records.change(known.record, now.record);
            self.bounds.set(at as usize, now);
        }
    }
    /// Resets the bounds after all buckets were emptied.
    pub fn clear(&mut self) {
        if (self.strings.top(), self.records.top()) != Default::default() {
            (0..self.bounds.len()).for_each(|at| self.bounds.set(at, Classes::default()));
        }
        *self = Extents::new(std::mem::take(&mut self.bounds));
    }
    /// Copies the bounds to `to`, where other threads read them, and keeps them there from now on.
    pub fn publish(&mut self, to: Bounds) {
        assert_eq!(to.len(), self.bounds.len(), "a cell a bucket");
        if self.bounds.is_allocated() || to.is_allocated() {
            (0..to.len()).for_each(|at| to.set(at, self.bounds.get(at)));
        }
        self.bounds = to;
    }
    /// Takes over the published bounds from `other`, whose table is about to be emptied.
    pub fn succeed(&mut self, other: &mut Extents) {
        let own = self.bounds.clone();
        self.publish(std::mem::replace(&mut other.bounds, own));
    }

    /// Panics unless the bounds match the records of these buckets.
    pub fn check(&self, buckets: &Buckets) {
        let (mut strings, mut records) = ([0; CLASSES], [0; CLASSES]);
        for at in 0..self.bounds.len() {
            let bucket = buckets.get(at);
            let (known, found) = (self.bounds.get(at), highest(bucket, None));
            assert_eq!(known.max(found), known);
            strings[known.string.0 as usize] += 1;
            records[known.record.0 as usize] += 1;
            for record in bucket.iter() {
                assert!(key_bytes(record) <= self.most.key);
                assert!(record.longest() as u64 <= self.all().string && record.size() <= self.all().record);
            }
        }
        for (found, Counts(known)) in [(strings, &self.strings), (records, &self.records)] {
            let top = found.iter().rposition(|count| *count != 0).expect("there are buckets");
            assert_eq!(found[..=top], known[..]);
        }
    }
}

/// The highest classes of a bucket's records; the search ends when it has found `most`.
fn highest(bucket: Bucket<'_>, most: Option<Classes>) -> Classes {
    let mut found = Classes::default();
    for record in bucket.iter() {
        found = found.max(classes(record.lengths()));
        if Some(found) == most {
            break;
        }
    }
    found
}

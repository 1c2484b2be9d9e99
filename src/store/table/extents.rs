//! How large what is stored is: what replies can be long by. It is no part of the state, and no two replicas need agree on it.

use super::bucket::{Bucket, Buckets};
use super::record::Record;
use quorate_core::base::bounds::{Bounds, CLASSES, Class, Classes};

/// Bounds of everything that is stored.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Extent {
    /// The longest key since the table was last empty, in bytes.
    pub key: u64,
    /// At least the longest key, value, or field's name or value, in bytes.
    pub string: u64,
    /// At least the largest record, in logical bytes.
    pub record: u64,
}

/// A bucket of more records keeps the bound it once had: they are not all looked at for one that leaves.
const LOOKED_AT_MAX: u32 = 1024;

/// The length of a record's longest string, and its size.
pub(crate) type Lengths = (u64, u64);

/// No reply has the key of a page.
fn key_bytes(record: &Record) -> u64 {
    if record.is_page() { 0 } else { record.key().len() as u64 }
}
fn classes((string, record): Lengths) -> Classes {
    Classes { string: Class::of(string), record: Class::of(record) }
}

/// Bounds by bucket, and of all together.
pub(crate) struct Extents {
    /// Invariant: no record of a bucket is of a higher class; one is of this, unless the bucket is large.
    bounds: Bounds,
    /// How many buckets are of each class, by their longest strings and by their largest records.
    strings: Counts,
    records: Counts,
    /// The most since the table was last empty.
    most: Extent,
}

/// The number of buckets in each class. Invariant: the last is not 0.
struct Counts(Vec<u32>);

impl Counts {
    fn new(buckets: usize) -> Counts {
        Counts(vec![buckets as u32])
    }
    /// The highest class of which there is a bucket.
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
    /// The table has gained this record.
    pub fn key(&mut self, record: &Record) {
        self.most.key = self.most.key.max(key_bytes(record));
    }
    /// A record has changed, has come (it was nothing before) or gone.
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
    /// All buckets are empty now.
    pub fn clear(&mut self) {
        if (self.strings.top(), self.records.top()) != Default::default() {
            (0..self.bounds.len()).for_each(|at| self.bounds.set(at, Classes::default()));
        }
        *self = Extents::new(std::mem::take(&mut self.bounds));
    }
    /// From now on others read this there.
    pub fn publish(&mut self, to: Bounds) {
        assert_eq!(to.len(), self.bounds.len(), "a cell a bucket");
        if self.bounds.is_allocated() || to.is_allocated() {
            (0..to.len()).for_each(|at| to.set(at, self.bounds.get(at)));
        }
        self.bounds = to;
    }
    /// Goes on where others read what `other` says, which is about to be emptied.
    pub fn succeed(&mut self, other: &mut Extents) {
        let own = self.bounds.clone();
        self.publish(std::mem::replace(&mut other.bounds, own));
    }

    /// Panics when it does not fit the records of these buckets.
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

//! [`Originals`]: copies of the records that have changed since a digest or a snapshot began, for the buckets that it has yet to read.
//!
//! Without them a write would have to wait until its whole bucket is read. In a large table, the first writes
//! would then do all the work at once, and a snapshot would hold a second copy of the state in memory.
//!
//! Records are identified by their *place*: their bucket and their *mark*, the low 32 bits of the key's hash.

use super::Place;
use super::bucket::{Bucket, Buckets};
use super::prefetch::{self, AHEAD, GROUP_LEN, Group, Lines};
use super::record::Record;
use super::storage::Handles;
use smallvec::SmallVec;
use std::mem::replace;

/// Reading a bucket of at most this many records costs about as much as copying one record.
const SHORT_MAX: usize = 8;
/// Copying a larger record would cost as much as reading the rest of its bucket.
const COPIED_BYTES_MAX: u64 = 16 << 10;

/// The copies, indexed by bucket. The vector grows as needed.
#[derive(Default)]
pub(crate) struct Originals(Vec<Changed>);

/// The marks of one bucket whose records have changed, in rising order, and the records that had those marks before.
#[derive(Default)]
struct Changed {
    marks: Marks,
    records: SmallVec<[Record; 1]>,
}

pub(super) type Marks = SmallVec<[u32; 4]>;

type Records<'a> = SmallVec<[&'a Record; 4 * GROUP_LEN]>;

/// Takes the number and the records of a bucket, and returns whether to go on.
type Visit<'a> = &'a mut dyn FnMut(usize, &mut [&Record]) -> bool;

/// Whether the buckets around this one are *short*: they have so few records that reading a whole bucket is
/// cheaper than keeping copies.
#[inline]
fn is_short(buckets: &Buckets, at: usize) -> bool {
    (buckets.mean_len(at as u32) as usize) < SHORT_MAX
}

impl Originals {
    /// Copies the records with this mark, unless they were already copied. Returns false if the caller must
    /// read the bucket now instead.
    pub fn keep(&mut self, at: usize, buckets: &Buckets, mark: Option<u32>) -> bool {
        let Some(mark) = mark.filter(|_| !is_short(buckets, at)) else { return false };
        let records = buckets.at(Place { bucket: at as u32, mark });
        if records.clone().any(|record| COPIED_BYTES_MAX < record.weight()) {
            return false;
        }
        self.keep_copies(at, mark, records.cloned());
        true
    }

    /// Stores `copies` as the original records with this mark, unless that mark already has originals.
    pub fn keep_copies(&mut self, at: usize, mark: u32, copies: impl Iterator<Item = Record>) {
        if self.0.len() <= at {
            self.0.resize_with((at + 1).next_power_of_two(), Changed::default);
        }
        let changed = &mut self.0[at];
        if let Err(position) = changed.marks.binary_search(&mark) {
            changed.marks.insert(position, mark);
            changed.records.extend(copies);
        }
    }

    /// The marks of a bucket whose records have changed, in rising order, and the copies.
    pub fn of(&self, at: usize) -> (&[u32], &[Record]) {
        self.0.get(at).map_or((&[], &[]), |changed| (&changed.marks, &changed.records))
    }

    /// Removes from `places` those in short buckets, which must be read before they change, and returns the
    /// numbers of these buckets.
    pub fn take_short(&self, places: &mut Group<Place>, buckets: &Buckets) -> Group<usize> {
        let mut numbers = Group::new();
        places.retain(|place| {
            let is_short = is_short(buckets, place.bucket as usize);
            numbers.extend(is_short.then_some(place.bucket as usize));
            !is_short
        });
        self.prefetch(places);
        numbers
    }

    /// Returns the distinct handles of the records at these places that have not changed and that `is_wanted`
    /// accepts.
    pub fn unchanged(&self, places: &[Place], buckets: &Buckets, is_wanted: fn(&Record) -> bool) -> Handles {
        self.prefetch(places);
        let mut handles = Handles::new();
        for place in places.iter().filter(|it| self.of(it.bucket as usize).0.binary_search(&it.mark).is_err())
        {
            handles
                .extend(buckets.handles_at(*place).filter(|(_, it)| is_wanted(it)).map(|(handle, _)| handle));
        }
        handles.sort_unstable();
        handles.dedup();
        handles
    }

    /// Starts loading what `keep` needs.
    fn prefetch(&self, places: &[Place]) {
        let all = places.iter().filter_map(|place| self.0.get(place.bucket as usize));
        prefetch::all(all.clone().map(Lines::of));
        for Changed { marks, records } in all.filter(|changed| changed.marks.spilled()) {
            Lines::of(&marks[..]).prefetch();
            records.last().into_iter().for_each(prefetch::word);
        }
    }

    /// Visits the records that these buckets had before the changes. Only the first visit of a bucket is
    /// valid.
    ///
    /// Short buckets are looked up together, so that their cache misses overlap. A long bucket has enough
    /// records to be prefetched by itself.
    pub fn read(&mut self, numbers: &[usize], buckets: &Buckets, visit: Visit<'_>) {
        let (mut records, mut ends) = (Records::new(), Group::new());
        for at in numbers {
            let is_plain = is_short(buckets, *at) && self.0.get(*at).is_none_or(|it| it.marks.is_empty());
            if is_plain {
                records.extend(buckets.get(*at).iter());
            } else {
                self.of(*at).1.iter().take(SHORT_MAX).for_each(|record| record.lines().prefetch());
            }
            ends.push(is_plain.then_some(records.len()));
        }
        let (records, mut start, mut requested) = (&mut records[..], 0, 0);
        records.iter().for_each(|record| record.lines().prefetch_first());
        for (at, end) in numbers.iter().zip(&ends) {
            let goes_on = if let Some(end) = *end {
                let ahead = records.len().min(end + AHEAD);
                records[replace(&mut requested, ahead)..ahead].iter().for_each(|it| it.lines().prefetch());
                visit(*at, &mut records[replace(&mut start, end)..end])
            } else {
                let changed = self.0.get_mut(*at).map(std::mem::take).unwrap_or_default();
                visit(*at, &mut changed.undo(buckets.get(*at)))
            };
            if !goes_on {
                return;
            }
        }
    }

    /// What is left of an abandoned digest or snapshot, to be freed in steps.
    pub fn into_records(self) -> impl Iterator<Item = Vec<Record>> {
        self.0.into_iter().filter(|changed| !changed.records.is_empty()).map(|it| it.records.into_vec())
    }
}

impl Changed {
    /// The records that `bucket` had before the changes.
    fn undo<'a>(&'a self, bucket: Bucket<'a>) -> Records<'a> {
        let mut records = Records::with_capacity(bucket.capacity() + self.records.len());
        let unchanged = bucket.iter().filter(|record| self.marks.binary_search(&record.mark()).is_err());
        unchanged.chain(&self.records).for_each(|record| records.push(record));
        // For so many records, `prefetch::all` takes twice as long.
        records.iter().for_each(|record| record.lines().prefetch());
        records
    }
}

#[cfg(test)]
mod tests {
    use crate::table::record::Record;
    use crate::table::saving::{Content, Saving};
    use crate::table::{HashKey, Table};
    use quorate_core::base::{Prng, Stamp};

    fn change(table: &mut Table, prng: &mut Prng) {
        let (key, value) = (prng.below(3000).to_le_bytes(), prng.below(1 << 40).to_le_bytes());
        let place = table.place(&key);
        if prng.chance(1, 3) {
            table.remove(place, &key);
        } else if table.update(place, &key, |record| record.set_string(&key, &value, Stamp::ZERO)).is_none() {
            table.insert(place, Record::string(place.mark, &key, &value, Stamp::ZERO));
        }
    }

    #[test]
    fn writes_to_long_buckets_neither_do_nor_disturb_the_work_of_a_digest_and_a_snapshot() {
        let results = [0, 500].map(|changes| {
            let (mut table, prng) = (Table::new(HashKey([7; 16]), 3), &mut Prng::from_seed(1));
            (0..6000).for_each(|_| change(&mut table, prng));
            table.begin_digest();
            table.begin_saving(Saving::new(b"", &table, Content::Whole));
            for _ in 0..4 {
                let lacking = table.digest_lacking();
                (0..changes).for_each(|_| change(&mut table, prng));
                assert_eq!(table.digest_lacking(), lacking);
                assert!(table.digest_step(1).is_none() && !table.save_step(1));
            }
            table.check();
            if 0 < changes {
                table.clear();
            }
            assert!(table.save_step(usize::MAX));
            let chunks: Vec<_> = std::iter::from_fn(|| table.saving()?.next_chunk()).collect();
            (table.digest_step(usize::MAX).unwrap(), chunks.concat())
        });
        assert!(results[0] == results[1]);
    }

    #[test]
    fn a_group_of_writes_has_each_of_its_short_buckets_read_once_and_beforehand() {
        let results = [0, 20].map(|groups| {
            let (mut table, prng) = (Table::new(HashKey([7; 16]), 10), &mut Prng::from_seed(1));
            (0..6000).for_each(|_| change(&mut table, prng));
            table.begin_digest();
            table.begin_saving(Saving::new(b"", &table, Content::Whole));
            for _ in 0..groups {
                let keys = [(); 16].map(|()| prng.below(3000).to_le_bytes()).repeat(2);
                let places: Vec<_> = keys.iter().map(|key| table.place(key)).collect();
                super::prefetch::upcoming(&mut table, &places);
                for (place, key) in places.into_iter().zip(keys) {
                    let at = place.bucket as usize;
                    assert!(!table.digesting.lacks(at) && !table.saving().unwrap().lacks(at));
                    table.remove(place, &key);
                }
                assert!(table.digest_step(300).is_none() && !table.save_step(300));
            }
            assert!(table.save_step(usize::MAX));
            // Buckets are saved in any order, and the checksum at the end depends on it.
            let mut bytes = std::iter::from_fn(|| table.saving()?.next_chunk()).collect::<Vec<_>>().concat();
            bytes.truncate(bytes.len() - 32);
            bytes.sort_unstable();
            (table.digest_step(usize::MAX).unwrap(), bytes)
        });
        assert!(results[0] == results[1]);
    }

    #[test]
    fn rehashing_finds_a_change_that_no_write_made() {
        let mut table = Table::new(HashKey([7; 16]), 3);
        let digest = |table: &mut Table| {
            table.begin_digest();
            table.digest_step(usize::MAX)
        };
        let place = table.place(b"k");
        table.insert(place, Record::string(place.mark, b"k", b"a", Stamp::ZERO));
        let before = digest(&mut table);
        table.buckets.find_mut(place, |_| true).unwrap().set_string(b"k", b"b", Stamp::ZERO);
        assert_eq!(digest(&mut table), before);
        assert_eq!((0..64).filter(|share| table.rehash(*share, 64)).count(), 1);
        assert_ne!(digest(&mut table), before);
    }
}

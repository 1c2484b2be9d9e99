//! [`Buckets`]: the records of a table in the order of their hashes, by ordered linear probing (Amble and Knuth, 1974).
//!
//! A hash gives a record's slot to within a few, so a lookup reads one or two adjacent cache lines. A bucket
//! is a range of hashes, and so a range of slots. The number of buckets is part of the snapshot format. The
//! number of slots follows the number of records.
//!
//! A key's *place* is its bucket and its *mark*, the low 32 bits of its hash. Its *rank* combines both into
//! the number by which records are ordered, and its *home* is the slot at which probing starts.
//!
//! The slots are divided into segments, which are resized and split one at a time (extendible hashing), so no
//! write waits for a whole table. Nothing outside this file can see slots or segments, and equal replicas may
//! differ in them.

use super::Place;
use super::record::{RANK_BUCKET_BITS, Record, rank, rank_end};

/// A longer segment is split instead of resized, unless it is a single bucket.
const SEGMENT_LEN_MAX: usize = 2048;
/// The number of slots, from a record's home on, that are compared first and without branches.
const WINDOW: usize = 4;

pub(crate) struct Buckets {
    /// The index of a segment for each `2^shift` buckets.
    directory: Vec<u32>,
    shift: u32,
    segments: Vec<Segment>,
}

/// The records of `2^bits` consecutive buckets.
struct Segment {
    /// Invariant: ranks ascend, no record is before its home, and no slot between a record and its home is
    /// vacant. Records with equal ranks are in the order of their insertion.
    slots: Vec<Record>,
    /// The number of slots that can be a record's home. Further ones take the overflow.
    homes: u32,
    len: u32,
    bits: u32,
}

/// Identifies a record. It is valid until any record is inserted or removed.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Handle(u32, u32);

/// The records of one bucket.
#[derive(Clone, Copy, Default)]
pub(crate) struct Bucket<'a>(&'a [Record]);

impl<'a> Bucket<'a> {
    /// An upper bound of the number of records. It reads no slot.
    #[inline]
    pub fn capacity(self) -> usize {
        self.0.len()
    }
    #[inline]
    pub fn iter(self) -> impl Iterator<Item = &'a Record> {
        self.0.iter().filter(|slot| !slot.is_vacant())
    }
    #[inline]
    pub fn len(self) -> usize {
        self.iter().count()
    }
    /// The records whose marks begin with this byte.
    pub fn part(self, part: u8) -> Bucket<'a> {
        let before = |part: u32| {
            let (mut low, mut high) = (0, self.0.len());
            while low < high {
                let middle = low.midpoint(high);
                match Bucket(&self.0[middle..high]).iter().next() {
                    Some(record) if record.mark() >> 24 < part => low = middle + 1,
                    _ => high = middle,
                }
            }
            low
        };
        Bucket(&self.0[before(part.into())..before(u32::from(part) + 1)])
    }
}

impl Buckets {
    pub fn new(bits: u32) -> Buckets {
        let shift = bits.min(RANK_BUCKET_BITS);
        let directory: Vec<u32> = (0..1 << (bits - shift)).collect();
        let segments = directory.iter().map(|_| Segment::of(&mut [], shift)).collect();
        Buckets { directory, shift, segments }
    }
    pub fn get(&self, at: usize) -> Bucket<'_> {
        let segment = self.segment(at as u32);
        let rank = |mark| rank(Place { bucket: at as u32, mark });
        Bucket(&segment.slots[segment.position(rank(0))..segment.position(rank_end(rank(u32::MAX)))])
    }
    /// The records of a bucket. The caller must not change their keys.
    pub fn get_mut(&mut self, at: usize) -> impl Iterator<Item = &mut Record> {
        let index = self.index(at as u32);
        let rank = |mark| rank(Place { bucket: at as u32, mark });
        let segment = &mut self.segments[index];
        let range = segment.position(rank(0))..segment.position(rank_end(rank(u32::MAX)));
        segment.slots[range].iter_mut().filter(|slot| !slot.is_vacant())
    }
    /// The records of a bucket, with their handles.
    #[inline]
    pub fn handles(&self, at: usize) -> impl Iterator<Item = (Handle, &Record)> {
        let rank = |mark| rank(Place { bucket: at as u32, mark });
        self.handles_between(at as u32, rank(0), rank(u32::MAX))
    }
    /// The records at this place, with their handles.
    #[inline]
    pub fn handles_at(&self, place: Place) -> impl Iterator<Item = (Handle, &Record)> {
        self.handles_between(place.bucket, rank(place), rank(place))
    }
    #[inline(always)]
    fn handles_between(&self, bucket: u32, first: u64, last: u64) -> impl Iterator<Item = (Handle, &Record)> {
        let index = self.index(bucket) as u32;
        let segment = self.segment(bucket);
        let slots = segment.position(first)..segment.position(rank_end(last));
        slots.map(move |at| (Handle(index, at as u32), &segment.slots[at])).filter(|(_, it)| !it.is_vacant())
    }
    #[inline]
    pub fn record(&self, Handle(index, slot): Handle) -> &Record {
        &self.segments[index as usize].slots[slot as usize]
    }
    /// The caller must not change the record's key.
    #[inline]
    pub fn record_mut(&mut self, Handle(index, slot): Handle) -> &mut Record {
        &mut self.segments[index as usize].slots[slot as usize]
    }
    /// The slots of the segment with this index, with the vacant ones. A sweep through them costs nothing for empty buckets.
    pub fn slots_mut(&mut self, index: usize) -> Option<&mut [Record]> {
        self.segments.get_mut(index).map(|segment| &mut segment.slots[..])
    }
    pub fn records(&self) -> impl Iterator<Item = &Record> {
        self.segments.iter().flat_map(|segment| Bucket(&segment.slots).iter())
    }
    /// The slots of each segment, with the vacant ones.
    pub fn into_slots(self) -> impl Iterator<Item = Vec<Record>> {
        self.segments.into_iter().map(|segment| segment.slots)
    }
    /// The mean length of the buckets around this one. It reads none of them.
    #[inline]
    pub fn mean_len(&self, bucket: u32) -> u32 {
        let segment = self.segment(bucket);
        segment.len >> segment.bits
    }
    /// The records at this place. Finding them reads no key.
    #[inline(always)]
    pub fn at(&self, place: Place) -> impl Iterator<Item = &Record> + Clone {
        let segment = self.segment(place.bucket);
        let rank = rank(place);
        segment.slots[segment.position(rank)..].iter().take_while(move |slot| slot.is_before(rank_end(rank)))
    }
    #[inline(always)]
    pub fn find(&self, place: Place, which: impl FnMut(&Record) -> bool) -> Option<&Record> {
        let segment = self.segment(place.bucket);
        segment.slots.get(segment.find(rank(place), which)?)
    }
    #[inline(always)]
    pub fn find_mut(&mut self, place: Place, which: impl FnMut(&Record) -> bool) -> Option<&mut Record> {
        let index = self.index(place.bucket);
        let segment = &mut self.segments[index];
        let at = segment.find(rank(place), which)?;
        segment.slots.get_mut(at)
    }
    /// The first record at this place, and its slot for `in_slot`.
    #[inline(always)]
    pub fn first(&self, place: Place) -> Option<(&Record, usize)> {
        let segment = self.segment(place.bucket);
        segment.find(rank(place), |_| true).map(|at| (&segment.slots[at], at))
    }
    /// The record in a slot that `first` has returned, if that slot still holds a record of this place.
    #[inline(always)]
    pub fn in_slot(&mut self, place: Place, slot: usize) -> Option<&mut Record> {
        let index = self.index(place.bucket);
        self.segments[index].slots.get_mut(slot).filter(|it| it.rank() == rank(place) && !it.is_vacant())
    }
    /// The record in a slot that `first` has returned, which may since have become another.
    #[inline(always)]
    pub fn at_slot(&self, place: Place, slot: usize) -> Option<&Record> {
        self.segment(place.bucket).slots.get(slot).filter(|it| !it.is_vacant())
    }
    /// The address of the slot that a search reads first. This does not read it.
    #[inline(always)]
    pub fn home_address(&self, place: Place) -> usize {
        let segment = self.segment(place.bucket);
        segment.slots.as_ptr().wrapping_add(segment.home(rank(place))).addr()
    }
    pub fn insert(&mut self, place: Place, mut record: Record) {
        record.set_place(place);
        let index = self.index(place.bucket);
        let segment = &mut self.segments[index];
        segment.insert(record);
        if segment.homes - segment.homes / 5 < segment.len {
            self.grow(place.bucket);
        }
    }
    /// Removes the first record at this place that `which` accepts.
    pub fn remove(&mut self, place: Place, which: impl FnMut(&Record) -> bool) -> Option<Record> {
        let index = self.index(place.bucket);
        let segment = &mut self.segments[index];
        Some(segment.remove(segment.find(rank(place), which)?))
    }

    #[inline(always)]
    fn index(&self, bucket: u32) -> usize {
        self.directory[(bucket >> self.shift) as usize] as usize
    }
    #[inline(always)]
    fn segment(&self, bucket: u32) -> &Segment {
        &self.segments[self.index(bucket)]
    }
    #[cold]
    fn grow(&mut self, bucket: u32) {
        let index = self.index(bucket);
        let segment = &mut self.segments[index];
        if segment.len as usize <= SEGMENT_LEN_MAX || segment.bits == 0 {
            return segment.resize();
        }
        let bits = segment.bits - 1;
        let middle = (bucket >> bits | 1) << bits;
        let cut = segment.position(rank(Place { bucket: middle, mark: 0 }));
        let upper = Segment::of(&mut segment.slots[cut..], bits);
        *segment = Segment::of(&mut segment.slots[..cut], bits);
        if bits < self.shift {
            self.directory = (0..2 * self.directory.len()).map(|at| self.directory[at / 2]).collect();
            self.shift = bits;
        }
        self.directory[(middle >> self.shift) as usize..][..1 << (bits - self.shift)]
            .fill(self.segments.len() as u32);
        self.segments.push(upper);
    }
}

impl Segment {
    /// Builds a segment by moving the records out of `slots`. Two thirds of the new slots are used, and a
    /// segment grows at four fifths.
    fn of(slots: &mut [Record], bits: u32) -> Segment {
        let len = Bucket(slots).len() as u32;
        let wanted = if len == 0 { 0 } else { len + len / 2 + 2 };
        // Freed arrays of thousands of different sizes would make the allocator search long lists.
        let homes = wanted - wanted % (wanted.next_power_of_two() / 32).max(1);
        let capacity = if len == 0 { 0 } else { homes as usize + 2 * WINDOW };
        let mut segment = Segment { slots: Vec::with_capacity(capacity), homes, len, bits };
        segment.slots.resize_with(capacity, Record::vacant);
        let mut next = 0;
        for record in slots.iter_mut().filter(|slot| !slot.is_vacant()) {
            next = next.max(segment.home(record.rank()));
            std::mem::swap(segment.slot(next), record);
            next += 1;
        }
        segment
    }
    fn resize(&mut self) {
        *self = Segment::of(&mut self.slots, self.bits);
    }
    /// Returns slot `at`. If that is one past the end, the array is extended.
    #[inline]
    fn slot(&mut self, at: usize) -> &mut Record {
        if at == self.slots.len() {
            let more = WINDOW + (at - self.homes as usize);
            self.slots.reserve_exact(more);
            self.slots.resize_with(at + more, Record::vacant);
        }
        &mut self.slots[at]
    }
    #[inline(always)]
    fn home(&self, rank: u64) -> usize {
        let share = rank.wrapping_shr(self.bits.wrapping_add(32 - RANK_BUCKET_BITS)) as u32;
        ((u64::from(share) * u64::from(self.homes)) >> 32) as usize
    }
    /// The first slot, from the home of `rank` on, that is vacant or has at least this rank. No later slot
    /// has a smaller rank.
    #[inline(always)]
    fn position(&self, rank: u64) -> usize {
        let home = self.home(rank);
        let rest = &self.slots[home..];
        match rest.first_chunk::<WINDOW>() {
            Some([first, second, third, last]) if !last.is_before(rank) => {
                let count = |slot: &Record| usize::from(slot.is_before(rank));
                home + count(first) + count(second) + count(third)
            }
            _ => home + gallop(rest, rank),
        }
    }
    #[inline(always)]
    fn find(&self, rank: u64, mut which: impl FnMut(&Record) -> bool) -> Option<usize> {
        let mut at = self.position(rank);
        while !which(self.slots.get(at).filter(|slot| slot.is_before(rank_end(rank)))?) {
            at += 1;
        }
        Some(at)
    }
    fn insert(&mut self, mut record: Record) {
        let mut at = self.position(rank_end(record.rank()));
        while !record.is_vacant() {
            std::mem::swap(self.slot(at), &mut record);
            at += 1;
        }
        self.len += 1;
    }
    fn remove(&mut self, mut at: usize) -> Record {
        let record = std::mem::replace(&mut self.slots[at], Record::vacant());
        while self.slots.get(at + 1).is_some_and(|next| !next.is_vacant() && self.home(next.rank()) <= at) {
            self.slots.swap(at, at + 1);
            at += 1;
        }
        self.len -= 1;
        if self.len + 1 < self.homes / 4 {
            self.resize();
        }
        record
    }
}

/// Counts the leading slots whose records rank below `rank`. There can be many while a snapshot is loaded,
/// because its records arrive in order.
#[inline(never)]
fn gallop(slots: &[Record], rank: u64) -> usize {
    let mut end = 4 * WINDOW;
    if let Some(near) = slots.iter().take(end).position(|slot| !slot.is_before(rank)) {
        return near;
    }
    while slots.get(end - 1).is_some_and(|slot| slot.is_before(rank)) {
        end *= 2;
    }
    slots[..end.min(slots.len())].partition_point(|slot| slot.is_before(rank))
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_core::base::{Prng, Stamp};
    use std::collections::BTreeSet;

    fn place(hash: u64, bits: u32) -> Place {
        Place { bucket: (hash >> (64 - bits)) as u32, mark: hash as u32 }
    }

    #[test]
    fn lookups_and_buckets_agree_with_a_set_however_the_hashes_are_distributed() {
        let uniform: fn(u64) -> u64 = |n| n.wrapping_mul(0x9E37_79B9_7F4A_7C15);
        let cases = [
            (uniform, 1, 12_000),
            (uniform, 16, 12_000),
            (uniform, 17, 12_000),
            (|n| n / 3, 4, 300),
            (|n| u64::MAX - n % 5, 16, 300),
            (|_| 1 << 63, 4, 300),
        ];
        for (hash, bits, keys) in cases {
            let (mut buckets, mut expected, mut prng) =
                (Buckets::new(bits), BTreeSet::new(), Prng::from_seed(1));
            for _ in 0..3 * keys {
                let number = prng.below(keys);
                let (place, key) = (place(hash(number), bits), number.to_le_bytes());
                let is_it = |record: &Record| record.key() == key;
                assert_eq!(buckets.find(place, is_it).is_some(), expected.contains(&(place, key)));
                if expected.remove(&(place, key)) {
                    assert!(is_it(&buckets.remove(place, is_it).unwrap()));
                } else {
                    expected.insert((place, key));
                    buckets.insert(place, Record::string(place.mark, &key, b"", Stamp::ZERO));
                }
            }
            let mut listed: Vec<(Place, [u8; 8])> = Vec::new();
            for bucket in 0..1 << bits {
                let records = buckets.get(bucket as usize).iter();
                listed.extend(
                    records.map(|it| (Place { bucket, mark: it.mark() }, it.key().try_into().unwrap())),
                );
            }
            listed.sort_unstable();
            assert!(listed.iter().eq(&expected) && buckets.records().count() == listed.len());
        }
    }

    #[test]
    fn memory_follows_the_length_and_segments_stay_short_when_records_come_and_go_in_order() {
        let capacity = |all: &Buckets| all.segments.iter().map(|it| it.slots.capacity()).sum::<usize>();
        let (mut buckets, places) = (Buckets::new(16), (0..10_000).map(|n| place(u64::MAX / 10_000 * n, 16)));
        assert_eq!(capacity(&buckets), 0);
        places.clone().for_each(|place| buckets.insert(place, Record::string(0, b"", b"", Stamp::ZERO)));
        assert!(capacity(&buckets) < 16_000);
        assert!(buckets.segments.iter().all(|segment| segment.slots.len() < 3 * SEGMENT_LEN_MAX));
        places.for_each(|place| assert!(buckets.remove(place, |_| true).is_some()));
        assert!(capacity(&buckets) < 200);
    }
}

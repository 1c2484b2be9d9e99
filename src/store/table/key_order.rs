//! Sorts the records of a bucket by key. Each snapshot and digest does that for every bucket, which has over 100 records in a large table.

use super::record::Record;
use smallvec::SmallVec;

/// For fewer records, comparing whole keys is as fast.
const ABBREVIATED_MIN: usize = 16;
/// A record's index takes the last bytes of its abbreviated key.
const INDEX_MAX: usize = u16::MAX as usize;

type Scratch<T> = SmallVec<[T; 256]>;

/// Sixteen bytes of a key, padded with zeros, as a number in the same order.
#[inline(always)]
fn abbreviate(key: &[u8], start: usize) -> u128 {
    let rest = key.get(start..).unwrap_or_default();
    match (rest.first_chunk(), key.last_chunk()) {
        (Some(bytes), _) => u128::from_be_bytes(*bytes),
        (_, Some(last)) => u128::from_be_bytes(*last).unbounded_shl(128 - 8 * rest.len() as u32),
        _ => rest.iter().rev().fold(0, |number, byte| number >> 8 | u128::from(*byte) << 120),
    }
}

pub(super) fn sort(records: &mut [&Record]) {
    sort_from(records, 0, 4);
}

/// Sorts records whose keys are equal in their first `start` bytes. After `rounds` levels of recursion, it
/// compares whole keys.
fn sort_from(records: &mut [&Record], start: usize, rounds: u32) {
    if !(ABBREVIATED_MIN..=INDEX_MAX).contains(&records.len()) || rounds == 0 {
        return records.sort_unstable_by_key(|record| record.key());
    }
    sort_abbreviated(records, start, rounds);
}

/// Sorts by the bytes that follow the common prefix, and then each run in which those are equal. Its stack frame is large.
#[inline(never)]
fn sort_abbreviated(records: &mut [&Record], mut start: usize, rounds: u32) {
    let first = abbreviate(records[0].key(), start);
    let differing = records.iter().fold(0, |bits, record| bits | (first ^ abbreviate(record.key(), start)));
    start += differing.leading_zeros() as usize / 8;
    let (mut unsorted, mut order, mut next) = (Scratch::new(), Scratch::new(), 0);
    unsorted.extend_from_slice(records);
    let entry =
        |(record, index): (&&Record, u128)| abbreviate(record.key(), start) & !(INDEX_MAX as u128) | index;
    order.extend(unsorted.iter().zip(0..).map(entry));
    order.sort_unstable();
    records
        .iter_mut()
        .zip(&order)
        .for_each(|(record, entry)| *record = unsorted[*entry as usize & INDEX_MAX]);
    for run in order.chunk_by(|a, b| a ^ b <= INDEX_MAX as u128) {
        if 1 < run.len() {
            sort_from(&mut records[next..][..run.len()], start + 14, rounds - 1);
        }
        next += run.len();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_core::base::{Prng, Stamp};

    #[test]
    fn keys_with_long_prefixes_and_zero_bytes_are_sorted() {
        let mut prng = Prng::from_seed(1);
        for shared in 0..150 {
            let draw = |_| {
                let mut key = vec![prng.below(1 + shared % 2) as u8; shared as usize];
                key.extend((0..prng.below(24)).map(|_| if prng.chance(1, 8) { 255 } else { 0 }));
                key
            };
            let mut keys: Vec<Vec<u8>> = (0..200).map(draw).collect();
            let records = Vec::from_iter(keys.iter().map(|key| Record::string(0, key, b"v", Stamp::ZERO)));
            let mut records = Vec::from_iter(&records);
            sort(&mut records);
            keys.sort();
            assert_eq!(Vec::from_iter(records.iter().map(|record| record.key())), keys);
        }
    }
}

//! Tests `SortedMap` against the standard library's `BTreeMap` under random operations, and `arrange_by_key`
//! against its stable sort.

use super::*;
use crate::base::Prng;
use std::collections::BTreeMap;

/// A large value, so that each of the map's chunks holds few entries and the tests span many chunks.
type Value = [u64; 16];

fn compare_ranges(
    ours: &mut SortedMap<u64, Value>,
    theirs: &BTreeMap<u64, Value>,
    key: u64,
    prng: &mut Prng,
) {
    let ends = [key, key + 1 + prng.below(60)];
    let [start, end] = ends
        .map(|key| [Bound::Included(key), Bound::Excluded(key), Bound::Unbounded][prng.below(3) as usize]);
    assert!(ours.range_mut((start, end)).map(|(key, value)| (key, &*value)).eq(theirs.range((start, end))));
    let (mut left, mut right) = (ours.range((start, end)), theirs.range((start, end)));
    for _ in 0..right.clone().count() + 2 {
        match prng.chance(1, 2) {
            true => assert_eq!(left.next(), right.next()),
            false => assert_eq!(left.next_back(), right.next_back()),
        }
    }
}

#[test]
fn every_operation_agrees_with_a_b_tree() {
    let (mut prng, mut most_chunks) = (Prng::from_seed(1), 0);
    for keys in [3, 40, 400] {
        let (mut ours, mut theirs) = (SortedMap::<u64, Value>::new(), BTreeMap::new());
        for step in 0..6_000 {
            let (key, value) = (if step % 1000 < 100 { step % 1000 } else { prng.below(keys) }, [step; 16]);
            match prng.below(200) {
                0 => {
                    ours.retain(|other, _| other.abs_diff(key) > 30);
                    theirs.retain(|other: &u64, _| other.abs_diff(key) > 30);
                }
                1..10 => {
                    let (mut upper, mut expected) = (ours.split_off(&key), theirs.split_off(&key));
                    assert!(upper.len() == expected.len() && upper.iter().rev().eq(expected.iter().rev()));
                    ours.append(&mut upper);
                    theirs.append(&mut expected);
                }
                10..20 => assert_eq!(ours.pop_first(), theirs.pop_first()),
                20..30 => assert_eq!(ours.pop_last(), theirs.pop_last()),
                30..70 => assert_eq!(ours.remove(&key), theirs.remove(&key)),
                70..100 => compare_ranges(&mut ours, &theirs, key, &mut prng),
                100..150 => assert_eq!(ours.entry(key).or_insert(value), theirs.entry(key).or_insert(value)),
                _ => assert_eq!(ours.insert(key, value), theirs.insert(key, value)),
            }
            assert_eq!((ours.len(), ours.get(&key)), (theirs.len(), theirs.get(&key)));
            assert!(ours.chunks.len() == 1 || ours.chunks.iter().all(|chunk| !chunk.is_empty()));
            most_chunks = most_chunks.max(ours.chunks.len());
        }
        assert_eq!(ours, theirs.clone().into_iter().rev().collect());
        assert!(ours.into_iter().eq(theirs));
    }
    assert!(8 < most_chunks);
}

#[test]
fn arranging_agrees_with_the_stable_sort() {
    let mut prng = Prng::from_seed(1);
    for len in 0..100 {
        let mut ours: Vec<_> = (0..len).map(|at| (prng.below(9), at)).collect();
        let mut theirs = ours.clone();
        ours.arrange_by_key(|(key, _)| *key);
        theirs.sort_by_key(|(key, _)| *key);
        assert_eq!(ours, theirs);
    }
}

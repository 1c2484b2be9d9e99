//! Tests the transfer of snapshots bucket by bucket: only differing buckets are sent, and only certified data
//! becomes the state.
//!
//! A *bucket* is one range of key hashes. A snapshot's *manifest* has the hash of each bucket, and is
//! *certified* if it matches the state digest that a quorum agreed on. An `Index` adds each bucket's position
//! in the file. *Poisoned* data has been altered by the sender.

use super::support::{call, tick};
use crate::keyspace::transfer::{ChunkOutcome, Gathering, Next, ResponseState};
use crate::snapshot::ranges::{Assembly, Index, Indexing, Manifest};
use crate::{HashKey, Options, Store};
use bytes::Bytes;
use quorate_core::base::{Body, Digest, GROUP_ONE, Stamp};
use quorate_core::machine::transfer::TOO_LONG;
use quorate_core::wire::hop::SnapshotId;

/// About as many buckets as records.
const OPTIONS: Options = Options { group: GROUP_ONE, key: HashKey([7; 16]), bucket_bits: 12 };
const RECORDS: usize = 4000;

fn put(store: &mut Store, number: usize, value: u8) {
    let argv = [b"SET".to_vec(), format!("key-{number}").into_bytes(), vec![value; 1000]];
    call(store, Stamp(5), 0, &argv);
}
/// Takes a snapshot, and returns its id and bytes.
fn file(store: &mut Store) -> (SnapshotId, Vec<u8>) {
    let id = store.begin_snapshot();
    assert!(store.snapshot_step(usize::MAX));
    let mut bytes = Vec::new();
    while let Some(chunk) = store.snapshot_chunk() {
        bytes.extend_from_slice(&chunk);
    }
    store.end_snapshot();
    (id, bytes)
}
fn index(bytes: &[u8]) -> Index {
    let mut indexing = Indexing::begin();
    bytes.chunks(977).for_each(|chunk| indexing.feed(chunk).expect("it is whole"));
    indexing.finish().expect("it is whole")
}
fn bucket<'a>(index: &Index, file: &'a [u8], number: u32) -> &'a [u8] {
    let (at, length) = index.place(number).expect("it is there");
    &file[at as usize..(at + length) as usize]
}

/// The snapshot files and indexes of a store before and after one record in a hundred changed, and the digest
/// of the newer state.
struct Pair {
    old: (Vec<u8>, Index),
    new: (Vec<u8>, Index),
    id: SnapshotId,
    digest: Digest,
}

fn pair() -> Pair {
    let mut store = Store::new(OPTIONS);
    (0..RECORDS).for_each(|number| put(&mut store, number, 1));
    let (_, old) = file(&mut store);
    (0..RECORDS).step_by(100).for_each(|number| put(&mut store, number, 2));
    tick(&mut store, Stamp(9));
    let (id, new) = file(&mut store);
    let (old_index, new_index) = (index(&old), index(&new));
    Pair { old: (old, old_index), new: (new, new_index), id, digest: store.digest() }
}

#[test]
fn a_manifest_has_the_digest_of_its_state_and_one_encoding() {
    let Pair { new: (_, index), id, digest, .. } = pair();
    let manifest = index.manifest();
    assert_eq!((manifest.id(), manifest.digest()), (id, digest));
    let bytes = manifest.encode();
    assert_eq!(Manifest::decode(&bytes).as_ref(), Ok(manifest));
    for cut in [0, 7, 40, bytes.len() - 1] {
        assert!(Manifest::decode(&bytes[..cut]).is_err(), "{cut}");
    }
    for at in (0..bytes.len()).step_by(101) {
        let mut bad = bytes.clone();
        bad[at] ^= 1;
        assert!(
            Manifest::decode(&bad).map_or(true, |read| read.digest() != digest || &read != manifest),
            "{at}"
        );
    }
}

#[test]
fn one_percent_of_difference_costs_a_few_percent_of_the_bytes() {
    let Pair { old: (old, had), new: (new, index), id, digest } = pair();
    let manifest = Manifest::decode(&index.manifest().encode()).expect("just encoded");
    assert_eq!(manifest.digest(), digest);
    let missing = manifest.missing(|number| had.manifest().bucket(number));
    let fetched: usize = missing.iter().map(|number| bucket(&index, &new, *number).len()).sum();
    let travels = fetched + manifest.encode().len();
    println!("{} of {} bytes travel ({} of them the outline)", travels, new.len(), travels - fetched);
    assert!(travels * 100 < new.len() * 8, "{travels} of {} bytes", new.len());

    let (mut assembly, mut built) = Assembly::begin(manifest.clone()).expect("it was decoded");
    for number in manifest.numbers() {
        let bytes = match missing.contains(&number) {
            true => bucket(&index, &new, number),
            false => bucket(&had, &old, number),
        };
        assert!(assembly.fits(number, bytes));
        assembly.bucket(bytes).expect("it fits");
        built.extend_from_slice(bytes);
    }
    built.extend_from_slice(&assembly.finish().expect("all have come"));
    let mut store = Store::new(OPTIONS);
    let mut loading = store.loading(id);
    loading.feed(&built).expect("a whole snapshot");
    assert_eq!(store.replace(loading), Ok(true));
    assert_eq!(store.digest(), digest);
}

#[test]
fn poisoned_state_transfer_fits_no_bucket() {
    let Pair { new: (new, index), .. } = pair();
    let (assembly, _) = Assembly::begin(index.manifest().clone()).expect("it was read");
    let number = index.manifest().numbers().next().expect("there are some");
    let honest = bucket(&index, &new, number);
    assert!(assembly.fits(number, honest));
    assert!(!assembly.fits(number + 1, honest), "another bucket's place");
    for at in 0..honest.len() {
        let mut poisoned = honest.to_vec();
        poisoned[at] ^= 1;
        assert!(!assembly.fits(number, &poisoned), "byte {at}");
    }
}

/// A bucket is held in memory until it is complete, so the sender must not be able to choose its length. Each
/// row has the length that the sender claims, and the receiver's verdict.
#[test]
fn a_range_that_claims_more_than_its_certified_length_is_not_waited_for() {
    let Pair { new: (new, index), id, digest, .. } = pair();
    let manifest = Bytes::from(index.manifest().encode());
    let first = index.manifest().numbers().next().expect("there are some");
    let length = bucket(&index, &new, first).len() as u32;
    for (claimed, then) in [
        (length, ResponseState::Part),
        (length + 1, ResponseState::Poisoned(TOO_LONG)),
        (1 << 29, ResponseState::Poisoned(TOO_LONG)),
    ] {
        let mut gathering = Gathering::new(id, digest, OPTIONS);
        let took = gathering.take(0, manifest.len() as u64, &manifest, &Body::EMPTY);
        assert!(matches!(took, ChunkOutcome::Manifest(_)), "{took:?}");
        let Ok(Next::Wanted(ranges)) = gathering.go_on() else { panic!("all is missing") };
        let piece = Bytes::copy_from_slice(&claimed.to_le_bytes());
        assert_eq!(gathering.take(0, 1 << 30, &piece, &ranges), ChunkOutcome::Ranges(Bytes::new(), then));
    }
}

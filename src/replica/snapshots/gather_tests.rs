//! Tests state transfer by *ranges* (the buckets of a snapshot) between two snapshot managers with real
//! files.
//!
//! The receiver first gets the *manifest*, which has each bucket's hash, and then asks for the buckets that
//! it lacks. A response is *poisoned* if it does not match the certified digest. A `Plane` is the test's
//! handle on a manager: `store` and `replica` send it a request (`Keep`) in that role, and `kept` and `next`
//! wait for a result (`Kept`).

use super::tests::{OPTIONS, Plane, plane};
use super::*;
use crate::snapshot_files;
use bytes::Bytes;
use quorate_core::base::{Digest, GROUP_ONE, JobId, NodeId, Origin, Stamp};
use quorate_core::wire::hop::Certified;
use quorate_core::wire::{Entry, EntryKind};
use quorate_resp::{Op, batch};
use quorate_runtime::io::scratch::Scratch;
use quorate_store::Store;

/// Writes `value` to these keys, one after another.
fn put(store: &mut Store, keys: impl Iterator<Item = usize>, value: u8) {
    let origin = Origin { node: NodeId(1), lane: 0, boot: 1 };
    for key in keys {
        let (mut body, name, value) = (Vec::new(), format!("key-{key}"), vec![value; 1000]);
        batch::write(&mut body, Op::Set, 0, [name.as_bytes(), &value].into_iter());
        let (slot, sequence) = (store.applied().next(), store.last_sequence(origin) + 1);
        let body = Body::new(body.into());
        let kind = EntryKind::Batch;
        let entry =
            Entry { slot, stamp: Stamp(5), kind, origin, sequence, min_pending: 1, body, ..Entry::default() };
        store.apply(&entry, None);
    }
}

/// Sends a snapshot of this store to a snapshot manager.
fn keep(plane: &mut Plane, store: &mut Store) -> SnapshotId {
    let id = store.begin_snapshot();
    assert!(store.snapshot_step(usize::MAX));
    plane.store(Keep::Begin(id));
    while let Some(chunk) = store.snapshot_chunk() {
        plane.store(Keep::Chunk(chunk));
    }
    plane.store(Keep::End);
    store.end_snapshot();
    assert!(matches!(plane.kept(), Kept::Snapshotted { id: its, .. } if its == id));
    id
}

/// Acts as the protocol core: fetches from `source` the ranges that the receiving manager `taker` wants,
/// until `taker` reports something else. `corrupt` may change a response. Returns that report and the number
/// of bytes transferred.
fn transfer(
    (source, taker): (&mut Plane, &mut Plane),
    (id, digest): (SnapshotId, Digest),
    corrupt: impl Fn(&Body, &mut Vec<u8>),
) -> (Kept, usize) {
    let (mut ranges, mut travelled) = (Body::EMPTY, 0);
    loop {
        let (job, group, slot, bytes) = (JobId(5), GROUP_ONE, id.slot, 1 << 20);
        source.replica(Keep::FetchRange { job, group, slot, ranges: ranges.clone(), offset: 0, bytes });
        let Kept::Fetched { chunk: Some((its, total, 0, body)), .. } = source.kept() else {
            panic!("it has this snapshot")
        };
        assert_eq!((its, total), (id, body.len() as u64), "the snapshot fits in one chunk");
        let mut answer = body.bytes().to_vec();
        corrupt(&ranges, &mut answer);
        travelled += answer.len();
        let certified = Certified { digest, ranges };
        let body = Body::new(answer.into());
        taker.replica(Keep::Range { id, offset: 0, total, body, certified });
        match taker.next() {
            Kept::Wanted { id: its, ranges: wanted } if its == id => ranges = wanted,
            other => return (other, travelled),
        }
    }
}

/// Gives `taker` the manifest of `source`'s state, and the first `first` bytes of the ranges that it wants.
fn begin((source, taker): (&mut Plane, &mut Plane), (id, digest): (SnapshotId, Digest), first: usize) {
    let mut ranges = Body::EMPTY;
    for bytes in [1 << 20, first] {
        let (job, group, slot) = (JobId(5), GROUP_ONE, id.slot);
        source.replica(Keep::FetchRange { job, group, slot, ranges: ranges.clone(), offset: 0, bytes });
        let Kept::Fetched { chunk: Some((_, total, _, body)), .. } = source.kept() else {
            panic!("it is there")
        };
        let certified = Certified { digest, ranges: ranges.clone() };
        taker.replica(Keep::Range { id, offset: 0, total, body, certified });
        if ranges.is_empty() {
            let Kept::Wanted { ranges: wanted, .. } = taker.next() else { panic!("it has nothing yet") };
            ranges = wanted;
        }
    }
    // The manager answers this request only after it has processed all of the above.
    let (job, group, slot) = (JobId(5), GROUP_ONE, id.slot);
    taker.replica(Keep::FetchRange { job, group, slot, ranges, offset: 0, bytes: 1 });
    assert_eq!(taker.kept(), Kept::Fetched { job, group, chunk: None });
}

#[test]
fn a_partial_transfer_is_reused_for_the_next_state_and_after_a_restart() {
    let scratch = [Scratch::new("gather-moving"), Scratch::new("gather-left")];
    let (mut source, mut taker) =
        (plane(scratch[0].path(), Vec::new()), plane(scratch[1].path(), Vec::new()));
    let mut store = Store::new(OPTIONS);
    let mut next = |source: &mut Plane, keys: std::ops::Range<usize>, value: u8| {
        put(&mut store, keys, value);
        (keep(source, &mut store), store.digest())
    };
    // Transfer the first 300 of 900 kB, then 300 more. The source's state changes before each step.
    let state = next(&mut source, 0..900, 1);
    begin((&mut source, &mut taker), state, 300_000);
    let state = next(&mut source, 0..1, 2);
    begin((&mut source, &mut taker), state, 300_000);
    taker.stop();
    // The unwritten bytes are lost, and one byte on disk is corrupted.
    snapshot_files::sweep(scratch[1].path(), GROUP_ONE, None).unwrap();
    let left = snapshot_files::left_path(scratch[1].path(), GROUP_ONE);
    let mut bytes = std::fs::read(&left).unwrap();
    let value = bytes.windows(100).position(|bytes| bytes == [1; 100]).unwrap();
    bytes[value] = 3;
    std::fs::write(&left, bytes).unwrap();

    let mut taker = plane(scratch[1].path(), Vec::new());
    let state = next(&mut source, 1..2, 2);
    let (kept, travelled) = transfer((&mut source, &mut taker), state, |_, _| ());
    assert!(matches!(kept, Kept::Installed { id: its, .. } if its == state.0), "{kept:?}");
    assert!((300_000..500_000).contains(&travelled), "{travelled} bytes of 900 kB had to come");
    assert!(!left.exists(), "it is needed no more");
    source.stop();
    taker.stop();
}

#[test]
fn poisoned_state_transfer_by_ranges_resumes_and_keeps_the_valid_buckets() {
    let scratch = [Scratch::new("gather-source"), Scratch::new("gather-taker")];
    let (mut source, mut taker) =
        (plane(scratch[0].path(), Vec::new()), plane(scratch[1].path(), Vec::new()));
    let mut store = Store::new(OPTIONS);
    put(&mut store, 0..200, 1);
    keep(&mut taker, &mut store);
    put(&mut store, (0..200).step_by(40), 2);
    let id = keep(&mut source, &mut store);
    let digest = store.digest();

    let manifest = |ranges: &Body, answer: &mut Vec<u8>| {
        if ranges.is_empty() {
            answer[50] ^= 1;
        }
    };
    let (kept, _) = transfer((&mut source, &mut taker), (id, digest), manifest);
    assert_eq!(kept, Kept::Poisoned { id });
    let last = |ranges: &Body, answer: &mut Vec<u8>| {
        if let Some(byte) = answer.last_mut().filter(|_| !ranges.is_empty()) {
            *byte ^= 1;
        }
    };
    let (kept, first) = transfer((&mut source, &mut taker), (id, digest), last);
    assert_eq!(kept, Kept::Poisoned { id });
    let (kept, second) = transfer((&mut source, &mut taker), (id, digest), |_, _| ());
    assert!(matches!(kept, Kept::Installed { id: its, .. } if its == id), "{kept:?}");
    assert!(second < first, "{second} bytes after {first}: what fitted stays");
    let (its, file) = taker.taken().expect("it was brought to the store");
    assert!(first < file.len() / 2, "{first} of {} bytes travelled", file.len());
    let mut other = Store::new(OPTIONS);
    let mut loading = other.loading(its);
    loading.feed(&file).expect("a whole snapshot");
    assert_eq!((other.replace(loading), other.digest()), (Ok(true), digest));
    source.stop();
    taker.stop();
}

#[test]
fn a_missing_snapshot_or_range_gets_an_empty_response() {
    let scratch = Scratch::new("gather-none");
    let mut plane = plane(scratch.path(), Vec::new());
    let mut store = Store::new(OPTIONS);
    put(&mut store, 0..1, 1);
    let id = keep(&mut plane, &mut store);
    let wanted = Body::new(Bytes::copy_from_slice(&77u32.to_le_bytes()));
    for (slot, ranges) in [(id.slot, wanted), (id.slot.next(), Body::EMPTY)] {
        let (job, group) = (JobId(1), GROUP_ONE);
        plane.replica(Keep::FetchRange { job, group, slot, ranges, offset: 0, bytes: 100 });
        assert_eq!(plane.kept(), Kept::Fetched { job, group, chunk: None });
    }
    plane.stop();
}

//! Tests the format of snapshot files: snapshots of a real store are compressed into files and read back.
//!
//! A file is either a full snapshot or a *delta*, which has only the changes since its *base*, the previous
//! file. A *chain* is a full snapshot with its deltas, and `Reader::parts` lists its files, newest first. A
//! *sweep* deletes the files that are no longer needed.

use super::*;
use crate::snapshot_files::{path_of, survey, sweep};
use quorate_core::base::{Body, GROUP_ONE, NodeId, Origin, Prng, hex};
use quorate_core::wire::{Entry, EntryKind};
use quorate_resp::{Op, batch};
use quorate_runtime::io::scratch::Scratch;
use quorate_store::snapshot::merge::base_of;
use quorate_store::{HashKey, Options, SnapshotPurpose, Store};
use std::fs;
use std::io::{ErrorKind, Read};
use std::path::PathBuf;

/// A store, and the files of its snapshots.
struct Bench {
    scratch: Scratch,
    store: Store,
    random: Prng,
    /// The files that the next snapshot may be a delta on.
    chain: Option<Chain>,
}

impl Bench {
    fn new(name: &str, bucket_bits: u32) -> Bench {
        let store = Store::new(Options { group: GROUP_ONE, key: HashKey([7; 16]), bucket_bits });
        Bench { scratch: Scratch::new(name), store, random: Prng::from_seed(1), chain: None }
    }
    fn run(&mut self, op: Op, words: &[&str]) {
        let (mut body, origin) = (Vec::new(), Origin { node: NodeId(1), lane: 0, boot: 1 });
        batch::write(&mut body, op, 0, words.iter().map(|word| word.as_bytes()));
        let (slot, kind, body) = (self.store.applied().next(), EntryKind::Batch, Body::new(body.into()));
        self.store.apply(
            &Entry { slot, kind, origin, sequence: slot.0, min_pending: 1, body, ..Entry::default() },
            None,
        );
    }
    fn set(&mut self, key: u64) {
        let value = format!("{:016x}", self.random.next_u64()).repeat(6);
        self.run(Op::Set, &[&format!("key:{key}"), &value]);
    }
    fn change_anything(&mut self) {
        let (key, value) = (self.random.below(1000), self.random.next_u64().to_string());
        match self.random.below(5) {
            0 => self.run(Op::Del, &[&format!("key:{key}")]),
            1 => self.run(Op::Hset, &[&format!("hash:{}", key % 3), &key.to_string(), &value]),
            2 => self.run(Op::Hdel, &[&format!("hash:{}", key % 3), &key.to_string()]),
            _ => self.set(key),
        }
    }
    fn path(&self, slot: Slot) -> PathBuf {
        path_of(self.scratch.path(), GROUP_ONE, slot)
    }
    /// The bytes of a snapshot during which `changes` writes arrive.
    fn save(&mut self, purpose: SnapshotPurpose, changes: usize) -> (SnapshotId, Vec<u8>) {
        self.store.keyspace_mut().set_snapshot_purpose(purpose);
        let id = self.store.begin_snapshot();
        for _ in 0..changes {
            self.change_anything();
            self.store.snapshot_step(2000);
        }
        assert!(self.store.snapshot_step(usize::MAX));
        let bytes = std::iter::from_fn(|| self.store.snapshot_chunk()).collect::<Vec<_>>().concat();
        self.store.end_snapshot();
        (id, bytes)
    }
    /// Writes a snapshot's file during `changes` writes, and checks that it reads back as the whole state.
    fn snapshot(&mut self, changes: usize) -> Reader {
        let (_, whole) = self.save(SnapshotPurpose::Export, 0);
        let base = self.chain.map(|chain| chain.slot);
        let (id, written) = self.save(SnapshotPurpose::Incremental { base }, changes);
        let (mut encoder, mut file) = (Encoder::new(id), Vec::new());
        for chunk in written.chunks(1 + self.random.below(5000) as usize) {
            encoder.literal(chunk);
            file.extend(encoder.output());
        }
        let (end, chain) = encoder.finish(base_of(&written).and(self.chain));
        self.chain = chain.may_grow().then_some(chain);
        fs::write(self.path(id.slot), [file, end].concat()).unwrap();
        let (mut reader, mut read) = (Reader::open(&self.path(id.slot)).unwrap(), Vec::new());
        reader.read_to_end(&mut read).unwrap();
        assert!(read == whole && (reader.id(), reader.size()) == (id, whole.len() as u64));
        let at = self.random.below(reader.size()) as usize;
        assert_eq!(reader.read_at(at as u64, 300).unwrap(), whole[at..whole.len().min(at + 300)]);
        reader
    }
}

fn read(path: &std::path::Path) -> std::io::Result<Vec<u8>> {
    let mut reader = Reader::open(path)?;
    reader.read_at(0, reader.size() as usize)
}

#[test]
fn a_change_of_one_key_in_a_hundred_writes_little_even_with_many_keys_in_a_bucket() {
    let mut bench = Bench::new("stored-percent", 7);
    (0..10_000).for_each(|key| bench.set(key));
    let full = bench.snapshot(0);
    let full_bytes = full.parts()[0].bytes;
    assert!(full_bytes < full.size() / 2, "{full_bytes} of {}", full.size());
    (0..100).for_each(|key| bench.set(key * 100));
    let delta = bench.snapshot(0);
    assert_eq!(delta.parts()[1..], *full.parts());
    assert!(delta.parts()[0].bytes < full_bytes / 25, "{} of {full_bytes}", delta.parts()[0].bytes);
}

#[test]
fn chains_read_back_exactly_and_end_at_their_limits() {
    let mut bench = Bench::new("stored-chains", 5);
    (0..3000).for_each(|key| bench.set(key));
    let files_after = |bench: &mut Bench, changes| {
        bench.set(0);
        (0..changes).for_each(|_| bench.change_anything());
        bench.snapshot(5).parts().len()
    };
    let lengths: Vec<usize> = (0..CHAIN_FILES_MAX + 2).map(|_| files_after(&mut bench, 2)).collect();
    assert_eq!(lengths, (1..=CHAIN_FILES_MAX).chain(1..=2).collect::<Vec<_>>());
    (0..6000).for_each(|key| bench.set(key));
    assert_eq!([(); 2].map(|()| files_after(&mut bench, 0)), [3, 1], "the deltas have outgrown their base");
    bench.run(Op::Flushall, &[]);
    assert_eq!(files_after(&mut bench, 0), 1, "a flush ends the chain");
}

#[test]
fn every_damaged_byte_of_a_delta_and_a_damaged_missing_or_foreign_base_are_found() {
    let mut bench = Bench::new("stored-damage", 5);
    (0..1000).for_each(|key| bench.set(key));
    let base = bench.snapshot(0).parts()[0].path.clone();
    bench.set(1);
    let delta = bench.snapshot(0).parts()[0].path.clone();
    let damage = || read(&delta).map(drop).map_err(|error| (error.kind(), error.to_string())).unwrap_err();
    let whole = fs::read(&delta).unwrap();
    // With another magic it counts as a plain file, which the state machine rejects.
    for at in 8..whole.len() {
        let mut flipped = whole.clone();
        flipped[at] ^= 0x40;
        for bytes in [&flipped[..], &whole[..at]] {
            fs::write(&delta, bytes).unwrap();
            assert_eq!(damage().0, ErrorKind::InvalidData, "at {at}");
        }
    }
    fs::write(&delta, &whole).unwrap();
    let mut flipped = fs::read(&base).unwrap();
    flipped[100] ^= 1;
    fs::write(&base, flipped).unwrap();
    assert!(damage().1.starts_with(&format!("in its base {}: the block in bytes 36 to", base.display())));
    fs::write(&base, &whole).unwrap();
    assert!(damage().1.ends_with("it is not the file that the delta was made from"));
    fs::remove_file(&base).unwrap();
    assert_eq!(damage().1, format!("its base {} is missing", base.display()));
}

#[test]
fn a_sweep_keeps_the_bases_of_the_snapshots_that_it_keeps() {
    let mut bench = Bench::new("stored-sweep", 5);
    for keys in [1000, 1, 1000, 1, 1] {
        (0..keys).for_each(|key| bench.set(key));
        bench.snapshot(0);
    }
    assert_eq!(sweep(bench.scratch.path(), GROUP_ONE, Some(Slot(2003))).unwrap(), 3);
    let slots: Vec<u64> =
        survey(bench.scratch.path(), GROUP_ONE).unwrap().iter().map(|file| file.slot.0).collect();
    assert_eq!(slots, [2003, 2002]);
}

#[test]
fn a_snapshot_without_stubs_is_no_base_after_a_start() {
    let mut bench = Bench::new("stored-start", 5);
    (0..1000).for_each(|key| bench.set(key));
    assert!(bench.snapshot(0).chain_to_extend().is_none() && bench.chain.is_some());
    bench.set(1);
    assert!(bench.snapshot(0).chain_to_extend().is_none());
}

/// Each fixture has two files, a line each: a full snapshot of slot 70, and a delta of slot 71. The first
/// delta copies ranges, and the second has changed records.
#[test]
fn the_stored_chains_are_read() {
    let mut bench = Bench::new("stored-fixture", 2);
    let value = "v".repeat(1000);
    (0..70).for_each(|key| bench.run(Op::Set, &[&key.to_string(), &value]));
    bench.snapshot(0);
    bench.run(Op::Del, &["7"]);
    let expected = read(&bench.snapshot(0).parts()[0].path).unwrap();
    for fixture in [include_str!("chain.hex"), include_str!("chain_of_records.hex")] {
        for (slot, line) in (70..).zip(fixture.lines()) {
            fs::write(bench.path(Slot(slot)), hex::from_hex(line).unwrap()).unwrap();
        }
        assert_eq!(Reader::open(&bench.path(Slot(71))).unwrap().parts().len(), 2);
        assert_eq!(read(&bench.path(Slot(71))).unwrap(), expected);
    }
}

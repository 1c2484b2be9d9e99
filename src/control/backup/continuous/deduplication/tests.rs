//! Packs the states of a real store as chains of checkpoints, and reads them back.

use super::*;
use quorate_core::base::{Body, GROUP_ONE, NodeId, Origin, Prng};
use quorate_core::wire::{Entry, EntryKind};
use quorate_replica::snapshot_files::format::Reader;
use quorate_replica::snapshot_files::path_of;
use quorate_resp::{Op, batch};
use quorate_runtime::io::scratch::Scratch;
use quorate_store::{HashKey, Options, Store};
use std::io::Read;

/// A store, and the files of its checkpoints.
struct Bench {
    scratch: Scratch,
    store: Store,
    random: Prng,
    baseline: Option<Rc<Baseline>>,
}

impl Bench {
    fn new(name: &str, bucket_bits: u32) -> Bench {
        let store = Store::new(Options { group: GROUP_ONE, key: HashKey([7; 16]), bucket_bits });
        Bench { scratch: Scratch::new(name), store, random: Prng::from_seed(1), baseline: None }
    }
    fn run(&mut self, op: Op, args: &[&str]) {
        let (mut body, origin) = (Vec::new(), Origin { node: NodeId(1), lane: 0, boot: 1 });
        batch::write(&mut body, op, 0, args.iter().map(|arg| arg.as_bytes()));
        let (slot, kind, body) = (self.store.applied().next(), EntryKind::Batch, Body::new(body.into()));
        let entry = Entry { slot, kind, origin, sequence: slot.0, min_pending: 1, body, ..Entry::default() };
        self.store.apply(&entry, None);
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
    /// Writes a checkpoint while `changes` writes put its buckets out of order, and checks that it reads back
    /// bit for bit.
    fn checkpoint(&mut self, changes: usize) -> Reader {
        let id = self.store.begin_snapshot();
        (0..changes).for_each(|_| self.change_anything());
        assert!(self.store.snapshot_step(usize::MAX));
        let plain = std::iter::from_fn(|| self.store.snapshot_chunk()).collect::<Vec<_>>().concat();
        self.store.end_snapshot();
        let (mut deduplicator, mut file) = (Deduplicator::new(id, self.baseline.take()), Vec::new());
        for chunk in plain.chunks(1 + self.random.below(5000) as usize) {
            deduplicator.feed(chunk);
            file.extend(deduplicator.output());
        }
        let Packed { rest, is_delta, baseline } = deduplicator.finish();
        self.baseline = baseline.map(Rc::new);
        let path = path_of(self.scratch.path(), GROUP_ONE, id.slot);
        std::fs::write(&path, [file, rest].concat()).unwrap();
        let (mut reader, mut read) = (Reader::open(&path).unwrap(), Vec::new());
        reader.read_to_end(&mut read).unwrap();
        assert!(read == plain);
        assert_eq!(
            (reader.id(), reader.size(), 1 < reader.parts().len()),
            (id, plain.len() as u64, is_delta)
        );
        let at = self.random.below(reader.size()) as usize;
        assert_eq!(reader.read_at(at as u64, 300).unwrap(), plain[at..plain.len().min(at + 300)]);
        reader
    }
}

#[test]
fn a_change_of_one_key_in_a_hundred_writes_little_even_with_many_keys_in_a_bucket() {
    let mut bench = Bench::new("deduplicated-percent", 7);
    (0..10_000).for_each(|key| bench.set(key));
    let full = bench.checkpoint(0);
    (0..100).for_each(|key| bench.set(key * 100));
    let delta = bench.checkpoint(0);
    assert_eq!(delta.parts()[1..], *full.parts());
    let [delta_bytes, full_bytes] = [delta, full].map(|reader| reader.parts()[0].bytes);
    assert!(delta_bytes < full_bytes / 25, "{delta_bytes} of {full_bytes}");
}

#[test]
fn chains_read_back_exactly_and_end_at_their_limits() {
    let mut bench = Bench::new("deduplicated-chains", 5);
    (0..3000).for_each(|_| bench.change_anything());
    let files_after = |bench: &mut Bench, changes| {
        bench.set(0);
        (0..changes).for_each(|_| bench.change_anything());
        bench.checkpoint(5).parts().len()
    };
    let lengths: Vec<usize> = (0..CHAIN_FILES_MAX + 2).map(|_| files_after(&mut bench, 2)).collect();
    assert_eq!(lengths, (1..=CHAIN_FILES_MAX).chain(1..=2).collect::<Vec<_>>());
    assert_eq!(files_after(&mut bench, 3000), 1, "most has changed");
    bench.run(Op::Flushall, &[]);
    assert_eq!(files_after(&mut bench, 0), 1, "the state has shrunk");
}

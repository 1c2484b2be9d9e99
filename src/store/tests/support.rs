//! Test helpers that send commands to a store as text.

use crate::transcript::{argv, render};
use crate::{HashKey, Keyspace, Options, Replies, Store};
use quorate_core::base::{Body, GROUP_ONE, NodeId, Origin, Stamp, Term};
use quorate_core::machine::Applier;
use quorate_core::wire::hop::SnapshotId;
use quorate_core::wire::{Entry, EntryKind};
use quorate_resp::{Op, batch};
use std::borrow::BorrowMut;

pub const OPTIONS: Options = Options { group: GROUP_ONE, key: HashKey([7; 16]), bucket_bits: 8 };
pub const ORIGIN: Origin = Origin { node: NodeId(1), lane: 0, boot: 1 };

/// The entry from `ORIGIN` with these commands that follows the last entry of `store`.
pub fn entry_after(store: &Store, stamp: Stamp, body: Vec<u8>) -> Entry {
    let sequence = store.last_sequence(ORIGIN) + 1;
    Entry {
        term: Term(1),
        slot: store.applied().next(),
        stamp,
        kind: EntryKind::Batch,
        origin: ORIGIN,
        sequence,
        min_pending: 1,
        memory_mib_max: 0,
        body: Body::new(body.into()),
    }
}

/// Encodes a command from its arguments, and appends it to `body`.
pub fn command(body: &mut Vec<u8>, flags: u8, argv: &[Vec<u8>]) -> Op {
    let name = String::from_utf8(argv[0].to_ascii_uppercase()).unwrap();
    let op = *Op::ALL.iter().find(|op| op.name() == name).unwrap_or_else(|| panic!("{name}"));
    batch::write(body, op, flags, argv[1..].iter().map(|w| &w[..]));
    op
}

/// Sends one command through the log, or as a read, and returns its reply.
pub fn call(store: &mut Store, timestamp: Stamp, flags: u8, argv: &[Vec<u8>]) -> String {
    let (mut body, mut replies) = (Vec::new(), Replies::default());
    if command(&mut body, flags, argv).is_read() {
        store.read(&body, &mut replies);
    } else {
        let entry = entry_after(store, timestamp, body);
        store.apply(&entry, Some(&mut replies));
    }
    assert_eq!(replies.ends, [replies.bytes.len() as u32]);
    let (text, rest) = render(&replies.bytes).expect("a whole reply");
    assert!(rest.is_empty());
    text
}

/// Applies an entry that only carries a timestamp.
pub fn tick(store: &mut Store, stamp: Stamp) {
    let entry = Entry { term: Term(1), slot: store.applied().next(), stamp, ..Entry::default() };
    store.apply(&entry, None);
}

/// An empty store at this feature level.
pub fn store_at(level: u64) -> Store {
    Store::new(OPTIONS).starting_at(level, Default::default())
}

pub fn keyspace(store: &mut Store) -> &mut Keyspace {
    BorrowMut::<Applier<Keyspace>>::borrow_mut(store).machine_mut()
}

/// Sends one command at the store's own time.
pub fn ask(store: &mut Store, line: &str) -> String {
    call(store, store.timestamp(), 0, &argv(line))
}

/// Applies a batch under a memory limit, 0 for none.
pub fn apply_batch(store: &mut Store, timestamp: Stamp, memory_mib_max: u32, body: Vec<u8>) -> Replies {
    let mut replies = Replies::default();
    store.apply(&Entry { memory_mib_max, ..entry_after(store, timestamp, body) }, Some(&mut replies));
    replies
}

/// A store with the snapshot that arrives in these chunks.
pub fn load(id: SnapshotId, chunks: impl IntoIterator<Item: AsRef<[u8]>>) -> Store {
    load_into(Store::new(OPTIONS), id, chunks)
}

pub fn load_into(mut store: Store, id: SnapshotId, chunks: impl IntoIterator<Item: AsRef<[u8]>>) -> Store {
    let mut loading = store.loading(id);
    chunks.into_iter().for_each(|chunk| loading.feed(chunk.as_ref()).expect("undamaged"));
    assert_eq!(store.replace(loading), Ok(true));
    store
}

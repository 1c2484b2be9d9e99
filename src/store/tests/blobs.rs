//! Tests large values in the store: editing, sharing, garbage collection and uploads.
//!
//! A large value is stored in *chunks*, and a `Reference` lists them. An upload *stages* each chunk in its
//! own log entry, and a `Staged` entry then runs the command. A read replies with a reference, whose bytes
//! `Fetch` returns. The chunks of a replaced value stay for `GRACE_MS`, or for `HOLD_MS` after a `Hold`, and
//! an unfinished upload for `LEASE_MS`. `TRANSACTIONS` is feature level 2, and `GROUPS` is 3.

use super::support::{OPTIONS, apply_batch, entry_after, store_at, tick};
use super::transactions::{restore, snapshot};
use crate::commands::types::upload::LEASE_MS;
use crate::snapshot::inspect;
use crate::{Replies, Store};
use quorate_core::base::hex::to_hex;
use quorate_core::base::{Prng, Stamp, level};
use quorate_core::limits::{LARGE_VALUE_BYTES_MAX, MIB};
use quorate_resp::Op;
use quorate_resp::batch::encode;
use quorate_resp::blob::{CHUNK_BYTES, GRACE_MS, HOLD_MS, Part, Reference, Window};

/// The size of the chunk counter, which is all that remains of large values in an emptied store.
const COUNTER_BYTES: u64 = 140;

/// Applies a batch of one command under a memory limit (0 for none), and returns the bytes of its reply.
fn raw(store: &mut Store, memory_mib_max: u32, body: Vec<u8>) -> Vec<u8> {
    let replies = apply_batch(store, store.timestamp(), memory_mib_max, body);
    assert_eq!(replies.ends, [replies.bytes.len() as u32]);
    replies.bytes
}

fn ask(store: &mut Store, op: Op, args: &[&[u8]]) -> String {
    String::from_utf8_lossy(&raw(store, 0, encode(op, args))).trim_end().to_string()
}

fn payload(reply: &[u8]) -> &[u8] {
    &reply[reply.iter().position(|byte| *byte == b'\n').unwrap() + 1..reply.len() - 2]
}

/// The bytes of a bulk string or of a reference. `None` if its chunks are gone.
fn resolve(store: &mut Store, reply: &[u8]) -> Option<Vec<u8>> {
    let Some((_, window)) = Window::split_reply(payload(reply)).filter(|_| reply[0] == b'!') else {
        return Some(payload(reply).to_vec());
    };
    let fetched = raw(store, 0, encode(Op::Fetch, &[window]));
    (fetched[0] == b'=').then(|| payload(&fetched).to_vec())
}

fn read(store: &mut Store, op: Op, args: &[&[u8]]) -> Vec<u8> {
    let reply = raw(store, 0, encode(op, args));
    resolve(store, &reply).expect("the chunks exist")
}

fn stage(index: usize, bytes: &[u8]) -> Vec<u8> {
    encode(Op::Stage, &[&[1; 24], &(index as u32).to_le_bytes(), bytes])
}

/// The entries that run a command whose last argument is `value`.
fn upload(op: Op, args: &[&[u8]], value: &[u8]) -> Vec<Vec<u8>> {
    upload_for(value, &[0; 8], |reference| encode(op, &[args, &[reference]].concat()))
}

/// The entries that stage `value`, and run the command that `make` builds around its reference.
pub(super) fn upload_for(
    value: &[u8],
    fingerprint: &[u8],
    make: impl FnOnce(&[u8]) -> Vec<u8>,
) -> Vec<Vec<u8>> {
    let parts = (0..).zip(value.chunks(CHUNK_BYTES)).map(|(chunk, bytes)| Part { chunk, len: bytes.len() });
    let body = make(&Reference::encode(parts));
    let chunks = value.chunks(CHUNK_BYTES).chain([&body[..]]);
    let mut entries: Vec<_> = chunks.enumerate().map(|(index, bytes)| stage(index, bytes)).collect();
    let body = Reference::encode([Part { chunk: entries.len() as u64 - 1, len: body.len() }]);
    entries.push(encode(Op::Staged, &[&[1; 24], &body, fingerprint]));
    entries
}

fn run(store: &mut Store, memory_mib_max: u32, entries: Vec<Vec<u8>>) -> Vec<String> {
    let reply = |body| String::from_utf8_lossy(&raw(store, memory_mib_max, body)).trim_end().to_string();
    entries.into_iter().map(reply).collect()
}

fn bytes(prng: &mut Prng, len: usize) -> Vec<u8> {
    let (first, step) = (prng.next_u64() as usize, prng.next_u64() as usize | 1);
    (0..len).map(|at| (first.wrapping_add(at.wrapping_mul(step)) >> 29) as u8).collect()
}

/// Lets time pass, and then appends entries for as long as the store asks for them at once.
fn wait(store: &mut Store, ms: u64) {
    tick(store, Stamp(store.timestamp().0 + ms));
    while store.next_deadline().is_some_and(|deadline| deadline <= store.timestamp()) {
        tick(store, store.timestamp());
    }
    store.check();
}

/// All logical bytes, with the chunks that do not count against the limit.
fn stored_bytes(store: &mut Store) -> u64 {
    inspect::snapshot([snapshot(store)], |_| ()).unwrap().memory
}

#[test]
fn edits_and_copies_of_large_strings_equal_those_of_plain_vectors() {
    let (mut store, mut prng) = (Store::new(OPTIONS), Prng::from_seed(5));
    let (keys, mut plain) = ([b"a", b"b"], [Vec::new(), Vec::new()]);
    for round in 0..300 {
        let (which, len) = (prng.below(2) as usize, [1, 100, CHUNK_BYTES, 5 * CHUNK_BYTES][round % 4]);
        let len = 1 + prng.below(len as u64) as usize;
        let (key, patch, is_staged) = (&keys[which][..], bytes(&mut prng, len), prng.chance(1, 2));
        let start = if prng.chance(1, 3) { plain[which].len() } else { prng.below(3 * MIB as u64) as usize };
        let offset = start.to_string();
        let (op, args): (_, &[&[u8]]) = if start == plain[which].len() {
            (Op::Append, &[key])
        } else {
            (Op::Setrange, &[key, offset.as_bytes()])
        };
        let entries =
            if is_staged { upload(op, args, &patch) } else { vec![encode(op, &[args, &[&patch]].concat())] };
        let value = &mut plain[which];
        value.resize(value.len().max(start + len), 0);
        value[start..start + len].copy_from_slice(&patch);
        assert_eq!(run(&mut store, 0, entries).pop().unwrap(), format!(":{}", value.len()));
        let (from, to) = (start.saturating_sub(70_000), value.len().min(start + len + round * 300));
        let range = [from, to - 1].map(|at| at.to_string());
        assert!(
            read(&mut store, Op::Getrange, &[key, range[0].as_bytes(), range[1].as_bytes()])
                == value[from..to]
        );
        if round % 25 == 0 {
            assert!(
                (0..2).all(|at| plain[at].is_empty() || read(&mut store, Op::Get, &[keys[at]]) == plain[at])
            );
            assert_eq!(ask(&mut store, Op::Copy, &[key, keys[1 - which], b"REPLACE"]), ":1");
            plain[1 - which] = plain[which].clone();
            wait(&mut store, 2000);
        }
    }
    assert_eq!((store.len(), store.expiring()), (2, 0));
    assert_eq!(ask(&mut store, Op::Del, &[b"a", b"b"]), ":2");
    wait(&mut store, GRACE_MS);
    assert_eq!((stored_bytes(&mut store), store.next_deadline()), (COUNTER_BYTES, None));
}

#[test]
fn the_chunks_of_a_field_are_freed_when_it_expires() {
    let (mut store, value) = (Store::new(OPTIONS), bytes(&mut Prng::from_seed(1), 3 * CHUNK_BYTES + 5));
    run(&mut store, 0, upload(Op::Hset, &[b"h", b"a"], &value));
    run(&mut store, 0, upload(Op::Hsetex, &[b"h", b"PX", b"10", b"FIELDS", b"1", b"b"], &value));
    assert_eq!(ask(&mut store, Op::Hpexpire, &[b"h", b"20", b"FIELDS", b"1", b"a"]), "*1\r\n:1");
    assert!([b"a", b"b"].into_iter().all(|name| read(&mut store, Op::Hget, &[b"h", name]) == value));
    let forged = Reference::encode([Part { chunk: 0, len: 5 }]);
    assert!(
        ask(&mut store, Op::Hsetex, &[b"h", b"FIELDS", b"1", b"c", &forged]).contains("must not begin with")
    );
    wait(&mut store, 10);
    assert!((value.len()..value.len() + 2000).contains(&(store.memory() as usize)));
    wait(&mut store, 10);
    wait(&mut store, GRACE_MS);
    assert_eq!((stored_bytes(&mut store), store.next_deadline()), (COUNTER_BYTES, None));
}

#[test]
fn a_reader_keeps_its_version_for_the_grace_period_or_while_it_holds_it() {
    let (mut store, value) = (Store::new(OPTIONS), bytes(&mut Prng::from_seed(1), 3 * CHUNK_BYTES + 5));
    run(&mut store, 0, upload(Op::Hset, &[b"h", b"f"], &value));
    assert_eq!(ask(&mut store, Op::Hstrlen, &[b"h", b"f"]), format!(":{}", value.len()));
    let reply = raw(&mut store, 0, encode(Op::Hget, &[b"h", b"f"]));
    assert_eq!(ask(&mut store, Op::Set, &[b"h", b"small"]), "+OK");
    assert!(store.memory() < 1000, "a replaced value does not count");
    wait(&mut store, GRACE_MS - 1);
    let window = Window::parse(Window::split_reply(payload(&reply)).unwrap().1).unwrap();
    assert_eq!(ask(&mut store, Op::Hold, &[&Reference::encode(window.reference.parts())]), "+OK");
    let mut restored = restore(&snapshot(&mut store));
    for store in [&mut store, &mut restored] {
        wait(store, HOLD_MS - 1);
        assert!(resolve(store, &reply).as_ref() == Some(&value));
        wait(store, 1);
        assert_eq!(resolve(store, &reply), None);
    }
    assert_eq!(store.digest(), restored.digest());
}

#[test]
fn no_chunk_id_is_used_again_after_a_flush() {
    let mut store = Store::new(OPTIONS);
    run(&mut store, 0, upload(Op::Set, &[b"k"], &[1; 2 * CHUNK_BYTES]));
    let reply = raw(&mut store, 0, encode(Op::Get, &[b"k"]));
    ask(&mut store, Op::Flushall, &[]);
    run(&mut store, 0, upload(Op::Set, &[b"k"], &[2; 2 * CHUNK_BYTES]));
    assert_eq!(resolve(&mut store, &reply), None);
}

#[test]
fn an_unfinished_upload_is_invisible_counts_as_memory_and_expires() {
    let (mut store, mut entries) = (Store::new(OPTIONS), upload(Op::Set, &[b"k"], &vec![7; 20 * MIB]));
    let last = entries.split_off(entries.len() - 1);
    assert!(run(&mut store, 0, entries).iter().all(|reply| reply == "+OK"));
    assert_eq!((store.len(), store.expiring(), ask(&mut store, Op::Keys, &[b"*"])), (0, 0, "*0".into()));
    assert!(20 * MIB as u64 <= store.memory());
    assert_eq!(store.next_deadline(), Some(Stamp(LEASE_MS)));
    tick(&mut store, Stamp(LEASE_MS));
    assert!(10 * MIB as u64 <= stored_bytes(&mut store), "one entry frees only a part");
    wait(&mut store, 0);
    assert_eq!(stored_bytes(&mut store), COUNTER_BYTES);
    assert!(run(&mut store, 0, last)[0].starts_with("-TRYAGAIN"));
}

#[test]
fn a_restored_replica_frees_chunks_at_the_same_pace() {
    let (mut store, mut entries) = (Store::new(OPTIONS), upload(Op::Set, &[b"k"], &vec![7; 20 * MIB]));
    entries.pop();
    run(&mut store, 0, entries);
    let mut restored = restore(&snapshot(&mut store));
    for store in [&mut store, &mut restored] {
        tick(store, Stamp(LEASE_MS));
    }
    assert_eq!(store.digest(), restored.digest());
}

#[test]
fn a_full_store_runs_a_staged_deletion_and_no_command_repeats_a_chunk() {
    let mut store = Store::new(OPTIONS);
    run(&mut store, 0, upload(Op::Set, &[b"k"], &vec![7; 2 * MIB]));
    let staged = |chunk, body: &[u8]| {
        encode(Op::Staged, &[&[1; 24], &Reference::encode([Part { chunk, len: body.len() }]), &[0; 8]])
    };
    let body = encode(Op::Del, &[b"k"]);
    assert_eq!(run(&mut store, 1, vec![stage(0, &body), staged(0, &body)]), ["+OK", ":1"]);
    let body = encode(Op::Set, &[b"k", &Reference::encode([Part { chunk: 0, len: CHUNK_BYTES }; 2])]);
    let entries = vec![stage(0, &vec![7; CHUNK_BYTES]), stage(1, &body), staged(1, &body)];
    assert_eq!(run(&mut store, 0, entries)[2], "-ERR syntax error");
}

#[test]
fn an_upload_that_lacks_a_chunk_or_memory_has_no_effect() {
    let (mut store, entries) = (Store::new(OPTIONS), upload(Op::Set, &[b"k"], &vec![7; 2 * MIB]));
    let mut replies = run(&mut store, 1, entries.clone());
    assert!(replies.pop().unwrap().starts_with("-OOM") && replies.iter().all(|reply| reply == "+OK"));
    let mut old = store_at(level::V3);
    let replies = run(&mut old, 1, entries.clone());
    assert!(
        replies[15].starts_with("-OOM") && replies.last().unwrap().starts_with("-TRYAGAIN"),
        "{replies:?}"
    );
    for lost in [0, 9, entries.len() - 2] {
        let rest = [&entries[..lost], &entries[lost + 1..]].concat();
        assert!(run(&mut store, 0, rest).pop().unwrap().starts_with("-TRYAGAIN"));
    }
    assert_eq!((store.len(), stored_bytes(&mut store)), (0, COUNTER_BYTES));
}

#[test]
fn a_client_cannot_make_a_reference() {
    let (mut store, forged) = (Store::new(OPTIONS), Reference::encode([Part { chunk: 0, len: 9 }]));
    run(&mut store, 0, upload(Op::Set, &[b"secret"], &[1; 2 * CHUNK_BYTES]));
    assert!(ask(&mut store, Op::Hset, &[b"h", b"f", &forged]).contains("must not begin with"));
    ask(&mut store, Op::Append, &[b"k", &forged[..9]]);
    assert_eq!(ask(&mut store, Op::Append, &[b"k", &forged[9..]]), format!(":{}", forged.len()));
    assert_eq!(read(&mut store, Op::Get, &[b"k"]), forged);
    assert_eq!(ask(&mut store, Op::Set, &[b"k", b"v", b"IFEQ", &forged]), "+OK");
    store.check();

    let mut old = store_at(level::V2);
    assert_eq!(ask(&mut old, Op::Set, &[b"k", &forged]), "+OK");
    assert_eq!(payload(&raw(&mut old, 0, encode(Op::Get, &[b"k"]))), forged);
    assert!(ask(&mut old, Op::Setrange, &[b"k", b"2097152", b"x"]).ends_with("(proto-max-bulk-len)"));
}

#[test]
fn the_longest_string_is_cheap_to_make_of_zeros_and_cannot_grow() {
    let (mut store, last) = (Store::new(OPTIONS), (LARGE_VALUE_BYTES_MAX - 1).to_string());
    assert_eq!(ask(&mut store, Op::Setrange, &[b"k", last.as_bytes(), b"x"]), ":268435456");
    assert_eq!(read(&mut store, Op::Getrange, &[b"k", b"-2", b"-1"]), b"\0x");
    assert!(store.memory() < MIB as u64);
    assert!(ask(&mut store, Op::Append, &[b"k", b"y"]).contains("above the limit of 268435456"));
    let reply = ask(&mut store, Op::Setrange, &[b"none", b"9223372036854775807", b"x"]);
    assert!(reply.starts_with("-ERR string exceeds maximum allowed size (proto-max-bulk-len)"));
    assert_eq!(store.len(), 1);
}

#[test]
fn damaged_internal_commands_are_harmless() {
    let (mut store, mut prng) = (Store::new(OPTIONS), Prng::from_seed(3));
    let window = [&[0, 0, 0, 0, 3, 0, 0, 0], &Reference::encode([Part { chunk: 1, len: 3 }])[..]].concat();
    let reads =
        vec![encode(Op::Fetch, &[&window]), encode(Op::Hold, &[&window[8..]]), encode(Op::Get, &[b"k"])];
    let entries = [upload(Op::Append, &[b"k"], b"abc"), reads].concat();
    for _ in 0..3000 {
        let mut entries = entries.clone();
        let body = &mut entries[prng.below(6) as usize];
        let at = prng.below(body.len() as u64) as usize;
        body[at] = [0, 1, 255, Op::Staged as u8][prng.below(4) as usize];
        for body in entries {
            store.apply(
                &entry_after(&store, Stamp(store.timestamp().0 + 50), body),
                Some(&mut Replies::default()),
            );
        }
    }
    store.check();
}

/// The commands and the records of large values are stored in logs and snapshots.
#[test]
fn the_formats_are_stable() {
    let mut store = Store::new(OPTIONS);
    let hold = encode(Op::Hold, &[&Reference::encode([Part { chunk: 0, len: 3 }])]);
    let entries = [upload(Op::Set, &[b"k"], b"abc"), vec![hold, stage(0, b"unfinished")]].concat();
    assert!(run(&mut store, 0, entries.clone()).iter().all(|reply| reply == "+OK"));
    let found = format!("{}\n{}\n", to_hex(&entries.concat()), to_hex(&snapshot(&mut store)));
    assert_eq!(found, include_str!("blobs.hex"));
}

#[test]
fn large_elements_move_with_their_pages_and_are_freed_with_them() {
    let (mut store, value) = (Store::new(OPTIONS), bytes(&mut Prng::from_seed(9), 3 * CHUNK_BYTES));
    let numbers: Vec<[u8; 4]> = (0..400u32).map(u32::to_le_bytes).collect();
    let many =
        |key: &'static [u8]| [key].into_iter().chain(numbers.iter().map(|n| &n[..])).collect::<Vec<_>>();
    run(&mut store, 0, upload(Op::Rpush, &[b"l"], &value));
    run(&mut store, 0, upload(Op::Hset, &[b"h", b"f"], &value));
    assert_eq!(
        [ask(&mut store, Op::Lpush, &many(b"l")), ask(&mut store, Op::Hset, &many(b"h"))],
        [":401", ":200"]
    );
    assert_eq!(ask(&mut store, Op::Lpos, &[b"l", &value]), ":400");
    ask(&mut store, Op::Copy, &[b"l", b"copy"]);
    ask(&mut store, Op::Ltrim, &[b"l", b"-2", b"-1"]);
    ask(&mut store, Op::Rpoplpush, &[b"l", b"moved"]);
    wait(&mut store, GRACE_MS);
    let mut store = restore(&snapshot(&mut store));
    assert!(read(&mut store, Op::Hget, &[b"h", b"f"]) == value);
    assert!(read(&mut store, Op::Lpop, &[b"moved"]) == value);
    wait(&mut store, GRACE_MS);
    assert!(read(&mut store, Op::Lindex, &[b"copy", b"-1"]) == value);
    let forged = Reference::encode([Part { chunk: 0, len: 3 }]);
    assert!(ask(&mut store, Op::Lset, &[b"l", b"0", &forged]).contains("must not begin with"));
    ask(&mut store, Op::Del, &[b"l", b"copy", b"h"]);
    (0..2).for_each(|_| wait(&mut store, GRACE_MS));
    assert_eq!(stored_bytes(&mut store), COUNTER_BYTES);
}

#[test]
fn a_run_of_edits_changes_no_version_that_a_reader_has() {
    let [mut store, mut silent] = [(); 2].map(|()| store_at(level::V6));
    let set = |bit: usize| encode(Op::Setbit, &[b"k", bit.to_string().as_bytes(), b"1"]);
    let (get, copy) = (encode(Op::Get, &[b"k"]), encode(Op::Copy, &[b"k", b"twin"]));
    // Each row has a batch, how many whole chunks exist after it, and the first byte that each of its reads sees.
    // Only an edit of a shared chunk adds one.
    let mut readers = Vec::new();
    for (commands, chunks, seen) in [
        (vec![set(8 * (2 * MIB - 1)), set(0), set(1), get.clone()], 3, vec![0xc0]),
        (vec![set(2), set(3), get.clone(), set(4), copy, set(5), set(6)], 4, vec![0xf0]),
        (vec![set(7), get, encode(Op::Get, &[b"twin"])], 4, vec![0xff, 0xf8]),
    ] {
        let (entry, mut replies) = (entry_after(&store, Stamp(1000), commands.concat()), Replies::default());
        store.apply(&entry, Some(&mut replies));
        silent.apply(&entry, None);
        assert_eq!(store.digest(), silent.digest());
        assert_eq!(stored_bytes(&mut store) / CHUNK_BYTES as u64, chunks);
        let ranges = std::iter::once(&0).chain(&replies.ends).zip(&replies.ends);
        let all = ranges.map(|(start, end)| replies.bytes[*start as usize..*end as usize].to_vec());
        readers.extend(all.filter(|reply| reply[0] == b'!').zip(seen));
    }
    assert_eq!(readers.len(), 4);
    for (reply, first) in readers {
        let mut expected = vec![0; 2 * MIB];
        (expected[0], expected[2 * MIB - 1]) = (first, 0x80);
        assert!(resolve(&mut store, &reply) == Some(expected), "{first:x}");
    }
    store.check();
}

#[test]
fn readers_keep_their_versions_through_long_series_of_small_edits() {
    let (mut store, mut prng) = (store_at(level::V6), Prng::from_seed(9));
    let (mut plain, mut readers) = (bytes(&mut prng, MIB + 3 * CHUNK_BYTES), Vec::new());
    run(&mut store, 0, upload(Op::Set, &[b"k"], &plain));
    for round in 0..300 {
        let edit = |_| {
            let (start, len) = (prng.below(2 * CHUNK_BYTES as u64) as usize, 1 << prng.below(13));
            let patch = bytes(&mut prng, if round % 10 == 0 { len } else { 1 + len % 3 });
            plain[start..start + patch.len()].copy_from_slice(&patch);
            encode(Op::Setrange, &[b"k", start.to_string().as_bytes(), &patch])
        };
        let (edits, now) = (Vec::from_iter((0..1 + round % 7).map(edit)), store.timestamp());
        apply_batch(&mut store, now, 0, edits.concat());
        if round % 20 == 0 {
            readers.push((raw(&mut store, 0, encode(Op::Get, &[b"k"])), plain.clone()));
        }
    }
    assert!(stored_bytes(&mut store) < 8 * MIB as u64, "most edits copy no chunk");
    assert!(readers.iter().all(|(reply, seen)| resolve(&mut store, reply).as_ref() == Some(seen)));
    let (slow, seen) = readers.swap_remove(1);
    let window = Window::parse(Window::split_reply(payload(&slow)).unwrap().1).unwrap();
    assert_eq!(ask(&mut store, Op::Hold, &[&Reference::encode(window.reference.parts())]), "+OK");
    wait(&mut store, GRACE_MS);
    assert!(resolve(&mut store, &slow) == Some(seen) && resolve(&mut store, &readers[0].0).is_none());
    assert!(read(&mut store, Op::Get, &[b"k"]) == plain);
    ask(&mut store, Op::Del, &[b"k"]);
    wait(&mut store, HOLD_MS);
    assert_eq!(stored_bytes(&mut store), COUNTER_BYTES);
}

#[test]
fn a_run_of_bitops_overwrites_its_own_results_but_none_that_was_read() {
    let mut store = store_at(level::V6);
    let plain = bytes(&mut Prng::from_seed(3), 2 * MIB);
    run(&mut store, 0, upload(Op::Set, &[b"k"], &plain));
    let (invert, get) = (encode(Op::Bitop, &[b"NOT", b"k", b"k"]), encode(Op::Get, &[b"k"]));
    let (body, now) = ([invert.repeat(3), get, invert.repeat(3)].concat(), store.timestamp());
    let replies = apply_batch(&mut store, now, 0, body);
    assert_eq!(stored_bytes(&mut store) / MIB as u64, 6);
    let between = &replies.bytes[replies.ends[2] as usize..replies.ends[3] as usize];
    assert!(resolve(&mut store, between) == Some(plain.iter().map(|byte| !byte).collect()));
    assert!(read(&mut store, Op::Get, &[b"k"]) == plain);
    store.check();
}

//! Property tests: equal logs produce equal states, with or without snapshots in between, and damaged input
//! is refused.

use super::support::{OPTIONS, ORIGIN, call, command, entry_after, load, tick};
use crate::snapshot::inspect;
use crate::transcript::{argv, render};
use crate::{Admission, Damage, Replies, Store};
use bytes::Bytes;
use quorate_core::base::{Origin, Prng, Slot, Stamp, Term};
use quorate_core::wire::hop::SnapshotId;
use quorate_core::wire::{Entry, EntryKind};
use std::collections::BTreeSet;

/// A random command on few keys, so that commands interact.
fn random_command(prng: &mut Prng) -> String {
    let key = format!("k{}", prng.below(60));
    let (a, b) = (prng.below(300), prng.below(30));
    match prng.below(28) {
        24 => format!("HPEXPIRE h{} {} FIELDS 2 f{a} f{b}", b % 4, a * 10),
        25 => format!("HSETEX {key} PX {} FIELDS 2 f{a} 1 f{b} 2", b * 40),
        26 => format!("HGETEX h{} PERSIST FIELDS 1 f{b}", b % 4),
        27 => format!("HGETDEL {key} FIELDS 1 f{b}"),
        20 => format!("RENAME {key} k{b}"),
        21 => format!("COPY h{} {key} REPLACE", b % 4),
        22 => format!("RENAMENX h{} {key}", b % 4),
        23 => format!("INCRBYFLOAT {key} 0.{a}"),
        0..4 => format!("SET {key} {}", "v".repeat(a as usize)),
        4 => format!("SET {key} {a} PX {}", 1 + b * 40),
        5 => format!("APPEND {key} tail"),
        6 => format!("DEL {key} k1"),
        7 => format!("INCRBY {key} {a}"),
        8..13 => format!("HSET h{} f{a} {b} f{b} {a}", b % 4),
        13 => format!("HDEL h{} f{a} f{}", b % 4, a / 2),
        14 => format!("PEXPIRE h{} {}", b % 4, b * 50),
        15 => format!("SETRANGE {key} {b} patch"),
        16 => format!("GETEX {key} PERSIST"),
        17 => format!("MSETNX {key} 1 k{b} 2"),
        18 if a == 0 => "FLUSHALL".to_string(),
        18 => format!("GETDEL {key}"),
        _ => format!("HINCRBY h{} f{b} 7", b % 4),
    }
}

/// A log of batches with increasing timestamps.
fn random_log(seed: u64, entries: usize) -> Vec<Entry> {
    let mut prng = Prng::from_seed(seed);
    let mut stamp = 1_000_000;
    (1..=entries as u64)
        .map(|slot| {
            let mut body = Vec::new();
            for _ in 0..prng.below(6) {
                command(&mut body, 0, &argv(&random_command(&mut prng)));
            }
            stamp += prng.below(100);
            let kind = if prng.chance(1, 20) { EntryKind::Empty } else { EntryKind::Batch };
            let lane = prng.below(2) as u8;
            let (term, slot, stamp) = (Term(1), Slot(slot), Stamp(stamp));
            let origin = Origin { lane, ..ORIGIN };
            // Some batches come twice, and some are missing.
            let sequence = slot.0 / 2 + prng.below(3);
            let min_pending = sequence.saturating_sub(prng.below(2));
            Entry {
                term,
                slot,
                stamp,
                kind,
                origin,
                sequence,
                min_pending,
                memory_mib_max: 0,
                body: quorate_core::base::Body::new(body.into()),
            }
        })
        .collect()
}

fn snapshot_of(store: &mut Store) -> (SnapshotId, Vec<Bytes>) {
    let id = store.begin_snapshot();
    while !store.snapshot_step(500) {}
    let chunks = std::iter::from_fn(|| store.snapshot_chunk()).collect();
    store.end_snapshot();
    (id, chunks)
}

fn restored(id: SnapshotId, chunks: &[Bytes]) -> Store {
    let store = load(id, chunks);
    store.check();
    store
}

/// Asserts that the two stores have equal states.
fn assert_same_state(one: &mut Store, other: &mut Store) {
    let numbers = |s: &Store| (s.applied(), s.timestamp(), s.len(), s.memory(), s.next_deadline());
    assert_eq!(numbers(one), numbers(other));
    assert_eq!(one.sessions(), other.sessions());
    assert_eq!(one.digest(), other.digest());
}

#[test]
fn equal_logs_make_equal_states_whatever_snapshots_came_between() {
    for seed in 0..20 {
        let mut prng = Prng::from_seed(seed ^ 0xABCD);
        let (mut uninterrupted, mut restarted) = (Store::new(OPTIONS), Store::new(OPTIONS));
        for entry in random_log(seed, 400) {
            // One replica produces replies, and the other does not.
            let mut replies = Replies::default();
            let admitted = uninterrupted.apply(&entry, Some(&mut replies));
            assert_eq!(restarted.apply(&entry, None), admitted);
            if prng.chance(1, 40) {
                let (id, chunks) = snapshot_of(&mut restarted);
                restarted = restored(id, &chunks);
            }
            if prng.chance(1, 10) {
                if uninterrupted.digesting().is_none() {
                    uninterrupted.begin_digest();
                }
                uninterrupted.digest_step(prng.below(3_000) as usize);
                restarted.drop_step(prng.below(50) as usize);
            }
        }
        uninterrupted.check();
        assert_same_state(&mut uninterrupted, &mut restarted);
        assert!(uninterrupted.sessions().len() == 2 && 10 < uninterrupted.len());
    }
}

#[test]
fn a_snapshot_taken_while_writes_go_on_is_the_state_at_its_slot() {
    for seed in 0..30 {
        let mut prng = Prng::from_seed(seed ^ 0x51AB);
        let (mut store, mut twin) = (Store::new(OPTIONS), Store::new(OPTIONS));
        let log = random_log(seed, 300);
        let (before, after) = log.split_at(150);
        for entry in before {
            store.apply(entry, None);
            twin.apply(entry, None);
        }
        let id = store.begin_snapshot();
        // Also run a digest, so that both need the same buckets.
        if seed % 2 == 0 {
            store.begin_digest();
        }
        let mut chunks = Vec::new();
        for (index, entry) in after.iter().enumerate() {
            store.apply(entry, None);
            if index == 30 && seed % 3 == 0 {
                flush(&mut store);
                break;
            }
            store.snapshot_step(prng.below(2_000) as usize);
            chunks.extend(store.snapshot_chunk());
        }
        while !store.snapshot_step(1_000) {
            store.drop_step(1);
        }
        chunks.extend(std::iter::from_fn(|| store.snapshot_chunk()));
        store.end_snapshot();
        store.check();
        assert_same_state(&mut restored(id, &chunks), &mut twin);
        while 0 < store.drop_step(10) {}
    }
}

fn flush(store: &mut Store) {
    let timestamp = store.timestamp();
    for _ in 0..2 {
        assert_eq!(call(store, timestamp, 0, &argv("FLUSHALL")), "+OK");
        assert_eq!(call(store, timestamp, 0, &argv("SET after flush")), "+OK");
    }
}

#[test]
fn the_digest_depends_on_the_state_and_not_on_the_order_of_writes() {
    let (mut one, mut other) = (Store::new(OPTIONS), Store::new(OPTIONS));
    for i in 0..500 {
        call(&mut one, Stamp(1), 0, &argv(&format!("SET key{i} {i}")));
        call(&mut other, Stamp(1), 0, &argv(&format!("SET key{} {}", 499 - i, 499 - i)));
    }
    assert_eq!(one.digest(), other.digest());
    let scan = |store: &mut Store| scan_all(store, |cursor| format!("SCAN {cursor}"), |_| ());
    assert_eq!(scan(&mut one), scan(&mut other), "replies are compared too");
    call(&mut one, Stamp(1), 0, &argv("SET key1 x"));
    call(&mut other, Stamp(1), 0, &argv("SET key1 y"));
    assert_ne!(one.digest(), other.digest());
    let before = one.digest();
    tick(&mut one, Stamp(2));
    assert_ne!(one.digest(), before, "the clock decides what is visible");
}

#[test]
fn damaged_snapshots_are_refused_at_every_byte() {
    let mut store = Store::new(OPTIONS);
    for line in ["SET a 1", "SET b 2 PX 99999", "HSET h f v g w", "APPEND c x"] {
        call(&mut store, Stamp(5), 0, &argv(line));
    }
    let (id, chunks) = snapshot_of(&mut store);
    let whole = chunks.concat();
    let load = |bytes: &[u8], step: usize| {
        let mut fresh = Store::new(OPTIONS);
        let mut loading = fresh.loading(id);
        bytes.chunks(step).try_for_each(|chunk| loading.feed(chunk))?;
        fresh.replace(loading)
    };
    for step in [1, 7, 4096] {
        assert_eq!(load(&whole, step), Ok(true), "in chunks of any size");
    }
    for at in 0..whole.len() {
        for bit in [0, 3, 7] {
            let mut damaged = whole.clone();
            damaged[at] ^= 1 << bit;
            assert!(load(&damaged, 64).is_err(), "byte {at}, bit {bit}");
        }
        assert!(load(&whole[..at], 64).is_err(), "cut at {at}");
    }
    let longer = [&whole[..], b"x"].concat();
    assert_eq!(load(&longer, 64), Err(Damage::Trailing { extra: 1 }));
    let other_key = crate::Options { key: crate::HashKey([8; 16]), ..OPTIONS };
    let mut loading = Store::new(other_key).loading(id);
    assert_eq!(loading.feed(&whole), Err(Damage::WrongKey));
    let mut loading = store.loading(SnapshotId { slot: Slot(1), ..id });
    assert!(matches!(loading.feed(&whole), Err(Damage::WrongId { .. })));
}

#[test]
fn an_inspection_counts_what_is_there_and_refuses_damage() {
    let mut store = Store::new(OPTIONS);
    for line in ["SET a 1", "SET b 22 PX 9", "HSET h f v g w", "SET c 333 PX 1"] {
        call(&mut store, Stamp(5), 0, &argv(line));
    }
    let (id, chunks) = snapshot_of(&mut store);
    let mut progress = Vec::new();
    let summary = inspect::snapshot(&chunks, |bytes| progress.push(bytes)).unwrap();
    assert_eq!(summary.header.map(|h| (h.id, h.bits)), Some((id, OPTIONS.bucket_bits)));
    assert_eq!((summary.strings, summary.hashes, summary.fields), (3, 1, 2));
    assert_eq!((summary.deadlines, summary.expired, summary.value_bytes_max), (2, 0, 3));
    assert_eq!((summary.memory, summary.bytes), (store.memory(), chunks.concat().len() as u64));
    assert_eq!(progress, [summary.bytes]);
    for (id, options, fits) in [
        (id, OPTIONS, true),
        (id, crate::Options { bucket_bits: 9, ..OPTIONS }, false),
        (SnapshotId { slot: Slot(1), ..id }, OPTIONS, false),
    ] {
        assert_eq!(inspect::Inspection::of(id, &options).feed(&chunks[0]).is_ok(), fits);
    }
    let mut whole = chunks.concat();
    *whole.last_mut().unwrap() ^= 1;
    assert!(matches!(inspect::snapshot([&whole], |_| {}), Err(Damage::Digest { .. })));
    let cut = whole.len() - 1;
    assert_eq!(inspect::snapshot([&whole[..cut]], |_| {}), Err(Damage::Truncated { at: cut as u64 }));
    assert_eq!(inspect::snapshot([b"an arbitrary file"], |_| {}), Err(Damage::Magic));
}

#[test]
fn the_loader_refuses_randomly_damaged_snapshots_without_a_panic() {
    let mut store = Store::new(OPTIONS);
    for i in 0..50 {
        call(&mut store, Stamp(5), 0, &argv(&format!("HSET h{i} f v g w")));
    }
    let (id, chunks) = snapshot_of(&mut store);
    let whole = chunks.concat();
    let mut prng = Prng::from_seed(11);
    for _ in 0..3_000 {
        let mut damaged = whole.clone();
        for _ in 0..1 + prng.below(4) {
            let at = prng.below(damaged.len() as u64) as usize;
            match prng.below(3) {
                0 => damaged[at] = prng.next_u64() as u8,
                1 => {
                    let end = damaged.len().min(at + prng.below(40) as usize);
                    damaged.drain(at..end);
                }
                _ => damaged.insert(at, 0xFF),
            }
        }
        let mut loading = store.loading(id);
        let fed = damaged.chunks(100).try_for_each(|chunk| loading.feed(chunk));
        assert!(damaged == whole || fed.and_then(|()| Store::new(OPTIONS).replace(loading)).is_err());
    }
}

#[test]
fn an_older_snapshot_does_not_replace_a_newer_state() {
    let mut store = Store::new(OPTIONS);
    call(&mut store, Stamp(5), 0, &argv("SET a 1"));
    let (id, chunks) = snapshot_of(&mut store);
    call(&mut store, Stamp(6), 0, &argv("SET a 2"));
    let mut loading = store.loading(id);
    chunks.iter().for_each(|c| loading.feed(c).unwrap());
    assert_eq!(store.replace(loading), Ok(false));
    assert_eq!(call(&mut store, Stamp(6), 0, &argv("GET a")), "\"2\"");
}

#[test]
fn a_batch_that_comes_twice_takes_effect_once() {
    let mut store = Store::new(OPTIONS);
    let mut body = Vec::new();
    command(&mut body, 0, &argv("INCR n"));
    command(&mut body, 0, &argv("GET n"));
    let mut entry = entry_after(&store, Stamp(1), body);
    let mut replies = Replies::default();
    assert_eq!(store.apply(&entry, Some(&mut replies)), Admission::Applied);
    assert_eq!((&replies.bytes[..], &replies.ends[..]), (&b":1\r\n$1\r\n1\r\n"[..], &[4, 11][..]));
    entry.slot = entry.slot.next();
    let mut again = Replies::default();
    assert_eq!(store.apply(&entry, Some(&mut again)), Admission::Duplicate);
    assert_eq!((again, store.applied()), (Replies::default(), entry.slot));
    assert_eq!(call(&mut store, Stamp(1), 0, &argv("GET n")), "\"1\"");
    let (id, chunks) = snapshot_of(&mut store);
    let mut restored = restored(id, &chunks);
    entry.slot = entry.slot.next();
    assert_eq!(restored.apply(&entry, None), Admission::Duplicate, "a snapshot remembers");
}

#[test]
fn writes_among_reads_and_damaged_batches_do_no_harm() {
    let mut store = Store::new(OPTIONS);
    let (mut body, mut replies) = (Vec::new(), Replies::default());
    command(&mut body, 0, &argv("SET a 1"));
    command(&mut body, 0, &argv("GET a"));
    store.read(&body, &mut replies);
    assert!(replies.bytes.starts_with(b"-ERR command 'SET' writes"));
    assert!(replies.bytes.ends_with(b"$-1\r\n") && replies.ends.len() == 2);
    let mut prng = Prng::from_seed(5);
    for _ in 0..2_000 {
        let mut damaged = Vec::new();
        for _ in 0..4 {
            command(&mut damaged, 0, &argv(&random_command(&mut prng)));
        }
        let at = prng.below(damaged.len() as u64) as usize;
        damaged[at] = prng.next_u64() as u8;
        let mut replies = Replies::default();
        let entry = entry_after(&store, Stamp(1), damaged);
        assert_eq!(store.apply(&entry, Some(&mut replies)), Admission::Applied);
        assert_eq!(replies.ends.last().copied().unwrap_or(0) as usize, replies.bytes.len());
    }
    store.check();
}

#[test]
fn each_entry_purges_a_bounded_number_of_expired_keys() {
    let mut store = Store::new(OPTIONS);
    for i in 0..300 {
        call(&mut store, Stamp(1), 0, &argv(&format!("SET k{i} v PX {}", 10 + i % 7)));
    }
    assert_eq!(store.next_deadline(), Some(Stamp(11)));
    tick(&mut store, Stamp(10));
    assert_eq!(store.len(), 300);
    assert_eq!(call(&mut store, Stamp(100), 0, &argv("DEL nobody")), ":0");
    assert_eq!(store.len(), 300 - 64);
    assert_eq!(call(&mut store, Stamp(100), 0, &argv("EXISTS k0 k1 k2 k299")), ":0");
    assert_eq!(call(&mut store, Stamp(100), 0, &argv("RANDOMKEY")), "nil");
    assert!(store.next_deadline() < Some(Stamp(100)), "an entry is still due");
    tick(&mut store, Stamp(100));
    assert_eq!((store.len(), store.memory(), store.next_deadline()), (0, 0, None));
    store.check();
}

#[test]
fn randomkey_is_uniform_with_few_and_with_many_keys() {
    // Tests fewer keys than buckets, about as many, and several per bucket. Every eighth key is invisible.
    for keys in [8, 64, 800] {
        let mut store = Store::new(OPTIONS);
        for i in 0..keys {
            let expiry = if i % 8 == 7 { "PX 10" } else { "PX 1000" };
            call(&mut store, Stamp(1), 0, &argv(&format!("SET k{i} v {expiry}")));
        }
        tick(&mut store, Stamp(20));
        let (rounds, visible) = (keys * 100, keys * 7 / 8);
        let mut counts = std::collections::BTreeMap::<String, usize>::new();
        for _ in 0..rounds {
            *counts.entry(call(&mut store, Stamp(20), 0, &argv("RANDOMKEY"))).or_default() += 1;
        }
        assert_eq!(counts.len(), visible, "each comes, and none that is expired");
        let (mean, most, least) =
            (rounds / visible, *counts.values().max().unwrap(), *counts.values().min().unwrap());
        // The seed is fixed. These bounds allow five standard deviations of a fair draw.
        assert!(
            most < mean * 17 / 10 && mean * 4 / 10 < least,
            "{keys} keys: {least} to {most}, on average {mean}"
        );
    }
}

/// Follows a scan cursor to its end, and returns everything that the scan returned.
fn scan_all(
    store: &mut Store,
    call_of: impl Fn(&str) -> String,
    mut between: impl FnMut(&mut Store),
) -> Vec<String> {
    let (mut cursor, mut found) = ("0".to_string(), Vec::new());
    loop {
        let (mut body, mut replies) = (Vec::new(), Replies::default());
        command(&mut body, 0, &argv(&call_of(&cursor)));
        store.read(&body, &mut replies);
        let (text, _) = render(&replies.bytes).unwrap();
        let (next, rest) = text[2..].split_once("\" [").unwrap();
        found.extend(rest.trim_end_matches("]]").split_whitespace().map(|w| w.trim_matches('"').to_string()));
        if next == "0" {
            return found;
        }
        cursor = next.to_string();
        between(store);
    }
}

#[test]
fn scan_resumes_within_a_long_bucket_from_level_4_on() {
    for level in [3, 4] {
        let mut store =
            Store::new(crate::Options { bucket_bits: 1, ..OPTIONS }).starting_at(level, Default::default());
        let keys: BTreeSet<_> = (0..2000).map(|i| format!("k{i}")).collect();
        keys.iter().for_each(|key| _ = call(&mut store, Stamp(1), 0, &argv(&format!("SET {key} v"))));
        let mut calls = 1;
        let mut found = scan_all(&mut store, |cursor| format!("SCAN {cursor}"), |_| calls += 1);
        found.sort();
        assert_eq!(found, Vec::from_iter(keys));
        assert!(if level == 3 { calls == 2 } else { 100 < calls }, "{calls} calls");
    }
}

#[test]
fn a_scan_returns_everything_that_exists_from_its_start_to_its_end() {
    let mut prng = Prng::from_seed(2);
    let mut store = Store::new(OPTIONS);
    for i in 0..500 {
        call(&mut store, Stamp(1), 0, &argv(&format!("SET stays{i} v")));
        call(&mut store, Stamp(1), 0, &argv(&format!("HSET h stays{i} v goes{i} v")));
    }
    let mut churn = |store: &mut Store| {
        for _ in 0..20 {
            let number = prng.below(1_000);
            for line in [format!("SET comes{number} v"), format!("DEL comes{}", prng.below(1_000))] {
                call(store, Stamp(1), 0, &argv(&line));
            }
            for line in
                [format!("HSET h comes{number} v"), format!("HDEL h goes{number} comes{}", number / 2)]
            {
                call(store, Stamp(1), 0, &argv(&line));
            }
        }
    };
    let expected: BTreeSet<_> = (0..500).map(|i| format!("stays{i}")).collect();
    let keys: BTreeSet<_> =
        scan_all(&mut store, |c| format!("SCAN {c} MATCH stays* COUNT 7"), &mut churn).into_iter().collect();
    assert_eq!(keys, expected);
    let fields: BTreeSet<_> =
        scan_all(&mut store, |c| format!("HSCAN h {c} MATCH stays*"), &mut churn).into_iter().collect();
    assert!(expected.is_subset(&fields) && fields.len() == 501, "the fields, and one value");
}

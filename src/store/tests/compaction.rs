//! Tests *purges*, the log entries that erase the remains of deleted data: what they erase, and what they
//! wait for. A *compaction* here is a series of purges until nothing remains.
//!
//! A *separator* is a key in an inner page of a collection's tree. It may still hold the name or score of a
//! removed member, so from feature level 6 on a purge renews it. `CAPACITY` is level 5. Deleted data in these
//! tests contains the word "gone".

use super::support::{ORIGIN, ask, entry_after, keyspace, load, store_at, tick};
use super::transactions::snapshot;
use crate::Store;
use crate::table::collection::Key;
use quorate_core::base::{Prng, Stamp, level};
use quorate_core::limits::BULK_BYTES_MAX;
use quorate_core::wire::Entry;
use quorate_core::wire::compaction::Marker;
use quorate_resp::blob::GRACE_MS;

/// Applies one purge entry.
fn purge(store: &mut Store) {
    let batch = Marker::Purge.batch(ORIGIN, store.applied().0 + 1);
    let (origin, sequence, min_pending) = (batch.origin, batch.sequence, batch.min_pending);
    store.apply(
        &Entry { origin, sequence, min_pending, ..entry_after(store, store.timestamp(), Vec::new()) },
        None,
    );
}

/// Purges until nothing remains. After each purge but the last, calls `between` with what the compaction
/// waits for.
fn compact(store: &mut Store, mut between: impl FnMut(&mut Store, &str)) {
    purge(store);
    let mut remains = keyspace(store).remains(true);
    for _ in 0..10_000 {
        let Err(awaited) = keyspace(store).finish_purge(&mut remains) else { return store.check() };
        between(store, awaited);
        purge(store);
    }
    panic!("the compaction does not end");
}

/// Whether a snapshot of the store contains these bytes.
fn has(store: &mut Store, bytes: &[u8]) -> bool {
    snapshot(store).windows(bytes.len()).any(|window| window == bytes)
}

/// Long names make a tree of three levels from few members.
fn member(at: u64) -> String {
    format!(
        "{:03}{}{}{at:05}",
        at / 20,
        if (at / 20).is_multiple_of(2) { "gone" } else { "kept" },
        "-".repeat(200)
    )
}

/// A sorted set of which every other run of members was removed.
fn thinned(level: u64) -> Store {
    let mut store = store_at(level);
    (0..3000).for_each(|at| _ = ask(&mut store, &format!("ZADD z 0 {}", member(at * 7 % 3000))));
    (0..3000)
        .map(member)
        .filter(|it| it.contains("gone"))
        .for_each(|it| _ = ask(&mut store, &format!("ZREM z {it}")));
    assert!(has(&mut store, b"gone"));
    store
}

#[test]
fn a_renewed_separator_lies_between_the_old_one_and_the_first_key() {
    let names: [&[u8]; 6] = [b"", b"a", b"ab", b"abc", b"ac", b"b"];
    let keys = Vec::from_iter((0..2).flat_map(|order| names.map(|name| Key::new(order, name))));
    for (at, old) in keys.iter().enumerate() {
        for first in &keys[at..] {
            let new = old.toward(*first);
            assert!(*old <= new && new <= *first && new.name.len() <= old.name.len(), "{old:?} {first:?}");
            assert!(new.order == first.order && first.name.starts_with(new.name), "{old:?} {first:?}");
        }
    }
}

/// Writes, copies and renames between the purges must not make the compaction miss a separator with a removed
/// name.
#[test]
fn no_write_between_the_steps_hides_a_separator() {
    for seed in 0..4 {
        let (mut store, prng, mut steps) = (thinned(level::NEWEST), &mut Prng::from_seed(seed), 0);
        let mut kept =
            std::collections::BTreeSet::from_iter((0..3000).map(member).filter(|it| it.contains("kept")));
        compact(&mut store, |store, _| {
            steps += 1;
            let (first, adds) = (prng.below(3000), prng.below(2) == 0);
            for name in (first..first + 60).map(|at| member(at).replace("gone", "late")) {
                ask(store, &if adds { format!("ZADD z 0 {name}") } else { format!("ZREM z {name}") });
                _ = if adds { kept.insert(name) } else { kept.remove(&name) };
            }
            if steps == 3 + seed {
                ["COPY z other", "RENAME z moved", "RENAME other z"].iter().for_each(|it| _ = ask(store, it));
            }
        });
        assert!(10 < steps && !has(&mut store, b"gone"), "seed {seed}");
        for (rank, name) in kept.iter().enumerate() {
            assert_eq!(ask(&mut store, &format!("ZRANK z {name}")), format!(":{rank}"));
        }
    }
}

#[test]
fn a_replica_that_loads_a_snapshot_continues_the_same_pass() {
    let mut store = thinned(level::NEWEST);
    (0..3).for_each(|_| purge(&mut store));
    let id = store.begin_snapshot();
    store.end_snapshot();
    let mut other = load(id, [snapshot(&mut store)]);
    while has(&mut store, b"gone") {
        [&mut store, &mut other].into_iter().for_each(purge);
        assert_eq!(store.digest(), other.digest());
    }
}

#[test]
fn the_scores_of_removed_members_are_erased() {
    let mut store = store_at(level::NEWEST);
    (0..2000).for_each(|at| _ = ask(&mut store, &format!("ZADD z {at}.123 m{at}")));
    (0..2000).filter(|at| at % 3 != 0).for_each(|at| _ = ask(&mut store, &format!("ZREM z m{at}")));
    let order = |at: i32| (format!("{at}.123").parse::<f64>().unwrap().to_bits() | 1 << 63).to_le_bytes();
    let removed = std::collections::BTreeSet::from_iter((0..2000).filter(|at| at % 3 != 0).map(order));
    let has_score = |store: &mut Store| snapshot(store).windows(8).any(|window| removed.contains(window));
    assert!(has_score(&mut store));
    compact(&mut store, |_, _| ());
    assert!(!has_score(&mut store));
}

#[test]
fn below_level_6_separators_stay_and_are_reported() {
    let mut store = thinned(level::V5);
    let memory = store.memory();
    compact(&mut store, |_, awaited| panic!("{awaited}"));
    assert!(store.memory() == memory && keyspace(&mut store).has_unerasable_remains());
    ask(&mut store, "DEL z");
    compact(&mut store, |_, _| ());
    assert!(!keyspace(&mut store).has_unerasable_remains() && !has(&mut store, b"gone"));
}

/// `a` and `b` share a chunk, and "gone" is appended only to `a`. After `a` is deleted, those bytes are
/// erased once the grace period for its readers has passed.
#[test]
fn the_dead_end_of_a_shared_chunk_goes_once_its_readers_have_had_their_time() {
    let mut store = store_at(level::NEWEST);
    for line in [&format!("SETRANGE a {BULK_BYTES_MAX} kept"), "COPY a b", "APPEND a gone", "DEL a"] {
        ask(&mut store, line);
    }
    let mut waits = 0;
    compact(&mut store, |store, awaited| {
        assert!(awaited.contains("reads a deleted large value") && has(store, b"gone"));
        waits += 1;
        tick(store, Stamp(store.timestamp().0 + GRACE_MS / 2));
    });
    assert!(waits == 2 && !has(&mut store, b"gone"));
    assert_eq!(ask(&mut store, "APPEND b more"), format!(":{}", BULK_BYTES_MAX + 8));
    assert!(has(&mut store, b"keptmore"));
}

#[test]
fn a_compaction_waits_for_more_expired_keys_than_one_entry_deletes() {
    let mut store = store_at(level::NEWEST);
    (0..10_000).for_each(|at| _ = ask(&mut store, &format!("SET gone{at} 1 PX 5")));
    tick(&mut store, Stamp(10));
    compact(&mut store, |_, _| ());
    assert!(!has(&mut store, b"gone"));
}

//! Tests saving search indexes and loading them after a restart.

use super::planner::{definitions, search, write};
use super::{ask, blob, keyspace, store_with};
use crate::commands::search::BatchKind;
use crate::tests::transactions::{batch_of, restore, snapshot};
use crate::{IndexHold, SavedIndex, Store};
use quorate_core::base::hex::{from_hex, to_hex};
use quorate_core::base::{Prng, Slot};

/// Enough keys for a vector graph, although half of the vectors are duplicates.
const KEYS: u64 = 5400;

/// Builds the indexes and their graphs to the end, and returns the number of steps.
fn finish_indexing(store: &mut Store) -> usize {
    std::iter::from_fn(|| (keyspace(store).index_step() || keyspace(store).graph_step()).then_some(()))
        .count()
}

/// Saves all indexes, and returns the contents of their files.
fn files(store: &mut Store) -> Vec<Vec<u8>> {
    let ids = keyspace(store).index_ids();
    ids.iter().for_each(|id| keyspace(store).forget_saved_indexes(Some(*id)));
    let images = std::iter::from_fn(|| keyspace(store).index_image(true));
    let written = |image: crate::IndexImage| {
        let mut file = Vec::new();
        image.write(Slot(7), &mut file).unwrap();
        file
    };
    images.map(written).collect()
}

/// A store that has started from the snapshot `state` and these index files.
fn restarted(state: &[u8], files: &[Vec<u8>]) -> Store {
    let mut store = restore(state);
    keyspace(&mut store).hold_indexes(IndexHold::Replaying);
    files.iter().for_each(|file| keyspace(&mut store).adopt_index(SavedIndex::read(&mut &file[..]).unwrap()));
    keyspace(&mut store).hold_indexes(IndexHold::None);
    store
}

fn filled(prng: &mut Prng) -> Store {
    let [h, j] = definitions("HNSW");
    let mut store = store_with(&[&h, &j]);
    (0..KEYS).for_each(|key| _ = ask(&mut store, &write(prng, key)));
    finish_indexing(&mut store);
    assert!(
        keyspace(&mut store).state.local.search.indexes[&b"h"[..]].vectors(8).unwrap().has_useful_graph()
    );
    store
}

fn change(store: &mut Store, prng: &mut Prng, count: usize) {
    for _ in 0..count {
        let key = prng.below(KEYS + 100);
        let line = match prng.below(10) {
            0 => format!("PEXPIRE h{key} 500000"),
            1 => format!("SET j{key} string"),
            2 => format!("HSET h{key} n invalid"),
            _ => write(prng, key),
        };
        ask(store, &line);
    }
}

#[test]
fn an_index_that_is_older_or_newer_than_the_state_gives_the_replies_of_a_new_one() {
    let prng = &mut Prng::from_seed(1);
    let store = &mut filled(prng);
    let (old_files, old_state) = (files(store), snapshot(store));
    change(store, prng, 100);
    while keyspace(store).index_step() {}
    let (new_files, new_state) = (files(store), snapshot(store));
    assert_eq!([old_files.len(), new_files.len()], [2; 2]);
    for (state, files) in [(&new_state, &old_files), (&old_state, &new_files), (&new_state, &new_files)] {
        let mut pair = [restarted(state, files), restore(state)];
        // Write while the scan of the keys is still in progress.
        for seed in 0..5 {
            pair.iter_mut().for_each(|store| change(store, &mut Prng::from_seed(seed), 5));
            pair.iter_mut().for_each(|store| _ = keyspace(store).index_step());
        }
        let [loaded, built] = pair.each_mut().map(finish_indexing);
        assert!(5 * loaded < built, "{loaded} steps against {built}");
        pair.iter_mut().for_each(|store| keyspace(store).state.local.search.is_compared = true);
        for line in (0..200).map(|_| search(prng)).chain(["FT.INFO h".into(), "FT.INFO j".into()]) {
            assert_eq!(ask(&mut pair[0], &line), ask(&mut pair[1], &line), "{line}");
        }
        assert_eq!(pair[0].memory(), pair[1].memory());
    }
}

#[test]
fn writes_during_a_save_do_not_reach_its_file() {
    let prng = &mut Prng::from_seed(5);
    let store = &mut filled(prng);
    let expected = files(store).remove(0);
    let id = keyspace(store).index_ids()[0];
    keyspace(store).forget_saved_indexes(Some(id));
    let image = keyspace(store).index_image(true).unwrap();
    change(store, prng, 100);
    while keyspace(store).index_step() {}
    let mut file = Vec::new();
    image.write(Slot(7), &mut file).unwrap();
    assert!(file == expected);
}

#[test]
fn a_loaded_graph_serves_at_once() {
    let store = &mut filled(&mut Prng::from_seed(2));
    let loaded = &mut restarted(&snapshot(store), &files(store));
    let line = format!(r#"FT.SEARCH h "*=>[KNN 10 @v $q]" PARAMS 2 q {}"#, blob(&[0.3, 0.1, -0.2, 0.5, 0.2]));
    let body = batch_of(&[&line]);
    while !keyspace(loaded).prepare(&body, BatchKind::Read).is_ready {}
    assert_eq!(keyspace(loaded).state.local.search.read_method(), "graph");
    assert_eq!(ask(loaded, &line), ask(store, &line));
}

#[test]
fn any_damage_is_found() {
    let prng = &mut Prng::from_seed(3);
    let file = files(&mut filled(prng)).remove(0);
    for round in 0..60 {
        let (mut damaged, at) = (
            file.clone(),
            if round < 20 { file.len() - 1 - round } else { prng.below(file.len() as u64) as usize },
        );
        if round % 3 == 0 {
            damaged.truncate(at)
        } else {
            damaged[at] ^= 1 << prng.below(8)
        }
        assert!(SavedIndex::read(&mut &damaged[..]).is_err(), "at {at}");
    }
}

#[test]
fn after_an_erasure_no_file_has_a_deleted_word_key_or_vector() {
    let store = &mut filled(&mut Prng::from_seed(4));
    let vector = [0.31, 0.12, -0.23, 0.54, 0.25];
    ask(store, &format!("HSET h-secret t secrets g secret u secret v {}", blob(&vector)));
    finish_indexing(store);
    let quantizer = keyspace(store).state.local.search.indexes[&b"h"[..]].vectors(8).unwrap().quantizer();
    let code = quantizer.encode(vector.map(f64::from).into());
    let has = |store: &mut Store| {
        [&b"secret"[..], &code].map(|it| memchr::memmem::find(&files(store).concat(), it).is_some())
    };
    assert_eq!(has(store), [true, true]);
    ask(store, "DEL h-secret");
    finish_indexing(store);
    assert_eq!(has(store), [false, true]);
    keyspace(store).forget_saved_indexes(None);
    assert_eq!(files(store).len(), 1, "only the other index is clean");
    finish_indexing(store);
    assert_eq!((has(store), files(store).len()), ([false, false], 2));
}

/// The saved bytes must match the fixture. A change of the format needs a new magic number in the file's
/// header.
#[test]
fn the_format_stays() {
    let store = &mut store_with(&[
        "FT.CREATE i SCHEMA t TEXT g TAG n NUMERIC v VECTOR FLAT 6 TYPE FLOAT32 DIM 5 DISTANCE_METRIC COSINE",
        &format!(r#"HSET a t "The dogs" g x,Y n 1.5 v {}"#, blob(&[1.0, 2.0, 3.0, -4.0, 0.5])),
    ]);
    finish_indexing(store);
    keyspace(store).state.local.search.indexes.values_mut().for_each(|index| index.unsaved_work = usize::MAX);
    let current = include_str!("saved-2.hex").trim();
    assert_eq!(to_hex(&files(store)[0]), current);
    let upgraded = &mut restarted(&snapshot(store), &[from_hex(include_str!("saved.hex").trim()).unwrap()]);
    finish_indexing(upgraded);
    let index = keyspace(upgraded).state.local.search.indexes.values_mut().next().unwrap();
    assert_eq!(std::mem::replace(&mut index.unsaved_work, usize::MAX), 0, "nothing was indexed again");
    assert_eq!(to_hex(&files(upgraded)[0]), current);
}

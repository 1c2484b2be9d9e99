//! Tests the searches, HNSW graph builds and deletions that run in bounded steps.
//!
//! `prepare` does one step of a search before it runs. `index_step` and `graph_step` do one step of building
//! the indexes and their graphs, and return false when nothing is left. A store that was just restored from a
//! snapshot has no graph, so its searches are exact.

use super::{ask, blob, keys, keyspace, store_with};
use crate::Store;
use crate::commands::search::BatchKind;
use crate::tests::support::entry_after;
use crate::tests::transactions::{batch_of, restore, snapshot};
use quorate_core::base::{Prng, Stamp};
use quorate_core::machine::{Applier, StateMachine};
use std::borrow::BorrowMut;

const COUNT: u64 = 1200;

fn point(prng: &mut Prng) -> String {
    blob(&[(); 4].map(|()| prng.below(2000) as f32 / 100.0 - 10.0))
}

fn write(store: &mut Store, prng: &mut Prng, key: u64) {
    let text = "dog ".repeat(1 + prng.below(5) as usize) + &"cat ".repeat(prng.below(3) as usize);
    ask(store, &format!(r#"HSET k{key} t "{text}" n {} v {}"#, prng.below(1000), point(prng)));
}

pub(super) fn filled(metric: &str, prng: &mut Prng) -> Store {
    let options = format!("TYPE FLOAT32 DIM 4 DISTANCE_METRIC {metric} M 8 EF_CONSTRUCTION 32");
    let mut store = store_with(&[&format!("FT.CREATE i SCHEMA t TEXT n NUMERIC v VECTOR HNSW 10 {options}")]);
    (0..COUNT).for_each(|key| write(&mut store, prng, key));
    store
}

/// The number of all rows, and of the deleted ones that the graph still has.
fn rows(store: &mut Store) -> (u64, u64) {
    let layout = &keyspace(store).state.local.search.indexes[&b"i"[..]].vectors(2).unwrap().layout;
    (layout.end.into(), layout.deleted.len())
}

#[test]
fn a_search_in_steps_sees_the_writes_between_them() {
    let prng = &mut Prng::from_seed(3);
    let mut store = filled("L2", prng);
    keyspace(&mut store).state.local.search.is_compared = true;
    // Posting lists cannot answer this filter, so every document is tested.
    let (filter, point) = (format!("(dog | cat | *og | %cot%) {}", "-'cat dog' ".repeat(20)), point(prng));
    for search in [
        format!(r#"FT.SEARCH i "{filter}=>[KNN 10 @v $q]" NOCONTENT DIALECT 2 PARAMS 2 q {point}"#),
        format!(r#"FT.SEARCH i "{filter}" NOCONTENT DIALECT 2 SORTBY n"#),
        format!(r#"FT.SEARCH i "{filter}" NOCONTENT DIALECT 2"#),
    ] {
        for deleted in [3, 90] {
            let best = keys(&ask(&mut store, &format!("{search} LIMIT 0 {deleted}"))).1;
            let (body, mut steps) = (batch_of(&[&search]), 0);
            while !keyspace(&mut store).prepare(&body, BatchKind::Read).is_ready {
                let key = prng.below(COUNT + 50);
                write(&mut store, prng, key);
                steps += 1;
            }
            assert!(3 < steps, "{steps}");
            ask(&mut store, &format!("DEL {}", best.join(" ")));
            // The second search has no prepared job.
            assert_eq!(ask(&mut store, &search), ask(&mut store, &search));
        }
    }
}

#[test]
fn a_graph_finds_most_neighbours_and_every_new_vector() {
    for metric in ["L2", "IP"] {
        let prng = &mut Prng::from_seed(4);
        let mut store = filled(metric, prng);
        while keyspace(&mut store).index_step() || keyspace(&mut store).graph_step() {}
        let (mut exact, mut found) = (restore(&snapshot(&mut store)), 0);
        let knn = |filter: &str, point: &str| {
            format!(r#"FT.SEARCH i "{filter}=>[KNN 10 @v $q]" NOCONTENT PARAMS 2 q {point}"#)
        };
        for _ in 0..20 {
            let search = knn("*", &point(prng));
            let body = batch_of(&[&search]);
            while !keyspace(&mut store).prepare(&body, BatchKind::Read).is_ready {}
            assert_eq!(keyspace(&mut store).state.local.search.read_method(), "graph");
            let truth = keys(&ask(&mut exact, &search)).1;
            found += keys(&ask(&mut store, &search)).1.iter().filter(|key| truth.contains(key)).count();
        }
        assert!(190 <= found, "{metric}: {found} of 200");
        let rare = knn("@n:[0 20]", &point(prng));
        assert_eq!(ask(&mut store, &rare), ask(&mut exact, &rare));
        let far = blob(&[50.0; 4]);
        ask(&mut store, &format!("HSET k7 v {far}"));
        assert_eq!(keys(&ask(&mut store, &knn("*", &far))).1[0], "k7");
        (0..COUNT * 2 / 3).for_each(|key| _ = ask(&mut store, &format!("DEL k{key}")));
        while keyspace(&mut store).index_step() || keyspace(&mut store).graph_step() {}
        assert_eq!(rows(&mut store).1, 0, "the deleted rows are free");
    }
}

#[test]
fn a_graph_keeps_its_recall_while_all_vectors_are_replaced() {
    let prng = &mut Prng::from_seed(8);
    let mut store = filled("L2", prng);
    for key in (0..COUNT).cycle().take(5 * COUNT as usize) {
        ask(&mut store, &format!("HSET k{key} v {}", point(prng)));
        while keyspace(&mut store).index_step() || keyspace(&mut store).graph_step() {}
    }
    assert!(rows(&mut store).0 < COUNT * 9 / 8, "the rows are reused");
    let mut exact = restore(&snapshot(&mut store));
    let equal = (0..200).filter(|_| {
        let search = format!(r#"FT.SEARCH i "*=>[KNN 10 @v $q]" PARAMS 2 q {}"#, point(prng));
        let body = batch_of(&[&search]);
        while !keyspace(&mut store).prepare(&body, BatchKind::Read).is_ready {}
        assert_eq!(keyspace(&mut store).state.local.search.read_method(), "graph");
        ask(&mut store, &search) == ask(&mut exact, &search)
    });
    let equal = equal.count();
    assert!(190 <= equal, "{equal} of 200 replies are exact");
}

#[test]
fn documents_are_deleted_in_steps_unless_a_command_follows() {
    for (commands, has_work, left) in
        [(&["FT.DROPINDEX i DD"][..], true, 0), (&["FT.DROPINDEX i DD", "HSET k1 a b"], false, 1)]
    {
        let mut store = filled("L2", &mut Prng::from_seed(5));
        let entry = entry_after(&store, Stamp(0), batch_of(commands));
        let applier: &mut Applier<crate::Keyspace> = store.borrow_mut();
        applier.apply(&entry, None);
        assert_eq!(keyspace(&mut store).has_work(), has_work);
        assert_eq!(ask(&mut store, "DBSIZE"), format!(":{left}"));
        store.check();
    }
}

#[test]
fn a_fixed_point_graph_finds_near_duplicates_and_changes_no_distance() {
    let prng = &mut Prng::from_seed(8);
    let mut near = |center: &[f32; 130], spread: f32| {
        center.map(|value| value + spread * (prng.below(2001) as f32 / 1000.0 - 1.0).powi(3))
    };
    let centers = [(); 60].map(|()| near(&[0.0; 130], 1.0));
    let options = "TYPE FLOAT32 DIM 130 DISTANCE_METRIC COSINE EF_CONSTRUCTION 64";
    let mut store = store_with(&[&format!("FT.CREATE i SCHEMA v VECTOR HNSW 8 {options}")]);
    for (key, center) in (0..COUNT).zip(centers.iter().cycle()) {
        ask(&mut store, &format!("HSET k{key} v {}", blob(&near(center, 0.005))));
    }
    let search = |store: &mut Store, k: u64, center: &[f32; 130]| {
        let query = format!(r#""*=>[KNN {k} @v $q AS d]" RETURN 1 d LIMIT 0 {k}"#);
        ask(store, &format!("FT.SEARCH i {query} PARAMS 2 q {}", blob(center)))
    };
    let replies = |store: &mut Store| {
        [3, COUNT].map(|k| Vec::from_iter(centers[..5].iter().map(|center| search(store, k, center))))
    };
    while keyspace(&mut store).index_step() {}
    let exact = replies(&mut store);
    assert!(exact[0][0].starts_with("[:3 "), "{}", exact[0][0]);
    assert!(keyspace(&mut store).graph_step());
    while keyspace(&mut store).graph_step() {}
    assert!(replies(&mut store) == exact);
}

#[test]
fn equal_vectors_hide_neither_other_vectors_nor_each_other() {
    let prng = &mut Prng::from_seed(9);
    let mut normal = || (0..6).map(|_| prng.below(2001) as f32 / 1000.0 - 1.0).sum::<f32>();
    let points = Vec::from_iter((0..COUNT).map(|_| blob(&[(); 32].map(|()| normal()))));
    let create = "FT.CREATE i SCHEMA t TEXT n NUMERIC v VECTOR HNSW 6 TYPE FLOAT32 DIM 32 DISTANCE_METRIC L2";
    let (store, zeros) = (&mut store_with(&[create]), &blob(&[0.0; 32]));
    (0..COUNT).for_each(|key| _ = ask(store, &format!("HSET z{key} v {zeros}")));
    let finish_indexing =
        |store: &mut Store| while keyspace(store).index_step() || keyspace(store).graph_step() {};
    finish_indexing(store);
    points.iter().enumerate().for_each(|(key, point)| _ = ask(store, &format!("HSET k{key} v {point}")));
    finish_indexing(store);
    let nearest = |store: &mut Store, k: usize, point: &str| {
        let search = format!(r#"FT.SEARCH i "*=>[KNN {k} @v $q]" NOCONTENT PARAMS 2 q {point}"#);
        let body = batch_of(&[&search]);
        while !keyspace(store).prepare(&body, BatchKind::Read).is_ready {}
        assert_eq!(keyspace(store).state.local.search.read_method(), "graph");
        keys(&ask(store, &search)).1
    };
    let found =
        (0..300).filter(|key| nearest(store, 1, &points[4 * key]) == [format!("k{}", 4 * key)]).count();
    assert!(299 <= found, "{found} of 300");
    // The first of the equal vectors is the one in the graph.
    for (deleted, expected) in [("none", ["z0", "z1"]), ("z0", ["z1", "z10"]), ("z1199 z1", ["z10", "z100"])]
    {
        ask(store, &format!("DEL {deleted}"));
        assert_eq!(nearest(store, 2, zeros), expected);
        finish_indexing(store);
        assert_eq!(nearest(store, 2, zeros), expected);
    }
}

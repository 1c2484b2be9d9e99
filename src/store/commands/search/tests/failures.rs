//! Tests the recovery from panics while indexing and searching. The search code calls `inject` at named
//! sites, and it panics at the one that `FAULT` selects.
//!
//! `index_step` and `graph_step` do one step of building the indexes and their HNSW graphs, and return false
//! when nothing is left.

use super::steps::filled;
use super::{ask, blob, keys, keyspace, store_with};
use crate::commands::search::BatchKind;
use crate::tests::transactions::{batch_of, restore, snapshot};
use quorate_core::base::Prng;
use std::cell::Cell;

thread_local! {
    /// The site that panics, and the prefix of the keys for which it does.
    static FAULT: Cell<(&'static str, &'static str)> = const { Cell::new(("", "")) };
}

pub(crate) fn inject(site: &str, key: &[u8]) {
    let (faulty, prefix) = FAULT.get();
    if site == faulty && key.starts_with(prefix.as_bytes()) {
        assert!(crate::is_panic_contained());
        panic!("injected");
    }
}

const LINES: &[&str] =
    &["FT.CREATE i SCHEMA t TEXT n NUMERIC", "HSET a t dog", r#"HSET bad t "dog cat""#, "HSET c t dog"];

#[test]
fn a_panic_while_indexing_fails_one_document_until_it_changes() {
    for site in ["read", "insert"] {
        FAULT.set((site, "bad"));
        let mut store = store_with(LINES);
        while keyspace(&mut store).index_step() {}
        let search = "FT.SEARCH i dog|cat WITHSCORES";
        assert_eq!(ask(&mut store, search), ask(&mut store_with(&[LINES[0], LINES[1], LINES[3]]), search));
        let info = ask(&mut store, "FT.INFO i");
        for part in
            ["+num_docs :2 +num_terms :1 +hash_indexing_failures :1", "internal error;", r#"error key "bad""#]
        {
            assert!(info.contains(part), "{site}: {info}");
        }
        FAULT.take();
        ask(&mut store, "HSET bad n 1");
        assert_eq!(ask(&mut store, "FT.SEARCH i cat NOCONTENT"), r#"[:1 "bad"]"#);
    }
}

#[test]
fn a_replica_whose_index_fails_deletes_the_same_documents() {
    let digests =
        [("", "[:32]"), ("bad", "[:31]"), ("k", "-ERR the search failed")].map(|(prefix, expected)| {
            FAULT.set((if prefix.is_empty() { "" } else { "insert" }, prefix));
            let mut store = store_with(LINES);
            (0..30).for_each(|key| _ = ask(&mut store, &format!("HSET k{key} t dog")));
            ask(&mut store, "HSET k0 n invalid");
            assert!(ask(&mut store, "FT.SEARCH i * LIMIT 0 0").starts_with(expected), "{prefix}");
            assert_eq!(ask(&mut store, "FT.DROPINDEX i DD"), "+OK");
            assert_eq!(ask(&mut store, "KEYS *"), r#"["k0"]"#);
            store.digest()
        });
    assert_eq!(digests, [digests[0]; 3]);
}

#[test]
fn a_panic_while_searching_fails_that_search() {
    let (mut store, search) = (store_with(LINES), "FT.SEARCH i cat NOCONTENT");
    let before = ask(&mut store, "FT.INFO i");
    FAULT.set(("search", ""));
    let body = batch_of(&[search]);
    while !keyspace(&mut store).prepare(&body, BatchKind::Read).is_ready {}
    assert!(ask(&mut store, search).starts_with("-ERR the search failed with an internal error"));
    FAULT.take();
    assert_eq!(ask(&mut store, search), r#"[:1 "bad"]"#);
    assert!(ask(&mut store, "FT.INFO i").contains("+failed searches :1"));
    keyspace(&mut store).state.local.search.is_compared = true;
    assert_eq!(ask(&mut store, "FT.INFO i"), before);
}

#[test]
fn a_field_whose_graph_panics_is_searched_exactly() {
    for insertions in [10, 700] {
        let mut store = filled("L2", &mut Prng::from_seed(6));
        while keyspace(&mut store).index_step() {}
        (0..insertions).for_each(|_| assert!(keyspace(&mut store).graph_step()));
        FAULT.set(("graph", ""));
        let search = format!(r#"FT.SEARCH i "*=>[KNN 5 @v $q]" NOCONTENT PARAMS 2 q {}"#, blob(&[1.0; 4]));
        let exact = ask(&mut restore(&snapshot(&mut store)), &search);
        assert_eq!(ask(&mut store, &search), exact);
        while keyspace(&mut store).graph_step() {}
        assert_eq!(ask(&mut store, &search), exact);
        assert!(ask(&mut store, "FT.INFO i").contains("+failed graphs :1"));
        FAULT.take();
    }
}

#[test]
fn a_graph_takes_extreme_vectors_and_parameters() {
    let values = [f32::MAX, -1e15, 0.0, 1e15, 1e-45, 1.0];
    for metric in ["L2", "IP", "COSINE"] {
        let options = format!("DISTANCE_METRIC {metric} M 2 EF_CONSTRUCTION 1 INITIAL_CAP {}", u64::MAX);
        let mut store =
            store_with(&[&format!("FT.CREATE i SCHEMA v VECTOR HNSW 12 TYPE FLOAT32 DIM 2 {options}")]);
        let finite = (0..1600).map(|n| [values[n % 6], values[n / 6 % 6]]);
        for (key, vector) in finite.chain([[f32::NAN, 0.0], [f32::INFINITY, 0.0]]).enumerate() {
            ask(&mut store, &format!("HSET {key} v {}", blob(&vector)));
        }
        while keyspace(&mut store).index_step() || keyspace(&mut store).graph_step() {}
        for query in values.windows(2) {
            let search = format!(r#"FT.SEARCH i "*=>[KNN 5 @v $q]" NOCONTENT PARAMS 2 q {}"#, blob(query));
            assert_eq!(keys(&ask(&mut store, &search)).1.len(), 5);
        }
        let info = ask(&mut store, "FT.INFO i");
        assert!(info.contains("+hash_indexing_failures :2") && !info.contains("internal"), "{info}");
    }
}

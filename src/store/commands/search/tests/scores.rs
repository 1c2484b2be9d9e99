//! Tests search scores and the order of results. The numbers in the first two tests are those that the tests
//! of RediSearch 8.2 assert.
//!
//! `store_with` makes a store at the newest feature level, and `old_store_with` one at level 3.

use super::{ask, blob, keys, old_store_with, run_all, store_with};
use crate::Store;

fn search(store: &mut Store, query: &str, options: &str) -> Vec<String> {
    keys(&ask(store, &format!(r#"FT.SEARCH i "{query}" NOCONTENT DIALECT 2 {options}"#))).1
}

#[track_caller]
fn assert_scores(store: &mut Store, query: &str, expected: &[(&str, f64)], tolerance: f64) {
    let found = search(store, query, "WITHSCORES");
    assert_eq!(found.len(), 2 * expected.len(), "{query}: {found:?}");
    for (pair, (key, score)) in found.chunks(2).zip(expected) {
        let error = pair[1].parse::<f64>().unwrap() - score;
        assert!(pair[0] == *key && error.abs() <= tolerance, "{query}: {found:?}, not {expected:?}");
    }
    assert!(search(store, query, "").iter().eq(found.iter().step_by(2)), "{query}");
}

#[test]
fn scores_have_all_the_digits_of_redis() {
    let store = &mut store_with(&["FT.CREATE i SCHEMA t TEXT", "HSET a t tea"]);
    let aggregate = "FT.AGGREGATE i ~tea ADDSCORES SORTBY 2 @__score DESC";
    assert_eq!(search(store, "tea", "WITHSCORES SORTBY t"), ["a", "0.28768210225410284"]);
    assert_eq!(ask(store, aggregate), r#"[:1 ["__score" "0.287682102254"]]"#);
    ask(store, "HSET b t milk");
    assert_eq!(ask(store, aggregate), r#"[:2 ["__score" "0.69314718056"] ["__score" "0"]]"#);

    ask(store, r#"HSET a t "hot green tea""#);
    ask(store, r#"HSET b t "hot tea with milk and two lumps""#);
    for query in ["tea ~milk", "tea | ~milk"] {
        assert_eq!(
            search(store, query, "WITHSCORES"),
            ["b", "0.7942397139674107", "a", "0.20309241174288714"]
        );
    }
    assert_eq!(search(store, "*", "WITHSCORES"), ["a", "1.1139240529250303", "b", "0.9072164933249958"]);
    assert_eq!(search(store, "*ps", "WITHSCORES"), ["b", "0.6288345545057012"]);
}

#[test]
fn the_weight_of_a_field_counts_in_frequencies_and_lengths() {
    let store = &mut store_with(&[
        "FT.CREATE i SCHEMA t TEXT WEIGHT 10 u TEXT",
        "HSET c t hot,tea u x,y,z",
        "HSET b t hot,green,tea u x,y,z,x,x",
        "HSET a t hot,sweet,green,tea u x,y,z,x,x",
    ]);
    assert_scores(store, "hot tea", &[("c", 0.54), ("b", 0.52), ("a", 0.51)], 0.005);
    let weighted = "(@t:(hot=>{$weight:0.5}|tea)=>{$weight:0.7})=>{$weight:0.3}";
    assert_scores(store, weighted, &[("c", 0.12), ("b", 0.12), ("a", 0.12)], 0.005);
}

#[test]
fn each_kind_of_clause_adds_its_terms() {
    let store = &mut store_with(&[
        "FT.CREATE i SCORE 0.5 SCHEMA t TEXT WEIGHT 2.9 u TEXT hidden TEXT NOINDEX g TAG n NUMERIC",
        "HSET a t dogs u dogs,run,the g x,y hidden dog n 1",
        "HSET b t cat u dog g x",
        "HSET c u run,dogs",
        "HSET gone t dogs,run g x",
        "FT.INFO i",
        "HSET c u run,far",
        "HSET b n 2",
        "DEL gone",
    ]);
    // `term` is the BM25 score of a term, given the number of documents that contain it, its frequency in the
    // document, and the document's length. The lengths of `a`, `b` and `c` are 4, 3 and 2.
    let term = |containing: f64, count: f64, length: f64| {
        0.5 * (4.0 / (containing + 0.5)).ln() * count * 2.2 / (count + 0.3 + 0.3 * length)
    };
    let (word, stem, dog) = (term(1.0, 3.0, 4.0), term(1.0, 2.0, 4.0), term(1.0, 1.0, 3.0));
    let (common, rare, tag) = (term(2.0, 1.0, 4.0), term(1.0, 1.0, 4.0), term(2.0, 1.0, 3.0));
    for (query, expected) in [
        ("dogs", &[("a", word + stem), ("b", dog)][..]),
        ("dog", &[("a", stem), ("b", dog)]),
        ("@t:dogs", &[("a", word + stem)]),
        ("dogs=>{$weight:3}", &[("a", 3.0 * word + stem), ("b", dog)]),
        ("'dogs run'", &[("a", word + common)]),
        ("do*", &[("a", word), ("b", dog)]),
        ("@g:{x} @n:[0 9] (-far)", &[("b", tag), ("a", common)]),
        ("@g:{x|y}", &[("a", common + rare), ("b", tag)]),
        ("@g:{x|y}=>{$weight:2}", &[("a", 4.0 * (common + rare)), ("b", 4.0 * tag)]),
        ("@n:[1 1] ~(@g:{y}=>{$weight:5})", &[("a", rare)]),
        ("@n:[1 1] ~(@g:{x|y}=>{$weight:2})", &[("a", 2.0 * (common + rare))]),
        ("@n:[0 9]", &[("a", 0.0), ("b", 0.0)]),
    ] {
        assert_scores(store, query, expected, 1e-6);
    }
}

#[test]
fn a_tag_filter_orders_by_score_from_level_4() {
    let lines = [
        "FT.CREATE i SCHEMA t TEXT g TAG v VECTOR FLAT 6 TYPE FLOAT32 DIM 1 DISTANCE_METRIC L2",
        &format!("HSET a t hot,tea g x v {}", blob(&[1.0])),
        &format!("HSET b t tea g x v {}", blob(&[2.0])),
    ];
    let (store, probe) = (&mut store_with(&lines), format!("PARAMS 2 q {}", blob(&[0.0])));
    assert_eq!(search(store, "@g:{x}", ""), ["b", "a"]);
    assert_eq!(search(store, "@g:{x}=>[KNN 2 @v $q]", &probe), ["b", "a"]);
    assert_eq!(search(store, "@g:{x}=>[KNN 2 @v $q AS d]", &format!("SORTBY d {probe}")), ["a", "b"]);
    assert_eq!(search(store, "*=>[KNN 2 @v $q]", &format!("WITHSCORES {probe}")), ["a", "0", "b", "0"]);
    let old = &mut old_store_with(&lines);
    assert_eq!(search(old, "@g:{x}=>[KNN 2 @v $q]", &probe), ["a", "b"]);
    assert_eq!(search(old, "@g:{x} | *", "WITHSCORES"), ["a", "0", "b", "0"]);
    assert_scores(old, "ho*", &[("a", 0.88)], 1e-12);
}

/// Each row has the sort order, and the resulting order of the keys at the newest level and at level 3.
#[test]
fn json_without_sortable_is_sorted_by_what_is_returned() {
    let create = ["FT.CREATE i ON JSON SCHEMA $.n AS n NUMERIC $.n AS s NUMERIC SORTABLE $.t AS t TAG"];
    let documents = [
        r#"JSON.SET a $ "{}""#,
        r#"JSON.SET b $ "{\"n\":[9],\"t\":[\"z\"]}""#,
        r#"JSON.SET c $ "{\"n\":[10],\"t\":\"m\"}""#,
        r#"JSON.SET d $ "{\"n\":null,\"t\":null}""#,
    ];
    let mut stores = [store_with(&create), old_store_with(&create)].map(|store| run_all(store, &documents));
    for (order, expected) in [
        ("n", ["dcba", "bcad"]),
        ("n DESC", ["bcda", "cbad"]),
        ("t", ["dbca", "cbad"]),
        ("s", ["bcad", "bcad"]),
    ] {
        let found = stores.each_mut().map(|store| search(store, "*", &format!("SORTBY {order}")).concat());
        assert_eq!(found, expected, "{order}");
    }
}
